//! One core's measurements for the recorder. Latency is measured per batch of replies, without extra clock readings.

use super::cause::Cause;
use super::histogram::Histogram;
use super::samples::Load;
use super::stalls::Stall;
use super::{DEFAULT_THRESHOLD_NS, Recorder};
use crate::holds::board::Source;

const MAX_PENDING: usize = 32;
/// The CPU clock takes a system call, so it is read at most this often.
const CPU_INTERVAL_NS: u64 = 1_000_000;
/// A core that is back from the kernel within this time has probably not slept.
const AWAKE_NS: u64 = 1_000_000;

/// When a client's oldest and newest unanswered input arrived. If nothing is being measured, the first is 0, and
/// the second is the time of the last reply.
#[derive(Clone, Copy, Default)]
pub struct Wait(u64, u64);

impl Wait {
    /// Stops the measurement, because the client has asked to block, or is owed no reply.
    pub(crate) fn cancel(&mut self) {
        self.0 = 0;
    }

    /// Records that the replies that are sent next were ready at `ready_ns`.
    pub fn backdate(&mut self, ready_ns: u64) {
        self.0 = self.0.min(ready_ns);
    }
}

/// What a core has measured since it last reported.
pub struct Probe {
    cpu_clock: fn() -> u64,
    threshold_ns: u64,
    latency: Histogram,
    pending: Vec<Stall>,
    /// The estimated arrival of the input that this turn handles.
    arrival_ns: u64,
    /// Whether the last turn began late. A wait that a pause has interrupted returns no input, so the next turn gets it.
    was_late: bool,
    /// The end and the duration of the last turn.
    last_turn: (u64, u64),
    /// When the CPU clock was last read, and its value.
    cpu: (u64, u64),
    /// The value of `cpu` and the count of commands at the last report.
    reported: ((u64, u64), u64),
}

impl Probe {
    pub(crate) fn new(cpu_clock: fn() -> u64) -> Probe {
        let (latency, pending, cpu, reported) = Default::default();
        Probe {
            cpu_clock,
            threshold_ns: DEFAULT_THRESHOLD_NS,
            latency,
            pending,
            arrival_ns: 0,
            was_late: false,
            last_turn: (u64::MAX, 0),
            cpu,
            reported,
        }
    }

    /// Applies `latency-monitor-threshold`.
    pub(crate) fn set_threshold(&mut self, ms: u64) {
        self.threshold_ns = if ms == 0 { DEFAULT_THRESHOLD_NS } else { ms.saturating_mul(1_000_000) };
    }

    #[inline]
    pub(crate) fn is_stall(&self, ns: u64) -> bool {
        ns >= self.threshold_ns
    }

    /// Starts a turn. The core had to wake up by `due_ns`.
    #[inline]
    pub fn begin_turn(&mut self, now_ns: u64, due_ns: u64) {
        let (ended, took) = self.last_turn;
        let late = now_ns.saturating_sub(due_ns.max(ended));
        // Input that arrived while the core could not read it has waited for half of that time, on average.
        let unattended = if self.is_stall(late) {
            self.note_unresponsive(now_ns, late);
            self.was_late = true;
            late
        } else if std::mem::take(&mut self.was_late) && now_ns.saturating_sub(ended) < AWAKE_NS {
            2 * (now_ns - self.arrival_ns)
        } else if now_ns.saturating_sub(ended) < AWAKE_NS {
            took
        } else {
            0
        };
        self.arrival_ns = now_ns - unattended / 2;
        if now_ns >= self.cpu.0 + CPU_INTERVAL_NS {
            self.cpu = (now_ns, (self.cpu_clock)());
        }
    }

    /// Returns when the thread's CPU clock was last read, at most a millisecond before this turn, and its value.
    #[inline]
    pub fn cpu_reading(&self) -> (u64, u64) {
        self.cpu
    }

    /// Ends a turn that took `took_ns`.
    #[inline]
    pub fn end_turn(&mut self, now_ns: u64, took_ns: u64) {
        self.last_turn = (now_ns, took_ns);
        if self.is_stall(took_ns) {
            self.note_unresponsive(now_ns, took_ns);
        }
    }

    #[cold]
    fn note_unresponsive(&mut self, now_ns: u64, length: u64) {
        let used = (self.cpu_clock)().saturating_sub(self.cpu.1);
        self.note(
            if self.is_stall(used) || used > length / 2 { Cause::Busy } else { Cause::OffCpu },
            None,
            now_ns,
            length,
        );
    }

    /// Records input from a client. `is_waiting` is whether it is owed earlier replies.
    #[inline(always)]
    pub(crate) fn received(&self, wait: &mut Wait, is_waiting: bool) {
        *wait =
            if is_waiting { Wait(wait.0, self.arrival_ns) } else { Wait(self.arrival_ns.max(wait.1), self.arrival_ns) };
    }

    /// Records that replies are sent. `is_waiting` is whether the client is owed more.
    #[inline(always)]
    pub(crate) fn answered(&mut self, wait: &mut Wait, is_waiting: bool, now_ns: u64) {
        if wait.0 != 0 {
            let latency = now_ns.saturating_sub(wait.0);
            self.latency.record(latency);
            self.note(Cause::Queueing, None, now_ns, latency);
            // A client that has all its replies probably sends nothing before it gets them.
            *wait = if is_waiting { Wait(wait.1, wait.1) } else { Wait(0, now_ns) };
        }
    }

    /// Records a hold that has just ended.
    #[inline]
    pub(crate) fn note_hold(&mut self, source: Source, now_ns: u64, length: u64) {
        if self.is_stall(length)
            && let Some(cause) = Cause::of(source)
        {
            self.push(cause, None, now_ns, length);
        }
    }

    /// Records a delay that has just ended, if it was long enough.
    #[inline(always)]
    pub(crate) fn note(&mut self, cause: Cause, command: Option<u16>, now_ns: u64, length: u64) {
        if self.is_stall(length) {
            self.push(cause, command, now_ns, length);
        }
    }

    /// Keeps the longest of the delays that overlap and have one cause, and the longest of all if there are too many.
    #[cold]
    fn push(&mut self, cause: Cause, command: Option<u16>, now_ns: u64, length: u64) {
        let mut stall = Stall::new(cause, now_ns, length);
        stall.command = command;
        let same = self.pending.iter().rposition(|it| it.cause == cause && it.span.end > stall.span.start + length / 2);
        let shortest = || (0..self.pending.len()).min_by_key(|at| self.pending[*at].length());
        match same.or_else(|| shortest().filter(|_| self.pending.len() == MAX_PENDING)) {
            Some(at) if self.pending[at].length() < length => self.pending[at] = stall,
            Some(_) => {}
            None => self.pending.push(stall),
        }
    }

    /// Forgets the delays that have not been reported.
    pub(crate) fn discard_stalls(&mut self) {
        self.pending.clear();
    }

    /// Hands the measurements over, unless the history is locked. `commands` counts from the last reset of the statistics.
    pub(crate) fn report(&mut self, recorder: &Recorder, core: usize, [commands, clients, bytes]: [u64; 3]) {
        let Ok(mut history) = recorder.0.try_lock() else { return };
        let ((since, cpu), counted) = std::mem::replace(&mut self.reported, (self.cpu, commands));
        let (wall_ns, cpu_ns) = (self.cpu.0 - since, self.cpu.1.saturating_sub(cpu));
        let commands = commands.checked_sub(counted).unwrap_or(commands);
        history.samples.add(core, Load { wall_ns, cpu_ns, commands, clients, bytes }, &mut self.latency);
        history.threshold_ns = self.threshold_ns;
        for mut stall in self.pending.drain(..) {
            // Commands and waits are timed on the client's core, which need not be the one that was slow.
            stall.cores = u128::from(stall.command.is_none() && stall.cause != Cause::Queueing) << core;
            history.stalls.add(stall);
        }
    }
}
