//! TLS on the connections of the bus core, where they have it: between what is said and what is on the wire.
//!
//! Owned by the bus core. Who reads a connection and who sends over it share its one session. Invariants: what is sealed
//! leaves in that order; nothing is sealed before both sides have shaken hands.

use super::runtime::{Connection, timeout};
use crate::base::limits;
use crate::tls::{Error, Session};
use futures_lite::{AsyncReadExt, AsyncWriteExt};
use std::borrow::Cow;
use std::cell::RefCell;
use std::io;

/// The session of a connection; none: it is without TLS. One that could not be had fails when hands are shaken.
#[derive(Default)]
pub(crate) struct Tls(Option<Result<RefCell<Session>, Error>>);

impl Tls {
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// See the type.
    pub fn new(session: Option<Result<Session, Error>>) -> Tls {
        Tls(session.map(|session| session.map(RefCell::new)))
    }

    /// Has both sides agree how to speak, in good time. Returns what the other side has said right behind that.
    pub async fn shake_hands(&self, stream: &mut Connection) -> io::Result<Vec<u8>> {
        match &self.0 {
            None => Ok(Vec::new()),
            Some(Err(error)) => Err(io::Error::other(error.to_string())),
            // A replica's connection comes here with all that agreed upon.
            Some(Ok(session)) if !session.borrow().is_handshaking() => Ok(Vec::new()),
            Some(Ok(session)) => timeout(limits::HANDSHAKE, agree(session, stream)).await,
        }
    }

    /// Returns what is to be written to say this.
    pub fn seal<F: AsRef<[u8]> + From<Vec<u8>>>(&self, plain: F) -> F {
        let Some(Ok(session)) = &self.0 else { return plain };
        let (mut session, mut wire) = (session.borrow_mut(), Vec::new());
        // Where that fails, reading has failed before, which ends the connection.
        let _ = session.send(plain.as_ref());
        session.take_output(&mut wire);
        wire.into()
    }

    /// Returns what was said by what came. An error ends the connection.
    pub fn open<'w>(&self, wire: &'w [u8]) -> io::Result<Cow<'w, [u8]>> {
        let Some(Ok(session)) = &self.0 else { return Ok(Cow::Borrowed(wire)) };
        let (mut session, mut plain) = (session.borrow_mut(), Vec::new());
        session.receive(wire, &mut plain).map_err(io::Error::other)?;
        if session.is_closed() && plain.is_empty() {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the other side has said goodbye"));
        }
        Ok(Cow::Owned(plain))
    }
}

async fn agree(session: &RefCell<Session>, stream: &mut Connection) -> io::Result<Vec<u8>> {
    let (mut plain, mut wire, mut chunk) = (Vec::new(), Vec::new(), vec![0; limits::LINK_READ]);
    let mut outcome = Ok(());
    loop {
        session.borrow_mut().take_output(&mut wire);
        let told = stream.write_all(&wire).await;
        // Why it failed says more than that the other side could not be told.
        outcome.map_err(io::Error::other)?;
        told?;
        wire.clear();
        if !session.borrow().is_handshaking() {
            return Ok(plain);
        }
        let count = stream.read(&mut chunk).await?;
        if count == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the other side ended the TLS handshake"));
        }
        outcome = session.borrow_mut().receive(&chunk[..count], &mut plain);
    }
}
