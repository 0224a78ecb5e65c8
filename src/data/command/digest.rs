//! DEBUG DIGEST and DIGEST-VALUE: Redis's fingerprint of the data, which is independent of encodings and of the core that
//! stores a key. Two nodes with the same digest have the same data.

use crate::base::double;
use crate::base::ids::Db;
use crate::data::store::{Handle, Store};
use crate::data::types::list::End;
use crate::data::types::stream::Id;
use crate::data::types::value::Value;
use sha1_smol::Sha1;
use std::ops::ControlFlow;

/// A digest.
pub type Digest = [u8; 20];

/// Adds `bytes` to the digest. The result does not depend on the order of calls.
pub fn xor(digest: &mut Digest, bytes: &[u8]) {
    let hash = Sha1::from(bytes).digest().bytes();
    digest.iter_mut().zip(hash).for_each(|(byte, other)| *byte ^= other);
}

/// Adds `bytes` to the digest. The result depends on the order of calls.
pub fn mix(digest: &mut Digest, bytes: &[u8]) {
    xor(digest, bytes);
    *digest = Sha1::from(*digest).digest().bytes();
}

/// Returns the digest of one store's part of `db`, or `None` if it is empty. The digests of all stores are combined with XOR.
pub fn database(store: &Store, db: Db) -> Option<Digest> {
    let mut sum = Digest::default();
    // Passing time 0 includes expired keys.
    store.keys(db, 0, |key, handle| {
        let mut digest = Digest::default();
        mix(&mut digest, key);
        value(store, handle, &mut digest);
        xor(&mut sum, &digest);
    });
    (!store.is_empty(db)).then_some(sum)
}

/// Combines the per-database digests into the digest of the data set.
pub fn all(databases: &[Option<Digest>]) -> Digest {
    let mut sum = Digest::default();
    for (db, digest) in databases.iter().enumerate() {
        let Some(digest) = digest else { continue };
        mix(&mut sum, &(db as u32).to_be_bytes());
        sum.iter_mut().zip(digest).for_each(|(byte, other)| *byte ^= other);
    }
    sum
}

/// Adds a value to the digest, and a marker if the key has a TTL.
pub fn value(store: &Store, handle: Handle, digest: &mut Digest) {
    content(store.value(handle), digest);
    if store.deadline(handle).is_some() {
        xor(digest, b"!!expire!!");
    }
}

fn content(value: Value<'_>, digest: &mut Digest) {
    let mut buffer = itoa::Buffer::new();
    let pair = |first: &[u8], second: &[u8]| {
        let mut digest = Digest::default();
        mix(&mut digest, first);
        mix(&mut digest, second);
        digest
    };
    // Redis's object type codes.
    let kind: u32 = match value {
        Value::Bytes(_) => 0,
        Value::List(_) => 1,
        Value::Set(_) => 2,
        Value::Zset(_) => 3,
        Value::Hash(_) => 4,
        Value::Stream(_) => 6,
    };
    mix(digest, &kind.to_be_bytes());
    match value {
        Value::Bytes(bytes) => mix(digest, bytes),
        Value::List(list) => list.each(End::Head, 0..list.len(), |element| mix(digest, element.text(&mut buffer))),
        Value::Set(set) => set.iter().for_each(|member| xor(digest, member.text(&mut buffer))),
        Value::Zset(zset) => {
            for (member, score) in zset.iter() {
                let element = pair(member.text(&mut buffer), double::Buffer::new().format(score));
                xor(digest, &element);
            }
        }
        Value::Hash(hash) => {
            for (field, value) in hash.iter() {
                let field = field.text(&mut buffer);
                let mut element = pair(field, value.text(&mut itoa::Buffer::new()));
                if hash.deadline(field).is_some() {
                    xor(&mut element, b"!!hexpire!!");
                }
                xor(digest, &element);
            }
        }
        Value::Stream(stream) => {
            stream.each(Id::ZERO, Id { ms: u64::MAX, seq: u64::MAX }, false, |entry| {
                mix(digest, format!("{}.{}", entry.id.ms, entry.id.seq).as_bytes());
                entry.texts().for_each(|text| mix(digest, text.text(&mut buffer)));
                ControlFlow::Continue(())
            });
        }
    }
}

/// Formats a digest as hexadecimal.
pub fn show(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
