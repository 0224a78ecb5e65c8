//! The last phase of a search: sorts the best hits, and encodes those on the page. Both work in batches, because a page can have a
//! million rows.

use super::hits::Hit;
use super::plan::Plan;
use super::reply;
use coreslot_base::simulation::Threshold;
use coreslot_resp::Reply;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// The hits that one step sorts, skips or encodes.
const BATCH: usize = 256;

/// Orders hits so that the first of the reply is the greatest.
#[derive(PartialEq, Eq)]
struct Earliest(Hit);

impl Ord for Earliest {
    fn cmp(&self, Earliest(other): &Earliest) -> Ordering {
        other.sort_value().cmp(self.0.sort_value()).then_with(|| other.cmp(&self.0))
    }
}

impl PartialOrd for Earliest {
    fn partial_cmp(&self, other: &Earliest) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Default)]
pub(crate) struct Page {
    unsorted: Vec<Hit>,
    sorted: BinaryHeap<Earliest>,
    /// How many hits have left `sorted`.
    taken: usize,
    /// The next hits of the page, which need their rows before the next step.
    batch: Vec<Hit>,
    encoded: Vec<u8>,
    rows: usize,
    total: u64,
    highest_score: f64,
}

impl Page {
    /// Takes the best hits, with the number and the highest score of all matches. For KNN, only the hits are matches.
    pub fn new(plan: &Plan, hits: Vec<Hit>, total: u64, highest_score: f64) -> Page {
        let (total, highest_score) =
            if plan.nearest.is_some() { (hits.len() as u64, 0.0) } else { (total, highest_score) };
        Page { sorted: BinaryHeap::with_capacity(hits.len()), unsorted: hits, total, highest_score, ..Page::default() }
    }

    /// Encodes the last batch, and chooses the next, which may be empty.
    pub fn step(&mut self, plan: &Plan) {
        let reply = &mut Reply::new(&mut self.encoded, plan.proto);
        for hit in self.batch.drain(..) {
            reply::write_row(plan, &hit, self.highest_score, reply);
            self.rows += 1;
        }
        let size = Threshold::ExpirePerTurn.scale(BATCH);
        for hit in self.unsorted.drain(self.unsorted.len().saturating_sub(size)..) {
            self.highest_score = self.highest_score.max(hit.score);
            self.sorted.push(Earliest(hit));
        }
        if !self.unsorted.is_empty() {
            return;
        }
        let page = plan.request.offset..plan.request.offset.saturating_add(plan.request.limit);
        for Earliest(hit) in std::iter::from_fn(|| self.sorted.pop()).take(size) {
            if page.contains(&self.taken) {
                self.batch.push(hit);
            }
            self.taken += 1;
        }
    }

    pub fn batch(&mut self) -> &mut [Hit] {
        &mut self.batch
    }

    /// Returns whether there are hits beyond the current batch.
    pub fn has_more(&self) -> bool {
        !self.unsorted.is_empty() || !self.sorted.is_empty()
    }

    pub fn is_complete(&self) -> bool {
        !self.has_more() && self.batch.is_empty()
    }

    pub fn reply(&self, plan: &Plan, reply: &mut Reply<'_>) {
        assert!(self.is_complete());
        reply::write(plan, self.total, (self.rows, &self.encoded), reply);
    }
}
