//! The HTTP endpoint: Prometheus metrics, the status page and health checks.
//!
//! Its threads share the bus core's CPU. They query the node with Redis commands over an ordinary client connection, with
//! the ACL permissions of the request's user or the default user, so HTTP exposes no more than redis-cli. Metrics, which are
//! scraped often, skip that connection: the bus core checks the same permissions and gathers them with one message per data core.
//!
//! One thread does all socket I/O, and a fixed pool of workers builds the responses: see `event_loop`.

mod answer;
mod event_loop;
mod findings;
pub(crate) mod history;
mod host;
mod metrics;
mod refusal;
mod request;

use self::host::Host;
use crate::config::Config;
use crate::listeners;
use crate::simple_client::SimpleClient;
use crate::start_error::StartError;
use coreslot_cores::wake::Waker;
use coreslot_plane::message::query::Answer;
use coreslot_plane::message::{Ends, NewClient, ThreadId};
use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// The timeout for a command, and for the peer to read the response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The bus core's handle to the HTTP endpoint.
pub struct HttpServer {
    listeners: Vec<TcpListener>,
    connector: Connector,
    requests: Receiver<WorkerRequest>,
    /// Dropping this socket stops the event loop.
    running: Option<UnixStream>,
}

/// A request from an HTTP worker to the bus core.
pub(crate) enum WorkerRequest {
    /// Hand this connection to a data core.
    Connection(NewClient, Host),
    Metrics(Scrape),
    Health(Sender<Health>),
}

/// The bus core's answer to a health check.
pub(crate) struct Health {
    /// Why the node is stuck, if it is.
    pub stuck: Option<String>,
    pub readiness: Result<(), &'static str>,
    /// Whether the node accepts writes as a primary, and the reason if not.
    pub leadership: Result<(), &'static str>,
    /// False for a cluster node that has no slots, and is not a replica, and for a group's member without a vote.
    pub is_in_shard: bool,
    /// Whether a new connection must authenticate.
    pub needs_login: bool,
}

/// A request for metrics.
pub(crate) struct Scrape {
    /// The user name and password, if the request has credentials.
    pub user: Option<(String, String)>,
    pub is_local: bool,
    pub host: Host,
    pub with_topology: bool,
    /// The channel for the result. The bus core drops it without sending if access is denied.
    pub to: Sender<Metrics>,
}

/// The raw data for INFO and metrics.
pub(crate) struct Metrics {
    pub answers: BTreeMap<ThreadId, Answer>,
    /// The reply to CLUSTER INFO, if there is one.
    pub cluster: Vec<u8>,
    pub topology: Box<Topology>,
    pub with_slow_log: bool,
    pub recorder: coreslot_plane::recorder::Recorder,
}

/// The encoded replies to CLUSTER NODES and CLUSTER SLOTS; empty unless requested and permitted.
pub(crate) struct Topology {
    pub nodes: Vec<u8>,
    pub slots: Vec<u8>,
}

struct Connector {
    requests: Sender<WorkerRequest>,
    waker: Waker,
    is_group: bool,
}

impl HttpServer {
    /// Binds the configured addresses for [`serve`](HttpServer::serve). Workers signal their requests with `waker`.
    ///
    /// # Errors
    /// If an address cannot be bound. The error names the address.
    pub fn open(config: &Config, waker: Waker) -> Result<HttpServer, StartError> {
        let (sender, requests) = channel();
        let is_group = config.group_name().is_some();
        let listeners = listeners::bind_http(config, listeners::PREDECESSOR)?;
        Ok(HttpServer {
            listeners,
            connector: Connector { requests: sender, waker, is_group },
            requests,
            running: None,
        })
    }

    /// Starts the threads on the caller's CPU.
    ///
    /// # Errors
    /// Fails if threads or file descriptors are exhausted.
    pub fn serve(&mut self) -> io::Result<()> {
        if !self.listeners.is_empty() {
            self.running = Some(event_loop::start(&self.listeners, self.connector.try_clone()?)?);
        }
        Ok(())
    }

    /// Applies a change of `http-port` or `http-bind`.
    ///
    /// # Errors
    /// If an address cannot be bound. The error names the address, and the previous listeners stay in use.
    pub fn reopen(&mut self, config: &Config) -> Result<(), StartError> {
        self.running = None;
        for listener in &self.listeners {
            // Shut down the old listeners first, because the new ones may need the same addresses.
            let _ = socket2::SockRef::from(listener).shutdown(Shutdown::Both);
        }
        let result = listeners::bind_http(config, Duration::ZERO).map(|new| self.listeners = new);
        if result.is_err() {
            for listener in &self.listeners {
                socket2::SockRef::from(listener).listen(listeners::HTTP_BACKLOG)?;
            }
        }
        self.serve()?;
        result
    }

    pub(crate) fn next_request(&mut self) -> Option<WorkerRequest> {
        self.requests.try_recv().ok()
    }
}

impl Connector {
    fn try_clone(&self) -> io::Result<Connector> {
        Ok(Connector { requests: self.requests.clone(), waker: self.waker.try_clone()?, is_group: self.is_group })
    }

    /// Opens a connection to the node for a request that came from `peer`.
    fn connect(&self, peer: SocketAddr, local_addr: SocketAddr, host: Host) -> io::Result<SimpleClient> {
        let (ours, theirs) = UnixStream::pair()?;
        let ends =
            Ends { addr: peer.to_string(), laddr: local_addr.to_string(), local: is_local(peer), ..Ends::default() };
        self.send(WorkerRequest::Connection(NewClient { fd: theirs.into(), ends }, host));
        Ok(SimpleClient::new(ours.into(), TIMEOUT))
    }

    /// Requests metrics from the bus core. Fails with `Disconnected` if access is denied.
    fn scrape(
        &self,
        peer: SocketAddr,
        host: Host,
        user: Option<(String, String)>,
        with_topology: bool,
    ) -> Result<Metrics, RecvTimeoutError> {
        let (to, metrics) = channel();
        self.send(WorkerRequest::Metrics(Scrape { user, is_local: is_local(peer), host, with_topology, to }));
        metrics.recv_timeout(TIMEOUT)
    }

    /// Requests the node's health from the bus core, which answers even while data is loading or a script is running.
    fn health(&self) -> io::Result<Health> {
        let (to, health) = channel();
        self.send(WorkerRequest::Health(to));
        health.recv_timeout(TIMEOUT).map_err(io::Error::other)
    }

    fn send(&self, request: WorkerRequest) {
        // This only fails during shutdown.
        let _ = self.requests.send(request);
        self.waker.ring();
    }
}

fn is_local(peer: SocketAddr) -> bool {
    peer.ip().to_canonical().is_loopback()
}
