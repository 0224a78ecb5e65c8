//! Tests of `coreslot cluster config`, `acl` and `function`, and of `--copy`.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::Node;
use crate::common::writer::CounterWriter;
use std::fs;

fn file_of(node: &Node) -> String {
    let info = admin(node).run("INFO server").text();
    fs::read_to_string(info.lines().find_map(|line| line.strip_prefix("config_file:")).unwrap()).unwrap()
}

#[test]
fn a_setting_is_validated_applied_and_persisted() {
    let fleet = Fleet::new();
    let mut nodes = fleet.cluster(1, 2, &[]);
    let entry = at(&nodes[0]);
    let config = |action: &str| fleet.run(&format!("config {entry} {action}"));
    for (change, error) in [
        ("timeout x", "integer"),
        ("timeot 1", "did you mean timeout"),
        ("databases 3", "cannot change at runtime"),
        ("masterauth wrong", "replication would break"),
        ("tls-replication no", "replication would break"),
        ("repl-timeout 5", "replication would break"),
        ("min-replicas-to-write 3", "writes would fail"),
        ("maxmemory 1", "below used_memory"),
        ("tls-port 0", "one node at a time"),
        ("maxclients 1", "would be rejected"),
        ("ack-policy disk", "needs appendonly"),
        ("maxmemory-clients 1", "add a unit"),
        ("cluster-preferred-endpoint-type hostname", "name no host"),
        ("tls-ca-cert-dir /", "try one replica"),
        ("tls-protocols TLSv1.2 tls-ciphers PSK", "was reverted"),
        ("masterauth {secret}", "--secret-file"),
        ("timeout", "expected"),
    ] {
        fails(config(&format!("set hz 11 {change}")), error);
    }
    prints(config("set hz 11 slowlog-log-slower-than -1 --dry-run"), "would change");
    prints(config("get hz"), "  10                    on all 3 nodes");
    prints(config(""), "no differences on 3 nodes");
    prints(config("set HZ 11 slowlog-log-slower-than -1"), "on 3 nodes");
    assert!(nodes.iter().all(|node| file_of(node).contains("\nslowlog-log-slower-than -1\n")));
    admin(&nodes[1]).run_all("CONFIG SET hz 12 masterauth hunter2");
    let report = config("diff --json").unwrap_err();
    assert!(
        report.contains(r#""value": "12""#) && report.contains("<secret 2>") && !report.contains("hunter2"),
        "{report}"
    );
    kill(&mut nodes[2]);
    fails(config("set hz 13"), &format!("lack the change: {}.", at(&nodes[2])));
    fails(fleet.run(&format!("acl {entry} setuser ops nopass")), "an unreachable node may");
    assert!(file_of(&nodes[1]).contains("\nhz 13\n"));
}

#[test]
fn a_password_is_rotated_under_writes() {
    let (fleet, file) = (Fleet::new(), tempfile::NamedTempFile::new().unwrap());
    let nodes = fleet.cluster(2, 1, &[]);
    fs::write(&file, "\u{feff}new \"word\r\n").unwrap();
    let (writer, entry, secret) =
        (CounterWriter::paced(&nodes[0]), at(&nodes[0]), format!("--secret-file {}", file.path().display()));
    let acl = |action: &str| fleet.run(&format!("acl {entry} {action}"));
    let renewed =
        |action: &str| outcome(fleet.command(&format!("acl {entry} {action}")).args(["--pass", "new \"word"]));
    for action in ["deluser ops", "setuser ops off", "setuser ops resetpass >x", "setuser ops -acl"] {
        fails(acl(action), "locked out");
    }
    fails(acl("setuser ops -psync"), "needs +psync");
    assert!(!acl("setuser ops hunter2").unwrap_err().contains("hunter2"));
    prints(acl(&format!("setuser ops >{{secret}} {secret}")), "on 4 nodes");
    fails(renewed("setuser ops <secret"), "replication would break");
    prints(fleet.run(&format!("config {entry} set masterauth {{secret}} {secret}")), "on 4 nodes");
    let mut clients = Vec::from_iter(nodes.iter().map(admin));
    // As if a first run had been interrupted.
    assert_eq!(clients[1].call(&["ACL", "SETUSER", "ops", "<secret", "(+get ~a)"]), "+OK\r\n");
    fails(renewed("diff"), "<secret 2>");
    prints(renewed("setuser ops <secret (+get ~a)"), "on 4 nodes");
    prints(renewed(""), "no differences");
    fails(acl("list"), "WRONGPASS");
    assert!(nodes.iter().all(|node| file_of(node).contains("(~a ")));
    assert_eq!(clients[0].run("CLIENT KILL TYPE replica").int(), 1);
    assert_eq!((clients[0].run("INCR b").int(), clients[0].run("WAIT 1 30000").int()), (1, 1));
    writer.finish(&nodes[0]);
}

#[test]
fn requirepass_changes_on_redis_too_and_the_command_can_be_repeated() {
    let nodes = [Node::start(&ARGS), Node::redis(&ARGS[..4])];
    tool("create --replicas 1", &nodes).unwrap();
    let set = |rest: &str| tool(&format!("config {} set requirepass {rest}", plain(&nodes[0])), &[]);
    fails(set("one masterauth one"), "without a configuration file");
    fails(set("one --no-persist"), "replication would break");
    for rest in ["one masterauth one", "two masterauth two -a one", "two masterauth two -a one"] {
        prints(set(&format!("{rest} --no-persist")), "on 2 nodes");
    }
    assert!(nodes.iter().all(|node| node.connect().run("AUTH one").starts_with(b"-WRONGPASS")));
    prints(tool("acl -a two", &nodes[..1]), "no differences");
}

#[test]
fn libraries_are_rolled_out_and_new_nodes_get_a_copy_of_everything() {
    let (fleet, file) = (Fleet::new(), tempfile::NamedTempFile::new().unwrap());
    let (nodes, new) = (fleet.cluster(2, 0, &["--hz 17"]), [(); 2].map(|()| fleet.start_open(&[])));
    let run = |name: &str, rest: &str| fleet.run(&format!("{name} {} {rest}", at(&nodes[0])));
    let code = |name: &str| format!("#!lua name={name}\nredis.register_function('f', function() return 7 end)");
    let load = |code: &str| {
        fs::write(&file, code).map(|()| run("function", &format!("load {}", file.path().display()))).unwrap()
    };
    admin(&nodes[1]).call(&["FUNCTION", "LOAD", &code("stray")]);
    fails(run("function", ""), "(missing)");
    fails(load(&code("own")), "Function f already exists");
    fails(load("#!lua name=own\nwhile true do end"), "timeout");
    assert_eq!(admin(&nodes[0]).run("FUNCTION LIST"), "*0\r\n");
    prints(run("function", "delete stray"), "on 2 nodes");
    prints(load(&code("own").replace('\n', "\r\n")), "library own on 2 nodes");
    prints(run("add", &format!("{} --copy --dry-run", at(&new[0]))), "would copy the users default ops");
    fails(run("add", &at(&new[0])), "WRONGPASS");
    prints(run("add", &format!("{} --copy", at(&new[0]))), "were added");
    prints(run("replace", &format!("{} {} --copy", at(&nodes[1]), at(&new[1]))), "has replaced");
    ["acl", "function"].into_iter().for_each(|name| prints(run(name, "diff"), "no differences on 3 nodes"));
    assert!(new.iter().map(file_of).all(|text| text.contains("\nhz 17\n") && text.contains("\nuser ops on")));
}

#[test]
fn a_copy_can_be_repeated_and_omits_the_commands_that_redis_lacks() {
    let (nodes, redis) = ([(); 4].map(|()| Node::start(&ARGS)), [Node::redis(&ARGS[..4])]);
    tool("create --replicas 1", &nodes[..2]).unwrap();
    let library = "#!lua name=own\nredis.register_function('f', function() return 7 end)";
    assert!(nodes[0].connect().call(&["FUNCTION", "LOAD", library]).contains("own"));
    for node in &nodes[..2] {
        node.connect().run_all("ACL SETUSER app on nopass ~* +@all -waitaof -keys; CONFIG SET min-replicas-to-write 1");
    }
    let add = |new: &[Node]| tool(&format!("add {} --copy --shard", plain(&nodes[0])), new);
    assert!(add(&nodes[2..3]).is_err());
    assert_eq!(nodes[2].connect().run("CONFIG GET min-replicas-to-write").strings()[1], "1");
    prints(add(&nodes[2..]), "were added");
    prints(tool(&format!("add {} --copy", plain(&nodes[0])), &redis), "lacks the rule -waitaof");
    assert!(redis[0].connect().run("ACL DRYRUN app KEYS *").contains("no permissions"));
}

#[test]
fn replication_that_logs_in_by_certificate_is_guarded() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 1, &["--tls-auth-clients-user CN", "--user node on ~* &* +@all"]);
    nodes.iter().for_each(|node| {
        assert_eq!(admin(node).call(&["CONFIG", "SET", "masteruser", "", "masterauth", ""]), "+OK\r\n")
    });
    let run = |command: &str, action: &str| fleet.run(&format!("{command} {} {action}", at(&nodes[0])));
    for action in ["deluser node", "setuser node off", "setuser node -psync"] {
        fails(run("acl", action), "replication would break");
    }
    for change in ["tls-auth-clients-user off", "tls-auth-clients-user URI", "tls-auth-clients no", "masterauth wrong"]
    {
        fails(run("config", &format!("set {change}")), "replication would break");
    }
    prints(run("config", "set masteruser ops masterauth secret"), "on 2 nodes");
}
