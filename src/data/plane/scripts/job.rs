//! The running script.

use crate::client::SCRIPT_CLIENT;
use crate::client::session::Debugging;
use crate::client::table::Clients;
use crate::client::transaction::{Transaction, WriteChecks};
use crate::message::ThreadId;
use crate::message::hop::{ConfinedBy, HopBatch, RunAs, Script, Work};
use crate::message::script::{Priority, SlowScript};
use crate::request::{Command, Run};
use crate::round_lock::NoRounds;
use crate::subscribers::{bits_of, cores_in};
use crate::write_log::Unit;
use coreslot_base::gate::Pass;
use coreslot_base::ids::{BorrowId, ClientRef, CoreId, Db};
use coreslot_command::route::SlotAccess;
use coreslot_command::spec::flag;
use coreslot_contract::settings::Settings;
use coreslot_mesh::shared_stats::HeldPermit;
use coreslot_resp::{Error, Proto};
use coreslot_script::known::Sha;
use coreslot_script::registration::{Defined, Flags};
use coreslot_slot::Slot;
use coreslot_storage::origin::Origin;
use coreslot_storage::store::{DetachedValue, Stores, Withdrawn};
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;

/// The shards locked for a script.
#[derive(Clone, Debug, Default)]
pub struct LockedShards {
    /// The cores that own the shards.
    pub(crate) cores: Vec<CoreId>,
    /// If the shards came from a lock request, that request's token. The core counts the work as in flight while the token
    /// exists.
    pub(crate) pass: Option<Pass>,
    /// Set if the script restarts after the rounds have ended.
    pub(crate) no_rounds: Option<Arc<NoRounds>>,
}

/// The caller of a script.
pub enum Caller {
    /// A client of this core.
    Client(ClientRef),
    /// A client of another core. Holds that core's ID and the hop batch, which contains only this command.
    Batch(ThreadId, Box<HopBatch>),
    /// The primary or the AOF.
    Primary,
}

impl Caller {
    /// Returns the client, if it is on this core.
    pub fn client(&self) -> Option<ClientRef> {
        if let Caller::Client(client) = self { Some(*client) } else { None }
    }

    pub(crate) fn confined_by(&self) -> ConfinedBy {
        match self {
            Caller::Batch(_, batch) if let [Work::Script(script)] = &batch.work[..] => script.confined_by,
            _ => ConfinedBy::Nothing,
        }
    }

    fn transaction<'c>(&self, clients: &'c Clients) -> Option<&'c Transaction> {
        clients[self.client()?.index].session.multi.as_deref()
    }

    /// Returns whether `cluster-confine-scripts` applies. A transaction uses the value captured at EXEC, and a hop its sender's.
    pub(crate) fn is_confined(&self, clients: &Clients, settings: &Settings) -> bool {
        let applies = settings.confines_scripts() || self.confined_by() == ConfinedBy::Directive;
        self.transaction(clients).map_or(applies, |transaction| transaction.confines_scripts)
    }

    /// Returns the calling client, and whether its reads are tracked. `generation` is that of the pseudo-client of core `here`.
    pub(crate) fn origin(&self, clients: &Clients, here: CoreId, generation: u32) -> (Origin, bool) {
        match self {
            Caller::Client(client) => {
                (Origin { core: here, client: *client }, clients[client.index].session.tracks_reads())
            }
            Caller::Primary => (Origin { core: here, client: ClientRef { index: SCRIPT_CLIENT, generation } }, false),
            Caller::Batch(from, batch) => {
                let entry = &batch.commands[0];
                (Origin { core: CoreId(from.0 as u8), client: entry.client }, entry.tracks)
            }
        }
    }

    /// Returns the payload and result of a forwarded script.
    pub(crate) fn forwarded(&mut self) -> Option<&mut Script> {
        if let Caller::Batch(_, batch) = self { batch.work.script() } else { None }
    }
}

/// Static properties of a running script.
pub(crate) struct Running {
    pub(crate) name: Name,
    pub(crate) is_function: bool,
    pub(crate) read_only: bool,
    pub(crate) flags: Flags,
    /// Whether `cluster-confine-scripts` applied to the script when it started.
    pub(crate) is_confined: bool,
    pub(crate) declares_keys: bool,
    /// Whether the script runs in a transaction, and so logs its writes as part of that transaction's atomic unit.
    pub(crate) in_transaction: bool,
}

/// What a running script has done so far.
#[derive(Default)]
pub(crate) struct Progress {
    /// Whether it has written, or is about to.
    pub(crate) wrote: bool,
    /// Whether it has called a command with [side effects](has_side_effects). After that, it cannot be restarted.
    pub(crate) has_side_effects: bool,
    /// Tracks whether the script has accessed only its declared keys.
    pub(crate) reach: Reach,
    /// Whether it has made a call that `cluster-confine-scripts` rejects, or would reject.
    pub(crate) left_slot: bool,
    /// Whether it is aborting to restart.
    pub(crate) restarts: bool,
    /// Set if it restarts when the rounds in flight have ended, instead of with all shards locked.
    pub(crate) awaits_rounds: Option<NoRounds>,
    /// Keeps new rounds out after that restart.
    pub(crate) _no_rounds: Option<Arc<NoRounds>>,
    /// Whether the call that triggered the restart still needs its error reply.
    pub(crate) is_aborting_call: bool,
    /// Whether it has run for longer than `busy-reply-threshold`.
    pub(crate) busy: bool,
    /// The asynchronous command whose reply the script is waiting for.
    pub(crate) awaits: Option<&'static Command>,
    /// Its pending *late lock*: a request for further shards, made while the script is already running.
    pub(crate) late_lock: Option<BorrowId>,
    pub(crate) permit: Option<(NoRounds, HeldPermit)>,
    /// The number of turns that its current call has waited for the *script permit*. The node has one permit, which lets a script
    /// write before it is known which shards the script needs. See `late_lock.rs`.
    pub(crate) permit_waits: u32,
}

/// A script that is running.
pub(crate) struct Job {
    pub(crate) caller: Caller,
    /// The shards locked for the script.
    pub(crate) cores: Vec<CoreId>,
    /// A bit set of the shards that the script may use: `cores`, the shards locked by its transaction, and this core's shard.
    pub(crate) held: u128,
    /// The stores of the shards in `held`, while the script is suspended.
    pub(crate) stores: Withdrawn,
    /// The token that marks the script as in flight. It is kept across a restart.
    pub(crate) pass: Pass,
    /// Whether the script locked this core's shard when it suspended, and so must unlock the shard when it finishes.
    pub(crate) locked: bool,
    pub(crate) db: Db,
    /// The reply protocol.
    pub(crate) proto: Proto,
    /// The caller's access mode.
    pub(crate) slot_access: SlotAccess,
    /// The caller's ACL identity, or `None` if the caller is unrestricted.
    pub(crate) run_as: Option<Box<RunAs>>,
    pub(crate) script: Running,
    pub(crate) progress: Progress,
    /// The calling client.
    pub(crate) origin: Origin,
    /// Whether the caller's reads are tracked for client-side caching.
    pub(crate) tracks: bool,
    /// The slot of its declared keys, if they have one. Without keys, in cluster mode: the first slot that it accessed.
    pub(crate) slot: Option<Slot>,
    /// The ID of the command that started the script, such as EVAL.
    pub(crate) command: u16,
    /// The start time on the monotonic clock.
    pub(crate) began_ns: u64,
    /// The start time in Unix milliseconds. It is 0 for a script from the primary or the AOF, so that no key appears expired.
    pub(crate) began_ms: u64,
    /// The arguments of the command that started the script, for restarts, logs and FUNCTION STATS. Empty until the script first
    /// suspends.
    pub(crate) args: Vec<Vec<u8>>,
    /// While the script is suspended, the writes that it or its transaction will log as one atomic unit.
    pub(crate) unit: Option<Unit>,
    /// The conditions that reject writes, such as OOM, as captured when the script or its transaction started.
    pub(crate) write_checks: WriteChecks,
    /// Its debugging session, if any.
    pub(crate) session: Option<Session>,
}

/// A script invocation.
pub struct Call<'a> {
    /// The caller.
    pub caller: Caller,
    /// All arguments, including the command name.
    pub args: &'a [&'a [u8]],
    /// The resolved command.
    pub command: &'static Command,
    /// The caller's database.
    pub db: Db,
    /// The reply protocol.
    pub proto: Proto,
    /// The caller's access mode. See [`SlotAccess`].
    pub slot_access: SlotAccess,
    /// The caller's ACL identity, or `None` if the caller is unrestricted.
    pub run_as: Option<Box<RunAs>>,
    /// The shards locked for the script.
    pub shards: LockedShards,
    /// The debug mode, if any.
    pub debugging: Option<Debugging>,
}

impl<'a> Call<'a> {
    /// Creates a call with no ACL restrictions and no locked shards.
    pub fn new(caller: Caller, (command, args): (&'static Command, &'a [&'a [u8]]), db: Db, proto: Proto) -> Call<'a> {
        let (slot_access, shards) = Default::default();
        Call { caller, args, command, db, proto, slot_access, run_as: None, shards, debugging: None }
    }

    /// Returns a bit set of the shards that are locked for the script or its transaction.
    pub(crate) fn shards_held(&self, clients: &Clients) -> u128 {
        let running = self.caller.transaction(clients).and_then(|transaction| transaction.running.as_ref());
        bits_of(running.unwrap_or(&self.shards.cores))
    }
}

/// A finished script and its reply.
pub(crate) struct Ended {
    pub(crate) job: Box<Job>,
    pub(crate) reply: Vec<u8>,
    pub(crate) failed: bool,
}

impl Job {
    /// Returns the script's SHA-1 or the function's name.
    pub(crate) fn name(&self) -> &[u8] {
        self.script.name.bytes()
    }

    /// Returns whether the script's flags let it use keys of several slots.
    pub(crate) fn may_cross_slots(&self) -> bool {
        self.script.flags.any(Flags::COMPATIBLE) || self.script.flags.any(Flags::ALLOW_CROSS_SLOT)
    }

    /// Records that a call accesses keys outside the script's slot. Returns whether `cluster-confine-scripts` allows the call.
    pub(crate) fn record_cross_slot_access(&mut self) -> bool {
        self.progress.left_slot |= !self.script.flags.any(Flags::ALLOW_CROSS_SLOT);
        !self.script.is_confined
    }

    /// Records that the script may use the shards of `cores`.
    pub(crate) fn hold(&mut self, cores: &[CoreId]) {
        cores.iter().for_each(|core| self.held |= 1 << core.0);
    }

    /// Returns whether the script holds every shard. `cores` is the number of data cores.
    pub(crate) fn holds_all(&self, cores: usize) -> bool {
        self.held.count_ones() as usize == cores
    }

    /// Returns whether the script may use a shard. It is not enough that the store is on this core: another lock request may hold
    /// the store, and release it at any time.
    pub(crate) fn holds(&self, core: CoreId, stores: &mut Stores) -> bool {
        if let Caller::Primary = self.caller { stores.at(core).is_some() } else { self.held & 1 << core.0 != 0 }
    }

    /// Returns the shards that the script does not hold. `cores` is the number of data cores.
    pub(crate) fn missing_shards(&self, stores: &mut Stores, cores: usize) -> Vec<CoreId> {
        (0..cores as u8).map(CoreId).filter(|core| !self.holds(*core, stores)).collect()
    }

    pub(crate) fn may_lock_later(&self, cores: usize) -> bool {
        self.progress.reach != Reach::Known && !self.holds_all(cores)
    }

    /// Moves the script's stores into the job, so that other work cannot access them. Does nothing for a script from the primary
    /// or the AOF, because the batch of replicated commands that contains the script holds the stores.
    pub(crate) fn withdraw(&mut self, stores: &mut Stores) {
        if !matches!(self.caller, Caller::Primary) {
            stores.withdraw(cores_in(self.held), &mut self.stores);
        }
    }

    pub(crate) fn priority(&self) -> Priority {
        if self.progress.permit.is_some() { Priority::Permit } else { Priority::Acted }
    }

    /// Returns whether the script can restart without visible effects.
    pub(crate) fn may_restart(&self) -> bool {
        !self.progress.has_side_effects && !self.script.in_transaction && !matches!(self.caller, Caller::Primary)
    }

    /// Returns whether the script runs at the position of a round.
    pub(crate) fn is_in_round(&self) -> bool {
        self.cores.is_empty() && matches!(&self.caller, Caller::Batch(_, batch) if batch.envelope.round.is_some())
    }

    /// Returns the description that other cores receive when the script becomes busy.
    pub(crate) fn describe(&self) -> SlowScript {
        let Running { name, is_function, .. } = &self.script;
        let (name, is_function) = (name.bytes().to_vec(), *is_function);
        SlowScript { name, is_function, args: self.args.clone(), began_ns: self.began_ns }
    }

    /// Returns whether the script must hold either the script permit or all shards before it runs `command`. This is the case for
    /// the first write of a script that may turn out to need further shards.
    pub(crate) fn needs_permit(&self, command: &Command) -> bool {
        let is_known =
            self.progress.reach == Reach::Known || self.progress.has_side_effects || self.script.in_transaction;
        !is_known && has_side_effects(command)
    }

    /// Updates `progress.reach` if the command accesses an undeclared key.
    pub(crate) fn note_keys(&mut self, command: &Command, args: &[&[u8]]) {
        if let Reach::Named(named) = &self.progress.reach
            && self.may_cross_slots()
            && command.spec.keys_in(args).into_iter().any(|key| !named.iter().any(|named| **named == *key))
        {
            self.progress.reach = Reach::Further;
        }
    }

    /// Checks a command against the script's flags and `write_checks`, and records whether the command writes.
    pub(crate) fn admit(&mut self, command: &Command, is_read_only: bool) -> Result<(), Error> {
        let (spec, flags) = (command.spec, self.script.flags);
        let may_write = spec.is(flag::WRITE | flag::MAY_REPLICATE);
        if may_write && self.will_roll_back() && !matches!(command.run, Run::Keyed(_)) {
            return Err(Error::new(
                "ERR This command can't be undone: use SCRIPT DEBUG SYNC (redis-cli --ldb-sync-mode)",
            ));
        }
        if may_write && self.script.read_only {
            return Err(Error::new("ERR Write commands are not allowed from read-only scripts."));
        }
        // Check these conditions only until the first write, because a script that has written must not fail halfway.
        if !self.progress.wrote && !matches!(self.caller, Caller::Primary) {
            if spec.is(flag::WRITE) {
                if is_read_only { Err(Error::ReadOnly) } else { self.write_checks.admit_write() }?;
            }
            let allows_oom = !flags.any(Flags::COMPATIBLE) && flags.any(Flags::ALLOW_OOM);
            if self.write_checks.is_oom && spec.is(flag::DENYOOM) && !allows_oom {
                return Err(Error::OutOfMemory);
            }
        }
        self.progress.wrote |= spec.is(flag::WRITE);
        Ok(())
    }
}

/// Returns whether a script that has called `command` can no longer restart unnoticed.
pub(crate) fn has_side_effects(command: &Command) -> bool {
    !command.spec.is(flag::READONLY)
        && (command.spec.has_keys() || !matches!(command.spec.full_name(), "time" | "echo" | "ping" | "select"))
}

/// The state of a debugging session.
pub(crate) struct Session {
    /// Whether the script is waiting for a debugger command.
    pub(crate) stopped: bool,
    /// The undo log, or `None` if changes are kept.
    pub(crate) undo_log: Option<UndoLog>,
}

impl Session {
    pub(crate) fn new(debugging: Debugging) -> Session {
        Session { stopped: false, undo_log: (debugging == Debugging::Undone).then(UndoLog::new) }
    }
}

/// The extent of a script's key accesses.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// Accesses need not be recorded: the script is known to stay in its slot, or can never need a late lock.
    #[default]
    Known,
    /// The script has accessed only its declared keys so far. Holds those keys.
    Named(Vec<Box<[u8]>>),
    /// The script may access undeclared keys.
    Further,
}

/// A script's identifier.
pub(crate) enum Name {
    /// A script, identified by its SHA-1.
    Script(Sha),
    /// A function, identified by its name.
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

/// The values of keys before a debugged script first wrote them.
type UndoLog = HashMap<(Db, Box<[u8]>), Option<DetachedValue>>;
