//! The bus core's side of the AOF: its status, and the handle of the writer thread.

mod rewrite;

use crate::aof::directory::{Directory, Names};
use crate::aof::moving;
use crate::aof::writer::{Event, LogWriter, Task};
use crate::config::{Config, key};
use crate::controller::rdb::header::empty_snapshot;
use crate::controller::{FanOut, Then, seconds};
use coreslot_base::lock::lock;
use coreslot_base::simulation::RarePath;
use coreslot_contract::settings::Fsync;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::Notice;
use coreslot_plane::message::stats::LogFacts;
use coreslot_replication::commit::{Effort, SharedLog};
use coreslot_slot::set::SlotSet;
use std::path::PathBuf;
use std::time::Duration;

/// The ticket (fsync request ID) that a replica uses to fsync the replicated writes it has applied. It cannot collide with the
/// client IDs that WAITAOF uses as tickets.
pub const OWN_STREAM: u64 = u64::MAX;
/// The ticket of the fsync that a promotion waits for.
pub const FOR_PROMOTION: u64 = u64::MAX - 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Off,
    /// Enabled, but the first rewrite has not finished.
    Waiting,
    On,
}

pub struct AofState {
    writer: LogWriter,
    /// The commit log. If the AOF is opened at startup, the log passes commands to the writer from then on. If the AOF is
    /// enabled later, the log starts doing so at the snapshot cut of the first rewrite.
    log: SharedLog,
    state: State,
    /// Whether the data cores are delaying client writes because the AOF writer has fallen behind.
    backpressure: bool,
    /// Whether too much waits for an incomplete round.
    is_congested: bool,
    write_error: Option<String>,
    /// Whether the disk has lost AOF data that no rewrite has restored yet.
    damaged: bool,
    facts: LogFacts,
    /// Whether the files hold data that a full sync has discarded. No write is accepted until a rewrite has replaced them.
    stale: bool,
    /// The number of new bases that the writer has yet to install.
    placements: u32,
    /// How many of those predate the last time that the AOF was enabled or disabled. Their results are ignored.
    outdated: u32,
    /// The AOF's current location.
    names: Option<Names>,
    /// The location that the AOF will have once the running rewrite completes.
    next_names: Option<Names>,
    /// When the backoff after failed rewrites ends, in monotonic seconds, or 0 if none is in effect.
    retry_at: u64,
    /// The length of the latest backoff, in minutes.
    backoff: u64,
    configured: Option<(Fsync, bool, bool)>,
    /// The replication offset that the last `OWN_STREAM` fsync request covers.
    stream_offset: Option<u64>,
    /// Whether the AOF has been closed for shutdown. Writes logged after that are never acknowledged.
    closed: bool,
}

impl AofState {
    pub fn new(writer: LogWriter, log: SharedLog) -> AofState {
        AofState {
            writer,
            log,
            state: State::Off,
            backpressure: false,
            is_congested: false,
            write_error: None,
            damaged: false,
            facts: LogFacts { took: -1, ..LogFacts::default() },
            stale: false,
            placements: 0,
            outdated: 0,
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

    /// Returns whether the AOF is outside the configured `dir`.
    fn must_move(&self, config: &Config) -> bool {
        self.state == State::On && self.names.as_ref().is_some_and(|names| names.dir != config.dir())
    }

    /// Returns whether a rewrite still has to move the AOF into the configured `dir`, so that a restart can find it. Returns
    /// false once an attempt to move it has failed.
    pub fn is_misplaced(&self, config: &Config) -> bool {
        self.must_move(config) && self.facts.failures == 0
    }

    /// Returns whether a restart needs a rewrite first, and that rewrite has not failed.
    pub fn is_rewrite_due(&self, config: &Config) -> bool {
        (self.is_waiting() || self.must_move(config)) && self.facts.failures == 0
    }

    /// Marks a new `dir` as lacking the AOF, until a rewrite has moved it there.
    pub fn announce_move(&self, config: &Config) {
        if self.must_move(config)
            && let Err(error) = moving::announce(&self.location(config), &names(config))
        {
            log::warn!("Cannot mark the AOF's new directory: {error}. Do not restart there until the AOF has moved.");
        }
    }

    /// Returns the AOF's actual location, which may differ from the configured one.
    pub fn location(&self, config: &Config) -> Names {
        self.names.clone().filter(|_| self.state == State::On).unwrap_or_else(|| names(config))
    }

    pub fn follow_rename(&mut self, old: PathBuf, new: PathBuf) {
        self.names.iter_mut().chain(&mut self.next_names).for_each(|names| names.follow_rename(&old, &new));
        self.writer.give(Task::Renamed(old, new));
    }

    /// Asks the writer to fsync the file at `path` before it appends any further commands.
    pub fn sync_file_first(&self, path: PathBuf) {
        self.writer.give(Task::Keep(path));
    }

    /// Records in the AOF which slots are being imported.
    pub fn record_imports(&self, slots: Option<SlotSet>) {
        let writer = lock(&self.log).disk().record_imports(slots);
        writer.iter().for_each(|writer| writer.drive(Effort::Send));
    }

    /// Requests an fsync of all writes that the commit log has passed to the writer. The writer answers with [`Event::Synced`].
    pub fn request_sync(&mut self, ticket: u64) {
        self.writer.give(Task::Sync(ticket));
    }

    /// Notifies the commit log that a new AOF file begins. If `accepts_writes` is set, the log passes later commands to the
    /// writer. Otherwise they are not written to the AOF.
    fn begin_file(&self, accepts_writes: bool) {
        lock(&self.log).disk().begin_file(accepts_writes.then(|| self.writer.sink()));
    }

    pub fn set_congested(&mut self, is_congested: bool) {
        self.is_congested = is_congested;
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
        (self.state, self.outdated) = (State::Waiting, self.placements);
        self.facts.scheduled = true;
        self.begin_file(false);
    }

    /// Delays writes until the first rewrite has finished, and rejects them if it fails.
    pub fn mark_stale(&mut self) {
        self.stale = true;
    }

    pub fn disable(&mut self) {
        lock(&self.log).disk().disable();
        self.writer.give(Task::Close);
        (self.state, self.outdated) = (State::Off, self.placements);
        self.stale = false;
        (self.facts.scheduled, self.write_error, self.damaged) = (false, None, false);
    }

    /// Opens the AOF at startup. Creates an empty base file if there is no AOF yet.
    pub fn open(&mut self, config: &Config) {
        let snapshot = config.flag(key!("aof-use-rdb-preamble"));
        self.writer.give(Task::Start(snapshot, if snapshot { empty_snapshot(config) } else { Vec::new() }));
    }

    /// Processes the writer's pending events, and returns the first one that the controller must handle.
    pub fn poll(&mut self, config: &Config) -> Option<Event> {
        loop {
            let event = self.writer.event()?;
            match &event {
                Event::Damaged => self.mark_damaged(),
                Event::Rewritten(result) => {
                    self.placements -= 1;
                    self.facts.placing = self.placements > 0;
                    match result {
                        // Ignore the result: the AOF was disabled or restarted meanwhile, so this base is not part of it.
                        _ if self.outdated > 0 => self.outdated -= 1,
                        Ok(()) => self.rewritten(),
                        Err(error) => self.rewrite_failed(error),
                    }
                    return Some(event);
                }
                Event::Closed if !self.closed => {}
                Event::Failing(reason) => {
                    self.write_error = reason.clone().filter(|_| !self.is_off());
                    return Some(event);
                }
                Event::Started(Ok(sizes)) => {
                    (self.state, self.facts.base) = (State::On, sizes.base);
                    self.begin_file(true);
                    self.names = Some(names(config));
                    return Some(event);
                }
                _ => return Some(event),
            }
        }
    }

    /// Takes the replication offset that the last [`OWN_STREAM`] fsync request covers.
    pub fn take_stream_offset(&mut self) -> Option<u64> {
        self.stream_offset.take()
    }

    /// Requests an fsync of the writes replicated from the primary, up to `offset`. Under `appendfsync no`, the request stays
    /// pending until that setting changes.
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
        let auto_gc = !config.flag(key!("aof-disable-auto-gc"));
        let wanted = Some((policy, skips_fsync, auto_gc));
        if self.configured != wanted {
            let had_auto_gc = self.configured.is_none_or(|(.., had_auto_gc)| had_auto_gc);
            self.configured = wanted;
            self.writer.give(Task::Configure(policy, skips_fsync));
            if had_auto_gc != auto_gc {
                self.writer.give(Task::Collect(auto_gc));
            }
        }
    }

    /// Makes the data cores delay or resume client writes, depending on how much AOF data is still unwritten.
    pub fn update_backpressure(&mut self, cores: &FanOut<Then>, outgoing: &mut Outgoing) {
        let backpressure =
            self.is_congested || !self.is_off() && self.writer.is_behind() || self.stale && self.write_error.is_none();
        if backpressure != self.backpressure {
            RarePath::AofBackpressure.reached_if(backpressure);
            self.backpressure = backpressure;
            cores.notify(|| Notice::HoldWrites(backpressure), outgoing);
        }
    }

    /// Passes the `directory` of a loaded AOF to the writer, so that new commands are appended to that AOF.
    pub fn adopt(&mut self, directory: Box<Directory>) {
        lock(&self.log).disk().forget_db();
        self.writer.give(Task::Adopt(directory));
    }

    /// Asks the writer to write all queued commands. It answers with [`Event::Flushed`].
    pub fn flush(&mut self) {
        self.writer.give(Task::Flush);
    }

    /// Closes the AOF for shutdown. The writer answers with [`Event::Closed`].
    pub fn close(&mut self) {
        if self.state != State::Off {
            log::info!("Calling fsync() on the AOF file.");
        }
        lock(&self.log).record_lineage();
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
