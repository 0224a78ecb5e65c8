//! The query language: its syntax tree, and the parser for both dialects.
//!
//! The parser resolves field names, substitutes parameters, removes stop words and normalizes terms, so the tree can be compared
//! with an index byte for byte.

use crate::schema::FieldId;
use std::ops::Bound;

/// A set of TEXT fields. Bit `n` is the schema's `n`th TEXT field.
pub type TextFields = u128;

#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub filter: Node,
    /// `=>[KNN ...]`.
    pub nearest: Option<Nearest>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    pub kind: NodeKind,
    /// `$weight`, by default 1.
    pub weight: f64,
}

#[derive(Clone, Debug, PartialEq)]
pub enum NodeKind {
    /// `*`.
    All,
    /// Matches no document, like a query of stop words.
    Nothing,
    /// An intersection. With `proximity`, it is a phrase, or has `$slop` or `$inorder`.
    And {
        children: Vec<Node>,
        proximity: Option<Proximity>,
    },
    Or(Vec<Node>),
    Not(Box<Node>),
    /// `~`: adds to the score, but matches every document.
    Optional(Box<Node>),
    /// With `is_stemmed`, an exact pattern also matches the other words of its stem.
    Text {
        fields: TextFields,
        pattern: Pattern,
        is_stemmed: bool,
    },
    Tags {
        field: FieldId,
        patterns: Vec<Pattern>,
    },
    Range {
        field: FieldId,
        min: Bound<f64>,
        max: Bound<f64>,
    },
    Radius {
        field: FieldId,
        longitude: f64,
        latitude: f64,
        meters: f64,
    },
    Missing(FieldId),
    /// `VECTOR_RANGE`.
    Within {
        target: Target,
        radius: f64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proximity {
    /// The most words that may lie between the terms, in total. `None` allows any number.
    pub slop: Option<u32>,
    pub is_ordered: bool,
}

/// Selects words or tags. The bytes are unescaped, and in lower case unless the field is case-sensitive.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Pattern {
    /// May be empty, for `INDEXEMPTY`.
    Exact(Box<[u8]>),
    Prefix(Box<[u8]>),
    Suffix(Box<[u8]>),
    Infix(Box<[u8]>),
    /// `w'...'`, where `*` and `?` are wildcards unless a backslash precedes them.
    Wildcard(Box<[u8]>),
    /// Within this Levenshtein distance.
    Fuzzy(Box<[u8]>, u8),
}

/// The vector that documents are compared with.
#[derive(Clone, Debug, PartialEq)]
pub struct Target {
    pub field: FieldId,
    /// Has the size of the field's vectors.
    pub vector: Box<[u8]>,
    /// The name under which replies show the distance.
    pub distance_name: Option<Box<[u8]>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Nearest {
    /// Always has a `distance_name`, by default `__FIELD_score`.
    pub target: Target,
    pub count: usize,
}
