//! Splits text into words, and stems them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Language(u8);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopWords;
