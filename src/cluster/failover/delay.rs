//! The election delay, which avoids split votes. It does not choose the winner: only a node that may lead stands (`succession.rs`).
//!
//! A replica's *siblings* are the other replicas of its primary. Its *rank* is the number of siblings that go first, because they
//! have a higher offset, or the same offset and a lower ID. Redis waits 0.5 to 1 s, partly for FAIL to propagate, plus 1 s per rank;
//! Valkey 9 scales this by the node timeout. Here FAIL needs no time to propagate, because it precedes the vote request on the same
//! link. The fixed delay is thus needed only in case the primary is partitioned and still accepts writes.
//!
//! If several primaries fail, their *shards* (each a primary with its replicas) hold elections one after another, in cyclic order
//! of the primaries' IDs. Every node receives each vote request, and the order starts after the shard that sent the latest one. A
//! shard waits one *turn*, a fixed time, for each shard before it. It does not wait for their elections to finish,
//! so a stalled candidate cannot block the rest.

use crate::lease::promised_until;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::succession::outranks;
use crate::view::View;
use coreslot_contract::topology::NodeId;

const FIRST_RETRY_MS: u64 = 250;

/// Another node's request for votes to replace `primary`.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub primary: NodeId,
    pub at: Now,
}

/// The components of the delay, in milliseconds.
struct ElectionDelay {
    fixed: u64,
    /// The maximum jitter.
    random: u64,
    /// Added per rank. It exceeds the jitter.
    rank: u64,
    /// Added per failed shard whose turn precedes this shard's. It exceeds the jitter, and is long enough to persist and broadcast
    /// a vote request. Valkey 9 uses 500 ms.
    turn: u64,
}

impl ElectionDelay {
    /// Source: Redis 7.0 `clusterHandleSlaveFailover`.
    const REDIS: ElectionDelay = ElectionDelay { fixed: 500, random: 500, rank: 1000, turn: 0 };
    /// The delays for a primary that is known to have stopped serving.
    const DEAD: ElectionDelay = ElectionDelay { fixed: 15, random: 25, rank: 100, turn: 50 };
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
        let delays = self.delays(primary, retries);
        let own = began.mono_ms.saturating_add(delays.fixed + jitter % delays.random);
        let turn = match self.last_request(now).filter(|_| delays.turn > 0) {
            None => 0,
            // A sibling has requested votes and is about to be elected, so give it time to finish.
            Some(last) if last.primary == self.view.nodes[primary].id => last.at.mono_ms + FIRST_RETRY_MS,
            Some(last) => last.at.mono_ms,
        };
        // Add the rank delay last, so that siblings keep their order even after waiting for their shard's turn.
        own.max(turn).max(promised_until(self.view, primary))
            + delays.turn * self.turns_before(primary, &delays, now)
            + delays.rank * self.rank(primary)
    }

    fn last_request(&self, now: Now) -> Option<Request> {
        self.last_request.filter(|last| now.since(last.at) < self.view.vote_timeout_ms())
    }

    fn delays(&self, primary: NodeIx, retries: u32) -> ElectionDelay {
        if !self.view.options().fast_failover {
            return ElectionDelay::REDIS;
        }
        if retries > 0 || self.view.looks_crashed(primary) || self.view.nodes[primary].terms().lapses {
            return ElectionDelay::DEAD;
        }
        // Source: Valkey 9 `clusterHandleReplicaFailover`.
        let fixed =
            (self.view.options().node_timeout_ms / 30).clamp(ElectionDelay::DEAD.fixed, ElectionDelay::REDIS.fixed);
        ElectionDelay { fixed, ..ElectionDelay::DEAD }
    }

    /// Counts the siblings that go first.
    pub fn rank(&self, primary: NodeIx) -> u64 {
        let view = self.view;
        let siblings = view.nodes.replicas_of(primary).filter(|(_, node)| !node.is_myself() && node.is_electable());
        let first = siblings.filter(|(ix, node)| {
            let (theirs, own) = (view.position_of(*ix), view.position());
            outranks(theirs, own) || !outranks(own, theirs) && node.id < view.myself().id
        });
        first.count() as u64
    }

    /// Counts the failed shards that are ready for an election and whose turn precedes this shard's.
    fn turns_before(&self, primary: NodeIx, delays: &ElectionDelay, now: Now) -> u64 {
        let last = self.last_request(now).map(|last| last.primary);
        let position = |ix: NodeIx| {
            let id = self.view.nodes[ix].id;
            (last.is_some_and(|last| id <= last), id)
        };
        let recent = delays.fixed.saturating_sub(delays.turn)..self.view.vote_timeout_ms();
        let goes_first = |ix: &NodeIx| {
            let node = &self.view.nodes[*ix];
            let waits = node.has_failed() && node.failed_at.is_some_and(|at| recent.contains(&now.since(at)));
            waits && position(*ix) < position(primary)
        };
        let has_candidate = |ix: &NodeIx| self.view.nodes.replicas_of(*ix).any(|(_, node)| node.is_electable());
        self.view.slots.owners().filter(goes_first).filter(has_candidate).count() as u64
    }
}
