//! The controller's work for the append-only log: hands what the cores logged to its writer, and has it rewritten.
//!
//! ```text
//! Off -- appendonly yes --> Waiting: a rewrite, whose end makes it On; what changes since its cut is in a temporary file
//! On  -- appendonly no  --> Off
//! rewrite: cut in the logs -> new file for what comes behind it; parts of the cores' snapshots -> base -> manifest
//! ```

use crate::base::ids::{Db, QueryId};
use crate::base::limits;
use crate::contract::log::{Audience, LogBatch, LogMark, LogPart, select};
use crate::contract::node_state::{Disk, DiskError};
use crate::contract::settings::Fsync;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::plane::message::query::{BusCommand, Query};
use crate::data::plane::message::stats::LogFacts;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::aof::directory::{Directory, Names};
use crate::node::aof::writer::{Event, LogWriter, Sizes, Task};
use crate::node::config::Config;
use crate::node::controller::rdb::{After, Purpose};
use crate::node::controller::{Controller, FOR_SLOTS, Then};
use crate::replication::primary::DiskWait;
use crate::resp::Error;
use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

/// Failures in a row from which rewriting waits before it is tried again, and the longest wait in minutes. Source:
/// Redis 7.0 `aofRewriteLimited`.
const PATIENT_FOR: u64 = 3;
const LONGEST_WAIT: u64 = 60;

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
    /// Bytes that the writer has not taken yet, and whether the cores were told that they are too many.
    untaken: usize,
    pub(super) holds: bool,
    /// Why writing fails, if it does.
    failing: Option<String>,
    sizes: Sizes,
    /// The size of the log after it was rewritten.
    rewritten_size: u64,
    facts: LogFacts,
    /// Whether a base is written and not in its place yet, and whether it is of a log that was given up since.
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
    /// Whether the node ends when the log is closed.
    ending: bool,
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
            untaken: 0,
            holds: false,
            failing: None,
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
            ending: false,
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
        self.moves(config) && !self.facts.failed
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
        self.untaken += bytes.len();
        (!bytes.is_empty() || !marks.is_empty()).then_some(Task::Append(bytes, marks))
    }

    /// Asks whether all that came so far is on the disk, and has that done: [`log_synced`](Controller::log_synced) follows.
    pub(crate) fn ask_synced(&mut self, ticket: u64) {
        // As one task, the writer is woken once.
        let pending = self.take_pending().map(Box::new);
        self.writer.give(Task::Sync(pending, ticket));
    }

    /// Returns whether rewrites have failed so often that the next one has to wait.
    pub(crate) fn is_held_back(&self) -> bool {
        self.retry_at != 0
    }

    fn is_limited(&mut self, now: u64) -> bool {
        if self.facts.failures < PATIENT_FOR {
            (self.wait, self.retry_at) = (0, 0);
            return false;
        }
        if self.retry_at != 0 {
            let limited = now < self.retry_at;
            if !limited {
                self.retry_at = 0;
            }
            return limited;
        }
        self.wait = (self.wait * 2).clamp(1, LONGEST_WAIT);
        self.retry_at = now + self.wait * 60;
        log::warn!(
            "Background AOF rewrite has repeatedly failed and triggered the limit, will retry in {} minutes",
            self.wait
        );
        true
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
        if batch.number == 0 {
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

    /// Begins a file for what is not in the base that is being written.
    pub(crate) fn begin_incr(&mut self) {
        let names = names(&self.config);
        let part = &mut self.aof;
        part.next_names = Some(names.clone());
        part.facts.rewrites += 1;
        part.facts.scheduled = false;
        if part.state != State::Off {
            part.hand_over();
            part.selected = None;
            part.accepts = true;
            part.writer.give(Task::NewIncr(part.state == State::Waiting, names));
        }
    }

    /// The base is written, or can't be.
    pub(crate) fn base_written(&mut self, result: Result<PathBuf, String>, snapshot: bool, seconds: u64) {
        self.aof.facts.took = seconds as i64;
        match result {
            Ok(path) => {
                log::info!("Background AOF rewrite terminated with success");
                self.aof.hand_over();
                self.aof.placing = true;
                self.aof.writer.give(Task::Rewritten(path, snapshot));
            }
            Err(error) => self.rewrite_failed(&error),
        }
    }

    fn rewrite_failed(&mut self, error: &str) {
        log::warn!("Background AOF rewrite terminated with error: {error}");
        self.aof.facts.failed = true;
        self.aof.facts.failures += 1;
        self.wait_for_rewrite();
    }

    /// The rewrite under way comes to nothing, which is nobody's fault: the data was flushed or replaced.
    pub(crate) fn rewrite_lost(&mut self) {
        log::info!("The AOF rewrite begins again: the data was flushed or replaced meanwhile");
        self.aof.facts.scheduled = true;
        self.wait_for_rewrite();
    }

    /// A log that waits for a rewrite waits for the next.
    fn wait_for_rewrite(&mut self) {
        let part = &mut self.aof;
        if part.state == State::Waiting {
            part.accepts = false;
            part.pending.clear();
            part.facts.scheduled = true;
        }
        if part.state != State::Off {
            part.writer.give(Task::GiveUp);
        }
    }

    /// BGREWRITEAOF.
    pub(crate) fn rewrite_command(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) {
        let scheduled = self.snapshot_is_made() || command.keys.is_some() || self.is_loading();
        crate::node::controller::answer(from, number, command, outgoing, |reply| {
            if self.is_rewriting() || self.aof.placing {
                return Err(Error::new("ERR Background append only file rewriting already in progress"));
            }
            self.aof.facts.scheduled = true;
            // Who asks by hand does not have to wait.
            self.aof.facts.failures = 0;
            let word = if scheduled { "scheduled" } else { "started" };
            reply.simple(&format!("Background append only file rewriting {word}"));
            Ok(())
        });
        self.begin_scheduled(outgoing);
    }

    /// Begins what was scheduled, if it can be.
    pub(crate) fn begin_scheduled(&mut self, outgoing: &mut Outgoing) {
        if self.ending.is_some() {
            // No rewrite any more, but the last snapshot may still have to be begun.
            return self.begin_waiting_save(outgoing);
        }
        if self.snapshot_is_made() || self.aof.placing || self.is_loading() {
            return;
        }
        if self.replication_driver.replication.is_emptied() {
            // What is on the disk is all there is.
            return;
        }
        let now = clock::unix_us() / 1_000_000;
        let settled = self.replication_driver.replication.is_settled();
        if self.aof.facts.scheduled && settled && !self.aof.is_limited(now) {
            log::info!("Background append only file rewriting started");
            return self.begin_save(Purpose::Base, After::Nothing, outgoing);
        }
        self.begin_waiting_save(outgoing);
    }

    /// Looks whether the log has grown so much that it is to be rewritten.
    pub(crate) fn tick_appending(&mut self, outgoing: &mut Outgoing) {
        self.configure_writer();
        let percentage: u64 = self.config.number("auto-aof-rewrite-percentage");
        let least: u64 = self.config.number("auto-aof-rewrite-min-size");
        let (facts, now) = (self.aof.facts(), clock::unix_us() / 1_000_000);
        let grown = (facts.current * 100 / facts.base.max(1)).saturating_sub(100);
        let due = self.aof.state == State::On && percentage > 0 && facts.current > least && grown >= percentage;
        let moves = self.aof.moves(&self.config);
        let free = !self.snapshot_is_made() && !self.is_loading() && !facts.scheduled && !facts.placing;
        if (due || moves) && free && !self.aof.is_limited(now) {
            match moves {
                true => log::info!("Starting a rewrite of the AOF, which is to be in another folder"),
                false => log::info!("Starting automatic rewriting of AOF on {grown}% growth"),
            }
            self.aof.facts.scheduled = true;
        }
        self.begin_scheduled(outgoing);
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
        (part.accepts, part.facts.scheduled, part.failing) = (false, false, None);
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

    fn kill_rewrite(&mut self, outgoing: &mut Outgoing) {
        if self.is_rewriting() {
            log::info!("Killing running AOF rewrite child: {}", std::process::id());
            self.abandon_save(outgoing);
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
                Event::Taken(bytes, marks, sizes) => self.taken(bytes, &marks, sizes, outgoing),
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
                // Nothing that is on the disk can be trusted to be all there.
                Event::Damaged if self.aof.state == State::On => self.aof.facts.scheduled = true,
                Event::Damaged => {}
                Event::Started(Err(error)) => self.give_up(&error),
                Event::Opened(Ok(())) => {}
                Event::Opened(Err(error)) => {
                    log::warn!("{error}");
                    self.aof.facts.failed = true;
                    self.abandon_save(outgoing);
                    self.wait_for_rewrite();
                }
                Event::Rewritten(result) => {
                    self.aof.placing = false;
                    match result {
                        // It ended the log that was closed meanwhile. The one that was begun since has no base yet.
                        _ if std::mem::take(&mut self.aof.outdated) => {}
                        Ok(()) => self.rewritten(),
                        Err(error) => self.rewrite_failed(&error),
                    }
                }
                Event::Flushed => self.log_flushed(outgoing),
                Event::Synced(tickets, is_synced) => self.log_synced(&tickets, is_synced, outgoing),
                Event::Closed if self.aof.ending => self.end_now(),
                Event::Closed => {}
            }
        }
    }

    fn rewritten(&mut self) {
        let part = &mut self.aof;
        part.rewritten_size = part.sizes.base + part.sizes.incr;
        (part.facts.failed, part.facts.failures) = (false, 0);
        part.names = part.next_names.take();
        if part.state == State::Waiting {
            part.state = State::On;
        }
        log::info!("Background AOF rewrite finished successfully");
    }

    fn taken(&mut self, bytes: usize, marks: &[LogMark], sizes: Sizes, outgoing: &mut Outgoing) {
        let part = &mut self.aof;
        part.sizes = sizes;
        part.untaken -= bytes.min(part.untaken);
        let mut last = vec![0; self.cores];
        for mark in marks {
            last[mark.core.index()] = mark.number;
        }
        for (core, number) in last.into_iter().enumerate().filter(|(_, number)| *number > 0) {
            outgoing.push((ThreadId(core as u16), Message::Tell(Notice::Logged(number))));
        }
        let waiting = part.untaken + part.sizes.waiting as usize;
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

    /// Closes the log and ends the node.
    pub(crate) fn close_log_and_end(&mut self, outgoing: &mut Outgoing) {
        self.aof.ending = true;
        self.ask_all(&Query::Barrier, Then::CloseLog, outgoing);
    }

    /// All cores have logged what they had to.
    pub(crate) fn close_log(&mut self, outgoing: &mut Outgoing) {
        self.with_replication(outgoing, |replication| replication.drain_log());
        if self.aof.state != State::Off {
            log::info!("Calling fsync() on the AOF file.");
        }
        self.aof.hand_over();
        self.aof.writer.give(Task::Close);
    }

    /// DEBUG AOF-FLUSH-SLEEP.
    pub(crate) fn sleep_before_writes(&mut self, microseconds: u64) {
        self.aof.writer.give(Task::Sleep(Duration::from_micros(microseconds)));
    }
}
