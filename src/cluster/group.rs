//! A *group*: standalone nodes that elect their primary. On the bus, it is one shard that has all slots, and whose members vote.
//!
//! The election is the cluster's. This file has what only a group needs: founding it, changing its roster, and describing it.
//!
//! **Invariant:** if the primary has a lease, every roster that can still elect a node differs from its own by at most one voter, so
//! their majorities overlap. A change therefore needs a lease, and ends it. Each packet has its sender's roster, which is saved before
//! it is answered. `tests/model/membership.rs` checks these rules, and the fault sweep their implementation.
#![allow(missing_docs, reason = "public only for the node")]

use crate::gossip::Incoming;
use crate::lease::LeaseState;
use crate::nodes::{Node, NodeIx};
use crate::nodes_conf::NodesConf;
use crate::now::Now;
use crate::roster::{MAX_VOTERS, Roster, Stamp};
use crate::succession::outranks;
use crate::wire::Body;
use crate::wire::member::Member;
use crate::{Action, Cluster};
use coreslot_contract::topology::{NodeFlags, NodeId};
use coreslot_resp::Error;
use coreslot_slot::Slot;

const LOG_INTERVAL_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(crate) struct Group {
    /// The replicas that have every confirmed write, as of the current command.
    complete_copies: Vec<NodeId>,
    stranger_logged_at: Option<Now>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct GroupStatus {
    /// The config epoch of the primary.
    pub epoch: u64,
    pub quorum: usize,
    pub has_majority: bool,
    /// An index into `nodes`. It is `None` unless this node has reason to think that its view is current.
    pub primary: Option<usize>,
    pub nodes: Vec<GroupNode>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct GroupNode {
    pub id: NodeId,
    /// Empty if it is not known.
    pub host: String,
    pub port: u16,
    pub discovery_port: u16,
    pub role: GroupRole,
    pub is_myself: bool,
    pub is_voter: bool,
    pub is_down: bool,
    /// Whether it is a replica that has its primary's data.
    pub is_synced: bool,
    pub offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupRole {
    Primary,
    Replica,
    Witness,
    /// It has not joined yet, or is a replaced primary that has not returned.
    None,
}

impl Cluster {
    /// Puts a new node in group mode, or updates the settings of a loaded one. Must precede the first tick.
    pub fn enter_group(&mut self, is_witness: bool, discovery_port: u16) -> Result<(), &'static str> {
        let view = &mut self.view;
        if !view.is_group() && (view.nodes.len() > 1 || view.slots.assigned() > 0) {
            return Err("it belongs to a cluster node. Remove group-name, or start with an empty directory");
        }
        if view.roster().is_some() && view.myself().is_witness() != is_witness {
            return Err(
                "group-witness has changed since the node joined. Restore it, or start with an empty directory",
            );
        }
        let myself = view.myself_mut();
        myself.set_flag(NodeFlags::GROUP, true);
        myself.set_flag(NodeFlags::WITNESS, is_witness);
        myself.discovery_port = discovery_port;
        view.announce();
        Ok(())
    }

    pub fn is_group(&self) -> bool {
        self.view.is_group()
    }

    /// Returns the IDs of a group's voters. Only their acknowledgements confirm writes.
    pub fn group_voters(&self) -> Option<&[NodeId]> {
        self.view.roster().map(Roster::ids)
    }

    /// Returns a value that grows with each roster.
    pub fn roster_stamp(&self) -> Option<Stamp> {
        self.view.roster().map(Roster::stamp)
    }

    /// Like `roster_stamp`, for the contents of a nodes.conf.
    #[doc(hidden)]
    pub fn roster_stamp_in(text: &str) -> Option<Stamp> {
        NodesConf::parse_all(text).ok()?.1.roster.as_ref().map(Roster::stamp)
    }

    /// Records which replicas have every confirmed write. Must precede each command.
    pub fn set_complete_copies(&mut self, ids: Vec<NodeId>) {
        self.group.complete_copies = ids;
    }

    pub fn group_role(&self) -> GroupRole {
        self.role_of(self.view.me())
    }

    fn role_of(&self, ix: NodeIx) -> GroupRole {
        match &self.view.nodes[ix] {
            node if node.is_witness() => GroupRole::Witness,
            node if node.is_replica() => GroupRole::Replica,
            _ if self.view.leads(ix) => GroupRole::Primary,
            _ => GroupRole::None,
        }
    }

    /// Describes the group, with the client ports for TLS or plaintext. Returns `None` in a cluster.
    pub fn group(&self, tls: bool, _now: Now) -> Option<GroupStatus> {
        let view = Some(&self.view).filter(|view| view.is_group())?;
        let is_down = |node: &Node| node.is_suspected() || node.has_failed() || node.has_no_address();
        let is_heard = |node: &Node| node.is_myself() || node.data_received.is_some() && !is_down(node);
        let has_majority = match view.leads(view.me()) {
            true => view.state.down().is_none(),
            false => view.voters().filter(|voter| is_heard(&view.nodes[*voter])).count() >= view.quorum(),
        };
        let owner = view.slots.owners().next();
        let epoch = owner.map_or(0, |owner| view.nodes[owner].config_epoch());
        let is_current = has_majority && view.roster().is_some_and(|roster| roster.stamp().0 <= epoch);
        let known = || view.nodes.iter().filter(|(_, node)| !node.is_in_handshake());
        let describe = |(ix, node): (NodeIx, &Node)| GroupNode {
            id: node.id,
            host: match node.endpoint(view.options().endpoint, false) {
                host if host.is_empty() || host == "?" => node.ip.clone(),
                host => host.into_owned(),
            },
            port: node.client_port(tls, view.options()),
            discovery_port: node.discovery_port,
            role: self.role_of(ix),
            is_myself: node.is_myself(),
            is_voter: view.is_voter(ix),
            is_down: is_down(node),
            is_synced: node.is_replica() && self.has_stream(ix),
            offset: node.replication_offset,
        };
        Some(GroupStatus {
            epoch,
            quorum: view.quorum(),
            has_majority,
            primary: known().position(|(ix, _)| is_current && Some(ix) == owner),
            nodes: known().map(describe).collect(),
        })
    }

    fn has_stream(&self, ix: NodeIx) -> bool {
        if ix == self.view.me() { self.view.has_stream() } else { self.view.nodes[ix].terms().has_stream }
    }

    /// Asks the best voting replica, or the one at this address, to start a failover that loses no write.
    pub fn request_switch(&mut self, to: Option<(&str, u16)>, now: Now) -> Result<Vec<Action>, Error> {
        let view = &self.view;
        if view.own.in_manual_failover {
            return Err(Error::new("INPROG Failover already in progress"));
        }
        let is_up = |ix: NodeIx| ix == view.me() || view.nodes[ix].is_answering(now);
        let is_named = |node: &Node| {
            to.is_none_or(|(host, port)| {
                let has_host = node.ip == host || node.hostname.eq_ignore_ascii_case(host);
                has_host && [node.port, node.secondary_port].contains(&port)
            })
        };
        let primary = view.slots.owners().find(|primary| is_up(*primary));
        let replicas = primary.into_iter().flat_map(|primary| view.nodes.replicas_of(primary));
        let able = replicas.filter(|(ix, node)| {
            let is_wanted = is_named(node) && (to.is_some() || node.is_electable());
            is_wanted && view.may_stand(*ix) && is_up(*ix) && self.has_stream(*ix)
        });
        let is_better = |one: NodeIx, other: NodeIx| outranks(view.position_of(one), view.position_of(other));
        let best = able.map(|(ix, _)| ix).reduce(|best, next| if is_better(next, best) { next } else { best });
        match best {
            None => {
                return Err(Error::new("NOGOODSLAVE No suitable replica to promote. It must be a voter, and in sync"));
            }
            Some(replica) if replica == view.me() => self.step_up(now),
            Some(replica) => self.bus.send_to(&mut self.view, replica, Body::StepDown),
        }
        Ok(self.settle(now))
    }

    /// Returns whether to drop a packet. Two groups with the same name and secret must not merge, or one would lose its data.
    pub(crate) fn is_of_other_group(&mut self, member: Option<&Member>, incoming: &Incoming<'_>) -> bool {
        let Some(member) = member else { return self.view.is_group() };
        let both = member.roster.as_ref().zip(self.view.roster());
        let is_other = both.is_some_and(|(theirs, own)| theirs.group() != own.group());
        let now = incoming.now;
        if is_other && self.group.stranger_logged_at.is_none_or(|at| now.since(at) > LOG_INTERVAL_MS) {
            self.group.stranger_logged_at = Some(now);
            log::warn!(
                "Ignoring {}:{}, which is in another group of the same name. To add it, start it with an empty directory.",
                incoming.ip,
                incoming.header.port
            );
        }
        is_other
    }

    /// Makes this node the primary and the only voter of a new group.
    pub(crate) fn found_group(&mut self) -> Result<(), Error> {
        let view = &mut self.view;
        if view.roster().is_some() || view.myself().is_replica() {
            return Err(Error::new("ERR This node already knows a group"));
        }
        if view.myself().is_witness() {
            return Err(Error::new("ERR A witness has no data. Create the group on another node"));
        }
        view.take_next_epoch();
        view.set_roster(Some(Roster::founded_by(view.myself().id, view.myself().config_epoch())));
        for slot in Slot::all() {
            view.assign(slot, view.me());
        }
        view.pending.announce = true;
        Ok(())
    }

    /// Adds `node` to the voters, or removes it.
    pub(crate) fn change_roster(&mut self, node: NodeIx, is_added: bool, now: Now) -> Result<(), Error> {
        let (view, id) = (&self.view, self.view.nodes[node].id);
        let Some(roster) = view.roster().filter(|_| view.leads(view.me())) else {
            return Err(Error::new("ERR Only the group's primary can change its voters"));
        };
        if roster.has(id) == is_added {
            return Ok(());
        }
        if node == view.me() {
            return Err(Error::new("ERR The primary can't remove itself. Run FAILOVER first"));
        }
        if is_added && roster.ids().len() == MAX_VOTERS {
            return Err(Error::new(format!("ERR A group has at most {MAX_VOTERS} voters. Remove one first")));
        }
        if is_added && (view.nodes[node].replicaof() != Some(view.me()) || !view.nodes[node].is_answering(now)) {
            return Err(Error::new("TRYAGAIN The node must be reachable, and follow this one: see CLUSTER REPLICATE"));
        }
        let others = roster.ids().iter().copied().filter(|voter| *voter != id);
        let next = roster.next(view.myself().config_epoch(), others.chain(is_added.then_some(id)));
        // Removing a voter that is up must not leave the majority to those that are down.
        let is_up = |voter: &NodeIx| *voter == view.me() || view.nodes[*voter].is_answering(now);
        if view.nodes.listed(&next).filter(is_up).count() <= next.ids().len() / 2 {
            return Err(Error::new(
                "TRYAGAIN The voters that are up would be no majority. Remove those that are down first",
            ));
        }
        let may_have_writes = !is_added && !view.nodes[node].is_witness() && view.is_in_strict_shard();
        if may_have_writes && !self.group.complete_copies.iter().any(|copy| next.has(*copy)) {
            return Err(Error::new("TRYAGAIN No other voting replica has all confirmed writes yet. Add one first"));
        }
        self.lease.want_briefly(now);
        let is_serving = view.state.down().is_none() && !view.state.is_unconfirmed() && !view.own.in_manual_failover;
        if !is_serving || self.compares_data() || self.lease_state(now) != LeaseState::Held {
            return Err(Error::new("TRYAGAIN A majority of the current voters has yet to confirm this primary"));
        }
        let verb = if is_added { "Adding" } else { "Removing" };
        log::warn!("{verb} voter {}: the group now has {}.", self.view.nodes[node], next.ids().len());
        self.view.set_roster(Some(next));
        self.view.state.record_absence();
        self.view.pending.announce = true;
        self.failover.roster_changed(&mut self.view);
        self.lease.claim_changed(now);
        self.renew_lease(now);
        Ok(())
    }

    /// Gives a takeover a majority: if the voters that answer are none, they become the only ones.
    pub(crate) fn drop_silent_voters(&mut self, now: Now) {
        let view = &self.view;
        let Some(roster) = view.roster() else { return };
        let is_up = |node: &&Node| node.data_received.is_some() && node.is_answering(now);
        let up = Vec::from_iter(view.voters().map(|voter| &view.nodes[voter]).filter(is_up).map(|node| node.id));
        if up.len() + 1 < view.quorum() || !view.is_voter(view.me()) {
            let voters = [view.myself().id].into_iter().chain(up).take(MAX_VOTERS);
            let next = roster.next(view.myself().config_epoch(), voters);
            log::warn!("The takeover leaves the group with {} voters.", next.ids().len());
            self.view.set_roster(Some(next));
        }
    }
}

#[cfg(test)]
mod tests;
