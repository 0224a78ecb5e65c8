//! Optional TLS for the connections of the bus core. A connection's reader and writer share one session.
//!
//! Invariants: records are sent in the order of encryption, and nothing is encrypted before the handshake completes.

use super::runtime::{Connection, timeout};
use coreslot_base::limits;
use coreslot_tls::{Error, Session};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use std::borrow::Cow;
use std::cell::RefCell;
use std::io;

/// A connection's session, or `None` for plaintext. If the session could not be created, this holds the error, which
/// `handshake` then returns.
#[derive(Default)]
pub(crate) struct Tls(Option<Result<RefCell<Session>, Error>>);

impl Tls {
    pub fn new(session: Option<Result<Session, Error>>) -> Tls {
        Tls(session.map(|session| session.map(RefCell::new)))
    }

    /// Returns the session, so that it can be moved to another thread.
    pub fn into_session(self) -> Option<Session> {
        self.0?.ok().map(RefCell::into_inner)
    }

    /// Performs the handshake with a timeout. Returns the plaintext that arrived with it.
    pub async fn handshake(&self, stream: &mut Connection) -> io::Result<Vec<u8>> {
        match &self.0 {
            None => Ok(Vec::new()),
            Some(Err(error)) => Err(io::Error::other(error.to_string())),
            Some(Ok(session)) => timeout(limits::HANDSHAKE, negotiate(session, stream)).await,
        }
    }

    /// Encrypts output.
    pub fn seal<F: AsRef<[u8]> + From<Vec<u8>>>(&self, plain: F) -> F {
        let Some(Ok(session)) = &self.0 else { return plain };
        let (mut session, mut wire) = (session.borrow_mut(), Vec::new());
        // This only fails after a read error, which closes the connection.
        let _ = session.send(plain.as_ref());
        session.take_output(&mut wire);
        wire.into()
    }

    /// Decrypts input. An error closes the connection.
    pub fn open<'w>(&self, wire: &'w [u8]) -> io::Result<Cow<'w, [u8]>> {
        let Some(Ok(session)) = &self.0 else { return Ok(Cow::Borrowed(wire)) };
        let (mut session, mut plain) = (session.borrow_mut(), Vec::new());
        session.receive(wire, &mut plain).map_err(io::Error::other)?;
        if session.is_closed() && plain.is_empty() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the peer sent close_notify"));
        }
        Ok(Cow::Owned(plain))
    }
}

async fn negotiate(session: &RefCell<Session>, stream: &mut Connection) -> io::Result<Vec<u8>> {
    let (mut plain, mut wire, mut chunk) = (Vec::new(), Vec::new(), vec![0; limits::LINK_READ]);
    let mut outcome = Ok(());
    loop {
        session.borrow_mut().take_output(&mut wire);
        let written = stream.write_all(&wire).await;
        // Report a handshake error first, because it is more useful than a failure to send the resulting TLS alert.
        outcome.map_err(io::Error::other)?;
        written?;
        wire.clear();
        if !session.borrow().is_handshaking() {
            return Ok(plain);
        }
        let count = stream.read(&mut chunk).await?;
        if count == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the peer closed the connection during the TLS handshake",
            ));
        }
        outcome = session.borrow_mut().receive(&chunk[..count], &mut plain);
    }
}
