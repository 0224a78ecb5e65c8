//! The loop of a data core: at most one `io_uring_enter` ends a turn.
//!
//! A turn: take messages of the other cores; feed received bytes to the plane, which come behind those (why: see
//! [`mesh`](crate::mesh)); run what background work is due; hand over messages; send every client's replies and sleep, in
//! one system call.
//! The thread sleeps only when nothing is left to do, and says so to the mesh before it does, so that
//! whoever has something for it wakes it.

use super::clock;
use super::sockets::{Sockets, client_of, socket_of};
use super::wake::{WakeSocket, Waker};
use crate::base::limits;
use crate::cores::acceptor::Acceptor;
use crate::cores::commit::GroupCommit;
use crate::cores::log_barrier;
use crate::data::plane::Plane;
use crate::data::plane::message::{ClientListener, Message, Notice, ThreadId};
use crate::data::plane::output::Action;
use crate::mesh::Endpoint;
use crate::ring::{Completion, Ring, SendBuffer, Socket, Wait};
use crate::tls::Identity;
use bumpalo::Bump;
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::Arc;

/// The watch number of the bell.
const EAR: u16 = 0;

/// The watch number of the doors.
const DOORS: u16 = 1;

/// What a data core is made of. Made on its own thread, since a ring can't move.
pub struct DataCore {
    plane: Plane,
    ring: Ring,
    port: Endpoint<Message>,
    sockets: Sockets,
    /// The listeners this core accepts on.
    doors: Acceptor,
    /// Whether they are shut until the data is loaded, or is told to take long.
    doors_shut: bool,
    /// Whether accepting failed and must be tried again.
    doors_stuck: bool,
    next_core: u16,
    /// The rings of the data cores, to wake them.
    rings: Vec<RawFd>,
    bus_waker: Waker,
    wake_socket: WakeSocket,
    bump: Bump,
    send_buffer: SendBuffer,
    completions: VecDeque<Completion>,
    fresh: Vec<Completion>,
    intake: intake::Intake,
    /// Messages that found a full queue.
    backlog: VecDeque<(ThreadId, Message)>,
    /// Whether a round is among the messages that have not left: a full queue or the gate can keep it for some turns.
    has_round: bool,
    /// Whether the append-only log is far behind.
    log_full: bool,
    reply_gate: ReplyGate,
    group_commit: Arc<GroupCommit>,
    /// Whether batches may be waiting for this core to commit them.
    may_lead: bool,
    next_tick_ns: u64,
    /// When the last turn's work was done.
    rests_since: u64,
    /// A time by which all is in the core's log that the replies of this turn are about; `u64::MAX`: it is not yet.
    logged_by: u64,
    stopping: bool,
    clients_told: usize,
    connections: Vec<usize>,
    policy: WaitPolicy,
    /// Sockets to close once this turn's replies have left.
    to_close: Vec<Socket>,
    handoffs: ReplicaHandoffs,
    secure: Secure,
    links: links::LinkSockets,
}

/// The parts the start of the node provides.
pub struct Parts {
    /// The plane, with its store.
    pub plane: Plane,
    /// This thread's ring.
    pub ring: Ring,
    /// Shared with the other cores.
    pub group_commit: Arc<GroupCommit>,
    /// Its ends of the mesh.
    pub port: Endpoint<Message>,
    /// The listeners it accepts on.
    pub doors: Acceptor,
    /// The rings of all data cores.
    pub rings: Vec<RawFd>,
    /// Wakes the bus core.
    pub bus_waker: Waker,
    /// Hears the bus core.
    pub wake_socket: WakeSocket,
    /// Sockets it can have.
    pub sockets: u32,
    /// What the node shows to clients with TLS.
    pub identity: Identity,
    /// Whether outgoing connections get tiny socket buffers (`debug-tiny-io`).
    pub tiny_io: bool,
}

impl DataCore {
    /// Puts the parts together.
    pub fn new(parts: Parts) -> DataCore {
        let cores = parts.rings.len();
        DataCore {
            plane: parts.plane,
            ring: parts.ring,
            port: parts.port,
            sockets: Sockets::new(parts.sockets),
            doors: parts.doors,
            doors_shut: true,
            doors_stuck: false,
            next_core: 0,
            rings: parts.rings,
            bus_waker: parts.bus_waker,
            wake_socket: parts.wake_socket,
            bump: Bump::new(),
            send_buffer: SendBuffer::default(),
            completions: VecDeque::new(),
            fresh: Vec::new(),
            intake: intake::Intake::default(),
            backlog: VecDeque::new(),
            has_round: false,
            log_full: false,
            reply_gate: ReplyGate::default(),
            group_commit: parts.group_commit,
            may_lead: false,
            next_tick_ns: 0,
            rests_since: u64::MAX,
            logged_by: u64::MAX,
            stopping: false,
            clients_told: 0,
            connections: vec![0; cores],
            policy: WaitPolicy::default(),
            to_close: Vec::new(),
            handoffs: ReplicaHandoffs::default(),
            links: links::LinkSockets::new(parts.tiny_io),
            secure: Secure::new(parts.identity),
        }
    }

    /// Accepts on these from now on, and on no others.
    fn listen(&mut self, share: Vec<ClientListener>) {
        if let Err(error) = self.doors.replace(share) {
            log::warn!("Accepting client connections: {error}");
        }
    }

    /// Runs until the node stops.
    ///
    /// # Errors
    /// When the ring becomes unusable.
    pub fn run(mut self) -> io::Result<()> {
        self.ring.watch(self.wake_socket.raw_fd(), EAR);
        while !self.stopping {
            self.turn()?;
        }
        Ok(())
    }

    fn turn(&mut self) -> io::Result<()> {
        let started = clock::monotonic_ns();
        // A system call of half a microsecond: for those who look for latency.
        let cpu = (self.plane.settings.latency_monitor_threshold > 0).then(clock::thread_cpu_ns);
        self.policy.activity.at(started, clock::thread_cpu_ns);
        self.logged_by = u64::MAX;
        self.plane.now.mono_ns = started;
        self.plane.now.unix_ms = clock::unix_us() / 1000;
        if started.saturating_sub(self.rests_since) > limits::STOP_NS {
            self.plane.was_stopped();
        }
        if !self.completions.is_empty() {
            self.policy.record_event(started);
        }
        self.plane.weigh_changed();
        // Messages first: whatever a client has seen before it sent this, other cores have told before. That does not hold for
        // what completes while large output leaves in mid-turn, so that is left to the next turn.
        let completed = self.completions.len();
        if self.take_messages(started)? {
            if self.plane.replication.confirmations.has_confirmed() && completed > 1 {
                // Later these replies would wait for the log to have this turn's writes.
                self.plane.replication.confirmations.postpone();
                self.send_in_mid_turn()?;
            }
            self.plane.set_stamp(self.port.stamp_at(started));
            if completed > 1 {
                self.prefetch_inputs();
            }
            for _ in 0..completed {
                let Some(completion) = self.completions.pop_front_if(|_| !self.reply_gate.is_full()) else { break };
                let Some(completion) = self.intake.admit(completion, self.ring.buffer_size()) else { continue };
                match self.links.link_of(&completion) {
                    Some(link) => self.complete_for_link(link, completion)?,
                    None => self.complete(completion)?,
                }
            }
            self.intake.end_turn(&mut self.completions);
        }
        self.unlock_doors();
        self.plane.end_waits();
        self.plane.end_late_migrations(&self.bump);
        let mut more = self.plane.has_leftovers();
        if more {
            self.plane.take_up_leftovers(&self.bump);
        }
        self.plane.weigh_changed();
        if self.plane.has_long_work() && !self.plane.output.replies.bytes.is_empty() {
            // These clients have waited for the last piece of it already.
            self.send_in_mid_turn()?;
        }
        more |= self.cron(started);
        self.serve_links();
        self.plane.show_taken();
        self.act();
        self.postpone_confirmations();
        self.hand_over();
        self.rests_since = clock::monotonic_ns();
        self.logged_by = self.rests_since;
        let took = self.rests_since.saturating_sub(started);
        self.plane.stats.counters.took_turn(took, cpu.map(|cpu| clock::thread_cpu_ns().saturating_sub(cpu)));
        if took > limits::STOP_NS {
            // Stopped in mid-turn: the next one's writes wait.
            self.plane.now.unix_ms = clock::unix_us() / 1000;
            self.plane.was_stopped();
        }
        self.send_and_wait(more)?;
        if self.bump.allocated_bytes() > limits::KEEP_ARENA {
            self.bump = Bump::new();
        } else {
            self.bump.reset();
        }
        Ok(())
    }

    /// Lets the plane look ahead at what has come from clients.
    fn prefetch_inputs(&self) {
        let inputs = self.completions.iter().take(limits::INPUTS_AHEAD).filter_map(|completion| match completion {
            Completion::Received(socket, buffer, length) if !self.secure.has(*socket) => {
                Some((client_of(*socket), self.ring.buffer(buffer, *length)))
            }
            _ => None,
        });
        self.plane.prefetch_inputs(inputs, &self.bump);
    }

    /// Deals with one completion.
    fn complete(&mut self, completion: Completion) -> io::Result<()> {
        match completion {
            Completion::Received(socket, buffer, length) => {
                self.policy.activity.saw(socket.slot);
                if self.secure.has(socket) {
                    self.received_secure(socket, &buffer, length);
                } else {
                    let bytes = self.ring.buffer(&buffer, length);
                    hear(&mut self.plane, &mut self.handoffs, &self.bump, socket, bytes);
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
                    _ if self.handoffs.has(socket) || self.plane.is_relocating(client_of(socket)) => {
                        self.ring.install(socket)
                    }
                    // Buffers ran out, or a pause is over or beginning: the socket decides whether to go on.
                    Err(error) if matches!(error.raw_os_error(), Some(libc::ENOBUFS | libc::ECANCELED)) => {
                        self.receive_more(socket);
                    }
                    Ok(_) => {
                        let client = client_of(socket);
                        if self.plane.clients.get(client).is_some() {
                            self.plane.input_ended(client.index);
                        }
                    }
                    Err(_) => self.peer_is_gone(socket),
                }
            }
            Completion::Sent(socket, bytes, result) => {
                self.sockets.sent(&mut self.ring, socket);
                let client = client_of(socket);
                if let Some(client) = self.plane.clients.get_mut(client) {
                    client.backlog.in_flight = client.backlog.in_flight.saturating_sub(bytes.len());
                    if result.is_err() {
                        // What it has sent is still to be read.
                        self.plane.silence(client_of(socket).index);
                    } else {
                        self.send_rest(socket);
                    }
                }
            }
            Completion::Installed(socket, fd) if self.handoffs.has(socket) => self.departed(socket, fd),
            Completion::Installed(socket, fd) => self.send_connection(socket, fd),
            Completion::Readable(DOORS) => self.open_doors(),
            Completion::Readable(_) => {
                self.wake_socket.hush();
                self.ring.watch(self.wake_socket.raw_fd(), EAR);
            }
            Completion::Woken | Completion::SendShort(..) => {}
        }
        Ok(())
    }

    /// Notes that nothing more comes from a socket, and nobody is there to get anything.
    fn peer_is_gone(&mut self, socket: Socket) {
        let client = client_of(socket);
        if self.plane.clients.get(client).is_some() {
            self.plane.silence(client.index);
            self.plane.input_ended(client.index);
        }
    }

    /// Takes what other threads sent, a bounded number of messages. Returns whether clients' bytes may be read next: not while
    /// there are older messages.
    fn take_messages(&mut self, started: u64) -> io::Result<bool> {
        self.port.look();
        let mut cut = None;
        for _ in 0..limits::MESSAGES_PER_TURN * self.port.nodes() {
            let Some((peer, message)) = self.port.take() else {
                if self.plane.grant_when_drained(&mut self.port, &mut cut, &self.bump) {
                    continue;
                }
                return Ok(true);
            };
            self.plane.set_stamp(self.port.stamp());
            let from = ThreadId::at(peer);
            match &message {
                Message::Hop(batch) | Message::HopDone(batch) if batch.is_short() => {}
                Message::Hop(_) | Message::HopDone(_) => self.policy.activity.had_long_batch(),
                Message::Tell(Notice::Logged(_) | Notice::LeadCommit) => {}
                _ if from != ThreadId::BUS => self.policy.activity.was_asked(),
                _ => {}
            }
            match message {
                Message::Adopt(new) => {
                    self.adopt(*new);
                    // Core 0 has counted it in advance: it must be told, also if it was refused.
                    self.clients_told = usize::MAX;
                }
                Message::Relocate(connection) => self.take_connection(from, *connection),
                Message::Attach(link, ring) => {
                    self.port.attach(*link);
                    self.rings.push(ring);
                    self.connections.push(0);
                    return Ok(false);
                }
                Message::Listen(share) => self.listen(share),
                Message::Tell(Notice::Stop) => self.stopping = true,
                Message::Tell(Notice::Logged(number)) => self.reply_gate.logged(number),
                Message::Tell(Notice::LeadCommit) => self.may_lead = true,
                Message::Tell(Notice::Written(number)) => self.reply_gate.written(number),
                Message::Tell(Notice::HoldWrites(full)) => self.log_full = full,
                Message::Tell(Notice::Clients(count)) => self.connections[usize::from(from.0)] = count,
                Message::Apply(batch) => {
                    self.plane.message(from, Message::Apply(batch), &self.bump);
                    if clock::monotonic_ns().saturating_sub(started) > limits::APPLY_NS {
                        // A replica's clients read what there is of the stream, however much more has come.
                        return Ok(true);
                    }
                }
                message => self.plane.message(from, message, &self.bump),
            }
            self.flush_large_output()?;
        }
        Ok(false)
    }

    /// Sends what there is in the middle of a turn, if that is much.
    fn flush_large_output(&mut self) -> io::Result<()> {
        if self.plane.output.replies.size() <= limits::FLUSH_OUTPUT {
            return Ok(());
        }
        self.send_in_mid_turn()
    }

    fn send_in_mid_turn(&mut self) -> io::Result<()> {
        self.hand_over();
        self.flush(Wait::Poll)
    }

    /// Has what this core has said in the log written before the replies leave that follow from it.
    fn heed_words(&mut self) {
        if log_barrier::take() {
            let number = self.reply_gate.said();
            self.plane.output.messages.push((self.plane.bus(), Message::Tell(Notice::Said(number))));
        }
    }

    /// Background work that is due; whether there is more that should not wait.
    fn cron(&mut self, now: u64) -> bool {
        self.tell_clients();
        if now < self.next_tick_ns {
            return self.plane.idle_work();
        }
        self.next_tick_ns = now + 1_000_000_000 / u64::from(self.plane.settings.hz.max(1));
        if std::mem::take(&mut self.doors_stuck) {
            self.ring.watch(self.doors.raw_fd(), DOORS);
        }
        self.plane.tick(&self.bump)
    }

    /// Tells core 0, which watches over `maxclients`, how many clients are here.
    fn tell_clients(&mut self) {
        let clients = self.plane.clients.len();
        if self.plane.core().0 == 0 {
            self.connections[0] = clients;
        } else if clients != self.clients_told {
            self.clients_told = clients;
            self.plane.output.messages.push((ThreadId(0), Message::Tell(Notice::Clients(clients))));
        }
    }

    /// Does what the plane asks for.
    fn act(&mut self) {
        for action in std::mem::take(&mut self.plane.output.actions) {
            match action {
                Action::Close(client) => self.close_later(socket_of(client)),
                Action::Depart(client, handoff) => self.depart(socket_of(client), handoff),
                Action::PauseReading(client) => self.sockets.pause(&mut self.ring, socket_of(client), true),
                Action::ResumeReading(client) => self.sockets.pause(&mut self.ring, socket_of(client), false),
            }
        }
    }

    /// Messages to others: into the queues, and a wake-up for those who sleep.
    fn hand_over(&mut self) {
        self.heed_words();
        self.has_round |= self.plane.end_turn();
        self.commit();
        if self.reply_gate.must_wait(self.plane.awaited_batch()) {
            self.plane.pass_on_awaited();
        }
        let bus = self.plane.bus();
        self.reply_gate.messages(self.plane.output.messages.drain(..), bus, &mut self.backlog);
        if self.has_round {
            self.port.order_next_flush();
        }
        let fits = self.port.push_all(&mut self.backlog);
        self.plane.stats.counters.mesh_overflows += u64::from(!fits);
        self.has_round &= !self.backlog.is_empty() || self.reply_gate.has_messages();
        let (ring, rings, waker) = (&mut self.ring, &self.rings, &self.bus_waker);
        self.port.flush(|peer| match rings.get(usize::from(ThreadId::at(peer).0)) {
            Some(target) => ring.wake(*target),
            None => waker.ring(),
        });
        self.plane.hold_writes(self.backlog.len() > limits::MAX_UNSENT || self.log_full);
    }
}

mod activity;
mod admission;
mod commit;
mod intake;
mod landing;
mod links;
mod output;
mod relocation;
mod replica_handoff;
mod reply_gate;
mod secure;
mod wait_policy;
mod waiting;

use crate::cores::data_core::replica_handoff::ReplicaHandoffs;
use crate::cores::data_core::reply_gate::ReplyGate;
use crate::cores::data_core::wait_policy::WaitPolicy;
use secure::Secure;

/// Bytes came from a client, or from one that is leaving.
fn hear(plane: &mut Plane, handoffs: &mut ReplicaHandoffs, bump: &Bump, socket: Socket, bytes: &[u8]) {
    handoffs.hear(socket, bytes);
    if plane.clients.get(client_of(socket)).is_some_and(|client| !client.session.closing) {
        plane.received(client_of(socket).index, bytes, bump);
    }
}
