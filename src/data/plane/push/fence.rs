//! Keeps a caching client from seeing a write before the invalidations of earlier writes on other cores.
//!
//! The cores execute a round at different times, so a reply from one can overtake an invalidation from another. After a round has written,
//! the replies to caching clients therefore wait for a *fence*: a query that each core answers behind the rounds that it has received.
//!
//! **Invariant:** a client gets an invalidation before any reply that shows a later write. If a pending reply may still have the old
//! value, it gets the invalidation again afterwards. `scripts/check/order` and `split/tests.rs` check this.

use crate::client::Client;
use crate::client::tracking::{Mode, Tracking};
use crate::message::push::FENCE_COUNTS;
use coreslot_mesh::shared_stats::Counts;
use coreslot_resp::Proto;

/// The indexes of the shared counters, on separate cache lines: the cores with tracking clients, and the batches of rounds that have
/// written while there were any.
const TRACKING_CORES: usize = 16;
const WRITES: usize = 32;

/// Returns whether a client gets replies and invalidations on one connection.
pub(crate) fn is_caching(client: &Client) -> bool {
    client.session.proto == Proto::Resp3
        && !client.session.ends.is_proxied
        && matches!(client.session.tracking.as_deref(), Some(Tracking { mode: Mode::Reads(_), redirect: None, .. }))
}

/// One core's fences. At most one is in flight.
pub(crate) struct Fences {
    shared: Counts,
    has_tracking: bool,
    /// The count of writes when the last completed fence was sent.
    covered: u64,
    /// The highest count that a reply waits for.
    wanted: u64,
    /// The count that the fence in flight covers, and its number of missing answers.
    in_flight: Option<(u64, usize)>,
}

impl Default for Fences {
    fn default() -> Fences {
        Fences::new(Counts::new(FENCE_COUNTS))
    }
}

impl Fences {
    pub fn new(shared: Counts) -> Fences {
        Fences { shared, has_tracking: false, covered: 0, wanted: 0, in_flight: None }
    }

    pub fn set_tracking(&mut self, has_tracking: bool) {
        if std::mem::replace(&mut self.has_tracking, has_tracking) != has_tracking {
            self.shared.add(TRACKING_CORES, if has_tracking { 1 } else { -1 });
        }
    }

    /// Records that this core is about to write as part of a round.
    #[inline]
    pub fn begin_write(&self) {
        if self.shared.get(TRACKING_CORES) > 0 {
            self.shared.add(WRITES, 1);
        }
    }

    /// Returns the count that the replies so far must wait for, if any.
    pub fn needed(&self) -> Option<u64> {
        Some(self.shared.get(WRITES)).filter(|writes| *writes > self.covered)
    }

    pub fn covered(&self) -> u64 {
        self.covered
    }

    pub fn want(&mut self, writes: u64) {
        self.wanted = writes;
    }

    /// Returns whether the caller must now query this many cores.
    pub fn start(&mut self, cores: usize) -> bool {
        let is_due = self.in_flight.is_none() && self.wanted > self.covered;
        if is_due {
            self.in_flight = Some((self.wanted, cores));
        }
        is_due
    }

    pub fn answered(&mut self) {
        let (writes, missing) = self.in_flight.take().expect("only a fence in flight is answered");
        if missing > 1 { self.in_flight = Some((writes, missing - 1)) } else { self.covered = writes }
    }
}
