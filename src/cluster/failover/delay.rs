//! The election delay, which lets the replica with the highest offset request votes first, and avoids split votes.
//!
//! A replica's *siblings* are the other replicas of its primary, and its *rank* is the number of siblings with a higher offset.
//! Redis waits 0.5 to 1 s, partly for FAIL to propagate, plus 1 s per rank; Valkey 9 scales this by the node timeout. Here FAIL
//! needs no time to propagate, because it precedes the vote request on the same link. The fixed delay is thus needed only in case
//! the primary is partitioned and still accepts writes. If the primary has crashed, or has stopped serving because its lease
//! expired, [`ElectionDelay::DEAD`] applies, which waits only for the siblings' offsets.
//!
//! If several primaries fail, their *shards* (each a primary with its replicas) hold elections one after another, in cyclic order
//! of the primaries' IDs. Every node receives each vote request, and the order starts after the shard that sent the latest one. A
//! shard waits one *turn*, a fixed time of at most `TURN_MS`, for each shard before it. It does not wait for their elections to
//! finish, so a stalled candidate cannot block the rest.

use crate::lease::promised_until;
use crate::nodes::{Node, NodeIx};
use crate::now::Now;
use crate::succession::outranks;
use crate::view::View;
use coreslot_contract::topology::NodeId;

/// The length of one shard's turn when several shards hold elections. It is long enough to persist and broadcast a vote request,
/// and exceeds the random part of the election delay. Valkey 9 uses 500 ms.
const TURN_MS: u64 = 50;
const FIRST_RETRY_MS: u64 = 250;

/// Another node's request for votes to replace `primary`.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub primary: NodeId,
    pub at: Now,
}

/// The components of the delay, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ElectionDelay {
    fixed: u64,
    /// The maximum jitter.
    random: u64,
    /// Added per sibling with a higher offset.
    rank: u64,
    /// Added per sibling with an equal offset and a lower ID.
    tie: u64,
    /// Added per failed shard whose turn precedes this shard's.
    turn: u64,
    /// Added while a sibling has not reported its offset.
    unknown_offset: u64,
}

impl ElectionDelay {
    /// Source: Redis 7.0 `clusterHandleSlaveFailover`.
    const REDIS: ElectionDelay =
        ElectionDelay { fixed: 500, random: 500, rank: 1000, tie: 0, turn: 0, unknown_offset: 0 };
    /// The delays for a primary that is known to have stopped serving.
    const DEAD: ElectionDelay =
        ElectionDelay { fixed: 15, random: 35, rank: 200, tie: 100, turn: TURN_MS, unknown_offset: 150 };

    /// Scales Redis's delays to the node timeout. Source: Valkey 9 `clusterHandleReplicaFailover`.
    fn scaled(node_timeout_ms: u64) -> ElectionDelay {
        let unit = (node_timeout_ms / 30).clamp(1, ElectionDelay::REDIS.fixed);
        let turn = TURN_MS.min(unit);
        ElectionDelay {
            fixed: unit,
            random: turn.div_ceil(2),
            rank: 2 * unit,
            tie: turn.max(unit / 5),
            turn,
            unknown_offset: unit,
        }
    }

    /// Shortens the fixed delay for a retry.
    fn for_retry(self) -> ElectionDelay {
        ElectionDelay { fixed: self.fixed.min(ElectionDelay::DEAD.fixed), ..self }
    }

    /// Caps `fixed`, `rank` and `unknown_offset` at their values in `other`. The remaining components are not capped, because
    /// they prevent split votes.
    fn capped_at(self, other: ElectionDelay) -> ElectionDelay {
        ElectionDelay {
            fixed: self.fixed.min(other.fixed),
            rank: self.rank.min(other.rank),
            unknown_offset: self.unknown_offset.min(other.unknown_offset),
            ..self
        }
    }
}

/// Returns how long to wait for votes before retrying. With `fast_failover`, the timeout starts short and doubles on each retry,
/// up to Redis's value of four node timeouts. Early retries recover from lost packets and from elections that shared an epoch.
pub fn retry_ms(view: &View, retries: u32) -> u64 {
    let slow = view.vote_timeout_ms().saturating_mul(2);
    let fast = FIRST_RETRY_MS.saturating_mul(1 << retries.min(32));
    if view.options().fast_failover { fast.min(slow) } else { slow }
}

/// Orders this replica among all candidates.
pub struct Ranking<'a> {
    pub view: &'a View,
    pub last_request: Option<Request>,
}

impl Ranking<'_> {
    /// Returns the monotonic time at which to request votes.
    pub fn election_time(&self, primary: NodeIx, began: Now, jitter: u64, retries: u32, now: Now) -> u64 {
        if primary == self.view.me() {
            // A primary has no sibling to wait for. A growing random delay keeps many of them from sharing an epoch.
            return began.mono_ms + jitter % (FIRST_RETRY_MS << retries.min(5)) / 2;
        }
        let delays = self.delays(primary);
        let delays = if retries > 0 && self.view.options().fast_failover { delays.for_retry() } else { delays };
        let unknown_offset = if self.all_offsets_known(primary, began) { 0 } else { delays.unknown_offset };
        let own = began.mono_ms.saturating_add(delays.fixed + jitter % delays.random + unknown_offset);
        let turn = match self.last_request(now).filter(|_| delays.turn > 0) {
            None => 0,
            // A sibling has requested votes and is about to be elected, so give it one rank delay to finish.
            Some(last) if last.primary == self.view.nodes[primary].id => last.at.mono_ms + delays.rank,
            Some(last) => last.at.mono_ms,
        };
        // Add the rank delays last, so that siblings keep their order even after waiting for their shard's turn.
        own.max(turn).max(promised_until(self.view, primary))
            + delays.turn * self.turns_before(primary, delays.fixed, now)
            + delays.tie * self.tie_rank(primary)
            + delays.rank * self.rank_among_replicas(primary)
    }

    fn last_request(&self, now: Now) -> Option<Request> {
        self.last_request.filter(|last| now.since(last.at) < self.view.vote_timeout_ms())
    }

    fn delays(&self, primary: NodeIx) -> ElectionDelay {
        if !self.view.options().fast_failover {
            return ElectionDelay::REDIS;
        }
        let scaled = ElectionDelay::scaled(self.view.options().node_timeout_ms);
        if self.view.looks_crashed(primary) || self.view.nodes[primary].terms().lapses {
            ElectionDelay::DEAD.capped_at(scaled)
        } else {
            scaled
        }
    }

    /// Counts the siblings with newer data.
    pub fn rank_among_replicas(&self, primary: NodeIx) -> u64 {
        self.competitors(primary).filter(|(ix, _)| outranks(self.view.position_of(*ix), self.view.position())).count()
            as u64
    }

    /// Counts the siblings with equal data and a lower ID.
    fn tie_rank(&self, primary: NodeIx) -> u64 {
        let own = self.view.position();
        let is_tied = |theirs| !outranks(theirs, own) && !outranks(own, theirs);
        let tied = self.competitors(primary).filter(|(ix, _)| is_tied(self.view.position_of(*ix)));
        tied.filter(|(_, node)| node.id < self.view.myself().id).count() as u64
    }

    /// Returns whether every reachable sibling has reported its offset since `asked`.
    fn all_offsets_known(&self, primary: NodeIx, asked: Now) -> bool {
        let has_reported = |node: &Node| node.data_received.is_some_and(|at| at.mono_ms >= asked.mono_ms);
        self.competitors(primary).all(|(_, node)| node.has_failed() || node.is_suspected() || has_reported(node))
    }

    fn competitors(&self, primary: NodeIx) -> impl Iterator<Item = (NodeIx, &Node)> {
        self.view.nodes.replicas_of(primary).filter(|(_, node)| !node.is_myself() && node.is_electable())
    }

    /// Counts the failed shards that are ready for an election and whose turn precedes this shard's.
    fn turns_before(&self, primary: NodeIx, fixed: u64, now: Now) -> u64 {
        let last = self.last_request(now).map(|last| last.primary);
        let position = |ix: NodeIx| {
            let id = self.view.nodes[ix].id;
            (last.is_some_and(|last| id <= last), id)
        };
        let recent = fixed.saturating_sub(TURN_MS)..self.view.vote_timeout_ms();
        let goes_first = |ix: &NodeIx| {
            let node = &self.view.nodes[*ix];
            let waits = node.has_failed() && node.failed_at.is_some_and(|at| recent.contains(&now.since(at)));
            waits && position(*ix) < position(primary)
        };
        let has_candidate = |ix: &NodeIx| self.view.nodes.replicas_of(*ix).any(|(_, node)| node.is_electable());
        self.view.slots.owners().filter(goes_first).filter(has_candidate).count() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crash_delay_does_not_exceed_timeout_delay() {
        for node_timeout_ms in [0, 50, 500, 2000, 15_000, 1_000_000] {
            let scaled = ElectionDelay::scaled(node_timeout_ms);
            let dead = ElectionDelay::DEAD.capped_at(scaled);
            assert!(dead.fixed + dead.random <= 50 && dead.random > 0, "{node_timeout_ms}");
            assert!(scaled.fixed <= ElectionDelay::REDIS.fixed && scaled.rank <= ElectionDelay::REDIS.rank);
            assert!(
                dead.random < dead.turn.min(dead.tie) && scaled.random <= scaled.turn.min(scaled.tie),
                "jitter must not change the order"
            );
        }
    }
}
