//! Preserves the original content of a string that is edited in place, by saving each block before it is overwritten.

use std::collections::BTreeMap;
use std::ops::Range;

const BLOCK: usize = 64;

/// The data needed to reconstruct a string after it has been partly overwritten or extended.
pub struct Undo {
    length: usize,
    blocks: BTreeMap<usize, [u8; BLOCK]>,
}

impl Undo {
    pub fn new(string: &[u8]) -> Undo {
        Undo { length: string.len(), blocks: BTreeMap::new() }
    }

    /// Returns the original length.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Estimates the memory of the saved blocks, assuming the worst case of half-full B-tree nodes.
    pub fn heap_bytes(&self) -> usize {
        self.blocks.len().next_multiple_of(6) * 2 * size_of::<(usize, [u8; BLOCK])>()
    }

    /// Saves the `ranges` of `string`, which are about to change. Returns false without saving them if copying the whole string
    /// would not take much more memory.
    pub fn save(&mut self, string: &[u8], ranges: &[Range<usize>]) -> bool {
        let old = ranges.iter().map(|range| range.start..range.end.min(self.length)).filter(|range| !range.is_empty());
        if self.heap_bytes() + 2 * old.clone().map(|range| range.len()).sum::<usize>() > self.length / 2 {
            return false;
        }
        for start in old.flat_map(|range| (range.start / BLOCK * BLOCK..range.end).step_by(BLOCK)) {
            let copy = || std::array::from_fn(|index| string.get(start + index).copied().unwrap_or(0));
            self.blocks.entry(start).or_insert_with(copy);
        }
        true
    }

    /// Appends the original content of a `range` of `string` to `out`.
    pub fn restore(&self, string: &[u8], range: Range<usize>, out: &mut Vec<u8>) {
        let mut at = range.start;
        for (&start, block) in self.blocks.range(range.start / BLOCK * BLOCK..range.end) {
            let (from, to) = (start.max(at), (start + BLOCK).min(range.end));
            out.extend_from_slice(&string[at..from]);
            out.extend_from_slice(&block[from - start..to - start]);
            at = to;
        }
        out.extend_from_slice(&string[at..range.end]);
    }
}
