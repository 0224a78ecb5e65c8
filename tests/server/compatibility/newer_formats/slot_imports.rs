//! Files that Valkey writes during `CLUSTER MIGRATESLOTS`.

use super::{loads, sample};
use crate::common::{Node, eventually};
use coreslot::data::key::KeyHasher;
use coreslot::data::rdb::read::{Item, Reader};
use std::process::Command;
use tempfile::TempDir;

#[test]
fn the_sample_loads() {
    for cores in ["1", "3"] {
        loads("valkey-9.1-slot-import", &["--data-cores", cores]);
    }
}

#[test]
fn import_records_are_merged_and_validated() {
    let read = |bytes: &[u8]| {
        let (mut reader, mut slots) = (Reader::new(Default::default(), KeyHasher::new(1), false), Vec::new());
        for byte in bytes.chunks(1) {
            reader.push(byte);
            while let Some(item) = reader.item().ok()? {
                match item {
                    Item::Aux(name, value) if name == b"slot-imports" => slots = value,
                    _ => {}
                }
            }
        }
        String::from_utf8(slots).ok()
    };
    assert_eq!(read(&std::fs::read(sample("valkey-9.1-slot-import.rdb")).unwrap()).unwrap(), "0-2 4-4 7-8");
    let record = |ranges: &[u8]| read(&[b"VALKEY080\xf3\x03job", ranges].concat());
    assert_eq!(record(b"\x01\x00\x7f\xff").unwrap(), "0-16383");
    for invalid in [&b"\x01\x05\x04"[..], b"\x01\x00\x80\x00\x00\x40\x00", b"\x02\x00\x7f\xff\x00\x00"] {
        assert_eq!(record(invalid), None, "{invalid:?}");
    }
}

/// Copies a node's directory twice, and pairs each copy with a number of data cores to test.
fn copies(node: &Node) -> [(&'static str, TempDir); 2] {
    assert_eq!(node.connect().run("CLUSTER SAVECONFIG"), "+OK\r\n");
    node.signal("STOP");
    let copies = ["1", "3"].map(|cores| {
        let copy = tempfile::tempdir().unwrap();
        assert!(Command::new("cp").arg("-rT").arg(node.folder()).arg(copy.path()).status().unwrap().success());
        (cores, copy)
    });
    node.signal("CONT");
    copies
}

#[test]
fn a_finished_import_is_kept_and_an_unfinished_one_is_deleted() {
    let args = "--cluster-enabled yes --enable-debug-command yes --appendonly yes --appendfsync always";
    let nodes = [(); 2].map(|()| Node::newer("valkey-server", &args.split(' ').collect::<Vec<_>>()));
    Node::form_cluster(&nodes.each_ref(), 2);
    let [mut source, mut target] = nodes.each_ref().map(Node::connect);
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 5061 5061 NODE {}", nodes[1].id());
    for line in ["SET bar 1", "DEBUG SLOTMIGRATION PREVENT-PAUSE 1", &migrate] {
        assert_eq!(source.run(line), "+OK\r\n", "{line}");
    }
    eventually("the key arrives", || target.run("CLUSTER COUNTKEYSINSLOT 5061").int() == 1);
    for line in ["SET foo 1", "SAVE", "BGREWRITEAOF"] {
        assert!(target.run(line).starts_with(b"+"), "{line}");
    }
    eventually("the AOF is rewritten", || target.run("INFO persistence").contains("aof_rewrite_in_progress:0"));
    let unfinished = copies(&nodes[1]);
    assert_eq!(source.run("SET {bar}later 1"), "+OK\r\n");
    source.run("DEBUG SLOTMIGRATION PREVENT-PAUSE 0");
    eventually("the import finishes", || target.run("SET {bar}last 1") == "+OK\r\n");
    let finished = copies(&nodes[1]);
    // Pause the nodes instead of dropping them, so that no other test gets the ports listed in the copied nodes.conf.
    nodes.iter().for_each(|node| node.signal("STOP"));

    for (copies, aof, keys) in [(unfinished, "no", 0), (finished, "yes", 3)] {
        for (cores, copy) in copies {
            let dir = copy.path().to_str().unwrap();
            let node =
                Node::start(&["--dir", dir, "--cluster-enabled", "yes", "--appendonly", aof, "--data-cores", cores]);
            let mut client = node.connect();
            assert!(!client.run("CLUSTER NODES").contains("-<-"), "no slot is left open");
            eventually("the slot has the expected keys", || client.run("CLUSTER COUNTKEYSINSLOT 5061").int() == keys);
            assert_eq!(client.run("DBSIZE").int(), keys + 1);
        }
    }
}
