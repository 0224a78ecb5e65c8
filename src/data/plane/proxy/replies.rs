//! Handles upstream replies and link failures.

use super::calls::{UNREACHED, is_gone};
use super::forwarder::{Forwarder, Kind, Sink, State, Target};
use super::links::{Expected, Link, Purpose};
use crate::base::ids::{ClientRef, ClientSlot};
use crate::base::limits;
use crate::data::plane::Plane;
use crate::data::plane::links::{LinkId, Order};
use crate::resp::Error;
use crate::resp::frame::{Framer, NoReply, elements, integer};
use bumpalo::Bump;
use rand_xoshiro::rand_core::Rng;

/// Timeouts for optional calls, replica reads and idle shared links.
const OPTIONAL_MS: u64 = 250;
const NEAR_READ_MS: u64 = 1000;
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
    // A script that ends with one may have written before.
    reply.starts_with(b"-")
        && REFUSALS.iter().any(|start| reply.starts_with(start.as_bytes()))
        && memchr::memmem::find(reply, b" script: ").is_none()
}

impl Plane {
    /// Handles bytes received on a link.
    pub(crate) fn proxy_received(&mut self, id: LinkId, bytes: &[u8], bump: &Bump) {
        let now = self.proxy_now();
        let Some(link) = self.proxy.links.all.get_mut(&id) else { return };
        link.active_at = now;
        let (mut kept, mut framer) = (std::mem::take(&mut link.input), link.framer);
        let had_some = !kept.is_empty();
        if had_some {
            kept.extend_from_slice(bytes);
        }
        let mut rest = if had_some { kept.as_slice() } else { bytes };
        loop {
            while self.take_plain_replies(id, &mut rest, &mut framer, bump) {}
            match framer.length(rest) {
                Ok(Some(length)) => self.take_frame(id, rest.split_off(..length).unwrap_or_default(), bump),
                Ok(None) => break,
                Err(NoReply) => return self.proxy_link_lost(id, bump),
            }
        }
        if let Some(link) = self.proxy.links.all.get_mut(&id) {
            link.framer = framer;
            link.input = if had_some && rest.len() == kept.len() { kept } else { rest.to_vec() };
        }
    }

    /// Relays one client's leading replies that need no special handling. Returns whether there were any.
    fn take_plain_replies(&mut self, id: LinkId, rest: &mut &[u8], framer: &mut Framer, bump: &Bump) -> bool {
        let is_plain = |link: &&mut Link| link.ungreeted == 0 && link.skipped_error.is_none();
        let Some(link) = self.proxy.links.all.get_mut(&id).filter(is_plain) else { return false };
        let Some(client) = link.expected.front().map(|next| next.client) else { return false };
        let before = rest.len();
        self.settle_calls(client, bump, |plane, forwarder| {
            let Some(link) = plane.proxy.links.all.get_mut(&id) else { return };
            let mut expected = std::mem::take(&mut link.expected);
            while let Some(next) = expected.front().filter(|next| next.client == client && next.skip == 0)
                && let Some(place) = forwarder.wave.place_of(next.call)
                && forwarder.wave.calls[place].kind != Kind::Watch
                && !matches!(rest.first(), Some(b'-' | b'>'))
                && let Ok(Some(length)) = framer.length(rest)
            {
                expected.pop_front();
                plane.end_call(forwarder, place, rest.split_off(..length).unwrap_or_default());
            }
            plane.proxy.links.all.entry(id).and_modify(|link| link.expected = expected);
        });
        rest.len() < before
    }

    fn take_frame(&mut self, id: LinkId, frame: &[u8], bump: &Bump) {
        let Some(link) = self.proxy.links.all.get_mut(&id) else { return };
        let is_error = frame.starts_with(b"-");
        if frame.starts_with(b">") {
            return link.identity.owner.into_iter().for_each(|client| self.pass_push_on(client, frame));
        }
        if link.ungreeted > 0 {
            return self.take_greeting(id, frame, bump);
        }
        let Some(next) = link.expected.front_mut().filter(|_| !is_error || link.purpose != Purpose::Pushes) else {
            return self.proxy_link_lost(id, bump);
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
        self.settle_calls(expected.client, bump, |plane, forwarder| {
            let Some(place) = forwarder.wave.place_of(expected.call) else { return };
            if is_refusal(frame) {
                return plane.refuse_call(forwarder, place, frame);
            }
            let call = &forwarder.wave.calls[place];
            if let (Kind::Watch, Target::Slot(slot), false) = (call.kind, call.target, is_error) {
                forwarder.watch = Some((slot, forwarder.watch.is_none_or(|(_, link)| link == Some(id)).then_some(id)));
            }
            plane.end_call(forwarder, place, frame);
        });
    }

    #[cold]
    fn take_greeting(&mut self, id: LinkId, frame: &[u8], bump: &Bump) {
        let Some(link) = self.proxy.links.all.get_mut(&id) else { return };
        if frame.starts_with(b"-") {
            let is_final = link.purpose == Purpose::Commands && !is_refusal(frame);
            return self.give_up_link(id, is_final.then_some(frame), bump);
        }
        link.ungreeted -= 1;
        self.proxy.links.orders.push(Order::Send(id));
        if link.remote_id.is_none() {
            link.remote_id = elements(frame).skip_while(|field| *field != b"$2\r\nid\r\n").nth(1).and_then(integer);
        }
        if link.ungreeted == 0 && link.purpose == Purpose::Pushes {
            self.listener_is_up(id);
        }
    }

    /// Runs `work` on a live client's calls, then retries or resumes as needed.
    #[inline(always)]
    fn settle_calls(&mut self, client: ClientRef, bump: &Bump, work: impl FnOnce(&mut Plane, &mut Forwarder)) {
        let Some(input) = self.clients.get(client).map(|client| client.input.len()) else { return };
        let is_done = self.with_forwarder(client.index, |plane, forwarder| {
            forwarder.is_flooding = input > limits::PAUSE_INPUT / 2;
            work(plane, forwarder);
            plane.retry_if_due(forwarder, false);
            forwarder.wave.open == 0
        });
        if is_done {
            self.resume_if_drained(client, bump);
        }
    }

    /// Resumes a proxied client that was waiting for its output to drain.
    pub fn output_sent(&mut self, client: ClientRef, bump: &Bump) {
        if self.proxy.forwarder(client.index).is_some() {
            self.settle_calls(client, bump, |_, _| {});
        }
    }

    /// Completes a call with `reply`.
    #[inline]
    pub(super) fn end_call(&mut self, forwarder: &mut Forwarder, place: usize, reply: &[u8]) {
        let wave = &mut forwarder.wave;
        wave.calls[place].state = State::Done;
        wave.reply_bytes += reply.len();
        (wave.sent, wave.open) = (wave.sent - 1, wave.open - 1);
        match wave.calls[place].sink {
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

    pub(super) fn fail_call(&mut self, forwarder: &mut Forwarder, place: usize, error: &Error) {
        let reply = self.stats.error_reply(error);
        self.end_call(forwarder, place, &reply);
    }

    /// Records that a call was rejected without running.
    #[cold]
    pub(super) fn refuse_call(&mut self, forwarder: &mut Forwarder, place: usize, error: &[u8]) {
        let wave = &mut forwarder.wave;
        match (wave.calls[place].target, wave.calls[place].kind) {
            (_, Kind::WatchedExec) => self.end_call(forwarder, place, forwarder.identity.proto.null_array()),
            (Target::Link(_), _) => self.end_call(forwarder, place, error),
            (Target::Slot(_), kind) => {
                wave.calls[place].state = State::Refused(error.into());
                wave.sent -= 1;
                let has_waited =
                    kind == Kind::Blocking && self.proxy_now() > wave.since + self.settings.proxy.timeout_ms + 1000;
                if wave.tries.is_none() || has_waited {
                    (wave.tries, wave.since) = (Some(0), self.proxy_now());
                }
            }
        }
    }

    /// Handles a disconnect or a failed connection attempt.
    pub(crate) fn proxy_link_lost(&mut self, id: LinkId, bump: &Bump) {
        self.give_up_link(id, None, bump);
    }

    /// Closes a link. Its calls fail with the handshake's `refusal`, or are retried where safe.
    fn give_up_link(&mut self, id: LinkId, refusal: Option<&[u8]>, bump: &Bump) {
        let Some(link) = self.proxy.links.close(id) else { return };
        if let Some(client) = link.identity.owner.filter(|_| link.identity.tracking.is_some() && link.ungreeted == 0) {
            self.invalidate_for(client, None);
        }
        if link.purpose == Purpose::Pushes && link.identity.tracking.is_some() {
            let tracked = self.proxy.links.find(link.node, Purpose::Commands, &link.identity);
            tracked.into_iter().for_each(|tracked| self.proxy_link_lost(tracked, bump));
        }
        let unknown = Error::new(format!(
            "UNCONFIRMED The node at {} did not answer: the command may have been executed",
            link.address
        ));
        for expected in link.expected {
            let is_in_doubt =
                link.ungreeted == 0 && matches!(self.kind_of_call(expected), Some(Kind::Write | Kind::WatchedExec));
            // Standalone clients handle disconnects, but may crash on an unknown error.
            if is_in_doubt && self.settings.proxy.closes_in_doubt {
                self.close(expected.client.index);
            }
            self.settle_calls(expected.client, bump, |plane, forwarder| {
                let Some(place) = forwarder.wave.place_of(expected.call) else { return };
                match refusal {
                    Some(refusal) => plane.end_call(forwarder, place, refusal),
                    None if is_in_doubt => plane.fail_call(forwarder, place, &unknown),
                    None => plane.refuse_call(forwarder, place, UNREACHED),
                }
            });
        }
    }

    /// Returns the kind of a call that still waits for this reply.
    pub(super) fn kind_of_call(&self, expected: Expected) -> Option<Kind> {
        let forwarder = self.proxy.forwarder(expected.client.index).filter(|found| found.client == expected.client);
        forwarder.and_then(|found| Some(found.wave.calls[found.wave.place_of(expected.call)?].kind))
    }

    /// Times out unresponsive links and retries rejected calls.
    pub(crate) fn tick_proxy(&mut self, bump: &Bump) {
        if self.proxy.forwarders.is_empty() {
            return;
        }
        let now = self.proxy_now();
        let gone: Vec<_> = self.topology.nodes.iter().filter(|node| is_gone(node)).map(|node| node.id).collect();
        for link in self.proxy.links.select(|link| gone.contains(&link.node) || self.is_overdue(link, now)) {
            self.proxy_link_lost(link, bump);
        }
        let clients: Vec<ClientRef> =
            self.proxy.forwarders.iter().flatten().map(|forwarder| forwarder.client).collect();
        for client in clients {
            self.settle_calls(client, bump, |plane, forwarder| {
                let late = if now > forwarder.wave.since + OPTIONAL_MS { forwarder.wave.calls.len() } else { 0 };
                for place in 0..late {
                    let call = &forwarder.wave.calls[place];
                    if call.kind == Kind::Optional && matches!(call.state, State::Sent) {
                        plane.end_call(forwarder, place, UNREACHED);
                    }
                }
                plane.retry_if_due(forwarder, true);
                if forwarder.wave.open == 0 {
                    forwarder.routes.clear();
                }
                plane.renew_listeners(forwarder);
            });
        }
    }

    fn is_overdue(&self, link: &Link, now: u64) -> bool {
        let patience = match (link.ungreeted > 0, link.identity.owner) {
            (false, None) if link.expected.is_empty() => IDLE_MS,
            (false, Some(client)) if link.expected.is_empty() || self.proxy.is_blocked(client.index) => return false,
            _ if matches!(link.purpose, Purpose::NearReads(_)) => NEAR_READ_MS,
            _ => self.settings.proxy.timeout_ms,
        };
        now > link.active_at + patience || link.input.len() > limits::PROXY_REPLY
    }

    /// Ends a client's wait at another node, with this error or as by its timeout. Returns whether there was one.
    pub(crate) fn unblock_proxied(&mut self, at: ClientSlot, error: Option<&Error>) -> bool {
        self.proxy.is_blocked(at)
            && self.with_forwarder(at, |plane, forwarder| {
                let place = forwarder.wave.calls.len() - 1;
                if (forwarder.wave.open, forwarder.wave.sent) != (1, 1)
                    || !matches!(forwarder.wave.calls[place].sink, Sink::Client(_))
                {
                    return false;
                }
                plane.close_private_links(forwarder);
                plane.invalidate_for(forwarder.client, None);
                match error {
                    Some(error) => plane.fail_call(forwarder, place, error),
                    None => plane.end_call(forwarder, place, forwarder.identity.proto.null_array()),
                }
                true
            })
    }

    /// Drops a client's proxy state and dedicated links.
    pub(crate) fn forget_proxied(&mut self, at: ClientSlot) {
        if let Some(mut forwarder) = self.proxy.take(at) {
            self.close_private_links(&mut forwarder);
        }
    }
}
