//! Checks the invariants that hold at every step, and that a healed cluster converges.
//!
//! - A voter votes at most once per epoch.
//! - Each epoch elects at most one node.
//! - On each node, the config epoch of a slot never decreases, even across a restart.
//! - Eventually all nodes serve and agree on the slot owners, whose epochs are distinct.
//!
//! The third rule has two exceptions:
//!
//! - The slot was never claimed under the higher epoch. A node that was down may still attribute the slot to a former owner. If
//!   that owner has since won another slot under a new epoch, the first slot appears to have the new epoch too.
//! - The node has forgotten a peer that took over without votes. As in Redis, that peer's slots become unassigned, and any claim
//!   wins them until the peer is known again.
//!
//! A *share* is the slot range initially assigned to one primary.

use crate::host::Host;
use crate::net::HostIx;
use crate::world::share;
use coreslot::cluster::Action;
use coreslot::cluster::wire::{Body, Packet};
use coreslot::contract::topology::{NodeId, Topology};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The history of votes, elections and slot claims against which the invariants are checked.
pub struct Checker {
    /// The epochs in which each host voted.
    votes: HashSet<(HostIx, u64)>,
    /// The host elected in each epoch.
    winners: HashMap<u64, HostIx>,
    /// For each host: its last published role, and the epoch and owner that it attributes to each share.
    seen: Vec<HostView>,
    /// Every claim so far, as (node, epoch, share).
    claims: HashSet<(NodeId, u64, usize)>,
    pub primaries: usize,
    /// Whether a node took over without votes, after which two nodes may briefly share an epoch.
    pub had_takeover: bool,
    pub failovers: u64,
    pub elections: u64,
    /// The nodes named in FAIL messages.
    pub declared_failed: HashSet<NodeId>,
    /// The first invariant violation.
    pub violation: Option<String>,
}

#[derive(Clone)]
struct HostView {
    was_replica: bool,
    epochs: Vec<(u64, Option<NodeId>)>,
}

impl Checker {
    pub fn new(hosts: usize, primaries: usize) -> Checker {
        let seen = |host| HostView { was_replica: host >= primaries, epochs: vec![(0, None); primaries] };
        Checker {
            votes: HashSet::new(),
            winners: HashMap::new(),
            seen: (0..hosts).map(seen).collect(),
            claims: HashSet::new(),
            primaries,
            had_takeover: false,
            failovers: 0,
            elections: 0,
            declared_failed: HashSet::new(),
            violation: None,
        }
    }

    /// Clears the epochs recorded for a host that was reset.
    pub fn forget(&mut self, host: HostIx) {
        self.seen[host].epochs.fill((0, None));
    }

    fn record_violation(&mut self, message: String) {
        self.violation.get_or_insert(message);
    }

    /// Checks an action before the host executes it.
    pub fn action(&mut self, host: HostIx, time: u64, action: &Action) {
        match action {
            Action::Send(_, packet) => self.sent(host, time, packet),
            Action::PublishTopology(topology) => self.published(host, time, topology),
            _ => {}
        }
    }

    fn sent(&mut self, host: HostIx, time: u64, packet: &Packet) {
        match packet.body {
            Body::AuthAck => {
                let epoch = packet.header.current_epoch;
                if !self.votes.insert((host, epoch)) {
                    self.record_violation(format!("{time}: host {host} votes twice in epoch {epoch}"));
                }
            }
            Body::AuthRequest => self.elections += 1,
            Body::Fail(node) => {
                self.declared_failed.insert(node);
            }
            _ => {}
        }
    }

    fn published(&mut self, host: HostIx, time: u64, topology: &Topology) {
        let myself = &topology.nodes[usize::from(topology.me)];
        let was_replica = std::mem::replace(&mut self.seen[host].was_replica, myself.is_replica());
        if was_replica && !myself.is_replica() && topology.owners.contains(&topology.me) {
            self.failovers += 1;
            let epoch = myself.config_epoch;
            let other = self.winners.insert(epoch, host).filter(|other| *other != host);
            if let Some(other) = other.filter(|_| !self.had_takeover) {
                self.record_violation(format!("{time}: hosts {other} and {host} both win epoch {epoch}"));
            }
        }
        for part in 0..self.primaries {
            let owner = topology.owners[share(part, self.primaries).0];
            let Some(node) = topology.nodes.get(usize::from(owner)) else {
                if self.had_takeover {
                    self.seen[host].epochs[part] = (0, None);
                }
                continue;
            };
            let (id, epoch) = (node.id, node.config_epoch);
            if owner == topology.me {
                self.claims.insert((id, epoch, part));
            }
            let (before, previous_owner) = std::mem::replace(&mut self.seen[host].epochs[part], (epoch, Some(id)));
            if epoch < before && previous_owner.is_some_and(|node| self.claims.contains(&(node, before, part))) {
                self.record_violation(format!(
                    "{time}: on host {host} share {part} falls from epoch {before} to {epoch}"
                ));
            }
        }
    }

    /// Returns the first inconsistency in a cluster that should have converged.
    pub fn disagreement(&self, hosts: &[Host]) -> Option<String> {
        let mut first: Option<(HostIx, Vec<NodeId>)> = None;
        for (ix, host) in hosts.iter().enumerate().filter(|(_, host)| host.is_running()) {
            let Some(topology) = &host.topology else { return Some(format!("host {ix} has published nothing")) };
            if let Some(reason) = topology.down {
                return Some(format!("host {ix} reports the cluster as down: {reason:?}"));
            }
            let owners = match self.owners(topology) {
                Ok(owners) => owners,
                Err(problem) => return Some(format!("host {ix}: {problem}")),
            };
            match &first {
                None => first = Some((ix, owners)),
                Some((other, theirs)) if *theirs != owners => {
                    return Some(format!("hosts {other} and {ix} disagree on who owns what: {theirs:?} {owners:?}"));
                }
                Some(_) => {}
            }
        }
        let (_, owners) = first?;
        hosts.iter().enumerate().filter(|(_, host)| host.is_running()).find_map(|(ix, host)| {
            let topology = host.topology.as_ref()?;
            let myself = &topology.nodes[usize::from(topology.me)];
            let primary = topology.nodes.get(usize::from(myself.replicaof)).map(|node| node.id);
            match (owners.contains(&host.id), myself.is_replica()) {
                (true, true) => Some(format!("host {ix} owns slots, but considers itself a replica")),
                (false, true) if primary.is_none_or(|primary| !owners.contains(&primary)) => {
                    Some(format!("host {ix} replicates a node without slots"))
                }
                (false, false) => Some(format!("host {ix} is a primary without slots")),
                _ => None,
            }
        })
    }

    /// Returns two node IDs per share: the share's owner, and the owner of its last slot, which may have migrated. Fails if a
    /// slot is unassigned, if the rest of a share has several owners, or if two owners have the same epoch.
    fn owners(&self, topology: &Topology) -> Result<Vec<NodeId>, String> {
        let mut epochs = BTreeMap::new();
        let mut owners = Vec::new();
        for part in 0..self.primaries {
            let (start, end) = share(part, self.primaries);
            let owner = topology.owners[start];
            if topology.owners[start..end].iter().any(|other| *other != owner) {
                return Err(format!("share {part} has several owners"));
            }
            for owner in [owner, topology.owners[end]] {
                let node = topology.nodes.get(usize::from(owner)).ok_or(format!("share {part} has no owner"))?;
                if epochs.insert(node.config_epoch, node.id).is_some_and(|other| other != node.id) {
                    return Err(format!("two owners have epoch {}", node.config_epoch));
                }
                owners.push(node.id);
            }
        }
        Ok(owners)
    }
}
