//! WAIT and WAITAOF: clients that want to know how many replicas have what they wrote, or have it on the disk.

use super::{Replica, State};
use crate::replication::{Action, Replication};

/// A client that waits for replicas to acknowledge what it wrote.
pub struct Waiter {
    ticket: u64,
    offset: u64,
    wanted: usize,
    /// WAITAOF: it is about disks.
    disk: Option<OwnDisk>,
    /// When it has waited long enough; none: never.
    deadline: Option<u64>,
}

/// What a client of WAITAOF wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskWait {
    /// Whether this node's own disk is to have what the client wrote.
    pub own: bool,
    /// On how many replicas' disks it is to be.
    pub replicas: usize,
    /// How long the client waits, in ms; 0: for ever.
    pub timeout: u64,
    /// When the client got its last answer.
    pub answered: u64,
}

/// What a client that waits for disks wants of this node's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnDisk {
    /// Whether it is to have what the client wrote.
    pub wanted: bool,
    /// Whether it has.
    pub has_it: bool,
}

impl Replication {
    /// WAIT: answers with [`Action::Waited`] when `wanted` replicas have all that was in the stream at time `answered`,
    /// when the client got its last answer, or at `timeout` ms, if that is not 0.
    pub fn wait(&mut self, ticket: u64, wanted: usize, timeout: u64, answered: u64) {
        self.wait_for_disks(ticket, wanted, None, timeout, answered);
    }

    /// The same for WAITAOF, if something is said of this node's own disk: then the replicas that count have it on theirs.
    pub fn wait_for_disks(&mut self, ticket: u64, wanted: usize, disk: Option<OwnDisk>, timeout: u64, answered: u64) {
        let deadline = (timeout > 0).then(|| self.now + timeout);
        let offset = self.log().offset_at(answered);
        self.waiters.push(Waiter { ticket, offset, wanted, disk, deadline });
        self.end_waits();
        if self.waiters.iter().any(|waiter| waiter.ticket == ticket) {
            self.ask_for_acks();
        }
    }

    /// Has the replicas say at once how far they are.
    pub fn ask_for_acks(&mut self) {
        if !self.replicas.is_empty() && self.upstream.is_none() {
            self.log().ask_for_acks();
        }
    }

    /// Returns how many replicas have said that they have the stream up to `offset`, and how many have it on their disks.
    pub fn count_acks(&self, offset: u64, heirs_only: bool) -> (usize, usize) {
        let acks = self.replicas.iter().filter_map(|replica| replica.last_ack).filter(|ack| ack.is_heir || !heirs_only);
        let on_disk = acks.clone().filter(|ack| ack.on_disk >= Some(offset)).count();
        (acks.filter(|ack| ack.offset >= offset).count(), on_disk)
    }

    /// This node's own disk has what that client wrote.
    pub fn is_on_disk(&mut self, ticket: u64) {
        let mut waiters = self.waiters.iter_mut();
        if let Some(disk) = waiters.find(|waiter| waiter.ticket == ticket).and_then(|waiter| waiter.disk.as_mut()) {
            disk.has_it = true;
        }
        self.end_waits();
    }

    /// Returns the clients that wait for this node's own disk.
    pub fn waits_for_own_disk(&self) -> Vec<u64> {
        let waits = |waiter: &&Waiter| waiter.disk.is_some_and(|disk| disk.wanted && !disk.has_it);
        self.waiters.iter().filter(waits).map(|waiter| waiter.ticket).collect()
    }

    /// CLIENT UNBLOCK: answers with how many have it by now.
    pub fn end_wait(&mut self, ticket: u64) {
        let mut waiters = self.waiters.iter_mut();
        if let Some(waiter) = waiters.find(|waiter| waiter.ticket == ticket) {
            waiter.wanted = 0;
            waiter.disk.iter_mut().for_each(|disk| disk.wanted = false);
        }
        self.end_waits();
    }

    /// Returns how many clients wait.
    pub fn waiting_clients(&self) -> usize {
        self.waiters.len()
    }

    /// Returns whether every replica has acknowledged the whole stream, including those that are still synchronizing.
    pub fn is_all_there(&self) -> bool {
        let end = self.offset();
        self.replicas.iter().filter(|replica| !replica.who.snapshot_only).all(|replica| replica.acked() == end)
    }

    /// Tells the log, at the end of this node, how far its replicas are.
    pub fn report_lagging(&self) {
        let end = self.offset();
        let lagging: Vec<&Replica> = self.replicas.iter().filter(|replica| replica.acked() != end).collect();
        for replica in &lagging {
            let (name, behind, lag) = (replica.name(), end.saturating_sub(replica.acked()), replica.lag(self.now));
            let state = replica.state_name();
            log::warn!("Lagging replica {name} reported offset {behind} behind master, lag={lag}, state={state}.");
        }
        let count = self.replicas.len();
        if count > 0 {
            log::info!("{} of {count} replicas are in sync when shutting down.", count - lagging.len());
        }
    }

    /// The client that waits is gone.
    pub fn wait_no_more(&mut self, ticket: u64) {
        self.waiters.retain(|waiter| waiter.ticket != ticket);
    }

    pub(in crate::replication) fn end_waits(&mut self) {
        let (replicas, now) = (&self.replicas, self.now);
        let actions = &mut self.actions;
        self.waiters.retain(|waiter| {
            let offset = |replica: &Replica| if waiter.disk.is_some() { replica.on_disk } else { replica.acked };
            let has_it = |replica: &&Replica| replica.state == State::Online && offset(replica) >= waiter.offset;
            let count = replicas.iter().filter(has_it).count();
            let lacks_own = waiter.disk.is_some_and(|disk| disk.wanted && !disk.has_it);
            let is_enough = count >= waiter.wanted && !lacks_own;
            let over = is_enough || waiter.deadline.is_some_and(|deadline| now >= deadline);
            if over {
                actions.push(match waiter.disk {
                    Some(own) => Action::WaitedForDisks(waiter.ticket, own.has_it, count),
                    None => Action::Waited(waiter.ticket, count),
                });
            }
            !over
        });
    }
}
