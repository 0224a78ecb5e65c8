//! The *gaps* between a caching client's unsent replies, where invalidations can still be inserted.
//!
//! **Invariant:** a reply that may have a key's old value is followed by the key's invalidation before any other reply. The end of the
//! output would be too late in a pipeline, whose next reply may show a later write. `scripts/check/order` checks this.

use std::collections::{BTreeSet, VecDeque};

struct Gap {
    /// The hashes of the keys that the reply before it uses.
    keys: Vec<u64>,
    messages: Vec<u8>,
}

/// One client's gaps, oldest first.
#[derive(Default)]
pub(crate) struct Gaps {
    gaps: VecDeque<Gap>,
    /// The number of gaps that were closed, which is the ID of the first.
    closed: usize,
    /// Pairs of key hash and gap ID, unless the gap has that key's invalidation.
    by_key: BTreeSet<(u64, usize)>,
    /// The sequence numbers of the gaps that are still in the reply queue.
    queued: VecDeque<u32>,
}

impl Gaps {
    pub fn is_empty(&self) -> bool {
        self.gaps.is_empty()
    }

    pub fn open(&mut self, keys: Vec<u64>, number: Option<u32>) {
        let id = self.closed + self.gaps.len();
        self.by_key.extend(keys.iter().map(|key| (*key, id)));
        self.gaps.push_back(Gap { keys, messages: Vec::new() });
        self.queued.extend(number);
    }

    /// Returns whether entry `number`, which leaves the reply queue, is a gap.
    pub fn dequeue(&mut self, number: u32) -> bool {
        self.queued.pop_front_if(|first| *first == number).is_some()
    }

    /// Inserts a message after every reply that uses `key`.
    pub fn insert_after_each(&mut self, key: u64, message: &[u8]) {
        while let Some(id) = self.last_use(key) {
            self.by_key.remove(&(key, id));
            self.gaps[id - self.closed].messages.extend_from_slice(message);
        }
    }

    /// Inserts a message after the last reply that uses one of `keys`. Returns whether there is one.
    pub fn insert_after_last(&mut self, keys: [u64; 2], message: &[u8]) -> bool {
        let Some(id) = keys.into_iter().filter_map(|key| self.last_use(key)).max() else { return false };
        self.gaps[id - self.closed].messages.extend_from_slice(message);
        true
    }

    fn last_use(&self, key: u64) -> Option<usize> {
        self.by_key.range((key, 0)..=(key, usize::MAX)).next_back().map(|(_, id)| *id)
    }

    /// Removes the oldest gap, and returns its messages.
    pub fn close(&mut self) -> Vec<u8> {
        let gap = self.gaps.pop_front().expect("each gap is closed once");
        gap.keys.iter().for_each(|key| _ = self.by_key.remove(&(*key, self.closed)));
        self.closed += 1;
        gap.messages
    }
}
