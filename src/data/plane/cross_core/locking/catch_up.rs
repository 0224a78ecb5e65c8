//! Borrowed stores that show one moment. They come one after the other: while the last was still on its way, clients may have
//! gone on because of something that one which was lent earlier has not executed.
//!
//! ```text
//! producer, core 2: SET job (core 0), RPUSH queue (core 2)      script on core 1: LPOP queue, GET job
//!   store 0 is lent                <- Borrow, Lent ->
//!   SET job stalls at core 0
//!   RPUSH, of the same round, is executed at core 2
//!   store 2 is lent, with its cut  <- Borrow, Lent ->           has the queue with the name, and no job
//!   core 0 executes SET job        <- CatchUp, Lent ->          has both
//! ```
//!
//! A store is lent when its core has taken all messages of a [`Cut`]: so the last one has seen everything that anybody can have
//! acted on, and the others execute what stalled of that while they were away. As the cut is closed, nothing is in one store
//! whose cause is missing in another. What has stalled can itself need stores, or take several turns. Then the borrower begins
//! anew, behind that.

use crate::base::ids::BorrowId;
use crate::data::plane::Plane;
use crate::data::plane::message::{Behind, Message, Stalled, ThreadId};
use crate::data::plane::request::Flow;
use crate::mesh::Cut;
use bumpalo::Bump;

impl Plane {
    /// Executes what has all its stores, if they show one moment. While the last was still on its way to here, clients may have
    /// gone on there because of something that had come too late for one that was lent earlier: then that one is behind, and has
    /// to execute this first.
    pub(super) fn bring_up_to_date(&mut self, number: BorrowId, bump: &Bump) -> Flow {
        let Some(borrow) = self.cross_core.borrows.pending.get(&number) else { return Flow::Done };
        let Some(cut) = borrow.to_catch_up() else { return self.execute_borrower(number, bump) };
        let earlier = borrow.cores[..borrow.cores.len() - 1].to_vec();
        if earlier.contains(&self.core()) && !self.catch_up(&cut, bump) {
            self.begin_anew(number, bump);
            return Flow::Wait;
        }
        let (mut behind, here) = (0, self.core());
        for core in earlier.into_iter().filter(|core| *core != here) {
            if let Some(store) = self.stores.take(core) {
                let (mark, cut) = (self.replication.log.reached(), cut.clone());
                self.send(core.into(), Message::CatchUp(Box::new(Behind { number, store, mark, cut })));
                behind += 1;
            }
        }
        if let Some(borrow) = self.cross_core.borrows.pending.get_mut(&number) {
            (borrow.behind, borrow.cut) = (behind, None);
        }
        if behind > 0 { Flow::Wait } else { self.execute_borrower(number, bump) }
    }

    /// Executes what has stalled and is part of `cut`, though this core's store is reserved, and reserves it again. Returns false
    /// if that takes longer, or takes other stores: then it is not reserved any more.
    fn catch_up(&mut self, cut: &Cut, bump: &Bump) -> bool {
        let is_due = |stalled: &Stalled| cut.has(stalled.from.into(), stalled.stamp);
        if !self.cross_core.stalled.iter().any(is_due) {
            return true;
        }
        let holder = self.cross_core.borrows.holder.take();
        self.cross_core.locked = false;
        let (due, later): (Vec<Stalled>, Vec<Stalled>) =
            std::mem::take(&mut self.cross_core.stalled).into_iter().partition(is_due);
        self.refresh();
        self.take_up(due, bump);
        let is_done = !self.cross_core.locked && self.cross_core.stalled.is_empty() && !self.waits_for_cores();
        self.cross_core.stalled.extend(later);
        if is_done {
            (self.cross_core.locked, self.cross_core.borrows.holder) = (true, holder);
        }
        self.refresh();
        is_done
    }

    /// Deals with messages that had stalled.
    pub(super) fn take_up(&mut self, messages: Vec<Stalled>, bump: &Bump) {
        let stamp = self.cross_core.stamp;
        for Stalled { from, stamp, message } in messages {
            self.cross_core.stamp = stamp;
            self.message(from, message, bump);
        }
        self.cross_core.stamp = stamp;
    }

    /// Has this core's store, which is lent and was sent home for that, catch up, and lends it again.
    pub(crate) fn catch_up_and_lend(&mut self, from: ThreadId, behind: Behind, bump: &Bump) {
        self.replication.log.follow(behind.mark);
        self.stores.put(self.options.core, behind.store);
        self.refresh();
        if !self.cross_core.borrows.late.is_empty() {
            self.unlock();
        } else if self.catch_up(&behind.cut, bump) {
            return self.lend(from, behind.number, None);
        }
        self.send(from, Message::BeginAnew(behind.number));
        self.serve_ready(bump);
        self.after_unlock(bump);
    }
}
