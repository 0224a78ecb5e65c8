//! The bus core's async runtime: Tokio's single-threaded one, on epoll, whichever backend the data cores use. The bus core sleeps
//! between nearly all events, and each sleep is one `epoll_wait`.
//!
//! No other module uses Tokio directly. The functions here must be called inside [`Runtime::run`].
#![allow(unsafe_code)] // Tokio takes raw descriptors.

use crate::stream::transport::Transport;
use futures_lite::future::or;
use futures_lite::{AsyncRead, AsyncWrite};
use socket2::Socket;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub(super) struct Runtime(tokio::runtime::Runtime);

impl Runtime {
    pub fn new() -> io::Result<Runtime> {
        tokio::runtime::Builder::new_current_thread().enable_all().build().map(Runtime)
    }

    pub fn run<T>(self, main: impl Future<Output = T>) -> T {
        tokio::task::LocalSet::new().block_on(&self.0, main)
    }
}

/// Starts a task. It first runs after the caller has yielded.
pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
    tokio::task::spawn_local(task);
}

pub(super) async fn sleep(time: Duration) {
    tokio::time::sleep(time).await
}

/// Fails with `TimedOut` when `work` takes longer than `time`.
pub(super) async fn timeout<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    or(work, async {
        sleep(time).await;
        Err(io::ErrorKind::TimedOut.into())
    })
    .await
}

/// Polls the timers and sockets and runs their tasks, so that a busy task does not starve them. This costs a system call.
pub(super) async fn let_others_run() {
    tokio::task::yield_now().await
}

fn register(socket: impl Into<OwnedFd>) -> io::Result<AsyncFd<Socket>> {
    let socket = Socket::from(socket.into());
    socket.set_nonblocking(true)?;
    // SAFETY: the socket owns its descriptor, and is never replaced.
    Ok(unsafe { AsyncFd::register(socket) }?)
}

/// A listening TCP socket that is registered with the runtime.
pub(crate) struct ListenSocket(AsyncFd<Socket>);

impl ListenSocket {
    pub fn new(socket: impl Into<OwnedFd>) -> io::Result<ListenSocket> {
        register(socket).map(ListenSocket)
    }

    pub async fn accept(&self) -> io::Result<Connection> {
        Connection::new(self.0.async_io(Interest::READABLE, Socket::accept).await?.0)
    }
}

/// A TCP or Unix stream socket that is registered with the runtime. Once it is dropped, its input no longer wakes the bus core,
/// even if a duplicate descriptor keeps the socket open.
pub(crate) struct Connection(AsyncFd<Socket>);

impl Connection {
    pub fn new(socket: impl Into<OwnedFd>) -> io::Result<Connection> {
        register(socket).map(Connection)
    }
}

/// Reports new input on a socket that is read directly.
pub(super) struct InputWatch(AsyncFd<Watched>);

struct Watched(Arc<Transport>);

impl AsRawFd for Watched {
    fn as_raw_fd(&self) -> RawFd {
        self.0.socket().as_raw_fd()
    }
}

impl InputWatch {
    /// Starts watching. Input that is already in the socket counts as new.
    pub fn new(transport: Arc<Transport>) -> io::Result<InputWatch> {
        // SAFETY: the transport owns its descriptor, and never replaces it.
        Ok(InputWatch(unsafe { AsyncFd::register_with_interest(Watched(transport), Interest::READABLE) }?))
    }

    /// Returns whether the runtime has seen new input since the last call, or a close. If so, the caller must empty the socket.
    pub fn take_input(&self) -> bool {
        let mut has_input = false;
        // Tokio calls this only for a readable socket, and `WouldBlock` makes it wait for the next event.
        let _ = self.0.try_io(Interest::READABLE, |_| {
            has_input = true;
            Err::<(), _>(io::ErrorKind::WouldBlock.into())
        });
        has_input
    }

    /// Returns whether [`take_input`](Self::take_input) would return true. If not, the task is woken once it would.
    pub fn poll_input(&self, context: &mut Context<'_>) -> bool {
        self.0.poll_read_ready(context).is_ready()
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        loop {
            let mut readiness = ready!(self.0.poll_read_ready(context))?;
            if let Ok(result) = readiness.try_io(|fd| fd.get_ref().read(buffer)) {
                // A short read has emptied the socket, so wait for new input instead of trying again. Tokio still remembers
                // a close that it has seen.
                if result.as_ref().is_ok_and(|count| (1..buffer.len()).contains(count)) {
                    readiness.clear_ready();
                }
                return Poll::Ready(result);
            }
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            if let Ok(result) = ready!(self.0.poll_write_ready(context))?.try_io(|fd| fd.get_ref().send(bytes)) {
                return Poll::Ready(result);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.0.get_ref().shutdown(std::net::Shutdown::Write))
    }
}
