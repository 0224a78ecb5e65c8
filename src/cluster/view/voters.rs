//! Who votes. In a cluster, the primaries with slots do. In a *group*, which is one shard, the nodes on its [`Roster`] do.
//!
//! **Invariant:** every voter is in the node table. A node's roster is at least as recent as that of each packet that it has handled.

use crate::nodes::{Node, NodeIx};
use crate::roster::Roster;
use crate::view::View;
use crate::wire::member::Member;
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

    /// Installs and saves a roster. Gossip brings the addresses of voters that are not known yet.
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
        self.is_group().then(|| Member {
            is_witness: myself.is_witness(),
            discovery_port: myself.discovery_port,
            roster: self.roster.clone(),
        })
    }

    /// Applies what a packet says about its sender. Returns whether that has changed the roster.
    pub fn member_received(&mut self, sender: NodeIx, member: &Member) -> bool {
        let stamp = member.roster.as_ref().map(Roster::stamp);
        let node = &mut self.nodes[sender];
        (node.discovery_port, node.roster_stamp) = (member.discovery_port, stamp);
        if node.set_flag(NodeFlags::WITNESS, member.is_witness) {
            self.pending.config_changed();
        }
        let is_newer = stamp > self.roster.as_ref().map(Roster::stamp);
        if is_newer {
            self.set_roster(member.roster.clone());
        }
        is_newer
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
