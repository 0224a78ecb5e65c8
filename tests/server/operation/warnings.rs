//! Trouble is visible before it happens, and after a crash.

use crate::common::secure::Certificates;
use crate::common::{Node, Ports, eventually};
use crate::operation::http::{get, metric};

#[test]
fn certificates_that_will_fail_are_reported() {
    let files = Certificates::make();
    let node = Node::start_secure(&files, &["--tls-replication yes"]);
    let port = node.spare_port(0);
    let mut client = node.connect();
    client.run_all(&format!("CONFIG SET http-port {port}"));
    for (name, problem) in
        [("expiring", "expires soon"), ("expired", "has expired"), ("server-only", "clientAuth"), ("node", "")]
    {
        let [cert, key] = ["crt", "key"].map(|kind| files.path(&format!("{name}.{kind}")));
        client.run_all(&format!("CONFIG SET tls-cert-file {cert} tls-key-file {key}"));
        let findings = get(port, "/findings");
        assert!(findings.contains(problem) && findings.contains("certificate") != problem.is_empty(), "{findings}");
        let page = get(port, "/metrics");
        assert_eq!(metric(&page, "coreslot_tls_cert_problem") == 0.0, problem.is_empty());
        let seconds = metric(&page, "coreslot_tls_cert_expires_in_seconds{role=\"server\"}");
        assert_eq!(seconds > 86_400.0, name != "expired");
    }
}

#[test]
fn stalls_are_metrics_and_survive_a_kill() {
    let ports = Ports::reserve();
    let port = ports.base();
    let args = ["--enable-debug-command yes", &format!("--http-port {port}")];
    let mut node = Node::start(&args);
    assert!(get(port, "/history?previous").starts_with("HTTP/1.1 404"));
    node.connect().run_all("DEBUG SLEEP 0.3");
    eventually("the stall is counted", || {
        let page = get(port, "/metrics");
        let totals = page.lines().filter(|line| line.starts_with("coreslot_stall_seconds_total{"));
        totals.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum::<f64>() >= 0.3
    });
    assert!(metric(&get(port, "/metrics"), "coreslot_request_latency_seconds{statistic=\"max\"}") >= 0.3);
    let has_stall = |text: &str| {
        let document: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
        document["stalls"].as_array().is_some_and(|all| all.iter().any(|it| it["duration_ms"].as_u64() >= Some(300)))
    };
    eventually("it is saved", || {
        std::fs::read_to_string(node.folder().join(format!("history-{port}.json"))).is_ok_and(|it| has_stall(&it))
    });
    node.signal("KILL");
    node.wait();
    node.restart(&args);
    assert!(has_stall(get(port, "/history?previous").split_once("\r\n\r\n").unwrap().1));
}

#[test]
fn a_node_outside_every_shard_is_not_ready_for_a_disruption_budget() {
    let nodes = [(); 2].map(|()| Node::start(&["--cluster-enabled yes", "--repl-diskless-sync-delay 0"]));
    let port = nodes[1].spare_port(0);
    nodes[0].connect().run_all("CLUSTER ADDSLOTSRANGE 0 16383");
    nodes[1].connect().run_all(&format!("CONFIG SET http-port {port}; CLUSTER MEET 127.0.0.1 {}", nodes[0].port()));
    eventually("it has joined", || get(port, "/readyz").starts_with("HTTP/1.1 200"));
    assert!(get(port, "/readyz?shard").starts_with("HTTP/1.1 503"));
    nodes[1].connect().run_all(&format!("CLUSTER REPLICATE {}", nodes[0].id()));
    eventually("it has a copy", || get(port, "/readyz?shard").starts_with("HTTP/1.1 200"));
}
