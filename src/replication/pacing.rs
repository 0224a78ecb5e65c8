//! Batches reads of a fast replication stream.
//!
//! A primary sends once per commit, and waking the replica's threads for each send costs more than executing its commands. So a
//! replica that is caught up with a fast stream waits briefly before the next read. The data stays in the socket meanwhile, and a
//! promotion drains it.

const PERIOD_MS: u64 = 100;

/// Commands per period from which a stream is fast.
const FAST: usize = 1000;

/// How long a request for an acknowledgement (WAIT, WAITAOF, `ack-policy`) disables batching.
const AFTER_GETACK_MS: u64 = 10_000;

/// Measures the stream's command rate. Times are in milliseconds.
#[derive(Default)]
pub struct Pacing {
    period_end: u64,
    commands: usize,
    fast_until: u64,
    urgent_until: u64,
}

impl Pacing {
    /// Records a frame with so many `commands`. Returns whether the next read should wait.
    pub fn record(&mut self, commands: usize, wants_ack: bool, now: u64) -> bool {
        if now >= self.period_end {
            (self.period_end, self.commands) = (now + PERIOD_MS, 0);
        }
        self.commands += commands;
        if self.commands >= FAST {
            self.fast_until = self.period_end + PERIOD_MS;
        }
        if wants_ack {
            self.urgent_until = now + AFTER_GETACK_MS;
        }
        (self.urgent_until..self.fast_until).contains(&now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fast_stream_without_getack_is_batched() {
        let mut pacing = Pacing::default();
        let mut batches = |now, count, wants_ack| pacing.record(count, wants_ack, now);
        assert!(!batches(0, FAST - 1, false) && !batches(100, FAST - 1, false));
        assert!(batches(100, 1, false) && batches(200, 1, false) && !batches(300, 1, false));
        assert!(!batches(400, FAST, true) && !batches(10_300, FAST, false) && batches(10_400, FAST, false));
    }
}
