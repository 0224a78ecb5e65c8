//! Completes and cancels [blocked commands](crate::cross_core::blocking).

use super::Completion;
use crate::completion::{Issuer, Measures};
use crate::holds::Reason;
use crate::message::hop::{HopCommand, SlowCommand, Waiting};
use crate::message::{Message, Notice, Stalled, ThreadId};
use crate::request::borrowed;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_resp::{Error, Reply};
use coreslot_storage::waiter::{Waiter, WaiterId};

impl Completion<'_> {
    /// Records that a forwarded command has blocked on core `owner`.
    pub(super) fn has_blocked(&mut self, owner: CoreId, entry: &HopCommand, waiting: Waiting) {
        debug_assert_eq!(waiting.number, entry.number);
        match self.clients.get_mut(entry.client) {
            Some(client) if client.is_pending(entry.number) => self.blocked.insert(client, waiting),
            // The command was already woken and answered.
            Some(_) => {}
            None => {
                let id = WaiterId { home: self.stores.home_core(), client: entry.client, number: entry.number };
                self.send_cancel(owner, id, None);
            }
        }
    }

    /// Updates a blocked client's record after the slots of its keys were reassigned to other cores.
    pub fn follow_waiter(&mut self, waiter: &Waiter) {
        if let Some(client) = self.clients.get_mut(waiter.id.client)
            && let Some(waiting) = self.blocked.remove(client)
        {
            let waiting = Waiting { cores: waiter.cores.clone(), slots: waiter.slots.clone(), ..*waiting };
            return self.blocked.insert(client, waiting);
        }
        // The client is no longer blocked, but its cancellation went to the previous owners. Resend it.
        for core in &waiter.cores {
            self.send_cancel(*core, waiter.id, None);
        }
    }

    /// Delivers the reply to a blocked command.
    pub fn answer_waiting(&mut self, to: ClientRef, number: u32, reply: &[u8], slow: Option<SlowCommand>) {
        let Some(client) = self.clients.get_mut(to) else { return };
        debug_assert!(client.is_pending(number), "a blocked command is answered once");
        self.out.deliver_unblocked(client, number, reply);
        if let Some((microseconds, args)) = slow
            && let args = borrowed(&args)
            && let Some(command) = self.registry.find(&args)
        {
            let measures = Measures::new(Some(microseconds), reply.len());
            self.stats.complete(Issuer::Client(Some(client)), (command, &args), measures, self.now);
        }
        if client.waiting.as_ref().is_some_and(|waiting| waiting.number == number)
            && let Some(overtaken) = self.blocked.remove(client).and_then(|waiting| waiting.overtaken)
        {
            for message in &overtaken.messages {
                self.out.push_message(client, message);
            }
        }
        self.blocked.resume_later(to);
    }

    /// Unblocks a client with the given reply, unless its real reply is already in flight.
    pub fn unblock(&mut self, at: ClientSlot, write: impl FnOnce(&mut Reply<'_>)) {
        let (client, mut reply) = (&mut self.clients[at], Vec::new());
        write(&mut Reply::new(&mut reply, client.session.proto));
        let (reference, command) = (client.reference, client.session.activity.last);
        let Some(waiting) = self.blocked.disarm(client) else { return };
        let id = WaiterId { home: self.stores.home_core(), client: reference, number: waiting.number };
        if let Some(spec) = command {
            self.stats.count(spec.id() as u16, 1, 0, reply.starts_with(b"-"));
        }
        // Send the cancellation to the command's first core, which decides whether the command is still blocked.
        let first = waiting.cores[0];
        self.send_cancel(first, id, Some(reply));
    }

    pub fn unblock_with(&mut self, at: ClientSlot, error: &Error) {
        self.stats.count_error(error);
        self.unblock(at, |reply| reply.error(error));
    }

    /// Unblocks a client that is waiting for replicas. The reply is `error` if given, and otherwise the current number of
    /// acknowledgements. Returns whether the client was waiting.
    pub fn unblock_replica_wait(&mut self, at: ClientSlot, error: Option<Error>) -> bool {
        let waits = self.clients[at].waits_for_replicas();
        if waits {
            self.outbox.notify(ThreadId::BUS, Notice::EndWait(self.clients[at].session.id, error));
        }
        waits
    }

    /// Unblocks a client without a reply.
    pub fn cancel_blocked(&mut self, at: ClientSlot) {
        let Some(waiting) = self.blocked.remove(&mut self.clients[at]) else { return };
        let id = WaiterId { home: self.stores.home_core(), client: self.clients[at].reference, number: waiting.number };
        for core in waiting.cores {
            self.send_cancel(core, id, None);
        }
    }

    fn send_cancel(&mut self, core: CoreId, id: WaiterId, reply: Option<Vec<u8>>) {
        if core != self.stores.home_core() {
            self.outbox.notify(core, Notice::Cancel(id, reply));
        } else if self.lock.is_locked() {
            let message = Message::Notice(Notice::Cancel(id, reply));
            self.lock.defer(Stalled { from: core.into(), stamp: self.stamp, message });
        } else {
            self.cancel(&id, reply);
        }
    }

    /// Cancels a blocked command if it is still queued in this core's store, and sends `reply` to its client. If `reply` is `None`,
    /// only removes the command from this store's queues.
    pub fn cancel(&mut self, id: &WaiterId, reply: Option<Vec<u8>>) {
        let here = self.stores.home_core();
        let Some(store) = self.stores.at(here) else { return };
        let Some(waiter) = store.remove_waiter(id) else { return };
        if waiter.is_multi_core() {
            self.holds.set_check(Reason::MultiCoreWaiter, store.has_multi_core_waiters());
        }
        let Some(reply) = reply else { return };
        for core in &waiter.cores[1..] {
            self.send_cancel(*core, *id, None);
        }
        if id.home == here {
            self.answer_waiting(id.client, id.number, &reply, None);
        } else {
            self.outbox.notify(id.home, Notice::Answered { client: id.client, number: id.number, reply, slow: None });
        }
    }
}
