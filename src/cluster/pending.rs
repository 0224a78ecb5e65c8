//! Side effects accumulated during one call into the control plane, and the order in which they execute.

use super::Action;
use coreslot_contract::topology::Topology;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Pending {
    /// Actions that run before nodes.conf is saved.
    pub actions: Vec<Action>,
    /// Actions that follow the save and the new topology, such as sending packets and deleting keys.
    pub outgoing: Vec<Action>,
    /// The action that reports a completed atomic slot migration. It precedes the save so that paused writes resume sooner. This
    /// is safe because nodes.conf already records the migration: after a restart, this node rejects writes to the slots until it
    /// learns the outcome again.
    pub urgent: Option<Action>,
    /// Write nodes.conf: `save` with fsync, `write` without.
    pub save: bool,
    pub write: bool,
    pub publish: bool,
    /// Like `write` and `publish`, but deferred to the next tick, which batches the work when many nodes fail at once.
    pub write_later: bool,
    pub publish_later: bool,
    /// Recompute `cluster_state`.
    pub evaluate: bool,
    /// Another node claims a slot that this node has just imported (`Phase::Arrived`).
    pub contested: bool,
    /// This primary has learned that it was replaced.
    pub replaced: bool,
    /// Broadcast a pong.
    pub announce: bool,
}

impl Pending {
    /// Records a change to nodes, slots or epochs that needs fsync before it takes effect.
    pub fn config_changed(&mut self) {
        self.save = true;
        self.routing_changed();
    }

    /// Records a migration step that changes no epoch, and is written without fsync. If a power loss undoes the step, gossip or
    /// `redis-cli --cluster fix` repairs the slot.
    pub fn slots_moved(&mut self) {
        self.write = true;
        self.routing_changed();
    }

    /// Records a new election epoch, which is written without fsync. After a power loss this candidate may reuse the epoch, which
    /// is no different from another candidate using it. The epoch still has at most one winner, because voters fsync their votes
    /// and the winner fsyncs its promotion.
    pub fn votes_requested(&mut self) {
        self.write = true;
    }

    /// Records a slot change that is safe to lose in a crash.
    pub fn slots_observed(&mut self) {
        self.write_later = true;
        self.routing_changed();
    }

    pub fn routing_changed(&mut self) {
        self.publish = true;
        self.evaluate = true;
    }

    /// Records a change to a FAIL flag.
    pub fn failure_changed(&mut self) {
        self.write_later = true;
        self.health_changed();
    }

    /// Records a change in reachability, which is not persisted and affects routing only through the cluster state.
    pub fn health_changed(&mut self) {
        self.publish_later = true;
        self.evaluate = true;
    }

    /// Returns the actions in execution order. Afterwards, only the work deferred to the next tick is still pending.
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
