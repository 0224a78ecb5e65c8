//! Tells epochs that resharding has taken from epochs that may hide an election in this shard.
//!
//! Any new epoch invalidates a question of `doubt.rs`, so constant resharding would keep a returning primary down.
//!
//! **Invariant:** a *quiet period* does not continue past a reply from a voter that has helped to elect a node of this shard, or
//! knows its claim. The voters that answer intersect every quorum. Either all of them grant leases, which such a voter does not, or
//! all possible candidates have crashed. The fault sweep stops the winner at each step of an election while other shards take epochs.

use crate::nodes::Pong;
use crate::now::Now;
use crate::view::View;

/// How long a voter's reply counts.
pub const RECENT_MS: u64 = 2000;
/// A period ends if this node has not run for this long.
const MAX_GAP_MS: u64 = 1000;

#[derive(Clone, Copy, Debug)]
pub struct QuietPeriod {
    since: Now,
    checked: Now,
}

impl QuietPeriod {
    /// Returns the period that lasts until now, if any. `earlier` is the result of the previous tick.
    pub fn observe(earlier: Option<QuietPeriod>, view: &View, now: Now) -> Option<QuietPeriod> {
        let is_unbroken = |period: &QuietPeriod| {
            now.since(period.checked) <= MAX_GAP_MS
                && view.own.vote_requested_at.is_none_or(|at| at.mono_ms < period.since.mono_ms)
        };
        let since = earlier.filter(is_unbroken).map_or(now, |period| period.since);
        is_quiet(view, now).then_some(QuietPeriod { since, checked: now })
    }

    pub fn includes(self, time: Now) -> bool {
        self.since.mono_ms <= time.mono_ms
    }
}

fn is_quiet(view: &View, now: Now) -> bool {
    let is_recent = |pong: &Pong| now.since(pong.at) <= RECENT_MS;
    let answering = || {
        let others = view.slots.owners().filter(|voter| *voter != view.me()).map(|voter| &view.nodes[voter]);
        others.filter_map(|node| Some((node, node.lease.last_pong.filter(is_recent)?)))
    };
    let intersects_quorums = |count: usize| view.slots.owners().count() - count < view.quorum();
    // Redis and Valkey grant no leases.
    let grants = || answering().filter(|(node, _)| !node.is_foreign()).map(|(_, pong)| pong.is_grant);
    intersects_quorums(grants().count()) && grants().all(|is_grant| is_grant)
        || intersects_quorums(answering().count()) && view.shard_members().all(|member| view.looks_crashed(member))
}
