//! The part of a [split](crate::cross_core::split) command or transaction that one core executes.
//!
//! Moving cache lines between cores is most of a part's cost, so the types are small, and the owner rarely writes them.

use coreslot_base::chain::Chain;
use coreslot_base::ids::Db;
use coreslot_mesh::shared_stats::{Counts, Verdict};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use std::collections::BTreeSet;
use std::ops::Range;

/// One key of a command, or one command of a transaction.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    /// Its position among the steps of all parts.
    pub index: u32,
    pub command: u16,
    pub argc: u32,
    /// The argument index, slot and hash of its first key.
    pub key: u32,
    pub slot: Slot,
    pub hash: u64,
}

/// Accompanies one entry of a hop batch. The entry's arguments and reply are those of the steps, concatenated. Its reply
/// is empty if it has not run.
pub(crate) struct Part {
    /// Its range in [`Steps::list`].
    pub steps: Range<u32>,
    /// The number of steps in all parts.
    pub total: u32,
    /// The combined flags of those steps.
    pub flags: u32,
    pub is_transaction: bool,
    /// Whether the client gets the reply of each step.
    pub returns_steps: bool,
    /// The bytes of all parts' long replies, if those have a limit.
    pub replied: Option<Counts>,
    /// For a write with several parts: whether they all run, and the time from which their TTLs count.
    pub verdict: Option<Verdict>,
    /// Where the sender collects the replies, if there are several parts.
    pub gather: u32,
    /// How long it ran, if it was timed alone, or else 0.
    pub nanoseconds: u64,
    pub extras: Option<Box<Extras>>,
}

#[derive(Default)]
pub(crate) struct Extras {
    /// The watches to check and release.
    pub watches: BTreeSet<Watch>,
    /// The client's reply limit, unless it is that of ordinary clients.
    pub reply_limit: Option<usize>,
    /// Its reply, if that takes no room in the batch's `replies`.
    pub long_reply: Option<Box<Chain>>,
    /// Why the part must not run, or has not run.
    pub refusal: Option<Error>,
    /// The index and microseconds of each slow step of a transaction.
    pub slow: Vec<(u32, u64)>,
}

/// The steps of a batch's parts.
#[derive(Default)]
pub(crate) struct Steps {
    pub list: Vec<Step>,
    /// The length of each one's reply, as far as they have run.
    pub replied: Vec<usize>,
    /// The duration of a part that was not timed alone.
    pub mean_ns: u64,
}

impl Part {
    pub fn range(&self) -> Range<usize> {
        self.steps.start as usize..self.steps.end as usize
    }

    pub fn refusal(&self) -> Option<&Error> {
        self.extras.as_ref()?.refusal.as_ref()
    }

    /// Returns whether there are no other parts.
    pub fn is_whole(&self) -> bool {
        self.steps.len() == self.total as usize
    }

    /// Keeps all parts from writing, unless one has already run. Returns whether it did.
    pub fn try_cancel(&self) -> bool {
        self.verdict.as_ref().is_none_or(|verdict| verdict.propose(None).is_none())
    }

    /// Like `try_cancel`, and sets the error for the client.
    pub fn refuse(&mut self, error: Error) {
        if self.try_cancel() {
            self.extras.get_or_insert_default().refusal.get_or_insert(error);
        }
    }

    /// Pairs each step with its share of the entry's arguments.
    pub fn calls<'a, 'b>(
        &self,
        all: &'a [Step],
        mut args: &'a [&'b [u8]],
    ) -> impl Iterator<Item = (&'a Step, &'a [&'b [u8]])> + use<'a, 'b> {
        all[self.range()].iter().map(move |step| (step, args.split_off(..step.argc as usize).unwrap_or_default()))
    }
}

/// A watched key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Watch {
    /// Its database.
    pub db: Db,
    /// The key.
    pub key: Box<[u8]>,
    /// The key's version at the time of WATCH. Versions start at 1.
    pub version: u64,
}

/// No version has this bit.
const PENDING: u64 = 1 << 63;

impl Watch {
    /// Returns a watch whose version will arrive with the client's reply `number`.
    pub(crate) fn pending(db: Db, key: &[u8], number: u32) -> Watch {
        Watch { db, key: key.into(), version: PENDING | u64::from(number) }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.version & PENDING != 0
    }

    /// Returns the number of the reply that a pending watch waits for.
    pub(crate) fn reply_number(&self) -> Option<u32> {
        self.is_pending().then_some(self.version as u32)
    }

    /// Returns whether the key's store has a watcher for it. Otherwise it is pending, or has failed and aborts the transaction.
    pub(crate) fn has_watcher(&self) -> bool {
        self.version != 0 && !self.is_pending()
    }
}
