//! Bounds the work of a step. Work is counted in estimated nanoseconds instead of timed, so that a simulation can be repeated.

use coreslot_base::limits::SEARCH_STEP;
use coreslot_base::simulation::Threshold;

/// A lookup or change in a tree or in the store, which misses the cache a few times.
pub(crate) const LOOKUP: usize = 300;
/// Reading a record or a posting list, which misses the cache once.
pub(crate) const VISIT: usize = 40;

/// The work that a step may still do. A step checks it only after it has made progress.
pub(crate) struct Budget(usize);

impl Budget {
    pub fn step() -> Budget {
        Budget(Threshold::ExpirePerTurn.scale(SEARCH_STEP))
    }

    pub fn unlimited() -> Budget {
        Budget(usize::MAX)
    }

    #[inline]
    pub fn spend(&mut self, work: usize) {
        self.0 = self.0.saturating_sub(work);
    }

    #[inline]
    pub fn is_spent(&self) -> bool {
        self.0 == 0
    }
}
