//! Conversion between [`Cluster`] and nodes.conf.

use super::Cluster;
use super::describe::Describer;
use super::epochs::Epochs;
use super::migration::Migration;
use super::nodes::{Node, NodeIx, NodeTable};
use super::nodes_conf::{
    ARRIVED, Corrupt, DISCLAIMED, DOWN, HANDOVER, LAYOUT, NodeLine, NodesConf, Problem, SHARD, STRICT,
};
use super::now::Now;
use super::options::{Options, OptionsError};
use super::roster::VOTERS;
use super::slots::{Phase, SlotMap, slots_in};
use super::view::View;
use super::view::tenure::{Files, Tenure};
use coreslot_contract::topology::{Direction, NodeFlags, NodeId};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use rand_xoshiro::Xoshiro256PlusPlus;

/// Why a node cannot start from its nodes.conf.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// The file is corrupt.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
    /// The options are invalid.
    #[error(transparent)]
    Options(#[from] OptionsError),
}

impl Cluster {
    /// Restores a node from nodes.conf. Announced addresses in `options` take precedence.
    pub fn load(options: Options, random: Xoshiro256PlusPlus, text: &str, now: Now) -> Result<Cluster, LoadError> {
        let (conf, failover) = NodesConf::parse_all(text)?;
        let nodes = load_nodes(&conf, options.tls_cluster, now)?;
        let slots = load_slots(&conf, &nodes)?;
        let me = find_myself(&nodes)?;
        let epochs = Epochs::restore(conf.current_epoch, conf.last_vote_epoch, &nodes);
        log::info!("Node configuration loaded, I'm {}", nodes[me].id);
        let mut view = View::restore(options, nodes, me, slots, epochs);
        // Without its roster, a member of a group would take the primary for the only voter.
        if failover.roster.is_some() != view.is_group() && (failover.roster.is_some() || view.slots.assigned() > 0) {
            return Err(Corrupt::file(Problem::OddVars).into());
        }
        view.set_roster(failover.roster);
        view.own.is_strict = conf.is_strict;
        view.tenure = failover.tenure.unwrap_or_else(|| Tenure::unrecorded(view.myself().config_epoch()));
        if view.myself().is_replica() {
            view.record_files(Files::Stale);
        }
        view.restore_dataset(conf.shard.unwrap_or(view.implied_shard()), failover.synced_at);
        view.restore_ballots(failover.ballots);
        for (id, ms) in failover.down_ms {
            let Some(node) = view.find_peer(id) else { continue };
            view.nodes[node].sync.down_ms = ms;
        }
        view.state.record_absence();
        for (source, slots) in &conf.arrived {
            let Some(source) = view.nodes.find(*source).filter(|source| *source != me) else { continue };
            let mine = slots.iter().filter(|slot| view.slots.owner(*slot) == Some(me)).collect::<Vec<_>>();
            view.slots.arrive_atomic(mine, source);
        }
        let mut cluster = Cluster::assemble(view, random)?;
        if let Some((target, slots)) = conf.handover {
            cluster.migration.resume_handover(&mut cluster.view, target, slots, now);
        }
        if let Some(text) = &conf.layout {
            cluster.core_layout.restore(&mut cluster.view, text);
        }
        Ok(cluster)
    }

    /// Serializes nodes.conf, omitting nodes in handshake.
    pub fn nodes_conf(&self) -> String {
        self.view.nodes_conf(&self.migration)
    }
}

impl View {
    fn nodes_conf(&self, migration: &Migration) -> String {
        let (current, last_vote) = (self.epochs().current(), self.epochs().last_vote());
        let mut text = Describer::new(self, None).all();
        text += &format!("vars currentEpoch {current} lastVoteEpoch {last_vote}");
        let ranges = |slots: &SlotSet| slots.to_string().replace(' ', ",");
        if let Some((target, slots)) = migration.handover.offered(self) {
            text += &format!(" {HANDOVER} {target}:{}", ranges(slots));
        }
        for (source, slots) in self.slots.atomic_arrivals() {
            text += &format!(" {ARRIVED} {}:{}", self.nodes[source].id, ranges(slots));
        }
        let disclaimed: SlotSet = slots_in(self.slots.disclaimed_bits()).collect();
        if !disclaimed.is_empty() {
            text += &format!(" {DISCLAIMED} {}", ranges(&disclaimed));
        }
        if self.myself().shard_id() != self.implied_shard() {
            text += &format!(" {SHARD} {}", self.myself().shard_id());
        }
        if let Some(layout) = self.myself().layout.to_text() {
            text += &format!(" {LAYOUT} {layout}");
        }
        text.extend(self.tenure_variable());
        if self.own.is_strict {
            text += &format!(" {STRICT} 1");
        }
        text.extend(self.synced_variable());
        text.extend(self.ballots.variables());
        for (_, node) in self.nodes.iter().filter(|(_, node)| node.sync.down_ms > self.options().node_timeout_ms) {
            text += &format!(" {DOWN} {}:{}", node.id, node.sync.down_ms);
        }
        text.extend(self.roster().map(|roster| format!(" {VOTERS} {roster}")));
        text + "\n"
    }

    /// Returns the default shard ID, used if nodes.conf has none.
    fn implied_shard(&self) -> NodeId {
        self.nodes[self.myself().replicaof().unwrap_or(self.me())].id
    }

    pub fn adopt_loaded(&mut self, populated: impl IntoIterator<Item = Slot>) {
        let (mut foreign, mut unassigned) = (SlotSet::default(), SlotSet::default());
        for slot in populated {
            match self.slots.phase(slot, self.me()) {
                Phase::Remote(owner) => {
                    foreign.insert(slot);
                    self.slots.open(slot, Direction::Importing, owner);
                }
                Phase::Unassigned => {
                    unassigned.insert(slot);
                    self.assign(slot, self.me());
                }
                _ => continue,
            }
            self.pending.config_changed();
        }
        for slots in format_ranges(&foreign) {
            log::warn!(
                "I have keys for slot {slots}, but the slot is assigned to another node. Setting it to importing state."
            );
        }
        for slots in format_ranges(&unassigned) {
            log::warn!("I have keys for unassigned slot {slots}. Taking responsibility for it.");
        }
    }
}

/// Formats the slot ranges as at most 128 log lines. One line per slot would overflow the logger's queue.
fn format_ranges(slots: &SlotSet) -> Vec<String> {
    let name = |(first, last): &(Slot, Slot)| match first == last {
        true => first.number().to_string(),
        false => format!("{}-{}", first.number(), last.number()),
    };
    let all = slots.ranges();
    all.chunks(all.len().div_ceil(128).max(1))
        .map(|ranges| Vec::from_iter(ranges.iter().map(name)).join(", "))
        .collect()
}

/// Loads every node that has a line or is referenced by one. A line may refer to a node that is listed later.
fn load_nodes(conf: &NodesConf, tls_cluster: bool, now: Now) -> Result<NodeTable, Corrupt> {
    let mut nodes = NodeTable::default();
    for line in &conf.nodes {
        if nodes.find(line.id).is_some() {
            return Err(Corrupt::file(Problem::NodeTwice));
        }
        insert(&mut nodes, node_of(line, tls_cluster, now))?;
    }
    for line in &conf.nodes {
        for (_, _, other) in &line.open {
            find_or_insert(&mut nodes, *other)?;
        }
        let Some(primary) = line.replicaof else { continue };
        let primary = find_or_insert(&mut nodes, primary)?;
        let replica = find_or_insert(&mut nodes, line.id)?;
        if primary == replica {
            return Err(Corrupt::file(Problem::OwnPrimary));
        }
        nodes.set_replicaof(replica, Some(primary));
        // nodes.conf does not store this flag. Restore it, because replicas migrate only to primaries that have it.
        nodes[primary].set_flag(NodeFlags::MIGRATE_TO, true);
    }
    Ok(nodes)
}

fn node_of(line: &NodeLine, tls_cluster: bool, now: Now) -> Node {
    let mut node = Node::new(line.id, line.flags);
    node.ip.clone_from(&line.address.ip);
    node.hostname.clone_from(&line.address.hostname);
    (node.port, node.secondary_port) = line.address.client_ports(tls_cluster);
    node.bus_port = line.address.bus_port;
    // Timestamps from the previous process are meaningless, so replace each one that is set with the current time.
    node.ping_sent = line.pinged.then_some(now);
    node.pong_received = line.answered.then_some(now);
    node.failed_at = node.has_failed().then_some(now);
    // Ignore the epoch of a peer that is a replica. Its line holds the epoch of the primary that it was believed to replicate.
    // The peer may since have been elected under a lower epoch, and a recorded epoch can never be lowered.
    if !node.is_replica() || node.is_myself() {
        node.learn_epoch(line.config_epoch);
    }
    node
}

fn load_slots(conf: &NodesConf, nodes: &NodeTable) -> Result<SlotMap, Corrupt> {
    let known = |id: NodeId| nodes.find(id).expect("every node that a line names is in the table");
    let mut slots = SlotMap::default();
    for line in &conf.nodes {
        for (start, end) in &line.slots {
            for slot in (start.number()..=end.number()).filter_map(Slot::new) {
                if slots.owner(slot).is_some() {
                    return Err(Corrupt::file(Problem::SlotTwice));
                }
                slots.assign(slot, known(line.id));
            }
        }
    }
    for line in &conf.nodes {
        for (slot, direction, other) in &line.open {
            // A newly imported slot that its source may still claim (`Phase::Arrived`) is persisted as both owned and importing.
            if *direction == Direction::Importing && slots.owner(*slot) == nodes.find(line.id) {
                slots.arrive(*slot, known(*other));
            } else {
                slots.open(*slot, *direction, known(*other));
            }
        }
    }
    for slot in conf.disclaimed.iter() {
        slots.set_claimed(slot, slots.owner(slot).is_none_or(|owner| nodes[owner].is_myself()));
    }
    Ok(slots)
}

fn find_myself(nodes: &NodeTable) -> Result<NodeIx, Corrupt> {
    let mut mine = nodes.iter().filter(|(_, node)| node.is_myself());
    match (mine.next(), mine.next()) {
        (Some((me, _)), None) => Ok(me),
        (None, _) => Err(Corrupt::file(Problem::NoMyself)),
        _ => Err(Corrupt::file(Problem::MyselfTwice)),
    }
}

fn find_or_insert(nodes: &mut NodeTable, id: NodeId) -> Result<NodeIx, Corrupt> {
    match nodes.find(id) {
        Some(ix) => Ok(ix),
        None => insert(nodes, Node::new(id, NodeFlags::default())),
    }
}

fn insert(nodes: &mut NodeTable, node: Node) -> Result<NodeIx, Corrupt> {
    nodes.insert(node).map_err(|_| Corrupt::file(Problem::TooManyNodes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adopted_slots_take_few_log_lines() {
        assert_eq!(format_ranges(&Slot::all().filter(|slot| slot.number() != 1).collect()), ["0", "2-16383"]);
        assert_eq!(format_ranges(&Slot::all().step_by(2).collect()).len(), 128);
    }
}
