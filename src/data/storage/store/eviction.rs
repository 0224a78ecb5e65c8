//! Chooses keys to evict (*victims*) by sampling, as Redis does. A pool keeps the *coldest* keys of recent samples: the keys that
//! the eviction policy would evict first.
//!
//! A [`Rank`] makes the victims of different stores comparable, so that the cores together evict roughly the same keys as a
//! single store would.

use super::Store;
use super::cells::arena::offset;
use super::change::Removal;
use super::table::ENTRIES_PER_LINE;
use arrayvec::ArrayVec;
use coreslot_base::ids::Db;
use coreslot_base::prefetch::prefetch;
use coreslot_contract::settings::EvictionPolicy;
use coreslot_slot::{Slot, hash_tag};

/// The maximum number of candidates in the pool. Source: Redis's `EVPOOL_SIZE`.
const POOL_SIZE: usize = 16;

/// The maximum number of entries sampled in one draw (one call of `draw_many`).
const DRAW_SIZE: usize = 5;
/// After a key with a hash tag is drawn, this many draws pick each key independently, instead of taking keys that are adjacent in
/// a hash table. Keys that share a tag are in the same table and tend to be equally warm, so they make poor samples.
const INDEPENDENT_DRAWS_AFTER_TAG: u8 = 16;

/// The fixed-point value of `Rank::turnover` that represents evicting 100% of a store's keys.
const FULL_TURNOVER: u64 = 1 << 32;

/// How cold a store's victims are. The lowest rank is evicted first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    /// The value by which the policy orders keys: the last access time, the expiry time or the LFU counter. It is 0 for random
    /// eviction.
    pub warmth: u64,
    /// The fraction of its keys that the store has evicted, in fixed point. It breaks ties, so that stores with equally cold keys
    /// all evict the same fraction.
    pub turnover: u64,
}

impl Rank {
    /// Returns whether this rank is below `other` by more than sampling noise. Under uniform load, no store ranks clearly below
    /// another, so each core evicts its own keys instead of asking another core to evict.
    pub fn is_clearly_below(self, other: Rank, policy: EvictionPolicy, now: u64) -> bool {
        let is_lfu = matches!(policy, EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu);
        let noise = if is_lfu { 0 } else { now.abs_diff(self.warmth.min(other.warmth)) / 8 };
        if self.warmth.abs_diff(other.warmth) > noise {
            self.warmth < other.warmth
        } else {
            other.turnover.saturating_sub(self.turnover) > FULL_TURNOVER / 64
        }
    }
}

/// The key that a store would evict next. Valid until the store changes.
pub struct Victim {
    /// The key's rank, for comparison with the victims of other stores.
    pub rank: Rank,
    db: Db,
    handle: u32,
}

/// The coldest keys sampled so far, sorted with the coldest last.
#[derive(Default)]
pub struct Pool {
    policy: EvictionPolicy,
    candidates: Vec<Candidate>,
    /// The database that the next random victim comes from.
    next: Db,
    turnover: u64,
    independent_draws: u8,
}

/// A sampled key in the pool. It may have been deleted, moved or accessed since it was sampled.
#[derive(Clone, Copy, PartialEq)]
struct Candidate {
    warmth: u64,
    db: Db,
    slot: Slot,
    hash: u64,
}

impl Store {
    /// Samples `samples` keys in each database, and evicts one key according to `policy`. Returns false if no key is eligible.
    pub fn evict_one(&mut self, policy: EvictionPolicy, samples: usize, now: u64) -> bool {
        self.next_victim(policy, samples, now).map(|victim| self.evict(victim)).is_some()
    }

    /// Chooses the next key to evict, without deleting it.
    pub fn next_victim(&mut self, policy: EvictionPolicy, samples: usize, now: u64) -> Option<Victim> {
        use EvictionPolicy::*;
        if std::mem::replace(&mut self.pool.policy, policy) != policy {
            self.pool.candidates.clear();
        }
        let (db, handle) = match policy {
            _ if !self.may_remove_any(Removal::Evicted) => return None,
            NoEviction => return None,
            AllKeysRandom | VolatileRandom => self.random_victim(policy == VolatileRandom)?,
            _ => self.sampled_victim(samples.max(1), now)?,
        };
        let warmth = self.pool.candidates.last().map_or(0, |candidate| candidate.warmth);
        Some(Victim { rank: Rank { warmth, turnover: self.pool.turnover }, db, handle })
    }

    /// Deletes the victim that was just chosen.
    pub fn evict(&mut self, Victim { db, handle, .. }: Victim) {
        let is_volatile = needs_ttl(self.pool.policy);
        let eligible =
            self.databases.iter().map(|database| if is_volatile { database.volatile.len() } else { database.len() });
        self.pool.turnover = self.pool.turnover.saturating_add(FULL_TURNOVER / eligible.sum::<usize>().max(16) as u64);
        self.pool.candidates.pop();
        let was_deleted = self.remove_entry(db, handle, Removal::Evicted);
        debug_assert!(was_deleted);
    }

    /// Returns the rank of the pool's median candidate, or `None` if no key can be evicted. A store with an empty pool ranks
    /// lowest. Other cores then ask it to evict, which fills its pool.
    pub fn eviction_rank(&self, policy: EvictionPolicy) -> Option<Rank> {
        let Pool { candidates, turnover, .. } = &self.pool;
        let median = candidates.get(candidates.len() / 2).filter(|_| self.pool.policy == policy);
        self.has_victims(policy).then(|| Rank { warmth: median.map_or(0, |it| it.warmth), turnover: *turnover })
    }

    /// Raises this store's turnover to at least `other.turnover` minus 12.5 percentage points. Without this limit, a store that
    /// has evicted little (for example, because it was empty) would perform all evictions of equally cold keys until it caught
    /// up.
    pub fn limit_eviction_debt(&mut self, other: Rank) {
        self.pool.turnover = self.pool.turnover.max(other.turnover.saturating_sub(FULL_TURNOVER / 8));
    }

    /// Returns whether `policy` has a key to evict. May return a false positive.
    pub fn has_victims(&self, policy: EvictionPolicy) -> bool {
        self.may_remove_any(Removal::Evicted)
            && self.databases.iter().any(|database| match needs_ttl(policy) {
                true => !database.volatile.is_empty(),
                false => policy != EvictionPolicy::NoEviction && database.len() > 0,
            })
            && Db::all(self.databases.len()).any(|db| !self.is_empty(db))
    }

    /// Returns a random key from the next database that has one.
    fn random_victim(&mut self, volatile: bool) -> Option<(Db, u32)> {
        for _ in 0..self.databases.len() {
            let db = self.pool.next;
            self.pool.next = db.next_in_turn(self.databases.len());
            if let Some(handle) = self.draw(db, volatile) {
                return Some((db, handle));
            }
        }
        None
    }

    /// Adds samples to the pool, and returns its coldest candidate that is still valid. Drops colder ones that are out of date.
    fn sampled_victim(&mut self, samples: usize, now: u64) -> Option<(Db, u32)> {
        // Try twice: if all candidates were out of date, the second attempt fills the emptied pool with fresh samples.
        for _ in 0..2 {
            Db::all(self.databases.len()).for_each(|db| self.sample(db, samples, now));
            while let Some(&Candidate { warmth, db, slot, hash }) = self.pool.candidates.last() {
                let table = self.databases[db.index()]
                    .table(slot.index(), hash)
                    .filter(|_| self.may_remove(slot, Removal::Evicted));
                let is_as_cold = |handle| self.warmth(handle, now).is_some_and(|current| current <= warmth);
                if let Some((_, handle)) = table.and_then(|table| table.find(self.arena.memory(), hash, is_as_cold)) {
                    return Some((db, handle));
                }
                self.pool.candidates.pop();
            }
        }
        None
    }

    /// Samples random keys of a database, and adds them to the pool if they are cold enough.
    fn sample(&mut self, db: Db, samples: usize, now: u64) {
        for first in (0..if self.databases[db.index()].len() == 0 { 0 } else { samples }).step_by(DRAW_SIZE) {
            for handle in self.draw_many(db, DRAW_SIZE.min(samples - first)) {
                if let Some(warmth) = self.warmth(handle, now).filter(|warmth| self.pool.accepts(*warmth)) {
                    let key = self.hasher.key(self.key_of(self.handle(handle)));
                    self.pool.insert(Candidate { warmth, db, slot: key.slot, hash: key.hash });
                }
            }
        }
    }

    /// Returns up to `count` sampled entries, and prefetches them. Takes adjacent entries where possible, because that is much
    /// cheaper than drawing each one independently.
    fn draw_many(&mut self, db: Db, count: usize) -> ArrayVec<u32, DRAW_SIZE> {
        let (is_volatile, mut handles) = (needs_ttl(self.pool.policy), ArrayVec::new());
        if is_volatile || self.observers.hidden.is_some() || self.pool.independent_draws > 0 {
            handles.extend((0..count).map_while(|_| self.draw(db, is_volatile)));
        } else {
            self.databases[db.index()]
                .sample_adjacent(self.arena.memory(), &mut self.random, count, |it| handles.push(it));
        }
        handles.iter().for_each(|handle| prefetch(&self.arena.memory()[offset(*handle)]));
        let has_tag = handles
            .first()
            .map(|first| self.key_of(self.handle(*first)))
            .is_some_and(|key| hash_tag(key).len() < key.len());
        self.pool.independent_draws =
            if has_tag { INDEPENDENT_DRAWS_AFTER_TAG } else { self.pool.independent_draws.saturating_sub(1) };
        handles
    }

    /// Returns an entry's [`Rank::warmth`], or `None` if the pool's policy does not allow evicting the entry.
    fn warmth(&self, handle: u32, now: u64) -> Option<u64> {
        let handle = self.handle(handle);
        match self.pool.policy {
            policy if needs_ttl(policy) && self.deadline(handle).is_none() => None,
            EvictionPolicy::VolatileTtl => self.deadline(handle),
            EvictionPolicy::AllKeysLfu | EvictionPolicy::VolatileLfu => Some(self.frequency(handle, now).into()),
            _ => Some((now / 1000).saturating_sub(self.idle_seconds(handle, now)) * 1000),
        }
    }

    /// Returns a random entry, excluding slots that were flushed or are hidden during an atomic slot import. With `volatile`,
    /// only entries with a TTL are drawn.
    fn draw(&mut self, db: Db, volatile: bool) -> Option<u32> {
        if !volatile {
            return self.random_visible(db);
        }
        // Try several times, because the expiry index may still list entries of flushed slots.
        (0..ENTRIES_PER_LINE).find_map(|_| {
            let list = &self.databases[db.index()].volatile;
            let handle = list.get(self.random.index(list.len()))?;
            self.place_of(db, handle).filter(|(at, _)| self.may_remove(at.slot, Removal::Evicted)).map(|_| handle)
        })
    }
}

impl Pool {
    fn accepts(&self, warmth: u64) -> bool {
        self.candidates.len() < POOL_SIZE || warmth < self.candidates[0].warmth
    }

    fn insert(&mut self, candidate: Candidate) {
        if !self.candidates.contains(&candidate) {
            self.candidates.insert(self.candidates.partition_point(|other| other.warmth > candidate.warmth), candidate);
            self.candidates.drain(..self.candidates.len().saturating_sub(POOL_SIZE));
        }
    }
}

/// Returns whether a policy evicts only keys with a TTL.
fn needs_ttl(policy: EvictionPolicy) -> bool {
    use EvictionPolicy::*;
    matches!(policy, VolatileLru | VolatileLrm | VolatileLfu | VolatileRandom | VolatileTtl)
}

#[cfg(test)]
mod tests {
    use super::super::model_tests::store;
    use super::super::{AccessClock, Deadline, Uses};
    use super::*;

    #[test]
    fn samples_are_uniform_across_small_and_divided_slots() {
        let (mut store, hasher) = store(1);
        for number in 0..12_000 {
            let key = format!("{}{number}", if number < 2000 { "" } else { "{a}" });
            store.set_string(Db(0), &hasher.key(key.as_bytes()), b"", Deadline::Clear, 0);
        }
        let mut drawn = Vec::new();
        for _ in 0..60_000 {
            store.databases[0]
                .sample_adjacent(store.arena.memory(), &mut store.random, DRAW_SIZE, |handle| drawn.push(handle));
        }
        let tagged = drawn.iter().filter(|handle| store.key_of(store.handle(**handle))[0] == b'{').count();
        assert!(tagged.abs_diff(250_000) < 3000, "{tagged}");
        drawn.sort_unstable();
        drawn.dedup();
        assert_eq!(drawn.len(), 12_000);
    }

    #[test]
    fn hot_hash_tags_survive_while_cold_ones_remain() {
        let (mut store, hasher) = store(1);
        for number in 0..20_000 {
            let (key, time) = (format!("{{{}}}{number}", number % 400), if number % 10 < 7 { 9000 } else { 0 });
            store.set_string(Db(0), &hasher.key(key.as_bytes()), b"", Deadline::Clear, time);
        }
        (0..2000).for_each(|_| assert!(store.evict_one(EvictionPolicy::AllKeysLru, 5, 9000)));
        let mut hot = 0;
        store.keys(Db(0), 0, |key, _| hot += usize::from(key.last() < Some(&b'7')));
        assert!(hot > 13_970, "{hot} of 14000");
    }

    #[test]
    fn lru_evicts_oldest_keys() {
        let (mut store, hasher) = store(1);
        for number in 0..1000_u64 {
            store.set_string(Db(0), &hasher.key(format!("{number}").as_bytes()), b"", Deadline::Clear, number * 1000);
        }
        (0..500).for_each(|_| assert!(store.evict_one(EvictionPolicy::AllKeysLru, 5, 1_000_000)));
        let mut recent = 0;
        store.keys(Db(0), 0, |key, _| {
            recent += usize::from(std::str::from_utf8(key).unwrap().parse::<u64>().unwrap() >= 500)
        });
        assert!(recent > 400, "{recent} of the 500 remaining keys were recently used");
    }

    #[test]
    fn lfu_and_ttl_eviction_order() {
        let (mut store, hasher) = store(1);
        store.clock = AccessClock { uses: Uses::Counted, ..Default::default() };
        for number in 0..64 {
            let key = format!("{number}").into_bytes();
            let handle = store.set_string(Db(0), &hasher.key(&key), b"", Deadline::At(1000 + number), 0);
            store.set_frequency(handle, if number < 32 { 200 } else { 1 }, 0);
        }
        (0..32).for_each(|_| assert!(store.evict_one(EvictionPolicy::AllKeysLfu, 30, 0)));
        store.keys(Db(0), 0, |_, handle| assert_eq!(store.frequency(handle, 0), 200));
        assert!(store.evict_one(EvictionPolicy::VolatileTtl, 300, 0));
        assert!(store.peek(Db(0), &hasher.key(b"0"), 0).is_none());
    }

    #[test]
    fn volatile_policies_keep_persistent_keys() {
        use EvictionPolicy::*;
        for policy in [VolatileLru, VolatileLfu, VolatileRandom, VolatileTtl] {
            let (mut store, hasher) = store(2);
            store.policy.record_removed = true;
            store.set_string(Db(0), &hasher.key(b"stays"), b"", Deadline::Clear, 0);
            store.set_string(Db(1), &hasher.key(b"goes"), b"", Deadline::At(9), 0);
            assert!(store.evict_one(policy, 5, 0));
            assert!(!store.evict_one(policy, 5, 0));
            assert_eq!((store.len(Db(0)), store.len(Db(1)), store.stats.evicted), (1, 0, 1));
            assert!(store.take_removed()[0].evicted);
        }
        let (mut store, hasher) = store(2);
        store.set_string(Db(1), &hasher.key(b"k"), b"", Deadline::Clear, 0);
        assert!(!store.evict_one(NoEviction, 5, 0));
        assert!(store.evict_one(AllKeysRandom, 5, 0) && !store.evict_one(AllKeysRandom, 5, 0));
    }
}
