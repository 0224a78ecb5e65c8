//! Cluster bus connections (*links*) and their framing. In this module, a *frame* is one encoded packet.
//!
//! Each link is one task on the bus core, which connects, reads and writes until an error or a close. Events go to the
//! [event loop](crate::bus::driver), and the control plane sends [`LinkCommand`]s.
//!
//! Invariants: a link closed by a `LinkCommand` produces no more events; any other close is reported exactly once. Each link
//! has a limit on queued output, and its buffered input is bounded by the maximum packet size. A packet is written immediately
//! if the socket has capacity. Pub/sub packets are the exception: they stay queued until the link's task runs or a packet of
//! another type is sent.

use crate::acceptor::is_transient_accept_error;
use crate::bus::auth::{self, Secret};
use crate::bus::channel::Channel;
use crate::bus::runtime::{self, Connection, ListenSocket, sleep, timeout};
use crate::bus::socket::{SharedStream, dial, ip_of};
use crate::bus::tls::Tls;
use coreslot_base::limits;
use coreslot_cluster::wire::{Body, Packet, codec};
use coreslot_cluster::{LinkEnd, LinkId};
use coreslot_tls::{Error, Identity, Session};
use futures_lite::future::{or, yield_now};
use socket2::SockRef;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// An operation on the cluster bus links.
#[derive(Debug)]
pub enum LinkCommand {
    /// Apply new settings.
    Configure(LinkSettings),
    /// Connect to a node's bus.
    Connect {
        /// The id of the new link.
        link: LinkId,
        /// The node's address.
        ip: String,
        /// Its bus port.
        port: u16,
    },
    /// Send a packet, if the link is open.
    Send(LinkId, Arc<Packet>),
    /// Close the link, if it is open.
    Close(LinkId),
}

/// The settings of cluster bus links.
#[derive(Clone, Debug, Default)]
pub struct LinkSettings {
    /// The TLS certificate and settings for new links, or `None` if they do not use TLS.
    pub tls: Option<Identity>,
    /// The local address of connections that this node makes.
    pub source: Option<IpAddr>,
    /// The limit on queued output per link, in bytes. 0 means [`limits::MAX_LINK_OUTPUT`].
    pub output_limit: usize,
    /// How long sent data may stay unacknowledged before the link is closed. See
    /// [`Options::stall_timeout_ms`](coreslot_cluster::options::Options::stall_timeout_ms).
    pub stall_timeout_ms: Option<u64>,
}

/// Receives link events.
pub(crate) trait Listener: Clone + 'static {
    /// Reports a new link between the peer's address `ip` and our address `local`.
    fn opened(&self, link: LinkId, ip: &str, local: &str);
    fn ended(&self, link: LinkId, end: LinkEnd);
    fn received(&self, link: LinkId, ip: &str, frame: &[u8]);
    /// Registers an inbound link.
    fn accepted(&self) -> Option<Accepted>;
}

pub(crate) type Link = Channel<Rc<[u8]>>;

/// An inbound link.
pub(crate) struct Accepted {
    id: LinkId,
    link: Rc<Link>,
    secret: Option<Rc<Secret>>,
}

pub(crate) struct Links {
    links: BTreeMap<LinkId, Rc<Link>>,
    settings: LinkSettings,
    /// In a group, what new links are authenticated with.
    secret: Option<Rc<Secret>>,
    next_inbound: u64,
    /// The last encoded frame, so that a broadcast is encoded once.
    encoded: Option<(Arc<Packet>, Rc<[u8]>)>,
    /// The frames that several links may still have queued, oldest first.
    shared: VecDeque<Rc<[u8]>>,
}

/// Returns how many links, beyond the first, hold the caller's frame.
fn extra_links(frame: &Rc<[u8]>) -> usize {
    Rc::strong_count(frame).saturating_sub(2)
}

impl Links {
    pub fn new(settings: LinkSettings) -> Links {
        Links {
            links: BTreeMap::new(),
            settings,
            secret: None,
            next_inbound: 0,
            encoded: None,
            shared: VecDeque::new(),
        }
    }

    pub fn set_secret(&mut self, secret: Option<Vec<u8>>) {
        self.secret = secret.map(|secret| Rc::new(Secret::new(&secret)));
    }

    pub fn execute(&mut self, command: LinkCommand, listener: &impl Listener) {
        match command {
            LinkCommand::Configure(settings) => {
                self.links.values().for_each(|link| link.set_stall_timeout(settings.stall_timeout_ms));
                self.settings = settings;
            }
            LinkCommand::Connect { link, ip, port } => self.connect(link, ip, port, listener.clone()),
            LinkCommand::Send(link, packet) => self.send(link, packet),
            LinkCommand::Close(link) => _ = self.close(link),
        }
    }

    /// Closes the links that exceed the output limit, and returns their IDs.
    pub fn close_overfull(&mut self) -> Vec<LinkId> {
        let limit = match self.settings.output_limit {
            0 => limits::MAX_LINK_OUTPUT,
            limit => limit.min(limits::MAX_LINK_OUTPUT),
        };
        let overfull = self.links.extract_if(.., |_, link| link.queue.bytes() > limit);
        overfull.inspect(|(_, link)| link.queue.close()).map(|(id, _)| id).collect()
    }

    /// Returns the queued output bytes of each link.
    pub fn loads(&self) -> impl Iterator<Item = (LinkId, usize)> {
        self.links.iter().map(|(id, link)| (*id, link.queue.bytes()))
    }

    /// Registers an inbound link, unless there are too many.
    pub fn accept(&mut self) -> Option<Accepted> {
        if self.links.len() >= limits::MAX_LINKS {
            return None;
        }
        let id = LinkId(LinkId::INBOUND + self.next_inbound);
        self.next_inbound += 1;
        Some(Accepted { id, link: self.add(id, Identity::accept_peer), secret: self.secret.clone() })
    }

    /// Registers a link. `new_session` creates its session if TLS is on.
    fn add(&mut self, id: LinkId, new_session: impl FnOnce(&Identity) -> Result<Session, Error>) -> Rc<Link> {
        let link = Rc::new(Link::new(Tls::new(self.settings.tls.as_ref().map(new_session))));
        link.set_stall_timeout(self.settings.stall_timeout_ms);
        self.links.insert(id, link.clone());
        link
    }

    pub fn close_all(&mut self) {
        std::mem::take(&mut self.links).values().for_each(|link| link.queue.close());
    }

    pub fn is_open(&self, link: LinkId) -> bool {
        self.links.contains_key(&link)
    }

    /// Closes a link. Returns whether it was still registered.
    pub fn close(&mut self, link: LinkId) -> bool {
        self.links.remove(&link).inspect(|link| link.queue.close()).is_some()
    }

    fn connect(&mut self, id: LinkId, ip: String, port: u16, listener: impl Listener) {
        let (link, source) = (self.add(id, Identity::connect), self.settings.source);
        let secret = self.secret.clone();
        spawn(link.clone(), id, listener.clone(), async move {
            match timeout(limits::DIALING, dial(ip.clone(), port, source)).await {
                Ok(stream) => serve(stream, id, &ip, &link, secret.as_deref(), &listener).await,
                Err(error) => {
                    log::debug!("Unable to connect to cluster node [{ip}]:{port} -> {error}");
                    if error.raw_os_error() == Some(libc::ECONNREFUSED) { LinkEnd::Refused } else { LinkEnd::Lost }
                }
            }
        });
    }

    /// Queues a packet. Drops it if the link's queue exceeds `MAX_LINK_OUTPUT`, because the next tick will close that link.
    fn send(&mut self, link: LinkId, packet: Arc<Packet>) {
        let Some(link) = self.links.get(&link).cloned() else { return };
        // Pub/sub packets stay queued for the link's task, because batching doubles their throughput and losing them in a crash
        // is acceptable.
        let may_wait = matches!(packet.body, Body::Publish { .. });
        if link.queue.bytes() <= limits::MAX_LINK_OUTPUT {
            let frame = self.encode(packet);
            let signed = link.session.get().map(|session| session.sign(&frame).into());
            link.queue.push(link.tls.seal(signed.unwrap_or(frame)));
        }
        if !may_wait && let Some(stream) = link.stream() {
            link.queue.flush(|frame| stream.try_send(frame));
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
        self.clear_cache();
        self.encoded = Some((packet, frame.clone()));
        frame
    }

    /// Drops the cached frame.
    pub fn clear_cache(&mut self) {
        while self.shared.pop_front_if(|frame| extra_links(frame) == 0).is_some() {}
        self.shared.extend(self.encoded.take().map(|(_, frame)| frame).filter(|frame| extra_links(frame) > 0));
    }

    /// Returns by how much the sum of `loads` exceeds their memory, because links share frames.
    pub fn shared_bytes(&mut self) -> usize {
        self.shared.retain(|frame| extra_links(frame) > 0);
        self.shared.iter().map(|frame| extra_links(frame) * frame.len()).sum()
    }
}

/// Runs a link's task until it finishes or the link is closed.
fn spawn(link: Rc<Link>, id: LinkId, listener: impl Listener, task: impl Future<Output = LinkEnd> + 'static) {
    runtime::spawn(async move {
        if let Some(end) = link.queue.unless_closed(task).await {
            listener.ended(id, end);
        }
    });
}

pub(crate) async fn accept(listening: ListenSocket, listener: impl Listener) {
    loop {
        match listening.accept().await {
            Ok(stream) => serve_inbound(stream, listener.clone()),
            Err(error) if is_transient_accept_error(&error) => yield_now().await,
            Err(error) => {
                // File descriptors are probably exhausted. Pending connections stay in the listen backlog until the retry.
                log::warn!("Error accepting cluster node: {error}");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

fn serve_inbound(stream: Connection, listener: impl Listener) {
    let Some(Accepted { id, link, secret }) = listener.accepted() else { return };
    spawn(link.clone(), id, listener.clone(), async move {
        let Some(ip) = ip_of(SockRef::from(&stream).peer_addr()) else { return LinkEnd::Lost };
        serve(stream, id, &ip, &link, secret.as_deref(), &listener).await
    });
}

async fn serve(
    stream: Connection,
    id: LinkId,
    ip: &str,
    link: &Link,
    secret: Option<&Secret>,
    listener: &impl Listener,
) -> LinkEnd {
    let local = ip_of(SockRef::from(&stream).local_addr()).unwrap_or_default();
    let Ok((stream, mut input)) = link.open(stream).await.inspect_err(|error| log_close_reason(ip, error)) else {
        return LinkEnd::Lost;
    };
    if let Some(secret) = secret {
        let handshake = authenticate(&stream, &mut input, !id.is_inbound(), ip, link, secret);
        if timeout(limits::HANDSHAKE, handshake).await.is_err() {
            return LinkEnd::Lost;
        }
    }
    listener.opened(id, ip, &local);
    let read = async {
        let result =
            read(&stream, input, id, ip, link, listener).await.inspect_err(|error| log_close_reason(ip, error));
        // A TLS close_notify is reported as `ConnectionAborted`.
        result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionAborted)
    };
    let write = async {
        // The result can be ignored, because the stream records a write error for `was_closed_by_peer` below.
        let _ = link.write(&stream, drop).await;
        false
    };
    if or(read, write).await || stream.was_closed_by_peer() { LinkEnd::Closed } else { LinkEnd::Lost }
}

/// Runs the handshake of `auth.rs`, and gives the link its session.
async fn authenticate(
    stream: &SharedStream,
    input: &mut Vec<u8>,
    is_dialer: bool,
    ip: &str,
    link: &Link,
    secret: &Secret,
) -> io::Result<()> {
    let reject = |reason: &str| {
        secret.warn(ip, reason);
        io::Error::from(io::ErrorKind::PermissionDenied)
    };
    // An acceptor says no by closing the connection. A dialer that closes may be a mere health check.
    let on_close = |reason: &str, error: io::Error| if is_dialer { reject(reason) } else { error };
    let own = auth::new_hello()?;
    stream.write_all(&link.tls.seal(own.clone())).await?;
    let theirs =
        read_exactly(stream, input, auth::HELLO, link).await.map_err(|error| on_close(auth::NO_MEMBER, error))?;
    if !auth::is_hello(&theirs) {
        return Err(reject(auth::NO_MEMBER));
    }
    let session = secret.session(&own, &theirs, is_dialer);
    if is_dialer {
        stream.write_all(&link.tls.seal(session.sign(b""))).await?;
    }
    let tag =
        read_exactly(stream, input, auth::TAG, link).await.map_err(|error| on_close(auth::WRONG_SECRET, error))?;
    if !session.verify(b"", &tag) {
        return Err(reject(auth::WRONG_SECRET));
    }
    if !is_dialer {
        stream.write_all(&link.tls.seal(session.sign(b""))).await?;
    }
    link.session.get_or_init(|| session);
    Ok(())
}

/// Takes `count` bytes from `input`, and reads those that it lacks.
async fn read_exactly(stream: &SharedStream, input: &mut Vec<u8>, count: usize, link: &Link) -> io::Result<Vec<u8>> {
    let mut chunk = [0; 512];
    while input.len() < count {
        let read = stream.read(&mut chunk).await?;
        input.extend_from_slice(&link.tls.open(&chunk[..read])?);
    }
    Ok(input.drain(..count).collect())
}

/// Logs why a link closed. Protocol and certificate errors are warnings.
fn log_close_reason(ip: &str, error: &io::Error) {
    let level = if error.kind() == io::ErrorKind::Other { log::Level::Warn } else { log::Level::Debug };
    log::log!(level, "Cluster bus link from or to {ip}: {error}");
}

/// Reads frames, starting with the already received `input`.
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
        while !link.queue.is_closed() {
            let rest = &input[used..];
            let need = codec::need(rest).map_err(io::Error::other)?;
            let session = link.session.get();
            let Some(signed) = rest.get(..need + session.map_or(0, |_| auth::TAG)) else { break };
            let (frame, tag) = signed.split_at(need);
            if session.is_some_and(|session| !session.verify(frame, tag)) {
                return Err(io::Error::other("a packet was altered on its way"));
            }
            listener.received(id, ip, frame);
            used += signed.len();
        }
        if link.queue.is_closed() {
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
