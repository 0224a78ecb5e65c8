//! Tests that a snapshot equals the state at its start, despite concurrent changes.

use super::super::model_tests::store;
use super::super::{Collection, Deadline, StoreOptions};
use super::*;
use crate::key::Key;
use crate::key::KeyHasher;
use crate::rdb::dump;
use crate::rdb::read::{Item, Reader};
use crate::rdb::value::Built;
use crate::rdb::write::Style;
use crate::types::EncodingConfig;
use crate::types::hash::Hash;
use crate::types::list::{End, Limits as ListLimits, List};
use crate::types::set::Set;
use crate::types::stream::{Group, Id, NodeLimits, Pending, Stream};
use crate::types::value::{Object, Value};
use crate::types::zset::Zset;
use coreslot_contract::settings::{EncodingLimits, IdempotencyLimits};
use proptest::prelude::*;
use std::collections::BTreeMap;

type Content = BTreeMap<(Db, Vec<u8>), (Object, Option<u64>)>;

/// Returns a store's contents, including expired keys.
fn content(store: &Store) -> Content {
    let mut content = Content::new();
    for db in Db::all(store.databases()) {
        store.keys(db, 0, |key, handle| {
            let value = match store.value(handle) {
                Value::Bytes(bytes) => Object::string(bytes.to_vec()),
                Value::List(list) => Object::List(list.clone()),
                Value::Set(set) => Object::Set(set.clone()),
                Value::Hash(hash) => Object::Hash(hash.clone()),
                // Normalize by dump and restore: a stream's memory usage and a sorted set's encoding depend on their history.
                Value::Stream(_) | Value::Zset(_) | Value::Json(_) | Value::Bloom(_) => round_trip(store.value(handle)),
            };
            content.insert((db, key.to_vec()), (value, store.deadline(handle)));
        });
    }
    content
}

fn round_trip(value: Value<'_>) -> Object {
    let encoding = EncodingConfig { limits: &LIMITS, hasher: KeyHasher::new(7) };
    dump::restore(&dump::dump(value, Style::default()), encoding).unwrap()
}

/// Parses a snapshot's output, and asserts that no key occurs twice.
fn parse_snapshot(output: &[u8]) -> Content {
    let mut reader = Reader::new(LIMITS, KeyHasher::new(7), true);
    reader.push(b"REDIS0010");
    reader.push(output);
    let mut content = Content::new();
    while let Some(item) = reader.item().unwrap() {
        let Item::Record(record) = item else { panic!("{item:?}") };
        let Built::Value(value) = record.value else { panic!("{:?}", record.value) };
        let before = content.insert((record.db, record.key), (value, record.deadline));
        assert_eq!(before, None);
    }
    content
}

/// Returns a key name. Most keys share a slot, so that its table grows and shrinks while the snapshot scans it.
fn name(number: u16) -> Vec<u8> {
    match number % 4 {
        0 => format!("{number}").into_bytes(),
        1 if number % 50 == 1 => vec![number as u8; 2500],
        _ => format!("{{tag}}{number}").into_bytes(),
    }
}

#[derive(Clone, Debug)]
enum Change {
    Set(u16, usize),
    Append(u16),
    /// Overwrites a range of one of a few keys.
    Patch(u16, usize, usize),
    /// Adds an element to a collection (`true`) or removes one (`false`). The first field selects the collection and its type.
    Element(usize, u16, bool),
    Deadline(u16, Option<u64>),
    Remove(u16),
    Rename(u16, u16),
    Expire,
    Evict,
    Flush(Option<Db>),
    FlushSlot(u16),
    Swap,
    Step(usize),
}

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let key = || 0..400_u16;
    let change = prop_oneof![
            6 => (key(), 0..3000_usize).prop_map(|(key, length)| Change::Set(key, length)),
            2 => key().prop_map(Change::Append),
    6 => (0..6_u16, 0..20_000_usize, 1..200_usize).prop_map(|(key, at, length)| Change::Patch(key, at, length)),
    2 => (0..6_u16, prop::option::of(40..100_u64)).prop_map(|(key, at)| Change::Deadline(key, at)),
            8 => (0..10_usize, key(), 0..4_u8).prop_map(|(key, member, what)| Change::Element(key, member, what > 0)),
            2 => (key(), prop::option::of(0..100_u64)).prop_map(|(key, at)| Change::Deadline(key, at)),
            4 => key().prop_map(Change::Remove),
            2 => (key(), key()).prop_map(|(from, to)| Change::Rename(from, to)),
            1 => Just(Change::Expire),
            1 => Just(Change::Evict),
            1 => prop_oneof![
                prop::option::of((0..2_u32).prop_map(Db)).prop_map(Change::Flush),
                key().prop_map(Change::FlushSlot),
                Just(Change::Swap),
            ],
            3 => (0..3000_usize).prop_map(Change::Step),
        ];
    prop::collection::vec(change, 0..if cfg!(miri) { 30 } else { 300 })
}

/// Low limits, so that every type reaches its large encoding.
const LIMITS: EncodingLimits = EncodingLimits {
    hash_entries: 4,
    hash_value: 64,
    list_size: 3,
    list_compress_depth: 0,
    set_intset_entries: 4,
    zset_entries: 4,
    zset_value: 64,
    hll_sparse_bytes: 3000,
    stream_node_bytes: 100,
    stream_node_entries: 3,
    stream_idempotency: IdempotencyLimits::DEFAULT,
};

/// Modifies a collection, starting from `fresh` if the key does not exist.
fn put<C: Collection>(store: &mut Store, key: &Key<'_>, mut fresh: C, mut change: impl FnMut(&mut C)) {
    if store.edit(Db(0), key, 50, |old: &mut C| (change(old), true)) == Ok(None) {
        change(&mut fresh);
        store.set_object(Db(0), key, fresh.into_object(), Deadline::Clear, 50);
    }
}

/// Adds `member` to collection `number`, or removes it.
fn change_element(store: &mut Store, hasher: KeyHasher, number: usize, member: u16, is_insert: bool) {
    let name = format!("{{tag}}many:{number}").into_bytes();
    let (key, encoding, text) =
        (hasher.key(&name), EncodingConfig { limits: &LIMITS, hasher }, format!("member {member}"));
    let (text, end) = (text.as_bytes(), if member.is_multiple_of(3) { End::Head } else { End::Tail });
    match number % 5 {
        0 => put(store, &key, Set::new(), |set| {
            set.insert(b"stays", encoding);
            if is_insert {
                set.insert(text, encoding)
            } else {
                set.remove(text)
            };
        }),
        1 => put(store, &key, Hash::new(), |hash| {
            hash.set(b"stays", b"", encoding);
            let value = vec![b'v'; member as usize];
            if is_insert {
                hash.set(text, &value, encoding)
            } else {
                hash.remove(text)
            };
        }),
        2 => put(store, &key, Zset::default(), |zset| {
            zset.set(b"stays", 1.0, &LIMITS);
            if is_insert {
                zset.set(text, member.into(), &LIMITS)
            } else {
                zset.remove(text)
            };
        }),
        3 => put(store, &key, List::default(), |list| match is_insert {
            true => list.push(end, text, &ListLimits { fill: 3, large: 12, depth: 0 }),
            false if list.len() < 2 => list.push(end, text, &ListLimits { fill: 3, large: 12, depth: 0 }),
            false if member.is_multiple_of(2) => _ = list.pop(end, |_| ()),
            false => _ = list.set(member.into(), b"set", &ListLimits { fill: 3, large: 12, depth: 0 }),
        }),
        _ => put(store, &key, Stream::default(), |stream| change_stream(stream, text, member, is_insert)),
    }
}

fn change_stream(stream: &mut Stream, text: &[u8], member: u16, is_insert: bool) {
    let id = Id { ms: 1, seq: stream.last_id.seq + 1 };
    if is_insert {
        stream.push(id, &[b"f", text], NodeLimits { bytes: 100, entries: 3 });
        let name = vec![member as u8 % 3];
        let mut group = stream.groups.remove(&name).unwrap_or_else(|| Group::new(Id::ZERO, None));
        let (consumer, _) = group.consumer_named(&[member as u8 % 5], 7);
        group.give(id, Pending { consumer, delivered: 1, count: 1 });
        stream.groups.insert(name, group);
    } else {
        stream.delete(Id { ms: 1, seq: member.into() });
        stream.groups.for_each_mut(|_, group| _ = group.acknowledge(Id { ms: 1, seq: member.into() }));
    }
}

fn apply(store: &mut Store, hasher: KeyHasher, db: Db, change: Change, out: &mut Vec<u8>) {
    match change {
        Change::Set(key, length) => {
            store.set_string(db, &hasher.key(&name(key)), &vec![b'n'; length], Deadline::Keep, 50);
        }
        Change::Append(key) => _ = store.append(db, &hasher.key(&name(key)), b"more", 50),
        Change::Patch(key, at, length) => {
            _ = store.set_range(db, &hasher.key(&name(key)), at, &vec![at as u8; length], 50)
        }
        Change::Element(number, member, is_insert) => change_element(store, hasher, number, member, is_insert),
        Change::Deadline(key, at) => _ = store.set_deadline(db, &hasher.key(&name(key)), at, 50),
        Change::Remove(key) => _ = store.remove(db, &hasher.key(&name(key)), 50),
        Change::Rename(from, to) => {
            if let Some(taken) = store.take(db, &hasher.key(&name(from)), 50) {
                store.put(db, &hasher.key(&name(to)), taken, 50);
            }
        }
        Change::Expire => _ = store.expire_some(50, 40),
        Change::Evict => _ = store.evict_one(coreslot_contract::settings::EvictionPolicy::AllKeysRandom, 5, 50),
        Change::Flush(db) => store.flush(db),
        Change::FlushSlot(key) => store.flush_slot(hasher.key(&name(key)).slot),
        Change::Swap => store.swap(Db(0), Db(1), 50),
        Change::Step(budget) => _ = store.snapshot_step(budget, out),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 2 } else { 200 }))]

    #[test]
    fn snapshot_is_point_in_time(
        before in changes(), during in changes(), deadlines in prop::collection::vec(0..400_u16, 0..40),
    ) {
        let (mut store, hasher) = store(2);
        for (number, change) in before.into_iter().enumerate() {
            apply(&mut store, hasher, Db(number as u32 % 2), change, &mut Vec::new());
        }
        for key in deadlines {
            // This key has already expired when the changes run, so lazy or active expiry may delete it.
            store.set_string(Db(0), &hasher.key(&name(key)), b"dies", Deadline::At(20), 1);
        }
        let initial = content(&store);
        store.snapshot_begin(1, Style { compressed: true, ..Style::default() }, 1);
        let mut out = Vec::new();
        let mut complete = false;
        for (number, change) in during.into_iter().enumerate() {
            complete |= !store.has_snapshot();
            apply(&mut store, hasher, Db(number as u32 % 2), change, &mut out);
        }
        complete |= !store.has_snapshot();
        while !complete {
            let progress = store.snapshot_step(500, &mut out).progress;
            prop_assert_ne!(progress, Progress::Lost);
            complete = progress == Progress::Complete;
        }
        prop_assert_eq!(parse_snapshot(&out), initial);
        prop_assert_eq!(store.snapshot_step(500, &mut out).progress, Progress::Lost);
        // Free every entry individually, including those that the snapshot retained.
        store.snapshot_begin(1, Style::default(), 1);
        store.flush(None);
        store.snapshot_end();
        while store.reclaim(1) {}
        prop_assert_eq!((store.arena.live(), store.used.heap, store.freed_later().0), (0, 0, 0));
    }
}

#[test]
fn step_respects_budget_in_large_slot() {
    let (mut store, hasher) = store(1);
    for number in 0..3000 {
        store.set_string(Db(0), &hasher.key(format!("{{tag}}{number}").as_bytes()), &[7; 30], Deadline::Clear, 1);
    }
    let initial = content(&store);
    store.snapshot_begin(1, Style::default(), 1);
    let (mut all, mut steps) = (Vec::new(), 0);
    loop {
        let mut chunk = Vec::new();
        let Step { progress, .. } = store.snapshot_step(10_000, &mut chunk);
        assert!(chunk.len() <= 10_000, "{}", chunk.len());
        all.append(&mut chunk);
        if progress == Progress::Complete {
            break;
        }
        steps += 1;
    }
    assert!(steps > 20 && parse_snapshot(&all) == initial);
}

#[test]
fn large_value_progresses_despite_backlog() {
    let (mut store, hasher) = store(1);
    let name = |number: usize| format!("key {number}").into_bytes();
    store.set_string(Db(0), &hasher.key(b"large"), &vec![7; 300_000], Deadline::Clear, 1);
    for number in 0..500 {
        store.set_string(Db(0), &hasher.key(&name(number)), &[7; 100], Deadline::Clear, 1);
    }
    let initial = content(&store);
    store.snapshot_begin(1, Style::default(), 1);
    let mut out = Vec::new();
    while !store.snapshot_step(1000, &mut out).is_open {}
    (0..500).for_each(|number| _ = store.remove(Db(0), &hasher.key(&name(number)), 1));
    let complete = (0..1000).any(|_| store.snapshot_step(1000, &mut out).progress == Progress::Complete);
    assert!(complete && parse_snapshot(&out) == initial);
}

#[test]
fn flushed_data_is_freed_on_completion_or_abort() {
    let (mut store, hasher) = store(2);
    for aborts in [false, true] {
        for number in 0..1000 {
            store.set_string(
                Db(number % 2),
                &hasher.key(format!("{number}").as_bytes()),
                &[7; 100],
                Deadline::Clear,
                1,
            );
        }
        let initial = content(&store);
        store.snapshot_begin(1, Style::default(), 1);
        store.flush(Some(Db(1)));
        store.flush(None);
        while store.reclaim(1) {}
        assert!(store.arena.live() > 1000 * 100);
        let mut out = Vec::new();
        let used = store.used_bytes();
        while store.snapshot_give_way() {}
        assert!(store.snapshot_bytes() > 1000 * 100 && store.used_bytes() < used - 1000 * 100);
        if aborts {
            store.snapshot_end();
            assert_eq!(store.snapshot_step(1000, &mut out).progress, Progress::Lost);
        } else {
            while store.snapshot_step(1000, &mut out).progress == Progress::More {}
            assert!(parse_snapshot(&out) == initial);
        }
        while store.reclaim(1) {}
        assert_eq!((store.arena.live(), store.lazy_free.uncounted()), (0, 0));
    }
}

#[test]
fn replace_aborts_snapshot_and_keeps_watches() {
    let (mut store, hasher) = store(2);
    let key = hasher.key(b"k");
    let version = store.watch(Db(0), &key, 1);
    store.snapshot_begin(1, Style::default(), 1);
    store.replace(Box::new(Store::new(StoreOptions { databases: 2, hasher, seed: 0 })));
    assert_eq!(store.snapshot_step(100, &mut Vec::new()).progress, Progress::Lost);
    store.set_string(Db(0), &key, b"v", Deadline::Clear, 1);
    assert_ne!(store.watch_version(Db(0), &key, 1), version);
}

#[test]
fn growing_shared_string_is_accounted() {
    let (mut store, hasher) = store(1);
    let key = hasher.key(b"k");
    store.set_string(Db(0), &key, &[7; 5000], Deadline::Clear, 1);
    let _ = store.append(Db(0), &key, b"makes room to spare", 1);
    store.snapshot_begin(1, Style::default(), 1);
    let _ = store.append(Db(0), &key, b"makes a copy", 1);
    store.remove(Db(0), &key, 1);
    assert_eq!(store.used.heap, 0);
}

#[test]
fn small_changes_copy_no_large_value() {
    let (mut store, hasher) = store(1);
    let names = Vec::from_iter((0..8).map(|number| format!("{number}").into_bytes()));
    let keys = || names.iter().map(|name| hasher.key(name));
    keys().for_each(|key| _ = store.set_string(Db(0), &key, &[b'o'; 500_000], Deadline::Clear, 1));
    let address = |store: &mut Store, key| store.peek(Db(0), &key, 1).map(|it| store.string(it).unwrap().as_ptr());
    let (initial, mut out, mut round) = (content(&store), Vec::new(), 0);
    store.snapshot_begin(1, Style::default(), 1);
    while store.snapshot_step(100_000, &mut out).progress == Progress::More {
        round += 1;
        for key in keys() {
            let before = address(&mut store, key);
            store.set_deadline(Db(0), &key, (round % 2 == 1).then_some(99), 1);
            store.set_range(Db(0), &key, round * 77_777 % 499_000, b"new", 1);
            assert_eq!(address(&mut store, key), before);
        }
        assert!(store.snapshot_bytes() < 50_000, "{}", store.snapshot_bytes());
    }
    assert!(round >= 32 && parse_snapshot(&out) == initial);
}
