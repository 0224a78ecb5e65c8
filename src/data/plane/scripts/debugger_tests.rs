//! SCRIPT DEBUG on several cores.

use crate::testing::{Connection, Node, encode};
use coreslot_contract::settings::Settings;

const SCRIPT: &str =
    "redis.call('set',KEYS[1],'new')\nredis.call('rpush',KEYS[2],'x')\nreturn\tredis.call('get',KEYS[1])";

/// Creates a three-core node with a debugged script stopped before its first line. Returns the node, the debugging client and a
/// second client.
fn stopped(mode: &str) -> (Node, Connection, Connection) {
    let mut node = Node::new(3, 7, Settings::default());
    let (user, other) = (node.connect(0), node.connect(1));
    node.call(other, "SET a old PX 100000");
    assert_eq!(node.call(user, &format!("SCRIPT DEBUG {mode}")), "+OK\r\n");
    let stop = node.call(user, &format!("EVAL {SCRIPT} 2 a b"));
    assert_eq!(stop, "*2\r\n+* Stopped at 1, stop reason = step over\r\n+-> 1   redis.call('set',KEYS[1],'new')\r\n");
    (node, user, other)
}

#[test]
fn debug_mode_keeps_or_rolls_back_changes() {
    for (mode, value, list) in [("SYNC", "$3\r\nnew\r\n", ":1\r\n"), ("YES", "$3\r\nold\r\n", ":0\r\n")] {
        let (mut node, user, other) = stopped(mode);
        let step = node.call(user, "step");
        assert!(step.starts_with("*4\r\n+<redis> set a new\r\n+<reply> \"+OK\"\r\n+* Stopped at 2"), "{step}");
        assert_eq!(node.call(user, "continue"), "*1\r\n+<endsession>\r\n$3\r\nnew\r\n");
        assert_eq!(node.call(other, "GET a"), value);
        assert_eq!(node.call(other, "LLEN b"), list);
        let ttl = node.call(other, "PTTL a");
        assert_eq!(ttl, if mode == "YES" { ":100000\r\n" } else { ":-1\r\n" });
        node.assert_idle();
    }
}

#[test]
fn other_clients_wait_for_debug_session() {
    let (mut node, user, other) = stopped("SYNC");
    assert_eq!(node.call(other, "GET a"), "");
    let shown = node.call(user, "print KEYS");
    assert_eq!(shown, "*1\r\n+<value> {\"a\"; \"b\"}\r\n");
    node.disconnect(user);
    node.pass(1);
    node.settle();
    assert_eq!(node.take_replies(other), b"$3\r\nnew\r\n");
    node.assert_idle();
}

#[test]
fn script_that_fails_to_start_ends_the_debug_session() {
    let mut node = Node::new(1, 7, Settings::default());
    let user = node.connect(0);
    node.call(user, "SCRIPT DEBUG YES");
    let refused = node.call(user, "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0");
    assert_eq!(refused, "-ERR Please use EVAL instead of EVALSHA for debugging\r\n");
    node.send(user, &encode("EVAL return\t{ 0"));
    node.settle();
    let reply = node.take_replies(user);
    assert!(reply.starts_with(b"*1\r\n+<endsession>\r\n-ERR Error compiling script"), "{}", reply.escape_ascii());
    node.assert_idle();
}

#[test]
fn move_and_copy_are_rolled_back_in_the_target_database() {
    let mut node = Node::new(3, 7, Settings::default());
    let (user, other) = (node.connect(0), node.connect(1));
    node.call(other, "SET a old");
    node.call(user, "SCRIPT DEBUG YES");
    node.call(user, "EVAL redis.call('copy','a','b','db',1)\nreturn\tredis.call('move','a',1) 0");
    assert_eq!(node.call(user, "continue"), "*1\r\n+<endsession>\r\n:1\r\n");
    assert_eq!(node.call(other, "GET a"), "$3\r\nold\r\n");
    node.call(other, "SELECT 1");
    assert_eq!(node.call(other, "DBSIZE"), ":0\r\n");
}
