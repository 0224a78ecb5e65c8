//! Replication to and from redis-server: full and partial syncs, chained replicas, writes during a sync, and the effects on
//! clients. Data sets are compared with DEBUG DIGEST.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};

/// Arguments for every node. The long ping period keeps replication PINGs from changing offsets while a test compares them.
const ARGS: [&str; 6] =
    ["--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes", "--repl-ping-replica-period", "30"];

fn coreslot(cores: &str) -> Node {
    Node::start(&[&ARGS[..], &["--data-cores", cores, "--pin-cores", "no"]].concat())
}

fn redis() -> Node {
    Node::redis(&ARGS)
}

fn follow(replica: &Node, primary: &Node) {
    let port = primary.port().to_string();
    assert_eq!(replica.connect().call(&["REPLICAOF", "127.0.0.1", &port]), "+OK\r\n");
}

/// Returns the value of an INFO field.
fn info(node: &Node, field: &str) -> String {
    let text = node.connect().run("INFO").text();
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(name, _)| *name == field).map(|(_, value)| value.to_owned()).unwrap_or_default()
}

fn digest(node: &Node) -> String {
    node.connect().run("DEBUG DIGEST").text()
}

/// Waits until the replica has the same offset and data as its primary.
fn caught_up(primary: &Node, replica: &Node) {
    eventually("the replica catches up", || {
        info(replica, "master_link_status") == "up"
            && info(replica, "master_repl_offset") == info(primary, "master_repl_offset")
            && digest(replica) == digest(primary)
    });
}

/// Writes keys of every type to several databases. The keys and values depend on `round`.
fn write(node: &Node, round: u32) {
    let mut client = node.connect();
    for line in [
        format!("SET text:{round} value"),
        format!("SET number {round}"),
        "INCRBY number 5".into(),
        "INCRBYFLOAT fraction 1.25".into(),
        format!("APPEND long {}", "x".repeat(300)),
        format!("SET dies:{round} v EX 1000"),
        format!("SETEX dies:too:{round} 1000 v"),
        format!("SET gone:{round} v"),
        format!("PEXPIRE gone:{round} 1"),
        format!("MSET a {round} b {round} c {round} d {round}"),
        "RENAME a {other}a".into(),
        "COPY b e REPLACE".into(),
        format!("RPUSH list {round} one two"),
        "LPOP list".into(),
        format!("SADD set {round} member 77"),
        "SPOP set".into(),
        format!("HSET hash field:{round} value number {round}"),
        format!("ZADD sorted {round}.5 member:{round} 7 seven"),
        format!("XADD stream * round {round}"),
        format!("XGROUP CREATE stream group:{round} 0"),
        format!("XREADGROUP GROUP group:{round} me COUNT 1 STREAMS stream >"),
        format!("PFADD unique {round} one two"),
        "GEOADD places 13.36 38.11 palermo 15.08 37.50 catania".into(),
        format!("SETBIT bits {round} 1"),
        "EVAL return(redis.call('INCR',KEYS[1])) 1 counted".into(),
        "SELECT 3".into(),
        format!("SET in:three {round}"),
        "MULTI".into(),
        format!("SET t1 {round}"),
        format!("SET t2 {round}"),
        "SELECT 0".into(),
        "INCR t3".into(),
        "EXEC".into(),
        "SWAPDB 3 4".into(),
        "SELECT 5".into(),
        "SET flushed soon".into(),
        "FLUSHDB".into(),
        format!("GETDEL text:{round}"),
    ] {
        let reply = client.run(&line);
        assert!(!reply.starts_with(b"-"), "{line}: {reply:?}");
    }
    // Wait for the short-lived key to expire, so that its DEL is not replicated after this function returns.
    client.run("SELECT 0");
    eventually("the key expires", || client.run(&format!("GET gone:{round}")) == "$-1\r\n");
}

/// Checks a full sync, streaming, a partial resync after a disconnect, and finally promotion.
fn replicates(primary: &Node, replica: &Node) {
    let mut client = primary.connect();
    for number in 0..2000 {
        client.run(&format!("SET key:{number} {}", "v".repeat(number % 200)));
    }
    write(primary, 1);
    replica.connect().run("SET of:my own");
    follow(replica, primary);
    caught_up(primary, replica);
    write(primary, 2);
    caught_up(primary, replica);
    assert_eq!(info(primary, "sync_full"), "1");
    assert_eq!(replica.connect().run("SET a b"), "-READONLY You can't write against a read only replica.\r\n");
    assert_eq!(client.run("CLIENT KILL TYPE replica").int(), 1);
    write(primary, 3);
    caught_up(primary, replica);
    assert_eq!((info(primary, "sync_full").as_str(), info(primary, "sync_partial_ok").as_str()), ("1", "1"));
    client.run("FLUSHALL");
    write(primary, 4);
    caught_up(primary, replica);
    assert_eq!(client.run("WAIT 1 10000").int(), 1);
    assert!(client.run("ROLE").contains(&replica.port().to_string()));
    assert_eq!(replica.connect().run("REPLICAOF NO ONE"), "+OK\r\n");
    assert_eq!(info(replica, "role"), "master");
    assert_eq!(replica.connect().run("SET a b"), "+OK\r\n");
}

#[test]
fn coreslot_replicates_redis() {
    for cores in ["1", "3"] {
        replicates(&redis(), &coreslot(cores));
    }
}

#[test]
fn redis_replicates_coreslot() {
    for cores in ["1", "3"] {
        replicates(&coreslot(cores), &redis());
    }
}

#[test]
pub fn replication_with_different_core_counts() {
    replicates(&coreslot("3"), &coreslot("2"));
}

/// Spawns four clients that each write private and shared keys for `rounds` iterations.
fn writers(port: u16, rounds: usize) -> Vec<std::thread::JoinHandle<()>> {
    let writer = move |id: usize| {
        let mut client = Client::connect(port);
        for round in 0..rounds {
            let shared = round % 50;
            client.run(&format!("SET {id}:{round} {}", "w".repeat(round % 100)));
            client.run(&format!("INCR shared:{shared}"));
            client.run(&format!("MSET x:{shared} {id} y:{shared} {id} z:{shared} {id}"));
            client.run(&format!("RENAME x:{shared} w:{shared}"));
            client.run(&format!("RPUSH list:{shared} {id}"));
            client.run(&format!("DEL {id}:{}", round / 2));
        }
    };
    (0..4).map(|id| std::thread::spawn(move || writer(id))).collect()
}

#[test]
fn writes_during_full_sync_apply_once() {
    for replica in [redis(), coreslot("2")] {
        let primary = coreslot("3");
        let mut client = primary.connect();
        client.run("DEBUG POPULATE 60000 key 100");
        let writers = writers(primary.port(), 300);
        follow(&replica, &primary);
        writers.into_iter().for_each(|writer| writer.join().expect("a writer"));
        caught_up(&primary, &replica);
    }
}

#[test]
fn a_replica_with_several_cores_follows_redis_under_load() {
    let (primary, replica) = (redis(), coreslot("3"));
    primary.connect().run("DEBUG POPULATE 20000 key 50");
    let writers = writers(primary.port(), 300);
    follow(&replica, &primary);
    writers.into_iter().for_each(|writer| writer.join().expect("a writer"));
    caught_up(&primary, &replica);
}

/// A core that is late to flush its old data must not also delete the keys that it has just loaded.
#[test]
fn full_sync_loads_keys_on_every_core() {
    let (primary, replica) = (redis(), coreslot("3"));
    write(&primary, 1);
    for _ in 0..20 {
        follow(&replica, &primary);
        caught_up(&primary, &replica);
        assert_eq!(replica.connect().run("REPLICAOF NO ONE"), "+OK\r\n");
        assert_eq!(primary.connect().run("DEBUG CHANGE-REPL-ID"), "+OK\r\n");
    }
    assert_eq!(info(&primary, "sync_full"), "20");
}

#[test]
fn chained_replicas_resync_partially_after_promotion() {
    let (head, middle, tail) = (redis(), coreslot("3"), redis());
    write(&head, 1);
    follow(&middle, &head);
    caught_up(&head, &middle);
    follow(&tail, &middle);
    caught_up(&middle, &tail);
    write(&head, 2);
    caught_up(&head, &middle);
    caught_up(&middle, &tail);
    // The tail shares the head's replication ID. After promotion, the middle node continues that history under a new ID.
    assert_eq!(info(&tail, "master_replid"), info(&head, "master_replid"));
    drop(head);
    assert_eq!(middle.connect().run("REPLICAOF NO ONE"), "+OK\r\n");
    write(&middle, 3);
    caught_up(&middle, &tail);
    assert_eq!((info(&middle, "sync_full").as_str(), info(&middle, "sync_partial_ok").as_str()), ("1", "1"));
    // A primary that swaps roles with its replica also needs only a partial resync.
    assert_eq!(tail.connect().run("REPLICAOF NO ONE"), "+OK\r\n");
    follow(&middle, &tail);
    caught_up(&tail, &middle);
    assert_eq!((info(&tail, "sync_full").as_str(), info(&tail, "sync_partial_ok").as_str()), ("0", "1"));
}

#[test]
fn masterauth_and_replica_serve_stale_data() {
    let primary = Node::start(&[&ARGS[..], &["--requirepass", "secret"]].concat());
    let replica = coreslot("2");
    let mut client = replica.connect();
    client.run("CONFIG SET replica-serve-stale-data no");
    follow(&replica, &primary);
    eventually("the replica replies MASTERDOWN", || client.run("GET a").starts_with(b"-MASTERDOWN"));
    client.run("CONFIG SET masterauth secret");
    eventually("the replica authenticates", || client.run("GET a") == "$-1\r\n");
}

#[test]
fn replica_expiry_is_driven_by_primary() {
    let (primary, replica) = (redis(), coreslot("2"));
    follow(&replica, &primary);
    caught_up(&primary, &replica);
    let (mut writer, mut reader) = (primary.connect(), replica.connect());
    writer.run("DEBUG SET-ACTIVE-EXPIRE 0");
    writer.run("SET dies soon PX 100");
    caught_up(&primary, &replica);
    eventually("the replica hides the expired key", || reader.run("EXISTS dies").int() == 0);
    assert_eq!(reader.run("DBSIZE").int(), 1, "the replica keeps the key until the primary deletes it");
    writer.run("GET dies");
    eventually("the primary's DEL arrives", || reader.run("DBSIZE").int() == 0);
}

#[test]
fn min_replicas_to_write_refuses_writes() {
    let (primary, replica) = (coreslot("2"), redis());
    let mut client = primary.connect();
    client.run("CONFIG SET min-replicas-to-write 1");
    assert!(client.run("SET a b").starts_with(b"-NOREPLICAS"));
    follow(&replica, &primary);
    eventually("writes are accepted with a replica", || client.run("SET a b") == "+OK\r\n");
    assert_eq!(client.run("CLIENT KILL TYPE replica").int(), 1);
    drop(replica);
    eventually("writes are rejected without a replica", || client.run("SET a b").starts_with(b"-NOREPLICAS"));
}

/// Increments a counter until the node exits. Returns the last acknowledged value.
fn count(port: u16, key: usize) -> i64 {
    let (mut client, mut acknowledged) = (Client::connect(port), 0);
    while let Ok(reply) = client.try_call(&["INCR", &format!("count:{key}")]) {
        if !reply.starts_with(b":") {
            break;
        }
        acknowledged = reply.int();
    }
    acknowledged
}

#[test]
fn acknowledged_writes_survive_the_loss_of_the_primary() {
    let replica = coreslot("2");
    for round in 0..5 {
        let primary = coreslot("3");
        follow(&replica, &primary);
        caught_up(&primary, &replica);
        let port = primary.port();
        let counters: Vec<_> = (0..16).map(|key| std::thread::spawn(move || count(port, key))).collect();
        eventually("the counters advance", || primary.connect().run(&format!("GET count:{round}")).text().len() > 8);
        // Dropping a node sends SIGKILL.
        drop(primary);
        let acknowledged: Vec<i64> = counters.into_iter().map(|counter| counter.join().expect("a counter")).collect();
        eventually("the link is lost", || info(&replica, "master_link_status") == "down");
        assert_eq!(replica.connect().run("REPLICAOF NO ONE"), "+OK\r\n");
        let mut client = replica.connect();
        for (key, acknowledged) in acknowledged.into_iter().enumerate() {
            let value = client.run(&format!("INCR count:{key}")).int() - 1;
            assert!(
                value >= acknowledged,
                "round {round}: count:{key} is {value}, but {acknowledged} was acknowledged"
            );
        }
    }
}

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('original', function() return 'yes' end)";

#[test]
fn functions_replicate_in_snapshot_and_stream() {
    for (primary, replica) in [(redis(), coreslot("3")), (coreslot("3"), redis())] {
        assert_eq!(primary.connect().call(&["FUNCTION", "LOAD", LIBRARY]), "$3\r\nlib\r\n");
        follow(&replica, &primary);
        caught_up(&primary, &replica);
        assert!(replica.connect().run("FUNCTION LIST").contains("original"));
        primary.connect().call(&["FUNCTION", "LOAD", "REPLACE", &LIBRARY.replace("original", "replaced")]);
        caught_up(&primary, &replica);
        eventually("the new library is replicated", || replica.connect().run("FUNCTION LIST").contains("replaced"));
        primary.connect().run("FUNCTION FLUSH");
        eventually("FUNCTION FLUSH is replicated", || replica.connect().run("FUNCTION LIST") == "*0\r\n");
    }
}

#[test]
fn failover_to_swaps_roles() {
    let (ours, theirs) = (coreslot("3"), redis());
    follow(&theirs, &ours);
    caught_up(&ours, &theirs);
    write(&ours, 1);
    for (round, from, to) in [(2, &ours, &theirs), (3, &theirs, &ours)] {
        // A write sent during the failover is paused, and then rejected.
        let mut client = from.connect();
        let port = to.port().to_string();
        caught_up(from, to);
        assert_eq!(client.call(&["FAILOVER", "TO", "127.0.0.1", &port, "TIMEOUT", "20000"]), "+OK\r\n");
        client.begin("SET during failover");
        eventually("the roles are swapped", || {
            info(from, "role") == "slave" && info(to, "role") == "master" && info(from, "master_link_status") == "up"
        });
        assert!(client.reply().starts_with(b"-READONLY"));
        assert_eq!(info(from, "master_failover_state"), "no-failover");
        write(to, round);
        caught_up(to, from);
        assert_eq!((info(to, "sync_full").as_str(), info(to, "sync_partial_ok").as_str()), ("0", "1"));
        to.connect().run("CONFIG RESETSTAT");
        from.connect().run("CONFIG RESETSTAT");
    }
}

#[test]
pub fn partial_resync_after_restart() {
    let args = [&ARGS[..], &["--data-cores", "3", "--pin-cores", "no", "--save", "3600 1"]].concat();
    let (mut ours, theirs) = (Node::start(&args), redis());
    write(&ours, 1);
    follow(&theirs, &ours);
    caught_up(&ours, &theirs);
    let name = info(&ours, "master_replid");
    ours.terminate();
    ours.restart(&args);
    eventually("the replica is back", || info(&theirs, "master_link_status") == "up");
    assert_eq!((info(&ours, "sync_full").as_str(), info(&ours, "sync_partial_ok").as_str()), ("0", "1"));
    assert_eq!(info(&ours, "master_replid2"), name);
    write(&ours, 2);
    caught_up(&ours, &theirs);
    // Swap the roles, and restart coreslot as the replica.
    assert_eq!(theirs.connect().run("REPLICAOF NO ONE"), "+OK\r\n");
    follow(&ours, &theirs);
    caught_up(&theirs, &ours);
    assert_eq!(theirs.connect().run("CONFIG RESETSTAT"), "+OK\r\n");
    ours.terminate();
    write(&theirs, 3);
    let port = theirs.port().to_string();
    let primary_address = format!("127.0.0.1 {port}");
    ours.restart(&[&args[..], &["--replicaof", &primary_address]].concat());
    caught_up(&theirs, &ours);
    assert_eq!((info(&theirs, "sync_full").as_str(), info(&theirs, "sync_partial_ok").as_str()), ("0", "1"));
}

#[test]
fn reads_during_full_sync_depend_on_diskless_load() {
    for load in ["disabled", "swapdb"] {
        let (primary, replica) = (redis(), coreslot("3"));
        let mut reader = replica.connect();
        reader.run(&format!("CONFIG SET repl-diskless-load {load}"));
        follow(&replica, &primary);
        caught_up(&primary, &replica);
        // Replicate a key, then change the replication ID to force a slow full sync.
        primary.connect().run("SET old data");
        caught_up(&primary, &replica);
        let mut writer = primary.connect();
        writer.run("DEBUG POPULATE 30 slow 100000");
        writer.run("CONFIG SET rdb-key-save-delay 100000");
        assert_eq!(writer.run("DEBUG CHANGE-REPL-ID"), "+OK\r\n");
        assert_eq!(writer.run("CLIENT KILL TYPE replica").int(), 1);
        eventually("the full sync starts", || info(&replica, "master_sync_in_progress") == "1");
        let got = reader.run("GET old");
        match load {
            "disabled" => assert_eq!(got, "$4\r\ndata\r\n"),
            // `swapdb` must not serve the old data, because it belongs to a different replication history.
            _ => eventually("the replica replies LOADING", || reader.run("GET old").starts_with(b"-LOADING")),
        }
        assert_eq!(writer.run("CONFIG SET rdb-key-save-delay 0"), "+OK\r\n");
        caught_up(&primary, &replica);
    }
}

#[test]
fn redis_cli_fetches_rdb_and_functions_rdb() {
    let node = coreslot("3");
    node.connect().call(&["FUNCTION", "LOAD", LIBRARY]);
    write(&node, 1);
    let port = node.port().to_string();
    for option in ["--rdb", "--functions-rdb"] {
        let file = node.folder().join("copy.rdb");
        let file = file.to_str().expect("a path");
        let done = std::process::Command::new("redis-cli").args(["-p", &port, option, file]).output();
        let done = done.expect("redis-cli");
        assert!(done.status.success(), "{done:?}");
        let bytes = std::fs::read(file).expect("the copy");
        let has = |needle: &[u8]| memchr::memmem::find(&bytes, needle).is_some();
        assert!(has(b"REDIS0010") && has(b"original"));
        assert_eq!(has(b"number"), option == "--rdb");
    }
    eventually("redis-cli has disconnected", || info(&node, "connected_slaves") == "0");
}

#[test]
fn shutdown_waits_for_replica() {
    let (mut primary, replica) = (coreslot("3"), redis());
    follow(&replica, &primary);
    caught_up(&primary, &replica);
    replica.signal("STOP");
    let mut client = primary.connect();
    client.run("SET last words");
    client.begin("SHUTDOWN");
    eventually("the shutdown waits for the replica", || !info(&primary, "shutdown_in_milliseconds").is_empty());
    assert_eq!(primary.connect().run("SHUTDOWN ABORT"), "+OK\r\n");
    assert!(client.reply().contains("Errors trying to SHUTDOWN"));
    client.begin("SHUTDOWN NOSAVE");
    eventually("the shutdown waits for the replica", || !info(&primary, "shutdown_in_milliseconds").is_empty());
    assert!(primary.is_alive());
    replica.signal("CONT");
    assert!(primary.wait().success());
    assert_eq!(replica.connect().run("GET last"), "$5\r\nwords\r\n");
    assert!(primary.log().contains("1 of 1 replicas are in sync"));
}

#[test]
fn promotion_drains_replication_socket() {
    let (primary, replica) = (coreslot("3"), coreslot("2"));
    follow(&replica, &primary);
    caught_up(&primary, &replica);
    // The paused replica applies no writes, so it eventually stops reading from its socket.
    assert_eq!(replica.connect().run("CLIENT PAUSE 100000 WRITE"), "+OK\r\n");
    let (mut writer, value) = (primary.connect(), "v".repeat(1000));
    for number in 0..1700 {
        assert_eq!(writer.run(&format!("SET key:{number} {value}")), "+OK\r\n");
    }
    // Pause the primary. If it were killed, the replica's next ACK would reset the connection, and discard the writes that are
    // still in the primary's send buffer.
    primary.signal("STOP");
    let mut promoting = replica.connect();
    promoting.begin("REPLICAOF NO ONE");
    eventually("the replica is promoted", || info(&replica, "role") == "master");
    // A write sent during the promotion waits instead of being rejected.
    let mut early = replica.connect();
    early.begin("INCR early");
    assert_eq!(replica.connect().run("CLIENT UNPAUSE"), "+OK\r\n");
    assert_eq!(promoting.reply(), "+OK\r\n");
    assert_eq!(early.reply(), ":1\r\n");
    assert_eq!(replica.connect().run("DBSIZE"), ":1701\r\n");
}

#[test]
fn script_blocking_full_sync_can_be_killed() {
    for cores in ["1", "3"] {
        let (primary, replica) = (coreslot("1"), coreslot(cores));
        primary.connect().run("SET key value");
        follow(&replica, &primary);
        caught_up(&primary, &replica);
        let (mut client, mut caller) = (replica.connect(), replica.connect());
        client.run("CONFIG SET busy-reply-threshold 1");
        caller.send(&encode(&["EVAL", "while true do end", "0"]));
        eventually("the script is known to be busy", || client.run("PING").starts_with(b"-BUSY"));
        primary.connect().run("DEBUG CHANGE-REPL-ID");
        primary.connect().run("CLIENT KILL TYPE replica");
        eventually("the new data is there", || replica.log().matches("keys loaded").count() == 2);
        assert!(client.run("PING").starts_with(b"-BUSY"));
        assert_eq!(client.run("SCRIPT KILL"), "+OK\r\n");
        assert!(caller.reply().starts_with(b"-ERR"));
        caught_up(&primary, &replica);
    }
}

#[test]
fn a_reader_blocked_on_a_replica_gets_an_entry_that_is_deleted_at_once() {
    let (primary, replica) = (coreslot("4"), coreslot("4"));
    follow(&replica, &primary);
    caught_up(&primary, &replica);
    for (key, around) in [("alone", "PING"), ("locked", "MSET a 1 b 2 c 3 d 4 e 5")] {
        let (mut reader, mut writer) = (replica.connect(), primary.connect());
        reader.begin(&format!("XREAD BLOCK 20000 STREAMS {key} $"));
        eventually("the client blocks", || info(&replica, "blocked_clients") == "1");
        writer.send(format!("{around}\r\nXADD {key} 1 f v\r\n{around}\r\nXDEL {key} 1\r\n{around}\r\n").as_bytes());
        assert!(reader.reply().contains("1-0"), "{around}");
    }
}

#[test]
fn a_shard_message_reaches_the_subscribers_on_all_cores_of_a_replica() {
    let (primary, replica) = (coreslot("1"), coreslot("4"));
    follow(&replica, &primary);
    caught_up(&primary, &replica);
    let mut subscribers = [(); 8].map(|()| replica.connect());
    subscribers.iter_mut().for_each(|client| assert!(client.run("SSUBSCRIBE news").contains("ssubscribe")));
    for message in ["first", "second"] {
        primary.connect().call(&["SPUBLISH", "news", message]);
        subscribers.iter_mut().for_each(|client| assert_eq!(client.reply().strings(), ["smessage", "news", message]));
    }
}
