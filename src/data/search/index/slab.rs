//! A table with dense IDs, which grows and shrinks in small blocks.

use roaring::RoaringBitmap;

/// The entries of a block.
const BLOCK: usize = 1024;

/// A free entry has the default value. The lowest free ID is used first.
#[derive(Default)]
pub(crate) struct Slab<T> {
    blocks: Vec<Vec<T>>,
    free: RoaringBitmap,
    end: u32,
    used: u32,
}

impl<T: Default> Slab<T> {
    /// Returns an ID above all that are in use.
    pub fn end(&self) -> u32 {
        self.end
    }

    #[inline]
    pub fn get(&self, id: u32) -> Option<&T> {
        self.blocks.get(id as usize / BLOCK)?.get(id as usize % BLOCK)
    }

    pub fn get_mut(&mut self, id: u32) -> Option<&mut T> {
        self.blocks.get_mut(id as usize / BLOCK)?.get_mut(id as usize % BLOCK)
    }

    pub fn insert(&mut self, value: T) -> u32 {
        self.used += 1;
        if let Some(id) = self.free.min() {
            self.free.remove(id);
            self[id] = value;
            return id;
        }
        match self.blocks.last_mut() {
            Some(block) if block.len() < BLOCK => block.push(value),
            _ => self.blocks.push(vec![value]),
        }
        self.end += 1;
        self.end - 1
    }

    pub fn remove(&mut self, id: u32) -> T {
        let is_new = self.free.insert(id);
        debug_assert!(is_new, "an ID is freed once");
        self.used -= 1;
        std::mem::take(&mut self[id])
    }

    /// Frees the last block if none of its entries is in use. Returns whether it did.
    pub fn trim(&mut self) -> bool {
        let Some(block) = self.blocks.last() else { return false };
        self.free.contains_range(self.end - block.len() as u32..self.end) && self.drop_block()
    }

    /// Drops the last block. Returns false if there was none.
    pub fn drop_block(&mut self) -> bool {
        let Some(block) = self.blocks.pop() else { return false };
        self.end -= block.len() as u32;
        self.used -= block.len() as u32 - self.free.remove_range(self.end..) as u32;
        true
    }

    /// Free entries do not count, as in the store's arena. Eviction could not release them, and would go on until no key is left.
    pub fn bytes(&self) -> usize {
        let spare = self.blocks.last().map_or(0, |block| block.capacity() - block.len());
        (self.used as usize + spare) * size_of::<T>()
    }
}

impl<T: Default> std::ops::Index<u32> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, id: u32) -> &T {
        self.get(id).expect("the ID is in use")
    }
}

impl<T: Default> std::ops::IndexMut<u32> for Slab<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        self.get_mut(id).expect("the ID is in use")
    }
}

/// Estimates the heap usage of a B-tree with `len` entries of type `T`.
pub(crate) fn tree_bytes<T>(len: usize) -> usize {
    len * (size_of::<T>() * 7 / 4 + 3)
}

/// Estimates the size of an allocation, which is rounded up to a size class.
pub(crate) fn allocation_bytes(size: usize) -> usize {
    size.next_multiple_of((size.next_power_of_two() / 8).max(16))
}
