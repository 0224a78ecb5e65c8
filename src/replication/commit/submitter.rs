//! Passes work to the commit log without its lock. It takes effect with the next [`CommitLog::absorb`].

use super::entry::{Entry, Submission, packable};
use super::{CommitLog, ConfirmRequest, Job};
use crate::sequencer::Ticket;
use crate::sequencer::batch::{Prepared, content_of};
use coreslot_contract::log::{Content, LogEntry, Round, Share};
use coreslot_mesh::intake::Intake;
use std::sync::Arc;

/// The result of [`Submitter::submit`].
#[derive(Clone, Copy)]
pub struct Receipt {
    /// The entry's commands are committed with this position. It is 0 if there are none.
    pub position: u64,
    /// Whether the log can now make progress.
    pub is_due: bool,
}

/// The entrance of a commit log, for any thread.
#[derive(Clone, Default)]
pub struct Submitter(pub(super) Arc<Intake<Entry>>);

impl Submitter {
    /// Submits an entry of a core's log at monotonic time `now_ns`.
    pub fn submit(&self, entry: LogEntry, now_ns: u64) -> Receipt {
        match entry {
            LogEntry::Batch(batch) => self.add_batch(content_of(batch, true), now_ns),
            LogEntry::Begin(share, stamp) => {
                self.begin(&share.round, stamp, now_ns);
                Receipt { position: 0, is_due: false }
            }
            LogEntry::End(share) => Receipt { position: 0, is_due: self.end(share.round) },
            LogEntry::Whole(share, stamp, batch) => {
                self.begin(&share.round, stamp, now_ns);
                let receipt = batch.map(|batch| self.deposit(&share, stamp, content_of(batch, false), now_ns));
                let Receipt { position, is_due } = receipt.unwrap_or(Receipt { position: 0, is_due: false });
                Receipt { position, is_due: self.end(share.round) || is_due }
            }
        }
    }

    /// Like [`submit`](Self::submit), for an entry that another thread will absorb. A small batch then costs that thread only
    /// the cache lines of its commands.
    #[doc(hidden)]
    pub fn submit_packed(&self, entry: LogEntry, now_ns: u64) -> Receipt {
        let LogEntry::Batch(batch) = entry else { return self.submit(entry, now_ns) };
        let Some(db) = packable(&batch) else { return self.submit(LogEntry::Batch(batch), now_ns) };
        let mut position = 0;
        let ticket = || {
            position = self.0.take_ticket();
            Ticket { position, made_ns: now_ns }
        };
        self.0.free_spent();
        self.0.push_with(|entry| entry.pack(batch, db, ticket));
        Receipt { position, is_due: true }
    }

    fn push(&self, submission: Submission) {
        self.0.push_with(|entry| entry.submission = Some(submission));
    }

    fn with_ticket(&self, made_ns: u64, submission: impl FnOnce(Ticket) -> Submission) -> u64 {
        let position = self.0.take_ticket();
        self.push(submission(Ticket { position, made_ns }));
        position
    }

    fn add_batch(&self, content: Content, now_ns: u64) -> Receipt {
        let batch = Arc::new(Prepared::new(content));
        Receipt { position: self.with_ticket(now_ns, |ticket| Submission::Batch(ticket, batch)), is_due: true }
    }

    fn begin(&self, round: &Round, stamp: u64, now_ns: u64) {
        round.begin(stamp, || self.with_ticket(now_ns, |ticket| Submission::Open(ticket, round.clone(), stamp)));
    }

    fn deposit(&self, Share { round, index }: &Share, stamp: u64, content: Content, now_ns: u64) -> Receipt {
        let (Some(position), size) = (round.ticket_for(stamp), content.bytes.len()) else {
            return self.add_batch(content, now_ns);
        };
        match round.deposit(*index, content, size) {
            Some(rejected) => self.add_batch(rejected, now_ns),
            None => Receipt { position, is_due: false },
        }
    }

    fn end(&self, round: Round) -> bool {
        round.finish().then(|| self.push(Submission::Complete(round))).is_some()
    }

    /// Runs a job, and submits its result.
    pub fn run(&self, job: Arc<Job>) {
        let pieces = job.run();
        self.push(Submission::Finished(job, pieces));
    }

    /// Submits a call of [`CommitLog::confirm`].
    pub fn confirm(&self, request: ConfirmRequest) {
        self.push(Submission::Confirm(request));
    }

    /// Submits any other change.
    pub fn defer(&self, change: impl FnOnce(&mut CommitLog) + Send + 'static) {
        self.push(Submission::Change(Box::new(change)));
    }

    /// Returns the highest position so far.
    pub fn position(&self) -> u64 {
        self.0.last_ticket()
    }

    /// Returns whether there is anything to absorb. A thread that has held the log's lock must check this afterwards.
    #[inline]
    pub fn has_pending(&self) -> bool {
        self.0.has_pending()
    }
}
