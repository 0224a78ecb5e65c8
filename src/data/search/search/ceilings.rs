//! Upper bounds on BM25STD scores (MaxScore). A match that has only common words often cannot reach the page, so it is counted
//! without reading its record.
//!
//! **Invariant:** a match that is not a contender scores less than the threshold. A debug build scores it, and asserts that.

use super::candidates::Bound;
use super::plan::{Condition, Order, Test};
use crate::budget::{Budget, VISIT};
use crate::index::terms::TermId;
use crate::index::window::{Bits, DocId};
use crate::request::Scorer;

/// The limit of a term's score, divided by its rarity, is `K1 + 1`. The rest covers rounding.
const SATURATION: f64 = 2.201;

/// A score is at most `base`, plus the ceiling of each term that the document has.
#[derive(Default)]
pub(crate) struct Ceilings {
    base: f64,
    /// In ascending order.
    terms: Vec<(f64, TermId)>,
}

impl Ceilings {
    /// Returns `None` unless the best hits are those with the highest BM25STD scores.
    pub fn new(bound: &Bound<'_>) -> Option<Ceilings> {
        let plan = bound.plan;
        let is_by_score = plan.order == Order::Score && plan.is_descending && plan.nearest.is_none();
        let is_by_score = is_by_score && plan.pipeline.is_none();
        if !is_by_score || !matches!(plan.request.scorer, Scorer::Bm25Std(_)) || plan.schema.score_field.is_some() {
            return None;
        }
        let mut ceilings = Ceilings::default();
        ceilings.add(bound, &plan.root, SATURATION * plan.schema.score);
        ceilings.terms.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        Some(ceilings)
    }

    fn add(&mut self, bound: &Bound<'_>, condition: &Condition, factor: f64) {
        let factor = (factor * condition.weight).abs();
        match &condition.test {
            Test::All => self.base += factor,
            Test::And(children, _) | Test::Or(children) => {
                for child in children {
                    self.add(bound, child, factor);
                }
            }
            Test::Optional(child) => self.add(bound, child, factor),
            Test::Terms(lookups) => {
                for position in bound.vocabulary.terms_of(lookups) {
                    let term = &bound.vocabulary.terms[position];
                    let ceiling = factor * bound.plan.lookups[term.lookup].weight.abs() * term.rarity;
                    self.terms.extend(bound.ids[position].map(|id| (ceiling, id)));
                }
            }
            Test::Nothing | Test::Not(_) | Test::Range(..) | Test::Radius(..) | Test::Within(..) => {}
        }
    }

    /// Returns the documents of the window at `start` that may score `threshold`, or `None` if all may.
    pub fn contenders(&self, bound: &Bound<'_>, threshold: f64, start: DocId, budget: &mut Budget) -> Option<Bits> {
        let mut sum = self.base;
        let is_minor = |(ceiling, _): &&(f64, TermId)| {
            sum += ceiling;
            sum < threshold
        };
        let minor = self.terms.iter().take_while(is_minor).count();
        if minor == 0 {
            return None;
        }
        let mut docs = Bits::EMPTY;
        for (_, term) in &self.terms[minor..] {
            budget.spend(VISIT + 2 * bound.tables.terms.docs(*term).fill(start, &mut docs));
        }
        Some(docs)
    }
}
