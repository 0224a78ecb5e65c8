//! Tells epochs that resharding has taken from epochs that may hide an election in this shard.
//!
//! Any new epoch invalidates a question of `doubt.rs`, so constant resharding would keep a returning primary down.
//!
//! **Invariant:** no node of this shard is elected during a *quiet period*. The voters that answer intersect every quorum. Either
//! all of them grant leases, which they do not after a vote against this primary, or all possible candidates have crashed. The fault
//! sweep stops the winner at each step of an election while other shards take epochs.

use super::doubt::{FRESH_MS, STALLED_MS};
use crate::now::Now;
use crate::view::View;

#[derive(Clone, Copy, Debug)]
pub struct QuietPeriod {
    since: Now,
    checked: Now,
}

impl QuietPeriod {
    /// Returns the period that lasts until now, if any. `earlier` is the result of the previous tick.
    pub fn observe(earlier: Option<QuietPeriod>, view: &View, now: Now) -> Option<QuietPeriod> {
        let is_unbroken = |period: &QuietPeriod| {
            now.since(period.checked) <= STALLED_MS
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
    let recent = || {
        let others = view.slots.owners().filter(|voter| *voter != view.me());
        others.filter_map(|voter| view.nodes[voter].lease.last_pong).filter(|pong| now.since(pong.at) <= FRESH_MS)
    };
    view.slots.owners().count() - recent().count() < view.quorum()
        && (recent().all(|pong| pong.is_grant) || view.shard_members().all(|member| view.looks_crashed(member)))
}
