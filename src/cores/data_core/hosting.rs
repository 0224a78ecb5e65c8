//! While the node is [packed](coreslot_plane::active_cores), a thread runs the turns of the sleeping cores that it sends messages to.
//!
//! A core with nothing to send [lends](coreslot_mesh::loan) its [`CoreState`] while it sleeps. The sender, or *host*, runs a turn of that
//! *guest* after its own, commits for both, and takes the replies, all without a context switch. The guest's thread keeps its sockets,
//! timers and long work, and is woken for anything else that a host cannot do.
//!
//! **Invariant:** a guest's turn is one that its own thread could have run then, so the ordering protocol is the same. It leaves nothing
//! for that thread without waking it. The simulator and the order checker switch between packed and spread, and would see a stall.

use super::DataCore;
use super::load::{Reading, long_turn_ns};
use super::state::CoreState;
use crate::clock;
use coreslot_base::ids::CoreId;
use coreslot_base::prefetch::prefetch_whole;
use coreslot_base::simulation::Threshold;
use coreslot_plane::message::{Message, ThreadId};
use coreslot_ring::Wait;
use std::collections::VecDeque;
use std::io;
use std::time::Duration;

/// How often a host takes its guests' replies before it commits. Work under store locks needs up to three round trips.
const MAX_CONTINUATIONS: u8 = 4;

/// The most turns that a host runs for each core after one of its own. Guests can keep sending each other messages.
const MAX_GUEST_TURNS: usize = 4;

/// A host wakes the remaining guests after a long turn's time divided by this, so that many quick ones do not add up to a long turn.
const HOSTING_SHARE: u64 = 4;

/// A lender that waits for its state is woken by the borrower, so this timeout is only a formality.
const RECLAIM_WAIT: Wait = Wait::AtMost(Duration::from_secs(1));

/// A host's state.
#[derive(Default)]
pub(super) struct Hosting {
    /// The threads that this one must run or wake.
    sleepers: VecDeque<ThreadId>,
    /// The turns that have followed each other without any I/O.
    continuations: u8,
}

impl Hosting {
    /// Returns whether this turn continues the last one, which has not committed.
    #[inline]
    pub fn is_continued(&self) -> bool {
        self.continuations > 0
    }
}

impl DataCore {
    /// Ends a turn that has `started`: flushes its messages, and runs or wakes their receivers. Then commits, unless the next turn
    /// [continues](Hosting::is_continued) this one.
    pub(super) fn flush_as_host(&mut self, started: u64) -> io::Result<()> {
        self.state.end_turn();
        self.state.submit();
        let sleepers = &mut self.hosting.sleepers;
        self.state.flush_messages(|peer| sleepers.push_back(peer));
        sleepers.extend(self.state.port.take_duties().map(ThreadId::at));
        let mut turns_left = if self.state.is_packed() { MAX_GUEST_TURNS * self.rings.len() } else { 0 };
        let (mut has_hosted, mut has_wakeups) = (false, false);
        while let Some(peer) = self.hosting.sleepers.pop_front() {
            let lent = (turns_left > 0).then(|| self.state.port.loan_of(peer.into()).borrow()).flatten();
            let mut needs_thread = true;
            if let Some(lent) = lent {
                let mut guest = lent.downcast::<CoreState>().expect("only data cores lend");
                // With many guests, each is cold, and its turn would miss the cache one line at a time.
                prefetch_whole(&*guest);
                if guest.has_portable_message() {
                    if std::mem::take(&mut has_wakeups) {
                        self.ring.submit()?;
                    }
                    needs_thread = !guest.run_as_guest(|peer| self.hosting.sleepers.push_back(peer));
                    self.state.commit_for(&mut guest);
                    turns_left = if guest.idle_since.saturating_sub(started) < long_turn_ns() / HOSTING_SHARE {
                        turns_left - 1
                    } else {
                        0
                    };
                    has_hosted = true;
                }
                needs_thread |= self.state.port.loan_of(peer.into()).give_back(guest);
            }
            if needs_thread {
                super::wake(peer, &mut self.ring, &self.rings, &self.bus_waker);
                has_wakeups |= peer != ThreadId::BUS;
            }
        }
        let may_continue = has_hosted && turns_left > 0 && self.hosting.continuations < MAX_CONTINUATIONS;
        // A reply must leave the plane with the turn that released it, or the next would withhold it again, behind later ones.
        let has_output = has_wakeups || !self.state.plane.output.replies.segments.is_empty();
        if may_continue && !has_output && self.state.port.has_messages() {
            self.hosting.continuations += 1;
        } else {
            self.hosting.continuations = 0;
            self.state.commit(self.completions.is_empty());
        }
        Ok(())
    }

    /// Returns whether the core can sleep without its state, because it has nothing to send or to close.
    #[inline]
    pub(super) fn may_lend(&self) -> bool {
        self.state.is_packed() && self.state.is_quiet() && self.to_close.is_empty() && !self.secure.has_output()
    }

    /// Sleeps for at most `time`, and lends the state meanwhile.
    pub(super) fn sleep_as_lender(mut self: Box<Self>, time: Duration) -> io::Result<Box<Self>> {
        self.loan.lend(self.state);
        let mut wait = Wait::AtMost(time);
        let state = loop {
            self.ring.turn(&self.send_buffer, wait)?;
            if let Some(state) = self.loan.reclaim() {
                break state;
            }
            self.ring.completions(&mut self.reaped)?;
            // That may have consumed the borrower's wakeup.
            if let Some(state) = self.loan.reclaim() {
                break state;
            }
            wait = RECLAIM_WAIT;
        };
        self.state = state.downcast().expect("a borrower returns what it took");
        self.state.port.end_park();
        self.reap()?;
        Ok(self)
    }

    /// Publishes this thread's load, and activates all cores if it is overloaded.
    #[inline]
    pub(super) fn measure_load(&mut self) {
        let (now_ns, cpu_ns) = self.state.plane.stats.probe.cpu_reading();
        if let Some(is_overloaded) = self.meter.measure(Reading { now_ns, cpu_ns }, clock::thread_switches) {
            let active = &self.state.plane.options.common.active;
            active.show_cpu(self.state.plane.core().index(), cpu_ns);
            if is_overloaded {
                active.spread(now_ns);
            }
        }
    }

    /// Activates all cores after a long turn, unless the thread was only descheduled or waiting for a disk.
    #[cold]
    pub(super) fn check_long_turn(&mut self) {
        let (_, cpu_ns) = self.state.plane.stats.probe.cpu_reading();
        if clock::thread_cpu_ns().saturating_sub(cpu_ns) > long_turn_ns() {
            self.state.plane.options.common.active.spread(self.state.idle_since);
        }
    }

    /// On core 0, reduces the active cores if the load allows.
    pub(super) fn pack_cores(&mut self, now_ns: u64) {
        let options = &self.state.plane.options;
        if options.core == CoreId(0) {
            self.packer.tick(&options.common.active, now_ns, options.owners.active(), options.cores);
        }
    }
}

impl CoreState {
    /// Returns whether nothing waits to be sent, or for the core's own thread.
    #[inline]
    fn is_quiet(&self) -> bool {
        let output = &self.plane.output;
        output.replies.segments.is_empty()
            && output.closing.is_empty()
            && output.actions.is_empty()
            && self.backlog.is_empty()
            && self.reply_gate.oldest_ns().is_none()
            && !self.reply_gate.has_messages()
            && !self.plane.relocations.has_leaving()
            && self.plane.is_portable()
    }

    fn has_portable_message(&mut self) -> bool {
        self.port.look();
        self.port.peek().is_some_and(Message::is_portable)
    }

    /// Runs a turn without client input, timers or a commit. Returns whether the core's own thread can sleep on.
    fn run_as_guest(&mut self, wake: impl FnMut(ThreadId)) -> bool {
        let (started, deadline) = (clock::monotonic_ns(), self.plane.next_deadline());
        self.set_clocks(started);
        self.plane.stats.counters.guest_turns += 1;
        let mut has_work = !self.take_portable_messages();
        if !has_work {
            self.plane.set_stamp(self.port.stamp_at(started));
            has_work = self.plane.idle_work();
        }
        self.plane.measure_changed_clients();
        self.plane.publish_usage();
        self.end_turn();
        self.submit();
        self.flush_messages(wake);
        if !self.plane.output.replies.segments.is_empty() {
            self.withhold(self.awaited());
        }
        self.stop_clocks(started, None);
        self.reset_arena();
        has_work |= self.plane.has_end_of_turn_work()
            || self.plane.has_link_orders()
            || self.plane.push.monitors.holds_lines()
            || !self.plane.outbox.is_empty()
            || self.plane.next_deadline() != deadline;
        !has_work && self.is_quiet() && self.port.prepare_park()
    }

    /// Like `DataCore::take_messages`. Returns false if a message is left.
    fn take_portable_messages(&mut self) -> bool {
        self.port.look();
        let (mut cut, mut is_drained) = (None, false);
        for _ in 0..Threshold::MessagesPerTurn.get() * self.port.nodes() {
            if !self.is_quiet() || self.port.peek().is_some_and(|it| !it.is_portable()) {
                break;
            }
            let Some(from) = self.port.advance().map(ThreadId::at) else {
                self.plane.stats.count_deferred(&mut self.plane.now);
                is_drained = !self.plane.grant_when_drained(&mut self.port, &mut cut, &self.bump);
                if is_drained {
                    break;
                }
                continue;
            };
            if let Some(message) = self.take_message(from) {
                self.plane.message(from, message, &self.bump);
            }
        }
        self.plane.stats.count_deferred(&mut self.plane.now);
        is_drained
    }
}
