//! Cross-core messages about scripts and functions.

use crate::base::ids::BorrowId;
use crate::data::plane::message::ThreadId;
use crate::data::script::functions::Policy;
use std::sync::Arc;

/// A running script's request for a shard lock.
#[derive(Clone, Copy, Debug)]
pub struct LateLock {
    /// Its core.
    pub from: ThreadId,
    /// The request ID on that core.
    pub number: BorrowId,
    /// Decides a conflict.
    pub priority: Priority,
}

/// Which of two scripts that need each other's stores goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// It holds the node's script permit.
    Permit,
    /// It has done something that cannot be repeated.
    Acted,
}

impl LateLock {
    /// Returns whether `other` must yield. The order is fixed while scripts wait, so there are no cycles.
    pub(crate) fn goes_before(self, other: LateLock) -> bool {
        // There is one permit: a recall that claims it too was sent for a script that has ended since.
        other.priority != Priority::Permit && (self.priority, self.from) < (other.priority, other.from)
    }
}

/// Status messages between the core that runs a busy script and the other cores.
#[derive(Clone)]
pub enum BusyStatus {
    /// It is busy.
    Busy(Arc<SlowScript>),
    /// It has finished, but no client knows yet.
    Ending,
    /// Acknowledges `Ending`.
    Acked,
    /// It is done.
    Over,
}

/// The result of SCRIPT KILL or FUNCTION KILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// No script runs here.
    NotBusy,
    /// It will end.
    Done,
    /// It has written already.
    Unkillable,
    /// SCRIPT KILL was used on a function, or vice versa.
    OtherKind,
}

/// A busy script's description, shared with all cores.
#[derive(Clone, Debug)]
pub struct SlowScript {
    /// Its SHA-1 or the function's name.
    pub name: Vec<u8>,
    /// Whether it is a function.
    pub is_function: bool,
    /// The command that called it.
    pub args: Vec<Vec<u8>>,
    /// When it began, by the monotonic clock.
    pub began_ns: u64,
}

/// A change of the libraries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// FUNCTION LOAD: the text, and whether it may replace a library.
    Load(Arc<[u8]>, bool),
    /// FUNCTION DELETE.
    Delete(Arc<[u8]>),
    /// FUNCTION FLUSH.
    Flush,
    /// The library sources from FUNCTION RESTORE or a snapshot.
    Restore(Arc<[Vec<u8>]>, Policy),
}
