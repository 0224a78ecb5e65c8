//! The state of the AOF writer, and the tasks that write, fsync and replace its files.

use super::buffer::{Buffer, write_chunks};
use super::deferred::Deferred;
use super::{Event, Incr, Sizes, Task};
use crate::aof::directory::{Directory, Names, Outcome};
use crate::aof::moving::Moving;
use crate::aof::tickets::Tickets;
use crate::folder;
use crate::log::last_words;
use bytes::Bytes;
use coreslot_base::lock::lock;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::settings::Fsync;
use coreslot_cores::commit::GroupCommit;
use std::fs::File;
use std::io;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How long a write may be postponed while an fsync is in flight. Source: Redis 7.0 `flushAppendOnlyFile`.
const MAX_DELAY: Duration = Duration::from_secs(2);
/// The minimum interval between logged errors. Source: Redis 7.0 `AOF_WRITE_LOG_ERROR_RATE`.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The files to fsync in the background, oldest first, and the tickets that wait for them.
pub(super) type SyncJob = (Vec<Arc<File>>, Vec<u64>);

/// What to do with the base of the current rewrite.
#[derive(Default)]
enum Rewrite {
    /// Install the base in the current directory.
    #[default]
    InPlace,
    /// Install the base in another directory, and switch the AOF to that directory.
    Moving(Moving),
    /// Discard the base, because the rewrite has failed with this error.
    Failed(String),
}

/// The writer's state. It is used by the AOF thread, or by a data core that writes an append directly.
pub(super) struct Thread {
    directory: Directory,
    to_sync: Sender<SyncJob>,
    events: Sender<Event>,
    commit: Arc<GroupCommit>,
    policy: Fsync,
    /// Whether fsyncs are suspended because of a snapshot.
    skips_fsync: bool,
    auto_gc: bool,
    /// The current incremental file. Shared with the fsync thread, so that an fsync needs no additional file descriptor.
    file: Option<Arc<File>>,
    /// The earlier incremental files. Each stays open until it is fsynced, or a rewrite has replaced it.
    previous: Vec<Arc<File>>,
    /// Whether a cut may have left a [marker](crate::aof::unsynced).
    has_marker: bool,
    /// Whether an fsync has failed since the last cut. The base of that cut may not repair the damage.
    is_damaged_after_cut: bool,
    /// Whether the file is not yet listed in the manifest.
    temporary: bool,
    /// Whether a command has been appended since the last cut, and not only annotations.
    has_commands: bool,
    rewrite: Rewrite,
    /// The size of the base file in bytes.
    base: u64,
    size: u64,
    synced: u64,
    buffer: Buffer,
    /// The sequence number of the latest *append* (chunk of commands from the commit log) that `flush` has not processed yet.
    appended: Option<u64>,
    /// The number of the latest append whose replies may be sent to clients. `report` returns and clears it.
    releasable: Option<u64>,
    deferred: Deferred,
    /// The number of fsyncs in flight.
    syncing: usize,
    /// How many of them cover only earlier files, and so cannot block a write.
    syncing_previous: usize,
    /// The pending *tickets*: requests to be notified once the AOF is fsynced.
    tickets: Tickets,
    synced_at: Instant,
    postponed_since: Option<Instant>,
    failing: bool,
    error_logged_at: Option<Instant>,
    delayed: u64,
    sleep: Duration,
    published: Arc<Mutex<Sizes>>,
    has_events: bool,
}

impl Thread {
    pub(super) fn new(
        directory: Directory,
        to_sync: Sender<SyncJob>,
        events: Sender<Event>,
        published: Arc<Mutex<Sizes>>,
        commit: Arc<GroupCommit>,
    ) -> Thread {
        Thread {
            directory,
            to_sync,
            events,
            commit,
            policy: Fsync::default(),
            skips_fsync: false,
            auto_gc: true,
            file: None,
            previous: Vec::new(),
            has_marker: false,
            is_damaged_after_cut: false,
            temporary: false,
            has_commands: false,
            rewrite: Rewrite::default(),
            base: 0,
            size: 0,
            synced: 0,
            buffer: Buffer::default(),
            appended: None,
            releasable: None,
            deferred: Deferred::default(),
            syncing: 0,
            syncing_previous: 0,
            tickets: Tickets::default(),
            synced_at: Instant::now(),
            postponed_since: None,
            failing: false,
            error_logged_at: None,
            delayed: 0,
            sleep: Duration::ZERO,
            published,
            has_events: false,
        }
    }

    /// Ends a batch of tasks: does the writes and fsyncs that are due, and answers the tickets (fsync requests).
    pub(super) fn finish_round(&mut self) {
        self.flush(false);
        self.sync_if_due();
        self.serve_tickets();
    }

    /// Publishes the sizes, and wakes the bus core if there are new events. Returns the number of the latest append whose replies
    /// may now be sent to clients.
    pub(super) fn report(&mut self) -> Option<u64> {
        self.publish_sizes();
        if std::mem::take(&mut self.has_events) {
            self.commit.wake_bus();
        }
        self.releasable.take()
    }

    /// Returns whether a data core may append on its own thread. The append must take at most one write(2), must not wait for a
    /// background fsync, and must not need the AOF thread to start a timer. Under `appendfsync always` the caller also does the
    /// fsync, so `may_sync` must be true.
    pub(super) fn may_append_directly(&self, may_sync: bool) -> bool {
        let is_plain =
            self.file.is_some() && !self.failing && self.sleep.is_zero() && !matches!(self.rewrite, Rewrite::Moving(_));
        let is_unblocked = match self.postponed_since {
            Some(since) => since.elapsed() < MAX_DELAY / 2 && self.buffer.size < Threshold::LogUnwritten.get() / 2,
            None => self.syncing == 0 && self.buffer.is_empty(),
        };
        let fits_policy = match self.policy {
            Fsync::No => true,
            Fsync::EverySecond => self.needs_timer(),
            Fsync::Always => may_sync,
        };
        is_plain && is_unblocked && fits_policy
    }

    /// Appends on the caller's thread. Returns false if the write failed.
    pub(super) fn append_directly(&mut self, append: Task) -> bool {
        self.execute(append);
        self.flush(false);
        !self.failing
    }

    pub(super) fn needs_timer(&self) -> bool {
        let to_sync = self.policy == Fsync::EverySecond && self.synced != self.size;
        self.file.is_some() && (!self.buffer.is_empty() || to_sync)
    }

    fn notify(&self, event: Event) {
        self.publish_sizes();
        if self.events.send(event).is_ok() {
            self.commit.wake_bus();
        }
    }

    /// Sends a frequent event without waking the bus core. `report` wakes it once, after the current batch of tasks.
    fn notify_batched(&mut self, event: Event) {
        self.has_events |= self.events.send(event).is_ok();
    }

    pub(super) fn execute(&mut self, task: Task) {
        match task {
            Task::Configure(policy, skips_fsync) => (self.policy, self.skips_fsync) = (policy, skips_fsync),
            Task::Start(snapshot, empty) => self.start(snapshot, &empty),
            Task::Append(chunks, number) => {
                if let Rewrite::Moving(moving) = &mut self.rewrite
                    && let Err(error) = moving.write(&chunks.concat())
                {
                    self.rewrite = Rewrite::Failed(error);
                }
                self.has_commands = self.has_commands || chunks.iter().any(|chunk| chunk.contains(&b'*'));
                self.buffer.size += chunks.iter().map(Bytes::len).sum::<usize>();
                self.buffer.chunks.extend(chunks);
                self.appended = Some(number);
            }
            Task::Keep(path) => {
                // Ignore `NotFound`: a file that has since been deleted needs no fsync.
                if let Some(error) =
                    folder::sync_file(&path).err().filter(|error| error.kind() != io::ErrorKind::NotFound)
                {
                    log::warn!("Fail to fsync {}: {error}", path.display());
                }
            }
            Task::Persist => {
                self.flush(true);
                let result = self.sync_files();
                self.report_sync(result, Vec::new());
            }
            Task::Flush => {
                self.flush(true);
                self.notify(Event::Flushed);
            }
            Task::Cut(number, incr, names) => {
                // Drop any abandoned move first, which deletes its file.
                (self.rewrite, self.is_damaged_after_cut) = (Rewrite::default(), false);
                self.rewrite = self.cut(incr, names).unwrap_or_else(|error| {
                    self.notify(Event::Uncut(number, error.clone()));
                    Rewrite::Failed(error)
                });
            }
            Task::Rewritten(path, snapshot) => self.rewritten(&path, snapshot),
            Task::GiveUp => {
                if self.temporary {
                    self.forget_file();
                    self.directory.delete_temporary();
                }
                self.rewrite = Rewrite::default();
            }
            Task::Adopt(directory) => {
                self.directory = *directory;
                self.base = self.directory.base_size();
                self.measure_file();
            }
            Task::Renamed(old, new) => self.directory.names.follow_rename(&old, &new),
            Task::Collect(auto_gc) => {
                self.auto_gc = auto_gc;
                self.delete_history_if_enabled();
            }
            Task::Close => {
                self.close();
                self.notify(Event::Closed);
            }
            Task::Sleep(time) => self.sleep = time,
            Task::Sync(ticket) => self.tickets.requested.push(ticket),
            Task::Synced(result, tickets) => {
                self.syncing = self.syncing.saturating_sub(1);
                self.syncing_previous = self.syncing_previous.saturating_sub(1);
                if result.is_ok() && self.syncing == 0 {
                    self.forget_previous();
                }
                match &result {
                    Err(error) if !self.deferred.is_empty() => exit_after_failed_sync(error),
                    _ => self.releasable = self.deferred.end_sync().max(self.releasable),
                }
                self.report_sync(result, tickets);
            }
            Task::End => self.close(),
        }
    }

    /// Answers the tickets of a completed fsync, or reports its failure.
    fn report_sync(&mut self, result: io::Result<()>, tickets: Vec<u64>) {
        self.tickets.damaged |= result.is_err();
        if self.tickets.damaged {
            self.tickets.waiting.extend(tickets);
        } else if !tickets.is_empty() {
            self.notify_batched(Event::Synced(tickets, true));
        }
        if let Err(error) = result {
            RarePath::AofFsyncFailed.reached();
            self.is_damaged_after_cut = true;
            self.log_error(&format!("Fail to fsync the AOF file: {error}"));
            self.set_error(Some(error.to_string()));
            self.notify(Event::Damaged);
        }
    }

    /// Reads the file's size again, because loading may have truncated it to its last complete command.
    fn measure_file(&mut self) {
        match self.file.as_ref().map_or(Ok(0), |file| file.metadata().map(|found| found.len())) {
            Ok(size) => (self.size, self.synced) = (size, self.synced.min(size)),
            Err(error) => {
                log::warn!("Cannot read the size of the AOF file, so it will be rewritten: {error}");
                self.notify(Event::Damaged);
            }
        }
    }

    fn start(&mut self, snapshot: bool, empty: &[u8]) {
        let started = self.directory.start(snapshot, empty).map(|(file, size)| {
            self.base = self.directory.base_size();
            (self.file, self.size, self.synced, self.temporary) = (Some(file.into()), size, size, false);
            self.sizes()
        });
        self.notify(Event::Started(started));
        self.delete_history_if_enabled();
    }

    /// Creates the incremental file for the writes after the cut of a rewrite. Returns what to do with the rewrite's base.
    fn cut(&mut self, incr: Incr, names: Names) -> Outcome<Rewrite> {
        self.flush(true);
        if names != self.directory.names {
            if incr == Incr::Listed {
                return Moving::begin(names).map(Rewrite::Moving);
            }
            // Switch to the new directory at once, because the old one has no complete AOF to preserve.
            self.directory = Directory::open(names)?;
        }
        if incr == Incr::None {
            return Ok(Rewrite::InPlace);
        }
        if !self.buffer.is_empty() {
            // Fail the rewrite: its base includes the buffered commands, so writing them to the new file would apply them twice.
            return Err("Cannot flush pending writes to the AOF before the rewrite".to_owned());
        }
        let temporary = incr == Incr::Temporary;
        self.has_marker = true;
        if let Some(before) = self.file.replace(self.directory.new_incr(temporary)?.into()) {
            self.previous.extend((self.size > 0).then_some(before));
            // Fsync the previous file one last time, in the background.
            let _ = self.to_sync.send((self.previous.clone(), Vec::new())).map(|()| self.syncing += 1);
        }
        self.syncing_previous = self.syncing;
        (self.size, self.synced, self.temporary, self.has_commands) = (0, 0, temporary, false);
        self.synced_at = Instant::now();
        Ok(Rewrite::InPlace)
    }

    /// Closes the earlier files, which are fsynced or replaced.
    fn forget_previous(&mut self) {
        self.previous.clear();
        if std::mem::take(&mut self.has_marker)
            && let Err(error) = self.directory.clear_markers()
        {
            log::warn!("{error}");
        }
    }

    fn rewritten(&mut self, path: &std::path::Path, snapshot: bool) {
        let mut result = match std::mem::take(&mut self.rewrite) {
            Rewrite::InPlace => self.directory.rewritten(path, snapshot, self.file.is_some(), self.temporary),
            Rewrite::Moving(moving) => moving.finish(path, snapshot).map(|(directory, file, size)| {
                log::info!("Moved the AOF to {}", directory.names.dir.display());
                (self.directory, self.file, self.size, self.synced) = (directory, Some(file.into()), size, size);
                // Drop the bytes buffered for the old file: they are already in the new base or the new incremental file.
                self.buffer.clear();
            }),
            Rewrite::Failed(error) => Err(error),
        };
        if result.is_ok() {
            self.temporary = false;
            self.tickets.damaged = self.is_damaged_after_cut;
            self.forget_previous();
            self.base = self.directory.base_size();
            self.delete_history_if_enabled();
            result = self.recover();
        } else {
            // Discard the unused base.
            let _ = std::fs::remove_file(path);
        }
        self.notify(Event::Rewritten(result));
    }

    /// Clears the error state after a rewrite if the new file can be fsynced. Data lost from the old files no longer matters.
    fn recover(&mut self) -> Outcome<()> {
        if !self.failing || !self.buffer.is_empty() {
            return Ok(());
        }
        if let Err(error) = self.sync_files() {
            self.tickets.damaged = true;
            self.notify(Event::Damaged);
            return Err(format!("Fail to fsync the AOF file: {error}"));
        }
        self.synced = self.size;
        self.set_error(None);
        Ok(())
    }

    fn delete_history_if_enabled(&mut self) {
        if self.auto_gc
            && let Err(error) = self.directory.delete_history()
        {
            log::warn!("{error}");
        }
    }

    /// Writes the buffer, and records which appends may be acknowledged to clients. Unless `force` is set, an fsync in flight
    /// may postpone the write.
    fn flush(&mut self, force: bool) {
        let defers = self.policy == Fsync::Always
            && !self.skips_fsync
            && (!self.deferred.is_empty() || !force && self.buffer.size > Threshold::InlineCommit.get());
        if self.file.is_none() {
            self.buffer.clear();
        } else if !self.buffer.is_empty() && (force || !self.postpones()) {
            self.write();
        }
        let is_unsynced = self.synced != self.size || !self.deferred.is_empty();
        if self.policy == Fsync::Always && !self.skips_fsync && is_unsynced && (force || !defers) {
            self.sync_now();
        }
        match self.appended.take() {
            Some(number) if self.failing => self.notify_batched(Event::Unwritten(number)),
            Some(number) if defers => self.deferred.push(number),
            number => self.releasable = number.or(self.releasable),
        }
    }

    fn postpones(&mut self) -> bool {
        if self.policy != Fsync::EverySecond || self.syncing == self.syncing_previous {
            return false;
        }
        let since = *self.postponed_since.get_or_insert_with(Instant::now);
        if since.elapsed() < MAX_DELAY {
            RarePath::AofWritePostponed.reached();
            return true;
        }
        self.delayed += 1;
        log::info!(
            "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting for fsync \
             to complete, this may slow down Redis."
        );
        false
    }

    fn write(&mut self) {
        self.postponed_since = None;
        let Some(file) = self.file.as_mut().filter(|_| !self.buffer.is_empty()) else { return };
        if !self.sleep.is_zero() {
            std::thread::sleep(self.sleep);
        }
        let (written, result) = write_chunks(file, &self.buffer.chunks);
        match result {
            Ok(()) => {
                self.record_written(written);
                self.set_error(None);
            }
            Err(error) => {
                RarePath::AofWriteFailed.reached();
                // Truncate the partial write before the retry. If truncation fails, the retry skips the bytes already written.
                let truncated = file.set_len(self.size);
                self.log_error(&format!("Error writing to the AOF file: {error}"));
                if let Err(error) = truncated {
                    self.log_error(&format!("Could not remove short write from the append-only file: {error}"));
                    self.record_written(written);
                }
                if self.policy == Fsync::Always {
                    fatal("Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting...");
                }
                self.set_error(Some(error.to_string()));
            }
        }
    }

    /// Records that `bytes` bytes of the buffer were written.
    fn record_written(&mut self, bytes: usize) {
        self.size += bytes as u64;
        self.buffer.advance(bytes);
    }

    /// Returns the files that an fsync must cover. Earlier files come first, so that a power loss cannot leave a gap.
    fn files(&self) -> impl Iterator<Item = &Arc<File>> {
        self.previous.iter().chain(&self.file)
    }

    fn sync_files(&self) -> io::Result<()> {
        self.files().try_for_each(|file| file.sync_data())
    }

    fn sync_now(&mut self) {
        if let Err(error) = self.sync_files() {
            exit_after_failed_sync(&error);
        }
        self.synced = self.size;
        self.synced_at = Instant::now();
    }

    fn sync_if_due(&mut self) {
        let is_periodic = self.policy == Fsync::EverySecond && self.synced != self.size && !self.skips_fsync;
        let is_due = !self.deferred.is_empty() || is_periodic && self.synced_at.elapsed() >= Duration::from_secs(1);
        if is_due && self.syncing == 0 {
            RarePath::AofFsyncDeferred.reached_if(!self.deferred.is_empty());
            self.begin_sync();
        }
    }

    /// Returns whether every write is in a file that a restart would load. Only then does an fsync make all writes durable.
    fn is_complete(&self) -> bool {
        self.file.is_some() && !self.temporary && !self.tickets.damaged && self.buffer.is_empty()
    }

    /// Starts a background fsync, whose completion answers the tickets that it covers.
    fn begin_sync(&mut self) {
        self.deferred.begin_sync();
        if self.file.is_some() {
            (self.synced, self.synced_at) = (self.size, Instant::now());
            self.syncing += 1;
            let tickets = if self.is_complete() { std::mem::take(&mut self.tickets.waiting) } else { Vec::new() };
            // The send cannot fail, because the fsync thread runs until this sender is dropped.
            let _ = self.to_sync.send((self.files().cloned().collect(), tickets));
        } else {
            // The file was fsynced when it was closed, so the deferred appends need no further fsync.
            self.releasable = self.deferred.end_sync().max(self.releasable);
        }
    }

    /// Answers all tickets (fsync requests) if the AOF is fully fsynced. Otherwise answers "not yet" to the new ones and starts
    /// an fsync, unless one is running or `appendfsync` is `no`. If the AOF has no base or is damaged, tickets wait for a
    /// rewrite.
    fn serve_tickets(&mut self) {
        if self.tickets.is_empty() {
            return;
        }
        let is_complete = self.is_complete();
        let is_synced = is_complete && self.syncing == 0 && self.synced == self.size;
        for (tickets, is_synced) in self.tickets.take(is_synced) {
            self.notify_batched(Event::Synced(tickets, is_synced));
        }
        // A rewrite or a full sync makes all writes durable under any policy. Our own annotations must not hide that.
        let may_sync = (self.policy != Fsync::No || !self.has_commands) && self.syncing == 0;
        if is_complete && may_sync && !self.tickets.waiting.is_empty() {
            self.begin_sync();
        }
    }

    fn close(&mut self) {
        self.flush(true);
        if !self.buffer.is_empty() {
            log::warn!("Closing the AOF without its last {} bytes, which could not be written", self.buffer.size);
        }
        match self.sync_files() {
            Ok(()) => self.forget_previous(),
            Err(error) => log::warn!("Fail to fsync the AOF file: {error}"),
        }
        if self.temporary {
            self.directory.delete_temporary();
        }
        self.rewrite = Rewrite::default();
        self.forget_file();
    }

    fn forget_file(&mut self) {
        (self.file, self.previous) = (None, Vec::new());
        self.buffer.clear();
        (self.size, self.synced, self.temporary, self.postponed_since) = (0, 0, false, None);
        self.set_error(None);
    }

    fn set_error(&mut self, reason: Option<String>) {
        if self.failing && reason.is_none() {
            log::warn!("AOF write error looks solved, Redis can write again.");
        }
        if self.failing != reason.is_some() {
            self.failing = reason.is_some();
            self.notify(Event::Failing(reason));
        }
    }

    fn log_error(&mut self, text: &str) {
        if self.error_logged_at.is_none_or(|at| at.elapsed() > ERROR_LOG_INTERVAL) {
            self.error_logged_at = Some(Instant::now());
            log::warn!("{text}");
        }
    }

    pub(super) fn sizes(&self) -> Sizes {
        let waiting = self.buffer.size as u64;
        Sizes { base: self.base, incr: self.size, delayed: self.delayed, waiting, syncing: self.syncing > 0 }
    }

    fn publish_sizes(&self) {
        *lock(&self.published) = self.sizes();
    }
}

fn exit_after_failed_sync(error: &io::Error) -> ! {
    RarePath::AofFsyncFailed.reached();
    fatal(&format!("Can't persist AOF for fsync error when the AOF fsync policy is 'always': {error}. Exiting..."))
}

/// Logs `text` and exits, because the durability guarantee cannot be met.
fn fatal(text: &str) -> ! {
    last_words(text);
    std::process::exit(1);
}
