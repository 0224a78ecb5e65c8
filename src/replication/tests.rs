//! Tests primaries and replicas against each other, without sockets.

mod divergence;
mod loading;
mod reconnect;
mod refusal;

use super::*;
use apply_queue::QueuedFrame;
use commit::tests::TestSink;
use coreslot_contract::log::{Audience, LogBatch, LogEntry, LogPart};
use coreslot_contract::replica_info::ReplicaInfo;
use framer::Framer;
use rand_xoshiro::rand_core::SeedableRng;
use router::Target;
use std::collections::{HashMap, VecDeque};

const FIRST_SNAPSHOT: u64 = 1 | coreslot_contract::replica_info::snapshot_kind::CHECKSUMMED;
const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\nb\r\n";

fn primary(sync_delay: u64) -> Replication {
    let options = Options {
        port: 7000,
        user: Vec::new(),
        password: Vec::new(),
        announce_ip: Vec::new(),
        announce_port: 0,
        timeout: 60_000,
        ping_period: 10_000,
        backlog_size: 1 << 20,
        backlog_ttl: 3_600_000,
        diskless: true,
        sync_delay,
        sync_replicas: 0,
        checksum: true,
        load: options::Load::Spooled,
        priority: 100,
        read_only: true,
        announced: true,
        min_replicas: 0,
        max_lag: 10,
        stall_timeout: None,
        read_delay: std::time::Duration::ZERO,
        standby_delay: std::time::Duration::ZERO,
        output_limit: coreslot_contract::settings::Settings::default().output_limit_replica,
    };
    let random = Xoshiro256PlusPlus::seed_from_u64(1);
    let router = Router::new(1, Box::new(|_| Target::Core(CoreId(0))));
    let mut replication =
        Replication::new(options, Arc::default(), random, |_, _| Vec::new(), router, Box::new(|_| None));
    replication.set_disk(Disk::default());
    perform(&mut replication);
    replication
}

/// Commits a batch, as a data core would.
fn submit(replication: &mut Replication, batch: LogBatch, made_ns: u64) {
    replication.log().submitter().submit(LogEntry::Batch(batch), made_ns);
    replication.drain_log();
}

fn submit_cut(replication: &mut Replication, number: u64) {
    submit(replication, LogBatch { parts: vec![LogPart::Cut(number)], ..LogBatch::default() }, 0);
}

fn submit_write(replication: &mut Replication, made_ns: u64) {
    let parts = vec![LogPart::Commands { db: Db(0), to: Audience::All, end: SET.len() }];
    submit(replication, LogBatch { bytes: SET.to_vec(), parts, ..LogBatch::default() }, made_ns);
}

/// Returns a replica's unsent stream data and marks it as sent, as the replica's writer thread would.
fn pull(replication: &Replication, link: LinkId) -> Vec<u8> {
    let (mut log, mut chunks) = (replication.log(), VecDeque::new());
    log.pull(link, usize::MAX, &mut chunks);
    log.mark_sent(link);
    chunks.into_iter().flatten().collect()
}

/// Passes a part of the primary's stream to a replica, as its reader would.
fn frame(replica: &mut Replication, link: LinkId, framer: &mut Framer, bytes: &[u8]) {
    framer.input().extend_from_slice(bytes);
    if let Some(frame) = framer.next_frame() {
        replica.frame_received(link, QueuedFrame::new(frame, &replica.router.clone()));
    }
}

/// Performs the actions that need no peer. Returns whether a snapshot started.
fn perform(replication: &mut Replication) -> bool {
    let mut began = false;
    loop {
        let actions = replication.take_actions();
        if actions.is_empty() {
            return began;
        }
        for action in actions {
            match action {
                Action::Stand(_) => replication.stood(),
                Action::Send(link, bytes) => replication.sent(link, bytes.len()),
                Action::Follow(link) => replication.log().attach(link, Arc::new(TestSink::default())),
                Action::Cut(_) => began = true,
                _ => {}
            }
        }
    }
}

#[test]
fn keepalives_do_not_extend_sync_delay() {
    let mut replication = primary(5000);
    let info = ReplicaInfo { knows_end_mark: true, psync2: true, ..ReplicaInfo::default() };
    let link = replication.new_link();
    replication.synchronise(link, info, None, &[]);
    let began = (0..100).find(|tick| {
        replication.tick(tick * 100);
        perform(&mut replication)
    });
    assert_eq!(began, Some(50));
}

#[test]
fn online_replica_is_published_immediately() {
    for diskless in [true, false] {
        let mut replication = primary(0);
        (replication.options.min_replicas, replication.options.diskless) = (1, diskless);
        let link = replication.new_link();
        let info = ReplicaInfo { knows_end_mark: true, ..ReplicaInfo::default() };
        replication.synchronise(link, info, None, &[]);
        assert!(perform(&mut replication));
        replication.cut_reached(FIRST_SNAPSHOT);
        replication.snapshot_part(FIRST_SNAPSHOT, CoreId(0), Vec::new(), 0, true);
        for action in replication.take_actions() {
            if let Action::ReadKept(link, _, count) = action {
                replication.kept_read(link, vec![0; count].into());
            }
        }
        assert!(replication.info().contains("state=online"), "diskless: {diskless}");
        assert!(replication.is_followed() && replication.node_state.good_replicas == 1, "diskless: {diskless}");
    }
}

#[test]
fn clients_pause_until_cores_confirm_state() {
    let mut replication = primary(0);
    let emitted = |replication: &mut Replication| {
        let actions = replication.take_actions().into_iter();
        let node_states = actions.filter_map(|action| match action {
            Action::Stand(node_state) => Some((node_state.replica, node_state.loading, node_state.waits)),
            _ => None,
        });
        node_states.collect::<Vec<_>>()
    };
    let confirm_state = |replication: &mut Replication| {
        replication.stood();
        emitted(replication)
    };
    replication.follow(Some(("a".to_owned(), 1)));
    assert_eq!(emitted(&mut replication), [(true, false, PausedClients::Nobody)]);
    assert_eq!(confirm_state(&mut replication), []);
    replication.follow(None);
    assert_eq!(emitted(&mut replication), [(false, false, PausedClients::Writers)]);
    assert_eq!(confirm_state(&mut replication), [(false, false, PausedClients::Nobody)]);
    assert!(!replication.is_settled());
    assert_eq!(confirm_state(&mut replication), []);
    replication.set_disk(Disk { loading: true, ..Disk::default() });
    assert_eq!(emitted(&mut replication), [(false, true, PausedClients::Nobody)]);
    replication.set_disk(Disk::default());
    assert_eq!(emitted(&mut replication), [(false, false, PausedClients::Everybody)]);
    assert_eq!(confirm_state(&mut replication), []);
    assert_eq!(confirm_state(&mut replication), [(false, false, PausedClients::Nobody)]);
}

// ---- Multi-node tests.

/// Simulated nodes and their connections. A node's index is its port.
struct World {
    nodes: Vec<Replication>,
    /// The peer of each endpoint, or `None` before PSYNC.
    links: HashMap<(usize, LinkId), Option<(usize, LinkId)>>,
    framers: HashMap<(usize, LinkId), Framer>,
    writes_paused: Vec<bool>,
    spool_files: Vec<Vec<u8>>,
    load_result: Result<Db, String>,
    now: u64,
}

impl World {
    fn new(nodes: usize) -> World {
        let nodes: Vec<Replication> = (0..nodes).map(|number| node(number as u64)).collect();
        let (writes_paused, spool_files) = (vec![false; nodes.len()], vec![Vec::new(); nodes.len()]);
        let mut world = World {
            nodes,
            links: HashMap::new(),
            framers: HashMap::new(),
            writes_paused,
            spool_files,
            load_result: Ok(Db(0)),
            now: 0,
        };
        world.advance(0);
        world
    }

    /// Advances the time and performs the resulting actions.
    fn advance(&mut self, milliseconds: u64) {
        for _ in 0..=milliseconds / 100 {
            for node in 0..self.nodes.len() {
                self.nodes[node].tick(self.now);
                let writes_paused = self.writes_paused[node];
                self.nodes[node].advance_failover(writes_paused);
            }
            self.settle();
            self.now += 100;
        }
    }

    fn settle(&mut self) {
        while let Some((node, actions)) = self.nodes.iter_mut().enumerate().find_map(|(node, replication)| {
            let actions = replication.take_actions();
            (!actions.is_empty()).then_some((node, actions))
        }) {
            actions.into_iter().for_each(|action| self.perform(node, action));
        }
        let mut streams = self.links.keys().map(|&(node, link)| (node, link, pull(&self.nodes[node], link)));
        match streams.find(|(.., bytes)| !bytes.is_empty()) {
            Some((node, link, bytes)) => {
                self.deliver(node, link, &bytes);
                self.settle();
            }
            None => self.nodes.iter().for_each(Replication::check_invariants),
        }
    }

    fn perform(&mut self, node: usize, action: Action) {
        let replication = &mut self.nodes[node];
        match action {
            Action::Stand(_) => replication.stood(),
            Action::Connect(link, _, _) => {
                self.links.insert((node, link), None);
                replication.opened(link);
            }
            Action::Send(link, bytes) => {
                replication.sent(link, bytes.len());
                self.deliver(node, link, &bytes);
            }
            Action::Follow(link) => replication.log().attach(link, Arc::new(TestSink::default())),
            Action::StartFraming(link, _, db, first) => frame(
                replication,
                link,
                self.framers.entry((node, link)).insert_entry(Framer::new(db)).get_mut(),
                &first.concat(),
            ),
            Action::AtCut(_) => replication.resume_log(),
            Action::Keep(bytes) => {
                replication.kept(bytes.len());
                self.spool_files[node].extend(bytes);
            }
            Action::ForgetKept => self.spool_files[node].clear(),
            Action::ReadKept(link, from, count) => {
                replication.kept_read(link, self.spool_files[node][from as usize..][..count].to_vec().into())
            }
            Action::HearOut(link) => {
                self.perform(node, Action::Close(link));
                self.nodes[node].closed(link, "drained");
            }
            Action::Close(link) => {
                if let Some(Some((other, remote_link))) = self.links.remove(&(node, link)) {
                    self.links.remove(&(other, remote_link));
                    self.nodes[other].closed(remote_link, "the other side closed it");
                }
            }
            Action::Cut(number) => {
                submit_cut(replication, number);
                replication.snapshot_part(number, CoreId(0), b"keys".to_vec(), 0, true);
            }
            Action::EndLoad => replication.loaded(self.load_result.clone().map(|db| upstream::LoadedSnapshot {
                db,
                skipped: 0,
                diverged: false,
            })),
            Action::Apply(number, _) => replication.applied(number),
            Action::CountKeys => replication.counted(0),
            Action::HoldWrites(hold) => self.writes_paused[node] = hold,
            Action::Copy(primary) => replication.follow(primary),
            _ => {}
        }
    }

    /// Delivers bytes to the peer, or to the simulated handshake before PSYNC.
    fn deliver(&mut self, node: usize, link: LinkId, bytes: &[u8]) {
        match self.links.get(&(node, link)) {
            Some(Some((other, remote_link))) => match self.framers.get_mut(&(*other, *remote_link)) {
                Some(framer) => frame(&mut self.nodes[*other], *remote_link, framer, bytes),
                None => self.nodes[*other].received(*remote_link, bytes.to_vec()),
            },
            Some(None) => self.reply_to_handshake(node, link, bytes),
            None => {}
        }
    }

    fn reply_to_handshake(&mut self, node: usize, link: LinkId, bytes: &[u8]) {
        let text = String::from_utf8_lossy(bytes).into_owned();
        let args: Vec<&str> = text.split("\r\n").skip(2).step_by(2).collect();
        match args.as_slice() {
            ["PING"] => self.nodes[node].received(link, "+PONG\r\n"),
            ["PSYNC", id, next, ..] => {
                let other = usize::from(self.nodes[node].upstream().map_or(0, Upstream::port));
                if args.contains(&"FAILOVER") {
                    assert!(self.nodes[other].is_history(id.as_bytes()));
                    self.nodes[other].follow(None);
                    self.settle();
                }
                let from = Some((id.as_bytes(), next.parse().unwrap()));
                if self.nodes[other].refusal_from(from).is_some() {
                    return self.nodes[node].received(link, "-NOMASTERLINK\r\n");
                }
                let remote_link = self.nodes[other].new_link();
                self.links.insert((node, link), Some((other, remote_link)));
                self.links.insert((other, remote_link), Some((node, link)));
                let info = ReplicaInfo {
                    ip: "host".into(),
                    port: node as u16,
                    knows_end_mark: true,
                    psync2: true,
                    ..ReplicaInfo::default()
                };
                self.nodes[other].synchronise(remote_link, info, from, &[]);
            }
            _ => self.nodes[node].received(link, "+OK\r\n"),
        }
    }

    fn follow(&mut self, node: usize, primary: usize) {
        self.nodes[node].follow(Some(("host".into(), primary as u16)));
        self.advance(7000);
        assert!(self.nodes[node].upstream().unwrap().is_up());
    }

    /// Commits a client write on `node`.
    fn write(&mut self, node: usize) {
        submit_write(&mut self.nodes[node], 0);
        self.settle();
    }

    fn syncs(&self, node: usize) -> [u64; 3] {
        self.nodes[node].counters.all()
    }
}

fn node(number: u64) -> Replication {
    let mut node = primary(5000);
    node.history = ReplicationIds::new(Xoshiro256PlusPlus::seed_from_u64(number));
    node
}

#[test]
fn chained_replicas_resume_after_disconnect() {
    let mut world = World::new(3);
    world.follow(1, 0);
    world.follow(2, 1);
    world.write(0);
    world.advance(2000);
    let offset = world.nodes[0].offset();
    assert!(offset > 0 && world.nodes.iter().all(|node| node.offset() == offset));
    let link = world.nodes[0].replicas()[0].link;
    world.perform(0, Action::Close(link));
    world.nodes[0].closed(link, "a test");
    world.write(0);
    world.advance(3000);
    assert!(world.nodes.iter().all(|node| node.offset() == world.nodes[0].offset()));
    assert_eq!((world.syncs(0), world.syncs(1)[0]), ([1, 1, 1], 1));
}

#[test]
fn failover_swaps_roles_without_full_sync() {
    let mut world = World::new(3);
    world.follow(1, 0);
    world.follow(2, 0);
    world.write(0);
    assert!(world.nodes[1].fail_over(None, None, false).is_err());
    assert!(world.nodes[0].fail_over(Some(("host".into(), 7)), None, false).is_err());
    world.nodes[0].fail_over(Some(("host".into(), 1)), None, false).unwrap();
    assert!(world.nodes[0].fail_over(None, None, false).is_err());
    world.settle();
    assert!(world.writes_paused[0], "writes are paused during the failover");
    world.advance(3000);
    assert!(!world.writes_paused[0] && !world.nodes[0].is_failing_over());
    assert!(world.nodes[0].is_replica() && !world.nodes[1].is_replica());
    world.write(1);
    world.advance(3000);
    assert_eq!(world.nodes[0].offset(), world.nodes[1].offset());
    assert_eq!((world.syncs(1)[0], world.syncs(1)[1]), (0, 1));
}

#[test]
fn failover_aborts_on_timeout_or_request() {
    let mut world = World::new(2);
    world.follow(1, 0);
    world.nodes[0].fail_over(None, Some(1000), false).unwrap();
    world.settle();
    // The data cores never confirm the write pause.
    world.writes_paused[0] = false;
    world.advance(400);
    assert!(world.nodes[0].is_failing_over());
    world.advance(1000);
    assert!(!world.nodes[0].is_failing_over() && !world.nodes[0].is_replica());
    world.nodes[0].fail_over(None, None, false).unwrap();
    world.nodes[0].abort_failover().unwrap();
    assert!(world.nodes[0].abort_failover().is_err());
}

#[test]
fn restart_from_snapshot_allows_partial_resync() {
    let mut world = World::new(2);
    world.follow(1, 0);
    world.write(0);
    world.advance(2000);
    let saved_position = |node: &mut Replication| {
        node.cut_for_file(1 << 63);
        node.take_actions();
        submit_cut(node, 1 << 63);
        let emitted = node.take_actions().into_iter().find_map(|action| match action {
            Action::FileCut(_, position) => Some(position),
            _ => None,
        });
        node.resume_log();
        emitted.flatten().expect("the snapshot has a stream position")
    };
    // After the primary restarts, its replica resumes and deletes the keys that expired meanwhile.
    let position = saved_position(&mut world.nodes[0]);
    assert_eq!((&position.id, position.offset), (&world.nodes[1].history.id, world.nodes[1].offset()));
    world.nodes[0] = node(7);
    world.nodes[0].resume(position, false, &[(Db(2), b"dead".to_vec())]);
    let links: Vec<(usize, LinkId)> = world.links.drain().map(|(endpoint, _)| endpoint).collect();
    links.into_iter().filter(|(node, _)| *node == 1).for_each(|(_, link)| world.nodes[1].closed(link, "a test"));
    world.advance(3000);
    assert_eq!(world.nodes[1].offset(), world.nodes[0].offset());
    assert_eq!(world.syncs(0), [0, 1, 0]);
    // A restarted replica also resumes.
    let position = saved_position(&mut world.nodes[1]);
    (world.nodes[1], world.framers) = (node(8), HashMap::new());
    world.links.clear();
    world.nodes[1].follow(Some(("host".into(), 0)));
    world.nodes[1].resume(position, true, &[]);
    world.advance(3000);
    assert_eq!((world.syncs(0), world.nodes[1].offset()), ([0, 2, 0], world.nodes[0].offset()));
}

/// Runs a handshake in which the primary replies `psync` to PSYNC. Returns the link.
fn finish_handshake(replica: &mut Replication, psync: &str) -> LinkId {
    replica.follow(Some(("host".into(), 9)));
    let mut link = None;
    for _ in 0..5 {
        for action in replica.take_actions() {
            match action {
                Action::Stand(_) => replica.stood(),
                Action::Connect(number, ..) => {
                    link = Some(number);
                    replica.opened(number);
                }
                _ => {}
            }
        }
    }
    let link = link.expect("the replica has connected");
    for line in ["+PONG\r\n", "+OK\r\n+OK coreslot\r\n", psync] {
        replica.received(link, line.as_bytes().to_vec());
    }
    link
}

/// Returns the numbers of the dispatched windows.
fn windows(replica: &mut Replication) -> Vec<u64> {
    let actions = replica.take_actions().into_iter();
    actions.filter_map(|action| if let Action::Apply(number, _) = action { Some(number) } else { None }).collect()
}

#[test]
fn promotion_waits_for_received_commands() {
    for link_breaks in [true, false] {
        let mut replica = node(1);
        let link = finish_handshake(&mut replica, "+CONTINUE\r\n");
        assert!(replica.upstream().expect("the replica has a primary").is_up());
        let (command, framer) = (SET, &mut Framer::default());
        let count = 2 * limits::PIECES_UNDER_WAY as u64;
        (0..count).for_each(|_| frame(&mut replica, link, framer, command));
        // An incomplete command.
        frame(&mut replica, link, framer, &command[..9]);
        let mut in_flight = windows(&mut replica);
        assert_eq!(in_flight.len(), limits::PIECES_UNDER_WAY);
        if link_breaks {
            replica.closed(link, "a test");
            in_flight.extend(windows(&mut replica));
        }
        replica.follow(None);
        let mut rest = count;
        if !link_breaks {
            // The input buffered in the socket is still read.
            assert!(
                replica
                    .take_actions()
                    .iter()
                    .any(|action| matches!(action, Action::HearOut(drained) if *drained == link))
            );
            frame(&mut replica, link, framer, &command[9..]);
            in_flight.extend(windows(&mut replica));
            rest += 1;
        }
        let mut done = 0;
        while let Some(window) = in_flight.pop() {
            assert!(replica.is_leaving(), "the role change waits until all windows are applied");
            replica.applied(window);
            in_flight.extend(windows(&mut replica));
            done += 1;
            if !link_breaks && in_flight.is_empty() {
                assert!(replica.is_leaving(), "the role change waits until the link is drained");
                replica.closed(link, "drained");
            }
        }
        assert!(done > 1 && !replica.is_replica());
        assert_eq!(replica.offset(), rest * command.len() as u64);
    }
}

#[test]
fn reconnect_waits_for_received_commands() {
    let mut replica = node(1);
    let link = finish_handshake(&mut replica, "+CONTINUE\r\n");
    let (command, framer) = (SET, &mut Framer::default());
    (0..20).for_each(|_| frame(&mut replica, link, framer, command));
    replica.closed(link, "a test");
    let mut in_flight = windows(&mut replica);
    while let Some(window) = in_flight.pop() {
        replica.tick(1000);
        replica.applied(window);
        for action in replica.take_actions() {
            match action {
                Action::Apply(number, _) => in_flight.push(number),
                Action::Connect(..) => assert!(replica.offset() == 20 * command.len() as u64),
                Action::Stand(_) => replica.stood(),
                _ => {}
            }
        }
    }
    assert_eq!(replica.offset(), 20 * command.len() as u64);
}

#[test]
fn replica_without_snapshot_requests_full_sync() {
    let mut world = World::new(2);
    world.nodes[1].follow(Some(("host".into(), 0)));
    world.nodes[1].force_full_sync();
    world.advance(7000);
    assert_eq!(world.syncs(0), [1, 0, 0], "no partial resync was requested");
    // A former primary requests its own position, which the new primary may share.
    world.nodes[1].follow(None);
    world.nodes[1].follow(Some(("host".into(), 0)));
    world.advance(7000);
    assert_eq!(world.syncs(0)[0] + world.syncs(0)[1], 2);
}

#[test]
fn wait_covers_only_writes_before_last_reply() {
    let mut world = World::new(2);
    world.follow(1, 0);
    let write = |world: &mut World, made_ns: u64| submit_write(&mut world.nodes[0], made_ns);
    let wait_reply = |node: &mut Replication| {
        let mut actions = node.take_actions().into_iter();
        actions.find_map(|action| if let Action::Waited(_, count) = action { Some(count) } else { None })
    };
    write(&mut world, 1_000_000_000);
    world.settle();
    world.advance(2000);
    // This write stays in flight.
    write(&mut world, 2_000_000_000);
    let primary = &mut world.nodes[0];
    primary.take_actions();
    primary.wait(1, 1, 0, 1_500_000_000);
    assert_eq!(wait_reply(primary), Some(1));
    primary.wait(2, 1, 0, 0);
    assert_eq!(wait_reply(primary), Some(1), "a client without a reply has written nothing");
    primary.wait(3, 1, 0, 2_500_000_000);
    assert_eq!(wait_reply(primary), None);
}

#[test]
fn replica_outside_stream_is_disconnected() {
    let mut replication = primary(0);
    let link = replication.new_link();
    replication.synchronise(link, ReplicaInfo { knows_end_mark: true, ..ReplicaInfo::default() }, None, &[]);
    perform(&mut replication);
    replication.cut_reached(FIRST_SNAPSHOT);
    replication.snapshot_part(FIRST_SNAPSHOT, CoreId(0), Vec::new(), 0, true);
    replication.received(link, "*3\r\n$8\r\nREPLCONF\r\n$3\r\nACK\r\n$1\r\n0\r\n");
    perform(&mut replication);
    assert_eq!(replication.replicas().len(), 1);
    replication.resume(SnapshotFacts { db: 0, id: "a".repeat(40), offset: 33_050, diverged: false }, false, &[]);
    replication.feed_replicas();
    assert!(replication.take_actions().iter().any(|action| matches!(action, Action::Close(closed) if *closed == link)));
    assert!(replication.replicas().is_empty());
}
