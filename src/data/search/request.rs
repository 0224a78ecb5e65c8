//! The arguments of FT.SEARCH.

use crate::query::Query;
use crate::words::Language;

#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Includes the effects of `VERBATIM`, `INFIELDS`, `SLOP`, `INORDER`, `FILTER` and `GEOFILTER`.
    pub query: Query,
    pub dialect: u8,
    /// The language in which the query's words are stemmed.
    pub language: Language,
    pub content: Content,
    pub sort: Option<Sort>,
    pub offset: usize,
    pub limit: usize,
    pub with_scores: bool,
    pub with_sort_keys: bool,
    pub scorer: Scorer,
    /// `INKEYS`.
    pub keys: Option<Vec<Box<[u8]>>>,
    /// `None` waits for the whole answer.
    pub timeout_ms: Option<u64>,
}

/// What a row has besides its key.
#[derive(Clone, Debug, PartialEq)]
pub enum Content {
    /// `NOCONTENT` or `RETURN 0`.
    Nothing,
    Whole,
    Fields(Vec<Returned>),
}

/// An argument of `RETURN`.
#[derive(Clone, Debug, PartialEq)]
pub struct Returned {
    /// The name of a field or of a distance, or else a hash field or JSON path.
    pub source: Box<[u8]>,
    pub name: Box<[u8]>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Sort {
    /// The name of a field of the schema, or of a distance.
    pub name: Box<[u8]>,
    pub is_descending: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scorer {
    Bm25Std,
    Bm25,
    TfIdf,
    TfIdfDocNorm,
    DisMax,
    DocScore,
}
