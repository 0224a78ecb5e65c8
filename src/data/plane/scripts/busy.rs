//! *Busy* scripts: those that have run for longer than `busy-reply-threshold`. Part of [`run`](crate::scripts::run).
//!
//! As in Redis, every connection gets BUSY until the script ends or is killed, so the script's core notifies the other cores. A
//! handshake ensures that no core replies BUSY once a client can know that the script has ended:
//!
//! ```text
//! script's core                other cores
//!   finished      -- Ending -->  stall commands instead of replying BUSY
//!                 <-- Acked ---
//!   reply, unlock -- Over ---->  resume stalled clients
//! ```

use crate::Plane;
use crate::holds::Reason;
use crate::message::hop::{HopBatch, Watched, Work};
use crate::message::query::Query;
use crate::message::script::{BusyStatus, Kill, SlowScript};
use crate::message::{Message, Notice, Stalled, ThreadId};
use crate::scripts::Scripts;
use crate::scripts::job::{Ended, Job};
use bumpalo::Bump;
use coreslot_base::ids::ClientRef;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use std::sync::Arc;

/// One core's view of the busy scripts on all cores.
#[derive(Default)]
pub(crate) struct BusyScripts {
    /// Each busy script, with its core and whether it is in the final handshake.
    known: Vec<(ThreadId, Arc<SlowScript>, bool)>,
    /// This core's busy script after it has finished, and the number of cores that have yet to acknowledge `Ending`.
    ending: Option<(Ended, usize)>,
}

impl BusyScripts {
    /// Applies a status message. Returns this core's script once all cores have acknowledged that it has finished.
    fn update(&mut self, from: ThreadId, status: &BusyStatus) -> Option<Ended> {
        match status {
            BusyStatus::Busy(slow) => self.known.push((from, slow.clone(), false)),
            BusyStatus::Ending => self.known.iter_mut().for_each(|(core, _, is_ending)| *is_ending |= *core == from),
            BusyStatus::Acked => self.ending.as_mut().expect("an acknowledgement follows `Ending`").1 -= 1,
            BusyStatus::Over => self.known.retain(|(core, ..)| *core != from),
        }
        self.ending.take_if(|(_, missing)| *missing == 0).map(|(ended, _)| ended)
    }

    /// Returns whether this core's script waits for acknowledgements.
    pub(super) fn awaits_acks(&self) -> bool {
        self.ending.is_some()
    }
}

impl Scripts {
    /// Returns the local client that is waiting for the reply to this core's current script, if there is one.
    pub(crate) fn unanswered_client(&self) -> Option<ClientRef> {
        self.job.as_ref().or(self.busy.ending.as_ref().map(|(ended, _)| &ended.job))?.caller.client()
    }

    /// Returns whether any core has a busy script.
    #[inline]
    pub fn is_busy(&self) -> bool {
        !self.busy.known.is_empty()
    }

    /// Returns whether all busy scripts are in their final handshake, during which commands stall.
    pub fn is_ending(&self) -> bool {
        self.is_busy() && self.busy.known.iter().all(|(.., is_ending)| *is_ending)
    }

    /// Returns whether a hop batch must be rejected with BUSY. A batch that belongs to a round waits instead, because other cores
    /// may already have executed their part of the round, unless it has only parts that are safe to refuse. A batch also waits if
    /// it contains commands pipelined by the script's own client.
    pub(crate) fn refuses(&self, from: ThreadId, batch: &HopBatch) -> bool {
        let has_same_client = |job: &Job| {
            from == job.origin.core.into() && batch.commands.iter().any(|entry| entry.client == job.origin.client)
        };
        self.is_busy()
            && !self.is_ending()
            && (batch.envelope.round.is_none()
                || batch.has_only_parts() && batch.work.parts().all(|part| part.verdict.is_none()))
            && !self.job.as_deref().is_some_and(has_same_client)
    }

    /// Returns the BUSY error for the running script or function.
    pub fn busy_error(&self) -> Error {
        let is_function = match &self.job {
            Some(job) => job.script.is_function,
            None => self.busy.known.first().is_some_and(|(_, slow, _)| slow.is_function),
        };
        Error::new(if is_function { BUSY_FUNCTION } else { BUSY_SCRIPT })
    }

    /// Returns the function that has exceeded `busy-reply-threshold` on any core. As in Redis, a running function is not reported
    /// until it exceeds the threshold.
    ///
    /// # Errors
    ///
    /// If the busy script is not a function.
    pub(crate) fn running_function(&self) -> Result<Option<SlowScript>, Error> {
        if !self.is_busy() {
            return Ok(None);
        }
        match (&self.job, self.busy.known.first()) {
            (Some(job), _) if job.script.is_function => Ok(Some(job.describe())),
            (None, Some((_, slow, _))) if slow.is_function => Ok(Some(SlowScript::clone(slow))),
            (None, None) => Ok(None),
            _ => Err(self.busy_error()),
        }
    }

    /// Handles SCRIPT KILL or FUNCTION KILL on this core.
    pub(crate) fn kill(&mut self, function: bool) -> Kill {
        match &self.job {
            None => return Kill::NotBusy,
            // Do not kill a script that is only waiting for other cores: in Redis it would already have finished.
            Some(job) if !job.progress.busy && job.session.is_none() && !self.wants_time() => {
                return Kill::NotBusy;
            }
            Some(job) if job.progress.wrote => return Kill::Unkillable,
            Some(job) if job.script.is_function != function => return Kill::OtherKind,
            Some(_) => {}
        }
        self.job_mut().progress.restarts = false;
        self.runtime.engine().kill();
        log::warn!("Lua script killed by user with SCRIPT KILL.");
        self.job_mut().clear_debugger_stop();
        Kill::Done
    }

    /// Returns whether a kill must be deferred because the script is not yet busy. Redis processes SCRIPT KILL and FUNCTION KILL
    /// only once the script is busy or finished. If `busy-reply-threshold` is 0, kills are never deferred.
    pub(crate) fn is_early_kill(&self, query: &Query, settings: &Settings) -> bool {
        let is_below_threshold = |job: &Job| !job.progress.busy && job.session.is_none();
        matches!(query, Query::KillScript { .. })
            && self.wants_time()
            && settings.busy_reply_threshold > 0
            && self.job.as_deref().is_some_and(is_below_threshold)
    }
}

impl Plane {
    /// Returns whether a script on any core has exceeded `busy-reply-threshold`.
    #[doc(hidden)]
    pub fn has_busy_script(&self) -> bool {
        self.scripts.is_busy()
    }

    /// Logs and broadcasts that the running script is busy, once it crosses the threshold.
    pub(crate) fn check_busy_script(&mut self, bump: &Bump) {
        let now = (self.options.clock)();
        let threshold = self.settings.busy_reply_threshold;
        let can_become_busy = |job: &Job| !job.progress.busy && threshold > 0 && job.session.is_none();
        let Some(job) = self.scripts.job.as_deref_mut().filter(|job| can_become_busy(job)) else { return };
        let elapsed_ms = now.saturating_sub(job.began_ns) / 1_000_000;
        if elapsed_ms < threshold {
            return;
        }
        job.progress.busy = true;
        let slow = Arc::new(job.describe());
        log::warn!(
            "Slow script detected: still in execution after {elapsed_ms} milliseconds. You can try killing the script \
             using the {} command. Script name is: {}.",
            if slow.is_function { "FUNCTION KILL" } else { "SCRIPT KILL" },
            String::from_utf8_lossy(&slow.name)
        );
        self.announce_script_status(BusyStatus::Busy(slow), bump);
        self.answer_early_kills();
    }

    /// Starts the final handshake for this core's busy script.
    pub(crate) fn busy_script_done(&mut self, mut ended: Ended, bump: &Bump) {
        ended.job.withdraw(&mut self.stores);
        self.scripts.busy.ending = Some((ended, self.options.cores - 1));
        self.announce_script_status(BusyStatus::Ending, bump);
    }

    fn announce_script_status(&mut self, status: BusyStatus, bump: &Bump) {
        self.outbox.broadcast(|| Notice::BusyScript(status.clone()));
        self.handle_script_status(self.core().into(), status, bump);
    }

    /// Handles a busy script status message.
    pub(crate) fn handle_script_status(&mut self, from: ThreadId, status: BusyStatus, bump: &Bump) {
        let ended = self.scripts.busy.update(from, &status);
        self.holds.set_check(Reason::BusyScript, self.scripts.is_busy());
        if let Some(ended) = ended {
            self.announce_script_status(BusyStatus::Over, bump);
            self.finish_script(ended, bump);
        } else if matches!(status, BusyStatus::Ending) && from != self.core().into() {
            self.outbox.notify(from, Notice::BusyScript(BusyStatus::Acked));
        } else if matches!(status, BusyStatus::Busy(_)) {
            self.refuse_deferred(bump);
            for client in self.clients.references() {
                self.completion().answer_watches(client.index);
            }
            self.release_held(bump);
        }
    }

    /// Replies BUSY to the deferred commands that need not wait. The other messages keep their order.
    fn refuse_deferred(&mut self, bump: &Bump) {
        for Stalled { from, stamp, message } in self.cross_core.lock.take_deferred(|_| true) {
            let rest = match message {
                Message::Hop(batch) if self.scripts.refuses(from, &batch) => {
                    self.refuse_as_busy(from, batch, bump).map(Message::Hop)
                }
                other => Some(other),
            };
            rest.into_iter().for_each(|message| self.cross_core.lock.defer(Stalled { from, stamp, message }));
        }
    }

    /// Replies BUSY to the commands of a batch. As in Redis, WATCH is not refused: returns a batch of those, which takes the place of
    /// `batch` and waits for the store.
    #[cold]
    pub(crate) fn refuse_as_busy(
        &mut self,
        from: ThreadId,
        mut batch: Box<HopBatch>,
        bump: &Bump,
    ) -> Option<Box<HopBatch>> {
        let HopBatch { envelope, commands, arguments, replies, ends, work, pass, .. } = &mut *batch;
        work.fill(commands.len());
        if work.iter().all(|work| matches!(work, Work::Watch(_))) {
            return Some(batch);
        }
        let (error, mut rest) = (self.scripts.busy_error(), arguments.read(&arguments.spans, bump));
        let mut watches: Option<Box<HopBatch>> = None;
        for (entry, work) in commands.iter().zip(work.iter_mut()) {
            let args = rest.split_off(..entry.argc as usize).unwrap_or_default();
            match work {
                Work::Part(part) => part.refuse(error.clone()),
                Work::Watch(watched) => {
                    debug_assert!(envelope.round.is_none(), "a round with a WATCH waits whole");
                    *watched = Watched::Later;
                    let kept = watches.get_or_insert_default();
                    kept.envelope.stamp = envelope.stamp;
                    kept.envelope.acl_version = envelope.acl_version;
                    kept.pass = pass.clone();
                    kept.push_work(*entry, Work::Watch(Watched::Nothing), args, &arguments.long);
                }
                Work::Command(_) | Work::Wake(_) | Work::Script(_) => replies.extend(self.stats.error_reply(&error)),
            }
            ends.push(replies.len());
        }
        self.send_back(from, batch);
        watches
    }

    /// Processes the SCRIPT KILL and FUNCTION KILL requests that were deferred because the script was not yet busy.
    pub(crate) fn answer_early_kills(&mut self) {
        for (from, number, query) in std::mem::take(&mut self.scripts.early_kills) {
            self.asked(from, number, query);
        }
    }
}

/// The error while a script is busy.
pub(crate) const BUSY_SCRIPT: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
/// The error while a function is busy.
pub(crate) const BUSY_FUNCTION: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
