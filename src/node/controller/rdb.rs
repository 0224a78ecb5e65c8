//! The controller's work for files of the whole data: SAVE, BGSAVE, the save points, the one at the end, and the bases of
//! the append-only log.
//!
//! ```text
//! how much has changed?  ->  a cut on all cores at once  ->  parts, some of each core under way  ->  the file has its name
//! ```
//!
//! A core has one snapshot at a time, so there is none for replicas meanwhile, and none for a file while replicas get one.

pub(super) mod header;
pub(super) mod state;

use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::key::KeyHasher;
use crate::data::load::Plan;
use crate::data::plane::message::query::BusCommand;
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::{Message, Notice};
use crate::data::store::Progress;
use crate::node::controller::rdb::state::{After, FOR_FILE, Purpose, Save, has_save_points, snapshot_path};
use crate::node::controller::requester::Requester;
use crate::node::controller::{Controller, FOR_SLOTS, Handled, now, seconds};
use crate::node::loader::Spool;
use crate::resp::Error;
use crate::slot::owner::OwnerMap;

/// The refusal of a replica that has deleted its data for that of its primary.
pub(super) const NO_DATA_YET: &str = "ERR This replica has no data to save: that of its master has not come yet";

impl Controller {
    /// SAVE, BGSAVE and LASTSAVE.
    pub(crate) fn save_command(
        &mut self,
        requester: Requester,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) -> Handled {
        let name = command.args[0].to_ascii_lowercase();
        let (after, may_wait) = match (name.as_slice(), &command.args[1..]) {
            (b"save", _) => (After::Answer(requester), true),
            (_, []) => (After::Nothing, false),
            (_, [word]) if word.eq_ignore_ascii_case(b"schedule") => (After::Nothing, true),
            _ => return Err(Error::Syntax),
        };
        if self.replication.is_emptied() {
            return Err(Error::new(NO_DATA_YET));
        }
        let is_saving = self.rdb.facts().under_way;
        let busy = self.snapshot_is_made();
        let flushed = self.rdb.saves_flushed();
        if is_saving {
            return Err(Error::new("ERR Background save already in progress"));
        }
        if busy && !may_wait && !flushed {
            return Err(Error::new(
                "ERR Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to \
                 schedule a BGSAVE whenever possible.",
            ));
        }
        let begins = after == After::Nothing && (!busy || flushed);
        // A transaction, which has all stores, would wait for a point in time that waits for these.
        let waits = begins && command.keys.is_none();
        if waits {
            self.rdb.reply_at_cut(requester);
        }
        self.save_and(after, outgoing);
        if after == After::Nothing && !waits {
            let status = if begins { "started" } else { "scheduled" };
            requester.reply(format!("+Background saving {status}\r\n"), outgoing);
        }
        Ok(())
    }

    /// Makes a snapshot, and goes on with `after`: now, or when that is possible.
    pub(crate) fn save_and(&mut self, after: After, outgoing: &mut Outgoing) {
        self.rdb.enqueue(after);
        self.begin_waiting_save(outgoing);
    }

    /// Makes the snapshot that waits for it, if it is possible now.
    pub(crate) fn begin_waiting_save(&mut self, outgoing: &mut Outgoing) {
        if !self.snapshot_is_made()
            && !self.replication.is_emptied()
            && let Some(after) = self.rdb.dequeue()
        {
            self.begin_save(Purpose::Snapshot, after, outgoing);
        }
    }

    /// FLUSHALL was executed. As in Redis, a snapshot under way is given up, and where there are save points, what is left is
    /// saved.
    pub(crate) fn save_flushed(&mut self, outgoing: &mut Outgoing) {
        if self.loading.is_loading() || self.shutdown.is_active() {
            return;
        }
        self.forget_old_snapshot("all data was flushed", outgoing);
        if has_save_points(&self.config) && !self.rdb.has_flush_save() {
            self.save_and(After::Flushed, outgoing);
        }
    }

    /// Returns where a primary's snapshot is kept. It takes the place of this node's own, unless it is to serve
    /// replication only.
    pub(crate) fn spool(&self) -> Spool {
        let dir = self.config.dir();
        let goes = self.config.flag("rdb-del-sync-files") && !has_save_points(&self.config) && self.aof.is_off();
        Spool {
            unfinished: dir.join(format!("temp-{}.{}.rdb", clock::unix_us(), std::process::id())),
            path: (!goes).then(|| snapshot_path(&self.config)),
        }
    }

    /// Gives up the snapshot file that is being made, of data that is no more. Who waits for one gets it later.
    pub(crate) fn forget_old_snapshot(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.current().filter(|save| save.purpose == Purpose::Snapshot) else { return };
        let then = save.then;
        log::info!("The snapshot under way is given up: {reason}");
        self.abandon_save(outgoing);
        if then.is_awaited() {
            self.save_and(then, outgoing);
        }
    }

    /// Makes the snapshot with which the node ends, before all others. Who waits for one gets it if the node goes on after all.
    pub(crate) fn save_and_end(&mut self, outgoing: &mut Outgoing) {
        log::warn!("Saving the final RDB snapshot before exiting.");
        // One that is being made lacks what came since, and a replica that is getting one would not get the rest.
        self.postpone_rewrite("the node ends", outgoing);
        let interrupted = self.rdb.current().map(|save| save.then).filter(|then| then.is_awaited());
        self.abandon_save(outgoing);
        self.with_replication(outgoing, |replication| {
            replication.close_replicas(|replica| !replica.is_online());
        });
        interrupted.into_iter().for_each(|after| self.rdb.enqueue(after));
        self.rdb.enqueue(After::End);
        self.begin_waiting_save(outgoing);
    }

    /// Returns whether a snapshot is being made, for whomever.
    pub(crate) fn snapshot_is_made(&self) -> bool {
        self.rdb.current().is_some() || self.replication.has_snapshot() || self.slot_migrations.is_exporting_snapshot()
    }

    /// Looks once a second whether a save point was reached.
    pub(crate) fn tick_saving(&mut self, outgoing: &mut Outgoing) {
        self.rdb.answer_flushers(outgoing);
        let is_whole = !self.loading.is_loading() && !self.replication.is_emptied();
        let free = !self.snapshot_is_made() && is_whole;
        if has_save_points(&self.config) && free {
            self.rdb.poll_save_points(seconds(), &mut self.cores, outgoing);
        }
    }

    /// So much has changed since the node started.
    pub(crate) fn check_save_points(&mut self, changed: u64, outgoing: &mut Outgoing) {
        let reached = self.rdb.reached_save_point(&self.config, changed, seconds());
        if let Some((changes, since)) = reached.filter(|_| !self.snapshot_is_made()) {
            log::info!("{changes} changes in {since} seconds. Saving...");
            self.begin_save(Purpose::Snapshot, After::Nothing, outgoing);
        }
    }

    pub(crate) fn begin_save(&mut self, purpose: Purpose, then: After, outgoing: &mut Outgoing) {
        self.follow_renamed_dir();
        if self.over {
            return; // Its files are removed already.
        }
        self.replication.hold_snapshots(true);
        self.rdb.begin(purpose, then, &mut self.cores, outgoing);
    }

    /// So much has changed: the snapshot's point in time is next.
    pub(crate) fn cut_for_file(&mut self, number: u64, changed: u64, outgoing: &mut Outgoing) {
        if self.rdb.changes_counted(number, changed) {
            self.with_replication(outgoing, |replication| replication.cut_for_file(number));
        }
    }

    /// All cores have begun the snapshot: what comes next in their logs is not in it.
    pub(crate) fn cut_came(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.current().filter(|save| save.number == number) else {
            if number & FOR_FILE != 0 {
                // It was given up before it began.
                self.cores.notify(|| Notice::EndSnapshot(number), outgoing);
            }
            return;
        };
        if save.purpose == Purpose::Base {
            self.aof.begin_incr(&self.config, number);
        } else if save.then == After::Nothing {
            self.rdb.answer_beginners(outgoing);
        }
        if let Err(error) = self.rdb.open(&self.config, self.hasher, &self.waker, self.slot_migrations.slots_coming()) {
            return self.end_save(Err(error.to_string()), outgoing);
        }
        let cores = self.cores.ids().flat_map(|core| [core; limits::PARTS_AHEAD]);
        outgoing.messages.extend(cores.map(|core| (core, Message::Tell(Notice::MakePart(number)))));
    }

    /// Forgets the file that is being made, and has the cores forget theirs.
    pub(super) fn abandon_save(&mut self, outgoing: &mut Outgoing) -> Option<Save> {
        let save = self.rdb.discard()?;
        self.cores.notify(|| Notice::EndSnapshot(save.number), outgoing);
        if save.purpose == Purpose::Snapshot && save.then == After::Nothing {
            // It had begun, though it came to nothing.
            self.rdb.answer_beginners(outgoing);
        }
        self.with_replication(outgoing, |replication| replication.hold_snapshots(false));
        Some(save)
    }

    /// A core has no snapshot any more, as its data was replaced, or changed faster than it could be written. It is made again;
    /// if that happens time after time, it counts as failed.
    fn save_lost(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            return self.postpone_rewrite("the data was flushed or replaced meanwhile", outgoing);
        }
        if !self.rdb.may_restart() {
            return self.end_save(Err("the data changes faster than it can be written".to_owned()), outgoing);
        }
        let Some(then) = self.rdb.current().map(|save| save.then) else { return };
        log::info!("The snapshot begins again: the data was replaced, or changed faster than it could be written");
        self.abandon_save(outgoing);
        self.save_and(then, outgoing);
    }

    /// Ends the file with this number as failed, if it is being made still.
    pub(crate) fn fail_save(&mut self, number: u64, error: String, outgoing: &mut Outgoing) {
        if self.rdb.current().is_some_and(|save| save.number == number) {
            self.end_save(Err(error), outgoing);
        }
    }

    pub(super) fn end_save(&mut self, result: Result<(), String>, outgoing: &mut Outgoing) {
        let Some(save) = self.abandon_save(outgoing) else { return };
        let seconds = (seconds()).saturating_sub(save.began);
        if save.purpose == Purpose::Base {
            return self.aof.base_written(result.map(|()| save.path), save.is_snapshot, seconds);
        }
        self.rdb.record_result(&save, &result);
        self.tell_disk(outgoing);
        match (save.then, result) {
            (After::Nothing | After::Flushed, _) => {}
            (After::Answer(requester), Ok(())) => requester.ok(outgoing),
            (After::Answer(requester), Err(_)) => requester.fail(Error::new("ERR"), outgoing),
            (After::Reload(requester), result) => self.saved_for_reload(requester, result.is_ok(), outgoing),
            (After::End, Ok(())) => self.end(outgoing),
            (After::End, Err(_)) => self.cannot_save(outgoing),
        }
        self.rdb.answer_flushers(outgoing);
    }

    /// A core made a part.
    pub(crate) fn part_made(&mut self, part: SnapshotPart, outgoing: &mut Outgoing) {
        if part.number & FOR_SLOTS != 0 {
            self.try_export(outgoing, |export, _| export.push_chunk(part));
            return;
        }
        self.held_parts.push(part, self.config.number("rdb-key-save-delay"), now().mono_ms);
        self.hand_out_parts(outgoing);
    }

    /// Hands out the parts whose time has come.
    pub(crate) fn hand_out_parts(&mut self, outgoing: &mut Outgoing) {
        if self.config.number::<i64>("rdb-key-save-delay") == 0 {
            self.held_parts.clear_delay();
        }
        while let Some(part) = self.held_parts.next(now().mono_ms) {
            if part.number & FOR_FILE == 0 {
                self.snapshot_part(part, outgoing);
            } else if self.rdb.write(part) == Some(Progress::Lost) {
                self.save_lost(outgoing);
            }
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
