//! Bus counters for CLUSTER INFO.

/// The kinds of bus message, by their number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum MessageKind {
    /// Requests a pong and carries gossip.
    Ping = 0,
    /// Replies to a ping or meet, or announces a change.
    Pong = 1,
    /// A ping that adds the sender to the cluster.
    Meet = 2,
    /// A node has failed.
    Fail = 3,
    /// A PUBLISH to deliver to local subscribers.
    Publish = 4,
    /// A replica asks for votes.
    FailoverAuthRequest = 5,
    /// A vote.
    FailoverAuthAck = 6,
    /// Corrects a stale slot claim.
    Update = 7,
    /// A replica asks its primary to pause for a manual failover.
    ManualFailoverStart = 8,
    /// A message defined by a module. coreslot uses this kind for its protocol extensions.
    Module = 9,
    /// An SPUBLISH within a shard.
    PublishShard = 10,
}

impl MessageKind {
    /// All kinds, indexed by their number on the wire.
    pub const ALL: [MessageKind; 11] = [
        MessageKind::Ping,
        MessageKind::Pong,
        MessageKind::Meet,
        MessageKind::Fail,
        MessageKind::Publish,
        MessageKind::FailoverAuthRequest,
        MessageKind::FailoverAuthAck,
        MessageKind::Update,
        MessageKind::ManualFailoverStart,
        MessageKind::Module,
        MessageKind::PublishShard,
    ];

    /// Returns the name used in CLUSTER INFO.
    pub fn name(self) -> &'static str {
        match self {
            MessageKind::Ping => "ping",
            MessageKind::Pong => "pong",
            MessageKind::Meet => "meet",
            MessageKind::Fail => "fail",
            MessageKind::Publish => "publish",
            MessageKind::FailoverAuthRequest => "auth-req",
            MessageKind::FailoverAuthAck => "auth-ack",
            MessageKind::Update => "update",
            MessageKind::ManualFailoverStart => "mfstart",
            MessageKind::Module => "module",
            MessageKind::PublishShard => "publishshard",
        }
    }
}

/// Counts of sent or received messages, by kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct MessageCounts([u64; MessageKind::ALL.len()]);

impl MessageCounts {
    /// Counts one message.
    pub fn count(&mut self, kind: MessageKind) {
        self.0[kind as usize] += 1;
    }

    /// Returns the sum over all kinds.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the nonzero counts.
    pub fn by_kind(&self) -> impl Iterator<Item = (MessageKind, u64)> {
        MessageKind::ALL.into_iter().map(|kind| (kind, self.0[kind as usize])).filter(|(_, count)| *count > 0)
    }
}

/// The counters of the cluster bus.
#[derive(Clone, Copy, Debug, Default)]
pub struct BusStats {
    /// Messages sent.
    pub sent: MessageCounts,
    /// Messages received.
    pub received: MessageCounts,
    /// Messages ignored as malformed, inconsistent or from unknown senders.
    pub ignored: u64,
    /// Links closed for exceeding the send buffer limit.
    pub links_over_buffer_limit: u64,
}
