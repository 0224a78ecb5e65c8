//! The controller's work for the append-only log: hands what the cores logged to its writer, and has it rewritten.
//!
//! ```text
//! Off -- appendonly yes --> Waiting: a rewrite, whose end makes it On; what changes since its cut is in a temporary file
//! On  -- appendonly no  --> Off
//! ```

mod rewrite;

use crate::base::ids::Db;
use crate::base::limits;
use crate::contract::log::{Audience, LogBatch, LogMark, LogPart, select};
use crate::contract::node_state::{Disk, DiskError};
use crate::contract::settings::Fsync;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::cores::commit::AofAppender;
use crate::data::plane::message::stats::LogFacts;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::aof::directory::{Directory, Names};
use crate::node::aof::writer::{Event, LogWriter, Sizes, Task};
use crate::node::config::Config;
use crate::node::controller::{Controller, FOR_SLOTS};
use crate::replication::primary::DiskWait;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Whether there is a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No.
    Off,
    /// When it has been rewritten.
    Waiting,
    /// Yes.
    On,
}

/// What the controller has for the append-only log.
pub struct AofState {
    writer: LogWriter,
    /// Whether there is a log.
    pub(crate) state: State,
    /// Whether what comes next goes to a file: not while the log waits for a rewrite that has not begun.
    accepts: bool,
    /// The database that is selected at the file's end.
    selected: Option<Db>,
    /// The time that was written last, Unix seconds.
    stamp: u64,
    pending: Vec<u8>,
    marks: Vec<LogMark>,
    /// For each core, the last batch that came.
    pub(super) recorded: Vec<u64>,
    /// Whether the cores were told that too many bytes wait for the writer.
    pub(super) holds: bool,
    /// Why writing fails, if it does.
    failing: Option<String>,
    /// Whether the disk has lost something of the log that no rewrite has brought back yet.
    damaged: bool,
    sizes: Sizes,
    /// The size of the log after it was rewritten.
    rewritten_size: u64,
    facts: LogFacts,
    /// Whether a base is written and not in its place yet, and whether the log was switched off or on since.
    placing: bool,
    outdated: bool,
    /// Where the log is, and where it will be after the rewrite under way.
    names: Option<Names>,
    next_names: Option<Names>,
    /// When rewriting may be tried again, Unix seconds, and after how many minutes the next time.
    retry_at: u64,
    wait: u64,
    configured: Option<(Fsync, bool, bool)>,
    /// Clients of WAITAOF whose writes are in the log, until it is known whether they are on the disk.
    pub(crate) waits: HashMap<u64, DiskWait>,
    /// Where a replica's stream was when it was last to be synced.
    pub(crate) stream_offset: Option<u64>,
    /// Whether the log is closed for the node's end: no reply leaves any more that would have to wait for it.
    closed: bool,
}

impl AofState {
    /// A state for the log that `writer` writes, which is not open yet, with `cores` data cores.
    pub fn new(writer: LogWriter, cores: usize) -> AofState {
        AofState {
            writer,
            state: State::Off,
            accepts: false,
            selected: None,
            stamp: 0,
            pending: Vec::new(),
            marks: Vec::new(),
            recorded: vec![0; cores],
            holds: false,
            failing: None,
            damaged: false,
            sizes: Sizes::default(),
            rewritten_size: 0,
            facts: LogFacts { took: -1, ..LogFacts::default() },
            placing: false,
            outdated: false,
            names: None,
            next_names: None,
            retry_at: 0,
            wait: 0,
            configured: None,
            waits: HashMap::new(),
            stream_offset: None,
            closed: false,
        }
    }

    /// Returns what INFO tells, less what is known of a rewrite under way.
    pub fn facts(&self) -> LogFacts {
        LogFacts {
            enabled: self.state != State::Off,
            placing: self.placing,
            write_failed: self.failing.is_some(),
            current: self.sizes.base + self.sizes.incr,
            base: self.rewritten_size,
            buffer: (self.pending.len() as u64) + self.sizes.waiting,
            syncing: self.sizes.syncing,
            delayed: self.sizes.delayed,
            ..self.facts
        }
    }

    /// Returns whether there is no log.
    pub(crate) fn is_off(&self) -> bool {
        self.state == State::Off
    }

    /// Returns whether there is to be one whose first base is not there yet.
    pub(crate) fn is_waiting(&self) -> bool {
        self.state == State::Waiting
    }

    /// Returns whether the log is in another folder than it is to be in.
    fn moves(&self, config: &Config) -> bool {
        self.state == State::On && self.names.as_ref().is_some_and(|names| names.dir != config.dir())
    }

    /// Returns whether a node that ends now would not find its log where it looks for it, unless that can't be helped.
    pub(crate) fn is_misplaced(&self, config: &Config) -> bool {
        self.moves(config) && self.facts.failures == 0
    }

    /// Returns where the log is now, which need not be where it is to be.
    pub(crate) fn place(&self, config: &Config) -> Names {
        self.names.clone().filter(|_| self.state == State::On).unwrap_or_else(|| names(config))
    }

    /// Goes on with the same files: the folder `old` is called `new` now.
    pub(super) fn follow_rename(&mut self, old: PathBuf, new: PathBuf) {
        self.names.iter_mut().chain(&mut self.next_names).for_each(|names| names.follow_rename(&old, &new));
        self.writer.give(Task::Renamed(old, new));
    }

    /// Has this file on the disk before anything that is logged from now on.
    pub(crate) fn keep_first(&self, path: PathBuf) {
        self.writer.give(Task::Keep(path));
    }

    /// Returns whether data cores may append. With `appendfsync always` the AOF thread groups the syncs.
    pub(super) fn may_be_delegated(&self, config: &Config) -> bool {
        let is_plain =
            || !matches!(self.configured, Some((Fsync::Always, ..))) && !config.flag("aof-timestamp-enabled");
        !self.closed && !self.holds && (self.is_off() || self.state == State::On && self.accepts && is_plain())
    }

    /// Returns the end of the AOF, if it is on, and the database that is selected there.
    pub(super) fn delegate(&mut self) -> (Option<Arc<dyn AofAppender>>, Option<Db>) {
        self.hand_over();
        ((!self.is_off()).then(|| self.writer.appender()), self.selected)
    }

    /// Catches up with what data cores have appended.
    pub(super) fn reclaim(&mut self, selected: Option<Db>) {
        self.selected = selected;
        self.sizes = self.writer.sizes().filter(|_| !self.is_off()).unwrap_or(self.sizes);
    }

    /// Adds commands on a database.
    fn append(&mut self, db: Db, commands: &[u8], stamps: bool) {
        if stamps {
            let now = clock::unix_us() / 1_000_000;
            if now > self.stamp {
                self.stamp = now;
                self.pending.extend(format!("#TS:{now}\r\n").into_bytes());
            }
        }
        if self.selected.replace(db) != Some(db) {
            self.pending.extend(select(db));
        }
        self.pending.extend_from_slice(commands);
    }

    fn hand_over(&mut self) {
        self.take_pending().into_iter().for_each(|task| self.writer.give(task));
    }

    fn take_pending(&mut self) -> Option<Task> {
        let (bytes, marks) = (std::mem::take(&mut self.pending), std::mem::take(&mut self.marks));
        (!bytes.is_empty() || !marks.is_empty()).then_some(Task::Append(bytes, marks))
    }

    /// Asks whether all that came so far is on the disk, and has that done: [`log_synced`](Controller::log_synced) follows.
    pub(crate) fn ask_synced(&mut self, ticket: u64) {
        // As one task, the writer is woken once.
        let pending = self.take_pending().map(Box::new);
        self.writer.give(Task::Sync(pending, ticket));
    }
}

/// Returns what the log is called.
pub fn names(config: &Config) -> Names {
    let text = |name: &str| String::from_utf8_lossy(config.text(name)).into_owned();
    Names { dir: config.dir().to_owned(), folder: text("appenddirname"), file: text("appendfilename") }
}

impl Controller {
    /// Something is next in the one order of all cores.
    pub(crate) fn record(&mut self, batch: &LogBatch, outgoing: &mut Outgoing) {
        let stamps = self.config.flag("aof-timestamp-enabled");
        let mut start = 0;
        for part in &batch.parts {
            match *part {
                LogPart::Commands { db, to, end } => {
                    if self.aof.accepts && to != Audience::Replicas {
                        self.aof.append(db, &batch.bytes[start..end], stamps);
                    }
                    start = end;
                }
                LogPart::Cut(number) if number & FOR_SLOTS != 0 => {}
                LogPart::Cut(number) => self.cut_came(number, outgoing),
                LogPart::At(_) | LogPart::Begin(..) | LogPart::End(_) => {}
            }
        }
        self.record_for_export(batch, outgoing);
        if batch.number == 0 || self.aof.closed {
            return;
        }
        let part = &mut self.aof;
        part.recorded[batch.core.index()] = batch.number;
        if part.state != State::Off {
            part.marks.push(LogMark { core: batch.core, number: batch.number });
        } else if self.replication_driver.replication.is_followed() {
            // It leaves after what goes to the replicas.
            outgoing.push((batch.core.into(), Message::Tell(Notice::Logged(batch.number))));
        }
    }

    /// `appendonly` or something else changed.
    pub(crate) fn reconfigure_log(&mut self, outgoing: &mut Outgoing) {
        let wanted = self.config.flag("appendonly");
        if wanted && self.aof.state == State::Off && !self.is_loading() {
            self.start_log(outgoing);
        } else if !wanted && self.aof.state != State::Off {
            self.stop_log(outgoing);
        }
        self.configure_writer();
        self.tell_disk(outgoing);
    }

    /// The log is wanted from now on, and begins with a rewrite.
    pub(crate) fn start_log(&mut self, outgoing: &mut Outgoing) {
        if self.is_rewriting() {
            log::warn!(
                "AOF was enabled but there is already an AOF rewriting in background. Stopping background AOF and \
                 starting a rewrite now."
            );
            self.kill_rewrite(outgoing);
        } else if self.snapshot_is_made() {
            log::warn!(
                "AOF was enabled but there is already another background operation. An AOF background was scheduled to \
                 start when possible."
            );
        } else {
            // A transaction that enables it, for one, has to end first.
            log::info!("AOF was enabled. An AOF background was scheduled: it begins with a rewrite, in a moment");
        }
        if self.aof.failing.take().is_some() {
            log::warn!("AOF reopen, just ignore the last error.");
        }
        self.aof.state = State::Waiting;
        self.aof.outdated = self.aof.placing;
        self.aof.accepts = false;
        self.aof.facts.scheduled = true;
        self.tell_disk(outgoing);
        self.acknowledge_all(outgoing);
        self.begin_scheduled(outgoing);
    }

    /// The log is wanted no more.
    pub(crate) fn stop_log(&mut self, outgoing: &mut Outgoing) {
        let part = &mut self.aof;
        part.hand_over();
        part.writer.give(Task::Close);
        part.state = State::Off;
        part.outdated = part.placing;
        (part.accepts, part.facts.scheduled, part.failing, part.damaged) = (false, false, None, false);
        self.end_waits_for_log(outgoing);
        self.kill_rewrite(outgoing);
        self.tell_disk(outgoing);
        self.acknowledge_all(outgoing);
    }

    /// All the data is another's: the log begins again.
    pub(crate) fn restart_log(&mut self, outgoing: &mut Outgoing) {
        if self.aof.state != State::Off {
            self.stop_log(outgoing);
            self.start_log(outgoing);
        }
    }

    /// Lets replies wait for nothing that came so far.
    pub(crate) fn acknowledge_all(&mut self, outgoing: &mut Outgoing) {
        for (core, number) in self.aof.recorded.iter().enumerate() {
            outgoing.push((ThreadId(core as u16), Message::Tell(Notice::Logged(*number))));
        }
    }

    fn configure_writer(&mut self) {
        let policy = self.config.settings().appendfsync;
        let spared = self.config.flag("no-appendfsync-on-rewrite") && self.snapshot_is_made();
        let collects = !self.config.flag("aof-disable-auto-gc");
        let part = &mut self.aof;
        let wanted = Some((policy, spared, collects));
        if part.configured != wanted {
            let collected = part.configured.is_none_or(|(.., collected)| collected);
            part.configured = wanted;
            part.writer.give(Task::Configure(policy, spared));
            if collected != collects {
                part.writer.give(Task::Collect(collects));
            }
        }
    }

    /// Hands the writer what came, and takes what it has done.
    pub(crate) fn look_after_log(&mut self, outgoing: &mut Outgoing) {
        self.aof.hand_over();
        while let Some(event) = self.aof.writer.event() {
            match event {
                Event::Taken(marks, sizes) => self.taken(&marks, sizes, outgoing),
                Event::Sizes(sizes) => self.aof.sizes = sizes,
                Event::Failing(reason) => {
                    self.aof.failing = reason.filter(|_| self.aof.state != State::Off);
                    self.tell_disk(outgoing);
                }
                Event::Started(Ok(sizes)) => {
                    let part = &mut self.aof;
                    (part.state, part.accepts, part.selected) = (State::On, true, None);
                    (part.sizes, part.rewritten_size) = (sizes, sizes.base);
                    part.names = Some(names(&self.config));
                    self.log_is_open(outgoing);
                }
                Event::Damaged => self.aof.note_damage(),
                Event::Started(Err(error)) => self.give_up(&error),
                Event::Uncut(number, error) => self.fail_save(number, error, outgoing),
                Event::Rewritten(result) => {
                    self.aof.placing = false;
                    match result {
                        // A log that was begun since has no base yet.
                        _ if std::mem::take(&mut self.aof.outdated) => {}
                        Ok(()) => self.rewritten(),
                        Err(error) => self.rewrite_failed(&error),
                    }
                }
                Event::Flushed => self.log_flushed(outgoing),
                Event::Synced(tickets, is_synced) => self.log_synced(&tickets, is_synced, outgoing),
                Event::Closed if self.aof.closed => self.end_now(),
                Event::Closed => {}
            }
        }
    }

    fn taken(&mut self, marks: &[LogMark], sizes: Sizes, outgoing: &mut Outgoing) {
        let part = &mut self.aof;
        part.sizes = sizes;
        let mut last = vec![0; self.cores];
        for mark in marks {
            last[mark.core.index()] = mark.number;
        }
        for (core, number) in last.into_iter().enumerate().filter(|(_, number)| *number > 0) {
            outgoing.push((ThreadId(core as u16), Message::Tell(Notice::Logged(number))));
        }
        let waiting = part.writer.queued_bytes() + part.sizes.waiting as usize;
        let holds = waiting > if part.holds { limits::LOG_UNWRITTEN / 2 } else { limits::LOG_UNWRITTEN };
        if holds != part.holds {
            part.holds = holds;
            for core in 0..self.cores as u16 {
                outgoing.push((ThreadId(core), Message::Tell(Notice::HoldWrites(holds))));
            }
        }
    }

    /// Tells the data cores what this node's disk means for them.
    pub(crate) fn tell_disk(&mut self, outgoing: &mut Outgoing) {
        let log = self.aof.state != State::Off;
        let error = if self.snapshots_fail() {
            Some(DiskError::Snapshot)
        } else {
            self.aof.failing.clone().map(DiskError::Log)
        };
        let loading = self.is_loading_data();
        let (logs, loads_long) = (log && !loading, loading && self.loading.takes_long());
        let disk = Disk { logs, durable: logs, loading, loads_long, error };
        self.with_replication(outgoing, |replication| replication.set_disk(disk));
    }

    /// Returns whether the log can't be written.
    pub(crate) fn log_fails(&self) -> bool {
        self.aof.failing.is_some()
    }

    /// Opens the log at the node's start, with a base if there is nothing.
    pub(crate) fn open_log(&mut self) {
        let snapshot = self.config.flag("aof-use-rdb-preamble");
        let empty = if snapshot { self.empty_snapshot() } else { Vec::new() };
        self.configure_writer();
        self.aof.writer.give(Task::Start(snapshot, empty));
    }

    /// Goes on with the log as it was found on the disk.
    pub(crate) fn adopt_log(&mut self, directory: Box<Directory>) {
        self.aof.selected = None;
        self.aof.writer.give(Task::Adopt(directory));
    }

    /// Has everything written that came so far; [`log_flushed`](Self::log_flushed) follows.
    pub(crate) fn flush_log(&mut self) {
        self.aof.hand_over();
        self.aof.writer.give(Task::Flush);
    }

    /// Closes the log, and then ends the node: all cores have logged what they had to.
    pub(crate) fn close_log(&mut self, outgoing: &mut Outgoing) {
        self.with_replication(outgoing, |replication| replication.drain_log());
        if self.aof.state != State::Off {
            log::info!("Calling fsync() on the AOF file.");
        }
        self.aof.hand_over();
        self.aof.closed = true;
        self.aof.writer.give(Task::Close);
    }

    /// DEBUG AOF-FLUSH-SLEEP.
    pub(crate) fn sleep_before_writes(&mut self, microseconds: u64) {
        self.aof.writer.give(Task::Sleep(Duration::from_micros(microseconds)));
    }
}
