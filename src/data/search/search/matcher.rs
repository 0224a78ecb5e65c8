//! Decides from its record whether one document matches, and scores it with Redis's formulas.

use super::candidates::Bound;
use super::plan::{Condition, Distance, Order, Plan, Test};
use super::proximity::{self, Positions};
use super::rows::{self, Row};
use crate::aggregate::{self, Value};
use crate::budget::{Budget, LOOKUP, VISIT};
use crate::index::record::{Record, SCORE_FIELD, Token};
use crate::index::terms::{Class, TermId};
use crate::index::window::DocId;
use crate::request::Scorer;
use crate::schema::{FieldId, FieldKind};
use crate::values::{Item, Source};
use coreslot_storage::store::Documents;
use smallvec::SmallVec;
use std::ops::Range;

/// The positions between two values of one field, so that a phrase does not span them.
const VALUE_GAP: u32 = 99;
/// BM25's saturation of term frequency. Redis has it in single precision, and clients compare scores exactly.
const K1: f64 = 1.2_f32 as f64;

/// An occurrence of one of the query's terms in the document.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Occurrence {
    /// The term's position in the vocabulary.
    term: u32,
    /// The first word has 2, and a tag has 1.
    position: u32,
    frequency: u32,
    /// Whether it is in one of the fields that the query names.
    is_wanted: bool,
}

/// The matching parts of a condition.
#[derive(Default)]
struct Parts {
    /// Whether the positions decide a match. Otherwise they only divide a score, and follow Redis in two odd ways: they include
    /// the fields that the query does not name, and a number or point lies two words before the text.
    is_strict: bool,
    count: usize,
    /// The positions of those that have any.
    lists: Vec<Positions>,
}

impl Parts {
    fn push(&mut self, mut positions: Positions) {
        self.count += 1;
        if !positions.is_empty() {
            positions.sort_unstable();
            self.lists.push(positions);
        }
    }

    fn merged(self) -> Positions {
        self.lists.into_iter().flatten().collect()
    }
}

/// All that a scan can read of one stored document.
pub(crate) struct Contents {
    distances: Vec<Option<f64>>,
    sort_text: Option<Box<[u8]>>,
    row: Option<Row>,
    values: Vec<Value>,
}

impl Contents {
    pub fn read(plan: &Plan, loads_row: bool, source: Source<'_>) -> Contents {
        Contents {
            distances: plan.distances.iter().map(|distance| nearest(plan, distance, source).0).collect(),
            sort_text: sort_text(plan, source),
            row: loads_row.then(|| Row::load(plan, source)),
            values: values(plan, source),
        }
    }

    pub fn bytes(&self) -> usize {
        let row = self.row.as_ref().map_or(0, |row| row.bytes.len());
        row + self.sort_text.as_ref().map_or(0, |text| text.len()) + self.values.iter().map(Value::bytes).sum::<usize>()
    }
}

/// Returns the distance of a document's nearest vector, and the number of its vectors.
fn nearest(plan: &Plan, distance: &Distance, source: Source<'_>) -> (Option<f64>, usize) {
    let (mut nearest, mut vectors) = (None, 0);
    source.read(&plan.schema.fields[distance.field], &mut |item: Item<'_>| {
        if let Item::Bytes(vector) = item {
            nearest = Some(distance.probe.distance(vector).min(nearest.unwrap_or(f64::NAN)));
            vectors += 1;
        }
        Some(())
    });
    (nearest, vectors)
}

fn sort_text(plan: &Plan, source: Source<'_>) -> Option<Box<[u8]>> {
    let Order::Field(id) = plan.order else { return None };
    let field = &plan.schema.fields[id];
    if field.kind == FieldKind::Numeric { None } else { rows::sort_text(field, source) }
}

fn values(plan: &Plan, source: Source<'_>) -> Vec<Value> {
    plan.pipeline.as_ref().map_or_else(Vec::new, |pipeline| aggregate::load(&pipeline.origins, &plan.schema, source))
}

/// Where a scan reads its documents.
#[derive(Clone, Copy)]
pub(crate) enum Reading<'s> {
    /// In the store, at this Unix time in milliseconds.
    Store(u64),
    /// In the copy of its only document.
    Copy(&'s Contents),
}

pub(crate) struct Matcher<'s> {
    bound: &'s Bound<'s>,
    documents: Documents<'s>,
    reading: Reading<'s>,
    /// The IDs that records have for the vocabulary's terms, in ascending order, each with its position in the vocabulary.
    wanted: Vec<(TermId, u32)>,
    /// A Bloom filter of those IDs.
    filter: [u64; 16],
    wants_words: bool,
    /// The rest describes the current document.
    doc: DocId,
    occurrences: Vec<Occurrence>,
    distances: SmallVec<[Option<f64>; 1]>,
    work: usize,
}

impl<'s> Matcher<'s> {
    pub fn new(bound: &'s Bound<'s>, documents: Documents<'s>, reading: Reading<'s>) -> Matcher<'s> {
        let (mut wanted, mut filter, mut wants_words) = (Vec::new(), [0; 16], false);
        for (index, (term, id)) in bound.vocabulary.terms.iter().zip(&bound.ids).enumerate() {
            let (class, Some(id)) = (bound.plan.lookups[term.lookup].class, *id) else { continue };
            wants_words |= matches!(class, Class::Word | Class::Stem);
            match class {
                Class::Stem => wanted.extend(bound.tables.terms.words_of(id).map(|word| (word, index as u32))),
                _ => wanted.push((id, index as u32)),
            }
        }
        wanted.sort_unstable();
        for (id, _) in &wanted {
            filter[*id as usize / 64 % 16] |= 1 << (id % 64);
        }
        let distances = SmallVec::from_elem(None, bound.plan.distances.len());
        Matcher {
            bound,
            documents,
            reading,
            wanted,
            filter,
            wants_words,
            doc: 0,
            occurrences: Vec::new(),
            distances,
            work: 0,
        }
    }

    /// Forgets the previous document.
    pub fn begin(&mut self, doc: DocId) {
        self.doc = doc;
        self.distances.fill(None);
    }

    /// Returns the distances that have been computed for the current document.
    pub fn distances(&self) -> &[Option<f64>] {
        &self.distances
    }

    /// Charges the work since the last call.
    pub fn charge(&mut self, budget: &mut Budget) {
        budget.spend(std::mem::take(&mut self.work));
    }

    /// Passes the stored document to `read`, or its copy to `copied`. Returns `None` if it has gone.
    fn read<R>(
        &mut self,
        record: &Record,
        read: impl FnOnce(Source<'_>) -> R,
        copied: impl FnOnce(&Contents) -> R,
    ) -> Option<R> {
        let now = match self.reading {
            Reading::Store(now) => now,
            Reading::Copy(contents) => return Some(copied(contents)),
        };
        debug_assert!(!self.bound.tables.docs.is_stale(self.doc), "the record is of another version");
        let (schema, key) = (&self.bound.plan.schema, self.documents.key(record.key()));
        self.documents.read(&key, |document| {
            // If something has expired during the search, the row must still be of the version that matches.
            let source = Source::new(schema, document, self.bound.tables.docs.valid_until(self.doc, now))?;
            self.work += 2 * LOOKUP + source.lookup_work();
            Some(read(source))
        })
    }

    pub fn row(&mut self, record: &Record) -> Option<Row> {
        let plan = self.bound.plan;
        self.read(record, |source| Row::load(plan, source), |copy| copy.row.clone().expect("the scan loads rows"))
    }

    /// Returns what the plan's pipeline loads.
    pub fn values(&mut self, record: &Record) -> Option<Vec<Value>> {
        let plan = self.bound.plan;
        self.read(record, |source| values(plan, source), |copy| copy.values.clone())
    }

    pub fn sort_text(&mut self, record: &Record) -> Option<Box<[u8]>> {
        let plan = self.bound.plan;
        self.read(record, |source| sort_text(plan, source), |copy| copy.sort_text.clone())?
    }

    /// Computes one of the plan's distances from the stored vectors.
    pub fn distance(&mut self, index: usize, record: &Record) -> Option<f64> {
        let plan = self.bound.plan;
        let distance = &plan.distances[index];
        let found = self.read(record, |source| nearest(plan, distance, source), |copy| (copy.distances[index], 0));
        let (nearest, vectors) = found.unwrap_or_default();
        self.work += vectors * distance.dimensions * 2;
        self.distances[index] = nearest;
        nearest
    }

    /// Returns the document's score, or `None` if it does not match.
    pub fn score(&mut self, record: &Record) -> Option<f64> {
        let plan = self.bound.plan;
        self.find_occurrences(record);
        let divides =
            matches!(plan.request.scorer, Scorer::TfIdf | Scorer::TfIdfDocNorm | Scorer::Bm25) && plan.needs_scores();
        let mut parts = divides.then(Parts::default);
        let sum = self.visit(&plan.root, record, parts.as_mut())?;
        let own = plan.schema.score_field.as_ref().and_then(|_| record.numbers_of(SCORE_FIELD).next());
        let factor = own.map_or(plan.schema.score, f64::from_bits);
        let norm = match plan.request.scorer {
            Scorer::DocScore => return Some(factor),
            Scorer::DisMax => return Some(sum),
            // It compares payloads, which documents do not have.
            Scorer::Hamming => 0,
            Scorer::TfIdf if divides => self.max_frequency(record),
            Scorer::TfIdfDocNorm => record.length(),
            _ => 1,
        };
        let spread = parts.map_or(1.0, |parts| proximity::spread(&parts.lists, parts.count));
        Some(if norm == 0 { 0.0 } else { factor * sum / norm as f64 / spread })
    }

    fn find_occurrences(&mut self, record: &Record) {
        self.occurrences.clear();
        self.work += VISIT;
        if self.wanted.is_empty() {
            return;
        }
        let Bound { plan, vocabulary, .. } = self.bound;
        let (mut field, mut position): (Option<FieldId>, u32) = (None, 1);
        for token in record.tokens() {
            self.work += 1;
            let id = match Token::decode(*token) {
                Token::Term(id) => id,
                Token::Text(_) if !self.wants_words => break,
                Token::Text(next) => {
                    position = position.saturating_add(if field.replace(next) == Some(next) { VALUE_GAP } else { 0 });
                    continue;
                }
            };
            position = position.saturating_add(u32::from(field.is_some()));
            if self.filter[id as usize / 64 % 16] & 1 << (id % 64) == 0 {
                continue;
            }
            let first = self.wanted.partition_point(|(wanted, _)| *wanted < id);
            for &(_, term) in self.wanted[first..].iter().take_while(|(wanted, _)| *wanted == id) {
                let lookup = &plan.lookups[vocabulary.terms[term as usize].lookup];
                let (frequency, is_wanted) = match field.map(|field| plan.text_fields[field]) {
                    None => (1, true),
                    Some(it) if lookup.class == Class::Stem => (it.stem_frequency, it.bit & lookup.fields != 0),
                    Some(it) => (it.word_frequency, it.bit & lookup.fields != 0),
                };
                if frequency > 0 {
                    self.occurrences.push(Occurrence { term, position, frequency, is_wanted });
                }
            }
        }
        self.work += self.occurrences.len() * VISIT;
        self.occurrences.sort_unstable();
    }

    /// Returns the weighted frequency of the document's most common word or stem.
    fn max_frequency(&mut self, record: &Record) -> u64 {
        let (mut counts, mut field) = (Vec::new(), None);
        for token in record.tokens() {
            match (Token::decode(*token), field) {
                (Token::Text(next), _) => field = Some(self.bound.plan.text_fields[next]),
                (Token::Term(word), Some(field)) => {
                    counts.push((word, field.word_frequency));
                    counts.extend(self.bound.tables.terms.stem_of(word).map(|stem| (stem, field.stem_frequency)));
                }
                (Token::Term(_), None) => {}
            }
        }
        self.work += counts.len() * VISIT;
        counts.sort_unstable();
        let sums = counts.chunk_by(|a, b| a.0 == b.0).map(|same| same.iter().map(|(_, count)| u64::from(*count)).sum());
        sums.max().unwrap_or(0)
    }

    /// Returns the score of a term with this rarity and weighted frequency.
    fn term_score(&self, rarity: f64, frequency: f64, record: &Record) -> f64 {
        let average = self.bound.vocabulary.average_length;
        match self.bound.plan.request.scorer {
            Scorer::Bm25Std(_) => {
                let length = if average > 0.0 { record.length() as f64 / average } else { 1.0 };
                rarity * frequency * (K1 as f32 + 1.0) as f64 / (frequency + K1 * (0.25 + 0.75 * length))
            }
            Scorer::Bm25 => rarity * frequency / (frequency + K1 * (0.5 + 0.5 * average)),
            Scorer::TfIdf | Scorer::TfIdfDocNorm => rarity * frequency,
            Scorer::DisMax | Scorer::DocScore | Scorer::Hamming => frequency,
        }
    }

    /// Adds the score of one more alternative.
    fn either(&self, sum: Option<f64>, score: f64) -> Option<f64> {
        let sum = sum.unwrap_or(0.0);
        Some(if self.bound.plan.request.scorer == Scorer::DisMax { sum.max(score) } else { sum + score })
    }

    /// Returns the score of a condition, or `None` if it does not hold. Also lists its `parts`, if they are wanted.
    fn visit(&mut self, condition: &Condition, record: &Record, mut parts: Option<&mut Parts>) -> Option<f64> {
        self.work += 10;
        let is_standard = matches!(self.bound.plan.request.scorer, Scorer::Bm25Std(_));
        let filter_score = |matcher: &Self| if is_standard { 0.0 } else { matcher.term_score(1.0, 1.0, record) };
        if let (Test::Range(..) | Test::Radius(..), Some(parts @ Parts { is_strict: false, .. })) =
            (&condition.test, &mut parts)
        {
            parts.push(Positions::from_slice(&[0]));
        }
        let score = match &condition.test {
            Test::All => self.term_score(1.0, 1.0, record),
            Test::Nothing => return None,
            Test::Terms(lookups) => self.visit_terms(lookups, record, parts)?,
            Test::And(children, proximity) => {
                let is_strict = proximity.is_some() || parts.as_ref().is_some_and(|parts| parts.is_strict);
                let mut own = (parts.is_some() || is_strict).then(|| Parts { is_strict, ..Parts::default() });
                let mut sum = 0.0;
                for child in children {
                    sum += self.visit_part(child, record, own.as_mut())?;
                }
                let own = own.unwrap_or_default();
                if proximity.is_some_and(|proximity| !proximity::is_close(&own.lists, proximity)) {
                    return None;
                }
                if let Some(parts) = parts {
                    (parts.count, parts.lists) = (own.count, own.lists);
                }
                sum
            }
            Test::Or(children) => {
                let mut sum = None;
                for child in children {
                    if let Some(score) = self.visit_part(child, record, parts.as_deref_mut()) {
                        sum = self.either(sum, score);
                    }
                }
                sum?
            }
            Test::Not(child) => self.visit(child, record, None).is_none().then_some(0.0)?,
            Test::Optional(child) => self.visit_part(child, record, parts).unwrap_or(0.0),
            Test::Range(field, range) => {
                self.work += record.numbers().len();
                record.numbers_of(*field).any(|number| range.contains(&number)).then(|| filter_score(self))?
            }
            Test::Radius(field, circle, _) => {
                self.work += record.numbers().len() * VISIT;
                record.numbers_of(*field).any(|point| circle.contains(point)).then(|| filter_score(self))?
            }
            Test::Within(index, radius) => {
                self.distances[*index] = self.distance(*index, record).filter(|distance| distance <= radius);
                self.distances[*index].map(|_| 0.0)?
            }
        };
        Some(score * condition.weight)
    }

    /// Visits a child, and adds it to `parts` if it holds.
    fn visit_part(&mut self, child: &Condition, record: &Record, parts: Option<&mut Parts>) -> Option<f64> {
        let Some(parts) = parts else { return self.visit(child, record, None) };
        let mut own = Parts { is_strict: parts.is_strict, ..Parts::default() };
        let score = self.visit(child, record, Some(&mut own))?;
        let positions = own.merged();
        self.work += (2 + positions.len()) * VISIT;
        parts.push(positions);
        Some(score)
    }

    fn visit_terms(&self, lookups: &Range<usize>, record: &Record, mut parts: Option<&mut Parts>) -> Option<f64> {
        let terms = self.bound.vocabulary.terms_of(lookups);
        let position_of = |term: usize| self.occurrences.partition_point(|it| (it.term as usize) < term);
        let (mut sum, mut scored) = (None, None);
        for same in self.occurrences[position_of(terms.start)..position_of(terms.end)].chunk_by(|a, b| a.term == b.term)
        {
            if !same.iter().any(|it| it.is_wanted) {
                continue;
            }
            // As in Redis, the occurrences in other fields add to the score.
            let (term, is_tag) = (&self.bound.vocabulary.terms[same[0].term as usize], same[0].position == 1);
            let frequency = if is_tag { 1.0 } else { same.iter().map(|it| f64::from(it.frequency)).sum() };
            // As in Redis, a pattern scores only the first of its terms that the document has.
            if scored.replace(term.lookup) != Some(term.lookup) {
                let weight = self.bound.plan.lookups[term.lookup].weight;
                sum = self.either(sum, weight * self.term_score(term.rarity, frequency, record));
            }
            if let Some(parts) = &mut parts {
                let counted = same.iter().filter(|it| !is_tag && (it.is_wanted || !parts.is_strict));
                parts.push(counted.map(|it| it.position).collect());
            }
        }
        sum
    }
}
