//! Withholds a client's replies until their `ack-policy` is confirmed (by an fsync or by replicas). Later replies queue behind
//! them.

use super::gaps::Gaps;
use coreslot_base::chain::Chain;
use coreslot_contract::ack_policy::{AckPolicy, Shortfall};
use coreslot_resp::frame::{end_of_value, first_length};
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

/// A reply that may need confirmation.
#[derive(Clone, Copy)]
struct Mark {
    /// Its offset in its group.
    at: usize,
    guard: Guard,
    /// Whether it needs confirmation only if it is ASK. Otherwise, it does unless it is an error.
    is_for_ask: bool,
}

impl Mark {
    fn applies_to(self, reply: &[u8], has_deletions: bool) -> bool {
        match self.is_for_ask {
            // Under a policy, the key may also be missing because of another client's unconfirmed DEL.
            true => reply.starts_with(b"-ASK ") && (has_deletions || self.guard.policy.is_strict()),
            false => reply.first().is_some_and(|kind| *kind != b'-'),
        }
    }

    fn error(self, shortfall: Shortfall) -> Error {
        let what = match (self.is_for_ask, self.guard.is_write) {
            (true, _) => "TRYAGAIN The key may have moved, but that",
            (false, true) => "UNCONFIRMED The write was made here but",
            (false, false) => "UNCONFIRMED The value was read here but",
        };
        Error::new(format!("{what} is not confirmed: {shortfall}"))
    }
}

/// Replies that are released together.
#[derive(Default)]
struct ReplyGroup {
    bytes: Chain,
    guards: Vec<Mark>,
    /// The ID of the pending confirmation request, or `None` if this group waits only for earlier groups.
    ticket: Option<u64>,
    /// The fence that it waits for (`push/fence.rs`).
    fence: u64,
    /// The offsets of its gaps.
    gaps: Vec<usize>,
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
    gaps: Gaps,
    /// The sequence numbers of the guards in the reply queue that apply only to ASK.
    queued_asks: VecDeque<u32>,
}

impl Withheld {
    /// Returns the total size of the withheld replies.
    pub fn bytes(&self) -> usize {
        self.sealed_bytes + self.open.bytes.len()
    }

    pub(super) fn referenced_bytes(&self) -> usize {
        self.sealed.iter().chain([&self.open]).map(|group| group.bytes.referenced_bytes()).sum()
    }

    /// Returns whether there are no withheld replies and no guards for future replies.
    pub fn is_empty(&self) -> bool {
        self.bytes() == 0 && self.open.guards.is_empty() && self.gaps.is_empty() && self.queued_asks.is_empty()
    }

    pub(crate) fn gaps(&mut self) -> &mut Gaps {
        &mut self.gaps
    }

    /// Puts the next gap behind the replies so far, of which `preceding_bytes` have not been added yet.
    pub(crate) fn place_gap(&mut self, preceding_bytes: usize) {
        match (self.open.bytes.len() + preceding_bytes, self.sealed.back_mut()) {
            (0, Some(last)) => last.gaps.push(last.bytes.len()),
            (offset, _) => self.open.gaps.push(offset),
        }
    }

    /// Marks the next reply as needing confirmation. `preceding_bytes` is the size of the earlier replies that have not been
    /// passed to [`add`](Self::add) yet.
    pub fn guard(&mut self, preceding_bytes: usize, guard: Guard) {
        const TYPICAL_PIPELINE_DEPTH: usize = 16;
        self.open.guards.reserve(if self.open.guards.is_empty() { TYPICAL_PIPELINE_DEPTH } else { 0 });
        self.open.guards.push(Mark { at: self.open.bytes.len() + preceding_bytes, guard, is_for_ask: false });
    }

    /// Makes the newest guard apply only to ASK. `queued` is its sequence number, if it is still in the reply queue.
    pub(crate) fn restrict_to_ask(&mut self, queued: Option<u32>) {
        match queued {
            Some(number) => self.queued_asks.push_back(number),
            None => self.open.guards.last_mut().expect("the caller has added a guard").is_for_ask = true,
        }
    }

    /// Records that entry `number` was removed from the end of the reply queue.
    pub(crate) fn retract_ask(&mut self, number: u32) {
        self.queued_asks.pop_back_if(|last| *last == number);
    }

    /// Records that all guards were removed from the reply queue.
    pub(crate) fn retract_asks(&mut self) {
        self.queued_asks.clear();
    }

    /// Takes over entry `number` of the reply queue, which is a gap or a guard.
    pub(crate) fn dequeue(&mut self, number: u32, preceding_bytes: usize, guard: Guard) {
        if self.gaps.dequeue(number) {
            return self.place_gap(preceding_bytes);
        }
        self.guard(preceding_bytes, guard);
        if self.queued_asks.pop_front_if(|first| *first == number).is_some() {
            self.restrict_to_ask(None);
        }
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
        self.open.bytes.extend(bytes);
    }

    pub(crate) fn add_chain(&mut self, chain: Chain) {
        self.open.bytes.append(chain);
    }

    /// Closes the current group of replies.
    #[deprecated(note = "`Confirmations::end_turn` seals the replies")]
    pub fn seal(&mut self, request_confirmation: impl FnOnce(AckPolicy) -> u64) {
        self.seal_group(false, |policy, _| request_confirmation(policy));
    }

    /// Closes the current group of replies, which must not end in a partial reply. If any of them needs confirmation, calls
    /// `request_confirmation` with their combined policy, and whether one waits for deletions, to get a ticket (a request ID).
    /// `has_deletions` says whether MIGRATE has made any that are unconfirmed.
    pub(crate) fn seal_group(
        &mut self,
        has_deletions: bool,
        request_confirmation: impl FnOnce(AckPolicy, bool) -> u64,
    ) {
        if self.open.bytes.is_empty() && self.open.gaps.is_empty() {
            return;
        }
        let ReplyGroup { bytes, mut guards, fence, gaps, .. } = std::mem::take(&mut self.open);
        let mut read = bytes.reader();
        let mut reached = 0;
        guards.retain_mut(|mark| {
            mark.at = reached.max(mark.at);
            // Push messages may have overtaken the reply.
            while read(mark.at).starts_with(b">") {
                mark.at = end_of_value(&mut read, mark.at);
            }
            reached = mark.at;
            if mark.at >= bytes.len() {
                // The guarded command is still in flight, so keep the guard for the next group.
                self.open.guards.push(Mark { at: 0, ..*mark });
            }
            mark.applies_to(read(mark.at), has_deletions)
        });
        drop(read);
        let policy = guards.iter().map(|mark| mark.guard.policy).reduce(AckPolicy::and);
        let awaits_deletions = has_deletions && guards.iter().any(|mark| mark.is_for_ask);
        let ticket = policy.map(|policy| request_confirmation(policy, awaits_deletions));
        self.sealed_bytes += bytes.len();
        self.sealed.push_back(ReplyGroup { bytes, guards, ticket, fence, gaps });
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
        let original = std::mem::take(&mut group.bytes).into_vec();
        let mut next = 0;
        let mut replaced = Vec::new();
        let mut reply = Reply::new(&mut replaced, Proto::Resp2);
        let mut gaps = group.gaps.iter_mut().peekable();
        for mark @ Mark { at, .. } in &group.guards {
            let Some(before) = original.get(next..*at) else { continue };
            while let Some(gap) = gaps.next_if(|gap| **gap <= *at) {
                *gap = reply.position() + gap.saturating_sub(next);
            }
            reply.raw(before);
            reply.error(&mark.error(shortfall));
            next = at + first_length(&original[*at..]);
        }
        gaps.for_each(|gap| *gap = reply.position() + gap.saturating_sub(next));
        reply.raw(&original[next..]);
        group.bytes = replaced.into();
        self.sealed_bytes = self.sealed_bytes + group.bytes.len() - original.len();
        group.guards.len()
    }

    /// Removes and returns the oldest sealed group of replies, unless it still awaits confirmation.
    pub fn release(&mut self) -> Option<Vec<u8>> {
        self.release_chain().map(Chain::into_vec)
    }

    pub(crate) fn release_chain(&mut self) -> Option<Chain> {
        let group = self.sealed.pop_front_if(|group| group.ticket.is_none() && group.fence <= self.passed)?;
        self.sealed_bytes -= group.bytes.len();
        let at = self.pinned;
        self.pinned = at.saturating_sub(group.bytes.len());
        let mut messages = Vec::from_iter(group.gaps.iter().map(|gap| (*gap, self.gaps.close())));
        messages
            .extend((at <= group.bytes.len() && !self.early.is_empty()).then(|| (at, std::mem::take(&mut self.early))));
        messages.retain(|(_, message)| !message.is_empty());
        Some(if messages.is_empty() { group.bytes } else { with_messages(group.bytes, messages) })
    }
}

fn with_messages(mut replies: Chain, mut messages: Vec<(usize, Vec<u8>)>) -> Chain {
    messages.sort_by_key(|(offset, _)| *offset);
    let mut bytes = Chain::default();
    let mut next = 0;
    for (offset, message) in messages {
        replies.move_front(offset - std::mem::replace(&mut next, offset), &mut bytes);
        bytes.extend(&message);
    }
    bytes.append(replies);
    bytes
}
