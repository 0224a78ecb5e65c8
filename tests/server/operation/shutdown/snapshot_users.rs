//! The users of the snapshot neither delay a shutdown nor starve each other.

use super::start;
use crate::common::client::Client;
use crate::common::{Node, eventually};
use crate::durability::full_sync::{await_reply, follow, ok, with_one_and_three_cores};

const MIGRATIONS: &str = "CLUSTER GETSLOTMIGRATIONS";
const STALL_SAVES: &str = "CONFIG SET rdb-key-save-delay 100000000";
const RESUME_SAVES: &str = "CONFIG SET rdb-key-save-delay 0";

/// Returns the source and target of a migration of 300 keys, which waits until the source's BGSAVE is cancelled.
fn waiting_migration(cores: &str, value_size: usize) -> [Node; 2] {
    let args = ["--cluster-enabled", "yes", "--data-cores", cores, "--rdbcompression", "no", "--save", "1000 1"];
    let [source, target] = [start(&args), start(&args)];
    Node::form_cluster(&[&source, &target], 2);
    ok(&source, &format!("DEBUG POPULATE 300 {{b}} {value_size}"));
    ok(&source, STALL_SAVES);
    assert!(source.connect().run("BGSAVE").contains("started"));
    ok(&source, &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {}", target.id()));
    await_reply(&source, MIGRATIONS, "waiting-to-snapshot");
    [source, target]
}

fn cancel_bgsave(node: &Node) {
    assert!(node.connect().run("BGSAVE CANCEL").contains("cancelled"));
    ok(node, RESUME_SAVES);
}

/// Starts a shutdown whose save lasts until `finish_shutdown`. Returns the client that requested it.
fn begin_slow_shutdown(node: &Node) -> Client {
    ok(node, STALL_SAVES);
    let mut client = node.connect();
    client.begin("SHUTDOWN SAVE");
    await_reply(node, "INFO", "rdb_bgsave_in_progress:1");
    client
}

fn finish_shutdown(node: &mut Node) {
    let mut client = node.connect();
    client.begin(RESUME_SAVES);
    assert!(node.wait().success());
}

fn saved_keys(node: &mut Node) -> i64 {
    node.restart(&[]);
    node.connect().run("DBSIZE").int()
}

#[test]
fn the_final_save_preempts_a_slot_export() {
    with_one_and_three_cores(|cores| {
        let [mut source, target] = waiting_migration(cores, 100_000);
        ok(&source, "CONFIG SET repl-timeout 1000");
        target.signal("STOP");
        cancel_bgsave(&source);
        await_reply(&source, MIGRATIONS, "snapshotting");
        assert!(source.terminate().success());
        assert!(source.log().contains("the source is shutting down"));
        assert_eq!(saved_keys(&mut source), 300);
    });
}

#[test]
fn a_target_takes_no_slots_during_its_final_save() {
    with_one_and_three_cores(|cores| {
        let [source, mut target] = waiting_migration(cores, 10);
        ok(&target, "SET {a} 1");
        let _client = begin_slow_shutdown(&target);
        cancel_bgsave(&source);
        let mut client = source.connect();
        eventually("the migration ends", || {
            ["failed", "success"].iter().any(|end| client.run(MIGRATIONS).contains(end))
        });
        finish_shutdown(&mut target);
        assert_eq!([client.run("DBSIZE").int(), saved_keys(&mut target)], [300, 1]);
        assert!(client.run(MIGRATIONS).contains("the target is shutting down"));
    });
}

#[test]
fn the_final_save_does_not_wait_for_a_full_sync() {
    with_one_and_three_cores(|cores| {
        let (primary, mut replica) = (start(&[]), start(&["--data-cores", cores, "--key-load-delay", "100000000"]));
        ok(&primary, "DEBUG POPULATE 100");
        ok(&primary, STALL_SAVES);
        ok(&replica, "SET old 1");
        follow(&replica, &primary);
        await_reply(&replica, "INFO", "master_sync_in_progress:1");
        let client = begin_slow_shutdown(&replica);
        ok(&primary, RESUME_SAVES);
        await_reply(&primary, "INFO", "state=online");
        assert!(!client.is_readable_within(std::time::Duration::from_millis(500)));
        finish_shutdown(&mut replica);
        assert_eq!(saved_keys(&mut replica), 1);
    });
}

#[test]
fn a_queued_save_precedes_the_next_full_sync() {
    with_one_and_three_cores(|cores| {
        let node = start(&["--data-cores", cores]);
        ok(&node, "DEBUG POPULATE 5000");
        ok(&node, STALL_SAVES);
        let _replicas = [1, 2].map(|count| {
            let replica = start(&["--data-cores", "1"]);
            follow(&replica, &node);
            await_reply(&node, "INFO", &format!("connected_slaves:{count}"));
            if count == 1 {
                await_reply(&replica, "INFO", "master_sync_in_progress:1");
            }
            replica
        });
        assert!(node.connect().run("BGSAVE SCHEDULE").contains("scheduled"));
        ok(&node, RESUME_SAVES);
        assert_eq!(node.connect().run("WAIT 2 0").int(), 2);
        let log = node.log();
        assert!(log.split_once("DB saved on disk").is_some_and(|(_, rest)| rest.contains("Starting BGSAVE for SYNC")));
    });
}

#[test]
fn a_signal_takes_effect_after_the_first_aof_rewrite() {
    with_one_and_three_cores(|cores| {
        let [mut source, target] = waiting_migration(cores, 100_000);
        ok(&source, "CONFIG SET repl-timeout 1000");
        target.signal("STOP");
        cancel_bgsave(&source);
        await_reply(&source, MIGRATIONS, "snapshotting");
        ok(&source, "CONFIG SET appendonly yes");
        assert!(source.terminate().success());
        std::fs::remove_file(source.folder().join("dump.rdb")).unwrap();
        source.restart(&["--appendonly", "yes"]);
        assert_eq!(source.connect().run("DBSIZE").int(), 300);
    });
}
