//! Leases: how a primary knows that it has not been replaced, and how the others find a silent one before the node timeout.
//!
//! # The rule
//!
//! A primary asks by a ping with the time of its clock. A voter that takes it for the owner of its slots, and has not voted against
//! it, sends the time back, and elects no successor for one lease time. The primary holds a lease from the time that a majority has
//! sent back, for a tenth less than that.
//!
//! A successor needs a majority too. One voter is in both, and its promise began after the primary asked: so the lease is over
//! first. Clocks need not agree, only go about equally fast. A stopped process finds its time gone by. A suspended machine shows
//! by a wall clock that is ahead of the monotonic one: any such jump ends the lease. A new voter, or one that was started again,
//! does as if it had just promised.
//!
//! # What it is used for
//!
//! - Replies under `ack-policy` and `read-policy` are confirmed while it is held ([`Cluster::tenure`]).
//! - With a [short lease](super::options::Options::has_short_lease), a primary that has heirs stops serving when neither all of
//!   these nor a majority have answered for a lease time. It says so ([`Terms::lapses`]), and the others suspect it after that much
//!   silence. An heir starts no election while its own promise lasts. The bus core answers, so busy data cores do not matter.
//! - A primary that was in the minority serves again as soon as it holds one.
//!
//! Voters are asked only when needed for these: otherwise the cost does not grow with the cluster.
//!
//! # Limits
//!
//! A crashed process (`gossip/crash.rs`) holds no lease. If a proxy closes all connections of a primary without the primary
//! noticing, reads can be stale for a lease time. So they can after `CLUSTER FAILOVER FORCE` or `TAKEOVER`. With a node of Redis or
//! Valkey in the cluster there are no leases.

use super::nodes::{Node, NodeIx};
use super::now::Now;
use super::wire::{GossipKind, Header, Terms};
use super::{Action, Cluster, LinkId};
use crate::contract::topology::NodeId;

/// A lease is renewed so often within its time.
const RENEWALS: u64 = 6;

/// How often it is requested while clients wait for it.
const RETRY_MS: u64 = 90;

/// How long voters are asked after a reply last had to be confirmed.
const WANTED_MS: u64 = 60_000;

/// How far the wall clock may run ahead between two looks.
const JUMP_MS: u64 = 50;

/// Whether a primary may confirm replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tenure {
    /// It holds a lease.
    Held,
    /// Not now.
    InDoubt,
    /// It was replaced.
    Lost,
    /// There are no leases in this cluster.
    Unleased,
}

/// This node's own lease. Times are of the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// See [`Terms`].
    pub is_strict: bool,
    lapses: bool,
    /// How many nodes know nothing of leases.
    pub foreign_nodes: usize,
    wanted_until: u64,
    asked_at: u64,
    /// How long the leases are that were asked for from `valid_from` on. Earlier ones are void.
    time_ms: u64,
    valid_from: u64,
    /// From when a majority has granted it.
    held_from: Option<u64>,
    /// When nobody was about to replace this node, by the word of a majority or of all heirs.
    safe_at: u64,
    /// When slots were last taken from it that it had not given away.
    deposed_at: Option<u64>,
    /// The clocks at the last look, and since when there was no long gap between looks.
    clocks: Option<Now>,
    awake_since: u64,
    voter_since: Option<u64>,
    /// Whom this replica has told that it is an heir, and over which link.
    heirship_told: Option<(NodeId, LinkId)>,
}

impl Lease {
    /// Takes note that another node has taken this one's place.
    pub fn depose(&mut self) {
        self.deposed_at = self.clocks.map(|now| now.mono_ms);
    }

    /// Returns the time of the last tick or packet.
    pub fn last_clock(&self) -> Now {
        self.clocks.unwrap_or_default()
    }

    fn lasts(&self, from: u64, now: Now) -> bool {
        now.mono_ms < from + self.time_ms - self.time_ms / 10
    }
}

impl Cluster {
    /// Takes note that a reply waits for a lease. Returns whether [`renew_lease_now`](Self::renew_lease_now) is due.
    pub fn want_lease(&mut self, now: Now) -> bool {
        self.lease.is_strict = true;
        std::mem::replace(&mut self.lease.wanted_until, now.mono_ms + WANTED_MS) <= now.mono_ms
    }

    /// Asks for a lease out of turn.
    pub fn renew_lease_now(&mut self, now: Now) -> Vec<Action> {
        self.notice_stop(now);
        self.renew_lease(now);
        self.settle(now)
    }

    /// Returns whether this node may confirm what it has executed as a primary.
    pub fn tenure(&mut self, now: Now) -> Tenure {
        self.notice_clocks(now);
        let lease = &self.lease;
        if self.is_replica() || !self.is_voter(self.me) && lease.deposed_at.is_some_and(|at| lease.lasts(at, now)) {
            Tenure::Lost
        } else if lease.foreign_nodes > 0 {
            Tenure::Unleased
        } else if lease.held_from.is_some_and(|from| lease.lasts(from, now)) || !self.is_voter(self.me) {
            Tenure::Held
        } else {
            Tenure::InDoubt
        }
    }

    /// Returns whether a node has confirmed replies under a policy.
    pub fn is_strict(&self, id: NodeId) -> bool {
        self.nodes.find(id).is_some_and(|node| self.nodes[node].terms().is_strict)
    }

    /// Returns what this node tells the others.
    pub(super) fn terms(&self) -> Terms {
        Terms {
            lease_ms: self.options.lease_ms() as u32,
            is_strict: self.lease.is_strict,
            lapses: self.lease.lapses,
            is_heir: self.is_heir(),
            is_fenced: self.is_fenced(),
            is_foremost: self.is_foremost(),
            is_asking: self.asks_for_votes(),
            has_arrivals: self.slots.arrivals().next().is_some(),
            confirms: true,
        }
    }

    /// Takes note of what another one tells.
    pub(super) fn note_terms(&mut self, sender: NodeIx, header: &Header) {
        self.nodes[sender].lease.terms = header.extras.map(|extras| extras.terms);
        self.release_ballots(header);
        let shard = |node: NodeIx| self.nodes[node].replicaof.unwrap_or(node);
        self.lease.is_strict |= self.nodes[sender].terms().is_strict && shard(sender) == shard(self.me);
    }

    /// Ends the lease if the machine may have been suspended, or the lease time has changed.
    pub(super) fn notice_clocks(&mut self, now: Now) {
        let (lease, time_ms) = (&mut self.lease, self.options.lease_ms());
        let last = lease.clocks.replace(now).unwrap_or(now);
        let has_jumped = now.unix_ms.saturating_sub(last.unix_ms) > now.since(last) + JUMP_MS;
        if std::mem::replace(&mut lease.time_ms, time_ms) != time_ms || has_jumped {
            (lease.held_from, lease.valid_from, lease.asked_at) = (None, now.mono_ms + 1, 0);
        }
        if now.since(last) > time_ms / 3 {
            lease.awake_since = now.mono_ms;
        }
    }

    /// Has the state follow the lease.
    pub(super) fn notice_lapse(&mut self, now: Now) {
        let has_expired = self.lease.lapses && !self.lease.lasts(self.lease.safe_at, now);
        let has_lapsed = self.is_voter(self.me) && (has_expired || self.looks_crashed_to_others());
        if has_lapsed && !has_expired {
            self.lease.held_from = None;
            self.pending.publish |= self.state.rejoin(now);
        }
        if std::mem::replace(&mut self.state.has_lapsed, has_lapsed) != has_lapsed {
            self.pending.look = true;
            if has_lapsed {
                log::warn!(
                    "The lease has expired: rejecting commands until the other nodes are reachable. Check the cluster bus port."
                );
            }
        }
    }

    /// Does the regular work.
    pub(super) fn lease_tick(&mut self, now: Now) {
        self.count_foreign_nodes();
        self.tell_heirship();
        let is_voter = self.is_voter(self.me);
        let may_be_replaced = self.state.has_lapsed || self.eligible_replicas().any(|node| !node.has_failed());
        let lapses = is_voter && self.options.has_short_lease() && self.lease.foreign_nodes == 0 && may_be_replaced;
        let is_down = self.state.has_lapsed || self.is_rejoining(now);
        let lease = &mut self.lease;
        lease.voter_since = is_voter.then(|| lease.voter_since.unwrap_or(now.mono_ms));
        // Others suspect it early for as long as they have not heard otherwise.
        self.pending.announce |= lease.lapses != lapses && is_voter;
        if !std::mem::replace(&mut lease.lapses, lapses) {
            lease.safe_at = now.mono_ms;
        }
        let is_missed = now.mono_ms < lease.wanted_until && lease.held_from.is_none_or(|from| !lease.lasts(from, now));
        let period = if is_missed || is_down { RETRY_MS } else { lease.time_ms / RENEWALS };
        if now.mono_ms >= lease.asked_at + period {
            self.renew_lease(now);
        }
    }

    /// Tells a primary that it has an heir: until it knows, its silence is found out by the node timeout alone.
    fn tell_heirship(&mut self) {
        let primary = self.myself().replicaof.map(|primary| &self.nodes[primary]).filter(|_| self.is_heir());
        let link = primary.and_then(|primary| Some((primary.id, primary.link?.id)));
        if std::mem::replace(&mut self.lease.heirship_told, link) != link
            && let Some((primary, _)) = link
        {
            self.gossip_with(GossipKind::Pong, |node| node.id == primary && !node.is_foreign());
        }
    }

    fn count_foreign_nodes(&mut self) {
        let count = self.nodes.iter().filter(|(_, node)| node.is_foreign()).count();
        let before = std::mem::replace(&mut self.lease.foreign_nodes, count);
        self.pending.publish |= before != count;
        match (before, count) {
            (0, 1..) => log::warn!(
                "This cluster has nodes that are not coreslot, or too old: there are no leases, and ack-policy replicas and \
                 read-policy lease can't be kept in a failover."
            ),
            (1.., 0) => log::warn!("All nodes of this cluster keep leases now."),
            _ => {}
        }
    }

    fn eligible_replicas(&self) -> impl Iterator<Item = &Node> {
        self.nodes.replicas_of(self.me).map(|(_, node)| node).filter(|node| node.terms().is_heir)
    }

    fn is_rejoining(&self, now: Now) -> bool {
        self.options.fast_failure_detection && self.state.must_wait_to_rejoin(&self.options, now)
    }

    fn renew_lease(&mut self, now: Now) {
        let lease = &self.lease;
        let is_late = lease.lapses && now.mono_ms > lease.safe_at + 3 * lease.time_ms / RENEWALS / 2;
        let asks_voters = is_late || now.mono_ms < lease.wanted_until || self.is_rejoining(now);
        if !self.is_voter(self.me) || lease.foreign_nodes > 0 || !lease.lapses && !asks_voters {
            return;
        }
        let is_asked = |ix: NodeIx, node: &Node| node.replicaof == Some(self.me) || asks_voters && self.is_voter(ix);
        let asked = self.nodes.iter().filter(|(ix, node)| is_asked(*ix, node) && !node.has_failed());
        let (asked, links): (Vec<NodeIx>, Vec<LinkId>) =
            asked.filter_map(|(ix, node)| Some((ix, node.link?.id))).unzip();
        asked.into_iter().for_each(|node| _ = self.nodes[node].ping_sent.get_or_insert(now));
        self.lease.asked_at = now.mono_ms;
        self.send_lease(&links, GossipKind::Ping, now.mono_ms);
        self.lease_granted(self.me, now.mono_ms, now);
    }

    /// Answers a primary that asks for a lease.
    pub(super) fn grant_lease(&mut self, primary: NodeIx, link: LinkId, header: &Header, now: Now) {
        let extras = header.extras.unwrap_or_default();
        // One that was cut off may have lost only some of its slots.
        let is_current = self.is_voter(primary) && (!header.down || self.newer_owners(primary, header).is_empty());
        let is_granted = is_current && !self.nodes[primary].has_failed() && !self.has_voted_against(primary, now);
        if is_granted && (extras.terms.lapses || !self.is_replica()) {
            let promised = &mut self.nodes[primary].lease.promised_until;
            *promised = (now.mono_ms + u64::from(extras.terms.lease_ms)).max(*promised);
        }
        self.send_lease(&[link], GossipKind::Pong, if is_granted { extras.stamp } else { 0 });
    }

    /// Takes note that `node` grants the lease that was asked for at `stamp`.
    pub(super) fn lease_granted(&mut self, node: NodeIx, stamp: u64, now: Now) {
        if !(self.lease.valid_from..=now.mono_ms).contains(&stamp) {
            return;
        }
        self.nodes[node].lease.granted_from = stamp;
        let has_granted = |node: &Node| node.lease.granted_from >= stamp;
        let voters = self.slots.owners().filter(|voter| has_granted(&self.nodes[*voter]));
        if self.is_voter(node) && self.lease.held_from < Some(stamp) && voters.count() >= self.quorum() {
            self.lease.held_from = Some(stamp);
            self.state.lease_granted(stamp);
            self.pending.look |= self.state.down().is_some();
        }
        // Without a quorum such a primary confirms no write, so its replicas must be free to replace it.
        let needs_quorum = self.options.ack_replicas > 0 && now.mono_ms < self.lease.wanted_until;
        let by_heirs = || !needs_quorum && self.eligible_replicas().map(has_granted).min() == Some(true);
        if self.lease.safe_at < stamp && (self.lease.held_from >= Some(stamp) || by_heirs()) {
            self.lease.safe_at = stamp;
        }
    }

    /// Returns until when this node has promised not to help replace `primary`.
    pub(super) fn promised_until(&self, primary: NodeIx) -> u64 {
        if self.has_forfeited_lease(primary) { 0 } else { self.nodes[primary].lease.promised_until }
    }

    fn has_forfeited_lease(&self, primary: NodeIx) -> bool {
        self.options.fast_failure_detection && self.looks_crashed(primary)
    }

    /// Returns for how long this voter must not elect `candidate` in the place of `primary`.
    pub(super) fn promised_for(&self, primary: NodeIx, candidate: NodeIx, now: Now) -> u64 {
        let node = &self.nodes[primary];
        if self.has_forfeited_lease(primary) {
            return 0;
        }
        let strict = [node.terms(), self.nodes[candidate].terms()].into_iter().find(|terms| terms.is_strict);
        let unknown =
            strict.map_or(0, |terms| self.lease.voter_since.unwrap_or(now.mono_ms) + u64::from(terms.lease_ms));
        node.lease.promised_until.max(unknown).saturating_sub(now.mono_ms)
    }

    /// Returns whether a node that was silent for so long has stopped serving, if it runs at all.
    pub(super) fn has_outlasted_lease(&self, node: NodeIx, silence: u64, now: Now) -> bool {
        let (terms, listened) = (self.nodes[node].terms(), now.mono_ms.saturating_sub(self.lease.awake_since));
        terms.lapses && self.options.fast_failure_detection && silence.min(listened) > terms.lease_ms.into()
    }
}
