//! A node ignores the same signals as Redis, such as SIGHUP from a closing terminal. SIGUSR1 makes it reload its ACL file and TLS
//! certificates.

use crate::common::secure::Certificates;
use crate::common::{Node, eventually, program};
use std::fs;
use std::process::{Child, Command, Stdio};

/// The signals that redis-server 7.0.15 ignores.
const HARMLESS: [&str; 3] = ["HUP", "PIPE", "ALRM"];

#[test]
fn ignores_same_signals_as_redis() {
    for mut node in [Node::redis(&[]), Node::start(&["--data-cores", "2"])] {
        let mut client = node.connect();
        assert_eq!(client.run("SET a 1"), "+OK\r\n");
        for _ in 0..20 {
            HARMLESS.iter().for_each(|signal| node.signal(signal));
            assert_eq!(client.run("GET a"), "$1\r\n1\r\n");
        }
        assert!(node.is_alive());
        assert!(node.terminate().success());
    }
}

#[test]
fn sigusr1_reloads_only_valid_acls_and_certificates() {
    let files = Certificates::make();
    let users = files.path("users.acl");
    fs::write(&users, "user default on nopass ~* &* +@all\n").unwrap();
    let node = Node::start_secure(&files, &["--aclfile", &users]);
    let reload = |expected: &str| {
        let before = node.log().matches(expected).count();
        node.signal("USR1");
        eventually(expected, || node.log().matches(expected).count() > before);
    };
    fs::write(&users, "user default on nopass ~* &* +@all\nuser alice on >secret ~* +get\n").unwrap();
    reload("SIGUSR1: ACL file reloaded");
    let mut client = node.connect();
    eventually("alice is known", || client.run("AUTH alice secret") == "+OK\r\n");
    fs::write(&users, "user default on nonsense\n").unwrap();
    reload("SIGUSR1: ACL reload failed; keeping the current users: ");
    assert_eq!(client.run("GET key"), "$-1\r\n");

    for kind in ["crt", "key"] {
        fs::copy(files.path(&format!("stranger.{kind}")), files.path(&format!("node.{kind}"))).unwrap();
    }
    assert!(files.handshake(node.tls_port(), Some("client")).is_ok());
    reload("SIGUSR1: certificates reloaded");
    assert!(
        files.handshake(node.tls_port(), Some("client")).is_err(),
        "the node now presents the untrusted certificate"
    );
    fs::write(files.path("node.crt"), "nonsense").unwrap();
    reload("SIGUSR1: TLS reload failed; keeping the current certificates: ");
}

#[test]
fn a_reload_never_removes_authentication() {
    const WARNING: &str = "aclfile overrides requirepass";
    for (cores, default) in [("1", ""), ("3", ""), ("3", "user default on nopass ~* &* +@all\n")] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, default).unwrap();
        let args = ["--data-cores", cores, "--aclfile", file.path().to_str().unwrap(), "--requirepass", "old"];
        let check = || Command::new(program()).args(args).arg("--check-config").output().unwrap().stdout;
        let node = Node::start(&args);
        assert!(node.log().contains(WARNING) && String::from_utf8_lossy(&check()).contains(WARNING));
        let is_open = || !node.connect().run("SET a 1").contains("NOAUTH");
        let mut admin = node.connect();
        admin.run("CONFIG SET requirepass secret");
        fs::write(&file, format!("{default}user alice on >pw\n")).unwrap();
        node.signal("USR1");
        eventually("the file is loaded", || admin.run("ACL USERS").contains("alice"));
        assert!(!is_open());
        assert_eq!(admin.run("AUTH secret"), "+OK\r\n");
        assert_eq!(admin.run("ACL LOAD"), "+OK\r\n");
        assert_eq!(is_open(), !default.is_empty(), "only an explicit nopass opens the node");
        admin.run("ACL SAVE");
        let effect = if is_open() { "clients need no password" } else { "that password is rejected" };
        assert!(String::from_utf8_lossy(&check()).contains(&format!("{WARNING} at startup, so {effect}")));
    }
}

#[test]
fn daemon_survives_sighup() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pid");
    let node = Node::start_in_background(&["--pidfile", path.to_str().unwrap()]);
    let pid = fs::read_to_string(&path).unwrap().trim().to_owned();
    let send = |signal: &str| Command::new("kill").args(["-s", signal, &pid]).status().unwrap().success();
    let mut client = node.connect();
    let survived = HARMLESS.iter().all(|signal| send(signal) && client.try_call(&["PING"]).is_ok());
    let terminated = send("TERM");
    assert!(survived && terminated);
    eventually("the PID file is removed", || !path.exists());
}

#[test]
fn a_hangup_is_harmless_before_the_configuration_is_read() {
    let program = std::env::var("CORESLOT").unwrap_or_else(|_| env!("CARGO_BIN_EXE_coreslot").to_string());
    // The process blocks while reading its configuration from standard input.
    let mut process = KillOnDrop(Command::new(program).arg("-").stdin(Stdio::piped()).spawn().unwrap());
    eventually("the signal handlers are installed", || {
        let status = fs::read_to_string(format!("/proc/{}/status", process.0.id())).unwrap();
        let bits = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            u64::from_str_radix(line.trim(), 16).unwrap_or(0)
        };
        let harmless = bits("SigIgn:") | bits("SigCgt:");
        [libc::SIGHUP, libc::SIGPIPE, libc::SIGALRM].iter().all(|signal| harmless & 1 << (signal - 1) != 0)
    });
    assert!(process.0.try_wait().unwrap().is_none());
}

/// A child process that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
