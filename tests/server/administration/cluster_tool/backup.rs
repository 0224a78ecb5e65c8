//! Tests of `coreslot cluster backup`, `coreslot cluster restore` and `coreslot check`.

use super::fleet::*;
use crate::common::writer::{CounterWriter, Writer};
use crate::common::{Node, eventually, program};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

pub const SAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/administration/cluster_tool/backup-v1");

pub fn check(path: impl AsRef<Path>) -> Result<String, String> {
    outcome(Command::new(program()).arg("check").arg(path.as_ref()))
}

#[test]
fn a_backup_of_four_shards_during_a_rebalance_restores_into_three() {
    let (fleet, folder) = (Fleet::new(), tempfile::tempdir().unwrap());
    let (old, path) = (fleet.cluster(4, 0, &["--repl-diskless-sync-delay 1"]), folder.path().display());
    fill(&old, 1000);
    let (expected, writer) = (contents(&old, "old:*"), CounterWriter::paced(&old[0]));
    let rebalance = format!("rebalance {} --at-once 200 --rest 0.1 --without {}", at(&old[0]), at(&old[3]));
    let mut rebalance = fleet.command(&rebalance).spawn().unwrap();
    assert!(BufReader::new(rebalance.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains("slots moved")));
    prints(fleet.run(&format!("backup {} {path}", at(&old[0]))), "complete: 6500 keys");
    assert!(rebalance.wait().unwrap().success());
    writer.finish(&old[0]);
    fails(fleet.run(&format!("backup {} {path}", at(&old[0]))), "never overwritten");
    prints(check(&folder), "a backup of all slots, with 6500 keys");
    prints(outcome(Command::new("redis-check-rdb").arg(folder.path().join("backup-0001.rdb"))), "Checksum OK");
    drop(old);

    let new = fleet.cluster(3, 0, &[]);
    let restore = |options: &str| fleet.run(&format!("restore {} {path} {options}", at(&new[1])));
    let slot = new[0].connect().run("CLUSTER KEYSLOT 7").int();
    assert_eq!(admin(&new[1]).run(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", new[0].id())), "+OK\r\n");
    assert_eq!(admin(&new[0]).run(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", new[1].id())), "+OK\r\n");
    prints(restore("--dry-run"), "would restore 6500 keys to 3 shards");
    prints(restore("--match old:{7}* --match old:h1"), "restored 21 keys");
    for node in [1, 0, 2] {
        admin(&new[node]).run(&format!("CLUSTER SETSLOT {slot} NODE {}", new[1].id()));
    }
    prints(restore("--slots 0-99,5000"), "restored");
    assert!(contents(&new[1..], "*").len() <= 21);
    let mut client = Writer::new(&new[0]);
    ["old:{8}8", "old:{9}9", "old:l1"].iter().for_each(|key| _ = client.run(key, &format!("SET {key} newer")));
    prints(restore(""), "already existed");
    let found = contents(&new, "old:*");
    assert_eq!(
        Vec::from_iter(expected.keys().filter(|key| found[*key] != expected[*key])),
        ["old:l1", "old:{8}8", "old:{9}9"]
    );
    prints(restore("--replace"), "restored 6500 keys");
    assert!(contents(&new, "old:*") == expected);
    assert!(new.iter().all(|node| node.connect().run("FCALL seven 0").int() == 7));
}

#[test]
fn a_backup_waits_for_an_open_slot_and_follows_a_failover() {
    let (fleet, folder) = (Fleet::new(), tempfile::tempdir().unwrap());
    let nodes = fleet.cluster(2, 1, &[]);
    fill(&nodes, 50);
    let (mut client, backup) = (admin(&nodes[0]), format!("backup {} {}", at(&nodes[1]), folder.path().display()));
    assert_eq!(client.run(&format!("CLUSTER SETSLOT 7 MIGRATING {}", nodes[1].id())), "+OK\r\n");
    fails(fleet.run(&format!("{backup} --wait 0")), "the slots 7-7 are being migrated");
    fails(check(&folder), "was not finished");
    client.run("CLUSTER SETSLOT 7 STABLE");
    client.run("CONFIG SET repl-diskless-sync-delay 600");
    std::thread::scope(|scope| {
        scope.spawn(|| prints(fleet.run(&backup), "complete: 300 keys"));
        eventually("the snapshot is requested", || client.run("INFO replication").contains("wait_bgsave"));
        let second = fleet.run(&backup);
        assert_eq!(admin(&nodes[2]).run("CLUSTER FAILOVER"), "+OK\r\n");
        fails(second, "another backup is writing there");
    });
    prints(check(&folder), "All files are valid");
}

#[test]
fn a_damaged_backup_is_reported_and_changes_nothing() {
    let (fleet, folder) = (Fleet::new(), tempfile::tempdir().unwrap());
    let nodes = fleet.cluster(1, 0, &[]);
    let restore = || fleet.run(&format!("restore {} {}", at(&nodes[0]), folder.path().display()));
    let sample = |name: &str| fs::read(Path::new(SAMPLE).join(name)).unwrap();
    let write = |name: &str, bytes: &[u8]| fs::write(folder.path().join(name), bytes).unwrap();
    let (names, manifest) =
        (["backup.json", "backup-0001.rdb", "backup-0002.rdb"], String::from_utf8(sample("backup.json")).unwrap());
    let edited = |old, new| manifest.replace(old, new).into_bytes();
    let flipped = |from_end: usize| {
        let mut bytes = sample(names[2]);
        *bytes.iter_mut().nth_back(from_end).unwrap() ^= 1;
        bytes
    };
    names.iter().for_each(|name| write(name, &sample(name)));
    for (name, bytes, cause) in [
        (names[2], sample(names[2])[..50].to_vec(), "it has 50 bytes"),
        (names[2], flipped(12), "its checksum differs"),
        (names[2], flipped(0), "Wrong RDB checksum"),
        (names[0], edited("0-8191", "1-8191"), "no file has the slots 0-0"),
        (names[0], edited("0-8191", "0-8192"), "slot 8192 is listed twice"),
        (names[0], edited("backup-0002", "../backup-0002"), "entry 2 of files is invalid"),
        (names[0], edited("0002", "0003"), "No such file"),
        (names[0], edited("\"version\": 1", "\"version\": 2"), "use a newer coreslot"),
        (names[0], manifest.as_bytes()[..99].to_vec(), "invalid JSON"),
    ] {
        write(name, &bytes);
        fails(check(&folder), cause);
        fails(restore(), cause);
        write(name, &sample(name));
    }
    assert!(contents(&nodes, "*").is_empty());
    write(names[0], &[&b"\xef\xbb\xbf"[..], &edited("\n", "\r\n")].concat());
    prints(restore(), "restored 2 keys");
    let mut client = nodes[0].connect();
    assert_eq!((client.run("HINCRBY a field 0").int(), client.run("PEXPIRETIME b").int()), (1, 4_000_000_000_000));

    names.iter().for_each(|name| fs::remove_file(folder.path().join(name)).unwrap());
    for (name, bytes, cause) in [
        ("redis-node-1.RDB", sample(names[1])[..50].to_vec(), "truncated"),
        ("a.rdb.gz", vec![0x1f, 0x8b], "unpack it"),
        ("two.rdb", sample(names[1]).repeat(2), "follow the snapshot"),
        (names[2], sample(names[2]), "backup.json"),
    ] {
        write(name, &bytes);
        fails(check(&folder), cause);
        fails(restore(), cause);
        fs::remove_file(folder.path().join(name)).unwrap();
    }
    prints(check(Path::new(SAMPLE).join(names[1])), ": 1 keys");
    prints(check("--help"), "Usage: coreslot check");
}

#[test]
fn a_file_of_redis_restores_only_where_its_databases_and_keys_fit() {
    let (fleet, redis) = (Fleet::new(), [Node::redis(&["--enable-debug-command", "yes", "--rdbcompression", "no"])]);
    let mut client = redis[0].connect();
    client.call(&["EVAL", "for i = 1, 1800 do redis.call('rpush', 'large', i .. ('x'):rep(10000)) end", "0"]);
    ["SELECT 2", "SET other 1", "SAVE"].iter().for_each(|line| _ = client.run(line));
    let nodes =
        fleet.cluster(1, 0, &["--maxmemory 10mb", "--maxmemory-policy allkeys-lru", "--proto-max-bulk-len 1mb"]);
    let restore =
        |options: &str| fleet.run(&format!("restore {} {} {options}", at(&nodes[0]), redis[0].folder().display()));
    fails(restore(""), "cluster-databases 3");
    fails(restore("--db 0"), "so it would evict keys");
    nodes[0].connect().run("SET large small");
    fails(restore("--db 0 --replace --dry-run"), "so it would evict keys");
    nodes[0].connect().run("DEL large");
    fails(restore("--db 1"), "no keys to restore");
    fails(restore("--before-flush"), "need an AOF");
    fails(restore("--slots 9-1"), "not a slot or a range");
    assert!(contents(&nodes, "*").is_empty());
    admin(&nodes[0]).run("CONFIG SET maxmemory 30mb");
    prints(restore("--db 0"), "restored 1 keys");
    prints(restore("--db 0"), "1 keys already existed");
    assert_eq!(contents(&nodes, "*"), contents(&redis, "*"));
    prints(restore("--db 2"), "restored 1 keys");
    assert_eq!(nodes[0].connect().run("INCR other").int(), 2);
}

#[test]
fn a_large_hash_that_expires_does_not_stop_a_restore() {
    let fleet = Fleet::new();
    let nodes = fleet.cluster(1, 0, &["--rdbcompression no"]);
    let mut client = admin(&nodes[0]);
    fill(&nodes, 5);
    let script = "for i = 1, 200 do redis.call('hset', 'large', i, ('x'):rep(1e5)) end
        for i = 1, 200 do redis.call('hpexpire', 'large', 3000, 'fields', 1, i) end";
    client.call(&["EVAL", script, "1", "large"]);
    ["SAVE", "CLIENT PAUSE 3000 WRITE"].iter().for_each(|line| assert_eq!(client.run(line), "+OK\r\n"));
    let restore = format!("restore {} {} --replace", at(&nodes[0]), nodes[0].folder().display());
    // The fields expire during the first run, and before the second.
    prints(fleet.run(&restore), "restored 30 keys");
    prints(fleet.run(&restore), "skipping 1 keys that have expired");
    eventually("only the other keys remain", || client.run("DBSIZE").int() == 30);
}

#[test]
fn a_key_that_the_target_rejects_is_named_before_any_write() {
    let (source, redis) = (Node::start(&[]), Node::redis_cluster(&["--proto-max-bulk-len", "1mb"]));
    let (mut client, mut target) = (source.connect(), redis.connect());
    let restore =
        |options| super::tool(&format!("restore {} {}{options}", plain(&redis), source.folder().display()), &[]);
    client.run("SET plain 1");
    for (write, cause) in [
        ("JSON.SET odd $ 1", "would reject key \"odd\""),
        ("HSETEX odd EX 999 FIELDS 1 f v", "would reject key \"odd\""),
        ("SETRANGE odd 2000000 x", "key \"odd\" needs a proto-max-bulk-len of 2000001"),
    ] {
        [write, "SAVE", "DEL odd"].iter().for_each(|line| _ = client.run(line));
        fails(restore(""), cause);
    }
    ["SADD odd 1", "SAVE"].iter().for_each(|line| _ = client.run(line));
    target.run("ACL SETUSER default -restore");
    fails(restore(""), "would reject key \"odd\": NOPERM");
    assert!(target.run("INFO persistence").contains("rdb_changes_since_last_save:0\r"));
    fails(restore(" --force"), "key \"odd\" in database 0");
}

#[test]
fn local_backups_are_private_and_not_mistaken_for_remote_ones() {
    let (fleet, folder) = (Fleet::new(), tempfile::tempdir().unwrap());
    let nodes = fleet.cluster(1, 0, &[]);
    let run = |tool: &str, path: &str| {
        outcome(fleet.command(&format!("{tool} {} {path}", at(&nodes[0]))).current_dir(&folder))
    };
    for path in ["ftp://host/night", "me@host:backups", "host:/backups", "-"] {
        [run("backup", path), run("restore", path), check(path)]
            .into_iter()
            .for_each(|it| fails(it, "not a local path"));
    }
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    prints(run("backup", "prod:2027-01-01"), "so prod:2027-01-01 means /");
    for path in ["2027-01-01T06:00:00", "node:6379/night", "./remote:bucket"] {
        prints(run("backup", path), "the backup is complete");
        for name in ["", "backup.json", "backup-0001.rdb"] {
            assert_eq!(
                folder.path().join(path).join(name).metadata().unwrap().permissions().mode() & 0o77,
                0,
                "{name}"
            );
        }
    }
}

#[test]
fn a_backup_of_another_cluster_is_restored_with_a_warning_also_on_a_terminal() {
    let (node, folder) = (Node::start_cluster(&["--repl-diskless-sync-delay", "0"]), tempfile::tempdir().unwrap());
    let (mut client, own) = (node.connect(), folder.path().to_str().unwrap());
    client.run("SET b 7");
    super::tool(&format!("backup {} {own}", plain(&node)), &[]).unwrap();
    let restore = |source: &str| format!("restore {} {source} --replace", plain(&node));
    let on_terminal = |source: &str| {
        let line = format!("echo no | script -qec '{} cluster {}' /dev/null", program(), restore(source));
        outcome(Command::new("sh").args(["-c", &line]))
    };
    assert!(!on_terminal(own).unwrap().contains("warning"));
    let output = on_terminal(SAMPLE).unwrap();
    assert!(output.contains("a backup of another cluster") && output.contains("restored 2 keys"), "{output}");
}

#[test]
fn the_last_backup_before_a_flush_is_not_pruned() {
    let node = Node::start(&["--repl-diskless-sync-delay 0", "--enable-debug-command yes"]);
    let folder = tempfile::tempdir().unwrap();
    let backup = |commands: &str| {
        node.connect().run_all(commands);
        let output = super::tool(&format!("backup {} {} --keep 1", plain(&node), folder.path().display()), &[]);
        (output.unwrap().contains("is kept, because it has 100 keys"), folder.path().read_dir().unwrap().count())
    };
    let outcomes = ["DEBUG POPULATE 100", "FLUSHALL", "SET a 1", "DEBUG POPULATE 50"].map(backup);
    assert_eq!(outcomes, [(false, 1), (true, 2), (true, 2), (false, 1)]);
}
