//! Limits on clients: connection count, idle time, buffer sizes and value sizes.

mod descriptors;
mod disconnects;
mod holds;

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::process::Command;

const MIB: usize = 1024 * 1024;

/// Runs `test` in parallel for 1 and 3 data cores on each I/O backend, passing the node's command-line arguments.
fn on_each_setup(test: impl Fn(&[&str]) + Sync) {
    std::thread::scope(|scope| {
        for (cores, backend) in [("1", "auto"), ("3", "auto"), ("1", "epoll"), ("3", "epoll")] {
            let (thread, test) = (std::thread::Builder::new().name(format!("{cores} cores, {backend}")), &test);
            let args = ["--data-cores", cores, "--io-backend", backend, "--pin-cores", "no"];
            thread.spawn_scoped(scope, move || test(&args)).unwrap();
        }
    });
}

/// Returns a numeric field of INFO.
fn info(client: &mut Client, name: &str) -> u64 {
    let text = client.run("INFO everything").text();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect(name)
}

/// Changes a resource limit of the node that `client` is connected to. `limit` is a `prlimit` option.
fn set_limit(client: &mut Client, limit: &str) {
    let pid = info(client, "process_id").to_string();
    assert!(Command::new("prlimit").args(["--pid", &pid, limit]).status().unwrap().success());
}

#[test]
fn maxclients_rejects_excess_connections() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--maxclients", "10"]);
        let mut first = node.connect();
        eventually("the startup probe has disconnected", || first.run("CLIENT LIST").text().lines().count() == 3);
        let mut clients: Vec<_> = (0..9).map(|_| node.connect()).collect();
        clients.insert(0, first);
        // The limit applies to the clients of all cores, so first make sure that each connection has been accepted.
        clients.iter_mut().for_each(|client| assert_eq!(client.run("PING"), "+PONG\r\n"));
        eventually("the limit holds", || {
            node.connect().try_call(&["PING"]).is_ok_and(|reply| reply == "-ERR max number of clients reached\r\n")
        });
        assert_eq!(clients[0].run("CONFIG SET maxclients 20"), "+OK\r\n");
        assert_eq!(node.connect().run("PING"), "+PONG\r\n");
        clients.truncate(1);
        assert_eq!(clients[0].run("PING"), "+PONG\r\n");
    }
}

#[test]
fn timeout_closes_idle_clients_except_subscribers() {
    let node = Node::start(&["--data-cores", "2"]);
    let idle: Vec<_> = (0..4).map(|_| node.connect()).collect();
    let mut subscriber = node.connect();
    subscriber.run("SUBSCRIBE news");
    assert_eq!(node.connect().run("CONFIG SET timeout 1"), "+OK\r\n");
    idle.into_iter().for_each(|client| assert_eq!(client.read_to_end(), ""));
    assert_eq!(node.connect().run("PUBLISH news hello"), ":1\r\n");
    assert_eq!(subscriber.reply(), "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$5\r\nhello\r\n");
}

#[test]
fn timeout_scan_covers_all_clients_across_ticks() {
    let node = Node::start(&["--data-cores", "1"]);
    let mut subscribers: Vec<_> = (0..600).map(|_| node.connect()).collect();
    subscribers.iter_mut().for_each(|client| _ = client.run("SUBSCRIBE news"));
    assert_eq!(node.connect().run("CONFIG SET timeout 1"), "+OK\r\n");
    assert_eq!(node.connect().read_to_end(), "");
    assert_eq!(node.connect().run("PUBLISH news hello"), ":600\r\n");
}

#[test]
fn a_client_that_does_not_read_is_closed_at_its_output_limit() {
    for cores in ["1", "3"] {
        let node =
            Node::start(&["--data-cores", cores, "--client-output-buffer-limit", "normal 20mb 0 0 pubsub 20mb 0 0"]);
        let mut client = node.connect();
        client.run(&format!("SET big {}", "x".repeat(MIB)));
        let before = node.resident_bytes();
        let mut stalled = node.connect();
        for _ in 0..200 {
            if stalled.try_send(&encode(&["GET", "big"])).is_err() {
                break;
            }
        }
        eventually("the client is disconnected", || client.run("CLIENT LIST").text().lines().count() == 3);
        // Memory may grow only by the output limit plus the replies in flight.
        eventually("200 MiB of replies are not kept", || node.resident_bytes() < before + 100 * MIB as u64);
        eventually("the disconnect is counted", || {
            client.run("INFO stats").contains("client_output_buffer_limit_disconnections:1")
        });

        let mut stalled = node.connect();
        stalled.run("SUBSCRIBE news");
        let message = "x".repeat(MIB);
        eventually("the stalled subscriber is disconnected", || {
            client.run(&format!("PUBLISH news {message}")) == ":0\r\n"
        });
    }
}

#[test]
fn slow_reader_receives_all_replies() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let mut client = node.connect();
        let value = "v".repeat(MIB);
        client.run(&format!("SET big {value}"));
        (0..64).for_each(|_| client.begin("GET big"));
        client.begin("PING");
        (0..64).for_each(|_| assert_eq!(client.reply().len(), MIB + "$1048576\r\n\r\n".len()));
        assert_eq!(client.reply(), "+PONG\r\n");
    }
}

#[test]
fn values_of_a_hundred_megabytes_are_stored_and_read() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let mut client = node.connect();
        let value: Vec<u8> = (0..100 * MIB).map(|i| (i * 31 % 251) as u8).collect();
        for key in ["a", "b"] {
            assert_eq!(client.call(&[&b"SET"[..], key.as_bytes(), &value]), "+OK\r\n");
            assert_eq!(client.run(&format!("STRLEN {key}")).int() as usize, value.len());
            let reply = client.run(&format!("GET {key}"));
            assert!(
                reply.ends_with(b"\r\n") && reply[12..reply.len() - 2] == value[..],
                "GET returned a different value"
            );
            assert_eq!(client.run(&format!("APPEND {key} tail")).int() as usize, value.len() + 4);
            assert_eq!(client.run(&format!("GETRANGE {key} -5 -1")).len(), "$5\r\n.....\r\n".len());
            assert_eq!(client.run(&format!("SETRANGE {key} 104857600 TAIL")).int() as usize, value.len() + 4);
            assert_eq!(client.run(&format!("GETRANGE {key} -4 -1")).strings(), ["TAIL"]);
            assert_eq!(client.run(&format!("DEL {key}")), ":1\r\n");
        }
    }
}

#[test]
fn repeated_append_preserves_value() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut client = node.connect();
    let chunk = "0123456789abcdef".repeat(4096);
    for count in 1..=300 {
        assert_eq!(client.run(&format!("APPEND grown {chunk}")).int() as usize, count * chunk.len());
    }
    assert_eq!(client.run("GETRANGE grown 19660784 -1").strings(), ["0123456789abcdef"]);
}

#[test]
fn query_buffer_limit_closes_client() {
    let node = Node::start(&["--data-cores", "2", "--client-query-buffer-limit", "1mb"]);
    let mut client = node.connect();
    let huge = encode(&["SET", "a", &"x".repeat(4 * MIB)]);
    let _ = client.try_send(&huge);
    assert_eq!(client.read_to_end(), "");
    assert_eq!(node.connect().run("EXISTS a"), ":0\r\n");
}

#[test]
fn accept_resumes_after_descriptor_exhaustion() {
    let node = Node::start(&["--data-cores", "1"]);
    let info = node.connect().run("INFO server").text();
    let id = info.lines().find_map(|line| line.strip_prefix("process_id:")).unwrap();
    let limit = |files| assert!(Command::new("prlimit").args(["--pid", id, files]).status().unwrap().success());
    limit("--nofile=3:");
    let mut client = node.connect();
    eventually("the error is logged", || node.log().contains("Too many open files"));
    limit("--nofile=1024:");
    assert_eq!(client.run("PING"), "+PONG\r\n");
}
