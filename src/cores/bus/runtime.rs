//! The bus core's async runtime: glommio with io_uring, and Tokio's single-threaded runtime with epoll.
//!
//! No other module uses either runtime directly. The functions here must be called inside [`Runtime::run`].
#![allow(unsafe_code)] // Both runtimes take raw descriptors.

use super::short_wait;
use futures_lite::future::{or, yield_now};
use futures_lite::{AsyncRead, AsyncWrite};
use glommio::{LocalExecutor, LocalExecutorBuilder};
use socket2::Socket;
use std::cell::Cell;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Bytes of locked memory for glommio's file I/O buffers. The bus core does not use them, so this is glommio's minimum.
const FILE_BUFFERS: usize = 64 * 1024;

thread_local! {
    static IS_GLOMMIO: Cell<bool> = const { Cell::new(false) };
}

pub(super) enum Runtime {
    Glommio(LocalExecutor),
    Tokio(tokio::runtime::Runtime),
}

impl Runtime {
    /// Creates a glommio runtime. Call this only where io_uring is known to work: glommio panics otherwise.
    pub fn on_uring() -> io::Result<Runtime> {
        Ok(Runtime::Glommio(LocalExecutorBuilder::default().name("bus").io_memory(FILE_BUFFERS).make()?))
    }

    pub fn on_epoll() -> io::Result<Runtime> {
        tokio::runtime::Builder::new_current_thread().enable_all().build().map(Runtime::Tokio)
    }

    pub fn run<T>(self, main: impl Future<Output = T>) -> T {
        IS_GLOMMIO.set(matches!(self, Runtime::Glommio(_)));
        match self {
            Runtime::Glommio(executor) => executor.run(main),
            Runtime::Tokio(runtime) => tokio::task::LocalSet::new().block_on(&runtime, main),
        }
    }
}

/// Starts a task. It first runs after the caller has yielded.
pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
    if IS_GLOMMIO.get() {
        let deferred = async {
            // glommio polls a new task immediately, so yield first to let the caller continue.
            yield_now().await;
            task.await;
        };
        glommio::spawn_local(deferred).detach();
    } else {
        tokio::task::spawn_local(task);
    }
}

pub(super) async fn sleep(time: Duration) {
    if IS_GLOMMIO.get() { glommio::timer::sleep(time).await } else { tokio::time::sleep(time).await }
}

/// Fails with `TimedOut` when `work` takes longer than `time`.
pub(super) async fn timeout<T>(time: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    or(work, async {
        sleep(time).await;
        Err(io::ErrorKind::TimedOut.into())
    })
    .await
}

/// Keeps a busy task from starving timers and other sockets.
pub(super) async fn yield_if_needed() {
    if IS_GLOMMIO.get() { glommio::yield_if_needed().await } else { tokio::task::yield_now().await }
}

/// Returns whether parking in this runtime is so costly that the thread should first wait briefly in epoll ([`short_wait`]).
pub(super) fn prefers_short_waits() -> bool {
    IS_GLOMMIO.get()
}

/// A socket that is registered with the runtime.
pub(crate) enum Registered<G> {
    Glommio(G),
    Tokio(AsyncFd<Socket>),
}

/// A TCP or Unix stream socket.
pub(crate) type Connection = Registered<glommio::net::TcpStream>;
/// A listening TCP socket.
pub(crate) type ListenSocket = Registered<glommio::net::TcpListener>;

impl<G: FromRawFd> Registered<G> {
    pub fn new(socket: impl Into<OwnedFd>) -> io::Result<Self> {
        let socket = Socket::from(socket.into());
        if IS_GLOMMIO.get() {
            short_wait::watch(&socket);
            // SAFETY: `into_raw_fd` gives up the only owner of an open descriptor, which the new value becomes.
            return Ok(Registered::Glommio(unsafe { G::from_raw_fd(socket.into_raw_fd()) }));
        }
        socket.set_nonblocking(true)?;
        // SAFETY: the socket owns its descriptor, and is never replaced.
        Ok(Registered::Tokio(unsafe { AsyncFd::register(socket) }?))
    }
}

impl ListenSocket {
    pub async fn accept(&self) -> io::Result<Connection> {
        match self {
            Registered::Glommio(listener) => {
                let connection = Registered::Glommio(listener.accept().await?);
                short_wait::watch(&connection);
                Ok(connection)
            }
            Registered::Tokio(listener) => {
                Connection::new(listener.async_io(Interest::READABLE, Socket::accept).await?.0)
            }
        }
    }
}

impl Connection {
    /// Removes this descriptor from the runtime and closes it. The socket may stay open through a duplicate descriptor, but its
    /// input no longer wakes the bus core.
    pub fn deregister(self) {
        if IS_GLOMMIO.get() {
            short_wait::unwatch(&self);
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            // SAFETY: the stream owns this descriptor, and is borrowed for as long as the result lives.
            Registered::Glommio(stream) => unsafe { BorrowedFd::borrow_raw(stream.as_raw_fd()) },
            Registered::Tokio(socket) => socket.as_fd(),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Registered::Glommio(stream) => Pin::new(stream).poll_read(context, buffer),
            Registered::Tokio(socket) => loop {
                if let Ok(result) = ready!(socket.poll_read_ready(context))?.try_io(|fd| fd.get_ref().read(buffer)) {
                    return Poll::Ready(result);
                }
            },
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Registered::Glommio(stream) => Pin::new(stream).poll_write(context, bytes),
            Registered::Tokio(socket) => loop {
                if let Ok(result) = ready!(socket.poll_write_ready(context))?.try_io(|fd| fd.get_ref().send(bytes)) {
                    return Poll::Ready(result);
                }
            },
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_close(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(socket2::SockRef::from(&*self).shutdown(std::net::Shutdown::Write))
    }
}
