//! Batches reads of a fast replication stream.
//!
//! A primary sends once per commit, and waking the bus core and the data cores for each send costs more than executing its
//! commands. So a replica that is caught up with a fast stream waits briefly before the next read. The data stays in the
//! socket meanwhile, and a promotion drains it.

use crate::base::simulation::Threshold;
use crate::replication::stream_splitter::Window;
use crate::replication::{Action, Replication};

const PERIOD_MS: u64 = 100;

/// Commands per period from which a stream is fast.
const FAST: usize = 1000;

/// How long a request for an acknowledgement (WAIT, WAITAOF, `ack-policy`) disables batching.
const AFTER_GETACK_MS: u64 = 10_000;

/// Measures the stream's command rate. Times are in milliseconds.
#[derive(Default)]
pub(super) struct Pacing {
    period_end: u64,
    commands: usize,
    fast_until: u64,
    urgent_until: u64,
}

impl Pacing {
    pub fn record(&mut self, window: &Window, now: u64) {
        if now >= self.period_end {
            (self.period_end, self.commands) = (now + PERIOD_MS, 0);
        }
        self.commands += window.commands.len();
        if self.commands >= FAST {
            self.fast_until = self.period_end + PERIOD_MS;
        }
        if window.wants_ack {
            self.urgent_until = now + AFTER_GETACK_MS;
        }
    }

    fn batches(&self, now: u64) -> bool {
        (self.urgent_until..self.fast_until).contains(&now)
    }
}

impl Replication {
    /// Delays the next read, unless this one of `count` bytes was large, or something waits for the windows in flight.
    pub(super) fn pace_reads(&mut self, count: usize) {
        let Some(upstream) = self.upstream().filter(|upstream| upstream.pacing.batches(self.now)) else { return };
        let is_caught_up = upstream.next.is_none() && upstream.splitter.is_exhausted();
        let delay = self.options.read_delay;
        if let Some(link) =
            upstream.link.filter(|_| is_caught_up && count < Threshold::StreamRead.get() / 2 && !delay.is_zero())
        {
            self.actions.push(Action::DelayRead(link, delay));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Db;
    use crate::replication::stream_splitter::{Command, Target};

    #[test]
    fn only_a_fast_stream_without_getack_is_batched() {
        let mut pacing = Pacing::default();
        let mut batches = |now, count, wants_ack| {
            let commands = vec![Command { target: Target::All, db: Db(0), args: 1, follows: false }; count];
            pacing.record(&Window { commands, wants_ack, ..Window::default() }, now);
            pacing.batches(now)
        };
        assert!(!batches(0, FAST - 1, false) && !batches(100, FAST - 1, false));
        assert!(batches(100, 1, false) && batches(200, 1, false) && !batches(300, 1, false));
        assert!(!batches(400, FAST, true) && !batches(10_300, FAST, false) && batches(10_400, FAST, false));
    }
}
