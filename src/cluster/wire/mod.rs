//! The cluster bus's packets, as values. Protocol version 1 of Redis Cluster, binary-compatible with Redis 7.0
//! (`cluster.h`, `clusterMsg`): [`Packet`] is what the control plane speaks of; `codec` turns it into bytes and back.
//!
//! Invariant: a value that was decoded is well-formed: every length, count, port and name was checked.

pub mod codec;

use super::options::MAX_IP_LENGTH;
use super::stats::MessageKind;
use crate::contract::publications::Publications;
use crate::contract::topology::{Direction, NodeFlags, NodeId};
use crate::slot::Slot;
use crate::slot::owner::CorePorts;
use arrayvec::ArrayString;

/// A slot map as it travels: bit `n % 8` of byte `n / 8` is slot `n`.
pub type SlotBits = [u8; 2048];

/// One packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Packet {
    /// Who sends it, and how it sees itself.
    pub header: Header,
    /// What it says.
    pub body: Body,
}

/// What every packet says of its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Its name.
    pub sender: NodeId,
    /// Its flags.
    pub flags: NodeFlags,
    /// Its port for clients.
    pub port: u16,
    /// `pport`: its client port for the transport that the bus does not use, or 0. See `gossip/ports.rs`.
    pub secondary_port: u16,
    /// Its bus port.
    pub bus_port: u16,
    /// Its announced address; empty: the receiver goes by the connection's.
    pub ip: String,
    /// The greatest epoch it knows.
    pub current_epoch: u64,
    /// Its configuration epoch; a replica's: its primary's.
    pub config_epoch: u64,
    /// Its replication offset.
    pub offset: u64,
    /// Its slots; a replica's: its primary's.
    pub slots: Box<SlotBits>,
    /// The node it replicates.
    pub replicaof: Option<NodeId>,
    /// Whether it takes the cluster for down.
    pub down: bool,
    /// `mflags[0]`.
    pub message_flags: MessageFlags,
    /// What only nodes of this project say.
    pub extras: Option<Extras>,
}

impl Header {
    /// Returns the sender's secondary client port from whichever field carries it, or 0.
    pub fn announced_secondary_port(&self) -> u16 {
        self.extras.map(|extras| extras.secondary_port).filter(|port| *port != 0).unwrap_or(self.secondary_port)
    }
}

/// What a node of this project says in bytes of the header that Redis and Valkey leave unread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// Its secondary client port, even if `pport` omits it. Earlier releases send 0.
    pub secondary_port: u16,
    /// The ports of its data cores.
    pub core_ports: CorePorts,
    /// A hash of its `availability-zone`; 0: none.
    pub zone: u32,
    /// Its part in leases and elections.
    pub terms: Terms,
    /// What the answer is to repeat; 0: nothing. A ping asks for a lease from this time of the sender's clock, and its pong grants
    /// that. [`Body::OpenSlots`] are numbered by it.
    pub stamp: u64,
}

/// What a node says of its part in leases (`lease.rs`) and elections (`failover/eligibility.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Terms {
    /// How long its leases last.
    pub lease_ms: u32,
    /// Its shard has confirmed replies under a policy.
    pub is_strict: bool,
    /// It stops serving when its lease lapses, so it may be suspected then.
    pub lapses: bool,
    /// It has its primary's data, and may stand for election.
    pub is_heir: bool,
    /// It takes its primary for failed, and acknowledges nothing more as an heir.
    pub is_fenced: bool,
    /// It has compared its data with its fellows', and none has more.
    pub is_foremost: bool,
    /// It has asked for votes, and still counts them.
    pub is_asking: bool,
    /// It has slots that it keeps whatever their source claims.
    pub has_arrivals: bool,
    /// Whether it confirms what its primary tells of open slots. Older releases do not.
    pub confirms: bool,
}

/// `mflags` of a packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageFlags {
    /// The sender's clients are paused for a manual failover (1).
    pub paused: bool,
    /// Vote even though the primary has not failed (2).
    pub force_ack: bool,
    /// The sender understands ping extensions (4).
    pub extensions: bool,
    /// The sender understands [`Body::PublishBatch`]: bit 0 of `mflags[2]`, valid only together with [`Extras`].
    pub batches: bool,
}

/// What a packet says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// PING, PONG and MEET.
    Gossip {
        /// Which of the three.
        kind: GossipKind,
        /// What the sender knows of others.
        entries: Vec<GossipEntry>,
        /// The sender's announced host name, if it sent that extension.
        hostname: Option<String>,
    },
    /// This node has failed.
    Fail(NodeId),
    /// PUBLISH or, `sharded`, SPUBLISH.
    Publish {
        /// Whether for subscribers of shard channels.
        sharded: bool,
        /// The channel.
        channel: Vec<u8>,
        /// The message.
        message: Vec<u8>,
    },
    /// Several of those, for a peer with [`MessageFlags::batches`]. Travels as a module packet.
    PublishBatch(Publications),
    /// A replica asks for votes.
    AuthRequest,
    /// A vote.
    AuthAck,
    /// The slots of a node of which the receiver's view is old.
    Update {
        /// The configuration epoch of the claim.
        config_epoch: u64,
        /// Whose slots.
        node: NodeId,
        /// The slots.
        slots: Box<SlotBits>,
    },
    /// A replica asks its primary to pause for a manual failover.
    ManualFailoverStart,
    /// A primary tells its replicas all of its slots that are on their way. Travels as a module's packet, which Redis
    /// drops without a word.
    OpenSlots(OpenSlots),
    /// A replica confirms that. Travels in the same way.
    OpenSlotsKnown,
    /// A primary asks its replica to take its place: the replica has more of the data. Travels as
    /// [`OpenSlots`](Self::OpenSlots) does.
    TakeOver,
    /// A primary that is shutting down asks its replica to start a manual failover. Also a module packet.
    StepDown,
    /// Asks whether the receiver is still connected to this node (`gossip/crash.rs`). Also a module packet.
    ContactRequest(NodeId),
    /// The reply to that.
    ContactReply(NodeId, Contact),
}

/// The state of one node's connections with another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// At least one is open.
    Connected = 0,
    /// None is open, and the other node closed one.
    Closed = 1,
    /// None is open.
    Lost = 2,
}

/// The slots that are on their way from or to a primary, or about to be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenSlots {
    /// Those that move key by key.
    pub by_hand: Vec<OpenSlot>,
    /// Those that another node may take as a whole, and that node.
    pub offer: Option<(NodeId, Box<SlotBits>)>,
}

/// A slot that is on its way from or to a primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSlot {
    /// The slot.
    pub slot: Slot,
    /// Which way it goes.
    pub direction: Direction,
    /// The node at the other end of its way.
    pub other: NodeId,
}

/// An address in a gossip section, where there are hundreds of them: no allocation of its own.
pub type Ip = ArrayString<MAX_IP_LENGTH>;

/// The three packets that carry gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GossipKind {
    /// Asks for a pong.
    Ping,
    /// Answers, or tells of a change.
    Pong,
    /// Asks for a pong, and to be taken in.
    Meet,
}

/// What a packet tells of a third node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GossipEntry {
    /// Its name.
    pub id: NodeId,
    /// When the sender last pinged it in vain, Unix seconds; 0: not waiting.
    pub ping_sent: u32,
    /// When the sender last had a pong of it, Unix seconds.
    pub pong_received: u32,
    /// Its address.
    pub ip: Ip,
    /// Its port for clients.
    pub port: u16,
    /// Its bus port.
    pub bus_port: u16,
    /// Its flags, as the sender sees it.
    pub flags: NodeFlags,
    /// As [`Header::secondary_port`].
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
    /// Passes its kind to `count`; for a batch, that of each message.
    pub fn count(&self, mut count: impl FnMut(MessageKind)) {
        let Body::PublishBatch(batch) = self else { return count(self.kind()) };
        batch.iter().for_each(|one| count(if one.sharded { MessageKind::PublishShard } else { MessageKind::Publish }));
    }

    /// Its kind on the wire.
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
