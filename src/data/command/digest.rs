//! DEBUG DIGEST and DIGEST-VALUE: a fingerprint of the data that does not depend on its encoding. Redis computes the same digest
//! for the same data.

pub use coreslot_base::digest::{Digest, mix, xor};
use coreslot_base::ids::Db;
use coreslot_storage::store::{Handle, Store};

/// Returns the digest of the keys that `store` holds in `db`, or `None` if there are none. The XOR of the results for all stores
/// is the digest of the whole database.
pub fn database(store: &Store, db: Db) -> Option<Digest> {
    let mut sum = Digest::default();
    // Pass time 0 so that expired keys are included.
    store.keys(db, 0, |key, handle| {
        let mut digest = Digest::default();
        mix(&mut digest, key);
        value(store, handle, &mut digest);
        xor(&mut sum, &digest);
    });
    (!store.is_empty(db)).then_some(sum)
}

/// Combines the digests of all databases.
pub fn all(databases: &[Option<Digest>]) -> Digest {
    let mut sum = Digest::default();
    for (db, digest) in databases.iter().enumerate() {
        let Some(digest) = digest else { continue };
        mix(&mut sum, &(db as u32).to_be_bytes());
        sum.iter_mut().zip(digest).for_each(|(byte, other)| *byte ^= other);
    }
    sum
}

/// Adds a key's value to `digest`, followed by a marker if the key has a TTL.
pub fn value(store: &Store, handle: Handle, digest: &mut Digest) {
    store.with_value(handle, |value| value.add_to_digest(digest));
    if store.deadline(handle).is_some() {
        xor(digest, b"!!expire!!");
    }
}

/// Formats a digest in hexadecimal.
pub fn show(digest: &Digest) -> String {
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
