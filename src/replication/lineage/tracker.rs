//! Maintains the lineage as writes are logged, and records it in the AOF.
//!
//! ```text
//! #LINEAGE:id,written,end ...    all segments
//! #WRITTEN:written,end           the offsets of the last segment
//! #WRITTEN:written,end+          likewise, and each further byte of commands advances them
//! ```
//!
//! With the last form, a primary needs an annotation only after its stream and its AOF have differed, as for a PING. A replica
//! writes one per tick, or after each window in a strict shard. A node that has never replicated writes none.

use super::{ASSUMED, Lineage, MAX_SEGMENTS, Segment, parse_offsets};

const LINEAGE: &str = "#LINEAGE:";
const WRITTEN: &str = "#WRITTEN:";

#[derive(Default)]
pub(crate) struct Tracker {
    lineage: Lineage,
    /// The history of new writes, and whether it is known to be that of the last segment.
    id: String,
    is_open: bool,
    /// Whether this node made the last write, and no replica has acknowledged it.
    is_only_copy: bool,
    /// Whether another node may have a part of this lineage.
    is_shared: bool,
    /// The last write according to the current AOF file, or `None` if the file lacks some segments.
    recorded: Option<u64>,
    /// Whether commands advance `recorded`, if that is known.
    counts: Option<bool>,
}

impl Tracker {
    pub fn current(&self) -> &Lineage {
        &self.lineage
    }

    pub fn set_id(&mut self, id: &str) {
        if self.id != id {
            id.clone_into(&mut self.id);
            self.is_open = false;
        }
    }

    pub fn share(&mut self) {
        self.is_shared = true;
    }

    pub fn replace(&mut self, lineage: Lineage) {
        *self = Tracker { lineage, id: std::mem::take(&mut self.id), is_shared: self.is_shared, ..Tracker::default() };
    }

    pub fn restore(&mut self, lineage: Lineage, is_from_aof: bool, is_primary: bool) {
        self.replace(lineage);
        self.recorded = self.lineage.0.last().filter(|_| is_from_aof).map(|last| last.written);
        self.is_shared |= self.recorded.is_some();
        self.is_only_copy = is_primary;
        if is_primary && self.lineage.0.is_empty() {
            // Data of unknown origin counts as this node's own write.
            self.assume_write();
        }
    }

    /// Records a write that may have happened. An empty snapshot shows that it did not matter.
    pub fn assume_write(&mut self) {
        let id = self.id.clone();
        self.set_id(&id.get(ASSUMED.len()..).map(|rest| format!("{ASSUMED}{rest}")).unwrap_or_default());
        self.wrote(None, 1);
        self.set_id(&id);
    }

    /// Returns the offset of the last write, if only this node has it.
    pub fn unacknowledged(&self) -> Option<u64> {
        self.lineage.0.last().filter(|_| self.is_only_copy).map(|last| last.written)
    }

    pub fn mark_acknowledged(&mut self) {
        self.is_only_copy = false;
    }

    /// Records `size` bytes of a primary's writes, which end at offset `end` if there is a stream.
    #[inline]
    pub fn wrote(&mut self, end: Option<u64>, size: usize) {
        self.is_only_copy = true;
        if let Some(last) = self.open() {
            last.written = end.unwrap_or(last.written + size as u64);
            last.end = last.written;
        }
    }

    /// Records that a replica has applied the stream up to `end`, and the offset of the last write in that part.
    pub fn applied(&mut self, written: Option<u64>, end: u64) {
        self.is_only_copy = false;
        if (written.is_some() || self.is_open)
            && let Some(last) = self.open()
        {
            last.written = written.unwrap_or(last.written);
            last.end = end;
        }
    }

    #[inline]
    fn open(&mut self) -> Option<&mut Segment> {
        if !self.is_open {
            self.begin_segment();
        }
        self.lineage.0.last_mut()
    }

    #[cold]
    fn begin_segment(&mut self) {
        let segments = &mut self.lineage.0;
        if !self.id.is_empty() && segments.last().is_none_or(|last| last.id != self.id) {
            segments.push(Segment { id: self.id.clone(), written: 0, end: 0 });
            segments.drain(..segments.len().saturating_sub(MAX_SEGMENTS));
            self.recorded = None;
        }
        self.is_open = true;
    }

    pub fn begin_file(&mut self) {
        self.recorded = None;
    }

    /// Records that `size` bytes of commands were appended to the AOF.
    #[inline]
    pub fn count(&mut self, size: usize) {
        if let (Some(recorded), Some(true)) = (&mut self.recorded, self.counts) {
            *recorded += size as u64;
        }
    }

    /// Returns the lines that the AOF needs, either after an append's commands or on a tick.
    #[inline]
    pub fn annotation(&mut self, is_primary: bool, follows_commands: bool) -> Option<String> {
        let Segment { written, end, .. } = *self.lineage.0.last().filter(|_| self.is_shared)?;
        let is_stale = self.recorded != Some(written);
        let is_due =
            if follows_commands { is_stale && is_primary || self.counts != Some(is_primary) } else { is_stale };
        is_due.then(|| {
            let segments = self.recorded.replace(written).is_none().then(|| format!("{LINEAGE}{}\r\n", self.lineage));
            self.counts = Some(is_primary);
            format!("{}{WRITTEN}{written},{end}{}\r\n", segments.unwrap_or_default(), if is_primary { "+" } else { "" })
        })
    }
}

/// Recovers the lineage while an AOF is read.
#[derive(Clone, Default)]
pub struct Replay {
    lineage: Lineage,
    counts: bool,
}

impl Replay {
    /// Starts with the lineage of the AOF's base.
    pub fn new(lineage: Lineage) -> Replay {
        Replay { lineage, counts: false }
    }

    /// Reads an annotation. Ignores those of other kinds.
    pub fn read(&mut self, line: &[u8]) {
        let line = str::from_utf8(line).unwrap_or_default().trim_end();
        if let Some(lineage) = line.strip_prefix(LINEAGE).and_then(Lineage::parse) {
            *self = Replay::new(lineage);
        } else if let Some(offsets) = line.trim_end_matches('+').strip_prefix(WRITTEN).and_then(parse_offsets)
            && let Some(last) = self.lineage.0.last_mut()
        {
            (last.written, last.end) = offsets;
            self.counts = line.ends_with('+');
        }
    }

    /// Records `size` bytes of commands.
    #[inline]
    pub fn count(&mut self, size: usize) {
        if self.counts
            && let Some(last) = self.lineage.0.last_mut()
        {
            last.written += size as u64;
            last.end = last.end.max(last.written);
        }
    }

    /// Returns the lineage of what has been read.
    pub fn finish(self) -> Lineage {
        self.lineage
    }
}
