//! The transport of a cluster bus link: a socket, optional TLS and an output queue.

use super::auth::Session;
use super::runtime::Connection;
use super::send_queue::SendQueue;
use super::socket::SharedStream;
use super::tls::Tls;
use std::cell::{Cell, OnceCell, RefCell};
use std::io;
use std::rc::{Rc, Weak};

#[derive(Default)]
pub(crate) struct Channel<F> {
    pub queue: SendQueue<F>,
    pub tls: Tls,
    /// In a group, the keys that authenticate each packet.
    pub(super) session: OnceCell<Session>,
    stream: RefCell<Weak<SharedStream>>,
    stall_timeout_ms: Cell<Option<u64>>,
}

impl<F: AsRef<[u8]> + Default> Channel<F> {
    pub fn new(tls: Tls) -> Self {
        Channel { tls, ..Channel::default() }
    }

    /// Completes the TLS handshake. Returns the socket, which closes when dropped, and the input that came with the handshake.
    pub(super) async fn open(&self, mut connection: Connection) -> io::Result<(Rc<SharedStream>, Vec<u8>)> {
        let input = self.tls.handshake(&mut connection).await?;
        let stream = Rc::new(SharedStream::new(connection));
        self.stream.replace(Rc::downgrade(&stream));
        // Apply a timeout that was set while connecting.
        self.set_stall_timeout(self.stall_timeout_ms.take());
        Ok((stream, input))
    }

    /// Returns the socket while the channel's task has it open.
    pub(super) fn stream(&self) -> Option<Rc<SharedStream>> {
        self.stream.borrow().upgrade()
    }

    pub fn set_stall_timeout(&self, ms: Option<u64>) {
        if self.stall_timeout_ms.replace(ms) != ms {
            self.stream().inspect(|stream| stream.set_stall_timeout(ms));
        }
    }

    /// Writes queued frames (encoded packets) until the queue is closed. Calls `written` with each frame after writing it.
    pub(super) async fn write(&self, stream: &SharedStream, written: impl Fn(F)) -> io::Result<()> {
        while let Some(frame) = self.queue.next().await {
            stream.write_all(frame.as_ref()).await?;
            self.queue.sent(frame.as_ref().len());
            written(frame);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bus::runtime::Runtime;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    #[test]
    fn the_stall_timeout_applies_whether_set_before_or_after_opening() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = socket2::Socket::from(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        Runtime::on_epoll().unwrap().run(async {
            let channel = Channel::<Vec<u8>>::default();
            channel.set_stall_timeout(Some(2000));
            let opened = channel.open(Connection::new(socket.try_clone().unwrap()).unwrap()).await.unwrap();
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(2)));
            channel.set_stall_timeout(None);
            assert_eq!(socket.tcp_user_timeout().unwrap(), None);
            drop(opened);
            assert!(channel.stream().is_none());
        });
    }
}
