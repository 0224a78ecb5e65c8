//! A short `epoll_wait` before the bus core parks in glommio.
//!
//! On a replica, or with an `ack-policy`, nearly every turn of a data core wakes the bus core. Parking in glommio takes several
//! system calls, including a `membarrier` that interrupts every core. The short wait avoids that cost if the next wakeup comes
//! soon.
//!
//! A readable socket ends the short wait immediately. Timers and sockets that become writable do not, so their tasks are
//! delayed, by at most twice [`MAX_WAIT`].

use rustix::event::{Timespec, epoll};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

/// The maximum duration of one short wait. Also, no short wait starts once this much time has passed since glommio last polled.
pub(super) const MAX_WAIT: Duration = Duration::from_millis(1);

thread_local! {
    /// An epoll set of this thread's glommio sockets. `None` if it could not be created, which disables short waits.
    static SOCKETS: Option<OwnedFd> = epoll::create(epoll::CreateFlags::CLOEXEC).ok();
}

/// Adds a socket to the epoll set until it is closed.
pub(super) fn watch(socket: impl AsFd) {
    let name = epoll::EventData::new_u64(socket.as_fd().as_raw_fd() as u64);
    // If registration fails, the socket's input is only delayed until glommio next polls.
    let _ = SOCKETS.with(|sockets| sockets.as_ref().map(|all| epoll::add(all, socket, name, epoll::EventFlags::IN)));
}

/// Removes a socket from the epoll set. Closing it does not do so while a duplicate descriptor is open.
pub(super) fn unwatch(socket: impl AsFd) {
    let _ = SOCKETS.with(|sockets| sockets.as_ref().map(|all| epoll::delete(all, socket)));
}

/// Waits up to `MAX_WAIT` for input, and returns whether `wanted` is the only readable socket. Returns false immediately if
/// glommio's last poll, at `polled_at`, was at least `MAX_WAIT` ago.
pub(super) fn wait_for(wanted: RawFd, polled_at: Instant) -> bool {
    let (mut events, time) = ([MaybeUninit::uninit(); 2], Timespec::try_from(MAX_WAIT).unwrap_or_default());
    SOCKETS.with(|sockets| {
        let Some(all) = sockets.as_ref().filter(|_| polled_at.elapsed() < MAX_WAIT) else { return false };
        matches!(epoll::wait(all, &mut events, Some(&time)), Ok(([only], _)) if { only.data }.u64() == wanted as u64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    #[test]
    fn yields_to_glommio_on_other_input_or_timeout() {
        let [(mut waker, wanted), (mut peer, link)] = [(); 2].map(|()| UnixStream::pair().unwrap());
        [&wanted, &link].into_iter().for_each(watch);
        let waits = || wait_for(wanted.as_raw_fd(), Instant::now() + Duration::from_secs(60));
        assert!(!waits());
        waker.write_all(b"x").unwrap();
        assert!(waits() && !wait_for(wanted.as_raw_fd(), Instant::now() - MAX_WAIT));
        peer.write_all(b"x").unwrap();
        assert!(!waits());
    }
}
