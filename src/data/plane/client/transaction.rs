//! A client's transaction, and the keys it watches.

pub use crate::message::part::Watch;
use crate::request::Command;
use crate::write_log::Unit;
use bumpalo::Bump;
use coreslot_base::ids::{CoreId, Db};
use coreslot_base::long_arguments::LongArguments;
use coreslot_command::acl::User;
use coreslot_command::spec::flag;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_storage::store::Withdrawn;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// Commands between MULTI and EXEC.
#[derive(Default)]
pub struct Transaction {
    /// The queued commands.
    pub commands: Queue,
    /// The size of the queued arguments and of `messages`.
    pub bytes: usize,
    /// The combined flags of the queued commands.
    pub flags: u32,
    /// Whether a command was rejected while queueing, which aborts EXEC.
    pub broken: bool,
    /// The database chosen by the last queued SELECT. The ACL checks of the commands queued after it use this database.
    pub queued_db: Option<Db>,
    /// The slot of its keys, if any. Set by EXEC in cluster mode.
    pub slot: Option<Slot>,
    /// The shards that the transaction uses, or `None` until EXEC starts it. They stay locked, except while `is_unlocked` is set.
    pub running: Option<Vec<CoreId>>,
    /// Whether the transaction has released its shard locks while one of its commands waits for an answer from another core. The
    /// transaction locks the shards again before it continues.
    pub is_unlocked: bool,
    /// Whether the transaction has released its locks at any point. If so, the node may have become a read-only replica in the
    /// meantime, so each remaining write checks the role again.
    pub interrupted: bool,
    /// The Unix time in milliseconds at which the transaction began executing. All its commands use it as the current time.
    pub began_ms: u64,
    /// The value of `cluster-confine-scripts` that EXEC used to choose the shards.
    pub(crate) confines_scripts: bool,
    /// The ACL user as of EXEC. The transaction keeps these permissions, unless its own commands change them.
    pub user: Option<Arc<User>>,
    /// The results of the write checks made at EXEC. Scripts in the transaction use the same results.
    pub write_checks: WriteChecks,
    /// The EXEC command name exactly as the client sent it, for MONITOR.
    pub exec_name: Option<Vec<u8>>,
    /// The writes that the transaction has logged so far. They are committed as one atomic unit.
    pub unit: Unit,
    /// The stores of the locked shards, which are kept here while the transaction is suspended.
    pub(crate) stores: Withdrawn,
    /// Consecutive commands for the bus core may be sent to it as one batch. This holds the replies to the batch's later commands
    /// until the transaction reaches them.
    replies: VecDeque<Vec<u8>>,
    /// Push messages that arrived for the client during EXEC. They are sent afterwards, to keep them out of the EXEC reply.
    pub messages: Vec<u8>,
}

impl Transaction {
    /// Queues a command, and merges `flags` into the transaction's flags. Fails if the transaction would exceed `limit` bytes.
    #[inline]
    pub fn push(&mut self, command: &'static Command, args: &[&[u8]], flags: u32, limit: usize) -> Result<(), Error> {
        self.push_from(command, args, &LongArguments::default(), flags, limit)
    }

    /// Like `push`, and keeps the arguments that are in `source` by reference.
    #[inline]
    pub(crate) fn push_from(
        &mut self,
        command: &'static Command,
        args: &[&[u8]],
        source: &LongArguments,
        flags: u32,
        limit: usize,
    ) -> Result<(), Error> {
        self.bytes += args.iter().map(|arg| arg.len() + 24).sum::<usize>();
        if self.bytes > limit {
            return Err(Error::new("ERR transaction exceeds client-query-buffer-limit"));
        }
        // STALE and LOADING are set only if every queued command has them. Other flags are set if any queued command has them.
        const PERMISSIVE_FLAGS: u32 = flag::STALE | flag::LOADING;
        let before = if self.commands.is_empty() { PERMISSIVE_FLAGS } else { self.flags };
        self.flags = (before | flags) & !PERMISSIVE_FLAGS | before & flags & PERMISSIVE_FLAGS;
        self.commands.push_from(command, args, source);
        Ok(())
    }

    /// Stores the bus core's one-line replies to a batch of consecutive commands. Returns the first.
    pub fn keep_bus_replies(&mut self, replies: &[u8]) -> Result<Vec<u8>, Error> {
        self.replies = replies.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
        self.next_bus_reply().unwrap_or(Ok(Vec::new()))
    }

    /// Takes the reply to the current command, if the bus core has executed it already.
    pub fn next_bus_reply(&mut self) -> Option<Result<Vec<u8>, Error>> {
        self.replies.pop_front().map(|reply| match reply.strip_prefix(b"-") {
            Some(text) => Err(Error::Bytes(text.trim_ascii_end().to_vec())),
            None => Ok(reply),
        })
    }
}

/// Conditions that reject commands. They are evaluated once at the start of a transaction or script, so that a change in them
/// cannot make it fail halfway.
#[derive(Clone, Default)]
pub struct WriteChecks {
    /// Whether memory is exhausted. Keys are evicted only when this is evaluated, so that none vanishes in the middle of the
    /// transaction or script.
    pub is_oom: bool,
    /// The error for writes if persistence fails or there are too few replicas.
    pub refusal: Option<Error>,
    /// Whether this replica must not serve its data, because it has lost its primary.
    pub is_stale: bool,
}

impl WriteChecks {
    /// Fails if a persistence error or a lack of replicas forbids writes.
    pub(crate) fn admit_write(&self) -> Result<(), Error> {
        self.refusal.clone().map_or(Ok(()), Err)
    }
}

/// Queued commands, with their arguments in one buffer.
#[derive(Default)]
pub struct Queue {
    bytes: Vec<u8>,
    long: LongArguments,
    /// Where each argument lies in `bytes`.
    args: Vec<Range<usize>>,
    /// Each command with its range in `args`.
    commands: VecDeque<(&'static Command, Range<usize>)>,
}

impl Queue {
    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Returns whether the queue is empty.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Removes all commands.
    pub fn clear(&mut self) {
        self.commands.clear();
    }

    /// Adds a command.
    pub fn push(&mut self, command: &'static Command, args: &[&[u8]]) {
        self.push_from(command, args, &LongArguments::default());
    }

    pub(crate) fn long_arguments(&self) -> LongArguments {
        self.long.clone()
    }

    fn push_from(&mut self, command: &'static Command, args: &[&[u8]], source: &LongArguments) {
        if self.commands.capacity() == 0 {
            // These capacities suffice for most transactions.
            (self.bytes, self.args) = (Vec::with_capacity(512), Vec::with_capacity(32));
            self.commands.reserve(16);
        }
        self.commands.push_back((command, self.args.len()..self.args.len() + args.len()));
        for arg in args {
            let start = self.long.write(&mut self.bytes, arg, source);
            self.args.push(start..start + arg.len());
        }
    }

    /// Takes the first command, with a copy of its arguments.
    pub fn pop<'b>(&mut self, bump: &'b Bump) -> Option<(&'static Command, &'b [&'b [u8]])> {
        self.pop_sharing(bump.alloc(LongArguments::default()), bump)
    }

    /// Like `pop`, but borrows the arguments that are in `long`.
    pub(crate) fn pop_sharing<'b>(
        &mut self,
        long: &'b LongArguments,
        bump: &'b Bump,
    ) -> Option<(&'static Command, &'b [&'b [u8]])> {
        let (command, args) = self.commands.pop_front()?;
        let spans = &self.args[args];
        if !self.long.is_empty() {
            let args = spans.iter().map(|arg| self.long.read(&self.bytes, arg.start, arg.len()));
            let keep =
                |arg| long.buffer_of(arg).map_or_else(|| &*bump.alloc_slice_copy(arg), |buffer| buffer.as_slice());
            return Some((command, bump.alloc_slice_fill_iter(args.map(keep))));
        }
        let start = spans.first()?.start;
        let text = &*bump.alloc_slice_copy(&self.bytes[start..spans.last()?.end]);
        Some((command, bump.alloc_slice_fill_iter(spans.iter().map(|arg| &text[arg.start - start..arg.end - start]))))
    }

    /// Returns all commands with their arguments.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Command, impl ExactSizeIterator<Item = &[u8]>)> {
        let read = |args: Range<usize>| {
            self.args[args].iter().map(|arg| self.long.read(&self.bytes, arg.start, arg.end - arg.start))
        };
        self.commands.iter().map(move |(command, args)| (*command, read(args.clone())))
    }
}

/// Wraps `error` in EXECABORT. As in Redis, an error of routing stays as it is, because the client has to recognize it.
pub(crate) fn aborted(error: &Error) -> Error {
    let text = error.to_string();
    if ["MOVED ", "ASK ", "REDIRECT ", "TRYAGAIN ", "CLUSTERDOWN "].iter().any(|code| text.starts_with(code)) {
        return error.clone();
    }
    Error::new(format!("EXECABORT Transaction discarded because of: {}", text.trim_start_matches("ERR ")))
}
