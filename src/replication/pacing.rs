//! Batches reads of a fast replication stream.
//!
//! A primary sends once per commit, and waking the replica's threads for each send costs more than executing the commands in it.
//! So a replica that is caught up with a fast stream waits briefly before the next read. The data stays in the socket meanwhile,
//! and is not lost on a promotion, which drains the socket first.
//!
//! Unless `batch-wait-us` is set, only a *standby* delays its socket reads. A replica is a standby if no client reads from it or
//! waits for its acknowledgements, and it has no replicas of its own.

use std::time::Duration;

/// The delay between the reads of a standby.
pub const STANDBY_DELAY: Duration = Duration::from_millis(1);

/// How long after its last use a replica becomes a standby again.
const STANDBY_AFTER_MS: u64 = 3_600_000;

const PERIOD_MS: u64 = 100;

/// A stream is considered fast if it carries at least this many commands per `PERIOD_MS`.
const FAST_RATE: usize = 100;

/// How long a request for an acknowledgement (WAIT, WAITAOF, `ack-policy`) disables batching.
const AFTER_GETACK_MS: u64 = 10_000;

/// Tracks whether a replica is a standby.
#[derive(Default)]
pub(super) struct Standby {
    in_use_until: Option<u64>,
}

impl Standby {
    pub fn is_on(&self) -> bool {
        self.in_use_until.is_none()
    }

    /// Records whether the replica is in use now. Returns whether [`is_on`](Self::is_on) has changed.
    pub fn update(&mut self, is_used: bool, now: u64) -> bool {
        let was_on = self.is_on();
        self.in_use_until =
            if is_used { Some(now + STANDBY_AFTER_MS) } else { self.in_use_until.filter(|until| now < *until) };
        self.is_on() != was_on
    }
}

/// Measures the stream's command rate. Times are in milliseconds.
#[derive(Default)]
pub struct Pacing {
    period_end: u64,
    commands: usize,
    fast_until: u64,
    urgent_until: u64,
}

impl Pacing {
    /// Records a frame's command count. Returns whether to delay the next read.
    pub fn record(&mut self, commands: usize, wants_ack: bool, now: u64) -> bool {
        if now >= self.period_end {
            (self.period_end, self.commands) = (now + PERIOD_MS, 0);
        }
        self.commands += commands;
        if self.commands >= FAST_RATE {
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
    fn a_replica_is_a_standby_again_long_after_its_last_use() {
        let mut standby = Standby::default();
        assert!(standby.update(true, 0) && !standby.update(true, 1));
        assert!(!standby.update(false, STANDBY_AFTER_MS) && !standby.is_on());
        assert!(standby.update(false, STANDBY_AFTER_MS + 1) && standby.is_on());
    }

    #[test]
    fn only_a_fast_stream_without_getack_is_batched() {
        let mut pacing = Pacing::default();
        let mut batches = |now, count, wants_ack| pacing.record(count, wants_ack, now);
        assert!(!batches(0, FAST_RATE - 1, false) && !batches(100, FAST_RATE - 1, false));
        assert!(batches(100, 1, false) && batches(200, 1, false) && !batches(300, 1, false));
        assert!(
            !batches(400, FAST_RATE, true) && !batches(10_300, FAST_RATE, false) && batches(10_400, FAST_RATE, false)
        );
    }
}
