//! What a primary does only when all who could be elected in its place know of it.
//!
//! A partition shows only after seconds. Meanwhile two primaries on the minority's side could move a slot, and take epoch after
//! epoch, while the majority elects a replica that knows nothing of it. One side's writes would be lost. So a primary tells its
//! replicas which slots are open or about to be, and its current epoch ([`Body::OpenSlots`]), and they confirm that.
//!
//! # The rule
//!
//! 1. A slot sets out, by hand or as a whole, only after every successor has confirmed it. Whoever is elected then knows that
//!    another node may have the slot, and takes no write that this one could lack (`open_slots.rs`).
//! 2. A slot that was moved by hand arrives only after every successor has confirmed that it will. Whoever is elected then takes
//!    it with the others. It would else take writes to it by ASK, which its primary, back with the slot, would hide.
//! 3. A primary takes the next epoch without votes only if every successor has confirmed the current one. An election then has
//!    that next epoch at least, and a tie goes to the one that was elected (`gossip/claims.rs`). A replica confirms nothing while
//!    it asks for votes.
//!
//! # Limits
//!
//! A replica is no successor if it says that it does not stand, if its process has crashed (after its next start it must
//! reach its primary before it stands), or if it has been silent for longer than `cluster-replica-validity-factor` allows. Where
//! that is 0, it is given up when it is marked as failed. Redis, Valkey and older releases confirm nothing, and are not waited for.
//! They are told of each slot that has arrived at once, and before any other node.
//!
//! An arrival that was refused may be known to a replica whose confirmation got lost. Elected before it hears more, it takes the
//! slot from its source: such a move is to be finished, as `redis-cli --cluster fix` does, and not turned back by hand.

use crate::cluster::nodes::{Confirmed, Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::wire::{Body, GossipKind, Header};
use crate::cluster::{Action, Cluster, LinkId};
use crate::contract::topology::{Direction, NodeFlags};
use crate::resp::Error;
use crate::slot::Slot;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a command or a move waits for successors before it is refused, in ms.
pub const CONFIRMED_WITHIN_MS: u64 = 5000;
/// How often a successor that has not confirmed is told again, in ms.
const RETELL_MS: u64 = 500;
/// The code of the refusal that ends when successors confirm.
const UNCONFIRMED: &str = "NOREPLICAS";

/// What a primary has told its replicas, beside the slots that are open.
#[derive(Debug, Default)]
pub(super) struct Briefing {
    /// Slots that an operator wants to open. One that is to be imported from this node itself is about to arrive.
    pub intents: BTreeMap<(Slot, Direction), Intent>,
    /// How often these, or the offer of slots as a whole, have changed.
    changes: u64,
    /// The number that was last told, and when successors were last reminded.
    told: u64,
    retold_at: u64,
}

/// A slot that is opened when all successors have confirmed this.
#[derive(Clone, Copy, Debug)]
pub(super) struct Intent {
    pub other: NodeIx,
    /// The first briefing that tells of it.
    number: u64,
    asked_at: u64,
}

/// Returns whether something was refused because a successor has not confirmed it yet.
pub fn awaits_successors(error: &Error) -> bool {
    error.to_string().starts_with(UNCONFIRMED)
}

impl Cluster {
    /// Returns whether a replica could be elected without hearing its primary again.
    pub(in crate::cluster) fn may_succeed(&self, node: NodeIx, now: Now) -> bool {
        let replica = &self.nodes[node];
        let is_silent_for = |ms: u64| replica.waiting_since().is_some_and(|since| now.since(since) >= ms);
        let is_too_old = replica.has_failed() && is_silent_for(self.longest_silence_ms().unwrap_or(0));
        let is_dead = self.looks_crashed(node) || replica.has_no_address();
        !replica.flags.any(NodeFlags::NO_FAILOVER) && !is_dead && !is_too_old
    }

    /// Returns a successor of this node that has not confirmed what `is_enough`.
    fn unconfirmed(&self, is_enough: impl Fn(Confirmed) -> bool, now: Now) -> Option<&Node> {
        let replicas = self.nodes.replicas_of(self.me).filter(|_| self.is_voter(self.me));
        let successors = replicas.filter(|(ix, node)| may_confirm(node) && self.may_succeed(*ix, now));
        successors.map(|(_, node)| node).find(|node| !is_enough(node.confirmed))
    }

    /// Checks that all successors have confirmed the briefing with this number, or a later one.
    pub(in crate::cluster) fn check_confirmed(&self, number: u64, now: Now) -> Result<(), Error> {
        self.unconfirmed(|confirmed| confirmed.number >= number, now).map_or(Ok(()), |node| Err(refusal(node)))
    }

    /// Checks that this node may take the next epoch without votes.
    pub(in crate::cluster) fn check_next_epoch(&self, now: Now) -> Result<(), Error> {
        let is_enough = |confirmed: Confirmed| confirmed.epoch >= self.epochs.current;
        self.unconfirmed(is_enough, now).map_or(Ok(()), |node| Err(refusal(node)))
    }

    /// Takes the greatest epoch, unless this node has it. Returns whether it did.
    pub(in crate::cluster) fn bump_epoch(&mut self, now: Now) -> Result<bool, Error> {
        if self.epochs.is_greatest(&self.nodes, self.me) {
            return Ok(false);
        }
        self.check_next_epoch(now)?;
        self.epochs.outbid(&mut self.nodes, self.me);
        self.config_changed();
        Ok(true)
    }

    /// Opens a slot if all successors know that it will be. Otherwise they are told.
    pub(in crate::cluster) fn open_slot(
        &mut self,
        slot: Slot,
        direction: Direction,
        other: NodeIx,
        now: Now,
    ) -> Result<(), Error> {
        self.check_intent(slot, direction, other, now)?;
        self.failover.briefing.intents.remove(&(slot, direction));
        self.slots.open(slot, direction, other);
        self.slots_moved();
        Ok(())
    }

    /// Gets ready to claim an imported slot, if all successors know that it arrives. Returns whether that took a new epoch:
    /// the others would not believe the claim under an old one.
    pub(in crate::cluster) fn prepare_arrival(&mut self, slot: Slot, now: Now) -> Result<bool, Error> {
        self.check_intent(slot, Direction::Importing, self.me, now)?;
        let is_bumped = self.bump_epoch(now)?;
        self.failover.briefing.intents.remove(&(slot, Direction::Importing));
        Ok(is_bumped)
    }

    /// Checks that all successors know of an intent. Otherwise they are told.
    fn check_intent(&mut self, slot: Slot, direction: Direction, other: NodeIx, now: Now) -> Result<(), Error> {
        let number = match self.failover.briefing.intents.get(&(slot, direction)).copied() {
            Some(intent) if intent.other == other => intent.number,
            rival => {
                // One after the other: two that took each other's place would never be confirmed.
                rival.map_or(Ok(()), |rival| self.check_confirmed(rival.number, now))?;
                self.briefing_changed()
            }
        };
        self.check_confirmed(number, now).inspect_err(|_| {
            self.failover.briefing.intents.insert((slot, direction), Intent { other, number, asked_at: now.mono_ms });
        })
    }

    /// Forgets the intents for which `is_void` holds.
    pub(in crate::cluster) fn drop_intents(&mut self, is_void: impl Fn(NodeIx, u64) -> bool) {
        let intents = &mut self.failover.briefing.intents;
        if intents.extract_if(.., |_, intent| is_void(intent.other, intent.asked_at)).count() > 0 {
            self.briefing_changed();
        }
    }

    /// Notes that there is something new to tell. Returns the number of the briefing that tells it.
    pub(in crate::cluster) fn briefing_changed(&mut self) -> u64 {
        self.failover.briefing.changes += 1;
        self.briefing_number()
    }

    /// Grows with all that is told.
    fn briefing_number(&self) -> u64 {
        (self.failover.briefing.changes + self.slots.version()).saturating_add(self.epochs.current)
    }

    /// Tells this primary's replicas what is new, if anything is.
    pub(in crate::cluster) fn brief_on_news(&mut self) {
        if self.pending.publish || self.failover.briefing.told != self.briefing_number() {
            self.brief_replicas();
        }
    }

    /// Tells the replicas that have not been told yet.
    pub(in crate::cluster) fn brief_replicas(&mut self) {
        let number = self.briefing_number();
        self.failover.briefing.told = number;
        let lacks_it = |node: &Node| node.link.is_some_and(|link| link.told_open != Some(number));
        let untold = self.nodes.replicas_of(self.me).filter(|(_, node)| lacks_it(node));
        let untold: Vec<NodeIx> = untold.map(|(replica, _)| replica).collect();
        if untold.is_empty() {
            return;
        }
        let packet = Arc::new(self.packet(Body::OpenSlots(self.open_slots())).stamped(number));
        for replica in untold {
            let Some(link) = &mut self.nodes[replica].link else { continue };
            link.told_open = Some(number);
            let link = link.id;
            self.send(link, packet.clone());
        }
    }

    /// Tells this primary's slots to its replicas that take no briefings. Elected, they take only the slots that they know of: the
    /// cluster would be down for the others.
    pub(in crate::cluster) fn tell_unbriefed_replicas(&mut self) {
        let me = Some(self.me);
        self.gossip_with(GossipKind::Pong, |node| node.replicaof == me && !may_confirm(node));
    }

    /// Does the regular work: forgets what nobody asks for any more, and reminds successors.
    pub(super) fn briefing_tick(&mut self, now: Now) {
        self.drop_intents(|_, asked_at| now.mono_ms > asked_at + CONFIRMED_WITHIN_MS);
        if now.mono_ms < self.failover.briefing.retold_at + RETELL_MS {
            return;
        }
        self.failover.briefing.retold_at = now.mono_ms;
        let number = self.briefing_number();
        let is_late = |node: &Node| node.confirmed.number < number && may_confirm(node) && !node.has_failed();
        let late: Vec<NodeIx> =
            self.nodes.replicas_of(self.me).filter(|(_, node)| is_late(node)).map(|(ix, _)| ix).collect();
        for replica in late {
            self.nodes[replica].link.iter_mut().for_each(|link| link.told_open = None);
        }
        self.brief_replicas();
    }

    /// Confirms a briefing to this replica's primary.
    pub(in crate::cluster) fn confirm_briefing(&mut self, link: LinkId, header: &Header) {
        if let Some(extras) = header.extras.filter(|_| !self.asks_for_votes()) {
            let packet = self.packet(Body::OpenSlotsKnown).stamped(extras.stamp);
            self.send(link, Arc::new(packet));
        }
    }

    /// Takes note of what a replica confirms.
    pub(in crate::cluster) fn briefing_confirmed(&mut self, replica: NodeIx, header: &Header) {
        let number = header.extras.map_or(0, |extras| extras.stamp);
        let confirmed = &mut self.nodes[replica].confirmed;
        if number > confirmed.number {
            *confirmed = Confirmed { number, epoch: header.current_epoch };
            self.pending.outgoing.push(Action::Confirmed);
        }
    }
}

/// Returns whether a node confirms briefings, or has not been heard yet.
fn may_confirm(node: &Node) -> bool {
    node.data_received.is_none() || node.terms().confirms
}

fn refusal(replica: &Node) -> Error {
    Error::new(format!(
        "{UNCONFIRMED} Replica {} does not answer, and could still be elected without knowing of this. Try again when it is \
         back, or CLUSTER FORGET it.",
        replica.label()
    ))
}

#[cfg(test)]
mod tests;
