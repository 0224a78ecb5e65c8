//! Dict tests: comparison with a reference map, resizing, random sampling and memory usage.

use super::*;
use crate::types::hash::expiring::Moment;
use proptest::prelude::*;
use std::collections::{HashMap, HashSet};

fn empty<V: Value>() -> Dict<V> {
    Dict::new(KeyHasher::new(7))
}

fn name(number: usize) -> Vec<u8> {
    format!("key:{number}").into_bytes()
}

#[test]
fn splits_wait_for_a_clone_within_a_limit() {
    let mut dict = empty::<()>();
    (0..8000).for_each(|number| _ = dict.insert(&name(number), ()));
    for number in 8000..10_000 {
        let _snapshot = dict.clone();
        dict.insert(&name(number), ());
        assert!((1000..=dict.len().div_ceil(9).max(1000)).contains(&dict.buckets.len()));
        assert!(dict.len() <= 9 * dict.buckets.len());
    }
    (10_000..10_400).for_each(|number| _ = dict.insert(&name(number), ()));
    assert_eq!(dict.buckets.len(), 1300);
}

#[test]
fn scan_visits_stable_keys_once_during_resize() {
    for (start, step) in [(1000, 40), (1000, 0), (50, 7), (20_000, 100)] {
        for grow in [true, false] {
            let mut dict = empty::<()>();
            (0..300).for_each(|number| _ = dict.insert(&name(number), ()));
            let mut others = 300..start + 300;
            if !grow {
                others.clone().for_each(|number| _ = dict.insert(&name(number), ()));
            }
            let (mut seen, mut cursor) = (Vec::new(), 0);
            loop {
                cursor = dict.scan(cursor, |key, ()| seen.push(key.to_vec()));
                assert!(cursor < dict.pieces().max(1) as u64);
                if cursor == 0 {
                    break;
                }
                for number in others.by_ref().take(step) {
                    if grow {
                        assert!(dict.insert(&name(number), ()));
                    } else {
                        assert!(dict.remove(&name(number)));
                    }
                }
            }
            let unique = seen.iter().collect::<HashSet<_>>();
            assert_eq!(unique.len(), seen.len(), "{start} {step} {grow}");
            assert!((0..300).all(|number| unique.contains(&name(number))), "{start} {step} {grow}");
        }
    }
}

#[test]
fn scan_accepts_any_cursor() {
    let mut dict = empty::<()>();
    assert_eq!(dict.scan(5, |_, ()| unreachable!()), 0);
    for size in 0..200 {
        dict.insert(&name(size), ());
        for start in [1, 1 << 47, (1 << 48) - 1, 1 << 53, u64::MAX, u64::MAX << 20] {
            let (mut cursor, mut calls) = (start, 0);
            while calls == 0 || cursor != 0 {
                cursor = dict.scan(cursor, |_, ()| {});
                calls += 1;
            }
            assert!(calls <= size + 1);
        }
    }
}

#[test]
fn sampling_is_uniform() {
    for size in [5, 100] {
        let mut dict = empty::<()>();
        (0..size).for_each(|number| _ = dict.insert(&name(number), ()));
        let (mut random, mut drawn) = (Random::new(3), HashMap::new());
        for _ in 0..size * 1000 {
            *drawn.entry(dict.random(&mut random).unwrap().0.to_vec()).or_insert(0) += 1;
        }
        assert_eq!(drawn.len(), size);
        assert!(drawn.values().all(|count| (850..1150).contains(count)), "{drawn:?}");
    }
    assert!(empty::<()>().random(&mut Random::new(1)).is_none());
}

#[test]
fn small_items_take_little_more_than_their_bytes() {
    let mut dict = empty::<Bytes>();
    let count = if cfg!(miri) { 200 } else { 100_000 };
    for number in 0..count {
        dict.insert(format!("{number:010}").as_bytes(), b"0123456789");
    }
    let bytes_per_item = dict.heap_bytes() / count;
    assert!(bytes_per_item < 31, "{bytes_per_item} bytes per 20-byte item");
}

#[test]
fn release_is_incremental() {
    let mut dict = empty::<Bytes>();
    for number in 0..3000 {
        let value = vec![1; if number % 3 == 0 { 1000 } else { 10 }];
        dict.insert(&name(number), &value);
    }
    dict.insert(b"huge", &vec![1; 3 * coreslot_base::limits::FREED_AT_ONCE]);
    let mut steps = 1;
    while dict.release(256) {
        steps += 1;
    }
    assert!((12..30).contains(&steps), "{steps}");
    assert_eq!((dict.bytes, dict.buckets.len(), dict.large.map_or(0, |large| large.len())), (0, 0, 0));
}

#[derive(Clone, Debug)]
enum Step {
    Insert(u16, usize),
    Remove(u16),
}

fn key(number: u16) -> Vec<u8> {
    // Every seventh key is too long to be stored inline in a bucket.
    let mut key = number.to_string().into_bytes();
    if number.is_multiple_of(7) {
        key.resize(300, b'x');
    }
    key
}

/// Recomputes the total size of the buckets and large items.
fn recompute_bytes<V: Value>(dict: &Dict<V>) -> usize {
    dict.buckets.iter().map(Bucket::bytes).sum::<usize>()
        + dict.large.iter().flat_map(|large| large.iter()).map(|item| item.heap_bytes()).sum::<usize>()
}

proptest! {
    #[test]
    fn matches_hash_map(steps in proptest::collection::vec(prop_oneof![
        5 => (0..400u16, prop_oneof![0usize..20, 240usize..260]).prop_map(|(key, len)| Step::Insert(key, len)),
        3 => (0..400u16).prop_map(Step::Remove),
    ], 0..1500)) {
        let (mut dict, mut model) = (empty::<Bytes>(), HashMap::new());
        let (mut set, mut expiry_times) = (empty::<()>(), empty::<Moment>());
        for step in steps {
            match step {
                Step::Insert(number, length) => {
                    let value = vec![length as u8; length];
                    let is_new = model.insert(key(number), value.clone()).is_none();
                    prop_assert_eq!(dict.insert(&key(number), &value), is_new);
                    prop_assert_eq!(set.insert(&key(number), ()), is_new);
                    prop_assert_eq!(expiry_times.insert(&key(number), length as u64), is_new);
                }
                Step::Remove(number) => {
                    let existed = model.remove(&key(number)).is_some();
                    prop_assert_eq!(dict.remove(&key(number)), existed);
                    prop_assert_eq!(set.remove(&key(number)), existed);
                    prop_assert_eq!(expiry_times.remove(&key(number)), existed);
                }
            }
            prop_assert_eq!(dict.len(), model.len());
        }
        prop_assert_eq!((dict.bytes, set.bytes), (recompute_bytes(&dict), recompute_bytes(&set)));
        for number in 0..400 {
            let value = model.get(&key(number));
            prop_assert_eq!(dict.get(&key(number)), value.map(Vec::as_slice));
            prop_assert_eq!([set.contains(&key(number)), dict.contains(&key(number))], [value.is_some(); 2]);
            prop_assert_eq!(expiry_times.get(&key(number)), value.map(|value| value.len() as u64));
        }
        let mut all = HashMap::new();
        dict.iter().for_each(|(key, value)| _ = all.insert(key.to_vec(), value.to_vec()));
        prop_assert_eq!(&all, &model);
        prop_assert_eq!(&dict.clone(), &dict);
        let (mut cursor, mut seen) = (0, 0);
        loop {
            cursor = dict.scan(cursor, |key, value| {
                assert_eq!(model[key], value);
                seen += 1;
            });
            if cursor == 0 {
                break;
            }
        }
        prop_assert_eq!(seen, model.len());
        for key in model.keys() {
            prop_assert!(dict.remove(key));
        }
        prop_assert_eq!((dict.len(), dict.large.map_or(0, |large| large.len())), (0, 0));
        prop_assert!(dict.buckets.len() <= 1);
    }
}
