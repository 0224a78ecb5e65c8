//! Rounds: how a pipeline whose keys lie on several cores keeps its order without a wait for each hop.
//!
//! ```text
//! client of core 0:  SET a (core 0)   SET b (core 1)   SET c (core 0)   SET d (core 2)
//!                    at once          `--------- one round: a batch for each of the three cores ---------'
//! ```
//!
//! **The rule.** The commands that a client has under way are all on one core, or all of one *round*: the batches that its core
//! has sent off at the end of one turn. Any other command waits until these are answered. So a command for the client's own core
//! hops, too, if it comes behind a hop. A round leaves by an [ordered flush](crate::mesh::Endpoint::order_next_flush).
//!
//! **Why one thread could have done the same.** Each core takes its batches of all rounds in the same order, and none between
//! the commands of one. Let the thread execute the rounds in that order, each in the order in which it was read, and any other
//! command between the two rounds between which its core has executed it. Then each key meets the same commands in the same order.
//! Who acts because he has seen a part of a round finds all of it done: causes are taken first ([`mesh`](crate::mesh)), and
//! borrowed stores catch up (`locking/catch_up.rs`). The log gets that very order: `replication/sequencer.rs`.
//!
//! A write that wakes a client who waits on several cores concerns all of these, so it travels without others of its client.

use crate::base::ids::{ClientSlot, CoreId};
use crate::contract::log::Share;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::Hops;
use crate::data::plane::message::hop::HopBatch;
use crate::data::plane::message::{Message, Notice};
use crate::data::plane::request::Command;
use crate::slot::Slot;

/// A turn that never comes.
const NEVER: u64 = u64::MAX;

/// The hops of the current turn.
#[derive(Default)]
pub struct Round {
    /// The number of the turn.
    turn: u64,
    /// How many commands have hopped in it.
    commands: u32,
    /// Whether a client has some on several cores: only then are they a round.
    is_needed: bool,
}

impl Round {
    /// Takes note that the first command hops of a client that has none under way.
    #[inline(always)]
    pub(super) fn begin(&self, hops: &mut Hops, core: CoreId) {
        (hops.core, hops.turn) = (Some(core), self.turn);
    }

    /// Returns the number in this turn of a command that follows `hops` to `core`. None: it has to wait for them.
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
    /// Takes note that a client's command hops to `core`, and returns its number in this turn. None: it has to wait for the
    /// earlier ones.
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

    /// Lets no command follow those that a client has under way.
    pub(crate) fn close_round(&mut self, at: ClientSlot) {
        let hops = &mut self.clients[at].hops;
        (hops.core, hops.turn) = (None, NEVER);
    }

    /// Leaves all that this turn has for other threads in the output. Returns whether it must leave by an ordered flush.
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

    /// Tells the batches of this turn that they are a round.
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
