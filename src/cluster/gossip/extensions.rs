//! Exchanges shard IDs, node attributes and forgotten nodes, in the [`Dialect`] of each peer.

use super::links::{Links, Peer};
use crate::cluster::attributes::Attributes;
use crate::cluster::nodes::{NodeIx, ShardId};
use crate::cluster::now::Now;
use crate::cluster::view::View;
use crate::cluster::wire::{Body, Dialect, Extensions, GossipKind, Header, Packet, has_valkey_types};
use crate::cluster::{Cluster, LinkId};
use crate::contract::topology::NodeId;
use std::sync::Arc;

impl Cluster {
    pub(super) fn extensions(&self) -> Box<Extensions> {
        let myself = self.myself();
        Box::new(Extensions {
            hostname: Some(myself.hostname.clone()).filter(|name| !name.is_empty()),
            shard: Some(myself.shard_id()),
            attributes: myself.attributes.clone(),
            forgotten: self.bus.bans.announced().to_vec(),
        })
    }

    /// Records the sender's dialect, and resends what earlier packets to it had to omit.
    pub(super) fn learn_dialect(&mut self, sender: NodeIx, header: &Header, extensions: &Extensions) {
        let node = &mut self.view.nodes[sender];
        let dialect = match extensions.shard {
            _ if has_valkey_types(header.flags, header.extras) => Dialect::Valkey,
            Some(_) => Dialect::Redis72,
            None => Dialect::Redis70,
        };
        let previous = std::mem::replace(&mut node.dialect, dialect);
        self.pending.publish |= dialect != previous && self.myself().replicaof == Some(sender);
        let Some(link) = self.view.nodes[sender].link.filter(|_| dialect > previous) else { return };
        let myself = self.myself();
        let has_inherited_shard = myself.is_primary() && myself.shard_id() != myself.id;
        if header.extras.is_none() || has_inherited_shard || myself.attributes != Attributes::default() {
            self.send_gossip(link.id, GossipKind::Pong, Some(sender));
        }
    }

    pub(super) fn apply_extensions(&mut self, sender: NodeIx, link: LinkId, extensions: Extensions, now: Now) {
        let Extensions { hostname, shard, attributes, forgotten } = extensions;
        self.apply_hostname(sender, hostname);
        let node = &mut self.view.nodes[sender];
        // A peer omits extensions until it knows this node's dialect. Only a reply from one that does proves their absence.
        if shard.is_some() || !link.is_inbound() && node.inbound_link.is_some() {
            self.pending.publish |= node.attributes != attributes;
            (node.shard, node.attributes) = (shard.map_or(ShardId::Unsupported, ShardId::Known), attributes);
        }
        for (id, seconds) in forgotten {
            self.apply_ban(sender, id, seconds, now);
        }
    }

    fn apply_ban(&mut self, sender: NodeIx, id: NodeId, seconds: u64, now: Now) {
        let node = self.view.nodes.find(id);
        let is_exempt = node.is_some() && [Some(self.view.me), Some(sender), self.myself().replicaof].contains(&node);
        if !is_exempt
            && self.bus.bans.add(id, seconds, now)
            && let Some(node) = node
        {
            log::info!("Forgetting node {}, as reported by {}", self.view.nodes[node], self.view.nodes[sender]);
            self.forget(node);
        }
    }

    /// Keeps a replica's shard ID equal to its primary's. It retains the ID when it is promoted.
    pub(in crate::cluster) fn follow_shard(&mut self) {
        let primary = self.myself().replicaof.map(|primary| &self.view.nodes[primary]);
        if let Some(primary) = primary.filter(|primary| primary.shard != ShardId::Unknown) {
            self.set_shard(primary.shard_id());
        }
    }

    pub(in crate::cluster) fn set_shard(&mut self, shard: NodeId) {
        self.pending.write |= self.myself().shard_id() != shard;
        self.view.nodes[self.view.me].shard = ShardId::Known(shard);
    }
}

impl Links {
    /// Removes the extensions that the peer of `link` would misread or log warnings about.
    pub fn in_dialect(&self, view: &View, link: LinkId, mut packet: Arc<Packet>) -> Arc<Packet> {
        let Body::Gossip { .. } = packet.body else { return packet };
        let peer = match self.peer(link) {
            Some(Peer::Outbound(peer) | Peer::Inbound { node: Some(peer), .. }) => Some(&view.nodes[*peer]),
            _ => None,
        };
        let dialect = peer.map(|peer| peer.dialect).unwrap_or_default();
        // Redis and Valkey invent a shard ID for a primary that announces none, and expect its replicas to match.
        let is_invented = |primary: NodeIx| view.nodes[primary].shard == ShardId::Unsupported;
        let omits_shard =
            peer.is_some_and(|peer| peer.is_foreign()) && view.myself().replicaof.is_some_and(is_invented);
        if (dialect != Dialect::Valkey || omits_shard)
            && let Body::Gossip { extensions, .. } = &mut Arc::make_mut(&mut packet).body
        {
            extensions.restrict(dialect);
            extensions.shard.take_if(|_| omits_shard);
        }
        packet
    }
}
