//! The set: an intset while it is small and all members are integers, then a dict.

use super::EncodingConfig;
use super::dict::Dict;
use super::intset::Intset;
use super::listpack::Entry;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::number::parse_i64;
use coreslot_base::random::Random;

/// Hard limit on the number of members of an intset, regardless of configuration. Source: Redis 7.0 `setTypeAdd`.
const MAX_INTSET_ENTRIES: usize = 1 << 30;

/// A set.
#[derive(Clone, Debug)]
pub enum Set {
    /// Integers in ascending order.
    Intset(Intset),
    /// Arbitrary strings, in no particular order.
    Dict(Box<Dict<()>>),
}

impl Default for Set {
    fn default() -> Self {
        Set::new()
    }
}

impl Set {
    /// Creates an empty set.
    pub fn new() -> Set {
        Set::Intset(Intset::new())
    }

    /// Converts an intset to a dict if it exceeds the limits, for example after loading.
    pub fn fit(&mut self, encoding: EncodingConfig<'_>) {
        if let Set::Intset(intset) = self
            && intset.len() > encoding.limits.set_intset_entries.min(MAX_INTSET_ENTRIES)
        {
            self.make_dict(encoding);
        }
    }

    /// Prepares to grow to `count` members. Converts the set at once if it will exceed the limit of an intset.
    pub(crate) fn reserve(&mut self, count: usize, encoding: EncodingConfig<'_>) {
        if matches!(self, Set::Intset(_)) && count > encoding.limits.set_intset_entries {
            self.make_dict(encoding);
        }
        if let Set::Dict(dict) = self {
            dict.reserve(count);
        }
    }

    /// Returns the number of members.
    pub fn len(&self) -> usize {
        match self {
            Set::Intset(intset) => intset.len(),
            Set::Dict(dict) => dict.len(),
        }
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the set contains `member`.
    #[inline]
    pub fn contains(&self, member: &[u8]) -> bool {
        match self {
            Set::Intset(intset) => parse_i64(member).is_some_and(|value| intset.contains(value)),
            Set::Dict(dict) => dict.contains(member),
        }
    }

    /// Like `contains`, for a member read from another set.
    #[inline]
    pub fn has(&self, member: Entry<'_>) -> bool {
        match (self, member) {
            (Set::Intset(intset), Entry::Int(value)) => intset.contains(value),
            _ => self.contains(member.text(&mut itoa::Buffer::new())),
        }
    }

    /// Inserts `member`. Returns false if it was already present.
    pub fn insert(&mut self, member: &[u8], encoding: EncodingConfig<'_>) -> bool {
        if let Set::Intset(intset) = self {
            let Some(value) = parse_i64(member) else {
                self.make_dict(encoding);
                return self.insert(member, encoding);
            };
            let is_new = intset.insert(value);
            self.fit(encoding);
            return is_new;
        }
        match self {
            Set::Dict(dict) => dict.insert(member, ()),
            Set::Intset(_) => unreachable!("the intset case is handled above"),
        }
    }

    /// Like `insert`, for a member read from another set.
    pub fn insert_entry(&mut self, member: Entry<'_>, encoding: EncodingConfig<'_>) -> bool {
        self.insert(member.text(&mut itoa::Buffer::new()), encoding)
    }

    /// Removes `member`. Returns whether it was present.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match self {
            Set::Intset(intset) => parse_i64(member).is_some_and(|value| intset.remove(value)),
            Set::Dict(dict) => dict.remove(member),
        }
    }

    /// Iterates over the members.
    pub fn iter(&self) -> impl Iterator<Item = Entry<'_>> {
        let (intset, dict) = match self {
            Set::Intset(intset) => (Some(intset), None),
            Set::Dict(dict) => (None, Some(dict)),
        };
        let integers = intset.into_iter().flat_map(|intset| intset.iter().map(Entry::Int));
        integers.chain(dict.into_iter().flat_map(|dict| dict.iter().map(|(member, ())| Entry::Bytes(member))))
    }

    /// Returns a uniformly random member.
    pub fn random(&self, random: &mut Random) -> Option<Entry<'_>> {
        match self {
            Set::Intset(intset) => intset.get(random.index(intset.len())).map(Entry::Int),
            Set::Dict(dict) => dict.random(random).map(|(member, ())| Entry::Bytes(member)),
        }
    }

    /// Visits a batch of members at `cursor`. Returns the next cursor, or 0 at the end. See [`Dict::scan`].
    pub fn scan(&self, cursor: u64, mut visit: impl FnMut(&[u8])) -> u64 {
        match self {
            Set::Intset(intset) => {
                intset.iter().for_each(|value| visit(itoa::Buffer::new().format(value).as_bytes()));
                0
            }
            Set::Dict(dict) => dict.scan(cursor, |member, ()| visit(member)),
        }
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        match self {
            Set::Intset(intset) => intset.heap_bytes(),
            Set::Dict(dict) => size_of::<Dict<()>>() + dict.heap_bytes(),
        }
    }

    /// Returns the name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self {
            Set::Intset(_) => "intset",
            Set::Dict(_) => "hashtable",
        }
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        match self {
            Set::Intset(_) => false,
            Set::Dict(dict) => dict.release(budget),
        }
    }

    fn make_dict(&mut self, encoding: EncodingConfig<'_>) {
        let mut dict = Dict::new(encoding.hasher);
        self.iter().for_each(|member| _ = dict.insert(member.text(&mut itoa::Buffer::new()), ()));
        *self = Set::Dict(Box::new(dict));
    }
}

impl PartialEq for Set {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().all(|member| other.has(member))
    }
}

impl Defrag for Set {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            Set::Intset(intset) => intset.defrag(part, relocator),
            Set::Dict(dict) => dict.defrag(part, relocator),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyHasher;
    use coreslot_contract::settings::EncodingLimits;
    use proptest::prelude::*;
    use std::collections::HashSet;

    fn encoding() -> EncodingConfig<'static> {
        let limits = EncodingLimits { set_intset_entries: 5, ..EncodingLimits::default() };
        EncodingConfig { limits: Box::leak(Box::new(limits)), hasher: KeyHasher::new(1) }
    }

    #[test]
    fn string_or_excess_member_converts_to_dict_permanently() {
        let mut set = Set::new();
        (0..5).for_each(|number| assert!(set.insert(number.to_string().as_bytes(), encoding())));
        assert!(!set.insert(b"3", encoding()));
        let mut other = set.clone();
        assert_eq!(set.encoding(), "intset");
        assert!(set.insert(b"6", encoding()));
        assert_eq!(set.encoding(), "hashtable");
        assert!(set.remove(b"6"));
        assert_eq!((set.encoding(), &set), ("hashtable", &other));
        assert!(other.insert(b"03", encoding()) && other.encoding() == "hashtable");
    }

    proptest! {
        #[test]
        fn matches_hash_set(steps in proptest::collection::vec((any::<bool>(), "[0-9]{1,2}|[0-9a]{0,2}"), 0..60)) {
            let (mut set, mut model) = (Set::new(), HashSet::new());
            for (insert, member) in steps {
                if insert {
                    prop_assert_eq!(set.insert(member.as_bytes(), encoding()), model.insert(member.clone().into_bytes()));
                } else {
                    prop_assert_eq!(set.remove(member.as_bytes()), model.remove(member.as_bytes()));
                }
                prop_assert_eq!(set.contains(member.as_bytes()), model.contains(member.as_bytes()));
                prop_assert_eq!((set.len(), set.is_empty()), (model.len(), model.is_empty()));
            }
            prop_assert_eq!(set.iter().map(Entry::to_vec).collect::<HashSet<_>>(), model);
        }
    }
}
