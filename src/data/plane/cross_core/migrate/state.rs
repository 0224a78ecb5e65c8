//! The state machines of one core's MIGRATE commands. Times are Unix milliseconds.

use super::args::MigrateArgs;
use super::connection::{Connection, Pool};
use super::transfer::{Item, Transfer};
use crate::links::{LinkId, Order};
use coreslot_base::ids::{ClientRef, CoreId, Db};
use coreslot_base::limits;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::rdb::dump;
use coreslot_storage::rdb::write::Style;
use coreslot_storage::store::Stores;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// The current stage of a MIGRATE command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Waiting for the shard locks.
    Locking,
    /// Waiting for the target's host name to be resolved.
    Resolving,
    /// Waiting for a connection, and for the replies to AUTH and SELECT.
    Handshake,
    /// Sending the RESTORE commands, and waiting for their replies.
    Sending,
}

/// The client that issued a MIGRATE, and its context.
#[derive(Clone, Copy)]
pub(crate) struct Issuer {
    pub client: ClientRef,
    pub db: Db,
    /// Whether the command runs in a transaction or script, which already holds the stores.
    pub is_in_atomic_work: bool,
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
    HandshakeDone(u64, Issuer),
    /// The command has ended: call `finish`, passing the connection error if there is one.
    Ended(u64, Option<Error>),
}

/// The result of a command.
pub(crate) struct Finished {
    pub issuer: Issuer,
    /// The keys that the target acknowledged, which must be deleted here. Empty with COPY.
    pub moved: Vec<Vec<u8>>,
    /// The shards to unlock.
    pub cores: Vec<CoreId>,
    pub error: Option<Error>,
}

/// A MIGRATE in flight.
struct Migration {
    issuer: Issuer,
    args: MigrateArgs,
    stage: Stage,
    /// When the current stage times out.
    deadline: u64,
    /// Whether `deadline` was set in the current turn of the event loop.
    is_deadline_new: bool,
    connection: Option<Connection>,
    is_link_lost: bool,
    /// The target's addresses that have not been tried yet. The last element is tried next.
    untried: Vec<SocketAddr>,
    transfer: Transfer,
    /// When the keys were last looked up. A key that existed then is sent even if it has expired since.
    found_at: u64,

    /// The shards locked for the transfer.
    cores: Vec<CoreId>,
}

impl Migration {
    /// Enters `stage` and restarts the timeout.
    fn enter(&mut self, stage: Stage, now: u64) {
        (self.stage, self.deadline) = (stage, now.saturating_add(self.args.timeout_ms));
        self.is_deadline_new = true;
    }

    /// Sends AUTH and SELECT, on a new connection if there is an `address`. Keys are sent only after the target has accepted
    /// both.
    fn handshake(&mut self, pool: &mut Pool, address: Option<SocketAddr>, now: u64) {
        self.connection = address.map(|address| pool.dial(address, self.connection)).or(self.connection);
        self.enter(Stage::Handshake, now);
        self.transfer = Transfer::default();
        self.transfer.add_prelude(&self.args, None);
        pool.orders.extend(self.connection.map(|connection| Order::Send(connection.link)));
    }

    fn send_keys(&mut self, pool: &mut Pool, now: u64) {
        self.enter(Stage::Sending, now);
        self.transfer.unsent = (0..self.args.keys.len()).map(|key| Item { key, in_other_format: false }).collect();
        pool.orders.extend(self.connection.map(|connection| Order::Send(connection.link)));
    }

    /// Handles a connection failure. Retries on a new connection if connecting failed and the target has another address, or if a
    /// cached connection broke before any reply. Otherwise ends the MIGRATE with an IOERR error.
    fn fail(&mut self, number: u64, pool: &mut Pool, is_late: bool, now: u64) -> Option<Progress> {
        let connected = self.connection.filter(|connection| connection.is_connected);
        let next = match connected {
            None => self.untried.pop(),
            // Reconnect if a cached connection broke before any reply: the target probably closed it while it was idle.
            Some(it) => (it.used_at.is_some() && !is_late && self.transfer.replies == 0).then_some(it.address),
        };
        if next.is_some() {
            self.handshake(pool, next, now);
            return None;
        }
        let operation = match connected {
            None => "connecting to the client",
            Some(_) if self.transfer.has_more() => "writing to target instance",
            Some(_) => "reading to target instance",
        };
        Some(Progress::Ended(number, Some(Error::new(format!("IOERR error or timeout {operation}")))))
    }
}

/// MIGRATE commands in flight and their connections.
#[derive(Default)]
pub struct Migrations {
    pending: BTreeMap<u64, Migration>,
    last: u64,
    pool: Pool,
    /// When the current turn began. Replies that have arrived since then are still unread.
    turn_began: Option<u64>,
}

/// Returns the command that uses a link, and its number.
fn find_by_link(pending: &mut BTreeMap<u64, Migration>, link: LinkId) -> Option<(&u64, &mut Migration)> {
    pending.iter_mut().find(|(_, migration)| migration.connection.is_some_and(|connection| connection.link == link))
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

    /// Returns the queue of socket operations that the event loop has yet to perform.
    pub fn orders(&mut self) -> &mut Vec<Order> {
        &mut self.pool.orders
    }

    /// Returns the earliest timeout.
    pub fn next_deadline(&self) -> Option<u64> {
        self.pending
            .values()
            .filter(|migration| migration.stage != Stage::Locking)
            .map(|migration| migration.deadline)
            .min()
    }

    #[doc(hidden)]
    pub fn begin_turn(&mut self, now: u64) {
        self.turn_began = Some(now);
    }

    /// Restarts the timeouts that began in this turn, because its output is sent only now. Serializing a large key may have taken
    /// longer than the timeout.
    #[inline]
    #[doc(hidden)]
    pub fn end_turn(&mut self, elapsed_ms: u64) {
        let Some(began) = self.turn_began.take() else { return };
        for migration in self.pending.values_mut().filter(|migration| migration.is_deadline_new) {
            migration.enter(migration.stage, began + elapsed_ms);
            migration.is_deadline_new = false;
        }
    }

    /// Closes the cached connections whose idle timeout has expired.
    pub fn close_idle(&mut self, now: u64) {
        self.pool.prune(None, now);
    }

    /// Registers a command that is about to lock its shards. Returns its number.
    pub(super) fn start(&mut self, issuer: Issuer, args: MigrateArgs) -> Result<u64, Error> {
        if self.pending.len() >= limits::MIGRATIONS {
            return Err(Error::new("ERR too many MIGRATE commands at the same time"));
        }
        self.last += 1;
        let migration = Migration {
            issuer,
            args,
            stage: Stage::Locking,
            deadline: 0,
            is_deadline_new: false,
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
        mut exists: impl FnMut(Db, &[u8], bool) -> bool,
        now: u64,
    ) -> Locked {
        let migration = self.pending.get_mut(&number).expect("no event ends a command that waits for locks");
        migration.found_at = now;
        let is_first = migration.connection.is_none();
        migration.args.keys.retain(|key| exists(migration.issuer.db, key, is_first));
        if migration.args.keys.is_empty() {
            self.finish(number, None, now);
            return Locked::NoKey;
        }
        if migration.connection.is_none() {
            migration.connection = self.pool.take(&migration.args.target);
            let address = migration.args.target.0.parse().ok().map(|ip| SocketAddr::new(ip, migration.args.target.1));
            match migration.connection {
                Some(cached) if cached.db == Some(migration.args.db) => {
                    migration.transfer.add_prelude(&migration.args, cached.db)
                }
                None if address.is_none() => {
                    migration.enter(Stage::Resolving, now);
                    return Locked::Resolve(migration.args.target.clone());
                }
                cached => {
                    migration.handshake(&mut self.pool, address.filter(|_| cached.is_none()), now);
                    return Locked::Connecting;
                }
            }
        }
        migration.cores = cores.to_vec();
        match migration.connection.filter(|_| std::mem::take(&mut migration.is_link_lost)) {
            Some(lost) => migration.handshake(&mut self.pool, Some(lost.address), now),
            None => migration.send_keys(&mut self.pool, now),
        }
        Locked::Sending
    }

    /// Sends the keys after [`Progress::HandshakeDone`], or returns the slots whose shards must be locked first.
    pub(super) fn proceed(&mut self, number: u64, now: u64) -> Option<Vec<Slot>> {
        let migration = self.pending.get_mut(&number).expect("the migration has just completed its handshake");
        migration.connection.iter_mut().for_each(|connection| connection.db = Some(migration.args.db));
        if migration.issuer.is_in_atomic_work || !migration.cores.is_empty() {
            migration.send_keys(&mut self.pool, now);
            return None;
        }
        migration.stage = Stage::Locking;
        Some(migration.args.slots())
    }

    /// Removes a command, caches or closes its connection, and returns its result. `failure` is the connection error, if any.
    pub(crate) fn finish(&mut self, number: u64, failure: Option<Error>, now: u64) -> Finished {
        let Migration { issuer, mut args, connection, is_link_lost, transfer, cores, .. } =
            self.pending.remove(&number).expect("a command finishes once");
        if let Some(mut connection) = connection {
            // Forget the selected database after an error or an unconfirmed SELECT, so that the next command sends SELECT again.
            connection.db.take_if(|db| transfer.error.is_some() || *db != args.db);
            self.pool.release(args.target, connection, failure.is_none() && !is_link_lost, now);
        }
        let moved = transfer.acknowledged.iter().filter(|_| !args.copy).map(|key| std::mem::take(&mut args.keys[*key]));
        Finished { issuer, moved: moved.collect(), cores, error: transfer.error.or(failure) }
    }

    /// Returns the client whose MIGRATE uses `link`, if that MIGRATE runs in a script or transaction.
    pub(crate) fn atomic_client_of(&mut self, link: LinkId) -> Option<ClientRef> {
        let issuer = find_by_link(&mut self.pending, link)?.1.issuer;
        issuer.is_in_atomic_work.then_some(issuer.client)
    }

    /// Returns the next chunk of output for `link`, serializing more keys if needed. Payloads are not compressed, because
    /// compressing is slower than sending.
    pub(crate) fn take_output(
        &mut self,
        link: LinkId,
        stores: &mut Stores,
        hasher: KeyHasher,
        settings: &Settings,
        now: u64,
    ) -> Vec<u8> {
        // The TTL is clamped to `1..=MAX_TTL`. A TTL of 0 would mean no expiry. The target adds the TTL to its own clock, which
        // may be ahead of this node's, and the sum must fit in 63 bits.
        const MAX_TTL: u64 = i64::MAX as u64 / 2;
        let Some((_, migration)) = find_by_link(&mut self.pending, link) else { return Vec::new() };
        let Migration { args, transfer, .. } = migration;
        let name: &[u8] = if settings.cluster_enabled { b"RESTORE-ASKING" } else { b"RESTORE" };
        let usual = Style { compressed: false, ..Style::of(settings) };
        while transfer.has_room()
            && let Some(Item { key: index, in_other_format }) = transfer.unsent.pop_front()
        {
            let key = hasher.key(&args.keys[index]);
            let store = stores.of(key.slot);
            let Some(handle) = store.peek(migration.issuer.db, &key, migration.found_at) else { continue };
            let ttl = store.deadline(handle).map_or(0, |deadline| deadline.saturating_sub(now).clamp(1, MAX_TTL));
            let payload =
                dump::dump(store.value(handle), Style { for_valkey: usual.for_valkey != in_other_format, ..usual });
            let mut digits = itoa::Buffer::new();
            let arguments = [name, key.bytes, digits.format(ttl).as_bytes(), &payload, b"REPLACE"];
            let has_other_format = !in_other_format && dump::depends_on_server(store.value(handle));
            transfer.add_key(&arguments[..4 + usize::from(args.replace)], index, has_other_format);
        }
        let chunk = transfer.take_chunk();
        if !chunk.is_empty() {
            migration.enter(migration.stage, now);
        }
        chunk
    }

    /// Handles the result of resolving a target's name, unless the command has timed out.
    pub(crate) fn resolved(&mut self, number: u64, addresses: Vec<SocketAddr>, now: u64) -> Option<Progress> {
        let migration = self.pending.get_mut(&number)?;
        migration.untried = addresses.into_iter().rev().collect();
        migration.fail(number, &mut self.pool, false, now)
    }

    pub(crate) fn connected(&mut self, link: LinkId) {
        if let Some((_, Migration { connection: Some(connection), .. })) = find_by_link(&mut self.pending, link) {
            connection.is_connected = true;
        }
    }

    /// Handles bytes from a target.
    pub(crate) fn received(&mut self, link: LinkId, bytes: &[u8], now: u64) -> Option<Progress> {
        let Some((&number, migration)) =
            find_by_link(&mut self.pending, link).filter(|(_, migration)| migration.stage != Stage::Locking)
        else {
            // No reply is expected, so drop the connection. Otherwise this data would be mistaken for later replies.
            return self.link_lost(link, now);
        };
        let before = migration.transfer.replies;
        if migration.transfer.receive(bytes).is_err() {
            return migration.fail(number, &mut self.pool, true, now);
        }
        if migration.transfer.replies > before {
            migration.enter(migration.stage, now);
        }
        if migration.transfer.has_more() {
            self.pool.orders.push(Order::Send(link));
            return None;
        }
        let is_handshake_ok = migration.stage == Stage::Handshake && migration.transfer.error.is_none();
        let progress = if is_handshake_ok {
            Progress::HandshakeDone(number, migration.issuer)
        } else {
            Progress::Ended(number, None)
        };
        migration.transfer.is_done().then_some(progress)
    }

    pub(crate) fn link_lost(&mut self, link: LinkId, now: u64) -> Option<Progress> {
        match find_by_link(&mut self.pending, link) {
            // Only record the loss. `locked` reconnects once the shards are locked.
            Some((_, migration)) if migration.stage == Stage::Locking => migration.is_link_lost = true,
            Some((number, migration)) => return migration.fail(*number, &mut self.pool, false, now),
            None => self.pool.prune(Some(link), now),
        }
        None
    }

    /// Retries commands that have timed out. Stops at the first that cannot be retried, and returns its failure.
    #[inline]
    pub(super) fn time_out(&mut self, now: u64) -> Option<Progress> {
        let read_at = self.turn_began.unwrap_or(now);
        let mut late = self
            .pending
            .iter_mut()
            .filter(|(_, migration)| migration.stage != Stage::Locking && migration.deadline < read_at);
        late.find_map(|(number, migration)| migration.fail(*number, &mut self.pool, true, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::table::Clients;

    /// Starts a MIGRATE of an existing key to database `db`, with a timeout of 100 ms.
    fn start(migrations: &mut Migrations, host: &[u8], db: &[u8]) -> (u64, Locked) {
        let issuer =
            Issuer { client: Clients::default().connect(), db: Db(0), is_in_atomic_work: true, on_replica: false };
        let args = MigrateArgs::parse(&[b"migrate", host, b"7000", b"key", db, b"100"]).unwrap();
        let number = migrations.start(issuer, args).unwrap();
        (number, migrations.locked(number, &[], |_, _, _| true, 0))
    }

    /// Simulates the target's reply to SELECT.
    fn handshake(migrations: &mut Migrations) {
        let Some(Order::Send(link)) = migrations.orders().pop() else { panic!("nothing was sent") };
        find_by_link(&mut migrations.pending, link).unwrap().1.transfer.take_chunk();
        assert!(matches!(migrations.received(link, b"+OK\r\n", 0), Some(Progress::HandshakeDone(..))));
    }

    #[test]
    fn a_cached_connection_selects_again_after_a_command_that_ended_early() {
        let migrations = &mut Migrations::default();
        let (first, _) = start(migrations, b"127.0.0.1", b"0");
        handshake(migrations);
        migrations.proceed(first, 0);
        migrations.finish(first, None, 0);
        let (second, locked) = start(migrations, b"127.0.0.1", b"0");
        assert_eq!(locked, Locked::Sending);
        migrations.finish(second, None, 0);

        // The node is demoted while the target executes SELECT 5.
        let (third, _) = start(migrations, b"127.0.0.1", b"5");
        handshake(migrations);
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
