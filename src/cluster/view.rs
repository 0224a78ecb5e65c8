//! This node's view of the cluster: the state that all subsystems share.

use super::Replication;
use super::attributes::Attributes;
use super::epochs::Epochs;
use super::nodes::{Node, NodeIx, NodeTable};
use super::now::Now;
use super::options::Options;
use super::slots::{SlotMap, slots_in};
use super::state::State;
use super::wire::Header;
use crate::contract::topology::NodeFlags;
use crate::slot::owner::CorePorts;
use std::collections::BTreeSet;

pub struct View {
    pub options: Options,
    pub nodes: NodeTable,
    pub me: NodeIx,
    pub slots: SlotMap,
    pub epochs: Epochs,
    pub state: State,
    pub replication: Replication,
    /// The number of peers without lease support, as of the last tick.
    pub foreign_nodes: usize,
}

impl View {
    pub fn new(options: Options, nodes: NodeTable, me: NodeIx) -> View {
        let (slots, epochs, replication) = Default::default();
        View { options, nodes, me, slots, epochs, state: State::starting(), replication, foreign_nodes: 0 }
    }

    pub fn myself(&self) -> &Node {
        &self.nodes[self.me]
    }

    pub fn is_voter(&self, node: NodeIx) -> bool {
        self.nodes[node].is_primary() && self.slots.count(node) > 0
    }

    pub fn quorum(&self) -> usize {
        self.slots.owners().filter(|owner| self.nodes[*owner].is_primary()).count() / 2 + 1
    }

    /// Returns whether there is a link to the node, and no ping waits for its pong.
    pub fn is_idle(&self, node: NodeIx) -> bool {
        self.nodes[node].link.is_some() && self.nodes[node].ping_sent.is_none()
    }

    /// Returns how long votes are valid. Source: Redis 7.0 `clusterHandleSlaveFailover`.
    pub fn vote_timeout_ms(&self) -> u64 {
        self.options.node_timeout_ms.saturating_mul(2).max(2000)
    }

    /// Returns whether this primary may have an unknown successor, whose slots a new epoch would wrongly take back.
    pub fn may_be_replaced(&self, now: Now) -> bool {
        let has_replicas = self.nodes.replicas_of(self.me).next().is_some();
        self.is_voter(self.me) && has_replicas && !self.state.is_role_confirmed(&self.options, now)
    }

    /// Returns the owners that supersede the sender's claim. A failed owner wins ties, since it cannot announce itself.
    pub fn newer_owners(&self, sender: NodeIx, header: &Header) -> BTreeSet<NodeIx> {
        let mut of_others = *header.slots;
        of_others.iter_mut().zip(self.slots.bits(sender)).for_each(|(claimed, own)| *claimed &= !own);
        let is_newer = |owner: &Node| match owner.has_failed() && header.replicaof.is_none() {
            true => owner.config_epoch >= header.config_epoch,
            false => owner.config_epoch > header.config_epoch,
        };
        slots_in(&of_others)
            .filter_map(|slot| self.slots.claimed_owner(slot))
            .filter(|owner| is_newer(&self.nodes[*owner]))
            .collect()
    }

    /// Applies the announce options to this node's entry.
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
        myself.flags = myself.flags.without(NodeFlags::NO_FAILOVER);
        if options.replica_no_failover {
            myself.flags = myself.flags.with(NodeFlags::NO_FAILOVER);
        }
    }

    pub fn announcement(&self) -> (String, String, [u16; 3], CorePorts, NodeFlags, Attributes) {
        let Node { ip, hostname, port, secondary_port, bus_port, core_ports, flags, attributes, .. } = self.myself();
        (ip.clone(), hostname.clone(), [*port, *secondary_port, *bus_port], *core_ports, *flags, attributes.clone())
    }

    pub fn replication_address(&self, host: &str, node: &Node) -> Option<(String, u16)> {
        (!host.is_empty()).then(|| (host.to_owned(), node.port_for(self.options.tls_replication, &self.options)))
    }

    pub fn check_invariants(&self) {
        let exists = |ix: NodeIx| self.nodes.get(ix).is_some();
        assert!(self.myself().config_epoch <= self.epochs.current, "configEpoch exceeds currentEpoch");
        assert!(self.slots.owners().all(exists), "a removed node owns slots");
        for (ix, node) in self.nodes.iter() {
            assert_eq!(node.is_myself(), ix == self.me, "misplaced MYSELF flag");
            assert!(node.replicaof.is_none_or(|primary| primary != ix && exists(primary)), "invalid primary");
            assert!(node.failure_reports.is_sorted_by(|a, b| a.reporter < b.reporter), "unsorted failure reports");
            assert!(node.failure_reports.iter().all(|report| exists(report.reporter)), "report from a removed node");
        }
    }
}
