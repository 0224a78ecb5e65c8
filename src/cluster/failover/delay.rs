//! How long a replica waits before it asks for votes.
//!
//! The wait lets the word spread that the primary has failed, lets better replicas go first (their rank is lower), and
//! keeps two replicas from asking in the same epoch, which splits the votes.
//!
//! Redis waits half a second to one second, plus one for each rank. Valkey 9 scales that with the node timeout. We
//! need not wait for the word at all: FAIL is sent to every voter over the same link just before the request. What is
//! left is the doubt whether the primary is dead, or only out of reach and still takes writes until its own timeout is
//! over. If its process has crashed (`gossip/crash.rs`) or its lease has lapsed, nothing can be lost by hurrying, and
//! [`ElectionDelay::DEAD`] waits only for the other replicas to tell their offsets: they are asked, and one that has
//! not answered yet is waited for a little longer.
//!
//! Where many primaries fail at once, their replicas go in turns, in the ring of the primaries' ids from the one on whose
//! replica was last heard to ask. Every node hears every request, so that all have the same place in mind. The next in
//! the ring asks as soon as it has heard the one before: a request a message's time, each in an epoch of its own. Whoever
//! comes after it waits a turn for each place between, lest one that does not ask holds up all.
//!
//! ```text
//!  failed: A B C D     A asks          B hears it, asks      C was slow: D asks a turn after B
//!  turns to wait:      B 0, C 1, D 2   C 0, D 1
//! ```

use crate::cluster::lease::promised_until;
use crate::cluster::nodes::{Node, NodeIx};
use crate::cluster::now::Now;
use crate::cluster::view::View;
use crate::contract::topology::NodeId;
use std::collections::BTreeSet;

/// How long one waits whose turn it would be if another did not go first: the other's request is saved, and has reached
/// everybody with its epoch, by then. What chance adds to a wait is less. Valkey 9 waits half a second for each other failed
/// primary, which is half a minute when 50 are lost at once.
const TURN_MS: u64 = 50;
const FIRST_RETRY_MS: u64 = 250;

/// A request for votes of another node's.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub primary: NodeId,
    pub at: Now,
}

/// Milliseconds of each part of the wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ElectionDelay {
    fixed: u64,
    /// At most, at random.
    random: u64,
    /// For each replica of the same primary that has more of its data.
    rank: u64,
    /// For each replica of the same primary that has as much of its data, and a smaller id. Of two that ask at about the
    /// same time neither may get a majority, and voters are bound to their choice for long.
    tie: u64,
    /// For each other primary whose replicas go first.
    turn: u64,
    /// If another replica has not told yet how much it has.
    silence: u64,
}

impl ElectionDelay {
    /// Source: Redis 7.0 `clusterHandleSlaveFailover`.
    const REDIS: ElectionDelay = ElectionDelay { fixed: 500, random: 500, rank: 1000, tie: 0, turn: 0, silence: 0 };
    /// The primary is known to have stopped serving.
    const DEAD: ElectionDelay =
        ElectionDelay { fixed: 15, random: 35, rank: 200, tie: 100, turn: TURN_MS, silence: 150 };

    /// Redis's at the default node timeout or above, faster below. Source: Valkey 9 `clusterHandleReplicaFailover`.
    fn scaled(node_timeout_ms: u64) -> ElectionDelay {
        let unit = (node_timeout_ms / 30).clamp(1, ElectionDelay::REDIS.fixed);
        let turn = TURN_MS.min(unit);
        ElectionDelay {
            fixed: unit,
            random: turn.div_ceil(2),
            rank: 2 * unit,
            tie: turn.max(unit / 5),
            turn,
            silence: unit,
        }
    }

    /// Returns when votes were asked for in vain: what the fixed wait is for was waited for the first time.
    fn again(self) -> ElectionDelay {
        ElectionDelay { fixed: self.fixed.min(ElectionDelay::DEAD.fixed), ..self }
    }

    /// These waits, but none longer than the other's; what keeps elections apart stays as it is.
    fn at_most(self, other: ElectionDelay) -> ElectionDelay {
        ElectionDelay {
            fixed: self.fixed.min(other.fixed),
            rank: self.rank.min(other.rank),
            silence: self.silence.min(other.silence),
            ..self
        }
    }
}

/// Returns the retry timeout, which doubles up to Redis's four node timeouts. Early retries recover from lost packets
/// and from elections that shared an epoch.
pub fn retry_ms(view: &View, earlier: u32) -> u64 {
    let slow = view.vote_timeout_ms().saturating_mul(2);
    let fast = FIRST_RETRY_MS.saturating_mul(1 << earlier.min(32));
    if view.options.fast_failover { fast.min(slow) } else { slow }
}

/// Orders this replica among all candidates.
pub struct Ranking<'a> {
    pub view: &'a View,
    pub last_request: Option<Request>,
}

impl Ranking<'_> {
    /// Returns when to ask for votes, as of now, by the monotonic clock; `dice` is what chance gave this election,
    /// which began at that time after so many in vain.
    pub fn election_time(&self, primary: NodeIx, began: Now, dice: u64, earlier: u32, now: Now) -> u64 {
        let pace = self.pace(primary);
        let pace = if earlier > 0 && self.view.options.fast_failover { pace.again() } else { pace };
        let silence = if self.all_replicas_have_told(primary, began) { 0 } else { pace.silence };
        let own = began.mono_ms.saturating_add(pace.fixed + dice % pace.random + silence);
        let turn = match self.last_request(now).filter(|_| pace.turn > 0) {
            None => 0,
            // Another replica of this primary is about to be elected.
            Some(last) if last.primary == self.view.nodes[primary].id => last.at.mono_ms + pace.rank,
            Some(last) => last.at.mono_ms,
        };
        // Who comes behind another replica does so in its primary's turn, too.
        own.max(turn).max(promised_until(self.view, primary))
            + if self.stands_back(primary, earlier) { 2 * retry_ms(self.view, earlier) } else { 0 }
            + pace.turn * self.turns_before(primary, pace.fixed, now)
            + pace.tie * self.place_among_equals(primary)
            + pace.rank * self.rank_among_replicas(primary)
    }

    /// Returns whether this replica, having asked in vain, leaves the next try to a better one: they may have split the votes.
    fn stands_back(&self, primary: NodeIx, earlier: u32) -> bool {
        const TRIES: u32 = 4;
        let better = || self.rank_among_replicas(primary) + self.place_among_equals(primary);
        self.view.options.fast_failover && (1..=TRIES).contains(&earlier) && better() > 0
    }

    /// The last one, unless it is of another failure.
    fn last_request(&self, now: Now) -> Option<Request> {
        self.last_request.filter(|last| now.since(last.at) < self.view.vote_timeout_ms())
    }

    fn pace(&self, primary: NodeIx) -> ElectionDelay {
        if !self.view.options.fast_failover {
            return ElectionDelay::REDIS;
        }
        let scaled = ElectionDelay::scaled(self.view.options.node_timeout_ms);
        if self.view.looks_crashed(primary) || self.view.nodes[primary].terms().lapses {
            ElectionDelay::DEAD.at_most(scaled)
        } else {
            scaled
        }
    }

    /// Returns how many replicas of `primary` that could take over have more of its data than this one.
    pub fn rank_among_replicas(&self, primary: NodeIx) -> u64 {
        let offset = self.view.replication.offset;
        self.rivals(primary).filter(|node| node.replication_offset > offset).count() as u64
    }

    /// Returns how many of them have as much as this one and go first, lest two ask in one epoch.
    fn place_among_equals(&self, primary: NodeIx) -> u64 {
        let (offset, id) = (self.view.replication.offset, self.view.myself().id);
        self.rivals(primary).filter(|node| node.replication_offset == offset && node.id < id).count() as u64
    }

    /// Returns whether all others of them that are there have been heard since they were asked. What they told before is older
    /// than what the primary sent last.
    fn all_replicas_have_told(&self, primary: NodeIx, asked: Now) -> bool {
        let has_told = |node: &Node| node.data_received.is_some_and(|at| at.mono_ms >= asked.mono_ms);
        self.rivals(primary).all(|node| node.has_failed() || node.is_suspected() || has_told(node))
    }

    /// The other replicas of `primary` that could take over.
    fn rivals(&self, primary: NodeIx) -> impl Iterator<Item = &Node> {
        let replicas = self.view.nodes.replicas_of(primary).map(|(_, node)| node);
        replicas.filter(|node| !node.is_myself() && node.is_electable())
    }

    /// Returns how many other primaries have failed whose replicas go first: those that can ask by now, and come before
    /// in the ring that begins after the last request.
    fn turns_before(&self, primary: NodeIx, fixed: u64, now: Now) -> u64 {
        let last = self.last_request(now).map(|last| last.primary);
        let place = |ix: NodeIx| {
            let id = self.view.nodes[ix].id;
            (last.is_some_and(|last| id <= last), id)
        };
        let recent = fixed.saturating_sub(TURN_MS)..self.view.vote_timeout_ms();
        let goes_first = |ix: &NodeIx| {
            let node = &self.view.nodes[*ix];
            let waits = node.has_failed() && node.failed_at.is_some_and(|at| recent.contains(&now.since(at)));
            waits && self.view.slots.count(*ix) > 0 && place(*ix) < place(primary)
        };
        let candidates = self.view.nodes.iter().map(|(_, node)| node).filter(|node| node.is_electable());
        let primaries: BTreeSet<NodeIx> = candidates.filter_map(|node| node.replicaof).filter(goes_first).collect();
        primaries.len() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_death_is_never_waited_for_longer_than_a_doubtful_one() {
        for node_timeout_ms in [0, 50, 500, 2000, 15_000, 1_000_000] {
            let scaled = ElectionDelay::scaled(node_timeout_ms);
            let dead = ElectionDelay::DEAD.at_most(scaled);
            assert!(dead.fixed + dead.random <= 50 && dead.random > 0, "{node_timeout_ms}");
            assert!(scaled.fixed <= ElectionDelay::REDIS.fixed && scaled.rank <= ElectionDelay::REDIS.rank);
            assert!(
                dead.random < dead.turn.min(dead.tie) && scaled.random <= scaled.turn.min(scaled.tie),
                "chance does not change who goes first"
            );
        }
    }
}
