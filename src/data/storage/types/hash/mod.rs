//! The hash type: a listpack of fields and values while small, then a dict. Field TTLs are stored separately. Small hashes with
//! identical fields share the field names ([`record`]).

pub mod expiring;
pub(crate) mod expiry_order;
mod offsets;
mod packed;
pub mod record;
pub(crate) mod template;
mod unexpired;

pub use unexpired::HashAt;

use super::EncodingConfig;
use super::dict::{Bytes, Dict};
use super::listpack::{Entry, Listpack, Place};
use crate::key::KeyHasher;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::random::Random;
use expiring::Expiring;
use record::Record;
use std::borrow::Cow;

/// A hash.
#[derive(Clone, Debug)]
pub enum Hash {
    /// Alternating fields and values, in insertion order.
    Listpack(Listpack),
    /// Any other representation. It is boxed so that each of millions of small hashes takes only two machine words.
    Large(Box<Large>),
}

/// The representations boxed in [`Hash::Large`].
#[derive(Clone, Debug)]
pub enum Large {
    /// Any number of fields.
    Dict(Dict<Bytes>),
    /// Any number of fields, some with TTLs.
    Expiring(Box<Expiring>),
    /// A listpack of values, with shared field names.
    Record(Record),
}

const _: () = assert!(size_of::<Large>() == size_of::<Dict<Bytes>>());

/// A borrowed view of a hash's representation.
pub enum Form<'h> {
    /// See [`Hash::Listpack`].
    Listpack(&'h Listpack),
    /// See [`Large::Dict`].
    Dict(&'h Dict<Bytes>),
    /// See [`Large::Expiring`].
    Expiring(&'h Expiring),
    /// See [`Large::Record`].
    Record(&'h Record),
}

/// The mutable counterpart of `Form`.
enum FormMut<'h> {
    Listpack(&'h mut Listpack),
    Dict(&'h mut Dict<Bytes>),
    Expiring(&'h mut Expiring),
    Record(&'h mut Record),
}

/// A field and its value.
pub type Pair<'h> = (Entry<'h>, Entry<'h>);

impl Default for Hash {
    fn default() -> Self {
        Hash::new()
    }
}

impl Hash {
    /// Creates an empty hash.
    pub fn new() -> Hash {
        Hash::Listpack(Listpack::new())
    }

    /// Returns the current representation.
    #[inline]
    pub fn form(&self) -> Form<'_> {
        match self {
            Hash::Listpack(listpack) => Form::Listpack(listpack),
            Hash::Large(large) => match &**large {
                Large::Dict(dict) => Form::Dict(dict),
                Large::Expiring(expiring) => Form::Expiring(expiring),
                Large::Record(record) => Form::Record(record),
            },
        }
    }

    #[inline]
    fn form_mut(&mut self) -> FormMut<'_> {
        match self {
            Hash::Listpack(listpack) => FormMut::Listpack(listpack),
            Hash::Large(large) => match &mut **large {
                Large::Dict(dict) => FormMut::Dict(dict),
                Large::Expiring(expiring) => FormMut::Expiring(expiring),
                Large::Record(record) => FormMut::Record(record),
            },
        }
    }

    /// Validates an untrusted listpack as a hash. It must be non-empty and consist of pairs with unique fields.
    pub fn from_listpack(listpack: Listpack) -> Option<Hash> {
        let length = listpack.len();
        (length > 0 && length.is_multiple_of(2) && listpack.has_unique_keys()).then_some(Hash::Listpack(listpack))
    }

    /// Returns the hash as a listpack of fields and values, or `None` if it is a dict or has field TTLs.
    pub fn to_listpack(&self) -> Option<Cow<'_, Listpack>> {
        match self.form() {
            Form::Listpack(listpack) => Some(Cow::Borrowed(listpack)),
            Form::Record(record) => Some(Cow::Owned(record.to_listpack())),
            Form::Dict(_) | Form::Expiring(_) => None,
        }
    }

    /// Returns whether the hash is listpack-encoded and has no field TTLs.
    pub fn is_small(&self) -> bool {
        matches!(self.form(), Form::Listpack(_) | Form::Record(_))
    }

    /// Converts a loaded hash to a dict if it exceeds the listpack limits.
    pub fn fit(&mut self, encoding: EncodingConfig<'_>) {
        if let Hash::Listpack(listpack) = self.plain()
            && (listpack.len() / 2 > encoding.limits.hash_entries
                || listpack.iter().any(|entry| entry.text_len() > encoding.limits.hash_value))
        {
            self.make_dict(encoding);
        }
    }

    /// Prepares to grow to `count` fields. Converts the hash at once if it will exceed the limit of a listpack.
    pub(crate) fn reserve(&mut self, count: usize, encoding: EncodingConfig<'_>) {
        match self.form_mut() {
            FormMut::Dict(dict) => dict.reserve(count),
            _ if count <= encoding.limits.hash_entries => {}
            FormMut::Expiring(expiring) => expiring.make_dict(encoding).reserve(count),
            FormMut::Listpack(_) | FormMut::Record(_) => {
                self.make_dict(encoding);
                self.reserve(count, encoding);
            }
        }
    }

    /// Returns a view that hides the fields that have expired by `now`.
    #[inline]
    pub fn at(&self, now: u64) -> HashAt<'_> {
        HashAt::new(self, now)
    }

    /// Returns the expiry state, if any field has a TTL.
    #[inline]
    pub fn expiring(&self) -> Option<&Expiring> {
        if let Form::Expiring(expiring) = self.form() { Some(expiring) } else { None }
    }

    /// Returns the expiry time of `field`, if it has one.
    pub fn deadline(&self, field: &[u8]) -> Option<u64> {
        self.expiring()?.deadline(field)
    }

    /// Like [`HashAt::deadline`], before a change of the field. That then needs no second search.
    #[doc(hidden)]
    pub fn seek_deadline(&mut self, field: &[u8], now: u64) -> Option<Option<u64>> {
        match self.form_mut() {
            FormMut::Expiring(expiring) => expiring.seek(field).filter(|time| time.is_none_or(|time| time > now)),
            _ => self.contains(field).then_some(None),
        }
    }

    /// Sets the expiry time of `field`, which must exist.
    pub fn set_deadline(&mut self, field: &[u8], deadline: u64, _hasher: KeyHasher) {
        if self.expiring().is_none() {
            self.unshare();
            let expiring = Box::new(Expiring::new(std::mem::take(self)));
            *self = Hash::Large(Box::new(Large::Expiring(expiring)));
        }
        if let FormMut::Expiring(expiring) = self.form_mut() {
            expiring.replace_deadline(field, Some(deadline.min(i64::MAX as u64)));
        }
    }

    /// Removes the TTL of `field`. Returns false if it had none.
    pub fn clear_deadline(&mut self, field: &[u8]) -> bool {
        let FormMut::Expiring(expiring) = self.form_mut() else { return false };
        let had_ttl = expiring.replace_deadline(field, None).is_some();
        self.simplify();
        had_ttl
    }

    /// Returns whether any field may have expired.
    #[inline]
    pub fn has_dead(&self, now: u64) -> bool {
        self.at(now).expiring.is_some()
    }

    /// Removes `field` if it has expired. Returns whether it was removed.
    #[inline]
    pub fn drop_dead(&mut self, field: &[u8], now: u64) -> bool {
        let Some(expiring) = self.at(now).expiring else { return false };
        expiring.deadline(field).is_some_and(|deadline| deadline <= now) && self.remove(field)
    }

    /// Removes up to `budget` expired fields. Returns their names and their number.
    pub fn expire_some(&mut self, now: u64, budget: usize) -> (Vec<Box<[u8]>>, usize) {
        let FormMut::Expiring(expiring) = self.form_mut() else { return (Vec::new(), 0) };
        let expired = expiring.expire_some(now, budget);
        self.simplify();
        expired
    }

    /// Reverts to a plain hash if no TTLs remain.
    fn simplify(&mut self) {
        if let FormMut::Expiring(expiring) = self.form_mut()
            && expiring.is_plain()
        {
            *self = expiring.take_plain();
        }
    }

    /// Returns the underlying hash without TTLs.
    fn plain(&self) -> &Hash {
        self.expiring().map_or(self, Expiring::plain)
    }

    /// Returns the number of fields, including expired fields that have not been removed yet.
    pub fn len(&self) -> usize {
        match self.form() {
            Form::Listpack(listpack) => listpack.len() / 2,
            Form::Record(record) => record.values().len(),
            Form::Dict(dict) => dict.len(),
            Form::Expiring(expiring) => expiring.plain().len(),
        }
    }

    /// Returns whether the hash is empty.
    pub fn is_empty(&self) -> bool {
        match self.form() {
            Form::Listpack(listpack) => listpack.is_empty(),
            Form::Record(_) => false,
            Form::Dict(dict) => dict.is_empty(),
            Form::Expiring(expiring) => expiring.plain().is_empty(),
        }
    }

    /// Returns the value of `field`, even if the field has expired.
    pub fn get(&self, field: &[u8]) -> Option<Entry<'_>> {
        match self.form() {
            Form::Listpack(listpack) => {
                let value = listpack.next(find(listpack, field)?)?;
                Some(listpack.get(value))
            }
            Form::Record(record) => record.get(field),
            Form::Dict(dict) => dict.get(field).map(Entry::Bytes),
            Form::Expiring(expiring) => expiring.get(field),
        }
    }

    /// Returns whether the hash contains `field`, expired or not.
    pub fn contains(&self, field: &[u8]) -> bool {
        match self.form() {
            Form::Listpack(listpack) => find(listpack, field).is_some(),
            Form::Record(record) => record.get(field).is_some(),
            Form::Dict(dict) => dict.contains(field),
            Form::Expiring(expiring) => expiring.plain().contains(field),
        }
    }

    /// Like `set`, but keeps the field's TTL.
    pub fn set_keeping(&mut self, field: &[u8], value: &[u8], encoding: EncodingConfig<'_>) -> bool {
        match self.form_mut() {
            FormMut::Expiring(expiring) => {
                let is_new = expiring.put(field, value, encoding);
                is_new.unwrap_or_else(|| expiring.make_dict(encoding).insert(field, value))
            }
            _ => self.set(field, value, encoding),
        }
    }

    /// Sets `field` and clears its TTL. Returns true if the field is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], encoding: EncodingConfig<'_>) -> bool {
        if matches!(self, Hash::Listpack(_)) && !self.takes(field, value, encoding) {
            self.make_dict(encoding);
        }
        match self.form_mut() {
            FormMut::Record(record) => {
                if field.len().max(value.len()) <= encoding.limits.hash_value && record.replace(field, value) {
                    return false;
                }
                self.unshare();
                self.set(field, value, encoding)
            }
            FormMut::Dict(dict) => dict.insert(field, value),
            FormMut::Expiring(_) => {
                let is_new = self.set_keeping(field, value, encoding);
                if !is_new {
                    self.clear_deadline(field);
                }
                is_new
            }
            FormMut::Listpack(listpack) => {
                if let Some(place) = find(listpack, field).and_then(|place| listpack.next(place)) {
                    listpack.replace(place, value);
                    return false;
                }
                listpack.insert_pair(None, field, Entry::Bytes(value));
                if listpack.len() / 2 > encoding.limits.hash_entries {
                    self.make_dict(encoding);
                }
                true
            }
        }
    }

    /// Returns whether the hash is a listpack, and the field and value are short enough for it.
    fn takes(&self, field: &[u8], value: &[u8], encoding: EncodingConfig<'_>) -> bool {
        field.len().max(value.len()) <= encoding.limits.hash_value
            && matches!(self, Hash::Listpack(listpack) if listpack.may_add(field.len() + value.len()))
    }

    /// Adds a field without keeping two copies of a long value in memory. Returns false if the field exists.
    pub(crate) fn add_owned(&mut self, field: &[u8], value: Vec<u8>, encoding: EncodingConfig<'_>) -> bool {
        if matches!(self.plain(), Hash::Listpack(_)) && value.len() > encoding.limits.hash_value {
            self.make_dict(encoding);
        }
        match self.form_mut() {
            FormMut::Dict(dict) => dict.add_owned(field, value),
            FormMut::Expiring(expiring) if !expiring.plain().is_small() => {
                expiring.make_dict(encoding).add_owned(field, value)
            }
            _ => self.set(field, &value, encoding),
        }
    }

    /// Removes `field`. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match self.form_mut() {
            FormMut::Record(record) if record.get(field).is_none() => false,
            FormMut::Record(_) => {
                self.unshare();
                self.remove(field)
            }
            FormMut::Dict(dict) => dict.remove(field),
            FormMut::Expiring(expiring) => {
                let existed = expiring.remove(field);
                self.simplify();
                existed
            }
            FormMut::Listpack(listpack) => match find(listpack, field) {
                Some(place) => {
                    listpack.delete_at(place, 2);
                    true
                }
                None => false,
            },
        }
    }

    /// Iterates over the fields and their values, including expired fields.
    pub fn iter(&self) -> impl Iterator<Item = Pair<'_>> {
        let (listpacks, dict) = match self.plain().form() {
            Form::Listpack(listpack) => (Some((listpack, None)), None),
            Form::Record(record) => (Some((record.fields(), Some(record.values()))), None),
            Form::Dict(dict) => (None, Some(dict)),
            Form::Expiring(_) => (None, None),
        };
        let small = listpacks.into_iter().flat_map(|(listpack, values)| {
            let (mut entries, mut values) = (listpack.iter(), values.map(Listpack::iter));
            std::iter::from_fn(move || Some((entries.next()?, values.as_mut().unwrap_or(&mut entries).next()?)))
        });
        let large = dict.into_iter().flat_map(|dict| dict.iter());
        small.chain(large.map(|(field, value)| (Entry::Bytes(field), Entry::Bytes(value))))
    }

    /// Returns a uniformly random field and its value.
    pub fn random(&self, random: &mut Random) -> Option<Pair<'_>> {
        match self.form() {
            Form::Listpack(listpack) => {
                let place = listpack.seek(random.index(self.len()) as i64 * 2)?;
                Some((listpack.get(place), listpack.get(listpack.next(place)?)))
            }
            Form::Record(record) => record.pair(random.index(self.len())),
            Form::Dict(dict) => {
                let (field, value) = dict.random(random)?;
                Some((Entry::Bytes(field), Entry::Bytes(value)))
            }
            Form::Expiring(expiring) => expiring.plain().random(random),
        }
    }

    /// Visits a batch of fields and values at `cursor`. Returns the next cursor, or 0 at the end. See [`Dict::scan`].
    pub fn scan(&self, cursor: u64, mut visit: impl FnMut(&[u8], &[u8])) -> u64 {
        match self.form() {
            Form::Listpack(_) | Form::Record(_) => {
                for (field, value) in self.iter() {
                    visit(field.text(&mut itoa::Buffer::new()), value.text(&mut itoa::Buffer::new()));
                }
                0
            }
            Form::Dict(dict) => dict.scan(cursor, visit),
            Form::Expiring(expiring) => expiring.plain().scan(cursor, &mut visit as &mut dyn FnMut(&[u8], &[u8])),
        }
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        match self.form() {
            Form::Listpack(listpack) => listpack.heap_bytes(),
            Form::Record(record) => size_of::<Large>() + record.values().heap_bytes(),
            Form::Dict(dict) => size_of::<Dict<Bytes>>() + dict.heap_bytes(),
            Form::Expiring(expiring) => size_of::<Large>() + expiring.heap_bytes(),
        }
    }

    /// Returns the name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.form() {
            Form::Listpack(_) | Form::Record(_) => "listpack",
            Form::Dict(_) => "hashtable",
            Form::Expiring(expiring) if expiring.plain().is_small() => "listpackex",
            Form::Expiring(expiring) => expiring.plain().encoding(),
        }
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        match self.form_mut() {
            FormMut::Listpack(_) | FormMut::Record(_) => false,
            FormMut::Dict(dict) => dict.release(budget),
            FormMut::Expiring(expiring) => expiring.release(budget),
        }
    }

    /// Converts a record back to a listpack.
    fn unshare(&mut self) {
        if let Form::Record(record) = self.form() {
            *self = Hash::Listpack(record.to_listpack());
        }
    }

    fn make_dict(&mut self, encoding: EncodingConfig<'_>) {
        if let FormMut::Expiring(expiring) = self.form_mut() {
            expiring.make_dict(encoding);
            return;
        }
        let mut dict = Dict::new(encoding.hasher);
        for (field, value) in self.iter() {
            dict.insert(field.text(&mut itoa::Buffer::new()), value.text(&mut itoa::Buffer::new()));
        }
        *self = Hash::Large(Box::new(Large::Dict(dict)));
    }
}

impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len()
            && self.iter().all(|(field, value)| {
                let mut buffer = itoa::Buffer::new();
                let field = field.text(&mut buffer);
                other.get(field).is_some_and(|found| found == value) && self.deadline(field) == other.deadline(field)
            })
    }
}

/// Returns the position of `field` in a listpack of alternating fields and values.
fn find(listpack: &Listpack, field: &[u8]) -> Option<Place> {
    listpack.find(listpack.first()?, field, 1)
}

impl Defrag for Hash {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            Hash::Listpack(listpack) => listpack.defrag(part, relocator),
            Hash::Large(large) => large.defrag(part, relocator),
        }
    }
}

impl Defrag for Large {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            Large::Dict(dict) => dict.defrag(part, relocator),
            Large::Expiring(hash) => hash.defrag(part, relocator),
            Large::Record(record) => record.defrag(part, relocator),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyHasher;
    use coreslot_contract::settings::EncodingLimits;
    use proptest::prelude::*;
    use std::collections::HashMap;

    fn encoding() -> EncodingConfig<'static> {
        let limits = EncodingLimits { hash_entries: 5, hash_value: 10, ..EncodingLimits::default() };
        EncodingConfig { limits: Box::leak(Box::new(limits)), hasher: KeyHasher::new(1) }
    }

    #[test]
    fn exceeding_limits_converts_to_dict_permanently() {
        let mut hash = Hash::new();
        for field in ["1", "2", "3", "4", "5"] {
            assert!(hash.set(field.as_bytes(), b"0123456789", encoding()));
        }
        assert!(!hash.set(b"5", b"other", encoding()));
        let mut other = hash.clone();
        assert_eq!(hash.encoding(), "listpack");
        hash.set(b"6", b"", encoding());
        assert_eq!(hash.encoding(), "hashtable");
        hash.remove(b"6");
        assert_eq!((hash.encoding(), &hash), ("hashtable", &other));
        other.set(b"5", b"0123456789x", encoding());
        assert_eq!(other.encoding(), "hashtable");
    }

    #[test]
    fn loaded_listpack_is_validated() {
        let hash_of = |texts: &[&str]| {
            let mut listpack = Listpack::new();
            texts.iter().for_each(|text| listpack.push_back(text.as_bytes()));
            Hash::from_listpack(listpack)
        };
        assert!(hash_of(&[]).is_none() && hash_of(&["a"]).is_none() && hash_of(&["a", "1", "a", "2"]).is_none());
        let mut hash = hash_of(&["a", "1", "b", "1"]).unwrap();
        hash.fit(encoding());
        assert_eq!((hash.encoding(), hash.len()), ("listpack", 2));
        let mut hash = hash_of(&["a", "01234567890"]).unwrap();
        hash.fit(encoding());
        assert_eq!(hash.encoding(), "hashtable");
    }

    proptest! {
        #[test]
        fn matches_hash_map(steps in proptest::collection::vec((0..12u8, proptest::option::of("[0-9a]{0,12}")), 0..60)) {
            let (mut hash, mut model) = (Hash::new(), HashMap::new());
            for (field, value) in steps {
                let field = field.to_string().into_bytes();
                match value {
                    Some(value) => {
                        let is_new = model.insert(field.clone(), value.clone().into_bytes()).is_none();
                        prop_assert_eq!(hash.set(&field, value.as_bytes(), encoding()), is_new);
                    }
                    None => prop_assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
                }
                prop_assert_eq!(hash.get(&field).map(Entry::to_vec), model.get(&field).cloned());
                prop_assert_eq!((hash.len(), hash.is_empty()), (model.len(), model.is_empty()));
            }
            let pairs = hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec()));
            prop_assert_eq!(pairs.collect::<HashMap<_, _>>(), model);
            let mut copy = Hash::new();
            hash.iter().for_each(|(field, value)| _ = copy.set(&field.to_vec(), &value.to_vec(), encoding()));
            prop_assert_eq!(copy, hash);
        }
    }
}
