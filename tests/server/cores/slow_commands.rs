//! Slow commands, reconnections and discovery do not hold up other clients.

use crate::common::client::Client;
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};
use std::time::Duration;

fn single_node_cluster(cores: &str) -> Node {
    Node::start_cluster(&["--data-cores", cores, "--enable-debug-command", "yes"])
}

fn field(info: &str, name: &str) -> u64 {
    let rest = info.split_once(name).map_or("0", |(_, rest)| rest);
    rest.split(['\r', ',']).next().unwrap().parse().unwrap()
}

/// Prepares `LCS {a}1 {a}2 LEN`, which takes one turn of at least 600 ms.
fn prepare_slow_read(node: &Node) {
    let mut client = node.connect();
    client.run_all("CONFIG SET proto-max-bulk-len 16gb");
    while node.info("longest_turn_usec").parse::<u64>().unwrap() < 600_000 {
        for key in ["{a}1", "{a}2"] {
            client.call(&["APPEND", key, &key.repeat(750)]);
        }
        client.run_all("LCS {a}1 {a}2 LEN");
    }
}

#[test]
fn a_long_turn_is_not_a_suspension() {
    let node = single_node_cluster("1");
    let suspensions = || {
        node.connect().run_all("SET a 1");
        field(&node.connect().run("INFO coreslot").text(), "holdstat_suspended:count=")
    };
    prepare_slow_read(&node);
    let before = suspensions();
    for _ in 0..3 {
        node.connect().run_all("LCS {a}1 {a}2 LEN");
        suspensions();
    }
    // An overloaded machine can really suspend the bus core.
    let busy = suspensions();
    assert!(busy <= before + 1);
    node.freeze();
    std::thread::sleep(Duration::from_millis(700));
    node.signal("CONT");
    eventually("the suspension is noticed", || suspensions() > busy);
}

#[test]
fn discovery_does_not_wait_for_another_core() {
    let node = single_node_cluster("2");
    prepare_slow_read(&node);
    let [mut idle, mut busy] = [0, 1].map(|core| Client::connect(node.core_port(core)));
    busy.send(&b"LCS {a}1 {a}2 LEN\r\n".repeat(10));
    std::thread::sleep(Duration::from_millis(100));
    for command in ["CLUSTER SLOTS", "CLUSTER SHARDS", "INFO replication", "INFO server cluster"] {
        idle.run_all(command);
    }
    assert!(!busy.is_readable_within(Duration::from_millis(50)));
}

#[test]
fn discovery_shows_every_acknowledged_change() {
    let node = single_node_cluster("3");
    let mut clients = [node.connect(), node.connect()];
    clients[1].run_all("HELLO 3");
    for round in 0..30 {
        let name = format!("host{round}.test");
        clients[0].run_all(&format!("CONFIG SET cluster-announce-hostname {name}"));
        for change in ["DELSLOTS", "ADDSLOTS"] {
            for (client, command) in
                [0, 1, 0].into_iter().flat_map(|it| [(it, "CLUSTER SLOTS"), (it, "CLUSTER SHARDS")])
            {
                let reply = clients[client].run(command);
                assert!(reply.contains(&name));
                assert_eq!(reply.contains("%"), client == 1);
                assert_eq!(reply.contains(":16383\r"), change == "DELSLOTS");
            }
            clients[1].run_all(&format!("CLUSTER {change} 16383"));
        }
    }
}

#[test]
fn info_replication_shows_every_acknowledged_write() {
    let [primary, replica] = [(); 2].map(|()| Node::start(&["--data-cores", "3", "--repl-diskless-sync-delay", "0"]));
    replica.follow(&primary);
    let [mut writer, mut other, mut reader] = [&primary, &primary, &replica].map(Node::connect);
    let offset = |client: &mut Client| field(&client.run("INFO replication").text(), "master_repl_offset:");
    for key in 0..100 {
        let before = offset(&mut writer).min(offset(&mut other));
        writer.send(format!("SET {key} v\r\nINFO replication\r\n").as_bytes());
        assert_eq!(writer.reply(), "+OK\r\n");
        assert!(field(&writer.reply().text(), "master_repl_offset:") > before);
        assert!(offset(&mut other) > before);
        assert_eq!(writer.run("WAIT 1 0").int(), 1);
        assert!(offset(&mut reader) > before);
    }
    reader.run_all("REPLICAOF NO ONE");
    assert!(reader.run("INFO replication").contains("role:master"));
}

#[test]
fn a_connected_client_is_served_before_a_burst_is_accepted() {
    let node = Node::start(&["--data-cores", "1", "--max-new-connections-per-cycle", "2"]);
    let mut steady = node.connect();
    steady.run_all("PING");
    node.freeze();
    eventually("the node has stopped", || node.is_stopped());
    let burst = Vec::from_iter((0..100).map(|_| node.connect()));
    steady.begin("INFO clients");
    node.signal("CONT");
    assert!(field(&steady.reply().text(), "connected_clients:") < 10);
    burst.into_iter().for_each(|mut client| assert_eq!(client.run("PING"), "+PONG\r\n"));
}

#[test]
fn queued_handshakes_take_a_turn_each_and_lose_no_input() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "1"]);
    let port = node.tls_port();
    let mut steady = files.connect(port);
    let before = field(&steady.run("INFO coreslot").text(), "loop_turns:");
    node.freeze();
    std::thread::scope(|scope| {
        for size in [1, 200_000].repeat(30) {
            let files = &files;
            scope.spawn(move || {
                let mut client = files.connect(port);
                client.begin(&format!("RPUSH list {}", "v".repeat(size)));
                client.half_close();
                assert!(client.reply().int() > 0);
            });
        }
        std::thread::sleep(Duration::from_millis(300));
        node.signal("CONT");
    });
    assert_eq!(steady.run("LLEN list").int(), 60);
    assert!(field(&steady.run("INFO coreslot").text(), "loop_turns:") >= before + 60);
}

#[test]
fn a_message_for_several_nodes_is_counted_once() {
    let nodes = [(); 4].map(|()| Node::start(&["--cluster-enabled", "yes", "--data-cores", "1"]));
    Node::form_cluster(&nodes.each_ref(), 1);
    nodes[1..].iter().for_each(Node::freeze);
    eventually("the peers have stopped", || nodes[1..].iter().all(Node::is_stopped));
    nodes[0].connect().call(&["PUBLISH", "c", &"m".repeat(30_000_000)]);
    let mut bytes = 0;
    eventually("the message is queued", || {
        bytes = nodes[0].info("mem_cluster_links").parse().unwrap();
        bytes > 1_000_000
    });
    assert!(bytes < 40_000_000, "{bytes}");
}
