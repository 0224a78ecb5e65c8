//! Read-only subcommands, except those in [`shards`](super::shards).

use super::{Call, Refusal, find_node, int_field, text_field};
use crate::describe::Describer;
use crate::nodes::Node;
use crate::stats::{BusStats, MessageCounts};
use crate::view::View;
use coreslot_resp::{Error, Reply};
use coreslot_slot::Slot;

/// CLUSTER MYID
pub(super) fn my_id(view: &View, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    reply.bulk(view.myself().id.as_bytes());
    Ok(())
}

/// CLUSTER MYSHARDID
pub(super) fn my_shard_id(view: &View, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    reply.bulk(view.myself().shard_id().as_bytes());
    Ok(())
}

/// CLUSTER KEYSLOT key
pub(super) fn key_slot(_: &View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    reply.int(i64::from(Slot::of_key(call.parameters()[0]).number()));
    Ok(())
}

/// CLUSTER NODES
pub(super) fn nodes(view: &View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let describer = Describer::new(view, Some(call.facts.transport()));
    reply.verbatim(describer.all().as_bytes());
    Ok(())
}

/// CLUSTER REPLICAS id, and its deprecated alias CLUSTER SLAVES id
pub(super) fn replicas(view: &View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let primary = find_node(view, call.parameters()[0])?;
    if view.nodes[primary].is_replica() {
        return Err(Refusal::NotPrimary.into());
    }
    let describer = Describer::new(view, Some(call.facts.transport()));
    reply.array(view.nodes.replicas_of(primary).count());
    for (replica, _) in view.nodes.replicas_of(primary) {
        let mut line = String::new();
        describer.write_line(&mut line, replica);
        reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// CLUSTER COUNT-FAILURE-REPORTS id
pub(super) fn count_failure_reports(view: &View, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let node = &view.nodes[find_node(view, call.parameters()[0])?];
    reply.int(node.count_failure_reports(call.now, view.options().node_timeout_ms) as i64);
    Ok(())
}

/// CLUSTER LINKS
pub(super) fn links(view: &View, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), Error> {
    let links = || {
        view.nodes.iter().flat_map(|(_, node)| {
            let outbound = node.link.map(|link| ("to", node.id, link));
            outbound.into_iter().chain(node.inbound_link.map(|link| ("from", node.id, link)))
        })
    };
    reply.array(links().count());
    for (direction, id, link) in links() {
        reply.map(6);
        text_field(reply, "direction", direction);
        text_field(reply, "node", id.as_str());
        int_field(reply, "create-time", link.created.unix_ms);
        text_field(reply, "events", if link.stats.writing { "rw" } else { "r" });
        int_field(reply, "send-buffer-allocated", link.stats.send_buffer_allocated);
        int_field(reply, "send-buffer-used", link.stats.send_buffer_used);
    }
    Ok(())
}

/// CLUSTER INFO
pub(super) fn info(view: &View, stats: &BusStats, reply: &mut Reply<'_>) -> Result<(), Error> {
    let state = if view.state.down().is_some() { "fail" } else { "ok" };
    let View { nodes, slots, .. } = view;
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
        view.nodes.len(),
        view.state.size(),
        view.epochs().current(),
        view.nodes.effective_epoch(view.myself()),
    );
    text += &messages(&stats.sent, "sent");
    text += &messages(&stats.received, "received");
    if stats.ignored > 0 {
        text += &format!("cluster_stats_messages_ignored:{}\r\n", stats.ignored);
    }
    text += &format!("total_cluster_links_buffer_limit_exceeded:{}\r\n", stats.links_over_buffer_limit);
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
