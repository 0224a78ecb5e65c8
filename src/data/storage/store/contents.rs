//! Read-only access to a store's entries. `Contents` borrows the store's data but not its observers, so an observer can read
//! entries while it updates its own state.

use super::AccessClock;
use super::cells::arena::{self, Arena};
use super::cells::slab::Slab;
use super::database::Database;
use super::entry::{self, Header};
use super::lookup::key_at;
use super::names::Name;
use super::table::{self, Place};
use super::values::object_table::{At, ObjectTable};
use crate::key::KeyHasher;
use crate::types::packed::Unpacker;
use crate::types::value::views::Views;
use crate::types::value::{Kind, Object, Value};
use coreslot_base::ids::Db;
use coreslot_slot::Slot;
use std::sync::Arc;

/// The entries of a store, addressed by cell.
#[derive(Clone, Copy)]
pub struct Contents<'s> {
    pub(super) arena: &'s Arena,
    pub(super) databases: &'s [Database],
    pub(super) objects: &'s ObjectTable,
    pub(super) long_keys: &'s Slab<Box<[u8]>>,
    pub(super) clock: &'s AccessClock,
    pub(super) hasher: &'s KeyHasher,
}

impl<'s> Contents<'s> {
    #[inline(always)]
    fn header(self, cell: u32) -> Header {
        Header::read(self.arena.memory(), cell)
    }

    #[inline(always)]
    pub fn kind(self, cell: u32) -> Kind {
        self.header(cell).kind()
    }

    #[inline(always)]
    pub fn key(self, cell: u32) -> &'s [u8] {
        key_at(self.arena.memory(), self.long_keys, cell)
    }

    /// Returns an entry's value. A packed collection is copied to `copy`.
    #[inline(always)]
    pub fn value<'c>(self, cell: u32, copy: &'c mut Option<Object>) -> Value<'c>
    where
        's: 'c,
    {
        self.value_or(cell, |kind, bytes| copy.insert(Object::unpack(kind, Unpacker::new(bytes, *self.hasher))).value())
    }

    /// Returns an entry's value. A packed collection is borrowed by one of `views`.
    #[inline(always)]
    pub fn view(self, cell: u32, views: &'s Views) -> Value<'s> {
        self.value_or(cell, |kind, bytes| views.unpack(kind, bytes, *self.hasher))
    }

    #[inline(always)]
    fn value_or<'v>(self, cell: u32, unpack: impl FnOnce(Kind, &'s [u8]) -> Value<'v>) -> Value<'v>
    where
        's: 'v,
    {
        let header = self.header(cell);
        let bytes = || entry::value_part(self.arena.memory(), cell, header);
        match self.outside(cell) {
            None if header.is_inline_string() => Value::Bytes(bytes()),
            None => unpack(header.kind(), bytes()),
            Some(at) => self.objects.value(at),
        }
    }

    /// Returns an entry's value if it is a string.
    #[inline(always)]
    pub fn string(self, cell: u32) -> Option<&'s [u8]> {
        let header = self.header(cell);
        if header.is_inline_string() {
            return Some(entry::value_part(self.arena.memory(), cell, header));
        }
        self.long_string(cell).map(|string| string.as_slice())
    }

    /// Returns the type and the bytes of an entry's collection, if it is packed.
    #[inline(always)]
    pub fn packed(self, cell: u32) -> Option<(Kind, &'s [u8])> {
        let header = self.header(cell);
        header.is_packed().then(|| (header.kind(), entry::value_part(self.arena.memory(), cell, header)))
    }

    /// Returns a lower bound on the time at which a part of an entry's value expires.
    #[inline(always)]
    pub fn next_expiry(self, cell: u32) -> Option<u64> {
        match self.outside(cell) {
            Some(at) => self.objects.value(at).next_expiry(),
            None => self.packed(cell).and_then(|(kind, bytes)| kind.packed_expiry(bytes)),
        }
    }

    /// Returns the location of an entry's value in the object table, or `None` if the value is stored in the cell.
    #[inline(always)]
    pub fn outside(self, cell: u32) -> Option<At> {
        let header = self.header(cell);
        if !header.has(entry::OUTSIDE) {
            return None;
        }
        Some(At { kind: header.kind(), number: entry::object_number(self.arena.memory(), cell, header) })
    }

    /// Returns an entry's string if it is stored outside the cell.
    #[inline]
    pub fn long_string(self, cell: u32) -> Option<&'s Arc<Vec<u8>>> {
        self.outside(cell).filter(|at| at.kind == Kind::String).map(|at| self.objects.string(at.number))
    }

    /// Returns an entry's expiry time, in Unix milliseconds.
    #[inline(always)]
    pub fn expiry(self, cell: u32) -> Option<u64> {
        self.header(cell).has(entry::VOLATILE).then(|| entry::deadline(self.arena.memory(), cell))
    }

    /// Returns an entry's idle time in seconds, and its LFU counter.
    #[inline]
    pub fn usage(self, cell: u32, now: u64) -> (u64, u8) {
        let clock = self.header(cell).clock();
        (self.clock.idle_seconds(clock, now), self.clock.frequency(clock, now))
    }

    /// Returns the bytes that an entry uses, including its table overhead and heap allocations.
    pub fn memory_usage(self, cell: u32) -> usize {
        let header = self.header(cell);
        let mut bytes = arena::cell_size(header.class()) + table::BYTES_PER_ENTRY;
        if let Some(at) = self.outside(cell) {
            bytes += ObjectTable::place_bytes(at.kind) + self.objects.heap_bytes(at);
        }
        if header.has(entry::LONG_KEY) {
            bytes += size_of::<Box<[u8]>>() + self.key(cell).len();
        }
        if header.has(entry::VOLATILE) {
            bytes += size_of::<u32>();
        }
        bytes
    }

    /// Returns the cell of a key, even if the key has expired.
    pub fn find(self, db: Db, hash: u64, key: &[u8]) -> Option<u32> {
        let table = self.databases[db.index()].table(Slot::of_key(key).index(), hash)?;
        table.find(self.arena.memory(), hash, |cell| self.key(cell) == key).map(|(_, cell)| cell)
    }

    /// Visits the entries with this name that `is_wanted` selects and that have expiring parts, each with its `next_expiry`.
    pub fn visit_named(self, db: Db, name: Name, is_wanted: impl Fn(u32) -> bool, mut visit: impl FnMut(u32, u64)) {
        let (slot, hash) = name.parts();
        let Some(table) = self.databases[db.index()].table(slot, hash) else { return };
        table.find(self.arena.memory(), hash, |cell| {
            if is_wanted(cell)
                && self.hasher.hash(self.key(cell)) == hash
                && let Some(time) = self.next_expiry(cell)
            {
                visit(cell, time);
            }
            false
        });
    }

    /// Among the entries of this name and type, returns the one whose part expires first, and its `next_expiry`.
    pub fn first_to_expire(self, db: Db, name: Name, kind: Kind) -> Option<((Place, u32), u64)> {
        let mut first: Option<(u64, u32)> = None;
        let visit = |cell, time| first = Some(first.map_or((time, cell), |first| first.min((time, cell))));
        self.visit_named(db, name, |cell| self.kind(cell) == kind, visit);
        let (time, cell) = first?;
        let (slot, hash) = name.parts();
        let table = self.databases[db.index()].table(slot, hash)?;
        Some((table.find(self.arena.memory(), hash, |other| other == cell)?, time))
    }

    /// Iterates over the cells of a slot.
    pub fn cells(self, db: Db, slot: Slot) -> impl Iterator<Item = u32> {
        self.databases[db.index()].entries(slot.index(), self.arena.memory())
    }
}
