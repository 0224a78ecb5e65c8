//! A blocking client on the simulated network. It traces what it sends and receives.

use super::grammar::Args;
use super::value::Value;
use crate::kernel::{self, SECOND};
use coreslot::data::command::testing::words;
use coreslot::resp::frame::Framer;
use coreslot::resp::{Proto, Reply};
use socket2::{SockRef, TcpKeepalive};
use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long [`Client::run`] and [`Client::connect`] wait.
const TIMEOUT: u64 = 3 * SECOND;

/// How many `EVAL` commands all clients have sent.
static SCRIPTS_SENT: AtomicU64 = AtomicU64::new(0);

pub fn scripts_sent() -> u64 {
    SCRIPTS_SENT.load(Ordering::Relaxed)
}

/// Why there is no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lost {
    Closed,
    Timeout,
}

pub struct Client {
    stream: TcpStream,
    address: SocketAddrV4,
    input: Vec<u8>,
    framer: Framer,
    is_quiet: bool,
    /// The pause between the pieces in which a pipeline is sent, or 0 to send it at once.
    gap: u64,
}

/// Splits a command at its spaces.
pub fn args(line: &str) -> Args {
    line.split(' ').map(str::to_owned).collect()
}

/// Returns an argument with the bytes of a reply, which may not be text. A leading NUL marks it as escaped.
pub fn binary(reply: &Value) -> String {
    format!("\0\"{}\"", reply.text())
}

impl Client {
    pub fn connect(address: SocketAddrV4) -> Result<Client, Lost> {
        let stream =
            TcpStream::connect_timeout(&address.into(), Duration::from_nanos(TIMEOUT)).or(Err(Lost::Closed))?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(Duration::from_secs(2))).unwrap();
        Ok(Client { stream, address, input: Vec::new(), framer: Framer::default(), is_quiet: false, gap: 0 })
    }

    /// Excludes this connection's requests and replies from the trace.
    pub fn quiet(self) -> Client {
        Client { is_quiet: true, ..self }
    }

    /// Sends each pipeline in pieces, so that the node reads it in several turns.
    pub fn with_gap(self, gap: u64) -> Client {
        Client { gap, ..self }
    }

    pub fn send(&mut self, commands: &[Args]) -> Result<(), Lost> {
        let mut bytes = Vec::new();
        for command in commands {
            if !self.is_quiet {
                trace!("{} <- {:.400}", self.address, Line(command));
            }
            SCRIPTS_SENT.fetch_add(u64::from(command[0] == "EVAL"), Ordering::Relaxed);
            let mut request = Reply::new(&mut bytes, Proto::Resp2);
            request.array(command.len());
            for arg in command {
                match arg.strip_prefix('\0') {
                    Some(quoted) => request.bulk(&words(quoted)[0]),
                    None => request.bulk(arg.as_bytes()),
                }
            }
        }
        let length = if self.gap == 0 { bytes.len() } else { bytes.len().div_ceil(commands.len().clamp(1, 5)) };
        for (index, piece) in bytes.chunks(length.max(1)).enumerate() {
            if index > 0 {
                kernel::sleep(self.gap);
            }
            self.stream.write_all(piece).or(Err(Lost::Closed))?;
        }
        Ok(())
    }

    /// Returns the next reply or push message.
    pub fn read(&mut self, timeout: u64) -> Result<Value, Lost> {
        loop {
            let length = self.framer.length(&self.input);
            let length = length.unwrap_or_else(|_| panic!("{} sent {}", self.address, self.input.escape_ascii()));
            if let Some(length) = length {
                let value = Value::parse(self.input.drain(..length).as_slice());
                if !self.is_quiet {
                    trace!("{} -> {value:?}", self.address);
                }
                return Ok(value);
            }
            self.receive(timeout)?;
        }
    }

    /// Waits for more input, and returns all that has not been parsed.
    pub fn receive(&mut self, timeout: u64) -> Result<&[u8], Lost> {
        let mut buffer = [0; 16 * 1024];
        self.stream.set_read_timeout(Some(Duration::from_nanos(timeout.max(kernel::US)))).unwrap();
        match self.stream.read(&mut buffer) {
            Ok(count @ 1..) => self.input.extend(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(Lost::Timeout),
            _ => return Err(Lost::Closed),
        }
        Ok(&self.input)
    }

    /// Sends a command and reads its reply. After a timeout, drop the connection: the late reply could still arrive.
    pub fn call(&mut self, command: Args) -> Result<Value, Lost> {
        self.send(&[command])?;
        self.read(TIMEOUT)
    }

    pub fn run(&mut self, line: &str) -> Result<Value, Lost> {
        self.call(args(line))
    }

    /// Runs a command whose reply has `name:value` lines, such as `INFO`.
    pub fn fields(&mut self, line: &str) -> Result<Fields, Lost> {
        let reply = self.run(line)?;
        let pairs = lines(&reply).filter_map(|line| line.split_once(':'));
        Ok(Fields(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
    }
}

/// Splits a text reply into its non-empty lines. `Value` stores text in escaped form, so the line breaks are escaped too.
pub fn lines(reply: &Value) -> impl Iterator<Item = &str> {
    reply.text().split("\\n").map(|line| line.trim_end_matches("\\r")).filter(|line| !line.is_empty())
}

#[derive(Debug)]
pub struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Returns a field, or an empty string if it is missing.
    pub fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name).parse().ok()
    }

    pub fn with_prefix(&self, prefix: &str) -> Vec<(&String, &String)> {
        self.0.iter().filter(|(name, _)| name.starts_with(prefix)).collect()
    }
}

/// Displays a command.
struct Line<'a>(&'a Args);

impl std::fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&self.0.join(" ").replace('\n', "\\n"))
    }
}
