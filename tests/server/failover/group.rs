//! Groups: standalone nodes that elect their primary. `cluster/group/tests.rs` and the fault sweep cover partitions.

use crate::common::client::{Client, Raw};
use crate::common::{Node, eventually};
use std::fs;
use std::thread::sleep;
use std::time::Duration;

const OK: &str = "+OK\r\n";
pub const NAME: &str = "orders";

/// Returns the arguments of a member, followed by `extra`.
pub fn member_args<'a>(extra: &[&'a str]) -> Vec<&'a str> {
    let own = ["--group-name", NAME, "--group-secret", "hush", "--repl-diskless-sync-delay", "0", "--data-cores", "2"];
    [&own, extra].concat()
}

/// Starts a copy that has not joined yet.
pub fn start_copy(extra: &[&str]) -> Node {
    Node::start(&member_args(extra))
}

pub fn start_witness(extra: &[&str]) -> Node {
    Node::start(&member_args(&[extra, &["--group-witness", "yes"]].concat()))
}

/// Opens a connection that sees the group as a shard, and survives a demotion.
pub fn direct(node: &Node) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run("CLIENT ROUTE direct"), OK);
    client
}

/// Runs `CLUSTER VOTERS`, until it needs no further attempt.
pub fn change_voters(primary: &Node, change: &str) -> Raw {
    let mut reply = Raw(Vec::new());
    eventually(change, || {
        reply = primary.connect().run(&format!("CLUSTER VOTERS {change}"));
        !reply.starts_with(b"-TRYAGAIN")
    });
    reply
}

/// Makes `node` follow `primary`, without a vote.
pub fn attach(node: &Node, primary: &Node) {
    assert_eq!(primary.connect().run(&format!("CLUSTER MEET 127.0.0.1 {}", node.main_port())), OK);
    eventually("the node follows", || node.connect().run(&format!("CLUSTER REPLICATE {}", primary.id())) == OK);
    if node.info("group_role") == "replica" {
        node.catch_up(primary);
    }
}

/// Forms a group of voters, whose primary is the first node.
pub fn form(nodes: &[&Node]) {
    assert_eq!(nodes[0].connect().run("CLUSTER VOTERS CREATE"), OK);
    for node in &nodes[1..] {
        attach(node, nodes[0]);
        assert_eq!(change_voters(nodes[0], &format!("ADD {}", node.id())), OK);
    }
    for node in nodes {
        eventually("the group is formed", || {
            let rows = direct(node).run("CLUSTER NODES").text();
            let linked = rows.lines().filter(|row| row.contains(",voter ") && row.contains(" connected"));
            linked.count() == nodes.len() && node.info("group_state") == "ok"
        });
    }
}

/// Starts two copies and a witness.
pub fn start_group(extra: &[&str]) -> [Node; 3] {
    let nodes = [start_copy(extra), start_copy(extra), start_witness(extra)];
    form(&nodes.each_ref());
    nodes
}

pub fn await_primary(node: &Node) {
    eventually("the node leads", || node.info("group_role") == "primary" && node.info("group_state") == "ok");
}

fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait_for_crash();
}

#[test]
fn a_primary_is_not_announced_until_its_mandate_is_saved() {
    let node = start_copy(&[]);
    // Opening a FIFO blocks, like a hung disk.
    let fifo = node.folder().join("nodes.conf.tmp");
    eventually("the FIFO exists", || std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let mut founder = node.connect();
    founder.send(b"CLUSTER VOTERS CREATE\r\n");
    eventually("it has a mandate", || node.info("group_role") == "primary");
    // A new primary waits this long after its start in any case.
    sleep(Duration::from_millis(2500));
    assert!(node.connect().run("GET a").starts_with(b"-MASTERDOWN"));
    assert_eq!((node.info("group_state"), node.info("group_primary")), ("fail".into(), String::new()));
}

#[test]
fn a_primary_stays_announced_while_it_saves_a_change_of_voters() {
    let [primary, _replica, witness] = start_group(&[]);
    let (fifo, id) = (primary.folder().join("nodes.conf.tmp"), witness.id());
    // This succeeds only once a majority has saved the previous list.
    eventually("the list is settled", || change_voters(&primary, &format!("ADD {id}")) == OK);
    eventually("the FIFO exists", || std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let mut operator = primary.connect();
    operator.send(format!("CLUSTER VOTERS REMOVE {id}\r\n").as_bytes());
    eventually("it has changed its list", || primary.info("group_voters") == "2");
    assert_eq!(primary.info("group_state"), "ok");
}

#[test]
fn clients_see_a_standalone_server() {
    let [primary, replica, witness] = start_group(&[]);
    let mut client = primary.connect();
    assert_eq!((primary.info("cluster_enabled"), primary.info("redis_mode")), ("0".into(), "standalone".into()));
    client.run_all("SELECT 3; MSET a 1 b 2 c 3; RENAME a z; MOVE b 4");
    assert_eq!(client.run("EVAL return(redis.call('get','c')) 0"), "$1\r\n3\r\n");
    for probe in ["INFO", "NODES", "SLOTS", "SHARDS", "KEYSLOT a"] {
        assert_eq!(client.run(&format!("CLUSTER {probe}")), "-ERR This instance has cluster support disabled\r\n");
    }
    for line in ["CLUSTER DELSLOTS 1", "CLUSTER BUMPEPOCH", "REPLICAOF 127.0.0.1 1", "CLUSTER REPLICATE NO ONE"] {
        assert!(client.run(line).contains("group"), "{line}");
    }
    replica.catch_up(&primary);
    let mut reader = replica.connect();
    reader.run_all("SELECT 3");
    assert_eq!(reader.run("MGET z c").strings(), ["1", "3"]);
    assert_eq!(reader.run("DBSIZE").int(), 2);
    assert_eq!(witness.info("group_primary"), format!("127.0.0.1:{}", primary.port()));
    assert_eq!((witness.info("data_cores"), primary.info("connected_slaves")), ("1".into(), "1".into()));
}

#[test]
fn a_node_without_a_mandate_serves_no_data_and_closes_the_client() {
    let args = ["--cluster-allow-reads-when-down", "yes"];
    let [_primary, _replica, witness] = start_group(&args);
    for node in [&start_copy(&args), &witness] {
        for (line, code) in [
            ("SET a 1", "-READONLY"),
            ("FLUSHALL", "-READONLY"),
            ("EVAL return(redis.call('set','a',1)) 0", "-READONLY"),
            ("PUBLISH news 1", "-READONLY"),
            ("GET a", "-MASTERDOWN"),
            ("SUBSCRIBE news", "-MASTERDOWN"),
        ] {
            let mut client = node.connect();
            client.begin(line);
            let reply = client.read_to_end();
            assert!(reply.starts_with(code.as_bytes()), "{line}: {reply:?}");
        }
        assert!(node.connect().run("PSYNC ? -1").starts_with(b"-NOMASTERLINK"));
    }
}

#[test]
fn a_primary_that_loses_its_majority_closes_idle_and_blocked_clients() {
    let [primary, mut replica, mut witness] = start_group(&["--cluster-node-timeout", "3000"]);
    let (idle, mut blocked, mut subscriber) = (primary.connect(), primary.connect(), primary.connect());
    blocked.begin("BLPOP jobs 0");
    subscriber.run("SUBSCRIBE news");
    eventually("the client blocks", || primary.info("blocked_clients") == "1");
    kill(&mut replica);
    kill(&mut witness);
    assert!(blocked.read_to_end().starts_with(b"-UNBLOCKED"));
    assert_eq!(idle.read_to_end(), "");
    assert_eq!(subscriber.read_to_end(), "");
    assert!(primary.connect().run("SET a 1").starts_with(b"-READONLY"));
}

#[test]
fn a_replica_with_priority_0_is_not_chosen() {
    let [primary, replica, _witness] = start_group(&[]);
    assert_eq!(replica.connect().run("CONFIG SET replica-priority 0"), OK);
    eventually("the primary knows", || direct(&primary).run("CLUSTER NODES").text().matches("nofailover").count() == 2);
    assert!(primary.connect().run("FAILOVER").starts_with(b"-NOGOODSLAVE"));
}

#[test]
fn a_replica_replaces_a_killed_primary_which_returns_as_a_replica() {
    let [mut primary, replica, witness] = start_group(&["--ack-policy", "replicas", "1"]);
    assert_eq!(primary.connect().run("SET a 1"), OK);
    kill(&mut primary);
    await_primary(&replica);
    eventually("the witness knows", || witness.info("group_primary") == format!("127.0.0.1:{}", replica.port()));
    primary.restart(&member_args(&[]));
    eventually("it follows", || primary.info("group_role") == "replica");
    assert_eq!(replica.connect().run("INCR a"), ":2\r\n");
    assert_eq!(primary.connect().run("GET a"), "$1\r\n2\r\n");
}

#[test]
fn a_planned_switch_loses_no_write_and_closes_clients() {
    let [primary, replica, witness] = start_group(&[]);
    for (old, new, asked) in [(&primary, &replica, &primary), (&replica, &primary, &witness)] {
        new.catch_up(old);
        let (mut writer, mut subscriber, mut tool) = (old.connect(), old.connect(), direct(old));
        subscriber.run("SUBSCRIBE news");
        let mut last = writer.run("INCR n").int();
        eventually("the switch starts", || direct(asked).run("FAILOVER") == OK);
        while let Some(reply) = writer.try_call(&["INCR", "n"]).ok().filter(|reply| reply.starts_with(b":")) {
            last = reply.int();
        }
        await_primary(new);
        assert_eq!(new.connect().run("INCRBY n 0").int(), last);
        assert_eq!(subscriber.read_to_end(), "");
        assert_eq!(tool.run("PING"), "+PONG\r\n");
    }
}

#[test]
fn only_voters_confirm_writes_and_the_last_second_copy_stays() {
    let [primary, replica, _witness] = start_group(&["--ack-policy", "replicas", "1", "--ack-timeout", "3000"]);
    let spare = start_copy(&[]);
    attach(&spare, &primary);
    assert_eq!(primary.connect().run("SET a 1"), OK);
    assert!(spare.connect().run("CLUSTER FAILOVER FORCE").contains("voter"));
    assert!(primary.connect().run(&format!("CLUSTER FORGET {}", replica.id())).contains("VOTERS REMOVE"));
    let removal = format!("REMOVE {}", replica.id());
    assert!(primary.connect().run(&format!("CLUSTER VOTERS {removal}")).contains("all confirmed writes"));
    assert_eq!(change_voters(&primary, &format!("ADD {}", spare.id())), OK);
    assert_eq!(change_voters(&primary, &removal), OK);
    assert_eq!(primary.connect().run("SET a 2"), OK);
    spare.signal("STOP");
    let reply = primary.connect().run("SET a 3");
    spare.signal("CONT");
    assert!(reply.contains("0 of 1 replicas"), "{reply:?}");
    assert_eq!(replica.connect().run("GET a"), "$1\r\n3\r\n");
}

#[test]
fn a_wrong_secret_or_a_cluster_node_is_rejected_with_the_remedy() {
    let primary = start_copy(&[]);
    form(&[&primary]);
    let (stranger, cluster_node) =
        (start_copy(&["--group-secret", "other"]), Node::start(&["--cluster-enabled", "yes"]));
    assert_eq!(primary.connect().run(&format!("CLUSTER MEET 127.0.0.1 {}", stranger.port())), OK);
    for node in [&primary, &stranger] {
        eventually("the log explains", || node.log().contains("group-secret differs"));
    }
    let lone = start_copy(&[]);
    assert_eq!(cluster_node.connect().run(&format!("CLUSTER MEET 127.0.0.1 {}", lone.port())), OK);
    eventually("the log explains", || lone.log().contains("coreslot 0.5 or later"));
    assert_eq!(direct(&lone).run("CLUSTER NODES").text().matches('@').count(), 1);

    assert_eq!(stranger.connect().run("CONFIG SET group-secret hush"), OK);
    attach(&stranger, &primary);
}

#[test]
fn conflicting_settings_name_the_remedy() {
    for (args, remedy) in [
        (vec!["--group-name", NAME], "needs group-secret"),
        (vec!["--group-witness", "yes"], "need group-name"),
        (member_args(&["--cluster-enabled", "yes"]), "remove group-name or cluster-enabled"),
        (member_args(&["--replicaof", "127.0.0.1", "1"]), "remove replicaof"),
    ] {
        let (status, log) = Node::refused(&args);
        assert!(!status.success() && log.contains(remedy), "{log}");
    }
    let mut node = start_copy(&[]);
    form(&[&node]);
    let refusal = node.connect().call(&["CONFIG", "SET", "group-secret", ""]);
    assert!(refusal.contains("argument 'group-secret') - A group needs group-secret"), "{refusal:?}");
    node.terminate();
    for (args, remedy) in [
        (vec!["--cluster-enabled", "yes"], "Set group-name"),
        (member_args(&["--group-witness", "yes"]), "group-witness has changed"),
    ] {
        node.relaunch(&args);
        assert!(!node.wait().success() && node.log().contains(remedy), "{}", node.log());
    }
}

#[test]
fn a_standalone_servers_files_found_a_group() {
    for persistence in [["--save", "3600 1"], ["--appendonly", "yes"]] {
        let mut primary = Node::start(&persistence);
        primary.connect().run_all("SET a 1; SELECT 5; SET b 2");
        primary.terminate();
        primary.restart(&member_args(&persistence));
        let (replica, witness) = (start_copy(&[]), start_witness(&[]));
        form(&[&primary, &replica, &witness]);
        kill(&mut primary);
        await_primary(&replica);
        let mut client = replica.connect();
        client.run_all("SELECT 5");
        assert_eq!(client.run("GET b"), "$1\r\n2\r\n");
    }
}

#[test]
fn a_member_announces_no_list_that_may_not_be_durable() {
    let timeout = ["--cluster-node-timeout", "1000"];
    let [primary, replica, mut witness] = start_group(&timeout);
    let (id, folder) = (witness.id(), witness.folder().to_owned());
    let has_failed = || {
        let rows = direct(&primary).run("CLUSTER NODES").text();
        rows.lines().any(|row| row.starts_with(&id) && row.contains(",fail"))
    };
    let read = || fs::read(folder.join("nodes.conf")).unwrap();
    // Leaves the files as a kill before the fsync does, and makes all further saves fail.
    let mut restart = |durable: Option<Vec<u8>>| {
        witness.terminate();
        eventually("the witness has failed", has_failed);
        let latest = read();
        fs::write(folder.join("nodes.conf"), durable.as_ref().unwrap_or(&latest)).unwrap();
        fs::write(folder.join("nodes.conf.new"), latest).unwrap();
        fs::create_dir(folder.join("nodes.conf.tmp")).unwrap();
        witness.restart(&member_args(&[&timeout[..], &["--group-witness", "yes"]].concat()));
    };
    let repair = || fs::remove_dir(folder.join("nodes.conf.tmp")).unwrap();
    restart(None);
    eventually("the witness answers without a save", || !has_failed());
    let old = read();
    repair();

    let spare = start_copy(&timeout);
    attach(&spare, &primary);
    assert_eq!(change_voters(&primary, &format!("ADD {}", spare.id())), OK);
    eventually("the witness has the new list", || {
        let text = String::from_utf8(read()).unwrap();
        text.split_once(" voters ").is_some_and(|(_, list)| list.contains(&spare.id()) && list.contains(&replica.id()))
    });
    restart(Some(old));
    sleep(Duration::from_secs(3));
    assert!(has_failed() && witness.log().contains("Silent on the cluster bus"));
    repair();
    eventually("the witness is back", || !has_failed());
}

#[test]
fn a_witness_exits_although_it_cannot_save() {
    let [_primary, _replica, mut witness] = start_group(&["--save", "3600 1"]);
    fs::create_dir(witness.folder().join("dump.rdb")).unwrap();
    assert!(witness.terminate().success());
}
