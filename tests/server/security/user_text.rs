//! Text from clients and peers cannot change the structure of the files and reports that contain it.

use crate::common::{Node, eventually};
use std::fs;

const RULES: &[&[&str]] = &[
    &["", "on"],
    &["it's\"", "~a\"b", "&c'd", "~é)"],
    &["parenthesis", "(~a) ~b +get)"],
    &["quotes", r#"("~a\"b" "&it's" "~\"x\"" +get)"#],
    &["star", "%RW~*", "~other"],
    &["argument", r#"("+echo|a +flushall\nuser intruder on nopass")"#],
];
const INJECTION: &str = "+echo|a +flushall\nuser intruder on nopass +@all";

fn define_users(node: &Node) {
    for rules in RULES {
        assert_eq!(node.connect().call(&[&["ACL", "SETUSER"], *rules].concat()), "+OK\r\n");
    }
}

#[test]
fn config_rewrite_preserves_special_characters() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    // Declaring the default user in the configuration adds `sanitize-payload` to its rules. The restarted node reads that
    // declaration from the rewritten file, so this node needs one too. Otherwise their ACL LIST replies would differ.
    let node = Node::start_with_file(path, &["--user", "default", "on", "nopass", "+@all"]);
    let mut client = node.connect();
    define_users(&node);
    assert_eq!(client.call(&["ACL", "SETUSER", "root-argument", INJECTION]), "+OK\r\n");
    assert_eq!(client.call(&["CONFIG", "SET", "http-bind", "a\nrequirepass\t\"b"]), "+OK\r\n");
    // The NUL byte makes resolving this host name fail without a DNS query.
    assert_eq!(client.call(&["REPLICAOF", "a b\0", "6379"]), "+OK\r\n");
    assert_eq!(client.run("CONFIG REWRITE"), "+OK\r\n");
    let restarted = Node::start_with_file(path, &[]);
    for command in ["CONFIG GET replicaof", "CONFIG GET http-bind", "ACL LIST", "ACL DRYRUN root-argument FLUSHALL"] {
        assert_eq!(restarted.connect().run(command), client.run(command), "{command}");
    }
}

#[test]
fn acl_save_preserves_permissions_or_fails() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let args = ["--aclfile", file.path().to_str().unwrap()];
    let node = Node::start(&args);
    let mut client = node.connect();
    define_users(&node);
    let before = client.run("ACL LIST");
    assert_eq!(client.run("ACL SAVE"), "+OK\r\n");
    assert_eq!(client.run("ACL LOAD"), "+OK\r\n");
    assert_eq!(client.run("ACL LIST"), before);
    let redis = Node::redis(&args);
    for command in ["ACL USERS", "ACL GETUSER quotes", "ACL GETUSER parenthesis"] {
        assert_eq!(redis.connect().run(command), client.run(command));
    }

    let saved = fs::read(file.path()).unwrap();
    assert_eq!(client.call(&["ACL", "SETUSER", "root-argument", INJECTION]), "+OK\r\n");
    assert!(client.run("ACL SAVE").contains("of user 'root-argument' contains whitespace"));
    assert_eq!(fs::read(file.path()).unwrap(), saved);
}

#[test]
fn info_and_client_list_cannot_be_forged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a\nforged:1");
    fs::write(&path, "").unwrap();
    let node = Node::start_with_file(path.to_str().unwrap(), &[]);
    let (mut client, mut replica) = (node.connect(), node.connect());
    assert!(client.run("INFO server").contains("a\\nforged:1\r\n"));

    assert_eq!(replica.call(&["REPLCONF", "ip-address", "a,lag=x\r\nforged:1"]), "+OK\r\n");
    replica.begin("PSYNC ? -1");
    eventually("the replica is listed", || client.run("INFO replication").contains("slave0:"));
    assert!(client.run("INFO replication").contains(r"slave0:ip=a\x2clag\x3dx\r\nforged:1,port="));

    client.call(&["EVAL", r"return redis.error_reply('A\255\27 text')", "0"]);
    assert!(client.run("INFO errorstats").contains(r"errorstat_A\xff\x1b:count=1"));

    let name = &b"u\xff\x1b"[..];
    assert_eq!(client.call(&[b"ACL", &b"SETUSER"[..], name, b"on", b"nopass", b"+@all"]), "+OK\r\n");
    assert_eq!(client.call(&[&b"AUTH"[..], name, b"x"]), "+OK\r\n");
    assert!(client.run("CLIENT INFO").contains(r" user=u\xff\x1b "));

    assert_eq!(client.call(&["REPLICAOF", "\0\r\nforged:1", "1"]), "+OK\r\n");
    assert!(client.run("INFO replication").contains(r"master_host:\x00\r\nforged:1"));
    assert!(!node.log().contains("\nforged"));
}

#[test]
fn announced_addresses_cannot_corrupt_nodes_conf() {
    let node = Node::start(&["--cluster-enabled", "yes"]);
    for directive in ["cluster-announce-ip", "cluster-announce-hostname"] {
        for value in ["a b", "a\nb", "a\rb", "a,b", "a@b", "a\0"] {
            assert!(node.connect().call(&["CONFIG", "SET", directive, value]).starts_with(b"-ERR"), "{value:?}");
        }
    }
}
