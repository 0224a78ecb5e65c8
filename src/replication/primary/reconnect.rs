//! Replicas that replace a stalled connection: they must not count twice, nor need a full resynchronization.

use super::Replica;
use crate::base::limits::STALL_TIMEOUT_MS;
use crate::replication::Replication;

/// More than socket buffers hold. Bounds what is kept for a replica whose acknowledgements do not advance.
const MAX_UNACKNOWLEDGED: u64 = 32 << 20;

/// How long the stream is kept for a replica after its connection has ended.
const RECONNECT_MS: u64 = 5000;

impl Replication {
    /// Returns the lowest offset from which a replica would continue. What was sent but not acknowledged is lost with a connection.
    fn resume_offset(&self, replica: &Replica) -> Option<u64> {
        Some(replica.last_ack?.offset.max(self.log().taken(replica.link)?.saturating_sub(MAX_UNACKNOWLEDGED)))
    }

    /// Returns the offset from which the stream is kept for reconnecting replicas, within their output buffer limit.
    pub(in crate::replication) fn kept_for_reconnects(&self) -> Option<u64> {
        self.options.stall_timeout?;
        let (limit, end) = (self.options.output_limit.hard, self.offset());
        let offsets =
            self.replicas.iter().filter_map(|replica| self.resume_offset(replica)).chain(self.awaited_offset());
        offsets.filter(|offset| limit == 0 || end.saturating_sub(*offset) <= limit).min()
    }

    pub(super) fn await_reconnect(&mut self, replica: &Replica) {
        let Some(offset) = self.resume_offset(replica) else { return };
        if self.awaited_offset().is_none_or(|awaited| offset < awaited) {
            self.resume = Some((offset, self.now + RECONNECT_MS));
        }
    }

    fn awaited_offset(&self) -> Option<u64> {
        self.resume.filter(|(_, until)| self.now < *until).map(|(offset, _)| offset)
    }

    /// Discounts the connections from the address of the newest replica, and closes those that are silent. One that still
    /// acknowledges belongs to another replica behind the same NAT.
    pub(super) fn supersede_old_connections(&mut self) {
        let Some((new, others)) = self.replicas.split_last_mut().filter(|(new, _)| new.port() != 0) else { return };
        let mut silent = Vec::new();
        for old in others.iter_mut().filter(|old| old.last_ack.is_some() && old.is_at(new.ip(), new.port())) {
            (old.last_ack, old.acked, old.on_disk) = (None, 0, 0);
            silent.extend((self.now >= old.heard_at + STALL_TIMEOUT_MS).then_some(old.link));
        }
        silent.into_iter().for_each(|link| self.close_replica(link, "it has reconnected"));
    }
}
