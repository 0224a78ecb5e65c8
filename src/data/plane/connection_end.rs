//! Connection setup and teardown.
//!
//! As in Redis, received commands run even if the client has disconnected, so the client and its socket are kept until
//! they finish:
//! - On EOF ([`Plane::input_ended`]), all received commands run and their replies are sent.
//! - On a socket error ([`Plane::silence`]), they run and their replies are discarded.
//! - When killed or over a limit ([`Plane::close`]), only the command, script or transaction in flight finishes.
//!
//! A client blocked on a key or on replicas is not kept, because it could wait forever.

use crate::base::ids::{ClientId, ClientRef, ClientSlot};
use crate::data::plane::Plane;
use crate::data::plane::client::session::{ReplyMode, Session};
use crate::data::plane::client::{Client, MeasuredMemory, NO_SEGMENT, PendingReply};
use crate::data::plane::message::Ends;
use crate::data::plane::output::Action;
use crate::data::plane::replication::confirmations;
use crate::data::plane::request::StallReason;

impl Plane {
    /// Registers a connection accepted as `fd`.
    pub fn connected(&mut self, reference: ClientRef, ends: Ends, fd: i32) {
        self.input.last_serial += 1;
        let id = ClientId::new(self.input.last_serial, self.options.core);
        self.stats.counters.connections += 1;
        let now = self.now.unix_ms;
        let fresh = Session::new(id, now, self.access.users.default_user().clone());
        let mut session = Session { ends, ..fresh };
        session.activity.fd = fd;
        session.ends.is_proxied &= self.settings.cluster_enabled;
        self.clients.insert(Client::new(reference, session));
    }

    /// Closes a client once its work in flight finishes, discarding its remaining input and replies.
    pub fn close(&mut self, at: ClientSlot) {
        if self.has_begun(at) {
            self.leave_debugger(at);
            self.silence(at);
            let client = &mut self.clients[at];
            (client.input, client.long_argument) = (Vec::new(), None);
            let reference = client.reference;
            if !client.session.closing {
                self.close_after_reply(at);
            }
            return self.measure_client(reference);
        }
        let reference = self.clients[at].reference;
        self.forget_client(at);
        self.output.actions.push(Action::Close(reference));
    }

    /// Returns whether the client has a command or transaction in flight. Waiting for shard locks does not count.
    fn has_begun(&self, at: ClientSlot) -> bool {
        let client = &self.clients[at];
        let answered_later = client.stall == Some(StallReason::Answer)
            && client.handoff.is_none()
            && self.waits_for_replicas(at).is_none();
        self.transacting(at)
            || answered_later
                && !self.cross_core.requests.purposes().any(|(purpose, _)| purpose.is_for(client.reference))
    }

    /// Removes a client from all subsystems.
    pub(crate) fn forget_client(&mut self, at: ClientSlot) {
        self.leave_debugger(at);
        self.close_at_next_core(at);
        self.forget_proxied(at);
        self.leave_queues(at);
        self.end_transaction(at);
        self.forget_watches(at);
        self.push.pubsub.remove_client(&mut self.clients[at]);
        self.stop_tracking(at);
        self.stop_monitoring(at);
        self.stop_waiting_for_bus(at);
        confirmations::discard(&self.clients[at], &mut self.output.replies);
        let reference = self.clients[at].reference;
        if let Some(client) = self.clients.remove(reference) {
            self.memory.clients.replace(client.weight, MeasuredMemory::default());
        }
    }

    /// Handles EOF: closes the client once its commands have run and its replies are sent.
    pub fn input_ended(&mut self, at: ClientSlot) {
        self.leave_debugger(at);
        let client = &mut self.clients[at];
        client.ended = true;
        if self.may_close(at) {
            self.close(at);
        } else {
            let reference = self.clients[at].reference;
            self.output.closing.push(reference);
        }
    }

    /// Discards the client's pending and future replies.
    pub fn silence(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        client.session.reply_mode = ReplyMode::Nobody;
        client.refresh_fast_path();
        (client.backlog.unsent, client.backlog.parcels) = (Vec::new(), None);
        for owed in &mut client.queue {
            *owed = match owed {
                PendingReply::Ready(_) | PendingReply::Guard(_) => PendingReply::Ready(Vec::new()),
                PendingReply::Waiting | PendingReply::Unwanted => PendingReply::Unwanted,
            };
        }
    }

    /// Stops executing the client's commands, and closes it once its replies are sent.
    pub(crate) fn close_after_reply(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        client.session.closing = true;
        client.refresh_fast_path();
        self.output.closing.push(client.reference);
    }

    /// Returns whether a closing client has no work or output left.
    pub fn may_close(&self, at: ClientSlot) -> bool {
        let client = &self.clients[at];
        if client.ended
            && (client.waiting.is_some() || self.proxy.is_blocked(at) || self.waits_for_replicas(at).is_some())
        {
            return true;
        }
        let session_over = client.session.closing && client.stall != Some(StallReason::Answer);
        let over = session_over || client.ended && client.stall.is_none() || client.handoff.is_some();
        let silent = client.session.reply_mode == ReplyMode::Nobody;
        let is_guarded = client.withheld.is_some() && client.segment != NO_SEGMENT;
        over && client.queue.is_empty() && (silent || client.output_bytes() == 0 && !is_guarded)
    }
}
