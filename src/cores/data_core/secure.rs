//! Clients that speak TLS: what comes from their sockets is decrypted before the plane sees it, and what the plane says to
//! them is encrypted when its send is planned. So everything behind that, which waits for a slow socket, is ready for it.
//! Only replies with very long strings wait as they are, and are encrypted piece by piece as they leave.
//!
//! Invariants: what a session has to say leaves in the order in which it was encrypted; a client without TLS costs one look
//! at a table, which is empty on a node without such clients.

use super::admission::{PROTECTED, is_protected};
use super::{DataCore, hear};
use crate::base::limits;
use crate::base::parcel::Parcel;
use crate::cores::sockets::client_of;
use crate::ring::{BufferId, Socket};
use crate::tls::{Identity, Session};
use std::ops::Range;

/// Bytes that are encrypted at once.
const PIECE: usize = 64 * 1024;

/// See the module's header.
pub(super) struct Secure {
    pub(super) identity: Identity,
    /// By the slots of their sockets.
    sessions: Vec<Option<Box<Session>>>,
    /// Those that have something to say that is no reply.
    speaking: Vec<Socket>,
    /// What was decrypted last: the memory is used again.
    plain: Vec<u8>,
}

impl Secure {
    pub(super) fn new(identity: Identity) -> Secure {
        Secure { identity, sessions: Vec::new(), speaking: Vec::new(), plain: Vec::new() }
    }

    /// Returns whether this socket speaks TLS.
    #[inline]
    pub(super) fn has(&self, socket: Socket) -> bool {
        self.sessions.get(socket.slot as usize).is_some_and(Option::is_some)
    }

    /// A connection was accepted; whether it can be served.
    pub(super) fn accept(&mut self, socket: Socket) -> bool {
        match self.identity.accept() {
            Ok(session) => self.put(socket, Box::new(session)),
            Err(error) => log::warn!("Error accepting a client connection: {error}"),
        }
        self.has(socket)
    }

    /// Gives a socket its session.
    pub(super) fn put(&mut self, socket: Socket, session: Box<Session>) {
        let place = socket.slot as usize;
        self.sessions.resize_with(self.sessions.len().max(place + 1), || None);
        self.sessions[place] = Some(session);
    }

    /// The session of a socket that is given away or closed.
    pub(super) fn take(&mut self, socket: Socket) -> Option<Box<Session>> {
        self.sessions.get_mut(socket.slot as usize)?.take()
    }

    /// Encrypts a part of `bytes`, if this socket wants that: where in `bytes` that is which is to be sent.
    #[inline]
    pub(super) fn seal(&mut self, socket: Socket, bytes: &mut Vec<u8>, part: Range<usize>) -> Range<usize> {
        match self.sessions.get_mut(socket.slot as usize) {
            Some(Some(session)) => encrypt(session, bytes, part),
            _ => part,
        }
    }

    /// Returns what is to be sent for a parcel.
    pub(super) fn seal_parcel(&mut self, socket: Socket, parcel: Parcel) -> Parcel {
        if !self.has(socket) {
            return parcel;
        }
        let mut sealed = Vec::new();
        self.seal_parcels(socket, &[parcel], &mut sealed);
        sealed.into()
    }

    /// Appends to `wire` what the session of this socket makes of `parcels`.
    pub(super) fn seal_parcels(&mut self, socket: Socket, parcels: &[Parcel], wire: &mut Vec<u8>) {
        let Some(Some(session)) = self.sessions.get_mut(socket.slot as usize) else { return };
        // If that fails, nothing can be received either, which ends the connection.
        let _ = parcels.iter().try_for_each(|parcel| session.send_into(parcel, wire));
    }
}

/// Puts what `session` makes of a part of `bytes` behind them, with all else that it has to say.
fn encrypt(session: &mut Session, bytes: &mut Vec<u8>, part: Range<usize>) -> Range<usize> {
    let start = bytes.len();
    for piece in part.clone().step_by(PIECE) {
        if session.send(&bytes[piece..part.end.min(piece + PIECE)]).is_err() {
            // Then nothing can be received, either: that ends the connection.
            break;
        }
        session.take_output(bytes);
    }
    session.take_output(bytes);
    start..bytes.len()
}

impl DataCore {
    /// Bytes came from a client that speaks TLS, or from one that is leaving.
    pub(super) fn received_secure(&mut self, socket: Socket, buffer: &BufferId, length: usize) {
        let Some(Some(session)) = self.secure.sessions.get_mut(socket.slot as usize) else { return };
        let mut plain = std::mem::take(&mut self.secure.plain);
        let was_greeting = session.is_handshaking();
        let result = session.receive(self.ring.buffer(buffer, length), &mut plain);
        let (is_greeting, is_closed) = (session.is_handshaking(), session.is_closed());
        if session.has_output() {
            self.secure.speaking.push(socket);
        }
        if was_greeting && !is_greeting && self.denies(socket) {
            return;
        }
        if !plain.is_empty() {
            hear(&mut self.plane, &mut self.handoffs, &self.bump, socket, &plain);
            plain.clear();
            plain.shrink_to(limits::KEEP_INPUT);
        }
        self.secure.plain = plain;
        if self.plane.clients.get(client_of(socket)).is_none() {
            return;
        }
        if let Err(error) = result {
            if is_greeting {
                log::warn!(
                    "Error accepting a client connection: {error} ({})",
                    self.plane.client_line(client_of(socket).index)
                );
            }
            self.peer_is_gone(socket);
        } else if is_closed {
            self.plane.input_ended(client_of(socket).index);
        }
    }

    /// Closes a client that has no business here, now that it can be told so.
    fn denies(&mut self, socket: Socket) -> bool {
        let client = self.plane.clients.get(client_of(socket));
        let denied = client.is_some_and(|client| is_protected(&self.plane, client.session.ends.local));
        if denied {
            if let Some(Some(session)) = self.secure.sessions.get_mut(socket.slot as usize) {
                // What can't be said does not matter to one that is closed.
                let _ = session.send(PROTECTED.as_bytes());
            }
            self.plane.close(client_of(socket).index);
        }
        denied
    }

    /// Plans to send what sessions have to say that was in no reply. One that leaves takes it along.
    pub(super) fn plan_handshakes(&mut self) {
        for socket in std::mem::take(&mut self.secure.speaking) {
            if self.handoffs.has(socket) {
                continue;
            }
            // A client can make its session speak without end, and not listen.
            if self.plane.clients.get(client_of(socket)).is_some()
                && self.plane.over_output_limit(client_of(socket).index, 0)
            {
                self.plane.close(client_of(socket).index);
                continue;
            }
            let part = self.secure.seal(socket, &mut self.send_buffer.bytes, 0..0);
            self.plan_send(socket, part);
        }
    }

    /// A socket is about to be closed: the other side is told, if the socket takes that at once.
    pub(super) fn end_session(&mut self, socket: Socket) {
        let Some(mut session) = self.secure.take(socket) else { return };
        session.close();
        let mut last = Vec::new();
        session.take_output(&mut last);
        if !last.is_empty() && !self.sockets.is_sending(socket) {
            self.sockets.send_owned(&mut self.ring, socket, last);
        }
    }
}
