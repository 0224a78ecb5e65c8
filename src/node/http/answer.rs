//! Routes HTTP requests and builds the responses.

use super::findings::{self, EarlierReports};
use super::host::Host;
use super::metrics;
use super::refusal::Refusal;
use super::request::Request;
use super::{Connector, Health, Metrics};
use crate::log;
use crate::simple_client::{Reply, SimpleClient};
use coreslot_base::escape;
use coreslot_plane::commands::info;
use coreslot_plane::message::stats::StatsReport;
use coreslot_resp::quote::quote;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::RecvTimeoutError;

/// The number of slow log entries that the status page shows.
const SLOW_COMMANDS: &str = "20";

/// A content type and a body.
type Page = (&'static str, String);

const PLAIN: &str = "text/plain; charset=utf-8";

/// Serializes a response.
pub(super) fn response(page: Result<Page, Refusal>, head_only: bool) -> Vec<u8> {
    let (status, (kind, text)) = match page {
        Ok(page) => ("200 OK", page),
        Err(Refusal { status, reason }) => (status, (PLAIN, format!("{status}\n{reason}\n"))),
    };
    let extra = if status == Refusal::PASSWORD.status {
        "WWW-Authenticate: Basic realm=\"coreslot: a user of this node\", charset=\"UTF-8\"\r\n"
    } else if status == Refusal::METHOD.status {
        "Allow: GET, HEAD\r\n"
    } else {
        ""
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n{extra}Connection: close\r\n\
         Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\nReferrer-Policy: no-referrer\r\n\
         Content-Security-Policy: default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; \
         frame-ancestors 'none'\r\n\r\n",
        text.len()
    );
    let mut bytes = head.into_bytes();
    if !head_only {
        bytes.extend_from_slice(text.as_bytes());
    }
    bytes
}

/// Builds the requested page. Everything except static assets and health checks requires an authorized user.
pub(super) fn page(
    request: &Request,
    connector: &Connector,
    earlier: &EarlierReports,
    peer: SocketAddr,
    local_addr: SocketAddr,
) -> Result<Page, Refusal> {
    let user =
        request.user.clone().map(|(name, password)| (if name.is_empty() { "default".into() } else { name }, password));
    // Skip the `Host` check on monitoring routes: scrapers and probes use arbitrary service names, and these
    // routes expose no keys or values.
    let is_monitoring = matches!(request.path.as_str(), "/metrics" | "/healthz" | "/readyz" | "/primary");
    let host = if is_monitoring { Host::default() } else { request.host.clone() };
    let scrape = || connector.scrape(peer, host.clone(), user.clone(), request.path == "/findings");
    let connect =
        || connector.connect(peer, local_addr, host.clone()).map(|client| Node { client }).map_err(unavailable);
    match request.path.as_str() {
        "/page.css" => return Ok(("text/css; charset=utf-8", include_str!("page/page.css").into())),
        "/page.js" => return Ok(("text/javascript; charset=utf-8", include_str!("page/page.js").into())),
        "/metrics" | "/info" | "/findings" | "/history" => match scrape() {
            Ok(snapshot) if request.path == "/history" => {
                return Ok(("application/json", super::history::document(&snapshot.recorder, &request.query)?));
            }
            Ok(snapshot) => return Ok(render_metrics(snapshot, &request.path, local_addr, earlier)),
            Err(RecvTimeoutError::Timeout) => return Err(unavailable(io::ErrorKind::TimedOut.into())),
            // Access was denied. Retry over a client connection, which returns the reason and records the denial in ACL LOG.
            Err(RecvTimeoutError::Disconnected) => {}
        },
        // Report a stuck node as live: killing it would lose the acknowledged writes that wait for the disk.
        "/livez" => return connector.health().map(|_| (PLAIN, "ok\n".into())).map_err(unavailable),
        "/healthz" | "/readyz" | "/primary" => match connector.health().map_err(unavailable)? {
            Health { stuck: Some(reason), .. } => return Err(Refusal::of(&reason)),
            Health { readiness: Err(reason), .. } if request.path == "/readyz" => return Err(Refusal::of(reason)),
            Health { leadership: Err(reason), .. } if request.path == "/primary" => return Err(Refusal::of(reason)),
            Health { is_in_shard: false, .. } if request.path == "/readyz" && request.query == "shard" => {
                return Err(Refusal::of(
                    "The node has no slots, and is not a replica; or it has no vote in its group.",
                ));
            }
            Health { needs_login, .. } => return connect()?.health(needs_login),
        },
        "/" | "/nodes" | "/slowlog" | "/events" | "/latency" => {}
        _ => return Err(Refusal::UNKNOWN),
    }
    let mut node = connect()?;
    if let Some((name, password)) = &user {
        node.ask(&["AUTH", name, password])?;
    }
    match request.path.as_str() {
        "/metrics" | "/info" | "/findings" | "/history" => {
            Err(node.ask(&["INFO", "everything"]).err().unwrap_or(Refusal::PASSWORD))
        }
        "/nodes" => Ok((PLAIN, node.nodes(connector.is_group)?)),
        "/slowlog" => Ok((PLAIN, node.slow_commands()?)),
        "/events" => Ok((PLAIN, node.events()?)),
        "/latency" => Ok((PLAIN, metrics::latency_buckets(&node.ask(&["LATENCY", "HISTOGRAM"])?))),
        // Authenticate here, so that the browser has credentials for the page's later requests.
        _ => {
            node.ask(&["PING"])?;
            Ok(("text/html; charset=utf-8", include_str!("page/page.html").into()))
        }
    }
}

/// Renders the collected metrics in the format of the route `path`.
fn render_metrics(snapshot: Metrics, path: &str, local_addr: SocketAddr, earlier: &EarlierReports) -> Page {
    let report = StatsReport::merged(snapshot.answers.into_values().collect());
    let info = info::text(&info::Sections::parse(&[b"everything"]), &report);
    let cluster = String::from_utf8_lossy(&snapshot.cluster);
    match path {
        "/info" => (PLAIN, info),
        "/findings" => {
            ("application/json", findings::document(&info, &cluster, &snapshot.topology, local_addr.ip(), earlier))
        }
        _ => {
            let text = metrics::page(&info, &cluster, snapshot.with_slow_log.then_some(&report));
            let recorded = metrics::recorded(&snapshot.recorder, coreslot_cores::clock::monotonic_ns());
            ("text/plain; version=0.0.4; charset=utf-8", text + &recorded)
        }
    }
}

pub(super) fn unavailable(error: io::Error) -> Refusal {
    Refusal { status: Refusal::UNAVAILABLE, reason: format!("The node does not answer: {error}") }
}

/// A client connection to the node, for one request.
struct Node {
    client: SimpleClient,
}

impl Node {
    /// Executes a command, and converts an error reply to an HTTP error.
    fn ask(&mut self, args: &[&str]) -> Result<Reply, Refusal> {
        let args: Vec<&[u8]> = args.iter().map(|arg| arg.as_bytes()).collect();
        match self.client.ask(&args).map_err(unavailable)? {
            Reply::Error(error) => Err(Refusal::of(&error)),
            reply => Ok(reply),
        }
    }

    /// Checks that a data core responds. If a login is required, sends QUIT instead of PING. QUIT needs no authentication, so the
    /// probe does not add a NOAUTH error to the statistics.
    fn health(&mut self, needs_login: bool) -> Result<Page, Refusal> {
        match self.ask(&[if needs_login { "QUIT" } else { "PING" }]) {
            Err(refusal) if refusal.status != Refusal::PASSWORD.status => Err(refusal),
            _ => Ok((PLAIN, "ok\n".into())),
        }
    }

    fn nodes(&mut self, is_group: bool) -> Result<String, Refusal> {
        // A member of a group shows its nodes only to a direct connection.
        if is_group {
            self.ask(&["CLIENT", "ROUTE", "direct"])?;
        }
        Ok(self.ask(&["CLUSTER", "NODES"])?.text())
    }

    /// Returns recent cluster and replication log records, one per line: the Unix time in ms, a tab, and the text. No command
    /// exposes these records, so the permission to read the slow log controls access to them.
    fn events(&mut self) -> Result<String, Refusal> {
        self.ask(&["SLOWLOG", "LEN"])?;
        Ok(log::recent().into_iter().map(|(time, text)| format!("{time}\t{text}\n")).collect())
    }

    /// Returns the latest slow log entries, one per line: ID, time, microseconds, client address, client name and command.
    fn slow_commands(&mut self) -> Result<String, Refusal> {
        let mut text = Vec::new();
        for entry in self.ask(&["SLOWLOG", "GET", SLOW_COMMANDS])?.list() {
            let [id, time, duration_us, args, client, name] = entry.list() else { continue };
            let args: Vec<Vec<u8>> = args.list().iter().map(|arg| quote(arg.bytes())).collect();
            let fields = [id.text(), time.text(), duration_us.text(), escape::line(client.bytes()).into(), name.text()];
            text.extend_from_slice(fields.join("\t").as_bytes());
            text.push(b'\t');
            text.extend_from_slice(&args.join(&b' '));
            text.push(b'\n');
        }
        Ok(String::from_utf8_lossy(&text).into_owned())
    }
}
