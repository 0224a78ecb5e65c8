//! Incremental background work: expiry, eviction, lazy freeing, client timeouts and rate sampling.
//!
//! The driver calls [`Plane::tick`] about `hz` times a second and [`Plane::idle_work`] after every turn. Each takes at
//! most a few hundred microseconds.

use crate::base::ids::ClientSlot;
use crate::base::limits;
use crate::base::notify::Class;
use crate::base::user_data;
use crate::data::exec::Event;
use crate::data::plane::Plane;
use crate::data::plane::holds::{self, Reason};
use crate::data::plane::message::{Notice, ThreadId};
use crate::data::store::Removed;
use crate::resp::parse::ProtocolError;
use crate::resp::quote::quote;
use bumpalo::Bump;

/// Samples averaged per rate, as in Redis.
const SAMPLES: usize = 16;

/// Background work state.
#[derive(Default)]
pub struct Cron {
    /// DEBUG PAUSE-CRON.
    pub paused: bool,
    /// DEBUG SET-ACTIVE-EXPIRE 0.
    pub keeps_expired: bool,
    /// How often this thread was suspended.
    stops: u64,
    ticks: u64,
    sampled_ns: u64,
    last: [u64; 3],
    rates: [[u64; SAMPLES]; 3],
    /// Whether active expiry found enough expired keys to run again soon.
    more_to_expire: bool,
    /// Whether values wait to be freed.
    more_to_free: bool,
    /// Whether background work was skipped because the shard was locked.
    maintenance_skipped: bool,
    /// Peak node-wide data and client memory observed by this core, in bytes.
    pub(super) peak_memory: u64,
    /// Monotonic time (ns) until which the core polls for the next slot migration step.
    pub awake_until: u64,
}

impl Cron {
    /// Commands, bytes received and bytes sent a second.
    pub fn rates(&self) -> [u64; 3] {
        let mean = |samples: &[u64; SAMPLES]| samples.iter().sum::<u64>() / SAMPLES as u64;
        [mean(&self.rates[0]), mean(&self.rates[1]), mean(&self.rates[2])]
    }

    /// Updates the peak with the current node-wide usage.
    pub(super) fn note_memory(&mut self, bytes: u64) {
        self.peak_memory = self.peak_memory.max(bytes);
    }

    fn has_more(&self) -> bool {
        self.more_to_expire || self.more_to_free
    }

    fn sample(&mut self, now_ns: u64, totals: [u64; 3]) {
        let elapsed = now_ns.saturating_sub(self.sampled_ns);
        if elapsed < 100_000_000 {
            return;
        }
        self.sampled_ns = now_ns;
        let place = (self.ticks as usize) % SAMPLES;
        self.ticks += 1;
        for (kind, total) in totals.into_iter().enumerate() {
            let grown = total.saturating_sub(self.last[kind]);
            self.last[kind] = total;
            self.rates[kind][place] = (u128::from(grown) * 1_000_000_000 / u128::from(elapsed)) as u64;
        }
    }
}

impl Plane {
    /// Handles a thread suspension. In cluster mode, holds writes until the bus core acknowledges it: if the whole
    /// process was suspended, another node may have taken over, which the bus core reports first.
    pub fn was_stopped(&mut self) {
        if self.settings.cluster_enabled {
            self.cron.stops += 1;
            self.hold(Reason::Suspended, holds::Scope::Writes);
            self.outbox.notify(ThreadId::BUS, Notice::WasStopped(self.cron.stops));
        }
    }

    /// Resumes writes if the bus core has acknowledged the latest suspension.
    pub(crate) fn stop_noticed(&mut self, number: u64, bump: &Bump) {
        if self.cron.stops == number {
            self.lift(Reason::Suspended);
            if !self.holds.is_paused() {
                self.release_held(bump);
            }
        }
    }

    /// Polls briefly for the next slot migration step. Steps cross three or more threads, and each is faster than a CPU
    /// wakeup.
    pub(crate) fn expect_next_step(&mut self) {
        self.cron.awake_until = self.now.mono_ns + limits::NEXT_STEP_NS;
    }

    /// Runs periodic tasks. Returns whether [`idle_work`](Self::idle_work) has work.
    pub fn tick(&mut self, bump: &Bump) -> bool {
        self.cron.sample(
            self.now.mono_ns,
            [self.stats.counters.commands, self.stats.counters.net_input, self.stats.counters.net_output],
        );
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
        while let Some(reason) = self.holds.expired(self.now.unix_ms) {
            self.lift(reason);
        }
        if !self.holds.is_paused() {
            self.release_held(bump);
        }
        self.apply_after_pause();
        self.tick_proxy(bump);
        self.cross_core.migrations.close_idle(self.now.unix_ms);
        self.refresh_profile();
        let samples = std::mem::take(&mut self.stats.sampler.samples);
        self.choose_relocations(&samples);
        if !samples.is_empty() {
            self.outbox.notify(ThreadId::BUS, Notice::Load(samples.into_iter().map(|(_, slot)| slot).collect()));
        }
        if self.cron.paused {
            return self.idle_work();
        }
        self.after_unlock(bump);
        self.expire_own();
        self.push.invalidations.limit_readers(&mut self.stores, self.settings.tracking_table_max_keys);
        if let Some(size) = self.push.invalidations.take_size_change() {
            self.outbox.broadcast(|| Notice::Readers(size));
        }
        self.check_clients();
        self.cron.more_to_expire = true;
        self.cron.more_to_free = true;
        self.with_evictor(|evictor, memory| evictor.tick(memory));
        self.evict_soon();
        self.idle_work()
    }

    /// Returns whether a snapshot, expiry, defragmentation or lazy freeing is in progress.
    #[inline]
    pub fn has_long_work(&self) -> bool {
        self.cron.has_more() || self.wants_parts() || self.memory.defragmenter.wants_time()
    }

    /// Runs one step of background work. Returns whether more remains.
    pub fn idle_work(&mut self) -> bool {
        if self.scripts.wants_time() {
            self.continue_script(&Bump::new());
            return true;
        }
        if self.cross_core.lock.is_locked() {
            self.cron.maintenance_skipped = true;
            return false;
        }
        self.maintain_store()
    }

    /// Runs skipped background work before the next grant. Otherwise a contended shard lock would starve snapshots and
    /// lazy freeing.
    pub(crate) fn maintain_before_grant(&mut self) {
        if std::mem::take(&mut self.cron.maintenance_skipped) {
            self.maintain_store();
        }
    }

    /// Runs one maintenance step on this core's store, which must be present. Returns whether more remains.
    fn maintain_store(&mut self) -> bool {
        self.make_part();
        let is_defragmenting = !self.cron.paused && self.defragment();
        if !self.cron.has_more() && !self.memory.evictor.is_due() {
            return is_defragmenting || self.wants_parts();
        }
        let started = (self.options.clock)();
        let now = self.now.unix_ms;
        let paused = self.holds.is_paused();
        let effort = self.settings.active_expire_effort as usize;
        if self.cron.more_to_expire {
            let (store, budget) = (self.stores.home_mut(), limits::EXPIRE_PER_TURN * effort);
            self.cron.more_to_expire = !self.cron.keeps_expired
                && !paused
                && (store.expire_some(now, budget) | store.expire_fields(now, budget));
            let took = (self.options.clock)().saturating_sub(started) / 1_000_000;
            self.stats.latency.record("expire-cycle", took, self.settings.latency_monitor_threshold, now);
        }
        if self.cron.more_to_free {
            self.cron.more_to_free = self.stores.home_mut().reclaim(limits::RECLAIM_PER_TURN);
        }
        self.propagate_removed();
        self.cron.more_to_expire |= self.serve_timers();
        if self.memory.evictor.is_due() {
            self.with_evictor(|evictor, node| evictor.run_background(node));
        }
        let took = (self.options.clock)().saturating_sub(started);
        self.stats.counters.longest_cron_ns = self.stats.counters.longest_cron_ns.max(took);
        is_defragmenting || self.cron.has_more() || self.memory.evictor.is_due() || self.wants_parts()
    }

    /// Publishes keyspace events for expired and evicted keys.
    pub(crate) fn announce_removed(&mut self, removed: Vec<Removed>) {
        let notify = self.settings.notify;
        let mut events = Vec::new();
        for removed in removed {
            let (class, event) = match (removed.evicted, removed.fields.is_empty()) {
                (true, _) => (Class::EVICTED, "evicted"),
                (false, true) => (Class::EXPIRED, "expired"),
                (false, false) => (Class::HASH, "hexpired"),
            };
            let emptied = removed.emptied.then(|| removed.key.clone());
            if notify.contains(class) {
                events.push(Event { event, key: removed.key, db: removed.db, fields: removed.fields });
            }
            if let Some(key) = emptied.filter(|_| notify.contains(Class::GENERIC)) {
                events.push(Event::new("del", removed.db, key));
            }
        }
        self.announce(events);
    }

    /// Checks each client's idle time, limits and memory usage at least once a second.
    fn check_clients(&mut self) {
        let now = self.now.unix_ms;
        let timeout = self.settings.timeout * 1000;
        let share = self.clients.len() / self.settings.hz.max(1) as usize + 1;
        for reference in self.clients.next_references(share.max(limits::CLIENTS_PER_TICK)) {
            let client = &self.clients[reference.index];
            // Subscribers and monitors never time out.
            let listens = client.session.subscriptions.is_some() || client.session.monitors;
            let idle = timeout > 0
                && !listens
                && client.stall.is_none()
                && now.saturating_sub(client.session.activity.active) > timeout;
            if idle {
                log::debug!("Closing idle client");
            }
            if idle || self.over_output_limit(reference.index, 0) {
                self.close(reference.index);
            }
            self.measure_client(reference);
        }
        if self.stats.is_scraped {
            self.take_census();
        }
        self.note_memory(self.memory.clients.total);
        self.evict_clients();
    }

    /// Returns whether a client exceeds `client-output-buffer-limit`, and logs it if so. `fresh` counts reply bytes
    /// about to be sent.
    pub fn over_output_limit(&mut self, at: ClientSlot, mut fresh: usize) -> bool {
        let now = self.now.unix_ms;
        let client = &mut self.clients[at];
        let mut limit = if client.session.subscriptions.is_some() || client.session.monitors {
            self.settings.output_limit_pubsub
        } else {
            self.settings.output_limit_normal
        };
        if limit.hard == 0 && limit.soft == 0 && client.session.login.authenticated {
            return false;
        }
        if !client.session.login.authenticated {
            limit.hard = limits::MAX_STRANGER_OUTPUT;
            if client.backlog.in_flight == 0 {
                // Count only what remains unsent: the socket may accept all of it.
                fresh = 0;
            }
        }
        let bytes = (client.output_bytes() + fresh) as u64;
        let over_hard = limit.hard > 0 && bytes > limit.hard;
        let over_soft = limit.soft > 0 && bytes > limit.soft;
        if !over_soft {
            client.backlog.over_soft_since = 0;
        } else if client.backlog.over_soft_since == 0 {
            client.backlog.over_soft_since = now;
        }
        let too_long = over_soft && now.saturating_sub(client.backlog.over_soft_since) > limit.soft_seconds * 1000;
        if over_hard || too_long {
            client.backlog.in_flight += fresh;
            self.stats.counters.output_buffer_limit_disconnections += 1;
            let line = self.client_log_line(at);
            log::warn!("Client {line} scheduled to be closed ASAP for overcoming of output buffer limits.");
        }
        over_hard || too_long
    }

    /// Logs that a client is closed for `client-query-buffer-limit`.
    pub(crate) fn log_long_input(&self, at: ClientSlot) {
        const SHOWN: usize = 64;
        let input = &self.clients[at].input;
        let beginning = quote(&input[..input.len().min(SHOWN)]);
        log::warn!(
            "Closing client that reached max query buffer length: {} (qbuf initial bytes: {})",
            self.client_log_line(at),
            user_data::show(String::from_utf8_lossy(&beginning))
        );
    }

    /// Logs a protocol error with the start and end of `input`.
    #[cold]
    pub(crate) fn log_protocol_error(&self, at: ClientSlot, error: &ProtocolError, input: &[u8]) {
        const SHOWN: usize = 64;
        if !log::log_enabled!(log::Level::Debug) {
            return;
        }
        let shown = |part: &[u8]| user_data::show(String::from_utf8_lossy(&quote(part)));
        let sample = match input.len().checked_sub(2 * SHOWN) {
            None | Some(0) => shown(input),
            Some(left_out) => {
                let (first, last) = (&input[..SHOWN], &input[input.len() - SHOWN..]);
                format!("{} (... more {left_out} bytes ...) {}", shown(first), shown(last))
            }
        };
        let (reason, line) = (error.to_string(), self.client_log_line(at));
        let reason = reason.trim_start_matches("ERR Protocol error: ");
        log::debug!("Protocol error ({reason}) from client: {line}. Query buffer during protocol error: {sample}");
    }
}
