//! Binary search within a tree node, by score and then by member.

use super::elements::{Elements, Id};
use coreslot_base::prefetch::prefetch;
use std::hint::select_unpredictable;
use std::ops::Range;

/// A boundary in the order of a sorted set's keys, where a key is a score and a member. [`Cut::follows`] tests whether the
/// boundary comes after a given key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Cut<'c> {
    /// Before the first key.
    Start,
    /// After the last key.
    End,
    /// Before all keys with this score.
    BeforeScore(f64),
    /// After all keys with this score.
    AfterScore(f64),
    /// Before this member, assuming that all members have the same score.
    BeforeMember(&'c [u8]),
    /// After this member, assuming that all members have the same score.
    AfterMember(&'c [u8]),
    /// Before the key with this score and member.
    BeforeKey(f64, &'c [u8]),
    /// After the key with this score and member.
    AfterKey(f64, &'c [u8]),
}

impl<'c> Cut<'c> {
    /// Returns whether this boundary comes after the key with `score` and `member`.
    #[inline]
    pub fn follows<'m>(self, score: f64, member: impl FnOnce() -> &'m [u8]) -> bool {
        match self {
            Cut::Start => false,
            Cut::End => true,
            Cut::BeforeScore(other) => score < other,
            Cut::AfterScore(other) => score <= other,
            Cut::BeforeMember(other) => member() < other,
            Cut::AfterMember(other) => member() <= other,
            Cut::BeforeKey(other, bytes) => score < other || (score == other && member() < bytes),
            Cut::AfterKey(other, bytes) => score < other || (score == other && member() <= bytes),
        }
    }

    /// Returns how many of a node's `length` sorted keys precede this boundary. `key` returns the score and ID at an index.
    /// `prefix` returns the member prefix at an index, and is `None` if the node stores no prefixes.
    #[inline(always)]
    pub(super) fn count_before(
        self,
        length: usize,
        key: impl Fn(usize) -> (f64, Id),
        prefix: Option<impl Fn(usize) -> Prefix>,
        elements: &Elements,
    ) -> usize {
        let below = |score: f64| partition(0..length, |at| key(at).0 < score);
        let through = |from: usize, score: f64| partition(from..length, |at| key(at).0 <= score);
        let (mut ties, member) = match self {
            Cut::Start => return 0,
            Cut::End => return length,
            Cut::BeforeScore(score) => return below(score),
            Cut::AfterScore(score) => return through(0, score),
            Cut::BeforeMember(member) | Cut::AfterMember(member) => (0..length, member),
            Cut::BeforeKey(score, member) | Cut::AfterKey(score, member) => match below(score) {
                first if first < length && key(first).0 == score => (first..through(first, score), member),
                first => return first,
            },
        };
        if let Some(prefix) = prefix {
            let own = Prefix::of(member);
            ties.start = partition(ties.clone(), |at| prefix(at) < own);
            if ties.is_empty() || prefix(ties.start) != own {
                return ties.start;
            }
            ties.end = partition(ties.clone(), |at| prefix(at) <= own);
        }
        // Members are scattered in memory, so prefetch both possible next candidates while the current one loads.
        let mut fetched = None;
        while !ties.is_empty() {
            let middle = ties.start + ties.len() / 2;
            let (mut left, mut right) = (None, None);
            if ties.len() > 2 {
                prefetch(*left.insert(elements.get(key(ties.start.midpoint(middle)).1)));
                prefetch(*right.insert(elements.get(key(ties.end.midpoint(middle + 1)).1)));
            }
            if self.follows(key(middle).0, || fetched.unwrap_or_else(|| elements.get(key(middle).1)).member()) {
                (ties.start, fetched) = (middle + 1, right);
            } else {
                (ties.end, fetched) = (middle, left);
            }
        }
        ties.start
    }
}

/// The first bytes of a member, zero-padded. Members with different prefixes sort in prefix order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Prefix(u128);

impl Prefix {
    /// Returns the prefix of a member.
    #[inline]
    pub fn of(member: &[u8]) -> Prefix {
        let (mut bytes, length) = ([0; size_of::<Prefix>()], member.len().min(size_of::<Prefix>()));
        bytes[..length].copy_from_slice(&member[..length]);
        Prefix(u128::from_be_bytes(bytes))
    }
}

/// Returns the first of `numbers` for which `is_before` is false, like `partition_point`. Branchless, to avoid mispredictions.
#[inline(always)]
fn partition(numbers: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    let (mut first, mut length) = (numbers.start, numbers.len());
    while length > 1 {
        let half = length / 2;
        first = select_unpredictable(is_before(first + half - 1), first + half, first);
        length -= half;
    }
    first + usize::from(length == 1 && is_before(first))
}

#[cfg(test)]
mod tests {
    use super::super::elements::Element;
    use super::*;

    #[test]
    fn finds_every_cut_among_tied_scores() {
        // The members differ in the first byte of the prefix, in its last byte, or after it.
        let shapes = [(1, 0), (3, 0), (20, 15), (20, 16), (100, 0), (100, 16)];
        for (length, (ties, shared)) in (0..=70_u8).flat_map(|length| shapes.map(|shape| (length, shape))) {
            let member = |byte: u8| [&vec![0; shared][..], &[byte]].concat();
            let mut elements = Elements::default();
            (0..length).for_each(|at| _ = elements.push(Element::new(&member(2 * at + 1), f64::from(at / ties), || 0)));
            let key = |at: usize| (elements.get(at as Id).score, at as Id);
            let prefix = |at: usize| Prefix::of(elements.get(at as Id).member());
            for (member, score) in (0..=2 * length).map(|byte| (member(byte), f64::from(byte / 2 / ties))) {
                let by_score = [Cut::BeforeScore(score), Cut::AfterScore(score)];
                let by_member = [Cut::BeforeMember(&member), Cut::AfterMember(&member)];
                let by_both = [Cut::BeforeKey(score, &member), Cut::AfterKey(score, &member)];
                for cut in [by_score, by_member, by_both].concat() {
                    let all = (0..length).map(|at| elements.get(at.into()));
                    let before = all.filter(|element| cut.follows(element.score, || element.member())).count();
                    let found =
                        [None, Some(prefix)].map(|prefix| cut.count_before(length.into(), key, prefix, &elements));
                    assert_eq!(found, [before; 2], "{cut:?} of {length}");
                }
            }
        }
    }
}
