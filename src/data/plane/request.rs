//! Resolved commands, their arguments and their dispatch results.

use crate::Plane;
use bumpalo::Bump;
use coreslot_base::ids::ClientSlot;
use coreslot_command::exec::Handler;
use coreslot_command::spec::{Spec, flag, keys};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use smallvec::SmallVec;
use std::cell::Cell;

/// A command with more arguments, or with more bytes in an argument or its reply, is timed alone.
const QUICK_ARGUMENTS: usize = 32;
pub(crate) const QUICK_BYTES: usize = 16 * 1024;

/// A command this node can run.
pub struct Command {
    /// Its entry in the command table.
    pub spec: &'static Spec,
    /// Its handler.
    pub run: Run,
    /// Whether it runs in short, roughly constant time.
    pub quick: bool,
    /// Whether it has one key, needs nothing but that key's store, and never waits.
    pub is_simple: bool,
    /// Whether its one key is a hash, a set or a sorted set.
    pub is_of_collection: bool,
    /// The index of the argument that is likely a collection member.
    pub member: Option<u8>,
    /// Whether it is a subcommand.
    pub is_subcommand: bool,
    /// The argument index of its key, if it has exactly one key at a fixed position. Otherwise 0.
    pub single_key: u8,
}

impl Command {
    /// Returns the command ID.
    pub fn id(&self) -> u16 {
        self.spec.id() as u16
    }

    /// Returns the index of the first key in `args`, if any.
    #[inline]
    pub fn first_key(&self, args: &[&[u8]]) -> Option<usize> {
        if self.single_key > 0 {
            return (args.len() > self.single_key as usize).then_some(self.single_key as usize);
        }
        keys::first_key(self.spec, args)
    }

    /// Returns whether a call is too quick to be timed alone. XADD with options may trim any number of entries.
    #[inline(always)]
    pub(crate) fn is_quick_with(&self, args: &[&[u8]]) -> bool {
        if args.len() <= 3 {
            return self.quick && args.get(2).is_none_or(|value| value.len() <= QUICK_BYTES);
        }
        if let [_, _, first, second] = args
            && (first.len() | second.len()) <= QUICK_BYTES
        {
            return self.quick;
        }
        self.quick && args.len() <= QUICK_ARGUMENTS && (!self.spec.is(flag::WRITE) || self.is_quick_write(&args[2..]))
    }

    #[inline(never)]
    fn is_quick_write(&self, rest: &[&[u8]]) -> bool {
        rest.iter().all(|arg| arg.len() <= QUICK_BYTES) && (rest[0] == b"*" || self.spec.full_name() != "xadd")
    }

    /// Returns whether the command runs immediately inside MULTI, instead of being queued.
    pub fn runs_inside_multi(&self) -> bool {
        matches!(self.spec.full_name(), "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
    }
}

/// Where and how a command runs.
pub enum Run {
    /// On the core that owns its keys' slot.
    Keyed(Handler),
    /// As a script, on the core that owns its keys' slot.
    Script,
    /// On the client's core.
    Session(SessionHandler),
    /// On the client's core, after all earlier replies to that client have been written.
    Node(SessionHandler),
}

/// A handler with access to the plane and the connection. It writes one reply, fails, or stalls the client.
pub type SessionHandler = fn(&mut Plane, ClientSlot, &Request<'_>) -> Done;

/// A command with its arguments.
#[derive(Clone)]
pub struct Request<'a> {
    /// The command, or `None` if unknown.
    pub command: Option<&'static Command>,
    /// Its arguments, the name first.
    pub args: &'a [&'a [u8]],
    /// Its first key, if any.
    pub key: Option<Key<'a>>,
    /// The bump allocator for temporary data of the current turn.
    pub bump: &'a Bump,
    /// The result of local execution.
    pub outcome: Cell<Outcome>,
}

impl Request<'_> {
    /// Returns whether the command is too quick to be timed individually.
    pub(crate) fn is_quick(&self) -> bool {
        self.command.is_none_or(|command| command.quick)
    }

    /// Returns whether the executor runs and times the command.
    #[inline(always)]
    pub(crate) fn is_keyed(&self) -> bool {
        self.command.is_some_and(|command| matches!(command.run, Run::Keyed(_)))
    }

    /// Returns the command of a request that has passed the checks before execution, which reject unknown commands.
    #[inline(always)]
    pub(crate) fn admitted(&self) -> &'static Command {
        self.command.expect("unknown commands are rejected first")
    }
}

/// How a client proceeds after a dispatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Continue. The reply is written, or pending on another core.
    Done,
    /// Stall until the command completes asynchronously.
    Wait,
    /// Stall until the reply arrives. The command may block on a key.
    Blocked,
    /// Stall, then retry the command.
    Retry(StallReason),
    /// The client was closed and must not be accessed.
    Gone,
}

impl Flow {
    /// Returns the stall reason for `Wait` or `Blocked`.
    pub(crate) fn stall(self) -> StallReason {
        if self == Flow::Blocked { StallReason::Blocked } else { StallReason::Answer }
    }
}

/// Whether and how a command was executed on this core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Rejected, queued, forwarded, or already counted.
    Not,
    /// Succeeded.
    Done,
    /// Returned an error.
    Failed,
    /// Blocked on a key.
    Blocked,
    /// Timed separately, for example because it is still running asynchronously.
    Later,
}

/// Why a client's input is not being executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallReason {
    /// Its command is completing asynchronously.
    Answer,
    /// Its last command may block, so further input waits until all pending replies have arrived.
    Blocked,
    /// Its next command cannot start until all earlier replies have arrived.
    Drain,
    /// It has too many replies outstanding.
    Backlog,
    /// This core's shard is locked.
    Store,
    /// A pause delays its next command.
    Pause,
    /// Backpressure delays its next command.
    Backpressure,
    /// The turn's output must be flushed first.
    Output,
    /// It is moving to another core.
    Relocation,
}

impl StallReason {
    /// Returns whether the client is retried at the end of a turn, rather than resumed by a reply.
    pub(crate) fn is_polled(self) -> bool {
        matches!(self, StallReason::Store | StallReason::Pause | StallReason::Backpressure | StallReason::Output)
    }
}

/// A callback that runs with all shards locked.
pub type Work = Box<dyn FnOnce(&mut Plane)>;

/// The result of a [`SessionHandler`].
pub type Done = Result<Flow, Error>;

/// Returns the slot of each key of a call. For a single-key command, reuses the slot that the request has already computed.
pub(crate) fn slots_of(request: &Request<'_>, command: &Command) -> SmallVec<[Slot; 8]> {
    match request.key {
        Some(key) if command.is_simple => SmallVec::from_slice(&[key.slot]),
        _ => command.spec.keys_in(request.args).into_iter().map(Slot::of_key).collect(),
    }
}

/// Copies arguments for use in a later turn.
pub(crate) fn owned(args: &[&[u8]]) -> Vec<Vec<u8>> {
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// The inverse of [`owned`].
#[doc(hidden)]
pub fn borrowed(args: &[impl AsRef<[u8]>]) -> Vec<&[u8]> {
    args.iter().map(AsRef::as_ref).collect()
}

/// A command and its arguments, the name first.
pub type CommandLine<'a> = (&'a Command, &'a [&'a [u8]]);
