//! Search in a cluster: any node answers for all slots, also while they move, and definitions reach every primary.

use crate::common::client::{Client, encode};
use crate::common::{Node, eventually};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

const ARGS: [&str; 8] = [
    "--cluster-enabled",
    "yes",
    "--data-cores",
    "2",
    "--repl-diskless-sync-delay",
    "0",
    "--cluster-node-timeout",
    "3000",
];
const CREATE: &str =
    "FT.CREATE i PREFIX 1 d: SCHEMA text TEXT tag TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2";
/// Their slots belong to the first, the second and the third of three primaries.
const TAGS: [&str; 3] = ["b", "c", "a"];

fn cluster<const N: usize>(primaries: usize) -> [Node; N] {
    let nodes = [(); N].map(|()| Node::start(&ARGS));
    Node::form_cluster(&nodes.each_ref(), primaries);
    nodes
}

fn proxy(node: &Node) -> Client {
    let mut client = node.connect();
    client.run_all("CLIENT ROUTE proxy");
    client
}

fn fill(client: &mut Client, count: usize) {
    for batch in Vec::from_iter(0..count).chunks(300) {
        for n in batch {
            let (key, text) =
                (format!("d:{{{}}}{n}", TAGS[n % 3]), "rare ".repeat(n % 7 / 5) + &"word ".repeat(1 + n % 5));
            let (tag, vector) = (format!("t{}", n % 4), format!("{}{}AA", (b'A' + (n % 26) as u8) as char, n % 10));
            client.send(&encode(&["HSET", &key, "text", &text, "tag", &tag, "n", &n.to_string(), "v", &vector]));
        }
        batch.iter().for_each(|_| _ = client.reply().int());
    }
}

fn names(node: &Node) -> Vec<String> {
    node.connect().run("FT._LIST").strings()
}

#[test]
fn every_node_and_port_answers_like_a_standalone_node() {
    let (nodes, single) = (cluster::<5>(3), Node::start(&["--data-cores", "1"]));
    nodes[3].connect().run_all(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    for mut client in [proxy(&nodes[1]), single.connect()] {
        client.run_all(CREATE);
        fill(&mut client, 600);
    }
    eventually("the replica has the index", || {
        names(&nodes[3]) == ["i"] && nodes[3].info("master_link_status") == "up"
    });
    let queries = [
        "FT.SEARCH i rare|word WITHSCORES LIMIT 5 20",
        "FT.SEARCH i @tag:{t1} SORTBY n DESC RETURN 1 n",
        "FT.SEARCH i @tag:{t2}=>[KNN_7_@v_$q] PARAMS 2 q C3AA RETURN 1 n DIALECT 2",
        "FT.AGGREGATE i * GROUPBY 1 @tag REDUCE COUNT_DISTINCT 1 @text REDUCE AVG 1 @n REDUCE QUANTILE 2 @n 0.5 SORTBY 1 @tag",
        "FT.AGGREGATE i rare ADDSCORES LOAD 1 @n SORTBY 4 @__score DESC @n ASC LIMIT 3 9",
        "FT.HYBRID i SEARCH rare VSIM @v $q PARAMS 2 q C3AA",
        "FT.SEARCH i @nothing:x",
    ];
    for protocol in ["HELLO 2", "HELLO 3"] {
        let answers = |mut client: Client| {
            client.run(protocol);
            queries.map(|query| {
                let args =
                    query.split(' ').map(|arg| if arg.contains("KNN") { arg.replace('_', " ") } else { arg.into() });
                client.call(&Vec::from_iter(args)).text().split("execution_time").next().unwrap().to_owned()
            })
        };
        let expected = answers(single.connect());
        assert!(expected[..6].iter().all(|answer| answer.len() > 100 && !answer.starts_with('-')), "{expected:?}");
        for client in nodes.iter().map(Node::connect).chain([proxy(&nodes[3])]) {
            assert_eq!(answers(client), expected);
        }
    }
    assert!(nodes[4].connect().run("FT.INFO i").contains("num_docs\r\n:600\r\n"));
    assert!(nodes[0].connect().run("EVAL return(redis.call('FT.SEARCH','i','*')) 0").contains("needs all shards"));
    let reply = proxy(&nodes[0]).run("FT.AGGREGATE i * LOAD 1 @n WITHCURSOR COUNT 599").text();
    let id = reply.trim_end().rsplit(':').next().unwrap();
    assert!(proxy(&nodes[2]).run(&format!("FT.CURSOR READ i {id}")).text().ends_with("\r\n:0\r\n"));
}

/// Moves the slot of a tag to another node, key by key or atomically.
fn move_slot(tag: &str, source: &Node, target: &Node, is_atomic: bool) {
    let (mut from, mut to) = (source.connect(), target.connect());
    let slot = from.run(&format!("CLUSTER KEYSLOT {tag}")).int();
    let is_known = |client: &mut Client| !client.run(&format!("EXISTS {tag}")).contains("MOVED");
    eventually("the source has the slot", || is_known(&mut from));
    let redirect = format!("MOVED {slot} 127.0.0.1:{}", source.port());
    eventually("the target knows that", || to.run(&format!("EXISTS {tag}")).contains(&redirect));
    if is_atomic {
        let line = format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}", target.id());
        eventually("the migration starts", || from.run(&line) == "+OK\r\n");
        return eventually("the slot has moved", || is_known(&mut to) && !is_known(&mut from));
    }
    to.run_all(&format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
    from.run_all(&format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
    while let keys = from.run(&format!("CLUSTER GETKEYSINSLOT {slot} 20")).strings()
        && !keys.is_empty()
    {
        let head = ["MIGRATE", "127.0.0.1", &target.port().to_string(), "", "0", "9000", "KEYS"].map(String::from);
        assert_eq!(from.call(&[&head[..], &keys].concat()), "+OK\r\n");
    }
    for client in [&mut to, &mut from] {
        client.run_all(&format!("CLUSTER SETSLOT {slot} NODE {}", target.id()));
    }
}

/// `SEARCH_QUERIES` sets the least number of queries.
#[test]
fn counts_stay_exact_while_slots_move_to_a_new_node_and_back() {
    let wanted: usize = std::env::var("SEARCH_QUERIES").map_or(300, |number| number.parse().unwrap());
    let nodes = [(); 3].map(|()| Node::start(&ARGS[..6]));
    Node::form_cluster(&[&nodes[0]], 1);
    nodes[0].connect().run_all(CREATE);
    fill(&mut nodes[0].connect(), 1500);
    let (is_done, count) = (AtomicBool::new(false), AtomicUsize::new(0));
    let ask = |node: &Node| {
        let mut client = node.connect();
        while !is_done.load(Relaxed) {
            assert_eq!(client.run("FT.SEARCH i word LIMIT 0 0"), "*1\r\n:1500\r\n");
            let sum = client.run("FT.AGGREGATE i * GROUPBY 0 REDUCE SUM 1 @n AS sum").text();
            assert!(sum.ends_with("\r\n1124250\r\n"), "{sum}");
            count.fetch_add(2, Relaxed);
        }
    };
    std::thread::scope(|scope| {
        let first = scope.spawn(|| ask(&nodes[0]));
        let mover = scope.spawn(|| {
            for node in &nodes[1..] {
                node.connect().run_all(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[0].main_port()));
            }
            for node in &nodes {
                let is_ready = |view: String| view.lines().filter(|it| it.contains("master")).count() == 3;
                eventually("it has joined", || is_ready(node.connect().run("CLUSTER NODES").text()));
                eventually("it serves", || node.connect().run("CLUSTER INFO").contains("cluster_state:ok"));
            }
            eventually("a new node has the index", || names(&nodes[2]) == ["i"]);
            let second = scope.spawn(|| ask(&nodes[2]));
            // A primary that loses its last slot would become a replica.
            move_slot("c", &nodes[0], &nodes[1], true);
            move_slot("a", &nodes[0], &nodes[2], false);
            for round in (0..).take_while(|round| *round < 4 || count.load(Relaxed) < wanted && !second.is_finished()) {
                move_slot("b", &nodes[round % 3], &nodes[(round + 1) % 3], round % 2 == 1);
            }
        });
        let moved = mover.join();
        is_done.store(true, Relaxed);
        assert!(moved.is_ok() && first.join().is_ok());
    });
}

#[test]
fn a_query_fails_while_a_primary_is_down() {
    let mut nodes = cluster::<3>(3);
    nodes[0].connect().run_all(CREATE);
    fill(&mut proxy(&nodes[0]), 30);
    nodes[0].connect().run_all("CONFIG SET cluster-require-full-coverage no");
    nodes[2].terminate();
    for line in ["FT.SEARCH i *", "FT.AGGREGATE i *", "FT.INFO i", "FT.DROPINDEX i DD"] {
        assert!(nodes[0].connect().run(line).text().starts_with("-CLUSTERDOWN"), "{line}");
    }
    assert_eq!(names(&nodes[0]), ["i"]);
}

#[test]
fn every_node_applies_the_permissions_of_the_client() {
    let nodes = cluster::<2>(2);
    nodes[0].connect().run_all(CREATE);
    for node in &nodes {
        node.connect().run_all("ACL SETUSER reader on >secret +ft.search ~d:*");
    }
    let mut client = nodes[0].connect();
    client.run_all("AUTH reader secret");
    assert_eq!(client.run("FT.SEARCH i *"), "*1\r\n:0\r\n");
    nodes[1].connect().run_all("ACL SETUSER reader resetkeys ~other:*");
    assert!(client.run("FT.SEARCH i *").contains("NOPERM"));
    let malformed = [&b"FT.SEARCH"[..], b"\0coreslot errand 1\0\xff", b"*"];
    assert!(client.call(&malformed).contains("malformed"));
}

#[test]
fn definitions_reach_a_node_that_was_down_and_drops_stay_dropped() {
    let mut nodes = cluster::<3>(3);
    nodes[0].connect().run_all(&format!("{CREATE}; FT.CREATE old SCHEMA a TAG; FT.ALIASADD alias old"));
    assert!(nodes.iter().all(|node| names(node) == ["i", "old"]), "the reply waits for the other primaries");
    nodes[2].connect().run_all("SAVE");
    nodes[2].terminate();
    nodes[1].connect().run_all("FT.DROPINDEX old; FT.ALTER i SCHEMA ADD extra TAG; FT.ALIASADD alias i");
    // The tombstone has to survive a restart of all that know it.
    for node in &mut nodes[..2] {
        node.connect().run_all("SAVE");
        node.terminate();
    }
    nodes.iter_mut().rev().for_each(|node| node.restart(&ARGS));
    for node in &nodes {
        eventually("the nodes agree", || node.connect().run("FT.SEARCH alias @extra:{x}") == "*1\r\n:0\r\n");
        assert_eq!(names(node), ["i"]);
    }
}

#[test]
fn only_dd_deletes_the_documents_of_other_nodes() {
    let nodes = cluster::<4>(3);
    let mut client = proxy(&nodes[0]);
    fill(&mut client, 900);
    client.run_all(&format!("SET other x; {CREATE}"));
    nodes[3].connect().run_all("FLUSHALL");
    eventually("a node without slots gets the index back", || names(&nodes[3]) == ["i"]);
    nodes[0].connect().run_all("FLUSHALL");
    eventually("FLUSHALL has dropped the index", || nodes.iter().all(|node| names(node).is_empty()));
    client.run_all(&format!("SET other x; {CREATE}"));
    assert_eq!(client.run("DBSIZE").int(), 601);
    nodes[3].connect().run_all("FT.DROPINDEX i DD");
    assert_eq!(client.run("KEYS *").strings(), ["other"]);
    assert!(nodes.iter().all(|node| names(node).is_empty()));
}

#[test]
fn a_temporary_index_deletes_its_documents_on_all_nodes() {
    let nodes = cluster::<3>(3);
    let mut client = proxy(&nodes[0]);
    fill(&mut client, 900);
    client.run_all("FT.CREATE i TEMPORARY 3 SCHEMA n NUMERIC");
    for _ in 0..50 {
        nodes[0].connect().run_all("FT.EXPLAIN i *");
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert_eq!(client.run("DBSIZE").int(), 900, "a use on one node counts on all");
    eventually("it has expired", || nodes.iter().all(|node| names(node).is_empty()));
    assert_eq!(client.run("DBSIZE").int(), 0);
}

#[test]
fn a_node_that_has_missed_a_drop_does_not_expire_the_index() {
    let nodes = cluster::<3>(3);
    let mut client = proxy(&nodes[0]);
    fill(&mut client, 90);
    let create = "FT.CREATE i TEMPORARY 2 SCHEMA n NUMERIC";
    nodes[0].connect().run_all(&format!("{create}; FT.DROP i KEEPDOCS; {create}"));
    nodes[1].connect().run_all("CLIENT PAUSE 3000 WRITE");
    nodes[0].connect().run_all("FT.DROP i KEEPDOCS");
    eventually("all nodes have dropped it", || nodes.iter().all(|node| names(node).is_empty()));
    assert_eq!(client.run("DBSIZE").int(), 90);
}

#[test]
fn a_mixed_cluster_says_why_it_cannot_search() {
    let nodes = [Node::start(&ARGS), Node::redis(&ARGS[..2])];
    Node::form_cluster(&nodes.each_ref(), 2);
    let mut client = nodes[0].connect();
    client.run_all(CREATE);
    assert!(client.run("FT.SEARCH i *").contains("needs coreslot on every primary"));
}

#[test]
fn tools_warn_before_they_mix_a_cluster_that_has_indexes() {
    let (nodes, valkey) = (cluster::<2>(2), [(); 2].map(|()| Node::newer("valkey-server", &ARGS[..2])));
    let plans = || {
        let entry = format!("127.0.0.1:{}", nodes[0].main_port());
        [format!("add {entry} --dry-run --shard"), format!("move-in {entry} --dry-run --to")]
            .map(|command| crate::administration::cluster_tool::tool(&command, &valkey).unwrap())
            .map(|output| output.contains("queries of the search indexes will fail"))
    };
    assert_eq!(plans(), [false; 2]);
    nodes[0].connect().run_all(CREATE);
    assert_eq!(plans(), [true; 2]);
}

#[test]
fn the_stamps_of_a_saved_sample_load() {
    let nodes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for (folder, sample) in nodes.iter().zip(["coreslot-search-stamps.rdb", "coreslot-search.rdb"]) {
        let sample = format!("{}/tests/formats/{sample}", env!("CARGO_MANIFEST_DIR"));
        std::fs::copy(sample, folder.path().join("dump.rdb")).unwrap();
    }
    let start =
        |folder: &tempfile::TempDir| Node::start(&[&ARGS[..], &["--dir", folder.path().to_str().unwrap()]].concat());
    let nodes = nodes.each_ref().map(start);
    assert_eq!(names(&nodes[0]), ["stamped"]);
    assert!(names(&nodes[1]).contains(&"books".into()));
    nodes.iter().for_each(|node| node.connect().run_all("CONFIG SET cluster-require-full-coverage no"));
    nodes[0].connect().run_all(&format!("CLUSTER MEET 127.0.0.1 {}", nodes[1].main_port()));
    eventually("the sample's tombstone has dropped the other's index", || {
        let names = names(&nodes[1]);
        names.contains(&"stamped".into()) && !names.contains(&"books".into())
    });
}
