//! Commands added to Redis and Valkey after 7.0: on several cores, in transactions and scripts, and in a cluster. They are
//! propagated to replicas and the AOF in a form that older servers understand.

mod cluster_scan;
mod notifications;
mod pubsub_counts;
mod redirect;
mod small_scans;

use crate::common::differential::words;
use crate::common::{Node, eventually};

/// The newer write commands, called directly, in a transaction and from a script.
const WRITES: &str = r#"
    SET a 1
    SET a 2 IFEQ 1
    SET a 3 IFNE 1 EX 1000
    MSETEX 4 a 1 b 2 c 3 d 4 PX 1000000
    MSETEX 2 b 3 e 4
    MSETEX 2 b 4 c 5 XX KEEPTTL
    DELIFEQ d 4
    DELEX e IFNE 5
    INCREX counter BYINT 5 EX 1000 ENX
    INCREX counter BYFLOAT 0.1 UBOUND 5.05 SATURATE
    BITOP ONE bits a b c
    BITOP DIFF bits b c a
    XADD s 1 f v
    XADD s 2 f v
    XADD s 3 f v
    XGROUP CREATE s g 0
    XREADGROUP GROUP g me COUNT 2 STREAMS s >
    XNACK s g FATAL IDS 2 2 3 FORCE
    GEOADD geo 1 1 in 9 9 out
    GEOSEARCHSTORE found geo BYPOLYGON 3 0 0 4 0 0 4
    ZUNIONSTORE counted 2 geo found WEIGHTS 2 3 AGGREGATE COUNT
    XACKDEL s g ACKED IDS 1 1
    XADD s DELREF MAXLEN 1 4 f v
    XDELEX s ACKED IDS 1 4
    MULTI
    SET a 5 IFEQ 1 GET
    MSETEX 3 x 1 y 2 z 3 EX 1000
    INCREX x
    BITOP ANDOR bits x y z
    XADD s ACKED MAXLEN 1 5 f v
    EXEC
    EVAL "redis.call('MSETEX', 2, KEYS[1], 1, KEYS[2], 2, 'NX'); return redis.call('DELEX', KEYS[1], 'IFEQ', 1)" 2 l m
"#;

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

#[test]
fn writes_propagate_to_redis_7_replica_and_aof() {
    for cores in ["1", "3"] {
        let args = "--repl-diskless-sync-delay 0 --appendonly yes --enable-debug-command yes --data-cores";
        let args: Vec<&str> = args.split(' ').chain([cores]).collect();
        let mut node = Node::start(&args);
        let replica =
            Node::redis(&["--enable-debug-command", "yes", "--replicaof", "127.0.0.1", &node.port().to_string()]);
        let (mut client, mut follower) = (node.connect(), replica.connect());
        eventually("the replica is in sync", || follower.run("INFO replication").contains("master_link_status:up"));
        for line in lines(WRITES) {
            let reply = client.call(&words(line)).text();
            assert!(!reply.contains("-ERR") && !reply.contains("-WRONGTYPE"), "{line}: {reply}");
        }
        assert_eq!(client.run("WAIT 1 10000").int(), 1);
        let digest = client.run("DEBUG DIGEST");
        assert_eq!(follower.run("DEBUG DIGEST"), digest, "the replica, {cores} cores");
        assert_eq!(follower.run("GET counter").strings(), ["5.05"]);
        assert_eq!(follower.run("ZRANGE counted 0 -1 WITHSCORES").strings(), ["out", "2", "in", "5"]);
        node.signal("KILL");
        node.wait();
        node.restart(&args);
        assert_eq!(node.connect().run("DEBUG DIGEST"), digest, "the AOF, {cores} cores");
    }
}

#[test]
fn key_extraction_and_crossslot_checks() {
    let node = Node::start_cluster(&["--data-cores", "3"]);
    let mut client = node.connect();
    for (line, expected) in [
        ("MSETEX 2 a 1 b 2", "-CROSSSLOT"),
        ("MSETEX 2 {a}1 1 {a}2 2 NX", ":1"),
        ("DELIFEQ {a}1 1", ":1"),
        ("COMMAND GETKEYS MSETEX 2 a 1 b 2 NX", "*2\r\n$1\r\na\r\n$1\r\nb"),
    ] {
        let reply = client.run(line).text();
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

#[test]
fn client_list_and_kill_filters() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut clients: Vec<_> = (0..4).map(|_| node.connect()).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.run(&format!("CLIENT SETINFO LIB-NAME lib{}", number % 2)), "+OK\r\n");
        assert_eq!(client.run(&format!("CLIENT SETINFO lib-ver 1.{number}")), "+OK\r\n");
        client.run(&format!("CLIENT SETNAME name{number}"));
    }
    clients[3].run("SELECT 7");
    let id = clients[0].run("CLIENT ID").int();
    let names = |client: &mut crate::common::client::Client, filter: &str| {
        let text = client.run(&format!("CLIENT LIST {filter}")).text();
        let names = text.split(" name=").skip(1).map(|rest| rest.split(' ').next().unwrap_or_default().to_owned());
        names.collect::<Vec<String>>().join(" ")
    };
    for (filter, expected) in [
        ("LIB-NAME lib1", "name1 name3"),
        ("LIB-NAME lib1 NOT-LIB-VER 1.3", "name1"),
        ("LIB-NAME lib0 SKIPME yes", "name2"),
        ("DB 7", "name3"),
        ("NAME name2 USER default IP 127.0.0.1 NOT-FLAGS P", "name2"),
        (&format!("ID {id} 999999 SKIPME no"), "name0"),
        ("MAXAGE 100000", ""),
        ("IDLE 100000", ""),
        ("CAPA r", ""),
    ] {
        let mut found: Vec<String> = names(&mut clients[0], filter).split(' ').map(str::to_owned).collect();
        found.sort();
        assert_eq!(found.join(" "), expected, "{filter}");
    }
    for (line, expected) in [
        ("CLIENT LIST ID 0 MAXAGE 0", "-ERR maxage should be greater than 0"),
        ("CLIENT LIST DB 16", "-ERR DB number should be between 0 and 15"),
        ("CLIENT LIST NOT-FLAGS Q", "-ERR Unknown flags found in the NOT-FLAGS filter: Q"),
        ("CLIENT LIST USER nobody", "-ERR No such user 'nobody'"),
        ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
        ("CLIENT SETINFO lib-foo x", "-ERR Unrecognized option 'lib-foo'"),
        ("CLIENT KILL LIB-NAME lib1 NOT-DB 7", ":1"),
        ("CLIENT KILL NOT-ID 1 2 LIB-VER 1.3", ":1"),
    ] {
        assert_eq!(clients[0].run(line).text().trim_end(), expected, "{line}");
    }
}

#[test]
fn client_no_touch_preserves_lfu_counters() {
    let node = Node::start(&["--data-cores", "3", "--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0"]);
    let (mut client, mut other) = (node.connect(), node.connect());
    assert_eq!(client.run("CLIENT NO-TOUCH ON"), "+OK\r\n");
    assert!(client.run("CLIENT INFO").contains(" flags=T "));
    let frequencies = |client: &mut crate::common::client::Client| -> Vec<i64> {
        ["a", "b", "c", "d", "e"].iter().map(|key| client.run(&format!("OBJECT FREQ {key}")).int()).collect()
    };
    for key in ["a", "b", "c", "d", "e"] {
        other.run(&format!("SET {key} 1"));
    }
    let before = frequencies(&mut other);
    for key in ["a", "b", "c", "d", "e"] {
        (0..5).for_each(|_| _ = client.run(&format!("GET {key}")));
    }
    assert_eq!(frequencies(&mut other), before);
    client.run("TOUCH a");
    other.run("GET b");
    let after = frequencies(&mut other);
    assert!(after[0] > before[0] && after[1] > before[1] && after[2..] == before[2..], "{before:?} {after:?}");
}

#[test]
fn replica_redirects_capable_clients() {
    let node = Node::start(&[]);
    let replica = Node::start(&["--replicaof", "127.0.0.1", &node.port().to_string()]);
    let mut client = replica.connect();
    eventually("the replica is in sync", || client.run("INFO replication").contains("master_link_status:up"));
    let redirect = format!("-REDIRECT 127.0.0.1:{}\r\n", node.port());
    assert_eq!(client.run("GET a"), "$-1\r\n");
    assert_eq!(client.run("CLIENT CAPA redirect something"), "+OK\r\n");
    assert_eq!(client.run("GET a"), redirect.as_str());
    assert_eq!(client.run("PING"), "+PONG\r\n");
    assert_eq!(client.run("READONLY"), "+OK\r\n");
    assert_eq!(client.run("GET a"), "$-1\r\n");
    assert_eq!(client.run("SET a 1"), redirect.as_str());
}

#[test]
fn clusterscan_and_slot_stats_cover_all_keys() {
    let nodes = [3, 1].map(|cores| Node::start(&["--cluster-enabled", "yes", "--data-cores", &cores.to_string()]));
    Node::form_cluster(&nodes.each_ref(), 2);
    let mut clients = nodes.each_ref().map(Node::connect);
    let mut expected = Vec::new();
    for number in 0..300 {
        let key = format!("key{number}");
        if clients[0].run(&format!("SET {key} 1")) != "+OK\r\n" {
            assert_eq!(clients[1].run(&format!("SET {key} 1")), "+OK\r\n");
        }
        expected.push(key);
    }
    let (mut cursor, mut found, mut at) = ("0".to_owned(), Vec::new(), 0);
    for _ in 0..2000 {
        let reply = clients[at].run(&format!("CLUSTERSCAN {cursor} COUNT 20"));
        if reply.text().starts_with("-MOVED") {
            at = 1 - at;
            continue;
        }
        let mut elements = reply.strings().into_iter();
        cursor = elements.next().expect("a cursor");
        found.extend(elements);
        if cursor == "0" {
            break;
        }
    }
    found.sort();
    expected.sort();
    found.dedup();
    assert_eq!(found, expected);
    let slot = clients[0].run("CLUSTER KEYSLOT foo").int();
    let owner = usize::from(slot >= 8192);
    clients[owner].run("SET foo 1");
    let scan = clients[owner].run(&format!("CLUSTERSCAN 0 SLOT {slot}")).strings();
    let scan = clients[owner].run(&format!("CLUSTERSCAN {} SLOT {slot} MATCH f*", scan[0])).strings();
    assert_eq!(scan, ["0", "foo"]);
    let stats = clients[owner].run(&format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}"));
    assert_eq!(stats.text(), format!("*1\r\n*2\r\n:{slot}\r\n*2\r\n$9\r\nkey-count\r\n:1\r\n"));
    clients[owner].run("MSET {foo}1 1 {foo}2 1 {foo}3 1 {foo}4 1");
    let largest = clients[owner].run("CLUSTER SLOT-STATS ORDERBY key-count LIMIT 1");
    assert_eq!(largest.text(), format!("*1\r\n*2\r\n:{slot}\r\n*2\r\n$9\r\nkey-count\r\n:5\r\n"));
    for (line, error) in [
        ("CLUSTERSCAN x", "-ERR Invalid cursor"),
        ("CLUSTERSCAN 0-{06S}-0 SLOT 1", "-ERR Cursor slot mismatch with SLOT argument"),
        ("CLUSTER SLOT-STATS SLOTSRANGE 5 2", "-ERR Start slot number 5 is greater than end slot number 2"),
        ("CLUSTER SLOT-STATS ORDERBY x", "-ERR Unrecognized sort metric for ORDERBY."),
    ] {
        assert_eq!(clients[0].run(line).text().trim_end(), error, "{line}");
    }
    let id = clients[0].run("CLUSTER MYID").strings();
    assert_eq!(clients[0].run("CLUSTER MYSHARDID").strings(), id);
    assert_eq!(clients[1].run(&format!("CLUSTER COUNTKEYSINSLOT {slot}")).int(), 5 * owner as i64);
}

#[test]
fn commandlog_reports_slow_commands() {
    let node = Node::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    client.run("SET a 1");
    assert!(client.run("COMMANDLOG GET -1 slow").strings().contains(&"SET".to_owned()));
    assert!(client.run("COMMANDLOG LEN SLOW").int() > 1);
    assert_eq!(client.run("COMMANDLOG GET 5 large-reply"), "*0\r\n");
    let error = "-ERR type should be one of the following: slow, large-request, large-reply\r\n";
    assert_eq!(client.run("COMMANDLOG RESET quick"), error);
}

#[test]
fn waitaof_reports_local_and_replica_fsync() {
    for fsync in ["everysec", "always", "no"] {
        let args = ["--appendonly", "yes", "--appendfsync", fsync, "--repl-diskless-sync-delay", "0"];
        let node = Node::start(&[&args[..], &["--data-cores", "3"]].concat());
        let mut client = node.connect();
        client.run("SET a 1");
        if fsync == "no" {
            assert_eq!(client.run("WAITAOF 1 0 20"), "*2\r\n:0\r\n:0\r\n");
            client.run("CONFIG SET appendfsync everysec");
        }
        assert_eq!(client.run("WAITAOF 1 0 0"), "*2\r\n:1\r\n:0\r\n", "{fsync}");
        assert_eq!(client.run("WAITAOF 0 0 0"), "*2\r\n:1\r\n:0\r\n", "{fsync}");
        if fsync == "everysec" {
            let port = node.port().to_string();
            let replica = Node::start(&[&args[..], &["--replicaof", "127.0.0.1", &port]].concat());
            let mut follower = replica.connect();
            eventually("the replica is in sync", || follower.run("INFO replication").contains("master_link_status:up"));
            client.run("SET b 1");
            assert_eq!(client.run("WAITAOF 1 1 10000"), "*2\r\n:1\r\n:1\r\n");
            follower.run("CONFIG SET appendfsync no");
            client.run("SET b 2");
            client.run("WAITAOF 0 1 20");
            follower.run("CONFIG SET appendfsync everysec");
            assert_eq!(client.run("WAITAOF 1 1 10000"), "*2\r\n:1\r\n:1\r\n", "the replica syncs again");
            assert!(follower.run("WAITAOF 0 0 0").contains("cannot be used with replica"));
            follower.run("CONFIG SET appendonly no");
            client.run("SET c 1");
            assert_eq!(client.run("WAITAOF 1 1 50"), "*2\r\n:1\r\n:0\r\n");
        }
        client.run("CONFIG SET appendonly no");
        assert!(client.run("WAITAOF 1 0 0").contains("appendonly is disabled"));
        assert_eq!(client.run("WAITAOF 0 1 10"), "*2\r\n:0\r\n:0\r\n");
        assert!(client.run("WAITAOF 2 0 0").contains("value must between 0 and 1"));
    }
}

#[test]
fn script_show_returns_source() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut client = node.connect();
    let loaded = client.call(&["SCRIPT", "LOAD", "return 'a\0b'"]).strings().remove(0);
    for digest in [loaded.clone(), loaded.to_uppercase()] {
        assert_eq!(client.call(&["SCRIPT", "SHOW", &digest]), "$12\r\nreturn 'a\0b'\r\n");
    }
    assert!(client.run("SCRIPT SHOW 0").starts_with(b"-NOSCRIPT "));
}

#[test]
fn commandlog_records_large_requests_and_replies() {
    let node = Node::start(&[
        "--data-cores",
        "3",
        "--commandlog-request-larger-than",
        "1000",
        "--commandlog-reply-larger-than",
        "1000",
    ]);
    let long = "x".repeat(1000);
    for mut client in [node.connect(), node.connect(), node.connect()] {
        let all = format!(
            "SET {long} {long};MGET a b;SET a {long};GET a;MGET a b c;KEYS *;EVAL return(redis.call('get','a')) 0;DEL a"
        );
        all.split(';').for_each(|line| _ = client.run(line));
        assert_eq!(client.run("COMMANDLOG LEN large-request").int(), 2);
        assert_eq!(client.run("COMMANDLOG LEN large-reply").int(), 5, "as in Valkey, the GET in the script counts too");
        assert!(client.run("COMMANDLOG GET -1 large-reply").contains(":1009\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"));
        ["large-request", "large-reply"].iter().for_each(|kind| _ = client.run(&format!("COMMANDLOG RESET {kind}")));
    }
}

#[test]
fn hotkeys_and_slot_stats_count_bytes_as_redis_8_8_does() {
    let node = Node::start_cluster(&["--data-cores", "3", "--cluster-slot-stats-enabled", "yes"]);
    let mut clients = [node.connect(), node.connect(), node.connect()];
    assert_eq!(clients[0].run("HOTKEYS GET"), "$-1\r\n");
    assert_eq!(clients[1].run("HOTKEYS START METRICS 2 CPU NET COUNT 1"), "+OK\r\n");
    assert!(clients[2].run("HOTKEYS START METRICS 1 CPU").contains("already in progress"));
    for (client, line) in [(0, "SET a 1"), (1, "GET a"), (2, "GET a"), (0, "GET b"), (1, "HOTKEYS STOP")] {
        clients[client].run(line);
    }
    let client = &mut clients[2];
    let stats = client.run("CLUSTER SLOT-STATS ORDERBY network-bytes-in LIMIT 1");
    assert!(
        stats.contains(":15495") && stats.contains("in\r\n:67\r\n$17\r\nnetwork-bytes-out\r\n:19\r\n"),
        "{stats:?}"
    );
    client.run("GET a");
    assert!(client.run("HOTKEYS GET").ends_with(b"by-net-bytes\r\n*2\r\n$1\r\na\r\n:86\r\n"));
    assert!(client.run("TRIMSLOTS RANGES 1 15495 15495").contains("is served by this node"));
    assert_eq!(client.run("CLUSTER FLUSHSLOT 15495"), "+OK\r\n");
    assert_eq!(client.run("DBSIZE").int(), 0);
}

#[test]
fn lazy_field_expiry_propagates_to_aof() {
    let node = Node::start(&["--data-cores", "2", "--appendonly", "yes", "--enable-debug-command", "yes"]);
    let mut client = node.connect();
    client.run("DEBUG SET-ACTIVE-EXPIRE 0");
    assert_eq!(client.run("HSETEX h PX 1 FIELDS 6 a 1 b 1 c 1 d 1 e 1 f 1").int(), 1);
    assert!(client.run("INFO keyspace").contains(",subexpiry=1\r\n"));
    client.run("DEBUG SLEEP 0.01");
    let reads =
        ["HGET h a", "HMGET h b", "HEXISTS h c", "HGETEX h FIELDS 1 d", "HSETEX h FXX FIELDS 1 e 2", "HRANDFIELD h"];
    for (line, left) in reads.into_iter().zip((0..6).rev()) {
        client.run(line);
        assert_eq!(client.run("HLEN h").int(), left, "{line}");
    }
    assert!(client.run("INFO stats").contains("expired_subkeys:6\r\n"));
    assert_eq!(client.run("DEBUG LOADAOF"), "+OK\r\n");
    assert_eq!(client.run("DBSIZE").int(), 0);
}

#[test]
fn a_blocking_command_that_times_out_counts_as_a_successful_call() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut client = node.connect();
    for keys in ["a", "b", "c", "a b c"] {
        assert_eq!(client.run(&format!("BLPOP {keys} 0.01")), "*-1\r\n");
    }
    let stats = client.run("INFO commandstats").text();
    assert!(
        stats.lines().any(|line| line.starts_with("cmdstat_blpop:calls=4,") && line.ends_with("failed_calls=0")),
        "{stats}"
    );
}

#[test]
fn waitaof_is_answered_when_the_aof_is_turned_off_during_a_slow_write() {
    let node = Node::start(&["--appendonly", "yes", "--enable-debug-command", "yes"]);
    let mut clients = [(); 3].map(|()| node.connect());
    assert_eq!(clients[0].run("DEBUG AOF-FLUSH-SLEEP 1000000"), "+OK\r\n");
    for (client, line) in clients.iter_mut().zip(["SET a 1", "WAITAOF 0 1 50", "CONFIG SET appendonly no"]) {
        client.begin(line);
        std::thread::sleep(std::time::Duration::from_millis(150));
    }
    assert!(clients[1].reply().starts_with(b"*2\r\n"));
}
