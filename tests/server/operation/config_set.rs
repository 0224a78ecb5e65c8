//! CONFIG SET takes effect at once on every core, or is refused.

use crate::common::client::Client;
use crate::common::{Node, eventually};
use std::net::TcpStream;

#[test]
fn config_set_requirepass_applies_to_new_connections() {
    let node = Node::start(&["--data-cores", "3"]);
    let mut client = node.connect();
    assert_eq!(client.run("CONFIG SET requirepass secret"), "+OK\r\n");
    assert_eq!(client.run("PING"), "+PONG\r\n");
    for _ in 0..6 {
        let mut other = node.connect();
        assert_eq!(other.run("GET a"), "-NOAUTH Authentication required.\r\n");
        assert!(other.run("AUTH wrong").starts_with(b"-WRONGPASS "));
        assert_eq!(other.run("AUTH secret"), "+OK\r\n");
        assert_eq!(other.run("GET a"), "$-1\r\n");
    }
    assert_eq!(client.run("CONFIG SET requirepass "), "+OK\r\n");
    assert_eq!(node.connect().run("GET a"), "$-1\r\n");
}

#[test]
fn config_set_port_keeps_connections() {
    for cores in ["1", "3"] {
        let node = Node::start(&["--data-cores", cores]);
        let mut client = node.connect();
        let (old, new) = (node.port(), node.spare_port(0));
        assert_eq!(client.run(&format!("CONFIG SET port {new}")), "+OK\r\n");
        for _ in 0..6 {
            assert_eq!(Client::connect(new).run("PING"), "+PONG\r\n");
        }
        assert!(TcpStream::connect(("127.0.0.1", old)).is_err(), "the old port is closed");
        assert!(client.run("INFO server").contains(&format!("tcp_port:{new}\r\n")));
        assert_eq!(client.run(&format!("CONFIG SET port {old}")), "+OK\r\n");
        assert_eq!(node.connect().run("PING"), "+PONG\r\n");
    }
}

#[test]
fn config_set_port_refuses_a_port_in_use() {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    let mut client = second.connect();
    assert_eq!(
        client.run(&format!("CONFIG SET port {}", first.port())),
        "-ERR CONFIG SET failed (possibly related to argument 'port') - Unable to listen on this port. Check server logs.\r\n"
    );
    assert_eq!(client.run("CONFIG GET port").strings(), ["port".to_owned(), second.port().to_string()]);
    assert_eq!(second.connect().run("PING"), "+PONG\r\n");
}

#[test]
fn failed_config_set_restores_the_listeners() {
    let (other, node) = (Node::start(&[]), Node::start_cluster(&["--data-cores", "2", "--bind", "127.0.0.1"]));
    let (mut client, new) = (node.connect(), node.spare_port(0));
    for change in [format!("port {new}"), "bind 127.0.0.2".into(), "data-cores 3".into()] {
        let reply = client.run(&format!("CONFIG SET {change} http-port {}", other.port()));
        assert!(reply.contains("Unable to bind the HTTP listener"), "{reply:?}");
        assert_eq!(node.connect().run("PING"), "+PONG\r\n");
        for address in [("127.0.0.1", new), ("127.0.0.2", node.port()), ("127.0.0.1", node.core_port(2))] {
            assert!(TcpStream::connect(address).is_err(), "{change} left {address:?} open");
        }
    }
}

#[test]
fn config_set_bind_changes_the_addresses() {
    let node = Node::start_cluster(&["--data-cores", "2", "--bind", "127.0.0.1"]);
    let mut client = node.connect();
    let connects = |address: &str, port: u16| TcpStream::connect((address, port)).is_ok();
    assert!(!connects("127.0.0.2", node.port()));
    assert_eq!(client.call(&["CONFIG", "SET", "bind", "127.0.0.1 127.0.0.2"]), "+OK\r\n");
    for port in [node.port(), node.core_port(0), node.core_port(1)] {
        assert!(connects("127.0.0.1", port) && connects("127.0.0.2", port), "port {port}");
    }
    assert_eq!(
        client.run("CONFIG SET bind 198.51.100.1"),
        "-ERR CONFIG SET failed (possibly related to argument 'bind') - Failed to bind to specified addresses.\r\n"
    );
    assert_eq!(Client::connect(node.core_port(1)).run("PING"), "+PONG\r\n");
}

#[test]
fn config_set_loglevel_applies_at_once() {
    let node = Node::start(&["--loglevel", "warning"]);
    let mut client = node.connect();
    assert_eq!(client.run("CONFIG SET loglevel debug"), "+OK\r\n");
    client.run("CONFIG SET timeout 100");
    eventually("the change is logged", || node.log().contains("timeout"));
}

#[test]
fn config_set_sets_all_directives_or_none() {
    let node = Node::start(&["--data-cores", "2"]);
    let mut client = node.connect();
    assert!(client.run("CONFIG SET maxclients 77 maxmemory nonsense").starts_with(b"-ERR CONFIG SET failed"));
    assert_eq!(client.run("CONFIG GET maxclients").strings(), ["maxclients", "10000"]);
    assert_eq!(client.run("CONFIG SET maxclients 77 maxmemory 1gb"), "+OK\r\n");
    assert_eq!(client.run("CONFIG GET maxclients").strings(), ["maxclients", "77"]);
    assert!(client.run("CONFIG SET databases 3").contains("can't set immutable config"));
}

#[test]
fn unix_socket_and_pid_file_are_removed_on_exit() {
    use std::os::unix::net::UnixStream;
    let mut node = Node::start(&["--data-cores", "3", "--unixsocket", "socket", "--pidfile", "pid"]);
    let socket = node.folder().join("socket");
    let folder = node.folder().to_owned();
    for _ in 0..6 {
        use std::io::{Read, Write};
        let mut stream = UnixStream::connect(&socket).expect("the Unix socket");
        stream.write_all(b"CLIENT INFO\r\nQUIT\r\n").expect("the write succeeds");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("replies");
        assert!(text.contains(&format!(" addr={}:0 ", socket.display())) && text.ends_with("+OK\r\n"), "{text}");
    }
    assert!(std::fs::read_to_string(folder.join("pid")).is_ok_and(|pid| pid.trim().parse::<u32>().is_ok()));
    assert!(node.terminate().success());
    assert!(!folder.join("socket").exists() && !folder.join("pid").exists());
}

#[test]
fn every_number_can_take_its_largest_value() {
    let node = Node::start(&["--data-cores", "2", "--appendonly", "yes"]);
    let mut client = node.connect();
    let mut accepted = 0;
    for pair in client.run("CONFIG GET *").strings().chunks(2) {
        let (name, old) = (&pair[0], &pair[1]);
        if old.parse::<i128>().is_err() || name == "data-cores" {
            continue;
        }
        for value in [u64::MAX, u64::MAX >> 1, u32::MAX.into(), u64::from(u32::MAX >> 1)] {
            if client.run(&format!("CONFIG SET {name} {value}")) == "+OK\r\n" {
                accepted += 1;
                assert!(client.run("INFO everything").contains("role:master"), "{name} {value}");
                client.run_all(&format!("CONFIG SET {name} {old}"));
            }
        }
    }
    assert!(accepted > 100, "only {accepted} values were accepted");
}

#[test]
fn a_cluster_name_is_one_printable_word() {
    let node = Node::start(&[]);
    let mut client = node.connect();
    client.run_all("CONFIG SET cluster-name namespace/release");
    for name in ["two words", "prod\r", "é", &"a".repeat(129)] {
        assert!(client.call(&["CONFIG", "SET", "cluster-name", name]).contains("at most 128 printable"), "{name}");
    }
    assert_eq!(client.run("CONFIG GET cluster-name").strings()[1], "namespace/release");
}

#[test]
fn a_protected_bus_port_needs_tls() {
    const REFUSAL: &str = "requires tls-cluster";
    let protected = ["--cluster-enabled yes", "--cluster-bus-port-protected-mode yes"];
    assert!(Node::refused(&protected).1.contains(REFUSAL));

    let files = crate::common::secure::Certificates::make();
    let node = Node::start_secure(&files, &[&protected[..], &["--tls-cluster yes"]].concat());
    let mut client = node.connect();
    assert!(client.run("CONFIG SET tls-cluster no").contains(REFUSAL));
    assert_eq!(client.run("CONFIG GET tls-cluster").strings()[1], "yes");

    let node = Node::start(&["--cluster-enabled yes", "--cluster-bus-port-protected-mode no"]);
    assert!(node.connect().run("CONFIG SET cluster-bus-port-protected-mode yes").contains(REFUSAL));
}

#[test]
fn every_load_of_a_certificate_warns_about_its_dates() {
    let files = crate::common::secure::Certificates::make();
    for (name, warning) in [("expired", "expired at 1970-01-01T00:00:01Z"), ("future", "is not valid until")] {
        let [cert, key] = ["crt", "key"].map(|kind| files.path(&format!("{name}.{kind}")));
        let node = Node::start_secure(&files, &[]);
        let warnings = || node.log().matches(warning).count();
        assert_eq!(warnings(), 0);
        node.connect().run_all(&format!("CONFIG SET tls-cert-file {cert} tls-key-file {key}"));
        eventually("CONFIG SET warns", || warnings() == 1);
        node.signal("USR1");
        eventually("a reload warns", || warnings() == 2);

        let node = Node::start_secure(&files, &["--tls-cert-file", &cert, "--tls-key-file", &key]);
        eventually("the start warns", || node.log().contains(warning));
    }
}
