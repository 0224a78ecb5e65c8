//! A client's replies that await confirmation, and those queued after them.

use crate::contract::ack_policy::{AckPolicy, Shortfall};
use crate::resp::frame::first_length;
use crate::resp::{Error, Proto, Reply};
use std::collections::VecDeque;

/// The confirmation that a reply needs before it is sent.
#[derive(Clone, Copy, Debug)]
pub struct Guard {
    /// The required acknowledgements.
    pub policy: AckPolicy,
    /// Whether its command may have written.
    pub is_write: bool,
}

/// Replies that are released together.
#[derive(Default)]
struct Parcel {
    bytes: Vec<u8>,
    /// The offsets of guarded replies.
    guards: Vec<(usize, Guard)>,
    /// The pending confirmation, or `None` if only earlier parcels delay this one.
    ticket: Option<u64>,
}

/// A FIFO queue of withheld replies.
#[derive(Default)]
pub struct Withheld {
    /// Replies with no confirmation request yet.
    open: Parcel,
    sealed: VecDeque<Parcel>,
    sealed_bytes: usize,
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

    /// Marks the next reply as needing confirmation. `made` is the size of the earlier replies not yet passed to
    /// [`add`](Self::add).
    pub fn guard(&mut self, made: usize, guard: Guard) {
        const USUAL_PIPELINE: usize = 16;
        self.open.guards.reserve(if self.open.guards.is_empty() { USUAL_PIPELINE } else { 0 });
        self.open.guards.push((self.open.bytes.len() + made, guard));
    }

    /// Removes the last guard.
    pub fn unguard(&mut self) {
        self.open.guards.pop();
    }

    /// Appends replies.
    pub fn add(&mut self, bytes: &[u8]) {
        self.open.bytes.extend_from_slice(bytes);
    }

    /// Groups the replies added so far, which must be complete, into one parcel. `ask` requests confirmation under a policy and
    /// returns a ticket that identifies the request. Error replies need no confirmation.
    pub fn seal(&mut self, ask: impl FnOnce(AckPolicy) -> u64) {
        if self.open.bytes.is_empty() {
            return;
        }
        let Parcel { bytes, mut guards, .. } = std::mem::take(&mut self.open);
        guards.retain_mut(|(at, guard)| {
            while bytes.get(*at) == Some(&b'>') {
                *at += first_length(&bytes[*at..]);
            }
            if *at >= bytes.len() {
                // The guarded command is still in flight, so keep the guard for the next parcel.
                self.guard(0, *guard);
            }
            bytes.get(*at).is_some_and(|kind| *kind != b'-')
        });
        let ticket = guards.iter().map(|(_, guard)| guard.policy).reduce(AckPolicy::and).map(ask);
        self.sealed_bytes += bytes.len();
        self.sealed.push_back(Parcel { bytes, guards, ticket });
    }

    /// Applies a confirmation result. Returns the number of replies replaced by errors.
    pub fn settle(&mut self, ticket: u64, verdict: Result<(), Shortfall>) -> usize {
        let Some(parcel) = self.sealed.iter_mut().find(|parcel| parcel.ticket == Some(ticket)) else { return 0 };
        parcel.ticket = None;
        let Err(shortfall) = verdict else { return 0 };
        let (made, mut next) = (std::mem::take(&mut parcel.bytes), 0);
        let mut reply = Reply::new(&mut parcel.bytes, Proto::Resp2);
        for (at, guard) in &parcel.guards {
            let Some(before) = made.get(next..*at) else { continue };
            let what = if guard.is_write { "The write was made here" } else { "The value was read here" };
            reply.raw(before);
            reply.error(&Error::new(format!("UNCONFIRMED {what} but is not confirmed: {shortfall}")));
            next = at + first_length(&made[*at..]);
        }
        reply.raw(&made[next..]);
        self.sealed_bytes = self.sealed_bytes + parcel.bytes.len() - made.len();
        parcel.guards.len()
    }

    /// Takes the next releasable replies.
    pub fn release(&mut self) -> Option<Vec<u8>> {
        let parcel = self.sealed.pop_front_if(|parcel| parcel.ticket.is_none())?;
        self.sealed_bytes -= parcel.bytes.len();
        Some(parcel.bytes)
    }
}
