//! The table of all known nodes, including this one.
//!
//! A [`NodeIx`] must be discarded when its node is removed, because indices are reused. Iteration order is deterministic.

mod evidence;
mod status;

use super::LinkId;
use super::attributes::Attributes;
use super::now::Now;
use super::options::{EndpointType, Options};
use super::position::Report;
use super::roster::{Roster, Stamp};
use super::wire::{Dialect, Terms};
use coreslot_base::hash::RandomState;
use coreslot_contract::topology::{NO_NODE, NodeFlags, NodeId};
use coreslot_slot::layout::Layout;
use coreslot_slot::owner::CorePorts;
pub use evidence::{Confirmed, CrashEvidence, NodeLease, Reply, SyncEvidence};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::Rng;
use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::ops::{Index, IndexMut};

/// The capacity of the table. An index has 16 bits, and the highest value means "none".
pub const MAX_NODES: usize = NO_NODE as usize;

/// A node is unresponsive once a reply is outstanding for this long.
pub const UNANSWERED_MS: u64 = 1000;

/// The validity of a failure report, in node timeouts. Source: Redis 7.0 `CLUSTER_FAIL_REPORT_VALIDITY_MULT`.
const FAILURE_REPORT_TIMEOUTS: u64 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeIx(pub(super) u16);

impl NodeIx {
    pub(super) fn index(self) -> usize {
        usize::from(self.0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("more than {MAX_NODES} nodes")]
pub struct TableFull;

/// A known node. The fields read on every tick and gossip entry occupy the first two cache lines.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub struct Node {
    flags: NodeFlags,
    pub port: u16,
    pub bus_port: u16,
    /// With `tls-cluster yes`, its plaintext client port. Otherwise, its TLS client port. 0 if it announces none.
    pub secondary_port: u16,
    /// When the outstanding ping was sent.
    pub ping_sent: Option<Now>,
    pub pong_received: Option<Now>,
    /// Sorted by reporter.
    pub failure_reports: Vec<FailureReport>,
    /// The outbound link.
    pub link: Option<Link>,
    pub data_received: Option<Now>,
    pub dialing: Dialing,
    pub inbound_link: Option<Link>,
    pub id: NodeId,
    /// The node it replicates; a replica's primary can be unknown.
    replicaof: Option<NodeIx>,
    /// Its address; empty until known.
    pub ip: String,
    /// Its announced host name; empty for none.
    pub hostname: String,
    pub lease: NodeLease,
    pub confirmed: Confirmed,
    pub core_ports: CorePorts,
    pub layout: Layout,
    /// A hash of its `availability-zone`, or 0 if unset.
    pub zone: u32,
    /// Its config epoch. For a replica, this is the highest one that it has advertised; see [`NodeTable::effective_epoch`].
    config_epoch: u64,
    /// Its current epoch when it last became a replica. Any election that it wins afterwards has a higher epoch.
    pub demoted_in: u64,
    /// The config epoch in the peer's last packet, if the peer is a primary and claimed none of the local node's slots in it.
    pub disjoint_in: Option<u64>,
    pub replication_offset: u64,
    pub report: Option<Report>,
    /// When the node was added; `None` if it was loaded from nodes.conf.
    pub created: Option<Now>,
    /// Whether it has been silent for at most the node timeout. If so, its PFAIL and FAIL flags do not affect `cluster_state`.
    pub is_within_timeout: bool,
    /// Whether its last packet had `cluster_state:fail`.
    pub reports_down: bool,
    /// Since when its packets have said that it is cut off from the majority of its group.
    pub cut_off_since: Option<Now>,
    pub crash: CrashEvidence,
    pub sync: SyncEvidence,
    /// Its last pong that could be matched to a ping.
    pub reply: Reply,
    /// When a FAIL message about it arrived. The message takes effect only if the local node's observations confirm it.
    pub fail_received: Option<Now>,
    pub failed_at: Option<Now>,
    /// When this primary lost its last replica. Only replicas track this.
    pub orphaned_since: Option<Now>,
    pub shard: ShardId,
    pub dialect: Dialect,
    pub attributes: Attributes,
    /// In a group, the port on which it answers Sentinel's protocol, or 0, and the stamp of the roster in its last packet.
    pub discovery_port: u16,
    pub roster_stamp: Option<Stamp>,
}

/// What a node has announced about its cluster shard (a primary and its replicas).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardId {
    Unknown,
    /// The node announces no shard ID: it runs Redis 7.0 or an earlier coreslot release.
    Unsupported,
    Known(NodeId),
}

/// A peer's report that a node is unreachable.
#[derive(Clone, Copy, Debug)]
pub struct FailureReport {
    pub reporter: NodeIx,
    pub at: Now,
}

impl FailureReport {
    pub fn counts(&self, now: Now, node_timeout_ms: u64) -> bool {
        now.since(self.at) <= node_timeout_ms.saturating_mul(FAILURE_REPORT_TIMEOUTS)
    }
}

/// The attempts to connect to a node, since it was last connected.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dialing {
    /// The attempt in progress and its start time.
    pub attempt: Option<(LinkId, Now)>,
    pub since: Option<Now>,
    pub last: Option<Now>,
    pub failures: u32,
    /// The number of consecutive refused connections, and the time of the first.
    pub refused: Option<(u32, Now)>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    pub id: LinkId,
    pub created: Now,
    pub pings: u64,
    /// The number of pongs received. The n-th pong answers the n-th ping, or a later one if a packet was lost.
    pub pongs: u64,
    /// Replies to pings up to this number may predate a known epoch or slot change. Later replies are *fresh*.
    pub stale_pings: u64,
    /// The ping whose pong will be stored in [`Node::reply`], as (number on this link, node-wide sequence number).
    pub tracked_ping: Option<(u64, u64)>,
    /// The version of the migration state that was last sent on this link; see `migration/replica_sync.rs`.
    pub synced_version: Option<u64>,
    /// Whether a reply on this link has announced support for batches of published messages.
    pub takes_batches: bool,
    pub stats: LinkStats,
}

/// Socket statistics for CLUSTER LINKS.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    /// Whether output is pending.
    pub writing: bool,
    /// The capacity of the send buffer, in bytes.
    pub send_buffer_allocated: u64,
    /// The length of the send buffer, in bytes.
    pub send_buffer_used: u64,
}

impl Link {
    pub fn new(id: LinkId, created: Now) -> Link {
        Link { id, created, ..Link::default() }
    }

    /// Counts a pong, and returns whether it is fresh.
    pub fn record_pong(&mut self) -> bool {
        self.pongs = self.pings.min(self.pongs + 1);
        self.pongs > self.stale_pings
    }
}

impl Node {
    pub fn new(id: NodeId, flags: NodeFlags) -> Node {
        Node {
            id,
            flags,
            ip: String::new(),
            hostname: String::new(),
            port: 0,
            bus_port: 0,
            secondary_port: 0,
            lease: NodeLease::default(),
            confirmed: Confirmed::default(),
            core_ports: CorePorts::default(),
            layout: Layout::default(),
            zone: 0,
            replicaof: None,
            config_epoch: 0,
            created: None,
            ping_sent: None,
            pong_received: None,
            data_received: None,
            demoted_in: 0,
            disjoint_in: None,
            is_within_timeout: false,
            reports_down: false,
            cut_off_since: None,
            crash: CrashEvidence::default(),
            sync: SyncEvidence::default(),
            reply: Reply::default(),
            fail_received: None,
            failed_at: None,
            orphaned_since: None,
            replication_offset: 0,
            report: None,
            failure_reports: Vec::new(),
            dialing: Dialing::default(),
            link: None,
            inbound_link: None,
            shard: ShardId::Unknown,
            dialect: Dialect::default(),
            attributes: Attributes::default(),
            discovery_port: 0,
            roster_stamp: None,
        }
    }

    /// Returns the node's port for TLS or plaintext clients. Falls back to the main port if there is no secondary port.
    pub fn port_for(&self, tls: bool, options: &Options) -> u16 {
        if tls != options.tls_cluster && self.secondary_port != 0 { self.secondary_port } else { self.port }
    }

    /// Raises the config epoch. Returns whether it changed.
    pub fn learn_epoch(&mut self, epoch: u64) -> bool {
        let is_newer = epoch > self.config_epoch;
        if is_newer {
            self.config_epoch = epoch;
            self.mark_pings_stale();
        }
        is_newer
    }

    /// Marks the replies to all outstanding pings as stale.
    pub fn mark_pings_stale(&mut self) {
        if let Some(link) = &mut self.link {
            link.stale_pings = link.pings;
        }
    }

    pub fn terms(&self) -> Terms {
        self.lease.terms.unwrap_or_default()
    }

    /// Returns whether it is known to be *foreign*: Redis, Valkey or an older coreslot release, none of which supports leases.
    pub fn is_foreign(&self) -> bool {
        self.data_received.is_some() && self.lease.terms.is_none()
    }

    /// Returns whether it answers polls (`failover/survey.rs`).
    pub fn takes_polls(&self) -> bool {
        self.report.is_some_and(|report| report.takes_polls) && !self.is_foreign()
    }

    /// Returns whether it is known to run Redis, Valkey or a release before 0.5.
    pub fn is_legacy(&self) -> bool {
        self.is_foreign() || self.reply.ping > 0 && !self.takes_polls()
    }

    /// Returns whether it is connected, and no reply is late.
    pub fn is_answering(&self, now: Now) -> bool {
        self.link.is_some() && self.silence_ms(now) <= UNANSWERED_MS
    }

    pub fn is_primary(&self) -> bool {
        self.flags.any(NodeFlags::PRIMARY)
    }

    pub fn is_replica(&self) -> bool {
        self.flags.any(NodeFlags::REPLICA)
    }

    pub fn has_failed(&self) -> bool {
        self.flags.any(NodeFlags::FAIL)
    }

    /// Returns whether the node has no outbound link, and either a connection attempt has failed or its address is unknown.
    pub fn is_unreachable(&self) -> bool {
        self.link.is_none() && (self.dialing.failures > 0 || self.has_no_address())
    }

    pub fn is_suspected(&self) -> bool {
        self.flags.any(NodeFlags::PFAIL)
    }

    /// Returns whether it is suspected or failed, and has been silent for the node timeout.
    pub fn has_timed_out(&self) -> bool {
        (self.is_suspected() || self.has_failed()) && !self.is_within_timeout
    }

    /// Returns how long it has been silent with a reply outstanding, or cut off.
    pub fn silence_ms(&self, now: Now) -> u64 {
        let unanswered = self.ping_sent.or(self.dialing.since).map_or(0, |since| now.since(since));
        let silence = self.data_received.map_or(unanswered, |at| now.since(at).min(unanswered));
        self.cut_off_since.map_or(silence, |since| silence.max(now.since(since)))
    }

    /// Returns whether its packets are no sign of life, because it cannot reach a majority (`gossip/failure.rs`).
    pub fn is_cut_off(&self) -> bool {
        self.cut_off_since.is_some()
    }

    /// Returns whether this replica is included when candidates are ranked.
    pub fn is_electable(&self) -> bool {
        !self.flags.any(NodeFlags::NO_FAILOVER) && !self.has_failed()
    }

    pub fn is_in_handshake(&self) -> bool {
        self.flags.any(NodeFlags::HANDSHAKE)
    }

    pub fn has_no_address(&self) -> bool {
        self.flags.any(NodeFlags::NO_ADDRESS)
    }

    pub fn is_myself(&self) -> bool {
        self.flags.any(NodeFlags::MYSELF)
    }

    /// Returns when the outstanding ping was sent or, if there is none, when the current series of failed connections began.
    pub fn waiting_since(&self) -> Option<Now> {
        self.ping_sent.or(self.dialing.since.filter(|_| self.dialing.failures > 0))
    }

    /// Returns its shard ID, or its node ID if it has announced none. By default, a shard has the ID of its first primary.
    pub fn shard_id(&self) -> NodeId {
        if let ShardId::Known(shard) = self.shard { shard } else { self.id }
    }

    /// Returns the address to report to IPv4 or IPv6 clients.
    pub fn client_ip(&self, ipv6: bool) -> Cow<'_, str> {
        let announced = match ipv6 {
            true => self.attributes.ipv6.map(|ip| ip.to_string()),
            false => self.attributes.ipv4.map(|ip| ip.to_string()),
        };
        announced.map_or(Cow::Borrowed(&self.ip), Cow::Owned)
    }

    /// Returns the port to report to TLS or plaintext clients.
    pub fn client_port(&self, tls: bool, options: &Options) -> u16 {
        match self.attributes.ports[usize::from(tls)] {
            0 => self.port_for(tls, options),
            announced => announced,
        }
    }

    pub fn endpoint(&self, preferred: EndpointType, ipv6: bool) -> Cow<'_, str> {
        match preferred {
            EndpointType::Ip => self.client_ip(ipv6),
            EndpointType::Hostname if self.hostname.is_empty() => "?".into(),
            EndpointType::Hostname => self.hostname.as_str().into(),
            EndpointType::Unknown => "".into(),
        }
    }

    pub fn count_failure_reports(&self, now: Now, node_timeout_ms: u64) -> usize {
        self.recent_failure_reports(now, node_timeout_ms).count()
    }

    pub fn recent_failure_reports(&self, now: Now, node_timeout_ms: u64) -> impl Iterator<Item = &FailureReport> {
        self.failure_reports.iter().filter(move |report| report.counts(now, node_timeout_ms))
    }
}

/// Formats the ID prefix, the name and the address, for logs.
impl std::fmt::Display for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let host = if self.hostname.is_empty() { &self.ip } else { &self.hostname };
        write!(f, "{:.8}", self.id.as_str())?;
        if let Some(name) = &self.attributes.name {
            write!(f, " ({})", name.as_str())?;
        }
        if host.is_empty() { Ok(()) } else { write!(f, " ({host}:{})", self.port) }
    }
}

#[derive(Clone, Debug, Default)]
pub struct NodeTable {
    entries: Vec<Option<Node>>,
    by_id: HashMap<NodeId, NodeIx, RandomState>,
    /// Indexes `Node::replicaof` as (primary, replica) pairs, because elections look up replicas on every packet.
    replicas: BTreeSet<(NodeIx, NodeIx)>,
}

fn replicas_in(pairs: &BTreeSet<(NodeIx, NodeIx)>, primary: NodeIx) -> impl Iterator<Item = NodeIx> {
    pairs.range((primary, NodeIx(0))..(primary, NodeIx(NO_NODE))).map(|(_, replica)| *replica)
}

impl NodeTable {
    /// Adds `node`, whose ID must be unique.
    pub fn insert(&mut self, node: Node) -> Result<NodeIx, TableFull> {
        assert!(!self.by_id.contains_key(&node.id), "duplicate node ID");
        debug_assert!(node.replicaof.is_none(), "a new node has no primary");
        let end = self.entries.len();
        let index = if self.len() == end { end } else { self.entries.iter().position(Option::is_none).unwrap_or(end) };
        if index == MAX_NODES {
            return Err(TableFull);
        }
        self.entries.resize_with(self.entries.len().max(index + 1), || None);
        let ix = NodeIx(index as u16);
        self.by_id.insert(node.id, ix);
        self.entries[index] = Some(node);
        Ok(ix)
    }

    /// Removes a node and other nodes' references to it.
    pub fn remove(&mut self, ix: NodeIx) -> Option<Node> {
        let node = self.entries[ix.index()].take()?;
        self.by_id.remove(&node.id);
        self.replicas.retain(|(primary, replica)| *primary != ix && *replica != ix);
        for other in self.entries.iter_mut().flatten() {
            other.failure_reports.retain(|report| report.reporter != ix);
            if other.replicaof == Some(ix) {
                other.replicaof = None;
            }
        }
        Some(node)
    }

    /// Sets or clears the primary of `replica`. Returns the previous one.
    pub fn set_replicaof(&mut self, replica: NodeIx, primary: Option<NodeIx>) -> Option<NodeIx> {
        debug_assert!(primary.is_none_or(|ix| ix != replica && self.get(ix).is_some()), "invalid primary");
        let previous = std::mem::replace(&mut self[replica].replicaof, primary);
        if let Some(previous) = previous {
            self.replicas.remove(&(previous, replica));
        }
        self.replicas.extend(primary.map(|primary| (primary, replica)));
        previous
    }

    pub fn has_replicas(&self) -> bool {
        !self.replicas.is_empty()
    }

    pub fn rename(&mut self, ix: NodeIx, id: NodeId) {
        assert!(!self.by_id.contains_key(&id), "duplicate node ID");
        let old = std::mem::replace(&mut self[ix].id, id);
        self.by_id.remove(&old);
        self.by_id.insert(id, ix);
    }

    pub fn find(&self, id: NodeId) -> Option<NodeIx> {
        self.by_id.get(&id).copied()
    }

    pub fn listed<'a>(&'a self, roster: &'a Roster) -> impl Iterator<Item = NodeIx> + 'a {
        roster.ids().iter().map(|id| self.find(*id).expect("a voter is never forgotten"))
    }

    pub fn get(&self, ix: NodeIx) -> Option<&Node> {
        self.entries.get(ix.index())?.as_ref()
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns an exclusive upper bound for indices.
    pub fn index_bound(&self) -> usize {
        self.entries.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeIx, &Node)> {
        let indexed = self.entries.iter().enumerate();
        indexed.filter_map(|(index, node)| Some((NodeIx(index as u16), node.as_ref()?)))
    }

    pub fn replicas_of(&self, primary: NodeIx) -> impl Iterator<Item = (NodeIx, &Node)> {
        replicas_in(&self.replicas, primary).map(|ix| (ix, &self[ix]))
    }

    pub fn replicas_mut(&mut self, primary: NodeIx) -> impl Iterator<Item = &mut Node> {
        let (mut entries, mut next) = (self.entries.iter_mut(), 0);
        replicas_in(&self.replicas, primary).filter_map(move |ix| {
            let skipped = ix.index() - next;
            next = ix.index() + 1;
            entries.nth(skipped)?.as_mut()
        })
    }

    /// Returns the config epoch of `node`, or of its primary if it is a replica.
    pub fn effective_epoch(&self, node: &Node) -> u64 {
        match node.replicaof {
            Some(primary) if node.is_replica() => self[primary].config_epoch,
            _ => node.config_epoch,
        }
    }
}

impl Index<NodeIx> for NodeTable {
    type Output = Node;

    fn index(&self, ix: NodeIx) -> &Node {
        self.entries[ix.index()].as_ref().expect("an index is cleared everywhere when its node is removed")
    }
}

impl IndexMut<NodeIx> for NodeTable {
    fn index_mut(&mut self, ix: NodeIx) -> &mut Node {
        self.entries[ix.index()].as_mut().expect("an index is cleared everywhere when its node is removed")
    }
}

/// Generates a node ID of 40 hexadecimal digits.
pub fn random_id(random: &mut Xoshiro256PlusPlus) -> NodeId {
    let digits: [u8; NodeId::LENGTH] = std::array::from_fn(|_| b"0123456789abcdef"[(random.next_u64() >> 60) as usize]);
    NodeId::parse(&digits).expect("hexadecimal digits make an id")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_xoshiro::rand_core::SeedableRng;

    fn node(letter: u8) -> Node {
        Node::new(NodeId::parse(&[letter; 40]).unwrap(), NodeFlags::PRIMARY)
    }

    fn at(mono_ms: u64) -> Now {
        Now { unix_ms: 0, mono_ms }
    }

    #[test]
    fn a_removed_node_is_forgotten_by_all_others() {
        let mut table = NodeTable::default();
        let (a, b) = (table.insert(node(b'a')).unwrap(), table.insert(node(b'b')).unwrap());
        table.set_replicaof(a, Some(b));
        table[a].failure_reports.push(FailureReport { reporter: b, at: at(0) });
        table.remove(b);
        assert_eq!(table.len(), 1);
        assert_eq!((table[a].replicaof, table.replicas_of(b).count()), (None, 0));
        assert_eq!(table[a].count_failure_reports(at(0), 1000), 0);
        assert_eq!(table.insert(node(b'c')), Ok(b), "the index is reused");
    }

    #[test]
    fn renamed_node_is_found_only_by_new_id() {
        let mut table = NodeTable::default();
        let a = table.insert(node(b'a')).unwrap();
        table.rename(a, node(b'b').id);
        assert_eq!(table.find(node(b'a').id), None);
        assert_eq!(table.find(node(b'b').id), Some(a));
    }

    #[test]
    fn failure_reports_expire_after_two_node_timeouts() {
        let mut failing = node(b'a');
        failing.failure_reports.push(FailureReport { reporter: NodeIx(1), at: at(1000) });
        failing.failure_reports.push(FailureReport { reporter: NodeIx(2), at: at(2000) });
        assert_eq!(failing.count_failure_reports(at(3000), 1000), 2);
        assert_eq!(failing.count_failure_reports(at(3001), 1000), 1);
    }

    #[test]
    fn pong_is_fresh_only_if_ping_follows_epoch_change() {
        let mut node = node(b'a');
        node.link = Some(Link::new(LinkId(1), at(0)));
        fn link(node: &mut Node) -> &mut Link {
            node.link.as_mut().unwrap()
        }
        link(&mut node).pings = 2;
        assert!(link(&mut node).record_pong(), "the epoch is unchanged since the link opened");
        assert!(node.learn_epoch(7) && !node.learn_epoch(7));
        link(&mut node).pings += 1;
        assert!(!link(&mut node).record_pong(), "the ping predates the epoch change");
        assert!(link(&mut node).record_pong());
        // The epoch changes while a ping is in flight, and its pong is lost.
        link(&mut node).pings += 1;
        node.learn_epoch(8);
        link(&mut node).pings += 2;
        assert!(!link(&mut node).record_pong(), "this could answer the stale ping");
        assert!(link(&mut node).record_pong(), "a later pong is fresh again");
        node.link = Some(Link { pings: 1, ..Link::new(LinkId(2), at(0)) });
        assert!(link(&mut node).record_pong(), "every pong on a new link is fresh");
    }

    #[test]
    fn node_ids_are_deterministic_per_seed() {
        let ids = |seed| {
            let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
            [random_id(&mut random), random_id(&mut random)]
        };
        assert_eq!(ids(1), ids(1));
        assert_ne!(ids(1)[0], ids(1)[1]);
        assert_ne!(ids(1)[0], ids(2)[0]);
    }
}
