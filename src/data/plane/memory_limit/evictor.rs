//! One core's part in enforcing the node-wide `maxmemory`, based on the [`usage`](super::usage) that each core publishes.
//!
//! Above the limit, a core evicts its own keys until another core's keys are clearly *colder*: better candidates under the
//! eviction policy. It then asks that core to evict, and delays its own writes until the answer arrives. Writes fail only if the
//! latest published usage shows no core with evictable keys. Cores compare their keys by *eviction rank*: the lower the rank, the
//! colder the keys.
//!
//! The node can exceed the limit by what each core allocates in one turn. A core answers an eviction request without waiting for
//! its own request to be answered, so requests cannot deadlock.

use super::allowance;
use super::usage::NodeUsage;
use crate::subscribers::cores_in;
use coreslot_base::ids::CoreId;
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_contract::settings::Settings;
use coreslot_script::texts::Gauge;
use coreslot_storage::store::{Rank, Store, Stores};

/// The maximum number of eviction steps for one write. One large value can displace thousands of small keys.
const MAX_STEPS: usize = 256;

const _: () = assert!(limits::MAX_CORES <= u128::BITS as usize);

/// The node's memory as one core sees it.
pub struct Memory<'a> {
    /// The stores that this core holds.
    pub stores: &'a mut Stores,
    /// The memory usage that the cores have published.
    pub usage: &'a mut NodeUsage,
    /// The settings, including `maxmemory` and the eviction policy.
    pub settings: &'a Settings,
    /// Bytes used by this core's clients.
    pub clients: u64,
    /// Unix time in milliseconds.
    pub now: u64,
}

impl Memory<'_> {
    /// Returns the memory budget of the store of `core`, if the store exceeds it. The budget is `maxmemory` minus all
    /// other usage.
    #[inline]
    pub fn exceeded_budget(&mut self, core: CoreId) -> Option<u64> {
        if self.settings.maxmemory == 0 {
            return None;
        }
        let budget = self.budget(core);
        (self.stores.at(core)?.used_bytes() as u64 > budget).then_some(budget)
    }

    #[inline]
    fn budget(&mut self, core: CoreId) -> u64 {
        self.settings.maxmemory.saturating_sub(self.usage_excluding(core))
    }

    /// Returns the bytes that count towards the limit, except for the store of `core`.
    #[inline]
    fn usage_excluding(&mut self, core: CoreId) -> u64 {
        let others = if core == self.stores.home_core() && !self.stores.has_lent() {
            self.usage.others().bytes()
        } else {
            // For each store that this core holds, use the actual size, because the published size of a locked store is out of
            // date.
            let size =
                |other| self.stores.at(other).map_or(self.usage.of(other).keys, |store| store.used_bytes() as u64);
            let keys: u64 = self.usage.cores_except(core).map(size).sum();
            keys + self.usage.of_others().map(|(_, usage)| usage.clients).sum::<u64>()
        };
        others + self.clients + self.usage.scripts.used_bytes()
    }

    fn excess(&mut self, core: CoreId) -> u64 {
        let total = self.usage_excluding(core) + self.stores.at(core).map_or(0, |store| store.used_bytes() as u64);
        if self.settings.maxmemory == 0 { 0 } else { total.saturating_sub(self.settings.maxmemory) }
    }

    /// Returns whether indexes may be built. A full node must be able to rebuild those that it had, so there is a margin of 10%.
    pub(crate) fn has_room_to_index(&mut self) -> bool {
        let home = self.stores.home_core();
        self.excess(home) <= self.settings.maxmemory / 10
            || self.usage.of(home).coldest.is_some()
            || self.usage.others().coldest.is_some()
    }

    /// Returns the coldest core with evictable keys, other than `core` and those in the bit set `excluded`.
    fn coldest_except(&mut self, core: CoreId, excluded: u128) -> Option<(Rank, CoreId)> {
        if excluded == 0 && core == self.stores.home_core() {
            return self.usage.others().coldest;
        }
        // If `core` is another core whose shard this core has locked, this core is a candidate too: a command on other shards
        // does not lock this core's store.
        let candidates = self.usage.cores_except(core).filter(|other| excluded & 1 << other.0 == 0);
        candidates.filter_map(|other| self.usage.of(other).coldest).min()
    }

    /// Evicts a bounded number of cached EVAL scripts while the node is above its limit. Returns whether it evicted any.
    pub(super) fn evict_scripts(&mut self, core: CoreId) -> bool {
        let allowance = allowance::scripts(self.settings.maxmemory);
        self.usage.scripts.gauge(Gauge::EvictableBytes) > allowance
            && (0..Threshold::EvictPerCommand.get())
                .take_while(|_| self.excess(core) > 0 && self.usage.scripts.evict_one(allowance))
                .count()
                > 0
    }

    /// Shrinks the store of `core` toward `target` bytes, for a bounded number of steps. `rival` is the eviction rank of the
    /// other core with the coldest keys. Returns false if it stopped early, because no key is evictable or because the other
    /// core's keys are clearly colder.
    pub fn shrink(&mut self, core: CoreId, target: u64, rival: Option<Rank>) -> bool {
        let Some(store) = self.stores.at(core) else { return true };
        let (policy, samples) = (self.settings.maxmemory_policy, self.settings.maxmemory_samples);
        let tracking_allowance = allowance::tracking(self.settings.maxmemory, self.usage.cores);
        let fits = |store: &Store| store.used_bytes() as u64 <= target && !store.is_nearly_full();
        for _ in 0..Threshold::EvictPerCommand.get() {
            if fits(store) {
                return true;
            }
            // Free deleted values, and stop counting those that only a snapshot needs, before evicting live keys.
            if store.reclaim(limits::RECLAIM_PER_TURN) || fits(store) || store.snapshot_give_way() {
                continue;
            }
            if store.tracking_bytes() as u64 > tracking_allowance {
                store.forget_readers(1);
                continue;
            }
            match store.next_victim(policy, samples, self.now) {
                Some(victim) if !rival.is_some_and(|rival| rival.is_clearly_below(victim.rank, policy, self.now)) => {
                    store.evict(victim);
                }
                _ => return false,
            }
        }
        true
    }

    /// Evicts this core's keys on behalf of `requester`. Frees slightly more than needed, to avoid another request soon after.
    /// Returns false if this core advertises evictable keys but cannot evict them, in which case asking again is pointless.
    pub fn donate(&mut self, requester: CoreId, may_evict: bool) -> bool {
        self.usage.look();
        let (home, rival) = (self.stores.home_core(), self.usage.of(requester).coldest.map(|(rank, _)| rank));
        if !may_evict {
            // Eviction is paused on this core. Return true so that the requester retries: the pause will soon either end or reach
            // the requester too.
            return true;
        }
        RarePath::EvictionForOtherCore.reached();
        rival.into_iter().for_each(|rival| self.stores.home_mut().limit_eviction_debt(rival));
        let target = self.budget(home).saturating_sub((self.settings.maxmemory / 256).min(limits::ROOM_AHEAD));
        let published = self.usage.of(home).coldest.map(|(rank, _)| rank);
        if self.shrink(home, target, rival) || self.exceeded_budget(home).is_none() {
            return true;
        }
        let (store, policy) = (self.stores.home_mut(), self.settings.maxmemory_policy);
        let rank = store.eviction_rank(policy);
        // If this core's published rank is still accurate, the two cores each consider the other's keys colder and would keep
        // asking each other. Evict one key to guarantee progress.
        rank.is_none() || rank != published || store.evict_one(policy, self.settings.maxmemory_samples, self.now)
    }
}

/// One core's eviction state, including any outstanding request for another core to evict.
#[derive(Default)]
pub struct Evictor {
    is_due: bool,
    /// The core to ask for eviction. Cleared when the request is sent.
    request: Option<CoreId>,
    /// The core whose answer is outstanding.
    awaited: Option<CoreId>,
    /// A bit set of the cores that were too busy to answer. They are not asked again until they have.
    late: u128,
    /// A bit set of the cores that failed to evict since the last tick.
    exhausted: u128,
    /// The excess memory that remains from lowering `maxmemory`, in bytes: the smallest excess seen since that setting changed.
    /// Background eviction removes this amount, while writes evict only as much as they add.
    backlog: u64,
    limit: u64,
}

impl Evictor {
    /// Schedules or cancels [`run_background`](Self::run_background).
    #[inline]
    pub fn set_due(&mut self, is_due: bool) {
        self.is_due = is_due;
    }

    /// Returns whether background eviction is scheduled.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Runs one step of background eviction. Schedules another if the node is still over `maxmemory` and this core can evict
    /// more.
    pub fn run_background(&mut self, memory: &mut Memory<'_>) {
        let home = memory.stores.home_core();
        self.is_due = self.step(memory, home) && memory.exceeded_budget(home).is_some();
        self.keeps_up(memory, home);
    }

    /// Evicts from the store of `core` if the node is above its limit. Returns whether a write may run.
    pub fn make_room(&mut self, memory: &mut Memory<'_>, core: CoreId) -> bool {
        for _ in 0..MAX_STEPS {
            if !self.step(memory, core) {
                return false;
            }
            if self.keeps_up(memory, core) {
                break;
            }
        }
        true
    }

    /// Runs one eviction step. Returns false if no more can be evicted from the store of `core`. In that case, also requests
    /// eviction from another core if possible.
    fn step(&mut self, memory: &mut Memory<'_>, core: CoreId) -> bool {
        if memory.evict_scripts(core) {
            return true;
        }
        let Some(budget) = memory.exceeded_budget(core) else { return true };
        let (rank, mut donor) = memory.coldest_except(core, self.exhausted | self.late).unzip();
        if memory.shrink(core, budget, rank) {
            return true;
        }
        if donor.is_none() {
            // Reload the other cores' usage, so that a write does not fail because of values cached at the start of the turn.
            memory.usage.look();
            donor = memory.coldest_except(core, self.exhausted | self.late).map(|(_, donor)| donor);
            if memory.exceeded_budget(core).is_none() {
                return true;
            }
        }
        if self.awaited.is_none() {
            (self.request, self.awaited) = (donor, donor.or(cores_in(self.late).next()));
        }
        false
    }

    /// Returns whether eviction has freed as much memory as writes have added, so that the only excess left is `backlog`.
    fn keeps_up(&mut self, memory: &mut Memory<'_>, core: CoreId) -> bool {
        let excess = memory.excess(core);
        if std::mem::replace(&mut self.limit, memory.settings.maxmemory) != self.limit || excess < self.backlog {
            self.backlog = excess;
        }
        excess == self.backlog
    }

    /// Takes the unsent eviction request, if any. Returns the core that the caller must ask to [`donate`](Memory::donate).
    pub fn take_request(&mut self) -> Option<CoreId> {
        self.request.take()
    }

    /// Returns whether this core is waiting for another core to answer an eviction request.
    pub fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// Stops waiting for an answer if `is_busy` holds for its core, so that this core evicts its own keys. Returns whether it did.
    pub(crate) fn skip_donor(&mut self, is_busy: impl FnOnce(CoreId) -> bool) -> bool {
        self.awaited.take_if(|donor| is_busy(*donor)).inspect(|donor| self.late |= 1 << donor.0).is_some()
    }

    /// Records that `donor` is answering. Returns whether this core waits for that.
    pub(crate) fn awaits(&mut self, donor: CoreId) -> bool {
        self.late &= !(1 << donor.0);
        self.awaited == Some(donor)
    }

    /// Records another core's answer. Continues evicting if writes are waiting and eviction has not caught up with them.
    pub fn answered(&mut self, memory: &mut Memory<'_>, has_helped: bool, writes_wait: bool) {
        debug_assert!(self.is_waiting(), "each request has one answer");
        self.exhausted |= self.awaited.take().map_or(0, |donor| u128::from(!has_helped) << donor.0);
        memory.usage.look();
        let home = memory.stores.home_core();
        if writes_wait && !self.keeps_up(memory, home) {
            self.make_room(memory, home);
        }
    }

    /// Forgets which cores failed to evict, so that they can be asked again. Also samples this core's keys, to keep its published
    /// eviction rank current.
    pub fn tick(&mut self, memory: &mut Memory<'_>) {
        self.exhausted = 0;
        let Settings { maxmemory, maxmemory_policy, maxmemory_samples, .. } = *memory.settings;
        if let Some(store) = memory.stores.at(memory.stores.home_core()).filter(|_| maxmemory > 0) {
            store.next_victim(maxmemory_policy, maxmemory_samples, memory.now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::usage::{SharedState, Usage};
    use super::*;
    use coreslot_base::ids::Db;
    use coreslot_contract::settings::EvictionPolicy;
    use coreslot_storage::key::KeyHasher;
    use coreslot_storage::store::{Deadline, StoreOptions};

    #[test]
    fn empty_core_asks_every_core_coldest_first() {
        let shared = SharedState::default();
        for (core, keys) in [(1, 9 << 20), (2, 1 << 20)] {
            let coldest = Some((Rank { warmth: keys, turnover: 0 }, CoreId(core)));
            NodeUsage::new(&shared, CoreId(core), 3).set_usage(Usage { keys, coldest, ..Usage::default() });
        }
        let settings =
            &Settings { maxmemory: 8 << 20, maxmemory_policy: EvictionPolicy::AllKeysLru, ..Settings::default() };
        let stores = &mut Stores::single(Store::new(StoreOptions { databases: 1, hasher: KeyHasher::new(1), seed: 1 }));
        let memory =
            &mut Memory { stores, usage: &mut NodeUsage::new(&shared, CoreId(0), 3), settings, clients: 0, now: 1 };
        let mut evictor = Evictor::default();
        for (donor, has_helped) in [(2, true), (2, false), (1, false)] {
            assert!(!evictor.make_room(memory, CoreId(0)));
            assert_eq!((evictor.take_request(), evictor.is_waiting()), (Some(CoreId(donor)), true));
            evictor.answered(memory, has_helped, true);
        }
        assert!(!evictor.make_room(memory, CoreId(0)) && !evictor.is_waiting());
    }

    #[test]
    fn after_the_limit_is_lowered_the_background_work_evicts_the_backlog() {
        let hasher = KeyHasher::new(1);
        let stores = &mut Stores::single(Store::new(StoreOptions { databases: 1, hasher, seed: 1 }));
        for key in 0..20_000_u32 {
            stores.home_mut().set_string(Db(0), &hasher.key(&key.to_be_bytes()), &[0; 400], Deadline::Clear, 1);
        }
        let maxmemory = stores.home().used_bytes() as u64 / 2;
        let settings = &Settings { maxmemory, maxmemory_policy: EvictionPolicy::AllKeysLru, ..Settings::default() };
        let usage = &mut NodeUsage::new(&SharedState::default(), CoreId(0), 1);
        let memory = &mut Memory { stores, usage, settings, clients: 0, now: 1 };
        let mut evictor = Evictor::default();
        assert!(evictor.make_room(memory, CoreId(0)));
        assert!(memory.excess(CoreId(0)) > maxmemory * 9 / 10, "one write evicted the backlog");
        for _ in 0..20_000 {
            evictor.run_background(memory);
            assert_eq!(evictor.is_due(), memory.excess(CoreId(0)) > 0);
        }
        assert!((maxmemory * 9 / 10..=maxmemory).contains(&(memory.stores.home().used_bytes() as u64)));
    }
}
