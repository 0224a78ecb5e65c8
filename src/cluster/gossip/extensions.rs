//! Exchanges shard IDs, node attributes and forgotten nodes as gossip extensions. A peer's [`Dialect`] determines which
//! extensions it understands. A shard ID identifies a primary together with its replicas.

use super::Bus;
use crate::LinkId;
use crate::attributes::Attributes;
use crate::nodes::{Node, NodeIx, ShardId};
use crate::now::Now;
use crate::options::is_hostname;
use crate::view::View;
use crate::wire::{Body, Dialect, Extensions, GossipKind, Header, Packet, has_valkey_types};
use coreslot_contract::topology::NodeId;
use std::sync::Arc;

impl Bus {
    /// Records the sender's dialect. If it supports more extensions than assumed, sends the ones that earlier packets omitted.
    pub fn learn_dialect(&mut self, view: &mut View, sender: NodeIx, header: &Header, extensions: &Extensions) {
        let node = &mut view.nodes[sender];
        let dialect = match extensions.shard {
            _ if header.extras.is_some() => Dialect::Coreslot,
            _ if has_valkey_types(header.flags, header.extras) => Dialect::Valkey,
            Some(_) => Dialect::Redis72,
            None if header.message_flags.extensions => Dialect::Redis70,
            None => Dialect::Redis62,
        };
        let previous = std::mem::replace(&mut node.dialect, dialect);
        view.pending.publish |= dialect != previous && view.myself().replicaof() == Some(sender);
        let Some(link) = view.nodes[sender].link.filter(|_| dialect > previous) else { return };
        let myself = view.myself();
        let has_inherited_shard = myself.is_primary() && myself.shard_id() != myself.id;
        let has_more = header.extras.is_none()
            || has_inherited_shard
            || myself.attributes != Attributes::default()
            || myself.layout.is_custom();
        if !myself.hostname.is_empty() || dialect > Dialect::Redis70 && has_more {
            self.send_gossip(view, &[link.id], GossipKind::Pong, Some(sender));
        }
    }

    /// Records the report of `sender` that node `id` was removed with CLUSTER FORGET, and must not be re-added for `seconds`.
    /// Returns the node to forget.
    pub fn apply_ban(&mut self, view: &View, sender: NodeIx, id: NodeId, seconds: u64, now: Now) -> Option<NodeIx> {
        let node = view.nodes.find(id);
        let is_exempt = node.is_some() && [Some(view.me()), Some(sender), view.myself().replicaof()].contains(&node);
        let is_exempt = is_exempt || view.roster().is_some_and(|roster| roster.has(id));
        let is_exempt = is_exempt || node.is_some_and(|node| may_have_rejoined(view, node, seconds, now));
        let is_new = !is_exempt && self.bans.add(id, seconds, now);
        let node = node.filter(|_| is_new)?;
        log::info!("Forgetting node {}, as reported by {}", view.nodes[node], view.nodes[sender]);
        Some(node)
    }
}

/// Returns whether `node` is a live slot owner whose ban, with `seconds` left, is older than this process. Bans are not saved, so this
/// node may have applied it and met `node` again. Forgetting `node` now would hand its slots to any older claim.
fn may_have_rejoined(view: &View, node: NodeIx, seconds: u64, now: Now) -> bool {
    /// Reports round down, and are refreshed once per tick.
    const PRECISION_SECONDS: u64 = 2;
    let age_seconds = view.options().ban_seconds.saturating_sub(seconds.saturating_add(PRECISION_SECONDS));
    let is_live = !view.nodes[node].has_failed() && !view.nodes[node].is_suspected();
    view.leads(node) && is_live && age_seconds > view.state.uptime_ms(now) / 1000
}

impl View {
    /// Updates the sender's hostname, shard and attributes. Returns the bans that it reports.
    pub fn apply_extensions(&mut self, sender: NodeIx, link: LinkId, extensions: Extensions) -> Vec<(NodeId, u64)> {
        let Extensions { hostname, shard, attributes, layout, forgotten } = extensions;
        let node = &mut self.nodes[sender];
        // A peer omits extensions until it has learned this node's dialect from a packet. Missing extensions thus mean that the
        // peer has none only if this packet is a reply, and the peer already knows this node, as its inbound link shows.
        let is_complete = shard.is_some() || !link.is_inbound() && node.inbound_link.is_some();
        let hostname = hostname.filter(|name| is_hostname(name)).unwrap_or_default();
        if node.hostname != hostname && (is_complete || !hostname.is_empty()) {
            node.hostname = hostname;
            self.pending.config_changed();
        }
        if is_complete {
            self.pending.publish |= node.attributes != attributes || node.layout != layout;
            node.layout = layout;
            (node.shard, node.attributes) = (shard.map_or(ShardId::Unsupported, ShardId::Known), attributes);
        }
        forgotten
    }
}

/// Removes the extensions that `peer` would misread or log warnings about. `link_takes_extensions` is what the link shows, even if
/// the peer is unknown.
pub fn restrict_extensions(view: &View, peer: Option<&Node>, link_takes_extensions: bool, packet: &mut Arc<Packet>) {
    let mut dialect = peer.map(|peer| peer.dialect).unwrap_or_default();
    // Unlike its dialect, a peer's hostname is known right after a restart.
    if link_takes_extensions || peer.is_some_and(|peer| !peer.hostname.is_empty()) {
        dialect = dialect.max(Dialect::Redis70);
    }
    // Redis and Valkey generate a shard ID for a primary that announces none, and expect its replicas to have the same ID. If
    // this node's primary announces no shard ID, this node therefore omits its own from packets to Redis and Valkey.
    let is_invented = |primary: NodeIx| view.nodes[primary].shard == ShardId::Unsupported;
    let omits_shard = peer.is_some_and(|peer| peer.is_foreign()) && view.myself().replicaof().is_some_and(is_invented);
    if (dialect != Dialect::Coreslot || omits_shard)
        && let Body::Gossip { extensions, .. } = &mut Arc::make_mut(packet).body
    {
        extensions.restrict(dialect);
        extensions.shard.take_if(|_| omits_shard);
    }
}
