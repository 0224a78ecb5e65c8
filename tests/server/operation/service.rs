//! Running a node as a daemon or under a service manager.

use crate::common::{Node, eventually};
use crate::operation::manual::read;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

#[test]
fn daemon_detaches_and_writes_pid_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pid");
    let node = Node::start_in_background(&["--pidfile", path.to_str().unwrap(), "--logfile", "daemon.log"]);
    let pid = fs::read_to_string(&path).unwrap().trim().to_owned();
    let process = Daemon(&pid);
    let info = node.connect().call(&["INFO", "server"]);
    assert!(info.contains(&format!("process_id:{pid}\r\n")), "{info:?}");
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let (session, terminal) = (fields[3], fields[4]);
    let ours = fs::read_to_string("/proc/self/stat").unwrap();
    assert_ne!(Some(session), ours.rsplit(')').next().unwrap().split_whitespace().nth(3));
    assert_eq!(terminal, "0");
    let log = node.folder().join("daemon.log");
    eventually("readiness is logged", || fs::read_to_string(&log).unwrap().contains("Ready to accept connections"));
    drop(process);
    eventually("the PID file is removed", || !path.exists());
}

/// The PID of a daemon, which is terminated on drop.
struct Daemon<'a>(&'a str);

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        let _ = Command::new("kill").arg(self.0).status();
    }
}

#[test]
fn systemd_is_notified_of_readiness_and_shutdown() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let receive = || {
        let mut bytes = [0; 200];
        let length = manager.recv(&mut bytes).unwrap();
        String::from_utf8_lossy(&bytes[..length]).into_owned()
    };
    // These are the settings of Debian's redis-server service, whose configuration file has `daemonize yes`.
    let args = ["--daemonize", "yes", "--supervised", "systemd"];
    let mut node = Node::start_supervised(path.to_str().unwrap(), &args);
    assert_eq!(receive(), "READY=1\nSTATUS=Ready to accept connections\n");
    assert!(node.terminate().success());
    assert_eq!(receive(), "STOPPING=1\n");
}

#[test]
fn unsupervised_node_sends_no_notifications() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_nonblocking(true).unwrap();
    let mut node = Node::start_supervised(path.to_str().unwrap(), &["--supervised", "no"]);
    assert!(node.terminate().success());
    assert!(manager.recv(&mut [0; 200]).is_err());
}

#[test]
fn shutdown_saves_during_full_sync() {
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

#[test]
fn nothing_is_spooled_to_memory_by_default() {
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let memory = memory.path().to_str().unwrap();
    let node = Node::start(&["--dir", memory, "--enable-protected-configs", "yes"]);
    let spools = || node.connect().run("CONFIG GET repl-sync-spool-size").strings()[1] != "0";
    assert!(!spools());
    for (name, value, expected) in
        [("dir", "/var/tmp", true), ("dir", memory, false), ("repl-sync-spool-size", "1mb", true)]
    {
        assert_eq!(node.connect().call(&["CONFIG", "SET", name, value]), "+OK\r\n");
        assert_eq!(spools(), expected, "{name} {value}");
    }
}

#[test]
fn a_recreated_configuration_file_is_private() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let node = Node::start_with_file(file.path().to_str().unwrap(), &[]);
    fs::remove_file(&file).unwrap();
    assert_eq!(node.connect().run("CONFIG REWRITE"), "+OK\r\n");
    assert_eq!(file.path().metadata().unwrap().mode() & 0o777, 0o600);
}

/// Emulates the unit's command line, directory and umask. `scripts/check/package` runs it under systemd.
#[test]
fn the_unit_keeps_data_private_and_follows_dir() {
    let (root, unit) = (tempfile::tempdir().unwrap(), read("tuning/coreslot.service"));
    let path = root.path().to_str().unwrap();
    let unit = unit.replace("/var/lib/coreslot", path).replace("/etc/coreslot", path);
    let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).expect(name);
    assert_eq!(setting("StateDirectoryMode"), "0750");
    let command = setting("ExecStart").replace("/usr/local/bin/coreslot", "\"$0\"");
    let script = format!("umask {}; cd {}; exec {command} \"$@\"", setting("UMask"), setting("WorkingDirectory"));
    let start = || Node::spawn_under(&["sh", "-c", &script], &[]).ready();
    fs::write(root.path().join("coreslot.conf"), "enable-protected-configs yes").unwrap();
    fs::create_dir(root.path().join("other")).unwrap();
    let mut node = start();
    for line in ["SET a old", "SAVE", "CONFIG SET dir other", "CONFIG REWRITE", "SET a new", "SAVE"] {
        assert_eq!(node.connect().run(line), "+OK\r\n", "{line}");
    }
    assert_eq!(root.path().join("dump.rdb").metadata().unwrap().mode() & 0o777, 0o640);
    assert!(node.terminate().success());
    assert_eq!(start().connect().run("GET a").strings(), ["new"]);
}
