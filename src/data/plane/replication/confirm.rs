//! `ack-policy` and `read-policy` on a data core: replies that leave when the bus core has confirmed them.
//!
//! ```text
//! command   guard its reply, execute as ever (here, by a hop, in a transaction, after a wait for a key)
//! turn ends take the client's replies out of the output; behind the turn's log: Confirm(ticket, policy) --> bus core
//! later     Confirmed(ticket): put them back, or errors in the place of the guarded ones               <--
//! ```
//!
//! A turn asks once for each policy. Whatever a reply is about was logged before its question left, on whichever core, and causes
//! are taken first ([`mesh`](crate::mesh)): so the bus core has it. The client's later commands are executed meanwhile, and other
//! clients do not wait.

use super::sync_group::SyncGroup;
use crate::base::ids::{ClientRef, ClientSlot};
use crate::contract::ack_policy::{AckPolicy, Shortfall};
use crate::contract::settings::Fsync;
use crate::contract::topology::NO_NODE;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::client::withheld::Guard;
use crate::data::plane::client::{NO_SEGMENT, PendingReply};
use crate::data::plane::message::{Message, Notice};
use crate::data::plane::request::{Command, Request, Run};
use crate::resp::Error;
use hashbrown::HashMap;

const MIXED: &str = "ERR This cluster has nodes that are not coreslot, or too old, so ack-policy replicas and read-policy lease \
                     can't be kept in a failover. Cure: replace them, or CONFIG SET ack-in-mixed-cluster try";
const NO_LOG: &str = "ERR ack-policy disk needs appendonly yes, and an appendfsync other than no";

/// The questions of a core.
#[derive(Default)]
pub struct Confirmations {
    /// Whether a reply was ever guarded.
    pub(crate) is_used: bool,
    last: u64,
    /// Whose replies wait for each ticket.
    asked: HashMap<u64, Vec<ClientRef>>,
    /// How many these are.
    waiting: usize,
    /// Who has waited lately.
    pub group: SyncGroup,
    /// Questions that have not left.
    unsent: Vec<(u64, AckPolicy)>,
    /// Since when there are such, in ns.
    pub unsent_since: Option<u64>,
    /// Whether they stay when this turn ends, for more clients to join.
    pub are_held: bool,
    /// Clients to be looked at when this turn ends.
    due: Vec<ClientRef>,
}

impl Plane {
    /// Returns the policy of a client's next command.
    pub(crate) fn ack_policy(&self, at: ClientSlot) -> AckPolicy {
        self.clients[at].session.ack_policy().unwrap_or(self.settings.ack_policy)
    }

    /// Returns whether replies wait for the bus core's word.
    pub fn awaits_confirmations(&self) -> bool {
        !self.replication.confirmations.asked.is_empty()
    }

    /// Refuses a policy that this node can't keep for a write, or for a read under a lease.
    pub(crate) fn check_policy(&self, policy: AckPolicy, is_write: bool) -> Result<(), Error> {
        if self.topology.foreign_nodes > 0
            && (policy.needs_replicas() || !is_write)
            && !self.settings.acks_in_mixed_cluster
        {
            return Err(Error::new(MIXED));
        }
        let is_synced = self.settings.appendonly && self.settings.appendfsync != Fsync::No;
        if policy.disk && !is_synced { Err(Error::new(NO_LOG)) } else { Ok(()) }
    }

    /// Returns what the reply of a command has to wait for, if anything.
    #[inline]
    pub(crate) fn guard_for(
        &self,
        at: ClientSlot,
        request: &Request<'_>,
        command: &Command,
    ) -> Result<Option<Guard>, Error> {
        let policy = self.ack_policy(at);
        if !policy.is_strict() && !self.settings.reads_need_lease || self.replication.state.replica {
            return Ok(None);
        }
        let flags = self.flags_of(at, request.args, command);
        let may_write = || flags & flag::MAY_REPLICATE != 0 && !command.spec.is(flag::PUBSUB | flag::READONLY);
        let is_write = flags & flag::WRITE != 0 || may_write();
        let is_read = flags & flag::READONLY != 0 || matches!(command.run, Run::Script);
        let is_guarded = is_write || is_read && self.settings.reads_need_lease;
        if !is_guarded {
            return Ok(None);
        }
        self.check_policy(policy, is_write)?;
        let mut open = self.topology.migrating.iter();
        if !is_write && open.any(|(slot, to)| *to == NO_NODE && request.key.is_none_or(|key| key.slot == *slot)) {
            return Err(Error::new("CLUSTERDOWN The slot is changing hands, and its new owner does not answer"));
        }
        Ok((!self.clients[at].session.reply_mode.is_silent()).then_some(Guard { policy, is_write }))
    }

    /// Has the next reply of a client wait.
    pub(crate) fn guard_reply(&mut self, at: ClientSlot, guard: Guard) {
        self.replication.confirmations.is_used = true;
        let client = &mut self.clients[at];
        match client.queue.is_empty() {
            true => self.output.replies.guard(client, guard),
            false => client.queue.push_back(PendingReply::Guard(guard)),
        }
    }

    /// Takes that back: the command is tried again later.
    pub(crate) fn unguard_reply(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        match client.queue.iter().rposition(|owed| matches!(owed, PendingReply::Guard(_))) {
            Some(place) => client.queue.truncate(place),
            None => client.withheld.iter_mut().for_each(|withheld| withheld.unguard()),
        }
    }

    /// Takes the replies of this turn that have to wait out of the output, asks about them, and puts back what is settled.
    pub(crate) fn confirm_replies(&mut self) {
        self.withhold_replies();
        let (now, earlier) = (self.now.mono_ns, self.replication.confirmations.unsent.len());
        let mut due = std::mem::take(&mut self.replication.confirmations.due);
        due.sort_unstable();
        due.dedup();
        for reference in due {
            let is_whole = self.clients.get(reference).is_some() && !self.transacting(reference.index);
            let Some(client) = self.clients.get_mut(reference) else { continue };
            let Some(mut withheld) = client.withheld.take() else { continue };
            let state = &mut self.replication.confirmations;
            match is_whole {
                true => withheld.seal(|policy| state.ticket_for(reference, policy, earlier, now)),
                false => state.due.push(reference),
            }
            while let Some(bytes) = withheld.release() {
                self.output.replies.open(client);
                self.output.replies.bytes.extend_from_slice(&bytes);
            }
            client.withheld = Some(withheld).filter(|withheld| !withheld.is_empty());
        }
        let state = &mut self.replication.confirmations;
        if std::mem::take(&mut state.are_held) && !state.unsent.is_empty() {
            state.unsent_since.get_or_insert(now);
            return;
        }
        state.unsent_since = None;
        for (ticket, policy) in std::mem::take(&mut state.unsent) {
            self.send(self.bus(), Message::Tell(Notice::Confirm(ticket, policy)));
        }
    }

    fn withhold_replies(&mut self) {
        let (out, mut kept) = (&mut self.output.replies, 0);
        out.close();
        out.segments.retain(|segment| {
            if let Some(client) = self.clients.get_mut(segment.client) {
                if let Some(withheld) = &mut client.withheld {
                    let bytes = &out.bytes[segment.start..segment.end];
                    match out.attachments.bytes_of(segment.client) {
                        0 => withheld.add(bytes),
                        _ => {
                            out.attachments.take_parts(segment.client, bytes).iter().for_each(|part| withheld.add(part))
                        }
                    }
                    (client.segment, client.answered_ns) = (NO_SEGMENT, u64::MAX);
                    self.replication.confirmations.due.push(segment.client);
                    return false;
                }
                client.segment = kept;
            }
            kept += 1;
            true
        });
    }

    /// Keeps this turn's replies from a client that is closed, if some of them were to wait.
    pub(crate) fn drop_unconfirmed(&mut self, at: ClientSlot) {
        let (client, out) = (&self.clients[at], &mut self.output.replies);
        if client.withheld.is_some() {
            out.close();
            out.segments.get_mut(client.segment as usize).into_iter().for_each(|segment| segment.end = segment.start);
        }
    }

    /// Takes the bus core's answer.
    pub(crate) fn confirmed(&mut self, ticket: u64, verdict: Result<(), Shortfall>) {
        let state = &mut self.replication.confirmations;
        for client in state.asked.remove(&ticket).into_iter().flatten() {
            state.waiting -= 1;
            let Some(withheld) = self.clients.get_mut(client).and_then(|client| client.withheld.as_mut()) else {
                continue;
            };
            (0..withheld.settle(ticket, verdict)).for_each(|_| self.stats.errors.replied(b"UNCONFIRMED "));
            state.due.push(client);
        }
    }
}

impl Confirmations {
    /// Returns how many clients wait.
    pub fn waiting_clients(&self) -> usize {
        self.waiting
    }

    /// Returns whether replies were confirmed in this turn.
    pub fn has_news(&self) -> bool {
        !self.due.is_empty()
    }

    /// Returns the ticket of this turn's question for a policy, and notes who waits for it. So many are of `earlier` turns.
    fn ticket_for(&mut self, client: ClientRef, policy: AckPolicy, earlier: usize, now_ns: u64) -> u64 {
        let known = self.unsent[earlier..].iter().find(|(_, asked)| *asked == policy).map(|(ticket, _)| *ticket);
        let ticket = known.unwrap_or_else(|| {
            self.last += 1;
            self.unsent.push((self.last, policy));
            self.last
        });
        self.asked.entry(ticket).or_default().push(client);
        self.waiting += 1;
        if policy.is_strict() {
            self.group.join(client.index, policy.disk || policy.replica_disks > 0, now_ns);
        }
        ticket
    }
}
