//! The control plane: cluster membership, failover, slot migration and the CLUSTER command.
//!
//! The bus core, or the simulator, passes events and the time to [`Cluster`] and executes the [`Action`]s that it returns.
//! Data cores see only [`Topology`] snapshots. `Cluster` routes each event to the subsystems in [`gossip`], [`lease`],
//! [`failover`] and [`migration`]. They share the `View`, record side effects in `Pending`, and never send packets themselves.
//!
//! Invariants, in addition to [`Cluster::check_invariants`]:
//! - There is no I/O and no clock. The same seed and calls produce the same actions.
//! - A configuration change is persisted before it is published or sent. `pending.rs` lists the exceptions.

pub mod attributes;
pub mod command;
mod describe;
mod epochs;
pub mod failover;
pub mod gossip;
pub mod lease;
pub mod load;
pub mod migration;
mod nodes;
pub mod nodes_conf;
pub mod now;
pub mod options;
mod pending;
mod slots;
pub mod snapshot;
mod state;
pub mod stats;
mod view;
pub mod wire;

use crate::contract::publications::Publications;
use crate::contract::topology::{Direction, DownReason, NodeFlags, NodeId, Topology};
use crate::slot::Slot;
use lease::Lease;
use migration::arrivals::forget_arrivals;
use migration::handover::Event;
use nodes::{Confirmed, Node, NodeIx, NodeTable};
pub use nodes::{LinkStats, random_id};
use now::Now;
use options::{Options, OptionsError};
use pending::Pending;
use rand_xoshiro::Xoshiro256PlusPlus;
use slots::Phase;
use stats::BusStats;
use std::sync::Arc;
use view::View;
use wire::{GossipKind, Packet};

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
    /// Write and fsync [`Cluster::nodes_conf`]; saves may be batched. On failure, drop the remaining actions, or a vote or claim
    /// could be repeated after a crash.
    SaveConfig,
    /// Like [`Action::SaveConfig`], but fsync may be deferred.
    WriteConfig,
    /// Send this to every data core.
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
    /// Pause writes for a manual failover until this Unix time in ms, or resume them if `None`.
    PauseWrites(Option<u64>),
    /// A numbered handover ended, and its slots moved if true. Resume writes if [`Cluster::handover_noted`] returns true.
    HandedOver(u64, bool),
    /// Granted slots were not claimed in time. Unpause their writes so that they are rejected.
    HandoverIsLate,
    /// Retry operations that await confirmation from a replica or a migration source.
    Confirmed,
    /// Hand messages to the subscribers on this node.
    Deliver(Publications),
}

/// Identifies a bus connection. The driver numbers inbound links, and the control plane outbound ones.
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
    /// Whether a replica's dataset is being replaced, which makes it ineligible.
    pub data_missing: bool,
    /// The time since the last contact with the primary; `None` if there was none since startup.
    pub primary_silent_ms: Option<u64>,
    /// Whether a replica's link to its primary is up and it has the primary's data; whether a primary has a replica online.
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
    pending: Pending,
    random: Xoshiro256PlusPlus,
    stats: BusStats,
    bus: gossip::Bus,
    lease: Lease,
    failover: failover::Failover,
    migration: migration::Migration,
    /// The address in the last [`Action::Replicate`].
    following: Option<(String, u16)>,
    /// Whether the last attempt to save failed.
    saves_fail: bool,
}

impl Cluster {
    /// Creates a primary with a random ID, no peers and no slots.
    pub fn new(options: Options, mut random: Xoshiro256PlusPlus) -> Result<Cluster, OptionsError> {
        let mut nodes = NodeTable::default();
        let myself = Node::new(random_id(&mut random), NodeFlags::MYSELF.with(NodeFlags::PRIMARY));
        let me = nodes.insert(myself).expect("an empty table has room");
        Cluster::assemble(View::new(options, nodes, me), random)
    }

    fn assemble(view: View, random: Xoshiro256PlusPlus) -> Result<Cluster, OptionsError> {
        view.options.check()?;
        let mut cluster = Cluster {
            bus: gossip::Bus::new(&view),
            view,
            pending: Pending::default(),
            random,
            stats: BusStats::default(),
            lease: Lease::default(),
            failover: failover::Failover::default(),
            migration: migration::Migration::default(),
            following: None,
            saves_fail: false,
        };
        cluster.view.announce();
        cluster.pending.config_changed();
        Ok(cluster)
    }

    /// Panics if the state is inconsistent. Valid between any two calls; debug builds run it on every tick.
    pub fn check_invariants(&self) {
        self.view.check_invariants();
        self.bus.links.check_invariants(&self.view);
        self.failover.check_invariants(&self.view);
        self.migration.check_invariants(&self.view);
        assert!(!(self.hands_over() && self.is_in_manual_failover()), "slots are granted during a manual failover");
    }

    /// Validates options for [`reconfigure`](Cluster::reconfigure), keeping the current bus port.
    pub fn check(&self, options: Options) -> Result<Options, OptionsError> {
        let options = Options { bus_port: self.view.options.own_bus_port(), ..options };
        options.check().map(|()| options)
    }

    /// Applies changed options (CONFIG SET).
    pub fn reconfigure(&mut self, options: Options, now: Now) -> Result<Vec<Action>, OptionsError> {
        let options = self.check(options)?;
        let announced_before = self.view.options.announce_ip.is_some();
        self.view.options = options;
        if announced_before && self.view.options.announce_ip.is_none() {
            // Rediscover the address from inbound links.
            self.view.nodes[self.view.me].ip.clear();
        }
        let before = self.view.announcement();
        self.view.announce();
        if self.view.announcement() != before {
            self.pending.announce_change();
        }
        self.pending.config_changed();
        Ok(self.settle(now))
    }

    /// Runs the timers; call every 100 ms. The first call saves and publishes the initial state.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        #[cfg(debug_assertions)]
        self.check_invariants();
        self.check_suspension(now);
        self.gossip_tick(now);
        self.lease_tick(now);
        self.failover_tick(now);
        self.handover_tick(now);
        self.pending.evaluate |= self.view.state.down().is_some();
        self.pending.write |= self.pending.write_later;
        self.pending.publish |= self.pending.publish_later;
        self.settle(now)
    }

    /// Checks for a long process suspension, after which a primary rejects writes until a quorum replies.
    pub fn was_stopped(&mut self, now: Now) -> Vec<Action> {
        self.check_suspension(now);
        self.settle(now)
    }

    /// Records a failed save and schedules a retry. Commands cannot change the configuration until it succeeds.
    pub fn save_failed(&mut self) {
        self.saves_fail = true;
        // The dropped actions may have included `Replicate`.
        self.following.iter_mut().for_each(|(ip, _)| ip.clear());
        self.pending.config_changed();
    }

    /// Records a successful save.
    pub fn saved(&mut self) {
        self.saves_fail = false;
    }

    /// Reconciles the slot map with the slots `populated` from disk. Claims unassigned ones, and marks those of other nodes as
    /// importing so that `redis-cli --cluster fix` finds their keys.
    pub fn adopt_loaded(&mut self, populated: impl IntoIterator<Item = Slot>, now: Now) -> Vec<Action> {
        if self.view.nodes[self.view.me].is_replica() {
            return Vec::new(); // Only primaries claim slots.
        }
        for slot in populated {
            let number = slot.number();
            match self.view.slots.phase(slot, self.view.me) {
                Phase::Remote(owner) => {
                    log::warn!(
                        "I have keys for slot {number}, but the slot is assigned to another node. \
                         Setting it to importing state."
                    );
                    self.view.slots.open(slot, Direction::Importing, owner);
                }
                Phase::Unassigned => {
                    log::warn!("I have keys for unassigned slot {number}. Taking responsibility for it.");
                    self.assign(slot, self.view.me);
                }
                _ => continue,
            }
            self.pending.config_changed();
        }
        self.settle(now)
    }

    /// Returns this node's ID.
    pub fn my_id(&self) -> NodeId {
        self.myself().id
    }

    /// Returns whether the node is marked FAIL.
    pub fn has_failed(&self, id: NodeId) -> bool {
        self.view.nodes.find(id).is_some_and(|node| self.view.nodes[node].has_failed())
    }

    /// Returns whether this node replicates a known primary.
    pub fn is_replica(&self) -> bool {
        self.myself().replicaof.is_some()
    }

    /// Returns whether `cluster_state` is `fail`.
    pub fn is_down(&self) -> bool {
        self.view.state.down().is_some()
    }

    /// Returns whether this node is in its startup or rejoin delay.
    pub fn is_joining(&self) -> bool {
        matches!(self.view.state.down(), Some(DownReason::Starting | DownReason::Rejoining))
    }

    /// Returns the replication address of this node's primary, if known.
    pub fn primary_address(&self) -> Option<(String, u16)> {
        let primary = &self.view.nodes[self.myself().replicaof?];
        // Another node may have taken over its IP address.
        let host = if primary.ip.is_empty() && primary.port != 0 { &primary.hostname } else { &primary.ip };
        self.view.replication_address(host, primary)
    }

    fn myself(&self) -> &Node {
        &self.view.nodes[self.view.me]
    }

    /// Assigns `slot`. In a cluster with replicas, a primary's first slot makes it a target for replica migration.
    fn assign(&mut self, slot: Slot, owner: NodeIx) {
        self.view.slots.assign(slot, owner);
        if owner != self.view.me {
            self.view.slots.close(slot, Direction::Migrating);
        } else {
            self.failover.successor = None;
        }
        if self.view.slots.count(owner) == 1 && self.view.nodes.iter().any(|(_, node)| node.replicaof.is_some()) {
            let owner = &mut self.view.nodes[owner];
            owner.flags = owner.flags.with(NodeFlags::MIGRATE_TO);
        }
    }

    fn forget(&mut self, node: NodeIx) {
        assert!(node != self.view.me, "a node does not forget itself");
        self.bus.links.disconnect(&mut self.view, &mut self.pending, node);
        self.bus.links.disconnect_inbound(&mut self.view, &mut self.pending, node);
        self.leave_primary(node);
        self.handover_event(Event::Forgotten(node));
        self.migration.sync.drop_intents(|other, _| other == node);
        self.view.slots.forget(node);
        let was_known = self.view.nodes.remove(node).is_some_and(|node| !node.is_in_handshake());
        if was_known {
            self.pending.config_changed();
        }
    }

    fn become_replica_of(&mut self, primary: NodeIx) {
        assert!(primary != self.view.me, "a node does not replicate itself");
        assert!(!self.view.is_voter(self.view.me), "a primary gives up its slots before it is demoted");
        // As in Redis, a replica accepts ADDSLOTS, but it never advertises those slots.
        self.view.slots.unassign_all_of(self.view.me);
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        self.handover_event(Event::Demoted);
        if self.myself().is_primary() {
            self.view.slots.close_all(); // Only primaries have open slots.
        }
        if self.myself().replicaof != Some(primary) {
            self.migration.inherited = Default::default();
            self.failover.successor = None;
            self.view.replication = self.view.replication.without_link();
            // Voters and siblings must learn the new role before the next failure. Redis, however, leaves the slots unassigned
            // if it learns of the demotion before the promotion.
            self.pending.announce |= self.view.foreign_nodes == 0;
        }
        self.set_replica_of(self.view.me, primary);
    }

    /// Makes this node a primary in a new shard. A replica deletes its copy of the data.
    fn leave_shard(&mut self) {
        if self.myself().is_replica() {
            self.view.slots.unassign_all_of(self.view.me);
            self.set_primary(self.view.me);
            self.pending.actions.push(Action::FlushAll);
        }
        self.migration.inherited = Default::default();
        self.failover.successor = None;
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        let shard = random_id(&mut self.random);
        self.set_shard(shard);
    }

    fn set_primary(&mut self, node: NodeIx) {
        if self.view.nodes[node].is_primary() {
            return;
        }
        let was_replica = self.leave_primary(node);
        let entry = &mut self.view.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::REPLICA).with(NodeFlags::PRIMARY);
        if was_replica && node != self.view.me {
            // The shard had replicas, so it qualifies for replica migration.
            entry.flags = entry.flags.with(NodeFlags::MIGRATE_TO);
        }
        self.pending.config_changed();
    }

    fn set_replica_of(&mut self, node: NodeIx, primary: NodeIx) {
        assert!(node != primary, "a node does not replicate itself");
        self.leave_primary(node);
        let entry = &mut self.view.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::PRIMARY.with(NodeFlags::MIGRATE_TO)).with(NodeFlags::REPLICA);
        (entry.replicaof, entry.confirmed) = (Some(primary), Confirmed::default());
        if let Some(link) = &mut entry.link {
            link.synced_version = None;
        }
        let primary = &mut self.view.nodes[primary];
        primary.flags = primary.flags.with(NodeFlags::MIGRATE_TO);
        self.pending.config_changed();
    }

    /// Detaches `node` from its primary. Returns whether it had one.
    fn leave_primary(&mut self, node: NodeIx) -> bool {
        let Some(primary) = self.view.nodes[node].replicaof.take() else { return false };
        if primary == self.view.me {
            forget_arrivals(&mut self.view, &mut self.pending);
        }
        if self.view.nodes.replicas_of(primary).next().is_none() {
            let primary = &mut self.view.nodes[primary];
            primary.flags = primary.flags.without(NodeFlags::MIGRATE_TO);
        }
        true
    }

    /// Completes the current call: runs deferred work and returns the actions.
    fn settle(&mut self, now: Now) -> Vec<Action> {
        self.follow_primary();
        self.follow_shard();
        self.lease.check_expiry(&mut self.view, &mut self.pending, now);
        self.migration.handover.supersede_old_target(&mut self.view, &mut self.pending, now);
        for owner in self.migration.strays.owners_to_query(&self.view, now) {
            self.ping_again(owner, now);
        }
        if std::mem::take(&mut self.pending.replaced) && self.view.is_voter(self.view.me) {
            // Its remaining slots may have been reassigned too.
            self.pending.publish |= self.view.state.rejoin(now);
            self.pending.announce_change();
        }
        if std::mem::take(&mut self.pending.contested) {
            self.defend_arrivals(now);
        }
        if std::mem::take(&mut self.pending.evaluate) {
            let am_primary = self.myself().is_primary();
            let has_changed =
                self.view.state.evaluate(&self.view.nodes, &self.view.slots, &self.view.options, am_primary, now);
            self.pending.publish |= has_changed;
            if has_changed {
                self.report_state_to_replicas();
            }
        }
        if std::mem::take(&mut self.pending.announce) {
            self.gossip_with(GossipKind::Pong, |_| true);
        }
        if self.pending.publish || self.migration.sync.has_unsent_changes(&self.view) {
            self.sync_replicas();
        }
        let topology = self.pending.publish.then(|| self.topology());
        self.pending.drain(topology)
    }

    /// Reconciles replication with the node table, unless the primary's address is unknown.
    fn follow_primary(&mut self) {
        let wanted = self.primary_address();
        if self.following == wanted || wanted.is_none() && self.myself().is_replica() {
            return;
        }
        // Order these around the topology change so that clients get MOVED, never READONLY.
        match wanted.clone() {
            Some((ip, port)) => self.pending.outgoing.insert(0, Action::Replicate { ip, port }),
            None => self.pending.actions.insert(0, Action::StopReplication),
        }
        self.following = wanted;
    }
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
