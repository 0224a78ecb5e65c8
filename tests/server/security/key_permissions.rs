//! ACL key permissions are checked against the keys that a command actually accesses, at the time of the access.

use crate::common::client::Client;
use crate::common::{Node, eventually};

fn log_in(node: &Node, rules: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run(&format!("ACL SETUSER u reset on nopass {rules}")), "+OK\r\n");
    assert_eq!(client.run("AUTH u x"), "+OK\r\n");
    client
}

#[test]
fn repeated_options_and_keys_named_like_keywords_do_not_bypass_permissions() {
    let node = Node::start(&["--data-cores", "3"]);
    let (mut admin, mut user) = (node.connect(), log_in(&node, "+@all ~ok:* ~by ~limit ~STREAMS"));
    for line in ["GEOADD ok:g 13 38 m", "RPUSH ok:l 1", "XADD secret 1 f v", "XGROUP CREATE secret streams 0"] {
        admin.run(line);
    }
    for line in [
        "GEORADIUS ok:g 13 38 100 km STORE ok:d STORE secret",
        "GEORADIUS ok:g 13 38 100 km STOREDIST ok:d STOREDIST secret",
        "GEORADIUSBYMEMBER ok:g m 100 km STORE ok:d STORE secret",
        "SORT ok:l STORE ok:d STORE secret",
        "SORT ok:l STORE by STORE secret",
        "SORT ok:l STORE limit STORE secret",
        "XREADGROUP COUNT 1 GROUP streams ok:c STREAMS secret >",
        "XREADGROUP GROUP streams c CLAIM 0 STREAMS secret >",
    ] {
        assert!(user.run(line).starts_with(b"-NOPERM"), "{line}");
        assert!(
            user.run(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}")).contains("can't access"),
            "{line}"
        );
    }
    assert_eq!(admin.run("TYPE secret"), "+stream\r\n");
}

#[test]
fn a_blocked_command_is_checked_again_when_it_wakes() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut admin = node.connect();
    for keys in ["a", "b", "c", "d", "a b c d"] {
        for (rule, is_revoked) in [("resetkeys", true), ("-blpop", true), ("-get", false)] {
            let (mut user, key) = (log_in(&node, "+@all ~*"), &keys[..1]);
            user.begin(&format!("BLPOP {keys} 0"));
            eventually("the client blocks", || admin.run("INFO clients").contains("blocked_clients:1\r"));
            admin.run(&format!("ACL SETUSER u {rule}"));
            admin.run(&format!("LPUSH {key} x"));
            assert_eq!(user.reply().starts_with(b"-NOPERM"), is_revoked, "{keys}, {rule}");
            assert_eq!(admin.run(&format!("DEL {key}")).int(), i64::from(is_revoked), "{keys}, {rule}");
            assert_eq!(user.run("PING"), "+PONG\r\n");
        }
    }
    assert!(admin.run("INFO commandstats").contains("rejected_calls=10,"));
    assert!(admin.run("ACL LOG").contains("cmd=blpop"));
}

#[test]
fn a_cluster_node_checks_every_db_option_of_copy() {
    let node = Node::start_cluster(&[]);
    let mut client = node.connect();
    client.run("SET {k}a 1");
    assert!(client.run("COPY {k}a {k}b DB 1 DB 0").contains("not allowed in cluster mode"));
    assert_eq!(client.run("COPY {k}a {k}b DB 0 DB 0").int(), 1);
}
