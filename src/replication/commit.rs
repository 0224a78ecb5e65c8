//! The commit log: puts the data cores' batches in one order, assigns their offsets, and tracks how far they are committed.
//!
//! ```text
//! submit -> sequencer -> job (no lock) -> offsets -> backlog -> a writer per replica -> committed
//!                                                 -> the AOF's writer                 ->
//! ```
//!
//! Data cores use a [`Submitter`], and never wait for the log. Whichever thread holds its mutex absorbs their work, so its
//! methods do no I/O, and share payloads instead of copying them. Expensive operations are returned as [`Work`], which
//! `cores::commit` performs after unlocking.
//!
//! A *position* numbers a batch or a round in submission order. A position is *sequenced* once its commands have offsets, and
//! *committed* once they are written to the AOF and to the sockets of all non-lagging replicas. A replica whose socket is full is
//! *lagging* until it catches up.
//!
//! Invariants:
//! - A batch is submitted after those it depends on, because a core submits before it publishes messages or replies.
//! - No offset is assigned beyond a snapshot's cut (its point in time) until the bus core has handled the cut.

mod acks;
pub mod disk;
mod entry;
mod followers;
mod spools;
mod submitter;
mod work;

use super::LinkId;
use super::offset_timeline::OffsetTimeline;
use super::sequencer::assembly::{Assembly, ExportFilter};
use super::sequencer::{Piece, Sequencer};
use super::stream::Stream;
use acks::AckRequests;
pub use acks::ConfirmRequest;
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::audit::{self, Event};
use coreslot_contract::log::{Audience, Round, select};
use disk::DiskFeed;
use entry::{Entry, Joined, Submission};
use followers::Followers;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
pub use submitter::{Receipt, Submitter};

/// How often [`CommitLog::drain`] abandons the rounds that have opened while it abandoned the previous ones.
const MAX_ABANDONS: usize = 64;

/// The handle by which threads share the log.
pub type SharedLog = Arc<Mutex<CommitLog>>;

/// How much of a sink's I/O the calling thread may do itself. The sink's own thread does the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effort {
    /// Leave all I/O to the sink's own thread.
    Delegate,
    /// The caller may do one socket send that cannot block.
    Send,
    /// Like `Send`, and the caller may also do one write to a file.
    Write,
    /// Like `Write`, and the caller may also do an fsync.
    Sync,
}

/// A destination of the log, with its own thread.
pub trait Sink: Send + Sync {
    /// Writes the pending data, or wakes the sink's thread to write it. The log must not be locked.
    fn drive(&self, effort: Effort);
}

/// A task that interleaves the commands released by the sequencer into log order. It does not need the log's lock.
pub struct Job {
    assembly: Assembly,
    filter: Option<ExportFilter>,
}

impl Job {
    /// Interleaves the commands. Pass the result to [`CommitLog::finish`].
    pub fn run(&self) -> VecDeque<Piece> {
        self.assembly.run(self.filter.as_ref())
    }
}

/// What a thread has to do after unlocking the log.
#[derive(Default)]
pub struct Work {
    /// Jobs to run.
    pub jobs: SmallVec<[Arc<Job>; 1]>,
    /// Sinks to drive, each with its number of pending bytes.
    pub sinks: SmallVec<[(Arc<dyn Sink>, usize); 3]>,
    /// Finished jobs, whose memory is freed with this.
    retired: SmallVec<[Arc<Job>; 1]>,
}

/// The changes that other threads wait for.
pub struct Progress {
    /// The committed position, if it has advanced.
    pub committed: Option<u64>,
    /// Whether the bus core has something to do.
    pub wakes_bus: bool,
}

/// `position` is committed once the replication stream is sent up to `offset`, and the AOF has written the append numbered
/// `append`. An *append* is a chunk of commands queued for the AOF.
struct Mark {
    position: u64,
    offset: u64,
    append: u64,
}

/// The node's log: the sequencer, the backlog, and the progress of each sink.
#[derive(Default)]
pub struct CommitLog {
    submitter: Submitter,
    sequencer: Sequencer,
    /// The jobs in log order. A finished job is paired with the part of its output that has not been assigned offsets yet.
    jobs: VecDeque<(Arc<Job>, Option<VecDeque<Piece>>)>,
    unclaimed: SmallVec<[Arc<Job>; 1]>,
    retired: SmallVec<[Arc<Job>; 1]>,
    sequenced: u64,
    joined: Joined,
    /// Set while the log is stopped at a cut: the snapshot's number, and whether the cut was reported to the bus core.
    cut: Option<(u64, bool)>,
    stream: Stream,
    /// The database that is selected at the end of the stream.
    selected: Option<Db>,
    timeline: OffsetTimeline,
    /// Whether the stream is copied from this node's primary instead of being produced locally.
    is_copy: bool,
    backlog_size: u64,
    /// The offset from which the stream is kept for replicas that may reconnect.
    reserved: Option<u64>,
    /// The last result of [`announced_offset`](Self::announced_offset).
    announced: u64,
    followers: Followers,
    acks: AckRequests,
    disk: DiskFeed,
    filter: Option<ExportFilter>,
    /// The commands that `filter` has selected for a slot migration, and their total size in bytes.
    exported: Vec<(Db, Option<Vec<u8>>)>,
    exported_bytes: usize,
    uncommitted: VecDeque<Mark>,
    /// The position of the last mark.
    marked: u64,
    /// The position that the bus core waits for.
    awaited: Option<u64>,
    wakes_bus: bool,
}

/// Ordering.
impl CommitLog {
    /// Returns the log's entrance.
    pub fn submitter(&self) -> &Submitter {
        &self.submitter
    }

    /// Processes what has been submitted.
    #[inline]
    pub fn absorb(&mut self) {
        if self.take_submissions() {
            self.queue_job();
            self.advance();
        }
    }

    /// Returns whether there were any.
    #[inline(always)]
    fn take_submissions(&mut self) -> bool {
        let entries = self.submitter.0.take_items();
        if entries.is_empty() {
            return false;
        }
        let spent = entries.handle(|entry| self.accept(entry));
        self.place_joined();
        self.submitter.0.leave_spent(spent);
        true
    }

    fn may_bypass_sequencer(&self) -> bool {
        self.sequencer.is_idle() && self.jobs.is_empty() && self.filter.is_none()
    }

    /// Returns whether the entry still has memory that a data core should free.
    fn accept(&mut self, entry: &mut Entry) -> bool {
        if let Some(packed) = &entry.packed
            && self.may_bypass_sequencer()
        {
            self.join(packed, &entry.commands);
            self.sequencer.arrive(packed.ticket, 0);
            return true;
        }
        self.place_joined();
        match entry.take_submission() {
            Submission::Batch(ticket, batch) if batch.is_plain && self.may_bypass_sequencer() => {
                batch.for_each_piece(|piece| self.place(piece));
                self.sequencer.arrive(ticket, 0);
            }
            Submission::Batch(ticket, batch) => self.sequencer.push(ticket, &batch),
            Submission::Open(ticket, round, stamp) => self.sequencer.open(Some(ticket), round, stamp),
            Submission::Complete(round) => self.sequencer.complete(&round),
            Submission::Finished(job, pieces) => self.record_result(&job, pieces),
            Submission::Confirm(request) => self.confirm(request),
            Submission::Change(change) => change(self),
        }
        false
    }

    /// Returns the position of the last batch.
    pub fn position(&self) -> u64 {
        self.submitter.position()
    }

    /// Returns the position up to which all commands have offsets, and are queued for the AOF.
    pub fn sequenced(&self) -> u64 {
        self.sequenced
    }

    /// Makes the log wait for all batches of a round that the bus core is sending to the data cores.
    /// `stamp` is the current value of the mesh's clock.
    pub fn expect(&mut self, round: Round, stamp: u64) {
        self.sequencer.open(None, round, stamp);
    }

    /// Warns of a round that is overdue. `now` is in milliseconds.
    pub fn tick(&mut self, now: u64) {
        if self.sequencer.tick(now) {
            log::warn!(
                "A data core has delayed its part of a pipeline for {} ms, and later writes wait for it. Look for a long script \
                 or command.",
                limits::SEQUENCER_WAIT_MS
            );
        }
    }

    /// Returns whether so much waits for an incomplete round that new writes must be delayed.
    #[doc(hidden)]
    pub fn is_congested(&self) -> bool {
        self.sequencer.is_full()
    }

    /// Sequences every batch up to the next cut, even if rounds are incomplete. If another core has claimed a job but not
    /// finished it, runs the job again on this thread instead of waiting.
    pub fn drain(&mut self) {
        self.take_submissions();
        for _ in 0..MAX_ABANDONS {
            if !self.sequencer.abandon_rounds() || !self.take_submissions() {
                break;
            }
        }
        self.finish_jobs();
    }

    /// Like [`drain`](Self::drain), but stops before an incomplete round. No client has had a reply that depends on the rest.
    pub(crate) fn drain_for_exit(&mut self) {
        self.take_submissions();
        self.finish_jobs();
    }

    fn finish_jobs(&mut self) {
        self.queue_job();
        self.unclaimed.clear();
        self.jobs.iter_mut().for_each(|(job, pieces)| _ = pieces.get_or_insert_with(|| job.run()));
        self.advance();
    }

    /// Records the result of a job.
    pub fn finish(&mut self, job: &Arc<Job>, pieces: VecDeque<Piece>) {
        self.record_result(job, pieces);
        self.advance();
    }

    fn record_result(&mut self, job: &Arc<Job>, pieces: VecDeque<Piece>) {
        if let Some(index) = self.jobs.iter().position(|(queued, _)| Arc::ptr_eq(queued, job)) {
            RarePath::CommitOutOfOrder.reached_if(index > 0);
            self.jobs[index].1.get_or_insert(pieces);
        }
    }

    /// If the log is stopped at a snapshot's cut, returns the snapshot's number. Each cut is returned only once.
    pub fn take_cut(&mut self) -> Option<u64> {
        let (number, is_reported) = self.cut.as_mut()?;
        (!std::mem::replace(is_reported, true)).then_some(*number)
    }

    pub(crate) fn is_at_cut(&self) -> bool {
        self.cut.is_some()
    }

    /// Resumes assigning offsets after a cut.
    pub fn resume(&mut self) {
        self.cut = None;
        self.advance();
    }

    fn queue_job(&mut self) {
        let assembly = self.sequencer.release();
        if !assembly.has_commands() && (self.jobs.is_empty() || assembly.positions == 0) {
            self.mark_sequenced(assembly.positions, assembly.made_ns);
        } else {
            let job = Arc::new(Job { assembly, filter: self.filter.clone() });
            self.unclaimed.push(job.clone());
            self.jobs.push_back((job, None));
        }
    }

    fn mark_sequenced(&mut self, positions: u64, made_ns: u64) {
        self.sequenced += positions;
        if positions > 0 && self.stream.is_active() && !self.is_copy {
            self.timeline.record(made_ns, self.stream.end());
        }
    }

    /// Assigns offsets to the results of the finished jobs at the front of the queue.
    fn advance(&mut self) {
        while self.cut.is_none()
            && let Some((job, Some(pieces))) = self.jobs.front_mut()
        {
            match pieces.pop_front() {
                Some(piece) => self.place(piece),
                None => {
                    let Assembly { positions, made_ns, .. } = job.assembly;
                    self.mark_sequenced(positions, made_ns);
                    self.retired.extend(self.jobs.pop_front().map(|(job, _)| job));
                }
            }
        }
        self.end_step();
    }

    fn place(&mut self, piece: Piece) {
        match piece {
            Piece::Commands { db, to, of_replica, bytes } => {
                if !of_replica && to != Audience::Disk {
                    self.append_on(db, &bytes);
                    if to == Audience::All {
                        self.disk.lineage.wrote(self.stream.is_active().then(|| self.stream.end()), bytes.len());
                    }
                }
                if to != Audience::Replicas {
                    self.disk.add(db, bytes);
                }
            }
            Piece::Exported(db, commands) if self.filter.is_some() => {
                let was_small = self.exported_bytes < Threshold::LinkOutput.get();
                self.exported_bytes += commands.as_ref().map_or(0, Vec::len);
                self.wakes_bus |= commands.is_none() || was_small && self.exported_bytes >= Threshold::LinkOutput.get();
                self.exported.push((db, commands));
            }
            Piece::Cut(number) => {
                audit::report(|| Event::CutLogged(number, self.stream.end()));
                (self.cut, self.wakes_bus) = (Some((number, false)), true);
            }
            Piece::Exported(..) => {}
        }
    }

    /// Queues the newly sequenced commands for the AOF. Records how far the replicas' writers and the AOF writer must get before
    /// those commands count as committed.
    fn end_step(&mut self) {
        self.disk.add_lineage(!self.is_copy, true);
        let (position, offset) = (self.sequenced, self.stream.end());
        let append = self.disk.flush((!self.is_copy).then_some(offset));
        match self.uncommitted.back_mut() {
            _ if std::mem::replace(&mut self.marked, position) == position => {}
            Some(last) if (last.offset, last.append) == (offset, append) => last.position = position,
            _ => self.uncommitted.push_back(Mark { position, offset, append }),
        }
        self.sequence_requests();
        self.trim();
    }
}

/// The stream.
impl CommitLog {
    /// Returns the stream.
    pub fn stream(&self) -> &Stream {
        &self.stream
    }

    /// Returns the database that is selected at the end of a primary's stream.
    pub fn selected(&self) -> Option<Db> {
        self.selected
    }

    /// Forces a SELECT before the next command in the stream.
    pub fn forget_db(&mut self) {
        self.selected = None;
    }

    /// Starts keeping a backlog.
    pub fn activate(&mut self) {
        self.stream.activate();
        self.disk.lineage.share();
    }

    /// Frees the backlog and unregisters the replicas.
    pub fn deactivate(&mut self) {
        self.restart(self.stream.end());
        self.stream.deactivate();
        self.selected = None;
    }

    /// Restarts the stream at `offset` with an empty backlog, and unregisters the replicas.
    pub fn restart(&mut self, offset: u64) {
        self.stream.restart(offset);
        self.followers.clear();
        self.acks.reset();
        self.uncommitted.iter_mut().for_each(|mark| mark.offset = 0);
        self.announced = offset;
    }

    /// Sets whether the stream is copied from this node's primary. If so, this node adds no commands of its own to the stream.
    pub fn set_copy(&mut self, is_copy: bool) {
        self.acks.reset();
        if std::mem::replace(&mut self.is_copy, is_copy) && !is_copy {
            audit::report(|| Event::Promoted);
            (self.timeline, self.selected) = (OffsetTimeline::from(self.stream.end()), None);
        }
    }

    /// Appends commands to a primary's stream, preceded by a SELECT if `db` is not the selected database.
    pub fn append_on(&mut self, db: Db, commands: &Bytes) {
        if self.stream.is_active() {
            if self.selected.replace(db) != Some(db) {
                self.stream.append(&select(db));
            }
            self.stream.share(commands);
        }
        audit::report(|| Event::Logged(db, commands, self.stream.is_active().then(|| self.stream.end())));
    }

    /// Appends bytes that need no database: a PING, or a part of the primary's stream.
    pub fn append(&mut self, bytes: &Bytes) {
        self.stream.share(bytes);
        audit::report(|| Event::Applied(bytes, self.stream.end()));
        self.trim();
    }

    /// Sets how much of the stream is retained besides what the replicas need: the last `size` bytes, and everything from offset
    /// `reserved` onward.
    pub fn set_backlog(&mut self, size: u64, reserved: Option<u64>) {
        (self.backlog_size, self.reserved) = (size, reserved);
        self.trim();
    }

    fn trim(&mut self) {
        self.stream.trim(self.backlog_size, self.followers.needed().min(self.reserved.unwrap_or(u64::MAX)));
    }

    /// Returns the end offset of the batches created up to `time_ns`.
    pub fn offset_at(&self, time_ns: u64) -> u64 {
        self.timeline.offset_at(time_ns)
    }

    /// Returns a monotonic replication offset to announce to other nodes. Unless `is_exact` is set, it covers only data
    /// written to the sockets of all non-lagging replicas, so those replicas will reach the offset even if this process crashes.
    pub fn announced_offset(&mut self, is_exact: bool) -> u64 {
        let limit = if is_exact || self.is_copy { u64::MAX } else { self.followers.sent() };
        self.announced = self.announced.max(self.stream.end().min(limit));
        self.announced
    }

    /// Panics if the state is inconsistent.
    pub fn check_invariants(&self) {
        self.stream.check_invariants();
        assert!(
            self.followers.is_empty() || self.stream.has(self.followers.needed()),
            "a replica is outside the backlog"
        );
        let queued: u64 = self.jobs.iter().map(|(job, _)| job.assembly.positions).sum();
        assert_eq!(self.sequenced + queued, self.sequencer.released(), "a batch was lost");
        assert!(self.cut.is_none() || !self.jobs.is_empty(), "later batches could bypass a cut");
    }
}

/// Replicas.
impl CommitLog {
    /// Registers a replica and retains the stream from `offset` for it. Returns false if `offset` is not in the backlog.
    pub fn add_replica(&mut self, link: LinkId, offset: u64) -> bool {
        self.stream.has(offset).then(|| self.followers.add(link, offset)).is_some()
    }

    /// Lets `sink` send the stream to a replica.
    pub fn attach(&mut self, link: LinkId, sink: Arc<dyn Sink>) {
        let end = self.stream.end();
        self.followers.get_mut(link).into_iter().for_each(|follower| follower.attach(sink.clone(), end));
    }

    /// Unregisters a replica.
    pub fn remove_replica(&mut self, link: LinkId, was_online: bool) {
        self.followers.remove(link, was_online, self.stream.end());
    }

    /// Returns the number of stream bytes not yet written to a replica's socket, or `None` if it is not registered.
    pub fn unsent(&self, link: LinkId) -> Option<u64> {
        self.followers.get(link).map(|follower| follower.unsent(self.stream.end()))
    }

    /// Returns the offset up to which a replica's writer has read the stream, or `None` if it is not registered.
    pub fn taken(&self, link: LinkId) -> Option<u64> {
        self.followers.get(link).map(|follower| follower.taken)
    }

    /// Appends up to `max_bytes` of a replica's pending data to `out`. If nothing is pending, the replica's sink idles until new
    /// data arrives.
    pub fn pull(&mut self, link: LinkId, max_bytes: usize, out: &mut VecDeque<Bytes>) {
        let Some(follower) = self.followers.get_mut(link).filter(|follower| follower.has_sink()) else { return };
        if self.acks.is_due() && self.cut.is_none() {
            self.acks.append_getack(&mut self.stream);
        }
        let count = self.stream.read(follower.taken, max_bytes, out);
        follower.taken += count as u64;
        follower.is_idle = count == 0;
    }

    /// Records that all pulled data was written to a replica's socket. If more is pending, its sink is driven again.
    pub fn mark_sent(&mut self, link: LinkId) {
        let Some(follower) = self.followers.get_mut(link) else { return };
        follower.caught_up(self.stream.end());
        follower.is_idle = true;
        self.trim();
    }

    /// Records that a replica's socket is full or broken.
    pub fn mark_blocked(&mut self, link: LinkId) {
        if let Some(follower) = self.followers.get_mut(link) {
            follower.block();
            self.wakes_bus = true;
        }
    }

    /// Returns the highest offset at which a full or closed socket has interrupted an online replica's stream.
    pub fn interrupted_at(&self, is_online: impl Fn(LinkId) -> bool) -> Option<u64> {
        self.followers.interrupted_at(self.stream.end(), is_online)
    }

    /// Returns whether a disconnected replica has missed writes, and the bus core has not yet told the cluster that this node's
    /// offset is ahead of that replica's. The replies to those writes wait until the cluster is told.
    pub fn has_unreported_miss(&self) -> bool {
        self.followers.has_unreported_miss(self.stream.end())
    }

    /// Records that the bus core has reported the writes that a disconnected replica missed. This releases their replies.
    pub fn mark_reported(&mut self) {
        self.followers.mark_reported();
    }

    /// Asks the replicas for acknowledgements now, or as soon as a cut is handled.
    pub fn ask_for_acks(&mut self) {
        debug_assert!(!self.is_copy);
        if self.cut.is_some() { self.acks.schedule_getack() } else { self.acks.append_getack(&mut self.stream) }
    }

    /// Queues a data core's request to be notified once all batches submitted so far satisfy an `ack-policy`. Schedules a GETACK
    /// if the request's policy needs replicas.
    pub fn confirm(&mut self, request: ConfirmRequest) {
        self.acks.push(self.position(), request);
        self.sequence_requests();
    }

    fn sequence_requests(&mut self) {
        let can_request_acks = !self.is_copy && !self.followers.is_empty();
        self.wakes_bus |= self.acks.advance(self.sequenced, self.stream.end(), can_request_acks);
    }

    /// Takes the requests whose batches are sequenced, each with the offset that a replica must acknowledge.
    pub fn take_requests(&mut self) -> Vec<(ConfirmRequest, u64)> {
        self.acks.take_sequenced()
    }
}

/// The AOF and slot exports.
impl CommitLog {
    /// Returns the feed of appends to the AOF.
    pub fn disk(&mut self) -> &mut DiskFeed {
        &mut self.disk
    }

    /// Sets whether the AOF records a primary's offset after each append. If so, records the current offset immediately.
    pub fn record_offsets(&mut self, is_wanted: bool) {
        self.disk.set_offsets(is_wanted);
        self.disk.flush((!self.is_copy).then_some(self.stream.end()));
    }

    pub(crate) fn lineage(&mut self) -> &mut crate::lineage::Tracker {
        &mut self.disk.lineage
    }

    /// Appends the lineage to the AOF, if that lacks it.
    #[doc(hidden)]
    pub fn record_lineage(&mut self) {
        self.disk.add_lineage(!self.is_copy, false);
        self.disk.flush(None);
    }

    /// Records that a replica has applied history `id` up to `end`. In a strict shard, its AOF says so at once.
    pub(crate) fn record_applied(&mut self, id: &str, written: Option<u64>, end: u64) {
        self.disk.record_applied(id, written, end, !self.is_copy);
    }

    /// Starts or stops collecting the commands for a slot export.
    pub fn set_export(&mut self, filter: Option<ExportFilter>) {
        self.filter = filter;
        self.take_exported();
    }

    /// Returns the commands collected for the slot export since the last call, with their databases. `None` marks a command that
    /// makes the migration impossible, such as FLUSHALL.
    pub fn take_exported(&mut self) -> Vec<(Db, Option<Vec<u8>>)> {
        self.exported_bytes = 0;
        std::mem::take(&mut self.exported)
    }
}

#[cfg(test)]
pub(super) mod tests;
