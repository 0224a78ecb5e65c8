//! A running script takes the stores of other cores. Part of [`run`](crate::data::plane::scripts::run) and
//! [`borrow`](crate::data::plane::cross_core::locking).
//!
//! A script may use keys that it has not named, of any slot that the node has. It learns of them as it runs, when it
//! holds stores already, so it can't ask for others in the order that keeps borrowers from waiting for each other; and
//! what it has written can't be taken back. So it goes before everybody else:
//!
//! ```text
//! script's core        core of a store                     who has that store
//!   -- LateLock -------> away: -- Recall --------------> a borrow that still waits: gives back what it has, and begins anew
//!                                                        ----> what executes: it gives back when it is done, as always
//!                                                        ----> a script that borrows late, too: one of the two gives way
//!   <-- Lent(number) --- as soon as it is home, before anybody else
//! ```
//!
//! Of two scripts that need each other's stores, the one with the higher [`Priority`](crate::data::plane::message::script::Priority)
//! gets them, and on a tie the one on the lower core. The other restarts with all stores, which it can do only before its first
//! write. So at most one script that may still need other stores has written:
//!
//! - A script that was seen to borrow late is *multi-core*, and borrows all stores before it runs.
//! - A script that cannot leave its slot, by its flags or as [its text shows](crate::data::script::reach), needs nothing.
//! - Any other takes the node's one *permit* before its first write. That involves no other core, and delays only scripts of this
//!   kind. If the permit stays taken, it borrows all stores instead: the holder may be waiting for this core's store.
//!
//! The exception is a script that is confined by its flags, writes, and then for the first time reads all keys (`DBSIZE`, `KEYS`).
//! If it has to give way, that call fails and its writes stay.
//!
//! Why late borrows end: one waits only for what executes, which ends by itself, or for another late borrow. Whoever is the
//! last to wait in a ring of them makes its holder hear of it while that waits, and then one of the two gives up.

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
use crate::resp::{Error, Proto};
use crate::slot::Slot;
use bumpalo::Bump;

/// For how many turns a script waits for the permit.
const PERMIT_TURNS: u32 = 200;

impl Plane {
    /// Returns whether a script's command needs a store that is not here.
    pub(crate) fn lacks_stores(&mut self, request: &Request<'_>, command: &Command) -> bool {
        if matches!(command.run, Run::Node(_)) && concerns_all_keys(command.spec) {
            return !self.cores_away().is_empty();
        }
        let keys = command_keys(command, request.args);
        keys.into_iter().any(|key| self.stores.at(self.routes.owners().of(Slot::of_key(key))).is_none())
    }

    fn cores_away(&mut self) -> Vec<CoreId> {
        self.all_cores().into_iter().filter(|core| self.stores.at(*core).is_none()).collect()
    }

    /// Borrows all stores that are not here for the running script: a second late borrow could be denied when it has written already.
    pub(crate) fn borrow_late(&mut self, bump: &Bump) {
        let cores = self.cores_away();
        let id = self.cross_core.requests.start(cores, (Purpose::RunningScript, self.cross_core.gate.enter()));
        self.scripts.job.as_mut().expect("a script is running").progress.late_lock = Some(id);
        self.acquire_next(id, bump);
    }

    /// Returns how far a script may reach that begins; the keys that it names are looked at if that is not known.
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
            None => self.borrow_late(bump),
        }
        false
    }

    /// Takes note of how far the running script reaches with this command, if that is not known.
    pub(crate) fn note_reach(&mut self, request: &Request<'_>, command: &Command) {
        let Some(job) = &mut self.scripts.job else { return };
        if let Reach::Named(named) = &job.progress.reach
            && job.may_cross_slots()
            && command_keys(command, request.args).into_iter().any(|key| !named.iter().any(|named| **named == *key))
        {
            job.progress.reach = Reach::Further;
        }
    }

    /// Takes note of whether the script that is over keeps to the slot of the keys that it names.
    pub(crate) fn judge_reach(&mut self, job: &Job) {
        if job.progress.reach == Reach::Further && job.may_cross_slots() && !self.scripts.unconfined.has(job.name()) {
            self.scripts.unconfined.insert(job.name());
        }
        if matches!(job.progress.reach, Reach::Named(_))
            && !job.progress.begins_anew
            && self.is_confined(job)
            && self.scripts.only_named.insert(job.name())
        {
            for peer in self.other_cores() {
                self.send(peer, Message::Tell(Notice::NarrowScript(job.name().into())));
            }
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

    /// Takes note that the running script is a multi-core one.
    pub(crate) fn note_multi_core(&mut self) {
        let Some(job) = &mut self.scripts.job else { return };
        job.progress.reach = Reach::Further;
        let name = job.name().to_vec();
        if self.scripts.multi_core.insert(&name) {
            for peer in self.other_cores().collect::<Vec<_>>() {
                self.send(peer, Message::Tell(Notice::MultiCoreScript(name.as_slice().into())));
            }
        }
    }

    /// Another core's script wants this core's store, before everybody else.
    pub(crate) fn wanted_late(&mut self, late: LateLock, bump: &Bump) {
        if !self.cross_core.lock.is_locked() {
            return self.grant_shard(late.from, late.number, None);
        }
        self.cross_core.lock.enqueue_late(late);
        match self.cross_core.lock.holder() {
            Some(Holder::Request(core, request)) if core != self.core().into() => {
                self.send(core, Message::Recall { request, late })
            }
            Some(Holder::Request(_, request)) => self.recalled(request, late, bump),
            _ => self.recalled(BorrowId::default(), late, bump),
        }
    }

    /// A late borrow waits for a store that this core has for the borrow of this number, or for its script.
    pub(crate) fn recalled(&mut self, borrow: BorrowId, late: LateLock, bump: &Bump) {
        let from = self.core().into();
        let own = |job: &Job| job.progress.late_lock.map(|number| LateLock { from, number, priority: job.priority() });
        let can_restart =
            !matches!(self.cross_core.requests.get(borrow), None | Some((_, (Purpose::RunningScript, _))));
        match self.scripts.job.as_deref().and_then(own) {
            _ if can_restart => self.restart_request(borrow, bump),
            // The script's own recall, for a store that is already on its way home.
            Some(_) if late.from == from => {}
            Some(mine) if late.goes_before(mine) => self.denied(mine.number, bump),
            Some(_) => self.send(late.from, Message::Denied(late.number)),
            None => {}
        }
    }

    /// The stores that the running script has borrowed late are here.
    pub(crate) fn late_lock_granted(&mut self, cores: &[CoreId], bump: &Bump) {
        if let Some(job) = &mut self.scripts.job {
            job.progress.late_lock = None;
        }
        self.keep_for_script(cores);
        self.call_again(bump);
    }

    /// The running script does not get what it wanted to borrow late under this number.
    pub(crate) fn denied(&mut self, number: BorrowId, bump: &Bump) {
        let Some(job) = self.scripts.job.as_mut().filter(|job| job.progress.late_lock == Some(number)) else {
            return;
        };
        job.progress.late_lock = None;
        job.progress.begins_anew = job.may_begin_anew();
        let begins_anew = job.progress.begins_anew;
        self.cancel_request(number);
        let reply = match self.scripts.engine.as_deref_mut().filter(|_| begins_anew) {
            Some(engine) => {
                engine.kill();
                not_now()
            }
            None => self.error_reply(&Error::new(DENIED), Proto::Resp2),
        };
        self.answer_call(reply, bump);
    }
}

/// Returns what a script hears that is to end and begin anew.
pub(crate) fn not_now() -> Vec<u8> {
    format!("-{DENIED}\r\n").into_bytes()
}

/// What a script is told that has to give way.
const DENIED: &str = "TRYAGAIN Script attempted to access keys that another script is using; \
                      scripts should name the keys they use";
