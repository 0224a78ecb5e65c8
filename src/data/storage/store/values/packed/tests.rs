//! Compares packed collections with ones that were never packed, and fills a small arena.

use super::*;
use crate::codec::Style;
use crate::key::KeyHasher;
use crate::rdb::dump::dump;
use crate::store::Collection;
use crate::store::cells::arena::{Arena, RUN};
use crate::store::model_tests::store;
use crate::types::EncodingConfig;
use crate::types::hash::Hash;
use crate::types::list::{self, End, List};
use crate::types::set::Set;
use crate::types::zset::Zset;
use coreslot_base::random::Random;
use coreslot_contract::settings::EncodingLimits;
use proptest::prelude::*;
use std::sync::LazyLock;

const DB: Db = Db(0);
const LIST: list::Limits = list::Limits { fill: -2, large: list::LARGE, depth: 0 };

fn encoding(hasher: KeyHasher) -> EncodingConfig<'static> {
    static LIMITS: LazyLock<EncodingLimits> = LazyLock::new(EncodingLimits::default);
    EncodingConfig { limits: &LIMITS, hasher }
}

fn is_packed(store: &Store, key: &Key<'_>) -> bool {
    store.contents().packed(store.locate(DB, key).unwrap().1).is_some()
}

/// An operation, an element, and a number for it.
type Step = (u8, String, u64);

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let element =
        prop_oneof![40 => "[0-9]{1,2}", 2 => "-?[1-9][0-9]{3,12}", 10 => "[a-c]{0,3}", 1 => "[a-z]{60,70}|x{247,248}"];
    let number =
        prop_oneof![5 => Just(500), 5 => 0..1000_u64, 1 => any::<u32>().prop_map(u64::from), 1 => 0..1_u64 << 49];
    prop::collection::vec((0..10_u8, element, number), 1..if cfg!(miri) { 20 } else { 120 })
}

/// Applies the same edits to a stored collection and to a free one. The stored one is packed anew whenever it can be.
fn compare<C: Collection + Default + Clone + PartialEq + std::fmt::Debug>(
    steps: &[Step],
    edit: impl Fn(&mut C, &Step, EncodingConfig<'_>) -> Option<u64>,
) {
    let (mut store, hasher) = store(1);
    let (key, mut free) = (hasher.key(b"key"), C::default());
    store.set_object(DB, &key, C::default().into_object(), Deadline::At(9), 1);
    for step in steps {
        let expected = edit(&mut free, step, encoding(hasher));
        assert_eq!(store.edit(DB, &key, 1, |it: &mut C| (edit(it, step, encoding(hasher)), true)), Ok(Some(expected)));
        if step.0 == 9 {
            let detached = store.take(DB, &key, 1).unwrap();
            store.put(DB, &key, detached, 1);
        }
        let (handle, free) = (store.peek(DB, &key, 1).unwrap(), free.clone().into_object());
        let (stored, free) = (store.value(handle), free.value());
        assert_eq!(stored, free);
        assert_eq!(free, stored);
        assert_eq!(stored.encoding(), free.encoding());
        assert_eq!(store.contents().next_expiry(handle.0), free.next_expiry());
        if let (Value::Hash(stored), Value::Hash(free)) = (stored, free) {
            assert_eq!(stored.at(step.2).len(), free.at(step.2).len());
        }
        assert_eq!(store.deadline(handle), Some(9));
        let [stored, free] = [stored, free].map(|value| dump(value, Style { compressed: false, ..Style::default() }));
        assert_eq!((stored[0], stored.len()), (free[0], free.len()));
        assert!(stored == free || store.encoding(handle) == "hashtable");
        store.check_all();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 1 } else { 100 }))]

    #[test]
    fn lists_match(steps in steps()) {
        compare(&steps, |list: &mut List, (action, element, _), _| match action {
            0..2 => list.pop(End::Head, |it| it.text_len() as u64),
            2 => Some(list.delete_equal(End::Tail, element.as_bytes(), 1) as u64),
            _ => {
                list.push(End::Tail, element.as_bytes(), &LIST);
                None
            }
        });
    }

    #[test]
    fn sets_match(steps in steps()) {
        compare(&steps, |set: &mut Set, (action, element, _), encoding| Some(u64::from(match action {
            0..3 => set.remove(element.as_bytes()),
            _ => set.insert(element.as_bytes(), encoding),
        })));
    }

    #[test]
    fn sorted_sets_match(steps in steps()) {
        compare(&steps, |zset: &mut Zset, (action, element, number), encoding| match action {
            0..3 => zset.remove(element.as_bytes()),
            _ => zset.set(element.as_bytes(), *number as f64 / 2.0, encoding.limits),
        }.map(f64::to_bits));
    }

    #[test]
    fn hashes_match(steps in steps(), fields in 1..20_u64) {
        compare(&steps, |hash: &mut Hash, (action, element, number), encoding| {
            let field = (element.bytes().map(u64::from).sum::<u64>() % fields).to_string().into_bytes();
            Some(u64::from(match action {
                0 => hash.remove(&field),
                1 => hash.clear_deadline(&field),
                3 if number % 7 == 0 => hash.expire_some(*number, usize::MAX).1 > 0,
                2 => hash.set(&field, element.as_bytes(), encoding),
                3 => hash.set_keeping(&field, element.as_bytes(), encoding),
                _ => {
                    let is_new = hash.set_keeping(&field, element.as_bytes(), encoding);
                    hash.set_deadline(&field, *number, encoding.hasher);
                    is_new
                }
            }))
        });
    }
}

#[test]
fn a_wide_set_finds_its_members_until_it_is_split() {
    for length in [1, 10, 140] {
        let hasher = KeyHasher::new(length as u64);
        let member = |number: usize| format!("{number}{}", "x".repeat(length * (number % 2) + 1)).into_bytes();
        let mut set = Set::new();
        for count in 0..200 {
            assert!(set.insert(&member(count), encoding(hasher)));
            let mut head = Vec::new();
            let rest = Value::Set(&set).pack(&mut Packer { head: &mut head, hasher, limit: 2048 });
            assert!(length > 1 || rest.is_some() == (count < 128));
            if let Some(bytes) = rest.map(|rest| [&head, rest].concat()).filter(|bytes| bytes.len() <= 2048) {
                let Object::Set(unpacked) = Object::unpack(Set::KIND, Unpacker::new(&bytes, hasher)) else { panic!() };
                set = unpacked;
            }
            assert!((0..400).all(|number| set.contains(&member(number)) == (number <= count)));
            assert_eq!(set.iter().count(), count + 1);
        }
        let mut random = Random::new(1);
        let drawn =
            std::collections::HashSet::<_>::from_iter((0..5000).map(|_| set.random(&mut random).unwrap().to_vec()));
        assert_eq!(drawn.len(), 200);
    }
}

fn list_of(text: &[u8]) -> Object {
    let mut list = List::default();
    list.push(End::Tail, text, &LIST);
    list.into_object()
}

#[test]
fn a_collection_that_has_outgrown_its_entry_stays_outside() {
    let (mut store, hasher) = store(1);
    let key = hasher.key(b"key");
    store.set_object(DB, &key, list_of(b"a"), Deadline::Clear, 1);
    assert!(is_packed(&store, &key) && store.used.heap == 0);
    for _ in 0..3 {
        store.edit(DB, &key, 1, |list: &mut List| (list.push(End::Tail, &[b'x'; 3000], &LIST), true)).unwrap();
        store.edit(DB, &key, 1, |list: &mut List| (list.pop(End::Tail, |_| ()), true)).unwrap();
        assert!(!is_packed(&store, &key));
    }
}

#[test]
fn views_stay_valid_together_and_are_freed_by_lookups() {
    let (mut store, hasher) = store(1);
    let handles = Vec::from_iter(
        (0..=255).map(|it| store.set_object(DB, &hasher.key(&[it]), list_of(&[it]), Deadline::Clear, 1)),
    );
    let lists = Vec::from_iter(handles.iter().map(|handle| store.collection::<List>(*handle).unwrap()));
    let copy = lists[7].clone();
    assert!(lists.iter().zip(0..=255).all(|(list, it)| list.to_vec() == [[it]]));
    store.flush(None);
    store.set_object(DB, &hasher.key(b"key"), list_of(b"other"), Deadline::Clear, 1);
    let before = coreslot_base::heap::thread_balance();
    for _ in 0..if cfg!(miri) { 100 } else { 100_000 } {
        let handle = store.find(DB, &hasher.key(b"key"), 1).unwrap();
        assert_eq!(store.collection::<List>(handle).unwrap().len(), 1);
    }
    assert!(coreslot_base::heap::thread_balance() - before < 64 << 10);
    assert_eq!(copy.to_vec(), [[7]]);
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn collections_give_their_room_in_the_arena_to_keys() {
    let (mut store, hasher) = store(1);
    store.arena = Arena::with_capacity(512 * RUN, 512 * RUN);
    let name = |number: u32| format!("{{tag}}{number:07}").into_bytes();
    let element = |number: u32| format!("{number:0>150}").into_bytes();
    // With every list outside, these take 7/8 of the arena.
    let (lists, strings) = (0..30_000, 30_000..36_000);
    for number in lists.clone() {
        store.set_object(DB, &hasher.key(&name(number)), list_of(&element(number)), Deadline::Clear, 1);
        store.make_room();
    }
    assert_eq!([0, 29_999].map(|number| is_packed(&store, &hasher.key(&name(number)))), [true, false]);
    for number in strings {
        store.set_string(DB, &hasher.key(&name(number)), &[b'x'; 1000], Deadline::Clear, 1);
        store.make_room();
    }
    assert!(!store.make_room());
    store.check_all();
    for number in lists {
        let handle = store.peek(DB, &hasher.key(&name(number)), 1).unwrap();
        assert_eq!(store.collection::<List>(handle).unwrap().to_vec(), [element(number)]);
    }
}

#[test]
#[cfg_attr(miri, ignore = "too slow")]
fn a_snapshot_has_each_old_value_once_if_collections_are_moved_out_meanwhile() {
    let (mut store, hasher) = store(1);
    store.arena = Arena::with_capacity(256 * RUN, 256 * RUN);
    let name = |number: u32| format!("{{tag}}{number:07}").into_bytes();
    let element = |number: u32| format!("old{number:07}{:x>110}", "").into_bytes();
    for number in 0..5000 {
        store.set_object(DB, &hasher.key(&name(number)), list_of(&element(number)), Deadline::Clear, 1);
    }
    for number in 5000..7400 {
        store.set_string(DB, &hasher.key(&name(number)), &[b'x'; 1000], Deadline::Clear, 1);
    }
    let (mut snapshot, mut steps) = (Vec::new(), 0);
    store.snapshot_begin(1, Style { compressed: false, ..Style::default() }, 1);
    while store.snapshot_step(16_000, &mut snapshot).progress == crate::store::Progress::More {
        // The snapshot must remember that it has preserved this key, wherever its entry moves.
        let key = name(steps * 31 % 5000);
        store
            .edit(DB, &hasher.key(&key), 1, |list: &mut List| (list.push(End::Head, b"changed", &LIST), true))
            .unwrap();
        steps += 1;
        store.make_room();
    }
    assert!(store.used.heap > 0);
    let mut found = Vec::from_iter(memchr::memmem::find_iter(&snapshot, b"old0").map(|at| &snapshot[at..at + 120]));
    found.sort_unstable();
    assert!(found == Vec::from_iter((0..5000).map(element)), "{} values", found.len());
    assert_eq!(memchr::memmem::find(&snapshot, b"changed"), None);
}
