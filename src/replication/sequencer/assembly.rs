//! Interleaves the commands that the sequencer has released. This is the per-command work of a commit, and needs no lock.
//!
//! **Invariant:** an atomic unit has one place, and leaves as one command or transaction. A command that inherits that place follows
//! all steps of the unit. `scripts/check/order` and the simulator check the bytes of the log.

use super::Piece;
use super::batch::Prepared;
use super::untangle::untangle;
use crate::stream::LARGE_BUFFER;
use bytes::{Bytes, BytesMut};
use coreslot_base::ids::Db;
use coreslot_base::simulation::Threshold;
use coreslot_contract::footprint::Footprint;
use coreslot_contract::log::{Audience, Content, Joint, LogPart, Place, Round};
use coreslot_resp::parse::{self, Args, Limits, ParseState, Parsed};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// How the steps begin that can be joined into one command, and their number of further arguments. A step with other effects,
/// such as an expiry, begins with MULTI.
const JOINABLE: [(&[u8], usize); 3] =
    [(b"*3\r\n$4\r\nmset\r\n", 2), (b"*2\r\n$3\r\ndel\r\n", 1), (b"*2\r\n$6\r\nunlink\r\n", 1)];

/// Selects the commands that a slot migration forwards. Returns `None` if any input command makes the migration impossible, as
/// FLUSHALL does.
pub type ExportFilter = Arc<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// Commands with one stamp (sequence number).
pub(super) enum Source {
    /// The run with this index.
    Run(Arc<Prepared>, u32),
    /// The shares that were deposited whole.
    Round(Round),
}

pub(super) struct Released {
    pub stamp: u64,
    pub source: Source,
    /// Whether the commands are wrapped in a transaction, so that truncating the log cannot split a round in which a command executed
    /// out of order.
    pub in_transaction: bool,
}

/// A part of a batch, with its place and its offset in the batch.
#[derive(Clone, Copy)]
struct Located<'a> {
    place: Place,
    joint: Option<&'a Joint>,
    /// The parts that start with its footprint, if it has one.
    notes: &'a [LogPart],
    content: &'a Content,
    start: usize,
    part: &'a LogPart,
}

impl Located<'_> {
    fn sort_key(&self) -> (u64, u64) {
        (self.place.order, self.joint.map_or(u64::MAX, |(Joint::Command(step) | Joint::Transaction(step))| *step))
    }

    fn text(&self) -> &[u8] {
        if let LogPart::Commands { end, .. } = self.part { &self.content.bytes[self.start..*end] } else { &[] }
    }

    fn copied_bytes(&self) -> usize {
        let size = if let LogPart::Commands { end, .. } = self.part { end - self.start } else { 0 };
        if self.content.shares_buffer && size >= Threshold::SharedFrom.get() { 0 } else { size }
    }
}

/// Restores each client's order among the parts of one transaction.
#[cold]
fn restore_client_order(parts: &mut [Located<'_>]) {
    for parts in parts.split_mut(|located| matches!(located.part, LogPart::Cut(_))) {
        let describe = |located: &Located<'_>| (Footprint::read(located.notes), (located.place, located.sort_key().1));
        if let Some(order) = untangle(&Vec::from_iter(parts.iter().map(describe))) {
            let sorted = Vec::from_iter(order.into_iter().map(|index| parts[index]));
            parts.copy_from_slice(&sorted);
        }
    }
}

impl Source {
    fn locate<'a>(&'a self, stamp: u64, out: &mut Vec<Located<'a>>) {
        let mut add = |content: &'a Content, parts: &'a [LogPart], order: u64, mut start: usize| {
            let mut place = Place { stamp, order };
            let mut joint = None;
            let mut notes = &parts[..0];
            for (index, part) in parts.iter().enumerate() {
                match *part {
                    LogPart::At(note) if Footprint::starts_at(note) => notes = &parts[index..],
                    LogPart::At(note) if Footprint::is_note(note) => {}
                    LogPart::At(next) => (place.order, joint, notes) = (next.order, None, &[]),
                    LogPart::Step(ref of) => joint = Some(of),
                    LogPart::Commands { end, .. } => {
                        let start = std::mem::replace(&mut start, end);
                        out.push(Located { place, joint, notes, content, start, part });
                    }
                    LogPart::Cut(_) => out.push(Located { place, joint: None, notes, content, start, part }),
                }
            }
        };
        match self {
            Source::Run(batch, index) => {
                let run = &batch.runs[*index as usize];
                add(&batch.content, &batch.content.parts[run.parts.clone()], run.place.order, run.start);
            }
            Source::Round(round) => round.deposits().for_each(|content| add(content, &content.parts, 0, 0)),
        }
    }
}

/// Released commands that are not interleaved yet.
#[derive(Default)]
pub(crate) struct Assembly {
    pub(super) released: Vec<Released>,
    /// The number of positions that are sequenced once this assembly is in the log.
    pub positions: u64,
    /// The earliest time at which one of those was submitted, in monotonic nanoseconds.
    pub made_ns: u64,
}

impl Assembly {
    pub fn has_commands(&self) -> bool {
        !self.released.is_empty()
    }

    /// Returns the commands in their final order.
    pub fn run(&self, filter: Option<&ExportFilter>) -> VecDeque<Piece> {
        let (mut parts, mut groups) = (Vec::with_capacity(16 * self.released.len()), Vec::new());
        for group in self.released.chunk_by(|one, next| one.stamp == next.stamp) {
            let start = parts.len();
            group.iter().for_each(|released| released.source.locate(released.stamp, &mut parts));
            parts[start..].sort_by_key(Located::sort_key);
            groups.push((start..parts.len(), group[0].in_transaction));
        }
        for tangle in groups.chunk_by(|one, next| one.1 && next.1).filter(|groups| groups[0].1) {
            restore_client_order(&mut parts[tangle[0].0.start..tangle[tangle.len() - 1].0.end]);
        }
        let copied = parts.iter().map(Located::copied_bytes).sum();
        let (open, pieces) = (BytesMut::with_capacity(copied), VecDeque::new());
        let mut out = Output { pieces, filter, open, key: (Db(0), Audience::All, false), transaction: None };
        for (range, in_transaction) in groups {
            if !in_transaction {
                out.end_transaction();
            }
            let is_joined = |one: &Located<'_>, next: &Located<'_>| {
                one.joint.is_some() && next.joint.is_some() && one.place == next.place && !in_transaction
            };
            for steps in parts[range].chunk_by(is_joined) {
                match steps {
                    [only] => out.add(only.content, only.start, *only.part, in_transaction),
                    _ => out.join(steps),
                }
            }
        }
        out.end_transaction();
        out.close();
        out.detach_small_pieces(parts.iter().map(|part| part.content.bytes.len()).fold(copied, usize::max));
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
            LogPart::At(_) | LogPart::Step(_) => unreachable!("the caller has used the places"),
        }
    }

    /// Adds the steps of a split write as the command that they came from, or else as a transaction.
    fn join(&mut self, steps: &[Located<'_>]) {
        let first = &steps[0];
        let heads_all = |(head, _): &&(&[u8], usize)| {
            let spelled = first.text().get(..head.len()).filter(|text| text.eq_ignore_ascii_case(head));
            spelled.is_some_and(|head| steps.iter().all(|step| step.text().starts_with(head)))
        };
        if let (Some(Joint::Command(_)), &LogPart::Commands { db, to, .. }) = (first.joint, first.part)
            && let Some((head, arguments)) = JOINABLE.iter().find(heads_all)
        {
            let key = (db, to, first.content.of_replica);
            self.copy(key, format!("*{}", 1 + arguments * steps.len()).as_bytes());
            self.copy(key, &first.text()[2..head.len()]);
            return steps.iter().for_each(|step| self.copy(key, &step.text()[head.len()..]));
        }
        steps.iter().for_each(|step| self.add(step.content, step.start, *step.part, true));
        self.end_transaction();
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
