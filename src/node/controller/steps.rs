//! Steps that the controller takes with all data cores: it asks each, and goes on when the last has answered.

use super::pause;
use super::slot_migration::{ExportStep, ImportStep};
use super::{Controller, now};
use crate::base::ids::{ClientId, QueryId};
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::data::plane::message::query::{Answer, BusCommand, Query};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::http::Figures;
use crate::replication::LinkId;
use crate::replication::primary::DiskWait;
use std::sync::mpsc::Sender;

/// Something that goes on when all data cores have answered.
pub(crate) struct Pending {
    missing: usize,
    sum: u64,
    then: Then,
}

pub(crate) enum Then {
    /// Give this reply to the core that asked.
    Reply(ThreadId, QueryId, Vec<u8>),
    /// The same for a CLUSTER command, whose core may not have heard yet what it has changed.
    ReplyAfterChanges(ThreadId, QueryId, Vec<u8>),
    /// The data cores go by a new limit for clients: the largest are closed until the rest are within it; then the core
    /// that asked is told that all is done. So many were closed when last asked; the sum is how many are now.
    Evicted(ThreadId, QueryId, Option<u64>),
    /// Everybody has slept: the core that asked for it may go on.
    Slept(ThreadId, QueryId),
    /// What it did at once has come here.
    Awake,
    /// Execute this CLUSTER command; the sum is the number of keys it depends on.
    Cluster(ThreadId, QueryId, Box<BusCommand>),
    /// A step of this round on the way to data that stands still.
    Pause(u64, pause::Step),
    /// That core may write again, which was stopped: what follows from the stop has been told.
    StopNoticed(ThreadId, u64),
    /// The data cores go by the node's state that they were told.
    Stood,
    /// What was to be deleted is, so that a snapshot can take its place.
    Emptied,
    /// That client waits for so many replicas, so many ms; when it got its last answer.
    Wait(ClientId, usize, u64, u64),
    /// That client waits for disks.
    WaitForDisks(ClientId, DiskWait),
    /// The log has what the primary sent up to this offset.
    SyncLog(u64),
    /// Save if a save point was reached; the sum is how much has changed.
    SavePoint,
    /// The snapshot with this number is to be made; the sum is how much has changed.
    Save(u64),
    /// The sum is how many keys there are.
    Counted,
    /// The snapshot with this number has begun; the sum is how many keys there are.
    Keys(u64),
    /// The data cores have told which slots hold keys.
    Populated,
    /// The data is there; the sum is how many keys it has.
    KeysAreThere,
    /// The data was loaded; the sum is how much has changed.
    Loaded,
    /// That has been done for the import with this number; the sum is how many cores may have lost keys that were hidden.
    Import(u64, ImportStep),
    /// That has been done for the export with this number.
    Export(u64, ExportStep),
    /// Slots that were coming over this connection are this node's.
    Arrived(Option<LinkId>),
    /// Keys of some slots that this node has lost are deleted.
    LostSlotsDropped,
    /// The data cores have told which slots hold keys; this node has become a primary.
    Strays,
    /// The append-only log has all that it is to have.
    CloseLog,
    /// The data cores have sent what they have logged: this goes on when that has left the sequencer.
    Logged(Box<Then>),
    /// The data cores' figures are for the HTTP endpoint.
    Scraped(Sender<Figures>, Figures),
    /// Nothing.
    Nothing,
}

impl Controller {
    /// Asks all data cores.
    pub(super) fn ask_all(&mut self, query: &Query, then: Then, outgoing: &mut Outgoing) {
        self.ask_all_but(None, query, then, outgoing);
    }

    /// Asks all data cores but one.
    pub(super) fn ask_all_but(&mut self, spared: Option<ThreadId>, query: &Query, then: Then, outgoing: &mut Outgoing) {
        let cores = (0..self.cores as u16).map(ThreadId).filter(|core| Some(*core) != spared);
        let missing = cores.clone().count();
        if missing == 0 {
            return self.go_on(then, 0, outgoing);
        }
        self.last.0 += 1;
        self.pending.insert(self.last, Pending { missing, sum: 0, then });
        outgoing.messages.extend(cores.map(|core| (core, Message::Ask(self.last, query.clone()))));
    }

    /// Has all data cores do something, and wakes the bus core for no answer.
    pub(super) fn tell_all(&self, query: &Query, outgoing: &mut Outgoing) {
        let cores = (0..self.cores as u16).map(ThreadId);
        outgoing.messages.extend(cores.map(|core| (core, Message::Ask(QueryId::UNANSWERED, query.clone()))));
    }

    /// All data cores have answered.
    pub(super) fn go_on(&mut self, then: Then, sum: u64, outgoing: &mut Outgoing) {
        match then {
            Then::Reply(to, number, bytes) => outgoing.push((to, Message::Answer(number, Answer::Reply(Ok(bytes))))),
            Then::ReplyAfterChanges(to, number, bytes) => {
                outgoing.push((to, Message::Answer(number, Answer::ReplyAfterChanges(bytes))));
            }
            Then::Evicted(to, number, Some(before)) if sum == before => {
                self.go_on(Then::Reply(to, number, b"+OK\r\n".to_vec()), 0, outgoing);
            }
            // A core closes what is the largest of the node: when it has, another's may be.
            Then::Evicted(to, number, _) => {
                self.ask_all(&Query::EvictClients, Then::Evicted(to, number, Some(sum)), outgoing);
            }
            Then::Slept(to, number) => {
                outgoing.push((to, Message::Answer(number, Answer::Done)));
                self.ask_all(&Query::Barrier, Then::Awake, outgoing);
            }
            Then::Awake => outgoing.streams.push(StreamCommand::HoldAll(false)),
            Then::Cluster(from, number, command) => self.cluster_command(from, number, &command, sum, outgoing),
            Then::StopNoticed(to, number) => outgoing.push((to, Message::Tell(Notice::WasStopped(number)))),
            Then::Pause(round, step) => self.advance_pause(round, step, outgoing),
            Then::Emptied => self.emptied(outgoing),
            Then::Stood => {
                self.with_replication(outgoing, |replication| replication.stood());
                self.advance_exports(outgoing);
            }
            Then::Wait(client, wanted, timeout, answered) => {
                self.wait_for_replicas(client, wanted, timeout, answered, outgoing);
            }
            Then::WaitForDisks(client, wait) => self.ask_own_disk(client, wait, outgoing),
            Then::SyncLog(offset) => self.sync_stream(offset),
            Then::SavePoint => self.check_save_points(sum, outgoing),
            Then::Save(number) => self.cut_for_file(number, sum, outgoing),
            Then::Counted => self.with_replication(outgoing, |replication| replication.counted(sum)),
            Then::Keys(number) => self.keys_counted(number, sum),
            Then::Populated => self.slots_told(outgoing),
            Then::KeysAreThere => self.keys_are_there(sum, outgoing),
            Then::Loaded => self.nothing_has_changed(sum),
            Then::Import(number, step) => self.import_step(number, step, sum, outgoing),
            Then::Export(number, step) => self.export_step(number, step, outgoing),
            Then::Arrived(link) => {
                outgoing.streams.extend(link.map(StreamCommand::Close));
                self.slots_arrived();
            }
            Then::LostSlotsDropped => self.lost_slots_dropped(outgoing),
            Then::Strays => {
                let slots = self.loading.take_populated();
                self.with_cluster(outgoing, |cluster| cluster.find_strays(slots, now()));
            }
            Then::CloseLog => self.close_log(outgoing),
            Then::Logged(then) => {
                self.behind_log.push_back((self.replication_driver.replication.sequencer().taken(), *then));
                self.go_on_after_log(outgoing);
            }
            Then::Scraped(to, figures) => _ = to.send(figures),
            Then::Nothing => {}
        }
    }

    /// Takes a data core's answer.
    pub(super) fn core_answered(&mut self, from: ThreadId, number: QueryId, answer: Answer, outgoing: &mut Outgoing) {
        let Some(pending) = self.pending.get_mut(&number) else { return };
        pending.missing -= 1;
        match (answer, &mut pending.then) {
            (answer, Then::Scraped(_, figures)) => _ = figures.answers.insert(from, answer),
            (Answer::Count(count) | Answer::Scan(count, _), _) => pending.sum += count,
            (Answer::Counts(slots), _) => self.loading.populated.extend(slots),
            _ => {}
        }
        if pending.missing > 0 {
            return;
        }
        let Some(Pending { sum, then, .. }) = self.pending.remove(&number) else { return };
        self.go_on(then, sum, outgoing);
    }

    /// Goes on when all that the data cores have logged by now is in the stream and with the append-only log. Not for a
    /// transaction: the log may be waiting for its stores.
    pub(super) fn after_log(&mut self, then: Then, outgoing: &mut Outgoing) {
        self.ask_all(&Query::Barrier, Then::Logged(Box::new(then)), outgoing);
    }

    /// Goes on with what has waited for the sequencer.
    pub(super) fn go_on_after_log(&mut self, outgoing: &mut Outgoing) {
        let released = self.replication_driver.replication.sequencer().released();
        while let Some((_, then)) = self.behind_log.pop_front_if(|(batches, _)| *batches <= released) {
            self.go_on(then, 0, outgoing);
        }
    }
}
