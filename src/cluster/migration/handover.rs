//! The source's state machine for atomic slot migration (CLUSTER MIGRATESLOTS).
//!
//! ```text
//!  idle --offer--> Offered --grant--> Granted --the target claims the slots------------> idle (moved)
//!    ^                |                  +------it replies without a claim; cancelled--> idle (not moved)
//!    +---withdrawn----+
//! ```
//!
//! The target T builds a hidden copy of the slots, and requests ownership from the source S once the copy has caught up. S
//! answers with a *grant*, which permits T to claim the slots. Before that, S persists an *offer*, which names T and the slots.
//!
//! 1. S stops writes to the slots before it sends the last change to T, and accepts none until it knows the outcome of the grant.
//! 2. T claims the slots only if the grant arrives on the link that carried the changes, within [`LEASE_MS`] of its request.
//!    T persists the claim under a new epoch before it serves the slots or announces the claim.
//! 3. S accepts that claim regardless of epochs. If no claim arrives, S queries T after `ASK_AFTER_MS`. S resumes writes
//!    only if T replies without the claim, or on `CANCELSLOTMIGRATIONS` or `FORGET`. Other slots stay writable meanwhile.
//! 4. After a restart, S treats a persisted offer as granted. S's replicas confirm the offer before the grant, so a
//!    promoted replica knows of the offer and also treats it as granted.
//!
//! By (1) and (2), T has every acknowledged write when it claims the slots. The outcome is final after `LEASE_MS`, even if T
//! restarts, so by (3) S and T never both serve the slots. If a claim's epoch is not higher than S's, the packet may date from an
//! earlier time when T owned the slots. S therefore accepts that claim only in reply to a ping sent after the grant. T defends
//! the slots against S's old claim (`arrivals.rs`).
//!
//! If T is replaced in a failover, S takes a higher epoch than T can have, and queries T's successor. T may return with a claim
//! that it never announced, but that claim loses to S's epoch. T takes no new epoch during its *rejoin delay*, the time that a
//! returning primary waits to learn whether it was replaced. Limitation: if T cannot reach its successor within that delay, T
//! wins the slots back, and the writes that S accepted in the meantime are lost.

use crate::Action;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::slots::slots_in;
use crate::view::View;
use crate::wire::Header;
use coreslot_base::simulation::RarePath;
use coreslot_contract::topology::{NO_NODE, NodeId};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

/// How long after its request the target may claim the slots.
pub const LEASE_MS: u64 = 1500;
/// How long after a grant the source queries the outcome. It exceeds `LEASE_MS` to allow for clock drift.
pub const ASK_AFTER_MS: u64 = 2 * LEASE_MS;
/// How long writes to granted slots pause before they are rejected.
const MAX_WRITE_PAUSE_MS: u64 = LEASE_MS;
const QUERY_INTERVAL_MS: u64 = 500;

/// The interval for repeating `Action::HandedOver` until the *driver* (the bus core or the simulator) acknowledges it. The action
/// can be lost, because a failed save of nodes.conf drops the actions queued after the save.
const ACK_TIMEOUT_MS: u64 = 500;

#[derive(Debug, Default)]
pub(crate) struct Handover {
    transfer: Option<Transfer>,
    /// The number of grants that have ended.
    ended: u64,
    /// The outcome that the driver has yet to acknowledge: whether the slots moved, and when the outcome was last reported.
    outcome: Option<(bool, Option<u64>)>,
}

#[derive(Debug)]
struct Transfer {
    target: NodeIx,
    slots: SlotSet,
    /// The first version of the migration state that includes the offer. The replicas must confirm this version before the grant.
    sync_version: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Offered,
    Granted { since: u64, rejects_writes: bool, query: Query },
}

/// The query to the target about the outcome of a grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Query {
    /// The target was replaced, so this node must take a new epoch first.
    NeedsEpoch,
    Unsent,
    SentAt(u64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Event {
    OwnersChanged,
    Demoted,
    Withdrawn,
    Cancelled,
    Forgotten(NodeIx),
    /// The node replied to a recent ping, and its claims have been applied.
    Replied(NodeIx),
    Replaced {
        old: NodeIx,
        successor: NodeIx,
    },
}

impl Handover {
    pub fn offer(&mut self, target: NodeIx, slots: SlotSet, sync_version: u64) {
        self.transfer = Some(Transfer { target, slots, sync_version, stage: Stage::Offered });
    }

    pub fn grant(&mut self, view: &mut View, rejects_writes: bool, now: Now) {
        let transfer = self.transfer.as_mut().expect("a grant follows an offer");
        transfer.stage = Stage::Granted { since: now.mono_ms, rejects_writes, query: Query::Unsent };
        view.nodes[transfer.target].mark_pings_stale();
    }

    /// Applies `event`. Returns whether the offer ended or changed its target.
    pub fn handle(&mut self, view: &mut View, event: Event) -> bool {
        let Some(Transfer { target, slots, stage, .. }) = &mut self.transfer else { return false };
        let has_left = |slot: Slot| !view.owns(slot);
        let moved = match (event, &mut *stage) {
            // Losing any offered slot voids the whole offer, because that slot could return with different keys.
            (Event::OwnersChanged, Stage::Offered) if slots.iter().any(has_left) => true,
            (Event::OwnersChanged, Stage::Granted { .. }) if slots.iter().all(has_left) => true,
            (Event::Demoted, _) => true,
            (Event::Withdrawn, Stage::Offered) | (Event::Cancelled, _) => false,
            (Event::Forgotten(node), _) if node == *target => false,
            (Event::Replaced { old, .. }, Stage::Offered) if old == *target => false,
            (Event::Replaced { old, successor }, Stage::Granted { query, .. }) if old == *target => {
                (*target, *query) = (successor, Query::NeedsEpoch);
                return true;
            }
            (Event::Replied(sender), Stage::Granted { query: Query::SentAt(_), .. }) if sender == *target => {
                if let Some(successor) = view.nodes[sender].replicaof().filter(|primary| *primary != view.me()) {
                    return self.handle(view, Event::Replaced { old: sender, successor });
                }
                log::warn!("Node {} did not claim the granted slots", view.nodes[sender]);
                false
            }
            _ => return false,
        };
        RarePath::HandoverCompleted.reached_if(moved && *stage != Stage::Offered);
        RarePath::HandoverAborted.reached_if(!moved);
        if *stage != Stage::Offered {
            self.ended += 1;
            self.outcome = Some((moved, None));
            view.pending.routing_changed();
            let action = Action::HandedOver(self.ended, moved);
            if moved { view.pending.urgent = Some(action) } else { view.pending.outgoing.push(action) }
        }
        self.transfer = None;
        view.pending.write_later = true;
        true
    }

    /// Applies the timeouts. Returns the target if it must be queried now.
    pub fn tick(&mut self, view: &mut View, now: Now) -> Option<NodeIx> {
        if let Some((moved, reported)) = &mut self.outcome
            && now.mono_ms >= *reported.get_or_insert(now.mono_ms) + ACK_TIMEOUT_MS
        {
            *reported = Some(now.mono_ms);
            view.pending.slots_moved();
            view.pending.outgoing.push(Action::HandedOver(self.ended, *moved));
        }
        let Transfer { target, slots, stage, .. } = self.transfer.as_mut()?;
        let Stage::Granted { since, rejects_writes, query } = stage else { return None };
        let (age, node) = (now.mono_ms.saturating_sub(*since), &mut view.nodes[*target]);
        if age >= MAX_WRITE_PAUSE_MS && !std::mem::replace(rejects_writes, true) {
            log::warn!("Node {} has not claimed the granted slots {slots}: rejecting writes to them", node);
            view.pending.publish = true;
            view.pending.outgoing.push(Action::HandoverIsLate);
        }
        match *query {
            Query::Unsent if age >= ASK_AFTER_MS => node.mark_pings_stale(),
            Query::SentAt(at) if now.mono_ms >= at + QUERY_INTERVAL_MS => {}
            _ => return None,
        }
        *query = Query::SentAt(now.mono_ms);
        Some(*target)
    }

    /// Takes a new epoch after the target was replaced, to supersede any claim that the old target made but did not announce.
    /// This is postponed until this node knows that no failover has replaced it too.
    pub fn supersede_old_target(&mut self, view: &mut View, now: Now) {
        if let Some(Transfer { stage: Stage::Granted { query: query @ Query::NeedsEpoch, .. }, .. }) =
            &mut self.transfer
            && view.state.may_bump_epoch(view.options(), now)
            && view.check_next_epoch(now).is_ok()
        {
            *query = Query::Unsent;
            view.take_next_epoch();
            view.pending.config_changed();
        }
    }

    pub fn acknowledge(&mut self, number: u64) -> bool {
        number == self.ended && self.outcome.take().is_some()
    }

    pub fn is_idle(&self) -> bool {
        self.transfer.is_none() && self.outcome.is_none()
    }

    pub fn sync_version(&self) -> u64 {
        self.transfer.as_ref().map_or(0, |transfer| transfer.sync_version)
    }

    pub fn offered(&self, view: &View) -> Option<(NodeId, &SlotSet)> {
        self.transfer.as_ref().map(|transfer| (view.nodes[transfer.target].id, &transfer.slots))
    }

    pub fn granted_at(&self) -> Option<u64> {
        if let Stage::Granted { since, .. } = self.transfer.as_ref()?.stage { Some(since) } else { None }
    }

    fn granted(&self) -> Option<&Transfer> {
        self.transfer.as_ref().filter(|transfer| transfer.stage != Stage::Offered)
    }

    pub fn is_granted(&self, slot: Slot, claimer: NodeIx) -> bool {
        self.granted().is_some_and(|transfer| transfer.target == claimer && transfer.slots.has(slot))
    }

    pub fn is_handed_over(&self, slot: Slot) -> bool {
        self.granted().is_some_and(|transfer| transfer.slots.has(slot))
    }

    /// Returns whether a packet claims slots that were granted to its sender, but may be older than the grant.
    pub fn may_predate_grant(&self, view: &View, sender: NodeIx, header: &Header) -> bool {
        self.granted().is_some()
            && header.config_epoch <= view.myself().config_epoch()
            && slots_in(&header.slots).any(|slot| self.is_granted(slot, sender))
    }

    /// Returns the slots that reject writes, which the topology encodes as migrating to `NO_NODE`.
    pub fn held_slots(&self) -> impl Iterator<Item = (Slot, u16)> {
        let rejects = |transfer: &&Transfer| matches!(transfer.stage, Stage::Granted { rejects_writes: true, .. });
        self.transfer.iter().filter(rejects).flat_map(|transfer| transfer.slots.iter().map(|slot| (slot, NO_NODE)))
    }

    pub fn check_invariants(&self, view: &View) {
        let Some(Transfer { target, .. }) = self.transfer else { return };
        assert!(view.myself().is_primary(), "a replica offers slots");
        assert!(target != view.me() && view.nodes.get(target).is_some(), "invalid handover target");
    }
}

#[cfg(test)]
mod tests;
