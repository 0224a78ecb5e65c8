//! Clients blocked in WAIT or WAITAOF until their writes are replicated or fsynced.

use super::replica::Replica;
use crate::Action;

/// A WAITAOF request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskWait {
    /// Whether the client's writes must be fsynced locally.
    pub own: bool,
    /// The number of replicas that must fsync the client's writes.
    pub replicas: usize,
    /// The timeout in ms, or 0 for none.
    pub timeout: u64,
    /// The time of the client's last reply, in monotonic nanoseconds.
    pub answered: u64,
}

/// The state of a WAITAOF's requirement for an fsync of the local AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnDisk {
    /// Whether the client's writes must be fsynced locally.
    pub wanted: bool,
    /// Whether the client's writes have been fsynced locally.
    pub has_it: bool,
}

struct Waiter {
    ticket: u64,
    offset: u64,
    min_replicas: usize,
    /// The local fsync requirement of a WAITAOF, or `None` for WAIT.
    disk: Option<OwnDisk>,
    deadline: Option<u64>,
}

impl Waiter {
    fn needs_local_fsync(&self) -> bool {
        self.disk.is_some_and(|disk| disk.wanted && !disk.has_it)
    }

    fn is_acked_by(&self, replica: &Replica) -> bool {
        replica.last_ack().is_some_and(|ack| match self.disk {
            Some(_) => ack.has_fsynced(self.offset),
            None => ack.has_applied(self.offset),
        })
    }
}

/// The blocked clients, identified by ticket.
#[derive(Default)]
pub(crate) struct Waiters {
    list: Vec<Waiter>,
}

impl Waiters {
    pub fn add(&mut self, ticket: u64, offset: u64, min_replicas: usize, disk: Option<OwnDisk>, deadline: Option<u64>) {
        self.list.push(Waiter { ticket, offset, min_replicas, disk, deadline });
    }

    /// Removes a client without a reply.
    pub fn remove(&mut self, ticket: u64) {
        self.list.retain(|waiter| waiter.ticket != ticket);
    }

    pub fn contains(&self, ticket: u64) -> bool {
        self.list.iter().any(|waiter| waiter.ticket == ticket)
    }

    pub fn count(&self) -> usize {
        self.list.len()
    }

    pub fn awaiting_local_fsync(&self) -> Vec<u64> {
        self.list.iter().filter(|waiter| waiter.needs_local_fsync()).map(|waiter| waiter.ticket).collect()
    }

    pub fn mark_fsynced(&mut self, ticket: u64) {
        if let Some(disk) = self.get_mut(ticket).and_then(|waiter| waiter.disk.as_mut()) {
            disk.has_it = true;
        }
    }

    /// Drops a client's conditions, so that the next poll replies to it.
    pub fn unblock(&mut self, ticket: u64) {
        if let Some(waiter) = self.get_mut(ticket) {
            waiter.min_replicas = 0;
            waiter.disk.iter_mut().for_each(|disk| disk.wanted = false);
        }
    }

    /// Replies to the clients whose conditions are met or whose timeout has expired, and removes them.
    pub fn poll(&mut self, replicas: &[Replica], now: u64, actions: &mut Vec<Action>) {
        self.list.retain(|waiter| {
            let count = replicas.iter().filter(|replica| waiter.is_acked_by(replica)).count();
            let is_satisfied = count >= waiter.min_replicas && !waiter.needs_local_fsync();
            let is_done = is_satisfied || waiter.deadline.is_some_and(|deadline| now >= deadline);
            if is_done {
                actions.push(match waiter.disk {
                    Some(own) => Action::WaitedForDisks(waiter.ticket, own.has_it, count),
                    None => Action::Waited(waiter.ticket, count),
                });
            }
            !is_done
        });
    }

    fn get_mut(&mut self, ticket: u64) -> Option<&mut Waiter> {
        self.list.iter_mut().find(|waiter| waiter.ticket == ticket)
    }
}
