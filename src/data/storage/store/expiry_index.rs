//! The keys of a database that have a TTL: an unordered list for sampling, and a tree that finds expired keys in it.
//!
//! Each leaf of the tree holds a lower bound of the expiry times of `FANOUT` adjacent keys in the list. Each inner node holds a
//! lower bound of its children. Extending or removing a TTL does not raise the bounds. The outdated bound costs only one
//! unnecessary check at the old expiry time. The tree takes about one byte per key.

use coreslot_base::chunks::Chunks;
use std::ops::Range;

const FANOUT: usize = 8;

/// The handles of keys with a TTL, and a tree of lower bounds of their expiry times.
#[derive(Default)]
pub struct ExpiryIndex {
    handles: Chunks<u32>,
    /// The levels of the tree, from the leaves to the root.
    levels: Vec<Chunks<u64>>,
    bytes: usize,
}

impl ExpiryIndex {
    pub fn len(&self) -> usize {
        self.handles.len()
    }

    pub fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    pub fn get(&self, position: usize) -> Option<u32> {
        self.handles.get(position).copied()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn into_handles(self) -> Chunks<u32> {
        self.handles
    }

    /// Updates the handle of an entry that has moved.
    pub fn replace(&mut self, position: usize, handle: u32) {
        self.handles[position] = handle;
    }

    /// Appends an entry. The caller must then call `schedule` for it.
    pub fn push(&mut self, handle: u32) {
        self.handles.push(handle);
        if self.len() % FANOUT == 1 {
            self.resize_tree();
        }
    }

    /// Removes the entry at `position` by moving the last entry there. Returns the handle of the moved entry, if any. The caller
    /// must then call `schedule` for it.
    pub fn swap_remove(&mut self, position: usize) -> Option<u32> {
        self.handles.swap_remove(position);
        if self.len().is_multiple_of(FANOUT) {
            self.resize_tree();
        }
        self.get(position)
    }

    /// Lowers the tree's bounds so that `take_due` returns `position` once `time` has passed. It may also return that position
    /// earlier.
    pub fn schedule(&mut self, mut position: usize, time: u64) {
        for level in &mut self.levels {
            position /= FANOUT;
            if level[position] <= time {
                break;
            }
            level[position] = time;
        }
    }

    /// Returns whether the leaf that covers `position` has a bound, and no node on the path to the root exceeds the one below it.
    #[cfg(debug_assertions)]
    pub fn is_scheduled(&self, mut position: usize) -> bool {
        let mut below = u64::MAX - 1;
        self.levels.iter().all(|level| {
            position /= FANOUT;
            level[position] <= std::mem::replace(&mut below, level[position])
        })
    }

    /// Returns the positions of one leaf whose keys may have expired, and clears the leaf's bound. The caller must call
    /// `schedule` again for each of these entries that it does not remove.
    pub fn take_due(&mut self, now: u64) -> Option<Range<usize>> {
        self.levels.last().filter(|root| root[0] < now)?;
        let children = |parent: usize, len: usize| parent * FANOUT..len.min((parent + 1) * FANOUT);
        let mut leaf = 0;
        for level in self.levels.iter().rev() {
            leaf = children(leaf, level.len()).min_by_key(|child| level[*child])?;
        }
        let (mut node, mut bound) = (leaf, u64::MAX);
        for level in &mut self.levels {
            level[node] = bound;
            node /= FANOUT;
            bound = children(node, level.len()).map(|child| level[child]).min()?;
        }
        Some(children(leaf, self.len()))
    }

    /// Resizes the tree after the list's length has changed by one.
    fn resize_tree(&mut self) {
        let (mut len, mut depth) = (self.len(), 0);
        while len > usize::from(depth > 0) {
            len = len.div_ceil(FANOUT);
            match self.levels.get_mut(depth) {
                Some(level) if level.len() < len => level.push(u64::MAX),
                Some(level) if level.len() > len => _ = level.pop(),
                Some(_) => {}
                None => {
                    let mut root = Chunks::new();
                    root.push(self.levels.last().map_or(u64::MAX, |old| old[0]));
                    self.levels.push(root);
                }
            }
            depth += 1;
        }
        self.levels.truncate(depth);
        self.bytes = self.handles.bytes() + self.levels.iter().map(Chunks::bytes).sum::<usize>();
    }
}
