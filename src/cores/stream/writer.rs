//! Writes a connection's output: first the bytes that the bus core has queued, then, if the peer is a replica, the unsent part of
//! the [commit log](coreslot_replication::commit).
//!
//! One thread at a time *drives* the writer, that is, writes to its socket. Any thread may send one small batch of output
//! without blocking. The writer's own thread takes over if more output remains, or if the socket is full.
//!
//! After a failed write, the socket is shut down. The reading side delivers the remaining input, then reports the close.

use super::backlog::Backlog;
use super::spool::{POLL_INTERVAL, Spool, SpoolOptions};
use super::transport::Transport;
use crate::commit::GroupCommit;
use crate::{clock, unpinned};
use bytes::Bytes;
use coreslot_base::lock::{lock, wait_until};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_replication::LinkId;
use coreslot_replication::commit::{CommitLog, Effort, Sink};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};

/// The maximum number of queued bytes that the bus core sends itself, instead of waking the writer thread.
const CONTROL_BYTES: usize = 4096;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Driver {
    #[default]
    None,
    Caller,
    Thread,
}

/// Bytes that are being written.
#[derive(Default)]
struct WriteBatch {
    wire: VecDeque<Bytes>,
    /// The plaintext size if the bytes came from the queue, or 0 if they came from the commit log.
    queued: usize,
}

#[derive(Default)]
struct State {
    driver: Driver,
    queue: Backlog,
    /// The offset in `queue` from which the writer is reading the spool.
    reading: Option<u64>,
    /// The size of the spooled part of `queue`, as last reported to the bus core.
    reported: u64,
    /// Whether the commit log has been attached, after which `queue` gets no more bulk data.
    follows_log: bool,
    /// Whether the commit log may have more to send.
    has_log: bool,
    /// The bytes that another thread could not send without blocking, and left for the writer thread.
    batch: WriteBatch,
    /// The number of bytes from `queue` that have been sent but not yet reported to the bus core.
    sent: usize,
    is_closed: bool,
}

impl State {
    fn has_work(&self) -> bool {
        !self.is_closed && (self.has_log || !self.queue.is_empty() || !self.batch.wire.is_empty())
    }
}

/// The output queue of a connection, and its writer thread.
pub struct Writer {
    link: LinkId,
    transport: Arc<Transport>,
    commit: Arc<GroupCommit>,
    state: Mutex<State>,
    changed: Condvar,
    spool: Spool,
    /// The spool of `State::queue`, and the signal that it has grown.
    overflow: Spool,
    queued: Condvar,
}

impl Writer {
    /// Starts the writer of a connection.
    ///
    /// # Errors
    /// If its thread cannot be spawned.
    pub fn start(link: LinkId, transport: Arc<Transport>, commit: Arc<GroupCommit>) -> io::Result<Arc<Writer>> {
        let writer = Arc::new(Writer {
            link,
            transport,
            commit,
            state: Mutex::default(),
            changed: Condvar::new(),
            spool: Spool::default(),
            overflow: Spool::default(),
            queued: Condvar::new(),
        });
        let thread = writer.clone();
        unpinned::spawn("link-writer", move || thread.run()).map(|()| writer)
    }

    /// Starts spooling the stream of a replica that is in a full sync.
    pub fn start_spool(self: Arc<Writer>, options: SpoolOptions) {
        let started = unpinned::spawn("stream-spool", move || {
            if let Err(error) = self.spool.run(&self.overflow, self.link, &options, &self.commit) {
                log::warn!(
                    "A full sync failed, because its writes cannot be spooled: {error}. Check the disk of 'dir'."
                );
                self.close();
            }
        });
        started.unwrap_or_else(|error| log::warn!("The writes during a full sync cannot be spooled: {error}"));
    }

    /// Starts spooling the queued bytes whenever the peer is slow.
    pub(crate) fn start_overflow(self: Arc<Writer>, options: SpoolOptions) {
        let started = unpinned::spawn("snapshot-spool", move || {
            if let Err(error) = self.spool_queue(&options) {
                log::warn!("A transfer failed, because its spool had to be deleted: {error}. Check the disk of 'dir'.");
                self.close();
            }
            self.overflow.delete_before(u64::MAX);
        });
        started.unwrap_or_else(|error| log::warn!("A snapshot cannot be spooled: {error}"));
    }

    fn spool_queue(&self, options: &SpoolOptions) -> io::Result<()> {
        let (mut has_advanced, mut has_warned, mut is_broken) = (false, false, false);
        loop {
            let has_more = |state: &State| has_advanced && state.queue.has_memory();
            let mut state = wait_until(&self.queued, lock(&self.state), Some(POLL_INTERVAL), has_more);
            if state.is_closed || state.follows_log && state.queue.is_empty() && state.reading.is_none() {
                return Ok(());
            }
            let (spooled, reading) = (state.queue.spooled(), state.reading);
            let chunks =
                state.queue.overflow(if is_broken { 0 } else { options.step() }, clock::monotonic_ns() / 1_000_000);
            drop(state);
            let (own, size) = (
                self.overflow.delete_before(reading.unwrap_or(spooled.start)),
                chunks.iter().map(|it| it.len() as u64).sum::<u64>(),
            );
            let used = own + self.spool.delete_before(0);
            let limit = match own {
                0 if size == 0 => Ok(0),
                0 => options.limit(used),
                _ => match options.limit(used) {
                    Err(error) => {
                        self.overflow.leave_disk(error, options)?;
                        is_broken = true;
                        continue;
                    }
                    limit => limit,
                },
            };
            // Half is left for the replication stream, without which a sync fails.
            has_advanced =
                size > 0 && limit.as_ref().is_ok_and(|&limit| own + size <= limit / 2 && used + size <= limit);
            let append =
                |limit| self.overflow.append(spooled.end..spooled.end + size, chunks.into_iter(), limit, options);
            let problem =
                match limit.and_then(|limit| if has_advanced { append(limit).map(|()| limit) } else { Ok(limit) }) {
                    Ok(_) if has_advanced => {
                        RarePath::SnapshotSpooled.reached();
                        lock(&self.state).queue.mark_spooled(spooled.end + size);
                        self.commit.wake_bus();
                        continue;
                    }
                    Ok(_) if size == 0 || has_warned => continue,
                    Ok(limit) => format!("its spool is full at {own} bytes. {}", options.remedy(limit)),
                    Err(error) => {
                        is_broken = true;
                        format!("it cannot be spooled: {error}. Check the disk of 'dir'")
                    }
                };
            log::warn!("A snapshot keeps old values in memory for a slow receiver, because {problem}.");
            has_warned = true;
        }
    }

    /// Returns how many queued bytes are in the spool, if that has changed since the last call.
    pub(crate) fn take_spooled(&self) -> Option<u64> {
        let mut state = lock(&self.state);
        let size = state.queue.spooled().end - state.queue.spooled().start;
        (!state.is_closed && std::mem::replace(&mut state.reported, size) != size).then_some(size)
    }

    /// Queues bytes for the next [`flush`](Self::flush).
    pub fn queue(&self, bytes: Bytes) {
        let mut state = lock(&self.state);
        if !bytes.is_empty() && !state.is_closed {
            state.queue.push(bytes);
            if !state.queue.spooled().is_empty() {
                self.queued.notify_one();
            }
        }
    }

    /// Sends the queued bytes. A small amount is sent on the calling thread, and a larger amount on the writer thread.
    pub fn flush(&self) {
        let state = lock(&self.state);
        let is_small = state.driver == Driver::None && state.queue.is_within(CONTROL_BYTES);
        self.start_driving(state, is_small);
    }

    /// Returns how many queued bytes were sent since the last call.
    pub fn take_sent(&self) -> usize {
        std::mem::take(&mut lock(&self.state).sent)
    }

    /// Discards unsent output, shuts the socket down and stops the thread.
    pub fn close(&self) {
        let mut state = lock(&self.state);
        (state.is_closed, state.queue) = (true, Backlog::default());
        drop(state);
        self.changed.notify_one();
        self.transport.shut_down();
    }

    fn start_driving<'a>(&'a self, mut state: MutexGuard<'a, State>, sends_inline: bool) {
        if state.driver != Driver::None || !state.has_work() {
            return;
        }
        if sends_inline {
            state.driver = Driver::Caller;
            state = self.send_batch(state, false);
        }
        state.driver = if state.has_work() { Driver::Thread } else { Driver::None };
        if state.driver == Driver::Thread {
            drop(state);
            self.changed.notify_one();
        }
    }

    fn run(&self) {
        let mut state = lock(&self.state);
        loop {
            state = wait_until(&self.changed, state, None, |state| state.driver == Driver::Thread || state.is_closed);
            if state.is_closed {
                return;
            }
            state = self.send_batch(state, true);
            if !state.has_work() {
                state.driver = Driver::None;
                state.queue.mark_idle();
            }
            if state.sent > 0 {
                self.commit.wake_bus();
            }
        }
    }

    /// Sends the next batch, releasing the lock during I/O. If the socket fills up and `may_wait` is false, stores the remainder.
    fn send_batch<'a>(&'a self, mut state: MutexGuard<'a, State>, may_wait: bool) -> MutexGuard<'a, State> {
        let (mut batch, max_bytes) = (std::mem::take(&mut state.batch), Threshold::LinkOutput.get());
        let is_new = batch.wire.is_empty();
        let mut spooled = None;
        if is_new {
            let offsets = state.queue.take(max_bytes, &mut batch.wire);
            batch.queued = (offsets.end - offsets.start) as usize;
            spooled = Some(offsets).filter(|offsets| !offsets.is_empty() && batch.wire.is_empty());
            state.reading = spooled.as_ref().map(|offsets| offsets.start);
            state.has_log &= batch.queued > 0;
        }
        drop(state);
        debug_assert!(may_wait || spooled.is_none(), "only the writer thread reads the disk");
        let pulled = match spooled {
            Some(offsets) => self.overflow.read(offsets, &mut batch.wire),
            None if batch.wire.is_empty() => self.pull(max_bytes, may_wait, &mut batch.wire),
            None => Ok(()),
        };
        let needs_thread = pulled.is_err();
        let is_from_log = batch.queued == 0 && !batch.wire.is_empty();
        let sealed = if is_new && !batch.wire.is_empty() { self.transport.seal(&mut batch.wire) } else { Ok(()) };
        let result = pulled.and(sealed).and_then(|()| self.write(&mut batch.wire, may_wait));
        if result.is_ok() && is_from_log {
            self.report(CommitLog::mark_sent);
        }
        if let Err(error) = &result
            && error.kind() != io::ErrorKind::WouldBlock
        {
            log::debug!("Writing to a replication connection failed: {error}");
            self.report(CommitLog::mark_blocked);
            self.close();
        }
        let mut state = lock(&self.state);
        state.sent += if result.is_ok() { batch.queued } else { 0 };
        (state.has_log, state.batch, state.reading) = (state.has_log || needs_thread, batch, None);
        state
    }

    fn report(&self, change: fn(&mut CommitLog, LinkId)) {
        let link = self.link;
        self.commit.report(move |log| change(log, link));
    }

    /// Takes the next part of the stream. Unless `may_wait` is set, fails with `WouldBlock` if the log is locked or the part must be
    /// read from disk.
    fn pull(&self, max_bytes: usize, may_wait: bool, wire: &mut VecDeque<Bytes>) -> io::Result<()> {
        let pull = |log: &mut CommitLog| {
            let spooled = log.pull_spooled(self.link, if may_wait { max_bytes } else { 0 });
            if spooled.is_none() {
                log.pull(self.link, max_bytes, wire);
            }
            spooled
        };
        match if may_wait { Some(self.commit.update(pull)) } else { self.commit.try_update(pull) } {
            Some(Some(offsets)) if may_wait => self.spool.read(offsets, wire),
            Some(None) => Ok(()),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn write(&self, wire: &mut VecDeque<Bytes>, may_wait: bool) -> io::Result<()> {
        loop {
            match self.transport.send(wire) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.report(CommitLog::mark_blocked);
                    if !may_wait {
                        return Err(error);
                    }
                    self.transport.wait_for_room();
                }
                result => return result,
            }
        }
    }
}

impl Sink for Writer {
    fn drive(&self, effort: Effort) {
        let mut state = lock(&self.state);
        (state.has_log, state.follows_log) = (true, true);
        let sends_inline = effort >= Effort::Send && state.queue.is_empty();
        self.start_driving(state, sends_inline);
    }
}
