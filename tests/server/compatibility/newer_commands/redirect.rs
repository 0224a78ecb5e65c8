//! `CLIENT CAPA redirect` across role changes. Each test also runs on Valkey.

use crate::common::client::Client;
use crate::common::{Node, eventually};

const WRITES: [&str; 5] = ["BLPOP a 0", "BLPOP b 0", "BLPOP c 0", "BLPOP d e f 0", "BZPOPMIN z 0"];

/// Yields a primary and its replica for each kind of server.
fn pairs() -> impl Iterator<Item = [Node; 2]> {
    [None, Some("1"), Some("3")].into_iter().map(|cores| {
        let args = ["--repl-diskless-sync-delay", "0"];
        let [primary, replica] = [(); 2].map(|()| match cores {
            Some(cores) => Node::start(&[args, ["--data-cores", cores]].concat()),
            None => Node::newer("valkey-server", &args),
        });
        replica.connect().run(&format!("REPLICAOF 127.0.0.1 {}", primary.port()));
        wait_for(&replica, "master_link_status:up");
        replicate(&primary, &["SET key 1"]);
        [primary, replica]
    })
}

fn replicate(primary: &Node, lines: &[&str]) {
    let mut client = primary.connect();
    lines.iter().for_each(|line| assert!(!client.run(line).starts_with(b"-"), "{line}"));
    assert_eq!(client.run("WAIT 1 20000").int(), 1);
}

fn wait_for(node: &Node, field: &str) {
    let mut client = node.connect();
    eventually(field, || client.run("INFO").contains(&format!("\n{field}\r")));
}

/// Connects, sends `CLIENT CAPA redirect`, and runs `lines`.
fn capable(node: &Node, lines: &[&str]) -> Client {
    let mut client = node.connect();
    for line in ["CLIENT CAPA redirect"].iter().chain(lines) {
        assert!(client.run(line).starts_with(b"+"), "{line}");
    }
    client
}

fn begin(mut client: Client, line: &str) -> Client {
    client.begin(line);
    client
}

/// Starts a forced FAILOVER to a stopped replica. Both nodes are then replicas until `replica` gets SIGCONT.
fn stall_failover(primary: &Node, replica: &Node) {
    replica.signal("STOP");
    assert_eq!(
        primary.connect().run(&format!("FAILOVER TO 127.0.0.1 {} TIMEOUT 100 FORCE", replica.port())),
        "+OK\r\n"
    );
    wait_for(primary, "master_failover_state:failover-in-progress");
}

#[test]
fn clients_wait_for_the_new_primary_and_are_then_redirected() {
    for [old, new] in pairs() {
        let mut clients = Vec::from(WRITES.map(|line| begin(capable(&old, &[]), line)));
        clients.push(begin(capable(&old, &[]), "XREAD BLOCK 0 STREAMS s 0"));
        let mut reader = begin(capable(&old, &["READONLY"]), "XREAD BLOCK 0 STREAMS s 0");
        let transactions = ["SET key 2", "GET key"].map(|line| capable(&old, &["MULTI", line]));
        let script = old.connect().call(&["SCRIPT", "LOAD", "#!lua\nreturn 1"]).strings().concat();
        wait_for(&old, "blocked_clients:7");

        stall_failover(&old, &new);
        clients.extend(transactions.map(|client| begin(client, "EXEC")));
        let lines = ["GET key", "SET key 2", "DBSIZE", &format!("EVALSHA {script} 0")];
        clients.extend(lines.map(|line| begin(capable(&old, &[]), line)));
        wait_for(&old, "blocked_clients:13");
        assert_eq!(capable(&old, &["READONLY"]).run("GET key").strings(), ["1"]);

        new.signal("CONT");
        for client in &mut clients {
            assert_eq!(client.reply().text(), format!("-REDIRECT 127.0.0.1:{}\r\n", new.port()));
            assert_eq!(client.run("SELECT 0"), "+OK\r\n", "the connection stays usable");
        }
        wait_for(&old, "master_link_status:up");
        replicate(&new, &["RPUSH a 1", "XADD s 1 f v"]);
        assert_eq!(reader.reply().strings(), ["s", "1-0", "f", "v"]);
        assert_eq!(reader.run("LLEN a").int(), 1);
    }
}

#[test]
fn an_aborted_failover_resumes_its_clients() {
    for [primary, replica] in pairs() {
        let mut popper = begin(capable(&primary, &[]), "BLPOP a 0");
        wait_for(&primary, "blocked_clients:1");
        stall_failover(&primary, &replica);
        let [mut reader, mut pusher] = ["GET key", "RPUSH a job"].map(|line| begin(capable(&primary, &[]), line));
        wait_for(&primary, "blocked_clients:3");
        assert_eq!(primary.connect().run("FAILOVER ABORT"), "+OK\r\n");
        assert_eq!(reader.reply().strings(), ["1"]);
        assert_eq!(pusher.reply().int(), 1);
        assert_eq!(popper.reply().strings(), ["a", "job"]);
    }
}

#[test]
fn replicaof_redirects_only_capable_clients() {
    for [old, new] in pairs() {
        let blocked = WRITES.map(|line| begin(capable(&old, &[]), line));
        let (mut plain, transaction) = (begin(old.connect(), "BLPOP a 0"), capable(&old, &["MULTI", "SET key 2"]));
        wait_for(&old, "blocked_clients:6");
        new.connect().run("REPLICAOF NO ONE");
        old.connect().run(&format!("REPLICAOF 127.0.0.1 {}", new.port()));
        for mut client in blocked.into_iter().chain([begin(transaction, "EXEC")]) {
            assert_eq!(client.reply().text(), format!("-REDIRECT 127.0.0.1:{}\r\n", new.port()));
        }
        assert!(plain.reply().starts_with(b"-UNBLOCKED"));
    }
}
