//! Records which writes a dataset contains, so that a replica can tell whether a full sync discards any.
//!
//! A *lineage* lists the last replication histories in which the data changed, each with the offset of its last write. Unlike a
//! replication position, it ignores PING and PUBLISH, and outlives restarts and several failovers. It is stored in snapshots and
//! in the AOF. Elections compare its last write. It never decides what is replicated.
//!
//! Invariant: a dataset has all writes of another if its lineage covers the other's last segment.

mod tracker;

use crate::Replication;
use crate::router::Window;
use std::fmt;
pub use tracker::Replay;
pub(crate) use tracker::Tracker;

/// With more segments, an AOF annotation could exceed Redis's line length.
const MAX_SEGMENTS: usize = 10;

/// How the ID of a segment starts if its writes were not logged, and so may not have happened.
const ASSUMED: &str = "00000000";

/// The part of one history that the data contains.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Segment {
    id: String,
    /// An offset within the last write or at its end, or 0 if that is unknown.
    written: u64,
    /// An offset up to which the data has all writes.
    end: u64,
}

/// The histories of a dataset, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Vec<Segment>);

/// What a snapshot says about its origin.
#[derive(Clone, Debug, Default)]
pub struct Origin {
    /// Redis, Valkey and coreslot 0.3 record none.
    lineage: Option<Lineage>,
    position: Option<Segment>,
    is_empty: bool,
}

impl Origin {
    /// Interprets the auxiliary fields of a snapshot with `keys` keys.
    pub fn new(lineage: Option<&str>, id: Option<&str>, offset: Option<i64>, keys: u64) -> Origin {
        let position = id.zip(offset).and_then(|(id, offset)| Segment::parse(&format!("{id},0,{offset}")));
        Origin { lineage: lineage.and_then(Lineage::parse), position, is_empty: keys == 0 }
    }

    /// Returns the lineage of a node that has loaded the snapshot.
    pub fn into_lineage(self) -> Lineage {
        let mut lineage = self.lineage.unwrap_or_else(|| Lineage(Vec::from_iter(self.position)));
        lineage.0.retain(|segment| !(self.is_empty && segment.id.starts_with(ASSUMED)));
        lineage
    }

    fn end_of(&self, id: &str) -> Option<u64> {
        let segments = self.lineage.iter().flat_map(|lineage| &lineage.0).chain(&self.position);
        segments.filter(|segment| segment.id == id).map(|segment| segment.end).max()
    }
}

impl Segment {
    fn parse(text: &str) -> Option<Segment> {
        let (id, offsets) = text.split_once(',')?;
        let (written, end) = parse_offsets(offsets)?;
        let is_id = id.len() == 40 && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
        is_id.then(|| Segment { id: id.to_owned(), written, end })
    }
}

fn parse_offsets(text: &str) -> Option<(u64, u64)> {
    let parse = |text: &str| text.parse().ok().filter(|offset| *offset < 1 << 62);
    text.split_once(',').and_then(|(written, end)| parse(written).zip(parse(end)))
}

impl Lineage {
    fn parse(text: &str) -> Option<Lineage> {
        let segments: Option<Vec<_>> = text.split_ascii_whitespace().map(Segment::parse).collect();
        segments.filter(|segments| segments.len() <= MAX_SEGMENTS).map(Lineage)
    }

    /// Returns the ID and the end of each history, newest first, and an offset within the last write.
    pub fn last_write(&self) -> Option<(impl Iterator<Item = (&str, u64)>, u64)> {
        self.0.last().map(|last| (self.0.iter().rev().map(|segment| (segment.id.as_str(), segment.end)), last.written))
    }

    /// Appends the lineage to the header of an RDB file, as an auxiliary field.
    pub fn append_to(&self, header: &mut Vec<u8>) {
        const FOURTEEN_BIT_LENGTH: u16 = 0x4000;
        let text = self.to_string();
        header.extend(b"\xfa\x0crepl-lineage");
        header.extend((FOURTEEN_BIT_LENGTH | text.len() as u16).to_be_bytes());
        header.extend(text.bytes());
    }

    /// Returns whether `snapshot` lacks writes of this nonempty dataset. An unrelated snapshot does so only if it comes from the
    /// same shard. `is_only_copy` means that this node made the last write, and no replica has acknowledged it.
    fn is_ahead_of(&self, snapshot: &Origin, is_same_shard: bool, is_only_copy: bool) -> bool {
        let written = self.0.last().map_or(0, |last| last.written);
        if let Some(end) = self.0.last().and_then(|last| snapshot.end_of(&last.id)) {
            end < written
        } else if snapshot.lineage.is_some() && written > 0 {
            is_same_shard || self.0.iter().any(|segment| snapshot.end_of(&segment.id).is_some())
        } else {
            // One lineage is unknown. A history that continued this one would have a higher offset.
            let is_shorter = snapshot.position.as_ref().is_some_and(|position| position.end < written);
            is_same_shard && (snapshot.is_empty || is_shorter || is_only_copy)
        }
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let segments = self.0.iter().map(|Segment { id, written, end }| format!("{id},{written},{end}"));
        f.write_str(&Vec::from_iter(segments).join(" "))
    }
}

/// Returns a position within the last write of `window`, counted from its start.
pub(crate) fn last_write(window: &Window) -> Option<u64> {
    let is_message = |name: &[u8]| name.eq_ignore_ascii_case(b"publish") || name.eq_ignore_ascii_case(b"spublish");
    let writes = window.parts.iter().filter_map(|(_, part)| {
        let mut names = part.commands.iter().rev().scan(part.spans.len(), |index, (_, count, _)| {
            *index -= count;
            Some(part.spans[*index].of(&window.frame))
        });
        names.find(|name| !is_message(name))
    });
    writes.map(|name| name.as_ptr().addr().saturating_sub(window.stream.as_ptr().addr()) as u64).max()
}

#[doc(hidden)]
impl Replication {
    /// Returns the lineage of the data.
    pub fn lineage(&self) -> Lineage {
        self.log().lineage().current().clone()
    }

    /// Calls `read` with the lineage, and the offset after which a diverged replica lacks writes.
    pub fn with_lineage<T>(&self, read: impl FnOnce(&Lineage, u64) -> T) -> T {
        read(self.log().lineage().current(), self.divergence.complete_offset(u64::MAX).max(1))
    }

    /// Records that the data has been replaced.
    pub fn set_lineage(&mut self, lineage: Lineage) {
        self.log().lineage().replace(lineage);
    }

    /// Sets the lineage of the data that was loaded at startup, once the node has its role.
    pub fn restore_lineage(&mut self, lineage: Lineage, is_from_aof: bool) {
        self.name_writes();
        self.log().lineage().restore(lineage, is_from_aof, !self.is_replica());
    }

    /// Returns whether loading `snapshot` would discard writes.
    pub fn is_ahead_of(&self, snapshot: &Origin, is_same_shard: bool) -> bool {
        let is_only_copy = self.log().lineage().unacknowledged().is_some();
        !self.has_no_keys() && !self.is_emptied() && self.lineage().is_ahead_of(snapshot, is_same_shard, is_only_copy)
    }

    /// Returns whether this node has keys, and `snapshot` shows no part of their last history.
    pub fn is_unrelated_to(&self, snapshot: &Origin) -> bool {
        let is_related = self.lineage().0.last().is_some_and(|last| snapshot.end_of(&last.id).is_some());
        !self.has_no_keys() && !self.is_emptied() && !is_related
    }

    /// Brings the lineage up to date, in memory and in the AOF.
    pub fn tick_lineage(&mut self) {
        self.assume_unlogged_writes();
        let mut log = self.log();
        if log.lineage().unacknowledged().is_some_and(|offset| self.count_acks(offset, false).0 > 0) {
            log.lineage().mark_acknowledged();
        }
        log.record_lineage();
    }

    /// Attributes further writes to the current replication ID.
    pub(crate) fn name_writes(&self) {
        self.log().lineage().set_id(&self.history.id);
    }

    /// A primary with neither a backlog nor the AOF does not log its writes, so it must assume that there were some.
    pub(crate) fn assume_unlogged_writes(&self) {
        if !self.node_state.log && !self.disk.loading && !self.is_replica() && !self.has_never_served {
            self.log().lineage().assume_write();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expands `a5 b9` to two segments.
    fn expand(text: &str) -> String {
        String::from_iter(text.split_whitespace().map(|it| format!("{},{1},{1} ", it[..1].repeat(40), &it[1..])))
    }

    #[test]
    fn only_missing_writes_count() {
        // The own lineage, the snapshot's, and the verdicts for the same shard and for another.
        for (own, theirs, expected) in [
            ("a5", Some("a5"), [false, false]),
            ("a5", Some("a6 b7 c9"), [false, false]),
            ("a5", Some("a4 b9"), [true, true]),
            ("a5 b6", Some("a5 c9"), [true, true]),
            ("a5", Some("b9"), [true, false]),
            ("", Some("b9"), [false, false]),
            ("a5", None, [false, false]),
            ("a11", None, [true, false]),
            ("f11", None, [true, true]),
        ] {
            let snapshot = Origin::new(theirs.map(expand).as_deref(), Some(&"f".repeat(40)), Some(10), 1);
            let lineage = Lineage::parse(&expand(own)).unwrap();
            assert_eq!([true, false].map(|it| lineage.is_ahead_of(&snapshot, it, false)), expected, "{own} {theirs:?}");
        }
    }

    #[test]
    fn an_aof_has_the_lineage_after_every_append() {
        let mut tracker = Tracker::default();
        let mut replay = Replay::default();
        let mut annotations = 0;
        tracker.share();
        for step in 0..200_u64 {
            tracker.set_id(&format!("{:040}", step / 10));
            // A PING precedes every fifth write.
            tracker.wrote(Some(30 * (step + 1) + 14 * (step / 5)), 30);
            tracker.count(30);
            replay.count(30);
            for text in tracker.annotation(true, true).iter() {
                text.lines().for_each(|line| replay.read(line.as_bytes()));
                annotations += 1;
            }
            assert_eq!(&replay.clone().finish(), tracker.current());
        }
        assert_eq!(annotations, 40);
    }
}
