//! Waking threads that sleep in the kernel. A data core is woken by another data core through its ring,
//! and by the bus core through a socket that its ring watches; the bus core by writing to its socket.

use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;

/// The end that is written to.
#[derive(Debug)]
pub struct Waker(UnixStream);

/// The end that becomes readable.
#[derive(Debug)]
pub struct WakeSocket(UnixStream);

/// A bell and the ear that hears it.
pub fn waker() -> io::Result<(Waker, WakeSocket)> {
    let (waker, wake_socket) = UnixStream::pair()?;
    waker.set_nonblocking(true)?;
    wake_socket.set_nonblocking(true)?;
    Ok((Waker(waker), WakeSocket(wake_socket)))
}

impl Waker {
    /// Wakes the listener. A full socket is fine: then it is awake or about to be.
    pub fn ring(&self) {
        let _ = (&self.0).write(&[1]);
    }

    /// Another handle on the same bell.
    pub fn try_clone(&self) -> io::Result<Waker> {
        self.0.try_clone().map(Waker)
    }

    /// The descriptor, for a ring to write to.
    pub fn raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl WakeSocket {
    /// The descriptor, for a ring to watch.
    pub fn raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Forgets all rings so far.
    pub fn hush(&self) {
        let mut sink = [0; 64];
        while matches!((&self.0).read(&mut sink), Ok(count) if count == sink.len()) {}
    }

    /// Another handle on it.
    pub fn to_stream(&self) -> io::Result<UnixStream> {
        self.0.try_clone()
    }
}
