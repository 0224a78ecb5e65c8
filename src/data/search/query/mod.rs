//! The query language: its syntax tree, and the parser for both dialects.
//!
//! The parser resolves field names, substitutes parameters, removes stop words and normalizes terms, so the tree can be compared
//! with an index byte for byte.

mod clauses;
mod explain;
mod expr;
mod lexer;
mod parser;
#[cfg(test)]
mod tests;
mod vectors;

pub(crate) use clauses::{bound, radius, range};

use crate::schema::FieldId;
use std::ops::Bound;

/// A set of TEXT fields. Bit `n` is the schema's `n`th TEXT field. All bits are set if a query names no field.
pub type TextFields = u128;

/// The arguments of a command that change what its query means.
#[derive(Clone, Debug, Default)]
pub struct Options<'a> {
    /// From 1 to 4. The later dialects have the syntax of dialect 2.
    pub dialect: u8,
    /// The names and values of `PARAMS`, sorted by name.
    pub parameters: Vec<(&'a [u8], &'a [u8])>,
    /// `VERBATIM`.
    pub is_verbatim: bool,
    /// `NOSTOPWORDS`.
    pub keeps_stop_words: bool,
    /// `INFIELDS`. An empty list allows all fields.
    pub fields: &'a [&'a [u8]],
    pub slop: Option<u32>,
    /// `INORDER`.
    pub is_ordered: bool,
    /// The conditions of `FILTER` and `GEOFILTER`.
    pub filters: Vec<NodeKind>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub filter: Node,
    /// `=>[KNN ...]`.
    pub nearest: Option<Nearest>,
    /// The names that the vector clauses give to their distances. They differ from each other and from all fields.
    pub distance_names: Vec<Box<[u8]>>,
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
    /// An intersection. With `proximity`, it is a phrase, or has `$slop` or `$inorder`. That restricts only
    /// the children that match words.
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
    /// `EF_RUNTIME`.
    pub effort: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Nearest {
    /// Always has a `distance_name`, by default `__FIELD_score`.
    pub target: Target,
    pub count: usize,
}
