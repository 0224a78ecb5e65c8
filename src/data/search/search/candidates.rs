//! Finds the documents of a window that may match, from the postings alone.

use super::plan::{Condition, Plan, Test};
use super::survey::Vocabulary;
use crate::budget::{Budget, VISIT};
use crate::index::tables::Tables;
use crate::index::terms::TermId;
use crate::index::window::{Bits, DocId};
use crate::schema::FieldId;
use std::ops::RangeInclusive;

/// With fewer candidates, checking their records is cheaper than listing the numbers of a range.
const FEW: usize = 48;

/// A superset of the matches.
pub(crate) struct Candidates {
    pub docs: Bits,
    /// Whether all of them match.
    pub is_exact: bool,
}

/// A query's terms in one store. It is valid for one step.
pub(crate) struct Bound<'s> {
    pub plan: &'s Plan,
    pub vocabulary: &'s Vocabulary,
    pub tables: &'s Tables,
    /// The ID of each of the vocabulary's terms.
    pub ids: Vec<Option<TermId>>,
}

impl<'s> Bound<'s> {
    pub fn new(plan: &'s Plan, vocabulary: &'s Vocabulary, tables: &'s Tables) -> Bound<'s> {
        let ids = vocabulary.terms.iter().map(|term| tables.terms.find(&term.name)).collect();
        Bound { plan, vocabulary, tables, ids }
    }

    /// Returns the candidates among `among`, which are of the window at `start`.
    pub fn candidates(&self, condition: &Condition, start: DocId, among: &Bits, budget: &mut Budget) -> Candidates {
        budget.spend(VISIT);
        let mut found = Candidates { docs: Bits::EMPTY, is_exact: true };
        match &condition.test {
            Test::Nothing => {}
            Test::All | Test::Optional(_) => found.docs = among.clone(),
            Test::And(children, proximity) => {
                found = Candidates { docs: among.clone(), is_exact: proximity.is_none() };
                // Terms are the cheapest, and narrow the candidates for the others.
                let is_terms = |child: &&Condition| matches!(child.test, Test::Terms(_));
                for child in children.iter().filter(is_terms).chain(children.iter().filter(|child| !is_terms(child))) {
                    if !found.docs.is_empty() {
                        let narrowed = self.candidates(child, start, &found.docs, budget);
                        found = Candidates { is_exact: found.is_exact && narrowed.is_exact, ..narrowed };
                    }
                }
            }
            Test::Or(children) => {
                for child in children {
                    let more = self.candidates(child, start, among, budget);
                    found.docs.combine(&more.docs, |a, b| a | b);
                    found.is_exact &= more.is_exact;
                }
            }
            Test::Not(child) => {
                found = self.candidates(child, start, among, budget);
                let is_exact = found.is_exact;
                found.docs.combine(among, |excluded, all| if is_exact { all & !excluded } else { all });
            }
            Test::Terms(lookups) => {
                for term in self.vocabulary.terms_of(lookups) {
                    let Some(id) = self.ids[term] else { continue };
                    budget.spend(VISIT + 2 * self.tables.terms.docs(id).fill(start, &mut found.docs));
                    found.is_exact &= self.plan.is_unrestricted(&self.plan.lookups[self.vocabulary.terms[term].lookup]);
                }
            }
            Test::Range(field, range) => {
                found = self.in_ranges(*field, std::slice::from_ref(range), start, among, budget)
            }
            Test::Radius(field, _, cover) => {
                found = Candidates { is_exact: false, ..self.in_ranges(*field, cover, start, among, budget) };
            }
            Test::Within(distance, radius) => {
                found = Candidates { docs: self.with_vector(*distance, start, among, budget), is_exact: false };
                let (mut docs, mut bounds) = (Vec::new(), Vec::new());
                found.docs.list(start, &mut docs);
                self.lower_bounds(*distance, &docs, &mut bounds, budget);
                for (doc, _) in docs.iter().zip(bounds).filter(|(_, bound)| f64::from(*bound) > *radius) {
                    found.docs.remove(*doc);
                }
            }
        }
        found.docs.combine(among, |a, b| a & b);
        found
    }

    fn in_ranges(
        &self,
        field: FieldId,
        ranges: &[RangeInclusive<u64>],
        start: DocId,
        among: &Bits,
        budget: &mut Budget,
    ) -> Candidates {
        let mut docs = Bits::EMPTY;
        let mut fill = |range| {
            let count = self.tables.numbers.fill(field, range, start, &mut docs);
            budget.spend(4 * VISIT + 6 * count.unwrap_or(usize::from(u16::MAX)));
            count.is_some()
        };
        let is_exact = among.len() > FEW && ranges.iter().all(&mut fill);
        Candidates { docs: if is_exact { docs } else { among.clone() }, is_exact }
    }

    /// Returns the documents of `among` that have a vector for one of the plan's distances.
    pub fn with_vector(&self, distance: usize, start: DocId, among: &Bits, budget: &mut Budget) -> Bits {
        let (terms, mut docs) = (&self.tables.terms, Bits::EMPTY);
        if let Some(term) = terms.find(&self.plan.distances[distance].term) {
            if terms.docs(term).len() as u64 == self.tables.docs.count() && self.tables.docs.busy().is_none() {
                return among.clone();
            }
            budget.spend(VISIT + 2 * terms.docs(term).fill(start, &mut docs));
        }
        docs.combine(among, |a, b| a & b);
        docs
    }

    /// Clears the bits of the documents from `start` on whose sketches are too far for one of the plan's distances.
    pub fn skip_distant(&self, distance: usize, start: DocId, docs: &mut [u64], farthest: f64, budget: &mut Budget) {
        let distance = &self.plan.distances[distance];
        let scanned = self.tables.codes(distance.field).skip_distant(&distance.probe, start, docs, farthest as f32);
        budget.spend(scanned * (1 + distance.dimensions / 128));
    }

    /// Replaces the contents of `bounds` with a lower bound on each document's distance.
    pub fn lower_bounds(&self, distance: usize, docs: &[DocId], bounds: &mut Vec<f32>, budget: &mut Budget) {
        let distance = &self.plan.distances[distance];
        bounds.clear();
        self.tables.codes(distance.field).lower_bounds(&distance.probe, docs, bounds);
        budget.spend(docs.len() * (4 + distance.dimensions / 24));
    }
}
