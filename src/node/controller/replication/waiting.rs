//! WAIT and WAITAOF, as the controller reads them: what the replicas have is known to [`replication`](crate::replication),
//! what this node's disk has to the writer of its append-only log.

use super::confirming::FOR_POLICY;
use crate::base::ids::{ClientId, QueryId};
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Answer, BusCommand, Query};
use crate::data::plane::message::{Message, ThreadId};
use crate::node::controller::{Controller, Then};
use crate::replication::primary::{DiskWait, OwnDisk};
use crate::resp::Error;

const NO_LOG: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// The number by which a replica asks for itself; no client has it.
const OWN_STREAM: u64 = u64::MAX;

impl Controller {
    /// WAIT: what its client has written so far has come here before all data cores have answered.
    pub(in crate::node::controller) fn wait(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) {
        let integer = |place: usize| std::str::from_utf8(&command.args[place]).ok().and_then(|text| text.parse().ok());
        let (wanted, timeout): (i64, u64) = (integer(1).unwrap_or(0), integer(2).unwrap_or(0) as u64);
        let wanted = usize::try_from(wanted).unwrap_or(0);
        self.replication_driver.waiting.insert(command.client.0, (from, number));
        self.after_writes_of(command, Then::Wait(command.client, wanted, timeout, command.answered_ns), outgoing);
    }

    /// `WAITAOF own replicas timeout`
    pub(in crate::node::controller) fn wait_for_disks(
        &mut self,
        from: ThreadId,
        number: QueryId,
        command: &BusCommand,
        outgoing: &mut Outgoing,
    ) {
        let integer = |place: usize| {
            std::str::from_utf8(&command.args[place]).ok().and_then(|text| text.parse::<u64>().ok()).unwrap_or(0)
        };
        let wait = DiskWait {
            own: integer(1) > 0,
            replicas: integer(2) as usize,
            timeout: integer(3),
            answered: command.answered_ns,
        };
        if wait.own && self.aof.is_off() {
            return outgoing.push((from, Message::Answer(number, Answer::Reply(Err(Error::new(NO_LOG))))));
        }
        self.replication_driver.waiting.insert(command.client.0, (from, number));
        self.after_writes_of(command, Then::WaitForDisks(command.client, wait), outgoing);
    }

    /// Goes on when all is logged that the client of a command has written. A transaction waits for nothing.
    fn after_writes_of(&mut self, command: &BusCommand, then: Then, outgoing: &mut Outgoing) {
        match command.keys {
            Some(_) => self.ask_all(&Query::Barrier, then, outgoing),
            None => self.after_log(then, outgoing),
        }
    }

    /// All that the client wrote has been logged: the log's writer is asked first, so that its answer can be told.
    pub(in crate::node::controller) fn ask_own_disk(
        &mut self,
        client: ClientId,
        wait: DiskWait,
        outgoing: &mut Outgoing,
    ) {
        if !self.replication_driver.waiting.contains_key(&client.0) {
            return;
        }
        self.aof.waits.insert(client.0, wait);
        if self.aof.is_off() {
            self.log_synced(&[client.0], false, outgoing);
        } else {
            self.aof.ask_synced(client.0);
        }
    }

    /// The log's writer tells whether all is on the disk that came before these clients asked.
    pub(in crate::node::controller) fn log_synced(
        &mut self,
        tickets: &[u64],
        is_synced: bool,
        outgoing: &mut Outgoing,
    ) {
        for ticket in tickets {
            if *ticket == OWN_STREAM {
                if let Some(offset) = self.aof.stream_offset.take_if(|_| is_synced) {
                    self.with_replication(outgoing, |replication| replication.stream_on_disk(offset));
                }
                continue;
            }
            if ticket & FOR_POLICY != 0 {
                self.confirmer.synced = self.confirmer.synced.max(if is_synced { ticket & !FOR_POLICY } else { 0 });
                continue;
            }
            let asked = self.aof.waits.remove(ticket);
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

    /// A replica's log has what its primary sent up to this offset: its disk is to have it, too. With `appendfsync no` the
    /// writer answers when that has changed.
    pub(in crate::node::controller) fn sync_stream(&mut self, offset: u64) {
        if !self.aof.is_off() {
            self.aof.stream_offset = Some(offset);
            self.aof.ask_synced(OWN_STREAM);
        }
    }

    /// There is no log any more that clients could wait for.
    pub(in crate::node::controller) fn end_waits_for_log(&mut self, outgoing: &mut Outgoing) {
        let asked = std::mem::take(&mut self.aof.waits).into_iter().filter(|(_, wait)| wait.own);
        let waiting = self.replication_driver.replication.waits_for_own_disk();
        for client in asked.map(|(client, _)| client).chain(waiting) {
            self.end_wait(ClientId(client), Some(Error::new(NO_LOG)), outgoing);
        }
    }

    /// Answers a client that has waited.
    pub(in crate::node::controller) fn waited(&mut self, ticket: u64, reply: &str, outgoing: &mut Outgoing) {
        if let Some((to, number)) = self.replication_driver.waiting.remove(&ticket) {
            outgoing.push((to, Message::Answer(number, Answer::Reply(Ok(reply.as_bytes().to_vec())))));
        }
    }

    /// All that the client wrote has been logged.
    pub(in crate::node::controller) fn wait_for_replicas(
        &mut self,
        client: ClientId,
        wanted: usize,
        timeout: u64,
        answered: u64,
        outgoing: &mut Outgoing,
    ) {
        if self.replication_driver.waiting.contains_key(&client.0) {
            self.with_replication(outgoing, |replication| replication.wait(client.0, wanted, timeout, answered));
        }
    }

    /// Answers a client that is not to wait for replicas any more: with this error, or with how many have what it wrote.
    pub(in crate::node::controller) fn end_wait(
        &mut self,
        client: ClientId,
        error: Option<Error>,
        outgoing: &mut Outgoing,
    ) {
        if let Some(wait) = self.aof.waits.get_mut(&client.0) {
            (wait.own, wait.replicas) = (false, 0);
        }
        let Some(error) = error else {
            return self.with_replication(outgoing, |replication| replication.end_wait(client.0));
        };
        if let Some((to, number)) = self.replication_driver.waiting.remove(&client.0) {
            self.replication_driver.replication.wait_no_more(client.0);
            outgoing.push((to, Message::Answer(number, Answer::Reply(Err(error)))));
        }
    }

    /// The client is gone that waited.
    pub(in crate::node::controller) fn wait_no_more(&mut self, client: ClientId) {
        self.aof.waits.remove(&client.0);
        self.replication_driver.waiting.remove(&client.0);
        self.replication_driver.replication.wait_no_more(client.0);
    }
}
