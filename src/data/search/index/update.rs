//! Replaces one document in the tables. The work can stop after any term, so that a large document takes several steps. Its ID
//! is vacant meanwhile, and other documents can be updated.

use super::record::{Draft, Record, SCORE_FIELD, Token};
use super::tables::Tables;
use super::terms::Class;
use super::window::DocId;
use crate::budget::{Budget, LOOKUP};
use crate::schema::{Field, FieldId, FieldKind, Schema};
use crate::values::{Item, Values};
use crate::words::{self, Words};

/// Returns how often a word counts in a field of this weight.
pub(crate) fn frequency(weight: f64) -> u32 {
    (weight as u32).max(1)
}

/// The new state of a document.
pub(crate) struct Version {
    pub values: Values,
    pub fingerprint: u64,
}

pub(crate) struct Update {
    pub doc: DocId,
    old: Record,
    /// How many entries of `old` have been removed.
    removed: usize,
    new: Option<Version>,
    /// The item of `new` that is being added, and the offset in its text.
    item: usize,
    offset: usize,
    draft: Draft,
}

impl Update {
    pub fn new(doc: DocId, old: Record, new: Option<Version>) -> Update {
        Update { doc, old, removed: 0, new, item: 0, offset: 0, draft: Draft::default() }
    }

    /// Returns whether it has both an old and a new version.
    pub fn replaces(&self) -> bool {
        self.old.size() > 0 && self.new.is_some()
    }

    /// Returns the size of the new values.
    pub fn size(&self) -> usize {
        self.new.as_ref().map_or(0, |new| new.values.size())
    }

    /// Returns whether the update is complete.
    pub fn run(&mut self, schema: &Schema, tables: &mut Tables, budget: &mut Budget) -> bool {
        if !self.remove_old(tables, budget) {
            return false;
        }
        let Some(new) = self.new.take() else { return true };
        while let Some((id, item)) = new.values.get(self.item) {
            if self.add(schema, id, item, tables, budget) {
                (self.item, self.offset) = (self.item + 1, 0);
            }
            if budget.is_spent() {
                self.new = Some(new);
                return false;
            }
        }
        if let Some(score) = new.values.score {
            self.draft.push_number(SCORE_FIELD, score.to_bits());
        }
        let record = self.draft.finish(tables.docs.record(self.doc).key());
        tables.docs.fill(self.doc, record, new.fingerprint);
        true
    }

    fn remove_old(&mut self, tables: &mut Tables, budget: &mut Budget) -> bool {
        let tokens = self.old.tokens();
        let mut numbers = self.old.numbers().skip(self.removed.saturating_sub(tokens.len()));
        while self.removed < self.old.entries() {
            if self.removed == 0 {
                tables.remove_codes(self.doc);
            }
            match tokens.get(self.removed).map(|token| Token::decode(*token)) {
                Some(Token::Term(term)) => tables.terms.unpost(term, self.doc),
                Some(Token::Text(_)) => {}
                None => {
                    let (field, number) = numbers.next().expect("the other entries are numbers");
                    tables.numbers.remove(field, number, self.doc);
                }
            }
            self.removed += 1;
            budget.spend(LOOKUP);
            if budget.is_spent() {
                return false;
            }
        }
        true
    }

    /// Adds an item, or a part of it. Returns whether it is complete.
    fn add(&mut self, schema: &Schema, id: FieldId, item: Item<'_>, tables: &mut Tables, budget: &mut Budget) -> bool {
        let field = &schema.fields[id];
        budget.spend(LOOKUP);
        match (item, &field.kind) {
            (Item::Number(number), _) => {
                self.draft.push_number(id, number);
                if field.is_indexed {
                    tables.numbers.insert(id, number, self.doc);
                }
            }
            (Item::Missing, _) if field.indexes_missing => self.post(Class::Missing(id), b"", tables),
            (Item::Missing, _) => {}
            _ if !field.is_indexed => {}
            (Item::Bytes(text), FieldKind::Text { .. }) => return self.add_words(schema, id, text, tables, budget),
            (Item::Bytes(text), FieldKind::Tag { .. }) => return self.add_tags(id, field, text, tables, budget),
            (Item::Bytes(vector), _) => {
                budget.spend(vector.len());
                let is_further = self.draft.last_vector.replace(id) == Some(id);
                if is_further {
                    // One code cannot bound the distances of several vectors.
                    tables.codes_mut(id).remove(self.doc);
                } else {
                    tables.codes_mut(id).insert(self.doc, vector);
                    self.post(Class::Vector(id), b"", tables);
                }
            }
        }
        true
    }

    fn post(&mut self, class: Class, text: &[u8], tables: &mut Tables) {
        self.draft.push_term(tables.terms.post(class.name(text), self.doc));
    }

    fn add_tags(&mut self, id: FieldId, field: &Field, text: &[u8], tables: &mut Tables, budget: &mut Budget) -> bool {
        /// A long list is cut at the first separator after this many bytes.
        const PIECE: usize = 256;
        let FieldKind::Tag { separator, is_case_sensitive, .. } = field.kind else { return true };
        let rest = &text[self.offset..];
        let cut = separator.zip(rest.get(PIECE..)).and_then(|(separator, tail)| memchr::memchr(separator, tail));
        let piece = cut.map_or(rest, |cut| &rest[..PIECE + cut]);
        words::tags(piece, separator, is_case_sensitive, field.indexes_empty, |tag| {
            budget.spend(LOOKUP + tag.len());
            self.post(Class::Tag(id), tag, tables);
        });
        self.offset += piece.len() + 1;
        cut.is_none()
    }

    fn add_words(
        &mut self,
        schema: &Schema,
        id: FieldId,
        text: &[u8],
        tables: &mut Tables,
        budget: &mut Budget,
    ) -> bool {
        let field = &schema.fields[id];
        let FieldKind::Text { weight, is_stemmed, .. } = field.kind else { return true };
        if self.offset == 0 {
            self.draft.push_text(Token::Text(id));
        }
        let Update { draft, doc, .. } = self;
        let mut post = |word: &[u8]| {
            draft.push_text(Token::Term(tables.terms.post_word(word, schema.language, is_stemmed, *doc)));
            draft.length = draft.length.saturating_add(frequency(weight));
        };
        if text.is_empty() && field.indexes_empty {
            post(b"");
        }
        let (mut words, mut word) = (Words::new(&text[self.offset..]), Vec::new());
        while words.next(&mut word) {
            if !schema.stop_words.contains(&word) {
                post(&word);
            }
            budget.spend(2 * LOOKUP + word.len());
            if budget.is_spent() {
                self.offset += words.offset();
                return false;
            }
        }
        true
    }
}
