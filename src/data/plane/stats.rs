//! One core's statistics: command counts and timings, the command logs, CLUSTER SLOT-STATS and HOTKEYS.
//!
//! *Profiling* records each command's *costs* (execution time, request bytes and reply bytes) for CLUSTER SLOT-STATS and HOTKEYS.
//! The executing core records the costs, and the client's core logs slow and large commands. With profiling off, the overhead is
//! one comparison in [`Stats::is_notable`].

use crate::Now;
use crate::client::Client;
use crate::client::table::Clients;
use crate::holds::Reason;
use crate::holds::board::Source;
use crate::message::stats::{Census, CoreShare, Counters, StoreReport};
use crate::recorder::Probe;
use crate::request::{Command, Outcome, QUICK_BYTES, StallReason};
use crate::sampler::Sampler;
use coreslot_base::limits::SLOTS;
use coreslot_command::hotkeys::{self, Order, Tracker};
use coreslot_command::slowlog::{Kind, SlowLog};
use coreslot_command::stats::{CommandStats, ErrorStats};
use coreslot_command::{latency, spec};
use coreslot_contract::settings::Settings;
use coreslot_mesh::shared_stats::Sequence;
use coreslot_resp::{Error, Proto, Reply};
use coreslot_slot::Slot;
use coreslot_storage::store::{Store, StoreStats};
use std::sync::Arc;

/// One core's statistics and their configuration.
pub struct Stats {
    /// Counters.
    pub counters: Counters,
    /// Calls, time and errors by command.
    pub commands: CommandStats,
    /// Error replies by code.
    pub errors: ErrorStats,
    /// The logs of slow commands, large requests and large replies, indexed by `Kind`.
    pub logs: [SlowLog; 3],
    /// Latency events.
    pub latency: latency::Monitor,
    /// The measurements for the flight recorder.
    #[doc(hidden)]
    pub probe: Probe,
    /// Cached store metrics, reported while the shard is locked.
    pub(crate) store: StoreReport,
    /// A sample of the slots that commands access, used to balance the slots between cores.
    pub(crate) sampler: Sampler,
    pub(crate) settings: Arc<Settings>,
    pub(crate) clock: fn() -> u64,
    cpu_clock: fn() -> u64,
    wall_clock: fn() -> u64,
    times_each_command: bool,
    /// The quick commands that have run since the clock was read: the last streak, and those before it.
    streak: Streak,
    deferred: Vec<Streak>,
    mean_deferred_ns: u64,
    is_profiling: bool,
    notable_reply: usize,
    long_reply: usize,
    slot_costs: Vec<[u64; 3]>,
    hotkeys: Option<Box<Tracker>>,
    census: Census,
    /// Whether CONFIG RESETSTAT has yet to be applied to the store, which may be on another core when the reset arrives.
    store_reset_pending: bool,
}

/// Consecutive calls of one command with one outcome.
#[derive(Clone, Copy)]
struct Streak {
    command: u16,
    outcome: Outcome,
    calls: u32,
}

/// Returns the RESP-encoded size of a command.
pub(crate) fn request_bytes(args: &[&[u8]]) -> u64 {
    let header = |number: usize| 4 + u64::from(number.checked_ilog10().unwrap_or(0));
    header(args.len()) + args.iter().map(|arg| header(arg.len()) + arg.len() as u64 + 2).sum::<u64>()
}

impl Stats {
    /// Creates zeroed statistics, with the monotonic and CPU clocks. Call [`configure`](Self::configure) before use.
    pub fn new(log_numbers: [Sequence; 3], clock: fn() -> u64, cpu_clock: fn() -> u64) -> Stats {
        Stats {
            counters: Counters::default(),
            commands: CommandStats::new(spec::all().len() as u16),
            errors: ErrorStats::default(),
            logs: log_numbers.map(SlowLog::new),
            latency: latency::Monitor::default(),
            probe: Probe::new(cpu_clock),
            store: StoreReport::default(),
            sampler: Sampler::default(),
            settings: Arc::default(),
            clock,
            cpu_clock,
            wall_clock: || 0,
            times_each_command: false,
            streak: Streak { command: 0, outcome: Outcome::Not, calls: 0 },
            deferred: Vec::new(),
            mean_deferred_ns: 0,
            is_profiling: false,
            notable_reply: 0,
            long_reply: 0,
            slot_costs: Vec::new(),
            hotkeys: None,
            census: Census::default(),
            store_reset_pending: false,
        }
    }

    /// Sets the wall clock (Unix microseconds) that [`lap`](Self::lap) uses to update `now`.
    pub fn with_wall_clock(self, wall_clock: fn() -> u64) -> Stats {
        Stats { wall_clock, ..self }
    }

    /// Installs new settings.
    pub fn configure(&mut self, settings: &Arc<Settings>, now: Now) {
        self.settings = settings.clone();
        self.probe.set_threshold(settings.latency_monitor_threshold);
        self.refresh(now);
    }

    /// Ends a HOTKEYS session that has expired, and recomputes what to profile.
    pub fn refresh(&mut self, now: Now) {
        self.hotkeys.iter_mut().for_each(|tracker| tracker.pass(now.unix_ms, self.cpu_clock));
        self.is_profiling = self.settings.slot_stats.contains(&true) || self.hotkeys_plan().is_some();
        self.notable_reply = if self.is_profiling { 0 } else { self.settings.large_replies.from };
        self.long_reply = self.notable_reply.min(QUICK_BYTES);
        self.times_each_command = self.is_profiling || (0..1000).contains(&self.settings.slowlog_log_slower_than);
    }

    /// Handles CONFIG RESETSTAT. The count of unsaved changes is preserved.
    pub fn reset(&mut self) {
        self.counters = Counters { changed: self.counters.changed, ..Counters::default() };
        self.commands.reset();
        self.errors.reset();
        self.slot_costs.clear();
        self.store_reset_pending = true;
    }

    /// Applies a pending reset to this core's store.
    pub(crate) fn sync_store(&mut self, store: &mut Store) {
        if std::mem::take(&mut self.store_reset_pending) {
            store.stats = StoreStats::default();
            store.forget_freed();
        }
    }

    /// Returns whether even fast commands must be timed individually: profiling is on, or the slow log threshold is below 1 ms.
    #[inline(always)]
    pub fn times_each_command(&self) -> bool {
        self.times_each_command
    }

    /// Returns whether a command with a reply of this size has to be profiled or logged.
    #[inline(always)]
    pub fn is_notable(&self, reply_bytes: usize) -> bool {
        reply_bytes >= self.notable_reply
    }

    /// Returns whether a command with a reply of this size has to be timed alone.
    #[inline(always)]
    pub(crate) fn is_long(&self, reply_bytes: usize) -> bool {
        reply_bytes >= self.long_reply
    }

    /// Reads the clocks into `now`. Returns the nanoseconds since the previous reading.
    #[inline(always)]
    pub fn lap(&self, now: &mut Now) -> u64 {
        let mono_ns = (self.clock)();
        now.unix_ms = self.unix_time_at(mono_ns, *now);
        mono_ns.saturating_sub(std::mem::replace(&mut now.mono_ns, mono_ns))
    }

    /// Returns the Unix time in milliseconds. Reuses the time in `last`, without reading the wall clock, if `mono_ns` and `last`
    /// fall in the same interval of 2^18 ns (about 0.26 ms).
    #[inline(always)]
    pub fn unix_time_at(&self, mono_ns: u64, last: Now) -> u64 {
        if (mono_ns ^ last.mono_ns) >> 18 == 0 { last.unix_ms } else { last.unix_ms.max((self.wall_clock)() / 1000) }
    }

    /// Records `calls` executions of a command, each of which took `each_ns`.
    #[inline(always)]
    pub fn count(&mut self, command: u16, calls: usize, each_ns: u64, failed: bool) {
        self.counters.commands += calls as u64;
        self.commands.called(command, calls as u64, each_ns, failed, self.settings.latency_tracking);
    }

    /// Records the commands in `all`, and divides the time since the last clock reading evenly among them. Returns that time in
    /// nanoseconds.
    #[inline(always)]
    pub fn count_all<T>(&mut self, all: &[T], kind: impl Fn(&T) -> (Option<u16>, Outcome), now: &mut Now) -> u64 {
        let elapsed = self.lap(now);
        let each = elapsed / all.len().max(1) as u64;
        for run in all.chunk_by(|a, b| kind(a) == kind(b)) {
            if let (Some(id), outcome @ (Outcome::Done | Outcome::Failed)) = kind(&run[0]) {
                self.count(id, run.len(), each, outcome == Outcome::Failed);
            }
        }
        elapsed
    }

    /// Records a command with the time since the last clock reading, and returns that time in nanoseconds.
    #[inline(never)]
    pub(crate) fn count_alone(&mut self, command: u16, outcome: Outcome, now: &mut Now) -> u64 {
        let elapsed = self.lap(now);
        self.count(command, 1, elapsed, outcome == Outcome::Failed);
        elapsed
    }

    /// Records a quick command later, so that several share one clock reading. With `Outcome::Not`, it only takes its share of the time.
    #[inline(always)]
    pub(crate) fn defer(&mut self, command: u16, outcome: Outcome) {
        if self.streak.command != command || self.streak.outcome != outcome {
            self.begin_streak(command, outcome);
        }
        self.streak.calls += 1;
    }

    #[inline(never)]
    fn begin_streak(&mut self, command: u16, outcome: Outcome) {
        let ended = std::mem::replace(&mut self.streak, Streak { command, outcome, calls: 0 });
        if ended.calls > 0 {
            self.deferred.push(ended);
        }
    }

    #[inline(always)]
    pub(crate) fn count_deferred_if_many(&mut self, now: &mut Now) {
        const MAX_DEFERRED: usize = 32;
        if self.deferred.len() + self.streak.calls as usize >= MAX_DEFERRED {
            self.count_deferred(now);
        }
    }

    /// Records the deferred commands. Must precede any other work that is timed, or that reports statistics.
    #[inline(always)]
    #[doc(hidden)]
    pub fn count_deferred(&mut self, now: &mut Now) {
        if self.streak.calls > 0 {
            self.end_group(now);
        }
    }

    /// Reads the clock, and records the deferred commands, if any.
    #[inline(never)]
    pub(crate) fn end_group(&mut self, now: &mut Now) {
        self.share_time(now, 0);
    }

    /// Reads the clock, and divides the elapsed time among the deferred commands, or among `requests` if those are more. Returns that time
    /// in nanoseconds if it all belongs to one command.
    #[inline(always)]
    pub(crate) fn share_time(&mut self, now: &mut Now, requests: usize) -> Option<u64> {
        let elapsed = self.lap(now);
        if self.streak.calls == 1 && requests <= 1 && self.deferred.is_empty() {
            self.mean_deferred_ns = elapsed;
            self.streak.calls = 0;
            self.count_streak(Streak { calls: 1, ..self.streak });
            return Some(elapsed);
        }
        if self.streak.calls > 0 {
            self.count_streaks(elapsed, requests);
        }
        None
    }

    #[inline(never)]
    fn count_streaks(&mut self, elapsed: u64, requests: usize) {
        let shares = self.deferred.iter().fold(self.streak.calls, |sum, it| sum + it.calls).max(requests as u32);
        self.mean_deferred_ns = elapsed / u64::from(shares);
        self.count_streak(self.streak);
        self.streak.calls = 0;
        while let Some(streak) = self.deferred.pop() {
            self.count_streak(streak);
        }
    }

    #[inline(always)]
    fn count_streak(&mut self, Streak { command, outcome, calls }: Streak) {
        if outcome != Outcome::Not {
            self.count(command, calls as usize, self.mean_deferred_ns, outcome == Outcome::Failed);
        }
    }

    /// Returns the mean duration of the deferred commands that were recorded last.
    pub(crate) fn mean_deferred_ns(&self) -> u64 {
        self.mean_deferred_ns
    }

    /// Counts an error reply.
    #[cold]
    pub fn count_error(&mut self, error: &Error) {
        self.errors.replied(error.to_string().as_bytes());
    }

    /// Counts and encodes an error reply, which is the same in RESP2 and RESP3.
    pub fn error_reply(&mut self, error: &Error) -> Vec<u8> {
        self.count_error(error);
        let mut reply = Vec::new();
        Reply::new(&mut reply, Proto::Resp2).error(error);
        reply
    }

    /// Like `error_reply`, but also records a rejected call of `command`.
    pub fn rejection(&mut self, command: u16, error: &Error) -> Vec<u8> {
        self.commands.rejected(command);
        self.error_reply(error)
    }

    /// Returns whether a duration reaches the threshold of the slow log, or of the latency monitor and the flight recorder.
    pub(crate) fn is_slow(&self, microseconds: u64) -> bool {
        SlowLog::is_slow(microseconds, &self.settings) || self.probe.is_stall(microseconds * 1000)
    }

    /// Records the latency of the replies that are being sent to a client.
    #[doc(hidden)]
    #[inline(always)]
    pub fn record_replies(&mut self, client: &mut Client, now_ns: u64) {
        // A subscriber's output need not answer its input.
        if !client.session.is_listening() {
            let is_waiting = client.awaits_reply();
            self.probe.answered(&mut client.wait, is_waiting, now_ns);
        }
    }

    /// Records that a turn's replies have waited for a commit.
    #[doc(hidden)]
    #[inline]
    pub fn record_commit(&mut self, since_ns: u64, now_ns: u64) {
        self.record_wait(Source::Commit, since_ns, now_ns);
    }

    /// Counts a wait that is part of normal operation.
    #[inline]
    pub(crate) fn record_wait(&mut self, source: Source, since_ns: u64, now_ns: u64) {
        self.counters.holds.record(source, now_ns.saturating_sub(since_ns));
        self.probe.note_hold(source, now_ns, now_ns.saturating_sub(since_ns));
    }

    /// Counts a hold that has ended, and makes it a latency event unless it was a CLIENT PAUSE.
    pub(crate) fn record_hold(&mut self, source: Source, nanoseconds: u64, now: Now) {
        // A hold before the first command is part of the startup.
        if self.counters.commands > 0 {
            self.probe.note_hold(source, now.mono_ns, nanoseconds);
        }
        if let Some(name) =
            self.counters.holds.record(source, nanoseconds).filter(|_| source != Source::Hold(Reason::ClientPause))
        {
            self.latency.record(name, nanoseconds / 1_000_000, self.settings.latency_monitor_threshold, now.unix_ms);
        }
    }

    /// Records a keyed command's cost since `began_ns`, if profiling is on.
    pub(crate) fn note_cost(&mut self, command: &Command, args: &[&[u8]], began_ns: u64, reply_bytes: usize) {
        // An empty reply means that the command has blocked. It is counted later, when it is served.
        if !self.is_profiling || reply_bytes == 0 {
            return;
        }
        let costs = [(self.clock)().saturating_sub(began_ns), request_bytes(args), reply_bytes as u64];
        let keys = command.spec.keys_in(args);
        let Some(slot) = keys.first().map(|key| Slot::of_key(key)) else { return };
        if self.settings.slot_stats.contains(&true) {
            self.slot_costs.resize(SLOTS, [0; 3]);
            self.slot_costs[slot.index()].iter_mut().zip(costs).for_each(|(sum, cost)| *sum += cost);
        }
        if let Some(tracker) = self.hotkeys.as_mut().filter(|tracker| tracker.is_active) {
            tracker.note(slot, &keys, [costs[0], costs[1] + costs[2]]);
        }
    }

    /// Returns the nanoseconds, request bytes and reply bytes per slot, or an empty slice if none were recorded.
    pub fn slot_costs(&self) -> &[[u64; 3]] {
        &self.slot_costs
    }

    /// Resets the costs of the slots for which `keep` returns false.
    pub fn retain_slots(&mut self, keep: impl Fn(Slot) -> bool) {
        Slot::all().zip(&mut self.slot_costs).filter(|(slot, _)| !keep(*slot)).for_each(|(_, costs)| *costs = [0; 3]);
    }

    /// Returns the options of the active HOTKEYS session.
    pub fn hotkeys_plan(&self) -> Option<Arc<hotkeys::Plan>> {
        self.hotkeys.as_ref().filter(|tracker| tracker.is_active).map(|tracker| tracker.plan.clone())
    }

    /// Returns this core's HOTKEYS summary, if any.
    pub(crate) fn report_hotkeys(&mut self, now: Now) -> Option<Tracker> {
        self.refresh(now);
        self.hotkeys.as_ref().map(|tracker| tracker.summary())
    }

    /// Handles HOTKEYS START, STOP and RESET. Returns false for a STOP without an active session.
    pub(crate) fn control_hotkeys(&mut self, order: &Order, now: Now) -> Result<bool, Error> {
        self.refresh(now);
        let refuse = |text: &'static str| Err(Error::new(text));
        let hotkeys = &mut self.hotkeys;
        match (order, hotkeys.as_mut().filter(|tracker| tracker.is_active)) {
            (Order::Start(_), Some(_)) => return refuse("ERR hotkey tracking session already in progress"),
            (Order::Reset, Some(_)) => return refuse("ERR hotkey tracking session in progress, stop tracking first"),
            (Order::Stop, None) => return Ok(false),
            (Order::Stop, Some(tracker)) => tracker.is_active = false,
            (Order::Start(plan), None) => *hotkeys = Some(Tracker::new(plan.clone(), (self.cpu_clock)()).into()),
            (Order::Reset, None) => *hotkeys = None,
        }
        self.refresh(now);
        Ok(true)
    }

    /// Recomputes the client statistics by scanning all clients. Called when a command needs them, and on every tick for the
    /// metrics endpoint.
    pub fn take_census(&mut self, clients: &Clients) {
        self.census = Census::default();
        for client in clients.iter() {
            self.census.add(Census {
                blocked: u64::from(client.stall == Some(StallReason::Pause) || client.waiting.is_some()),
                subscribed: u64::from(client.session.subscriptions.is_some()),
                watching: u64::from(!client.session.watches.is_empty()),
                bytes: client.memory().saturating_sub(client.referenced_bytes()) as u64,
                longest_input: client.input_bytes() as u64,
                longest_output: client.output_bytes() as u64,
            });
        }
    }

    /// Returns the client statistics from the last `take_census`.
    pub fn census(&self) -> Census {
        self.census
    }

    /// Returns this thread's CPU time and a summary of its slow log.
    pub fn core_share(&self) -> CoreShare {
        let mut slow = self.logs[Kind::Slow as usize].entries(usize::MAX);
        let (slow_commands, last_slow) = (slow.len(), slow.next().map(|entry| (entry.id, entry.amount)));
        CoreShare { cpu_ns: (self.cpu_clock)(), slow_commands, last_slow, ..CoreShare::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;

    #[test]
    fn only_executed_commands_count_and_unsaved_changes_survive_a_reset() {
        let (mut stats, mut now) = (Stats::new(Default::default(), || 900, || 0), Now { unix_ms: 0, mono_ns: 100 });
        let outcomes = [Outcome::Done, Outcome::Not, Outcome::Failed, Outcome::Blocked];
        assert_eq!(stats.count_all(&outcomes, |outcome| (Some(0), *outcome), &mut now), 800);
        assert_eq!((stats.counters.commands, now.mono_ns), (2, 900));
        stats.counters.changed = 5;
        stats.reset();
        assert_eq!((stats.counters.commands, stats.counters.changed), (0, 5));
    }

    #[test]
    fn slot_costs_are_recorded_while_enabled_and_dropped_with_their_slot() {
        let (mut stats, registry) = (Stats::new(Default::default(), || 900, || 0), Registry::new());
        let (args, slot): (&[&[u8]], _) = (&[b"get", b"k"], Slot::of_key(b"k"));
        for is_on in [false, true] {
            stats.configure(&Settings { slot_stats: [is_on; 2], ..Settings::default() }.into(), Now::default());
            assert_eq!(stats.is_notable(5), is_on);
            stats.note_cost(registry.find(args).unwrap(), args, 100, 5);
        }
        assert_eq!(stats.slot_costs()[slot.index()], [800, 20, 5]);
        stats.retain_slots(|other| other != slot);
        assert_eq!(stats.slot_costs()[slot.index()], [0; 3]);
    }
}
