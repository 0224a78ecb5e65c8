//! Measures replication lag for bounded-staleness reads on replicas with an `availability-zone`.
//!
//! The replica pings its primary, whose pong carries its replication offset. Once the replica reaches that offset, it has every
//! write that the primary made before the ping.

use crate::LinkId;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;

#[derive(Debug, Default)]
pub struct LagProbe {
    probe: Option<Probe>,
    caught_up_at: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    requested_at: u64,
    /// The link, and the number of the ping on it.
    ping: (LinkId, u64),
    offset: Option<u64>,
}

impl LagProbe {
    pub fn take_result(&mut self) -> Option<u64> {
        self.caught_up_at.take()
    }

    /// Completes the current probe if possible. Returns the primary if it must be pinged to start a new probe.
    pub fn poll(&mut self, view: &View, now: Now) -> Option<NodeIx> {
        let primary = view.myself().replicaof().filter(|_| view.options().zone != 0 && view.replication.link_up);
        let link = primary.and_then(|primary| view.nodes[primary].link);
        self.probe.take_if(|probe| link.is_none_or(|link| link.id != probe.ping.0));
        if let Some(probe) =
            self.probe.take_if(|probe| probe.offset.is_some_and(|offset| offset <= view.replication.offset))
        {
            self.caught_up_at = Some(probe.requested_at);
        }
        let (primary, link) =
            primary.zip(link).filter(|(primary, _)| self.probe.is_none() && view.is_idle(*primary))?;
        self.probe = Some(Probe { requested_at: now.mono_ms, ping: (link.id, link.pings + 1), offset: None });
        Some(primary)
    }

    pub fn record_offset(&mut self, view: &View, node: NodeIx, offset: u64) {
        if let (Some(probe), Some(link)) = (&mut self.probe, view.nodes[node].link)
            && link.id == probe.ping.0
            && link.pongs >= probe.ping.1
        {
            probe.offset.get_or_insert(offset);
        }
    }
}
