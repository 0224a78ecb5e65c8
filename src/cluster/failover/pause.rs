//! The primary's side of a manual failover.
//!
//! **Invariant:** once a primary has reported its paused offset, it resumes writes only if no replica has won, or if a winner that
//! no voter has heard from can no longer take its slots. A timeout proves neither: the bus may have failed just after the election.

use super::doubt::{Doubt, Outcome};
use super::succession::can_catch_up;
use crate::Action;
use crate::gossip::Bus;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use coreslot_contract::topology::NodeId;

#[derive(Debug)]
pub struct Pause {
    requester: NodeId,
    /// The current epoch when the paused offset was first reported. An election raises it.
    reported_in: Option<u64>,
    /// Set once the timeout has passed.
    doubt: Option<Doubt>,
    /// When writes resume in any case. By then, a primary that cannot reach a quorum has stopped serving.
    limit_ms: u64,
}

impl Pause {
    /// Pauses writes for `requester`. `earlier` is a pause whose outcome is still open.
    pub fn begin(view: &mut View, requester: NodeIx, earlier: Option<&Pause>, deadline: u64) -> Pause {
        // Wait for the new pause to be confirmed, because the pause of an earlier attempt may have expired.
        view.replication.writes_paused = false;
        let limit_ms = deadline.saturating_add(view.vote_timeout_ms());
        let until = limit_ms.saturating_add(view.options().manual_failover_timeout_ms);
        view.pending.actions.push(Action::PauseWrites(Some(until)));
        let reported_in = earlier.and_then(|pause| pause.reported_in);
        Pause { requester: view.nodes[requester].id, reported_in, doubt: None, limit_ms }
    }

    pub fn requester(&self) -> NodeId {
        self.requester
    }

    pub fn reported_in(&self) -> Option<u64> {
        self.reported_in
    }

    /// Returns whether the timeout has passed, and the outcome is still open.
    pub fn is_settling(&self) -> bool {
        self.doubt.is_some()
    }

    /// Reports the paused offset, unless the requester's offset counts another history. An earlier release would mistake a higher
    /// one for having caught up.
    pub fn report(&mut self, view: &mut View, bus: &mut Bus, now: Now) {
        let Some(replica) = view.nodes.find(self.requester).filter(|_| view.replication.writes_paused) else { return };
        if view.position().is_some_and(|own| can_catch_up(view.position_of(replica), own)) {
            view.own.reports_pause = true;
            self.reported_in.get_or_insert(view.epochs().current());
        }
        bus.ping_again(view, replica, now);
    }

    /// Asks for the outcome after the timeout. Returns whether writes may resume.
    pub fn resolve(&mut self, view: &mut View, bus: &mut Bus, now: Now) -> bool {
        view.own.reports_pause = false;
        let Some(epoch) = self.reported_in.filter(|_| now.mono_ms <= self.limit_ms) else { return true };
        let doubt = self.doubt.get_or_insert(Doubt::since(epoch));
        doubt.carry_over(view, now);
        match doubt.outcome(view, now) {
            Outcome::NoWinner => true,
            // A winner that runs Redis, Valkey or 0.3 and is cut off serves its clients until the node timeout.
            Outcome::Unannounced if doubt.suspects(view).all(|replica| view.nodes[replica].has_failed()) => {
                doubt.outbid(view, bus, now)
            }
            _ => {
                doubt.ask(view, bus, now);
                false
            }
        }
    }
}
