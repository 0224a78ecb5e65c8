//! `/findings`: the [health rules](crate::health), applied to this node and its view of the cluster.
//!
//! Peers are not queried, so a request neither waits for a dead node nor passes its credentials on.

use super::Topology;
use crate::health::report::{Contact, Node, Report};
use crate::health::{Finding, assess, load, to_json};
use coreslot_base::lock::lock;
use coreslot_resp::frame::{content, elements};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// Advice on load compares with an earlier report of about this age, and with none older than `MAX_AGE`.
const INTERVAL: Duration = Duration::from_secs(2);
const MAX_AGE: Duration = Duration::from_secs(60);

/// Up to two earlier reports of this node, oldest first. All requests share them, so several viewers get the same advice.
#[derive(Default)]
pub(super) struct EarlierReports(Mutex<Vec<(Instant, Node)>>);

impl EarlierReports {
    fn advise(&self, node: &Node) -> Vec<Finding> {
        let mut reports = lock(&self.0);
        reports.retain(|(taken, _)| taken.elapsed() < MAX_AGE);
        if reports.last().is_none_or(|(taken, _)| taken.elapsed() >= INTERVAL) {
            let outdated = reports.len().saturating_sub(1);
            reports.drain(..outdated);
            reports.push((Instant::now(), node.clone()));
        }
        let before = Node { address: node.address.clone(), ..reports[0].1.clone() };
        load::assess(&[before], std::slice::from_ref(node))
    }
}

/// Builds the JSON document. On a cluster node, an empty `cluster_info` or `topology` reply means that the user lacks permission.
pub(super) fn document(
    info: &str,
    cluster_info: &str,
    topology: &Topology,
    ip: IpAddr,
    earlier: &EarlierReports,
) -> String {
    let view = String::from_utf8_lossy(&topology.nodes);
    let mut report = Report::default();
    report.add_info(info);
    report.add_info(cluster_info);
    report.add_view(&view);
    if report.info.text("cluster_enabled") == "1" || !report.info.text("group_name").is_empty() {
        report.refused.extend(cluster_info.is_empty().then_some("CLUSTER INFO"));
        report.refused.extend(view.is_empty().then_some("CLUSTER NODES"));
    }
    let address = SocketAddr::new(ip.to_canonical(), report.info.number("tcp_port") as u16).to_string();
    let (mut nodes, zones) = (Node::parse_all(&view, &address), zones(&topology.slots));
    for node in &mut nodes {
        node.announced_zone = zones.get(node.id.as_str()).copied().unwrap_or_default().into();
    }
    let contact = Contact::Answered(Box::new(report));
    match nodes.iter_mut().find(|node| node.is("myself")) {
        Some(myself) => myself.contact = contact,
        None => nodes.push(Node { address, contact, ..Node::default() }),
    }
    let mut findings = assess(&nodes);
    findings.extend(nodes.iter().filter(|node| node.report().is_some()).flat_map(|myself| earlier.advise(myself)));
    format!("{}\n", to_json(&nodes, &findings))
}

/// Returns the zone of each node ID in a reply to CLUSTER SLOTS.
fn zones(slots: &[u8]) -> HashMap<&str, &str> {
    let text = |reply| str::from_utf8(content(reply)?).ok();
    let zone_of = |node| {
        let [_host, _port, id, metadata] = Vec::from_iter(elements(node))[..] else { return None };
        let metadata = Vec::from_iter(elements(metadata).map(text));
        text(id).zip(metadata.as_chunks::<2>().0.iter().find(|pair| pair[0] == Some("availability-zone"))?[1])
    };
    elements(slots).flat_map(|range| elements(range).skip(2)).filter_map(zone_of).collect()
}
