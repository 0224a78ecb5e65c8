//! Socket I/O for one data core.
#![allow(unsafe_code)] // Submission entries carry raw addresses; every one is proved where it is pushed.

mod buffers;
mod landing;
mod send_buffer;
mod setup;
mod uring;

pub use buffers::BufferId;
pub use landing::Landing;
pub use send_buffer::{PlannedSend, SendBuffer};
pub use setup::{RingOptions, Unavailable, locked_kib};
pub use uring::Ring;

use crate::base::parcel::Parcel;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// A connection as the ring knows it: its slot in the file table and a generation that tells it from
/// earlier users of the slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Socket {
    /// Slot in the ring's file table.
    pub slot: u32,
    /// Lives of this slot so far, modulo 2^24.
    pub generation: u32,
}

/// What the kernel finished.
#[derive(Debug)]
pub enum Completion {
    /// Bytes from a socket: buffer and length. Give the buffer back with [`Ring::release`].
    Received(Socket, BufferId, usize),
    /// The memory of a [`Ring::receive_into`] is back. The receive's end follows.
    Landed(Socket, Box<Landing>),
    /// The socket's receive has ended: by the peer's end of stream (`Ok`), by an error, or because it
    /// has no more room (`ENOBUFS`). It is no longer armed.
    ReceiveEnded(Socket, io::Result<()>),
    /// A planned send of the last turn took only this many bytes (0: none); or failed.
    SendShort(u32, io::Result<usize>),
    /// An owned send is over; the buffer comes back, all of it sent or an error.
    Sent(Socket, Parcel, io::Result<()>),
    /// A socket is here as a descriptor of its own; or not.
    Installed(Socket, io::Result<OwnedFd>),
    /// Another core rang.
    Woken,
    /// The descriptor given to [`Ring::watch`] is readable.
    Readable(u16),
}

/// How long a turn may sleep.
#[derive(Clone, Copy, Debug)]
pub enum Wait {
    /// Not at all.
    Poll,
    /// Until something completes or this much time has passed.
    AtMost(Duration),
    /// The same, but while fewer than `events` have completed, sleep on for `patience`: fewer and fuller turns.
    /// On kernels before 6.12, which can't, the same as `AtMost`.
    Gather {
        /// How many completions end the sleep at once.
        events: usize,
        /// How long fewer than that may be kept waiting.
        patience: Duration,
        /// How long to sleep at most while nothing completes.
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

/// Returns the header of a message that lies in `count` parts. An `IoSlice` is an `iovec`, as its documentation promises.
fn make_header(parts: *mut libc::iovec, count: usize) -> libc::msghdr {
    // SAFETY: a `msghdr` is numbers and raw pointers, for which zeroes are valid: no name, no control data.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    (header.msg_iov, header.msg_iovlen) = (parts, count as _);
    header
}

#[cfg(test)]
mod tests;
