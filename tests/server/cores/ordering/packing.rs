//! Under a light load, a node runs on few threads. Most tests fix their number, because a debug build is easily overloaded.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use coreslot::base::ids::ClientId;
use std::time::{Duration, Instant};

const CORES: u64 = 4;

fn start(args: &[&str]) -> Node {
    Node::start(&[&["--data-cores", "4", "--enable-debug-command", "yes"], args].concat())
}

fn start_packed(args: &[&str]) -> Node {
    let node = start(args);
    node.connect().run_all("DEBUG ACTIVE-CORES 1");
    node
}

fn number(node: &Node, field: &str) -> u64 {
    node.info(field).parse().unwrap()
}

/// Returns the clients of each core, once closed and moving ones are no longer counted.
fn clients_by_core(client: &mut Client, total: u64) -> Vec<u64> {
    let mut counts = Vec::new();
    eventually("each client is on one core", || {
        let info = client.run("INFO coreslot").text();
        let fields = info.lines().filter_map(|line| line.split_once(":clients=")?.1.split(',').next());
        counts = fields.map(|count| count.parse().unwrap()).collect();
        counts.iter().sum::<u64>() == total
    });
    counts
}

/// Returns eight connections, two from each core, that have gathered on core 0.
fn gathered(node: &Node) -> Vec<Client> {
    let mut clients = Vec::new();
    let mut homes = [0; CORES as usize];
    while clients.len() < 8 {
        let mut client = node.connect();
        let home = client.run("CLIENT ID").int() as usize % (1 << ClientId::CORE_BITS);
        if homes[home] < 2 {
            homes[home] += 1;
            client.run_all(&format!("SELECT 3; CLIENT SETNAME c{}", clients.len()));
            clients.push(client);
        }
    }
    for count in 1..=20 {
        for (index, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.run(&format!("INCR n{index}")).int(), count);
        }
    }
    assert_eq!(clients_by_core(&mut clients[0], 8), [8, 0, 0, 0]);
    clients
}

#[test]
fn a_slow_command_activates_all_cores_for_a_second() {
    let node = start(&[]);
    for slow in [&["DEBUG", "SLEEP", "0.003"][..], &["DEBUG", "POPULATE", "20000"]] {
        eventually("an idle node has one active core", || number(&node, "active_cores") == 1);
        let began = Instant::now();
        assert_eq!(node.connect().call(slow), "+OK\r\n");
        if slow[1] == "POPULATE" {
            // A debug build checks every key on each tick.
            node.connect().run_all("FLUSHALL");
        }
        eventually("the node packs again", || number(&node, "active_cores") < CORES);
        assert!(began.elapsed() >= Duration::from_secs(1), "{slow:?}");
    }
}

#[test]
fn the_directive_and_busy_polling_keep_all_cores_active() {
    for (name, value) in [("core-packing", "no"), ("busy-poll-us", "10")] {
        let node = start(&[&format!("--{name}"), value]);
        let mut client = node.connect();
        for key in 0..50 {
            assert_eq!(client.run(&format!("INCR k{key}")).int(), 1);
        }
        assert_eq!((number(&node, "active_cores"), number(&node, "guest_turns")), (CORES, 0), "{name}");
        client.run_all("CONFIG SET core-packing yes busy-poll-us 0");
        eventually("the node packs", || number(&node, "active_cores") == 1);
    }
}

#[test]
fn a_host_runs_hops_locks_and_replicated_writes() {
    let (primary, replica) = (start_packed(&["--appendonly", "yes"]), start_packed(&[]));
    replica.follow(&primary);
    let mut client = primary.connect();
    let mut round = 0;
    for lines in ["INCR a;INCR b;INCR c", "MSET a 1 b 2 c 3 d 4", "SET x 1;RENAME x y;RENAME y z;RENAME z w"] {
        let before = number(&primary, "guest_turns");
        eventually(lines, || {
            round += 1;
            for line in lines.split(';') {
                assert!(!client.run(line).starts_with(b"-"), "{line}");
            }
            client.run_all(&format!("MSET p {round} q {round} r {round} s {round}"));
            number(&primary, "guest_turns") > before + 20 && number(&replica, "guest_turns") > 0
        });
    }
    replica.catch_up(&primary);
    assert_eq!(replica.connect().run("DEBUG DIGEST").text(), client.run("DEBUG DIGEST").text());
    assert_eq!(client.run("MGET a d w p").strings(), ["1", "4", "1", &round.to_string()]);
}

#[test]
fn connections_gather_and_return_with_their_sessions() {
    let node = start_packed(&[]);
    let mut clients = gathered(&node);
    for (active, expected) in [(2, [4, 4, 0, 0]), (CORES, [2, 2, 2, 2])] {
        clients[0].run_all(&format!("DEBUG ACTIVE-CORES {active}"));
        for (index, client) in clients.iter_mut().enumerate() {
            client.send(&encode(&["GET", &format!("n{index}")]).repeat(100));
            for _ in 0..100 {
                assert_eq!(client.reply(), "$2\r\n20\r\n");
            }
            assert_eq!(client.run("CLIENT GETNAME").text(), format!("$2\r\nc{index}\r\n"));
        }
        assert_eq!(clients_by_core(&mut clients[0], 8), expected);
    }
}

#[test]
fn connections_that_cannot_move_do_not_collect_on_one_core() {
    for (line, reply) in [
        ("SUBSCRIBE news", "subscribe"),
        ("PSUBSCRIBE n*", "psubscribe"),
        ("CLIENT TRACKING ON", "+OK"),
        ("MONITOR", "+OK"),
    ] {
        let node = start_packed(&[]);
        let mut clients = gathered(&node);
        for client in &mut clients {
            assert!(client.run(line).contains(reply), "{line}");
        }
        let mut counts = clients_by_core(&mut node.connect(), 9);
        counts.sort_unstable();
        assert_eq!(counts, [2, 2, 2, 3], "{line}");
    }
}

#[test]
fn a_connection_that_ends_with_its_move_has_its_commands_run() {
    let node = start_packed(&[]);
    let mut clients = gathered(&node);
    node.connect().run_all(&format!("DEBUG ACTIVE-CORES {CORES}"));
    for (index, mut client) in clients.drain(..).enumerate() {
        client.send(&encode(&["INCR", &format!("n{index}")]).repeat(2));
        client.half_close();
        assert_eq!(client.read_to_end(), ":21\r\n:22\r\n");
    }
}

#[test]
fn sleeping_cores_expire_keys_and_serve_blocked_clients_and_long_scripts() {
    let node = start_packed(&["--busy-reply-threshold", "20"]);
    let (mut client, mut other) = (node.connect(), node.connect());
    for key in 0..8 {
        client.run_all(&format!("SET t{key} 1 PX 20"));
        other.begin(&format!("BLPOP l{key} 0"));
        assert_eq!(client.run(&format!("RPUSH l{key} x")).int(), 1);
        assert_eq!(other.reply().strings(), [format!("l{key}"), "x".into()]);
        other.send(&encode(&["EVAL", "while true do redis.call('get', KEYS[1]) end", "1", &format!("s{key}")]));
        eventually("the script is killed", || client.run("SCRIPT KILL") == "+OK\r\n");
        assert!(other.reply().contains("Script killed"));
    }
    eventually("the keys expire", || number(&node, "expired_keys") == 8);
}

/// Returns how often the bus core, which is the main thread, has slept.
fn bus_core_sleeps(node: &Node) -> u64 {
    let pid = node.info("process_id");
    let status = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/status")).unwrap();
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:")).unwrap().trim().parse().unwrap()
}

fn confirming_pair(cores: &str) -> (Node, Node) {
    let start = || {
        let node = Node::start(&["--data-cores", cores, "--enable-debug-command yes", "--repl-diskless-sync-delay 0"]);
        node.connect().run_all("DEBUG ACTIVE-CORES 1");
        node
    };
    let (primary, replica) = (start(), start());
    replica.follow(&primary);
    assert_eq!(primary.connect().call(&["CONFIG", "SET", "ack-policy", "replicas 1"]), "+OK\r\n");
    eventually("the replica confirms", || primary.connect().run("SET first 1") == "+OK\r\n");
    (primary, replica)
}

#[test]
fn writes_are_confirmed_while_the_primarys_bus_core_sleeps() {
    const WRITES: u64 = 500;
    for cores in ["1", "4"] {
        let (primary, replica) = confirming_pair(cores);
        let (mut writer, mut reader) = (primary.connect(), replica.connect());
        let before = bus_core_sleeps(&primary);
        for round in 0..WRITES {
            // Some writes are too large for the reader, and must keep their place among the others.
            let size = if round % 50 == 49 { 5000 } else { 1 };
            let (key, value) = (format!("k{}", round % 7), format!("{round:0size$}"));
            assert_eq!(writer.call(&["SET", &key, &value]), "+OK\r\n");
            assert_eq!(reader.call(&["MGET", &key]).strings(), [value], "a confirmed write is applied");
        }
        let sleeps = bus_core_sleeps(&primary) - before;
        assert!(sleeps < WRITES * 3 / 4, "{sleeps} wakeups with {cores} cores");
    }
}

#[test]
fn the_reader_of_a_paused_replica_confirms_nothing() {
    for cores in ["1", "4"] {
        let (primary, replica) = confirming_pair(cores);
        primary.connect().run_all("CONFIG SET ack-timeout 200");
        replica.connect().run_all("CLIENT PAUSE 600000 WRITE");
        assert!(primary.connect().run("SET k 1").starts_with(b"-UNCONFIRMED"));
        assert_eq!(replica.connect().run("EXISTS k").int(), 0);
        replica.connect().run_all("CLIENT UNPAUSE");
        replica.catch_up(&primary);
        assert_eq!(replica.connect().run("GET k"), "$1\r\n1\r\n");
    }
}

/// Returns the CPU time of the threads whose names start with `name`.
fn cpu_ns(node: &Node, name: &str) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.info("process_id"))).unwrap().flatten();
    let read = |thread: &std::fs::DirEntry, file| std::fs::read_to_string(thread.path().join(file)).unwrap_or_default();
    let named = threads.filter(|thread| read(thread, "comm").starts_with(name));
    named.map(|thread| read(&thread, "schedstat").split(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Meanwhile, acknowledged writes would stay in the primary's socket, where a crash loses them.
#[test]
fn a_reader_runs_no_slow_command() {
    for cores in ["1", "4"] {
        let (primary, replica) = confirming_pair(cores);
        let mut client = primary.connect();
        client.run_all("CONFIG SET ack-timeout 60000");
        let members = Vec::from_iter((0..2000).map(|number| format!("{number} m{number}")));
        assert_eq!(client.run(&format!("ZADD z {}", members.join(" "))).int(), 2000);
        let before = ["link-reader", "data-"].map(|name| cpu_ns(&replica, name));
        for _ in 0..5 {
            assert_eq!(client.run(&format!("ZUNIONSTORE {{z}}all 100{}", " z".repeat(100))).int(), 2000);
        }
        let (reader, cores) = (cpu_ns(&replica, "link-reader") - before[0], cpu_ns(&replica, "data-") - before[1]);
        assert!(reader * 4 < cores, "the reader took {reader} ns, and the cores {cores}");
    }
}

#[test]
fn more_clients_than_one_core_can_hold_stay_connected() {
    for gathers_first in [false, true] {
        let node = start_packed(&["--maxclients", "100"]);
        let mut clients = vec![node.connect()];
        for count in [if gathers_first { 70 } else { 1 }, 300] {
            clients.resize_with(count, || node.connect());
            for _ in 0..20 {
                for client in &mut clients {
                    assert_eq!(client.run("PING"), "+PONG\r\n");
                }
            }
            clients[0].run_all("CONFIG SET maxclients 400");
        }
    }
}
