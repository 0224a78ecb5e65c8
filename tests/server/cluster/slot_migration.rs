//! Atomic slot migration: under concurrent writes, and after cancellation, connection loss or a crash of the source or target.

use crate::common::client::{Client, Raw, encode};
use crate::common::{Node, eventually};
use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

pub fn args(cores: &'static str) -> Vec<&'static str> {
    vec!["--cluster-enabled", "yes", "--data-cores", cores, "--pin-cores", "no", "--save", ""]
}

fn ok(client: &mut Client, line: &str) {
    assert_eq!(client.run(line), "+OK\r\n", "{line}");
}

pub fn pair(args: &[&str]) -> [Node; 2] {
    let nodes = [Node::start(args), Node::start(args)];
    Node::form_cluster(&nodes.each_ref(), 2);
    nodes
}

/// Returns a field of the latest migration in the node's CLUSTER GETSLOTMIGRATIONS reply.
fn migration(node: &Node, field: &str) -> String {
    let report = node.connect().run("CLUSTER GETSLOTMIGRATIONS").strings();
    let index = report.iter().position(|element| element == field);
    index.map_or(String::new(), |index| report[index + 1].clone())
}

pub fn state(node: &Node) -> String {
    migration(node, "state")
}

/// A client that follows MOVED redirects.
struct ClusterClient<'n> {
    nodes: &'n [Node],
    clients: HashMap<u16, Client>,
    port: u16,
}

impl<'n> ClusterClient<'n> {
    fn new(nodes: &'n [Node]) -> Self {
        ClusterClient { nodes, clients: HashMap::new(), port: nodes[0].port() }
    }

    fn call(&mut self, command: &[&str]) -> Raw {
        loop {
            let client = self.clients.entry(self.port).or_insert_with(|| Client::connect(self.port));
            let reply = client.call(command);
            assert!(!reply.starts_with(b"-ASK") && !reply.starts_with(b"-TRYAGAIN"), "{reply:?}");
            let Some(address) = reply.text().strip_prefix("-MOVED ").map(str::to_owned) else { return reply };
            self.port = address.trim_end().rsplit(':').next().unwrap().parse().unwrap();
            assert!(self.nodes.iter().any(|node| node.port() == self.port));
        }
    }
}

/// Writes to keys with the hash tag `tag` until `stop` is set. Returns the number of iterations.
fn write(nodes: &[Node], tag: &str, stop: &AtomicBool) -> usize {
    let (mut client, mut count) = (ClusterClient::new(nodes), 0);
    let key = |name: &str| format!("{{{tag}}}{name}");
    while !stop.load(Ordering::Relaxed) || count < 20 {
        count += 1;
        let number = count.to_string();
        assert_eq!(client.call(&["INCR", &key("count")]).int(), count as i64);
        assert_eq!(client.call(&["RPUSH", &key("list"), &number]).int(), count as i64);
        assert_eq!(client.call(&["SADD", &key("set"), &number]).int(), 1);
        assert_eq!(client.call(&["HSET", &key("hash"), &number, &number]).int(), 1);
        assert_eq!(client.call(&["ZADD", &key("zset"), &number, &number]).int(), 1);
        client.call(&["XADD", &key("stream"), &format!("{count}-1"), "f", &number]);
        let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('DEL', KEYS[2])";
        client.call(&["EVAL", script, "2", &key("last"), &key("gone"), &number]);
        client.call(&["MSET", &key("gone"), &number, &key("kept"), &number]);
        client.call(&["SET", &key("dies"), &number, "EX", "1000"]);
        assert_eq!(client.call(&["APPEND", &key("text"), "x"]).int(), count as i64);
    }
    count
}

fn check(node: &Node, tag: &str, count: usize) {
    let mut client = node.connect();
    let mut run = |command: &str, name: &str| client.run(&format!("{command} {{{tag}}}{name}"));
    let text = count.to_string();
    for (command, name) in [
        ("LLEN", "list"),
        ("SCARD", "set"),
        ("HLEN", "hash"),
        ("ZCARD", "zset"),
        ("XLEN", "stream"),
        ("STRLEN", "text"),
    ] {
        assert_eq!(run(command, name).int(), count as i64, "{command} {name}");
    }
    for name in ["count", "last", "kept", "gone", "dies"] {
        assert_eq!(run("GET", name).strings().join(" "), text, "{name}");
    }
    assert!((1..=1_000_000).contains(&run("PTTL", "dies").int()));
}

fn moves_under_writes(nodes: &[Node; 2]) {
    let [source, target] = nodes;
    let mut from = source.connect();
    let tags = ["b", "f", "j"];
    for (number, tag) in (0..3000).zip(tags.iter().cycle()) {
        ok(&mut from, &format!("SET {{{tag}}}{number} {number}"));
    }
    ok(&mut from, "SET {c}stays here");
    let slots: Vec<i64> = tags.iter().map(|tag| from.run(&format!("CLUSTER KEYSLOT {tag}")).int()).collect();
    let stop = AtomicBool::new(false);
    let counts: Vec<usize> = thread::scope(|scope| {
        let writers: Vec<_> = tags.iter().map(|tag| scope.spawn(|| write(nodes, tag, &stop))).collect();
        let ranges = format!("{} {} {} {}", slots[0], slots[0], slots[1] - 3, slots[1] + 3);
        let target = target.id();
        ok(
            &mut from,
            &format!(
                "CLUSTER MIGRATESLOTS SLOTSRANGE {ranges} NODE {target} SLOTSRANGE {0} {0} NODE {target}",
                slots[2]
            ),
        );
        eventually("both migrations complete", || {
            let report = source.connect().run("CLUSTER GETSLOTMIGRATIONS").strings();
            assert!(!report.contains(&"failed".to_owned()), "{report:?}");
            report.iter().filter(|element| *element == "success").count() == 2
        });
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().expect("a writer")).collect()
    });
    for (tag, count) in tags.iter().zip(counts) {
        check(target, tag, count);
    }
    let mut to = target.connect();
    assert_eq!(to.run("DBSIZE").int(), 3000 + 3 * 11);
    assert_eq!(to.run("GET {f}1").strings(), ["1"]);
    eventually("the source has deleted its copy", || from.run("DBSIZE").int() == 1);
    assert_eq!(state(target), "success");
    assert!(!target.connect().run("CLUSTER NODES").contains("["));
}

#[test]
fn migration_under_writes_on_one_core() {
    moves_under_writes(&pair(&args("1")));
}

#[test]
fn migration_under_writes_on_several_cores() {
    moves_under_writes(&pair(&args("3")));
}

fn with_valkey(is_source: bool) {
    let valkey = Node::newer("valkey-server", &["--cluster-enabled", "yes", "--save", ""]);
    let ours = Node::start(&args("2"));
    let nodes = if is_source { [valkey, ours] } else { [ours, valkey] };
    Node::form_cluster(&nodes.each_ref(), 2);
    moves_under_writes(&nodes);
}

#[test]
fn migration_to_valkey() {
    with_valkey(false);
}

#[test]
fn migration_from_valkey() {
    with_valkey(true);
}

/// Sends a subcommand of CLUSTER SYNCSLOTS, the protocol between the source and target of a migration.
pub fn send_syncslots(client: &mut Client, subcommand: &str) {
    let command: Vec<&str> = ["CLUSTER", "SYNCSLOTS"].into_iter().chain(subcommand.split(' ')).collect();
    client.send(&encode(&command));
}

/// Acts as `source` to start migrating slots 0 to 8191 to `target`, and sends two keys. Returns the migration connection.
pub fn begin_import(source: &Node, target: &Node) -> Client {
    let mut client = target.connect();
    let establish = format!("ESTABLISH SOURCE {} NAME {} SLOTSRANGE 0 8191", source.id(), "7".repeat(40));
    send_syncslots(&mut client, &establish);
    assert_eq!(client.reply(), "+OK\r\n");
    send_syncslots(&mut client, "ACK");
    client.send(&encode(&["SET", "{b}key", "value", "PXAT", "1"]));
    client.send(&encode(&["RPUSH", "{f}list", "a", "b"]));
    send_syncslots(&mut client, "SNAPSHOT-EOF");
    await_message(&mut client, "REQUEST-PAUSE");
    client
}

/// Reads messages until one contains `keyword`, skipping ACKs.
pub fn await_message(client: &mut Client, keyword: &str) {
    loop {
        let message = client.reply();
        if message.contains(keyword) {
            return;
        }
        assert!(message.contains("ACK"), "{message:?}");
    }
}

#[test]
fn imported_keys_are_hidden_until_migration_completes() {
    let [source, target] = &pair(&args("3"));
    let mut client = target.connect();
    ok(&mut client, "SET a own");
    let sender = begin_import(source, target);
    assert_eq!(client.run("DBSIZE").int(), 1);
    assert_eq!(client.run("KEYS *").strings(), ["a"]);
    assert_eq!(client.run("SCAN 0 COUNT 1000").strings(), ["0", "a"]);
    assert_eq!(client.run("RANDOMKEY").strings(), ["a"]);
    assert!(client.run("INFO keyspace").contains("keys=1,"));
    assert!(client.run("GET {b}key").starts_with(b"-MOVED"));
    assert!(!client.run("CLUSTER NODES").contains("["));
    drop(sender);
    eventually("the migration fails", || state(target) == "failed");
    assert_eq!(client.run("DBSIZE").int(), 1);
    assert_eq!(source.connect().run("GET {b}key"), "$-1\r\n");

    // A second attempt to import the same slots succeeds.
    let mut sender = begin_import(source, target);
    send_syncslots(&mut sender, "PAUSED");
    await_message(&mut sender, "REQUEST-FAILOVER");
    send_syncslots(&mut sender, "FAILOVER-GRANTED");
    eventually("the target owns the slots", || client.run("LRANGE {f}list 0 -1").strings() == ["a", "b"]);
    assert_eq!(client.run("GET {b}key"), "$-1\r\n", "the key has expired");
    eventually("the old owner releases the slots", || source.connect().run("GET {b}key").starts_with(b"-MOVED"));
}

#[test]
fn a_replica_hides_keys_until_its_primary_owns_them() {
    let args = [&args("3")[..], &["--repl-diskless-sync-delay", "0"]].concat();
    for target in [Node::start(&args), Node::newer("valkey-server", &["--cluster-enabled", "yes"])] {
        let (source, replica) = (Node::start(&args), Node::start(&args));
        Node::form_cluster(&[&source, &target, &replica], 2);
        let mut client = replica.connect();
        ok(&mut client, &format!("CLUSTER REPLICATE {}", target.id()));
        ok(&mut target.connect(), "SET a own");
        eventually("the replica is in sync", || client.run("DBSIZE") == ":1\r\n");
        let mut sender = begin_import(&source, &target);
        eventually("the list is replicated", || client.run("CLUSTER COUNTKEYSINSLOT 3168").int() == 1);
        assert_eq!(client.run("DBSIZE").int(), 1);
        assert_eq!(client.run("KEYS *").strings(), ["a"]);
        assert_eq!(client.run("SCAN 0 COUNT 1000").strings(), ["0", "a"]);
        assert_eq!(client.run("EVAL_RO return(redis.call('KEYS','*')) 0").strings(), ["a"]);
        (0..20).for_each(|_| assert_eq!(client.run("RANDOMKEY").strings(), ["a"]));
        send_syncslots(&mut sender, "PAUSED");
        await_message(&mut sender, "REQUEST-FAILOVER");
        send_syncslots(&mut sender, "FAILOVER-GRANTED");
        eventually("the list is visible", || client.run("KEYS *").contains("{f}list"));
    }
}

#[test]
fn partial_import_is_discarded_after_target_crash() {
    for extra in [&["--appendonly", "yes"][..], &["--dbfilename", "kept.rdb"]] {
        let args = [&args("3")[..], extra].concat();
        let [source, mut target] = pair(&args);
        let reply = target.connect().run("SET a own");
        assert_eq!(reply, "+OK\r\n");
        let sender = begin_import(&source, &target);
        if extra[0] == "--dbfilename" {
            ok(&mut target.connect(), "SAVE");
        }
        target.signal("KILL");
        target.wait();
        drop(sender);
        target.restart(&args);
        let mut client = target.connect();
        eventually("the target has only its own key", || {
            client.run("KEYS *").strings() == ["a"] && state(&target) == "failed"
        });
        assert!(!client.run("CLUSTER NODES").contains("["));
        assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 3300").int(), 0);
        // The imported keys do not reappear after another restart.
        target.signal("KILL");
        target.wait();
        target.restart(&args);
        eventually("the target has only its own key", || target.connect().run("DBSIZE").int() == 1);
        assert!(!target.connect().run("CLUSTER NODES").contains("["));
    }
}

#[test]
fn flushall_on_target_fails_migration() {
    let [source, target] = &pair(&args("1"));
    let mut sender = begin_import(source, target);
    ok(&mut target.connect(), "FLUSHALL");
    send_syncslots(&mut sender, "PAUSED");
    eventually("the migration fails", || state(target) == "failed");
    assert!(target.connect().run("GET {b}key").starts_with(b"-MOVED"));
}

/// Acts as a migration target: accepts the source's connection, and follows the protocol until the source has paused writes.
fn receive(listener: &TcpListener) -> Client {
    let mut client = Client::over(listener.accept().expect("the source").0);
    skip_until(&mut client, "ESTABLISH");
    client.send(b"-NOPERM INFO\r\n+OK\r\n");
    skip_until(&mut client, "SNAPSHOT-EOF");
    send_syncslots(&mut client, "REQUEST-PAUSE");
    skip_until(&mut client, "PAUSED");
    client
}

/// Reads and discards commands until the expected keyword arrives.
fn skip_until(client: &mut Client, keyword: &str) {
    while !client.reply().contains(keyword) {}
}

/// Starts two nodes. The second announces the port of the returned listener, so that the test can act as the migration target.
fn with_mock_target() -> ([Node; 2], TcpListener) {
    let source = Node::start(&[&args("3")[..], &["--enable-debug-command", "yes"]].concat());
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port().to_string();
    let target = Node::start(&[&args("3")[..], &["--cluster-announce-port", &port]].concat());
    let nodes = [source, target];
    Node::form_cluster(&nodes.each_ref(), 2);
    eventually("the source knows the port", || nodes[0].connect().run("CLUSTER NODES").contains(&format!(":{port}@")));
    (nodes, listener)
}

#[test]
fn unresolved_grant_rejects_writes_only_to_migrating_slots() {
    let ([source, target], listener) = with_mock_target();
    let mut client = source.connect();
    ok(&mut client, "SET {b}key value");
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    let mut mock_target = receive(&listener);
    let mut writer = source.connect();
    writer.begin("SET {b}key new");
    send_syncslots(&mut mock_target, "REQUEST-FAILOVER");
    skip_until(&mut mock_target, "FAILOVER-GRANTED");
    drop(mock_target);
    assert!(writer.reply().starts_with(b"-CLUSTERDOWN"));
    assert_eq!(client.run("GET {b}key").strings(), ["value"]);
    ok(&mut client, "SET {f}other value");
    assert!(client.run("CLUSTER CANCELSLOTMIGRATIONS").starts_with(b"-ERR the slots are changing hands"));
    eventually("the source accepts writes again", || client.run("SET {b}key new") == "+OK\r\n");
    assert_eq!(state(&source), "failed");
}

#[test]
fn writes_resume_after_the_configured_pause_timeout() {
    let ([source, target], listener) = with_mock_target();
    let (mut client, start) = (source.connect(), std::time::Instant::now());
    ok(&mut client, "CONFIG SET cluster-slot-migration-write-pause-timeout 3000");
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    let _silent_target = receive(&listener);
    ok(&mut client, "SET {b}key value");
    assert!(start.elapsed() >= Duration::from_secs(3));
    assert_eq!(state(&source), "failed");
}

#[test]
fn write_pause_covers_only_migrating_slots_and_survives_reload() {
    let ([source, target], listener) = with_mock_target();
    let mut client = source.connect();
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    let mut mock_target = receive(&listener);
    let mut writers = ["SET {b}key new", "EVAL redis.call('set','{b}key','new') 1 {f}other"].map(|line| {
        let mut writer = source.connect();
        writer.begin(line);
        writer
    });
    ok(&mut client, "SET {f}other value");
    assert_eq!(state(&source), "failover-paused");
    send_syncslots(&mut mock_target, "REQUEST-FAILOVER");
    skip_until(&mut mock_target, "FAILOVER-GRANTED");
    ok(&mut client, "DEBUG RELOAD");
    writers.iter_mut().for_each(|writer| assert!(writer.reply().starts_with(b"-")));
    assert_eq!(client.run("EXISTS {b}key"), ":0\r\n");
}

#[test]
fn debug_reload_is_rejected_during_import() {
    let [source, target] = pair(&[&args("1")[..], &["--enable-debug-command", "yes"]].concat());
    let (mut mock_source, mut client) = (target.connect(), target.connect());
    let name = "a".repeat(40);
    ok(
        &mut mock_source,
        &format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {} NAME {name} SLOTSRANGE 3300 3300", source.id()),
    );
    assert_eq!(client.run("DEBUG RELOAD"), "-ERR Slots are being imported: try again when they have arrived\r\n");
    drop(mock_source);
    eventually("DEBUG RELOAD succeeds after the import is aborted", || client.run("DEBUG RELOAD") == "+OK\r\n");
}

#[test]
fn large_values_migrate() {
    let [source, target] = pair(&args("2"));
    let mut client = source.connect();
    assert_eq!(client.run("SETRANGE {b}large 20000000 x"), ":20000001\r\n");
    assert_eq!(client.call(&["RPUSH", "{b}list", &"y".repeat(3_000_000), "z"]), ":2\r\n");
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    eventually("the migration completes", || state(&source) == "success");
    let mut client = target.connect();
    assert_eq!(client.run("GETRANGE {b}large 20000000 -1").strings(), ["x"]);
    assert_eq!(client.run("LINDEX {b}list 0").strings(), ["y".repeat(3_000_000)]);
}

#[test]
fn cancelled_or_disconnected_migration_leaves_source_intact() {
    let ([source, target], listener) = with_mock_target();
    let mut client = source.connect();
    ok(&mut client, "SET {b}key value");
    assert!(client.run("CLUSTER CANCELSLOTMIGRATIONS").starts_with(b"-ERR"));
    let migrate_command = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id());
    ok(&mut client, &migrate_command);
    assert!(client.run(&migrate_command).starts_with(b"-ERR"), "the slot is already migrating");
    let mock_target = receive(&listener);
    drop(mock_target);
    eventually("the migration fails", || state(&source) == "failed");
    ok(&mut client, "SET {b}key new");

    ok(&mut client, &migrate_command);
    let mut mock_target = receive(&listener);
    ok(&mut client, "CLUSTER CANCELSLOTMIGRATIONS");
    assert_eq!(state(&source), "cancelled");
    // Keepalive messages may precede the end of the stream.
    let end = (0..3).find_map(|_| mock_target.try_reply().err());
    assert_eq!(end.map(|error| error.kind()), Some(ErrorKind::UnexpectedEof));
    ok(&mut client, "SET {b}key newer");

    // The migration times out if the target stops responding.
    ok(&mut client, &migrate_command);
    let _mock_target = receive(&listener);
    let mut writer = source.connect();
    writer.begin("SET {b}key newest");
    assert_eq!(writer.reply(), "+OK\r\n");
    assert!(migration(&source, "message").contains("in time"));
}

#[test]
fn source_crash_leaves_keys_on_one_node() {
    let args = [&args("3")[..], &["--appendonly", "yes"]].concat();
    let [mut source, target] = pair(&args);
    let mut client = source.connect();
    let value = "x".repeat(1000);
    for number in 0..2000 {
        client.send(&encode(&["SET", &format!("{{b}}{number}"), &value]));
    }
    (0..2000).for_each(|_| assert_eq!(client.reply(), "+OK\r\n"));
    ok(&mut client, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 8000 NODE {}", target.id()));
    eventually("the import has started", || !state(&target).is_empty());
    source.signal("KILL");
    source.wait();
    source.restart(&args);
    let keys = |node: &Node| node.connect().run("DBSIZE").int();
    eventually("exactly one node has the keys", || {
        let (on_source, on_target) = (keys(&source), keys(&target));
        (on_source, on_target) == (2000, 0) && state(&target) == "failed" || (on_source, on_target) == (0, 2000)
    });
}

#[test]
fn invalid_migration_commands_are_rejected() {
    let [source, target] = &pair(&args("1"));
    let mut client = source.connect();
    let target = target.id();
    for (line, error) in [
        (format!("SLOTSRANGE 9000 9000 NODE {target}"), "not served"),
        (format!("SLOTSRANGE 5 4 NODE {target}"), "greater"),
        (format!("SLOTSRANGE 5 5 5 5 NODE {target}"), "multiple"),
        (format!("SLOTSRANGE 5 5 NODE {}", source.id()), "itself"),
        (format!("SLOTSRANGE 5 5 NODE {}", "0".repeat(40)), "Unknown node"),
        (format!("SLOTSRANGE 5 16384 NODE {target}"), "slot"),
        (format!("SLOTSRANGE 5 5 NODE {target} SLOTSRANGE 5 5 NODE {target}"), "already"),
        (format!("SLOTS 5 5 NODE {target}"), "syntax"),
    ] {
        let reply = client.run(&format!("CLUSTER MIGRATESLOTS {line}"));
        assert!(reply.starts_with(b"-ERR") && reply.contains(error), "{line}: {reply:?}");
    }
    let as_valkey_cli = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE\0", "9000", "9000", "NODE", &target];
    assert!(client.call(&as_valkey_cli).contains("not served"));
    assert!(client.run("CLUSTER SYNCSLOTS ACK").starts_with(b"-ERR"));
    assert!(client.run("CLUSTER SYNCSLOTS ESTABLISH").starts_with(b"-ERR"));
    assert_eq!(source.connect().run("CLUSTER GETSLOTMIGRATIONS"), "*0\r\n");
}

#[test]
fn cluster_migration_import_pulls_slots() {
    let [source, target] = &pair(&args("1"));
    ok(&mut source.connect(), "SET {b}key value");
    let mut client = target.connect();
    let task = client.run("CLUSTER MIGRATION IMPORT 3000 3500 4000 4000").strings().remove(0);
    let status = |client: &mut Client| client.run(&format!("CLUSTER MIGRATION STATUS ID {task}"));
    eventually("the migration completes", || status(&mut client).contains("completed"));
    assert!(status(&mut client).contains("3000-3500 4000-4000"));
    assert_eq!(client.run("GET {b}key"), "$5\r\nvalue\r\n");
    assert_eq!(client.run("CLUSTER MIGRATION CANCEL ALL"), ":0\r\n");
    assert!(client.run("CLUSTER MIGRATION IMPORT 3000 3000").starts_with(b"-ERR"), "the target already owns the slot");
    assert!(source.connect().run("CLUSTER MIGRATION STATUS").contains("write_pause_ms"));
}

/// Runs `scripts/rebalance` on the cluster of `node`, and returns its output.
fn rebalance(node: &Node, options: &[&str]) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/rebalance");
    let address = format!("127.0.0.1:{}", node.port());
    let done = std::process::Command::new(script).arg(address).args(options).output().expect("python3 is installed");
    assert!(done.status.success(), "{done:?}");
    String::from_utf8_lossy(&done.stdout).into_owned()
}

#[test]
fn rebalance_script_fills_and_drains_node() {
    let nodes = [(); 3].map(|()| Node::start(&args("1")));
    Node::form_cluster(&nodes.each_ref(), 2);
    assert!(rebalance(&nodes[0], &["--dry-run"]).contains("2731 slots"));
    assert_eq!(rebalance(&nodes[0], &["--at-once", "3000"]).matches("slots moved").count(), 2);
    assert!(rebalance(&nodes[0], &[]).contains("nothing is to be moved"));
    let address = format!("127.0.0.1:{}", nodes[2].port());
    let mut leaving = nodes[2].connect();
    let keys = (0..).filter(|number| leaving.run(&format!("SET key:{number} value")).starts_with(b"+OK"));
    assert_eq!(keys.take(30).count(), 30);
    let report = rebalance(&nodes[1], &["--without", &address, "--at-once", "16384", "--rate", "10"]);
    assert!(
        report.matches("slots moved").count() >= 3,
        "each migration is limited to one second's worth of keys: {report}"
    );
    let report = nodes[0].connect().run("CLUSTER NODES").text();
    let line = report.lines().find(|line| line.contains(&nodes[2].id())).expect("the node is listed");
    assert!(line.ends_with("connected"), "{line}");
}

/// Connects to `node` and selects the database `db`.
fn in_database(node: &Node, db: u8) -> Client {
    let mut client = node.connect();
    ok(&mut client, &format!("SELECT {db}"));
    client
}

#[test]
fn atomic_and_manual_migration_move_all_databases() {
    let args = [&args("2")[..], &["--cluster-databases", "4", "--appendonly", "yes"]].concat();
    let [source, mut target] = pair(&args);
    for db in 0..4 {
        // `{b}` is in slot 3300, and `{c}` in slot 7365.
        let mut client = in_database(&source, db);
        (0..500).for_each(|key| ok(&mut client, &format!("SET {{b}}{key} {db}")));
        ok(&mut client, &format!("SET {{c}}key {db}"));
        assert_eq!(client.run("CLUSTER COUNTKEYSINSLOT 3300").int(), 500);
    }
    assert_eq!(in_database(&source, 3).run("MOVE {b}0 2").int(), 0);
    assert!(source.connect().run("SELECT 4").contains("out of range"));

    ok(&mut source.connect(), &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    let mut client = in_database(&source, 3);
    for count in 0.. {
        if client.run(&format!("SET {{b}}new {count}")).contains("MOVED") {
            assert_eq!(in_database(&target, 3).run("GET {b}new").strings(), [(count - 1).to_string()]);
            break;
        }
    }

    let (from, to) = (source.id(), target.id());
    ok(&mut target.connect(), &format!("CLUSTER SETSLOT 7365 IMPORTING {from}"));
    ok(&mut source.connect(), &format!("CLUSTER SETSLOT 7365 MIGRATING {to}"));
    assert!(
        client.run("MOVE {c}key 1").starts_with(b"-TRYAGAIN"),
        "MOVE could put the key in a database that has already migrated"
    );
    for db in 0..4 {
        let migrate = format!("MIGRATE 127.0.0.1 {} {{c}}key {db} 5000", target.port());
        ok(&mut in_database(&source, db), &migrate);
        assert!(in_database(&source, db).run("GET {c}key").starts_with(b"-ASK"));
    }
    for node in [&target, &source] {
        ok(&mut node.connect(), &format!("CLUSTER SETSLOT 7365 NODE {to}"));
    }

    target.signal("KILL");
    target.wait();
    target.restart(&args);
    for db in 0..4 {
        let mut client = in_database(&target, db);
        eventually("the node serves requests", || client.run("GET {c}key").strings() == [db.to_string()]);
        assert_eq!(client.run("GET {b}499").strings(), [db.to_string()]);
        assert_eq!(client.run("DBSIZE").int(), if db == 3 { 502 } else { 501 });
        eventually("the source has no keys left", || in_database(&source, db).run("DBSIZE").int() == 0);
    }
}
