//! Leader leases: a primary that holds one has not been replaced.
//!
//! A primary requests a lease by sending a timestamp in a ping. A *voter* (`view/voters.rs`) grants the request if it agrees
//! on the sender's slots and has no open vote to replace the sender. The voter echoes the timestamp, and promises not to elect a
//! successor for one lease time. Once a quorum has granted it, the lease lasts for 90% of the lease time from the timestamp.
//!
//! Any election quorum includes one of these voters, so the lease expires before a successor can be elected. Clocks must run at
//! about the same rate, but need not be synchronized. A forward jump of the wall clock, as after a machine suspension, voids the
//! lease. A new or restarted voter does not know of earlier promises, so it acts as if it had just made one.
//!
//! A primary requests a lease only for these purposes:
//!
//! - Replies under `ack-policy` and `read-policy` require a lease ([`LeaseState`]).
//! - With a [short lease](super::options::Options::has_short_lease), which is shorter than the node timeout, a primary with
//!   replicas that are eligible for election stops serving unless all those replicas, or a quorum of voters, reply within the
//!   lease time. Peers suspect a primary that is silent for that long. A replica that grants a request makes the same promise as
//!   a voter, and starts no election until that promise expires. The bus core answers lease requests, so load on the data cores
//!   does not delay them.
//! - A lease shortens the *rejoin delay*, during which a primary that was cut off rejects commands in case it has been replaced.
//!
//! A crashed process (`gossip/crash.rs`) forfeits its lease. Reads can be stale for one lease time in two cases: a network proxy
//! closes all of a primary's connections without the primary noticing, or `CLUSTER FAILOVER FORCE` or `TAKEOVER` is used. Leases
//! are disabled in a cluster that has Redis or Valkey nodes.

use super::LinkId;
use super::nodes::{Node, NodeIx};
use super::now::Now;
use super::view::View;

/// Renewals per lease time.
const RENEWALS: u64 = 6;

/// The retry interval while clients wait for a lease.
const RETRY_MS: u64 = 90;

/// How long renewals continue after a reply to a client last needed a lease.
const KEEP_RENEWING_MS: u64 = 60_000;

/// How long renewals continue after a change of the roster last needed a lease.
const BRIEFLY_MS: u64 = 2000;

/// The tolerated forward jump of the wall clock.
const MAX_CLOCK_JUMP_MS: u64 = 50;

/// The state of a primary's lease, which determines whether it may send replies under `ack-policy` and `read-policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The primary holds a lease.
    Held,
    /// The lease has expired or is not granted yet.
    InDoubt,
    /// The primary was replaced.
    Lost,
    /// There are no leases in this cluster.
    Unleased,
}

/// This node's lease. All times are monotonic.
#[derive(Debug, Default)]
pub(super) struct Lease {
    wanted_until: u64,
    requested_at: u64,
    /// The current lease time.
    time_ms: u64,
    /// Grants of requests from before this time are void.
    valid_from: u64,
    /// The latest timestamp granted by a quorum.
    held_from: Option<u64>,
    /// The latest timestamp granted by a quorum or by all eligible replicas.
    safe_at: u64,
    /// When this node last lost slots that were not migrating.
    deposed_at: Option<u64>,
    /// Until when the writes that wait for confirmation fail, because they predate this primary's own election.
    void_until: u64,
    voter_since: Option<u64>,
}

impl Lease {
    pub fn depose(&mut self, view: &View) {
        self.deposed_at = view.own.clock.map(|now| now.mono_ms);
    }

    /// Fails the writes that wait for confirmation. They are in an older term than those of the rival that this primary has
    /// outbid, so the rival could still be elected without them.
    pub fn reelected(&mut self, now: Now) {
        self.void_until = now.mono_ms + RETRY_MS;
    }

    /// Ends the lease, because its voters did not know of this node's new slots or roster. A successor could still be elected
    /// without them.
    pub fn claim_changed(&mut self, now: Now) {
        self.held_from = None;
        self.valid_from = now.mono_ms.max(self.requested_at + 1);
    }

    fn is_unexpired(&self, from: u64, now: Now) -> bool {
        now.mono_ms < from + self.time_ms - self.time_ms / 10
    }

    /// Records that a reply to a client needs a lease. Returns whether one must be requested immediately.
    pub fn want(&mut self, view: &mut View, now: Now) -> bool {
        become_strict(view);
        std::mem::replace(&mut self.wanted_until, now.mono_ms + KEEP_RENEWING_MS) <= now.mono_ms
    }

    /// Asks for a lease on the next ticks, without making the shard strict.
    pub fn want_briefly(&mut self, now: Now) {
        self.wanted_until = self.wanted_until.max(now.mono_ms + BRIEFLY_MS);
    }

    pub fn status(&self, view: &View, now: Now) -> LeaseState {
        let is_deposed = !view.leads(view.me()) && self.deposed_at.is_some_and(|at| self.is_unexpired(at, now));
        if view.myself().replicaof().is_some() || is_deposed || now.mono_ms < self.void_until {
            LeaseState::Lost
        } else if view.foreign_nodes() > 0 {
            LeaseState::Unleased
        } else if self.held_from.is_some_and(|from| self.is_unexpired(from, now)) || !view.leads(view.me()) {
            LeaseState::Held
        } else {
            LeaseState::InDoubt
        }
    }

    /// Returns whether this primary needs a lease that the voters are not granting, possibly because of open votes.
    pub fn is_overdue(&self, view: &View, now: Now) -> bool {
        let is_late = self.held_from.is_none_or(|from| now.mono_ms > from + self.time_ms / 2);
        view.foreign_nodes() == 0 && (view.state.has_lapsed || now.mono_ms < self.wanted_until && is_late)
    }

    /// Ends the lease if the machine may have been suspended, or the lease time has changed.
    pub fn check_clocks(&mut self, view: &mut View, now: Now) {
        let time_ms = view.options().lease_ms();
        let last = view.own.clock.replace(now).unwrap_or(now);
        let has_jumped = now.unix_ms.saturating_sub(last.unix_ms) > now.since(last) + MAX_CLOCK_JUMP_MS;
        if std::mem::replace(&mut self.time_ms, time_ms) != time_ms || has_jumped {
            (self.held_from, self.valid_from, self.requested_at) = (None, now.mono_ms + 1, 0);
        }
    }

    /// Updates the cluster state when the lease expires or is regained.
    pub fn check_expiry(&mut self, view: &mut View, now: Now) {
        let has_expired = view.own.lapses && !self.is_unexpired(self.safe_at, now);
        let has_lapsed = view.leads(view.me()) && (has_expired || view.looks_crashed_to_others());
        if has_lapsed && !has_expired {
            self.held_from = None;
            view.pending.publish |= view.state.rejoin(now);
        }
        if std::mem::replace(&mut view.state.has_lapsed, has_lapsed) != has_lapsed {
            view.pending.evaluate = true;
            if has_lapsed {
                log::warn!(
                    "The lease has expired: rejecting commands until the other nodes are reachable. Check the cluster bus port."
                );
            }
        }
    }

    /// Updates whether this primary uses a short lease. Returns whether a renewal is due.
    pub fn tick(&mut self, view: &mut View, now: Now) -> bool {
        let leads = view.leads(view.me());
        let may_be_replaced = view.state.has_lapsed || eligible_replicas(view).any(|node| !node.has_failed());
        let lapses =
            leads && view.may_use_short_lease() && may_be_replaced && !view.state.is_irreplaceable(view.roster());
        let is_down = view.state.has_lapsed || is_rejoining(view, now);
        self.voter_since = view.is_voter(view.me()).then(|| self.voter_since.unwrap_or(now.mono_ms));
        // Announce a switch to or from a short lease, because peers apply the previous failure timeout until they learn of it.
        view.pending.announce |= view.own.lapses != lapses && leads;
        if !std::mem::replace(&mut view.own.lapses, lapses) {
            self.safe_at = now.mono_ms;
        }
        let is_awaited =
            now.mono_ms < self.wanted_until && self.held_from.is_none_or(|from| !self.is_unexpired(from, now));
        let period = if is_awaited || is_down { RETRY_MS } else { self.time_ms / RENEWALS };
        now.mono_ms >= self.requested_at + period
    }

    /// Starts a renewal if a lease is needed. Returns the links on which to request it.
    pub fn renew(&mut self, view: &mut View, now: Now) -> Option<Vec<LinkId>> {
        let is_late = view.own.lapses && now.mono_ms > self.safe_at + 3 * self.time_ms / RENEWALS / 2;
        let asks_voters = is_late || now.mono_ms < self.wanted_until || is_rejoining(view, now);
        if !view.leads(view.me()) || view.foreign_nodes() > 0 || !view.own.lapses && !asks_voters {
            return None;
        }
        let is_asked =
            |ix: NodeIx, node: &Node| node.replicaof() == Some(view.me()) || asks_voters && view.is_voter(ix);
        let asked = view.nodes.iter().filter(|(ix, node)| is_asked(*ix, node) && !node.has_failed());
        let (asked, links): (Vec<NodeIx>, Vec<LinkId>) =
            asked.filter_map(|(ix, node)| Some((ix, node.link?.id))).unzip();
        asked.into_iter().for_each(|node| _ = view.nodes[node].ping_sent.get_or_insert(now));
        self.requested_at = now.mono_ms;
        Some(links)
    }

    /// Records a pong of `node`, which grants the lease requested at `stamp` if that is a valid time.
    pub fn record_grant(&mut self, view: &mut View, node: NodeIx, stamp: u64, now: Now) {
        if !(self.valid_from..=now.mono_ms).contains(&stamp) || view.foreign_nodes() > 0 {
            return;
        }
        view.nodes[node].lease.granted_from = stamp;
        let has_granted = |node: &Node| node.lease.granted_from >= stamp;
        let voters = view.voters().filter(|voter| has_granted(&view.nodes[*voter]));
        if view.is_voter(node) && self.held_from < Some(stamp) && voters.count() >= view.quorum() {
            self.held_from = Some(stamp);
            view.state.lease_granted(stamp);
            view.pending.evaluate |= view.state.down().is_some();
        }
        // Under `ack-policy replicas`, grants from the replicas alone do not keep this primary serving. Without a lease from a
        // quorum of voters it cannot acknowledge writes to clients, so its replicas must be free to replace it.
        let needs_quorum = view.options().ack_replicas > 0 && now.mono_ms < self.wanted_until;
        let by_replicas = || !needs_quorum && eligible_replicas(view).map(has_granted).min() == Some(true);
        if self.safe_at < stamp && (self.held_from >= Some(stamp) || by_replicas()) {
            self.safe_at = stamp;
        }
    }

    /// Returns how many milliseconds this voter must wait before it may vote for `candidate` to replace `primary`.
    pub fn promised_for(&self, view: &View, primary: NodeIx, candidate: NodeIx, now: Now) -> u64 {
        let node = &view.nodes[primary];
        if has_forfeited_lease(view, primary) {
            return 0;
        }
        let candidate = if candidate == view.me() { view.terms() } else { view.nodes[candidate].terms() };
        let strict = [node.terms(), candidate].into_iter().find(|terms| terms.is_strict);
        let assumed_promise =
            strict.map_or(0, |terms| self.voter_since.unwrap_or(now.mono_ms) + u64::from(terms.lease_ms));
        node.lease.promised_until.max(assumed_promise).saturating_sub(now.mono_ms)
    }
}

/// Returns whether `node`, silent for `silence` milliseconds, must have stopped serving because its short lease has expired.
pub(super) fn has_outlasted_lease(view: &View, node: NodeIx, silence: u64) -> bool {
    let (terms, down_ms) = (view.nodes[node].terms(), view.nodes[node].sync.down_ms);
    terms.lapses && view.options().fast_failure_detection && silence.min(down_ms) > terms.lease_ms.into()
}

/// Returns the expiry time of this node's promise not to help replace `primary`.
pub(super) fn promised_until(view: &View, primary: NodeIx) -> u64 {
    if has_forfeited_lease(view, primary) { 0 } else { view.nodes[primary].lease.promised_until }
}

fn has_forfeited_lease(view: &View, primary: NodeIx) -> bool {
    view.options().fast_failure_detection && view.looks_crashed(primary)
}

pub(super) fn count_foreign_nodes(view: &mut View) {
    let count = view.nodes.iter().filter(|(_, node)| node.is_foreign()).count();
    let before = view.set_foreign_nodes(count);
    match (before, count) {
        (0, 1..) => log::warn!(
            "This cluster has nodes that are not coreslot, or too old: there are no leases, and ack-policy replicas and \
                 read-policy lease are not guaranteed across a failover."
        ),
        (1.., 0) => log::warn!("All cluster nodes now support leases."),
        _ => {}
    }
}

fn eligible_replicas(view: &View) -> impl Iterator<Item = &Node> {
    view.nodes.replicas_of(view.me()).map(|(_, node)| node).filter(|node| node.terms().is_eligible)
}

fn is_rejoining(view: &View, now: Now) -> bool {
    view.options().fast_failure_detection && view.state.must_wait_to_rejoin(view.options(), now)
}

/// Enters strict mode (see `become_strict`) if `sender` is in strict mode and belongs to this node's cluster shard (a primary and
/// its replicas).
pub(super) fn adopt_strictness(view: &mut View, sender: NodeIx) {
    let shard = |node: NodeIx| view.nodes[node].replicaof().unwrap_or(node);
    if view.nodes[sender].terms().is_strict && shard(sender) == shard(view.me()) {
        become_strict(view);
    }
}

/// Enters *strict mode*, which records that this shard has sent replies under `ack-policy` or `read-policy`. The mode is
/// persisted, because it affects how a restarted primary compares its offset with its replicas (`failover/restart.rs`).
fn become_strict(view: &mut View) {
    if !std::mem::replace(&mut view.own.is_strict, true) {
        view.pending.config_changed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, view_of};

    #[test]
    fn a_lease_needs_a_quorum_and_ends_on_expiry_or_a_clock_jump() {
        let (mut view, mut lease) = (view_of(0), Lease::default());
        lease.check_clocks(&mut view, at(0));
        for (node, status) in [(0, LeaseState::InDoubt), (3, LeaseState::InDoubt), (1, LeaseState::Held)] {
            lease.record_grant(&mut view, NodeIx(node), 10, at(20));
            assert_eq!(lease.status(&view, at(20)), status);
        }
        assert_eq!(lease.status(&view, at(10 + view.options().lease_ms() * 9 / 10)), LeaseState::InDoubt);
        lease.check_clocks(&mut view, Now { unix_ms: 1000, mono_ms: 30 });
        assert_eq!(lease.status(&view, at(30)), LeaseState::InDoubt);
    }
}
