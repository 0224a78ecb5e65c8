//! The connections of MIGRATE, and the cache of idle ones.

use crate::links::{LinkId, Order};
use std::collections::HashMap;
use std::net::SocketAddr;

/// How long an unused connection is kept, in ms. Source: Redis 7.0 `MIGRATE_SOCKET_CACHE_TTL`.
const CACHE_TTL_MS: u64 = 10_000;
/// Maximum cached connections per core. Source: Redis 7.0 `MIGRATE_SOCKET_CACHE_ITEMS`.
const MAX_CACHED: usize = 64;

/// A connection to a target.
#[derive(Clone, Copy)]
pub(super) struct Connection {
    pub link: LinkId,
    pub address: SocketAddr,
    pub is_connected: bool,
    /// The selected database, if known.
    pub db: Option<i64>,
    /// When it was last returned to the cache.
    pub used_at: Option<u64>,
}

/// Opens, caches and closes connections.
#[derive(Default)]
pub(super) struct Pool {
    last_link: u64,
    idle: HashMap<(String, u16), Connection>,
    /// The queue of socket operations that the event loop has yet to perform.
    pub orders: Vec<Order>,
}

impl Pool {
    /// Starts a connection, closing the one that it replaces.
    pub fn dial(&mut self, address: SocketAddr, former: Option<Connection>) -> Connection {
        self.last_link += 1;
        let link = LinkId(self.last_link | LinkId::MIGRATE_BIT);
        self.orders.extend(former.map(|former| Order::Close(former.link)));
        self.orders.push(Order::Dial(link, address));
        Connection { link, address, is_connected: false, db: None, used_at: None }
    }

    pub fn idle_count(&self) -> usize {
        self.idle.len()
    }

    pub fn take(&mut self, target: &(String, u16)) -> Option<Connection> {
        self.idle.remove(target)
    }

    /// Caches a connection if it is reusable and the cache has room. Otherwise closes it.
    pub fn release(&mut self, target: (String, u16), connection: Connection, is_reusable: bool, now: u64) {
        let spare = match is_reusable && self.idle.len() < MAX_CACHED {
            true => self.idle.insert(target, Connection { used_at: Some(now), ..connection }),
            false => Some(connection),
        };
        self.orders.extend(spare.map(|spare| Order::Close(spare.link)));
    }

    /// Closes the cached connections that have been idle for too long, and the cached connection on link `lost`, if any.
    pub fn prune(&mut self, lost: Option<LinkId>, now: u64) {
        let is_stale =
            |it: &Connection| Some(it.link) == lost || it.used_at.is_some_and(|at| now.abs_diff(at) > CACHE_TTL_MS);
        self.orders.extend(self.idle.extract_if(|_, it| is_stale(it)).map(|(_, it)| Order::Close(it.link)));
    }
}
