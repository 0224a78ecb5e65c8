//! Definitions of search indexes and their aliases reach every core, file and replica, and drops delete the right documents.

use crate::administration::cluster_tool::tool;
use crate::common::client::{Client, encode};
use crate::common::{Node, eventually, program};
use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const CORES: [&str; 6] = ["--data-cores", "3", "--repl-diskless-sync-delay", "0", "--enable-debug-command", "yes"];

/// Runs commands that are separated by semicolons. Each must succeed, or give a reply that starts with what follows ` -> `.
#[track_caller]
fn run(client: &mut Client, script: &str) {
    for step in script.split(';').map(str::trim) {
        let (line, expected) = step.split_once(" -> ").unwrap_or((step, ""));
        let reply = client.run(line).text().replace("\r\n", " ");
        let is_expected =
            if expected.is_empty() { !reply.starts_with('-') } else { reply.starts_with(&format!("{expected} ")) };
        assert!(is_expected, "{step}: {reply}");
    }
}

const DEFINE: &str = "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT; FT.ALTER books SCHEMA ADD year NUMERIC;
    FT.CREATE users ON JSON PREFIX 1 user: SCHEMA $.name AS name TAG; FT.ALIASADD shelf books;
    FT.CREATE gone SCHEMA a TAG; FT.ALIASADD former gone; FT.DROPINDEX gone";

/// Checks the result of `DEFINE`, without changing it.
#[track_caller]
fn verify(node: &Node) {
    let mut client = node.connect();
    assert_eq!(client.run("FT._LIST").strings(), ["books", "users"]);
    assert!(client.run("FT.INFO shelf").contains("year"));
    run(&mut client, "FT.INFO former -> -Unknown index name");
}

fn start(args: &[&str]) -> Node {
    Node::start(&[&CORES[..], args].concat())
}

fn names(node: &Node) -> Vec<String> {
    node.connect().run("FT._LIST").strings()
}

fn fill(client: &mut Client, prefix: &str, count: usize) {
    client.send(&Vec::from_iter((0..count).flat_map(|n| encode(&["HSET", &format!("{prefix}{n}"), "title", "x"]))));
    for _ in 0..count {
        client.reply();
    }
}

fn rewrite_aof(node: &Node) {
    eventually("no rewrite runs", || node.info("aof_rewrite_in_progress") == "0");
    run(&mut node.connect(), "BGREWRITEAOF");
    eventually("the rewrite ends", || {
        node.info("aof_rewrite_scheduled") == "0" && node.info("aof_rewrite_in_progress") == "0"
    });
}

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats").join(name)
}

fn folder_with(bytes: &[u8], name: &str) -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(name), bytes).unwrap();
    folder
}

#[test]
fn clients_detect_search_and_get_the_errors_that_they_match() {
    let node = start(&["--loadmodule", "/usr/lib/redisearch.so"]);
    let mut client = node.connect();
    assert!(client.run("MODULE LIST").contains("search\r\n$3\r\nver\r\n:80800"));
    run(&mut client, DEFINE);
    let script = "FT.CREATE books SCHEMA a TAG -> -Index already exists; FT.DROPINDEX x -> -Unknown index name;
        FT.ALTER x SCHEMA ADD a TAG -> -Unknown index name; FT.SEARCH x * -> -x: no such index;
        FT.ALIASADD shelf users -> -Alias already exists; FT.ALIASADD x shelf -> -Unknown index name;
        FT.ALIASADD users books -> -ERR An index; FT.ALIASDEL x -> -Alias does not exist; FT.ALIASDEL books -> -Alias;
        FT.DROPINDEX books KEEPDOCS -> -ERR Unknown; FT.DROP books DD -> -ERR Unknown; FT.DROPINDEX books DD x -> -ERR wrong;
        FT._CREATEIFNX books SCHEMA a TAG; FT._ALTERIFNX books SCHEMA ADD year TAG; FT._ALIASADDIFNX shelf books;
        FT._ALIASDELIFX x; FT._DROPINDEXIFX x; FT._DROPIFX x; _FT._DROPIFX books -> -ERR unknown command;
        FT.SUGADD a b 1 -> -ERR FT.SUGADD is not supported:; ft.profile a -> -ERR FT.PROFILE is not supported:;
        SELECT 1; FT.CREATE other SCHEMA a TAG -> -Cannot create index on db != 0";
    run(&mut client, script);
    verify(&node);
    run(&mut client, "FT.ALIASUPDATE shelf users; FT.DROPINDEX shelf; FT._LIST -> *1 $5 books");
}

#[test]
fn the_numbers_of_indexes_and_aliases_are_limited() {
    let node = Node::start(&["--data-cores", "1"]);
    let mut client = node.connect();
    for number in 0..coreslot::base::limits::MAX_SEARCH_INDEXES {
        run(&mut client, &format!("FT.CREATE i{number} SCHEMA a TAG"));
    }
    for number in 0..coreslot::base::limits::MAX_SEARCH_ALIASES {
        run(&mut client, &format!("FT.ALIASADD a{number} i0"));
    }
    let script =
        "FT.CREATE x SCHEMA a TAG -> -ERR A node can have at most; FT.ALIASADD x i0 -> -ERR A node can have at most;
        FT.ALIASUPDATE a0 i1; FT.DROPINDEX i0; FT.CREATE x SCHEMA a TAG; FT.ALIASADD y x";
    run(&mut client, script);
}

#[test]
fn every_core_has_the_definitions_even_if_it_joins_later() {
    let node = start(&[]);
    let mut client = node.connect();
    run(&mut client, DEFINE);
    fill(&mut client, "book:", 500);
    run(&mut client, "CONFIG SET data-cores 5");
    let clients = Vec::from_iter((0..10).map(|_| node.connect()));
    for mut other in clients {
        run(&mut other, "FT._LIST -> *2 $5 books $5 users");
    }
    fill(&mut client, "book:", 1000);
    run(&mut client, "FT.DROPINDEX shelf DD; DBSIZE -> :0");
}

#[test]
fn snapshots_and_both_aof_formats_keep_the_definitions() {
    for (aof, preamble) in [("no", "yes"), ("yes", "yes"), ("yes", "no")] {
        let args = [&CORES[..], &["--appendonly", aof, "--aof-use-rdb-preamble", preamble]].concat();
        let mut node = Node::start(&args);
        let mut client = node.connect();
        run(&mut client, DEFINE);
        run(&mut client, "SELECT 2; MSET a 1 b 2 c 3; SELECT 0; HSET book:1 title x; DEBUG RELOAD");
        verify(&node);
        for rewrites in [false, aof == "yes"] {
            if rewrites {
                rewrite_aof(&node);
            }
            run(&mut node.connect(), "SAVE");
            assert!(node.terminate().success());
            node.restart(&args);
            verify(&node);
        }
        run(&mut node.connect(), "FT.DROP books; DBSIZE -> :0; SELECT 2; DBSIZE -> :3");
    }
}

#[test]
fn a_reload_replaces_or_merges_the_definitions() {
    let node = start(&[]);
    let script = "FT.CREATE saved SKIPINITIALSCAN SCHEMA title TAG; HSET a title x; SAVE; FT.CREATE later SCHEMA a TAG;
        DEBUG RELOAD NOSAVE NOFLUSH MERGE; FT._LIST -> *2; DEBUG RELOAD NOSAVE; FT._LIST -> *1 $5 saved;
        FT.DROPINDEX saved DD; DBSIZE -> :0";
    run(&mut node.connect(), script);
}

#[test]
fn replicas_get_the_definitions_by_full_and_partial_sync() {
    for (diskless, load) in [("no", "disabled"), ("yes", "disabled"), ("yes", "swapdb")] {
        let (primary, replica) = (start(&["--repl-diskless-sync", diskless]), start(&["--repl-diskless-load", load]));
        let mut client = primary.connect();
        run(&mut client, DEFINE);
        run(&mut replica.connect(), "FT.CREATE own SCHEMA a TAG; FT.ALIASADD former own");
        replica.follow(&primary);
        replica.catch_up(&primary);
        verify(&replica);
        run(&mut replica.connect(), "FT.CREATE x SCHEMA a TAG -> -READONLY; FT.DROPINDEX books DD -> -READONLY");

        run(&mut client, "CLIENT KILL TYPE replica; FLUSHALL");
        replica.catch_up(&primary);
        assert!(names(&replica).is_empty());
        run(&mut client, DEFINE);
        replica.catch_up(&primary);
        verify(&replica);
        assert_eq!(primary.info("sync_full"), "1");
    }
}

#[test]
fn only_a_flush_of_database_0_drops_the_definitions() {
    let node = start(&[]);
    let mut client = node.connect();
    run(&mut client, DEFINE);
    run(&mut client, "SELECT 1; FLUSHDB; FUNCTION FLUSH");
    verify(&node);
    run(&mut client, "SELECT 0; FLUSHDB; FT._LIST -> *0; FT.ALIASDEL shelf -> -Alias does not exist");
}

#[test]
fn a_drop_deletes_only_its_documents_also_on_replicas_and_in_the_aof() {
    for cores in ["1", "3"] {
        let args = ["--data-cores", cores, "--appendonly", "yes", "--repl-diskless-sync-delay", "0"];
        let (mut node, replica) = (Node::start(&args), start(&[]));
        replica.follow(&node);
        let [mut client, mut watcher] = [(); 2].map(|()| node.connect());
        fill(&mut client, "book:", 5000);
        run(&mut client, "SET book:text 1; HSET other title x; SELECT 1; HSET book:1 title x; SELECT 0");
        run(&mut client, DEFINE);
        run(&mut watcher, "WATCH book:7");
        client.send(&[encode(&["FT.DROPINDEX", "books", "DD"]), encode(&["DBSIZE"])].concat());
        assert_eq!(client.reply(), "+OK\r\n");
        assert_eq!(client.reply().int(), 2);
        run(&mut watcher, "MULTI; EXEC -> *-1");
        run(&mut client, "JSON.SET user:1 $ {}; FT.DROP users KEEPDOCS");
        replica.catch_up(&node);
        assert!(node.terminate().success());
        node.restart(&args);
        for copy in [&node, &replica] {
            run(&mut copy.connect(), "DBSIZE -> :3; FT._LIST -> *0; SELECT 1; DBSIZE -> :1");
        }
    }
}

#[test]
fn a_drop_ends_without_its_client_and_despite_writers() {
    let node = start(&[]);
    let mut client = node.connect();
    run(&mut client, DEFINE);
    fill(&mut client, "book:old", 5000);
    node.connect().begin("FT.DROPINDEX books DD");
    eventually("the index is gone", || {
        fill(&mut client, "book:new", 500);
        names(&node) == ["users"]
    });
    run(&mut client, "KEYS book:old* -> *0");
}

#[test]
fn a_pause_suspends_a_drop_and_a_demotion_ends_it() {
    let node = start(&[]);
    let [mut client, mut dropper] = [(); 2].map(|()| node.connect());
    run(&mut client, DEFINE);
    fill(&mut client, "book:", 20_000);
    dropper.begin("FT.DROPINDEX books DD");
    while client.run("DBSIZE").int() == 20_000 {}
    run(&mut client, "CLIENT PAUSE 60000 WRITE");
    let left = client.run("DBSIZE").int();
    std::thread::sleep(Duration::from_millis(300));
    let absent_primary = TcpListener::bind("127.0.0.1:0").unwrap();
    run(&mut client, &format!("REPLICAOF 127.0.0.1 {}; CLIENT UNPAUSE", absent_primary.local_addr().unwrap().port()));
    let expected = if names(&node).len() == 2 { "-READONLY" } else { "+OK" };
    assert!(dropper.reply().contains(expected));
    assert_eq!(client.run("DBSIZE").int(), left);
}

#[test]
fn the_ack_policy_applies_to_definitions() {
    let node = start(&["--ack-policy", "replicas", "1", "--ack-timeout", "50"]);
    let mut client = node.connect();
    fill(&mut client, "book:", 500);
    let script = "FT.CREATE a SCHEMA title TAG -> -UNCONFIRMED; FT.DROPINDEX a DD -> -UNCONFIRMED; DBSIZE -> :0";
    run(&mut client, script);
}

#[test]
fn transactions_and_scripts_see_each_change_at_once() {
    let (node, replica) = (start(&[]), start(&[]));
    replica.follow(&node);
    let mut client = node.connect();
    fill(&mut client, "book:", 500);
    let script = "MULTI; FT.CREATE a PREFIX 1 book: SCHEMA title TEXT; FT.DROPINDEX a DD; DBSIZE;
        FT.CREATE a PREFIX 1 book: SCHEMA title TEXT; HSET book:1 title x; EXEC -> *5 +OK +OK :0 +OK :1;
        EVAL return{redis.call('FT.DROPINDEX','a','DD'),redis.call('EXISTS',KEYS[1])} 1 book:1 -> *2 +OK :0;
        EVAL return(redis.call('FT.CREATE','b','SCHEMA','f','TAG')) 0 -> +OK";
    run(&mut client, script);
    replica.catch_up(&node);
    run(&mut replica.connect(), "DBSIZE -> :0; FT._LIST -> *1 $1 b");
}

#[test]
fn a_temporary_index_expires_on_the_primary_once_it_is_idle() {
    let (node, replica) = (start(&[]), start(&[]));
    replica.follow(&node);
    replica.catch_up(&node);
    let mut client = node.connect();
    fill(&mut client, "book:", 500);
    run(&mut client, "SET other 1; FT.CREATE brief TEMPORARY 3 PREFIX 1 book: SCHEMA title TEXT");
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(4) {
        run(&mut node.connect(), "FT.INFO brief");
        std::thread::sleep(Duration::from_millis(50));
    }
    run(&mut replica.connect(), "DBSIZE -> :501; FT._LIST -> *1");
    for copy in [&node, &replica] {
        eventually("the index expires", || names(copy).is_empty());
        run(&mut copy.connect(), "DBSIZE -> :1");
    }
    run(&mut client, "FT.CREATE long TEMPORARY 9999 SCHEMA a TAG; HSET h a 1; FT.DROPINDEX long; EXISTS h -> :0");
}

#[test]
fn definitions_need_permission_for_all_keys_with_their_prefixes() {
    let node = start(&[]);
    let mut client = node.connect();
    run(&mut client, DEFINE);
    let script = "FT.ALIASADD people users; ACL SETUSER r on nopass %R~book:* ~user:1 +@search +eval;
        ACL SETUSER w on nopass ~b* +@search; ACL SETUSER n on nopass ~* +@all -@search; AUTH n x; FT._LIST -> -NOPERM;
        AUTH r x; FT._LIST -> *1 $5 books; FT.CREATE new PREFIX 1 book:new: SCHEMA a TAG; FT.DROPINDEX new;
        FT.CREATE all SCHEMA a TAG -> -NOPERM; FT.CREATE two PREFIX 2 book: user:1 SCHEMA a TAG -> -NOPERM;
        FT.CREATE brief TEMPORARY 9 PREFIX 1 book: SCHEMA a TAG -> -NOPERM; FT.ALTER users SCHEMA ADD $.a TAG -> -NOPERM;
        FT.ALIASADD x users -> -NOPERM; FT.ALIASUPDATE people books -> -NOPERM; FT.ALIASDEL people -> -NOPERM;
        FT.INFO users -> -NOPERM; FT.DROPINDEX users -> -NOPERM; FT.DROPINDEX books DD -> -NOPERM; FT.DROP books -> -NOPERM;
        EVAL return(redis.pcall('FT.DROPINDEX','books','DD')) 0 -> -NOPERM; AUTH w x; FT.DROPINDEX books DD";
    run(&mut client, script);
    assert!(node.connect().run("ACL LOG").contains("user:1*"));
}

#[test]
fn a_full_node_only_drops() {
    let node = start(&[]);
    let mut client = node.connect();
    run(&mut client, DEFINE);
    run(&mut client, "HSET book:1 title x; CONFIG SET maxmemory 1");
    eventually("memory is full", || client.run("SET a 1").contains("-OOM"));
    let script = "FT.CREATE x SCHEMA a TAG -> -OOM; FT.ALTER books SCHEMA ADD a TAG -> -OOM; FT.DROPINDEX books DD;
        EXISTS book:1 -> :0";
    run(&mut client, script);
}

#[test]
fn the_files_of_redis_load_with_their_definitions() {
    for (name, file, expected) in [
        ("redis-7.4-search.rdb", "dump.rdb", ["docs", "empty", "items"]),
        ("redis-8.8-search.rdb", "dump.rdb", ["docs", "empty", "items"]),
        ("redis-8.8-search.aof", "appendonly.aof", ["docs", "items", "lasting"]),
    ] {
        let folder = folder_with(&fs::read(sample(name)).unwrap(), file);
        let aof = if file == "dump.rdb" { "no" } else { "yes" };
        let node = start(&["--dir", folder.path().to_str().unwrap(), "--appendonly", aof]);
        assert_eq!(names(&node), expected, "{name}");
        assert_eq!(node.info("unexpected_error_replies"), "0", "{name}");
        run(&mut node.connect(), "DEBUG RELOAD; FT.ALIASDEL current; FT.DROPINDEX items DD; EXISTS items:1 -> :0");
    }
}

#[test]
fn all_servers_load_our_snapshot_with_definitions() {
    let folder = folder_with(&fs::read(sample("coreslot-search.rdb")).unwrap(), "dump.rdb");
    let args = ["--dir", folder.path().to_str().unwrap(), "--save", ""];
    verify(&Node::start(&args));
    let servers: [fn(&[&str]) -> Node; 2] = [Node::redis, |args| Node::newer("valkey-server", args)];
    for start in servers {
        run(&mut start(&args).connect(), "HGET book:1 title -> $4 Dune");
    }
    let output = Command::new(program()).arg("check").arg(sample("coreslot-search.rdb")).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("2 search indexes"), "{output:?}");
}

#[test]
fn an_unreadable_definition_fails_the_load_unless_it_may_be_skipped() {
    use coreslot::data::rdb::{keyless::SEARCH_DEFINITION, write};
    for command in [&["FT.CREATE", "shapes", "SCHEMA", "a", "GEOSHAPE"][..], &["FLUSHALL"]] {
        let mut bytes = Vec::new();
        write::header(&mut bytes, 0);
        write::aux(&mut bytes, SEARCH_DEFINITION, &encode(command));
        write::aux(&mut bytes, SEARCH_DEFINITION, &encode(&["FT.CREATE", "good", "SCHEMA", "a", "TAG"]));
        write::end(&mut bytes);
        bytes.extend([0; 8]);
        let folder = folder_with(&bytes, "dump.rdb");
        let dir = folder.path().to_str().unwrap();
        let (status, log) = Node::refused(&["--dir", dir]);
        assert!(!status.success() && log.contains("cannot load a search index"), "{log}");
        assert_eq!(names(&Node::start(&["--dir", dir, "--rdb-skip-unsupported-keys", "yes"])), ["good"]);
    }
}

#[test]
fn a_replica_follows_the_stream_of_redis() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let replica = start(&["--replicaof", "127.0.0.1", &listener.local_addr().unwrap().port().to_string()]);
    let (mut stream, _) = listener.accept().unwrap();
    let mut requests = Client::over(stream.try_clone().unwrap());
    let snapshot = fs::read(sample("redis-8.8-search.rdb")).unwrap();
    for reply in ["+PONG", "+OK", "+OK", &format!("+FULLRESYNC {} 0\r\n${}", "a".repeat(40), snapshot.len())] {
        requests.reply();
        write!(stream, "{reply}\r\n").unwrap();
    }
    stream.write_all(&snapshot).unwrap();
    for line in [
        "SELECT 0",
        "_FT._CREATEIFNX new PREFIX 1 new: SCHEMA a TAG",
        "HSET new:1 a 1",
        "FT._DROPINDEXIFX new DD",
        "HSET new:2 a 1",
        "_FT._DROPIFX items",
        "_FT._DROPINDEXIFX docs _FORCEKEEPDOCS",
        "SET done 1",
    ] {
        stream.write_all(&encode(&Vec::from_iter(line.split(' ')))).unwrap();
    }
    eventually("the stream is applied", || replica.connect().run("EXISTS done") == ":1\r\n");
    run(&mut replica.connect(), "FT._LIST -> *1 $5 empty; EXISTS new:1 items:1 -> :0; EXISTS new:2 docs:1 -> :2");
    assert_eq!(replica.info("unexpected_error_replies"), "0");
}

#[test]
fn backups_and_aofs_restore_the_definitions() {
    let (source, folder) = (start(&["--appendonly", "yes", "--appendfsync", "always"]), tempfile::tempdir().unwrap());
    run(&mut source.connect(), DEFINE);
    fill(&mut source.connect(), "book:", 10);
    tool(&format!("backup localhost:{} {}", source.port(), folder.path().display()), &[]).unwrap();
    for path in [folder.path().to_owned(), source.folder().join("appendonlydir")] {
        let target = start(&[]);
        tool(&format!("restore localhost:{} {}", target.port(), path.display()), &[]).unwrap();
        verify(&target);
        run(&mut target.connect(), "DBSIZE -> :10; FT.DROPINDEX books DD; DBSIZE -> :0");
    }
}

#[test]
fn deprecated_commands_read_and_delete_documents() {
    let node = start(&[]);
    let replica = start(&["--replicaof", "127.0.0.1", &node.port().to_string()]);
    let mut client = node.connect();
    run(&mut client, "FT.GET books book:1 -> -books: no such index");
    run(&mut client, DEFINE);
    let script = "HSET book:1 title a; HSET book:2 title b year 2; HSET other title c; SET book:text x;
        JSON.SET user:1 $ {}; FT.GET shelf book:1 -> *2 $5 title $1 a; FT.GET users user:1 -> *0;
        FT.MGET books other book:text book:3 user:1 book:1 -> *5 $-1 $-1 $-1 $-1 *2 $5 title $1 a;
        FT.MGET former book:1 -> -former: no such index; FT.DEL gone book:1 -> -gone: no such index;
        FT.DEL books book:1 KEEP -> -ERR syntax error; SELECT 1; HSET book:1 title z; FT.GET books book:1 -> $-1; SELECT 0;
        ACL SETUSER r on nopass ~book:1 %R~book:2 +@search +auth; AUTH r x; FT.GET books book:2 -> *4;
        FT.DEL books book:2 -> -NOPERM; FT.MGET books book:1 other -> -NOPERM";
    run(&mut client, script);
    eventually("the replica has the documents", || replica.connect().run("FT.GET shelf book:2").contains("year"));
    run(
        &mut client,
        "FT.DEL shelf book:1 DD -> :1; FT.DEL books book:1 -> :0; AUTH default x; FT.SEARCH books * -> *3 :1",
    );
    eventually("the replica has deleted one", || replica.connect().run("EXISTS book:1") == ":0\r\n");
    let stats = replica.connect().run("INFO commandstats");
    assert!(stats.contains("cmdstat_del:calls=1,") && !stats.contains("ft.del"));
    run(&mut replica.connect(), "FT.DEL books book:2 -> -READONLY");
}

#[test]
fn deprecated_commands_are_routed_by_their_keys() {
    let nodes = [(); 2].map(|()| Node::start(&["--cluster-enabled", "yes"]));
    Node::form_cluster(&[&nodes[0], &nodes[1]], 2);
    let script = "FT.CREATE i SCHEMA t TAG; HSET b t x; FT.GET i b -> *2; FT.GET i a -> -MOVED 15495;
        FT.DEL i a -> -MOVED 15495; FT.MGET i b c -> -CROSSSLOT; FT.MGET i {b}1 b -> *2 $-1 *2";
    run(&mut nodes[0].connect(), script);
}

#[test]
fn default_dialect_has_two_names() {
    let others = ["--search-timeout", "500", "--rename-command", "CONFIG", "SETUP"];
    let node = start(&[&["--loadmodule", "redisearch.so", "NOGC", "DEFAULT_DIALECT", "3"][..], &others].concat());
    // Only dialect 1 accepts an unknown field.
    let script = "FT.CONFIG GET * -> *1 *2 +DEFAULT_DIALECT $1 3; FT.CREATE i SCHEMA t TEXT;
        FT.SEARCH i @x:y DIALECT 1 -> *1 :0; FT.SEARCH i @x:y -> -ERR Unknown field;
        SETUP SET search-default-dialect 1; FT.SEARCH i @x:y -> *1 :0;
        MULTI; FT.CONFIG SET default_dialect 2; EXEC -> *1 +OK; FT.EXPLAIN i @x:y -> -ERR Unknown field;
        FT.CONFIG SET DEFAULT_DIALECT 0 -> -ERR; FT.CONFIG SET DEFAULT_DIALECT 5 -> -ERR;
        FT.CONFIG SET DEFAULT_DIALECT -> -ERR FT.CONFIG needs; SETUP SET search-timeout 1 -> -ERR Unknown option;
        FT.CONFIG SET TIMEOUT 1 -> -ERR The option TIMEOUT is not; FT.CONFIG GET TIMEOUT -> -ERR The option TIMEOUT is not;
        SETUP GET search-* -> *2 $22 search-default-dialect $1 2;
        ACL SETUSER u on nopass +@search; AUTH u x; FT.CONFIG SET DEFAULT_DIALECT 1 -> -NOPERM;
        HELLO 3; FT.CONFIG GET DEFAULT_DIALECT -> %1 +DEFAULT_DIALECT $1 2";
    run(&mut node.connect(), script);
}

#[test]
fn explain_shows_the_tree() {
    let node = start(&[]);
    let mut client = node.connect();
    run(
        &mut client,
        "FT.CREATE i SCHEMA t TEXT u TEXT NOSTEM g TAG n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
    );
    let mut explain = |query: &str| {
        client.call(&["FT.EXPLAIN", "i", query, "DIALECT", "2", "PARAMS", "4", "v", "abcd", "g", "a\r\nb"]).text()
    };
    for (query, expected) in [
        ("*", "<WILDCARD>"),
        ("Running", "UNION {\n  running\n  +run(expanded)\n  run(expanded)\n}"),
        ("@u:running -he*", "INTERSECT {\n  @u:running\n  NOT{\n    PREFIX{he*}\n  }\n}"),
        ("\"one two\"=>{$weight: 2}", "EXACT {\n  one\n  two\n} => { $weight: 2; }"),
        ("@g:{$g} | @n:[(1 +inf]", "UNION {\n  TAG:@g {\n    a\\r\\nb\n  }\n  NUMERIC {1.000000 < @n <= inf}\n}"),
        ("%ab%=>[KNN 3 @v $v AS d]", "VECTOR {\n  FUZZY{ab}\n} => {K=3 nearest vectors in @v, yields distance as `d`}"),
    ] {
        assert_eq!(explain(query), format!("${}\r\n{expected}\n\r\n", expected.len() + 1));
    }
    let deep = "~(".repeat(100) + &"word ".repeat(2000) + &")".repeat(100);
    assert!(explain(&deep).starts_with("-ERR FT.EXPLAIN is limited"));
    run(&mut client, "FT.EXPLAINCLI i -@u:x -> *4 +NOT{ +  @u:x +} +; FT.EXPLAIN x * -> -x: no such index");
    run(&mut client, "ACL SETUSER u on nopass ~a* +@search; AUTH u x; FT.EXPLAIN i * -> -NOPERM");
}
