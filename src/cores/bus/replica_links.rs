//! The bus core's side of replication and slot migration connections, called *streams* here. A stream is *incoming* if this
//! node receives the payload and *outgoing* if it sends the payload, regardless of which side connected.
//!
//! Each connection has [dedicated threads](crate::stream) that read and write it. The bus core only opens and closes the
//! connection. Events go to the [event loop](crate::bus::driver), and the controller sends [`StreamCommand`]s.
//!
//! Invariants: a stream closed by `StreamCommand::Close` produces no more events; any other close is reported exactly once. A
//! paused stream delivers no input, which applies backpressure. If the socket has capacity, a short message is written before
//! the bus core handles its next event.

use crate::bus::runtime::{self, Connection};
use crate::bus::send_queue::SendQueue;
use crate::bus::socket::dial;
use crate::bus::tls::Tls;
use crate::commit::GroupCommit;
use crate::stream::reader::{Input, Reader, Shortcut};
use crate::stream::spool::SpoolOptions;
use crate::stream::transport::Transport;
use crate::stream::writer::Writer;
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_base::lock::lock;
use coreslot_replication::LinkId;
use coreslot_replication::apply_queue::Framing;
use coreslot_replication::commit::Effort;
use coreslot_tls::{Identity, Session};
use socket2::Socket;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Which way the payload of a connection flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To this node: from its primary, or from the source of a slot migration.
    In,
    /// To the peer.
    Out,
}

/// An operation on the replication connections.
#[derive(Debug)]
pub enum StreamCommand {
    /// Connect to a host and port, with an optional source address and TLS identity.
    Connect(LinkId, Direction, String, u16, Option<IpAddr>, Option<Identity>),
    /// Take over a connection, with its TCP_NODELAY setting and TLS session.
    Adopt(LinkId, Direction, OwnedFd, bool, Option<Box<Session>>),
    /// Send bytes, if the stream is open.
    Send(LinkId, Bytes),
    /// Start sending the replication stream, after the bytes already queued.
    Follow(LinkId),
    /// Spool the replication stream to disk until the replica has caught up.
    Spool(LinkId, SpoolOptions),
    /// Spool the bytes of `Send` to disk whenever the peer is slow.
    SpoolSnapshot(LinkId, SpoolOptions),
    /// Start splitting the input into frames, given the selected database and the bytes already received.
    StartFraming(LinkId, Framing, Db, Vec<Bytes>),
    /// Replace the settings with which the reader thread reads and routes frames.
    Reframe(LinkId, Framing),
    /// Pause or resume the input.
    Pause(LinkId, bool),
    /// Close the connection if sent data stays unacknowledged for this many milliseconds.
    SetStallTimeout(LinkId, Option<u64>),
    /// Pause or resume the input of all streams, independently of `Pause`.
    HoldAll(bool),
    /// Close the stream, if it is open.
    Close(LinkId),
    /// Read an incoming stream's remaining input, then close the stream and report the close.
    Drain(LinkId),
}

/// Receives the events of the streams' tasks.
pub(crate) trait Listener: Clone + 'static {
    fn stream_opened(&self, link: LinkId);
    fn stream_ended(&self, link: LinkId, reason: &str);
}

pub(crate) struct Streams {
    all: BTreeMap<LinkId, Rc<Stream>>,
    commit: Arc<GroupCommit>,
    input_handler: Option<InputHandler>,
    /// Whether a reader may have input for which it will not wake the bus core.
    has_input: bool,
}

#[derive(Default)]
struct Stream {
    /// Used only to cancel the stream's task. No data is ever queued in it.
    signal: SendQueue,
    handles: OnceCell<Handles>,
    pauses: Arc<Mutex<Pauses>>,
    /// Whether bytes were queued since the last flush.
    is_dirty: Cell<bool>,
}

/// The reasons for a stream to deliver no input. They change only while the bus core's state is locked.
#[derive(Default)]
struct Pauses {
    paused: bool,
    /// Set by [`StreamCommand::HoldAll`].
    held: bool,
}

impl Pauses {
    fn is_readable(&self) -> bool {
        !self.paused && !self.held
    }
}

/// Handles a stream's next input on its reader thread, or wakes the bus core.
pub(crate) type InputHandler = Arc<dyn Fn(&ReadStream) + Send + Sync>;

/// A stream, as its reader thread sees it. Use it only while the bus core's state is locked.
pub(crate) struct ReadStream<'a> {
    link: LinkId,
    reader: &'a Reader,
    writer: &'a Writer,
    pauses: &'a Mutex<Pauses>,
}

impl ReadStream<'_> {
    pub fn link(&self) -> LinkId {
        self.link
    }

    /// Returns the next input, and whether more is queued, unless the stream is paused, has ended or is closed.
    pub fn take_input(&self) -> Option<(Input, bool)> {
        let is_readable = lock(self.pauses).is_readable();
        is_readable.then(|| self.reader.take_data())?
    }

    /// Executes this stream's `Send` commands. Returns the number of bytes sent.
    pub fn send(&self, commands: impl Iterator<Item = StreamCommand>) -> usize {
        for command in commands {
            let StreamCommand::Send(_, bytes) = command else { unreachable!("only the bus core executes {command:?}") };
            self.writer.queue(bytes);
        }
        self.writer.flush();
        self.writer.take_sent()
    }
}

/// What the threads of a stream share with the bus core.
struct Context {
    link: LinkId,
    commit: Arc<GroupCommit>,
    input_handler: Option<InputHandler>,
    pauses: Arc<Mutex<Pauses>>,
}

/// The transport, writer and reader of an open connection.
struct Handles {
    transport: Arc<Transport>,
    writer: Arc<Writer>,
    reader: Arc<Reader>,
}

impl Handles {
    fn close(&self) {
        self.reader.close();
        self.writer.close();
    }

    /// Starts the threads of a connection. `first` is the input already received.
    fn start(context: Context, transport: Transport, first: Vec<u8>, shortcut: Shortcut) -> io::Result<Handles> {
        let Context { link, commit, input_handler, pauses } = context;
        let transport = Arc::new(transport);
        let writer = Writer::start(link, transport.clone(), commit.clone())?;
        let (own_writer, own_commit) = (writer.clone(), commit.clone());
        let deliver = move |reader: &Reader| match &input_handler {
            Some(handle) => handle(&ReadStream { link, reader, writer: &own_writer, pauses: &pauses }),
            None => own_commit.wake_bus(),
        };
        let reader = Reader::start_with(transport.clone(), first, commit, shortcut, deliver);
        let reader = reader.inspect_err(|_| writer.close())?;
        Ok(Handles { transport, writer, reader })
    }
}

impl Stream {
    fn is_readable(&self) -> bool {
        lock(&self.pauses).is_readable()
    }

    fn reader(&self) -> Option<&Reader> {
        Some(&self.handles.get()?.reader)
    }

    fn flush(&self) -> Option<usize> {
        let writer = &self.handles.get().filter(|_| self.is_dirty.take())?.writer;
        writer.flush();
        Some(writer.take_sent())
    }

    fn close(&self) {
        self.flush();
        self.signal.close();
        self.handles.get().into_iter().for_each(Handles::close);
    }
}

impl Streams {
    pub fn new(commit: Arc<GroupCommit>, input_handler: Option<InputHandler>) -> Streams {
        Streams { all: BTreeMap::new(), commit, input_handler, has_input: false }
    }

    pub fn is_open(&self, link: LinkId) -> bool {
        self.all.contains_key(&link)
    }

    /// Executes a command. Output is sent by [`flush`](Self::flush).
    pub fn execute(&mut self, command: StreamCommand, listener: &impl Listener) -> Option<()> {
        match command {
            StreamCommand::Connect(link, _, host, port, source, tls) => {
                self.connect(link, dial(host, port, source), tls, listener)
            }
            StreamCommand::Adopt(link, direction, fd, nodelay, session) => {
                let socket = Socket::from(fd);
                let _ = socket.set_tcp_nodelay(nodelay);
                self.adopt(link, direction, Transport::new(socket, session.map(|session| *session)), listener);
            }
            StreamCommand::Send(link, bytes) => {
                let stream = self.all.get(&link)?;
                stream.handles.get()?.writer.queue(bytes);
                stream.is_dirty.set(true);
            }
            StreamCommand::Spool(link, options) => {
                self.all.get(&link)?.handles.get()?.writer.clone().start_spool(options)
            }
            StreamCommand::SpoolSnapshot(link, options) => {
                self.all.get(&link)?.handles.get()?.writer.clone().start_overflow(options)
            }
            StreamCommand::Follow(link) => {
                let stream = self.all.get(&link)?;
                let writer = stream.handles.get()?.writer.clone();
                // Flush first: once the writer's queue is empty, the replication stream can be sent without waking the writer
                // thread.
                writer.flush();
                self.commit.commit(Effort::Send, |log| log.attach(link, writer));
            }
            StreamCommand::StartFraming(link, framing, db, initial_input) => {
                self.all.get(&link)?.reader()?.start_framing(framing, db, initial_input)
            }
            StreamCommand::Reframe(link, framing) => self.all.get(&link)?.reader()?.reframe(framing),
            StreamCommand::Pause(link, paused) => {
                lock(&self.all.get(&link)?.pauses).paused = paused;
                self.has_input |= !paused;
            }
            StreamCommand::SetStallTimeout(link, ms) => {
                let socket = self.all.get(&link)?.handles.get()?.transport.socket();
                if let Err(error) = socket.set_tcp_user_timeout(ms.map(Duration::from_millis)) {
                    log::debug!("Setting TCP_USER_TIMEOUT failed: {error}");
                }
            }
            StreamCommand::HoldAll(held) => {
                for stream in self.all.values() {
                    lock(&stream.pauses).held = held;
                }
                self.has_input |= !held;
            }
            StreamCommand::Close(link) => _ = self.close(link),
            StreamCommand::Drain(link) => self.all.get(&link)?.reader()?.drain(),
        }
        Some(())
    }

    /// Starts sending the queued output. Returns the number of bytes sent on each stream.
    pub fn flush(&self) -> Vec<(LinkId, usize)> {
        let sent = self.all.iter().filter_map(|(link, stream)| Some((*link, stream.flush()?)));
        sent.filter(|(_, count)| *count > 0).collect()
    }

    /// Returns the number of queued bytes that each writer thread has sent since the last call.
    pub fn take_sent(&self) -> Vec<(LinkId, usize)> {
        let sent = self.all.iter().filter_map(|(link, stream)| Some((*link, stream.handles.get()?.writer.take_sent())));
        sent.filter(|(_, count)| *count > 0).collect()
    }

    /// Returns the number of queued bytes that are on disk, for each stream where that has changed.
    pub fn take_spooled(&self) -> Vec<(LinkId, u64)> {
        self.all
            .iter()
            .filter_map(|(link, stream)| Some((*link, stream.handles.get()?.writer.take_spooled()?)))
            .collect()
    }

    /// Returns at most one input per stream. Any stream commands that the controller issues in response must be
    /// executed before the next call.
    pub fn take_input(&mut self) -> Vec<(LinkId, Input)> {
        self.has_input = false;
        let readable = self.all.iter().filter(|(_, stream)| stream.is_readable());
        let inputs = readable.filter_map(|(link, stream)| {
            let (input, has_more) = stream.reader()?.take()?;
            self.has_input |= has_more;
            Some((*link, input))
        });
        inputs.collect()
    }

    /// Returns whether input may be pending for which no wakeup will arrive. If so, call [`take_input`](Self::take_input)
    /// before parking.
    pub fn has_input(&self) -> bool {
        self.has_input
    }

    /// Returns whether a reader thread is pausing briefly between reads. It wakes the bus core after the pause, even if no
    /// input has arrived.
    pub fn is_delaying(&self) -> bool {
        self.all.values().filter_map(|stream| stream.reader()).any(Reader::is_delaying)
    }

    /// Closes a stream. Returns whether it was still registered.
    pub fn close(&mut self, link: LinkId) -> bool {
        self.all.remove(&link).inspect(|stream| stream.close()).is_some()
    }

    pub fn close_all(&mut self) {
        std::mem::take(&mut self.all).values().for_each(|stream| stream.close());
    }

    fn context(&self, link: LinkId, stream: &Stream) -> Context {
        let input_handler = self.input_handler.clone();
        Context { link, commit: self.commit.clone(), input_handler, pauses: stream.pauses.clone() }
    }

    fn connect(
        &mut self,
        link: LinkId,
        dial: impl Future<Output = io::Result<Connection>> + 'static,
        identity: Option<Identity>,
        listener: &impl Listener,
    ) {
        let (commit, events) = (self.commit.clone(), listener.clone());
        let stream = Stream::default();
        let context = self.context(link, &stream);
        self.spawn(link, stream, listener, async move |stream| {
            let (mut connection, tls) = (dial.await?, Tls::new(identity.map(|identity| identity.connect())));
            let initial_input = tls.handshake(&mut connection).await?;
            let transport = Transport::new(connection.as_fd().try_clone_to_owned()?.into(), tls.into_session());
            let handles = Handles::start(context, transport, initial_input, Shortcut::Frames)?;
            stream.handles.get_or_init(|| handles);
            events.stream_opened(link);
            connection.deregister();
            commit.wake_bus();
            Ok(())
        });
    }

    fn adopt(&mut self, link: LinkId, direction: Direction, transport: Transport, listener: &impl Listener) {
        let stream = Stream::default();
        let shortcut = if direction == Direction::Out { Shortcut::Replies } else { Shortcut::Frames };
        let started = Handles::start(self.context(link, &stream), transport, Vec::new(), shortcut)
            .map(|handles| _ = stream.handles.set(handles));
        self.spawn(link, stream, listener, async move |_| started);
    }

    /// Registers a stream, and runs its task until the stream is closed. An error ends the stream.
    fn spawn(
        &mut self,
        link: LinkId,
        stream: Stream,
        listener: &impl Listener,
        task: impl AsyncFnOnce(&Stream) -> io::Result<()> + 'static,
    ) {
        let (stream, listener) = (Rc::new(stream), listener.clone());
        self.all.insert(link, stream.clone());
        runtime::spawn(async move {
            if let Some(Err(error)) = stream.signal.unless_closed(task(&stream)).await {
                listener.stream_ended(link, &error.to_string());
            }
        });
    }
}

#[cfg(test)]
mod tests;
