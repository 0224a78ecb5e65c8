//! Tests of `coreslot cluster restart`. With `$CORESLOT_PREVIOUS`, the first is an upgrade from that binary.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::client::Client;
use crate::common::writer::Writer;
use crate::common::{Node, eventually, program};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

/// Offers each new key to every node until `stop` is closed. Returns the keys that were acknowledged.
fn write_everywhere(ports: &[u16], stop: &Receiver<()>) -> Vec<String> {
    let (mut clients, mut acknowledged) = (Vec::from_iter(ports.iter().map(|_| None)), Vec::new());
    for key in (0_u32..).take_while(|_| stop.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout)) {
        for (port, cached) in ports.iter().zip(&mut clients) {
            if let Some(mut client) =
                cached.take().or_else(|| TcpStream::connect(("127.0.0.1", *port)).ok().map(Client::over))
                && let Ok(reply) = client.try_call(&["SET", &key.to_string(), "v"])
            {
                acknowledged.extend((reply == "+OK\r\n").then(|| key.to_string()));
                *cached = Some(client);
            }
        }
    }
    acknowledged
}

#[test]
fn a_rolling_restart_loses_no_write() {
    let mut nodes = [(); 6].map(|()| Node::start_previous(&ARGS));
    tool("create --replicas 1", &nodes).unwrap();
    let (roles, ports, (stop, stopped)) =
        (nodes.each_ref().map(is_primary), nodes.each_ref().map(Node::port), channel());
    let writer = std::thread::spawn(move || write_everywhere(&ports, &stopped));
    let mut command = Command::new(program());
    command.args(["cluster", "restart", &plain(&nodes[0]), "--exec", "echo $CORESLOT_NODE; read done"]);
    let (mut child, mut order, mut since) =
        (command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap(), Vec::new(), String::new());
    for line in BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap) {
        since += line.split_once("--started-before ").map_or("", |(_, time)| time);
        if let Some(index) = nodes.iter().position(|node| plain(node) == line) {
            assert!(!is_primary(&nodes[index]) && nodes[index].terminate().success());
            nodes[index].relaunch(&ARGS);
            order.push(roles[index]);
            writeln!(child.stdin.as_ref().unwrap()).unwrap();
        }
    }
    assert!(child.wait().unwrap().success());
    drop(stop);
    assert_eq!((&order[..], nodes.each_ref().map(is_primary)), (&[false, false, false, true, true, true][..], roles));
    let (keys, mut reader) = (writer.join().unwrap(), Writer::new(&nodes[0]));
    println!("{} writes were acknowledged", keys.len());
    assert!(keys.len() > 10 && keys.iter().all(|key| reader.run(key, &format!("EXISTS {key}")) == ":1\r\n"));
    prints(tool(&format!("restart --exec false --started-before {since}"), &nodes[..1]), "restarted 0 nodes");
}

#[test]
fn it_stops_at_the_first_unhealthy_node() {
    let fleet = Fleet::new();
    let (mut nodes, alone) = (fleet.cluster(1, 1, &[]), fleet.cluster(1, 0, &[]));
    let restart = |node: &Node, options: &str| fleet.run(&format!("restart {} --exec {options}", at(node)));
    fails(restart(&alone[0], "true"), "has no replica");
    prints(restart(&nodes[0], "false --dry-run"), &format!("would fail over and restart {}", at(&nodes[0])));
    fails(restart(&nodes[0], "false"), "after 0 of 2 nodes: the command failed");
    fails(restart(&nodes[0], "true --wait 2"), &format!("{} has not restarted", at(&nodes[1])));
    admin(&nodes[0]).run_all("CONFIG SET min-replicas-to-write 1");
    fails(restart(&nodes[0], "true"), "would reject writes");
    kill(&mut nodes[1]);
    fails(restart(&nodes[0], "true --force"), &at(&nodes[1]));
    assert!(is_primary(&nodes[0]));
}

#[test]
fn it_stops_if_a_restart_loses_a_user() {
    let mut nodes = [(); 2].map(|()| Node::start(&ARGS));
    tool("create --replicas 1", &nodes).unwrap();
    nodes.iter().for_each(|node| node.connect().run_all("ACL SETUSER unsaved on"));
    eventually("the primary is clearly older", || nodes[0].info("uptime_in_seconds").parse::<u64>().unwrap() > 4);
    let mut command = Command::new(program());
    command.args(["cluster", "restart", &plain(&nodes[0]), "--exec", "redis-cli -p $CORESLOT_PORT shutdown"]);
    let running = std::thread::spawn(move || outcome(&mut command));
    nodes[1].wait();
    nodes[1].relaunch(&ARGS);
    fails(running.join().unwrap(), "changed the user unsaved");
    // A resumed run skips that replica, and must not promote it.
    let started = jiff::Timestamp::now().as_second() - nodes[1].info("uptime_in_seconds").parse::<i64>().unwrap() - 2;
    let since = jiff::Timestamp::from_second(started).unwrap();
    fails(tool(&format!("restart --exec true --wait 5 --started-before {since}"), &nodes[..1]), "user unsaved");
    assert!(is_primary(&nodes[0]));
}

#[test]
fn it_stops_at_a_node_that_keeps_restarting() {
    let mut nodes = [(); 2].map(|()| Node::start(&ARGS));
    tool("create --replicas 1", &nodes).unwrap();
    let mut command = Command::new(program());
    command.args(["cluster", "restart", &plain(&nodes[0]), "--exec", "redis-cli -p $CORESLOT_PORT shutdown"]);
    let running = std::thread::spawn(move || outcome(&mut command));
    nodes[1].wait();
    // The replica cannot synchronize, so it never becomes healthy.
    let broken = [&ARGS[..], &["--masteruser", "nobody", "--masterauth", "wrong"]].concat();
    for _ in (0..30).take_while(|_| !running.is_finished()) {
        nodes[1].relaunch(&broken);
        std::thread::sleep(Duration::from_secs(1));
        kill(&mut nodes[1]);
    }
    fails(running.join().unwrap(), "restarted again");
}

#[test]
fn it_stops_if_a_restart_leaves_too_little_memory() {
    let args = [&ARGS[..], &["--maxmemory", "10mb"]].concat();
    let mut nodes = [(); 2].map(|()| Node::start(&args));
    tool("create --replicas 1", &nodes).unwrap();
    nodes.iter().for_each(|node| node.connect().run_all("CONFIG SET maxmemory 100mb"));
    nodes[0].connect().run_all("SETRANGE large 20000000 x");
    eventually("the primary is clearly older", || nodes[0].info("uptime_in_seconds").parse::<u64>().unwrap() > 4);
    let mut command = Command::new(program());
    command.args(["cluster", "restart", &plain(&nodes[0]), "--exec", "redis-cli -p $CORESLOT_PORT shutdown"]);
    let running = std::thread::spawn(move || outcome(&mut command));
    nodes[1].wait();
    nodes[1].relaunch(&args);
    fails(running.join().unwrap(), "would reject writes");
    let started = jiff::Timestamp::now().as_second() - nodes[1].info("uptime_in_seconds").parse::<i64>().unwrap() - 2;
    fails(
        tool(&format!("restart --exec true --wait 5 --started-before {started}"), &nodes[..1]),
        "would reject writes",
    );
    assert!(is_primary(&nodes[0]));
}
