//! Enforces the node-wide `maxmemory` on one core, from its own usage and what the others publish ([`usage`](super::usage)).
//!
//! Above the limit, a core evicts its own keys until another core's are clearly colder. It then asks that core to evict, and
//! its writes wait for the answer. If no core can evict, writes fail.
//!
//! The node can exceed the limit by what each core allocates in one turn. A core answers at once, so there is no deadlock.

use super::usage::NodeUsage;
use crate::base::ids::CoreId;
use crate::base::limits;
use crate::contract::settings::Settings;
use crate::data::store::{Rank, Store, Stores};

/// Eviction steps that one write may take. A large value can displace thousands of small keys.
const MAX_STEPS: usize = 256;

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
    /// Returns the size to which the store of `core` has to shrink, if it exceeds what the limit leaves for it.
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
            // The published size of a locked store is out of date.
            let size =
                |other| self.stores.at(other).map_or(self.usage.of(other).keys, |store| store.used_bytes() as u64);
            let keys: u64 = self.usage.cores_except(core).map(size).sum();
            keys + self.usage.of_others().map(|(_, usage)| usage.clients).sum::<u64>()
        };
        others + self.clients
    }

    fn excess(&mut self, core: CoreId) -> u64 {
        let total = self.others_than(core) + self.stores.at(core).map_or(0, |store| store.used_bytes() as u64);
        if self.settings.maxmemory == 0 { 0 } else { total.saturating_sub(self.settings.maxmemory) }
    }

    /// Returns the coldest core that can be asked to evict, other than `core`.
    fn coldest_except(&mut self, core: CoreId) -> Option<(Rank, CoreId)> {
        match self.usage.others().coldest {
            Some((_, coldest)) if coldest == core => {
                self.usage.of_others().filter(|(other, _)| *other != core).filter_map(|(_, usage)| usage.coldest).min()
            }
            coldest => coldest,
        }
    }

    /// Frees and evicts for a bounded number of steps, while `rival` is not colder. Returns false if it ran out of such keys
    /// before the store was within `target` bytes.
    pub fn shrink(&mut self, core: CoreId, target: u64, rival: Option<Rank>) -> bool {
        let Some(store) = self.stores.at(core) else { return true };
        let (policy, samples) = (self.settings.maxmemory_policy, self.settings.maxmemory_samples);
        let fits = |store: &Store| store.used_bytes() as u64 <= target && !store.is_nearly_full();
        for _ in 0..limits::EVICT_PER_COMMAND {
            if fits(store) {
                return true;
            }
            // Deleted values, and those that only a snapshot needs, go before live keys.
            if store.reclaim(limits::RECLAIM_PER_TURN) || fits(store) || store.snapshot_give_way() {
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

    /// Evicts for `asker`, a little more than needed so that it does not ask again soon. Returns whether anything has changed.
    pub fn donate(&mut self, asker: CoreId, may_evict: bool) -> bool {
        self.usage.look();
        let (home, rival) = (self.stores.home_core(), self.usage.of(asker).coldest.map(|(rank, _)| rank));
        if !may_evict {
            return self.exceeded_budget(home).is_none();
        }
        rival.into_iter().for_each(|rival| self.stores.home_mut().limit_eviction_debt(rival));
        let target = self.budget(home).saturating_sub((self.settings.maxmemory / 256).min(limits::ROOM_AHEAD));
        let published = self.usage.of(home).coldest.map(|(rank, _)| rank);
        self.shrink(home, target, rival)
            || self.exceeded_budget(home).is_none()
            || self.stores.home().eviction_rank(self.settings.maxmemory_policy) != published
    }
}

/// One core's eviction progress, and its request to another core.
#[derive(Default)]
pub struct Evictor {
    is_due: bool,
    /// The core to ask, and whether its answer is outstanding.
    request: Option<CoreId>,
    is_waiting: bool,
    /// Whether the last answer was negative.
    was_denied: bool,
    /// The lowest excess since the limit was set. The background work removes that much, and writes evict whatever they add.
    backlog: u64,
    limit: u64,
}

impl Evictor {
    /// Schedules or cancels [`run_background`](Self::run_background).
    #[inline]
    pub fn set_due(&mut self, is_due: bool) {
        self.is_due = is_due;
    }

    /// Returns whether that is scheduled.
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

    /// Returns false if this core cannot continue. It has then asked another one, if there is any.
    fn step(&mut self, memory: &mut Memory<'_>, core: CoreId) -> bool {
        let Some(budget) = memory.exceeded_budget(core) else { return true };
        let (rank, donor) = memory.coldest_except(core).filter(|_| !self.was_denied).unzip();
        let can_continue = memory.shrink(core, budget, rank);
        if !can_continue && !self.is_waiting {
            (self.request, self.is_waiting) = (donor, donor.is_some());
        }
        can_continue
    }

    /// Returns whether eviction has made up for all writes.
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
        self.is_waiting
    }

    /// Records an answer. If `writes_wait` and eviction has not caught up with them, continues.
    pub fn answered(&mut self, memory: &mut Memory<'_>, has_helped: bool, writes_wait: bool) {
        (self.is_waiting, self.was_denied) = (false, !has_helped);
        memory.usage.look();
        let home = memory.stores.home_core();
        if writes_wait && !self.keeps_up(memory, home) {
            self.make_room(memory, home);
        }
    }

    /// Allows asking other cores again, and takes samples so that the published rank is current.
    pub fn tick(&mut self, memory: &mut Memory<'_>) {
        self.was_denied = false;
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
    fn an_empty_core_asks_the_coldest_and_stops_after_a_denial() {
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
        for has_helped in [true, false] {
            assert!(!evictor.make_room(memory, CoreId(0)));
            assert_eq!((evictor.take_request(), evictor.is_waiting()), (Some(CoreId(2)), true));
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
