//! Slots that a replica's primary has gained, but whose keys the replica may not have yet.
//!
//! The cluster bus can overtake the replication stream. When a bus packet's header from the primary claims a new slot, the
//! replica redirects reads of that slot until it has reached the replication offset in that header. It would otherwise return nil
//! for keys that exist.

use crate::slots::has_slot;
use crate::view::View;
use crate::wire::Header;
use coreslot_slot::Slot;
use std::collections::BTreeMap;

/// For each slot, the replication offset from which the replica may serve it, or `u64::MAX` while the offset is unknown.
#[derive(Debug, Default)]
pub struct CatchUp(BTreeMap<Slot, u64>);

impl CatchUp {
    /// Records that the primary has taken `slot` from another node.
    pub fn add(&mut self, slot: Slot) {
        self.0.insert(slot, u64::MAX);
    }

    /// Records the header's offset for each slot that the primary claims in it. The lowest reported offset applies. That is the
    /// first one, unless the primary has restarted.
    pub fn primary_reported(&mut self, header: &Header) {
        let claimed = self.0.iter_mut().filter(|(slot, _)| has_slot(&header.slots, **slot));
        claimed.for_each(|(_, offset)| *offset = header.offset.min(*offset));
    }

    /// Removes the slots that are now replicated or have changed owner. Returns whether there were any.
    pub fn update(&mut self, view: &View) -> bool {
        let (before, primary) = (self.0.len(), view.myself().replicaof());
        let reached = view.replication.link_up.then_some(view.replication.offset);
        self.0
            .retain(|slot, offset| primary.is_some() && view.slots.owner(*slot) == primary && reached < Some(*offset));
        self.0.len() < before
    }

    /// Returns the slots in ascending order.
    pub fn slots(&self) -> Vec<Slot> {
        self.0.keys().copied().collect()
    }
}
