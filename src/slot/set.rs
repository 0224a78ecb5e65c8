//! A set of slots, and the ranges it consists of.

use crate::Slot;
use coreslot_base::limits::SLOTS;
use std::fmt;

/// A set of slots, stored as a bitmap.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    bits: Box<[u64; SLOTS / 64]>,
}

impl Default for SlotSet {
    fn default() -> SlotSet {
        SlotSet { bits: Box::new([0; SLOTS / 64]) }
    }
}

impl SlotSet {
    /// Returns whether the set contains `slot`.
    #[inline]
    pub fn has(&self, slot: Slot) -> bool {
        self.bits[slot.index() / 64] >> (slot.index() % 64) & 1 != 0
    }

    /// Adds a slot. Returns whether it is new.
    pub fn insert(&mut self, slot: Slot) -> bool {
        let is_new = !self.has(slot);
        self.bits[slot.index() / 64] |= 1 << (slot.index() % 64);
        is_new
    }

    /// Removes a slot. Returns whether it was present.
    pub fn remove(&mut self, slot: Slot) -> bool {
        let was_present = self.has(slot);
        self.bits[slot.index() / 64] &= !(1 << (slot.index() % 64));
        was_present
    }

    /// Returns the number of slots in the set.
    pub fn len(&self) -> usize {
        self.bits.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.bits.iter().all(|word| *word == 0)
    }

    /// Returns whether the two sets intersect.
    pub fn overlaps(&self, other: &SlotSet) -> bool {
        self.bits.iter().zip(other.bits.iter()).any(|(one, other)| one & other != 0)
    }

    /// Iterates over the slots in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Slot> {
        let words = self.bits.iter().enumerate().filter(|(_, word)| **word != 0);
        words.flat_map(|(index, word)| {
            let rests = std::iter::successors(Some(*word), |rest| Some(rest & (rest - 1)).filter(|rest| *rest != 0));
            rests.filter_map(move |rest| Slot::new(64 * index as u16 + rest.trailing_zeros() as u16))
        })
    }

    /// Returns the first and last slot of each contiguous range.
    pub fn ranges(&self) -> Vec<(Slot, Slot)> {
        let mut ranges: Vec<(Slot, Slot)> = Vec::new();
        for slot in self.iter() {
            match ranges.last_mut() {
                Some((_, last)) if last.number() + 1 == slot.number() => *last = slot,
                _ => ranges.push((slot, slot)),
            }
        }
        ranges
    }

    /// Returns the slots that are not in `other`.
    pub fn without(&self, other: &SlotSet) -> SlotSet {
        SlotSet { bits: Box::new(std::array::from_fn(|word| self.bits[word] & !other.bits[word])) }
    }
}

impl FromIterator<Slot> for SlotSet {
    fn from_iter<I: IntoIterator<Item = Slot>>(slots: I) -> SlotSet {
        let mut set = SlotSet::default();
        slots.into_iter().for_each(|slot| _ = set.insert(slot));
        set
    }
}

impl std::str::FromStr for SlotSet {
    type Err = String;

    /// Parses slots and ranges, separated by spaces or commas.
    fn from_str(text: &str) -> Result<SlotSet, String> {
        let mut slots = SlotSet::default();
        for range in text.split([' ', ',']).filter(|range| !range.is_empty()) {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            match (first.parse::<u16>(), last.parse::<u16>()) {
                (Ok(first), Ok(last)) if first <= last && usize::from(last) < SLOTS => {
                    slots.extend((first..=last).filter_map(Slot::new))
                }
                _ => return Err(format!("'{range}' is not a slot or a range within 0-16383")),
            }
        }
        Ok(slots)
    }
}

impl Extend<Slot> for SlotSet {
    fn extend<I: IntoIterator<Item = Slot>>(&mut self, slots: I) {
        slots.into_iter().for_each(|slot| _ = self.insert(slot));
    }
}

impl fmt::Display for SlotSet {
    /// Writes `first-last` for each range.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (first, last)) in self.ranges().into_iter().enumerate() {
            let space = if number == 0 { "" } else { " " };
            write!(f, "{space}{}-{}", first.number(), last.number())?;
        }
        Ok(())
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SlotSet({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adjacent_slots_form_a_range() {
        let set: SlotSet = [3, 1, 2, 63, 64, 16383].into_iter().filter_map(Slot::new).collect();
        assert_eq!((set.to_string().as_str(), set.len()), ("1-3 63-64 16383-16383", 6));
        let other: SlotSet = Slot::new(64).into_iter().collect();
        assert!(set.overlaps(&other) && !other.overlaps(&SlotSet::default()));
        assert!(set.has(Slot::new(2).unwrap()) && !set.has(Slot::new(4).unwrap()));
    }
}
