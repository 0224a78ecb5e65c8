//! Connects slot migrations to the cluster, replication and the AOF.

use super::durability::Waiter;
use super::export::changes::filter;
use super::export::{Export, ExportEvent, ExportResult};
use super::import::ImportEvent;
use super::import::state::Stage;
use super::import::state::router;
use super::request::{Request, parse_filter};
use super::{CANCELLED, ExportStep, ImportStep, Job, Outcome};
use crate::config::key;
use crate::controller::connections::adopt;
use crate::controller::{
    ClusterCall, ClusterDriver, Controller, Handled, Then, borrowed, cluster_disabled, now, refusal,
};
use coreslot_base::ids::Db;
use coreslot_cluster::Cluster;
use coreslot_cluster::command::confirmation_timeout_ms;
use coreslot_cluster::migration::handover::ASK_AFTER_MS;
use coreslot_contract::audit;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::bus::replica_links::{Direction, StreamCommand};
use coreslot_plane::message::query::{Answer, Query, StoreQuery};
use coreslot_plane::message::replication::ReplicaHandoff;
use coreslot_replication::LinkId;
use coreslot_replication::apply_queue::Framing;
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;
use std::sync::Arc;
use std::time::Duration;

const DEMOTED: &str = "this node is a replica now";

impl Controller {
    /// Executes a CLUSTER subcommand for atomic slot migration. Passes all other subcommands to the control plane.
    pub(crate) fn cluster_command(&mut self, call: ClusterCall, outgoing: &mut Outgoing) {
        let (args, migrations) = (borrowed(&call.command.args), &mut self.migrations);
        let done = match args.get(1).map(|name| name.to_ascii_lowercase()).as_deref() {
            Some(b"migrateslots") => match &self.cluster {
                Some(driver) => migrations.migrate(&args[2..], &driver.cluster, &mut self.replication),
                None => Err(cluster_disabled()),
            },
            Some(b"cancelslotmigrations") if migrations.exports.is_empty() => {
                Err(Error::new("ERR No slot migration is in progress"))
            }
            Some(b"cancelslotmigrations") => self.cancel_exports(|_| true, outgoing).map(drop),
            Some(b"getslotmigrations") => {
                return call.requester.reply_with(call.command.proto, outgoing, |reply| migrations.write(reply));
            }
            Some(b"migration") => {
                let mut bytes = Vec::new();
                let done =
                    self.migration_command(&args[2..], &mut Reply::new(&mut bytes, call.command.proto), outgoing);
                return call.requester.answer(Answer::Reply(done.map(|()| bytes)), outgoing);
            }
            _ if migrations.sets_moving_slot(&args) => Err(refusal("the slot is part of an atomic slot migration")),
            _ => {
                let until = now().mono_ms + confirmation_timeout_ms(&args);
                if let Some(driver) = &mut self.cluster {
                    let is_eager =
                        self.config.choice(key!("appendfsync")) == "always" || driver.cluster.is_in_strict_shard();
                    driver.cluster.fsync_slot_moves(self.aof.is_on() && is_eager);
                }
                self.try_cluster_command(call, until, outgoing);
                return self.stream_open_slots();
            }
        };
        call.requester.finish(done, outgoing);
        self.advance_exports(outgoing);
    }

    /// `MIGRATION IMPORT first last [first last ...] | STATUS [ID task | ALL] | CANCEL ID task | ALL`
    fn migration_command(&mut self, args: &[&[u8]], reply: &mut Reply<'_>, outgoing: &mut Outgoing) -> Handled {
        let [keyword, rest @ ..] = args else { return Err(Error::Syntax) };
        match keyword.to_ascii_lowercase().as_slice() {
            b"import" => {
                let cluster = self.cluster.as_ref().map(|driver| &driver.cluster);
                let (link, host, port) = self.migrations.request(rest, cluster, &mut self.replication, reply)?;
                self.connect_stream(link, Direction::Out, host, port, outgoing);
            }
            b"status" => self.migrations.write_tasks(parse_filter(rest)?, reply),
            b"cancel" if !rest.is_empty() => {
                let matches = parse_filter(rest)?;
                let mut count = self.cancel_exports(&matches, outgoing)?;
                for number in self.migrations.imports.numbers(|import| matches(&import.job)) {
                    count += usize::from(self.migrations.imports.cancel(number, &mut self.cores, outgoing));
                }
                self.advance_imports(outgoing);
                let matches = |request: &Request| matches(&request.job);
                count += self.migrations.end_requests(matches, Outcome::Cancelled(""), &self.config, outgoing);
                reply.int(count as i64);
            }
            _ => return Err(Error::Syntax),
        }
        Ok(())
    }

    /// Cancels the matching exports, and returns how many were cancelled.
    fn cancel_exports(&mut self, matches: impl Fn(&Job) -> bool, outgoing: &mut Outgoing) -> Result<usize, Error> {
        let queued = self.migrations.cancel_queued_exports(&matches);
        if !self.migrations.exports.front().is_some_and(|export| matches(&export.job)) {
            return Ok(queued);
        }
        match self.cluster.as_mut().filter(|driver| driver.cluster.hands_over()) {
            Some(driver) => {
                // The target has been allowed to claim the slots, and may already have done so. Refuse to cancel until its time
                // to claim them has run out.
                let busy =
                    format!("the slots are changing hands right now. Try again in {} seconds.", ASK_AFTER_MS / 1000);
                let actions = driver.cluster.take_back(now()).ok_or(refusal(busy))?;
                self.queue_actions(actions, Then::Nothing, outgoing);
            }
            None => self.end_export(Outcome::Cancelled(CANCELLED), outgoing),
        }
        Ok(queued + 1)
    }

    pub(crate) fn tick_migrations(&mut self, outgoing: &mut Outgoing) {
        let is_replica = self.is_cluster_replica();
        if is_replica {
            self.fail_imports(&self.migrations.imports.numbers(|_| true), DEMOTED, outgoing);
        }
        let imports = &mut self.migrations.imports;
        for (number, reason) in imports.tick(&self.config, &self.aof, self.loading.is_loading(), outgoing) {
            imports.fail(number, reason, &mut self.cores, outgoing);
        }
        self.advance_imports(outgoing);
        self.expire_barriers(outgoing);
        self.confirm_deletions(outgoing);
        while is_replica && !self.migrations.exports.is_empty() && !self.migrations.has_granted() {
            self.end_export(Outcome::Failed(DEMOTED), outgoing);
        }
        // A replica that lacks its primary's address is promoted without `StopReplication`.
        self.migrations.has_inherited_keys |= is_replica;
        if !is_replica && !self.replication.is_replica() && std::mem::take(&mut self.migrations.has_inherited_keys) {
            // Look for keys in slots that other nodes own: the former primary may have left an unfinished import.
            self.cores.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::FindUnownedKeys, outgoing);
        }
        let (now, timeout) = (now().mono_ms, self.config.number::<u64>(key!("repl-timeout")) * 1000);
        if let Some(driver) = &self.cluster {
            self.migrations.export_leftovers(
                driver.cluster.leftover_slots(),
                &driver.cluster,
                &mut self.replication,
                now,
            );
        }
        let max_pause_ms = self.config.number(key!("cluster-slot-migration-write-pause-timeout"));
        self.take_exported(outgoing);
        self.with_export(outgoing, |export, _, outgoing| export.tick(now, timeout, max_pause_ms, outgoing));
        let failed = Outcome::Failed("the source did not start the migration");
        self.migrations.end_requests(|request| request.has_timed_out(now, timeout), failed, &self.config, outgoing);
        self.advance_exports(outgoing);
    }

    /// Passes an event to the current export, and acts on the result.
    pub(crate) fn with_export(
        &mut self,
        outgoing: &mut Outgoing,
        feed: impl FnOnce(&mut Export, &mut Cluster, &mut Outgoing) -> ExportResult,
    ) {
        let (Some(driver), Some(export)) = (&mut self.cluster, self.migrations.exports.front_mut()) else { return };
        let result = feed(export, &mut driver.cluster, outgoing);
        self.run_export(result, outgoing);
    }

    fn run_export(&mut self, result: ExportResult, outgoing: &mut Outgoing) {
        match result {
            Ok(None) => {}
            Ok(Some(ExportEvent::Connect(host, port))) => {
                let link = self.replication.new_link();
                self.migrations.exports[0].connect(link);
                self.connect_stream(link, Direction::Out, host, port, outgoing);
            }
            Ok(Some(ExportEvent::Established)) => {
                let (registry, slots) = (self.registry, self.migrations.exports[0].job.slots.clone());
                self.replication.log().set_export(Some(Arc::new(move |bytes| filter(registry, &slots, bytes))));
                self.with_replication(outgoing, |replication| replication.log_for_slots(true));
                self.advance_exports(outgoing);
            }
            Ok(Some(ExportEvent::Cut(number))) => {
                self.migrations.exports[0].link().into_iter().for_each(|link| self.spool_snapshot(link, outgoing));
                self.with_replication(outgoing, |replication| replication.cut_for_file(number))
            }
            Ok(Some(ExportEvent::SnapshotSent)) => self.offer_slots(outgoing),
            Ok(Some(ExportEvent::Advance)) => self.advance_exports(outgoing),
            Ok(Some(ExportEvent::FailoverRequested)) => self.with_export(outgoing, Export::grant),
            Err(reason) => self.end_export(Outcome::Failed(&reason), outgoing),
        }
    }

    pub(crate) fn advance_exports(&mut self, outgoing: &mut Outgoing) {
        let may_snapshot = self.may_snapshot_for_peer() && self.replication.logs_for_slots();
        let may_pause = !self.pause.is_active() && !self.shutdown.is_active();
        let (Some(driver), Some(export)) = (&self.cluster, self.migrations.exports.front_mut()) else { return };
        let result = export.advance(&driver.cluster, &self.config, may_snapshot, may_pause, &mut self.cores, outgoing);
        self.run_export(result, outgoing);
    }

    /// Takes the writes to the migrating slots that the commit log has collected, and passes them to the current export.
    pub(crate) fn take_exported(&mut self, outgoing: &mut Outgoing) {
        let Some(export) = self.migrations.exports.front_mut() else { return };
        let changes = self.replication.log().take_exported();
        if !changes.is_empty() {
            let result = export.record(changes, &self.config, outgoing);
            self.run_export(result, outgoing);
        }
    }

    pub(crate) fn poll_export(&mut self, link: LinkId, outgoing: &mut Outgoing) {
        while let Some(export) = self.migrations.exports.front_mut().filter(|export| export.link() == Some(link)) {
            match export.poll(outgoing) {
                Ok(None) => return,
                result => self.run_export(result, outgoing),
            }
        }
    }

    /// Records the planned handover in nodes.conf while the target catches up.
    fn offer_slots(&mut self, outgoing: &mut Outgoing) {
        let (Some(driver), Some(export)) = (&mut self.cluster, self.migrations.exports.front()) else { return };
        match driver.cluster.offer(&export.job.slots, export.job.target, now()) {
            Ok(actions) => self.queue_actions(actions, Then::Export(export.number(), ExportStep::Offered), outgoing),
            Err(reason) => self.end_export(Outcome::Failed(&reason), outgoing),
        }
    }

    /// Finishes an export whose target was allowed to claim the slots, once the outcome is known. `moved` is true if the target
    /// now owns them.
    pub(crate) fn handed_over(&mut self, number: u64, moved: bool, outgoing: &mut Outgoing) {
        let is_new = self.cluster.as_mut().is_some_and(|driver| driver.cluster.handover_noted(number));
        if is_new && self.migrations.has_granted() {
            let outcome = if moved { Outcome::Success } else { Outcome::Failed("the target has not taken the slots") };
            self.end_export(outcome, outgoing);
            self.advance_exports(outgoing);
        }
    }

    /// Finishes the current export. A failed export loses no data, because this node still has the keys.
    fn end_export(&mut self, outcome: Outcome<'_>, outgoing: &mut Outgoing) {
        let (Some(driver), Some(mut export)) = (&mut self.cluster, self.migrations.exports.pop_front()) else { return };
        driver.cluster.withdraw();
        if matches!(outcome, Outcome::Success) {
            self.migrations.imports.lost.protected.release(&export.job.slots);
        }
        export.close(&mut self.cores, outgoing);
        self.migrations.archive(export.job, outcome, &self.config);
        self.replication.log().set_export(None);
        self.with_replication(outgoing, |replication| replication.log_for_slots(false));
    }

    pub(crate) fn accept_import(&mut self, handoff: &mut ReplicaHandoff, outgoing: &mut Outgoing) -> Handled {
        let is_busy = self.loading.is_loading() || self.loading.is_reloading() || self.shutdown.is_active();
        let is_ready = !is_busy && self.disk_error().is_none();
        let cluster = self.cluster.as_mut().map(|driver| &mut driver.cluster);
        let job = self.migrations.admit(&borrowed(&handoff.command), cluster, is_ready);
        let job = job.inspect_err(|error| log::warn!("Rejected a slot import from {}: {error}", handoff.addr))?;
        let link = self.replication.new_link();
        let router = router(self.registry, self.owners.clone(), job.slots.clone());
        let number = self.migrations.imports.add(job, Some((link, router.clone())));
        adopt(handoff, link, Direction::In, true, outgoing);
        let framing = Framing { router, read_delay: Duration::ZERO };
        let first = vec![std::mem::take(&mut handoff.input).into()];
        outgoing.streams.push(StreamCommand::StartFraming(link, framing, Db(0), first));
        // Begin only after the queued cluster actions have run. If this node has just lost these slots, one of those actions may
        // still delete their keys.
        self.queue_actions(Vec::new(), Then::Import(number, ImportStep::Begun), outgoing);
        Ok(())
    }

    pub(crate) fn advance_imports(&mut self, outgoing: &mut Outgoing) {
        // During a promotion, the data cores still reject imported commands. The next tick continues.
        while let Some(ClusterDriver { cluster, .. }) = self.cluster.as_ref().filter(|_| !self.replication.is_leaving())
        {
            match self.migrations.imports.poll(cluster, &mut self.cores, outgoing) {
                None => return,
                Some(ImportEvent::Sync(number)) => self.begin_barrier(number, Waiter::Import, outgoing),
                Some(ImportEvent::Granted(number)) => self.claim_slots(number, outgoing),
                Some(ImportEvent::Aborted(import)) => {
                    self.migrations.archive(import.job.clone(), import.outcome(), &self.config)
                }
            }
        }
    }

    /// Decides what becomes of the keys in those `populated` slots that this promoted node neither owns nor is importing.
    pub(crate) fn delete_unowned_keys(&mut self, mut populated: Vec<Slot>, outgoing: &mut Outgoing) {
        if let Some(importing) = self.migrations.imports.slots(|_| true) {
            populated.retain(|slot| !importing.has(*slot));
        }
        self.with_cluster(outgoing, |cluster| cluster.inherit_keys(populated, now()));
    }

    /// Fails the imports in `numbers`, then advances every import.
    pub(crate) fn fail_imports(&mut self, numbers: &[u64], reason: &str, outgoing: &mut Outgoing) {
        numbers.iter().for_each(|number| self.migrations.imports.fail(*number, reason, &mut self.cores, outgoing));
        self.advance_imports(outgoing);
    }

    /// Fails the imports that may still receive data. The final snapshot would lack that data, and the source deletes its copy
    /// once this node has claimed the slots.
    pub(crate) fn stop_imports(&mut self, outgoing: &mut Outgoing) {
        let incomplete = self.migrations.imports.numbers(|import| import.stage() < Stage::Revealing);
        self.fail_imports(&incomplete, "the target is shutting down", outgoing);
    }

    /// Continues import `number` after `step` has completed. Imported keys are hidden from clients until the step `Revealed`. For
    /// that step, `sum` is the number of cores that may have lost some of those keys while they were hidden.
    pub(crate) fn import_step(&mut self, number: u64, step: ImportStep, sum: u64, outgoing: &mut Outgoing) {
        if step == ImportStep::Logged {
            return self.on_barrier_logged(number, outgoing);
        }
        let (is_replica, imports) = (self.is_cluster_replica(), &mut self.migrations.imports);
        let Some(import) = imports.get(number) else { return };
        match (import.stage(), step) {
            (Stage::Arriving, ImportStep::Begun) => match imports.write_file(&self.config, &self.aof) {
                Ok(()) => imports.prepare(number, is_replica, &mut self.cores, outgoing),
                Err(error) => {
                    self.fail_imports(&[number], &format!("writing the imports file failed: {error}"), outgoing)
                }
            },
            (Stage::Revealing, ImportStep::Revealed) if sum > 0 => {
                let all = imports.numbers(|_| true);
                self.fail_imports(&all, "all keys of this node were deleted", outgoing);
            }
            (Stage::Revealing, ImportStep::Revealed) => import.request_failover(now().mono_ms, outgoing),
            // The import was aborted while this step was in progress.
            (Stage::CleaningUp, _) => {}
            (stage, step) => debug_assert!(false, "import barrier {step:?} completed in stage {stage:?}"),
        }
    }

    fn claim_slots(&mut self, number: u64, outgoing: &mut Outgoing) {
        let (Some(driver), Some(import)) = (&mut self.cluster, self.migrations.imports.get(number)) else { return };
        let actions = match import.claim(&mut driver.cluster, now()) {
            Ok(Some(actions)) => actions,
            Ok(None) => return,
            Err(reason) => return self.fail_imports(&[number], &reason, outgoing),
        };
        let Some(import) = self.migrations.imports.remove(number) else { return };
        audit::report(|| audit::Event::Claimed(&import.job.slots));
        self.migrations.arrived.push_back(import.job.clone());
        // Close the link only after the claim's actions have run: closing is slow, and the source's clients are waiting.
        self.queue_actions(actions, Then::Arrived(import.link()), outgoing);
    }

    /// Retries the commands and migrations that wait for a confirmation from other nodes.
    pub(crate) fn retry_unconfirmed(&mut self, outgoing: &mut Outgoing) {
        for (call, until) in self.cluster.as_mut().map(ClusterDriver::take_postponed).unwrap_or_default() {
            self.try_cluster_command(call, until, outgoing);
        }
        self.stream_open_slots();
        self.advance_exports(outgoing);
        for number in self.migrations.imports.numbers(|import| import.stage() == Stage::Granted) {
            self.claim_slots(number, outgoing);
        }
    }
}
