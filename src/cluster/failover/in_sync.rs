//! Until a primary has been down for the node timeout, it may still return with more data than its replicas have. During that
//! time, a replica may be elected only if it is *in sync*: it has reached the last offset that the primary reported.
//!
//! A replica cannot detect by itself that its stream has stalled. The primary therefore reports its offset over the bus
//! ([`OffsetReports`]), and the candidate and every voter compare the candidate's offset with the last report. The primary sends
//! stream data before it reports an offset that includes the data, so a healthy replica always reaches that offset.
//!
//! A restart of the primary begins a new history, which its term shows (`position.rs`). Redis, Valkey and earlier releases report
//! no terms, so a restart is also inferred. If the primary answers a ping after the replication link went down, it may have restarted
//! or continued alone, so the replica stops trusting its own position. A paused or partitioned replica may not notice that. Voters
//! that see a restart therefore distrust each replica's position until that replica sends another packet.

use crate::LinkId;
use crate::gossip::Bus;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::position::Position;
use crate::view::View;
use crate::wire::{Contact, GossipKind, Header};
use coreslot_contract::topology::NodeFlags;

/// The number of voters (primaries with slots) that receive each report. In a cluster of up to 34 primaries, the remaining voters
/// are too few to elect a replica that is behind. In a larger cluster, it takes several ticks to reach enough voters.
const FANOUT: usize = 16;

/// Records the offset that a primary reports in `header`. A decrease means that the primary has restarted, so its replicas'
/// offsets are marked as untrusted.
pub fn header_received(view: &mut View, sender: NodeIx, link: LinkId, header: &Header) {
    let has_failed = view.nodes[sender].has_failed();
    let has_primary = has_live_primary(view, sender);
    let evidence = &mut view.nodes[sender].sync;
    evidence.is_awaited &= has_failed;
    evidence.missed_restart &= !has_primary;
    if header.replicaof.is_some() {
        (evidence.announced, evidence.replied) = (None, None);
        return;
    }
    let offset = if link.is_inbound() { &mut evidence.announced } else { &mut evidence.replied };
    if offset.replace(header.offset) > Some(header.offset) {
        view.nodes.replicas_mut(sender).for_each(|replica| replica.sync.missed_restart = true);
    }
}

/// Returns whether a replica has every write up to a position that its primary reported.
pub fn has_caught_up(replica: Option<Position>, primary: Position) -> bool {
    replica.is_some_and(|replica| replica.reaches(primary))
}

fn is_in_sync(view: &View, primary: NodeIx, position: Option<Position>) -> bool {
    required_offset(view, primary).is_some_and(|offset| has_caught_up(position, view.position_at(primary, offset)))
}

fn has_live_primary(view: &View, replica: NodeIx) -> bool {
    let primary = view.nodes[replica].replicaof().map(|primary| &view.nodes[primary]);
    primary.is_some_and(|primary| primary.link.is_some() && !primary.has_failed())
}

impl View {
    /// Returns whether to ping the replica `node`, because it may have missed its primary's restart. A reply makes its offset
    /// trusted again.
    pub fn must_confirm_restart(&self, node: NodeIx) -> bool {
        self.nodes[node].sync.missed_restart && has_live_primary(self, node)
    }

    /// Returns whether to ping `primary`, so that it repeats its last announced offset in a reply. This is needed only if it has
    /// a short lease; see [`required_offset`].
    pub fn must_confirm_report(&self, primary: NodeIx) -> bool {
        let node = &self.nodes[primary];
        node.terms().lapses && node.sync.announced > node.sync.replied
    }
}

/// Returns the offset that a replica needs to be in sync, if it is known.
///
/// A primary with a *short lease* (see `lease.rs`) can be replaced before the node timeout when it is partitioned, and the writes
/// that it accepts during the partition may be discarded. If it can send but not receive, it still announces offsets that include
/// those writes. Only the offsets in its replies to pings are therefore used, because a reply proves that it could receive.
fn required_offset(view: &View, primary: NodeIx) -> Option<u64> {
    let node = &view.nodes[primary];
    let is_partitioned = node.terms().lapses && view.contact(primary) != Contact::Closed;
    node.sync.replied.filter(|_| is_partitioned).or(node.sync.announced.max(node.sync.replied))
}

/// Returns whether `primary` has been down for at most the node timeout.
pub fn is_before_timeout(view: &View, primary: NodeIx, now: Now) -> bool {
    let node = &view.nodes[primary];
    let down_ms = node.silence_ms(now).max(node.failed_at.map_or(0, |at| now.since(at)));
    down_ms <= view.options().node_timeout_ms
}

/// Returns whether a voter must defer its vote until the node timeout, because `candidate` is not in sync. If it must, and `primary`
/// is disconnected, also sets the primary's `is_awaited` flag, so that the failover ends if the primary returns.
pub fn must_defer_vote(view: &mut View, candidate: NodeIx, primary: NodeIx, now: Now) -> bool {
    // `LinkWatch` judges whether this node itself has missed a restart.
    let is_trusted = candidate == view.me() || !view.nodes[candidate].sync.missed_restart;
    let position = view.position_of(candidate).filter(|_| is_trusted);
    let must_wait = !is_in_sync(view, primary, position) && is_before_timeout(view, primary, now);
    let node = &mut view.nodes[primary];
    node.sync.is_awaited |= must_wait && node.link.is_none();
    must_wait
}

/// The replica's side: detects a primary that keeps running without the replication link.
#[derive(Debug, Default)]
pub struct LinkWatch {
    /// The number of the last ping sent before the replication link went down. `None` while the link is up.
    lost_after: Option<u64>,
}

impl LinkWatch {
    pub fn update(&mut self, view: &View, last_ping: u64) {
        self.lost_after = (!view.replication.link_up).then(|| self.lost_after.unwrap_or(last_ping));
    }

    /// Returns whether this replica is in sync. It is not if the primary may have continued without it.
    pub fn is_in_sync(&self, view: &View, primary: NodeIx) -> bool {
        let primary_continued = self.lost_after.is_some_and(|ping| view.nodes[primary].reply.ping > ping);
        is_in_sync(view, primary, view.position().filter(|_| view.has_stream() && !primary_continued))
    }

    /// Pings the primary while this replica is disconnected or behind. If the primary is down, the unanswered ping also starts
    /// the node timeout promptly. A ping also shows that this replica is eligible, which the primary awaits to start a short lease.
    pub fn tick(&self, view: &mut View, bus: &mut Bus, now: Now) {
        let Some(primary) = view.myself().replicaof() else { return };
        let lacks_lease = view.may_use_short_lease() && view.leads(primary) && !view.nodes[primary].terms().lapses;
        let may_lag = view.has_stream() && !self.is_in_sync(view, primary) || view.must_confirm_report(primary);
        if self.lost_after.is_some() || may_lag || lacks_lease && view.is_eligible() {
            bus.ping_if_idle(view, primary, now);
        }
    }
}

/// The primary's side: reports new offsets to the replicas. If a replica is unresponsive or lagging, it may not know that it is
/// behind, so the offsets are also reported to the voters.
#[derive(Debug, Default)]
pub struct OffsetReports {
    /// The offsets at the last two ticks, oldest first.
    ticks: [u64; 2],
    /// The offset in the last immediate report (`report_now`).
    urgent: u64,
}

impl OffsetReports {
    pub fn tick(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        if !view.leads(view.me()) {
            *self = OffsetReports::default();
            return;
        }
        let [older, last] = self.ticks;
        self.ticks = [last, view.replication.offset];
        let older = Position::in_stream(view.report().term, older);
        if candidates(view).any(|(ix, _)| !view.is_idle(ix) || !has_caught_up(view.position_of(ix), older)) {
            report_to_voters(view, bus);
        }
        if view.replication.offset != last {
            report_to_replicas(view, bus, now);
        }
    }

    /// Returns whether a replica at `offset` could still be considered in sync.
    pub fn admits(&self, view: &View, offset: u64) -> bool {
        offset >= self.urgent && view.leads(view.me())
    }

    pub fn report_now(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        self.urgent = view.replication.offset;
        if candidates(view).next().is_some() {
            report_to_voters(view, bus);
            report_to_replicas(view, bus, now);
        }
    }
}

/// Returns the replicas that could be elected before the node timeout. Crashed replicas are excluded, because they must
/// resynchronize first.
fn candidates(view: &View) -> impl Iterator<Item = (NodeIx, &Node)> {
    let replicas = view.nodes.replicas_of(view.me());
    replicas.filter(|(ix, node)| !node.flags().any(NodeFlags::NO_FAILOVER) && !view.looks_crashed(*ix))
}

/// Returns the link to `node`, unless the node is marked PFAIL or FAIL, in which case reports would only accumulate in the send
/// buffer.
fn working_link(node: &Node) -> Option<LinkId> {
    node.link.filter(|_| !node.is_suspected() && !node.has_failed()).map(|link| link.id)
}

fn report_to_replicas(view: &mut View, bus: &mut Bus, now: Now) {
    let (replicas, links): (Vec<NodeIx>, Vec<LinkId>) =
        candidates(view).filter_map(|(ix, node)| Some((ix, working_link(node)?))).unzip();
    replicas.into_iter().for_each(|replica| _ = view.nodes[replica].ping_sent.get_or_insert(now));
    bus.send_header(view, &links, GossipKind::Ping);
}

/// Reports the current offset to up to `FANOUT` voters, starting with the voters that were last sent the lowest offsets.
fn report_to_voters(view: &mut View, bus: &mut Bus) {
    let offset = view.replication.offset;
    let voters = view.voters().map(|ix| (ix, &view.nodes[ix]));
    let outdated = voters.filter(|(_, node)| node.sync.sent != offset && !node.is_foreign());
    let mut outdated: Vec<_> =
        outdated.filter_map(|(ix, node)| Some((node.sync.sent, ix, working_link(node)?))).collect();
    outdated.sort_unstable();
    outdated.truncate(FANOUT);
    outdated.iter().for_each(|(_, voter, _)| view.nodes[*voter].sync.sent = offset);
    let links: Vec<LinkId> = outdated.into_iter().map(|(.., link)| link).collect();
    bus.send_header(view, &links, GossipKind::Pong);
}
