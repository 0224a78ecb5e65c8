//! Reports the writes that a full sync or the loss of slots discards, and keeps the old data in a *rollback file*.
//!
//! ```text
//! the snapshot is verified -> it lacks writes -> check the disk -> save -> check the disk -> replace the data
//! slots are taken          -> they have keys  -> check the disk -> save -> check the disk -> delete the keys
//! ```
//!
//! Invariant: a rollback file delays a sync for a bounded time, and no failure to write it affects the sync or the node's health.

mod shard;
mod slots;
mod state;

use super::rdb::state::{Purpose, has_save_points};
use super::replication::role::current_primary;
use super::{Controller, Then, now};
use crate::config::key;
use crate::rollback_files::Demand;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::{Query, StoreQuery};
use coreslot_replication::lineage::Origin;
pub(super) use slots::ProtectedSlots;
pub(super) use state::Rollbacks;
use state::{Cause, Step};

impl Controller {
    /// Lets a full sync replace the data, but first saves that if the snapshot lacks some of its writes.
    pub(super) fn replace_data_after_rollback(&mut self, snapshot: Option<Origin>, outgoing: &mut Outgoing) {
        self.cancel_rollback(outgoing);
        self.observe_shard();
        let primary = self.cluster().map(|cluster| cluster.primary_id());
        let is_same_shard = self.rollbacks.shard().contains(primary, &current_primary(&self.replication));
        // A node that moves to another shard loses nothing only if its keys are known to be elsewhere.
        let may_be_last_copy = !is_same_shard && !self.migrations.imports.lost.protected.is_empty();
        let lacks_writes = |snapshot: Origin| {
            self.replication.is_ahead_of(&snapshot, is_same_shard)
                || may_be_last_copy && self.replication.is_unrelated_to(&snapshot)
        };
        if !snapshot.is_some_and(lacks_writes) {
            return self.replace_data(outgoing);
        }
        self.begin_rollback(Cause::FullSync);
        self.tick_rollbacks(outgoing);
    }

    fn begin_rollback(&mut self, cause: Cause) {
        let refusal = if self.aof.is_off() && !has_save_points(&self.config) {
            Some("the node has neither save points nor the AOF")
        } else {
            let limits =
                [self.config.number::<u64>(key!("rollback-max-size")), self.config.number(key!("rollback-max-age"))];
            limits.contains(&0).then_some("rollback-max-size or rollback-max-age is 0")
        };
        self.rollbacks.begin(cause, refusal, self.config.number::<u64>(key!("repl-timeout")) * 1000, now());
    }

    /// Aborts a full sync, and its rollback file, because nothing is discarded.
    pub(super) fn abort_full_sync(&mut self, outgoing: &mut Outgoing) {
        self.full_sync.abort();
        self.cancel_rollback(outgoing);
    }

    fn cancel_rollback(&mut self, outgoing: &mut Outgoing) {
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
        self.check_lost_slots(outgoing);
        match self.rollbacks.poll(&self.config, |time| self.rdb.has(Purpose::Rollback(time)), now()) {
            None => {}
            Some(Step::Save(time)) => {
                self.rdb.enqueue(Purpose::Rollback(time));
                if !self.rollbacks.is_for_slots() {
                    // The sync would cancel these snapshots anyway.
                    self.cancel_stale_save(REASON, outgoing);
                    self.postpone_rewrite(REASON, outgoing);
                    self.with_replication(outgoing, |replication| replication.close_replicas(|it| !it.is_online()));
                }
                self.begin_queued_save(outgoing);
            }
            Some(Step::Discard(time, cause)) => {
                self.rdb.withdraw(Purpose::Rollback(time), &self.cores, outgoing);
                match cause {
                    Cause::FullSync => self.replace_data(outgoing),
                    Cause::LostSlots(slots) => self.migrations.imports.lost.protected.release(&slots),
                }
            }
        }
    }

    /// Finds out which lost slots have keys, and starts a rollback once their deletion is due.
    fn check_lost_slots(&mut self, outgoing: &mut Outgoing) {
        let Some(is_replica) = self.cluster().map(|cluster| cluster.is_replica()) else { return };
        let is_overtaken = self.migrations.imports.lost.protected.take_overtaken();
        if self.rollbacks.is_for_slots() {
            if is_overtaken {
                self.rollbacks.end_save(Err("the slots have returned to this node".to_owned()));
            } else if is_replica {
                // The keys stay until the full sync, whose rollback covers them.
                self.cancel_rollback(outgoing);
            }
        }
        if is_replica || self.loading.is_loading() || self.rollbacks.is_saving() {
            return;
        }
        let protected = &self.migrations.imports.lost.protected;
        let unchecked = protected.unchecked();
        if let Some(slots) = protected.due() {
            self.begin_rollback(Cause::LostSlots(slots));
        } else if !unchecked.is_empty() && !self.cores.awaits(|then| matches!(then, Then::LostSlotsChecked(_))) {
            self.cores.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::LostSlotsChecked(unchecked), outgoing);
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
                let now = now().mono_ms;
                // A link stays up for `repl-timeout` after the primary's machine has died.
                let max_silence = self.config.number::<u64>(key!("repl-ping-replica-period")) * 1000 + shard::GRACE_MS;
                let silence = self.replication.upstream().and_then(|upstream| upstream.silent_for(now));
                let is_in_sync =
                    is_current && is_attached && cluster.is_replica() && silence.is_some_and(|ms| ms <= max_silence);
                let (shard, protected) = (self.rollbacks.shard(), &mut self.migrations.imports.lost.protected);
                shard.observe_members(cluster.shard_members(), is_current && is_attached, now);
                protected.observe(cluster, is_in_sync);
                if shard.has_left_in_sync(cluster.primary_id(), is_in_sync, now) {
                    protected.release_all();
                }
            }
            None if self.role.has_begun() => self.rollbacks.shard().observe_primary(primary, is_current),
            None => {}
        }
    }
}
