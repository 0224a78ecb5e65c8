//! Runs several planes on one thread, without sockets or clocks.
//!
//! A seed determines which core runs next and how many messages it takes. The mesh is the real one. As in the event loop,
//! a core takes messages before client input, and a turn is never interrupted.

mod reassigning;

use super::client::NO_SEGMENT;
use super::message::{Ends, Message, Notice, ThreadId};
use super::{NodeFacts, Now, Plane, PlaneOptions};
use crate::base::ids::{ClientRef, ClientSlot, CoreId, QueryId};
use crate::base::limits::{self, SLOTS};
use crate::contract::log::LogBatch;
use crate::contract::settings::Settings;
use crate::contract::topology::{NO_NODE, NodeFlags, NodeId, NodeView, Topology};
use crate::data::command::spec::Spec;
use crate::data::command::testing::START;
use crate::data::key::KeyHasher;
use crate::data::plane::links::Order;
use crate::data::plane::memory_limit::usage::SharedState;
use crate::data::plane::message::query::{Answer, Query, StatsQuery};
use crate::data::plane::message::replication::SnapshotPart;
use crate::data::plane::output::Action;
use crate::data::plane::registry::Registry;
use crate::data::store::{Store, StoreOptions};
use crate::mesh::{Endpoint, Mesh};
use crate::slot::owner::OwnerMap;
use bumpalo::Bump;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use reassigning::Reassigning;
use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, LazyLock};

/// Messages that a queue between two cores holds: few, so that some find it full.
const QUEUE: usize = 16;

/// The clock of the mesh: each look at it is a moment of its own.
pub fn next_moment() -> u64 {
    thread_local!(static MOMENT: Cell<u64> = const { Cell::new(0) });
    MOMENT.with(|moment| moment.replace(moment.get() + 1))
}

static REGISTRY: LazyLock<Registry> = LazyLock::new(Registry::new);

/// A connection: its core and its place there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Connection {
    /// Where it is served.
    pub core: usize,
    /// Which client of that core it is.
    pub client: ClientRef,
}

/// Some data cores of one node.
pub struct Node {
    /// The cores.
    pub planes: Vec<Plane>,
    /// The ends of the mesh of all cores and, last, of the bus core.
    endpoints: Vec<Endpoint<Message>>,
    /// What found a full queue, by sender.
    backlogs: Vec<VecDeque<(ThreadId, Message)>>,
    /// What clients have sent and their cores have not read, and whether they have left after it.
    unread: Vec<(Connection, Vec<u8>, bool)>,
    /// What the cores logged, and nobody has taken yet.
    pub logs: VecDeque<Box<LogBatch>>,
    /// Parts of snapshots.
    pub parts: Vec<SnapshotPart>,
    /// All that each connection was sent.
    replies: HashMap<Connection, Vec<u8>>,
    /// Commands that the bus core does not answer by itself, by core and number, if it is to leave them so.
    pub unanswered: Option<Vec<(usize, QueryId)>>,
    /// Whether the bus core saves what FLUSHALL leaves, or takes its time.
    pub saves: bool,
    /// Who waits for that: the core, the client, and the place of its reply.
    unsaved: Vec<(usize, ClientRef, u32)>,
    schedule: Xoshiro256PlusPlus,
    reassigning: Reassigning,
    connections: u32,
    bump: Bump,
}

impl Node {
    /// A node of `cores` cores whose turns are drawn from `seed`.
    pub fn new(cores: usize, seed: u64, settings: Settings) -> Node {
        Node::with_clock(cores, seed, settings, || 0)
    }

    /// The same, on which each look at the clock takes so long that scripts go on for many turns.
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
            plane.now = Now { unix_ms: START, mono_ns: 0 };
            plane
        };
        let mut mesh = Mesh::new(QUEUE, next_moment);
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

    /// Returns whether there is code for exactly this command.
    pub fn has(&self, spec: &Spec) -> bool {
        REGISTRY.runs(spec)
    }

    /// A new client of core `core`.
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

    /// The bus core sends a message.
    pub fn bus_says(&mut self, to: ThreadId, message: Message) {
        self.say(self.planes.len(), [(to, message)]);
    }

    /// Hands over what a core, or the bus core, has for others.
    pub fn say(&mut self, from: usize, messages: impl IntoIterator<Item = (ThreadId, Message)>) {
        let (endpoint, backlog) = (&mut self.endpoints[from], &mut self.backlogs[from]);
        backlog.extend(messages);
        endpoint.set_passive(backlog.iter().all(|(_, message)| message.is_passive()));
        endpoint.push_all(backlog);
        endpoint.flush(|_| {});
    }

    /// Has a core take up to so many messages. Returns how many there were.
    fn take_messages(&mut self, core: usize, most: usize) -> usize {
        let started = next_moment();
        self.endpoints[core].look();
        let mut cut = None;
        for taken in 0..most {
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
        most
    }

    /// A client sends bytes, and closes its socket after them if it `leaves`. Its core reads them in some later turn.
    pub fn post(&mut self, who: Connection, bytes: Vec<u8>, leaves: bool) {
        self.unread.push((who, bytes, leaves));
    }

    /// Has a core read what some of its clients have sent. Returns whether there was anything.
    fn read(&mut self, core: usize) -> bool {
        let mut has_read = false;
        let mut kept: Vec<(Connection, Vec<u8>, bool)> = Vec::new();
        for (who, bytes, leaves) in std::mem::take(&mut self.unread) {
            let is_behind = kept.iter().any(|(other, ..)| *other == who);
            if who.core != core || is_behind || self.draw(3) == 0 {
                kept.push((who, bytes, leaves));
                continue;
            }
            self.hear(who, &bytes);
            if leaves {
                self.hang_up(who);
            }
            has_read = true;
        }
        self.unread = kept;
        has_read
    }

    fn hear(&mut self, who: Connection, bytes: &[u8]) {
        let plane = &mut self.planes[who.core];
        if plane.clients.get(who.client).is_some_and(|client| !client.session.closing) {
            plane.received(who.client.index, bytes, &self.bump);
        }
    }

    fn hang_up(&mut self, who: Connection) {
        let plane = &mut self.planes[who.core];
        if plane.clients.get(who.client).is_some() {
            plane.clients[who.client.index].silence();
            plane.input_ended(who.client.index);
        }
    }

    /// The client is killed, whatever it waits for.
    pub fn disconnect(&mut self, who: Connection) {
        if self.planes[who.core].clients.get(who.client).is_some() {
            self.planes[who.core].close(who.client.index);
        }
        self.end_turn(who.core);
    }

    /// The client has closed its socket: nothing more comes, and nobody is there to get replies.
    pub fn leave(&mut self, who: Connection) {
        self.hang_up(who);
        self.end_turn(who.core);
    }

    /// Bytes come from a client, if it is still there; its core's turn ends after them.
    pub fn send(&mut self, who: Connection, bytes: &[u8]) {
        self.take_messages(who.core, usize::MAX);
        self.hear(who, bytes);
        self.end_turn(who.core);
    }

    /// One turn of a core drawn by lot. Returns whether that core found anything to do.
    pub fn turn(&mut self) -> bool {
        let core = self.draw(self.planes.len());
        let most = self.draw(3 * self.planes.len() + 3);
        let taken = self.take_messages(core, most);
        let mut worked = taken > 0;
        if taken < most {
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

    /// A turn of a core that takes all messages there are, as a thread does.
    pub fn whole_turn(&mut self, core: usize) {
        self.take_messages(core, usize::MAX);
        self.planes[core].idle_work();
        self.end_turn(core);
    }

    /// The bus core has saved what FLUSHALL has left, if it does that now.
    fn save(&mut self) {
        let saved = if self.saves { std::mem::take(&mut self.unsaved) } else { Vec::new() };
        for (core, client, number) in saved {
            let answered = Notice::Answered { client, number, reply: b"+OK\r\n".to_vec(), slow: None };
            self.bus_says(ThreadId(core as u16), Message::Notice(answered));
        }
    }

    /// Turns of all cores until nobody has anything left to do.
    pub fn settle(&mut self) {
        for _ in 0..1_000_000 {
            self.save();
            let works = |plane: &Plane| {
                // A client that is closed at the end of a turn leaves word for the next.
                let speaks = !plane.outbox.is_empty();
                speaks
                    || plane.has_end_of_turn_work()
                    || plane.replication.snapshots.has_requests()
                    || plane.scripts.wants_time()
            };
            let in_flight = !self.unread.is_empty()
                || self.backlogs.iter().any(|backlog| !backlog.is_empty())
                || self.endpoints.iter_mut().any(Endpoint::has_messages);
            if !in_flight && !self.planes.iter().any(works) {
                return;
            }
            self.turn();
        }
        panic!("the cores talk to each other without end");
    }

    /// Returns what a connection was sent since last asked.
    pub fn take_replies(&mut self, who: Connection) -> Vec<u8> {
        std::mem::take(self.replies.get_mut(&who).expect("a connection of this node"))
    }

    /// Time passes.
    pub fn pass(&mut self, milliseconds: u64) {
        for core in 0..self.planes.len() {
            self.planes[core].now.unix_ms += milliseconds;
            self.planes[core].expire_blocked();
            self.planes[core].tick(&self.bump);
            self.end_turn(core);
        }
    }

    /// The clients there are.
    pub fn connections(&self) -> Vec<Connection> {
        let clients = |(core, plane): (usize, &Plane)| {
            plane.clients.references().into_iter().map(move |client| Connection { core, client }).collect::<Vec<_>>()
        };
        self.planes.iter().enumerate().flat_map(clients).collect()
    }

    /// Sends one command and returns its reply, everybody else's work done too.
    pub fn call(&mut self, who: Connection, line: &str) -> String {
        self.send(who, &encode(line));
        self.settle();
        String::from_utf8_lossy(&self.take_replies(who)).into_owned()
    }

    /// Panics where something is held, owed or under way although everybody's work is done.
    pub fn assert_at_rest(&mut self) {
        let watching =
            self.planes.iter().any(|plane| plane.clients.iter().any(|client| !client.session.watches.is_empty()));
        for plane in &mut self.planes {
            let core = plane.core();
            assert!(
                !plane.cross_core.lock.is_locked() && plane.stores.at(core).is_some(),
                "the store of {core:?} is away or reserved"
            );
            assert!(
                plane.cross_core.queries.is_empty() && plane.cross_core.requests.is_empty(),
                "{core:?} still waits for answers"
            );
            assert!(plane.cross_core.unfinished.is_empty(), "{core:?} still has a part of a batch to do");
            assert!(
                plane.cross_core.lock.is_idle() && plane.input.stalled_clients.is_empty(),
                "{core:?} still holds work back"
            );
            let watched = plane.stores.at(core).is_some_and(|store| store.is_watched());
            assert!(!watched || watching, "keys of {core:?} are watched for nobody");
            assert!(plane.stores.at(core).is_none_or(|store| !store.is_awaited()), "somebody still waits at {core:?}");
            assert!(
                plane.cross_core.blocked.is_empty() && !plane.has_end_of_turn_work(),
                "{core:?} still thinks of clients that wait"
            );
            for client in plane.clients.iter() {
                assert!(client.stall.is_none() && client.queue.is_empty(), "a client of {core:?} is owed something");
            }
        }
    }

    /// A number below `bound`, by lot.
    pub fn draw(&mut self, bound: usize) -> usize {
        (self.schedule.next_u64() % bound as u64) as usize
    }

    /// Ends a turn as the driver does: messages and replies leave, clients that are to be closed go.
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
        let (mut to_cores, mut answers, mut steps) = (Vec::new(), Vec::new(), Vec::new());
        for (to, message) in std::mem::take(plane.outbox.queue()) {
            match (to.0 as usize) < cores {
                true => to_cores.push((to, message)),
                false => match message {
                    Message::Log(batch) => self.logs.push_back(batch),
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
        self.say(core, to_cores);
        self.say(cores, answers);
        steps.into_iter().for_each(|step| self.halt_answered(core, step));
        let plane = &mut self.planes[core];
        plane.output.replies.close();
        let mut out = std::mem::take(&mut plane.output.replies);
        for segment in &out.segments {
            if let Some(client) = plane.clients.get_mut(segment.client) {
                client.segment = NO_SEGMENT;
                let who = Connection { core, client: segment.client };
                let replies = self.replies.get_mut(&who).expect("a connection of this node");
                let parts = out.attachments.take_parts(segment.client, &out.bytes[segment.start..segment.end]);
                parts.iter().for_each(|part| replies.extend_from_slice(part));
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

/// The bus core of the bench says OK to everything, saves in no time, and reaches no other node.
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

/// A command as a client sends it, its words parted by blanks.
pub fn encode(line: &str) -> Vec<u8> {
    encode_words(&line.split(' ').collect::<Vec<_>>())
}

/// The same, given as words, which may have any bytes.
pub fn encode_words(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// Returns how many whole RESP2 replies `bytes` are, and nothing else.
pub fn count_replies(mut bytes: &[u8]) -> usize {
    let mut count = 0;
    while !bytes.is_empty() {
        bytes = after_reply(bytes);
        count += 1;
    }
    count
}

/// The RESP2 replies that `bytes` are.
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

/// One node that serves every slot.
/// A cluster of one node.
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
