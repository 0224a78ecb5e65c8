//! Fuzzes the RDB reader and RESTORE. Neither may panic, and the reader's result must not depend on how the input is
//! fragmented. The input is an RDB file without its header, or a mutation of a valid value.
//! Run with `RUSTC_BOOTSTRAP=1 cargo fuzz run rdb`.
#![no_main]

use coreslot::contract::settings::EncodingLimits;
use coreslot::data::key::KeyHasher;
use coreslot::data::plane::any_payload;
use coreslot::data::rdb::read::{Item, Reader};
use coreslot::data::rdb::{Error, dump};
use coreslot::data::types::EncodingConfig;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (u8, bool, &[u8])| {
    let (chunk_size, from_valid_value, bytes) = input;
    let rest = if from_valid_value { file_of(&any_payload::payload(bytes)) } else { bytes.to_vec() };
    let stream = [b"REDIS0010", &rest[..]].concat();
    assert_eq!(read(&stream, usize::from(chunk_size) + 1), read(&stream, stream.len()));
    let limits = EncodingLimits::default();
    _ = dump::restore(bytes, EncodingConfig { limits: &limits, hasher: KeyHasher::new(1) });
});

/// Returns an RDB file, without its header, that contains a single key whose serialized value is `payload`.
fn file_of(payload: &[u8]) -> Vec<u8> {
    let Some((kind, value)) = payload.split_first() else { return Vec::new() };
    [&[*kind], &b"\x03key"[..], value, b"\xFFchecksum"].concat()
}

/// Reads `bytes` in chunks of `chunk_size` bytes. Returns the items and any error.
fn read(bytes: &[u8], chunk_size: usize) -> (Vec<Item>, Option<Error>) {
    let mut reader = Reader::new(EncodingLimits::default(), KeyHasher::new(1), false);
    let mut items = Vec::new();
    for chunk in bytes.chunks(chunk_size) {
        reader.push(chunk);
        loop {
            match reader.item() {
                Ok(Some(item)) => items.push(item),
                Ok(None) => break,
                Err(error) => return (items, Some(error)),
            }
        }
    }
    (items, None)
}
