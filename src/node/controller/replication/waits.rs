//! The clients in WAIT and WAITAOF. Each wait is identified by a *ticket*: a client ID, or the number of a slot import, which
//! waits in the same way for its data to become durable.

use crate::controller::{Requester, Then, parse_number};
use coreslot_cores::bus::driver::Outgoing;
use coreslot_plane::message::query::BusCommand;
use coreslot_replication::Replication;
use coreslot_replication::primary::{DiskWait, OwnDisk};
use coreslot_resp::Error;
use std::collections::HashMap;

const AOF_DISABLED: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

#[derive(Default)]
pub struct Waits {
    clients: HashMap<u64, Requester>,
    /// Requests whose writes are logged, and that are waiting for the AOF writer's fsync result.
    syncing: HashMap<u64, DiskWait>,
}

impl Waits {
    /// Registers `WAIT replicas timeout` or `WAITAOF local replicas timeout`. Returns the continuation to run once the client's
    /// writes have reached the replication stream and the AOF's queue.
    pub fn begin(&mut self, requester: Requester, command: &BusCommand, is_aof_off: bool) -> Result<Then, Error> {
        let number = |from_end: usize| parse_number::<u64>(&command.args[command.args.len() - from_end]).unwrap_or(0);
        let (ticket, for_disks) = (command.client.0, command.args[0].eq_ignore_ascii_case(b"waitaof"));
        let own = for_disks && number(3) > 0;
        if own && is_aof_off {
            return Err(Error::new(AOF_DISABLED));
        }
        self.clients.insert(ticket, requester);
        let wait = DiskWait { own, replicas: number(2) as usize, timeout: number(1), answered: command.answered_ns };
        Ok(if for_disks { Then::WaitForDisks(ticket, wait) } else { Then::Wait(ticket, wait) })
    }

    pub fn contains(&self, ticket: u64) -> bool {
        self.clients.contains_key(&ticket)
    }

    pub fn await_sync(&mut self, ticket: u64, wait: DiskWait) {
        self.syncing.insert(ticket, wait);
    }

    /// Passes the result of an AOF fsync on to replication. `is_synced` is whether the writes of `ticket` are on disk.
    pub fn on_synced(&mut self, ticket: u64, is_synced: bool, replication: &mut Replication) {
        if let Some(DiskWait { own, replicas, timeout, answered }) = self.syncing.remove(&ticket) {
            replication.wait_for_disks(
                ticket,
                replicas,
                Some(OwnDisk { wanted: own, has_it: is_synced }),
                timeout,
                answered,
            );
        } else if is_synced {
            replication.is_on_disk(ticket);
        }
    }

    /// Handles the AOF being disabled: fails the clients that wait for a local fsync. Other clients keep waiting for replicas,
    /// and slot imports proceed.
    pub fn on_aof_off(&mut self, replication: &mut Replication, outgoing: &mut Outgoing) {
        let syncing: Vec<u64> = self.syncing.keys().copied().collect();
        syncing.into_iter().for_each(|ticket| self.on_synced(ticket, false, replication));
        for ticket in replication.waits_for_own_disk() {
            self.end(ticket, self.contains(ticket).then(|| Error::new(AOF_DISABLED)), replication, outgoing);
        }
    }

    pub fn reply(&mut self, ticket: u64, reply: &str, outgoing: &mut Outgoing) {
        self.clients.remove(&ticket).into_iter().for_each(|requester| requester.reply(reply, outgoing));
    }

    /// Unblocks a client with `error` or, if there is none, with the current number of acknowledgements.
    pub fn end(&mut self, ticket: u64, error: Option<Error>, replication: &mut Replication, outgoing: &mut Outgoing) {
        if let Some(wait) = self.syncing.get_mut(&ticket) {
            (wait.own, wait.replicas) = (false, 0);
        }
        let Some(error) = error else { return replication.end_wait(ticket) };
        if let Some(requester) = self.clients.remove(&ticket) {
            replication.wait_no_more(ticket);
            requester.fail(error, outgoing);
        }
    }

    /// Forgets a client that has disconnected.
    pub fn cancel(&mut self, ticket: u64, replication: &mut Replication) {
        self.syncing.remove(&ticket);
        self.clients.remove(&ticket);
        replication.wait_no_more(ticket);
    }
}
