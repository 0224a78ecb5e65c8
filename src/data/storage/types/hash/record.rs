//! Records: small hashes that store only their values, and share one list of field names, called a schema. This saves memory
//! because application objects often have identical fields.
//!
//! A hash becomes a record when it is inserted into a store that has recently seen the same fields in the same order. It reverts
//! to a listpack when a field is added or removed. The only difference visible to clients is memory usage.

use super::{Hash, Large, Pair};
use crate::key::KeyHasher;
use crate::types::dict::{Bytes, Dict};
use crate::types::listpack::{Entry, Listpack, Place};
use coreslot_base::hash::HashMap;
use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::limits;
use std::sync::Arc;

/// Minimum number of fields for which sharing is worth the extra indirection.
const MIN_FIELDS: usize = 16;
/// The allowed total size of a schema's field names. The minimum ensures that sharing saves more than a record's own overhead.
/// The maximum ensures that the names can be indexed in one event-loop turn.
const FIELD_BYTES: std::ops::RangeInclusive<usize> = 2 * size_of::<Large>()..=16 * 1024;
/// The number of times that a field list must be seen before it gets a schema. Two would be too few, because a single hash is
/// seen a second time when it is renamed or copied.
const MIN_OCCURRENCES: u32 = 4;
/// Maximum number of field lists in `Schemas::candidates`. When the map is full, it is cleared.
const MAX_CANDIDATES: usize = 1024;

/// A hash stored as a shared schema and a listpack of values.
#[derive(Clone, Debug)]
pub struct Record {
    schema: Arc<Schema>,
    values: Listpack,
}

/// The field names that records share.
#[derive(Debug)]
struct Schema {
    fields: Listpack,
    /// Maps each field to its index, as a `u16`.
    indexes: Dict<Bytes>,
}

/// A store's schemas, limited to [`limits::SCHEMA_BYTES`].
#[derive(Default)]
pub struct Schemas {
    /// The schemas, keyed by the hash code of their field list.
    all: HashMap<u64, Arc<Schema>>,
    /// Occurrence counts of field lists that have no schema yet, keyed by hash code.
    candidates: HashMap<u64, u32>,
    bytes: usize,
}

impl Record {
    /// Returns the field names, in order.
    pub fn fields(&self) -> &Listpack {
        &self.schema.fields
    }

    /// Returns the values, in field order.
    pub fn values(&self) -> &Listpack {
        &self.values
    }

    /// Returns the value of `field`.
    pub fn get(&self, field: &[u8]) -> Option<Entry<'_>> {
        self.find(field).map(|place| self.values.get(place))
    }

    /// Returns the field with this index, and its value.
    pub fn pair(&self, index: usize) -> Option<Pair<'_>> {
        let (fields, index) = (self.fields(), index as i64);
        Some((fields.get(fields.seek(index)?), self.values.get(self.values.seek(index)?)))
    }

    /// Replaces the value of `field`. Returns false if the field is missing or the listpack would grow too large.
    pub fn replace(&mut self, field: &[u8], value: &[u8]) -> bool {
        let has_room = self.values.may_add(self.fields().as_bytes().len() + value.len());
        self.find(field).filter(|_| has_room).map(|place| self.values.replace(place, value)).is_some()
    }

    /// Returns fields and values in one listpack.
    pub fn to_listpack(&self) -> Listpack {
        self.fields().interleave(&self.values)
    }

    fn find(&self, field: &[u8]) -> Option<Place> {
        let index = u16::from_le_bytes(*self.schema.indexes.get(field)?.first_chunk()?);
        self.values.seek(index.into())
    }
}

impl Schema {
    fn new(fields: Listpack, hasher: KeyHasher) -> Schema {
        let mut indexes = Dict::new(hasher);
        for (index, field) in (0_u16..).zip(fields.iter()) {
            indexes.insert(field.text(&mut itoa::Buffer::new()), &index.to_le_bytes()[..]);
        }
        Schema { fields, indexes }
    }

    fn heap_bytes(&self) -> usize {
        size_of::<Schema>() + self.fields.heap_bytes() + self.indexes.heap_bytes()
    }
}

impl Schemas {
    /// Converts `hash` to a record if the same field list has been seen often enough to have a schema.
    pub fn share(&mut self, hash: &mut Hash, hasher: KeyHasher) {
        if let Hash::Listpack(pairs) = hash
            && pairs.len() >= 2 * MIN_FIELDS
            && let Some(schema) = self.find_or_create(pairs.every_other(0), hasher)
        {
            *hash = Hash::Large(Box::new(Large::Record(Record { schema, values: pairs.every_other(1) })));
        }
    }

    /// Frees the schemas that no record uses.
    pub fn free_unused(&mut self) {
        let unused = self.all.extract_if(|_, schema| Arc::strong_count(schema) == 1);
        self.bytes -= unused.map(|(_, schema)| schema.heap_bytes()).sum::<usize>();
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.bytes
    }

    fn find_or_create(&mut self, fields: Listpack, hasher: KeyHasher) -> Option<Arc<Schema>> {
        if !FIELD_BYTES.contains(&fields.as_bytes().len()) {
            return None;
        }
        let key = hasher.hash(fields.as_bytes());
        if let Some(schema) = self.all.get(&key) {
            return (schema.fields == fields).then(|| schema.clone());
        }
        if self.bytes >= limits::SCHEMA_BYTES || self.count_occurrence(key) < MIN_OCCURRENCES {
            return None;
        }
        let schema = Arc::new(Schema::new(fields, hasher));
        self.bytes += schema.heap_bytes();
        self.candidates.remove(&key);
        self.all.insert(key, schema.clone());
        Some(schema)
    }

    fn count_occurrence(&mut self, key: u64) -> u32 {
        if self.candidates.len() == MAX_CANDIDATES {
            self.candidates.clear();
        }
        let count = self.candidates.entry(key).or_default();
        *count += 1;
        *count
    }
}

impl Defrag for Record {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.values.defrag(part, relocator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::EncodingConfig;
    use crate::types::hash::Form;
    use coreslot_base::random::Random;
    use coreslot_contract::settings::EncodingLimits;
    use proptest::prelude::*;

    fn encoding() -> EncodingConfig<'static> {
        EncodingConfig { limits: Box::leak(Box::new(EncodingLimits::default())), hasher: KeyHasher::new(1) }
    }

    /// Returns a field name for the tests. Every third name is an integer.
    fn field_name(kind: usize, index: usize) -> Vec<u8> {
        if index.is_multiple_of(3) { format!("{index}") } else { format!("field:{kind}:{index}") }.into_bytes()
    }

    fn make_hash(kind: usize, fields: usize) -> Hash {
        let (mut hash, encoding) = (Hash::new(), encoding());
        (0..fields).for_each(|index| _ = hash.set(&field_name(kind, index), &field_name(0, index + 1), encoding));
        hash
    }

    fn share_repeatedly(schemas: &mut Schemas, hash: &Hash, times: u32) -> Hash {
        let mut copies = vec![hash.clone(); times as usize];
        copies.iter_mut().for_each(|copy| schemas.share(copy, encoding().hasher));
        copies.pop().unwrap()
    }

    fn is_record(hash: &Hash) -> bool {
        matches!(hash.form(), Form::Record(_))
    }

    #[test]
    fn common_schemas_are_shared_until_unused() {
        let (mut schemas, hash) = (Schemas::default(), make_hash(0, 100));
        assert!(!is_record(&share_repeatedly(&mut schemas, &make_hash(0, MIN_FIELDS - 1), 10)));
        assert!(!is_record(&share_repeatedly(&mut schemas, &hash, MIN_OCCURRENCES - 1)));
        let record = share_repeatedly(&mut schemas, &hash, 1);
        assert!(is_record(&record) && record.heap_bytes() * 10 < hash.heap_bytes() * 6);
        assert!(!is_record(&share_repeatedly(&mut schemas, &make_hash(1, 100), 1)));
        schemas.free_unused();
        assert!(schemas.heap_bytes() > 1000);
        drop(record);
        schemas.free_unused();
        assert_eq!(schemas.heap_bytes(), 0);
    }

    #[test]
    fn schemas_and_candidates_are_bounded() {
        let mut schemas = Schemas::default();
        let kept: Vec<Hash> =
            (0..3000).map(|kind| share_repeatedly(&mut schemas, &make_hash(kind, 20), MIN_OCCURRENCES)).collect();
        assert!(is_record(&kept[0]) && !is_record(&kept[2999]) && schemas.heap_bytes() < limits::SCHEMA_BYTES + 10_000);
        let mut schemas = Schemas::default();
        (0..3000).for_each(|kind| _ = share_repeatedly(&mut schemas, &make_hash(kind, 20), 1));
        assert!(schemas.candidates.len() <= MAX_CANDIDATES && schemas.heap_bytes() == 0);
    }

    proptest! {
        #[test]
        fn record_matches_listpack(
            steps in proptest::collection::vec((0..21_usize, 0..12_u8, "[0-9]{1,20}|[a-z]{0,66}"), 0..12),
        ) {
            let (mut plain, encoding) = (make_hash(0, 20), encoding());
            let mut record = share_repeatedly(&mut Schemas::default(), &plain, MIN_OCCURRENCES);
            prop_assert!(is_record(&record));
            for (index, step, value) in steps {
                let field = field_name(0, index);
                let [one, other] = [&mut record, &mut plain].map(|hash| {
                    let result = match step {
                        0 => hash.remove(&field),
                        1 if hash.contains(&field) => {
                            hash.set_deadline(&field, 5, encoding.hasher);
                            true
                        }
                        _ => hash.set(&field, value.as_bytes(), encoding),
                    };
                    let mut scanned = Vec::new();
                    let cursor = hash.scan(0, |field, value| scanned.push([field, value].concat()));
                    let drawn = hash.random(&mut Random::new(index as u64)).map(|(field, value)| [field.to_vec(), value.to_vec()]);
                    let packed = hash.to_listpack().map(|listpack| listpack.as_bytes().to_vec());
                    (result, hash.len(), hash.encoding(), cursor, scanned, drawn, packed)
                });
                prop_assert_eq!(one, other);
                prop_assert_eq!(&plain, &record);
            }
        }
    }
}
