//! Estimates a data core's load and active clients, for wakeup batching.
//!
//! A busy core can sleep until half of its recently active clients have sent a request, and serve them with one wakeup
//! and one system call while the other half prepares. A lone client is never delayed. The timeout scales with the
//! square of the load, because a mostly idle core gains nothing from batching.
//!
//! Cores that exchange long batches do not wait: their turns are already full, and they would delay each other.

use std::time::Duration;

/// The measurement window.
const WINDOW_NS: u64 = 1_000_000;

/// How much longer a write takes with fsync. Scales both the load and the timeout.
const SYNC_FACTOR: u32 = 4;

/// The batch size is the number of active clients divided by this.
const SHARE: usize = 2;

/// The minimum batch size. Smaller batches were measured to cost more than they save.
const MIN_BATCH: usize = 4;

/// The maximum number of completions to wait for.
const MAX_BATCH: usize = 32;

/// The timeout is divided by this after recent lock requests or queries, because a core that waits for a shard stalls all its
/// clients.
const CORE_REQUEST_DIVISOR: u32 = 4;

/// Counts active sockets in the current and previous windows.
#[derive(Default)]
pub struct Activity {
    window: u64,
    senders: usize,
    before: usize,
    /// The window each socket was last seen in.
    seen: Vec<u64>,
    /// The last window with a request from another core.
    asked: u64,
    /// The last window in which batching is disabled because of a long batch of forwarded commands.
    skip_wait_until: u64,
    /// The window's start time, and the thread's CPU time at that point.
    began_ns: u64,
    worked_ns: u64,
    /// Smoothed CPU utilization, from 0 to 1.
    load: f32,
}

impl Activity {
    /// Advances to `now`. `worked` returns the thread's CPU time. Both are in nanoseconds.
    pub fn at(&mut self, now: u64, worked: impl FnOnce() -> u64) {
        let window = now / WINDOW_NS + 1;
        if window != self.window {
            self.before = if window == self.window + 1 { self.senders } else { 0 };
            self.senders = 0;
            self.window = window;
            let worked = worked();
            let share = (worked - self.worked_ns) as f32 / (now - self.began_ns).max(1) as f32;
            self.load = (self.load + share.min(1.0)) / 2.0;
            (self.began_ns, self.worked_ns) = (now, worked);
        }
    }

    /// Records input on a socket.
    pub fn saw(&mut self, slot: u32) {
        let slot = slot as usize;
        if self.seen.len() <= slot {
            self.seen.resize(slot + 1, 0);
        }
        if std::mem::replace(&mut self.seen[slot], self.window) != self.window {
            self.senders += 1;
        }
    }

    /// Records a request from another core.
    pub fn record_core_request(&mut self) {
        self.asked = self.window;
    }

    /// Records the arrival or completion of a long batch of forwarded commands.
    pub fn had_long_batch(&mut self) {
        self.skip_wait_until = self.window + 1;
    }

    /// Returns the number of completions to wait for and the timeout, which is `max_wait` at full load.
    pub fn gathers(&self, max_wait: Duration) -> Option<(usize, Duration)> {
        self.batch_limits((self.before.max(self.senders) / SHARE).min(MAX_BATCH), self.load, max_wait)
            .filter(|_| self.window > self.skip_wait_until)
    }

    /// Like `gathers`, for `clients` that should share an fsync.
    pub fn gathers_for_sync(&self, clients: usize, max_wait: Duration) -> Option<(usize, Duration)> {
        self.batch_limits(clients, (self.load * SYNC_FACTOR as f32).min(1.0), max_wait * SYNC_FACTOR)
    }

    fn batch_limits(&self, events: usize, load: f32, max_wait: Duration) -> Option<(usize, Duration)> {
        let has_core_request = self.window <= self.asked + 1;
        (events >= MIN_BATCH)
            .then(|| (events, max_wait.mul_f32(load * load) / if has_core_request { CORE_REQUEST_DIVISOR } else { 1 }))
            .filter(|(_, timeout)| *timeout >= Duration::from_micros(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_WAIT: Duration = Duration::from_micros(500);

    /// Simulates a core with CPU utilization `load`, whose `clients` each send one request per window.
    fn core(clients: u32, load: f32) -> Activity {
        let mut busy = Activity::default();
        for window in 0..20 {
            let now = window * WINDOW_NS;
            busy.at(now, || (now as f32 * load) as u64);
            (0..clients).for_each(|slot| busy.saw(slot));
        }
        busy
    }

    #[test]
    fn a_busy_core_waits_for_half_of_its_clients() {
        let (events, timeout) = core(20, 1.0).gathers(MAX_WAIT).unwrap();
        assert_eq!(events, 10);
        assert!(timeout > MAX_WAIT.mul_f32(0.9));
    }

    #[test]
    fn low_load_shortens_timeout() {
        let (_, timeout) = core(20, 0.5).gathers(MAX_WAIT).unwrap();
        assert!(timeout > MAX_WAIT / 5 && timeout < MAX_WAIT / 3, "{timeout:?}");
        let (_, timeout) = core(20, 0.1).gathers(MAX_WAIT).unwrap();
        assert!(timeout < MAX_WAIT / 50, "{timeout:?}");
    }

    #[test]
    fn few_clients_are_not_kept_waiting() {
        assert_eq!(core(7, 1.0).gathers(MAX_WAIT), None);
    }

    #[test]
    fn cross_core_requests_shorten_timeout() {
        let mut busy = core(20, 1.0);
        busy.record_core_request();
        assert!(busy.gathers(MAX_WAIT).unwrap().1 <= MAX_WAIT / CORE_REQUEST_DIVISOR);
    }

    #[test]
    fn long_batches_disable_waiting() {
        let mut busy = core(20, 1.0);
        busy.had_long_batch();
        for (window, waits) in [(20, false), (21, true)] {
            busy.at(window * WINDOW_NS, || window * WINDOW_NS);
            (0..20).for_each(|slot| busy.saw(slot));
            assert_eq!(busy.gathers(MAX_WAIT).is_some(), waits);
        }
    }

    #[test]
    fn idle_clients_are_not_counted() {
        let mut busy = core(20, 1.0);
        busy.at(100 * WINDOW_NS, || 20 * WINDOW_NS);
        assert_eq!(busy.gathers(MAX_WAIT), None);
    }
}
