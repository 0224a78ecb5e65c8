//! Withholds a client's replies until their `ack-policy` is confirmed (by an fsync or by replicas). Later replies queue behind
//! them.

use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_resp::frame::first_length;
use coreslot_resp::{Error, Proto, Reply};
use std::collections::VecDeque;

/// The confirmation that a reply needs before it is sent.
#[derive(Clone, Copy, Debug)]
pub struct Guard {
    /// The required acknowledgements.
    pub policy: AckPolicy,
    /// Whether the command that produced the reply may have written data.
    pub is_write: bool,
}

/// Replies that are released together.
#[derive(Default)]
struct ReplyGroup {
    bytes: Vec<u8>,
    /// The replies that need confirmation: the offset of each in `bytes`, and its guard.
    guards: Vec<(usize, Guard)>,
    /// The ID of the pending confirmation request, or `None` if this group waits only for earlier groups.
    ticket: Option<u64>,
    /// The fence that it waits for (`push/fence.rs`).
    fence: u64,
}

/// A FIFO queue of withheld replies.
#[derive(Default)]
pub struct Withheld {
    /// The current group, which collects new replies until `seal` closes it and requests its confirmation.
    open: ReplyGroup,
    sealed: VecDeque<ReplyGroup>,
    sealed_bytes: usize,
    /// The last fence that has completed.
    passed: u64,
    /// Push messages that go before all replies, except the first `pinned` bytes.
    early: Vec<u8>,
    pinned: usize,
}

impl Withheld {
    /// Returns the total size of the withheld replies.
    pub fn bytes(&self) -> usize {
        self.sealed_bytes + self.open.bytes.len()
    }

    /// Returns whether there are no withheld replies and no guards for future replies.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0 && self.open.guards.is_empty()
    }

    /// Marks the next reply as needing confirmation. `preceding_bytes` is the size of the earlier replies that have not been
    /// passed to [`add`](Self::add) yet.
    pub fn guard(&mut self, preceding_bytes: usize, guard: Guard) {
        const TYPICAL_PIPELINE_DEPTH: usize = 16;
        self.open.guards.reserve(if self.open.guards.is_empty() { TYPICAL_PIPELINE_DEPTH } else { 0 });
        self.open.guards.push((self.open.bytes.len() + preceding_bytes, guard));
    }

    /// Removes the last guard.
    pub fn unguard(&mut self) {
        self.open.guards.pop();
    }

    /// Makes the current group wait for a fence.
    pub(crate) fn fence(&mut self, fence: u64) {
        self.open.fence = self.open.fence.max(fence);
    }

    pub(crate) fn pass_fence(&mut self, fence: u64) {
        self.passed = fence;
    }

    /// Inserts a push message before the replies.
    pub(crate) fn push_front(&mut self, message: &[u8]) {
        if self.pinned < usize::MAX / 2 {
            self.early.extend_from_slice(message);
        }
    }

    /// Keeps inserted messages behind the replies so far, of which `preceding_bytes` have not been added yet.
    pub(crate) fn pin(&mut self, preceding_bytes: usize) {
        self.pinned = self.bytes() + preceding_bytes;
    }

    /// Appends replies.
    pub fn add(&mut self, bytes: &[u8]) {
        self.open.bytes.extend_from_slice(bytes);
    }

    /// Closes the current group of replies, which must not end in a partial reply. If any of them needs confirmation, calls
    /// `request_confirmation` with their combined policy to get a ticket (a request ID). Error replies need no confirmation.
    pub fn seal(&mut self, request_confirmation: impl FnOnce(AckPolicy) -> u64) {
        if self.open.bytes.is_empty() {
            return;
        }
        let ReplyGroup { bytes, mut guards, fence, .. } = std::mem::take(&mut self.open);
        guards.retain_mut(|(at, guard)| {
            while bytes.get(*at) == Some(&b'>') {
                *at += first_length(&bytes[*at..]);
            }
            if *at >= bytes.len() {
                // The guarded command is still in flight, so keep the guard for the next group.
                self.guard(0, *guard);
            }
            bytes.get(*at).is_some_and(|kind| *kind != b'-')
        });
        let ticket = guards.iter().map(|(_, guard)| guard.policy).reduce(AckPolicy::and).map(request_confirmation);
        self.sealed_bytes += bytes.len();
        self.sealed.push_back(ReplyGroup { bytes, guards, ticket, fence });
    }

    /// Applies a confirmation result. Returns the number of replies replaced by errors.
    pub fn settle(&mut self, ticket: u64, verdict: Result<(), Shortfall>) -> usize {
        let Some(group) = self.sealed.iter_mut().find(|group| group.ticket == Some(ticket)) else { return 0 };
        group.ticket = None;
        let Err(shortfall) = verdict else { return 0 };
        if self.pinned > 0 {
            // The errors will move the end of the pinned replies.
            self.pinned = usize::MAX;
            self.early.clear();
        }
        let (original, mut next) = (std::mem::take(&mut group.bytes), 0);
        let mut reply = Reply::new(&mut group.bytes, Proto::Resp2);
        for (at, guard) in &group.guards {
            let Some(before) = original.get(next..*at) else { continue };
            let what = if guard.is_write { "The write was made here" } else { "The value was read here" };
            reply.raw(before);
            reply.error(&Error::new(format!("UNCONFIRMED {what} but is not confirmed: {shortfall}")));
            next = at + first_length(&original[*at..]);
        }
        reply.raw(&original[next..]);
        self.sealed_bytes = self.sealed_bytes + group.bytes.len() - original.len();
        group.guards.len()
    }

    /// Removes and returns the oldest sealed group of replies, unless it still awaits confirmation.
    pub fn release(&mut self) -> Option<Vec<u8>> {
        let mut group = self.sealed.pop_front_if(|group| group.ticket.is_none() && group.fence <= self.passed)?;
        self.sealed_bytes -= group.bytes.len();
        let at = self.pinned;
        self.pinned = at.saturating_sub(group.bytes.len());
        if at <= group.bytes.len() && !self.early.is_empty() {
            group.bytes.splice(at..at, self.early.drain(..));
        }
        Some(group.bytes)
    }
}
