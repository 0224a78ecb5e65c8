//! The save in progress, the queue of saves after it, and the clients that wait for them.

use crate::base::ids::{ClientRef, CoreId};
use crate::cores::bus::driver::Outgoing;
use crate::cores::wake::Waker;
use crate::data::key::KeyHasher;
use crate::data::load::Loaded;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::stats::{SaveFacts, SaveProgress};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::rdb::write;
use crate::data::store::Progress;
use crate::node::config::Config;
use crate::node::config::value::Value;
use crate::node::controller::fan_out::FanOut;
use crate::node::controller::rdb::header::header;
use crate::node::controller::requester::Requester;
use crate::node::controller::{Then, seconds};
use crate::node::snapshot_file::{Destination, Format, SnapshotWriter, Written};
use crate::replication::SnapshotFacts;
use crate::slot::set::SlotSet;
use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;

/// Numbers of snapshots for files have this bit, those for replicas have not.
pub const FOR_FILE: u64 = 1 << 63;

/// Seconds after which a save point tries again when a snapshot failed. Source: Redis 7.0 `CONFIG_BGSAVE_RETRY_DELAY`.
const RETRY: u64 = 5;

/// Snapshots that may come to nothing before the next one counts as failed.
const PATIENT_FOR: u8 = 3;

/// What the controller has for files of the whole data.
#[derive(Default)]
pub struct RdbState {
    facts: SaveFacts,
    save: Option<Save>,
    /// What is to be done when a snapshot can be made again.
    waiting: VecDeque<After>,
    /// Clients, each of a core, whose FLUSHALL is answered when what it left is saved, and the places of their replies.
    flushers: Vec<(ThreadId, ClientRef, u32)>,
    /// Commands BGSAVE, answered at the point in time that their snapshot shows.
    beginners: Vec<Requester>,
    /// Snapshots in a row that came to nothing.
    lost: u8,
    last: u64,
    /// Unix times in seconds of the last attempt, and when the save points were looked at.
    tried: u64,
    looked: u64,
}

/// What a file is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// The snapshot of its own.
    #[default]
    Snapshot,
    /// The base of the append-only log.
    Base,
}

/// A file that is being made.
#[derive(Default)]
pub struct Save {
    pub number: u64,
    pub purpose: Purpose,
    /// Unix time in seconds.
    pub began: u64,
    /// What had changed at its beginning.
    changed: u64,
    writer: Option<SnapshotWriter>,
    /// Its name, and whether it is written as a snapshot.
    pub path: PathBuf,
    pub is_snapshot: bool,
    /// Cores that have parts to come.
    missing: usize,
    /// Cores whose last part is being written, in the order of the parts; none: that was the last.
    written: VecDeque<Option<CoreId>>,
    /// Keys written, and how many there are.
    keys: u64,
    of: u64,
    /// Where the data is in the stream of replication.
    place: Option<SnapshotFacts>,
    pub then: After,
}

/// What follows a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum After {
    #[default]
    Nothing,
    /// SAVE is answered.
    Answer(Requester),
    /// Nothing, and the changes so far still count as unsaved. FLUSHALL wants it.
    Flushed,
    /// DEBUG RELOAD goes on.
    Reload(Requester),
    /// The node ends.
    End,
}

impl After {
    /// Returns whether somebody can't go on without the snapshot.
    pub fn is_awaited(self) -> bool {
        !matches!(self, After::Nothing | After::Flushed)
    }
}

impl RdbState {
    pub fn new() -> RdbState {
        let facts = SaveFacts { last: seconds(), took: -1, ..SaveFacts::default() };
        RdbState { facts, looked: facts.last, ..RdbState::default() }
    }

    pub fn current(&self) -> Option<&Save> {
        self.save.as_ref()
    }

    pub fn enqueue(&mut self, after: After) {
        match after {
            After::End => self.waiting.push_front(after),
            _ => self.waiting.push_back(after),
        }
    }

    pub fn dequeue(&mut self) -> Option<After> {
        self.waiting.pop_front()
    }

    /// Returns whether a save after FLUSHALL is running or queued.
    pub fn has_flush_save(&self) -> bool {
        self.saves_flushed() || self.waiting.contains(&After::Flushed)
    }

    /// Defers the reply to BGSAVE until the snapshot's cut.
    pub fn reply_at_cut(&mut self, requester: Requester) {
        self.beginners.push(requester);
    }

    /// Turns the final save of a shutdown into a background save.
    pub fn cancel_exit(&mut self) {
        let all = self.save.iter_mut().map(|save| &mut save.then).chain(&mut self.waiting);
        all.filter(|after| **after == After::End).for_each(|after| *after = After::Nothing);
    }

    pub fn record_load(&mut self, loaded: &Loaded) {
        self.facts.loaded = (loaded.keys, loaded.expired.len() as u64);
    }

    /// Records that the first `changes` changes are on disk.
    pub fn mark_clean(&mut self, changes: u64) {
        self.facts.changed = changes;
    }

    /// Requests the change count for the save points, at most once per second.
    pub fn poll_save_points(&mut self, now: u64, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        if std::mem::replace(&mut self.looked, now) != now {
            cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::SavePoint, outgoing);
        }
    }

    /// Returns the unsaved changes and their age in seconds if they reach a save point.
    pub fn reached_save_point(&self, config: &Config, changed: u64, now: u64) -> Option<(u64, u64)> {
        let (age, changes) = (now.saturating_sub(self.facts.last), changed.saturating_sub(self.facts.changed));
        let may_try = !self.facts.failed || now > self.tried + RETRY;
        let reached = |&(seconds, least): &(i64, i64)| changes as i64 >= least && age as i64 > seconds;
        (may_try && save_points(config).iter().any(reached)).then_some((changes, age))
    }

    /// Starts a save by requesting the change and key counts.
    pub fn begin(&mut self, purpose: Purpose, then: After, cores: &mut FanOut<Then>, outgoing: &mut Outgoing) {
        debug_assert!(self.save.is_none());
        self.last += 1;
        self.tried = seconds();
        self.facts.begun += 1;
        let number = self.last | FOR_FILE;
        self.save = Some(Save { number, purpose, began: self.tried, missing: cores.count(), then, ..Save::default() });
        cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Save(number), outgoing);
        cores.ask_all(&Query::Store(StoreQuery::Size(Scope::All)), Then::Keys(number), outgoing);
    }

    /// Records the change count. Returns false if save `number` was cancelled.
    pub fn changes_counted(&mut self, number: u64, changed: u64) -> bool {
        self.save.as_mut().filter(|save| save.number == number).map(|save| save.changed = changed).is_some()
    }

    /// Starts the writer thread with the file header. `imports` are the slots that are only partly present.
    pub fn open(
        &mut self,
        config: &Config,
        hasher: KeyHasher,
        waker: &Waker,
        imports: Option<SlotSet>,
    ) -> io::Result<()> {
        debug_assert!(self.save.as_ref().is_some_and(|save| save.writer.is_none()));
        let base = self.is_rewriting();
        let destination = self.destination(config, hasher, base);
        let Some(save) = &mut self.save else { return Ok(()) };
        save.path = destination.path.clone();
        save.is_snapshot = matches!(destination.format, Format::Snapshot { .. });
        let writer = save.writer.insert(SnapshotWriter::start(destination, waker.try_clone()?)?);
        let mut bytes = header(config.rdb_version(), save.place.as_ref().filter(|_| !base), base);
        if let Some(slots) = imports {
            write::aux(&mut bytes, "slot-imports", slots.to_string().as_bytes());
        }
        writer.push(bytes);
        save.written.push_back(None);
        Ok(())
    }

    /// Writes a chunk. Returns its core's progress, or `None` if the chunk belongs to a cancelled save.
    pub fn write(&mut self, chunk: SnapshotPart) -> Option<Progress> {
        let save = self.save.as_mut().filter(|save| save.number == chunk.number)?;
        let (writer, progress) = (save.writer.as_ref()?, chunk.step.progress);
        if progress != Progress::Lost {
            writer.push(chunk.bytes);
            save.keys += chunk.step.keys as u64;
            save.written.push_back((progress == Progress::More).then_some(chunk.core));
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
                    if let Some(Some(core)) = save.written.pop_front() {
                        outgoing.push((core.into(), Message::Tell(Notice::MakePart(save.number))));
                    }
                }
                Ok(Written::All) => return Some(Ok(())),
                Err(error) => return Some(Err(error.to_string())),
            }
        }
    }

    /// Counts an invalidated snapshot, and returns whether to try again.
    pub fn may_restart(&mut self) -> bool {
        self.lost += 1;
        self.lost <= PATIENT_FOR
    }

    pub fn discard(&mut self) -> Option<Save> {
        self.save.take()
    }

    pub fn record_result(&mut self, save: &Save, result: &Result<(), String>) {
        // As in Redis, only a failed background save blocks writes: other failures are reported to their client.
        self.facts.failed = result.is_err() && (self.facts.failed || save.then == After::Nothing);
        self.facts.took = seconds().saturating_sub(save.began) as i64;
        self.lost = 0;
        if let Err(error) = result {
            return log::error!("The snapshot could not be saved: {error}");
        }
        log::info!("DB saved on disk");
        self.facts.last = seconds();
        if save.then != After::Flushed {
            self.facts.changed = save.changed;
        }
        self.facts.saves += 1;
    }

    /// Replies to BGSAVE. Later writes are not in the snapshot.
    pub fn answer_beginners(&mut self, outgoing: &mut Outgoing) {
        self.beginners.drain(..).for_each(|requester| requester.reply("+Background saving started\r\n", outgoing));
    }

    /// Counts changes from now on: all data were flushed. `owed` to a client is the reply to that.
    pub fn count_anew(&mut self, from: ThreadId, owed: Option<(ClientRef, u32)>, outgoing: &mut Outgoing) {
        self.facts.changed = 0;
        self.flushers.extend(owed.map(|(client, number)| (from, client, number)));
        self.answer_flushers(outgoing);
    }

    /// Answers FLUSHALL, unless what it has left is being saved. One that is to be saved after something else is not
    /// waited for.
    pub fn answer_flushers(&mut self, outgoing: &mut Outgoing) {
        if self.saves_flushed() {
            return;
        }
        for (core, client, number) in std::mem::take(&mut self.flushers) {
            let answered = Notice::Answered { client, number, reply: b"+OK\r\n".to_vec(), slow: None };
            outgoing.push((core, Message::Tell(answered)));
        }
    }

    /// Returns whether writes are refused because the last snapshot failed.
    pub fn snapshots_fail(&self, config: &Config) -> bool {
        self.facts.failed && has_save_points(config) && config.flag("stop-writes-on-bgsave-error")
    }

    /// Returns whether it is for the append-only log.
    pub fn is_rewriting(&self) -> bool {
        self.save.as_ref().is_some_and(|save| save.purpose == Purpose::Base)
    }

    /// There are so many keys.
    pub fn keys_counted(&mut self, number: u64, keys: u64) {
        if let Some(save) = self.save.as_mut().filter(|save| save.number == number) {
            save.of = keys;
        }
    }

    /// The snapshot will be of this place in the stream of replication.
    pub fn place_told(&mut self, number: u64, place: Option<SnapshotFacts>) {
        if let Some(save) = self.save.as_mut().filter(|save| save.number == number) {
            save.place = place;
        }
    }

    /// Returns where the file is written, and how.
    fn destination(&self, config: &Config, hasher: KeyHasher, base: bool) -> Destination {
        let dir = config.dir();
        // One that was given up may not have noticed yet.
        let name = format!("{}.{}", std::process::id(), self.last);
        let checked = config.flag("rdbchecksum");
        if !base {
            // The last one has the name that redis-server gives it: whoever ends a node looks for it.
            let is_last = self.save.as_ref().is_some_and(|save| save.then == After::End);
            let name = if is_last { std::process::id().to_string() } else { name };
            return Destination {
                unfinished: dir.join(format!("temp-{name}.rdb")),
                path: snapshot_path(config),
                keeps_name: true,
                format: Format::Snapshot { checked },
                syncs: config.flag("rdb-save-incremental-fsync"),
            };
        }
        let stamp = config.flag("aof-timestamp-enabled").then(seconds);
        let format = match config.flag("aof-use-rdb-preamble") {
            true => Format::Snapshot { checked },
            false => Format::Commands { hasher, stamp },
        };
        Destination {
            unfinished: dir.join(format!("temp-rewriteaof-{name}.aof")),
            path: dir.join(format!("temp-rewriteaof-bg-{name}.aof")),
            keeps_name: false,
            format,
            syncs: config.flag("aof-rewrite-incremental-fsync"),
        }
    }

    /// Returns whether the snapshot being made is what FLUSHALL has left.
    pub fn saves_flushed(&self) -> bool {
        self.save.as_ref().is_some_and(|save| save.then == After::Flushed)
    }

    /// Returns what INFO tells, less what others know.
    pub fn facts(&self) -> SaveFacts {
        let progress = self.save.as_ref().map(|save| SaveProgress {
            for_log: save.purpose == Purpose::Base,
            began: save.began,
            keys: save.keys,
            of: save.of,
        });
        // Redis saves what FLUSHALL has left before it answers, so nobody sees that under way.
        let begun = progress.is_some_and(|progress| !progress.for_log) && !self.saves_flushed();
        let under_way = begun || self.saves_flushed() && self.waiting.contains(&After::Nothing);
        SaveFacts { under_way, scheduled: !self.waiting.is_empty(), progress, ..self.facts }
    }
}

pub fn snapshot_path(config: &Config) -> PathBuf {
    config.dir().join(String::from_utf8_lossy(config.text("dbfilename")).into_owned())
}

/// Returns whether there are save points, so that a node does not end without a snapshot.
pub fn has_save_points(config: &Config) -> bool {
    !save_points(config).is_empty()
}

fn save_points(config: &Config) -> &[(i64, i64)] {
    if let Value::Save(points) = config.value("save") { points } else { &[] }
}
