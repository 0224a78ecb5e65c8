//! The HTTP endpoint: metrics, the status page, health checks and access control.

use crate::common::{Node, eventually};
use crate::operation::status_page::render;
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

/// Starts a node, and returns it with a free port that the test can set as `http-port`.
fn start(args: &[&str]) -> (Node, u16) {
    let node = Node::start(args);
    let port = node.spare_port(0);
    (node, port)
}

/// Sends a raw HTTP request, and returns the response including its headers.
fn request(port: u16, text: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("the endpoint listens");
    stream.write_all(text.as_bytes()).expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a UTF-8 response");
    response
}

pub fn get(port: u16, path: &str) -> String {
    request(port, &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"))
}

/// Returns the value of a metric. `name` must include the labels, if any.
pub fn metric(page: &str, name: &str) -> f64 {
    let line = page.lines().find(|line| line.rsplit_once(' ').is_some_and(|(known, _)| known == name));
    let (_, value) = line.unwrap_or_else(|| panic!("no {name} in {page}")).rsplit_once(' ').expect("a value");
    value.parse().expect("a number")
}

#[test]
fn metrics_use_redis_exporter_names() {
    let (node, port) = start(&["--data-cores", "2"]);
    let mut client = node.connect();
    assert_eq!(client.run(&format!("CONFIG SET http-port {port} maxmemory 100mb")), "+OK\r\n");
    client.run("SET a 1");
    client.run("GET a");
    client.run("GET b");
    client.run("SELECT 3");
    client.run("SET c 1 EX 100");
    client.call(&["NO\"SUCH\\COMMAND"]);
    let page = get(port, "/metrics");
    assert!(page.starts_with("HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4"), "{page}");
    let expected = [
        ("redis_up", 1.0),
        ("redis_memory_max_bytes", 104_857_600.0),
        ("redis_config_maxmemory", 104_857_600.0),
        ("redis_config_maxclients", metric(&page, "redis_max_clients")),
        ("redis_db_keys{db=\"db0\"}", 1.0),
        ("redis_db_keys_expiring{db=\"db3\"}", 1.0),
        ("redis_keyspace_hits_total", 1.0),
        ("redis_keyspace_misses_total", 1.0),
        ("redis_commands_total{cmd=\"set\"}", 2.0),
        ("redis_commands_total{cmd=\"config|set\"}", 1.0),
        ("redis_errors_total{err=\"ERR\"}", 1.0),
        ("redis_latency_percentiles_usec_count{cmd=\"get\"}", 2.0),
        ("coreslot_data_cores", 2.0),
    ];
    for (name, value) in expected {
        assert_eq!(metric(&page, name), value, "{name}");
    }
    let latency = |label| metric(&page, &format!("redis_latency_percentiles_usec{{cmd=\"get\",quantile=\"{label}\"}}"));
    assert_eq!(["50", "99", "99.9"].map(latency), ["0.5", "0.99", "0.999"].map(latency));
    let keys = |core| metric(&page, &format!("coreslot_core_keys{{core=\"{core}\"}}"));
    assert_eq!(keys(0) + keys(1), 2.0);
    assert!(metric(&page, "coreslot_core_cpu_usec_total{core=\"0\"}") > 0.0);
    // A standalone node exports no cluster metrics.
    assert!(!page.contains("redis_cluster_state"));
    check_with_promtool(page.split_once("\r\n\r\n").expect("a body").1);
}

/// Validates the page with promtool. Lint warnings (exit code 3) are allowed, because the names follow redis_exporter.
fn check_with_promtool(page: &str) {
    let tool = Command::new("promtool").args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let mut tool = tool.expect("promtool on PATH: scripts/test installs it in target/tools/bin");
    tool.stdin.take().expect("promtool's stdin").write_all(page.as_bytes()).expect("the write succeeds");
    let result = tool.wait_with_output().expect("promtool exits");
    let diagnostics = String::from_utf8_lossy(&result.stderr).into_owned();
    assert!(matches!(result.status.code(), Some(0 | 3)), "{diagnostics}");
}

#[test]
fn cluster_and_replication_metrics_cover_dashboard() {
    let (node, port) = start(&["--cluster-enabled", "yes"]);
    let mut client = node.connect();
    client.run("CLUSTER ADDSLOTSRANGE 0 16383");
    client.run(&format!("CONFIG SET http-port {port}"));
    eventually("the cluster is ok", || metric(&get(port, "/metrics"), "redis_cluster_state") == 1.0);
    assert_eq!(metric(&get(port, "/metrics"), "redis_cluster_slots_assigned"), 16384.0);
    assert!(get(port, "/nodes").contains("myself,master - 0 0 0 connected 0-16383"));
    client.run("SET key value");
    let mut pages = get(port, "/metrics");

    let (primary, port) = start(&[]);
    let replica = Node::start(&["--replicaof", &format!("127.0.0.1 {}", primary.port())]);
    primary.connect().run(&format!("CONFIG SET http-port {port}"));
    let online = format!(
        "redis_connected_slave_lag_seconds{{slave_ip=\"127.0.0.1\",slave_port=\"{}\",slave_state=\"online\"}}",
        replica.port()
    );
    eventually("the replica is online", || get(port, "/metrics").contains(&online));
    let port = replica.spare_port(0);
    replica.connect().run(&format!("CONFIG SET http-port {port}"));
    let up = format!("redis_master_link_up{{master_host=\"127.0.0.1\",master_port=\"{}\"}}", primary.port());
    eventually("the replica is in sync", || metric(&get(port, "/metrics"), &up) == 1.0);
    pages += &get(port, "/metrics");
    pages += &get(primary.spare_port(0), "/metrics");
    let dashboard = include_str!("../../../tuning/grafana.json");
    let words = dashboard.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let names: BTreeSet<&str> =
        words.filter(|word| word.starts_with("redis_") || word.starts_with("coreslot_")).collect();
    assert!(names.len() > 20);
    for name in names.into_iter().filter(|name| !["coreslot_version", "redis_errors_total"].contains(name)) {
        assert!(pages.contains(&format!("\n# TYPE {name} ")), "no node exports {name}, which the dashboard uses");
    }
}

#[test]
fn basic_auth_enforces_acl_permissions() {
    let (node, port) = start(&[]);
    let mut client = node.connect();
    client.run(&format!("CONFIG SET http-port {port}"));
    client.run("ACL SETUSER watcher on >secret +info +auth");
    client.run("ACL SETUSER writer on >secret +set +auth ~*");
    client.run("CONFIG SET requirepass pass:word");
    let status = |path: &str, user: &str| {
        let response =
            request(port, &format!("GET {path} HTTP/1.1\r\nHost: db.example\r\nAuthorization: Basic {user}\r\n\r\n"));
        response.split(' ').nth(1).expect("a status").to_owned()
    };
    let refused = get(port, "/");
    assert!(
        refused.starts_with("HTTP/1.1 401 ") && refused.contains("\r\nWWW-Authenticate: Basic realm="),
        "{refused}"
    );
    assert!(get(port, "/metrics").starts_with("HTTP/1.1 401 "));
    // Health checks need no password, so that load balancers can use them.
    assert!(get(port, "/healthz").ends_with("\r\n\r\nok\n"));
    let [default, watcher, writer, wrong] =
        ["OnBhc3M6d29yZA==", "d2F0Y2hlcjpzZWNyZXQ=", "d3JpdGVyOnNlY3JldA==", "d2F0Y2hlcjp3cm9uZw=="];
    assert_eq!([status("/", default), status("/metrics", default), status("/slowlog", default)], ["200"; 3]);
    assert_eq!([status("/metrics", watcher), status("/slowlog", watcher)], ["200", "403"]);
    assert_eq!([status("/metrics", writer), status("/metrics", wrong), status("/info", "x")], ["403", "401", "401"]);
    assert_eq!([watcher, writer, wrong].map(|user| status("/findings", user)), ["200", "403", "401"]);
    client.run("ACL SETUSER watcher off");
    assert_eq!(status("/metrics", watcher), "401");
}

#[test]
fn slowlog_escapes_user_input() {
    let (node, port) = start(&[]);
    let mut client = node.connect();
    client.run(&format!("CONFIG SET http-port {port} slowlog-log-slower-than 0"));
    client.call(&["CLIENT", "SETNAME", "<b>\"x\"</b>"]);
    client.call(&["SET", "<script>alert(1)</script>", "two\nlines\ttab \u{e9}"]);
    let slow = get(port, "/slowlog");
    assert!(slow.contains("Content-Type: text/plain") && slow.contains("X-Content-Type-Options: nosniff"), "{slow}");
    let line = "\t<b>\"x\"</b>\t\"SET\" \"<script>alert(1)</script>\" \"two\\nlines\\ttab \\xc3\\xa9\"\n";
    assert!(slow.contains(line), "{slow}");
    client.call(&[&b"GET"[..], b"key\xff\xfe"]);
    assert!(get(port, "/slowlog").contains(r#""GET" "key\xff\xfe""#));
}

#[test]
fn config_set_http_port_rebinds_or_keeps_old_port() {
    let (node, port) = start(&["--data-cores", "1"]);
    let mut client = node.connect();
    let listens = |port: u16| TcpStream::connect(("127.0.0.1", port)).is_ok();
    client.run(&format!("CONFIG SET http-port {port}"));
    assert!(get(port, "/").contains("<title>coreslot</title>"));
    let other = node.spare_port(1);
    assert_eq!(client.run(&format!("CONFIG SET http-port {other}")), "+OK\r\n");
    assert!(get(other, "/page.js").contains("200 OK") && !listens(port));
    // Moving the HTTP endpoint to the node's client port must fail, because that port is in use.
    let taken = client.run(&format!("CONFIG SET http-port {}", node.port()));
    assert!(taken.contains("-ERR CONFIG SET failed (possibly related to argument 'http-port')"), "{taken:?}");
    assert!(get(other, "/healthz").contains("200 OK"));
    assert_eq!(client.run("CONFIG GET http-port").strings(), ["http-port".to_owned(), other.to_string()]);
    client.run("CONFIG SET http-port 0");
    assert!(!listens(other));
}

#[test]
fn invalid_requests_are_rejected() {
    let (node, port) = start(&[]);
    node.connect().run(&format!("CONFIG SET http-port {port}"));
    assert!(request(port, "POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\nx").starts_with("HTTP/1.1 405 "));
    assert!(request(port, "*1\r\n$4\r\nPING\r\n").starts_with("HTTP/1.1 400 "));
    assert!(request(port, &format!("GET /{} HTTP/1.1\r\n", "x".repeat(9000))).starts_with("HTTP/1.1 431 "));
    assert!(get(port, "/etc/passwd").starts_with("HTTP/1.1 404 "));
    let head = request(port, "HEAD /metrics HTTP/1.0\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");
}

#[test]
fn status_page_renders_cluster_and_escapes_user_input() {
    let node = Node::start_cluster(&["--data-cores", "2", "--slowlog-log-slower-than", "0"]);
    let (port, mut client) = (node.spare_port(0), node.connect());
    assert_eq!(client.run(&format!("CONFIG SET http-port {port}")), "+OK\r\n");
    client.call(&["CLIENT", "SETNAME", "<u>name</u>"]);
    client.call(&["SET", "<img/src=key>", "1"]);
    client.run("CONFIG SET slowlog-log-slower-than -1");
    eventually("the history has a sample", || !get(port, "/history").contains(r#""time_ms":[]"#));
    let page = render(&format!("http://127.0.0.1:{port}/"), 3);
    assert!(page.contains(r#"<path d="M"#), "{page}");
    for shown in ["&lt;u&gt;name&lt;/u&gt;", "&lt;img/src=key&gt;", &format!(":{}", node.port())] {
        assert!(page.contains(shown), "no {shown} in {page}");
    }
    assert!(!page.contains("<img") && !page.contains("<u>"), "{page}");
}

fn status(port: u16, target: &str, host: &str) -> String {
    request(port, &format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n"))[9..12].to_owned()
}

#[test]
fn protected_mode_serves_only_monitoring_routes_to_unknown_host_names() {
    let (node, port) = start(&[]);
    let mut client = node.connect();
    client.run(&format!("CONFIG SET http-port {port}"));
    for host in ["other.example", "localhost.example:80", "127.0.0.1.example", "notlocalhost"] {
        assert_eq!(
            ["/", "/info", "/nodes", "/slowlog", "/events", "/latency", "/findings", "/history"]
                .map(|path| status(port, path, host)),
            ["403"; 8]
        );
        assert_eq!(["/metrics", "/healthz"].map(|path| status(port, path, host)), ["200"; 2]);
    }
    // The default user accepts any password here, so sending credentials must not bypass the host name check.
    assert_eq!(status(port, "/slowlog", "other.example\r\nAuthorization: Basic ZGVmYXVsdDp4"), "403");
    assert_eq!(status(port, "http://other.example/slowlog", "localhost"), "403");
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    for host in ["LOCALHOST.:1", "a.localhost", "127.0.0.1:1", "[::1]", "[::1]:1", hostname.trim()] {
        assert_eq!(["/info", "/slowlog"].map(|path| status(port, path, host)), ["200"; 2], "{host}");
    }
    assert_eq!(client.call(&["CONFIG", "SET", "http-allowed-hosts", "a.example B.example"]), "+OK\r\n");
    assert_eq!(["b.example:443", "c.example"].map(|host| status(port, "/slowlog", host)), ["200", "403"]);
    client.run("CONFIG SET protected-mode no");
    assert_eq!(status(port, "/slowlog", "c.example"), "200");
}

#[test]
fn request_targets_and_headers_follow_http_1_1() {
    let (node, port) = start(&[]);
    node.connect().run(&format!("CONFIG SET http-port {port}"));
    for target in ["http://localhost:1/healthz?a=b", "HTTP://localhost", "/healthz?next=http://a/b"] {
        assert_eq!(status(port, target, "localhost"), "200", "{target}");
    }
    assert!(request(port, "GET /healthz HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 400 "));
    assert_eq!(["a\r\nHost: b", "a b", "a@localhost"].map(|host| status(port, "/healthz", host)), ["400"; 3]);
    assert!(request(port, "PUT / HTTP/1.1\r\nHost: a\r\n\r\n").contains("\r\nAllow: GET, HEAD\r\n"));
    assert!(request(port, "HEAD / HTTP/1.1\r\n\r\n").ends_with("\r\n\r\n"));
}

#[test]
fn idle_connections_do_not_block_a_probe() {
    let (node, port) = start(&[]);
    node.connect().run(&format!("CONFIG SET http-port {port}"));
    // Open more connections than the endpoint allows.
    let mut idle: Vec<_> = (0..150).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap()).collect();
    assert_eq!(status(port, "/healthz", "localhost"), "200");
    assert_eq!(idle[0].read(&mut [0]).unwrap(), 0, "the oldest connection was closed");
    // This idle connection is still open, which shows that the probe did not wait for earlier connections to time out.
    idle[100].write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
    assert!(std::io::read_to_string(&idle[100]).unwrap().ends_with("ok\n"));
}

#[test]
fn replica_addresses_cannot_forge_or_repeat_series() {
    let (node, port) = start(&["--repl-diskless-sync-delay", "1000"]);
    node.connect().run(&format!("CONFIG SET http-port {port}"));
    let mut replicas = [node.connect(), node.connect()];
    for replica in &mut replicas {
        replica.call(&["REPLCONF", "capa", "eof", "ip-address", "\",offset=x\nmaxmemory:7"]);
        replica.begin("PSYNC ? -1");
    }
    eventually("both replicas are connected", || node.connect().run("INFO").contains("connected_slaves:2"));
    let page = get(port, "/metrics");
    assert_eq!(metric(&page, "redis_memory_max_bytes"), 0.0);
    let mut seen = BTreeSet::new();
    for line in page.split_once("\r\n\r\n").unwrap().1.lines().filter(|line| !line.starts_with('#')) {
        let (series, value) = line.rsplit_once(' ').unwrap();
        assert!(seen.insert(series) && value.parse::<f64>().is_ok(), "{line}");
    }
}

#[test]
fn requests_do_not_distort_the_client_count() {
    let (node, port) = start(&[]);
    assert!(node.connect().run(&format!("CONFIG SET http-port {port}")).contains("OK"));
    for _ in 0..10 {
        assert!(get(port, "/readyz").starts_with("HTTP/1.1 200"));
        assert!(get(port, "/metrics").contains("connected_clients"));
    }
    eventually("only this client is left", || node.connect().run("INFO clients").contains("connected_clients:1\r"));
}

#[test]
fn probes_do_not_count_as_errors() {
    let (node, port) = start(&[]);
    let mut client = node.connect();
    assert_eq!(client.run(&format!("CONFIG SET http-port {port} requirepass secret")), "+OK\r\n");
    client.run("CONFIG RESETSTAT");
    assert_eq!(["/livez", "/healthz", "/readyz"].map(|path| status(port, path, "localhost")), ["200"; 3]);
    let info = client.run("INFO stats errorstats");
    assert!(info.contains("total_error_replies:0\r") && !info.contains("NOAUTH"), "{info:?}");
}

#[test]
fn findings_reveal_the_topology_only_with_permission() {
    let (node, port) = start(&["--cluster-enabled", "yes"]);
    let (id, mut client) = (node.id(), node.connect());
    client.run(&format!("CONFIG SET http-port {port}"));
    assert!(get(port, "/findings").contains(&id));
    client.run("ACL SETUSER default -cluster");
    let findings = get(port, "/findings");
    assert!(!findings.contains(&id) && findings.contains("CLUSTER NODES was refused"), "{findings}");
}
