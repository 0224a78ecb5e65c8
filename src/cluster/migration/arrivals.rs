//! Protects newly imported slots against stale claims.
//!
//! A migration completes on the target first, but the source may have a higher epoch after another import, an epoch collision or
//! a failover. Under Redis's rules, the target would then give the slot back and delete the only copy of its keys.
//!
//! The slot therefore stays in `Phase::Arrived`, even across restarts, until the source and then each of its eligible replicas
//! has *released* the slot by sending a fresh reply that does not claim it. A reply is *fresh* if its ping was sent after the
//! last known epoch or slot change (`Link::stale_pings`). In the meantime:
//!
//! - No other node's claim can take the slot. This node overrides the claim with a higher epoch, which Redis nodes also accept.
//! - The slot cannot migrate again, so a target only ever defends against one source and its replicas.
//!
//! A node that was replaced in a failover must not defend slots. A node therefore does not bump its epoch while it waits to learn
//! whether it was replaced (the rejoin delay in `state.rs`). It also stops defending at any sign of a failover: a replica leaves
//! it, or it loses slots that were not migrating.

use crate::Action;
use crate::gossip::Bus;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::slots::has_slot;
use crate::view::View;
use crate::wire::Header;
use coreslot_contract::topology::Direction;
use coreslot_slot::Slot;

/// The minimum interval between broadcasts within one epoch. Resharding can move 1,000 slots per second.
const ANNOUNCE_INTERVAL_MS: u64 = 10;

/// Rate-limits broadcasts of arrivals.
#[derive(Debug, Default)]
pub struct Announcements {
    last: u64,
    is_due: bool,
}

impl Announcements {
    pub fn request(&mut self, is_urgent: bool) {
        *self = Announcements { last: if is_urgent { 0 } else { self.last }, is_due: true };
    }

    pub fn due_at(&self) -> Option<u64> {
        self.is_due.then(|| self.last + ANNOUNCE_INTERVAL_MS)
    }

    pub fn take_due(&mut self, now: Now) -> bool {
        let is_due = self.due_at().is_some_and(|at| at <= now.mono_ms);
        if is_due {
            *self = Announcements { last: now.mono_ms, is_due: false };
        }
        is_due
    }
}

/// Marks `slot` as Arrived. Only replies to later pings can release it.
pub fn slot_arrived(view: &mut View, slot: Slot, source: NodeIx) {
    view.slots.arrive(slot, source);
    view.nodes[source].mark_pings_stale();
}

/// Takes an importing slot if `claimer` is the primary that this node replaced, and so had completed the import. Its late claim would
/// otherwise hide the writes that this node has accepted since.
pub fn inherit_arrival(view: &mut View, slot: Slot, claimer: NodeIx) {
    let is_inherited = |source: &NodeIx| {
        ![claimer, view.me()].contains(source) && view.tenure.predecessors().contains(&view.nodes[claimer].id)
    };
    let Some(source) = view.slots.opened(slot, Direction::Importing).filter(is_inherited) else { return };
    log::warn!("The former primary had completed the import of slot {}: claiming it.", slot.number());
    view.slots.close(slot, Direction::Importing);
    view.assign(slot, view.me());
    slot_arrived(view, slot, source);
    view.pending.config_changed();
    view.pending.announce = true;
}

/// Records that `source` released slots. Asks the next eligible replica of its shard to release them too. If there is none, the
/// slots become Owned.
fn release(view: &mut View, bus: &mut Bus, source: NodeIx, is_released: impl Fn(Slot) -> bool, now: Now) {
    let primary = view.nodes[source].replicaof().filter(|primary| *primary != view.me()).unwrap_or(source);
    let is_next = |ix: NodeIx| primary == source || ix > source;
    let next = view.nodes.replicas_of(primary).find(|(ix, _)| is_next(*ix) && view.may_be_elected(*ix, now));
    let next = next.map(|(ix, _)| ix);
    let all = view.slots.arrivals().filter(|(slot, from)| *from == source && is_released(*slot));
    for slot in all.map(|(slot, _)| slot).collect::<Vec<_>>() {
        match next {
            Some(replica) => view.slots.arrive(slot, replica),
            None => view.slots.settle(slot),
        }
    }
    view.pending.write_later = true;
    let Some(replica) = next else { return view.pending.outgoing.push(Action::Confirmed) };
    view.nodes[replica].mark_pings_stale();
    query_source(view, bus, replica, now);
}

/// Restarts the release sequence at `successor` after a failover in the source shard.
pub fn redirect_arrivals(view: &mut View, old: NodeIx, successor: NodeIx) {
    let awaiting_replicas = view.slots.arrivals().filter(|(_, source)| view.nodes[*source].replicaof() == Some(old));
    for slot in awaiting_replicas.map(|(slot, _)| slot).collect::<Vec<_>>() {
        slot_arrived(view, slot, successor);
    }
}

/// Queries the nodes that have not released Arrived slots yet.
pub fn query_sources(view: &mut View, bus: &mut Bus, now: Now) {
    for source in view.slots.sources() {
        if view.nodes[source].is_replica() && !view.may_be_elected(source, now) {
            release(view, bus, source, |_| true, now);
        } else {
            query_source(view, bus, source, now);
        }
    }
}

fn query_source(view: &mut View, bus: &mut Bus, source: NodeIx, now: Now) {
    if view.is_idle(source) {
        // Ping twice: Redis replies before it applies a ping, so only the second pong reflects this node's claim.
        bus.ping(view, source, now);
        bus.ping(view, source, now);
    }
}

/// Releases the Arrived slots that a fresh reply from `source` no longer claims.
pub fn settle_arrivals(view: &mut View, bus: &mut Bus, source: NodeIx, header: &Header, now: Now) {
    let follows_me = header.replicaof == Some(view.myself().id);
    let is_released = |slot: Slot| follows_me || !has_slot(&header.slots, slot);
    if !view.slots.arrivals().any(|(slot, from)| from == source && is_released(slot)) {
        return;
    }
    if header.config_epoch >= view.myself().config_epoch() && !follows_me {
        view.pending.contested = true;
        return;
    }
    release(view, bus, source, is_released, now);
}

/// Takes the highest epoch to defend Arrived slots.
pub fn defend_arrivals(view: &mut View, now: Now) {
    let may_claim = view.myself().is_primary() && view.state.may_bump_epoch(view.options(), now);
    if may_claim && view.bump_epoch(now) == Ok(true) {
        log::warn!("Bumped configEpoch to supersede a stale claim to an imported slot.");
        view.pending.announce = true;
    }
}
