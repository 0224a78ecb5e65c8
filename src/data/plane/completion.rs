//! Writes a finished command to the slow log, the logs of large requests and replies, and the latency monitor.
//!
//! **Invariant:** every path ends in [`Stats::complete`], on the core that has the client. `tests/tidy` ensures that nothing else
//! writes those logs, and `scripts/check/paths` compares each path's entries with Valkey's.

use crate::Now;
use crate::client::Client;
use crate::recorder::Cause;
use crate::request::{CommandLine, Request, borrowed};
use crate::stats::{Stats, request_bytes};
use coreslot_command::redact::redacted;
use coreslot_command::slowlog::{Kind, SlowLog};
use coreslot_command::spec::flag;

/// Who has sent a command. A client is `None` if it has disconnected, or is on another core.
#[derive(Clone, Copy)]
pub(crate) enum Issuer<'a> {
    Client(Option<&'a Client>),
    /// A client whose command has waited for other threads, so its time was no stall of this core.
    Waiting(&'a Client),
    /// A script of this client. The latency monitor gets the script's time instead.
    Script(Option<&'a Client>),
    /// The primary at this address.
    Primary(&'a str),
}

/// What was measured of a command. A size of 0 was not measured.
#[derive(Clone, Copy, Default)]
pub(crate) struct Measures {
    pub microseconds: Option<u64>,
    pub request_bytes: usize,
    pub reply_bytes: usize,
}

impl Measures {
    #[inline(always)]
    pub fn new(microseconds: Option<u64>, reply_bytes: usize) -> Measures {
        Measures { microseconds, request_bytes: 0, reply_bytes }
    }

    pub fn of_request(args: &[&[u8]]) -> Measures {
        Measures { request_bytes: request_bytes(args) as usize, ..Measures::default() }
    }
}

impl Stats {
    /// Returns whether [`complete`](Self::complete) would record anything.
    #[inline(always)]
    pub(crate) fn is_logged(&self, measures: Measures) -> bool {
        measures.microseconds.is_some_and(|microseconds| self.is_slow(microseconds))
            || measures.reply_bytes >= self.settings.large_replies.from.max(1)
            || measures.request_bytes > 0 && measures.request_bytes >= self.settings.large_requests.from
    }

    /// Adds a command to each log whose threshold it reaches.
    #[inline(always)]
    pub(crate) fn complete(&mut self, issuer: Issuer<'_>, line: CommandLine<'_>, measures: Measures, now: Now) {
        if self.is_logged(measures) {
            self.write_logs(issuer, line, measures, now);
        }
    }

    #[inline(never)]
    fn write_logs(&mut self, issuer: Issuer<'_>, line: CommandLine<'_>, measures: Measures, now: Now) {
        let peer = match issuer {
            Issuer::Client(client) | Issuer::Script(client) => client.map(peer_of),
            Issuer::Waiting(client) => Some(peer_of(client)),
            Issuer::Primary(address) => Some((address, &b""[..])),
        };
        if let Some(microseconds) = measures.microseconds.filter(|microseconds| self.is_slow(*microseconds)) {
            if let Issuer::Client(_) | Issuer::Primary(_) = issuer {
                self.probe.note(Cause::Command, Some(line.0.id()), (self.clock)(), microseconds * 1000);
            }
            let is_in_script = matches!(issuer, Issuer::Script(_));
            if !is_in_script {
                let event = if line.0.spec.is(flag::FAST) { "fast-command" } else { "command" };
                self.latency.record(event, microseconds / 1000, self.settings.latency_monitor_threshold, now.unix_ms);
            }
            if (peer.is_some() || is_in_script) && SlowLog::is_slow(microseconds, &self.settings) {
                self.write_entry(Kind::Slow, peer.unwrap_or_default(), line, microseconds, now);
            }
        }
        let Some(peer) = peer else { return };
        if measures.request_bytes >= self.settings.large_requests.from.max(1) {
            self.write_entry(Kind::LargeRequest, peer, line, measures.request_bytes as u64, now);
        }
        if measures.reply_bytes >= self.settings.large_replies.from.max(1) {
            self.write_entry(Kind::LargeReply, peer, line, measures.reply_bytes as u64, now);
        }
    }

    fn write_entry(&mut self, kind: Kind, peer: (&str, &[u8]), line: CommandLine<'_>, amount: u64, now: Now) {
        let (command, args) = line;
        if command.spec.is(flag::SKIP_SLOWLOG) {
            return;
        }
        let shown = redacted(command.spec, args);
        let (max_len, limits) = (kind.max_len(&self.settings), self.settings.server.log_entry);
        self.logs[kind as usize].record(shown.as_deref().unwrap_or(args), amount, peer, now.unix_ms, max_len, limits);
    }

    /// Records the completion of the client's asynchronous command, if any.
    pub fn stop_timer(&mut self, client: Option<&mut Client>, reply_bytes: usize, now: Now) {
        let Some(client) = client else { return };
        let is_blocking = client.waits_for_replicas();
        let Some(timer) = client.session.activity.timer.take() else { return };
        let elapsed = (self.clock)().saturating_sub(timer.began_ns);
        self.count(timer.command.id(), 1, elapsed, false);
        if !is_blocking {
            self.probe.note(Cause::SpreadCommand, Some(timer.command.id()), timer.began_ns + elapsed, elapsed);
        }
        let measures = Measures::new(Some(elapsed / 1000), reply_bytes);
        if self.is_logged(measures) {
            self.complete(Issuer::Waiting(client), (timer.command, &borrowed(&timer.args)), measures, now);
        }
    }

    /// Logs the requests that are large, unless their client has disconnected.
    #[cold]
    pub fn log_large_requests(&mut self, client: Option<&Client>, requests: &[Request<'_>], now: Now) {
        for request in requests {
            if let Some(command) = request.command {
                self.complete(Issuer::Client(client), (command, request.args), Measures::of_request(request.args), now);
            }
        }
    }
}

fn peer_of(client: &Client) -> (&str, &[u8]) {
    (&client.session.ends.addr, &client.session.name)
}

/// The interface of earlier releases.
impl Stats {
    /// Records a command in the latency monitor and the slow log, if it reaches their thresholds.
    #[deprecated = "the plane logs the commands that it runs"]
    pub fn log_if_slow(&mut self, client: Option<&Client>, call: CommandLine<'_>, microseconds: u64, now: Now) {
        self.complete(Issuer::Client(client), call, Measures::new(Some(microseconds), 0), now);
    }

    /// Logs a command with a large reply, unless its client has disconnected.
    #[deprecated = "the plane logs the commands that it runs"]
    pub fn log_if_large(&mut self, client: Option<&Client>, call: CommandLine<'_>, bytes: usize, now: Now) {
        self.complete(Issuer::Client(client), call, Measures::new(None, bytes), now);
    }

    /// Adds a command to one of the logs, with sensitive arguments redacted.
    #[deprecated = "the plane logs the commands that it runs"]
    pub fn log(&mut self, kind: Kind, client: Option<&Client>, call: CommandLine<'_>, amount: u64, now: Now) {
        self.write_entry(kind, client.map(peer_of).unwrap_or_default(), call, amount, now);
    }

    /// Profiles and logs a command whose reply [is notable](Self::is_notable).
    #[deprecated = "the plane logs the commands that it runs"]
    pub fn note_reply(&mut self, client: Option<&Client>, request: &Request<'_>, bytes: usize, began: Now) {
        let Some(command) = request.command else { return };
        self.note_cost(command, request.args, began.mono_ns, bytes);
        self.complete(Issuer::Client(client), (command, request.args), Measures::new(None, bytes), began);
    }
}
