//! Chooses the blocked command to run next. The wait queues themselves are in the stores, and move with them.

use crate::base::ids::{CoreId, Db};
use crate::data::command::spec::{Spec, flag};
use crate::data::key::{Key, KeyHasher};
use crate::data::store::Stores;
use crate::data::waiter::Waiter;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A ready key whose next waiter needs shards that are not locked.
pub struct ParkedKey {
    key: Box<[u8]>,
    db: Db,
    position: u64,
}

impl ParkedKey {
    /// Makes the key ready again, now that all shards are locked.
    pub fn unpark(&self, stores: &mut Stores, hasher: KeyHasher) {
        let key = hasher.key(&self.key);
        stores.of(key.slot).unpark(self.db, &key, self.position);
    }
}

/// Ready keys that wait for shard locks.
#[derive(Default)]
pub struct Wakeups {
    parked: Vec<ParkedKey>,
    /// Counts commands that ran on several shards, to order their ready keys.
    commands: u64,
}

impl Wakeups {
    /// Orders the keys that the next command makes ready after those that are ready now.
    #[cold]
    pub fn begin_command(&mut self, stores: &mut Stores) {
        self.commands += 1;
        stores.iter_mut().for_each(|(_, store)| store.begin_moment(self.commands));
    }

    /// Returns the next waiter of a key from `position` on. Parks the key if that needs shards beyond those `held`.
    pub fn next_waiter(
        &mut self,
        stores: &mut Stores,
        held: &[CoreId],
        (db, key): (Db, &Key<'_>),
        position: &mut Position,
        now: u64,
    ) -> Option<Arc<Waiter>> {
        loop {
            let store = stores.of(key.slot);
            let exists = store.peek(db, key, now).is_some();
            let (found, waiter) = store
                .waiters_from(db, key, position.next, exists)
                .find(|waiter| !position.skips(waiter))
                .map(|waiter| (waiter.place, waiter.clone()))?;
            if waiter.cores.iter().any(|core| !held.contains(core)) {
                store.park(db, key, found);
                self.parked.push(ParkedKey { key: key.bytes.into(), db, position: found });
                return None;
            }
            position.next = found + 1;
            // Otherwise its cancellation has yet to reach this queue.
            if stores.at(waiter.cores[0]).is_some_and(|store| store.has_waiter(&waiter.id)) {
                return Some(waiter);
            }
        }
    }

    /// Returns whether keys are parked.
    pub fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    /// Takes the parked keys.
    pub fn take_parked(&mut self) -> Vec<ParkedKey> {
        std::mem::take(&mut self.parked)
    }
}

/// The progress of one pass over a key's queue.
#[derive(Default)]
pub struct Position {
    next: u64,
    /// The cohorts that have found nothing.
    exhausted: BTreeSet<Box<[u8]>>,
}

impl Position {
    /// Skips the remaining members of a cohort.
    pub fn skip(&mut self, cohort: Option<Box<[u8]>>) {
        self.exhausted.extend(cohort);
    }

    fn skips(&self, waiter: &Waiter) -> bool {
        waiter.cohort.as_ref().is_some_and(|cohort| self.exhausted.contains(cohort))
    }
}

/// Adds a command to the queues of its keys.
pub fn enqueue(stores: &mut Stores, waiter: Waiter) {
    let (waiter, owners) = (Arc::new(waiter), stores.owners().clone());
    for core in &waiter.cores {
        stores
            .at(*core)
            .expect("a command blocks where it ran")
            .add_waiter(&waiter, |key| owners.of(key.slot) == *core);
    }
}

/// Removes a command from the queues of its keys.
pub fn dequeue(stores: &mut Stores, waiter: &Waiter) {
    for core in &waiter.cores {
        stores.at(*core).expect("a waiter is woken with its shards").remove_waiter(&waiter.id);
    }
}

/// Takes the key of the shards `held` that has been ready for longest.
pub fn take_ready(stores: &mut Stores, held: &[CoreId]) -> Option<(Db, Box<[u8]>)> {
    loop {
        let (_, core) = held.iter().filter_map(|core| Some((stores.at(*core)?.first_ready()?, *core))).min()?;
        if let Some(ready) = stores.at(core)?.take_ready() {
            return Some(ready);
        }
    }
}

/// Returns whether a command writes a key in `stores` on which a multi-core command is blocked. It then needs all shards.
pub fn wakes_multi_core(stores: &mut Stores, hasher: KeyHasher, db: Db, spec: &Spec, args: &[&[u8]]) -> bool {
    let is_awaited = |key: Key<'_>| match spec.name() {
        _ if !stores.holds(key.slot) => false,
        "move" | "copy" => stores.of(key.slot).has_multi_core_waiter_anywhere(&key),
        _ => stores.of(key.slot).has_multi_core_waiter(db, &key),
    };
    spec.is(flag::WRITE) && spec.keys_in(args).into_iter().map(|bytes| hasher.key(bytes)).any(is_awaited)
}
