//! A set of key names, ordered by the time of each key's next expiry check. The set can also be scanned incrementally.

use crate::key::KeyHasher;
use crate::types::dict::Dict;
use crate::types::hash::expiring::Moment;
use coreslot_base::heap::rounded;
use std::collections::BTreeSet;

/// The approximate number of names that one call to `sweep` returns.
const SWEEP_STEP: usize = 64;

/// The bytes that one entry of `Names::queue` uses, excluding the name itself.
const QUEUE_ENTRY: usize = 48;

/// Key names, each with the time of its next check.
pub struct Names {
    /// Maps each name to the time of its next check. `queue` has the same pairs, ordered by time.
    names: Dict<Moment>,
    queue: BTreeSet<(u64, Box<[u8]>)>,
    queue_bytes: usize,
    /// The position of the *sweep*: a repeating scan of all names, which lets the caller find names whose keys no longer exist.
    cursor: u64,
}

impl Names {
    pub fn new(hasher: KeyHasher) -> Names {
        Names { names: Dict::new(hasher), queue: BTreeSet::new(), queue_bytes: 0, cursor: 0 }
    }

    /// Returns the time of a name's next check.
    pub fn time_of(&self, name: &[u8]) -> Option<u64> {
        self.names.get(name)
    }

    /// Returns the number of names.
    pub fn count(&self) -> usize {
        self.names.len()
    }

    /// Returns the heap usage in bytes.
    pub fn bytes(&self) -> usize {
        if self.names.is_empty() { 0 } else { self.names.heap_bytes() + self.queue_bytes }
    }

    /// Frees about `budget` names. Returns whether any are left.
    pub fn release(&mut self, budget: usize) -> bool {
        self.names.release(budget) | (0..budget).all(|_| self.queue.pop_last().is_some())
    }

    /// Sets the time of a name's next check, or removes the name if `time` is `None`.
    pub fn set(&mut self, name: &[u8], time: Option<u64>) {
        let (old, bytes) = (self.names.get(name), QUEUE_ENTRY + rounded(name.len()));
        if old == time {
            return;
        }
        if let Some(old) = old {
            self.queue.remove(&(old, name.into()));
            self.queue_bytes -= bytes;
        }
        if let Some(time) = time {
            self.names.insert(name, time);
            self.queue.insert((time, name.into()));
            self.queue_bytes += bytes;
        } else {
            self.names.remove(name);
        }
    }

    /// Returns a name that is due for a check.
    pub fn due(&self, now: u64) -> Option<Box<[u8]>> {
        self.queue.first().filter(|(time, _)| *time <= now).map(|(_, name)| name.clone())
    }

    /// Returns the next names of the sweep.
    pub fn sweep(&mut self) -> Vec<Box<[u8]>> {
        let mut found: Vec<Box<[u8]>> = Vec::new();
        loop {
            self.cursor = self.names.scan(self.cursor, |name, _| found.push(name.into()));
            if self.cursor == 0 || found.len() >= SWEEP_STEP {
                return found;
            }
        }
    }
}
