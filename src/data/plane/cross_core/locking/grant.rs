//! The granting side of shard locking: when this core's shard is available, and who gets it next.

use crate::Plane;
use crate::holds::board::Source;
use crate::message::script::LateLock;
use crate::message::{Message, ThreadId};
use crate::request::StallReason;
use crate::shard_lock::Holder;
use bumpalo::Bump;
use coreslot_base::ids::{BorrowId, ClientRef};
use coreslot_contract::log::LogEnd;
use coreslot_mesh::{Cut, Endpoint};
use coreslot_storage::store::Store;

impl Plane {
    /// Locks this core's shard. First caches the store's metrics, which INFO reports until the lock is released.
    pub(crate) fn lock_own_shard(&mut self, holder: Holder) {
        self.cache_store_metrics();
        let time = self.key_time();
        self.stores.at(self.options.core).into_iter().for_each(|store| store.lock_time = time);
        self.cross_core.lock.acquire(holder);
    }

    /// Releases this core's shard.
    pub(crate) fn unlock(&mut self) {
        if let Some(granted_ns) = self.cross_core.lock.stop_timer() {
            self.stats.record_wait(Source::ShardLock, granted_ns, (self.options.clock)());
        }
        self.cross_core.lock.release();
        self.stores.at(self.options.core).into_iter().for_each(|store| self.splits.clock.follow(store.lock_time));
        self.sync_store();
    }

    fn can_grant(&self) -> bool {
        let lock = &self.cross_core.lock;
        // If messages were deferred because the mesh is full, do not grant the shard until they have run. This cannot deadlock,
        // because draining the mesh needs no shard lock.
        lock.has_queue() && !lock.is_locked() && !(lock.is_contended() && self.throttle.is_mesh_full())
    }

    /// Grants the shard to the next request, and continues the requests that hold all their shards.
    ///
    /// Call this whenever this core has no incoming mesh messages left. If there is work to do, the first call records in `cut`
    /// how far each core has published its messages, and returns true. The caller must then process its messages up to that point
    /// and call again.
    pub fn grant_when_drained(&mut self, endpoint: &mut Endpoint<Message>, cut: &mut Option<Cut>, bump: &Bump) -> bool {
        match cut.take() {
            None if self.can_grant() => {
                self.maintain_before_grant();
                *cut = Some(self.take_cut(endpoint));
            }
            None => *cut = self.cross_core.requests.awaits_cut().then(|| self.take_cut(endpoint)),
            Some(cut) => {
                self.grant_next(&cut, bump);
                self.catch_up_and_run(&cut, bump);
            }
        }
        cut.is_some()
    }

    fn take_cut(&mut self, endpoint: &mut Endpoint<Message>) -> Cut {
        self.read_clocks();
        if self.splits.clock.begin_cut(self.now.unix_ms) && !self.settings.cluster_enabled {
            endpoint.fence();
        }
        endpoint.cut()
    }

    fn grant_next(&mut self, cut: &Cut, bump: &Bump) {
        // The cut includes the deferred messages, so they must run before the grant.
        if self.can_grant() {
            let deferred = self.cross_core.lock.take_deferred(|_| true);
            self.replay(deferred, bump);
        }
        while self.can_grant()
            && let Some((peer, id)) = self.cross_core.lock.dequeue()
        {
            if self.cross_core.lock.is_contended() {
                // The remaining deferred messages are waiting for another core to evict keys. Restart the request, because it may
                // hold that core's shard and so prevent the eviction.
                self.outbox.send(peer, Message::RestartLock(id));
                continue;
            }
            if peer != self.core().into() {
                return self.grant_shard(peer, id, Some(cut.clone()));
            }
            // Skip an ID that is no longer pending. If its request has restarted, it is queued again under a new ID.
            if self.cross_core.requests.get(id).is_some() {
                self.lock_own_shard(Holder::Request(peer, id));
                self.cross_core.lock.start_timer(self.now.mono_ns);
                if self.cross_core.requests.granted(id, self.core(), Some(cut.clone())) {
                    self.run_request(id, bump);
                }
                return;
            }
        }
    }

    pub(crate) fn grant_shard(&mut self, to: ThreadId, id: BorrowId, cut: Option<Cut>) {
        self.lock_own_shard(Holder::Request(to, id));
        self.cross_core.lock.start_timer(self.now.mono_ns);
        let store = self.stores.take(self.options.core).expect("an available shard has its store");
        self.outbox.send(to, Message::Granted(id, store, self.replication.log.reached(), cut));
    }

    fn can_grant_late(&self) -> bool {
        self.cross_core.lock.holder() == Some(Holder::Reserved) && !self.scripts.has_store()
    }

    /// Handles [`Message::Unlock`].
    pub(crate) fn store_returned(&mut self, store: Box<Store>, mark: LogEnd, bump: &Bump) {
        self.replication.log.follow(mark);
        self.stores.put(self.options.core, store);
        self.unlock();
        self.serve_ready(bump);
        self.after_unlock(bump);
    }

    /// Grants a running script's lock request, or else runs the deferred messages and stalled clients. Other lock requests are
    /// granted by `grant_when_drained`.
    pub fn after_unlock(&mut self, bump: &Bump) {
        if self.can_grant_late() {
            let LateLock { from, number, .. } = self.cross_core.lock.dequeue_late();
            self.grant_shard(from, number, None);
            let recall = |late: &LateLock| (from, Message::Recall { request: number, late: *late });
            self.outbox.queue().extend(self.cross_core.lock.late().iter().map(recall));
        } else if !self.cross_core.lock.is_locked() {
            let deferred = self.cross_core.lock.take_deferred(|_| true);
            self.replay(deferred, bump);
            self.retry_delayed_change();
            self.release_held(bump);
        }
    }

    /// Returns whether commands from other threads have to be deferred.
    pub(crate) fn must_stall(&self) -> bool {
        self.cross_core.lock.is_contended() || self.holds.has_backpressure() || self.scripts.is_ending()
    }

    /// Returns whether work that waited for the shard can run now. Ignores work that is still delayed by a pause or backpressure,
    /// because the core would otherwise busy-loop.
    pub(crate) fn has_runnable_waiters(&self) -> bool {
        let is_available = || !self.holds.has_backpressure() && !self.scripts.is_ending();
        let can_resume = |client: &ClientRef| match self.clients.get(*client).and_then(|client| client.stall) {
            Some(StallReason::Pause) => !self.holds.is_paused(),
            Some(StallReason::Store) => is_available(),
            Some(StallReason::Backpressure) => !self.throttles(client.index, || u32::MAX),
            _ => true,
        };
        match self.cross_core.lock.is_locked() {
            true => self.can_grant_late(),
            false => {
                self.can_grant()
                    || self.cross_core.lock.is_contended() && is_available()
                    || self.cross_core.lock.deferred().iter().any(|it| matches!(it.message, Message::Notice(_)))
                    || self.input.stalled_clients.iter().any(can_resume)
            }
        }
    }
}
