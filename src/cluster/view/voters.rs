//! Who votes. In a cluster, the primaries with slots do. In a *group*, which is one shard, the nodes on its [`Roster`] do.
//!
//! **Invariant:** every voter is in the node table. A node's roster is at least as recent as that of each packet that it has handled.

use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::roster::Roster;
use crate::view::View;
use crate::wire::Header;
use crate::wire::member::{Contact, Member};
use coreslot_contract::topology::NodeFlags;

impl View {
    pub fn is_group(&self) -> bool {
        self.myself().flags().any(NodeFlags::GROUP)
    }

    pub fn roster(&self) -> Option<&Roster> {
        self.roster.as_ref()
    }

    pub fn is_voter(&self, node: NodeIx) -> bool {
        self.roster.as_ref().map_or_else(|| self.leads(node), |roster| roster.has(self.nodes[node].id))
    }

    pub fn voters(&self) -> impl Iterator<Item = NodeIx> {
        let owners = self.roster.is_none().then(|| self.slots.owners()).into_iter().flatten();
        owners.chain(self.roster.iter().flat_map(|roster| self.nodes.listed(roster)))
    }

    pub fn quorum(&self) -> usize {
        self.voters().filter(|voter| self.is_voter(*voter)).count() / 2 + 1
    }

    /// Returns whether the voters of the other shards are enough for a quorum.
    pub fn has_outside_quorum(&self) -> bool {
        !self.is_group() && self.slots.owners().count() > self.quorum()
    }

    /// Returns whether `node` may be elected at all. In a group, only the copies that vote may.
    pub fn may_stand(&self, node: NodeIx) -> bool {
        !self.is_group() || self.is_voter(node) && !self.nodes[node].is_witness()
    }

    /// Returns whether this primary can be replaced. In a group, the previous roster may still elect a copy that has been removed.
    pub fn has_rivals(&self) -> bool {
        self.roster.as_ref().map_or_else(|| self.shard_members().next().is_some(), |roster| roster.ids().len() > 1)
    }

    /// Installs and saves a roster. Voters that are not known yet get an entry without an address.
    pub fn set_roster(&mut self, roster: Option<Roster>) {
        for id in roster.iter().flat_map(Roster::ids) {
            if self.nodes.find(*id).is_none()
                && let Err(full) = self.nodes.insert(Node::new(*id, NodeFlags::PRIMARY.with(NodeFlags::NO_ADDRESS)))
            {
                return log::warn!("Ignoring the group's list of voters: {full}");
            }
        }
        self.roster = roster;
        self.pending.config_changed();
    }

    /// Returns what this node's packets say about it, if it is in group mode.
    pub fn as_member(&self) -> Option<Member> {
        let myself = self.myself();
        let contact = |voter: NodeIx| {
            let node = &self.nodes[voter];
            Contact { ip: node.ip.clone(), port: node.port, bus_port: node.bus_port, is_witness: node.is_witness() }
        };
        self.is_group().then(|| Member {
            is_witness: myself.is_witness(),
            is_cut_off: self.own.is_cut_off && self.leads(self.me()),
            discovery_port: myself.discovery_port,
            roster: self.roster.clone(),
            contacts: self.voters().map(contact).collect(),
        })
    }

    /// Applies what a packet says about its sender.
    pub fn member_received(&mut self, sender: NodeIx, member: &Member, now: Now) {
        let node = &mut self.nodes[sender];
        node.cut_off_since = member.is_cut_off.then(|| node.cut_off_since.unwrap_or(now));
        (node.discovery_port, node.roster_stamp) = (member.discovery_port, member.roster.as_ref().map(Roster::stamp));
        if node.set_flag(NodeFlags::WITNESS, member.is_witness) {
            self.pending.config_changed();
        }
    }

    /// Adopts the roster of a packet if it is newer. Returns whether it was.
    pub fn adopt_roster(&mut self, member: &Member) -> bool {
        let Some(roster) =
            member.roster.as_ref().filter(|it| Some(it.stamp()) > self.roster.as_ref().map(Roster::stamp))
        else {
            return false;
        };
        let voters = roster.ids().iter().zip(&member.contacts);
        let unknown = Vec::from_iter(voters.filter(|(id, _)| self.nodes.find(**id).is_none()));
        self.set_roster(Some(roster.clone()));
        for (id, contact) in unknown {
            let Some(node) = self.nodes.find(*id).map(|ix| &mut self.nodes[ix]) else { continue };
            node.ip.clone_from(&contact.ip);
            (node.port, node.bus_port) = (contact.port, contact.bus_port);
            node.set_flag(NodeFlags::NO_ADDRESS, contact.ip.is_empty());
            node.set_flag(NodeFlags::WITNESS, contact.is_witness);
        }
        true
    }

    /// Lets a primary whose nodes.conf was restored take the epoch that its replicas know it by. It would otherwise mistake its own later
    /// roster for a successor's, and wait for good.
    pub fn recall_epoch(&mut self, header: &Header) {
        let is_later = |roster: &Roster| {
            roster.stamp().0 == header.config_epoch && header.config_epoch > self.myself().config_epoch()
        };
        if self.roster.as_ref().is_some_and(is_later)
            && header.replicaof == Some(self.myself().id)
            && self.leads(self.me())
        {
            self.raise_config_epoch(header.config_epoch);
            self.pending.config_changed();
        }
    }

    /// Returns whether the last packet of `peer` had an earlier roster than this node's.
    pub fn has_old_roster(&self, peer: NodeIx) -> bool {
        peer != self.me() && self.nodes[peer].roster_stamp < self.roster.as_ref().map(Roster::stamp)
    }

    /// Makes the roster part of this node's new claim.
    pub fn inherit_roster(&mut self) {
        let epoch = self.myself().config_epoch();
        if let Some(roster) = &self.roster {
            self.set_roster(Some(roster.next(epoch, roster.ids().iter().copied())));
        }
    }
}
