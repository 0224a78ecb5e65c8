//! The links of the cluster bus: their sockets, from frames of bytes to packets and back.
//!
//! Owned by the bus core. Each link is one task, which connects, reads and writes until one of these ends or the link
//! is closed; the table of links holds the other end of its outbox. What a link has to say goes to the
//! [`Bus`](crate::cores::bus::driver), and what the control plane wants done with links comes as [`LinkCommand`]s.
//!
//! Invariants: after a link is closed by command nothing more is heard of it; every other end is told exactly once.
//! What waits to be sent is bounded for each link, what was received by the longest packet. A packet leaves at once, as long
//! as its socket takes it; a published message waits for the link's task, or for the next other packet.

use crate::base::limits;
use crate::cluster::wire::{Body, Packet, codec};
use crate::cluster::{LinkEnd, LinkId};
use crate::cores::acceptor::ended_before_accepted;
use crate::cores::bus::runtime::{self, Connection, ListenSocket, sleep, timeout};
use crate::cores::bus::send_queue::SendQueue;
use crate::cores::bus::socket::{SharedStream, dial, ip_of};
use crate::cores::bus::tls::Tls;
use crate::tls::{Error, Identity, Session};
use futures_lite::future::{or, yield_now};
use socket2::SockRef;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

/// Something to do with a link, in order.
#[derive(Debug)]
pub enum LinkCommand {
    /// Go by these settings from now on.
    Configure(LinkSettings),
    /// Connect to a node's bus.
    Connect {
        /// What the link is called.
        link: LinkId,
        /// The node's address.
        ip: String,
        /// Its bus port.
        port: u16,
    },
    /// Send a packet, if the link is still there.
    Send(LinkId, Arc<Packet>),
    /// Close the link, if it is still there.
    Close(LinkId),
}

/// What links go by.
#[derive(Clone, Debug, Default)]
pub struct LinkSettings {
    /// As whom this node speaks TLS over new links, if it does.
    pub tls: Option<Identity>,
    /// The local address of connections that this node makes.
    pub source: Option<IpAddr>,
    /// Bytes that may wait to be sent over one link; 0: as many as [`limits::MAX_LINK_OUTPUT`].
    pub output_limit: usize,
    /// See [`Options::stall_timeout_ms`](crate::cluster::options::Options::stall_timeout_ms).
    pub stall_timeout_ms: Option<u64>,
}

/// What links tell.
pub(crate) trait Listener: Clone + 'static {
    /// A link is open; `ip` is the other end's address, `local` this one's.
    fn opened(&self, link: LinkId, ip: &str, local: &str);
    /// A link has ended.
    fn ended(&self, link: LinkId, end: LinkEnd);
    /// A frame came.
    fn received(&self, link: LinkId, ip: &str, frame: &[u8]);
    /// Another node made a link: the name it gets, and our end.
    fn accepted(&self) -> Option<(LinkId, Rc<Link>)>;
}

/// One link.
#[derive(Default)]
pub(crate) struct Link {
    send_queue: SendQueue,
    tls: Tls,
    /// The connection, while the link's task has it open.
    stream: RefCell<Weak<SharedStream>>,
    stall_timeout_ms: Cell<Option<u64>>,
}

/// All links there are.
pub(crate) struct Links {
    links: BTreeMap<LinkId, Rc<Link>>,
    settings: LinkSettings,
    next_inbound: u64,
    /// The frame that was made last: a packet for all is encoded once.
    encoded: Option<(Arc<Packet>, Rc<[u8]>)>,
}

impl Links {
    /// No links yet.
    pub fn new(settings: LinkSettings) -> Links {
        Links { links: BTreeMap::new(), settings, next_inbound: 0, encoded: None }
    }

    /// Does what the control plane wants done.
    pub fn carry_out(&mut self, command: LinkCommand, listener: &impl Listener) {
        match command {
            LinkCommand::Configure(settings) => self.configure(settings),
            LinkCommand::Connect { link, ip, port } => self.connect(link, ip, port, listener.clone()),
            LinkCommand::Send(link, packet) => self.send(link, packet),
            LinkCommand::Close(link) => self.close(link),
        }
    }

    fn configure(&mut self, settings: LinkSettings) {
        let timeout = settings.stall_timeout_ms;
        for link in self.links.values().filter(|link| link.stall_timeout_ms.get() != timeout) {
            link.stall_timeout_ms.set(timeout);
            link.stream.borrow().upgrade().inspect(|stream| stream.set_stall_timeout(timeout));
        }
        self.settings = settings;
    }

    /// Closes the links that have more to send than they may.
    pub fn close_overfull(&mut self) -> Vec<LinkId> {
        let limit = match self.settings.output_limit {
            0 => limits::MAX_LINK_OUTPUT,
            limit => limit.min(limits::MAX_LINK_OUTPUT),
        };
        let overfull: Vec<LinkId> = self.loads().filter(|(_, bytes)| *bytes > limit).map(|(link, _)| link).collect();
        for link in &overfull {
            self.close(*link);
        }
        overfull
    }

    /// Bytes that wait to be sent over each link.
    pub fn loads(&self) -> impl Iterator<Item = (LinkId, usize)> {
        self.links.iter().map(|(id, link)| (*id, link.send_queue.bytes()))
    }

    /// Takes in a link that another node made; none if there are too many.
    pub fn accept(&mut self) -> Option<(LinkId, Rc<Link>)> {
        if self.links.len() >= limits::MAX_LINKS {
            return None;
        }
        let id = LinkId(LinkId::INBOUND + self.next_inbound);
        self.next_inbound += 1;
        Some((id, self.add(id, Identity::accept_peer)))
    }

    /// A new link, with the session that `begin` makes if links have TLS.
    fn add(&mut self, id: LinkId, begin: impl FnOnce(&Identity) -> Result<Session, Error>) -> Rc<Link> {
        let link = Rc::new(Link { tls: Tls::new(self.settings.tls.as_ref().map(begin)), ..Link::default() });
        link.stall_timeout_ms.set(self.settings.stall_timeout_ms);
        self.links.insert(id, link.clone());
        link
    }

    /// A link has ended by itself; whether it was still there.
    pub fn ended(&mut self, link: LinkId) -> bool {
        self.links.remove(&link).is_some()
    }

    /// Closes everything.
    pub fn close_all(&mut self) {
        std::mem::take(&mut self.links).values().for_each(|link| link.send_queue.close());
    }

    fn close(&mut self, link: LinkId) {
        if let Some(link) = self.links.remove(&link) {
            link.send_queue.close();
        }
    }

    fn connect(&mut self, id: LinkId, ip: String, port: u16, listener: impl Listener) {
        let (link, source) = (self.add(id, Identity::connect), self.settings.source);
        spawn(link.clone(), id, listener.clone(), async move {
            let stream = match timeout(limits::DIALING, dial(ip.clone(), port, source)).await {
                Ok(stream) => stream,
                Err(error) => {
                    log::debug!("Unable to connect to cluster node [{ip}]:{port} -> {error}");
                    return end_of(&error);
                }
            };
            converse(stream, id, &ip, &link, &listener).await
        });
    }

    /// Has a packet sent. A link that is full beyond measure takes none: it is about to be closed for it.
    fn send(&mut self, link: LinkId, packet: Arc<Packet>) {
        let Some(link) = self.links.get(&link).cloned() else { return };
        // In bursts, link by link, messages leave twice as fast. Nobody is promised that they outlive a crash.
        let may_wait = matches!(packet.body, Body::Publish { .. });
        if link.send_queue.bytes() <= limits::MAX_LINK_OUTPUT {
            link.send_queue.push(link.tls.seal(self.encode(packet)));
        }
        if !may_wait && let Some(stream) = link.stream.borrow().upgrade() {
            link.send_queue.flush(|frame| stream.send_at_once(frame));
        }
    }

    fn encode(&mut self, packet: Arc<Packet>) -> Rc<[u8]> {
        if let Some((last, frame)) = &self.encoded
            && Arc::ptr_eq(last, &packet)
        {
            return frame.clone();
        }
        let mut bytes = Vec::new();
        codec::encode(&packet, &mut bytes);
        let frame: Rc<[u8]> = bytes.into();
        self.encoded = Some((packet, frame.clone()));
        frame
    }

    /// Lets go of what only helps within a turn.
    pub fn rest(&mut self) {
        self.encoded = None;
    }
}

/// Runs the life of a link until it ends or is closed.
fn spawn(link: Rc<Link>, id: LinkId, listener: impl Listener, life: impl Future<Output = LinkEnd> + 'static) {
    let task = async move {
        let end = or(async { Some(life.await) }, async {
            link.send_queue.closed().await;
            None
        });
        if let Some(end) = end.await {
            listener.ended(id, end);
        }
    };
    runtime::spawn(task);
}

/// Takes the links that other nodes make, for as long as the node runs.
pub(crate) async fn accept(listening: ListenSocket, listener: impl Listener) {
    loop {
        match listening.accept().await {
            Ok(stream) => take_in(stream, listener.clone()),
            Err(error) => {
                if ended_before_accepted(&error) {
                    yield_now().await;
                    continue;
                }
                // Most likely no descriptor is left. The kernel keeps who waits.
                log::warn!("Error accepting cluster node: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

fn take_in(stream: Connection, listener: impl Listener) {
    let Some((id, link)) = listener.accepted() else { return };
    spawn(link.clone(), id, listener.clone(), async move {
        let Some(ip) = ip_of(SockRef::from(&stream).peer_addr()) else { return LinkEnd::Lost };
        converse(stream, id, &ip, &link, &listener).await
    });
}

fn end_of(error: &io::Error) -> LinkEnd {
    if error.raw_os_error() == Some(libc::ECONNREFUSED) { LinkEnd::Refused } else { LinkEnd::Lost }
}

/// Reads and writes until either ends.
async fn converse(mut stream: Connection, id: LinkId, ip: &str, link: &Link, listener: &impl Listener) -> LinkEnd {
    let said = match link.tls.shake_hands(&mut stream).await {
        Ok(said) => said,
        Err(error) => {
            report(ip, &error);
            return LinkEnd::Lost;
        }
    };
    let local = ip_of(SockRef::from(&stream).local_addr()).unwrap_or_default();
    let stream = Rc::new(SharedStream::new(stream));
    stream.set_stall_timeout(link.stall_timeout_ms.get());
    link.stream.replace(Rc::downgrade(&stream));
    listener.opened(id, ip, &local);
    let read = async {
        let result = read(&stream, said, id, ip, link, listener).await.inspect_err(|error| report(ip, error));
        // That is how a TLS close_notify is reported.
        result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionAborted)
    };
    let write = async {
        while let Some(frame) = link.send_queue.next().await {
            if stream.write_all(&frame).await.is_err() {
                break;
            }
            link.send_queue.sent(frame.len());
        }
        false
    };
    if or(read, write).await || stream.was_closed_by_peer() { LinkEnd::Closed } else { LinkEnd::Lost }
}

/// Says why a link has ended. That the other side makes no sense, or has no good certificate, is for the operator to know.
fn report(ip: &str, error: &io::Error) {
    let level = if error.kind() == io::ErrorKind::Other { log::Level::Warn } else { log::Level::Debug };
    log::log!(level, "Cluster bus link from or to {ip}: {error}");
}

/// `input` was received before.
async fn read(
    stream: &SharedStream,
    mut input: Vec<u8>,
    id: LinkId,
    ip: &str,
    link: &Link,
    listener: &impl Listener,
) -> io::Result<()> {
    let mut chunk = vec![0; limits::LINK_READ];
    loop {
        let mut used = 0;
        while !link.send_queue.is_closed() {
            let rest = &input[used..];
            let need = codec::need(rest).map_err(io::Error::other)?;
            let Some(frame) = rest.get(..need) else { break };
            listener.received(id, ip, frame);
            used += need;
        }
        if link.send_queue.is_closed() {
            return Ok(());
        }
        input.drain(..used);
        if input.is_empty() {
            input.shrink_to(limits::LINK_READ);
        }
        runtime::yield_if_needed().await;
        let count = stream.read(&mut chunk).await?;
        input.extend_from_slice(&link.tls.open(&chunk[..count])?);
    }
}
