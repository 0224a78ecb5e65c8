//! Rules about slots, quorum, redundancy and placement.

mod group;

use super::Severity::{Critical, Warning};
use super::report::{Fields, Node};
use super::{Finding, cli, list, shell_quote};
use crate::placement::{Place, Risk, risks};
use coreslot_base::limits::SLOTS;
use coreslot_slot::set::SlotSet;

struct Topology<'a> {
    nodes: &'a [&'a Node],
    /// Each primary with slots, followed by its replicas that are not down.
    shards: Vec<Vec<&'a Node>>,
    /// The shell-quoted address of a live node, for use in the suggested fixes.
    entry: &'a str,
}

pub(super) fn assess(nodes: &[&Node], entry: &str) -> Vec<Finding> {
    let shards = nodes.iter().filter(|node| !node.slots.is_empty()).map(|primary| {
        let replicas = nodes.iter().filter(|node| node.primary.as_ref() == Some(&primary.id) && !node.is_down());
        [primary].into_iter().chain(replicas).copied().collect()
    });
    let cluster = Topology { nodes, shards: shards.collect(), entry };
    if nodes.iter().any(|node| node.is("group")) {
        return group::assess(&cluster);
    }
    let mut findings = Vec::from_iter(cluster.quorum().into_iter().chain(cluster.unassigned()));
    findings.extend(cluster.shards.iter().filter_map(|shard| cluster.redundancy(shard)));
    // If the cause of an outage has a specific fix, that cause is already in `findings`. Suggest the same fix for the outage.
    let outage =
        cluster.outage(findings.iter().find(|finding| finding.severity == Critical && finding.rule != "no-replica"));
    findings.extend(outage);
    findings.extend(nodes.iter().filter(|node| node.is_suspected()).map(|node| cluster.suspect(node)));
    findings.extend(cluster.disagreement());
    findings.extend(cluster.missing_zones());
    findings.extend(cluster.placement());
    findings
}

impl<'a> Topology<'a> {
    fn tool(&self, subcommand: &str) -> String {
        format!("coreslot cluster {subcommand} {}", self.entry)
    }

    fn select(&self, predicate: impl Fn(&Node) -> bool) -> Vec<&'a Node> {
        self.nodes.iter().copied().filter(|node| predicate(node)).collect()
    }

    fn failed_primaries(&self) -> Vec<&'a Node> {
        self.shards.iter().map(|shard| shard[0]).filter(|primary| primary.is_down()).collect()
    }

    fn has_quorum(&self) -> bool {
        self.shards.is_empty() || 2 * self.failed_primaries().len() < self.shards.len()
    }

    fn outage(&self, cause: Option<&Finding>) -> Option<Finding> {
        let down = self.select(|node| node.report().is_some_and(|report| report.info.text("cluster_state") == "fail"));
        let inspect =
            format!("check that the cluster bus ports are reachable: {}", cli(down.first()?, "cluster nodes"));
        let problem = format!("the cluster is down: commands fail with CLUSTERDOWN on {}", list(&down));
        Some(Finding::new(Critical, "cluster-down", &down, problem, cause.map_or(inspect, |cause| cause.fix.clone())))
    }

    fn quorum(&self) -> Option<Finding> {
        let count = self.shards.len();
        if !self.has_quorum() {
            let failed = self.failed_primaries();
            let problem = format!("no majority can elect replicas: {} of {count} primaries are down", failed.len());
            let fix =
                format!("restart or reconnect {}, or if that is impossible: {}", list(&failed), self.tool("recover"));
            return Some(Finding::new(Critical, "quorum", &failed, problem, fix));
        }
        (count < 3 && self.shards.iter().any(|shard| shard.len() > 1)).then(|| {
            let problem = format!("automatic failover needs 3 primaries, and the cluster has {count}");
            Finding::new(Warning, "quorum", &[], problem, format!("{} NEW --shard", self.tool("add")))
        })
    }

    fn unassigned(&self) -> Option<Finding> {
        let missing = SLOTS - SlotSet::from_iter(self.shards.iter().flat_map(|shard| shard[0].slots.iter())).len();
        let fix = match missing {
            0 => return None,
            SLOTS => format!("add this node to a cluster, or create one: {} NEW...", self.tool("create")),
            _ => self.tool("recover"),
        };
        Some(Finding::new(Critical, "coverage", &[], format!("no node owns {missing} of the {SLOTS} slots"), fix))
    }

    fn redundancy(&self, shard: &[&Node]) -> Option<Finding> {
        let (primary, replica) = (shard[0], shard.get(1));
        if let Some(finding) = self.missing_acknowledgers(shard) {
            return Some(finding);
        }
        if !primary.is_down() {
            return replica.is_none().then(|| {
                let fix = format!("{} NEW --replica-of {}", self.tool("add"), shell_quote(&primary.address));
                Finding::new(Warning, "no-replica", &[primary], format!("primary {primary} has no live replica"), fix)
            });
        }
        let recover = self.tool("recover");
        let is_empty = |info: &Fields| {
            info.text("master_link_status") == "down"
                && info.number("slave_repl_offset") <= 1.0
                && info.sum("db", "keys") == 0.0
        };
        let (state, fix) = match shard[1..]
            .iter()
            .find(|replica| !replica.report().is_some_and(|it| is_empty(&it.info)))
        {
            // Do not report the data as lost: this may be the minority side of a partition, with the shard alive on the other.
            _ if !self.has_quorum() => {
                ("cannot fail over", format!("restart or reconnect {primary}, or if that is impossible: {recover}"))
            }
            None => (
                "have no live copy",
                format!(
                    "restart {primary}, or give up its keys and restore a backup after: {recover} --discard-lost-slots"
                ),
            ),
            Some(replica) => {
                ("await a failover", format!("if no replica takes over: {}", cli(replica, "cluster failover force")))
            }
        };
        let problem = format!("the {} slots of {primary} {state}", primary.slots.len());
        Some(Finding::new(Critical, "coverage", &[primary], problem, fix))
    }

    /// Reports a primary whose settings need more replicas than are online.
    fn missing_acknowledgers(&self, shard: &[&Node]) -> Option<Finding> {
        let (primary, report) = (shard[0], shard[0].report()?);
        let online = report.info.series("slave").filter(|replica| replica.text("state") == "online").count();
        let needs_more =
            |value: &String| value.split(' ').any(|token| token.parse().is_ok_and(|count: usize| count > online));
        let name = ["min-replicas-to-write", "ack-policy"]
            .into_iter()
            .find(|it| report.settings.get(it).is_some_and(needs_more))?;
        let problem = format!("writes fail on {primary}: its {name} needs more than {online} replicas");
        let fix = format!("{} NEW --replica-of {}", self.tool("add"), shell_quote(&primary.address));
        Some(Finding::new(Critical, "no-replica", &[primary], problem, fix))
    }

    fn suspect(&self, node: &Node) -> Finding {
        if !node.is_down() {
            let problem = format!("{node} answers clients, but {} considers it failed", self.entry);
            let links = cli(node, "cluster links");
            let fix = format!("check its log for disk errors, and that its cluster bus port is reachable: {links}");
            return Finding::new(Warning, "node-down", &[node], problem, fix);
        }
        let old = shell_quote(&node.address);
        let fix = format!("restart it, or move to another machine: {} {old} NEW", self.tool("replace"));
        let is_needed = !node.slots.is_empty() || self.shards.iter().any(|shard| shard.len() == 1);
        let fix = if is_needed { fix } else { format!("restart it, or: {} {old}", self.tool("remove")) };
        Finding::new(Warning, "node-down", &[node], format!("{node} is down"), fix)
    }

    fn disagreement(&self) -> Option<Finding> {
        let owners = |node: &Node| node.report()?.owners;
        let expected = owners(self.nodes.iter().find(|node| node.is("myself"))?)?;
        let others = self.select(|node| owners(node).is_some_and(|owners| owners != expected));
        let fix =
            format!("if this outlasts a resharding or failover, compare: {}", cli(others.first()?, "cluster nodes"));
        let problem = format!("{} disagrees about slot owners with {}", self.entry, list(&others));
        Some(Finding::new(Warning, "slot-owners", &others, problem, fix))
    }

    fn missing_zones(&self) -> Option<Finding> {
        self.nodes.iter().find(|node| !node.place().zone.is_empty())?;
        // Skip Redis nodes, which have no `availability-zone` setting.
        let supports_zones = |node: &Node| node.report().is_some_and(|report| !report.version().starts_with("redis"));
        let missing = self.select(|node| supports_zones(node) && node.place().zone.is_empty());
        let fix = cli(missing.first()?, "config set availability-zone ZONE");
        Some(Finding::new(Warning, "placement", &missing, format!("no zone is set on {}", list(&missing)), fix))
    }

    fn placement(&self) -> Vec<Finding> {
        if !self.failed_primaries().is_empty() {
            return Vec::new();
        }
        let places: Vec<Vec<Place>> =
            self.shards.iter().map(|shard| shard.iter().map(|node| node.place()).collect()).collect();
        let finding = |risk: &Risk| {
            let primaries = Vec::from_iter(risk.shards.iter().map(|shard| self.shards[*shard][0]));
            let add = format!("start a node outside {}, then: {} NEW", risk.domain, self.tool("add"));
            let fix = if let Some(primary) = primaries.first() {
                format!("{add} --replica-of {}", shell_quote(&primary.address))
            } else if let Some(replica) = self.better_primary(&places, risk) {
                format!("move a primary out of {}: {}", risk.domain, cli(replica, "cluster failover"))
            } else {
                format!("fewer than half of the primaries may be in one place; {add} --shard")
            };
            Finding::new(Warning, "placement", &primaries, risk.to_string(), fix)
        };
        risks(&places).iter().map(finding).collect()
    }

    /// Finds a replica to promote in order to move a primary out of the zone or machine at risk. After the promotion, the
    /// replica's own zone or machine must still have fewer than half of the primaries.
    fn better_primary(&self, places: &[Vec<Place>], risk: &Risk) -> Option<&'a Node> {
        let (kind, risky) = risk.domain.split_once(' ')?;
        let domain: fn(&Place) -> &str = if kind == "zone" { |place| &place.zone } else { |place| &place.machine };
        let votes = |name: &str| places.iter().filter(|shard| domain(&shard[0]) == name).count();
        let has_room = |name: &str| !name.is_empty() && 2 * (votes(name) + 1) < places.len();
        let shards = self.shards.iter().zip(places).filter(|(_, places)| domain(&places[0]) == risky);
        let mut copies = shards.flat_map(|(nodes, places)| nodes.iter().zip(places));
        copies.find(|(_, place)| has_room(domain(place))).map(|(node, _)| *node)
    }
}
