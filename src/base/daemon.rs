//! Detaching the process from its terminal.
#![allow(unsafe_code)] // For daemon(3).

use std::io;

/// Forks, and exits the parent. The child continues in a new session, with its standard streams redirected to `/dev/null`. Call
/// this before starting threads.
#[doc(hidden)]
pub fn detach() -> io::Result<()> {
    // SAFETY: the node has started no thread yet, so none holds a lock across the fork. jemalloc has its own fork handlers.
    if unsafe { libc::daemon(1, 0) } == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
