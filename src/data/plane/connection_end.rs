//! Connection setup and teardown.
//!
//! As in Redis, received commands run even if the client has disconnected, so the client and its socket are kept until
//! they finish:
//! - On EOF ([`Plane::input_ended`]), all received commands run and their replies are sent.
//! - On a socket error ([`Client::silence`]), they run and their replies are discarded.
//! - When killed or over a limit ([`Plane::close`]), only the command, script or transaction in flight finishes.
//!
//! A client that disconnects while it is blocked on a key or waiting for replicas is not kept, because it could wait forever.
//!
//! **Invariant:** a client that has given up does not overwrite what others write afterwards. As in Redis, the commands that a pause
//! delays are dropped. Those that wait for anything else run before new writes (`throttle.rs`). `scripts/check/order` checks this.

use crate::Plane;
use crate::client::session::{ReplyMode, Session};
use crate::client::{Client, MeasuredMemory, NO_SEGMENT};
use crate::message::client_filter::ClientFilter;
use crate::message::{Ends, Notice, ThreadId};
use crate::output::Action;
use crate::replication::confirmations;
use crate::request::StallReason;
use coreslot_base::ids::{ClientId, ClientRef, ClientSlot};
use coreslot_command::acl::Users;
use std::sync::Arc;

impl Plane {
    /// Registers a connection accepted as `fd`.
    pub fn connected(&mut self, reference: ClientRef, ends: Ends, fd: i32) {
        self.input.last_serial += 1;
        let id = ClientId::new(self.input.last_serial, self.options.core);
        self.stats.counters.connections += 1;
        let now = self.now.unix_ms;
        let fresh = Session::new(id, now, self.access.users().default_user().clone());
        let mut session = Session { ends, ..fresh };
        session.activity.fd = fd;
        session.ends.is_proxied &= self.settings.cluster_enabled;
        self.clients.insert(Client::new(reference, session));
    }

    /// Closes a client once its work in flight finishes, discarding its remaining input and replies.
    pub fn close(&mut self, at: ClientSlot) {
        if self.clients[at].backlog.bytes() > 0 {
            self.output.truncated.insert(self.clients[at].reference);
        }
        if self.cross_core.has_begun(&self.clients[at]) {
            self.scripts.leave_debugger(self.clients[at].reference);
            self.clients[at].silence();
            let client = &mut self.clients[at];
            (client.input, client.long_argument) = (Vec::new(), None);
            let reference = client.reference;
            if !client.session.closing {
                self.close_after_reply(at);
            }
            return self.memory.clients.measure([reference], &mut self.clients);
        }
        let reference = self.clients[at].reference;
        self.forget_client(at);
        self.output.actions.push(Action::Close(reference));
    }

    /// Removes a client from all subsystems.
    pub(crate) fn forget_client(&mut self, at: ClientSlot) {
        self.scripts.leave_debugger(self.clients[at].reference);
        self.close_on_new_core(at);
        self.proxy.remove_client(at);
        self.completion().cancel_blocked(at);
        self.end_transaction(at);
        self.forget_watches(at);
        self.push.pubsub.remove_client(&mut self.clients[at]);
        self.stop_tracking(at);
        self.push.monitors.stop(&mut self.clients[at], self.options.core, &mut self.holds, &mut self.outbox);
        if self.clients[at].waits_for_replicas() {
            self.outbox.notify(ThreadId::BUS, Notice::CancelWait(self.clients[at].session.id));
        }
        confirmations::discard(&self.clients[at], &mut self.output.replies);
        let reference = self.clients[at].reference;
        if let Some(client) = self.clients.remove(reference) {
            self.memory.clients.replace(client.weight, MeasuredMemory::default());
        }
    }

    /// Handles EOF: closes the client once its commands have run and its replies are sent.
    pub fn input_ended(&mut self, at: ClientSlot) {
        self.scripts.leave_debugger(self.clients[at].reference);
        let client = &mut self.clients[at];
        client.ended = true;
        self.clients[at].hops.flags.has_left_in_pause |= self.holds.has_visible_pause();
        self.drop_if_paused(at);
        self.finish_before_new_writes(at);
        // The driver knows whether the socket has taken the last replies.
        let has_replies = self.clients[at].answered_at() == u64::MAX && !self.may_wait_forever(at);
        if !has_replies && self.may_close(at) {
            self.close(at)
        } else {
            self.output.closing.push(self.clients[at].reference)
        }
    }

    /// Returns whether a client waits for a pause that Redis has too.
    pub(crate) fn is_paused(&self, at: ClientSlot) -> bool {
        self.clients[at].stall == Some(StallReason::Pause)
            && self.holds.has_visible_pause()
            && !self.holds.pauses_input()
    }

    /// Drops the remaining commands of a paused client that has disconnected.
    pub(crate) fn drop_if_paused(&mut self, at: ClientSlot) {
        if self.clients[at].hops.flags.has_left_in_pause && self.is_paused(at) {
            self.close_after_reply(at);
        }
    }

    /// Stops executing the client's commands, and closes it once its replies are sent.
    pub(crate) fn close_after_reply(&mut self, at: ClientSlot) {
        let client = &mut self.clients[at];
        client.session.closing = true;
        client.refresh_fast_path();
        self.output.closing.push(client.reference);
    }

    /// Makes a client look for its group's primary, by closing it. Some libraries would otherwise stay on this node for good.
    pub(crate) fn send_to_primary(&mut self, at: ClientSlot) {
        let session = &self.clients[at].session;
        if !session.is_direct() && !session.library().redirects && !session.closing {
            self.close_after_reply(at);
        }
    }

    /// Returns whether a client is blocked on a key or on replicas.
    pub(super) fn may_wait_forever(&self, at: ClientSlot) -> bool {
        self.clients[at].waiting.is_some() || self.proxy.is_blocked(at) || self.clients[at].waits_for_replicas()
    }

    /// Returns whether a closing client has no work or output left.
    pub fn may_close(&self, at: ClientSlot) -> bool {
        let client = &self.clients[at];
        if client.ended && self.may_wait_forever(at) {
            return true;
        }
        let session_over = client.session.closing && client.stall != Some(StallReason::Answer);
        let over = session_over || client.ended && client.stall.is_none() || client.handoff.is_some();
        let silent = client.session.reply_mode == ReplyMode::Discard;
        let is_guarded = client.withheld.is_some() && client.segment != NO_SEGMENT;
        over && client.queue.is_empty() && (silent || client.output_bytes() == 0 && !is_guarded)
    }

    /// Closes the clients whose commands were stuck on another core while this primary was cut off and replaced. Their writes are about
    /// to be discarded, so they must not be acknowledged.
    pub(crate) fn abandon_replies(&mut self) {
        self.role.mark_replaced();
        for client in self.clients.references() {
            if self.clients.get(client).is_some_and(|it| it.has_hops() && it.waiting.is_none()) {
                self.close(client.index);
            }
        }
    }

    /// Closes the clients that match. Returns their IDs.
    pub(crate) fn kill_clients(&mut self, filter: &ClientFilter) -> Vec<u64> {
        let victims = self.clients.iter().filter(|client| client.matches(filter, self.now.unix_ms));
        let victims = Vec::from_iter(victims.map(|client| (client.reference.index, client.session.id)));
        for &(at, id) in &victims {
            // A client that kills itself gets its reply first.
            if filter.asked_by == Some(id) { self.close_after_reply(at) } else { self.close(at) }
        }
        victims.iter().map(|(_, id)| id.0).collect()
    }

    /// Closes a client if its pending output plus `new_bytes` exceeds `client-output-buffer-limit`. Returns whether the client
    /// was closed.
    pub fn enforce_output_limit(&mut self, at: ClientSlot, new_bytes: usize) -> bool {
        let exceeds = self.clients[at].exceeds_output_limit(new_bytes, &self.settings, self.now.unix_ms);
        if exceeds {
            self.stats.counters.output_buffer_limit_disconnections += 1;
            self.close(at);
        }
        exceeds
    }

    /// Counts `bytes` of a client's replies as waiting for a commit. Closes the client if they take it over its limit while it
    /// has hops in flight, because the commit may in turn wait for those. Other clients, such as subscribers, cannot help the wait.
    #[inline]
    #[doc(hidden)]
    pub fn gate_replies(&mut self, reference: ClientRef, bytes: usize) {
        let Some(client) = self.clients.get_mut(reference) else { return };
        client.hops.flags.gated_bytes += bytes;
        let gated = client.hops.flags.gated_bytes;
        if gated > bytes && client.has_hops() && gated > client.reply_limit(&self.settings) {
            self.output.truncated.insert(reference);
            if !self.enforce_output_limit(reference.index, gated) {
                self.evict_client(reference.index);
            }
        }
    }

    /// Reverses [`gate_replies`](Self::gate_replies) for replies that have waited since `since_ns`.
    #[inline]
    #[doc(hidden)]
    pub fn ungate_replies(&mut self, reference: ClientRef, bytes: usize, since_ns: u64) {
        if let Some(client) = self.clients.get_mut(reference) {
            client.hops.flags.gated_bytes = client.hops.flags.gated_bytes.saturating_sub(bytes);
            client.wait.backdate(since_ns);
        }
    }

    /// Closes a client for `maxmemory-clients`.
    #[doc(hidden)]
    pub fn evict_client(&mut self, at: ClientSlot) {
        log::info!("Evicting client: {}", self.clients[at].describe_for_log(self.now.unix_ms));
        self.stats.counters.evicted_clients += 1;
        self.close(at);
    }

    /// Installs new ACL users. Closes a client if its user was deleted, or if its user has lost access to a channel that the
    /// client is subscribed to. If `author`, the client that made the change, must be closed, it gets its reply first.
    pub fn adopt_users(&mut self, users: Arc<Users>, author: Option<ClientId>) {
        self.access.install(users, self.access.version() + 1);
        for reference in self.clients.references() {
            let Some(client) = self.clients.get_mut(reference) else { continue };
            let is_author = author == Some(client.session.id);
            if !self.access.renew(client, is_author) {
                if is_author { self.close_after_reply(reference.index) } else { self.close(reference.index) }
            }
        }
    }
}
