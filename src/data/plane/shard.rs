//! A view of one shard, which is passed to the per-core part of a node-wide command.

use crate::Plane;
use crate::request::Command;
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::simulation::RarePath;
use coreslot_command::route::{Routes, SlotService};
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::Store;

/// A store that this core holds, with read-only context.
pub(crate) struct Shard<'a> {
    /// The core that owns the store.
    pub core: CoreId,
    pub store: &'a mut Store,
    pub settings: &'a Settings,
    pub routes: &'a Routes,
    pub topology: &'a Topology,
    pub hasher: KeyHasher,
    /// Execution time in nanoseconds, request bytes and reply bytes for each slot. Empty if none have been recorded, or if
    /// another core owns the store.
    pub slot_costs: &'a [[u64; 3]],
    /// Unix time in milliseconds.
    pub now: u64,
    /// Whether the client sees expired keys, because it has enabled CLIENT IMPORT-SOURCE in import mode.
    pub sees_expired: bool,
}

impl Shard<'_> {
    pub fn owns(&self, slot: Slot) -> bool {
        self.routes.owners().of(slot) == self.core
    }

    /// Calls `read` with the store and the current time, hiding the keys that the client may not list.
    pub fn visible<T>(self, read: impl FnOnce(&mut Store, u64) -> T) -> T {
        let before = std::mem::replace(&mut self.store.policy.ignore_expiry, self.sees_expired);
        // The keys of an unfinished atomic slot import must be hidden. A replica receives them as ordinary writes and cannot tell
        // them apart, so it hides keys by slot: those in slots that belong to a primary other than its own.
        let result = self.store.while_hiding(self.routes.hidden_slots(self.topology), |store| read(store, self.now));
        self.store.policy.ignore_expiry = before;
        result
    }

    /// Watches a key and returns its version, which is at least 1. Returns 0 if another shard owns the key.
    pub fn watch(&mut self, db: Db, key: &[u8]) -> u64 {
        let key = self.hasher.key(key);
        if self.owns(key.slot) { self.store.watch(db, &key, self.now) + 1 } else { 0 }
    }

    /// Checks that the keys exist, if their slot is migrating or importing. Fails with ASK or TRYAGAIN.
    pub(crate) fn check_keys(&mut self, service: SlotService, db: Db, keys: &[&[u8]]) -> Result<(), Error> {
        let Some((first, rest)) = keys.split_first().filter(|_| service != SlotService::Full) else { return Ok(()) };
        let (slot, hasher, now) = (Slot::of_key(first), self.hasher, self.now);
        let existing = keys.iter().filter(|bytes| self.store.peek(db, &hasher.key(bytes), now).is_some()).count();
        let all = keys.len();
        let several = rest.iter().any(|key| key != first);
        match (service, self.topology.migrating_to(slot)) {
            (SlotService::Migrating { transport }, Some(target)) if existing == 0 => {
                RarePath::AskRedirect.reached();
                Err(Error::new(format!("ASK {}", target.redirection(slot, transport))))
            }
            (SlotService::Migrating { .. }, _) if existing < all => Err(try_again()),
            (SlotService::Importing, _) if several && existing < all => Err(try_again()),
            _ => Ok(()),
        }
    }
}

fn try_again() -> Error {
    Error::new("TRYAGAIN Multiple keys request during rehashing of slot")
}

impl Plane {
    /// Returns the shard of `core`, if this core holds it.
    pub(crate) fn shard(&mut self, core: CoreId) -> Option<Shard<'_>> {
        let is_locked = core != self.core() || self.cross_core.lock.is_locked() || self.scripts.job.is_some();
        let now = if is_locked { self.now.unix_ms } else { self.key_time() };
        let Plane { stores, settings, routes, topology, options, stats, .. } = self;
        let slot_costs = if core == options.core { stats.slot_costs() } else { &[] };
        let (store, hasher) = (stores.at(core)?, options.hasher);
        Some(Shard { core, store, settings, routes, topology, hasher, slot_costs, now, sees_expired: false })
    }
}

/// Returns whether this node has the keys of a slot, as its primary or as a replica.
pub(crate) fn has_slot(settings: &Settings, topology: &Topology, slot: Slot) -> bool {
    !settings.cluster_enabled || topology.is_mine(slot) || topology.is_my_primarys(slot)
}

/// Rejects a cross-database MOVE or COPY in a migrating or importing slot, because the slot's keys in the command's destination
/// database may already have been migrated. Both nodes of the migration apply this rule.
pub(crate) fn check_other_database(settings: &Settings, command: &Command, args: &[&[u8]]) -> Result<(), Error> {
    let moves = match command.spec.full_name() {
        "move" => true,
        "copy" => args.iter().skip(3).any(|arg| arg.eq_ignore_ascii_case(b"DB")),
        _ => false,
    };
    if moves && settings.databases > 1 { Err(try_again()) } else { Ok(()) }
}

/// Counts the keys in all databases.
pub(crate) fn key_count(store: &Store) -> u64 {
    Db::all(store.databases()).map(|db| store.len(db) as u64).sum()
}
