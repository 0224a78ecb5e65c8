//! A key with its slot and table hash, which are computed once per command.

use coreslot_slot::Slot;
use foldhash::fast::FixedState;
use std::hash::{BuildHasher, Hasher};

/// The process-wide key hasher. All cores use the same seed, so a hash stays valid across a hop.
#[derive(Clone, Copy)]
pub struct KeyHasher(u64);

impl KeyHasher {
    /// Creates a hasher. `seed` is random in production and fixed in tests.
    pub fn new(seed: u64) -> Self {
        KeyHasher(seed)
    }

    pub(crate) fn is(self, other: KeyHasher) -> bool {
        self.0 == other.0
    }

    /// Returns the hash of `bytes` for use in hash tables.
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = FixedState::with_seed(self.0).build_hasher();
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
