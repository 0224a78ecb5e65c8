//! Two operators run `coreslot cluster` at once.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::{Node, eventually, program};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

/// A command that is killed when this is dropped.
struct Running(Child);

impl Running {
    /// Starts `coreslot cluster`, and waits until it prints `text`.
    fn until(arguments: &str, text: &str) -> Running {
        let mut command = Command::new(program());
        let mut running =
            Running(command.arg("cluster").args(arguments.split(' ')).stdout(Stdio::piped()).spawn().unwrap());
        assert!(BufReader::new(running.0.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains(text)));
        running
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

#[test]
fn a_second_command_is_refused_until_the_first_dies() {
    let args = [&ARGS[..], &["--user limited on >secret +cluster +info"]].concat();
    let nodes = [(); 3].map(|()| Node::start(&args));
    tool("create", &nodes[..2]).unwrap();
    let [one, other, new] = nodes.each_ref().map(plain);
    let limited = "--user limited --pass secret";
    let first =
        Running::until(&format!("rebalance {one} --at-once 1 --rest 600 {limited} --without {one}"), "slots moved");
    let remove = format!("remove {other} {other}");
    let holder = format!("coreslot cluster rebalance (process {} on", first.0.id());
    fails(tool(&format!("rebalance {other}"), &[]), &holder);
    for command in [&remove, &format!("replace {one} {other} {new}")] {
        drop(Running::until(command, &holder));
    }
    for mut client in nodes[..2].iter().map(Node::connect) {
        assert_eq!(client.run("DBSIZE").int(), 0);
        client.run("CLIENT KILL USER limited");
        eventually("the lock is renewed", || client.run("CLIENT LIST").contains("name=coreslot-lock:"));
    }
    fails(tool(&format!("add {one} {new} --queue 0"), &[]), &holder);
    prints(tool(&format!("{remove} --dry-run"), &[]), "forgotten and reset");
    prints(tool(&format!("recover {one}"), &[]), "nothing to recover");
    prints(tool(&format!("rebalance {one} --no-lock"), &[]), "nothing is to be moved");
    prints(tool(&format!("rebalance {one} {limited}"), &[]), "make sure that no other command");
    let mut queued = Running::until(&format!("add {one} {new}"), &holder);
    drop(first);
    assert!(queued.0.wait().unwrap().success() && !is_primary(&nodes[2]));
}

#[test]
fn simultaneous_commands_take_turns_on_every_server() {
    let servers: [fn(&[&str]) -> Node; 4] = [
        Node::start,
        Node::redis_6_2,
        |args| Node::newer("redis-server", args),
        |args| Node::newer("valkey-server", args),
    ];
    let race = |start: fn(&[&str]) -> Node| {
        let [one, other] = &[(); 2].map(|()| start(&ARGS[..4]));
        // The two orders assign the slots differently.
        let mut outputs = std::thread::scope(|scope| {
            [(one, other), (other, one)]
                .map(|(first, second)| {
                    scope.spawn(move || tool(&format!("create {} {}", plain(first), plain(second)), &[]))
                })
                .map(|thread| thread.join().unwrap())
        });
        outputs.sort_by_key(|output| output.as_ref().is_ok_and(|text| text.contains("is ready")));
        let [loser, winner] = outputs;
        prints(winner, "is ready");
        prints(loser, "already form a cluster");
    };
    std::thread::scope(|scope| servers.into_iter().for_each(|start| _ = scope.spawn(move || race(start))));
}

#[test]
fn scripts_for_different_nodes_run_in_parallel() {
    let nodes = [(); 6].map(|()| Node::start(&ARGS));
    tool("create --replicas 3", &nodes[..4]).unwrap();
    let [entry, a, b, c, new_a, new_b] = nodes.each_ref().map(plain);
    let commands =
        [format!("replace {entry} {a} {new_a}"), format!("replace {entry} {b} {new_b}"), format!("remove {entry} {c}")];
    std::thread::scope(|scope| commands.iter().for_each(|command| _ = scope.spawn(|| tool(command, &[]).unwrap())));
    assert_eq!(nodes.each_ref().map(is_primary), [true, true, true, true, false, false]);
}
