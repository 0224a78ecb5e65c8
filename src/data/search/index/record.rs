//! What an index keeps of one document, in one allocation. It serves to score a match, to check positions, and to remove the
//! document from the postings without its old value.
//!
//! ```text
//! | tokens: u32 | numbers: u32 | length: u32 | token: u32 ... | field: u16, number: u64 ... | key |
//! ```
//!
//! The tokens are the terms in their order. Tags and other terms without a position come first. A marker precedes the words of
//! each value of a TEXT field.

use super::terms::TermId;
use crate::schema::FieldId;
use coreslot_base::prefetch::{prefetch, prefetch_lines};

const HEADER: usize = 12;
const NUMBER: usize = 10;
const MARKER: u32 = 1 << 31;

/// The pseudo-field of the number that holds the document's score.
pub(crate) const SCORE_FIELD: FieldId = u16::MAX as FieldId;

#[derive(Clone, Copy)]
pub(crate) enum Token {
    Term(TermId),
    /// The next words are in this field.
    Text(FieldId),
}

impl Token {
    #[inline]
    pub fn decode(bytes: [u8; 4]) -> Token {
        match u32::from_le_bytes(bytes) {
            term if term < MARKER => Token::Term(term),
            marker => Token::Text((marker - MARKER) as FieldId),
        }
    }
}

/// The default is the record of a free ID, which has no header.
#[derive(Default)]
pub(crate) struct Record(Box<[u8]>);

impl Record {
    #[inline]
    fn header(&self, index: usize) -> usize {
        self.0.as_chunks().0.get(index).map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize)
    }

    #[inline]
    fn part(&self, start: usize, end: usize) -> &[u8] {
        self.0.get(HEADER + start..HEADER + end).unwrap_or_default()
    }

    #[inline]
    pub fn tokens(&self) -> &[[u8; 4]] {
        self.part(0, self.header(0) * 4).as_chunks().0
    }

    /// Returns the numbers, in the order of the schema's fields.
    #[inline]
    pub fn numbers(&self) -> impl ExactSizeIterator<Item = (FieldId, u64)> {
        let start = self.header(0) * 4;
        let numbers = self.part(start, start + self.header(1) * NUMBER).as_chunks::<NUMBER>().0;
        numbers
            .iter()
            .map(|[low, high, number @ ..]| (u16::from_le_bytes([*low, *high]).into(), u64::from_le_bytes(*number)))
    }

    #[inline]
    pub fn numbers_of(&self, field: FieldId) -> impl Iterator<Item = u64> {
        self.numbers().filter(move |(id, _)| *id == field).map(|(_, number)| number)
    }

    /// Returns the number of words, each multiplied by its field's weight.
    #[inline]
    pub fn length(&self) -> u64 {
        self.header(2) as u64
    }

    #[inline]
    pub fn key(&self) -> &[u8] {
        self.0.get(HEADER + self.header(0) * 4 + self.header(1) * NUMBER..).unwrap_or_default()
    }

    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// Returns the number of tokens and numbers.
    pub fn entries(&self) -> usize {
        self.header(0) + self.header(1)
    }

    pub fn prefetch(&self) {
        prefetch_lines(&self.0, 3);
        if let Some(last) = self.0.last() {
            prefetch(last);
        }
    }
}

/// A record under construction.
#[derive(Default)]
pub(crate) struct Draft {
    /// The tokens without a position, and the others.
    tokens: [Vec<u8>; 2],
    numbers: Vec<u8>,
    pub length: u32,
    /// The VECTOR field that last got a value.
    pub last_vector: Option<FieldId>,
}

impl Draft {
    /// Adds a term that has no position.
    pub fn push_term(&mut self, term: TermId) {
        self.tokens[0].extend_from_slice(&term.to_le_bytes());
    }

    pub fn push_text(&mut self, token: Token) {
        let code = match token {
            Token::Term(term) => term,
            Token::Text(field) => MARKER + field as u32,
        };
        self.tokens[1].extend_from_slice(&code.to_le_bytes());
    }

    pub fn push_number(&mut self, field: FieldId, number: u64) {
        self.numbers.extend_from_slice(&(field as u16).to_le_bytes());
        self.numbers.extend_from_slice(&number.to_le_bytes());
    }

    pub fn finish(&self, key: &[u8]) -> Record {
        let [terms, text] = &self.tokens;
        let counts = [((terms.len() + text.len()) / 4) as u32, (self.numbers.len() / NUMBER) as u32, self.length];
        Record([counts.map(u32::to_le_bytes).as_flattened(), terms, text, &self.numbers, key].concat().into())
    }
}
