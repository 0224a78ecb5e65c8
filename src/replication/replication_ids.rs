//! Replication IDs identify the stream's history. A replica with a matching ID and offset can resynchronize partially.

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::Rng;

/// The placeholder for an unset ID.
const NONE: &str = "0000000000000000000000000000000000000000";

/// The most failovers that a replica remembers having fallen behind.
const MAX_UNFINISHED: usize = 8;

/// The current and previous replication IDs.
#[derive(Clone, Debug)]
pub struct ReplicationIds {
    /// The current ID (`master_replid`). A replica uses its primary's ID.
    pub id: String,
    /// The previous ID (`master_replid2`), valid up to `second_offset`.
    pub former: String,
    /// The 1-based offset of the first byte that is not part of the previous history, or -1 if there is no previous ID.
    pub second_offset: i64,
    /// The earlier histories that this replica was still in when it adopted a new ID, oldest first, and the offset at which each
    /// ends.
    unfinished: Vec<(String, u64)>,
    /// How new IDs end.
    label: String,
    random: Xoshiro256PlusPlus,
}

impl ReplicationIds {
    /// Creates a history with a random ID.
    pub fn new(random: Xoshiro256PlusPlus) -> ReplicationIds {
        let mut history = ReplicationIds {
            id: String::new(),
            former: NONE.to_owned(),
            second_offset: -1,
            unfinished: Vec::new(),
            label: String::new(),
            random,
        };
        history.renew();
        history
    }

    /// Returns 40 random hex digits.
    pub fn random_name(&mut self) -> String {
        (0..5).map(|_| format!("{:08x}", self.random.next_u64() as u32)).collect()
    }

    /// Returns the ID for a history that this node begins.
    pub(crate) fn new_id(&mut self) -> String {
        let mut id = self.random_name();
        id.replace_range(id.len() - self.label.len().., &self.label);
        id
    }

    pub(crate) fn set_label(&mut self, label: String) {
        self.label = label;
    }

    /// Starts an unrelated history: generates a new ID and clears the previous one.
    pub fn renew(&mut self) {
        self.id = self.new_id();
        self.forget_former();
    }

    /// Clears the previous ID.
    pub fn forget_former(&mut self) {
        self.former = NONE.to_owned();
        self.second_offset = -1;
        self.unfinished.clear();
    }

    /// Switches to `id` after offset `end`. The current ID becomes the previous one.
    pub fn fork(&mut self, id: String, end: u64) {
        self.adopt(id, end, end);
    }

    /// Like `fork` at `offset`, for a history whose own writes only follow offset `start`.
    pub(crate) fn adopt(&mut self, id: String, offset: u64, start: u64) {
        self.former = std::mem::replace(&mut self.id, id);
        self.second_offset = offset as i64 + 1;
        self.unfinished.push((self.former.clone(), start));
        self.unfinished.iter_mut().for_each(|(_, end)| *end = start.min(*end));
        self.unfinished.retain(|(_, end)| *end > offset);
        self.unfinished.truncate(MAX_UNFINISHED);
    }

    /// Returns the latest history whose start a copy at `offset` has reached.
    ///
    /// **Invariant:** a copy ranks by a history only if it has all that the history inherited. It would otherwise win an election
    /// against a copy of the previous history that has more. The fault sweep stops a new primary just after its +CONTINUE.
    pub(crate) fn reached_at(&self, offset: u64) -> &str {
        self.history_at(offset).0
    }

    /// Like `reached_at`, with the offset at which that history ends.
    pub(crate) fn history_at(&self, offset: u64) -> (&str, u64) {
        self.unfinished.iter().find(|(_, end)| offset < *end).map_or((&self.id, u64::MAX), |(id, end)| (id, *end))
    }

    /// Returns the offset at which the current history starts, if a replica that resumes at `next` has not reached it.
    pub(crate) fn start_after(&self, next: i64) -> Option<i64> {
        (next < self.second_offset).then(|| self.second_offset - 1)
    }

    /// Records that the current history continues history `id`, which ended at offset `end`.
    pub fn follow_on(&mut self, id: String, end: u64) {
        self.former = id;
        self.second_offset = end as i64 + 1;
    }

    /// Returns whether a replica of history `id` can resume at the 1-based offset `next`. Does not check the backlog.
    pub fn covers(&self, id: &[u8], next: i64) -> bool {
        id.eq_ignore_ascii_case(self.id.as_bytes())
            || id.eq_ignore_ascii_case(self.former.as_bytes()) && next <= self.second_offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_xoshiro::rand_core::SeedableRng;

    #[test]
    fn a_history_is_reached_at_its_start() {
        let mut history = ReplicationIds::new(Xoshiro256PlusPlus::seed_from_u64(1));
        history.id = "a".into();
        history.adopt("b".into(), 10, 50);
        history.adopt("c".into(), 20, 70);
        assert_eq!([49, 50, 69, 70].map(|offset| history.reached_at(offset)), ["a", "b", "b", "c"]);
        history.adopt("d".into(), 20, 30);
        assert_eq!([29, 30].map(|offset| history.reached_at(offset)), ["a", "d"]);
        history.fork("e".into(), 20);
        assert_eq!(history.reached_at(20), "e");
        assert_eq!([20, 21].map(|next| history.start_after(next)), [Some(20), None]);
    }

    #[test]
    fn previous_id_is_valid_up_to_fork() {
        let mut history = ReplicationIds::new(Xoshiro256PlusPlus::seed_from_u64(1));
        let old = history.id.clone();
        assert!(history.covers(old.as_bytes(), 5) && !history.covers(NONE.as_bytes(), 1));
        let name = history.random_name();
        history.fork(name, 100);
        assert!(history.covers(old.as_bytes(), 101) && !history.covers(old.as_bytes(), 102));
        assert!(history.covers(history.id.as_bytes(), 5000));
        history.forget_former();
        assert!(!history.covers(old.as_bytes(), 50));
    }
}
