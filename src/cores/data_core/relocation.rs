//! Moves sockets to another data core ([`relocation`](coreslot_plane::reassign::relocation)). They are detached from the ring
//! in the same way as replica sockets (`replica_handoff.rs`).

use super::{CoreState, DataCore};
use crate::sockets::{client_of, socket_of};
use coreslot_plane::message::{Message, Notice, Relocated, ThreadId};
use coreslot_plane::request::StallReason;
use coreslot_ring::Socket;
use coreslot_tls::Session;
use std::any::Any;
use std::io;
use std::os::fd::OwnedFd;

impl DataCore {
    /// Stops reading from the clients that wait to move and whose replies are sent. Resumes those that cannot move.
    #[inline(never)]
    pub(super) fn begin_relocations(&mut self) {
        // A pending action that resumes reading would start a receive on a socket that has been detached.
        self.execute_actions();
        let CoreState { plane, reply_gate, bump, .. } = &mut *self.state;
        let (core, is_sent) = (plane.core(), |client| !reply_gate.has_replies_for(client));
        while let Some(client) = plane.relocations.begin(&mut plane.clients, core, is_sent) {
            if self.sockets.stop(&mut self.ring, socket_of(client)) {
                self.ring.install(socket_of(client));
            }
        }
        while let Some(client) = plane.relocations.give_up(&plane.clients, plane.now.mono_ns) {
            plane.release(client.index, StallReason::Relocation, bump);
        }
    }

    /// Sends a connection to its new core. `fd` is the result of detaching the socket from the ring. If that failed and this
    /// core kept no duplicate of the descriptor, cancels the move.
    pub(super) fn send_connection(&mut self, socket: Socket, fd: io::Result<OwnedFd>) {
        let client = client_of(socket);
        if !self.state.plane.is_relocating(client) {
            return;
        }
        let Some(fd) = fd.ok().or_else(|| self.handoffs.take_duplicate(socket)) else {
            self.sockets.pause(&mut self.ring, socket, false);
            return self.state.plane.release(client.index, StallReason::Relocation, &self.state.bump);
        };
        let tls = self.secure.take(socket).map(|session| session as Box<dyn Any + Send>);
        self.state.plane.send_client(client.index, fd, tls);
    }

    /// Serves a connection that comes from another core.
    pub(super) fn take_connection(&mut self, from: ThreadId, Relocated { fd, tls, client, former }: Relocated) {
        self.state.plane.outbox.queue().push((from, Message::Notice(Notice::Relocated(former))));
        let Some(socket) = self.sockets.open() else {
            return log::warn!(
                "Closed a connection, because its core has no free socket. Restart with a higher maxclients."
            );
        };
        if !self.register_with_ring(socket, fd) {
            return;
        }
        if let Some(session) = tls.and_then(|tls| tls.downcast::<Session>().ok()) {
            self.secure.put(socket, session);
        }
        self.sockets.receive(&mut self.ring, socket);
        self.state.plane.take_client(client_of(socket), client, &self.state.bump);
    }
}
