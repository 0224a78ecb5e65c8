//! FT.SEARCH on real nodes: it follows writes, expiry, eviction, replication and changes of the core count, and lets other
//! clients run. `scripts/check/search-answers` compares its replies with Redis's.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use crate::operation::manual::{assert_output, blocks, read, shell};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA text TEXT tag TAG n NUMERIC";

fn start(cores: &str, args: &[&str]) -> Node {
    let own = ["--data-cores", cores, "--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];
    Node::start(&[&own[..], args].concat())
}

/// Writes the documents `d:0` and so on. A tenth of them has each tag.
fn fill(client: &mut Client, count: usize) {
    for batch in Vec::from_iter(0..count).chunks(500) {
        let line = |n: &usize| format!("HSET d:{n} text word{n}-running tag t{} n {n}", n % 10);
        client.send(&Vec::from_iter(batch.iter().flat_map(|n| encode(&Vec::from_iter(line(n).split(' '))))));
        for _ in batch {
            client.reply().int();
        }
    }
}

#[track_caller]
fn count(client: &mut Client, query: &str) -> usize {
    let reply = client.call(&["FT.SEARCH", "i", query, "LIMIT", "0", "0"]).text();
    reply.strip_prefix("*1\r\n:").and_then(|rest| rest.trim().parse().ok()).unwrap_or_else(|| panic!("{reply}"))
}

#[test]
fn example_of_the_manual_runs() {
    let node = Node::start_cluster(&["--data-cores", "2"]);
    let page = read("docs/search.md").replace("-p 7000", &format!("-p {}", node.port()));
    assert_output(&page, &mut shell(&blocks(&page, "sh")));
}

#[test]
fn query_waits_for_the_index_and_sees_its_pipeline() {
    for cores in ["1", "3"] {
        let node = start(cores, &[]);
        let mut client = node.connect();
        fill(&mut client, 5000);
        let large = "filler ".repeat(20_000) + "needle";
        let create = Vec::from_iter(CREATE.split(' '));
        let search = ["FT.SEARCH", "i", "needle | @n:[-inf 1]", "NOCONTENT", "SORTBY", "n"];
        let pipeline = [&create[..], &["HSET", "d:7", "text", &large], &["DEL", "d:0"], &search];
        client.send(&Vec::from_iter(pipeline.into_iter().flat_map(encode)));
        let replies = [(); 4].map(|()| client.reply().text());
        assert_eq!(replies[3], "*3\r\n:2\r\n$3\r\nd:1\r\n$3\r\nd:7\r\n");
        assert_eq!(node.info("search_total_num_docs_in_indexes"), "4999");
    }
}

#[test]
fn documents_written_after_the_index_was_created_count_once() {
    let node = start("3", &["--hz", "1"]);
    let mut client = node.connect();
    for number in 0..100 {
        client.run_all(&format!("SET other:{number} x"));
    }
    client.run_all(CREATE);
    fill(&mut client, 10_000);
    let info = client.run("FT.INFO i").text();
    assert!(info.contains("num_docs\r\n:10000\r\n"), "{info}");
}

#[test]
fn build_counts_no_more_documents_than_there_are_keys() {
    let node = start("1", &[]);
    let mut client = node.connect();
    // The transaction keeps the build from running before FT.INFO.
    client.run_all(&format!("MULTI; {CREATE}"));
    client.call(&["EVAL", "for n = 1, 20000 do redis.call('HSET', 'd:' .. n, 'n', n) end", "0"]);
    client.run("FT.INFO i");
    let info = client.run("EXEC").text();
    assert!(info.contains("indexing\r\n:1\r\n"), "{info}");
    assert!(info.contains("num_docs\r\n:20000\r\n"), "{info}");
}

#[test]
fn timeout_is_an_error() {
    let node = start("2", &[]);
    let mut client = node.connect();
    fill(&mut client, 20_000);
    client.send(
        &[encode(&Vec::from_iter(CREATE.split(' '))), encode(&["FT.SEARCH", "i", "run", "TIMEOUT", "1"])].concat(),
    );
    client.reply();
    assert!(client.reply().contains("Timeout limit was reached"));
    assert_eq!(count(&mut client, "run"), 20_000);
}

#[test]
fn transactions_and_scripts_see_their_own_writes() {
    let node = start("3", &[]);
    let mut client = node.connect();
    fill(&mut client, 3000);
    client.run_all(&format!("MULTI; {CREATE}; HSET d:new tag t1; DEL d:1 d:11; FT.SEARCH i @tag:{{t1}} LIMIT 0 0"));
    assert!(client.run("EXEC").text().ends_with("*1\r\n:299\r\n"));
    let script = "redis.call('DEL', 'd:21') return redis.call('FT.SEARCH', 'i', '@tag:{t1}', 'LIMIT', 0, 0)[1]";
    assert_eq!(client.call(&["EVAL", script, "0"]).int(), 298);
}

#[test]
fn every_kind_of_write_reaches_the_index() {
    let node = start("3", &[]);
    let mut client = node.connect();
    client.run_all(CREATE);
    fill(&mut client, 20);
    for (writes, expected) in [
        ("SET d:0 text", 19),
        ("RENAME d:1 other", 18),
        ("COPY other d:100", 19),
        ("MOVE d:2 1", 18),
        ("HDEL d:3 n", 17),
        ("HINCRBY d:3 n 1", 18),
        ("HSET d:4 n four", 17),
        ("HGETDEL d:5 FIELDS 1 n", 16),
        ("PEXPIRE d:6 0", 15),
        ("SADD set 1; SUNIONSTORE d:7 set", 14),
        ("SWAPDB 0 1", 1),
        ("SWAPDB 0 1; DEBUG RELOAD", 14),
    ] {
        client.run_all(writes);
        assert_eq!(count(&mut client, "@n:[-inf +inf]"), expected, "{writes}");
    }
}

#[test]
fn replica_hides_what_has_expired() {
    let (primary, replica) = (start("2", &[]), start("3", &[]));
    let (mut client, mut reader) = (primary.connect(), replica.connect());
    client.run_all(&format!("DEBUG SET-ACTIVE-EXPIRE 0; {CREATE}"));
    fill(&mut client, 100);
    replica.follow(&primary);
    client.run_all("PEXPIRE d:1 200; HPEXPIRE d:11 200 FIELDS 1 tag");
    replica.catch_up(&primary);
    eventually("the key and the field expire", || count(&mut reader, "@tag:{t1}") == 8);
    assert_eq!((count(&mut reader, "*"), reader.run("DBSIZE").int()), (99, 100));
}

#[test]
fn index_counts_toward_maxmemory_and_follows_eviction() {
    let node = start("2", &["--maxmemory-policy", "allkeys-random"]);
    let mut client = node.connect();
    let number = |field: &str| node.info(field).parse::<usize>().unwrap();
    fill(&mut client, 20_000);
    let without = number("used_memory");
    client.run_all(CREATE);
    assert_eq!(count(&mut client, "*"), 20_000);
    let index = number("search_used_memory_indexes");
    assert!(index > 20_000 * 100, "{index}");
    client.run_all(&format!("CONFIG SET maxmemory {}", without + index / 2));
    eventually("keys are evicted", || number("evicted_keys") > 1000);
    client.run_all("CONFIG SET maxmemory 0");
    let left = client.run("DBSIZE").int() as usize;
    assert_eq!(count(&mut client, "run"), left);
    client.run_all("FT.DROPINDEX i");
    eventually("the index is freed", || number("search_used_memory_indexes") == 0);
}

#[test]
fn answers_stay_right_while_documents_change_and_slots_move() {
    let node = start("2", &[]);
    let mut client = node.connect();
    client.run_all(CREATE);
    fill(&mut client, 3000);
    let (is_done, mut writer) = (AtomicBool::new(false), node.connect());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for n in (0..100_000).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let key = format!("d:{}", n % 5 * 10);
                writer.run_all(&format!("MULTI; DEL {key}; HSET {key} tag t0 n -{n}; EXEC"));
            }
        });
        for cores in [4, 1, 3] {
            client.run_all(&format!("CONFIG SET data-cores {cores}"));
            eventually("the slots have moved", || {
                let reply = client.run("FT.SEARCH i @tag:{t0} SORTBY n RETURN 1 tag").text();
                assert!(reply.starts_with("*21\r\n:300\r\n"), "{reply}");
                node.info("data_cores") == cores.to_string() && node.info("core_slots_to_move") == "0"
            });
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn normalized_scores_are_relative_to_the_best_match_off_the_page() {
    let node = start("3", &[]);
    let mut client = node.connect();
    client.run_all(&format!("{CREATE}; HSET d:1 text red,red n 2; HSET d:2 text red,blue n 1; HSET d:3 text blue"));
    let mut first_score = |options: &str| {
        let reply = client.run(&format!("FT.SEARCH i red WITHSCORES NOCONTENT LIMIT 0 1 {options}")).text();
        reply.lines().last().unwrap().parse::<f64>().unwrap()
    };
    let (best, other) = (first_score("SCORER BM25STD"), first_score("SORTBY n"));
    assert!(other < best);
    assert_eq!(first_score("SCORER BM25STD.NORM"), 1.0);
    assert_eq!(first_score("SCORER BM25STD.NORM SORTBY n"), other / best);
    assert_eq!(first_score("SCORER BM25STD.TANH"), (best / 4.0).tanh());
}

#[test]
fn eviction_keeps_the_documents_that_fit() {
    let node = start("1", &["--maxmemory-policy", "allkeys-random"]);
    let mut client = node.connect();
    client.run_all(&format!("{CREATE} v VECTOR FLAT 6 TYPE INT8 DIM 200 DISTANCE_METRIC L2"));
    fill(&mut client, 12_000);
    let vector = "v".repeat(200);
    for n in 0..12_000 {
        client.call(&["HSET", &format!("d:{n}"), "v", &vector]).int();
    }
    let used = || node.info("used_memory").parse::<usize>().unwrap();
    let limit = used() / 4;
    client.run_all(&format!("CONFIG SET maxmemory {limit}"));
    eventually("the node is within its limit", || used() <= limit + limit / 20);
    let left = count(&mut client, "*");
    assert!(left > 2000, "{left}");
}

#[test]
fn temporary_index_outlives_its_uses() {
    let node = start("1", &[]);
    let mut client = node.connect();
    client.run_all("FT.CREATE i TEMPORARY 3 SCHEMA text TEXT; HSET d:0 text a; CLIENT PAUSE 60000 WRITE");
    std::thread::sleep(Duration::from_millis(3500));
    client.run_all("MULTI; FT.INFO i; CLIENT UNPAUSE; EXEC");
    assert_eq!(count(&mut client, "*"), 1);
    assert_eq!(client.run("DBSIZE").int(), 1);
    eventually("the index expires", || client.run("DBSIZE").int() == 0);
}

#[test]
fn query_ends_with_its_connection() {
    let node = start("1", &[]);
    let mut client = node.connect();
    fill(&mut client, 20_000);
    client.run_all(CREATE);
    // Each fuzzy word is compared with every term, which would take minutes.
    let query = Vec::from_iter((0..8000).map(|n| format!("%%other{n}%%"))).join("|");
    for is_killed in [true, false] {
        let mut searcher = node.connect();
        searcher.send(&encode(&["FT.SEARCH", "i", &query, "DIALECT", "2"]));
        eventually("the query runs", || client.run("CLIENT LIST").contains("ft.search"));
        if is_killed {
            assert_eq!(client.run("CLIENT KILL TYPE normal").int(), 1);
        } else {
            drop(searcher);
        }
        eventually("the query ends", || !client.run("CLIENT LIST").contains("ft.search"));
    }
}

#[test]
fn proxy_of_a_replica_searches_on_the_primary() {
    let [primary, replica] = [(); 2].map(|()| start("2", &["--cluster-enabled", "yes"]));
    Node::form_cluster(&[&primary, &replica], 1);
    replica.connect().run_all(&format!("CLUSTER REPLICATE {}", primary.id()));
    let mut client = replica.connect();
    client.run_all(&format!("CLIENT ROUTE proxy; {CREATE}; FT.INFO i"));
    for n in 1..=200 {
        client.send(&encode(&["HSET", &format!("d:{n}"), "n", "1"]));
        client.send(&encode(&["FT.SEARCH", "i", "*", "LIMIT", "0", "0"]));
        assert_eq!([(); 2].map(|()| client.reply().text()), [":1\r\n".to_owned(), format!("*1\r\n:{n}\r\n")]);
    }
    client.run_all("FT.DROPINDEX i DD");
    assert_eq!(client.run("DBSIZE").int(), 0);
}

#[test]
fn build_pauses_above_maxmemory() {
    let node = start("2", &[]);
    let mut client = node.connect();
    fill(&mut client, 20_000);
    let used = || node.info("used_memory").parse::<usize>().unwrap();
    let limit = used() + 200_000;
    client.run_all(&format!("CONFIG SET maxmemory {limit}; {CREATE}"));
    assert!(client.run("FT.SEARCH i *").contains("OOM The index does not fit"));
    assert!(used() < limit * 3 / 2, "{} of {limit}", used());
    client.run_all("CONFIG SET maxmemory 0");
    eventually("the build ends", || !client.run("FT.SEARCH i *").contains("OOM"));
    assert_eq!(count(&mut client, "*"), 20_000);
}

#[test]
fn common_words_count_although_they_are_outscored() {
    let node = start("1", &[]);
    let mut client = node.connect();
    client.run_all(CREATE);
    fill(&mut client, 20_000);
    let reply = client.run("FT.SEARCH i run|word5|word19000|@tag:{t0} NOCONTENT LIMIT 0 2 DIALECT 2");
    assert_eq!(reply, "*3\r\n:20000\r\n$7\r\nd:19000\r\n$3\r\nd:5\r\n");
    assert!(client.run("FT.SEARCH i run|@tag:{t0} NOCONTENT DIALECT 2").text().starts_with("*11\r\n:20000\r\n"));
}

#[test]
fn query_needs_permission_for_all_prefixes() {
    let node = start("2", &[]);
    let mut client = node.connect();
    client.run_all(&format!("{CREATE}; ACL SETUSER u on nopass +@all ~d:1*; AUTH u any"));
    assert!(client.run("FT.SEARCH i *").contains("NOPERM"));
    node.connect().run_all("ACL SETUSER u %R~d:*");
    assert_eq!(count(&mut client, "*"), 0);
    node.connect().run_all("ACL SETUSER u -@all +@read +@write");
    assert_eq!(count(&mut client, "*"), 0);
    for command in ["FT.INFO i", "FT._LIST"] {
        assert!(client.run(command).contains("NOPERM"), "{command}");
    }
}
