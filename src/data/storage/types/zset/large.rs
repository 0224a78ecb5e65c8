//! The encoding of large sorted sets.
//!
//! Each member is stored once, in [`Elements`]. The index and the tree refer to it by ID.

use super::Pair;
use super::elements::{Element, Elements, Id};
use super::index::{Index, Probe};
use super::iter::Walk;
use super::search::Cut;
use super::tree::Tree;
use arrayvec::ArrayVec;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::prefetch::prefetch;
use std::ops::Range;

/// Removing more than one in this many elements is faster in bulk.
const BULK_SHARE: usize = 32;
/// The number of elements that are otherwise freed together.
const BATCH: usize = 32;

/// An element array, with a hash index by member and a B+ tree by score.
#[derive(Clone, Debug, Default)]
pub struct Large {
    elements: Elements,
    index: Index,
    tree: Tree,
}

impl Large {
    /// Builds a set from distinct members in ascending order.
    pub fn from_sorted<'z>(pairs: impl Iterator<Item = Pair<'z>>) -> Large {
        let index = Index::default();
        let elements = Elements::from_iter(pairs.map(|(member, score)| {
            let mut buffer = itoa::Buffer::new();
            let member = member.text(&mut buffer);
            Element::new(member, score, || index.hash(member))
        }));
        Large { index: index.filled(&elements), tree: Tree::of_sorted(&elements), elements }
    }

    /// Sizes the index for `count` members.
    pub fn reserve(&mut self, count: usize) {
        self.index.reserve(count, &self.elements);
    }

    pub fn len(&self) -> usize {
        self.elements.len()
    }

    /// Returns the unordered element storage.
    pub fn elements(&self) -> &Elements {
        &self.elements
    }

    /// Returns the element with the ID `number`, which must be less than the length.
    pub fn nth_stored(&self, number: usize) -> &Element {
        self.elements.get(number as Id)
    }

    fn find(&self, member: &[u8]) -> Option<Id> {
        self.index.find(self.index.hash(member), member, &self.elements)
    }

    /// Starts a staged prefetch of `member`.
    #[inline]
    pub fn probe(&self, member: &[u8]) -> Option<Probe<'_>> {
        self.index.probe(self.index.hash(member), &self.elements)
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.find(member).map(|id| self.elements.get(id).score)
    }

    pub fn set(&mut self, member: &[u8], score: f64) {
        self.update(member, |_| Some(score));
    }

    /// Passes a member's score, if it has one, to `change`, which may return a new one.
    pub fn update(&mut self, member: &[u8], change: impl FnOnce(Option<f64>) -> Option<f64>) {
        let hash = self.index.hash(member);
        let found = self.index.find(hash, member, &self.elements);
        let old = found.map(|id| self.elements.get(id).score);
        let Some(score) = change(old) else { return };
        let Some(id) = found else {
            let id = self.elements.push(Element::new(member, score, || hash));
            self.index.insert(hash, id, &self.elements);
            return self.tree.insert(id, &self.elements);
        };
        let moves = old != Some(score) && self.tree.remove(id, Some(score), &self.elements);
        self.elements.set_score(id, score);
        if moves {
            self.tree.insert(id, &self.elements);
        }
    }

    /// Removes a member. Returns its score if it existed.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let hash = self.index.hash(member);
        let id = self.index.find(hash, member, &self.elements)?;
        let score = self.elements.get(id).score;
        self.tree.remove(id, None, &self.elements);
        self.index.remove(hash, id, &self.elements);
        self.free_element(id);
        Some(score)
    }

    /// Removes the elements at these ranks.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        let mut ids = self.tree.remove_ranks(ranks.start..ranks.end.min(self.len()), &self.elements);
        if ids.len() > self.len() / BULK_SHARE && ids.len() > BULK_SHARE {
            return self.free_many(&ids);
        }
        // In this order, a batch never moves an element that a later one frees.
        ids.sort_unstable_by_key(|id| std::cmp::Reverse(*id));
        for batch in ids.chunks(BATCH) {
            self.free_batch(batch);
        }
    }

    /// Frees up to `BATCH` elements that were removed from the tree. Their IDs must be descending. Each step is done for all of
    /// them before the next, so that their cache misses overlap.
    fn free_batch(&mut self, ids: &[Id]) {
        let length = self.len() as Id;
        let tail = (length - ids.len() as Id..length).rev();
        // The last elements fill the gaps, unless they are freed themselves.
        let (freed_tail, gaps) = ids.split_at(ids.partition_point(|id| *id >= length - ids.len() as Id));
        let moved: ArrayVec<Id, BATCH> = tail.clone().filter(|id| !freed_tail.contains(id)).collect();
        for id in ids.iter().chain(&moved) {
            prefetch(self.elements.get(*id));
        }
        let mut hashes = ArrayVec::<u64, { 2 * BATCH }>::new();
        for id in ids.iter().chain(&moved) {
            let hash = self.index.hash_of(self.elements.get(*id));
            self.index.probe(hash, &self.elements);
            hashes.push(hash);
        }
        let (freed_hashes, moved_hashes) = hashes.split_at(ids.len());
        for (id, hash) in ids.iter().zip(freed_hashes) {
            self.index.remove(*hash, *id, &self.elements);
        }
        for ((from, to), hash) in moved.iter().zip(gaps).zip(moved_hashes) {
            self.index.renumber(*hash, *from, *to);
        }
        // The tree reads members by ID to break ties, so each gap must have its element before the next search.
        let mut moves = moved.iter().zip(gaps).peekable();
        for last in tail {
            let gap = moves.next_if(|(from, _)| **from == last).map(|(_, gap)| *gap);
            if let Some(gap) = gap {
                self.tree.renumber(last, gap, &self.elements);
            }
            self.elements.remove(gap.unwrap_or(last));
        }
    }

    /// Frees elements that were removed from the tree, with one pass over the tree and the index instead of a search for each. No
    /// element gets a higher ID, because a ZSCAN in progress walks the IDs downwards and could miss it.
    fn free_many(&mut self, ids: &[Id]) {
        let (mut new_ids, remaining) = (Vec::from_iter(0..self.len() as Id), self.len() - ids.len());
        ids.iter().for_each(|id| new_ids[*id as usize] = Id::MAX);
        let (head, tail) = new_ids.split_at_mut(remaining);
        let mut gaps = (0..).zip(head).filter(|(_, new)| **new == Id::MAX).map(|(id, _)| id);
        for (index, new) in tail.iter_mut().enumerate().rev() {
            if *new != Id::MAX {
                *new = gaps.next().expect("each element that must move has a gap");
            }
            self.elements.remove((*new).min((remaining + index) as Id));
        }
        self.tree.renumber_all(&new_ids);
        self.index.renumber_all(&new_ids, &self.elements);
    }

    /// Frees an element that was already removed from the index and the tree. The last element takes over its ID.
    fn free_element(&mut self, id: Id) {
        let last = (self.elements.len() - 1) as Id;
        if last != id {
            let moved = self.elements.get(last);
            self.index.renumber(self.index.hash_of(moved), last, id);
            self.tree.renumber(last, id, &self.elements);
        }
        self.elements.remove(id);
    }

    /// Returns the zero-based rank of `member`, if it exists.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        let score = self.score(member)?;
        Some(self.tree.rank(Cut::BeforeKey(score, member), &self.elements))
    }

    /// Returns the number of elements before `cut`.
    pub fn count_before(&self, cut: Cut<'_>) -> usize {
        self.tree.rank(cut, &self.elements)
    }

    /// Iterates over `count` elements from `rank`, in descending order if `reverse` is set. The range must be in bounds.
    pub fn walk(&self, rank: usize, count: usize, reverse: bool) -> Walk<'_> {
        Walk::new(&self.tree, &self.elements, rank, count, reverse)
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        self.elements.heap_bytes() + self.index.heap_bytes() + self.tree.heap_bytes()
    }

    /// Frees up to about `budget` elements. Returns whether any remain. Afterwards, only `release` may be called.
    pub fn release(&mut self, budget: usize) -> bool {
        let elements_left = self.elements.release(budget);
        let index_left = self.index.release(budget);
        let tree_left = self.tree.release(budget);
        elements_left || index_left || tree_left
    }
}

impl Defrag for Large {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.elements.defrag(part, relocator) | self.index.defrag(part, relocator) | self.tree.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, HashMap};

    /// A simple reference implementation of a sorted set.
    #[derive(Default)]
    struct Model {
        scores: HashMap<Vec<u8>, i32>,
        order: BTreeMap<(i32, Vec<u8>), ()>,
    }

    impl Model {
        fn set(&mut self, member: &[u8], score: i32) {
            if let Some(old) = self.scores.insert(member.to_vec(), score) {
                self.order.remove(&(old, member.to_vec()));
            }
            self.order.insert((score, member.to_vec()), ());
        }

        fn remove(&mut self, member: &[u8]) -> Option<i32> {
            let score = self.scores.remove(member)?;
            self.order.remove(&(score, member.to_vec()));
            Some(score)
        }
    }

    fn member(number: u16) -> Vec<u8> {
        // Some members are too long to be stored inline, and some keep their hash.
        format!("{number}{}", "x".repeat([30, 300].get(usize::from(number % 7)).map_or(0, |it| *it))).into_bytes()
    }

    fn assert_same(large: &Large, model: &Model) {
        assert_eq!(large.len(), model.order.len());
        let expected: Vec<_> = model.order.keys().map(|(score, member)| (f64::from(*score), member.clone())).collect();
        let pairs = |walk: Walk<'_>| walk.map(|e| (e.score, e.member().to_vec())).collect::<Vec<_>>();
        assert_eq!(pairs(large.walk(0, large.len(), false)), expected);
        let mut backwards = pairs(large.walk(large.len().saturating_sub(1), large.len(), true));
        backwards.reverse();
        assert_eq!(backwards, expected);
        for (rank, (score, member)) in expected.iter().enumerate() {
            assert_eq!((large.score(member), large.rank(member)), (Some(*score), Some(rank)));
        }
    }

    #[derive(Clone, Debug)]
    enum Step {
        Set(u16, i32),
        Remove(u16),
        RemoveRanks(usize, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            12 => (0..1500u16, -20..20i32).prop_map(|(member, score)| Step::Set(member, score)),
            8 => (0..1500u16).prop_map(Step::Remove),
            1 => (0..800usize, 0..150usize).prop_map(|(start, count)| Step::RemoveRanks(start, count)),
        ]
    }

    proptest! {
           #![proptest_config(ProptestConfig::with_cases(40))]
           #[test]
           fn matches_model(steps in prop::collection::vec(step(), 1..3000)) {
               let (mut large, mut model) = (Large::default(), Model::default());
               for step in &steps {
                   match *step {
                       Step::Set(number, score) => {
                           large.set(&member(number), f64::from(score));
                           model.set(&member(number), score);
                       }
                       Step::Remove(number) => {
                           prop_assert_eq!(large.remove(&member(number)), model.remove(&member(number)).map(f64::from));
                       }
                       Step::RemoveRanks(start, count) => {
                           let end = (start + count).min(large.len());
                           large.remove_ranks(start.min(end)..end);
                           let removed: Vec<_> = model.order.keys().take(end).skip(start).cloned().collect();
                           for (_, member) in &removed {
    model.remove(member);
    }
                       }
                   }
               }
               assert_same(&large, &model);
               for score in -21..21 {
                   let before = model.order.keys().filter(|(other, _)| *other < score).count();
                   let through = model.order.keys().filter(|(other, _)| *other <= score).count();
                   prop_assert_eq!(large.count_before(Cut::BeforeScore(f64::from(score))), before);
                   prop_assert_eq!(large.count_before(Cut::AfterScore(f64::from(score))), through);
               }
           }
       }

    #[test]
    fn a_set_built_from_sorted_input_can_be_changed() {
        for length in [1, 63, 64, 129, 2016, 2017, 5000] {
            let mut model = Model::default();
            (0..length).for_each(|number| model.set(&member(number), i32::from(number % 50)));
            let pairs = model
                .order
                .keys()
                .map(|(score, member)| (crate::types::listpack::Entry::Bytes(member), f64::from(*score)));
            let mut large = Large::from_sorted(pairs);
            assert_same(&large, &model);
            for number in 0..length {
                large.set(&member(number / 2 + length), 25.0);
                model.set(&member(number / 2 + length), 25);
                assert_eq!(large.remove(&member(number)), model.remove(&member(number)).map(f64::from));
            }
            assert_same(&large, &model);
            large.remove_ranks(0..large.len());
            assert_eq!(large.tree.heap_bytes(), 0);
        }
    }

    #[test]
    fn survives_ordered_inserts_and_full_removal() {
        let (mut large, mut model) = (Large::default(), Model::default());
        for number in 0..5000i32 {
            for (name, score) in [(number as u16, number), (10_000 + number as u16, -number)] {
                large.set(&member(name), f64::from(score));
                model.set(&member(name), score);
            }
        }
        assert_same(&large, &model);
        for number in (0..5000).chain(10_000..15_000) {
            assert!(large.remove(&member(number)).is_some());
            model.remove(&member(number));
            if number % 1000 == 0 {
                assert_same(&large, &model);
            }
        }
        assert_eq!(large.len(), 0);
        assert!(large.heap_bytes() < 20_000, "{}", large.heap_bytes());
    }

    #[test]
    fn uses_less_memory_than_redis() {
        // MEMORY USAGE reports at least about 90 bytes per member for this set on redis-server 7.0.15 with jemalloc.
        let mut large = Large::default();
        for number in 0..10_000u32 {
            let scattered = number.wrapping_mul(2_654_435_761);
            large.set(format!("member:{number}").as_bytes(), f64::from(scattered));
        }
        assert!(large.heap_bytes() < 700_000, "{}", large.heap_bytes());
    }

    #[test]
    fn descending_inserts_fill_the_leaves() {
        let sizes = [1.0, -1.0].map(|direction| {
            let mut large = Large::default();
            for number in 0..5000u32 {
                large.set(&number.to_le_bytes(), direction * f64::from(number));
            }
            large.tree.heap_bytes()
        });
        assert!(sizes[1] < sizes[0] * 11 / 10, "{sizes:?}");
    }

    #[test]
    fn release_is_incremental() {
        let mut large = Large::default();
        for number in 0..20_000u32 {
            large.set(&number.to_le_bytes(), f64::from(number));
        }
        let mut steps = 1;
        while large.release(256) {
            steps += 1;
        }
        assert!((70..200).contains(&steps), "{steps}");
        assert_eq!(large.len(), 0);
    }

    #[test]
    fn bulk_removal_keeps_order_and_never_raises_ids() {
        let mut large = Large::default();
        (0..3000u32).for_each(|number| large.set(&number.to_le_bytes(), f64::from(number * 7 % 3000)));
        let before = large.clone();
        large.remove_ranks(500..2800);
        assert!(large.walk(0, large.len(), false).map(|element| element.score as u32).eq((0..500).chain(2800..3000)));
        assert!(
            large
                .walk(0, 700, false)
                .all(|one| large.find(one.member()).unwrap() <= before.find(one.member()).unwrap())
        );
    }

    #[test]
    fn batched_removal_matches_model_and_never_raises_ids() {
        // With ascending scores the last ranks have the last IDs. With few scores, ties are broken by reading members.
        for score in [|number| number, |number| number % 3, |number| number * 7 % 4000] as [fn(i32) -> i32; 3] {
            let (mut large, mut model) = (Large::default(), Model::default());
            for number in 0..4000 {
                large.set(&member(number as u16), f64::from(score(number)));
                model.set(&member(number as u16), score(number));
            }
            for ranks in [3890..3990, 0..100, 1000..1033, 3700..3767, 5..6] {
                let before = large.clone();
                for (_, member) in Vec::from_iter(model.order.keys().take(ranks.end).skip(ranks.start).cloned()) {
                    model.remove(&member);
                }
                large.remove_ranks(ranks);
                assert_same(&large, &model);
                assert!(model.scores.keys().all(|member| large.find(member) <= before.find(member)));
            }
        }
    }

    #[test]
    fn descending_id_scan_visits_stable_members() {
        let mut large = Large::default();
        for number in 0..3000u32 {
            large.set(&number.to_le_bytes(), f64::from(number % 10));
        }
        let (mut cursor, mut visited) = (large.len(), std::collections::HashSet::new());
        let mut next = 0;
        while cursor > 0 {
            cursor = cursor.min(large.len()) - 1;
            visited.insert(large.nth_stored(cursor).member().to_vec());
            // Remove odd members and add new ones during the scan.
            large.remove(&(next * 2 + 1u32).to_le_bytes());
            large.set(&(10_000 + next).to_le_bytes(), 5.0);
            next += 1;
        }
        assert!((0..1500u32).all(|number| visited.contains((number * 2).to_le_bytes().as_slice())));
    }
}
