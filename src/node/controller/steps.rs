//! Steps that the controller takes with all data cores: it asks each, and goes on when the last has answered.

use super::slot_migration::{ExportStep, ImportStep};
use super::{Controller, now};
use crate::base::ids::{ClientId, QueryId};
use crate::cores::bus::driver::Outgoing;
use crate::cores::bus::replica_links::StreamCommand;
use crate::data::plane::message::query::{Answer, BusCommand, Query};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::node::controller::fan_out::{Answers, BarrierStatus};
use crate::node::controller::requester::Requester;
use crate::node::http::Figures;
use crate::replication::LinkId;
use crate::replication::primary::DiskWait;
use crate::slot::Slot;
use std::sync::mpsc::Sender;

/// A continuation. "The sum" is the total of the counts in the cores' answers.
#[derive(Default)]
pub(crate) enum Then {
    /// Give this reply to the core that asked.
    Reply(Requester, Vec<u8>),
    /// The same for a CLUSTER command, whose core may not have heard yet what it has changed.
    ReplyAfterChanges(Requester, Vec<u8>),
    /// The data cores go by a new limit for clients: the largest are closed until the rest are within it; then the core
    /// that asked is told that all is done. So many were closed when last asked; the sum is how many are now.
    Evicted(Requester, Option<u64>),
    /// Everybody has slept: the core that asked for it may go on.
    Slept(Requester),
    /// What it did at once has come here.
    Awake,
    /// Execute this CLUSTER command; the sum is the number of keys it depends on.
    Cluster(Requester, Box<BusCommand>),
    /// Writes are paused and drained.
    WritesDrained,
    /// Answer CLIENT PAUSE: the primary's stream is drained.
    StreamDrained(Requester),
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

    /// The data cores' figures are for the HTTP endpoint.
    Scraped(Sender<Figures>, Figures),
    #[default]
    Nothing,
}

impl Controller {
    /// All data cores have answered.
    pub(super) fn go_on(&mut self, then: Then, answers: Answers, outgoing: &mut Outgoing) {
        let sum = sum(&answers);
        match then {
            Then::Reply(requester, bytes) => requester.reply(bytes, outgoing),
            Then::ReplyAfterChanges(requester, bytes) => requester.answer(Answer::ReplyAfterChanges(bytes), outgoing),
            Then::Evicted(requester, Some(before)) if sum == before => requester.ok(outgoing),
            // A core closes what is the largest of the node: when it has, another's may be.
            Then::Evicted(requester, _) => {
                self.cores.ask_all(&Query::EvictClients, Then::Evicted(requester, Some(sum)), outgoing);
            }
            Then::Slept(requester) => {
                requester.answer(Answer::Done, outgoing);
                self.cores.ask_all(&Query::Barrier, Then::Awake, outgoing);
            }
            Then::Awake => outgoing.streams.push(StreamCommand::HoldAll(false)),
            Then::Cluster(requester, command) => self.cluster_command(requester, &command, sum, outgoing),
            Then::StopNoticed(core, number) => outgoing.push((core, Message::Tell(Notice::WasStopped(number)))),
            Then::WritesDrained => {
                self.pause.mark_drained();
                self.writes_stand_still(outgoing);
                self.advance_shutdown(outgoing);
            }
            Then::StreamDrained(requester) => requester.answer(Answer::Done, outgoing),
            Then::Emptied => self.emptied(outgoing),
            Then::Stood => {
                self.with_replication(outgoing, |replication| replication.stood());
                self.advance_exports(outgoing);
            }
            Then::Wait(client, wanted, timeout, answered) => {
                self.wait_for_replicas(client, wanted, timeout, answered, outgoing);
            }
            Then::WaitForDisks(client, wait) => self.ask_own_disk(client, wait, outgoing),
            Then::SyncLog(offset) => self.aof.sync_stream(offset),
            Then::SavePoint => self.check_save_points(sum, outgoing),
            Then::Save(number) => self.cut_for_file(number, sum, outgoing),
            Then::Counted => self.with_replication(outgoing, |replication| replication.counted(sum)),
            Then::Keys(number) => self.rdb.keys_counted(number, sum),
            Then::Populated => self.slots_told(slots(&answers), outgoing),
            Then::KeysAreThere => self.keys_are_there(sum, outgoing),
            Then::Loaded => self.nothing_has_changed(sum),
            Then::Import(number, step) => self.import_step(number, step, sum, outgoing),
            Then::Export(number, step) => self.export_step(number, step, outgoing),
            Then::Arrived(link) => {
                outgoing.streams.extend(link.map(StreamCommand::Close));
                self.slots_arrived();
            }
            Then::LostSlotsDropped => self.lost_slots_dropped(outgoing),
            Then::Strays => self.with_cluster(outgoing, |cluster| cluster.find_strays(slots(&answers), now())),
            Then::CloseLog => {
                self.with_replication(outgoing, |replication| replication.drain_log());
                self.aof.close_log();
            }
            Then::Scraped(to, mut figures) => {
                figures.answers.extend(answers);
                _ = to.send(figures);
            }
            Then::Nothing => {}
        }
    }

    pub(super) fn core_answered(&mut self, core: ThreadId, id: QueryId, answer: Answer, outgoing: &mut Outgoing) {
        match self.cores.record(id, (core, answer), self.replication.sequencer().taken(), outgoing) {
            BarrierStatus::Waiting => {}
            BarrierStatus::Flushed => self.go_on_after_log(outgoing),
            BarrierStatus::Complete(then, answers) => self.go_on(then, answers, outgoing),
        }
    }

    /// Goes on with what has waited for the sequencer.
    pub(super) fn go_on_after_log(&mut self, outgoing: &mut Outgoing) {
        let released = self.replication.sequencer().released();
        while let Some(then) = self.cores.pop_sequenced(released) {
            self.go_on(then, Answers::new(), outgoing);
        }
    }

    /// Applies CLIENT PAUSE to the primary's stream, as Redis does. The stream is held here, not on the data cores, because
    /// snapshots, role changes and shutdown wait for whatever those have received.
    pub(super) fn pause_stream(&mut self, until: Option<u64>, outgoing: &mut Outgoing) {
        self.stream_paused_until = until;
        self.with_replication(outgoing, |replication| replication.set_clients_paused(until.is_some()));
    }

    /// Expires CLIENT PAUSE, and runs the continuations that no longer need to wait for the stream.
    pub(super) fn advance_client_pause(&mut self, outgoing: &mut Outgoing) {
        if self.stream_paused_until.is_some_and(|until| until <= now().unix_ms) {
            self.pause_stream(None, outgoing);
        }
        if self.stream_paused_until.is_none() || !self.replication.is_executing() {
            while let Some(then) = self.cores.pop_stream_waiter() {
                self.go_on(then, Answers::new(), outgoing);
            }
        }
    }
}

fn sum(answers: &Answers) -> u64 {
    let counts = answers.iter().map(|(_, answer)| match answer {
        Answer::Count(count) | Answer::Scan(count, _) => *count,
        _ => 0,
    });
    counts.sum()
}

fn slots(answers: &Answers) -> Vec<Slot> {
    let numbers = answers.iter().flat_map(|(_, answer)| if let Answer::Counts(all) = answer { &all[..] } else { &[] });
    numbers.filter_map(|slot| Slot::new(u16::try_from(*slot).ok()?)).collect()
}
