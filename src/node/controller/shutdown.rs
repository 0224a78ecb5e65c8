//! SHUTDOWN, SIGTERM and SIGINT. If a step fails or is aborted, the node resumes normal operation.
//!
//! ```text
//! request -> with FAILOVER, a replica takes over
//!         -> pause writes until the replicas catch up or shutdown-timeout expires
//!         -> drain in-flight writes and slot handovers -> save -> close the AOF -> exit
//! ```
//!
//! Invariant: with persistence on, every acknowledged write is in the final snapshot or the AOF. That includes the writes that a
//! replica acknowledges to its primary. A replica that is stopping is not promoted.

pub(super) mod state;

use super::{Controller, Handled, Holder, Requester, Then, now};
use crate::config::key;
use crate::controller::pause::INDEFINITELY;
use crate::controller::rdb::state::has_save_points;
use crate::{service, snapshot_file};
use coreslot_cores::bus::driver::{Outgoing, Signal};
use coreslot_plane::message::query::{BusCommand, Query};
use coreslot_resp::Error;
use state::{DRAIN_TIMEOUT_MS, ShutdownOptions, ShutdownStep, Stage};

impl Controller {
    pub(crate) fn on_signal(&mut self, signal: Signal, outgoing: &mut Outgoing) {
        if !self.shutdown.schedule(signal) {
            log::warn!("You insist... exiting now.");
            self.cancel_save(outgoing);
            return self.exit_now();
        }
        let name = if signal == Signal::Interrupt { "SIGINT" } else { "SIGTERM" };
        log::warn!("Received {name} scheduling shutdown...");
        self.process_signal(outgoing);
    }

    pub(super) fn process_signal(&mut self, outgoing: &mut Outgoing) {
        if self.shutdown.awaits_rewrite() {
            match self.aof.is_rewrite_due(&self.config) && !self.replication.is_emptied() {
                true => self.free_snapshot_for_rewrite(outgoing),
                false => self.shutdown.retry_signal(),
            }
        }
        if let Some(signal) = self.shutdown.take_signal() {
            let directive =
                if signal == Signal::Interrupt { key!("shutdown-on-sigint") } else { key!("shutdown-on-sigterm") };
            let flags = self.config.words(directive);
            let options = ShutdownOptions::new(has_save_points(&self.config), |flag| flags.contains(&flag));
            self.begin_shutdown(options, None, outgoing);
        }
    }

    pub(crate) fn shutdown(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        if let Some(options) = ShutdownOptions::parse(&command.args[1..], &self.config)? {
            log::warn!("User requested shutdown...");
            self.begin_shutdown(options, Some(requester), outgoing);
        } else {
            self.shutdown.prepare_abort()?;
            log::info!("Shutdown manually aborted.");
            self.run_shutdown(ShutdownStep::Cancel, outgoing);
            requester.ok(outgoing);
        }
        Ok(())
    }

    fn begin_shutdown(&mut self, options: ShutdownOptions, client: Option<Requester>, outgoing: &mut Outgoing) {
        if self.loading.is_loading() || self.replication.is_emptied() {
            // The dataset is still loading or was flushed for a full sync, so there is nothing to save.
            return self.exit_now();
        }
        // Let nodes.conf record a sync that has ended since the last tick.
        self.with_cluster(outgoing, |cluster| cluster.wake(now()));
        let step = self.shutdown.request(options, client, now().mono_ms);
        self.run_shutdown(step, outgoing);
    }

    pub(crate) fn advance_shutdown(&mut self, outgoing: &mut Outgoing) {
        if self.shutdown.is_saving() && self.replication.is_emptied() {
            // A full sync has flushed the data since the shutdown began, and may never complete.
            return self.exit_now();
        }
        // Otherwise the keys of a slot that migrates now would be back after the restart.
        let is_deleting = self.shutdown.waits_for_deletions(now().mono_ms)
            && (self.migrations.is_giving_up_slots() || self.cluster.as_ref().is_some_and(|it| it.has_deletions()));
        let is_drained = self.pause.is_drained() && !is_deleting;
        let step = self.shutdown.poll(is_drained, self.replication.is_all_there(), now().mono_ms);
        self.run_shutdown(step, outgoing);
    }

    /// Performs `step`, and any further steps that can run immediately.
    pub(super) fn run_shutdown(&mut self, step: ShutdownStep, outgoing: &mut Outgoing) {
        let timeout = self.config.number::<u64>(key!("shutdown-timeout")) * 1000;
        match step {
            ShutdownStep::Wait => {}
            ShutdownStep::StepDown => {
                let cluster = self.cluster.as_mut().map(|driver| &mut driver.cluster);
                if let Some(actions) = self.shutdown.step_down(cluster, timeout, now()) {
                    return self.queue_actions(actions, Then::Nothing, outgoing);
                }
                let is_voter = self.cluster().is_some_and(|cluster| cluster.is_voting_primary());
                let is_empty = self.replication.is_emptied() || self.config.flag(key!("group-witness"));
                self.run_shutdown(self.shutdown.check_role(is_voter, is_empty), outgoing);
            }
            ShutdownStep::PauseWrites => {
                self.stop_imports(outgoing);
                // Pause writes until the exit, because later ones would be missing from the final snapshot and the AOF.
                self.set_stopping(true, outgoing);
                if !self.shutdown.await_replicas(timeout, self.replication.is_all_there()) {
                    return self.run_shutdown(ShutdownStep::StopWaitingForReplicas, outgoing);
                }
                log::info!("Waiting for replicas before shutting down.");
                self.with_replication(outgoing, |replication| replication.ask_for_acks());
            }
            ShutdownStep::StopWaitingForReplicas => {
                self.replication.report_lagging();
                self.shutdown.enter(Stage::Writes(now().mono_ms + DRAIN_TIMEOUT_MS));
                self.advance_shutdown(outgoing);
            }
            ShutdownStep::SaveAndExit => {
                let next = self.shutdown.check_aof(self.aof.is_waiting(), self.aof.is_misplaced(&self.config));
                self.run_shutdown(next, outgoing);
            }
            ShutdownStep::Save => self.begin_final_save(outgoing),
            ShutdownStep::CloseAof => {
                self.rdb.cancel_exit();
                self.shutdown.enter(Stage::ClosingAof);
                // A barrier would wait for the changes that an endless script has deferred.
                self.cores.ask_all(&Query::Ping, Then::CloseAof, outgoing);
            }
            ShutdownStep::Exit => self.exit_now(),
            ShutdownStep::Cancel => {
                let Some(requesters) = self.shutdown.cancel(self.aof.is_rewrite_due(&self.config)) else { return };
                self.rdb.cancel_exit();
                self.set_stopping(false, outgoing);
                for requester in requesters {
                    requester.fail(Error::new("ERR Errors trying to SHUTDOWN. Check logs."), outgoing);
                }
            }
        }
    }

    /// Pauses or resumes the writes of clients and of the primary.
    fn set_stopping(&mut self, is_stopping: bool, outgoing: &mut Outgoing) {
        self.pause.set(Holder::Shutdown, INDEFINITELY.filter(|_| is_stopping), &mut self.cores, outgoing);
        self.replication.set_stopping(is_stopping);
        self.throttle_streams(outgoing);
    }

    pub(crate) fn exit_now(&mut self) {
        service::tell_stopping(&self.config);
        self.listeners.close();
        self.rdb.discard();
        self.full_sync.remove_spool();
        snapshot_file::remove_unfinished(self.config.dir());
        self.update_cluster();
        if let Some(driver) = &mut self.cluster {
            driver.save_for_exit(self.shutdown.has_saved());
        }
        log::warn!("Redis is now ready to exit, bye bye...");
        // This is the last chance to flush the server log.
        self.log_drain.drain();
        self.is_over = true;
        // Wake the event loop, which may be parked, so that it sees `is_over`.
        self.waker.ring();
    }
}
