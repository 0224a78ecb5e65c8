//! Decides whether a data core polls, spins, *gathers* (waits for several requests, to serve them as a batch) or sleeps between
//! turns. This module reads no clock and makes no system call.
//!
//! In order of precedence, a core with nothing left to do:
//! 1. stays awake while it expects the next step of a slot migration, and for `busy-poll-us` after its last event;
//! 2. with `batch-wait-us`, gathers requests if many clients keep it busy ([`Activity`]), or if they are about to share an fsync;
//! 3. spins for `hop-spin-us` if another core is likely to answer in less time than a sleep and wakeup would take;
//! 4. sleeps until the next timer.

use super::activity::Activity;
use coreslot_contract::settings::Settings;
use coreslot_ring::Wait;
use std::time::Duration;

/// A yield that takes longer than this is *slow*: it indicates that the core shares its CPU with a busy thread.
const SLOW_YIELD_NS: u64 = 500_000;
/// How long a core sleeps instead of yielding after a slow yield. New work can wake a sleeping thread at once, whereas a thread
/// that has yielded must wait until the scheduler runs it again.
const YIELD_BACKOFF_NS: u64 = 50_000_000;

/// The maximum number of spins to skip after an unsuccessful one.
const MAX_SKIPPED_SPINS: u32 = 64;

/// For how long a core yields to a thread whose queue is full, before it assumes that the thread is descheduled.
const FULL_QUEUE_YIELD_NS: u64 = 200_000;
/// The maximum sleep between attempts to send to a full queue.
const FULL_QUEUE_SLEEP_NS: u64 = 2_000_000;

/// What a core is waiting for.
#[derive(Default)]
pub(super) struct Outstanding {
    /// A short batch of forwarded commands is running on another core.
    pub short_hop: bool,
    /// This core is waiting for the answer to a query (a request between cores), or its shard is locked.
    pub query_or_lock: bool,
    /// Replies are withheld, so their clients send nothing.
    pub replies: bool,
    /// The core has postponed its *confirmation requests*, so that more clients can share one fsync. Such a request asks for the
    /// fsync or the replica acknowledgements that a reply needs under its `ack-policy`.
    pub postponed: bool,
    /// Set while clients are sharing fsyncs. Holds the number of additional clients expected to share the next one, and the
    /// duration of an fsync (`None` if unknown).
    pub sync: Option<(usize, Option<Duration>)>,
}

/// The recent history from which a core decides how to wait. Times are monotonic nanoseconds.
#[derive(Default)]
pub(super) struct WaitPolicy {
    pub activity: Activity,
    last_event: u64,
    no_yield_until: u64,
    /// The number of spins still to skip. `spin_backoff` is the number to skip after the next unsuccessful spin.
    skipped_spins: u32,
    spin_backoff: u32,
    /// When messages started waiting for a full mesh queue.
    full_since: Option<u64>,
}

impl WaitPolicy {
    pub fn record_event(&mut self, now: u64) {
        self.last_event = now;
    }

    pub fn record_yield(&mut self, start: u64, end: u64) {
        if end.saturating_sub(start) > SLOW_YIELD_NS {
            self.no_yield_until = end + YIELD_BACKOFF_NS;
        }
    }

    /// Returns whether to spin this time. Spinning is useless while the other core is asleep or descheduled, so consecutive
    /// failures cause a growing number of spins to be skipped.
    pub fn tries_spin(&mut self) -> bool {
        let tries = self.skipped_spins == 0;
        self.skipped_spins = self.skipped_spins.saturating_sub(1);
        tries
    }

    pub fn record_spin(&mut self, has_succeeded: bool) {
        (self.skipped_spins, self.spin_backoff) = match has_succeeded {
            true => (0, 0),
            false => (self.spin_backoff, (self.spin_backoff * 2 + 1).min(MAX_SKIPPED_SPINS)),
        };
    }

    /// Records whether a mesh queue is full. If so, returns how long to sleep before the next attempt; zero means to yield.
    pub fn retry_delay(&mut self, is_full: bool, now: u64) -> Option<Duration> {
        self.full_since = is_full.then(|| self.full_since.unwrap_or(now));
        let waited = now.saturating_sub(self.full_since? + FULL_QUEUE_YIELD_NS);
        Some(Duration::from_nanos((waited / 2).min(FULL_QUEUE_SLEEP_NS)))
    }

    /// Returns whether to poll and yield instead of sleeping. The plane has asked to stay awake up to the time `until`.
    #[inline]
    pub fn stays_awake(&self, until: u64, now: u64) -> bool {
        (self.no_yield_until..until).contains(&now)
    }

    /// Returns whether to delay confirmation requests further, so that `missing` more clients can share their fsync.
    pub fn postpones(&self, missing: usize, waited: Duration, settings: &Settings) -> bool {
        self.activity
            .gather_limits_for_sync(missing, batch_wait(settings))
            .is_some_and(|(_, timeout)| waited < timeout / 2)
    }

    /// Returns the time to spin on the mesh in nanoseconds, and how to wait afterwards. `timer` is the time until the next
    /// timer expires.
    #[inline]
    pub fn decide(&self, outstanding: &Outstanding, settings: &Settings, now: u64, timer: Duration) -> (u64, Wait) {
        let gather = match outstanding.sync {
            _ if outstanding.query_or_lock => None,
            // Wait at most half the duration of an fsync, because a fast disk can sync the writes of some clients while the
            // core serves the others.
            Some((clients, sync)) => self
                .activity
                .gather_limits_for_sync(clients, batch_wait(settings))
                .map(|(events, timeout)| (events, sync.map_or(timeout, |sync| timeout.min(sync / 2))))
                .filter(|(_, timeout)| timeout.as_micros() > 0),
            None => self.activity.gather_limits(batch_wait(settings)).filter(|_| !outstanding.replies),
        };
        let wait = match gather {
            _ if now.saturating_sub(self.last_event) < u64::from(settings.busy_poll_us) * 1000 => Wait::Poll,
            Some((events, timeout)) if outstanding.postponed => {
                Wait::Gather { events, patience: timeout, time: timeout }
            }
            Some((events, timeout)) => Wait::Gather { events, patience: timeout, time: timer.max(timeout) },
            None if outstanding.postponed => Wait::Poll,
            None => Wait::AtMost(timer),
        };
        let spins = gather.is_none() && (outstanding.short_hop || outstanding.query_or_lock);
        (if spins { u64::from(settings.hop_spin_us) * 1000 } else { 0 }, wait)
    }
}

fn batch_wait(settings: &Settings) -> Duration {
    Duration::from_micros(settings.batch_wait_us.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn an_idle_core_spins_only_for_other_cores_and_never_sleeps_on_postponed_requests() {
        let settings = Settings { hop_spin_us: 5, busy_poll_us: 1, ..Settings::default() };
        let decide = |outstanding, now| WaitPolicy::default().decide(&outstanding, &settings, now, Duration::MAX);
        assert_matches!(decide(Outstanding::default(), 999), (0, Wait::Poll));
        assert_matches!(decide(Outstanding::default(), 1000), (0, Wait::AtMost(_)));
        assert_matches!(decide(Outstanding { short_hop: true, ..Default::default() }, 1000), (5000, Wait::AtMost(_)));
        assert_matches!(decide(Outstanding { postponed: true, ..Default::default() }, 1000), (0, Wait::Poll));
    }

    #[test]
    fn spinning_backs_off_until_it_succeeds() {
        let mut policy = WaitPolicy::default();
        let mut spins = |succeeds| {
            (0..1000).filter(|_| policy.tries_spin().then(|| policy.record_spin(succeeds)).is_some()).count()
        };
        assert!((10..30).contains(&spins(false)));
        assert!(spins(true) > 900);
    }

    #[test]
    fn a_core_sleeps_while_a_queue_stays_full() {
        let mut policy = WaitPolicy::default();
        assert_eq!(policy.retry_delay(true, 0), Some(Duration::ZERO));
        assert_eq!(policy.retry_delay(true, 1 << 30), Some(Duration::from_nanos(FULL_QUEUE_SLEEP_NS)));
        assert_eq!(policy.retry_delay(false, 1 << 30), None);
        assert_eq!(policy.retry_delay(true, 1 << 30), Some(Duration::ZERO));
    }

    #[test]
    fn a_core_that_shares_its_cpu_with_a_busy_thread_stops_yielding() {
        let (mut policy, now) = (WaitPolicy::default(), 2 * SLOW_YIELD_NS);
        policy.record_yield(0, SLOW_YIELD_NS);
        assert!(policy.stays_awake(now + 1, now) && !policy.stays_awake(now, now));
        policy.record_yield(0, now);
        assert!(!policy.stays_awake(u64::MAX, now) && policy.stays_awake(u64::MAX, now + YIELD_BACKOFF_NS));
    }
}
