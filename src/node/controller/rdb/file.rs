//! One file of the whole data while it is being made: from its point in time to its name.

use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::rdb::write;
use crate::data::store::Progress;
use crate::node::controller::parts::ok;
use crate::node::controller::rdb::{After, FOR_FILE, Purpose, Save, header, refuse};
use crate::node::controller::{Controller, Then};
use crate::node::snapshot_file::{self, Destination, Format, SnapshotWriter, Written};
use crate::replication::SnapshotFacts;
use std::collections::VecDeque;
use std::path::PathBuf;

/// Snapshots that may come to nothing before the next one counts as failed.
const PATIENT_FOR: u8 = 3;

impl Controller {
    pub(in crate::node::controller) fn begin_save(&mut self, purpose: Purpose, then: After, outgoing: &mut Outgoing) {
        self.follow_renamed_dir();
        if self.over {
            return; // Its files are removed already.
        }
        let now = clock::unix_us();
        let part = &mut self.rdb;
        part.last += 1;
        part.tried = now / 1_000_000;
        part.facts.begun += 1;
        let number = part.last | FOR_FILE;
        part.save = Some(Save {
            number,
            purpose,
            began: now / 1_000_000,
            changed: 0,
            writer: None,
            path: PathBuf::new(),
            is_snapshot: true,
            missing: self.cores,
            written: VecDeque::new(),
            keys: 0,
            of: 0,
            place: None,
            then,
        });
        self.replication_driver.replication.hold_snapshots(true);
        self.ask_all(&Query::Stats(StatsQuery::Changes), Then::Save(number), outgoing);
        self.ask_all(&Query::Store(StoreQuery::Size(Scope::All)), Then::Keys(number), outgoing);
    }

    /// There are so many keys.
    pub(in crate::node::controller) fn keys_counted(&mut self, number: u64, keys: u64) {
        if let Some(save) = self.rdb.save.as_mut().filter(|save| save.number == number) {
            save.of = keys;
        }
    }

    /// So much has changed: the snapshot's point in time is next.
    pub(in crate::node::controller) fn cut_for_file(&mut self, number: u64, changed: u64, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.save.as_mut().filter(|save| save.number == number) else { return };
        save.changed = changed;
        self.with_replication(outgoing, |replication| replication.cut_for_file(number));
    }

    /// The snapshot will be of this place in the stream of replication.
    pub(in crate::node::controller) fn place_told(&mut self, number: u64, place: Option<SnapshotFacts>) {
        if let Some(save) = self.rdb.save.as_mut().filter(|save| save.number == number) {
            save.place = place;
        }
    }

    /// All cores have begun the snapshot: what comes next in their logs is not in it.
    pub(in crate::node::controller) fn cut_came(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.save.as_ref().filter(|save| save.number == number) else {
            if number & FOR_FILE != 0 {
                // It was given up before it began.
                self.abandon_snapshot(number, outgoing);
            }
            return;
        };
        let base = save.purpose == Purpose::Base;
        if base {
            self.begin_incr(number);
        } else if save.then == After::Nothing {
            self.answer_beginners(outgoing);
        }
        let (destination, version) = (self.destination(base), self.config.rdb_version());
        let Some(save) = &mut self.rdb.save else { return };
        save.path = destination.path.clone();
        save.is_snapshot = matches!(destination.format, Format::Snapshot { .. });
        let waker = self.rdb.waker.try_clone();
        match waker.and_then(|waker| SnapshotWriter::start(destination, waker)) {
            Ok(writer) => {
                let mut beginning = header(version, save.place.as_ref().filter(|_| !base), base);
                if let Some(slots) = self.slot_migrations.slots_coming() {
                    write::aux(&mut beginning, "slot-imports", slots.to_string().as_bytes());
                }
                writer.push(beginning);
                save.written.push_back(None);
                save.writer = Some(writer);
                for core in 0..self.cores as u16 {
                    let parts =
                        (0..limits::PARTS_AHEAD).map(|_| (ThreadId(core), Message::Tell(Notice::MakePart(number))));
                    outgoing.messages.extend(parts);
                }
            }
            Err(error) => self.end_save(Err(error.to_string()), outgoing),
        }
    }

    /// Returns where the file is written, and how.
    fn destination(&self, base: bool) -> Destination {
        let dir = self.config.dir();
        // One that was given up may not have noticed yet.
        let name = format!("{}.{}", std::process::id(), self.rdb.last);
        let checked = self.config.flag("rdbchecksum");
        if !base {
            // The last one has the name that redis-server gives it: whoever ends a node looks for it.
            let is_last = self.rdb.save.as_ref().is_some_and(|save| save.then == After::End);
            let name = if is_last { std::process::id().to_string() } else { name };
            return Destination {
                unfinished: dir.join(format!("temp-{name}.rdb")),
                path: self.snapshot_path(),
                keeps_name: true,
                format: Format::Snapshot { checked },
                syncs: self.config.flag("rdb-save-incremental-fsync"),
            };
        }
        let stamp = self.config.flag("aof-timestamp-enabled").then(|| clock::unix_us() / 1_000_000);
        let format = match self.config.flag("aof-use-rdb-preamble") {
            true => Format::Snapshot { checked },
            false => Format::Commands { hasher: self.rdb.hasher, stamp },
        };
        Destination {
            unfinished: dir.join(format!("temp-rewriteaof-{name}.aof")),
            path: dir.join(format!("temp-rewriteaof-bg-{name}.aof")),
            keeps_name: false,
            format,
            syncs: self.config.flag("aof-rewrite-incremental-fsync"),
        }
    }

    /// A core made a part; whether it was for the file.
    pub(in crate::node::controller) fn part_for_file(
        &mut self,
        part: SnapshotPart,
        outgoing: &mut Outgoing,
    ) -> Option<SnapshotPart> {
        if part.number & FOR_FILE == 0 {
            return Some(part);
        }
        let save = self.rdb.save.as_mut().filter(|save| save.number == part.number)?;
        let writer = save.writer.as_ref()?;
        if part.step.progress == Progress::Lost {
            self.save_lost(outgoing);
            return None;
        }
        writer.push(part.bytes);
        save.keys += part.step.keys as u64;
        if part.step.progress == Progress::Complete {
            save.missing -= 1;
            save.written.push_back(None);
            if save.missing == 0 {
                writer.end();
            }
        } else {
            save.written.push_back(Some(part.core));
        }
        None
    }

    /// Looks after the file: more may have been written.
    pub(in crate::node::controller) fn look_after_files(&mut self, outgoing: &mut Outgoing) {
        while let Some(save) = &mut self.rdb.save {
            match save.writer.as_ref().and_then(SnapshotWriter::result) {
                None => break,
                Some(Ok(Written::Piece)) => {
                    if let Some(Some(core)) = save.written.pop_front() {
                        outgoing.push((core.into(), Message::Tell(Notice::MakePart(save.number))));
                    }
                }
                Some(Ok(Written::All)) => self.end_save(Ok(()), outgoing),
                Some(Err(error)) => self.end_save(Err(error.to_string()), outgoing),
            }
        }
    }

    /// Has the cores forget a snapshot.
    pub(in crate::node::controller) fn abandon_snapshot(&self, number: u64, outgoing: &mut Outgoing) {
        for core in 0..self.cores as u16 {
            outgoing.push((ThreadId(core), Message::Tell(Notice::EndSnapshot(number))));
        }
    }

    /// Forgets the file that is being made, and has the cores forget theirs.
    fn take_save(&mut self, outgoing: &mut Outgoing) -> Option<Save> {
        let save = self.rdb.save.take()?;
        self.abandon_snapshot(save.number, outgoing);
        if save.purpose == Purpose::Snapshot && save.then == After::Nothing {
            // It had begun, though it came to nothing.
            self.answer_beginners(outgoing);
        }
        self.with_replication(outgoing, |replication| replication.hold_snapshots(false));
        Some(save)
    }

    /// The file is wanted no more.
    pub(in crate::node::controller) fn abandon_save(&mut self, outgoing: &mut Outgoing) {
        self.take_save(outgoing);
    }

    /// A core has no snapshot any more, as its data was replaced, or changed faster than it could be written. It is made again;
    /// if that happens time after time, it counts as failed.
    fn save_lost(&mut self, outgoing: &mut Outgoing) {
        if self.is_rewriting() {
            return self.postpone_rewrite("the data was flushed or replaced meanwhile", outgoing);
        }
        self.rdb.lost += 1;
        if self.rdb.lost > PATIENT_FOR {
            return self.end_save(Err("the data changes faster than it can be written".to_owned()), outgoing);
        }
        let Some(then) = self.rdb.save.as_ref().map(|save| save.then) else { return };
        log::info!("The snapshot begins again: the data was replaced, or changed faster than it could be written");
        self.abandon_save(outgoing);
        self.save_and(then, outgoing);
    }

    /// Deletes the files that the node would leave half done when it ends.
    pub(in crate::node::controller) fn remove_unfinished(&mut self) {
        self.rdb.save = None;
        self.remove_spool();
        snapshot_file::remove_unfinished(self.config.dir());
    }

    /// Ends the file with this number as failed, if it is being made still.
    pub(in crate::node::controller) fn fail_save(&mut self, number: u64, error: String, outgoing: &mut Outgoing) {
        if self.rdb.save.as_ref().is_some_and(|save| save.number == number) {
            self.end_save(Err(error), outgoing);
        }
    }

    fn end_save(&mut self, result: Result<(), String>, outgoing: &mut Outgoing) {
        let Some(save) = self.take_save(outgoing) else { return };
        let seconds = (clock::unix_us() / 1_000_000).saturating_sub(save.began);
        if save.purpose == Purpose::Base {
            return self.base_written(result.map(|()| save.path), save.is_snapshot, seconds);
        }
        let facts = &mut self.rdb.facts;
        // Only what was begun in the background makes writes be refused, as in Redis: the others hear of it themselves.
        facts.failed = result.is_err() && (facts.failed || save.then == After::Nothing);
        facts.took = seconds as i64;
        self.rdb.lost = 0;
        match &result {
            Ok(()) => {
                log::info!("DB saved on disk");
                facts.last = clock::unix_us() / 1_000_000;
                if save.then != After::Flushed {
                    facts.changed = save.changed;
                }
                facts.saves += 1;
            }
            Err(error) => log::error!("The snapshot could not be saved: {error}"),
        }
        self.tell_disk(outgoing);
        match (save.then, result) {
            (After::Nothing | After::Flushed, _) => {}
            (After::Answer(to, number), Ok(())) => ok((to, number), outgoing),
            (After::Answer(to, number), Err(_)) => refuse((to, number), "ERR", outgoing),
            (After::Reload(to, number), result) => self.saved_for_reload((to, number), result.is_ok(), outgoing),
            (After::End, Ok(())) => self.end(outgoing),
            (After::End, Err(_)) => self.cannot_save(outgoing),
        }
        self.answer_flushers(outgoing);
    }

    /// A file of no data, for the base of a log that begins with nothing.
    pub(in crate::node::controller) fn empty_snapshot(&self) -> Vec<u8> {
        let mut bytes = header(self.config.rdb_version(), None, true);
        write::end(&mut bytes);
        let mut sum = crate::data::rdb::checksum::Checksum::default();
        sum.update(&bytes);
        bytes.extend(if self.config.flag("rdbchecksum") { sum.value() } else { 0 }.to_le_bytes());
        bytes
    }
}
