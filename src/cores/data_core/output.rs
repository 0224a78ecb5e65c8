//! Sends each turn's replies. A client's *backlog* holds the replies that could not be sent yet, for example because its socket
//! is full. A send is first *planned* (added to `send_buffer`), and all planned sends are then submitted together.

use super::{CoreState, DataCore};
use crate::sockets::{client_of, socket_of};
use coreslot_base::chain::{Chain, chunk_size};
use coreslot_base::ids::ClientRef;
use coreslot_base::limits;
use coreslot_base::parcel::interleave;
use coreslot_base::simulation::Threshold;
use coreslot_contract::settings::Fsync;
use coreslot_plane::output::Segment;
use coreslot_ring::{Completion, PlannedSend, Socket, Wait};
use std::io;
use std::ops::Range;

/// The most buffers of a chain that one vectored send takes.
const MAX_BUFFERS: usize = libc::UIO_MAXIOV as usize / 2 - 1;
/// The bytes that the sends in flight of a core may copy or encrypt together. Each may take at least one TLS record.
const COPIED_IN_FLIGHT: usize = 1 << 20;
const TLS_RECORD: usize = 16 * 1024;
/// The capacity that each reused buffer keeps when it is trimmed.
const KEPT_BYTES: usize = 64 * 1024;

impl DataCore {
    /// Returns the memory of past bursts. Called about once a second.
    pub(super) fn trim_buffers(&mut self) {
        self.state.plane.trim_buffers(KEPT_BYTES);
        self.send_buffer.clear(KEPT_BYTES);
        self.ring.trim();
        if self.state.bump.allocated_bytes() > KEPT_BYTES {
            self.state.bump = bumpalo::Bump::new();
        }
    }

    /// Sends all releasable replies, then waits according to `wait`. Completions are queued for the next turn.
    pub(super) fn flush(&mut self, mut wait: Wait) -> io::Result<()> {
        let awaited = self.state.awaited();
        if self.state.plane.role.take_replacement() {
            self.state.drop_stuck_replies();
        }
        let is_late = awaited > 0 && self.state.was_commit_stuck();
        if is_late {
            wait = Wait::Poll;
        }
        // A reply must not overtake its command's mesh messages, or the client could next read stale state on another core.
        let must_hold = !self.state.backlog.is_empty() || is_late;
        if (must_hold || self.state.reply_gate.must_wait(awaited))
            && !self.state.plane.output.replies.segments.is_empty()
        {
            self.state.withhold(awaited);
        }
        while !must_hold
            && let Some(since) = self.state.reply_gate.oldest_ns()
            && let Some(out) = self.state.reply_gate.next_ready(awaited, self.state.plane.now.mono_ns)
        {
            self.state.plane.stats.record_commit(since, self.state.plane.now.mono_ns);
            for segment in &out.segments {
                self.state.plane.ungate_replies(segment.client, out.size_of(segment), since);
            }
            let newer = std::mem::replace(&mut self.state.plane.output.replies, out);
            self.send(Wait::Poll)?;
            self.state.plane.output.replies = newer;
            if self.has_finished_clients() {
                wait = Wait::Poll;
            }
        }
        self.send(wait)?;
        // Only now is every reply either sent or in the gate.
        self.close_finished();
        Ok(())
    }

    fn send(&mut self, wait: Wait) -> io::Result<()> {
        self.plan_sends();
        debug_assert!(self.send_buffer.has_distinct_sockets(), "a second send could overtake the rest of a short one");
        // Do not sleep if completions are queued: an earlier send in this turn may have reaped the one that would wake this core.
        self.ring.turn(&self.send_buffer, if self.completions.is_empty() { wait } else { Wait::Poll })?;
        self.reap()
    }

    /// Collects the results of the ring's turn.
    #[inline(always)]
    pub(super) fn reap(&mut self) -> io::Result<()> {
        self.sockets.turn_over();
        self.ring.completions(&mut self.reaped)?;
        let (overflows, counters) = (self.ring.take_overflows(), &mut self.state.plane.stats.counters);
        counters.submission_overflows += overflows.submissions;
        counters.completion_overflows += overflows.completions;
        counters.receive_buffer_shortages += overflows.buffers;
        let mut reaped = std::mem::take(&mut self.reaped);
        for completion in reaped.drain(..) {
            match completion {
                Completion::SendShort(index, result) => self.sent_short(index, result),
                other => self.completions.push_back(other),
            }
        }
        self.reaped = reaped;
        self.send_buffer.clear_sends();
        Ok(())
    }

    /// Returns whether a client will be closed or handed off once this turn's replies are sent. If so, the core must not sleep.
    #[inline]
    pub(super) fn has_finished_clients(&self) -> bool {
        let is_done = |client: &&ClientRef| {
            self.state.plane.clients.get(**client).is_some() && self.state.plane.may_close(client.index)
        };
        let closing = self.state.plane.output.closing.iter().filter(is_done).copied();
        let mut finished = closing.chain(self.to_close.iter().copied().map(client_of));
        finished.any(|client| !self.state.reply_gate.has_replies_for(client))
    }

    /// Plans a send for each segment (one client's range of the reply buffer). If the client's socket is busy, appends the
    /// segment to the client's backlog instead.
    fn plan_sends(&mut self) {
        self.state.plane.output.replies.close();
        std::mem::swap(&mut self.state.plane.output.replies.bytes, &mut self.send_buffer.bytes);
        let segments = std::mem::take(&mut self.state.plane.output.replies.segments);
        let mut attachments = std::mem::take(&mut self.state.plane.output.replies.attachments);
        self.state.plane.output.replies.clear();
        let now_ns = if self.logged_by == u64::MAX { self.state.plane.now.mono_ns } else { self.logged_by };
        for segment in &segments {
            let (socket, attached) = (socket_of(segment.client), attachments.bytes_of(segment.client));
            let length = segment.end - segment.start + attached;
            self.state.plane.stats.counters.writes += 1;
            self.state.plane.stats.counters.net_output += length as u64;
            let is_truncated = self.state.plane.output.truncated.contains(&segment.client);
            if let Some(client) = self.state.plane.clients.get_mut(segment.client) {
                client.segment = coreslot_plane::client::NO_SEGMENT;
                client.answered_ns = self.logged_by;
                self.state.plane.stats.record_replies(client, now_ns);
                client.session.activity.active = self.state.plane.now.unix_ms;
                let has_parcels = attached > 0 || client.backlog.needs_parcels(length);
                if is_truncated || self.state.plane.enforce_output_limit(segment.client.index, length) {
                    self.state.plane.output.truncated.insert(segment.client);
                    continue;
                }
                if has_parcels {
                    self.send_long(segment, attachments.take_chain(segment.client));
                    continue;
                }
            } else if is_truncated || attached > 0 {
                self.truncate(socket);
                continue;
            }
            let part = self.secure.seal(socket, &mut self.send_buffer.bytes, segment.start..segment.end);
            self.plan_send(socket, part);
        }
        self.plan_handshakes();
        self.state.plane.output.replies.segments = segments;
        self.state.plane.output.replies.segments.clear();
    }

    /// Sends a chain and the segment that follows it. If the socket is idle and they are small enough, they join this turn's sends.
    /// Otherwise they go through the client's backlog.
    fn send_long(&mut self, segment: &Segment, mut chain: Chain) {
        let Segment { client, start, end } = *segment;
        if chain.is_cut() {
            self.state.plane.output.truncated.insert(client);
            return self.state.plane.evict_client(client.index);
        }
        let (socket, backlog_is_empty) =
            (socket_of(client), self.state.plane.clients[client.index].backlog.bytes() == 0);
        let is_free = backlog_is_empty && self.sockets.is_usable(socket) && !self.sockets.is_sending(socket);
        let fits = is_free
            && chain.len() <= Threshold::AttachedFrom.scale(limits::ATTACHED_AT_ONCE)
            && chain.buffers() <= MAX_BUFFERS;
        if fits && !self.secure.has(socket) {
            let strings = chain.into_parcels().into_iter().map(|parcel| (0, parcel));
            return self.send_buffer.push_with_strings(PlannedSend { socket, start, end }, strings);
        }
        chain.extend(&self.send_buffer.bytes[start..end]);
        if fits && chain.len() <= chunk_size() + TLS_RECORD && self.send_buffer.bytes.len() < 2 * limits::FLUSH_OUTPUT {
            let start = self.send_buffer.bytes.len();
            let parts = interleave(b"", chain.into_parcels().into_iter().map(|parcel| (0, parcel)));
            self.secure.seal_parcels(socket, &parts, &mut self.send_buffer.bytes);
            return self.plan_send(socket, start..self.send_buffer.bytes.len());
        }
        self.state.plane.clients[client.index].backlog.add_chain(chain);
        self.state.plane.memory.clients.mark_changed(client);
        self.send_rest(socket);
    }

    /// Plans to send a range of the send buffer.
    pub(super) fn plan_send(&mut self, socket: Socket, mut part: Range<usize>) {
        let bytes = &mut self.send_buffer.bytes;
        if let Some(client) = self.state.plane.clients.get_mut(client_of(socket)) {
            if client.backlog.in_flight > 0
                || client.awaits_round() && client.backlog.unsent.len() + part.len() < Threshold::HeldReplies.get()
            {
                client.backlog.unsent.extend_from_slice(&bytes[part]);
                return self.state.plane.memory.clients.mark_changed(client_of(socket));
            }
            if !client.backlog.unsent.is_empty() {
                let start = bytes.len();
                bytes.extend(std::mem::take(&mut client.backlog.unsent));
                bytes.extend_from_within(part);
                part = start..bytes.len();
            }
        }
        if !part.is_empty() && self.sockets.is_usable(socket) && !self.sockets.is_sending(socket) {
            self.send_buffer.sends.push(PlannedSend { socket, start: part.start, end: part.end });
        }
    }

    /// Marks a closed client's output as truncated, so that its remaining replies are dropped. Called when one of its replies
    /// could not be sent in full.
    fn truncate(&mut self, socket: Socket) {
        if self.sockets.is_usable(socket) {
            self.state.plane.output.truncated.insert(client_of(socket));
        }
    }

    /// Handles a short or failed send.
    fn sent_short(&mut self, index: u32, result: io::Result<usize>) {
        let send = *self.send_buffer.sends.get(index as usize).expect("a short send is reported in its own turn");
        self.state.plane.stats.counters.short_sends += 1;
        let Some(client) = self.state.plane.clients.get_mut(client_of(send.socket)) else {
            return self.truncate(send.socket);
        };
        match result {
            Ok(taken) if self.send_buffer.has_strings(index as usize) => {
                client.backlog.add_parcels(self.send_buffer.rest_of(index as usize, taken))
            }
            Ok(taken) => client.backlog.unsent.extend_from_slice(&self.send_buffer.bytes[send.start + taken..send.end]),
            // Discard the client's output, but still read its remaining input.
            Err(_) => return client.silence(),
        }
        self.state.plane.memory.clients.mark_changed(client.reference);
        self.send_rest(send.socket);
    }

    /// Sends the next part of a slow client's backlog. The `unsent` bytes go first. They are followed by `parcels` (the first
    /// attachment and all replies after it), one chunk per call.
    pub(super) fn send_rest(&mut self, socket: Socket) {
        let Some(client) = self.state.plane.clients.get_mut(client_of(socket)) else { return };
        if client.backlog.in_flight > 0 {
            return;
        }
        let bytes = if client.backlog.unsent.is_empty() {
            let max_copied = (COPIED_IN_FLIGHT / (self.sockets.sending() + 1)).max(TLS_RECORD).min(chunk_size());
            let max_shared = if self.secure.has(socket) { max_copied } else { chunk_size() };
            let Some(piece) = client.backlog.take_up_to(max_shared, max_copied) else { return };
            self.secure.seal_parcel(socket, piece)
        } else {
            const MAX_SEND: usize = 1 << 30;
            let rest = client.backlog.unsent.split_off(MAX_SEND.min(client.backlog.unsent.len()));
            std::mem::replace(&mut client.backlog.unsent, rest).into()
        };
        client.begin_send(&bytes);
        client.session.activity.active = self.state.plane.now.unix_ms;
        self.sockets.send_owned(&mut self.ring, socket, bytes);
        self.state.plane.enforce_output_limit(client_of(socket).index, 0);
    }

    /// Closes the finished clients whose replies have been sent. Replication connections are handed off to the bus core
    /// instead.
    fn close_finished(&mut self) {
        for client in std::mem::take(&mut self.state.plane.output.closing) {
            if self.state.plane.clients.get(client).is_none() {
                continue;
            }
            if self.state.plane.may_close(client.index) && !self.state.reply_gate.has_replies_for(client) {
                match self.state.plane.depart(client) {
                    Some(handoff) => self.begin_handoff(socket_of(client), handoff),
                    None => self.state.plane.close(client.index),
                }
            } else {
                self.state.plane.output.closing.push(client);
            }
        }
        self.execute_actions();
        for socket in std::mem::take(&mut self.to_close) {
            if self.state.reply_gate.has_replies_for(client_of(socket)) {
                self.to_close.push(socket);
                continue;
            }
            self.state.plane.output.truncated.remove(&client_of(socket));
            self.handoffs.take_duplicate(socket);
            self.end_session(socket);
            self.sockets.close(&mut self.ring, socket);
        }
    }
}

impl CoreState {
    /// Withholds the replies so far until position `awaited` is committed.
    pub(super) fn withhold(&mut self, awaited: u64) {
        let mut out = self.plane.output.replies.split_off();
        out.close();
        for segment in &out.segments {
            if let Some(client) = self.plane.clients.get_mut(segment.client) {
                client.segment = coreslot_plane::client::NO_SEGMENT;
                client.answered_ns = u64::MAX;
                client.session.activity.active = self.plane.now.unix_ms;
            }
            self.plane.gate_replies(segment.client, out.size_of(segment));
        }
        if self.syncs_always() {
            // These clients share fsyncs.
            for segment in &out.segments {
                self.plane.replication.confirmations.group.join(segment.client.index, true, self.plane.now.mono_ns);
            }
        }
        self.reply_gate.replies(awaited, out, self.plane.now.mono_ns);
    }

    pub(super) fn syncs_always(&self) -> bool {
        self.plane.settings.appendonly && self.plane.settings.appendfsync == Fsync::Always
    }
}
