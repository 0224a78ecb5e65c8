//! The bus core's side of the AOF: its buffer, its status, and the handle of the writer thread.

mod rewrite;

use crate::base::ids::Db;
use crate::base::simulation::{RarePath, Threshold};
use crate::contract::log::{LogMark, select};
use crate::contract::settings::Fsync;
use crate::cores::bus::driver::Outgoing;
use crate::cores::commit::AofAppender;
use crate::data::plane::message::stats::LogFacts;
use crate::data::plane::message::{Notice, ThreadId};
use crate::node::aof::directory::{Directory, Names};
use crate::node::aof::scan::OFFSET_ANNOTATION;
use crate::node::aof::writer::{Event, LogWriter, Sizes, Task};
use crate::node::config::Config;
use crate::node::controller::rdb::header::empty_snapshot;
use crate::node::controller::{FanOut, Then, seconds};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The sync ticket for a replica's own stream offset. It is never a client id.
pub const OWN_STREAM: u64 = u64::MAX;

/// The sync ticket that nobody waits for.
pub const UNANSWERED: u64 = u64::MAX - 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Off,
    /// Enabled, but the first rewrite has not finished.
    Waiting,
    On,
}

pub struct AofState {
    writer: LogWriter,
    state: State,
    /// Whether commands are appended. False until the first rewrite reaches its cut.
    accepts: bool,
    /// The database that is selected at the file's end.
    selected: Option<Db>,
    /// The last timestamp annotation, in Unix seconds.
    stamp: u64,
    /// The last offset annotation in the current file.
    annotated: Option<u64>,
    pending: Vec<u8>,
    marks: Vec<LogMark>,
    /// The last sequenced batch of each core.
    recorded: Vec<u64>,
    /// Whether the cores are holding writes because the writer lags.
    backpressure: bool,
    write_error: Option<String>,
    /// Whether the disk has lost AOF data that no rewrite has restored yet.
    damaged: bool,
    sizes: Sizes,
    facts: LogFacts,
    /// Whether the AOF was toggled while a new base awaited its manifest update.
    outdated: bool,
    /// The AOF's location now and after the running rewrite.
    names: Option<Names>,
    next_names: Option<Names>,
    /// The rewrite backoff: its end in Unix seconds, and its length in minutes.
    retry_at: u64,
    backoff: u64,
    configured: Option<(Fsync, bool, bool)>,
    /// The replication offset that the last requested sync covers.
    stream_offset: Option<u64>,
    /// Whether the AOF is closed for shutdown. Later batches are never acknowledged.
    closed: bool,
}

impl AofState {
    pub fn new(writer: LogWriter, cores: usize) -> AofState {
        AofState {
            writer,
            state: State::Off,
            accepts: false,
            selected: None,
            stamp: 0,
            annotated: None,
            pending: Vec::new(),
            marks: Vec::new(),
            recorded: vec![0; cores],
            backpressure: false,
            write_error: None,
            damaged: false,
            sizes: Sizes::default(),
            facts: LogFacts { took: -1, ..LogFacts::default() },
            outdated: false,
            names: None,
            next_names: None,
            retry_at: 0,
            backoff: 0,
            configured: None,
            stream_offset: None,
            closed: false,
        }
    }

    pub fn facts(&self) -> LogFacts {
        LogFacts {
            enabled: self.state != State::Off,
            write_failed: self.write_error.is_some(),
            current: self.sizes.base + self.sizes.incr,
            buffer: (self.pending.len() as u64) + self.sizes.waiting,
            syncing: self.sizes.syncing,
            delayed: self.sizes.delayed,
            ..self.facts
        }
    }

    pub fn is_off(&self) -> bool {
        self.state == State::Off
    }

    pub fn is_on(&self) -> bool {
        self.state == State::On
    }

    pub fn is_waiting(&self) -> bool {
        self.state == State::Waiting
    }

    /// Returns whether the AOF is outside `dir`.
    fn must_move(&self, config: &Config) -> bool {
        self.state == State::On && self.names.as_ref().is_some_and(|names| names.dir != config.dir())
    }

    /// Returns whether a restart would miss the AOF, and a rewrite can still be expected to move it.
    pub fn is_misplaced(&self, config: &Config) -> bool {
        self.must_move(config) && self.facts.failures == 0
    }

    /// Returns the AOF's actual location, which may differ from the configured one.
    pub fn location(&self, config: &Config) -> Names {
        self.names.clone().filter(|_| self.state == State::On).unwrap_or_else(|| names(config))
    }

    pub fn follow_rename(&mut self, old: PathBuf, new: PathBuf) {
        self.names.iter_mut().chain(&mut self.next_names).for_each(|names| names.follow_rename(&old, &new));
        self.writer.give(Task::Renamed(old, new));
    }

    /// Makes `path` durable before anything that is appended later.
    pub fn sync_file_first(&self, path: PathBuf) {
        self.writer.give(Task::Keep(path));
    }

    /// Returns whether data cores may append. With `appendfsync always` the AOF thread groups the syncs.
    pub fn may_be_delegated(&self, config: &Config) -> bool {
        let is_plain =
            || !matches!(self.configured, Some((Fsync::Always, ..))) && !config.flag("aof-timestamp-enabled");
        !self.closed && !self.backpressure && (self.is_off() || self.state == State::On && self.accepts && is_plain())
    }

    /// Gives up the appender, the selected database and the batch numbers to the data cores.
    pub fn delegate(&mut self) -> (Option<Arc<dyn AofAppender>>, Option<Db>, Vec<u64>) {
        self.submit();
        ((!self.is_off()).then(|| self.writer.appender()), self.selected, std::mem::take(&mut self.recorded))
    }

    /// Catches up with what data cores have appended.
    pub fn reclaim(&mut self, selected: Option<Db>, recorded: Vec<u64>) {
        (self.selected, self.recorded) = (selected, recorded);
        self.sizes = self.writer.sizes().filter(|_| !self.is_off()).unwrap_or(self.sizes);
    }

    pub fn append(&mut self, db: Db, commands: &[u8], stamps: bool) {
        if !self.accepts {
            return;
        }
        debug_assert!(!self.is_off());
        if let Some(now) = stamps.then(seconds).filter(|now| *now > self.stamp) {
            self.stamp = now;
            self.pending.extend(format!("#TS:{now}\r\n").into_bytes());
        }
        if self.selected.replace(db) != Some(db) {
            self.pending.extend(select(db));
        }
        self.pending.extend_from_slice(commands);
    }

    /// Records that the commands so far reach this replication offset.
    pub fn annotate(&mut self, offset: u64) {
        if !self.accepts || self.closed || self.annotated == Some(offset) {
            return;
        }
        self.pending.extend(format!("{OFFSET_ANNOTATION}{offset}\r\n").into_bytes());
        if self.annotated.replace(offset).is_none() {
            // An AOF without any offset would yield even to a replica that is far behind.
            self.request_sync(UNANSWERED);
        }
    }

    pub fn submit(&mut self) {
        self.take_pending().into_iter().for_each(|task| self.writer.give(task));
    }

    fn take_pending(&mut self) -> Option<Task> {
        let (bytes, marks) = (std::mem::take(&mut self.pending), std::mem::take(&mut self.marks));
        (!bytes.is_empty() || !marks.is_empty()).then_some(Task::Append(bytes, marks))
    }

    /// Requests an fsync of everything so far. The writer answers with [`Event::Synced`].
    pub fn request_sync(&mut self, ticket: u64) {
        // A single task wakes the writer only once.
        let pending = self.take_pending().map(Box::new);
        self.writer.give(Task::Sync(pending, ticket));
    }

    /// Records the end of a batch. Returns true if the AOF is off, so that the writer will not acknowledge it.
    pub fn end_batch(&mut self, mark: LogMark) -> bool {
        if mark.number == 0 || self.closed {
            return false;
        }
        self.recorded[mark.core.index()] = mark.number;
        self.marks.extend((self.state != State::Off).then_some(mark));
        self.is_off()
    }

    pub fn recorded(&self) -> &[u64] {
        &self.recorded
    }

    pub fn add_core(&mut self) {
        self.recorded.push(0);
    }

    pub fn applies_backpressure(&self) -> bool {
        self.backpressure
    }

    pub fn error(&self) -> Option<&String> {
        self.write_error.as_ref()
    }

    /// Turns the AOF on, and schedules its first rewrite.
    pub fn enable(&mut self) {
        if self.write_error.take().is_some() {
            log::warn!("AOF reopen, just ignore the last error.");
        }
        (self.state, self.outdated) = (State::Waiting, self.facts.placing);
        (self.accepts, self.facts.scheduled) = (false, true);
    }

    pub fn disable(&mut self) {
        self.submit();
        self.writer.give(Task::Close);
        (self.state, self.outdated) = (State::Off, self.facts.placing);
        (self.accepts, self.facts.scheduled, self.write_error, self.damaged) = (false, false, None, false);
    }

    /// Opens the AOF at startup, with an empty base if there is none.
    pub fn open(&mut self, config: &Config) {
        let snapshot = config.flag("aof-use-rdb-preamble");
        self.writer.give(Task::Start(snapshot, if snapshot { empty_snapshot(config) } else { Vec::new() }));
    }

    /// Applies the writer's events until one needs the controller, and returns that one.
    pub fn poll(&mut self, config: &Config, cores: &FanOut<Then>, outgoing: &mut Outgoing) -> Option<Event> {
        loop {
            let event = self.writer.event()?;
            match &event {
                Event::Taken(marks, sizes) => self.on_written(marks, *sizes, cores, outgoing),
                Event::Sizes(sizes) => self.sizes = *sizes,
                Event::Damaged => self.mark_damaged(),
                Event::Rewritten(result) => {
                    self.facts.placing = false;
                    match result {
                        // The AOF was restarted meanwhile, and this base is not part of it.
                        _ if std::mem::take(&mut self.outdated) => {}
                        Ok(()) => self.rewritten(),
                        Err(error) => self.rewrite_failed(error),
                    }
                }
                Event::Closed if !self.closed => {}
                Event::Failing(reason) => {
                    self.write_error = reason.clone().filter(|_| !self.is_off());
                    return Some(event);
                }
                Event::Started(Ok(sizes)) => {
                    (self.state, self.accepts, self.selected) = (State::On, true, None);
                    (self.sizes, self.facts.base) = (*sizes, sizes.base);
                    self.names = Some(names(config));
                    return Some(event);
                }
                _ => return Some(event),
            }
        }
    }

    /// Returns the stream offset that the last [`OWN_STREAM`] sync covered.
    pub fn take_stream_offset(&mut self) -> Option<u64> {
        self.stream_offset.take()
    }

    /// Requests an fsync of the primary's stream up to `offset`. Under `appendfsync no`, the answer waits for a policy
    /// change.
    pub fn sync_stream(&mut self, offset: u64) {
        if !self.is_off() {
            self.stream_offset = Some(offset);
            self.request_sync(OWN_STREAM);
        }
    }

    /// Releases the replies that wait for any batch so far.
    pub fn acknowledge_all(&mut self, outgoing: &mut Outgoing) {
        for (core, number) in self.recorded.iter().enumerate() {
            outgoing.notify(ThreadId(core as u16), Notice::Logged(*number));
        }
    }

    pub fn configure_writer(&mut self, config: &Config, is_saving: bool) {
        let policy = config.settings().appendfsync;
        let skips_fsync = config.flag("no-appendfsync-on-rewrite") && is_saving;
        let collects = !config.flag("aof-disable-auto-gc");
        let wanted = Some((policy, skips_fsync, collects));
        if self.configured != wanted {
            let collected = self.configured.is_none_or(|(.., collected)| collected);
            self.configured = wanted;
            self.writer.give(Task::Configure(policy, skips_fsync));
            if collected != collects {
                self.writer.give(Task::Collect(collects));
            }
        }
    }

    fn on_written(&mut self, marks: &[LogMark], sizes: Sizes, cores: &FanOut<Then>, outgoing: &mut Outgoing) {
        self.sizes = sizes;
        let mut last = vec![0; cores.count()];
        for mark in marks {
            last[mark.core.index()] = mark.number;
        }
        for (core, number) in last.into_iter().enumerate().filter(|(_, number)| *number > 0) {
            outgoing.notify(ThreadId(core as u16), Notice::Logged(number));
        }
    }

    /// Derives backpressure from the number of unwritten bytes.
    pub fn update_backpressure(&mut self, cores: &FanOut<Then>, outgoing: &mut Outgoing) {
        let waiting = if self.is_off() { 0 } else { self.writer.unwritten_bytes() };
        let backpressure =
            waiting > if self.backpressure { Threshold::LogUnwritten.get() / 2 } else { Threshold::LogUnwritten.get() };
        if backpressure != self.backpressure {
            RarePath::AofBackpressure.reached_if(backpressure);
            self.backpressure = backpressure;
            cores.notify(|| Notice::HoldWrites(backpressure), outgoing);
        }
    }

    /// Continues the AOF that was loaded from `directory`.
    pub fn adopt(&mut self, directory: Box<Directory>) {
        self.selected = None;
        self.writer.give(Task::Adopt(directory));
    }

    /// Writes everything so far. The writer answers with [`Event::Flushed`].
    pub fn flush(&mut self) {
        self.submit();
        self.writer.give(Task::Flush);
    }

    /// Closes the AOF for shutdown. The writer answers with [`Event::Closed`].
    pub fn close(&mut self) {
        if self.state != State::Off {
            log::info!("Calling fsync() on the AOF file.");
        }
        self.submit();
        self.closed = true;
        self.writer.give(Task::Close);
    }

    pub fn sleep_before_writes(&mut self, microseconds: u64) {
        self.writer.give(Task::Sleep(Duration::from_micros(microseconds)));
    }
}

/// Returns the configured location of the AOF.
pub fn names(config: &Config) -> Names {
    let text = |name: &str| String::from_utf8_lossy(config.text(name)).into_owned();
    Names { dir: config.dir().to_owned(), folder: text("appenddirname"), file: text("appendfilename") }
}
