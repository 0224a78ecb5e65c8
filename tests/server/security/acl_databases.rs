//! ACL database permissions are enforced on every execution path, and survive ACL SAVE and ACL LOAD.

use crate::common::client::Client;
use crate::common::{Node, eventually};

const DENIED: &str = "-NOPERM No permissions to access database\r\n";

fn log_in(node: &Node, rules: &str) -> Client {
    let mut client = node.connect();
    assert_eq!(client.run(&format!("ACL SETUSER u on >pw +@all ~* {rules}")), "+OK\r\n");
    assert_eq!(client.run("AUTH u pw"), "+OK\r\n");
    client
}

#[test]
fn commands_transactions_and_scripts_stay_in_the_allowed_databases() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut client = log_in(&node, "db=1,2");
    for line in ["GET k", "KEYS *", "SCAN 0", "FLUSHDB", "WATCH k", "MOVE k 1", "COPY k j DB 1"] {
        assert_eq!(client.run(line), DENIED, "{line}");
    }
    client.run("MULTI");
    client.run("SELECT 1");
    assert_eq!(client.run("SET k v"), "+QUEUED\r\n");
    assert_eq!(client.run("EXEC"), "*2\r\n+OK\r\n+OK\r\n");
    for line in ["SELECT 0", "FLUSHALL", "SWAPDB 1 3", "MOVE k 0", "COPY k j DB 2 REPLACE DB 0"] {
        assert_eq!(client.run(line), DENIED, "{line}");
    }
    assert_eq!(client.run("MOVE k 2"), ":1\r\n");
    assert!(client.call(&["EVAL", "server.call('select', 0)", "0"]).contains("access database"));
    assert_eq!(client.call(&["EVAL", "server.call('select', 2) return server.call('get', 'k')", "0"]), "$1\r\nv\r\n");
    assert!(client.run("INFO stats").contains("acl_access_denied_db:13\r"));
}

#[test]
fn a_blocked_command_loses_access_to_its_database() {
    let node = Node::start(&["--data-cores", "3"]);
    let (mut admin, mut client) = (node.connect(), log_in(&node, "db=0"));
    client.begin("BLPOP k 0");
    eventually("the client blocks", || admin.run("INFO clients").contains("total_blocking_keys:1\r"));
    admin.run("ACL SETUSER u db=1");
    admin.run("RPUSH k v");
    assert_eq!(client.reply(), DENIED);
}

#[test]
fn acl_load_restores_rules_and_disconnects_only_revoked_logins() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = Node::start(&["--aclfile", file.path().to_str().unwrap()]);
    let (mut admin, mut client) = (node.connect(), log_in(&node, "resetdbs (db=0,3 +get ~*)"));
    for line in ["ACL SAVE", "ACL SETUSER u alldbs", "ACL LOAD"] {
        assert_eq!(admin.run(line), "+OK\r\n");
    }
    assert_eq!(client.run("GET k"), "$-1\r\n");
    assert!(client.run("SET k v").contains("NOPERM"));
    assert!(admin.run("ACL GETUSER u").contains("db=0,3"));
    std::fs::write(file.path(), "user u on >changed +@all").unwrap();
    assert_eq!(admin.run("ACL LOAD"), "+OK\r\n");
    assert!(client.try_call(&["PING"]).is_err());
}
