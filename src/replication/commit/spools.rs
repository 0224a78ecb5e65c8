//! Tracks which part of the stream is in the spool of each replica in a full sync.

use super::{CommitLog, LinkId};
use bytes::Bytes;
use coreslot_contract::audit::{self, Event};
use std::collections::VecDeque;
use std::ops::Range;

impl CommitLog {
    /// Reads the data to spool for a replica: if more than `memory` bytes are buffered for it, appends up to `max_bytes` of them
    /// to `out`.
    ///
    /// The returned range starts at the first offset not yet sent to the replica, and ends where the data for `out` starts. The
    /// spool or the replica's writer already has the bytes in that range. Returns `None` if the replica has caught up or
    /// disconnected.
    pub fn read_for_spool(
        &self,
        link: LinkId,
        memory: u64,
        max_bytes: usize,
        out: &mut VecDeque<Bytes>,
    ) -> Option<Range<u64>> {
        let unsent = self.followers.get(link)?.spool_range()?;
        if self.stream.end() - unsent.end > memory {
            self.stream.read(unsent.end, max_bytes, out);
        }
        Some(unsent)
    }

    /// Records that a replica has loaded its snapshot and sent an ACK, so spooling can stop once it catches up.
    pub fn mark_loaded(&mut self, link: LinkId) {
        self.followers.get_mut(link).into_iter().for_each(|follower| follower.mark_loaded());
    }

    /// Records that a replica's spool has the stream up to `offset`.
    pub fn mark_spooled(&mut self, link: LinkId, offset: u64) {
        self.followers.get_mut(link).into_iter().for_each(|follower| follower.spooled = offset);
        self.trim();
    }

    /// Returns the number of pending bytes in a replica's spool.
    pub fn spooled(&self, link: LinkId) -> u64 {
        self.followers.get(link).map_or(0, |follower| follower.spooled.saturating_sub(follower.taken))
    }

    /// Claims up to `max_bytes` of a replica's spool, and returns the offsets that its writer must read from there. On `None`,
    /// the writer must call [`pull`](Self::pull) instead.
    pub fn pull_spooled(&mut self, link: LinkId, max_bytes: usize) -> Option<Range<u64>> {
        let follower = self.followers.get_mut(link).filter(|it| it.has_sink() && it.taken < it.spooled)?;
        let end = follower.spooled.min(follower.taken + max_bytes as u64);
        audit::report(|| Event::Unspooled(follower.taken..end));
        Some(std::mem::replace(&mut follower.taken, end)..end)
    }
}
