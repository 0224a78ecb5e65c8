//! Retains the stream for replicas that replace a stalled connection, so that they need no full resynchronization.

use super::replica::Replica;
use crate::commit::SharedLog;
use coreslot_base::lock::lock;

/// The maximum number of sent but unacknowledged bytes that are retained for a replica. It exceeds the size of the socket
/// buffers.
const MAX_UNACKNOWLEDGED: u64 = 32 << 20;

/// How long the stream is retained for a replica after its connection has closed.
const RECONNECT_MS: u64 = 5000;

/// Returns the lowest offset from which a replica would resume after reconnecting. This is based on its last ACK, because data
/// that was sent but not acknowledged can be lost when the connection breaks.
pub(super) fn resume_offset(replica: &Replica, log: &SharedLog) -> Option<u64> {
    Some(replica.last_ack()?.offset().max(lock(log).taken(replica.link)?.saturating_sub(MAX_UNACKNOWLEDGED)))
}

/// The lowest offset from which a recently disconnected replica would resume.
#[derive(Default)]
pub(super) struct Reservation {
    offset: u64,
    expires_at: u64,
}

impl Reservation {
    /// Retains the stream from `offset` on, unless an unexpired reservation starts at or before `offset`.
    pub fn reserve(&mut self, offset: u64, now: u64) {
        if self.offset(now).is_none_or(|reserved| offset < reserved) {
            *self = Reservation { offset, expires_at: now + RECONNECT_MS };
        }
    }

    /// Returns the reserved offset, or `None` if the reservation has expired.
    pub fn offset(&self, now: u64) -> Option<u64> {
        (now < self.expires_at).then_some(self.offset)
    }
}
