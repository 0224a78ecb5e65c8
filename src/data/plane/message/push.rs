//! Cross-core payloads for pub/sub, MONITOR and CLIENT TRACKING.

use crate::subscribers::cores_in;
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_contract::publications::{Publications, Published};
use coreslot_storage::origin::Origin;
use std::ops::Range;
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
    sender: Sender,
    /// The number of the turn in which `sender` sent the round.
    pub(crate) turn: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sender {
    Core(u8),
    /// The bus core, whose rounds are the windows of a stream.
    Bus,
}

impl Default for Sender {
    fn default() -> Sender {
        Sender::Core(0)
    }
}

impl RoundId {
    pub(crate) const fn of_turn(core: CoreId, turn: u64) -> RoundId {
        RoundId { sender: Sender::Core(core.0), turn }
    }

    pub(crate) fn of_window(window: u64) -> RoundId {
        RoundId { sender: Sender::Bus, turn: window }
    }

    /// Returns the number of the window that this round is, if any.
    #[doc(hidden)]
    pub fn window(self) -> Option<u64> {
        (self.sender == Sender::Bus).then_some(self.turn)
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

/// A batch with at most this many runs needs no index.
const UNINDEXED_RUNS: usize = 2;

/// Messages that were published on this node, with their sources.
#[derive(Default)]
pub struct SourcedMessages {
    messages: Publications,
    runs: Vec<Run>,
    /// The numbers of each core's runs, so that a core reads only its own. Those of core `i` are `index[index[i]..index[i + 1]]`.
    /// May be empty.
    index: Vec<u32>,
}

/// Consecutive messages with the same source and receivers.
struct Run {
    source: Source,
    /// A bit set of the cores with subscribers.
    cores: u128,
    /// The messages' bytes.
    bytes: Range<usize>,
}

impl SourcedMessages {
    pub(crate) fn push(&mut self, source: Source, cores: u128, message: Published<'_>) {
        debug_assert!(self.index.is_empty(), "an indexed batch is complete");
        let start = self.messages.as_bytes().len();
        self.messages.push(message);
        let end = self.messages.as_bytes().len();
        match self.runs.last_mut() {
            Some(last) if last.source == source && last.cores == cores => last.bytes.end = end,
            _ => self.runs.push(Run { source, cores, bytes: start..end }),
        }
    }

    /// Completes a batch for the bit set `cores`, which must include all receivers.
    pub(crate) fn indexed(mut self, cores: u128) -> SourcedMessages {
        if self.runs.len() <= UNINDEXED_RUNS || self.runs.iter().all(|run| run.cores == cores) {
            return self;
        }
        // A counting sort. Each core's entry is first the end of its range, and is lowered as the range is filled.
        let bounds = cores.ilog2() as usize + 2;
        let mut index = vec![0; bounds];
        self.runs.iter().flat_map(|run| cores_in(run.cores)).for_each(|core| index[core.index()] += 1);
        let mut end = bounds as u32;
        for bound in &mut index {
            end += *bound;
            *bound = end;
        }
        index.resize(end as usize, 0);
        for (number, run) in self.runs.iter().enumerate().rev() {
            for core in cores_in(run.cores) {
                index[core.index()] -= 1;
                let place = index[core.index()] as usize;
                index[place] = number as u32;
            }
        }
        self.index = index;
        self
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
        self.runs.iter().map(|run| &run.source)
    }

    /// Returns the messages for `core`, or all messages if it is `None`, each with its source.
    pub fn iter(&self, core: Option<CoreId>) -> impl Iterator<Item = (&Source, Published<'_>)> {
        let (listed, unlisted) = match (core, self.index.first()) {
            (Some(core), Some(&bounds)) => match self.index[..bounds as usize].get(core.index()..core.index() + 2) {
                Some(&[start, end]) => (&self.index[start as usize..end as usize], &[][..]),
                _ => Default::default(),
            },
            _ => (&[][..], &self.runs[..]),
        };
        let unlisted = unlisted.iter().filter(move |run| core.is_none_or(|core| run.cores & 1 << core.0 != 0));
        let runs = listed.iter().map(|number| &self.runs[*number as usize]).chain(unlisted);
        runs.flat_map(|run| self.messages.iter_in(run.bytes.clone()).map(|one| (&run.source, one)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_core_gets_its_own_messages_in_order() {
        let receivers: [u128; 7] = [0b0110, 0b0110, 0b10, 1 << 127 | 0b100, 0b1_0000, 0b10, 0b110];
        for count in 1..=receivers.len() {
            let mut batch = SourcedMessages::default();
            for (number, cores) in (0..).zip(&receivers[..count]) {
                batch.push(Source::default(), *cores, Published { sharded: false, channel: b"c", message: &[number] });
            }
            let batch = batch.indexed(receivers[..count].iter().fold(0, |all, cores| all | cores));
            for core in 0..128 {
                let expected = (0..count as u8).filter(|number| receivers[usize::from(*number)] & 1 << core != 0);
                assert!(batch.iter(Some(CoreId(core))).map(|(_, one)| one.message[0]).eq(expected), "core {core}");
            }
            assert_eq!(batch.iter(None).count(), count);
        }
    }
}
