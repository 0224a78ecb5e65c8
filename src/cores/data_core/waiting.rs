//! Collects the inputs of the [wait policy](super::wait_policy), and applies its decision.

use super::DataCore;
use super::wait_policy::Outstanding;
use crate::clock;
use coreslot_ring::Wait;
use std::time::Duration;

/// No event announces that a client's replies were sent, so a core looks this often while one waits for that in order to move.
const LEAVING_POLL: Duration = Duration::from_micros(50);

impl DataCore {
    /// Sends the turn's replies, and waits for events unless there is `more` work. If the core can lend its state, only returns how
    /// long to sleep.
    pub(super) fn send_and_wait(&mut self, more: bool) -> std::io::Result<Option<Duration>> {
        let stays_awake = self.state.policy.stays_awake(self.state.plane.cron.awake_until, self.state.idle_since);
        let mut awaited = None;
        let wait = self.plan_wait(more || stays_awake, &mut awaited);
        if let (Wait::AtMost(time), None) = (wait, awaited)
            && self.may_lend()
        {
            return Ok(Some(time));
        }
        self.flush(wait)?;
        self.state.port.end_park();
        if awaited.is_some() {
            self.end_commit_wait()?;
        }
        if stays_awake && !more && self.completions.is_empty() && !self.state.port.has_messages() {
            let start = clock::monotonic_ns();
            std::thread::yield_now();
            self.state.policy.record_yield(start, clock::monotonic_ns());
        }
        Ok(None)
    }

    /// Passes the wake-up for a commit on to other cores. They are woken at once, because this core's next turn may be long.
    fn end_commit_wait(&mut self) -> std::io::Result<()> {
        let mut has_woken = false;
        self.state.group_commit.end_wait(self.state.plane.core(), |core| {
            match self.rings.get(core) {
                Some(target) => self.ring.wake(*target),
                None => self.state.group_commit.wake_core(core),
            }
            has_woken = true;
        });
        if has_woken { self.ring.submit() } else { Ok(()) }
    }

    /// Decides how to wait at the end of this turn. Before a sleep, marks this core as parked in the mesh, so that a core that
    /// sends it a message also wakes it. Sets `awaited` to the log position at which it may have asked to be woken.
    fn plan_wait(&mut self, has_work: bool, awaited: &mut Option<u64>) -> Wait {
        if let Some(delay) = self.state.policy.retry_delay(!self.state.backlog.is_empty(), self.state.idle_since) {
            if !delay.is_zero() && !has_work && self.state.port.prepare_park() {
                return Wait::AtMost(delay);
            }

            // Yield, because the thread that must drain the full queue may share this CPU.
            std::thread::yield_now();
            return Wait::Poll;
        }
        let has_output = self.state.plane.push.monitors.holds_lines()
            || self.state.plane.has_link_orders()
            || self.has_finished_clients();
        let has_input = !self.completions.is_empty() || !self.secure.handshakes.is_empty();
        if has_work || has_output || self.stopping || has_input {
            return Wait::Poll;
        }
        let now = self.state.idle_since;
        let mut timer = Duration::from_nanos(self.next_tick_ns.min(self.standby_until).saturating_sub(now).max(1000));
        if let Some(deadline) = self.state.plane.next_deadline() {
            timer =
                timer.min(Duration::from_micros(deadline.saturating_mul(1000).saturating_sub(clock::unix_us()).max(1)));
        }
        if self.state.plane.relocations.has_leaving() {
            timer = timer.min(LEAVING_POLL);
        }
        let (spin_ns, wait) = self.state.policy.decide(&self.outstanding(), &self.state.plane.settings, now, timer);
        *awaited = self.state.awaited_position();
        if spin_ns > 0 && !self.state.port.has_messages() && self.state.policy.tries_spin() {
            let has_succeeded = self.spin(now + spin_ns, *awaited);
            self.state.policy.record_spin(has_succeeded);
        }
        let will_be_woken = |position| self.state.group_commit.wake_at(position, self.state.plane.core());
        let sleeps = !matches!(wait, Wait::Poll) && awaited.is_none_or(will_be_woken) && self.state.port.prepare_park();
        if sleeps { wait } else { Wait::Poll }
    }

    /// Spins until a message arrives or the `awaited` log position is committed. Returns false if the time `until` is reached
    /// first.
    fn spin(&mut self, until: u64, awaited: Option<u64>) -> bool {
        while clock::monotonic_ns() < until {
            if self.state.port.has_messages()
                || awaited.is_some_and(|position| position <= self.state.group_commit.committed())
            {
                return true;
            }
            std::hint::spin_loop();
        }
        false
    }

    fn outstanding(&self) -> Outstanding {
        let confirmations = &self.state.plane.replication.confirmations;
        let is_gated = self.state.reply_gate.must_wait(self.state.awaited());
        Outstanding {
            short_hop: self.state.plane.outbox.awaits_short_hop(),
            query_or_lock: self.state.plane.cross_core.awaits_more_than_hops(),
            replies: is_gated || confirmations.waiting_clients() > 0,
            postponed: confirmations.postponed_since().is_some(),
            sync: confirmations.group.is_active(self.state.plane.now.mono_ns).then(|| {
                let gated = if is_gated { self.state.plane.output.replies.segments.len() } else { 0 };
                let waiting = confirmations.waiting_clients() + self.state.reply_gate.waiting_clients() + gated;
                (
                    confirmations.group.expected(waiting),
                    self.state.syncs_always().then(|| self.state.reply_gate.delay()),
                )
            }),
        }
    }

    /// Postpones this turn's requests to confirm writes under an `ack-policy`, if more clients are expected to write soon and can
    /// share the same fsync.
    pub(super) fn postpone_confirmations(&mut self) {
        let (confirmations, now) = (&self.state.plane.replication.confirmations, self.state.plane.now.mono_ns);
        if !confirmations.group.is_active(now) || self.state.plane.cross_core.awaits_more_than_hops() {
            return;
        }
        let missing = confirmations
            .group
            .missing(confirmations.waiting_clients() + self.state.plane.output.replies.segments.len());
        let waited = Duration::from_nanos(confirmations.postponed_since().map_or(0, |since| now.saturating_sub(since)));
        if self.state.policy.postpones(missing, waited, &self.state.plane.settings) {
            self.state.plane.replication.confirmations.postpone();
        }
    }
}
