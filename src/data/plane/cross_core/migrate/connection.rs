//! Connection setup, failure handling and caching for MIGRATE.

use super::transfer::Transfer;
use super::{Migration, Migrations, Stage};
use crate::data::plane::Plane;
use crate::data::plane::links::{LinkId, Order};
use crate::data::plane::message::{Message, ThreadId};
use crate::resp::Error;
use bumpalo::Bump;
use std::net::SocketAddr;

/// How long an unused connection is kept, in ms. Source: Redis 7.0 `MIGRATE_SOCKET_CACHE_TTL`.
const KEPT_MS: u64 = 10_000;
/// Maximum cached connections per core. Source: Redis 7.0 `MIGRATE_SOCKET_CACHE_ITEMS`.
const KEPT: usize = 64;

/// A connection to a target.
#[derive(Clone, Copy)]
pub(super) struct Connection {
    pub link: LinkId,
    address: SocketAddr,
    is_connected: bool,
    /// The selected database, if known.
    pub db: Option<i64>,
    /// When it was last returned to the cache.
    used_at: Option<u64>,
}

impl Migrations {
    /// Returns the number of cached connections.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Returns the earliest timeout.
    pub fn next_deadline(&self) -> Option<u64> {
        self.pending.values().filter(|one| one.stage != Stage::Locking).map(|one| one.deadline).min()
    }

    /// Returns the command that uses a link, and its number.
    pub(super) fn of_link(&mut self, link: LinkId) -> Option<(u64, &mut Migration)> {
        let uses_it = |one: &Migration| one.connection.is_some_and(|connection| connection.link == link);
        self.pending.iter_mut().find(|(_, one)| uses_it(one)).map(|(number, one)| (*number, one))
    }

    /// Caches a finished command's connection if it is `in_step` and the cache has room. Otherwise closes it.
    pub(super) fn release(&mut self, migration: &Migration, in_step: bool, now: u64) {
        let Some(connection) = migration.connection else { return };
        let spare = match in_step && self.kept.len() < KEPT {
            true => self.kept.insert(migration.wanted.target.clone(), Connection { used_at: Some(now), ..connection }),
            false => Some(connection),
        };
        self.orders.extend(spare.map(|spare| Order::Close(spare.link)));
    }

    /// Closes the connections that were not used for a while.
    pub fn close_idle(&mut self, now: u64) {
        self.close_kept(|connection| connection.used_at.is_some_and(|at| now.abs_diff(at) > KEPT_MS));
    }

    fn close_kept(&mut self, is_void: impl Fn(&Connection) -> bool) {
        let void = self.kept.extract_if(|_, connection| is_void(connection));
        self.orders.extend(void.map(|(_, connection)| Order::Close(connection.link)));
    }
}

impl Plane {
    /// Starts connecting, or starts the handshake on an existing connection.
    pub(super) fn connect_migration(&mut self, number: u64) {
        let Some(migration) = self.cross_core.migrations.pending.get_mut(&number) else { return };
        let (ref host, port) = migration.wanted.target;
        if migration.connection.is_some() {
            self.greet_target(number);
        } else if let Ok(ip) = host.parse() {
            self.dial_target(number, SocketAddr::new(ip, port));
        } else {
            let question = Message::Resolve(number, Box::new((host.clone(), port)));
            migration.enter(Stage::Resolving, self.now.unix_ms);
            self.outbox.send(ThreadId::BUS, question);
        }
    }

    /// Handles the result of resolving the target's name.
    pub(crate) fn migration_resolved(&mut self, number: u64, mut addresses: Vec<SocketAddr>, bump: &Bump) {
        let Some(migration) = self.cross_core.migrations.pending.get_mut(&number) else { return };
        addresses.reverse();
        migration.untried = addresses;
        self.fail_migration(number, false, bump);
    }

    fn dial_target(&mut self, number: u64, address: SocketAddr) {
        let migrations = &mut self.cross_core.migrations;
        let Some(migration) = migrations.pending.get_mut(&number) else { return };
        migrations.last += 1;
        let link = LinkId(migrations.last | LinkId::OF_MIGRATE);
        let connection = Connection { link, address, is_connected: false, db: None, used_at: None };
        migrations.orders.extend(migration.connection.replace(connection).map(|former| Order::Close(former.link)));
        migrations.orders.push(Order::Dial(link, address));
        self.greet_target(number);
    }

    /// Sends AUTH and SELECT. Keys follow only after their replies.
    fn greet_target(&mut self, number: u64) {
        let migrations = &mut self.cross_core.migrations;
        let Some(migration) = migrations.pending.get_mut(&number) else { return };
        migration.enter(Stage::Greeting, self.now.unix_ms);
        migration.transfer = Transfer::default();
        migration.transfer.add_prelude(&migration.wanted, None);
        migrations.orders.extend(migration.connection.map(|connection| Order::Send(connection.link)));
    }

    pub(crate) fn migration_connected(&mut self, link: LinkId) {
        if let Some((_, Migration { connection: Some(connection), .. })) = self.cross_core.migrations.of_link(link) {
            connection.is_connected = true;
        }
    }

    pub(crate) fn migration_link_lost(&mut self, link: LinkId, bump: &Bump) {
        match self.cross_core.migrations.of_link(link) {
            // Handled once the shards are locked.
            Some((_, migration)) if migration.stage == Stage::Locking => migration.is_link_lost = true,
            Some((number, _)) => self.fail_migration(number, false, bump),
            None => self.cross_core.migrations.close_kept(|connection| connection.link == link),
        }
    }

    /// Fails migrations that have timed out.
    #[inline]
    pub fn end_late_migrations(&mut self, bump: &Bump) {
        let now = self.now.unix_ms;
        let is_late = |(_, one): &(&u64, &Migration)| one.stage != Stage::Locking && one.deadline < now;
        while let Some((&number, _)) = self.cross_core.migrations.pending.iter().find(is_late) {
            self.fail_migration(number, true, bump);
        }
    }

    /// Retries on a new connection if the target cannot have acted yet. Otherwise fails the command.
    pub(super) fn fail_migration(&mut self, number: u64, is_late: bool, bump: &Bump) {
        let Some(migration) = self.cross_core.migrations.pending.get_mut(&number) else { return };
        let connected = migration.connection.filter(|connection| connection.is_connected);
        let next = match connected {
            None => migration.untried.pop(),
            // The target probably closed the idle connection.
            Some(Connection { address, used_at: Some(_), .. }) if !is_late && migration.transfer.replies == 0 => {
                Some(address)
            }
            Some(_) => None,
        };
        if let Some(address) = next {
            return self.dial_target(number, address);
        }
        let doing = match connected {
            None => "connecting to the client",
            Some(_) if migration.transfer.has_more() => "writing to target instance",
            Some(_) => "reading to target instance",
        };
        self.end_migration(number, Some(Error::new(format!("IOERR error or timeout {doing}"))), bump);
    }

    /// Reconnects if the connection was lost while waiting for locks. Returns whether it was.
    pub(super) fn redial_if_lost(&mut self, number: u64) -> bool {
        let Some(migration) = self.cross_core.migrations.pending.get_mut(&number) else { return false };
        let lost = migration.connection.filter(|_| std::mem::take(&mut migration.is_link_lost));
        lost.inspect(|lost| self.dial_target(number, lost.address)).is_some()
    }
}
