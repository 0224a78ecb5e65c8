//! Who has a slot while it changes hands as a whole (CLUSTER MIGRATESLOTS), whatever is lost on the way.
//!
//! The target has a copy of the slots that nobody sees, and follows their changes. When it is level, the two agree on the
//! moment:
//!
//! ```text
//!  source S: serves                             target T: copies
//!  tells its disk and its replicas what T may take
//!  writes held, the last changes sent  ------>  has all of them
//!                                      <------  asks for the slots                      (at time a)
//!  grants them: takes no write to them ------>  takes them, if it is not later than a + LEASE:
//!                                               new epoch, on the disk, then told to all; serves
//!  sees the claim: MOVED, deletes      <------
//! ```
//!
//! # The rule
//!
//! 1. S takes no write to the slots from before its last change is sent until it knows what has become of the grant.
//! 2. T serves from when its claim is on its disk, and claims only with a grant, over the link on which it has heard all
//!    changes, and within [`LEASE_MS`] of its asking.
//! 3. S believes T's claim of granted slots whatever the epochs. Otherwise it serves again only when T, asked later than any
//!    lease can last, has answered without the claim, or when an operator says so (`CANCELSLOTMIGRATIONS`, `FORGET`).
//! 4. If S ends, it does not know at its next start how far it was, and does as if it had granted what it has on its disk.
//!    So does a replica that takes its place: all that could have confirmed the offer before the grant (`failover/successors.rs`).
//!
//! Why nothing is lost: before the grant T does not claim, so S has everything. A claim is made after the last change has come
//! (2), and S answers for none in between (1), so whoever claims has every write that was answered. Whether there is a claim is
//! settled when the lease has ended: T has made it by then, or never will, also if it was stopped or started again, since the
//! claim is on its disk before anybody hears of it. So T's answer to a question asked after that tells S which it is (3), and
//! both never serve. If the answer does not come, S keeps refusing writes to these slots alone: a short wait for one partition or
//! crash at this very moment, and no guess. If a replica takes T's place, it is asked, and S takes a newer epoch than T can have.
//! If T had claimed the slots and ended before anybody heard, it comes back with an epoch that S's is above, and takes no newer one
//! before it has been in touch with the majority for a while ([`State::is_in_touch`](super::state::State::is_in_touch)). Until then
//! it hears who has replaced it. A limit: if it can't reach that one for so long, it wins the slots back, and what S was given
//! meanwhile is lost.
//!
//! Equal and older epochs: S may have taken a new epoch that T has not heard of. S gives way all the same (3), but only to an
//! answer to what it asked after the grant: T may have had these slots before, and said so in a packet that was overtaken. That
//! one has an older epoch than S's, as S has the slots since. Other nodes may still believe S's older claim, and say so to T; T
//! holds on to slots that have arrived and takes a newer epoch (`gossip/arrivals.rs`), after a crash as well.

use super::nodes::NodeIx;
use super::now::Now;
use super::slots::slots_in;
use super::wire::Header;
use super::{Action, Cluster};
use crate::contract::topology::{Direction, NO_NODE, NodeId};
use crate::resp::Error;
use crate::slot::Slot;
use crate::slot::set::SlotSet;

/// How long after it asked a target may take the slots, in ms.
pub const LEASE_MS: u64 = 1500;
/// How long a source waits until it asks what has become of them: clocks of two machines do not go equally fast.
pub const ASK_AFTER_MS: u64 = 2 * LEASE_MS;
/// How long writes to granted slots wait for the claim; from then on they are refused.
/// Until the lease is over the claim may only be late, as on a slow disk: clients rather wait than see an error.
const HOLD_MS: u64 = LEASE_MS;
/// How often the target is asked.
const ASK_EVERY_MS: u64 = 500;

/// How long the end of a hand-over may take to be noted, in ms. Where nodes.conf can't be written, what was decided is not done.
const NOTED_WITHIN_MS: u64 = 500;

/// Slots that another node may take, and has not claimed yet as far as this one knows.
#[derive(Debug)]
pub(super) struct Handover {
    target: NodeIx,
    slots: SlotSet,
    /// Whether they were granted. Before, they are served here as ever.
    is_granted: bool,
    /// When they were.
    since: u64,
    /// Whether writes to them are refused.
    is_held: bool,
    /// When the target was last asked.
    asked: Option<u64>,
    /// Whether a target was replaced, and this node has not taken a newer epoch since.
    must_outbid: bool,
    /// The first briefing that tells this node's replicas of it.
    briefing: u64,
}

impl Handover {
    fn new(target: NodeIx, slots: SlotSet, briefing: u64, now: Now) -> Handover {
        let since = now.mono_ms;
        Handover { target, slots, is_granted: false, since, is_held: false, asked: None, must_outbid: false, briefing }
    }
}

impl Cluster {
    /// Returns where the node is to which `slots` are to move, or why they can't. They are to be this node's, and settled.
    ///
    /// # Errors
    /// Says why, for the one who wants it.
    pub fn target_of(&self, slots: &SlotSet, target: NodeId) -> Result<(String, u16), String> {
        let found = self.nodes.find(target).filter(|node| !self.nodes[*node].is_in_handshake());
        let node = found.ok_or_else(|| format!("Unknown node {target}"))?;
        if node == self.me {
            return Err("Target node can not be this node itself".to_owned());
        }
        if !self.myself().is_primary() || self.nodes[node].is_replica() {
            return Err("Slots can only move from one master to another".to_owned());
        }
        if let Some(slot) = slots.iter().find(|slot| !self.has_settled(*slot)) {
            return Err(match self.slots.owner(slot) == Some(self.me) {
                true => format!("Slot {} is being moved already", slot.number()),
                false => "Slots are not served by this node.".to_owned(),
            });
        }
        self.address_of(target).ok_or_else(|| format!("The address of node {target} is not known"))
    }

    /// Returns where slots are sent to a node, or asked for.
    pub fn address_of(&self, id: NodeId) -> Option<(String, u16)> {
        let node = &self.nodes[self.nodes.find(id)?];
        (!node.ip.is_empty()).then(|| (node.ip.clone(), node.port_for(self.options.tls_replication, &self.options)))
    }

    /// Returns whose `slot` is, if it is another node's.
    pub fn other_owner(&self, slot: Slot) -> Option<NodeId> {
        let owner = self.slots.owner(slot).filter(|owner| *owner != self.me)?;
        Some(self.nodes[owner].id)
    }

    /// Returns whether a slot is this node's, and not on any way.
    fn has_settled(&self, slot: Slot) -> bool {
        let is_open = [Direction::Migrating, Direction::Importing]
            .iter()
            .any(|direction| self.slots.opened(slot, *direction).is_some());
        self.slots.owner(slot) == Some(self.me) && !is_open && self.slots.arrived_from(slot).is_none()
    }

    /// Checks that `source` may send this node `slots`: they are all that node's.
    ///
    /// # Errors
    /// Says why not.
    pub fn may_come_from(&self, slots: &SlotSet, source: NodeId) -> Result<(), &'static str> {
        let source = self.nodes.find(source).ok_or("Unknown source node")?;
        if !self.myself().is_primary() {
            return Err("Target node is not a master");
        }
        let is_open = |slot: Slot| self.slots.opened(slot, Direction::Importing).is_some();
        if slots.iter().any(|slot| self.slots.owner(slot) != Some(source) || is_open(slot)) {
            return Err("Slots are not served by the source node");
        }
        Ok(())
    }

    /// Notes that `target` may be granted `slots` soon. The disk and all successors must have that before they are.
    ///
    /// # Errors
    /// Says why not: then everything is as before.
    pub fn offer(&mut self, slots: &SlotSet, target: NodeId, now: Now) -> Result<Vec<Action>, String> {
        self.target_of(slots, target)?;
        if self.handover.is_some() || self.handover_ended.is_some() || self.is_in_manual_failover() {
            return Err("This node is handing over something else".to_owned());
        }
        let Some(target) = self.nodes.find(target) else { return Err("Unknown node".to_owned()) };
        self.handover = Some(Handover::new(target, slots.clone(), self.briefing_changed(), now));
        self.pending.save = true;
        Ok(self.settle(now))
    }

    /// Checks that all who could succeed this node know of its offer.
    ///
    /// # Errors
    /// Names one that does not.
    pub fn check_offer(&self, now: Now) -> Result<(), Error> {
        self.check_confirmed(self.handover.as_ref().map_or(0, |handover| handover.briefing), now)
    }

    /// Grants `target` the slots that it was offered, all of which it has. From now on this node takes no write to them, until
    /// [`Action::HandedOver`].
    ///
    /// # Errors
    /// Says why not: then everything is as before.
    pub fn grant(&mut self, target: NodeId, now: Now) -> Result<(), String> {
        if self.saves_fail || self.is_in_manual_failover() {
            return Err("This node can't hand over slots now".to_owned());
        }
        let node = self.nodes.find(target);
        let is_this = |handover: &&Handover| !handover.is_granted && Some(handover.target) == node;
        let Some(offered) = self.handover.as_ref().filter(is_this) else {
            return Err("The slots have moved meanwhile".to_owned());
        };
        self.target_of(&offered.slots, target)?;
        self.check_offer(now).map_err(|error| error.to_string())?;
        self.nodes[offered.target].doubt_answers();
        if let Some(offered) = &mut self.handover {
            (offered.is_granted, offered.since) = (true, now.mono_ms);
        }
        Ok(())
    }

    /// Forgets an offer that was not granted.
    pub fn withdraw(&mut self) {
        if !self.hands_over() {
            self.end_handover(false);
        }
    }

    /// Does as if this had been granted: it may have been, before this process began, or by its former primary.
    pub(super) fn resume_handover(&mut self, target: NodeId, slots: SlotSet, now: Now) {
        let is_due = self.myself().is_primary() && !slots.is_empty();
        let Some(target) = self.nodes.find(target).filter(|target| is_due && *target != self.me) else { return };
        log::warn!(
            "Slots {slots} may have been granted to node {}: writes to them wait for its answer",
            self.nodes[target].label()
        );
        self.nodes[target].doubt_answers();
        let offered = Handover::new(target, slots, self.briefing_changed(), now);
        self.handover = Some(Handover { is_granted: true, is_held: true, ..offered });
    }

    /// Returns which node may take which slots, for nodes.conf and for replicas.
    pub(super) fn offered(&self) -> Option<(NodeId, &SlotSet)> {
        self.handover.as_ref().map(|handover| (self.nodes[handover.target].id, &handover.slots))
    }

    /// Takes `slots`, which their owner `source` has granted.
    ///
    /// # Errors
    /// Says why not: then everything is as before.
    pub fn take(&mut self, slots: &SlotSet, source: NodeId, now: Now) -> Result<Vec<Action>, Error> {
        self.may_come_from(slots, source).map_err(Error::new)?;
        if self.has_failed(source) {
            return Err(Error::new("The source node counts as failed: a replica may be taking its place"));
        }
        if self.may_be_replaced(now) {
            return Err(Error::new("The target node has just started, or was cut off. Try again in a few seconds"));
        }
        self.check_next_epoch(now)?;
        let source = self.nodes.find(source).ok_or(Error::new("Unknown source node"))?;
        slots.iter().for_each(|slot| self.assign(slot, self.me));
        self.slots.arrive_whole(slots.iter(), source);
        self.nodes[source].doubt_answers();
        // Also if it has the greatest: voters deny a replica of this node that has not heard of the new one.
        self.epochs.outbid(&mut self.nodes, self.me);
        self.config_changed();
        self.announce_change();
        self.ask_sources(now);
        Ok(self.settle(now))
    }

    /// The hand-over, if its slots were granted.
    fn granted(&self) -> Option<&Handover> {
        self.handover.as_ref().filter(|handover| handover.is_granted)
    }

    /// Returns whether `slot` was granted to `claimer`.
    pub(super) fn is_granted(&self, slot: Slot, claimer: NodeIx) -> bool {
        self.granted().is_some_and(|handover| handover.target == claimer && handover.slots.has(slot))
    }

    /// Returns whether `slot` was granted to anybody.
    pub(super) fn is_handed_over(&self, slot: Slot) -> bool {
        self.granted().is_some_and(|handover| handover.slots.has(slot))
    }

    /// Returns whether a packet claims slots that were granted to its sender, but may be older than the grant.
    pub(super) fn may_be_older_than_grant(&self, sender: NodeIx, header: &Header) -> bool {
        self.hands_over()
            && header.config_epoch <= self.myself().config_epoch
            && slots_in(&header.slots).any(|slot| self.is_granted(slot, sender))
    }

    /// Returns whether slots are granted and not claimed.
    pub fn hands_over(&self) -> bool {
        self.granted().is_some()
    }

    /// Ends the hand-over if nothing of it is this node's any more. An offer ends with the first slot that leaves: it may come
    /// back with other keys.
    pub(super) fn look_after_handover(&mut self) {
        let Some(handover) = &self.handover else { return };
        let has_left = |slot: Slot| self.slots.owner(slot) != Some(self.me);
        let has_ended = match handover.is_granted {
            true => handover.slots.iter().all(has_left),
            false => handover.slots.iter().any(has_left),
        };
        if has_ended {
            self.end_handover(true);
        }
    }

    /// Ends the hand-over, if there is one: the slots have moved, or are served here again.
    pub fn end_handover(&mut self, moved: bool) {
        let Some(handover) = self.handover.take() else { return };
        self.later.write = true;
        self.briefing_changed();
        if handover.is_granted {
            self.handovers += 1;
            self.handover_ended = Some((moved, None));
            self.routing_changed();
            let told = Action::HandedOver(self.handovers, moved);
            if moved { self.pending.urgent = Some(told) } else { self.pending.outgoing.push(told) }
        }
    }

    /// The owner of the data has heard that the hand-over of this number has ended. Returns whether that is news.
    pub fn handover_noted(&mut self, number: u64) -> bool {
        number == self.handovers && self.handover_ended.take().is_some()
    }

    /// Says once more that the hand-over has ended, always behind the topology: writes go on when it is heard.
    fn repeat_end(&mut self, now: Now) {
        let Some((moved, told)) = &mut self.handover_ended else { return };
        let moved = *moved;
        if now.mono_ms >= *told.get_or_insert(now.mono_ms) + NOTED_WITHIN_MS {
            *told = Some(now.mono_ms);
            self.slots_moved();
            self.pending.outgoing.push(Action::HandedOver(self.handovers, moved));
        }
    }

    /// Serves the granted slots here again, by an operator's word. `None`: it is too early for that, as the target may just
    /// be taking them.
    pub fn take_back(&mut self, now: Now) -> Option<Vec<Action>> {
        let since = self.granted()?.since;
        if now.mono_ms < since + ASK_AFTER_MS {
            return None;
        }
        self.end_handover(false);
        Some(self.settle(now))
    }

    /// `successor` has taken the place of `old`: it is asked now.
    pub(super) fn redirect_handover(&mut self, old: NodeIx, successor: NodeIx) {
        if self.handover.as_ref().is_some_and(|handover| handover.target == old && !handover.is_granted) {
            return self.end_handover(false);
        }
        if let Some(handover) = self.handover.as_mut().filter(|handover| handover.target == old) {
            (handover.target, handover.asked, handover.must_outbid) = (successor, None, true);
            self.briefing_changed();
        }
    }

    /// Takes a newer epoch than a target can have that was replaced: it may have claimed the slots with its last breath, and come
    /// back with that. Not while this node may have been replaced itself, as it would win all its slots back.
    pub(super) fn outbid_old_target(&mut self, now: Now) {
        if self.handover.as_ref().is_some_and(|handover| handover.must_outbid)
            && self.state.is_in_touch(&self.options, now)
            && self.check_next_epoch(now).is_ok()
            && let Some(handover) = &mut self.handover
        {
            handover.must_outbid = false;
            self.epochs.outbid(&mut self.nodes, self.me);
            self.config_changed();
        }
    }

    /// `node` is no more.
    pub(super) fn forget_handover(&mut self, node: NodeIx) {
        if self.handover.as_ref().is_some_and(|handover| handover.target == node) {
            self.end_handover(false);
        }
    }

    /// The regular work: holds no more writes than needed, and asks the target when its lease is over.
    pub(super) fn handover_tick(&mut self, now: Now) {
        self.look_after_handover();
        self.repeat_end(now);
        let Some(handover) = self.handover.as_mut().filter(|handover| handover.is_granted) else { return };
        let age = now.mono_ms.saturating_sub(handover.since);
        if age >= HOLD_MS && !handover.is_held {
            handover.is_held = true;
            log::warn!(
                "Slots {} were granted to node {}, which has not claimed them yet: writes to them have to wait",
                handover.slots,
                self.nodes[handover.target].label()
            );
            self.pending.publish = true;
            self.pending.outgoing.push(Action::HandoverIsLate);
        }
        let Some(handover) = &mut self.handover else { return };
        let is_due = handover.asked.is_none_or(|asked| now.mono_ms >= asked + ASK_EVERY_MS);
        if age >= ASK_AFTER_MS && is_due && !handover.must_outbid {
            let target = handover.target;
            if handover.asked.replace(now.mono_ms).is_none() {
                self.nodes[target].doubt_answers();
            }
            self.ask_again(target, now);
        }
    }

    /// A node has answered what it was asked lately, and its claims are known.
    pub(super) fn handover_answered(&mut self, sender: NodeIx) {
        let is_answer =
            |handover: &Handover| handover.is_granted && handover.target == sender && handover.asked.is_some();
        if !self.handover.as_ref().is_some_and(is_answer) {
            return;
        }
        match self.nodes[sender].replicaof {
            Some(primary) if primary != self.me => self.redirect_handover(sender, primary),
            _ => {
                log::warn!("Node {} has not taken the slots that were granted to it", self.nodes[sender].label());
                self.end_handover(false);
            }
        }
    }

    /// Slots whose writes are refused, as the topology has them: on their way to nobody.
    pub(super) fn held_slots(&self) -> impl Iterator<Item = (Slot, u16)> {
        let held = self.handover.as_ref().filter(|handover| handover.is_held);
        held.into_iter().flat_map(|handover| handover.slots.iter().map(|slot| (slot, NO_NODE)))
    }
}

#[cfg(test)]
mod tests;
