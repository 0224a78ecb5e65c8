//! Interleaves the commands that the sequencer has released. This is the per-command work of a commit, and needs no lock.

use super::Piece;
use super::batch::{Content, Run};
use crate::stream::LARGE_BUFFER;
use bytes::{Bytes, BytesMut};
use coreslot_base::ids::Db;
use coreslot_base::simulation::Threshold;
use coreslot_contract::log::{Audience, LogPart};
use coreslot_resp::parse::{self, Args, Limits, ParseState, Parsed};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// Selects the commands that a slot migration forwards. Returns `None` if any input command makes the migration impossible, as
/// FLUSHALL does.
pub type ExportFilter = Arc<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// All released commands with one stamp (sequence number). Each *run* holds consecutive commands of one batch.
pub(super) struct Group {
    pub runs: Vec<(Arc<Content>, Run)>,
    /// Whether the runs are wrapped in a transaction, so that truncating the log cannot split a round in which a command executed
    /// out of order.
    pub in_transaction: bool,
}

/// Released commands that are not interleaved yet.
#[derive(Default)]
pub struct Assembly {
    pub(super) groups: Vec<Group>,
    /// The batches that are fully released once this assembly is in the log.
    pub(super) completed: Vec<Arc<Content>>,
}

impl Assembly {
    /// Returns the number of batches that are fully released once this assembly is in the log.
    pub fn batches(&self) -> u64 {
        self.completed.len() as u64
    }

    /// Returns the commands in their final order.
    pub fn run(&self, filter: Option<&ExportFilter>) -> VecDeque<Piece> {
        let runs = self.groups.iter().flat_map(|group| &group.runs);
        let copied =
            runs.clone().map(|(content, run)| if content.shares_buffer { run.small_bytes } else { run.size }).sum();
        let largest_buffer = runs.map(|(content, _)| content.bytes.len()).fold(copied, usize::max);
        let (open, pieces) = (BytesMut::with_capacity(copied), VecDeque::new());
        let mut out = Output { pieces, filter, open, key: (Db(0), Audience::All, false), transaction: None };
        let mut parts = Vec::new();
        for Group { runs, in_transaction } in &self.groups {
            if !in_transaction {
                out.end_transaction();
            }
            parts.reserve(runs.iter().map(|(_, run)| run.parts.len().div_ceil(2)).sum());
            for (content, run) in runs {
                let (mut order, mut start) = (run.place.order, run.start);
                for part in &content.parts[run.parts.clone()] {
                    match *part {
                        LogPart::At(place) => order = place.order,
                        LogPart::Commands { end, .. } => {
                            parts.push((order, &**content, std::mem::replace(&mut start, end), part));
                        }
                        _ => parts.push((order, &**content, start, part)),
                    }
                }
            }
            parts.sort_by_key(|(order, ..)| *order);
            parts.drain(..).for_each(|(_, content, start, part)| out.add(content, start, *part, *in_transaction));
        }
        out.end_transaction();
        out.close();
        out.detach_small_pieces(largest_buffer);
        let primary_batches = self.completed.iter().filter(|content| !content.of_replica);
        out.pieces.extend(primary_batches.map(|content| Piece::BatchEnd(content.made_ns)));
        out.pieces
    }
}

/// The `db`, `to` and `of_replica` fields of a `Piece::Commands`. Commands can be merged into one piece only if these fields
/// match.
type Key = (Db, Audience, bool);

struct Output<'a> {
    pieces: VecDeque<Piece>,
    filter: Option<&'a ExportFilter>,
    /// Copied commands that will form the next piece. The field `key` applies to all of them.
    open: BytesMut,
    key: Key,
    /// The `Key` for the closing EXEC, while a transaction is open.
    transaction: Option<Key>,
}

impl Output<'_> {
    /// Adds one part of a batch. `start` is the part's offset in `content.bytes`.
    #[inline]
    fn add(&mut self, content: &Content, start: usize, part: LogPart, in_transaction: bool) {
        match part {
            LogPart::Commands { db, to, end } if in_transaction => {
                self.add_to_transaction((db, to, content.of_replica), content, start..end)
            }
            LogPart::Commands { db, to, end } => self.append((db, to, content.of_replica), content, start..end),
            // The transaction can end here: all stores are synchronized at a snapshot's cut, so no round is partially executed.
            LogPart::Cut(number) => {
                self.end_transaction();
                self.close();
                self.pieces.push_back(Piece::Cut(number));
            }
            LogPart::At(_) | LogPart::Begin(..) | LogPart::End(_) => unreachable!("a run contains no ordering markers"),
        }
    }

    /// Adds commands to the enclosing transaction, and opens it if necessary. Strips any MULTI and EXEC among the commands,
    /// because transactions do not nest.
    fn add_to_transaction(&mut self, key: Key, content: &Content, Range { mut start, end }: Range<usize>) {
        let ((db, _, of_replica), bytes) = (key, &content.bytes);
        if self.transaction.is_some_and(|open| open.2 != of_replica) {
            self.end_transaction();
        }
        if self.transaction.replace((db, Audience::All, of_replica)).is_none() {
            self.copy((db, Audience::All, of_replica), MULTI);
        }
        let (mut state, mut spans) = (ParseState::default(), Args::new());
        while start < end {
            spans.clear();
            let next = match parse::parse(&bytes[start..end], &mut state, &Limits::primary(), &mut spans) {
                Parsed::Command { consumed } => start + consumed,
                _ => end,
            };
            if ![MULTI, EXEC].contains(&&bytes[start..next]) {
                self.append(key, content, start..next);
            }
            start = next;
        }
    }

    fn end_transaction(&mut self) {
        if let Some(key) = self.transaction.take() {
            self.copy(key, EXEC);
        }
    }

    #[inline]
    fn append(&mut self, key: Key, content: &Content, range: Range<usize>) {
        if !content.shares_buffer || range.len() < Threshold::SharedFrom.get() {
            return self.copy(key, &content.bytes[range]);
        }
        self.close();
        self.push(key, content.bytes.slice(range));
    }

    #[inline]
    fn copy(&mut self, key: Key, commands: &[u8]) {
        if key != self.key {
            self.close();
            self.key = key;
        }
        self.open.extend_from_slice(commands);
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            let bytes = self.open.split().freeze();
            self.push(self.key, bytes);
        }
    }

    /// Copies small pieces, so that they do not keep a much larger buffer alive in the backlog.
    fn detach_small_pieces(&mut self, largest_buffer: usize) {
        let is_for_disk = |piece: &Piece| matches!(piece, Piece::Commands { to: Audience::Disk, .. });
        if largest_buffer <= LARGE_BUFFER && !self.pieces.iter().any(is_for_disk) {
            return;
        }
        for piece in self.pieces.iter_mut().filter(|piece| !is_for_disk(piece)) {
            if let Piece::Commands { bytes, .. } = piece
                && bytes.len() < largest_buffer / 4
            {
                *bytes = Bytes::copy_from_slice(bytes);
            }
        }
    }

    fn push(&mut self, (db, to, of_replica): Key, bytes: Bytes) {
        let exported = self.filter.filter(|_| to != Audience::Disk).map(|filter| filter(&bytes));
        self.pieces.push_back(Piece::Commands { db, to, of_replica, bytes });
        if let Some(commands) = exported.filter(|commands| commands.as_ref().is_none_or(|kept| !kept.is_empty())) {
            self.pieces.push_back(Piece::Exported(db, commands));
        }
    }
}
