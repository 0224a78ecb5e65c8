//! Routes commands and events to the proxy, and applies its effects.

use super::dispatch::{Plan, plan};
use super::{Effect, Relay};
use crate::Plane;
use crate::cross_core::transaction::WATCH_INSIDE_MULTI;
use crate::holds::Reason;
use crate::message::ThreadId;
use crate::message::query::Answer;
use crate::push::pubsub::admit_subscriber;
use crate::request::{Command, Flow, Request, StallReason};
use bumpalo::Bump;
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_resp::Error;

impl Plane {
    /// Runs `work` on the proxy, then applies its effects.
    #[inline]
    pub(crate) fn with_relay<T>(&mut self, work: impl FnOnce(&mut Relay<'_>) -> T) -> T {
        let Plane { proxy, clients, random, topology, routes, .. } = self;
        let (out, settings, scripts) = (&mut self.output.replies, &self.settings.proxy, &self.scripts.runtime.known);
        let now = self.now.mono_ns / 1_000_000;
        let result = work(&mut Relay { proxy, clients, out, random, settings, topology, routes, scripts, now });
        std::mem::take(&mut self.proxy.effects).into_iter().for_each(|effect| self.apply_proxy_effect(effect));
        result
    }

    #[cold]
    fn apply_proxy_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Invalidate(client, keys) => self.with_tracking(|tracking, to| tracking.notify(to, client, keys)),
            Effect::Close(client) if self.clients.get(client).is_some() => self.close(client.index),
            Effect::Close(_) => {}
            Effect::CountError(error) => self.stats.count_error(&error),
            Effect::CacheScript(body) => self.scripts.runtime.known.learn(body),
        }
    }

    /// Passes an event to the proxy, then resumes the clients that have no more proxied requests in flight.
    pub(crate) fn drive_proxy(&mut self, bump: &Bump, event: impl FnOnce(&mut Relay<'_>)) {
        self.with_relay(event);
        let mut clients = std::mem::take(&mut self.proxy.resumable);
        clients.drain(..).for_each(|client| self.resume_if_drained(client, bump));
        self.proxy.resumable = clients;
        while let Some((query, replies)) = self.proxy.subrequests.take_complete() {
            self.answered(ThreadId::BUS, query, Answer::Value(Box::new(replies)), bump);
        }
    }

    /// Resumes a proxied client that was waiting for its output to drain.
    pub fn output_sent(&mut self, client: ClientRef, bump: &Bump) {
        if self.proxy.forwarder(client.index).is_some() {
            self.drive_proxy(bump, |relay| relay.settle_calls(client, |_, _| {}));
        }
    }

    /// Dispatches a proxied client's command. To that client, the cluster looks like one standalone server.
    pub(crate) fn dispatch_proxied(&mut self, at: ClientSlot, request: &Request<'_>) -> Flow {
        let command = request.admitted();
        if let Err(error) = self
            .access
            .admit(&mut self.clients[at], command.spec, request.args, self.now)
            .and_then(|()| admit_subscriber(&self.clients[at].session, command))
        {
            return self.refuse(at, request, error);
        }
        let plan = match (self.clients[at].session.multi.is_some(), command.spec.full_name()) {
            (true, "exec") => Ok(Plan::Exec),
            (true, "watch") => {
                self.reply_error(at, &Error::new(WATCH_INSIDE_MULTI));
                return Flow::Done;
            }
            (true, _) if !command.runs_inside_multi() => return self.queue_command(at, request, command),
            (true, _) => Ok(Plan::Here),
            (false, _) => plan(command, request.args),
        };
        if self.holds.has(Reason::ClientPause) && self.paused(at, request, command) {
            return Flow::Retry(StallReason::Pause);
        }
        let flow = plan.and_then(|plan| self.with_relay(|relay| relay.dispatch(at, request, command, plan)));
        match flow {
            // All of the command's requests to nodes failed immediately, so there is nothing to wait for.
            Ok(Some(Flow::Blocked)) if self.clients[at].queue.is_empty() => Flow::Done,
            Ok(Some(flow)) => flow,
            Ok(None) => self.dispatch_proxied_locally(at, request, command),
            Err(error) => self.refuse(at, request, error),
        }
    }

    /// Executes a proxied client's command on this node.
    fn dispatch_proxied_locally(&mut self, at: ClientSlot, request: &Request<'_>, command: &'static Command) -> Flow {
        let name = command.spec.full_name();
        if matches!(name, "ping" | "echo" | "multi") {
            return self.dispatch_here(at, request, command);
        }
        if !self.clients[at].queue.is_empty() {
            return Flow::Retry(StallReason::Drain);
        }
        if name == "role" {
            // Always report the role `master`, because the proxy accepts writes regardless of this node's role.
            self.reply(at).raw(b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n");
            return Flow::Done;
        }
        if matches!(name, "subscribe" | "psubscribe" | "ssubscribe") {
            return self.with_listeners(at, |plane| plane.dispatch_here(at, request, command));
        }
        let flow = self.dispatch_here(at, request, command);
        self.with_relay(|relay| relay.follow_session(at, None));
        flow
    }

    /// Runs `work`, which changes subscriptions or tracking. A proxied client's reply waits until the nodes that the proxy
    /// connects to have applied the change.
    pub(crate) fn with_listeners<T>(&mut self, at: ClientSlot, work: impl FnOnce(&mut Plane) -> T) -> T {
        let waits = self.clients[at].session.ends.is_proxied && !self.transacting(at);
        let held = waits.then(|| self.clients[at].delay_replies());
        let result = work(self);
        if waits {
            self.with_relay(|relay| relay.follow_session(at, held));
        }
        result
    }
}
