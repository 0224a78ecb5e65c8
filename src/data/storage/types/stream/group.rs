//! Consumer groups and their pending entries lists (PELs).

use super::Id;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// An entry that was delivered but not yet acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The consumer that owns the entry.
    pub consumer: ConsumerNumber,
    /// The last delivery time, in Unix ms.
    pub delivered: u64,
    /// The delivery count.
    pub count: u64,
}

impl Pending {
    /// Returns the delivery count `count` plus one, saturating at `i64::MAX`. XNACK FATAL sets a count to that maximum.
    pub fn once_more(count: u64) -> u64 {
        count.saturating_add(1).min(i64::MAX as u64)
    }
}

/// A consumer's number within its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConsumerNumber(pub u32);

/// A consumer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// The consumer's name.
    pub name: Vec<u8>,
    /// The time of the consumer's last attempted interaction, in Unix ms.
    pub seen: u64,
    /// When the consumer last acquired a pending entry by reading or claiming it, in Unix ms.
    pub active: Option<u64>,
    /// The IDs of the consumer's pending entries.
    pub pending: BTreeSet<Id>,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The last delivered ID.
    pub last_id: Id,
    /// The read counter: the position of `last_id` among all entries ever added to the stream. `None` if it is unknown.
    pub entries_read: Option<u64>,
    pending: BTreeMap<Id, Pending>,
    /// The pending entries by delivery time. This index is built on first use, so only groups that are read with the CLAIM option
    /// have it.
    by_delivery: Option<BTreeSet<(u64, Id)>>,
    consumers: BTreeMap<ConsumerNumber, Consumer>,
    by_name: BTreeMap<Vec<u8>, ConsumerNumber>,
    next: u32,
}

/// Approximate bytes per pending entry, in the group's and the consumer's PEL combined.
const PENDING_BYTES: usize = 120;
/// Approximate bytes per entry in the delivery time index.
const INDEX_BYTES: usize = 40;
/// Approximate bytes per consumer, excluding its name.
const CONSUMER_BYTES: usize = 256;
/// Approximate bytes of the root nodes of a group's B-trees. `heap_bytes` includes them only if the group has consumers.
const MAP_BYTES: usize = 1400;

impl Group {
    /// Creates a group with no consumers or pending entries.
    pub fn new(last_id: Id, entries_read: Option<u64>) -> Group {
        Group {
            last_id,
            entries_read,
            pending: BTreeMap::new(),
            by_delivery: None,
            consumers: BTreeMap::new(),
            by_name: BTreeMap::new(),
            next: 0,
        }
    }

    /// Returns the approximate heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let entry = PENDING_BYTES + if self.by_delivery.is_some() { INDEX_BYTES } else { 0 };
        let maps = if self.consumers.is_empty() { 0 } else { MAP_BYTES };
        size_of::<Group>() + maps + self.pending.len() * entry + self.consumers.len() * CONSUMER_BYTES
    }

    /// Returns all pending entries, ordered by ID.
    pub fn pending(&self) -> &BTreeMap<Id, Pending> {
        &self.pending
    }

    /// Returns the delivery times and IDs of the pending entries, the longest idle first.
    pub fn by_delivery(&mut self) -> impl Iterator<Item = (u64, Id)> {
        let build = || self.pending.iter().map(|(id, entry)| (entry.delivered, *id)).collect();
        self.by_delivery.get_or_insert_with(build).iter().copied()
    }

    /// Iterates over the consumers in name order.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.by_name.values().map(|number| &self.consumers[number])
    }

    /// Returns the consumer that follows `name` in name order, or the first consumer if `name` is `None`.
    pub fn consumer_after(&self, name: Option<&[u8]>) -> Option<&Consumer> {
        let after = name.map_or(Bound::Unbounded, Bound::Excluded);
        let mut next = self.by_name.range::<[u8], _>((after, Bound::Unbounded));
        next.next().map(|(_, number)| &self.consumers[number])
    }

    /// Returns the number that identifies the consumer with this name.
    pub fn find(&self, name: &[u8]) -> Option<ConsumerNumber> {
        self.by_name.get(name).copied()
    }

    /// Returns a consumer, which must exist.
    pub fn consumer(&self, number: ConsumerNumber) -> &Consumer {
        &self.consumers[&number]
    }

    /// Finds or creates a consumer, and sets its seen time to `now`. Also returns whether it was created.
    pub fn consumer_named(&mut self, name: &[u8], now: u64) -> (ConsumerNumber, bool) {
        if let Some(number) = self.find(name) {
            if let Some(consumer) = self.consumers.get_mut(&number) {
                consumer.seen = now;
            }
            return (number, false);
        }
        let number = ConsumerNumber(self.next);
        self.next += 1;
        self.consumers
            .insert(number, Consumer { name: name.to_vec(), seen: now, active: None, pending: BTreeSet::new() });
        self.by_name.insert(name.to_vec(), number);
        (number, true)
    }

    /// Sets a consumer's active time.
    pub fn set_active(&mut self, number: ConsumerNumber, time: Option<u64>) {
        if let Some(consumer) = self.consumers.get_mut(&number) {
            consumer.active = time;
        }
    }

    /// Returns the placeholder consumer that owns the pending entries released by XNACK. Its name is empty, and Redis 7.0 treats
    /// it as an ordinary consumer.
    pub fn nobody(&mut self) -> ConsumerNumber {
        self.find(b"").unwrap_or_else(|| self.consumer_named(b"", 0).0)
    }

    /// Removes a consumer and its pending entries. Returns the number of those entries.
    pub fn remove_consumer(&mut self, name: &[u8]) -> Option<usize> {
        let consumer = self.consumers.remove(&self.by_name.remove(name)?)?;
        for id in &consumer.pending {
            self.acknowledge(*id);
        }
        Some(consumer.pending.len())
    }

    /// Assigns a pending entry to a consumer, replacing any previous owner.
    pub fn give(&mut self, id: Id, pending: Pending) {
        if let Some(old) = self.pending.insert(id, pending) {
            self.unindex(id, old);
        }
        if let Some(index) = &mut self.by_delivery {
            index.insert((pending.delivered, id));
        }
        if let Some(consumer) = self.consumers.get_mut(&pending.consumer) {
            consumer.pending.insert(id);
        }
    }

    /// Acknowledges an entry. Returns false if it was not pending.
    pub fn acknowledge(&mut self, id: Id) -> bool {
        self.pending.remove(&id).inspect(|old| self.unindex(id, *old)).is_some()
    }

    fn unindex(&mut self, id: Id, old: Pending) {
        if let Some(consumer) = self.consumers.get_mut(&old.consumer) {
            consumer.pending.remove(&id);
        }
        if let Some(index) = &mut self.by_delivery {
            index.remove(&(old.delivered, id));
        }
    }

    /// Frees up to `budget` pending entries. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        for _ in 0..budget {
            let Some(id) = self.pending.keys().next_back().copied() else { break };
            self.acknowledge(id);
        }
        !self.pending.is_empty()
    }
}
