//! Checks that `Loader`, which splits an RDB stream by core, yields the same data as the sequential `Reader`.

use super::*;
use crate::rdb::read::{Item, Reader};
use crate::rdb::value::Built;
use crate::rdb::write::{self, Style, Usage};
use crate::types::value::Value;
use coreslot_base::checksum::checksum;
use proptest::prelude::*;

fn settings() -> Settings {
    Settings { rdb_skip_unsupported_keys: true, rdb_checksum: true, ..Settings::default() }
}

fn load(bytes: &[u8], cores: usize, block: usize) -> Result<Loaded, Error> {
    let (owners, hasher) = (OwnerMap::new(cores, false), KeyHasher::new(1));
    let plan = Plan { cores, owners, hasher, seed: 0, now: 1, keep_expired: true, replace: false };
    let mut loader = Loader::new(plan, &settings());
    bytes.chunks(block).try_for_each(|block| loader.push(block).map(drop))?;
    loader.finish()
}

fn read(bytes: &[u8]) -> Result<Vec<Item>, Error> {
    let mut reader = Reader::new(settings().encodings, KeyHasher::new(1), true).lenient(leniency(&settings()));
    reader.push(bytes);
    std::iter::from_fn(|| reader.item().transpose()).collect()
}

/// Returns a file with every encoding of a key and of a string.
fn strings() -> Vec<u8> {
    let mut bytes = Vec::new();
    write::header(&mut bytes, 0);
    for number in 0..90 {
        let text = |form: usize| number.to_string().repeat([1, 13, 1100][form % 3]) + ["", "x"][number % 2];
        let (key, value, deadline) = (text(number), text(number / 3), (number % 4 > 1).then_some(number as u64));
        if number % 7 == 0 {
            write::select(&mut bytes, Db(number as u32 % 3));
        }
        let record = write::Record {
            key: key.as_bytes(),
            value: Value::Bytes(value.as_bytes()),
            deadline,
            idle: 0,
            frequency: 9,
        };
        let usage = [Usage::None, Usage::Idle, Usage::Frequency][number / 30];
        write::record(&mut bytes, &record, Style { compressed: true, usage, for_valkey: false });
    }
    write::end(&mut bytes);
    bytes.extend(checksum(&bytes).to_le_bytes());
    bytes
}

fn samples(dir: &std::path::Path) -> Vec<Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let files = paths.flat_map(|path| if path.is_dir() { samples(&path) } else { vec![std::fs::read(path).unwrap()] });
    files.filter(|bytes| read(bytes).is_ok_and(|items| items.last() == Some(&Item::End))).collect()
}

#[test]
fn any_block_size_and_core_count_loads_the_same_keys() {
    let files = samples(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/formats").as_ref());
    assert!(files.len() > 3);
    for bytes in files.into_iter().chain([strings()]) {
        let items = read(&bytes).unwrap();
        for (cores, block) in [(1, usize::MAX), (5, usize::MAX), (3, 1), (2, 7), (4, 61), (3, 1000)] {
            let (mut loaded, owners, mut keys) = (load(&bytes, cores, block).unwrap(), OwnerMap::new(cores, false), 0);
            for item in &items {
                let Item::Record(record) = item else { continue };
                let Built::Value(value) = &record.value else { continue };
                let key = KeyHasher::new(1).key(&record.key);
                let store = &mut loaded.stores[owners.of(key.slot).index()];
                let handle = store.peek(record.db, &key, 0).expect("the key is on its core");
                let dump = |value| crate::rdb::dump::dump(value, Style::default());
                assert_eq!((dump(store.value(handle)), store.deadline(handle)), (dump(value.value()), record.deadline));
                keys += 1;
            }
            assert_eq!(loaded.keys, keys);
        }
    }
}

proptest! {
    #[test]
    fn damage_is_detected(at: prop::sample::Index, flip in 1..=255_u8, block in 1..300_usize) {
        let mut bytes = strings();
        let at = at.index(bytes.len());
        prop_assert_eq!(load(&bytes[..at], 3, block).err(), Some(Error::Truncated));
        bytes[at] ^= flip;
        let is_readable = read(&bytes).is_ok_and(|items| items.last() == Some(&Item::End));
        prop_assert_eq!(load(&bytes, 3, block).is_ok(), is_readable);
    }
}
