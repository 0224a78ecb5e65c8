//! *Tickets* are requests to be notified when the AOF is fsynced. WAITAOF and a replica's acknowledgements use them. If the AOF
//! is not yet fsynced, a ticket gets two answers: "not yet" immediately, and a confirmation after the fsync.

/// The pending requests, by ticket number.
#[derive(Default)]
pub struct Tickets {
    /// New tickets that have had no answer yet.
    pub requested: Vec<u64>,
    /// Tickets that were answered "not yet" and await an fsync.
    pub waiting: Vec<u64>,
    /// Whether the disk may have lost AOF data. If so, even a successful fsync confirms no ticket until the next rewrite.
    pub damaged: bool,
}

impl Tickets {
    /// Returns whether no tickets are pending.
    pub fn is_empty(&self) -> bool {
        self.requested.is_empty() && self.waiting.is_empty()
    }

    /// Returns the tickets to answer, paired with `is_synced`. If `is_synced`, removes and returns all tickets. Otherwise returns
    /// only the new tickets, and moves them to `waiting`.
    pub fn take(&mut self, is_synced: bool) -> Vec<(Vec<u64>, bool)> {
        let requested = std::mem::take(&mut self.requested);
        if is_synced {
            let mut all = std::mem::take(&mut self.waiting);
            all.extend(requested);
            return vec![(all, true)];
        }
        self.waiting.extend(&requested);
        if requested.is_empty() { Vec::new() } else { vec![(requested, false)] }
    }
}
