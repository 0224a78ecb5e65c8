//! The shutdown state machine. It decides the next step; the controller performs it.

use crate::config::Config;
use crate::controller::Requester;
use crate::controller::rdb::state::has_save_points;
use coreslot_cluster::failover::step_down::StepDown;
use coreslot_cluster::now::Now;
use coreslot_cluster::{Action, Cluster};
use coreslot_cores::bus::driver::Signal;
use coreslot_resp::Error;

/// How long a shutdown without a save waits for in-flight writes. The wait is bounded because a script may never finish.
pub const DRAIN_TIMEOUT_MS: u64 = 500;

const FLAGS: [&str; 6] = ["save", "nosave", "now", "force", "safe", "failover"];

/// The flags of SHUTDOWN, `shutdown-on-sigint` or `shutdown-on-sigterm`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShutdownOptions {
    save: bool,
    /// Overrides `save` in an earlier request.
    nosave: bool,
    /// Do not wait for replicas.
    now: bool,
    /// Exit even if the snapshot cannot be saved.
    force: bool,
    /// Exit only if this node owns no slots.
    safe: bool,
    /// Hand the slots over to a replica first.
    failover: bool,
}

/// What a shutdown is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    Failover,
    Replicas,
    /// Waiting for in-flight writes. The deadline applies only if no snapshot will be saved.
    Writes(u64),
    Snapshot,
    /// Waiting for the AOF to close. The shutdown can no longer be aborted.
    ClosingAof,
}

struct Attempt {
    options: ShutdownOptions,
    /// When to stop waiting for replicas.
    deadline: u64,
    stage: Stage,
    step_down: StepDown,
    has_saved: bool,
    commands: Vec<Requester>,
}

/// What the controller does next.
#[derive(Debug, PartialEq, Eq)]
pub enum ShutdownStep {
    Wait,
    StepDown,
    PauseWrites,
    StopWaitingForReplicas,
    SaveAndExit,
    Save,
    /// Close the AOF after the data cores have submitted their last writes to the commit log. The node then exits.
    CloseAof,
    Exit,
    Cancel,
}

/// The shutdown in progress, if any, and any shutdown signal that has not been handled yet.
#[derive(Default)]
pub struct Shutdown {
    attempt: Option<Attempt>,
    signal: Option<Signal>,
    defers_signals: bool,
    /// The signal that requested the current attempt. Without an attempt, a signal that waits for an AOF rewrite.
    cause: Option<Signal>,
}

impl ShutdownOptions {
    pub fn new(has_save_points: bool, has: impl Fn(&'static str) -> bool) -> Self {
        let [save, nosave, now, force, safe, failover] = FLAGS.map(has);
        ShutdownOptions { save: save || has_save_points && !nosave, nosave, now, force, safe, failover }
    }

    /// Parses the arguments of SHUTDOWN. Returns `None` for ABORT.
    pub fn parse(args: &[Vec<u8>], config: &Config) -> Result<Option<Self>, Error> {
        let count = |flag: &str| args.iter().filter(|arg| arg.eq_ignore_ascii_case(flag.as_bytes())).count();
        let has = |flag: &str| count(flag) > 0;
        if has("abort") && count("abort") == args.len() {
            return Ok(None);
        }
        if FLAGS.into_iter().map(count).sum::<usize>() < args.len() || has("save") && has("nosave") {
            return Err(Error::Syntax);
        }
        if has("failover") && !config.has_bus() {
            return Err(Error::new("ERR SHUTDOWN FAILOVER is only supported in cluster mode."));
        }
        Ok(Some(Self::new(has_save_points(config), has)))
    }
}

impl Shutdown {
    pub fn is_active(&self) -> bool {
        self.attempt.is_some()
    }

    /// Returns whether the final save is queued or running.
    pub fn is_saving(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.stage == Stage::Snapshot)
    }

    fn options(&self) -> ShutdownOptions {
        self.attempt.as_ref().map(|attempt| attempt.options).unwrap_or_default()
    }

    /// Returns how much longer replicas have to catch up.
    pub fn remaining_ms(&self, now: u64) -> Option<u64> {
        self.attempt.as_ref().map(|attempt| attempt.deadline.saturating_sub(now))
    }

    pub fn clients(&self) -> usize {
        self.attempt.as_ref().map_or(0, |attempt| attempt.commands.len())
    }

    /// Sets whether the handling of shutdown signals is postponed, for DEBUG PAUSE-CRON.
    pub fn defer_signals(&mut self, defers: bool) {
        self.defers_signals = defers;
    }

    /// Records a signal. Returns false if the node must exit immediately. That is the case for a SIGINT that arrives while
    /// another signal is pending, or after a shutdown has finished waiting for the replicas.
    pub fn schedule(&mut self, signal: Signal) -> bool {
        let is_saving = self.attempt.as_ref().is_some_and(|attempt| attempt.stage > Stage::Replicas);
        if signal == Signal::Interrupt && (self.signal.is_some() || is_saving) {
            return false;
        }
        self.signal = Some(signal);
        true
    }

    pub fn take_signal(&mut self) -> Option<Signal> {
        self.signal.take_if(|_| !self.defers_signals).inspect(|signal| self.cause = Some(*signal))
    }

    /// Returns whether a signal waits for an AOF rewrite. A service manager sends its signal only once, so it must not be lost.
    pub fn awaits_rewrite(&self) -> bool {
        self.cause.is_some() && self.attempt.is_none()
    }

    /// Schedules the signal that waited for a rewrite.
    pub fn retry_signal(&mut self) {
        self.signal = self.signal.or(self.cause.take());
    }

    /// Starts a shutdown. A second request can only speed up the first.
    pub fn request(&mut self, options: ShutdownOptions, requester: Option<Requester>, now: u64) -> ShutdownStep {
        let Some(attempt) = &mut self.attempt else {
            let (step_down, commands) = (StepDown::default(), requester.into_iter().collect());
            self.attempt =
                Some(Attempt { options, deadline: now, stage: Stage::Failover, step_down, has_saved: false, commands });
            return ShutdownStep::StepDown;
        };
        attempt.commands.extend(requester);
        attempt.options.save &= !options.nosave;
        attempt.options.force |= options.force;
        attempt.options.save |= options.save && options.now && attempt.stage <= Stage::Replicas;
        match attempt.stage {
            Stage::Failover if options.now => {
                (attempt.options.now, attempt.options.failover) = (true, options.failover);
                ShutdownStep::StepDown
            }
            Stage::Replicas if options.now => ShutdownStep::StopWaitingForReplicas,
            Stage::Snapshot if options.nosave => ShutdownStep::CloseAof,
            _ => ShutdownStep::Wait,
        }
    }

    /// Returns whether the final save still waits for departing slots to be emptied. A stalled disk or target can prevent that.
    pub(crate) fn waits_for_deletions(&self, now: u64) -> bool {
        self.attempt.as_ref().is_some_and(|it| matches!(it.stage, Stage::Writes(until) if now < until.max(it.deadline)))
    }

    /// Returns the next step, given whether writes are `drained` and all replicas are `synced`.
    pub fn poll(&self, drained: bool, synced: bool, now: u64) -> ShutdownStep {
        let Some(attempt) = &self.attempt else { return ShutdownStep::Wait };
        match attempt.stage {
            Stage::Failover => ShutdownStep::StepDown,
            Stage::Replicas if drained && synced || now >= attempt.deadline => ShutdownStep::StopWaitingForReplicas,
            Stage::Writes(until) if drained || !attempt.options.save && now >= until => ShutdownStep::SaveAndExit,
            _ => ShutdownStep::Wait,
        }
    }

    /// Advances SHUTDOWN FAILOVER, and resets the deadline for the replicas to catch up. Returns the cluster actions to perform,
    /// or `None` if no failover is in progress.
    pub fn step_down(&mut self, cluster: Option<&mut Cluster>, timeout: u64, now: Now) -> Option<Vec<Action>> {
        let attempt = self.attempt.as_mut()?;
        attempt.deadline = now.mono_ms + timeout;
        attempt.step_down.advance(cluster.filter(|_| attempt.options.failover)?, now)
    }

    /// Decides whether the node may exit in the role that it has after stepping down.
    pub fn check_role(&self, is_voter: bool, is_empty: bool) -> ShutdownStep {
        const UNSAFE: &str = "This is a voting primary. Shutting down may cause the cluster to go down.";
        if self.options().safe && is_voter {
            if !self.options().force {
                return fail(&format!("{UNSAFE} Can't exit. Add FAILOVER or FORCE."));
            }
            log::warn!("{UNSAFE} Exit anyway.");
        }
        // A witness has nothing to save. A node that has flushed its data for a full sync must not save.
        if is_empty { ShutdownStep::Exit } else { ShutdownStep::PauseWrites }
    }

    /// Enters `Stage::Replicas`, and returns whether the shutdown must wait for the replicas to catch up.
    pub fn await_replicas(&mut self, timeout: u64, synced: bool) -> bool {
        self.enter(Stage::Replicas);
        !self.options().now && timeout > 0 && !synced
    }

    /// Returns the step that follows draining the writes. Without FORCE, the shutdown is cancelled if the AOF awaits its first
    /// rewrite (`is_incomplete`) or is outside `dir` (`is_misplaced`).
    pub fn check_aof(&mut self, is_incomplete: bool, is_misplaced: bool) -> ShutdownStep {
        match self.options().force {
            true if is_incomplete => log::warn!("Writing initial AOF. Exit anyway."),
            false if is_incomplete => return fail("Writing initial AOF, can't exit."),
            false if is_misplaced => return fail("The AOF is being moved to another directory, can't exit."),
            _ => {}
        }
        if !self.options().save {
            return ShutdownStep::CloseAof;
        }
        self.enter(Stage::Snapshot);
        ShutdownStep::Save
    }

    /// Returns whether the final snapshot is complete.
    pub fn has_saved(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| attempt.has_saved)
    }

    pub fn on_saved(&mut self, is_saved: bool) -> ShutdownStep {
        self.attempt.iter_mut().for_each(|attempt| attempt.has_saved = is_saved);
        match is_saved {
            true => {}
            false if self.options().force => log::warn!("Error trying to save the DB. Exit anyway."),
            false => return fail("Error trying to save the DB, can't exit."),
        }
        ShutdownStep::CloseAof
    }

    pub fn enter(&mut self, stage: Stage) {
        debug_assert!(self.attempt.as_ref().is_some_and(|attempt| attempt.stage < stage));
        self.attempt.iter_mut().for_each(|attempt| attempt.stage = stage);
    }

    /// Discards a pending signal, and checks that SHUTDOWN ABORT is possible.
    pub fn prepare_abort(&mut self) -> Result<(), Error> {
        match (self.signal.take().or(self.cause.take()), self.attempt.as_ref().map(|attempt| attempt.stage)) {
            (None, None) => Err(Error::new("ERR No shutdown in progress.")),
            (_, Some(Stage::ClosingAof)) => {
                Err(Error::new("ERR It is too late to abort the shutdown: the files are being closed."))
            }
            _ => Ok(()),
        }
    }

    /// Cancels the shutdown in progress, and returns the commands that wait for it. If it failed only because `is_rewrite_due`,
    /// its signal stays pending.
    pub fn cancel(&mut self, is_rewrite_due: bool) -> Option<Vec<Requester>> {
        let has_checked_aof = self.attempt.as_ref().is_some_and(|attempt| matches!(attempt.stage, Stage::Writes(_)));
        self.cause = self.cause.filter(|_| is_rewrite_due && has_checked_aof);
        if self.cause.is_some() {
            log::warn!("The shutdown will be retried after the AOF rewrite. SHUTDOWN ABORT cancels it.");
        }
        self.attempt.take().map(|attempt| attempt.commands)
    }
}

fn fail(reason: &str) -> ShutdownStep {
    log::warn!("{reason}");
    log::warn!("Errors trying to shut down the server. Check the logs for more information.");
    ShutdownStep::Cancel
}
