//! The state machines of one core's MIGRATE commands. Times are Unix milliseconds.

use super::args::MigrateArgs;
use super::connection::{Connection, Pool};
use super::transfer::{Item, Transfer};
use crate::base::ids::{ClientRef, CoreId, Db};
use crate::base::limits;
use crate::contract::settings::Settings;
use crate::data::key::KeyHasher;
use crate::data::plane::links::{LinkId, Order};
use crate::data::rdb::dump;
use crate::data::rdb::write::Style;
use crate::data::store::Stores;
use crate::resp::Error;
use crate::slot::Slot;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// What a MIGRATE waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The shard locks.
    Locking,
    /// The addresses of its target.
    Resolving,
    /// A connection, and the replies to AUTH and SELECT.
    Greeting,
    /// The replies to RESTORE.
    Sending,
}

/// The client that issued a MIGRATE, and its context.
#[derive(Clone, Copy)]
pub(crate) struct Issuer {
    pub client: ClientRef,
    pub db: Db,
    /// Whether it is part of a transaction or a script, which holds the stores.
    pub is_part: bool,
    /// Whether the node was a writable replica when the command was issued.
    pub on_replica: bool,
}

/// How a command continues once its shards are locked. Only `Sending` keeps the locks.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Locked {
    NoKey,
    Resolve((String, u16)),
    Connecting,
    Sending,
}

/// A step that the caller has to take for a command.
pub(crate) enum Progress {
    /// The target has accepted AUTH and SELECT: call `proceed` or `finish`.
    Greeted(u64, Issuer),
    /// Call `finish`, with this connection error.
    Ended(u64, Option<Error>),
}

/// The result of a command.
pub(crate) struct Finished {
    pub issuer: Issuer,
    /// The keys to delete. `cores` lists the shards to unlock.
    pub moved: Vec<Vec<u8>>,
    pub cores: Vec<CoreId>,
    pub error: Option<Error>,
}

/// A MIGRATE in flight.
struct Migration {
    issuer: Issuer,
    wanted: MigrateArgs,
    stage: Stage,
    /// The timeout as Unix time in milliseconds.
    deadline: u64,
    connection: Option<Connection>,
    is_link_lost: bool,
    /// The target's remaining addresses, in reverse order of use.
    untried: Vec<SocketAddr>,
    transfer: Transfer,
    /// When the keys were last looked up. Keys that expire later are still sent.
    found_at: u64,

    /// The shards locked for the transfer.
    cores: Vec<CoreId>,
}

impl Migration {
    /// Enters `stage` and restarts the timeout.
    fn enter(&mut self, stage: Stage, now: u64) {
        (self.stage, self.deadline) = (stage, now.saturating_add(self.wanted.timeout_ms));
    }

    /// Sends AUTH and SELECT, on a new connection if there is an `address`. Keys follow only after their replies.
    fn greet(&mut self, pool: &mut Pool, address: Option<SocketAddr>, now: u64) {
        self.connection = address.map(|address| pool.dial(address, self.connection)).or(self.connection);
        self.enter(Stage::Greeting, now);
        self.transfer = Transfer::default();
        self.transfer.add_prelude(&self.wanted, None);
        pool.orders.extend(self.connection.map(|connection| Order::Send(connection.link)));
    }

    fn send_keys(&mut self, pool: &mut Pool, now: u64) {
        self.enter(Stage::Sending, now);
        self.transfer.unsent = (0..self.wanted.keys.len()).map(|key| Item { key, in_other_format: false }).collect();
        pool.orders.extend(self.connection.map(|connection| Order::Send(connection.link)));
    }

    /// Retries on a new connection if the target cannot have acted yet. Otherwise ends the command.
    fn fail(&mut self, number: u64, pool: &mut Pool, is_late: bool, now: u64) -> Option<Progress> {
        let connected = self.connection.filter(|connection| connection.is_connected);
        let next = match connected {
            None => self.untried.pop(),
            // Reconnect if a cached connection broke before any reply: the target probably closed it while it was idle.
            Some(it) => (it.used_at.is_some() && !is_late && self.transfer.replies == 0).then_some(it.address),
        };
        if next.is_some() {
            self.greet(pool, next, now);
            return None;
        }
        let doing = match connected {
            None => "connecting to the client",
            Some(_) if self.transfer.has_more() => "writing to target instance",
            Some(_) => "reading to target instance",
        };
        Some(Progress::Ended(number, Some(Error::new(format!("IOERR error or timeout {doing}")))))
    }
}

/// MIGRATE commands in flight and their connections.
#[derive(Default)]
pub struct Migrations {
    pending: BTreeMap<u64, Migration>,
    last: u64,
    pool: Pool,
}

/// Returns the command that uses a link, and its number.
fn of_link(pending: &mut BTreeMap<u64, Migration>, link: LinkId) -> Option<(&u64, &mut Migration)> {
    pending.iter_mut().find(|(_, one)| one.connection.is_some_and(|connection| connection.link == link))
}

impl Migrations {
    /// Returns whether no command is in flight.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns the number of cached connections.
    pub fn kept(&self) -> usize {
        self.pool.idle_count()
    }

    /// Returns the pending driver operations, in order.
    pub fn orders(&mut self) -> &mut Vec<Order> {
        &mut self.pool.orders
    }

    /// Returns the earliest timeout.
    pub fn next_deadline(&self) -> Option<u64> {
        self.pending.values().filter(|one| one.stage != Stage::Locking).map(|one| one.deadline).min()
    }

    /// Closes the connections that were not used for a while.
    pub fn close_idle(&mut self, now: u64) {
        self.pool.prune(None, now);
    }

    /// Registers a command that is about to lock its shards. Returns its number.
    pub(super) fn start(&mut self, issuer: Issuer, wanted: MigrateArgs) -> Result<u64, Error> {
        if self.pending.len() >= limits::MIGRATIONS {
            return Err(Error::new("ERR too many MIGRATE commands at the same time"));
        }
        self.last += 1;
        let migration = Migration {
            issuer,
            wanted,
            stage: Stage::Locking,
            deadline: 0,
            connection: None,
            is_link_lost: false,
            untried: Vec::new(),
            transfer: Transfer::default(),
            found_at: 0,
            cores: Vec::new(),
        };
        self.pending.insert(self.last, migration);
        Ok(self.last)
    }

    /// Continues a command that has locked the shards of `cores`.
    pub(super) fn locked(
        &mut self,
        number: u64,
        cores: &[CoreId],
        mut exists: impl FnMut(Db, &[u8]) -> bool,
        now: u64,
    ) -> Locked {
        let one = self.pending.get_mut(&number).expect("no event ends a command that waits for locks");
        one.found_at = now;
        one.wanted.keys.retain(|key| exists(one.issuer.db, key));
        if one.wanted.keys.is_empty() {
            self.finish(number, None, now);
            return Locked::NoKey;
        }
        if one.connection.is_none() {
            one.connection = self.pool.take(&one.wanted.target);
            let address = one.wanted.target.0.parse().ok().map(|ip| SocketAddr::new(ip, one.wanted.target.1));
            match one.connection {
                Some(cached) if cached.db == Some(one.wanted.db) => one.transfer.add_prelude(&one.wanted, cached.db),
                None if address.is_none() => {
                    one.enter(Stage::Resolving, now);
                    return Locked::Resolve(one.wanted.target.clone());
                }
                cached => {
                    one.greet(&mut self.pool, address.filter(|_| cached.is_none()), now);
                    return Locked::Connecting;
                }
            }
        }
        one.cores = cores.to_vec();
        match one.connection.filter(|_| std::mem::take(&mut one.is_link_lost)) {
            Some(lost) => one.greet(&mut self.pool, Some(lost.address), now),
            None => one.send_keys(&mut self.pool, now),
        }
        Locked::Sending
    }

    /// Sends the keys after [`Progress::Greeted`], or returns the slots whose shards must be locked first.
    pub(super) fn proceed(&mut self, number: u64, now: u64) -> Option<Vec<Slot>> {
        let one = self.pending.get_mut(&number).expect("the migration has just completed its handshake");
        one.connection.iter_mut().for_each(|connection| connection.db = Some(one.wanted.db));
        if one.issuer.is_part || !one.cores.is_empty() {
            one.send_keys(&mut self.pool, now);
            return None;
        }
        one.stage = Stage::Locking;
        Some(one.wanted.slots())
    }

    /// Removes a command. `failure` is the connection error, if any.
    pub(crate) fn finish(&mut self, number: u64, failure: Option<Error>, now: u64) -> Finished {
        let Migration { issuer, mut wanted, connection, is_link_lost, transfer, cores, .. } =
            self.pending.remove(&number).expect("a command finishes once");
        if let Some(mut connection) = connection {
            // Forget the selected database after an error or an unconfirmed SELECT, so that the next command sends SELECT again.
            connection.db.take_if(|db| transfer.refusal.is_some() || *db != wanted.db);
            self.pool.release(wanted.target, connection, failure.is_none() && !is_link_lost, now);
        }
        let moved = transfer.arrived.iter().filter(|_| !wanted.copy).map(|key| std::mem::take(&mut wanted.keys[*key]));
        Finished { issuer, moved: moved.collect(), cores, error: transfer.refusal.or(failure) }
    }

    /// Returns the client whose script or transaction uses a link.
    pub(crate) fn atomic_client_of(&mut self, link: LinkId) -> Option<ClientRef> {
        let issuer = of_link(&mut self.pending, link)?.1.issuer;
        issuer.is_part.then_some(issuer.client)
    }

    /// Serializes the next chunk of keys, uncompressed because compressing is slower than sending.
    pub(crate) fn take_output(
        &mut self,
        link: LinkId,
        stores: &mut Stores,
        hasher: KeyHasher,
        settings: &Settings,
        now: u64,
    ) -> Vec<u8> {
        // The TTL is clamped: 0 would mean no expiry, and the TTL plus the target's possibly later clock must fit in 63 bits.
        const MAX_TTL: u64 = i64::MAX as u64 / 2;
        let Some((_, migration)) = of_link(&mut self.pending, link) else { return Vec::new() };
        let Migration { wanted, transfer, .. } = migration;
        let name: &[u8] = if settings.cluster_enabled { b"RESTORE-ASKING" } else { b"RESTORE" };
        let usual = Style { compressed: false, ..Style::of(settings) };
        while transfer.has_room()
            && let Some(Item { key: index, in_other_format }) = transfer.unsent.pop_front()
        {
            let key = hasher.key(&wanted.keys[index]);
            let store = stores.of(key.slot);
            let Some(handle) = store.peek(migration.issuer.db, &key, migration.found_at) else { continue };
            let ttl = store.deadline(handle).map_or(0, |deadline| deadline.saturating_sub(now).clamp(1, MAX_TTL));
            let payload =
                dump::dump(store.value(handle), Style { for_valkey: usual.for_valkey != in_other_format, ..usual });
            let mut digits = itoa::Buffer::new();
            let arguments = [name, key.bytes, digits.format(ttl).as_bytes(), &payload, b"REPLACE"];
            let has_other_format = !in_other_format && dump::depends_on_server(store.value(handle));
            transfer.add_key(&arguments[..4 + usize::from(wanted.replace)], index, has_other_format);
        }
        let piece = transfer.take_piece();
        if !piece.is_empty() {
            migration.enter(migration.stage, now);
        }
        piece
    }

    /// Handles the result of resolving a target's name, unless the command has timed out.
    pub(crate) fn resolved(&mut self, number: u64, addresses: Vec<SocketAddr>, now: u64) -> Option<Progress> {
        let one = self.pending.get_mut(&number)?;
        one.untried = addresses.into_iter().rev().collect();
        one.fail(number, &mut self.pool, false, now)
    }

    pub(crate) fn connected(&mut self, link: LinkId) {
        if let Some((_, Migration { connection: Some(connection), .. })) = of_link(&mut self.pending, link) {
            connection.is_connected = true;
        }
    }

    /// Handles bytes from a target.
    pub(crate) fn received(&mut self, link: LinkId, bytes: &[u8], now: u64) -> Option<Progress> {
        let Some((&number, one)) = of_link(&mut self.pending, link).filter(|(_, one)| one.stage != Stage::Locking)
        else {
            // No reply is expected, so drop the connection. Otherwise this data would be mistaken for later replies.
            return self.link_lost(link, now);
        };
        let before = one.transfer.replies;
        if one.transfer.receive(bytes).is_err() {
            return one.fail(number, &mut self.pool, true, now);
        }
        if one.transfer.replies > before {
            one.enter(one.stage, now);
        }
        if one.transfer.has_more() {
            self.pool.orders.push(Order::Send(link));
            return None;
        }
        let is_greeted = one.stage == Stage::Greeting && one.transfer.refusal.is_none();
        let progress = if is_greeted { Progress::Greeted(number, one.issuer) } else { Progress::Ended(number, None) };
        one.transfer.is_done().then_some(progress)
    }

    pub(crate) fn link_lost(&mut self, link: LinkId, now: u64) -> Option<Progress> {
        match of_link(&mut self.pending, link) {
            // Only record the loss. `locked` reconnects once the shards are locked.
            Some((_, one)) if one.stage == Stage::Locking => one.is_link_lost = true,
            Some((number, one)) => return one.fail(*number, &mut self.pool, false, now),
            None => self.pool.prune(Some(link), now),
        }
        None
    }

    /// Retries commands that have timed out. Stops at the first that cannot be retried, and returns its failure.
    #[inline]
    pub(super) fn time_out(&mut self, now: u64) -> Option<Progress> {
        let mut late = self.pending.iter_mut().filter(|(_, one)| one.stage != Stage::Locking && one.deadline < now);
        late.find_map(|(number, one)| one.fail(*number, &mut self.pool, true, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::plane::client::table::Clients;

    /// Starts a MIGRATE of an existing key to database `db`, with a timeout of 100 ms.
    fn start(migrations: &mut Migrations, host: &[u8], db: &[u8]) -> (u64, Locked) {
        let issuer = Issuer { client: Clients::default().connect(), db: Db(0), is_part: true, on_replica: false };
        let args = MigrateArgs::parse(&[b"migrate", host, b"7000", b"key", db, b"100"]).unwrap();
        let number = migrations.start(issuer, args).unwrap();
        (number, migrations.locked(number, &[], |_, _| true, 0))
    }

    /// Simulates the target's reply to SELECT.
    fn greet(migrations: &mut Migrations) {
        let Some(Order::Send(link)) = migrations.orders().pop() else { panic!("nothing was sent") };
        of_link(&mut migrations.pending, link).unwrap().1.transfer.take_piece();
        assert!(matches!(migrations.received(link, b"+OK\r\n", 0), Some(Progress::Greeted(..))));
    }

    #[test]
    fn a_cached_connection_selects_again_after_a_command_that_ended_early() {
        let migrations = &mut Migrations::default();
        let (first, _) = start(migrations, b"127.0.0.1", b"0");
        greet(migrations);
        migrations.proceed(first, 0);
        migrations.finish(first, None, 0);
        let (second, locked) = start(migrations, b"127.0.0.1", b"0");
        assert_eq!(locked, Locked::Sending);
        migrations.finish(second, None, 0);

        // The node is demoted while the target executes SELECT 5.
        let (third, _) = start(migrations, b"127.0.0.1", b"5");
        greet(migrations);
        migrations.finish(third, None, 0);
        assert_eq!(start(migrations, b"127.0.0.1", b"0").1, Locked::Connecting);
    }

    #[test]
    fn every_address_gets_the_whole_timeout() {
        let migrations = &mut Migrations::default();
        let (number, locked) = start(migrations, b"localhost", b"0");
        assert_eq!(locked, Locked::Resolve(("localhost".into(), 7000)));
        migrations.resolved(number, vec!["[::1]:7000".parse().unwrap(), "127.0.0.1:7000".parse().unwrap()], 0);
        assert!(migrations.time_out(101).is_none() && migrations.time_out(201).is_none());
        let Some(Progress::Ended(_, failure @ Some(_))) = migrations.time_out(202) else { panic!("no timeout") };
        assert!(migrations.finish(number, failure, 202).moved.is_empty());
        assert!(migrations.is_idle() && migrations.kept() == 0);
    }
}
