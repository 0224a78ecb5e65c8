//! Short sleeps of the bus core, beside glommio.
//!
//! With a log or replicas, the bus core is woken for nearly every turn of a data core. glommio's sleep takes several system calls, one
//! of which (`membarrier`) interrupts every core of the node. So the bus core first waits in one `epoll_wait`. A socket that can be
//! read ends that at once; timers, and writers that wait for room, are late by at most two of [`LONGEST`].

use rustix::event::{Timespec, epoll};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::time::{Duration, Instant};

/// How long a nap lasts, and for how long one follows the other.
const LONGEST: Duration = Duration::from_millis(1);

thread_local! {
    /// All sockets that glommio has on this thread. Without it there are no naps.
    static SOCKETS: Option<OwnedFd> = epoll::create(epoll::CreateFlags::CLOEXEC).ok();
}

/// Has input on a socket end naps, until it is closed.
pub(super) fn watch(socket: impl AsFd) {
    let name = epoll::EventData::new_u64(socket.as_fd().as_raw_fd() as u64);
    // If that fails, the input is as late as a timer.
    let _ = SOCKETS.with(|sockets| sockets.as_ref().map(|all| epoll::add(all, socket, name, epoll::EventFlags::IN)));
}

/// Waits for input, unless glommio's last turn, which was at `polled`, is long ago. Returns whether `wanted` alone has some.
pub(super) fn wait_for(wanted: RawFd, polled: Instant) -> bool {
    let (mut events, time) = ([MaybeUninit::uninit(); 2], Timespec::try_from(LONGEST).unwrap_or_default());
    SOCKETS.with(|sockets| {
        let Some(all) = sockets.as_ref().filter(|_| polled.elapsed() < LONGEST) else { return false };
        matches!(epoll::wait(all, &mut events, Some(&time)), Ok(([only], _)) if { only.data }.u64() == wanted as u64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    #[test]
    fn glommio_has_its_turn_when_another_socket_has_input_or_it_has_waited() {
        let [(mut waker, wanted), (mut peer, link)] = [(); 2].map(|()| UnixStream::pair().unwrap());
        [&wanted, &link].into_iter().for_each(watch);
        let naps = || wait_for(wanted.as_raw_fd(), Instant::now() + Duration::from_secs(60));
        assert!(!naps());
        waker.write_all(b"x").unwrap();
        assert!(naps() && !wait_for(wanted.as_raw_fd(), Instant::now() - LONGEST));
        peer.write_all(b"x").unwrap();
        assert!(!naps());
    }
}
