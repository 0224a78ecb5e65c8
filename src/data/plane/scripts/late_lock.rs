//! Late locks: a running script locks further shards. Part of [`run`](crate::scripts::run) and
//! [`locking`](crate::cross_core::locking).
//!
//! A script may access undeclared keys in any local slot. By then it already holds shards, so it cannot request all its locks at
//! once, which is how other work avoids deadlocks. The new shards may also reflect a later point in time than those that it has
//! already read. If the script has only read so far, it therefore restarts with all shards locked. Writes cannot be rolled back,
//! so a script that has written instead preempts other lock requests:
//!
//! ```text
//! script's core     shard's owner               lock holder
//!   -- LateLock -->   if locked: -- Recall -->    still acquiring: releases its locks and restarts
//!                                                 executing: finishes and unlocks as usual
//!                                                 waiting for a late lock: one of the two yields
//!   <-- Granted ---   on unlock, ahead of the queue
//! ```
//!
//! If two scripts need each other's shards, [`Priority`](crate::message::script::Priority) decides: the holder of
//! the permit (see below) wins, and otherwise the script on the lower-numbered core. The loser's call fails. To avoid such
//! conflicts, the following rules ensure that of the scripts that may need more shards, only one at a time is writing:
//! - A script that has needed another shard before is *multi-core*, and locks all shards up front.
//! - A script that [static analysis](coreslot_script::reach) or `cluster-confine-scripts` confines to its slot never needs
//!   another shard.
//! - Any other script takes the node's single *permit* before its first write. This needs no messages, and delays only
//!   other scripts that need the permit. If the permit stays unavailable, the script restarts with all shards locked, because
//!   the permit's holder may be waiting for this script's shard. It also waits for the rounds in flight (`round_lock.rs`).
//!
//! There is no deadlock: a late lock waits only for running work or another late lock. If a request would complete a cycle of
//! waiting scripts, its recall reaches a script that is itself waiting, and one of those two scripts yields.

use crate::Plane;
use crate::message::hop::ConfinedBy;
use crate::message::script::LateLock;
use crate::message::{Message, Notice};
use crate::request::{Command, Request, Run, slots_of};
use crate::scripts::job::{Job, Reach};
use crate::shard_lock::Holder;
use crate::shard_lock::Purpose;
use bumpalo::Bump;
use coreslot_base::ids::{BorrowId, CoreId};
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_resp::Error;
use coreslot_script::Step;
use coreslot_script::reach::concerns_all_keys;

impl Plane {
    /// Acquires the shards or the permit for a call that has already waited for `waited` turns. Returns false if the
    /// script must suspend.
    pub(super) fn acquire_for_call(&mut self, request: &Request<'_>, command: &Command, waited: u32) -> bool {
        if self.lacks_stores(request, command) {
            self.scripts.job_mut().progress.reach = Reach::Further;
            let name = Box::from(self.scripts.job().name());
            if self.scripts.confinement.learn(&name, false) {
                self.outbox.broadcast(|| Notice::ScriptReach(name.clone(), false));
            }
            self.acquire_all();
            return false;
        }
        let job = self.scripts.job_mut();
        if job.needs_permit(command) && !job.holds_all(self.options.cores) {
            // On a replica, the primary's writes are rounds that cannot be excluded.
            if !self.settings.cluster_enabled || self.role.state().replica {
                self.acquire_all();
                return false;
            }
            let Some(permit) = self.options.common.script_permit.try_take() else {
                if waited < Threshold::PermitTurns.get() as u32 {
                    job.progress.permit_waits = waited + 1
                } else {
                    self.acquire_all()
                }
                return false;
            };
            let rounds = &self.options.common.rounds;
            let Some(no_rounds) = (!job.is_in_round()).then(|| rounds.try_exclude()).flatten() else {
                // The round of a script that its sender took for confined waits for it.
                if job.caller.confined_by() == ConfinedBy::Nothing {
                    job.progress.awaits_rounds = Some(rounds.exclude_new(self.options.core));
                }
                self.acquire_all();
                return false;
            };
            job.progress.permit = Some((no_rounds, permit));
        }
        job.note_keys(command, request.args);
        true
    }

    /// Returns whether a script's command needs a shard that the script does not hold.
    fn lacks_stores(&mut self, request: &Request<'_>, command: &Command) -> bool {
        let has_pattern = !self.settings.cluster_enabled && command.spec.reaches_any_key(request.args);
        if has_pattern || matches!(command.run, Run::Node(_)) && concerns_all_keys(command.spec) {
            return !self.scripts.job().missing_shards(&mut self.stores, self.options.cores).is_empty();
        }
        // `has_keys` excludes sharded pub/sub commands such as SPUBLISH, whose channels have a slot but need no store.
        slots_of(request, command)
            .iter()
            .any(|slot| !self.scripts.job().holds(self.routes.owners().of(*slot), &mut self.stores))
            && command.spec.has_keys()
    }

    /// Restarts the script if it has had no side effects. Otherwise requests the missing shards.
    fn acquire_all(&mut self) {
        let job = self.scripts.job_mut();
        if job.may_restart() {
            (job.progress.restarts, job.progress.is_aborting_call) = (true, true);
            return self.scripts.runtime.engine().kill();
        }
        RarePath::LateLock.reached();
        let cores = self.scripts.job().missing_shards(&mut self.stores, self.options.cores);
        let id = self.cross_core.requests.start(cores, (Purpose::RunningScript, self.cross_core.gate.enter()));
        self.scripts.job_mut().progress.late_lock = Some(id);
        self.request_next_late(id);
    }

    /// Requests the running script's next missing shard.
    pub(crate) fn request_next_late(&mut self, number: BorrowId) {
        let core = self.cross_core.requests.next_shard(number).expect("a shard is missing");
        debug_assert!(core != self.core(), "a script holds the shard of its core");
        self.outbox.send(core, Message::LateLock { number, priority: self.scripts.job().priority() });
    }

    /// Handles a late lock request for this core's shard.
    pub(crate) fn late_lock_requested(&mut self, late: LateLock, bump: &Bump) {
        if !self.cross_core.lock.is_locked() {
            return self.grant_shard(late.from, late.number, None);
        }
        self.cross_core.lock.enqueue_late(late);
        match self.cross_core.lock.holder() {
            Some(Holder::Request(core, request)) if core != self.core().into() => {
                self.outbox.send(core, Message::Recall { request, late })
            }
            Some(Holder::Request(_, request)) => self.recalled(request, late, bump),
            _ => self.recalled(BorrowId::default(), late, bump),
        }
    }

    /// Handles the recall of a shard held by one of this core's requests or by its script.
    pub(crate) fn recalled(&mut self, request: BorrowId, late: LateLock, bump: &Bump) {
        let from = self.core().into();
        let own = |job: &Job| job.progress.late_lock.map(|number| LateLock { from, number, priority: job.priority() });
        let can_restart =
            !matches!(self.cross_core.requests.get(request), None | Some((_, (Purpose::RunningScript, _))));
        match self.scripts.job.as_deref().and_then(own) {
            _ if can_restart => {
                RarePath::LockPreempted.reached();
                self.restart_request(request, bump)
            }
            // Ignore a recall caused by this core's own script: the store is already being returned to its owner.
            Some(_) if late.from == from => {}
            Some(mine) if late.has_priority_over(mine) => self.denied(mine.number, bump),
            Some(_) => self.outbox.send(late.from, Message::Denied(late.number)),
            None => {}
        }
    }

    /// Resumes the script with its newly locked shards.
    pub(crate) fn late_lock_granted(&mut self, cores: &[CoreId], bump: &Bump) {
        self.options.common.late_locks.take();
        let job = self.scripts.job_mut();
        job.progress.late_lock = None;
        job.hold(cores);
        let client = job.caller.client().filter(|_| job.script.in_transaction).and_then(|it| self.clients.get_mut(it));
        let transaction_cores = client.and_then(|client| client.session.multi.as_mut()?.running.as_mut());
        transaction_cores.unwrap_or(&mut job.cores).extend(cores);
        self.resume_script(Step::Call, bump);
    }

    /// Handles the denial of the running script's late lock.
    pub(crate) fn denied(&mut self, number: BorrowId, bump: &Bump) {
        let Some(job) = self.scripts.job.as_mut().filter(|job| job.progress.late_lock == Some(number)) else {
            return;
        };
        job.progress.late_lock = None;
        self.cancel_request(number);
        let reply = self.stats.error_reply(&Error::new(DENIED));
        self.answer_call(reply, bump);
    }
}

/// Returns the error reply that aborts a script for a restart.
pub(crate) fn restart_reply() -> Vec<u8> {
    format!("-{DENIED}\r\n").into_bytes()
}

/// The error for a script that loses a lock conflict with another script.
const DENIED: &str = "TRYAGAIN Script attempted to access keys that another script is using; \
                      scripts should name the keys they use";
