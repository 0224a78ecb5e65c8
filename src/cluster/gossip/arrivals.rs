//! A slot that has arrived stays, whatever epochs others have.
//!
//! An operator finishes a slot's move at its target first. From then on the keys are there and nowhere else. But claims count
//! by their node's configuration epoch, and the source can have a newer one that the target has not heard of: it has imported
//! another slot, two epochs collided, or its replica took its place. By Redis's rules the target then gives the slot back,
//! deletes its keys and, if it has no other slot, becomes a replica of the source.
//!
//! ```text
//!  target, epoch 4                     source, epoch 5
//!  SETSLOT NODE: mine
//!  PING with the slot     ------------->
//!                         <-------------  PING with the slot, sent before it heard that
//!  keeps it, takes epoch 6
//!  PONG with the slot     ------------->  gives the slot up
//!                         <-------------  PONG without the slot
//!  it is settled
//! ```
//!
//! So a node remembers whence a slot has come, in nodes.conf too, until that node, asked since, claims it no more. Then its replicas
//! are asked, one after the other: one that is elected has the newest epoch, and claims all that it takes for its primary's. Until
//! the last has let go:
//!
//! - Nobody's claim takes the slot. It is answered with a newer epoch, which nodes of Redis understand as well.
//! - The slot does not set out again. So all who had it before have let go of it under older epochs than this node's, and the
//!   next target has to guard it from this node only.
//!
//! A node that was replaced must not keep what its successor may have moved on. So it takes an epoch only when it is in touch
//! with the majority, and forgets its arrivals when a replica of its own leaves it, or slots that were not on their way.

use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::slots::has_slot;
use crate::cluster::wire::Header;
use crate::cluster::{Action, Cluster};
use crate::slot::Slot;

/// How often arrivals under the same epoch are told to all nodes, in ms. A reshard has a thousand in a second.
const SPREAD_EVERY_MS: u64 = 10;

/// When arrivals were last told to all nodes, and whether there are new ones.
#[derive(Debug, Default)]
pub(super) struct Spreading {
    last: u64,
    is_due: bool,
}

impl Cluster {
    /// Takes note that `slot`, now this node's own, has come from `source`. Only what that node is asked from now on tells
    /// whether it has let go of the slot.
    pub(in crate::cluster) fn slot_arrived(&mut self, slot: Slot, source: NodeIx) {
        self.slots.arrive(slot, source);
        self.nodes[source].doubt_answers();
    }

    /// Has all nodes told of an arrival, and its source asked: at once if it `is_urgent` or the first for a while.
    pub(in crate::cluster) fn spread_arrival(&mut self, is_urgent: bool, now: Now) {
        self.tell_unbriefed_replicas();
        let last = if is_urgent { 0 } else { self.bus.spreading.last };
        self.bus.spreading = Spreading { last, is_due: true };
        self.spread_if_due(now);
    }

    /// Returns when arrivals are to be told.
    pub(in crate::cluster) fn spread_at(&self) -> Option<u64> {
        self.bus.spreading.is_due.then(|| self.bus.spreading.last + SPREAD_EVERY_MS)
    }

    pub(in crate::cluster) fn spread_if_due(&mut self, now: Now) {
        if self.spread_at().is_some_and(|at| at <= now.mono_ms) {
            self.bus.spreading = Spreading { last: now.mono_ms, is_due: false };
            self.announce_change();
            self.ask_sources(now);
        }
    }

    /// Asks nodes from which slots have arrived whether they have let go of them.
    pub(in crate::cluster) fn ask_sources(&mut self, now: Now) {
        for source in self.slots.sources() {
            if self.nodes[source].is_replica() && !self.may_succeed(source, now) {
                self.pass_on_arrivals(source, |_| true, now);
            } else {
                self.ask_source(source, now);
            }
        }
    }

    fn ask_source(&mut self, source: NodeIx, now: Now) {
        if self.is_idle(source) {
            // Redis answers a ping before it reads what it says. The second answer tells what has come of the first ping.
            self.ping(source, now);
            self.ping(source, now);
        }
    }

    /// A node has answered a ping that was sent after the last slot had arrived from it. What it does not claim, it has let go
    /// of, and this node has it under a newer epoch.
    pub(super) fn settle_arrivals(&mut self, source: NodeIx, header: &Header, now: Now) {
        let follows_me = header.replicaof == Some(self.my_id());
        let is_let_go = |slot: Slot| follows_me || !has_slot(&header.slots, slot);
        if !self.slots.arrivals().any(|(slot, its)| its == source && is_let_go(slot)) {
            return;
        }
        if header.config_epoch >= self.myself().config_epoch && !follows_me {
            self.pending.contested = true;
            return;
        }
        self.pass_on_arrivals(source, is_let_go, now);
    }

    /// Asks the next replica of its shard about the slots that `source` has let go of. After the last one they are settled.
    fn pass_on_arrivals(&mut self, source: NodeIx, is_let_go: impl Fn(Slot) -> bool, now: Now) {
        let primary = self.nodes[source].replicaof.filter(|primary| *primary != self.me).unwrap_or(source);
        let is_next = |ix: NodeIx| ix != self.me && (primary == source || ix > source);
        let next = self.nodes.replicas_of(primary).find(|(ix, _)| is_next(*ix) && self.may_succeed(*ix, now));
        let next = next.map(|(ix, _)| ix);
        let all = self.slots.arrivals().filter(|(slot, its)| *its == source && is_let_go(*slot));
        for slot in all.map(|(slot, _)| slot).collect::<Vec<_>>() {
            match next {
                Some(replica) => self.slots.arrive(slot, replica),
                None => self.slots.settle(slot),
            }
        }
        self.later.write = true;
        let Some(replica) = next else { return self.pending.outgoing.push(Action::Confirmed) };
        self.nodes[replica].doubt_answers();
        self.ask_source(replica, now);
    }

    /// `successor` has taken the place of `old`: it is asked in the place of its fellows, and they again after it.
    pub(in crate::cluster) fn redirect_arrivals(&mut self, old: NodeIx, successor: NodeIx) {
        let of_fellows = self.slots.arrivals().filter(|(_, source)| self.nodes[*source].replicaof == Some(old));
        for slot in of_fellows.map(|(slot, _)| slot).collect::<Vec<_>>() {
            self.slot_arrived(slot, successor);
        }
    }

    /// Takes a newer epoch than all others have, for slots that have arrived here.
    pub(in crate::cluster) fn defend_arrivals(&mut self, now: Now) {
        let may_claim = self.myself().is_primary() && self.state.is_in_touch(&self.options, now);
        if may_claim && self.bump_epoch(now) == Ok(true) {
            log::warn!("A node from which a slot has arrived had a newer configEpoch.");
            self.announce_change();
        }
    }

    /// This node may have been replaced: others know better whose its slots are.
    pub(in crate::cluster) fn forget_arrivals(&mut self) {
        let all: Vec<Slot> = self.slots.arrivals().map(|(slot, _)| slot).collect();
        self.later.write |= !all.is_empty();
        all.into_iter().for_each(|slot| self.slots.settle(slot));
    }
}
