//! This node's view of the cluster: the state that all subsystems share, and the side effects of changing it.

pub mod ballots;
pub mod dataset;
pub mod tenure;
mod voters;

use super::attributes::Attributes;
use super::epochs::Epochs;
use super::nodes::{Confirmed, Node, NodeIx, NodeTable, ShardId};
use super::now::Now;
use super::options::Options;
use super::pending::Pending;
use super::roster::Roster;
use super::slots::{SlotMap, slots_in};
use super::state::State;
use super::wire::Header;
use super::{Action, Replication};
use coreslot_contract::topology::{Direction, NodeFlags, NodeId};
use coreslot_slot::Slot;
use coreslot_slot::owner::CorePorts;
use dataset::Dataset;
use std::collections::BTreeSet;
use tenure::Tenure;

#[derive(Default)]
pub struct View {
    options: Options,
    pub nodes: NodeTable,
    me: NodeIx,
    pub slots: SlotMap,
    epochs: Epochs,
    pub state: State,
    pub replication: Replication,
    pub dataset: Dataset,
    pub tenure: Tenure,
    pub ballots: ballots::Ballots,
    /// `None` in a cluster, and until a node knows its group.
    roster: Option<Roster>,
    /// The number of peers without lease support, as of the last tick.
    foreign_nodes: usize,
    pub own: OwnStatus,
    /// The node that replaced the primary of this *shard* (here, a primary and its replicas) in a failover. The old primary may
    /// still own migrating slots; once it has none left, this node replicates the successor.
    pub successor: Option<NodeId>,
    pub pending: Pending,
    /// Since when all attempts to save nodes.conf have failed.
    saves_fail_since: Option<Now>,
    /// The address in the last [`Action::Replicate`].
    following: Option<(String, u16)>,
}

/// The lease and failover status that every outgoing header reflects. Each field is written by one module.
#[derive(Debug, Default)]
pub struct OwnStatus {
    /// Set by `lease`, and sent in [`Terms`](super::wire::Terms). `is_strict` means that this shard has used `ack-policy` or
    /// `read-policy`. `lapses` means that this node stops serving when its lease expires. `is_strict` is saved in nodes.conf, and
    /// cleared when this node leaves its shard.
    pub is_strict: bool,
    pub lapses: bool,
    /// Set by `lease`: the time of the last tick or packet.
    pub clock: Option<Now>,
    /// Set by `failure`: whether this primary of a group has stopped, and reaches some voters, but no majority.
    pub is_cut_off: bool,
    /// Set by `election`: whether the current attempt has requested votes.
    pub is_candidate: bool,
    /// Set by `failover`: whether this node has compared its data with that of its shard, and may stand for election.
    pub may_lead: bool,
    /// Set by `failover`: whether this replica's data is recent enough to replace a failed primary, in spite of its age.
    pub is_age_excused: bool,
    /// When this node last got another primary.
    pub followed_at: Option<Now>,
    /// Set by `manual`: whether a manual failover is in progress.
    pub in_manual_failover: bool,
    /// Set by `manual`: whether the election of the manual failover may start.
    pub force_ack: bool,
    /// Set by `manual`: whether this primary tells its replicas that it has paused writes.
    pub reports_pause: bool,
}

impl View {
    pub fn new(options: Options, nodes: NodeTable, me: NodeIx) -> View {
        View { options, nodes, me, state: State::starting(), ..View::default() }
    }

    /// Creates a view from the contents of nodes.conf.
    pub fn restore(options: Options, nodes: NodeTable, me: NodeIx, slots: SlotMap, epochs: Epochs) -> View {
        View { slots, epochs, ..View::new(options, nodes, me) }
    }

    pub fn options(&self) -> &Options {
        &self.options
    }

    #[cfg(test)]
    pub fn options_mut(&mut self) -> &mut Options {
        &mut self.options
    }

    pub fn me(&self) -> NodeIx {
        self.me
    }

    pub fn epochs(&self) -> Epochs {
        self.epochs
    }

    /// Raises the current epoch. Returns whether it changed.
    pub fn raise_current_epoch(&mut self, epoch: u64) -> bool {
        self.epochs.raise(epoch)
    }

    /// Raises this node's config epoch to `epoch`, and the current epoch to at least `epoch`.
    pub fn raise_config_epoch(&mut self, epoch: u64) {
        debug_assert!(epoch >= self.myself().config_epoch(), "the config epoch decreases");
        self.epochs.raise(epoch);
        self.myself_mut().learn_epoch(epoch);
    }

    /// Gives this node a config epoch above all known epochs, without an election.
    pub fn take_next_epoch(&mut self) {
        self.epochs.bump(&mut self.nodes, self.me);
    }

    /// Records a vote in the current epoch.
    pub fn record_vote(&mut self) {
        debug_assert!(self.is_voter(self.me), "only voters vote");
        self.epochs.record_vote();
    }

    /// Changes this node's ID and resets its epochs. Both happen together, because the epochs of one ID must never decrease.
    pub fn reset_identity(&mut self, id: NodeId) {
        self.epochs = Epochs::default();
        self.tenure = Tenure::default();
        self.myself_mut().reset_epoch();
        self.nodes.rename(self.me, id);
        self.set_shard(id);
    }

    pub fn foreign_nodes(&self) -> usize {
        self.foreign_nodes
    }

    /// Updates the number of peers without lease support. Returns the previous number.
    pub fn set_foreign_nodes(&mut self, count: usize) -> usize {
        self.pending.publish |= self.foreign_nodes != count;
        std::mem::replace(&mut self.foreign_nodes, count)
    }

    pub fn myself_mut(&mut self) -> &mut Node {
        &mut self.nodes[self.me]
    }

    pub fn my_replicas_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.nodes.replicas_mut(self.me)
    }

    pub fn myself(&self) -> &Node {
        &self.nodes[self.me]
    }

    pub fn peers(&self) -> Vec<NodeIx> {
        self.nodes.iter().map(|(ix, _)| ix).filter(|ix| *ix != self.me).collect()
    }

    /// Finds another node that has completed its handshake.
    pub fn find_peer(&self, id: NodeId) -> Option<NodeIx> {
        self.nodes.find(id).filter(|node| *node != self.me && !self.nodes[*node].is_in_handshake())
    }

    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.owner(slot) == Some(self.me)
    }

    /// Returns whether `node` is a primary with slots.
    pub fn leads(&self, node: NodeIx) -> bool {
        self.nodes[node].is_primary() && self.slots.count(node) > 0
    }

    pub fn may_use_short_lease(&self) -> bool {
        self.options.has_short_lease() && self.foreign_nodes == 0
    }

    /// Returns whether `node` has an outbound link and no outstanding ping.
    pub fn is_idle(&self, node: NodeIx) -> bool {
        self.nodes[node].link.is_some() && self.nodes[node].ping_sent.is_none()
    }

    /// Returns how long votes are valid. Source: Redis 7.0 `clusterHandleSlaveFailover`.
    pub fn vote_timeout_ms(&self) -> u64 {
        self.options.node_timeout_ms.saturating_mul(2).max(2000)
    }

    /// Returns whether a replica may have been promoted in place of this primary, without this primary knowing. Bumping the
    /// config epoch would then wrongly take the slots back.
    pub fn may_be_replaced(&self, now: Now) -> bool {
        let has_replicas = self.nodes.replicas_of(self.me).next().is_some();
        self.leads(self.me) && has_replicas && !self.state.is_role_confirmed(&self.options, now)
    }

    /// Returns the nodes, other than `sender`, that own a slot claimed in `header` and whose config epoch is higher than the
    /// header's. If `sender` is a primary, a failed owner with an equal epoch is included too, because that owner cannot announce
    /// its own claim.
    pub fn newer_owners(&self, sender: NodeIx, header: &Header) -> BTreeSet<NodeIx> {
        let is_newer = |owner: &Node| match owner.has_failed() && header.replicaof.is_none() {
            true => owner.config_epoch() >= header.config_epoch,
            false => owner.config_epoch() > header.config_epoch,
        };
        self.other_owners(sender, header).into_iter().filter(|owner| is_newer(&self.nodes[*owner])).collect()
    }

    /// Returns the nodes, other than `sender`, that own a slot claimed in `header`.
    pub fn other_owners(&self, sender: NodeIx, header: &Header) -> BTreeSet<NodeIx> {
        let mut of_others = *header.slots;
        of_others.iter_mut().zip(self.slots.bits(sender)).for_each(|(claimed, own)| *claimed &= !own);
        let mut owners = BTreeSet::new();
        owners.extend(slots_in(&of_others).filter_map(|slot| self.slots.claimed_owner(slot)));
        owners
    }

    /// Copies the settings that peers see, such as `cluster-announce-ip`, to this node's entry in the node table.
    pub fn announce(&mut self) {
        let (options, myself) = (&self.options, &mut self.nodes[self.me]);
        (myself.port, myself.secondary_port) = options.client_ports();
        (myself.core_ports, myself.zone) = (options.core_ports(), options.zone);
        myself.bus_port = options.announced_bus_port();
        if let Some(ip) = &options.announce_ip {
            myself.ip.clone_from(ip);
        }
        myself.attributes.clone_from(&options.attributes);
        myself.hostname = options.announce_hostname.clone().unwrap_or_default();
        myself.set_flag(NodeFlags::NO_FAILOVER, options.replica_no_failover || myself.is_witness());
    }

    fn announcement(&self) -> (String, String, [u16; 3], CorePorts, NodeFlags, Attributes) {
        let Node { ip, hostname, port, secondary_port, bus_port, core_ports, attributes, .. } = self.myself();
        let flags = self.myself().flags();
        (ip.clone(), hostname.clone(), [*port, *secondary_port, *bus_port], *core_ports, flags, attributes.clone())
    }

    pub fn replication_address(&self, host: &str, node: &Node) -> Option<(String, u16)> {
        (!host.is_empty()).then(|| (host.to_owned(), node.port_for(self.options.tls_replication, &self.options)))
    }

    pub fn check_invariants(&self) {
        let exists = |ix: NodeIx| self.nodes.get(ix).is_some();
        assert!(self.myself().config_epoch() <= self.epochs.current(), "configEpoch exceeds currentEpoch");
        assert!(self.slots.owners().all(exists), "a removed node owns slots");
        assert!(self.voters().all(exists), "a removed node votes");
        assert!(!self.is_group() || self.roster.is_some() || self.slots.assigned() == 0, "a claim has no roster");
        for (ix, node) in self.nodes.iter() {
            assert_eq!(node.is_myself(), ix == self.me, "misplaced MYSELF flag");
            assert!(node.replicaof().is_none_or(|primary| primary != ix && exists(primary)), "invalid primary");
            assert!(node.failure_reports.is_sorted_by(|a, b| a.reporter < b.reporter), "unsorted failure reports");
            assert!(node.failure_reports.iter().all(|report| exists(report.reporter)), "report from a removed node");
        }
    }

    pub fn reconfigure(&mut self, options: Options) {
        let announced_before = self.options.announce_ip.is_some();
        self.options = options;
        if announced_before && self.options.announce_ip.is_none() {
            // Rediscover the address from inbound links.
            self.nodes[self.me].ip.clear();
        }
        let before = self.announcement();
        self.announce();
        if self.announcement() != before {
            self.pending.announce = true;
        }
        self.pending.config_changed();
    }

    /// Assigns `slot`. In a cluster with replicas, a primary becomes a possible target for replica migration when it gets its
    /// first slot.
    pub fn assign(&mut self, slot: Slot, owner: NodeIx) {
        debug_assert!(self.nodes.get(owner).is_some(), "a removed node gets a slot");
        self.slots.assign(slot, owner);
        if owner != self.me {
            self.slots.close(slot, Direction::Migrating);
        } else {
            self.successor = None;
        }
        if self.slots.count(owner) == 1 && self.nodes.has_replicas() {
            self.nodes[owner].set_flag(NodeFlags::MIGRATE_TO, true);
        }
    }

    /// Makes this node a replica of `primary`. Panics if this node is a primary with slots.
    pub fn replicate(&mut self, primary: NodeIx) {
        assert!(!self.leads(self.me), "a primary gives up its slots before it is demoted");
        // Drop any slots that this node got from ADDSLOTS as a replica. As in Redis, a replica accepts but never advertises them.
        self.slots.unassign_all_of(self.me);
        if self.myself().is_primary() {
            self.slots.close_all(); // Only primaries have open slots.
        }
        if self.myself().replicaof() != Some(primary) {
            // `is_strict` describes a whole shard, so keep the flag only if the new primary has it too.
            self.own.is_strict &= self.nodes[primary].terms().is_strict;
            self.successor = None;
            self.own.followed_at = self.own.clock;
            self.replication = self.replication.without_link();
            // Announce the new role, which voters and sibling replicas must know before the next failure. Do not announce it if
            // the cluster has Redis or Valkey nodes: Redis leaves the slots unassigned if it learns of this demotion before the
            // successor's promotion.
            self.pending.announce |= self.foreign_nodes == 0;
        }
        self.set_replica_of(self.me, primary);
        self.follow_shard();
    }

    pub fn set_primary(&mut self, node: NodeIx) {
        if self.nodes[node].is_primary() {
            return;
        }
        let was_replica = self.leave_primary(node);
        let entry = &mut self.nodes[node];
        entry.mark_primary();
        if was_replica && node != self.me {
            // The shard had replicas, so it qualifies for replica migration.
            entry.set_flag(NodeFlags::MIGRATE_TO, true);
        }
        self.pending.config_changed();
    }

    pub fn set_replica_of(&mut self, node: NodeIx, primary: NodeIx) {
        assert!(node != primary, "a node does not replicate itself");
        self.leave_primary(node);
        self.nodes.set_replicaof(node, Some(primary));
        let entry = &mut self.nodes[node];
        entry.mark_replica();
        entry.confirmed = Confirmed::default();
        if let Some(link) = &mut entry.link {
            link.synced_version = None;
        }
        self.nodes[primary].set_flag(NodeFlags::MIGRATE_TO, true);
        self.pending.config_changed();
    }

    /// Detaches `node` from its primary. Returns whether it had one.
    pub fn leave_primary(&mut self, node: NodeIx) -> bool {
        let Some(primary) = self.nodes.set_replicaof(node, None) else { return false };
        if primary == self.me {
            self.forget_arrivals();
        }
        if self.nodes.replicas_of(primary).next().is_none() {
            self.nodes[primary].set_flag(NodeFlags::MIGRATE_TO, false);
        }
        true
    }

    /// If this node's primary is itself a replica, logs a warning and returns that replica's primary.
    pub fn grand_primary(&self) -> Option<NodeIx> {
        let grand = self.nodes[self.myself().replicaof()?].replicaof().filter(|grand| *grand != self.me)?;
        log::warn!("I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {}", self.nodes[grand]);
        Some(grand)
    }

    /// Stops protecting newly imported slots against other nodes' claims, because a failover may have replaced this node.
    pub fn forget_arrivals(&mut self) {
        let all: Vec<Slot> = self.slots.arrivals().map(|(slot, _)| slot).collect();
        self.pending.write_later |= !all.is_empty();
        all.into_iter().for_each(|slot| self.slots.settle(slot));
    }

    /// On a replica, adopts the primary's shard ID. The replica keeps that ID when it is promoted.
    pub fn follow_shard(&mut self) {
        let primary = self.myself().replicaof().map(|primary| &self.nodes[primary]);
        if let Some(primary) = primary.filter(|primary| primary.shard != ShardId::Unknown) {
            self.set_shard(primary.shard_id());
        }
    }

    pub fn set_shard(&mut self, shard: NodeId) {
        self.pending.write |= self.myself().shard_id() != shard;
        self.nodes[self.me].shard = ShardId::Known(shard);
    }

    pub fn primary_address(&self) -> Option<(String, u16)> {
        // A witness follows the primary only on the bus.
        let primary = &self.nodes[self.myself().replicaof().filter(|_| !self.myself().is_witness())?];
        // Fall back to the hostname if the primary's IP address was cleared because another node now answers there.
        let host = if primary.ip.is_empty() && primary.port != 0 { &primary.hostname } else { &primary.ip };
        self.replication_address(host, primary)
    }

    /// Starts, redirects or stops replication to match the node table. Does nothing while the primary's address is unknown.
    pub fn follow_primary(&mut self) {
        let wanted = self.primary_address();
        if self.following == wanted || wanted.is_none() && self.myself().is_replica() {
            return;
        }
        // `Replicate` must run after the new topology is published, and `StopReplication` before. The data cores then never route
        // a write to this node while it is a replica, so clients get MOVED instead of READONLY.
        match wanted.clone() {
            Some((ip, port)) => self.pending.outgoing.insert(0, Action::Replicate { ip, port }),
            None => self.pending.actions.insert(0, Action::StopReplication),
        }
        self.following = wanted;
    }

    /// See [`State::was_suspended`].
    pub fn was_suspended(&mut self, now: Now) -> bool {
        self.state.was_suspended(&self.options, now)
    }

    pub fn saves_fail(&self) -> bool {
        self.saves_fail_since.is_some()
    }

    /// Returns for how long this node has been unable to save a promotion, and so has counted as down for elections.
    pub fn unsaved_ms(&self, now: Now) -> Option<u64> {
        self.saves_fail_since.map(|since| now.since(since))
    }

    pub fn saved(&mut self) {
        self.saves_fail_since = None;
    }

    pub fn save_failed(&mut self) {
        self.saves_fail_since.get_or_insert(self.own.clock.unwrap_or_default());
        // A failed save drops later actions, possibly `Replicate`. Clear the address, so that `follow_primary` issues it again.
        self.following.iter_mut().for_each(|(ip, _)| ip.clear());
        self.pending.config_changed();
    }

    /// Recomputes `cluster_state`. Returns whether it changed.
    pub fn evaluate(&mut self, now: Now) -> bool {
        let am_primary = self.myself().is_primary();
        let has_changed =
            self.state.evaluate(&self.nodes, &self.slots, self.roster.as_ref(), &self.options, am_primary, now);
        self.pending.publish |= has_changed;
        has_changed
    }
}
