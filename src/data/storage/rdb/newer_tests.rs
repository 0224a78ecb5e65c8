//! Tests with snapshots and payloads from newer servers: intact, truncated and corrupted.

use super::frozen::Frozen;
use super::read::{Item, Leniency, Reader};
use super::write::Style;
use super::{Error, dump, kind};
use crate::key::KeyHasher;
use crate::types::EncodingConfig;
use crate::types::hash::Hash;
use crate::types::value::{Object, Value};
use coreslot_base::ids::Db;
use coreslot_contract::settings::EncodingLimits;
use proptest::prelude::*;
use std::assert_matches;

const SAMPLES: [&[u8]; 6] = [
    include_bytes!("../../../../tests/formats/redis-8.0-slots.rdb"),
    include_bytes!("../../../../tests/formats/redis-8.0-expiring-fields.rdb"),
    include_bytes!("../../../../tests/formats/redis-8.0-vector-set.rdb"),
    include_bytes!("../../../../tests/formats/valkey-9.1-types.rdb"),
    include_bytes!("../../../../tests/formats/valkey-9.1-expiring-fields.rdb"),
    include_bytes!("../../../../tests/formats/valkey-9.1-to-older-types.rdb"),
];

/// Parses `bytes` in chunks of `chunk_size` bytes.
fn read(mut reader: Reader, bytes: &[u8], chunk_size: usize) -> Result<Vec<Item>, Error> {
    let mut items = Vec::new();
    for chunk in bytes.chunks(chunk_size) {
        reader.push(chunk);
        while let Some(item) = reader.item()? {
            items.push(item);
        }
    }
    if reader.is_ended() { Ok(items) } else { Err(Error::Truncated) }
}

fn reader(skips: bool) -> Reader {
    let leniency = Leniency { any_version: false, skips };
    Reader::new(EncodingLimits::default(), KeyHasher::new(1), true).lenient(leniency)
}

#[test]
fn samples_parse_with_any_chunk_size() {
    for sample in SAMPLES {
        let whole = read(reader(true), sample, sample.len()).unwrap();
        for chunk_size in [1, 7, 1000] {
            assert_eq!(read(reader(true), sample, chunk_size), Ok(whole.clone()));
            let seen = read(reader(true).looking(), sample, chunk_size).unwrap();
            assert!(seen.iter().all(|item| !matches!(item, Item::Record(_))) && seen.last() == Some(&Item::End));
        }
    }
}

#[test]
fn truncated_samples_are_detected() {
    for sample in SAMPLES {
        for end in (0..sample.len()).step_by(149).chain(sample.len() - 9..sample.len()) {
            assert_eq!(read(reader(true), &sample[..end], 4096), Err(Error::Truncated), "{end}");
            assert_eq!(read(reader(true).looking(), &sample[..end], 100), Err(Error::Truncated), "{end}");
        }
    }
}

#[test]
fn payloads_of_redis_8_and_valkey_9_are_restored() {
    let limits = EncodingLimits::default();
    let encoding = EncodingConfig { limits: &limits, hasher: KeyHasher::new(1) };
    let set = b"\x14\x0f\x0f\x00\x00\x00\x03\x00\x81a\x02\x81b\x02\x01\x01\xff";
    for footer in [b"P\x00\x88N\xab\xa3\xb4J\x83\x19", b"\x0c\x00\x8c\x12V\xf2\xd02z\xa4"] {
        let payload = [&set[..], footer].concat();
        assert!(dump::is_intact(&payload, false));
        let Ok(Object::Set(members)) = dump::restore(&payload, encoding) else { panic!("not a set") };
        assert!(members.len() == 3 && members.contains(b"a") && members.contains(b"1"));
    }
    assert!(!dump::is_intact(&[&set[..], &[0x10, 0, 0, 0, 0, 0, 0, 0, 0, 0]].concat(), true));
}

#[test]
fn frozen_hash_with_ttls_matches_dump() {
    let limits = EncodingLimits::default();
    let encoding = EncodingConfig { limits: &limits, hasher: KeyHasher::new(1) };
    let mut hash = Hash::new();
    for number in 0..5000_u64 {
        let field = format!("field{number}").into_bytes();
        hash.set(&field, &[b'x'; 50], encoding);
        if number % 3 == 0 {
            hash.set_deadline(&field, 1_000_000 + number, encoding.hasher);
        }
    }
    for for_valkey in [false, true] {
        let style = Style { for_valkey, ..Style::default() };
        let whole = dump::dump(Value::Hash(&hash), style);
        let (mut frozen, mut steps) = (Frozen::of(Value::Hash(&hash)).unwrap(), vec![whole[0]]);
        while !frozen.write(&mut steps, 1000, style).1 {}
        assert!(steps == whole[..whole.len() - 10]);
        assert_eq!(dump::restore(&whole, encoding), Ok(Object::Hash(hash.clone())));
    }
}

#[test]
fn module_values_can_be_skipped() {
    let value = [&[kind::MODULE_2, 1, b'k', 0x81][..], &[0; 8], b"\x02\x05\x01\x07\x03abcd\x04abcdefgh\x05\x02hi\x00"];
    let file = [b"REDIS0012", &value.concat()[..], b"\x00\x01a\x01b\xff\0\0\0\0\0\0\0\0"].concat();
    let items = read(reader(true), &file, 3).unwrap();
    assert!(matches!(&items[..], [Item::Skipped(Db(0), _, _), Item::Record(_), Item::End]), "{items:?}");
    let Err(error) = read(reader(false), &file, 3) else { panic!("the module value was accepted") };
    assert!(error.to_string().starts_with("Key 'k' in DB 0 is of the module type 'AAAAAAAAA'"), "{error}");
}

proptest! {
    #[test]
    fn corrupt_samples_do_not_panic(
        which in 0..SAMPLES.len(), at in any::<prop::sample::Index>(), byte in any::<u8>(), chunk_size in 1..5000_usize,
    ) {
        let mut bytes = SAMPLES[which].to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        for skips in [false, true] {
            _ = read(reader(skips), &bytes, chunk_size);
            _ = read(reader(skips).looking(), &bytes, chunk_size);
        }
    }
}

#[test]
fn nonstandard_json_is_named_and_can_be_skipped() {
    use super::read::{Item, Leniency, Reader};
    let file = b"REDIS0010\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x052e308\x00\xff\0\0\0\0\0\0\0\0";
    let reader = |skips| {
        let mut reader =
            Reader::new(Default::default(), KeyHasher::new(0), true).lenient(Leniency { skips, any_version: false });
        reader.push(file);
        reader
    };
    assert!(
        reader(false)
            .item()
            .unwrap_err()
            .to_string()
            .starts_with("Key 'k' in DB 0 is nonstandard JSON (number out of range")
    );
    let mut lenient = reader(true);
    assert_matches!([lenient.item(), lenient.item()], [Ok(Some(Item::Skipped(..))), Ok(Some(Item::End))]);
}
