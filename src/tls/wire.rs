//! The memory that OpenSSL reads and writes instead of a socket.
//!
//! Invariant: `Wire::unread` is set only during [`with_input`], to a part of the slice that this function borrows.

#![allow(
    unsafe_code,
    reason = "OpenSSL reads the caller's input and fills spare capacity, which saves a copy and a memset"
)]

use openssl::ssl::{self, ErrorCode, SslStream};
use std::io::{self, Read, Write};
use std::ptr::NonNull;

/// The ciphertext of one connection.
#[derive(Default)]
pub(super) struct Wire {
    unread: Option<NonNull<[u8]>>,
    /// The output that the caller has not taken yet.
    pub sent: Vec<u8>,
}

// SAFETY: the pointer stands for a `&[u8]`, which is `Send`.
unsafe impl Send for Wire {}
// SAFETY: the pointer stands for a `&[u8]`, which is `Sync`.
unsafe impl Sync for Wire {}

/// A stream that has input. It cannot be moved out, so its pointer is always cleared.
pub(super) struct Reading<'s>(&'s mut SslStream<Wire>);

/// Lets `stream` read `input` during `run`. What it has not read by then is dropped.
pub(super) fn with_input<R>(stream: &mut SslStream<Wire>, input: &[u8], run: impl FnOnce(&mut Reading<'_>) -> R) -> R {
    stream.get_mut().unread = Some(input.into());
    run(&mut Reading(stream))
}

impl Reading<'_> {
    /// Continues the handshake until it ends or needs more input.
    pub fn do_handshake(&mut self) -> Result<(), ssl::Error> {
        loop {
            let before = self.unread();
            match self.0.do_handshake() {
                Err(error) if error.code() == ErrorCode::WANT_READ && (1..before).contains(&self.unread()) => {}
                result => return result,
            }
        }
    }

    fn unread(&self) -> usize {
        self.0.get_ref().unread.map_or(0, NonNull::len)
    }

    /// Estimates the number of readable plaintext bytes. Record overhead makes the estimate too high, and a partial record
    /// received earlier can make it too low.
    pub fn available(&self) -> usize {
        self.unread() + self.0.ssl().pending()
    }

    /// Appends the plaintext of at most one record.
    pub fn read_record(&mut self, plain: &mut Vec<u8>) -> Result<(), ssl::Error> {
        plain.reserve(self.available());
        let count = self.0.ssl_read_uninit(plain.spare_capacity_mut())?;
        // SAFETY: `ssl_read_uninit` has initialized the first `count` bytes of the spare capacity.
        unsafe { plain.set_len(plain.len() + count) };
        Ok(())
    }
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        self.0.get_mut().unread = None;
    }
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let unread = self.unread.filter(|unread| !unread.is_empty()).ok_or(io::ErrorKind::WouldBlock)?;
        // SAFETY: by the module's invariant, `with_input` still borrows these bytes.
        let mut unread = unsafe { unread.as_ref() };
        let count = unread.read(buffer)?;
        self.unread = Some(unread.into());
        Ok(count)
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.sent.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
