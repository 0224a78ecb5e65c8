//! A set of keys, ordered by the time of each key's next expiry check. The set can also be scanned incrementally.

use crate::key::{Key, KeyHasher};
use crate::types::dict::Dict;
use crate::types::dict::times::Moment;
use crate::types::hash::expiry_order::ExpiryOrder;
use coreslot_base::heap::{Defrag, Relocator};

/// The approximate number of names that one call to `sweep` returns.
const SWEEP_STEP: usize = 64;

/// Stands for all keys with one hash and slot. That is almost always one key, but a configured `hash-seed` allows crafted collisions.
#[derive(Clone, Copy)]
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
    /// The position of the *sweep*: a repeating scan of all names, which lets the caller find names whose keys no longer exist.
    cursor: u64,
}

impl Names {
    pub fn new(hasher: KeyHasher) -> Names {
        Names { times: Dict::new(hasher), order: ExpiryOrder::default(), cursor: 0 }
    }

    /// Returns the time of a name's next check.
    pub fn time_of(&self, Name(name): Name) -> Option<u64> {
        self.times.get(&name)
    }

    /// Returns the number of names.
    pub fn count(&self) -> usize {
        self.times.len()
    }

    /// Returns the heap usage in bytes.
    pub fn bytes(&self) -> usize {
        if self.count() == 0 { 0 } else { self.times.heap_bytes() + self.order.heap_bytes() }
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
                None => self.times.remove(&name),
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
