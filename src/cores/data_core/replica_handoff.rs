//! Hands replica connections to the bus core.
//!
//! The socket's pending receive must complete first, so that no bytes are lost. With io_uring, a client socket is a registered
//! file, which only this core's ring can use. The ring therefore converts it into an ordinary descriptor, which is sent to the
//! bus core with the buffered input. Linux before 6.8 lacks this conversion, so on those kernels a duplicate descriptor is kept
//! for every connection from the start.

use crate::data_core::DataCore;
use coreslot_plane::message::replication::ReplicaHandoff;
use coreslot_plane::message::{Message, ThreadId};
use coreslot_ring::Socket;
use std::any::Any;
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;

/// Handoffs in progress.
#[derive(Default)]
pub(crate) struct ReplicaHandoffs {
    pending: HashMap<Socket, Box<ReplicaHandoff>>,
    /// Duplicate descriptors for kernels before 6.8.
    duplicates: HashMap<Socket, OwnedFd>,
}

impl ReplicaHandoffs {
    /// Returns whether this socket is being handed off.
    pub fn has(&self, socket: Socket) -> bool {
        !self.pending.is_empty() && self.pending.contains_key(&socket)
    }

    /// Buffers received bytes if the socket is being handed off.
    pub fn feed_input(&mut self, socket: Socket, bytes: &[u8]) {
        if !self.pending.is_empty()
            && let Some(handoff) = self.pending.get_mut(&socket)
        {
            handoff.input.extend_from_slice(bytes);
        }
    }

    /// Keeps a duplicate of a new connection's descriptor.
    pub fn keep(&mut self, socket: Socket, fd: &OwnedFd) {
        if let Ok(fd) = fd.try_clone() {
            self.duplicates.insert(socket, fd);
        }
    }

    /// Takes a socket's duplicate descriptor.
    pub fn take_duplicate(&mut self, socket: Socket) -> Option<OwnedFd> {
        self.duplicates.remove(&socket)
    }
}

impl DataCore {
    /// Starts the handoff of a replica whose replies are sent.
    pub(crate) fn begin_handoff(&mut self, socket: Socket, handoff: Box<ReplicaHandoff>) {
        self.handoffs.pending.insert(socket, handoff);
        if self.sockets.stop(&mut self.ring, socket) {
            self.ring.install(socket);
        }
    }

    /// Sends the connection to the bus core. Uses `fd`, or the duplicate descriptor if the ring could not provide one.
    pub(crate) fn finish_handoff(&mut self, socket: Socket, fd: io::Result<OwnedFd>) {
        let Some(mut handoff) = self.handoffs.pending.remove(&socket) else { return };
        let duplicate = self.handoffs.take_duplicate(socket);
        match fd.or_else(|error| duplicate.ok_or(error)) {
            Ok(fd) => {
                handoff.fd = Some(fd);
                handoff.tls = self.secure.take(socket).map(|session| session as Box<dyn Any + Send>);
                let bus = ThreadId::BUS;
                self.state.plane.outbox.queue().push((bus, Message::Depart(handoff)));
            }
            Err(error) => log::warn!("Failed to detach a replica connection from the ring: {error}"),
        }
        self.sockets.close(&mut self.ring, socket);
    }
}
