//! Enforces the node-wide `maxmemory` on one core, from its own usage and what the others publish ([`usage`](super::usage)).
//!
//! Above the limit, a core evicts its own keys until another core's are clearly colder. It then asks that core to evict, and
//! its writes wait for the answer. Writes fail only if the current usage shows no core with evictable keys.
//!
//! The node can exceed the limit by what each core allocates in one turn. A core answers at once, so there is no deadlock.

use super::allowance;
use super::usage::NodeUsage;
use crate::base::ids::CoreId;
use crate::base::limits;
use crate::base::simulation::{RarePath, Threshold};
use crate::contract::settings::Settings;
use crate::data::script::texts::Gauge;
use crate::data::store::{Rank, Store, Stores};

/// Eviction steps that one write may take. A large value can displace thousands of small keys.
const MAX_STEPS: usize = 256;

const _: () = assert!(limits::MAX_CORES <= u128::BITS as usize);

/// The node's memory as one core sees it.
pub struct Memory<'a> {
    /// The stores that are on this core.
    pub stores: &'a mut Stores,
    /// What the cores have published.
    pub usage: &'a mut NodeUsage,
    /// The limit and the policy.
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
        self.settings.maxmemory.saturating_sub(self.others_than(core))
    }

    /// Returns the bytes that count towards the limit, except for the store of `core`.
    #[inline]
    fn others_than(&mut self, core: CoreId) -> u64 {
        let others = if core == self.stores.home_core() && !self.stores.has_lent() {
            self.usage.others().bytes()
        } else {
            // Measure the stores that this core holds directly, because the published size of a locked store is out of date.
            let size =
                |other| self.stores.at(other).map_or(self.usage.of(other).keys, |store| store.used_bytes() as u64);
            let keys: u64 = self.usage.cores_except(core).map(size).sum();
            keys + self.usage.of_others().map(|(_, usage)| usage.clients).sum::<u64>()
        };
        others + self.clients + self.usage.scripts.used_bytes()
    }

    fn excess(&mut self, core: CoreId) -> u64 {
        let total = self.others_than(core) + self.stores.at(core).map_or(0, |store| store.used_bytes() as u64);
        if self.settings.maxmemory == 0 { 0 } else { total.saturating_sub(self.settings.maxmemory) }
    }

    /// Returns the coldest core with evictable keys, other than `core` and those in the bit set `excluded`.
    fn coldest_except(&mut self, core: CoreId, excluded: u128) -> Option<(Rank, CoreId)> {
        if excluded == 0 && core == self.stores.home_core() {
            return self.usage.others().coldest;
        }
        // The candidates include this core, because a command on other shards does not lock this core's store.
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

    /// Shrinks a store toward `target` bytes, for a bounded number of steps. `rival` is the rank of the coldest other
    /// core. Returns false if it stopped early, because no key is evictable or that core's keys are clearly colder.
    pub fn shrink(&mut self, core: CoreId, target: u64, rival: Option<Rank>) -> bool {
        let Some(store) = self.stores.at(core) else { return true };
        let (policy, samples) = (self.settings.maxmemory_policy, self.settings.maxmemory_samples);
        let tracking_allowance = allowance::tracking(self.settings.maxmemory, self.usage.cores);
        let fits = |store: &Store| store.used_bytes() as u64 <= target && !store.is_nearly_full();
        for _ in 0..Threshold::EvictPerCommand.get() {
            if fits(store) {
                return true;
            }
            // Free deleted values, and values that only a snapshot needs, before evicting live keys.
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

    /// Evicts on behalf of `asker`, slightly more than needed so that it does not ask again soon. Returns false if this
    /// core advertises evictable keys but cannot evict them, so that asking again is pointless.
    pub fn donate(&mut self, asker: CoreId, may_evict: bool) -> bool {
        self.usage.look();
        let (home, rival) = (self.stores.home_core(), self.usage.of(asker).coldest.map(|(rank, _)| rank));
        if !may_evict {
            // Eviction is paused here. Return true so that the requester retries: the pause will soon end or apply to it too.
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

/// One core's eviction progress, and its request to another core.
#[derive(Default)]
pub struct Evictor {
    is_due: bool,
    /// The core that should be asked to evict, until the request is sent.
    request: Option<CoreId>,
    /// The core whose answer is outstanding.
    awaited: Option<CoreId>,
    /// A bit set of the cores that failed to evict since the last tick.
    exhausted: u128,
    /// The lowest number of bytes by which the node has exceeded `maxmemory` since that setting changed. Background eviction
    /// removes this amount, while writes evict only as much as they add.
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

    /// Takes one step towards the limit.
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

    /// Runs one eviction step. Returns false if this core cannot continue, after requesting eviction from another core
    /// if possible.
    fn step(&mut self, memory: &mut Memory<'_>, core: CoreId) -> bool {
        if memory.evict_scripts(core) {
            return true;
        }
        let Some(budget) = memory.exceeded_budget(core) else { return true };
        let (rank, mut donor) = memory.coldest_except(core, self.exhausted).unzip();
        if memory.shrink(core, budget, rank) {
            return true;
        }
        if donor.is_none() {
            // Reload the other cores' usage, so that a write does not fail because of values cached at the start of the turn.
            memory.usage.look();
            donor = memory.coldest_except(core, self.exhausted).map(|(_, donor)| donor);
            if memory.exceeded_budget(core).is_none() {
                return true;
            }
        }
        if self.awaited.is_none() {
            (self.request, self.awaited) = (donor, donor);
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

    /// Takes the core that is to be asked to [`donate`](Memory::donate).
    pub fn take_request(&mut self) -> Option<CoreId> {
        self.request.take()
    }

    /// Returns whether an answer is outstanding.
    pub fn is_waiting(&self) -> bool {
        self.awaited.is_some()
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

    /// Allows asking other cores again, and takes samples so that the published rank is current.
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
    use crate::base::ids::Db;
    use crate::contract::settings::EvictionPolicy;
    use crate::data::key::KeyHasher;
    use crate::data::store::{Deadline, StoreOptions};

    #[test]
    fn empty_core_asks_every_core_coldest_first() {
        let shared = SharedState::default();
        for (core, keys) in [(1, 9 << 20), (2, 1 << 20)] {
            let coldest = Some((Rank { warmth: keys, turnover: 0 }, CoreId(core)));
            NodeUsage::new(&shared, CoreId(core), 3).show(Usage { keys, coldest, ..Usage::default() });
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
