//! Replication connections, to the primary and from replicas, as byte streams.
//!
//! Each is one task on the bus core. Events go to the [event loop](crate::cores::bus::driver), and the controller sends
//! [`StreamCommand`]s.
//!
//! Invariants: a stream closed by command produces no more events; any other close is reported exactly once. A paused stream
//! is not read, which applies backpressure; a read in flight is delivered after the pause. A draining stream is read until
//! it is idle, then closes. Output to a replica is written immediately if the socket has capacity, before any later output
//! of the same event.

use crate::base::limits;
use crate::base::simulation::Threshold;
use crate::cores::bus::channel::Channel;
use crate::cores::bus::runtime::{self, Connection, sleep};
use crate::cores::bus::socket::{dial, send_at_once};
use crate::cores::bus::tls::Tls;
use crate::replication::LinkId;
use crate::tls::{Identity, Session};
use futures_lite::future::or;
use socket2::Socket;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A dead peer's buffered data arrives without gaps of this length.
const DRAIN_IDLE: Duration = Duration::from_millis(20);

/// A peer whose gaps add up to this is alive and still sending.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(200);

const DRAINED: &str = "drained all input";

/// An operation on the replication connections.
#[derive(Debug)]
pub enum StreamCommand {
    /// Connect to a host and port, with an optional source address and TLS identity.
    Connect(LinkId, String, u16, Option<IpAddr>, Option<Identity>),
    /// Take over a connection, with its TCP_NODELAY setting and TLS session.
    Adopt(LinkId, OwnedFd, bool, Option<Box<Session>>),
    /// Send bytes, if the stream is open.
    Send(LinkId, Vec<u8>),
    /// Pause or resume reading.
    Pause(LinkId, bool),
    /// In response to input: wait this long before the next read.
    DelayRead(LinkId, Duration),
    /// End an open outgoing connection when sent data stays unacknowledged for so many milliseconds.
    SetStallTimeout(LinkId, Option<u64>),
    /// Pause or resume reading on all streams, independently of `Pause`.
    HoldAll(bool),
    /// Close the stream, if it is open.
    Close(LinkId),
    /// Read all input in flight, then close the stream and report that.
    Drain(LinkId),
}

/// Receives stream events.
pub(crate) trait Listener: Clone + 'static {
    fn stream_opened(&self, link: LinkId);
    fn stream_received(&self, link: LinkId, bytes: &[u8]);
    fn stream_sent(&self, link: LinkId, count: usize);
    fn stream_ended(&self, link: LinkId, reason: &str);
    /// Reports the start and the end of a [`StreamCommand::DelayRead`].
    fn read_delayed(&self, _is_delayed: bool) {}
}

#[derive(Default)]
pub(crate) struct Streams(BTreeMap<LinkId, Rc<Stream>>);

#[derive(Default)]
struct Stream {
    channel: Channel<Frame>,
    paused: Cell<bool>,
    /// Set by [`StreamCommand::HoldAll`].
    held: Cell<bool>,
    /// The pause before the next read.
    delay: Cell<Option<Duration>>,
    /// The remaining read budget in bytes, while draining.
    left: Cell<Option<usize>>,
    /// The socket, if immediate writes are allowed.
    socket: Option<Arc<Socket>>,
}

/// Wire bytes, and their length without TLS overhead.
#[derive(Default)]
struct Frame {
    bytes: Vec<u8>,
    payload_len: usize,
}

impl AsRef<[u8]> for Frame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Stream {
    /// Writes what the socket accepts and queues the rest. Returns the bytes written.
    fn send(&self, bytes: Vec<u8>) -> usize {
        let payload_len = bytes.len();
        let mut bytes = self.channel.tls.seal(bytes);
        let socket = self.socket.as_ref().filter(|_| self.channel.queue.bytes() == 0);
        let taken = socket.map_or(0, |socket| send_at_once(socket, &bytes));
        let sent = taken.min(payload_len);
        if taken < bytes.len() {
            bytes.drain(..taken);
            self.channel.queue.push(Frame { bytes, payload_len: payload_len - sent });
        }
        sent
    }

    fn set<T>(&self, flag: &Cell<T>, value: T) {
        flag.set(value);
        self.channel.queue.wake();
    }

    /// Waits until reading is allowed.
    async fn readable(&self) {
        self.channel.queue.until(|| !self.paused.get() && !self.held.get()).await;
    }

    /// Fails once the stream is draining and has gone idle.
    async fn drained(&self) -> io::Result<usize> {
        self.channel.queue.until(|| self.left.get().is_some()).await;
        sleep(DRAIN_IDLE).await;
        Err(io::Error::other(DRAINED))
    }
}

impl Streams {
    /// Executes a command. Returns the bytes that were written immediately, if any.
    pub fn execute(&mut self, command: StreamCommand, listener: &impl Listener) -> Option<(LinkId, usize)> {
        match command {
            StreamCommand::Connect(link, host, port, source, tls) => {
                let channel = Channel::new(Tls::new(tls.map(|identity| identity.connect())));
                self.begin(link, Stream { channel, ..Stream::default() }, listener, dial(host, port, source));
            }
            StreamCommand::Adopt(link, fd, nodelay, session) => {
                let connection = Socket::from(fd);
                let _ = connection.set_tcp_nodelay(nodelay);
                let channel = Channel::new(Tls::new(session.map(|session| Ok(*session))));
                let stream = Stream { socket: connection.try_clone().ok().map(Arc::new), channel, ..Stream::default() };
                self.begin(link, stream, listener, async move { Connection::new(connection) });
            }
            StreamCommand::Send(link, bytes) => {
                let sent = self.0.get(&link)?.send(bytes);
                return (sent > 0).then_some((link, sent));
            }
            StreamCommand::Pause(link, paused) => self.0.get(&link).map(|stream| stream.set(&stream.paused, paused))?,
            StreamCommand::DelayRead(link, delay) => self.0.get(&link)?.delay.set(Some(delay)),
            StreamCommand::SetStallTimeout(link, ms) => self.0.get(&link)?.channel.set_stall_timeout(ms),
            StreamCommand::HoldAll(paused) => self.0.values().for_each(|stream| stream.set(&stream.held, paused)),
            StreamCommand::Close(link) => _ = self.close(link),
            StreamCommand::Drain(link) => {
                let stream = self.0.get(&link)?;
                // Bound the drain: the peer may never stop sending.
                stream.set(&stream.left, Some(limits::LAST_WORDS));
            }
        }
        None
    }

    /// Returns the socket of a replica, if it has no TLS and nothing waits to be sent.
    pub fn idle_socket(&self, link: LinkId) -> Option<Arc<Socket>> {
        let Stream { channel, socket, .. } = &**self.0.get(&link)?;
        socket.as_ref().filter(|_| !channel.tls.is_on() && channel.queue.bytes() == 0).cloned()
    }

    /// Returns whether the stream was still registered.
    pub fn close(&mut self, link: LinkId) -> bool {
        self.0.remove(&link).inspect(|stream| stream.channel.queue.close()).is_some()
    }

    pub fn close_all(&mut self) {
        std::mem::take(&mut self.0).values().for_each(|stream| stream.channel.queue.close());
    }

    /// Spawns the task of a stream, whose connection comes from `connect`.
    fn begin(
        &mut self,
        link: LinkId,
        stream: Stream,
        listener: &impl Listener,
        connect: impl Future<Output = io::Result<Connection>> + 'static,
    ) {
        let (stream, listener) = (Rc::new(stream), listener.clone());
        self.0.insert(link, stream.clone());
        runtime::spawn(async move {
            let task = async { serve(connect.await?, link, &stream, &listener).await };
            let end = stream.channel.queue.unless_closed(task).await;
            if stream.delay.take().is_some() {
                listener.read_delayed(false);
            }
            if let Some(Err(error)) = end {
                listener.stream_ended(link, &error.to_string());
            }
        });
    }
}

/// Reads and writes until either fails. Returns `Ok` if the stream was closed by command.
async fn serve(connection: Connection, link: LinkId, stream: &Stream, listener: &impl Listener) -> io::Result<()> {
    let (socket, input) = stream.channel.open(connection).await?;
    listener.stream_opened(link);
    if !input.is_empty() {
        listener.stream_received(link, &input);
    }
    let has_delayed = Cell::new(false);
    let read = async {
        let (mut chunk, mut waited) = (vec![0; Threshold::StreamRead.get()], Duration::ZERO);
        loop {
            stream.readable().await;
            if stream.left.get() == Some(0) || waited > DRAIN_TIMEOUT {
                return Err(io::Error::other(DRAINED));
            }
            let began = stream.left.get().map(|_| Instant::now());
            let count = or(socket.read(&mut chunk), stream.drained()).await?;
            waited += began.map_or(Duration::ZERO, |began| began.elapsed().min(DRAIN_IDLE));
            stream.readable().await;
            listener.stream_received(link, &stream.channel.tls.open(&chunk[..count])?);
            stream.left.set(stream.left.get().map(|left| left.saturating_sub(count)));
            if stream.channel.queue.is_closed() {
                return Ok(());
            }
            if let Some(delay) = stream.delay.get() {
                has_delayed.set(true);
                listener.read_delayed(true);
                sleep(delay).await;
                stream.delay.set(None);
                listener.read_delayed(false);
            }
            runtime::yield_if_needed().await;
        }
    };
    let write = async {
        let result = stream.channel.write(&socket, |frame| listener.stream_sent(link, frame.payload_len)).await;
        // After a delay, the socket may hold the primary's last writes. The reader fails after them.
        if has_delayed.get() { std::future::pending().await } else { result }
    };
    or(read, write).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::Certificates;
    use crate::tls::{Options, Pair};
    use std::cell::RefCell;
    use std::future::poll_fn;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::task::{Poll, Waker};

    /// Ignores all events.
    #[derive(Clone)]
    struct NullListener;

    impl Listener for NullListener {
        fn stream_opened(&self, _: LinkId) {}
        fn stream_received(&self, _: LinkId, _: &[u8]) {}
        fn stream_sent(&self, _: LinkId, _: usize) {}
        fn stream_ended(&self, _: LinkId, _: &str) {}
    }

    #[test]
    fn what_a_replica_is_sent_is_in_its_socket_before_anything_else_is_done() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut replica = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ours = OwnedFd::from(listener.accept().unwrap().0);
        runtime::Runtime::on_uring().unwrap().run(async move {
            let (mut streams, link) = (Streams::default(), LinkId(1));
            streams.execute(StreamCommand::Adopt(link, ours, true, None), &NullListener);
            let sent = streams.execute(StreamCommand::Send(link, b"written".to_vec()), &NullListener);
            assert_eq!(sent, Some((link, 7)));
            let mut bytes = [0; 7];
            replica.read_exact(&mut bytes).unwrap();
            assert_eq!(&bytes, b"written");
            streams.close_all();
        });
    }

    /// Returns both ends of an established TLS session.
    fn sessions() -> (Session, Session) {
        let (files, identity) = (Certificates::make(), Identity::default());
        let path = |name| Some(files.path(name));
        let own = Pair { cert_file: path("node.crt"), key_file: path("node.key"), key_password: None };
        identity.load(&Options { own, ca_file: path("ca.crt"), ..Options::default() }).unwrap();
        let (mut ours, mut theirs) = (identity.accept().unwrap(), identity.connect().unwrap());
        while ours.is_handshaking() || theirs.is_handshaking() {
            carry(&mut theirs, &mut ours);
            carry(&mut ours, &mut theirs);
        }
        (ours, theirs)
    }

    fn carry(from: &mut Session, to: &mut Session) {
        let mut wire = Vec::new();
        from.take_output(&mut wire);
        to.receive(&wire, &mut Vec::new()).unwrap();
    }

    #[test]
    fn over_tls_everything_arrives_in_order_and_counts_as_plaintext() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut replica = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ours = listener.accept().unwrap().0;
        let (session, mut theirs) = sessions();
        // This exceeds the socket buffers, so only a prefix is written immediately.
        let sent: Vec<u8> = (0..20_000_000_u32).map(|number| (number ^ number >> 9) as u8).collect();
        let wanted = sent.clone();
        let reader = std::thread::spawn(move || {
            let (mut received, mut chunk) = (Vec::new(), vec![0; 100_000]);
            while received.len() < wanted.len() {
                let count = replica.read(&mut chunk).unwrap();
                theirs.receive(&chunk[..count], &mut received).unwrap();
            }
            received == wanted
        });
        let recorder = Recorder::default();
        runtime::Runtime::on_uring().unwrap().run(async move {
            let (mut streams, link) = (Streams::default(), LinkId(1));
            streams.execute(StreamCommand::Adopt(link, OwnedFd::from(ours), true, Some(Box::new(session))), &recorder);
            for piece in sent.chunks(30_000) {
                if let Some((_, sent)) = streams.execute(StreamCommand::Send(link, piece.to_vec()), &recorder) {
                    recorder.stream_sent(link, sent);
                }
            }
            recorder.0.until(|received| received.sent.get() == sent.len()).await;
            streams.close_all();
        });
        assert!(reader.join().unwrap(), "something else arrived");
    }

    /// Records all events.
    #[derive(Clone, Default)]
    struct Recorder(Rc<Events>);

    #[derive(Default)]
    struct Events {
        bytes: RefCell<Vec<u8>>,
        ends: RefCell<Vec<String>>,
        sent: Cell<usize>,
        waker: RefCell<Option<Waker>>,
    }

    impl Events {
        fn wake(&self) {
            if let Some(waker) = self.waker.take() {
                waker.wake();
            }
        }

        async fn until(&self, condition: impl Fn(&Events) -> bool) {
            poll_fn(|context| {
                self.waker.replace(Some(context.waker().clone()));
                if condition(self) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        }
    }

    impl Listener for Recorder {
        fn stream_opened(&self, _: LinkId) {}
        fn stream_received(&self, _: LinkId, bytes: &[u8]) {
            self.0.bytes.borrow_mut().extend_from_slice(bytes);
            self.0.wake();
        }
        fn stream_sent(&self, _: LinkId, count: usize) {
            self.0.sent.set(self.0.sent.get() + count);
            self.0.wake();
        }
        fn stream_ended(&self, _: LinkId, reason: &str) {
            self.0.ends.borrow_mut().push(reason.to_owned());
            self.0.wake();
        }
    }

    #[test]
    fn a_drain_ends_even_if_the_primary_keeps_sending() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut primary = listener.accept().unwrap().0;
        primary.set_nodelay(true).unwrap();
        let writer = std::thread::spawn(move || {
            (0..10_000).all(|_| {
                std::thread::sleep(Duration::from_millis(1));
                primary.write_all(b"more").is_ok()
            })
        });
        runtime::Runtime::on_uring().unwrap().run(async move {
            let (mut streams, link, recorder) = (Streams::default(), LinkId(1), Recorder::default());
            streams.execute(StreamCommand::Adopt(link, OwnedFd::from(ours), true, None), &recorder);
            streams.execute(StreamCommand::Drain(link), &recorder);
            recorder.0.until(|received| !received.ends.borrow().is_empty()).await;
        });
        assert!(!writer.join().unwrap(), "the drain outlasted the writer");
    }

    #[test]
    fn a_drain_delivers_all_input_and_ends_while_the_peer_stays_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut primary = listener.accept().unwrap().0;
        let written: Vec<u8> = (0..100_000_u32).map(|number| number as u8).collect();
        runtime::Runtime::on_uring().unwrap().run(async move {
            let (mut streams, link, recorder) = (Streams::default(), LinkId(1), Recorder::default());
            streams.execute(StreamCommand::Adopt(link, OwnedFd::from(ours), true, None), &recorder);
            primary.write_all(&written[..10]).unwrap();
            recorder.0.until(|received| received.bytes.borrow().len() == 10).await;
            streams.execute(StreamCommand::Pause(link, true), &recorder);
            primary.write_all(&written[10..]).unwrap();
            streams.execute(StreamCommand::Drain(link), &recorder);
            streams.execute(StreamCommand::Pause(link, false), &recorder);
            recorder.0.until(|received| !received.ends.borrow().is_empty()).await;
            assert!(
                *recorder.0.bytes.borrow() == written,
                "{} of {} bytes",
                recorder.0.bytes.borrow().len(),
                written.len()
            );
            assert_eq!(*recorder.0.ends.borrow(), [DRAINED]);
        });
    }

    #[test]
    fn a_failed_write_does_not_discard_input_that_waits_for_a_delayed_read() {
        for runtime in [runtime::Runtime::on_uring, runtime::Runtime::on_epoll] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let mut primary = listener.accept().unwrap().0;
            primary.set_nodelay(true).unwrap();
            socket2::SockRef::from(&primary).set_linger(Some(Duration::ZERO)).unwrap();
            runtime().unwrap().run(async move {
                let (mut streams, link, events) = (Streams::default(), LinkId(1), Recorder::default());
                streams.execute(StreamCommand::Adopt(link, ours.into(), true, None), &events);
                streams.execute(StreamCommand::DelayRead(link, Duration::from_millis(100)), &events);
                primary.write_all(b"a").unwrap();
                events.0.until(|events| !events.bytes.borrow().is_empty()).await;
                primary.write_all(b"b").unwrap();
                drop(primary);
                streams.execute(StreamCommand::Send(link, b"ack".to_vec()), &events);
                events.0.until(|events| !events.ends.borrow().is_empty()).await;
                assert_eq!(*events.0.bytes.borrow(), b"ab");
            });
        }
    }
}
