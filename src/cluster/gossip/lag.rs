//! How far a replica with an `availability-zone` is behind, for reads that allow only so much.
//!
//! It asks its primary for its offset. When it has come that far, it has all that the primary had when it asked.

use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::{Cluster, LinkId};

/// A question to the primary.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    asked_at: u64,
    /// The link, and the number of the ping on it.
    ping: (LinkId, u64),
    offset: Option<u64>,
}

impl Cluster {
    /// Returns a time, in ms of the monotonic clock, of which this replica has all that its primary had, if there is a new one.
    pub fn take_level_time(&mut self) -> Option<u64> {
        self.bus.level_at.take()
    }

    /// Looks whether the last answer is reached, and asks again.
    pub(super) fn probe_lag(&mut self, now: Now) {
        let primary = self.myself().replicaof.filter(|_| self.options.zone != 0 && self.replication.link_up);
        let link = primary.and_then(|primary| self.nodes[primary].link);
        self.bus.probe.take_if(|probe| link.is_none_or(|link| link.id != probe.ping.0));
        if let Some(probe) =
            self.bus.probe.take_if(|probe| probe.offset.is_some_and(|offset| offset <= self.replication.offset))
        {
            self.bus.level_at = Some(probe.asked_at);
        }
        if let (Some(primary), Some(link), None) = (primary, link, self.bus.probe)
            && self.is_idle(primary)
        {
            self.ping(primary, now);
            self.bus.probe = Some(Probe { asked_at: now.mono_ms, ping: (link.id, link.pings + 1), offset: None });
        }
    }

    /// Takes the offset in a node's pong.
    pub(super) fn note_primary_offset(&mut self, node: NodeIx, offset: u64) {
        if let (Some(probe), Some(link)) = (&mut self.bus.probe, self.nodes[node].link)
            && link.id == probe.ping.0
            && link.answers >= probe.ping.1
        {
            probe.offset.get_or_insert(offset);
        }
    }
}
