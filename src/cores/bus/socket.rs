//! Sockets of the bus core: how they are made, given to glommio, and written beside it.

use super::nap;
use super::tls::within;
use crate::base::limits;
use futures_lite::{AsyncRead, AsyncWrite, AsyncWriteExt};
use glommio::net::TcpStream;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use std::cell::{OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd};
use std::pin::Pin;
use std::time::Duration;

/// Gives a socket to glommio, as one of its types.
#[allow(unsafe_code)] // glommio takes foreign descriptors only this way.
pub(crate) fn adopt<T: FromRawFd>(socket: impl IntoRawFd + AsFd) -> T {
    nap::watch(&socket);
    // SAFETY: `into_raw_fd` gives up the only owner of an open descriptor, which the new value becomes.
    unsafe { T::from_raw_fd(socket.into_raw_fd()) }
}

/// Takes note of a socket that glommio has accepted.
pub(super) fn note_accepted(stream: &TcpStream) {
    nap::watch(borrow_descriptor(stream));
}

#[allow(unsafe_code)] // glommio shows its descriptors only as numbers.
pub(super) fn borrow_descriptor(stream: &TcpStream) -> BorrowedFd<'_> {
    // SAFETY: the stream owns this descriptor, and is borrowed for as long as the result lives.
    unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) }
}

/// Gives a socket what it takes without waiting; returns how much that is. If it fails, so will the task that gets the rest.
pub(super) fn send_at_once(socket: impl AsFd, bytes: &[u8]) -> usize {
    try_send(socket, bytes).unwrap_or(0)
}

fn try_send(socket: impl AsFd, bytes: &[u8]) -> io::Result<usize> {
    if bytes.len() > limits::SENT_AT_ONCE {
        return Ok(0);
    }
    SockRef::from(&socket).send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
}

/// Makes a connection fail when sent data stays unacknowledged for this long.
pub(super) fn set_stall_timeout(socket: impl AsFd, ms: Option<u64>) {
    if let Err(error) = SockRef::from(&socket).set_tcp_user_timeout(ms.map(Duration::from_millis)) {
        log::debug!("Setting TCP_USER_TIMEOUT failed: {error}");
    }
}

/// A connection that one task reads and writes, and over which others of this thread may send at once. A second descriptor
/// for that would cost two thousand in a large cluster.
pub(super) struct SharedStream {
    stream: RefCell<TcpStream>,
    /// How the connection ended. The kernel reports an error once, to a read or a write, and then end of file.
    end: OnceCell<io::ErrorKind>,
}

impl SharedStream {
    pub fn new(stream: TcpStream) -> SharedStream {
        SharedStream { stream: RefCell::new(stream), end: OnceCell::new() }
    }

    /// See [`send_at_once`].
    pub fn send_at_once(&self, bytes: &[u8]) -> usize {
        self.record_error(try_send(borrow_descriptor(&self.stream.borrow()), bytes)).unwrap_or(0)
    }

    /// Returns whether the connection ended with a FIN from the peer. Writing after that gives EPIPE, not ECONNRESET.
    pub fn was_closed_by_peer(&self) -> bool {
        matches!(self.end.get(), Some(io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe))
    }

    fn record_error(&self, result: io::Result<usize>) -> io::Result<usize> {
        result.inspect_err(|error| {
            if error.kind() != io::ErrorKind::WouldBlock {
                self.end.get_or_init(|| error.kind());
            }
        })
    }

    /// See [`set_stall_timeout`].
    pub fn set_stall_timeout(&self, ms: Option<u64>) {
        set_stall_timeout(borrow_descriptor(&self.stream.borrow()), ms);
    }

    /// Reads what has come, when something has. End of file is an error.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = poll_fn(|context| Pin::new(&mut *self.stream.borrow_mut()).poll_read(context, buffer)).await;
        self.record_error(if let Ok(0) = result { Err(io::ErrorKind::UnexpectedEof.into()) } else { result })
    }

    /// Writes all, as there is room.
    pub async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let result = poll_fn(|context| Pin::new(&mut *self.stream.borrow_mut()).poll_write(context, bytes)).await;
            match self.record_error(result)? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                count => bytes = &bytes[count..],
            }
        }
        Ok(())
    }
}

/// Finds the address of a host. A name is looked up beside this thread.
async fn resolve(host: String, port: u16) -> io::Result<IpAddr> {
    if let Ok(ip) = host.parse() {
        return Ok(ip);
    }
    let found = glommio::executor().spawn_blocking(move || (host.as_str(), port).to_socket_addrs()).await?;
    // IPv4 first: what a node is told to listen on by default is more often that.
    let addresses = found.map(|address| address.ip());
    addresses.min_by_key(IpAddr::is_ipv6).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "no such host"))
}

/// Connects to a host: nodes may announce a name in place of their address. Where the source address can't be had, it
/// goes without, as in Redis.
pub(crate) async fn dial(host: String, port: u16, source: Option<IpAddr>) -> io::Result<TcpStream> {
    // The kernel repeats a SYN after a second and then backs off. New sockets keep the attempts a second apart.
    const ATTEMPT: Duration = Duration::from_secs(2);
    const ATTEMPTS: usize = 60;
    let address = SocketAddr::new(resolve(host, port).await?, port);
    for _ in 0..ATTEMPTS {
        match within(ATTEMPT, connect(address, source)).await {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            result => return result,
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

async fn connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive())?;
    if let Some(source) = source.filter(|source| source.is_ipv4() == address.is_ipv4())
        && let Err(error) = socket.bind(&SocketAddr::new(source, 0).into())
    {
        log::warn!("Connecting to a cluster node from {source}: {error}");
    }
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        _ => {}
    }
    let mut stream: TcpStream = adopt(socket);
    // A socket can be written to once it is connected, even if it is nothing.
    stream.write(&[]).await?;
    Ok(stream)
}

/// Returns how a dead peer is found out where nobody speaks.
pub fn keepalive() -> TcpKeepalive {
    const SECONDS: Duration = Duration::from_secs(30);
    TcpKeepalive::new().with_time(SECONDS).with_interval(SECONDS / 3)
}
