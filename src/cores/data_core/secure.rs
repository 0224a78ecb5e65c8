//! TLS for client connections.
//!
//! Input is decrypted before the plane sees it. Output is encrypted before the first attempt to send it, so a slow client's
//! queued output is ciphertext. Only replies with very long strings are queued as plaintext and encrypted chunk by chunk.
//!
//! Invariants: records are sent in the order in which they were encrypted. The only overhead for a plaintext client is one
//! lookup in the session table, which is empty if no client has used TLS.

use super::admission::{PROTECTED, is_protected};
use super::handshakes::Handshakes;
use super::{DataCore, feed_input};
use crate::sockets::client_of;
use coreslot_base::limits;
use coreslot_base::parcel::Parcel;
use coreslot_ring::{BufferId, Socket};
use coreslot_tls::{Error, Identity, Session};
use std::ops::Range;

/// The maximum number of bytes encrypted in one call.
const ENCRYPT_CHUNK: usize = 64 * 1024;

/// The TLS sessions of one core.
pub(super) struct TlsSessions {
    pub(super) identity: Identity,
    pub(super) handshakes: Handshakes,
    /// Indexed by `Socket::slot` (not a hash slot).
    sessions: Vec<Option<Box<Session>>>,
    /// Sessions with pending protocol output, such as handshake records.
    pending_output: Vec<Socket>,
    /// Reusable decryption buffer.
    plain: Vec<u8>,
}

impl TlsSessions {
    pub(super) fn new(identity: Identity) -> TlsSessions {
        TlsSessions {
            identity,
            handshakes: Handshakes::default(),
            sessions: Vec::new(),
            pending_output: Vec::new(),
            plain: Vec::new(),
        }
    }

    /// Returns whether this socket uses TLS.
    #[inline]
    pub(super) fn has(&self, socket: Socket) -> bool {
        self.sessions.get(socket.slot as usize).is_some_and(Option::is_some)
    }

    /// Returns whether a session has protocol output.
    #[inline]
    pub(super) fn has_output(&self) -> bool {
        !self.pending_output.is_empty()
    }

    /// Creates a session for a new connection. Returns whether that succeeded.
    pub(super) fn accept(&mut self, socket: Socket) -> bool {
        match self.identity.accept() {
            Ok(session) => self.put(socket, Box::new(session)),
            Err(error) => log::warn!("Error accepting a client connection: {error}"),
        }
        self.has(socket)
    }

    /// Sets a socket's session.
    pub(super) fn put(&mut self, socket: Socket, session: Box<Session>) {
        let index = socket.slot as usize;
        self.sessions.resize_with(self.sessions.len().max(index + 1), || None);
        self.sessions[index] = Some(session);
    }

    /// Removes a socket's session.
    pub(super) fn take(&mut self, socket: Socket) -> Option<Box<Session>> {
        self.handshakes.take(socket);
        self.sessions.get_mut(socket.slot as usize)?.take()
    }

    /// Encrypts `part` if the socket uses TLS. Returns the range of `bytes` to send.
    #[inline]
    pub(super) fn seal(&mut self, socket: Socket, bytes: &mut Vec<u8>, part: Range<usize>) -> Range<usize> {
        match self.sessions.get_mut(socket.slot as usize) {
            Some(Some(session)) => encrypt(session, bytes, part),
            _ => part,
        }
    }

    /// Encrypts a parcel (a slice of a shared buffer) if the socket uses TLS.
    pub(super) fn seal_parcel(&mut self, socket: Socket, parcel: Parcel) -> Parcel {
        if !self.has(socket) {
            return parcel;
        }
        let mut sealed = Vec::new();
        self.seal_parcels(socket, &[parcel], &mut sealed);
        sealed.into()
    }

    /// Encrypts `parcels` and appends them to `wire`.
    pub(super) fn seal_parcels(&mut self, socket: Socket, parcels: &[Parcel], wire: &mut Vec<u8>) {
        let Some(Some(session)) = self.sessions.get_mut(socket.slot as usize) else { return };
        // An error can be ignored here: the session's next receive fails too, and closes the connection.
        let _ = parcels.iter().try_for_each(|parcel| session.send_into(parcel, wire));
    }
}

/// Encrypts `bytes[part]`, and appends the result and any other pending TLS records to `bytes`. Returns the appended range.
fn encrypt(session: &mut Session, bytes: &mut Vec<u8>, part: Range<usize>) -> Range<usize> {
    let start = bytes.len();
    for offset in part.clone().step_by(ENCRYPT_CHUNK) {
        if session.send(&bytes[offset..part.end.min(offset + ENCRYPT_CHUNK)]).is_err() {
            // No error handling is needed here: the session's next receive fails too, and closes the connection.
            break;
        }
        session.take_output(bytes);
    }
    session.take_output(bytes);
    start..bytes.len()
}

impl DataCore {
    /// Decrypts and handles received bytes.
    pub(super) fn received_secure(&mut self, socket: Socket, buffer: &BufferId, length: usize) {
        let Some(Some(session)) = self.secure.sessions.get_mut(socket.slot as usize) else { return };
        let bytes = self.ring.buffer(buffer, length);
        if !session.is_handshaking() {
            let result = session.receive(bytes, &mut self.secure.plain);
            self.decrypted(socket, result, false);
        } else if !self.secure.handshakes.push(socket, bytes, session.has_input()) {
            self.run_handshake(socket);
        }
    }

    /// Processes a connection's queued input, if any.
    pub(super) fn run_handshake(&mut self, socket: Socket) {
        let Some(input) = self.secure.handshakes.take(socket) else { return };
        let Some(Some(session)) = self.secure.sessions.get_mut(socket.slot as usize) else { return };
        let result = session.receive(&input, &mut self.secure.plain);
        self.state.plane.read_clocks();
        self.decrypted(socket, result, true);
    }

    /// Handles the end of a connection's input. Commands can follow the last message of a handshake, but not the first.
    pub(super) fn end_handshake(&mut self, socket: Socket) {
        if matches!(self.secure.sessions.get(socket.slot as usize), Some(Some(session)) if session.has_input()) {
            self.run_handshake(socket);
        }
    }

    fn decrypted(&mut self, socket: Socket, result: Result<(), Error>, was_handshaking: bool) {
        let mut plain = std::mem::take(&mut self.secure.plain);
        let Some(Some(session)) = self.secure.sessions.get_mut(socket.slot as usize) else { return };
        let (in_handshake, is_closed) = (session.is_handshaking(), session.is_closed());
        if session.has_output() {
            self.secure.pending_output.push(socket);
        }
        if was_handshaking
            && !in_handshake
            && let Some(field) = self.state.plane.settings.server.certificate_user
            && self.state.plane.clients.get(client_of(socket)).is_some()
        {
            let client = &mut self.state.plane.clients[client_of(socket).index];
            self.state.plane.access.authenticate_by_certificate(
                client,
                &session.peer_names(field),
                self.state.plane.now,
            );
        }
        if was_handshaking && !in_handshake && self.enforce_protected_mode(socket) {
            return;
        }
        if !plain.is_empty() {
            feed_input(&mut self.state.plane, &mut self.handoffs, &self.state.bump, socket, &plain);
            plain.clear();
            plain.shrink_to(limits::KEEP_INPUT);
        }
        self.secure.plain = plain;
        if self.state.plane.clients.get(client_of(socket)).is_none() {
            return;
        }
        if let Err(error) = result {
            if in_handshake {
                log::warn!(
                    "Error accepting a client connection: {error} ({})",
                    self.state.plane.clients[client_of(socket).index].describe_for_log(self.state.plane.now.unix_ms)
                );
            }
            self.connection_lost(socket);
        } else if is_closed {
            self.state.plane.input_ended(client_of(socket).index);
        }
    }

    /// Enforces protected mode after the handshake. Returns whether the client was closed.
    fn enforce_protected_mode(&mut self, socket: Socket) -> bool {
        let client = self.state.plane.clients.get(client_of(socket));
        let denied = client.is_some_and(|client| is_protected(&self.state.plane, client.session.ends.local));
        if denied {
            if let Some(Some(session)) = self.secure.sessions.get_mut(socket.slot as usize) {
                // Best effort: the client is closed anyway.
                let _ = session.send(PROTECTED.as_bytes());
            }
            self.state.plane.close(client_of(socket).index);
        }
        denied
    }

    /// Schedules the sending of TLS protocol records, such as handshake messages, that did not go out with a reply. Skips sockets
    /// that are being handed off to the bus core, because their pending records move there with the session.
    pub(super) fn plan_handshakes(&mut self) {
        for socket in std::mem::take(&mut self.secure.pending_output) {
            if self.handoffs.has(socket) {
                continue;
            }
            // Enforce the output limit here too, because a client can trigger unbounded TLS output without reading it.
            if self.state.plane.clients.get(client_of(socket)).is_some()
                && self.state.plane.enforce_output_limit(client_of(socket).index, 0)
            {
                continue;
            }
            let part = self.secure.seal(socket, &mut self.send_buffer.bytes, 0..0);
            self.plan_send(socket, part);
        }
    }

    /// Sends a best-effort `close_notify` before the socket closes.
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
