//! The plots and outage states of the status page, in Chromium.

use crate::common::{Node, eventually};
use crate::http::get;
use crate::manual::read;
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

/// A JavaScript mock node that answers the page's polls. It executes 500 commands per second, 2% of them in 66 µs. Its latency
/// histogram also contains a million slow calls from before the first poll. Poll 100 fails, and polls after the 200th get no
/// response.
const SCRIPTED_NODE: &str = r#"
let poll = 0;
performance.now = () => 2000 * poll;
window.fetch = async (path) => {
  if (path === "info" && ++poll === 100) throw new Error("down");
  if (poll > 200) await new Promise(() => {});
  const info = `total_commands_processed:${1000 * poll}\nused_memory:${1024 * (300 - poll)}`;
  const latency = `2:${975 * poll}\n66:${20 * poll}\n8454:${1e6 + 5 * poll}`;
  const findings = '{"status":"ok","findings":[],"not_checked":[],"nodes":[]}';
  return { ok: true, text: async () => ({ info, latency, findings })[path] ?? "" };
};
"#;

#[test]
fn plots_show_each_interval_of_the_last_five_minutes() {
    let dir = tempfile::tempdir().unwrap();
    for (name, prelude) in [("page.html", ""), ("page.js", SCRIPTED_NODE)] {
        let text = read(format!("src/node/http/page/{name}"));
        std::fs::write(dir.path().join(name), format!("{prelude}{text}")).unwrap();
    }
    let page = render(&format!("file://{}/page.html", dir.path().display()), 500);
    for label in [">500/s<", ">peak 500/s<", ">≤ 66 µs<", ">peak 250.0 KiB<"] {
        assert!(page.contains(label), "no {label} in {page}");
    }
    for (metric, end) in [("throughput", "L300.0,0.0"), ("p99", "L300.0,0.0"), ("memory", "L300.0,60.0")] {
        let (_, rest) = page.split_once(&format!("id=\"{metric}-line\" d=\"")).expect(metric);
        let (path, _) = rest.split_once('"').unwrap();
        assert!(path.starts_with("M0.0,0.0") && path.ends_with(end), "{metric}: {path}");
        assert_eq!(path.matches('M').count(), 2, "the failed poll leaves a gap: {path}");
    }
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
