//! Enforces the node-wide `maxmemory` on one core, from its own usage and what the others publish ([`usage`](super::usage)).
//!
//! While the node is above the limit:
//! - A core with at least the average amount of evictable data evicts the excess.
//! - Any other evicts as much as it adds, and asks the larger ones to evict, so that it can grow to its share.
//! - A core with nothing to evict asks too, and its writes wait for the answers. If no core frees anything, writes fail.
//!
//! The node can exceed the limit by what each core allocates in one turn. A core answers at once, so there is no deadlock.

use super::usage::NodeUsage;
use crate::base::ids::CoreId;
use crate::base::limits;
use crate::contract::settings::{EvictionPolicy, Settings};
use crate::data::store::{Store, Stores};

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
        let others = if core == self.stores.home_core() && !self.stores.has_lent() {
            self.usage.others().bytes()
        } else {
            // The published size of a locked store is out of date.
            let size =
                |other| self.stores.at(other).map_or(self.usage.of(other).keys, |store| store.used_bytes() as u64);
            let keys: u64 = self.usage.cores_except(core).map(size).sum();
            keys + self.usage.of_others().map(|(_, usage)| usage.clients).sum::<u64>()
        };
        self.settings.maxmemory.saturating_sub(others + self.clients)
    }

    /// Returns the number and total size of the other stores that have evictable keys.
    fn evictable_except(&self, core: CoreId) -> (u64, u64) {
        let evictable = self.usage.cores_except(core).map(|other| self.usage.of(other)).filter(|usage| usage.evictable);
        evictable.fold((0, 0), |(count, sum), usage| (count + 1, sum + usage.keys))
    }

    /// Frees and evicts for a bounded number of steps. Returns whether the store is, or will get, within `target` bytes.
    pub fn shrink(&mut self, core: CoreId, target: u64) -> bool {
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
            if policy == EvictionPolicy::NoEviction || !store.evict_one(policy, samples, self.now) {
                return false;
            }
        }
        true
    }

    /// Evicts for another core, a little more than needed so that it does not ask again soon. Returns whether that helped.
    pub fn donate(&mut self, may_evict: bool) -> bool {
        self.usage.look();
        let (home, evicted) = (self.stores.home_core(), self.stores.home().stats.evicted);
        let fits = self.exceeded_budget(home).is_none();
        // Even if the node fits: the other core may have evicted what it added.
        if may_evict {
            let target = self.budget(home).saturating_sub((self.settings.maxmemory / 256).min(limits::ROOM_AHEAD));
            self.shrink(home, target);
        }
        fits || self.stores.home().stats.evicted > evicted
    }
}

/// See the module's description.
#[derive(Default)]
pub struct Evictor {
    is_due: bool,
    /// The cores to ask, and how many have yet to answer.
    requests: Vec<CoreId>,
    unanswered: usize,
    /// Whether an answer in this round was positive.
    was_helped: bool,
    /// Whether all answers in the last round were negative.
    was_denied: bool,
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
        let evicted = memory.stores.home().stats.evicted;
        self.make_room(memory, memory.stores.home_core());
        self.is_due = memory.stores.home().stats.evicted - evicted >= limits::EVICT_PER_COMMAND as u64;
    }

    /// Evicts from the store of `core` if the node is above its limit. Returns whether a write may run.
    pub fn make_room(&mut self, memory: &mut Memory<'_>, core: CoreId) -> bool {
        let Some(budget) = memory.exceeded_budget(core) else { return true };
        let (count, sum) = memory.evictable_except(core);
        let is_large = memory.stores.at(core).is_some_and(|store| store.used_bytes() as u64 * count >= sum);
        let has_room = memory.shrink(core, if is_large { budget } else { budget.max(memory.usage.of(core).keys) });
        if !(has_room && is_large) && self.unanswered == 0 && !self.was_denied {
            let (count, sum) = memory.evictable_except(memory.stores.home_core());
            let donors = memory.usage.of_others().filter(|(_, usage)| usage.evictable && usage.keys * count >= sum);
            self.requests = donors.map(|(core, _)| core).collect();
            (self.unanswered, self.was_helped) = (self.requests.len(), false);
        }
        has_room
    }

    /// Takes the cores that are to be asked to [`donate`](Memory::donate).
    pub fn take_requests(&mut self) -> Vec<CoreId> {
        std::mem::take(&mut self.requests)
    }

    /// Returns whether answers are outstanding.
    pub fn is_waiting(&self) -> bool {
        self.unanswered > 0
    }

    /// Records an answer. If `writes_wait` and the round has not freed enough, starts another.
    pub fn answered(&mut self, memory: &mut Memory<'_>, has_helped: bool, writes_wait: bool) {
        (self.unanswered, self.was_helped) = (self.unanswered - 1, self.was_helped || has_helped);
        if self.unanswered == 0 {
            self.was_denied = !self.was_helped;
            memory.usage.look();
            if self.was_helped && writes_wait {
                self.make_room(memory, memory.stores.home_core());
            }
        }
    }

    /// Allows asking cores again that had nothing to evict.
    pub fn forget_denial(&mut self) {
        self.was_denied = false;
    }
}

#[cfg(test)]
mod tests {
    use super::super::usage::{SharedState, Usage};
    use super::*;
    use crate::data::key::KeyHasher;
    use crate::data::store::StoreOptions;

    #[test]
    fn an_empty_core_asks_the_largest_and_stops_after_a_denial() {
        let shared = SharedState::default();
        for (core, keys) in [(1, 1 << 20), (2, 9 << 20)] {
            NodeUsage::new(&shared, CoreId(core), 3).show(Usage { keys, evictable: true, ..Usage::default() });
        }
        let settings =
            &Settings { maxmemory: 8 << 20, maxmemory_policy: EvictionPolicy::AllKeysLru, ..Settings::default() };
        let stores = &mut Stores::single(Store::new(StoreOptions { databases: 1, hasher: KeyHasher::new(1), seed: 1 }));
        let memory =
            &mut Memory { stores, usage: &mut NodeUsage::new(&shared, CoreId(0), 3), settings, clients: 0, now: 1 };
        let mut evictor = Evictor::default();
        assert!(!evictor.make_room(memory, CoreId(0)));
        for has_helped in [true, false] {
            assert_eq!((evictor.take_requests(), evictor.is_waiting()), (vec![CoreId(2)], true));
            evictor.answered(memory, has_helped, true);
        }
        assert!(!evictor.make_room(memory, CoreId(0)) && !evictor.is_waiting());
    }
}
