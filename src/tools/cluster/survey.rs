//! A *survey* is a view of all nodes of a cluster, including dead ones. A *plan* is a copy of a survey that is modified to
//! evaluate a change before making it.

use super::Result;
use super::member::{Member, Row};
use super::settings::warn_of_changes;
use crate::base::limits::SLOTS;
use crate::node::placement::{Place, Risk, risks};
use crate::node::simple_client::Reply;
use crate::slot::set::SlotSet;
use crate::tools::progress::{in_parallel, print, wait_while};
use std::net::ToSocketAddrs;
use std::time::Duration;

/// The timeout for probing a node that the cluster reports as unreachable.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The settings that make writes depend on replicas.
const ACKNOWLEDGEMENTS: [&str; 2] = ["min-replicas-to-write", "ack-policy"];

/// Returns the number of replicas in a value of `min-replicas-to-write` or `ack-policy`.
pub fn replicas_needed(value: &str) -> usize {
    value.split(' ').find_map(|word| word.parse().ok()).unwrap_or(0)
}

/// Returns the names of the settings of `primary` that need more than `count` replicas.
pub fn unmet_acknowledgements(primary: &Member, count: usize) -> Vec<&'static str> {
    let needs_more = |name: &&str| replicas_needed(&primary.setting(name).unwrap_or_default()) > count;
    ACKNOWLEDGEMENTS.into_iter().filter(needs_more).collect()
}

#[derive(Clone)]
pub struct Node {
    /// The node's CLUSTER NODES entry. For a live node, it comes from the node itself.
    pub row: Row,
    /// The connection, or `None` if the node is dead.
    pub member: Option<Member>,
    pub place: Place,
    /// Whether the node has its shard's data. False for a dead node, and for a replica whose replication link is down.
    pub has_data: bool,
}

impl Node {
    /// Queries a node, which does not have to be in the cluster yet.
    pub fn of(member: &Member) -> Result<Node> {
        let mut row = member.myself()?;
        row.address = member.to_string();
        let has_data = member.field("INFO replication", "master_link_status")? != "down";
        Ok(Node { row, member: Some(member.clone()), place: member.place()?, has_data })
    }

    /// Returns the connection to the node. If the node is dead, returns an error that suggests a remedy.
    pub fn live(&self) -> Result<&Member> {
        let remedy = "wait for its failover, or use coreslot cluster recover";
        self.member.as_ref().ok_or_else(|| format!("{self} is unreachable: {remedy}"))
    }

    /// Returns the ID of its shard's primary.
    pub fn shard(&self) -> &str {
        self.row.primary.as_ref().unwrap_or(&self.row.id)
    }
}

impl std::fmt::Display for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.row.name())
    }
}

#[derive(Clone, Default)]
pub struct Survey {
    nodes: Vec<Node>,
}

impl Survey {
    /// Connects to every node that `entry` knows. An unreachable node is recorded as dead if `entry` cannot reach it either, and
    /// is an error otherwise.
    pub fn take(entry: &Member) -> Result<Survey> {
        let mut rows = entry.all_rows()?;
        rows.retain(|row| !row.is("handshake"));
        rows.sort_by_key(|row| (row.slots.iter().next(), row.address.clone()));
        let probe = entry.access().clone().with_timeout(PROBE_TIMEOUT);
        let mut nodes = in_parallel(&rows, |row| {
            let is_reachable = || !row.is("noaddr") && probe.member(&row.address).is_ok_and(|found| found.id == row.id);
            if !row.is_connected() && !is_reachable() {
                return Ok(Node { row: row.clone(), member: None, place: Place::default(), has_data: false });
            }
            match entry.access().member(&row.address) {
                Ok(member) if member.id == row.id => Node::of(&member),
                Ok(_) => Err(format!("another node answers at {}: run the command again", row.address)),
                Err(error) => Err(format!("{error}. If it is dead, wait until the cluster has detected the failure")),
            }
        })?;
        let served =
            SlotSet::from_iter(nodes.iter().filter(|it| it.member.is_some()).flat_map(|it| it.row.slots.iter()));
        for dead in nodes.iter_mut().filter(|node| node.member.is_none()) {
            dead.row.slots = dead.row.slots.without(&served);
        }
        Ok(Survey { nodes })
    }

    /// Like [`take`](Self::take), but first waits for running slot migrations, such as one that an interrupted run has started.
    /// Fails unless the cluster serves its slots.
    pub fn take_settled(entry: &Member) -> Result<Survey> {
        let mut cluster = Survey::default();
        wait_while(|| {
            cluster = Survey::take(entry)?;
            cluster.running_migration()
        })?;
        cluster.check_serving(entry).map(|()| cluster)
    }

    /// Returns a progress message if an atomic slot migration is running, or if a primary's slots have changed since this survey
    /// was taken.
    pub fn running_migration(&self) -> Result<Option<String>> {
        let is_running = |job: &Reply| {
            job.field("state").is_some_and(|it| !["success", "failed", "cancelled"].contains(&&*it.text()))
        };
        for primary in self.primaries() {
            let node = primary.live()?;
            // Older servers lack this command, so assume on error that no migration is running.
            if node.call("CLUSTER GETSLOTMIGRATIONS").is_ok_and(|jobs| jobs.list().iter().any(is_running))
                || node.myself()?.slots != primary.row.slots
            {
                return Ok(Some(format!("waiting for a slot migration of {primary}")));
            }
        }
        Ok(None)
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the live nodes.
    pub fn members(&self) -> Vec<&Member> {
        self.nodes.iter().filter_map(|node| node.member.as_ref()).collect()
    }

    /// Returns the nodes that have slots.
    pub fn primaries(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.row.slots.is_empty())
    }

    /// Returns the live replicas of a node. A witness is none.
    pub fn replicas(&self, id: &str) -> Vec<&Node> {
        let copies = self.nodes.iter().filter(|node| node.member.is_some() && !node.row.is_witness());
        copies.filter(|node| node.row.primary.as_deref() == Some(id)).collect()
    }

    /// Returns the live replicas of a node that can take over: they are in sync, or will be under the plan.
    pub fn copies(&self, id: &str) -> Vec<&Node> {
        self.replicas(id).into_iter().filter(|node| node.has_data && node.row.is_electable()).collect()
    }

    /// Returns the live nodes of the shard whose primary is `id`, except a witness.
    pub fn shard_members(&self, id: &str) -> Vec<&Member> {
        let nodes = self.nodes.iter().filter(|node| node.shard() == id && !node.row.is_witness());
        nodes.filter_map(|node| node.member.as_ref()).collect()
    }

    pub fn get(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.row.id == id)
    }

    /// Returns the primary of a node's shard, or `None` if the shard has no slots.
    pub fn primary_of(&self, node: &Node) -> Option<&Node> {
        self.primaries().find(|primary| primary.row.id == node.shard())
    }

    /// Finds a node by ID or address. If a dead and a live node share the address, returns the dead one.
    pub fn find(&self, name: &str, entry: &Member) -> Result<&Node> {
        let addresses = name.to_socket_addrs().into_iter().flatten();
        let addresses = Vec::from_iter(addresses.map(|address| format!("{}:{}", address.ip(), address.port())));
        let is_named = |Node { row, .. }: &&Node| row.id.eq_ignore_ascii_case(name) || addresses.contains(&row.address);
        let listed = self.nodes.iter().filter(is_named).min_by_key(|node| node.member.is_some());
        let by_reported_id = || self.get(&entry.access().clone().with_timeout(PROBE_TIMEOUT).member(name).ok()?.id);
        listed.or_else(by_reported_id).ok_or_else(|| {
            let dead =
                self.nodes.iter().filter(|node| node.member.is_none()).map(|node| format!(". {node} is a dead member"));
            format!("{name} is not a member of this cluster, or was removed already{}", String::from_iter(dead))
        })
    }

    /// Fails unless every slot has a live primary.
    fn check_serving(&self, entry: &Member) -> Result {
        self.primaries().try_for_each(|primary| primary.live().map(drop))?;
        match self.primaries().map(|primary| primary.row.slots.len()).sum() {
            0 if entry.is_group() => {
                Err(format!("{entry} is in no group: name another node, or use coreslot cluster create"))
            }
            0 => Err(format!(
                "{entry} is not in a cluster with slots: name another node, or use coreslot cluster create"
            )),
            1..SLOTS if !entry.is_cluster_ok()? => Err("some slots have no owner: use coreslot cluster recover".into()),
            _ => Ok(()),
        }
    }

    /// Fails unless `new` is already a member, or is empty and knows no nodes outside this cluster.
    pub fn check_new_node(&self, new: &Member) -> Result {
        if self.get(&new.id).is_some() {
            return Ok(());
        }
        let mut strangers = new.rows()?;
        strangers.retain(|row| !row.is("handshake") && row.id != new.id && self.get(&row.id).is_none());
        // The handshakes of an interrupted run may have ended since this survey.
        for member in self.members() {
            if !strangers.is_empty() {
                let known = member.rows()?;
                strangers.retain(|stranger| known.iter().all(|row| row.id != stranger.id));
            }
        }
        if !strangers.is_empty() || !new.myself()?.slots.is_empty() || new.has_keys()? {
            return Err(format!("{new} has keys, slots or peers: {}", new.describe_use()?));
        }
        Ok(())
    }

    /// Returns the penalty for adding a node in `place` to `shard`. It grows with each live node of the shard that is in the same
    /// zone or on the same machine.
    pub fn overlap(&self, shard: &str, place: &Place) -> usize {
        self.nodes.iter().filter(|node| node.shard() == shard).map(|node| node.place.overlap(place)).sum()
    }

    /// Returns the primary that gains most from a replica in `place`.
    pub fn best_primary_for(&self, place: &Place) -> Result<&Node> {
        let need = |primary: &&Node| {
            let replicas = self.replicas(&primary.row.id);
            let is_exposed = replicas.iter().all(|replica| replica.place.zone == primary.place.zone);
            (!replicas.is_empty(), self.overlap(&primary.row.id, place), !is_exposed, replicas.len())
        };
        self.primaries().min_by_key(need).ok_or_else(|| "the cluster has no slots: use coreslot cluster create".into())
    }

    /// Adds or replaces a node in the plan.
    pub fn plan(&mut self, mut node: Node, primary: Option<&str>, slots: SlotSet) {
        (node.row.primary, node.row.slots, node.has_data) = (primary.map(Into::into), slots, true);
        self.remove(&node.row.id);
        self.nodes.push(node);
    }

    /// Removes a node from the plan.
    pub fn remove(&mut self, id: &str) {
        self.nodes.retain(|node| node.row.id != id);
    }

    /// Returns a copy of this plan in which the replica `id` is the primary of its shard.
    pub fn with_promoted(&self, id: &str) -> Survey {
        let mut plan = self.clone();
        let Some(old) = self.get(id).and_then(|node| self.primary_of(node)) else { return plan };
        for Node { row, .. } in plan.nodes.iter_mut().filter(|node| node.shard() == old.row.id) {
            (row.primary, row.slots) =
                if row.id == id { (None, old.row.slots.clone()) } else { (Some(id.into()), SlotSet::default()) };
        }
        plan
    }

    pub fn risks(&self) -> Vec<Risk> {
        let places = |primary: &Node| {
            [primary].into_iter().chain(self.copies(&primary.row.id)).map(|node| node.place.clone()).collect()
        };
        risks(&Vec::from_iter(self.primaries().map(places)))
    }

    /// Scores how concentrated the primaries are in zones and machines. Returns 0 if the quorum survives the loss of any single
    /// zone or machine.
    pub fn quorum_excess(&self) -> usize {
        let places = Vec::from_iter(self.primaries().map(|primary| &primary.place));
        let overlaps = places.iter().flat_map(|one| places.iter().map(|other| one.overlap(other)));
        if self.risks().iter().any(|risk| risk.loses_quorum) { overlaps.sum() } else { 0 }
    }

    /// Prints warnings about this plan's redundancy, and the settings that it changes. `before` is the current cluster.
    pub fn warn(&self, before: &Survey) -> Result {
        let counts = Vec::from_iter(before.primaries().map(|primary| before.replicas(&primary.row.id).len()));
        let usual = counts.iter().copied().filter(|count| *count > 0).min().unwrap_or(0);
        for primary in self.primaries() {
            match self.copies(&primary.row.id).len() {
                count if count >= usual => {}
                0 => print(format!("warning: {primary} will have no replica")),
                count => print(format!("warning: {primary} will have {count} replicas instead of {usual}")),
            }
        }
        if self.primaries().count() < 3 && !matches!(counts.len(), 1 | 2) {
            print("warning: automatic failover needs at least 3 primaries");
        }
        self.risks().iter().for_each(|risk| print(format!("warning: {risk}")));
        warn_of_changes(&self.handovers(before))
    }

    /// Pairs each primary of `before` with the nodes that start to serve or replicate any of its slots under this plan.
    fn handovers<'a>(&'a self, before: &'a Survey) -> Vec<(&'a Member, &'a Member)> {
        let (owners, mut pairs) = (Vec::from_iter(before.primaries()), Vec::new());
        for primary in self.primaries() {
            for old in owners.iter().filter(|old| old.row.slots.overlaps(&primary.row.slots)) {
                let mut heirs = self.replicas(&primary.row.id);
                heirs.retain(|node| before.get(&node.row.id).is_none_or(|it| it.shard() != old.row.id));
                heirs.extend((primary.row.id != old.row.id).then_some(primary));
                pairs.extend(heirs.into_iter().filter_map(|new| old.member.as_ref().zip(new.member.as_ref())));
            }
        }
        pairs
    }

    /// Returns an error message for each `min-replicas-to-write` or `ack-policy` setting that needs more replicas than this plan
    /// gives the primary. Skips existing primaries that lose no replicas.
    pub fn missing_acknowledgers(&self, before: &Survey) -> Vec<String> {
        let mut problems = Vec::new();
        for primary in self.primaries() {
            let (id, count) = (&primary.row.id, self.copies(&primary.row.id).len());
            let is_unchanged = before.primaries().any(|old| old.row.id == *id) && before.copies(id).len() <= count;
            let changed = primary.member.iter().filter(|_| !is_unchanged);
            for name in changed.flat_map(|member| unmet_acknowledgements(member, count)) {
                problems.push(format!(
                    "{primary} would reject writes with {count} replicas: lower its {name}, or add some"
                ));
            }
        }
        problems
    }

    /// Returns an error message for each shard whose last replica this plan moves to another shard. That deletes its copy.
    pub fn stolen_replicas(&self, before: &Survey) -> Vec<String> {
        let exposed = before.primaries().filter(|primary| self.copies(&primary.row.id).is_empty());
        let problems = exposed.filter_map(|primary| {
            let replica = before.copies(&primary.row.id).pop()?;
            Some(format!("{replica} is the last replica of {primary}: name an empty node, or remove it first"))
        });
        problems.collect()
    }
}

/// Swaps `items` between shards so that fewer nodes of a shard share a zone or machine. Item `i` belongs to `shards[i]`. `fixed`
/// scores an item's overlap with the nodes of a shard that cannot move.
pub fn spread<T, S: PartialEq>(
    items: &mut [T],
    shards: &[S],
    place: impl Fn(&T) -> &Place,
    fixed: impl Fn(&S, &Place) -> usize,
) {
    const PASSES: usize = 4;
    let count = items.len();
    let siblings = Vec::from_iter(
        (0..count).map(|at| Vec::from_iter((0..count).filter(|it| *it != at && shards[*it] == shards[at]))),
    );
    let cost = |items: &[T], at: usize| {
        let own = place(&items[at]);
        fixed(&shards[at], own) + siblings[at].iter().map(|sibling| place(&items[*sibling]).overlap(own)).sum::<usize>()
    };
    for one in (0..count).cycle().take(PASSES * count) {
        for other in 0..if cost(items, one) > 0 { count } else { 0 } {
            let before = cost(items, one) + cost(items, other);
            items.swap(one, other);
            if cost(items, one) + cost(items, other) >= before {
                items.swap(one, other);
            }
        }
    }
}
