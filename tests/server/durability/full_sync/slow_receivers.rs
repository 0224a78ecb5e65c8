//! A receiver that does not read delays neither clients nor other snapshots.

use super::*;

fn script(client: &mut Client, body: &str) {
    assert_eq!(client.call(&["EVAL", body, "0"]), "$-1\r\n", "{body}");
}

/// Reads the rest of a snapshot, and returns the digest of its data in Redis.
fn digest_of(mut stream: TcpStream) -> String {
    let (mut bytes, dir) = (Vec::new(), tempfile::tempdir().unwrap());
    stream.read_to_end(&mut bytes).unwrap();
    std::fs::write(dir.path().join("dump.rdb"), bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap()).unwrap();
    let redis = Node::redis(&[&NODE[..], &["--dir", dir.path().to_str().unwrap()]].concat());
    await_reply(&redis, "PING", "PONG");
    redis.connect().run("DEBUG DIGEST").text()
}

#[test]
fn a_spooled_snapshot_ends_before_its_transfer() {
    for diskless in ["yes", "no"] {
        let (node, replica) = (start("2"), start("1"));
        ok(&node, &format!("CONFIG SET repl-sync-spool-size 1gb repl-diskless-sync {diskless}"));
        let mut client = node.connect();
        set_all(&mut client, 0..300, 100_000);
        let (digest, stream) = (client.run("DEBUG DIGEST").text(), request_snapshot(&node));
        set_all(&mut client, 0..300, 10);
        ok(&node, "SAVE");
        assert!(number(&mut client, ",snapshot=") > 10_000_000 && node.info("slave0").contains("state=send_bulk"));
        follow(&replica, &node);
        assert_synchronized(&mut client, &replica);
        assert_eq!(digest_of(stream), digest);
    }
}

#[test]
fn a_replica_with_a_full_spool_keeps_up_during_a_backup() {
    let (primary, replica) = (start("1"), start("2"));
    let mut client = primary.connect();
    ok(&replica, "CONFIG SET repl-sync-spool-size 4mb");
    follow(&replica, &primary);
    set_all(&mut client, 0..400, 100_000);
    assert_synchronized(&mut client, &replica);
    let (digest, stream) = (client.run("DEBUG DIGEST").text(), request_snapshot(&replica));
    eventually("the spool is full", || replica.log().contains("Raise repl-sync-spool-size."));
    set_all(&mut client, 0..400, 100_010);
    assert_synchronized(&mut client, &replica);
    assert!(number(&mut replica.connect(), "mem_snapshot:") > 20_000_000);
    assert!(!replica.connect().run("INFO").contains("snapshot_backpressure"));
    assert_eq!(digest_of(stream), digest);
}

#[test]
fn a_change_is_charged_what_it_copies() {
    // For each type: how to add an element, a change, and the kilobytes that it may cost.
    let cases = [
        ("'hset',k,i,v", "redis.call('hset',k,7,'x')", 0..15),
        ("'sadd',k,i..v", "redis.call('srem',k,7 ..v)", 0..15),
        ("'zadd',k,i,i", "redis.call('zincrby',k,1,7)", 0..8),
        ("'rpush',k,v", "redis.call('lset',k,400,v)", 7..15),
        ("'rpush',k,v", "for i=1,900 do redis.call('lmove',k,k,'left','right') end", 80..110),
        (
            "'xadd',k,i,'f',v) redis.pcall('xgroup','create',k,'g',0) redis.call('xclaim',k,'g','c',0,i,'force'",
            "redis.call('xack',k,'g',400)",
            0..10,
        ),
    ];
    let node = start("1");
    ok(&node, "CONFIG SET repl-sync-spool-size 0");
    let mut client = node.connect();
    // The snapshot stalls in this database.
    set_all(&mut client, 0..200, 100_000);
    client.run("SELECT 1");
    let for_keys =
        |case: usize, body: &str| format!("local v=('v'):rep(100) for n=1,10 do local k='{case}:'..n {body} end");
    for (case, (add, ..)) in cases.iter().enumerate() {
        script(&mut client, &for_keys(case, &format!("for i=1,900 do redis.call({add}) end")));
    }
    let (digest, stream, mut used) = (client.run("DEBUG DIGEST").text(), request_snapshot(&node), 0);
    eventually("the snapshot stalls", || {
        std::thread::sleep(Duration::from_millis(700));
        std::mem::replace(&mut used, number(&mut client, "mem_snapshot:")) == used
    });
    for (case, (_, change, kilobytes)) in cases.iter().enumerate() {
        script(&mut client, &for_keys(case, change));
        let added = std::mem::replace(&mut used, number(&mut client, "mem_snapshot:")).abs_diff(used) / 10_000;
        assert!(kilobytes.contains(&added), "{change} costs {added} kB");
    }
    assert_eq!(digest_of(stream), digest);
}

#[test]
fn a_flush_in_a_full_cache_neither_aborts_the_snapshot_nor_evicts() {
    let node = start("1");
    ok(&node, "CONFIG SET repl-sync-spool-size 0 maxmemory 45mb maxmemory-policy allkeys-lru");
    let mut client = node.connect();
    set_all(&mut client, 0..300, 100_000);
    let (digest, stream) = (client.run("DEBUG DIGEST").text(), request_snapshot(&node));
    ok(&node, "FLUSHDB");
    set_all(&mut client, 300..600, 100_000);
    assert_eq!(digest_of(stream), digest);
    assert_eq!(client.run("DBSIZE").int(), 300);
}

#[test]
fn long_strings_are_compressed() {
    let node = start("1");
    ok(&node, "CONFIG SET rdbcompression yes");
    let mut client = node.connect();
    set_all(&mut client, 0..2, 140_000);
    set_all(&mut client, 2..3, 9_000_000);
    let digest = client.run("DEBUG DIGEST").text();
    assert_eq!(digest_of(request_snapshot(&node)), digest);
    let document = format!("[{}1]", "\"some text\",".repeat(50_000));
    assert!(client.call(&["JSON.SET", "j", "$", &document]).contains("OK"));
    ok(&node, "DEBUG RELOAD");
    assert!(client.run("JSON.GET j").strings() == [document]);
    assert!(node.folder().join("dump.rdb").metadata().unwrap().len() < 200_000);
}

#[test]
fn a_short_hold_of_all_cores_is_counted_once() {
    let node = start("3");
    let mut client = node.connect();
    ["CLIENT PAUSE 60000 WRITE", "DEBUG SLEEP 0.01", "CLIENT UNPAUSE"].iter().for_each(|line| ok(&node, line));
    assert!(number(&mut client, "holdstat_client_pause:count=1,usec=") >= 10_000);
    assert!(client.run("LATENCY HOLDS").contains("client_pause\r\n:1\r\n"));
    ok(&node, "CONFIG RESETSTAT");
    assert!(!client.run("INFO").contains("holdstat_client_pause"));
}
