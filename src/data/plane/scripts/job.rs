//! Per-core scripting state and the running script.

use crate::base::bytes::to_lower;
use crate::base::gate::Pass;
use crate::base::ids::{BorrowId, ClientRef, CoreId, Db, QueryId};
use crate::base::limits;
use crate::data::origin::Origin;
use crate::data::plane::client::session::Debugging;
use crate::data::plane::client::transaction::Shortages;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::hop::{HopBatch, RunAs};
use crate::data::plane::message::query::Query;
use crate::data::plane::message::script::{Change, Priority, SlowScript};
use crate::data::plane::message::stats::ScriptFacts;
use crate::data::plane::request::Command;
use crate::data::route::SlotAccess;
use crate::data::script::Engine;
use crate::data::script::functions::Libraries;
use crate::data::script::known::{Known, Sha};
use crate::data::script::registration::{Defined, Flags};
use crate::data::write_log::Unit;
use crate::mesh::shared_stats::HeldPermit;
use crate::resp::Proto;
use crate::slot::Slot;
use bumpalo::Bump;
use hashbrown::HashSet;
use std::rc::Rc;
use std::sync::Arc;

/// One core's scripting state.
#[derive(Default)]
pub struct Scripts {
    /// The interpreter, created lazily.
    pub(crate) engine: Option<Box<Engine>>,
    /// The script cache.
    pub known: Known,
    /// The function libraries.
    pub libraries: Libraries,
    /// The last library change and its reply, if another core made it.
    pub(crate) last_remote_change: Option<(Change, Vec<u8>)>,
    pub(crate) job: Option<Box<Job>>,
    /// Scripts that lock all shards before running.
    pub(crate) multi_core: ScriptNames,
    /// Scripts not proven to access only declared keys.
    pub(crate) unconfined: ScriptNames,
    /// Scripts known to stay in the slot of their declared keys.
    pub(crate) only_named: ScriptNames,
    /// The busy scripts of the node.
    pub(crate) slow: Vec<BusyScript>,
    /// This core's finished busy script, until all cores acknowledge.
    pub(crate) ending: Option<Box<Ending>>,
    /// Kills deferred until the script is busy, at most one per client.
    pub(crate) early_kills: Vec<(ThreadId, QueryId, Query)>,
    /// Scratch memory of the command that a script calls.
    pub(crate) bump: Bump,
    /// Scripts begun so far.
    pub(crate) begun: u32,
    /// DEBUG SET-DISABLE-DENY-SCRIPTS.
    pub may_all: bool,
}

/// The shards locked for a script.
#[derive(Clone, Debug, Default)]
pub struct LockedShards {
    /// Their cores.
    pub(crate) cores: Vec<CoreId>,
    /// The pass of the lock request, if there was one.
    pub(crate) pass: Option<Pass>,
}

/// The caller of a script.
pub enum Caller {
    /// A client of this core.
    Client(ClientRef),
    /// A client of another core, in a single-command batch.
    Batch(ThreadId, Box<HopBatch>),
    /// The primary or the AOF.
    Primary,
}

/// Static properties of a running script.
pub(crate) struct Running {
    pub(crate) name: Name,
    pub(crate) is_function: bool,
    pub(crate) read_only: bool,
    pub(crate) flags: Flags,
    /// Whether it runs in a transaction and shares its log unit.
    pub(crate) in_transaction: bool,
}

/// What a running script has done so far.
pub(crate) struct Progress {
    /// Whether it has written, or is about to.
    pub(crate) wrote: bool,
    /// Whether it has had an effect that prevents a restart.
    pub(crate) acted: bool,
    /// The keys that it has accessed.
    pub(crate) reach: Reach,
    /// Whether it is aborting to restart with all shards locked.
    pub(crate) restarts: bool,
    /// Whether it has run for longer than `busy-reply-threshold`.
    pub(crate) busy: bool,
    /// The command whose answer it waits for.
    pub(crate) awaits: Option<&'static Command>,
    /// Its pending late lock request.
    pub(crate) late_lock: Option<BorrowId>,
    pub(crate) permit: Option<HeldPermit>,
    /// For how many turns its current call has waited for the permit.
    pub(crate) permit_waits: u32,
}

/// A script that is running.
pub(crate) struct Job {
    pub(crate) caller: Caller,
    /// The shards locked for it.
    pub(crate) cores: Vec<CoreId>,
    /// Counts it as in flight, also across a restart.
    pub(crate) pass: Pass,
    /// Whether it locked the local shard when it suspended.
    pub(crate) locked: bool,
    pub(crate) db: Db,
    /// The reply protocol.
    pub(crate) proto: Proto,
    /// The caller's access mode.
    pub(crate) slot_access: SlotAccess,
    /// Its ACL identity, unless unrestricted.
    pub(crate) run_as: Option<Box<RunAs>>,
    pub(crate) script: Running,
    pub(crate) progress: Progress,
    /// The calling client.
    pub(crate) origin: Origin,
    /// The keys it was called with, if its client tracks what it reads.
    pub(crate) tracked: Option<Vec<Box<[u8]>>>,
    /// The slot of the keys it has named so far, in a cluster.
    pub(crate) slot: Option<Slot>,
    /// The ID of the calling command.
    pub(crate) command: u16,
    /// The start time, monotonic and Unix.
    pub(crate) began_ns: u64,
    pub(crate) began_ms: u64,
    /// The calling command, saved for FUNCTION STATS or on suspension.
    pub(crate) args: Vec<Vec<u8>>,
    /// Its log unit while suspended.
    pub(crate) unit: Option<Unit>,
    /// The conditions that rejected writes when it or its transaction started.
    pub(crate) shortages: Shortages,
    /// The session of its debugger.
    pub(crate) session: Option<Session>,
}

/// A script invocation.
pub struct Call<'a> {
    /// The caller.
    pub caller: Caller,
    /// The whole command.
    pub args: &'a [&'a [u8]],
    /// The resolved command.
    pub command: &'static Command,
    /// The caller's database.
    pub db: Db,
    /// The reply protocol.
    pub proto: Proto,
    /// See [`SlotAccess`].
    pub slot_access: SlotAccess,
    /// Its ACL identity, unless unrestricted.
    pub run_as: Option<Box<RunAs>>,
    /// The shards locked for it.
    pub shards: LockedShards,
    /// The debug mode, if any.
    pub debugging: Option<Debugging>,
}

/// A script that is done.
pub(crate) struct Ended {
    pub(crate) job: Box<Job>,
    pub(crate) reply: Vec<u8>,
    pub(crate) failed: bool,
}

impl Scripts {
    /// Returns whether a script is ready for another time slice.
    pub fn wants_time(&self) -> bool {
        self.job
            .as_ref()
            .is_some_and(|job| job.progress.awaits.is_none() && job.progress.late_lock.is_none() && !job.is_stopped())
    }

    /// Returns whether a script may hold this core's shard.
    pub(crate) fn has_store(&self) -> bool {
        self.job.is_some() || self.ending.is_some()
    }

    /// Returns the metrics for INFO.
    pub fn facts(&self) -> ScriptFacts {
        ScriptFacts {
            scripts: self.known.len() as u64,
            bytes: self.known.bytes() as u64,
            interpreter_bytes: self.engine.as_ref().map_or(0, |engine| engine.memory()) as u64,
            libraries: self.libraries.libraries.len() as u64,
            functions: self.libraries.count() as u64,
        }
    }

    /// Returns the running script.
    #[inline]
    pub(crate) fn job(&self) -> &Job {
        self.job.as_deref().expect("a script is running")
    }
}

impl Job {
    /// Its SHA-1 or the function's name.
    pub(crate) fn name(&self) -> &[u8] {
        self.script.name.bytes()
    }

    /// Returns whether its flags let it use keys of several slots.
    pub(crate) fn may_cross_slots(&self) -> bool {
        self.script.flags.any(Flags::COMPATIBLE) || self.script.flags.any(Flags::ALLOW_CROSS_SLOT)
    }

    pub(crate) fn priority(&self) -> Priority {
        match self.progress {
            Progress { permit: Some(_), .. } => Priority::Permit,
            Progress { acted: true, .. } => Priority::Acted,
            _ => Priority::Restartable,
        }
    }

    /// Returns whether it can restart without visible effects.
    pub(crate) fn may_restart(&self) -> bool {
        !self.progress.acted && !self.script.in_transaction && !matches!(self.caller, Caller::Primary)
    }

    /// Returns its description for other cores.
    pub(crate) fn describe(&self) -> SlowScript {
        let Running { name, is_function, .. } = &self.script;
        let (name, is_function) = (name.bytes().to_vec(), *is_function);
        SlowScript { name, is_function, args: self.args.clone(), began_ns: self.began_ns }
    }
}

/// A core's record of a busy script.
pub struct BusyScript {
    /// Its core.
    pub(crate) core: ThreadId,
    pub(crate) slow: Arc<SlowScript>,
    pub(crate) ending: bool,
}

/// The session of the script that is debugged.
pub(crate) struct Session {
    /// Whether it is waiting for a debugger command.
    pub(crate) stopped: bool,
    /// The undo log, or `None` if changes are kept.
    pub(crate) before: Option<Vec<Before>>,
}

impl Session {
    pub(crate) fn new(debugging: Debugging) -> Session {
        Session { stopped: false, before: (debugging == Debugging::Undone).then(Vec::new) }
    }
}

/// The extent of a script's key accesses.
#[derive(Debug, PartialEq, Eq)]
pub enum Reach {
    /// Known to be confined, or irrelevant.
    Known,
    /// Only these declared keys so far.
    Named(Vec<Box<[u8]>>),
    /// May include undeclared keys.
    Further,
}

/// A bounded cache of script and function names. Losing an entry only costs time.
#[derive(Default)]
pub struct ScriptNames(HashSet<Box<[u8]>>);

impl ScriptNames {
    /// Returns whether the script or function that a command calls is one of them.
    pub(crate) fn calls_one(&self, args: &[&[u8]], command: &Command, known: &Known) -> bool {
        let Some(called) = args.get(1).filter(|_| !self.0.is_empty()) else { return false };
        match command.spec.name() {
            name if name.starts_with("fcall") => self.0.contains(*called),
            name if name.starts_with("evalsha") => self.0.contains(&*to_lower(called)),
            _ => self.0.contains(&known.name_of(called)[..]),
        }
    }

    pub(crate) fn has(&self, name: &[u8]) -> bool {
        self.0.contains(name)
    }

    /// Adds a name. Returns whether it is new.
    pub(crate) fn insert(&mut self, name: &[u8]) -> bool {
        if self.0.len() >= limits::WIDE_SCRIPTS {
            self.0.clear();
        }
        self.0.insert(name.into())
    }
}

/// A script's identifier.
pub(crate) enum Name {
    /// By its SHA-1.
    Script(Sha),
    /// A function has a name.
    Function(Rc<Defined>),
}

impl Name {
    /// Returns the SHA-1 or function name.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Name::Script(sha) => sha,
            Name::Function(function) => &function.name,
        }
    }
}

pub(crate) const NO_ENGINE: &str = "ERR there is no interpreter";

/// A finished busy script awaiting acknowledgements.
pub struct Ending {
    pub(crate) ended: Ended,
    /// Outstanding acknowledgements.
    pub(crate) unacked: usize,
}

/// An undo record: a key's DUMP payload, if it existed, and its expiry time.
pub(crate) struct Before {
    pub(crate) db: Db,
    pub(crate) key: Vec<u8>,
    pub(crate) dumped: Option<(Vec<u8>, Vec<u8>)>,
}
