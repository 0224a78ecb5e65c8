//! *Tickets* are requests to be notified when the AOF is fsynced. WAITAOF and a replica's acknowledgements use them. If the AOF
//! is not yet fsynced, a ticket gets two answers: "not yet" immediately, and a confirmation after the fsync.

use std::collections::BTreeMap;

/// The number of unconfirmed requests for each ticket. A client or replica reuses its ticket, even if it gave up on the previous
/// request. The fsync for that request does not cover the writes made since.
#[derive(Default)]
pub(super) struct Unconfirmed(BTreeMap<u64, usize>);

impl Unconfirmed {
    pub fn add(&mut self, ticket: u64) {
        *self.0.entry(ticket).or_default() += 1;
    }

    /// Records one confirmation. Returns whether all requests with this ticket are confirmed now.
    pub fn confirm(&mut self, ticket: u64) -> bool {
        let remaining = self.0.remove(&ticket).map_or(0, |count| count - 1);
        if remaining > 0 {
            self.0.insert(ticket, remaining);
        }
        remaining == 0
    }
}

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
