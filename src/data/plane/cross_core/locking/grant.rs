//! The lender's side: when this core's store is free, and who has it next.

use crate::base::ids::{BorrowId, ClientRef};
use crate::contract::log::LogEnd;
use crate::data::plane::Plane;
use crate::data::plane::commands::stats::QUICKLY;
use crate::data::plane::message::script::LateBorrow;
use crate::data::plane::message::{Message, ThreadId};
use crate::data::plane::request::{Command, Request, StallReason, command_keys};
use crate::data::store::Store;
use crate::mesh::{Cut, Endpoint};
use crate::slot::Slot;
use bumpalo::Bump;

impl Plane {
    /// This core's store is free: for the next script that wants to borrow it late, if there is one, or for everybody.
    pub(crate) fn unlock(&mut self) {
        self.cross_core.borrows.holder = None;
        self.cross_core.locked = !self.cross_core.borrows.late.is_empty();
        self.refresh();
    }

    /// Returns whether somebody waits for this core's store, and it is free.
    fn wants_to_lend(&self) -> bool {
        // Those who wait for the log come first. It goes on without any store.
        let log_waits = self.replication.log_waits && !self.cross_core.stalled.is_empty();
        self.is_between_batches() && !log_waits && !self.cross_core.borrows.waiting.is_empty()
    }

    /// Returns whether this core's store is free, and it has not done a part of a batch only: clients have gone on elsewhere, and
    /// the rest comes soon, unless that itself waits for stores.
    pub(super) fn is_between_batches(&self) -> bool {
        let awaits_rest = !self.cross_core.unfinished.is_empty() && !self.cross_core.borrows.batch_waits;
        !self.cross_core.locked && !awaits_rest
    }

    /// Lends this core's store, if somebody waits for it, now that no message is left. First a `cut` is made, and what it shows is
    /// taken, too: returns whether there may be more for that.
    pub fn lend_after_all(&mut self, endpoint: &mut Endpoint<Message>, cut: &mut Option<Cut>, bump: &Bump) -> bool {
        match cut.take() {
            None if self.wants_to_lend() => {
                self.tend_before_lending();
                *cut = Some(endpoint.cut());
            }
            None => {}
            Some(cut) => self.lend_next(&cut, bump),
        }
        cut.is_some()
    }

    /// Gives this core's store to the next who waits for it. All of `cut` that concerns this core has been dealt with.
    fn lend_next(&mut self, cut: &Cut, bump: &Bump) {
        while self.wants_to_lend()
            && let Some((peer, number)) = self.cross_core.borrows.waiting.pop_front()
        {
            if peer != self.core().into() {
                return self.lend(peer, number, Some(cut.clone()));
            }
            // One that has begun anew has another number, and another place in the queue.
            if self.cross_core.borrows.pending.contains_key(&number) {
                self.reserve(number, Some(cut.clone()));
                return self.collect_and_go_on(number, bump);
            }
        }
    }

    pub(crate) fn lend(&mut self, to: ThreadId, number: BorrowId, cut: Option<Cut>) {
        self.look_at_store(QUICKLY);
        if let Some(store) = self.stores.take(self.options.core) {
            self.cross_core.locked = true;
            self.cross_core.borrows.holder = Some((to, number));
            self.refresh();
            self.send(to, Message::Lent(number, store, self.replication.log.reached(), cut));
        }
    }

    /// Lends this core's store to the script that was the first to ask for it late; the others wait for that one now.
    fn lend_late(&mut self) {
        let Some(LateBorrow { from, number, .. }) = self.cross_core.borrows.late.pop_front() else { return };
        self.lend(from, number, None);
        for late in &self.cross_core.borrows.late {
            self.output.messages.push((from, Message::Recall { borrow: number, late: *late }));
        }
    }

    /// Returns whether this core's store is kept for a late borrow.
    fn is_wanted_late(&self) -> bool {
        let is_free =
            self.cross_core.borrows.holder.is_none() && !self.scripts.has_store() && self.access.judged_by.is_none();
        is_free && !self.cross_core.borrows.late.is_empty()
    }

    /// This core's store is home again.
    pub(crate) fn returned(&mut self, store: Box<Store>, mark: LogEnd, bump: &Bump) {
        self.replication.log.follow(mark);
        self.stores.put(self.options.core, store);
        // Settings may have changed while it was away: `unlock` sees to them.
        self.unlock();
        self.serve_ready(bump);
        self.after_unlock(bump);
    }

    /// Serves what waited for this core's store: a late borrow, or everybody who stalled. The next borrower gets it
    /// when all messages have been taken.
    pub fn after_unlock(&mut self, bump: &Bump) {
        if self.is_wanted_late() {
            return self.lend_late();
        }
        if self.cross_core.locked {
            return;
        }
        if !self.cross_core.stalled.is_empty() {
            let stalled = std::mem::take(&mut self.cross_core.stalled);
            self.take_up(stalled, bump);
            self.refresh();
        }
        self.release_held(bump);
    }

    /// Returns whether a question to the store has to wait: it is not here, or others came earlier.
    pub(crate) fn is_store_wanted(&self) -> bool {
        self.cross_core.locked || !self.cross_core.stalled.is_empty()
    }

    /// Returns whether what needs this core's store must wait: it is away, or somebody came earlier.
    pub(crate) fn must_stall(&self) -> bool {
        self.cross_core.locked || self.writes_wait() || self.waits_for_cores() || !self.cross_core.stalled.is_empty()
    }

    /// Returns whether a client's command would overtake what other cores have sent before, and what has to wait although the
    /// store is here: the client may know of that.
    pub(crate) fn would_overtake(&self, request: &Request<'_>, command: &Command) -> bool {
        if self.cross_core.borrows.batch_waits {
            return true;
        }
        if self.cross_core.stalled.is_empty() {
            return false;
        }
        let slots: Vec<Slot> = command_keys(command, request.args).into_iter().map(Slot::of_key).collect();
        self.cross_core.stalled.iter().any(|stalled| match &stalled.message {
            Message::Hop(batch) => batch.in_round || slots.iter().any(|slot| batch.has_slot(*slot)),
            // The order to delete everything, for one, is about every key.
            Message::Ask(_, query) => query.is_for_store(),
            _ => false,
        })
    }

    /// Returns whether somebody waits for this core's store though it is free. Those who wait for the end of a pause, for the
    /// log or for room, are no reason to look again at once: a core would spin all the while.
    pub(crate) fn has_waiting_borrowers(&self) -> bool {
        let stalled = !self.writes_wait() && !self.waits_for_cores() && !self.cross_core.stalled.is_empty();
        self.is_wanted_late()
            || !self.cross_core.locked
                && (self.wants_to_lend()
                    || stalled
                    || self.input.stalled_clients.iter().any(|held| self.may_go_on(*held)))
    }

    /// Returns whether writes wait for those who want the log, or for room.
    fn writes_wait(&self) -> bool {
        self.replication.log_waits || self.memory.maxmemory.waits
    }

    /// Returns whether work of other cores waits for these: for stores, or for word of a busy script.
    pub(super) fn waits_for_cores(&self) -> bool {
        self.cross_core.borrows.batch_waits || self.scripts.is_ending()
    }

    fn may_go_on(&self, held: ClientRef) -> bool {
        match self.clients.get(held).and_then(|client| client.stall) {
            Some(StallReason::Pause) => !self.is_paused() && !self.input.pauses.halted,
            Some(StallReason::Store) => !self.writes_wait() && !self.waits_for_cores(),
            _ => true,
        }
    }
}
