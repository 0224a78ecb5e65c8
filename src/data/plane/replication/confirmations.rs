//! Withholds replies until the bus core confirms them, for `ack-policy` and `read-policy`.
//!
//! ```text
//! command    `guard` its reply, and execute it as usual
//! turn ends  take the client's replies out of the output; after the turn's log, send Confirm(ticket, policy)
//! later      Confirmed(ticket): output the replies; if confirmation failed, errors replace the guarded ones
//! ```
//!
//! A *guarded* reply is one that needs confirmation. In each turn, a core sends one confirmation request per policy, identified
//! by a number called its *ticket*. A core submits its writes to the commit log before it sends any message that depends on them.
//! When a request is made, the log therefore has all the writes that the guarded replies reflect, even those of other cores.
//! While a reply is withheld, its client's later commands keep running, and other clients do not wait.

use super::sync_group::SyncGroup;
use crate::client::table::Clients;
use crate::client::withheld::Guard;
use crate::client::{Client, NO_SEGMENT, PendingReply};
use crate::deletions::Deletions;
use crate::message::stats::AckStats;
use crate::output::Out;
use coreslot_base::chain::chunk_size;
use coreslot_base::hash::HashMap;
use coreslot_base::ids::ClientRef;
use coreslot_base::simulation::RarePath;
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_contract::replica_info::FOR_SLOTS;
use std::collections::VecDeque;

/// The clients that wait for each confirmation.
#[derive(Default)]
pub struct Confirmations {
    is_used: bool,
    last_ticket: u64,
    /// The clients that wait for each ticket.
    waiters: HashMap<u64, Vec<ClientRef>>,
    /// The total number of clients in `waiters`.
    waiting: usize,
    /// Counts the clients that recently waited for a confirmation, to decide how many should share an fsync.
    pub group: SyncGroup,
    unsent: Vec<(u64, AckPolicy)>,
    unsent_since_ns: Option<u64>,
    is_postponed: bool,
    /// Clients with new or newly confirmed replies.
    due: Vec<ClientRef>,
    /// The clients that wait for fences, oldest first, and the last fence that has completed.
    fenced: VecDeque<(u64, ClientRef)>,
    passed: u64,
    stats: AckStats,
    /// The end of the previous turn in microseconds, and the value of `waiting` at that time.
    previous_turn: (u64, u64),
    deletions: Deletions,
    /// The number of this core's deletions that `deletions` does not count as logged yet.
    unlogged: u32,
}

impl Confirmations {
    /// Withholds the client's next reply.
    pub fn guard(&mut self, client: &mut Client, out: &Out, guard: Guard) {
        self.is_used = true;
        match client.queue.is_empty() {
            true => out.guard(client, guard),
            false => client.queue.push_back(PendingReply::Guard(guard)),
        }
    }

    /// Withholds the client's next reply if it is ASK, and `policy` or an unconfirmed deletion requires that.
    pub(crate) fn guard_ask(&mut self, client: &mut Client, out: &Out, policy: AckPolicy) {
        self.guard(client, out, Guard { policy, is_write: true });
        let queued = client.queue.len().checked_sub(1).map(|index| client.front.wrapping_add(index as u32));
        client.withheld.get_or_insert_default().restrict_to_ask(queued);
    }

    pub(crate) fn share(&mut self, deletions: Deletions) {
        self.deletions = deletions;
    }

    /// Records that MIGRATE has deleted keys. Their store must still be locked.
    pub(crate) fn add_deletion(&mut self) {
        self.is_used = true;
        self.unlogged += 1;
        self.deletions.add();
    }

    /// Lets the bus core confirm this core's deletions. No script or transaction may be in progress.
    pub(crate) fn report_deletions(&mut self) {
        if self.unlogged > 0 {
            self.deletions.add_logged(std::mem::take(&mut self.unlogged));
        }
    }

    /// Withholds the client's replies of this turn until a fence has completed.
    pub(crate) fn fence(&mut self, client: &mut Client, fence: u64) {
        client.withheld.get_or_insert_default().fence(fence);
        self.fenced.extend((fence > 0).then_some((fence, client.reference)));
    }

    #[inline]
    pub(crate) fn has_fenced(&self) -> bool {
        !self.fenced.is_empty()
    }

    /// Releases the replies that wait for fences up to `passed`.
    pub(crate) fn pass_fence(&mut self, passed: u64, mut on_release: impl FnMut(ClientRef)) {
        while let Some((fence, client)) = self.fenced.pop_front_if(|(fence, _)| *fence <= passed) {
            self.passed = fence;
            on_release(client);
            self.due.push(client);
        }
    }

    /// Records that replies may be withheld.
    pub(crate) fn mark_used(&mut self) {
        self.is_used = true;
    }

    /// Returns whether a reply was ever guarded. Until then, [`end_turn`](Self::end_turn) has nothing to do.
    pub fn is_used(&self) -> bool {
        self.is_used
    }

    /// Returns the number of clients that are waiting for a confirmation.
    pub fn waiting_clients(&self) -> usize {
        self.waiting
    }

    /// Returns the metrics for INFO.
    pub(crate) fn stats(&self) -> AckStats {
        AckStats { waiting: self.waiting as u64, ..self.stats }
    }

    /// Handles CONFIG RESETSTAT.
    pub(crate) fn reset_stats(&mut self) {
        self.stats = AckStats::default();
    }

    /// Returns whether replies were confirmed in this turn.
    pub fn has_confirmed(&self) -> bool {
        !self.due.is_empty()
    }

    /// Delays this turn's confirmation requests until a later turn, so that more clients share an fsync.
    pub fn postpone(&mut self) {
        self.is_postponed = true;
    }

    /// Returns the monotonic time (ns) at which the unsent requests were first postponed, or `None` if none are postponed.
    pub fn postponed_since(&self) -> Option<u64> {
        self.unsent_since_ns
    }

    /// Withholds this turn's guarded replies and releases the confirmed ones. Returns the requests for the bus core.
    pub fn end_turn(&mut self, clients: &mut Clients, out: &mut Out, now_ns: u64) -> Vec<(u64, AckPolicy)> {
        self.withhold(clients, out);
        let (earlier, mut due) = (self.unsent.len(), std::mem::take(&mut self.due));
        due.sort_unstable();
        due.dedup();
        for reference in due {
            let Some(client) = clients.get_mut(reference) else { continue };
            let Some(mut withheld) = client.withheld.take() else { continue };
            let kind =
                |awaits_deletions: bool| if awaits_deletions || client.hops.flags.moves_keys { FOR_SLOTS } else { 0 };
            match client.is_in_exec() {
                true => self.due.push(reference),
                false => withheld.seal_group(!self.deletions.are_confirmed(), |policy, awaits_deletions| {
                    self.ticket_for(reference, policy, kind(awaits_deletions), earlier, now_ns)
                }),
            }
            withheld.pass_fence(self.passed);
            while let Some(replies) = withheld.release_chain() {
                if replies.front().len() == replies.len() && replies.len() <= chunk_size() {
                    out.open(client);
                    out.bytes.extend_from_slice(replies.front());
                } else {
                    out.append_ahead(client, replies);
                }
            }
            client.withheld = Some(withheld).filter(|withheld| !withheld.is_empty());
            client.hops.flags.moves_keys &= client.withheld.is_some() || !client.queue.is_empty();
        }
        let now_us = now_ns / 1000;
        let (since_us, waits) = std::mem::replace(&mut self.previous_turn, (now_us, self.waiting as u64));
        self.stats.wait_us += waits * now_us.saturating_sub(since_us);
        if std::mem::take(&mut self.is_postponed) && !self.unsent.is_empty() {
            self.unsent_since_ns.get_or_insert(now_ns);
            return Vec::new();
        }
        self.unsent_since_ns = None;
        std::mem::take(&mut self.unsent)
    }

    /// Applies the result of a confirmation. Returns the number of replies replaced by errors.
    pub fn settle(&mut self, clients: &mut Clients, ticket: u64, result: Result<(), Shortfall>) -> usize {
        let mut failed = 0;
        for client in self.waiters.remove(&ticket).into_iter().flatten() {
            self.waiting -= 1;
            self.stats.waits += 1;
            if let Some(withheld) = clients.get_mut(client).and_then(|client| client.withheld.as_mut()) {
                RarePath::WriteConfirmed.reached_if(result.is_ok());
                failed += withheld.settle(ticket, result);
                self.due.push(client);
            }
        }
        self.stats.unconfirmed += failed as u64;
        RarePath::WriteUnconfirmed.reached_if(failed > 0);
        failed
    }

    fn withhold(&mut self, clients: &mut Clients, out: &mut Out) {
        let mut kept = 0;
        out.close();
        out.segments.retain(|segment| {
            if let Some(client) = clients.get_mut(segment.client) {
                if let Some(withheld) = &mut client.withheld {
                    if out.attachments.bytes_of(segment.client) > 0 {
                        withheld.add_chain(out.attachments.take_chain(segment.client));
                    }
                    withheld.add(&out.bytes[segment.start..segment.end]);
                    (client.segment, client.answered_ns) = (NO_SEGMENT, u64::MAX);
                    self.due.push(segment.client);
                    return false;
                }
                client.segment = kept;
            }
            kept += 1;
            true
        });
    }

    /// Returns this turn's ticket for a policy. The first `earlier` unsent requests are from previous turns.
    /// `kind` is the ticket's `FOR_SLOTS` bit, which marks ASK and the replies to RESTORE-ASKING.
    fn ticket_for(&mut self, client: ClientRef, policy: AckPolicy, kind: u64, earlier: usize, now_ns: u64) -> u64 {
        let known = self.unsent[earlier..]
            .iter()
            .find(|(ticket, requested)| *requested == policy && ticket & FOR_SLOTS == kind)
            .map(|(ticket, _)| *ticket);
        let ticket = known.unwrap_or_else(|| {
            self.last_ticket += 1;
            self.unsent.push((self.last_ticket | kind, policy));
            self.last_ticket | kind
        });
        self.waiters.entry(ticket).or_default().push(client);
        self.waiting += 1;
        if policy.is_strict() {
            self.group.join(client.index, policy.disk || policy.replica_disks > 0, now_ns);
        }
        ticket
    }
}

/// Undoes [`Confirmations::guard`] for a command that will be retried.
pub fn unguard(client: &mut Client) {
    match client.queue.iter().rposition(|pending| matches!(pending, PendingReply::Guard(_))) {
        Some(index) => {
            client.queue.truncate(index);
            let number = client.front.wrapping_add(index as u32);
            client.withheld.iter_mut().for_each(|withheld| withheld.retract_ask(number));
        }
        None => client.withheld.iter_mut().for_each(|withheld| withheld.unguard()),
    }
}

/// Drops this turn's replies for a client that is being closed, if any of them is unconfirmed.
pub fn discard(client: &Client, out: &mut Out) {
    if client.withheld.is_some() {
        out.close();
        out.attachments.take_chain(client.reference);
        out.segments.get_mut(client.segment as usize).into_iter().for_each(|segment| segment.end = segment.start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn replies_keep_their_order_when_confirmations_do_not() {
        let (mut state, mut clients) = (Confirmations::default(), Clients::default());
        let at = clients.connect().index;
        let tickets = [b":1\r\n", b":2\r\n"].map(|reply| {
            let mut out = Out::default();
            state.guard(&mut clients[at], &out, Guard { policy: AckPolicy::default(), is_write: true });
            out.buffer_for(&mut clients[at], &mut Vec::new()).extend_from_slice(reply);
            let requests = state.end_turn(&mut clients, &mut out, 0);
            assert!(out.segments.is_empty() && requests.len() == 1);
            requests[0].0
        });
        for (ticket, released) in [(tickets[1], ""), (tickets[0], ":1\r\n:2\r\n")] {
            let mut out = Out::default();
            assert_eq!(state.settle(&mut clients, ticket, Ok(())), 0);
            state.end_turn(&mut clients, &mut out, 7000);
            assert_eq!(out.bytes, released.as_bytes());
        }
        assert_eq!(state.waiting_clients(), 0);
        assert_matches!(state.stats(), AckStats { waits: 2, wait_us: 14, unconfirmed: 0, .. });
    }
}
