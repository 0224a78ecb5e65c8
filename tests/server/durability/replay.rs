//! A command from a primary or an AOF has the effect that it had on its source. `generated::sources` covers all commands.

use crate::common::client::encode;
use crate::common::{Node, eventually};

/// Runs `write` on `primary`, and returns promoted replicas with 1 and 3 cores that have applied it without an error.
fn promoted_after(primary: &Node, write: impl FnOnce()) -> [Node; 2] {
    let replicas = ["1", "3"].map(|cores| Node::start(&["--data-cores", cores]));
    replicas.iter().for_each(|replica| replica.follow(primary));
    write();
    for replica in &replicas {
        replica.catch_up(primary);
        assert_eq!(replica.info("replica_apply_errors"), "0");
        replica.connect().run_all("REPLICAOF NO ONE");
    }
    replicas
}

/// Returns nodes with 1 and 3 cores that have loaded `aof` without an error.
fn loaded_from(aof: &[u8]) -> [Node; 2] {
    ["1", "3"].map(|cores| {
        let mut node = Node::start(&[]);
        assert!(node.terminate().success());
        std::fs::write(node.folder().join("appendonly.aof"), aof).unwrap();
        node.restart(&["--data-cores", cores, "--appendonly", "yes", "--enable-debug-command", "yes"]);
        assert_eq!(node.info("unexpected_error_replies"), "0");
        node
    })
}

#[test]
fn relative_ttls_of_redis_6_2_survive_promotion() {
    let primary = Node::redis_6_2(&[]);
    let (mut client, lines) = (primary.connect(), ["SET @ v EX 3600", "SETEX @ 3600 v", "SET @ v; EXPIRE @ 3600"]);
    let write = || (0..300).for_each(|key| client.run_all(&lines[key % 3].replace('@', &key.to_string())));
    for replica in promoted_after(&primary, write) {
        let mut client = replica.connect();
        (0..300).for_each(|key| assert!((3400..=3600).contains(&client.run(&format!("TTL {key}")).int()), "{key}"));
    }
}

#[test]
fn relative_times_in_an_aof_count_from_the_load() {
    let lines = "SET 0 v PX 3600000; PSETEX 1 3600000 v; MSET 2 v 3 v gone v; PEXPIRE 2 3600000; GETEX 3 EX 3600; \
        MSETEX 1 4 v EX 3600; INCREX 5 EX 3600; RESTORE 6 3600000 \0\x01v\n\0\0\0\0\0\0\0\0\0; EXPIRE gone 0; INCR gone; \
        HSET h a 1 b 2; HEXPIRE h 3600 FIELDS 1 a; HGETEX h EX 3600 FIELDS 1 b; HSETEX h EX 3600 FIELDS 1 c 3; \
        XADD s 1 f v; XADD s 2 f v; XADD s * f v; XGROUP CREATE s g 0; XREADGROUP GROUP g a STREAMS s >; \
        XCLAIM s g b 0 1; XAUTOCLAIM s g b 0 2 COUNT 1";
    let aof = Vec::from_iter(lines.split("; ").flat_map(|line| encode(&Vec::from_iter(line.split(' ')))));
    for node in loaded_from(&aof) {
        let mut client = node.connect();
        (0..7).for_each(|key| assert!((3400..=3600).contains(&client.run(&format!("TTL {key}")).int()), "{key}"));
        assert_eq!(client.run("GET gone").strings(), ["1"]);
        assert_eq!(client.run("HEXPIRE h 3400 LT FIELDS 3 a b c"), "*3\r\n:1\r\n:1\r\n:1\r\n");
        assert!(client.run("XRANGE s 1000000000000 +").starts_with(b"*1\r\n"));
        assert!(client.run("XPENDING s g - + 9").starts_with(b"*3\r\n"));
        assert_eq!(client.run("XPENDING s g IDLE 200000 - + 9"), "*0\r\n");
    }
}

#[test]
fn a_trim_with_a_limit_is_applied() {
    let primary = Node::redis(&["--stream-node-max-entries", "1"]);
    let lines = "XADD s 1 f v; XADD s 2 f v; XADD s 3 f v; XADD s MAXLEN ~ 0 LIMIT 1 4 f v; XTRIM s MINID ~ 9 LIMIT 2";
    for replica in promoted_after(&primary, || primary.connect().run_all(lines)) {
        assert_eq!(replica.connect().run("XRANGE s - +").strings(), ["4-0", "f", "v"]);
    }
}

#[test]
fn the_script_cache_of_redis_6_2_is_replicated() {
    let primary = Node::redis_6_2(&[]);
    let load = |body| primary.connect().call(&["SCRIPT", "LOAD", body]).strings().remove(0);
    let mut names = vec![load("return 0")];
    for replica in promoted_after(&primary, || {}) {
        assert_eq!(replica.connect().run(&format!("EVALSHA {} 0", names[0])).int(), 0, "the snapshot has the script");
    }
    let replicas = promoted_after(&primary, || {
        names.push(load("return 1"));
        primary.connect().run_all("SCRIPT FLUSH");
        names.push(load("return 2"));
    });
    for replica in replicas {
        assert_eq!(replica.connect().run(&format!("SCRIPT EXISTS {}", names.join(" "))), "*3\r\n:0\r\n:0\r\n:1\r\n");
    }
}

#[test]
fn a_library_that_is_too_slow_for_a_client_loads_from_files_on_every_core() {
    let library = |steps: u64| {
        format!("#!lua name=l\nfor i = 1, {steps} do end redis.register_function('f', function() return 7 end)")
    };
    let node = Node::start(&["--data-cores", "1"]);
    let times_out = |code: &String| node.connect().call(&["FUNCTION", "LOAD", "REPLACE", code]).contains("timeout");
    let slow = (22..40).map(|power| library(1 << power)).find(times_out).unwrap();
    for node in loaded_from(&encode(&["FUNCTION", "LOAD", &slow])) {
        node.connect().run_all("DEBUG RELOAD");
        // Connections are spread over the cores.
        [(); 6].map(|()| node.connect()).iter_mut().for_each(|client| assert_eq!(client.run("FCALL f 0").int(), 7));
    }
}

#[test]
fn a_verbatim_script_sees_the_same_random_numbers_and_order() {
    let primary = Node::redis_6_2(&["--lua-replicate-commands", "no"]);
    let mut client = primary.connect();
    let script = "redis.call('rpush', 'out', math.random(1e6), unpack(redis.call(unpack(ARGV))))";
    let replicas = promoted_after(&primary, || {
        let sha = client.call(&["SCRIPT", "LOAD", script]).strings().remove(0);
        assert!(client.call(&["EVAL", "redis.call('rpush', 'out', 1) return {err = 'limit'}", "0"]).contains("limit"));
        client.run_all("SADD s z y x w v u; HSET h z c y b x a");
        for read in ["SMEMBERS s", "SUNION s t", "HKEYS h", "HVALS h", "KEYS *", "SINTER s t"] {
            client.run_all(&format!("EVALSHA {sha} 0 {read}"));
        }
    });
    for replica in replicas {
        assert_eq!(replica.connect().run("LRANGE out 0 -1"), client.run("LRANGE out 0 -1"));
    }
}

#[test]
fn a_trim_of_acknowledged_entries_keeps_the_greatest_deleted_id() {
    let primary = Node::newer("redis-server", &[]);
    let lines = "XADD s 1 f v; XADD s 2 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >; XACK s g 2; XTRIM s MAXLEN 0 ACKED";
    for node in promoted_after(&primary, || primary.connect().run_all(lines)).iter().chain([&primary]) {
        assert_eq!(node.connect().run("XRANGE s - +").strings(), ["1-0", "f", "v"]);
        assert!(node.connect().run("XINFO STREAM s").contains("max-deleted-entry-id\r\n$3\r\n0-0"));
    }
}

#[test]
fn an_aof_of_redis_6_2_stays_in_place_if_it_cannot_be_loaded() {
    let mut old = Node::redis_6_2(&["--appendonly", "yes"]);
    old.connect().run_all("SET a 1; SELECT 9; SET b 2");
    assert!(old.terminate().success());
    let args = ["--appendonly", "yes", "--dir", old.folder().to_str().unwrap()];
    let (status, log) = Node::refused(&[&args[..], &["--databases", "2"]].concat());
    assert!(!status.success() && log.contains("raise 'databases'"), "{log}");
    for start in [Node::redis_6_2, Node::start, Node::start] {
        assert_eq!(start(&args).connect().run("GET a").strings(), ["1"]);
    }
}

#[test]
fn a_replica_keeps_its_data_if_it_cannot_load_its_new_primary() {
    for (lines, reason) in [("ARSET k 0 v", "array"), ("SELECT 9; SET k v", "databases")] {
        let primary = Node::newer("redis-server", &["--repl-diskless-sync-delay", "0"]);
        primary.connect().run_all(lines);
        let node = Node::start(&["--databases", "2"]);
        node.connect().run_all(&format!("SET own 1; REPLICAOF 127.0.0.1 {}", primary.port()));
        eventually("the log gives the reason", || node.log().contains(reason));
        eventually("the node is not loading", || node.connect().run("REPLICAOF NO ONE") == "+OK\r\n");
        assert_eq!(node.connect().run("GET own"), "$1\r\n1\r\n", "{lines}");
    }
}

#[test]
fn json_paths_in_an_aof_keep_their_meaning_from_0_2_0() {
    let aof = [
        encode(&["JSON.SET", "d", "$", r#"{"a":1,"t":["old","x","y"]}"#]),
        encode(&["JSON.DEL", "d", r#"$.t[?(@ in ["old"] || @ == "x")]"#]),
        encode(&["JSON.DEL", "d", r#"$.t[?($.a~ || @ == "y")]"#]),
    ];
    for node in loaded_from(&aof.concat()) {
        assert_eq!(node.connect().run("JSON.GET d .t").strings(), [r#"["old"]"#]);
        assert!(node.connect().call(&["JSON.DEL", "d", "$.t[?(@ in [1])]"]).contains("not supported"));
        eventually("the warning is logged", || node.log().contains("was read as a name"));
    }
}
