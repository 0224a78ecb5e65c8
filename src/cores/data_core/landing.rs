//! *Landing*: receives a non-TLS client's long argument directly into the argument's own buffer
//! ([`Ring::receive_into`](coreslot_ring::Ring)).
//!
//! Sockets normally use a multishot receive, which keeps reading into the ring's shared buffers without waiting for the parser.
//! It would consume the argument before it could land, so it is cancelled when a long argument starts. It is rearmed after the
//! first received buffer that is not part of a long argument.

use super::DataCore;
use crate::sockets::client_of;
use coreslot_base::limits;
use coreslot_ring::{Landing, Socket};

impl DataCore {
    /// Cancels the multishot receive if a large part of a long argument has yet to arrive. Called after a receive has filled
    /// its buffer.
    pub(super) fn look_for_long_argument(&mut self, socket: Socket) {
        if self.may_land(socket) && self.state.plane.awaits_long_argument(client_of(socket)) {
            self.sockets.expect_long(&mut self.ring, socket);
        }
    }

    /// Rearms a client's receive.
    pub(super) fn receive_more(&mut self, socket: Socket) {
        let may_land = self.may_land(socket);
        let share = landing_share(self.ring.landing_bytes());
        let take_buffer = || {
            let (bytes, wanted) = may_land.then(|| self.state.plane.lend_long_argument(client_of(socket)))??;
            Some((bytes, wanted.min(share)))
        };
        self.sockets.receive_or_land(&mut self.ring, socket, take_buffer);
    }

    /// Handles a completed direct receive by passing the long argument's buffer back to the plane.
    pub(super) fn landed(&mut self, socket: Socket, mut landing: Box<Landing>) {
        self.state.policy.activity.record_input(socket.slot);
        let bytes = std::mem::take(&mut landing.bytes);
        self.state.plane.long_argument_landed(client_of(socket), bytes, landing.tail(), &self.state.bump);
    }

    fn may_land(&self, socket: Socket) -> bool {
        !self.secure.has(socket) && self.ring.landing_bytes() < limits::LANDING_BYTES
    }
}

/// Returns the most bytes of the next direct receive. It leaves most of the budget to other clients, which would otherwise have to copy.
fn landing_share(pending: usize) -> usize {
    (limits::LANDING_BYTES.saturating_sub(pending) / 4).max(limits::LANDED_FROM)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_clients_share_the_budget() {
        assert_eq!(landing_share(0), limits::LANDED_AT_ONCE);
        let mut pending = std::collections::VecDeque::from([0; 50]);
        for _ in 0..1000 {
            pending.pop_front();
            pending.push_back(landing_share(pending.iter().sum()).min(limits::LANDED_AT_ONCE));
        }
        assert!(pending.iter().sum::<usize>() < limits::LANDING_BYTES);
    }
}
