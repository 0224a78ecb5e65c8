//! Hashes with field TTLs.
//!
//! An expired field remains until `expire_some` removes it. Client reads use [`Hash::at`](super::Hash::at), which hides such
//! fields. A hash reverts to the plain form when its last TTL is removed, so hashes without TTLs have no overhead.
//!
//! **Invariant:** times are stored by position while the hash is a listpack, and in the dict's items afterwards. Every change of
//! the plain hash therefore goes through [`Expiring`]. The model test below checks this.

pub use crate::types::dict::times::Moment;

use super::expiry_order::ExpiryOrder;
use super::offsets::{NEVER, Offsets};
use super::{Form, FormMut, Hash, Large, Pair};
use crate::types::EncodingConfig;
use crate::types::dict::{Bytes, Dict};
use crate::types::listpack::{Entry, Listpack, Place};
use coreslot_base::heap::{Defrag, Relocator, rounded};

/// A plain hash and the expiry times of its fields.
#[derive(Clone, Debug)]
pub struct Expiring {
    /// All fields, including expired ones.
    plain: Hash,
    times: Times,
    earliest: u64,
    finder: Finder,
}

/// Finds the positions of fields. It first tries the last field that it sought and the next one, because commands tend to name fields
/// in their order. It must be reset whenever that field may move.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Finder {
    /// That field's offset in the listpack, or 0.
    offset: u32,
    position: u32,
}

impl Finder {
    fn find(self, plain: &Hash, field: &[u8]) -> Option<(Place, usize)> {
        let Hash::Listpack(listpack) = plain else { unreachable!("only the fields of a listpack have positions") };
        if self.offset != 0 {
            let (last, position) = (Place(self.offset as usize), self.position as usize);
            if listpack.get(last).is(field) {
                return Some((last, position));
            }
            if let Some(next) = listpack.skip(last, 2).filter(|next| listpack.get(*next).is(field)) {
                return Some((next, position + 1));
            }
        }
        listpack.find_counting(listpack.first()?, field, 1)
    }

    /// Like `find`, and starts the next search there.
    fn seek(&mut self, plain: &Hash, field: &[u8]) -> Option<(Place, usize)> {
        let (Place(offset), position) = self.find(plain, field)?;
        *self = Finder { offset: offset as u32, position: position as u32 };
        Some((Place(offset), position))
    }
}

#[derive(Clone, Debug)]
enum Times {
    /// The time of each field, in the listpack's order. It can be shorter or longer than the hash.
    ByPosition(Box<[u64]>),
    InDict(ExpiryOrder),
    /// The two forms of a hash that was just unpacked, which cost a reader nothing. `prepare` replaces them before a change.
    Packed(Offsets),
    Unordered,
}

fn dict(plain: &Hash) -> &Dict<Bytes> {
    let Form::Dict(dict) = plain.form() else { unreachable!("only the items of a dict hold times") };
    dict
}

fn dict_mut(plain: &mut Hash) -> &mut Dict<Bytes> {
    let FormMut::Dict(dict) = plain.form_mut() else { unreachable!("only the items of a dict hold times") };
    dict
}

impl Expiring {
    /// Wraps a hash that has no TTLs yet.
    pub(super) fn new(plain: Hash) -> Expiring {
        let times = match plain {
            Hash::Listpack(_) => Times::ByPosition(Box::default()),
            Hash::Large(_) => Times::InDict(ExpiryOrder::default()),
        };
        Expiring { plain, times, earliest: NEVER, finder: Finder::default() }
    }

    /// Builds a hash from its listpack, and the time of each field.
    #[inline]
    pub(super) fn of_listpack(listpack: Listpack, earliest: u64, offsets: Offsets) -> Expiring {
        Expiring { plain: Hash::Listpack(listpack), times: Times::Packed(offsets), earliest, finder: Finder::default() }
    }

    /// Builds a hash from a small dict whose items have their times.
    #[inline]
    pub(super) fn of_dict(dict: Dict<Bytes>, earliest: u64) -> Expiring {
        let plain = Hash::Large(Box::new(Large::Dict(dict)));
        Expiring { plain, times: Times::Unordered, earliest, finder: Finder::default() }
    }

    /// Must precede every change, except that of a value in the listpack.
    #[inline]
    fn prepare(&mut self) {
        match &self.times {
            Times::ByPosition(_) | Times::InDict(_) => {}
            Times::Packed(offsets) => self.times = Times::ByPosition(offsets.decode(self.plain.len(), self.earliest)),
            Times::Unordered => {
                let (dict, mut order) = (dict(&self.plain), ExpiryOrder::default());
                for (field, _, time) in (0..dict.pieces()).flat_map(|number| dict.timed_items(number)) {
                    order.replace(dict.hash(field), None, time);
                }
                self.times = Times::InDict(order);
            }
        }
    }

    /// Appends the `count` of a listpack's fields and their [`Offsets`], unless the width is 0. Returns the width.
    pub(super) fn pack_times(&self, count: u8, out: &mut Vec<u8>) -> u8 {
        let (fields, start) = (usize::from(count), out.len());
        out.push(count);
        let width = match &self.times {
            Times::Packed(offsets) => {
                out.extend_from_slice(&offsets.bytes);
                offsets.width
            }
            Times::ByPosition(times) => {
                let times = &times[..fields.min(times.len())];
                let width = Offsets::width_of(times, fields, self.earliest);
                if width > 0 {
                    Offsets::encode(times, fields, self.earliest, width, out);
                }
                width
            }
            Times::InDict(_) | Times::Unordered => unreachable!("only the fields of a listpack have positions"),
        };
        if width == 0 {
            out.truncate(start);
        }
        width
    }

    #[inline]
    fn time_at(&self, position: usize) -> Option<u64> {
        match &self.times {
            Times::ByPosition(times) => times.get(position).copied().filter(|time| *time != NEVER),
            Times::Packed(offsets) => offsets.time_at(position, self.earliest),
            Times::InDict(_) | Times::Unordered => unreachable!("only the fields of a listpack have positions"),
        }
    }

    /// Returns the underlying hash, including expired fields.
    pub fn plain(&self) -> &Hash {
        &self.plain
    }

    pub(super) fn take_plain(&mut self) -> Hash {
        std::mem::take(&mut self.plain)
    }

    /// Returns the earliest expiry time.
    pub fn earliest(&self) -> u64 {
        self.earliest
    }

    /// Returns the expiry time of `field`, if it has one.
    pub fn deadline(&self, field: &[u8]) -> Option<u64> {
        self.find(field, &mut { self.finder })?
    }

    /// Like `deadline`, but returns `None` if the field is missing.
    pub(super) fn find(&self, field: &[u8], finder: &mut Finder) -> Option<Option<u64>> {
        match &self.plain {
            Hash::Listpack(_) => Some(self.time_at(finder.seek(&self.plain, field)?.1)),
            Hash::Large(_) => dict(&self.plain).time_of(field),
        }
    }

    /// Like `find`. The next access to this field needs no search.
    pub(super) fn seek(&mut self, field: &[u8]) -> Option<Option<u64>> {
        let mut finder = self.finder;
        let found = self.find(field, &mut finder);
        self.finder = finder;
        found
    }

    /// Returns the value of `field`, even if the field has expired.
    #[inline]
    pub(super) fn get(&self, field: &[u8]) -> Option<Entry<'_>> {
        let Hash::Listpack(listpack) = &self.plain else { return self.plain.get(field) };
        let (place, _) = self.finder.find(&self.plain, field)?;
        Some(listpack.get(listpack.next(place)?))
    }

    /// Like `deadline`, for a field that was read from the hash.
    pub fn deadline_of(&self, field: Entry<'_>) -> Option<u64> {
        self.deadline(field.text(&mut itoa::Buffer::new()))
    }

    /// Returns the expiry time of the field that is number `index` of an iteration.
    pub(crate) fn deadline_at(&self, index: usize, field: Entry<'_>) -> Option<u64> {
        match &self.plain {
            Hash::Listpack(_) => self.time_at(index),
            Hash::Large(_) => self.deadline_of(field),
        }
    }

    /// Sets or removes the expiry time of `field`, and returns the previous one.
    pub(super) fn replace_deadline(&mut self, field: &[u8], deadline: Option<u64>) -> Option<u64> {
        self.prepare();
        let times = match &mut self.times {
            Times::Packed(_) | Times::Unordered => unreachable!("the times are prepared"),
            Times::ByPosition(times) => times,
            Times::InDict(order) => {
                let dict = dict_mut(&mut self.plain);
                let old = dict.replace_time(field, deadline)?;
                order.replace(dict.hash(field), old, deadline);
                self.earliest = order.first().map_or(NEVER, |due| due.time);
                return old;
            }
        };
        let (_, at) = self.finder.seek(&self.plain, field)?;
        if at >= times.len() {
            deadline?;
            let mut longer = vec![NEVER; rounded(8 * self.plain.len()) / 8];
            longer[..times.len()].copy_from_slice(times);
            *times = longer.into();
        }
        let old = std::mem::replace(&mut times[at], deadline.unwrap_or(NEVER));
        self.earliest = match old == self.earliest && !times[at..].contains(&old) {
            true => times.iter().fold(NEVER, |earliest, time| earliest.min(*time)),
            false => self.earliest.min(times[at]),
        };
        (old != NEVER).then_some(old)
    }

    /// Sets a field in the listpack, which moves only later fields, and returns whether it is new. Returns `None` if it needs a dict.
    pub(super) fn put(&mut self, field: &[u8], value: &[u8], encoding: EncodingConfig<'_>) -> Option<bool> {
        if !self.plain.takes(field, value, encoding) {
            return None;
        }
        let found = self.finder.seek(&self.plain, field);
        if found.is_none() {
            self.prepare();
        }
        let position = self.plain.len();
        let Hash::Listpack(listpack) = &mut self.plain else { return None };
        match found {
            Some((place, _)) => listpack.replace(listpack.next(place)?, value),
            None if position >= encoding.limits.hash_entries => return None,
            None => {
                self.finder = Finder { offset: listpack.as_bytes().len() as u32 - 1, position: position as u32 };
                listpack.insert_pair(None, field, Entry::Bytes(value));
            }
        }
        Some(found.is_none())
    }

    /// Converts the hash to a dict if it is not one, and returns that for a change that removes nothing.
    pub(super) fn make_dict(&mut self, encoding: EncodingConfig<'_>) -> &mut Dict<Bytes> {
        self.prepare();
        if let Times::ByPosition(_) = self.times {
            let mut plain = self.plain.clone();
            plain.make_dict(encoding);
            let listed = std::mem::replace(self, Expiring::new(plain));
            for (at, (field, _)) in listed.plain.iter().enumerate() {
                self.replace_deadline(field.text(&mut itoa::Buffer::new()), listed.deadline_at(at, field));
            }
        }
        dict_mut(&mut self.plain)
    }

    /// Removes `field` and its TTL. Returns whether it existed.
    pub(super) fn remove(&mut self, field: &[u8]) -> bool {
        if !self.plain.is_small() {
            self.replace_deadline(field, None);
            return self.plain.remove(field);
        }
        let Some((place, position)) = self.finder.seek(&self.plain, field) else { return false };
        self.replace_deadline(field, None);
        self.remove_at(place, position);
        true
    }

    /// Removes a field of the listpack, and leaves `earliest` to the caller.
    fn remove_at(&mut self, place: Place, position: usize) {
        let (Hash::Listpack(listpack), Times::ByPosition(times)) = (&mut self.plain, &mut self.times) else {
            unreachable!("the times of a listpack are prepared")
        };
        if position < times.len() {
            times.copy_within(position + 1.., position);
            times[times.len() - 1] = NEVER;
        }
        listpack.delete_at(place, 2);
        self.finder = Finder::default();
    }

    /// Returns the number of expired fields.
    pub(super) fn expired(&self, now: u64) -> usize {
        match &self.times {
            Times::ByPosition(times) => times.iter().filter(|time| **time <= now && **time != NEVER).count(),
            Times::InDict(order) => order.expired(now),
            Times::Packed(_) | Times::Unordered => self.plain.len() - self.unexpired(now).count(),
        }
    }

    /// Returns whether no field has a TTL.
    pub(super) fn is_plain(&self) -> bool {
        self.earliest == NEVER
    }

    /// Iterates over the unexpired fields and their values.
    pub(super) fn unexpired(&self, now: u64) -> impl Iterator<Item = Pair<'_>> {
        let pairs = self.plain.iter().enumerate();
        pairs
            .filter(move |(at, (field, _))| self.deadline_at(*at, *field).is_none_or(|time| time > now))
            .map(|(_, pair)| pair)
    }

    /// Removes up to `budget` expired fields, oldest first. Returns their names and their number.
    pub(super) fn expire_some(&mut self, now: u64, budget: usize) -> (Vec<Box<[u8]>>, usize) {
        let mut expired: Vec<Box<[u8]>> = Vec::new();
        while !self.is_plain() && self.earliest <= now && expired.len() < budget {
            self.prepare();
            let Times::InDict(order) = &self.times else {
                expired = self.expire_listed(now, budget);
                break;
            };
            let field = order.first().and_then(|due| dict(&self.plain).key_due_at(due.time, due.hash));
            let field: Box<[u8]> = field.expect("a field has the earliest time").into();
            self.remove(&field);
            expired.push(field);
        }
        let count = expired.len();
        (expired, count)
    }

    /// Like `expire_some`, in one pass over the listpack.
    fn expire_listed(&mut self, now: u64, budget: usize) -> Vec<Box<[u8]>> {
        let Hash::Listpack(listpack) = &self.plain else {
            unreachable!("only the fields of a listpack have positions")
        };
        let times = (0..self.plain.len()).filter_map(|position| Some((self.time_at(position)?, position)));
        let mut times = Vec::from_iter(times);
        let count = budget.min(times.iter().filter(|(time, _)| *time <= now).count());
        self.earliest = if count < times.len() { times.select_nth_unstable(count).1.0 } else { NEVER };
        times.truncate(count);
        times.sort_unstable_by_key(|(_, position)| *position);

        let (mut place, mut reached) = (listpack.first().expect("a field is due"), 0);
        let mut due = Vec::with_capacity(count);
        for (time, position) in times {
            place = listpack.skip(place, 2 * (position - reached)).expect("each time has its field");
            reached = position;
            due.push((time, position, place, listpack.get(place).to_vec()));
        }
        // A removal moves the fields after it.
        for (_, position, place, _) in due.iter().rev() {
            self.remove_at(*place, *position);
        }
        due.sort_by_key(|(time, ..)| *time);
        due.into_iter().map(|(.., field)| field.into()).collect()
    }

    /// Returns the heap usage in bytes. O(1).
    pub(super) fn heap_bytes(&self) -> usize {
        let times = match &self.times {
            Times::ByPosition(times) => size_of_val(&**times),
            Times::InDict(order) => order.heap_bytes(),
            Times::Packed(offsets) => offsets.bytes.heap_bytes(),
            Times::Unordered => 0,
        };
        rounded(size_of::<Expiring>()) + self.plain.heap_bytes() + times
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        let has_times = match &mut self.times {
            Times::ByPosition(_) | Times::Packed(_) | Times::Unordered => false,
            Times::InDict(order) => order.release(budget),
        };
        has_times || self.plain.release(budget)
    }
}

impl Defrag for Expiring {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        let has_more = match &mut self.times {
            Times::ByPosition(times) => {
                relocator.slice(times);
                false
            }
            Times::InDict(order) => order.defrag(part, relocator),
            Times::Packed(offsets) => offsets.bytes.defrag(part, relocator),
            Times::Unordered => false,
        };
        has_more | self.plain.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyHasher;
    use coreslot_contract::settings::EncodingLimits;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn times_follow_their_fields(
            hash_entries in prop_oneof![Just(5), Just(128)],
            fields in 1..100_u8,
            steps in prop::collection::vec((any::<u8>(), 0..200_u8, 1..20_u64), 0..500),
        ) {
            let limits = EncodingLimits { hash_entries, ..EncodingLimits::default() };
            let encoding = EncodingConfig { limits: &limits, hasher: KeyHasher::new(1) };
            let mut hash = Hash::new();
            let mut model = BTreeMap::<Vec<u8>, Option<u64>>::new();
            for (field, action, time) in steps {
                let field = (field % fields).to_string().into_bytes();
                match action {
                    0 if time < 5 => prop_assert_eq!(hash.set(&field, &[b'v'; 100], encoding), model.insert(field, None).is_none()),
                    0..20 => prop_assert_eq!(hash.set(&field, b"v", encoding), model.insert(field, None).is_none()),
                    20..40 => prop_assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
                    40..50 => prop_assert_eq!(hash.clear_deadline(&field), model.get_mut(&field).and_then(Option::take).is_some()),
                    50..53 => {
                        let expired = hash.expire_some(time, 3).0.into_iter().map(|field| model.remove(&*field).unwrap().unwrap());
                        let expired = Vec::from_iter(expired);
                        prop_assert!(expired.is_sorted() && expired.iter().all(|expiry| *expiry <= time));
                        prop_assert!(expired.len() == 3 || !hash.has_dead(time));
                    }
                    53..70 => {
                        prop_assert_eq!(hash.seek_deadline(&field, 0), model.get(&field).copied());
                        prop_assert_eq!(hash.get(&field).is_some(), model.contains_key(&field));
                    }
                    _ => {
                        // In a dict, another length moves the item, and a long value takes it out of its bucket.
                        let length = if hash_entries == 5 { [1, 2, 247, 248][usize::from(action % 4)] } else { 1 };
                        hash.set_keeping(&field, &vec![b'w'; length], encoding);
                        prop_assert_eq!(hash.deadline(&field), model.get(&field).copied().flatten());
                        hash.set_deadline(&field, time, encoding.hasher);
                        prop_assert_eq!(hash.get(&field).map(Entry::to_vec), Some(vec![b'w'; length]));
                        model.insert(field, Some(time));
                    }
                }
                prop_assert_eq!(hash.expiring().map(Expiring::earliest), model.values().flatten().min().copied());
            }
            prop_assert!(model.iter().all(|(field, time)| hash.at(0).deadline(field) == Some(*time)));
            let listed = Vec::from_iter(hash.iter().map(|(field, _)| field.to_vec()).chain([b"missing".to_vec()]));
            let times = hash.at(0).deadlines(listed.iter().map(Vec::as_slice));
            prop_assert!(times.eq(listed.iter().map(|field| model.get(field).copied())));
            let living = model.values().filter(|time| time.is_none_or(|time| time > 10)).count();
            prop_assert_eq!([hash.at(10).len(), hash.at(10).iter().count()], [living; 2]);
        }
    }

    #[test]
    fn expiry_visits_only_the_expired_fields() {
        let (mut hash, hasher, limits) = (Hash::new(), KeyHasher::new(1), Default::default());
        for (number, time) in (0..3000_u64).map(|it| (it, 5)).chain((0..3000).map(|it| (it, 10 + it * 7 % 1000))) {
            hash.set(number.to_string().as_bytes(), b"v", EncodingConfig { limits: &limits, hasher });
            hash.set_deadline(number.to_string().as_bytes(), time, hasher);
        }
        let copy = hash.clone();
        for step in 0..1000 {
            let now = 10 + step as u64;
            assert!(!hash.has_dead(now - 1));
            assert_eq!([hash.at(now).len(), copy.at(now).len()], [2997 - 3 * step; 2]);
            assert_eq!([2, 2].map(|budget| hash.expire_some(now, budget).1), [2, 1]);
        }
        assert!(hash.is_empty());
    }
}
