//! Whole-value writes: set, remove, move, and TTL changes.

use super::change::{Extent, Location, Outcome, Removal};
use super::entry::{self, HEADER, Header, LONG_KEY, LONGEST_KEY, NUMBER, OUTSIDE, RAW, VOLATILE, VOLATILE_PART};
use super::lookup::key_at;
use super::table::{Place, SlotTable};
use super::{Deadline, Handle, Store};
use crate::key::Key;
use crate::store::cells::arena;
use crate::types::value::{Kind, Object};
use coreslot_base::ids::Db;

/// A value detached from its key, with its metadata.
#[derive(Clone, Debug, PartialEq)]
pub struct DetachedValue {
    content: DetachedContent,
    flags: u64,
    clock: u32,
    /// The expiry time, in Unix milliseconds.
    pub deadline: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
enum DetachedContent {
    Bytes(Box<[u8]>),
    Object(Object),
}

/// A value to be stored.
pub(super) enum Content<'v> {
    /// A string that fits into a cell.
    Bytes(&'v [u8]),
    /// A packed collection that fits into a cell, in two parts.
    Packed(Kind, [&'v [u8]; 2]),
    Object(Object),
}

/// Returns whether a value of this many bytes can be stored inline with `key`. The check always includes space for an expiry time,
/// so that setting a TTL never forces the value out of the cell.
pub(super) fn fits(key: &[u8], value: usize) -> bool {
    let key = if key.len() > LONGEST_KEY { NUMBER } else { key.len() };
    HEADER + VOLATILE_PART + key + value <= arena::LARGEST_ENTRY
}

impl Store {
    /// Sets `key` to the string `value`, replacing any existing value.
    #[inline]
    pub fn set_string(&mut self, db: Db, key: &Key<'_>, value: &[u8], deadline: Deadline, now: u64) -> Handle {
        let found = self.locate(db, key);
        if let Some((_, handle)) = found
            && self.overwrite(db, key, handle, value, deadline, now)
        {
            return self.handle(handle);
        }
        let content = if fits(key.bytes, value.len()) {
            Content::Bytes(value)
        } else {
            Content::Object(Object::string(value.to_vec()))
        };
        self.store(db, key, found, content, 0, deadline, now)
    }

    /// Replaces the string at `key`, whose `entry` was just looked up. Keeps the TTL.
    #[inline]
    pub fn replace_string(&mut self, db: Db, key: &Key<'_>, entry: Handle, value: &[u8], now: u64) {
        self.assert_live(entry);
        if !self.overwrite(db, key, entry.0, value, Deadline::Keep, now) {
            self.set_string(db, key, value, Deadline::Keep, now);
        }
    }

    /// Like [`set_string`](Self::set_string), but stores a large value without copying it.
    pub fn set_string_owned(&mut self, db: Db, key: &Key<'_>, value: Vec<u8>, deadline: Deadline, now: u64) -> Handle {
        if fits(key.bytes, value.len()) {
            return self.set_string(db, key, &value, deadline, now);
        }
        self.set_object(db, key, Object::string(value), deadline, now)
    }

    /// Sets `key` to `object`, replacing any existing value.
    pub fn set_object(&mut self, db: Db, key: &Key<'_>, object: Object, deadline: Deadline, now: u64) -> Handle {
        let found = self.locate(db, key);
        self.store_object(db, key, found, object, 0, deadline, now)
    }

    /// Frees a detached part of a value, lazily if it is large.
    pub fn free_later(&mut self, object: Object) {
        self.lazy_free.free_later(object);
    }

    /// Sets or clears the expiry time of `key`. Returns false if the key does not exist.
    pub fn set_deadline(&mut self, db: Db, key: &Key<'_>, deadline: Option<u64>, now: u64) -> bool {
        let Some((place, handle)) = self.locate_live(db, key, now) else { return false };
        self.before_edit(db, key, handle, Extent::Expiry);
        let old = Header::read(self.arena.memory(), handle);
        let handle = self.reshape(db, place, handle, old, old.with(VOLATILE, deadline.is_some()));
        if let Some(deadline) = deadline {
            self.write_expiry(db, handle, deadline);
        }
        self.after_edit(db, key, handle, true, false);
        true
    }

    /// Deletes `key` and returns whether it existed. A large value is freed by [`reclaim`](Store::reclaim).
    pub fn remove(&mut self, db: Db, key: &Key<'_>, now: u64) -> bool {
        let was_live = self.locate_live(db, key, now).is_some();
        // Also delete a key that has expired but is still stored. A replica retains such keys (`keep_expired`), and this is how
        // its primary's DEL removes them.
        if let Some((place, handle)) = self.locate(db, key) {
            let reason = if was_live { Removal::Deleted } else { Removal::DeletedAfterExpiry };
            self.delete(Location::new(db, key, handle), place, reason);
        }
        was_live
    }

    /// Deletes `key` and returns its value.
    pub fn take(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<DetachedValue> {
        let (place, handle) = self.locate_live(db, key, now)?;
        self.unlink(Location::new(db, key, handle), place, Removal::Deleted);
        let detached = match self.take_object(handle) {
            Some(object) => self.detached(self.handle(handle), DetachedContent::Object(object)),
            None => self.copy_of(self.handle(handle)),
        };
        self.free_cell(Some(db), handle);
        Some(detached)
    }

    /// Returns a copy of an entry's value with its expiry time and its LRU or LFU state.
    pub fn copy_of(&self, handle: Handle) -> DetachedValue {
        let (memory, header) = (self.arena.memory(), self.header(handle));
        let content = match self.outside(handle).map(|at| self.objects.copy(at)).or_else(|| self.unpacked(handle.0)) {
            Some(object) => DetachedContent::Object(object),
            None => DetachedContent::Bytes(entry::value_part(memory, handle.0, header).into()),
        };
        self.detached(handle, content)
    }

    fn detached(&self, handle: Handle, content: DetachedContent) -> DetachedValue {
        let header = self.header(handle);
        let flags = if header.has(RAW) { RAW } else { 0 };
        DetachedValue { content, flags, clock: header.clock(), deadline: self.deadline(handle) }
    }

    /// Sets `key` to a detached value, replacing any existing value.
    pub fn put(&mut self, db: Db, key: &Key<'_>, detached: DetachedValue, now: u64) -> Handle {
        let found = self.locate(db, key);
        let deadline = detached.deadline.map_or(Deadline::Clear, Deadline::At);
        let flags = detached.flags;
        // The new key's length may change whether the value fits inline.
        let handle = match detached.content {
            DetachedContent::Bytes(bytes) if fits(key.bytes, bytes.len()) => {
                self.store(db, key, found, Content::Bytes(&bytes), flags, deadline, now)
            }
            DetachedContent::Object(Object::String(bytes)) if fits(key.bytes, bytes.len()) => {
                self.store(db, key, found, Content::Bytes(&bytes), flags, deadline, now)
            }
            DetachedContent::Bytes(bytes) => {
                self.store_object(db, key, found, Object::string(bytes.into_vec()), flags, deadline, now)
            }
            DetachedContent::Object(object) => self.store_object(db, key, found, object, flags, deadline, now),
        };
        self.header(handle).with_clock(detached.clock).write(self.arena.memory_mut(), handle.0);
        handle
    }

    /// Overwrites an entry's string in place, if possible. Returns whether it did.
    #[inline(always)]
    fn overwrite(&mut self, db: Db, key: &Key<'_>, cell: u32, value: &[u8], deadline: Deadline, now: u64) -> bool {
        if self.observes_edits() {
            self.overwrite_observed(db, key, cell, value, deadline, now)
        } else {
            self.overwrite_cell(cell, value, deadline, now)
        }
    }

    #[cold]
    fn overwrite_observed(
        &mut self,
        db: Db,
        key: &Key<'_>,
        cell: u32,
        value: &[u8],
        deadline: Deadline,
        now: u64,
    ) -> bool {
        self.before_edit(db, key, cell, Extent::Part);
        let is_changed = self.overwrite_cell(cell, value, deadline, now);
        self.after_edit(db, key, cell, is_changed, false);
        is_changed
    }

    #[inline(always)]
    fn overwrite_cell(&mut self, handle: u32, value: &[u8], deadline: Deadline, now: u64) -> bool {
        let old = Header::read(self.arena.memory(), handle);
        let same_cell = |new: Header| new.value_len() == old.value_len() || new.class() == old.class();
        if !old.is_inline_string() || value.len() > arena::LARGEST_ENTRY - HEADER - VOLATILE_PART - old.key_len() {
            return false;
        }
        let clock = self.clock.used(old.clock(), now, &mut self.random);
        let new = old.with(RAW, false).with_value_len(value.len()).with_clock(clock);
        if !same_cell(new) {
            return false;
        }
        match (deadline, old.has(VOLATILE)) {
            (Deadline::Keep | Deadline::Clear, false) => {}
            (Deadline::Keep, true) if !self.is_past(handle, now) => {}
            // The expiry index holds only lower bounds of expiry times, so it stays valid if this time does not decrease. An
            // earlier time needs an index update, and so cannot be set in place.
            (Deadline::At(at), true) if (now..=at).contains(&entry::deadline(self.arena.memory(), handle)) => {
                entry::set_deadline(self.arena.memory_mut(), handle, at);
            }
            _ => return false,
        }
        let memory = self.arena.memory_mut();
        new.write(memory, handle);
        entry::value_part_mut(memory, handle, new).copy_from_slice(value);
        true
    }

    /// Stores `content` at `key`. `found` is the key's existing entry, if any.
    #[allow(clippy::too_many_arguments)] // The common path of all whole-value writes.
    pub(super) fn store(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<(Place, u32)>,
        content: Content<'_>,
        flags: u64,
        deadline: Deadline,
        now: u64,
    ) -> Handle {
        let found = match found {
            Some((_, handle)) if !self.is_live(handle, now) => {
                // Expire the old entry first, so that the new value does not inherit its metadata. A client pause prevents the
                // deletion (`keep_expired`), but a command that was already in flight can still get here. In that case, record
                // the expiry anyway, so that replicas delete their copy before they apply this write.
                self.locate_live(db, key, now);
                self.locate(db, key).inspect(|(_, cell)| self.record(db, *cell, false)).map(|found| (found, true))
            }
            found => found.map(|found| (found, false)),
        };
        let deadline = match (deadline, found) {
            (Deadline::At(at), _) => Some(at),
            (Deadline::Keep, Some(((_, old), false))) => self.deadline(self.handle(old)),
            _ => None,
        };
        let (kind, outside, length) = match &content {
            Content::Bytes(bytes) => (Kind::String, 0, bytes.len()),
            Content::Packed(kind, [head, rest]) => (*kind, 0, head.len() + rest.len()),
            Content::Object(object) => (object.kind(), OUTSIDE, NUMBER),
        };
        let flags = flags | outside | if deadline.is_some() { VOLATILE } else { 0 };
        let (handle, header) = match found {
            Some(((place, old_handle), _)) => {
                let old = Header::read(self.arena.memory(), old_handle);
                self.before_replace(db, key, old_handle);
                self.discard_object(old_handle);
                let clock = self.clock.used(old.clock(), now, &mut self.random);
                let flags = flags | if old.has(LONG_KEY) { LONG_KEY } else { 0 };
                let header = Header::new(kind, flags, clock, old.key_len(), length);
                (self.reshape_keeping(db, place, old_handle, [old, header], 0), header)
            }
            None => self.create(db, key, kind, flags, length, now),
        };
        let mut has_expiring_parts = false;
        match content {
            Content::Bytes(bytes) => {
                entry::value_part_mut(self.arena.memory_mut(), handle, header).copy_from_slice(bytes);
            }
            Content::Packed(_, parts) => {
                entry::write_value(self.arena.memory_mut(), handle, header, parts);
                has_expiring_parts = self.contents().next_expiry(handle).is_some();
            }
            Content::Object(object) => {
                has_expiring_parts = object.value().next_expiry().is_some();
                self.attach_object(handle, header, object);
            }
        }
        if let Some(deadline) = deadline {
            self.write_expiry(db, handle, deadline);
        }
        let outcome = if found.is_some() { Outcome::Replaced } else { Outcome::Created };
        self.after_set(db, key, handle, outcome, has_expiring_parts);
        self.handle(handle)
    }

    /// Inserts `object` into the object table, and writes its index as the value of the entry in `cell`. The entry must have room
    /// for the index.
    #[inline(always)]
    pub(super) fn attach_object(&mut self, cell: u32, header: Header, object: Object) {
        self.used.heap += object.heap_bytes();
        let number = self.objects.insert(object).to_le_bytes();
        entry::value_part_mut(self.arena.memory_mut(), cell, header).copy_from_slice(&number);
    }

    /// Creates the entry for a new key. The caller writes the value and the expiry time.
    fn create(&mut self, db: Db, key: &Key<'_>, kind: Kind, flags: u64, length: usize, now: u64) -> (u32, Header) {
        let long = key.bytes.len() > LONGEST_KEY;
        let (flags, key_len) = if long { (flags | LONG_KEY, NUMBER) } else { (flags, key.bytes.len()) };
        let header = Header::new(kind, flags, self.clock.new_key(now), key_len, length);
        let handle = self.arena.allocate(header.class());
        let memory = self.arena.memory_mut();
        header.write(memory, handle);
        let start = arena::offset(handle) + header.key_start();
        let place = &mut memory[start..start + key_len];
        if long {
            self.used.heap += key.bytes.len();
            place.copy_from_slice(&self.long_keys.insert(key.bytes.into()).to_le_bytes());
        } else {
            place.copy_from_slice(key.bytes);
        }
        if header.has(VOLATILE) {
            self.add_volatile(db, handle);
        }
        let (hasher, long_keys) = (self.hasher, &self.long_keys);
        let database = &mut self.databases[db.index()];
        if db == Db(0) {
            database.make_dense();
        }
        database.insert(&mut self.arena, key.slot.index(), key.hash, handle, |memory, handle| {
            hasher.hash(key_at(memory, long_keys, handle))
        });
        (handle, header)
    }

    /// Converts an entry to the layout of `new`, moving it to another cell if needed. Keeps the key, the expiry time if `new` has
    /// one, and as much of the value as fits. Returns the new handle.
    pub(super) fn reshape(&mut self, db: Db, place: Place, handle: u32, old: Header, new: Header) -> u32 {
        self.reshape_keeping(db, place, handle, [old, new], new.value_len().min(old.value_len()))
    }

    /// Like `reshape`, but keeps only `kept` bytes of the value.
    pub(super) fn reshape_keeping(
        &mut self,
        db: Db,
        place: Place,
        handle: u32,
        [old, new]: [Header; 2],
        kept: usize,
    ) -> u32 {
        if new.key_start() == old.key_start() && new.class() == old.class() {
            new.write(self.arena.memory_mut(), handle);
            return handle;
        }
        let moved = self.arena.allocate(new.class());
        let memory = self.arena.memory_mut();
        new.write(memory, moved);
        let (from, to) = (arena::offset(handle), arena::offset(moved));
        let kept = new.key_len() + kept;
        memory.copy_within(from + old.key_start()..from + old.key_start() + kept, to + new.key_start());
        match (old.has(VOLATILE), new.has(VOLATILE)) {
            (true, true) => {
                memory.copy_within(from + HEADER..from + HEADER + VOLATILE_PART, to + HEADER);
                self.databases[db.index()].volatile.replace(entry::position(memory, moved), moved);
            }
            (false, true) => self.add_volatile(db, moved),
            (true, false) => self.remove_volatile(db, handle),
            (false, false) => {}
        }
        SlotTable::replace(self.arena.memory_mut(), place, moved);
        self.after_relocation(handle, moved);
        self.arena.free(handle, old.class());
        moved
    }

    /// Takes an entry out of its table and frees it.
    pub(super) fn delete(&mut self, at: Location, place: Place, reason: Removal) {
        self.unlink(at, place, reason);
        self.discard(Some(at.db), at.cell);
    }

    /// Takes an entry out of its table. Every removal of a single key goes through this function.
    #[inline]
    fn unlink(&mut self, at: Location, place: Place, reason: Removal) {
        if let Removal::Expired | Removal::Evicted = reason {
            let is_evicted = reason == Removal::Evicted;
            *(if is_evicted { &mut self.stats.evicted } else { &mut self.stats.expired }) += 1;
            self.record(at.db, at.cell, is_evicted);
        }
        self.before_removal(at, reason);
        let (hasher, long_keys) = (self.hasher, &self.long_keys);
        self.databases[at.db.index()].remove(&mut self.arena, at.slot.index(), at.hash, place, |memory, handle| {
            hasher.hash(key_at(memory, long_keys, handle))
        });
    }

    /// Frees an entry that is no longer in a table. If the entry has a TTL and `indexed_in` names a database, also removes the
    /// entry from that database's expiry index.
    pub(super) fn discard(&mut self, indexed_in: Option<Db>, handle: u32) {
        self.discard_object(handle);
        self.free_cell(indexed_in, handle);
    }

    /// Like `discard`, for an entry whose object has already been removed with `take_object`.
    #[inline(always)]
    fn free_cell(&mut self, indexed_in: Option<Db>, handle: u32) {
        let header = Header::read(self.arena.memory(), handle);
        if let Some(db) = indexed_in
            && header.has(VOLATILE)
        {
            self.remove_volatile(db, handle);
        }
        if header.has(LONG_KEY) {
            let key = self.long_keys.remove(entry::long_key_number(self.arena.memory(), handle, header));
            self.used.heap -= key.len();
        }
        self.arena.free(handle, header.class());
    }

    /// Frees the object of an entry, if it has one.
    fn discard_object(&mut self, handle: u32) {
        if let Some(object) = self.take_object(handle) {
            self.lazy_free.free_later(object);
        }
    }

    #[inline(always)]
    fn take_object(&mut self, handle: u32) -> Option<Object> {
        let object = self.objects.remove(self.contents().outside(handle)?);
        self.used.heap -= object.heap_bytes();
        Some(object)
    }

    pub(super) fn add_volatile(&mut self, db: Db, handle: u32) {
        let volatile = &mut self.databases[db.index()].volatile;
        let before = volatile.bytes();
        entry::set_position(self.arena.memory_mut(), handle, volatile.len());
        volatile.push(handle);
        self.used.bookkeeping = self.used.bookkeeping + volatile.bytes() - before;
    }

    pub(super) fn remove_volatile(&mut self, db: Db, handle: u32) {
        let memory = self.arena.memory_mut();
        let position = entry::position(memory, handle);
        let volatile = &mut self.databases[db.index()].volatile;
        let before = volatile.bytes();
        if let Some(moved) = volatile.swap_remove(position) {
            entry::set_position(memory, moved, position);
            volatile.schedule(position, entry::deadline(memory, moved));
        }
        self.used.bookkeeping = self.used.bookkeeping + volatile.bytes() - before;
    }

    /// Sets the expiry time of an entry that is already in the expiry index.
    pub(super) fn write_expiry(&mut self, db: Db, handle: u32, time: u64) {
        entry::set_deadline(self.arena.memory_mut(), handle, time);
        self.databases[db.index()].volatile.schedule(entry::position(self.arena.memory(), handle), time);
    }
}
