//! Stalling and resuming client input.

use crate::Plane;
use crate::client::Client;
use crate::request::StallReason;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_base::simulation::Threshold;

impl Plane {
    /// Suspends execution of a client's input.
    pub(crate) fn stall(&mut self, at: ClientSlot, reason: StallReason) {
        let client = &mut self.clients[at];
        client.stall = Some(reason);
        if reason == StallReason::Blocked || client.waits_for_replicas() {
            client.wait.cancel();
        }
        if reason.is_polled() {
            self.input.stalled_clients.push(client.reference);
            self.drop_if_paused(at);
        }
    }

    /// Resumes a client if it is stalled for `reason`.
    pub fn release(&mut self, at: ClientSlot, reason: StallReason, bump: &Bump) {
        let client = &mut self.clients[at];
        if client.stall != Some(reason) {
            return;
        }
        (client.stall, client.reading.blocked_ticks) = (None, 0);
        if client.session.closing {
            return;
        }
        if client.input.is_empty() {
            self.limit_input(at);
        } else {
            self.run_input(at, bump);
        }
    }

    /// Resumes a client whose reply queue has drained enough. Must be called whenever replies are delivered from that queue.
    pub(crate) fn resume_if_drained(&mut self, client: ClientRef, bump: &Bump) {
        let Some(Client { stall: Some(reason), queue, .. }) = self.clients.get(client) else { return };
        let max_pending = match reason {
            StallReason::Blocked | StallReason::Drain => 0,
            StallReason::Backlog => Threshold::MaxOwedReplies.get() / 2 - 1,
            _ => return,
        };
        if queue.len() <= max_pending {
            self.release(client.index, *reason, bump);
        }
    }

    /// Resumes reading from the socket of a client that stays blocked, buffering up to `client-query-buffer-limit`. A disconnect
    /// is seen only after all earlier input has been read. If reading stayed paused, the command of a disconnected client (BLPOP,
    /// for example) would remain blocked, and later consume an element that nobody receives.
    pub(crate) fn read_while_blocked(&mut self, at: ClientSlot) {
        if self.clients[at].reading.is_paused && self.may_wait_forever(at) {
            self.clients[at].reading.blocked_ticks += 1;
            self.limit_input(at);
        }
    }

    /// Retries clients stalled on the shard lock, a pause or an output flush.
    pub fn release_held(&mut self, bump: &Bump) {
        for reference in std::mem::take(&mut self.input.stalled_clients) {
            if let Some(reason) =
                self.clients.get(reference).and_then(|client| client.stall).filter(|stall| stall.is_polled())
            {
                self.release(reference.index, reason, bump);
            }
        }
    }
}
