//! Classifies scripts by the shards that they need. A *confined* script is proven to stay in the slot of its declared keys. An
//! *unconfined* script has run, but has no such proof. A *multi-core* script has actually needed another core's shard.
//! [`late_lock`](super::late_lock) explains how each class is run.
//!
//! Each core has its own record, and can lose it at any time. **Invariant:** a script that its sender found to be confined is also
//! run as confined, because a restart would put it behind its client's later commands. The hop therefore carries [`ConfinedBy`].
//! `confinement_tests.rs` checks that.

use crate::message::hop::ConfinedBy;
use crate::request::CommandLine;
use crate::scripts::job::{Job, Reach};
use crate::scripts::runtime::Runtime;
use coreslot_base::bytes::to_lower;
use coreslot_base::limits;
use coreslot_script::known::Known;
use coreslot_script::reach::{avoids_whole_keyspace, keeps_to_keys};
use std::collections::HashSet;

/// The minimum interval between log lines about scripts that accessed keys outside their slot.
const LOG_INTERVAL_NS: u64 = 600_000_000_000;

/// A bounded set of script SHA-1s and function names. It is cleared when full, and the scripts are classified again.
#[derive(Clone, Default)]
struct Names(HashSet<Box<[u8]>>);

impl Names {
    fn has_callee(&self, (command, args): CommandLine<'_>, known: &Known) -> bool {
        let Some(called) = args.get(1).filter(|_| !self.0.is_empty()) else { return false };
        match command.spec.name() {
            name if name.starts_with("fcall") => self.0.contains(*called),
            name if name.starts_with("evalsha") => self.0.contains(&*to_lower(called)),
            _ => self.0.contains(&known.name_of(called)[..]),
        }
    }

    /// Adds a name. Returns whether it is new.
    fn insert(&mut self, name: &[u8]) -> bool {
        if self.0.len() >= limits::WIDE_SCRIPTS {
            self.0.clear();
        }
        !self.0.contains(name) && self.0.insert(name.into())
    }
}

/// One core's record of the scripts in each class.
#[derive(Clone, Default)]
pub(crate) struct Confinement {
    /// Scripts that lock all shards before running.
    multi_core: Names,
    /// Scripts that are not proven to access only declared keys.
    unconfined: Names,
    /// Scripts that stay in the slot of their declared keys.
    confined: Names,
    /// The earliest monotonic time at which `log_left_slot` may log again.
    next_log_ns: u64,
}

impl Confinement {
    pub fn is_confined(&self, call: CommandLine<'_>, known: &Known) -> bool {
        self.confined.has_callee(call, known)
    }

    /// Returns whether a script in a cluster must lock all shards.
    pub fn is_multi_core(&self, call: CommandLine<'_>, known: &Known) -> bool {
        call.0.spec.keys_in(call.1).is_empty() || self.multi_core.has_callee(call, known)
    }

    /// Records that a script stays in its slot or, if `is_confined` is false, that it needs several cores. Returns whether this
    /// was not known before.
    pub fn learn(&mut self, name: &[u8], is_confined: bool) -> bool {
        if is_confined { self.confined.insert(name) } else { self.multi_core.insert(name) }
    }

    /// Discards the analysis results, because a name may now refer to different code. `multi_core` is kept, since
    /// locking all shards is always safe.
    pub fn forget_analysis(&mut self) {
        (self.confined, self.unconfined) = Default::default();
    }

    /// Returns what is known about a script's key accesses when it starts. For a script that is not classified yet, the result
    /// holds its declared keys, so that its accesses can be compared with them.
    pub fn initial_reach(&self, name: &[u8], keys: &[&[u8]]) -> Reach {
        match self.confined.0.contains(name) {
            true => Reach::Known,
            false if self.unconfined.0.contains(name) => Reach::Further,
            false => Reach::Named(keys.iter().map(|key| Box::from(*key)).collect()),
        }
    }

    /// Logs a script that accessed keys outside its slot. The log line is rate-limited.
    #[cold]
    pub fn log_left_slot(&mut self, job: &Job) {
        if job.began_ns >= self.next_log_ns {
            self.next_log_ns = job.began_ns + LOG_INTERVAL_NS;
            log::info!(
                "Script {} accessed another slot. With cluster-confine-scripts, it needs the allow-cross-slot-keys flag.",
                job.name().escape_ascii()
            );
        }
    }

    /// Classifies a finished script. Returns whether it has just been found to be confined.
    pub fn classify(&mut self, job: &Job, runtime: &Runtime) -> bool {
        match job.progress.reach {
            Reach::Known => {}
            Reach::Named(_) if job.progress.restarts => {}
            Reach::Named(_) if is_provably_confined(job, runtime) => return self.confined.insert(job.name()),
            _ => _ = self.unconfined.insert(job.name()),
        }
        false
    }
}

/// Marks a forwarded script as confined if its sender's proof still holds. A SHA-1 fixes the code, but a function may have been
/// replaced. On a standalone node, a function already has a proof from its current code, if there is one.
pub(super) fn adopt_senders_proof(job: &mut Job, runtime: &Runtime, is_cluster: bool) {
    if job.progress.reach != Reach::Known
        && job.caller.confined_by() == ConfinedBy::Proof
        && (!job.script.is_function || is_cluster && is_provably_confined(job, runtime))
    {
        job.progress.reach = Reach::Known;
    }
}

/// Returns whether no branch of a script can need another shard. Even if its flags restrict its keys to one slot, its source must
/// be checked for whole-keyspace commands such as DBSIZE.
fn is_provably_confined(job: &Job, runtime: &Runtime) -> bool {
    if job.script.is_function {
        let mut libraries = runtime.libraries().libraries.values();
        let library = libraries.find(|library| library.functions.iter().any(|name| name == job.name()));
        return !job.may_cross_slots() && library.is_some_and(|library| avoids_whole_keyspace(&library.code));
    }
    let proves = if job.may_cross_slots() { keeps_to_keys } else { avoids_whole_keyspace };
    runtime.known.find(job.name()).is_some_and(|(_, script)| proves(&script.body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Registry;

    #[test]
    fn a_redefined_function_is_analyzed_again_but_stays_multi_core() {
        let (mut scripts, registry, known) = (Confinement::default(), Registry::new(), Known::default());
        assert!(scripts.learn(b"narrow", true) && scripts.learn(b"wide", false) && !scripts.learn(b"wide", false));
        assert_eq!(scripts.initial_reach(b"narrow", &[]), Reach::Known);
        scripts.forget_analysis();
        assert_eq!(scripts.initial_reach(b"narrow", &[]), Reach::Named(Vec::new()));
        let is_multi_core = |args: &[&[u8]]| scripts.is_multi_core((registry.find(args).unwrap(), args), &known);
        assert!(is_multi_core(&[b"fcall", b"wide", b"1", b"key"]) && is_multi_core(&[b"fcall", b"narrow", b"0"]));
        assert!(!is_multi_core(&[b"fcall", b"narrow", b"1", b"key"]));
    }
}
