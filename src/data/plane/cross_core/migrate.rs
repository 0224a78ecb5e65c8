//! MIGRATE: moves keys to another node.
//!
//! ```text
//! the client's core                                      target
//!   lock the shards; reply NOKEY if no key exists
//!   without a cached connection:
//!     unlock, connect, AUTH, SELECT, lock again  <------->
//!   RESTORE ..., one chunk per turn  -------------------->
//!   delete the acknowledged keys  <-----------------------
//!   unlock, reply
//! ```
//!
//! The core uses its own ring ([`links`](crate::data::plane::links)). The bus core only resolves host names.
//!
//! The shards stay locked during the transfer, so that no write is lost and no client sees a key on both nodes or
//! neither. Unlike in Redis, work that does not need them continues. Connecting can take the full timeout, so it
//! happens unlocked, except in a transaction or script.
//!
//! A failover pause waits for the migration, so that the new primary receives the deletions. A node demoted without a
//! pause stops sending and deletes nothing: its keys now belong to its primary.

mod args;
mod connection;
mod transfer;

use crate::base::ids::{ClientRef, ClientSlot, CoreId, Db};
use crate::base::limits;
use crate::base::notify::Class;
use crate::data::exec::Event;
use crate::data::plane::Plane;
use crate::data::plane::client::SCRIPT_CLIENT;
use crate::data::plane::links::{LinkId, Order};
use crate::data::plane::request::{Done, Flow, Request, SessionHandler, StallReason};
use crate::data::plane::scripts::job::Caller;
use crate::data::plane::shard_lock::Purpose;
use crate::data::rdb::dump;
use crate::data::rdb::write::Style;
use crate::data::write_log::Unit;
use crate::resp::Error;
use args::MigrateArgs;
use bumpalo::Bump;
use connection::Connection;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use transfer::{Item, Transfer};

/// Handlers of this file.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("migrate", migrate)];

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

/// A MIGRATE in flight.
struct Migration {
    client: ClientRef,
    /// The database the keys are in.
    db: Db,
    wanted: MigrateArgs,
    stage: Stage,
    /// The timeout as Unix time in milliseconds.
    deadline: u64,
    connection: Option<Connection>,
    is_link_lost: bool,
    /// Further addresses of the target, the next one last.
    untried: Vec<SocketAddr>,
    transfer: Transfer,
    /// When the keys were last looked up. Keys that expire later are still sent.
    found_at: u64,
    /// Whether the command started on a writable replica.
    of_replica: bool,
    /// Whether it is part of a transaction or a script, which holds the stores.
    is_part: bool,
    /// The shards locked for the transfer.
    cores: Vec<CoreId>,
}

impl Migration {
    /// Enters `stage` and restarts the timeout.
    fn enter(&mut self, stage: Stage, now: u64) {
        (self.stage, self.deadline) = (stage, now.saturating_add(self.wanted.timeout_ms));
    }
}

/// MIGRATE commands in flight and their connections.
#[derive(Default)]
pub struct Migrations {
    pending: BTreeMap<u64, Migration>,
    /// The last command or link ID.
    last: u64,
    /// Idle connections by target.
    kept: HashMap<(String, u16), Connection>,
    /// Pending driver operations, in order.
    pub(crate) orders: Vec<Order>,
}

impl Migrations {
    /// Returns the number of migrations in flight.
    pub fn under_way(&self) -> usize {
        self.pending.len()
    }
}

fn migrate(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let wanted = MigrateArgs::parse(request.args)?;
    if let Some(command) = request.command {
        plane.routes.check(
            command.spec,
            request.args,
            plane.clients[at].session.slot_access_for(command),
            &plane.topology,
        )?;
    }
    if plane.cross_core.migrations.pending.len() >= limits::MIGRATIONS {
        return Err(Error::new("ERR too many MIGRATE commands at the same time"));
    }
    let (client, db) = (plane.clients[at].reference, plane.clients[at].session.db);
    let cores = plane.cores_of_keys(&wanted.keys);
    let is_part = plane.transacting(at);
    plane.cross_core.migrations.last += 1;
    let number = plane.cross_core.migrations.last;
    let migration = Migration {
        client,
        db,
        wanted,
        stage: Stage::Locking,
        deadline: 0,
        connection: None,
        is_link_lost: false,
        untried: Vec::new(),
        transfer: Transfer::default(),
        found_at: 0,
        of_replica: plane.role.state().replica,
        is_part,
        cores: Vec::new(),
    };
    plane.cross_core.migrations.pending.insert(number, migration);
    plane.expect_next_step();
    if is_part {
        return Ok(plane.migration_has_stores(number, &[]).0);
    }
    Ok(plane.lock_shards(cores, Purpose::Migration(client, number), request.bump))
}

impl Plane {
    fn cores_of_keys(&self, keys: &[Vec<u8>]) -> Vec<CoreId> {
        let cores: BTreeSet<CoreId> =
            keys.iter().map(|key| self.routes.owners().of(self.options.hasher.key(key).slot)).collect();
        cores.into_iter().collect()
    }

    /// Continues once the shards are locked. Also returns whether to keep the locks.
    pub(crate) fn migration_has_stores(&mut self, number: u64, cores: &[CoreId]) -> (Flow, bool) {
        let migrations = &mut self.cross_core.migrations;
        let Some(migration) = migrations.pending.get_mut(&number) else { return (Flow::Done, false) };
        let (now, db) = (self.now.unix_ms, migration.db);
        migration.found_at = now;
        migration.wanted.keys.retain(|key| {
            let key = self.options.hasher.key(key);
            self.stores.of(key.slot).find(db, &key, now).is_some()
        });
        if migration.wanted.keys.is_empty() {
            let at = migration.client.index;
            self.forget_migration(number);
            self.reply(at).simple("NOKEY");
            return (Flow::Done, false);
        }
        if migration.connection.is_none() {
            migration.connection = migrations.kept.remove(&migration.wanted.target);
            if migration.connection.is_none_or(|kept| kept.db != Some(migration.wanted.db)) {
                self.connect_migration(number);
                return (Flow::Wait, false);
            }
            migration.transfer.add_prelude(&migration.wanted, Some(migration.wanted.db));
        }
        migration.cores = cores.to_vec();
        if !self.redial_if_lost(number) {
            self.send_keys(number);
        }
        (Flow::Wait, true)
    }

    fn send_keys(&mut self, number: u64) {
        let migrations = &mut self.cross_core.migrations;
        let Some(migration) = migrations.pending.get_mut(&number) else { return };
        migration.enter(Stage::Sending, self.now.unix_ms);
        let keys = 0..migration.wanted.keys.len();
        migration.transfer.unsent = keys.map(|key| Item { key, in_other_format: false }).collect();
        migrations.orders.extend(migration.connection.map(|connection| Order::Send(connection.link)));
    }

    /// Serializes the next chunk of keys, uncompressed because compressing is slower than sending.
    pub(crate) fn take_migration_output(&mut self, link: LinkId) -> Vec<u8> {
        // 0 means no TTL. The target adds its own, possibly later, time, and the sum must fit in 63 bits.
        const MAX_TTL: u64 = i64::MAX as u64 / 2;
        let Some((_, migration)) = self.cross_core.migrations.of_link(link) else { return Vec::new() };
        let Migration { wanted, transfer, .. } = migration;
        let name: &[u8] = if self.settings.cluster_enabled { b"RESTORE-ASKING" } else { b"RESTORE" };
        let (usual, now) = (Style { compressed: false, ..Style::of(&self.settings) }, self.now.unix_ms);
        while transfer.has_room()
            && let Some(Item { key: place, in_other_format }) = transfer.unsent.pop_front()
        {
            let key = self.options.hasher.key(&wanted.keys[place]);
            let store = self.stores.of(key.slot);
            let Some(handle) = store.peek(migration.db, &key, migration.found_at) else { continue };
            let ttl = store.deadline(handle).map_or(0, |deadline| deadline.saturating_sub(now).clamp(1, MAX_TTL));
            let payload =
                dump::dump(store.value(handle), Style { for_valkey: usual.for_valkey != in_other_format, ..usual });
            let mut digits = itoa::Buffer::new();
            let words = [name, key.bytes, digits.format(ttl).as_bytes(), &payload, b"REPLACE"];
            let has_other_format = !in_other_format && dump::depends_on_server(store.value(handle));
            transfer.add_key(&words[..4 + usize::from(wanted.replace)], place, has_other_format);
        }
        let piece = transfer.take_piece();
        if !piece.is_empty() {
            migration.enter(migration.stage, now);
        }
        piece
    }

    /// Handles bytes from a target.
    pub(crate) fn migration_received(&mut self, link: LinkId, bytes: &[u8], bump: &Bump) {
        let waits = |(_, migration): &(u64, &mut Migration)| migration.stage != Stage::Locking;
        let Some((number, migration)) = self.cross_core.migrations.of_link(link).filter(waits) else {
            // Unsolicited data would be mistaken for later replies.
            return self.migration_link_lost(link, bump);
        };
        let before = migration.transfer.replies;
        if migration.transfer.receive(bytes).is_err() {
            return self.fail_migration(number, true, bump);
        }
        if migration.transfer.replies > before {
            migration.enter(migration.stage, self.now.unix_ms);
        }
        if migration.transfer.has_more() {
            self.cross_core.migrations.orders.push(Order::Send(link));
        } else if migration.transfer.is_done() && migration.stage == Stage::Greeting {
            self.target_greeted(number, bump);
        } else if migration.transfer.is_done() {
            self.end_migration(number, None, bump);
        }
    }

    fn target_greeted(&mut self, number: u64, bump: &Bump) {
        let Some(migration) = self.cross_core.migrations.pending.get_mut(&number) else { return };
        let (client, is_demoted) = (migration.client, self.role.state().replica && !migration.of_replica);
        if migration.transfer.refusal.is_some() || is_demoted || self.clients.get(client).is_none() {
            return self.end_migration(number, None, bump);
        }
        migration.connection.iter_mut().for_each(|connection| connection.db = Some(migration.wanted.db));
        if migration.is_part || !migration.cores.is_empty() {
            return self.send_keys(number);
        }
        migration.stage = Stage::Locking;
        let keys = migration.wanted.keys.clone();
        if self.lock_shards(self.cores_of_keys(&keys), Purpose::Migration(client, number), bump) == Flow::Done {
            self.release(client.index, StallReason::Answer, bump);
        }
    }

    /// Deletes the transferred keys and replies. `failure` is the connection error, if any.
    fn end_migration(&mut self, number: u64, failure: Option<Error>, bump: &Bump) {
        let Some(mut migration) = self.cross_core.migrations.pending.remove(&number) else { return };
        let refusal = migration.transfer.refusal.take();
        if let Some(connection) = migration.connection.as_mut().filter(|_| refusal.is_some()) {
            connection.db = None;
        }
        self.cross_core.migrations.release(&migration, failure.is_none(), self.now.unix_ms);
        let is_demoted = self.role.state().replica && !migration.of_replica;
        let keeps_keys = is_demoted || migration.wanted.copy || migration.transfer.arrived.is_empty();
        match migration.is_part {
            _ if keeps_keys => {}
            true => self.in_unit_of(migration.client.index, |plane| plane.unload(&migration)),
            false => self.unload(&migration),
        }
        if !migration.cores.is_empty() {
            self.unlock_shards(&migration.cores);
        }
        let error = if is_demoted { Some(Error::ReadOnly) } else { refusal.or(failure) };
        self.answer_migration(migration.client, error, bump);
        self.serve_ready(bump);
    }

    /// Runs `work` within the log unit of the client's script or transaction.
    fn in_unit_of(&mut self, at: ClientSlot, work: impl FnOnce(&mut Plane)) {
        let Some(unit) = self.unit_of(at).map(std::mem::take) else { return work(self) };
        self.replication.log.resume(unit);
        work(self);
        let unit = self.replication.log.suspend();
        if let Some(place) = self.unit_of(at) {
            *place = unit;
        }
    }

    fn unit_of(&mut self, at: ClientSlot) -> Option<&mut Unit> {
        let mut owner = self.clients.at(at)?.reference;
        if let Some(job) = self.scripts.job.as_mut().filter(|_| at == SCRIPT_CLIENT) {
            match job.caller {
                Caller::Client(caller) if job.script.in_transaction => owner = caller,
                _ => return job.unit.as_mut(),
            }
        }
        let transaction = self.clients.get_mut(owner)?.session.multi.as_mut();
        transaction.map(|transaction| &mut transaction.unit)
    }

    /// Deletes the keys that the target has.
    fn unload(&mut self, migration: &Migration) {
        let (now, db) = (self.now.unix_ms, migration.db);
        let mut deleted: Vec<&[u8]> = vec![b"DEL"];
        for bytes in migration.transfer.arrived.iter().map(|place| &migration.wanted.keys[*place]) {
            let key = self.options.hasher.key(bytes);
            self.stores.of(key.slot).remove(db, &key, now);
            if self.settings.notify.contains(Class::GENERIC) {
                let key = bytes.as_slice().into();
                self.effects.events.push(Event::new("del", db, key));
            }
            deleted.push(bytes);
        }
        self.effects.changed += deleted.len() as u64 - 1;
        self.propagate_effects(db, &deleted, None);
    }

    fn answer_migration(&mut self, client: ClientRef, error: Option<Error>, bump: &Bump) {
        if self.clients.get(client).is_none() {
            return;
        }
        let at = client.index;
        self.resume(at, |plane| {
            error.map_or(Ok(()), Err)?;
            plane.ok(at)
        });
        self.go_on(at, bump);
    }

    /// Drops a command that has sent no key.
    pub(crate) fn forget_migration(&mut self, number: u64) {
        if let Some(migration) = self.cross_core.migrations.pending.remove(&number) {
            self.cross_core.migrations.release(&migration, !migration.is_link_lost, self.now.unix_ms);
        }
    }
}
