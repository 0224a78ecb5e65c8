//! Snapshots and AOF rewrites: point-in-time consistency, concurrent commands and file locations.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

fn start(args: &[&str]) -> Node {
    let defaults = ["--enable-debug-command", "yes", "--enable-protected-configs", "yes", "--pin-cores", "no"];
    Node::start(&[&defaults[..], args].concat())
}

fn kill(node: &mut Node) {
    node.signal("KILL");
    node.wait();
}

/// Returns a field of INFO persistence.
fn info(client: &mut Client, field: &str) -> String {
    let text = client.run("INFO persistence").text();
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(name, _)| *name == field).map(|(_, value)| value.to_owned()).unwrap_or_default()
}

#[test]
fn snapshot_is_unaffected_by_flushdb_and_swapdb() {
    let mut node = start(&["--data-cores", "2", "--rdb-key-save-delay", "100000"]);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 200 key");
    client.run("SELECT 1");
    client.run("SET one 1");
    assert_eq!(client.run("BGSAVE"), "+Background saving started\r\n");
    for line in ["SELECT 9", "FLUSHDB", "SWAPDB 0 1", "SELECT 1", "FLUSHDB", "SET new 1", "SWAPDB 10 11"] {
        assert!(!client.run(line).starts_with(b"-"), "{line}");
    }
    assert_eq!(info(&mut client, "rdb_bgsave_in_progress"), "1");
    client.run("CONFIG SET rdb-key-save-delay 0");
    eventually("the save completes", || info(&mut client, "rdb_saves") == "1");
    kill(&mut node);
    node.restart(&[]);
    let mut client = node.connect();
    assert_eq!(client.run("DBSIZE"), ":200\r\n");
    client.run("SELECT 1");
    assert_eq!(client.run("GET one"), "$1\r\n1\r\n");
    assert_eq!(client.run("DBSIZE"), ":1\r\n");
}

#[test]
fn aof_rewrite_completes_despite_repeated_flushdb() {
    let node = start(&["--data-cores", "2", "--appendonly", "yes", "--rdb-key-save-delay", "2000"]);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 200 key");
    let rewrites = info(&mut client, "aof_rewrites").parse::<u32>().expect("a number");
    assert!(client.run("BGREWRITEAOF").contains("started"));
    client.run("SELECT 9");
    eventually("the AOF rewrite completes", || {
        client.run("FLUSHDB");
        info(&mut client, "aof_rewrite_in_progress") == "0"
    });
    assert_eq!(info(&mut client, "aof_rewrites"), (rewrites + 1).to_string());
}

#[test]
fn snapshot_includes_keys_deleted_after_bgsave_reply() {
    let mut node = start(&["--data-cores", "3"]);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 50 key");
    // A script keeps one shard busy. This delays the snapshot, which must start at the same instant on all shards.
    let mut other = node.connect();
    other.call(&["SET", "busy", "0"]);
    other.send(&encode(&["EVAL", "for i = 1, 3e7 do end redis.call('SET', KEYS[1], 1)", "1", "busy"]));
    assert_eq!(client.run("BGSAVE"), "+Background saving started\r\n");
    (0..50).for_each(|number| assert_eq!(client.run(&format!("DEL key:{number}")), ":1\r\n"));
    eventually("the save completes", || info(&mut client, "rdb_saves") == "1");
    kill(&mut node);
    node.restart(&[]);
    assert_eq!(node.connect().run("DBSIZE"), ":51\r\n");
}

#[test]
fn a_transaction_that_begins_a_snapshot_does_not_wait_for_it() {
    let node = start(&["--data-cores", "2"]);
    let mut client = node.connect();
    for (line, reply) in [("MULTI", "+OK"), ("BGSAVE", "+QUEUED"), ("EXEC", "*1\r\n+Background saving started")] {
        assert_eq!(client.run(line), format!("{reply}\r\n").as_str());
    }
    eventually("the save completes", || info(&mut client, "rdb_saves") == "1");
}

#[test]
fn flushall_cancels_bgsave_and_saves_if_configured() {
    for (points, saves) in [("", "0"), ("3600 1", "1")] {
        let node = start(&["--data-cores", "2", "--rdb-key-save-delay", "10000", "--save", points]);
        let mut client = node.connect();
        client.run("DEBUG POPULATE 200 key");
        assert_eq!(client.run("BGSAVE"), "+Background saving started\r\n");
        assert_eq!(client.run("FLUSHALL"), "+OK\r\n");
        assert_eq!(info(&mut client, "rdb_bgsave_in_progress"), "0");
        assert_eq!(info(&mut client, "rdb_saves"), saves);
        assert_eq!(info(&mut client, "rdb_last_bgsave_status"), "ok");
    }
}

#[test]
fn a_failed_bgsave_is_retried_although_no_save_point_is_due() {
    let node = start(&["--data-cores", "2", "--save", "3600 1000"]);
    let (mut client, obstacle) = (node.connect(), node.folder().join("dump.rdb"));
    std::fs::create_dir(&obstacle).expect("a folder in the snapshot's place");
    client.run_all("BGSAVE");
    eventually("writes are rejected", || client.run("SET key 1").contains("MISCONF"));
    std::fs::remove_dir(&obstacle).expect("the folder is empty");
    eventually("writes resume", || client.run("SET key 1") == "+OK\r\n");
}

#[test]
fn a_snapshot_over_the_network_has_a_checksum() {
    let node = start(&["--data-cores", "2", "--repl-diskless-sync-delay", "0"]);
    node.connect().run("DEBUG POPULATE 100 key");
    let copy = node.folder().join("copy.rdb");
    let port = node.port().to_string();
    let fetch = std::process::Command::new("redis-cli").args(["-p", &port, "--rdb"]).arg(&copy).output();
    assert!(fetch.expect("redis-cli").status.success());
    let bytes = std::fs::read(&copy).expect("the copy");
    assert_ne!(bytes[bytes.len() - 8..], [0; 8]);
    let checked = std::process::Command::new("redis-check-rdb").arg(&copy).output().expect("redis-check-rdb");
    let checked = String::from_utf8_lossy(&checked.stdout).into_owned();
    assert!(checked.contains("Checksum OK") && checked.contains("100 keys read"), "{checked}");
}

#[test]
fn config_set_dir_moves_the_append_only_file() {
    let mut node = start(&["--data-cores", "2", "--appendonly", "yes"]);
    let (mut client, new) = (node.connect(), tempfile::tempdir().expect("a folder"));
    let path = new.path().to_str().expect("a path").to_owned();
    client.run("DEBUG POPULATE 100 key");
    assert_eq!(client.call(&["CONFIG", "SET", "dir", &path]), "+OK\r\n");
    client.run("SET during 1");
    eventually("the manifest is in the new directory", || {
        new.path().join("appendonlydir/appendonly.aof.manifest").exists()
    });
    client.run("SET after 1");
    kill(&mut node);
    node.restart(&["--appendonly", "yes", "--dir", &path]);
    assert_eq!(node.connect().run("DBSIZE"), ":102\r\n");
}

#[test]
fn config_set_dir_bypasses_aof_rewrite_backoff() {
    let mut node = start(&["--appendonly", "yes", "--auto-aof-rewrite-min-size", "1kb"]);
    let (mut client, new) = (node.connect(), tempfile::tempdir().expect("a folder"));
    let path = new.path().to_str().expect("a path").to_owned();
    std::fs::create_dir(node.folder().join("appendonlydir/temp-appendonly.aof.manifest")).expect("a folder in the way");
    client.call(&["SET", "long", &"x".repeat(2000)]);
    eventually("rewrites back off", || node.log().contains("will retry in 1 minutes"));
    assert_eq!(client.call(&["CONFIG", "SET", "dir", &path]), "+OK\r\n");
    eventually("the manifest is in the new directory", || {
        new.path().join("appendonlydir/appendonly.aof.manifest").exists()
    });
    kill(&mut node);
    node.restart(&["--appendonly", "yes", "--dir", &path]);
    assert_eq!(node.connect().run("STRLEN long"), ":2000\r\n");
}

#[test]
fn a_node_starts_from_its_aof_although_no_manifest_can_be_written() {
    let mut node = start(&["--appendonly", "yes", "--appendfsync", "always"]);
    for count in [":1\r\n", ":2\r\n"] {
        assert_eq!(node.connect().run("INCR a"), count);
        kill(&mut node);
        std::fs::create_dir_all(node.folder().join("appendonlydir/temp-appendonly.aof.manifest")).unwrap();
        node.restart(&["--appendonly", "yes", "--appendfsync", "always"]);
    }
    assert_eq!(node.connect().run("GET a"), "$1\r\n2\r\n");
}

#[test]
fn config_set_appendonly_is_refused_where_it_cannot_write() {
    let node = start(&[]);
    std::fs::write(node.folder().join("appendonlydir"), "no folder").expect("a file in the way");
    let mut client = node.connect();
    let refused = client.run("CONFIG SET appendonly yes");
    assert!(refused.contains("'appendonly') - Unable to turn on AOF. Check server logs."), "{refused:?}");
    assert_eq!(client.run("CONFIG GET appendonly").strings(), ["appendonly", "no"]);
    assert_eq!(info(&mut client, "aof_enabled"), "0");
    assert_eq!(client.run("SET k v"), "+OK\r\n");
}

#[test]
fn config_set_appendonly_off_and_on_during_a_rewrite_loses_nothing() {
    let args = ["--data-cores", "2", "--appendonly", "yes", "--appendfsync", "always"];
    let mut node = start(&args);
    let mut client = node.connect();
    client.run("RPUSH list 1");
    client.run("DEBUG POPULATE 20 key");
    // Simulate a slow disk.
    client.run("DEBUG AOF-FLUSH-SLEEP 300000");
    assert!(client.run("BGREWRITEAOF").contains("started"));
    // This write keeps the AOF writer busy while the base file is written.
    let mut other = node.connect();
    other.begin("RPUSH list 2");
    eventually("the base is written", || node.log().contains("rewrite terminated with success"));
    assert_eq!(client.run("CONFIG SET appendonly no"), "+OK\r\n");
    client.run("RPUSH list 3");
    // Slow down the new rewrite, so that it is unfinished when the node is killed.
    client.run("CONFIG SET rdb-key-save-delay 200000");
    assert_eq!(client.run("CONFIG SET appendonly yes"), "+OK\r\n");
    let created = || node.log().matches("Creating AOF incr file").count();
    eventually("the new AOF is created", || created() == 3);
    client.run("DEBUG AOF-FLUSH-SLEEP 0");
    client.run("RPUSH list 4");
    kill(&mut node);
    node.restart(&args);
    let list = node.connect().run("LRANGE list 0 -1").strings();
    let whole = ["1", "2", "3", "4"];
    assert!(list.len() > 1 && list == whole[..list.len()], "{list:?}");
}

#[test]
fn debug_loadaof_waits_for_rewritten_base() {
    for is_on in ["yes", "no"] {
        let node = start(&["--appendonly", is_on, "--rdb-key-save-delay", "500", "--key-load-delay", "500"]);
        let mut client = node.connect();
        client.run("DEBUG POPULATE 200 key");
        for count in 1..=5 {
            assert_eq!(client.run("INCR count").int(), count);
            assert!(client.run("BGREWRITEAOF").contains("rewriting"));
            eventually("the AOF rewrite completes", || info(&mut client, "aof_rewrites") == count.to_string());
            assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
            assert_eq!(client.run("DBSIZE"), ":201\r\n", "appendonly {is_on}");
        }
    }
}

#[test]
fn debug_loadaof_works_during_directory_change() {
    let node = start(&["--appendonly", "yes"]);
    let (mut client, new) = (node.connect(), tempfile::tempdir().expect("a folder"));
    client.run("SET k v");
    assert_eq!(client.call(&["CONFIG", "SET", "dir", new.path().to_str().expect("a path")]), "+OK\r\n");
    assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
    assert_eq!(client.run("GET k"), "$1\r\nv\r\n");
}

#[test]
fn debug_loadaof_keeps_concurrent_writes() {
    let node = start(&["--data-cores", "3", "--appendonly", "yes"]);
    let port = node.port();
    let writer = move |number: usize| {
        std::thread::spawn(move || {
            let mut client = Client::connect(port);
            let lines = (0..400).map(|turn| format!("SADD set:{} {number}:{turn}", turn % 7));
            lines.filter(|line| !client.run(line).starts_with(b"-")).count() as i64
        })
    };
    let writers: Vec<_> = (0..4).map(writer).collect();
    let mut client = node.connect();
    while writers.iter().any(|writer| !writer.is_finished()) {
        assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
    }
    let acknowledged: i64 = writers.into_iter().map(|writer| writer.join().expect("the writer does not panic")).sum();
    let stored: i64 = (0..7).map(|set| client.run(&format!("SCARD set:{set}")).int()).sum();
    assert_eq!(stored, acknowledged);
}

#[test]
fn save_during_full_sync_is_not_empty() {
    for cores in ["1", "3"] {
        let primary = start(&["--repl-diskless-sync-delay", "0"]);
        let mut writer = primary.connect();
        writer.run("DEBUG POPULATE 300 key");
        let replica = start(&["--data-cores", cores, "--replicaof", "127.0.0.1", &primary.port().to_string()]);
        let (mut client, file) = (replica.connect(), replica.folder().join("dump.rdb"));
        for round in 0..40 {
            eventually("the replica is in sync", || client.run("INFO replication").contains("master_link_status:up"));
            for line in ["DEBUG CHANGE-REPL-ID", "CLIENT KILL TYPE replica", &format!("SET round {round}")] {
                writer.run(line);
            }
            let began = std::time::Instant::now();
            while !client.run("GET round").contains(&format!("\n{round}\r")) {
                client.run("SAVE");
                let bytes = file.metadata().expect("a snapshot").len();
                assert!(bytes > 3000, "{bytes} bytes in round {round}");
                assert!(began.elapsed().as_secs() < 30, "the replica did not catch up");
            }
        }
    }
}

#[test]
fn replica_reload_keeps_concurrent_writes() {
    for (cores, command) in
        [("1", "DEBUG RELOAD"), ("3", "DEBUG RELOAD"), ("1", "DEBUG LOADAOF"), ("3", "DEBUG LOADAOF")]
    {
        let primary = start(&["--repl-diskless-sync-delay", "0"]);
        let port = primary.port();
        let replica =
            start(&["--data-cores", cores, "--appendonly", "yes", "--replicaof", "127.0.0.1", &port.to_string()]);
        let mut client = replica.connect();
        eventually("the replica is in sync", || client.run("INFO replication").contains("master_link_status:up"));
        eventually("the AOF rewrite completes", || {
            ["aof_rewrite_scheduled", "aof_rewrite_in_progress"].map(|field| info(&mut client, field)) == ["0"; 2]
        });
        let writer = std::thread::spawn(move || {
            let mut client = Client::connect(port);
            (0..1500).for_each(|turn| _ = client.run(&format!("INCR counter:{}", turn % 7)));
        });
        while !writer.is_finished() {
            assert_eq!(client.run(command), "+OK\r\n");
        }
        writer.join().expect("the writer does not panic");
        let digest = primary.connect().run("DEBUG DIGEST");
        eventually(&format!("the data matches after {command}"), || client.run("DEBUG DIGEST") == digest);
    }
}

#[test]
fn aof_replay_does_not_wake_blocked_clients() {
    for cores in ["1", "3"] {
        let node = start(&["--data-cores", cores, "--appendonly", "yes"]);
        let (mut waiting, mut client) = (node.connect(), node.connect());
        for _ in 0..200 {
            client.call(&["RPUSH", "jobs", &"done".repeat(1000)]);
            client.run("SET other 1");
        }
        client.run("LPOP jobs 200");
        waiting.begin("BLPOP jobs 0");
        eventually("the client blocks", || client.run("INFO clients").contains("blocked_clients:1"));
        assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
        client.run("RPUSH jobs new");
        assert!(waiting.reply().strings() == ["jobs", "new"], "{cores} cores");
    }
}

#[test]
fn messages_from_transactions_and_scripts_wait_for_aof() {
    let node = start(&["--data-cores", "3", "--appendonly", "yes", "--appendfsync", "always"]);
    let (mut listener, mut client) = (node.connect(), node.connect());
    assert!(listener.run("SUBSCRIBE news").contains("subscribe"));
    client.run("DEBUG AOF-FLUSH-SLEEP 200000");
    let log = node.folder().join("appendonlydir/appendonly.aof.1.incr.aof");
    let has = |key: &str| std::fs::read_to_string(&log).expect("the AOF").contains(key);
    for line in ["MULTI", "SET first:1 1", "SET other 1", "PUBLISH news x"] {
        client.run(line);
    }
    client.begin("EXEC");
    assert!(listener.reply().contains("news") && has("first:1"));
    assert!(client.reply().ends_with(b"+OK\r\n+OK\r\n:1\r\n"));
    let script =
        "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1) return redis.call('PUBLISH', 'news', 'x')";
    client.send(&encode(&["EVAL", script, "2", "second:1", "another"]));
    assert!(listener.reply().contains("news") && has("second:1"));
    assert_eq!(client.reply(), ":1\r\n");
}
