//! Tests moving slots and connections between the cores of a running node. Also checks that pipelined writes keep their order in
//! the AOF and on replicas.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use coreslot::slot::Slot;
use coreslot::slot::owner::OwnerMap;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

const COUNTERS: usize = 50;

/// Returns the value of the INFO field `name` for each core.
fn per_core(client: &mut Client, name: &str) -> Vec<u64> {
    let info = client.run("INFO coreslot").text();
    info.split([':', ',']).filter_map(|field| field.strip_prefix(name)?.strip_prefix('=')?.parse().ok()).collect()
}

fn resize(client: &mut Client, cores: usize) {
    assert_eq!(client.run(&format!("CONFIG SET data-cores {cores}")), "+OK\r\n");
    let done = format!("data_cores:{cores}\r\ncore_slots_to_move:0\r\n");
    eventually("the slots have moved", || client.run("INFO coreslot").contains(&done));
}

/// Spawns a thread that increments the counters `name:*` in pipelines until the returned sender is dropped or the node exits. The
/// thread returns the number of completed pipelines.
fn increment_counters(node: &Node, name: &'static str, pause: Duration) -> (mpsc::Sender<()>, JoinHandle<i64>) {
    let (mut client, (running, stop_signal)) = (node.connect(), mpsc::channel());
    let bytes: Vec<u8> = (0..COUNTERS).flat_map(|key| encode(&["INCR", &format!("{name}:{key}")])).collect();
    let thread = std::thread::spawn(move || {
        let mut rounds = 0;
        while stop_signal.try_recv() == Err(mpsc::TryRecvError::Empty) && client.try_send(&bytes).is_ok() {
            for _ in 0..COUNTERS {
                let Ok(reply) = client.try_reply() else { return rounds };
                assert_eq!(reply.int(), rounds + 1);
            }
            rounds += 1;
            std::thread::sleep(pause);
        }
        rounds
    });
    (running, thread)
}

fn counters(client: &mut Client, name: &str) -> Vec<i64> {
    (0..COUNTERS).map(|key| client.run(&format!("INCRBY {name}:{key} 0")).int()).collect()
}

#[test]
fn resize_primary_and_replica_under_writes() {
    let args = [
        "--data-cores",
        "1",
        "--appendonly",
        "yes",
        "--enable-debug-command",
        "yes",
        "--repl-diskless-sync-delay",
        "0",
    ];
    let (mut primary, replica) = (Node::start(&args), Node::start(&args));
    let (mut first, mut second, mut worker) = (primary.connect(), replica.connect(), primary.connect());
    second.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    eventually("the replica is in sync", || second.run("INFO replication").contains("master_link_status:up"));
    first.call(&["EVAL", "for i=1,6000 do redis.call('set',i,i) end", "0"]);
    assert_eq!(first.run("WAIT 1 0").int(), 1);
    worker.begin("BLPOP a b c d 0");
    let mut writers = Vec::new();
    for (cores, name) in [(3, "one"), (2, "two"), (4, "three"), (1, "four")] {
        // The pause limits the number of writes that the replica must apply, and that the restart must replay from the AOF.
        writers.push(increment_counters(&primary, name, Duration::from_millis(20)));
        for client in [&mut first, &mut second] {
            resize(client, cores);
            let keys = per_core(client, "keys");
            assert!(keys[..cores].iter().all(|keys| *keys > 5500 / cores as u64), "{keys:?}");
            assert!(keys[cores..].iter().all(|keys| *keys == 0), "{keys:?}");
        }
    }
    for (running, thread) in writers {
        drop(running);
        assert!(thread.join().unwrap() > 0);
    }
    first.run("RPUSH c job");
    assert_eq!(worker.reply().strings(), ["c", "job"]);
    assert_eq!(first.run("WAIT 1 0").int(), 1);
    let digest = first.run("DEBUG DIGEST").text();
    assert_eq!(second.run("DEBUG DIGEST").text(), digest);
    assert!(primary.terminate().success());
    primary.restart(&args);
    eventually("the AOF restores the same data", || primary.connect().run("DEBUG DIGEST").text() == digest);
}

#[test]
fn a_new_data_core_gets_its_port_or_is_refused() {
    let node = Node::start_cluster(&["--data-cores", "1", "--save", ""]);
    let (mut client, port) = (node.connect(), node.core_port(1));
    let other = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let refusal = client.run("CONFIG SET data-cores 2");
    assert!(refusal.contains("CONFIG SET failed") && refusal.contains(&port.to_string()), "{refusal:?}");
    assert_eq!(client.run("CONFIG GET data-cores").strings(), ["data-cores", "1"]);
    drop(other);
    resize(&mut client, 2);
    assert!(client.run("CLUSTER SLOTS").contains(&format!(":{port}\r\n")));
    assert_eq!(Client::connect(port).run("SET a 1"), "+OK\r\n");
}

#[test]
fn the_ports_of_a_revoked_increase_are_served() {
    let node = Node::start_cluster(&["--data-cores", "1", "--save", "", "--rdb-key-save-delay", "100000000"]);
    let mut client = node.connect();
    // No core starts during a snapshot.
    for line in ["SET a 1", "BGSAVE", "CONFIG SET data-cores 3", "CONFIG SET data-cores 1", "BGSAVE CANCEL"] {
        assert!(client.run(line).starts_with(b"+"), "{line}");
    }
    assert_eq!(Client::connect(node.core_port(2)).run("GET a").strings(), ["1"]);
}

#[test]
fn nothing_is_evicted_during_a_write_pause() {
    let node = Node::start(&["--data-cores", "1", "--maxmemory-policy", "allkeys-random", "--save", ""]);
    let mut client = node.connect();
    for line in ["SET a 1", "CLIENT PAUSE 100000 WRITE", "CONFIG SET maxmemory 1", "MULTI", "GET a", "DISCARD"] {
        assert!(client.run(line).starts_with(b"+"), "{line}");
    }
    assert_eq!(client.call(&["EVAL_RO", "return redis.call('exists','a')", "0"]).int(), 1);
}

#[test]
fn hot_slots_of_one_core_are_spread() {
    let node = Node::start(&["--data-cores", "2", "--save", ""]);
    let (mut client, owners) = (node.connect(), OwnerMap::new(2, false));
    let keys = (0..).map(|key| format!("{key}")).filter(|key| owners.of(Slot::of_key(key.as_bytes())).0 == 0);
    let bytes = keys.take(4).flat_map(|key| encode(&["INCR", &key])).collect::<Vec<u8>>().repeat(2000);
    eventually("each core has two keys", || {
        client.send(&bytes);
        (0..8000).for_each(|_| _ = client.reply().int());
        per_core(&mut client, "keys") == [2, 2]
    });
}

#[test]
fn expensive_slots_are_spread_at_a_low_request_rate() {
    let node = Node::start(&["--data-cores", "2", "--save", ""]);
    let (mut client, owners) = (node.connect(), OwnerMap::new(2, false));
    let keys = (0..).map(|key| format!("{key}")).filter(|key| owners.of(Slot::of_key(key.as_bytes())).0 == 0);
    let keys = Vec::from_iter(keys.take(4));
    keys.iter().for_each(|key| assert_eq!(client.call(&["SET", key, &"x".repeat(1000)]), "+OK\r\n"));
    eventually("each core has two keys", || {
        keys.iter().for_each(|key| assert_eq!(client.call(&["LCS", key, key, "LEN"]).int(), 1000));
        per_core(&mut client, "keys") == [2, 2]
    });
}

#[test]
fn crash_preserves_pipeline_prefix_in_aof_and_replica() {
    for _ in 0..3 {
        let args = ["--data-cores", "3", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
        let mut node = Node::start(&args);
        let redis = Node::redis(&["--replicaof", "127.0.0.1", &node.port().to_string()]);
        let mut replica = redis.connect();
        eventually("the replica is in sync", || replica.run("INFO replication").contains("master_link_status:up"));
        let names = ["one", "two", "three"];
        let writers = names.map(|name| increment_counters(&node, name, Duration::ZERO));
        eventually("the counters advance", || replica.run("STRLEN three:0").int() > 1);
        node.signal("KILL");
        node.wait();
        let acknowledged = writers.map(|(_running, thread)| thread.join().unwrap());
        eventually("the replica has drained the stream", || {
            replica.run("INFO replication").contains("master_link_status:down")
        });
        replica.run("REPLICAOF NO ONE");
        node.restart(&args);
        eventually("loading completes", || node.connect().run("PING") == "+PONG\r\n");
        for (name, acknowledged) in names.into_iter().zip(acknowledged) {
            let (from_aof, from_replica) = (counters(&mut node.connect(), name), counters(&mut replica, name));
            assert!(from_aof[COUNTERS - 1] >= acknowledged, "{acknowledged} rounds were acknowledged: {from_aof:?}");
            assert!(
                from_aof.iter().rev().is_sorted() && from_replica.iter().rev().is_sorted(),
                "{from_aof:?} {from_replica:?}"
            );
        }
    }
}

#[test]
pub fn connections_migrate_to_core_of_their_keys() {
    let node = Node::start(&["--data-cores", "2", "--core-packing", "no", "--appendonly", "yes"]);
    let mut admin = node.connect();
    let mut clients: Vec<Client> = (0..4).map(|_| node.connect()).collect();
    let ids: Vec<i64> = clients.iter_mut().map(|client| client.run("CLIENT ID").int()).collect();
    clients.iter_mut().for_each(|client| assert_eq!(client.run("SELECT 3"), "+OK\r\n"));
    let owners = OwnerMap::new(2, false);
    let key_on_other_core = |id: &i64| {
        let mut keys = (0..).map(|number| format!("{id}:{number}"));
        keys.find(|key| i64::from(owners.of(Slot::of_key(key.as_bytes())).0) != id % 2).unwrap()
    };
    let (keys, mut increments) = (ids.iter().map(key_on_other_core).collect::<Vec<_>>(), 0);
    let mut increment_counters = |admin: &mut Client| {
        clients.iter_mut().zip(&keys).for_each(|(client, key)| client.send(&encode(&["INCR", key]).repeat(50)));
        assert_eq!(admin.run("CLIENT LIST").text().matches(" db=3 ").count(), 4);
        for _ in 0..50 {
            increments += 1;
            clients.iter_mut().for_each(|client| assert_eq!(client.reply().int(), increments));
        }
    };
    eventually("all connections have migrated", || {
        increment_counters(&mut admin);
        admin.run("INFO coreslot").contains("core_clients_moved:4\r\n")
    });
    let hops = per_core(&mut admin, "hops");
    increment_counters(&mut admin);
    assert_eq!(per_core(&mut admin, "hops"), hops);
    clients[0].begin("BLPOP nothing 0");
    eventually("CLIENT UNBLOCK finds the client", || admin.run(&format!("CLIENT UNBLOCK {}", ids[0])).int() == 1);
    assert_eq!(admin.run(&format!("CLIENT TRACKING ON REDIRECT {}", ids[1])), "+OK\r\n");
    assert_eq!(admin.run(&format!("CLIENT KILL ID {}", ids[2])).int(), 1);
    assert!(clients[2].try_reply().is_err());
}
