//! Tracks whether this thread wrote to the server log. A data core delays subsequent replies until the lines are
//! written, so that a client can find the reason for a reply in the log.

use std::cell::Cell;

thread_local! {
    static SAID: Cell<bool> = const { Cell::new(false) };
}

/// Records that this thread logged a line that may explain a reply.
pub fn said() {
    SAID.set(true);
}

/// Returns and clears the flag.
#[inline]
pub fn take() -> bool {
    SAID.replace(false)
}
