//! Cluster bus packets: protocol version 1, binary-compatible with Redis 7.0's `clusterMsg`.

pub mod codec;
mod extensions;
pub(crate) mod member;
mod note;
pub(crate) mod poll;

use super::options::MAX_IP_LENGTH;
use super::stats::MessageKind;
use arrayvec::ArrayString;
use coreslot_contract::publications::Publications;
use coreslot_contract::topology::{Direction, NodeFlags, NodeId};
use coreslot_slot::Slot;
use coreslot_slot::owner::CorePorts;
pub use extensions::{Dialect, Extensions};

/// A slot bitmap: bit `n % 8` of byte `n / 8` is slot `n`.
pub type SlotBits = [u8; 2048];

/// Returns whether the sender supports the extension types of [`Dialect::Valkey`], given these fields of its header.
pub fn has_valkey_types(flags: NodeFlags, extras: Option<Extras>) -> bool {
    flags.any(NodeFlags::LIGHT_HEADERS) || extras.is_some()
}

/// One packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The sender's state.
    pub header: Header,
    /// The payload.
    pub body: Body,
}

/// The sender's state, included in every packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Its node ID.
    pub sender: NodeId,
    /// Its flags.
    pub flags: NodeFlags,
    /// Its port for clients.
    pub port: u16,
    /// The `pport` field: its plaintext client port if the bus uses TLS, otherwise its TLS client port. May be 0; see
    /// `gossip/ports.rs`.
    pub secondary_port: u16,
    /// Its bus port.
    pub bus_port: u16,
    /// Its announced address. If empty, the connection's remote address applies.
    pub ip: String,
    /// The greatest epoch it knows.
    pub current_epoch: u64,
    /// Its config epoch. A replica sends its primary's config epoch.
    pub config_epoch: u64,
    /// Its replication offset.
    pub offset: u64,
    /// Its slots. A replica sends its primary's slots.
    pub slots: Box<SlotBits>,
    /// The node it replicates.
    pub replicaof: Option<NodeId>,
    /// Whether its `cluster_state` is `fail`.
    pub down: bool,
    /// The packet's flags (`mflags` in Redis).
    pub message_flags: MessageFlags,
    /// Additional fields that only coreslot nodes send.
    pub extras: Option<Extras>,
}

impl Header {
    /// Returns [`Extras::stamp`], or 0 if the header has no extras.
    pub fn stamp(&self) -> u64 {
        self.extras.map_or(0, |extras| extras.stamp)
    }

    /// Returns the sender's secondary client port: from `extras` if it is set there, otherwise from `secondary_port`. Returns 0
    /// if neither has it.
    pub fn announced_secondary_port(&self) -> u16 {
        self.extras.map(|extras| extras.secondary_port).filter(|port| *port != 0).unwrap_or(self.secondary_port)
    }
}

/// coreslot's header fields, stored in bytes that Redis and Valkey ignore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// The sender's secondary client port, which is set here even if the `pport` field is 0. Earlier releases send 0.
    pub secondary_port: u16,
    /// The ports of the sender's data cores.
    pub core_ports: CorePorts,
    /// A hash of the sender's `availability-zone`, or 0 if unset.
    pub zone: u32,
    /// The sender's lease and election state.
    pub terms: Terms,
    /// A value for the reply to echo: the timestamp of a lease request, the version number of the migration state in a
    /// [`Body::OpenSlots`] packet, or 0. Other pongs and vote requests use it to describe the sender's offset.
    pub stamp: u64,
}

/// A node's state for leases (`lease.rs`) and elections (`failover/eligibility.rs`). A *lease* is a period during which a
/// quorum of primaries has promised not to replace a primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// The duration of the node's leases.
    pub lease_ms: u32,
    /// Whether the node's cluster shard (a primary and its replicas) has used `ack-policy` or `read-policy`.
    pub is_strict: bool,
    /// Whether the node stops serving when its lease expires. If so, peers may suspect it after the lease time instead of the
    /// node timeout.
    pub lapses: bool,
    /// Whether the replica has its primary's data and is eligible for election.
    pub is_eligible: bool,
    /// Whether the replica has marked its primary FAIL. Its acknowledgements then cannot confirm writes under `ack-policy`.
    pub is_fenced: bool,
    /// Whether the replica has verified that no other replica of its primary has a higher offset.
    pub is_freshest: bool,
    /// Whether the replica has requested votes, and has not abandoned that election attempt.
    pub is_candidate: bool,
    /// Whether the node is protecting newly imported slots against stale claims (`migration/arrivals.rs`).
    pub has_arrivals: bool,
    /// Whether the node replies to [`Body::OpenSlots`] with a confirmation. Older releases do not.
    pub confirms: bool,
    /// Whether the replica has replicated from its current primary, which makes their offsets comparable.
    pub has_stream: bool,
    /// Whether the node considers zones and machines in replica migration. Older releases do not.
    pub spreads_replicas: bool,
    /// Whether the node reports the core ports of its peers by their announced layouts. Older releases do not.
    pub reads_layouts: bool,
}

/// The flags of a packet (`mflags` in Redis).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageFlags {
    /// The sender's clients are paused for a manual failover (mask 1).
    pub paused: bool,
    /// Asks the receiver to vote even though the sender's primary has not failed (mask 2).
    pub force_ack: bool,
    /// The sender understands ping extensions (mask 4).
    pub extensions: bool,
    /// The sender understands [`Body::PublishBatch`]: bit 0 of `mflags[2]`, valid only together with [`Extras`].
    pub batches: bool,
}

/// The payload of a packet. coreslot's own messages are *module packets*: they use the packet type that Redis has for modules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// PING, PONG and MEET.
    Gossip {
        /// The packet type.
        kind: GossipKind,
        /// The sender's view of other nodes.
        entries: Vec<GossipEntry>,
        /// Optional data.
        extensions: Box<Extensions>,
    },
    /// The given node has failed.
    Fail(NodeId),
    /// PUBLISH or SPUBLISH.
    Publish {
        /// True for SPUBLISH.
        sharded: bool,
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
    },
    /// A batch of pub/sub messages, for a peer that sets [`MessageFlags::batches`]. A module packet.
    PublishBatch(Publications),
    /// A replica asks for votes.
    AuthRequest,
    /// A vote.
    AuthAck,
    /// Corrects the receiver's stale view of a node's slots.
    Update {
        /// The configuration epoch of the claim.
        config_epoch: u64,
        /// The owner.
        node: NodeId,
        /// The slots.
        slots: Box<SlotBits>,
    },
    /// A replica asks its primary to pause for a manual failover.
    ManualFailoverStart,
    /// A primary's migration state, for its replicas. A module packet, which Redis ignores.
    OpenSlots(OpenSlots),
    /// A replica's confirmation of `OpenSlots`. A module packet.
    OpenSlotsKnown,
    /// A restarted primary asks a replica with more data to take over. A module packet.
    TakeOver,
    /// A primary that is shutting down asks its replica to start a manual failover. A module packet.
    StepDown,
    /// Asks whether the receiver is still connected to the given node (`gossip/crash.rs`). A module packet.
    ContactRequest(NodeId),
    /// The reply to `ContactRequest`.
    ContactReply(NodeId, Contact),
}

/// The state of one node's connections with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// At least one connection is open.
    Connected = 0,
    /// No connection is open, and the peer closed one with a FIN.
    Closed = 1,
    /// No connection is open, and no FIN was received.
    Lost = 2,
}

/// A primary's current and intended migrations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenSlots {
    /// Key-by-key migrations.
    pub per_key: Vec<OpenSlot>,
    /// The target node of an atomic slot migration, and the slots that the primary has offered to hand over to it.
    pub offer: Option<(NodeId, Box<SlotBits>)>,
}

/// A migrating or importing slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSlot {
    /// The slot.
    pub slot: Slot,
    /// The direction of the migration.
    pub direction: Direction,
    /// The migration peer.
    pub other: NodeId,
}

/// An IP address. Stored inline to avoid allocations, because one packet can have hundreds of gossip entries.
pub type Ip = ArrayString<MAX_IP_LENGTH>;

/// The three packets that carry gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipKind {
    /// Asks for a pong.
    Ping,
    /// Replies to a ping or meet, or announces a change.
    Pong,
    /// A ping that adds the sender to the cluster.
    Meet,
}

/// The sender's view of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipEntry {
    /// Its node ID.
    pub id: NodeId,
    /// The time of the outstanding ping in Unix seconds, or 0.
    pub ping_sent: u32,
    /// The time of the last pong in Unix seconds.
    pub pong_received: u32,
    /// Its address.
    pub ip: Ip,
    /// Its port for clients.
    pub port: u16,
    /// Its bus port.
    pub bus_port: u16,
    /// Its flags in the sender's node table.
    pub flags: NodeFlags,
    /// Its secondary client port; see [`Header::secondary_port`].
    pub secondary_port: u16,
}

impl Packet {
    /// Returns the packet with this [`Extras::stamp`].
    #[must_use]
    pub fn stamped(mut self, stamp: u64) -> Packet {
        self.header.extras.iter_mut().for_each(|extras| extras.stamp = stamp);
        self
    }
}

impl Body {
    /// Calls `count` with the message kind. For a `PublishBatch`, calls it once for each message in the batch.
    pub fn count(&self, mut count: impl FnMut(MessageKind)) {
        let (Body::PublishBatch(batch), None) = (self, self.note()) else { return count(self.kind()) };
        batch.iter().for_each(|one| count(if one.sharded { MessageKind::PublishShard } else { MessageKind::Publish }));
    }

    /// Returns the message kind on the wire.
    pub fn kind(&self) -> MessageKind {
        match self {
            Body::Gossip { kind: GossipKind::Ping, .. } => MessageKind::Ping,
            Body::Gossip { kind: GossipKind::Pong, .. } => MessageKind::Pong,
            Body::Gossip { kind: GossipKind::Meet, .. } => MessageKind::Meet,
            Body::Fail(_) => MessageKind::Fail,
            Body::Publish { sharded: false, .. } => MessageKind::Publish,
            Body::Publish { sharded: true, .. } => MessageKind::PublishShard,
            Body::AuthRequest => MessageKind::FailoverAuthRequest,
            Body::AuthAck => MessageKind::FailoverAuthAck,
            Body::Update { .. } => MessageKind::Update,
            Body::ManualFailoverStart => MessageKind::ManualFailoverStart,
            Body::OpenSlots(_)
            | Body::OpenSlotsKnown
            | Body::TakeOver
            | Body::StepDown
            | Body::PublishBatch(_)
            | Body::ContactRequest(_)
            | Body::ContactReply(..) => MessageKind::Module,
        }
    }
}
