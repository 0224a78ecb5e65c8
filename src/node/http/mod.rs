//! The HTTP endpoint, for people and monitoring: metrics for Prometheus, the status page, and a word on the node's health.
//!
//! It has threads of its own, which run where the bus core does. What they tell they ask of the node by Redis commands, over a
//! connection that a data core adopts, like a client's: with the rights of the user whom the request names, or of the default
//! user. So nobody sees more here than by redis-cli, and nothing is counted twice. Figures, which are asked for all day, come by
//! the bus core under the same rights: that costs each data core one message, and they become text here.
//!
//! One thread does all socket I/O, and a fixed pool of workers builds the responses: see `event_loop`.

mod answer;
mod event_loop;
mod host;
mod metrics;
mod refusal;
mod request;

use self::host::Host;
use crate::cores::wake::Waker;
use crate::data::plane::message::query::Answer;
use crate::data::plane::message::{Ends, NewClient, ThreadId};
use crate::node::config::Config;
use crate::node::listeners;
use crate::node::simple_client::SimpleClient;
use crate::node::start_error::StartError;
use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// How long the node may take for a command, and the peer for the answer.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The bus core's end.
pub struct HttpServer {
    listeners: Vec<TcpListener>,
    connector: Connector,
    wishes: Receiver<Wish>,
    /// Dropping it stops the event loop.
    running: Option<UnixStream>,
}

/// What a thread of the endpoint wants of the bus core.
pub(crate) enum Wish {
    /// That a data core adopts this connection.
    Connection(NewClient, Host),
    /// The node's figures.
    Figures(Scrape),
    /// Whether the node is ready, or why not.
    Readiness(Sender<Result<(), &'static str>>),
}

/// Who wants the figures.
pub(crate) struct Scrape {
    /// Name and password.
    pub user: Option<(String, String)>,
    pub is_local: bool,
    pub host: Host,
    /// Dropped if he may not have them.
    pub to: Sender<Figures>,
}

/// What INFO and metrics are made of.
pub(crate) struct Figures {
    pub answers: BTreeMap<ThreadId, Answer>,
    /// The reply to CLUSTER INFO, if there is one.
    pub cluster: Vec<u8>,
    pub with_slow_log: bool,
}

/// Connects the endpoint's threads with the node.
struct Connector {
    wishes: Sender<Wish>,
    waker: Waker,
}

impl HttpServer {
    /// Listens where the configuration says; [`serve`](HttpServer::serve) answers. It rings `waker` when it wants something.
    ///
    /// # Errors
    /// Names the address that can't be had.
    pub fn open(config: &Config, waker: Waker) -> Result<HttpServer, StartError> {
        let (sender, wishes) = channel();
        let listeners = listeners::bind_http(config, listeners::PREDECESSOR)?;
        Ok(HttpServer { listeners, connector: Connector { wishes: sender, waker }, wishes, running: None })
    }

    /// Starts the threads, on the CPU of the calling one.
    ///
    /// # Errors
    /// When there is no thread or descriptor to be had.
    pub fn serve(&mut self) -> io::Result<()> {
        if !self.listeners.is_empty() {
            self.running = Some(event_loop::start(&self.listeners, self.connector.try_clone()?)?);
        }
        Ok(())
    }

    /// Follows a change of `http-port` or `http-bind`.
    ///
    /// # Errors
    /// Names the address that can't be had. Then the endpoint listens where it did before.
    pub fn reopen(&mut self, config: &Config) -> Result<(), StartError> {
        self.running = None;
        for listener in &self.listeners {
            // The new ones may want the same addresses.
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

    /// Takes the next thing that a thread wants.
    pub(crate) fn next_wish(&mut self) -> Option<Wish> {
        self.wishes.try_recv().ok()
    }
}

impl Connector {
    fn try_clone(&self) -> io::Result<Connector> {
        Ok(Connector { wishes: self.wishes.clone(), waker: self.waker.try_clone()? })
    }

    /// Opens a connection to the node for a request that came from `peer`.
    fn connect(&self, peer: SocketAddr, here: SocketAddr, host: Host) -> io::Result<SimpleClient> {
        let (ours, theirs) = UnixStream::pair()?;
        let ends = Ends { addr: peer.to_string(), laddr: here.to_string(), local: is_local(peer), ..Ends::default() };
        self.send(Wish::Connection(NewClient { fd: theirs.into(), ends }, host));
        Ok(SimpleClient::new(ours.into(), TIMEOUT))
    }

    /// Asks for the node's figures. `Disconnected`: the user may not have them.
    fn scrape(
        &self,
        peer: SocketAddr,
        host: Host,
        user: Option<(String, String)>,
    ) -> Result<Figures, RecvTimeoutError> {
        let (to, figures) = channel();
        self.send(Wish::Figures(Scrape { user, is_local: is_local(peer), host, to }));
        figures.recv_timeout(TIMEOUT)
    }

    /// Asks the bus core, which also answers while data is loading or a script is running.
    fn readiness(&self) -> io::Result<Result<(), &'static str>> {
        let (to, readiness) = channel();
        self.send(Wish::Readiness(to));
        readiness.recv_timeout(TIMEOUT).map_err(io::Error::other)
    }

    fn send(&self, wish: Wish) {
        // The node ends if nobody takes it.
        let _ = self.wishes.send(wish);
        self.waker.ring();
    }
}

fn is_local(peer: SocketAddr) -> bool {
    peer.ip().to_canonical().is_loopback()
}
