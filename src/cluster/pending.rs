//! Side effects accumulated during one call into the control plane, and the order in which they execute.

use super::Action;
use crate::contract::topology::Topology;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Pending {
    /// Actions that precede the save.
    pub actions: Vec<Action>,
    /// Actions that follow the save and the new topology, such as sending packets and deleting keys.
    pub outgoing: Vec<Action>,
    /// A completed handover. It precedes the save, because writes are paused and the offer is already on disk.
    pub urgent: Option<Action>,
    /// Write nodes.conf with fsync, or without.
    pub save: bool,
    pub write: bool,
    pub publish: bool,
    /// Deferred to the next tick, which batches the work when many nodes fail at once.
    pub write_later: bool,
    pub publish_later: bool,
    pub look: bool,
    /// Whether a slot that has arrived here is claimed by its source.
    pub contested: bool,
    /// Whether this primary has learned that another has taken its place.
    pub replaced: bool,
    /// Whether every node is to be sent a pong.
    pub announce: bool,
}

impl Pending {
    /// Says that the node table, the slot map or the epochs have changed.
    pub fn config_changed(&mut self) {
        self.save = true;
        self.routing_changed();
    }

    /// Says that slots are on their way from one node to another, or have arrived, under epochs that are known already.
    pub fn slots_moved(&mut self) {
        self.write = true;
        self.routing_changed();
    }

    /// Says the same where nothing is lost if a crash makes this node forget it.
    pub fn slots_heard_of(&mut self) {
        self.write_later = true;
        self.routing_changed();
    }

    pub fn routing_changed(&mut self) {
        self.publish = true;
        self.look = true;
    }

    /// Says that the majority's opinion of a node has changed.
    pub fn failure_changed(&mut self) {
        self.write_later = true;
        self.health_changed();
    }

    /// Says that this node's opinion of others has changed, which need not survive a crash. Unless the cluster's state
    /// changes with it, no command goes another way for it.
    pub fn health_changed(&mut self) {
        self.publish_later = true;
        self.look = true;
    }

    /// Tells everybody, once the call under way is over, how this node sees itself now.
    pub fn announce_change(&mut self) {
        self.announce = true;
    }

    /// Returns the actions in execution order. Only deferred work remains.
    pub fn drain(&mut self, topology: Option<Topology>) -> Vec<Action> {
        let write_later = self.write_later && !self.save && !self.write;
        let publish_later = self.publish_later && !self.publish;
        let pending = std::mem::replace(self, Pending { write_later, publish_later, ..Pending::default() });
        let mut actions = pending.actions;
        let save = if pending.save { Some(Action::SaveConfig) } else { pending.write.then_some(Action::WriteConfig) };
        let publish = topology.map(|topology| Action::PublishTopology(Arc::new(topology)));
        let in_order = if pending.urgent.is_some() { [publish, pending.urgent, save] } else { [save, publish, None] };
        actions.extend(in_order.into_iter().flatten());
        actions.extend(pending.outgoing);
        actions
    }
}
