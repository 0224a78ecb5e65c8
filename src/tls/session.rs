//! One connection's TLS: what came from the wire goes in, plain bytes come out, and the other way round.
//!
//! Owned by the thread that has the connection. OpenSSL reads and writes a [`Wire`], which is memory. Invariant: between two
//! calls nothing waits in the wire to be read, and what is to leave waits there until it is taken.

use crate::base::certificate::NameField;
use openssl::error::ErrorStack;
use openssl::ssl::{ErrorCode, Ssl, SslStream};
use openssl::x509::X509VerifyResult;
use std::fmt;
use std::io::{self, Read, Write};

/// See the module's header.
pub struct Session {
    stream: SslStream<Wire>,
    handshaking: bool,
    closed: bool,
    /// Plain bytes that are to be sent when the handshake is over.
    waiting: Vec<u8>,
}

/// The two directions of a connection.
#[derive(Default)]
struct Wire {
    received: Vec<u8>,
    /// How many of the received bytes have been read.
    read: usize,
    sent: Vec<u8>,
}

/// Why a connection can't go on. What is left to send tells the other side.
#[derive(Debug, PartialEq, Eq)]
pub struct Error(String);

impl Session {
    pub(super) fn new(ssl: Ssl) -> Result<Session, Error> {
        let stream = SslStream::new(ssl, Wire::default())?;
        let mut session = Session { stream, handshaking: true, closed: false, waiting: Vec::new() };
        // A client speaks first.
        session.shake_hands()?;
        Ok(session)
    }

    /// Takes bytes that came, and appends what they say to `plain`.
    ///
    /// # Errors
    /// The connection is to be closed, after its output has been sent.
    pub fn receive(&mut self, wire: &[u8], plain: &mut Vec<u8>) -> Result<(), Error> {
        if self.closed {
            // After a goodbye nothing counts, however much comes.
            return Ok(());
        }
        self.stream.get_mut().received.extend_from_slice(wire);
        if self.handshaking {
            self.shake_hands()?;
        }
        if self.handshaking { Ok(()) } else { self.read(plain) }
    }

    /// Encrypts plain bytes; before the handshake is over, they wait.
    ///
    /// # Errors
    /// The connection is to be closed.
    pub fn send(&mut self, mut plain: &[u8]) -> Result<(), Error> {
        if self.handshaking {
            self.waiting.extend_from_slice(plain);
            return Ok(());
        }
        if !plain.is_empty() {
            self.stream.get_mut().sent.reserve(sealed_size(plain.len()));
        }
        while !plain.is_empty() {
            let taken = self.stream.ssl_write(plain)?;
            plain = &plain[taken..];
        }
        Ok(())
    }

    /// Does as [`send`](Self::send) and [`take_output`](Self::take_output), with one copy less.
    ///
    /// # Errors
    /// The connection is to be closed.
    pub fn send_into(&mut self, plain: &[u8], wire: &mut Vec<u8>) -> Result<(), Error> {
        self.take_output(wire);
        self.stream.get_mut().sent = std::mem::take(wire);
        let result = self.send(plain);
        *wire = std::mem::take(&mut self.stream.get_mut().sent);
        result
    }

    /// Says goodbye: nothing can be sent after this.
    pub fn close(&mut self) {
        if !self.handshaking {
            // If it fails, the other side sees the connection end, which it has to bear anyway.
            let _ = self.stream.shutdown();
        }
    }

    /// Appends all that is to leave to `wire`.
    pub fn take_output(&mut self, wire: &mut Vec<u8>) {
        let sent = &mut self.stream.get_mut().sent;
        if !sent.is_empty() {
            wire.append(&mut std::mem::take(sent));
        }
    }

    /// Returns whether something is to leave.
    pub fn has_output(&self) -> bool {
        !self.stream.get_ref().sent.is_empty()
    }

    /// Returns whether the two sides still agree on how to speak.
    pub fn is_handshaking(&self) -> bool {
        self.handshaking
    }

    /// Returns whether the other side has said that it sends nothing more.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Returns the names in the peer's certificate, if it presented a trusted one.
    pub fn peer_names(&self, field: NameField) -> Vec<Vec<u8>> {
        let ssl = self.stream.ssl();
        let trusted = ssl.peer_certificate().filter(|_| ssl.verify_result() == X509VerifyResult::OK);
        trusted.map(|certificate| field.read(&certificate)).unwrap_or_default()
    }

    fn shake_hands(&mut self) -> Result<(), Error> {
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

    /// Reads the plain bytes of all whole records.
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

    /// Returns how many plain bytes there may be to read, about: records are longer than what they say, but a part of one may
    /// have come before.
    fn available(&self) -> usize {
        self.stream.get_ref().unread().len() + self.stream.ssl().pending()
    }
}

/// Returns how many bytes so many plain ones take on the wire at most, about.
fn sealed_size(plain: usize) -> usize {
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
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if self.unread().is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let count = self.unread().read(room)?;
        self.read += count;
        if self.unread().is_empty() {
            // An idle connection keeps no buffers.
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
        Error(words(&error))
    }
}

impl From<openssl::ssl::Error> for Error {
    fn from(error: openssl::ssl::Error) -> Error {
        Error(error.ssl_error().map_or_else(|| error.to_string(), words))
    }
}

/// The first cause, as OpenSSL's tools write it.
pub(super) fn words(error: &ErrorStack) -> String {
    let Some(first) = error.errors().first() else { return "unknown reason".into() };
    // What the system refuses has no text there, only its number.
    let number = (first.code() & 0x7fff_ffff) as i32;
    let of_system = (first.code() & 0x8000_0000 != 0).then(|| io::Error::from_raw_os_error(number).to_string());
    let (library, reason) = (first.library().unwrap_or_default(), first.reason().unwrap_or_default());
    let reason = of_system.as_deref().unwrap_or(reason);
    format!("error:{:08X}:{library}::{reason}", first.code())
}
