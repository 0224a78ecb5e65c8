//! The causes of stalls, and which of them explain others.

use crate::holds::Reason;
use crate::holds::board::{CAUSES, Source};

/// Why clients had to wait. Of two simultaneous causes, the one that is declared first is taken for the root cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// The cgroup had used up its CPU quota.
    Throttling,
    /// The recorder's own thread did not run either.
    Paused,
    /// A write or fsync of the AOF.
    Fsync,
    /// DEBUG SLEEP.
    Sleep,
    /// A core had work, but used almost no CPU time.
    OffCpu,
    /// A command that ran on one core.
    Command,
    /// The hold with this index in `CAUSES`.
    Hold(u8),
    /// A command that waited for other threads, perhaps only because they were stalled.
    SpreadCommand,
    /// A long turn of a core's event loop.
    Busy,
    /// A client waited.
    Queueing,
}

impl Cause {
    pub(super) fn all() -> impl Iterator<Item = Cause> {
        use Cause::{Busy, Command, Fsync, OffCpu, Paused, Queueing, Throttling};
        let holds = (0..CAUSES.len() as u8).map(Cause::Hold);
        [Throttling, Paused, Fsync, OffCpu, Command, Busy, Queueing].into_iter().chain(holds)
    }

    pub(crate) fn of(source: Source) -> Option<Cause> {
        CAUSES.iter().position(|cause| cause.source == source).map(|index| Cause::Hold(index as u8))
    }

    pub(super) fn source(self) -> Option<Source> {
        if let Cause::Hold(index) = self { Some(CAUSES[usize::from(index)].source) } else { None }
    }

    /// Returns whether `effect` can be a symptom of this cause, or the same stall as another core saw it.
    pub(super) fn can_explain(self, effect: Cause) -> bool {
        let is_wait = matches!(effect, Cause::OffCpu | Cause::SpreadCommand | Cause::Queueing);
        match (self, effect.source()) {
            _ if self >= effect => self == effect,
            (_, Some(Source::Hold(Reason::ClientPause | Reason::Failover))) => false,
            (Cause::Fsync, Some(source)) => {
                matches!(source, Source::Commit | Source::ShardLock | Source::Hold(Reason::LogFull))
            }
            (Cause::Fsync, None) => is_wait,
            (Cause::Throttling, None) => is_wait || effect == Cause::Paused,
            _ => true,
        }
    }

    /// Returns its name in reports.
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    /// Returns what an operator can do about it.
    pub fn advice(self) -> &'static str {
        self.texts().1
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Cause::Throttling => ("cpu_throttling", "Raise the container's CPU limit, or lower data-cores."),
            Cause::Paused => (
                "process_paused",
                "The process did not run. Look for SIGSTOP, a frozen container or VM, or an overloaded machine.",
            ),
            Cause::Fsync => ("slow_fsync", "An AOF write or fsync was slow. Check the disk's load, and appendfsync."),
            Cause::OffCpu => {
                ("off_cpu", "A core was not running. Look for other processes on its CPU, steal time or swapping.")
            }
            Cause::Sleep | Cause::Command | Cause::SpreadCommand => {
                ("slow_command", "SLOWLOG GET has its arguments and client.")
            }
            Cause::Hold(index) if CAUSES[usize::from(index)].is_requested() => (
                CAUSES[usize::from(index)].name,
                "CLIENT PAUSE, a manual failover, a shutdown or a reload held commands.",
            ),
            Cause::Hold(index) => (CAUSES[usize::from(index)].name, CAUSES[usize::from(index)].advice),
            Cause::Busy => {
                ("busy_core", "A core had much work at once. Look for deep pipelines, large values or hot keys.")
            }
            Cause::Queueing => {
                ("queueing", "A reply waited for its pipeline, a busy core, an ack-policy or a proxied node.")
            }
        }
    }
}
