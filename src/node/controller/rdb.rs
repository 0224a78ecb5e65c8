//! The controller's work for files of the whole data: SAVE, BGSAVE, the save points, the one at the end, and the bases of
//! the append-only log.
//!
//! ```text
//! how much has changed?  ->  a cut on all cores at once  ->  parts, some of each core under way  ->  the file has its name
//! ```
//!
//! A core has one snapshot at a time, so there is none for replicas meanwhile, and none for a file while replicas get one.

use crate::base::ids::{ClientRef, CoreId, QueryId};
use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::{clock, wake::Waker};
use crate::data::key::KeyHasher;
use crate::data::load::Plan;
use crate::data::plane::message::query::{Answer, BusCommand, Query, StatsQuery};
use crate::data::plane::message::stats::{SaveFacts, SaveProgress};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::rdb::write;
use crate::node::config::value::Value;
use crate::node::controller::{Controller, Then, answer};
use crate::node::loader::Spool;
use crate::node::snapshot_file::SnapshotWriter;
use crate::replication::SnapshotFacts;
use crate::resp::Error;
use crate::slot::owner::OwnerMap;
use std::collections::VecDeque;
use std::path::PathBuf;

mod file;

/// The refusal of a replica that has deleted its data for that of its primary.
pub(super) const NO_DATA_YET: &str = "ERR This replica has no data to save: that of its master has not come yet";

/// Numbers of snapshots for files have this bit, those for replicas have not.
const FOR_FILE: u64 = 1 << 63;
/// Seconds after which a save point tries again when a snapshot failed. Source: Redis 7.0 `CONFIG_BGSAVE_RETRY_DELAY`.
const RETRY: u64 = 5;

/// What the controller has for files of the whole data.
pub struct RdbState {
    pub(crate) facts: SaveFacts,
    save: Option<Save>,
    /// What is to be done when a snapshot can be made again.
    waiting: VecDeque<After>,
    /// Clients, each of a core, whose FLUSHALL is answered when what it left is saved, and the places of their replies.
    flushers: Vec<(ThreadId, ClientRef, u32)>,
    /// Commands BGSAVE, answered at the point in time that their snapshot shows.
    beginners: Vec<(ThreadId, QueryId)>,
    /// Snapshots in a row that came to nothing.
    lost: u8,
    last: u64,
    /// Unix times in seconds of the last attempt, and when the save points were looked at.
    tried: u64,
    looked: u64,
    pub(crate) hasher: KeyHasher,
    pub(crate) waker: Waker,
}

/// What a file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The snapshot of its own.
    Snapshot,
    /// The base of the append-only log.
    Base,
}

/// A file that is being made.
struct Save {
    number: u64,
    purpose: Purpose,
    /// Unix time in seconds.
    began: u64,
    /// What had changed at its beginning.
    changed: u64,
    writer: Option<SnapshotWriter>,
    /// Its name, and whether it is written as a snapshot.
    path: PathBuf,
    is_snapshot: bool,
    /// Cores that have parts to come.
    missing: usize,
    /// Cores whose last part is being written, in the order of the parts; none: that was the last.
    written: VecDeque<Option<CoreId>>,
    /// Keys written, and how many there are.
    keys: u64,
    of: u64,
    /// Where the data is in the stream of replication.
    place: Option<SnapshotFacts>,
    then: After,
}

/// What follows a snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum After {
    /// Nothing.
    Nothing,
    /// SAVE is answered.
    Answer(ThreadId, QueryId),
    /// Nothing, and the changes so far still count as unsaved. FLUSHALL wants it.
    Flushed,
    /// DEBUG RELOAD goes on.
    Reload(ThreadId, QueryId),
    /// The node ends.
    End,
}

impl After {
    /// Returns whether somebody can't go on without the snapshot.
    fn is_awaited(self) -> bool {
        !matches!(self, After::Nothing | After::Flushed)
    }
}

impl RdbState {
    /// A state that has nothing to do.
    pub fn new(hasher: KeyHasher, waker: Waker) -> RdbState {
        let now = clock::unix_us() / 1_000_000;
        RdbState {
            facts: SaveFacts { last: now, took: -1, ..SaveFacts::default() },
            save: None,
            waiting: VecDeque::new(),
            flushers: Vec::new(),
            beginners: Vec::new(),
            lost: 0,
            last: 0,
            tried: 0,
            looked: now,
            hasher,
            waker,
        }
    }

    /// Returns whether the snapshot being made is what FLUSHALL has left.
    fn saves_flushed(&self) -> bool {
        self.save.as_ref().is_some_and(|save| save.then == After::Flushed)
    }

    /// Returns what INFO tells, less what others know.
    pub(crate) fn facts(&self) -> SaveFacts {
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

impl Controller {
    /// SAVE, BGSAVE and LASTSAVE.
    pub(crate) fn save_command(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) {
        let name = command.args[0].to_ascii_lowercase();
        let (after, may_wait) = match (name.as_slice(), &command.args[1..]) {
            (b"lastsave", _) => {
                let last = self.rdb.facts.last;
                return answer(from, number, command, outgoing, |reply| {
                    reply.int(last as i64);
                    Ok(())
                });
            }
            (b"save", _) => (After::Answer(from, number), true),
            (_, []) => (After::Nothing, false),
            (_, [word]) if word.eq_ignore_ascii_case(b"schedule") => (After::Nothing, true),
            _ => return answer(from, number, command, outgoing, |_| Err(Error::Syntax)),
        };
        if self.replication_driver.replication.is_emptied() {
            return answer(from, number, command, outgoing, |_| Err(Error::new(NO_DATA_YET)));
        }
        let is_saving = self.rdb.facts().under_way;
        let busy = self.snapshot_is_made();
        let flushed = self.rdb.saves_flushed();
        let may_wait = may_wait || flushed;
        if is_saving || busy && !may_wait {
            let text = match is_saving {
                true => "ERR Background save already in progress",
                false => {
                    "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to \
                     schedule a BGSAVE whenever possible."
                }
            };
            return answer(from, number, command, outgoing, |_| Err(Error::new(text)));
        }
        let begins = after == After::Nothing && (!busy || flushed);
        // A transaction, which has all stores, would wait for a point in time that waits for these.
        let waits = begins && command.keys.is_none();
        self.rdb.beginners.extend(waits.then_some((from, number)));
        self.save_and(after, outgoing);
        if after == After::Nothing && !waits {
            let word = if begins { "started" } else { "scheduled" };
            answer(from, number, command, outgoing, |reply| {
                reply.simple(&format!("Background saving {word}"));
                Ok(())
            });
        }
    }

    /// Answers those whose snapshot has begun: what is written from now on is not in it.
    fn answer_beginners(&mut self, outgoing: &mut Outgoing) {
        for (to, number) in std::mem::take(&mut self.rdb.beginners) {
            let reply = b"+Background saving started\r\n".to_vec();
            outgoing.push((to, Message::Answer(number, Answer::Reply(Ok(reply)))));
        }
    }

    /// Makes a snapshot, and goes on with `after`: now, or when that is possible.
    pub(crate) fn save_and(&mut self, after: After, outgoing: &mut Outgoing) {
        self.rdb.waiting.push_back(after);
        self.begin_waiting_save(outgoing);
    }

    /// Makes the snapshot that waits for it, if it is possible now.
    pub(crate) fn begin_waiting_save(&mut self, outgoing: &mut Outgoing) {
        if !self.snapshot_is_made()
            && !self.replication_driver.replication.is_emptied()
            && let Some(after) = self.rdb.waiting.pop_front()
        {
            self.begin_save(Purpose::Snapshot, after, outgoing);
        }
    }

    /// FLUSHALL was executed. As in Redis, a snapshot under way is given up, and where there are save points, what is left is
    /// saved.
    pub(crate) fn save_flushed(&mut self, outgoing: &mut Outgoing) {
        if self.is_loading() || self.ending.is_some() {
            return;
        }
        self.forget_old_snapshot("all data was flushed", outgoing);
        if !self.has_save_points() {
            return;
        }
        if !self.rdb.saves_flushed() && !self.rdb.waiting.contains(&After::Flushed) {
            self.save_and(After::Flushed, outgoing);
        }
    }

    /// Counts changes from now on: all data were flushed. `owed` to a client is the reply to that.
    pub(crate) fn count_anew(&mut self, from: ThreadId, owed: Option<(ClientRef, u32)>, outgoing: &mut Outgoing) {
        self.rdb.facts.changed = 0;
        self.rdb.flushers.extend(owed.map(|(client, number)| (from, client, number)));
        self.answer_flushers(outgoing);
    }

    /// Answers FLUSHALL, unless what it has left is being saved. One that is to be saved after something else is not
    /// waited for.
    fn answer_flushers(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.saves_flushed() {
            return;
        }
        for (core, client, number) in std::mem::take(&mut self.rdb.flushers) {
            let answered = Notice::Answered { client, number, reply: b"+OK\r\n".to_vec(), slow: None };
            outgoing.push((core, Message::Tell(answered)));
        }
    }

    /// Returns where a primary's snapshot is kept. It takes the place of this node's own, unless it is to serve
    /// replication only.
    pub(crate) fn spool(&self) -> Spool {
        let dir = self.config.dir();
        let goes = self.config.flag("rdb-del-sync-files") && !self.has_save_points() && self.aof.is_off();
        Spool {
            unfinished: dir.join(format!("temp-{}.{}.rdb", clock::unix_us(), std::process::id())),
            path: (!goes).then(|| self.snapshot_path()),
        }
    }

    /// Gives up the snapshot file that is being made, of data that is no more. Who waits for one gets it later.
    pub(crate) fn forget_old_snapshot(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.save.as_ref().filter(|save| save.purpose == Purpose::Snapshot) else { return };
        let then = save.then;
        log::info!("The snapshot under way is given up: {reason}");
        self.abandon_save(outgoing);
        if then.is_awaited() {
            self.save_and(then, outgoing);
        }
    }

    pub(crate) fn snapshot_path(&self) -> PathBuf {
        self.config.dir().join(String::from_utf8_lossy(self.config.text("dbfilename")).into_owned())
    }

    /// Returns whether there are save points, so that a node does not end without a snapshot.
    pub(crate) fn has_save_points(&self) -> bool {
        !self.save_points().is_empty()
    }

    fn save_points(&self) -> &[(i64, i64)] {
        if let Value::Save(points) = self.config.value("save") { points } else { &[] }
    }

    /// Makes the snapshot with which the node ends, before all others. Who waits for one gets it if the node goes on after all.
    pub(crate) fn save_and_end(&mut self, outgoing: &mut Outgoing) {
        log::warn!("Saving the final RDB snapshot before exiting.");
        // One that is being made lacks what came since, and a replica that is getting one would not get the rest.
        self.postpone_rewrite("the node ends", outgoing);
        let interrupted = self.rdb.save.as_ref().map(|save| save.then).filter(|then| then.is_awaited());
        self.abandon_save(outgoing);
        self.with_replication(outgoing, |replication| {
            replication.close_replicas(|replica| !replica.is_online());
        });
        self.rdb.waiting.extend(interrupted);
        self.rdb.waiting.push_front(After::End);
        self.begin_waiting_save(outgoing);
    }

    /// Replaces what is to follow a snapshot.
    pub(crate) fn then_after_save(&mut self, instead_of: After, then: After) {
        let part = &mut self.rdb;
        let under_way = part.save.iter_mut().map(|save| &mut save.then);
        under_way.chain(&mut part.waiting).filter(|after| **after == instead_of).for_each(|after| *after = then);
    }

    /// Returns whether writes are refused because the last snapshot failed.
    pub(crate) fn snapshots_fail(&self) -> bool {
        self.rdb.facts.failed && self.has_save_points() && self.config.flag("stop-writes-on-bgsave-error")
    }

    /// Returns whether a snapshot is being made, for whomever.
    pub(crate) fn snapshot_is_made(&self) -> bool {
        self.rdb.save.is_some() || self.replication_driver.replication.has_snapshot() || self.is_exporting_snapshot()
    }

    /// Returns whether it is for the append-only log.
    pub(crate) fn is_rewriting(&self) -> bool {
        self.rdb.save.as_ref().is_some_and(|save| save.purpose == Purpose::Base)
    }

    /// Looks once a second whether a save point was reached.
    pub(crate) fn tick_saving(&mut self, outgoing: &mut Outgoing) {
        self.answer_flushers(outgoing);
        let now = clock::unix_us() / 1_000_000;
        let is_whole = !self.is_loading() && !self.replication_driver.replication.is_emptied();
        let free = !self.snapshot_is_made() && is_whole;
        if now != self.rdb.looked && self.has_save_points() && free {
            self.rdb.looked = now;
            self.ask_all(&Query::Stats(StatsQuery::Changes), Then::SavePoint, outgoing);
        }
    }

    /// So much has changed since the node started.
    pub(crate) fn check_save_points(&mut self, changed: u64, outgoing: &mut Outgoing) {
        let now = clock::unix_us() / 1_000_000;
        let (facts, tried) = (self.rdb.facts, self.rdb.tried);
        let (since, changes) = (now.saturating_sub(facts.last), changed.saturating_sub(facts.changed));
        let may_try = !facts.failed || now > tried + RETRY;
        let reached = |&(seconds, least): &(i64, i64)| changes as i64 >= least && since as i64 > seconds;
        if may_try && !self.snapshot_is_made() && self.save_points().iter().any(reached) {
            log::info!("{changes} changes in {since} seconds. Saving...");
            self.begin_save(Purpose::Snapshot, After::Nothing, outgoing);
        }
    }
}

/// Returns how a file is loaded by a node whose data cores own these slots.
pub fn plan(owners: OwnerMap, hasher: KeyHasher) -> Plan {
    let now = clock::unix_us();
    Plan {
        cores: owners.cores().count(),
        owners,
        hasher,
        seed: now,
        now: now / 1000,
        keep_expired: false,
        replace: false,
    }
}

/// The beginning of a file for this version (`rdb-version`); `facts`: where the data is in the stream of replication.
pub(crate) fn header(version: u16, facts: Option<&SnapshotFacts>, base: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    write::header(&mut bytes, version);
    let mut aux = |name: &str, value: &str| write::aux(&mut bytes, name, value.as_bytes());
    aux("redis-ver", limits::REDIS_FILE_VERSION);
    aux("redis-bits", "64");
    aux("ctime", &(clock::unix_us() / 1_000_000).to_string());
    if let Some(SnapshotFacts { db, id, offset, diverged }) = facts {
        aux("repl-stream-db", &db.to_string());
        if *diverged {
            // Without an id and an offset, no server attempts a partial resynchronization from this data.
            aux("repl-diverged", "1");
        } else {
            aux("repl-id", id);
            aux("repl-offset", &offset.to_string());
        }
    }
    aux("aof-base", if base { "1" } else { "0" });
    bytes
}

/// Returns what makes the beginning of a snapshot for replicas, in this version. If there is none, it is the replica's that
/// counts, which may be Valkey.
pub(crate) fn header_for_replicas(version: u16) -> fn(&SnapshotFacts, bool) -> Vec<u8> {
    match version {
        11 => |facts, _| header(11, Some(facts), false),
        12 => |facts, _| header(12, Some(facts), false),
        80 => |facts, _| header(80, Some(facts), false),
        _ => |facts, for_valkey| header(if for_valkey { 80 } else { 0 }, Some(facts), false),
    }
}

/// Refuses a command that waited.
pub(crate) fn refuse((to, number): (ThreadId, QueryId), text: &str, outgoing: &mut Outgoing) {
    outgoing.push((to, Message::Answer(number, Answer::Reply(Err(Error::new(text.to_owned()))))));
}
