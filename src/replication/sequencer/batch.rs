//! A log batch, summarized by the core that made it, so that the sequencer need not look at each command.

use super::Piece;
use crate::stream::LARGE_BUFFER;
use bytes::Bytes;
use coreslot_base::ids::CoreId;
use coreslot_base::simulation::Threshold;
use coreslot_contract::log::{Audience, LogBatch, LogMark, LogPart, Place, Share};
use smallvec::SmallVec;
use std::ops::Range;

/// A batch that is ready to be sequenced.
pub struct Prepared {
    pub(crate) mark: LogMark,
    pub(crate) after: Vec<LogMark>,
    pub(super) content: Content,
    pub(super) steps: SmallVec<[Step; 4]>,
    /// Whether the backlog can keep the batch's buffer whole. This requires that the batch is at most `LARGE_BUFFER` bytes, and
    /// contains no part of a round, no snapshot cut and no AOF-only commands.
    is_plain: bool,
}

/// The commands of a batch.
pub(super) struct Content {
    pub bytes: Bytes,
    pub parts: Vec<LogPart>,
    /// Whether large commands are referenced instead of copied. A reference keeps all of `bytes` alive, so this is set only if
    /// large commands make up most of the buffer.
    pub shares_buffer: bool,
    pub of_replica: bool,
    pub made_ns: u64,
}

pub(super) enum Step {
    Begin(Share, u64),
    End(Share),
    Run(Run),
}

/// Consecutive parts of a batch with the same stamp (sequence number). A command with a given stamp either belongs to the round
/// with that stamp, or is ordered after that round. A run never mixes the two kinds.
pub(super) struct Run {
    /// The index of the run's batch, in order of arrival at the sequencer.
    pub batch: u64,
    /// The position of the first part in the node-wide order.
    pub place: Place,
    pub parts: Range<usize>,
    /// The offset of the run's first byte in `Content::bytes`.
    pub start: usize,
    /// The total size of the parts in bytes.
    pub size: usize,
    /// The total size of the parts that are small enough to always be copied.
    pub small_bytes: usize,
}

fn run_key(place: Place) -> (u64, bool) {
    (place.stamp, place == Place::behind(place.stamp))
}

impl Prepared {
    /// Summarizes a batch.
    pub fn new(batch: LogBatch) -> Prepared {
        let LogBatch { core, number, of_replica, made_ns, after, mut bytes, parts } = batch;
        let (mut steps, mut is_plain) = (SmallVec::new(), bytes.len() <= LARGE_BUFFER);
        let (mut place, mut start, mut all_small) = (Place::behind(0), 0, 0);
        for (index, part) in parts.iter().enumerate() {
            is_plain &=
                matches!(part, LogPart::At(_) | LogPart::Commands { to: Audience::All | Audience::Replicas, .. });
            match *part {
                LogPart::At(next) => place = next,
                LogPart::Begin(share, stamp) => steps.push(Step::Begin(share, stamp)),
                LogPart::End(share) => steps.push(Step::End(share)),
                LogPart::Commands { .. } | LogPart::Cut(_) => {
                    let size = if let LogPart::Commands { end, .. } = part { end - start } else { 0 };
                    let small_bytes = if size < Threshold::SharedFrom.get() { size } else { 0 };
                    match steps.last_mut() {
                        Some(Step::Run(run)) if run_key(run.place) == run_key(place) => {
                            (run.parts.end, run.size, run.small_bytes) =
                                (index + 1, run.size + size, run.small_bytes + small_bytes);
                        }
                        _ => steps.push(Step::Run(Run {
                            batch: 0,
                            place,
                            parts: index..index + 1,
                            start,
                            size,
                            small_bytes,
                        })),
                    }
                    (start, all_small) = (start + size, all_small + small_bytes);
                }
            }
        }
        let shares_buffer = all_small <= bytes.len() / 4;
        let may_be_kept = bytes.len() >= Threshold::SharedFrom.get() && (is_plain || shares_buffer);
        if may_be_kept && bytes.capacity() > bytes.len() + bytes.len() / 4 {
            // Release the spare capacity, because the backlog would keep the whole allocation alive.
            bytes.shrink_to_fit();
        }
        let content = Content { bytes: bytes.into(), parts, shares_buffer, of_replica, made_ns };
        Prepared { mark: LogMark { core, number }, after, content, steps, is_plain }
    }

    /// Returns the core that logged the batch.
    pub fn core(&self) -> CoreId {
        self.mark.core
    }

    /// Returns whether the batch can bypass an idle sequencer.
    pub(super) fn is_plain(&self) -> bool {
        self.is_plain
    }

    /// Passes the batch's commands to `emit`, in as few `Piece`s as possible. Only for a batch that bypasses the sequencer.
    pub(crate) fn for_each_piece(&self, mut emit: impl FnMut(Piece)) {
        let Content { bytes, parts, of_replica, made_ns, .. } = &self.content;
        let mut commands = (parts.iter())
            .filter_map(|part| if let LogPart::Commands { db, to, end } = *part { Some((db, to, end)) } else { None })
            .peekable();
        let mut start = 0;
        while let Some((db, to, end)) = commands.next() {
            if commands.peek().is_none_or(|next| (next.0, next.1) != (db, to)) {
                let bytes = bytes.slice(std::mem::replace(&mut start, end)..end);
                emit(Piece::Commands { db, to, of_replica: *of_replica, bytes });
            }
        }
        if !of_replica {
            emit(Piece::BatchEnd(*made_ns));
        }
    }
}
