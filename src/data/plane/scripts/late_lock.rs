//! Late locks: a running script locks further shards. Part of [`run`](crate::data::plane::scripts::run) and
//! [`locking`](crate::data::plane::cross_core::locking).
//!
//! A script may access undeclared keys in any local slot. By then it holds shards, so it cannot follow the lock order,
//! and its writes cannot be rolled back. Its request therefore preempts others:
//!
//! ```text
//! script's core     shard's owner               lock holder
//!   -- LateLock -->   if locked: -- Recall -->    still acquiring: releases its locks and restarts
//!                                                 executing: finishes and unlocks as usual
//!                                                 waiting for a late lock: one of the two yields
//!   <-- Granted ---   on unlock, ahead of the queue
//! ```
//!
//! In a conflict, the higher [`Priority`](crate::data::plane::message::script::Priority) wins, then the lower core. The
//! loser restarts with all shards locked, which is possible only before its first write. These rules ensure that at
//! most one script that may need more shards has written:
//! - A script that has needed a late lock before is *multi-core*, and locks all shards up front.
//! - A script confined to its slot, by its flags or by [static analysis](crate::data::script::reach), needs nothing.
//! - Any other takes the node's single *permit* before its first write. This needs no messages, and delays only such
//!   scripts. If the permit stays taken, it locks all shards instead, because the holder may be waiting for this one.
//!
//! The exception is a script confined by its flags that writes and then, for the first time, reads the whole keyspace
//! (`DBSIZE`, `KEYS`). If it must yield, that call fails and its writes remain.
//!
//! There is no deadlock: a late lock waits only for running work or another late lock. The request that closes a cycle
//! sends a recall to a waiting holder, and one of the two yields.

use crate::base::ids::{BorrowId, CoreId};
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::message::script::LateLock;
use crate::data::plane::message::{Message, Notice};
use crate::data::plane::request::{Command, Request, Run, command_keys};
use crate::data::plane::scripts::job::{Caller, Job, Reach, Scripts};
use crate::data::plane::shard_lock::Holder;
use crate::data::plane::shard_lock::Purpose;
use crate::data::script::reach::{concerns_all_keys, keeps_to_keys};
use crate::resp::Error;
use crate::slot::Slot;
use bumpalo::Bump;
use smallvec::SmallVec;

/// For how many turns a script waits for the permit.
const PERMIT_TURNS: u32 = 200;

impl Plane {
    /// Returns whether a script's command needs a shard that this core does not hold.
    pub(crate) fn lacks_stores(&mut self, request: &Request<'_>, command: &Command) -> bool {
        if matches!(command.run, Run::Node(_)) && concerns_all_keys(command.spec) {
            return !self.cores_away().is_empty();
        }
        slots_of(request, command).iter().any(|slot| self.stores.at(self.routes.owners().of(*slot)).is_none())
    }

    fn cores_away(&mut self) -> Vec<CoreId> {
        self.all_cores().into_iter().filter(|core| self.stores.at(*core).is_none()).collect()
    }

    /// Requests all missing shards at once, because a second late lock could be denied after the script has written.
    pub(crate) fn lock_late(&mut self, bump: &Bump) {
        let cores = self.cores_away();
        let id = self.cross_core.requests.start(cores, (Purpose::RunningScript, self.cross_core.gate.enter()));
        self.scripts.job.as_mut().expect("a script is running").progress.late_lock = Some(id);
        self.acquire_next(id, bump);
    }

    /// Returns a script's initial reach. If it is unknown, accesses are compared with the declared keys.
    pub(crate) fn reach_of(&self, caller: &Caller, name: &[u8], keys: &[&[u8]]) -> Reach {
        let matters = self.options.cores > 1 && self.settings.cluster_enabled && !matches!(caller, Caller::Primary);
        if !matters || self.scripts.only_named.has(name) {
            return Reach::Known;
        }
        if self.scripts.unconfined.has(name) {
            return Reach::Further;
        }
        Reach::Named(keys.iter().map(|key| Box::from(*key)).collect())
    }

    /// Returns whether the running script needs the permit before it calls this command, its first that writes.
    pub(crate) fn needs_permit(&mut self, command: &Command) -> bool {
        let Some(job) = &self.scripts.job else { return false };
        let is_known = job.progress.reach == Reach::Known || job.progress.acted || job.script.in_transaction;
        !is_known
            && !command.spec.is(flag::READONLY)
            && (0..self.options.cores).any(|core| self.stores.at(CoreId(core as u8)).is_none())
    }

    /// Takes the permit for a call that has `waited` so many turns. If it returns false, the call is repeated later.
    pub(crate) fn take_permit(&mut self, waited: u32, bump: &Bump) -> bool {
        let progress = &mut self.scripts.job.as_mut().expect("a script is running").progress;
        progress.permit = self.options.common.script_permit.try_take();
        match progress.permit {
            Some(_) => return true,
            None if waited < PERMIT_TURNS => progress.permit_waits = waited + 1,
            None => self.lock_late(bump),
        }
        false
    }

    /// Records whether this command accesses undeclared keys.
    pub(crate) fn note_reach(&mut self, request: &Request<'_>, command: &Command) {
        let Some(job) = &mut self.scripts.job else { return };
        if let Reach::Named(named) = &job.progress.reach
            && job.may_cross_slots()
            && command_keys(command, request.args).into_iter().any(|key| !named.iter().any(|named| **named == *key))
        {
            job.progress.reach = Reach::Further;
        }
    }

    /// Records whether a finished script is confined to the slot of its declared keys.
    pub(crate) fn record_final_reach(&mut self, job: &Job) {
        if job.progress.reach == Reach::Further && job.may_cross_slots() && !self.scripts.unconfined.has(job.name()) {
            self.scripts.unconfined.insert(job.name());
        }
        if matches!(job.progress.reach, Reach::Named(_))
            && !job.progress.restarts
            && self.is_confined(job)
            && self.scripts.only_named.insert(job.name())
        {
            self.outbox.broadcast(|| Notice::NarrowScript(job.name().into()));
        }
    }

    /// Returns whether no run of a script can use keys of other slots.
    fn is_confined(&mut self, job: &Job) -> bool {
        let Scripts { known, unconfined, .. } = &mut self.scripts;
        let text = known.find(job.name()).filter(|_| !job.script.is_function && !unconfined.has(job.name()));
        let is_confined = !job.may_cross_slots() || text.is_some_and(|(_, script)| keeps_to_keys(&script.body));
        if !is_confined {
            unconfined.insert(job.name());
        }
        is_confined
    }

    /// Marks the running script as multi-core on all cores.
    pub(crate) fn note_multi_core(&mut self) {
        let Some(job) = &mut self.scripts.job else { return };
        job.progress.reach = Reach::Further;
        let name = job.name().to_vec();
        if self.scripts.multi_core.insert(&name) {
            self.outbox.broadcast(|| Notice::MultiCoreScript(name.as_slice().into()));
        }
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
            _ if can_restart => self.restart_request(request, bump),
            // The script's own recall, for a store that is already being returned.
            Some(_) if late.from == from => {}
            Some(mine) if late.goes_before(mine) => self.denied(mine.number, bump),
            Some(_) => self.outbox.send(late.from, Message::Denied(late.number)),
            None => {}
        }
    }

    /// Resumes the script with its newly locked shards.
    pub(crate) fn late_lock_granted(&mut self, cores: &[CoreId], bump: &Bump) {
        if let Some(job) = &mut self.scripts.job {
            job.progress.late_lock = None;
        }
        self.keep_for_script(cores);
        self.call_again(bump);
    }

    /// Handles the denial of the running script's late lock.
    pub(crate) fn denied(&mut self, number: BorrowId, bump: &Bump) {
        let Some(job) = self.scripts.job.as_mut().filter(|job| job.progress.late_lock == Some(number)) else {
            return;
        };
        job.progress.late_lock = None;
        job.progress.restarts = job.may_restart();
        let restarts = job.progress.restarts;
        self.cancel_request(number);
        let reply = match self.scripts.engine.as_deref_mut().filter(|_| restarts) {
            Some(engine) => {
                engine.kill();
                restart_reply()
            }
            None => self.stats.error_reply(&Error::new(DENIED)),
        };
        self.answer_call(reply, bump);
    }
}

/// Returns the error reply that aborts a script for a restart.
pub(crate) fn restart_reply() -> Vec<u8> {
    format!("-{DENIED}\r\n").into_bytes()
}

/// The error for a script that must yield.
const DENIED: &str = "TRYAGAIN Script attempted to access keys that another script is using; \
                      scripts should name the keys they use";

/// Returns the slot of each key of a call. The request has already hashed a single key.
pub(super) fn slots_of(request: &Request<'_>, command: &Command) -> SmallVec<[Slot; 8]> {
    match request.key {
        Some(key) if command.is_simple => SmallVec::from_slice(&[key.slot]),
        _ => command_keys(command, request.args).into_iter().map(Slot::of_key).collect(),
    }
}
