//! Runs the commands on index definitions, for clients, the primary and the AOF, and deletes the documents of dropped indexes.

use super::Edit;
use super::drops::Job;
use super::indexes::{Author, Indexes, UNKNOWN_INDEX, drop_command, is_drop};
use super::stamps::Change;
use super::{gossip, merge};
use crate::Plane;
use crate::executor::{Call, Modes, Path};
use crate::message::ThreadId;
use crate::message::query::{Answer, Task};
use crate::request::borrowed;
use crate::request::{CommandLine, Request};
use crate::scripts::runtime::Attempt;
use crate::shard_lock::Purpose;
use bumpalo::Bump;
use coreslot_base::ids::{ClientSlot, CoreId, Db};
use coreslot_base::limits::DOCUMENTS_DELETED_PER_STEP;
use coreslot_base::simulation::SearchPath;
use coreslot_command::search::no_such_index;
use coreslot_command::spec::access::ACCESS;
use coreslot_command::spec::flag;
use coreslot_contract::topology::NodeId;
use coreslot_resp::{Error, Proto};
use coreslot_search::schema::Schema;
use std::sync::Arc;

/// Returns the error for a transaction or script whose command would have to wait for other nodes.
pub(crate) fn needs_all_shards() -> Error {
    Error::new("ERR This command needs all shards of the cluster: run it outside MULTI and scripts")
}

/// Returns the task with which core 0 handles another node's note.
pub fn note_task(from: NodeId, note: Vec<u8>) -> Task {
    // Only a serving primary may change its data, and not while a failover has paused its writes. The next digest makes up for it.
    let may_change = |plane: &Plane| {
        let state = plane.role.state();
        let is_primary = !state.replica && !plane.topology.myself().is_replica();
        is_primary && plane.topology.cluster_ok() && !state.loading && !plane.holds.is_paused()
    };
    let adopt = move |plane: &mut Plane| {
        let entries = plane.gossip.take_inbox();
        if !may_change(plane) {
            return;
        }
        for instance in merge::expired(&plane.catalogue.indexes, &entries) {
            plane.drops.follow_expiry(instance);
        }
        for command in merge::commands(&plane.catalogue.indexes, &entries) {
            let args = borrowed(&command);
            let command = plane.registry.find_original(&args).expect("it is in the command table");
            let result = plane.change_indexes(None, (command, &args));
            debug_assert!(result.is_ok(), "an entry does not fit the definitions: {result:?}");
            SearchPath::Adopted.reached();
        }
    };
    Arc::new(move |plane, _| {
        let now_ms = plane.now.mono_ns / 1_000_000;
        if may_change(plane) && plane.gossip.receive(&plane.catalogue.indexes, (from, &note), now_ms, &mut plane.outbox)
        {
            plane.lock_shards(plane.options.all_cores(), Purpose::Background(Box::new(adopt)), &Bump::new());
        }
        Answer::Done
    })
}

impl Plane {
    /// Returns the index or alias that a query names, if the client may read its keys. This counts as a use.
    pub(crate) fn open_index(&mut self, at: ClientSlot, request: &Request<'_>) -> Result<Arc<Schema>, Error> {
        let command = request.admitted();
        let name = request.args[if command.spec.full_name() == "ft.cursor" { 2 } else { 1 }];
        let Some(schema) = self.catalogue.indexes.find(name) else {
            return Err(match command.spec.full_name() {
                "ft.info" => Error::new(UNKNOWN_INDEX),
                _ => no_such_index(name),
            });
        };
        self.access.admit_prefixes(&self.clients[at], (command, request.args), &schema.prefixes, ACCESS, self.now)?;
        self.catalogue.indexes.touch(name, self.now.mono_ns / 1_000_000);
        let is_local = matches!(command.spec.full_name(), "ft.cursor" | "ft.explain" | "ft.explaincli");
        if is_local && schema.temporary.is_some() {
            gossip::announce_use(&schema.name, &self.topology, &mut self.outbox);
        }
        Ok(schema.clone())
    }

    /// Executes and logs a command that changes definitions, with all shards locked. Without a client, no permission or limit
    /// applies. A drop deletes all documents at once, because the next command of a transaction, script or stream must find them
    /// gone.
    pub(crate) fn change_indexes(&mut self, client: Option<ClientSlot>, line: CommandLine<'_>) -> Result<(), Error> {
        let (name, args) = (line.0.spec.full_name(), line.1);
        let mut admit = |schema: &Schema, access| match client {
            Some(at) => self.access.admit_prefixes(&self.clients[at], line, &schema.prefixes, access, self.now),
            None => Ok(()),
        };
        let attempt = if client.is_some() { Attempt::First } else { Attempt::Replay };
        let mut author = Author { attempt, now_ms: self.now.mono_ns / 1_000_000, admit: &mut admit };
        if !is_drop(name) {
            let mut indexes = Indexes::clone(&self.catalogue.indexes);
            if indexes.execute(name, args, &mut author)? {
                self.edit_catalogue(Edit::Indexes(indexes))?;
                self.stats.counters.changed += 1;
                self.replication.log.command_if_on(Db(0), args);
            }
            return Ok(());
        }
        let Some(removal) = self.catalogue.indexes.removal(name, args, author.admit)? else { return Ok(()) };
        let Some(schema) = self.catalogue.indexes.schema_of(&removal.instance).cloned() else { return Ok(()) };
        if removal.deletes_documents {
            if client.is_some() && !self.routes.has_whole_keyspace(&self.topology) {
                return Err(needs_all_shards());
            }
            let now = if self.replication.applying { 0 } else { self.now.unix_ms };
            self.delete_documents(&schema, &self.options.all_cores(), usize::MAX, now);
        }
        let mut indexes = Indexes::clone(&self.catalogue.indexes);
        indexes.remove(&schema.name);
        self.edit_catalogue(Edit::Indexes(indexes))?;
        self.stats.counters.changed += 1;
        self.replication.log.command_if_on(Db(0), &drop_command(&schema.name));
        Ok(())
    }

    /// In a cluster, stamps the changes that this node has just made, and sends them to the other primaries. All shards must still be
    /// locked. The stamps are logged after the change, so that an interrupted log never gives a new stamp to an old definition.
    pub(crate) fn spread_changes(&mut self, before: &Indexes, removal: Change) {
        if !self.settings.cluster_enabled || self.topology.is_group() || self.role.state().replica {
            return;
        }
        let changes =
            merge::restamp(&before.entries(), &self.catalogue.indexes.entries(), removal, (self.options.wall_clock)());
        if changes.is_empty() {
            return;
        }
        let mut indexes = Indexes::clone(&self.catalogue.indexes);
        for (name, entry) in &changes.0 {
            indexes.set_stamp(name.clone(), entry.stamp);
            // Another server would discard the whole transaction. If an unlogged stamp is lost, the other primaries send it again.
            if self.topology.foreign_nodes == 0 || !self.replication.log.is_in_unit() {
                self.replication.log.command_if_on(Db(0), &borrowed(&entry.stamp.command(name)));
            }
        }
        // Only an edit of the libraries can fail.
        _ = self.edit_catalogue(Edit::Indexes(indexes));
        gossip::announce(&changes, &self.topology, &mut self.outbox);
    }

    /// Deletes about `budget` documents from the locked stores of `cores`. Returns their number, and whether none are left.
    fn delete_documents(&mut self, schema: &Arc<Schema>, cores: &[CoreId], budget: usize, now: u64) -> (usize, bool) {
        let command = self.registry.find_original(&[b"del"]).expect("DEL is in the command table");
        let (mut deleted, mut spent, mut reply, mut bump) = (0, 0, Vec::new(), Bump::new());
        for core in cores {
            while let Some(store) = self.stores.at(*core)
                && let Some(keys) = coreslot_search::some_keys(store, schema, now, DOCUMENTS_DELETED_PER_STEP)
            {
                for key in &keys {
                    let (args, path, modes) = (&[&b"DEL"[..], key], Path::Step, Modes::default());
                    let (db, proto) = (Db(0), Proto::Resp2);
                    let call =
                        Call { command, args, key: None, db, now, proto, client: None, path, modes, bump: &bump };
                    self.execute_into(&call, &mut reply);
                }
                reply.clear();
                bump.reset();
                deleted += keys.len();
                // An index that is still being built spends its step on that.
                spent += if keys.is_empty() { DOCUMENTS_DELETED_PER_STEP } else { keys.len() };
                if spent >= budget {
                    return (deleted, false);
                }
            }
        }
        (deleted, true)
    }

    /// Answers the drops that have ended, and requests the locks for the next step. Returns whether it has done anything.
    #[cold]
    pub(crate) fn continue_drops(&mut self) -> bool {
        let bump = Bump::new();
        if let Some(Job { client, result: Some(result), .. }) = self.drops.take_ended() {
            if let Some(query) = client {
                self.answered(ThreadId::BUS, query, Answer::Value(Box::new(result)), &bump);
            }
            return true;
        }
        if self.holds.is_paused() || self.holds.throttles(|| flag::WRITE) {
            return false;
        }
        let Some(mut job) = self.drops.begin_step() else { return false };
        let cores = job.store.map_or_else(|| self.options.all_cores(), |core| vec![core]);
        let locked = cores.clone();
        let step = move |plane: &mut Plane| {
            let state = plane.role.state();
            let (indexes, now_ms) = (&plane.catalogue.indexes, plane.now.mono_ns / 1_000_000);
            match indexes.schema_of(&job.instance).cloned() {
                _ if state.loading => job.result = Some(Err(Error::Loading)),
                _ if plane.role.is_read_only() || state.replica && job.client.is_none() => {
                    job.result = Some(Err(Error::ReadOnly));
                }
                None => job.result = Some(Err(Error::new(UNKNOWN_INDEX))),
                Some(_) if plane.holds.is_paused() => {}
                // The index may have been used while its expiry waited for this first step.
                Some(_) if job.is_new_expiry() && !indexes.expired(now_ms).any(|it| *it == job.instance) => {
                    job.result = Some(Ok(()));
                }
                Some(schema) => {
                    let now = plane.lock_time(&locked);
                    let (deleted, is_empty) = plane.delete_documents(&schema, &locked, job.budget(), now);
                    if is_empty && job.store.is_none() && job.keeps_index {
                        job.result = Some(Ok(()));
                    } else if is_empty && job.store.is_none() {
                        let (args, before) = (drop_command(&schema.name), plane.catalogue.indexes.clone());
                        let command = plane.registry.find_original(&args).expect("it is in the command table");
                        job.result = Some(plane.change_indexes(None, (command, &args)));
                        plane.spread_changes(&before, job.client.map_or(Change::Expiry, |_| Change::Deletion));
                    } else {
                        let left = plane.stores.at(locked[0]).filter(|_| !is_empty).map(|store| store.len(Db(0)));
                        job.advance(deleted, left, plane.options.cores);
                    }
                }
            }
            plane.drops.end_step(job);
        };
        self.lock_shards(cores, Purpose::Background(Box::new(step)), &bump);
        true
    }
}
