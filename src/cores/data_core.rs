//! The event loop of a data core.
//!
//! Each iteration, or *turn*, handles mesh messages and then client input ([`mesh`](coreslot_mesh) explains this order), runs
//! background work, and flushes outgoing messages. At most one `io_uring_enter` then sends all replies and waits for events.
//! The thread sleeps only when idle, and first marks itself parked in the mesh so that senders wake it.

use super::clock;
use super::sockets::{Sockets, client_of, socket_of};
use super::wake::{WakeSocket, Waker};
use crate::acceptor::Acceptor;
use crate::commit::GroupCommit;
use bumpalo::Bump;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_mesh::Endpoint;
use coreslot_mesh::loan::Loan;
use coreslot_plane::Plane;
use coreslot_plane::message::{Message, Notice, ThreadId};
use coreslot_plane::output::Action;
use coreslot_ring::{Completion, Ring, SendBuffer, Socket, Wait};
use coreslot_tls::Identity;
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

/// Poll token of the wake socket.
const WAKE_TOKEN: u16 = 0;

/// Poll token of the acceptor.
const ACCEPT_TOKEN: u16 = 1;

/// The I/O driver of one `Plane`. It must be created on the thread that runs it, because its *ring* (the interface to io_uring
/// or epoll) cannot move between threads.
pub struct DataCore {
    state: Box<CoreState>,
    /// Where `state` is while it is lent.
    loan: Loan,
    hosting: Hosting,
    meter: Meter,
    packer: Packer,
    ring: Ring,
    sockets: Sockets,
    acceptor: Acceptor,
    /// Whether accepting is suspended until loading finishes or turns out to be slow.
    accept_paused: bool,
    /// Whether accepting failed and must be tried again.
    accept_failed: bool,
    /// The monotonic time (ns) until which this core leaves the shared ports to core 0, or `u64::MAX`.
    standby_until: u64,
    /// The descriptors of all data cores' rings, used to wake those cores.
    rings: Vec<RawFd>,
    bus_waker: Waker,
    wake_socket: WakeSocket,
    send_buffer: SendBuffer,
    completions: VecDeque<Completion>,
    reaped: Vec<Completion>,
    input_budget: input_budget::InputBudget,
    next_tick_ns: u64,
    /// A monotonic time (ns) by which all writes acknowledged in this turn had been logged. It is `u64::MAX` until the turn has
    /// submitted its last log batch.
    logged_by: u64,
    stopping: bool,
    /// The number of clients that this core has added to the node-wide client count.
    clients_counted: usize,
    /// Sockets to close once this turn's replies are sent.
    to_close: Vec<Socket>,
    handoffs: ReplicaHandoffs,
    secure: TlsSessions,
    links: links::LinkSockets,
}

/// The resources that a data core is built from.
pub struct Parts {
    /// The plane, with its store.
    pub plane: Plane,
    /// This thread's ring.
    pub ring: Ring,
    /// The commit log, shared with the other cores.
    pub group_commit: Arc<GroupCommit>,
    /// This core's mesh endpoint.
    pub port: Endpoint<Message>,
    /// This core's listeners.
    pub acceptor: Acceptor,
    /// The descriptors of all data cores' rings.
    pub rings: Vec<RawFd>,
    /// Wakes the bus core.
    pub bus_waker: Waker,
    /// Wakes this core.
    pub waker: Waker,
    /// Receives wakeups from threads other than data cores.
    pub wake_socket: WakeSocket,
    /// The maximum number of sockets.
    pub sockets: u32,
    /// The node's TLS identity.
    pub identity: Identity,
    /// Whether outgoing connections get tiny socket buffers (`debug-tiny-io`).
    pub tiny_io: bool,
}

impl DataCore {
    /// Creates a data core.
    pub fn new(mut parts: Parts) -> DataCore {
        let log = parts.group_commit.clone();
        parts.plane.discovery.watch_log(move || Some(log.submitter().position()).filter(|end| *end <= log.committed()));
        parts.group_commit.add_core(parts.plane.core(), parts.waker);
        DataCore {
            loan: parts.port.own_loan().clone(),
            hosting: Hosting::default(),
            meter: Meter::default(),
            packer: Packer::default(),
            state: Box::new(CoreState::new(parts.plane, parts.port, parts.group_commit, parts.sockets)),
            ring: parts.ring,
            sockets: Sockets::new(parts.sockets),
            acceptor: parts.acceptor,
            accept_paused: true,
            accept_failed: false,
            standby_until: u64::MAX,
            rings: parts.rings,
            bus_waker: parts.bus_waker,
            wake_socket: parts.wake_socket,
            send_buffer: SendBuffer::default(),
            completions: VecDeque::new(),
            reaped: Vec::new(),
            input_budget: input_budget::InputBudget::default(),
            next_tick_ns: 0,
            logged_by: u64::MAX,
            stopping: false,
            clients_counted: 0,
            to_close: Vec::new(),
            handoffs: ReplicaHandoffs::default(),
            links: links::LinkSockets::new(parts.tiny_io),
            secure: TlsSessions::new(parts.identity),
        }
    }

    /// Runs until the node stops.
    ///
    /// # Errors
    /// When the ring becomes unusable.
    pub fn run(self) -> io::Result<()> {
        let mut core = Box::new(self);
        core.ring.watch(core.wake_socket.raw_fd(), WAKE_TOKEN);
        while !core.stopping {
            if let Some(time) = core.turn()? {
                core = core.sleep_as_lender(time)?;
            }
        }
        Ok(())
    }

    /// Runs a turn. Returns a time if the caller has to do the turn's sleep, and lend the state.
    fn turn(&mut self) -> io::Result<Option<Duration>> {
        let started = clock::monotonic_ns();
        // This system call costs about 0.5 µs, so make it only for the latency monitor.
        let cpu = (self.state.plane.settings.latency_monitor_threshold > 0).then(clock::thread_cpu_ns);
        if self.state.plane.settings.batch_wait_us > 0 {
            self.state.policy.activity.advance_to(started, clock::thread_cpu_ns);
        }
        self.logged_by = u64::MAX;
        if !self.hosting.is_continued() {
            self.state.inputs = 0;
        }
        self.state.plane.stats.probe.begin_turn(started, self.next_tick_ns);
        self.measure_load();
        self.state.set_clocks(started);
        if !self.completions.is_empty() {
            self.state.policy.record_event(started);
        }
        self.state.plane.measure_changed_clients();
        self.take_events(started)?;
        if self.state.plane.relocations.has_leaving() {
            self.begin_relocations();
        }
        self.start_accepting();
        self.state.plane.expire_blocked();
        self.state.plane.expire_migrations(&self.state.bump);
        let mut more = self.state.plane.has_end_of_turn_work();
        if more {
            self.state.plane.run_end_of_turn_work(&self.state.bump);
        }
        self.state.plane.measure_changed_clients();
        if self.state.plane.has_long_work() && !self.state.plane.output.replies.segments.is_empty() {
            // Send the replies before the next long step of background work, because the previous step has already delayed
            // these clients.
            self.send_in_mid_turn()?;
            self.state.plane.continue_turn(started);
        }
        more |= self.cron(started);
        self.serve_links();
        self.state.plane.publish_usage();
        self.execute_actions();
        self.postpone_confirmations();
        if self.state.is_packed() || self.hosting.is_continued() || self.state.port.has_duties() {
            self.flush_as_host(started)?;
        } else {
            self.commit_and_flush_messages();
        }
        let elapsed = self.state.stop_clocks(started, cpu);
        self.logged_by = self.state.idle_since;
        self.state.plane.stats.probe.end_turn(self.state.idle_since, elapsed);
        if elapsed > load::long_turn_ns() {
            self.check_long_turn();
        }
        self.state.reset_arena();
        if self.hosting.is_continued() {
            return Ok(None);
        }
        // Clients that were unblocked late in this turn still need to run, and no event will wake the core for them.
        self.send_and_wait(more || self.state.plane.has_end_of_turn_work())
    }

    /// Handles the messages and the I/O completions of a turn that has `started`.
    #[inline(always)]
    fn take_events(&mut self, started: u64) -> io::Result<()> {
        // Handle mesh messages before client input, so that a command sees every change that its client observed before sending
        // it. Input received during a mid-turn flush may depend on newer messages, so it waits for the next turn.
        let completed = self.completions.len();
        if self.take_messages()? {
            if self.state.plane.replication.confirmations.has_confirmed() && completed > 1 {
                // Send the replies whose `ack-policy` is now met. Otherwise they would also wait for this turn's writes.
                self.state.plane.replication.confirmations.postpone();
                self.send_in_mid_turn()?;
            }
            self.state.plane.set_stamp(self.state.port.stamp_at(started));
            if completed > 1 {
                self.prefetch_inputs();
            }
            for left in (1..=completed).rev() {
                let Some(completion) = self.next_completion(left) else { break };
                let Some(completion) = self.input_budget.admit(completion, self.ring.buffer_size()) else { continue };
                match self.links.link_of(&completion) {
                    Some(link) => self.complete_for_link(link, completion)?,
                    None => self.complete(completion)?,
                }
            }
            self.input_budget.end_turn(&mut self.completions);
            if !self.secure.handshakes.is_empty() && self.takes_input() {
                self.run_handshakes();
            }
        }
        Ok(())
    }

    /// Takes one of the first `count` completions. While too many replies are withheld, only links are served: those replies may
    /// wait for a round that needs the shard which a MIGRATE holds until its target answers.
    #[inline]
    fn next_completion(&mut self, count: usize) -> Option<Completion> {
        if self.takes_input() {
            return self.completions.pop_front();
        }
        let index = self.completions.iter().take(count).position(|it| self.links.link_of(it).is_some())?;
        self.completions.remove(index)
    }

    #[inline]
    fn takes_input(&self) -> bool {
        !self.state.reply_gate.is_full() || self.state.plane.has_busy_script()
    }

    /// Prefetches the keys that the received commands will access into the CPU cache.
    fn prefetch_inputs(&self) {
        let inputs = self.completions.iter().take(limits::INPUTS_AHEAD).filter_map(|completion| match completion {
            Completion::Received(socket, buffer, length) if !self.secure.has(*socket) => {
                Some((client_of(*socket), self.ring.buffer(buffer, *length)))
            }
            _ => None,
        });
        self.state.plane.prefetch_inputs(inputs, &self.state.bump);
    }

    fn complete(&mut self, completion: Completion) -> io::Result<()> {
        match completion {
            Completion::Received(socket, buffer, length) => {
                self.state.policy.activity.record_input(socket.slot);
                self.state.inputs += 1;
                if self.secure.has(socket) {
                    self.received_secure(socket, &buffer, length);
                } else {
                    let bytes = self.ring.buffer(&buffer, length);
                    feed_input(&mut self.state.plane, &mut self.handoffs, &self.state.bump, socket, bytes);
                }
                self.ring.release(buffer);
                if length == self.ring.buffer_size() {
                    self.look_for_long_argument(socket);
                }
                self.flush_large_output()?;
            }
            Completion::Landed(socket, landing) => {
                self.landed(socket, landing);
                self.flush_large_output()?;
            }
            Completion::ReceiveEnded(socket, result) => {
                self.sockets.receive_ended(&mut self.ring, socket);
                match result {
                    _ if self.handoffs.has(socket) || self.state.plane.is_relocating(client_of(socket)) => {
                        self.ring.install(socket)
                    }
                    // The receive ran out of buffers or was cancelled. Rearm it, unless the socket is paused or closing.
                    Err(error) if matches!(error.raw_os_error(), Some(libc::ENOBUFS | libc::ECANCELED)) => {
                        self.receive_more(socket);
                    }
                    Ok(_) => {
                        self.end_handshake(socket);
                        let client = client_of(socket);
                        if self.state.plane.clients.get(client).is_some() {
                            self.state.plane.input_ended(client.index);
                        }
                    }
                    Err(_) => {
                        self.end_handshake(socket);
                        self.connection_lost(socket);
                    }
                }
            }
            Completion::Sent(socket, bytes, result) => {
                self.sockets.sent(&mut self.ring, socket);
                let client = client_of(socket);
                if let Some(client) = self.state.plane.clients.get_mut(client) {
                    client.backlog.in_flight = client.backlog.in_flight.saturating_sub(bytes.len());
                    if result.is_err() {
                        // Discard the client's output, but still read its remaining input.
                        client.silence();
                    } else {
                        self.send_rest(socket);
                    }
                    self.state.plane.output_sent(client_of(socket), &self.state.bump);
                }
            }
            Completion::Installed(socket, fd) if self.handoffs.has(socket) => self.finish_handoff(socket, fd),
            Completion::Installed(socket, fd) => self.send_connection(socket, fd),
            Completion::Readable(ACCEPT_TOKEN) => self.accept_pending(),
            Completion::Readable(_) => {
                self.wake_socket.drain();
                self.ring.watch(self.wake_socket.raw_fd(), WAKE_TOKEN);
            }
            Completion::Woken | Completion::SendShort(..) => {}
        }
        Ok(())
    }

    /// Handles a connection that is broken in both directions.
    fn connection_lost(&mut self, socket: Socket) {
        let client = client_of(socket);
        if self.state.plane.clients.get(client).is_some() {
            self.state.plane.clients[client.index].silence();
            self.state.plane.input_ended(client.index);
        }
    }

    /// Handles a bounded number of messages. Returns whether this turn may go on to client input, which must wait while older
    /// messages remain.
    #[inline(never)]
    fn take_messages(&mut self) -> io::Result<bool> {
        self.state.port.look();
        let mut cut = None;
        for _ in 0..Threshold::MessagesPerTurn.get() * self.state.port.nodes() {
            let Some(from) = self.state.port.advance().map(ThreadId::at) else {
                self.state.plane.stats.count_deferred(&mut self.state.plane.now);
                if self.state.plane.grant_when_drained(&mut self.state.port, &mut cut, &self.state.bump) {
                    continue;
                }
                return Ok(true);
            };
            if let Some(message) = self.state.take_message(from)
                && !self.take_other(from, message)?
            {
                return Ok(false);
            }
            self.flush_large_output()?;
        }
        self.state.plane.stats.count_deferred(&mut self.state.plane.now);
        Ok(false)
    }

    /// Handles a message that is not a hop. Returns false if it must be the last of this turn.
    #[inline(never)]
    fn take_other(&mut self, from: ThreadId, message: Message) -> io::Result<bool> {
        match message {
            Message::Accept(listener, kind) => self.help_accept(&listener, kind),
            Message::Adopt(new) => self.adopt(*new),
            Message::Admitted(new) => self.adopt_admitted(*new),
            Message::Relocate(connection) => self.take_connection(from, *connection),
            Message::Attach(link, ring) => {
                self.state.port.attach(*link);
                self.rings.push(ring);
                return Ok(false);
            }
            Message::Listen(share) => self.acceptor.replace(share),
            Message::Notice(Notice::Stop) => self.stopping = true,
            Message::Notice(Notice::Written(number)) => self.state.reply_gate.written(number),
            Message::Notice(Notice::HoldWrites(full)) => self.state.plane.set_aof_backpressure(full),
            Message::Notice(batch @ (Notice::Publish(_) | Notice::Published(_))) => {
                // Many subscribers multiply the batch's size.
                let mut messages = batch.messages(self.state.plane.core());
                while self.state.plane.receive_run(&mut messages) {
                    self.flush_large_output()?;
                }
            }
            message => self.state.plane.message(from, message, &self.state.bump),
        }
        Ok(true)
    }

    /// Flushes mid-turn if the output exceeds its limit.
    #[inline(always)]
    fn flush_large_output(&mut self) -> io::Result<()> {
        if self.state.plane.output.replies.size() <= Threshold::FlushOutput.get() {
            return Ok(());
        }
        self.send_in_mid_turn()
    }

    #[cold]
    fn send_in_mid_turn(&mut self) -> io::Result<()> {
        self.state.plane.stats.count_deferred(&mut self.state.plane.now);
        self.commit_and_flush_messages();
        self.flush(Wait::Poll)?;
        self.state.plane.read_clocks();
        Ok(())
    }

    /// Runs due background work. Returns whether more is pending.
    fn cron(&mut self, now: u64) -> bool {
        self.report_client_count();
        if now < self.next_tick_ns {
            return self.state.plane.idle_work();
        }
        self.next_tick_ns = now + 1_000_000_000 / u64::from(self.state.plane.settings.hz.max(1));
        if std::mem::take(&mut self.accept_failed) {
            self.ring.watch(self.acceptor.raw_fd(), ACCEPT_TOKEN);
        }
        if self.state.plane.has_busy_script() {
            self.state.pass_busy_script();
        }
        if now / 1_000_000_000 != self.next_tick_ns / 1_000_000_000 {
            self.trim_buffers();
        }
        self.state.plane.publish_waits(self.state.reply_gate.oldest_ns(), self.next_tick_ns);
        self.pack_cores(now);
        self.state.plane.stats.counters.mesh_bytes = self.state.port.memory() as u64;
        self.state.plane.tick(&self.state.bump)
    }

    /// Executes the plane's pending actions.
    #[inline]
    fn execute_actions(&mut self) {
        if self.state.plane.output.actions.is_empty() {
            return;
        }
        for action in std::mem::take(&mut self.state.plane.output.actions) {
            match action {
                Action::Close(client) => self.to_close.push(socket_of(client)),
                Action::SetReadPaused(client, pause) => self.sockets.pause(&mut self.ring, socket_of(client), pause),
            }
        }
    }

    /// Submits the pending log batches, flushes messages to the mesh, and wakes parked receivers.
    fn commit_and_flush_messages(&mut self) {
        self.state.end_turn();
        self.state.submit();
        self.state.commit(self.completions.is_empty());
        self.state.flush_messages(|peer| wake(peer, &mut self.ring, &self.rings, &self.bus_waker));
    }
}

/// Wakes a thread: the bus core at once, and a data core with the next submission of `ring`.
#[inline]
fn wake(peer: ThreadId, ring: &mut Ring, rings: &[RawFd], bus: &Waker) {
    match rings.get(usize::from(peer.0)) {
        Some(target) => ring.wake(*target),
        None => bus.ring(),
    }
}

mod activity;
mod admission;
mod commit;
mod handshakes;
mod hosting;
mod input_budget;
mod landing;
mod links;
mod load;
mod output;
mod relocation;
mod replica_handoff;
mod reply_gate;
mod secure;
mod state;
mod wait_policy;
mod waiting;

use crate::data_core::replica_handoff::ReplicaHandoffs;
use crate::data_core::state::CoreState;
use hosting::Hosting;
use load::{Meter, Packer};
use secure::TlsSessions;

/// Passes received bytes to the plane or to a pending replica handoff.
fn feed_input(plane: &mut Plane, handoffs: &mut ReplicaHandoffs, bump: &Bump, socket: Socket, bytes: &[u8]) {
    handoffs.feed_input(socket, bytes);
    if plane.clients.get(client_of(socket)).is_some_and(|client| !client.session.closing) {
        plane.received(client_of(socket).index, bytes, bump);
    }
}
