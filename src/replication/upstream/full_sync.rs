//! Replaces a replica's data with its primary's snapshot.
//!
//! Invariant: while the snapshot is being installed, in memory and then as the AOF's base, the replica has no position. It
//! acknowledges nothing, and a promotion waits.

use super::transfer::LoadMode;
use super::{LoadedSnapshot, Upstream};
use crate::divergence::Cause;
use crate::{Action, Replication};
use bytes::Bytes;

impl Replication {
    pub(super) fn begin_load(&mut self, mode: LoadMode) {
        match mode {
            LoadMode::Spooled => {}
            LoadMode::Direct => self.flush_old_data(),
            LoadMode::Swap { .. } => log::info!("MASTER <-> REPLICA sync: Loading DB in memory"),
        }
        self.actions.push(Action::BeginLoad { spooled: mode == LoadMode::Spooled });
        self.publish_state();
    }

    pub(super) fn snapshot_received(&mut self, bytes: Bytes) {
        if self.upstream.as_mut().is_some_and(|upstream| upstream.receive_snapshot(bytes, &mut self.actions)) {
            self.publish_state();
        }
    }

    /// Stops reading from the primary while the snapshot loader's queue is full.
    #[doc(hidden)]
    pub fn set_loader_full(&mut self, is_full: bool) {
        if let Some(upstream) = &mut self.upstream
            && upstream.applier_mut().set_loader_full(is_full)
        {
            upstream.update_backpressure(&mut self.actions);
        }
    }

    /// Records that the primary's snapshot is completely spooled to disk, and stops serving the old data.
    pub fn snapshot_kept(&mut self) {
        if self.upstream.as_mut().is_some_and(Upstream::spool_complete) {
            self.publish_state();
            self.flush_for_spooled_snapshot();
        }
    }

    /// Flushes the old data once every core is in the loading state. If it were flushed earlier, clients would see keys as
    /// missing.
    pub(crate) fn flush_for_spooled_snapshot(&mut self) {
        if self.is_settled() && self.upstream.as_mut().is_some_and(Upstream::take_flush_request) {
            self.flush_old_data();
        }
    }

    fn flush_old_data(&mut self) {
        self.disconnect_replicas("the replication history changed");
        self.log().deactivate();
        self.set_lineage(Default::default());
        if let Some(upstream) = &mut self.upstream {
            upstream.flush_old_data(&mut self.actions);
        }
    }

    /// Handles the result of loading the primary's snapshot.
    pub fn loaded(&mut self, result: Result<LoadedSnapshot, String>) {
        match result {
            Ok(snapshot) => self.load_succeeded(snapshot),
            Err(reason) => self.load_failed(reason),
        }
    }

    fn load_succeeded(&mut self, LoadedSnapshot { db, skipped, diverged }: LoadedSnapshot) {
        let Some((id, offset)) = self.upstream.as_mut().and_then(|upstream| upstream.load_succeeded(db)) else {
            return;
        };
        self.divergence.clear(self.now);
        if diverged || skipped > 0 {
            self.snapshot_incomplete(if diverged { Cause::Inherited } else { Cause::Skipped }, skipped);
        }
        self.disconnect_replicas("the replication history changed");
        self.history.id = id;
        self.history.forget_former();
        self.log().restart(offset);
        self.start_streaming();
        if self.upstream_link().is_none() {
            self.upstream_lost("the link closed while the snapshot was loading");
        }
    }

    fn load_failed(&mut self, reason: String) {
        let Some((message, delay)) = self.upstream.as_mut().and_then(|upstream| upstream.load_failed(reason)) else {
            return;
        };
        self.close_upstream(&message);
        if let Some(upstream) = &mut self.upstream {
            upstream.defer_retry(self.now + delay);
        }
    }

    /// Records that a loaded snapshot has begun to replace the data. `end_install` must follow, even after [`Action::AbortLoad`].
    #[doc(hidden)]
    pub fn begin_install(&mut self) {
        self.upstream.iter_mut().for_each(|upstream| upstream.set_installing(true));
    }

    /// Records that the data in memory has been replaced, but not yet the AOF.
    #[doc(hidden)]
    pub fn data_replaced(&mut self) {
        self.disconnect_replicas("the replication history changed");
        self.upstream.iter_mut().for_each(Upstream::mark_flushed);
    }

    /// Ends an installation. There is no result if the load was aborted meanwhile.
    #[doc(hidden)]
    pub fn end_install(&mut self, result: Option<Result<LoadedSnapshot, String>>) {
        self.upstream.iter_mut().for_each(|upstream| upstream.set_installing(false));
        result.into_iter().for_each(|result| self.loaded(result));
        self.finish_promotion();
    }
}
