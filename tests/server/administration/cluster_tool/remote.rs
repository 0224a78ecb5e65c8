//! Nightly backups: an S3 server on loopback, replicas, standalone servers, pruning and alerts.

use super::fleet::*;
use crate::common::writer::CounterWriter;
use crate::common::{Node, Ports, eventually, program};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// An S3 server with the bucket `bucket`.
struct S3 {
    child: Child,
    root: tempfile::TempDir,
    ports: Ports,
}

impl S3 {
    fn start() -> S3 {
        let (root, ports) = (tempfile::tempdir().unwrap(), Ports::reserve());
        fs::create_dir(root.path().join("bucket")).unwrap();
        // With `--dir-cache-time 0`, the server spins, and requests can take many seconds.
        let arguments =
            format!("serve s3 --config /dev/null --auth-key test-id,test-secret --addr 127.0.0.1:{}", ports.base());
        let spawn = |program| Command::new(program).args(arguments.split(' ')).arg(root.path()).spawn();
        // scripts/test installs a newer version under this name.
        let child = spawn("rclone-server").or_else(|_| spawn("rclone"));
        let server = S3 { child: child.expect("rclone 1.65 or later on PATH"), root, ports };
        eventually("S3 is served", || std::net::TcpStream::connect(("127.0.0.1", server.ports.base())).is_ok());
        server
    }

    /// Gives a command this endpoint and its keys, and turns credential discovery off.
    fn connect(&self, mut command: Command) -> Command {
        command
            .env_clear()
            .env("PATH", std::env::var("PATH").unwrap())
            .env("RCLONE_S3_ENDPOINT", format!("http://127.0.0.1:{}", self.ports.base()));
        command.envs([
            ("RCLONE_S3_ACCESS_KEY_ID", "test-id"),
            ("RCLONE_S3_SECRET_ACCESS_KEY", "test-secret"),
            ("RCLONE_S3_ENV_AUTH", "false"),
        ]);
        command.envs([
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("RCLONE_CONFIG", "/dev/null"),
            ("RCLONE_LOW_LEVEL_RETRIES", "1"),
        ]);
        command
    }

    fn run(&self, arguments: &str) -> Result<String, String> {
        outcome(&mut self.connect(coreslot(arguments)))
    }

    fn backups(&self) -> Vec<PathBuf> {
        backups(&self.root.path().join("bucket/nightly"))
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

fn coreslot(arguments: &str) -> Command {
    let mut command = Command::new(program());
    command.args(arguments.split_whitespace());
    command
}

fn backups(series: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::from_iter(series.read_dir().unwrap().map(|entry| entry.unwrap().path()));
    paths.retain(|path| path.read_dir().is_ok_and(|files| files.count() > 0));
    paths.sort();
    paths
}

fn url(backup: &Path) -> String {
    format!("s3://bucket/nightly/{}", backup.file_name().unwrap().display())
}

fn standalone() -> Node {
    Node::start(&["--repl-diskless-sync-delay 0", "--enable-debug-command yes", "--rdbcompression no"])
}

#[test]
fn replicas_are_backed_up_to_s3_and_restore_equal() {
    let (fleet, s3) = (Fleet::new(), S3::start());
    let (old, new) = (fleet.cluster(2, 1, &[]), fleet.cluster(1, 0, &[]));
    fill(&old, 300);
    let (writer, run) = (CounterWriter::paced(&old[0]), |line: String| outcome(&mut s3.connect(fleet.command(&line))));
    let backup = |node| run(format!("backup {} s3://bucket/nightly --keep 1 --from-replicas", at(node)));
    prints(backup(&new[0]), "has no replica in sync");
    prints(backup(&old[0]), "1 backups in s3://bucket/nightly are of other clusters");
    let (before, report) = (s3.backups(), backup(&old[3]).unwrap());
    assert!(old.iter().all(|node| report.contains(&format!("from {}", at(node))) != is_primary(node)), "{report}");
    writer.finish(&old[0]);
    let [foreign, own] = &s3.backups()[..] else { panic!("{report}") };
    assert!(*foreign == before[0] && *own > before[1]);
    prints(s3.run("check s3://bucket//nightly/"), "a backup of all slots, with 2300 keys");
    prints(s3.run(&format!("check {}/backup-0002.rdb", url(own))), "All files are valid");
    fails(run(format!("restore {} s3://bucket/nightly", at(&new[0]))), &url(own));
    fails(run(format!("backup {} {}", at(&old[0]), url(own))), "never overwritten");
    prints(run(format!("restore {} {}", at(&new[0]), url(own))), "restored 2300 keys");
    assert_eq!(contents(&new, "old:*"), contents(&old, "old:*"));
    // An older backup must not hide the damage.
    let mut rclone = s3.connect(Command::new("rclone"));
    let part = url(own).replace("s3://", ":s3:") + "/backup-0001.rdb";
    outcome(rclone.args(["deletefile", "--s3-provider=Other", &part])).unwrap();
    fails(s3.run("check s3://bucket/nightly"), "backup-0001.rdb");
}

#[test]
fn an_upload_that_is_cut_off_is_not_complete_and_prunes_nothing() {
    let (node, mut s3) = (standalone(), S3::start());
    let backup = format!("cluster backup {} s3://bucket/nightly --keep 1", plain(&node));
    node.connect().run_all("DEBUG POPULATE 3000 key 1000");
    prints(s3.run(&backup), "complete: 3000 keys");
    let start = |s3: &S3, syncs: &str| {
        let child = s3.connect(coreslot(&backup)).env("RCLONE_BWLIMIT", "300K").stdout(Stdio::null()).spawn().unwrap();
        eventually("the transfer begins", || node.info("sync_full") == syncs);
        std::thread::sleep(std::time::Duration::from_secs(1));
        child
    };
    let mut child = start(&s3, "2");
    child.kill().and_then(|()| child.wait()).unwrap();
    let [good, cut] = &s3.backups()[..] else { panic!("{:?}", s3.backups()) };
    fails(s3.run(&format!("check {}", url(cut))), "not finished");
    prints(s3.run("check --max-age 1h s3://bucket/nightly"), &url(good));
    prints(s3.run(&format!("{backup} --dry-run")), &format!("would then delete {}", url(cut)));
    fails(outcome(s3.connect(coreslot(&backup)).env("RCLONE_S3_SECRET_ACCESS_KEY", "wrong")), "403");
    fails(outcome(s3.connect(coreslot(&backup)).env("PATH", "/nowhere")), "apt-get install rclone");
    let mut child = start(&s3, "3");
    s3.child.kill().unwrap();
    assert!(!child.wait().unwrap().success());
    assert_eq!(Vec::from_iter(s3.backups().iter().map(|it| it.join("backup.json").exists())), [true, false, false]);
    prints(super::backup::check(good), "All files are valid");
}

#[test]
fn a_standalone_server_keeps_a_series_and_reports_its_age() {
    let ([node, replica, other], folder) = ([(); 3].map(|()| standalone()), tempfile::tempdir().unwrap());
    let run = |line: &str| outcome(coreslot(line).current_dir(&folder));
    let backup = |node, options| run(&format!("cluster backup {} series --keep 2 {options}", plain(node)));
    node.connect().run_all("SET a 1; SELECT 9; RPUSH b 1 2");
    replica.follow(&node);
    fails(backup(&node, "--metrics-file missing/a.prom"), "missing/a.prom");
    fails(run("check --max-age 1h series"), "no complete backup");
    [&other, &node, &node].into_iter().for_each(|node| prints(backup(node, ""), "complete"));
    let before = backups(&folder.path().join("series"));
    // A damaged backup does not count, and a file of the operator stays.
    ["backup-0001.rdb", "notes"].iter().for_each(|name| fs::write(before[2].join(name), "").unwrap());
    prints(backup(&node, "--from-replicas --metrics-file a.prom"), &format!("from {}", plain(&replica)));
    assert_eq!(Vec::from_iter(before.iter().map(|it| it.read_dir().unwrap().count())), [2, 2, 1]);
    assert!(
        fs::read_to_string(folder.path().join("a.prom"))
            .unwrap()
            .contains("coreslot_backup_keys{folder=\"series\"} 2\n")
    );
    prints(run("check --max-age 2d series"), "old");
    fails(run(&format!("check --max-age 1h {}", super::backup::SAMPLE)), "check the job");
    prints(run(&format!("cluster restore {} {}", plain(&other), before[1].display())), "restored 2 keys");
    assert_eq!(other.connect().run("DEBUG DIGEST").text(), node.connect().run("DEBUG DIGEST").text());
}

#[test]
fn a_proxy_port_is_not_taken_for_a_standalone_server() {
    let (ports, folder) = (Ports::reserve(), tempfile::tempdir().unwrap());
    let _node = Node::start_cluster(&["--proxy-port", &ports.base().to_string()]);
    fails(
        outcome(coreslot(&format!("cluster backup 127.0.0.1:{}", ports.base())).arg(folder.path())),
        "is a proxy port",
    );
}

#[test]
fn a_download_that_breaks_off_is_resumed() {
    let (node, s3, bin) = (standalone(), S3::start(), tempfile::tempdir().unwrap());
    node.connect().run_all("DEBUG POPULATE 300 key 1000");
    // This rclone fails after each 100 kB of a download.
    let script = r#"#!/bin/bash
        set -o pipefail; PATH=${PATH#*:}
        [[ $1 == cat ]] || exec rclone "$@"
        rclone "$@" | { head -c 100000; [[ $(wc -c) == 0 ]]; }"#;
    fs::write(bin.path().join("script"), script).unwrap();
    outcome(Command::new("install").args(["script", "rclone"]).current_dir(&bin)).unwrap();
    let path = format!("{}:{}", bin.path().display(), std::env::var("PATH").unwrap());
    let run = |line: &str| outcome(s3.connect(coreslot(line)).env("PATH", &path));
    prints(run(&format!("cluster backup {} s3://bucket/one", plain(&node))), "resuming");
    prints(run("check s3://bucket/one"), "with 300 keys");
}
