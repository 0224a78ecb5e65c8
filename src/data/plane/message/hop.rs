//! Commands that a core sends to the one that owns their keys, and how they come back.

use crate::base::ids::{ClientRef, Db};
use crate::base::limits;
use crate::contract::log::{Place, Share};
use crate::data::acl::User;
use crate::data::exec::TimeoutReply;
use crate::data::key::Key;
use crate::data::route::SlotAccess;
use crate::data::waiter::Grant;
use crate::resp::Proto;
use crate::resp::parse::Span;
use crate::slot::Slot;
use bumpalo::Bump;
use hashbrown::HashMap;
use std::sync::Arc;

/// One command of a batch.
#[derive(Clone, Copy, Debug)]
pub struct HopCommand {
    /// Whose command it is.
    pub client: ClientRef,
    /// The place of its reply in the client's order.
    pub number: u32,
    /// Its place among all commands that its core sends off in the same turn.
    pub order: u32,
    /// Dense id of the command.
    pub command: u16,
    /// The client's database.
    pub db: Db,
    /// How many arguments.
    pub argc: u32,
    /// The slot and table hash of its first key.
    pub slot: Slot,
    /// See `slot`.
    pub hash: u64,
    /// Which argument the first key is.
    pub key: u32,
    /// How to write the reply.
    pub proto: Proto,
    /// Whether the keys it reads are to be remembered.
    pub tracks: bool,
    /// How the client says it, for slots that the node does not simply serve.
    pub slot_access: SlotAccess,
}

/// Commands of one core for another, and later their replies.
#[derive(Default)]
pub struct HopBatch {
    /// The commands, in order.
    pub commands: Vec<HopCommand>,
    /// The bytes that all arguments lie in.
    pub(crate) bytes: Vec<u8>,
    /// Where each argument lies.
    pub(crate) spans: Vec<Span>,
    /// All replies one after the other.
    pub replies: Vec<u8>,
    /// Where each reply ends.
    pub ends: Vec<usize>,
    /// The commands that took long for themselves, and how many microseconds.
    pub slow: Vec<(usize, u64)>,
    /// Whose rights a script has that is sent alone, if not all.
    pub run_as: Option<Box<RunAs>>,
    /// For each client whose command may block: the permission check that it has passed.
    pub grants: HashMap<ClientRef, Grant>,
    /// The commands that wait for a key, whose replies come later.
    pub deferred: Vec<Deferred>,
    /// The commands whose replies are only the heads of long strings, and those strings.
    pub attachments: Vec<(usize, Arc<Vec<u8>>)>,
    /// Whether it is what was left of a batch.
    pub(crate) is_rest: bool,
    /// By which table of users its commands were allowed: see `users_number`.
    pub(crate) allowed_by: u64,
    /// Counts it as in flight on the sending core.
    pub(crate) pass: Option<crate::base::gate::Pass>,
    /// The flags of all its commands together.
    pub(crate) flags: u32,
    /// Whether it is of a round.
    pub(crate) in_round: bool,
    /// What the log is told of that round, if it has writes on several cores.
    pub(crate) share: Option<Share>,
    /// The stamp with which it first came.
    pub(crate) stamp: Option<u64>,
    /// Whether the log was told that its share has begun.
    pub(crate) has_begun: bool,
}

impl HopBatch {
    /// Adds a command.
    #[inline]
    pub fn push(&mut self, command: HopCommand, args: &[&[u8]]) {
        for arg in args {
            self.spans.push(Span { start: self.bytes.len(), len: arg.len() });
            self.bytes.extend_from_slice(arg);
        }
        self.commands.push(command);
    }

    /// Adds a command as it was read, by one copy: `spans` are its arguments within `text`.
    #[inline(always)]
    pub fn push_text(&mut self, command: HopCommand, text: &[u8], spans: &[Span]) {
        self.commands.push(command);
        let base = self.bytes.len();
        spans.iter().for_each(|span| self.spans.push(Span { start: base + span.start, len: span.len }));
        self.bytes.extend_from_slice(text);
    }

    /// Returns whether it takes less time than a core takes to fall asleep and wake up.
    pub fn is_short(&self) -> bool {
        self.commands.len() <= limits::SHORT_BATCH
    }

    /// Bytes of arguments it holds.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// All arguments of all commands, in order.
    pub fn args<'a>(&'a self, bump: &'a Bump) -> &'a [&'a [u8]] {
        bump.alloc_slice_fill_iter(self.spans.iter().map(|span| span.of(&self.bytes)))
    }

    /// The key a command was routed by.
    pub fn key<'a>(command: &HopCommand, args: &[&'a [u8]]) -> Key<'a> {
        Key { bytes: args[command.key as usize], slot: command.slot, hash: command.hash }
    }

    /// Forgets commands and replies, keeping a bounded amount of memory for the next use.
    pub fn reset(&mut self) {
        const KEEP: usize = 256 * 1024;
        self.commands.clear();
        self.bytes.clear();
        self.bytes.shrink_to(KEEP);
        self.spans.clear();
        self.replies.clear();
        self.replies.shrink_to(KEEP);
        self.ends.clear();
        self.deferred.clear();
        self.attachments.clear();
        self.slow.clear();
        self.run_as = None;
        self.grants.clear();
        (self.is_rest, self.has_begun) = (false, false);
        (self.flags, self.in_round, self.share, self.stamp) = (0, false, None, None);
    }

    /// Returns the place in the log of what one of its commands changes.
    #[inline]
    pub(crate) fn place_of(&self, command: &HopCommand) -> Option<Place> {
        let stamp = self.stamp?;
        Some(if self.share.is_some() { Place { stamp, order: command.order.into() } } else { Place::behind(stamp) })
    }

    /// Returns whether a command of it was routed by a key of this slot.
    pub fn has_slot(&self, slot: Slot) -> bool {
        self.commands.iter().any(|command| command.slot == slot)
    }

    /// Returns whether all of it is executed.
    pub(crate) fn is_done(&self) -> bool {
        self.ends.len() == self.commands.len()
    }

    /// Forgets the commands that have replies, with these.
    pub(crate) fn forget_answered(&mut self) {
        let answered = self.ends.len();
        let spans: usize = self.commands[..answered].iter().map(|command| command.argc as usize).sum();
        self.spans.drain(..spans);
        self.commands.drain(..answered);
        self.replies.clear();
        self.ends.clear();
        self.deferred.clear();
        self.attachments.clear();
        self.slow.clear();
        self.is_rest = true;
    }

    /// Returns the long string that completes the reply to command number `index`.
    pub(crate) fn attachment_of(&self, index: usize) -> Option<&Arc<Vec<u8>>> {
        let place = self.attachments.binary_search_by_key(&index, |(index, _)| *index).ok()?;
        Some(&self.attachments[place].1)
    }
}

/// A command of a batch that has no reply yet.
pub struct Deferred {
    /// Which one.
    pub index: usize,
    /// Unix time in milliseconds when it has waited long enough; none: never.
    pub deadline: Option<u64>,
    /// What its client gets then.
    pub timeout_reply: TimeoutReply,
}

/// Whose rights a script has, and who is told of in the log if they do not suffice. Not for those who may do everything.
#[derive(Clone)]
pub struct RunAs {
    /// The user.
    pub user: Arc<User>,
    /// The client's line.
    pub client: String,
}

/// What a command did not do quickly: in how many microseconds, and its arguments.
pub type SlowCommand = (u64, Vec<Box<[u8]>>);
