//! The bus core: the thread that does everything that is not a client's command.
//!
//! It runs on an async runtime, whose timers and tasks keep control-plane code short. This file is its frame: it
//! takes messages from the mesh, owns the links of the cluster bus (`bus_links`), keeps time and
//! hears signals; what they mean is for its [`ControlPlane`] to say.
//! Client load can't starve it: it has its own thread and, where there are enough, its own CPU.

use crate::base::limits;
use crate::cluster::stats::MessageKind;
use crate::cluster::wire::{Packet, codec};
use crate::cluster::{LinkEnd, LinkId};
use crate::cores::bus::links::{self, Link, LinkCommand, LinkSettings, Links};
use crate::cores::bus::replica_links::{StreamCommand, Streams};
use crate::cores::bus::runtime::{self, Connection, ListenSocket, Runtime, sleep};
use crate::cores::bus::{nap, replica_links};
use crate::cores::clock;
use crate::cores::commit::{GroupCommit, WritePath};
use crate::cores::wake::{WakeSocket, Waker};
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::mesh::{self, Endpoint};
use crate::{replication, ring};
use futures_lite::AsyncReadExt;
use futures_lite::future::yield_now;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// What the controller wants done, in order.
#[derive(Default)]
pub struct Outgoing {
    /// Messages to other threads.
    pub messages: Vec<(ThreadId, Message)>,
    /// What is to be done with links of the cluster bus, each with the number of messages that come before it.
    links: Vec<(usize, LinkCommand)>,
    /// What is to be done with connections of replication.
    pub streams: Vec<StreamCommand>,
    /// The links to data cores that are new, and what wakes them.
    pub new_cores: Vec<(mesh::Link<Message>, Waker)>,
    /// Sleep so long when all that is done: DEBUG SLEEP.
    pub sleep: Option<Duration>,
}

impl Outgoing {
    /// Adds a message to another thread.
    pub fn push(&mut self, message: (ThreadId, Message)) {
        self.messages.push(message);
    }

    /// Adds something to do with a link, behind the messages so far.
    pub fn push_link(&mut self, command: LinkCommand) {
        self.links.push((self.messages.len(), command));
    }

    /// Adds bytes for a connection of replication. A few leave by the same system call as those before them.
    pub fn send_stream(&mut self, link: replication::LinkId, bytes: Vec<u8>) {
        const FEW: usize = 4096;
        let mut sends = self.streams.iter_mut().rev().map_while(|command| match command {
            StreamCommand::Send(to, earlier) if bytes.len() <= FEW => Some((*to, earlier)),
            _ => None,
        });
        match sends.find(|(to, _)| *to == link) {
            Some((_, earlier)) => earlier.extend(bytes),
            None => self.streams.push(StreamCommand::Send(link, bytes)),
        }
    }
}

/// A signal that has a meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// SIGTERM.
    Terminate,
    /// SIGINT.
    Interrupt,
    /// SIGUSR1: certificates and users are to be read again.
    Reload,
}

/// Returns the socket of a replica, if a data core may send on it.
pub type SocketOf<'a> = &'a dyn Fn(replication::LinkId) -> Option<Arc<socket2::Socket>>;

/// What the bus core works for.
pub trait ControlPlane {
    /// A message from a data core.
    fn message(&mut self, from: ThreadId, message: Message, outgoing: &mut Outgoing);
    /// The regular work, ten times a second. `loads`: bytes that wait to be sent over each link.
    fn tick(&mut self, loads: &[(LinkId, usize)], outgoing: &mut Outgoing);
    /// When, by the monotonic clock in ms, there is something to do that should not wait for the next regular work.
    fn alarm_at(&self) -> Option<u64>;
    /// That time has come, or is past.
    fn alarm(&mut self, outgoing: &mut Outgoing);
    /// The thread was woken: perhaps by one of the controller's own helpers.
    fn woken(&mut self, outgoing: &mut Outgoing);
    /// Does what follows from any event. Writes the log before anything leaves: whoever sees that may look there for the reason.
    fn before_sending(&mut self, outgoing: &mut Outgoing);
    /// After an event: gives up the write path, if the data cores may run it.
    fn delegate(&mut self, socket_of: SocketOf<'_>) -> Option<WritePath>;
    /// Before the next event: takes it back.
    fn reclaimed(&mut self, path: WritePath, outgoing: &mut Outgoing);
    /// A link of the bus is open between the node at `ip` and our address `local`.
    fn opened(&mut self, link: LinkId, ip: &str, local: &str, outgoing: &mut Outgoing);
    /// A link has ended, or could not be made.
    fn closed(&mut self, link: LinkId, end: LinkEnd, outgoing: &mut Outgoing);
    /// A link was closed because it had too much to send.
    fn overfull(&mut self, link: LinkId, outgoing: &mut Outgoing);
    /// A packet came from the node at `ip`.
    fn received(&mut self, link: LinkId, packet: Packet, ip: &str, outgoing: &mut Outgoing);
    /// A packet came from the node at `ip` that makes no sense.
    fn malformed(&mut self, kind: Option<MessageKind>, ip: &str, error: codec::Malformed);
    /// A connection of replication that was asked for is there.
    fn stream_opened(&mut self, link: replication::LinkId, outgoing: &mut Outgoing);
    /// Bytes came over a connection of replication.
    fn stream_received(&mut self, link: replication::LinkId, bytes: &[u8], outgoing: &mut Outgoing);
    /// So many bytes have left over a connection of replication.
    fn stream_sent(&mut self, link: replication::LinkId, count: usize, outgoing: &mut Outgoing);
    /// A connection of replication has ended.
    fn stream_ended(&mut self, link: replication::LinkId, reason: &str, outgoing: &mut Outgoing);
    /// A signal came.
    fn signalled(&mut self, signal: Signal, outgoing: &mut Outgoing);
    /// Returns whether the node is to end now.
    fn is_over(&self) -> bool;
}

/// The parts the start of the node provides.
pub struct Parts {
    /// What to work for.
    pub controller: Box<dyn ControlPlane>,
    /// Shared with the data cores.
    pub group_commit: Arc<GroupCommit>,
    /// This thread's ends of the mesh.
    pub port: Endpoint<Message>,
    /// Wakes the data cores, in their order.
    pub wakers: Vec<Waker>,
    /// Wakes this thread.
    pub waker: Waker,
    /// Hears the data cores.
    pub wake_socket: WakeSocket,
    /// Where other nodes connect to the cluster bus.
    pub doors: Vec<std::net::TcpListener>,
    /// What links go by from the start.
    pub links: LinkSettings,
    /// Each gets a byte for every signal of its kind.
    pub signals: Vec<(Signal, std::os::unix::net::UnixStream)>,
    /// The backend of the data cores.
    pub backend: ring::Backend,
    /// Whether to use epoll if this thread cannot set up io_uring.
    pub may_fall_back: bool,
}

struct Bus {
    controller: Box<dyn ControlPlane>,
    group_commit: Arc<GroupCommit>,
    port: Endpoint<Message>,
    wakers: Vec<Waker>,
    /// Wakes this thread's own mesh task.
    own_waker: Rc<Waker>,
    outgoing: Outgoing,
    backlog: VecDeque<(ThreadId, Message)>,
    links: Links,
    streams: Streams,
    /// The alarm that is set.
    alarm: Option<u64>,
    /// Itself, for the tasks of links to come.
    me: Handle,
}

/// What the tasks have of the bus.
#[derive(Clone)]
struct Handle(Weak<RefCell<Bus>>);

/// Runs the bus core on this thread until the node is over.
///
/// # Errors
/// When the runtime cannot be set up.
pub fn run(parts: Parts, started: impl FnOnce()) -> io::Result<()> {
    let runtime = create_runtime(&parts)?;
    started();
    runtime.run(async move {
        let waker = Rc::new(parts.waker);
        let bus = Rc::new_cyclic(|me| {
            RefCell::new(Bus {
                controller: parts.controller,
                group_commit: parts.group_commit,
                port: parts.port,
                wakers: parts.wakers,
                own_waker: waker.clone(),
                outgoing: Outgoing::default(),
                backlog: VecDeque::new(),
                links: Links::new(parts.links),
                streams: Streams::default(),
                alarm: None,
                me: Handle(me.clone()),
            })
        });
        for door in parts.doors {
            let listener = bus.borrow().me.clone();
            runtime::spawn(links::accept(ListenSocket::new(door)?, listener));
        }
        bus.borrow_mut().tick();
        let (ticking, heard) = (bus.clone(), bus.clone());
        runtime::spawn(async move {
            loop {
                sleep(Duration::from_millis(100)).await;
                ticking.borrow_mut().tick();
            }
        });
        for (signal, stream) in parts.signals {
            let (mut stream, heard, waker) = (Connection::new(stream)?, Rc::clone(&heard), Rc::clone(&waker));
            runtime::spawn(async move {
                let mut byte = [0; 1];
                while stream.read_exact(&mut byte).await.is_ok() {
                    heard.borrow_mut().signalled(signal);
                    waker.ring();
                }
            });
        }
        serve_mesh(&bus, &parts.wake_socket, Connection::new(parts.wake_socket.to_stream()?)?).await;
        bus.borrow_mut().stop_everybody();
        Ok(())
    })
}

fn create_runtime(parts: &Parts) -> io::Result<Runtime> {
    if parts.backend == ring::Backend::Epoll {
        return Runtime::on_epoll();
    }
    Runtime::on_uring().or_else(|error| {
        let cause = ring::Unavailable::LockedMemory { error, kib: ring::locked_kib(parts.wakers.len()) };
        if !parts.may_fall_back {
            return Err(io::Error::other(cause));
        }
        log::warn!("Using epoll for the bus core: {cause}.");
        Runtime::on_epoll()
    })
}

/// Takes messages of the other threads until the node is over. `stream` is the `wake_socket` registered with the runtime.
async fn serve_mesh(bus: &RefCell<Bus>, wake_socket: &WakeSocket, mut stream: Connection) {
    let descriptor = stream.as_fd().as_raw_fd();
    let (mut rings, mut polled) = ([0; 64], Instant::now());
    while !bus.borrow().controller.is_over() {
        let sleeps = bus.borrow_mut().work();
        if bus.borrow().controller.is_over() {
            return;
        }
        if !sleeps {
            runtime::yield_if_needed().await;
            continue;
        }
        if runtime::prefers_naps() {
            // Tasks that were given something to send do not wait for a nap.
            yield_now().await;
        }
        if runtime::prefers_naps() && nap::wait_for(descriptor, polled) {
            wake_socket.hush();
        } else if stream.read(&mut rings).await.is_ok() {
            polled = Instant::now();
        } else {
            return;
        }
        bus.borrow_mut().port.end_park();
    }
}

impl Handle {
    /// Has `work` done, and sends what follows from it.
    fn tell(&self, work: impl FnOnce(&mut Bus)) {
        if let Some(bus) = self.0.upgrade() {
            let mut bus = bus.borrow_mut();
            bus.reclaim();
            work(&mut bus);
            bus.send();
        }
    }
}

impl replica_links::Listener for Handle {
    fn stream_opened(&self, link: replication::LinkId) {
        self.tell(|bus| bus.controller.stream_opened(link, &mut bus.outgoing));
    }

    fn stream_received(&self, link: replication::LinkId, bytes: &[u8]) {
        self.tell(|bus| bus.controller.stream_received(link, bytes, &mut bus.outgoing));
    }

    fn stream_sent(&self, link: replication::LinkId, count: usize) {
        self.tell(|bus| bus.controller.stream_sent(link, count, &mut bus.outgoing));
    }

    fn stream_ended(&self, link: replication::LinkId, reason: &str) {
        self.tell(|bus| {
            if bus.streams.ended(link) {
                bus.controller.stream_ended(link, reason, &mut bus.outgoing);
            }
        });
    }
}

impl links::Listener for Handle {
    fn opened(&self, link: LinkId, ip: &str, local: &str) {
        self.tell(|bus| bus.controller.opened(link, ip, local, &mut bus.outgoing));
    }

    fn ended(&self, link: LinkId, end: LinkEnd) {
        self.tell(|bus| {
            if bus.links.ended(link) {
                bus.controller.closed(link, end, &mut bus.outgoing);
            }
        });
    }

    fn received(&self, link: LinkId, ip: &str, frame: &[u8]) {
        self.tell(|bus| match codec::decode(frame) {
            Ok(packet) => bus.controller.received(link, packet, ip, &mut bus.outgoing),
            Err(error) => bus.controller.malformed(codec::kind(frame), ip, error),
        });
    }

    fn accepted(&self) -> Option<(LinkId, Rc<Link>)> {
        self.0.upgrade()?.borrow_mut().links.accept()
    }
}

impl Bus {
    /// Takes messages and sends what follows; whether the thread may sleep now.
    fn work(&mut self) -> bool {
        self.port.look();
        self.reclaim();
        for _ in 0..limits::MESSAGES_PER_TURN * self.port.nodes() {
            let Some((peer, message)) = self.port.take() else { break };
            if matches!(message, Message::Log(_)) {
                self.group_commit.received();
            }
            self.controller.message(ThreadId::at(peer), message, &mut self.outgoing);
        }
        self.controller.woken(&mut self.outgoing);
        self.send();
        self.backlog.is_empty() && self.port.prepare_park()
    }

    /// Starts an event: catches up with the writes so far.
    fn reclaim(&mut self) {
        let (path, batches) = self.group_commit.reclaim();
        if let Some(path) = path {
            self.controller.reclaimed(path, &mut self.outgoing);
        }
        if !batches.is_empty() {
            for batch in batches {
                self.controller.message(batch.core.into(), Message::Log(batch), &mut self.outgoing);
            }
            self.controller.woken(&mut self.outgoing);
        }
    }

    /// Ends an event: lets the data cores commit their writes, or has them sent here.
    fn delegate(&mut self) {
        match self.controller.delegate(&|link| self.streams.idle_socket(link)) {
            Some(path) => {
                if let Some(core) = self.group_commit.delegate(path) {
                    self.send_messages([(core.into(), Message::Tell(Notice::LeadCommit))].into_iter());
                }
            }
            None if self.group_commit.close() => self.own_waker.ring(),
            None => {}
        }
    }

    fn tick(&mut self) {
        self.reclaim();
        for link in self.links.close_overfull() {
            self.controller.overfull(link, &mut self.outgoing);
        }
        let loads: Vec<(LinkId, usize)> = self.links.loads().collect();
        self.controller.tick(&loads, &mut self.outgoing);
        self.send();
    }

    fn signalled(&mut self, signal: Signal) {
        self.reclaim();
        self.controller.signalled(signal, &mut self.outgoing);
        self.send();
    }

    fn send(&mut self) {
        self.controller.before_sending(&mut self.outgoing);
        for (link, waker) in self.outgoing.new_cores.drain(..) {
            self.port.attach(link);
            self.wakers.push(waker);
        }
        self.send_streams();
        self.send_in_order();
        self.delegate();
        if !self.backlog.is_empty() {
            // Nobody signals that a queue has room again, so the mesh task must poll.
            self.own_waker.ring();
            std::thread::yield_now();
        }
        self.set_alarm();
        if let Some(time) = self.outgoing.sleep.take() {
            std::thread::sleep(time);
        }
    }

    /// Sends messages and packets in the order in which they were decided: no node hears of a change before the data cores
    /// are told, and no reply overtakes the packets of its command, which a crash would then take with it.
    ///
    /// Nothing waits for room, though: what meets a full socket or mesh queue leaves later, as do published messages.
    fn send_in_order(&mut self) {
        let (me, mut messages) = (self.me.clone(), std::mem::take(&mut self.outgoing.messages));
        let (mut rest, mut sent) = (messages.drain(..), 0);
        for (before, command) in std::mem::take(&mut self.outgoing.links) {
            if before > sent {
                self.send_messages(rest.by_ref().take(before - sent));
                sent = before;
            }
            self.links.carry_out(command, &me);
        }
        self.links.rest();
        self.send_messages(rest);
        self.outgoing.messages = messages; // Empty, but its room serves again.
    }

    fn send_messages(&mut self, messages: impl Iterator<Item = (ThreadId, Message)>) {
        self.backlog.extend(messages);
        self.port.push_all(&mut self.backlog);
        let wakers = &self.wakers;
        self.port.flush(|peer| {
            if let Some(waker) = wakers.get(usize::from(ThreadId::at(peer).0)) {
                waker.ring();
            }
        });
    }

    /// Does what is to be done with connections of replication, also what follows from what leaves at once.
    fn send_streams(&mut self) {
        let me = self.me.clone();
        while !self.outgoing.streams.is_empty() {
            for command in std::mem::take(&mut self.outgoing.streams) {
                if let Some((link, sent)) = self.streams.carry_out(command, &me) {
                    self.controller.stream_sent(link, sent, &mut self.outgoing);
                }
            }
        }
    }

    /// Sees to it that the controller is called when it wants to be. An alarm that is not wanted any more does no harm.
    fn set_alarm(&mut self) {
        let wanted = self.controller.alarm_at();
        if std::mem::replace(&mut self.alarm, wanted) == wanted {
            return;
        }
        if let Some(at) = wanted {
            let (me, now) = (self.me.clone(), clock::monotonic_ns() / 1_000_000);
            runtime::spawn(async move {
                sleep(Duration::from_millis(at.saturating_sub(now))).await;
                me.tell(|bus| bus.controller.alarm(&mut bus.outgoing));
            });
        }
    }

    fn stop_everybody(&mut self) {
        self.reclaim();
        self.links.close_all();
        self.streams.close_all();
        for core in 0..self.wakers.len() as u16 {
            self.outgoing.push((ThreadId(core), Message::Tell(Notice::Stop)));
        }
        self.send();
        let deadline = Instant::now() + limits::STOP_DELIVERY;
        while !self.backlog.is_empty() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
            self.send_messages(std::iter::empty());
        }
    }
}
