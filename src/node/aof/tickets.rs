//! Requests to be notified when the AOF is fsynced, for WAITAOF and for a replica's acknowledgements.

/// The pending requests, by ticket number.
#[derive(Default)]
pub struct Tickets {
    /// New tickets that have had no answer yet.
    pub asked: Vec<u64>,
    /// Tickets that were answered "not yet" and await an fsync.
    pub waiting: Vec<u64>,
    /// Whether the disk may have lost AOF data. If so, an fsync proves nothing until the next rewrite.
    pub damaged: bool,
}

impl Tickets {
    /// Returns whether no tickets are pending.
    pub fn is_empty(&self) -> bool {
        self.asked.is_empty() && self.waiting.is_empty()
    }

    /// Returns the tickets to answer, with the answer: true for all of them if `is_synced`, otherwise false for the new ones.
    pub fn take(&mut self, is_synced: bool) -> Vec<(Vec<u64>, bool)> {
        let asked = std::mem::take(&mut self.asked);
        if is_synced {
            let mut all = std::mem::take(&mut self.waiting);
            all.extend(asked);
            return vec![(all, true)];
        }
        self.waiting.extend(&asked);
        if asked.is_empty() { Vec::new() } else { vec![(asked, false)] }
    }
}
