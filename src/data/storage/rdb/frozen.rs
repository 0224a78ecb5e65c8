//! Serializes a point-in-time copy of a large value incrementally, while its key keeps changing.
//!
//! The copy shares its segments with the live value (`data/types/segments.rs`). Creating the copy increments one reference count
//! per branch of a hash, set or sorted set, and is nearly free for a list, stream or string. Before a write changes a shared
//! segment, it copies that segment, which holds at most a few hundred elements. A string is instead edited in place, and an
//! `Undo` saves the overwritten bytes.
//!
//! The value is traversed only once. A collection is written in *pieces*, the units into which its type divides it (see
//! `Pieces`). A step exceeds its budget by at most one piece.

use super::encode::{estimate_write_cost, put_string};
use super::undo::Undo;
use super::write::Style;
use crate::codec::batch::{Batch, command};
use crate::codec::long_string::StringWriter;
use crate::types::value::Value;
use crate::types::value::definition::Pieces;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use std::ops::Range;
use std::sync::Arc;

/// Returns the maximum number of string bytes per command.
fn string_chunk() -> usize {
    2 * Threshold::WrittenAtOnce.get()
}

/// A copy-on-write snapshot of a value, with the progress of its serialization.
pub struct Frozen {
    content: Content,
    /// The progress so far: pieces written for a collection, or bytes written for a string.
    written: usize,
    header_written: bool,
}

enum Content {
    String(Arc<Vec<u8>>, Undo, StringWriter<usize>),
    Pieces(Box<dyn Pieces>),
}

impl Frozen {
    /// Freezes a collection. Returns `None` if it is small enough to write in one step.
    pub fn of(value: Value<'_>) -> Option<Frozen> {
        if value.heap_bytes() <= Threshold::WrittenAtOnce.get() {
            return None;
        }
        Frozen::of_any_size(value)
    }

    /// Freezes a collection. Returns `None` if its encoding has no pieces.
    pub(crate) fn of_any_size(value: Value<'_>) -> Option<Frozen> {
        Some(Frozen { content: Content::Pieces(value.freeze()?), written: 0, header_written: false })
    }

    /// Freezes a long string by sharing it. Returns `None` if it is small enough to write in one step.
    pub fn of_string(bytes: &Arc<Vec<u8>>) -> Option<Frozen> {
        (bytes.capacity() > Threshold::WrittenAtOnce.get()).then(|| Frozen::of_edited(bytes, Undo::new(bytes)))
    }

    /// Freezes the content that a string had before the edits recorded in `undo`.
    pub(crate) fn of_edited(bytes: &Arc<Vec<u8>>, undo: Undo) -> Frozen {
        let writer = StringWriter::new(undo.length());
        Frozen { content: Content::String(bytes.clone(), undo, writer), written: 0, header_written: false }
    }

    /// Prepares for an in-place edit of `string`: saves the bytes in `ranges`, and drops this snapshot's reference to the string.
    /// Returns the size of the undo data, and the caller must then call [`end_edit`](Self::end_edit). Returns `None` if this
    /// snapshot does not share `string`, or if the undo data would grow too large.
    pub(crate) fn begin_edit(&mut self, string: &Arc<Vec<u8>>, ranges: &[Range<usize>]) -> Option<usize> {
        let Content::String(bytes, undo, _) = &mut self.content else { return None };
        (Arc::ptr_eq(bytes, string) && undo.save(string, ranges)).then(|| {
            *bytes = Arc::default();
            undo.heap_bytes()
        })
    }

    /// Shares the edited string again.
    pub(crate) fn end_edit(&mut self, string: Arc<Vec<u8>>) {
        let Content::String(bytes, ..) = &mut self.content else { unreachable!("only strings are edited") };
        *bytes = string;
    }

    /// Continues writing the value, without its type byte, until `budget` (see `estimate_write_cost`) is spent or the value is complete.
    /// Returns the work done and whether the value is complete.
    pub fn write(&mut self, out: &mut Vec<u8>, budget: usize, style: Style) -> (usize, bool) {
        if let Content::Pieces(pieces) = &self.content
            && !std::mem::replace(&mut self.header_written, true)
        {
            pieces.put_head(out, style);
        }
        let mut work = 0;
        while work < budget {
            let before = out.len();
            let (string_cost, more) = self.piece(out, style);
            work += string_cost.max(out.len() - before);
            if !more {
                return (work, true);
            }
        }
        (work, false)
    }

    /// Continues writing the commands that recreate the value at `key`, and stops at a command boundary after about `budget`
    /// bytes. Returns whether the value is complete.
    pub fn write_commands(&mut self, out: &mut Vec<u8>, key: &[u8], budget: usize) -> bool {
        match &mut self.content {
            Content::String(bytes, undo, _) => {
                // Write the last chunk first, so that the receiver allocates the whole string at once.
                let (end, mut chunk) = (undo.length() - self.written, Vec::new());
                let start = end.saturating_sub(string_chunk());
                undo.restore(bytes, start..end, &mut chunk);
                match chunk.len() == undo.length() {
                    true => command(out, &[b"SET", key, &chunk]),
                    false => command(out, &[b"SETRANGE", key, start.to_string().as_bytes(), &chunk]),
                }
                self.written += chunk.len();
                start == 0
            }
            Content::Pieces(pieces) => {
                let (mut batch, mut is_complete) = (Batch::new(out, key, budget), false);
                while !is_complete && !batch.is_full() {
                    is_complete = !pieces.put_piece_commands(self.written, &mut batch);
                    self.written += 1;
                }
                batch.flush();
                is_complete
            }
        }
    }

    /// Writes one piece. Returns the cost of its strings, and whether more pieces may follow.
    fn piece(&mut self, out: &mut Vec<u8>, style: Style) -> (usize, bool) {
        let mut work = 0;
        let mut put = |out: &mut Vec<u8>, text: &[u8]| {
            let compressed = style.compressed && text.len() <= 8 * Threshold::WrittenAtOnce.get();
            work += estimate_write_cost(text.len(), text.len(), compressed);
            put_string(out, text, compressed);
        };
        let number = self.written;
        self.written += 1;
        match &mut self.content {
            Content::String(bytes, undo, writer) => writer.step(out, style.compressed, |at, count, out| {
                undo.restore(bytes, std::mem::replace(at, *at + count)..*at, out)
            }),
            Content::Pieces(pieces) => {
                let more = pieces.put_piece(number, out, style, &mut put);
                (work + pieces.bytes_read(), more)
            }
        }
    }

    /// Frees up to about `budget` unshared elements, and returns whether any remain. Call it once the value is written or
    /// abandoned.
    pub fn release(&mut self, budget: usize) -> bool {
        match &mut self.content {
            Content::String(bytes, ..) => {
                let Some(bytes) = Arc::get_mut(bytes) else { return false };
                let kept = bytes.len().saturating_sub(limits::FREED_AT_ONCE);
                bytes.truncate(kept);
                bytes.shrink_to(kept);
                kept > 0
            }
            Content::Pieces(pieces) => pieces.free_unshared(budget),
        }
    }
}
