//! Receives long arguments of non-TLS clients in place ([`Ring::receive_into`](crate::ring::Ring)).
//!
//! A multishot receive drains the socket before its data is parsed. It is therefore cancelled when a long argument starts, and
//! rearmed after the first received buffer that is not part of a long argument.

use super::DataCore;
use crate::base::limits;
use crate::cores::sockets::client_of;
use crate::ring::{Landing, Socket};

impl DataCore {
    /// Cancels the multishot receive after a full buffer if much of a long argument is missing.
    pub(super) fn look_for_long_argument(&mut self, socket: Socket) {
        if self.may_land(socket) && self.plane.awaits_long_argument(client_of(socket)) {
            self.sockets.expect_long(&mut self.ring, socket);
        }
    }

    /// Rearms a client's receive.
    pub(super) fn receive_more(&mut self, socket: Socket) {
        let may_land = self.may_land(socket);
        let lend = || may_land.then(|| self.plane.lend_long_argument(client_of(socket))).flatten();
        self.sockets.receive_or_land(&mut self.ring, socket, lend);
    }

    /// Returns a long argument's buffer to its client.
    pub(super) fn landed(&mut self, socket: Socket, mut landing: Box<Landing>) {
        self.policy.activity.saw(socket.slot);
        let bytes = std::mem::take(&mut landing.bytes);
        self.plane.long_argument_landed(client_of(socket), bytes, landing.tail(), &self.bump);
    }

    fn may_land(&self, socket: Socket) -> bool {
        !self.secure.has(socket) && self.ring.landing_bytes() < limits::LANDING_BYTES
    }
}
