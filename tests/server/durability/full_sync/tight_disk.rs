//! Full syncs make progress when the primary's disk is short, and back off when they are aborted.

use super::{NODE, await_reply, fill_disk, follow, number, ok, set_all, start, start_on_small_disk};
use crate::common::{Node, eventually};

/// Writes 30 MB while a replica loads 30 MB, runs `disturb`, and expects that sync to succeed.
fn sync_despite(primary: &Node, disturb: impl FnOnce()) {
    let slow = ["--key-load-delay", "100000", "--loading-process-events-interval-bytes", "1024"];
    let replica = Node::redis(&[&NODE[..], &slow].concat());
    let mut client = primary.connect();
    client.call(&["CONFIG", "SET", "client-output-buffer-limit", "replica 36mb 0 0"]);
    client.run("DEBUG POPULATE 1000 old 30000");
    follow(&replica, primary);
    await_reply(&replica, "INFO persistence", "\nloading:1");
    (0..30).for_each(|_| set_all(&mut client, 0..1, 1_000_000));
    eventually("some writes are spooled", || number(&mut client, "spooled=") > 0);
    disturb();
    ok(&replica, "CONFIG SET key-load-delay 0");
    replica.catch_up(primary);
    assert_eq!(primary.info("sync_full"), "1");
    assert!(replica.connect().run("GET key:0").text() == client.run("GET key:0").text());
}

#[test]
fn a_spool_leaves_room_for_a_save() {
    let Some((primary, _)) = start_on_small_disk("43m") else { return };
    sync_despite(&primary, || ok(&primary, "SAVE"));
}

#[test]
fn a_spool_moves_to_memory_when_the_disk_fills_up() {
    let Some((primary, dir)) = start_on_small_disk("43m") else { return };
    sync_despite(&primary, || {
        fill_disk(&dir, 0);
        eventually("the spool gives way", || primary.log().contains("Check the disk of 'dir'"));
    });
}

#[test]
fn aborted_syncs_back_off() {
    let [primary, replica] = ["1", "1"].map(start);
    primary.connect().run_all("DEBUG POPULATE 1000; CONFIG SET rdb-key-save-delay 1000000");
    follow(&replica, &primary);
    for attempt in 1..=2 {
        eventually("a sync starts", || replica.log().matches("Full resync from master").count() == attempt);
        eventually("it has lasted a second", || attempt == 1 || replica.info("master_sync_last_io_seconds_ago") != "0");
        primary.connect().run("CLIENT KILL TYPE replica");
    }
    ok(&primary, "CONFIG SET rdb-key-save-delay 0");
    replica.catch_up(&primary);
    assert!(replica.log().contains("aborted again; next try in 1 s"));
}
