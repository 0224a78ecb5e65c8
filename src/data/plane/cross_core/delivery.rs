//! Delivers replies from other cores to each client in command order.

use crate::client::table::Clients;
use crate::client::{Client, PendingReply};
use crate::message::hop::{HopBatch, Work};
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

    /// Delivers the replies of a finished batch of plain commands. Returns whether one of its clients is stalled.
    #[inline]
    pub(super) fn deliver_batch(&mut self, clients: &mut Clients, batch: &HopBatch) -> bool {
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
}

/// Returns whether the clients of a returned batch still await its replies. Those of a blocked command and of WATCH may be given earlier.
pub(super) fn are_replies_pending(clients: &Clients, batch: &HopBatch) -> bool {
    batch.commands[..batch.ends.len()].iter().enumerate().all(|(index, entry)| match batch.work.get(index) {
        Some(Work::Command(Some(keyed)) | Work::Wake(keyed)) if keyed.waiting.is_some() => true,
        Some(Work::Watch(_)) => true,
        _ => clients.get(entry.client).is_none_or(|client| client.is_pending(entry.number)),
    })
}
