//! Counts the deletions of MIGRATE that a failover or a restart could still undo. While there are none, ASK need not wait.
//!
//! **Invariant:** a deletion counts as unconfirmed from before its store is unlocked, until a barrier that began after it was logged
//! has passed. The fault sweep's `move-keys` scenario checks this.

use coreslot_mesh::shared_stats::Counts;

const MADE: usize = 0;
const LOGGED: usize = 1;
const CONFIRMED: usize = 2;

/// Node-wide totals, which only grow.
#[derive(Clone)]
pub struct Deletions(Counts);

impl Default for Deletions {
    fn default() -> Deletions {
        Deletions(Counts::new(3))
    }
}

impl Deletions {
    pub(crate) fn add(&self) {
        self.0.add(MADE, 1);
    }

    /// Records that `count` deletions no longer belong to an unfinished script or transaction.
    pub(crate) fn add_logged(&self, count: u32) {
        self.0.add(LOGGED, count.into());
    }

    /// Records a promotion. The former primary's deletions may not have reached the other copies.
    pub fn inherit(&self) {
        self.add();
        self.add_logged(1);
    }

    /// Returns the total that a barrier will confirm if it begins now.
    pub fn logged(&self) -> u64 {
        self.0.get(LOGGED)
    }

    /// Records that a barrier has passed. Only the bus core may call this.
    pub fn confirm(&self, total: u64) {
        self.0.add(CONFIRMED, total.saturating_sub(self.0.get(CONFIRMED)) as i64);
    }

    /// Returns whether every deletion so far is confirmed.
    pub fn are_confirmed(&self) -> bool {
        self.0.get(CONFIRMED) == self.0.get(MADE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_barrier_confirms_only_what_was_logged_before_it() {
        let deletions = Deletions::default();
        deletions.add();
        deletions.inherit();
        let early = deletions.logged();
        deletions.add_logged(1);
        deletions.confirm(early);
        assert!(!deletions.are_confirmed());
        deletions.confirm(deletions.logged());
        deletions.confirm(early);
        assert!(deletions.are_confirmed());
    }
}
