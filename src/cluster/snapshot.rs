//! Builds the topology snapshot that data cores route by.

use super::migration::Migration;
use super::nodes::{Node, NodeIx};
use super::view::View;
use super::wire::Dialect;
use coreslot_base::limits::SLOTS;
use coreslot_contract::topology::{Direction, NO_NODE, NodeView, Topology};
use coreslot_slot::Slot;

impl View {
    pub fn topology(&self, migration: &Migration) -> Topology {
        let mut dense = vec![NO_NODE; self.nodes.index_bound()];
        self.nodes.iter().zip(0..).for_each(|((ix, _), number)| dense[ix.index()] = number);
        let index = |ix: Option<NodeIx>| ix.map_or(NO_NODE, |ix| dense[ix.index()]);
        let open = |direction| self.slots.all_open(direction).map(|(slot, ix)| (slot, dense[ix.index()])).collect();
        let mut migrating: Vec<(Slot, u16)> = open(Direction::Migrating);
        migrating.extend(migration.handover.held_slots());
        if let Some(primary) = self.myself().replicaof() {
            let exports = migration.inherited.exports().into_iter();
            let exports = exports.filter(|(slot, _)| self.slots.owner(*slot) == Some(primary));
            migrating
                .extend(exports.filter_map(|(slot, target)| Some((slot, dense[self.nodes.find(target)?.index()]))));
        }
        migrating.sort_unstable();
        let primary = self.myself().replicaof().map(|primary| &self.nodes[primary]);
        let may_import_atomically = !self.is_group()
            && primary.is_some_and(|node| node.data_received.is_none() || node.dialect > Dialect::Redis70);
        let mut owners = Box::new([NO_NODE; SLOTS]);
        for run in self.slots.runs() {
            owners[run.start.index()..=run.end.index()].fill(index(Some(run.owner)));
        }
        Topology {
            me: dense[self.me().index()],
            nodes: self.nodes.iter().map(|(_, node)| self.node_view(node, index(node.replicaof()))).collect(),
            owners,
            migrating,
            importing: open(Direction::Importing),
            down: self.state.down(),
            foreign_nodes: self.foreign_nodes(),
            unsynced: migration.catch_up.slots(),
            visible_imports: may_import_atomically.then(|| migration.inherited.per_key_imports()),
        }
    }

    fn node_view(&self, node: &Node, replicaof: u16) -> NodeView {
        let [host, ipv6_host] = [false, true].map(|ipv6| node.endpoint(self.options().endpoint, ipv6));
        let endpoint = |port| format!("{host}:{port}").into();
        let [plain, tls] = [false, true].map(|tls| node.client_port(tls, self.options()));
        NodeView {
            id: node.id,
            ip: node.ip.as_str().into(),
            hostname: node.hostname.as_str().into(),
            port: node.port,
            bus_port: node.bus_port,
            flags: node.flags(),
            core_ports: node.core_ports,
            layout: node.layout.clone(),
            zone: node.zone,
            is_foreign: node.is_foreign(),
            replicaof,
            config_epoch: self.nodes.effective_epoch(node),
            endpoint: endpoint(tls),
            plain_endpoint: (plain != tls).then(|| endpoint(plain)),
            ipv6_host: (ipv6_host != host).then(|| ipv6_host.into()),
        }
    }
}
