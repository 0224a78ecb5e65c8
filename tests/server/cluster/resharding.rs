//! Key-by-key resharding: MIGRATE (also in transactions and scripts), deleting the keys of lost slots on replicas, and resuming a
//! migration after the source or target is killed.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

const ARGS: [&str; 8] =
    ["--cluster-enabled", "yes", "--data-cores", "3", "--pin-cores", "no", "--repl-diskless-sync-delay", "0"];

fn ok(client: &mut Client, line: &str) {
    assert_eq!(client.run(line), "+OK\r\n", "{line}");
}

/// Starts two primaries and a replica of the first.
fn cluster() -> [Node; 3] {
    let nodes = [Node::start(&ARGS), Node::start(&ARGS), Node::start(&ARGS)];
    Node::form_cluster(&nodes.each_ref(), 2);
    let mut replica = nodes[2].connect();
    ok(&mut replica, &format!("CLUSTER REPLICATE {}", nodes[0].id()));
    eventually("the replica is in sync", || replica.run("INFO replication").contains("master_link_status:up"));
    nodes
}

#[test]
fn migrate_works_in_transactions_and_scripts() {
    let [source, target, replica] = cluster();
    let (mut from, mut to) = (source.connect(), target.connect());
    let slot = from.run("CLUSTER KEYSLOT {b}").int();
    for number in 1..=4 {
        ok(&mut from, &format!("SET {{b}}{number} value"));
    }
    ok(&mut to, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
    ok(&mut from, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
    let address = format!("MIGRATE 127.0.0.1 {}", target.port());

    ok(&mut from, &format!("{address} {{b}}1 0 5000"));
    assert!(from.run("INFO stats").contains("migrate_cached_sockets:1"));
    assert_eq!(from.run(&format!("{address} {{b}}1 0 5000")), "+NOKEY\r\n");

    ok(&mut from, "MULTI");
    for line in [format!("{address} {{b}}2 0 5000"), format!("{address} {{b}}2 0 5000"), "EXISTS {b}4".into()] {
        assert_eq!(from.run(&line), "+QUEUED\r\n");
    }
    assert_eq!(from.run("EXEC"), "*3\r\n+OK\r\n+NOKEY\r\n:1\r\n");

    let script = format!("return redis.call('MIGRATE', '127.0.0.1', {}, KEYS[1], 0, 5000)", target.port());
    assert_eq!(from.call(&["EVAL", &script, "1", "{b}3"]), "+OK\r\n");

    ok(&mut from, "MULTI");
    assert_eq!(from.run("MIGRATE 127.0.0.1 1 {b}4 0 5000"), "+QUEUED\r\n");
    assert_eq!(from.run("EXISTS {b}4"), "+QUEUED\r\n");
    assert_eq!(from.run("EXEC"), "*2\r\n-IOERR error or timeout connecting to the client\r\n:1\r\n");
    let port = target.port().to_string();
    let several = ["MIGRATE", "127.0.0.1", &port, "", "0", "5000", "REPLACE", "KEYS", "{b}4", "{b}1"];
    assert_eq!(from.call(&several), "+OK\r\n");

    for client in [&mut to, &mut from] {
        ok(client, &format!("CLUSTER SETSLOT {slot} NODE {}", target.id()));
    }
    assert!(from.run("GET {b}1").starts_with(b"-MOVED"));
    assert_eq!(to.run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).int(), 4);
    assert_eq!(from.run("DBSIZE").int(), 0);
    eventually("the replica deletes the migrated keys", || {
        replica.connect().run("CLUSTER COUNTKEYSINSLOT 3300").int() == 0
    });
}

#[test]
fn exec_does_not_run_a_script_whose_key_has_migrated_since_it_was_queued() {
    let [source, target, _replica] = cluster();
    let (mut from, mut client) = (source.connect(), source.connect());
    ok(&mut from, "MSET {b}1 0 {b}2 0");
    ok(&mut client, "MULTI");
    let script = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
    assert_eq!(client.call(&["EVAL", script, "2", "{b}1", "{b}2"]), "+QUEUED\r\n");
    ok(&mut target.connect(), &format!("CLUSTER SETSLOT 3300 IMPORTING {}", source.id()));
    ok(&mut from, &format!("CLUSTER SETSLOT 3300 MIGRATING {}", target.id()));
    ok(&mut from, &format!("MIGRATE 127.0.0.1 {} {{b}}2 0 5000", target.port()));
    let reply = client.run("EXEC");
    assert!(reply.starts_with(b"-TRYAGAIN"), "{reply:?}");
    assert_eq!(from.run("GET {b}1"), "$1\r\n0\r\n");
}

#[test]
fn an_import_of_confirmed_writes_waits_for_a_disconnected_replica() {
    let [target, source, replica] = cluster();
    let mut from = source.connect();
    assert_eq!(target.connect().call(&["CONFIG", "SET", "ack-policy", "replicas 1"]), "+OK\r\n");
    ok(&mut from, "SET {a}1 value");
    ok(&mut replica.connect(), "CONFIG SET masteruser nobody masterauth wrong");
    assert_eq!(target.connect().run("CLIENT KILL TYPE replica"), ":1\r\n");
    eventually("the target knows its replica", || target.connect().run("CLUSTER NODES").contains("slave"));
    ok(&mut from, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 15495 15495 NODE {}", target.id()));
    eventually("the import waits", || target.log().contains("0 of 1 are in sync"));
    assert_eq!(from.run("GET {a}1"), "$5\r\nvalue\r\n");
    assert_eq!(replica.connect().call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), "+OK\r\n");
    eventually("the slot has moved", || from.run("GET {a}1").starts_with(b"-MOVED"));
    assert_eq!(replica.connect().run("CLUSTER COUNTKEYSINSLOT 15495"), ":1\r\n");
}

#[test]
fn migrate_to_a_silent_target_times_out_and_keeps_the_keys() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut client = node.connect();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("an address").port().to_string();
    for key in ["a", "b", "c"] {
        ok(&mut client, &format!("SET {key} value"));
    }
    let read_error = "-IOERR error or timeout reading to target instance\r\n";
    for keys in [&["a"][..], &["a", "b", "c"]] {
        let command = [&["MIGRATE", "127.0.0.1", &port, "", "0", "100", "KEYS"], keys].concat();
        assert_eq!(client.call(&command), read_error);
    }
    ok(&mut client, "MULTI");
    client.run(&format!("MIGRATE 127.0.0.1 {port} a 0 100"));
    assert_eq!(client.run("EXEC").text(), format!("*1\r\n{read_error}"));

    // A target that sends its reply very slowly also times out.
    let slow_listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = slow_listener.local_addr().expect("an address").port();
    let slow_target = std::thread::spawn(move || {
        let (mut stream, _) = slow_listener.accept().expect("the node");
        while stream.write_all(b"+").is_ok() {
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    assert_eq!(client.run(&format!("MIGRATE 127.0.0.1 {port} a 0 200")), read_error);
    slow_target.join().expect("the node closes the connection");
    assert_eq!(client.run("EXISTS a b c"), ":3\r\n");
}

#[test]
fn migrate_by_hostname_reconnects_after_target_restart() {
    let args = ["--data-cores", "3", "--save", "", "--requirepass", "secret", "--enable-debug-command", "yes"];
    let (source, mut target) = (Node::start(&args), Node::start(&args));
    let log_in = |node: &Node| {
        let mut client = node.connect();
        ok(&mut client, "AUTH secret");
        client
    };
    let (mut from, port) = (log_in(&source), target.port().to_string());
    let keys: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
    ok(&mut from, "DEBUG POPULATE 300 key 2000");
    assert_eq!(from.run("SETRANGE key:7 3000000 end").int(), 3_000_003);
    let digest = from.run("DEBUG DIGEST").text();
    let mut migrate = |options: &[&str]| {
        let command = ["MIGRATE", "localhost", &port, "", "0", "5000"].into_iter().chain(options.iter().copied());
        from.call(&command.chain(["KEYS"]).chain(keys.iter().map(String::as_str)).collect::<Vec<_>>())
    };
    assert!(migrate(&["AUTH", "wrong"]).starts_with(b"-ERR Target instance replied with error: WRONGPASS"));
    assert_eq!(migrate(&["COPY", "AUTH", "secret"]), "+OK\r\n");
    assert!(migrate(&["AUTH", "secret"]).starts_with(b"-ERR Target instance replied with error: BUSYKEY"));
    target.signal("KILL");
    target.wait();
    target.restart(&args);
    assert_eq!(migrate(&["AUTH", "secret"]), "+OK\r\n");
    assert_eq!(log_in(&target).run("DEBUG DIGEST").text(), digest);
    assert_eq!(from.run("DBSIZE").int(), 0);
}

#[test]
fn setslot_migrating_waits_for_replicas() {
    let [source, target, replica] = cluster();
    let (mut operator, mut client) = (source.connect(), source.connect());
    eventually("the primary knows its replica", || client.run("CLUSTER NODES").contains(" slave "));
    replica.signal("STOP");
    eventually("the replica is stopped", || replica.is_stopped());
    operator.begin(&format!("CLUSTER SETSLOT 3300 MIGRATING {}", target.id()));
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(client.run("GET {b}new"), "$-1\r\n");
    replica.signal("CONT");
    assert_eq!(operator.reply(), "+OK\r\n");
    assert!(client.run("GET {b}new").starts_with(b"-ASK"));
}

#[test]
fn setslot_node_notifies_redis_replica_before_replying() {
    // Run on one CPU; the nodes inherit this affinity. A thread that the bus core wakes can then preempt the bus core, which
    // exposes a reply that is sent before the replica is notified.
    assert!(core_affinity::set_for_current(core_affinity::get_core_ids().expect("CPUs")[0]));
    let (target, source, replica) = (Node::start(&ARGS), Node::start(&ARGS), Node::redis(&ARGS[..2]));
    Node::form_cluster(&[&target, &source, &replica], 2);
    let (from, to, mut operator) = (source.id(), target.id(), target.connect());
    ok(&mut replica.connect(), &format!("CLUSTER REPLICATE {to}"));
    eventually("the primary knows its replica", || operator.run("CLUSTER NODES").contains(" slave "));
    for slot in 8192..8256 {
        ok(&mut operator, &format!("CLUSTER SETSLOT {slot} IMPORTING {from}"));
        ok(&mut operator, &format!("CLUSTER SETSLOT {slot} NODE {to}"));
        target.freeze();
        eventually("the replica sees the new slot owner", || {
            replica.connect().run("CLUSTER NODES").contains(&format!(" 0-{slot}\n"))
        });
        target.signal("CONT");
    }
}

/// Returns the commands that `redis-cli --cluster fix` sends to assign a slot to a node.
fn take_slot(slot: u16) -> [String; 6] {
    let change = |name: &str| format!("CLUSTER {name} {slot}");
    let stable = format!("{} STABLE", change("SETSLOT"));
    ["MULTI".into(), change("DELSLOTS"), change("ADDSLOTS"), stable, "CLUSTER BUMPEPOCH".into(), "EXEC".into()]
}

#[test]
fn slot_changes_in_transaction_are_atomic() {
    let [new_owner, owner, _replica] = cluster();
    let (mut operator, mut owner_client) = (new_owner.connect(), owner.connect());
    for slot in 16_000..16_050 {
        // Each hostname change makes the owner broadcast its slots. Those claims must not take effect within the transaction.
        (0..8).for_each(|number| owner_client.begin(&format!("CONFIG SET cluster-announce-hostname n{number}")));
        let replies = take_slot(slot).map(|line| operator.run(&line).text());
        assert!(replies[5].starts_with("*4\r\n+OK\r\n+OK\r\n+OK\r\n+"), "slot {slot}: {}", replies[5]);
        (0..8).for_each(|_| assert_eq!(owner_client.reply(), "+OK\r\n"));
    }
    eventually("the old owner releases the slots", || owner_client.run("CLUSTER NODES").contains(" 16000-16049"));
}

#[test]
fn slot_changes_of_a_transaction_get_the_replies_of_redis() {
    let lines = [
        "MULTI",
        "CLUSTER DELSLOTS 1",
        "CLUSTER ADDSLOTSRANGE 1 5",
        "CLUSTER ADDSLOTS 5",
        "CLUSTER SETSLOT x STABLE",
        "CLUSTER BUMPEPOCH",
        "CLUSTER COUNTKEYSINSLOT 1",
        "CLUSTER DELSLOTS 2",
        "CLUSTER DELSLOTSRANGE 2 3",
        "EXEC",
        "CLUSTER ADDSLOTS 3",
        "CLUSTER ADDSLOTS 2",
    ];
    let [ours, theirs] = [Node::start(&ARGS), Node::redis(&ARGS[..2])].map(|node| {
        let mut client = node.connect();
        let replies = lines.map(|line| client.run(line).text());
        (replies, client.run("INFO errorstats").text())
    });
    assert_eq!(ours, theirs);
}

#[test]
fn migrating_slots_are_remembered_after_a_kill() {
    let args = [&ARGS[..], &["--appendonly", "no", "--save", ""]].concat();
    let (mut source, target) = (Node::start(&args), Node::start(&args));
    Node::form_cluster(&[&source, &target], 2);
    for slot in [1, 2, 3] {
        let mark = format!("[{slot}->-{}]", target.id());
        // Make two changes, because they are saved differently: the first creates nodes.conf.new, and the second overwrites that
        // file in place.
        for slot in [100 + slot, slot] {
            ok(&mut source.connect(), &format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
        }
        source.signal("KILL");
        source.wait();
        source.restart(&args);
        assert!(source.connect().run("CLUSTER NODES").contains(&mark), "{mark}");
    }
}

#[test]
fn keys_of_a_lost_slot_are_deleted_on_replicas_too() {
    let [source, target, replica] = cluster();
    let (mut from, mut to, mut copy) = (source.connect(), target.connect(), replica.connect());
    let slot = from.run("CLUSTER KEYSLOT {b}").int();
    for number in 0..1000 {
        ok(&mut from, &format!("SET {{b}}{number} value"));
    }
    ok(&mut from, "SET {f}stays value");
    eventually("the replica catches up", || copy.run("DBSIZE").int() == 1001);
    // The target claims the slot without migrating its keys. It wins because its epoch is higher.
    ok(&mut to, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
    ok(&mut to, &format!("CLUSTER SETSLOT {slot} NODE {}", target.id()));
    for client in [&mut from, &mut copy] {
        eventually("the keys are gone", || client.run("DBSIZE").int() == 1);
    }
    assert!(from.run("GET {b}1").starts_with(b"-MOVED"));
    assert_eq!(from.run("GET {f}stays"), "$5\r\nvalue\r\n");
}

/// Sends ASKING and then `line`. Returns the bulk strings of the reply.
fn asking(node: &Node, line: &str) -> Vec<String> {
    let mut client = node.connect();
    ok(&mut client, "ASKING");
    client.run(line).strings()
}

fn kill_and_wait_for(victim: &mut Node, successor: &Node) {
    victim.signal("KILL");
    victim.wait();
    eventually("the replica takes over", || successor.connect().run("ROLE").contains("master"));
    eventually("the node serves requests", || successor.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
}

#[test]
fn resharding_resumes_after_source_and_target_failover() {
    let args = [&ARGS[..], &["--cluster-node-timeout", "2500"]].concat();
    let mut nodes = [(); 5].map(|()| Node::start(&args));
    Node::form_cluster(&nodes.each_ref(), 3);
    for (replica, primary) in [(3, 0), (4, 1)] {
        let mut client = nodes[replica].connect();
        ok(&mut client, &format!("CLUSTER REPLICATE {}", nodes[primary].id()));
        eventually("the replica is in sync", || client.run("INFO replication").contains("master_link_status:up"));
        let known = format!(" slave {} ", nodes[primary].id());
        eventually("the primary knows its replica", || nodes[primary].connect().run("CLUSTER NODES").contains(&known));
    }
    let [source, target, third, source_replica, target_replica] = &mut nodes;
    let slot = source.connect().run("CLUSTER KEYSLOT {b}").int();
    for number in 0..10 {
        ok(&mut source.connect(), &format!("SET {{b}}{number} {number}"));
    }
    ok(&mut target.connect(), &format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
    ok(&mut source.connect(), &format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
    for number in 0..5 {
        ok(&mut source.connect(), &format!("MIGRATE 127.0.0.1 {} {{b}}{number} 0 5000", target.port()));
    }

    kill_and_wait_for(source, source_replica);
    let mut successor = source_replica.connect();
    assert_eq!(successor.run("GET {b}7").strings(), ["7"], "keys that have not migrated are served");
    let ask = format!("-ASK {slot} 127.0.0.1:{}\r\n", target.port());
    assert_eq!(successor.run("INCR {b}2"), ask.as_str(), "migrated keys get an ASK redirect");
    let moved = format!("-MOVED {slot} 127.0.0.1:{}\r\n", source_replica.port());
    eventually("the target knows the successor", || target.connect().run("GET {b}2") == moved.as_str());
    assert_eq!(asking(target, "GET {b}2"), ["2"]);
    source.restart(&args);
    eventually("the source follows", || source.connect().run("INFO replication").contains("master_link_status:up"));

    kill_and_wait_for(target, target_replica);
    let ask = format!("-ASK {slot} 127.0.0.1:{}\r\n", target_replica.port());
    eventually("clients are sent to the target's successor", || successor.run("GET {b}2") == ask.as_str());
    let moved = format!("-MOVED {slot} 127.0.0.1:{}\r\n", source_replica.port());
    eventually("the new target redirects to the new source", || {
        target_replica.connect().run("GET {b}2") == moved.as_str()
    });
    assert_eq!(asking(target_replica, "GET {b}2"), ["2"]);

    for number in 5..10 {
        ok(&mut successor, &format!("MIGRATE 127.0.0.1 {} {{b}}{number} 0 5000", target_replica.port()));
    }
    for node in [&*target_replica, source_replica, third] {
        ok(&mut node.connect(), &format!("CLUSTER SETSLOT {slot} NODE {}", target_replica.id()));
    }
    for number in 0..10 {
        assert_eq!(target_replica.connect().run(&format!("GET {{b}}{number}")).strings(), [number.to_string()]);
    }
    assert_eq!(successor.run("DBSIZE").int(), 0);
    eventually("the restarted source deletes the keys", || source.connect().run("DBSIZE").int() == 0);
}

#[test]
fn the_keys_of_a_slot_that_is_lost_during_a_load_stay_deleted() {
    let args = [&ARGS[..], &["--appendonly", "yes", "--enable-debug-command", "yes"]].concat();
    let [mut old_owner, new_owner] = [Node::start(&args), Node::start(&ARGS)];
    Node::form_cluster(&[&old_owner, &new_owner], 2);
    let (mut client, mut operator) = (old_owner.connect(), new_owner.connect());
    let slot = client.run("CLUSTER KEYSLOT {b}").int();
    (0..200).for_each(|number| ok(&mut client, &format!("SET {{b}}{number} value")));
    client.run("BGREWRITEAOF");
    eventually("the base has the keys", || old_owner.log().contains("rewrite finished successfully"));
    ok(&mut client, "CONFIG SET key-load-delay 15000");
    client.begin("DEBUG LOADAOF");
    eventually("the load has begun", || old_owner.log().contains("Reading RDB base file"));
    ok(&mut operator, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", old_owner.id()));
    ok(&mut operator, &format!("CLUSTER SETSLOT {slot} NODE {}", new_owner.id()));
    assert_eq!(client.reply(), "+OK\r\n");
    let count = format!("CLUSTER COUNTKEYSINSLOT {slot}");
    eventually("the keys are deleted", || client.run(&count).int() == 0);
    assert!(old_owner.terminate().success());
    old_owner.restart(&args);
    assert_eq!(old_owner.connect().run(&count).int(), 0);
}
