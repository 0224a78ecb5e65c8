//! Cross-thread wakeups. Data cores wake each other through their I/O rings. Wakeups to and from the bus core use socket
//! pairs.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;

/// The sending end of a wakeup socket pair.
#[derive(Debug)]
pub struct Waker(UnixStream);

/// The receiving end of a wakeup socket pair.
#[derive(Debug)]
pub struct WakeSocket(UnixStream);

/// Creates a connected waker and wake socket.
pub fn waker() -> io::Result<(Waker, WakeSocket)> {
    let (waker, wake_socket) = UnixStream::pair()?;
    waker.set_nonblocking(true)?;
    wake_socket.set_nonblocking(true)?;
    Ok((Waker(waker), WakeSocket(wake_socket)))
}

impl Waker {
    /// Wakes the receiving thread. The write fails if the socket is full, but then a wakeup is already pending.
    pub fn ring(&self) {
        let _ = (&self.0).write(&[1]);
    }

    /// Duplicates the waker.
    pub fn try_clone(&self) -> io::Result<Waker> {
        self.0.try_clone().map(Waker)
    }

    /// Returns the descriptor, so that an I/O ring can write to it.
    pub fn raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl AsFd for WakeSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl WakeSocket {
    /// Returns the descriptor, so that an I/O ring can poll it.
    pub fn raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Drains pending wakeups.
    pub fn drain(&self) {
        let mut sink = [0; 64];
        while matches!((&self.0).read(&mut sink), Ok(count) if count == sink.len()) {}
    }

    /// Duplicates the underlying stream.
    pub fn to_stream(&self) -> io::Result<UnixStream> {
        self.0.try_clone()
    }
}
