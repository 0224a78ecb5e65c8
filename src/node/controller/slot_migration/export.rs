//! The source of a slot migration. Exports run one at a time, because a core runs one snapshot at a time.
//!
//! Changes after the cut are taken from the sequenced log and buffered until the snapshot is sent. An export fails if that
//! buffer exceeds `client-output-buffer-limit replica`.

mod changes;
pub(super) mod state;

use crate::contract::log::{Audience, LogBatch, LogPart};
use crate::contract::replica_info::snapshot_kind;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::Notice;
use crate::data::plane::message::query::{Query, StoreQuery};
use crate::node::controller::{Controller, FOR_SLOTS, Then, now};
use crate::replication::LinkId;
use state::{Export, Stage, TargetEvent};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportStep {
    /// The cores have estimated the slots' memory. Their answers precede their first chunks.
    Measured,
    /// The offer is in nodes.conf. If the write failed, the grant is refused later.
    Offered,
    /// Writes to the slots are paused, and earlier ones are sequenced.
    Drained,
}

impl Controller {
    fn export(&mut self) -> Option<&mut Export> {
        self.slot_migrations.exports.front_mut()
    }

    /// Runs `step` on the current export, and fails the export on an error. Returns whether `step` succeeded.
    pub(crate) fn try_export(
        &mut self,
        outgoing: &mut Outgoing,
        step: impl FnOnce(&mut Export, &mut Outgoing) -> Result<(), String>,
    ) -> bool {
        let result = self.export().map(|export| step(export, outgoing));
        result.is_some_and(|result| result.map_err(|reason| self.end_export("failed", &reason, outgoing)).is_ok())
    }

    pub(crate) fn record_for_export(&mut self, batch: &LogBatch, outgoing: &mut Outgoing) {
        // The cut of a failed export can still arrive, and its snapshot has to be ended.
        let is_recording = self.slot_migrations.exports.front().is_some_and(|export| export.number() != 0);
        let (mut start, cores, registry) = (0, self.cores.count(), self.registry);
        for entry in &batch.parts {
            match *entry {
                LogPart::Commands { db, to, end } => {
                    let commands = &batch.bytes[std::mem::replace(&mut start, end)..end];
                    if is_recording && to != Audience::Disk {
                        self.try_export(outgoing, |export, _| export.record(registry, db, commands));
                    }
                }
                LogPart::Cut(number) if number & FOR_SLOTS != 0 => {
                    match self.export().filter(|export| export.number() == number) {
                        Some(export) => {
                            export.on_cut(cores);
                            self.feed_export(outgoing);
                        }
                        None => self.cores.notify(|| Notice::EndSnapshot(number), outgoing),
                    }
                }
                LogPart::Cut(_) | LogPart::At(_) | LogPart::Begin(..) | LogPart::End(_) => {}
            }
        }
        if !is_recording {
            return;
        }
        let limit = self.config.settings().output_limit_replica.hard as usize;
        if self.export().is_some_and(|export| export.exceeds(limit)) {
            return self.end_export("failed", "the slots change faster than they can be sent", outgoing);
        }
        self.feed_export(outgoing);
    }

    pub(crate) fn advance_exports(&mut self, outgoing: &mut Outgoing) {
        match self.slot_migrations.exports.front().map(|export| export.stage()) {
            Some(Stage::Queued) => self.connect_export(outgoing),
            Some(Stage::WaitingToSnapshot) => self.begin_export_snapshot(outgoing),
            Some(Stage::WaitingToPause) => self.pause_for_export(outgoing),
            _ => {}
        }
    }

    fn connect_export(&mut self, outgoing: &mut Outgoing) {
        let (Some(driver), Some(export)) = (&self.cluster, self.slot_migrations.exports.front_mut()) else { return };
        let (host, port) = match driver.cluster.target_of(&export.job.slots, export.job.target) {
            Ok(address) => address,
            Err(reason) => return self.end_export("failed", &reason, outgoing),
        };
        let link = self.replication.new_link();
        export.connect(link);
        self.connect_stream(link, host, port, outgoing);
    }

    pub(crate) fn export_received(&mut self, link: LinkId, bytes: &[u8], outgoing: &mut Outgoing) {
        self.export().into_iter().for_each(|export| export.receive(bytes));
        while let Some(export) = self.export().filter(|export| export.link() == Some(link)) {
            match export.poll(outgoing) {
                Ok(None) => return,
                Ok(Some(TargetEvent::Established)) => {
                    self.with_replication(outgoing, |replication| replication.log_for_slots(true));
                    self.advance_exports(outgoing);
                }
                Ok(Some(TargetEvent::PauseRequested)) => self.advance_exports(outgoing),
                Ok(Some(TargetEvent::FailoverRequested)) => self.grant_slots(outgoing),
                Err(reason) => self.end_export("failed", &reason, outgoing),
            }
        }
    }

    /// Starts the snapshot once no other is running and the cores are logging.
    fn begin_export_snapshot(&mut self, outgoing: &mut Outgoing) {
        if self.is_snapshotting() || !self.replication.logs_for_slots() {
            return;
        }
        let cores = self.cores.count();
        self.slot_migrations.last += 1;
        let number = self.slot_migrations.last | FOR_SLOTS | snapshot_kind::NO_FUNCTIONS;
        let Some(export) = self.export() else { return };
        export.begin_snapshot(number, cores);
        let query = Query::Store(StoreQuery::SlotBytes(export.job.slots.clone()));
        if export.has_target_limit() {
            self.cores.ask_all(&query, Then::Export(number, ExportStep::Measured), outgoing);
        }
        self.with_replication(outgoing, |replication| {
            replication.hold_snapshots(true);
            replication.cut_for_file(number);
        });
    }

    pub(crate) fn feed_export(&mut self, outgoing: &mut Outgoing) {
        if self.export().is_some_and(|export| export.transmit(outgoing)) {
            self.with_replication(outgoing, |replication| replication.hold_snapshots(false));
            self.offer_slots(outgoing);
        }
    }

    /// Persists the offer while the target catches up.
    fn offer_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(driver), Some(export)) = (&mut self.cluster, self.slot_migrations.exports.front()) else { return };
        match driver.cluster.offer(&export.job.slots, export.job.target, now()) {
            Ok(actions) => self.queue_actions(actions, Then::Export(export.number(), ExportStep::Offered), outgoing),
            Err(reason) => self.end_export("failed", &reason, outgoing),
        }
    }

    pub(crate) fn export_step(&mut self, number: u64, step: ExportStep, sum: u64, outgoing: &mut Outgoing) {
        let Some(export) = self.export().filter(|export| export.number() == number) else { return };
        match step {
            ExportStep::Measured => _ = self.try_export(outgoing, |export, _| export.check_size(sum)),
            ExportStep::Offered => {
                export.on_offered();
                self.advance_exports(outgoing);
            }
            ExportStep::Drained => export.on_drained(outgoing),
        }
    }

    fn pause_for_export(&mut self, outgoing: &mut Outgoing) {
        let is_free = !self.pause.is_active() && !self.shutdown.is_active();
        let max_lag = match self.config.number::<i64>("slot-migration-max-failover-repl-bytes") {
            0 => self.config.number("cluster-slot-migration-handoff-max-lag-bytes"),
            bytes => bytes,
        };
        let known = self.cluster.as_ref().map_or(Ok(()), |driver| driver.cluster.check_offer(now()));
        let Some(export) = self.slot_migrations.exports.front_mut() else { return };
        match known {
            Err(error) if export.is_offer_overdue() => self.end_export("failed", &error.to_string(), outgoing),
            Ok(()) if is_free => export.try_pause(max_lag, &mut self.cores, outgoing),
            _ => {}
        }
    }

    fn grant_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(driver), Some(export)) = (&mut self.cluster, self.slot_migrations.exports.front_mut()) else {
            return;
        };
        if let Err(reason) = driver.cluster.grant(export.job.target, now()) {
            return self.end_export("failed", &reason, outgoing);
        }
        export.grant(outgoing);
    }

    /// Finishes a granted export once the cluster knows who owns the slots.
    pub(crate) fn handed_over(&mut self, number: u64, moved: bool, outgoing: &mut Outgoing) {
        let is_news = self.cluster.as_mut().is_some_and(|driver| driver.cluster.handover_noted(number));
        if !is_news || self.export().is_none_or(|export| export.stage() != Stage::Granted) {
            return;
        }
        match moved {
            true => self.end_export("success", "", outgoing),
            false => self.end_export("failed", "the target has not taken the slots", outgoing),
        }
        self.advance_exports(outgoing);
    }

    /// Unpauses writes to granted slots, which the cores reject by now.
    pub(crate) fn handover_is_late(&mut self, outgoing: &mut Outgoing) {
        if self.export().is_some_and(|export| export.stage() == Stage::Granted) {
            self.cores.broadcast(&Query::PauseSlots(None), outgoing);
        }
    }

    /// Finishes the current export. A failure loses nothing: the keys are still here.
    pub(crate) fn end_export(&mut self, state: &'static str, message: &str, outgoing: &mut Outgoing) {
        let Some(mut export) = self.slot_migrations.exports.pop_front() else { return };
        if let Some(driver) = &mut self.cluster {
            driver.cluster.withdraw();
        }
        export.close(&mut self.cores, outgoing);
        self.archive_migration(export.job.clone(), state, message);
        self.with_replication(outgoing, |replication| {
            replication.log_for_slots(false);
            if export.stage() == Stage::Snapshotting {
                replication.hold_snapshots(false);
            }
        });
    }

    /// Fails the exports, up to one whose slots are already granted.
    pub(crate) fn fail_exports(&mut self, reason: &str, outgoing: &mut Outgoing) {
        while self.slot_migrations.exports.front().is_some_and(|export| export.stage() != Stage::Granted) {
            self.end_export("failed", reason, outgoing);
        }
    }
}
