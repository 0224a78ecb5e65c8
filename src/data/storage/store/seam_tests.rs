//! Tests that the seam reports every change: an index that is fed only by the seam equals a full scan after every step.

use super::change::{Extent, Flush, Outcome, Removal};
use super::contents::Contents;
use super::model_tests::store;
use super::observer::{Interest, Observer, Target};
use super::*;
use crate::rdb::dump::dump;
use crate::rdb::write::Style;
use crate::types::EncodingConfig;
use crate::types::hash::Hash;
use crate::types::value::Object;
use coreslot_contract::settings::EncodingLimits;
use coreslot_slot::Slot;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// The serialized value, expiry time and cell of an entry.
type State = (Vec<u8>, Option<u64>, u32);

fn state(contents: Contents<'_>, cell: u32) -> State {
    (dump(contents.value(cell, &mut None), Style::default()), contents.expiry(cell), cell)
}

/// A copy of a store that is maintained only from notifications.
#[derive(Default)]
pub struct Shadow {
    is_enabled: bool,
    entries: BTreeMap<(Db, Vec<u8>), State>,
    is_writing: bool,
}

impl Shadow {
    /// Enables the shadow copy of `store`, which must be empty.
    pub fn enable(store: &mut Store) {
        store.observers.shadow.is_enabled = true;
        store.observers.refresh();
    }

    /// Asserts that the shadow copy, if enabled, equals a full scan of `store`.
    pub fn check(store: &Store) {
        let Shadow { is_enabled: true, entries, is_writing } = &store.observers.shadow else { return };
        let mut scanned = BTreeMap::new();
        for db in Db::all(store.databases()) {
            store.keys(db, 0, |key, handle| _ = scanned.insert((db, key.to_vec()), state(store.contents(), handle.0)));
        }
        assert!(!is_writing && *entries == scanned, "a change bypassed the seam");
    }

    /// Removes an entry from the copy, and asserts that the entry has not changed since its last notification.
    fn take(&mut self, target: &Target<'_>) {
        let known = self.entries.remove(&(target.at.db, target.key().bytes.to_vec()));
        assert!(
            !self.is_enabled || known == Some(state(target.contents, target.at.cell)),
            "a change preceded its notification"
        );
    }
}

impl Observer for Shadow {
    fn interest(&self) -> Interest {
        if self.is_enabled { Interest::Writes } else { Interest::default() }
    }

    fn before_write(&mut self, target: &Target<'_>, _: Extent<'_>) {
        self.take(target);
        self.is_writing = true;
    }

    fn after_write(&mut self, target: &Target<'_>, outcome: Outcome) {
        if self.is_enabled {
            assert_eq!(std::mem::take(&mut self.is_writing), outcome != Outcome::Created);
            let name = (target.at.db, target.key().bytes.to_vec());
            assert!(self.entries.insert(name, state(target.contents, target.at.cell)).is_none());
        }
    }

    fn before_removal(&mut self, target: &Target<'_>, _: Removal) {
        self.take(target);
    }

    fn after_relocation(&mut self, from: u32, to: u32) {
        self.entries.values_mut().filter(|state| state.2 == from).for_each(|state| state.2 = to);
    }

    fn after_flush(&mut self, flush: Flush) {
        self.entries.retain(|(db, key), _| !flush.covers(*db) && flush != Flush::Slot(Slot::of_key(key)));
    }

    fn after_swap(&mut self, _: Contents<'_>, a: Db, b: Db, _: u64) {
        let swapped = self.entries.extract_if(.., |(db, _), _| [a, b].contains(db));
        let swapped = Vec::from_iter(swapped.map(|((db, key), state)| ((if db == a { b } else { a }, key), state)));
        self.entries.extend(swapped);
    }

    fn after_load(&mut self, loaded: &mut Self) {
        self.entries.append(&mut loaded.entries);
    }

    fn after_slot_move(&mut self, slot: Slot, contents: Contents<'_>, to: &mut Self) {
        for ((db, key), (value, expiry, _)) in self.entries.extract_if(.., |(_, key), _| Slot::of_key(key) == slot) {
            let cell = contents.cells(db, slot).find(|cell| contents.key(*cell) == key).unwrap();
            to.entries.insert((db, key), (value, expiry, cell));
        }
    }
}

/// The number of operation codes that `apply` accepts.
const OPERATIONS: u8 = 30;

fn new_store(is_shadowed: bool) -> Store {
    let (mut store, _) = store(2);
    if is_shadowed {
        Shadow::enable(&mut store);
    }
    store
}

fn apply([store, other]: [&mut Store; 2], (operation, db, name, size): (u8, u32, u8, usize), now: u64) {
    let (db, hasher, limits) = (Db(db), store.hasher, EncodingLimits::default());
    let names = [name, name ^ 1].map(|name| format!("{{{}}}{name}", name / 4));
    let [key, sibling] = names.each_ref().map(|name| hasher.key(name.as_bytes()));
    let (value, field, soon) = (vec![now as u8; size], [size as u8 % 3], now + size as u64 % 30);
    let set_field = |hash: &mut Hash| {
        hash.set(&field, &value, EncodingConfig { limits: &limits, hasher });
        if size % 4 > 0 {
            hash.set_deadline(&field, soon, hasher);
        }
        ((), true)
    };
    match operation {
        0..3 => {
            _ = store.set_string(
                db,
                &key,
                &value,
                [Deadline::Keep, Deadline::Clear, Deadline::At(soon)][operation as usize],
                now,
            )
        }
        3 => _ = store.set_range(db, &key, size, b"patch", now),
        4 => store.edit_string(db, &key, size + 1, now, |bytes| bytes[0] ^= 1),
        5 => _ = store.find(db, &key, now).map(|entry| store.replace_string(db, &key, entry, &value, now)),
        6..10 => {
            let mut hash = Hash::new();
            set_field(&mut hash);
            store.set_object(db, &key, Object::Hash(hash), Deadline::Keep, now);
        }
        10..14 => _ = store.edit(db, &key, now, set_field),
        14 => _ = store.set_deadline(db, &key, (size % 2 == 0).then_some(soon), now),
        15 => _ = store.remove(db, &key, now),
        16 => _ = store.take(db, &key, now).map(|value| store.put(Db(0), &sibling, value, now)),
        17 => _ = store.expire_some(now, 10),
        18 => while store.expire_fields(now, 10) {},
        19 => store.expire_lazily(db, &key, &[], now),
        20 => _ = store.evict_one(EvictionPolicy::AllKeysLru, 5, now),
        21 => store.swap(Db(0), Db(1), now),
        22 => store.policy.keep_expired = size % 3 == 0,
        23 => defrag::tests::defragment(store),
        24 if store.can_transfer() && other.can_transfer() => {
            other.flush_slot(key.slot);
            store.give_slot(key.slot, other);
        }
        25 if size % 4 == 0 => store.snapshot_begin(1, Style::default(), now),
        26 if size % 4 == 0 => store.flush((name > 3).then_some(db)),
        27 if size % 4 == 0 => store.flush_slot(key.slot),
        28 if size % 4 == 0 && !other.has_snapshot() => {
            let empty = new_store(other.observers.shadow.is_enabled);
            store.replace(Box::new(std::mem::replace(other, empty)));
        }
        _ => _ = (store.snapshot_step(size, &mut Vec::new()), store.reclaim(2)),
    }
}

/// Asserts that each hash with field TTLs has a check that is already due, or scheduled no later than its earliest expiry.
fn check_field_index(store: &Store, now: u64) {
    for db in Db::all(2) {
        store.keys(db, 0, |key, handle| {
            if let Some(expiry) = store.value(handle).next_expiry() {
                let name = names::Name::of(&store.hasher.key(key));
                assert!(store.observers.fields.time_of(db, name).is_some_and(|time| time <= expiry.max(now)));
            }
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: if cfg!(miri) { 1 } else { 100 }, ..Default::default() })]

    /// Some cases run without the shadow, because only then does the seam skip the notifications that no observer needs.
    #[test]
    fn observers_see_every_change(
        is_shadowed in prop::bool::weighted(0.7),
        steps in prop::collection::vec((any::<bool>(), (0..OPERATIONS, 0..2_u32, 0..8_u8, prop_oneof![0..40_usize, 0..5000_usize])), 1..200),
    ) {
        let (mut a, mut b) = (new_store(is_shadowed), new_store(is_shadowed));
        for (now, (is_first, step)) in (1..).zip(steps) {
            apply(if is_first { [&mut a, &mut b] } else { [&mut b, &mut a] }, step, now);
            for store in [&mut a, &mut b] {
                Shadow::check(store);
                check_field_index(store, now);
                #[cfg(debug_assertions)]
                store.check_invariants();
            }
        }
    }
}

#[test]
#[should_panic(expected = "bypassed the seam")]
fn shadow_detects_an_unreported_change() {
    let mut store = new_store(true);
    let handle = store.set_string(Db(0), &store.hasher.key(b"k"), b"v", Deadline::At(5), 1);
    store.write_expiry(Db(0), handle.0, 6);
    Shadow::check(&store);
}
