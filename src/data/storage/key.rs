//! A key with its slot and table hash, which are computed once per command.

use coreslot_slot::Slot;
use foldhash::SharedSeed;
use foldhash::fast::FoldHasher;
use std::hash::Hasher;

/// What foldhash's `FixedState` adds to a seed. It keeps the order of keys under a `hash-seed` the same in every release.
const FIXED_STATE: u64 = 0x082e_fa98_ec4e_6c89;

/// As the last eight bytes of a short key, this cancels a public constant of foldhash. The product is then zero.
#[cfg(test)]
pub(crate) const COLLIDING_SUFFIX: u64 = 0x3f84_d5b5_b547_0917;

/// The process-wide key hasher. All cores use the same seed, so a hash stays valid across a hop.
#[derive(Clone, Copy)]
pub struct KeyHasher {
    seed: u64,
    secret: &'static SharedSeed,
}

impl KeyHasher {
    /// Creates a hasher for tests and for `hash-seed`. Some keys collide with every seed.
    pub fn new(seed: u64) -> Self {
        KeyHasher { seed: seed ^ FIXED_STATE, secret: SharedSeed::global_fixed() }
    }

    /// Creates a hasher whose collisions depend on two random numbers. It leaks a few bytes, so call it once.
    #[doc(hidden)]
    pub fn keyed(seed: u64, secret: u64) -> Self {
        KeyHasher { seed, secret: Box::leak(Box::new(SharedSeed::from_u64(secret))) }
    }

    pub(crate) fn is(self, other: KeyHasher) -> bool {
        self.seed == other.seed
    }

    /// Returns the hash of `bytes` for use in hash tables.
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.seed, self.secret);
        hasher.write(bytes);
        hasher.finish()
    }

    /// Computes the slot and hash of `bytes`. Always inlined: otherwise the `Key` is returned through memory, and the caller can
    /// stall by reading it while it is still in the CPU's store buffer.
    #[inline(always)]
    pub fn key<'a>(&self, bytes: &'a [u8]) -> Key<'a> {
        Key { bytes, slot: Slot::of_key(bytes), hash: self.hash(bytes) }
    }
}

/// A key with its precomputed slot and hash.
#[derive(Clone, Copy, Debug)]
pub struct Key<'a> {
    /// The key itself.
    pub bytes: &'a [u8],
    /// Its hash slot.
    pub slot: Slot,
    /// Its hash in the slot's table.
    pub hash: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;
    use std::hash::BuildHasher;

    #[test]
    fn a_fixed_seed_keeps_its_hashes() {
        let mut hasher = foldhash::fast::FixedState::with_seed(7).build_hasher();
        hasher.write(b"key");
        assert_eq!(KeyHasher::new(7).hash(b"key"), hasher.finish());
    }

    #[test]
    fn no_known_suffix_makes_keys_collide() {
        let keys = || (0..100_u64).map(|number| [number, COLLIDING_SUFFIX].map(u64::to_ne_bytes).concat());
        let distinct = |hasher: KeyHasher| HashSet::<u64>::from_iter(keys().map(|key| hasher.hash(&key))).len();
        assert_eq!([distinct(KeyHasher::new(7)), distinct(KeyHasher::keyed(7, 8))], [1, 100]);
    }
}
