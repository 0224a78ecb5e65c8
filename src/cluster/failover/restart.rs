//! A quick restart triggers no failure detection, so replicas would resynchronize from an empty or stale dataset. A restarted
//! primary therefore neither serves nor feeds a sync until it may lead (`succession.rs`). If a member of its shard is ahead, it
//! sends that member TAKE_OVER, which starts an election.

use super::Failover;
use super::survey::{GRACE_MS, Survey};
use crate::gossip::Bus;
use crate::now::Now;
use crate::succession::{Decision, Verdict};
use crate::view::View;
use crate::wire::Body;

const INVITATION_INTERVAL_MS: u64 = 1000;
const OVERRIDE: &str = "or run CONFIG SET cluster-startup-wait 0 here to serve the local dataset.";

#[derive(Debug, Default)]
pub struct Restart {
    /// Whether this node has loaded the snapshot of its shutdown, or the AOF that it was writing.
    has_complete_files: bool,
    /// Whether a majority has known of no rival at some time. Open votes for the invited member do not change that.
    is_cleared: bool,
    invited: Option<Now>,
}

impl Restart {
    pub fn new(has_complete_files: bool) -> Restart {
        Restart { has_complete_files, ..Restart::default() }
    }

    pub fn is_cleared(&self) -> bool {
        self.is_cleared
    }

    /// Returns whether to keep waiting.
    pub fn poll(&mut self, view: &mut View, bus: &mut Bus, survey: &mut Survey, now: Now) -> bool {
        if !view.leads(view.me()) || view.patience_ms() == 0 {
            return false;
        }
        let verdict = survey.tally(view, now);
        self.is_cleared |= verdict == Verdict::Clear;
        let has_listened = view.state.uptime_ms(now) > GRACE_MS && !survey.expects_answer(view, GRACE_MS, now);
        let mut candidate = Failover::candidate(view, self.has_complete_files && has_listened);
        if self.has_complete_files && !candidate.is_strict {
            // A member that reports only an offset would be ahead by its last PING.
            candidate.position.offset = u64::MAX;
        }
        match survey.decide(view, candidate, now) {
            // A member that was given up after its invitation may still win.
            Decision::Lead => {
                return self.invited.is_some_and(|at| now.since(at) <= view.options().manual_failover_timeout_ms);
            }
            Decision::Await(member) if has_listened => {
                let (node, limit_ms) = (&view.nodes[member], view.patience_ms());
                let message = format_args!(
                    "Waiting for node {node}, which may have newer data, until a majority of the primaries has seen it down \
                     for {limit_ms} ms. Start it, {OVERRIDE}"
                );
                survey.warn(message, now);
            }
            Decision::Await(_) => {}
            Decision::Yield(member) if view.nodes[member].is_foreign() => {
                survey.warn(
                    format_args!(
                        "Replica {} is ahead. Run CLUSTER FAILOVER FORCE on it, {OVERRIDE}",
                        view.nodes[member]
                    ),
                    now,
                );
            }
            Decision::Yield(member) => {
                let node = &view.nodes[member];
                let is_due = self.invited.is_none_or(|at| now.since(at) > INVITATION_INTERVAL_MS);
                let message = format_args!(
                    "Replica {node} is ahead: requesting a failover. If it does not take over, check its log and start a majority \
                     of the primaries, {OVERRIDE}"
                );
                survey.warn(message, now);
                if is_due && verdict != Verdict::Refuse && node.is_answering(now) {
                    self.invited = Some(now);
                    bus.send_to(view, member, Body::TakeOver);
                }
            }
        }
        true
    }
}
