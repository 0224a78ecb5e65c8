//! The definition of an index, as given to FT.CREATE. It is immutable, and shared by all cores.

use crate::vector::Space;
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
    pub fields: Vec<Field>,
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

/// The algorithm that the client asked for. Both are answered exactly.
#[derive(Clone, Debug, PartialEq)]
pub enum Algorithm {
    Flat,
    Hnsw { m: u64, ef_construction: u64, ef_runtime: u64, epsilon: f64 },
}

impl Schema {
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
