//! The bus core's side of the AOF: its status, and the handle of the writer thread.

mod rewrite;

use crate::base::lock::lock;
use crate::base::simulation::RarePath;
use crate::contract::settings::Fsync;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::Notice;
use crate::data::plane::message::stats::LogFacts;
use crate::node::aof::directory::{Directory, Names};
use crate::node::aof::writer::{Event, LogWriter, Task};
use crate::node::config::{Config, key};
use crate::node::controller::rdb::header::empty_snapshot;
use crate::node::controller::{FanOut, Then, seconds};
use crate::replication::commit::SharedLog;
use std::path::PathBuf;
use std::time::Duration;

/// The ticket with which a replica requests an fsync of the replication stream that it has applied. It never equals a client ID.
pub const OWN_STREAM: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Off,
    /// Enabled, but the first rewrite has not finished.
    Waiting,
    On,
}

pub struct AofState {
    writer: LogWriter,
    /// The commit log. It passes commands to the writer once the AOF is open or its first rewrite has reached its snapshot point.
    log: SharedLog,
    state: State,
    /// Whether the cores are holding writes because the writer lags.
    backpressure: bool,
    write_error: Option<String>,
    /// Whether the disk has lost AOF data that no rewrite has restored yet.
    damaged: bool,
    facts: LogFacts,
    /// Whether the AOF was enabled or disabled while the writer was installing a new base. That rewrite's result is then ignored.
    outdated: bool,
    /// The AOF's location now and after the running rewrite.
    names: Option<Names>,
    next_names: Option<Names>,
    /// The rewrite backoff: its end in monotonic seconds, and its length in minutes.
    retry_at: u64,
    backoff: u64,
    configured: Option<(Fsync, bool, bool)>,
    /// The replication offset that the last requested sync covers.
    stream_offset: Option<u64>,
    /// Whether the AOF is closed for shutdown. Later batches are never acknowledged.
    closed: bool,
}

impl AofState {
    pub fn new(writer: LogWriter, log: SharedLog) -> AofState {
        AofState {
            writer,
            log,
            state: State::Off,
            backpressure: false,
            write_error: None,
            damaged: false,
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
        let sizes = self.writer.sizes();
        LogFacts {
            enabled: self.state != State::Off,
            write_failed: self.write_error.is_some(),
            current: sizes.base + sizes.incr,
            buffer: self.writer.queued_bytes() as u64 + sizes.waiting,
            syncing: sizes.syncing,
            delayed: sizes.delayed,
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

    /// Returns whether the AOF is outside `dir`, where a restart would not find it, and no rewrite has failed to move it yet.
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

    /// Requests an fsync of all writes that the commit log has passed to the writer. The writer answers with [`Event::Synced`].
    pub fn request_sync(&mut self, ticket: u64) {
        self.writer.give(Task::Sync(ticket));
    }

    /// Tells the commit log that a new AOF file begins. It passes later commands to the writer if `accepts`, and drops them if
    /// not.
    fn feed(&self, accepts: bool) {
        lock(&self.log).disk().begin_file(accepts.then(|| self.writer.sink()));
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
        self.facts.scheduled = true;
        self.feed(false);
    }

    pub fn disable(&mut self) {
        lock(&self.log).disk().disable();
        self.writer.give(Task::Close);
        (self.state, self.outdated) = (State::Off, self.facts.placing);
        (self.facts.scheduled, self.write_error, self.damaged) = (false, None, false);
    }

    /// Opens the AOF at startup, with an empty base if there is none.
    pub fn open(&mut self, config: &Config) {
        let snapshot = config.flag(key!("aof-use-rdb-preamble"));
        self.writer.give(Task::Start(snapshot, if snapshot { empty_snapshot(config) } else { Vec::new() }));
    }

    /// Applies the writer's events until one needs the controller, and returns that one.
    pub fn poll(&mut self, config: &Config) -> Option<Event> {
        loop {
            let event = self.writer.event()?;
            match &event {
                Event::Damaged => self.mark_damaged(),
                Event::Rewritten(result) => {
                    self.facts.placing = false;
                    match result {
                        // Ignore the result: the AOF was disabled or restarted meanwhile, so this base is not part of it.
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
                    (self.state, self.facts.base) = (State::On, sizes.base);
                    self.feed(true);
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

    pub fn configure_writer(&mut self, config: &Config, is_saving: bool) {
        lock(&self.log).disk().set_clock(config.flag(key!("aof-timestamp-enabled")).then_some(seconds));
        let policy = config.settings().appendfsync;
        let skips_fsync = config.flag(key!("no-appendfsync-on-rewrite")) && is_saving;
        let collects = !config.flag(key!("aof-disable-auto-gc"));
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

    /// Tells the data cores to hold or resume client writes, depending on how much AOF data is still unwritten.
    pub fn update_backpressure(&mut self, cores: &FanOut<Then>, outgoing: &mut Outgoing) {
        let backpressure = !self.is_off() && self.writer.is_behind();
        if backpressure != self.backpressure {
            RarePath::AofBackpressure.reached_if(backpressure);
            self.backpressure = backpressure;
            cores.notify(|| Notice::HoldWrites(backpressure), outgoing);
        }
    }

    /// Continues the AOF that was loaded from `directory`.
    pub fn adopt(&mut self, directory: Box<Directory>) {
        lock(&self.log).disk().forget_db();
        self.writer.give(Task::Adopt(directory));
    }

    /// Writes everything so far. The writer answers with [`Event::Flushed`].
    pub fn flush(&mut self) {
        self.writer.give(Task::Flush);
    }

    /// Closes the AOF for shutdown. The writer answers with [`Event::Closed`].
    pub fn close(&mut self) {
        if self.state != State::Off {
            log::info!("Calling fsync() on the AOF file.");
        }
        lock(&self.log).disk().close();
        self.closed = true;
        self.writer.give(Task::Close);
    }

    pub fn sleep_before_writes(&mut self, microseconds: u64) {
        self.writer.give(Task::Sleep(Duration::from_micros(microseconds)));
    }
}

/// Returns the configured location of the AOF.
pub fn names(config: &Config) -> Names {
    let text = |key| String::from_utf8_lossy(config.text(key)).into_owned();
    Names { dir: config.dir().to_owned(), folder: text(key!("appenddirname")), file: text(key!("appendfilename")) }
}
