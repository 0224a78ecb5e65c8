//! The sockets of a core's [`links`](coreslot_plane::links) to other nodes. They use the same ring as client sockets.

use super::DataCore;
use super::admission::set_tcp_options;
use crate::acceptor::is_reserved_descriptor;
use crate::sockets::shrink_buffers;
use coreslot_base::hash::HashMap;
use coreslot_plane::links::{LinkId, Order};
use coreslot_ring::{Completion, Socket};
use coreslot_tls::Session;
use socket2::{Domain, Type};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Maps between links and sockets.
#[derive(Default)]
pub(super) struct LinkSockets {
    sockets: HashMap<LinkId, (Socket, Option<Session>)>,
    links: HashMap<Socket, LinkId>,
    tiny_io: bool,
}

impl LinkSockets {
    pub(super) fn new(tiny_io: bool) -> LinkSockets {
        LinkSockets { tiny_io, ..LinkSockets::default() }
    }

    /// Returns the link that a completion belongs to, if any.
    #[inline]
    pub(super) fn link_of(&self, completion: &Completion) -> Option<LinkId> {
        match completion {
            _ if self.links.is_empty() => None,
            Completion::Received(socket, ..) | Completion::ReceiveEnded(socket, _) | Completion::Sent(socket, ..) => {
                self.links.get(socket).copied()
            }
            _ => None,
        }
    }
}

impl DataCore {
    /// Executes the plane's pending link operations.
    #[inline]
    pub(super) fn serve_links(&mut self) {
        if self.state.plane.has_link_orders() {
            self.run_link_orders();
        }
    }

    fn run_link_orders(&mut self) {
        for order in self.state.plane.take_link_orders() {
            match order {
                Order::Dial(link, address) => {
                    if let Err(error) = self.dial(link, address) {
                        log::debug!("Can't connect to {address}: {error}");
                        self.state.plane.link_lost(link, &self.state.bump);
                    }
                }
                Order::Send(link) => self.send_for_link(link),
                Order::Close(link) => {
                    let Some((socket, _)) = self.links.sockets.remove(&link) else { continue };
                    self.links.links.remove(&socket);
                    self.handoffs.take_duplicate(socket);
                    self.sockets.close(&mut self.ring, socket);
                }
            }
        }
    }

    /// Starts a nonblocking connect. The first send on the socket completes only after the connect, and fails if the connect
    /// did.
    fn dial(&mut self, link: LinkId, address: SocketAddr) -> io::Result<()> {
        let session = self.state.plane.settings.proxy.tls.then(|| self.secure.identity.connect()).transpose();
        let session = session.map_err(|error| io::Error::other(error.to_string()))?;
        let stream = socket2::Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
        if is_reserved_descriptor(&stream) {
            return Err(io::Error::other("too many open files: raise ulimit -n"));
        }
        if self.links.tiny_io {
            shrink_buffers(&stream)?;
        }
        if link.is_migrate_link() {
            // Closing must discard unsent data. A RESTORE that arrived after its timeout would overwrite a newer value.
            stream.set_linger(Some(Duration::ZERO))?;
        }
        match stream.connect(&address.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
            _ => stream.set_nonblocking(false)?,
        }
        let fd = OwnedFd::from(stream);
        set_tcp_options(&fd, self.state.plane.settings.tcp_keepalive);
        let socket = self.sockets.open().filter(|socket| self.register_with_ring(*socket, fd));
        let socket = socket.ok_or_else(|| io::Error::other("this core has reached its socket limit"))?;
        self.links.sockets.insert(link, (socket, session));
        self.links.links.insert(socket, link);
        self.sockets.receive(&mut self.ring, socket);
        Ok(())
    }

    fn send_for_link(&mut self, link: LinkId) {
        let Some((socket, session)) = self.links.sockets.get_mut(&link) else { return };
        if self.sockets.is_sending(*socket) {
            return;
        }
        let mut bytes = self.state.plane.take_link_output(link);
        if let Some(session) = session {
            if session.send(&std::mem::take(&mut bytes)).is_err() {
                return self.state.plane.link_lost(link, &self.state.bump);
            }
            session.take_output(&mut bytes);
        }
        if !bytes.is_empty() {
            self.sockets.send_owned(&mut self.ring, *socket, bytes);
        }
    }

    /// Handles a completion on a link.
    pub(super) fn complete_for_link(&mut self, link: LinkId, completion: Completion) -> io::Result<()> {
        let is_alive = match completion {
            Completion::Received(_, buffer, length) => {
                let (mut bytes, mut plain, mut is_alive) = (self.ring.buffer(&buffer, length), Vec::new(), true);
                if let Some((_, Some(session))) = self.links.sockets.get_mut(&link) {
                    is_alive = session.receive(bytes, &mut plain).is_ok();
                    bytes = &plain;
                    if session.has_output() {
                        self.state.plane.send_later(link);
                    }
                }
                if !bytes.is_empty() {
                    self.state.plane.link_received(link, bytes, &self.state.bump);
                }
                self.ring.release(buffer);
                is_alive
            }
            Completion::ReceiveEnded(socket, result) => {
                self.sockets.receive_ended(&mut self.ring, socket);
                let is_open =
                    result.is_err_and(|error| matches!(error.raw_os_error(), Some(libc::ENOBUFS | libc::ECANCELED)));
                if is_open {
                    self.sockets.receive(&mut self.ring, socket);
                }
                is_open
            }
            Completion::Sent(socket, _, result) => {
                self.sockets.sent(&mut self.ring, socket);
                self.state.plane.send_later(link);
                let session = self.links.sockets.get(&link).and_then(|(_, session)| session.as_ref());
                if result.is_ok() && !session.is_some_and(Session::is_handshaking) {
                    self.state.plane.link_connected(link);
                }
                result.is_ok()
            }
            _ => true,
        };
        if !is_alive {
            self.state.plane.link_lost(link, &self.state.bump);
        }
        self.flush_large_output()
    }
}
