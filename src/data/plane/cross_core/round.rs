//! Rounds keep a pipeline that spans cores in order, without waiting for each hop.
//!
//! ```text
//! client of core 0:  SET a (core 0)   SET b (core 1)   SET c (core 0)   SET d (core 2)
//!                    at once          `--------- one round: a batch for each of the three cores ---------'
//! ```
//!
//! **Rule.** A client's commands in flight either all target one core or all belong to one *round*: the batches that its core
//! sent at the end of one turn. A command that would break this rule waits for the replies to those in flight. A local command
//! that follows a hop is also sent as a hop, to the client's own core, so that it can join the round. A round is sent with an
//! [ordered flush](coreslot_mesh::Endpoint::order_next_flush).
//!
//! **Serializability.** All cores execute rounds in the same order, without interleaving their batches. Consider a serial
//! schedule that runs the rounds in that order, and the commands of each round in input order. A command that belongs to no round
//! is scheduled between the two rounds that its core executed before and after it. Each key sees the same sequence of commands in
//! this schedule as in the real execution. A client that reacts to part of a round observes all of it, because delivery is causal
//! ([`mesh`](coreslot_mesh)) and locked shards catch up (`locking/catch_up.rs`). The log records the same order
//! (`replication/sequencer.rs`), and subscribers see it (`push/order.rs`). A round without writes bypasses the log, so that reads
//! do not pass through its node-wide queue.
//!
//! A multi-core waiter is a command blocked on keys of several cores. A write that may wake one affects all of those cores. The
//! write therefore waits for its client's commands on other cores, and the client's later commands wait for the write. As a
//! result, the write can wait for shard locks without delaying any round.

use crate::client::{Client, Hops};
use crate::message::hop::{ConfinedBy, HopBatch};
use crate::message::push::{Listeners, RoundId};
use crate::message::query::Query;
use crate::message::{Message, Notice, ThreadId};
use crate::outbox::Outbox;
use crate::round_lock::RoundLock;
use crate::subscribers::cores_in;
use coreslot_base::ids::{CoreId, QueryId};
use coreslot_command::spec::flag;
use coreslot_contract::log::Share;

/// The hops of the current turn.
#[derive(Default)]
pub struct Round {
    turn: u64,
    /// The position of the last hop. It keeps rising while rounds are in flight, because a full queue can give them one stamp.
    commands: u32,
    /// Whether any client has sent hops to several cores in this turn. If so, the turn's batches form a round.
    is_needed: bool,
    /// The earlier rounds that are still in flight, at most one per client. Each entry holds the round's turn, its number of
    /// unfinished batches, and the threads to notify when it ends.
    in_flight: Vec<(u64, usize, Listeners)>,
    /// Only a cluster has scripts that exclude rounds. It is shared from the first hop of a round until `sharing` is 0.
    lock: Option<RoundLock>,
    /// The number of unfinished batches that need `lock`.
    sharing: usize,
}

impl Round {
    pub(crate) fn respect(&mut self, lock: RoundLock) {
        self.lock = Some(lock);
    }

    fn is_idle(&self) -> bool {
        !self.is_needed && self.sharing == 0
    }

    /// Initializes `hops` for a hop to `core`, when the client has no other hops in flight.
    #[inline(always)]
    pub(super) fn begin(&self, hops: &mut Hops, core: CoreId) {
        (hops.core, hops.turn, hops.has_exec) = (Some(core), self.turn, false);
    }

    /// Adds a hop to `core`, and returns its position among this turn's hops. Returns `None` if the command must first wait for
    /// the client's `hops` in flight.
    #[inline(always)]
    pub(super) fn join(&mut self, hops: &mut Hops, core: CoreId) -> Option<u32> {
        debug_assert!(hops.turn <= self.turn || hops.turn == Hops::NEVER, "hops began in a later turn");
        if hops.core != Some(core) {
            if hops.turn != self.turn || self.is_idle() && self.lock.as_ref().is_some_and(|lock| !lock.try_share()) {
                return None;
            }
            (hops.core, self.is_needed) = (None, true);
        }
        self.commands += 1;
        Some(self.commands)
    }

    /// Like `join`, but also handles a client's first hop. A hop that `may_wake` a multi-core waiter waits for hops to
    /// other cores, and later hops wait for it.
    #[inline(always)]
    pub(super) fn add(&mut self, client: &mut Client, core: CoreId, may_wake: bool) -> Option<u32> {
        if !client.has_hops() {
            self.begin(&mut client.hops, core);
        }
        if may_wake {
            client.hops.turn = Hops::NEVER;
        }
        let order = self.join(&mut client.hops, core)?;
        if may_wake {
            client.hops.seal();
        }
        Some(order)
    }

    /// Like `add`, for hops to the bit set `cores`. The next `more` positions are also theirs.
    pub(super) fn add_parts(&mut self, client: &mut Client, cores: u128, more: u32) -> Option<u32> {
        let order = self.add(client, CoreId(cores.trailing_zeros() as u8), false)?;
        self.join(&mut client.hops, CoreId(cores.ilog2() as u8))?;
        self.commands += more;
        Some(order)
    }

    /// Ends the turn. Returns whether its batches are a round, and marks them if so.
    #[inline]
    pub(crate) fn end(&mut self, outbox: &mut Outbox, sender: CoreId, logs: bool) -> bool {
        let (round, is_needed) = (self.turn, std::mem::take(&mut self.is_needed));
        self.turn += 1;
        if !is_needed && self.in_flight.is_empty() || self.commands > u32::MAX / 2 {
            self.commands = 0;
        }
        if is_needed {
            // If any batch may write, the log waits for all of them, including the read-only ones. This orders the round's writes
            // after the writes that its reads observed.
            let is_logged = logs
                && new_batches(outbox).any(|batch| batch.envelope.flags & (flag::WRITE | flag::MAY_REPLICATE) != 0);
            let batches = new_batches(outbox).count();
            debug_assert!(batches > 1, "a round spans cores and is sent in one flush");
            self.in_flight.push((round, batches, Listeners::default()));
            let mut shares = is_logged.then(|| Share::of_new_round(batches));
            for batch in new_batches(outbox) {
                debug_assert!(batch.envelope.round.is_none(), "a batch belongs to one round");
                batch.envelope.round = Some(RoundId::of_turn(sender, round));
                // A script that may wait for rounds is its client's only hop, so it needs no place in this one.
                let may_wait = batch.work.script().is_some_and(|script| script.confined_by == ConfinedBy::Nothing);
                batch.excludes_scripts = self.lock.is_some() && !may_wait;
                self.sharing += usize::from(batch.excludes_scripts);
                batch.envelope.share = shares.as_mut().and_then(Iterator::next);
            }
        }
        is_needed
    }

    /// Records that a batch has returned. After a round's last batch, notifies the threads that are holding back output until the
    /// round ends: its pub/sub messages, and the replies to commands that it unblocked.
    #[inline(always)]
    pub(super) fn returned(&mut self, batch: &mut HopBatch, outbox: &mut Outbox) {
        let Some(round) = batch.envelope.round else { return };
        let index = match self.in_flight[..] {
            [(oldest, ..), ..] if oldest == round.turn => 0,
            _ => self.in_flight.binary_search_by_key(&round.turn, |it| it.0).expect("the round is in flight"),
        };
        let (_, outstanding, listeners) = &mut self.in_flight[index];
        listeners.add(std::mem::take(&mut batch.listeners));
        *outstanding -= usize::from(batch.is_done());
        if *outstanding == 0 {
            let (.., Listeners { cores, bus }) = self.in_flight.remove(index);
            let threads = cores_in(cores).map(ThreadId::from).chain(bus.then_some(ThreadId::BUS));
            threads.for_each(|thread| outbox.notify(thread, Notice::RoundEnded(round)));
        }
        if batch.excludes_scripts && batch.is_done() {
            self.sharing -= 1;
            if let Some(lock) = self.lock.as_ref().filter(|_| self.is_idle()) {
                lock.unshare(|core| outbox.send(core, Message::Ask(QueryId::UNANSWERED, Query::Ping)));
            }
        }
    }

    /// Panics unless the rounds in flight are sorted by turn, and each still has an unfinished batch.
    pub(crate) fn check_invariants(&self, outbox: &Outbox) {
        assert!(self.in_flight.is_sorted_by(|one, next| one.0 < next.0));
        assert!(self.in_flight.iter().all(|(turn, outstanding, _)| *turn < self.turn && *outstanding > 0));
        assert!(self.sharing <= self.in_flight.iter().map(|(_, outstanding, _)| outstanding).sum());
        assert!(self.in_flight.is_empty() || outbox.has_hops(), "a round has outlived its batches");
    }
}

fn new_batches(outbox: &mut Outbox) -> impl Iterator<Item = &mut HopBatch> {
    outbox.queue().iter_mut().filter_map(|(_, message)| match message {
        Message::Hop(batch) if !batch.is_remainder => Some(&mut **batch),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a round of two batches with these command flags. Returns, for each batch, the number of batches (shares) that the
    /// log must wait for, or `None` if the batch bypasses the log.
    fn expected_shares(flags: [u32; 2]) -> Vec<Option<u32>> {
        let mut outbox = Outbox::new(CoreId(0), 2);
        for (core, flags) in (0..).zip(flags) {
            let mut batch = Box::<HopBatch>::default();
            batch.envelope.flags = flags;
            outbox.queue().push((CoreId(core).into(), Message::Hop(batch)));
        }
        assert!(Round { is_needed: true, ..Round::default() }.end(&mut outbox, CoreId(0), true));
        new_batches(&mut outbox).map(|batch| batch.envelope.share.as_ref().map(|share| share.index as u32)).collect()
    }

    #[test]
    fn log_waits_for_the_reads_of_a_round_that_writes() {
        assert_eq!(expected_shares([flag::READONLY, flag::WRITE]), [Some(0), Some(1)]);
        assert_eq!(expected_shares([flag::READONLY; 2]), [None; 2]);
    }
}
