//! A node's flags, config epoch and primary, and the transitions that they allow.

use super::{Node, NodeIx};
use crate::now::Now;
use coreslot_contract::topology::NodeFlags;

impl Node {
    pub fn flags(&self) -> NodeFlags {
        self.flags
    }

    pub fn config_epoch(&self) -> u64 {
        self.config_epoch
    }

    pub fn replicaof(&self) -> Option<NodeIx> {
        self.replicaof
    }

    pub fn is_witness(&self) -> bool {
        self.flags.any(NodeFlags::WITNESS)
    }

    /// Clears the config epoch for CLUSTER RESET HARD. Nothing else lowers it.
    pub fn reset_epoch(&mut self) {
        debug_assert!(self.is_myself(), "a peer's config epoch never decreases");
        self.config_epoch = 0;
    }

    /// Sets or clears a flag that is independent of role and health. Returns whether it changed.
    pub fn set_flag(&mut self, flag: NodeFlags, is_set: bool) -> bool {
        debug_assert!(
            [NodeFlags::MIGRATE_TO, NodeFlags::NO_FAILOVER, NodeFlags::NO_ADDRESS, NodeFlags::MEET].contains(&flag)
                || [NodeFlags::GROUP, NodeFlags::WITNESS].contains(&flag),
            "this flag has its own transitions"
        );
        let flags = if is_set { self.flags.with(flag) } else { self.flags.without(flag) };
        std::mem::replace(&mut self.flags, flags) != flags
    }

    pub fn finish_handshake(&mut self, role: NodeFlags) {
        debug_assert!(self.is_in_handshake(), "the handshake has already finished");
        debug_assert!([NodeFlags::PRIMARY, NodeFlags::REPLICA].contains(&role), "not a role");
        self.flags = self.flags.without(NodeFlags::HANDSHAKE).with(role);
    }

    pub fn mark_primary(&mut self) {
        debug_assert!(self.replicaof.is_none(), "a replica leaves its primary before it is promoted");
        self.flags = self.flags.without(NodeFlags::REPLICA).with(NodeFlags::PRIMARY);
    }

    pub fn mark_replica(&mut self) {
        self.flags = self.flags.without(NodeFlags::PRIMARY.with(NodeFlags::MIGRATE_TO)).with(NodeFlags::REPLICA);
    }

    pub fn mark_suspected(&mut self) {
        debug_assert!(!self.is_myself() && !self.has_failed(), "only a peer that has not failed is suspected");
        self.flags = self.flags.with(NodeFlags::PFAIL);
    }

    pub fn clear_suspicion(&mut self) {
        self.flags = self.flags.without(NodeFlags::PFAIL);
    }

    pub fn mark_failed(&mut self, now: Now) {
        debug_assert!(!self.is_myself(), "a node does not mark itself as failed");
        self.flags = self.flags.without(NodeFlags::PFAIL).with(NodeFlags::FAIL);
        self.failed_at = Some(now);
    }

    pub fn clear_failure(&mut self) {
        self.flags = self.flags.without(NodeFlags::FAIL);
        (self.failed_at, self.fail_received) = (None, None);
    }
}
