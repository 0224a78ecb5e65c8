//! Collects the inputs of `succession.rs`. A node that wants to lead polls the other *members* of its shard for their positions.
//! If that does not settle it, it also polls the voters: for how long they have seen each member down, and for their verdict.
//!
//! Redis, Valkey and releases before 0.5 answer only pings. Such a member is judged by its offset. Such a voter's reply counts as
//! [`Verdict::Clear`], and it is taken to agree about a member that is marked FAIL.

use crate::gossip::failure::uses_redis_rules;
use crate::gossip::{Bus, Incoming};
use crate::nodes::{Node, NodeIx, UNANSWERED_MS};
use crate::now::Now;
use crate::position::Position;
use crate::succession::{self, Candidate, Decision, Member, Verdict};
use crate::view::View;
use crate::wire::poll::{Answer, MAX_MEMBERS, Poll};
use crate::wire::{GossipKind, Header};
use coreslot_contract::topology::{NodeFlags, NodeId};
use std::collections::BTreeMap;

/// No silent member is given up this soon after startup or a change of primary. It may be starting too, or reconnecting after a partition.
pub const GRACE_MS: u64 = 1800;
/// How long an answer counts.
const VALID_MS: u64 = 2000;

#[derive(Debug, Default)]
pub struct Survey {
    round: u64,
    began: Now,
    /// The number of the last ping before it began.
    after_ping: u64,
    /// Each answer, with the time, and the sender's primary.
    answers: BTreeMap<NodeId, (Answer, Now, Option<NodeId>)>,
    voters_asked: Option<Now>,
    warned: Option<Now>,
}

impl Survey {
    /// Forgets all answers, and ignores those that are still under way.
    pub fn restart(&mut self, bus: &Bus, now: Now) {
        *self = Survey { round: self.round + 1, began: now, after_ping: bus.links.last_ping(), ..Survey::default() };
    }

    pub fn age_ms(&self, now: Now) -> u64 {
        now.since(self.began)
    }

    /// Logs what this node waits for, at most every 5 s.
    pub fn warn(&mut self, message: std::fmt::Arguments<'_>, now: Now) {
        if self.warned.is_none_or(|at| now.since(at) > 5000) {
            self.warned = Some(now);
            log::warn!("{message}");
        }
    }

    /// Polls the members, and optionally the voters.
    pub fn ask(&mut self, view: &mut View, bus: &mut Bus, asks_voters: bool, cleared: u64, now: Now) {
        self.answers.retain(|_, (_, at, _)| now.since(*at) <= VALID_MS);
        let mut peers = members(view);
        let ids = Vec::from_iter(peers.iter().take(MAX_MEMBERS).map(|member| view.nodes[*member].id));
        let member_count = peers.len();
        if asks_voters && self.voters_asked.is_none_or(|at| now.since(at) >= interval_ms(view)) {
            self.voters_asked = Some(now);
            let voters =
                view.voters().filter(|voter| *voter != view.me() && !(view.is_group() && peers.contains(voter)));
            peers.extend(Vec::from_iter(voters));
        }
        let question = view.packet(Poll::Question(self.round, cleared, ids).into_body());
        for (index, peer) in peers.into_iter().enumerate() {
            let node = &view.nodes[peer];
            // A ping starts a member's timeout, and makes a voter that objects send UPDATE.
            let needs_ping = index < member_count || self.verdict_of(node) != Some(Verdict::Clear);
            if let Some(link) = node.link.filter(|_| node.takes_polls() && node.is_answering(now)) {
                bus.send(view, &[link.id], question.clone());
            }
            if let Some(link) = view.nodes[peer].link.filter(|_| needs_ping && view.is_idle(peer)) {
                view.nodes[peer].ping_sent = Some(now);
                bus.send_header(view, &[link.id], GossipKind::Ping);
            }
        }
    }

    pub fn record(&mut self, round: u64, answer: Answer, header: &Header, now: Now) {
        if round == self.round {
            self.answers.insert(header.sender, (answer, now, header.replicaof));
        }
    }

    /// Returns the answer of `node` and its primary, unless the link was lost since: the node may have restarted with other data.
    fn answer_of(&self, node: &Node) -> Option<(&Answer, Option<NodeId>)> {
        let (answer, at, replicaof) = self.answers.get(&node.id)?;
        (node.link?.created.mono_ms <= at.mono_ms).then_some((answer, *replicaof))
    }

    fn has_legacy_reply(&self, node: &Node) -> bool {
        node.is_legacy() && node.reply.ping > self.after_ping
    }

    fn has_answered(&self, node: &Node) -> bool {
        self.answer_of(node).is_some() || self.has_legacy_reply(node)
    }

    /// Returns whether a member that seems to be up has yet to answer, in the first `limit_ms` of the survey. The answer of a
    /// failed primary does not matter.
    pub fn expects_answer(&self, view: &View, limit_ms: u64, now: Now) -> bool {
        let is_due = |ix: NodeIx| {
            Some(ix) != view.myself().replicaof()
                && view.nodes[ix].is_answering(now)
                && !self.has_answered(&view.nodes[ix])
        };
        self.age_ms(now) <= limit_ms && members(view).into_iter().any(is_due)
    }

    /// Returns whether a majority of the voters has answered, and still seems to be up.
    fn has_quorum(&self, view: &View, now: Now) -> bool {
        let is_up = |node: &Node| self.has_answered(node) && node.is_answering(now);
        view.voters().filter(|voter| *voter == view.me() || is_up(&view.nodes[*voter])).count() >= view.quorum()
    }

    /// Returns for how long `member` says that it has been unable to save.
    fn unsaved_ms(&self, member: &Node) -> u64 {
        let down_ms = self.answer_of(member).map_or(&[][..], |(answer, _)| &answer.down_ms);
        down_ms.iter().find(|(id, _)| *id == member.id).map_or(0, |it| it.1)
    }

    fn verdict_of(&self, voter: &Node) -> Option<Verdict> {
        let answer = self.answer_of(voter).map(|(answer, ..)| answer.verdict);
        answer.or(self.has_legacy_reply(voter).then_some(Verdict::Clear))
    }

    /// Returns what a majority says about this primary's claim.
    pub fn tally(&self, view: &View, now: Now) -> Verdict {
        let others = Vec::from_iter(view.voters().filter_map(|voter| self.verdict_of(&view.nodes[voter])));
        let own = view.verdict_on(view.me(), None, now);
        match succession::tally([&others[..], &[own]].concat(), view.quorum()) {
            Verdict::Elect if view.has_outside_quorum() => succession::tally(others, view.quorum()),
            verdict => verdict,
        }
    }

    /// Returns the voters that have replied, but cannot vote for a primary.
    pub fn legacy_voters(&self, view: &View) -> Vec<NodeIx> {
        view.voters().filter(|voter| self.has_legacy_reply(&view.nodes[*voter])).collect()
    }

    /// Returns for how long a majority has seen `member` down.
    pub fn down_ms(&self, view: &View, member: NodeIx, now: Now) -> u64 {
        let node = &view.nodes[member];
        let assumed = if node.has_failed() { node.sync.down_ms } else { 0 };
        let seen_by = |voter: NodeIx| match self.answer_of(&view.nodes[voter]) {
            _ if voter == member => None,
            _ if voter == view.me() => Some(node.sync.down_ms),
            Some((answer, ..)) => Some(answer.down_ms.iter().find(|(id, _)| *id == node.id).map_or(assumed, |it| it.1)),
            None => self.has_legacy_reply(&view.nodes[voter]).then_some(assumed),
        };
        let down_ms = succession::down_for_majority(view.voters().filter_map(seen_by).collect(), view.quorum());
        // An explicit wait covers machines that boot apart, so time in which this node was off too does not count.
        let down_ms = if view.startup_wait_ms().is_some() { down_ms.min(node.sync.down_ms) } else { down_ms };
        // A member that has just returned may not have reached the voters yet.
        node.link.filter(|_| node.is_answering(now)).map_or(down_ms, |link| down_ms.min(now.since(link.created)))
    }

    fn position_of(&self, view: &View, member: NodeIx) -> Option<Position> {
        let (node, primary) = (&view.nodes[member], view.shard_of(view.me()));
        let is_sibling = member != primary && primary != view.me();
        let (position, replicaof) = match self.answer_of(node) {
            Some((answer, replicaof)) => (answer.position?, replicaof),
            None if !self.has_legacy_reply(node) || node.report.is_some_and(|report| report.is_loading) => return None,
            // It cannot be elected, and its offset may mean nothing. A copy from files must not overwrite it.
            None if is_sibling && !node.terms().is_eligible => {
                return view.dataset.has_been_current().then(Position::default);
            }
            None => (view.position_of(member)?, node.replicaof().map(|primary| view.nodes[primary].id)),
        };
        (member == primary || replicaof == Some(view.nodes[primary].id)).then_some(position)
    }

    /// Decides whether this node may lead.
    pub fn decide(&self, view: &View, candidate: Candidate, now: Now) -> Decision<NodeIx> {
        let has_listened = view.own.followed_at.map_or(view.state.uptime_ms(now), |at| now.since(at)) > GRACE_MS;
        let describe = |member: NodeIx| {
            // A primary that answers is about to lose its FAIL flag, or to invite a successor. Its offset may also have restarted.
            let is_primary = member == view.shard_of(view.me());
            let position = self.position_of(view, member).filter(|_| !is_primary);
            // Under Redis's rules, the flag stays after a timeout, and only a failover ends the outage.
            let stays_failed =
                is_primary && uses_redis_rules(view) && view.nodes[member].sync.has_timed_out && view.has_stream();
            // A sibling that is cut off together with the primary goes on confirming writes until the short lease ends.
            let may_confirm = view.options().ack_replicas > 0 && view.options().has_short_lease();
            let may_confirm = may_confirm && !view.looks_crashed(member) && fell_silent_with_primary(view, member);
            let limit_ms = view.patience_ms().saturating_mul(1 + u64::from(may_confirm));
            let is_down = || self.down_ms(view, member, now) > limit_ms;
            // Only an operator can make Redis or Valkey take over from a restarted primary.
            let is_overdue = self.age_ms(now) > view.startup_wait_ms().unwrap_or(view.vote_timeout_ms());
            let needs_operator = candidate.is_incumbent && view.nodes[member].is_legacy() && is_overdue;
            let cannot_save = position.is_some() && self.unsaved_ms(&view.nodes[member]) > view.patience_ms();
            // Without a majority, nobody could serve in its place.
            let is_stuck = (cannot_save || has_listened && needs_operator) && self.has_quorum(view, now);
            let is_given_up = is_stuck || has_listened && (stays_failed || is_down());
            (member, Member { position, is_primary, is_given_up })
        };
        succession::decide(candidate, members(view).into_iter().map(describe))
    }

    /// Returns whether this node has newer data than a member that is recent enough to lead, and able to.
    pub fn is_ahead_of_eligible_member(&self, view: &View) -> bool {
        let eligible = members(view).into_iter().filter(|ix| view.nodes[*ix].terms().is_eligible);
        let mut positions = eligible.filter_map(|ix| self.position_of(view, ix));
        positions.any(|theirs| theirs != Position::default() && succession::outranks(view.position(), Some(theirs)))
    }
}

/// Spreads the polls of a large cluster.
pub fn interval_ms(view: &View) -> u64 {
    2 * view.state.size() as u64
}

/// Returns the other nodes that may have this shard's data, and may lead it.
pub fn members(view: &View) -> Vec<NodeIx> {
    let electable = view.shard_members().filter(|ix| !view.nodes[*ix].flags().any(NodeFlags::NO_FAILOVER));
    electable.chain(view.myself().replicaof()).collect()
}

/// Returns whether `member` is a sibling of this replica that has not been down for much longer than their primary.
pub fn fell_silent_with_primary(view: &View, member: NodeIx) -> bool {
    let Some(primary) = view.myself().replicaof().filter(|primary| *primary != member) else { return false };
    view.nodes[member].sync.down_ms <= view.nodes[primary].sync.down_ms.saturating_add(UNANSWERED_MS)
}

/// Answers a question.
pub fn answer(view: &mut View, bus: &mut Bus, incoming: &Incoming<'_>, round: u64, ids: &[NodeId]) {
    let Incoming { link, header, now, .. } = *incoming;
    let Some(sender) = view.nodes.find(header.sender) else { return };
    let mut down_ms = Vec::from_iter(view.unsaved_ms(now).map(|ms| (view.myself().id, ms)));
    for id in ids {
        let Some(member) = view.nodes.find(*id).filter(|member| *member != view.me()) else { continue };
        down_ms.push((*id, view.nodes[member].sync.down_ms));
        if view.is_voter(view.me()) {
            // Start the timeout of a member that has gone silent.
            bus.ping_if_idle(view, member, now);
        }
    }
    down_ms.truncate(MAX_MEMBERS);
    if view.nodes[sender].terms().is_fenced
        && view.nodes[sender].replicaof() == Some(view.shard_of(view.me()))
        && view.myself().is_replica()
    {
        // The sender may be waiting for this replica to stand. Its FAIL flag takes effect only if this node can verify it.
        let primary = view.shard_of(view.me());
        view.nodes[primary].fail_received = Some(now);
    }
    // While this voter marks the sender FAIL, it may vote for a replica at any time. The next pong normally clears the flag.
    let may_vote = view.nodes[sender].has_failed() && !uses_redis_rules(view);
    let verdict = if may_vote { Verdict::Refuse } else { view.verdict_on(sender, Some(header), now) };
    let can_lead = view.myself().is_primary() || view.check_data().is_ok();
    let position = view.position().filter(|_| can_lead);
    let position = (!view.is_position_pending()).then(|| position.unwrap_or_default());
    let answer = Answer { verdict, position, down_ms };
    bus.send(view, &[link], view.packet(Poll::Answer(round, answer).into_body()));
}
