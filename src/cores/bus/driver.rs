//! The event loop of the bus core.
//!
//! It receives mesh messages, owns the cluster bus connections (*links*) and replication connections (*streams*), runs timers
//! and handles signals. It passes each event to the *controller*, which implements [`ControlPlane`], and sends the resulting
//! [`Outgoing`]. Client load cannot starve the loop: it has its own thread and, if there are enough CPUs, its own CPU.
//! It does wait while a stream's reader passes small input to the controller (`state.rs`).

use crate::bus::links::{self, LinkSettings, Links};
use crate::bus::replica_links::{InputHandler, Streams};
use crate::bus::runtime::{self, Connection, ListenSocket, Runtime, sleep};
use crate::bus::state::{BusState, SharedState, handle_input};
use crate::bus::{replica_links, short_wait};
use crate::clock;
use crate::commit::GroupCommit;
use crate::stream::reader::Input;
use crate::wake::{WakeSocket, Waker};
use coreslot_base::limits;
use coreslot_base::lock::lock;
use coreslot_base::simulation::Threshold;
use coreslot_cluster::wire::codec;
use coreslot_cluster::{LinkEnd, LinkId};
use coreslot_mesh::Endpoint;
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
    state: SharedState,
    /// Wakes `serve_mesh`, which runs on this thread.
    own_waker: Waker,
    links: Links,
    streams: Streams,
    me: Handle,
}

/// What the event loop does after a turn.
#[derive(PartialEq, Eq)]
enum Next {
    Work,
    Park,
    Exit,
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
        let (state, commit) = (SharedState::default(), resources.group_commit.clone());
        let input_handler = resources.controller.is_portable().then(|| -> InputHandler {
            let (state, commit) = (state.clone(), commit.clone());
            Arc::new(move |stream| handle_input(&state, &commit, stream))
        });
        let mut links = Links::new(resources.links);
        links.set_secret(resources.controller.bus_secret());
        *lock(&state) = Some(BusState {
            controller: resources.controller,
            group_commit: resources.group_commit,
            port: resources.port,
            wakers: resources.wakers,
            outgoing: Outgoing::default(),
            backlog: VecDeque::new(),
            alarm: None,
        });
        let bus = Rc::new_cyclic(|me| {
            RefCell::new(Bus {
                state,
                own_waker: resources.waker,
                links,
                streams: Streams::new(commit, input_handler),
                me: Handle(me.clone()),
            })
        });
        for socket in resources.listeners {
            let listener = bus.borrow().me.clone();
            runtime::spawn(links::accept(ListenSocket::new(socket)?, listener));
        }
        bus.borrow_mut().enter(Bus::tick);
        let ticking = bus.clone();
        runtime::spawn(async move {
            loop {
                sleep(Duration::from_millis(100)).await;
                ticking.borrow_mut().enter(Bus::tick);
            }
        });
        for (signal, stream) in resources.signals {
            let (mut stream, handle) = (Connection::new(stream)?, bus.borrow().me.clone());
            runtime::spawn(async move {
                let mut byte = [0; 1];
                while stream.read_exact(&mut byte).await.is_ok() {
                    handle.dispatch(|_, state| state.controller.signalled(signal, &mut state.outgoing));
                    handle.0.upgrade().inspect(|bus| bus.borrow().own_waker.ring());
                }
            });
        }
        serve_mesh(&bus, &resources.wake_socket, Connection::new(resources.wake_socket.to_stream()?)?).await;
        bus.borrow_mut().enter(Bus::stop_all);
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
    loop {
        let next = bus.borrow_mut().enter(Bus::work);
        if next == Next::Exit {
            return;
        }
        if next == Next::Work {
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
    }
}

impl Handle {
    /// Runs an event handler and sends its output.
    fn dispatch(&self, work: impl FnOnce(&mut Bus, &mut BusState)) {
        if let Some(bus) = self.0.upgrade() {
            bus.borrow_mut().enter(|bus, state| {
                work(bus, state);
                bus.send(state);
                bus.poll_streams_soon();
            });
        }
    }

    /// Dispatches an event of a link, unless a reader's output has just closed it.
    fn dispatch_for_link(&self, link: LinkId, work: impl FnOnce(&mut dyn ControlPlane, &mut Outgoing)) {
        self.dispatch(|bus, state| {
            if bus.links.is_open(link) {
                work(&mut *state.controller, &mut state.outgoing);
            }
        });
    }
}

impl replica_links::Listener for Handle {
    fn stream_opened(&self, link: replication::LinkId) {
        self.dispatch(|bus, state| {
            if bus.streams.is_open(link) {
                state.controller.stream_opened(link, &mut state.outgoing);
            }
        });
    }

    fn stream_ended(&self, link: replication::LinkId, reason: &str) {
        self.dispatch(|bus, state| bus.end_stream(state, link, reason));
    }
}

impl links::Listener for Handle {
    fn opened(&self, link: LinkId, ip: &str, local: &str) {
        self.dispatch_for_link(link, |controller, outgoing| controller.opened(link, ip, local, outgoing));
    }

    fn ended(&self, link: LinkId, end: LinkEnd) {
        self.dispatch(|bus, state| {
            if bus.links.close(link) {
                state.controller.closed(link, end, &mut state.outgoing);
            }
        });
    }

    fn received(&self, link: LinkId, ip: &str, frame: &[u8]) {
        self.dispatch_for_link(link, |controller, outgoing| match codec::decode(frame) {
            Ok(packet) => controller.received(link, packet, ip, outgoing),
            Err(error) => controller.malformed(codec::kind(frame), ip, error),
        });
    }

    fn accepted(&self) -> Option<links::Accepted> {
        self.0.upgrade()?.borrow_mut().links.accept()
    }
}

impl Drop for Bus {
    /// Drops the controller on this thread, although readers may outlive it.
    fn drop(&mut self) {
        let state = lock(&self.state).take();
        drop(state);
    }
}

impl Bus {
    /// Locks the state for an event. Output that a reader has left is sent first.
    fn enter<T>(&mut self, event: impl FnOnce(&mut Bus, &mut BusState) -> T) -> T {
        let shared = self.state.clone();
        let mut state = lock(&shared);
        let state = state.as_mut().expect("the state lives as long as the event loop");
        if state.has_output() {
            self.send(state);
        }
        event(self, state)
    }

    /// Processes the streams' input and a batch of messages.
    fn work(&mut self, state: &mut BusState) -> Next {
        if state.controller.is_over() {
            return Next::Exit;
        }
        state.port.end_park();
        self.poll_streams(state);
        state.port.look();
        if state.group_commit.submitter().has_pending() {
            // A core's writes must reach the log before its messages are handled.
            state.group_commit.update(|_| ());
        }
        for _ in 0..Threshold::MessagesPerTurn.get() * state.port.nodes() {
            let Some((peer, message)) = state.port.take() else { break };
            state.controller.message(ThreadId::at(peer), message, &mut state.outgoing);
        }
        state.controller.woken(&mut state.outgoing);
        self.send(state);
        if state.controller.is_over() {
            return Next::Exit;
        }
        // A stream reader that is delaying its next read will wake this thread when the delay expires. Until then, the data
        // cores need not wake this thread to report the batches that they have applied.
        state.port.set_polling(self.streams.is_delaying() && !state.controller.awaits_applies());
        let may_park = state.backlog.is_empty() && !self.streams.has_input() && state.port.prepare_park();
        if may_park { Next::Park } else { Next::Work }
    }

    /// Passes the stream threads' input and write progress to the controller. Call only at the start of an event, when no stream
    /// command is pending.
    fn poll_streams(&mut self, state: &mut BusState) {
        debug_assert!(state.outgoing.streams.is_empty());
        for (link, input) in self.streams.take_input() {
            match input {
                Input::Bytes(bytes) => state.controller.stream_received(link, bytes, &mut state.outgoing),
                Input::Frame(frame) => state.controller.stream_frame(link, frame, &mut state.outgoing),
                Input::End(reason) => self.end_stream(state, link, &reason),
            }
        }
        // Sent bytes are counted first and reported last, so that none count as both sent and spooled.
        let sent = self.streams.take_sent();
        for (link, bytes) in self.streams.take_spooled() {
            state.controller.stream_spooled(link, bytes as usize, &mut state.outgoing);
        }
        for (link, count) in sent {
            state.controller.stream_sent(link, count, &mut state.outgoing);
        }
    }

    fn poll_streams_soon(&self) {
        if self.streams.has_input() {
            self.own_waker.ring();
        }
    }

    fn end_stream(&mut self, state: &mut BusState, link: replication::LinkId, reason: &str) {
        if self.streams.close(link) {
            state.controller.stream_ended(link, reason, &mut state.outgoing);
        }
    }

    fn tick(&mut self, state: &mut BusState) {
        // Process pending stream input first, so that a peer whose data has already arrived does not time out.
        self.poll_streams(state);
        for link in self.links.close_overfull() {
            state.controller.overfull(link, &mut state.outgoing);
        }
        let loads: Vec<(LinkId, usize)> = self.links.loads().collect();
        state.controller.links_share(self.links.shared_bytes());
        state.controller.tick(&loads, &mut state.outgoing);
        self.send(state);
        self.poll_streams_soon();
    }

    fn send(&mut self, state: &mut BusState) {
        state.controller.before_sending(&mut state.outgoing);
        for (link, waker) in state.outgoing.new_cores.drain(..) {
            state.port.attach(link);
            state.wakers.push(waker);
        }
        self.send_streams(state);
        let has_miss = state.group_commit.commit(Effort::Send, |log| log.has_unreported_miss());
        state.controller.streams_flushed(&mut state.outgoing);
        self.send_streams(state);
        self.send_in_order(state);
        if has_miss {
            state.group_commit.update(|log| log.mark_reported());
        }
        if !state.backlog.is_empty() {
            // Wake `serve_mesh` to retry the unsent messages, because nothing signals when a full queue has room again.
            self.own_waker.ring();
            std::thread::yield_now();
        }
        self.set_alarm(state);
        // Cores may have found the log locked by the controller.
        state.group_commit.try_commit(Effort::Send);
        if let Some(time) = state.outgoing.sleep.take() {
            std::thread::sleep(time);
        }
    }

    /// Sends mesh messages and cluster bus packets in the order in which they were produced. A change is therefore sent to the
    /// data cores before it is sent to other nodes. Likewise, a command's packets are sent before its reply, so a crash cannot
    /// lose them after the client has received the reply.
    ///
    /// This never blocks: output for a full socket or mesh queue is sent later. Pub/sub packets are also deferred.
    fn send_in_order(&mut self, state: &mut BusState) {
        let mut messages = std::mem::take(&mut state.outgoing.messages);
        let (mut rest, mut sent) = (messages.drain(..), 0);
        for (before, command) in std::mem::take(&mut state.outgoing.links) {
            if before > sent {
                state.send_messages(rest.by_ref().take(before - sent));
                sent = before;
            }
            if matches!(command, links::LinkCommand::Configure(_)) {
                self.links.set_secret(state.controller.bus_secret());
            }
            self.links.execute(command, &self.me);
        }
        self.links.clear_cache();
        state.send_messages(rest);
        state.outgoing.messages = messages; // Reuse the allocation.
    }

    /// Executes the stream commands, including any that the controller issues when a write completes immediately.
    fn send_streams(&mut self, state: &mut BusState) {
        while !state.outgoing.streams.is_empty() {
            for command in std::mem::take(&mut state.outgoing.streams) {
                self.streams.execute(command, &self.me);
            }
            for (link, sent) in self.streams.flush() {
                state.controller.stream_sent(link, sent, &mut state.outgoing);
            }
        }
    }

    /// Arms a timer for the controller's deadline. Timers for previous deadlines are not cancelled, because an extra call to
    /// `alarm` is harmless.
    fn set_alarm(&mut self, state: &mut BusState) {
        let wanted = state.controller.alarm_at();
        if std::mem::replace(&mut state.alarm, wanted) == wanted {
            return;
        }
        if let Some(at) = wanted {
            let (me, now) = (self.me.clone(), clock::monotonic_ns() / 1_000_000);
            runtime::spawn(async move {
                sleep(Duration::from_millis(at.saturating_sub(now))).await;
                me.dispatch(|_, state| state.controller.alarm(&mut state.outgoing));
            });
        }
    }

    fn stop_all(&mut self, state: &mut BusState) {
        self.links.close_all();
        self.streams.close_all();
        for core in 0..state.wakers.len() as u16 {
            state.outgoing.push((ThreadId(core), Message::Notice(Notice::Stop)));
        }
        self.send(state);
        let deadline = Instant::now() + limits::STOP_DELIVERY;
        while !state.backlog.is_empty() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
            state.send_messages(std::iter::empty());
        }
    }
}
