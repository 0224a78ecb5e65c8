//! `move-in`, `rebalance` and the other subcommands reject unsafe plans, and a `move-in` can be rolled back.

use super::fleet::*;
use super::{ARGS, tool};
use crate::common::Node;
use crate::common::writer::CounterWriter;

#[test]
fn plans_that_would_evict_keys_are_rejected() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 0, &["--maxmemory 5mb", "--maxmemory-policy allkeys-lru"]);
    let script = "for i = 1, 600 do redis.pcall('set', i, ('x'):rep(10000)) end";
    nodes.iter().for_each(|node| _ = node.connect().call(&["EVAL", script, "0"]));
    let small = [(); 2].map(|()| fleet.start(&["--maxmemory 2mb", "--maxmemory-policy allkeys-lru"]));
    let (entry, other) = (at(&nodes[0]), at(&nodes[1]));
    let drain = format!("rebalance {entry} --without {other}");
    for command in [
        &drain,
        &format!("remove {entry} {other}"),
        &format!("move-in {entry} --to {}", all(&small)),
        &format!("replace {entry} {other} {}", at(&small[0])),
    ] {
        fails(fleet.run(command), "so it would evict keys");
    }
    assert!(nodes[0].connect().run("CLUSTER INFO").contains("cluster_known_nodes:2\r"));
    assert_eq!(contents(&nodes, "*").len(), 600);
    prints(fleet.run(&format!("{drain} --force")), "keys were evicted meanwhile");
}

#[test]
fn move_in_checks_acl_users_and_can_be_rolled_back() {
    let fleet = Fleet::new();
    let (old, new) = (fleet.cluster(1, 1, &["--user app on >a ~app:* +@all"]), fleet.start(&[]));
    let (command, writer) = (format!("move-in {} --to {}", at(&old[0]), at(&new)), CounterWriter::paced(&old[0]));
    for (problem, remedy) in [
        ("is missing or disabled", "ACL SETUSER app on >b +@all"),
        ("has another password", "ACL SETUSER app >a <b"),
        ("lacks keys or channels", "ACL SETUSER app ~app:*"),
    ] {
        fails(fleet.run(&command), problem);
        admin(&new).run(remedy);
    }
    prints(fleet.run(&format!("{command} --dry-run")), "will have no replica");
    let output = fleet.run(&format!("{command} --keep-old --no-compare")).unwrap();
    assert!(is_primary(&new) && !old.iter().any(is_primary));
    let rollback = output.lines().find_map(|line| line.strip_prefix("to go back: coreslot cluster ")).unwrap();
    fleet.run(&format!("{rollback} --keep-old --no-compare")).unwrap();
    writer.finish(&old[0]);
    fleet.run(&format!("{rollback} --linger 0")).unwrap();
    assert_eq!([&old[0], &old[1], &new].map(|node| node.connect().run("DBSIZE").int()), [500, 500, 0]);
}

#[test]
fn a_dry_run_finds_an_unsupported_key() {
    let (old, new) = ([Node::newer("redis-server", &ARGS[..4])], [Node::start(&ARGS)]);
    tool("create", &old).unwrap();
    fails(tool(&format!("add {} --dry-run --shard", plain(&old[0])), &new), "move slots with redis-cli");
    assert_eq!(old[0].connect().run("VADD vector VALUES 1 1 a").int(), 1);
    fails(tool(&format!("move-in {} --dry-run --to", plain(&old[0])), &new), "cannot load key \"vector\"");
}

#[test]
fn a_node_with_an_untrusted_certificate_is_rejected() {
    let (fleet, other) = (Fleet::new(), Fleet::new());
    let node = fleet.start(&["--tls-auth-clients no"]);
    fails(other.run(&format!("create --dry-run {}", at(&node))), "certificate verify failed");
    fails(tool(&format!("create --dry-run --tls {}", at(&node)), &[]), "certificate verify failed");
    prints(other.run(&format!("create --dry-run --insecure {}", at(&node))), "primary for slots");
}

#[test]
fn large_keys_in_few_slots_are_measured() {
    let fleet = Fleet::new();
    let (nodes, new) = (fleet.cluster(1, 0, &[]), fleet.start(&["--maxmemory 3mb", "--maxmemory-policy allkeys-lru"]));
    fill(&nodes, 50);
    // The key `a` is in slot 15495, in the half of the slots that moves to the new shard.
    nodes[0].connect().run("SETRANGE a 4000000 x");
    let add = format!("add {} --shard {} --dry-run", at(&nodes[0]), at(&new));
    fails(fleet.run(&add), "so it would evict keys");
    ["DEL a", "SETRANGE b 9000000 x"].iter().for_each(|line| _ = nodes[0].connect().run(line));
    admin(&nodes[0]).call(&["CONFIG", "SET", "save", "9000 1"]);
    prints(fleet.run(&add), "which guarantees less");
    new.connect().call(&["FUNCTION", "LOAD", "#!lua name=library\nredis.register_function('seven', function() end)"]);
    fails(fleet.run(&add), "library library differs");
}

#[test]
fn an_uninvolved_redis_primary_does_not_prevent_a_rebalance() {
    let nodes = [Node::redis(&ARGS[..4]), Node::start(&ARGS), Node::start(&ARGS)];
    Node::form_cluster(&nodes.each_ref(), 2);
    prints(tool(&format!("rebalance {} --dry-run --without", plain(&nodes[0])), &nodes[1..2]), "8192 slots");
}

#[test]
fn every_changed_setting_is_reported_once() {
    let settings = [
        ("maxmemory-policy", "allkeys-lru"),
        ("appendfsync", "always"),
        ("notify-keyspace-events", "Ex"),
        ("maxmemory", "900000000"),
    ];
    let (old, new) = ([(); 2].map(|()| Node::start(&ARGS)), [(); 2].map(|()| Node::start(&ARGS)));
    let configure = |node: &Node| {
        settings.iter().for_each(|(name, value)| _ = node.connect().run(&format!("CONFIG SET {name} {value}")))
    };
    configure(&old[0]);
    prints(tool("create", &old), "has appendfsync \"always\"");
    configure(&old[1]);
    let entry = plain(&old[0]);
    let plans = || {
        [("move-in", "--to", 2), ("add", "--shard", 2), ("add", "--", 1), ("replace", &entry, 1)]
            .map(|(command, rest, count)| tool(&format!("{command} {entry} --dry-run {rest}"), &new[..count]).unwrap())
    };
    for output in plans() {
        for (name, value) in settings {
            assert_eq!(output.matches(&format!("config set {name} {value}\n")).count(), 1, "{name}: {output}");
        }
    }
    new.iter().for_each(configure);
    plans().iter().for_each(|output| assert!(!output.contains("config set"), "{output}"));
}
