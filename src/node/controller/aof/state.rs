//! The bus core's side of the AOF: its buffer, its status, and the handle of the writer thread.

mod rewrite;

use crate::base::ids::Db;
use crate::base::limits;
use crate::contract::log::{LogMark, select};
use crate::contract::settings::Fsync;
use crate::cores::bus::driver::Outgoing;
use crate::cores::commit::AofAppender;
use crate::data::plane::message::stats::LogFacts;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::aof::directory::{Directory, Names};
use crate::node::aof::writer::{Event, LogWriter, Sizes, Task};
use crate::node::config::Config;
use crate::node::controller::fan_out::FanOut;
use crate::node::controller::rdb::header::empty_snapshot;
use crate::node::controller::{Then, seconds};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The sync ticket for a replica's own stream offset. It is never a client id.
pub const OWN_STREAM: u64 = u64::MAX;

/// Whether there is a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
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
    state: State,
    /// Whether what comes next goes to a file: not while the log waits for a rewrite that has not begun.
    accepts: bool,
    /// The database that is selected at the file's end.
    selected: Option<Db>,
    /// The time that was written last, Unix seconds.
    stamp: u64,
    pending: Vec<u8>,
    marks: Vec<LogMark>,
    /// For each core, the last batch that came.
    recorded: Vec<u64>,
    /// Whether the cores were told that too many bytes wait for the writer.
    holds: bool,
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

    /// Where a replica's stream was when it was last to be synced.
    stream_offset: Option<u64>,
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
    pub fn is_off(&self) -> bool {
        self.state == State::Off
    }

    /// Returns whether there is to be one whose first base is not there yet.
    pub fn is_waiting(&self) -> bool {
        self.state == State::Waiting
    }

    /// Returns whether the log is in another folder than it is to be in.
    fn moves(&self, config: &Config) -> bool {
        self.state == State::On && self.names.as_ref().is_some_and(|names| names.dir != config.dir())
    }

    /// Returns whether a node that ends now would not find its log where it looks for it, unless that can't be helped.
    pub fn is_misplaced(&self, config: &Config) -> bool {
        self.moves(config) && self.facts.failures == 0
    }

    /// Returns where the log is now, which need not be where it is to be.
    pub fn place(&self, config: &Config) -> Names {
        self.names.clone().filter(|_| self.state == State::On).unwrap_or_else(|| names(config))
    }

    /// Goes on with the same files: the folder `old` is called `new` now.
    pub fn follow_rename(&mut self, old: PathBuf, new: PathBuf) {
        self.names.iter_mut().chain(&mut self.next_names).for_each(|names| names.follow_rename(&old, &new));
        self.writer.give(Task::Renamed(old, new));
    }

    /// Has this file on the disk before anything that is logged from now on.
    pub fn keep_first(&self, path: PathBuf) {
        self.writer.give(Task::Keep(path));
    }

    /// Returns whether data cores may append. With `appendfsync always` the AOF thread groups the syncs.
    pub fn may_be_delegated(&self, config: &Config) -> bool {
        let is_plain =
            || !matches!(self.configured, Some((Fsync::Always, ..))) && !config.flag("aof-timestamp-enabled");
        !self.closed && !self.holds && (self.is_off() || self.state == State::On && self.accepts && is_plain())
    }

    /// Returns the end of the AOF, if it is on, and the database that is selected there.
    pub fn delegate(&mut self) -> (Option<Arc<dyn AofAppender>>, Option<Db>, Vec<u64>) {
        self.hand_over();
        ((!self.is_off()).then(|| self.writer.appender()), self.selected, std::mem::take(&mut self.recorded))
    }

    /// Catches up with what data cores have appended.
    pub fn reclaim(&mut self, selected: Option<Db>, recorded: Vec<u64>) {
        (self.selected, self.recorded) = (selected, recorded);
        self.sizes = self.writer.sizes().filter(|_| !self.is_off()).unwrap_or(self.sizes);
    }

    /// Adds commands on a database.
    pub fn append(&mut self, db: Db, commands: &[u8], stamps: bool) {
        if !self.accepts {
            return;
        }
        debug_assert!(!self.is_off());
        if stamps {
            let now = seconds();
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

    pub fn hand_over(&mut self) {
        self.take_pending().into_iter().for_each(|task| self.writer.give(task));
    }

    fn take_pending(&mut self) -> Option<Task> {
        let (bytes, marks) = (std::mem::take(&mut self.pending), std::mem::take(&mut self.marks));
        (!bytes.is_empty() || !marks.is_empty()).then_some(Task::Append(bytes, marks))
    }

    /// Asks whether all that came so far is on the disk, and has that done: [`log_synced`](Controller::log_synced) follows.
    pub fn ask_synced(&mut self, ticket: u64) {
        // As one task, the writer is woken once.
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
        self.holds
    }

    pub fn error(&self) -> Option<&String> {
        self.failing.as_ref()
    }

    /// Turns the AOF on, and schedules its first rewrite.
    pub fn enable(&mut self) {
        if self.failing.take().is_some() {
            log::warn!("AOF reopen, just ignore the last error.");
        }
        (self.state, self.outdated) = (State::Waiting, self.placing);
        (self.accepts, self.facts.scheduled) = (false, true);
    }

    pub fn disable(&mut self) {
        self.hand_over();
        self.writer.give(Task::Close);
        (self.state, self.outdated) = (State::Off, self.placing);
        (self.accepts, self.facts.scheduled, self.failing, self.damaged) = (false, false, None, false);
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
                Event::Taken(marks, sizes) => self.taken(marks, *sizes, cores, outgoing),
                Event::Sizes(sizes) => self.sizes = *sizes,
                Event::Damaged => self.note_damage(),
                Event::Rewritten(result) => {
                    self.placing = false;
                    match result {
                        // The AOF was restarted meanwhile, and this base is not part of it.
                        _ if std::mem::take(&mut self.outdated) => {}
                        Ok(()) => self.rewritten(),
                        Err(error) => self.rewrite_failed(error),
                    }
                }
                Event::Closed if !self.closed => {}
                Event::Failing(reason) => {
                    self.failing = reason.clone().filter(|_| !self.is_off());
                    return Some(event);
                }
                Event::Started(Ok(sizes)) => {
                    (self.state, self.accepts, self.selected) = (State::On, true, None);
                    (self.sizes, self.rewritten_size) = (*sizes, sizes.base);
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

    /// A replica's log has what its primary sent up to this offset: its disk is to have it, too. With `appendfsync no` the
    /// writer answers when that has changed.
    pub fn sync_stream(&mut self, offset: u64) {
        if !self.is_off() {
            self.stream_offset = Some(offset);
            self.ask_synced(OWN_STREAM);
        }
    }

    /// Lets replies wait for nothing that came so far.
    pub fn acknowledge_all(&mut self, outgoing: &mut Outgoing) {
        for (core, number) in self.recorded.iter().enumerate() {
            outgoing.push((ThreadId(core as u16), Message::Tell(Notice::Logged(*number))));
        }
    }

    pub fn configure_writer(&mut self, config: &Config, is_saving: bool) {
        let policy = config.settings().appendfsync;
        let spared = config.flag("no-appendfsync-on-rewrite") && is_saving;
        let collects = !config.flag("aof-disable-auto-gc");
        let wanted = Some((policy, spared, collects));
        if self.configured != wanted {
            let collected = self.configured.is_none_or(|(.., collected)| collected);
            self.configured = wanted;
            self.writer.give(Task::Configure(policy, spared));
            if collected != collects {
                self.writer.give(Task::Collect(collects));
            }
        }
    }

    fn taken(&mut self, marks: &[LogMark], sizes: Sizes, cores: &FanOut<Then>, outgoing: &mut Outgoing) {
        self.sizes = sizes;
        let mut last = vec![0; cores.count()];
        for mark in marks {
            last[mark.core.index()] = mark.number;
        }
        for (core, number) in last.into_iter().enumerate().filter(|(_, number)| *number > 0) {
            outgoing.push((ThreadId(core as u16), Message::Tell(Notice::Logged(number))));
        }
        let waiting = self.writer.queued_bytes() + self.sizes.waiting as usize;
        let holds = waiting > if self.holds { limits::LOG_UNWRITTEN / 2 } else { limits::LOG_UNWRITTEN };
        if holds != self.holds {
            self.holds = holds;
            cores.notify(|| Notice::HoldWrites(holds), outgoing);
        }
    }

    /// Goes on with the log as it was found on the disk.
    pub fn adopt_log(&mut self, directory: Box<Directory>) {
        self.selected = None;
        self.writer.give(Task::Adopt(directory));
    }

    /// Has everything written that came so far; [`log_flushed`](Self::log_flushed) follows.
    pub fn flush_log(&mut self) {
        self.hand_over();
        self.writer.give(Task::Flush);
    }

    /// Closes the log, and then ends the node: all cores have logged what they had to.
    pub fn close_log(&mut self) {
        if self.state != State::Off {
            log::info!("Calling fsync() on the AOF file.");
        }
        self.hand_over();
        self.closed = true;
        self.writer.give(Task::Close);
    }

    /// DEBUG AOF-FLUSH-SLEEP.
    pub fn sleep_before_writes(&mut self, microseconds: u64) {
        self.writer.give(Task::Sleep(Duration::from_micros(microseconds)));
    }
}

/// Returns what the log is called.
pub fn names(config: &Config) -> Names {
    let text = |name: &str| String::from_utf8_lossy(config.text(name)).into_owned();
    Names { dir: config.dir().to_owned(), folder: text("appenddirname"), file: text("appendfilename") }
}
