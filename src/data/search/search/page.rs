//! The last phase of a search: sorts the best hits, and encodes those on the page. Both work in batches, because a page can have a
//! million rows.

use super::hits::Hit;
use super::plan::Plan;
use super::reply;
use crate::wire::Write;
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
    /// Whether it encodes all hits as a part, instead of those on the page as a reply.
    is_part: bool,
}

/// Returns the start of a part. Its hits or entries follow.
pub(super) fn part_header(total: u64, highest_score: f64) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_integer(total);
    bytes.put_number(highest_score);
    bytes
}

impl Page {
    /// Takes the best hits, with the number and the highest score of all matches. For KNN, only the hits are matches.
    pub fn new(plan: &Plan, hits: Vec<Hit>, total: u64, highest_score: f64) -> Page {
        let (total, highest_score) =
            if plan.nearest.is_some() { (hits.len() as u64, 0.0) } else { (total, highest_score) };
        Page { sorted: BinaryHeap::with_capacity(hits.len()), unsorted: hits, total, highest_score, ..Page::default() }
    }

    /// Makes a new page produce a part. Which of its hits are on the page depends on the other parts.
    pub fn for_part(self) -> Page {
        Page { encoded: part_header(self.total, self.highest_score), is_part: true, ..self }
    }

    pub fn into_part(self) -> Vec<u8> {
        assert!(self.is_part && self.is_complete());
        self.encoded
    }

    /// Encodes the last batch, and chooses the next, which may be empty.
    pub fn step(&mut self, plan: &Plan) {
        for hit in self.batch.drain(..) {
            if self.is_part {
                hit.encode(&mut self.encoded);
            } else {
                reply::write_row(plan, &hit, self.highest_score, &mut Reply::new(&mut self.encoded, plan.proto));
            }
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
            if self.is_part || page.contains(&self.taken) {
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
        reply::write_results(self.total, (self.rows, &self.encoded), reply::parts(plan), reply);
    }
}
