//! ACL checks across cores.

use crate::testing::{Connection, Node, encode};
use coreslot_command::acl::Users;
use coreslot_contract::settings::Settings;
use std::sync::Arc;

/// Changes a user as the bus core does.
fn set(node: &mut Node, name: &str, rules: &str) {
    let mut users = Users::clone(node.planes[0].access.users());
    let rules: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    users.set(name.as_bytes(), &rules, false).unwrap_or_else(|error| panic!("{error}"));
    adopt(node, users);
}

fn adopt(node: &mut Node, users: Users) {
    let users = Arc::new(users);
    node.planes.iter_mut().for_each(|plane| plane.adopt_users(users.clone(), None));
}

fn is_connected(node: &Node, connection: Connection) -> bool {
    node.planes[connection.core].clients.get(connection.client).is_some()
}

const EXEC_REFUSED: &str = "-NOPERM ACLs rules changed between the moment the transaction was accumulated and the \
                                EXEC call. This command is no longer allowed for the following reason: no permission \
                                to touch the specified keys\r\n";

#[test]
fn permissions_apply_in_every_context() {
    for cores in [1, 3] {
        let mut node = Node::new(cores, 7, Settings::default());
        set(&mut node, "u", "on nopass +@all -get ~a* (+get ~b*)");
        let (admin, client) = (node.connect(0), node.connect(cores - 1));
        assert_eq!(node.call(client, "AUTH u x"), "+OK\r\n");
        assert_eq!(node.call(client, "ACL WHOAMI"), "$1\r\nu\r\n");
        assert_eq!(node.call(client, "SET a1 1"), "+OK\r\n");
        assert_eq!(
            node.call(client, "GET a1"),
            "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n"
        );
        assert_eq!(node.call(client, "GET b1"), "$-1\r\n");
        assert!(node.call(client, "SUBSCRIBE c").contains("one of the channels used as arguments"));
        let script = "EVAL return(redis.call('set','x','1')) 0";
        assert!(node.call(client, script).starts_with("-ERR The user executing the script can't access at least one"));
        assert_eq!(node.call(client, "EVAL return(redis.acl_check_cmd('get','b')) 0"), ":1\r\n");
        assert_eq!(node.call(client, "EVAL return(redis.acl_check_cmd('get','a')) 0"), "$-1\r\n");
        node.call(client, "MULTI");
        assert_eq!(node.call(client, "SET a2 1"), "+QUEUED\r\n");
        set(&mut node, "u", "resetkeys ~z");
        assert_eq!(node.call(client, "EXEC"), format!("*1\r\n{EXEC_REFUSED}"));
        let log = node.call(admin, "ACL LOG");
        for expected in ["\r\nlua\r\n", "\r\nmulti\r\n", "\r\ntoplevel\r\n", "\r\nchannel\r\n"] {
            assert!(log.contains(expected), "{expected:?} is not in {log:?}");
        }
        assert_eq!(node.call(admin, "ACL LOG RESET"), "+OK\r\n");
        assert_eq!(node.call(admin, "ACL LOG"), "*0\r\n");
    }
}

/// Commands that must wait for another core, at least when sent from some cores.
const CROSS_CORE_COMMANDS: [&str; 6] = [
    "SET b0 1",
    "MSET a0 1 b0 1 c1 1",
    "SORT a0 STORE c1",
    "FLUSHALL",
    "SWAPDB 0 1",
    "EVAL return(redis.call('set',KEYS[1],'1')) 1 b0",
];

#[test]
fn revocation_applies_to_commands_in_flight() {
    for line in CROSS_CORE_COMMANDS {
        let mut in_flight = 0;
        for (seed, core) in (0..5).flat_map(|seed| (0..3).map(move |core| (seed, core))) {
            let mut node = Node::new(3, seed, Settings::default());
            let (admin, client) = (node.connect(1), node.connect(core));
            node.call(admin, "SET kept 1");
            // Cover both unrestricted and restricted users.
            set(&mut node, "u", if seed % 2 == 0 { "on nopass +@all ~* &*" } else { "on nopass +@all -get ~*" });
            assert_eq!(node.call(client, "AUTH u x"), "+OK\r\n");
            node.send(client, &encode(line));
            if !node.take_replies(client).is_empty() {
                continue; // The command completed before the permission was revoked.
            }
            in_flight += 1;
            set(&mut node, "u", "-@all +ping");
            node.settle();
            let reply = String::from_utf8(node.take_replies(client)).unwrap();
            assert!(reply.starts_with('-'), "{line}, core {core}, seed {seed}: {reply}");
            assert_eq!(node.call(admin, "KEYS *"), "*1\r\n$4\r\nkept\r\n", "{line}, core {core}, seed {seed}");
            assert_eq!(node.call(client, "PING"), "+PONG\r\n");
            node.assert_idle();
        }
        assert!(in_flight > 0, "{line}");
    }
}

#[test]
fn rechecked_script_does_not_stall_pipeline() {
    for (seed, core) in (0..10).flat_map(|seed| (0..3).map(move |core| (seed, core))) {
        let mut node = Node::new(3, seed, Settings { cluster_enabled: true, ..Settings::default() });
        let client = node.connect(core);
        for change in ["on nopass +@all ~* &*", "-info", "+info"] {
            node.send(client, &encode("EVAL return(redis.call('incr',KEYS[1])) 1 b0"));
            set(&mut node, "u", change);
            node.send(client, &encode("INCR b0"));
        }
        node.settle();
        assert_eq!(node.take_replies(client), b":1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n", "core {core}, seed {seed}");
        node.assert_idle();
    }
}

#[test]
fn losing_user_or_channel_closes_client() {
    let mut node = Node::new(2, 3, Settings::default());
    set(&mut node, "u", "on nopass +@all allchannels");
    let connections: Vec<Connection> = (0..4).map(|number| node.connect(number % 2)).collect();
    let [default_user, subscriber, non_subscriber, pattern_subscriber] = connections[..] else { panic!("four") };
    for client in [subscriber, non_subscriber, pattern_subscriber] {
        node.call(client, "AUTH u x");
    }
    node.call(subscriber, "SUBSCRIBE kept");
    node.call(pattern_subscriber, "PSUBSCRIBE kept*");
    set(&mut node, "u", "resetchannels &kept");
    assert!(
        is_connected(&node, subscriber)
            && is_connected(&node, non_subscriber)
            && !is_connected(&node, pattern_subscriber)
    );
    let mut users = Users::clone(node.planes[0].access.users());
    users.remove(b"u");
    adopt(&mut node, users);
    assert!(
        is_connected(&node, default_user) && !is_connected(&node, subscriber) && !is_connected(&node, non_subscriber)
    );
}

#[test]
fn default_user_password_rejects_unauthenticated_clients() {
    let mut node = Node::new(1, 0, Settings::default());
    let before = node.connect(0);
    set(&mut node, "default", ">secret");
    let after = node.connect(0);
    assert_eq!(node.call(before, "PING"), "+PONG\r\n", "it connected before a password was required");
    assert_eq!(node.call(after, "PING"), "-NOAUTH Authentication required.\r\n");
    set(&mut node, "default", "nopass");
    assert_eq!(node.call(after, "PING"), "+PONG\r\n");
    set(&mut node, "default", "off");
    assert_eq!(node.call(after, "PING"), "-NOAUTH Authentication required.\r\n");
}
