//! A node as a service of its machine: in the background, and under a service manager.

use crate::common::{Node, eventually};
use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

#[test]
fn a_node_in_the_background_has_its_own_session_and_leaves_its_number() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pid");
    let node = Node::start_in_background(&["--pidfile", path.to_str().unwrap(), "--logfile", "said"]);
    let pid = fs::read_to_string(&path).unwrap().trim().to_owned();
    let process = Background(&pid);
    let info = node.connect().call(&["INFO", "server"]);
    assert!(info.contains(&format!("process_id:{pid}\r\n")), "{info:?}");
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let (session, terminal) = (fields[3], fields[4]);
    let ours = fs::read_to_string("/proc/self/stat").unwrap();
    assert_ne!(Some(session), ours.rsplit(')').next().unwrap().split_whitespace().nth(3));
    assert_eq!(terminal, "0");
    let log = node.folder().join("said");
    eventually("it has a log", || fs::read_to_string(&log).unwrap().contains("Ready to accept connections"));
    drop(process);
    eventually("it takes its file with it", || !path.exists());
}

/// A process that is no child of this one; it ends with this value.
struct Background<'a>(&'a str);

impl Drop for Background<'_> {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0).status();
    }
}

#[test]
fn a_service_manager_hears_when_the_node_serves_and_when_it_ends() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let hear = || {
        let mut bytes = [0; 200];
        let length = manager.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    // As Debian starts redis-server, whose file has `daemonize yes`.
    let args = ["--daemonize", "yes", "--supervised", "systemd"];
    let mut node = Node::start_supervised(path.to_str().unwrap(), &args);
    assert_eq!(hear(), "READY=1\nSTATUS=Ready to accept connections\n");
    assert!(node.terminate().success());
    assert_eq!(hear(), "STOPPING=1\n");
}

#[test]
fn a_node_that_nobody_supervises_tells_nobody() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_nonblocking(true).unwrap();
    let mut node = Node::start_supervised(path.to_str().unwrap(), &["--supervised", "no"]);
    assert!(node.terminate().success());
    assert!(manager.recv(&mut [0; 200]).is_err());
}

#[test]
fn a_node_ends_with_its_data_saved_while_a_replica_is_synchronised() {
    let args = ["--save", "3600 1", "--repl-diskless-sync-delay", "0", "--rdb-key-save-delay", "500"];
    let mut primary = Node::start(&args);
    let mut client = primary.connect();
    (0..400).for_each(|number| _ = client.run(&format!("SET key:{number} x")));
    let replica = Node::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port())]);
    eventually("the transfer has begun", || primary.log().contains("Background RDB transfer started"));
    assert!(primary.terminate().success());
    primary.restart(&["--save", "3600 1"]);
    assert_eq!(primary.connect().run("DBSIZE"), ":400\r\n");
    drop(replica);
}
