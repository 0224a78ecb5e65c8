//! `coreslot check` detects corrupt data files, and `coreslot top` shows a cluster's activity.

use crate::common::{Node, eventually};
use std::fs;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

/// Runs a tool. Returns whether it succeeded, and what it printed.
fn run(args: &[&str]) -> (bool, String) {
    let program = std::env::var("CORESLOT").unwrap_or_else(|_| env!("CARGO_BIN_EXE_coreslot").to_string());
    let output = Command::new(program).args(args).env_remove("REDISCLI_AUTH").output().expect("the tool starts");
    let (printed, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    (output.status.success(), printed.into_owned() + &errors)
}

/// Runs `coreslot check` on a directory. Returns whether it succeeded, and its output.
fn check(folder: &Path) -> (bool, String) {
    run(&["check", folder.to_str().expect("a path in UTF-8")])
}

#[test]
fn top_lists_nodes_and_connection_errors() {
    let mut nodes: Vec<Node> = (0..2).map(|_| Node::start(&["--cluster-enabled", "yes"])).collect();
    Node::form_cluster(&nodes.iter().collect::<Vec<_>>(), 2);
    let addresses: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port())).collect();
    let line = |text: &str, address: &str| {
        let line = text.lines().find(|line| line.starts_with(address)).unwrap_or_else(|| panic!("{address} in {text}"));
        line.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    let (succeeded, text) = run(&["top", &addresses[0]]);
    assert!(succeeded && text.starts_with("coreslot top: 2 nodes, "), "{text}");
    for address in &addresses {
        let cells = line(&text, address);
        assert!(cells[1] == "primary" && cells.contains(&"8192".to_owned()), "{cells:?}");
    }
    nodes[1].terminate();
    let (succeeded, text) = run(&["top", &addresses[0]]);
    assert!(succeeded && text.contains(", 1 unreachable") && text.contains("refused"), "{text}");
    nodes[0].connect().run("CONFIG SET requirepass secret");
    let (succeeded, text) = run(&["top", &addresses[0]]);
    assert!(!succeeded && text.contains("NOAUTH"), "{text}");
}

#[test]
fn top_reports_outages_over_tls() {
    let files = crate::common::secure::Certificates::make();
    let node = Node::start_secure(&files, &["--cluster-enabled", "yes", "--availability-zone", "north"]);
    node.connect().run("CONFIG SET maxmemory 1 requirepass secret");
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|name| files.path(name));
    let address = format!("127.0.0.1:{}", node.tls_port());
    let (succeeded, text) =
        run(&["top", &address, "--once", "-a", "secret", "--tls", "--cacert", &ca, "--cert", &cert, "--key", &key]);
    for shown in ["CLUSTER DOWN\n", "writes fail with OOM", "north", env!("CARGO_PKG_VERSION")] {
        assert!(succeeded && text.contains(shown), "no {shown} in {text}");
    }
}

#[test]
fn top_exits_on_sighup() {
    let unresponsive = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = unresponsive.local_addr().unwrap().to_string();
    // Restore the default action of SIGHUP, which is ignored if the tests run under nohup.
    let mut top = Command::new("env")
        .args(["--default-signal=HUP", env!("CARGO_BIN_EXE_coreslot"), "top", &address])
        .spawn()
        .unwrap();
    let _connection = unresponsive.accept().unwrap();
    assert!(Command::new("sh").args(["-c", &format!("kill -HUP {}", top.id())]).status().unwrap().success());
    assert_eq!(top.wait().unwrap().signal(), Some(libc::SIGHUP));
}

/// Modifies the file `name` in `folder`.
fn edit(folder: &Path, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(folder.join(name)).expect("the file");
    change(&mut bytes);
    fs::write(folder.join(name), bytes).expect("the file");
}

#[test]
fn check_reports_contents_and_corruption_offsets() {
    let mut node = Node::start(&["--cluster-enabled", "yes", "--appendonly", "yes"]);
    let mut client = node.connect();
    assert_eq!(client.run("CLUSTER ADDSLOTSRANGE 0 16383"), "+OK\r\n");
    eventually("the node serves", || client.run("SET a 1") == "+OK\r\n");
    client.run("SET b 1 EX 1000");
    client.run("SAVE");
    client.run("BGREWRITEAOF");
    eventually("the AOF rewrite completes", || client.run("INFO persistence").contains("aof_rewrite_in_progress:0"));
    client.run("SET c 1");
    client.run("SET d 1");
    assert!(node.terminate().success());
    let folder = node.folder();
    let (valid, text) = check(folder);
    let snapshot = "by version 7.0.15: 2 keys, db0: 2, 1 with a TTL\n";
    assert!(valid && text.matches(snapshot).count() == 2 && text.ends_with("All files are valid.\n"), "{text}");
    assert!(text.contains("a primary with 16384 slots, in a cluster of 1\n"), "{text}");
    let incr = text.lines().find(|line| line.contains(".incr.aof")).expect("the incremental AOF").to_owned();
    assert!(incr.ends_with(" commands and transactions"), "{incr}");

    let log = incr.split_whitespace().next().expect("a name").to_owned();
    edit(folder, &log, |bytes| bytes.truncate(bytes.len() - 3));
    let (valid, text) = check(folder);
    assert!(valid && text.contains("an incomplete tail of "), "{text}");
    let (manifest, next) = ("appendonlydir/appendonly.aof.manifest", folder.join("appendonlydir/next.aof"));
    edit(folder, manifest, |bytes| bytes.extend(b"file next.aof seq 9 type i\n"));
    for (next_contents, is_valid) in [("*1\r\n$4\r\nPING\r\n", false), ("", true)] {
        fs::write(&next, next_contents).expect("a file after the truncated one");
        assert_eq!(check(folder).0, is_valid, "{next_contents:?}");
    }
    edit(folder, &log, |bytes| bytes[0] = b'!');
    let (valid, text) = check(folder);
    assert!(!valid && text.contains("DAMAGED: invalid data after byte 0"), "{text}");

    edit(folder, "dump.rdb", |bytes| bytes.truncate(40));
    let (_, text) = check(folder);
    assert!(text.contains("DAMAGED: truncated at byte "), "{text}");
    edit(folder, "nodes.conf", |bytes| *bytes = b"nonsense\n".to_vec());
    assert_eq!(check(folder).1.matches("DAMAGED: ").count(), 3, "{text}");
}

#[test]
fn check_reads_redis_directory() {
    let node = Node::redis(&["--appendonly", "yes"]);
    let mut client = node.connect();
    client.run("SELECT 3");
    client.run("RPUSH list a b c");
    client.run("SAVE");
    let (valid, text) = check(node.folder());
    assert!(valid && text.contains(": 1 keys, db3: 1, 0 with a TTL\n"), "{text}");
}

#[test]
fn check_fails_without_data_files() {
    let empty = tempfile::tempdir().expect("a folder");
    let (valid, text) = check(empty.path());
    assert!(!valid && text.contains("would start empty"), "{text}");
    assert!(run(&["--check-data", "--dir", empty.path().to_str().unwrap()]).0, "a new node may start empty");
    fs::write(empty.path().join("night.tar.gz"), [0x1f, 0x8b]).unwrap();
    let (valid, text) = check(empty.path());
    assert!(!valid && text.contains("not checked: night.tar.gz"), "{text}");
    assert!(!check(Path::new("/no/such/folder")).0);
}

#[test]
fn python_scripts_print_usage() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = ["scripts", "scripts/measure", "tuning"].map(|folder| fs::read_dir(root.join(folder)).expect(folder));
    let is_python = |path: &std::path::PathBuf| {
        !path.is_symlink() && fs::read(path).is_ok_and(|text| text.starts_with(b"#!/usr/bin/env python3"))
    };
    let scripts: Vec<_> =
        files.into_iter().flatten().map(|file| file.expect("a file").path()).filter(is_python).collect();
    assert!(scripts.len() > 10, "{scripts:?}");
    for script in scripts {
        let output = Command::new(&script).arg("--help").output().expect("python3");
        let printed = String::from_utf8_lossy(&output.stderr);
        let help = String::from_utf8_lossy(&output.stdout).to_lowercase();
        assert!(output.status.success() && help.contains("usage:"), "{}: {printed}", script.display());
    }
}
