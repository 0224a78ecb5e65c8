//! Delivers replies from other cores to each client in command order.

use crate::client::table::Clients;
use crate::client::{Client, PendingReply};
use crate::message::hop::{HopBatch, take_chain};
use crate::output::Out;

impl Out {
    /// Delivers the reply to a blocked command.
    ///
    /// The clients of a core share one reply buffer, in which each client's replies must be contiguous. The client that unblocked
    /// the command may still be appending to that buffer, so a reply written in between would force its replies to be moved. This
    /// reply therefore goes to a separate (spill) buffer if possible.
    pub(crate) fn deliver_unblocked(&mut self, client: &mut Client, number: u32, reply: &[u8]) {
        let is_only_reply =
            client.front == number && client.queue.len() == 1 && matches!(client.queue[0], PendingReply::Waiting);
        if is_only_reply && self.try_spill(client, reply) {
            client.queue.pop_front();
            client.front = client.front.wrapping_add(1);
        } else {
            self.deliver(client, number, reply);
        }
    }

    /// Delivers a batch's replies, except those of parts. Returns whether it has parts, or one of its clients may be stalled.
    #[inline]
    pub(super) fn deliver_batch(&mut self, clients: &mut Clients, batch: &mut HopBatch) -> bool {
        if !batch.deferred.is_empty() || !batch.chains.is_empty() || !batch.is_done() || !batch.parts.is_empty() {
            self.deliver_one_by_one(clients, batch);
            return true;
        }
        let (mut ends, mut next, mut is_stalled) = (batch.ends.as_slice(), 0, false);
        // If the first two commands are from different clients, assume no pipelining and do not group the replies by client.
        if matches!(&batch.commands[..], [one, other, ..] if one.client != other.client) {
            for (entry, end) in batch.commands.iter().zip(ends) {
                let reply = &batch.replies[std::mem::replace(&mut next, *end)..*end];
                if let Some(client) = clients.get_mut(entry.client) {
                    is_stalled |= client.stall.is_some();
                    self.deliver(client, entry.number, reply);
                }
            }
            return is_stalled;
        }
        for run in batch.commands.chunk_by(|one, next| one.client == next.client) {
            let Some(ends @ [.., end]) = ends.split_off(..run.len()) else { break };
            let mut start = std::mem::replace(&mut next, *end);
            let Some(client) = clients.get_mut(run[0].client) else { continue };
            is_stalled |= client.stall.is_some();
            if client.queue.len() == run.len() && client.queue.iter().all(|owed| matches!(owed, PendingReply::Waiting))
            {
                // These are all of the client's pending replies, so copy them in one step.
                self.open(client);
                self.bytes.extend_from_slice(&batch.replies[start..*end]);
                client.front = client.front.wrapping_add(run.len() as u32);
                client.queue.clear();
                continue;
            }
            for (entry, end) in run.iter().zip(ends) {
                let reply = &batch.replies[std::mem::replace(&mut start, *end)..*end];
                self.deliver(client, entry.number, reply);
            }
        }
        is_stalled
    }

    fn deliver_one_by_one(&mut self, clients: &mut Clients, batch: &mut HopBatch) {
        let (mut start, mut blocked) = (0, batch.deferred.iter().map(|(index, _)| *index).peekable());
        for (index, (entry, end)) in batch.commands.iter().zip(&batch.ends).enumerate() {
            let reply = &batch.replies[std::mem::replace(&mut start, *end)..*end];
            if blocked.next_if_eq(&index).is_none()
                && !entry.is_part()
                && let Some(client) = clients.get_mut(entry.client)
            {
                match take_chain(&mut batch.chains, index) {
                    Some(chain) => self.deliver_chain(client, entry.number, chain),
                    None => self.deliver(client, entry.number, reply),
                }
            }
        }
    }
}
