//! The parser for nodes.conf and CLUSTER NODES.
//!
//! ```text
//! <id> <ip>:<port>@<bus port>[,<hostname>] <flags> <primary's id or -> <ping> <pong> <epoch> <link> [<slots> ...]
//! vars currentEpoch <epoch> lastVoteEpoch <epoch> [handover <id>:<ranges>] [arrived <id>:<ranges> ...] [disclaimed <ranges>]
//!      [shard <id>] [tenure <term>,<files>[,<id>...]] [strict 1] [synced <unix ms>] [vote <id>:<id>:<epoch> ...]
//!      [down <id>:<ms> ...] [voters <group>,<epoch>,<version>,<id>...]
//! ```
//!
//! Slots are `n`, `start-end`, `[n->-id]` (migrating) or `[n-<-id]` (importing). Ranges are comma-separated. Redis ignores the
//! optional variables. Files from Redis 7.0 are accepted, unless they contain duplicate nodes or slot owners.

use super::describe::{FLAG_NAMES, VOTER};
use super::options::{BUS_PORT_OFFSET, MAX_HOSTNAME_LENGTH, is_hostname, is_ip_text};
use super::roster::{Roster, VOTERS};
use super::view::ballots::{Ballots, VOTE};
use super::view::dataset::SYNCED;
use super::view::tenure::{TENURE, Tenure};
use coreslot_contract::topology::{Direction, NodeFlags, NodeId};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

/// The variable for the *handover offer*: the target and slots of an atomic migration from this node.
pub const HANDOVER: &str = "handover";
/// The variable for atomically imported slots that their source or its replicas may still claim.
pub const ARRIVED: &str = "arrived";

/// The variable for slots that their owners no longer claim.
pub const DISCLAIMED: &str = "disclaimed";

/// The variable for this node's shard ID. Redis 7.2's `shard-id` address field is not used for it, because Redis 7.0 would read
/// that field as part of the host name.
pub const SHARD: &str = "shard";

/// The variable that is set once a node of this cluster shard has replied to a client under `ack-policy` or `read-policy`.
pub const STRICT: &str = "strict";

/// The variable that is set while the core ports differ from their default layout, which all peers then understand.
pub(crate) const LAYOUT: &str = "layout";

/// The variable for a node that has been down for the node timeout, and for how long.
pub(crate) const DOWN: &str = "down";

/// The variables that [`NodesConf`] lacks, because it is public and exhaustive.
#[derive(Debug, Default)]
pub(crate) struct FailoverVariables {
    pub tenure: Option<Tenure>,
    pub synced_at: Option<u64>,
    pub ballots: Ballots,
    pub down_ms: Vec<(NodeId, u64)>,
    pub roster: Option<Roster>,
}

/// A parsed nodes.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodesConf {
    /// The nodes, in file order.
    pub nodes: Vec<NodeLine>,
    /// `currentEpoch`.
    pub current_epoch: u64,
    /// `lastVoteEpoch`.
    pub last_vote_epoch: u64,
    /// The target and slots of the handover offer.
    pub handover: Option<(NodeId, SlotSet)>,
    /// Atomically imported slots, by source.
    pub arrived: Vec<(NodeId, SlotSet)>,
    /// Slots that their owners no longer claim.
    pub disclaimed: SlotSet,
    /// This node's shard ID, unless it is the ID of the shard's primary.
    pub shard: Option<NodeId>,
    /// Whether a node of this cluster shard has replied to a client under `ack-policy` or `read-policy`.
    pub is_strict: bool,
    /// The layout of the core ports as text, if it differs from the default.
    pub layout: Option<String>,
}

/// A parsed node line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeLine {
    /// The node ID.
    pub id: NodeId,
    /// The address and ports.
    pub address: Address,
    /// Its flags.
    pub flags: NodeFlags,
    /// The node it replicates.
    pub replicaof: Option<NodeId>,
    /// Whether a ping to it was unanswered.
    pub pinged: bool,
    /// Whether it had ever answered.
    pub answered: bool,
    /// The config epoch. A replica's line has its primary's epoch.
    pub config_epoch: u64,
    /// Inclusive slot ranges.
    pub slots: Vec<(Slot, Slot)>,
    /// Migrating and importing slots, with their peers.
    pub open: Vec<(Slot, Direction, NodeId)>,
}

/// `ip:port@bus-port,hostname`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Address {
    /// The address, empty when not known.
    pub ip: String,
    /// The port for clients.
    pub port: u16,
    /// The port for the cluster bus.
    pub bus_port: u16,
    /// The host name, empty for none.
    pub hostname: String,
    /// The `tcp-port` field of Redis 7.2 and Valkey.
    tcp_port: Option<u16>,
    /// The `tls-port` field of Redis 7.2 and Valkey.
    tls_port: Option<u16>,
}

impl Address {
    /// Returns the main and the secondary client port. The main port is the TLS port if `tls_cluster` is set, and the plaintext
    /// port otherwise. With only a `tls-port` field, `port` is the plaintext port. With only a `tcp-port` field, `port` is the
    /// TLS port.
    pub fn client_ports(&self, tls_cluster: bool) -> (u16, u16) {
        if self.tcp_port.is_none() && self.tls_port.is_none() {
            return (self.port, 0);
        }
        let (plain, tls) = (self.tcp_port.unwrap_or(self.port), self.tls_port.unwrap_or(self.port));
        if tls_cluster { (tls, plain) } else { (plain, tls) }
    }
}

/// A parse error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Unrecoverable error: corrupted cluster config file: {}{problem}", .line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct Corrupt {
    /// The 1-based line number, or `None` if the error concerns the whole file.
    pub line: Option<usize>,
    /// The cause.
    pub problem: Problem,
}

/// The kinds of parse error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages document the variants")]
pub enum Problem {
    #[error("a node's line has at least 8 fields")]
    TooFewFields,
    #[error("a name and a value for each of the vars are expected")]
    OddVars,
    #[error("not a node id")]
    NodeId,
    #[error("not an address of the form ip:port@bus-port,hostname")]
    Address,
    #[error("unknown flag")]
    Flag,
    #[error("not a number")]
    Number,
    #[error("not a slot, a range of slots, or an open slot")]
    Slot,
    #[error("the node has a line already")]
    NodeTwice,
    #[error("the slot has an owner already")]
    SlotTwice,
    #[error("more than one node is myself")]
    MyselfTwice,
    #[error("no node is myself")]
    NoMyself,
    #[error("a node is its own primary")]
    OwnPrimary,
    #[error("too many nodes")]
    TooManyNodes,
}

impl Corrupt {
    /// Creates an error without a line number.
    pub fn file(problem: Problem) -> Corrupt {
        Corrupt { line: None, problem }
    }
}

impl NodesConf {
    /// Parses each line. `Cluster::load` checks consistency between lines.
    pub fn parse(text: &str) -> Result<NodesConf, Corrupt> {
        NodesConf::parse_all(text).map(|(conf, _)| conf)
    }

    pub(crate) fn parse_all(text: &str) -> Result<(NodesConf, FailoverVariables), Corrupt> {
        let mut failover = FailoverVariables::default();
        let mut conf = NodesConf::default();
        for (index, line) in text.lines().enumerate() {
            conf.parse_line(line, &mut failover).map_err(|problem| Corrupt { line: Some(index + 1), problem })?;
        }
        Ok((conf, failover))
    }

    fn parse_line(&mut self, line: &str, failover: &mut FailoverVariables) -> Result<(), Problem> {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let Some(first) = fields.first() else { return Ok(()) };
        if first.eq_ignore_ascii_case("vars") {
            return self.parse_vars(&fields[1..], failover);
        }
        let node = parse_node(&fields)?;
        if node.flags.any(NodeFlags::MYSELF) {
            let shard = fields[1].split(',').find_map(|field| node_id(field.strip_prefix("shard-id=")?).ok());
            self.shard = self.shard.or(shard);
        }
        self.nodes.push(node);
        Ok(())
    }

    fn parse_vars(&mut self, fields: &[&str], failover: &mut FailoverVariables) -> Result<(), Problem> {
        let (pairs, rest) = fields.as_chunks::<2>();
        if !rest.is_empty() {
            return Err(Problem::OddVars);
        }
        for [name, value] in pairs {
            match name.to_ascii_lowercase().as_str() {
                "currentepoch" => self.current_epoch = number(value)?,
                "lastvoteepoch" => self.last_vote_epoch = number(value)?,
                HANDOVER => self.handover = Some(parse_peer_slots(value)?),
                ARRIVED => self.arrived.push(parse_peer_slots(value)?),
                DISCLAIMED => self.disclaimed = parse_ranges(value)?,
                SHARD => self.shard = Some(node_id(value)?),
                LAYOUT => self.layout = Some(value.to_string()),
                TENURE => failover.tenure = Some(Tenure::parse(value).ok_or(Problem::OddVars)?),
                SYNCED => failover.synced_at = Some(number(value)?),
                VOTE => failover.ballots.parse(value).ok_or(Problem::OddVars)?,
                DOWN => {
                    let (id, ms) = value.split_once(':').ok_or(Problem::OddVars)?;
                    failover.down_ms.push((node_id(id)?, number(ms)?));
                }
                VOTERS => failover.roster = Some(Roster::parse(value).ok_or(Problem::OddVars)?),
                STRICT => self.is_strict = value != &"0",
                _ => log::warn!("Skipping unknown cluster config variable '{name}'"),
            }
        }
        Ok(())
    }
}

fn parse_node(fields: &[&str]) -> Result<NodeLine, Problem> {
    let [id, address, flags, primary, pinged, answered, epoch, _link, slots @ ..] = fields else {
        return Err(Problem::TooFewFields);
    };
    let mut line = NodeLine {
        id: node_id(id)?,
        address: parse_address(address).ok_or(Problem::Address)?,
        flags: parse_flags(flags)?,
        replicaof: if *primary == "-" { None } else { Some(node_id(primary)?) },
        pinged: number::<i64>(pinged)? != 0,
        answered: number::<i64>(answered)? != 0,
        config_epoch: number(epoch)?,
        slots: Vec::new(),
        open: Vec::new(),
    };
    for slots in slots {
        if slots.starts_with('[') {
            line.open.push(parse_open_slot(slots)?);
        } else {
            line.slots.push(parse_slot_range(slots)?);
        }
    }
    Ok(line)
}

/// `ip:port[@bus-port][,hostname]`. Redis before 4 wrote no bus port; Redis 7.2 and Valkey append `,name=value`
/// fields, of which only the ports are used.
fn parse_address(text: &str) -> Option<Address> {
    let mut parts = text.split(',');
    let ip_and_ports = parts.next().unwrap_or_default();
    let hostname = parts.next().unwrap_or_default();
    let (ip, ports) = ip_and_ports.rsplit_once(':')?;
    let (port, bus_port) = match ports.split_once('@') {
        Some((port, bus_port)) => (port.parse().ok()?, bus_port.parse().ok()?),
        None => (ports.parse().ok()?, BUS_PORT_OFFSET.checked_add(ports.parse().ok()?)?),
    };
    let field = |name: &str| parts.clone().find_map(|part| part.strip_prefix(name)).map(str::parse).transpose().ok();
    let (tcp_port, tls_port) = (field("tcp-port=")?, field("tls-port=")?);
    let is_valid = is_ip_text(ip) && hostname.len() <= MAX_HOSTNAME_LENGTH && is_hostname(hostname);
    is_valid.then(|| Address { ip: ip.into(), port, bus_port, hostname: hostname.into(), tcp_port, tls_port })
}

fn parse_flags(text: &str) -> Result<NodeFlags, Problem> {
    let mut flags = NodeFlags::default();
    for name in text.split(',').filter(|name| !name.eq_ignore_ascii_case("noflags") && *name != VOTER) {
        let known = FLAG_NAMES.iter().find(|(_, known)| known.eq_ignore_ascii_case(name));
        flags = flags.with(known.ok_or(Problem::Flag)?.0);
    }
    Ok(flags)
}

/// `start-end` or `slot`
fn parse_slot_range(text: &str) -> Result<(Slot, Slot), Problem> {
    let (start, end) = text.split_once('-').unwrap_or((text, text));
    let (start, end) = (slot(start)?, slot(end)?);
    if start > end { Err(Problem::Slot) } else { Ok((start, end)) }
}

/// `id:start-end,...`
fn parse_peer_slots(text: &str) -> Result<(NodeId, SlotSet), Problem> {
    let (id, ranges) = text.split_once(':').ok_or(Problem::Slot)?;
    Ok((node_id(id)?, parse_ranges(ranges)?))
}

/// `start-end,...`
fn parse_ranges(ranges: &str) -> Result<SlotSet, Problem> {
    let ranges: Vec<(Slot, Slot)> = ranges.split(',').map(parse_slot_range).collect::<Result<_, _>>()?;
    let slots = ranges.into_iter().flat_map(|(first, last)| first.number()..=last.number()).filter_map(Slot::new);
    Ok(slots.collect())
}

/// `[slot->-id]` or `[slot-<-id]`
fn parse_open_slot(text: &str) -> Result<(Slot, Direction, NodeId), Problem> {
    let inner = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).ok_or(Problem::Slot)?;
    let (number, rest) = inner.split_once('-').ok_or(Problem::Slot)?;
    let (direction, id) = match (rest.strip_prefix(">-"), rest.strip_prefix("<-")) {
        (Some(id), _) => (Direction::Migrating, id),
        (_, Some(id)) => (Direction::Importing, id),
        _ => return Err(Problem::Slot),
    };
    Ok((slot(number)?, direction, node_id(id)?))
}

fn node_id(text: &str) -> Result<NodeId, Problem> {
    NodeId::parse(text.as_bytes()).ok_or(Problem::NodeId)
}

fn slot(text: &str) -> Result<Slot, Problem> {
    text.parse().ok().and_then(Slot::new).ok_or(Problem::Slot)
}

fn number<N: std::str::FromStr>(text: &str) -> Result<N, Problem> {
    text.parse().map_err(|_| Problem::Number)
}

#[cfg(test)]
mod tests;
