//! SHUTDOWN, SIGTERM and SIGINT. If a step fails or is aborted, the node resumes normal operation.
//!
//! ```text
//! request -> with FAILOVER, a replica takes over
//!         -> pause writes until the replicas catch up or shutdown-timeout expires
//!         -> drain in-flight writes -> save -> close the AOF -> exit
//! ```
//!
//! Invariant: with persistence on, every acknowledged write is in the final snapshot or the AOF.

pub(super) mod state;

use super::{Controller, Handled, Holder, Requester, Then, now};
use crate::cores::bus::driver::{Outgoing, Signal};
use crate::data::plane::message::query::{BusCommand, Query};
use crate::node::controller::pause::INDEFINITELY;
use crate::node::controller::rdb::state::has_save_points;
use crate::node::{service, snapshot_file};
use crate::resp::Error;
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
        if let Some(signal) = self.shutdown.take_signal() {
            let directive = if signal == Signal::Interrupt { "shutdown-on-sigint" } else { "shutdown-on-sigterm" };
            let flags = self.config.words(directive);
            let options = ShutdownOptions::new(has_save_points(&self.config), |flag| flags.contains(&flag));
            self.begin_shutdown(options, None, outgoing);
        }
    }

    pub(crate) fn shutdown(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        let args: Vec<Vec<u8>> = command.args[1..].iter().map(|arg| arg.to_ascii_lowercase()).collect();
        let known: [&[u8]; 7] = [b"safe", b"failover", b"nosave", b"save", b"now", b"force", b"abort"];
        let has = |arg: &[u8]| args.iter().any(|given| given == arg);
        let bad = args.iter().any(|arg| !known.contains(&arg.as_slice()));
        if bad || has(b"save") && has(b"nosave") || has(b"abort") && args.iter().any(|arg| arg != b"abort") {
            return Err(Error::Syntax);
        }
        if has(b"failover") && self.cluster.is_none() {
            return Err(Error::new("ERR SHUTDOWN FAILOVER is only supported in cluster mode."));
        }
        if has(b"abort") {
            self.shutdown.prepare_abort()?;
            log::info!("Shutdown manually aborted.");
            self.cancel_shutdown(outgoing);
            requester.ok(outgoing);
            return Ok(());
        }
        log::warn!("User requested shutdown...");
        let options = ShutdownOptions::new(has_save_points(&self.config), |arg| has(arg.as_bytes()));
        self.begin_shutdown(options, Some(requester), outgoing);
        Ok(())
    }

    pub(crate) fn begin_shutdown(
        &mut self,
        options: ShutdownOptions,
        command: Option<Requester>,
        outgoing: &mut Outgoing,
    ) {
        if self.loading.is_loading() || self.replication.is_emptied() {
            // Memory holds nothing that is not on disk.
            return self.exit_now();
        }
        let step = self.shutdown.request(options, command, now().mono_ms);
        self.run_shutdown_step(step, outgoing);
    }

    /// Hands the slots over if that was requested, and then waits for the replicas.
    fn step_down(&mut self, outgoing: &mut Outgoing) {
        let (options, timeout) = (self.shutdown.options(), self.config.number::<u64>("shutdown-timeout") * 1000);
        let cluster = self.cluster.as_mut().map(|driver| &mut driver.cluster);
        if let Some(actions) = self.shutdown.step_down(cluster, timeout, now()) {
            return self.queue_actions(actions, Then::Nothing, outgoing);
        }
        if options.safe && self.cluster().is_some_and(|cluster| cluster.is_voting_primary()) {
            const UNSAFE: &str = "This is a voting primary. Shutting down may cause the cluster to go down.";
            if !options.force {
                return self.fail_shutdown(&format!("{UNSAFE} Can't exit. Add FAILOVER or FORCE."), outgoing);
            }
            log::warn!("{UNSAFE} Exit anyway.");
        }
        if self.replication.is_emptied() {
            // The former primary has started a full sync, and must not save a partial dataset.
            return self.exit_now();
        }
        self.shutdown.enter(Stage::Replicas);
        // Later writes could not be saved.
        self.pause.set(Holder::Shutdown, INDEFINITELY, &mut self.cores, outgoing);
        if options.now || timeout == 0 || self.replication.is_all_there() {
            return self.run_shutdown_step(ShutdownStep::StopWaitingForReplicas, outgoing);
        }
        log::info!("Waiting for replicas before shutting down.");
        self.with_replication(outgoing, |replication| replication.ask_for_acks());
    }

    pub(crate) fn advance_shutdown(&mut self, outgoing: &mut Outgoing) {
        let step = self.shutdown.poll(self.pause.is_drained(), self.replication.is_all_there(), now().mono_ms);
        self.run_shutdown_step(step, outgoing);
    }

    fn run_shutdown_step(&mut self, step: ShutdownStep, outgoing: &mut Outgoing) {
        match step {
            ShutdownStep::Wait => {}
            ShutdownStep::StepDown => self.step_down(outgoing),
            ShutdownStep::StopWaitingForReplicas => {
                self.replication.report_lagging();
                self.shutdown.enter(Stage::Writes(now().mono_ms + DRAIN_TIMEOUT_MS));
                self.advance_shutdown(outgoing);
            }
            ShutdownStep::SaveAndExit => self.save_and_exit(self.shutdown.options(), outgoing),
            ShutdownStep::ExitWithoutSnapshot => {
                self.rdb.cancel_exit();
                self.close_and_exit(outgoing);
            }
        }
    }

    fn save_and_exit(&mut self, ShutdownOptions { save, force, .. }: ShutdownOptions, outgoing: &mut Outgoing) {
        if self.aof.is_waiting() {
            if !force {
                return self.fail_shutdown("Writing initial AOF, can't exit.", outgoing);
            }
            log::warn!("Writing initial AOF. Exit anyway.");
        }
        if self.aof.is_misplaced(&self.config) && !force {
            return self.fail_shutdown("The AOF is being moved to another directory, can't exit.", outgoing);
        }
        if !save {
            return self.close_and_exit(outgoing);
        }
        self.shutdown.enter(Stage::Snapshot);
        self.begin_final_save(outgoing);
    }

    pub(crate) fn on_final_save_failed(&mut self, outgoing: &mut Outgoing) {
        if self.shutdown.options().force {
            log::warn!("Error trying to save the DB. Exit anyway.");
            return self.close_and_exit(outgoing);
        }
        self.fail_shutdown("Error trying to save the DB, can't exit.", outgoing);
    }

    fn fail_shutdown(&mut self, reason: &str, outgoing: &mut Outgoing) {
        log::warn!("{reason}");
        log::warn!("Errors trying to shut down the server. Check the logs for more information.");
        self.cancel_shutdown(outgoing);
    }

    fn cancel_shutdown(&mut self, outgoing: &mut Outgoing) {
        let Some(requesters) = self.shutdown.cancel() else { return };
        self.rdb.cancel_exit();
        self.pause.set(Holder::Shutdown, None, &mut self.cores, outgoing);
        for requester in requesters {
            requester.fail(Error::new("ERR Errors trying to SHUTDOWN. Check logs."), outgoing);
        }
    }

    /// Closes the AOF after the cores have flushed their logs. The node then exits.
    pub(crate) fn close_and_exit(&mut self, outgoing: &mut Outgoing) {
        self.shutdown.enter(Stage::Log);
        self.cores.ask_all(&Query::Barrier, Then::CloseAof, outgoing);
    }

    pub(crate) fn exit_now(&mut self) {
        service::tell_stopping(&self.config);
        self.listeners.close();
        self.rdb.discard();
        self.full_sync.remove_spool();
        snapshot_file::remove_unfinished(self.config.dir());
        if let Some(driver) = &mut self.cluster {
            driver.save_pending();
        }
        log::warn!("Redis is now ready to exit, bye bye...");
        // This is the last chance to flush the server log.
        self.log_drain.drain();
        self.is_over = true;
        // The event loop may be parked.
        self.waker.ring();
    }
}
