//! Sends broadcasts to the data cores, and tracks barriers. Barriers are the bus core's only mechanism for waiting for in-flight
//! work.
//!
//! A barrier holds a *continuation* (a value that says what to do next) until the barrier's conditions are met. There are three
//! kinds of barrier, each with its conditions in order below. The *sequencer* is the part of the commit log that holds the cores'
//! log batches until it can *release* them in order.
//!
//! ```text
//! ask_all:       every core answers the query
//! drain:         every core answers each query in turn -> every core flushes its log -> the sequencer releases those batches
//! drain_stream:  the cores have applied all commands sent to them from the primary's stream
//! ```
//!
//! This module never runs a continuation, but returns it to the caller. Continuations that wait for the sequencer or the stream
//! are returned in FIFO order.

use coreslot_base::ids::QueryId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::{Answer, Query, StatsQuery, StoreQuery};
use coreslot_plane::message::{GlobalOp, Message, Notice, ThreadId};
use coreslot_replication::apply_queue::RouteTask;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// The data cores' answers to one query.
pub type Answers = Vec<(ThreadId, Answer)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    /// The sequencer has released this many batches.
    Sequenced(u64),
    Answered,
    StreamIdle,
}

struct Barrier<T> {
    missing: usize,
    answers: Answers,
    /// Queries that follow the current one.
    queries: VecDeque<Query>,
    drains_log: bool,
    then: T,
}

/// The result of recording an answer.
pub enum BarrierStatus<T> {
    Waiting,
    /// All cores have answered, so the barrier waits only for the sequencer. The sequencer may have caught up already, so the
    /// caller must poll [`FanOut::pop_sequenced`].
    Flushed,
    Complete(T, Answers),
}

/// Sends messages to the data cores and tracks the open barriers, whose continuations have type `T`.
pub struct FanOut<T> {
    count: usize,
    /// The core that got the last routing task.
    last_router: usize,
    last_id: QueryId,
    barriers: BTreeMap<(Condition, QueryId), Barrier<T>>,
}

impl<T> Barrier<T> {
    fn new(then: T) -> Self {
        Barrier { missing: 0, answers: Vec::new(), queries: VecDeque::new(), drains_log: false, then }
    }
}

impl<T: Default> FanOut<T> {
    pub fn new(count: usize) -> Self {
        FanOut { count, last_router: 0, last_id: QueryId::default(), barriers: BTreeMap::new() }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn add_core(&mut self) {
        self.count += 1;
    }

    pub fn ids(&self) -> impl Iterator<Item = ThreadId> + use<T> {
        (0..self.count as u16).map(ThreadId)
    }

    /// Returns the lowest commit log position that any barrier is waiting for.
    pub fn awaited_position(&self) -> Option<u64> {
        if let Condition::Sequenced(position) = self.barriers.first_key_value()?.0.0 { Some(position) } else { None }
    }

    /// Sends a frame (a run of commands from a stream or the AOF) to a data core, which parses it and splits it by owning core.
    /// Cores are chosen round-robin.
    pub fn route(&mut self, task: RouteTask, outgoing: &mut Outgoing) {
        self.last_router = (self.last_router + 1) % self.count;
        outgoing.push((ThreadId(self.last_router as u16), Message::Route(Box::new(|| task.run()))));
    }

    /// Returns whether an open barrier has a matching continuation.
    pub fn awaits(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.barriers.values().any(|barrier| matches(&barrier.then))
    }

    pub fn notify(&self, notice: impl Fn() -> Notice, outgoing: &mut Outgoing) {
        outgoing.messages.extend(self.ids().map(|core| (core, Message::Notice(notice()))));
    }

    /// Sends a query that the cores execute without answering.
    pub fn broadcast(&self, query: &Query, outgoing: &mut Outgoing) {
        outgoing.messages.extend(self.ids().map(|core| (core, Message::Ask(QueryId::UNANSWERED, query.clone()))));
    }

    /// Sends `op` to core 0, which locks all shards for it. Returns the id that its answer will carry.
    pub fn run_global(&mut self, op: GlobalOp, outgoing: &mut Outgoing) -> QueryId {
        self.last_id.0 += 1;
        outgoing.push((ThreadId(0), Message::GlobalOp(self.last_id, Box::new(op))));
        self.last_id
    }

    pub fn ask_all(&mut self, query: &Query, then: T, outgoing: &mut Outgoing) {
        self.ask(None, query, Barrier::new(then), outgoing);
    }

    /// Continues with `then` once every core has reported its number of keys.
    pub fn count_keys(&mut self, then: T, outgoing: &mut Outgoing) {
        self.ask_all(&Query::Store(StoreQuery::Size), then, outgoing);
    }

    /// Continues with `then` once every core has reported how many changes it has made to the data.
    pub fn count_changes(&mut self, then: T, outgoing: &mut Outgoing) {
        self.ask_all(&Query::Stats(StatsQuery::Changes), then, outgoing);
    }

    /// Continues with `then` once every core other than `except` has processed all earlier messages. There must be at least one
    /// other core.
    pub fn sync_others(&mut self, except: ThreadId, then: T, outgoing: &mut Outgoing) {
        self.ask(Some(except), &Query::Barrier, Barrier::new(then), outgoing);
    }

    /// Runs `queries` on all cores, one query after another. Continues with `then` once all writes up to that point have reached
    /// the replication stream and the AOF's queue.
    ///
    /// A transaction must not wait for this barrier: the sequencer may be waiting for work on the shards that the transaction has
    /// locked.
    pub fn drain(&mut self, queries: &[Query], then: T, outgoing: &mut Outgoing) {
        let first = queries.first().unwrap_or(&Query::Barrier);
        let queries = queries.iter().cloned().chain([Query::Barrier]).skip(1).collect();
        self.ask(None, first, Barrier { queries, drains_log: true, ..Barrier::new(then) }, outgoing);
    }

    /// The last step of [`Self::drain`] alone, for writes that are known to be among the first `logged` batches. The caller must
    /// poll [`Self::pop_sequenced`].
    pub fn await_sequencer(&mut self, logged: u64, then: T) {
        self.insert(Condition::Sequenced(logged), Barrier::new(then));
    }

    /// Queues `then` until the primary's stream is idle. The caller retrieves it with [`Self::pop_stream_waiter`].
    pub fn drain_stream(&mut self, then: T) {
        self.insert(Condition::StreamIdle, Barrier::new(then));
    }

    /// Drops the remaining steps of the matching barriers, and resets their continuations to the default.
    pub fn cancel(&mut self, matches: impl Fn(&T) -> bool) {
        for barrier in self.barriers.values_mut().filter(|barrier| matches(&barrier.then)) {
            *barrier = Barrier { missing: barrier.missing, ..Barrier::new(T::default()) };
        }
    }

    /// Records a core's answer. `logged` is the number of batches that the sequencer has received.
    pub fn record(
        &mut self,
        id: QueryId,
        answer: (ThreadId, Answer),
        logged: u64,
        outgoing: &mut Outgoing,
    ) -> BarrierStatus<T> {
        let Entry::Occupied(mut entry) = self.barriers.entry((Condition::Answered, id)) else {
            return BarrierStatus::Waiting; // Global operations have no barrier.
        };
        entry.get_mut().answers.push(answer);
        entry.get_mut().missing -= 1;
        if entry.get().missing > 0 {
            return BarrierStatus::Waiting;
        }
        let mut barrier = entry.remove();
        if let Some(query) = barrier.queries.pop_front() {
            self.ask(None, &query, barrier, outgoing);
            BarrierStatus::Waiting
        } else if barrier.drains_log {
            self.insert(Condition::Sequenced(logged), barrier);
            BarrierStatus::Flushed
        } else {
            BarrierStatus::Complete(barrier.then, barrier.answers)
        }
    }

    /// Returns the next continuation whose wait for the sequencer is over. `released` is the number of batches that the sequencer
    /// has released.
    pub fn pop_sequenced(&mut self, released: u64) -> Option<T> {
        let first = self.barriers.first_entry()?;
        (first.key().0 <= Condition::Sequenced(released)).then(|| first.remove().then)
    }

    /// Returns the next continuation that waits for the primary's stream. Call it when the stream is idle.
    pub fn pop_stream_waiter(&mut self) -> Option<T> {
        let key = *self.barriers.range((Condition::StreamIdle, QueryId(0))..).next()?.0;
        self.barriers.remove(&key).map(|barrier| barrier.then)
    }

    pub fn check_invariants(&self) {
        for ((condition, _), barrier) in &self.barriers {
            assert_eq!(*condition == Condition::Answered, barrier.missing > 0);
        }
    }

    fn ask(&mut self, except: Option<ThreadId>, query: &Query, barrier: Barrier<T>, outgoing: &mut Outgoing) {
        self.insert(Condition::Answered, Barrier { missing: self.count - usize::from(except.is_some()), ..barrier });
        let cores = self.ids().filter(|core| Some(*core) != except);
        outgoing.messages.extend(cores.map(|core| (core, Message::Ask(self.last_id, query.clone()))));
    }

    fn insert(&mut self, condition: Condition, barrier: Barrier<T>) {
        self.last_id.0 += 1;
        self.barriers.insert((condition, self.last_id), barrier);
    }
}
