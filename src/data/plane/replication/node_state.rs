//! Admission checks for the node's role and persistence state, and global operations for the bus core.

use crate::base::ids::{Db, QueryId};
use crate::base::limits;
use crate::contract::node_state::{DiskError, NodeState};
use crate::contract::replica_info::snapshot_kind;
use crate::contract::settings::EvictionPolicy;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::transaction::Shortages;
use crate::data::plane::message::query::Answer;
use crate::data::plane::message::{GlobalOp, Message, ThreadId};
use crate::data::plane::request::Command;
use crate::data::rdb::write::{Style, Usage};
use crate::data::script::functions::Policy;
use crate::data::store::Store;
use crate::resp::Error;
use crate::slot::set::SlotSet;
use std::sync::Arc;

/// Returns whether this is a read-only CLUSTER command, which needs no data and is allowed while loading. Redis rejects
/// these, but rarely reads commands while loading.
fn is_cluster_introspection(command: &Command) -> bool {
    command.spec.group() == "cluster" && command.spec.is(flag::STALE) && !command.spec.is(flag::ADMIN)
}

/// Why a write is refused. Source: Redis 7.0 `writeCommandsGetDiskErrorMessage`.
fn disk_error(error: &DiskError) -> Error {
    match error {
        DiskError::Snapshot => Error::new(
            "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk. Commands \
             that may modify the data set are disabled, because this instance is configured to report errors during \
             writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for \
             details about the RDB error.",
        ),
        DiskError::Log(reason) => Error::new(format!("MISCONF Errors writing to the AOF file: {reason}")),
    }
}

impl Plane {
    /// Installs a new node state.
    pub(crate) fn set_node_state(&mut self, node_state: Arc<NodeState>) {
        if self.replication.state.log != node_state.log || self.replication.state.replica != node_state.replica {
            // Send the remaining entries to the bus core, which decides what to do with them.
            self.flush_log();
        }
        let demoted = node_state.replica && !self.replication.state.replica;
        self.replication.state = node_state;
        self.apply_state();
        if demoted {
            self.unblock_all();
        }
    }

    /// Returns whether clients' writes are refused because this node is a replica.
    pub(crate) fn is_read_only(&self) -> bool {
        self.replication.state.replica && self.settings.replica_read_only
    }

    /// Fails if a persistence error disables writes.
    pub(crate) fn admit_to_disk(&self) -> Result<(), Error> {
        self.replication.state.disk.error.as_ref().map_or(Ok(()), |error| Err(disk_error(error)))
    }

    /// Captures the conditions that reject writes, at the start of a transaction or script.
    pub(crate) fn check_shortages(&self, lacks_room: bool) -> Shortages {
        let of_replicas = || self.replication.lacks_replicas.then_some(Error::NotEnoughReplicas);
        Shortages { lacks_room, refusal: self.admit_to_disk().err().or_else(of_replicas) }
    }

    /// Checks a command with these effective flags against the node state.
    pub(crate) fn admit_in_state(&self, command: &Command, flags: u32) -> Result<(), Error> {
        let node_state = &self.replication.state;
        if flags & flag::WRITE != 0 || command.spec.full_name() == "ping" {
            self.admit_to_disk()?;
        }
        if self.is_read_only() && flags & flag::WRITE != 0 {
            return Err(Error::ReadOnly);
        }
        let stale = node_state.replica && !node_state.link_up && !self.settings.replica_serve_stale_data;
        if stale && flags & flag::STALE == 0 {
            return Err(Error::new("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."));
        }
        if node_state.loading_beside && command.spec.is(flag::NO_ASYNC_LOADING) {
            return Err(Error::Loading);
        }
        // A busy script blocks installing the loaded data. Reply BUSY instead, so that it can be killed.
        let loading = node_state.loading && !self.scripts.is_busy();
        if loading && flags & flag::LOADING == 0 && !is_cluster_introspection(command) {
            return Err(Error::Loading);
        }
        Ok(())
    }

    /// Records keys given a TTL on a writable replica, which the primary will not expire.
    #[cold]
    pub(crate) fn note_own_deadlines(&mut self, db: Db, args: &[&[u8]]) {
        let Some(command) = self.registry.find(args).filter(|_| !self.replication.applying) else { return };
        for position in command.spec.key_indexes(args) {
            let key = self.options.hasher.key(args[position]);
            let core = self.routes.owners().of(key.slot);
            let Some(store) = self.stores.at(core) else { continue };
            let dies = store.peek(db, &key, 0).is_some_and(|handle| store.deadline(handle).is_some());
            if dies && self.replication.own_deadlines.len() < limits::MAX_OWN_DEADLINES {
                self.replication.own_deadlines.insert((db, args[position].into()));
            }
        }
    }

    /// Expires keys whose TTL was set on this replica.
    pub(crate) fn expire_own(&mut self) {
        if self.replication.own_deadlines.is_empty() || self.cross_core.lock.is_locked() {
            return;
        }
        if !self.replication.state.replica {
            return self.replication.own_deadlines.clear();
        }
        let (now, hasher, store) = (self.now.unix_ms, self.options.hasher, self.stores.home_mut());
        self.replication.own_deadlines.retain(|(db, bytes)| {
            let Some(handle) = store.peek(*db, &hasher.key(bytes), 0) else { return false };
            let deadline = store.deadline(handle);
            let over = deadline.is_some_and(|deadline| deadline < now);
            if over {
                store.expire_now(*db, handle);
            }
            deadline.is_some() && !over
        });
        self.propagate_removed();
    }

    /// Executes a global operation. All shards must be held.
    pub(crate) fn carry_out(&mut self, number: QueryId, order: GlobalOp) {
        match order {
            GlobalOp::Cut(snapshot) => self.cut(snapshot, None),
            GlobalOp::CutSlots(snapshot, slots) => self.cut(snapshot, Some(slots)),
            GlobalOp::Replace(stores, functions) => {
                let answer = match self.replace_functions(functions) {
                    Ok(()) => Answer::Stores(self.replace(stores)),
                    Err(error) => Answer::Reply(Err(error)),
                };
                return self.outbox.send(ThreadId::BUS, Message::Answer(number, answer));
            }
            GlobalOp::Add { stores, functions, replaces } => {
                let answer = match self.add(stores, functions, replaces) {
                    Ok(used) => Answer::Stores(used),
                    Err(error) => Answer::Reply(Err(error)),
                };
                return self.outbox.send(ThreadId::BUS, Message::Answer(number, answer));
            }
            GlobalOp::FlushAll => {
                self.apply_flushall();
                self.log_as_sent(Db(0), &[b"FLUSHALL"]);
                self.replication.log.end_unit();
            }
            GlobalOp::Apply(batch) => {
                self.apply_here(&batch);
                self.outbox.send(ThreadId::BUS, Message::Applied(batch));
                return;
            }
        }
        self.flush_log();
        self.outbox.send(ThreadId::BUS, Message::Answer(number, Answer::Done));
    }

    /// Starts a snapshot of all or some slots, and marks the cut in the log.
    fn cut(&mut self, number: u64, slots: Option<Arc<SlotSet>>) {
        use EvictionPolicy::{AllKeysLfu, AllKeysLru, VolatileLfu, VolatileLru};
        let usage = match self.settings.maxmemory_policy {
            AllKeysLru | VolatileLru | EvictionPolicy::AllKeysLrm | EvictionPolicy::VolatileLrm => Usage::Idle,
            AllKeysLfu | VolatileLfu => Usage::Frequency,
            _ => Usage::None,
        };
        let mut style = Style { usage, ..Style::of(&self.settings) };
        style.for_valkey |= number & snapshot_kind::FOR_VALKEY != 0;
        if number & snapshot_kind::NO_DATA == 0 {
            for (_, store) in self.stores.iter_mut() {
                store.snapshot_begin(number, style, self.now.unix_ms);
                if let Some(slots) = &slots {
                    store.snapshot_only(slots.clone());
                    store.snapshot_as_commands();
                }
            }
        }
        if number & snapshot_kind::NO_FUNCTIONS == 0 {
            self.replication.snapshot_functions = self.functions_for_snapshot(style);
        }
        // Even with logging off: on a replica, the cut locates the snapshot in the replication stream.
        self.replication.log.cut(number);
    }

    /// Replaces all stores and returns the old ones.
    #[expect(clippy::vec_box, reason = "stores travel in boxes")]
    fn replace(&mut self, new: Vec<Box<Store>>) -> Vec<Box<Store>> {
        self.stores.iter_mut().zip(new).map(|((_, store), new)| store.replace(new)).collect()
    }

    /// Merges `new` into the stores and returns it to be freed. Changes nothing on error.
    #[expect(clippy::vec_box, reason = "stores travel in boxes")]
    fn add(&mut self, new: Vec<Box<Store>>, functions: Vec<Vec<u8>>, replaces: bool) -> Result<Vec<Box<Store>>, Error> {
        let (hasher, databases) = (self.options.hasher, self.settings.databases);
        let mut keys = vec![Vec::new(); new.len()];
        for (((_, store), new), keys) in self.stores.iter_mut().zip(&new).zip(&mut keys) {
            for db in Db::all(databases) {
                // At time 0, no key has expired.
                new.keys(db, 0, |bytes, handle| keys.push((db, Box::<[u8]>::from(bytes), handle)));
            }
            let is_there = |(db, bytes, _): &(Db, Box<[u8]>, _)| store.peek(*db, &hasher.key(bytes), 0).is_some();
            if !replaces && keys.iter().any(is_there) {
                return Err(Error::new("ERR a key of the file is there already"));
            }
        }
        self.restore_functions(functions, if replaces { Policy::Replace } else { Policy::Append })?;
        for (((_, store), new), keys) in self.stores.iter_mut().zip(&new).zip(keys) {
            for (db, bytes, handle) in keys {
                let key = hasher.key(&bytes);
                store.remove(db, &key, 0);
                store.put(db, &key, new.copy_of(handle), 0);
            }
        }
        Ok(new)
    }
}
