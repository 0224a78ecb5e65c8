//! The source's side of a move. One at a time: the cores have one snapshot each.
//!
//! The slots' changes since the snapshot are found in the merged log of all cores, and wait here until the snapshot has left.
//! What waits is bounded by `client-output-buffer-limit replica`; a move that comes to that fails.

mod changes;
pub(super) mod state;

use super::FOR_SLOTS;
use crate::contract::log::{Audience, LogBatch, LogPart};
use crate::contract::replica_info::snapshot_kind;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::Notice;
use crate::data::plane::message::query::Query;
use crate::node::controller::slot_migration::SlotMigrations;
use crate::node::controller::{Controller, Then, now};
use crate::node::slot_commands::SlotRewriter;
use crate::replication::LinkId;
use crate::slot::set::SlotSet;
use state::{Export, Stage, TargetEvent};

/// Something that has been done for an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExportStep {
    /// The disk has which slots the target may take. If it could not be written, the grant is refused.
    Offered,

    /// They are in the log, too.
    Drained,
}

impl SlotMigrations {
    /// Returns whether a snapshot of slots is wanted or under way.
    pub(crate) fn is_exporting_snapshot(&self) -> bool {
        self.exports.front().is_some_and(|export| export.stage() == Stage::Snapshotting)
    }

    /// Returns the slots that the snapshot with this number is of.
    pub(crate) fn slots_of_snapshot(&self, number: u64) -> Option<std::sync::Arc<SlotSet>> {
        let export = self.exports.front()?;
        (export.number() == number).then(|| export.job.slots.clone())
    }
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

    /// Something is next in the one order of all cores.
    pub(crate) fn record_for_export(&mut self, batch: &LogBatch, outgoing: &mut Outgoing) {
        if self.slot_migrations.exports.front().is_none_or(|export| export.number() == 0) {
            return;
        }
        let (mut start, cores, registry) = (0, self.cores.count(), self.registry);
        for part in &batch.parts {
            match *part {
                LogPart::Commands { db, to, end } => {
                    let commands = &batch.bytes[std::mem::replace(&mut start, end)..end];
                    if to != Audience::Disk
                        && !self.try_export(outgoing, |export, _| export.record(registry, db, commands))
                    {
                        return;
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
        let limit = self.config.settings().output_limit_replica.hard as usize;
        if self.export().is_some_and(|export| export.exceeds(limit)) {
            return self.end_export("failed", "the slots change faster than they can be sent", outgoing);
        }
        self.feed_export(outgoing);
    }

    /// Does what has become possible.
    pub(crate) fn advance_exports(&mut self, outgoing: &mut Outgoing) {
        match self.slot_migrations.exports.front().map(|export| export.stage()) {
            Some(Stage::Queued) => self.connect_export(outgoing),
            Some(Stage::WaitingToSnapshot) => self.begin_export_snapshot(outgoing),
            Some(Stage::WaitingToPause) => self.pause_for_export(outgoing),
            _ => {}
        }
    }

    fn connect_export(&mut self, outgoing: &mut Outgoing) {
        let (Some(part), Some(export)) = (&self.part, self.slot_migrations.exports.front_mut()) else { return };
        let (host, port) = match part.cluster.target_of(&export.job.slots, export.job.target) {
            Ok(address) => address,
            Err(reason) => return self.end_export("failed", &reason, outgoing),
        };
        let link = self.replication.new_link();
        export.connect(link);
        self.connect_for_slots(link, host, port, outgoing);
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

    /// Begins the snapshot if no other is being made and the cores log.
    fn begin_export_snapshot(&mut self, outgoing: &mut Outgoing) {
        if self.snapshot_is_made() || !self.replication.logs_for_slots() {
            return;
        }
        let (cores, hasher, waker) = (self.cores.count(), self.hasher, self.waker.try_clone());
        let rewriter = match waker.and_then(|waker| SlotRewriter::start(cores, hasher, waker)) {
            Ok(rewriter) => rewriter,
            Err(error) => return self.end_export("failed", &error.to_string(), outgoing),
        };
        self.slot_migrations.last += 1;
        let number = self.slot_migrations.last | FOR_SLOTS | snapshot_kind::NO_FUNCTIONS;
        let Some(export) = self.export() else { return };
        export.begin_snapshot(number, cores, rewriter);
        self.with_replication(outgoing, |replication| {
            replication.hold_snapshots(true);
            replication.cut_for_file(number);
        });
    }

    pub(crate) fn look_after_export(&mut self, outgoing: &mut Outgoing) {
        if self.try_export(outgoing, |export, _| export.poll_rewriter()) {
            self.feed_export(outgoing);
        }
    }

    pub(crate) fn feed_export(&mut self, outgoing: &mut Outgoing) {
        if self.export().is_some_and(|export| export.transmit(outgoing)) {
            self.with_replication(outgoing, |replication| replication.hold_snapshots(false));
            self.offer_slots(outgoing);
        }
    }

    /// Notes on the disk, while the target catches up, that it may take the slots.
    fn offer_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(part), Some(export)) = (&mut self.part, self.slot_migrations.exports.front()) else { return };
        match part.cluster.offer(&export.job.slots, export.job.target, now()) {
            Ok(actions) => self.act(actions, Then::Export(export.number(), ExportStep::Offered), outgoing),
            Err(reason) => self.end_export("failed", &reason, outgoing),
        }
    }

    /// Goes on with the export of this number, if it is still under way.
    pub(crate) fn export_step(&mut self, number: u64, step: ExportStep, outgoing: &mut Outgoing) {
        let Some(export) = self.export().filter(|export| export.number() == number) else { return };
        match step {
            ExportStep::Offered => {
                export.on_offered();
                self.advance_exports(outgoing);
            }
            ExportStep::Drained => export.on_drained(outgoing),
        }
    }

    /// Has writes to the slots wait when the target lacks little.
    fn pause_for_export(&mut self, outgoing: &mut Outgoing) {
        let is_free = !self.pause.is_wanted() && !self.shutdown.is_active();
        let max_lag = self.config.number("slot-migration-max-failover-repl-bytes");
        let known = self.part.as_ref().map_or(Ok(()), |part| part.cluster.check_offer(now()));
        let Some(export) = self.slot_migrations.exports.front_mut() else { return };
        match known {
            Err(error) if export.is_offer_overdue() => self.end_export("failed", &error.to_string(), outgoing),
            Ok(()) if is_free => export.try_pause(max_lag, &mut self.cores, outgoing),
            _ => {}
        }
    }

    /// The target has everything, and asks for the slots.
    fn grant_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(part), Some(export)) = (&mut self.part, self.slot_migrations.exports.front_mut()) else { return };
        if let Err(reason) = part.cluster.grant(export.job.target, now()) {
            return self.end_export("failed", &reason, outgoing);
        }
        export.grant(outgoing);
    }

    /// The slots that were granted are the target's, or served here again.
    pub(crate) fn handed_over(&mut self, number: u64, moved: bool, outgoing: &mut Outgoing) {
        let is_news = self.part.as_mut().is_some_and(|part| part.cluster.handover_noted(number));
        if !is_news || self.export().is_none_or(|export| export.stage() != Stage::Granted) {
            return;
        }
        match moved {
            true => self.end_export("success", "", outgoing),
            false => self.end_export("failed", "the target has not taken the slots", outgoing),
        }
        self.advance_exports(outgoing);
    }

    /// Lets the writes go on that wait for granted slots: the cores refuse them by now.
    pub(crate) fn handover_is_late(&mut self, outgoing: &mut Outgoing) {
        if self.export().is_some_and(|export| export.stage() == Stage::Granted) {
            self.cores.broadcast(&Query::PauseSlots(None), outgoing);
        }
    }

    /// Ends the move that is under way. Nothing but the grant needs to be taken back: the slots are here.
    pub(crate) fn end_export(&mut self, state: &'static str, message: &str, outgoing: &mut Outgoing) {
        let Some(mut export) = self.slot_migrations.exports.pop_front() else { return };

        if let Some(part) = &mut self.part {
            part.cluster.withdraw();
        }
        export.close(&mut self.cores, outgoing);
        self.remember_migration(export.job.clone(), state, message);
        self.with_replication(outgoing, |replication| {
            replication.log_for_slots(false);
            if export.stage() == Stage::Snapshotting {
                replication.hold_snapshots(false);
            }
        });
    }

    /// Ends all moves: this node is no primary any more, or is about to end.
    pub(crate) fn give_up_exports(&mut self, reason: &str, outgoing: &mut Outgoing) {
        while self.slot_migrations.exports.front().is_some_and(|export| export.stage() != Stage::Granted) {
            self.end_export("failed", reason, outgoing);
        }
    }
}
