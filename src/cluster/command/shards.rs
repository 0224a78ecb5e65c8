//! CLUSTER SLOTS and CLUSTER SHARDS. Here, a *shard* is a primary with its replicas.
//!
//! If a primary has a port for each data core (*core ports*), its slot ranges are split by data core so that clients can connect
//! to the owning core. CLUSTER NODES, which redis-cli uses, reports each node's canonical (node-wide) port. Replicas are always
//! listed with their canonical ports, because some clients look them up in CLUSTER NODES.

use super::{Call, Facts, int_field, text_field};
use crate::nodes::{Node, NodeIx};
use crate::options::EndpointType;
use crate::slots::Run;
use crate::view::View;
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// CLUSTER SLOTS
pub(super) fn slots(view: &View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let writer = NodeWriter { view, facts: &call.facts };
    let runs = view.slots.runs().iter();
    let subranges: Vec<_> =
        runs.flat_map(|run| writer.subranges(run).map(move |subrange| (subrange, run.owner))).collect();
    let replicas = replicas_by_primary(view);
    reply.array(subranges.len());
    for (subrange, owner) in subranges {
        let replicas = replicas.get(&owner).into_iter().flatten().filter(|replica| writer.is_available(**replica));
        reply.array(3 + replicas.clone().count());
        reply.int(i64::from(subrange.start.number()));
        reply.int(i64::from(subrange.end.number()));
        writer.write_endpoint(reply, owner, subrange.port);
        for replica in replicas {
            writer.write_endpoint(reply, *replica, None);
        }
    }
    Ok(())
}

/// CLUSTER SHARDS
pub(super) fn shards(view: &View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let writer = NodeWriter { view, facts: &call.facts };
    let mut shards: BTreeMap<(NodeIx, Option<u16>), Vec<Subrange>> = BTreeMap::new();
    for run in view.slots.runs().iter().filter(|run| view.nodes[run.owner].is_primary()) {
        writer.subranges(run).for_each(|subrange| shards.entry((run.owner, subrange.port)).or_default().push(subrange));
    }
    let mut members = replicas_by_primary(view);
    for (primary, node) in view.nodes.iter().filter(|(ix, node)| node.is_primary() && view.slots.count(*ix) == 0) {
        if let Some(successor) = successor_of(view, node) {
            let replicas = members.remove(&primary).unwrap_or_default();
            members.entry(successor).or_default().extend([primary].into_iter().chain(replicas));
        } else {
            shards.insert((primary, None), Vec::new());
        }
    }
    reply.array(shards.len());
    for ((primary, port), subranges) in shards {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * subranges.len());
        for subrange in subranges {
            reply.int(i64::from(subrange.start.number()));
            reply.int(i64::from(subrange.end.number()));
        }
        reply.bulk(b"nodes");
        let others = members.get(&primary).into_iter().flatten();
        reply.array(1 + others.clone().count());
        writer.write_details(reply, primary, port);
        others.for_each(|node| writer.write_details(reply, *node, None));
    }
    Ok(())
}

/// Returns the node that has replaced a failed primary. A replaced primary that is not marked FAIL stays in a shard of its own,
/// because clients could not distinguish it from its successor if both were listed in one shard.
fn successor_of(view: &View, primary: &Node) -> Option<NodeIx> {
    let shard = primary.has_failed().then(|| primary.shard_id())?;
    view.slots.owners().find(|owner| view.leads(*owner) && view.nodes[*owner].shard_id() == shard)
}

/// A slot range served at one endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Subrange {
    start: Slot,
    end: Slot,
    /// The core port that serves the range, or `None` for the owner's canonical port.
    port: Option<u16>,
}

fn replicas_by_primary(view: &View) -> BTreeMap<NodeIx, Vec<NodeIx>> {
    let mut replicas: BTreeMap<NodeIx, Vec<NodeIx>> = BTreeMap::new();
    for (ix, node) in view.nodes.iter() {
        if let Some(primary) = node.replicaof() {
            replicas.entry(primary).or_default().push(ix);
        }
    }
    replicas
}

struct NodeWriter<'c> {
    view: &'c View,
    facts: &'c Facts,
}

impl NodeWriter<'_> {
    /// Splits a slot range wherever its owner's core port changes.
    fn subranges(&self, run: &Run) -> impl Iterator<Item = Subrange> {
        let (owner, tls) = (&self.view.nodes[run.owner], self.facts.tls);
        let from = move |start: Slot| {
            let (port, last) = owner.layout.range_of(owner.core_ports, start, tls);
            let end = Slot::new(last as u16)?.min(run.end);
            (start <= end).then_some(Subrange { start, end, port })
        };
        std::iter::successors(from(run.start), move |last| from(Slot::new(last.end.number() + 1)?))
    }

    fn ip<'n>(&'n self, node: &'n Node) -> Cow<'n, str> {
        let ip = node.client_ip(self.facts.transport().ipv6);
        if node.is_myself() && ip.is_empty() { self.facts.reached.as_str().into() } else { ip }
    }

    fn endpoint<'n>(&'n self, node: &'n Node) -> Cow<'n, str> {
        match self.view.options().endpoint {
            EndpointType::Ip => self.ip(node),
            preferred => node.endpoint(preferred, self.facts.transport().ipv6),
        }
    }

    fn offset_of(&self, node: &Node) -> u64 {
        if node.is_myself() { self.facts.replication_offset } else { node.replication_offset }
    }

    /// Returns a node's plaintext and TLS ports with their field names. A disabled port is 0. If `core_port` is given, it
    /// replaces the port of the transport that the client uses.
    fn ports_of(&self, ix: NodeIx, core_port: Option<u16>) -> [(&'static str, u16); 2] {
        let node = &self.view.nodes[ix];
        let (main, secondary) = (node.port, node.secondary_port);
        let (plain, tls) = if self.view.options().tls_cluster { (secondary, main) } else { (main, secondary) };
        let announced_or =
            |index: usize, real| Some(node.attributes.ports[index]).filter(|port| *port != 0).unwrap_or(real);
        let mut ports = [("port", announced_or(0, plain)), ("tls-port", announced_or(1, tls))];
        if let Some(port) = core_port {
            ports[usize::from(self.facts.tls)].1 = port;
        }
        ports
    }

    /// Returns whether a replica can serve reads.
    fn is_available(&self, ix: NodeIx) -> bool {
        let node = &self.view.nodes[ix];
        !node.has_failed() && self.offset_of(node) != 0
    }

    /// Writes `[endpoint, port, id, {metadata}]`.
    fn write_endpoint(&self, reply: &mut Reply<'_>, ix: NodeIx, core_port: Option<u16>) {
        let (node, preferred) = (&self.view.nodes[ix], self.view.options().endpoint);
        reply.array(4);
        match preferred {
            EndpointType::Unknown => reply.null(),
            _ => reply.bulk(self.endpoint(node).as_bytes()),
        }
        reply.int(i64::from(core_port.unwrap_or_else(|| node.client_port(self.facts.tls, self.view.options()))));
        reply.bulk(node.id.as_bytes());
        let ip = self.ip(node);
        let ip = (preferred != EndpointType::Ip).then_some(("ip", &*ip));
        let has_other_name = preferred != EndpointType::Hostname && !node.hostname.is_empty();
        let hostname = has_other_name.then_some(("hostname", node.hostname.as_str()));
        // The zone is reported only in CLUSTER SLOTS, because go-redis rejects unknown fields in CLUSTER SHARDS.
        let zone = node.attributes.zone.as_ref().map(|zone| ("availability-zone", zone.as_str()));
        let rest = ip.into_iter().chain(hostname).chain(zone);
        reply.map(rest.clone().count());
        rest.for_each(|(name, value)| text_field(reply, name, value));
    }

    fn write_details(&self, reply: &mut Reply<'_>, ix: NodeIx, core_port: Option<u16>) {
        let node = &self.view.nodes[ix];
        let ports = self.ports_of(ix, core_port).into_iter().filter(|(_, port)| *port != 0);
        reply.map(6 + ports.clone().count() + usize::from(!node.hostname.is_empty()));
        text_field(reply, "id", node.id.as_str());
        ports.for_each(|(name, port)| int_field(reply, name, port.into()));
        text_field(reply, "ip", &self.ip(node));
        text_field(reply, "endpoint", &self.endpoint(node));
        if !node.hostname.is_empty() {
            text_field(reply, "hostname", &node.hostname);
        }
        text_field(reply, "role", if node.is_replica() { "replica" } else { "master" });
        int_field(reply, "replication-offset", self.offset_of(node));
        text_field(reply, "health", self.health(node));
    }

    fn health(&self, node: &Node) -> &'static str {
        if node.has_failed() {
            "fail"
        } else if node.is_replica() && self.offset_of(node) == 0 {
            "loading"
        } else {
            "online"
        }
    }
}
