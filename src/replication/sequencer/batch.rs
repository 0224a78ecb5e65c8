//! A log batch, summarized by the core that made it, so that the sequencer need not look at each command.

use super::Piece;
use crate::stream::LARGE_BUFFER;
use coreslot_base::ids::Db;
use coreslot_base::simulation::Threshold;
use coreslot_contract::footprint::Footprint;
use coreslot_contract::log::{Audience, Content, LogBatch, LogPart, Place};
use smallvec::SmallVec;
use std::ops::Range;

/// A batch that is ready to be sequenced.
pub(crate) struct Prepared {
    pub(crate) content: Content,
    pub(super) runs: SmallVec<[Run; 1]>,
    /// Whether the backlog can keep the batch's buffer whole. This requires that the batch is at most `LARGE_BUFFER` bytes, and
    /// contains no snapshot cut and no AOF-only commands.
    pub(crate) is_plain: bool,
    /// The database and destinations, if all commands have the same. A batch that bypasses the sequencer then enters the log
    /// without a look at its parts.
    uniform: Option<(Db, Audience)>,
}

/// Consecutive parts of a batch with the same stamp (sequence number).
pub(super) struct Run {
    /// The position of the first part in the node-wide order.
    pub place: Place,
    pub parts: Range<usize>,
    /// The offset of the run's first byte in `Content::bytes`.
    pub start: usize,
    /// The total size of the parts in bytes.
    pub size: usize,
}

/// Makes a batch's commands shareable. `is_kept` is whether the backlog is likely to keep its whole buffer.
pub(crate) fn content_of(LogBatch { of_replica, mut bytes, parts, .. }: LogBatch, is_kept: bool) -> Content {
    let (shared_from, mut start) = (Threshold::SharedFrom.get(), 0);
    let ends = parts.iter().filter_map(|part| if let LogPart::Commands { end, .. } = part { Some(*end) } else { None });
    let small = ends.map(|end| end - std::mem::replace(&mut start, end)).filter(|size| *size < shared_from);
    let shares_buffer = bytes.len() >= shared_from && small.sum::<usize>() <= bytes.len() / 4;
    if bytes.len() >= shared_from && (is_kept || shares_buffer) && bytes.capacity() > bytes.len() + bytes.len() / 4 {
        // Release the spare capacity, because the backlog would keep the whole allocation alive.
        bytes.shrink_to_fit();
    }
    Content { bytes: bytes.into(), parts, shares_buffer, of_replica }
}

impl Prepared {
    /// Summarizes a batch.
    pub fn new(content: Content) -> Prepared {
        let (mut runs, mut is_plain) = (SmallVec::<[Run; 1]>::new(), content.bytes.len() <= LARGE_BUFFER);
        let (mut place, mut start) = (Place::behind(0), 0);
        for (index, part) in content.parts.iter().enumerate() {
            is_plain &= !matches!(part, LogPart::Cut(_) | LogPart::Commands { to: Audience::Disk, .. });
            let size = if let LogPart::Commands { end, .. } = part { end - start } else { 0 };
            match (part, runs.last_mut()) {
                (LogPart::At(next), _) if !Footprint::is_note(*next) => place = *next,
                (_, Some(run)) if run.place.stamp == place.stamp => {
                    (run.parts.end, run.size) = (index + 1, run.size + size)
                }
                _ => runs.push(Run { place, parts: index..index + 1, start, size }),
            }
            start += size;
        }
        let mut targets = (content.parts.iter())
            .filter_map(|part| if let LogPart::Commands { db, to, .. } = *part { Some((db, to)) } else { None });
        let uniform = targets.next().filter(|first| targets.all(|target| target == *first));
        Prepared { content, runs, is_plain, uniform }
    }

    /// Passes the batch's commands to `emit`, in as few `Piece`s as possible. Only for a batch that bypasses the sequencer.
    pub(crate) fn for_each_piece(&self, mut emit: impl FnMut(Piece)) {
        let Content { bytes, parts, of_replica, .. } = &self.content;
        if let Some((db, to)) = self.uniform {
            return emit(Piece::Commands { db, to, of_replica: *of_replica, bytes: bytes.clone() });
        }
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
    }
}
