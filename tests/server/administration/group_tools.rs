//! Tests of `coreslot cluster` and `coreslot top` on a group.

use crate::administration::cluster_tool::fleet::{Fleet, at, fails, kill, outcome, plain, prints};
use crate::common::{Node, eventually, program};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

const COPY: &[&str] = &[
    "--group-name g",
    "--group-secret hush-hush",
    "--cluster-node-timeout 1500",
    "--repl-diskless-sync-delay 0",
    "--data-cores 1",
    "--pin-cores no",
];
const WITNESS: &[&str] = &["--group-witness yes"];

fn start(more: &[&str]) -> Node {
    Node::start(&[COPY, more].concat())
}

fn list<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> String {
    Vec::from_iter(nodes.into_iter().map(plain)).join(" ")
}

fn command(arguments: &str) -> Command {
    let mut command = Command::new(program());
    command.arg("cluster").args(arguments.split_whitespace());
    command
}

/// Runs `coreslot cluster`, with the addresses of `nodes` after the `arguments`.
fn run<'a>(arguments: &str, nodes: impl IntoIterator<Item = &'a Node>) -> Result<String, String> {
    let result = outcome(&mut command(&format!("{arguments} {}", list(nodes))));
    assert!(!format!("{result:?}").contains("hush"), "the secret was printed: {result:?}");
    result
}

/// Returns a primary, a replica and a witness. Both copies have the key `k` in database 3.
fn group() -> [Node; 3] {
    let nodes = [start(&[]), start(&[]), start(WITNESS)];
    prints(run("create", &nodes), "the group is ready: 3 voters");
    let mut client = nodes[0].connect();
    client.run_all("SELECT 3; SET k v");
    assert_eq!(client.run("WAIT 1 0").int(), 1);
    nodes
}

#[track_caller]
fn assert_leads(node: &Node, voters: usize) {
    assert_eq!(node.info("group_role"), "primary");
    assert_eq!(node.info("group_voters"), voters.to_string());
    let mut client = node.connect();
    client.run("SELECT 3");
    assert_eq!(client.run("SET k v GET"), "$1\r\nv\r\n");
}

/// Waits until `node` suspects `count` others.
fn await_down(node: &Node, count: usize) {
    let mut client = node.connect();
    client.run("CLIENT ROUTE direct");
    eventually("the failures are detected", || {
        let rows = client.run("CLUSTER NODES").text();
        rows.lines().filter(|row| row.replace("nofailover", "").contains("fail")).count() == count
    });
}

/// Restarts a stopped node without its files.
fn restart_empty(node: &mut Node, more: &[&str]) {
    std::fs::remove_file(node.folder().join("nodes.conf")).unwrap();
    _ = std::fs::remove_file(node.folder().join("dump.rdb"));
    node.restart(&[COPY, more].concat());
}

/// Returns an unformed node that has loaded the key `k` in database 3.
fn with_keys() -> Node {
    let mut node = Node::start(&[]);
    node.connect().run_all("SELECT 3; SET k v; SAVE");
    node.terminate();
    node.restart(COPY);
    node
}

#[test]
fn create_keeps_the_keys_of_one_node_and_resumes() {
    let nodes = [start(WITNESS), start(&[]), with_keys()];
    fails(run("create", [&nodes[0], &nodes[2], &with_keys()]), "have data");
    prints(run("create --dry-run", &nodes), &format!("{}: primary, with 1 keys", plain(&nodes[2])));
    fails(run("check", &nodes[2..]), "is in no group");
    nodes[2].connect().run_all("CLUSTER VOTERS CREATE");
    prints(run("create", &nodes[1..]), "failover is manual");
    fails(run("check", &nodes[2..]), "automatic failover needs 3 voters");
    fails(run("create", &nodes[..2]), "the group exists");
    prints(run("create", &nodes), "the group is ready");
    prints(run("create", &nodes), "already form a group");
    assert_leads(&nodes[2], 3);
    assert_eq!(nodes[1].info("db3"), nodes[2].info("db3"));
    prints(run("check", &nodes[..1]), "no problems found on 3 nodes");
}

#[test]
fn create_refuses_mistakes_before_any_change() {
    let [a, b, witness] = [start(&[]), start(&[]), start(WITNESS)];
    fails(run("create", [&a, &b, &witness, &start(&[])]), "4 voters survive no more failures than 3");
    fails(run("create", [&a, &witness, &start(WITNESS)]), "both witnesses");
    fails(run("create", [&a, &b, &start(&["--group-name other"])]), "has the group-name other");
    fails(run("create", [&a, &b, &start(&["--group-secret hush-other"])]), "differ in their group-secret");
    fails(run("create", [&a, &b, &Node::start(&[])]), "needs group-name");
    fails(run("create", [&Node::start(&["--cluster-enabled yes"]), &a, &b]), "needs group-name g");
    for node in [&a, &b, &witness] {
        node.connect().run_all("CONFIG SET requirepass pw");
    }
    fails(run("create -a pw", [&a, &b, &witness]), "set its masterauth");
    let mut client = a.connect();
    client.run("AUTH pw");
    assert!(client.run("INFO replication").contains("group_role:none"));
}

#[test]
fn a_secret_that_cannot_be_read_fails_the_handshake() {
    let hidden = start(&["--group-secret hush-other", "--user default on nopass ~* &* +@all -config"]);
    fails(run("create", [&start(&[]), &hidden]), "They need the same group-name, group-secret");
}

#[test]
fn apply_replaces_nodes_that_lost_their_disks() {
    let mut nodes = [start(&[]), start(&[]), start(WITNESS)];
    fails(run("apply --existing --wait 0", &nodes), "all hosts are empty");
    kill(&mut nodes[1]);
    fails(run("apply --wait 0", &nodes), "Start that host");
    assert_eq!(nodes[0].info("group_role"), "none");
    nodes[1].restart(COPY);
    prints(run("apply --shards 3 --replicas 1", &nodes), "the group is ready");
    nodes[0].connect().run_all("SELECT 3; SET k v; WAIT 1 0");
    for (index, more) in [(2, WITNESS), (0, &[])] {
        kill(&mut nodes[index]);
        restart_empty(&mut nodes[index], more);
        prints(run("apply", &nodes), "is dead, and is forgotten");
    }
    assert_leads(&nodes[1], 3);
    prints(run("apply", &nodes), "nothing is to be changed");
    prints(run("check", &nodes[..1]), "no problems found on 3 nodes");

    // Only the witness remembers the group, which must not be replaced by an empty one.
    for node in &mut nodes[..2] {
        kill(node);
    }
    for node in &mut nodes[..2] {
        restart_empty(node, &[]);
    }
    await_down(&nodes[2], 2);
    fails(run("apply --wait 0", &nodes), "coreslot cluster recover");
    fails(run("create", &nodes), "coreslot cluster recover");
    fails(run("recover --yes", &nodes[2..]), "no live copy");
    assert_eq!(nodes[0].info("group_role"), "none");
}

#[test]
fn apply_moves_a_group_to_other_hosts() {
    let old = group();
    let new = [start(&[]), start(WITNESS)];
    fails(run("apply", [&old[0], &old[1], &old[2], &new[0]]), "4 voters");
    prints(run("apply --dry-run", [&old[1], &new[0], &new[1]]), "takes over");
    assert_leads(&old[0], 3);
    prints(run("apply", [&old[1], &new[0], &new[1]]), "forgotten and reset");
    assert_leads(&new[0], 3);
    assert_eq!([old[0].info("group_role"), old[0].info("group_voters")], ["none", "0"]);
    prints(run("check", &new[1..]), "no problems found on 3 nodes");
}

#[test]
fn apply_only_adds_while_a_host_is_silent_and_readmits_a_forgotten_member() {
    let [a, mut b, witness] = group();
    let c = start(&[]);
    kill(&mut b);
    await_down(&a, 1);
    fails(run("apply --wait 0", [&a, &b, &c]), "Start that host");
    assert_leads(&a, 4);
    prints(run("apply", [&a, &c, &witness]), "is dead, and is forgotten");
    b.restart(COPY);
    prints(run("apply", [&a, &b, &witness]), &format!("{} is forgotten and reset", plain(&b)));
    assert_leads(&a, 3);
    assert_eq!([b.info("group_is_voter"), b.info("db3")], ["1".into(), a.info("db3")]);
}

#[test]
fn apply_does_not_take_the_view_of_a_forgotten_member() {
    let [a, b, mut witness] = group();
    let c = start(&[]);
    kill(&mut witness);
    await_down(&a, 1);
    prints(run("apply", [&a, &b, &c]), "is dead, and is forgotten");
    witness.restart(&[COPY, WITNESS].concat());
    // The primary is not listed, so the other hosts have the same epoch.
    prints(run("apply", [&b, &c, &witness]), &format!("{} is forgotten and reset", plain(&witness)));
    assert_leads(if b.info("group_role") == "primary" { &b } else { &c }, 3);
    assert_eq!(witness.info("group_is_voter"), "1");
}

#[test]
fn replacing_the_primary_over_tls_loses_no_write() {
    let fleet = Fleet::new();
    let start = |more: &[&str]| fleet.start(&[&["--cluster-enabled no"], COPY, more].concat());
    let [a, b, witness, c] = [start(&[]), start(&[]), start(WITNESS), start(&[])];
    prints(fleet.run(&format!("create {} {} {}", at(&a), at(&b), at(&witness))), "the group is ready");
    let mut replace = fleet.command(&format!("replace {} {} {}", at(&witness), at(&a), at(&c))).spawn().unwrap();
    let mut acknowledged = Vec::new();
    for key in (0_u32..).map(|key| key.to_string()).take_while(|_| replace.try_wait().unwrap().is_none()) {
        if [&a, &c].iter().any(|node| node.connect().try_call(&["SET", &key, "v"]).is_ok_and(|it| it == "+OK\r\n")) {
            acknowledged.push(key);
        }
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
    assert!(replace.wait().unwrap().success());
    assert_eq!(c.info("group_role"), "primary");
    let count = c.connect().call(&[&["EXISTS".into()], &acknowledged[..]].concat()).int();
    assert_eq!(count as usize, acknowledged.len());
    prints(fleet.run(&format!("check {}", at(&b))), "no problems found on 3 nodes");
}

#[test]
fn members_are_added_removed_and_replaced() {
    let [a, b, witness] = group();
    let [c, mut d] = [start(&["--group-secret hush-other"]), start(&[])];
    fails(run("add --shard", [&a, &c]), "exactly one shard");
    fails(run("rebalance", [&a]), "exactly one shard");
    fails(run(&format!("move-in {} --to", plain(&a)), [&c]), "coreslot cluster import");
    fails(run("add", [&a, &start(WITNESS)]), "both witnesses");
    fails(run("remove", [&a, &a, &b]), "needs a copy");
    fails(run("add", [&a, &c]), "differ in their group-secret");
    prints(run("add --copy", [&witness, &c]), "4 voters survive no more failures");
    fails(run("check", [&a]), "the group has 4 voters");
    prints(run("remove", [&b, &witness]), "the group has 3 voters");
    prints(run("replace", [&b, &b, &d]), "the group has 3 voters");
    kill(&mut d);
    await_down(&a, 1);
    fails(run("check", [&a]), &format!("voter {} is down", plain(&d)));
    fails(run("remove", [&a, &c]), "would lose its majority");
    prints(run("replace", [&a, &d, &witness]), "is dead, and is forgotten");
    prints(run("replace", [&a, &a, &b]), "takes over");
    assert_leads(&b, 3);
    b.connect().run_all("CONFIG SET min-replicas-to-write 1");
    fails(run("remove", [&b, &c]), "would reject writes");
}

#[test]
fn recover_promotes_the_last_copy_and_apply_restores_the_votes() {
    let [mut a, b, mut witness] = group();
    prints(run("recover --yes", [&b]), "nothing to recover");
    kill(&mut witness);
    kill(&mut a);
    await_down(&b, 2);
    fails(run("check", [&b]), "critical [quorum]: the group has no majority");
    prints(run("recover --yes", [&b]), "the group serves again");
    assert_leads(&b, 1);
    a.restart(COPY);
    witness.restart(&[COPY, WITNESS].concat());
    await_down(&b, 0);
    fails(run("check", [&b]), &format!("{} is no voter", plain(&a)));
    prints(run("apply", [&a, &b, &witness]), "voting replica");
    assert_leads(&b, 3);
}

#[test]
fn recover_revives_a_primary_that_restarted_alone() {
    let [mut a, mut b, mut witness] = group();
    a.connect().run_all("SAVE");
    for node in [&mut witness, &mut b, &mut a] {
        kill(node);
    }
    a.relaunch(COPY);
    eventually("it has read its files", || run("recover --dry-run", [&a]).is_ok_and(|it| it.contains("with 1 keys")));
    prints(run("recover --yes", [&a]), "the group serves again");
    assert_leads(&a, 1);
    assert!(a.connect().run("CONFIG GET cluster-startup-wait").contains("-1"));
}

#[test]
fn recover_prefers_a_replica_to_a_primary_that_restarted_empty() {
    let mut nodes = [start(&[]), start(&[]), start(&[]), start(&[]), start(WITNESS)];
    prints(run("create", &nodes), "5 voters");
    nodes[0].connect().run_all("SELECT 3; SET k v; WAIT 3 0");
    for index in [4, 3, 2, 0] {
        kill(&mut nodes[index]);
    }
    nodes[0].relaunch(COPY);
    eventually("the failures are detected", || run("recover --dry-run", &nodes[..1]).is_ok());
    prints(run("recover --yes", &nodes[..1]), &format!("{} continues as the primary", plain(&nodes[1])));
    assert_leads(&nodes[1], 2);
}

#[test]
fn settings_users_and_functions_reach_every_member() {
    let nodes = group();
    let witness = plain(&nodes[2]);
    let admin = |subcommand: &str, words: &str| run(&format!("{subcommand} {witness} {words}"), []);
    nodes[2].connect().run_all("CONFIG SET maxmemory 100mb");
    prints(admin("config", "diff"), "no differences on 3 nodes");
    prints(admin("check", ""), "no problems");
    prints(admin("acl", "--no-persist setuser app on nopass ~* +get"), "on 3 nodes");
    let library = nodes[0].folder().join("library.lua");
    std::fs::write(&library, "#!lua name=l\nredis.register_function('f', function() return 1 end)").unwrap();
    prints(admin("function", &format!("load {}", library.display())), "on 2 nodes");
    prints(admin("function", "diff"), "no differences on 2 nodes");
    prints(admin("keys", "--large"), &plain(&nodes[0]));
    prints(admin("check", ""), "no problems");
    let top = outcome(Command::new(program()).args(["top", &witness])).unwrap();
    let roles = Vec::from_iter(top.lines().skip(2).map(|line| line.split_whitespace().nth(1).unwrap()));
    assert_eq!(roles, ["primary", "replica", "witness"], "{top}");
    for copy in &nodes[..2] {
        copy.connect().run_all("CONFIG SET appendonly yes");
    }
    prints(admin("config", "--dry-run --no-persist set ack-policy disk"), "would change");
    let set = ["--no-persist", "set", "ack-policy", "replicas 1"];
    prints(outcome(command(&format!("config {witness}")).args(set)), "on 3 nodes");
    fails(admin("check", ""), "needs all 2 copies");
    fails(admin("restart", "--exec true"), "would reject writes");
}

#[test]
fn a_backup_is_restored_with_all_databases() {
    let nodes = group();
    let folder = nodes[0].folder().join("backup");
    let arguments = format!("{} {}", plain(&nodes[2]), folder.display());
    prints(run(&format!("backup --from-replicas {arguments}"), []), &format!("1 keys from {}", plain(&nodes[1])));
    nodes[0].connect().run_all("FLUSHALL");
    prints(run(&format!("restore {arguments}"), []), "restored 1 keys");
    assert_leads(&nodes[0], 3);
}

#[test]
fn a_rolling_restart_ends_with_the_same_primary() {
    let mut nodes = group();
    let mut restart = command(&format!("restart {} --exec", plain(&nodes[2])));
    let restart = restart.arg("echo $CORESLOT_NODE; read done").stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = restart.spawn().unwrap();
    let mut order = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap) {
        if let Some(index) = nodes.iter().position(|node| plain(node) == line) {
            assert_ne!(nodes[index].info("group_role"), "primary");
            assert!(nodes[index].terminate().success());
            nodes[index].relaunch(&[COPY, if index == 2 { WITNESS } else { &[] }].concat());
            order.push(index);
            writeln!(child.stdin.as_ref().unwrap()).unwrap();
        }
    }
    assert!(child.wait().unwrap().success());
    assert!(matches!(order[..], [_, _, 0]), "{order:?}");
    assert_leads(&nodes[0], 3);
}

#[test]
fn a_live_redis_is_imported_with_all_databases() {
    let source = Node::redis(&["--repl-diskless-sync-delay", "0"]);
    let nodes = [start(&[]), start(&[]), start(WITNESS)];
    prints(run("create", &nodes), "ready");
    let mut writer = source.connect();
    writer.run_all("SET a 1; SELECT 3; SET old v");
    let mut import = command(&format!("import {} --from {}", plain(&nodes[2]), plain(&source)));
    let child = import.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    eventually("the snapshot is copied", || nodes[0].connect().run("EXISTS a").int() == 1);
    writer.run_all("RENAME old k; SELECT 15; MSET x 1 y 2");
    writeln!(child.stdin.as_ref().unwrap(), "done").unwrap();
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains(&format!("complete, with 4 keys. Switch the clients to {}", plain(&nodes[0]))), "{text}");
    assert!(!text.contains("may lack the data"), "{text}");
    assert_leads(&nodes[0], 3);
    prints(run("compare", [&source, &nodes[1]]), "none differ");
}

#[test]
fn check_finds_a_differing_secret() {
    let nodes = group();
    assert_eq!(nodes[2].connect().run("CONFIG SET group-secret hush-other"), "+OK\r\n");
    let report = run("check", [&nodes[0]]).unwrap_or_else(|text| text);
    assert!(report.contains(&format!("group-secret differs on {}", plain(&nodes[2]))), "{report}");
}

#[test]
fn check_accepts_a_witness_that_only_serves_discovery() {
    let (nodes, spare) = (group(), start(WITNESS));
    crate::failover::group::attach(&spare, &nodes[0]);
    eventually("all nodes agree", || run("check", [&nodes[0]]).is_ok_and(|text| text.contains("on 4 nodes")));
}
