//! The part of the bus core that needs no async runtime: the controller, and its end of the mesh.
//!
//! A small frame would wake the bus core, the keys' owners, and the bus core again. If they all sleep, its reader thread runs those
//! turns itself, as a data core [does for its guests](coreslot_plane::active_cores). It never holds this state while it runs a
//! command, so a slow command cannot delay gossip. On a primary, the reader of a replica's acknowledgements does the same.
//!
//! **Invariant:** the controller sees one sequence of events, which the bus core alone could have produced. Offsets, acknowledgements
//! and elections therefore need no rule of their own. Output that a reader cannot send stays in order, and precedes the next event.
//! The simulator's history checks would see an early acknowledgement, and its progress checks a lost wake-up.

use super::control_plane::{ControlPlane, Outgoing};
use super::replica_links::{ReadStream, StreamCommand};
use crate::commit::GroupCommit;
use crate::data_core::run_lenders;
use crate::stream::reader::Input;
use crate::wake::Waker;
use coreslot_base::simulation::Threshold;
use coreslot_mesh::Endpoint;
use coreslot_mesh::loan::Loan;
use coreslot_plane::message::query::Query;
use coreslot_plane::message::{Message, ThreadId};
use coreslot_replication::commit::Effort;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// The most turns of the bus core that a reader runs for one input. Each can release further windows.
const MAX_READER_TURNS: usize = 4;

/// The bus core locks its state for each event. A reader only tries the lock. The state is gone once the event loop has ended.
pub(super) type SharedState = Arc<Mutex<Option<BusState>>>;

pub(super) struct BusState {
    pub controller: Box<dyn ControlPlane>,
    pub group_commit: Arc<GroupCommit>,
    pub port: Endpoint<Message>,
    pub wakers: Vec<Waker>,
    pub outgoing: Outgoing,
    /// Messages that are waiting for room in a mesh queue.
    pub backlog: VecDeque<(ThreadId, Message)>,
    /// The controller's deadline for which a timer is armed.
    pub alarm: Option<u64>,
}

// SAFETY: only `controller` is not `Send`. Another thread uses it only if `ControlPlane::is_portable` says that it may, and the bus
// core's thread drops it.
#[allow(unsafe_code, reason = "a reader thread runs turns of the bus core")]
unsafe impl Send for BusState {}

impl BusState {
    /// Passes a batch of mesh messages to the controller, up to the first that is not `wanted`.
    pub fn take_messages(&mut self, is_wanted: impl Fn(&Message) -> bool) {
        self.port.look();
        if self.group_commit.submitter().has_pending() {
            // A core's writes must reach the log before its messages are handled.
            self.group_commit.update(|_| ());
        }
        for _ in 0..Threshold::MessagesPerTurn.get() * self.port.nodes() {
            if self.port.peek().is_some_and(|message| !is_wanted(message)) {
                break;
            }
            let Some((peer, message)) = self.port.take() else { break };
            self.controller.message(ThreadId::at(peer), message, &mut self.outgoing);
        }
        self.controller.woken(&mut self.outgoing);
    }

    /// Stages as much of the backlog as fits. Returns whether it had any replicated writes.
    pub fn stage_backlog(&mut self) -> bool {
        let has_windows = self.backlog.iter().any(|(_, message)| matches!(message, Message::Apply(_)));
        if has_windows || self.backlog.iter().any(|(_, message)| matches!(message, Message::Ask(_, Query::SetState(_))))
        {
            // All cores receive ordered flushes in the same order. Use one, so that the cores agree on whether replicated
            // writes, or a change of role, come before or after a client's round.
            self.port.order_next_flush();
        }
        self.port.push_all(&mut self.backlog);
        has_windows
    }

    /// Returns whether a reader has left output for the bus core's thread.
    pub fn has_output(&self) -> bool {
        !self.outgoing.messages.is_empty() || !self.outgoing.streams.is_empty() || self.needs_runtime()
    }

    fn needs_runtime(&self) -> bool {
        let Outgoing { messages: _, streams: _, links, new_cores, sleep } = &self.outgoing;
        !links.is_empty() || !new_cores.is_empty() || sleep.is_some()
    }

    /// Runs a turn on the reader thread of `stream`, with its next input if `takes_input`. Adds the receivers that have lent their
    /// state to `lenders`. Returns whether the bus core's thread can sleep on.
    fn run_on_reader(&mut self, stream: &ReadStream, takes_input: bool, lenders: &mut Vec<(usize, Loan)>) -> bool {
        if self.has_output() || !self.backlog.is_empty() || self.controller.is_over() {
            return false;
        }
        let mut has_input = false;
        if takes_input {
            let Some((input, is_followed)) = stream.take_input() else { return false };
            match input {
                Input::Bytes(bytes) => self.controller.stream_received(stream.link(), bytes, &mut self.outgoing),
                Input::Frame(frame) => self.controller.stream_frame(stream.link(), frame, &mut self.outgoing),
                Input::End(_) => unreachable!("only the bus core ends a stream"),
            }
            has_input = is_followed;
        }
        self.take_messages(|message| matches!(message, Message::Applied(_)));
        self.send_on_reader(stream, lenders)
            && !has_input
            && !self.controller.is_over()
            && self.controller.alarm_at() == self.alarm
            && self.port.prepare_park()
    }

    /// Takes the steps of `Bus::send` until one needs the runtime or another stream. Returns whether all output is sent.
    fn send_on_reader(&mut self, stream: &ReadStream, lenders: &mut Vec<(usize, Loan)>) -> bool {
        self.controller.before_sending(&mut self.outgoing);
        let is_own =
            |command: &StreamCommand| matches!(command, StreamCommand::Send(link, _) if *link == stream.link());
        if self.needs_runtime() || !self.outgoing.streams.iter().all(is_own) {
            return false;
        }
        if !self.outgoing.streams.is_empty() {
            let sent = stream.send(self.outgoing.streams.drain(..));
            if sent > 0 {
                self.controller.stream_sent(stream.link(), sent, &mut self.outgoing);
            }
        }
        if !self.outgoing.streams.is_empty() || self.group_commit.commit(Effort::Send, |log| log.has_unreported_miss())
        {
            return false;
        }
        self.controller.streams_flushed(&mut self.outgoing);
        if self.needs_runtime() || !self.outgoing.streams.is_empty() {
            return false;
        }
        self.backlog.extend(self.outgoing.messages.drain(..));
        self.stage_backlog();
        self.port.flush_to_lenders(lenders, |peer| wake(&self.wakers, peer));
        self.group_commit.try_commit(Effort::Send);
        self.backlog.is_empty()
    }
}

/// Wakes the data core that is node `peer` of the mesh.
pub(super) fn wake(wakers: &[Waker], peer: usize) {
    if let Some(waker) = wakers.get(usize::from(ThreadId::at(peer).0)) {
        waker.ring();
    }
}

/// Handles the next input of `stream` on its reader thread, as far as the bus core and the data cores sleep. Wakes them for the rest.
pub(super) fn handle_input(state: &SharedState, commit: &GroupCommit, stream: &ReadStream) {
    let mut lenders = Vec::new();
    for turn in 0..MAX_READER_TURNS {
        let is_done = match state.try_lock().as_deref_mut() {
            Ok(Some(state)) => state.run_on_reader(stream, turn == 0, &mut lenders),
            _ => false,
        };
        if !is_done {
            commit.wake_bus();
        }
        if !run_lenders(lenders.drain(..), commit) {
            return;
        }
    }
    commit.wake_bus();
}
