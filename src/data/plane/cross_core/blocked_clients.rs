//! The clients of one core that are blocked on keys, and their timeouts.

use crate::client::Client;
use crate::client::awaited::AwaitedSlots;
use crate::client::table::Clients;
use crate::message::hop::Waiting;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_slot::Slot;
use std::collections::BTreeSet;

/// The blocked clients of one core.
#[derive(Default)]
pub struct BlockedClients {
    clients: BTreeSet<ClientRef>,
    /// The deadline, as Unix time in milliseconds, of each client that has a timeout.
    timeouts: BTreeSet<(u64, ClientRef)>,
    /// Clients that have their reply, and resume at the end of the turn.
    answered: Vec<ClientRef>,
    awaited: AwaitedSlots,
}

impl BlockedClients {
    /// Creates an empty set. When a command blocks on keys of several cores, the set publishes the slots of those keys to the
    /// other cores through `awaited`.
    pub fn new(awaited: AwaitedSlots) -> BlockedClients {
        BlockedClients { clients: BTreeSet::new(), timeouts: BTreeSet::new(), answered: Vec::new(), awaited }
    }

    /// Blocks a client.
    pub fn insert(&mut self, client: &mut Client, waiting: Waiting) {
        debug_assert!(client.waiting.is_none(), "a client blocks on one command at a time");
        self.clients.insert(client.reference);
        self.timeouts.extend(waiting.deadline.map(|deadline| (deadline, client.reference)));
        self.awaited.count(&waiting, 1);
        client.waiting = Some(Box::new(waiting));
    }

    /// Unblocks a client. Returns the record of its blocked command, or `None` if it was not blocked.
    pub fn remove(&mut self, client: &mut Client) -> Option<Box<Waiting>> {
        let waiting = client.waiting.take()?;
        self.clients.remove(&client.reference);
        waiting.deadline.inspect(|deadline| _ = self.timeouts.remove(&(*deadline, client.reference)));
        self.awaited.count(&waiting, -1);
        Some(waiting)
    }

    /// Clears the timeout of a client whose command is being cancelled. The client stays blocked until the core that owns the key
    /// answers. Returns the record of the blocked command, if any.
    pub fn disarm<'c>(&mut self, client: &'c mut Client) -> Option<&'c Waiting> {
        let waiting = client.waiting.as_deref_mut()?;
        waiting.deadline.take().inspect(|deadline| _ = self.timeouts.remove(&(*deadline, client.reference)));
        if let Some(overtaken) = &mut waiting.overtaken {
            overtaken.is_due = true;
        }
        Some(waiting)
    }

    /// Returns the earliest timeout and its client.
    #[inline]
    pub fn next_timeout(&self) -> Option<(u64, ClientRef)> {
        self.timeouts.first().copied()
    }

    /// Schedules a client to resume at the end of the turn.
    pub fn resume_later(&mut self, client: ClientRef) {
        self.answered.push(client);
    }

    /// Returns whether any client is scheduled to resume.
    pub fn has_answered(&self) -> bool {
        !self.answered.is_empty()
    }

    /// Takes the clients that are scheduled to resume.
    pub fn take_answered(&mut self) -> Vec<ClientRef> {
        std::mem::take(&mut self.answered)
    }

    /// Returns all blocked clients.
    pub fn to_vec(&self) -> Vec<ClientRef> {
        self.clients.iter().copied().collect()
    }

    /// Returns each blocked client, with the slot of its first key.
    pub(crate) fn slots(&self, clients: &Clients) -> Vec<(ClientSlot, Slot)> {
        let slot = |client: &ClientRef| Some((client.index, *clients[client.index].waiting.as_ref()?.slots.first()?));
        self.clients.iter().filter_map(slot).collect()
    }

    /// Returns whether no client is blocked.
    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    /// Panics unless exactly the blocked clients are listed, with their timeouts.
    pub fn check_invariants(&self, clients: &Clients) {
        let blocked =
            || clients.iter().filter_map(|client| Some((client.waiting.as_ref()?.deadline, client.reference)));
        assert_eq!(self.clients, blocked().map(|(_, client)| client).collect());
        assert_eq!(self.timeouts, blocked().filter_map(|(deadline, client)| Some((deadline?, client))).collect());
        for client in clients.iter() {
            assert!(
                client.waiting.as_ref().is_none_or(|it| client.is_pending(it.number)),
                "an answered client is blocked"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::ids::CoreId;
    use coreslot_command::exec::TimeoutReply;

    #[test]
    fn a_cancelled_client_stays_blocked_but_does_not_time_out_again() {
        let (awaited, mut clients) = (AwaitedSlots::default(), Clients::default());
        let mut blocked = BlockedClients::new(awaited.clone());
        let [late, early] = [Some(20), Some(10)].map(|deadline| {
            let (client, cores) = (clients.connect(), vec![CoreId(0), CoreId(1)]);
            let number = clients[client.index].reserve_reply();
            let waiting = Waiting {
                number,
                cores,
                slots: vec![],
                deadline,
                timeout_reply: TimeoutReply::NullArray,
                bytes: 0,
                overtaken: None,
            };
            blocked.insert(&mut clients[client.index], waiting);
            client
        });
        assert_eq!(blocked.next_timeout(), Some((10, early)));
        blocked.disarm(&mut clients[early.index]);
        assert_eq!((blocked.next_timeout(), blocked.to_vec()), (Some((20, late)), vec![late, early]));
        for client in [late, early] {
            assert!(awaited.may_have(None) && blocked.remove(&mut clients[client.index]).is_some());
            blocked.check_invariants(&clients);
        }
        assert!(blocked.is_empty() && !awaited.may_have(None));
    }
}
