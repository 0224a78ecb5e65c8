//! Partial updates of strings, and the encoding that OBJECT ENCODING reports for strings.

use crate::key::Key;
use crate::store::change::Extent;
use crate::store::entry::{self, Header, OUTSIDE, RAW};
use crate::store::table::Place;
use crate::store::write::{Content, fits};
use crate::store::{Deadline, Handle, Store};
use crate::types::value::{Kind, Object};
use coreslot_base::heap::touched;
use coreslot_base::ids::Db;
use std::ops::Range;
use std::slice;
use std::sync::Arc;

/// The longest string Redis embeds in its object. Source: `OBJ_ENCODING_EMBSTR_SIZE_LIMIT`.
const MAX_EMBSTR_LEN: usize = 44;
/// The maximum spare capacity of a growing string, in bytes. A string that is shorter than this grows to a capacity of twice its
/// length. Source: `SDS_MAX_PREALLOC`.
const MAX_PREALLOC: usize = 1 << 20;

impl Store {
    /// Appends `tail` to the string at `key`, creating it if needed. Returns the new length. The caller must check the type and
    /// the length limit.
    pub fn append(&mut self, db: Db, key: &Key<'_>, tail: &[u8], now: u64) -> usize {
        let Some((place, cell)) = self.locate_string(db, key, now) else {
            self.set_string(db, key, tail, Deadline::Clear, now);
            return tail.len();
        };
        let length = self.string(self.handle(cell)).map_or(0, <[u8]>::len);
        let added = length..length + tail.len();
        self.before_edit(db, key, cell, Extent::Ranges(slice::from_ref(&added)));
        let cell = self.make_editable(db, key, (place, cell), added.end, now);
        self.edit_stored(self.handle(cell), added.end, |bytes| bytes[length..].copy_from_slice(tail));
        self.after_edit(db, key, cell, true, false);
        added.end
    }

    /// Overwrites part of the string at `key`, padding with zeros up to `offset`. Returns the new length. The caller must check
    /// the type and the length limit.
    pub fn set_range(&mut self, db: Db, key: &Key<'_>, offset: usize, part: &[u8], now: u64) -> usize {
        let end = offset + part.len();
        self.edit_ranges(db, key, slice::from_ref(&(offset..end)), now, |bytes| {
            bytes[offset..end].copy_from_slice(part);
            (bytes.len(), true)
        })
    }

    /// Runs `edit` on the string at `key`, after creating it or padding it with zeros to at least `min_len` bytes. Keeps the TTL
    /// and sets the encoding to "raw". The caller must check the type.
    pub fn edit_string<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        min_len: usize,
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        self.edit_string_if(db, key, min_len, now, |bytes| (edit(bytes), true))
    }

    /// Like `edit_string`, but `edit` also returns whether it changed anything. It must return true if the string grew.
    pub fn edit_string_if<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        min_len: usize,
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> (R, bool),
    ) -> R {
        self.change_string(db, key, min_len, Extent::Part, now, edit)
    }

    /// Like [`edit_string_if`](Self::edit_string_if), for an edit that stays within `ranges`. A running snapshot can then
    /// preserve just those ranges instead of the whole string.
    pub fn edit_ranges<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        ranges: &[Range<usize>],
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> (R, bool),
    ) -> R {
        let length = ranges.iter().map(|range| range.end).max().unwrap_or(0);
        self.change_string(db, key, length, Extent::Ranges(ranges), now, edit)
    }

    #[inline(always)]
    fn change_string<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        min_len: usize,
        extent: Extent<'_>,
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> (R, bool),
    ) -> R {
        let Some((place, cell)) = self.locate_string(db, key, now) else {
            let mut bytes = vec![0; min_len];
            let (result, _) = edit(&mut bytes);
            let content =
                if fits(key.bytes, min_len) { Content::Bytes(&bytes) } else { Content::Object(Object::string(bytes)) };
            self.store(db, key, self.locate(db, key), content, RAW, Deadline::Keep, now);
            return result;
        };
        self.before_edit(db, key, cell, extent);
        let cell = self.make_editable(db, key, (place, cell), min_len, now);
        let (result, is_changed) = self.edit_stored(self.handle(cell), min_len, edit);
        self.after_edit(db, key, cell, is_changed, false);
        result
    }

    /// Prepares a string for an edit: sets its encoding to "raw" and updates its LRU time or LFU counter. An inline string is
    /// padded to `min_len` bytes, or moved to the heap if that length does not fit in a cell. Returns the entry's cell, which may
    /// have changed.
    #[inline]
    fn make_editable(&mut self, db: Db, key: &Key<'_>, (place, cell): (Place, u32), min_len: usize, now: u64) -> u32 {
        let old = Header::read(self.arena.memory(), cell);
        let new = old.with(RAW, true).with_clock(self.clock.used(old.clock(), now, &mut self.random));
        if old.has(OUTSIDE) {
            new.write(self.arena.memory_mut(), cell);
            cell
        } else if fits(key.bytes, min_len) {
            let new = new.with_value_len(min_len.max(old.value_len()));
            let cell = self.reshape(db, place, cell, old, new);
            entry::value_part_mut(self.arena.memory_mut(), cell, new)[old.value_len()..].fill(0);
            cell
        } else {
            let mut bytes = Vec::with_capacity(min_len);
            bytes.extend_from_slice(entry::value_part(self.arena.memory(), cell, old));
            let new = new.with(OUTSIDE, true).with_value_len(entry::NUMBER);
            let cell = self.reshape(db, place, cell, old, new);
            self.attach_object(cell, new, Object::string(bytes));
            cell
        }
    }

    fn edit_stored<R>(&mut self, handle: Handle, min_len: usize, edit: impl FnOnce(&mut [u8]) -> R) -> R {
        let header = self.header(handle);
        if !header.has(OUTSIDE) {
            return edit(entry::value_part_mut(self.arena.memory_mut(), handle.0, header));
        }
        let number = entry::object_number(self.arena.memory(), handle.0, header);
        // Measure the capacity first: if a snapshot shares the string, `make_mut` replaces it with a copy without spare capacity.
        let before = touched(self.objects.string(number).capacity());
        let bytes = Arc::make_mut(self.objects.string_mut(number));
        if bytes.len() < min_len {
            if min_len > bytes.capacity() {
                bytes.reserve_exact(min_len - bytes.len() + min_len.min(MAX_PREALLOC));
            }
            bytes.resize(min_len, 0);
        }
        self.used.heap = self.used.heap - before + touched(bytes.capacity());
        edit(bytes)
    }

    #[inline]
    fn locate_string(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<(Place, u32)> {
        self.locate_live(db, key, now).filter(|(_, cell)| self.contents().kind(*cell) == Kind::String)
    }

    /// Returns a copy-on-write reference to an entry's string, if it is stored outside the cell.
    pub fn share_string(&self, handle: Handle) -> Option<Arc<Vec<u8>>> {
        self.assert_live(handle);
        self.contents().long_string(handle.0).cloned()
    }

    /// Returns the name that OBJECT ENCODING reports.
    pub fn encoding(&self, handle: Handle) -> &'static str {
        let Some(value) = self.string(handle) else { return self.with_value(handle, |value| value.encoding()) };
        if self.header(handle).has(RAW) || value.len() > MAX_EMBSTR_LEN {
            "raw"
        } else if is_integer(value) {
            "int"
        } else {
            "embstr"
        }
    }
}

/// Returns whether `text` is the canonical decimal form of an `i64`.
fn is_integer(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', rest @ ..] => rest.len() < 19 && rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    canonical && std::str::from_utf8(text).is_ok_and(|text| text.parse::<i64>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::model_tests::store;

    #[test]
    fn encodings_match_redis() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        for (value, encoding) in [
            ("0", "int"),
            ("-1", "int"),
            ("9223372036854775807", "int"),
            ("-9223372036854775808", "int"),
            ("9223372036854775808", "embstr"),
            ("-0", "embstr"),
            ("01", "embstr"),
            ("+1", "embstr"),
            ("", "embstr"),
            ("-", "embstr"),
            (&"x".repeat(44), "embstr"),
            (&"x".repeat(45), "raw"),
            (&"x".repeat(5000), "raw"),
        ] {
            let handle = store.set_string(Db(0), &key, value.as_bytes(), Deadline::Clear, 1);
            assert_eq!(store.encoding(handle), encoding, "{value}");
        }
    }

    #[test]
    fn partial_update_makes_string_raw() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        assert_eq!(store.append(Db(0), &key, b"12", 1), 2);
        let handle = store.peek(Db(0), &key, 1).unwrap();
        assert_eq!(store.encoding(handle), "int");
        assert_eq!(store.append(Db(0), &key, b"3", 1), 3);
        let handle = store.peek(Db(0), &key, 1).unwrap();
        assert_eq!((store.encoding(handle), store.string(handle)), ("raw", Some(&b"123"[..])));
        let handle = store.set_string(Db(0), &key, b"123", Deadline::Keep, 1);
        assert_eq!(store.encoding(handle), "int");
    }

    #[test]
    fn outgrowing_cell_keeps_contents_and_ttl() {
        let (mut store, hasher) = store(1);
        let key = hasher.key(b"k");
        store.set_string(Db(0), &key, b"start", Deadline::At(99), 1);
        assert_eq!(store.set_range(Db(0), &key, 5000, b"end", 1), 5003);
        assert_eq!(store.append(Db(0), &key, b"!", 1), 5004);
        let handle = store.peek(Db(0), &key, 1).unwrap();
        let value = store.string(handle).unwrap();
        assert!(value.starts_with(b"start\0\0") && value.ends_with(b"\0end!"));
        assert_eq!(store.deadline(handle), Some(99));
    }
}
