//! Hosts without io_uring, or with tight resource limits.

mod glibc;
mod seccomp;

mod version;

use crate::common::{Node, eventually};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

const WITHOUT_IO_URING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/lib/seccomp/without_io_uring.py");
const ARGS: [&str; 4] = ["--data-cores", "3", "--repl-diskless-sync-delay", "0"];

/// Exercises the sockets of the data cores and of the bus core.
fn assert_serves(node: &Node) {
    let (mut client, value) = (node.connect(), "x".repeat(1 << 20));
    assert_eq!(client.call(&["MSET", "a", "1", "b", &value, "c", "3"]), "+OK\r\n");
    assert_eq!(client.run("GET b").strings(), [value]);
    let replica = Node::start(&["--replicaof", &format!("localhost {}", node.port())]);
    eventually("the replica has the data", || replica.connect().run("DBSIZE") == ":3\r\n");
}

#[test]
fn io_uring_is_the_default_with_or_without_multishot() {
    for multishot in ["auto", "no"] {
        let node = Node::start(&[&ARGS[..], &["--io-uring-multishot", multishot]].concat());
        assert!(node.connect().run("INFO server").contains("multiplexing_api:io_uring"));
        assert_serves(&node);
    }
}

#[test]
fn any_setup_error_falls_back_to_epoll_with_one_log_line() {
    for error in ["EPERM", "ENOSYS", "EINVAL", "EOPNOTSUPP", "ENOMEM"] {
        let mut node = Node::spawn_under(&["python3", WITHOUT_IO_URING, error], &ARGS).ready();
        assert!(node.connect().run("INFO server").contains("multiplexing_api:epoll"));
        assert_serves(&node);
        assert!(node.terminate().success());
        let log = node.log();
        let lines: Vec<_> = log.lines().filter(|line| line.contains("io_uring")).collect();
        assert!(matches!(lines[..], [line] if line.contains("Using epoll") && line.contains("To enable it")), "{log}");
    }
}

#[test]
fn an_explicit_io_uring_does_not_fall_back() {
    let mut node = Node::spawn_under(&["python3", WITHOUT_IO_URING, "EPERM"], &["--io-backend", "io_uring"]);
    assert_eq!(node.wait().code(), Some(1));
    assert!(node.log().contains("io_uring is not permitted"));
}

#[test]
fn a_node_serves_with_64_kib_of_locked_memory() {
    assert_serves(&Node::spawn_under(&["prlimit", "--memlock=65536"], &ARGS).ready());
}

#[test]
fn address_space_limit_leaves_room_for_data() {
    let args = [&ARGS[..], &["--enable-debug-command", "yes"]].concat();
    let node = Node::spawn_under(&["prlimit", "--as=2147483648"], &args).ready();
    let mut client = node.connect();
    assert_eq!(client.run("DEBUG POPULATE 100000 small 1000"), "+OK\r\n");
    assert_eq!(client.run("DEBUG POPULATE 600 large 1000000"), "+OK\r\n");
    assert_eq!((client.run("DBSIZE").int(), client.run("STRLEN small:0").int()), (100_600, 1000));
}

#[test]
fn readiness_reaches_an_abstract_notify_socket() {
    let name = format!("coreslot-test-{}", std::process::id());
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    manager.set_nonblocking(true).unwrap();
    let _node = Node::start_supervised(&format!("@{name}"), &["--supervised", "auto"]);
    let mut message = [0; 7];
    eventually("the notification arrives", || manager.recv(&mut message).is_ok());
    assert_eq!(&message, b"READY=1");
}
