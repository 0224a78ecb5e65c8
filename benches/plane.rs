//! Measures a data core's user-space cost per command, from pipelined request bytes to replies.
//!
//! The `_hop` scenarios use two cores, and include the work of both cores and the cost of the queues between them. The clients
//! connect to one core, and the other core owns every key (`get_hop`) or half of the keys (`get_half_hop`). In each event loop
//! iteration, one client sends a pipeline; in the `busy` scenarios, several clients do.
//!
//! `cargo bench --bench plane` reports wall time; `valgrind --tool=callgrind --toggle-collect='*measured*' BENCH get 100`
//! counts instructions (BENCH: the binary that `cargo bench --no-run` prints). `BENCH scaling set 64` runs 64 cores in cluster
//! mode on one thread, each with the same load: see [`run_scaling`].

use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot, CoreId};
use coreslot_cluster::Cluster;
use coreslot_cluster::options::Options;
use coreslot_contract::settings::Settings;
use coreslot_mesh::{Endpoint, Mesh};
use coreslot_plane::client::NO_SEGMENT;
use coreslot_plane::memory_limit::usage::SharedState;
use coreslot_plane::message::{Ends, Message, ThreadId};
use coreslot_plane::registry::Registry;
use coreslot_plane::{NodeFacts, Now, Plane, PlaneOptions};
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Store, StoreOptions};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

const COMMANDS: usize = 1_000_000;

/// The approximate number of keys on the remote core.
const HOP_KEYS: u64 = 200_000;

/// Set for a single scenario, whose instructions are counted. Those hardly depend on the number of keys, and callgrind is slow.
static IS_COUNTING: OnceLock<()> = OnceLock::new();

fn key_count(full: u64) -> u64 {
    if IS_COUNTING.get().is_some() { full.min(4000) } else { full }
}

/// Returns the elapsed time, slowed about 1000-fold so that a script does not exhaust its time slice under callgrind.
fn clock() -> u64 {
    static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
    START.elapsed().as_nanos() as u64 >> 10
}

/// Creates one data plane for each of a node's `cores` data cores.
fn planes(cores: usize, cluster_enabled: bool) -> Vec<Plane> {
    let hasher = KeyHasher::new(1);
    let facts = NodeFacts {
        run_id: String::new(),
        os: String::new(),
        executable: String::new(),
        config_file: String::new(),
        pid: 1,
        started: 0,
        total_memory: 0,
    };
    let (facts, common) = (Arc::new(facts), SharedState::default());
    let settings = Arc::new(Settings { cluster_enabled, ..Settings::default() });
    let cluster = Cluster::new(Options::default(), Xoshiro256PlusPlus::seed_from_u64(1)).expect("defaults are valid");
    let mut topology = cluster.topology();
    topology.owners.fill(topology.me);
    topology.down = None;
    let topology = Arc::new(topology);
    let registry: &'static Registry = Box::leak(Box::new(Registry::new()));
    let plane = |core: usize| {
        let options = PlaneOptions {
            core: CoreId(core as u8),
            cores,
            owners: OwnerMap::even(cores),
            hasher,
            clock,
            seed: 1,
            wall_clock: || 0,
            cpu_clock: || 0,
            facts: facts.clone(),
            common: common.clone(),
        };
        let store = Store::new(StoreOptions { databases: 16, hasher, seed: 1 });
        let mut plane = Plane::new(options, settings.clone(), topology.clone(), registry, store);
        plane.now = Now { unix_ms: 1_700_000_000_000, mono_ns: 0 };
        plane
    };
    (0..cores).map(plane).collect()
}

/// A data core without its sockets.
struct Core {
    plane: Plane,
    endpoint: Endpoint<Message>,
}

impl Core {
    fn has_pending_replies(&self) -> bool {
        self.plane.clients.iter().any(|client| !client.queue.is_empty())
    }

    /// Ends an event loop iteration, and flushes the messages for other cores.
    fn flush_messages(&mut self) {
        if self.plane.end_turn() {
            self.endpoint.order_next_flush();
        }
        for (to, message) in self.plane.outbox.queue().drain(..) {
            assert!(self.endpoint.push(to.into(), message).is_ok(), "the queue has room");
        }
        self.endpoint.flush(|_| {});
    }

    /// Handles the messages from other cores, and returns their number.
    fn take_messages(&mut self, bump: &Bump) -> usize {
        let mut count = 0;
        self.endpoint.look();
        while let Some((from, message)) = self.endpoint.take() {
            self.plane.set_stamp(self.endpoint.stamp());
            self.plane.message(ThreadId::at(from), message, bump);
            count += 1;
        }
        count
    }
}

/// Each scenario's name, setup command (run per key), measured command and key count. `K` is the current key, `R` a random key,
/// `V` a 64-byte value and `N` a random number. Commands separated by semicolons are measured as a single request.
const SCENARIOS: &[(&str, &str, &str, u64)] = &[
    ("get", "SET K V", "GET K", 200_000),
    ("set", "SET K V", "SET K V", 200_000),
    ("incr", "SET K 1", "INCR K", 200_000),
    ("mset10", "SET K V", "MSET {k}0 V {k}1 V {k}2 V {k}3 V {k}4 V {k}5 V {k}6 V {k}7 V {k}8 V {k}9 V", 1),
    ("lpush", "LPUSH K V", "LPUSH K V", 1),
    ("lpop", "LPUSH K V V V V V V V V V V", "LPOP K", 200_000),
    ("lrange100", "LPUSH K x", "LRANGE K 0 99", 1),
    ("hset", "HSET K field0 V", "HSET K fieldN V", 1),
    ("hget", "HSET K field1 V field2 V field3 V", "HGET K field2", 200_000),
    ("sadd", "SADD K x", "SADD K elementN", 1),
    ("spop", "SADD K a b c d e f g h i j", "SPOP K", 200_000),
    ("zadd", "ZADD K 1 x", "ZADD K N elementN", 1),
    ("zrange", "ZADD K 1 a 2 b 3 c 4 d 5 e", "ZRANGE K 0 2", 200_000),
    ("xadd", "XADD K * f v", "XADD K * myfield V", 1),
    ("eval", "SET K V", "EVAL return\u{a0}redis.call('get',KEYS[1]) 1 K", 200_000),
    ("expire", "SET K V", "EXPIRE K 1000", 200_000),
    ("mget10", "SET K V", "MGET R R R R R R R R R R", 100_000),
    ("bitfield", "SETBIT K 800000 1", "BITFIELD K INCRBY u8 N 1", 1),
    ("pfadd", "PFADD counted K", "PFADD counted K", 100_000),
    ("hget_large", "HSET hash K V", "HGET hash K", 100_000),
    ("hset_large", "HSET hash K V", "HSET hash K V", 100_000),
    ("hincrby", "HSET K f:0 10 f:1 11 f:2 12 f:3 13 f:4 14 f:5 1005 f:6 16", "HINCRBY K f:5 1", 10_000),
    ("sadd_large", "SADD set K", "SADD set K", 100_000),
    ("sinter", "SADD left K;SADD right elementN", "SINTER left right", 200),
    ("zincrby", "ZINCRBY points 1 K", "ZINCRBY points 1 K", 100_000),
    ("zrange_large", "ZADD scores N K", "ZRANGE scores 0 9", 100_000),
    ("xreadgroup", "XADD K 1-1 f V;XGROUP CREATE K g 0", CONSUME, 2000),
    ("multi10", "SET K 1", "MULTI;INCR R;INCR R;INCR R;INCR R;INCR R;INCR R;INCR R;INCR R;INCR R;INCR R;EXEC", 100_000),
    ("get_hop", "SET K V", "GET K", HOP_KEYS),
    ("set_hop", "SET K V", "SET K V", HOP_KEYS),
    ("get_busy_hop", "SET K V", "GET K", HOP_KEYS),
    ("set_busy_hop", "SET K V", "SET K V", HOP_KEYS),
    ("get_half_busy_hop", "SET K V", "GET K", HOP_KEYS),
    ("get_half_hop", "SET K V", "GET K", HOP_KEYS),
    ("set_half_hop", "SET K V", "SET K V", HOP_KEYS),
    ("mget10_half_hop", "SET K V", "MGET R R R R R R R R R R", HOP_KEYS),
];

/// The commands of the `xreadgroup` scenario. They first rewind the consumer group, so that every read can return the same
/// entry.
const CONSUME: &str = "XGROUP SETID K g 0;XREADGROUP GROUP g c COUNT 1 STREAMS K >;XACK K g 1-1";

/// Returns the key name for a key number.
fn name_of(key: u64) -> String {
    format!("memtier-{key:08}")
}

/// Expands the placeholders in `template`, and returns the commands encoded as RESP.
fn command(template: &str, key: u64, random: &mut Xoshiro256PlusPlus) -> Vec<u8> {
    if template.contains(';') {
        return template.split(';').flat_map(|one| command(one, key, random)).collect();
    }
    let number = random.next_u64() % 100_000;
    let args = template.split(' ').map(|arg| match arg {
        "K" => name_of(key),
        "{K}" => format!("{{{}}}", name_of(key)),
        "R" => name_of(random.next_u64() % key_count(100_000)),
        "V" => "x".repeat(64),
        "N" => number.to_string(),
        arg => arg
            .replace("fieldN", &format!("field{number}"))
            .replace("elementN", &format!("element:{number:012}"))
            .replace('\u{a0}', " "),
    });
    let args: Vec<String> = args.collect();
    let bulks: String = args.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
    format!("*{}\r\n{bulks}", args.len()).into_bytes()
}

#[inline(never)]
fn measured(plane: &mut Plane, client: ClientRef, pipelines: &[Vec<u8>], bump: &mut Bump) {
    for bytes in pipelines {
        plane.received(client.index, bytes, bump);
        plane.output.replies.close();
        plane.output.replies.clear();
        plane.clients.get_mut(client).expect("the client is still connected").segment = NO_SEGMENT;
        bump.reset();
    }
}

/// Runs the pipelines on two cores, with `clients` clients sending in each event loop iteration.
#[inline(never)]
fn measured_hops(cores: &mut [Core], clients: usize, pipelines: &[Vec<u8>], bump: &mut Bump) {
    let [local, remote] = cores else { unreachable!("two cores") };
    for turn in pipelines.chunks(clients) {
        turn.iter().zip(0..).for_each(|(bytes, client)| local.plane.received(ClientSlot(client), bytes, bump));
        local.flush_messages();
        remote.take_messages(bump);
        remote.flush_messages();
        local.take_messages(bump);
        // The replies for a core's own keys can also pass through the mesh, so flush and receive once more if any are missing.
        if local.has_pending_replies() {
            local.flush_messages();
            local.take_messages(bump);
        }
        local.plane.output.replies.close();
        assert!(local.plane.output.replies.segments.len() == turn.len() && !local.has_pending_replies());
        local.plane.output.replies.clear();
        (0..turn.len()).for_each(|client| local.plane.clients[ClientSlot(client as u32)].segment = NO_SEGMENT);
        bump.reset();
    }
}

/// Runs a scenario on two cores. The core that serves the clients owns none or half of the keys.
fn run_hops(scenario: &(&str, &str, &str, u64), depth: usize, commands: usize) {
    let (name, fill, template, _) = *scenario;
    let owners = OwnerMap::even(2);
    let owner = |key: u64| owners.of(Slot::of_key(name_of(key).as_bytes())).index();
    let keys: Vec<u64> = (0..2 * key_count(HOP_KEYS)).filter(|key| name.contains("half") || owner(*key) == 1).collect();
    let mut cores: Vec<Core> = planes(2, false)
        .into_iter()
        .zip(Mesh::new(1024, clock).begin(3).into_iter().skip(1))
        .map(|(plane, endpoint)| Core { plane, endpoint })
        .collect();
    let (mut random, mut bump) = (Xoshiro256PlusPlus::seed_from_u64(7), Bump::new());
    let client = ClientRef { index: ClientSlot(0), generation: 1 };
    // The `busy` scenarios model one of two saturated cores, so they use half as many clients as `scripts/bench`.
    let clients = match depth {
        _ if !name.contains("busy") => 1,
        1 => 25,
        2..100 => 10,
        _ => 5,
    };
    for (core, index) in (0..2).flat_map(|core| (0..clients).map(move |index| (core, ClientSlot(index as u32)))) {
        cores[core].plane.connected(ClientRef { index, ..client }, Ends { local: true, ..Ends::default() }, 1);
    }
    for key in &keys {
        run_setup(&mut cores[owner(*key)].plane, client, &command(fill, *key, &mut random), &mut bump);
    }
    let mut each = || command(template, keys[random.next_u64() as usize % keys.len()], &mut random);
    let pipelines: Vec<_> = (0..commands / depth).map(|_| (0..depth).flat_map(|_| each()).collect()).collect();
    let started = Instant::now();
    measured_hops(&mut cores, clients, &pipelines, &mut bump);
    let each = started.elapsed().as_nanos() as f64 / (pipelines.len() * depth) as f64;
    println!("{name:10} pipeline {depth:3}: {each:8.1} ns a command");
}

const SCALING_REQUESTS: usize = 40_960;
const CLIENTS_PER_CORE: usize = 10;

/// Sends one pipeline from each client, and runs all cores until every request has its reply. Returns the number of messages
/// that the cores exchanged.
fn serve_wave(cores: &mut [Core], pipelines: &[Vec<u8>], bump: &mut Bump) -> usize {
    let (mut messages, mut inputs) = (0, pipelines.chunks(CLIENTS_PER_CORE));
    while inputs.len() > 0 || cores.iter_mut().any(|core| core.endpoint.has_messages()) {
        for core in cores.iter_mut() {
            messages += core.take_messages(bump);
            inputs
                .next()
                .into_iter()
                .flatten()
                .zip(0..)
                .for_each(|(bytes, at)| core.plane.received(ClientSlot(at), bytes, bump));
            core.flush_messages();
            let Plane { output, clients, .. } = &mut core.plane;
            assert!(!output.replies.bytes.starts_with(b"-"), "{}", output.replies.bytes.escape_ascii());
            output.replies.close();
            output.replies.segments.iter().for_each(|segment| clients[segment.client.index].segment = NO_SEGMENT);
            output.replies.clear();
            bump.reset();
        }
    }
    assert!(cores.iter().all(|core| !core.has_pending_replies()));
    messages
}

#[inline(never)]
fn measured_waves(cores: &mut [Core], pipelines: &[Vec<u8>], bump: &mut Bump) -> usize {
    pipelines.chunks(cores.len() * CLIENTS_PER_CORE).map(|wave| serve_wave(cores, wave, bump)).sum()
}

/// Runs the workload `name` on `count` cores, with random keys, one subscriber, and no replica or AOF. Prints the average
/// number of cross-core messages per request.
fn run_scaling(name: &str, count: usize) {
    let (template, depth) = match name {
        "get" => ("GET K", 16),
        "set" => ("SET K V", 16),
        "script" => ("EVAL return\u{a0}redis.call('incr',KEYS[1]..':id') 1 {K}", 1),
        "publish" => ("PUBLISH news V", 16),
        _ => panic!("choose get, set, script or publish"),
    };
    // Set an address space limit, which makes the stores reserve address space on demand. Under Valgrind, there is not enough
    // for 64 stores to reserve their maximum in advance.
    let limit = rlimit::Resource::AS.get_soft().expect("the limit is readable").min(1 << 40);
    rlimit::Resource::AS.set(limit, limit).expect("a limit can be lowered");
    let endpoints = Mesh::new(128, clock).begin(count + 1).into_iter().skip(1);
    let mut cores: Vec<Core> =
        planes(count, true).into_iter().zip(endpoints).map(|(plane, endpoint)| Core { plane, endpoint }).collect();
    let (mut random, mut bump) = (Xoshiro256PlusPlus::seed_from_u64(7), Bump::new());
    let client = |index: usize| ClientRef { index: ClientSlot(index as u32), generation: 1 };
    for core in &mut cores {
        (0..=CLIENTS_PER_CORE)
            .for_each(|index| core.plane.connected(client(index), Ends { local: true, ..Ends::default() }, 1));
    }
    run_setup(&mut cores[0].plane, client(CLIENTS_PER_CORE), b"SUBSCRIBE news\r\n", &mut bump);
    let mut pipelines = |template: &str| -> Vec<Vec<u8>> {
        let mut each = || command(template, random.next_u64() % 10_000, &mut random);
        (0..SCALING_REQUESTS / depth).map(|_| (0..depth).flat_map(|_| each()).collect()).collect()
    };
    // Warm up: create the keys, and grow the buffers of all batches to their working size.
    let fill = if name == "get" { pipelines("SET K V") } else { Vec::new() };
    for wave in [fill, pipelines(template)].concat().chunks(count * CLIENTS_PER_CORE) {
        serve_wave(&mut cores, wave, &mut bump);
    }
    let messages = measured_waves(&mut cores, &pipelines(template), &mut bump);
    println!("{SCALING_REQUESTS} requests, {:.3} messages each", messages as f64 / SCALING_REQUESTS as f64);
}

fn run(scenario: &(&str, &str, &str, u64), depth: usize, commands: usize) {
    let (name, fill, template, keys) = *scenario;
    if name.ends_with("_hop") {
        return run_hops(scenario, depth, commands);
    }
    let mut random = Xoshiro256PlusPlus::seed_from_u64(7);
    let mut plane = planes(1, false).remove(0);
    let mut bump = Bump::new();
    let client = ClientRef { index: ClientSlot(0), generation: 1 };
    plane.connected(client, Ends { local: true, ..Ends::default() }, 1);
    let keys = key_count(keys);
    let filled = if keys == 1 { 100 } else { keys };
    for key in 0..filled {
        let bytes = command(fill, key % keys, &mut random);
        run_setup(&mut plane, client, &bytes, &mut bump);
    }
    let mut each = || command(template, random.next_u64() % keys, &mut random);
    let pipelines: Vec<_> = (0..commands / depth).map(|_| (0..depth).flat_map(|_| each()).collect()).collect();
    let started = Instant::now();
    measured(&mut plane, client, &pipelines, &mut bump);
    assert!(plane.clients[client.index].input.is_empty(), "all commands were executed");
    let each = started.elapsed().as_nanos() as f64 / (pipelines.len() * depth) as f64;
    println!("{name:10} pipeline {depth:3}: {each:8.1} ns a command");
}

/// Runs a setup command. It must succeed, or the benchmark would measure error replies.
fn run_setup(plane: &mut Plane, client: ClientRef, bytes: &[u8], bump: &mut Bump) {
    plane.received(client.index, bytes, bump);
    assert!(!plane.output.replies.bytes.starts_with(b"-"), "{}", plane.output.replies.bytes.escape_ascii());
    plane.output.replies.clear();
    plane.clients.get_mut(client).expect("the client is still connected").segment = NO_SEGMENT;
    bump.reset();
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with('-')).collect();
    if let [mode, name, cores] = args.as_slice()
        && mode == "scaling"
    {
        return run_scaling(name, cores.parse().expect("a number of cores"));
    }
    if let [name, depth] = args.as_slice() {
        let scenario = SCENARIOS.iter().find(|each| each.0 == name).expect("a scenario of this file");
        IS_COUNTING.get_or_init(|| ());
        return run(scenario, depth.parse().expect("a pipeline depth"), 8000);
    }
    for scenario in SCENARIOS {
        for depth in [1, 16, 100] {
            run(scenario, depth, COMMANDS / 5);
        }
    }
}
