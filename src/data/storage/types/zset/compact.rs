//! The encoding of small sorted sets, which matches Redis's.

use super::search::Cut;
use crate::types::listpack::{Entry, Iter, Listpack, Place};
use crate::types::packed::Unpacker;
use coreslot_base::double;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_contract::settings::EncodingLimits;
use std::ops::Range;

/// Integral scores up to this magnitude are stored as integers instead of in `%.17g` format. Source: Redis 7.0 `double2ll`.
const LARGEST_INTEGER: f64 = (i64::MAX / 2) as f64;

/// A listpack of alternating members and scores, in ascending order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Compact(Listpack);

impl Compact {
    /// Validates an untrusted listpack as a sorted set.
    pub fn from_listpack(listpack: Listpack) -> Option<Compact> {
        if !listpack.len().is_multiple_of(2) {
            return None;
        }
        let compact = Compact(listpack);
        let mut before: Option<(f64, Entry<'_>)> = None;
        for (member, score) in compact.pairs() {
            let score = score_of(score)?;
            let follows =
                |other: Entry<'_>| other.text(&mut itoa::Buffer::new()) < member.text(&mut itoa::Buffer::new());
            if before.is_some_and(|(lower, other)| lower > score || lower == score && !follows(other)) {
                return None;
            }
            before = Some((score, member));
        }
        compact.0.has_unique_keys().then_some(compact)
    }

    #[inline]
    pub fn unpack(unpacker: Unpacker<'_>) -> Compact {
        Compact(Listpack::unpack(unpacker))
    }

    pub fn listpack(&self) -> &Listpack {
        &self.0
    }

    pub fn len(&self) -> usize {
        self.0.len() / 2
    }

    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    /// Returns whether a new member keeps the set within the limits of this encoding.
    pub fn has_room(&self, member: &[u8], limits: &EncodingLimits) -> bool {
        self.len() < limits.zset_entries && member.len() <= limits.zset_value && self.0.may_add(member.len())
    }

    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.find(member).map(|(_, score)| score)
    }

    /// Gives a member that is at `place`, or missing, a new score.
    pub fn put(&mut self, place: Option<Place>, member: &[u8], score: f64) {
        if let Some(place) = place {
            self.0.delete_at(place, 2);
        }
        self.insert_at(self.seek(Cut::BeforeKey(score, member)).0, member, score);
    }

    /// Inserts an element before `place`, or at the end.
    pub fn insert_at(&mut self, place: Option<Place>, member: &[u8], score: f64) {
        let mut text = double::Buffer::new();
        let is_integer = score.abs() <= LARGEST_INTEGER && score as i64 as f64 == score;
        let score = if is_integer { Entry::Int(score as i64) } else { Entry::Bytes(text.format(score)) };
        self.0.insert_pair(place, member, score);
    }

    /// Removes a member. Returns its score if it existed.
    pub fn remove(&mut self, member: &[u8]) -> Option<f64> {
        let (place, score) = self.find(member)?;
        self.0.delete_at(place, 2);
        Some(score)
    }

    /// Removes the elements at these ranks.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        self.0.delete_range(2 * ranks.start as i64, 2 * ranks.len());
    }

    /// Returns the zero-based rank of `member`, if it exists.
    pub fn rank(&self, member: &[u8]) -> Option<usize> {
        Some(self.0.find_counting(self.0.first()?, member, 1)?.1)
    }

    /// Returns the number of elements before `cut`.
    pub fn count_before(&self, cut: Cut<'_>) -> usize {
        match cut {
            Cut::Start => 0,
            Cut::End => self.len(),
            // The scores may differ, so only a scan finds the first member that Redis finds.
            Cut::BeforeMember(_) | Cut::AfterMember(_) => {
                let is_before = |member: &Entry<'_>| {
                    let mut buffer = itoa::Buffer::new();
                    cut.follows(0.0, || member.text(&mut buffer))
                };
                self.0.iter().step_by(2).take_while(is_before).count()
            }
            _ => self.seek(cut).1,
        }
    }

    /// Returns the position and rank of the first element after `cut`. It jumps ahead in shrinking steps, because skipping an entry
    /// costs much less than parsing a score.
    fn seek(&self, cut: Cut<'_>) -> (Option<Place>, usize) {
        let is_before = |place: &Place| {
            let mut buffer = itoa::Buffer::new();
            cut.follows(self.score_at(*place), || self.0.get(*place).text(&mut buffer))
        };
        let Some(mut last) = self.0.first().filter(is_before) else { return (self.0.first(), 0) };
        let mut rank = 1;
        let mut end = self.len();
        for step in [16, 4, 1] {
            while rank + step <= end {
                let Some(next) = self.0.skip(last, 2 * step).filter(is_before) else {
                    end = rank + step - 1;
                    break;
                };
                last = next;
                rank += step;
            }
        }
        (self.0.skip(last, 2), rank)
    }

    /// Iterates from `rank`, in descending order if `reverse` is set.
    pub fn walk(&self, rank: usize, reverse: bool) -> CompactWalk<'_> {
        let mut entries = self.0.iter();
        let passed = if reverse { self.len().saturating_sub(rank + 1) } else { rank };
        for _ in 0..2 * passed {
            if reverse {
                entries.next_back()
            } else {
                entries.next()
            };
        }
        CompactWalk { entries, reverse }
    }

    fn pairs(&self) -> impl Iterator<Item = (Entry<'_>, Entry<'_>)> {
        let mut entries = self.0.iter();
        std::iter::from_fn(move || Some((entries.next()?, entries.next()?)))
    }

    /// Returns a member's position in the listpack, and its score.
    pub fn find(&self, member: &[u8]) -> Option<(Place, f64)> {
        let place = self.0.find(self.0.first()?, member, 1)?;
        Some((place, self.score_at(place)))
    }

    /// Returns the score of the member at `place`.
    fn score_at(&self, place: Place) -> f64 {
        known_score(self.0.get(self.0.next(place).expect("each member has a score")))
    }
}

/// Decodes a score. Returns `None` if it is invalid.
fn score_of(entry: Entry<'_>) -> Option<f64> {
    match entry {
        Entry::Int(value) => Some(value as f64),
        Entry::Bytes(text) => double::parse_loosely(text),
    }
}

/// Decodes a score that is known to be valid.
fn known_score(entry: Entry<'_>) -> f64 {
    score_of(entry).unwrap_or_default()
}

/// The iterator that [`Compact::walk`] returns.
pub struct CompactWalk<'z> {
    entries: Iter<'z>,
    reverse: bool,
}

impl<'z> CompactWalk<'z> {
    /// Returns the next member, and its score as it is stored.
    #[inline(always)]
    pub fn next_stored(&mut self) -> Option<(Entry<'z>, Entry<'z>)> {
        if self.reverse {
            let score = self.entries.next_back()?;
            Some((self.entries.next_back()?, score))
        } else {
            Some((self.entries.next()?, self.entries.next()?))
        }
    }
}

impl<'z> Iterator for CompactWalk<'z> {
    type Item = (Entry<'z>, f64);

    #[inline]
    fn next(&mut self) -> Option<(Entry<'z>, f64)> {
        self.next_stored().map(|(member, score)| (member, known_score(score)))
    }
}

impl Defrag for Compact {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.0.defrag(part, relocator)
    }
}
