//! Remembers where the data came from, to tell a replica that was moved from one whose primary has lost its data.

use crate::controller::replication::role::Primary;
use coreslot_contract::topology::NodeId;

/// How long a node still counts as a member. A promoted replica can appear to leave the shard before it takes the slots.
pub const GRACE_MS: u64 = 2000;

/// The shard at startup, or when the data was last current.
#[derive(Default)]
pub struct Shard {
    /// In a cluster, each member and when it was last seen.
    members: Vec<(NodeId, u64)>,
    /// When this node was last a replica in sync, unless it has been a primary since.
    synced_at: Option<u64>,
    /// Outside a cluster, this node's primary.
    source: Option<Primary>,
}

impl Shard {
    /// Records the members, of which the first is the primary. `is_current` means that this node has their data.
    pub fn observe_members(&mut self, members: Vec<NodeId>, is_current: bool, now: u64) {
        if is_current || self.members.is_empty() {
            let has_moved = !self.has_member(members.first().copied());
            self.members.retain(|(id, seen)| !has_moved && !members.contains(id) && now < seen + GRACE_MS);
            self.members.extend(members.into_iter().map(|id| (id, now)));
        }
    }

    /// Returns whether this replica has just left for another shard while it was in sync. Its former primary then has the data,
    /// and reports any loss of it.
    pub fn has_left_in_sync(&mut self, primary: Option<NodeId>, is_in_sync: bool, now: u64) -> bool {
        if is_in_sync || primary.is_none() {
            self.synced_at = is_in_sync.then_some(now);
            return false;
        }
        !self.has_member(primary) && self.synced_at.is_some_and(|at| now < at + GRACE_MS)
    }

    pub fn observe_primary(&mut self, primary: Primary, is_current: bool) {
        if is_current || self.source.is_none() {
            self.source = Some(primary);
        }
    }

    /// Returns whether the primary at `address` should have this node's data. `id` is `None` outside a cluster, where any
    /// successor of a primary should.
    pub fn contains(&self, id: Option<Option<NodeId>>, address: &Primary) -> bool {
        match id {
            Some(id) => self.has_member(id),
            None => self.source.as_ref().is_some_and(|source| source.is_none() || source == address),
        }
    }

    fn has_member(&self, id: Option<NodeId>) -> bool {
        self.members.iter().any(|(member, _)| Some(*member) == id)
    }
}
