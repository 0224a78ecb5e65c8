//! The life of a connection: how it begins, and how it ends.
//!
//! What a client has sent is done whether the client is still there or not, as in Redis, which has executed a command
//! before it learns that nobody waits for the reply. So a connection that ends early stays until then, and its socket
//! with it:
//!
//! | what happens | what is still done |
//! |---|---|
//! | the client sends no more ([`Plane::input_ended`]) | all that has come; the replies are sent |
//! | its socket is broken ([`Plane::silence`]) | the same, for nobody |
//! | it is killed, or above a limit ([`Plane::close`]) | the command, script or transaction that has begun |
//!
//! A client that waits for a key or for replicas is not kept: that may never end.

use crate::base::ids::{ClientId, ClientRef, ClientSlot};
use crate::data::plane::Plane;
use crate::data::plane::client::session::{ReplyMode, Session};
use crate::data::plane::client::{Client, NO_SEGMENT, PendingReply, Weight};
use crate::data::plane::message::Ends;
use crate::data::plane::output::Action;
use crate::data::plane::replication::confirmations;
use crate::data::plane::request::StallReason;

impl Plane {
    /// Takes a new connection, which was accepted as descriptor `fd`.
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

    /// Closes a client: at once, or when what it has begun is done. Nothing more of it is executed, and it is told nothing.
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
            return self.weigh_now(reference);
        }
        let reference = self.clients[at].reference;
        self.forget_client(at);
        self.output.actions.push(Action::Close(reference));
    }

    /// Returns whether a command or transaction of a client has begun and is not done. One that still waits for stores has
    /// not begun.
    fn has_begun(&self, at: ClientSlot) -> bool {
        let client = &self.clients[at];
        let answered_later = client.stall == Some(StallReason::Answer)
            && client.handoff.is_none()
            && self.waits_for_replicas(at).is_none();
        self.transacting(at)
            || answered_later
                && !self.cross_core.requests.purposes().any(|(purpose, _)| purpose.is_for(client.reference))
    }

    /// Forgets a client.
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
            self.memory.clients.replace(client.weight, Weight::default());
        }
    }

    /// Closes a client that sends no more, when all that it sent is done and it has its replies.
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

    /// Throws away what a client is owed, now and later: nobody is there to get it.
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

    /// Closes a client once it has its replies; executes nothing more of it.
    pub(crate) fn close_after_reply(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        client.session.closing = true;
        client.refresh_fast_path();
        self.output.closing.push(client.reference);
    }

    /// Returns whether nothing more is to be done for a client that is to be closed, or sent to it.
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
