//! Formats CLUSTER NODES and nodes.conf. See [`nodes_conf`](super::nodes_conf) for the grammar.

use super::nodes::{Node, NodeIx};
use super::now::Now;
use super::slots::Run;
use super::view::View;
use coreslot_contract::topology::{Direction, NodeFlags, Transport};
use coreslot_slot::Slot;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The flags that have a name, in the order they are written.
pub(super) const FLAG_NAMES: [(NodeFlags, &str); 10] = [
    (NodeFlags::MYSELF, "myself"),
    (NodeFlags::PRIMARY, "master"),
    (NodeFlags::REPLICA, "slave"),
    (NodeFlags::PFAIL, "fail?"),
    (NodeFlags::FAIL, "fail"),
    (NodeFlags::HANDSHAKE, "handshake"),
    (NodeFlags::NO_ADDRESS, "noaddr"),
    (NodeFlags::NO_FAILOVER, "nofailover"),
    // Earlier releases reject a file with this flag. They would skip a variable, and take their primary for a majority.
    (NodeFlags::GROUP, "group"),
    (NodeFlags::WITNESS, "witness"),
];

/// Marks the voters of a group for clients. nodes.conf has them in a variable.
pub(super) const VOTER: &str = "voter";

pub struct Describer<'c> {
    view: &'c View,
    /// Slot ranges, sorted by owner and then by slot.
    runs: Vec<Run>,
    /// The transport of the requesting client, which selects the addresses to report. `None` selects the nodes.conf format, which
    /// omits nodes that are still in a handshake. That format also keeps listing a slot as importing after a key-by-key import,
    /// for as long as the source or its replicas may still claim the slot (`Phase::Arrived`).
    client: Option<Transport>,
}

/// Bytes preallocated per line.
const TYPICAL_LINE_BYTES: usize = 160;

impl<'c> Describer<'c> {
    pub fn new(view: &'c View, client: Option<Transport>) -> Self {
        let mut runs = view.slots.runs().to_vec();
        runs.sort_by_key(|run| run.owner);
        Describer { view, runs, client }
    }

    pub fn all(&self) -> String {
        let mut text = String::with_capacity(TYPICAL_LINE_BYTES * self.view.nodes.len());
        for (ix, _) in self.view.nodes.iter().filter(|(_, node)| self.client.is_some() || !node.is_in_handshake()) {
            self.write_line(&mut text, ix);
            text.push('\n');
        }
        text
    }

    /// Formats one node, without a newline.
    pub fn write_line(&self, line: &mut String, ix: NodeIx) {
        let node = &self.view.nodes[ix];
        *line += node.id.as_str();
        let (ip, port) = match self.client {
            Some(Transport { tls, ipv6 }) => (node.client_ip(ipv6), node.client_port(tls, self.view.options())),
            None => (node.ip.as_str().into(), node.port),
        };
        write_to(line, format_args!(" {ip}:{port}@{}", node.bus_port));
        if !node.hostname.is_empty() {
            *line += ",";
            *line += &node.hostname;
        }
        *line += " ";
        write_flags(line, node.flags());
        if self.client.is_some() && self.view.is_group() && self.view.is_voter(ix) {
            write_to(line, format_args!(",{VOTER}"));
        }
        *line += " ";
        *line += node.replicaof().map_or("-", |primary| self.view.nodes[primary].id.as_str());
        let unix_ms = |moment: Option<Now>| moment.map_or(0, |moment| moment.unix_ms);
        let (ping, pong) = (unix_ms(node.waiting_since()), unix_ms(node.pong_received));
        let link = if node.link.is_some() || node.is_myself() { "connected" } else { "disconnected" };
        write_to(line, format_args!(" {ping} {pong} {} {link}", self.view.nodes.effective_epoch(node)));
        self.write_slots(line, ix, node);
    }

    fn write_slots(&self, line: &mut String, ix: NodeIx, node: &Node) {
        let first = self.runs.partition_point(|run| run.owner < ix);
        for run in self.runs[first..].iter().take_while(|run| run.owner == ix) {
            match (run.start.number(), run.end.number()) {
                (start, end) if start == end => write_to(line, format_args!(" {start}")),
                (start, end) => write_to(line, format_args!(" {start}-{end}")),
            }
        }
        if node.is_myself() {
            for (slot, (arrow, other)) in self.open_slots() {
                write_to(line, format_args!(" [{}-{arrow}-{}]", slot.number(), self.view.nodes[other].id));
            }
        }
    }

    /// Returns the direction marker and the peer of each migrating or importing slot. A slot in both states is reported as
    /// migrating, as in Redis.
    fn open_slots(&self) -> BTreeMap<Slot, (char, NodeIx)> {
        let importing = self.view.slots.all_open(Direction::Importing).map(|(slot, other)| (slot, ('<', other)));
        let migrating = self.view.slots.all_open(Direction::Migrating).map(|(slot, other)| (slot, ('>', other)));
        let arrived = self
            .view
            .slots
            .per_key_arrivals()
            .filter(|_| self.client.is_none())
            .map(|(slot, other)| (slot, ('<', other)));
        arrived.chain(importing).chain(migrating).collect()
    }
}

fn write_flags(line: &mut String, flags: NodeFlags) {
    let start = line.len();
    for (_, name) in FLAG_NAMES.iter().filter(|(flag, _)| flags.any(*flag)) {
        if line.len() > start {
            line.push(',');
        }
        line.push_str(name);
    }
    if line.len() == start {
        line.push_str("noflags");
    }
}

fn write_to(line: &mut String, text: std::fmt::Arguments<'_>) {
    line.write_fmt(text).expect("writing to a string does not fail");
}
