//! The history and outage states of the status page, in Chromium.

use crate::common::writer::CounterWriter;
use crate::common::{Node, eventually};
use crate::operation::http::get;
use std::process::Command;

/// Returns the DOM after `seconds` of virtual time, which does not depend on the machine's load.
pub fn render(url: &str, seconds: u32) -> String {
    let profile = tempfile::tempdir().unwrap();
    let output = Command::new("chromium")
        .args(["--headless", "--no-sandbox", "--disable-background-networking", "--dump-dom"])
        .args(["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-component-update", "--disable-sync"])
        .arg(format!("--virtual-time-budget={seconds}000"))
        .arg(format!("--user-data-dir={}", profile.path().display()))
        .arg(url)
        .output();
    String::from_utf8_lossy(&output.expect("chromium on PATH: apt-get install chromium").stdout).into_owned()
}

/// A library that delays fdatasync once after the file `slow` appears.
const SLOW_DISK: &str = r#"
#include <sys/syscall.h>
#include <unistd.h>
int fdatasync(int file) { if (!unlink("slow")) sleep(1); return syscall(SYS_fdatasync, file); }
"#;

/// A script that computes for a second.
const SPIN: &str = "local function now() local t = redis.call('time') return t[1] + t[2] / 1e6 end
    local last = now() + 1 while now() < last do end";

fn history(port: u16) -> serde_json::Value {
    serde_json::from_str(get(port, "/history").split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Returns the cause and detail of each stall of at least 0.8 s, oldest first.
fn long_stalls(port: u16) -> Vec<String> {
    let history = history(port);
    let long =
        history["stalls"].as_array().unwrap().iter().rev().filter(|stall| stall["duration_ms"].as_u64() >= Some(800));
    long.map(|stall| format!("{} {}", stall["cause"], stall["detail"]).replace('"', "")).collect()
}

#[test]
fn a_page_that_is_opened_afterwards_shows_the_cause_of_each_stall() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("disk.c"), SLOW_DISK).unwrap();
    assert!(Command::new("cc").args(["-shared", "-fPIC", "disk.c"]).current_dir(&dir).status().unwrap().success());
    let args = ["--data-cores 2", "--appendonly yes", "--appendfsync always"];
    let node = Node::spawn_under(&["env", &format!("LD_PRELOAD={}/a.out", dir.path().display())], &args).ready();
    let (mut client, port, writer) = (node.connect(), node.spare_port(0), CounterWriter::paced(&node));
    client.run(&format!("CONFIG SET http-port {port}"));
    let expect = |cause: &str| eventually(cause, || long_stalls(port).iter().any(|stall| stall.starts_with(cause)));
    client.call(&["EVAL", SPIN, "1", "key"]);
    expect("slow_command EVAL");
    std::fs::write(node.folder().join("slow"), "").unwrap();
    expect("slow_fsync");
    node.signal("STOP");
    std::thread::sleep(std::time::Duration::from_millis(1200));
    node.signal("CONT");
    expect("process_paused");
    client.run_all("CLIENT PAUSE 1000 WRITE; SET key 1");
    expect("client_pause");
    writer.finish(&node);
    let (page, doctor) = (render(&format!("http://127.0.0.1:{port}/"), 1), client.run("LATENCY DOCTOR"));
    for cause in ["slow_command", "slow_fsync", "process_paused"] {
        assert!(
            page.contains(&format!("class=\"bad\">{cause}<")) && doctor.contains(&format!(" ms {cause}")),
            "{cause}: {doctor:?} {page}"
        );
    }
    assert_eq!([r#"<path class="stall" d="M"#, r#"<path d="M"#].map(|path| page.matches(path).count()), [6, 6]);
    assert!(!long_stalls(port).iter().any(|stall| stall.starts_with("queueing")), "{doctor:?}");
    let peak = |name: &str| {
        history(port)["series"][name].as_array().unwrap().iter().filter_map(|it| it.as_u64()).max().unwrap()
    };
    assert!(peak("max_us") >= 990_000 && peak("commands") > 0 && peak("memory_kib") > 0 && peak("clients") >= 2);
}

#[test]
fn waiting_on_purpose_is_not_a_stall_and_the_history_needs_a_login() {
    let node = Node::start(&["--data-cores 2", "--enable-debug-command yes"]);
    let (mut client, port) = (node.connect(), node.spare_port(0));
    client.run(&format!("CONFIG SET http-port {port}"));
    let mut tracker = node.connect();
    tracker.run_all("HELLO 3; CLIENT TRACKING ON; GET tracked");
    // This input has no reply, and the later invalidation is not one.
    tracker.send(b"\r\n");
    std::thread::scope(|scope| {
        for line in
            ["BLPOP a 1", "BLPOP b 1", "BLPOP a b c d 1", "XREAD BLOCK 1000 STREAMS s $", "SET k v; WAIT 1 1000"]
        {
            scope.spawn(|| node.connect().run_all(line));
        }
    });
    client.run_all("SET tracked 1");
    assert!(tracker.reply().contains("invalidate"));
    client.run_all("DEBUG SLEEP 1; LATENCY DOCTOR");
    let own = || {
        Vec::from_iter(long_stalls(port).into_iter().filter(|it| it.starts_with("slow_") || it.starts_with("queue")))
    };
    eventually("the sleep is recorded", || own().iter().any(|it| it.contains("DEBUG")));
    assert_eq!(own().len(), 1, "{:?}", own());
    assert!(get(port, "/history?seconds=-1").starts_with("HTTP/1.1 400 "));
    assert!(get(port, "/history?seconds=4294967295&until=0").contains(r#""stalls":[]"#));
    client.run("CONFIG SET requirepass secret");
    assert!(get(port, "/history").starts_with("HTTP/1.1 401 "));
}

#[test]
fn the_latency_route_counts_each_call_once_and_omits_polling() {
    let node = Node::start(&["--enable-debug-command", "yes"]);
    let (mut client, port) = (node.connect(), node.spare_port(0));
    client.run(&format!("CONFIG SET http-port {port}"));
    let calls_above = |microseconds: u64| -> u64 {
        let response = get(port, "/latency");
        let buckets = response.split_once("\r\n\r\n").unwrap().1.lines().map(|line| line.split_once(':').unwrap());
        let slower = buckets.filter(|(bound, _)| bound.parse::<u64>().unwrap() > microseconds);
        slower.map(|(_, calls)| calls.parse::<u64>().unwrap()).sum()
    };
    let before = calls_above(0);
    for command in ["DEBUG SLEEP 0", "DEBUG SLEEP 0.05", "SLOWLOG LEN"] {
        client.run(command);
    }
    assert_eq!(calls_above(0) - before, 2);
    assert!(calls_above(40_000) >= 1);
    client.run("CONFIG SET requirepass secret");
    assert!(get(port, "/latency").starts_with("HTTP/1.1 401 "));
}

#[test]
fn the_headline_reports_oom() {
    let node = Node::start(&[]);
    let (mut client, port) = (node.connect(), node.spare_port(0));
    client.run(&format!("CONFIG SET http-port {port} maxmemory 2mb"));
    assert!(get(port, "/findings").contains(r#""status":"ok""#));
    let value = "x".repeat(1000);
    assert!((0..9000).any(|key| client.run(&format!("SET {key} {value}")).starts_with(b"-OOM")));
    drop(client);
    let page = render(&format!("http://127.0.0.1:{port}/"), 1);
    for shown in [r#"class="bad">Primary: writes fail with OOM"#, "config set maxmemory", "<title>! "] {
        assert!(page.contains(shown), "no {shown} in {page}");
    }
}

#[test]
fn the_headline_reports_that_the_cluster_is_down() {
    let mut nodes =
        ["<i>a", "<i>b"].map(|zone| Node::start(&["--cluster-enabled", "yes", "--availability-zone", zone]));
    Node::form_cluster(&nodes.each_ref(), 2);
    let (mut client, port) = (nodes[0].connect(), nodes[0].spare_port(0));
    client.run(&format!("CONFIG SET http-port {port} cluster-node-timeout 500"));
    eventually("the peer's zone is known", || get(port, "/findings").contains("losing zone _i_b"));
    nodes[1].terminate();
    eventually("the cluster is down", || client.run("GET b").starts_with(b"-CLUSTERDOWN"));
    let page = render(&format!("http://127.0.0.1:{port}/"), 1);
    let identity = concat!("version ", env!("CARGO_PKG_VERSION"), ", zone &lt;i&gt;a");
    for shown in [r#"class="bad">Primary: the cluster is down"#, "coreslot cluster recover", identity, "<td>_i_b<"] {
        assert!(page.contains(shown), "no {shown} in {page}");
    }
}
