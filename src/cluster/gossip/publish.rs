//! PUBLISH and SPUBLISH over the bus. Redis's packet has a 2256-byte header for each message, so peers that support it get one
//! packet per batch.

use crate::cluster::now::Now;
use crate::cluster::wire::Body;
use crate::cluster::{Action, Cluster, LinkId};
use crate::contract::publications::{Publications, Published};
use std::sync::Arc;

impl Cluster {
    /// Sends what clients of this node published to all nodes; sharded messages only to this node's shard.
    pub fn publish(&mut self, batch: &Publications, now: Now) -> Vec<Action> {
        let primary = self.myself().replicaof.unwrap_or(self.view.me);
        let messages: Vec<Published<'_>> = batch.iter().collect();
        for run in messages.chunk_by(|one, next| one.sharded == next.sharded) {
            let mut links = [Vec::new(), Vec::new()];
            for (ix, node) in self.view.nodes.iter().filter(|(_, node)| !node.is_in_handshake()) {
                if let Some(link) = node.link.filter(|_| !run[0].sharded || node.replicaof.unwrap_or(ix) == primary) {
                    links[usize::from(link.takes_batches && run.len() > 1)].push(link.id);
                }
            }
            let [singly, batched] = links;
            self.send_each(&batched, std::iter::once_with(|| Body::PublishBatch(run.iter().copied().collect())));
            let body = |one: &Published<'_>| Body::Publish {
                sharded: one.sharded,
                channel: one.channel.into(),
                message: one.message.into(),
            };
            self.send_each(&singly, run.iter().map(body));
        }
        self.settle(now)
    }

    fn send_each(&mut self, links: &[LinkId], bodies: impl Iterator<Item = Body>) {
        if links.is_empty() {
            return;
        }
        for body in bodies {
            let packet = Arc::new(self.packet(body));
            links.iter().for_each(|link| self.send(*link, packet.clone()));
        }
    }
}
