//! Partial updates of strings, and the encoding that is reported for them.

use crate::base::heap::touched;
use crate::base::ids::Db;
use crate::data::key::Key;
use crate::data::store::change::Extent;
use crate::data::store::entry::{self, Header, OUTSIDE, RAW};
use crate::data::store::table::Place;
use crate::data::store::write::{Content, fits};
use crate::data::store::{Deadline, Handle, Store};
use crate::data::types::value::{Kind, Object, Value};
use std::ops::Range;
use std::slice;
use std::sync::Arc;

/// The longest string Redis embeds in its object. Source: `OBJ_ENCODING_EMBSTR_SIZE_LIMIT`.
const EMBEDDED: usize = 44;
/// Strings grow by doubling up to this, then by this much. Source: `SDS_MAX_PREALLOC`.
const LARGEST_RESERVE: usize = 1 << 20;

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

    /// Runs `edit` on the string at `key`, after creating it or padding it with zeros to at least `least` bytes. Keeps the TTL
    /// and sets the encoding to "raw". The caller must check the type.
    pub fn edit_string<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        least: usize,
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        self.edit_string_if(db, key, least, now, |bytes| (edit(bytes), true))
    }

    /// Like `edit_string`, but `edit` also returns whether it changed anything. It must return true if the string grew.
    pub fn edit_string_if<R>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        least: usize,
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> (R, bool),
    ) -> R {
        self.change_string(db, key, least, Extent::Part, now, edit)
    }

    /// Like [`edit_string_if`](Self::edit_string_if), for an edit that stays within `ranges`. A snapshot then copies only those.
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
        least: usize,
        extent: Extent<'_>,
        now: u64,
        edit: impl FnOnce(&mut [u8]) -> (R, bool),
    ) -> R {
        let Some((place, cell)) = self.locate_string(db, key, now) else {
            let mut bytes = vec![0; least];
            let (result, _) = edit(&mut bytes);
            let content =
                if fits(key.bytes, least) { Content::Bytes(&bytes) } else { Content::Object(Object::string(bytes)) };
            self.store(db, key, self.locate(db, key), content, RAW, Deadline::Keep, now);
            return result;
        };
        self.before_edit(db, key, cell, extent);
        let cell = self.make_editable(db, key, (place, cell), least, now);
        let (result, is_changed) = self.edit_stored(self.handle(cell), least, edit);
        self.after_edit(db, key, cell, is_changed, false);
        result
    }

    /// Marks a string as raw and used. An inline one grows to `least` bytes, or moves to the heap. Returns the entry's new cell.
    #[inline]
    fn make_editable(&mut self, db: Db, key: &Key<'_>, (place, cell): (Place, u32), least: usize, now: u64) -> u32 {
        let old = Header::read(self.arena.memory(), cell);
        let new = old.with(RAW, true).with_clock(self.clock.used(old.clock(), now, &mut self.random));
        if old.has(OUTSIDE) {
            new.write(self.arena.memory_mut(), cell);
            cell
        } else if fits(key.bytes, least) {
            let new = new.with_value_len(least.max(old.value_len()));
            let cell = self.reshape(db, place, cell, old, new);
            entry::value_part_mut(self.arena.memory_mut(), cell, new)[old.value_len()..].fill(0);
            cell
        } else {
            let mut bytes = Vec::with_capacity(least);
            bytes.extend_from_slice(entry::value_part(self.arena.memory(), cell, old));
            let new = new.with(OUTSIDE, true).with_value_len(entry::NUMBER);
            let cell = self.reshape(db, place, cell, old, new);
            self.attach_object(cell, new, Object::string(bytes));
            cell
        }
    }

    fn edit_stored<R>(&mut self, handle: Handle, least: usize, edit: impl FnOnce(&mut [u8]) -> R) -> R {
        let header = self.header(handle);
        if !header.has(OUTSIDE) {
            return edit(entry::value_part_mut(self.arena.memory_mut(), handle.0, header));
        }
        let number = entry::object_number(self.arena.memory(), handle.0, header);
        // Measure the capacity first: if a snapshot shares the string, `make_mut` replaces it with a copy without spare capacity.
        let before = touched(self.objects.string(number).capacity());
        let bytes = Arc::make_mut(self.objects.string_mut(number));
        if bytes.len() < least {
            if least > bytes.capacity() {
                bytes.reserve_exact(least - bytes.len() + least.min(LARGEST_RESERVE));
            }
            bytes.resize(least, 0);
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
        let value = match self.value(handle) {
            Value::Bytes(bytes) => bytes,
            collection => return collection.encoding(),
        };
        if self.header(handle).has(RAW) || value.len() > EMBEDDED {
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
    use crate::data::store::model_tests::store;

    #[test]
    fn encodings_are_those_redis_would_choose() {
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
