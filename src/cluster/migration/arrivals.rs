//! Protects newly imported slots against stale claims.
//!
//! A migration completes on the target first, but the source may have a higher epoch after another import, a collision or a
//! failover. Under Redis's rules, the target would then give the slot back and delete the only copy of its keys.
//!
//! The slot therefore stays Arrived, also across restarts, until the source and then each of its eligible replicas has sent a
//! fresh reply without the claim. In the meantime:
//!
//! - No claim takes the slot. This node responds with a higher epoch, which Redis nodes also accept.
//! - The slot cannot migrate again, so a target only ever defends against one shard.
//!
//! A replaced node must not defend slots. It takes no epoch during the rejoin delay, and drops its arrivals when it loses a
//! replica or slots that were not migrating.

use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::pending::Pending;
use crate::cluster::view::View;
use crate::slot::Slot;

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

/// Records that `source` released slots. Returns the next replica of its shard to query, or `None` if they are now Owned.
pub fn release(view: &mut View, source: NodeIx, is_released: impl Fn(Slot) -> bool, now: Now) -> Option<NodeIx> {
    let primary = view.nodes[source].replicaof.filter(|primary| *primary != view.me).unwrap_or(source);
    let is_next = |ix: NodeIx| ix != view.me && (primary == source || ix > source);
    let next = view.nodes.replicas_of(primary).find(|(ix, _)| is_next(*ix) && view.may_be_elected(*ix, now));
    let next = next.map(|(ix, _)| ix);
    let all = view.slots.arrivals().filter(|(slot, its)| *its == source && is_released(*slot));
    for slot in all.map(|(slot, _)| slot).collect::<Vec<_>>() {
        match next {
            Some(replica) => view.slots.arrive(slot, replica),
            None => view.slots.settle(slot),
        }
    }
    next.inspect(|replica| view.nodes[*replica].mark_pings_stale())
}

/// Restarts the release sequence at `successor` after a failover in the source shard.
pub fn redirect_arrivals(view: &mut View, old: NodeIx, successor: NodeIx) {
    let of_siblings = view.slots.arrivals().filter(|(_, source)| view.nodes[*source].replicaof == Some(old));
    for slot in of_siblings.map(|(slot, _)| slot).collect::<Vec<_>>() {
        slot_arrived(view, slot, successor);
    }
}

/// Stops defending all arrivals, because this node may have been replaced.
pub fn forget_arrivals(view: &mut View, pending: &mut Pending) {
    let all: Vec<Slot> = view.slots.arrivals().map(|(slot, _)| slot).collect();
    pending.write_later |= !all.is_empty();
    all.into_iter().for_each(|slot| view.slots.settle(slot));
}
