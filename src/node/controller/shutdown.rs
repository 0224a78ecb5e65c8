//! How a node ends: SHUTDOWN and the signals. Writes stop, replicas get what they lack, the data is saved; then it is
//! over. Each step may fail or be given up, and then the node goes on as before.
//!
//! ```text
//! asked -> with FAILOVER: a replica takes over
//!       -> writes held, until every replica has all there is or shutdown-timeout is over
//!       -> those are done that were under way -> saving -> the log is closed -> the end
//! ```
//!
//! Invariant: no client is told of a write that is neither in the last snapshot nor in the log, where the node has one of them.

pub(super) mod state;

use crate::cores::bus::driver::{Outgoing, Signal};
use crate::data::plane::message::query::{BusCommand, Query};
use crate::node::controller::pause::{FOR_GOOD, Holder};
use crate::node::controller::rdb::state::has_save_points;
use crate::node::controller::requester::Requester;
use crate::node::controller::{Controller, Handled, Then, now};
use crate::node::{service, snapshot_file};
use crate::resp::Error;
use state::{ShutdownOptions, ShutdownStep, Stage, WRITES_PATIENCE_MS};

impl Controller {
    /// SIGTERM or SIGINT came. Who interrupts a node a second time wants it to end at once.
    pub(crate) fn hear_signal(&mut self, signal: Signal, outgoing: &mut Outgoing) {
        if !self.shutdown.schedule(signal) {
            log::warn!("You insist... exiting now.");
            self.abandon_save(outgoing);
            return self.end_now();
        }
        let name = if signal == Signal::Interrupt { "SIGINT" } else { "SIGTERM" };
        log::warn!("Received {name} scheduling shutdown...");

        self.heed_signal(outgoing);
    }

    pub(super) fn heed_signal(&mut self, outgoing: &mut Outgoing) {
        if let Some(signal) = self.shutdown.take_signal() {
            let directive = if signal == Signal::Interrupt { "shutdown-on-sigint" } else { "shutdown-on-sigterm" };
            let flags = self.config.words(directive);
            let options = ShutdownOptions::new(has_save_points(&self.config), |flag| flags.contains(&flag));
            self.begin_to_end(options, None, outgoing);
        }
    }

    /// SHUTDOWN.
    pub(crate) fn shutdown(&mut self, requester: Requester, command: &BusCommand, outgoing: &mut Outgoing) -> Handled {
        let words: Vec<Vec<u8>> = command.args[1..].iter().map(|word| word.to_ascii_lowercase()).collect();
        let known: [&[u8]; 7] = [b"safe", b"failover", b"nosave", b"save", b"now", b"force", b"abort"];
        let has = |word: &[u8]| words.iter().any(|given| given == word);
        let bad = words.iter().any(|word| !known.contains(&word.as_slice()));
        if bad || has(b"save") && has(b"nosave") || has(b"abort") && words.iter().any(|word| word != b"abort") {
            return Err(Error::Syntax);
        }
        if has(b"failover") && self.part.is_none() {
            return Err(Error::new("ERR SHUTDOWN FAILOVER is only supported in cluster mode."));
        }
        if has(b"abort") {
            self.shutdown.prepare_abort()?;
            log::info!("Shutdown manually aborted.");
            self.give_up_end(outgoing);
            requester.ok(outgoing);
            return Ok(());
        }
        log::warn!("User requested shutdown...");
        let options = ShutdownOptions::new(has_save_points(&self.config), |word| has(word.as_bytes()));
        self.begin_to_end(options, Some(requester), outgoing);
        Ok(())
    }

    /// Ends the node, once its replicas have what they lack.
    pub(crate) fn begin_to_end(
        &mut self,
        options: ShutdownOptions,
        command: Option<Requester>,
        outgoing: &mut Outgoing,
    ) {
        if self.loading.is_loading() || self.replication.is_emptied() {
            // There is nothing yet that is not on the disk.
            return self.end_now();
        }
        let step = self.shutdown.request(options, command, now().mono_ms);
        self.run_shutdown_step(step, outgoing);
    }

    /// Hands the slots over if that was requested, and then waits for the replicas.
    fn step_down(&mut self, outgoing: &mut Outgoing) {
        let (options, timeout) = (self.shutdown.options(), self.config.number::<u64>("shutdown-timeout") * 1000);
        let cluster = self.part.as_mut().map(|part| &mut part.cluster);
        if let Some(actions) = self.shutdown.step_down(cluster, timeout, now()) {
            return self.act(actions, Then::Nothing, outgoing);
        }
        if options.safe && self.part.as_ref().is_some_and(|part| part.cluster.is_voting_primary()) {
            const UNSAFE: &str = "This is a voting primary. Shutting down may cause the cluster to go down.";
            if !options.force {
                return self.cannot_end(&format!("{UNSAFE} Can't exit. Add FAILOVER or FORCE."), outgoing);
            }
            log::warn!("{UNSAFE} Exit anyway.");
        }
        if self.replication.is_emptied() {
            // The former primary has started a full sync, and must not save a partial dataset.
            return self.end_now();
        }
        self.shutdown.enter(Stage::Replicas);
        // What clients are told from now on could not be saved any more.
        self.pause.set(Holder::Shutdown, FOR_GOOD, &mut self.cores, outgoing);
        if options.now || timeout == 0 || self.replication.is_all_there() {
            return self.run_shutdown_step(ShutdownStep::StopWaitingForReplicas, outgoing);
        }
        log::info!("Waiting for replicas before shutting down.");
        self.with_replication(outgoing, |replication| replication.ask_for_acks());
    }

    pub(crate) fn advance_shutdown(&mut self, outgoing: &mut Outgoing) {
        let step = self.shutdown.poll(self.pause.holds(), self.replication.is_all_there(), now().mono_ms);
        self.run_shutdown_step(step, outgoing);
    }

    fn run_shutdown_step(&mut self, step: ShutdownStep, outgoing: &mut Outgoing) {
        match step {
            ShutdownStep::Wait => {}
            ShutdownStep::StepDown => self.step_down(outgoing),
            ShutdownStep::StopWaitingForReplicas => {
                self.replication.report_lagging();
                self.shutdown.enter(Stage::Writes(now().mono_ms + WRITES_PATIENCE_MS));
                self.advance_shutdown(outgoing);
            }
            ShutdownStep::SaveAndExit => self.save_or_end(self.shutdown.options(), outgoing),
            ShutdownStep::ExitWithoutSnapshot => {
                self.rdb.cancel_exit();
                self.end(outgoing);
            }
        }
    }

    /// Nothing is written any more: saves, if that is wanted, and ends.
    fn save_or_end(&mut self, ShutdownOptions { save, force, .. }: ShutdownOptions, outgoing: &mut Outgoing) {
        if self.aof.is_waiting() {
            if !force {
                return self.cannot_end("Writing initial AOF, can't exit.", outgoing);
            }
            log::warn!("Writing initial AOF. Exit anyway.");
        }
        if self.aof.is_misplaced(&self.config) && !force {
            return self.cannot_end("The AOF is on its way to another folder, can't exit.", outgoing);
        }
        if !save {
            return self.end(outgoing);
        }
        self.shutdown.enter(Stage::Snapshot);
        self.save_and_end(outgoing);
    }

    /// The data could not be saved.
    pub(crate) fn cannot_save(&mut self, outgoing: &mut Outgoing) {
        if self.shutdown.options().force {
            log::warn!("Error trying to save the DB. Exit anyway.");
            return self.end(outgoing);
        }
        self.cannot_end("Error trying to save the DB, can't exit.", outgoing);
    }

    fn cannot_end(&mut self, reason: &str, outgoing: &mut Outgoing) {
        log::warn!("{reason}");
        log::warn!("Errors trying to shut down the server. Check the logs for more information.");
        self.give_up_end(outgoing);
    }

    fn give_up_end(&mut self, outgoing: &mut Outgoing) {
        let Some(requesters) = self.shutdown.cancel() else { return };
        self.rdb.cancel_exit();
        self.pause.set(Holder::Shutdown, None, &mut self.cores, outgoing);
        for requester in requesters {
            requester.fail(Error::new("ERR Errors trying to SHUTDOWN. Check logs."), outgoing);
        }
    }

    /// Ends the node when its log has what was said to be in it.
    pub(crate) fn end(&mut self, outgoing: &mut Outgoing) {
        self.shutdown.enter(Stage::Log);
        self.cores.ask_all(&Query::Barrier, Then::CloseLog, outgoing);
    }

    /// All is on the disk that was to be.
    pub(crate) fn end_now(&mut self) {
        service::tell_stopping(&self.config);
        self.listeners.close();
        self.rdb.discard();
        self.full_sync.remove_spool();
        snapshot_file::remove_unfinished(self.config.dir());
        if let Some(part) = &mut self.part {
            part.save_rest();
        }
        log::warn!("Redis is now ready to exit, bye bye...");
        // Nobody looks after the log any more.
        self.drain.drain();
        self.over = true;
        // The thread may be asleep until somebody wants something.
        self.waker.ring();
    }
}
