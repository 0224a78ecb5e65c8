//! Shard locking: work that needs the keys of several cores locks their shards and runs on one core.
//!
//! Granting a lock moves the store to the requesting core, so the work is atomic without shared memory. All shards are
//! requested at once, in an [ordered flush](coreslot_mesh::Endpoint::order_next_flush). Every shard therefore queues any
//! two requests in the same order, which prevents deadlocks. Only a running script may break that order: see
//! [`late_lock`](crate::scripts::late_lock).
//!
//! The state is in [`ShardLock`](crate::shard_lock::ShardLock) and
//! [`LockRequests`](crate::shard_lock::LockRequests). This file drives the requesting side, and `grant.rs` the
//! granting side. `catch_up.rs` brings the locked shards to one consistent point in time, and `shared.rs` serves many clients under
//! one request.

mod blame;
mod catch_up;
mod grant;
mod shared;
#[cfg(test)]
mod tests;

use crate::Plane;
use crate::admission::Candidate;
use crate::client::Client;
use crate::client::table::Clients;
use crate::client::transaction::Queue;
use crate::command_table::Registry;
use crate::message::{Message, ThreadId};
use crate::request::{Done, Flow, Request, Run, StallReason, borrowed, owned};
use crate::scripts::job::LockedShards;
use crate::shard_lock::{Holder, Purpose};
use crate::subscribers::bits_of;
use crate::wakeups;
use bumpalo::Bump;
use coreslot_base::gate::Pass;
use coreslot_base::ids::{BorrowId, ClientRef, ClientSlot, CoreId, Db};
use coreslot_contract::log::LogEnd;
use coreslot_mesh::Cut;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Store, Stores};

/// Returns whether the stores of `cores` are accessible.
pub(super) fn holds_stores(stores: &mut Stores, cores: &[CoreId]) -> bool {
    cores.iter().all(|core| stores.at(*core).is_some())
}

/// Gives the stores of `cores` one time, which is at least `earliest`, and returns it.
fn advance_stores(stores: &mut Stores, cores: &[CoreId], earliest: u64) -> u64 {
    let time = cores.iter().filter_map(|core| Some(stores.at(*core)?.lock_time)).fold(earliest, u64::max);
    for core in cores {
        if let Some(store) = stores.at(*core) {
            store.lock_time = time;
        }
    }
    time
}

/// Returns a bit set of the shards that the multi-core waiters need which `purpose` would wake.
fn shards_to_wake(
    purpose: &Purpose,
    stores: &mut Stores,
    (clients, registry, hasher): (&Clients, &Registry, KeyHasher),
    bump: &Bump,
) -> u128 {
    let mut needed = 0;
    let mut add = |db: Db, args: &[&[u8]]| {
        if let Some(command) = registry.find(args) {
            needed |= wakeups::cores_to_wake(stores, hasher, db, command.spec, args);
        }
    };
    let mut add_member = |client: ClientRef, command: Option<&Vec<Vec<u8>>>| {
        let Some(Client { session, .. }) = clients.get(client) else { return };
        match command {
            Some(args) => add(session.db, &borrowed(args)),
            None => (session.multi.iter().flat_map(|multi| multi.commands.iter()))
                .for_each(|(_, args)| add(session.db, &Vec::from_iter(args))),
        }
    };
    match purpose {
        Purpose::Script(client, args, _) => add_member(*client, Some(args)),
        Purpose::Transaction(client) => add_member(*client, None),
        Purpose::Group(group) => group.iter().for_each(|it| add_member(it.client, it.command.as_ref())),
        Purpose::Batch(_, batch) => batch.commands.iter().for_each(|entry| add(entry.db, batch.args(bump))),
        _ => {}
    }
    needed
}

impl Plane {
    /// Locks the shards of `cores`, which are in ascending order, and then runs `purpose`.
    pub(crate) fn lock_shards(&mut self, cores: Vec<CoreId>, purpose: Purpose, bump: &Bump) -> Flow {
        self.request_shards(cores, (purpose, self.cross_core.gate.enter()), bump)
    }

    /// Executes a command on the shards of `cores`, after all earlier commands of its client.
    pub(crate) fn span(&mut self, at: ClientSlot, request: &Request<'_>, cores: Vec<CoreId>) -> Flow {
        if !self.clients[at].queue.is_empty() {
            return Flow::Retry(StallReason::Drain);
        }
        self.lock_in_group(at, cores, Some(owned(request.args)), request.bump)
    }

    /// Executes a client's transaction on the shards of `cores`. The transaction may share a lock request with other clients (see
    /// `shared.rs`) if it needs another core's shard and none of its commands can continue in a later turn.
    pub(crate) fn lock_for_exec(&mut self, at: ClientSlot, cores: Vec<CoreId>, bump: &Bump) -> Flow {
        let is_keyed = |queue: &Queue| queue.iter().all(|(command, _)| matches!(command.run, Run::Keyed(_)));
        let (client, is_remote) = (&self.clients[at], cores.iter().any(|core| *core != self.core()));
        match is_remote && client.session.multi.as_ref().is_some_and(|multi| is_keyed(&multi.commands)) {
            true => self.lock_in_group(at, cores, None, bump),
            false => self.lock_shards(cores, Purpose::Transaction(client.reference), bump),
        }
    }

    /// Locks all shards and repeats the command's admission checks. If they pass, runs `work` with the command's arguments.
    /// Outside a transaction, `work` may leave the reply to a query.
    pub(crate) fn on_locked_node(
        &mut self,
        at: ClientSlot,
        request: &Request<'_>,
        work: impl FnOnce(&mut Plane, &[&[u8]]) -> Done + 'static,
    ) -> Done {
        let (command, args) = (request.admitted(), owned(request.args));
        let work = move |plane: &mut Plane| {
            let args = borrowed(&args);
            let line = (command, &args[..]);
            let candidate =
                Candidate { waited: plane.waited(at, line), ..Candidate::command(line, Db::default(), None) };
            // EXEC has been admitted for the commands of a transaction.
            let admitted = if plane.transacting(at) { Ok(()) } else { plane.evict_and_admit(&[], candidate) };
            if let Err(error) = admitted.and_then(|()| work(plane, &args)) {
                plane.reply_error(at, &error);
            }
        };
        if self.transacting(at) {
            work(self);
            return Ok(Flow::Done);
        }
        Ok(self.lock_shards(
            self.options.all_cores(),
            Purpose::Work(self.clients[at].reference, Box::new(work)),
            request.bump,
        ))
    }

    /// Returns the time at which work on the locked shards of `cores` checks expiry.
    pub(crate) fn lock_time(&mut self, cores: &[CoreId]) -> u64 {
        self.effects.ttl_base = self.now.unix_ms;
        let expects_parts = cores.iter().any(|core| self.splits.clock.expects_parts_on(*core));
        advance_stores(&mut self.stores, cores, if expects_parts { 0 } else { self.now.unix_ms })
    }

    /// Cancels a lock request and releases the shards that it holds. Returns the request's work, which has not run.
    pub(crate) fn cancel_request(&mut self, id: BorrowId) -> (Purpose, Pass) {
        let (mut held, work) = self.cross_core.requests.remove(id).expect("the request is pending");
        // Release this core's shard only if the request still holds it. If the shard failed to catch up (see `catch_up.rs`), the
        // request lost that lock, and other work may hold it now.
        let holds_own = self.cross_core.lock.holder() == Some(Holder::Request(self.core().into(), id));
        held.retain(|core| *core != self.core() || holds_own);
        self.return_stores(&held);
        work
    }

    /// Releases the shards of a request and queues the request again, unless it has already finished or restarted.
    pub(crate) fn restart_request(&mut self, id: BorrowId, bump: &Bump) {
        if let Some(cores) = self.cross_core.requests.get(id).map(|(cores, _)| cores.to_vec()) {
            let work = self.cancel_request(id);
            let client = work.0.client();
            let flow = self.request_shards(cores, work, bump);
            client.into_iter().for_each(|client| self.resume_after_locks(client, flow, bump));
        }
    }

    /// Starts a lock request. Its work runs immediately if it needs only this core's shard and that shard is idle.
    pub(crate) fn request_shards(&mut self, cores: Vec<CoreId>, work: (Purpose, Pass), bump: &Bump) -> Flow {
        let home = self.core();
        let (is_remote, is_empty) = (cores.iter().any(|core| *core != home), cores.is_empty());
        let id = self.cross_core.requests.start(cores, work);
        if is_remote {
            self.cross_core.requests.send_later(id, false);
            return Flow::Wait;
        }
        if !is_empty {
            if !self.cross_core.lock.is_idle() {
                self.cross_core.lock.enqueue(home.into(), id);
                return Flow::Wait;
            }
            self.lock_own_shard(Holder::Request(home.into(), id));
            self.cross_core.requests.granted(id, home, None);
        }
        self.run_locked(id, bump)
    }

    /// Sends this turn's lock requests. Returns whether they need an ordered flush.
    pub(crate) fn send_lock_requests(&mut self) -> bool {
        let mut is_ordered = false;
        self.cross_core.requests.update_unsent(|(purpose, _)| shared::note_pipelines(purpose, &self.clients));
        for id in self.cross_core.requests.take_unsent(|host, other| shared::merge(&mut host.0, &mut other.0)) {
            let (cores, _) = self.cross_core.requests.get(id).expect("the request is pending");
            cores.iter().for_each(|core| self.outbox.send(*core, Message::Lock(id)));
            is_ordered |= cores.len() > 1;
        }
        is_ordered
    }

    /// Runs the work of a request that holds its shards. The match arms that return early release the shards themselves.
    fn run_locked(&mut self, id: BorrowId, bump: &Bump) -> Flow {
        let (cores, (purpose, _)) = self.cross_core.requests.get(id).expect("the request is pending");
        let has_waiters = |core: &CoreId| self.stores.at(*core).is_some_and(|store| store.has_multi_core_waiters());
        // Restart with more shards if the work would wake a command that is blocked on those. Each restart adds one, which bounds them.
        if cores.len() < self.options.cores
            && cores.iter().any(has_waiters)
            && let woken =
                shards_to_wake(purpose, &mut self.stores, (&self.clients, self.registry, self.options.hasher), bump)
            && woken & !bits_of(cores) != 0
        {
            let cores = self.options.cores_among(woken | bits_of(cores));
            let work = self.cancel_request(id);
            return self.request_shards(cores, work, bump);
        }
        let cut_time = self.cross_core.requests.cut_time(id);
        let (cores, (purpose, pass)) = self.cross_core.requests.remove(id).expect("the request is pending");
        advance_stores(&mut self.stores, &cores, cut_time);
        if cores.len() > 1
            && self.stats.counters.holds.lockers.samples()
            && let Some(name) = blame::name_of_work(&purpose, &self.clients, self.registry, bump)
        {
            self.stats.counters.holds.lockers.record(&name, cores.len() as u64);
        }
        debug_assert!(holds_stores(&mut self.stores, &cores), "all locked stores are here");
        self.cross_core.wakeups.begin_command(&mut self.stores);
        let shards = |no_rounds| LockedShards { cores: cores.clone(), pass: Some(pass.clone()), no_rounds };
        let is_gone = purpose.client().is_some_and(|client| self.clients.get(client).is_none());
        let (mut flow, mut keeps_locks) = (Flow::Done, false);
        match purpose {
            Purpose::Migration(_, number) if is_gone => {
                _ = self.cross_core.migrations.finish(number, None, self.now.unix_ms)
            }
            _ if is_gone => {}
            Purpose::RunningScript => {
                self.late_lock_granted(&cores, bump);
                return flow;
            }
            Purpose::Group(group) => {
                self.run_group(group, &cores, pass, bump);
                return flow;
            }
            Purpose::Transaction(client) if self.transacting(client.index) => {
                return self.continue_transaction(client.index, bump);
            }
            Purpose::Transaction(client) => return self.begin_transaction(client.index, &cores, true, bump),
            Purpose::Migration(client, number) => {
                (flow, keeps_locks) = self.migration_has_stores(client.index, number, &cores);
                if !keeps_locks {
                    self.stats.stop_timer(self.clients.at_mut(client.index), 0, self.now);
                }
            }
            Purpose::Script(client, args, no_rounds) => {
                flow = self.execute_with_stores(client.index, &args, shards(no_rounds), bump);
                keeps_locks = flow == Flow::Wait;
            }
            Purpose::ScriptBatch(from, batch, no_rounds) => {
                flow = self.execute_script_batch(from, batch, shards(no_rounds), bump);
                keeps_locks = flow == Flow::Wait;
            }
            Purpose::GlobalOp(number, order) => self.run_global_op(number, *order),
            Purpose::Work(client, work) => {
                work(self);
                if self.cross_core.queries.has_client(client) {
                    flow = Flow::Wait;
                } else {
                    self.stats.stop_timer(self.clients.at_mut(client.index), 0, self.now);
                }
            }
            Purpose::Background(work) => work(self),
            Purpose::Wake(key) => key.unpark(&mut self.stores, self.options.hasher),
            Purpose::Batch(from, batch) => self.run_batch(from, batch, &cores, bump),
        }
        if !keeps_locks {
            self.now.unix_ms = self.stats.unix_time_at((self.options.clock)(), self.now);
            self.unlock_shards(&cores);
            self.serve_ready(bump);
        }
        flow
    }

    fn execute_with_stores(&mut self, at: ClientSlot, args: &[Vec<u8>], shards: LockedShards, bump: &Bump) -> Flow {
        let args: &[&[u8]] = bump.alloc_slice_fill_iter(args.iter().map(|arg| &*bump.alloc_slice_copy(arg)));
        self.execute_locked(at, self.resolve(args, bump), shards)
    }

    /// Executes a command whose shards are locked. Returns [`Flow::Wait`] if a suspended script keeps the locks.
    fn execute_locked(&mut self, at: ClientSlot, request: Request<'_>, shards: LockedShards) -> Flow {
        let (line, session) = ((request.admitted(), request.args), &self.clients[at].session);
        let mut work = Candidate { waited: self.waited(at, line), ..Candidate::command(line, session.db, None) };
        let mut routed = Ok(());
        if self.settings.cluster_enabled {
            // The command of a CLIENT IMPORT-SOURCE client has skipped routing.
            let slot_access = self.scripts.slot_access(session, line);
            routed = self.routes.check(line.0.spec, line.1, slot_access, &self.topology).map(drop);
            work.slot = request.key.map(|key| (key.slot, slot_access));
        }
        let flow = match routed.and_then(|()| self.evict_and_admit(&shards.cores, work)) {
            Err(error) => self.refuse(at, &request, error),
            Ok(()) if request.is_keyed() => {
                let now = self.lock_time(&shards.cores);
                self.execute_for(at, &request, now)
            }
            Ok(()) => self.execute_script(at, &request, shards),
        };
        if flow != Flow::Wait {
            self.record_time(at, &[request]);
        }
        flow
    }

    /// Serves the commands that are blocked on ready keys in the shards of `cores`, and then releases those shards.
    pub(crate) fn unlock_shards(&mut self, cores: &[CoreId]) {
        self.serve_held(cores, &Bump::new());
        if self.stores.has_changes() {
            self.collect_invalidations(None);
        }
        if self.push.invalidations.was_flushed() {
            self.flush_invalidations();
        }
        self.return_stores(cores);
    }

    fn return_stores(&mut self, cores: &[CoreId]) {
        for core in cores {
            if *core == self.options.core {
                self.unlock();
            } else if let Some(store) = self.stores.take(*core) {
                self.outbox.send(*core, Message::Unlock(store, self.replication.log.reached()));
            }
        }
    }

    /// Handles a lock grant, which transfers another core's store to this core.
    pub(crate) fn lock_granted(
        &mut self,
        from: ThreadId,
        grant: (BorrowId, Box<Store>, LogEnd),
        cut: Option<Cut>,
        bump: &Bump,
    ) {
        let (id, mut store, mark) = grant;
        self.replication.log.follow(mark);
        if self.cross_core.requests.get(id).is_none() {
            // The request was restarted or cancelled.
            return self.outbox.send(from, Message::Unlock(store, self.replication.log.reached()));
        }
        store.set_heard_prefixes(self.push.invalidations.every_prefix());
        self.stores.put(CoreId(from.0 as u8), store);
        if self.cross_core.requests.granted(id, CoreId(from.0 as u8), cut) {
            self.run_request(id, bump);
        } else if matches!(self.cross_core.requests.get(id), Some((_, (Purpose::RunningScript, _)))) {
            self.request_next_late(id);
        }
    }

    /// Runs the work of a request that had to wait for its locks, and then resumes the request's client, if any.
    fn run_request(&mut self, id: BorrowId, bump: &Bump) {
        let client = self.cross_core.requests.get(id).and_then(|(_, (purpose, _))| purpose.client());
        let flow = self.run_locked(id, bump);
        client.into_iter().for_each(|client| self.resume_after_locks(client, flow, bump));
    }

    fn resume_after_locks(&mut self, client: ClientRef, flow: Flow, bump: &Bump) {
        match (self.clients.get_mut(client), flow) {
            (Some(_), Flow::Done) => self.release(client.index, StallReason::Answer, bump),
            (Some(client), Flow::Blocked) => {
                client.stall = Some(StallReason::Blocked);
                client.wait.cancel();
            }
            _ => {}
        }
    }
}
