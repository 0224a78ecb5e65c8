//! Small databases use little memory, and behave like large ones.

use super::MIB;
use super::resident::anonymous_rss;
use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::collections::BTreeSet;

fn fill(client: &mut Client, db: usize, keys: std::ops::Range<usize>) {
    client.run_all(&format!("SELECT {db}"));
    client.run_all(&format!("MSET{}", String::from_iter(keys.map(|key| format!(" {key} v")))));
}

#[test]
fn small_databases_cost_little() {
    let node = Node::start(&["--data-cores", "3", "--databases", "256"]);
    let mut client = node.connect();
    let before = anonymous_rss(&node);
    (0..256).for_each(|db| fill(&mut client, db, 0..10));
    assert!(anonymous_rss(&node) < before + 16 * MIB);
}

#[test]
fn a_scan_is_complete_while_a_small_database_grows() {
    let node = Node::start(&["--data-cores", "1"]);
    let mut client = node.connect();
    fill(&mut client, 5, 0..1000);
    let mut seen = BTreeSet::new();
    let mut cursor = "0".to_owned();
    for thousand in 1.. {
        let mut found = client.call(&["SCAN", &cursor, "COUNT", "100"]).strings();
        cursor = found.remove(0);
        seen.extend(found);
        if cursor == "0" {
            break;
        } else if thousand < 6 {
            fill(&mut client, 5, thousand * 1000..(thousand + 1) * 1000);
        }
    }
    assert_eq!(client.run("DBSIZE").int(), 6000);
    assert!((0..1000).all(|key| seen.contains(&key.to_string())));
}

#[test]
fn a_snapshot_keeps_a_small_database_that_is_flushed() {
    let node = Node::start(&["--data-cores", "2", "--rdb-key-save-delay", "2000", "--enable-debug-command", "yes"]);
    let mut client = node.connect();
    fill(&mut client, 5, 0..500);
    client.run_all("BGSAVE");
    std::thread::sleep(std::time::Duration::from_millis(200));
    client.run_all("FLUSHDB");
    eventually("the save ends", || node.info("rdb_bgsave_in_progress") == "0");
    client.run_all("DEBUG RELOAD NOSAVE");
    assert_eq!(client.run("DBSIZE").int(), 500);
}
