//! The control plane: cluster membership, failover, slot migration and the CLUSTER command.
//!
//! The *driver* (the bus core or the simulator) passes events and the time to [`Cluster`] and executes the [`Action`]s that it
//! returns. Data cores see only [`Topology`] snapshots. `Cluster` routes packets (`receive`) and other events (`route`) to the
//! subsystems in [`gossip`], [`lease`], [`failover`], [`migration`] and `claims`. The subsystems send packets through the `Bus`
//! and share the `View`, which collects their side effects. If a change involves several subsystems, `Cluster` applies it.
//!
//! Invariants, in addition to [`Cluster::check_invariants`]:
//! - There is no I/O and no clock. The same seed and calls produce the same actions.
//! - A configuration change is persisted before it is published or sent. `pending.rs` lists the exceptions.
#![warn(missing_docs)]

pub mod attributes;
mod claims;
pub mod command;
mod core_layout;
mod describe;
mod epochs;
pub mod failover;
pub mod gossip;
#[doc(hidden)]
pub mod group;
pub mod lease;
pub mod load;
mod members;
pub mod migration;
mod nodes;
pub mod nodes_conf;
pub mod now;
pub mod options;
mod pending;
mod position;
mod receive;
mod roster;
mod route;
mod shortcuts;
mod slots;
mod snapshot;
mod state;
pub mod stats;
#[doc(hidden)]
pub mod succession;
mod view;
pub mod wire;

use coreslot_contract::publications::Publications;
use coreslot_contract::topology::{DownReason, NodeFlags, NodeId, Topology};
use coreslot_slot::Slot;
use gossip::Bus;
use lease::Lease;
use migration::arrivals::defend_arrivals;
use migration::handover::Event;
pub use nodes::{LinkStats, random_id};
use nodes::{Node, NodeIx, NodeTable};
use now::Now;
use options::{Options, OptionsError};
use rand_xoshiro::Xoshiro256PlusPlus;
use stats::MessageKind;
use std::sync::Arc;
use view::View;
use wire::{Dialect, GossipKind, Packet};
#[doc(hidden)]
pub use {position::Label, position::LastWrite, view::dataset::DataStatus, view::dataset::Loaded, view::tenure::Files};

/// A side effect. The driver executes actions in order, before it replies to the command that caused them.
#[derive(Clone, Debug)]
pub enum Action {
    /// Stop replicating and serve as a primary.
    StopReplication,
    /// Become a replica of the node at this address.
    Replicate {
        /// The primary's address.
        ip: String,
        /// The primary's port for clients.
        port: u16,
    },
    /// Delete every key of the node.
    FlushAll,
    /// Write and fsync [`Cluster::nodes_conf`]; saves may be batched. If the save fails, execute only those remaining actions
    /// that [`Cluster::survives_failed_save`] accepts. The other actions could send a vote or a slot claim that the node would
    /// forget in a crash.
    SaveConfig,
    /// Like [`Action::SaveConfig`], but fsync may be deferred.
    WriteConfig,
    /// Send the topology to every data core.
    PublishTopology(Arc<Topology>),
    /// Connect to a bus port, then call [`Cluster::opened`] or [`Cluster::closed`].
    Connect {
        /// The ID of the new link.
        link: LinkId,
        /// The node's address.
        ip: String,
        /// Its bus port.
        port: u16,
    },
    /// Send a packet over a link, if it is still open.
    Send(LinkId, Arc<Packet>),
    /// Close a link without calling [`Cluster::closed`].
    Close(LinkId),
    /// Delete the keys of these slots.
    DropSlots(Vec<Slot>),
    /// Pause writes for a failover until this monotonic time in ms, or resume them if `None`.
    PauseWrites(Option<u64>),
    /// The handover (the last step of an atomic slot migration) with this number ended; the flag is true if its slots moved.
    /// Resume writes if [`Cluster::handover_noted`] returns true.
    HandedOver(u64, bool),
    /// The migration target has not claimed the granted slots in time. Unpause writes to those slots, so that clients get an
    /// error instead of waiting.
    HandoverIsLate,
    /// Retry operations that await confirmation from a replica or a migration source.
    Confirmed,
    /// Deliver messages to the subscribers on this node.
    Deliver(Publications),
}

/// Identifies a bus connection. The driver assigns the IDs of inbound links, and the control plane assigns outbound IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

impl LinkId {
    /// The lowest inbound link ID.
    pub const INBOUND: u64 = 1 << 63;

    /// Returns whether the peer opened the link.
    pub fn is_inbound(self) -> bool {
        self.0 >= LinkId::INBOUND
    }
}

/// Why a link closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEnd {
    /// The connection was refused: nothing listens on the bus port, or a firewall rejects it.
    Refused,
    /// The other side closed it with a FIN.
    Closed,
    /// Reset, unreachable, send buffer overflow or protocol error.
    Lost,
}

/// The replication state that the driver reports.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replication {
    /// This node's replication offset; 0 while the data is missing.
    pub offset: u64,
    /// Whether this replica's dataset is being replaced, which makes the replica ineligible for failover.
    pub data_missing: bool,
    /// The time since the last contact with the primary; `None` if there was none since startup.
    pub primary_silent_ms: Option<u64>,
    /// On a replica, whether it is connected to its primary and synchronized. On a primary, whether any replica is online.
    pub link_up: bool,
    /// Whether all data cores have applied [`Action::PauseWrites`] and `offset` is final.
    pub writes_paused: bool,
}

impl Replication {
    /// Clears the link state after a change of primary.
    pub fn without_link(self) -> Replication {
        Replication { primary_silent_ms: None, link_up: false, ..self }
    }
}

/// The control plane of one node.
pub struct Cluster {
    view: View,
    bus: Bus,
    lease: Lease,
    failover: failover::Failover,
    migration: migration::Migration,
    core_layout: core_layout::CoreLayout,
    group: group::Group,
    /// A note for the data plane, until the driver takes it.
    note: Option<(NodeId, Vec<u8>)>,
    /// Packets of this kind are dropped on receipt, for tests.
    dropped_kind: Option<MessageKind>,
    topology_filter: Option<shortcuts::TopologyFilter>,
}

impl Cluster {
    /// Creates a primary with a random ID, no peers and no slots.
    pub fn new(options: Options, mut random: Xoshiro256PlusPlus) -> Result<Cluster, OptionsError> {
        let mut nodes = NodeTable::default();
        let myself = Node::new(random_id(&mut random), NodeFlags::MYSELF.with(NodeFlags::PRIMARY));
        let me = nodes.insert(myself).expect("an empty table has room");
        Cluster::assemble(View::new(options, nodes, me), random)
    }

    fn assemble(mut view: View, random: Xoshiro256PlusPlus) -> Result<Cluster, OptionsError> {
        view.options().check()?;
        view.announce();
        view.pending.config_changed();
        let (lease, migration, failover) = Default::default();
        Ok(Cluster {
            bus: Bus::new(&view, random),
            view,
            lease,
            failover,
            migration,
            core_layout: Default::default(),
            group: Default::default(),
            note: None,
            dropped_kind: None,
            topology_filter: None,
        })
    }

    /// Panics if the state is inconsistent. Valid between any two calls; debug builds run it on every tick.
    pub fn check_invariants(&self) {
        self.view.check_invariants();
        self.bus.links.check_invariants(&self.view);
        self.failover.check_invariants(&self.view);
        self.migration.check_invariants(&self.view);
        assert!(!(self.hands_over() && self.view.own.in_manual_failover), "slots are granted during a manual failover");
    }

    /// Validates options for [`reconfigure`](Cluster::reconfigure), keeping the current bus port.
    pub fn check(&self, options: Options) -> Result<Options, OptionsError> {
        let options = Options { bus_port: self.view.options().own_bus_port(), ..options };
        options.check().map(|()| options)
    }

    /// Applies changed options (CONFIG SET).
    pub fn reconfigure(&mut self, options: Options, now: Now) -> Result<Vec<Action>, OptionsError> {
        self.view.reconfigure(self.check(options)?);
        Ok(self.settle(now))
    }

    /// Runs the timers; call every 100 ms. The first call saves and publishes the initial state.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        #[cfg(debug_assertions)]
        self.check_invariants();
        self.check_suspension(now);
        // Report offsets before this tick sends other pings, which would be unanswered and make the replicas look unresponsive.
        self.failover.reports.tick(&mut self.view, &mut self.bus, now);
        self.gossip_tick(now);
        self.lease_tick(now);
        self.failover_tick(now);
        self.migration.handover_tick(&mut self.view, &mut self.bus, now);
        self.view.pending.evaluate |= self.view.state.down().is_some();
        self.view.pending.write |= self.view.pending.write_later;
        self.view.pending.publish |= self.view.pending.publish_later;
        self.settle(now)
    }

    /// Checks whether the process was suspended for a long time. If so, a primary rejects writes until a quorum replies.
    pub fn was_stopped(&mut self, now: Now) -> Vec<Action> {
        self.check_suspension(now);
        self.settle(now)
    }

    /// Records a failed save of nodes.conf and schedules a retry. Commands cannot change the configuration until a save succeeds.
    pub fn save_failed(&mut self) {
        self.view.save_failed();
    }

    /// Returns whether an action must be performed although the save before it has failed. A skipped `DropSlots` is recorded, so
    /// that its keys are deleted later.
    pub fn survives_failed_save(&mut self, action: &Action) -> bool {
        if let Action::DropSlots(slots) = action {
            self.migration.strays.add(&mut self.view, slots.clone());
        }
        matches!(action, Action::Connect { .. } | Action::Close(_) | Action::Deliver(_))
    }

    /// Records that a slow save of nodes.conf is holding back this node's packets.
    #[doc(hidden)]
    pub fn save_is_slow(&mut self, now: Now) {
        self.bus.record_stall(now);
    }

    /// Records that nodes.conf has held back this node's packets for `silent_ms`. A primary rejects commands before that can
    /// cause a failover, as it does after a suspension.
    #[doc(hidden)]
    pub fn was_silenced(&mut self, silent_ms: u64, now: Now) {
        let is_long = silent_ms > self.view.options().node_timeout_ms / 2;
        if is_long && self.is_voting_primary() && self.view.has_rivals() {
            self.view.pending.publish |= self.view.state.rejoin(now);
        }
    }

    /// Returns how long this node can be silent on the bus without any risk of a failover.
    #[doc(hidden)]
    pub fn max_silence_ms(&self) -> u64 {
        let options = self.view.options();
        options.lease_ms().min(options.node_timeout_ms) / 2
    }

    /// Returns the config epoch and the slots that this node would claim.
    #[doc(hidden)]
    pub fn own_claim(&self) -> (u64, &wire::SlotBits) {
        (self.view.myself().config_epoch(), self.view.slots.bits(self.view.me()))
    }

    /// Records a successful save.
    pub fn saved(&mut self) {
        self.view.saved();
    }

    /// Reconciles the slot map with `populated`, the slots for which keys were loaded from disk. Claims each unassigned slot.
    /// Marks each slot that another node owns as importing, so that `redis-cli --cluster fix` finds its keys.
    pub fn adopt_loaded(&mut self, populated: impl IntoIterator<Item = Slot>, now: Now) -> Vec<Action> {
        if self.view.myself().is_replica() || self.view.is_group() {
            return Vec::new(); // Only the primaries of a cluster claim slots by themselves.
        }
        self.view.adopt_loaded(populated);
        self.settle(now)
    }

    /// Returns this node's ID.
    pub fn my_id(&self) -> NodeId {
        self.view.myself().id
    }

    /// Returns whether the node is marked FAIL.
    pub fn has_failed(&self, id: NodeId) -> bool {
        self.view.nodes.find(id).is_some_and(|node| self.view.nodes[node].has_failed())
    }

    /// Returns whether a node is known to run Valkey.
    pub fn is_valkey(&self, id: NodeId) -> bool {
        self.view.nodes.find(id).is_some_and(|node| self.view.nodes[node].dialect == Dialect::Valkey)
    }

    /// Returns whether this node replicates a known primary.
    pub fn is_replica(&self) -> bool {
        self.view.myself().replicaof().is_some()
    }

    /// Returns whether any known node replicates this one, connected or not.
    pub fn has_replicas(&self) -> bool {
        self.view.nodes.replicas_of(self.view.me()).next().is_some()
    }

    /// Returns whether this node is a primary that owns slots.
    pub fn is_voting_primary(&self) -> bool {
        self.view.leads(self.view.me())
    }

    /// Returns whether `cluster_state` is `fail`.
    pub fn is_down(&self) -> bool {
        self.view.state.down().is_some()
    }

    /// Returns whether this node rejects commands because it has just started or rejoined the cluster, and must first learn
    /// whether it has lost any slots.
    pub fn is_joining(&self) -> bool {
        matches!(self.view.state.down(), Some(DownReason::Starting | DownReason::Rejoining))
    }

    /// Returns the replication address of this node's primary, if known.
    pub fn primary_address(&self) -> Option<(String, u16)> {
        self.view.primary_address()
    }

    /// Returns the ID of this node's primary.
    pub fn primary_id(&self) -> Option<NodeId> {
        self.view.myself().replicaof().map(|primary| self.view.nodes[primary].id)
    }

    /// Returns two ping sequence numbers: the last ping sent to any node, and the last ping that this node's primary answered.
    pub fn primary_pings(&self) -> Option<(u64, u64)> {
        self.view.myself().replicaof().map(|primary| (self.bus.links.last_ping(), self.view.nodes[primary].reply.ping))
    }

    /// Returns a snapshot of the topology. Its node indices have no gaps, so they can differ from the indices in the node table.
    pub fn topology(&self) -> Topology {
        self.view.topology(&self.migration)
    }

    /// Checks whether the process was suspended for a long time. If so, cancels any election and closes the outbound links,
    /// because the votes and buffered packets may be stale.
    fn check_suspension(&mut self, now: Now) {
        self.lease.check_clocks(&mut self.view, now);
        self.lease.check_expiry(&mut self.view, now);
        if self.view.was_suspended(now) {
            self.failover.election.cancel(&mut self.view);
            self.bus.record_stall(now);
            self.bus.reset_links(&mut self.view, now);
            self.view.pending.health_changed();
        }
    }

    fn forget(&mut self, node: NodeIx) {
        assert!(node != self.view.me(), "a node does not forget itself");
        self.bus.links.disconnect(&mut self.view, node);
        self.bus.links.disconnect_inbound(&mut self.view, node);
        self.view.leave_primary(node);
        self.migration.node_forgotten(&mut self.view, node);
        self.view.slots.forget(node);
        if self.view.nodes.remove(node).is_some_and(|node| !node.is_in_handshake()) {
            self.view.pending.config_changed();
        }
    }

    /// Replicates `primary`, if given, unless this node still owns slots.
    fn follow(&mut self, primary: Option<NodeIx>) {
        if let Some(primary) = primary.filter(|_| !self.is_voting_primary()) {
            let node = &self.view.nodes[primary];
            log::warn!("Configuration change detected. Reconfiguring myself as a replica of {node}");
            self.become_replica_of(primary);
        }
    }

    fn become_replica_of(&mut self, primary: NodeIx) {
        self.failover.manual.reset(&mut self.view);
        self.migration.handover_event(&mut self.view, Event::Demoted);
        if self.view.myself().replicaof() != Some(primary) {
            self.migration.inherited = Default::default();
        }
        self.view.replicate(primary);
    }

    /// Promotes this replica, or confirms this primary after its election. Its new config epoch must already be set.
    fn replace_primary(&mut self, now: Now) {
        let old = self.view.myself().replicaof().unwrap_or(self.view.me());
        self.failover.promoted(&mut self.view, old);
        if old == self.view.me() {
            self.lease.reelected(now);
        } else {
            self.view.set_primary(self.view.me());
            self.migration.inherit_slots(&mut self.view, old, now);
        }
        self.view.pending.config_changed();
        self.view.pending.announce = true;
    }

    /// Makes this node a primary in a new cluster shard. A replica deletes its copy of the data.
    fn leave_shard(&mut self) {
        if self.view.myself().is_replica() {
            self.view.slots.unassign_all_of(self.view.me());
            self.view.set_primary(self.view.me());
            self.view.pending.actions.push(Action::FlushAll);
        }
        self.migration.inherited = Default::default();
        self.view.successor = None;
        self.failover.manual.reset(&mut self.view);
        self.view.set_shard(random_id(&mut self.bus.random));
    }

    /// Completes the current call: runs deferred work and returns the actions.
    fn settle(&mut self, now: Now) -> Vec<Action> {
        self.view.follow_primary();
        self.view.follow_shard();
        self.view.track_voter();
        self.lease.check_expiry(&mut self.view, now);
        self.migration.poll(&mut self.view, &mut self.bus, now);
        if std::mem::take(&mut self.view.pending.replaced) && self.view.leads(self.view.me()) {
            // This primary lost some slots in a failover, so its remaining slots may have been reassigned too. Stop serving until
            // the other nodes have had time to report that.
            self.view.pending.publish |= self.view.state.rejoin(now);
            self.view.pending.announce = true;
        }
        if std::mem::take(&mut self.view.pending.contested) {
            defend_arrivals(&mut self.view, now);
        }
        if std::mem::take(&mut self.view.pending.evaluate) && self.view.evaluate(now) {
            self.bus.report_state_to_replicas(&mut self.view);
        }
        self.core_layout.poll(&mut self.view, now);
        if std::mem::take(&mut self.view.pending.announce) {
            self.bus.gossip_with(&mut self.view, GossipKind::Pong, |_| true);
        }
        self.migration.sync_if_changed(&mut self.view, &mut self.bus);
        let publishes =
            self.view.pending.publish && self.topology_filter.as_mut().is_none_or(|filter| filter.admits(&self.view));
        let topology = publishes.then(|| self.view.topology(&self.migration));
        self.view.pending.drain(topology)
    }
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
