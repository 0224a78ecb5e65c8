//! Runs several planes on one thread, without sockets or clocks.
//!
//! A seed determines which core runs next and how many messages it receives. Messages pass through the real mesh. As in the event
//! loop, a core handles messages before client input, and a turn is never interrupted.

mod reassigning;

use super::client::NO_SEGMENT;
use super::message::{Ends, Message, Notice, ThreadId};
use super::{NodeFacts, Now, Plane, PlaneOptions};
use crate::links::Order;
use crate::memory_limit::usage::SharedState;
use crate::message::query::{Answer, Query, StatsQuery};
use crate::message::replication::SnapshotPart;
use crate::output::Action;
use crate::registry::Registry;
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId, QueryId};
use coreslot_base::limits::{self, SLOTS};
use coreslot_command::spec::Spec;
use coreslot_command::testing::START;
use coreslot_contract::log::LogEntry;
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::{NO_NODE, NodeFlags, NodeId, NodeView, Topology};
use coreslot_mesh::{Endpoint, Mesh};
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Store, StoreOptions};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use reassigning::Reassigning;
use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, LazyLock};

/// The capacity of a queue between two cores. It is small so that tests exercise full queues.
const QUEUE_CAPACITY: usize = 16;

/// Reads the mesh's logical clock, which advances on every read.
pub fn next_moment() -> u64 {
    thread_local!(static MOMENT: Cell<u64> = const { Cell::new(0) });
    MOMENT.with(|moment| moment.replace(moment.get() + 1))
}

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);

/// A test connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Connection {
    /// The index of its core.
    pub core: usize,
    /// Its client reference on that core.
    pub client: ClientRef,
}

/// A simulated node with several data cores.
pub struct Node {
    /// The cores.
    pub planes: Vec<Plane>,
    /// The mesh endpoints of the data cores, followed by the bus core's endpoint.
    endpoints: Vec<Endpoint<Message>>,
    /// Messages that did not fit in their queue, by sender.
    backlogs: Vec<VecDeque<(ThreadId, Message)>>,
    /// Client input that has not been read yet, and whether the client disconnects after it.
    unread: Vec<(Connection, Vec<u8>, bool)>,
    /// Log batches that the test has not consumed yet.
    pub logs: VecDeque<LogEntry>,
    /// The snapshot parts that the data cores have sent to the bus core.
    pub parts: Vec<SnapshotPart>,
    /// The output of each connection.
    replies: HashMap<Connection, Vec<u8>>,
    /// If set, the mock bus core records commands here (core and query ID) instead of answering them.
    pub unanswered: Option<Vec<(usize, QueryId)>>,
    /// Whether the mock bus core completes the save after FLUSHALL. If false, the save stays pending.
    pub saves: bool,
    /// The clients waiting for the save after FLUSHALL: core, client and reply number.
    unsaved: Vec<(usize, ClientRef, u32)>,
    schedule: Xoshiro256PlusPlus,
    reassigning: Reassigning,
    connections: u32,
    bump: Bump,
}

impl Node {
    /// Creates a node with `cores` data cores, scheduled randomly from `seed`.
    pub fn new(cores: usize, seed: u64, settings: Settings) -> Node {
        Node::with_clock(cores, seed, settings, || 0)
    }

    /// Like `new`, but each clock read advances the time by a quarter of a script's time slice, so that scripts span many turns.
    pub fn slow(cores: usize, seed: u64, settings: Settings) -> Node {
        thread_local!(static NOW: Cell<u64> = const { Cell::new(0) });
        Node::with_clock(cores, seed, settings, || {
            NOW.with(|now| now.set(now.get() + limits::SCRIPT_SLICE_NS / 4));
            NOW.with(Cell::get)
        })
    }

    fn with_clock(cores: usize, seed: u64, settings: Settings, clock: fn() -> u64) -> Node {
        let settings = Arc::new(settings);
        let topology = Arc::new(topology());
        let common = SharedState::default();
        let plane = |core: usize| {
            let hasher = KeyHasher::new(0);
            let options = PlaneOptions {
                core: CoreId(core as u8),
                cores,
                owners: OwnerMap::even(cores),
                hasher,
                clock,
                seed: 1,
                wall_clock: || START * 1000,
                cpu_clock: || 0,
                facts: Arc::new(facts()),
                common: common.clone(),
            };
            let store = Store::new(StoreOptions { databases: settings.databases, hasher, ..StoreOptions::default() });
            let mut plane = Plane::new(options, settings.clone(), topology.clone(), &REGISTRY, store);
            plane.now = Now { unix_ms: START, mono_ns: clock() };
            plane
        };
        let mut mesh = Mesh::new(QUEUE_CAPACITY, next_moment);
        let mut endpoints = mesh.begin(1 + cores);
        endpoints.rotate_left(1);
        Node {
            reassigning: Reassigning::new(mesh, OwnerMap::even(cores)),
            planes: (0..cores).map(plane).collect(),
            endpoints,
            backlogs: (0..=cores).map(|_| VecDeque::new()).collect(),
            unread: Vec::new(),
            logs: VecDeque::new(),
            parts: Vec::new(),
            replies: HashMap::new(),
            unanswered: None,
            saves: true,
            unsaved: Vec::new(),
            schedule: Xoshiro256PlusPlus::seed_from_u64(seed),
            connections: 0,
            bump: Bump::new(),
        }
    }

    /// Returns whether `spec` itself has a handler, regardless of its subcommands.
    pub fn has(&self, spec: &Spec) -> bool {
        REGISTRY.runs(spec)
    }

    /// Returns the keys of `core`.
    #[cfg(test)]
    pub(crate) fn keys_of(&self, core: usize) -> impl Iterator<Item = String> + use<> {
        let owners = self.planes[0].routes.owners().clone();
        let keys = (0..).map(|number| format!("k{number}"));
        keys.filter(move |key| owners.of(coreslot_slot::Slot::of_key(key.as_bytes())).index() == core)
    }

    /// Returns a key of `core`.
    #[cfg(test)]
    pub(crate) fn key_of(&self, core: usize) -> String {
        self.keys_of(core).next().expect("the core has slots")
    }

    /// Connects a new client to `core`.
    pub fn connect(&mut self, core: usize) -> Connection {
        let client = ClientRef { index: ClientSlot(self.connections), generation: 1 };
        self.connections += 1;
        self.planes[core].connected(
            client,
            Ends { addr: "127.0.0.1:1".into(), laddr: "127.0.0.1:2".into(), local: true, ..Ends::default() },
            3,
        );
        let connection = Connection { core, client };
        self.replies.insert(connection, Vec::new());
        connection
    }

    /// Sends a message from the bus core.
    pub fn send_from_bus(&mut self, to: ThreadId, message: Message) {
        self.send_messages(self.planes.len(), [(to, message)]);
    }

    /// Sends messages from a data core or the bus core.
    pub fn send_messages(&mut self, from: usize, messages: impl IntoIterator<Item = (ThreadId, Message)>) {
        let (endpoint, backlog) = (&mut self.endpoints[from], &mut self.backlogs[from]);
        backlog.extend(messages);
        endpoint.set_passive(backlog.iter().all(|(_, message)| message.is_passive()));
        endpoint.push_all(backlog);
        endpoint.flush(|_| {});
        if let Some(plane) = self.planes.get_mut(from) {
            plane.outbox.set_backlogged(!backlog.is_empty());
        }
    }

    /// Delivers up to `limit` messages to a core. Returns the number delivered.
    fn take_messages(&mut self, core: usize, limit: usize) -> usize {
        let started = next_moment();
        let plane = &mut self.planes[core];
        if plane.splits.begin_turn(plane.now.unix_ms) {
            self.endpoints[core].fence();
        }
        self.endpoints[core].look();
        let mut cut = None;
        for taken in 0..limit {
            let Some((from, message)) = self.endpoints[core].take() else {
                if self.planes[core].grant_when_drained(&mut self.endpoints[core], &mut cut, &self.bump) {
                    continue;
                }
                self.planes[core].set_stamp(self.endpoints[core].stamp_at(started));
                return taken;
            };
            self.planes[core].set_stamp(self.endpoints[core].stamp());
            self.planes[core].message(ThreadId::at(from), message, &self.bump);
        }
        limit
    }

    /// Queues client input for a later turn. If `disconnects` is set, the client then disconnects.
    pub fn post(&mut self, connection: Connection, bytes: Vec<u8>, disconnects: bool) {
        self.unread.push((connection, bytes, disconnects));
    }

    /// Delivers a random part of the queued client input to a core. Returns whether any was delivered.
    fn read(&mut self, core: usize) -> bool {
        let mut has_read = false;
        let mut kept: Vec<(Connection, Vec<u8>, bool)> = Vec::new();
        for (connection, bytes, disconnects) in std::mem::take(&mut self.unread) {
            let is_behind = kept.iter().any(|(other, ..)| *other == connection);
            if connection.core != core || is_behind || self.draw(3) == 0 {
                kept.push((connection, bytes, disconnects));
                continue;
            }
            self.deliver_input(connection, &bytes);
            if disconnects {
                self.hang_up(connection);
            }
            has_read = true;
        }
        self.unread = kept;
        has_read
    }

    fn deliver_input(&mut self, connection: Connection, bytes: &[u8]) {
        let plane = &mut self.planes[connection.core];
        if plane.clients.get(connection.client).is_some_and(|client| !client.session.closing) {
            plane.received(connection.client.index, bytes, &self.bump);
        }
    }

    fn hang_up(&mut self, connection: Connection) {
        let plane = &mut self.planes[connection.core];
        if plane.clients.get(connection.client).is_some() {
            plane.clients[connection.client.index].silence();
            plane.input_ended(connection.client.index);
        }
    }

    /// Kills the client, even if it is blocked.
    pub fn disconnect(&mut self, connection: Connection) {
        if self.planes[connection.core].clients.get(connection.client).is_some() {
            self.planes[connection.core].close(connection.client.index);
        }
        self.end_turn(connection.core);
    }

    /// Simulates the client closing its socket: input ends and replies are discarded.
    pub fn leave(&mut self, connection: Connection) {
        self.hang_up(connection);
        self.end_turn(connection.core);
    }

    /// Delivers input from a client, if it is still connected, and ends its core's turn.
    pub fn send(&mut self, connection: Connection, bytes: &[u8]) {
        self.take_messages(connection.core, usize::MAX);
        self.deliver_input(connection, bytes);
        self.end_turn(connection.core);
    }

    /// Runs one turn on a random core. Returns whether the core did any work.
    pub fn turn(&mut self) -> bool {
        let core = self.draw(self.planes.len());
        let limit = self.draw(3 * self.planes.len() + 3);
        let taken = self.take_messages(core, limit);
        let mut worked = taken > 0;
        if taken < limit {
            worked |= self.read(core);
        }
        if self.planes[core].has_end_of_turn_work() {
            self.planes[core].run_end_of_turn_work(&self.bump);
            worked = true;
        }
        worked |= self.planes[core].replication.snapshots.has_requests() || self.planes[core].scripts.wants_time();
        self.planes[core].idle_work();
        self.end_turn(core);
        worked
    }

    /// Runs a turn in which the core handles all pending messages, as the real event loop does.
    pub fn whole_turn(&mut self, core: usize) {
        self.take_messages(core, usize::MAX);
        self.planes[core].idle_work();
        self.end_turn(core);
    }

    /// Completes the pending saves after FLUSHALL, if `saves` is set.
    fn save(&mut self) {
        let saved = if self.saves { std::mem::take(&mut self.unsaved) } else { Vec::new() };
        for (core, client, number) in saved {
            let answered = Notice::Answered { client, number, reply: b"+OK\r\n".to_vec(), slow: None };
            self.send_from_bus(ThreadId(core as u16), Message::Notice(answered));
        }
    }

    /// Runs turns until all cores are idle.
    pub fn settle(&mut self) {
        for _ in 0..1_000_000 {
            self.save();
            let has_work = |plane: &Plane| {
                // Closing a client at the end of a turn can queue messages for the next turn.
                let has_outgoing = !plane.outbox.is_empty();
                has_outgoing
                    || plane.has_end_of_turn_work()
                    || plane.replication.snapshots.has_requests()
                    || plane.scripts.wants_time()
            };
            let in_flight = !self.unread.is_empty()
                || self.backlogs.iter().any(|backlog| !backlog.is_empty())
                || self.endpoints.iter_mut().any(Endpoint::has_messages);
            if !in_flight && !self.planes.iter().any(has_work) {
                return;
            }
            self.turn();
        }
        panic!("the cores never became idle");
    }

    /// Takes the connection's output since the last call.
    pub fn take_replies(&mut self, connection: Connection) -> Vec<u8> {
        std::mem::take(self.replies.get_mut(&connection).expect("a connection of this node"))
    }

    /// Advances the wall clock, and runs timeouts and periodic tasks.
    pub fn pass(&mut self, milliseconds: u64) {
        for core in 0..self.planes.len() {
            self.planes[core].now.unix_ms += milliseconds;
            self.planes[core].key_time();
            self.planes[core].expire_blocked();
            self.planes[core].tick(&self.bump);
            self.end_turn(core);
        }
    }

    /// Returns all open connections.
    pub fn connections(&self) -> Vec<Connection> {
        let clients = |(core, plane): (usize, &Plane)| {
            plane.clients.references().into_iter().map(move |client| Connection { core, client }).collect::<Vec<_>>()
        };
        self.planes.iter().enumerate().flat_map(clients).collect()
    }

    /// Sends one command, runs until all cores are idle, and returns the reply.
    pub fn call(&mut self, connection: Connection, line: &str) -> String {
        self.send(connection, &encode(line));
        self.settle();
        String::from_utf8_lossy(&self.take_replies(connection)).into_owned()
    }

    /// Panics if an idle node still has locks, pending replies or work in flight.
    pub fn assert_idle(&mut self) {
        let watching =
            self.planes.iter().any(|plane| plane.clients.iter().any(|client| !client.session.watches.is_empty()));
        for plane in &mut self.planes {
            let core = plane.core();
            assert!(
                !plane.cross_core.lock.is_locked() && plane.stores.at(core).is_some(),
                "the shard of {core:?} is still locked"
            );
            assert!(
                plane.cross_core.queries.is_empty() && plane.cross_core.requests.is_empty(),
                "{core:?} still waits for answers"
            );
            assert!(
                plane.cross_core.lock.is_idle() && plane.input.stalled_clients.is_empty(),
                "{core:?} has stalled work"
            );
            let watched = plane.stores.at(core).is_some_and(|store| store.is_watched());
            assert!(!watched || watching, "{core:?} leaked a watched key");
            assert!(plane.stores.at(core).is_none_or(|store| !store.is_awaited()), "{core:?} still has a waiter");
            assert!(
                plane.cross_core.blocked.is_empty() && !plane.has_end_of_turn_work(),
                "{core:?} still has blocked clients"
            );
            for client in plane.clients.iter() {
                assert!(client.stall.is_none() && client.queue.is_empty(), "a client of {core:?} awaits a reply");
            }
        }
    }

    /// Returns a random number below `bound`.
    pub fn draw(&mut self, bound: usize) -> usize {
        (self.schedule.next_u64() % bound as u64) as usize
    }

    /// Ends a turn as the real event loop does: sends messages and replies, and closes finished clients.
    fn end_turn(&mut self, core: usize) {
        let cores = self.planes.len();
        let plane = &mut self.planes[core];
        for order in plane.take_link_orders() {
            if let Order::Dial(link, _) = order {
                plane.link_lost(link, &self.bump);
            }
        }
        plane.publish_usage();
        plane.check_invariants();
        if plane.end_turn() {
            self.endpoints[core].order_next_flush();
        }
        self.logs.extend(plane.replication.log.take());
        let (mut to_cores, mut answers, mut steps) = (Vec::new(), Vec::new(), Vec::new());
        for (to, message) in std::mem::take(plane.outbox.queue()) {
            match (to.0 as usize) < cores {
                true => to_cores.push((to, message)),
                false => match message {
                    Message::Reassign(step) => steps.push(step),
                    Message::Snapshot(part) => self.parts.push(part),
                    Message::Ask(number, Query::Command(_)) if self.unanswered.is_some() => {
                        self.unanswered.iter_mut().for_each(|numbers| numbers.push((core, number)));
                    }
                    Message::Notice(Notice::ResetChangeCount(Some((client, number)))) => {
                        self.unsaved.push((core, client, number))
                    }
                    message => answers.extend(bus_answer(message).map(|answer| (ThreadId(core as u16), answer))),
                },
            }
        }
        self.send_messages(core, to_cores);
        self.send_messages(cores, answers);
        steps.into_iter().for_each(|step| self.handle_halt_reply(core, step));
        let plane = &mut self.planes[core];
        plane.output.replies.close();
        let mut out = std::mem::take(&mut plane.output.replies);
        for segment in &out.segments {
            if let Some(client) = plane.clients.get_mut(segment.client) {
                client.segment = NO_SEGMENT;
                let connection = Connection { core, client: segment.client };
                let replies = self.replies.get_mut(&connection).expect("a connection of this node");
                let chain = out.attachments.take_chain(segment.client);
                if chain.is_cut() {
                    plane.close(segment.client.index);
                    continue;
                }
                replies.extend(chain.into_vec());
                replies.extend_from_slice(&out.bytes[segment.start..segment.end]);
            }
        }
        for client in std::mem::take(&mut plane.output.closing) {
            match plane.clients.get(client) {
                Some(_) if plane.may_close(client.index) => plane.close(client.index),
                Some(_) => plane.output.closing.push(client),
                None => {}
            }
        }
        plane.output.actions.retain(|action| !matches!(action, Action::Close(_)));
        self.bump.reset();
    }
}

/// Mocks the bus core: every command succeeds immediately, and no host name resolves.
fn bus_answer(message: Message) -> Option<Message> {
    match message {
        Message::Ask(number, Query::Command(_)) => {
            Some(Message::Answer(number, Answer::Reply(Ok(b"+OK\r\n".to_vec()))))
        }
        Message::Ask(number, Query::ClientList(_)) => Some(Message::Answer(number, Answer::Clients(Vec::new()))),
        Message::Ask(
            number,
            Query::Stats(StatsQuery::ResetStats) | Query::Sleep(_) | Query::Pause(_) | Query::Drain,
        ) => Some(Message::Answer(number, Answer::Done)),
        Message::Ask(number, Query::ClientKill(_)) => Some(Message::Answer(number, Answer::Count(0))),
        Message::Resolve(number, _) => Some(Message::Resolved(number, Vec::new())),
        Message::Ask(number, Query::Stats(StatsQuery::Report { .. })) => {
            Some(Message::Answer(number, Answer::Replication(Box::default())))
        }
        _ => None,
    }
}

/// Encodes a space-separated command line as RESP.
pub fn encode(line: &str) -> Vec<u8> {
    encode_args(&line.split(' ').collect::<Vec<_>>())
}

/// Encodes binary-safe arguments as a RESP command.
pub fn encode_args(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        bytes.extend_from_slice(arg);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Counts the RESP2 replies in `bytes`, which must all be complete.
pub fn count_replies(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    while !bytes.is_empty() {
        bytes = after_reply(bytes);
        count += 1;
    }
    count
}

/// Splits `bytes` into RESP2 replies.
pub fn replies(mut bytes: &[u8]) -> Vec<String> {
    let mut replies = Vec::new();
    while !bytes.is_empty() {
        let rest = after_reply(bytes);
        replies.push(String::from_utf8_lossy(&bytes[..bytes.len() - rest.len()]).into_owned());
        bytes = rest;
    }
    replies
}

fn after_reply(bytes: &[u8]) -> &[u8] {
    let end = memchr::memchr(b'\n', bytes).expect("a whole line") + 1;
    let number = || std::str::from_utf8(&bytes[1..end - 2]).ok().and_then(|text| text.parse::<i64>().ok());
    let mut rest = &bytes[end..];
    match bytes[0] {
        b'+' | b'-' | b':' => {}
        b'$' => rest = number().map_or(rest, |length| if length < 0 { rest } else { &rest[length as usize + 2..] }),
        b'*' => (0..number().expect("a count")).for_each(|_| rest = after_reply(rest)),
        other => panic!("no reply begins with {:?}", other as char),
    }
    rest
}

/// Returns the topology of a cluster in which one node serves every slot.
pub fn topology() -> Topology {
    let me = NodeView {
        id: NodeId::parse(&[b'a'; 40]).expect("an id"),
        ip: "127.0.0.1".into(),
        hostname: "".into(),
        port: 7000,
        bus_port: 17000,
        flags: NodeFlags::PRIMARY.with(NodeFlags::MYSELF),
        replicaof: NO_NODE,
        config_epoch: 0,
        endpoint: "127.0.0.1:7000".into(),
        plain_endpoint: None,
        ipv6_host: None,
        core_ports: Default::default(),
        layout: Default::default(),
        zone: 0,
        is_foreign: false,
    };
    Topology {
        me: 0,
        nodes: vec![me],
        owners: Box::new([0; SLOTS]),
        migrating: Vec::new(),
        importing: Vec::new(),
        down: None,
        foreign_nodes: 0,
        visible_imports: None,
        unsynced: Vec::new(),
    }
}

fn facts() -> NodeFacts {
    NodeFacts {
        run_id: "0".repeat(40),
        os: "test".into(),
        executable: String::new(),
        config_file: String::new(),
        pid: 1,
        started: START,
        total_memory: 1 << 30,
    }
}
