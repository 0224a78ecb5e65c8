//! Delivers replies from other cores to each client in command order.

use crate::base::ids::ClientRef;
use crate::data::plane::Plane;
use crate::data::plane::client::PendingReply;
use crate::data::plane::message::ThreadId;
use crate::data::plane::message::hop::HopBatch;
use std::sync::Arc;

impl Plane {
    /// Delivers the reply to a blocked command, which arrives between the replies to the writer's pipeline.
    pub(crate) fn deliver_unblocked(&mut self, to: ClientRef, number: u32, reply: &[u8]) {
        let Some(client) = self.clients.get_mut(to) else { return };
        let is_only_reply =
            client.front == number && client.queue.len() == 1 && matches!(client.queue[0], PendingReply::Waiting);
        if is_only_reply && self.output.replies.try_spill(client, reply) {
            client.queue.pop_front();
            client.front = client.front.wrapping_add(1);
        } else {
            self.deliver(to, number, reply);
        }
    }

    /// Delivers a batch's replies. Returns whether any of its clients may be stalled.
    pub(super) fn deliver_batch(&mut self, from: ThreadId, batch: &HopBatch) -> bool {
        if !batch.deferred.is_empty() || !batch.attachments.is_empty() || !batch.is_done() {
            self.deliver_one_by_one(from, batch);
            return true;
        }
        let (mut ends, mut next, mut is_stalled) = (batch.ends.as_slice(), 0, false);
        // Without pipelining there are no runs to coalesce.
        if matches!(&batch.commands[..], [one, other, ..] if one.client != other.client) {
            for (entry, end) in batch.commands.iter().zip(ends) {
                let reply = &batch.replies[std::mem::replace(&mut next, *end)..*end];
                if let Some(client) = self.clients.get_mut(entry.client) {
                    is_stalled |= client.stall.is_some();
                    self.output.replies.deliver(client, entry.number, reply);
                }
            }
            return is_stalled;
        }
        for run in batch.commands.chunk_by(|one, next| one.client == next.client) {
            let Some(ends @ [.., end]) = ends.split_off(..run.len()) else { break };
            let mut start = std::mem::replace(&mut next, *end);
            let Some(client) = self.clients.get_mut(run[0].client) else { continue };
            is_stalled |= client.stall.is_some();
            if client.queue.len() == run.len() && client.queue.iter().all(|owed| matches!(owed, PendingReply::Waiting))
            {
                // Copy all its pending replies at once.
                self.output.replies.open(client);
                self.output.replies.bytes.extend_from_slice(&batch.replies[start..*end]);
                client.front = client.front.wrapping_add(run.len() as u32);
                client.queue.clear();
                continue;
            }
            for (entry, end) in run.iter().zip(ends) {
                let reply = &batch.replies[std::mem::replace(&mut start, *end)..*end];
                self.output.replies.deliver(client, entry.number, reply);
            }
        }
        is_stalled
    }

    fn deliver_one_by_one(&mut self, from: ThreadId, batch: &HopBatch) {
        let mut start = 0;
        let mut deferred = batch.deferred.iter().peekable();
        for (index, (entry, end)) in batch.commands.iter().zip(&batch.ends).enumerate() {
            let reply = &batch.replies[std::mem::replace(&mut start, *end)..*end];
            match (deferred.next_if(|deferred| deferred.index == index), batch.attachment_of(index)) {
                (Some(deferred), _) => self.deferred(from, entry, deferred),
                (None, Some(string)) => self.deliver_string(entry.client, entry.number, reply, string),
                (None, None) => self.deliver(entry.client, entry.number, reply),
            }
        }
    }

    /// Delivers a bulk header and a long string, without a copy if no earlier reply is pending.
    fn deliver_string(&mut self, to: ClientRef, number: u32, head: &[u8], string: &Arc<Vec<u8>>) {
        let (Some(client), out) = (self.clients.get_mut(to), &mut self.output.replies) else { return };
        if number != client.front || !matches!(client.queue.front(), Some(PendingReply::Waiting)) {
            return out.deliver(client, number, &[head, string, b"\r\n"].concat());
        }
        out.open(client);
        out.bytes.extend_from_slice(head);
        out.attach_in_place(client, string.clone());
        out.deliver(client, number, b"");
    }

    /// Fills in reply `number`, and outputs the replies that are now in order.
    pub(crate) fn deliver(&mut self, to: ClientRef, number: u32, reply: &[u8]) {
        if let Some(client) = self.clients.get_mut(to) {
            self.output.replies.deliver(client, number, reply);
        }
    }
}
