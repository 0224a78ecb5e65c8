//! Key lookup and its side effects: hit and miss counts, lazy expiry, and updates of the key's *access clock* (its LRU time or
//! LFU counter).

use super::change::{Location, Removal};
use super::entry::{self, Header, LONG_KEY, VOLATILE};
use super::table::Place;
use super::{Handle, Removed, Store, Uses};
use crate::key::Key;
use crate::store::cells::slab::Slab;
use coreslot_base::bytes::are_equal;
use coreslot_base::ids::Db;

impl Store {
    /// Looks up a key for a command, counts a hit or miss, and updates its access clock. An expired key is treated as absent, and
    /// is deleted unless `keep_expired` is set.
    #[inline]
    pub fn find(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        self.packing.views.trim();
        let Some((place, handle)) = self.locate(db, key) else {
            self.stats.misses += 1;
            return None;
        };
        let header = Header::read(self.arena.memory(), handle);
        if header.has(VOLATILE) && self.is_past(handle, now) {
            self.stats.misses += 1;
            self.expire(db, key, place, handle);
            return None;
        }
        self.stats.hits += 1;
        self.touch(self.handle(handle), now);
        Some(self.handle(handle))
    }

    /// Like `find`, but does not update the hit and miss counts or the access clock.
    #[inline]
    pub fn peek(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Handle> {
        self.packing.views.trim();
        self.locate_live(db, key, now).map(|(_, handle)| self.handle(handle))
    }

    /// Marks an entry as used, without counting a hit.
    #[inline(always)]
    pub fn touch(&mut self, handle: Handle, now: u64) {
        self.record_access(handle, now, false);
    }

    #[inline(always)]
    pub(super) fn record_access(&mut self, handle: Handle, now: u64, is_write: bool) {
        let header = self.header(handle);
        let clock = self.clock.used(header.clock(), now, &mut self.random);
        if clock != header.clock() && (is_write || self.clock.uses != Uses::LastWrite) {
            header.with_clock(clock).write(self.arena.memory_mut(), handle.0);
        }
    }

    /// Locates `key`, even if it has expired.
    #[inline(always)]
    pub(super) fn locate(&self, db: Db, key: &Key<'_>) -> Option<(Place, u32)> {
        self.locate_bytes(db, key.slot.index(), key.hash, key.bytes)
    }

    #[inline(always)]
    pub(super) fn locate_bytes(&self, db: Db, slot: usize, hash: u64, key: &[u8]) -> Option<(Place, u32)> {
        let memory = self.arena.memory();
        self.databases[db.index()].table(slot, hash)?.find(
            memory,
            hash,
            #[inline(always)]
            |handle| has_key(memory, &self.long_keys, handle, key),
        )
    }

    /// Locates `key` if it is live. Deletes an expired key unless `keep_expired` is set.
    #[inline]
    pub(super) fn locate_live(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<(Place, u32)> {
        let (place, handle) = self.locate(db, key)?;
        if Header::read(self.arena.memory(), handle).has(VOLATILE) && self.is_past(handle, now) {
            self.expire(db, key, place, handle);
            return None;
        }
        Some((place, handle))
    }

    /// Returns whether an entry has expired. The entry must have a TTL.
    #[inline]
    pub(super) fn is_past(&self, handle: u32, now: u64) -> bool {
        now > entry::deadline(self.arena.memory(), handle) && !self.policy.ignore_expiry
    }

    /// Returns whether an entry has no TTL or has not expired yet.
    #[inline]
    pub(super) fn is_live(&self, handle: u32, now: u64) -> bool {
        !Header::read(self.arena.memory(), handle).has(VOLATILE) || !self.is_past(handle, now)
    }

    /// Deletes an expired entry, if this store may.
    #[cold]
    fn expire(&mut self, db: Db, key: &Key<'_>, place: Place, handle: u32) {
        if self.may_remove(key.slot, Removal::Expired) {
            self.delete(Location::new(db, key, handle), place, Removal::Expired);
        }
    }

    /// Records the expiry or eviction of the entry in `cell`, if `record_removed` is set.
    pub(super) fn record(&mut self, db: Db, cell: u32, evicted: bool) {
        if self.policy.record_removed {
            let key = self.contents().key(cell).into();
            self.removed.push(Removed { db, key, evicted, fields: Vec::new(), emptied: false });
        }
    }
}

/// An entry's key.
#[inline(always)]
pub(super) fn key_at<'s>(memory: &'s [u8], long_keys: &'s Slab<Box<[u8]>>, handle: u32) -> &'s [u8] {
    let header = Header::read(memory, handle);
    if header.has(LONG_KEY) {
        long_keys.get(entry::long_key_number(memory, handle, header))
    } else {
        entry::key_part(memory, handle, header)
    }
}

#[inline(always)]
fn has_key(memory: &[u8], long_keys: &Slab<Box<[u8]>>, handle: u32, key: &[u8]) -> bool {
    let header = Header::read(memory, handle);
    if header.has(LONG_KEY) {
        return **long_keys.get(entry::long_key_number(memory, handle, header)) == *key;
    }
    are_equal(entry::key_part(memory, handle, header), key)
}
