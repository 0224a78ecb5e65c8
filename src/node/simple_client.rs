//! A blocking RESP2 client, for the HTTP endpoint and the command-line tools.

use coreslot_resp as resp;
use coreslot_tls::ClientOptions;
use socket2::Socket;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest bulk string that is read: the default of `proto-max-bulk-len`.
const MAX_BULK: usize = 512 << 20;
/// A pipeline is sent in parts of about this size. Each part's replies are read before the next part is sent, so that neither
/// side blocks on a full socket.
const PIPELINE_BYTES: usize = 16 * 1024;
const READ_BYTES: usize = 64 * 1024;
/// The maximum length of a header line or simple reply.
const MAX_LINE: u64 = 64 * 1024;
/// The maximum nesting of arrays. SLOWLOG GET needs three levels.
const MAX_DEPTH: usize = 8;

/// A blocking RESP2 connection to a node.
pub struct SimpleClient {
    socket: Arc<Socket>,
    stream: BufReader<Box<dyn Transport>>,
    /// The timeout for a command and its reply.
    call_timeout: Duration,
    /// When the wait for the current reply times out.
    deadline: Instant,
}

trait Transport: Read + Write + Send + Sync {}

impl<T: Read + Write + Send + Sync> Transport for T {}

#[derive(Debug)]
struct Plain(Arc<Socket>);

impl Read for Plain {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self.0).read(buffer)
    }
}

impl Write for Plain {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A parsed RESP2 reply.
#[derive(Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    /// A simple or bulk string; empty for null.
    Text(Vec<u8>),
    /// An error.
    Error(String),
    /// A number.
    Number(i64),
    /// An array.
    List(Vec<Reply>),
}

impl Reply {
    /// Returns a string or integer reply as lossy UTF-8; empty for other types.
    pub fn text(&self) -> String {
        match self {
            Reply::Text(text) => String::from_utf8_lossy(text).into_owned(),
            Reply::Number(number) => number.to_string(),
            Reply::Error(_) | Reply::List(_) => String::new(),
        }
    }

    /// Returns the exact bytes of a string reply; empty for other types.
    pub fn bytes(&self) -> &[u8] {
        if let Reply::Text(text) = self { text } else { &[] }
    }

    /// Returns the value of `name` in a list of alternating names and values.
    pub fn field(&self, name: &str) -> Option<&Reply> {
        self.list().as_chunks::<2>().0.iter().find(|pair| pair[0].bytes() == name.as_bytes()).map(|pair| &pair[1])
    }

    /// Returns the elements of an array reply; empty for other types.
    pub fn list(&self) -> &[Reply] {
        if let Reply::List(list) = self { list } else { &[] }
    }
}

impl SimpleClient {
    /// Connects to a node.
    ///
    /// # Errors
    /// If the connection fails or times out.
    pub fn connect(address: &str, call_timeout: Duration) -> io::Result<SimpleClient> {
        let mut last = io::Error::from(ErrorKind::InvalidInput);
        for candidate in address.to_socket_addrs()? {
            match TcpStream::connect_timeout(&candidate, call_timeout) {
                Ok(stream) => return stream.set_nodelay(true).map(|()| SimpleClient::new(stream.into(), call_timeout)),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Connects to a Unix socket.
    #[doc(hidden)]
    pub fn connect_unix(path: &std::path::Path, call_timeout: Duration) -> io::Result<SimpleClient> {
        Ok(SimpleClient::new(std::os::unix::net::UnixStream::connect(path)?.into(), call_timeout))
    }

    /// Wraps a connection. `call_timeout` is the timeout per command.
    pub fn new(connection: Socket, call_timeout: Duration) -> SimpleClient {
        let socket = Arc::new(connection);
        SimpleClient {
            stream: BufReader::with_capacity(READ_BYTES, Box::new(Plain(socket.clone()))),
            socket,
            call_timeout,
            deadline: Instant::now(),
        }
    }

    /// Switches a new connection to TLS.
    ///
    /// # Errors
    /// When the handshake fails.
    pub fn start_tls(&mut self, options: &ClientOptions) -> io::Result<()> {
        self.socket.set_read_timeout(Some(self.call_timeout))?;
        self.stream = BufReader::with_capacity(READ_BYTES, Box::new(options.connect(Plain(self.socket.clone()))?));
        Ok(())
    }

    /// Returns the server's IP address.
    pub fn peer_ip(&self) -> Option<IpAddr> {
        Some(self.socket.peer_addr().ok()?.as_socket()?.ip())
    }

    /// Executes commands in a pipeline.
    ///
    /// # Errors
    /// When the node does not reply in time.
    pub fn pipeline(&mut self, commands: &[Vec<Vec<u8>>]) -> io::Result<Vec<Reply>> {
        let (mut replies, mut bytes) = (Vec::new(), Vec::new());
        for (index, command) in commands.iter().enumerate() {
            write_command(&mut bytes, command);
            if bytes.len() >= PIPELINE_BYTES || index + 1 == commands.len() {
                replies.push(self.exchange(&std::mem::take(&mut bytes))?);
                while replies.len() <= index {
                    replies.push(self.receive()?);
                }
            }
        }
        Ok(replies)
    }

    /// Executes a command and returns its reply.
    ///
    /// # Errors
    /// If the connection fails or the reply times out.
    pub fn ask(&mut self, args: &[&[u8]]) -> io::Result<Reply> {
        let mut bytes = Vec::new();
        write_command(&mut bytes, args);
        self.exchange(&bytes)
    }

    /// Sends encoded commands.
    #[doc(hidden)]
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.socket.set_write_timeout(Some(self.call_timeout))?;
        self.stream.get_mut().write_all(bytes)
    }

    /// Reads the next reply.
    #[doc(hidden)]
    pub fn receive(&mut self) -> io::Result<Reply> {
        self.deadline = Instant::now() + self.call_timeout;
        self.read_reply(0)
    }

    /// Returns the unconsumed input, which is empty if none arrives within `timeout`. End of file is an error.
    #[doc(hidden)]
    pub fn peek(&mut self, timeout: Duration) -> io::Result<&[u8]> {
        self.socket.set_read_timeout(Some(timeout))?;
        match self.stream.fill_buf() {
            Ok([]) => Err(closed()),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(&[]),
            result => result,
        }
    }

    /// Discards the first `count` bytes of the input that [`peek`](Self::peek) returned.
    #[doc(hidden)]
    pub fn consume(&mut self, count: usize) {
        self.stream.consume(count);
    }

    /// Sends commands and reads the first reply.
    fn exchange(&mut self, bytes: &[u8]) -> io::Result<Reply> {
        self.deadline = Instant::now() + self.call_timeout;
        let sent = self.send(bytes);
        // Read even if sending failed: a node that rejects a connection sends the reason and then closes it.
        self.read_reply(0).map_err(|error| sent.err().unwrap_or(error))
    }

    fn read_reply(&mut self, depth: usize) -> io::Result<Reply> {
        let line = self.read_line()?;
        let (kind, rest) = line.split_at_checked(1).ok_or(ErrorKind::InvalidData)?;
        let number = || rest.parse::<i64>().map_err(|_| io::Error::from(ErrorKind::InvalidData));
        match kind {
            "+" => Ok(Reply::Text(rest.into())),
            "-" => Ok(Reply::Error(rest.to_owned())),
            ":" => Ok(Reply::Number(number()?)),
            "$" => {
                // A length of -1 means null.
                let length = usize::try_from(number()?).unwrap_or(0);
                if length > MAX_BULK {
                    return Err(ErrorKind::InvalidData.into());
                }
                if rest.starts_with('-') {
                    return Ok(Reply::Text(Vec::new()));
                }
                let mut text = vec![0; length + 2];
                self.fill(&mut text)?;
                text.truncate(length);
                Ok(Reply::Text(text))
            }
            "*" if depth < MAX_DEPTH => {
                let length = usize::try_from(number()?).unwrap_or(0);
                (0..length).map(|_| self.read_reply(depth + 1)).collect::<io::Result<_>>().map(Reply::List)
            }
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }

    /// Reads one raw line, without parsing it as RESP.
    #[doc(hidden)]
    pub fn receive_line(&mut self) -> io::Result<String> {
        self.deadline = Instant::now() + self.call_timeout;
        self.read_line()
    }

    fn read_line(&mut self) -> io::Result<String> {
        if !self.stream.buffer().contains(&b'\n') {
            self.socket.set_read_timeout(Some(self.time_left()?))?;
        }
        let mut line = Vec::new();
        self.stream.by_ref().take(MAX_LINE).read_until(b'\n', &mut line)?;
        if line.last() != Some(&b'\n') {
            return Err(if line.is_empty() { closed() } else { ErrorKind::InvalidData.into() });
        }
        Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        if self.stream.buffer().len() < bytes.len() {
            self.socket.set_read_timeout(Some(self.time_left()?))?;
        }
        self.stream.read_exact(bytes)
    }

    fn time_left(&self) -> io::Result<Duration> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(ErrorKind::TimedOut.into()) } else { Ok(left) }
    }
}

fn closed() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed")
}

/// Appends a command in RESP.
#[doc(hidden)]
pub fn write_command(bytes: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    let mut encoder = resp::Reply::new(bytes, resp::Proto::Resp2);
    encoder.array(args.len());
    args.iter().for_each(|arg| encoder.bulk(arg.as_ref()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixStream;

    #[test]
    fn replies_of_every_kind_are_read() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(b"*5\r\n$3\r\na\r\n\r\n:-7\r\n+OK\r\n$-1\r\n*1\r\n-ERR no\r\n-LOADING\r\n$5\r\nab").unwrap();
        let mut client = SimpleClient::new(ours.into(), Duration::from_millis(200));
        let text = |text: &[u8]| Reply::Text(text.to_vec());
        let list = vec![
            text(b"a\r\n"),
            Reply::Number(-7),
            text(b"OK"),
            text(b""),
            Reply::List(vec![Reply::Error("ERR no".into())]),
        ];
        assert_eq!(client.ask(&[b"GET", b"k"]).unwrap(), Reply::List(list));
        let mut request_bytes = [0; 20];
        theirs.read_exact(&mut request_bytes).unwrap();
        assert_eq!(&request_bytes, b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
        assert_eq!(client.ask(&[b"PING"]).unwrap(), Reply::Error("LOADING".into()));
        // The last reply is truncated, so reading it times out.
        assert!(client.ask(&[b"PING"]).is_err());
    }

    #[test]
    fn rejection_is_read_after_failed_send() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        theirs.write_all(b"-DENIED protected mode\r\n").unwrap();
        drop(theirs);
        let mut client = SimpleClient::new(ours.into(), Duration::from_millis(200));
        assert_eq!(client.ask(&[b"PING"]).unwrap(), Reply::Error("DENIED protected mode".into()));
        assert!(client.ask(&[b"PING"]).is_err());
    }
}
