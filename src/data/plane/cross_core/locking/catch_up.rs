//! Brings shards that were granted at different times to one consistent point in time.
//!
//! While its shard is locked, a core *defers* the messages that need its store. A shard that was granted early can therefore lack
//! a write that precedes a write in a shard granted later:
//!
//! ```text
//! producer, core 2: SET job (core 0), RPUSH queue (core 2)      script on core 1: LPOP queue, GET job
//!   shard 0 is granted               <- Lock, Granted ->
//!   SET job is deferred on core 0
//!   RPUSH, of the same round, runs on core 2
//!   shard 2 is granted               <- Lock, Granted ->        has the queue entry, but not the job
//!   core 0 runs SET job              <- CatchUp, Granted ->     has both
//! ```
//!
//! Once it holds all shards, the requesting core takes a [`Cut`]: a record of how far each core has published its mesh messages
//! (unrelated to the cut of a snapshot). The cut includes every message whose effects the requesting core's clients may have
//! observed. Each store then returns to its owner, which runs the deferred messages that the cut includes. A cut is causally
//! closed, so no shard has an effect whose cause is missing from another. If the deferred messages need locks or several turns,
//! the request releases its shards and is queued again behind them.
//!
//! Each grant carries the cut up to which the granting core had processed its messages. If only lock messages were published
//! since that cut, the shard is already up to date, and is not sent back to catch up.

use crate::Plane;
use crate::message::{CatchUp, Message, Stalled, ThreadId};
use crate::shard_lock::{Holder, Purpose};
use bumpalo::Bump;
use coreslot_mesh::Cut;

impl Plane {
    /// Advances each request that holds all its shards: sends back the stores that must catch up with `cut`, or runs the
    /// request's work if there are none.
    pub(super) fn catch_up_and_run(&mut self, cut: &Cut, bump: &Bump) {
        let home = self.core();
        // A node-wide command, such as FUNCTION LOAD, follows all scripts that were routed before it. This core holds its own shard for
        // the command, so it routes no more of them, and a later cut includes the last.
        if let Some(Holder::Request(holder, id)) = self.cross_core.lock.holder()
            && holder == home.into()
            && matches!(self.cross_core.requests.get(id), Some((_, (Purpose::Work(..), _))))
            && self.outbox.has_unpublished_hops()
        {
            return;
        }
        while let Some((number, behind)) = self.cross_core.requests.start_catch_up(cut, home) {
            let time = self.splits.clock.cut_time();
            self.cross_core.requests.set_cut_time(number, time);
            let holds_own = self.cross_core.lock.holder() == Some(Holder::Request(home.into(), number));
            let is_ready = !holds_own || self.catch_up(cut, time, bump);
            self.splits.clock.unpin();
            if !is_ready {
                self.restart_request(number, bump);
                continue;
            }
            for core in &behind {
                let (store, mark) =
                    (self.stores.take(*core).expect("its shard is locked"), self.replication.log.reached());
                self.outbox
                    .send(*core, Message::CatchUp(Box::new(CatchUp { number, store, mark, cut: cut.clone(), time })));
            }
            if behind.is_empty() {
                self.run_request(number, bump);
            }
        }
    }

    /// Runs those of this core's deferred messages that `cut` includes. Returns false if they cannot finish now, in which case
    /// the holder loses the lock. The caller must unpin the clock.
    fn catch_up(&mut self, cut: &Cut, time: u64, bump: &Bump) -> bool {
        self.splits.clock.pin(time.max(self.stores.home().lock_time));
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

    /// Processes deferred messages with the mesh stamps (sequence numbers) that they arrived with.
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
        } else if self.catch_up(&behind.cut, behind.time, bump) {
            self.grant_shard(from, behind.number, None);
            return self.splits.clock.unpin();
        }
        self.splits.clock.unpin();
        self.outbox.send(from, Message::RestartLock(behind.number));
        self.serve_ready(bump);
        self.after_unlock(bump);
    }
}
