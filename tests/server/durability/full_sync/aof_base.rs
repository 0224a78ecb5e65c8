//! After a full sync, a node never restarts from the AOF of before it.

use super::{follow, ok, start};
use crate::common::{Node, eventually};

const AOF: [&str; 6] = ["--appendonly", "yes", "--appendfsync", "always", "--data-cores", "2"];

fn crash_and_restart(node: &mut Node) {
    node.signal("KILL");
    node.wait();
    node.restart(&AOF);
}

#[test]
fn a_promoted_replica_restarts_with_the_synchronized_data() {
    let primary = start("2");
    primary.connect().run("DEBUG POPULATE 1000");
    for (mode, preamble) in [("disabled", "yes"), ("disabled", "no"), ("on-empty-db", "yes"), ("swapdb", "no")] {
        let mut replica = Node::start(&AOF);
        // No rewrite can finish.
        ok(&replica, "CONFIG SET rdb-key-save-delay 1000000");
        ok(&replica, &format!("CONFIG SET repl-diskless-load {mode} aof-use-rdb-preamble {preamble}"));
        replica.follow(&primary);
        ok(&replica, "REPLICAOF NO ONE");
        ok(&replica, "SET later 1");
        std::fs::write(replica.folder().join("dump.rdb"), "overwritten in place").unwrap();
        crash_and_restart(&mut replica);
        assert_eq!(replica.connect().run("DBSIZE").int(), 1001, "{mode} {preamble}");
    }
}

#[test]
fn the_base_is_rewritten_only_to_change_its_format() {
    let primary = start("1");
    for (preamble, base, rewrites) in [("yes", "2.base.rdb", "0"), ("no", "3.base.aof", "1")] {
        let replica = Node::start(&[&AOF[..], &["--aof-use-rdb-preamble", preamble]].concat());
        replica.follow(&primary);
        eventually(base, || replica.folder().join(format!("appendonlydir/appendonly.aof.{base}")).exists());
        assert_eq!([replica.info("aof_rewrite_scheduled"), replica.info("aof_rewrites")], ["0", rewrites]);
    }
}

#[test]
fn nothing_is_acknowledged_while_the_old_aof_cannot_be_replaced() {
    let primary = start("1");
    ok(&primary, "SET new 1");
    let mut replica = Node::start(&AOF);
    ok(&replica, "SET old 1");
    let obstacle = replica.folder().join("appendonlydir/temp-appendonly.aof.manifest");
    std::fs::create_dir(&obstacle).unwrap();
    follow(&replica, &primary);
    eventually("the manifest cannot be written", || replica.log().contains("Cannot write the AOF manifest"));
    assert_eq!(replica.info("master_link_status"), "down");
    let mut client = replica.connect();
    eventually("the replica is promoted", || client.run("REPLICAOF NO ONE") == "+OK\r\n");
    assert!(client.run("SET later 1").contains("MISCONF"));
    std::fs::remove_dir(obstacle).unwrap();
    eventually("writes are accepted", || client.run("SET later 1") == "+OK\r\n");
    crash_and_restart(&mut replica);
    assert_eq!(["new", "later", "old"].map(|key| replica.connect().call(&["EXISTS", key]).int()), [1, 1, 0]);
}
