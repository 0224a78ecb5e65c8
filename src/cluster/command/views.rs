//! Read-only subcommands, except those in [`shards`](super::shards).

use super::{Call, Refusal, find_node};
use crate::cluster::Cluster;
use crate::cluster::describe::Describer;
use crate::cluster::nodes::{Link, Node};
use crate::cluster::stats::MessageCounts;
use crate::cluster::view::View;
use crate::contract::topology::{NodeFlags, NodeId};
use crate::resp::{Error, Reply};
use crate::slot::Slot;

/// CLUSTER MYID
pub(super) fn my_id(cluster: &Cluster, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    reply.bulk(cluster.my_id().as_bytes());
    Ok(())
}

/// CLUSTER MYSHARDID
pub(super) fn my_shard_id(cluster: &Cluster, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    reply.bulk(cluster.myself().shard_id().as_bytes());
    Ok(())
}

/// CLUSTER KEYSLOT key
pub(super) fn key_slot(_: &Cluster, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    reply.int(i64::from(Slot::of_key(call.parameters()[0]).number()));
    Ok(())
}

/// CLUSTER NODES
pub(super) fn nodes(cluster: &Cluster, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let describer = Describer::new(&cluster.view).for_client(call.facts.transport());
    let lines = describer.all(NodeFlags::default());
    reply.verbatim(lines.as_bytes());
    Ok(())
}

/// CLUSTER REPLICAS id, and by its old name CLUSTER SLAVES id
pub(super) fn replicas(cluster: &Cluster, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let primary = find_node(cluster, call.parameters()[0])?;
    if cluster.view.nodes[primary].is_replica() {
        return Err(Refusal::NotPrimary.into());
    }
    let describer = Describer::new(&cluster.view).for_client(call.facts.transport());
    reply.array(cluster.view.nodes.replicas_of(primary).count());
    for (replica, _) in cluster.view.nodes.replicas_of(primary) {
        reply.bulk(describer.line(replica).as_bytes());
    }
    Ok(())
}

/// CLUSTER COUNT-FAILURE-REPORTS id
pub(super) fn count_failure_reports(cluster: &Cluster, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let node = &cluster.view.nodes[find_node(cluster, call.parameters()[0])?];
    reply.int(node.count_failure_reports(call.now, cluster.view.options.node_timeout_ms) as i64);
    Ok(())
}

impl Cluster {
    /// Returns the total capacity of all send buffers, in bytes.
    pub fn link_bytes(&self) -> u64 {
        let links = self.view.nodes.iter().flat_map(|(_, node)| node.link.into_iter().chain(node.inbound_link));
        links.map(|link| link.stats.send_buffer_allocated).sum()
    }
}

/// CLUSTER LINKS
pub(super) fn links(cluster: &Cluster, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let links = || {
        cluster.view.nodes.iter().flat_map(|(_, node)| {
            let outbound = node.link.map(|link| ("to", node.id, link));
            outbound.into_iter().chain(node.inbound_link.map(|link| ("from", node.id, link)))
        })
    };
    reply.array(links().count());
    for (direction, id, link) in links() {
        write_link(reply, direction, id, link);
    }
    Ok(())
}

fn write_link(reply: &mut Reply<'_>, direction: &str, id: NodeId, link: Link) {
    reply.map(6);
    reply.bulk(b"direction");
    reply.bulk(direction.as_bytes());
    reply.bulk(b"node");
    reply.bulk(id.as_bytes());
    reply.bulk(b"create-time");
    reply.int(link.created.unix_ms as i64);
    reply.bulk(b"events");
    reply.bulk(if link.stats.writing { b"rw" } else { b"r" });
    reply.bulk(b"send-buffer-allocated");
    reply.int(link.stats.send_buffer_allocated as i64);
    reply.bulk(b"send-buffer-used");
    reply.int(link.stats.send_buffer_used as i64);
}

/// CLUSTER INFO
pub(super) fn info(cluster: &Cluster, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let state = if cluster.view.state.down().is_some() { "fail" } else { "ok" };
    let View { nodes, slots, .. } = &cluster.view;
    let count = |filter: fn(&Node) -> bool| -> usize {
        slots.owners().filter(|owner| filter(&nodes[*owner])).map(|owner| slots.count(owner)).sum()
    };
    let (fail, pfail) = (count(Node::has_failed), count(|node| node.is_suspected() && !node.has_failed()));
    let mut text = format!(
        "cluster_state:{state}\r\n\
         cluster_slots_assigned:{}\r\n\
         cluster_slots_ok:{}\r\n\
         cluster_slots_pfail:{pfail}\r\n\
         cluster_slots_fail:{fail}\r\n\
         cluster_known_nodes:{}\r\n\
         cluster_size:{}\r\n\
         cluster_current_epoch:{}\r\n\
         cluster_my_epoch:{}\r\n",
        slots.assigned(),
        slots.assigned() - fail - pfail,
        cluster.view.nodes.len(),
        cluster.view.state.size(),
        cluster.view.epochs.current,
        cluster.view.nodes.effective_epoch(cluster.myself()),
    );
    text += &messages(&cluster.stats.sent, "sent");
    text += &messages(&cluster.stats.received, "received");
    if cluster.stats.ignored > 0 {
        text += &format!("cluster_stats_messages_ignored:{}\r\n", cluster.stats.ignored);
    }
    text += &format!("total_cluster_links_buffer_limit_exceeded:{}\r\n", cluster.stats.links_over_buffer_limit);
    reply.verbatim(text.as_bytes());
    Ok(())
}

fn messages(counts: &MessageCounts, direction: &str) -> String {
    let mut lines = String::new();
    for (kind, count) in counts.by_kind() {
        lines += &format!("cluster_stats_messages_{}_{direction}:{count}\r\n", kind.name());
    }
    lines + &format!("cluster_stats_messages_{direction}:{}\r\n", counts.total())
}
