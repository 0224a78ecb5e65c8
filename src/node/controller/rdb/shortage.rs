//! Decides what gives way when a snapshot runs out of memory. A transfer is aborted, because its receiver may take arbitrarily long.
//! Writes wait only for a local save, or under an explicit `snapshot-memory-budget`.

use super::Controller;
use crate::config::key;
use coreslot_base::simulation::RarePath;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::{Notice, ThreadId};

const OLD_VALUES: &str = "With snapshot-memory-budget, writes wait instead";
const UNSENT: &str = "Its unsent output took the memory";

impl Controller {
    /// Handles a data core's report of whether its old values exceed their limit.
    pub(crate) fn on_snapshot_full(&mut self, core: ThreadId, mut is_full: bool, outgoing: &mut Outgoing) {
        if is_full && self.config.number::<u64>(key!("snapshot-memory-budget")) == 0 && self.rdb.purpose().is_none() {
            is_full = false;
            if let Some(number) = self.replication.snapshot_number() {
                self.log_dropped_transfer(OLD_VALUES);
                self.with_replication(outgoing, |replication| replication.snapshot_lost(number));
            } else if self.migrations.is_exporting_snapshot() {
                self.drop_export(OLD_VALUES, outgoing);
            }
        }
        if self.snapshot.set_full(core, is_full) {
            self.cores.notify(|| Notice::SnapshotFull(is_full), outgoing);
        }
    }

    /// If memory is short, aborts the transfers whose unsent output takes some.
    pub(crate) fn check_transfer_memory(&mut self, outgoing: &mut Outgoing) {
        let (export, gauge) = (self.migrations.unsent_export(), self.memory.gauge());
        gauge.set_watched(
            self.is_snapshotting()
                || export.is_some()
                || self.replication.replicas().len() > self.replication.online_replicas(),
        );
        let (Some(limit), counts_files) = (gauge.shortage(), self.config.is_dir_in_memory()) else { return };
        if export.is_some_and(|bytes| bytes[usize::from(counts_files)] > limit) {
            self.drop_export(UNSENT, outgoing);
        }
        if self.with_replication(outgoing, |replication| replication.close_syncs_above(limit, counts_files)) {
            self.log_dropped_transfer(UNSENT);
        }
    }

    fn drop_export(&mut self, cause: &str, outgoing: &mut Outgoing) {
        self.log_dropped_transfer(cause);
        self.with_export(outgoing, |_, _, _| Err("the source is out of memory; see its log".into()));
    }

    fn log_dropped_transfer(&self, cause: &str) {
        RarePath::TransferDropped.reached();
        let remedy = match self.config.number::<u64>(key!("repl-sync-spool-size")) {
            _ if self.config.is_dir_in_memory() => "Put 'dir' on a disk",
            0 => "Set repl-sync-spool-size",
            _ => "Check the speed and free space of the disk of 'dir'",
        };
        log::warn!(
            "A snapshot transfer was aborted, because memory is nearly exhausted. {remedy}, add memory, or lower maxmemory. {cause}."
        );
    }
}
