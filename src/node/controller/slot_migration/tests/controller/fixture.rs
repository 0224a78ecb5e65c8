//! A `Controller` with real files, for which the test plays the data core and the peers. It has no event loop, so a test can
//! stop in states that last only microseconds on a running node.

use super::*;
use crate::aof::directory::Directory;
use crate::aof::writer::LogWriter;
use crate::controller::data_cores::CoreResizer;
use crate::controller::data_cores::starter::{CoreTemplate, Starter};
use crate::controller::{ClusterCall, ClusterDriver, Resources, log_names};
use crate::http::HttpServer;
use crate::listeners::Listeners;
use crate::log::LogDrain;
use crate::nodes_file::NodesFile;
use crate::resolver::Resolver;
use crate::saver::Saver;
use coreslot_cluster::command::Facts;
use coreslot_cluster::wire::{Body, GossipKind, Header, Packet};
use coreslot_contract::node_state::NodeState;
use coreslot_contract::topology::NodeFlags;
use coreslot_cores::commit::GroupCommit;
use coreslot_cores::wake::{self, Waker};
use coreslot_plane::message::query::{Answer, BusCommand};
use coreslot_plane::{NodeFacts, PlaneOptions};
use coreslot_storage::key::KeyHasher;
use std::any::Any;
use std::ops::Range;
use std::time::{Duration, Instant};

pub struct Node {
    pub it: Controller,
    pub out: Outgoing,
    _resources: Box<dyn Any>,
}

impl Node {
    /// Returns node `me` of [`starting`], before it has assumed its role.
    pub fn loading(me: u8, directives: &str) -> Node {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().display();
        let config = config(&format!("cluster-enabled yes\ndir {dir}\nport 0\nunixsocket {dir}/s\n{directives}"));
        let (waker, socket) = wake::waker().unwrap();
        let waker = || waker.try_clone().unwrap();
        let commit = GroupCommit::new(waker());
        let cluster = starting_with(me, Options { ack_replicas: config.ack_policy().replicas, ..Options::default() });
        let (file, _) = NodesFile::open(&folder.path().join("nodes.conf")).unwrap();
        let resources = Resources {
            heap: Default::default(),
            cluster: Some(ClusterDriver::new(cluster, Saver::start(file, waker()).unwrap())),
            registry: registry(),
            hasher: KeyHasher::new(0),
            random: Xoshiro256PlusPlus::seed_from_u64(1),
            waker: waker(),
            aof_writer: LogWriter::start(Directory::open(log_names(&config)).unwrap(), commit.clone()).unwrap(),
            resolver: Resolver::new(waker()),
            http: HttpServer::open(&config, waker()).unwrap(),
            identity: Default::default(),
            resizer: resizer_without_threads(commit, waker()),
        };
        let users = Arc::new(config.initial_users().unwrap());
        let listeners = Listeners::open(&config, 1).unwrap();
        let log = LogDrain::detached();
        let it = Controller::new(config, users, resources, listeners, OwnerMap::even(1), log, Default::default());
        Node { it, out: Outgoing::default(), _resources: Box::new((folder, socket)) }
    }

    pub fn new(me: u8, directives: &str) -> Node {
        let mut node = Node::loading(me, directives);
        node.it.begin_replication(&mut node.out);
        node.it.loading.enter(Startup::Over);
        node.it.publish_disk_state(&mut node.out);
        node.answer();
        node
    }

    /// Returns `a` with an export to `b`.
    pub fn exporting(stage: ExportStage) -> Node {
        let mut node = Node::new(b'a', "cluster-slot-migration-write-pause-timeout 600000");
        let (export, cluster) = exports::export_at(stage);
        *node.cluster() = cluster;
        node.it.migrations.exports.push_back(export);
        node
    }

    /// Returns `c`, and its link to `b`, which runs Valkey.
    pub fn replicating() -> (Node, LinkId) {
        let mut node = Node::new(b'c', "");
        node.hear(b'b', None, 10000..16384, now());
        let link = |it: &StreamCommand| if let StreamCommand::Connect(link, ..) = it { Some(*link) } else { None };
        let link = node.out.streams.iter().find_map(link).unwrap();
        node.it.stream_opened(link, &mut node.out);
        let replies = format!("+PONG\r\n$40\r\n{}\r\n+OK\r\n+OK\r\n+CONTINUE\r\n", id(b'b'));
        node.it.stream_received(link, replies.into(), &mut node.out);
        node.answer();
        assert!(node.it.replication.upstream().unwrap().is_up());
        (node, link)
    }

    pub fn cluster(&mut self) -> &mut Cluster {
        &mut self.it.cluster.as_mut().unwrap().cluster
    }

    /// Answers as the data core until no query is left, and returns the queries.
    pub fn answer(&mut self) -> Vec<Query> {
        let mut queries = Vec::new();
        while let Some(index) = self.out.messages.iter().position(|(_, message)| matches!(message, Message::Ask(..))) {
            let (core, Message::Ask(id, query)) = self.out.messages.remove(index) else { unreachable!() };
            self.it.message(core, Message::Answer(id, Answer::Done), &mut self.out);
            queries.push(query);
        }
        queries
    }

    pub fn tick(&mut self) -> Vec<Query> {
        self.it.tick_migrations(&mut self.out);
        self.answer()
    }

    pub fn open_aof(&mut self) {
        self.it.aof.configure_writer(&self.it.config, false);
        self.it.aof.open(&self.it.config);
        wait_until(|| self.it.aof.poll(&self.it.config).is_some() && self.it.aof.is_on());
    }

    pub fn run(&mut self, line: &str) {
        let command = Box::new(BusCommand {
            args: line.split(' ').map(Vec::from).collect(),
            followers: Vec::new(),
            proto: Proto::Resp2,
            client: ClientId(1),
            local: true,
            reached: String::new(),
            tls: false,
            keys: None,
            answered_ns: u64::MAX,
        });
        self.it.cluster_command(ClusterCall { requester: CLIENT, command, keys: 0 }, &mut self.out);
    }

    /// Passes a command to the control plane alone, and returns the actions without performing them.
    pub fn plan(&mut self, line: &str) -> Vec<Action> {
        let facts = Facts { reached: String::new(), tls: false, keys: 0, keys_in_slot: 0, replication_offset: 0 };
        self.cluster().command(&words(line), now(), facts, &mut Reply::new(&mut Vec::new(), Proto::Resp2)).unwrap()
    }

    /// Likewise for a pong from a Valkey node.
    pub fn hear(&mut self, sender: u8, primary: Option<u8>, slots: Range<usize>, now: Now) -> Vec<Action> {
        self.receive(pong(sender, primary, slots), now)
    }

    pub fn receive(&mut self, packet: Packet, now: Now) -> Vec<Action> {
        let link = coreslot_cluster::LinkId(coreslot_cluster::LinkId::INBOUND + u64::from(packet.header.port));
        self.cluster().opened(link, "127.0.0.1", now);
        self.cluster().received(link, packet, "127.0.0.1", now)
    }

    /// Adds a client's write to the commit log.
    pub fn log_write(&mut self, line: &str) {
        let mut core = coreslot_plane::testing::Node::new(1, 1, Default::default());
        let state = Arc::new(NodeState { log: true, ..NodeState::default() });
        core.send_from_bus(ThreadId(0), Message::Ask(QueryId(0), Query::SetState(state)));
        core.settle();
        let client = core.connect(0);
        core.call(client, line);
        let mut log = self.it.replication.log();
        core.logs.drain(..).for_each(|entry| _ = log.submitter().submit(entry, 0));
        log.absorb();
    }

    pub fn begin_full_sync(&mut self) -> LinkId {
        let link = self.it.replication.new_link();
        self.it.with_replication(&mut self.out, |it| it.synchronise(link, Default::default(), None, &[]));
        link
    }

    /// Connects a replica that has not acknowledged anything yet.
    pub fn add_replica(&mut self) -> LinkId {
        // Only a full sync creates the backlog.
        let first = self.begin_full_sync();
        self.it.stream_ended(first, "closed", &mut self.out);
        let link = self.it.replication.new_link();
        let history = self.it.replication.id().to_owned();
        let from = Some((history.as_bytes(), self.it.replication.offset() as i64 + 1));
        self.it.with_replication(&mut self.out, |it| it.synchronise(link, Default::default(), from, &[]));
        self.answer();
        assert_eq!(self.it.replication.online_replicas(), 1);
        link
    }

    pub fn ack(&mut self, link: LinkId, offsets: &str) {
        let ack = encode(&words(&format!("REPLCONF ACK {offsets} HEIR 1")));
        self.it.stream_received(link, ack.into(), &mut self.out);
    }

    /// Adds an import of slots 0 to 2.
    pub fn add_import(&mut self, stage: Stage) -> u64 {
        let source = source().map(|(_, router)| (self.it.replication.new_link(), router));
        let number = self.it.migrations.imports.add(job(false), source);
        self.import(number).enter(stage);
        number
    }

    pub fn import(&mut self, number: u64) -> &mut Import {
        self.it.migrations.imports.get(number).unwrap()
    }

    pub fn advance_export(&mut self) -> ExportStage {
        self.it.advance_exports(&mut self.out);
        self.it.migrations.exports[0].stage()
    }

    /// Starts the barrier for a reply to RESTORE-ASKING.
    pub fn restore(&mut self) {
        self.it.confirm_restores(CoreId(0), 1, Default::default(), &mut self.out);
        self.answer();
    }

    pub fn confirmation(&self) -> Option<Result<(), Shortfall>> {
        self.out.messages.iter().find_map(|(_, message)| match message {
            Message::Notice(Notice::Confirmed(_, result)) => Some(*result),
            _ => None,
        })
    }
}

/// Returns a pong from a Valkey node.
pub fn pong(sender: u8, primary: Option<u8>, slots: Range<usize>) -> Packet {
    let mut bits = Box::new([0; 2048]);
    slots.for_each(|slot| bits[slot / 8] |= 1 << (slot % 8));
    let header = Header {
        sender: id(sender),
        flags: NodeFlags::LIGHT_HEADERS,
        port: sender.into(),
        secondary_port: 0,
        bus_port: 100 + u16::from(sender),
        ip: String::new(),
        current_epoch: sender.into(),
        config_epoch: primary.unwrap_or(sender).into(),
        offset: 0,
        slots: bits,
        replicaof: primary.map(id),
        down: false,
        message_flags: Default::default(),
        extras: None,
    };
    Packet { header, body: Body::Gossip { kind: GossipKind::Pong, entries: Vec::new(), extensions: Box::default() } }
}

#[track_caller]
pub fn wait_until(mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < Duration::from_secs(60), "timed out");
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn resizer_without_threads(group_commit: Arc<GroupCommit>, bus_waker: Waker) -> CoreResizer {
    let [run_id, os, executable, config_file] = Default::default();
    let options = PlaneOptions {
        core: CoreId(0),
        cores: 1,
        owners: OwnerMap::even(1),
        hasher: KeyHasher::new(0),
        seed: 1,
        clock: || 0,
        wall_clock: || 0,
        cpu_clock: || 0,
        facts: Arc::new(NodeFacts { run_id, os, executable, config_file, pid: 0, started: 0, total_memory: 0 }),
        common: Default::default(),
    };
    let template = CoreTemplate {
        options,
        registry: registry(),
        identity: Default::default(),
        sockets: 0,
        backend: coreslot_ring::Backend::Epoll,
        may_fall_back: false,
        tiny_io: true,
        group_commit,
        pinning: Default::default(),
        bus_waker,
        threads: std::sync::mpsc::channel().0,
    };
    CoreResizer::new(Starter::begin(template, Vec::new(), || unreachable!()).unwrap().0, 1)
}
