//! The part of the bus core that needs no async runtime: the controller, and its end of the mesh.
//!
//! If the bus core sleeps, a stream's reader thread passes small input to the controller itself, which saves a wake-up. It runs
//! no command: a slow one would leave the socket unread, and a crash of the primary would then lose more writes.
//!
//! **Invariant:** the controller sees one sequence of events, which the bus core alone could have produced. Offsets, acknowledgements
//! and elections therefore need no rule of their own. Output that a reader cannot send stays in order, and precedes the next event.
//! The simulator's history checks would see an early acknowledgement, and its progress checks a lost wake-up.

use super::control_plane::{ControlPlane, Outgoing};
use super::replica_links::{ReadStream, StreamCommand};
use crate::commit::GroupCommit;
use crate::stream::reader::Input;
use crate::wake::Waker;
use coreslot_mesh::Endpoint;
use coreslot_plane::message::query::Query;
use coreslot_plane::message::{Message, ThreadId};
use coreslot_replication::commit::Effort;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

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
    /// Sends `messages` after the backlog, as far as the mesh has room.
    pub fn send_messages(&mut self, messages: impl Iterator<Item = (ThreadId, Message)>) {
        self.backlog.extend(messages);
        let has_windows = self.backlog.iter().any(|(_, message)| matches!(message, Message::Apply(_)));
        if has_windows || self.backlog.iter().any(|(_, message)| matches!(message, Message::Ask(_, Query::SetState(_))))
        {
            // All cores receive ordered flushes in the same order. Use one, so that the cores agree on whether replicated
            // writes, or a change of role, come before or after a client's round.
            self.port.order_next_flush();
        }
        self.port.push_all(&mut self.backlog);
        let wake = |peer| {
            if let Some(waker) = self.wakers.get(usize::from(ThreadId::at(peer).0)) {
                waker.ring();
            }
        };
        if has_windows { self.port.flush_to_host(ThreadId(0).into(), wake) } else { self.port.flush(wake) }
    }

    /// Returns whether a reader has left output for the bus core's thread.
    pub fn has_output(&self) -> bool {
        !self.outgoing.messages.is_empty() || !self.outgoing.streams.is_empty() || self.needs_runtime()
    }

    fn needs_runtime(&self) -> bool {
        let Outgoing { messages: _, streams: _, links, new_cores, sleep } = &self.outgoing;
        !links.is_empty() || !new_cores.is_empty() || sleep.is_some()
    }

    /// Handles the next input of `stream` on its reader thread. Returns whether the bus core's thread can sleep on.
    fn run_on_reader(&mut self, stream: &ReadStream) -> bool {
        if self.has_output() || !self.backlog.is_empty() || self.controller.is_over() {
            return false;
        }
        let Some((input, is_followed)) = stream.take_input() else { return false };
        match input {
            Input::Bytes(bytes) => self.controller.stream_received(stream.link(), bytes, &mut self.outgoing),
            Input::Frame(frame) => self.controller.stream_frame(stream.link(), frame, &mut self.outgoing),
            Input::End(_) => unreachable!("only the bus core ends a stream"),
        }
        self.controller.woken(&mut self.outgoing);
        self.send_on_reader(stream)
            && !is_followed
            && !self.controller.is_over()
            && self.controller.alarm_at() == self.alarm
    }

    /// Takes the steps of `Bus::send` until one needs the runtime or another stream. Returns whether all output is sent.
    fn send_on_reader(&mut self, stream: &ReadStream) -> bool {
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
        let messages = std::mem::take(&mut self.outgoing.messages);
        self.send_messages(messages.into_iter());
        self.group_commit.try_commit(Effort::Send);
        self.backlog.is_empty()
    }
}

/// Handles the next input of `stream` on its reader thread. Wakes the bus core if that is busy, or for what is left.
pub(super) fn handle_input(state: &SharedState, commit: &GroupCommit, stream: &ReadStream) {
    let is_done = state.try_lock().is_ok_and(|mut state| state.as_mut().is_some_and(|it| it.run_on_reader(stream)));
    if !is_done {
        commit.wake_bus();
    }
}
