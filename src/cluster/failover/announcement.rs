//! The winner's side of `doubt.rs`: it announces its promotion before it accepts writes.
//!
//! **Invariant:** an elected primary accepts no write until a quorum has heard its claim. Until then, the former primary may
//! take a higher epoch, which would discard those writes. The simulator's fault sweep cuts the bus at each step of an election.

use super::doubt::STALLED_MS;
use super::election::Win;
use crate::Action;
use crate::gossip::Bus;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;

#[derive(Debug)]
pub struct Announcement {
    win: Win,
    /// The number of the last ping that lacked the claim.
    after_ping: u64,
    /// When writes resume in any case. By then, a primary that cannot reach a quorum has stopped serving.
    limit_ms: u64,
}

impl Announcement {
    /// Pauses writes, and pings the voters.
    pub fn begin(view: &mut View, bus: &mut Bus, win: Win, now: Now) -> Announcement {
        let limit_ms = now.mono_ms.saturating_add(view.vote_timeout_ms());
        view.own.is_announcing = true;
        view.pending.actions.push(Action::PauseWrites(Some(limit_ms.saturating_add(STALLED_MS))));
        let after_ping = bus.links.last_ping();
        let voters: Vec<NodeIx> = view.slots.owners().collect();
        voters.into_iter().for_each(|voter| bus.ping_again(view, voter, now));
        Announcement { win, after_ping, limit_ms }
    }

    /// Returns whether writes no longer have to wait, because they are either safe or rejected.
    pub fn poll(&self, view: &mut View, now: Now) -> bool {
        if !view.is_voter(view.me()) {
            return true;
        }
        let has_heard = |voter: &NodeIx| *voter == view.me() || view.nodes[*voter].reply.ping > self.after_ping;
        let is_heard = view.slots.owners().filter(has_heard).count() >= view.quorum();
        if !is_heard && now.mono_ms <= self.limit_ms {
            return false;
        }
        // The former primary has had time to take a higher epoch, and a reply can overtake the UPDATE that says so.
        let may_be_outbid =
            now.since(self.win.requested_at) > STALLED_MS && view.epochs().current() > self.win.last_epoch;
        if may_be_outbid || !is_heard {
            view.pending.publish |= view.state.rejoin(now);
        }
        true
    }
}
