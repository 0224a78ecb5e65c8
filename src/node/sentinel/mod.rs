//! The discovery port of a group: the part of the Sentinel protocol with which clients find the primary.
//!
//! The bus core publishes a [`View`], and one thread answers from it, so no client can delay the bus core. Only SENTINEL FAILOVER
//! goes back to the bus core. `event_loop` owns the sockets; `session`, `commands` and `view` are sans-I/O.

mod commands;
mod event_loop;
mod session;
mod view;

pub(crate) use view::{Access, View};

use crate::config::{Config, key};
use crate::start_error::StartError;
use crate::{listeners, open_files};
use coreslot_base::lock::lock;
use coreslot_cores::wake::{self, Waker};
use coreslot_resp::Error;
use coreslot_tls::Identity;
use event_loop::{Links, Published};
use std::io;
use std::net::{Shutdown, TcpListener};
use std::sync::mpsc::{Receiver, Sender, channel, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// The most SENTINEL FAILOVER requests that wait for the bus core.
const MAX_REQUESTS: usize = 16;

/// The sockets of the discovery port.
pub(crate) struct SentinelListeners {
    /// The value of `bind` when they were opened.
    addresses: Vec<Vec<u8>>,
    sockets: Vec<TcpListener>,
}

/// The bus core's handle to the discovery port. Dropping it closes the port and its connections.
pub(crate) struct SentinelServer {
    listeners: SentinelListeners,
    published: Arc<Mutex<Published>>,
    /// The connections that have sent SENTINEL FAILOVER.
    requests: Receiver<u64>,
    results: Sender<(u64, Result<(), Error>)>,
    waker: Waker,
}

impl SentinelServer {
    /// Binds the port, if one is configured.
    pub fn open(config: &Config, retry_timeout: Duration) -> Result<Option<SentinelListeners>, StartError> {
        if config.number::<u16>(key!("sentinel-port")) == 0 {
            return Ok(None);
        }
        let sockets = listeners::bind_sentinel(config, retry_timeout)?;
        Ok(Some(SentinelListeners { addresses: config.addresses(key!("bind")).to_vec(), sockets }))
    }

    /// Starts the thread. The port uses TLS if there is an `identity`.
    pub fn start(
        listeners: SentinelListeners,
        view: View,
        identity: Option<Identity>,
        bus_waker: Waker,
    ) -> io::Result<SentinelServer> {
        let published = Arc::new(Mutex::new(Published { view: Arc::new(view), at: Instant::now() }));
        let (waker, wake) = wake::waker()?;
        let (request_sender, requests) = sync_channel(MAX_REQUESTS);
        let (results, result_receiver) = channel();
        let links = Links {
            published: Arc::clone(&published),
            requests: request_sender,
            results: result_receiver,
            bus_waker,
            wake,
        };
        event_loop::start(&listeners.sockets, links, identity, open_files::sentinel_connections())?;
        Ok(SentinelServer { listeners, published, requests, results, waker })
    }

    pub fn is_bound_as(&self, config: &Config) -> bool {
        self.listeners.addresses == config.addresses(key!("bind"))
    }

    /// Replaces the view. Must be called on every tick, because an old view names no primary.
    pub fn publish(&self, view: View) {
        let view = Arc::new(view);
        let old =
            std::mem::replace(&mut *lock(&self.published), Published { view: Arc::clone(&view), at: Instant::now() });
        if view.differs_from(&old.view) {
            self.waker.ring();
        }
    }

    /// Returns connections that wait for the result of SENTINEL FAILOVER. Each later request wakes the bus core again.
    pub fn take_requests(&self) -> impl Iterator<Item = u64> {
        self.requests.try_iter().take(MAX_REQUESTS)
    }

    pub fn answer(&self, connection: u64, result: Result<(), Error>) {
        let _ = self.results.send((connection, result));
        self.waker.ring();
    }
}

impl Drop for SentinelServer {
    fn drop(&mut self) {
        // Free the addresses now. The thread closes its duplicates only when it next runs.
        for listener in &self.listeners.sockets {
            let _ = socket2::SockRef::from(listener).shutdown(Shutdown::Both);
        }
    }
}
