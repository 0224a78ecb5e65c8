//! Continuations: what the controller does when a barrier (a wait for the data cores, see `fan_out`) or a list of cluster actions
//! completes.

use super::aof::state::FOR_PROMOTION;
use super::slot_migration::{ExportStep, ImportStep};
use super::{ClusterCall, Controller, Holder, Requester, monotonic_seconds, now};
use crate::controller::fan_out::{Answers, BarrierStatus};
use crate::controller::rdb::state::Purpose;
use crate::http::Metrics;
use coreslot_base::ids::QueryId;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::StreamCommand;
use coreslot_plane::message::query::{Answer, Query};
use coreslot_plane::message::{Notice, ThreadId};
use coreslot_replication::LinkId;
use coreslot_replication::primary::DiskWait;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::sync::mpsc::Sender;

/// A continuation: what to do when a wait completes. Below, "the sum" is the total of the counts in the data cores' answers. The
/// *change count* is the running total of changes to the data, which save points are based on.
#[derive(Default)]
pub(crate) enum Then {
    Reply(Requester, Vec<u8>),
    /// Reply to a CLUSTER command. The requester's core may have deferred the command's changes to the node state, and must apply
    /// them before it forwards the reply. The other cores have applied them already.
    ReplyAfterChanges(Requester, Vec<u8>),
    /// Enforce `maxmemory-clients` after CONFIG SET: ask the cores to evict clients until the sum (all clients evicted so far)
    /// stops changing, then reply OK. Holds the previous sum.
    Evicted(Requester, Option<u64>),
    /// Answer DEBUG SLEEP, which all data cores have finished.
    Slept(Requester),
    /// Resume the replication streams after DEBUG SLEEP. The messages that the data cores sent on waking have arrived by now, so
    /// stream input cannot overtake them.
    Awake,
    /// Execute this CLUSTER command; the sum is the key count that the command needs (of the node, or of one slot).
    Cluster(ClusterCall),
    /// Record that writes are paused and none is in flight, and continue a reload or shutdown that was waiting for this.
    WritesDrained,
    /// Answer CLIENT PAUSE, because no commands from the primary are in flight any more.
    StreamDrained(Requester),
    /// Acknowledge a data core's report that its thread did not run for a while (for example, after SIGSTOP). The core delays
    /// writes until it gets this acknowledgement.
    AckSuspension(ThreadId, u64),
    /// Notify replication that the data cores have applied the new node state.
    StateApplied,
    /// The data cores have flushed their stores, so the data loaded by a full sync can now be installed.
    Emptied,
    Wait(u64, DiskWait),
    WaitForDisks(u64, DiskWait),
    /// Fsync the AOF, whose writer has received the primary's stream up to this offset.
    SyncLog(u64),
    /// Fsync the AOF, whose writer has received the whole stream of the former primary.
    SyncPromotion,
    /// Release the replies that were withheld for failed AOF appends, up to the append with this number. The data cores are
    /// rejecting further writes by this time.
    Unwritten(u64),
    /// Check the save points; the sum is the change count.
    SavePoint,
    /// Start the snapshot with this number; the sum is the change count.
    Save(u64),
    /// Report the key count to replication.
    Counted,
    /// Record the key count of the save with this number, for INFO.
    Keys(u64),
    /// Record the key count of the snapshot with this number, for the progress messages in the server log.
    SnapshotKeys(u64),
    /// At startup, compare the slots that hold loaded keys with the slots that nodes.conf assigns to this node.
    Populated,
    /// Log the key count at startup.
    StartupKeys,
    /// A load has finished; the sum is the change count.
    Loaded,
    Import(u64, ImportStep),
    Export(u64, ExportStep),
    /// Complete a slot import and close its connection, because this node has claimed the slots.
    Arrived(Option<LinkId>),
    LostSlotsDropped,
    /// Record which of these lost slots have keys that need a rollback.
    LostSlotsChecked(SlotSet),
    /// Look for keys in unowned slots after a promotion.
    FindUnownedKeys,
    CloseAof,
    Scraped(Sender<Metrics>, Metrics),
    #[default]
    Nothing,
}

impl Controller {
    pub(super) fn resume(&mut self, then: Then, answers: Answers, outgoing: &mut Outgoing) {
        let sum = sum(&answers);
        match then {
            Then::Reply(requester, bytes) => requester.reply(bytes, outgoing),
            Then::ReplyAfterChanges(requester, bytes) => requester.answer(Answer::ReplyAfterChanges(bytes), outgoing),
            Then::Evicted(requester, Some(before)) if sum == before => requester.ok(outgoing),
            // Ask again: a core evicts only while it has the node's largest client, and the next largest may be on another core.
            Then::Evicted(requester, _) => {
                self.cores.ask_all(&Query::EvictClients, Then::Evicted(requester, Some(sum)), outgoing);
            }
            Then::Slept(requester) => {
                requester.answer(Answer::Done, outgoing);
                self.cores.ask_all(&Query::Barrier, Then::Awake, outgoing);
            }
            Then::Awake => outgoing.streams.push(StreamCommand::HoldAll(false)),
            Then::Cluster(call) => self.cluster_command(ClusterCall { keys: sum, ..call }, outgoing),
            Then::AckSuspension(core, number) => outgoing.notify(core, Notice::WasStopped(number)),
            Then::WritesDrained => {
                self.pause.mark_drained();
                self.continue_reload(outgoing);
                self.advance_shutdown(outgoing);
            }
            Then::StreamDrained(requester) => requester.answer(Answer::Done, outgoing),
            Then::Emptied => self.install_full_sync(outgoing),
            Then::StateApplied => self.on_state_applied(outgoing),
            Then::Wait(ticket, _) | Then::WaitForDisks(ticket, _) if !self.waits.contains(ticket) => {}
            Then::Wait(ticket, DiskWait { replicas, timeout, answered, .. }) => {
                self.with_replication(outgoing, |replication| replication.wait(ticket, replicas, timeout, answered))
            }
            Then::WaitForDisks(ticket, wait) => self.await_local_sync(ticket, wait, outgoing),
            Then::SyncLog(offset) => self.sync_log(offset),
            Then::SyncPromotion => self.aof.request_sync(FOR_PROMOTION),
            Then::Unwritten(number) => self.replication.log().disk().mark_written(number),
            Then::SavePoint => {
                if !self.is_snapshotting() && self.rdb.reached_save_point(&self.config, sum, monotonic_seconds()) {
                    self.begin_save(Purpose::Background, outgoing);
                }
            }
            Then::Save(number) => {
                if self.rdb.set_change_count(number, sum) {
                    self.with_replication(outgoing, |replication| replication.cut_for_file(number));
                }
            }
            Then::Counted => self.with_replication(outgoing, |replication| replication.counted(sum)),
            Then::SnapshotKeys(number) => self.snapshot.set_key_count(number, sum),
            Then::Keys(number) => self.rdb.set_key_count(number, sum),
            Then::Populated => self.on_populated_slots(slots(&answers), outgoing),
            Then::StartupKeys => {
                if self.loading.had_data() {
                    log::info!("Dataset loaded: {sum} keys");
                }
                self.cores.count_changes(Then::Loaded, outgoing);
            }
            Then::Loaded => self.on_loaded(sum),
            Then::Import(number, step) => self.import_step(number, step, sum, outgoing),
            Then::Export(number, step) => {
                self.take_exported(outgoing);
                self.with_export(outgoing, |export, _, outgoing| export.resume(number, step, sum, outgoing))
            }
            Then::Arrived(link) => {
                outgoing.streams.extend(link.map(StreamCommand::Close));
                self.migrations.complete_import(&self.config, &self.aof);
            }
            Then::LostSlotsDropped => {
                self.install_full_sync(outgoing);
                self.migrations.imports.lost.batch_done(self.is_cluster_replica(), &mut self.cores, outgoing);
                self.advance_imports(outgoing);
            }
            Then::LostSlotsChecked(checked) => {
                self.migrations.imports.lost.protected.set_populated(&checked, &SlotSet::from_iter(slots(&answers)))
            }
            Then::FindUnownedKeys => self.delete_unowned_keys(slots(&answers), outgoing),
            Then::CloseAof => self.close_aof(outgoing),
            Then::Scraped(to, mut metrics) => {
                metrics.answers.extend(answers);
                _ = to.send(metrics);
            }
            Then::Nothing => {}
        }
    }

    fn sync_log(&mut self, offset: u64) {
        // After a restart, the AOF's position must cover the writes that this fsync confirms.
        self.replication.log().record_lineage();
        self.aof.sync_stream(offset)
    }

    fn on_state_applied(&mut self, outgoing: &mut Outgoing) {
        self.with_replication(outgoing, |replication| replication.stood());
        self.advance_exports(outgoing);
        self.run_cluster_actions(outgoing);
    }

    pub(super) fn on_answer(&mut self, core: ThreadId, id: QueryId, answer: Answer, outgoing: &mut Outgoing) {
        let position = self.replication.log().position();
        match self.cores.record(id, (core, answer), position, outgoing) {
            BarrierStatus::Waiting => {}
            BarrierStatus::Flushed => self.poll_sequencer(outgoing),
            BarrierStatus::Complete(then, answers) => self.resume(then, answers, outgoing),
        }
    }

    pub(super) fn poll_sequencer(&mut self, outgoing: &mut Outgoing) {
        let released = self.replication.log().sequenced();
        while let Some(then) = self.cores.pop_sequenced(released) {
            self.resume(then, Answers::new(), outgoing);
        }
    }

    /// Applies CLIENT PAUSE to the primary's stream, as Redis does. The stream is paused on the bus core rather than on the data
    /// cores, because snapshots, role changes and shutdown wait for the data cores to apply everything sent to them. A pause on
    /// the data cores would block those operations too.
    pub(super) fn pause_stream(&mut self, until: Option<u64>, outgoing: &mut Outgoing) {
        self.stream_paused_until = until;
        self.throttle_streams(outgoing);
    }

    /// Pauses or resumes the primary's stream and slot imports, according to CLIENT PAUSE and backpressure.
    pub(super) fn throttle_streams(&mut self, outgoing: &mut Outgoing) {
        let is_full = self.applies_backpressure();
        let is_paused = is_full || self.stream_paused_until.is_some() || self.pause.is_held_by(Holder::Shutdown);
        self.migrations.imports.set_throttled(is_full);
        self.advance_imports(outgoing);
        self.with_replication(outgoing, |replication| replication.set_clients_paused(is_paused));
    }

    /// Expires CLIENT PAUSE, and runs the continuations that no longer need to wait for the stream.
    pub(super) fn advance_client_pause(&mut self, outgoing: &mut Outgoing) {
        if self.stream_paused_until.is_some_and(|until| until <= now().mono_ms) {
            self.pause_stream(None, outgoing);
        }
        if self.stream_paused_until.is_none() || !self.replication.is_executing() {
            while let Some(then) = self.cores.pop_stream_waiter() {
                self.resume(then, Answers::new(), outgoing);
            }
        }
    }
}

fn sum(answers: &Answers) -> u64 {
    let counts = answers.iter().map(|(_, answer)| if let Answer::Count(count) = answer { *count } else { 0 });
    counts.sum()
}

fn slots(answers: &Answers) -> Vec<Slot> {
    let numbers = answers.iter().flat_map(|(_, answer)| if let Answer::Counts(all) = answer { &all[..] } else { &[] });
    numbers.filter_map(|slot| Slot::new(u16::try_from(*slot).ok()?)).collect()
}
