//! Hands replica connections to the bus core.
//!
//! The receive must end first, so that no bytes are lost. The ring then converts its registered file into a descriptor,
//! which is sent along with the buffered input. Kernels before 6.8 cannot do this, so there each connection keeps a
//! duplicate descriptor from the start.

use crate::cores::data_core::DataCore;
use crate::data::plane::message::replication::ReplicaHandoff;
use crate::data::plane::message::{Message, ThreadId};
use crate::ring::Socket;
use std::any::Any;
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;

/// Handoffs in progress.
#[derive(Default)]
pub(crate) struct ReplicaHandoffs {
    leaving: HashMap<Socket, Box<ReplicaHandoff>>,
    /// Duplicate descriptors for kernels before 6.8.
    spares: HashMap<Socket, OwnedFd>,
}

impl ReplicaHandoffs {
    /// Returns whether this socket is being handed off.
    pub fn has(&self, socket: Socket) -> bool {
        !self.leaving.is_empty() && self.leaving.contains_key(&socket)
    }

    /// Buffers received bytes if the socket is being handed off.
    pub fn feed_input(&mut self, socket: Socket, bytes: &[u8]) {
        if !self.leaving.is_empty()
            && let Some(handoff) = self.leaving.get_mut(&socket)
        {
            handoff.input.extend_from_slice(bytes);
        }
    }

    /// Keeps a duplicate of a new connection's descriptor.
    pub fn keep(&mut self, socket: Socket, fd: &OwnedFd) {
        if let Ok(fd) = fd.try_clone() {
            self.spares.insert(socket, fd);
        }
    }

    /// Takes a socket's duplicate descriptor.
    pub fn take_spare(&mut self, socket: Socket) -> Option<OwnedFd> {
        self.spares.remove(&socket)
    }
}

impl DataCore {
    /// Starts the handoff of a replica whose replies are sent.
    pub(crate) fn depart(&mut self, socket: Socket, handoff: Box<ReplicaHandoff>) {
        self.handoffs.leaving.insert(socket, handoff);
        if self.sockets.stop(&mut self.ring, socket) {
            self.ring.install(socket);
        }
    }

    /// Completes the handoff with the ring's descriptor or the duplicate.
    pub(crate) fn departed(&mut self, socket: Socket, fd: io::Result<OwnedFd>) {
        let Some(mut handoff) = self.handoffs.leaving.remove(&socket) else { return };
        let spare = self.handoffs.take_spare(socket);
        match fd.or_else(|error| spare.ok_or(error)) {
            Ok(fd) => {
                handoff.fd = Some(fd);
                handoff.tls = self.secure.take(socket).map(|session| session as Box<dyn Any + Send>);
                let bus = ThreadId::BUS;
                self.plane.outbox.queue().push((bus, Message::Depart(handoff)));
            }
            Err(error) => log::warn!("Failed to detach a replica connection from the ring: {error}"),
        }
        self.sockets.close(&mut self.ring, socket);
    }
}
