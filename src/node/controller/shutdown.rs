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

use crate::base::ids::QueryId;
use crate::cluster::failover::step_down::StepDown;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Answer, BusCommand, Query};
use crate::data::plane::message::{Message, ThreadId};
use crate::node::controller::pause::{FOR_GOOD, Holder};
use crate::node::controller::{After, Controller, Then, answer, now};
use crate::node::service;
use crate::resp::Error;

/// Milliseconds for which a node that saves nothing waits for writes that are under way: a script may never end.
const WRITES_PATIENCE_MS: u64 = 500;

/// How it is to end.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShutdownOptions {
    /// With a snapshot.
    pub save: bool,
    /// Without one, whatever was asked for before.
    pub nosave: bool,
    /// Without waiting for replicas.
    pub now: bool,
    /// Even if the snapshot can't be saved.
    pub force: bool,
    /// Only if this node owns no slots.
    pub safe: bool,
    /// After handing the slots over to a replica.
    pub failover: bool,
}

/// What an end waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// A replica that takes over.
    Failover,
    /// Replicas that lack something.
    Replicas,
    /// Writes that are under way, until this time if nothing is saved.
    Writes(u64),
    /// The last snapshot.
    Snapshot,
    /// The log. There is no way back from here.
    Log,
}

/// An end that was asked for and has not come yet.
pub struct Ending {
    options: ShutdownOptions,
    /// When replicas have had their time.
    deadline: u64,
    stage: Stage,
    step_down: StepDown,
    /// The commands that asked for it.
    commands: Vec<(ThreadId, QueryId)>,
}

impl Ending {
    /// Milliseconds until it no longer waits for replicas.
    pub fn left(&self) -> u64 {
        self.deadline.saturating_sub(now().mono_ms)
    }

    /// Returns how many clients wait for it.
    pub fn clients(&self) -> usize {
        self.commands.len()
    }
}

/// Signals to end the node.
#[derive(Debug, Default)]
pub struct Signals {
    /// One came that has not been heeded yet; whether it is SIGINT.
    pending: Option<bool>,
    /// DEBUG PAUSE-CRON: none is heeded now.
    pub paused: bool,
}

impl Controller {
    /// SIGTERM or SIGINT came. Who interrupts a node a second time wants it to end at once.
    pub(crate) fn hear_signal(&mut self, interrupt: bool, outgoing: &mut Outgoing) {
        let saves = self.ending.as_ref().is_some_and(|ending| ending.stage > Stage::Replicas);
        if interrupt && (self.signals.pending.is_some() || saves) {
            log::warn!("You insist... exiting now.");
            self.abandon_save(outgoing);
            return self.end_now();
        }
        let name = if interrupt { "SIGINT" } else { "SIGTERM" };
        log::warn!("Received {name} scheduling shutdown...");
        self.signals.pending = Some(interrupt);
        self.heed_signal(outgoing);
    }

    fn heed_signal(&mut self, outgoing: &mut Outgoing) {
        if let Some(interrupt) = self.signals.pending.take_if(|_| !self.signals.paused) {
            let directive = if interrupt { "shutdown-on-sigint" } else { "shutdown-on-sigterm" };
            self.end_on_signal(directive, outgoing);
        }
    }

    /// SHUTDOWN.
    pub(crate) fn shutdown(&mut self, from: ThreadId, number: QueryId, command: &BusCommand, outgoing: &mut Outgoing) {
        let words: Vec<Vec<u8>> = command.args[1..].iter().map(|word| word.to_ascii_lowercase()).collect();
        let known: [&[u8]; 7] = [b"safe", b"failover", b"nosave", b"save", b"now", b"force", b"abort"];
        let has = |word: &[u8]| words.iter().any(|given| given == word);
        let bad = words.iter().any(|word| !known.contains(&word.as_slice()));
        if bad || has(b"save") && has(b"nosave") || has(b"abort") && words.iter().any(|word| word != b"abort") {
            return answer(from, number, command, outgoing, |_| Err(Error::Syntax));
        }
        if has(b"failover") && self.part.is_none() {
            let error = Error::new("ERR SHUTDOWN FAILOVER is only supported in cluster mode.");
            return answer(from, number, command, outgoing, |_| Err(error));
        }
        if has(b"abort") {
            let aborted = self.abort_shutdown(outgoing);
            return answer(from, number, command, outgoing, |reply| {
                aborted?;
                reply.ok();
                Ok(())
            });
        }
        log::warn!("User requested shutdown...");
        let options = self.shutdown_options(|word| has(word.as_bytes()));
        self.begin_to_end(options, Some((from, number)), outgoing);
    }

    /// Ends the node because of a signal, as its `directive` says.
    fn end_on_signal(&mut self, directive: &str, outgoing: &mut Outgoing) {
        let words = self.config.words(directive);
        let options = self.shutdown_options(|word| words.contains(&word));
        self.begin_to_end(options, None, outgoing);
    }

    fn shutdown_options(&self, has: impl Fn(&'static str) -> bool) -> ShutdownOptions {
        let save = has("save") || self.has_save_points() && !has("nosave");
        ShutdownOptions {
            save,
            nosave: has("nosave"),
            now: has("now"),
            force: has("force"),
            safe: has("safe"),
            failover: has("failover"),
        }
    }

    /// Raises a fatal signal, whose handler logs it and terminates the process.
    pub(crate) fn crash(signal: i32) -> ! {
        let _ = signal_hook::low_level::raise(signal);
        std::process::abort()
    }

    /// Ends the node, once its replicas have what they lack.
    pub(crate) fn begin_to_end(
        &mut self,
        options: ShutdownOptions,
        command: Option<(ThreadId, QueryId)>,
        outgoing: &mut Outgoing,
    ) {
        if self.is_loading() || self.replication_driver.replication.is_emptied() {
            // There is nothing yet that is not on the disk.
            return self.end_now();
        }
        if let Some(ending) = &mut self.ending {
            ending.commands.extend(command);
            return self.hurry_end(options, outgoing);
        }
        let (deadline, commands) = (now().mono_ms, command.into_iter().collect());
        self.ending =
            Some(Ending { options, deadline, stage: Stage::Failover, step_down: StepDown::default(), commands });
        self.advance_shutdown(outgoing);
    }

    /// Hands the slots over if that was requested, and then waits for the replicas.
    fn step_down(&mut self, outgoing: &mut Outgoing) {
        let Some(ending) = &mut self.ending else { return };
        let (options, timeout) = (ending.options, self.config.number::<u64>("shutdown-timeout") * 1000);
        ending.deadline = now().mono_ms + timeout;
        if let Some(part) = &mut self.part {
            if options.failover
                && let Some(actions) = ending.step_down.advance(&mut part.cluster, now())
            {
                return self.act(actions, Then::Nothing, outgoing);
            }
            if options.safe && part.cluster.is_voting_primary() {
                const UNSAFE: &str = "This is a voting primary. Shutting down may cause the cluster to go down.";
                if !options.force {
                    return self.cannot_end(&format!("{UNSAFE} Can't exit. Add FAILOVER or FORCE."), outgoing);
                }
                log::warn!("{UNSAFE} Exit anyway.");
            }
        }
        if self.replication_driver.replication.is_emptied() {
            // The former primary has started a full sync, and must not save a partial dataset.
            return self.end_now();
        }
        self.enter(Stage::Replicas);
        // What clients are told from now on could not be saved any more.
        self.pause_writes(Holder::Shutdown, FOR_GOOD, outgoing);
        if options.now || timeout == 0 || self.replication_driver.replication.is_all_there() {
            return self.leave_replicas(outgoing);
        }
        log::info!("Waiting for replicas before shutting down.");
        self.with_replication(outgoing, |replication| replication.ask_for_acks());
    }

    /// Goes by a second demand for the end, where that wants less than the first.
    fn hurry_end(&mut self, options: ShutdownOptions, outgoing: &mut Outgoing) {
        let Some(ending) = &mut self.ending else { return };
        ending.options.save &= !options.nosave;
        ending.options.force |= options.force;
        match ending.stage {
            Stage::Failover if options.now => {
                ending.options = ShutdownOptions {
                    now: true,
                    failover: options.failover,
                    save: ending.options.save || options.save,
                    ..ending.options
                };
                self.step_down(outgoing);
            }
            Stage::Replicas if options.now => {
                ending.options.save |= options.save;
                self.leave_replicas(outgoing);
            }
            Stage::Snapshot if options.nosave => {
                self.then_after_save(After::End, After::Nothing);
                self.end(outgoing);
            }
            _ => {}
        }
    }

    /// The regular work.
    pub(crate) fn tick_shutdown(&mut self, outgoing: &mut Outgoing) {
        self.heed_signal(outgoing);
        self.advance_shutdown(outgoing);
    }

    /// Looks whether the replicas have all there is, and whether nothing is written any more.
    pub(crate) fn advance_shutdown(&mut self, outgoing: &mut Outgoing) {
        let Some(ending) = &self.ending else { return };
        let stands_still = self.pause.holds();
        match ending.stage {
            Stage::Failover => self.step_down(outgoing),
            Stage::Replicas
                if stands_still && self.replication_driver.replication.is_all_there() || ending.left() == 0 =>
            {
                self.leave_replicas(outgoing);
            }
            Stage::Writes(until) if stands_still || !ending.options.save && now().mono_ms >= until => {
                self.save_or_end(ending.options, outgoing);
            }
            _ => {}
        }
    }

    /// Replicas have what they will get.
    fn leave_replicas(&mut self, outgoing: &mut Outgoing) {
        self.replication_driver.replication.report_lagging();
        self.enter(Stage::Writes(now().mono_ms + WRITES_PATIENCE_MS));
        self.advance_shutdown(outgoing);
    }

    fn enter(&mut self, stage: Stage) {
        if let Some(ending) = &mut self.ending {
            ending.stage = stage;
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
        self.enter(Stage::Snapshot);
        self.save_and_end(outgoing);
    }

    /// The data could not be saved.
    pub(crate) fn cannot_save(&mut self, outgoing: &mut Outgoing) {
        if self.ending.as_ref().is_some_and(|ending| ending.options.force) {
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

    fn abort_shutdown(&mut self, outgoing: &mut Outgoing) -> Result<(), Error> {
        let signalled = self.signals.pending.take().is_some();
        if self.ending.is_none() && !signalled {
            return Err(Error::new("ERR No shutdown in progress."));
        }
        if self.ending.as_ref().is_some_and(|ending| ending.stage == Stage::Log) {
            return Err(Error::new("ERR It is too late to abort the shutdown: the files are being closed."));
        }
        log::info!("Shutdown manually aborted.");
        self.give_up_end(outgoing);
        Ok(())
    }

    fn give_up_end(&mut self, outgoing: &mut Outgoing) {
        let Some(ending) = self.ending.take() else { return };
        self.then_after_save(After::End, After::Nothing);
        self.pause_writes(Holder::Shutdown, None, outgoing);
        for (to, number) in ending.commands {
            let error = Error::new("ERR Errors trying to SHUTDOWN. Check logs.");
            outgoing.push((to, Message::Answer(number, Answer::Reply(Err(error)))));
        }
    }

    /// Ends the node when its log has what was said to be in it.
    pub(crate) fn end(&mut self, outgoing: &mut Outgoing) {
        self.enter(Stage::Log);
        self.ask_all(&Query::Barrier, Then::CloseLog, outgoing);
    }

    /// All is on the disk that was to be.
    pub(crate) fn end_now(&mut self) {
        service::tell_stopping(&self.config);
        self.listeners.close();
        self.remove_unfinished();
        if let Some(part) = &mut self.part {
            part.save_rest();
        }
        log::warn!("Redis is now ready to exit, bye bye...");
        // Nobody looks after the log any more.
        self.drain.drain();
        self.over = true;
        // The thread may be asleep until somebody wants something.
        self.replication_driver.wake();
    }
}
