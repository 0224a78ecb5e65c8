//! The IDs of the terms that were created last, so that a search can find those that its survey has missed.

use std::collections::VecDeque;

/// The log grows and shrinks in blocks of this many IDs.
const BLOCK: usize = 1024;

#[derive(Default)]
pub(crate) struct Recent {
    /// Oldest first. All but the last are full.
    blocks: VecDeque<Vec<u32>>,
    /// How many IDs have been forgotten, and how many are left.
    forgotten: u64,
    len: usize,
}

impl Recent {
    /// Returns how many IDs have ever been added.
    pub fn end(&self) -> u64 {
        self.forgotten + self.len as u64
    }

    pub fn push(&mut self, id: u32) {
        match self.blocks.back_mut() {
            Some(block) if block.len() < BLOCK => block.push(id),
            _ => self.blocks.push_back(vec![id]),
        }
        self.len += 1;
    }

    /// Returns the IDs after the first `count`, unless some of them have been forgotten.
    pub fn after(&self, count: u64) -> Option<impl Iterator<Item = u32>> {
        let first = count.checked_sub(self.forgotten)? as usize;
        Some(self.blocks.range(first / BLOCK..).flatten().skip(first % BLOCK).copied())
    }

    /// Forgets the oldest block, if that leaves at least `kept` IDs. Returns whether it did.
    pub fn trim(&mut self, kept: usize) -> bool {
        let Some(block) = self.blocks.pop_front_if(|block| self.len - block.len() >= kept) else { return false };
        self.forgotten += block.len() as u64;
        self.len -= block.len();
        true
    }

    pub fn bytes(&self) -> usize {
        let spare = self.blocks.back().map_or(0, |block| block.capacity() - block.len());
        (self.len + spare) * size_of::<u32>()
    }
}
