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
//! The data core does the network I/O itself ([`links`](crate::links)). The bus core only resolves host names.
//!
//! The shards stay locked during the transfer, so that no write is lost and no client sees a key on both nodes or neither. Unlike
//! in Redis, work that does not need those shards continues. Connecting can take the full timeout, so the locks are released
//! while connecting, except in a transaction or script.
//!
//! A failover that pauses writes also waits for each MIGRATE in flight, so that the new primary receives the deletions. If the
//! node is demoted without a pause, it stops sending and deletes nothing, because only its new primary may change its keys.

mod args;
mod connection;
mod state;
mod transfer;

pub use state::Migrations;

use crate::Plane;
use crate::message::{Message, ThreadId};
use crate::request::{Done, Flow, Request, SessionHandler, StallReason, borrowed};
use crate::shard_lock::Purpose;
use args::MigrateArgs;
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId, Db};
use coreslot_base::notify::Class;
use coreslot_command::exec::Event;
use coreslot_resp::Error;
use state::{Finished, Issuer, Locked, Progress};

/// Handlers that wait for all earlier replies of their client.
pub const NODE_HANDLERS: &[(&str, SessionHandler)] = &[("migrate", migrate)];

fn migrate(plane: &mut Plane, at: ClientSlot, request: &Request<'_>) -> Done {
    let args = MigrateArgs::parse(request.args)?;
    let (command, session) = (request.admitted(), &plane.clients[at].session);
    plane.routes.check(command.spec, request.args, session.slot_access_for(command), &plane.topology)?;
    let (client, db, is_in_atomic_work) =
        (plane.clients[at].reference, plane.clients[at].session.db, plane.transacting(at));
    let cores = plane.routes.owners().of_all(&args.slots());
    let issuer = Issuer { client, db, is_in_atomic_work, on_replica: plane.role.state().replica };
    let number = plane.cross_core.migrations.start(issuer, args)?;
    plane.cron.expect_next_step(plane.now.mono_ns);
    if is_in_atomic_work {
        return Ok(plane.migration_has_stores(at, number, &[]).0);
    }
    Ok(plane.lock_shards(cores, Purpose::Migration(client, number), request.bump))
}

impl Plane {
    /// Continues MIGRATE command `number` once its shards are locked. Returns the command's flow, and whether to keep the locks.
    pub(crate) fn migration_has_stores(&mut self, at: ClientSlot, number: u64, cores: &[CoreId]) -> (Flow, bool) {
        let now = self.now.unix_ms;
        let exists = |db, key: &[u8], is_first: bool| {
            let key = self.options.hasher.key(key);
            let store = self.stores.of(key.slot);
            // The command looks again after it has connected, which is no further hit or miss.
            let is_there = if is_first { store.find(db, &key, now) } else { store.peek(db, &key, now) }.is_some();
            if is_first && !is_there && self.settings.notify.contains(Class::KEY_MISS) {
                self.effects.events.push(Event::new("keymiss", db, key.bytes.into()));
            }
            is_there
        };
        let locked = self.cross_core.migrations.locked(number, cores, exists, now);
        self.propagate_removed();
        self.deliver_notices(None);
        match locked {
            Locked::Sending => return (Flow::Wait, true),
            Locked::Connecting => {}
            Locked::Resolve(target) => self.outbox.send(ThreadId::BUS, Message::Resolve(number, Box::new(target))),
            Locked::NoKey => {
                self.reply(at).simple("NOKEY");
                return (Flow::Done, false);
            }
        }
        (Flow::Wait, false)
    }

    /// Calls `input` to feed an event to the MIGRATE state machines. If a command completes its handshake or ends as a result,
    /// takes the next step for that command and returns true.
    #[inline]
    pub(crate) fn drive_migrations(
        &mut self,
        bump: &Bump,
        input: impl FnOnce(&mut Migrations, u64) -> Option<Progress>,
    ) -> bool {
        match input(&mut self.cross_core.migrations, self.now.unix_ms) {
            Some(Progress::HandshakeDone(number, issuer)) => self.after_handshake(number, issuer, bump),
            Some(Progress::Ended(number, failure)) => self.end_migration(number, failure, bump),
            None => return false,
        }
        true
    }

    /// Fails migrations that have timed out.
    #[inline]
    pub fn expire_migrations(&mut self, bump: &Bump) {
        while self.drive_migrations(bump, Migrations::time_out) {}
    }

    fn after_handshake(&mut self, number: u64, Issuer { client, on_replica, .. }: Issuer, bump: &Bump) {
        if self.role.state().replica && !on_replica || self.clients.get(client).is_none() {
            return self.end_migration(number, None, bump);
        }
        let Some(slots) = self.cross_core.migrations.proceed(number, self.now.unix_ms) else { return };
        if self.lock_shards(self.routes.owners().of_all(&slots), Purpose::Migration(client, number), bump) == Flow::Done
        {
            self.release(client.index, StallReason::Answer, bump);
        }
    }

    /// Deletes the transferred keys and replies. `failure` is the connection error, if any.
    fn end_migration(&mut self, number: u64, failure: Option<Error>, bump: &Bump) {
        let Finished { issuer, moved, cores, error } =
            self.cross_core.migrations.finish(number, failure, self.now.unix_ms);
        let (at, is_demoted) = (issuer.client.index, self.role.state().replica && !issuer.on_replica);
        match issuer.is_in_atomic_work {
            _ if is_demoted || moved.is_empty() => {}
            true => self.on_behalf_of(at, |plane| plane.delete_moved(issuer.db, &moved)),
            false => self.delete_moved(issuer.db, &moved),
        }
        if !cores.is_empty() {
            self.unlock_shards(&cores);
        }
        if self.clients.get(issuer.client).is_some() {
            self.resume(at, |plane| is_demoted.then_some(Error::ReadOnly).or(error).map_or_else(|| plane.ok(at), Err));
            self.resume_client(at, bump);
        }
        self.serve_ready(bump);
    }

    /// Deletes the keys that the target has acknowledged.
    fn delete_moved(&mut self, db: Db, keys: &[Vec<u8>]) {
        for key in keys.iter().map(|bytes| self.options.hasher.key(bytes)) {
            self.stores.of(key.slot).remove(db, &key, self.now.unix_ms);
            if self.settings.notify.contains(Class::GENERIC) {
                self.effects.events.push(Event::new("del", db, key.bytes.into()));
            }
        }
        if self.settings.cluster_enabled && self.replication.log.on {
            self.replication.confirmations.add_deletion();
        }
        self.effects.changed += keys.len() as u64;
        self.executor().propagate(db, &[vec![&b"DEL"[..]], borrowed(keys)].concat(), None);
        self.deliver_notices(None);
    }
}
