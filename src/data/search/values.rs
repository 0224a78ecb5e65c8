//! Reads the values of a schema's fields from a hash or JSON document.

use crate::geo;
use crate::schema::{Field, FieldId, FieldKind, KeyType, Schema};
use crate::vector::Space;
use coreslot_base::double;
use coreslot_storage::store::Document;
use coreslot_storage::types::hash::HashAt;
use coreslot_storage::types::json::scalar::Number;
use coreslot_storage::types::json::select::Selector;
use coreslot_storage::types::json::{Node, path};
use coreslot_storage::types::value::Value;
use smallvec::SmallVec;
use std::ops::Range;

/// A document at one time, without what has expired.
#[derive(Clone, Copy)]
pub(crate) enum Source<'d> {
    Hash(HashAt<'d>),
    Json(Node<'d>),
}

/// One value of a field.
#[derive(Clone, Copy)]
pub(crate) enum Item<'v> {
    /// The document does not have the field.
    Missing,
    /// A text, a list of tags, or a vector.
    Bytes(&'v [u8]),
    /// A number or a point, in a form that sorts like it.
    Number(u64),
}

/// Why a document is not indexed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unread {
    /// This field's value does not fit its type.
    Invalid(FieldId),
    /// It exceeds the size that the caller allowed.
    TooLarge,
}

/// Maps a number to an integer of the same order.
pub(crate) fn ordered(number: f64) -> u64 {
    // Adding zero turns -0 into 0.
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Reverses [`ordered`].
pub(crate) fn unordered(bits: u64) -> f64 {
    f64::from_bits(if bits >> 63 == 1 { bits ^ 1 << 63 } else { !bits })
}

/// Returns the values at a JSON path, or `None` if it is invalid or too expensive.
pub(crate) fn select<'d>(root: Node<'d>, path: &[u8]) -> Option<SmallVec<[Node<'d>; 2]>> {
    Selector::new(root).values(&path::steps(path).ok()?).ok()
}

pub(crate) fn is_null(node: Node<'_>) -> bool {
    node.first_byte() == b'n'
}

/// Passes on a JSON value as a search shows it: a string without quotes, a Boolean as a number, and a whole number without a fraction.
pub(crate) fn with_text<R>(node: Node<'_>, take: impl FnOnce(&[u8]) -> R) -> R {
    if let Some(string) = node.as_string() {
        return take(&string);
    }
    match (node, node.as_bool(), node.as_number()) {
        (_, Some(value), _) => take(if value { b"1" } else { b"0" }),
        (_, _, Some(Number::Float(number))) if number.fract() == 0.0 => take(double::Buffer::new().format(number)),
        (Node::Text(text), ..) => take(text),
        _ => take(&node.to_text()),
    }
}

impl<'d> Source<'d> {
    /// Returns `None` if the document has expired or has another type than the schema.
    pub fn new(schema: &Schema, document: Option<Document<'d>>, now: u64) -> Option<Source<'d>> {
        let document = document.filter(|document| document.deadline.is_none_or(|deadline| now <= deadline))?;
        match (schema.key_type, document.value) {
            (KeyType::Hash, Value::Hash(hash)) => {
                let hash = hash.at(now);
                (!hash.is_empty()).then_some(Source::Hash(hash))
            }
            (KeyType::Json, Value::Json(json)) => Some(Source::Json(json.root())),
            _ => None,
        }
    }

    /// Estimates the work of reading a field. JSON is stored as text, in pieces of limited size.
    pub fn lookup_work(self) -> usize {
        match self {
            Source::Hash(_) => 0,
            Source::Json(root) => root.size().min(16 << 10),
        }
    }

    /// Returns the first time at which the expiry of a hash field can change what is indexed.
    pub fn next_change(self, schema: &Schema) -> Option<u64> {
        let Source::Hash(hash) = self else { return None };
        // Any one field keeps the document alive.
        let first = hash.iter().next().map(|(name, _)| name.to_vec());
        let names = schema.fields.iter().map(|field| &*field.path).chain(schema.score_field.as_deref());
        hash.deadlines(names.chain(first.as_deref())).flatten().flatten().min()
    }

    /// Visits the values of a field. Returns `None` if one is invalid, or if `visit` does.
    pub fn read(self, field: &Field, visit: &mut impl FnMut(Item<'_>) -> Option<()>) -> Option<()> {
        let root = match self {
            Source::Json(root) => root,
            Source::Hash(hash) => {
                let Some(entry) = hash.get(&field.path) else { return visit(Item::Missing) };
                return visit(parse(&field.kind, entry.text(&mut itoa::Buffer::new()))?);
            }
        };
        let nodes = select(root, &field.path)?;
        match (&nodes[..], &field.kind) {
            ([], _) => visit(Item::Missing),
            (nodes, FieldKind::Vector { space, .. }) => {
                let mut vector = Vec::new();
                for node in nodes.iter().filter(|node| !is_null(**node)) {
                    encode_vector(*space, *node, &mut vector)?;
                    visit(Item::Bytes(&vector))?;
                }
                Some(())
            }
            ([array], kind) if array.is_array() => {
                array.members().try_for_each(|it| read_scalar(kind, it.value, visit))
            }
            (nodes, kind) => nodes.iter().try_for_each(|node| read_scalar(kind, *node, visit)),
        }
    }

    /// Returns the factor of the document's score.
    fn score(self, path: &[u8]) -> Option<f64> {
        match self {
            Source::Hash(hash) => double::parse(hash.get(path)?.text(&mut itoa::Buffer::new())),
            Source::Json(root) => Some(select(root, path)?.first()?.as_number()?.to_f64()),
        }
    }
}

fn parse<'t>(kind: &FieldKind, text: &'t [u8]) -> Option<Item<'t>> {
    match kind {
        FieldKind::Tag { .. } | FieldKind::Text { .. } => Some(Item::Bytes(text)),
        FieldKind::Numeric => double::parse(text).map(|number| Item::Number(ordered(number))),
        FieldKind::Geo => geo::parse(text).map(Item::Number),
        FieldKind::Vector { space, .. } => (text.len() == space.size()).then_some(Item::Bytes(text)),
    }
}

fn read_scalar(kind: &FieldKind, node: Node<'_>, visit: &mut impl FnMut(Item<'_>) -> Option<()>) -> Option<()> {
    match (kind, node.as_bool()) {
        _ if is_null(node) => Some(()),
        (FieldKind::Numeric, _) => visit(Item::Number(ordered(node.as_number()?.to_f64()))),
        (FieldKind::Tag { .. }, Some(value)) => visit(Item::Bytes(if value { b"true" } else { b"false" })),
        _ => visit(parse(kind, &node.as_string()?)?),
    }
}

fn encode_vector(space: Space, array: Node<'_>, out: &mut Vec<u8>) -> Option<()> {
    out.clear();
    for member in array.is_array().then(|| array.members())?.take(space.dimensions + 1) {
        let component = member.value.as_number()?.to_f64();
        if !space.accepts(component) {
            return None;
        }
        space.push(component, out);
    }
    (out.len() == space.size()).then_some(())
}

enum Stored {
    Missing,
    Bytes(Range<usize>),
    Number(u64),
}

/// A copy of all that an index uses of a document.
#[derive(Default)]
pub(crate) struct Values {
    items: Vec<(FieldId, Stored)>,
    /// Each item's field, length and contents, so that different values have different bytes.
    bytes: Vec<u8>,
    /// The value of the schema's `score_field`.
    pub score: Option<f64>,
}

impl Values {
    /// Fails if they have more than `max_bytes`. Vectors count less, because they need less work.
    pub fn read(schema: &Schema, source: Source<'_>, max_bytes: usize) -> Result<Values, Unread> {
        let mut values = Values::default();
        let mut size = 0;
        for (id, field) in schema.fields.iter().enumerate() {
            let divisor = if matches!(field.kind, FieldKind::Vector { .. }) { 32 } else { 1 };
            let mut keep = |item: Item<'_>| {
                size += 8 + if let Item::Bytes(bytes) = item { bytes.len() / divisor } else { 0 };
                (size <= max_bytes).then(|| values.push(id, item))
            };
            if source.read(field, &mut keep).is_none() {
                return Err(if size > max_bytes { Unread::TooLarge } else { Unread::Invalid(id) });
            }
        }
        values.score = schema.score_field.as_ref().and_then(|path| source.score(path));
        if let Some(score) = values.score {
            values.bytes.extend_from_slice(&score.to_le_bytes());
        }
        Ok(values)
    }

    fn push(&mut self, field: FieldId, item: Item<'_>) {
        let (head, contents) = match item {
            Item::Missing => (u64::MAX, &[][..]),
            Item::Number(number) => (number, &[][..]),
            Item::Bytes(bytes) => (bytes.len() as u64, bytes),
        };
        self.bytes.reserve(contents.len() + 64);
        self.bytes.extend_from_slice(&(field as u16).to_le_bytes());
        self.bytes.extend_from_slice(&head.to_le_bytes());
        let start = self.bytes.len();
        self.bytes.extend_from_slice(contents);
        let stored = match item {
            Item::Missing => Stored::Missing,
            Item::Number(number) => Stored::Number(number),
            Item::Bytes(_) => Stored::Bytes(start..self.bytes.len()),
        };
        self.items.push((field, stored));
    }

    pub fn get(&self, index: usize) -> Option<(FieldId, Item<'_>)> {
        let (field, stored) = self.items.get(index)?;
        let item = match stored {
            Stored::Missing => Item::Missing,
            Stored::Number(number) => Item::Number(*number),
            Stored::Bytes(range) => Item::Bytes(&self.bytes[range.clone()]),
        };
        Some((*field, item))
    }

    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns a hash that changes when any value does. `seed` must be secret.
    pub fn fingerprint(&self, seed: u64) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(&self.bytes, seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_order() {
        let numbers = [f64::NEG_INFINITY, -2.5, -1e-300, 0.0, 1e-300, 7.0, f64::INFINITY];
        assert!(numbers.map(ordered).is_sorted_by(|a, b| a < b));
        assert_eq!(numbers.map(ordered).map(unordered), numbers);
        assert_eq!(ordered(-0.0), ordered(0.0));
    }
}
