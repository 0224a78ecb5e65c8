//! The event loop of the bus core.
//!
//! It receives mesh messages, owns the cluster bus connections (*links*) and replication connections (*streams*), runs timers
//! and handles signals. It passes each event to the *controller*, which implements [`ControlPlane`], and sends the resulting
//! [`Outgoing`]. Client load cannot starve the loop: it has its own thread and, if there are enough CPUs, its own CPU.

use crate::bus::links::{self, Link, LinkSettings, Links};
use crate::bus::replica_links::Streams;
use crate::bus::runtime::{self, Connection, ListenSocket, Runtime, sleep};
use crate::bus::{replica_links, short_wait};
use crate::clock;
use crate::commit::GroupCommit;
use crate::stream::reader::Input;
use crate::wake::{WakeSocket, Waker};
use bytes::Bytes;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::wire::codec;
use coreslot_cluster::{LinkEnd, LinkId};
use coreslot_mesh::Endpoint;
use coreslot_plane::message::query::Query;
use coreslot_plane::message::{Message, Notice, ThreadId};
use coreslot_replication as replication;
use coreslot_replication::commit::Effort;
use coreslot_ring as ring;
use futures_lite::AsyncReadExt;
use futures_lite::future::yield_now;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use super::control_plane::{ControlPlane, Outgoing, Signal};

/// The resources of the bus core, acquired at startup.
pub struct BusResources {
    /// The event handler.
    pub controller: Box<dyn ControlPlane>,
    /// The commit log, shared with the data cores.
    pub group_commit: Arc<GroupCommit>,
    /// This thread's endpoint of the mesh.
    pub port: Endpoint<Message>,
    /// The wakers of the data cores, indexed by core number.
    pub wakers: Vec<Waker>,
    /// Wakes this thread.
    pub waker: Waker,
    /// Receives wakeups.
    pub wake_socket: WakeSocket,
    /// The listening sockets of the cluster bus.
    pub listeners: Vec<std::net::TcpListener>,
    /// The initial link settings.
    pub links: LinkSettings,
    /// One socket per handled signal. It receives a byte each time the signal is delivered.
    pub signals: Vec<(Signal, std::os::unix::net::UnixStream)>,
    /// The I/O backend of the data cores.
    pub backend: ring::Backend,
    /// Whether to use epoll if this thread cannot set up io_uring.
    pub may_fall_back: bool,
}

struct Bus {
    controller: Box<dyn ControlPlane>,
    group_commit: Arc<GroupCommit>,
    port: Endpoint<Message>,
    wakers: Vec<Waker>,
    /// Wakes `serve_mesh`, which runs on this thread.
    own_waker: Waker,
    outgoing: Outgoing,
    /// Messages that are waiting for room in a mesh queue.
    backlog: VecDeque<(ThreadId, Message)>,
    links: Links,
    streams: Streams,
    alarm: Option<u64>,
    me: Handle,
}

/// A task's reference to the event loop.
#[derive(Clone)]
struct Handle(Weak<RefCell<Bus>>);

/// Runs the bus core on this thread until shutdown.
///
/// # Errors
/// Fails if the runtime cannot be set up.
pub fn run(resources: BusResources, started: impl FnOnce()) -> io::Result<()> {
    let runtime = create_runtime(&resources)?;
    started();
    runtime.run(async move {
        let bus = Rc::new_cyclic(|me| {
            RefCell::new(Bus {
                controller: resources.controller,
                streams: Streams::new(resources.group_commit.clone()),
                group_commit: resources.group_commit,
                port: resources.port,
                wakers: resources.wakers,
                own_waker: resources.waker,
                outgoing: Outgoing::default(),
                backlog: VecDeque::new(),
                links: Links::new(resources.links),
                alarm: None,
                me: Handle(me.clone()),
            })
        });
        for socket in resources.listeners {
            let listener = bus.borrow().me.clone();
            runtime::spawn(links::accept(ListenSocket::new(socket)?, listener));
        }
        bus.borrow_mut().tick();
        let ticking = bus.clone();
        runtime::spawn(async move {
            loop {
                sleep(Duration::from_millis(100)).await;
                ticking.borrow_mut().tick();
            }
        });
        for (signal, stream) in resources.signals {
            let (mut stream, handle) = (Connection::new(stream)?, bus.borrow().me.clone());
            runtime::spawn(async move {
                let mut byte = [0; 1];
                while stream.read_exact(&mut byte).await.is_ok() {
                    handle.dispatch(|bus| bus.controller.signalled(signal, &mut bus.outgoing));
                    handle.0.upgrade().inspect(|bus| bus.borrow().own_waker.ring());
                }
            });
        }
        serve_mesh(&bus, &resources.wake_socket, Connection::new(resources.wake_socket.to_stream()?)?).await;
        bus.borrow_mut().stop_all();
        Ok(())
    })
}

fn create_runtime(resources: &BusResources) -> io::Result<Runtime> {
    if resources.backend == ring::Backend::Epoll {
        return Runtime::on_epoll();
    }
    Runtime::on_uring().or_else(|error| {
        let cause = ring::Unavailable::LockedMemory { error, kib: ring::locked_kib(resources.wakers.len()) };
        if !resources.may_fall_back {
            return Err(io::Error::other(cause));
        }
        log::warn!("Using epoll for the bus core: {cause}.");
        Runtime::on_epoll()
    })
}

/// Processes mesh messages until shutdown. `stream` is the `wake_socket` registered with the runtime.
async fn serve_mesh(bus: &RefCell<Bus>, wake_socket: &WakeSocket, mut stream: Connection) {
    let descriptor = stream.as_fd().as_raw_fd();
    let (mut wake_bytes, mut polled_at, mut is_busy) = ([0; 64], Instant::now(), false);
    while !bus.borrow().controller.is_over() {
        let may_park = bus.borrow_mut().work();
        if bus.borrow().controller.is_over() {
            return;
        }
        if !may_park {
            runtime::yield_if_needed().await;
            continue;
        }
        // Parking in glommio is costly, so first wait briefly in epoll. Do so only while wakeups are frequent, because
        // otherwise that wait would just time out.
        let (waits_briefly, idle_since) = (runtime::prefers_short_waits() && is_busy, Instant::now());
        if waits_briefly {
            // Let tasks with pending output run before blocking.
            yield_now().await;
        }
        if waits_briefly && short_wait::wait_for(descriptor, polled_at) {
            wake_socket.drain();
        } else if stream.read(&mut wake_bytes).await.is_ok() {
            polled_at = Instant::now();
            is_busy = polled_at - idle_since < short_wait::MAX_WAIT;
        } else {
            return;
        }
        bus.borrow_mut().port.end_park();
    }
}

impl Handle {
    /// Runs an event handler and sends its output.
    fn dispatch(&self, work: impl FnOnce(&mut Bus)) {
        if let Some(bus) = self.0.upgrade() {
            let mut bus = bus.borrow_mut();
            work(&mut bus);
            bus.send();
            bus.poll_streams_soon();
        }
    }
}

impl replica_links::Listener for Handle {
    fn stream_opened(&self, link: replication::LinkId) {
        self.dispatch(|bus| bus.controller.stream_opened(link, &mut bus.outgoing));
    }

    fn stream_received(&self, link: replication::LinkId, bytes: Bytes) {
        self.dispatch(|bus| bus.controller.stream_received(link, bytes, &mut bus.outgoing));
    }

    fn stream_ended(&self, link: replication::LinkId, reason: &str) {
        self.dispatch(|bus| bus.end_stream(link, reason));
    }
}

impl links::Listener for Handle {
    fn opened(&self, link: LinkId, ip: &str, local: &str) {
        self.dispatch(|bus| bus.controller.opened(link, ip, local, &mut bus.outgoing));
    }

    fn ended(&self, link: LinkId, end: LinkEnd) {
        self.dispatch(|bus| {
            if bus.links.close(link) {
                bus.controller.closed(link, end, &mut bus.outgoing);
            }
        });
    }

    fn received(&self, link: LinkId, ip: &str, frame: &[u8]) {
        self.dispatch(|bus| match codec::decode(frame) {
            Ok(packet) => bus.controller.received(link, packet, ip, &mut bus.outgoing),
            Err(error) => bus.controller.malformed(codec::kind(frame), ip, error),
        });
    }

    fn accepted(&self) -> Option<(LinkId, Rc<Link>)> {
        self.0.upgrade()?.borrow_mut().links.accept()
    }
}

impl Bus {
    /// Processes the streams' input and a batch of messages. Returns whether the thread may park.
    fn work(&mut self) -> bool {
        self.poll_streams();
        self.port.look();
        if self.group_commit.submitter().has_pending() {
            // A core's writes must reach the log before its messages are handled.
            self.group_commit.update(|_| ());
        }
        for _ in 0..Threshold::MessagesPerTurn.get() * self.port.nodes() {
            let Some((peer, message)) = self.port.take() else { break };
            self.controller.message(ThreadId::at(peer), message, &mut self.outgoing);
        }
        self.controller.woken(&mut self.outgoing);
        self.send();
        // A stream reader that is delaying its next read will wake this thread when the delay expires. Until then, the data
        // cores need not wake this thread to report the batches that they have applied.
        self.port.set_polling(self.streams.is_delaying() && !self.controller.awaits_applies());
        self.backlog.is_empty() && !self.streams.has_input() && self.port.prepare_park()
    }

    /// Passes the stream threads' input and write progress to the controller. Call only at the start of an event, when no stream
    /// command is pending.
    fn poll_streams(&mut self) {
        debug_assert!(self.outgoing.streams.is_empty());
        for (link, input) in self.streams.take_input() {
            match input {
                Input::Bytes(bytes) => self.controller.stream_received(link, bytes, &mut self.outgoing),
                Input::Frame(frame) => self.controller.stream_frame(link, frame, &mut self.outgoing),
                Input::End(reason) => self.end_stream(link, &reason),
            }
        }
        // Sent bytes are counted first and reported last, so that none count as both sent and spooled.
        let sent = self.streams.take_sent();
        for (link, bytes) in self.streams.take_spooled() {
            self.controller.stream_spooled(link, bytes as usize, &mut self.outgoing);
        }
        for (link, count) in sent {
            self.controller.stream_sent(link, count, &mut self.outgoing);
        }
    }

    fn poll_streams_soon(&self) {
        if self.streams.has_input() {
            self.own_waker.ring();
        }
    }

    fn end_stream(&mut self, link: replication::LinkId, reason: &str) {
        if self.streams.close(link) {
            self.controller.stream_ended(link, reason, &mut self.outgoing);
        }
    }

    fn tick(&mut self) {
        // Process pending stream input first, so that a peer whose data has already arrived does not time out.
        self.poll_streams();
        for link in self.links.close_overfull() {
            self.controller.overfull(link, &mut self.outgoing);
        }
        let loads: Vec<(LinkId, usize)> = self.links.loads().collect();
        self.controller.links_share(self.links.shared_bytes());
        self.controller.tick(&loads, &mut self.outgoing);
        self.send();
        self.poll_streams_soon();
    }

    fn send(&mut self) {
        self.controller.before_sending(&mut self.outgoing);
        for (link, waker) in self.outgoing.new_cores.drain(..) {
            self.port.attach(link);
            self.wakers.push(waker);
        }
        self.send_streams();
        let has_miss = self.group_commit.commit(Effort::Send, |log| log.has_unreported_miss());
        self.controller.streams_flushed(&mut self.outgoing);
        self.send_streams();
        self.send_in_order();
        if has_miss {
            self.group_commit.update(|log| log.mark_reported());
        }
        if !self.backlog.is_empty() {
            // Wake `serve_mesh` to retry the unsent messages, because nothing signals when a full queue has room again.
            self.own_waker.ring();
            std::thread::yield_now();
        }
        self.set_alarm();
        // Cores may have found the log locked by the controller.
        self.group_commit.try_commit(Effort::Send);
        if let Some(time) = self.outgoing.sleep.take() {
            std::thread::sleep(time);
        }
    }

    /// Sends mesh messages and cluster bus packets in the order in which they were produced. A change is therefore sent to the
    /// data cores before it is sent to other nodes. Likewise, a command's packets are sent before its reply, so a crash cannot
    /// lose them after the client has received the reply.
    ///
    /// This never blocks: output for a full socket or mesh queue is sent later. Pub/sub packets are also deferred.
    fn send_in_order(&mut self) {
        let mut messages = std::mem::take(&mut self.outgoing.messages);
        let (mut rest, mut sent) = (messages.drain(..), 0);
        for (before, command) in std::mem::take(&mut self.outgoing.links) {
            if before > sent {
                self.send_messages(rest.by_ref().take(before - sent));
                sent = before;
            }
            self.links.execute(command, &self.me);
        }
        self.links.clear_cache();
        self.send_messages(rest);
        self.outgoing.messages = messages; // Reuse the allocation.
    }

    fn send_messages(&mut self, messages: impl Iterator<Item = (ThreadId, Message)>) {
        self.backlog.extend(messages);
        if self
            .backlog
            .iter()
            .any(|(_, message)| matches!(message, Message::Apply(_) | Message::Ask(_, Query::SetState(_))))
        {
            // All cores receive ordered flushes in the same order. Use one, so that the cores agree on whether replicated
            // writes, or a change of role, come before or after a client's round.
            self.port.order_next_flush();
        }
        let has_windows = self.backlog.iter().any(|(_, message)| matches!(message, Message::Apply(_)));
        self.port.push_all(&mut self.backlog);
        let wake = |peer| {
            if let Some(waker) = self.wakers.get(usize::from(ThreadId::at(peer).0)) {
                waker.ring();
            }
        };
        if has_windows { self.port.flush_to_host(ThreadId(0).into(), wake) } else { self.port.flush(wake) }
    }

    /// Executes the stream commands, including any that the controller issues when a write completes immediately.
    fn send_streams(&mut self) {
        while !self.outgoing.streams.is_empty() {
            for command in std::mem::take(&mut self.outgoing.streams) {
                self.streams.execute(command, &self.me);
            }
            for (link, sent) in self.streams.flush() {
                self.controller.stream_sent(link, sent, &mut self.outgoing);
            }
        }
    }

    /// Arms a timer for the controller's deadline. Timers for previous deadlines are not cancelled, because an extra call to
    /// `alarm` is harmless.
    fn set_alarm(&mut self) {
        let wanted = self.controller.alarm_at();
        if std::mem::replace(&mut self.alarm, wanted) == wanted {
            return;
        }
        if let Some(at) = wanted {
            let (me, now) = (self.me.clone(), clock::monotonic_ns() / 1_000_000);
            runtime::spawn(async move {
                sleep(Duration::from_millis(at.saturating_sub(now))).await;
                me.dispatch(|bus| bus.controller.alarm(&mut bus.outgoing));
            });
        }
    }

    fn stop_all(&mut self) {
        self.links.close_all();
        self.streams.close_all();
        for core in 0..self.wakers.len() as u16 {
            self.outgoing.push((ThreadId(core), Message::Notice(Notice::Stop)));
        }
        self.send();
        let deadline = Instant::now() + limits::STOP_DELIVERY;
        while !self.backlog.is_empty() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
            self.send_messages(std::iter::empty());
        }
    }
}
