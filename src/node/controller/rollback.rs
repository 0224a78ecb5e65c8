//! Reports the writes that a full sync discards, and keeps the old data in a *rollback file*.
//!
//! ```text
//! the snapshot is verified -> it lacks writes -> check the disk -> save -> check the disk -> replace the data
//! ```
//!
//! Invariant: a rollback file delays a sync for a bounded time, and no failure to write it affects the sync or the node's health.

mod shard;
mod state;

use super::rdb::state::{Purpose, has_save_points};
use super::replication::role::current_primary;
use super::{Controller, now};
use crate::config::key;
use crate::rollback_files::Demand;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_replication::lineage::Origin;
pub(super) use state::Rollbacks;
use state::Step;

impl Controller {
    /// Lets a full sync replace the data, but first saves that if the snapshot lacks some of its writes.
    pub(super) fn replace_data_after_rollback(&mut self, snapshot: Option<Origin>, outgoing: &mut Outgoing) {
        let primary = self.cluster().map(|cluster| cluster.primary_id());
        let is_same_shard = self.rollbacks.shard().contains(primary, &current_primary(&self.replication));
        if !snapshot.is_some_and(|snapshot| self.replication.is_ahead_of(&snapshot, is_same_shard)) {
            return self.replace_data(outgoing);
        }
        let refusal = if self.aof.is_off() && !has_save_points(&self.config) {
            Some("the node has neither save points nor the AOF")
        } else {
            let limits =
                [self.config.number::<u64>(key!("rollback-max-size")), self.config.number(key!("rollback-max-age"))];
            limits.contains(&0).then_some("rollback-max-size or rollback-max-age is 0")
        };
        self.rollbacks.begin(refusal, self.config.number::<u64>(key!("repl-timeout")) * 1000, now());
        self.tick_rollbacks(outgoing);
    }

    /// Aborts a full sync, and its rollback file, because nothing is discarded.
    pub(super) fn abort_full_sync(&mut self, outgoing: &mut Outgoing) {
        self.full_sync.abort();
        if let Some(time) = self.rollbacks.cancel() {
            self.rdb.withdraw(Purpose::Rollback(time), &self.cores, outgoing);
        }
    }

    pub(super) fn tick_rollbacks(&mut self, outgoing: &mut Outgoing) {
        const REASON: &str = "a rollback file comes first";
        self.observe_shard();
        self.rollbacks.watch_disk(&self.config, self.disk_demand());
        // A node that is stopping keeps its data in its usual files.
        if self.shutdown.is_active() {
            return;
        }
        match self.rollbacks.poll(&self.config, |time| self.rdb.has(Purpose::Rollback(time)), now()) {
            None => {}
            Some(Step::Save(time)) => {
                // The sync would cancel these snapshots anyway.
                self.rdb.enqueue(Purpose::Rollback(time));
                self.cancel_stale_save(REASON, outgoing);
                self.postpone_rewrite(REASON, outgoing);
                self.with_replication(outgoing, |replication| replication.close_replicas(|it| !it.is_online()));
                self.begin_queued_save(outgoing);
            }
            Some(Step::Replace(time)) => {
                self.rdb.withdraw(Purpose::Rollback(time), &self.cores, outgoing);
                self.replace_data(outgoing);
            }
        }
    }

    fn disk_demand(&self) -> Demand {
        let aof = self.aof.facts();
        Demand {
            is_loading: self.full_sync.is_active() || self.loading.is_loading(),
            spooled: self.replication.spooled_bytes(),
            aof_base: aof.base,
            has_failed: aof.failed || self.rdb.facts().failed,
        }
    }

    /// Records which shard the data belongs to.
    pub(super) fn observe_shard(&mut self) {
        let primary = current_primary(&self.replication);
        let is_current = self.replication.upstream().is_none_or(|upstream| upstream.is_up());
        match self.cluster.as_ref().map(|driver| &driver.cluster) {
            Some(cluster) => {
                let is_attached =
                    cluster.is_voting_primary() || primary.is_some() && primary == cluster.primary_address();
                self.rollbacks.shard().observe_members(
                    cluster.shard_members(),
                    is_current && is_attached,
                    now().mono_ms,
                );
            }
            None if self.role.has_begun() => self.rollbacks.shard().observe_primary(primary, is_current),
            None => {}
        }
    }
}
