//! The cluster as the data plane sees it: an immutable snapshot, shared as an `Arc`.
//!
//! The control plane (`cluster`) builds a new snapshot whenever routing information changes, and the bus core sends it to every
//! data core. A data core needs only its own copy to decide whether a command runs locally, hops to another core, or gets MOVED,
//! ASK or CLUSTERDOWN.
//!
//! Invariants: every node index stored here is either [`NO_NODE`] or valid in `nodes`; `nodes[me]` is this node;
//! `migrating` and `importing` are sorted by slot.

use coreslot_base::limits::SLOTS;
use coreslot_slot::Slot;
use coreslot_slot::layout::Layout;
use coreslot_slot::owner::CorePorts;
use coreslot_slot::set::SlotSet;
use std::fmt;

/// The node index that means "no node".
pub const NO_NODE: u16 = u16::MAX;

/// The direction of a slot migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// The slot is moving away from this node.
    Migrating,
    /// The slot is moving to this node.
    Importing,
}

/// A node ID: 40 characters of `0-9a-z`. Redis generates only hexadecimal IDs, but accepts all of these characters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId([u8; NodeId::LENGTH]);

impl NodeId {
    /// The length of a node ID. Source: the cluster specification.
    pub const LENGTH: usize = 40;

    /// Parses a node ID. Returns `None` unless `text` is 40 characters of `0-9a-z`.
    pub fn parse(text: &[u8]) -> Option<NodeId> {
        let bytes: [u8; NodeId::LENGTH] = text.try_into().ok()?;
        bytes.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'z')).then_some(NodeId(bytes))
    }

    /// Returns the ID as bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the ID as a string.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({})", self.as_str())
    }
}

/// A node's flags. The bit values match the cluster bus protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeFlags(pub u16);

impl NodeFlags {
    /// The node is a primary.
    pub const PRIMARY: NodeFlags = NodeFlags(1);
    /// The node is a replica.
    pub const REPLICA: NodeFlags = NodeFlags(2);
    /// The node is suspected to be down, but no majority has confirmed the failure.
    pub const PFAIL: NodeFlags = NodeFlags(4);
    /// A majority agreed that the node is down.
    pub const FAIL: NodeFlags = NodeFlags(8);
    /// The node is the local node.
    pub const MYSELF: NodeFlags = NodeFlags(16);
    /// The node has not answered its first ping, so its ID is still a placeholder.
    pub const HANDSHAKE: NodeFlags = NodeFlags(32);
    /// The node's address is not known.
    pub const NO_ADDRESS: NodeFlags = NodeFlags(64);
    /// The node is to be sent a MEET.
    pub const MEET: NodeFlags = NodeFlags(128);
    /// Replicas of other primaries may migrate to this primary.
    pub const MIGRATE_TO: NodeFlags = NodeFlags(256);
    /// The replica does not attempt automatic failover.
    pub const NO_FAILOVER: NodeFlags = NodeFlags(512);
    /// The node accepts short packet headers. Only Valkey 8 and later set this.
    pub const LIGHT_HEADERS: NodeFlags = NodeFlags(2048);
    /// The replica has marked its primary FAIL. Only Valkey 9.1 and later set this.
    pub const PRIMARY_FAILED: NodeFlags = NodeFlags(8192);

    /// The local node is in group mode. It is not a flag of the bus protocol, and neither is the next.
    #[doc(hidden)]
    pub const GROUP: NodeFlags = NodeFlags(1 << 14);
    /// The node is a group's witness, which has no data.
    #[doc(hidden)]
    pub const WITNESS: NodeFlags = NodeFlags(1 << 15);

    /// Returns whether any of `other`'s flags is set.
    pub fn any(self, other: NodeFlags) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the union of `self` and `other`.
    pub const fn with(self, other: NodeFlags) -> NodeFlags {
        NodeFlags(self.0 | other.0)
    }

    /// Returns `self` with the flags in `other` cleared.
    pub const fn without(self, other: NodeFlags) -> NodeFlags {
        NodeFlags(self.0 & !other.0)
    }
}

/// Why data commands are refused with CLUSTERDOWN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DownReason {
    /// A newly started primary waits for configuration updates before it accepts writes.
    Starting,
    /// A slot has no owner, or its owner has failed, and full coverage is required.
    SlotsUncovered,
    /// Fewer than a majority of the primaries with slots are reachable.
    Minority,
    /// A primary that has rejoined the majority waits for configuration updates before it accepts writes.
    Rejoining,
}

/// The properties of a client's connection that determine which node addresses are reported to the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Transport {
    /// Whether it uses TLS.
    pub tls: bool,
    /// Whether it uses IPv6.
    pub ipv6: bool,
}

/// One node of the cluster, as far as routing is concerned.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The node ID.
    pub id: NodeId,
    /// Its address; empty when not known.
    pub ip: Box<str>,
    /// Its announced host name; empty for none.
    pub hostname: Box<str>,
    /// Its port for clients.
    pub port: u16,
    /// Its port for the cluster bus.
    pub bus_port: u16,
    /// Its flags.
    pub flags: NodeFlags,
    /// The index of its primary in `Topology::nodes`, or [`NO_NODE`].
    pub replicaof: u16,
    /// Its configuration epoch. For a replica, this is the primary's epoch.
    pub config_epoch: u64,
    /// The `host:port` that is reported to clients. `cluster-preferred-endpoint-type` selects the host. If the node has both a
    /// TLS port and a plaintext port, this uses the TLS port.
    pub endpoint: Box<str>,
    /// The endpoint for clients without TLS, if it differs from `endpoint`.
    pub plain_endpoint: Option<Box<str>>,
    /// The host for IPv6 clients, if it differs from the host in `endpoint`.
    pub ipv6_host: Option<Box<str>>,
    /// The ports of its data cores.
    pub core_ports: CorePorts,
    /// Which of them serves each slot.
    pub layout: Layout,
    /// A hash of its `availability-zone`; 0: none.
    pub zone: u32,
    /// Whether it runs Redis, Valkey or a release of coreslot without leader leases (`cluster/lease.rs`).
    pub is_foreign: bool,
}

impl NodeView {
    /// Returns whether it is a replica.
    pub fn is_replica(&self) -> bool {
        self.flags.any(NodeFlags::REPLICA)
    }

    /// Returns `slot host:port` for MOVED and ASK, consistent with CLUSTER SLOTS.
    pub fn redirection(&self, slot: Slot, Transport { tls, ipv6 }: Transport) -> String {
        let (host, port) = self.endpoint_for(tls).rsplit_once(':').unwrap_or_default();
        let host = self.ipv6_host.as_deref().filter(|_| ipv6).unwrap_or(host);
        match self.layout.range_of(self.core_ports, slot, tls).0 {
            Some(port) => format!("{} {host}:{port}", slot.number()),
            None => format!("{} {host}:{port}", slot.number()),
        }
    }

    /// Returns whether `redirection`, the `slot host:port` from a peer's MOVED or ASK, points to this node. The node's internal
    /// address (`ip` and `port`) also matches, because it is the only address that Redis peers know.
    pub fn is_target_of(&self, redirection: &str, slot: Slot, tls: bool) -> bool {
        // The peer may know an older or a newer layout.
        let (head, port) = redirection.rsplit_once(':').unwrap_or_default();
        let core = port.parse::<u16>().ok().and_then(|port| port.checked_sub(self.core_ports.bases[usize::from(tls)]));
        let is_core_port =
            self.core_ports.has_kind(tls) && core.is_some_and(|core| core < self.core_ports.cores.into());
        let matches =
            |own: String| own == redirection || is_core_port && own.rsplit_once(':').is_some_and(|it| it.0 == head);
        [false, true].into_iter().any(|ipv6| matches(self.redirection(slot, Transport { tls, ipv6 })))
            || redirection == format!("{} {}:{}", slot.number(), self.ip, self.port)
    }

    /// Returns `host:port` for a TLS or plaintext client.
    pub fn endpoint_for(&self, tls: bool) -> &str {
        self.plain_endpoint.as_deref().filter(|_| !tls).unwrap_or(&self.endpoint)
    }
}

/// An immutable snapshot of the cluster's nodes and slot ownership.
#[derive(Clone, Debug)]
pub struct Topology {
    /// This node's index in `nodes`.
    pub me: u16,
    /// Every known node.
    pub nodes: Vec<NodeView>,
    /// Each slot's owner: an index into `nodes`, or [`NO_NODE`].
    pub owners: Box<[u16; SLOTS]>,
    /// Migrating slots and their targets. The target is [`NO_NODE`] if the slot has been granted in an atomic handover, but the
    /// new owner has not yet confirmed the takeover.
    pub migrating: Vec<(Slot, u16)>,
    /// Importing slots and their sources.
    pub importing: Vec<(Slot, u16)>,
    /// Why the cluster is down; `None` when it is not.
    pub down: Option<DownReason>,
    /// The number of nodes that do not support leader leases (`cluster/lease.rs`): Redis, Valkey and older releases of
    /// coreslot.
    pub foreign_nodes: usize,
    /// The slots that this replica's primary is importing key by key. Their keys stay visible to clients, unlike the keys of an
    /// atomic import (see `hidden_slots`). `None` if there is nothing to hide, because this node is a primary or its primary
    /// cannot import atomically.
    pub visible_imports: Option<Vec<Slot>>,
    /// On a replica, the slots that the primary has newly acquired, in ascending order. Their keys may not have been replicated
    /// yet.
    pub unsynced: Vec<Slot>,
}

impl Topology {
    /// This node.
    pub fn myself(&self) -> &NodeView {
        &self.nodes[usize::from(self.me)]
    }

    /// Returns whether this node is in group mode.
    #[doc(hidden)]
    #[inline]
    pub fn is_group(&self) -> bool {
        self.node(self.me).is_some_and(|myself| myself.flags.any(NodeFlags::GROUP))
    }

    /// Returns whether data commands are served at all.
    pub fn cluster_ok(&self) -> bool {
        self.down.is_none()
    }

    /// The node that owns `slot`.
    pub fn owner(&self, slot: Slot) -> Option<&NodeView> {
        self.node(self.owners[slot.index()])
    }

    /// Returns whether this node owns `slot`.
    #[inline]
    pub fn is_mine(&self, slot: Slot) -> bool {
        self.owners[slot.index()] == self.me
    }

    /// Returns whether this node is a replica of the owner of `slot`, so that a READONLY client may read here.
    pub fn is_my_primarys(&self, slot: Slot) -> bool {
        let primary = self.myself().replicaof;
        primary != NO_NODE && self.owners[slot.index()] == primary
    }

    /// Returns the slots whose keys this replica must hide from clients, because an atomic import may have copied them only in
    /// part. These are the slots of other primaries, except for `visible_imports`. Returns `None` if `visible_imports` is
    /// `None`.
    pub fn hidden_slots(&self) -> Option<SlotSet> {
        let visible = self.visible_imports.as_ref()?;
        let mut hidden: SlotSet =
            Slot::all().filter(|slot| self.owner(*slot).is_some() && !self.is_my_primarys(*slot)).collect();
        visible.iter().for_each(|slot| _ = hidden.remove(*slot));
        Some(hidden)
    }

    /// Returns the node that `slot` is migrating to.
    #[inline]
    pub fn migrating_to(&self, slot: Slot) -> Option<&NodeView> {
        self.node(lookup(&self.migrating, slot)?)
    }

    /// Returns whether writes to `slot` are rejected because another node may already own it.
    pub fn is_held(&self, slot: Slot) -> bool {
        lookup(&self.migrating, slot) == Some(NO_NODE)
    }

    /// Returns the node that `slot` is being imported from.
    #[inline]
    pub fn importing_from(&self, slot: Slot) -> Option<&NodeView> {
        self.node(lookup(&self.importing, slot)?)
    }

    fn node(&self, index: u16) -> Option<&NodeView> {
        self.nodes.get(usize::from(index))
    }
}

/// Returns the peer of a migrating or importing slot. `open` is almost always empty, so that case is checked first.
#[inline]
fn lookup(open: &[(Slot, u16)], slot: Slot) -> Option<u16> {
    if open.is_empty() {
        return None;
    }
    let found = open.binary_search_by_key(&slot, |(slot, _)| *slot).ok()?;
    Some(open[found].1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(number: u16) -> Slot {
        Slot::new(number).unwrap()
    }

    fn node(letter: u8, endpoint: &str, replicaof: u16) -> NodeView {
        NodeView {
            id: NodeId::parse(&[letter; 40]).unwrap(),
            ip: "".into(),
            hostname: "".into(),
            port: 7000,
            bus_port: 17000,
            flags: NodeFlags::PRIMARY,
            replicaof,
            config_epoch: 0,
            endpoint: endpoint.into(),
            plain_endpoint: None,
            ipv6_host: None,
            core_ports: Default::default(),
            layout: Default::default(),
            zone: 0,
            is_foreign: false,
        }
    }

    fn two_nodes() -> Topology {
        let mut owners = Box::new([NO_NODE; SLOTS]);
        owners[..10].fill(0);
        owners[10..20].fill(1);
        Topology {
            me: 0,
            nodes: vec![node(b'a', "10.0.0.1:7000", NO_NODE), node(b'b', "10.0.0.2:7000", NO_NODE)],
            owners,
            migrating: vec![(slot(3), 1)],
            importing: vec![(slot(12), 1), (slot(14), 1)],
            down: None,
            foreign_nodes: 0,
            visible_imports: None,
            unsynced: Vec::new(),
        }
    }

    #[test]
    fn slot_owner_lookup() {
        let topology = two_nodes();
        assert!(topology.is_mine(slot(9)));
        assert!(!topology.is_mine(slot(10)));
        assert_eq!(topology.owner(slot(10)).unwrap().id, topology.nodes[1].id);
        assert!(topology.owner(slot(20)).is_none());
    }

    #[test]
    fn endpoint_depends_on_tls() {
        let mut node = node(b'a', "10.0.0.1:7000", NO_NODE);
        assert_eq!((node.endpoint_for(true), node.endpoint_for(false)), ("10.0.0.1:7000", "10.0.0.1:7000"));
        node.plain_endpoint = Some("10.0.0.1:6000".into());
        assert_eq!((node.endpoint_for(true), node.endpoint_for(false)), ("10.0.0.1:7000", "10.0.0.1:6000"));
    }

    #[test]
    fn migration_peer_lookup() {
        let topology = two_nodes();
        assert_eq!(topology.migrating_to(slot(3)).unwrap().id, topology.nodes[1].id);
        assert!(topology.migrating_to(slot(4)).is_none());
        assert!(topology.importing_from(slot(14)).is_some());
        assert!(topology.importing_from(slot(13)).is_none());
    }

    #[test]
    fn a_replica_knows_the_slots_of_its_primary() {
        let mut topology = two_nodes();
        assert!(!topology.is_my_primarys(slot(10)));
        topology.nodes[0].replicaof = 1;
        assert!(topology.is_my_primarys(slot(10)));
        assert!(!topology.is_my_primarys(slot(0)));
    }

    #[test]
    fn a_node_id_is_forty_lower_case_letters_and_digits() {
        assert!(NodeId::parse(&[b'a'; 40]).is_some());
        assert!(NodeId::parse(&[b'a'; 39]).is_none());
        assert!(NodeId::parse(&[b'A'; 40]).is_none());
    }
}
