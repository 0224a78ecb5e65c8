//! Makes shards that were locked one after another show one point in time.
//!
//! ```text
//! producer, core 2: SET job (core 0), RPUSH queue (core 2)      script on core 1: LPOP queue, GET job
//!   shard 0 is granted               <- Lock, Granted ->
//!   SET job is deferred on core 0
//!   RPUSH, of the same round, runs on core 2
//!   shard 2 is granted, with its cut <- Lock, Granted ->        has the queue entry, but not the job
//!   core 0 runs SET job              <- CatchUp, Granted ->     has both
//! ```
//!
//! A core grants its shard after processing all messages of a [`Cut`], so the last shard has seen everything that any client can
//! have acted on. The earlier shards then run their deferred messages of that cut. A cut is causally closed, so no shard has an
//! effect whose cause is missing from another. If that work needs locks or several turns, the request restarts behind it.

use super::Purpose;
use crate::base::ids::BorrowId;
use crate::data::plane::Plane;
use crate::data::plane::message::{CatchUp, Message, Stalled, ThreadId};
use crate::data::plane::request::Flow;
use crate::mesh::Cut;
use bumpalo::Bump;

impl Plane {
    /// Runs a request that holds all its shards, after they have caught up.
    pub(super) fn catch_up_and_run(&mut self, number: BorrowId, bump: &Bump) -> Flow {
        let (home, requests) = (self.core(), &mut self.cross_core.requests);
        // A running script cannot wait.
        let can_wait = !matches!(requests.get(number), Some((_, (Purpose::RunningScript, _))));
        let Some((cut, mut earlier)) = requests.start_catch_up(number, home).filter(|_| can_wait) else {
            return self.run_locked(number, bump);
        };
        if earlier.contains(&home) && !self.catch_up(&cut, bump) {
            self.restart_request(number, bump);
            return Flow::Wait;
        }
        earlier.retain(|core| *core != home);
        for core in &earlier {
            let (store, mark) = (self.stores.take(*core).expect("its shard is locked"), self.replication.log.reached());
            self.outbox.send(*core, Message::CatchUp(Box::new(CatchUp { number, store, mark, cut: cut.clone() })));
        }
        if earlier.is_empty() { self.run_locked(number, bump) } else { Flow::Wait }
    }

    /// Runs this core's deferred messages of `cut`. Returns false if they cannot finish now, which costs the holder its lock.
    fn catch_up(&mut self, cut: &Cut, bump: &Bump) -> bool {
        let lock = &mut self.cross_core.lock;
        let due = lock.take_deferred(|message| cut.has(message.from.into(), message.stamp));
        if due.is_empty() {
            return true;
        }
        let (holder, later) = (lock.suspend(), lock.take_deferred(|_| true));
        self.sync_store();
        self.replay(due, bump);
        let is_done = !self.cross_core.lock.is_contended() && !self.scripts.is_ending();
        later.into_iter().for_each(|message| self.cross_core.lock.defer(message));
        if is_done {
            self.lock_own_shard(holder);
        } else if !self.cross_core.lock.is_locked() {
            self.unlock();
        }
        is_done
    }

    /// Processes deferred messages under their original stamps.
    pub(super) fn replay(&mut self, messages: Vec<Stalled>, bump: &Bump) {
        let stamp = self.cross_core.stamp;
        for Stalled { from, stamp, message } in messages {
            self.cross_core.stamp = stamp;
            self.message(from, message, bump);
        }
        self.cross_core.stamp = stamp;
    }

    /// Handles [`Message::CatchUp`].
    pub(crate) fn catch_up_and_grant(&mut self, from: ThreadId, behind: CatchUp, bump: &Bump) {
        self.replication.log.follow(behind.mark);
        self.stores.put(self.options.core, behind.store);
        self.sync_store();
        if !self.cross_core.lock.late().is_empty() {
            self.unlock();
        } else if self.catch_up(&behind.cut, bump) {
            return self.grant_shard(from, behind.number, None);
        }
        self.outbox.send(from, Message::RestartLock(behind.number));
        self.serve_ready(bump);
        self.after_unlock(bump);
    }
}
