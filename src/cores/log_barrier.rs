//! Tracks whether this thread wrote to the server log. A data core delays subsequent replies until the lines are
//! written, so that a client can find the reason for a reply in the log.

use std::cell::Cell;

thread_local! {
    static HAS_LOGGED: Cell<bool> = const { Cell::new(false) };
}

/// Records that this thread logged a line that may explain a reply.
pub fn request() {
    HAS_LOGGED.set(true);
}

/// Returns whether this thread has called `request` since the last call to this function.
#[inline]
pub fn take() -> bool {
    HAS_LOGGED.replace(false)
}
