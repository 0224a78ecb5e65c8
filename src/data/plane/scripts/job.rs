//! A running script: what is known of it in advance, and what it has done so far.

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

/// What a core has for scripts.
#[derive(Default)]
pub struct Scripts {
    /// The interpreter, once it was needed.
    pub(crate) engine: Option<Box<Engine>>,
    /// The scripts it knows.
    pub known: Known,
    /// The libraries of functions it has.
    pub libraries: Libraries,
    /// Their last change with its answer, if another core has made it.
    pub(crate) told_change: Option<(Change, Vec<u8>)>,
    pub(crate) job: Option<Box<Job>>,
    /// Those that borrow all stores before they run.
    pub(crate) multi_core: ScriptNames,
    /// Those whose text does not show that they keep to the keys that they name.
    pub(crate) unconfined: ScriptNames,
    /// Those that are known to keep to the slot of the keys that they name.
    pub(crate) only_named: ScriptNames,
    /// The busy scripts of the node.
    pub(crate) slow: Vec<BusyScript>,
    /// This core's that is done, until all know.
    pub(crate) ending: Option<Box<Ending>>,
    /// Who wants to kill this core's before it is busy: one for each client at most.
    pub(crate) early_kills: Vec<(ThreadId, QueryId, Query)>,
    /// Scratch memory of the command that a script calls.
    pub(crate) bump: Bump,
    /// Scripts begun so far.
    pub(crate) begun: u32,
    /// DEBUG SET-DISABLE-DENY-SCRIPTS.
    pub may_all: bool,
}

/// The stores that a script has borrowed.
#[derive(Clone, Debug, Default)]
pub struct Borrowed {
    /// Their cores.
    pub(crate) cores: Vec<CoreId>,
    /// The pass of the lock request, if there was one.
    pub(crate) pass: Option<Pass>,
}

/// Whose script it is.
pub enum Caller {
    /// A client of this core.
    Client(ClientRef),
    /// One of another core, which sent it alone in a batch.
    Batch(ThreadId, Box<HopBatch>),
    /// The node's primary, or its log on the disk.
    Primary,
}

/// What is known of a running script in advance.
pub(crate) struct Running {
    pub(crate) name: Name,
    pub(crate) is_function: bool,
    pub(crate) read_only: bool,
    pub(crate) flags: Flags,
    /// Whether it is part of a transaction, whose log it writes to then.
    pub(crate) in_transaction: bool,
}

/// What a running script has done so far.
pub(crate) struct Progress {
    /// Whether it has written, or is about to.
    pub(crate) wrote: bool,
    /// Whether it has done something that can't be done again.
    pub(crate) acted: bool,
    /// How far it has reached.
    pub(crate) reach: Reach,
    /// Whether it is to end, for it begins anew with all stores.
    pub(crate) begins_anew: bool,
    /// Whether it has run for longer than `busy-reply-threshold`.
    pub(crate) busy: bool,
    /// The command whose answer it waits for.
    pub(crate) awaits: Option<&'static Command>,
    /// The late borrow that it waits for.
    pub(crate) late_lock: Option<BorrowId>,
    pub(crate) permit: Option<HeldPermit>,
    /// For how many turns its current call has waited for the permit.
    pub(crate) permit_waits: u32,
}

/// A script that is running.
pub(crate) struct Job {
    pub(crate) caller: Caller,
    /// The stores it has borrowed.
    pub(crate) cores: Vec<CoreId>,
    /// Counts it as in flight, also across a restart.
    pub(crate) pass: Pass,
    /// Whether this core's store is locked for its sake alone.
    pub(crate) locked: bool,
    pub(crate) db: Db,
    /// How its caller is answered.
    pub(crate) proto: Proto,
    /// How its caller says it, for slots that the node does not simply serve.
    pub(crate) slot_access: SlotAccess,
    /// Whose rights it has, if not all.
    pub(crate) run_as: Option<Box<RunAs>>,
    /// The script itself.
    pub(crate) script: Running,
    /// What it has done so far.
    pub(crate) progress: Progress,
    /// Whose it is.
    pub(crate) origin: Origin,
    /// The keys it was called with, if its client tracks what it reads.
    pub(crate) tracked: Option<Vec<Box<[u8]>>>,
    /// The slot of the keys it has named so far, in a cluster.
    pub(crate) slot: Option<Slot>,
    /// The number of the command that called it.
    pub(crate) command: u16,
    /// When it began, by both clocks.
    pub(crate) began_ns: u64,
    pub(crate) began_ms: u64,
    /// The command that called it, for FUNCTION STATS, or once the script has stood still.
    pub(crate) args: Vec<Vec<u8>>,
    /// What it has logged, while it stands still.
    pub(crate) unit: Option<Unit>,
    /// What the node lacked when it began, or its transaction did.
    pub(crate) shortages: Shortages,
    /// The session of its debugger.
    pub(crate) session: Option<Session>,
}

/// A script as a command asks for it.
pub struct Call<'a> {
    /// Whose it is.
    pub caller: Caller,
    /// The whole command.
    pub args: &'a [&'a [u8]],
    /// The same, as the table has it.
    pub command: &'static Command,
    /// The caller's database.
    pub db: Db,
    /// How to answer.
    pub proto: Proto,
    /// See [`SlotAccess`].
    pub slot_access: SlotAccess,
    /// Whose rights it has, if not all.
    pub run_as: Option<Box<RunAs>>,
    /// The stores it has borrowed.
    pub borrowed: Borrowed,
    /// How it is debugged, if it is.
    pub debugging: Option<Debugging>,
}

/// A script that is done.
pub(crate) struct Ended {
    pub(crate) job: Box<Job>,
    pub(crate) reply: Vec<u8>,
    pub(crate) failed: bool,
}

impl Scripts {
    /// Returns whether a script has used up its slice of time and wants another.
    pub fn wants_time(&self) -> bool {
        self.job
            .as_ref()
            .is_some_and(|job| job.progress.awaits.is_none() && job.progress.late_lock.is_none() && !job.is_stopped())
    }

    /// Returns whether this core's store may be a script's.
    pub(crate) fn has_store(&self) -> bool {
        self.job.is_some() || self.ending.is_some()
    }

    /// Bytes of memory the interpreter has.
    pub fn memory(&self) -> usize {
        self.engine.as_ref().map_or(0, |engine| engine.memory())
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

    /// Returns whether it can be run again as if it never had been.
    pub(crate) fn may_begin_anew(&self) -> bool {
        !self.progress.acted && !self.script.in_transaction && !matches!(self.caller, Caller::Primary)
    }

    /// Returns what others are told of it.
    pub(crate) fn describe(&self) -> SlowScript {
        let Running { name, is_function, .. } = &self.script;
        let (name, is_function) = (name.bytes().to_vec(), *is_function);
        SlowScript { name, is_function, args: self.args.clone(), began_ns: self.began_ns }
    }
}

/// A busy script as a core knows of it.
pub struct BusyScript {
    /// Its core.
    pub(crate) core: ThreadId,
    pub(crate) slow: Arc<SlowScript>,
    pub(crate) ending: bool,
}

/// The session of the script that is debugged.
pub(crate) struct Session {
    /// Whether its user is to say what is next.
    pub(crate) stopped: bool,
    /// The keys that it has changed, as they were; none: they stay as they are.
    pub(crate) before: Option<Vec<Before>>,
}

impl Session {
    pub(crate) fn new(debugging: Debugging) -> Session {
        Session { stopped: false, before: (debugging == Debugging::Undone).then(Vec::new) }
    }
}

/// How far a script reaches.
#[derive(Debug, PartialEq, Eq)]
pub enum Reach {
    /// To the keys that it names, or that does not matter.
    Known,
    /// So far to these, which it has named.
    Named(Vec<Box<[u8]>>),
    /// To others.
    Further,
}

/// Scripts and functions of which something is known. To forget one costs time only.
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

    /// Takes note of one. True: it is new.
    pub(crate) fn insert(&mut self, name: &[u8]) -> bool {
        if self.0.len() >= limits::WIDE_SCRIPTS {
            self.0.clear();
        }
        self.0.insert(name.into())
    }
}

/// What a script is called.
pub(crate) enum Name {
    /// By its SHA-1.
    Script(Sha),
    /// A function has a name.
    Function(Rc<Defined>),
}

impl Name {
    /// The words.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Name::Script(sha) => sha,
            Name::Function(function) => &function.name,
        }
    }
}

pub(crate) const NO_ENGINE: &str = "ERR there is no interpreter";

/// A busy script of this core that is done, until the other cores know that.
pub struct Ending {
    pub(crate) ended: Ended,
    /// How many have not said so yet.
    pub(crate) unheard: usize,
}

/// A key as it was: what DUMP told of it, if it was there, and when it would have expired.
pub(crate) struct Before {
    pub(crate) db: Db,
    pub(crate) key: Vec<u8>,
    pub(crate) dumped: Option<(Vec<u8>, Vec<u8>)>,
}
