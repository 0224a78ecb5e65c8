//! The candidate's side of an election.
//!
//! ```text
//!  idle --primary FAIL--> Waiting --delay elapsed--> Requesting --quorum--> primary
//!    ^                      | ^                          |
//!    +---primary recovers---+ +------retry timeout-------+
//! ```

use super::delay::{Ranking, Request, retry_ms};
use super::eligibility::Ineligible;
use crate::nodes::NodeIx;
use crate::now::Now;
use crate::view::View;
use coreslot_contract::topology::NodeId;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct Election {
    attempt: Option<Attempt>,
    /// The last vote request received from any candidate.
    last_request: Option<Request>,
    last_logged: Option<Blocker>,
}

#[derive(Debug)]
struct Attempt {
    primary: NodeId,
    began: Now,
    jitter: u64,
    retries: u32,
    stage: Stage,
    /// The vote requests that can still win, oldest first.
    rounds: Vec<Round>,
}

#[derive(Debug)]
struct Round {
    epoch: u64,
    at: Now,
    voters: BTreeSet<NodeId>,
}

#[derive(Debug)]
enum Stage {
    /// `until` is the monotonic time at which to request votes. It is `u64::MAX` while the election is blocked, because
    /// another node may have newer data.
    Waiting { until: u64 },
    /// Votes were requested at this time.
    Requesting { at: Now },
}

/// What the caller must do next, and in which epoch.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    Wait,
    Schedule,
    RequestVotes(u64),
    Promote(u64),
}

/// Why an election cannot proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    #[error(transparent)]
    Ineligible(#[from] Ineligible),
    #[error(
        "This replica may lack writes of its primary or of another replica: waiting for that node to answer, take over or time \
         out. CLUSTER FAILOVER FORCE promotes it now."
    )]
    NotInSync,
}

impl Attempt {
    fn won_epoch(&self, view: &View) -> Option<u64> {
        self.rounds.iter().rfind(|round| round.voters.len() >= view.quorum()).map(|round| round.epoch)
    }
}

impl Election {
    /// Returns the epoch in which a quorum has voted, if any.
    pub fn won_epoch(&self, view: &View) -> Option<u64> {
        self.attempt.as_ref()?.won_epoch(view)
    }

    /// Advances the election to replace `primary`.
    pub fn poll(&mut self, view: &mut View, primary: NodeIx, now: Now) -> Result<Step, Blocker> {
        let manual = view.own.force_ack;
        if !manual && primary != view.me() {
            view.check_eligibility()?;
        }
        let attempt = self.attempt.as_mut().filter(|attempt| attempt.primary == view.nodes[primary].id);
        let Some(attempt) = attempt else { return Ok(Step::Schedule) };
        attempt.rounds.retain(|round| now.since(round.at) <= view.vote_timeout_ms());
        view.own.is_candidate = !attempt.rounds.is_empty();
        let may_lead = manual || view.own.may_lead;
        let won_epoch = attempt.won_epoch(view);
        if let Some(epoch) = won_epoch.filter(|_| may_lead) {
            return Ok(Step::Promote(epoch));
        }
        match &mut attempt.stage {
            Stage::Waiting { .. } if manual => {}
            Stage::Waiting { until } if !may_lead => {
                // Attempts that failed for a reason that is now known must not delay the next one.
                attempt.retries = 0;
                *until = u64::MAX;
                return Err(Blocker::NotInSync);
            }
            Stage::Waiting { until } => {
                let ranking = Ranking { view, last_request: self.last_request };
                *until = ranking.election_time(primary, attempt.began, attempt.jitter, attempt.retries, now);
                if now.mono_ms < *until {
                    return Ok(Step::Wait);
                }
            }
            Stage::Requesting { .. } if !may_lead && won_epoch.is_none() => return Ok(Step::Schedule),
            Stage::Requesting { at } if now.since(*at) > retry_ms(view, attempt.retries) => {
                return Ok(Step::Schedule);
            }
            Stage::Requesting { .. } => return Ok(Step::Wait),
        }
        let epoch = view.epochs().current().saturating_add(1);
        attempt.stage = Stage::Requesting { at: now };
        attempt.rounds.push(Round { epoch, at: now, voters: BTreeSet::new() });
        view.own.is_candidate = true;
        Ok(Step::RequestVotes(epoch))
    }

    /// Starts the delay of a new attempt. Returns whether it is a retry.
    pub fn schedule(&mut self, view: &mut View, primary: NodeIx, jitter: u64, now: Now) -> bool {
        let (id, manual) = (view.nodes[primary].id, view.own.force_ack);
        let previous = self.attempt.take().filter(|attempt| attempt.primary == id);
        let retries = previous.as_ref().map_or(0, |attempt| attempt.retries.saturating_add(1));
        // A retry normally withdraws the earlier requests, which frees their votes for other replicas. But Redis does not vote twice
        // within two node timeouts, and a manual failover has no time to outgrow slow voters.
        let keeps_votes = manual || view.slots.owners().any(|voter| view.nodes[voter].is_foreign());
        let rounds = previous.filter(|_| keeps_votes).map(|attempt| attempt.rounds).unwrap_or_default();
        let ranking = Ranking { view, last_request: self.last_request };
        let rank = ranking.rank(primary);
        let until = if manual { now.mono_ms } else { ranking.election_time(primary, now, jitter, retries, now) };
        log::warn!(
            "Start of election delayed for {} milliseconds (rank #{rank}, offset {}).",
            until.saturating_sub(now.mono_ms),
            view.reported_offset()
        );
        let stage = Stage::Waiting { until };
        self.attempt = Some(Attempt { primary: id, began: now, jitter, retries, stage, rounds });
        view.own.is_candidate = self.is_requesting();
        retries > 0
    }

    /// Counts a vote if its epoch equals the epoch of the request. Redis also accepts later epochs, but a vote for this attempt
    /// never carries one.
    pub fn record_vote(&mut self, view: &View, sender: NodeIx, vote_epoch: u64) {
        let mut rounds = self.attempt.iter_mut().flat_map(|attempt| &mut attempt.rounds);
        if let Some(round) = rounds.find(|round| round.epoch == vote_epoch)
            && view.is_voter(sender)
        {
            round.voters.insert(view.nodes[sender].id);
        }
    }

    pub fn record_request(&mut self, view: &View, candidate: NodeIx, now: Now) {
        if let Some(primary) = view.nodes[candidate].replicaof() {
            self.last_request = Some(Request { primary: view.nodes[primary].id, at: now });
        }
    }

    pub fn is_requesting(&self) -> bool {
        self.attempt.as_ref().is_some_and(|attempt| !attempt.rounds.is_empty())
    }

    pub fn wake_at(&self) -> Option<u64> {
        let Stage::Waiting { until } = self.attempt.as_ref()?.stage else { return None };
        (until != u64::MAX).then_some(until)
    }

    pub fn reset_backoff(&mut self) {
        if let Some(attempt) = &mut self.attempt {
            attempt.retries = 0;
        }
    }

    pub fn cancel(&mut self, view: &mut View) {
        (self.attempt, view.own.is_candidate) = (None, false);
    }

    /// Ends the election because there is no primary to replace.
    pub fn withdraw(&mut self, view: &mut View) {
        // Announce the withdrawal. Nodes that voted for this replica refuse its primary a leader lease (`lease.rs`) for as long
        // as they believe that their votes could still elect this replica.
        view.pending.announce |= self.is_requesting();
        self.cancel(view);
        self.last_logged = None;
    }

    pub fn log_blocker(&mut self, blocker: Blocker) {
        if self.last_logged.replace(blocker) != Some(blocker) {
            log::warn!("Currently unable to failover: {blocker}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{at, view_of};

    impl Election {
        pub fn tries(&self) -> u32 {
            self.attempt.as_ref().map_or(0, |attempt| attempt.retries + u32::from(self.is_requesting()))
        }

        pub fn votes(&self) -> usize {
            self.attempt.as_ref().and_then(|attempt| attempt.rounds.last()).map_or(0, |round| round.voters.len())
        }
    }

    #[test]
    fn promotion_needs_distinct_voters_in_the_requested_epoch() {
        let (view, mut election) = (&mut view_of(3), Election::default());
        view.own.force_ack = true;
        assert_eq!(election.poll(view, NodeIx(0), at(0)), Ok(Step::Schedule));
        election.schedule(view, NodeIx(0), 0, at(0));
        assert_eq!(election.poll(view, NodeIx(0), at(0)), Ok(Step::RequestVotes(1)));
        for (sender, epoch) in [(1, 1), (1, 1), (2, 2), (4, 1)] {
            election.record_vote(view, NodeIx(sender), epoch);
        }
        assert_eq!(election.poll(view, NodeIx(0), at(0)), Ok(Step::Wait));
        election.record_vote(view, NodeIx(2), 1);
        assert_eq!(election.poll(view, NodeIx(0), at(0)), Ok(Step::Promote(1)));
        assert!(view.own.is_candidate);
        election.withdraw(view);
        assert!(view.pending.announce && !view.own.is_candidate);
    }
}
