//! Several data cores behave as one server: slots are spread evenly over them, and a client that observes a write also observes
//! the writes that preceded it.

mod atomic_scripts;
mod complete_scans;
mod confined_scripts;
mod effect_order;
mod lock_advice;
mod multi_key;
mod one_interpreter;
mod one_server;
mod packing;
mod proven_scripts;
mod replica_order;
mod script_order;

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use coreslot::base::ids::CoreId;
use coreslot::slot::Slot;
use coreslot::slot::owner::OwnerMap;

const CORES: usize = 3;

/// Returns the number of keys and slots of each core, from INFO.
fn shares(client: &mut Client) -> Vec<(usize, usize)> {
    let info = client.run("INFO coreslot").text();
    let field = |line: &str, name: &str| {
        let (_, rest) = line.split_once(name).unwrap_or_else(|| panic!("no {name} in {line}"));
        rest.split(',').next().and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("{line}"))
    };
    let lines = info.lines().filter(|line| line.starts_with("core") && line.contains(":clients="));
    lines.map(|line| (field(line, ",keys="), field(line, ",slots="))).collect()
}

/// Returns whether all values are positive and the largest is at most 1.2 times the smallest.
fn are_even(values: impl Iterator<Item = usize> + Clone) -> bool {
    let (min, max) = (values.clone().min().unwrap_or(0), values.max().unwrap_or(0));
    max * 10 <= min * 12 && min > 0
}

#[test]
fn slots_of_a_node_are_spread_evenly_over_its_cores() {
    let nodes: Vec<Node> =
        (0..3).map(|_| Node::start(&["--cluster-enabled", "yes", "--data-cores", "3", "--save", ""])).collect();
    Node::form_cluster(&nodes.iter().collect::<Vec<_>>(), 3);
    let sets: Vec<u8> = (0..6000).flat_map(|key| encode(&["SET", &format!("key:{key}"), "1"])).collect();
    for node in &nodes {
        let mut client = node.connect();
        client.send(&sets);
        // Ignore the replies, which are MOVED for keys of other nodes.
        (0..6000).for_each(|_| _ = client.reply());
        let shares = shares(&mut client);
        assert_eq!(shares.len(), CORES);
        assert!(are_even(shares.iter().map(|(keys, _)| *keys)), "keys and slots: {shares:?}");
        assert!(are_even(shares.iter().map(|(_, slots)| *slots)), "keys and slots: {shares:?}");
    }
}

/// Returns a key that starts with `name` and belongs to `core`.
fn key_of(core: u8, name: &str) -> String {
    let owners = OwnerMap::new(CORES, true);
    let mut keys = (0..).map(|number| format!("{name}:{number}"));
    keys.find(|key| owners.of(Slot::of_key(key.as_bytes())) == CoreId(core)).expect("every core owns slots")
}

#[test]
pub fn blpop_wakes_after_the_writes_that_came_before_the_push() {
    let node = Node::start_cluster(&["--data-cores", "3", "--save", ""]);
    let on = |core| Client::connect(node.core_port(core));
    let (mut sorter, mut worker, mut producer) = (on(0), on(1), on(2));
    let long = key_of(0, "long");
    let elements: Vec<String> = (0..100_000).map(|element| element.to_string()).collect();
    for part in elements.chunks(10_000) {
        let args = ["RPUSH", &long].into_iter().chain(part.iter().map(String::as_str));
        sorter.call(&args.collect::<Vec<_>>());
    }
    for round in 0..5 {
        let (job, queue) = (key_of(0, &format!("job:{round}")), key_of(1, "queue"));
        worker.begin(&format!("BLPOP {queue} 0"));
        // Keep the core that owns the job's key busy.
        sorter.begin(&format!("SORT {long} ALPHA LIMIT 0 1"));
        std::thread::sleep(std::time::Duration::from_millis(10));
        producer.send(&[encode(&["SET", &job, "data"]), encode(&["RPUSH", &queue, &job])].concat());
        assert_eq!(worker.reply().strings(), [queue, job.clone()]);
        assert_eq!(worker.run(&format!("GET {job}")).strings(), ["data"], "round {round}");
        (0..2).for_each(|_| _ = producer.reply());
        sorter.reply();
    }
}

#[test]
fn acl_setuser_does_not_reorder_in_flight_commands() {
    const JOBS: usize = 1000;
    let node = Node::start(&["--data-cores", "3", "--save", "", "--appendonly", "yes"]);
    let (mut producer, mut administrator) = (node.connect(), node.connect());
    let workers: Vec<_> = (0..3)
        .map(|_| {
            let mut worker = node.connect();
            std::thread::spawn(move || {
                let mut found = 0;
                loop {
                    let popped = worker.run("BLPOP queue 1").strings();
                    let Some(job) = popped.get(1) else { return found };
                    assert_eq!(worker.run(&format!("GET {job}")).strings(), ["data"], "{job}");
                    found += 1;
                }
            })
        })
        .collect();
    for job in 0..JOBS {
        let name = format!("job:{job}");
        producer.send(&[encode(&["SET", &name, "data"]), encode(&["RPUSH", "queue", &name])].concat());
        administrator.run("ACL SETUSER somebody on");
        (0..2).for_each(|_| _ = producer.reply());
    }
    let found: usize = workers.into_iter().map(|worker| worker.join().expect("a worker finds every job")).sum();
    assert_eq!(found, JOBS);
}

#[test]
fn transaction_changing_another_user_keeps_its_permissions() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--busy-reply-threshold", "60000"]);
        let (mut client, mut administrator, mut listener) = (node.connect(), node.connect(), node.connect());
        administrator.run("ACL SETUSER worker on >secret ~* &* +@all");
        listener.run("SUBSCRIBE news");
        let work = "EVAL for\ti=1,30000000\tdo\tend 0";
        for line in
            ["AUTH worker secret", "MULTI", "INCR a", "PUBLISH news begun", work, "ACL SETUSER other on", "INCR b"]
        {
            client.run(line);
        }
        client.begin("EXEC");
        listener.reply();
        assert_eq!(administrator.run("ACL SETUSER worker -incr"), "+OK\r\n");
        assert_eq!(client.reply(), "*5\r\n:1\r\n:1\r\n$-1\r\n+OK\r\n:1\r\n", "{cores} cores");
        assert!(client.run("INCR b").contains("NOPERM"));
    }
}

#[test]
fn transaction_changing_own_user_gets_new_permissions() {
    let changes = ["AUTH reader secret", "ACL SETUSER default -incr", "ACL SETUSER reader -get"];
    let replies_of = |node: Node| {
        changes.map(|change| {
            let mut client = node.connect();
            client.run("ACL SETUSER default +@all");
            client.run("ACL SETUSER reader on >secret ~* +@all -incr");
            ["MULTI", "INCR a", change, "INCR a"].iter().for_each(|line| _ = client.run(line));
            client.run("EXEC")
        })
    };
    let expected = replies_of(Node::redis(&[]));
    assert_eq!(expected.each_ref().map(|reply| reply.contains("NOPERM")), [true, true, false]);
    assert_eq!(replies_of(Node::start(&["--data-cores", "3"])), expected);
}

#[test]
fn committed_replies_do_not_wait_for_tick() {
    // With `hz 1`, each missed wakeup costs a second. Hundreds of them would exceed the benchmark's timeout.
    let node = Node::start(&["--data-cores", "2", "--appendonly", "yes", "--hz", "1"]);
    let mut load = std::process::Command::new("timeout");
    load.args("100 redis-benchmark -q -t set -r 1000 -c 8 -P 4 -n 40000 -p".split(' ')).arg(node.port().to_string());
    let output = load.output().expect("timeout");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn pipeline_resumes_after_busy_script() {
    let node = Node::start_cluster(&["--data-cores", "3", "--busy-reply-threshold", "50"]);
    let (mut client, mut other) = (node.connect(), node.connect());
    for (key, tag) in [("a", ""), ("b", ""), ("c", ""), ("a", "{a}"), ("b", "{b}"), ("c", "{c}")] {
        let script = format!("EVAL 'while ARGV[1] do end' 1 {key}");
        client.send(format!("{script}\r\n").as_bytes());
        assert_eq!(client.reply(), "$-1\r\n");
        let behind: String = (0..9).map(|number| format!("INCR {tag}{key}{number}\r\n")).collect();
        client.send(format!("{script} forever\r\n{behind}").as_bytes());
        eventually("the script is busy", || other.run("PING").starts_with(b"-BUSY"));
        assert_eq!(other.run("SCRIPT KILL"), "+OK\r\n");
        assert!(client.reply().contains("killed"));
        (0..9).for_each(|_| assert_eq!(client.reply(), ":1\r\n"));
    }
}

#[test]
fn script_kill_waits_for_busy_threshold() {
    let slow = "local n = 0 for i = 1, 5e6 do n = n + i end return 'whole'";
    for (cores, key) in [("1", "a"), ("3", "a"), ("3", "b"), ("3", "c")] {
        let node = Node::start_cluster(&["--data-cores", cores, "--busy-reply-threshold", "600000"]);
        let (mut client, mut other) = (node.connect(), node.connect());
        client.send(&encode(&["EVAL", slow, "1", key]));
        for _ in 0..20 {
            assert_eq!(other.run("SCRIPT KILL"), "-NOTBUSY No scripts in execution right now.\r\n");
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
        assert_eq!(client.reply(), "$5\r\nwhole\r\n");

        assert_eq!(other.run("CONFIG SET busy-reply-threshold 300"), "+OK\r\n");
        client.send(&encode(&["EVAL", "while true do end", "1", key]));
        eventually("the script is killed", || other.run("SCRIPT KILL") == "+OK\r\n");
        assert!(client.reply().contains("killed") && node.log().contains("Slow script detected"));
    }
}

#[test]
fn a_pattern_with_a_hash_tag_scans_one_slot_and_misses_no_key() {
    let nodes = [Node::start(&["--data-cores", "3"]), Node::redis(&[])];
    let mut clients = nodes.each_ref().map(Node::connect);
    for client in &mut clients {
        client.call(&["EVAL", "for i=1,2000 do redis.call('set',i,1) end", "0"]);
        client.run("MSET {a}1 1 {a}2 1 x{a}1 1 {b}{a}1 1 {}{a}1 1 {}{a}2 1 {ab}1 1 {a 1");
    }
    for pattern in ["{a}*", "x{a}?", "*{a}*", "{}{a}*", "{a*", "{a*}1", "{[ab]}*", "{\\a}*"] {
        let [mut ours, mut theirs] = clients.each_mut().map(|client| client.call(&["KEYS", pattern]).strings());
        let mut scanned = clients[0].call(&["SCAN", "0", "MATCH", pattern, "COUNT", "100000"]).strings().split_off(1);
        [&mut ours, &mut theirs, &mut scanned].into_iter().for_each(|keys| keys.sort());
        assert_eq!([&ours, &scanned], [&theirs; 2], "{pattern}");
    }
    assert_eq!(clients[0].run("SCAN 0 MATCH x{a}* COUNT 10").strings(), ["0", "x{a}1"]);
}
