//! Tests of `coreslot cluster restore` with AOFs as input.

use super::backup::check;
use super::fleet::*;
use crate::common::client::encode;
use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually, program};
use std::process::Command;

/// Encodes commands and annotations that are separated by commas.
fn aof_of(text: &str) -> Vec<u8> {
    let line = |line: &str| {
        if line.starts_with('#') { format!("{line}\r\n").into() } else { encode(&Vec::from_iter(line.split(' '))) }
    };
    text.split(',').flat_map(line).collect()
}

/// Restores AOFs in the notation of `aof_of`.
fn restore_texts(fleet: &Fleet, target: &Node, aofs: &[&str], options: &str) -> Result<String, String> {
    let (folder, mut paths) = (tempfile::tempdir().unwrap(), String::new());
    for (index, aof) in aofs.iter().enumerate() {
        let path = folder.path().join(format!("{index}.aof"));
        std::fs::write(&path, aof_of(aof)).unwrap();
        paths += &format!(" {}", path.display());
    }
    fleet.run(&format!("restore {}{paths} {options}", at(target)))
}

/// Restores the AOFs of running nodes.
fn restore_from(fleet: &Fleet, target: &Node, sources: &[Node], options: &str) -> Result<String, String> {
    let folders = String::from_iter(sources.iter().map(|node| format!(" {}/appendonlydir", node.folder().display())));
    fleet.run(&format!("restore {}{folders} {options}", at(target)))
}

/// Runs commands that are separated by commas, and returns the last reply.
fn run_all(node: &Node, lines: &str) -> String {
    let (mut client, mut reply) = (admin(node), String::new());
    for line in lines.split(',') {
        reply = client.run(line).text();
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    reply
}

/// Waits until the current second is over, and returns it.
fn end_second() -> u64 {
    let now = || std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let second = now();
    eventually("the second ends", || now() > second);
    second
}

#[test]
fn a_flushall_is_undone_while_clients_write() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 1, &["--appendonly yes"]);
    fill(&nodes, 100);
    let folders =
        String::from_iter(nodes[..2].iter().map(|node| format!(" {}/appendonlydir", node.folder().display())));
    let (expected, restore) = (contents(&nodes, "*"), format!("restore {}{folders} --before-flush", at(&nodes[0])));
    fails(fleet.run(&restore), "no FLUSHALL or FLUSHDB was found");
    nodes[0].connect().run("FLUSHALL");
    fails(fleet.run(&restore), "its AOF has no flush");
    nodes[1].connect().run("FLUSHALL");
    let writer = CounterWriter::paced(&nodes[0]);
    prints(fleet.run(&restore), "restored 600 keys");
    writer.finish(&nodes[0]);
    assert!(contents(&nodes, "old:*") == expected);
    let digest = |node: usize| admin(&nodes[node]).run("DEBUG DIGEST").text();
    eventually("the replicas have the restored data", || digest(0) == digest(2) && digest(1) == digest(3));
}

#[test]
fn a_standalone_aof_is_replayed_in_parts() {
    let (fleet, scratch) = (Fleet::new(), tempfile::tempdir().unwrap());
    let redis = [Node::redis(&["--appendonly", "yes", "--enable-debug-command", "yes"])];
    let mut client = redis[0].connect();
    fill(&redis, 100);
    client.run("DEBUG POPULATE 400 key 10000");
    client.run("BGREWRITEAOF");
    eventually("the AOF rewrite completes", || client.run("INFO persistence").contains("aof_rewrite_in_progress:0"));
    for n in 1..50 {
        client.run(&format!("MSET a{n} 1 b{n} 2"));
        client.run(&format!("RENAME key:{n} renamed:{n}"));
        client.run(&format!("SUNIONSTORE union old:s{n} union"));
        client.run(&format!("DEL a{n} old:h{n}"));
    }
    let nodes = fleet.cluster(2, 0, &[]);
    let restore = format!("restore {} {} --replay-memory 1", at(&nodes[0]), redis[0].folder().display());
    fails(fleet.run(&format!("{restore} --until 2001-01-01T00:00Z")), "was last rewritten at");
    prints(outcome(fleet.command(&restore).env("TMPDIR", scratch.path())), "restored 1001 keys");
    assert!(contents(&nodes, "*") == contents(&redis, "*"));
    assert_eq!(scratch.path().read_dir().unwrap().count(), 0);
    std::fs::write(redis[0].folder().join("appendonlydir/appendonly.aof.2.base.rdb"), "").unwrap();
    fails(fleet.run(&restore), "truncated at byte 0");
}

#[test]
fn replay_stops_at_a_time_or_an_earlier_flush() {
    let (fleet, file) = (Fleet::new(), tempfile::NamedTempFile::new().unwrap());
    let nodes = fleet.cluster(1, 0, &[]);
    let restore = |aof: &str, options: &str| {
        std::fs::write(&file, aof_of(aof)).unwrap();
        let result = fleet.run(&format!("restore {} {} --replace {options}", at(&nodes[0]), file.path().display()));
        result.map(|_| nodes[0].connect().run("GET k").strings().concat())
    };
    let aof = "#TS:10,SET k 1 PXAT 11000,INCR k,PERSIST k,#TS:20,INCR k,#TS:30,MULTI,INCR k,FLUSHDB,EXEC,SET k 5,#TS:40,FLUSHALL,SET k 6";
    let cases = [
        ("", "6"),
        ("--until 19", "2"),
        ("--until 1970-01-01T01:00:20+01:00", "3"),
        ("--before-flush", "5"),
        ("--before-flush=2", "3"),
    ];
    cases.into_iter().for_each(|(options, value)| assert_eq!(restore(aof, options).unwrap(), value, "{options}"));
    fails(restore(aof, "--before-flush=3"), "--before-flush=2 or less");
    fails(restore(aof, "--until 9"), "choose a later time");
    fails(restore(aof, "--until 1798729503048"), "in the future");
    fails(restore("SET k 1", "--until 9"), "aof-timestamp-enabled");
    fails(restore("SET k 1,#TS:10,INCR k", "--until 9"), "timestamps start only at");
    fails(restore("SET k 1,LPUSH k 1", ""), "a command failed");
}

#[test]
fn undoing_a_flush_changes_only_the_flushed_databases() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &["--appendonly yes", "--cluster-databases 3"]);
    let (run, restore) =
        (|lines| run_all(&nodes[0], lines), |options| restore_from(&fleet, &nodes[0], &nodes, options));
    fill(&nodes, 1);
    run("SET token 1,SET balance 100,SET moved 1,MOVE moved 1,SELECT 2,SET n 1,SELECT 1,FLUSHDB");
    run("DEL token,SET balance 5,FUNCTION DELETE library,SELECT 2,INCR n,FLUSHDB");
    prints(restore("--before-flush --dry-run"), "would restore 1 keys");
    prints(restore("--before-flush --db 1 --dry-run"), "database 1 into database 0");
    prints(restore("--before-flush=2 --replace"), "restored 2 keys");
    assert_eq!(
        ["EXISTS token", "INCRBY balance 0", "FUNCTION LIST", "SELECT 1,EXISTS moved", "SELECT 2,INCRBY n 0"].map(run),
        [":0\r\n", ":5\r\n", "*0\r\n", ":1\r\n", ":2\r\n"]
    );
    fails(restore_texts(&fleet, &nodes[0], &["SET a 1,FLUSHDB,SWAPDB 0 1"], "--before-flush"), "SWAPDB has moved");
}

#[test]
fn repeated_flushes_are_undone_together() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 0, &["--appendonly yes"]);
    fill(&nodes, 50);
    let (expected, restore) = (contents(&nodes, "*"), |options| restore_from(&fleet, &nodes[0], &nodes, options));
    run_all(&nodes[0], "FLUSHALL,FLUSHALL,FLUSHDB");
    run_all(&nodes[1], "FLUSHALL");
    fails(restore("--before-flush"), "--before-flush=3,1 (about 300 keys)");
    run_all(&nodes[1], "FLUSHALL,FLUSHALL");
    prints(restore("--before-flush --dry-run"), "would restore 300 keys");
    run_all(&nodes[0], "SET b 1,FLUSHALL");
    fails(restore("--before-flush"), "--before-flush=4,3 ");
    run_all(&nodes[1], "SET a 1,FLUSHALL,SET a 1,FLUSHALL");
    fails(restore("--before-flush"), "--before-flush=4,5 ");
    fails(restore("--before-flush=1,1,1"), "each of the 2 AOFs");
    assert!(contents(&nodes, "*").is_empty());
    prints(restore("--before-flush=4,5"), "restored 300 keys");
    assert!(contents(&nodes, "*") == expected);
    let aofs = ["#TS:10,SET a 1,FLUSHALL", "#TS:9000,SET b 1,FLUSHALL"];
    fails(restore_texts(&fleet, &nodes[0], &aofs, "--before-flush"), "seem unrelated");
    prints(restore_texts(&fleet, &nodes[0], &aofs, "--before-flush=1 --dry-run"), "would restore 2 keys");
    prints(restore_texts(&fleet, &nodes[0], &aofs, "--before-flush=0,1"), "restored 1 keys");
}

#[test]
fn older_flushes_are_told_from_repetitions() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &["--cluster-databases 2"]);
    // A number stands for that many new keys and a FLUSHALL.
    let restore = |shards: &[&str], number: &str| {
        let aofs = Vec::from_iter(shards.iter().enumerate().map(|(tag, steps)| {
            let expand = |step: &str| match step.parse::<u32>() {
                Ok(keys) => String::from_iter((0..keys).map(|key| format!("SET {{{tag}}}{key} 1,"))) + "FLUSHALL",
                Err(_) => step.into(),
            };
            Vec::from_iter(steps.split(',').map(expand)).join(",")
        }));
        let aofs = Vec::from_iter(aofs.iter().map(String::as_str));
        restore_texts(&fleet, &nodes[0], &aofs, &format!("--dry-run --before-flush{number}"))
    };
    for (shards, number, keys) in [
        (&["30", "1,30"][..], "", 60),
        (&["10,0", "10,30"], "", 30),
        (&["10,0", "10,30"], "=1", 30),
        (&["0,5", "10,30"], "=2", 10),
        (&["5,30,0"], "=2", 30),
        (&["#TS:10,90,#TS:9000,2"], "", 2),
        (&["SET a 1,FLUSHDB,SELECT 1,FLUSHDB", "SET b 1,FLUSHDB,SELECT 1,SET b 1,FLUSHDB"], "", 1),
    ] {
        prints(restore(shards, number), &format!("would restore {keys} keys"));
    }
    fails(restore(&[&format!("3000,{}0", "INCR hits,".repeat(400))], ""), "--before-flush=2 ");
    fails(restore(&["50,10,0", "50,10"], ""), "--before-flush=2,1 (about 20 keys)");
    fails(restore(&["30,0", "30,1"], ""), "--before-flush=2,2 (about 60 keys)");
}

#[test]
fn quiet_and_missing_shards_matter_only_if_selected() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(2, 0, &[]);
    let aofs = ["#TS:10,SET b 1,SET {b}2 1,#TS:30,DEL b", "#TS:10,SET a 1"];
    let restore = |aofs, options| restore_texts(&fleet, &nodes[0], aofs, &format!("--dry-run --until 20 {options}"));
    for (options, keys) in [("--match b", 1), ("--match {b}*", 1), ("--slots 0-4000", 2), ("--allow-idle", 3)] {
        let output = restore(&aofs[..], options).unwrap();
        assert!(output.contains(&format!("would restore {keys} keys")) && !output.contains("newer copy"), "{output}");
    }
    for options in ["", "--match b*", "--match b --match d"] {
        prints(restore(&aofs[..], options), "use a newer copy");
    }
    prints(restore(&aofs[..1], ""), &format!("no AOF has keys for {}", at(&nodes[1])));
    let output = restore(&aofs[..1], "--match b").unwrap();
    assert!(!output.contains("no AOF has keys") && output.contains("no timestamps between"), "{output}");
}

#[test]
fn check_needs_a_file_of_a_node_in_a_directory() {
    let (node, folder) = (Node::start_cluster(&[]), tempfile::tempdir().unwrap());
    let (conf, aof) = (folder.path().join("nodes.conf"), folder.path().join("appendonly.aof"));
    std::fs::write(&aof, "").unwrap();
    fails(check(&folder), "Found no data files");
    node.connect().run("CLUSTER SAVECONFIG");
    std::fs::copy(node.folder().join("nodes.conf"), &conf).unwrap();
    prints(check(&folder), "a node starts empty");
    prints(check(&conf), "All files are valid");
    std::fs::write(&aof, aof_of("SET a 1")).unwrap();
    prints(check(&folder), "All files are valid");
}

#[test]
fn a_renamed_flush_is_checked_and_undone() {
    let (fleet, rename) = (Fleet::new(), ["--rename-command", "FLUSHALL", "wipe"]);
    let nodes = fleet.cluster(1, 0, &["--appendonly yes", &rename.join(" ")]);
    run_all(&nodes[0], "SET a 1,WIPE");
    prints(restore_from(&fleet, &nodes[0], &nodes, "--before-flush"), "restored 1 keys");
    fails(check(nodes[0].folder()), "UNSUPPORTED: unknown command 'WIPE'");
    for tool in [&["check"][..], &["--check-data", "--dir"]] {
        prints(outcome(Command::new(program()).args(tool).arg(nodes[0].folder()).args(rename)), "All files are valid");
    }
    let restore = |options| restore_texts(&fleet, &nodes[0], &["PUT b 1"], options);
    fails(restore(""), "add --rename-command");
    prints(restore("--rename-command set put"), "restored 1 keys");
}

#[test]
fn until_needs_timestamps_around_the_time() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &["--appendonly yes", "--aof-timestamp-enabled yes"]);
    let restore = |aof, options| restore_texts(&fleet, &nodes[0], &[aof], options);
    prints(restore("#TS:10,SET k 1", "--until 20 --dry-run"), "no timestamp after 1970-01-01T00:00:10Z");
    fails(restore("#TS:10,SELECT 0,SET k 1,SELECT 0,INCR k,#TS:30,INCR k", "--until 20"), "timestamps stop at");
    assert!(contents(&nodes, "*").is_empty());
    let restarted = "#TS:10,SELECT 0,SET k 1,#TS:10,SELECT 0,INCR k,#TS:30,INCR k";
    prints(restore(restarted, "--until 20"), "reached 1970-01-01T00:00:10Z");

    let until = |second| restore_from(&fleet, &nodes[0], &nodes, &format!("--dry-run --until {second}"));
    let idle = end_second();
    prints(until(idle), "would restore 1 keys");
    run_all(
        &nodes[0],
        "CONFIG SET aof-timestamp-enabled no,SET late 1,CONFIG SET aof-timestamp-enabled yes,SET later 1",
    );
    fails(until(idle), "timestamps stop at");
    let manifest = nodes[0].folder().join("appendonlydir/appendonly.aof.manifest");
    prints(outcome(Command::new("redis-check-aof").arg(manifest)), "are valid");
}

#[test]
fn an_unfinished_import_is_not_restored() {
    for (cores, rewrites) in [("--data-cores 1", false), ("--data-cores 3", true)] {
        let fleet = Fleet::new();
        let nodes = fleet.cluster(2, 0, &["--appendonly yes", "--aof-timestamp-enabled yes", cores]);
        let restore = |second| restore_from(&fleet, &nodes[0], &nodes, &format!("--replace --until {second}"));
        run_all(&nodes[0], "SET b 1,SET {b}deleted 1,SET f 1,SET c 1");
        // Act as the source of a migration that stalls after its snapshot.
        let (mut link, id) = (admin(&nodes[1]), nodes[0].id());
        assert_eq!(
            link.run(&format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {id} NAME {id} SLOTSRANGE 0 4000")),
            "+OK\r\n"
        );
        link.send(&aof_of("CLUSTER SYNCSLOTS ACK,SET b 1,SET {b}deleted 1,SET f 1,CLUSTER SYNCSLOTS SNAPSHOT-EOF"));
        while !link.reply().contains("REQUEST-PAUSE") {}
        if rewrites {
            run_all(&nodes[1], "BGREWRITEAOF");
            let old = nodes[1].folder().join("appendonlydir/appendonly.aof.1.incr.aof");
            eventually("the AOF is rewritten", || !old.exists());
        }
        run_all(&nodes[0], "DEL {b}deleted,DEL f");
        let during = end_second();
        drop(link);
        let reports = |state| run_all(&nodes[1], "CLUSTER GETSLOTMIGRATIONS").contains(state);
        eventually("the import fails", || reports("failed"));
        run_all(&nodes[0], &format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 4000 NODE {}", nodes[1].id()));
        eventually("the slots move", || {
            reports("success") && run_all(&nodes[0], "CLUSTER COUNTKEYSINSLOT 3300") == ":0\r\n"
        });
        prints(restore(end_second()), "restored 2 keys");
        prints(restore(during), "restored 2 keys");
        assert_eq!(Vec::from_iter(contents(&nodes, "*").into_keys()), ["b", "c"]);
    }
}

#[test]
fn a_slot_without_a_clear_owner_is_not_restored() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &[]);
    let restore = |target, options| {
        restore_texts(&fleet, &nodes[0], &["#TS:10,SET b 1,SET {b}2 1,DEL {b}2,#TS:30", target], options)
    };
    fails(restore("#TS:10,SET {b}2 1,#TS:30", "--until 20 --match *2"), "both have keys of slot 3300");
    fails(restore("#TS:10,#IMPORTING:3000-3200,SET f 1,#TS:30", "--until 20"), "no other AOF has keys");
    assert!(contents(&nodes, "*").is_empty());
    let by_key = "#TS:10,RESTORE-ASKING {b}2 0 \0\x01v\x09\0\0\0\0\0\0\0\0\0,#TS:30";
    prints(restore(by_key, "--until 20"), "restored 2 keys");
}

#[test]
fn a_damaged_length_is_not_an_incomplete_tail() {
    let (fleet, file) = (Fleet::new(), tempfile::NamedTempFile::new().unwrap());
    let nodes = fleet.cluster(1, 0, &[]);
    let aof = format!("SET a 1,SET b {},SET c 1,MULTI,SET d 1,SET e 1,EXEC", "x".repeat(100));
    let aof = String::from_utf8(aof_of(&aof)).unwrap();
    std::fs::write(&file, aof.replace("$100", "$900")).unwrap();
    fails(check(&file), "DAMAGED: a length after byte 27");
    fails(fleet.run(&format!("restore {} {}", at(&nodes[0]), file.path().display())), "a length after byte 27");
    prints(fleet.run(&format!("restore {} {} --force", at(&nodes[0]), file.path().display())), "restored 1 keys");
    for end in [100, aof.len() - 14, aof.len() - 3] {
        std::fs::write(&file, &aof[..end]).unwrap();
        prints(check(&file), "an incomplete tail");
    }
}

#[test]
fn files_of_redis_6_2_are_checked_and_restored() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &[]);
    for preamble in ["yes", "no"] {
        let redis = Node::redis_6_2(&["--appendonly", "yes", "--aof-use-rdb-preamble", preamble]);
        run_all(&redis, "RPUSH l a 1,HSET h f v,ZADD z 1.5 m,SADD s 1,XADD x 1 f v,XGROUP CREATE x g 0,BGREWRITEAOF");
        eventually("the AOF is rewritten", || {
            run_all(&redis, "INFO persistence").contains("aof_rewrite_in_progress:0")
        });
        run_all(
            &redis,
            "SET a 1 EX 3600,SETEX b 3600 1,EXPIRE l 3600,XREADGROUP GROUP g c STREAMS x >,SCRIPT LOAD return",
        );
        let mut client = redis.connect();
        let dump = client.run("DUMP a");
        assert_eq!(client.call(&[&b"RESTORE"[..], b"c", b"3600000", &dump[5..dump.len() - 2]]), "+OK\r\n");
        let digest = run_all(&redis, "EVAL redis.call('ping') 0,SCRIPT FLUSH,SAVE,DEBUG DIGEST");
        run_all(&redis, "CONFIG SET dbfilename empty.rdb,FLUSHALL");
        prints(check(redis.folder()), "8 keys, db0: 8, 4 with a TTL");
        for source in ["dump.rdb", "appendonly.aof --before-flush"] {
            prints(
                fleet.run(&format!("restore {} {}/{source}", at(&nodes[0]), redis.folder().display())),
                "restored 8 keys",
            );
            assert_eq!(run_all(&nodes[0], "DEBUG DIGEST"), digest);
            assert!(run_all(&nodes[0], "XPENDING x g").starts_with("*4\r\n:1\r\n"));
            for key in ["a", "b", "c", "l"] {
                assert!((3000..=3600).contains(&nodes[0].connect().call(&["TTL", key]).int()), "{key}");
            }
            run_all(&nodes[0], "FLUSHALL");
        }
    }
}
