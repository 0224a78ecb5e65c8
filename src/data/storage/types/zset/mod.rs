//! The sorted set type: members ordered by score, then lexicographically.
//!
//! A set within `zset-max-listpack-entries` and `zset-max-listpack-value` is a listpack (`compact`). A set that exceeds either
//! limit is permanently converted to the `large` encoding: an element array (`elements`), a member index (`index`) and a counted
//! B+ tree (`tree`, with `search` and `iter`).
//!
//! All ranges are rank ranges. A score or member bound is a [`Cut`], which [`count_before`](Zset::count_before) converts to a
//! rank. Scores are never NaN.

mod compact;
mod elements;
mod index;
mod iter;
mod large;
mod search;
mod tree;

#[cfg(test)]
mod tests;

pub use elements::Elements as StoredElements;
pub use index::Probe;
pub use search::Cut;

use super::listpack::{Entry, Listpack};
use super::packed::Unpacker;
use compact::{Compact, CompactWalk};
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_contract::settings::EncodingLimits;
use iter::Walk;
use large::Large;
use std::ops::Range;

/// A sorted set.
#[derive(Clone, Debug)]
pub struct Zset(Form);

#[derive(Clone, Debug)]
enum Form {
    Compact(Compact),
    Large(Box<Large>),
}

/// A member and its score.
pub type Pair<'z> = (Entry<'z>, f64);

impl Default for Zset {
    fn default() -> Self {
        Zset(Form::Compact(Compact::default()))
    }
}

impl PartialEq for Zset {
    fn eq(&self, other: &Self) -> bool {
        self.encoding() == other.encoding() && self.iter().eq(other.iter())
    }
}

impl Zset {
    /// Validates an untrusted listpack of members and scores as a sorted set.
    pub fn from_listpack(listpack: Listpack) -> Option<Zset> {
        Compact::from_listpack(listpack).map(|compact| Zset(Form::Compact(compact)))
    }

    #[inline]
    pub(crate) fn unpack(unpacker: Unpacker<'_>) -> Zset {
        Zset(Form::Compact(Compact::unpack(unpacker)))
    }

    /// Returns the listpack, if that is the encoding.
    pub fn listpack(&self) -> Option<&Listpack> {
        match &self.0 {
            Form::Compact(compact) => Some(compact.listpack()),
            Form::Large(_) => None,
        }
    }

    /// Starts a staged prefetch of `member`. Returns `None` for a listpack.
    #[inline]
    pub fn probe(&self, member: &[u8]) -> Option<Probe<'_>> {
        match &self.0 {
            Form::Compact(_) => None,
            Form::Large(large) => large.probe(member),
        }
    }

    /// Returns the unordered element storage, which is cheap to clone, or `None` for a listpack.
    pub fn elements(&self) -> Option<&StoredElements> {
        match &self.0 {
            Form::Compact(_) => None,
            Form::Large(large) => Some(large.elements()),
        }
    }

    /// Returns the number of members. O(1).
    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Compact(compact) => compact.len(),
            Form::Large(large) => large.len(),
        }
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the score of `member`, if it exists.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        match &self.0 {
            Form::Compact(compact) => compact.score(member),
            Form::Large(large) => large.score(member),
        }
    }

    /// Sets a member's score. Returns the previous score, if any.
    pub fn set(&mut self, member: &[u8], score: f64, limits: &EncodingLimits) -> Option<f64> {
        let mut previous = None;
        self.update(member, limits, |old| {
            previous = old;
            Some(score)
        });
        previous
    }

    /// Passes a member's score, if it has one, to `change`, which may return a new one.
    #[doc(hidden)]
    pub fn update(&mut self, member: &[u8], limits: &EncodingLimits, change: impl FnOnce(Option<f64>) -> Option<f64>) {
        let change = |old| change(old).inspect(|score| debug_assert!(!score.is_nan()));
        let compact = match &mut self.0 {
            Form::Compact(compact) => compact,
            Form::Large(large) => return large.update(member, change),
        };
        let (place, old) = compact.find(member).unzip();
        let Some(score) = change(old).filter(|score| Some(*score) != old) else { return };
        if place.is_some() || compact.has_room(member, limits) {
            return compact.put(place, member, score);
        }
        let mut large = Large::from_sorted(self.iter());
        large.set(member, score);
        self.0 = Form::Large(Box::new(large));
    }

    /// Prepares to grow to `count` members. Converts the set at once if it will exceed the limit of a listpack.
    pub(crate) fn reserve(&mut self, count: usize, limits: &EncodingLimits) {
        if self.listpack().is_some() && count > limits.zset_entries {
            self.0 = Form::Large(Box::new(Large::from_sorted(self.iter())));
        }
        if let Form::Large(large) = &mut self.0 {
            large.reserve(count);
        }
    }

    /// Builds the set that `set` would, from distinct members in ascending order.
    #[doc(hidden)]
    pub fn from_sorted<'z>(mut pairs: impl Iterator<Item = Pair<'z>>, limits: &EncodingLimits) -> Zset {
        let mut compact = Compact::default();
        while let Some((member, score)) = pairs.next() {
            let mut buffer = itoa::Buffer::new();
            let text = member.text(&mut buffer);
            if !compact.has_room(text, limits) {
                #[expect(clippy::map_identity, reason = "it shortens the lifetime of the pairs")]
                let rest = std::iter::once((member, score)).chain(pairs).map(|pair| -> Pair<'_> { pair });
                return Zset(Form::Large(Box::new(Large::from_sorted(compact.walk(0, false).chain(rest)))));
            }
            compact.insert_at(None, text, score);
        }
        Zset(Form::Compact(compact))
    }

    /// Removes a member. Returns its score if it existed.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        match &mut self.0 {
            Form::Compact(compact) => compact.remove(member),
            Form::Large(large) => large.remove(member),
        }
    }

    /// Removes the elements at `ranks`, which must be in bounds.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        match &mut self.0 {
            Form::Compact(compact) => compact.remove_ranks(ranks),
            Form::Large(large) => large.remove_ranks(ranks),
        }
    }

    /// Returns the zero-based rank of `member`, if it exists.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        match &self.0 {
            Form::Compact(compact) => compact.rank(member),
            Form::Large(large) => large.rank(member),
        }
    }

    /// Returns the number of members before `cut`, which is the rank of the first member after it.
    pub fn count_before(&self, cut: Cut<'_>) -> usize {
        match &self.0 {
            Form::Compact(compact) => compact.count_before(cut),
            Form::Large(large) => large.count_before(cut),
        }
    }

    /// Iterates over all elements in ascending order.
    pub fn iter(&self) -> Elements<'_> {
        self.range(0..self.len(), false)
    }

    /// Iterates over the elements at `ranks` in ascending order, or in descending order if `reverse` is set.
    pub fn range(&self, ranks: Range<usize>, reverse: bool) -> Elements<'_> {
        let ranks = ranks.start..ranks.end.min(self.len());
        let from = if reverse { ranks.end.saturating_sub(1) } else { ranks.start };
        let walk = match &self.0 {
            Form::Compact(compact) => AnyWalk::Compact(compact.walk(from, reverse)),
            Form::Large(large) => AnyWalk::Large(large.walk(from, ranks.len(), reverse)),
        };
        Elements { walk, left: ranks.len() }
    }

    /// Returns the element at index `number` in storage order, for random sampling. The order is stable until the next write.
    pub fn nth(&self, number: usize) -> Option<Pair<'_>> {
        match &self.0 {
            Form::Compact(compact) => compact.walk(number, false).next(),
            Form::Large(large) if number < large.len() => {
                let element = large.nth_stored(number);
                Some((Entry::Bytes(element.member()), element.score))
            }
            Form::Large(_) => None,
        }
    }

    /// Visits a batch of elements at `cursor` and returns the next cursor. A scan starts and ends at 0. The set may change
    /// between calls; an element that is present throughout is visited at least once.
    pub fn scan(&self, cursor: u64, count: usize, mut visit: impl FnMut(Pair<'_>)) -> u64 {
        match &self.0 {
            Form::Compact(_) => {
                self.iter().for_each(visit);
                0
            }
            Form::Large(large) => {
                // Scan downwards, because an element's ID can only decrease.
                let length = large.len() as u64;
                let from = if cursor == 0 { length } else { cursor.min(length) };
                let to = from.saturating_sub(count.max(1) as u64);
                (to..from).rev().filter_map(|number| self.nth(number as usize)).for_each(&mut visit);
                to
            }
        }
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Compact(compact) => compact.heap_bytes(),
            Form::Large(large) => size_of::<Large>() + large.heap_bytes(),
        }
    }

    /// Returns the name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match &self.0 {
            Form::Compact(_) => "listpack",
            Form::Large(_) => "skiplist",
        }
    }

    /// Frees up to about `budget` elements. Returns whether any remain. Afterwards, only `release` may be called.
    pub fn release(&mut self, budget: usize) -> bool {
        match &mut self.0 {
            Form::Compact(_) => false,
            Form::Large(large) => large.release(budget),
        }
    }
}

/// An iterator over the elements of either encoding, in rank order.
pub struct Elements<'z> {
    walk: AnyWalk<'z>,
    left: usize,
}

enum AnyWalk<'z> {
    Compact(CompactWalk<'z>),
    Large(Walk<'z>),
}

impl<'z> Elements<'z> {
    /// Iterates over the members, without decoding their scores.
    #[doc(hidden)]
    #[inline(always)]
    pub fn for_each_member(self, mut visit: impl FnMut(Entry<'z>)) {
        match self.walk {
            AnyWalk::Compact(mut walk) => {
                std::iter::from_fn(|| walk.next_stored()).take(self.left).for_each(|(member, _)| visit(member))
            }
            AnyWalk::Large(walk) => walk.for_each(|element| visit(Entry::Bytes(element.member()))),
        }
    }
}

impl<'z> Iterator for Elements<'z> {
    type Item = Pair<'z>;

    #[inline(always)]
    fn next(&mut self) -> Option<Pair<'z>> {
        self.left = self.left.checked_sub(1)?;
        match &mut self.walk {
            AnyWalk::Compact(walk) => walk.next(),
            AnyWalk::Large(walk) => walk.next().map(|element| (Entry::Bytes(element.member()), element.score)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Elements<'_> {}

impl Defrag for Zset {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match &mut self.0 {
            Form::Compact(compact) => compact.defrag(part, relocator),
            Form::Large(large) => large.defrag(part, relocator),
        }
    }
}
