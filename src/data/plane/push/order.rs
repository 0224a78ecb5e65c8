//! Restores the order of messages that a pipeline has published on several cores. Each receiving thread has its own instance.
//!
//! ```text
//! pipeline on core 0: SET a, SET b, SET c      core 2 sends: b (7, 2)
//! one round, with stamp 7                      core 1 sends: a (7, 1), c (7, 3)
//!                                              core 0 sends: round 7 has ended       out: a b c
//! ```
//!
//! In the diagram, (7, 2) is a message's *position*: the stamp of its round, and the number of its command in that round. A
//! round's messages are held until the round ends. Any message that arrives in the meantime is also held. The held messages are
//! then sorted by position. A message that belongs to no round is normally delivered after the messages that arrived before it.
//! It is delivered earlier only if a later message from the same connection or shard would otherwise overtake it. The order per
//! connection and per shard is therefore preserved.

use crate::message::push::{RoundId, RoundPosition, Source, SourcedMessages};
use crate::subscribers::cores_in;
use coreslot_base::hash::HashMap;
use coreslot_base::simulation::RarePath;
use coreslot_contract::publications::Publications;
use coreslot_storage::origin::Origin;
use std::collections::BTreeMap;

/// The limit on the total size of held messages. While it is exceeded, new writes and messages are delayed.
pub const MAX_BYTES: usize = 8 << 20;

/// A client or a shard. Its messages arrive in execution order, except that those of the same round may arrive in any order.
#[derive(PartialEq, Eq, Hash)]
enum Sequence {
    Client(Origin),
    Shard(u8),
}

fn sequences(source: Source) -> impl Iterator<Item = Sequence> {
    source.client.map(Sequence::Client).into_iter().chain(cores_in(source.shards).map(|core| Sequence::Shard(core.0)))
}

struct Entry<T> {
    source: Source,
    /// The sort key.
    position: Option<RoundPosition>,
    bytes: usize,
    item: T,
}

/// Items that wait for rounds to end.
pub struct MessageOrder<T> {
    held: Vec<Entry<T>>,
    bytes: usize,
    /// The stamp (sequence number) of each round that has sent items and has not ended yet.
    open: BTreeMap<RoundId, u64>,
}

impl<T> Default for MessageOrder<T> {
    fn default() -> Self {
        MessageOrder { held: Vec::new(), bytes: 0, open: BTreeMap::new() }
    }
}

impl<T> MessageOrder<T> {
    /// Returns whether an item from `source` has to be held.
    #[inline]
    pub fn must_hold(&self, source: &Source) -> bool {
        source.position.is_some() || !self.held.is_empty()
    }

    /// Holds an item of approximately `bytes` bytes. If the total then exceeds `limit`, releases and returns all items.
    #[must_use]
    pub fn hold(&mut self, source: Source, item: T, bytes: usize, limit: usize) -> Vec<T> {
        self.push(source, item, bytes);
        if self.bytes > limit { self.release(None) } else { Vec::new() }
    }

    /// Returns the approximate size of the held items.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Holds an item until the rounds before it have ended.
    pub(crate) fn push(&mut self, source: Source, item: T, bytes: usize) {
        self.open.extend(source.position.map(|position| (position.round, position.stamp)));
        debug_assert!(!self.open.is_empty(), "only the end of a round releases items");
        RarePath::MessageHeldForRound.reached();
        let bytes = bytes + size_of::<Entry<T>>();
        self.bytes += bytes;
        self.held.push(Entry { source, position: source.position, bytes, item });
    }

    /// Ends a round. Returns the items that can now be delivered, in order.
    #[must_use]
    pub fn end_round(&mut self, round: RoundId) -> Vec<T> {
        let Some(stamp) = self.open.remove(&round) else { return Vec::new() };
        let first_open = self.open.iter().map(|(&round, &stamp)| RoundPosition { stamp, round, order: 0 }).min();
        if first_open.is_some_and(|first| (first.stamp, first.round) < (stamp, round)) {
            return Vec::new();
        }
        self.release(first_open)
    }

    /// Removes and returns, in order, the items positioned before `limit`, or all items if `limit` is `None`.
    fn release(&mut self, limit: Option<RoundPosition>) -> Vec<T> {
        if self.held.iter().any(|entry| entry.source.position.is_none()) {
            self.assign_positions();
        }
        self.held.sort_by_key(|entry| entry.position);
        let count = self.held.partition_point(|entry| limit.is_none() || entry.position < limit);
        let items =
            self.held.drain(..count).inspect(|entry| self.bytes -= entry.bytes).map(|entry| entry.item).collect();
        self.held.shrink_to(2 * self.held.len() + 1024);
        items
    }

    /// Assigns a sort position to each item that belongs to no round. The position keeps the item in order with the other items
    /// from the same connection or shard.
    fn assign_positions(&mut self) {
        let mut bounds: HashMap<Sequence, RoundPosition> = HashMap::default();
        for Entry { source, position, .. } in self.held.iter_mut().rev() {
            *position = source.position.or_else(|| sequences(*source).filter_map(|it| bounds.get(&it).copied()).min());
            tighten(&mut bounds, *source, *position, Ord::min);
        }
        bounds.clear();
        let mut latest = None;
        for Entry { source, position, .. } in &mut self.held {
            latest = latest.max(source.position);
            if source.position.is_none() {
                let predecessor = sequences(*source).filter_map(|it| bounds.get(&it).copied()).max();
                *position = position.or(latest).min(latest).max(predecessor);
            }
            tighten(&mut bounds, *source, *position, Ord::max);
        }
    }
}

fn tighten(
    bounds: &mut HashMap<Sequence, RoundPosition>,
    source: Source,
    position: Option<RoundPosition>,
    pick: fn(RoundPosition, RoundPosition) -> RoundPosition,
) {
    let Some(position) = position else { return };
    for sequence in sequences(source) {
        bounds.entry(sequence).and_modify(|bound| *bound = pick(*bound, position)).or_insert(position);
    }
}

impl MessageOrder<Publications> {
    /// Accepts a batch. Returns the messages that can now be delivered, in order.
    pub fn accept(&mut self, batch: SourcedMessages) -> Vec<Publications> {
        if !batch.sources().any(|source| self.must_hold(source)) {
            return vec![batch.into_messages()];
        }
        let accept = |(source, message)| {
            let message = Publications::from_iter([message]);
            let bytes = message.as_bytes().len();
            if self.must_hold(source) { self.hold(*source, message, bytes, usize::MAX) } else { vec![message] }
        };
        batch.iter(None).flat_map(accept).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: RoundId = RoundId::of_turn(coreslot_base::ids::CoreId(0), 1);

    fn source(shard: u8, order: Option<u32>) -> Source {
        let position = order.map(|order| RoundPosition { stamp: 7, round: ROUND, order });
        Source { client: None, shards: 1 << shard, position }
    }

    #[test]
    fn other_messages_keep_their_order_within_a_shard() {
        let mut order = MessageOrder::default();
        for (shard, number, item) in
            [(1, Some(2), 'c'), (1, None, 'd'), (2, None, 'a'), (3, None, 'e'), (2, Some(1), 'b')]
        {
            assert!(order.hold(source(shard, number), item, 1, MAX_BYTES).is_empty());
        }
        assert_eq!(String::from_iter(order.end_round(ROUND)), "abcde");
        assert!(!order.must_hold(&source(1, None)));
    }

    #[test]
    fn nothing_is_lost_at_the_limit() {
        let mut order = MessageOrder::default();
        assert!(order.hold(source(1, Some(3)), 3, 1, MAX_BYTES).is_empty());
        assert_eq!(order.hold(source(2, Some(2)), 2, MAX_BYTES, MAX_BYTES), [2, 3]);
        assert!(order.hold(source(3, Some(1)), 1, 1, MAX_BYTES).is_empty());
        assert_eq!((order.end_round(ROUND), order.bytes), (vec![1], 0));
    }
}
