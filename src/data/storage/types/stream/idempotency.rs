//! Duplicate detection for `XADD IDMP`: the idempotent IDs (IIDs) that each producer has sent recently.
//!
//! An IID's age is measured from the timestamp in its entry's ID. Lookups ignore expired IIDs until XADD or active expiry frees
//! them. The maps are copy-on-write, so cloning them for a snapshot takes constant time.

use super::{Id, Stream};
use coreslot_base::shared_map::SharedMap;
use coreslot_contract::settings::IdempotencyLimits;
use std::ops::Bound;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// The approximate memory overhead per IID and per producer, in bytes. The IID and producer ID strings are counted separately.
const IID_BYTES: usize = 112;
const PRODUCER_BYTES: usize = 384;

type Name = Arc<[u8]>;

/// The IIDs of one producer. A producer is removed from its stream when it has no IIDs left.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Producer {
    by_iid: SharedMap<Name, Id>,
    by_age: SharedMap<(Id, Name), ()>,
}

impl Producer {
    /// Returns the number of IIDs.
    pub fn count(&self) -> usize {
        self.by_iid.len()
    }

    /// Returns each IID with the ID of its stream entry, oldest first.
    pub fn iids(&self) -> impl Iterator<Item = (&[u8], Id)> {
        self.by_age.range(..).map(|((id, iid), ())| (&**iid, *id))
    }

    fn oldest(&self) -> Option<(Id, Name)> {
        self.by_age.first().map(|(oldest, ())| oldest.clone())
    }
}

/// A stream's duplicate detection state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Idempotency {
    limits: IdempotencyLimits,
    producers: SharedMap<Name, Producer>,
    /// The producers, ordered by their oldest entry.
    by_age: SharedMap<(Id, Name), ()>,
    iids: usize,
    name_bytes: usize,
    /// The number of IIDs ever recorded.
    pub added: u64,
    /// The number of duplicates ever detected.
    pub duplicates: u64,
}

impl Stream {
    /// Returns the Unix time in milliseconds at which the stream's oldest IID expires.
    pub fn next_iid_expiry(&self) -> Option<u64> {
        let state = self.idempotency.as_ref()?;
        state.by_age.first().map(|((id, _), ())| state.expiry_of(*id))
    }
}

impl Idempotency {
    /// Returns an empty state.
    pub fn new(limits: IdempotencyLimits) -> Box<Idempotency> {
        Box::new(Idempotency { limits, ..Idempotency::default() })
    }

    /// Returns the IID that IDMPAUTO derives from fields and values. The order of the pairs does not affect it. Redis 8.8 derives
    /// the same IID, so a retry is still detected after a switch between Redis and coreslot.
    pub fn iid_of(pairs: &[&[u8]]) -> [u8; 16] {
        let (mut low, mut high, mut xor) = (0_u64, 0_u64, 0_u128);
        for [field, value] in pairs.as_chunks().0 {
            let mut hasher = Xxh3Default::new();
            hasher.update(field);
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(value);
            let hash = hasher.digest128();
            (low, high, xor) = (low.wrapping_add(hash as u64), high.wrapping_add((hash >> 64) as u64), xor ^ hash);
        }
        low ^= ((xor >> 64) as u64).rotate_left(1);
        high ^= (xor as u64).rotate_left(1);
        (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
    }

    /// Returns the limits on the age of an IID and on the number of IIDs per producer.
    pub fn limits(&self) -> IdempotencyLimits {
        self.limits
    }

    /// Returns the approximate heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.producers.len() * PRODUCER_BYTES + self.iids * IID_BYTES + self.name_bytes
    }

    /// Returns the number of producers, including producers whose IIDs have all expired.
    pub fn producer_count(&self) -> usize {
        self.producers.len()
    }

    /// Returns the producer that follows `name` in name order, or the first producer if `name` is `None`.
    pub fn producer_after(&self, name: Option<&[u8]>) -> Option<(&[u8], &Producer)> {
        let after = name.map_or(Bound::Unbounded, |name| Bound::Excluded(Name::from(name)));
        self.producers.range((after, Bound::Unbounded)).next().map(|(name, producer)| (&**name, producer))
    }

    /// Returns the number of producers that have an unexpired IID, and the number of unexpired IIDs.
    pub fn tracked(&self, now: u64) -> (usize, usize) {
        let (mut producers, mut iids) = (self.producers.len(), self.iids);
        let overdue = self.by_age.range(..).take_while(|((id, _), ())| self.is_expired(*id, now));
        for producer in overdue.filter_map(|((_, name), ())| self.producers.get(name)) {
            let expired = producer.iids().take_while(|(_, id)| self.is_expired(*id, now)).count();
            producers -= usize::from(expired == producer.count());
            iids -= expired;
        }
        (producers, iids)
    }

    /// Returns the ID of the entry that was added with this IID, unless the IID has expired.
    pub fn find(&self, producer: &[u8], iid: &[u8], now: u64) -> Option<Id> {
        self.producers.get(producer)?.by_iid.get(iid).copied().filter(|id| !self.is_expired(*id, now))
    }

    /// Records or replaces an IID. If the producer then has more than `max_size` IIDs, its oldest IID is removed.
    pub fn record(&mut self, producer: &[u8], iid: &[u8], id: Id) {
        self.added = self.added.saturating_add(1);
        self.edit(producer.into(), |state, producer| {
            let iid = Name::from(iid);
            state.remove(producer, iid.clone());
            state.iids += 1;
            state.name_bytes += iid.len();
            producer.by_iid.insert(iid.clone(), id);
            producer.by_age.insert((id, iid), ());
            if producer.count() as u64 > state.limits.max_size {
                state.remove_oldest(producer);
            }
        });
    }

    /// Frees up to `budget` expired IIDs. Returns whether there may be more.
    pub fn expire(&mut self, now: u64, budget: usize) -> bool {
        for _ in 0..budget {
            match self.by_age.first() {
                Some(((id, name), ())) if self.is_expired(*id, now) => self.edit(name.clone(), Self::remove_oldest),
                _ => return false,
            }
        }
        true
    }

    fn is_expired(&self, id: Id, now: u64) -> bool {
        self.expiry_of(id) <= now
    }

    fn expiry_of(&self, id: Id) -> u64 {
        id.ms.saturating_add(self.limits.seconds * 1000)
    }

    /// Applies `change` to a producer. Creates the producer if it is missing, and removes it if it has no IIDs afterwards.
    fn edit(&mut self, name: Name, change: impl FnOnce(&mut Self, &mut Producer)) {
        let mut producer = self.producers.remove(&name).unwrap_or_default();
        if let Some((id, _)) = producer.oldest() {
            self.by_age.remove(&(id, name.clone()));
            self.name_bytes -= name.len();
        }
        change(self, &mut producer);
        if let Some((id, _)) = producer.oldest() {
            self.name_bytes += name.len();
            self.by_age.insert((id, name.clone()), ());
            self.producers.insert(name, producer);
        }
    }

    fn remove_oldest(&mut self, producer: &mut Producer) {
        if let Some((_, iid)) = producer.oldest() {
            self.remove(producer, iid);
        }
    }

    fn remove(&mut self, producer: &mut Producer, iid: Name) {
        if let Some(id) = producer.by_iid.remove(&iid) {
            self.iids -= 1;
            self.name_bytes -= iid.len();
            producer.by_age.remove(&(id, iid));
        }
    }
}
