//! The system clocks. The event loops read them and pass the time to the data and control planes.

use rustix::time::{ClockId, clock_gettime};
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

/// Reads a clock, in a third of the instructions that `Instant::elapsed` takes.
#[inline]
fn read_ns(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Returns monotonic nanoseconds since the first call.
pub fn monotonic_ns() -> u64 {
    static START: OnceLock<u64> = OnceLock::new();
    let start = *START.get_or_init(|| read_ns(ClockId::Monotonic));
    read_ns(ClockId::Monotonic).saturating_sub(start)
}

/// Returns this thread's CPU time in nanoseconds. Makes a system call.
pub fn thread_cpu_ns() -> u64 {
    read_ns(ClockId::ThreadCPUTime)
}

/// A thread's context switches.
#[derive(Clone, Copy)]
pub(crate) struct Switches {
    pub sleeps: u64,
    pub preemptions: u64,
}

/// Returns this thread's context switches. Makes a system call.
#[allow(unsafe_code, reason = "rustix has no getrusage")]
pub(crate) fn thread_switches() -> Switches {
    // SAFETY: `rusage` holds only integers, so zero is valid, and the call writes nothing but that struct.
    unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        Switches { sleeps: usage.ru_nvcsw as u64, preemptions: usage.ru_nivcsw as u64 }
    }
}

/// Unix time in microseconds.
pub fn unix_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}
