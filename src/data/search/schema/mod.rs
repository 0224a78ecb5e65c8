//! The definition of an index, as given to FT.CREATE. It is immutable, and shared by all cores.

mod create;
mod describe;
pub mod redis;
#[cfg(test)]
mod tests;

use crate::vector::{Element, Metric, Space};
use crate::words::{Language, StopWords};

/// The position of a field in [`Schema::fields`].
pub type FieldId = usize;

/// The type of the keys that an index covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Hash,
    Json,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Schema {
    pub name: Box<[u8]>,
    pub key_type: KeyType,
    /// Never empty. The empty prefix covers all keys.
    pub prefixes: Vec<Box<[u8]>>,
    /// The factor of every document's score.
    pub score: f64,
    /// The hash field or JSON path that overrides `score`.
    pub score_field: Option<Box<[u8]>>,
    pub language: Language,
    pub stop_words: StopWords,
    /// The seconds without use after which the index and its documents are deleted.
    pub temporary: Option<u64>,
    pub options: Options,
    pub fields: Vec<Field>,
}

/// The flags of a definition. Most of them tune Redis's storage, so they are kept and shown, but change no answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `SKIPINITIALSCAN`: keys that exist when the index is created are left out until they are written.
    pub skips_initial_scan: bool,
    /// `NOFREQS`.
    pub omits_frequencies: bool,
    /// `NOFIELDS`.
    pub omits_fields: bool,
    /// `NOOFFSETS`.
    pub omits_offsets: bool,
    /// `NOHL`, which `NOOFFSETS` implies.
    pub omits_highlights: bool,
    /// `MAXTEXTFIELDS`, which is implied by an index created with many TEXT fields.
    pub is_wide: bool,
    /// `INDEXALL ENABLE`.
    pub indexes_all: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The hash field or JSON path.
    pub path: Box<[u8]>,
    /// The name in queries.
    pub name: Box<[u8]>,
    pub kind: FieldKind,
    pub is_sortable: bool,
    /// `UNF`: a sortable string keeps its letter case.
    pub is_unnormalized: bool,
    /// False with `NOINDEX`.
    pub is_indexed: bool,
    pub indexes_empty: bool,
    pub indexes_missing: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum FieldKind {
    Tag { separator: Option<u8>, is_case_sensitive: bool, has_suffix_trie: bool },
    Text { weight: f64, is_stemmed: bool, has_suffix_trie: bool },
    Numeric,
    Geo,
    Vector { space: Space, algorithm: Algorithm },
}

/// The algorithm that the client asked for. For HNSW, `KNN` estimates distances (`vector/sketch.rs`), and there is no graph.
#[derive(Clone, Debug, PartialEq)]
pub enum Algorithm {
    Flat,
    Hnsw { m: u64, ef_construction: u64, ef_runtime: u64, epsilon: f64 },
}

const KEY_TYPES: [(&str, KeyType); 2] = [("HASH", KeyType::Hash), ("JSON", KeyType::Json)];

/// In the order of their numbers in Redis's files.
const ELEMENTS: [(&str, Element); 6] = [
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("BFLOAT16", Element::BFloat16),
    ("FLOAT16", Element::Float16),
    ("INT8", Element::Int8),
    ("UINT8", Element::UInt8),
];

/// In the order of their numbers in Redis's files.
const METRICS: [(&str, Metric); 3] = [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

impl FieldKind {
    /// Returns the keyword of this type in FT.CREATE.
    pub fn name(&self) -> &'static str {
        match self {
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector { .. } => "VECTOR",
        }
    }
}

impl Schema {
    /// Returns the TEXT fields, including those with `NOINDEX`.
    pub fn text_fields(&self) -> impl Iterator<Item = &Field> {
        self.fields.iter().filter(|field| matches!(field.kind, FieldKind::Text { .. }))
    }

    /// Returns the field that queries call `name`.
    pub fn field_named(&self, name: &[u8]) -> Option<FieldId> {
        self.fields.iter().position(|field| *field.name == *name)
    }

    /// Returns whether `key` has one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}
