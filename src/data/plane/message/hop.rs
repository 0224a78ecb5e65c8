//! Batches of commands forwarded to the core that owns their keys, and their replies.

mod slip;
mod work;

pub(crate) use work::{Keyed, LoggedCall, Notable, Script, Watched, Work, WorkList};

use crate::message::part::{Step, Steps};
use crate::message::push::{Listeners, RoundId, RoundPosition};
use bumpalo::Bump;
use coreslot_base::gate::Pass;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::{ClientRef, CoreId, Db};
use coreslot_base::limits;
use coreslot_base::long_arguments::LongArguments;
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
    /// The argument index of its first key. A part has one for each step instead.
    pub key: u32,
    /// The reply protocol.
    pub proto: Proto,
    /// Whether CLIENT TRACKING records its reads.
    pub tracks: bool,
    /// The properties of the command and its client that routing depends on, such as READONLY and ASKING.
    pub slot_access: SlotAccess,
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

/// What orders a batch, and tells its owner how to treat it as a whole. It fills the batch's first cache line.
#[derive(Default)]
pub(crate) struct Envelope {
    /// The stamp (the mesh's sequence number) with which the batch was first delivered.
    pub stamp: Option<u64>,
    /// The round to which the batch belongs, if any.
    pub round: Option<RoundId>,
    /// Identifies this batch's part (its *share*) of the round in the log, if the round writes on several cores.
    pub share: Option<Share>,
    /// The version of the ACL user table against which the commands were authorized.
    pub acl_version: u64,
    /// The union of the commands' flags.
    pub flags: u32,
    /// Unless this is set, the commands are quick and run at once, and only `replies` and `ends` hold their results.
    pub is_special: bool,
    /// Whether the start of `share` has been recorded in the log.
    pub has_begun: bool,
    /// Whether other cores have parts of the same commands, so that the batch must run at the time of its stamp.
    pub shares_time: bool,
    /// What the batch's slip holds.
    packed: Packed,
}

impl Envelope {
    /// Returns the log position for a command's changes.
    #[inline]
    pub fn place_of(&self, command: &HopCommand) -> Option<Place> {
        let stamp = self.stamp?;
        Some(if self.share.is_some() { Place { stamp, order: command.order.into() } } else { Place::behind(stamp) })
    }

    /// Returns the position that orders the pub/sub messages of `command`, or `None` if the batch is not part of a round.
    #[inline]
    pub fn position_of(&self, command: &HopCommand) -> Option<RoundPosition> {
        Some(RoundPosition { round: self.round?, stamp: self.stamp?, order: command.order })
    }
}

/// The arguments of a batch's commands.
#[derive(Default)]
pub(crate) struct Arguments {
    pub bytes: Vec<u8>,
    pub long: LongArguments,
    /// Ranges in `bytes` or `long`.
    pub spans: Vec<Span>,
}

impl Arguments {
    /// Appends arguments, and keeps those that are in `source` by reference.
    #[inline]
    pub fn extend(&mut self, args: &[&[u8]], source: &LongArguments) {
        for arg in args {
            self.spans.push(Span { start: self.long.write(&mut self.bytes, arg, source), len: arg.len() });
        }
    }

    /// Returns the arguments at `spans`.
    #[inline]
    pub fn read<'a>(&'a self, spans: &[Span], bump: &'a Bump) -> &'a [&'a [u8]] {
        bump.alloc_slice_fill_iter(spans.iter().map(|span| self.long.read(&self.bytes, span.start, span.len)))
    }
}

/// Commands that one core forwards to another. The batch returns with their replies.
///
/// The owner of a batch with a slip reads only the envelope and the slip.
#[derive(Default)]
#[repr(C, align(128))]
pub struct HopBatch {
    pub(crate) envelope: Envelope,
    slip: Slip,
    /// The commands, in order.
    pub commands: Vec<HopCommand>,
    pub(crate) arguments: Arguments,
    /// The concatenated replies.
    pub replies: Vec<u8>,
    /// The end offset of each reply in `replies`.
    pub ends: Vec<usize>,
    pub(crate) work: WorkList,
    /// The steps of the parts in `work`.
    pub(crate) steps: Steps,
    /// Whether this batch has already returned to its sender once, and now holds only the commands that have not run.
    pub(crate) is_remainder: bool,
    /// Whether its sender shares the round lock until it is done.
    pub(crate) excludes_scripts: bool,
    /// A token that counts this batch as work in flight on the sending core.
    pub(crate) pass: Option<Pass>,
    /// The threads to which the batch's commands have sent pub/sub messages during the round.
    pub(crate) listeners: Listeners,
    /// Always empty.
    #[deprecated = "each command carries its own payload and result"]
    pub slow: Vec<(usize, u64)>,
    /// Always `None`.
    #[deprecated = "each command carries its own payload and result"]
    pub run_as: Option<Box<RunAs>>,
    /// Always empty.
    #[deprecated = "each command carries its own payload and result"]
    pub grants: HashMap<ClientRef, Grant>,
    /// Always empty.
    #[deprecated = "each command carries its own payload and result"]
    pub deferred: Vec<(usize, Waiting)>,
    /// Always empty.
    #[deprecated = "long replies are attached whole"]
    pub attachments: Vec<(usize, Arc<Vec<u8>>)>,
}

const _: () = assert!(std::mem::offset_of!(HopBatch, slip) == 64);

impl HopBatch {
    /// Adds a command.
    #[inline]
    pub fn push(&mut self, command: HopCommand, args: &[&[u8]]) {
        self.push_work(command, Work::default(), args, &LongArguments::default());
    }

    /// Adds work of any kind. Keeps the arguments that are in `source` by reference.
    #[inline]
    pub(crate) fn push_work(&mut self, command: HopCommand, work: Work, args: &[&[u8]], source: &LongArguments) {
        self.arguments.extend(args, source);
        self.work.push(self.commands.len(), work);
        self.commands.push(command);
        self.envelope.is_special = true;
    }

    /// Adds a command by copying its encoded `text` whole, instead of one argument at a time. `spans` locates the arguments in
    /// `text`.
    #[inline(always)]
    pub fn push_text(&mut self, command: HopCommand, text: &[u8], spans: &[Span]) {
        self.commands.push(command);
        let Arguments { bytes, spans: all, .. } = &mut self.arguments;
        let base = bytes.len();
        let shifted = |span: &Span| Span { start: base + span.start, len: span.len };
        match spans {
            [name, key] => all.extend([shifted(name), shifted(key)]),
            _ => spans.iter().for_each(|span| all.push(shifted(span))),
        }
        bytes.extend_from_slice(text);
    }

    /// Returns whether the batch is expected to finish in less time than its sender would need to sleep and wake up.
    pub fn is_short(&self) -> bool {
        self.envelope.packed != Packed::NOTHING || self.commands.len() <= limits::SHORT_BATCH
    }

    /// Returns the database and routing key of each command, without the key's bytes.
    #[inline]
    pub fn key_hashes(&self) -> impl Iterator<Item = (Db, Key<'_>)> + Clone {
        self.commands.iter().map(|entry| (entry.db, Key { bytes: &[], slot: entry.slot, hash: entry.hash }))
    }

    /// Returns the arguments of all commands, in order.
    pub fn args<'a>(&'a self, bump: &'a Bump) -> &'a [&'a [u8]] {
        self.arguments.read(&self.arguments.spans, bump)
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
        self.arguments.bytes.clear();
        self.arguments.spans.clear();
        self.replies.clear();
        self.ends.clear();
        let Envelope { flags, round, stamp, has_begun, .. } = &mut self.envelope;
        (*flags, *round, *stamp, *has_begun) = (0, None, None, false);
        // Logging a plain batch's replies also fills `work`.
        let is_plain = !self.envelope.is_special && self.work.is_empty();
        if !is_plain || self.arguments.bytes.capacity().max(self.replies.capacity()) > keep {
            self.reset_rare_fields(keep);
        }
    }

    #[inline(never)]
    fn reset_rare_fields(&mut self, keep: usize) {
        self.envelope = Envelope::default();
        self.is_remainder = false;
        self.arguments.long = LongArguments::default();
        self.arguments.bytes.shrink_to(keep);
        self.arguments.spans.shrink_to(keep / size_of::<Span>());
        self.replies.shrink_to(keep);
        self.work.clear(keep);
        if self.steps.list.capacity() > keep / size_of::<Step>() {
            self.steps = Steps::default();
        }
        self.steps.list.clear();
        self.steps.replied.clear();
    }

    /// Returns whether any command in the batch may use `slot`.
    pub fn has_slot(&self, slot: Slot) -> bool {
        self.work.iter().any(|work| matches!(work, Work::Part(_) | Work::Watch(_)))
            || self.commands.iter().any(|command| command.slot == slot)
    }

    pub(crate) fn has_only_parts(&self) -> bool {
        self.work.parts().count() == self.commands.len()
    }

    /// Returns whether all commands have run.
    pub(crate) fn is_done(&self) -> bool {
        self.ends.len() == self.commands.len()
    }

    /// Keeps the commands for which `keeps` is true, and removes all replies.
    pub(crate) fn retain(&mut self, keeps: &[bool]) {
        assert_eq!(keeps.len(), self.commands.len());
        let (spans, mut read, mut kept) = (&mut self.arguments.spans, 0, 0);
        let mut decisions = keeps.iter();
        self.commands.retain(|command| {
            let own = read..read + command.argc as usize;
            read = own.end;
            let is_kept = decisions.next() == Some(&true);
            if is_kept {
                spans.copy_within(own.clone(), kept);
                kept += own.len();
            }
            is_kept
        });
        spans.truncate(kept);
        self.work.retain(keeps);
        self.replies.clear();
        self.ends.clear();
    }

    /// Returns the capacity of the buffers that grow with the commands.
    pub(crate) fn capacity(&self) -> usize {
        size_of::<Slip>()
            + self.arguments.bytes.capacity()
            + self.replies.capacity()
            + self.commands.capacity() * size_of::<HopCommand>()
            + self.arguments.spans.capacity() * size_of::<Span>()
            + self.steps.list.capacity() * size_of::<Step>()
            + self.work.capacity_bytes()
    }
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
    /// Set if its client caches the reply.
    pub(crate) overtaken: Option<Box<Overtaken>>,
}

/// The invalidations that have overtaken the reply to a blocked read.
///
/// **Invariant:** one that may be newer than the reply is sent again after it. Only the first is certainly older: that of the write
/// which wakes the command.
#[derive(Default)]
pub(crate) struct Overtaken {
    /// Whether the reply may be on its way.
    pub is_due: bool,
    /// The encoded messages, each once.
    pub messages: std::collections::BTreeSet<Vec<u8>>,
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
