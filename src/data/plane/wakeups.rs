//! Chooses the blocked command to run next. The wait queues themselves are in the stores, and move with them.
//!
//! A *waiter* is a blocked command. A key is *ready* after a change that may unblock its waiters. A ready key is *parked* while
//! the shards that its next waiter needs are being locked.

use coreslot_base::ids::{CoreId, Db};
use coreslot_command::spec::{Spec, flag};
use coreslot_storage::key::{Key, KeyHasher};
use coreslot_storage::store::Stores;
use coreslot_storage::waiter::{Waiter, WaiterModes};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A ready key whose next waiter needs shards that are not locked.
pub struct ParkedKey {
    key: Box<[u8]>,
    db: Db,
    position: u64,
}

impl ParkedKey {
    /// Makes the key ready again. Called once all shards are locked.
    pub fn unpark(&self, stores: &mut Stores, hasher: KeyHasher) {
        let key = hasher.key(&self.key);
        stores.of(key.slot).unpark(self.db, &key, self.position);
    }
}

/// Ready keys that wait for shard locks.
#[derive(Default)]
pub struct Wakeups {
    parked: Vec<ParkedKey>,
    /// A sequence number for commands that run on several shards. It orders the ready keys of different stores.
    commands: u64,
    /// Waiters with a queue position below this value blocked before the node last became a replica.
    demoted_at: u64,
}

impl Wakeups {
    /// Records that the node has become a replica. `place` is the queue position that the next waiter will get.
    pub fn mark_demotion(&mut self, place: u64) {
        self.demoted_at = place;
    }

    /// Returns whether a command blocked before the node last became a replica.
    pub fn predates_demotion(&self, waiter: &Waiter) -> bool {
        waiter.place < self.demoted_at
    }

    /// Marks the start of a command. Keys that it makes ready will be served after the keys that are already ready.
    #[cold]
    pub fn begin_command(&mut self, stores: &mut Stores) {
        self.commands += 1;
        stores.iter_mut().for_each(|(_, store)| store.begin_moment(self.commands));
    }

    /// Returns the key's next waiter, starting at `position`. Parks the key instead if the waiter needs shards that are
    /// not `held`.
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
            // A waiter is registered in every shard that it needs, and a cancellation removes it from the first of them before
            // the others. If it is missing there, skip it: the cancellation has not reached this queue yet.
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
    /// The cohorts to skip for the rest of this pass. A *cohort* is a group of waiters that wait for the same condition, so once
    /// one of them has found no data, the others would find none either.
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
    enqueue_in(WaiterModes::default(), stores, waiter);
}

/// Like [`enqueue`], for a client with these modes.
pub(crate) fn enqueue_in(modes: WaiterModes, stores: &mut Stores, waiter: Waiter) {
    let (waiter, owners) = (Arc::new(waiter), stores.owners().clone());
    for core in &waiter.cores {
        stores
            .at(*core)
            .expect("a command holds its shards when it blocks")
            .add_waiter_in(modes, &waiter, |key| owners.of(key.slot) == *core);
    }
}

/// Removes a command from the queues of its keys.
pub fn dequeue(stores: &mut Stores, waiter: &Waiter) {
    for core in &waiter.cores {
        stores.at(*core).expect("a waiter's shards are held when it is woken").remove_waiter(&waiter.id);
    }
}

/// Takes the key that became ready first among the `held` shards.
pub fn take_ready(stores: &mut Stores, held: &[CoreId]) -> Option<(Db, Box<[u8]>)> {
    loop {
        let (_, core) = held.iter().filter_map(|core| Some((stores.at(*core)?.first_ready()?, *core))).min()?;
        if let Some(ready) = stores.at(core)?.take_ready() {
            return Some(ready);
        }
    }
}

/// Returns whether a command writes to a key in `stores` that has a waiter needing several shards.
#[deprecated = "the plane locks only the shards that those waiters need"]
pub fn wakes_multi_core(stores: &mut Stores, hasher: KeyHasher, db: Db, spec: &Spec, args: &[&[u8]]) -> bool {
    cores_to_wake(stores, hasher, db, spec, args) != 0
}

/// Returns a bit set of the shards that a command must lock because of multi-core waiters on its keys in `stores`. It may have bits
/// beyond the last core.
///
/// **Invariant:** with these shards, no waiter that the command wakes has to be parked. A waiter that moves an element can wake
/// others in turn, so it needs all shards.
pub(crate) fn cores_to_wake(stores: &mut Stores, hasher: KeyHasher, db: Db, spec: &Spec, args: &[&[u8]]) -> u128 {
    if !spec.is(flag::WRITE) {
        return 0;
    }
    let needed = |key: Key<'_>| {
        if !stores.holds(key.slot) {
            return 0;
        }
        let store = stores.of(key.slot);
        let changes_database = matches!(spec.name(), "move" | "copy");
        if !store.has_multi_core_waiters() {
            0
        } else if changes_database && store.has_multi_core_waiter_anywhere(&key) || store.has_moving_waiter(db, &key) {
            u128::MAX
        } else if store.has_multi_core_waiter(db, &key) {
            store.cores_of_waiters()
        } else {
            0
        }
    };
    spec.keys_in(args).into_iter().map(|bytes| hasher.key(bytes)).map(needed).fold(0, |all, cores| all | cores)
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::ids::{ClientRef, ClientSlot, DbContext};
    use coreslot_command::spec;
    use coreslot_resp::Proto;
    use coreslot_slot::Slot;
    use coreslot_slot::owner::OwnerMap;
    use coreslot_storage::store::{Deadline, Store, StoreOptions};
    use coreslot_storage::waiter::{Grant, WaiterId};

    const BOTH: &[CoreId] = &[CoreId(0), CoreId(1)];
    /// One key per core.
    const KEYS: [&[u8]; 2] = [b"b", b"a"];

    fn waiter(place: u64, keys: &[&[u8]]) -> Waiter {
        let slots: Vec<Slot> = keys.iter().map(|key| Slot::of_key(key)).collect();
        let client = ClientRef { index: ClientSlot(place as u32), generation: 1 };
        Waiter {
            id: WaiterId { home: CoreId(0), client, number: 0 },
            place,
            command: 0,
            db: Db(0),
            proto: Proto::Resp2,
            args: Vec::new(),
            keys: keys.iter().map(|key| Box::from(*key)).collect(),
            cores: OwnerMap::even(2).of_all(&slots),
            slots,
            on_deletion: false,
            is_timed: false,
            cohort: None,
            grant: Grant { user: 0, users_number: 0, db: DbContext::default() },
        }
    }

    struct Shards {
        stores: Stores,
        wakeups: Wakeups,
        hasher: KeyHasher,
    }

    impl Shards {
        fn with(waiters: impl IntoIterator<Item = Waiter>) -> Shards {
            let (hasher, owners) = (KeyHasher::new(1), OwnerMap::even(2));
            assert_eq!(KEYS.map(|key| owners.of(Slot::of_key(key))), BOTH);
            let store = || Store::new(StoreOptions { databases: 2, hasher, seed: 1 });
            let mut stores = Stores::new(CoreId(0), owners, 2, store());
            stores.put(CoreId(1), Box::new(store()));
            waiters.into_iter().for_each(|waiter| enqueue(&mut stores, waiter));
            Shards { stores, wakeups: Wakeups::default(), hasher }
        }

        fn write(&mut self, key: &[u8]) {
            let key = self.hasher.key(key);
            self.wakeups.begin_command(&mut self.stores);
            self.stores.of(key.slot).set_string(Db(0), &key, b"", Deadline::Clear, 1);
            self.stores.of(key.slot).mark_ready(Db(0), &key);
        }

        /// Returns the queue positions of the waiters that run. Members of a cohort block again.
        fn serve(&mut self, held: &[CoreId]) -> Vec<u64> {
            let mut woken = Vec::new();
            while let Some((db, key)) = take_ready(&mut self.stores, held) {
                let (key, mut position) = (self.hasher.key(&key), Position::default());
                while let Some(waiter) = self.wakeups.next_waiter(&mut self.stores, held, (db, &key), &mut position, 1)
                {
                    woken.push(waiter.place);
                    match waiter.cohort.clone() {
                        None => dequeue(&mut self.stores, &waiter),
                        cohort => position.skip(cohort),
                    }
                }
            }
            woken
        }
    }

    #[test]
    fn keys_are_served_in_write_order_and_waiters_in_arrival_order() {
        let mut shards = Shards::with([waiter(1, &KEYS[..1]), waiter(2, &KEYS), waiter(3, &KEYS[1..])]);
        shards.write(KEYS[1]);
        shards.write(KEYS[0]);
        assert_eq!(shards.serve(BOTH), [2, 3, 1]);
    }

    #[test]
    fn a_waiter_that_needs_another_shard_is_not_overtaken() {
        let mut shards = Shards::with([waiter(1, &KEYS[..1]), waiter(2, &KEYS), waiter(3, &KEYS[..1])]);
        shards.write(KEYS[0]);
        assert_eq!(shards.serve(&BOTH[..1]), [1]);
        shards.write(KEYS[0]);
        assert!(shards.serve(BOTH).is_empty() && shards.wakeups.has_parked());
        shards.wakeups.take_parked().iter().for_each(|key| key.unpark(&mut shards.stores, shards.hasher));
        assert_eq!(shards.serve(BOTH), [2, 3]);
    }

    #[test]
    fn a_waiter_cancelled_on_its_first_shard_is_skipped_on_the_others() {
        let mut shards = Shards::with([waiter(1, &KEYS), waiter(2, &KEYS)]);
        shards.stores.home_mut().remove_waiter(&waiter(1, &KEYS).id);
        shards.write(KEYS[1]);
        assert_eq!(shards.serve(BOTH), [2]);
    }

    #[test]
    fn a_cohort_that_finds_nothing_runs_once_per_write() {
        let member = |(place, group): (u64, u8)| Waiter { cohort: Some([group].into()), ..waiter(place, &KEYS[..1]) };
        let mut shards = Shards::with((1..).zip(*b"xxyx").map(member));
        for _ in 0..2 {
            shards.write(KEYS[0]);
            assert_eq!(shards.serve(BOTH), [1, 3]);
        }
    }

    #[test]
    fn a_write_needs_the_shards_of_the_waiters_that_it_can_reach() {
        let mover = Waiter { keys: vec![Box::from(&b"f"[..])], ..waiter(3, &[b"f", b"b"]) };
        let Shards { mut stores, hasher, .. } = Shards::with([waiter(1, &KEYS), waiter(2, &[b"c"]), mover]);
        let needed = |stores: &mut Stores, db, line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            cores_to_wake(stores, hasher, Db(db), spec::lookup(&args).unwrap(), &args)
        };
        for (db, line, expected) in [
            (0, "LPUSH a x", 0b11),
            (0, "LLEN a", 0),
            (0, "LPUSH c x", 0),
            (1, "LPUSH a x", 0),
            (1, "MOVE a 0", u128::MAX),
            (0, "LPUSH f x", u128::MAX),
        ] {
            assert_eq!(needed(&mut stores, db, line), expected, "{line} in database {db}");
        }
        dequeue(&mut stores, &waiter(1, &KEYS));
        assert_eq!([needed(&mut stores, 0, "LPUSH a x"), stores.at(CoreId(1)).unwrap().cores_of_waiters()], [0; 2]);
    }
}
