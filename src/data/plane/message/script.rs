//! What cores tell each other of scripts and functions.

use crate::base::ids::BorrowId;
use crate::data::plane::message::ThreadId;
use crate::data::script::functions::Policy;
use std::sync::Arc;

/// What a running script wants a store by.
#[derive(Clone, Copy, Debug)]
pub struct LateLock {
    /// Its core.
    pub from: ThreadId,
    /// The number there.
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
    /// It can restart.
    Restartable,
}

impl LateLock {
    /// Returns whether it is the other that gives way. While scripts wait nothing of this changes, so there is no ring of them.
    pub(crate) fn goes_before(self, other: LateLock) -> bool {
        // There is one permit: a recall that claims it too was sent for a script that has ended since.
        other.priority != Priority::Permit && (self.priority, self.from) < (other.priority, other.from)
    }
}

/// What the core that runs a busy script, and those that hear of it, tell each other.
pub enum News {
    /// It is busy.
    Busy(Arc<SlowScript>),
    /// It is done, of which nobody else knows.
    Ending,
    /// The sender has heard that.
    Heard,
    /// It is done.
    Over,
}

/// Whether a kill of the running script is possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kill {
    /// No script runs here.
    NotBusy,
    /// It will end.
    Done,
    /// It has written already.
    Unkillable,
    /// It is a function, and SCRIPT KILL was said, or the other way round.
    OtherKind,
}

/// What all cores know of a script that is busy.
#[derive(Debug)]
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
    /// FUNCTION RESTORE, and what a snapshot brings: the texts.
    Restore(Arc<[Vec<u8>]>, Policy),
}
