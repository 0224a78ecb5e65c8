//! A socket with optional TLS, which one thread reads and another writes. Only the `wait_for_*` methods block.

use crate::wake::WakeSocket;
use bytes::{Buf, Bytes};
use coreslot_base::limits::LINK_OUTPUT;
use coreslot_base::lock::lock;
use coreslot_replication::stream::MAX_CHUNKS;
use coreslot_tls::Session;
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, recv};
use smallvec::SmallVec;
use socket2::Socket;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Mutex;
use std::time::Duration;

/// The maximum plaintext size of a TLS record.
const RECORD: usize = 16 * 1024;

/// An established connection.
pub struct Transport {
    socket: Socket,
    session: Option<Mutex<Session>>,
    /// The last encrypted output. Its buffer is reused once it is sent.
    sealed: Mutex<Bytes>,
}

impl Transport {
    /// Wraps a socket. A TLS `session` must have completed its handshake.
    pub fn new(socket: Socket, session: Option<Session>) -> Transport {
        Transport { socket, session: session.map(Mutex::new), sealed: Mutex::default() }
    }

    /// Returns the socket.
    pub fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Shuts down both directions, which interrupts any wait. Input that has arrived can still be read.
    pub fn shut_down(&self) {
        // Ignore the result: the call fails if the connection is already gone, which is harmless.
        let _ = self.socket.shutdown(std::net::Shutdown::Both);
    }

    /// Encrypts `chunks` in place.
    pub(super) fn seal(&self, chunks: &mut VecDeque<Bytes>) -> io::Result<()> {
        let Some(session) = &self.session else { return Ok(()) };
        let size: usize = chunks.iter().map(Bytes::len).sum();
        let (mut wire, mut plain) = (Vec::from(std::mem::take(&mut *lock(&self.sealed))), Vec::new());
        wire.clear();
        wire.reserve(size + size / 32 + 128);
        // Lock the TLS session for one record at a time, because the reader also locks it to decrypt the peer's ACKs.
        let mut encrypt = |plain: &[u8]| lock(session).send_into(plain, &mut wire).map_err(io::Error::other);
        while let Some(mut chunk) = chunks.pop_front() {
            while !chunk.is_empty() {
                let part =
                    chunk.split_to(chunk.len().min(if plain.is_empty() { RECORD } else { RECORD / 4 - plain.len() }));
                // Small chunks are copied into one record only up to a quarter of the maximum record size. Beyond that, sending
                // a short record costs less than copying more data to fill it.
                let is_full = plain.len() + part.len() >= RECORD / 4 || chunk.is_empty() && chunks.is_empty();
                if is_full && plain.is_empty() {
                    encrypt(&part)?;
                    continue;
                }
                plain.extend_from_slice(&part);
                if is_full {
                    encrypt(&plain)?;
                    plain.clear();
                }
            }
        }
        debug_assert!(plain.is_empty(), "no chunk is empty");
        let is_kept = wire.capacity() <= 4 * LINK_OUTPUT;
        chunks.push_back(wire.into());
        if is_kept {
            *lock(&self.sealed) = chunks[0].clone();
        }
        Ok(())
    }

    /// Sends and removes `chunks`. Fails with `WouldBlock` if the socket is full.
    pub(super) fn send(&self, chunks: &mut VecDeque<Bytes>) -> io::Result<()> {
        const FLAGS: i32 = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        while let Some(first) = chunks.front() {
            let mut sent = if chunks.len() == 1 {
                self.socket.send_with_flags(first, FLAGS)?
            } else {
                let slices: SmallVec<[_; 16]> = chunks.iter().take(MAX_CHUNKS).map(|it| IoSlice::new(it)).collect();
                self.socket.send_vectored_with_flags(&slices, FLAGS)?
            };
            while let Some(chunk) = chunks.pop_front_if(|chunk| chunk.len() <= sent) {
                sent -= chunk.len();
            }
            chunks.front_mut().into_iter().for_each(|chunk| chunk.advance(sent));
        }
        Ok(())
    }

    /// Reads up to about `size` bytes, and appends their plaintext to `plain`. Returns the number of bytes read from the
    /// socket. End of file is an error. `wire` is scratch space for the ciphertext.
    pub(super) fn receive(&self, plain: &mut Vec<u8>, wire: &mut Vec<u8>, size: usize) -> io::Result<usize> {
        wire.clear();
        let buffer = if self.session.is_some() { &mut *wire } else { &mut *plain };
        if buffer.capacity() - buffer.len() < size / 2 {
            buffer.reserve(size);
        }
        let count = match recv(&self.socket, spare_capacity(buffer), RecvFlags::DONTWAIT)? {
            (0, _) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the peer")),
            (count, _) => count,
        };
        self.open(wire, plain).map(|()| count)
    }

    /// Appends the plaintext of `wire` to `plain`.
    pub fn open(&self, wire: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        let Some(session) = &self.session else {
            plain.extend_from_slice(wire);
            return Ok(());
        };
        let (mut session, before) = (lock(session), plain.len());
        session.receive(wire, plain).map_err(io::Error::other)?;
        if session.is_closed() && plain.len() == before {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer sent close_notify"));
        }
        Ok(())
    }

    /// Waits until the socket is writable or has failed.
    pub(super) fn wait_for_room(&self) {
        // The result can be ignored, because the caller retries its send after an interrupted wait.
        let _ = poll(&mut [PollFd::new(&self.socket, PollFlags::OUT)], None);
    }

    /// Waits for input or a wakeup. Returns false on timeout.
    pub(super) fn wait_for_input(&self, wake: Option<&WakeSocket>, timeout: Option<Duration>) -> bool {
        let mut fds = SmallVec::<[_; 2]>::new();
        fds.push(PollFd::new(&self.socket, PollFlags::IN));
        fds.extend(wake.map(|wake| PollFd::new(wake, PollFlags::IN)));
        let ready = poll(&mut fds, timeout.and_then(|time| Timespec::try_from(time).ok()).as_ref());
        if let Some(wake) = wake
            && !fds[1].revents().is_empty()
        {
            wake.drain();
        }
        ready != Ok(0)
    }
}
