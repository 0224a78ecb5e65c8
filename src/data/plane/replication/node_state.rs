//! Applies role changes, and executes the operations that the bus core requests on all shards at once.

use crate::Plane;
use crate::audit::report_data;
use crate::message::query::Answer;
use crate::message::{GlobalOp, Message, ThreadId};
use coreslot_base::ids::{Db, QueryId};
use coreslot_command::spec::flag;
use coreslot_contract::audit::{self, Event, Occasion};
use coreslot_contract::node_state::NodeState;
use coreslot_resp::Error;
use coreslot_script::functions::Policy;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Handle, Store, Stores};
use std::sync::Arc;

impl Plane {
    /// Installs a new node state.
    pub(crate) fn set_node_state(&mut self, node_state: Arc<NodeState>) {
        if self.role.state().log != node_state.log || self.role.state().replica != node_state.replica {
            // End the current log batch, so that no batch mixes commands logged under the old state and the new one.
            self.replication.log.end_batch();
        }
        if !node_state.log && !node_state.replica && !node_state.disk.loading {
            audit::report(|| Event::Untracked);
        }
        let demoted = node_state.replica && !self.role.state().replica;
        let was_redirecting = self.role.redirection().is_some();
        self.role.set_state(node_state);
        self.apply_state();
        if demoted {
            self.cross_core.wakeups.mark_demotion(self.options.common.waiters.take());
            self.unblock_all();
        }
        if !was_redirecting && let Some(error) = self.role.redirection() {
            // Unblock each client whose command must go to the primary under CLIENT CAPA REDIRECT.
            for client in self.cross_core.blocked.to_vec() {
                let session = &self.clients[client.index].session;
                if self.role.redirects(session, || session.activity.last.map_or(flag::WRITE, |it| it.flags())) {
                    self.completion().unblock_with(client.index, &error);
                }
            }
        }
    }

    /// Expires keys whose TTL was set on this replica.
    pub(crate) fn expire_local_ttls(&mut self) {
        if self.replication.local_ttls.is_empty() || self.cross_core.lock.is_locked() {
            return;
        }
        if !self.role.state().replica {
            return self.replication.local_ttls.clear();
        }
        let (now, hasher, store) = (self.now.unix_ms, self.options.hasher, self.stores.home_mut());
        self.replication.local_ttls.retain(|(db, bytes)| {
            let Some(handle) = store.peek(*db, &hasher.key(bytes), 0) else { return false };
            let deadline = store.deadline(handle);
            let is_expired = deadline.is_some_and(|deadline| deadline < now);
            if is_expired {
                store.expire_local(*db, handle);
            }
            deadline.is_some() && !is_expired
        });
        self.propagate_removed();
    }

    /// Executes an operation that the bus core has requested on all shards. The caller must hold all shard locks.
    pub(crate) fn run_global_op(&mut self, number: QueryId, order: GlobalOp) {
        // Log pending expirations first. After a load or a snapshot's cut, their DELs would apply to different data.
        self.propagate_removed();
        let load_catalogue = |plane: &mut Plane, records, policy| -> Result<(), Error> {
            let now_ms = plane.now.mono_ns / 1_000_000;
            for edit in plane.catalogue.edits_to_load(records, policy, &plane.settings, now_ms)? {
                plane.edit_catalogue(edit)?;
            }
            Ok(())
        };
        let result = match order {
            GlobalOp::Cut(number, slots) => {
                report_data(self, Occasion::Cut(number));
                let (catalogue, now) = (&self.catalogue, self.now.unix_ms);
                self.replication.snapshots.begin(&mut self.stores, catalogue, &self.settings, now, number, slots);
                // Mark the cut even if logging is off: on a replica, it locates the snapshot in the replication stream.
                self.replication.log.cut(number);
                Ok(Answer::Done)
            }
            GlobalOp::Replace(stores, records) => load_catalogue(self, records, Policy::Flush).map(|()| {
                let old = self.stores.iter_mut().zip(stores).map(|((_, store), new)| store.replace(new)).collect();
                report_data(self, Occasion::Loaded);
                Answer::Stores(old)
            }),
            GlobalOp::Add { stores, functions: records, replaces } => {
                let (policy, hasher) = (if replaces { Policy::Replace } else { Policy::Append }, self.options.hasher);
                keys_to_merge(&mut self.stores, &stores, hasher, replaces).and_then(|keys| {
                    load_catalogue(self, records, policy)?;
                    merge(&mut self.stores, &stores, hasher, keys);
                    Ok(Answer::Stores(stores))
                })
            }
            GlobalOp::FlushAll => {
                audit::report(|| Event::Untracked);
                self.apply_flushall();
                self.replication.log.command_if_on(Db(0), &[b"FLUSHALL"]);
                self.replication.log.end_unit();
                Ok(Answer::Done)
            }
            GlobalOp::Apply(batch) => {
                self.apply_here(&batch);
                return self.outbox.send(ThreadId::BUS, Message::Applied(batch));
            }
        };
        self.outbox.answer(ThreadId::BUS, number, result.unwrap_or_else(|error| Answer::Reply(Err(error))));
    }
}

/// The keys of one store.
type Keys = Vec<(Db, Box<[u8]>, Handle)>;

/// Lists the keys of each of the `new` stores. Without `replaces`, fails if one of them exists already.
fn keys_to_merge(
    stores: &mut Stores,
    new: &[Box<Store>],
    hasher: KeyHasher,
    replaces: bool,
) -> Result<Vec<Keys>, Error> {
    let mut keys = vec![Vec::new(); new.len()];
    for (((_, store), new), keys) in stores.iter_mut().zip(new).zip(&mut keys) {
        for db in Db::all(store.databases()) {
            // Pass time 0, so that expired keys are listed too.
            new.keys(db, 0, |bytes, handle| keys.push((db, Box::<[u8]>::from(bytes), handle)));
        }
        let exists = |(db, bytes, _): &(Db, Box<[u8]>, _)| store.peek(*db, &hasher.key(bytes), 0).is_some();
        if !replaces && keys.iter().any(exists) {
            return Err(Error::new("ERR a key of the file is there already"));
        }
    }
    Ok(keys)
}

/// Copies `keys` from the `new` stores into the current ones.
fn merge(stores: &mut Stores, new: &[Box<Store>], hasher: KeyHasher, keys: Vec<Keys>) {
    for (((_, store), new), keys) in stores.iter_mut().zip(new).zip(keys) {
        for (db, bytes, handle) in keys {
            let key = hasher.key(&bytes);
            store.remove(db, &key, 0);
            store.put(db, &key, new.copy_of(handle), 0);
        }
    }
}
