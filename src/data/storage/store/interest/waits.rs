//! Per-key wait queues for blocking commands such as BLPOP.
//!
//! A key is *ready* if the commands that are blocked on it should be retried. The queues and the list of ready keys are part of
//! the store, and move with it under a shard lock. The core that holds the store can queue a command or mark a key ready, so no
//! wakeup is lost between cores. The store only does the bookkeeping; the data plane runs the blocked commands (`plane::cross_core::blocking`).

use crate::key::Key;
use crate::store::Store;
use crate::store::change::{Flush, Outcome, Removal};
use crate::store::contents::Contents;
use crate::store::observer::{Interest, Observer, Target};
use crate::types::value::Kind;
use crate::waiter::{Waiter, WaiterId, WaiterModes};
use coreslot_base::hash::HashMap;
use coreslot_base::heap;
use coreslot_base::ids::Db;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The blocked commands (*waiters*) of a store. Writes skip the lookup of a key's queue while there are no waiters.
#[derive(Default)]
pub struct Waits {
    keys: HashTable<AwaitedKey>,
    waiters: HashMap<WaiterId, (Arc<Waiter>, WaiterModes)>,
    /// The number of waiters that need the stores of several cores.
    multi_core: usize,
    /// For each core, how many of those need its store.
    needs: Vec<u32>,
    /// The number of keys with a waiter that is woken if the key is deleted.
    woken_by_deletion: usize,
    ready: VecDeque<Ready>,
    moment: u64,
    /// The keys that have a *timer*, which makes a key ready at a given time without a write. The earliest comes first.
    timers: BTreeSet<(u64, Db, Box<[u8]>)>,
}

/// A key whose waiters should be retried.
struct Ready {
    /// A logical timestamp of when the key became ready. A core that holds several stores serves their ready keys in this order.
    moment: u64,
    db: Db,
    key: Box<[u8]>,
}

struct AwaitedKey {
    db: Db,
    hash: u64,
    key: Box<[u8]>,
    /// The waiters, in FIFO order.
    queue: BTreeMap<u64, Arc<Waiter>>,
    /// The number of waiters that are also woken when the key is deleted.
    on_deletion: usize,
    /// The number of waiters that need the stores of several cores.
    multi_core: usize,
    /// The number of waiters that write to a key which they do not wait for.
    moving: usize,
    state: State,
    /// Unix time in milliseconds at which the key becomes ready without a write.
    timer: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    /// The key is in the list of ready keys.
    Ready,
    /// The key's queue is stalled until the multi-core command at this queue position has been retried.
    Parked(u64),
}

impl Waits {
    /// Returns whether there are no waiters.
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    fn find(&mut self, db: Db, key: &Key<'_>) -> Option<&mut AwaitedKey> {
        self.keys.find_mut(key.hash, |awaited| awaited.is(db, key))
    }

    fn mark(&mut self, db: Db, key: &Key<'_>) {
        let awaited = self.keys.find_mut(key.hash, |awaited| awaited.is(db, key));
        if awaited.is_some_and(AwaitedKey::becomes_ready) {
            self.ready.push_back(Ready { moment: self.moment, db, key: key.bytes.into() });
        }
    }

    /// Marks all awaited keys ready in the databases that match `changed`.
    fn mark_where(&mut self, changed: impl Fn(Db) -> bool) {
        let (keys, ready) = (&mut self.keys, &mut self.ready);
        for awaited in keys.iter_mut().filter(|awaited| changed(awaited.db)) {
            if awaited.becomes_ready() {
                ready.push_back(Ready { moment: self.moment, db: awaited.db, key: awaited.key.clone() });
            }
        }
    }

    /// Counts a waiter that was added (1) or removed (-1).
    fn count(&mut self, waiter: &Waiter, change: i8) {
        let [_, .., last] = waiter.cores[..] else { return };
        self.multi_core = self.multi_core.strict_add_signed(change.into());
        self.needs.resize(self.needs.len().max(last.index() + 1), 0);
        for core in &waiter.cores {
            self.needs[core.index()] = self.needs[core.index()].strict_add_signed(change.into());
        }
    }

    fn enqueue(&mut self, position: u64, waiter: &Arc<Waiter>, key: &Key<'_>) {
        let db = waiter.db;
        let awaited = match self.keys.entry(key.hash, |awaited| awaited.is(db, key), |awaited| awaited.hash) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(AwaitedKey::new(db, key)).into_mut(),
        };
        if awaited.queue.insert(position, waiter.clone()).is_none() {
            self.woken_by_deletion += usize::from(waiter.on_deletion && awaited.on_deletion == 0);
            awaited.on_deletion += usize::from(waiter.on_deletion);
            awaited.multi_core += usize::from(waiter.is_multi_core());
            awaited.moving += usize::from(waiter.moves());
        }
    }

    fn dequeue(&mut self, position: u64, waiter: &Waiter, key: &Key<'_>) {
        let Ok(mut entry) = self.keys.find_entry(key.hash, |awaited| awaited.is(waiter.db, key)) else { return };
        let awaited = entry.get_mut();
        if awaited.queue.remove(&position).is_none() {
            return;
        }
        awaited.on_deletion -= usize::from(waiter.on_deletion);
        self.woken_by_deletion -= usize::from(waiter.on_deletion && awaited.on_deletion == 0);
        awaited.multi_core -= usize::from(waiter.is_multi_core());
        awaited.moving -= usize::from(waiter.moves());
        if awaited.queue.is_empty() {
            let (AwaitedKey { timer, db, key, .. }, _) = entry.remove();
            if let Some(time) = timer {
                self.timers.remove(&(time, db, key));
            }
        } else if awaited.state == State::Parked(position) {
            // The removed waiter was stalling the rest of the queue.
            awaited.state = State::Ready;
            self.ready.push_back(Ready { moment: self.moment, db: waiter.db, key: key.bytes.into() });
        }
    }
}

/// Modifying a value in place does not wake its waiters. A command that adds elements must call [`Store::mark_ready`].
impl Observer for Waits {
    fn interest(&self) -> Interest {
        if self.is_empty() { Interest::default() } else { Interest::Keys }
    }

    fn after_write(&mut self, target: &Target<'_>, outcome: Outcome) {
        if matches!(outcome, Outcome::Created | Outcome::Replaced) && !self.is_empty() {
            self.mark(target.at.db, &target.key());
        }
    }

    /// Wakes the clients that are blocked on a deleted stream.
    fn before_removal(&mut self, target: &Target<'_>, _: Removal) {
        if target.contents.kind(target.at.cell) == Kind::Stream {
            self.mark(target.at.db, &target.key());
        }
    }

    fn after_flush(&mut self, flush: Flush) {
        // A flushed slot wakes no waiters here, because the data plane redirects the waiters of a slot that the node has lost.
        if !matches!(flush, Flush::Slot(_)) {
            self.mark_where(|db| flush.covers(db));
        }
    }

    fn after_swap(&mut self, _: Contents<'_>, a: Db, b: Db, _: u64) {
        self.mark_where(|db| db == a || db == b);
    }
}

impl AwaitedKey {
    fn new(db: Db, key: &Key<'_>) -> AwaitedKey {
        let (hash, key) = (key.hash, key.bytes.into());
        AwaitedKey {
            db,
            hash,
            key,
            queue: BTreeMap::new(),
            on_deletion: 0,
            multi_core: 0,
            moving: 0,
            state: State::Idle,
            timer: None,
        }
    }

    fn is(&self, db: Db, key: &Key<'_>) -> bool {
        self.db == db && *self.key == *key.bytes
    }

    /// Marks the key ready. Returns whether it must be added to the ready list.
    fn becomes_ready(&mut self) -> bool {
        let was_idle = self.state == State::Idle;
        if was_idle {
            self.state = State::Ready;
        }
        // A parked key is not added to the ready list here, because `unpark` adds it later.
        was_idle
    }
}

impl Store {
    /// Returns the number of keys with blocked clients, and how many of these keys would unblock a client if deleted.
    pub fn awaited_keys(&self) -> (usize, usize) {
        (self.observers.waits.keys.len(), self.observers.waits.woken_by_deletion)
    }

    /// Marks `key` ready, so that its waiters are retried.
    #[inline]
    pub fn mark_ready(&mut self, db: Db, key: &Key<'_>) {
        if !self.observers.waits.is_empty() {
            self.observers.waits.mark(db, key);
        }
    }

    /// Makes `key` ready at `time`, unless it has an earlier timer.
    pub fn set_timer(&mut self, db: Db, key: &Key<'_>, time: u64) {
        let Some(awaited) =
            self.observers.waits.find(db, key).filter(|awaited| awaited.timer.is_none_or(|old| time < old))
        else {
            return;
        };
        if let Some(old) = awaited.timer.replace(time) {
            self.observers.waits.timers.remove(&(old, db, key.bytes.into()));
        }
        self.observers.waits.timers.insert((time, db, key.bytes.into()));
    }

    /// Marks `key` ready if it has a timer, because a write may have changed the time at which its waiters can proceed.
    pub fn mark_ready_if_timed(&mut self, db: Db, key: &Key<'_>) {
        if !self.observers.waits.timers.is_empty()
            && self.observers.waits.find(db, key).is_some_and(|awaited| awaited.timer.is_some())
        {
            self.observers.waits.mark(db, key);
        }
    }

    /// Fires up to `budget` expired timers, and marks their keys ready. Returns whether any timer fired.
    pub fn fire_timers(&mut self, now: u64, budget: usize) -> bool {
        let due = self.observers.waits.timers.iter().take(budget).take_while(|(time, ..)| *time <= now).count();
        for _ in 0..due {
            let (_, db, bytes) = self.observers.waits.timers.pop_first().expect("at least `due` timers exist");
            let key = self.hasher.key(&bytes);
            self.observers.waits.find(db, &key).expect("a timer is removed with its queue").timer = None;
            self.observers.waits.mark(db, &key);
        }
        due > 0
    }

    /// Returns whether a key with waiting commands is ready.
    #[inline(always)]
    pub fn has_ready(&self) -> bool {
        !self.observers.waits.ready.is_empty()
    }

    /// Sets the logical timestamp for keys that become ready from now on.
    pub fn begin_moment(&mut self, moment: u64) {
        self.observers.waits.moment = moment;
    }

    /// Returns the logical timestamp of the oldest ready key.
    pub fn first_ready(&self) -> Option<u64> {
        self.observers.waits.ready.front().map(|ready| ready.moment)
    }

    /// Takes the next ready key, with its database.
    pub fn take_ready(&mut self) -> Option<(Db, Box<[u8]>)> {
        loop {
            let Ready { db, key, .. } = self.observers.waits.ready.pop_front()?;
            // Skip the key if its last waiter has been removed since it became ready.
            if let Some(awaited) = self.observers.waits.find(db, &self.hasher.key(&key)) {
                awaited.state = State::Idle;
                return Some((db, key));
            }
        }
    }

    /// Queues a command on each of its keys for which `is_local` returns true.
    pub fn add_waiter(&mut self, waiter: &Arc<Waiter>, is_local: impl Fn(&Key<'_>) -> bool) {
        self.add_waiter_in(WaiterModes::default(), waiter, is_local);
    }

    /// Like `add_waiter`, for a client with these modes.
    #[doc(hidden)]
    pub fn add_waiter_in(&mut self, modes: WaiterModes, waiter: &Arc<Waiter>, is_local: impl Fn(&Key<'_>) -> bool) {
        self.observers.waits.waiters.insert(waiter.id, (waiter.clone(), modes));
        self.observers.refresh();
        self.observers.waits.count(waiter, 1);
        for bytes in &waiter.keys {
            let key = self.hasher.key(bytes);
            if is_local(&key) {
                self.observers.waits.enqueue(waiter.place, waiter, &key);
                if waiter.is_timed {
                    // Set a timer that is already due. The command is then retried on the next tick, and that retry sets the
                    // timer to the time that the command needs.
                    self.set_timer(waiter.db, &key, 0);
                }
            }
        }
    }

    /// Removes a command from all queues. Returns `None` if it is no longer waiting in this store.
    pub fn remove_waiter(&mut self, id: &WaiterId) -> Option<Arc<Waiter>> {
        let (waiter, _) = self.observers.waits.waiters.remove(id)?;
        self.observers.refresh();
        self.observers.waits.count(&waiter, -1);
        for bytes in &waiter.keys {
            self.observers.waits.dequeue(waiter.place, &waiter, &self.hasher.key(bytes));
        }
        if heap::is_sparse(self.observers.waits.keys.len(), self.observers.waits.keys.capacity()) {
            self.observers.waits.keys.shrink_to_fit(|awaited| awaited.hash);
        }
        Some(waiter)
    }

    /// Returns the commands that are blocked in this store.
    pub fn waiters(&self) -> impl Iterator<Item = &Arc<Waiter>> {
        self.observers.waits.waiters.values().map(|(waiter, _)| waiter)
    }

    /// Returns the modes of a command that is blocked in this store.
    #[doc(hidden)]
    pub fn waiter_modes(&self, id: &WaiterId) -> WaiterModes {
        self.observers.waits.waiters.get(id).map(|(_, modes)| *modes).unwrap_or_default()
    }

    /// Returns whether the command with this ID is blocked in this store.
    pub fn has_waiter(&self, id: &WaiterId) -> bool {
        self.observers.waits.waiters.contains_key(id)
    }

    /// Returns whether any command that is blocked in this store needs the stores of several cores.
    #[inline]
    pub fn has_multi_core_waiters(&self) -> bool {
        self.observers.waits.multi_core > 0
    }

    /// Returns a bit set of the cores whose stores this store's multi-core waiters need.
    #[doc(hidden)]
    pub fn cores_of_waiters(&self) -> u128 {
        self.observers.waits.needs.iter().rfold(0, |bits, count| bits << 1 | u128::from(*count > 0))
    }

    /// Returns whether a command that waits for `key` would then write to another key, as BLMOVE does.
    #[doc(hidden)]
    pub fn has_moving_waiter(&mut self, db: Db, key: &Key<'_>) -> bool {
        self.observers.waits.find(db, key).is_some_and(|awaited| awaited.moving > 0)
    }

    /// Returns whether a multi-core command waits for `key`.
    pub fn has_multi_core_waiter(&mut self, db: Db, key: &Key<'_>) -> bool {
        self.has_multi_core_waiters()
            && self.observers.waits.find(db, key).is_some_and(|awaited| awaited.multi_core > 0)
    }

    /// Returns whether a multi-core command waits for `key` in any database.
    pub fn has_multi_core_waiter_anywhere(&self, key: &Key<'_>) -> bool {
        let found = |awaited: &AwaitedKey| awaited.multi_core > 0 && *awaited.key == *key.bytes;
        self.has_multi_core_waiters() && self.observers.waits.keys.find(key.hash, found).is_some()
    }

    /// Returns the waiters of `key` that should be retried, starting at queue position `from`. If the key does not exist
    /// (`exists` is false), returns only the waiters that a deletion wakes.
    pub fn waiters_from(
        &mut self,
        db: Db,
        key: &Key<'_>,
        from: u64,
        exists: bool,
    ) -> impl Iterator<Item = &Arc<Waiter>> {
        let awaited = self.observers.waits.find(db, key).filter(|awaited| exists || awaited.on_deletion > 0);
        let queue = awaited.into_iter().flat_map(move |awaited| awaited.queue.range(from..));
        queue.map(|(_, waiter)| waiter).filter(move |waiter| exists || waiter.on_deletion)
    }

    /// Stalls the queue of `key` until the command at position `at` is retried or removed.
    pub fn park(&mut self, db: Db, key: &Key<'_>, at: u64) {
        if let Some(awaited) = self.observers.waits.find(db, key) {
            awaited.state = State::Parked(at);
        }
    }

    /// Returns whether the queue of `key` is parked.
    pub fn is_parked(&mut self, db: Db, key: &Key<'_>) -> bool {
        self.observers.waits.find(db, key).is_some_and(|awaited| matches!(awaited.state, State::Parked(_)))
    }

    /// Undoes [`park`](Store::park) and marks the key ready again.
    pub fn unpark(&mut self, db: Db, key: &Key<'_>, position: u64) {
        let Some(awaited) =
            self.observers.waits.find(db, key).filter(|awaited| awaited.state == State::Parked(position))
        else {
            return;
        };
        awaited.state = State::Ready;
        self.observers.waits.ready.push_back(Ready { moment: self.observers.waits.moment, db, key: key.bytes.into() });
    }

    /// Returns whether this store has any waiters, wait queues or ready keys.
    #[cfg(any(test, fuzzing, feature = "testing"))]
    pub fn is_awaited(&self) -> bool {
        !self.observers.waits.is_empty()
            || !self.observers.waits.keys.is_empty()
            || !self.observers.waits.ready.is_empty()
    }
}
