//! The stores that a core can access: its own, and those of the shards that it has locked.

use super::{Removed, Store};
use crate::key::Key;
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::long_arguments::LongArguments;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;

/// The stores that a core holds. Locking a shard moves its store into this set, so that a multi-shard command runs on one core.
pub struct Stores {
    home: CoreId,
    owners: OwnerMap,
    /// The stores, indexed by the owning core. `None` for a store that this core does not hold.
    held: Vec<Option<Box<Store>>>,
    /// The number of stores held that belong to other cores.
    locked: usize,
    /// Whether this core's own store is in a [`Withdrawn`].
    is_home_withdrawn: bool,
    /// The long arguments of the running commands, whose buffers can become values.
    #[doc(hidden)]
    pub arguments: LongArguments,
}

/// The stores of a suspended script or transaction. They are inaccessible until [`Stores::restore`] takes them back.
#[derive(Default)]
#[must_use = "dropping it drops the data"]
pub struct Withdrawn(Vec<(CoreId, Box<Store>)>);

impl Withdrawn {
    /// Returns the cores that own the stores.
    pub fn cores(&self) -> Vec<CoreId> {
        self.0.iter().map(|(core, _)| *core).collect()
    }
}

impl Stores {
    /// Creates the set for core `home`, holding only that core's own store. `cores` is the number of data cores.
    pub fn new(home: CoreId, owners: OwnerMap, cores: usize, store: Store) -> Stores {
        let mut held: Vec<_> = (0..cores).map(|_| None).collect();
        held[home.index()] = Some(Box::new(store));
        Stores { home, owners, held, locked: 0, is_home_withdrawn: false, arguments: LongArguments::default() }
    }

    /// Creates the set for a single-core process.
    pub fn single(store: Store) -> Stores {
        Stores::new(CoreId(0), OwnerMap::even(1), 1, store)
    }

    /// Returns the core that holds these stores.
    pub fn home_core(&self) -> CoreId {
        self.home
    }

    /// Returns which core owns which slot.
    pub fn owners(&self) -> &OwnerMap {
        &self.owners
    }

    /// Replaces the slot ownership map, which may add cores.
    pub fn set_owners(&mut self, owners: OwnerMap) {
        self.held.resize_with(owners.cores().count(), || None);
        self.owners = owners;
    }

    /// The store that holds `slot`.
    ///
    /// # Panics
    /// If this core does not hold the store: the command was misrouted, or another core has locked the shard.
    #[inline(always)]
    pub fn of(&mut self, slot: Slot) -> &mut Store {
        let core = if self.locked == 0 { self.home } else { self.owners.of(slot) };
        self.at(core).expect(MUST_BE_HELD)
    }

    /// Like `of`, but returns a shared reference.
    pub fn see(&self, slot: Slot) -> &Store {
        let core = if self.locked == 0 { self.home } else { self.owners.of(slot) };
        self.held[core.index()].as_deref().expect(MUST_BE_HELD)
    }

    /// Returns whether this core holds the store for `slot`.
    pub fn holds(&self, slot: Slot) -> bool {
        self.held[self.owners.of(slot).index()].is_some()
    }

    /// Prefetches the entries of `keys`, whose stores this core must hold.
    pub fn prefetch(&self, db: Db, keys: &[Key<'_>]) {
        if self.locked == 0 {
            return self.home().prefetch(keys.iter().map(|key| (db, *key)));
        }
        self.prefetch_present(db, keys.iter().copied());
    }

    /// Prefetches the entries of `keys`, skipping any key whose store this core does not hold.
    #[doc(hidden)]
    pub fn prefetch_present<'k>(&self, db: Db, keys: impl Iterator<Item = Key<'k>>) {
        Store::prefetch_across(
            db,
            keys.filter_map(|key| Some((self.held[self.owners.of(key.slot).index()].as_deref()?, key))),
        );
    }

    /// The store of this core; panics like [`of`](Stores::of).
    #[inline(always)]
    pub fn home(&self) -> &Store {
        self.held[self.home.index()].as_deref().expect(MUST_BE_HELD)
    }

    /// Like `home`, but returns a mutable reference.
    #[inline(always)]
    pub fn home_mut(&mut self) -> &mut Store {
        self.at(self.home).expect(MUST_BE_HELD)
    }

    /// Returns the store owned by `core`, if this core holds it.
    #[inline(always)]
    pub fn at(&mut self, core: CoreId) -> Option<&mut Store> {
        self.held[core.index()].as_deref_mut()
    }

    /// Returns the indexes at which a store may be held.
    #[inline(always)]
    fn range(&self) -> std::ops::Range<usize> {
        if self.locked == 0 { self.home.index()..self.home.index() + 1 } else { 0..self.held.len() }
    }

    /// Iterates over the held stores, in order of their owners' core IDs.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (CoreId, &mut Store)> {
        let range = self.range();
        let stores = range.clone().zip(&mut self.held[range]);
        stores.filter_map(|(core, store)| Some((CoreId(core as u8), store.as_deref_mut()?)))
    }

    /// Removes the store owned by `core`, to grant a lock on this core's shard or to unlock another core's shard. Returns `None`
    /// if the store is not held.
    pub fn take(&mut self, core: CoreId) -> Option<Box<Store>> {
        let store = self.held[core.index()].take()?;
        self.locked -= usize::from(core != self.home);
        Some(store)
    }

    /// Adds the store owned by `core`. Called when this core's own store returns after an unlock, or when another core grants a
    /// shard lock.
    pub fn put(&mut self, core: CoreId, store: Box<Store>) {
        let before = self.held[core.index()].replace(store);
        debug_assert!(before.is_none(), "each core has one store");
        self.locked += usize::from(core != self.home);
    }

    /// Moves the stores owned by `cores` into `withdrawn`, skipping any that this core does not hold.
    pub fn withdraw(&mut self, cores: impl IntoIterator<Item = CoreId>, withdrawn: &mut Withdrawn) {
        for core in cores {
            let Some(store) = self.take(core) else { continue };
            self.is_home_withdrawn |= core == self.home;
            withdrawn.0.push((core, store));
        }
    }

    /// Takes back the stores in `withdrawn`. Returns whether there were any.
    #[inline]
    pub fn restore(&mut self, withdrawn: &mut Withdrawn) -> bool {
        let has_stores = !withdrawn.0.is_empty();
        while let Some((core, store)) = withdrawn.0.pop() {
            self.is_home_withdrawn &= core != self.home;
            self.put(core, store);
        }
        has_stores
    }

    /// Returns whether this core's own store is withdrawn.
    pub fn is_home_withdrawn(&self) -> bool {
        self.is_home_withdrawn
    }

    /// Returns whether this core holds any other core's store.
    #[inline(always)]
    pub fn has_lent(&self) -> bool {
        self.locked > 0
    }

    /// Returns whether any held store has pending expiries, evictions or tracking invalidations.
    #[inline(always)]
    pub fn has_pending_events(&self) -> bool {
        if self.locked == 0 {
            return self.held[self.home.index()].as_ref().is_some_and(|store| store.has_pending_events());
        }
        self.held[self.range()].iter().flatten().any(|store| store.has_pending_events())
    }

    #[doc(hidden)]
    #[deprecated = "renamed to has_pending_events"]
    pub fn has_news(&self) -> bool {
        self.has_pending_events()
    }

    /// Returns whether any held store is set not to delete its expired keys, as on a replica.
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.held[self.range()].iter().flatten().any(|store| store.policy.keep_expired)
    }

    /// Returns whether the held stores treat expired keys as live.
    #[cold]
    #[doc(hidden)]
    pub fn ignores_expiry(&self) -> bool {
        self.held[self.range()].iter().flatten().any(|store| store.policy.ignore_expiry)
    }

    /// Returns whether any held store has pending tracking invalidations.
    #[inline(always)]
    pub fn has_changes(&self) -> bool {
        if self.locked == 0 {
            return self.held[self.home.index()].as_ref().is_some_and(|store| store.has_changes());
        }
        self.held[self.range()].iter().flatten().any(|store| store.has_changes())
    }

    /// Returns the keys that expired or were evicted since the last call.
    pub fn take_removed(&mut self) -> Vec<Removed> {
        self.iter_mut().flat_map(|(_, store)| store.take_removed()).collect()
    }
}

const MUST_BE_HELD: &str = "this core holds the requested store";

#[cfg(test)]
mod tests {
    use super::super::model_tests::store;
    use super::*;

    #[test]
    fn locked_shard_is_accessible_until_released() {
        let owners = OwnerMap::even(2);
        let (mut first, _) = store(1);
        first.stats.hits = 1;
        let (mut second, _) = store(1);
        second.stats.hits = 2;
        let mut stores = Stores::new(CoreId(0), owners, 2, first);
        let (low, high) = (Slot::new(0).unwrap(), Slot::new(16383).unwrap());
        assert_eq!(stores.of(low).stats.hits, 1);
        stores.put(CoreId(1), Box::new(second));
        assert_eq!((stores.of(low).stats.hits, stores.of(high).stats.hits), (1, 2));
        assert_eq!(stores.iter_mut().count(), 2);
        assert_eq!(stores.take(CoreId(1)).unwrap().stats.hits, 2);
        assert!(stores.take(CoreId(1)).is_none());
        assert_eq!(stores.home().stats.hits, 1);
    }
}
