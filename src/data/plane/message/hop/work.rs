//! The kinds of work that a batch carries. Each has a payload for the owner of its keys, and a result for its client's core.
//!
//! A short reply is always in the batch's `replies`, so a plain command needs neither.

use super::{ConfinedBy, RunAs, Waiting};
use crate::message::part::Part;
use coreslot_base::chain::Chain;
use coreslot_base::limits;
use coreslot_base::parcel::Parcel;
use coreslot_base::simulation::Threshold;
use coreslot_storage::waiter::Grant;
use std::collections::VecDeque;

/// What the owner does for one command of a batch.
pub(crate) enum Work {
    /// Runs a keyed command.
    Command(Option<Box<Keyed>>),
    /// Runs a write that may wake a command blocked on several cores, with the stores of those. It is alone in its batch, and its
    /// client's later commands wait for it.
    Wake(Box<Keyed>),
    /// Runs the steps of a split command or of a transaction.
    Part(Part),
    /// Runs a script, which is alone in its batch.
    Script(Script),
    /// Watches keys.
    Watch(Watched),
}

impl Default for Work {
    fn default() -> Work {
        Work::Command(None)
    }
}

impl Work {
    /// Returns the reply limit of a keyed command's client, unless it is that of ordinary clients.
    #[inline(always)]
    pub fn reply_limit(&self) -> Option<usize> {
        if let Work::Command(Some(keyed)) | Work::Wake(keyed) = self { keyed.reply_limit } else { None }
    }
}

/// The payload and result of a keyed command.
#[derive(Default)]
pub(crate) struct Keyed {
    /// The client's reply limit, unless it is that of ordinary clients.
    pub reply_limit: Option<usize>,
    /// For a command that may block, a record of the ACL check that it has passed.
    pub grant: Option<Grant>,
    pub result: Notable,
    /// Set if it has blocked instead of replying.
    pub waiting: Option<Waiting>,
}

/// The payload and result of a script.
#[derive(Default)]
pub(crate) struct Script {
    /// Its ACL identity, or `None` for an unrestricted user.
    pub run_as: Option<Box<RunAs>>,
    /// Why its client's later commands did not have to wait for it.
    pub confined_by: ConfinedBy,
    pub result: Notable,
    /// Its last calls that belong in a command log.
    pub calls: VecDeque<LoggedCall>,
}

/// The result of a command that was slow or has a long reply.
#[derive(Default)]
pub(crate) struct Notable {
    pub microseconds: Option<u64>,
    /// It takes no room in the batch's `replies`.
    pub long_reply: Option<Box<Chain>>,
}

/// A command that a script has called.
pub(crate) struct LoggedCall {
    pub command: u16,
    pub args: Vec<Vec<u8>>,
    pub microseconds: u64,
    pub reply_bytes: usize,
}

/// The result of a WATCH.
pub(crate) enum Watched {
    /// It has not run, or was rejected.
    Nothing,
    /// The version of each key.
    Versions(Vec<u64>),
    /// It waits for a busy script, and returns later in another batch.
    Later,
}

/// The work of a batch's commands, in their order. The list ends after the last one that is not plain, so most batches never write it.
#[derive(Default)]
pub(crate) struct WorkList(Vec<Work>);

impl std::ops::Deref for WorkList {
    type Target = [Work];

    fn deref(&self) -> &[Work] {
        &self.0
    }
}

impl std::ops::DerefMut for WorkList {
    fn deref_mut(&mut self) -> &mut [Work] {
        &mut self.0
    }
}

impl WorkList {
    /// Sets the work of the batch's newest command.
    #[inline]
    pub(super) fn push(&mut self, index: usize, work: Work) {
        debug_assert!(self.0.len() <= index, "a reused batch has no earlier work");
        if !matches!(work, Work::Command(None)) {
            self.fill(index);
            self.0.push(work);
        }
    }

    /// Makes the list cover the first `count` commands.
    #[inline]
    pub fn fill(&mut self, count: usize) {
        if self.0.len() < count {
            self.0.resize_with(count, Work::default);
        }
    }

    /// Returns the payload and result of a keyed command.
    #[cold]
    pub fn keyed(&mut self, index: usize) -> &mut Keyed {
        self.fill(index + 1);
        match &mut self.0[index] {
            Work::Command(keyed) => keyed.get_or_insert_default(),
            Work::Wake(keyed) => keyed,
            Work::Part(_) | Work::Script(_) | Work::Watch(_) => unreachable!("the caller has run a keyed command"),
        }
    }

    /// Returns the script, if the batch has one.
    #[inline]
    pub fn script(&mut self) -> Option<&mut Script> {
        if let [Work::Script(script)] = &mut self.0[..] { Some(script) } else { None }
    }

    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.0.iter().filter_map(|work| if let Work::Part(part) = work { Some(part) } else { None })
    }

    /// Moves the last of `replies` to a buffer of its own, if it is long and that of a keyed command. The client's core then keeps that
    /// buffer, and the batch's stops growing. Returns the number of bytes moved.
    #[cold]
    pub fn detach_last(&mut self, replies: &mut Vec<u8>, ends: &mut [usize]) -> usize {
        let Some((end, earlier)) = ends.split_last_mut() else { return 0 };
        let start = earlier.last().copied().unwrap_or(0);
        let length = *end - start;
        let is_keyed = matches!(self.get(earlier.len()), None | Some(Work::Command(_) | Work::Wake(_)));
        if !is_keyed || length < Threshold::FlushOutput.scale(limits::SHARED_FROM).max(1) {
            return 0;
        }
        let long_reply = &mut self.keyed(earlier.len()).result.long_reply;
        debug_assert!(long_reply.is_none(), "a long reply is whole in its chain");
        *long_reply = Some(Box::new(Parcel::from(replies[start..].to_vec()).into()));
        replies.truncate(start);
        *end = start;
        length
    }

    pub(super) fn retain(&mut self, keeps: &[bool]) {
        let mut keeps = keeps.iter();
        self.0.retain(|_| keeps.next() == Some(&true));
    }

    pub(super) fn clear(&mut self, keep_bytes: usize) {
        self.0.clear();
        self.0.shrink_to(keep_bytes / size_of::<Work>());
    }

    pub(super) fn capacity_bytes(&self) -> usize {
        self.0.capacity() * size_of::<Work>()
    }
}
