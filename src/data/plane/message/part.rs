//! The part of a [split](crate::cross_core::split) command or transaction that one core executes.

use coreslot_base::ids::Db;
use coreslot_mesh::shared_stats::Verdict;
use coreslot_resp::Error;
use coreslot_slot::Slot;
use smallvec::SmallVec;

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
    /// The length of its reply.
    pub replied: usize,
    /// Its duration, if it was timed alone.
    pub microseconds: Option<u32>,
}

/// Accompanies one entry of a hop batch. The entry's arguments and reply are those of the steps, concatenated.
#[derive(Default)]
pub(crate) struct Part {
    pub steps: SmallVec<[Step; 2]>,
    /// The number of steps in all parts.
    pub total: u32,
    /// The combined flags of those steps.
    pub flags: u32,
    pub is_transaction: bool,
    /// For a write with several parts: whether they all run, and the time from which their TTLs count.
    pub verdict: Option<Verdict>,
    /// The watches to check and release.
    pub watches: Vec<Watch>,
    /// Why the part must not run, or has not run.
    pub refusal: Option<Box<Error>>,
    /// How long it ran, if it did.
    pub nanoseconds: Option<u64>,
}

impl Part {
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
            self.refusal.get_or_insert_with(|| error.into());
        }
    }

    /// Pairs each step with its share of the entry's arguments.
    pub fn calls<'a, 'b>(&self, mut args: &'a [&'b [u8]]) -> impl Iterator<Item = (&Step, &'a [&'b [u8]])> {
        self.steps.iter().map(move |step| (step, args.split_off(..step.argc as usize).unwrap_or_default()))
    }
}

/// A watched key.
pub struct Watch {
    /// Its database.
    pub db: Db,
    /// The key.
    pub key: Box<[u8]>,
    /// The key's version at the time of WATCH. Versions start at 1.
    pub version: u64,
}
