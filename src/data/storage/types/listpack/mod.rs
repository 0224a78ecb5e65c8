//! The listpack: a sequence of short strings and integers in a single allocation. It uses Redis 7.0's format, so it is saved and
//! loaded without conversion.
//!
//! ```text
//! total bytes: u32 | entry count: u16, 65535 = unknown | entry ... | 0xFF
//! entry: encoding, value | back length: the size of the encoding and value, 7 bits per byte, read backwards
//!
//! 0xxxxxxx               integer 0..=127          11110000 u32      string up to 4 GiB
//! 10llllll               string up to 63 bytes    11110001 i16      11110010 i24
//! 110xxxxx xxxxxxxx      integer of 13 bits       11110011 i32      11110100 i64
//! 1110llll llllllll      string up to 4095 bytes  11111111          terminator
//! ```
//!
//! A string in canonical integer form is stored as an integer, which is smaller and yields the same text. Invariant: the bytes
//! are always valid; [`from_bytes`](Listpack::from_bytes) fully validates external input. All integers are little-endian.

mod encoding;
mod packed;
mod skip;

use super::block::Block;
use crate::codec;
use coreslot_base::bytes::are_equal;
use coreslot_base::hash::HashSet;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::number::parse_i64;
use encoding::{
    Encoded, back_length, back_length_len, checked_length, entry_length, entry_size, short_size, sign_extended,
    widen_back_lengths,
};
use smallvec::SmallVec;

const HEADER: usize = 6;
const END: u8 = 0xFF;
/// The encoding of an empty listpack.
const EMPTY: [u8; HEADER + 1] = [HEADER as u8 + 1, 0, 0, 0, 0, 0, END];
const COUNT_UNKNOWN: u16 = u16::MAX;
/// The maximum size of a listpack in bytes. Source: Redis 7.0 `LISTPACK_MAX_SAFETY_SIZE`.
const MAX_BYTES: usize = 1 << 30;

/// A packed sequence of strings and integers. It does not allocate until the first insertion.
#[derive(Clone, Default)]
pub struct Listpack {
    bytes: Block,
}

/// The byte offset of an entry. Valid until the listpack is modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place(pub(super) usize);

/// An entry's value.
#[derive(Clone, Copy, Debug)]
pub enum Entry<'l> {
    /// A string stored as an integer.
    Int(i64),
    /// Any string.
    Bytes(&'l [u8]),
}

/// An entry with its physical layout.
pub struct RawEntry<'l> {
    /// The decoded value.
    pub value: Entry<'l>,
    /// The entry's byte range in the listpack.
    pub entry: std::ops::Range<usize>,
    /// The size in bytes of the back length, which is the last part of `entry`.
    pub back: usize,
}

impl<'l> Entry<'l> {
    /// Returns the value as text. An integer is formatted into `buffer`.
    #[inline]
    pub fn text<'t>(self, buffer: &'t mut itoa::Buffer) -> &'t [u8]
    where
        'l: 't,
    {
        match self {
            Entry::Int(value) => buffer.format(value).as_bytes(),
            Entry::Bytes(bytes) => bytes,
        }
    }

    /// Returns whether the value's text is `text`.
    pub fn is(self, text: &[u8]) -> bool {
        match self {
            Entry::Int(value) => parse_i64(text) == Some(value),
            Entry::Bytes(bytes) => bytes == text,
        }
    }

    /// Returns the value as an integer, or `None` if it is a string that does not parse as an integer.
    #[inline]
    pub fn as_int(self) -> Option<i64> {
        match self {
            Entry::Int(value) => Some(value),
            Entry::Bytes(bytes) => parse_i64(bytes),
        }
    }

    /// Returns a copy of the value as text.
    pub fn to_vec(self) -> Vec<u8> {
        self.text(&mut itoa::Buffer::new()).to_vec()
    }

    /// Returns the length of the value as text.
    pub fn text_len(self) -> usize {
        self.text(&mut itoa::Buffer::new()).len()
    }
}

impl PartialEq for Entry<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.text(&mut itoa::Buffer::new()) == other.text(&mut itoa::Buffer::new())
    }
}

impl PartialEq for Listpack {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl std::fmt::Debug for Listpack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl Listpack {
    /// Validates a listpack from an RDB file.
    pub(crate) fn from_rdb(bytes: Vec<u8>) -> Result<Listpack, codec::Error> {
        Listpack::from_bytes(bytes).ok_or(codec::Error::Corrupt("Listpack integrity check failed."))
    }

    /// Creates an empty listpack.
    pub fn new() -> Listpack {
        Listpack::default()
    }

    /// Fully validates untrusted bytes as a listpack.
    pub fn from_bytes(bytes: Vec<u8>) -> Option<Listpack> {
        let end = bytes.len().checked_sub(1).filter(|&end| end >= HEADER && bytes[end] == END)?;
        let declared = u32::from_le_bytes(bytes[..4].try_into().ok()?);
        if declared as usize != bytes.len() {
            return None;
        }
        let (mut at, mut count, mut narrow) = (HEADER, 0, Vec::new());
        while at < end {
            count += 1;
            if let Some(size) = short_size(bytes[at]) {
                at += size;
                if at > end || usize::from(bytes[at - 1]) != size - 1 {
                    return None;
                }
                continue;
            }
            let length = checked_length(&bytes[at..end])?;
            let (back, back_len) = back_length(length);
            at += length;
            if bytes[at..end].starts_with(&back[..back_len]) {
                at += back_len;
            } else if back[0] == 0 && bytes[at] == 0x7F && bytes[at + 1..end].starts_with(&back[2..back_len]) {
                narrow.push(at);
                at += back_len - 1;
            } else {
                return None;
            }
        }
        let bytes = if narrow.is_empty() { bytes } else { widen_back_lengths(&bytes, &narrow)? };
        let listpack = Listpack { bytes: Block::of(bytes) };
        let declared = listpack.header_count();
        (declared == COUNT_UNKNOWN || usize::from(declared) == count).then_some(listpack)
    }

    /// Returns whether the entries at even indexes have distinct texts.
    pub(crate) fn has_unique_keys(&self) -> bool {
        let mut keys = HashSet::with_capacity_and_hasher(self.len().div_ceil(2), Default::default());
        let mut entries = self.iter();
        while let Some(key) = entries.next() {
            // Foreign listpacks can store an integer as text.
            let key = match key {
                Entry::Int(value) => Ok(value),
                Entry::Bytes(text) => parse_i64(text).ok_or(text),
            };
            if !keys.insert(key) {
                return false;
            }
            entries.next();
        }
        true
    }

    /// Returns the encoded bytes, in Redis's format.
    pub fn as_bytes(&self) -> &[u8] {
        if self.bytes.is_empty() { &EMPTY } else { &self.bytes[..self.end() + 1] }
    }

    /// Returns the whole buffer, including spare capacity. Unlike `as_bytes`, this does not read the buffer, so it is suitable
    /// for prefetching.
    pub fn room(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes.heap_bytes()
    }

    /// Sets the capacity to `bytes`, or to the current size if that is larger.
    pub fn set_room(&mut self, bytes: usize) {
        if !self.bytes.is_empty() {
            self.bytes.set_room(bytes.max(self.end() + 1));
        }
    }

    /// Returns the number of entries. O(1), unless the count has ever exceeded 65534 and the header records it as unknown.
    #[inline]
    pub fn len(&self) -> usize {
        match self.header_count() {
            COUNT_UNKNOWN => self.iter().count(),
            count => usize::from(count),
        }
    }

    /// Returns whether the listpack is empty.
    pub fn is_empty(&self) -> bool {
        self.end() == HEADER
    }

    /// Returns whether the listpack can grow by `bytes` without exceeding the maximum size.
    pub fn may_add(&self, bytes: usize) -> bool {
        self.end() + 1 + bytes <= MAX_BYTES
    }

    /// Adds `text` at the end.
    pub fn push_back(&mut self, text: &[u8]) {
        self.splice(self.end(), 0, &Encoded::text(text), 1);
    }

    /// Adds the integer `value` at the end.
    pub fn push_back_int(&mut self, value: i64) {
        self.splice(self.end(), 0, &Encoded::int(value), 1);
    }

    /// Adds integers at the end, and resizes the listpack once.
    pub(crate) fn push_back_ints<const N: usize>(&mut self, values: [i64; N]) {
        let entries = values.map(Encoded::int);
        let mut gap = self.make_gap(self.end(), 0, entries.iter().map(Encoded::size).sum(), N as isize);
        for entry in &entries {
            entry.write(gap.split_off_mut(..entry.size()).expect("the gap fits all entries"));
        }
    }

    /// Adds `text` at the start.
    pub fn push_front(&mut self, text: &[u8]) {
        self.splice(HEADER, 0, &Encoded::text(text), 1);
    }

    /// Inserts `text` before the entry at `place`. Returns the new entry's position.
    pub fn insert_before(&mut self, place: Place, text: &[u8]) -> Place {
        self.splice(place.0, 0, &Encoded::text(text), 1);
        place
    }

    /// Inserts `text` after the entry at `place`. Returns the new entry's position.
    pub fn insert_after(&mut self, place: Place, text: &[u8]) -> Place {
        let after = self.after(place.0);
        self.insert_before(Place(after), text)
    }

    /// Inserts two entries before `place`, or at the end.
    pub(crate) fn insert_pair(&mut self, place: Option<Place>, first: &[u8], second: Entry<'_>) {
        let first = Encoded::text(first);
        let second = match second {
            Entry::Int(value) => Encoded::int(value),
            Entry::Bytes(text) => Encoded::text(text),
        };
        let gap = self.make_gap(place.map_or(self.end(), |place| place.0), 0, first.size() + second.size(), 2);
        let (front, back) = gap.split_at_mut(first.size());
        first.write(front);
        second.write(back);
    }

    /// Returns the position `count` entries after `place`.
    #[inline]
    pub(crate) fn skip(&self, place: Place, count: usize) -> Option<Place> {
        let entries = &self.bytes[..self.end()];
        (0..count)
            .try_fold(place.0, |at, _| Some(at + entry_size(&entries[at..])).filter(|at| *at < entries.len()))
            .map(Place)
    }

    /// Replaces the entry at `place` with `text`. `place` remains valid.
    pub fn replace(&mut self, place: Place, text: &[u8]) {
        self.splice(place.0, self.after(place.0) - place.0, &Encoded::text(text), 0);
    }

    /// Replaces the entry at `place` with an integer. `place` remains valid.
    pub fn replace_int(&mut self, place: Place, value: i64) {
        self.splice(place.0, self.after(place.0) - place.0, &Encoded::int(value), 0);
    }

    /// Deletes the entry at `place`. Returns the new position of the next entry.
    pub fn delete(&mut self, place: Place) -> Option<Place> {
        self.delete_at(place, 1)
    }

    /// Deletes up to `count` entries starting at `place`. Returns the new position of the next entry.
    pub fn delete_at(&mut self, place: Place, count: usize) -> Option<Place> {
        let (mut at, mut deleted) = (place.0, 0);
        while deleted < count && at < self.end() {
            at = self.after(at);
            deleted += 1;
        }
        self.make_gap(place.0, at - place.0, 0, -(deleted as isize));
        self.existing(place.0)
    }

    /// Deletes up to `count` entries starting at `index`. Negative indexes count from the end.
    pub fn delete_range(&mut self, index: i64, count: usize) {
        if let Some(place) = self.seek(index) {
            self.delete_at(place, count);
        }
    }

    /// Adds the entries of `other` at the end.
    pub fn append(&mut self, other: &Listpack) {
        let entries = &other.as_bytes()[HEADER..other.end()];
        self.make_gap(self.end(), 0, entries.len(), other.len() as isize).copy_from_slice(entries);
    }

    /// Returns the position of the first entry.
    #[inline]
    pub fn first(&self) -> Option<Place> {
        self.existing(HEADER)
    }

    /// Returns the position of the last entry.
    pub fn last(&self) -> Option<Place> {
        self.prev(Place(self.end()))
    }

    /// Returns the position of the entry after `place`.
    #[inline]
    pub fn next(&self, place: Place) -> Option<Place> {
        self.existing(self.after(place.0))
    }

    /// Returns the position of the entry before `place`.
    #[inline]
    pub fn prev(&self, place: Place) -> Option<Place> {
        (place.0 > HEADER).then(|| Place(self.before(place.0)))
    }

    /// Returns the position of the entry at `index`. Negative indexes count from the end.
    pub fn seek(&self, index: i64) -> Option<Place> {
        let length = self.len() as i64;
        let index = if index < 0 { index + length } else { index };
        if !(0..length).contains(&index) {
            return None;
        }
        Some(Place(match index <= length / 2 {
            true => self.skip_forward(HEADER, index as usize),
            false => self.skip_back(self.end(), (length - index) as usize),
        }))
    }

    /// Returns the entry at `place`.
    #[inline]
    pub fn get(&self, place: Place) -> Entry<'_> {
        self.decode(place.0).0
    }

    /// Searches for `text` starting at `place`, skipping `skip` entries after each comparison.
    #[inline]
    pub fn find(&self, place: Place, text: &[u8], skip: usize) -> Option<Place> {
        self.find_counting(place, text, skip).map(|(place, _)| place)
    }

    /// Like `find`, and also returns the number of earlier comparisons.
    #[inline(always)]
    pub(crate) fn find_counting(&self, place: Place, text: &[u8], skip: usize) -> Option<(Place, usize)> {
        let mut count = 0;
        let (entries, number) = (&self.as_bytes()[..self.end()], parse_i64(text));
        let mut at = place.0;
        while let Some(first) = entries.get(at) {
            let size = entry_size(&entries[at..]);
            let found = match (first, number) {
                (0x80..0xC0, _) => size == text.len() + 2 && are_equal(&entries[at + 1..at + size - 1], text),
                (0xE0..=0xF0, _) => matches!(self.decode(at).0, Entry::Bytes(bytes) if bytes == text),
                (_, Some(number)) => matches!(self.decode(at).0, Entry::Int(value) if value == number),
                (_, None) => false,
            };
            if found {
                return Some((Place(at), count));
            }
            count += 1;
            at += size;
            for _ in 0..skip {
                if at < entries.len() {
                    at += entry_size(&entries[at..]);
                }
            }
        }
        None
    }

    /// Returns a double-ended iterator over the entries.
    pub fn iter(&self) -> Iter<'_> {
        Iter { listpack: self, front: HEADER, back: self.end() }
    }

    /// Iterates over the entries from `index` on, which it seeks from the nearer end.
    pub(crate) fn iter_from(&self, index: usize) -> Iter<'_> {
        Iter { front: self.seek(index as i64).map_or(self.end(), |place| place.0), ..self.iter() }
    }

    /// Iterates over the entries with their physical layout.
    pub fn raw_entries(&self) -> impl Iterator<Item = RawEntry<'_>> {
        let mut at = HEADER;
        std::iter::from_fn(move || {
            (at < self.end()).then(|| {
                let (value, length) = self.decode(at);
                let back = back_length_len(length);
                let entry = at..at + length + back;
                at = entry.end;
                RawEntry { value, entry, back }
            })
        })
    }

    /// Returns a listpack of every other entry, starting at index `first`.
    pub fn every_other(&self, first: usize) -> Listpack {
        Listpack::from_encoded(self.encoded().skip(first).step_by(2))
    }

    /// Returns a listpack that alternates the entries of `self` and `other`.
    pub fn interleave(&self, other: &Listpack) -> Listpack {
        Listpack::from_encoded(self.encoded().zip(other.encoded()).flat_map(<[_; 2]>::from))
    }

    /// Iterates over the encoded bytes of each entry.
    fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.as_bytes()[HEADER..self.end()];
        std::iter::from_fn(move || if rest.is_empty() { None } else { rest.split_off(..entry_size(rest)) })
    }

    fn from_encoded<'e>(entries: impl Iterator<Item = &'e [u8]>) -> Listpack {
        // Each step to the next entry waits for a load, so walk them only once.
        let entries = SmallVec::<[&[u8]; 32]>::from_iter(entries);
        let mut listpack = Listpack::new();
        let mut gap = listpack.make_gap(HEADER, 0, entries.iter().map(|it| it.len()).sum(), entries.len() as isize);
        for entry in entries {
            gap.split_off_mut(..entry.len()).expect("the gap fits all entries").copy_from_slice(entry);
        }
        listpack
    }

    #[inline]
    fn header_count(&self) -> u16 {
        self.bytes.get(4..6).map_or(0, |count| u16::from_le_bytes([count[0], count[1]]))
    }

    /// Returns the offset of the terminator.
    #[inline]
    fn end(&self) -> usize {
        self.bytes.first_chunk().map_or(HEADER, |declared| u32::from_le_bytes(*declared) as usize - 1)
    }

    #[inline]
    fn existing(&self, at: usize) -> Option<Place> {
        (at < self.end()).then_some(Place(at))
    }

    #[inline(always)]
    fn after(&self, at: usize) -> usize {
        at + entry_size(&self.bytes[at..])
    }

    fn before(&self, at: usize) -> usize {
        let (mut length, mut shift, mut read) = (0, 0, at);
        loop {
            read -= 1;
            length |= usize::from(self.bytes[read] & 0x7F) << shift;
            if self.bytes[read] & 0x80 == 0 {
                return read - length;
            }
            shift += 7;
        }
    }

    /// Decodes an entry. Also returns its length, excluding the back length.
    #[inline(always)]
    fn decode(&self, at: usize) -> (Entry<'_>, usize) {
        match self.bytes[at] {
            first @ 0..0x80 => (Entry::Int(i64::from(first)), 1),
            first @ 0x80..0xC0 => {
                let length = 1 + usize::from(first & 0x3F);
                (Entry::Bytes(&self.bytes[at + 1..at + length]), length)
            }
            _ => self.decode_longer(at),
        }
    }

    /// The slow path of `decode`, for multi-byte encodings.
    fn decode_longer(&self, at: usize) -> (Entry<'_>, usize) {
        let bytes = &self.bytes[at..];
        let (first, length) = (bytes[0], entry_length(bytes));
        let entry = match first {
            ..0xE0 => Entry::Int(sign_extended(u64::from(first & 0x1F) << 8 | u64::from(bytes[1]), 13)),
            0xE0..0xF0 => Entry::Bytes(&bytes[2..length]),
            0xF0 => Entry::Bytes(&bytes[5..length]),
            _ => {
                let value = bytes[1..length].iter().rfold(0, |value, byte| value << 8 | u64::from(*byte));
                Entry::Int(sign_extended(value, 8 * (length as u32 - 1)))
            }
        };
        (entry, length)
    }

    /// Replaces `removed` bytes at `at` with `added`, and adjusts the entry count by `count`.
    fn splice(&mut self, at: usize, removed: usize, added: &Encoded<'_>, count: isize) {
        added.write(self.make_gap(at, removed, added.size(), count));
    }

    /// Replaces `removed` bytes at `at` with a gap of `size` bytes, updates the header and returns the gap. All edits go through
    /// here.
    #[inline(always)]
    fn make_gap(&mut self, at: usize, removed: usize, size: usize, count: isize) -> &mut [u8] {
        let old = self.end() + 1;
        let new = old - removed + size;
        if self.bytes.is_empty() {
            self.bytes = Block::with_room(new);
            self.bytes[..old].copy_from_slice(&EMPTY);
        }
        if new != old {
            self.bytes.splice(old, at, removed, size);
            self.bytes[..4].copy_from_slice(&(new as u32).to_le_bytes());
        }
        let declared = self.header_count();
        if declared != COUNT_UNKNOWN {
            let declared = u16::try_from(declared as isize + count).unwrap_or(COUNT_UNKNOWN);
            self.bytes[4..6].copy_from_slice(&declared.to_le_bytes());
        }
        &mut self.bytes[at..at + size]
    }
}

/// See [`Listpack::iter`].
#[derive(Clone)]
pub struct Iter<'l> {
    listpack: &'l Listpack,
    front: usize,
    back: usize,
}

impl<'l> Iterator for Iter<'l> {
    type Item = Entry<'l>;

    #[inline(always)]
    fn next(&mut self) -> Option<Entry<'l>> {
        if self.front >= self.back {
            return None;
        }
        let (entry, length) = self.listpack.decode(self.front);
        self.front += length + back_length_len(length);
        Some(entry)
    }
}

impl DoubleEndedIterator for Iter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front >= self.back {
            return None;
        }
        self.back = self.listpack.before(self.back);
        Some(self.listpack.decode(self.back).0)
    }
}

impl Defrag for Listpack {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.bytes.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests;
