//! The save in progress, the queue of saves after it, and the clients that wait for them.

use crate::bulk_file::Policy;
use crate::config::value::Value;
use crate::config::{Config, key};
use crate::controller::rdb::header::header;
use crate::controller::{FanOut, Requester, Then, monotonic_seconds, seconds};
use crate::snapshot_file::{Destination, Format, SnapshotWriter, Written};
use coreslot_base::ids::{ClientRef, CoreId};
use coreslot_base::simulation::Threshold;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::wake::Waker;
use coreslot_plane::message::query::BusCommand;
use coreslot_plane::message::replication::SnapshotPart;
use coreslot_plane::message::stats::{SaveFacts, SaveProgress};
use coreslot_plane::message::{Message, Notice, ThreadId};
use coreslot_replication::SnapshotFacts;
use coreslot_replication::lineage::Lineage;
use coreslot_resp::Error;
use coreslot_slot::set::SlotSet;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::load::Loaded;
use coreslot_storage::rdb::write;
use coreslot_storage::store::Progress;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

/// The bit that is set in a snapshot's number if the snapshot is written to a file.
pub const FOR_FILE: u64 = 1 << 63;

/// The delay before a save point retries a failed save. Writes are rejected meanwhile, so it is shorter than Redis's 5 s.
const RETRY_SECS: u64 = 1;

const MAX_RESTARTS: u8 = 3;

#[derive(Default)]
pub struct RdbState {
    facts: SaveFacts,
    save: Option<Save>,
    waiting: VecDeque<Purpose>,
    /// The clients whose FLUSHALL reply waits for the save that follows it. Each entry holds the client's core, the client, and
    /// the reply's sequence number in that client's reply queue.
    flushall_clients: Vec<(ThreadId, ClientRef, u32)>,
    bgsave_clients: Vec<Requester>,
    /// The number of consecutive times that a save was restarted because its snapshot had stalled or was *lost*: dropped by a
    /// data core whose data was replaced, or that needed the memory.
    restarts: u8,
    last: u64,
    /// The times of the last successful save, the last attempt and the last save point check, in monotonic seconds.
    saved_at: u64,
    attempted_at: u64,
    checked_at: u64,
    /// Whether to save without waiting for a save point.
    is_due: bool,
}

/// The error reply to a save or reload on a replica that has flushed its data for a full sync.
pub const NO_DATA_YET: &str = "ERR This replica has no data to save: the full sync with its master is incomplete";

#[derive(Default)]
pub struct Save {
    pub number: u64,
    pub purpose: Purpose,
    /// When the save started, as Unix time in seconds.
    pub began: u64,
    /// The *change count* (the running total of changes to the data, over all cores) when the save started.
    changed: u64,
    writer: Option<SnapshotWriter>,
    pub path: PathBuf,
    pub is_snapshot: bool,
    /// The number of cores that have not sent their last chunk.
    missing: usize,
    /// The chunks that the writer thread has not written yet. Each entry holds the chunk's size, and the core, if any, to ask for
    /// another chunk once this one is written.
    pending_writes: VecDeque<(usize, Option<CoreId>)>,
    keys: u64,
    total_keys: u64,
    position: Option<SnapshotFacts>,
    lineage: Lineage,
}

/// Why a snapshot is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// BGSAVE or a save point.
    #[default]
    Background,
    /// SAVE.
    Command(Requester),
    /// The save that follows FLUSHALL. It does not reset the count of unsaved changes.
    FlushAll,
    Reload,
    Shutdown,
    /// The data that is about to be discarded, for the rollback file of this Unix time in milliseconds.
    Rollback(u64),
    /// An AOF rewrite, which writes a base file.
    Rewrite,
}

impl Purpose {
    pub fn is_awaited(self) -> bool {
        matches!(self, Purpose::Command(_) | Purpose::Reload | Purpose::Shutdown)
    }
}

impl RdbState {
    pub fn new() -> RdbState {
        let facts = SaveFacts { last: seconds(), took: -1, ..SaveFacts::default() };
        let now = monotonic_seconds();
        RdbState { facts, saved_at: now, checked_at: now, ..RdbState::default() }
    }

    pub fn current(&self) -> Option<&Save> {
        self.save.as_ref()
    }

    pub fn purpose(&self) -> Option<Purpose> {
        self.current().map(|save| save.purpose)
    }

    pub fn enqueue(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Shutdown | Purpose::Rollback(_) => self.waiting.push_front(purpose),
            _ => self.waiting.push_back(purpose),
        }
    }

    /// Queues SAVE or BGSAVE. Returns the status to reply with, unless the reply is deferred.
    pub fn request(
        &mut self,
        requester: Requester,
        command: &BusCommand,
        is_snapshotting: bool,
        is_emptied: bool,
    ) -> Result<Option<&'static str>, Error> {
        let (purpose, may_wait) = match &command.args[1..] {
            _ if command.args[0].eq_ignore_ascii_case(b"save") => (Purpose::Command(requester), true),
            [] => (Purpose::Background, false),
            [arg] if arg.eq_ignore_ascii_case(b"schedule") => (Purpose::Background, true),
            _ => return Err(Error::Syntax),
        };
        if is_emptied {
            return Err(Error::new(NO_DATA_YET));
        }
        if self.facts().in_progress {
            return Err(Error::new("ERR Background save already in progress"));
        }
        let is_busy = is_snapshotting && !self.is_flush_save();
        if is_busy && !may_wait {
            return Err(Error::new(
                "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to \
                 schedule a BGSAVE whenever possible.",
            ));
        }
        self.enqueue(purpose);
        match purpose {
            Purpose::Command(_) => {}
            _ if is_busy => return Ok(Some("Background saving scheduled")),
            // Reply at once inside a transaction: the snapshot cannot start until the transaction releases its shard locks.
            _ if command.keys.is_some() => return Ok(Some("Background saving started")),
            _ => self.bgsave_clients.push(requester),
        }
        Ok(None)
    }

    /// Executes BGSAVE CANCEL: removes queued background saves, and returns the status reply. The caller must cancel a background
    /// save that is already running.
    pub fn cancel_bgsave(&mut self, outgoing: &mut Outgoing) -> Result<&'static str, Error> {
        let status = match self.purpose() {
            Some(Purpose::Background) => "Background saving cancelled",
            _ if self.waiting.contains(&Purpose::Background) => "Scheduled background saving cancelled",
            _ => return Err(Error::new("ERR Background saving is currently not in progress or scheduled")),
        };
        self.waiting.retain(|purpose| *purpose != Purpose::Background);
        if self.purpose() != Some(Purpose::Background) {
            self.reply_to_bgsave(outgoing);
        }
        log::info!("{status} by user request");
        Ok(status)
    }

    pub fn is_final_save_queued(&self) -> bool {
        self.waiting.contains(&Purpose::Shutdown)
    }

    /// Returns whether a save for `purpose` is running or queued.
    pub fn has(&self, purpose: Purpose) -> bool {
        self.purpose() == Some(purpose) || self.waiting.contains(&purpose)
    }

    /// Cancels the save for `purpose`, whether it is running or queued.
    pub fn withdraw(&mut self, purpose: Purpose, cores: &FanOut<Then>, outgoing: &mut Outgoing) {
        self.waiting.retain(|waiting| *waiting != purpose);
        if self.purpose() == Some(purpose) {
            self.end(cores, outgoing);
        }
    }

    pub fn dequeue(&mut self) -> Option<Purpose> {
        self.waiting.pop_front()
    }

    /// Returns whether a save after FLUSHALL is running or queued.
    pub fn has_flush_save(&self) -> bool {
        self.is_flush_save() || self.waiting.contains(&Purpose::FlushAll)
    }

    /// Turns the final save of a shutdown into a background save.
    pub fn cancel_exit(&mut self) {
        let all = self.save.iter_mut().map(|save| &mut save.purpose).chain(&mut self.waiting);
        all.filter(|purpose| **purpose == Purpose::Shutdown).for_each(|purpose| *purpose = Purpose::Background);
    }

    pub fn record_load(&mut self, loaded: &Loaded) {
        self.facts.loaded = (loaded.keys, loaded.expired.len() as u64);
    }

    /// Records that the data on disk is current as of the change count `changes`.
    pub fn mark_clean(&mut self, changes: u64) {
        self.facts.changed = changes;
    }

    /// Records that a full sync has written the RDB file, which makes up for a failed save.
    pub(crate) fn clear_failure(&mut self) {
        self.facts.failed = false;
    }

    /// Requests the change count from the data cores in order to check the save points, at most once per second.
    pub fn poll_save_points(&mut self, now: u64, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        if std::mem::replace(&mut self.checked_at, now) != now {
            cores.count_changes(Then::SavePoint, outgoing);
        }
    }

    /// Makes the next check of the save points, if there are any, start a save.
    pub fn make_save_due(&mut self) {
        self.is_due = true;
        self.checked_at = 0;
    }

    /// Returns whether a save point has been reached, and logs a message if so. `changed` is the current change count.
    pub fn reached_save_point(&self, config: &Config, changed: u64, now: u64) -> bool {
        let (age, changes) = (now.saturating_sub(self.saved_at), changed.saturating_sub(self.facts.changed));
        let may_try = !self.facts.failed || now > self.attempted_at + RETRY_SECS;
        let reached = |&(seconds, min_changes): &(i64, i64)| changes as i64 >= min_changes && age as i64 > seconds;
        // Only a successful save ends MISCONF, and rejected writes would never reach a save point.
        let is_due = may_try && (self.is_due || self.facts.failed || save_points(config).iter().any(reached));
        if is_due {
            log::info!("{changes} changes in {age} seconds. Saving...");
        }
        is_due
    }

    /// Starts a save by requesting the change and key counts.
    pub fn begin(&mut self, purpose: Purpose, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        debug_assert!(self.save.is_none());
        self.last += 1;
        self.attempted_at = monotonic_seconds();
        self.facts.begun += 1;
        let number = self.last | FOR_FILE;
        self.save = Some(Save { number, purpose, began: seconds(), missing: cores.count(), ..Save::default() });
        cores.count_changes(Then::Save(number), outgoing);
        cores.count_keys(Then::Keys(number), outgoing);
    }

    fn find(&mut self, number: u64) -> Option<&mut Save> {
        self.save.as_mut().filter(|save| save.number == number)
    }

    /// Records the change count. Returns false if save `number` was cancelled.
    pub fn set_change_count(&mut self, number: u64, changed: u64) -> bool {
        self.find(number).map(|save| save.changed = changed).is_some()
    }

    pub fn set_key_count(&mut self, number: u64, keys: u64) {
        self.find(number).into_iter().for_each(|save| save.total_keys = keys);
    }

    pub fn set_position(&mut self, number: u64, position: Option<SnapshotFacts>, lineage: Lineage) {
        if let Some(save) = self.find(number) {
            save.position = position;
            save.lineage = lineage;
        }
    }

    /// Starts the writer thread and requests the first chunks. `imports` are the slots that are still being imported. They are
    /// listed in the header, because the snapshot has only some of their keys.
    pub fn open(
        &mut self,
        config: &Config,
        hasher: KeyHasher,
        waker: &Waker,
        imports: Option<SlotSet>,
        outgoing: &mut Outgoing,
    ) -> io::Result<()> {
        debug_assert!(self.save.as_ref().is_some_and(|save| save.writer.is_none()));
        if self.purpose() == Some(Purpose::Background) {
            self.reply_to_bgsave(outgoing);
        }
        let base = self.is_rewriting();
        let destination = self.destination(config, hasher, base);
        let Some(save) = &mut self.save else { return Ok(()) };
        save.path = destination.path.clone();
        save.is_snapshot = matches!(destination.format, Format::Snapshot { .. });
        let writer = save.writer.insert(SnapshotWriter::start(destination, waker.try_clone()?)?);
        let mut bytes = header(config.rdb_version(), save.position.as_ref().filter(|_| !base), base);
        if !base || save.lineage != Lineage::default() {
            save.lineage.append_to(&mut bytes);
        }
        if !base {
            write::aux(&mut bytes, "repl-saved", b"1");
        }
        if let Some(slots) = imports {
            write::aux(&mut bytes, "slot-imports", slots.to_string().as_bytes());
        }
        save.pending_writes.push_back((bytes.len(), None));
        writer.push(bytes);
        let cores =
            (0..save.missing as u16).flat_map(|core| std::iter::repeat_n(ThreadId(core), Threshold::PartsAhead.get()));
        outgoing.messages.extend(cores.map(|core| (core, Message::Notice(Notice::MakePart(save.number)))));
        Ok(())
    }

    /// Writes a chunk. Returns its core's progress, or `None` if the chunk belongs to a cancelled save.
    pub fn write(&mut self, chunk: SnapshotPart) -> Option<Progress> {
        let save = self.find(chunk.number)?;
        let (writer, progress) = (save.writer.as_ref()?, chunk.step.progress);
        if progress != Progress::Lost {
            save.keys += chunk.step.keys as u64;
            save.pending_writes.push_back((chunk.bytes.len(), (progress == Progress::More).then_some(chunk.core)));
            writer.push(chunk.bytes);
        }
        if progress == Progress::Complete {
            save.missing -= 1;
            if save.missing == 0 {
                writer.end();
            }
        }
        Some(progress)
    }

    /// Requests one new chunk for each one written. Returns the result once the writer has finished.
    pub fn poll(&mut self, outgoing: &mut Outgoing) -> Option<Result<(), String>> {
        let save = self.save.as_mut()?;
        loop {
            match save.writer.as_ref()?.result()? {
                Ok(Written::Piece) => {
                    if let Some((_, Some(core))) = save.pending_writes.pop_front() {
                        outgoing.notify(core.into(), Notice::MakePart(save.number));
                    }
                }
                Ok(Written::All) => return Some(Ok(())),
                Err(error) => return Some(Err(error.to_string())),
            }
        }
    }

    /// Increments the restart count after a snapshot was lost or has stalled. Returns whether the save may be restarted.
    pub fn may_restart(&mut self) -> bool {
        self.restarts += 1;
        self.restarts <= MAX_RESTARTS
    }

    pub fn unwritten_bytes(&self) -> usize {
        self.save.iter().flat_map(|save| &save.pending_writes).map(|(size, _)| size).sum()
    }

    pub fn discard(&mut self) -> Option<Save> {
        self.save.take()
    }

    /// Ends the save on the data cores, whether or not it is complete.
    pub fn end(&mut self, cores: &FanOut<Then>, outgoing: &mut Outgoing) -> Option<Save> {
        let save = self.save.take()?;
        cores.notify(|| Notice::EndSnapshot(save.number), outgoing);
        if save.purpose == Purpose::Background {
            // Reply that BGSAVE started, even if it ended before reaching its cut.
            self.reply_to_bgsave(outgoing);
        }
        Some(save)
    }

    pub fn record_result(&mut self, save: &Save, result: &Result<(), String>) {
        // As in Redis, only a failed background save blocks writes: other failures are reported to their client.
        self.facts.failed = result.is_err() && (self.facts.failed || save.purpose == Purpose::Background);
        self.facts.took = seconds().saturating_sub(save.began) as i64;
        self.restarts = 0;
        if let Err(error) = result {
            return log::error!("The snapshot could not be saved: {error}");
        }
        log::info!("DB saved on disk");
        self.is_due = false;
        (self.facts.last, self.saved_at) = (seconds(), monotonic_seconds());
        if save.purpose != Purpose::FlushAll {
            self.facts.changed = save.changed;
        }
        self.facts.saves += 1;
    }

    /// Replies to the waiting BGSAVE clients. This is deferred until the *cut* (the point in time that the snapshot captures), so
    /// that writes after the reply are not in the snapshot.
    fn reply_to_bgsave(&mut self, outgoing: &mut Outgoing) {
        self.bgsave_clients.drain(..).for_each(|requester| requester.reply("+Background saving started\r\n", outgoing));
    }

    /// Resets the change count after FLUSHALL. `pending_reply` identifies the waiting client, if any, and the sequence number of
    /// its reply.
    pub fn reset_changes(&mut self, from: ThreadId, pending_reply: Option<(ClientRef, u32)>, outgoing: &mut Outgoing) {
        self.facts.changed = 0;
        self.flushall_clients.extend(pending_reply.map(|(client, number)| (from, client, number)));
        self.reply_to_flushall(outgoing);
    }

    /// Replies to the clients that are waiting in FLUSHALL, unless the save that FLUSHALL triggered is running. If that save is
    /// still queued, the replies do not wait for it.
    pub fn reply_to_flushall(&mut self, outgoing: &mut Outgoing) {
        if self.is_flush_save() {
            return;
        }
        for (core, client, number) in std::mem::take(&mut self.flushall_clients) {
            let answered = Notice::Answered { client, number, reply: b"+OK\r\n".to_vec(), slow: None };
            outgoing.notify(core, answered);
        }
    }

    /// Returns whether writes are refused because the last snapshot failed.
    pub fn blocks_writes(&self, config: &Config) -> bool {
        self.facts.failed && has_save_points(config) && config.flag(key!("stop-writes-on-bgsave-error"))
    }

    pub fn is_rewriting(&self) -> bool {
        self.purpose() == Some(Purpose::Rewrite)
    }

    fn destination(&self, config: &Config, hasher: KeyHasher, base: bool) -> Destination {
        let dir = config.dir();
        // The name is unique, because the writer of a cancelled save may still be running.
        let name = format!("{}.{}", std::process::id(), self.last);
        let checked = config.flag(key!("rdbchecksum"));
        if !base {
            // The final save uses redis-server's temporary name, which tools look for.
            let is_last = self.purpose() == Some(Purpose::Shutdown);
            let name = if is_last { std::process::id().to_string() } else { name };
            return Destination {
                unfinished: dir.join(format!("temp-{name}.rdb")),
                path: match self.purpose() {
                    Some(Purpose::Rollback(time)) => crate::rollback_files::file_path(config, time),
                    _ => snapshot_path(config),
                },
                keeps_name: true,
                format: Format::Snapshot { checked },
                policy: Policy {
                    syncs: config.flag(key!("rdb-save-incremental-fsync")),
                    is_read_soon: is_last || self.purpose() == Some(Purpose::Reload),
                },
            };
        }
        let stamp = config.flag(key!("aof-timestamp-enabled")).then(seconds);
        let format = match config.flag(key!("aof-use-rdb-preamble")) {
            true => Format::Snapshot { checked },
            false => Format::Commands { hasher, stamp },
        };
        Destination {
            unfinished: dir.join(format!("temp-rewriteaof-{name}.aof")),
            path: dir.join(format!("temp-rewriteaof-bg-{name}.aof")),
            keeps_name: false,
            format,
            policy: Policy { syncs: config.flag(key!("aof-rewrite-incremental-fsync")), is_read_soon: false },
        }
    }

    pub fn is_flush_save(&self) -> bool {
        self.purpose() == Some(Purpose::FlushAll)
    }

    pub fn facts(&self) -> SaveFacts {
        let progress = self.save.as_ref().map(|save| SaveProgress {
            for_log: save.purpose == Purpose::Rewrite,
            began: save.began,
            keys: save.keys,
            of: save.total_keys,
        });
        // Do not report the save after FLUSHALL as running: in Redis it is synchronous, so clients never see it in progress.
        let begun = progress.is_some_and(|progress| !progress.for_log) && !self.is_flush_save();
        let in_progress = begun || self.is_flush_save() && self.waiting.contains(&Purpose::Background);
        SaveFacts { in_progress, scheduled: !self.waiting.is_empty(), progress, ..self.facts }
    }
}

pub fn snapshot_path(config: &Config) -> PathBuf {
    config.dir().join(String::from_utf8_lossy(config.text(key!("dbfilename"))).into_owned())
}

pub fn has_save_points(config: &Config) -> bool {
    !save_points(config).is_empty()
}

fn save_points(config: &Config) -> &[(i64, i64)] {
    if let Value::Save(points) = config.value(key!("save")) { points } else { &[] }
}
