//! Per-entry snapshot state, indexed by cell. It matters only for entries in slots that the snapshot has not finished scanning.

use crate::rdb::undo::Undo;
use std::collections::BTreeMap;
use std::ops::Range;

/// The number of 64-bit words in a page of the `done` bitmap. One page covers 256 KiB of the arena.
const WORDS_PER_PAGE: usize = 512;

/// The original state of an entry whose only changes have been to its TTL or to ranges of its string.
pub struct Original {
    pub expiry: Option<u64>,
    pub undo: Option<Box<Undo>>,
}

impl Original {
    fn bytes(&self) -> usize {
        2 * size_of::<(u32, Original)>() + self.undo.as_ref().map_or(0, |undo| size_of::<Undo>() + undo.heap_bytes())
    }
}

#[derive(Default)]
pub struct Notes {
    /// A bitmap of the entries to skip: those that are already queued for output or written, and those that are newer than the
    /// snapshot. Its size is at most 1/64 of the arena's.
    done: Vec<Option<Box<[u64; WORDS_PER_PAGE]>>>,
    pages: usize,
    original: BTreeMap<u32, Original>,
    original_bytes: usize,
}

/// Returns the page, word and mask of a cell's bit.
fn bit(cell: u32) -> (usize, usize, u64) {
    (cell as usize / 64 / WORDS_PER_PAGE, cell as usize / 64 % WORDS_PER_PAGE, 1 << (cell % 64))
}

impl Notes {
    pub fn is_done(&self, cell: u32) -> bool {
        let (page, word, mask) = bit(cell);
        matches!(self.done.get(page), Some(Some(page)) if page[word] & mask != 0)
    }

    pub fn set_done(&mut self, cell: u32, is_done: bool) {
        if self.is_done(cell) == is_done {
            return;
        }
        let (page, word, mask) = bit(cell);
        self.done.resize(self.done.len().max(page + 1), None);
        self.pages += usize::from(self.done[page].is_none());
        self.done[page].get_or_insert_with(|| Box::new([0; WORDS_PER_PAGE]))[word] ^= mask;
    }

    /// Updates the state of an entry that has moved to another cell.
    pub fn relocate(&mut self, from: u32, to: u32) {
        self.set_done(to, self.is_done(from));
        if let Some(original) = self.original.remove(&from) {
            self.original.insert(to, original);
        }
    }

    /// Saves an entry's expiry time, unless a previous change has already saved it.
    pub fn save_expiry(&mut self, cell: u32, expiry: Option<u64>) {
        self.update(cell, expiry, |_| ());
    }

    /// Saves `ranges` of an entry's string. Returns false if the value should be serialized instead.
    pub fn save_ranges(&mut self, cell: u32, expiry: Option<u64>, string: &[u8], ranges: &[Range<usize>]) -> bool {
        self.update(cell, expiry, |original| {
            original.undo.get_or_insert_with(|| Undo::new(string).into()).save(string, ranges)
        })
    }

    fn update<T>(&mut self, cell: u32, expiry: Option<u64>, change: impl FnOnce(&mut Original) -> T) -> T {
        let mut original = self.take_original(cell).unwrap_or(Original { expiry, undo: None });
        let result = change(&mut original);
        self.original_bytes += original.bytes();
        self.original.insert(cell, original);
        result
    }

    pub fn take_original(&mut self, cell: u32) -> Option<Original> {
        self.original.remove(&cell).inspect(|original| self.original_bytes -= original.bytes())
    }

    pub fn original_bytes(&self) -> usize {
        self.original_bytes
    }

    pub fn bitmap_bytes(&self) -> usize {
        self.pages * size_of::<[u64; WORDS_PER_PAGE]>() + size_of_val(&self.done[..])
    }
}
