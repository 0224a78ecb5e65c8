//! Holds confirmation requests (`ack-policy`, `read-policy`) until their writes have offsets.
//!
//! A `REPLCONF GETACK` is appended only when a replica's writer is about to send. The GETACK is therefore sent together with the
//! writes that it covers, and serves all requests since the last send. The replica's ACK starts a turn of the bus core, which collects
//! the requests.

use super::CommitLog;
use crate::stream::Stream;
use coreslot_base::ids::CoreId;
use coreslot_contract::ack_policy::AckPolicy;
use std::collections::VecDeque;
use std::ops::Range;

const GETACK: &[u8] = b"*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// A data core's request to be notified once `policy` is satisfied, so that it can release the waiting replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmRequest {
    /// The requesting core.
    pub core: CoreId,
    /// The request's ID on that core.
    pub ticket: u64,
    /// The fsyncs and replica acknowledgements that the replies wait for.
    pub policy: AckPolicy,
    /// The creation time, in monotonic milliseconds.
    pub made_ms: u64,
}

#[derive(Default)]
pub(super) struct AckRequests {
    /// Requests whose writes have no offsets yet, each with the log position that it waits for. A waiting client adds at most one
    /// request per turn.
    unsequenced: VecDeque<(u64, ConfirmRequest)>,
    /// Requests for the bus core to collect, each with the offset that replicas must acknowledge.
    sequenced: Vec<(ConfirmRequest, u64)>,
    /// Whether a GETACK must be appended before the next send.
    is_due: bool,
    /// The byte range of the last GETACK in the stream.
    last_getack: Range<u64>,
}

impl AckRequests {
    pub fn push(&mut self, position: u64, request: ConfirmRequest) {
        self.unsequenced.push_back((position, request));
    }

    /// Records that the batches up to `position` are in the stream, which ends at offset `end`. Returns whether the bus core must
    /// be woken immediately. That is the case if a request needs an fsync. It is also the case if no new GETACK is sent for a
    /// request, because then no new ACK will wake the bus core.
    pub fn advance(&mut self, position: u64, end: u64, can_request_acks: bool) -> bool {
        let mut is_urgent = false;
        while let Some((_, request)) = self.unsequenced.pop_front_if(|(covered, _)| *covered <= position) {
            let (policy, ends_with_getack) =
                (request.policy, !self.last_getack.is_empty() && self.last_getack.end == end);
            let sends_getack = can_request_acks && policy.needs_replicas() && !ends_with_getack;
            self.is_due |= sends_getack;
            is_urgent |= !sends_getack || policy.disk || policy.replica_disks > 0;
            // Redis acknowledges the offset at which a GETACK starts, so do not wait for the bytes of a trailing GETACK.
            self.sequenced.push((request, if ends_with_getack { self.last_getack.start } else { end }));
        }
        is_urgent
    }

    pub fn take_sequenced(&mut self) -> Vec<(ConfirmRequest, u64)> {
        std::mem::take(&mut self.sequenced)
    }

    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// Appends a GETACK.
    pub fn append_getack(&mut self, stream: &mut Stream) {
        let start = stream.end();
        stream.append(GETACK);
        (self.last_getack, self.is_due) = (start..stream.end(), false);
    }

    pub fn schedule_getack(&mut self) {
        self.is_due = true;
    }

    /// Clears the GETACK state when the replication history changes.
    pub fn reset(&mut self) {
        (self.last_getack, self.is_due) = (0..0, false);
    }
}

impl CommitLog {
    /// Returns whether the stream has a GETACK at or after `offset` that no replica's writer has taken yet. Every replica will then
    /// acknowledge `offset` without another one.
    pub(crate) fn has_unsent_getack(&self, offset: u64) -> bool {
        let getack = &self.acks.last_getack;
        !getack.is_empty() && offset <= getack.start && self.followers.most_taken().is_some_and(|it| it <= getack.start)
    }
}
