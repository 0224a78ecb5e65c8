//! Encrypts and decrypts the data of one connection.
//!
//! A session is owned by the connection's thread. OpenSSL reads and writes an in-memory [`Wire`] instead of a socket. Invariant:
//! between calls, the `Wire` holds no unread input, and it keeps the output until the caller takes it.

use crate::wire::{Wire, with_input};
use coreslot_base::certificate::NameField;
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslStream};
use openssl::x509::X509VerifyResult;
use std::fmt;
use std::io;

/// The TLS state of one connection.
pub struct Session {
    stream: SslStream<Wire>,
    handshaking: bool,
    has_input: bool,
    closed: bool,
    /// Plaintext to send once the handshake completes.
    waiting: Vec<u8>,
}

/// A fatal TLS error. The session's remaining output carries the alert for the peer.
#[derive(Debug, PartialEq, Eq)]
pub struct Error(String);

impl Session {
    pub(super) fn new(ssl: Ssl) -> Result<Session, Error> {
        let stream = SslStream::new(ssl, Wire::default())?;
        let mut session = Session { stream, handshaking: true, has_input: false, closed: false, waiting: Vec::new() };
        if !session.stream.ssl().is_server() {
            // This produces the ClientHello.
            session.advance(&[], &mut Vec::new())?;
        }
        Ok(session)
    }

    /// Decrypts received bytes and appends the plaintext to `plain`.
    ///
    /// # Errors
    /// The caller must send the remaining output, then close the connection.
    pub fn receive(&mut self, wire: &[u8], plain: &mut Vec<u8>) -> Result<(), Error> {
        if self.closed {
            // Discard all input after close_notify.
            return Ok(());
        }
        self.has_input |= self.handshaking;
        self.advance(wire, plain)
    }

    /// Encrypts `plain`, or buffers it until the handshake completes.
    ///
    /// # Errors
    /// The caller must close the connection.
    pub fn send(&mut self, mut plain: &[u8]) -> Result<(), Error> {
        if self.handshaking {
            self.waiting.extend_from_slice(plain);
            return Ok(());
        }
        if !plain.is_empty() {
            self.stream.get_mut().sent.reserve(encrypted_size(plain.len()));
        }
        while !plain.is_empty() {
            let written = self.stream.ssl_write(plain)?;
            plain = &plain[written..];
        }
        Ok(())
    }

    /// Combines [`send`](Self::send) and [`take_output`](Self::take_output), saving one copy.
    ///
    /// # Errors
    /// The caller must close the connection.
    pub fn send_into(&mut self, plain: &[u8], wire: &mut Vec<u8>) -> Result<(), Error> {
        self.take_output(wire);
        self.stream.get_mut().sent = std::mem::take(wire);
        let result = self.send(plain);
        *wire = std::mem::take(&mut self.stream.get_mut().sent);
        result
    }

    /// Queues a close_notify alert. Nothing can be sent afterwards.
    pub fn close(&mut self) {
        if !self.handshaking {
            // On failure the peer sees an abrupt close, which it must handle anyway.
            let _ = self.stream.shutdown();
        }
    }

    /// Moves the pending output to the end of `wire`.
    pub fn take_output(&mut self, wire: &mut Vec<u8>) {
        let sent = &mut self.stream.get_mut().sent;
        if !sent.is_empty() {
            wire.append(&mut std::mem::take(sent));
        }
    }

    /// Returns whether output is pending.
    pub fn has_output(&self) -> bool {
        !self.stream.get_ref().sent.is_empty()
    }

    /// Returns whether the handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        self.handshaking
    }

    /// Returns whether the session has received anything.
    #[doc(hidden)]
    pub fn has_input(&self) -> bool {
        self.has_input
    }

    /// Returns whether the peer has sent close_notify.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Returns the names in the peer's certificate, if it presented a trusted one.
    pub fn peer_names(&self, field: NameField) -> Vec<Vec<u8>> {
        let ssl = self.stream.ssl();
        let trusted = ssl.peer_certificate().filter(|_| ssl.verify_result() == X509VerifyResult::OK);
        trusted.map(|certificate| crate::certificate::names(field, &certificate)).unwrap_or_default()
    }

    /// Continues the handshake if it is in progress, and then decrypts all complete records.
    fn advance(&mut self, input: &[u8], plain: &mut Vec<u8>) -> Result<(), Error> {
        let result = with_input(&mut self.stream, input, |stream| {
            if self.handshaking {
                stream.do_handshake()?;
                self.handshaking = false;
            }
            while stream.available() > 0 {
                stream.read_record(plain).or_else(unless_input_is_missing)?;
            }
            Ok(())
        });
        match result.or_else(unless_input_is_missing) {
            Err(error) if error.code() == ErrorCode::ZERO_RETURN && !self.handshaking => self.closed = true,
            result => result?,
        }
        let waiting = std::mem::take(&mut self.waiting);
        self.send(&waiting)
    }
}

fn unless_input_is_missing(error: openssl::ssl::Error) -> Result<(), openssl::ssl::Error> {
    if error.code() == ErrorCode::WANT_READ { Ok(()) } else { Err(error) }
}

/// Returns an approximate upper bound on the encrypted size of `plain` bytes.
fn encrypted_size(plain: usize) -> usize {
    plain + plain / 64 + 64
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("handshaking", &self.handshaking).field("closed", &self.closed).finish()
    }
}

impl Error {
    pub(super) fn new(reason: &str) -> Error {
        Error(reason.to_owned())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl From<ErrorStack> for Error {
    fn from(error: ErrorStack) -> Error {
        Error(format_error(&error))
    }
}

impl From<openssl::ssl::Error> for Error {
    fn from(error: openssl::ssl::Error) -> Error {
        Error(error.ssl_error().map_or_else(|| error.to_string(), format_error))
    }
}

/// Formats the first error on the stack as OpenSSL's tools do.
pub(super) fn format_error(error: &ErrorStack) -> String {
    let Some(first) = error.errors().first() else { return "unknown reason".into() };
    // For system errors, OpenSSL provides only the errno and no reason string.
    let number = (first.code() & 0x7fff_ffff) as i32;
    let os_error = (first.code() & 0x8000_0000 != 0).then(|| io::Error::from_raw_os_error(number).to_string());
    let (library, reason) = (first.library().unwrap_or_default(), first.reason().unwrap_or_default());
    let reason = os_error.as_deref().unwrap_or(reason);
    format!("error:{:08X}:{library}::{reason}", first.code())
}
