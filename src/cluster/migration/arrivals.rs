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
use crate::cluster::pending::Pending;
use crate::cluster::view::View;
use crate::slot::Slot;

/// How often arrivals under the same epoch are told to all nodes, in ms. A reshard has a thousand in a second.
const SPREAD_EVERY_MS: u64 = 10;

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
        self.is_due.then(|| self.last + SPREAD_EVERY_MS)
    }

    pub fn take_due(&mut self, now: Now) -> bool {
        let is_due = self.due_at().is_some_and(|at| at <= now.mono_ms);
        if is_due {
            *self = Announcements { last: now.mono_ms, is_due: false };
        }
        is_due
    }
}

/// Takes note that `slot`, now this node's own, has come from `source`. Only what that node is asked from now on tells
/// whether it has let go of the slot.
pub fn slot_arrived(view: &mut View, slot: Slot, source: NodeIx) {
    view.slots.arrive(slot, source);
    view.nodes[source].doubt_answers();
}

/// Records that `source` released slots. Returns the next replica of its shard to query, or `None` if they are now Owned.
pub fn release(view: &mut View, source: NodeIx, is_let_go: impl Fn(Slot) -> bool, now: Now) -> Option<NodeIx> {
    let primary = view.nodes[source].replicaof.filter(|primary| *primary != view.me).unwrap_or(source);
    let is_next = |ix: NodeIx| ix != view.me && (primary == source || ix > source);
    let next = view.nodes.replicas_of(primary).find(|(ix, _)| is_next(*ix) && view.may_succeed(*ix, now));
    let next = next.map(|(ix, _)| ix);
    let all = view.slots.arrivals().filter(|(slot, its)| *its == source && is_let_go(*slot));
    for slot in all.map(|(slot, _)| slot).collect::<Vec<_>>() {
        match next {
            Some(replica) => view.slots.arrive(slot, replica),
            None => view.slots.settle(slot),
        }
    }
    next.inspect(|replica| view.nodes[*replica].doubt_answers())
}

/// `successor` has taken the place of `old`: it is asked in the place of its fellows, and they again after it.
pub fn redirect_arrivals(view: &mut View, old: NodeIx, successor: NodeIx) {
    let of_fellows = view.slots.arrivals().filter(|(_, source)| view.nodes[*source].replicaof == Some(old));
    for slot in of_fellows.map(|(slot, _)| slot).collect::<Vec<_>>() {
        slot_arrived(view, slot, successor);
    }
}

/// This node may have been replaced: others know better whose its slots are.
pub fn forget_arrivals(view: &mut View, pending: &mut Pending) {
    let all: Vec<Slot> = view.slots.arrivals().map(|(slot, _)| slot).collect();
    pending.write_later |= !all.is_empty();
    all.into_iter().for_each(|slot| view.slots.settle(slot));
}
