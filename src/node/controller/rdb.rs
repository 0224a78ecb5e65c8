//! Writes snapshots to files, for SAVE, BGSAVE, save points, the final save at shutdown, and AOF rewrites.
//!
//! ```text
//! count changes -> cut on all cores -> write chunks, a few per core in flight -> rename the file
//! ```
//!
//! The *cut* is the point in the commit log that the snapshot captures.

pub(super) mod header;
pub(super) mod monitor;
mod owner;
mod shortage;
pub(super) mod state;

use super::{Controller, FOR_SLOTS, Handled, Requester, monotonic_seconds, now};
use crate::config::key;
use crate::controller::rdb::state::{FOR_FILE, Purpose, Save, has_save_points};
use crate::service;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::Notice;
use coreslot_plane::message::query::BusCommand;
use coreslot_plane::message::replication::SnapshotPart;
use coreslot_resp::Error;
use coreslot_storage::store::Progress;
use owner::Preemption;

impl Controller {
    /// Executes SAVE or BGSAVE.
    pub(super) fn save(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        let status = match &command.args[1..] {
            [arg] if arg.eq_ignore_ascii_case(b"cancel") => {
                let status = self.rdb.cancel_bgsave(outgoing)?;
                if self.rdb.purpose() == Some(Purpose::Background) {
                    self.cancel_save(outgoing);
                }
                Some(status)
            }
            _ => {
                let status =
                    self.rdb.request(requester, command, self.is_snapshotting(), self.replication.is_emptied())?;
                self.begin_queued_save(outgoing);
                status
            }
        };
        status.into_iter().for_each(|status| requester.reply(format!("+{status}\r\n"), outgoing));
        Ok(())
    }

    pub(crate) fn queue_save(&mut self, purpose: Purpose, outgoing: &mut Outgoing) {
        self.rdb.enqueue(purpose);
        self.begin_queued_save(outgoing);
    }

    pub(crate) fn begin_queued_save(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_final_save_queued() {
            self.preempt_snapshot(Preemption::Shutdown, outgoing);
        }
        if !self.is_snapshotting()
            && !self.replication.is_emptied()
            && let Some(purpose) = self.rdb.dequeue()
        {
            self.begin_save(purpose, outgoing);
        }
    }

    /// Handles FLUSHALL as Redis does: cancels a running save, and saves again if there are save points.
    pub(crate) fn on_flushall(&mut self, outgoing: &mut Outgoing) {
        if self.loading.is_loading() || self.shutdown.is_active() {
            return;
        }
        self.cancel_stale_save("all data was flushed", outgoing);
        if has_save_points(&self.config) && !self.rdb.has_flush_save() {
            self.queue_save(Purpose::FlushAll, outgoing);
        }
    }

    /// Cancels a save of obsolete data, and requeues it if SAVE, DEBUG RELOAD or a shutdown is waiting for it.
    pub(crate) fn cancel_stale_save(&mut self, reason: &str, outgoing: &mut Outgoing) {
        let Some(purpose) = self.rdb.purpose().filter(|purpose| *purpose != Purpose::Rewrite) else { return };
        log::info!("Background save cancelled: {reason}");
        self.cancel_save(outgoing);
        if purpose.is_awaited() {
            self.queue_save(purpose, outgoing);
        }
    }

    /// Queues the shutdown's save ahead of all others.
    pub(crate) fn begin_final_save(&mut self, outgoing: &mut Outgoing) {
        log::warn!("Saving the final RDB snapshot before exiting.");
        self.queue_save(Purpose::Shutdown, outgoing);
    }

    /// Returns whether no snapshot is running and the dataset is complete (not loading, and not flushed for a full sync). A
    /// partial dataset must not overwrite the RDB file or the AOF, which may be the only full copy.
    pub(super) fn may_snapshot(&self) -> bool {
        !self.is_snapshotting() && !self.loading.is_loading() && !self.replication.is_emptied()
    }

    /// Returns whether client writes are being delayed because the AOF writer or a snapshot has fallen behind.
    pub(super) fn applies_backpressure(&self) -> bool {
        self.aof.applies_backpressure() || self.snapshot.applies_backpressure()
    }

    pub(crate) fn tick_rdb(&mut self, outgoing: &mut Outgoing) {
        self.check_transfer_memory(outgoing);
        if self.snapshot.take_stalled(now().mono_ms).is_some() {
            log::warn!(
                "A snapshot has stalled and used up its memory. Check its disk, or the receiving node and the network."
            );
            self.preempt_snapshot(Preemption::Stalled, outgoing);
        }
        if self.snapshot.take_progress() && self.shutdown.is_active() {
            service::extend_timeout(&self.config);
        }
        self.rdb.reply_to_flushall(outgoing);
        if has_save_points(&self.config) && self.may_snapshot() && !self.rollbacks.lacks_room_to_save() {
            self.rdb.poll_save_points(monotonic_seconds(), &mut self.cores, outgoing);
        }
    }

    pub(crate) fn begin_save(&mut self, purpose: Purpose, outgoing: &mut Outgoing) {
        self.follow_renamed_dir();
        if self.is_over {
            return; // Shutdown has already removed the temporary files.
        }
        self.rdb.begin(purpose, &mut self.cores, outgoing);
        self.update_snapshot_hold();
    }

    /// Opens the output file of snapshot `number`. Called when the commit log reaches that snapshot's cut.
    pub(crate) fn on_cut(&mut self, number: u64, outgoing: &mut Outgoing) {
        let Some(save) = self.rdb.current().filter(|save| save.number == number) else {
            if number & (FOR_FILE | FOR_SLOTS) != 0 {
                // The save or export was cancelled before its cut.
                self.cores.notify(|| Notice::EndSnapshot(number), outgoing);
            }
            return;
        };
        if save.purpose == Purpose::Rewrite {
            self.aof.begin_incr(&self.config, number);
        }
        let imports = self.migrations.imports.slots(|_| true);
        if let Err(error) = self.rdb.open(&self.config, self.hasher, &self.waker, imports, outgoing) {
            self.end_save(Err(error.to_string()), outgoing);
        }
    }

    pub(super) fn cancel_save(&mut self, outgoing: &mut Outgoing) -> Option<Save> {
        let save = self.rdb.end(&self.cores, outgoing)?;
        self.run_replication(outgoing);
        Some(save)
    }

    /// Restarts a save whose snapshot has stalled or was aborted by a data core. The save fails after too many restarts.
    fn restart_save(&mut self, reason: &str, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            return self.postpone_rewrite(reason, outgoing);
        }
        if !self.rdb.may_restart() {
            return self.end_save(Err("the data changes faster than it can be written".to_owned()), outgoing);
        }
        log::info!("Restarting the snapshot: {reason}");
        self.cancel_save(outgoing).into_iter().for_each(|save| self.queue_save(save.purpose, outgoing));
    }

    pub(super) fn end_save(&mut self, result: Result<(), String>, outgoing: &mut Outgoing) {
        let Some(save) = self.cancel_save(outgoing) else { return };
        if save.purpose == Purpose::Rewrite {
            self.aof.base_written(save, result);
            return self.publish_disk_state(outgoing);
        }
        if let Purpose::Rollback(_) = save.purpose {
            return self.rollbacks.end_save(result);
        }
        self.rdb.record_result(&save, &result);
        self.publish_disk_state(outgoing);
        let result = result.map_err(|_| Error::new("ERR"));
        match save.purpose {
            Purpose::Background | Purpose::FlushAll | Purpose::Rewrite | Purpose::Rollback(_) => {}
            Purpose::Command(requester) => requester.finish(result, outgoing),
            Purpose::Reload if result.is_ok() => self.request_load(outgoing),
            Purpose::Reload => self.end_reload(Some(result), outgoing),
            Purpose::Shutdown => {
                let step = self.shutdown.on_saved(result.is_ok());
                self.run_shutdown(step, outgoing)
            }
        }
        self.rdb.reply_to_flushall(outgoing);
    }

    pub(crate) fn on_chunk(&mut self, chunk: SnapshotPart, outgoing: &mut Outgoing) {
        self.snapshot.record_chunk(chunk.number, chunk.step.keys);
        self.check_transfer_memory(outgoing);
        if chunk.number & FOR_SLOTS != 0 {
            return self.with_export(outgoing, |export, _, outgoing| export.push_chunk(chunk, outgoing));
        }
        self.chunks.push(chunk, self.config.number(key!("rdb-key-save-delay")), now().mono_ms);
        self.dispatch_chunks(outgoing);
    }

    pub(crate) fn dispatch_chunks(&mut self, outgoing: &mut Outgoing) {
        loop {
            let running = [self.rdb.current().map(|save| save.number), self.replication.snapshot_number()];
            let Some(chunk) = self.chunks.next(&running, self.config.number(key!("rdb-key-save-delay")), now().mono_ms)
            else {
                return;
            };
            if chunk.number & FOR_FILE == 0 {
                let SnapshotPart { number, core, bytes, checksum, step } = chunk;
                self.with_replication(outgoing, |replication| match step.progress {
                    Progress::Lost => replication.snapshot_lost(number),
                    progress => {
                        replication.snapshot_part(number, core, bytes, checksum, progress == Progress::Complete)
                    }
                });
            } else if self.rdb.write(chunk) == Some(Progress::Lost) {
                self.restart_save("the data was replaced, or its memory was needed", outgoing);
            }
        }
    }
}
