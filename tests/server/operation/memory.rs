//! The memory limit, eviction and key expiry.

mod databases;
mod host;
mod reclaimed;
mod replies;
mod resident;
mod scripts;

use crate::common::{Node, eventually};

const MIB: u64 = 1024 * 1024;

fn info(node: &Node, field: &str) -> u64 {
    let text = node.connect().run("INFO everything").text();
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{field}:")).map(str::to_owned));
    line.unwrap_or_else(|| panic!("no {field} in {text}")).trim().parse().expect("a number")
}

#[test]
fn noeviction_rejects_writes_but_serves_reads() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores, "--maxmemory", "20mb"]);
        let mut client = node.connect();
        let value = "x".repeat(10_000);
        let refused = (0..5000).map(|i| client.run(&format!("SET key:{i} {value}"))).find(|reply| *reply != "+OK\r\n");
        assert_eq!(refused.expect("an OOM error"), "-OOM command not allowed when used memory > 'maxmemory'.\r\n");
        assert_eq!(client.run("GET key:0").strings(), [value]);
        assert_eq!(client.run("DEL key:0"), ":1\r\n");
        assert_eq!(client.run("CONFIG SET maxmemory 0"), "+OK\r\n");
        (0..100).for_each(|i| assert_eq!(client.run(&format!("SET more:{i} x")), "+OK\r\n"));
    }
}

#[test]
fn single_slot_can_use_all_of_maxmemory() {
    let node = Node::start(&["--data-cores", "3", "--maxmemory", "30mb"]);
    let mut client = node.connect();
    let value = "x".repeat(10_000);
    let kept = (0..5000).take_while(|i| client.run(&format!("SET {{tag}}:{i} {value}")) == "+OK\r\n").count();
    let used = info(&node, "used_memory");
    assert!(kept < 5000 && used > 25 * MIB && used < 32 * MIB, "{kept} keys, {used} bytes");
}

#[test]
fn eviction_rebalances_memory_between_cores() {
    let node = Node::start(&["--data-cores", "2", "--maxmemory", "30mb", "--maxmemory-policy", "allkeys-lru"]);
    let mut client = node.connect();
    let value = "x".repeat(10_000);
    // These hash tags belong to different cores.
    let (first, second) = ("{a1}", "{a}");
    for tag in [first, second] {
        (0..5000).for_each(|i| assert_eq!(client.run(&format!("SET {tag}:{i} {value}")), "+OK\r\n"));
    }
    let mut kept = |tag| (0..5000).filter(|i| client.run(&format!("EXISTS {tag}:{i}")) == ":1\r\n").count();
    let (first, second) = (kept(first), kept(second));
    assert!(second > 1000 && second > first, "{first} and {second} keys");
    assert!(info(&node, "used_memory") < 33 * MIB);
}

#[test]
fn every_policy_keeps_the_node_within_its_limit() {
    for policy in [
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "allkeys-lrm",
        "volatile-lrm",
    ] {
        let node = Node::start(&["--data-cores", "3", "--maxmemory", "20mb", "--maxmemory-policy", policy]);
        let mut client = node.connect();
        let value = "x".repeat(10_000);
        for i in 0..5000 {
            assert_eq!(client.run(&format!("SET key:{i} {value} EX 1000")), "+OK\r\n", "{policy}, key {i}");
        }
        let (used, evicted) = (info(&node, "used_memory"), info(&node, "evicted_keys"));
        assert!(used < 25 * MIB && evicted > 2000, "{policy}: {used} bytes used, {evicted} evicted");
        // The last write may still cause an eviction between reading the two counts, so retry.
        eventually("every key exists or was evicted", || {
            info(&node, "evicted_keys") + client.run("DBSIZE").int() as u64 == 5000
        });
    }
}

#[test]
fn writes_of_mixed_sizes_never_fail_while_keys_are_evictable() {
    for (cores, policy) in [("1", "allkeys-lru"), ("3", "allkeys-lru"), ("3", "allkeys-lfu"), ("3", "allkeys-random")] {
        let node = Node::start(&["--data-cores", cores, "--maxmemory", "512kb", "--maxmemory-policy", policy]);
        let write = |writer: usize| {
            let mut client = node.connect();
            for i in 0..300 {
                let value = "x".repeat([80_000, 100, 80_000, 5000, 80_000][(i + writer) % 5]);
                let command = if i % 4 == 0 { &["MSET", "other", "1"][..] } else { &["SET"] };
                let reply = client.call(&[command, &[&format!("{writer}:{i}"), &value]].concat());
                assert_eq!(reply, "+OK\r\n", "{cores} cores, {policy}, write {i}");
            }
        };
        std::thread::scope(|scope| (0..4).for_each(|writer| _ = scope.spawn(move || write(writer))));
        eventually("the node is within its limit", || info(&node, "used_memory_dataset") <= MIB / 2);
    }
}

#[test]
fn volatile_policy_keeps_keys_without_ttl() {
    let node = Node::start(&["--data-cores", "3", "--maxmemory", "20mb", "--maxmemory-policy", "volatile-lru"]);
    let mut client = node.connect();
    let value = "x".repeat(10_000);
    (0..300).for_each(|i| assert_eq!(client.run(&format!("SET kept:{i} {value}")), "+OK\r\n"));
    (0..4000).for_each(|i| assert_eq!(client.run(&format!("SET gone:{i} {value} EX 1000")), "+OK\r\n"));
    (0..300).for_each(|i| assert_eq!(client.run(&format!("EXISTS kept:{i}")), ":1\r\n"));
}

#[test]
fn keys_expire_lazily_and_actively() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let mut client = node.connect();
        client.run("SET lasting 1 EX 1000");
        (0..1000).for_each(|i| assert_eq!(client.run(&format!("SET key:{i} {i} PX 50")), "+OK\r\n"));
        eventually("the key expires on access", || client.run("GET key:999") == "$-1\r\n");
        // DBSIZE accesses no key, so only active expiry can delete the rest.
        eventually("active expiry deletes the other keys", || client.run("DBSIZE") == ":1\r\n");
        assert_eq!(info(&node, "expired_keys"), 1000);
    }
}

#[test]
fn expired_keys_are_hidden_without_active_expiry() {
    let node = Node::start(&["--data-cores", "3", "--enable-debug-command", "yes"]);
    let mut client = node.connect();
    assert_eq!(client.run("DEBUG SET-ACTIVE-EXPIRE 0"), "+OK\r\n");
    (0..50).for_each(|i| drop(client.run(&format!("SET key:{i} {i} PX 1"))));
    eventually("the last key expires", || client.run("EXISTS key:49") == ":0\r\n");
    assert_eq!(client.run("KEYS *"), "*0\r\n");
    assert!(client.run("DBSIZE").int() > 0, "DBSIZE includes expired keys that are not yet deleted");
    assert_eq!(client.run("RANDOMKEY"), "$-1\r\n");
}

#[test]
fn flushall_frees_memory() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut client = node.connect();
    let empty = info(&node, "used_memory");
    (0..3000).for_each(|i| drop(client.run(&format!("SET key:{i} {}", "x".repeat(10_000)))));
    assert!(info(&node, "used_memory") > empty + 25 * MIB);
    client.run("FLUSHALL");
    eventually("the memory is freed", || info(&node, "used_memory") < empty + 5 * MIB);
}

#[test]
fn hashes_with_shared_fields_are_compact_and_match_redis() {
    let fill = |node: &Node| {
        let mut client = node.connect();
        for key in 0..300 {
            let pairs: String = (0..100).map(|field| format!(" field:{field} value-{:04}", key + field)).collect();
            assert_eq!(client.run(&format!("HSET {key}{pairs}")), ":100\r\n");
        }
    };
    let options = ["--enable-debug-command", "yes", "--rdbcompression", "no"];
    let (ours, theirs) = (Node::start(&[&options[..], &["--data-cores", "2"]].concat()), Node::redis(&options));
    [&ours, &theirs].into_iter().for_each(fill);
    let (mut client, mut reference) = (ours.connect(), theirs.connect());
    let long = format!("HSET 204 field:1 {}", "x".repeat(65));
    let changes = ["HSET 200 field:7 7", "HINCRBY 200 field:7 1", "HSET 201 more 1", "HDEL 202 field:0 none", &long];
    let others = ["HDEL 203 none", "RENAME 205 moved", "COPY 206 copied", "DEBUG RELOAD", "HGET moved field:99"];
    for line in changes.into_iter().chain(others) {
        assert_eq!(client.run(line), reference.run(line), "{line}");
        for read in ["DEBUG DIGEST", "OBJECT ENCODING 204", "HGETALL 200", "HSCAN 201 0", "DUMP 202", "DUMP 203"] {
            assert_eq!(client.run(read), reference.run(read), "{read} after {line}");
        }
    }
    let [own, other] = [client, reference]
        .map(|mut client| (0..200).map(|key| client.run(&format!("MEMORY USAGE {key}")).int()).sum::<i64>());
    assert!(own * 10 < other * 6, "{own} and {other} bytes");
}

#[test]
fn a_lowered_limit_is_reached_without_writes() {
    let node =
        Node::start(&["--data-cores", "3", "--maxmemory-policy", "allkeys-lru", "--enable-debug-command", "yes"]);
    assert_eq!(node.connect().run("DEBUG POPULATE 30000 key 1000"), "+OK\r\n");
    assert_eq!(node.connect().run("CONFIG SET maxmemory 10mb"), "+OK\r\n");
    eventually("the limit is reached", || info(&node, "used_memory_dataset") <= 10 * MIB);
    assert!(info(&node, "used_memory_dataset") > 9 * MIB);
}

#[test]
fn rare_short_ttls_expire_among_many_long_ones() {
    let node = Node::start(&[]);
    let fill = "for i = 1, 20000 do local ttl = i % 1000 == 0 and 50 or 9000000 \
        redis.call('set', i, 1, 'px', ttl) redis.call('hsetex', -i, 'px', ttl, 'fields', 1, 'f', 1) end";
    node.connect().call(&["EVAL", fill, "0"]);
    eventually("the keys expire", || node.connect().run("DBSIZE").int() == 39_960);
}

#[test]
fn lrm_counts_writes_but_not_reads() {
    let node = Node::start(&["--maxmemory-policy", "allkeys-lrm"]);
    let mut client = node.connect();
    client.run("SADD key a");
    eventually("the idle time grows despite reads", || {
        client.run("SCARD key").int() + client.run("OBJECT IDLETIME key").int() > 2
    });
    client.run("SADD key b");
    assert!(client.run("OBJECT IDLETIME key").int() <= 1);
}

#[test]
fn maxmemory_takes_a_percentage_and_reports_bytes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = Node::start_with_file(file.path().to_str().unwrap(), &["--maxmemory", "75%"]);
    let available = Some(info(&node, "cgroup_memory_limit")).filter(|limit| *limit > 0);
    let bytes = available.unwrap_or(info(&node, "total_system_memory")) / 100 * 75;
    assert_eq!(info(&node, "maxmemory"), bytes);
    assert_eq!(node.connect().run("CONFIG GET maxmemory").strings()[1], bytes.to_string());
    assert!(node.connect().run("CONFIG SET maxmemory 101%").contains("less or equal to 100"));
    assert_eq!(node.connect().run("CONFIG REWRITE"), "+OK\r\n");
    assert!(std::fs::read_to_string(file.path()).unwrap().contains("maxmemory 75%"));
}
