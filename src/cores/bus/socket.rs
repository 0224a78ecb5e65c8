//! Sockets of the bus core: connecting, socket options, and non-blocking sends that bypass a socket's task.

use super::dns::resolve;
use super::runtime::{Connection, sleep, timeout};
use coreslot_base::simulation::Threshold;
use futures_lite::future::or;
use futures_lite::{AsyncRead, AsyncWrite, AsyncWriteExt};
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use std::cell::{OnceCell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::{Pin, pin};
use std::time::Duration;

fn send_nonblocking(socket: impl AsFd, bytes: &[u8]) -> io::Result<usize> {
    if bytes.len() > Threshold::SentAtOnce.get() {
        return Ok(0);
    }
    SockRef::from(&socket).send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
}

/// A connection that one task owns, and that other code on this thread may write to directly. Giving that code a duplicate of
/// each connection's descriptor instead would cost two thousand extra descriptors in a large cluster.
pub(super) struct SharedStream {
    stream: RefCell<Connection>,
    /// How the connection ended. The first error is kept, because the kernel reports it only once, to a read or a write, and
    /// reports end of file afterwards.
    end: OnceCell<io::ErrorKind>,
}

impl SharedStream {
    pub fn new(stream: Connection) -> SharedStream {
        SharedStream { stream: RefCell::new(stream), end: OnceCell::new() }
    }

    /// Sends without blocking. Returns the number of bytes written, or 0 on error.
    pub fn try_send(&self, bytes: &[u8]) -> usize {
        self.record_error(send_nonblocking(&*self.stream.borrow(), bytes)).unwrap_or(0)
    }

    /// Returns whether the peer closed the connection with a FIN. EPIPE also indicates this, because a write after a FIN fails
    /// with EPIPE rather than ECONNRESET.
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

    /// Makes a connection fail when sent data stays unacknowledged for this long.
    pub fn set_stall_timeout(&self, ms: Option<u64>) {
        if let Err(error) = SockRef::from(&*self.stream.borrow()).set_tcp_user_timeout(ms.map(Duration::from_millis)) {
            log::debug!("Setting TCP_USER_TIMEOUT failed: {error}");
        }
    }

    /// Waits for input and reads it. End of file is an error.
    pub async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = poll_fn(|context| Pin::new(&mut *self.stream.borrow_mut()).poll_read(context, buffer)).await;
        let end_of_file = || io::Error::new(io::ErrorKind::UnexpectedEof, "closed by the peer");
        self.record_error(if let Ok(0) = result { Err(end_of_file()) } else { result })
    }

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

/// Connects to an address or host name. As in Redis, a source address that cannot be bound is ignored.
pub(crate) async fn dial(host: String, port: u16, source: Option<IpAddr>) -> io::Result<Connection> {
    // The kernel retransmits a SYN after one second, and then at growing intervals. Retrying with a new socket every two
    // seconds keeps the SYNs one second apart.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
    const MAX_ATTEMPTS: usize = 60;
    for _ in 0..MAX_ATTEMPTS {
        let addresses = resolve(&host).await?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect::<Vec<_>>();
        match timeout(ATTEMPT_TIMEOUT, connect_to_any(&addresses, source)).await {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {}
            result => return result,
        }
    }
    Err(io::ErrorKind::TimedOut.into())
}

/// Races the addresses as in RFC 8305: the next attempt starts when the previous one has failed or is slow. If all fail, returns
/// the first address's error.
async fn connect_to_any(addresses: &[SocketAddr], source: Option<IpAddr>) -> io::Result<Connection> {
    const HEAD_START: Duration = Duration::from_millis(250);
    let [address, others @ ..] = addresses else { return Err(io::Error::new(io::ErrorKind::NotFound, "no such host")) };
    let mut first = pin!(connect(*address, source));
    if others.is_empty() {
        return first.await;
    }
    let mut rest = Box::pin(connect_to_any(others, source));
    let fallback = async {
        sleep(HEAD_START).await;
        (&mut rest).await
    };
    match or(async { (true, (&mut first).await) }, async { (false, fallback.await) }).await {
        (_, Ok(connection)) => Ok(connection),
        (true, Err(error)) => rest.await.or(Err(error)),
        (false, Err(_)) => first.await,
    }
}

async fn connect(address: SocketAddr, source: Option<IpAddr>) -> io::Result<Connection> {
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
    let mut stream = Connection::new(socket)?;
    // An empty write completes once the socket is connected.
    stream.write(&[]).await?;
    Ok(stream)
}

/// Returns the keepalive settings that detect a dead peer on an idle connection.
pub fn keepalive() -> TcpKeepalive {
    const IDLE_TIME: Duration = Duration::from_secs(30);
    TcpKeepalive::new().with_time(IDLE_TIME).with_interval(IDLE_TIME / 3)
}

/// Formats the IP address of a TCP socket's local or remote end.
pub(super) fn ip_of(address: io::Result<socket2::SockAddr>) -> Option<String> {
    Some(address.ok()?.as_socket()?.ip().to_canonical().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bus::runtime::Runtime;

    #[test]
    fn every_address_of_a_name_is_tried() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let closed = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let (open, closed) = (listener.local_addr().unwrap(), closed.local_addr().unwrap().as_socket().unwrap());
        for runtime in [Runtime::on_uring, Runtime::on_epoll] {
            runtime().unwrap().run(async {
                let connection = connect_to_any(&[closed, open, closed], None).await.unwrap();
                assert_eq!(SockRef::from(&connection).peer_addr().unwrap().as_socket(), Some(open));
                let error = connect_to_any(&[closed, closed], None).await.err().unwrap();
                assert_eq!(error.raw_os_error(), Some(libc::ECONNREFUSED));
            });
        }
    }
}
