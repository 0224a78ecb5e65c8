//! A command as it is called: its code, its arguments, and what becomes of it.

use crate::base::ids::ClientSlot;
use crate::data::command::spec::{Keys, Spec, keys};
use crate::data::exec::Handler;
use crate::data::key::Key;
use crate::data::plane::Plane;
use crate::data::plane::message::query::Answer;
use crate::resp::Error;
use bumpalo::Bump;
use std::cell::Cell;

/// A command this node can run.
pub struct Command {
    /// Its row in the table.
    pub spec: &'static Spec,
    /// Its code.
    pub run: Run,
    /// Whether it takes about the same short time whatever its arguments.
    pub quick: bool,
    /// Whether it has one key, needs nothing but that key's store, and never waits.
    pub is_simple: bool,
    /// Whether its one key is a hash, a set or a sorted set.
    pub is_of_collection: bool,
    /// Which argument is likely to be a member of that, if one is.
    pub member: Option<u8>,
    /// Whether it is called by two words.
    pub is_subcommand: bool,
    /// Its only key's index, when it has exactly one at a fixed place; 0 otherwise.
    pub single_key: u8,
}

impl Command {
    /// Its number.
    pub fn id(&self) -> u16 {
        self.spec.id() as u16
    }

    /// Its first key's index in `args`, if it has a key.
    #[inline]
    pub fn first_key(&self, args: &[&[u8]]) -> Option<usize> {
        if self.single_key > 0 {
            return (args.len() > self.single_key as usize).then_some(self.single_key as usize);
        }
        keys::first_key(self.spec, args)
    }

    /// Returns whether it is executed at once between MULTI and EXEC.
    pub fn runs_inside_multi(&self) -> bool {
        matches!(self.spec.full_name(), "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
    }
}

/// Where and how a command runs.
pub enum Run {
    /// On the core that owns its keys' slot.
    Keyed(Handler),
    /// The same, but it is a script that runs.
    Script,
    /// On the core of its connection, in its turn.
    Session(SessionHandler),
    /// The same, but only when all earlier replies of its client have been written.
    Node(SessionHandler),
}

/// Code of a command that needs the core and the connection, not just a key. It has written one reply, or
/// returns an error, or says that the client waits.
pub type SessionHandler = fn(&mut Plane, ClientSlot, &Request<'_>) -> Result<Flow, Error>;

/// A command with its arguments.
#[derive(Clone)]
pub struct Request<'a> {
    /// What it is; none: there is no such command.
    pub command: Option<&'static Command>,
    /// Its arguments, the name first.
    pub args: &'a [&'a [u8]],
    /// Its first key, if it has one where its table row says.
    pub key: Option<Key<'a>>,
    /// Memory that lasts for this turn.
    pub bump: &'a Bump,
    /// What became of it here.
    pub outcome: Cell<Outcome>,
}

impl Request<'_> {
    /// Returns whether it can't take long, so that it needs no clock of its own.
    pub(crate) fn is_quick(&self) -> bool {
        self.command.is_none_or(|command| command.quick)
    }
}

/// What became of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// Its reply is written, or owed by a core it was sent to: on to the next.
    Done,
    /// The client must wait; the command is done when its answer comes.
    Wait,
    /// The client must wait until the command's reply is there, which may take long: it may wait for a key.
    Blocked,
    /// The client must wait, then the command is tried again.
    Retry(StallReason),
    /// The client is closed; nothing of it may be touched.
    Gone,
}

impl Flow {
    /// Returns what a client waits for whose command must.
    pub(crate) fn stall(self) -> StallReason {
        if self == Flow::Blocked { StallReason::Blocked } else { StallReason::Answer }
    }
}

/// Whether and how a command was executed on this core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Not: it was refused, queued, or sent elsewhere.
    Not,
    /// With a reply.
    Done,
    /// With an error.
    Failed,
    /// And it waits for a key.
    Blocked,
    /// And it waits for others: how long it took is known when they have answered.
    Later,
}

/// Why a client's input is not being executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallReason {
    /// It waits for the answer of a command that others must take part in.
    Answer,
    /// Nothing more of it runs before all of its replies have left: its last command may wait for a key.
    Blocked,
    /// Its next command needs all earlier replies first.
    Drain,
    /// It has too many replies outstanding.
    Backlog,
    /// This core's store is lent to another core.
    Store,
    /// CLIENT PAUSE.
    Pause,
    /// The turn has made so much output that it is to be sent first.
    Output,
    /// It is on its way to another core.
    Relocation,
}

impl StallReason {
    /// Returns whether the client is retried at the end of a turn, rather than resumed by a reply.
    pub(crate) fn is_polled(self) -> bool {
        matches!(self, StallReason::Store | StallReason::Pause | StallReason::Output)
    }
}

/// What to do with the answers; they are in the order of those asked.
pub type Finish = Box<dyn FnOnce(&mut Plane, ClientSlot, Vec<Answer>)>;

/// The same, for a command that may fail then, or have to wait for something else.
pub type Next = Box<dyn FnOnce(&mut Plane, ClientSlot, Vec<Answer>) -> Result<Flow, Error>>;

/// What a command does when it has every store.
pub type Work = Box<dyn FnOnce(&mut Plane, ClientSlot)>;

/// A command's keys.
pub(crate) fn command_keys<'a>(command: &Command, args: &[&'a [u8]]) -> Keys<'a> {
    command.spec.keys_in(args)
}
