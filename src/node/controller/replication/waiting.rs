//! WAIT, WAITAOF and `ack-policy`: combines acknowledgements from the replicas and from the AOF writer.

use super::confirmations::FOR_POLICY;
use crate::base::ids::ClientId;
use crate::cluster::lease::Tenure;
use crate::contract::ack_policy::AckPolicy;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::query::{BusCommand, Query};
use crate::node::controller::aof::state::OWN_STREAM;
use crate::node::controller::{Controller, Requester, Then, now, parse_number};
use crate::replication::primary::{DiskWait, OwnDisk};
use crate::resp::Error;

const NO_LOG: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

impl Controller {
    pub(crate) fn wait(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) {
        let [replicas, timeout] = [1, 2].map(|index| parse_number::<i64>(&command.args[index]).unwrap_or(0));
        let replicas = usize::try_from(replicas).unwrap_or(0);
        let wait = DiskWait { own: false, replicas, timeout: timeout as u64, answered: command.answered_ns };
        self.replication_driver.waiting.insert(command.client.0, requester);
        self.after_writes_of(command, Then::Wait(command.client, wait), outgoing);
    }

    /// `WAITAOF own replicas timeout`
    pub(crate) fn wait_for_disks(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) {
        let [own, replicas, timeout] = [1, 2, 3].map(|index| parse_number::<u64>(&command.args[index]).unwrap_or(0));
        let wait = DiskWait { own: own > 0, replicas: replicas as usize, timeout, answered: command.answered_ns };
        if wait.own && self.aof.is_off() {
            return requester.fail(Error::new(NO_LOG), outgoing);
        }
        self.replication_driver.waiting.insert(command.client.0, requester);
        self.after_writes_of(command, Then::WaitForDisks(command.client, wait), outgoing);
    }

    /// Continues once the client's writes are sequenced. A transaction cannot wait for the sequencer.
    fn after_writes_of(&mut self, command: &BusCommand, then: Then, outgoing: &mut Outgoing) {
        match command.keys {
            Some(_) => self.cores.ask_all(&Query::Barrier, then, outgoing),
            None => self.cores.drain(&[], then, outgoing),
        }
    }

    /// Asks the AOF writer first, because the reply includes its answer.
    pub(crate) fn begin_waitaof(&mut self, client: ClientId, wait: DiskWait, outgoing: &mut Outgoing) {
        if self.replication_driver.waiting.contains_key(&client.0) {
            self.await_local_sync(client.0, wait, outgoing);
        }
    }

    pub(crate) fn await_local_sync(&mut self, ticket: u64, wait: DiskWait, outgoing: &mut Outgoing) {
        self.replication_driver.disk_waits.insert(ticket, wait);
        match self.aof.is_off() {
            true => self.on_aof_synced(&[ticket], false, outgoing),
            false => self.aof.request_sync(ticket),
        }
    }

    /// Routes the AOF writer's answer to sync tickets.
    pub(crate) fn on_aof_synced(&mut self, tickets: &[u64], is_synced: bool, outgoing: &mut Outgoing) {
        for ticket in tickets {
            if *ticket == OWN_STREAM {
                if is_synced && let Some(offset) = self.aof.take_stream_offset() {
                    self.with_replication(outgoing, |replication| replication.stream_on_disk(offset));
                }
                continue;
            }
            if ticket & FOR_POLICY != 0 {
                self.confirmer.on_synced(if is_synced { ticket & !FOR_POLICY } else { 0 });
                continue;
            }
            let asked = self.replication_driver.disk_waits.remove(ticket);
            self.with_replication(outgoing, |replication| match asked {
                Some(DiskWait { own, replicas, timeout, answered }) => {
                    let own = OwnDisk { wanted: own, has_it: is_synced };
                    replication.wait_for_disks(*ticket, replicas, Some(own), timeout, answered);
                }
                None if is_synced => replication.is_on_disk(*ticket),
                None => {}
            });
        }
    }

    /// Fails the waits for the local disk when the AOF is turned off.
    pub(crate) fn fail_aof_waits(&mut self, outgoing: &mut Outgoing) {
        let asked = std::mem::take(&mut self.replication_driver.disk_waits).into_iter().filter(|(_, wait)| wait.own);
        let waiting = self.replication.waits_for_own_disk();
        for client in asked.map(|(client, _)| client).chain(waiting) {
            self.end_wait(ClientId(client), Some(Error::new(NO_LOG)), outgoing);
        }
    }

    pub(crate) fn reply_to_wait(&mut self, ticket: u64, reply: &str, outgoing: &mut Outgoing) {
        if let Some(requester) = self.replication_driver.waiting.remove(&ticket) {
            requester.reply(reply, outgoing);
        }
    }

    pub(crate) fn wait_for_replicas(&mut self, client: ClientId, wait: DiskWait, outgoing: &mut Outgoing) {
        let DiskWait { replicas, timeout, answered, .. } = wait;
        if self.replication_driver.waiting.contains_key(&client.0) {
            self.with_replication(outgoing, |replication| replication.wait(client.0, replicas, timeout, answered));
        }
    }

    /// Unblocks a waiting client with `error`, or with the current count.
    pub(crate) fn end_wait(&mut self, client: ClientId, error: Option<Error>, outgoing: &mut Outgoing) {
        if let Some(wait) = self.replication_driver.disk_waits.get_mut(&client.0) {
            (wait.own, wait.replicas) = (false, 0);
        }
        let Some(error) = error else {
            return self.with_replication(outgoing, |replication| replication.end_wait(client.0));
        };
        if let Some(requester) = self.replication_driver.waiting.remove(&client.0) {
            self.replication.wait_no_more(client.0);
            requester.fail(error, outgoing);
        }
    }

    /// Forgets a waiting client that has disconnected.
    pub(crate) fn cancel_wait(&mut self, client: ClientId) {
        self.replication_driver.disk_waits.remove(&client.0);
        self.replication_driver.waiting.remove(&client.0);
        self.replication.wait_no_more(client.0);
    }

    /// Queues a data core's request to confirm replies under `policy`.
    pub(crate) fn confirm(&mut self, core: ThreadId, ticket: u64, policy: AckPolicy, outgoing: &mut Outgoing) {
        let now = now();
        if self.cluster.as_mut().is_some_and(|driver| driver.cluster.want_lease(now)) {
            self.with_cluster(outgoing, |cluster| cluster.renew_lease_now(now));
        }
        let (batches, timeout) = (self.replication.received_batches(), self.config.number("ack-timeout"));
        self.confirmer.push(core, ticket, policy, batches, timeout, now.mono_ms);
    }

    /// Answers the confirmation requests that are satisfied or have timed out.
    pub(crate) fn answer_confirmations(&mut self, outgoing: &mut Outgoing) {
        self.request_acks(outgoing);
        if self.confirmer.awaits_acks() {
            let now = now();
            let lease = self.cluster.as_mut().map_or(Tenure::Unleased, |driver| driver.cluster.tenure(now));
            let lease = if self.replication.is_replica() { Tenure::Lost } else { lease };
            let acks = |offset| self.replication.count_acks(offset, lease != Tenure::Unleased);
            self.confirmer.answer(lease, acks, now.mono_ms, outgoing);
        }
    }

    /// Requests acknowledgements and an fsync for the confirmation requests whose batches are now sequenced.
    pub(crate) fn request_acks(&mut self, outgoing: &mut Outgoing) {
        let mut needs_sync = false;
        while let Some(policy) = self.confirmer.next_sequenced(self.aof.recorded()) {
            let mut offset = 0;
            if policy.needs_replicas() {
                self.with_replication(outgoing, |replication| offset = replication.offset_to_confirm());
            }
            self.confirmer.await_acks(offset);
            needs_sync |= policy.disk;
        }
        if needs_sync {
            self.aof.request_sync(self.confirmer.next_sync_ticket());
        }
    }
}
