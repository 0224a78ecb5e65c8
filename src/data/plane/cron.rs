//! Incremental background work: expiry, eviction, lazy freeing, indexing, client timeouts and rate sampling.
//!
//! The event loop calls [`Plane::tick`] about `hz` times a second and [`Plane::idle_work`] after every turn. Each takes at most a
//! few hundred microseconds.

use crate::audit::report_data;
use crate::holds::{self, Reason};
use crate::message::stats::{Counters, Rates};
use crate::message::{Message, Notice, ThreadId};
use crate::shard_lock::Holder;
use crate::{Plane, PlaneOptions};
use bumpalo::Bump;
use coreslot_base::ids::CoreId;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_contract::audit::Occasion;

/// The number of samples that each rate is averaged over, as in Redis.
const SAMPLES: usize = 16;

/// Background work state.
#[derive(Default)]
pub struct Cron {
    /// Set by DEBUG PAUSE-CRON.
    pub paused: bool,
    /// Set by DEBUG SET-ACTIVE-EXPIRE 0, which disables active expiry.
    pub keeps_expired: bool,
    /// Whether the metrics endpoint has ever been scraped. If so, every tick scans the clients to keep their metrics current.
    pub(crate) is_scraped: bool,
    /// The number of times that this thread appeared to have been suspended by the OS. Counted only in cluster mode.
    suspensions: u64,
    /// The request that held the shard lock at the last tick, and the monotonic time (ns) of the first tick at which it did.
    locked: Option<(Holder, u64)>,
    /// How long the event loop has been withholding its oldest unsent replies.
    withheld_ms: u64,
    ticks: u64,
    sampled_ns: u64,
    last: [u64; 3],
    rates: [[u64; SAMPLES]; 3],
    /// Whether active expiry found enough expired keys to run again soon.
    more_to_expire: bool,
    /// Whether deleted values may still be waiting to be freed, or documents to be indexed.
    more_to_free: bool,
    /// Whether background work was skipped because the shard was locked.
    maintenance_skipped: bool,
    /// Monotonic time (ns) until which the core polls for the next slot migration step.
    pub awake_until: u64,
}

impl Cron {
    /// Returns the commands, bytes received and bytes sent per second.
    pub fn rates(&self) -> Rates {
        let [commands, input, output] = self.rates.map(|samples| samples.iter().sum::<u64>() / SAMPLES as u64);
        Rates { commands, input, output }
    }

    /// Makes this core poll briefly for the next slot migration step instead of sleeping. A step passes through three or more
    /// threads, and waking a sleeping CPU would take longer than each thread's share of the work.
    pub(crate) fn expect_next_step(&mut self, now_ns: u64) {
        self.awake_until = now_ns + limits::NEXT_STEP_NS;
    }

    fn has_more(&self) -> bool {
        self.more_to_expire || self.more_to_free
    }

    /// Starts building and freeing indexes in this turn, instead of at the next tick.
    pub(crate) fn start_indexing(&mut self) {
        self.more_to_free = true;
    }

    fn sample(&mut self, now_ns: u64, counters: &Counters) {
        let elapsed = now_ns.saturating_sub(self.sampled_ns);
        if elapsed < 100_000_000 {
            return;
        }
        self.sampled_ns = now_ns;
        let index = (self.ticks as usize) % SAMPLES;
        self.ticks += 1;
        for (kind, total) in [counters.commands, counters.net_input, counters.net_output].into_iter().enumerate() {
            let grown = total.saturating_sub(self.last[kind]);
            self.last[kind] = total;
            self.rates[kind][index] = (u128::from(grown) * 1_000_000_000 / u128::from(elapsed)) as u64;
        }
    }
}

/// Hands a core's measurements to the flight recorder.
pub(crate) fn report_to_recorder(plane: &mut Plane) {
    if plane.role.state().loading {
        plane.stats.probe.discard_stalls();
    }
    let counts = [plane.stats.counters.commands, plane.clients.len() as u64, plane.memory.usage.size()];
    plane.stats.probe.report(&plane.options.common.recorder, plane.options.core.index(), counts);
}

impl Plane {
    /// Called when this thread appears to have been suspended by the OS (for example, by SIGSTOP). In cluster mode, holds writes
    /// until the bus core acknowledges the suspension. If the whole process was suspended, a failover may have replaced this
    /// node. The bus core reports such a failover before it sends the acknowledgement.
    pub fn was_stopped(&mut self) {
        self.await_bus_core(holds::Scope::Writes);
    }

    /// Holds all commands until the bus core, whose heartbeat is overdue, has resumed and checked for a failover.
    #[cold]
    #[doc(hidden)]
    pub fn bus_core_is_overdue(&mut self) {
        if !matches!(self.holds.get(Reason::Suspended), Some(holds::Hold { scope: holds::Scope::Commands, .. })) {
            self.await_bus_core(holds::Scope::Commands);
        }
    }

    fn await_bus_core(&mut self, scope: holds::Scope) {
        if self.has_elections() {
            self.cron.suspensions += 1;
            self.hold(Reason::Suspended, scope);
            self.outbox.notify(ThreadId::BUS, Notice::WasStopped(self.cron.suspensions));
        }
    }

    /// Resumes writes if the bus core has acknowledged the latest suspension.
    pub(crate) fn suspension_acknowledged(&mut self, number: u64, bump: &Bump) {
        if self.cron.suspensions == number {
            self.lift(Reason::Suspended);
            if !self.holds.is_paused() {
                self.release_held(bump);
            }
        }
    }

    /// Publishes what this core is waiting for, and since when. `withheld_ns` is when the event loop began withholding the oldest
    /// unsent replies. `next_ns` is when the next call to this function is due.
    pub fn publish_waits(&mut self, withheld_ns: Option<u64>, next_ns: u64) {
        let (now, before) = (self.now.mono_ns, self.cron.locked);
        let holder = self.cross_core.lock.holder().filter(|holder| matches!(holder, Holder::Request(..)));
        self.cron.locked = holder.map(|holder| before.filter(|(same, _)| *same == holder).unwrap_or((holder, now)));
        self.cron.withheld_ms = withheld_ns.map_or(0, |since| now.saturating_sub(since) / 1_000_000);
        let locked_ns = self.cron.locked.map(|(_, since)| since);
        self.options.common.holds.publish_waits(self.core(), locked_ns, withheld_ns, now, next_ns);
        self.publish_holds();
    }

    /// Runs periodic tasks. Returns whether [`idle_work`](Self::idle_work) has work.
    pub fn tick(&mut self, bump: &Bump) -> bool {
        self.cron.sample(self.now.mono_ns, &self.stats.counters);
        report_to_recorder(self);
        if cfg!(debug_assertions) {
            self.check_invariants();
            if !self.cross_core.lock.is_locked() && !self.stores.has_lent() && !self.stores.is_home_withdrawn() {
                report_data(self, Occasion::Tick);
            }
        }
        while let Some(reason) = self.holds.expired(self.now.mono_ns / 1_000_000) {
            self.lift(reason);
        }
        if !self.holds.is_paused() {
            self.release_held(bump);
        }
        self.apply_after_pause();
        self.deliver_released();
        self.drive_proxy(bump, |relay| relay.tick());
        self.cross_core.migrations.close_idle(self.now.unix_ms);
        let is_full = self.stores.at(self.options.core).is_some_and(|store| store.is_nearly_full());
        self.splits.set_ready(!is_full && !self.scripts.has_run_long(self.now.mono_ns));
        self.retry_delayed_change();
        // The wall clock may have been set back.
        self.effects.ttl_base = self.effects.ttl_base.min(self.now.unix_ms);
        self.stats.refresh(self.now);
        if let Some(store) = self.stores.at(self.options.core) {
            // Cached so that INFO can report it while the shard is locked.
            self.stats.store.fragmented_bytes = store.arena_fragmented() as u64;
        }
        let samples = std::mem::take(&mut self.stats.sampler.samples);
        let PlaneOptions { core, owners, common, .. } = &self.options;
        let used = if self.settings.core_balancing { &samples[..] } else { &[] };
        self.relocations.follow_keys(used, &mut self.clients, (*core, owners), &common.clients);
        if !samples.is_empty() {
            self.outbox.notify(ThreadId::BUS, Notice::Load(samples.into_iter().map(|(_, slot)| slot).collect()));
        }
        let has_listeners = self.push.pubsub.counts() != (0, 0, 0)
            || !self.cross_core.blocked.is_empty()
            || self.push.invalidations.client_count() > 0;
        if self.role.state().replica && has_listeners {
            self.replication.report_use(&mut self.outbox, self.now.mono_ns);
        }
        if self.cron.paused {
            return self.idle_work();
        }
        self.after_unlock(bump);
        self.expire_local_ttls();
        if self.core() == CoreId(0) {
            let (indexes, now_ms) = (&self.catalogue.indexes, self.now.mono_ns / 1_000_000);
            self.gossip.tick(indexes, &self.topology, (&mut self.random, now_ms), &mut self.outbox);
            if self.role.keeps_expired() || !indexes.is_blank() && self.routes.slots_with_data(&self.topology) == 0 {
                // A replica, or a primary without slots, does not see all queries. Its idle time starts when it gets slots.
                indexes.touch_all(now_ms);
            } else if !self.cron.keeps_expired {
                self.drops.start_expired(indexes, self.gossip.complete_until(&self.topology, now_ms));
            }
        }
        self.push.invalidations.limit_readers(&mut self.stores, self.settings.tracking_table_max_keys);
        if let Some(size) = self.push.invalidations.take_size_change() {
            self.outbox.broadcast(|| Notice::Readers(size));
        }
        self.cursors.expire(&self.catalogue.indexes, self.now.mono_ns / 1_000_000);
        self.scripts.reclaim();
        self.check_clients();
        self.memory.trackers.retire(&self.clients);
        self.cron.more_to_expire = true;
        self.cron.more_to_free = true;
        self.with_evictor(|evictor, memory| evictor.tick(memory));
        self.evict_soon();
        self.idle_work()
    }

    /// Returns whether a snapshot, expiry, defragmentation or lazy freeing is in progress.
    #[inline]
    pub fn has_long_work(&self) -> bool {
        self.cron.has_more() || self.replication.snapshots.has_requests() || self.memory.defragmenter.wants_time()
    }

    /// Runs one step of background work. Returns whether more remains.
    pub fn idle_work(&mut self) -> bool {
        self.skip_busy_donor();
        if self.scripts.wants_time() {
            self.continue_script(&Bump::new());
            return true;
        }
        let is_dropping = self.drops.is_due() && self.continue_drops();
        if self.cross_core.lock.is_locked() {
            self.cron.maintenance_skipped = true;
            return is_dropping;
        }
        self.maintain_store() || is_dropping
    }

    /// Runs the background work that was skipped while the shard was locked, before the lock is granted again. Otherwise a
    /// contended shard lock would starve snapshots and lazy freeing.
    pub(crate) fn maintain_before_grant(&mut self) {
        if std::mem::take(&mut self.cron.maintenance_skipped) {
            self.maintain_store();
        }
    }

    /// Runs one maintenance step on this core's store, which must be present. Returns whether more remains.
    fn maintain_store(&mut self) -> bool {
        let snapshots = &mut self.replication.snapshots;
        if snapshots.has_requests()
            && let Some(part) = snapshots.step(&mut self.stores, &self.settings, self.options.clock)
        {
            self.outbox.send(ThreadId::BUS, Message::Snapshot(part));
            self.cron.more_to_free = true;
        }
        if let Some(is_full) =
            snapshots.update_backpressure(self.stores.home_mut(), &self.settings, &self.options, self.now.mono_ns)
        {
            self.outbox.notify(ThreadId::BUS, Notice::SnapshotFull(is_full));
        }
        let is_defragmenting = !self.cron.paused && self.defragment();
        if !self.cron.has_more() && !self.memory.evictor.is_due() {
            return is_defragmenting || self.replication.snapshots.has_requests();
        }
        let started = (self.options.clock)();
        let now = self.key_time();
        let paused = self.holds.is_paused();
        let effort = self.settings.active_expire_effort as usize;
        if self.cron.more_to_expire {
            let (store, budget) = (self.stores.home_mut(), Threshold::ExpirePerTurn.get() * effort);
            self.cron.more_to_expire = !self.cron.keeps_expired
                && !paused
                && (store.expire_some(now, budget) | store.expire_fields(now, budget) | store.expire_iids(now, budget));
            let took = (self.options.clock)().saturating_sub(started) / 1_000_000;
            self.stats.latency.record("expire-cycle", took, self.settings.latency_monitor_threshold, now);
        }
        if self.cron.more_to_free {
            let store = self.stores.home_mut();
            self.cron.more_to_free = store.reclaim(limits::RECLAIM_PER_TURN) || self.memory.trackers.sweep(store);
            if store.indexer().is_some() {
                let has_room =
                    self.role.ignores_maxmemory() || self.with_evictor(|_, memory| memory.has_room_to_index());
                self.cron.more_to_free |= coreslot_search::maintain(self.stores.home_mut(), now, has_room);
            }
        }
        self.propagate_removed();
        self.cron.more_to_expire |= self.serve_timers();
        if self.memory.evictor.is_due() {
            self.evict_in_background();
        }
        let took = (self.options.clock)().saturating_sub(started);
        self.stats.counters.longest_cron_ns = self.stats.counters.longest_cron_ns.max(took);
        is_defragmenting
            || self.cron.has_more()
            || self.memory.evictor.is_due()
            || self.replication.snapshots.has_requests()
    }

    /// Checks each client's idle time, limits and memory usage at least once a second.
    fn check_clients(&mut self) {
        /// An idle client gives up its buffers after this time.
        const IDLE_MS: u64 = 1000;
        let now = self.now.unix_ms;
        let timeout = self.settings.timeout * 1000;
        let share = self.clients.len() / self.settings.hz.max(1) as usize + 1;
        for reference in self.clients.next_references(share.max(limits::CLIENTS_PER_TICK)) {
            let client = &mut self.clients[reference.index];
            if client.queue.is_empty() && now.abs_diff(client.session.activity.active) > IDLE_MS {
                client.queue.shrink_to_fit();
                if client.input.is_empty() {
                    client.input = Vec::new();
                }
            }
            let may_time_out = timeout > 0 && !client.session.is_listening() && !client.awaits_reply();
            if may_time_out && now.saturating_sub(client.session.activity.active) > timeout + self.cron.withheld_ms {
                log::debug!("Closing idle client");
                self.close(reference.index);
            } else if !self.enforce_output_limit(reference.index, 0) {
                self.read_while_blocked(reference.index);
            }
            self.memory.clients.measure([reference], &mut self.clients);
        }
        if self.cron.is_scraped {
            self.stats.take_census(&self.clients);
        }
        self.update_peak_memory(self.memory.clients.allocated());
        self.evict_clients();
    }
}
