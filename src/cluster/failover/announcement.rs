//! The winner's side of `doubt.rs`: it announces its promotion before it accepts writes.
//!
//! **Invariant:** an elected primary accepts no write while the former primary may still outbid it, which would discard those
//! writes. That needs replies from voters that have not heard the claim. The former primary's final question comes at least
//! `STALLED_MS` after the election began, and raises the current epoch. So a quorum that answers the claim sooner, or in the
//! election's epoch, rules it out. The simulator's fault sweep cuts the bus at each step of an election.

use super::doubt::{FRESH_MS, STALLED_MS};
use super::election::Win;
use crate::Action;
use crate::gossip::Bus;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use coreslot_contract::topology::{DownReason, NodeId};

/// The time in which the former primary can act on its final question, and announce that.
const OUTBID_MS: u64 = FRESH_MS + STALLED_MS;

#[derive(Debug)]
pub struct Announcement {
    win: Win,
    old: NodeId,
    /// The number of the last ping that lacked the claim.
    after_ping: u64,
    /// When a quorum had heard the claim.
    heard_at: Option<Now>,
    /// When writes resume in any case.
    limit_ms: u64,
}

impl Announcement {
    /// Pauses writes. `poll` must follow.
    pub fn begin(view: &mut View, bus: &Bus, old: NodeIx, win: Win, now: Now) -> Announcement {
        let limit_ms = now.mono_ms.saturating_add(view.vote_timeout_ms()).saturating_add(OUTBID_MS);
        view.own.is_announcing = true;
        view.pending.actions.push(Action::PauseWrites(Some(limit_ms.saturating_add(STALLED_MS))));
        Announcement { win, old: view.nodes[old].id, after_ping: bus.links.last_ping(), heard_at: None, limit_ms }
    }

    /// Pings the voters. Returns whether writes no longer have to wait, because they are either safe or rejected.
    pub fn poll(&mut self, view: &mut View, bus: &mut Bus, now: Now) -> bool {
        let old = view.nodes.find(self.old);
        if !view.is_voter(view.me()) || old.is_some_and(|old| view.nodes[old].replicaof() == Some(view.me())) {
            return true;
        }
        let is_silent = |voter: &NodeIx| *voter != view.me() && view.nodes[*voter].reply.ping <= self.after_ping;
        let silent: Vec<NodeIx> = view.slots.owners().filter(is_silent).collect();
        if view.slots.owners().count() - silent.len() < view.quorum() {
            silent.into_iter().for_each(|voter| bus.ping_if_idle(view, voter, now));
        } else {
            let is_in_time =
                now.since(self.win.requested_at) <= STALLED_MS || view.epochs().current() <= self.win.last_epoch;
            if is_in_time || old.is_some_and(|old| is_still_down(view, old, now)) {
                return true;
            }
            self.heard_at.get_or_insert(now);
        }
        let is_over = self.heard_at.is_some_and(|at| now.since(at) > OUTBID_MS)
            || view.state.down() == Some(DownReason::Minority)
            || now.mono_ms > self.limit_ms;
        if is_over {
            // A reply can overtake the UPDATE that reports a higher claim.
            view.pending.publish |= view.state.rejoin(now);
        }
        is_over
    }
}

/// Returns whether `node` has just refused a connection. If it starts now, its startup delay precedes its final question.
fn is_still_down(view: &View, node: NodeIx, now: Now) -> bool {
    let dialing = view.nodes[node].dialing;
    view.looks_crashed(node) && dialing.attempt.is_none() && dialing.last.is_some_and(|at| now.since(at) <= STALLED_MS)
}
