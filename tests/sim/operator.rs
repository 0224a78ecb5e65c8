//! Administrator actions during faults: forced takeovers, slot migrations, and removing and re-adding nodes.

use crate::host::{PORT, address};
use crate::net::HostIx;
use crate::world::{World, share};
use coreslot::contract::topology::{NO_NODE, NodeId, Topology};

impl World {
    /// Promotes a replica without an election, so its epoch may briefly collide with another node's.
    pub fn take_over(&mut self, host: HostIx) {
        self.checker.had_takeover = true;
        self.command(host, &["CLUSTER", "FAILOVER", "TAKEOVER"]);
    }

    /// Starts migrating the last slot of range `part` to the owner of range `other`, and returns that slot. Both arguments are
    /// indexes into the primaries' initial slot ranges.
    pub fn open_slot(&mut self, part: usize, other: usize) -> Option<u16> {
        let (start, slot) = share(part, self.checker.primaries);
        let seen = self.hosts.iter().find(|host| host.is_running())?.topology.clone()?;
        let (from, to) = (owner(&seen, slot)?, owner(&seen, share(other, self.checker.primaries).0)?);
        debug_assert!(start < slot);
        let (source, target) = (self.host_of(from)?, self.host_of(to).filter(|_| from != to)?);
        self.setslot(target, slot, "IMPORTING", Some(from));
        self.setslot(source, slot, "MIGRATING", Some(to));
        Some(slot as u16)
    }

    /// Sends SETSLOT NODE to the importing node only. As in redis-cli, the other nodes get it afterwards (see `spread`). Returns
    /// that node if the command succeeds.
    pub fn hand_over(&mut self, slot: u16) -> Option<NodeId> {
        let importing = |host: &&crate::host::Host| {
            host.topology.as_ref().is_some_and(|seen| seen.importing.iter().any(|(open, _)| open.number() == slot))
        };
        let target = self.hosts.iter().find(importing)?.id;
        let first = self.host_of(target)?;
        self.setslot(first, slot.into(), "NODE", Some(target)).then_some(target)
    }

    /// Sends SETSLOT NODE to the other nodes, provided that the new owner has persisted and published its claim.
    pub fn spread(&mut self, slot: u16, target: NodeId) {
        let Some(first) = self.host_of(target) else { return };
        let has = |seen: &Topology| owner(seen, slot.into()) == Some(target);
        if !self.hosts[first].is_running() || !self.hosts[first].topology.as_deref().is_some_and(has) {
            return;
        }
        (0..self.hosts.len()).filter(|host| *host != first).for_each(|host| {
            self.setslot(host, slot.into(), "NODE", Some(target));
        });
    }

    /// Sends SETSLOT STABLE to all nodes.
    pub fn close_slot(&mut self, slot: u16) {
        (0..self.hosts.len()).for_each(|host| _ = self.setslot(host, slot.into(), "STABLE", None));
    }

    pub fn setslot(&mut self, host: HostIx, slot: usize, what: &str, node: Option<NodeId>) -> bool {
        let (slot, node) = (slot.to_string(), node.map(|node| node.to_string()));
        let args = ["CLUSTER", "SETSLOT", &slot, what];
        let args: Vec<&str> = args.into_iter().chain(node.as_deref()).collect();
        self.command(host, &args)
    }

    /// Removes a replica: resets it and makes some peers forget it. Returns whether it was removed. Does nothing while any host
    /// is missing a node from its topology, because the replica may be the only host that knows the missing node.
    pub fn remove_node(&mut self, host: HostIx) -> bool {
        let lacks_some = |seen: &Topology| seen.nodes.len() < self.hosts.len();
        if self.hosts.iter().any(|host| host.topology.as_deref().is_some_and(lacks_some)) {
            return false;
        }
        let is_replica = |seen: &Topology| seen.nodes[usize::from(seen.me)].is_replica();
        if !self.hosts[host].is_running() || !self.hosts[host].topology.as_deref().is_some_and(is_replica) {
            return false;
        }
        let id = self.hosts[host].id.to_string();
        for other in 0..self.hosts.len() {
            if self.chance.once_in(2) {
                self.command(other, &["CLUSTER", "FORGET", &id]);
            }
        }
        self.command(host, &["CLUSTER", "RESET", "SOFT"]);
        self.checker.forget(host);
        true
    }

    /// Makes `host` meet a random node.
    pub fn meet_random_node(&mut self, host: HostIx) {
        let other = self.chance.below(self.hosts.len() as u64) as HostIx;
        self.command(host, &["CLUSTER", "MEET", &address(other), &PORT.to_string()]);
    }

    /// Takes one step towards making a removed node a replica again. Returns whether the caller must retry, which is the case
    /// until every node knows the removed one.
    pub fn rejoin(&mut self, host: HostIx) -> bool {
        let (Some(cluster), Some(seen)) = (&self.hosts[host].cluster, self.hosts[host].topology.clone()) else {
            return true;
        };
        if cluster.is_replica() || seen.owners.contains(&seen.me) {
            // Repeat the MEET if no peer knows the node. A MEET can be undone if the peer restarts, or if the peer learns of the
            // CLUSTER FORGET only after the MEET (docs/cluster.md).
            let views = self.hosts.iter().filter_map(|other| other.topology.as_ref());
            let known_by = views.filter(|view| view.nodes.iter().any(|node| node.id == self.hosts[host].id)).count();
            if known_by == 1 {
                self.meet_random_node(host);
            }
            return known_by < self.hosts.len();
        }
        let part = self.chance.below(self.checker.primaries as u64) as usize;
        match owner(&seen, share(part, self.checker.primaries).0) {
            Some(primary) => _ = self.command(host, &["CLUSTER", "REPLICATE", &primary.to_string()]),
            None => self.meet_random_node(host),
        }
        true
    }

    pub fn host_of(&self, id: NodeId) -> Option<HostIx> {
        self.hosts.iter().position(|host| host.id == id)
    }
}

fn owner(seen: &Topology, slot: usize) -> Option<NodeId> {
    let owner = seen.owners[slot];
    (owner != NO_NODE).then(|| seen.nodes[usize::from(owner)].id)
}
