//! MONITOR across cores.
//!
//! Just before a command executes, the client's core formats its line of MONITOR output. For a command called by a script, the
//! core that runs the script formats the line. Each turn's lines are sent to the cores that have monitors. Those cores buffer the
//! lines for one more turn and sort them by time, so that no line overtakes an earlier one from another core.
//!
//! Without monitors, commands stay on the fast path and never reach this code.

use crate::Plane;
use crate::client::Client;
use crate::client::session::Session;
use crate::client::table::Clients;
use crate::holds::{Holds, Reason};
use crate::message::push::Line;
use crate::message::{Message, Notice};
use crate::outbox::Outbox;
use crate::output::Out;
use crate::request::{CommandLine, Done, Flow, Request, Run, SessionHandler, StallReason};
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId, Db};
use coreslot_command::redact::redacted;
use coreslot_command::spec::flag;
use coreslot_resp::Error;
use coreslot_resp::quote::quote;
use std::sync::Arc;

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("monitor", monitor)];

/// One core's MONITOR state.
#[derive(Default)]
pub struct Monitors {
    /// The cores that have monitoring clients.
    pub(crate) cores: Vec<CoreId>,
    /// This core's monitoring clients, each with whether it has been sent the OK reply to MONITOR.
    local: Vec<(ClientRef, bool)>,
    /// The lines that this core produced in this turn.
    produced: Vec<Line>,
    /// The index in `produced` of the current command's line, if any.
    mark: Option<usize>,
    /// Lines for local monitors that arrived in this turn.
    fresh: Vec<Line>,
    /// Lines for local monitors that arrived in the previous turn.
    held: Vec<Line>,
}

impl Monitors {
    /// Returns whether any core has a monitor.
    pub fn is_on(&self) -> bool {
        !self.cores.is_empty()
    }

    /// Returns whether there are lines that are due in the next turn.
    pub fn holds_lines(&self) -> bool {
        !self.held.is_empty()
    }

    /// Removes the line of a command that was rejected or will be retried.
    pub fn retract(&mut self) {
        if let Some(mark) = self.mark.take() {
            self.produced.truncate(mark);
        }
    }

    /// Prevents the last line from being retracted.
    pub fn keep(&mut self) {
        self.mark = None;
    }

    /// Takes the lines that are due, sorted by time. If `hold` is true, lines that are newer than all of the previous turn's
    /// lines are kept for the next turn.
    fn take_due(&mut self, hold: bool) -> Vec<Line> {
        let mut due = std::mem::take(&mut self.held);
        let last = due.iter().map(|line| line.at).max();
        due.append(&mut self.fresh);
        due.sort_by_key(|line| line.at);
        if hold {
            let until = last.map_or(0, |last| due.partition_point(|line| line.at <= last));
            self.held = due.split_off(until);
        }
        due
    }

    /// Records a command, unless it is hidden from MONITOR. `at` is the Unix time in microseconds.
    #[cold]
    pub fn record(&mut self, at: u64, db: Db, source: &str, (command, args): CommandLine<'_>) {
        if command.spec.is(flag::SKIP_MONITOR | flag::ADMIN) && !matches!(command.run, Run::Script) {
            return;
        }

        let (seconds, rest) = (at / 1_000_000, at % 1_000_000);
        let mut text = format!("+{seconds}.{rest:06} [{db} {source}]").into_bytes();
        let shown = redacted(command.spec, args);
        for arg in shown.as_deref().unwrap_or(args) {
            text.push(b' ');
            text.extend(quote(arg));
        }
        text.extend(b"\r\n");
        self.produced.push(Line { at, text });
    }

    /// Records a client's command that is about to run. It can be [retracted](Self::retract).
    #[cold]
    pub fn record_client(&mut self, at: u64, session: &Session, call: CommandLine<'_>) {
        self.mark = Some(self.produced.len());
        match session.ends.addr.strip_suffix(":0").filter(|path| path.starts_with('/')) {
            Some(path) => self.record(at, session.db, &format!("unix:{path}"), call),
            None => self.record(at, session.db, &session.ends.addr, call),
        }
    }

    /// Records whether `core` has monitors.
    pub(crate) fn set_monitored(&mut self, core: CoreId, on: bool, holds: &mut Holds) {
        self.cores.retain(|known| *known != core);
        if on {
            self.cores.push(core);
        }
        holds.set_check(Reason::Monitor, self.is_on());
    }

    /// Ends the MONITOR mode of a client of core `here`.
    pub(crate) fn stop(&mut self, client: &mut Client, here: CoreId, holds: &mut Holds, outbox: &mut Outbox) {
        if !std::mem::take(&mut client.session.monitors) {
            return;
        }
        client.refresh_fast_path();
        self.local.retain(|(known, _)| *known != client.reference);
        if self.local.is_empty() {
            (self.fresh, self.held) = Default::default();
            self.set_monitored(here, false, holds);
            outbox.broadcast(|| Notice::MonitorsGone(here));
        }
    }

    /// Buffers lines for this core's monitors.
    pub fn receive(&mut self, lines: &[Line]) {
        if !self.local.is_empty() {
            self.fresh.extend_from_slice(lines);
        }
    }

    /// Sends this turn's lines to the cores that have monitors, and writes the lines that are due to the local monitors. `own` is
    /// this core, and `cores` is the number of data cores.
    #[inline]
    pub fn flush(&mut self, (own, cores): (CoreId, usize), outbox: &mut Outbox, clients: &mut Clients, out: &mut Out) {
        if !self.produced.is_empty() {
            let produced: Arc<[Line]> = std::mem::take(&mut self.produced).into();
            if self.cores.contains(&own) {
                self.receive(&produced);
            }
            let others = self.cores.iter().filter(|core| **core != own);
            outbox
                .queue()
                .extend(others.map(|core| ((*core).into(), Message::Notice(Notice::Lines(produced.clone())))));
        }
        if !self.fresh.is_empty() || !self.held.is_empty() {
            let due = self.take_due(cores > 1);
            for (client, _) in self.local.iter().filter(|(_, has_ok)| *has_ok) {
                let client = &mut clients[client.index];
                if !client.session.closing {
                    due.iter().for_each(|line| out.message_to(client).raw(&line.text));
                }
            }
        }
    }
}

fn monitor(plane: &mut Plane, at: ClientSlot, _: &Request<'_>) -> Done {
    if plane.transacting(at) {
        return Err(Error::new("ERR MONITOR isn't allowed for DENY BLOCKING client"));
    }
    if plane.clients[at].session.monitors {
        return Ok(Flow::Done); // Without a reply, as in Redis.
    }
    if plane.relocations.return_home(&mut plane.clients[at], plane.now.mono_ns) {
        return Ok(Flow::Retry(StallReason::Relocation));
    }
    let client = &mut plane.clients[at];
    client.session.monitors = true;
    client.refresh_fast_path();
    let reference = client.reference;
    plane.push.monitors.local.push((reference, false));
    let core = plane.core();
    let announce = move |plane: &mut Plane| plane.push.monitors.set_monitored(core, true, &mut plane.holds);
    plane.on_cores(at, plane.data_cores(), announce, move |plane, _| {
        plane.push.monitors.local.iter_mut().for_each(|(client, has_ok)| *has_ok |= *client == reference);
        plane.ok(at)
    })
}

impl Plane {
    /// Records a finished or rejected EXEC. `spelling` is the command name exactly as the client sent it.
    pub(crate) fn monitor_exec(&mut self, at: ClientSlot, spelling: &[u8]) {
        if self.push.monitors.is_on()
            && let Some(command) = self.registry.find_original(&[b"exec"])
        {
            self.push.monitors.record_client(
                (self.options.wall_clock)(),
                &self.clients[at].session,
                (command, &[spelling]),
            );
            self.push.monitors.keep();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Node, encode};
    use coreslot_contract::settings::Settings;

    fn line(at: u64) -> Line {
        Line { at, text: Vec::new() }
    }

    #[test]
    fn lines_wait_for_older_ones_of_other_cores() {
        let mut monitors = Monitors { fresh: vec![line(2), line(4)], ..Monitors::default() };
        let times = |lines: Vec<Line>| lines.iter().map(|line| line.at).collect::<Vec<_>>();
        assert!(times(monitors.take_due(true)).is_empty());
        monitors.fresh = vec![line(1), line(5), line(3)];
        assert_eq!(times(monitors.take_due(true)), [1, 2, 3, 4]);
        assert_eq!(times(monitors.take_due(true)), [5]);
        assert!(!monitors.holds_lines());
    }

    #[test]
    fn every_command_of_every_core_is_shown_once() {
        for (cores, seed) in [(1, 0), (3, 1), (3, 2), (3, 3)] {
            let mut node = Node::new(cores, seed, Settings::default());
            let watcher = node.connect(0);
            let clients: Vec<_> = (0..cores).map(|core| node.connect(core)).collect();
            assert_eq!(node.call(watcher, "MONITOR"), "+OK\r\n");
            for client in &clients {
                node.call(*client, "set a 1");
                node.call(*client, "get nothing extra");
                node.call(*client, "multi");
                node.call(*client, "incr a");
                node.call(*client, "exec");
                node.call(*client, "auth secret");
            }
            for _ in 0..20 * cores {
                node.turn();
            }
            let shown = String::from_utf8(node.take_replies(watcher)).expect("lines are text");
            let commands: Vec<&str> = shown.lines().filter_map(|line| line.split("] ").nth(1)).collect();
            let each = [r#""set" "a" "1""#, r#""multi""#, r#""incr" "a""#, r#""exec""#, r#""auth" "(redacted)""#];
            assert_eq!(commands, each.repeat(cores), "{cores} cores");
            assert_eq!(node.call(watcher, "GET a"), "-ERR Replica can't interact with the keyspace\r\n");
            node.send(watcher, &encode("RESET"));
            node.settle();
            assert!(node.planes.iter().all(|plane| plane.holds.is_empty()), "no monitor remains");
        }
    }
}
