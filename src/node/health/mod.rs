//! The health rules that `coreslot cluster check`, `coreslot top` and the status page share.
//!
//! [`assess`] is a pure function of what the nodes report. A rule whose input is missing finds nothing, so the status page,
//! which has only its own node's report, gets a subset of the findings. Only [`survey`] does I/O.

mod drift;
mod local;
pub mod report;
pub mod survey;
#[cfg(test)]
mod tests;
mod topology;

use crate::base::escape;
use report::Node;
use serde_json::{Value, json};
use std::fmt;

/// The names of all rules. Within a severity, findings are sorted in this order.
pub const RULES: [&str; 19] = [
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
    "replica-link",
    "replica-lag",
    "no-replica",
    "placement",
    "settings",
    "users",
    "versions",
];

/// The most items that a message enumerates.
const MAX_LISTED: usize = 4;

/// How urgent a finding is. The more urgent sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Commands fail, or data is not being stored.
    Critical,
    /// The cluster serves, but a failure or a failover would do harm.
    Warning,
}

impl Severity {
    /// Returns its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
        }
    }
}

/// A problem and its remedy. The texts can contain anything that a node sent; `Display` escapes them.
#[derive(Clone, Debug)]
pub struct Finding {
    /// How urgent it is.
    pub severity: Severity,
    /// One of [`RULES`].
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
        debug_assert!(RULES.contains(&rule), "{rule} is not listed");
        Finding { severity, rule, nodes: nodes.iter().map(|node| node.address.clone()).collect(), problem, fix }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [{}]: {}", self.severity.name(), self.rule, escape::line(&self.problem))
    }
}

/// Applies all rules to a cluster or a standalone node. The most urgent finding comes first.
pub fn assess(nodes: &[Node]) -> Vec<Finding> {
    let nodes = Vec::from_iter(nodes.iter().filter(|node| !node.is("handshake")));
    let entry = nodes.iter().find(|node| node.is("myself")).map(|node| shell_word(&node.address));
    let mut findings = entry.map(|entry| topology::assess(&nodes, &entry)).unwrap_or_default();
    findings.extend(nodes.iter().flat_map(|node| local::assess(node)));
    findings.extend(drift::assess(&nodes));
    findings.sort_by_key(|finding| (finding.severity, RULES.iter().position(|rule| *rule == finding.rule)));
    findings
}

/// Describes the checks that were skipped because a node refused a command.
pub fn not_checked(nodes: &[Node]) -> Vec<String> {
    let subjects = [
        ("CLUSTER INFO", "cluster state"),
        ("CLUSTER NODES", "slots and topology"),
        ("CONFIG GET", "settings"),
        ("ACL LIST", "users"),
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
    json!({
        "status": findings.first().map_or("ok", |finding| finding.severity.name()),
        "findings": Vec::from_iter(findings.iter().map(finding)),
        "not_checked": not_checked(nodes),
        "nodes": Vec::from_iter(nodes.iter().map(node)),
    })
}

/// Enumerates the first few items.
fn list(items: &[impl fmt::Display]) -> String {
    let listed = Vec::from_iter(items.iter().take(MAX_LISTED).map(ToString::to_string)).join(", ");
    if items.len() > MAX_LISTED { format!("{listed} and {} more", items.len() - MAX_LISTED) } else { listed }
}

/// Quotes text from a node, so that a fix is safe to paste into a shell.
fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || ".:-_".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Returns the shell command that executes `command` on a node.
fn cli(node: &Node, command: &str) -> String {
    let (host, port) = node.host_and_port();
    format!("redis-cli -h {} -p {} {command}", shell_word(host), shell_word(port))
}
