//! The entries of the log's queue. A small batch can be *packed* into its entry, so that the log reads them from consecutive cache lines and frees nothing.
//!
//! **Invariant:** packing changes neither the bytes of the log nor their order. `commit/tests.rs` compares both forms.

use super::{CommitLog, ConfirmRequest, Job};
use crate::sequencer::batch::{Prepared, content_of};
use crate::sequencer::{Piece, Ticket};
use arrayvec::ArrayVec;
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_contract::log::{Audience, LogBatch, LogPart, Round};
use std::collections::VecDeque;
use std::sync::Arc;

/// The most bytes of commands in an entry. The allocation then has 1 KiB, and so starts a cache line.
const PACKED_BYTES: usize = 896;

/// The most bytes that are joined into one piece of the log.
const JOINED_BYTES: usize = 16 * 1024;

pub(super) enum Submission {
    Batch(Ticket, Arc<Prepared>),
    Open(Ticket, Round, u64),
    Complete(Round),
    Finished(Arc<Job>, VecDeque<Piece>),
    Confirm(ConfirmRequest),
    Change(Box<dyn FnOnce(&mut CommitLog) + Send>),
}

/// An element of the log's queue: a packed batch, or else a submission. The log reads only the start of a packed batch.
#[derive(Default)]
#[repr(C)]
pub(super) struct Entry {
    pub packed: Option<Packed>,
    pub commands: ArrayVec<u8, PACKED_BYTES>,
    /// The parts of the packed batch, in case it must wait in the sequencer.
    parts: Vec<LogPart>,
    pub submission: Option<Submission>,
}

const _: () = assert!(size_of::<Entry>() + size_of::<usize>() <= 1024);

/// Describes commands that all have one database, and go to the AOF and the replicas.
#[derive(Clone, Copy)]
pub(super) struct Packed {
    pub ticket: Ticket,
    db: Db,
    of_replica: bool,
}

/// Returns the database of a batch, if it can be packed.
pub(super) fn packable(batch: &LogBatch) -> Option<Db> {
    let Some(&LogPart::Commands { db, .. }) = batch.parts.last() else { return None };
    let is_plain = |part: &LogPart| match *part {
        LogPart::Commands { db: own, to, .. } => own == db && to == Audience::All,
        LogPart::At(_) => true,
        LogPart::Cut(_) | LogPart::Step(_) => false,
    };
    (batch.bytes.len() <= PACKED_BYTES && batch.parts.iter().all(is_plain)).then_some(db)
}

impl Entry {
    /// Fills the entry with a [`packable`] batch, and then takes its ticket.
    #[inline]
    pub fn pack(&mut self, batch: LogBatch, db: Db, ticket: impl FnOnce() -> Ticket) {
        self.commands.try_extend_from_slice(&batch.bytes).expect("the batch is small");
        self.parts = batch.parts;
        self.packed = Some(Packed { ticket: ticket(), db, of_replica: batch.of_replica });
    }

    /// Takes the submission, or restores the packed batch.
    #[inline]
    pub fn take_submission(&mut self) -> Submission {
        let Some(Packed { ticket, of_replica, .. }) = self.packed else {
            return self.submission.take().expect("an entry is filled before it is queued");
        };
        let parts = std::mem::take(&mut self.parts);
        let batch = LogBatch { of_replica, bytes: self.commands.to_vec(), parts, ..LogBatch::default() };
        Submission::Batch(ticket, Arc::new(Prepared::new(content_of(batch, true))))
    }
}

/// The commands of consecutive packed batches, which enter the log as one piece.
#[derive(Default)]
pub(super) struct Joined {
    bytes: Vec<u8>,
    db: Db,
    of_replica: bool,
}

impl CommitLog {
    /// Adds commands that bypass the sequencer. [`place_joined`](Self::place_joined) must precede any other change of the log.
    #[inline]
    pub(super) fn join(&mut self, packed: &Packed, commands: &[u8]) {
        let joined = &self.joined;
        if joined.db != packed.db || joined.of_replica != packed.of_replica || joined.bytes.len() > JOINED_BYTES {
            self.place_joined();
            self.joined.db = packed.db;
            self.joined.of_replica = packed.of_replica;
        }
        self.joined.bytes.extend_from_slice(commands);
    }

    #[inline]
    pub(super) fn place_joined(&mut self) {
        if !self.joined.bytes.is_empty() {
            let Joined { db, of_replica, .. } = self.joined;
            let bytes = Bytes::copy_from_slice(&self.joined.bytes);
            self.joined.bytes.clear();
            self.place(Piece::Commands { db, to: Audience::All, of_replica, bytes });
        }
    }
}
