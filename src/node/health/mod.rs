//! The health rules that `coreslot cluster check`, `coreslot top` and the status page share.
//!
//! [`assess`] is a pure function of the nodes' reports. A rule is skipped if its input is missing. The status page has only its
//! own node's report, so it shows a subset of the findings. Only [`survey`] does I/O.

mod drift;
#[doc(hidden)]
pub mod handover;
#[doc(hidden)]
pub mod load;
mod local;
pub mod report;
pub mod survey;
#[cfg(test)]
mod tests;
mod topology;

use coreslot_base::escape;
use report::Node;
use serde_json::{Value, json};
use std::fmt;

/// The names of all rules. Within a severity, findings are sorted in this order.
pub const ALL_RULES: &[&str] = &[
    "cluster-down",
    "quorum",
    "coverage",
    "node-down",
    "unreachable",
    "stuck",
    "loading",
    "memory",
    "persistence",
    "slot-owners",
    "open-slots",
    "replica-diverged",
    "rollback",
    "replica-link",
    "replica-lag",
    "no-replica",
    "placement",
    "settings",
    "users",
    "functions",
    "versions",
    "certificate",
    "core-load",
    "core-ports",
    "store-locks",
    "indexes",
];

/// The rules of release 0.3.
#[deprecated = "lacks newer rules: use ALL_RULES"]
pub const RULES: [&str; 22] = {
    const ROLLBACK: usize = 12;
    const CERTIFICATE: usize = 21;
    let mut rules = [""; 22];
    let mut index = 0;
    while index < rules.len() {
        rules[index] = ALL_RULES[index + (index >= ROLLBACK) as usize + (index + 1 >= CERTIFICATE) as usize];
        index += 1;
    }
    rules
};

/// The maximum number of items listed in a message.
const MAX_LISTED: usize = 4;

/// The urgency of a finding. `Critical` sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Commands fail, or data is not being stored.
    Critical,
    /// The cluster serves requests, but a node failure or a failover could cause problems.
    Warning,
    /// The node is healthy, but could serve more requests.
    Advice,
}

impl Severity {
    /// Returns the severity's name in text and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
            Severity::Advice => "advice",
        }
    }
}

/// A problem and its remedy. The strings can contain arbitrary text received from a node, which `Display` escapes.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The urgency of the problem.
    pub severity: Severity,
    /// One of [`ALL_RULES`].
    pub rule: &'static str,
    /// The addresses of the nodes that need attention.
    pub nodes: Vec<String>,
    /// A description of the problem.
    pub problem: String,
    /// The suggested fix, ending in a shell command.
    pub fix: String,
}

impl Finding {
    fn new(severity: Severity, rule: &'static str, nodes: &[&Node], problem: String, fix: String) -> Finding {
        debug_assert!(ALL_RULES.contains(&rule), "{rule} is not listed");
        Finding { severity, rule, nodes: nodes.iter().map(|node| node.address.clone()).collect(), problem, fix }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}]: {}", self.severity.name(), self.rule, escape::line(&self.problem))
    }
}

/// Applies the rules that need one survey to a cluster or a standalone node. The most urgent finding comes first.
pub fn assess(nodes: &[Node]) -> Vec<Finding> {
    let nodes = Vec::from_iter(nodes.iter().filter(|node| !node.is("handshake")));
    let entry = nodes.iter().find(|node| node.is("myself")).map(|node| shell_quote(&node.address));
    let mut findings = entry.map(|entry| topology::assess(&nodes, &entry)).unwrap_or_default();
    findings.extend(nodes.iter().flat_map(|node| local::assess(node)));
    findings.extend(drift::assess(&nodes));
    findings.sort_by_key(|finding| (finding.severity, ALL_RULES.iter().position(|rule| *rule == finding.rule)));
    findings
}

/// Describes the checks that were skipped because a node refused a command.
pub fn not_checked(nodes: &[Node]) -> Vec<String> {
    let subjects = [
        ("CLUSTER INFO", "cluster state"),
        ("CLUSTER NODES", "slots and topology"),
        ("CONFIG GET", "settings"),
        ("ACL LIST", "users"),
        ("FUNCTION LIST", "function libraries"),
        ("FT._LIST", "search indexes"),
    ];
    let describe = |(command, subject)| {
        let refused = |node: &&Node| node.report().is_some_and(|report| report.refused.contains(&command));
        let nodes = Vec::from_iter(nodes.iter().filter(refused));
        (!nodes.is_empty()).then(|| format!("{subject}, because {command} was refused by {}", list(&nodes)))
    };
    subjects.into_iter().filter_map(describe).collect()
}

/// Builds the document that `docs/health.md` describes.
pub fn to_json(nodes: &[Node], findings: &[Finding]) -> Value {
    let finding = |Finding { severity, rule, nodes, problem, fix }: &Finding| {
        let severity = severity.name();
        json!({ "severity": severity, "rule": rule, "nodes": nodes, "problem": problem, "fix": fix })
    };
    let node = |node: &Node| {
        json!({
            "id": Some(&node.id).filter(|id| !id.is_empty()),
            "address": node.address,
            "replica_of": node.primary,
            "slots": node.slots.len(),
            "zone": Some(node.place().zone).filter(|zone| !zone.is_empty()),
            "version": node.report().map(|report| report.version()),
        })
    };
    let (advice, findings): (Vec<_>, Vec<_>) = findings.iter().partition(|it| it.severity == Severity::Advice);
    json!({
        "status": findings.first().map_or("ok", |finding| finding.severity.name()),
        "findings": Vec::from_iter(findings.into_iter().map(finding)),
        "advice": Vec::from_iter(advice.into_iter().map(finding)),
        "not_checked": not_checked(nodes),
        "nodes": Vec::from_iter(nodes.iter().map(node)),
    })
}

/// Joins the first `MAX_LISTED` items with commas, and appends how many were omitted.
fn list(items: &[impl fmt::Display]) -> String {
    let listed = Vec::from_iter(items.iter().take(MAX_LISTED).map(ToString::to_string)).join(", ");
    if items.len() > MAX_LISTED { format!("{listed} and {} more", items.len() - MAX_LISTED) } else { listed }
}

/// Quotes text received from a node, so that a suggested fix is safe to paste into a shell.
fn shell_quote(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns the shell command that executes `command` on a node.
fn cli(node: &Node, command: &str) -> String {
    let (host, port) = node.host_and_port();
    format!("redis-cli -h {} -p {} {command}", shell_quote(host), shell_quote(port))
}
