//! Command counts and timings for INFO commandstats, the slow log and the latency monitor.

use crate::base::ids::ClientSlot;
use crate::data::command::redact::redacted;
use crate::data::command::slowlog::{Kind, SlowLog};
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::session::CommandTimer;
use crate::data::plane::request::{Command, Outcome, Request, borrowed, owned};

impl Plane {
    /// Counts and times commands of client `at`, and notes one that was slow.
    #[inline]
    pub(crate) fn record_time(&mut self, at: ClientSlot, requests: &[Request<'_>]) {
        if requests.is_empty() {
            return;
        }
        let elapsed = self.count(Some(at), requests);
        if let [request] = requests
            && let Some(command) = request.command
            && matches!(request.outcome.get(), Outcome::Done | Outcome::Failed)
            && self.is_slow(elapsed / 1000)
        {
            self.note_slowness(at, command, request.args, elapsed / 1000);
        }
    }

    /// Records the commands executed since the clock was last read. Returns the elapsed nanoseconds.
    pub(crate) fn count(&mut self, of: Option<ClientSlot>, requests: &[Request<'_>]) -> u64 {
        let now = (self.options.clock)();
        let elapsed = now.saturating_sub(self.now.mono_ns);
        self.now.mono_ns = now;
        let each = elapsed / requests.len().max(1) as u64;
        if self.options.cores > 1 {
            let client = || of.and_then(|at| self.clients.at(at)).map(|client| client.reference);
            self.stats.sampler.note(client, requests);
        }
        let track = self.settings.latency_tracking;
        let kind = |request: &Request<'_>| (request.command.map(Command::id), request.outcome.get());
        for run in requests.chunk_by(|a, b| kind(a) == kind(b)) {
            if let (Some(id), outcome @ (Outcome::Done | Outcome::Failed)) = kind(&run[0]) {
                self.stats.counters.commands += run.len() as u64;
                self.stats.commands.called(id, run.len() as u64, each, outcome == Outcome::Failed, track);
            }
        }
        elapsed
    }

    /// Starts timing a command that completes asynchronously, unless an enclosing EXEC is already being timed.
    pub(crate) fn start_timer(&mut self, at: ClientSlot, request: &Request<'_>) {
        let session = &mut self.clients[at].session;
        if let Some(command) = request.command
            && session.activity.timer.is_none()
        {
            request.outcome.set(Outcome::Later);
            let args = owned(request.args);
            session.activity.timer = Some(Box::new(CommandTimer { command, args, began_ns: self.now.mono_ns }));
        }
    }

    /// Records the completion of the client's timed command.
    pub(crate) fn stop_timer(&mut self, at: ClientSlot) {
        self.stop_timer_after_reply(at, 0);
    }

    /// Like `stop_timer`, and logs the command if its reply is large.
    pub(crate) fn stop_timer_after_reply(&mut self, at: ClientSlot, bytes: usize) {
        let reference = self.clients.at(at).map(|client| client.reference);
        let Some(client) = reference.and_then(|client| self.clients.get_mut(client)) else { return };
        let Some(CommandTimer { command, args, began_ns }) = client.session.activity.timer.take().map(|timer| *timer)
        else {
            return;
        };
        let elapsed = (self.options.clock)().saturating_sub(began_ns);
        self.stats.counters.commands += 1;
        self.stats.commands.called(command.id(), 1, elapsed, false, self.settings.latency_tracking);
        let args = borrowed(&args);
        self.note_slowness(at, command, &args, elapsed / 1000);
        self.log_if_large(at, command, &args, bytes);
    }

    /// Returns whether a duration reaches the slow log or latency monitor threshold.
    pub(crate) fn is_slow(&self, microseconds: u64) -> bool {
        let threshold = self.settings.latency_monitor_threshold;
        SlowLog::is_slow(microseconds, &self.settings) || threshold > 0 && microseconds / 1000 >= threshold
    }

    /// Puts a slow command into the slow log and the latency monitor.
    #[inline(never)]
    pub(crate) fn note_slowness(&mut self, at: ClientSlot, command: &Command, args: &[&[u8]], microseconds: u64) {
        let event = if command.spec.is(flag::FAST) { "fast-command" } else { "command" };
        let (now, threshold) = (self.now.unix_ms, self.settings.latency_monitor_threshold);
        self.stats.latency.record(event, microseconds / 1000, threshold, now);
        if SlowLog::is_slow(microseconds, &self.settings) {
            self.log_command(Kind::Slow, at, command, args, microseconds);
        }
    }

    /// Adds a command of client `at` to one of the logs, without its secrets.
    #[cold]
    pub(crate) fn log_command(&mut self, kind: Kind, at: ClientSlot, command: &Command, args: &[&[u8]], amount: u64) {
        if self.clients.at(at).is_some() {
            self.log_command_of(kind, Some(at), command, args, amount);
        }
    }

    /// Like `log_command`, but the client may be on another core.
    pub(crate) fn log_command_of(
        &mut self,
        kind: Kind,
        at: Option<ClientSlot>,
        command: &Command,
        args: &[&[u8]],
        amount: u64,
    ) {
        if !command.spec.is(flag::SKIP_SLOWLOG) {
            let session = at.and_then(|at| self.clients.at(at)).map(|client| &client.session);
            let peer = session.map(|session| (session.ends.addr.as_str(), session.name.as_slice())).unwrap_or_default();
            let (shown, most) = (redacted(command.spec, args), kind.max_len(&self.settings));
            self.stats.logs[kind as usize].record(
                shown.as_deref().unwrap_or(args),
                amount,
                peer,
                self.now.unix_ms,
                most,
                self.settings.server.log_entry,
            );
        }
    }
}
