//! Scripts and functions: the [`runtime`], execution ([`run`]), command calls ([`call`]), locking on demand ([`late_lock`]),
//! timeouts ([`busy`]) and debugging ([`debugger`]).

pub mod busy;
pub mod call;
mod call_rules;
mod confinement;
pub mod debugger;
pub mod job;
pub mod late_lock;
mod proofs;
pub mod run;
pub mod runtime;
mod verbatim;

#[cfg(test)]
mod confinement_tests;
#[cfg(test)]
mod debugger_tests;
#[cfg(test)]
mod exploit_tests;
#[cfg(test)]
mod late_lock_tests;
#[cfg(test)]
mod sharing_tests;

use crate::client::Client;
use crate::client::session::Session;
use crate::client::table::Clients;
use crate::message::ThreadId;
use crate::message::hop::{ConfinedBy, LoggedCall};
use crate::message::query::Query;
use crate::message::script::Change;
use crate::request::{CommandLine, Run};
use crate::round_lock::RoundLock;
use crate::scripts::job::{Job, Reach};
use crate::scripts::proofs::{Proof, Proofs};
use crate::scripts::runtime::Attempt;
use bumpalo::Bump;
use coreslot_base::ids::{BorrowId, ClientRef, QueryId};
use coreslot_base::limits;
use coreslot_command::route::SlotAccess;
use coreslot_contract::settings::Settings;
use coreslot_resp::Error;
use coreslot_script::known::Known;
use coreslot_script::registration::Flags;
use coreslot_script::texts::Texts;
use coreslot_slot::Slot;

const LONG_SCRIPT_NS: u64 = 50_000_000;

/// One core's scripting state.
pub struct Scripts {
    /// The interpreter, the script cache and the function libraries.
    pub runtime: runtime::Runtime,
    pub(crate) confinement: confinement::Confinement,
    proofs: Proofs,
    busy: busy::BusyScripts,
    pub(crate) job: Option<Box<Job>>,
    /// The last library change and its reply, if another core made it.
    last_remote_change: Option<(Change, Vec<u8>)>,
    /// SCRIPT KILL and FUNCTION KILL requests, at most one per client. They wait until the script has either exceeded
    /// `busy-reply-threshold` or finished.
    pub(crate) early_kills: Vec<(ThreadId, QueryId, Query)>,
    /// The unsent lock requests of the scripts that restart when no round is in flight.
    pub(crate) behind_rounds: Vec<BorrowId>,
    /// Scratch memory of the command that a script calls.
    bump: Bump,
    /// The number of scripts started.
    begun: u32,
    /// Set by DEBUG SET-DISABLE-DENY-SCRIPTS, which lets scripts call `noscript` commands.
    pub allows_noscript: bool,
}

impl Scripts {
    /// Creates the initial state, with a monotonic clock.
    pub fn new(clock: fn() -> u64) -> Scripts {
        let (confinement, busy, job, last_remote_change, early_kills, bump) = Default::default();
        let runtime = runtime::Runtime::new(clock);
        Scripts {
            runtime,
            confinement,
            proofs: Proofs::default(),
            busy,
            job,
            last_remote_change,
            early_kills,
            behind_rounds: Vec::new(),
            bump,
            begun: 0,
            allows_noscript: false,
        }
    }

    /// Uses the script cache that the node's cores share.
    pub(crate) fn sharing(mut self, texts: Texts) -> Scripts {
        self.runtime.known = Known::new(texts);
        self
    }

    /// Returns whether a script is ready for another time slice.
    pub fn wants_time(&self) -> bool {
        self.job
            .as_ref()
            .is_some_and(|job| job.progress.awaits.is_none() && job.progress.late_lock.is_none() && !job.is_stopped())
    }

    /// Returns whether a script may be holding this core's shard. A script that has exceeded `busy-reply-threshold` keeps the
    /// shard after finishing, until the other cores confirm that they have stopped replying BUSY.
    pub(crate) fn has_store(&self) -> bool {
        self.job.is_some() || self.busy.awaits_acks()
    }

    /// Returns whether a script has run for so long that split writes should not wait for it.
    pub(crate) fn has_run_long(&self, now_ns: u64) -> bool {
        self.job.as_ref().is_some_and(|job| now_ns.saturating_sub(job.began_ns) > LONG_SCRIPT_NS)
    }

    /// Returns whether scripts have waited for rounds that have now ended.
    #[inline]
    pub(crate) fn may_restart(&self, rounds: &RoundLock) -> bool {
        !self.behind_rounds.is_empty() && rounds.is_unshared()
    }

    /// Returns the running script.
    #[inline]
    pub(crate) fn job(&self) -> &Job {
        self.job.as_deref().expect("a script is running")
    }

    #[inline]
    fn job_mut(&mut self) -> &mut Job {
        self.job.as_deref_mut().expect("a script is running")
    }

    /// Returns the running script's client, if it is on this core.
    pub(crate) fn caller<'c>(&self, clients: &'c mut Clients) -> Option<&'c mut Client> {
        clients.get_mut(self.job.as_ref()?.caller.client()?)
    }

    /// Describes the running script's last call for the command logs. Only the client's core knows its name, so the last calls of a
    /// forwarded script return there. Returns a call that this core must log, with its client.
    #[cold]
    fn note_call(
        &mut self,
        command: u16,
        microseconds: u64,
        reply_bytes: usize,
    ) -> Option<(Option<ClientRef>, LoggedCall)> {
        const MAX_RETURNED_CALLS: usize = 128;
        let caller = &mut self.job.as_mut()?.caller;
        let args = self.runtime.engine().arguments().iter().map(<[u8]>::to_vec).collect();
        let call = LoggedCall { command, args, microseconds, reply_bytes };
        let Some(script) = caller.forwarded() else { return Some((caller.client(), call)) };
        script.calls.push_back(call);
        if script.calls.len() > MAX_RETURNED_CALLS { Some((None, script.calls.pop_front()?)) } else { None }
    }

    /// Returns the properties of a call that determine whether its slot is served or redirected. A script is treated as a write if it
    /// declares flags and `no-writes` is not among them.
    pub(crate) fn slot_access(&self, session: &Session, (command, args): CommandLine<'_>) -> SlotAccess {
        let slot_access = session.slot_access_for(command);
        let Run::Script = command.run else { return slot_access };
        let write = self.runtime.declared_flags(args, command).is_some_and(|flags| !flags.any(Flags::NO_WRITES));
        SlotAccess { write, ..slot_access }
    }

    /// Returns whether a script must lock all shards before it runs.
    pub(crate) fn needs_all_shards(&self, call: CommandLine<'_>, settings: &Settings) -> bool {
        let declares_keys = call.0.first_key(call.1).is_some();
        match declares_keys {
            _ if self.runtime.is_stateful(call) => true,
            true if self.is_confined_by_directive(call, settings) => false,
            true if settings.cluster_enabled => self.confinement.is_multi_core(call, &self.runtime.known),
            _ => self.proofs.of(call, &self.runtime, |_| !settings.cluster_enabled) == Proof::None,
        }
    }

    /// Returns whether a script is known to need only the shards that own its declared keys and its `undeclared_keys`.
    pub(crate) fn is_confined(&self, call: CommandLine<'_>, settings: &Settings) -> bool {
        self.confined_by(call, settings, |_| true) != ConfinedBy::Nothing
    }

    /// Returns what keeps a script to its declared keys, and to undeclared ones that `holds` accepts.
    pub(crate) fn confined_by(
        &self,
        call: CommandLine<'_>,
        settings: &Settings,
        holds: impl Fn(&[u8]) -> bool,
    ) -> ConfinedBy {
        match settings.cluster_enabled {
            _ if self.is_confined_by_directive(call, settings) => ConfinedBy::Directive,
            true if self.confinement.is_confined(call, &self.runtime.known) => ConfinedBy::Proof,
            false if self.proofs.of(call, &self.runtime, holds) == Proof::Keys => ConfinedBy::Proof,
            _ => ConfinedBy::Nothing,
        }
    }

    /// Returns the keys that a script's source names besides its declared ones. They matter only on a standalone node, and unless
    /// the script needs all shards.
    pub(crate) fn undeclared_keys<'b>(
        &self,
        call: CommandLine<'_>,
        settings: &Settings,
        bump: &'b Bump,
    ) -> Vec<&'b [u8]> {
        let mut keys = Vec::new();
        if !settings.cluster_enabled && !self.is_confined_by_directive(call, settings) {
            self.proofs.of(call, &self.runtime, |key| {
                keys.push(&*bump.alloc_slice_copy(key));
                true
            });
        }
        keys
    }

    fn is_confined_by_directive(&self, (command, args): CommandLine<'_>, settings: &Settings) -> bool {
        settings.confines_scripts()
            && (settings.cluster_enabled || only_slot(&command.spec.keys_in(args)).is_some())
            && !self.runtime.declared_flags(args, command).is_some_and(|flags| flags.any(Flags::ALLOW_CROSS_SLOT))
    }

    /// Returns what is known about the accesses of an unconfined script that starts. Its code may have changed since it was routed.
    fn initial_reach(
        &self,
        call: CommandLine<'_>,
        name: &[u8],
        keys: &[&[u8]],
        settings: &Settings,
        holds: impl Fn(&[u8]) -> bool,
    ) -> Reach {
        let is_routed_by_proof = !settings.cluster_enabled || keys.is_empty();
        let accepts = |key: &[u8]| !settings.cluster_enabled && holds(key);
        match settings.cluster_enabled {
            _ if is_routed_by_proof && self.proofs.of(call, &self.runtime, accepts) == Proof::Keys => Reach::Known,
            true => self.confinement.initial_reach(name, keys),
            false => Reach::Further,
        }
    }

    /// Frees this core's part of a flushed script cache. A running script is unaffected.
    pub(crate) fn flush(&mut self) {
        (self.confinement, self.proofs) = Default::default();
        self.runtime.known.forget_compiled();
        self.runtime.release_engine();
    }

    /// Releases memory that finished scripts no longer need. Called on every tick.
    pub(crate) fn reclaim(&mut self) {
        self.runtime.collect_idle();
        if self.bump.allocated_bytes() > limits::KEEP_ARENA {
            self.bump = Bump::new();
        }
    }

    /// Changes the libraries of this core.
    pub(crate) fn change_functions(
        &mut self,
        change: &Change,
        attempt: Attempt,
        settings: &Settings,
    ) -> Result<Vec<u8>, Error> {
        // Forget which scripts were proven to stay in their slot, because a function may be redefined under the same name.
        self.confinement.forget_analysis();
        self.proofs = Proofs::default();
        self.last_remote_change = None;
        self.runtime.change(change, attempt, settings)
    }

    /// Applies a library change made by another core.
    pub(crate) fn follow(&mut self, change: Change, settings: &Settings) {
        match self.change_functions(&change, Attempt::Replay, settings) {
            Ok(answer) => self.last_remote_change = Some((change, answer)),
            Err(error) => log::error!("A core failed to apply a function library change: {error}"),
        }
    }

    /// If `change` equals the last library change made by another core, removes and returns the saved reply to that change. A
    /// client that uses the per-core ports sends the same change to every port. The first request already changes all cores, so
    /// the others only need its reply.
    pub(crate) fn repeat(&mut self, change: &Change) -> Option<Vec<u8>> {
        self.last_remote_change.take_if(|(last, _)| last == change).map(|(_, answer)| answer)
    }
}

/// Returns the slot of these keys, if there is exactly one.
fn only_slot(keys: &[&[u8]]) -> Option<Slot> {
    let mut slots = keys.iter().map(|key| Slot::of_key(key));
    slots.next().filter(|first| slots.all(|slot| slot == *first))
}
