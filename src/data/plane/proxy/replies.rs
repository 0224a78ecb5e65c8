//! Handles replies and failures on the proxy's *links*: its connections to the *upstream* nodes, to which it forwards commands. A
//! *call* is a request sent on a link, and a *forwarder* is the proxy's state for one client.

use super::calls::{UNREACHABLE, is_unavailable};
use super::forwarder::{Forwarder, Kind, Sink, State, Target};
use super::links::{Expected, Link, Purpose};
use super::{Effect, Relay};
use crate::links::{LinkId, Order};
use coreslot_base::ids::{ClientRef, ClientSlot};
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_resp::frame::{Framer, NoReply, elements, integer};
use coreslot_resp::{Error, Reply};
use rand_xoshiro::rand_core::Rng;

/// The timeout for a call whose reply is not essential (`Kind::Optional`).
const OPTIONAL_MS: u64 = 250;
/// The timeout for a read from a replica.
const NEAR_READ_MS: u64 = 1000;
/// The time after which an idle shared link is closed.
const IDLE_MS: u64 = 60_000;

/// Prefixes of errors that mean a command did not run and can be retried.
const REFUSALS: [&str; 9] = [
    "-MOVED ",
    "-ASK ",
    "-TRYAGAIN Multiple keys",
    "-CLUSTERDOWN The ",
    "-CLUSTERDOWN Hash slot",
    "-LOADING ",
    "-MASTERDOWN ",
    "-READONLY You can't",
    "-UNBLOCKED force",
];

#[inline]
fn is_refusal(reply: &[u8]) -> bool {
    // An error raised inside a script is not retryable, because the script may already have written.
    reply.starts_with(b"-")
        && REFUSALS.iter().any(|start| reply.starts_with(start.as_bytes()))
        && memchr::memmem::find(reply, b" script: ").is_none()
}

impl Relay<'_> {
    /// Handles bytes received on a link.
    pub(crate) fn received(&mut self, id: LinkId, bytes: &[u8]) {
        let now = self.now;
        let Some(link) = self.proxy.links.all.get_mut(&id) else { return };
        link.active_at = now;
        let (mut buffered, mut framer) = (std::mem::take(&mut link.input), link.framer);
        let has_buffered = !buffered.is_empty();
        if has_buffered {
            buffered.extend_from_slice(bytes);
        }
        let mut rest = if has_buffered { buffered.as_slice() } else { bytes };
        loop {
            while self.relay_plain_replies(id, &mut rest, &mut framer) {}
            match framer.length(rest) {
                Ok(Some(length)) => self.handle_frame(id, rest.split_off(..length).unwrap_or_default()),
                Ok(None) => break,
                Err(NoReply) => return self.link_lost(id),
            }
        }
        if let Some(link) = self.proxy.links.all.get_mut(&id) {
            link.framer = framer;
            link.input = if has_buffered && rest.len() == buffered.len() { buffered } else { rest.to_vec() };
        }
    }

    /// Relays replies from the start of `rest`, as long as they are for the same client and need no special handling. Returns
    /// whether any reply was relayed.
    fn relay_plain_replies(&mut self, id: LinkId, rest: &mut &[u8], framer: &mut Framer) -> bool {
        let is_plain = |link: &&mut Link| link.pending_handshake_replies == 0 && link.skipped_error.is_none();
        let Some(link) = self.proxy.links.all.get_mut(&id).filter(is_plain) else { return false };
        let Some(client) = link.expected.front().map(|next| next.client) else { return false };
        let before = rest.len();
        self.settle_calls(client, |relay, forwarder| {
            let Some(link) = relay.proxy.links.all.get_mut(&id) else { return };
            let mut expected = std::mem::take(&mut link.expected);
            while let Some(next) = expected.front().filter(|next| next.client == client && next.skip == 0)
                && let Some(index) = forwarder.wave.index_of(next.call)
                && forwarder.wave.calls[index].kind != Kind::Watch
                && !matches!(rest.first(), Some(b'-' | b'>'))
                && let Ok(Some(length)) = framer.length(rest)
            {
                expected.pop_front();
                relay.complete_call(forwarder, index, rest.split_off(..length).unwrap_or_default());
            }
            relay.proxy.links.all.entry(id).and_modify(|link| link.expected = expected);
        });
        rest.len() < before
    }

    fn handle_frame(&mut self, id: LinkId, frame: &[u8]) {
        let Some(link) = self.proxy.links.all.get_mut(&id) else { return };
        let is_error = frame.starts_with(b"-");
        if frame.starts_with(b">") {
            return link.identity.owner.into_iter().for_each(|client| self.relay_push(client, frame));
        }
        if link.pending_handshake_replies > 0 {
            return self.handle_handshake_reply(id, frame);
        }
        if let Some(subrequest) = link.subrequest.take() {
            return self.proxy.subrequests.complete(subrequest, frame);
        }
        let Some(next) = link.expected.front_mut().filter(|_| !is_error || link.purpose != Purpose::Pushes) else {
            return self.link_lost(id);
        };
        if next.skip > 0 {
            next.skip -= 1;
            if is_refusal(frame) {
                link.skipped_error.get_or_insert_with(|| frame.into());
            }
            return;
        }
        let (expected, cause) = (*next, link.skipped_error.take());
        link.expected.pop_front();
        let frame = cause.as_deref().filter(|_| is_error).unwrap_or(frame);
        self.settle_calls(expected.client, |relay, forwarder| {
            let Some(index) = forwarder.wave.index_of(expected.call) else { return };
            if is_refusal(frame) {
                return relay.refuse_call(forwarder, index, frame);
            }
            let call = &forwarder.wave.calls[index];
            if let (Kind::Watch, Target::Slot(slot), false) = (call.kind, call.target, is_error) {
                forwarder.watch = Some((slot, forwarder.watch.is_none_or(|(_, link)| link == Some(id)).then_some(id)));
            }
            relay.complete_call(forwarder, index, frame);
        });
    }

    #[cold]
    fn handle_handshake_reply(&mut self, id: LinkId, frame: &[u8]) {
        let Some(link) = self.proxy.links.all.get_mut(&id) else { return };
        if frame.starts_with(b"-") {
            let is_final = matches!(link.purpose, Purpose::Commands | Purpose::Subrequests(_)) && !is_refusal(frame);
            return self.abort_link(id, is_final.then_some(frame));
        }
        link.pending_handshake_replies -= 1;
        self.proxy.links.orders.push(Order::Send(id));
        if link.remote_id.is_none() {
            link.remote_id = elements(frame).skip_while(|field| *field != b"$2\r\nid\r\n").nth(1).and_then(integer);
        }
        if link.pending_handshake_replies == 0 && link.purpose == Purpose::Pushes {
            self.listener_is_up(id);
        }
    }

    /// Runs `work` on a client's forwarder, unless the client has disconnected. Then retries rejected calls if a retry is due,
    /// and schedules the client to resume if all its calls have completed.
    #[inline(always)]
    pub(super) fn settle_calls(&mut self, client: ClientRef, work: impl FnOnce(&mut Self, &mut Forwarder)) {
        let Some(input) = self.clients.get(client).map(|client| client.input.len()) else { return };
        let is_done = self.with_forwarder(client.index, |relay, forwarder| {
            forwarder.is_flooding = input > Threshold::PauseInput.get() / 2;
            work(relay, forwarder);
            relay.retry_if_due(forwarder, false);
            forwarder.wave.open == 0
        });
        if is_done {
            self.proxy.resumable.push(client);
        }
    }

    /// Completes a call with `reply`.
    #[inline]
    pub(super) fn complete_call(&mut self, forwarder: &mut Forwarder, index: usize, reply: &[u8]) {
        let wave = &mut forwarder.wave;
        wave.calls[index].state = State::Done;
        wave.reply_bytes += reply.len();
        (wave.sent, wave.open) = (wave.sent - 1, wave.open - 1);
        match wave.calls[index].sink {
            Sink::Client(number) => self.deliver(forwarder.client, number, reply),
            Sink::Gather(gather, part) => {
                let gather = &mut wave.gathers[gather as usize];
                gather.parts[part as usize] = reply.to_vec();
                gather.missing -= 1;
                if gather.missing == 0 {
                    let parts = std::mem::take(&mut gather.parts);
                    let merged = gather.merge.of(&parts, forwarder.identity.proto, self.random.next_u64());
                    self.deliver(forwarder.client, gather.number, &merged);
                }
            }
        }
    }

    pub(super) fn fail_call(&mut self, forwarder: &mut Forwarder, index: usize, error: &Error) {
        let mut reply = Vec::new();
        Reply::new(&mut reply, forwarder.identity.proto).error(error);
        self.proxy.stats.errors += 1;
        self.proxy.effects.push(Effect::CountError(error.clone()));
        self.complete_call(forwarder, index, &reply);
    }

    /// Records that a call was rejected without running.
    #[cold]
    pub(super) fn refuse_call(&mut self, forwarder: &mut Forwarder, index: usize, error: &[u8]) {
        let wave = &mut forwarder.wave;
        match (wave.calls[index].target, wave.calls[index].kind) {
            (_, Kind::WatchedExec) => self.complete_call(forwarder, index, forwarder.identity.proto.null_array()),
            (Target::Link(_), _) => self.complete_call(forwarder, index, error),
            (Target::Slot(_), kind) => {
                wave.calls[index].state = State::Refused(error.into());
                wave.sent -= 1;
                let has_waited = kind == Kind::Blocking && self.now > wave.since + self.settings.timeout_ms + 1000;
                if wave.retries.is_none() || has_waited {
                    (wave.retries, wave.since) = (Some(0), self.now);
                }
            }
        }
    }

    /// Handles a disconnect or a failed connection attempt.
    pub(crate) fn link_lost(&mut self, id: LinkId) {
        self.abort_link(id, None);
    }

    /// Closes a link. If `refusal` holds an error reply to the handshake, the link's calls fail with that error. Otherwise they
    /// are retried where that is safe.
    fn abort_link(&mut self, id: LinkId, refusal: Option<&[u8]>) {
        let Some(link) = self.proxy.links.close(id) else { return };
        if let Some(subrequest) = link.subrequest {
            self.proxy.subrequests.complete(subrequest, refusal.unwrap_or(UNREACHABLE));
        }
        if let Some(client) =
            link.identity.owner.filter(|_| link.identity.tracking.is_some() && link.pending_handshake_replies == 0)
        {
            self.invalidate(client, None);
        }
        if link.purpose == Purpose::Pushes && link.identity.tracking.is_some() {
            let tracked = self.proxy.links.find(link.node, Purpose::Commands, &link.identity);
            tracked.into_iter().for_each(|tracked| self.link_lost(tracked));
        }
        let unknown = Error::new(format!(
            "UNCONFIRMED The node at {} did not answer: the command may have been executed",
            link.address
        ));
        for expected in link.expected {
            let is_in_doubt = link.pending_handshake_replies == 0
                && matches!(self.kind_of_call(expected), Some(Kind::Write | Kind::WatchedExec));
            self.proxy.stats.in_doubt += u64::from(is_in_doubt);
            // The write may have run. Close the client's connection: clients written for a standalone server handle disconnects,
            // but may crash on an error that they do not know, such as UNCONFIRMED.
            if is_in_doubt && self.settings.closes_in_doubt {
                self.proxy.effects.push(Effect::Close(expected.client));
                continue;
            }
            self.settle_calls(expected.client, |relay, forwarder| {
                let Some(index) = forwarder.wave.index_of(expected.call) else { return };
                match refusal {
                    Some(refusal) => relay.complete_call(forwarder, index, refusal),
                    None if is_in_doubt => relay.fail_call(forwarder, index, &unknown),
                    None => relay.refuse_call(forwarder, index, UNREACHABLE),
                }
            });
        }
    }

    /// Returns the kind of the call that `expected` refers to, or `None` if that call is no longer awaiting a reply.
    pub(super) fn kind_of_call(&self, expected: Expected) -> Option<Kind> {
        let forwarder = self.proxy.forwarder(expected.client.index).filter(|found| found.client == expected.client);
        forwarder.and_then(|found| Some(found.wave.calls[found.wave.index_of(expected.call)?].kind))
    }

    /// Times out unresponsive links and retries rejected calls.
    pub(crate) fn tick(&mut self) {
        self.proxy.subrequests.end_waits();
        if self.proxy.forwarders.is_empty() && self.proxy.links.all.is_empty() {
            return;
        }
        let now = self.now;
        let unavailable: Vec<_> =
            self.topology.nodes.iter().filter(|node| is_unavailable(node)).map(|node| node.id).collect();
        for link in self.proxy.links.select(|link| unavailable.contains(&link.node) || self.is_overdue(link, now)) {
            self.link_lost(link);
        }
        let clients: Vec<ClientRef> =
            self.proxy.forwarders.iter().flatten().map(|forwarder| forwarder.client).collect();
        for client in clients {
            self.settle_calls(client, |relay, forwarder| {
                let late = if now > forwarder.wave.since + OPTIONAL_MS { forwarder.wave.calls.len() } else { 0 };
                for index in 0..late {
                    let call = &forwarder.wave.calls[index];
                    if call.kind == Kind::Optional && matches!(call.state, State::Sent) {
                        relay.complete_call(forwarder, index, UNREACHABLE);
                    }
                }
                relay.retry_if_due(forwarder, true);
                if forwarder.wave.open == 0 {
                    forwarder.routes.clear();
                }
                relay.renew_listeners(forwarder);
            });
        }
    }

    fn is_overdue(&self, link: &Link, now: u64) -> bool {
        let timeout = match (link.pending_handshake_replies > 0, link.identity.owner) {
            _ if self.is_abandoned(link) => return true,
            (false, None) if link.subrequest.is_some() => return link.input.len() > limits::PROXY_REPLY,
            (false, None) if link.expected.is_empty() => IDLE_MS,
            (false, Some(client)) if link.expected.is_empty() || self.proxy.is_blocked(client.index) => return false,
            _ if matches!(link.purpose, Purpose::NearReads(_)) => NEAR_READ_MS,
            _ => self.settings.timeout_ms,
        };
        now > link.active_at + timeout || link.input.len() > limits::PROXY_REPLY
    }

    /// Unblocks a client that is blocked upstream. The reply is `error` if given, and otherwise the same as for a timeout.
    /// Returns whether the client was unblocked.
    pub(crate) fn unblock(&mut self, at: ClientSlot, error: Option<&Error>) -> bool {
        self.proxy.is_blocked(at)
            && self.with_forwarder(at, |relay, forwarder| {
                let index = forwarder.wave.calls.len() - 1;
                if (forwarder.wave.open, forwarder.wave.sent) != (1, 1)
                    || !matches!(forwarder.wave.calls[index].sink, Sink::Client(_))
                {
                    return false;
                }
                relay.proxy.close_private_links(forwarder);
                relay.invalidate(forwarder.client, None);
                match error {
                    Some(error) => relay.fail_call(forwarder, index, error),
                    None => relay.complete_call(forwarder, index, forwarder.identity.proto.null_array()),
                }
                true
            })
    }
}
