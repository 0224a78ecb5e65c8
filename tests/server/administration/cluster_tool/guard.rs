//! No subcommand destroys a copy before it has seen a complete one elsewhere, or changes a cluster that was not meant.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::{Node, eventually, program};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

const MARK: &str = "#!lua name=coreslot_unfinished_restore\n-- [\"backups\",\"backups/first\"]\n\
                    redis.register_function('coreslot_unfinished_restore', function() return 1 end)";

fn run(arguments: &str) -> Result<String, String> {
    outcome(Command::new(program()).arg("cluster").args(arguments.split(' ')))
}

fn list(nodes: &[&Node]) -> String {
    Vec::from_iter(nodes.iter().copied().map(plain)).join(" ")
}

fn name(node: &Node) -> String {
    node.connect().run("CONFIG GET cluster-name").strings().remove(1)
}

fn keys(node: &Node) -> i64 {
    node.connect().run("DBSIZE").int()
}

/// Returns the primaries, followed by their replicas. Each shard has keys.
fn cluster(shards: usize, replicas: usize) -> Vec<Node> {
    let nodes = Vec::from_iter((0..shards * (replicas + 1)).map(|_| Node::start(&ARGS)));
    tool(&format!("create --replicas {replicas}"), &nodes).unwrap();
    fill(&nodes, 20);
    for (index, node) in nodes.iter().enumerate() {
        eventually("the replicas have the keys", || keys(node) == keys(&nodes[index % shards]));
    }
    nodes
}

/// Returns a replica of `primary` that cannot sync until its `masteruser` is cleared, as if its sync were slow.
fn stalled_replica(primary: &Node, others: &[Node]) -> Node {
    let node = Node::start(&[&ARGS[..], &["--masteruser", "nobody", "--masterauth", "wrong"]].concat());
    let mut client = node.connect();
    client.run(&format!("CLUSTER MEET 127.0.0.1 {}", primary.port()));
    eventually("it joins", || client.run(&format!("CLUSTER REPLICATE {}", primary.id())) == "+OK\r\n");
    let is_known = |line: &str| line.starts_with(&node.id()) && line.contains("slave");
    for other in others {
        eventually("it is known", || other.connect().run("CLUSTER NODES").text().lines().any(is_known));
    }
    node
}

/// Runs a command that must leave `valuable` alone until `stalled` has synced, and then succeed.
#[track_caller]
fn assert_waits(arguments: &str, valuable: &Node, stalled: &Node) {
    let before = keys(valuable);
    let mut command = Command::new(program());
    let mut child = command.arg("cluster").args(arguments.split(' ')).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let waiting = format!("waiting for {} to sync", plain(stalled));
    assert!(lines.any(|line| line.contains(&waiting)), "{arguments} did not wait");
    assert!(before > 0 && keys(valuable) == before && keys(stalled) == 0);
    assert_eq!(stalled.connect().call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), "+OK\r\n");
    let rest = Vec::from_iter(lines);
    assert!(child.wait().unwrap().success(), "{rest:?}");
}

#[test]
fn a_replica_is_kept_until_its_replacement_has_synced() {
    for is_declared in [true, false] {
        let nodes = cluster(1, 1);
        let new = stalled_replica(&nodes[0], &nodes);
        let arguments = match is_declared {
            true => format!("apply --shards 1 --replicas 1 {}", list(&[&nodes[0], &new])),
            false => format!("remove {}", list(&[&nodes[0], &nodes[1]])),
        };
        assert_waits(&arguments, &nodes[1], &new);
        assert_eq!([keys(&new), keys(&nodes[1])], [keys(&nodes[0]), 0]);
    }
}

#[test]
fn a_primary_is_kept_until_its_replacement_has_synced() {
    let nodes = cluster(1, 0);
    let (count, new) = (keys(&nodes[0]), stalled_replica(&nodes[0], &nodes));
    assert_waits(&format!("apply --shards 1 --replicas 0 {}", plain(&new)), &nodes[0], &new);
    assert_eq!([keys(&new), keys(&nodes[0])], [count, 0]);
}

#[test]
fn a_replica_is_not_taken_for_another_shard_while_its_sibling_syncs() {
    let nodes = cluster(2, 1);
    let (primary, other) = (&nodes[0], &nodes[1]);
    let sibling = Node::start(&ARGS);
    run(&format!("add {} --replica-of {}", list(&[primary, &sibling]), plain(primary))).unwrap();
    let new = stalled_replica(primary, &nodes);
    assert_waits(&format!("add {} --replica-of {}", list(&[primary, &sibling]), plain(other)), &sibling, &new);
    assert_eq!(keys(&sibling), keys(other));
}

#[test]
fn slots_do_not_move_to_a_shard_whose_replica_syncs() {
    let nodes = cluster(2, 1);
    run(&format!("remove {}", list(&[&nodes[0], &nodes[2]]))).unwrap();
    let (count, new) = (keys(&nodes[0]) + keys(&nodes[1]), stalled_replica(&nodes[0], &nodes[..2]));
    assert_waits(&format!("apply --shards 1 --replicas 1 {}", list(&[&nodes[0], &new])), &nodes[3], &new);
    assert_eq!(keys(&nodes[0]), count);
}

#[test]
fn a_stalled_replica_can_be_removed_at_once() {
    let nodes = cluster(1, 1);
    let stalled = [(); 2].map(|()| stalled_replica(&nodes[0], &nodes));
    let output = run(&format!("remove {}", list(&[&nodes[0], &stalled[0]]))).unwrap();
    assert!(!output.contains("to sync"), "{output}");
    prints(run(&format!("remove {}", list(&[&nodes[0], &nodes[1], &stalled[1]]))), "2 nodes were removed");
}

#[test]
fn apply_changes_only_the_cluster_of_its_name() {
    let production = cluster(2, 1);
    let empty = [(); 3].map(|()| Node::start(&ARGS));
    let own = format!("apply --shards 2 --replicas 1 {}", list(&Vec::from_iter(&production)));
    let mistaken =
        format!("apply --shards 2 --replicas 1 {}", list(&[&empty[0], &empty[1], &empty[2], &production[3]]));

    prints(run(&format!("{mistaken} --dry-run")), "warning: 3 of the 4 live members");
    fails(run(&format!("{mistaken} --name staging")), "its cluster has no name");
    prints(run(&format!("{own} --name production --dry-run")), "would name 4 nodes");
    assert_eq!(name(&production[0]), "");
    prints(run(&format!("{own} --name production")), "or it loses the name at a restart");
    assert_eq!(run(&format!("{own} --name production")).unwrap(), "nothing is to be changed\n");

    // One named member is enough, even if it is not listed.
    for node in &production[1..] {
        node.connect().call(&["CONFIG", "SET", "cluster-name", ""]);
    }
    for options in ["", " --name staging", " --name staging --force", " --add-only"] {
        fails(run(&format!("{mistaken}{options}")), "belongs to the cluster production");
    }
    assert!(empty.iter().all(|node| node.connect().run("CLUSTER INFO").contains("cluster_known_nodes:1\r")));

    prints(run(&format!("apply --shards 1 --replicas 0 --name staging {}", plain(&empty[2]))), "the cluster is ready");
    let grown = format!("apply --shards 3 --replicas 0 --name production {}", list(&[&production[0], &production[1]]));
    fails(run(&format!("{grown} {}", plain(&empty[2]))), "belongs to the cluster staging");
    prints(run(&format!("{grown} {}", plain(&empty[0]))), "changed the cluster");
    assert_eq!([&production[1], &empty[0]].map(name), ["production"; 2]);
}

#[test]
fn a_name_reaches_only_the_members_of_its_cluster() {
    let (staging, production, empty) = (cluster(1, 1), cluster(1, 1), Node::start(&ARGS));
    let apply = |options: &str, hosts: &[&Node]| {
        run(&format!("apply --wait 0 --shards 1 --replicas {} {options} {}", hosts.len() - 1, list(hosts)))
    };
    fails(apply("--name staging", &[&staging[0], &staging[1], &production[1]]), "Check the addresses");
    fails(apply("--name staging --add-only", &[&production[1], &empty]), "its cluster has no name");
    assert_eq!([&staging[0], &production[0], &production[1], &empty].map(name), [""; 4]);

    prints(apply("--name staging", &[&staging[0], &staging[1]]), "name 2 nodes staging");
    prints(run(&format!("replace {}", list(&[&staging[0], &staging[1], &empty]))), "has replaced");
    assert_eq!(name(&empty), "staging");
    fails(apply("--existing", &[&production[0], &production[1], &staging[1]]), "clear its cluster-name");
    prints(apply("--name production", &[&production[0], &production[1]]), "name 2 nodes production");
    fails(run(&format!("add {}", list(&[&production[0], &staging[1]]))), "staging, not to production");

    for node in &production {
        node.connect().run_all("ACL SETUSER default -config");
    }
    fails(apply("--name staging", &[&production[0], &production[1]]), "the cluster's name cannot be checked");
    prints(apply("--dry-run", &[&production[0]]), "warning: the cluster's name cannot be checked");
}

#[test]
fn naming_a_node_keeps_the_pending_edits_of_its_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "user revoked on >word +@all\n").unwrap();
    let node = Node::start_with_file(file.path().to_str().unwrap(), &ARGS);
    std::fs::write(&file, "timeout 500\n").unwrap();
    prints(run(&format!("apply --shards 1 --replicas 0 --name own {}", plain(&node))), "name 1 nodes own");
    let text = std::fs::read_to_string(&file).unwrap().replace('"', "");
    assert_eq!(Vec::from_iter(text.lines().filter(|line| !line.starts_with('#'))), ["timeout 500", "cluster-name own"]);
}

#[test]
fn slots_are_not_discarded_while_a_listed_host_has_them() {
    let args = [&ARGS[..], &["--cluster-node-timeout", "2000"]].concat();
    let mut nodes = [(); 3].map(|()| Node::start(&args));
    tool("create", &nodes).unwrap();
    fill(&nodes, 20);
    nodes[2].connect().run("SAVE");
    let count = keys(&nodes[2]);
    kill(&mut nodes[2]);
    nodes[..2].iter().for_each(|node| await_dead(node, 1));
    let apply = |last: &Node, options: &str| {
        run(&format!("apply --shards 3 --replicas 0 --wait 1{options} {}", list(&[&nodes[0], &nodes[1], last])))
    };
    fails(apply(&Node::start(&args), ""), &format!("start {} with its data", plain(&nodes[2])));

    // It returns at another address, and cannot tell its peers.
    let path = nodes[2].folder().join("nodes.conf");
    let text = std::fs::read_to_string(&path).unwrap();
    let own = text.lines().filter(|line| line.contains("myself") || line.starts_with("vars"));
    let own = String::from_iter(own.map(|line| format!("{line}\n")));
    std::fs::write(&path, own.replacen("master - 0 0 3", "master - 0 0 0", 1)).unwrap();
    let moved = Node::start(&[&args[..], &["--dir", nodes[2].folder().to_str().unwrap()]].concat());
    for options in ["", " --discard-lost-slots"] {
        let error = apply(&moved, options).unwrap_err();
        assert!(error.contains("is alive, but the cluster cannot reach it") && !error.contains("--discard"), "{error}");
    }
    assert!(keys(&moved) == count && nodes[0].connect().run("CLUSTER NODES").contains(&moved.id()));
}

#[test]
fn a_restart_counts_the_replicas_that_the_remaining_primary_needs() {
    let nodes = cluster(1, 1);
    let restart = format!("restart {} --exec false", plain(&nodes[0]));
    nodes[1].connect().run("CONFIG SET min-replicas-to-write 1");
    fails(run(&restart), "lower its min-replicas-to-write");

    // A resumed run must not take the replica's setting for the primary's, or the reverse.
    let since = jiff::Timestamp::now().as_second() + 2;
    eventually("that time has passed", || jiff::Timestamp::now().as_second() > since + 1);
    let [primary, mut replica] = <[Node; 2]>::try_from(nodes).ok().unwrap();
    replica.terminate();
    replica.restart(&[&ARGS[..], &["--min-replicas-to-write", "1"]].concat());
    replica.catch_up(&primary);
    let resumed = format!("{restart} --started-before {since} --dry-run");
    fails(run(&resumed), "lower its min-replicas-to-write");
    replica.connect().run("CONFIG SET min-replicas-to-write 0");
    primary.connect().run("CONFIG SET min-replicas-to-write 1");
    prints(run(&resumed), "would fail over and restart");
}

#[test]
fn a_backup_of_an_unfinished_restore_replaces_no_other() {
    let (nodes, series) = (cluster(1, 0), tempfile::tempdir().unwrap());
    let backup = format!("backup {} {} --keep 1", plain(&nodes[0]), series.path().display());
    run(&backup).unwrap();
    nodes[0].connect().call(&["FUNCTION", "LOAD", MARK]);
    nodes[0].connect().run_all("ACL SETUSER backup on >word +psync +replconf +info +cluster|myid +cluster|nodes");
    fails(run(&format!("{backup} --user backup --pass word")), "no older backup was deleted");
    let folders = || Vec::from_iter(std::fs::read_dir(series.path()).unwrap().map(|entry| entry.unwrap().path()));
    assert_eq!(folders().len(), 2);

    let target = cluster(1, 0);
    let restore = format!("restore {} {}", plain(&target[0]), folders().iter().max().unwrap().display());
    fails(run(&restore), "an unfinished restore of backups/first");
    prints(run(&format!("{restore} --force")), "restored");
    assert!(!target[0].connect().run("FUNCTION LIST").contains("unfinished"));

    nodes[0].connect().run("FUNCTION DELETE coreslot_unfinished_restore");
    run(&backup).unwrap();
    assert_eq!(folders().len(), 1);
}
