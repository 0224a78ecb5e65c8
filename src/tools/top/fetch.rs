//! Collects what `coreslot top` shows: a survey of the cluster, rates, and details of the selected node.

use crate::node::health::report::Node;
use crate::node::health::survey::{Depth, Surveyor};
use crate::node::health::{self, Finding};
use crate::node::simple_client::SimpleClient;
use crate::tools::access::Access;
use std::collections::HashMap;
use std::io;
use std::time::{Duration, Instant};

/// The timeout for each reply from a node.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of slots and of clients listed for the selected node.
const MAX_ROWS: usize = 20;

/// The state of all nodes at one moment, with details of the selected node.
#[derive(Default)]
pub struct Sample {
    /// All nodes: the primaries in slot order, each followed by its replicas.
    pub nodes: Vec<Node>,
    /// Commands per second and data core CPU utilization since the previous sample, by node address.
    pub rates: HashMap<String, [f64; 2]>,
    pub findings: Vec<Finding>,
    /// The selected node's hottest slots: slot number, key count and CPU microseconds.
    pub slots: Vec<[String; 3]>,
    /// The selected node's clients, by descending memory usage: address, name, last command and bytes.
    pub clients: Vec<[String; 4]>,
}

/// Polls a cluster.
pub struct Watcher {
    start: String,
    surveyor: Surveyor,
    /// The total commands and CPU seconds at `sampled_at`, by node address.
    counters: HashMap<String, [f64; 2]>,
    sampled_at: Instant,
    /// The survey at `sampled_at`.
    previous: Vec<Node>,
}

impl Watcher {
    /// Watches the cluster of the node at `start`, or only that node if it is standalone.
    pub fn new(start: String, access: Access) -> Watcher {
        let access = access.with_timeout(TIMEOUT);
        let surveyor = Surveyor::new(start.clone(), Box::new(move |address| access.connect(address)));
        Watcher { start, surveyor, counters: HashMap::new(), sampled_at: Instant::now(), previous: Vec::new() }
    }

    /// Queries all nodes.
    ///
    /// # Errors
    /// When no known node answers.
    pub fn sample(&mut self, selected: usize) -> Result<Sample, String> {
        let now = Instant::now();
        let nodes = self.surveyor.survey(Depth::State).map_err(|error| format!("{}: {error}", self.start))?;
        let details = |client: &mut SimpleClient| Ok((hot_slots(client)?, large_clients(client)?));
        let (slots, clients) =
            nodes.get(selected).and_then(|node| self.surveyor.query(node, details)).unwrap_or_default();
        let findings = [health::assess(&nodes), health::load::assess(&self.previous, &nodes)].concat();
        self.previous.clone_from(&nodes);
        Ok(Sample { rates: self.rates(&nodes, now), findings, nodes, slots, clients })
    }

    fn rates(&mut self, nodes: &[Node], now: Instant) -> HashMap<String, [f64; 2]> {
        let seconds = (now - std::mem::replace(&mut self.sampled_at, now)).as_secs_f64().max(0.001);
        let previous = std::mem::take(&mut self.counters);
        let rates = |node: &Node| {
            let info = &node.report()?.info;
            let counters = [info.number("total_commands_processed"), info.sum("core", "cpu_usec") / 1e6];
            self.counters.insert(node.address.clone(), counters);
            let before = previous.get(&node.address)?;
            let [commands, cpu] = [0, 1].map(|at: usize| (counters[at] - before[at]).max(0.0) / seconds);
            Some((node.address.clone(), [commands, cpu / info.number("data_cores").max(1.0)]))
        };
        nodes.iter().filter_map(rates).collect()
    }
}

/// Returns the top slots by CPU time, or by key count if the node does not track CPU time.
fn hot_slots(client: &mut SimpleClient) -> io::Result<Vec<[String; 3]>> {
    let limit = MAX_ROWS.to_string();
    let mut ask =
        |metric: &[u8]| client.ask(&[b"CLUSTER", b"SLOT-STATS", b"ORDERBY", metric, b"LIMIT", limit.as_bytes()]);
    let by_time = ask(b"CPU-USEC")?;
    let reply = if by_time.list().is_empty() { ask(b"KEY-COUNT")? } else { by_time };
    let slots = reply.list().iter().filter_map(|entry| {
        let [slot, stats] = entry.list() else { return None };
        let stat = |name| {
            stats.list().as_chunks::<2>().0.iter().find(|pair| pair[0].text() == name).map(|pair| pair[1].text())
        };
        Some([slot.text(), stat("key-count")?, stat("cpu-usec").unwrap_or_default()])
    });
    Ok(slots.filter(|[_, keys, time]| keys != "0" || !matches!(time.as_str(), "" | "0")).collect())
}

fn large_clients(client: &mut SimpleClient) -> io::Result<Vec<[String; 4]>> {
    let text = client.ask(&[b"CLIENT", b"LIST"])?.text();
    let field = |line: &str, name: &str| {
        let found = line.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
        found.unwrap_or_default().to_owned()
    };
    let mut clients: Vec<[String; 4]> =
        text.lines().map(|line| ["addr", "name", "cmd", "tot-mem"].map(|name| field(line, name))).collect();
    clients.sort_by_key(|client| std::cmp::Reverse(client[3].parse::<u64>().unwrap_or_default()));
    clients.truncate(MAX_ROWS);
    Ok(clients)
}
