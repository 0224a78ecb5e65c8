//! The control plane: cluster membership, failover, slot migration and the CLUSTER command.
//!
//! The bus core, or the simulator, passes events and the time to [`Cluster`] and executes the [`Action`]s that it returns.
//! Data cores see only [`Topology`] snapshots. `Cluster` routes each event to the subsystems in [`gossip`], [`lease`],
//! [`failover`] and [`migration`]. They share the `View`, record side effects in `Pending`, and never send packets themselves.
//!
//! Invariants, in addition to [`Cluster::check_invariants`]:
//! - There is no I/O and no clock. The same seed and calls produce the same actions.
//! - A configuration change is persisted before it is published or sent. `pending.rs` lists the exceptions.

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
pub use migration::handover;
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

/// What the owner of the control plane has to do, in this order, before the reply of the command leaves.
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
    /// Write nodes.conf, and have it on the disk. If that fails, the rest of the list must not be done: a vote or a claim
    /// that a crash would make forgotten could be given twice. The text is [`Cluster::nodes_conf`], now or when it can be
    /// written: several lists may share one.
    SaveConfig,
    /// Write nodes.conf, so that it outlives the process, and have it on the disk soon. If that fails, the rest of the
    /// list must not be done.
    WriteConfig,
    /// Send this to every data core.
    PublishTopology(Arc<Topology>),
    /// Connect to a node's bus and call it this; answer with [`Cluster::opened`] or [`Cluster::closed`].
    Connect {
        /// What the link will be called.
        link: LinkId,
        /// The node's address.
        ip: String,
        /// Its bus port.
        port: u16,
    },
    /// Send a packet over a link, if it is still open.
    Send(LinkId, Arc<Packet>),
    /// Close a link, if it is still open; it is not answered with [`Cluster::closed`].
    Close(LinkId),
    /// Delete the keys of these slots: they are another node's now.
    DropSlots(Vec<Slot>),
    /// Hold back the clients' writes until this time (Unix, ms), for a manual failover; none: no longer.
    PauseWrites(Option<u64>),
    /// Slots that were granted to another node have moved (true), or are served here again. If [`Cluster::handover_noted`]
    /// says of this number that it is news, writes held for that go on.
    HandedOver(u64, bool),
    /// Granted slots were not claimed in time: writes that are held for them go on, to be refused.
    HandoverIsLate,
    /// A replica, or the source of a slot, has confirmed what it was told: try again what was refused for lack of that.
    Confirmed,
    /// Hand messages to the subscribers on this node.
    Deliver(Publications),
}

/// A connection of the bus. Links that others made to this node are numbered by the owner of the sockets from
/// [`LinkId::INBOUND`] on; those this node makes, by the control plane, below it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId(pub u64);

impl LinkId {
    /// The first number of a link that another node made.
    pub const INBOUND: u64 = 1 << 63;

    /// Returns whether another node made it.
    pub fn is_inbound(self) -> bool {
        self.0 >= LinkId::INBOUND
    }
}

/// Why a link is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEnd {
    /// The connection was refused: nothing listens on the bus port, or a firewall rejects it.
    Refused,
    /// The other side closed it with a FIN.
    Closed,
    /// Anything else: reset, unreachable, too much to send, a malformed packet.
    Lost,
}

/// What the owner of the data knows, as of now, for the regular work of the control plane.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replication {
    /// This node's replication offset; 0 while the data is missing.
    pub offset: u64,
    /// Whether a replica's data is being replaced: it does not stand for election, as all would be lost.
    pub data_missing: bool,
    /// A replica's: milliseconds since its primary was last heard, `None` if it never was since the start.
    pub primary_silent_ms: Option<u64>,
    /// Whether a replica's link to its primary is up and it has the primary's data; whether a primary has a replica online.
    pub link_up: bool,
    /// A primary's, after [`Action::PauseWrites`]: whether every data core holds its writes back, and `offset` counts
    /// all that were executed before.
    pub writes_paused: bool,
}

impl Replication {
    /// Returns the same for a replica whose link is still that to a former primary.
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
    /// The primary's address by which the owner of the data was last told to replicate.
    following: Option<(String, u16)>,
    /// Whether the last attempt to save failed.
    saves_fail: bool,
}

impl Cluster {
    /// A node that knows nobody, owns nothing, and has a new random name.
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

    /// Refuses changed directives that [`reconfigure`](Cluster::reconfigure) would refuse. The bus stays where it is,
    /// whatever port clients are told.
    pub fn check(&self, options: Options) -> Result<Options, OptionsError> {
        let options = Options { bus_port: self.view.options.own_bus_port(), ..options };
        options.check().map(|()| options)
    }

    /// Takes over changed directives (CONFIG SET).
    pub fn reconfigure(&mut self, options: Options, now: Now) -> Result<Vec<Action>, OptionsError> {
        let options = self.check(options)?;
        let announced_before = self.view.options.announce_ip.is_some();
        self.view.options = options;
        if announced_before && self.view.options.announce_ip.is_none() {
            // What was announced is no longer true; the bus finds the address out again.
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

    /// The time-driven part, to be called ten times a second. The first call saves and publishes the start's state.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        #[cfg(debug_assertions)]
        self.check_invariants();
        self.notice_stop(now);
        self.converse(now);
        self.lease_tick(now);
        self.failover_tick(now);
        self.handover_tick(now);
        self.pending.look |= self.view.state.down().is_some();
        self.pending.write |= self.pending.write_later;
        self.pending.publish |= self.pending.publish_later;
        self.settle(now)
    }

    /// Finds out, out of turn, whether this process was stopped for long. If so, a primary takes no writes until the others
    /// have answered.
    pub fn was_stopped(&mut self, now: Now) -> Vec<Action> {
        self.notice_stop(now);
        self.settle(now)
    }

    /// Notes that the configuration was not saved: it is to be saved, and to take effect, with the next call. Until
    /// then commands change nothing more.
    pub fn save_failed(&mut self) {
        self.saves_fail = true;
        // The word whom to replicate may be among what was not done.
        self.following.iter_mut().for_each(|(ip, _)| ip.clear());
        self.pending.config_changed();
    }

    /// All that was to be saved up to some call is.
    pub fn saved(&mut self) {
        self.saves_fail = false;
    }

    /// Brings the slot map into line with the keys that were loaded from disk: `populated` are the slots that hold
    /// any. A slot of nobody becomes this node's; a slot of another node is marked as imported from it, so that the
    /// keys are not lost and `redis-cli --cluster fix` sees them.
    pub fn adopt_loaded(&mut self, populated: impl IntoIterator<Item = Slot>, now: Now) -> Vec<Action> {
        if self.view.nodes[self.view.me].is_replica() {
            return Vec::new(); // A replica's keys are its primary's business.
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

    /// This node's name.
    pub fn my_id(&self) -> NodeId {
        self.myself().id
    }

    /// Returns whether this node knows a node of this name that a majority takes for failed.
    pub fn has_failed(&self, id: NodeId) -> bool {
        self.view.nodes.find(id).is_some_and(|node| self.view.nodes[node].has_failed())
    }

    /// Returns whether this node copies another.
    pub fn is_replica(&self) -> bool {
        self.myself().replicaof.is_some()
    }

    /// Returns whether `cluster_state` is `fail`.
    pub fn is_down(&self) -> bool {
        self.view.state.down().is_some()
    }

    /// Returns whether this node serves nothing for a few seconds more, while others may.
    pub fn is_joining(&self) -> bool {
        matches!(self.view.state.down(), Some(DownReason::Starting | DownReason::Rejoining))
    }

    /// Returns where the primary that this node copies is, if it copies one and that is known.
    pub fn primary_address(&self) -> Option<(String, u16)> {
        let primary = &self.view.nodes[self.myself().replicaof?];
        // Another node may have taken over its IP address.
        let host = if primary.ip.is_empty() && primary.port != 0 { &primary.hostname } else { &primary.ip };
        self.view.replication_address(host, primary)
    }

    fn myself(&self) -> &Node {
        &self.view.nodes[self.view.me]
    }

    /// Gives `slot` to `owner`. A primary's first slot makes it a target for migrating replicas, if there are any:
    /// in a cluster with replicas it would otherwise stay without one.
    fn assign(&mut self, slot: Slot, owner: NodeIx) {
        self.view.slots.assign(slot, owner);
        if owner != self.view.me {
            // What is another's does not leave from here.
            self.view.slots.close(slot, Direction::Migrating);
        } else {
            // It has a place of its own again.
            self.failover.successor = None;
        }
        if self.view.slots.count(owner) == 1 && self.view.nodes.iter().any(|(_, node)| node.replicaof.is_some()) {
            let owner = &mut self.view.nodes[owner];
            owner.flags = owner.flags.with(NodeFlags::MIGRATE_TO);
        }
    }

    /// Removes every trace of a node.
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
        assert!(self.view.slots.count(self.view.me) == 0, "a replica owns no slots");
        self.failover.manual.reset(&mut self.view, &mut self.pending);
        self.handover_event(Event::Demoted);
        if self.myself().is_primary() {
            self.view.slots.close_all(); // Migration state is a primary's.
        }
        if self.myself().replicaof != Some(primary) {
            self.migration.inherited = Default::default();
            self.failover.successor = None;
            self.view.replication = self.view.replication.without_link();
            // Voters and fellows must know whose it is before that one fails. But Redis, told so before it has heard the
            // successor, has no owner for the slots meanwhile and refuses its own clients.
            self.pending.announce |= self.view.foreign_nodes == 0;
        }
        self.set_replica_of(self.view.me, primary);
    }

    /// Takes note that `node` is a primary, by its own word or by its slots.
    fn set_primary(&mut self, node: NodeIx) {
        if self.view.nodes[node].is_primary() {
            return;
        }
        let was_replica = self.leave_primary(node);
        let entry = &mut self.view.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::REPLICA).with(NodeFlags::PRIMARY);
        if was_replica && node != self.view.me {
            // It took over from a primary that had replicas, so it is to have some.
            entry.flags = entry.flags.with(NodeFlags::MIGRATE_TO);
        }
        self.pending.config_changed();
    }

    /// Takes note that `node` replicates `primary`.
    fn set_replica_of(&mut self, node: NodeIx, primary: NodeIx) {
        assert!(node != primary, "a node does not replicate itself");
        self.leave_primary(node);
        let entry = &mut self.view.nodes[node];
        entry.flags = entry.flags.without(NodeFlags::PRIMARY.with(NodeFlags::MIGRATE_TO)).with(NodeFlags::REPLICA);
        (entry.replicaof, entry.confirmed) = (Some(primary), Confirmed::default());
        if let Some(link) = &mut entry.link {
            link.told_open = None;
        }
        let primary = &mut self.view.nodes[primary];
        primary.flags = primary.flags.with(NodeFlags::MIGRATE_TO);
        self.pending.config_changed();
    }

    /// Takes `node` from the replicas of its primary. Returns whether it had one.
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

    /// Turns what is pending into actions, in the order they have to be done.
    fn settle(&mut self, now: Now) -> Vec<Action> {
        self.follow_primary();
        self.lease.notice_lapse(&mut self.view, &mut self.pending, now);
        self.migration.handover.outbid_old_target(&mut self.view, &mut self.pending, now);
        for owner in self.migration.strays.owners_to_query(&self.view, now) {
            self.ask_again(owner, now);
        }
        if std::mem::take(&mut self.pending.replaced) && self.view.is_voter(self.view.me) {
            // It has slots left, and was away for long enough to have lost those as well.
            self.pending.publish |= self.view.state.rejoin(now);
            self.pending.announce_change();
        }
        if std::mem::take(&mut self.pending.contested) {
            self.defend_arrivals(now);
        }
        if std::mem::take(&mut self.pending.look) {
            let am_primary = self.myself().is_primary();
            let has_changed =
                self.view.state.look(&self.view.nodes, &self.view.slots, &self.view.options, am_primary, now);
            self.pending.publish |= has_changed;
            if has_changed {
                self.report_state_to_replicas();
            }
        }
        if std::mem::take(&mut self.pending.announce) {
            self.gossip_with(GossipKind::Pong, |_| true);
        }
        if self.pending.publish || self.migration.sync.has_unsent_changes(&self.view) {
            self.brief_replicas();
        }
        let topology = self.pending.publish.then(|| self.topology());
        self.pending.drain(topology)
    }

    /// Has the owner of the data replicate whom the node table says, if it does not yet. While the primary's address
    /// is not known, it goes on as it does.
    fn follow_primary(&mut self) {
        let wanted = self.primary_address();
        if self.following == wanted || wanted.is_none() && self.myself().is_replica() {
            return;
        }
        // Either way clients are redirected in between, and never told that this node, theirs by the topology, is read
        // only.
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
