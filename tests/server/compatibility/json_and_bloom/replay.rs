//! A replicated write has the effect that it had on its primary, or the replica reports an error. The primary is a mock, because
//! the reference servers have no modules.

use super::{await_reply, run};
use crate::common::Node;
use crate::common::client::{Client, encode};
use std::io::Write;
use std::net::TcpListener;

/// Redis's reply to the REPLCONF by which a replica identifies its primary.
const REDIS: &str = "-ERR Unrecognized REPLCONF option: version";
/// Valkey's reply. The results that are expected of Valkey follow from the source code of valkey-json.
const VALKEY: &str = "+OK";

/// Sends `writes` to replicas with 1 and 3 data cores. Checks whether they report divergence, and runs `script` on them.
fn replicate(identity: &str, writes: &[&[&str]], diverges: bool, script: &str) {
    for cores in ["1", "3"] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let primary = format!("127.0.0.1 {}", listener.local_addr().unwrap().port());
        // A writable replica stays connected after it diverges.
        let replica = Node::start(&["--data-cores", cores, "--replica-read-only", "no", "--replicaof", &primary]);
        let (mut stream, _) = listener.accept().unwrap();
        let mut requests = Client::over(stream.try_clone().unwrap());
        loop {
            let reply = match requests.reply() {
                request if request.contains("PSYNC") => break,
                request if request.contains("PING") => "+PONG",
                request if request.contains("version") => identity,
                _ => "+OK",
            };
            write!(stream, "{reply}\r\n").unwrap();
        }
        let snapshot = b"REDIS0010\xff\0\0\0\0\0\0\0\0";
        write!(stream, "+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), snapshot.len()).unwrap();
        stream.write_all(snapshot).unwrap();
        await_reply(&replica, "INFO replication", "master_link_status:up");
        writes.iter().for_each(|write| stream.write_all(&encode(write)).unwrap());
        stream.write_all(&encode(&["SET", "{k}done", "yes"])).unwrap();
        await_reply(&replica, "GET {k}done", "yes");
        run(&mut replica.connect(), script);
        await_reply(&replica, "INFO replication", &format!("replica_diverged:{}", u8::from(diverges)));
    }
}

/// Replicates a JSON.DEL of `path`. `expected` is the resulting document, or `None` if the replica must report an error.
fn delete(identity: &str, document: &str, path: &str, expected: Option<&str>) {
    let result = expected.unwrap_or(document);
    let script = format!("JSON.GET k -> ${} {result}", result.len());
    replicate(identity, &[&["JSON.SET", "k", "$", document], &["JSON.DEL", "k", path]], expected.is_none(), &script);
}

#[test]
fn word_operators_are_not_read_as_names() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    run(&mut client, r#"JSON.SET k $ [{"size":1,"in":[2]}]; JSON.GET k $[?(@size==1&&@.in[0]==2)].size -> $3 [1]"#);
    for condition in ["@ in ['a']", "@ nin [1,2]", "@ subsetof[1]", "@ anyof [1]", "$ noneof [1]", "@ sizeof$.n"] {
        let reply = client.call(&["JSON.GET", "k", &format!("$[?({condition})]")]);
        assert!(reply.contains("not supported"), "{condition}: {reply:?}");
    }
    delete(REDIS, r#"{"tags":["old"]}"#, r#"$.tags[?(@ in ["old"])]"#, None);
}

#[test]
fn a_tilde_is_part_of_a_name_or_an_error() {
    let script = r#"JSON.SET k $ {"o":{"a":1}}; JSON.GET k $.o~ -> -ERR; JSON.GET k $.o $.o~ -> -ERR; JSON.TYPE k $.o~ -> -ERR;
        JSON.DEL k $.o~ -> -ERR; JSON.SET k $[?(@~=='a')] 1 XX -> -ERR; JSON.GET k $.other~ -> $2 []; JSON.GET k $['o~'] -> $2 [];
        JSON.SET k $.o~ 2; JSON.GET k $.o~ -> $3 [2]; JSON.DEL k $.o~ -> :1"#;
    run(&mut Node::start(&[]).connect(), script);
    delete(REDIS, r#"[{"o":{"a":1}},2]"#, "$[?(@.o~ == 'a')]", None);
    delete(REDIS, r#"[{"o~":"a"},2]"#, "$[?(@.o~ == 'a')]", Some("[2]"));
}

#[test]
fn a_replicated_path_may_exceed_the_length_limit() {
    delete(REDIS, "[1,2]", &format!("$[{}0]", " ".repeat(16 << 20)), Some("[2]"));
}

#[test]
fn valkey_merges_a_wildcard_with_the_next_filter() {
    for (path, expected) in [("$[*][?(@>1)]", "[[3]]"), ("$.*.[?(@>1)]", "[[3]]"), ("$[*].[?(@>1)]", "[[]]")] {
        delete(VALKEY, "[2,[3]]", path, Some(expected));
    }
}

#[test]
fn valkey_descends_only_into_containers() {
    delete(VALKEY, r#"{"a":5,"b":[5]}"#, "$..[?(@>1)]", Some(r#"{"a":5,"b":[]}"#));
}

#[test]
fn conditions_of_valkey_apply_to_fewer_types() {
    delete(VALKEY, r#"[{"a":1},{"a":[1]}]"#, "$[?(@.a[?(@==1)])]", Some(r#"[{"a":1}]"#));
    delete(VALKEY, r#"{"o":{"a":[1]}}"#, "$.o[?(1==@.a[0])]", Some(r#"{"o":{"a":[1]}}"#));
    delete(VALKEY, "[null,1]", "$[?(@<=null)]", Some("[null,1]"));
}

#[test]
fn a_replicated_filter_may_exceed_the_parameter_limits() {
    let writes: [&[&str]; 2] =
        [&["BF.RESERVE", "{k}a", "0.2", "1100000000"], &["BF.INSERT", "{k}b", "EXPANSION", "40000", "ITEMS", "x"]];
    let script = "BF.INFO {k}a CAPACITY -> *1 :1100000000; BF.INFO {k}b EXPANSION -> *1 :40000;
        BF.RESERVE c 0.2 1100000000 -> -ERR capacity; BF.INSERT c EXPANSION 40000 ITEMS x -> -Bad expansion";
    replicate(REDIS, &writes, false, script);
}

#[test]
fn tildes_count_toward_the_work_limit() {
    let paths = String::from_iter((0..100).map(|number| format!(" $.{number}~")));
    let script = format!("JSON.SET k $ [\"{}\"]; JSON.GET k{paths} -> -ERR the JSON path is too", "x".repeat(1 << 20));
    run(&mut Node::start(&[]).connect(), &script);
}
