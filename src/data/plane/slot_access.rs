//! Access checks for slots that are migrating, importing or served by a replica.
//!
//! [`Routes`](coreslot_command::route::Routes) decides from the topology alone. Checks that depend on which keys exist run
//! on the core that holds the keys: when a command is queued in MULTI, and again in `admission.rs`.
//!
//! **Invariant:** a writer gets ASK only once the deletions of MIGRATE have reached the AOF and the connected replicas. After a
//! failover or a restart, the source would otherwise serve its outdated copy again, and hide the writes on the target. The fault
//! sweep's `move-keys` scenario checks this.

use crate::Plane;
use crate::client::session::ReplyMode;
use crate::message::ThreadId;
use crate::request::{Command, Flow, Request, StallReason, borrowed, owned};
use crate::shard::Shard;
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId, Db};
use coreslot_command::route::SlotService;
use coreslot_command::spec::{Keys, flag};
use coreslot_resp::Error;
use coreslot_slot::Slot;

type KeyCheck = Box<dyn Fn(Shard<'_>) -> Result<(), Error> + Send + Sync>;

impl Plane {
    /// Returns whether a command may get ASK from this primary, and then write on the target.
    #[inline(always)]
    pub(crate) fn may_ask_writer(&self, at: ClientSlot, request: &Request<'_>) -> bool {
        if self.topology.migrating.is_empty() {
            return false;
        }
        let Some(command) = request.command else { return false };
        let session = &self.clients[at].session;
        let is_migrating = match request.key {
            Some(key) => self.topology.migrating_to(key.slot).is_some(),
            None => command.spec.full_name() == "exec",
        };
        let gets_reply =
            session.reply_mode.of_next() == ReplyMode::On && !session.ends.is_proxied && !self.transacting(at);
        let may_write = session.multi.is_some() || !command.spec.is(flag::READONLY | flag::PUBSUB);
        is_migrating && may_write && gets_reply && self.replication.log.on && !self.role.state().replica
    }

    /// Checks that this node serves the slot of a command that has arrived from client `at`.
    pub(crate) fn check_slot(&mut self, at: ClientSlot, request: &Request<'_>) -> Result<(), Error> {
        if !self.settings.cluster_enabled {
            return Ok(());
        }
        let (session, line) = (&self.clients[at].session, (request.admitted(), request.args));
        let service =
            self.routes.check(line.0.spec, line.1, self.scripts.slot_access(session, line), &self.topology)?;
        let db = session.db;
        self.admission().check_calls(service, db, [line])
    }

    /// Queues a command in MULTI. If its slot is migrating or importing and belongs to another core, first asks that core to
    /// check which of the keys exist.
    pub(crate) fn check_and_queue(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        let command = request.admitted();
        let may_be_open = request.key.is_some_and(|key| self.routes.core(key.slot).is_none());
        let keys = if may_be_open { command.spec.keys_in(request.args) } else { Keys::new() };
        let Some((owner, check)) = self.remote_key_check(at, command, &keys) else {
            return self.queue_command(at, request, command);
        };
        if !self.clients[at].queue.is_empty() {
            return Flow::Retry(StallReason::Drain);
        }
        let args = owned(request.args);
        let flow = self.on_shards(at, [owner], check, move |plane, mut results| {
            results.pop().transpose().inspect_err(|_| plane.clients[at].transaction().broken = true)?;
            let bump = Bump::new();
            let args = borrowed(&args);
            Ok(plane.queue_command(at, &plane.resolve(&args, &bump), command))
        });
        flow.unwrap_or(Flow::Done)
    }

    /// Deletes the keys that `core` has in `slots`, which another node now owns.
    ///
    /// Each deletion is replicated, as in Redis 7.2 (7.0 replicas keep such keys). Subscribers and watchers are not
    /// notified, because the keys still exist elsewhere.
    pub(crate) fn drop_slots(&mut self, core: CoreId, slots: &[Slot]) {
        let Some(store) = self.stores.at(core) else { return };
        for slot in slots.iter().filter(|slot| self.routes.owners().of(**slot) == core) {
            for db in Db::all(store.databases()) {
                if self.replication.log.is_on() {
                    store.slot_keys(db, *slot, usize::MAX, |key| self.replication.log.command(db, &[b"DEL", key]));
                }
                self.stats.counters.changed += store.slot_len(db, *slot) as u64;
            }
            store.flush_slot(*slot);
        }
    }

    /// If the slot of `keys` is migrating or importing and belongs to another core, returns that core and the check to run there.
    fn remote_key_check(&self, at: ClientSlot, command: &Command, keys: &[&[u8]]) -> Option<(ThreadId, KeyCheck)> {
        let slot = Slot::of_key(keys.first()?);
        let owner = self.routes.owners().of(slot);
        if !self.settings.cluster_enabled || owner == self.core() || self.routes.core(slot).is_some() {
            return None;
        }
        let service =
            self.routes.service(slot, self.clients[at].session.slot_access_for(command), &self.topology).ok()?;
        let (db, keys) = (self.clients[at].session.db, owned(keys));
        let check: KeyCheck = Box::new(move |mut shard| shard.check_keys(service, db, &borrowed(&keys)));
        (service != SlotService::Full).then_some((owner.into(), check))
    }
}
