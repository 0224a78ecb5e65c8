//! The member index of a large sorted set.
//!
//! It uses linear hashing over many small tables, splitting or merging one at a time as the load changes. Resize pauses therefore
//! do not grow with the size of the set.

use super::elements::{Element, Elements, HASH_BITS, Id};
use coreslot_base::bytes::are_equal;
use coreslot_base::chunks::Chunks;
use coreslot_base::hash::RandomState;
use coreslot_base::heap::{Defrag, Relocator, rounded};
use coreslot_base::prefetch::prefetch;
use hashbrown::HashTable;
use std::hash::{BuildHasher, Hasher};

/// A table is split when the average number of members per table reaches this value. Tables are merged when the average falls
/// below a quarter of it.
const TARGET: usize = 128;
/// While an index has fewer tables than this, a split also shrinks the table that it splits.
const FEW_TABLES: usize = 4;

/// Maps members to element IDs.
#[derive(Clone, Debug, Default)]
pub struct Index {
    shards: Chunks<HashTable<Id>>,
    length: usize,
    /// The total heap bytes of the tables in `shards`.
    bytes: usize,
    state: RandomState,
}

/// A two-stage prefetch for a member lookup. Creating the probe prefetches the member's table, and `prefetch_element` then
/// prefetches its element.
pub struct Probe<'z> {
    shard: &'z HashTable<Id>,
    hash: u64,
    elements: &'z Elements,
}

impl Probe<'_> {
    /// Prefetches the first candidate element.
    #[inline]
    pub fn prefetch_element(&self) {
        if let Some(id) = self.shard.find(self.hash, |_| true) {
            prefetch(self.elements.get(*id));
        }
    }
}

impl Index {
    /// Fills an empty index with all `elements`, in the tables that insertions would have created.
    pub fn filled(self, elements: &Elements) -> Index {
        let mut index = Index { length: elements.len(), ..self };
        let hashes = Vec::from_iter((0..elements.len()).map(|id| index.hash_of(elements.get(id as Id))));
        let mut sizes = vec![0; hashes.len().div_ceil(TARGET)];
        let count = sizes.len();
        hashes.iter().for_each(|hash| sizes[shard_of(*hash, count)] += 1);
        for table in sizes.into_iter().map(HashTable::with_capacity) {
            index.bytes += rounded(table.allocation_size());
            index.shards.push(table);
        }
        for (id, hash) in (0..).zip(&hashes) {
            index.shards[shard_of(*hash, count)].insert_unique(*hash, id, |id| hashes[*id as usize]);
        }
        index
    }

    /// Adds the tables that `count` members need, with room for their expected shares.
    pub fn reserve(&mut self, count: usize, elements: &Elements) {
        while self.shards.len() * TARGET < count {
            self.split(elements);
        }
        let shards = self.shards.len();
        let level = shards.next_power_of_two();
        for shard in 0..shards {
            // A table that has not been split at this level takes two shares.
            let shares = if shard < level / 2 && shard + level / 2 >= shards { 2 } else { 1 };
            let table = &mut self.shards[shard];
            self.bytes -= rounded(table.allocation_size());
            let more = (shares * count / level).saturating_sub(table.len());
            table.reserve(more, |id| hash_element(&self.state, elements.get(*id)));
            self.bytes += rounded(table.allocation_size());
        }
    }

    pub fn hash(&self, member: &[u8]) -> u64 {
        hash_member(&self.state, member)
    }

    pub fn hash_of(&self, element: &Element) -> u64 {
        hash_element(&self.state, element)
    }

    /// Returns the ID of `member`, given its hash.
    pub fn find(&self, hash: u64, member: &[u8], elements: &Elements) -> Option<Id> {
        let shard = self.shards.get(shard_of(hash, self.shards.len()))?;
        shard.find(hash, |id| are_equal(elements.get(*id).member(), member)).copied()
    }

    /// Prefetches the table for this hash.
    #[inline]
    pub fn probe<'z>(&'z self, hash: u64, elements: &'z Elements) -> Option<Probe<'z>> {
        let shard = self.shards.get(shard_of(hash, self.shards.len()))?;
        prefetch(shard);
        Some(Probe { shard, hash, elements })
    }

    /// Indexes a new member, which must already be in `elements`.
    pub fn insert(&mut self, hash: u64, id: Id, elements: &Elements) {
        if self.length >= self.shards.len() * TARGET {
            self.split(elements);
        }
        let shard = shard_of(hash, self.shards.len());
        self.insert_into(shard, hash, id, elements);
        self.length += 1;
    }

    /// Removes the entry for `id`, which must still be in `elements`.
    pub fn remove(&mut self, hash: u64, id: Id, elements: &Elements) {
        let shard = shard_of(hash, self.shards.len());
        if let Ok(entry) = self.shards[shard].find_entry(hash, |entry| *entry == id) {
            entry.remove();
            self.length -= 1;
        }
        if self.shards.len() > 1 && self.length < self.shards.len() * (TARGET / 4) {
            self.merge(elements);
        }
    }

    /// Changes a member's ID.
    pub fn renumber(&mut self, hash: u64, from: Id, to: Id) {
        let shard = shard_of(hash, self.shards.len());
        if let Some(entry) = self.shards[shard].find_mut(hash, |entry| *entry == from) {
            *entry = to;
        }
    }

    /// Replaces each ID by its entry in `new_ids`, or removes it if that is `Id::MAX`.
    pub fn renumber_all(&mut self, new_ids: &[Id], elements: &Elements) {
        for shard in 0..self.shards.len() {
            self.shards[shard].retain(|id| {
                *id = new_ids[*id as usize];
                *id != Id::MAX
            });
        }
        self.length = elements.len();
        while self.shards.len() > 1 && self.length < self.shards.len() * (TARGET / 4) {
            self.merge(elements);
        }
    }

    fn insert_into(&mut self, shard: usize, hash: u64, id: Id, elements: &Elements) {
        let state = self.state.clone();
        let table = &mut self.shards[shard];
        // Only a full table can grow, so measure the allocation only in that case.
        let before = (table.len() == table.capacity()).then(|| rounded(table.allocation_size()));
        table.insert_unique(hash, id, |id| hash_element(&state, elements.get(*id)));
        if let Some(before) = before {
            self.bytes += rounded(table.allocation_size()) - before;
        }
    }

    /// Adds a table, and moves about half of the members of an existing table into it.
    fn split(&mut self, elements: &Elements) {
        let new = self.shards.len();
        self.shards.push(HashTable::new());
        if new == 0 {
            return;
        }
        let mut moved = Vec::new();
        let mut old = std::mem::take(&mut self.shards[parent_of(new)]);
        old.retain(|&mut id| {
            let hash = self.hash_of(elements.get(id));
            let stays = shard_of(hash, new + 1) != new;
            if !stays {
                moved.push((hash, id));
            }
            stays
        });
        // The table will grow again, so this is worth a rehash only while it is a large share of the set.
        if new < FEW_TABLES {
            self.bytes -= rounded(old.allocation_size());
            old.shrink_to_fit(|id| self.hash_of(elements.get(*id)));
            self.bytes += rounded(old.allocation_size());
        }
        self.shards[parent_of(new)] = old;
        moved.into_iter().for_each(|(hash, id)| self.insert_into(new, hash, id, elements));
    }

    /// Merges the last table into the one it was split from.
    fn merge(&mut self, elements: &Elements) {
        let Some(table) = self.pop_shard() else { return };
        for id in table {
            self.insert_into(parent_of(self.shards.len()), self.hash_of(elements.get(id)), id, elements);
        }
    }

    fn pop_shard(&mut self) -> Option<HashTable<Id>> {
        let table = self.shards.pop()?;
        self.bytes -= rounded(table.allocation_size());
        Some(table)
    }

    /// Frees about `budget` members. Returns whether any remain. Lookups are invalid afterwards.
    pub fn release(&mut self, budget: usize) -> bool {
        (0..=budget / TARGET).for_each(|_| drop(self.pop_shard()));
        !self.shards.is_empty()
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.shards.bytes() + self.bytes
    }
}

#[inline]
fn hash_member(state: &RandomState, member: &[u8]) -> u64 {
    let mut hasher = state.build_hasher();
    hasher.write(member);
    hasher.finish() & HASH_BITS
}

#[inline]
fn hash_element(state: &RandomState, element: &Element) -> u64 {
    element.kept_hash().unwrap_or_else(|| hash_member(state, element.member()))
}

/// Maps a hash to one of `count` tables. Ignores the hash's low bits and top seven bits, which `HashTable` uses internally.
fn shard_of(hash: u64, count: usize) -> usize {
    let bits = (hash >> 16) as u32 as usize;
    let mask = count.next_power_of_two() - 1;
    match bits & mask {
        shard if shard < count => shard,
        shard => shard & (mask >> 1),
    }
}

/// Returns the index of the table that `shard` was split from.
fn parent_of(shard: usize) -> usize {
    shard - (shard + 1).next_power_of_two() / 2
}

impl Defrag for Index {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.shards.defrag_chunk(part, relocator);
        if part < self.shards.len() {
            relocator.table(&mut self.shards[part]);
        }
        part + 1 < self.shards.len()
    }
}
