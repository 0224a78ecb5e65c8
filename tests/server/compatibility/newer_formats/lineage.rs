//! Files with `repl-lineage`, `repl-saved`, `#LINEAGE` and `#WRITTEN`.

use super::{check_replies, folder_with, sample};
use crate::common::Node;
use std::fs;

const NAME: &str = "coreslot-lineage";
/// The lineage of both samples. In the AOF, only the last `#WRITTEN` has the final offsets.
const LINEAGE: &str = "17782e4a6c4c97550172d4347d924783ce260577,1,1 a9d745f7cfc5a1dbcf774781987ac4cc506bcd64,116,116";

/// Starts a server from the RDB file or from the AOF, checks its data, and returns the snapshot that it saves.
fn resave(start: fn(&[&str]) -> Node, appendonly: &str) -> Vec<u8> {
    let folder = folder_with(NAME);
    let snapshot = folder.path().join("dump.rdb");
    if appendonly == "yes" {
        let logs = folder.path().join("appendonlydir");
        fs::remove_file(&snapshot).unwrap();
        fs::create_dir(&logs).unwrap();
        fs::copy(sample(&format!("{NAME}.aof")), logs.join("appendonly.aof.1.incr.aof")).unwrap();
        fs::write(logs.join("appendonly.aof.manifest"), "file appendonly.aof.1.incr.aof seq 1 type i\n").unwrap();
    }
    let node = start(&["--dir", folder.path().to_str().unwrap(), "--save", "", "--appendonly", appendonly]);
    check_replies(&node, NAME);
    assert_eq!(node.connect().run("SAVE"), "+OK\r\n");
    fs::read(snapshot).unwrap()
}

#[test]
fn the_lineage_is_restored_and_other_servers_ignore_it() {
    for appendonly in ["no", "yes"] {
        let saved = resave(Node::start, appendonly).escape_ascii().to_string();
        assert!(saved.contains(LINEAGE), "appendonly {appendonly}: {saved}");
        resave(Node::redis, appendonly);
        resave(|args| Node::newer("valkey-server", args), appendonly);
    }
}

#[test]
fn all_servers_load_a_snapshot_that_is_marked_as_saved() {
    let servers: [fn(&[&str]) -> Node; 3] = [Node::start, Node::redis, |args| Node::newer("valkey-server", args)];
    for start in servers {
        let folder = folder_with("coreslot-saved");
        check_replies(&start(&["--dir", folder.path().to_str().unwrap(), "--save", ""]), "coreslot-saved");
    }
}
