//! The dictionary of an index, with each term's postings.
//!
//! A word is posted once for all TEXT fields. Its stem is a term too, if the two differ. Records list only words, so the
//! dictionary links each stem to its words.
//!
//! **Invariant:** a term exists only while a document has it, or a word links to it. `Index::check` tests that.

use super::postings::Postings;
use super::recent::Recent;
use super::slab::{Slab, allocation_bytes, tree_bytes};
use super::window::DocId;
use crate::limits::RECENT_TERMS;
use crate::schema::FieldId;
use crate::words::{Language, MIN_STEMMED_LENGTH};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

pub(crate) type TermId = u32;

/// A term's class, followed by its text.
pub(crate) type Name = SmallVec<[u8; 23]>;

/// A namespace of the dictionary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Word,
    Stem,
    Tag(FieldId),
    /// Has one term, for the documents that lack the field.
    Missing(FieldId),
    /// Has one term, for the documents with a vector in the field.
    Vector(FieldId),
}

impl Class {
    /// The bytes of a name before its text.
    pub const SIZE: usize = 2;

    pub fn name(self, text: &[u8]) -> Name {
        let number = match self {
            Class::Word => 0,
            Class::Stem => 1,
            Class::Tag(field) => 2 + field * 3,
            Class::Missing(field) => 3 + field * 3,
            Class::Vector(field) => 4 + field * 3,
        };
        let mut name = Name::with_capacity(Class::SIZE + text.len());
        name.extend_from_slice(&u16::try_from(number).expect("the number of fields is limited").to_be_bytes());
        name.extend_from_slice(text);
        name
    }
}

#[derive(Default)]
struct Term {
    /// Empty if the ID is free.
    name: Name,
    docs: Postings,
    stem: Option<TermId>,
}

#[derive(Default)]
pub(crate) struct Terms {
    ids: BTreeMap<Name, TermId>,
    terms: Slab<Term>,
    /// Each stem with each of its words.
    links: BTreeSet<(TermId, TermId)>,
    recent: Recent,
    /// The heap usage of names and postings.
    heap: usize,
}

fn name_bytes(name: &Name) -> usize {
    if name.spilled() { 2 * allocation_bytes(name.len()) } else { 0 }
}

impl Terms {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn find(&self, name: &[u8]) -> Option<TermId> {
        self.ids.get(name).copied()
    }

    pub fn docs(&self, term: TermId) -> &Postings {
        &self.terms[term].docs
    }

    pub fn stem_of(&self, word: TermId) -> Option<TermId> {
        self.terms[word].stem
    }

    pub fn words_of(&self, stem: TermId) -> impl Iterator<Item = TermId> {
        self.links.range((stem, 0)..=(stem, TermId::MAX)).map(|(_, word)| *word)
    }

    /// Iterates over the terms in the order of their names.
    pub fn starting_at(&self, name: Bound<&[u8]>) -> impl Iterator<Item = (&Name, TermId)> {
        self.ids.range::<[u8], _>((name, Bound::Unbounded)).map(|(name, id)| (name, *id))
    }

    /// Returns how many terms have ever been created.
    pub fn created(&self) -> u64 {
        self.recent.end()
    }

    /// Returns a name for each term that was created after the first `count`, or `None` if those are too many to remember. For a
    /// term that has been deleted since, the name is empty or that of a later one.
    pub fn created_after(&self, count: u64) -> Option<impl Iterator<Item = &[u8]>> {
        Some(self.recent.after(count)?.map(|id| self.terms.get(id).map_or(&[][..], |term| &term.name)))
    }

    fn create(&mut self, name: Name, stem: Option<TermId>) -> TermId {
        self.heap += name_bytes(&name);
        let id = self.terms.insert(Term { name: Name::from_slice(&name), docs: Postings::default(), stem });
        self.ids.insert(name, id);
        self.recent.push(id);
        self.recent.trim(self.ids.len() + RECENT_TERMS);
        id
    }

    fn find_or_create(&mut self, name: Name) -> TermId {
        self.find(&name).unwrap_or_else(|| self.create(name, None))
    }

    fn edit(&mut self, term: TermId, edit: impl FnOnce(&mut Postings)) {
        let docs = &mut self.terms[term].docs;
        self.heap -= docs.bytes();
        edit(docs);
        self.heap += docs.bytes();
    }

    /// Adds a document to a term that is not a word.
    pub fn post(&mut self, name: Name, doc: DocId) -> TermId {
        let term = self.find_or_create(name);
        self.edit(term, |docs| docs.insert(doc));
        term
    }

    /// Adds a document to a word, and to its stem if `is_stemmed`.
    pub fn post_word(&mut self, text: &[u8], language: Language, is_stemmed: bool, doc: DocId) -> TermId {
        let name = Class::Word.name(text);
        let word = self.find(&name).unwrap_or_else(|| {
            let stem = (text.len() >= MIN_STEMMED_LENGTH).then(|| language.stem(text)).flatten();
            let stem = stem.map(|stem| self.find_or_create(Class::Stem.name(&stem)));
            let word = self.create(name, stem);
            self.links.extend(stem.map(|stem| (stem, word)));
            word
        });
        self.edit(word, |docs| docs.insert(doc));
        if let Some(stem) = self.stem_of(word).filter(|_| is_stemmed) {
            self.edit(stem, |docs| docs.insert(doc));
        }
        word
    }

    /// Removes a document from a term and its stem. A record can repeat a term, whose ID may then be free or reused.
    pub fn unpost(&mut self, term: TermId, doc: DocId) {
        let Some(stem) = self.terms.get(term).filter(|term| term.docs.len() > 0).map(|term| term.stem) else { return };
        self.edit(term, |docs| docs.remove(doc));
        if let Some(stem) = stem {
            self.edit(stem, |docs| docs.remove(doc));
        }
        if self.docs(term).len() > 0 {
            return;
        }
        self.delete(term);
        if let Some(stem) = stem {
            self.links.remove(&(stem, term));
            if self.words_of(stem).next().is_none() {
                self.delete(stem);
            }
        }
    }

    fn delete(&mut self, id: TermId) {
        let term = self.terms.remove(id);
        self.heap -= name_bytes(&term.name) + term.docs.bytes();
        self.ids.remove(&term.name);
    }

    pub fn bytes(&self) -> usize {
        let trees = tree_bytes::<(Name, TermId)>(self.ids.len()) + tree_bytes::<[TermId; 2]>(self.links.len());
        trees + self.terms.bytes() + self.recent.bytes() + self.heap
    }

    /// Frees a little unused memory. Returns false if there is none.
    pub fn trim(&mut self) -> bool {
        let kept = if self.ids.is_empty() { 0 } else { self.ids.len() + RECENT_TERMS };
        self.terms.trim() || self.recent.trim(kept)
    }

    /// Frees a bounded part of a discarded dictionary. Returns false once it is empty.
    pub fn free_some(&mut self) -> bool {
        for _ in 0..1024 {
            self.links.pop_last();
            let Some((_, id)) = self.ids.pop_last() else { return self.terms.drop_block() || self.recent.trim(0) };
            let term = std::mem::take(&mut self.terms[id]);
            self.heap -= name_bytes(&term.name) + term.docs.bytes();
        }
        true
    }
}
