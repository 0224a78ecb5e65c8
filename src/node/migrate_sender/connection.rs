//! The migrate sender's connection to another node: writes and reads lines, each in good time, with TLS or without.
//!
//! Owned by one thread. Every call waits, but no longer than the request's timeout.

use crate::data::plane::message::migrate::Address;
use crate::tls::{Identity, Session};
use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// The longest reply that is read.
const LONGEST_LINE: usize = 1024;
/// How much is written within one timeout. Source: Redis 7.0 `migrateCommand`.
const CHUNK: usize = 64 * 1024;

/// See the module's header.
pub(crate) struct Connection {
    stream: TcpStream,
    session: Option<Session>,
    /// What came and was not read yet.
    input: Vec<u8>,
    /// The database that is selected; none: it is not known.
    pub db: Option<i64>,
    /// How long a line, or a chunk, may take altogether: a target that sends a byte now and then is as bad as a silent one.
    pub timeout: Duration,
}

impl Connection {
    /// Connects to a node, and agrees on TLS with it if this node has an identity for that.
    pub fn open(address: &Address, tls: Option<&Identity>) -> io::Result<Connection> {
        let mut last = io::Error::from(io::ErrorKind::InvalidInput);
        for candidate in (address.host.as_str(), address.port).to_socket_addrs()? {
            match TcpStream::connect_timeout(&candidate, address.timeout) {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    let session = tls.map(Identity::connect).transpose().map_err(io::Error::other)?;
                    let mut connection =
                        Connection { stream, session, input: Vec::new(), db: None, timeout: address.timeout };
                    connection.shake_hands()?;
                    return Ok(connection);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    fn shake_hands(&mut self) -> io::Result<()> {
        let end = Instant::now() + self.timeout;
        loop {
            self.send(&[], end)?;
            if !self.session.as_ref().is_some_and(Session::is_handshaking) {
                return Ok(());
            }
            self.receive(end)?;
        }
    }

    /// Writes everything.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        bytes.chunks(CHUNK).try_for_each(|chunk| self.send(chunk, Instant::now() + self.timeout))
    }

    /// A line without its end.
    pub fn read_line(&mut self) -> io::Result<String> {
        let end = Instant::now() + self.timeout;
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.input) {
                let line: Vec<u8> = self.input.drain(..=at).collect();
                return Ok(String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned());
            }
            if self.input.len() >= LONGEST_LINE {
                return Err(io::ErrorKind::InvalidData.into());
            }
            self.receive(end)?;
        }
    }

    fn send(&mut self, bytes: &[u8], end: Instant) -> io::Result<()> {
        let mut sealed = Vec::new();
        let mut wire = bytes;
        if let Some(session) = &mut self.session {
            session.send(bytes).map_err(io::Error::other)?;
            session.take_output(&mut sealed);
            wire = &sealed;
        }
        while !wire.is_empty() {
            self.stream.set_write_timeout(Some(left_until(end)?))?;
            wire = &wire[self.stream.write(wire)?..];
        }
        Ok(())
    }

    /// Waits until something comes.
    fn receive(&mut self, end: Instant) -> io::Result<()> {
        let mut wire = [0; LONGEST_LINE];
        self.stream.set_read_timeout(Some(left_until(end)?))?;
        let count = self.stream.read(&mut wire)?;
        if count == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        match &mut self.session {
            None => self.input.extend_from_slice(&wire[..count]),
            Some(session) => session.receive(&wire[..count], &mut self.input).map_err(io::Error::other)?,
        }
        Ok(())
    }
}

fn left_until(end: Instant) -> io::Result<Duration> {
    let left = end.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(left) }
}
