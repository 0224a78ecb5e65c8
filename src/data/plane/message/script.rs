//! Cross-core messages about scripts and functions.

use crate::message::ThreadId;
use coreslot_base::ids::BorrowId;
use coreslot_script::functions::Policy;
use std::sync::Arc;

/// A running script's request for a shard lock.
#[derive(Clone, Copy, Debug)]
pub struct LateLock {
    /// The core that runs the script.
    pub from: ThreadId,
    /// The ID of the lock request on the script's core.
    pub number: BorrowId,
    /// Determines which script wins a lock conflict.
    pub priority: Priority,
}

/// Determines which script proceeds when two need each other's shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The script holds the node's only script permit, which lets it write even though it might still need to lock more shards.
    Permit,
    /// The script has had side effects, so it cannot be restarted.
    Acted,
}

impl LateLock {
    /// Returns whether `other` must yield to this request. Priorities do not change while scripts wait, so scripts cannot wait
    /// for each other in a cycle.
    pub(crate) fn has_priority_over(self, other: LateLock) -> bool {
        // Never make the holder of the script permit yield. There is only one permit, so if `self` claims it too, `self` is a
        // stale request from a script that has finished.
        other.priority != Priority::Permit && (self.priority, self.from) < (other.priority, other.from)
    }
}

/// Status messages between the core that runs a busy script and the other cores.
#[derive(Clone)]
pub enum BusyStatus {
    /// The script has exceeded `busy-reply-threshold`.
    Busy(Arc<SlowScript>),
    /// The script has finished, but its reply has not been sent yet.
    Ending,
    /// Acknowledges `Ending`.
    Acked,
    /// The script has ended, and commands may resume.
    Over,
}

/// The result of SCRIPT KILL or FUNCTION KILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// No script is running on the queried core.
    NotBusy,
    /// The script will be terminated.
    Done,
    /// The script has already written, so it cannot be killed.
    Unkillable,
    /// SCRIPT KILL was used on a function, or vice versa.
    OtherKind,
}

/// A busy script's description, shared with all cores.
#[derive(Clone, Debug)]
pub struct SlowScript {
    /// The script's SHA-1 digest, or the function's name.
    pub name: Vec<u8>,
    /// Whether it is a function.
    pub is_function: bool,
    /// The command that called it.
    pub args: Vec<Vec<u8>>,
    /// The monotonic start time in nanoseconds.
    pub began_ns: u64,
}

/// A change to the function libraries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// FUNCTION LOAD: the library's source code, and whether it may replace an existing library.
    Load(Arc<[u8]>, bool),
    /// FUNCTION DELETE.
    Delete(Arc<[u8]>),
    /// FUNCTION FLUSH.
    Flush,
    /// The library sources from FUNCTION RESTORE or a snapshot.
    Restore(Arc<[Vec<u8>]>, Policy),
}
