//! Whom a busy core waits for before its next turn: half of its clients (`wakeup_batcher`), or those that are to share a sync
//! ([`sync_group`](crate::data::plane::replication::sync_group)). Clients whose replies are withheld send nothing before.

use super::DataCore;
use crate::contract::settings::Fsync;
use crate::data::plane::output::Out;
use std::time::Duration;

impl DataCore {
    /// Returns how many completions are worth waiting for, and how long.
    pub(super) fn gathers(&self) -> Option<(usize, Duration)> {
        let confirmations = &self.plane.replication.confirmations;
        let is_gated = self.reply_gate.must_wait(self.plane.awaited_batch());
        if confirmations.group.is_active(self.plane.now.mono_ns) {
            let gated = if is_gated { self.plane.output.replies.segments.len() } else { 0 };
            let waiting = confirmations.waiting_clients() + self.reply_gate.waiting_clients() + gated;
            let wait = self.busy.gathers_for_sync(confirmations.group.expected(waiting), self.batch_wait());
            return wait.and_then(|(events, patience)| Some((events, self.limit_by_disk(patience)?)));
        }
        self.busy.gathers(self.batch_wait()).filter(|_| !is_gated && !self.plane.awaits_confirmations())
    }

    /// Returns how much of a wait for more clients is worth the sync that it saves. Where the disk is quicker than the clients come
    /// back, it syncs for some of them while the others are served.
    fn limit_by_disk(&self, patience: Duration) -> Option<Duration> {
        let worth = if self.syncs_always() { self.reply_gate.delay() / 2 } else { patience };
        Some(patience.min(worth)).filter(|patience| patience.as_micros() > 0)
    }

    /// Decides whether the disk is asked at the end of this turn, or when more of the group has come.
    pub(super) fn hold_questions(&mut self) {
        let (confirmations, now) = (&self.plane.replication.confirmations, self.plane.now.mono_ns);
        if !confirmations.group.is_active(now) || self.plane.awaits_more_than_hops() {
            return;
        }
        let waiting = confirmations.waiting_clients() + self.plane.output.replies.segments.len();
        let waited = Duration::from_nanos(confirmations.unsent_since.map_or(0, |since| now.saturating_sub(since)));
        let wait = self.busy.gathers_for_sync(confirmations.group.missing(waiting), self.batch_wait());
        self.plane.replication.confirmations.are_held = wait.is_some_and(|(_, patience)| waited < patience / 2);
    }

    /// Notes that these replies wait for the append-only log.
    pub(super) fn note_gated(&mut self, out: &Out) {
        if self.syncs_always() {
            let (group, now) = (&mut self.plane.replication.confirmations.group, self.plane.now.mono_ns);
            out.segments.iter().for_each(|segment| group.join(segment.client.index, true, now));
        }
    }

    fn syncs_always(&self) -> bool {
        self.plane.settings.appendonly && self.plane.settings.appendfsync == Fsync::Always
    }

    fn batch_wait(&self) -> Duration {
        Duration::from_micros(self.plane.settings.batch_wait_us.into())
    }
}
