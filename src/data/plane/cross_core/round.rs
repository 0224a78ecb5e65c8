//! Rounds keep a pipeline that spans cores in order, without waiting for each hop.
//!
//! ```text
//! client of core 0:  SET a (core 0)   SET b (core 1)   SET c (core 0)   SET d (core 2)
//!                    at once          `--------- one round: a batch for each of the three cores ---------'
//! ```
//!
//! **Rule.** A client's commands in flight either all target one core or all belong to one *round*: the batches that
//! its core sent at the end of one turn. Any other command waits for their replies. A local command that follows a hop
//! therefore hops too. A round is sent with an [ordered flush](crate::mesh::Endpoint::order_next_flush).
//!
//! **Serializability.** All cores execute rounds in the same order, without interleaving their batches. Consider the
//! serial schedule that runs the rounds in that order, each in input order, and every other command between the same
//! two rounds as its core did. Each key sees the same commands in the same order. A client that reacts to part of a
//! round observes all of it, because delivery is causal ([`mesh`](crate::mesh)) and locked shards catch up
//! (`locking/catch_up.rs`). The log records the same order (`replication/sequencer.rs`).
//!
//! A write that may wake a multi-core waiter affects all of the waiter's cores, so it is never in flight with its
//! client's commands for other cores.

use crate::base::ids::{ClientSlot, CoreId};
use crate::contract::log::Share;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::Hops;
use crate::data::plane::message::hop::HopBatch;
use crate::data::plane::message::{Message, Notice};
use crate::data::plane::request::Command;
use crate::slot::Slot;

/// Matches no turn.
const NEVER: u64 = u64::MAX;

/// The hops of the current turn.
#[derive(Default)]
pub struct Round {
    turn: u64,
    /// Commands forwarded in this turn.
    commands: u32,
    /// Whether any client's hops span cores, which makes them a round.
    is_needed: bool,
}

impl Round {
    /// Records the first hop of a client with none in flight.
    #[inline(always)]
    pub(super) fn begin(&self, hops: &mut Hops, core: CoreId) {
        (hops.core, hops.turn) = (Some(core), self.turn);
    }

    /// Returns the position in this turn of a hop to `core`, or `None` if it must wait for `hops`.
    #[inline(always)]
    pub(super) fn join(&mut self, hops: &mut Hops, core: CoreId) -> Option<u32> {
        if hops.core != Some(core) {
            if hops.turn != self.turn {
                return None;
            }
            (hops.core, self.is_needed) = (None, true);
        }
        self.commands += 1;
        Some(self.commands)
    }
}

impl Plane {
    /// Records a hop to `core`. Returns its position in this turn, or `None` if it must wait for earlier hops.
    #[inline(always)]
    pub(super) fn join_round(&mut self, at: ClientSlot, command: &Command, slot: Slot, core: CoreId) -> Option<u32> {
        let is_alone = command.spec.is(flag::WRITE)
            && self.options.common.awaited.may_have((command.single_key > 0).then_some(slot));
        let (round, client) = (&mut self.cross_core.round, &mut self.clients[at]);
        if !client.has_hops() {
            round.begin(&mut client.hops, core);
        }
        if is_alone {
            client.hops.turn = NEVER;
        }
        round.join(&mut client.hops, core)
    }

    /// Makes the client's next command wait for its hops in flight.
    pub(crate) fn close_round(&mut self, at: ClientSlot) {
        let hops = &mut self.clients[at].hops;
        (hops.core, hops.turn) = (None, NEVER);
    }

    /// Moves this turn's pending messages to the output. Returns whether they need an ordered flush.
    #[must_use]
    pub fn end_turn(&mut self) -> bool {
        self.flush_invalidations();
        self.flush_hops();
        self.flush_log();
        self.flush_publications();
        if self.replication.confirmations.is_used() {
            for (ticket, policy) in
                self.replication.confirmations.end_turn(&mut self.clients, &mut self.output.replies, self.now.mono_ns)
            {
                self.send(self.bus(), Message::Tell(Notice::Confirm(ticket, policy)));
            }
        }
        let next = Round { turn: self.cross_core.round.turn + 1, ..Round::default() };
        let round = std::mem::replace(&mut self.cross_core.round, next);
        if round.is_needed {
            self.mark_round(round.turn);
        }
        round.is_needed
    }

    /// Marks this turn's batches as a round.
    fn mark_round(&mut self, round: u64) {
        let (sender, logs) = (self.core().0.into(), self.replication.log.is_on());
        let writes = |batch: &HopBatch| logs && batch.flags & (flag::WRITE | flag::MAY_REPLICATE) != 0;
        let of = self.new_batches().filter(|batch| writes(batch)).count() as u32;
        for batch in self.new_batches() {
            batch.in_round = true;
            batch.share = (of > 1 && writes(batch)).then_some(Share { sender, round, of });
        }
    }

    fn new_batches(&mut self) -> impl Iterator<Item = &mut HopBatch> {
        self.output.messages.iter_mut().filter_map(|(_, message)| match message {
            Message::Hop(batch) if !batch.is_rest => Some(&mut **batch),
            _ => None,
        })
    }
}
