//! The flight recorder: a day of load, memory, lag and latency, and the *stalls* with their causes.
//!
//! Each data core measures with a private [`Probe`], and hands the results over on its tick, unless the history is locked. Other
//! threads add *evidence*, such as a slow fsync, which is not a stall by itself but may explain one. Times are monotonic.

mod cause;
mod histogram;
mod probe;
mod samples;
mod stalls;
#[cfg(test)]
mod tests;

pub use cause::Cause;
pub use probe::{Probe, Wait};
pub use samples::Sample;
pub use stalls::Stall;

use coreslot_base::lock::lock;
use samples::Samples;
use stalls::Stalls;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak};

/// How long everything is kept.
pub const KEPT_SECONDS: u64 = 24 * 3600;
/// A second in nanoseconds.
pub const SECOND: u64 = 1_000_000_000;
/// The shortest stall, unless `latency-monitor-threshold` is set.
const DEFAULT_THRESHOLD_NS: u64 = 20_000_000;

const _: () = assert!(Samples::MAX_BYTES + Stalls::MAX_BYTES < 6 << 20);

/// A handle to a node's history.
#[derive(Clone, Default)]
pub struct Recorder(Arc<Mutex<History>>);

/// A handle that does not keep the history from being [abandoned](Recorder::is_abandoned).
#[doc(hidden)]
pub struct WeakRecorder(Weak<Mutex<History>>);

impl WeakRecorder {
    /// Returns a handle, unless all others have been dropped.
    pub fn upgrade(&self) -> Option<Recorder> {
        self.0.upgrade().map(Recorder)
    }
}

#[derive(Default)]
struct History {
    samples: Samples,
    stalls: Stalls,
    threshold_ns: u64,
}

impl Recorder {
    /// Returns whether all other handles have been dropped.
    pub fn is_abandoned(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }

    /// Returns a weak handle.
    #[doc(hidden)]
    pub fn downgrade(&self) -> WeakRecorder {
        WeakRecorder(Arc::downgrade(&self.0))
    }

    /// Records that `cause` applied during `span`, whether or not it delayed anything.
    pub fn add_evidence(&self, cause: Cause, span: Range<u64>) {
        lock(&self.0).stalls.add_evidence(cause, span);
    }

    /// Records a pause of the process, which idle cores with a low `hz` may have slept through.
    pub fn add_pause(&self, now_ns: u64, length: u64) {
        let mut history = lock(&self.0);
        if length >= history.threshold_ns {
            history.stalls.add(Stall::new(Cause::Paused, now_ns, length));
        }
    }

    /// Records that the cgroup was throttled during `span`, for `total_ns` summed over its CPUs.
    pub fn add_throttling(&self, span: Range<u64>, total_ns: u64) {
        let (mut history, length) = (lock(&self.0), span.end - span.start);
        // A core that is throttled inside a system call cannot tell that from sleeping.
        let each_ns = (total_ns / history.samples.cores().max(1) as u64).min(length);
        if each_ns >= history.threshold_ns.max(1) {
            history.stalls.add(Stall::new(Cause::Throttling, span.end, each_ns));
        }
        if total_ns >= length / 10 {
            history.stalls.add_evidence(Cause::Throttling, span);
        }
    }

    /// Reports the replication lag. Does nothing if the history is locked.
    pub fn note_lag(&self, bytes: u64) {
        self.0.try_lock().into_iter().for_each(|mut history| history.samples.note_lag(bytes));
    }

    /// Completes a sample. Must be called at most once per second.
    pub fn sample(&self, now_ns: u64, rss: u64) {
        let mut history = lock(&self.0);
        history.samples.complete(now_ns, rss);
        history.stalls.age(now_ns);
    }

    /// Returns the samples in `span`, merged into one for each `step` seconds.
    pub fn samples(&self, span: &Range<u64>, step: u32) -> Vec<Sample> {
        lock(&self.0).samples.read(span, step)
    }

    /// Returns the number of stalls in `span`, and up to `limit` entries, newest first: the newest and the longest, half each.
    pub fn stalls(&self, span: &Range<u64>, limit: usize) -> (u64, Vec<Stall>) {
        lock(&self.0).stalls.read(span, limit)
    }

    /// Returns the number and the nanoseconds of the settled stalls since startup, for the name of each cause.
    #[doc(hidden)]
    pub fn stall_totals(&self) -> std::collections::BTreeMap<&'static str, [u64; 2]> {
        lock(&self.0).stalls.totals()
    }

    /// Returns the part of LATENCY DOCTOR that lists the stalls.
    pub(crate) fn describe(&self, now_ns: u64, unix_ms: u64) -> String {
        let (total, stalls) = self.stalls(&(0..u64::MAX), 40);
        if total == 0 {
            return String::new();
        }
        let mut text = format!("Stalls in the last 24 hours: {total}. The newest and longest are:\n\n");
        for stall in &stalls {
            let seconds = unix_ms.saturating_sub(now_ns.saturating_sub(stall.span.start) / 1_000_000) / 1000;
            let (hour, minute, second) = (seconds / 3600 % 24, seconds / 60 % 60, seconds % 60);
            let line = format!("{} ms {} {}", stall.length() / 1_000_000, stall.cause.name(), stall.detail());
            text += &format!("{hour:02}:{minute:02}:{second:02} UTC {}\n", line.trim_end());
        }
        text += "\n";
        for (name, advice) in
            indexmap::IndexMap::<_, _>::from_iter(stalls.iter().map(|it| (it.cause.name(), it.cause.advice())))
        {
            text += &format!("- {name}: {advice}\n");
        }
        text + "\nThe latency monitor is separate:\n"
    }
}
