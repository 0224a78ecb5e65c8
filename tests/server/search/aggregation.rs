//! Cursors, and the memory of aggregations. `scripts/check/search-answers` compares the replies with Redis's.

use crate::common::client::{Client, Raw};
use crate::common::{Node, eventually};

const CURSOR: &str = "FT.AGGREGATE i * LOAD 1 @n SORTBY 2 @n ASC MAX 100 WITHCURSOR COUNT 40";

fn start(documents: usize, args: &[&str]) -> Node {
    let node = Node::start(&[&["--data-cores", "3"], args].concat());
    let mut client = node.connect();
    client.run_all("FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC; FT.CREATE other PREFIX 1 o: SCHEMA n NUMERIC");
    let script = "for n = 1, ARGV[1] do redis.call('HSET', 'd:' .. n, 'n', n, 'long', string.rep('x', 200) .. n) end";
    client.call(&["EVAL", script, "0", &documents.to_string()]);
    node
}

/// Returns the values of the rows, and the cursor.
#[track_caller]
fn batch(reply: &Raw) -> (Vec<usize>, String) {
    let text = reply.text();
    let lines = Vec::from_iter(text.lines());
    let values = lines.windows(3).filter(|lines| lines[0] == "n").map(|lines| lines[2].parse().unwrap());
    (values.collect(), lines[lines.len() - 1].strip_prefix(':').unwrap_or_else(|| panic!("{text}")).to_owned())
}

fn open(client: &mut Client, options: &str) -> String {
    batch(&client.run(&format!("{CURSOR}{options}"))).1
}

#[test]
fn any_connection_reads_a_cursor_and_later_writes_do_not_change_it() {
    let node = start(100, &[]);
    let (mut values, id) = batch(&node.connect().run(CURSOR));
    node.connect().run("DEL d:50 d:99");
    for (count, next) in [("", &id[..]), (" COUNT 5", &id), ("", &id), (" COUNT 999", "0")] {
        let (more, cursor) = batch(&node.connect().run(&format!("FT.CURSOR READ i {id}{count}")));
        assert_eq!(cursor, next);
        values.extend(more);
    }
    assert_eq!(values, Vec::from_iter(1..=100));
    assert!(node.connect().run(&format!("FT.CURSOR READ i {id}")).contains("Cursor not found"));
}

#[test]
fn a_cursor_needs_its_index_and_the_permission_for_it() {
    let node = start(100, &[]);
    let (mut client, mut stranger) = (node.connect(), node.connect());
    let id = open(&mut client, "");
    stranger.run_all("ACL SETUSER u on nopass +@all ~o:*; AUTH u x");
    assert!(stranger.run(&format!("FT.CURSOR READ i {id}")).contains("NOPERM"));
    assert!(stranger.run(&format!("FT.CURSOR READ other {id}")).contains("Cursor not found"));
    client.run_all(&format!("FT.CURSOR DEL i {id}"));
    assert!(client.run(&format!("FT.CURSOR DEL i {id}")).contains("Cursor does not exist"));
    let id = open(&mut client, "");
    client.run_all("FT.DROPINDEX i; FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC");
    assert!(client.run(&format!("FT.CURSOR READ i {id}")).contains("Cursor not found"));
    for bad in ["READ i", "READ i x", "READ i 255", "READ i 1 COUNT -1", "DEL i 1 2"] {
        assert!(client.run(&format!("FT.CURSOR {bad}")).text().starts_with('-'), "{bad}");
    }
}

#[test]
fn cursors_are_limited_and_expire() {
    let node = start(50, &[]);
    let mut client = node.connect();
    let ids = Vec::from_iter((0..1024).map(|_| open(&mut client, "")));
    assert!(client.run(CURSOR).contains("at most 1024 cursors"));
    assert_eq!(batch(&client.run(&CURSOR.replace("40", "50"))).1, "0", "an answer that fits needs no cursor");
    client.run_all(&format!("FT.CURSOR DEL i {}", ids[0]));
    open(&mut client, " MAXIDLE 1");
    eventually("the idle cursor has made room", || !client.run(CURSOR).contains("at most"));
}

#[test]
fn groups_and_cursors_count_toward_their_client() {
    let node = start(20_000, &[]);
    node.connect().run_all("CONFIG SET maxmemory-clients 2mb");
    assert!(node.connect().run("FT.AGGREGATE i * GROUPBY 0 REDUCE COUNT 0").contains("20000"));
    for (number, line) in (1..).zip(["LOAD 1 @long GROUPBY 1 @long LIMIT 0 1", "LOAD 1 @long WITHCURSOR COUNT 1"]) {
        let mut client = node.connect();
        client.begin(&format!("FT.AGGREGATE i * {line}"));
        eventually("the client is evicted", || node.info("evicted_clients") == number.to_string());
    }
}

#[test]
fn hybrid_returns_a_cursor_for_each_list_of_hits() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut client = node.connect();
    client.run_all("FT.CREATE i SCHEMA t TEXT v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    for n in 1..=9 {
        client.run_all(&format!("HSET d:{n} n {n} t {} v AA{n}A", if n > 6 { "rare" } else { "other" }));
    }
    let reply = client.run("FT.HYBRID i SEARCH rare VSIM @v $q KNN 2 K 5 LOAD 1 @n WITHCURSOR COUNT 3 PARAMS 2 q AA0A");
    let text = reply.text();
    let ids = Vec::from_iter(text.lines().filter_map(|line| line.strip_prefix(':')));
    let mut read = |id: &str| batch(&client.run(&format!("FT.CURSOR READ i {id}")));
    assert_eq!(read(ids[0]), (vec![7, 8, 9], "0".into()));
    assert_eq!(read(ids[1]), (vec![1, 2, 3], ids[1].into()));
    assert_eq!(read(ids[1]), (vec![4, 5], "0".into()));
}
