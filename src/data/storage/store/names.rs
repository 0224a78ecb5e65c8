//! A set of keys, ordered by the time of each key's next expiry check. The set can also be scanned incrementally.

use crate::key::{Key, KeyHasher};
use crate::types::dict::Dict;
use crate::types::dict::times::Moment;
use crate::types::hash::expiry_order::ExpiryOrder;
use coreslot_base::heap::{Defrag, Relocator};
use std::collections::BTreeMap;

/// The approximate number of names that one call to `sweep` returns.
const SWEEP_STEP: usize = 64;

/// Stands for all keys with one hash and slot. That is almost always one key, but a configured `hash-seed` allows crafted collisions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name([u8; 10]);

impl Name {
    pub fn of(key: &Key<'_>) -> Name {
        let mut bytes = [0; 10];
        bytes[..8].copy_from_slice(&key.hash.to_le_bytes());
        bytes[8..].copy_from_slice(&key.slot.number().to_le_bytes());
        Name(bytes)
    }

    fn stored(bytes: &[u8]) -> Name {
        Name(bytes.try_into().expect("all names have one length"))
    }

    /// Returns the slot's index and the hash.
    pub fn parts(self) -> (usize, u64) {
        let [hash @ .., low, high] = self.0;
        (u16::from_le_bytes([low, high]).into(), u64::from_le_bytes(hash))
    }
}

/// Key names, each with the time of its next check.
pub struct Names {
    times: Dict<Moment>,
    order: ExpiryOrder,
    /// For each name that several keys share, their number less one.
    further_keys: BTreeMap<Name, usize>,
    further_total: usize,
    /// The position of the *sweep*: a repeating scan of all names, which lets the caller find names whose keys no longer exist.
    cursor: u64,
}

impl Names {
    pub fn new(hasher: KeyHasher) -> Names {
        Names {
            times: Dict::new(hasher),
            order: ExpiryOrder::default(),
            further_keys: BTreeMap::new(),
            further_total: 0,
            cursor: 0,
        }
    }

    /// Returns the time of a name's next check.
    pub fn time_of(&self, Name(name): Name) -> Option<u64> {
        self.times.get(&name)
    }

    pub fn is_empty(&self) -> bool {
        self.times.is_empty()
    }

    /// Returns the number of keys.
    pub fn count(&self) -> usize {
        self.times.len() + self.further_total
    }

    /// Records how many keys have a listed name.
    pub fn set_keys(&mut self, name: Name, keys: usize) {
        let further = keys.saturating_sub(1);
        let old = if further > 0 { self.further_keys.insert(name, further) } else { self.further_keys.remove(&name) };
        self.further_total = self.further_total - old.unwrap_or(0) + further;
    }

    /// Returns the heap usage in bytes.
    pub fn bytes(&self) -> usize {
        if self.is_empty() { 0 } else { self.times.heap_bytes() + self.order.heap_bytes() }
    }

    /// Frees about `budget` names. Returns whether any are left.
    pub fn release(&mut self, budget: usize) -> bool {
        self.order.release(budget) || self.times.release(budget)
    }

    /// Sets the time of a name's next check, or removes the name if `time` is `None`.
    pub fn set(&mut self, Name(name): Name, time: Option<u64>) {
        let old = self.times.get(&name);
        if old != time {
            self.order.replace(self.times.hash(&name), old, time);
            match time {
                Some(time) => self.times.insert(&name, time),
                None => {
                    self.set_keys(Name(name), 0);
                    self.times.remove(&name)
                }
            };
        }
    }

    /// Returns a name that is due for a check.
    pub fn due(&self, now: u64) -> Option<Name> {
        let due = self.order.first().filter(|due| due.time <= now)?;
        Some(Name::stored(self.times.key_due_at(due.time, due.hash).expect("each listed name has its time")))
    }

    /// Returns the next names of the sweep.
    pub fn sweep(&mut self) -> Vec<Name> {
        let mut found: Vec<Name> = Vec::new();
        loop {
            self.cursor = self.times.scan(self.cursor, |name, _| found.push(Name::stored(name)));
            if self.cursor == 0 || found.len() >= SWEEP_STEP {
                return found;
            }
        }
    }
}

impl Defrag for Names {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.times.defrag(part, relocator) | self.order.defrag(part, relocator)
    }
}
