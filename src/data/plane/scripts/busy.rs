//! Scripts that exceed `busy-reply-threshold`. Part of [`run`](crate::data::plane::scripts::run).
//!
//! As in Redis, every connection gets BUSY until the script ends or is killed, so its core notifies the others. A
//! handshake ensures that no core replies BUSY once a client can know that the script has ended:
//!
//! ```text
//! script's core                other cores
//!   finished      -- Ending -->  stall commands instead of replying BUSY
//!                 <-- Acked ---
//!   reply, unlock -- Over ---->  resume stalled clients
//! ```

use crate::data::plane::Plane;
use crate::data::plane::holds::Reason;
use crate::data::plane::message::hop::HopBatch;
use crate::data::plane::message::query::Query;
use crate::data::plane::message::script::{Kill, News, SlowScript};
use crate::data::plane::message::{Message, Notice, Stalled, ThreadId};
use crate::data::plane::scripts::job::{BusyScript, Ended, Ending, Job, Scripts};
use crate::resp::Error;
use bumpalo::Bump;
use std::sync::Arc;

impl Scripts {
    /// Returns whether any core has a busy script.
    #[inline]
    pub fn is_busy(&self) -> bool {
        !self.slow.is_empty()
    }

    /// Returns whether all busy scripts are in their final handshake, during which commands stall.
    pub fn is_ending(&self) -> bool {
        self.is_busy() && self.slow.iter().all(|known| known.ending)
    }

    /// Returns whether a batch gets BUSY. It waits instead if it belongs to a round, which other cores may have run, or
    /// has commands pipelined by the script's own client.
    pub(crate) fn refuses(&self, from: ThreadId, batch: &HopBatch) -> bool {
        let is_behind = |job: &Job| {
            from == job.origin.core.into() && batch.commands.iter().any(|entry| entry.client == job.origin.client)
        };
        self.is_busy() && !self.is_ending() && !batch.in_round && !self.job.as_deref().is_some_and(is_behind)
    }

    /// Returns the BUSY error for the running script or function.
    pub fn busy_error(&self) -> Error {
        let is_function = match &self.job {
            Some(job) => job.script.is_function,
            None => self.slow.first().is_some_and(|known| known.slow.is_function),
        };
        Error::new(if is_function { BUSY_FUNCTION } else { BUSY_SCRIPT })
    }

    /// Returns the busy function on any core. One that is not yet busy is invisible, as in Redis.
    ///
    /// # Errors
    ///
    /// If the busy script is not a function.
    pub(crate) fn running_function(&self) -> Result<Option<SlowScript>, Error> {
        if !self.is_busy() {
            return Ok(None);
        }
        match (&self.job, self.slow.first()) {
            (Some(job), _) if job.script.is_function => Ok(Some(job.describe())),
            (None, Some(known)) if known.slow.is_function => {
                let SlowScript { name, is_function, args, began_ns } = &*known.slow;
                Ok(Some(SlowScript {
                    name: name.clone(),
                    is_function: *is_function,
                    args: args.clone(),
                    began_ns: *began_ns,
                }))
            }
            (None, None) => Ok(None),
            _ => Err(self.busy_error()),
        }
    }
}

impl Plane {
    /// Logs and broadcasts that the running script is busy, once it crosses the threshold.
    pub(crate) fn warn_of_script(&mut self, bump: &Bump) {
        let now = (self.options.clock)();
        let threshold = self.settings.busy_reply_threshold;
        let may_be = |job: &Job| !job.progress.busy && threshold > 0 && job.session.is_none();
        let Some(job) = self.scripts.job.as_deref_mut().filter(|job| may_be(job)) else { return };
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
        self.outbox.broadcast(|| Notice::BusyScript(News::Busy(slow.clone())));
        self.script_is_busy(self.core().into(), slow, bump);
        self.answer_early_kills();
    }

    /// Starts the final handshake for this core's busy script.
    pub(crate) fn busy_script_done(&mut self, ended: Ended, bump: &Bump) {
        let unacked = self.options.cores - 1;
        self.scripts.ending = Some(Box::new(Ending { ended, unacked }));
        self.script_is_ending(self.core().into());
        self.outbox.broadcast(|| Notice::BusyScript(News::Ending));
        if unacked == 0 {
            self.all_acked(bump);
        }
    }

    fn all_acked(&mut self, bump: &Bump) {
        let Some(ending) = self.scripts.ending.take() else { return };
        self.outbox.broadcast(|| Notice::BusyScript(News::Over));
        self.script_is_over(self.core().into());
        self.script_ended_late(ending.ended, bump);
    }

    /// Handles a busy script status message.
    pub(crate) fn handle_script_status(&mut self, from: ThreadId, news: News, bump: &Bump) {
        match news {
            News::Busy(slow) => self.script_is_busy(from, slow, bump),
            News::Ending => {
                self.script_is_ending(from);
                self.outbox.notify(from, Notice::BusyScript(News::Acked));
            }
            News::Acked => {
                let Some(ending) = &mut self.scripts.ending else { return };
                ending.unacked -= 1;
                if ending.unacked == 0 {
                    self.all_acked(bump);
                }
            }
            News::Over => self.script_is_over(from),
        }
    }

    fn script_is_ending(&mut self, core: ThreadId) {
        self.scripts.slow.iter_mut().filter(|known| known.core == core).for_each(|known| known.ending = true);
    }

    fn script_is_over(&mut self, core: ThreadId) {
        self.scripts.slow.retain(|known| known.core != core);
        self.holds.set_check(Reason::BusyScript, self.scripts.is_busy());
    }

    /// Records a busy script on `core`, and replies BUSY to waiting commands.
    fn script_is_busy(&mut self, core: ThreadId, slow: Arc<SlowScript>, bump: &Bump) {
        self.scripts.slow.push(BusyScript { core, slow, ending: false });
        self.holds.set_check(Reason::BusyScript, self.scripts.is_busy());
        let hops = self.cross_core.lock.take_deferred(
            |stalled| matches!(&stalled.message, Message::Hop(batch) if self.scripts.refuses(stalled.from, batch)),
        );
        for Stalled { from, message, .. } in hops {
            if let Message::Hop(batch) = message {
                let error = self.scripts.busy_error();
                self.refuse_batch(from, batch, &error, bump);
            }
        }
        self.release_held(bump);
    }

    /// Answers `error` to all commands of a batch that have no answer yet.
    pub(crate) fn refuse_batch(&mut self, from: ThreadId, mut batch: Box<HopBatch>, error: &Error, bump: &Bump) {
        for _ in batch.ends.len()..batch.commands.len() {
            batch.replies.extend(self.stats.error_reply(error));
            batch.ends.push(batch.replies.len());
        }
        self.send_back(from, batch, bump);
    }

    /// Returns whether a kill must be deferred because the script is not yet busy. Redis reads the kill only once the
    /// script is busy or finished. Without a threshold, kills are never deferred.
    pub(crate) fn is_early_kill(&self, query: &Query) -> bool {
        let is_in_time = |job: &Job| !job.progress.busy && job.session.is_none();
        matches!(query, Query::KillScript { .. })
            && self.scripts.wants_time()
            && self.settings.busy_reply_threshold > 0
            && self.scripts.job.as_deref().is_some_and(is_in_time)
    }

    /// Answers deferred kills.
    pub(crate) fn answer_early_kills(&mut self) {
        for (from, number, query) in std::mem::take(&mut self.scripts.early_kills) {
            self.asked(from, number, query);
        }
    }

    /// SCRIPT KILL and FUNCTION KILL, on this core.
    pub(crate) fn kill_script(&mut self, function: bool) -> Kill {
        match &self.scripts.job {
            None => return Kill::NotBusy,
            // It is only waiting for other cores. In Redis it would have finished.
            Some(job) if !job.progress.busy && job.session.is_none() && !self.scripts.wants_time() => {
                return Kill::NotBusy;
            }
            Some(job) if job.progress.wrote => return Kill::Unkillable,
            Some(job) if job.script.is_function != function => return Kill::OtherKind,
            Some(_) => {}
        }
        if let Some((job, engine)) = self.scripts.job.as_mut().zip(self.scripts.engine.as_deref_mut()) {
            job.progress.restarts = false;
            engine.kill();
            log::warn!("Lua script killed by user with SCRIPT KILL.");
        }
        self.resume_debugged_script();
        Kill::Done
    }
}

/// The error while a script is busy.
pub(crate) const BUSY_SCRIPT: &str =
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
/// The error while a function is busy.
pub(crate) const BUSY_FUNCTION: &str =
    "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.";
