//! Connects commands and messages to the [`Evictor`] and the defragmenter.

use super::MemoryLimits;
use super::defragmenter::NodeSize;
use super::evictor::{Evictor, Memory};
use crate::Plane;
use crate::holds::{self, Reason};
use crate::message::{Notice, ThreadId};
use coreslot_base::ids::CoreId;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_command::spec::flag;
use coreslot_storage::store::Stores;

/// With core ports, writes do not wait for the evictions of a core whose turn has lasted this long.
const DONOR_TURN_NS: usize = 1_000_000;

#[inline]
fn is_nearly_full(stores: &mut Stores, cores: &[CoreId]) -> bool {
    cores.iter().any(|core| stores.at(*core).is_some_and(|store| store.is_nearly_full()))
}

impl Plane {
    /// Schedules a `maxmemory` check for the end of this turn.
    #[inline]
    pub(crate) fn evict_soon(&mut self) {
        self.memory.evictor.set_due(self.may_evict());
    }

    /// Runs a scheduled eviction step, unless a pause, a load or a role change has begun since it was scheduled.
    pub(crate) fn evict_in_background(&mut self) {
        if self.may_evict() {
            self.with_evictor(|evictor, memory| evictor.run_background(memory));
        } else {
            self.memory.evictor.set_due(false);
        }
    }

    fn may_evict(&self) -> bool {
        self.settings.maxmemory != 0 && !self.holds.pauses_all_writes() && !self.role.ignores_maxmemory()
    }

    #[inline(always)]
    fn evictor(&mut self) -> (&mut Evictor, Memory<'_>) {
        let (usage, clients, now) = (&mut self.memory.usage, self.memory.clients.allocated(), self.now.unix_ms);
        (&mut self.memory.evictor, Memory { stores: &mut self.stores, usage, settings: &self.settings, clients, now })
    }

    /// Runs `work` with the evictor. Then propagates the evictions to the AOF and replicas, and sends any eviction request to the
    /// chosen core.
    pub(crate) fn with_evictor<R>(&mut self, work: impl FnOnce(&mut Evictor, &mut Memory<'_>) -> R) -> R {
        let (evictor, mut memory) = self.evictor();
        let result = work(evictor, &mut memory);
        self.propagate_removed();
        if let Some(core) = self.memory.evictor.take_request() {
            self.outbox.notify(core, Notice::Evict);
        }
        result
    }

    /// Returns whether a command with these flags has to fail with OOM on the shards of `cores`, even after eviction.
    #[inline(always)]
    pub(crate) fn is_oom(&mut self, flags: u32, cores: &[CoreId]) -> bool {
        flags & flag::DENYOOM != 0
            && (self.settings.maxmemory != 0 || is_nearly_full(&mut self.stores, cores))
            && !self.try_evict(cores)
    }

    #[inline(never)]
    fn try_evict(&mut self, cores: &[CoreId]) -> bool {
        // Check again at the end of the turn, because this command may itself push the node over the limit.
        self.evict_soon();
        if self.role.ignores_maxmemory() {
            // Only the primary evicts keys, but a replica still evicts its own cached scripts.
            let home = self.core();
            self.evictor().1.evict_scripts(home);
            return true;
        }
        if self.holds.pauses_all_writes() {
            // As in Redis, the data must not change during a pause. EXEC checks a queued command again.
            return true;
        }
        if is_nearly_full(&mut self.stores, cores)
            && !self.with_evictor(|_, memory| cores.iter().all(|core| memory.shrink(*core, u64::MAX, None)))
        {
            return false;
        }
        let make_room =
            |evictor: &mut Evictor, memory: &mut Memory<'_>| cores.iter().any(|core| evictor.make_room(memory, *core));
        if cores.first().is_some_and(|core| self.evictor().1.exceeded_budget(*core).is_none())
            || self.with_evictor(make_room)
        {
            return true;
        }
        // Measure the clients again before failing: they may have read their replies or disconnected since the last measurement.
        if !self.memory.evictor.is_waiting() && !std::mem::replace(&mut self.memory.has_measured_clients, true) {
            self.memory.clients.measure(self.clients.references(), &mut self.clients);
            if self.with_evictor(make_room) {
                return true;
            }
        }
        // If another core was asked to evict, let this write run, and make later writes wait for that core's answer.
        if self.memory.evictor.is_waiting() {
            self.hold(Reason::Eviction, holds::Scope::Backpressure(flag::DENYOOM));
        }
        self.memory.evictor.is_waiting()
    }

    /// Includes the time since `started` in the turn duration, which determines the length of the next defragmentation step. Call
    /// this after rereading the clocks in the middle of a turn.
    pub fn continue_turn(&mut self, started: u64) {
        self.memory.defragmenter.extend_turn(self.now.mono_ns.saturating_sub(started));
    }

    /// Runs the defragmenter on this core's store, which must not be granted to another core. Returns whether another step is due
    /// immediately.
    #[inline]
    pub(crate) fn defragment(&mut self) -> bool {
        let MemoryLimits { defragmenter, usage, clients, .. } = &mut self.memory;
        let (store, now) = (self.stores.home_mut(), self.now.mono_ns);
        if defragmenter.is_check_due(now) {
            let node = NodeSize {
                bytes: usage.publish_size(store.used_bytes() as u64 + clients.allocated()),
                cores: usage.cores as u64,
            };
            defragmenter.check(store, &self.settings, node, now);
        }
        defragmenter.wants_time() && defragmenter.step(store, &self.settings, now, self.options.clock)
    }

    /// Handles [`Notice::Evict`].
    pub(crate) fn on_evict_request(&mut self, from: ThreadId) {
        let may_evict = self.may_evict();
        let has_helped = self.with_evictor(|_, memory| memory.donate(CoreId(from.0 as u8), may_evict));
        self.publish_usage();
        self.outbox.notify(from, Notice::Evicted(has_helped));
    }

    /// Returns whether writes wait for another core to evict, although they could do without it. That matters only with core
    /// ports: a client of the main port soon needs the other core anyway. A core with far less than its share of the memory must
    /// wait, or it would evict all its keys, however hot.
    #[inline]
    pub(crate) fn may_skip_donor(&self) -> bool {
        self.memory.evictor.is_waiting()
            && self.topology.myself().core_ports.cores > 0
            && self.memory.usage.of(self.core()).coldest.is_some()
            && 2 * self.memory.usage.of(self.core()).keys * self.options.cores as u64 >= self.settings.maxmemory
    }

    /// Lets writes continue if the core that they wait for is in a long turn.
    #[inline]
    pub(crate) fn skip_busy_donor(&mut self) {
        let is_busy = |core| {
            self.options.common.busy.duration_ns(core, self.now.mono_ns)
                > Threshold::LongTurnNs.scale(DONOR_TURN_NS) as u64
        };
        if self.may_skip_donor() && self.memory.evictor.skip_donor(is_busy) {
            RarePath::DonorSkipped.reached();
            self.lift(Reason::Eviction);
        }
    }

    /// Handles [`Notice::Evicted`].
    pub(crate) fn on_evicted(&mut self, donor: CoreId, has_helped: bool) {
        if !self.memory.evictor.awaits(donor) {
            return;
        }
        let writes_wait = self.holds.has(Reason::Eviction) && self.may_evict();
        self.evict_soon();
        self.with_evictor(|evictor, memory| evictor.answered(memory, has_helped, writes_wait));
        if !self.memory.evictor.is_waiting() {
            self.lift(Reason::Eviction);
        }
    }
}
