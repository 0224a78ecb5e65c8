//! Estimates a data core's load and active clients, for wakeup batching.
//!
//! A busy core can sleep until half of its recently active clients have sent a request. It then serves them with one wakeup and
//! one system call, while the other clients prepare their next requests. A single client is never delayed. The timeout of the
//! sleep scales with the square of the load, because a mostly idle core gains nothing from batching.
//!
//! Cores that exchange long batches of forwarded commands do not wait for more requests. They already have enough work in each
//! turn, and waiting would make them delay each other.

use std::time::Duration;

/// The length of a *window*: the interval over which load and active clients are measured.
const WINDOW_NS: u64 = 1_000_000;

/// The assumed ratio of a write's duration with fsync to its duration without. When batching for an fsync, both the load and
/// the timeout are multiplied by this factor.
const SYNC_FACTOR: u32 = 4;

/// The batch size (the number of requests to wait for) is the number of active clients divided by this.
const BATCH_DIVISOR: usize = 2;

/// The minimum batch size. Smaller batches were measured to cost more than they save.
const MIN_BATCH: usize = 4;

/// The maximum batch size. It is counted in I/O completions, such as socket reads.
const MAX_BATCH: usize = 32;

/// The timeout is divided by this if another core recently sent a lock request or a query. Sleeping would delay that core's
/// next request, and a core that waits for a shard stalls all its clients.
const CORE_REQUEST_DIVISOR: u32 = 4;

/// Counts active sockets in the current and previous windows.
#[derive(Default)]
pub struct Activity {
    window: u64,
    /// The number of sockets that have had input in the current window.
    senders: usize,
    previous_senders: usize,
    /// The last window in which each socket had input, indexed by `Socket::slot` (not a hash slot).
    last_input_window: Vec<u64>,
    /// The last window with a request from another core.
    last_request_window: u64,
    /// The core does not wait for more requests until this window has ended. Set by `record_long_batch`.
    skip_wait_until: u64,
    /// The window's start time, and the thread's CPU time at that point.
    window_start_ns: u64,
    window_start_cpu_ns: u64,
    /// Smoothed CPU utilization, from 0 to 1.
    load: f32,
}

impl Activity {
    /// Advances to `now`. `cpu_time` returns the thread's CPU time. Both are in nanoseconds.
    pub fn advance_to(&mut self, now: u64, cpu_time: impl FnOnce() -> u64) {
        let window = now / WINDOW_NS + 1;
        if window != self.window {
            self.previous_senders = if window == self.window + 1 { self.senders } else { 0 };
            self.senders = 0;
            self.window = window;
            let cpu_time = cpu_time();
            let share = (cpu_time - self.window_start_cpu_ns) as f32 / (now - self.window_start_ns).max(1) as f32;
            self.load = (self.load + share.min(1.0)) / 2.0;
            (self.window_start_ns, self.window_start_cpu_ns) = (now, cpu_time);
        }
    }

    /// Records input on a socket.
    pub fn record_input(&mut self, slot: u32) {
        let slot = slot as usize;
        if self.last_input_window.len() <= slot {
            self.last_input_window.resize(slot + 1, 0);
        }
        if std::mem::replace(&mut self.last_input_window[slot], self.window) != self.window {
            self.senders += 1;
        }
    }

    /// Records a request from another core.
    pub fn record_core_request(&mut self) {
        self.last_request_window = self.window;
    }

    /// Records the arrival or completion of a long batch of forwarded commands.
    pub fn record_long_batch(&mut self) {
        self.skip_wait_until = self.window + 1;
    }

    /// Returns the number of completions to wait for and the timeout, or `None` if the core should not wait for a batch. The
    /// timeout reaches `max_wait` at full load.
    pub fn gather_limits(&self, max_wait: Duration) -> Option<(usize, Duration)> {
        self.batch_limits((self.previous_senders.max(self.senders) / BATCH_DIVISOR).min(MAX_BATCH), self.load, max_wait)
            .filter(|_| self.window > self.skip_wait_until)
    }

    /// Like `gather_limits`, but for a batch in which `clients` more clients are expected to share one fsync.
    pub fn gather_limits_for_sync(&self, clients: usize, max_wait: Duration) -> Option<(usize, Duration)> {
        self.batch_limits(clients, (self.load * SYNC_FACTOR as f32).min(1.0), max_wait * SYNC_FACTOR)
    }

    fn batch_limits(&self, events: usize, load: f32, max_wait: Duration) -> Option<(usize, Duration)> {
        let has_core_request = self.window <= self.last_request_window + 1;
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
        let mut activity = Activity::default();
        for window in 0..20 {
            let now = window * WINDOW_NS;
            activity.advance_to(now, || (now as f32 * load) as u64);
            (0..clients).for_each(|slot| activity.record_input(slot));
        }
        activity
    }

    #[test]
    fn a_busy_core_waits_for_half_of_its_clients() {
        let (events, timeout) = core(20, 1.0).gather_limits(MAX_WAIT).unwrap();
        assert_eq!(events, 10);
        assert!(timeout > MAX_WAIT.mul_f32(0.9));
    }

    #[test]
    fn low_load_shortens_timeout() {
        let (_, timeout) = core(20, 0.5).gather_limits(MAX_WAIT).unwrap();
        assert!(timeout > MAX_WAIT / 5 && timeout < MAX_WAIT / 3, "{timeout:?}");
        let (_, timeout) = core(20, 0.1).gather_limits(MAX_WAIT).unwrap();
        assert!(timeout < MAX_WAIT / 50, "{timeout:?}");
    }

    #[test]
    fn few_clients_are_not_kept_waiting() {
        assert_eq!(core(7, 1.0).gather_limits(MAX_WAIT), None);
    }

    #[test]
    fn cross_core_requests_shorten_timeout() {
        let mut activity = core(20, 1.0);
        activity.record_core_request();
        assert!(activity.gather_limits(MAX_WAIT).unwrap().1 <= MAX_WAIT / CORE_REQUEST_DIVISOR);
    }

    #[test]
    fn long_batches_disable_waiting() {
        let mut activity = core(20, 1.0);
        activity.record_long_batch();
        for (window, waits) in [(20, false), (21, true)] {
            activity.advance_to(window * WINDOW_NS, || window * WINDOW_NS);
            (0..20).for_each(|slot| activity.record_input(slot));
            assert_eq!(activity.gather_limits(MAX_WAIT).is_some(), waits);
        }
    }

    #[test]
    fn idle_clients_are_not_counted() {
        let mut activity = core(20, 1.0);
        activity.advance_to(100 * WINDOW_NS, || 20 * WINDOW_NS);
        assert_eq!(activity.gather_limits(MAX_WAIT), None);
    }
}
