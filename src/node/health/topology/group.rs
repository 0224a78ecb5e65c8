//! The rules about quorum, redundancy and placement for a group, whose voters are listed nodes instead of primaries.

use super::Topology;
use crate::health::Severity::{Critical, Warning};
use crate::health::report::Node;
use crate::health::{Finding, cli, list, shell_quote};
use crate::placement::{Risk, risks};

struct Group<'a> {
    topology: &'a Topology<'a>,
    primary: &'a Node,
    voters: Vec<&'a Node>,
    /// The voters with data that are not down.
    copies: Vec<&'a Node>,
}

pub(super) fn assess(topology: &Topology<'_>) -> Vec<Finding> {
    // After a failover, a former primary may be listed until the nodes agree.
    let Some(primary) = topology.shards.iter().map(|shard| shard[0]).min_by_key(|node| node.is_down()) else {
        let fix = format!("add this node to a group, or create one: {} NEW...", topology.tool("create"));
        return vec![Finding::new(Critical, "coverage", &[], format!("{} is in no group", topology.entry), fix)];
    };
    let voters = topology.select(|node| node.is("voter"));
    let copies = topology.select(|node| node.is("voter") && !node.is("witness") && !node.is_down());
    let group = Group { topology, primary, voters, copies };
    let mut findings = Vec::from_iter(group.outage().or_else(|| group.partition()));
    findings.extend(group.size());
    findings.extend(group.outsiders());
    findings.extend(topology.nodes.iter().filter(|node| node.is_suspected()).map(|node| group.suspect(node)));
    if !primary.is_down() {
        findings.extend(topology.missing_acknowledgers(&[primary]).or_else(|| group.redundancy()));
    }
    findings.extend(topology.missing_zones());
    findings.extend(group.placement());
    findings
}

impl Group<'_> {
    fn add(&self, what: &str) -> String {
        format!("start {what}, then: {} NEW", self.topology.tool("add"))
    }

    fn outage(&self) -> Option<Finding> {
        let Group { primary, voters, .. } = self;
        let down = Vec::from_iter(voters.iter().copied().filter(|node| node.is_down()));
        let recover = self.topology.tool("recover");
        let is_refusing = primary.report().is_some_and(|report| report.info.text("group_state") == "fail");
        if 2 * down.len() >= voters.len() && !down.is_empty() {
            // The primary of two voters serves without the other.
            let is_serving = voters.len() == 2 && !primary.is_down() && !is_refusing;
            let (severity, effect) = match is_serving {
                true => (Warning, "it cannot change its members or restart its primary"),
                false => (Critical, "writes fail"),
            };
            let count = format!("{} of {} voters are down", down.len(), voters.len());
            let problem = format!("the group has no majority, so {effect}: {count}");
            let fix = format!("restart or reconnect {}, or if that is impossible: {recover}", list(&down));
            return Some(Finding::new(severity, "quorum", &down, problem, fix));
        }
        if primary.is_down() {
            let fix = format!("restart it, or if no replica takes over: {recover}");
            return Some(Finding::new(Critical, "coverage", &[primary], format!("primary {primary} is down"), fix));
        }
        is_refusing.then(|| {
            let problem = format!("the group is down: no majority has confirmed its primary {primary}");
            let fix =
                format!("check the bus ports, and the log for failed handshakes: {}", cli(primary, "cluster links"));
            Finding::new(Critical, "cluster-down", &[primary], problem, fix)
        })
    }

    /// Reports the members that some others reach, so that none is considered failed, but that lack the primary or a majority.
    fn partition(&self) -> Option<Finding> {
        let is_cut_off = |node: &Node| node.report().is_some_and(|report| report.info.text("group_state") == "fail");
        let members = self.topology.select(|node| is_cut_off(node) && !node.is_suspected());
        let fix = format!("check that the bus ports are reachable: {}", cli(members.first()?, "cluster links"));
        let problem = format!("the primary or a majority of the voters cannot be reached from {}", list(&members));
        Some(Finding::new(Warning, "node-down", &members, problem, fix))
    }

    fn size(&self) -> Option<Finding> {
        let problem = match self.voters.len() {
            1 => "automatic failover needs 3 voters, and the group has 1".into(),
            2 => "automatic failover needs 3 voters, and the group has 2".into(),
            count if count > 2 && count.is_multiple_of(2) => {
                format!("the group has {count} voters, which survive no more failures than {}", count - 1)
            }
            _ => return None,
        };
        let needs_copy = self.voters.len() == 1 || self.voters.iter().any(|node| node.is("witness"));
        let fix = self.add(if needs_copy { "another copy" } else { "a node with group-witness yes" });
        Some(Finding::new(Warning, "quorum", &[], problem, fix))
    }

    fn outsiders(&self) -> Vec<Finding> {
        let finding = |node: &Node| {
            let problem = format!("{node} is no voter, so it is never elected and does not count toward a majority");
            let fix = format!("remove it, or: {} {}", self.topology.tool("add"), shell_quote(&node.address));
            Finding::new(Warning, "quorum", &[node], problem, fix)
        };
        // If the list is complete, a further witness is there only for its Sentinel port.
        let is_complete = self.voters.len() >= 3 && self.size().is_none();
        let is_spare = |node: &Node| is_complete && node.is("witness");
        self.topology
            .select(|node| !node.is("voter") && !node.is_down() && !is_spare(node))
            .into_iter()
            .map(finding)
            .collect()
    }

    fn suspect(&self, node: &Node) -> Finding {
        if !node.is_down() {
            return self.topology.suspect(node);
        }
        let old = shell_quote(&node.address);
        let (problem, fix) = match node.is("voter") {
            true => (format!("voter {node} is down"), format!("{} {old} NEW", self.topology.tool("replace"))),
            false => (format!("{node} is down"), format!("{} {old}", self.topology.tool("remove"))),
        };
        Finding::new(Warning, "node-down", &[node], problem, format!("restart it, or: {fix}"))
    }

    fn redundancy(&self) -> Option<Finding> {
        let (primary, copies) = (self.primary, self.copies.len());
        let policy = primary.report().and_then(|report| report.settings.get("ack-policy"));
        let needed: usize = policy.and_then(|it| it.split(' ').find_map(|word| word.parse().ok())).unwrap_or(0);
        let (severity, problem) = if needed > 0 && copies <= needed {
            (Critical, format!("writes fail on {primary}: its ack-policy needs {needed} voting replicas"))
        } else if copies < 2 {
            (Warning, format!("primary {primary} has no live replica that can take over"))
        } else if copies == needed + 1 {
            (
                Warning,
                format!("the ack-policy of {primary} needs all {copies} copies, so writes fail while one is down"),
            )
        } else {
            return None;
        };
        Some(Finding::new(severity, "no-replica", &[primary], problem, self.add("another copy")))
    }

    fn placement(&self) -> Vec<Finding> {
        if self.voters.len() < 3 || self.voters.iter().any(|node| node.is_down()) {
            return Vec::new();
        }
        // Each voter counts like the primary of a shard of its own.
        let finding = |risk: &Risk| {
            let lost = Vec::from_iter(risk.shards.iter().map(|at| self.voters[*at]));
            let has_all_copies = lost.iter().filter(|node| !node.is("witness")).count() == self.copies.len();
            let loss = if has_all_copies { "every copy" } else { "the majority of the voters" };
            let replace = format!("{} {} NEW", self.topology.tool("replace"), shell_quote(&lost.last()?.address));
            let fix = format!("start a node outside {}, then: {replace}", risk.domain);
            let problem = format!("losing {} would lose {loss}", risk.domain);
            risk.loses_quorum.then(|| Finding::new(Warning, "placement", &lost, problem, fix))
        };
        risks(&Vec::from_iter(self.voters.iter().map(|node| vec![node.place()]))).iter().filter_map(finding).collect()
    }
}
