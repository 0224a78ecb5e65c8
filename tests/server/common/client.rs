//! A minimal blocking client that returns raw replies, so that tests can compare them byte for byte.

use openssl::ssl::SslStream;
use rustix::event::{PollFd, PollFlags, poll};
use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::ops::Deref;
use std::time::Duration;

/// Bytes received from a server, usually one reply. They are escaped when printed, and can be compared with a string.
#[derive(Clone, PartialEq, Eq)]
pub struct Raw(pub Vec<u8>);

impl Raw {
    /// Returns whether the reply contains `text`.
    pub fn contains(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.0).contains(text)
    }

    /// Converts the reply to a string, replacing invalid UTF-8.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.0).into_owned()
    }

    /// Parses an integer reply. Panics on any other reply.
    pub fn int(&self) -> i64 {
        let text = self.text();
        text.strip_prefix(':').and_then(|rest| rest.trim_end().parse().ok()).unwrap_or_else(|| panic!("{self:?}"))
    }

    /// Returns the bulk strings of a RESP2 reply in order, flattening nested arrays.
    pub fn strings(&self) -> Vec<String> {
        let text = self.text();
        let lines: Vec<&str> = text.split("\r\n").collect();
        let bulk_strings = lines.windows(2).filter(|pair| pair[0].starts_with('$') && pair[0] != "$-1");
        bulk_strings.map(|pair| pair[1].to_owned()).collect()
    }
}

impl Deref for Raw {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl PartialEq<&str> for Raw {
    fn eq(&self, other: &&str) -> bool {
        self.0 == other.as_bytes()
    }
}

impl fmt::Debug for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.0[..self.0.len().min(400)];
        write!(f, "\"{}\"", shown.escape_ascii())?;
        if shown.len() < self.0.len() { write!(f, " ... ({} bytes)", self.0.len()) } else { Ok(()) }
    }
}

/// A client's transport: TCP or TLS.
trait Transport: Read + Write + Send {
    /// Shuts down the write half of the connection.
    fn shutdown_write(&mut self);

    fn socket(&self) -> &TcpStream;
}

impl Transport for TcpStream {
    fn shutdown_write(&mut self) {
        // This fails harmlessly if the server has already reset the connection.
        let _ = TcpStream::shutdown(self, Shutdown::Write);
    }

    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Transport for SslStream<TcpStream> {
    fn shutdown_write(&mut self) {
        let _ = SslStream::shutdown(self);
    }

    fn socket(&self) -> &TcpStream {
        self.get_ref()
    }
}

/// One connection to a server.
pub struct Client {
    stream: Box<dyn Transport>,
    /// Bytes that were received but not yet returned as a reply.
    buffered: Vec<u8>,
}

impl Client {
    /// Connects to `port` on this machine.
    pub fn connect(port: u16) -> Client {
        let stream = TcpStream::connect(("127.0.0.1", port));
        Client::over(stream.unwrap_or_else(|error| panic!("cannot connect to port {port}: {error}")))
    }

    /// Wraps a TCP stream, and sets timeouts so that a stalled read fails the test instead of hanging it.
    pub fn over(stream: TcpStream) -> Client {
        set_socket_options(&stream);
        Client { stream: Box::new(stream), buffered: Vec::new() }
    }

    /// Like `over`, for a TLS stream.
    pub fn over_tls(stream: SslStream<TcpStream>) -> Client {
        set_socket_options(stream.get_ref());
        Client { stream: Box::new(stream), buffered: Vec::new() }
    }

    /// Sends a command and returns its reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Raw {
        self.try_call(args).unwrap_or_else(|error| panic!("no reply to {:?}: {error}", Raw(encode(args))))
    }

    /// Sends a command whose arguments are separated by single spaces, and returns its reply.
    pub fn run(&mut self, line: &str) -> Raw {
        let reply = self.call(&line.split(' ').collect::<Vec<_>>());
        // Fail if DEBUG is disabled. Otherwise two servers that both refuse DEBUG DIGEST would seem to have the same data.
        let is_disabled = line.starts_with("DEBUG ") && reply.starts_with(b"-ERR DEBUG command not allowed");
        assert!(!is_disabled, "{line} needs --enable-debug-command yes");
        reply
    }

    /// Runs commands that are separated by `; `. Panics if one fails.
    pub fn run_all(&mut self, lines: &str) {
        for line in lines.split("; ") {
            let reply = self.run(line);
            assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
        }
    }

    /// Sends one command like [`Client::run`], and does not wait for its reply.
    pub fn begin(&mut self, line: &str) {
        self.send(&encode(&line.split(' ').collect::<Vec<_>>()));
    }

    /// Like [`Client::call`], but returns I/O errors instead of panicking.
    pub fn try_call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> io::Result<Raw> {
        self.stream.write_all(&encode(args))?;
        self.try_reply()
    }

    /// Sends raw bytes.
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the write succeeds");
    }

    /// Like [`Client::send`], but returns I/O errors instead of panicking.
    pub fn try_send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Reads the next complete reply.
    pub fn reply(&mut self) -> Raw {
        self.try_reply().expect("a reply")
    }

    /// Like [`Client::reply`], but returns I/O errors instead of panicking.
    pub fn try_reply(&mut self) -> io::Result<Raw> {
        loop {
            if let Some(length) = reply_length(&self.buffered) {
                let rest = self.buffered.split_off(length);
                return Ok(Raw(std::mem::replace(&mut self.buffered, rest)));
            }
            if self.read_more()? == 0 {
                let message = format!("the server closed the connection after {:?}", Raw(self.buffered.clone()));
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, message));
            }
        }
    }

    /// Returns whether data or the end of the stream arrives within `time`.
    pub fn is_readable_within(&self, time: Duration) -> bool {
        let mut socket = [PollFd::new(self.stream.socket(), PollFlags::IN)];
        !self.buffered.is_empty() || poll(&mut socket, Some(&time.try_into().expect("a short time"))) == Ok(1)
    }

    /// Returns the next byte without consuming it.
    pub fn peek(&mut self) -> u8 {
        assert!(
            !self.buffered.is_empty() || self.read_more().expect("a reply") > 0,
            "the server closed the connection"
        );
        self.buffered[0]
    }

    /// Reads until the server closes or resets the connection.
    pub fn read_to_end(mut self) -> Raw {
        loop {
            match self.read_more() {
                Ok(0) => return Raw(self.buffered),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Raw(self.buffered),
                Err(error) => {
                    panic!("the server did not close the connection: {error}; received: {:?}", Raw(self.buffered))
                }
            }
        }
    }

    /// Shuts down the write half of the connection. Replies can still be read.
    pub fn half_close(&mut self) {
        self.stream.shutdown_write();
    }

    fn read_more(&mut self) -> io::Result<usize> {
        let mut chunk = [0; 64 * 1024];
        let count = loop {
            match self.stream.read(&mut chunk) {
                // Retry here, because the kernel does not restart an interrupted read on a socket that has a timeout.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => break result?,
            }
        };
        self.buffered.extend_from_slice(&chunk[..count]);
        Ok(count)
    }
}

fn set_socket_options(stream: &TcpStream) {
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a read timeout");
    stream.set_write_timeout(Some(Duration::from_secs(30))).expect("a write timeout");
    stream.set_nodelay(true).expect("TCP_NODELAY");
}

/// Encodes a command as a RESP array of bulk strings.
pub fn encode<A: AsRef<[u8]>>(args: &[A]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
    out
}

/// Returns the length of the first RESP2 or RESP3 reply in `bytes`, or `None` if it is incomplete.
fn reply_length(bytes: &[u8]) -> Option<usize> {
    let line = bytes.windows(2).position(|pair| pair == b"\r\n")? + 2;
    let count = || std::str::from_utf8(&bytes[1..line - 2]).ok()?.parse::<i64>().ok();
    match bytes[0] {
        b'$' | b'=' | b'!' => match count()? {
            length @ 0.. => Some(line + length as usize + 2).filter(|&end| end <= bytes.len()),
            _ => Some(line),
        },
        b'*' | b'~' | b'>' => elements_end(bytes, line, count()?),
        b'%' => elements_end(bytes, line, count()? * 2),
        _ => Some(line),
    }
}

/// Returns the end offset of `count` consecutive replies that start at offset `start`.
fn elements_end(bytes: &[u8], start: usize, count: i64) -> Option<usize> {
    (0..count).try_fold(start, |at, _| Some(at + reply_length(&bytes[at..])?))
}
