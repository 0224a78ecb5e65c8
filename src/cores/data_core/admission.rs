//! Accepts or rejects new connections, and assigns them to cores.
//!
//! Core 0 accepts on the ports that all cores share. Core 1 watches them too, and takes over while core 0 is in a long turn. During
//! a burst of connections, the other cores are asked to help. They do not watch those ports, or each connection would wake them all.

use super::{ACCEPT_TOKEN, DataCore};
use crate::acceptor::{accept, is_reserved_descriptor};
use crate::clock;
use crate::sockets::client_of;
use coreslot_base::ids::CoreId;
use coreslot_base::limits;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_plane::Plane;
use coreslot_plane::message::{Ends, ListenerKind, Message, NewClient, ThreadId};
use coreslot_ring::Socket;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// The time after which a core stops accepting, or running TLS handshakes, and returns to its connected clients.
pub(super) const ADMISSION_NS: u64 = 1_000_000;

const MAX_CLIENTS_ERROR: &str = "-ERR max number of clients reached\r\n";

impl DataCore {
    /// Starts accepting once loading has finished, or is slow enough that clients should get LOADING errors.
    #[inline]
    pub(super) fn start_accepting(&mut self) {
        if self.state.plane.now.mono_ns >= self.standby_until {
            self.standby_until = u64::MAX;
            self.acceptor.watch_shared(true);
        }
        let disk = &self.state.plane.role.state().disk;
        if self.accept_paused && (!disk.loading || disk.loads_long) {
            self.accept_paused = false;
            self.ring.watch(self.acceptor.raw_fd(), ACCEPT_TOKEN);
        }
    }

    fn is_busy(&self, core: CoreId) -> bool {
        let duration = self.state.plane.options.common.busy.duration_ns(core, self.state.plane.now.mono_ns);
        core != self.state.plane.core() && duration > Threshold::LongTurnNs.get() as u64
    }

    /// Accepts pending connections.
    pub(super) fn accept_pending(&mut self) {
        let cores = self.state.plane.options.owners.active();
        let is_standby = self.state.plane.core() == CoreId(1);
        let stands_by = is_standby && !self.is_busy(CoreId(0));
        if stands_by {
            self.standby_until = self.standby_until.min(self.state.plane.now.mono_ns + limits::LONG_TURN_NS / 2);
            self.acceptor.watch_shared(false);
        }
        let mut result = Ok(());
        for (listener, kind) in self.acceptor.listeners() {
            if kind.is_shared && stands_by {
                continue;
            }
            RarePath::AcceptedByStandby.reached_if(kind.is_shared && is_standby);
            // Limit the number of pending `Message::Accept` requests. Each holds a reference to the listener, so the reference
            // count shows how many there are.
            let may_request_help = kind.is_shared && cores > 1 && Arc::strong_count(&listener) < 4 * cores;
            let max_count = if may_request_help { Threshold::AcceptBurst.get() } else { usize::MAX };
            match self.accept_from(&listener, kind, max_count) {
                Ok(true) if may_request_help => {
                    let requests =
                        (1..cores as u16).map(|core| (ThreadId(core), Message::Accept(listener.clone(), kind)));
                    self.state.plane.outbox.queue().extend(requests);
                }
                Ok(_) => {}
                Err(error) => result = result.and(self.acceptor.failed(&listener, error)),
            }
        }
        match result {
            Ok(()) => self.ring.watch(self.acceptor.raw_fd(), ACCEPT_TOKEN),
            Err(error) => {
                // Retry on the next tick. Connections stay in the listen backlog.
                log::warn!("Accepting client connection: {error}");
                self.accept_failed = true;
            }
        }
    }

    /// Accepts up to `max_count` connections, within this turn's limits. Returns whether more may be pending.
    fn accept_from(&mut self, listener: &OwnedFd, kind: ListenerKind, max_count: usize) -> io::Result<bool> {
        let deadline = clock::monotonic_ns() + ADMISSION_NS;
        for _ in 0..max_count.min(self.state.plane.options.common.admission.accepts()) {
            let admit = |fd| {
                if let Some((fd, kind)) = reject_if_reserved(&mut self.state.plane, fd, kind) {
                    self.accepted(kind, fd);
                }
            };
            if !accept(listener, 1, admit)? {
                return Ok(false);
            }
            if clock::monotonic_ns() > deadline {
                break;
            }
        }
        Ok(true)
    }

    /// Accepts connections from one of core 0's listeners, to help that core during a burst.
    pub(super) fn help_accept(&mut self, listener: &OwnedFd, kind: ListenerKind) {
        RarePath::AcceptShared.reached();
        // Ignore an accept error here: core 0 gets the same error, and handles it.
        _ = self.accept_from(listener, kind, usize::MAX);
    }

    /// Assigns a new connection to a core: in turn to those that are not busy if it arrived on a shared port, and otherwise to
    /// this core.
    fn accepted(&mut self, kind: ListenerKind, fd: OwnedFd) {
        let (new, options) = (describe(fd, kind), &self.state.plane.options);
        if !kind.is_shared {
            return self.adopt(new);
        }
        let active = options.owners.active() as u64;
        let mut turns = (0..active).map(|_| CoreId((options.common.connections.take() % active) as u8));
        let core = ThreadId::from(turns.find(|core| !self.is_busy(*core)).unwrap_or(self.state.plane.core()));
        if !options.common.admitted.try_take(self.state.plane.settings.maxclients) {
            self.refuse_as_full(new);
        } else if core == self.state.plane.core().into() {
            self.adopt_admitted(new);
        } else {
            self.state.plane.outbox.queue().push((core, Message::Admitted(Box::new(new))));
        }
    }

    /// Serves a connection that already counts toward `maxclients`.
    pub(super) fn adopt_admitted(&mut self, new: NewClient) {
        self.clients_counted += 1;
        self.adopt(new);
    }

    /// Updates this core's contribution to the node-wide client count.
    pub(super) fn report_client_count(&mut self) {
        let clients = self.state.plane.clients.len();
        self.state
            .plane
            .options
            .common
            .admitted
            .replace(std::mem::replace(&mut self.clients_counted, clients), clients);
    }

    pub(super) fn adopt(&mut self, new: NewClient) {
        // TLS clients are checked later, because they can receive the protected mode error only after the handshake.
        if !new.ends.tls && is_protected(&self.state.plane, new.ends.local) {
            refuse(new, PROTECTED);
            return;
        }
        let settings = &self.state.plane.settings;
        let has_room = self.state.plane.clients.len() < settings.maxclients;
        let Some(socket) = has_room.then(|| self.sockets.open()).flatten() else { return self.refuse_as_full(new) };
        let number = new.fd.as_raw_fd();
        let keepalive = settings.tcp_keepalive;
        set_tcp_options(&new.fd, keepalive);
        if !self.register_with_ring(socket, new.fd) {
            return;
        }
        if new.ends.tls && !self.secure.accept(socket) {
            self.sockets.close(&mut self.ring, socket);
            return;
        }
        self.state.plane.connected(client_of(socket), new.ends, number);
        self.sockets.receive(&mut self.ring, socket);
    }

    fn refuse_as_full(&mut self, new: NewClient) {
        self.state.plane.stats.counters.rejected_connections += 1;
        refuse(new, MAX_CLIENTS_ERROR);
    }

    /// Registers a descriptor with the ring. On failure, closes the socket and returns false.
    pub(super) fn register_with_ring(&mut self, socket: Socket, fd: OwnedFd) -> bool {
        if !self.ring.can_install() {
            self.handoffs.keep(socket, &fd);
        }
        let Err(error) = self.ring.adopt(socket, fd) else { return true };
        log::warn!("Failed to register a connection with the ring: {error}");
        self.handoffs.take_duplicate(socket);
        self.sockets.close(&mut self.ring, socket);
        false
    }
}

/// Rejects a connection that uses one of the `SPARE_DESCRIPTORS`, which are reserved for files such as the AOF. Call this
/// before the next accept, or a burst of connections would use them all.
fn reject_if_reserved(plane: &mut Plane, fd: OwnedFd, kind: ListenerKind) -> Option<(OwnedFd, ListenerKind)> {
    if !is_reserved_descriptor(&fd) {
        return Some((fd, kind));
    }
    plane.stats.counters.rejected_connections += 1;
    refuse(describe(fd, kind), MAX_CLIENTS_ERROR);
    None
}

/// Returns whether protected mode rejects a client.
pub(super) fn is_protected(plane: &Plane, local: bool) -> bool {
    plane.settings.protected_mode && plane.access.users().default_user().is_without_password() && !local
}

/// Closes a rejected connection. Sends `reason` first, unless the client expects TLS.
fn refuse(new: NewClient, reason: &str) {
    use std::io::Write;
    if new.ends.tls {
        return;
    }
    let mut stream = std::net::TcpStream::from(new.fd);
    let _ = stream.set_nonblocking(true);
    let _ = stream.write_all(reason.as_bytes());
}

pub(super) fn set_tcp_options(fd: &OwnedFd, keepalive: u32) {
    let socket = socket2::SockRef::from(fd);
    let _ = socket.set_tcp_nodelay(true);
    if keepalive > 0 {
        // As in Redis: start probing after the interval, and send three probes a third of the interval apart.
        let interval = Duration::from_secs(u64::from(keepalive));
        let keepalive = socket2::TcpKeepalive::new()
            .with_time(interval)
            .with_interval((interval / 3).max(Duration::from_secs(1)))
            .with_retries(3);
        let _ = socket.set_tcp_keepalive(&keepalive);
    }
}

/// Builds a `NewClient` with the connection's local and remote addresses.
fn describe(fd: OwnedFd, ListenerKind { is_shared, tls, is_proxied }: ListenerKind) -> NewClient {
    let socket = socket2::SockRef::from(&fd);
    let own = socket.local_addr().ok();
    let peer = socket.peer_addr().ok().and_then(|address| address.as_socket());
    let local_address = own.as_ref().and_then(socket2::SockAddr::as_socket);
    let local = peer.is_none_or(|peer| peer.ip().to_canonical().is_loopback());
    let unix = own.and_then(|address| Some(address.as_pathname()?.display().to_string()));
    let text = |address: Option<std::net::SocketAddr>| match address {
        Some(address) => std::net::SocketAddr::new(address.ip().to_canonical(), address.port()).to_string(),
        None => format!("{}:0", unix.as_deref().unwrap_or("?")),
    };
    let (addr, laddr) = (text(peer), text(local_address));
    let ipv6 = peer.is_some_and(|peer| peer.ip().to_canonical().is_ipv6());
    NewClient { fd, ends: Ends { addr, laddr, tls, ipv6, local, is_core_port: !is_shared, is_proxied } }
}

pub(super) const PROTECTED: &str = "-DENIED Redis is running in protected mode because protected mode is enabled and no password is set for the default user. In this mode connections are only accepted from the loopback interface. If you want to connect from external computers to Redis you may adopt one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG SET protected-mode no' from the loopback interface by connecting to Redis from the same host the server is running, however MAKE SURE Redis is not publicly accessible from internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively you can just disable the protected mode by editing the Redis configuration file, and setting the protected mode option to 'no', and then restarting the server. 3) If you started the server manually just for testing, restart it with the '--protected-mode no' option. 4) Setup a an authentication password for the default user. NOTE: You only need to do one of the above things in order for the server to start accepting connections from the outside.\r\n";
