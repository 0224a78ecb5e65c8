//! The data of an index, which queries read and updates change.

use super::docs::Docs;
use super::slab::tree_bytes;
use super::terms::Terms;
use super::window::{Bits, DocId, WINDOW};
use crate::schema::{Algorithm, FieldId, FieldKind, Schema};
use crate::vector::Codes;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The numbers and points of all fields, sorted by field, window and value.
#[derive(Default)]
pub(crate) struct Numbers(BTreeSet<u128>);

impl Numbers {
    fn entry(field: FieldId, number: u64, doc: DocId) -> u128 {
        (field as u128) << 112 | u128::from(doc / WINDOW) << 80 | u128::from(number) << 16 | u128::from(doc % WINDOW)
    }

    pub fn insert(&mut self, field: FieldId, number: u64, doc: DocId) {
        self.0.insert(Numbers::entry(field, number, doc));
    }

    pub fn remove(&mut self, field: FieldId, number: u64, doc: DocId) {
        self.0.remove(&Numbers::entry(field, number, doc));
    }

    /// Adds the documents of the window at `start` that have a number in `range`. Returns how many such numbers it has, or `None`
    /// if they are too many to visit.
    pub fn fill(&self, field: FieldId, range: &RangeInclusive<u64>, start: DocId, bits: &mut Bits) -> Option<usize> {
        let entries =
            Numbers::entry(field, *range.start(), start)..=Numbers::entry(field, *range.end(), start + WINDOW - 1);
        let mut count = 0;
        for entry in self.0.range(entries) {
            bits.insert(*entry as u16 as DocId);
            count += 1;
            if count > 8 * WINDOW as usize {
                return None;
            }
        }
        Some(count)
    }

    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.0.len()
    }
}

pub(crate) struct Tables {
    pub docs: Docs,
    pub terms: Terms,
    pub numbers: Numbers,
    /// The codes of each VECTOR field.
    vectors: Vec<(FieldId, Codes)>,
}

impl Tables {
    pub fn new(schema: &Schema) -> Tables {
        let vectors = schema.fields.iter().enumerate().filter_map(|(id, field)| match field.kind {
            FieldKind::Vector { space, algorithm: Algorithm::Flat } => Some((id, Codes::new(space))),
            FieldKind::Vector { space, .. } => Some((id, Codes::with_sketches(space))),
            _ => None,
        });
        Tables {
            docs: Docs::default(),
            terms: Terms::default(),
            numbers: Numbers::default(),
            vectors: vectors.collect(),
        }
    }

    fn position(&self, field: FieldId) -> usize {
        self.vectors.iter().position(|(id, _)| *id == field).expect("it is a VECTOR field")
    }

    pub fn codes(&self, field: FieldId) -> &Codes {
        &self.vectors[self.position(field)].1
    }

    pub fn codes_mut(&mut self, field: FieldId) -> &mut Codes {
        let position = self.position(field);
        &mut self.vectors[position].1
    }

    pub fn remove_codes(&mut self, doc: DocId) {
        for (_, codes) in &mut self.vectors {
            codes.remove(doc);
        }
    }

    pub fn vector_bytes(&self) -> usize {
        self.vectors.iter().map(|(_, codes)| codes.bytes()).sum()
    }

    pub fn bytes(&self) -> usize {
        self.docs.bytes() + self.terms.bytes() + tree_bytes::<u128>(self.numbers.0.len()) + self.vector_bytes()
    }

    /// Frees a bounded part of discarded tables. Returns false once they are empty.
    pub fn free_some(&mut self) -> bool {
        self.vectors.iter_mut().any(|(_, codes)| codes.free_some())
            || self.docs.free_some()
            || self.terms.free_some()
            || std::iter::from_fn(|| self.numbers.0.pop_last()).take(2048).count() > 0
    }
}
