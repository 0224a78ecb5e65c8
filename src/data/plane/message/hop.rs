//! Batches of commands forwarded to the core that owns their keys, and their replies.

mod slip;

use crate::message::part::{Part, Step, Steps};
use crate::message::push::{Listeners, RoundId, RoundPosition};
use bumpalo::Bump;
use coreslot_base::chain::Chain;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::{ClientRef, CoreId, Db};
use coreslot_base::limits;
use coreslot_base::long_arguments::LongArguments;
use coreslot_base::parcel::Parcel;
use coreslot_base::simulation::Threshold;
use coreslot_command::acl::User;
use coreslot_command::exec::TimeoutReply;
use coreslot_command::route::SlotAccess;
use coreslot_contract::log::{Place, Share};
use coreslot_resp::Proto;
use coreslot_resp::parse::Span;
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use coreslot_storage::waiter::Grant;
use slip::{Packed, Slip};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The capacity that each buffer of a batch keeps for reuse.
pub(crate) const MAX_RETAINED_BYTES: usize = 256 * 1024;

/// One command of a batch.
#[derive(Clone, Copy, Debug)]
pub struct HopCommand {
    /// The issuing client.
    pub client: ClientRef,
    /// The reply's sequence number for that client.
    pub number: u32,
    /// The command's position among all commands that the sender forwarded in this turn.
    pub order: u32,
    /// The command's index in the command table.
    pub command: u16,
    /// The client's database.
    pub db: Db,
    /// The argument count.
    pub argc: u32,
    /// The slot of its first key.
    pub slot: Slot,
    /// The hash of its first key, as used by the store's hash tables.
    pub hash: u64,
    /// The argument index of its first key, or 0 if this is a part of a split command or a transaction.
    pub key: u32,
    /// The reply protocol.
    pub proto: Proto,
    /// Whether CLIENT TRACKING records its reads.
    pub tracks: bool,
    /// The properties of the command and its client that routing depends on, such as READONLY and ASKING.
    pub slot_access: SlotAccess,
}

impl HopCommand {
    #[inline(always)]
    pub(crate) fn is_part(&self) -> bool {
        self.key == 0
    }
}

/// What keeps a forwarded script on its core, as its sender saw it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ConfinedBy {
    /// It may need other cores, so its client has no other command in flight.
    #[default]
    Nothing,
    /// Its source shows its keys.
    Proof,
    /// `cluster-confine-scripts` applies to it.
    Directive,
}

/// Commands that one core forwards to another. The batch returns with their replies.
///
/// The owner of a batch with a slip reads only the first cache line and the slip.
#[derive(Default)]
#[repr(C, align(128))]
pub struct HopBatch {
    /// The stamp (the mesh's sequence number) with which the batch was first delivered.
    pub(crate) stamp: Option<u64>,
    /// The round to which the batch belongs, if any.
    pub(crate) round: Option<RoundId>,
    /// Identifies this batch's part (its *share*) of the round in the log, if the round writes on several cores.
    pub(crate) share: Option<Share>,
    /// The version of the ACL user table against which the commands were authorized.
    pub(crate) acl_version: u64,
    /// The union of the commands' flags.
    pub(crate) flags: u32,
    /// Unless this is set, the commands are quick and run at once, and only `replies` and `ends` hold their results.
    pub(crate) is_special: bool,
    /// Whether the start of `share` has been recorded in the log.
    pub(crate) has_begun: bool,
    /// Whether other cores have parts of the same commands, so that the batch must run at the time of its stamp.
    pub(crate) shares_time: bool,
    /// What `slip` holds.
    packed: Packed,
    slip: Slip,
    /// The commands, in order.
    pub commands: Vec<HopCommand>,
    /// Argument data.
    pub(crate) bytes: Vec<u8>,
    pub(crate) long_arguments: LongArguments,
    /// Argument ranges in `bytes` or `long_arguments`.
    pub(crate) spans: Vec<Span>,
    /// The concatenated replies.
    pub replies: Vec<u8>,
    /// The end offset of each reply in `replies`.
    pub ends: Vec<usize>,
    /// The index and duration in microseconds of each slow command.
    pub slow: Vec<(usize, u64)>,
    /// If the batch consists of one script: the ACL identity that the script runs as. `None` for an unrestricted user.
    pub run_as: Option<Box<RunAs>>,
    /// If the batch consists of one script: why its client's later commands did not have to wait for it.
    pub(crate) confined_by: ConfinedBy,
    /// For each client with a command that may block, a record of the ACL check that the command passed.
    pub grants: HashMap<ClientRef, Grant>,
    /// The commands that blocked, by index.
    pub deferred: Vec<(usize, Waiting)>,
    /// The long replies, by index. They take no room in `replies`.
    pub(crate) chains: Vec<(usize, Chain)>,
    /// The reply limits that differ from that of ordinary clients.
    pub(crate) reply_limits: BTreeMap<ClientRef, usize>,
    /// Always empty.
    #[deprecated = "long replies are attached whole"]
    pub attachments: Vec<(usize, Arc<Vec<u8>>)>,
    /// Whether this batch has already returned to its sender once, and now holds only the commands that have not run.
    pub(crate) is_remainder: bool,
    /// A token that counts this batch as work in flight on the sending core.
    pub(crate) pass: Option<coreslot_base::gate::Pass>,
    /// Whether the batch's only command may wake a blocked command that needs several cores. If so, the issuing client's later
    /// commands wait for its reply.
    pub(crate) may_wake: bool,
    /// The threads to which the batch's commands have sent pub/sub messages during the round.
    pub(crate) listeners: Listeners,
    /// One for each command that [is a part](HopCommand::is_part).
    pub(crate) parts: Vec<Part>,
    pub(crate) steps: Steps,
    /// The calls of its script that belong in a command log.
    pub(crate) calls: VecDeque<LoggedCall>,
    /// Whether one of its commands is WATCH.
    pub(crate) has_watch: bool,
    /// Whether it was refused without its WATCH commands, which return later as a batch of their own.
    pub(crate) has_left_watches: bool,
    /// For each WATCH that has run, its index and the versions of its keys.
    pub(crate) versions: Vec<(usize, Vec<u64>)>,
}

const _: () = assert!(std::mem::offset_of!(HopBatch, slip) == 64);

impl HopBatch {
    /// Adds a command.
    #[inline]
    pub fn push(&mut self, command: HopCommand, args: &[&[u8]]) {
        self.push_from(command, args, &LongArguments::default());
    }

    /// Like `push`, and keeps the arguments that are in `source` by reference.
    #[inline]
    pub(crate) fn push_from(&mut self, command: HopCommand, args: &[&[u8]], source: &LongArguments) {
        self.push_args(args, source);
        self.commands.push(command);
        self.is_special = true;
    }

    #[inline]
    pub(crate) fn push_args(&mut self, args: &[&[u8]], source: &LongArguments) {
        for arg in args {
            self.spans.push(Span { start: self.long_arguments.write(&mut self.bytes, arg, source), len: arg.len() });
        }
    }

    /// Adds a command by copying its encoded `text` whole, instead of one argument at a time. `spans` locates the arguments in
    /// `text`.
    #[inline(always)]
    pub fn push_text(&mut self, command: HopCommand, text: &[u8], spans: &[Span]) {
        self.commands.push(command);
        let base = self.bytes.len();
        let shifted = |span: &Span| Span { start: base + span.start, len: span.len };
        match spans {
            [name, key] => self.spans.extend([shifted(name), shifted(key)]),
            _ => spans.iter().for_each(|span| self.spans.push(shifted(span))),
        }
        self.bytes.extend_from_slice(text);
    }

    /// Returns whether the batch is expected to finish in less time than its sender would need to sleep and wake up.
    pub fn is_short(&self) -> bool {
        self.packed != Packed::NOTHING || self.commands.len() <= limits::SHORT_BATCH
    }

    /// Returns the database and routing key of each command, without the key's bytes.
    #[inline]
    pub fn key_hashes(&self) -> impl Iterator<Item = (Db, Key<'_>)> + Clone {
        self.commands.iter().map(|entry| (entry.db, Key { bytes: &[], slot: entry.slot, hash: entry.hash }))
    }

    /// Returns the arguments of all commands, in order.
    pub fn args<'a>(&'a self, bump: &'a Bump) -> &'a [&'a [u8]] {
        bump.alloc_slice_fill_iter(
            self.spans.iter().map(|span| self.long_arguments.read(&self.bytes, span.start, span.len)),
        )
    }

    /// Returns the key by which a command was routed.
    pub fn key<'a>(command: &HopCommand, args: &[&'a [u8]]) -> Key<'a> {
        Key { bytes: args[command.key as usize], slot: command.slot, hash: command.hash }
    }

    /// Clears the batch for reuse, retaining bounded capacity.
    #[inline(always)]
    pub fn reset(&mut self) {
        self.reset_to(MAX_RETAINED_BYTES);
    }

    #[inline(always)]
    pub(crate) fn reset_to(&mut self, keep: usize) {
        self.commands.clear();
        self.bytes.clear();
        self.spans.clear();
        self.replies.clear();
        self.ends.clear();
        (self.flags, self.round, self.stamp, self.has_begun) = (0, None, None, false);
        if self.is_special || self.bytes.capacity().max(self.replies.capacity()) > keep {
            self.reset_rare_fields(keep);
        }
    }

    #[inline(never)]
    fn reset_rare_fields(&mut self, keep: usize) {
        self.clear_replies();
        self.bytes.shrink_to(keep);
        self.replies.shrink_to(keep);
        self.spans.shrink_to(keep / size_of::<Span>());
        self.parts.shrink_to(keep / size_of::<Part>());
        if self.steps.list.capacity() > keep / size_of::<Step>() {
            self.steps = Steps::default();
        }
        self.steps.list.clear();
        self.steps.replied.clear();
        self.grants.clear();
        self.long_arguments = LongArguments::default();
        if !self.reply_limits.is_empty() {
            self.reply_limits.clear();
        }
        (self.run_as, self.share) = (None, None);
        self.confined_by = ConfinedBy::Nothing;
        self.has_watch = false;
        self.has_left_watches = false;
        (self.is_remainder, self.is_special, self.may_wake) = (false, false, false);
    }

    /// Returns the log position for a command's changes.
    #[inline]
    pub(crate) fn place_of(&self, command: &HopCommand) -> Option<Place> {
        let stamp = self.stamp?;
        Some(if self.share.is_some() { Place { stamp, order: command.order.into() } } else { Place::behind(stamp) })
    }

    /// Returns the position that orders the pub/sub messages of `command`, or `None` if the batch is not part of a round.
    #[inline]
    pub(crate) fn position_of(&self, command: &HopCommand) -> Option<RoundPosition> {
        Some(RoundPosition { round: self.round?, stamp: self.stamp?, order: command.order })
    }

    /// Returns whether any command in the batch may use `slot`.
    pub fn has_slot(&self, slot: Slot) -> bool {
        !self.parts.is_empty() || self.commands.iter().any(|command| command.slot == slot)
    }

    pub(crate) fn has_split_write(&self) -> bool {
        self.parts.iter().any(|part| part.verdict.is_some())
    }

    /// Returns whether all commands have run.
    pub(crate) fn is_done(&self) -> bool {
        self.ends.len() == self.commands.len()
    }

    /// Removes the executed commands and their replies.
    pub(crate) fn forget_answered(&mut self) {
        let answered = self.ends.len();
        let spans: usize = self.commands[..answered].iter().map(|command| command.argc as usize).sum();
        self.spans.drain(..spans);
        self.commands.drain(..answered);
        self.clear_replies();
        (self.is_remainder, self.is_special) = (true, true);
    }

    /// Removes the unexecuted commands that `is_dropped` selects, except for parts.
    pub(crate) fn drop_commands(&mut self, is_dropped: impl Fn(&HopCommand) -> bool) {
        let (mut read, mut kept) = (0, 0);
        self.commands.retain(|command| {
            let keeps = command.is_part() || !is_dropped(command);
            let spans = read..read + command.argc as usize;
            read = spans.end;
            if keeps {
                self.spans.copy_within(spans.clone(), kept);
                kept += spans.len();
            }
            keeps
        });
        self.spans.truncate(kept);
    }

    #[inline]
    fn clear_replies(&mut self) {
        self.replies.clear();
        self.ends.clear();
        self.deferred.clear();
        self.chains.clear();
        self.slow.clear();
        self.calls.clear();
        self.versions.clear();
    }

    /// Returns the capacity of the buffers that grow with the commands.
    pub(crate) fn capacity(&self) -> usize {
        size_of::<Slip>()
            + self.bytes.capacity()
            + self.replies.capacity()
            + self.commands.capacity() * size_of::<HopCommand>()
            + self.spans.capacity() * size_of::<Span>()
            + self.steps.list.capacity() * size_of::<Step>()
            + self.parts.capacity() * size_of::<Part>()
            + self.chains.capacity() * size_of::<Chain>()
    }
}

/// Takes the long reply of command number `index`, if it has one.
#[inline]
pub(crate) fn take_chain(chains: &mut [(usize, Chain)], index: usize) -> Option<Chain> {
    let position = chains.binary_search_by_key(&index, |(index, _)| *index).ok()?;
    Some(std::mem::take(&mut chains[position].1))
}

/// Moves a batch's last reply to a buffer of its own, unless it is short or a part. The client's core then keeps that buffer, and the batch's
/// stops growing. Returns the number of bytes moved.
#[cold]
pub(crate) fn detach_last(
    command: &HopCommand,
    replies: &mut Vec<u8>,
    ends: &mut [usize],
    chains: &mut Vec<(usize, Chain)>,
) -> usize {
    let Some((end, earlier)) = ends.split_last_mut() else { return 0 };
    let start = earlier.last().copied().unwrap_or(0);
    let length = *end - start;
    if command.is_part() || length < Threshold::FlushOutput.scale(limits::SHARED_FROM) {
        return 0;
    }
    debug_assert!(chains.last().is_none_or(|(index, _)| *index < earlier.len()), "a long reply is whole in its chain");
    chains.push((earlier.len(), Parcel::from(replies[start..].to_vec()).into()));
    replies.truncate(start);
    *end = start;
    length
}

/// A command that a forwarded script has called.
pub(crate) struct LoggedCall {
    pub command: u16,
    pub args: Vec<Vec<u8>>,
    pub microseconds: u64,
    pub reply_bytes: usize,
}

/// The state of a blocked command, kept on its client's core.
pub struct Waiting {
    /// The sequence number of its reply among the client's replies.
    pub(crate) number: u32,
    /// The cores on which it is queued.
    pub(crate) cores: Vec<CoreId>,
    /// The slots of its keys. If all keys are on one core, this may contain only the slot of the first key.
    pub(crate) slots: Vec<Slot>,
    pub(crate) deadline: Option<u64>,
    pub(crate) timeout_reply: TimeoutReply,
    /// The approximate memory in bytes used by the command's arguments and by its entries in the keys' wait queues.
    pub(crate) bytes: usize,
}

/// The ACL identity of a script. Omitted for unrestricted users.
#[derive(Clone)]
pub struct RunAs {
    /// The user.
    pub user: Arc<User>,
    /// The client's description for ACL LOG.
    pub client: String,
}

/// A slow command's duration in microseconds, and its arguments.
pub type SlowCommand = (u64, Vec<Box<[u8]>>);
