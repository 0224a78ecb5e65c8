//! Cross-core payloads for pub/sub, MONITOR and CLIENT TRACKING.

use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_contract::publications::{Publications, Published};
use coreslot_storage::origin::Origin;
use std::sync::Arc;

/// The number of counters that the cores share for fences, including padding.
pub(crate) const FENCE_COUNTS: usize = 48;

/// Invalidations for one core's clients.
#[derive(Default)]
pub struct Invalidation {
    /// Each entry holds a changed key, a client that read the key, and whether that client made the change itself.
    pub(crate) reads: Vec<(Arc<[u8]>, ClientRef, bool)>,
    /// Changed keys for clients in broadcast mode.
    pub(crate) broadcast: Arc<[ChangedKey]>,
    /// Whether all keys are invalidated.
    pub(crate) all: bool,
}

/// A changed key and the client that changed it.
pub(crate) type ChangedKey = (Arc<[u8]>, Option<Origin>);

/// One line of MONITOR output.
#[derive(Clone, Debug)]
pub struct Line {
    /// Unix time in microseconds.
    pub(crate) at: u64,
    /// The encoded line.
    pub(crate) text: Vec<u8>,
}

/// Identifies a [round](crate::cross_core::round).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundId {
    /// The core that sent the round.
    pub(crate) sender: u8,
    /// The number of the turn in which `sender` sent the round.
    pub(crate) turn: u64,
}

impl RoundId {
    /// Stands for the bus core, whose rounds are the windows of a stream.
    const BUS: u8 = u8::MAX;

    pub(crate) fn of_window(window: u64) -> RoundId {
        RoundId { sender: RoundId::BUS, turn: window }
    }

    /// Returns the number of the window that this round is, if any.
    #[doc(hidden)]
    pub fn window(self) -> Option<u64> {
        (self.sender == RoundId::BUS).then_some(self.turn)
    }
}

/// A command's position in the total order of rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoundPosition {
    /// The round's stamp (the mesh's sequence number). Several rounds of one core can have the same stamp if a full queue delayed
    /// them.
    pub(crate) stamp: u64,
    pub(crate) round: RoundId,
    /// The command's number within the round.
    pub(crate) order: u32,
}

/// The command that published a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Source {
    pub(crate) client: Option<Origin>,
    /// A bit set of the shards whose stores the command held.
    pub(crate) shards: u128,
    pub(crate) position: Option<RoundPosition>,
}

/// The threads that were sent pub/sub messages during a round. They delay delivery until the round ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Listeners {
    /// One bit per data core.
    pub(crate) cores: u128,
    pub(crate) bus: bool,
}

impl Listeners {
    pub(crate) fn add(&mut self, other: Listeners) {
        (self.cores, self.bus) = (self.cores | other.cores, self.bus | other.bus);
    }
}

/// Messages that were published on this node, with their sources.
#[derive(Default)]
pub struct SourcedMessages {
    messages: Publications,
    /// One entry per run of consecutive messages with the same source and receivers: the source, a bit set of the cores with
    /// subscribers, and the number of messages.
    runs: Vec<(Source, u128, usize)>,
}

impl SourcedMessages {
    pub(crate) fn push(&mut self, source: Source, cores: u128, message: Published<'_>) {
        self.messages.push(message);
        match self.runs.last_mut() {
            Some((last, last_cores, count)) if (*last, *last_cores) == (source, cores) => *count += 1,
            _ => self.runs.push((source, cores, 1)),
        }
    }

    /// Returns the messages without their sources.
    pub fn messages(&self) -> &Publications {
        &self.messages
    }

    /// Consumes `self`, and returns the messages without their sources.
    pub fn into_messages(self) -> Publications {
        self.messages
    }

    /// Returns the source of each run of consecutive messages. A source may appear more than once.
    pub fn sources(&self) -> impl Iterator<Item = &Source> {
        self.runs.iter().map(|(source, ..)| source)
    }

    /// Returns the messages for `core`, or all messages if it is `None`, each with its source.
    pub fn iter(&self, core: Option<CoreId>) -> impl Iterator<Item = (&Source, Published<'_>)> {
        let all = self.runs.iter().flat_map(|run| std::iter::repeat_n(run, run.2)).zip(self.messages.iter());
        all.filter(move |(run, _)| core.is_none_or(|core| run.1 & 1 << core.0 != 0)).map(|(run, one)| (&run.0, one))
    }
}
