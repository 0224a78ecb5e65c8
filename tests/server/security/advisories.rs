//! Regression tests for Redis and Valkey security advisories that need real connections. The other advisories are tested in
//! `data/script/exploits.rs` and `data/plane/scripts/exploit_tests.rs`.

use crate::common::client::encode;
use crate::common::secure::Certificates;
use crate::common::{Node, eventually};

const OK: &str = "+OK\r\n";
const PONG: &str = "+PONG\r\n";

/// CVE-2026-27623.
#[test]
fn an_inline_command_may_follow_an_empty_request() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.send(b"*0\r\nPING\r\n*-1\r\nPING\r\n");
    assert_eq!([client.reply(), client.reply()], [PONG, PONG]);
}

/// CVE-2026-56684, CVE-2026-81934.
#[test]
fn a_tls_client_may_kill_others_that_have_pending_input() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "1"]);
    let mut clients = [(); 4].map(|()| files.connect(node.tls_port()));
    clients.iter_mut().for_each(|client| assert_eq!(client.run("PING"), PONG));
    node.freeze();
    eventually("the node is stopped", || node.is_stopped());
    clients[0].begin("CLIENT KILL TYPE normal");
    clients.iter_mut().for_each(|client| client.send(&encode(&["PING"]).repeat(1500)));
    node.signal("CONT");
    assert!(clients[0].reply().int() >= 3);
    (0..1500).for_each(|_| assert_eq!(clients[0].reply(), PONG));
}

/// CVE-2026-23479.
#[test]
fn blocked_clients_may_be_evicted_as_they_are_served() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut admin = node.connect();
    assert_eq!(admin.run("CLIENT NO-EVICT on"), OK);
    assert_eq!(admin.call(&["XADD", "source", "1", "field", &"x".repeat(16 << 20)]), "$3\r\n1-0\r\n");
    let mut readers = [(); 3].map(|()| node.connect());
    readers.iter_mut().for_each(|reader| reader.begin("XREAD BLOCK 0 STREAMS stream 0"));
    eventually("all readers block", || admin.run("INFO clients").contains("blocked_clients:3\r"));
    assert_eq!(admin.run("CONFIG SET maxmemory-clients 1mb"), OK);
    assert_eq!(admin.run("RENAME source stream"), OK);
    eventually("all readers are evicted", || admin.run("INFO stats").contains("evicted_clients:3\r"));
    assert_eq!(admin.run("XLEN stream"), ":1\r\n");
}

/// CVE-2026-125939, CVE-2026-125943, GHSA-fq2f-crmw-q97r.
#[test]
fn the_debugger_survives_failed_evals_disconnects_and_a_new_interpreter() {
    let node = Node::start(&["--data-cores", "1"]);
    for _ in 0..3 {
        let mut client = node.connect();
        assert_eq!(client.run("SCRIPT DEBUG SYNC"), OK);
        assert_eq!(node.connect().run("SCRIPT FLUSH"), OK);
        assert!(client.run("EVAL return(1) 0").contains("Stopped at 1"));
        for _ in 0..50 {
            assert!(client.run("eval error()").contains("<error>"));
            assert!(client.run("eval (").contains("<error>"));
            assert!(client.run("print x").contains("No such variable"));
        }
        drop(client);
        assert_eq!(node.connect().run("EVAL return(2) 0"), ":2\r\n");
    }
}

/// CVE-2023-41053, and fixes in Valkey 9.1.2 (HGETEX), Redis 7.2.16 (wrong arity) and Redis 8.10.2 (EXEC).
#[test]
fn key_permissions_cover_indirect_and_queued_access() {
    let node = Node::start(&["--data-cores", "2"]);
    let (mut admin, mut user) = (node.connect(), node.connect());
    assert_eq!(admin.run("ACL SETUSER user on nopass %R~hash ~own +@all"), OK);
    assert_eq!(user.run("AUTH user any"), OK);
    assert!(user.run("SORT_RO own BY secret*").contains("insufficient ACL permissions"));
    assert!(user.run("HGETEX hash EX 1 FIELDS 1 field").contains("NOPERM"));
    assert!(admin.run("ACL DRYRUN user EVAL script").contains("wrong number of arguments"));
    assert_eq!([user.run("MULTI"), user.run("SET own 1")], [OK, "+QUEUED\r\n"]);
    assert_eq!(admin.run("ACL SETUSER user resetkeys"), OK);
    assert!(user.run("EXEC").contains("NOPERM"));
    assert_eq!(admin.run("EXISTS own"), ":0\r\n");
}

/// Fixed in Valkey 9.1.2.
#[test]
fn aof_replay_ignores_the_permissions_of_the_default_user() {
    let mut node = Node::start(&["--appendonly", "yes"]);
    let mut client = node.connect();
    ["MULTI", "INCR a", "INCR a", "EXEC"].iter().for_each(|line| drop(client.run(line)));
    assert!(node.terminate().success());
    node.restart(&["--appendonly", "yes", "--user", "default", "on", "nopass", "~*", "+get", "+ping"]);
    assert_eq!(node.connect().run("GET a"), "$1\r\n2\r\n");
}
