//! Socket I/O for one data core: one completion-based interface, [`Ring`], over io_uring (`uring`) or epoll (`epoll`).
//!
//! The caller queues operations, calls [`Ring::turn`] once per event loop iteration, and then takes the [`Completion`]s. A
//! socket has at most one receive and one *owned send* (whose buffer the ring owns until it completes) in flight. A *planned
//! send* instead borrows its bytes from the turn's `SendBuffer`. A ring never leaves the thread that created it.
#![warn(missing_docs)]
#![allow(unsafe_code)] // Submission entries contain raw addresses. Each has a safety argument where it is pushed.

mod buffers;
mod epoll;
mod errata;
mod landing;
mod send_buffer;
mod setup;
mod uring;

pub use buffers::BufferId;
pub use errata::has_reliable_multishot;
pub use landing::Landing;
pub use send_buffer::{PlannedSend, SendBuffer};
pub use setup::{RingOptions, Unavailable, locked_kib};

use coreslot_base::parcel::Parcel;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::time::Duration;

/// Identifies a connection by its slot in the file table, and a generation that distinguishes it from earlier users of the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Socket {
    /// Slot in the ring's file table.
    pub slot: u32,
    /// The number of times the slot has been used, modulo 2^24.
    pub generation: u32,
}

/// The result of an I/O operation.
#[derive(Debug)]
pub enum Completion {
    /// Received data: its buffer and length. Return the buffer with [`Ring::release`].
    Received(Socket, BufferId, usize),
    /// A [`Ring::receive_into`] has ended. Carries its buffer, with any received data appended. `ReceiveEnded` follows.
    Landed(Socket, Box<Landing>),
    /// The receive ended with EOF (`Ok`) or an error. After `ENOBUFS` or `ECANCELED`, start another receive to continue reading.
    /// `ENOBUFS` is also reported when a single-shot receive succeeds.
    ReceiveEnded(Socket, io::Result<()>),
    /// A planned send of the last turn was incomplete. Carries its index in `SendBuffer::sends`, and either the number of bytes
    /// written (possibly 0) or the error.
    SendShort(u32, io::Result<usize>),
    /// An owned send completed in full or failed. Carries its buffer.
    Sent(Socket, Parcel, io::Result<()>),
    /// The result of duplicating a socket as a regular file descriptor.
    Installed(Socket, io::Result<OwnedFd>),
    /// Another core woke this ring.
    Woken,
    /// The descriptor given to [`Ring::watch`] is readable.
    Readable(u16),
}

/// How long a turn may sleep.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    /// Do not block.
    Poll,
    /// Block until an operation completes or this much time has passed.
    AtMost(Duration),
    /// Like `AtMost`, but waits up to `patience` for `events` completions, which batches work into fewer turns. With io_uring
    /// before Linux 6.12, this is the same as `AtMost`.
    Gather {
        /// The number of completions that ends the wait immediately.
        events: usize,
        /// The maximum time to wait for `events` completions.
        patience: Duration,
        /// The timeout if nothing completes.
        time: Duration,
    },
}

/// How often a ring ran out of capacity. Each case costs time but loses nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overflows {
    /// Extra system calls because the submission queue was full.
    pub submissions: u64,
    /// Extra system calls because the completion queue was full.
    pub completions: u64,
    /// Receives that ended because no buffer was free.
    pub buffers: u64,
}

/// The kernel interface behind a [`Ring`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// io_uring, which needs Linux 6.1.
    IoUring {
        /// Whether to use multishot receives: see [`has_reliable_multishot`].
        multishot: bool,
    },
    /// The fallback for systems without a usable io_uring.
    Epoll,
}

impl Backend {
    /// Returns the backend's name, as used in the configuration and in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Backend::IoUring { .. } => "io_uring",
            Backend::Epoll => "epoll",
        }
    }
}

/// One core's sockets.
pub struct Ring(Driver);

#[allow(clippy::large_enum_variant)] // There is one per thread, and it never moves.
enum Driver {
    Uring(uring::Uring),
    Epoll(epoll::Epoll),
}

macro_rules! dispatch {
    ($driver:expr, $($call:tt)*) => {
        match $driver {
            Driver::Uring(driver) => driver.$($call)*,
            Driver::Epoll(driver) => driver.$($call)*,
        }
    };
}

impl Ring {
    /// Creates an io_uring ring for the calling thread.
    ///
    /// # Errors
    /// [`Unavailable`] names the cause and the fix.
    pub fn new(options: RingOptions) -> Result<Ring, Unavailable> {
        Ring::with_backend(Backend::IoUring { multishot: has_reliable_multishot() }, options)
    }

    /// Creates a ring for the calling thread.
    ///
    /// # Errors
    /// [`Unavailable`] names the cause and the fix.
    pub fn with_backend(backend: Backend, options: RingOptions) -> Result<Ring, Unavailable> {
        Ok(Ring(match backend {
            Backend::IoUring { multishot } => Driver::Uring(uring::Uring::new(options, multishot)?),
            Backend::Epoll => Driver::Epoll(epoll::Epoll::new(options).map_err(Unavailable::Epoll)?),
        }))
    }

    /// Returns the descriptor that other rings pass to [`wake`](Ring::wake).
    #[inline]
    pub fn raw_fd(&self) -> RawFd {
        dispatch!(&self.0, raw_fd())
    }

    /// Requests a single `Completion::Readable(number)` when `fd` becomes readable.
    #[inline]
    pub fn watch(&mut self, fd: RawFd, number: u16) {
        dispatch!(&mut self.0, watch(fd, number))
    }

    /// Takes ownership of a connection.
    #[inline]
    pub fn adopt(&mut self, socket: Socket, fd: OwnedFd) -> io::Result<()> {
        dispatch!(&mut self.0, adopt(socket, fd))
    }

    /// Starts a receive that delivers buffers until [`Completion::ReceiveEnded`] is reported.
    #[inline]
    pub fn receive(&mut self, socket: Socket) {
        dispatch!(&mut self.0, receive(socket))
    }

    /// Starts a receive that ends after at most one buffer.
    #[inline]
    pub fn receive_once(&mut self, socket: Socket) {
        dispatch!(&mut self.0, receive_once(socket))
    }

    /// Starts a receive that appends up to `wanted` bytes to `bytes`. The buffer is returned in [`Completion::Landed`].
    #[inline]
    pub fn receive_into(&mut self, socket: Socket, bytes: Vec<u8>, wanted: usize) {
        dispatch!(&mut self.0, receive_into(socket, bytes, wanted))
    }

    /// Returns the total number of bytes requested by the `receive_into` operations in flight.
    #[inline]
    pub fn landing_bytes(&self) -> usize {
        dispatch!(&self.0, landing_bytes())
    }

    /// Cancels a receive. Its [`Completion::ReceiveEnded`] still follows.
    #[inline]
    pub fn stop_receiving(&mut self, socket: Socket) {
        dispatch!(&mut self.0, stop_receiving(socket))
    }

    /// Starts an owned send of all of `bytes`. The buffer is returned in [`Completion::Sent`].
    #[inline]
    pub fn send_owned(&mut self, socket: Socket, bytes: impl Into<Parcel>) {
        dispatch!(&mut self.0, send_owned(socket, bytes))
    }

    /// Cancels an owned send. Its [`Completion::Sent`] still follows.
    #[inline]
    pub fn stop_sending(&mut self, socket: Socket) {
        dispatch!(&mut self.0, stop_sending(socket))
    }

    /// Duplicates the socket's descriptor: see [`Completion::Installed`].
    #[inline]
    pub fn install(&mut self, socket: Socket) {
        dispatch!(&mut self.0, install(socket))
    }

    /// Returns whether [`install`](Ring::install) works. With io_uring it needs Linux 6.8.
    #[inline]
    pub fn can_install(&self) -> bool {
        dispatch!(&self.0, can_install())
    }

    /// Closes a socket that has no receive or send in flight.
    #[inline]
    pub fn close(&mut self, socket: Socket) {
        dispatch!(&mut self.0, close(socket))
    }

    /// Wakes another ring of the same backend, at the latest in the next turn.
    #[inline]
    pub fn wake(&mut self, target: RawFd) {
        dispatch!(&mut self.0, wake(target))
    }

    /// Increments an eventfd, at the latest in the next turn.
    #[inline]
    pub fn signal(&mut self, eventfd: RawFd) {
        dispatch!(&mut self.0, signal(eventfd))
    }

    /// Returns the bytes of a receive buffer.
    #[inline]
    pub fn buffer(&self, buffer: &BufferId, length: usize) -> &[u8] {
        dispatch!(&self.0, buffer(buffer, length))
    }

    /// Returns the capacity of a receive buffer.
    #[inline]
    pub fn buffer_size(&self) -> usize {
        dispatch!(&self.0, buffer_size())
    }

    /// Returns a receive buffer to the pool.
    #[inline]
    pub fn release(&mut self, buffer: BufferId) {
        dispatch!(&mut self.0, release(buffer))
    }

    /// Submits the queued operations and the sends of `send_buffer`, then waits. The buffer is reusable afterwards.
    ///
    /// # Errors
    /// When the ring is unusable.
    #[inline]
    pub fn turn(&mut self, send_buffer: &SendBuffer, wait: Wait) -> io::Result<()> {
        dispatch!(&mut self.0, turn(send_buffer, wait))
    }

    /// Submits the queued operations without waiting.
    ///
    /// # Errors
    /// When the ring is unusable.
    #[doc(hidden)]
    pub fn submit(&mut self) -> io::Result<()> {
        dispatch!(&mut self.0, submit())
    }

    /// Appends all completions to `out`, in order. A planned send without a [`Completion::SendShort`] was sent in full.
    ///
    /// # Errors
    /// When the ring is unusable, or the kernel dropped a completion for lack of memory.
    #[inline]
    pub fn completions(&mut self, out: &mut Vec<Completion>) -> io::Result<()> {
        dispatch!(&mut self.0, completions(out))
    }

    /// Frees the receive buffers that have not been needed since the last call.
    #[doc(hidden)]
    pub fn trim(&mut self) {
        dispatch!(&mut self.0, trim())
    }

    /// Returns the overflow counts since the last call.
    #[inline]
    pub fn take_overflows(&mut self) -> Overflows {
        dispatch!(&mut self.0, take_overflows())
    }
}

/// Builds a `msghdr` for `count` buffers. `IoSlice` is guaranteed to be ABI-compatible with `iovec`.
fn make_header(parts: *mut libc::iovec, count: usize) -> libc::msghdr {
    // SAFETY: `msghdr` contains only integers and raw pointers, so all zeroes is valid: no address and no control data.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    (header.msg_iov, header.msg_iovlen) = (parts, count as _);
    header
}

#[cfg(test)]
mod tests;
