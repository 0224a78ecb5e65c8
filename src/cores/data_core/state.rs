//! The part of a data core that needs no socket: its plane, its end of the mesh, and its place in the commit log. Another
//! thread can [run it](super::hosting) while the core's own sleeps.

use super::reply_gate::ReplyGate;
use super::wait_policy::WaitPolicy;
use crate::commit::{Crowding, GroupCommit};
use crate::{clock, log_barrier};
use bumpalo::Bump;
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_mesh::Endpoint;
use coreslot_plane::Plane;
use coreslot_plane::message::hop::HopBatch;
use coreslot_plane::message::{Message, Notice, ThreadId};
use smallvec::SmallVec;
use std::sync::Arc;

/// A data core without its ring and sockets.
pub(super) struct CoreState {
    pub plane: Plane,
    pub port: Endpoint<Message>,
    pub bump: Bump,
    /// Messages to retry because their mesh queue was full.
    pub backlog: Vec<(ThreadId, Message)>,
    /// Whether the unsent messages include a round of cross-core commands, or lock requests. All cores must receive those in
    /// the same order, which requires an ordered mesh flush. The flag can stay set for several turns, because a full queue or
    /// the reply gate can delay the messages.
    pub has_round: bool,
    pub reply_gate: ReplyGate,
    pub group_commit: Arc<GroupCommit>,
    /// The highest log position whose writes this core's replies and messages may reveal.
    pub revealed: u64,
    /// The number of consecutive commits for which this core has found the log locked.
    pub unabsorbed_turns: u32,
    pub crowding: Crowding,
    /// The number of socket reads and hop batches that this turn has handled.
    pub inputs: usize,
    /// The monotonic time (ns) at which the last turn finished its work.
    pub idle_since: u64,
    pub policy: WaitPolicy,
    /// Set while submissions await their commit: the value of `revealed` before the first.
    pub commit_after: Option<u64>,
    is_packed: bool,
    /// The size of each core's socket table, which `maxclients` can outgrow.
    max_sockets: usize,
}

// SAFETY: only `plane` is not `Send`, because of its Lua interpreters, `Rc`s and boxed closures. They are shared with nothing outside
// this value, so they all move together: messages and the node-wide state are `Send`, the rest of `DataCore` has no `Rc`, and
// `tests/tidy` keeps thread-local storage out of the data crates. A suspended script has a native stack, and is never lent: see
// `Plane::is_portable`.
#[allow(unsafe_code, reason = "a sleeping core lends its state to another thread")]
unsafe impl Send for CoreState {}

impl CoreState {
    pub fn new(plane: Plane, port: Endpoint<Message>, group_commit: Arc<GroupCommit>, max_sockets: u32) -> CoreState {
        CoreState {
            plane,
            port,
            bump: Bump::new(),
            backlog: Vec::new(),
            has_round: false,
            reply_gate: ReplyGate::default(),
            group_commit,
            revealed: 0,
            unabsorbed_turns: 0,
            crowding: Crowding::default(),
            inputs: 0,
            idle_since: u64::MAX,
            policy: WaitPolicy::default(),
            commit_after: None,
            is_packed: false,
            max_sockets: max_sockets as usize,
        }
    }

    /// Gives the plane the time at which this turn has `started`.
    #[inline]
    pub fn set_clocks(&mut self, started: u64) {
        self.plane.now.mono_ns = started;
        self.read_active_cores();
        self.plane.options.common.busy.set(self.plane.core(), Some(started));
        self.plane.now.unix_ms = clock::unix_us() / 1000;
        if self.plane.splits.begin_turn(self.plane.now.unix_ms) {
            self.port.fence();
        }
        self.plane.cross_core.migrations.begin_turn(self.plane.now.unix_ms);
        if self.plane.options.common.heartbeat.is_overdue(started) {
            self.plane.bus_core_is_overdue();
        } else if started.saturating_sub(self.idle_since) > limits::STOP_NS {
            self.check_suspension(self.idle_since, started);
        }
    }

    /// Ends a turn that has `started` at this time, and at this CPU time if that was measured. Returns its duration.
    #[inline]
    pub fn stop_clocks(&mut self, started: u64, cpu: Option<u64>) -> u64 {
        self.idle_since = clock::monotonic_ns();
        self.plane.options.common.busy.set(self.plane.core(), None);
        let elapsed = self.idle_since.saturating_sub(started);
        self.plane.stats.counters.took_turn(elapsed, cpu.map(|cpu| clock::thread_cpu_ns().saturating_sub(cpu)));
        self.plane.cross_core.migrations.end_turn(elapsed / 1_000_000);
        if elapsed > limits::STOP_NS {
            self.check_suspension(started, self.idle_since);
        }
        elapsed
    }

    /// Frees the turn's temporary allocations.
    #[inline]
    pub fn reset_arena(&mut self) {
        if self.bump.allocated_bytes() > limits::KEEP_ARENA {
            self.bump = Bump::new();
        } else {
            self.bump.reset();
        }
    }

    /// Reads how many cores are active. That holds for the whole turn.
    #[inline]
    fn read_active_cores(&mut self) {
        let (options, moves_clients) = (&self.plane.options, self.plane.settings.core_balancing);
        let cores = options.owners.active();
        let active = options.common.active.count(cores);
        self.is_packed = active < cores;
        // An active core must have room for every connection, and for as many that it is given later.
        let has_room = self.is_packed && options.common.admitted.count() <= self.max_sockets / 2;
        self.plane.relocations.set_active(options.core, if moves_clients { active } else { cores }, cores, has_room);
    }

    /// Returns whether fewer than all cores are active.
    #[inline]
    pub fn is_packed(&self) -> bool {
        self.is_packed
    }

    /// If the process may have been suspended in this interval, holds writes until the bus core has checked for a failover.
    #[cold]
    fn check_suspension(&mut self, since_ns: u64, now_ns: u64) {
        self.plane.now.unix_ms = clock::unix_us() / 1000;
        if !self.plane.options.common.heartbeat.covers(since_ns, now_ns) {
            self.plane.was_stopped();
        }
    }

    /// Takes the message that the mesh has advanced to. Handles a hop, and returns any other message.
    #[inline(always)]
    pub fn take_message(&mut self, from: ThreadId) -> Option<Message> {
        self.plane.set_stamp(self.port.stamp());
        if let Some(Message::Hop(batch)) = self.port.current().take_if(|it| matches!(it, Message::Hop(_))) {
            self.inputs += 1;
            self.note_batch(&batch);
            self.plane.hop_received(from, batch, &self.bump);
        } else if let Some(Message::HopDone(batch)) =
            self.port.current().take_if(|it| matches!(it, Message::HopDone(_)))
        {
            self.note_batch(&batch);
            self.note_revealed();
            self.plane.hop_returned(from, batch, &self.bump);
        } else {
            return self.take_other(from);
        }
        None
    }

    #[inline(always)]
    fn note_batch(&mut self, batch: &HopBatch) {
        if !batch.is_short() {
            self.policy.activity.record_long_batch();
        }
    }

    #[inline(never)]
    fn take_other(&mut self, from: ThreadId) -> Option<Message> {
        let message = self.port.current().take()?;
        self.plane.stats.count_deferred(&mut self.plane.now);
        self.note_revealed();
        if matches!(message, Message::Reassign(_)) {
            // The core may get keys from any other.
            self.revealed = self.group_commit.submitter().position();
        }
        if from != ThreadId::BUS {
            self.policy.activity.record_core_request();
        }
        Some(message)
    }

    /// Collects the turn's messages.
    #[inline(always)]
    pub fn end_turn(&mut self) {
        self.issue_log_barrier();
        self.has_round |= self.plane.end_turn();
    }

    /// Delays subsequent replies until this core's server log lines are written.
    fn issue_log_barrier(&mut self) {
        if log_barrier::take() {
            let number = self.reply_gate.issue_barrier();
            self.plane.outbox.queue().push((ThreadId::BUS, Message::Notice(Notice::LogBarrier(number))));
        }
    }

    /// Flushes the turn's messages to the mesh, and calls `wake` for each parked receiver.
    #[inline(always)]
    pub fn flush_messages(&mut self, mut wake: impl FnMut(ThreadId)) {
        self.port.set_tag(self.revealed);
        let bus = ThreadId::BUS;
        self.reply_gate.messages(self.plane.outbox.queue(), bus, &mut self.backlog);
        if self.has_round {
            self.port.order_next_flush();
        }
        // Replicated batches are applied in groups, and the bus core needs a wakeup only when a whole group is applied. The
        // batches of a group share an `Arc`, so the core that drops the last reference sends the wakeup.
        let (mut groups, mut is_lazy) = (SmallVec::<[_; 4]>::new(), true);
        for (_, message) in self.backlog.iter_mut().filter(|(to, _)| *to == bus) {
            match message {
                Message::Applied(batch) => groups.push(batch.group.take()),
                _ => is_lazy = false,
            }
        }
        self.port.set_passive(self.backlog.iter().all(|(_, message)| message.is_passive()));
        let fits = self.port.push_list_with(&mut self.backlog, Message::put);
        self.plane.stats.counters.mesh_overflows += u64::from(!fits);
        RarePath::MeshOverflow.reached_if(!fits);
        let is_backlogged = !self.backlog.is_empty() || self.reply_gate.has_messages();
        self.has_round &= is_backlogged;
        self.plane.outbox.set_backlogged(is_backlogged);
        self.port.flush_except(is_lazy.then(|| bus.into()), |peer| wake(ThreadId::at(peer)));
        // Also wake the bus core if a queue is full, because the queued messages may all have been sent without a wakeup.
        let is_due = groups
            .into_iter()
            .fold(!fits, |is_due, group| is_due | group.is_none_or(|it| Arc::into_inner(it).is_some()));
        if is_due && self.port.needs_lazy_wakeup(bus.into()) {
            wake(bus);
        }
        self.plane.hold_writes(self.backlog.len() > Threshold::MaxUnsent.get());
    }
}
