//! The directives and server commands that were added in Valkey and Redis 8.

use crate::common::secure::Certificates;
use crate::common::{Node, eventually};
use std::fs;
use std::os::unix::fs::MetadataExt;

#[test]
fn a_certificate_authenticates_only_an_enabled_user() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--data-cores", "2"]);
    let mut admin = node.connect();
    for (change, expected) in [
        ("ACL SETUSER default off", "NOAUTH"),
        ("ACL SETUSER client on +@all", "NOAUTH"),
        ("CONFIG SET tls-auth-clients-user URI", "NOAUTH"),
        ("CONFIG SET tls-auth-clients-user CN", "$6\r\nclient"),
        ("ACL SETUSER client off", "NOAUTH"),
    ] {
        assert_eq!(admin.run(change), "+OK\r\n");
        assert!(files.connect(node.tls_port()).run("ACL WHOAMI").contains(expected), "{change}");
    }
    assert!(admin.run("ACL LOG").contains("tls-cert"));
}

#[test]
fn the_proxy_does_not_run_a_certificate_user_as_the_default_user() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--cluster-enabled", "yes", "--tls-auth-clients-user", "CN"]);
    let mut admin = node.connect();
    admin.run("CLUSTER ADDSLOTSRANGE 0 16383");
    eventually("the node serves requests", || admin.run("SET k secret") == "+OK\r\n");
    admin.run("ACL SETUSER client on +@all -get ~*");
    let mut client = files.connect(node.tls_port());
    assert_eq!(client.run("CLIENT ROUTE PROXY"), "+OK\r\n");
    let reply = client.call(&["EVAL", "return redis.call('get', KEYS[1])", "1", "k"]);
    assert!(reply.contains("WRONGPASS"), "{reply:?}");
}

#[test]
fn certificates_are_reloaded_once_they_are_complete() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--tls-auto-reload-interval", "1"]);
    let serial = || {
        let certificate = files.handshake(node.tls_port(), Some("client")).unwrap().ssl().peer_certificate().unwrap();
        certificate.serial_number().to_bn().unwrap().to_hex_str().unwrap().to_string()
    };
    let old = serial();
    fs::copy(files.path("client.crt"), files.path("node.crt")).unwrap();
    eventually("the key does not match", || node.log().contains("TLS reload failed"));
    assert_eq!(serial(), old);
    fs::copy(files.path("client.key"), files.path("node.key")).unwrap();
    eventually("the certificate is reloaded", || serial() != old);
    assert!(node.connect().run("INFO tls").contains(&format!("tls_server_cert_serial:{}\r", serial())));
}

#[test]
fn user_data_can_be_kept_out_of_the_log() {
    for (hide, count) in [("yes", 0), ("no", 2)] {
        let node = Node::start(&["--loglevel", "verbose", "--hide-user-data-from-log", hide]);
        let mut client = node.connect();
        client.run("CLIENT SETNAME s3cret");
        client.send(b"*2\r\n$6\r\ns3cret\r\n!\r\n");
        eventually("the error is logged", || node.log().contains("Protocol error"));
        assert_eq!(node.log().matches("s3cret").count(), count);
    }
}

#[test]
fn the_slow_log_hides_passwords_and_obeys_its_limits() {
    let node = Node::start(&["--slowlog-log-slower-than", "0"]);
    let mut client = node.connect();
    client.run("CONFIG SET primaryauth s3cret");
    client.run("CONFIG SET slowlog-entry-max-argc 3 slowlog-entry-max-string-len 5");
    client.run("RPUSH long-key a b c");
    let log = client.run("SLOWLOG GET");
    assert!(log.contains("primaryauth") && !log.contains("s3cret"), "{log:?}");
    assert!(log.contains("long-... (3 more bytes)") && log.contains("(3 more arguments)"), "{log:?}");
}

#[test]
fn only_an_import_source_sees_expired_keys() {
    let args = ["--data-cores", "3", "--import-mode", "yes", "--maxmemory-policy", "allkeys-lru"];
    for node in [Node::start(&args), Node::start_cluster(&args)] {
        let (mut source, mut other) = (node.connect(), node.connect());
        assert_eq!(source.run("CLIENT IMPORT-SOURCE ON"), "+OK\r\n");
        for key in 0..8 {
            source.run(&format!("SET {key} 1"));
            source.run(&format!("PEXPIREAT {key} 1"));
            assert_eq!(other.run(&format!("GET {key}")), "$-1\r\n");
            assert_eq!(source.run(&format!("INCR {key}")), ":2\r\n");
            assert_eq!(source.call(&["EVAL", "return redis.call('incr', KEYS[1])", "1", &key.to_string()]), ":3\r\n");
        }
        assert_eq!((source.run("KEYS *").strings().len(), other.run("KEYS *").strings().len()), (8, 0));
        assert_eq!(source.run("MGET a b").text(), other.run("MGET a b").text(), "routing is the same");
        assert_eq!(other.run("INCR 0"), ":1\r\n");
        other.run("CONFIG SET maxmemory 1");
        assert!(source.run("SET k v").contains("OOM"));
        assert_eq!(other.run("DBSIZE"), ":8\r\n");
        other.run("CONFIG SET maxmemory 0 import-mode no");
        eventually("the keys expire", || other.run("DBSIZE") == ":1\r\n");
    }
}

#[test]
fn running_and_scheduled_background_saves_can_be_cancelled() {
    let node = Node::start(&["--data-cores", "3", "--rdb-key-save-delay", "1000000", "--enable-debug-command", "yes"]);
    let mut client = node.connect();
    client.run("DEBUG POPULATE 1000");
    client.run("BGSAVE");
    assert_eq!(client.run("BGSAVE CANCEL"), "+Background saving cancelled\r\n");
    assert!(client.run("BGSAVE CANCEL").contains("not in progress"));
    client.run("BGREWRITEAOF");
    assert_eq!(client.run("BGSAVE SCHEDULE"), "+Background saving scheduled\r\n");
    assert_eq!(client.run("BGSAVE CANCEL"), "+Scheduled background saving cancelled\r\n");
    client.run("CONFIG SET rdb-key-save-delay 0");
    assert_eq!(client.run("SAVE"), "+OK\r\n");
    assert!(client.run("INFO persistence").contains("rdb_saves:1\r"));
}

#[test]
fn a_corrupt_aof_tail_is_discarded_only_within_the_limit() {
    let mut node = Node::start(&["--appendonly", "yes"]);
    node.connect().run("SET k v");
    node.terminate();
    let path = node.folder().join("appendonlydir/appendonly.aof.1.incr.aof");
    let intact = fs::read(&path).unwrap();
    fs::write(&path, [&intact[..], b"garbage!\r\n"].concat()).unwrap();
    node.relaunch(&["--appendonly", "yes", "--aof-load-corrupt-tail-max-size", "9"]);
    assert!(!node.wait().success());
    node.restart(&["--appendonly", "yes", "--aof-load-corrupt-tail-max-size", "10"]);
    assert_eq!(node.connect().run("GET k"), "$1\r\nv\r\n");
    assert_eq!(fs::read(&path).unwrap(), intact);
}

#[test]
fn the_unix_socket_gets_its_group() {
    // Use our own group unless we are root, because only root can assign a file to a group that it is not a member of.
    let own = fs::metadata("/proc/self").unwrap();
    let group = if own.uid() == 0 { 1 } else { own.gid() };
    let node = Node::start(&["--unixsocket", "socket", "--unixsocketgroup", &group.to_string()]);
    assert_eq!(fs::metadata(node.folder().join("socket")).unwrap().gid(), group);
    assert!(Node::refused(&["--unixsocket", "socket", "--unixsocketgroup", "no such"]).1.contains("not in /etc/group"));
}

#[test]
fn the_hash_seed_determines_the_key_order() {
    let [first, second, other] = ["a", "a", "b"].map(|seed| {
        let node = Node::start(&["--hash-seed", seed, "--enable-debug-command", "yes"]);
        node.connect().run("DEBUG POPULATE 200 {tag}");
        node.connect().run("SCAN 0 COUNT 100000").text()
    });
    assert!(first == second && first != other);
}

#[test]
fn evicting_a_client_with_a_command_in_flight_evicts_no_other_client() {
    let node = Node::start(&["--data-cores", "3", "--maxmemory-clients", "200000"]);
    let mut others = [(); 3].map(|()| node.connect());
    others.iter_mut().for_each(|other| assert_eq!(other.run("PING"), "+PONG\r\n"));
    let mut watcher = node.connect();
    // Pipeline the commands, so that a WATCH is in flight whenever the node measures this client's memory.
    let batch = |n| (0..10).map(|key| format!("WATCH {n:0500}:{key}\r\n")).collect::<String>();
    let mut watch = |n| watcher.try_send(batch(n).as_bytes()).is_ok() && (0..10).all(|_| watcher.try_reply().is_ok());
    assert!(!(0..1000).all(&mut watch));
    assert!(others[0].run("INFO stats").contains("evicted_clients:1\r"));
}
