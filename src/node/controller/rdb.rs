//! Snapshots to files: SAVE, BGSAVE, save points, the final save, and AOF bases.
//!
//! ```text
//! count changes -> cut on all cores -> write chunks, a few per core in flight -> rename the file
//! ```
//!
//! A core runs one snapshot at a time, so files, full syncs and slot exports exclude each other.

pub(super) mod header;
pub(super) mod state;

use super::{Controller, FOR_SLOTS, Handled, Requester, now, seconds, snapshot_path};
use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::key::KeyHasher;
use crate::data::load::Plan;
use crate::data::plane::message::query::BusCommand;
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::message::{Message, Notice};
use crate::data::store::Progress;
use crate::node::controller::rdb::state::{After, FOR_FILE, Purpose, Save, has_save_points};
use crate::node::loader::Spool;
use crate::resp::Error;
use crate::slot::owner::OwnerMap;

/// The error of a replica that has flushed its data for a full sync.
pub(super) const NO_DATA_YET: &str =
    "ERR This replica has no data to save: the full sync with its master is incomplete";

impl Controller {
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
            (_, [arg]) if arg.eq_ignore_ascii_case(b"schedule") => (After::Nothing, true),
            (_, [arg]) if arg.eq_ignore_ascii_case(b"cancel") => return self.cancel_bgsave(requester, outgoing),
            _ => return Err(Error::Syntax),
        };
        if self.replication.is_emptied() {
            return Err(Error::new(NO_DATA_YET));
        }
        let is_saving = self.rdb.facts().under_way;
        let busy = self.is_snapshotting();
        let flushed = self.rdb.is_flush_save();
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
        // A transaction would deadlock: the cut waits for the shards that it has locked.
        let waits = begins && command.keys.is_none();
        if waits {
            self.rdb.reply_at_cut(requester);
        }
        self.queue_save(after, outgoing);
        if after == After::Nothing && !waits {
            let status = if begins { "started" } else { "scheduled" };
            requester.reply(format!("+Background saving {status}\r\n"), outgoing);
        }
        Ok(())
    }

    /// BGSAVE CANCEL. Saves that a command or a shutdown waits for are not affected.
    fn cancel_bgsave(&mut self, requester: Requester, outgoing: &mut Outgoing) -> Handled {
        let was_scheduled = self.rdb.unschedule_bgsave();
        let status = if self
            .rdb
            .current()
            .is_some_and(|save| save.purpose == Purpose::Snapshot && save.then == After::Nothing)
        {
            self.cancel_save(outgoing);
            "Background saving cancelled"
        } else if was_scheduled {
            self.rdb.reply_to_bgsave(outgoing);
            "Scheduled background saving cancelled"
        } else {
            return Err(Error::new("ERR Background saving is currently not in progress or scheduled"));
        };
        log::info!("{status} by user request");
        requester.reply(format!("+{status}\r\n"), outgoing);
        Ok(())
    }

    pub(crate) fn queue_save(&mut self, after: After, outgoing: &mut Outgoing) {
        self.rdb.enqueue(after);
        self.begin_queued_save(outgoing);
    }

    pub(crate) fn begin_queued_save(&mut self, outgoing: &mut Outgoing) {
        if !self.is_snapshotting()
            && !self.replication.is_emptied()
            && let Some(after) = self.rdb.dequeue()
        {
            self.begin_save(Purpose::Snapshot, after, outgoing);
        }
    }

    /// Handles FLUSHALL as Redis does: cancels a running save, and saves again if there are save points.
    pub(crate) fn on_flushall(&mut self, outgoing: &mut Outgoing) {
        if self.loading.is_loading() || self.shutdown.is_active() {
            return;
        }
        self.cancel_stale_save("all data was flushed", outgoing);
        if has_save_points(&self.config) && !self.rdb.has_flush_save() {
            self.queue_save(After::Flushed, outgoing);
        }
    }

    /// Returns the paths for a primary's snapshot. It replaces this node's RDB file, unless `rdb-del-sync-files` applies.
    pub(crate) fn spool(&self) -> Spool {
        let dir = self.config.dir();
        let goes = self.config.flag("rdb-del-sync-files") && !has_save_points(&self.config) && self.aof.is_off();
        Spool {
            unfinished: dir.join(format!("temp-{}.{}.rdb", clock::unix_us(), std::process::id())),
            path: (!goes).then(|| snapshot_path(&self.config)),
        }
    }

    /// Cancels a save of obsolete data, and requeues it if it is awaited.
    pub(crate) fn cancel_stale_save(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.current().filter(|save| save.purpose == Purpose::Snapshot) else { return };
        let then = save.then;
        log::info!("Background save cancelled: {reason}");
        self.cancel_save(outgoing);
        if then.is_awaited() {
            self.queue_save(then, outgoing);
        }
    }

    /// Runs the final save first. Other awaited saves stay queued in case the shutdown is aborted.
    pub(crate) fn begin_final_save(&mut self, outgoing: &mut Outgoing) {
        log::warn!("Saving the final RDB snapshot before exiting.");
        // A running snapshot lacks the latest writes, and a syncing replica would not receive them.
        self.postpone_rewrite("shutting down", outgoing);
        let interrupted = self.rdb.current().map(|save| save.then).filter(|then| then.is_awaited());
        self.cancel_save(outgoing);
        self.with_replication(outgoing, |replication| {
            replication.close_replicas(|replica| !replica.is_online());
        });
        interrupted.into_iter().for_each(|after| self.rdb.enqueue(after));
        self.rdb.enqueue(After::End);
        self.begin_queued_save(outgoing);
    }

    /// Returns whether a snapshot is running for a file, a replica or a slot export.
    pub(crate) fn is_snapshotting(&self) -> bool {
        self.rdb.current().is_some() || self.replication.has_snapshot() || self.migrations.is_exporting_snapshot()
    }

    pub(crate) fn tick_rdb(&mut self, outgoing: &mut Outgoing) {
        self.rdb.reply_to_flushall(outgoing);
        let is_whole = !self.loading.is_loading() && !self.replication.is_emptied();
        let free = !self.is_snapshotting() && is_whole;
        if has_save_points(&self.config) && free {
            self.rdb.poll_save_points(seconds(), &mut self.cores, outgoing);
        }
    }

    pub(crate) fn check_save_points(&mut self, changed: u64, outgoing: &mut Outgoing) {
        let reached = self.rdb.reached_save_point(&self.config, changed, seconds());
        if let Some((changes, since)) = reached.filter(|_| !self.is_snapshotting()) {
            log::info!("{changes} changes in {since} seconds. Saving...");
            self.begin_save(Purpose::Snapshot, After::Nothing, outgoing);
        }
    }

    pub(crate) fn begin_save(&mut self, purpose: Purpose, then: After, outgoing: &mut Outgoing) {
        self.follow_renamed_dir();
        if self.is_over {
            return; // Its files are removed already.
        }
        self.replication.hold_snapshots(true);
        self.rdb.begin(purpose, then, &mut self.cores, outgoing);
    }

    pub(crate) fn cut_for_file(&mut self, number: u64, changed: u64, outgoing: &mut Outgoing) {
        if self.rdb.set_change_count(number, changed) {
            self.with_replication(outgoing, |replication| replication.cut_for_file(number));
        }
    }

    /// Opens the file when the log reaches the snapshot's cut.
    pub(crate) fn on_cut(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.current().filter(|save| save.number == number) else {
            if number & (FOR_FILE | FOR_SLOTS) != 0 {
                // The save or export was cancelled before its cut.
                self.cores.notify(|| Notice::EndSnapshot(number), outgoing);
            }
            return;
        };
        if save.purpose == Purpose::Base {
            self.aof.begin_incr(&self.config, number);
        } else if save.then == After::Nothing {
            self.rdb.reply_to_bgsave(outgoing);
        }
        if let Err(error) =
            self.rdb.open(&self.config, self.hasher, &self.waker, self.migrations.imports.slots(|_| true))
        {
            return self.end_save(Err(error.to_string()), outgoing);
        }
        let cores = self.cores.ids().flat_map(|core| [core; limits::PARTS_AHEAD]);
        outgoing.messages.extend(cores.map(|core| (core, Message::Tell(Notice::MakePart(number)))));
    }

    pub(super) fn cancel_save(&mut self, outgoing: &mut Outgoing) -> Option<Save> {
        let save = self.rdb.discard()?;
        self.cores.notify(|| Notice::EndSnapshot(save.number), outgoing);
        if save.purpose == Purpose::Snapshot && save.then == After::Nothing {
            // BGSAVE did start, even though it never reached its cut.
            self.rdb.reply_to_bgsave(outgoing);
        }
        self.with_replication(outgoing, |replication| replication.hold_snapshots(false));
        Some(save)
    }

    /// Restarts a snapshot that a core had to drop, or fails it after repeated attempts.
    fn restart_save(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            return self.postpone_rewrite("the data was flushed or replaced meanwhile", outgoing);
        }
        if !self.rdb.may_restart() {
            return self.end_save(Err("the data changes faster than it can be written".to_owned()), outgoing);
        }
        let Some(then) = self.rdb.current().map(|save| save.then) else { return };
        log::info!("Restarting the snapshot: the data was replaced, or changed faster than it could be written");
        self.cancel_save(outgoing);
        self.queue_save(then, outgoing);
    }

    pub(super) fn end_save(&mut self, result: Result<(), String>, outgoing: &mut Outgoing) {
        let Some(save) = self.cancel_save(outgoing) else { return };
        let seconds = (seconds()).saturating_sub(save.began);
        if save.purpose == Purpose::Base {
            return self.aof.base_written(result.map(|()| save.path), save.is_snapshot, seconds);
        }
        self.rdb.record_result(&save, &result);
        self.publish_disk_state(outgoing);
        match (save.then, result) {
            (After::Nothing | After::Flushed, _) => {}
            (After::Answer(requester), Ok(())) => requester.ok(outgoing),
            (After::Answer(requester), Err(_)) => requester.fail(Error::new("ERR"), outgoing),
            (After::Reload(requester), result) => self.saved_for_reload(requester, result.is_ok(), outgoing),
            (After::End, Ok(())) => self.close_and_exit(outgoing),
            (After::End, Err(_)) => self.on_final_save_failed(outgoing),
        }
        self.rdb.reply_to_flushall(outgoing);
    }

    pub(crate) fn on_chunk(&mut self, chunk: SnapshotPart, outgoing: &mut Outgoing) {
        if chunk.number & FOR_SLOTS != 0 {
            return self.with_export(outgoing, |export, _, outgoing| export.push_chunk(chunk, outgoing));
        }
        self.chunks.push(chunk, self.config.number("rdb-key-save-delay"), now().mono_ms);
        self.dispatch_chunks(outgoing);
    }

    pub(crate) fn dispatch_chunks(&mut self, outgoing: &mut Outgoing) {
        if self.config.number::<i64>("rdb-key-save-delay") == 0 {
            self.chunks.clear_delay();
        }
        while let Some(chunk) = self.chunks.next(now().mono_ms) {
            if chunk.number & FOR_FILE == 0 {
                self.send_chunk_to_replicas(chunk, outgoing);
            } else if self.rdb.write(chunk) == Some(Progress::Lost) {
                self.restart_save(outgoing);
            }
        }
    }
}

pub fn plan(owners: OwnerMap, hasher: KeyHasher) -> Plan {
    let now = clock::unix_us();
    let cores = owners.cores().count();
    Plan { cores, owners, hasher, seed: now, now: now / 1000, keep_expired: false, replace: false }
}
