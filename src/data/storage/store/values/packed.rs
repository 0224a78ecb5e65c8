//! Keeps small collections in their entries, in [packed form](crate::types::packed).
//!
//! A collection is packed when it is stored whole, and packed again after each edit. Once it has outgrown its entry, it stays in the
//! object table, so no series of edits converts it back and forth.
//!
//! **Invariant:** packed collections never take the arena's room from keys. None is packed once the arena is half full. From three
//! quarters, [`Store::make_room`] moves them out. The tests fill a small arena both ways.

use crate::key::Key;
use crate::store::cells::arena::{self, Fullness};
use crate::store::entry::{self, Header, OUTSIDE};
use crate::store::table::Place;
use crate::store::write::{Content, fits};
use crate::store::{Deadline, Handle, Store};
use crate::types::packed::{Packer, Unpacker};
use crate::types::value::views::Views;
use crate::types::value::{Object, Value};
use coreslot_base::ids::Db;
use coreslot_base::simulation::{Conversion, Threshold};

/// A store's state for packed collections.
#[derive(Default)]
pub struct Packing {
    pub views: Views,
    /// The start of the form that is being packed.
    head: Vec<u8>,
    /// The next arena run that `make_room` examines. `None` if no collection was packed since it last passed all runs.
    next_run: Option<usize>,
}

impl Packing {
    /// Must be called for each collection that enters the arena.
    pub fn note_packed(&mut self) {
        self.next_run = Some(0);
    }
}

impl Store {
    /// Stores a collection or a long string at `key`. `found` is the key's existing entry, if any.
    #[allow(clippy::too_many_arguments)] // Those of `store`.
    pub(in crate::store) fn store_object(
        &mut self,
        db: Db,
        key: &Key<'_>,
        found: Option<(Place, u32)>,
        mut object: Object,
        flags: u64,
        deadline: Deadline,
        now: u64,
    ) -> Handle {
        if let Object::Hash(hash) = &mut object {
            self.objects.schemas.share(hash, self.hasher);
        }
        let mut head = std::mem::take(&mut self.packing.head);
        let has_room = self.arena.fullness() == Fullness::Low;
        let content = match has_room.then(|| self.pack(key, object.value(), &mut head)).flatten() {
            Some(rest) => {
                self.packing.note_packed();
                Conversion::Packed.reached(self.observers.snapshot.is_some());
                Content::Packed(object.kind(), [&head, rest])
            }
            None => Content::Object(object),
        };
        let handle = self.store(db, key, found, content, flags, deadline, now);
        self.packing.head = head;
        handle
    }

    /// Writes the start of the packed form to `head` and returns the rest, if the form fits into an entry with `key`.
    #[inline(always)]
    fn pack<'v>(&self, key: &Key<'_>, value: Value<'v>, head: &mut Vec<u8>) -> Option<&'v [u8]> {
        head.clear();
        // The simulator lowers this limit together with the table split threshold, so that small values reach it.
        let limit = Threshold::TableSplit.scale(arena::LARGEST_ENTRY);
        let rest = value.pack(&mut Packer { head, hasher: self.hasher, limit })?;
        let size = head.len() + rest.len();
        (size <= limit && fits(key.bytes, size)).then_some(rest)
    }

    /// Replaces the packed collection in `cell` with its edited copy. Returns the entry's cell, which may have changed.
    #[inline(never)]
    pub(in crate::store) fn repack(
        &mut self,
        db: Db,
        key: &Key<'_>,
        (place, cell): (Place, u32),
        object: Object,
    ) -> u32 {
        let mut head = std::mem::take(&mut self.packing.head);
        let cell = match self.pack(key, object.value(), &mut head) {
            Some(rest) => {
                let old = Header::read(self.arena.memory(), cell);
                let new = old.with_value_len(head.len() + rest.len());
                let moved = self.reshape_keeping(db, place, cell, [old, new], 0);
                if moved != cell {
                    // It may have moved to a run that `make_room` has passed.
                    self.packing.next_run.get_or_insert(0);
                    Conversion::Resized.reached(self.observers.snapshot.is_some());
                }
                entry::write_value(self.arena.memory_mut(), moved, new, [&head, rest]);
                moved
            }
            None => {
                Conversion::Outgrown.reached(self.observers.snapshot.is_some());
                self.move_out(db, place, cell, object)
            }
        };
        self.packing.head = head;
        cell
    }

    /// Replaces the packed collection in `cell` with `object`, in the object table. Returns the entry's new cell.
    fn move_out(&mut self, db: Db, place: Place, cell: u32, object: Object) -> u32 {
        let old = Header::read(self.arena.memory(), cell);
        let new = old.with(OUTSIDE, true).with_value_len(entry::NUMBER);
        let cell = self.reshape_keeping(db, place, cell, [old, new], 0);
        self.attach_object(cell, new, object);
        cell
    }

    /// Returns a copy of the collection in `cell`, if it is packed.
    pub(in crate::store) fn unpacked(&self, cell: u32) -> Option<Object> {
        let (kind, bytes) = self.contents().packed(cell)?;
        Some(Object::unpack(kind, Unpacker::new(bytes, self.hasher)))
    }

    /// If the arena is crowded, moves the packed collections of one run out of it. Returns whether more runs remain. Any handle
    /// may become invalid.
    #[inline]
    pub(crate) fn make_room(&mut self) -> bool {
        let Some(run) = self.packing.next_run.filter(|_| self.arena.fullness() == Fullness::Crowded) else {
            return false;
        };
        self.unpack_run(run);
        self.packing.next_run = Some(run + 1).filter(|next| *next < self.arena.run_count());
        true
    }

    #[cold]
    fn unpack_run(&mut self, run: usize) {
        let databases = self.databases_in_use();
        for cell in self.arena.cells_in(run) {
            // The cell may hold a table, or belong to a flushed slot. The lookup fails then.
            if Header::read(self.arena.memory(), cell).is_packed()
                && let Some((db, place)) = self.find_entry(&databases, cell)
                && let Some(object) = self.unpacked(cell)
            {
                Conversion::Displaced.reached(self.observers.snapshot.is_some());
                self.move_out(db, place, cell, object);
            }
        }
    }
}

#[cfg(test)]
mod tests;
