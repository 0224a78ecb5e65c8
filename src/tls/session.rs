//! Encrypts and decrypts the data of one connection.
//!
//! A session is owned by the connection's thread. OpenSSL reads and writes an in-memory [`Wire`] instead of a socket. Invariant:
//! between calls, the `Wire` holds no unread input, and it keeps the output until the caller takes it.

use coreslot_base::certificate::NameField;
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslStream};
use openssl::x509::X509VerifyResult;
use std::fmt;
use std::io::{self, Read, Write};

/// The TLS state of one connection.
pub struct Session {
    stream: SslStream<Wire>,
    handshaking: bool,
    has_input: bool,
    closed: bool,
    /// Plaintext to send once the handshake completes.
    waiting: Vec<u8>,
}

/// The ciphertext buffers for input and output.
#[derive(Default)]
struct Wire {
    received: Vec<u8>,
    /// How many of the received bytes have been read.
    read: usize,
    sent: Vec<u8>,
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
            session.advance_handshake()?;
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
        self.stream.get_mut().received.extend_from_slice(wire);
        if self.handshaking {
            self.has_input = true;
            self.advance_handshake()?;
        }
        if self.handshaking { Ok(()) } else { self.read(plain) }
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

    fn advance_handshake(&mut self) -> Result<(), Error> {
        match self.stream.do_handshake() {
            Ok(()) => {
                self.handshaking = false;
                let waiting = std::mem::take(&mut self.waiting);
                self.send(&waiting)
            }
            Err(error) if error.code() == ErrorCode::WANT_READ => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Decrypts all complete records.
    fn read(&mut self, plain: &mut Vec<u8>) -> Result<(), Error> {
        let mut end = plain.len();
        let mut result = Ok(());
        while !self.closed && result.is_ok() && self.available() > 0 {
            if end == plain.len() {
                plain.resize(end + self.available(), 0);
            }
            match self.stream.ssl_read(&mut plain[end..]) {
                Ok(count) => end += count,
                Err(error) if error.code() == ErrorCode::WANT_READ => {}
                Err(error) if error.code() == ErrorCode::ZERO_RETURN => self.closed = true,
                Err(error) => result = Err(error.into()),
            }
        }
        plain.truncate(end);
        result
    }

    /// Estimates the number of readable plaintext bytes. Record overhead makes the estimate too high, and a partial record
    /// received earlier can make it too low.
    fn available(&self) -> usize {
        self.stream.get_ref().unread().len() + self.stream.ssl().pending()
    }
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

impl Wire {
    fn unread(&self) -> &[u8] {
        &self.received[self.read..]
    }
}

impl Read for Wire {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread().is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.unread().read(buffer)?;
        self.read += count;
        if self.unread().is_empty() {
            // Free the input buffer, so that an idle connection does not keep it allocated.
            *self = Wire { sent: std::mem::take(&mut self.sent), ..Wire::default() };
        }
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
