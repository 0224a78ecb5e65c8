//! Consumer groups and their pending entries lists (PELs). All maps are copy-on-write, so a snapshot clones a group in O(1).

use super::Id;
use coreslot_base::heap::Relocator;
use coreslot_base::shared_map::SharedMap;
use std::ops::Bound;
use std::sync::Arc;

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
    pub pending: SharedMap<Id, ()>,
}

/// A consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// The last delivered ID.
    pub last_id: Id,
    /// The read counter: the position of `last_id` among all entries ever added to the stream. `None` if it is unknown.
    pub entries_read: Option<u64>,
    pending: SharedMap<Id, Pending>,
    /// The pending entries by delivery time. This index is built on first use, so only groups that are read with the CLAIM option
    /// have it.
    by_delivery: Option<SharedMap<(u64, Id), ()>>,
    consumers: SharedMap<ConsumerNumber, Consumer>,
    by_name: SharedMap<Arc<[u8]>, ConsumerNumber>,
    next: u32,
}

/// Approximate bytes per pending entry, in the group's and the consumer's PEL combined.
const PENDING_BYTES: usize = 72;
/// Approximate bytes per entry in the delivery time index.
const INDEX_BYTES: usize = 40;
/// Approximate bytes per consumer, excluding its name.
const CONSUMER_BYTES: usize = 256;
/// Approximate bytes of the root nodes of a group's maps, without and with consumers.
const MAP_BYTES: [usize; 2] = [150, 750];

impl Group {
    /// Creates a group with no consumers or pending entries.
    pub fn new(last_id: Id, entries_read: Option<u64>) -> Group {
        Group {
            last_id,
            entries_read,
            pending: SharedMap::default(),
            by_delivery: None,
            consumers: SharedMap::default(),
            by_name: SharedMap::default(),
            next: 0,
        }
    }

    /// Returns the approximate heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        let entry = PENDING_BYTES + if self.by_delivery.is_some() { INDEX_BYTES } else { 0 };
        let maps = MAP_BYTES[usize::from(!self.consumers.is_empty())];
        size_of::<Group>() + maps + self.pending.len() * entry + self.consumers.len() * CONSUMER_BYTES
    }

    /// Returns all pending entries, ordered by ID.
    pub fn pending(&self) -> &SharedMap<Id, Pending> {
        &self.pending
    }

    /// Returns the delivery times and IDs of the pending entries, the longest idle first.
    pub fn by_delivery(&mut self) -> impl Iterator<Item = (u64, Id)> {
        let build = || {
            let mut index = SharedMap::default();
            self.pending.iter().for_each(|(id, entry)| index.insert((entry.delivered, *id), ()));
            index
        };
        self.by_delivery.get_or_insert_with(build).keys(..).copied()
    }

    /// Iterates over the consumers in name order.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = &Consumer> {
        self.by_name.values().map(|number| &self.consumers[number])
    }

    /// Returns the consumer that follows `name` in name order, or the first consumer if `name` is `None`.
    pub fn consumer_after(&self, name: Option<&[u8]>) -> Option<&Consumer> {
        let after = name.map_or(Bound::Unbounded, |name| Bound::Excluded(Arc::from(name)));
        let mut next = self.by_name.range((after, Bound::Unbounded));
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
        let number = self.unused_number();
        self.consumers
            .insert(number, Consumer { name: name.to_vec(), seen: now, active: None, pending: SharedMap::default() });
        self.by_name.insert(name.into(), number);
        (number, true)
    }

    /// Returns the next free number. The counter wraps around if consumers come and go, and early ones may still exist.
    fn unused_number(&mut self) -> ConsumerNumber {
        loop {
            let number = ConsumerNumber(self.next);
            self.next = self.next.wrapping_add(1);
            if self.consumers.get(&number).is_none() {
                return number;
            }
        }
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
        for id in consumer.pending.keys(..) {
            self.acknowledge(*id);
        }
        Some(consumer.pending.len())
    }

    /// Assigns a pending entry to a consumer, replacing any previous owner.
    pub fn give(&mut self, id: Id, pending: Pending) {
        if let Some(old) = self.pending.replace(id, pending) {
            self.unindex(id, old);
        }
        if let Some(index) = &mut self.by_delivery {
            index.insert((pending.delivered, id), ());
        }
        if let Some(consumer) = self.consumers.get_mut(&pending.consumer) {
            consumer.pending.insert(id, ());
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

    /// Frees up to `budget` entries. Returns whether any remain. Afterwards, only `release` may be called.
    pub fn release(&mut self, mut budget: usize) -> bool {
        let budget = &mut budget;
        self.pending.release(budget, |_, _| false)
            || self.by_delivery.as_mut().is_some_and(|index| index.release(budget, |_, _| false))
            || self.by_name.release(budget, |_, _| false)
            || self.consumers.release(budget, |consumer, budget| consumer.pending.release(budget, |_, _| false))
    }

    pub(super) fn defrag(&mut self, relocator: &mut Relocator) {
        self.pending.defrag_all(relocator, |_, _| {});
        self.by_delivery.iter_mut().for_each(|index| index.defrag_all(relocator, |_, _| {}));
        self.by_name.defrag_all(relocator, |_, _| {});
        self.consumers.defrag_all(relocator, |consumer, relocator| {
            relocator.vec(&mut consumer.name);
            consumer.pending.defrag_all(relocator, |_, _| {});
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_numbers_wrap_around_those_in_use() {
        let mut group = Group::new(Id::ZERO, None);
        let (first, _) = group.consumer_named(b"a", 0);
        group.consumer_named(b"b", 0);
        group.give(Id::ZERO, Pending { consumer: first, delivered: 0, count: 1 });
        group.next = u32::MAX;
        assert_eq!(group.consumer_named(b"c", 0), (ConsumerNumber(u32::MAX), true));
        assert_eq!(group.consumer_named(b"d", 0), (ConsumerNumber(2), true));
        assert_eq!(group.remove_consumer(b"d"), Some(0));
        let names: Vec<_> = group.consumers().map(|consumer| &consumer.name[..]).collect();
        assert_eq!(names, [b"a", b"b", b"c"]);
        assert_eq!(group.consumer(first).pending.len(), 1);
    }
}
