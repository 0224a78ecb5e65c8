//! Connects the AOF to the commit log, snapshots and replication.
//!
//! ```text
//! Off -- appendonly yes --> Waiting (writes after the snapshot's cut go to a temporary file) -- first rewrite --> On
//! On  -- appendonly no  --> Off
//! ```

pub(super) mod state;

use super::{Controller, Phase, Requester, Then, monotonic_seconds};
use crate::aof::writer::Event;
use crate::config::key;
use crate::controller::rdb::state::Purpose;
use coreslot_contract::node_state::{Disk, DiskError};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::{Answer, BusCommand, Query};
use coreslot_plane::push::order;
use state::FOR_PROMOTION;

impl Controller {
    /// Makes the AOF record the offset after each append, if this shard uses `ack-policy` or `read-policy`. After a restart, a replica
    /// then reports every write that it has acknowledged, and a primary can be compared with replicas that report only offsets.
    pub(crate) fn annotate_aof(&mut self) {
        let is_strict = self.cluster().is_some_and(|cluster| cluster.is_in_strict_shard());
        let is_wanted = is_strict && !self.loading.is_loading();
        self.replication.log().record_offsets(is_wanted);
    }

    pub(crate) fn reconfigure_aof(&mut self, outgoing: &mut Outgoing) {
        let wanted = self.config.flag(key!("appendonly"));
        if wanted && self.aof.is_off() && !self.loading.is_loading() {
            self.start_aof(outgoing);
        } else if !wanted && !self.aof.is_off() {
            self.stop_aof(outgoing);
        }
        self.aof.configure_writer(&self.config, self.is_snapshotting());
        self.publish_disk_state(outgoing);
    }

    pub(crate) fn start_aof(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            log::warn!(
                "AOF was enabled but there is already an AOF rewriting in background. Stopping background AOF and \
                 starting a rewrite now."
            );
            self.cancel_rewrite(outgoing);
        } else if self.is_snapshotting() {
            log::warn!(
                "AOF was enabled but there is already another background operation. An AOF background was scheduled to \
                 start when possible."
            );
        } else {
            // The rewrite may be delayed, for example until the transaction that enabled the AOF has finished.
            log::info!("AOF was enabled. An AOF background was scheduled to start with a rewrite");
        }
        self.aof.enable();
        self.publish_disk_state(outgoing);
        self.begin_scheduled(outgoing);
    }

    pub(crate) fn stop_aof(&mut self, outgoing: &mut Outgoing) {
        self.aof.disable();
        self.waits.on_aof_off(&mut self.replication, outgoing);
        self.cancel_rewrite(outgoing);
        self.publish_disk_state(outgoing);
    }

    /// Writes everything that the cores have logged, and closes the AOF for shutdown.
    pub(super) fn close_aof(&mut self, outgoing: &mut Outgoing) {
        self.with_replication(outgoing, |replication| replication.drain_log_for_exit());
        self.annotate_aof();
        self.aof.close();
    }

    /// Restarts the AOF on a node that is promoted after an unfinished full sync has discarded its data.
    pub(crate) fn restart_aof(&mut self, outgoing: &mut Outgoing) {
        if !self.aof.is_off() {
            self.stop_aof(outgoing);
            self.aof.mark_stale();
            self.aof.update_backpressure(&self.cores, outgoing);
            self.start_aof(outgoing);
        }
    }

    /// Routes the AOF writer's events.
    pub(crate) fn poll_aof(&mut self, outgoing: &mut Outgoing) {
        while let Some(event) = self.aof.poll(&self.config) {
            match event {
                Event::Failing(_) => self.publish_disk_state(outgoing),
                Event::Unwritten(number) => self.cores.ask_all(&Query::Barrier, Then::Unwritten(number), outgoing),
                Event::Started(Ok(_)) => self.reconcile_slots(outgoing),
                Event::Started(Err(error)) => self.fatal(&error),
                Event::Uncut(number, _) if self.rdb.current().is_none_or(|save| save.number != number) => {}
                Event::Uncut(_, error) => self.end_save(Err(error), outgoing),
                // A load of the AOF is waiting for this flush. However, a rewrite's new base was queued after the flush, and
                // installing it deletes the files that the load would read. Flush again, so that the load starts after that.
                Event::Flushed if self.aof.facts().placing => self.aof.flush(),
                Event::Flushed if self.loading.phase() == Phase::Committing => self.request_load(outgoing),
                Event::Flushed if self.loading.phase() == Phase::Flushing => self.open_load(outgoing),
                Event::Synced(mut tickets, is_synced) => {
                    if tickets.extract_if(.., |ticket| *ticket == FOR_PROMOTION).count() > 0 && is_synced {
                        self.cluster.iter_mut().for_each(|driver| driver.release_promotion());
                    }
                    self.on_aof_synced(&tickets, is_synced, outgoing)
                }
                Event::Closed => self.exit_now(),
                Event::Rewritten(_) => {
                    self.publish_disk_state(outgoing);
                    self.finish_full_sync(outgoing);
                }
                Event::Damaged | Event::Flushed => {}
            }
        }
        self.aof.update_backpressure(&self.cores, outgoing);
    }

    /// Executes BGREWRITEAOF.
    pub(crate) fn rewrite_command(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) {
        let is_deferred = self.is_snapshotting() || command.keys.is_some() || self.loading.is_loading();
        requester.answer(Answer::Reply(self.aof.request_rewrite(self.rdb.is_rewriting(), is_deferred)), outgoing);
        self.begin_scheduled(outgoing);
    }

    pub(crate) fn tick_aof(&mut self, outgoing: &mut Outgoing) {
        self.aof.set_congested(self.replication.log().is_congested() || self.broadcasts.bytes() > order::MAX_BYTES);
        self.aof.update_backpressure(&self.cores, outgoing);
        self.aof.configure_writer(&self.config, self.is_snapshotting());
        if !self.is_snapshotting() && !self.loading.is_loading() && !self.rollbacks.lacks_room_to_save() {
            self.aof.check_auto_rewrite(&self.config);
        }
        self.begin_scheduled(outgoing);
    }

    /// Cancels and reschedules a running rewrite without counting a failure.
    pub(crate) fn postpone_rewrite(&mut self, reason: &str, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            log::info!("AOF rewrite cancelled and rescheduled: {reason}");
            self.cancel_save(outgoing);
            self.aof.abort_rewrite(true);
        }
    }

    /// Starts a scheduled rewrite or a queued save, if possible.
    pub(crate) fn begin_scheduled(&mut self, outgoing: &mut Outgoing) {
        if self.shutdown.is_active() {
            // Start no rewrite during shutdown. The final save may still be queued, and must be allowed to start.
            return self.begin_queued_save(outgoing);
        }
        if !self.may_snapshot() || self.aof.facts().placing {
            return;
        }
        if self.aof.facts().scheduled && self.replication.is_settled() && !self.aof.is_in_backoff(monotonic_seconds()) {
            log::info!("Background append only file rewriting started");
            return self.begin_save(Purpose::Rewrite, outgoing);
        }
        self.begin_queued_save(outgoing);
    }

    pub(super) fn cancel_rewrite(&mut self, outgoing: &mut Outgoing) {
        if self.rdb.is_rewriting() {
            log::info!("Killing running AOF rewrite (a thread, not a child process)");
            self.cancel_save(outgoing);
        }
    }

    pub(super) fn disk_error(&self) -> Option<DiskError> {
        let snapshot = self.rdb.blocks_writes(&self.config).then_some(DiskError::Snapshot);
        snapshot.or_else(|| self.aof.error().cloned().map(DiskError::Log))
    }

    /// Publishes the persistence status to the data cores.
    pub(crate) fn publish_disk_state(&mut self, outgoing: &mut Outgoing) {
        let loading = self.loading.is_loading_data();
        let (logs, loads_long) = (!self.aof.is_off() && !loading, loading && self.loading.is_slow());
        let disk = Disk { logs, durable: logs, loading, loads_long, error: self.disk_error() };
        self.with_replication(outgoing, |replication| replication.set_disk(disk));
    }
}
