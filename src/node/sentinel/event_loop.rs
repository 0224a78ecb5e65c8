//! All socket I/O of the discovery port, on one thread.
//!
//! Each application process may keep a connection, so the thread uses epoll. A connection is not read while it has output pending.
//! At the connection limit, the least useful one is closed to admit a new one.

use super::session::{Session, State};
use super::view::View;
use coreslot_base::lock::lock;
use coreslot_cores::unpinned;
use coreslot_cores::wake::{WakeSocket, Waker};
use coreslot_resp::Error;
use coreslot_tls::{Identity, Session as TlsSession};
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The epoll tokens of the wake socket and of all listeners. Connection IDs follow them.
const WAKE: u64 = 0;
const LISTENER: u64 = 1;
const EVENT_BATCH: usize = 64;
/// The most connections accepted per listener and iteration.
const ACCEPT_BATCH: usize = 8;
const READ_SIZE: usize = 4096;
/// A subscriber with more unsent output is closed.
const MAX_OUTPUT: usize = 64 << 10;
/// An older view names no primary: the bus core is stuck, and may have missed a failover.
const MAX_AGE: Duration = Duration::from_secs(3);
/// How long subscribers stay while no primary is known. In a switch, a node can learn of a new term just before it learns the winner.
const SWITCH_GRACE: Duration = Duration::from_millis(250);
/// Backoff after a failed system call, such as `accept` without free descriptors.
const BACKOFF: Duration = Duration::from_millis(100);

/// The bus core's latest view.
#[derive(Clone)]
pub(super) struct Published {
    pub view: Arc<View>,
    pub at: Instant,
}

/// The thread's ends of its channels to the bus core.
pub(super) struct Links {
    pub published: Arc<Mutex<Published>>,
    pub requests: SyncSender<u64>,
    /// Disconnects when the thread must exit.
    pub results: Receiver<(u64, Result<(), Error>)>,
    pub bus_waker: Waker,
    pub wake: WakeSocket,
}

struct Connection {
    stream: TcpStream,
    tls: Option<TlsSession>,
    session: Session,
    /// The bytes to write to the socket.
    unsent: Vec<u8>,
    interest: EventFlags,
    read_at: Instant,
}

struct EventLoop {
    poller: OwnedFd,
    listeners: Vec<TcpListener>,
    links: Links,
    identity: Option<Identity>,
    max_connections: usize,
    connections: BTreeMap<u64, Connection>,
    next_id: u64,
    view: Arc<View>,
    /// The view that the subscribers have been told of.
    announced: Arc<View>,
    /// Since when this thread has known no primary.
    unknown_since: Option<Instant>,
}

/// Starts the thread. The port uses TLS if there is an `identity`.
pub(super) fn start(
    listeners: &[TcpListener],
    links: Links,
    identity: Option<Identity>,
    max_connections: usize,
) -> io::Result<()> {
    let listeners = listeners.iter().map(TcpListener::try_clone).collect::<io::Result<Vec<_>>>()?;
    let poller = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&poller, &links.wake, EventData::new_u64(WAKE), EventFlags::IN)?;
    for listener in &listeners {
        listener.set_nonblocking(true)?;
        epoll::add(&poller, listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    }
    let connections = BTreeMap::new();
    let view = Arc::clone(&lock(&links.published).view);
    let (announced, next_id) = (Arc::clone(&view), LISTENER + 1);
    let event_loop = EventLoop {
        poller,
        listeners,
        links,
        identity,
        max_connections,
        connections,
        next_id,
        view,
        announced,
        unknown_since: None,
    };
    unpinned::spawn_light("sentinel", move || event_loop.run())
}

impl EventLoop {
    fn run(mut self) {
        let mut events = Vec::with_capacity(EVENT_BATCH);
        loop {
            match self.turn(&mut events) {
                Ok(false) => return,
                Err(error) if error.kind() != ErrorKind::Interrupted => {
                    log::warn!("Accepting a connection on the discovery port: {error}");
                    std::thread::sleep(BACKOFF);
                }
                _ => {}
            }
        }
    }

    /// Waits for events and handles them. Returns false if the thread must exit.
    fn turn(&mut self, events: &mut Vec<Event>) -> io::Result<bool> {
        // Subscribers must be closed when the view gets old, and nothing else would wake the thread then.
        let is_in_grace = self.view.primary().is_none() && self.announced.primary().is_some();
        let timeout = Timespec::try_from(if is_in_grace { SWITCH_GRACE } else { MAX_AGE })
            .ok()
            .filter(|_| !self.connections.is_empty());
        events.clear();
        epoll::wait(&self.poller, spare_capacity(events), timeout.as_ref())?;
        if events.iter().any(|event| { event.data }.u64() == WAKE) {
            self.links.wake.drain();
        }
        self.follow_view();
        loop {
            match self.links.results.try_recv() {
                Ok((id, result)) => self.serve(id, |connection| {
                    connection.session.finish_failover(result);
                    Ok(())
                }),
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => return Ok(false),
            }
        }
        let mut may_accept = false;
        for &Event { flags, data, .. } in events.iter() {
            match data.u64() {
                WAKE => {}
                LISTENER => may_accept = true,
                id if flags.intersects(EventFlags::ERR | EventFlags::HUP) => _ = self.connections.remove(&id),
                id => self.serve(id, Connection::read),
            }
        }
        if may_accept {
            for index in 0..self.listeners.len() {
                self.accept(index)?;
            }
        }
        Ok(true)
    }

    /// Adopts the latest view, and tells the subscribers what has changed.
    fn follow_view(&mut self) {
        let Published { mut view, at } = lock(&self.links.published).clone();
        if at.elapsed() > MAX_AGE {
            Arc::make_mut(&mut view).status.primary = None;
        }
        self.view = Arc::clone(&view);
        if view.primary().is_some() {
            self.unknown_since = None;
        } else if self.unknown_since.get_or_insert_with(Instant::now).elapsed() < SWITCH_GRACE {
            return;
        }
        let old = std::mem::replace(&mut self.announced, Arc::clone(&view));
        if !view.differs_from(&old) {
            return;
        }
        if view.primary().is_none() {
            // This makes them ask another node.
            self.connections.retain(|_, connection| !connection.session.is_subscribed());
        }
        let subscribers = self.connections.iter().filter(|(_, connection)| connection.session.is_subscribed());
        for id in Vec::from_iter(subscribers.map(|(id, _)| *id)) {
            self.serve(id, |connection| {
                connection.session.notify(&old, &view);
                Ok(())
            });
        }
    }

    /// Applies `event` to a connection, and then lets it proceed. Any error closes it.
    fn serve(&mut self, id: u64, event: impl FnOnce(&mut Connection) -> io::Result<()>) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let result =
            event(connection).and_then(|()| connection.advance(id, &self.view, &self.links)).and_then(|interest| {
                if std::mem::replace(&mut connection.interest, interest) != interest {
                    epoll::modify(&self.poller, &connection.stream, EventData::new_u64(id), interest)?;
                }
                Ok(())
            });
        if result.is_err() {
            self.connections.remove(&id);
        }
    }

    fn accept(&mut self, index: usize) -> io::Result<()> {
        for _ in 0..ACCEPT_BATCH {
            let (stream, peer) = match self.listeners[index].accept() {
                Ok(accepted) => accepted,
                // EINVAL: the listener was shut down, and the thread is about to exit.
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::InvalidInput) => break,
                Err(error) => return Err(error),
            };
            if self.connections.len() >= self.max_connections {
                let worth = |it: &Connection| (it.session.is_admitted(), it.session.is_subscribed(), it.read_at);
                if let Some((&victim, _)) = self.connections.iter().min_by_key(|(_, it)| worth(it)) {
                    self.connections.remove(&victim);
                }
            }
            let id = self.next_id;
            self.next_id += 1;
            stream.set_nonblocking(true)?;
            let tls = self.identity.as_ref().map(Identity::accept).transpose().map_err(tls_error)?;
            let session = Session::new(id, peer, stream.local_addr()?, &self.view);
            let interest = EventFlags::IN;
            epoll::add(&self.poller, &stream, EventData::new_u64(id), interest)?;
            let connection = Connection { stream, tls, session, unsent: Vec::new(), interest, read_at: Instant::now() };
            self.connections.insert(id, connection);
        }
        Ok(())
    }
}

impl Connection {
    fn read(&mut self) -> io::Result<()> {
        if self.interest != EventFlags::IN {
            return Ok(());
        }
        let mut buffer = [0; READ_SIZE];
        let received = match self.stream.read(&mut buffer) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(count) => &buffer[..count],
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        };
        self.read_at = Instant::now();
        let Some(tls) = &mut self.tls else {
            self.session.input.extend_from_slice(received);
            return Ok(());
        };
        let result = tls.receive(received, &mut self.session.input);
        if result.is_err() {
            // Try to send the alert, which tells the client what is wrong.
            tls.take_output(&mut self.unsent);
            self.flush()?;
        }
        result.map_err(tls_error)
    }

    /// Executes commands and sends their replies, until either is blocked. Returns the event to wait for.
    fn advance(&mut self, id: u64, view: &View, links: &Links) -> io::Result<EventFlags> {
        loop {
            self.flush()?;
            if !self.unsent.is_empty() {
                return if self.unsent.len() > MAX_OUTPUT {
                    Err(ErrorKind::OutOfMemory.into())
                } else {
                    Ok(EventFlags::OUT)
                };
            }
            match self.session.state {
                _ if self.tls.as_ref().is_some_and(TlsSession::is_handshaking) => return Ok(EventFlags::IN),
                State::Open => {
                    self.session.process(view);
                    if self.session.output.is_empty() && self.session.state == State::Open {
                        if !self.tls.as_ref().is_some_and(TlsSession::is_closed) {
                            return Ok(EventFlags::IN);
                        }
                        self.session.state = State::Closing;
                    }
                }
                State::WantsFailover if links.requests.try_send(id).is_ok() => {
                    links.bus_waker.ring();
                    self.session.state = State::AwaitsFailover;
                }
                State::WantsFailover => {
                    self.session.finish_failover(Err(Error::new("INPROG Failover already in progress")));
                }
                State::AwaitsFailover => return Ok(EventFlags::empty()),
                State::Closing => {
                    if let Some(tls) = &mut self.tls {
                        tls.close();
                        self.flush()?;
                    }
                    return Err(ErrorKind::ConnectionAborted.into());
                }
            }
        }
    }

    /// Writes as much of the pending output as the socket takes.
    fn flush(&mut self) -> io::Result<()> {
        let output = std::mem::take(&mut self.session.output);
        match &mut self.tls {
            Some(tls) => tls.send_into(&output, &mut self.unsent).map_err(tls_error)?,
            None => self.unsent.extend(output),
        }
        if !self.unsent.is_empty() {
            match self.stream.write(&self.unsent) {
                Ok(count) => self.unsent = self.unsent.split_off(count),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

fn tls_error(error: coreslot_tls::Error) -> io::Error {
    io::Error::other(error.to_string())
}
