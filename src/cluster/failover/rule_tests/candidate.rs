//! A replica's eligibility, fence and election.

use super::*;
use crate::failover::delay::{Ranking, Request};
use crate::failover::election::{Blocker, Election, Step};
use crate::failover::eligibility::{Ineligible, primary_to_replace};
use crate::failover::manual::Mode;
use crate::position::{Label, ShardHash};

fn failover_of(view: &mut View, facts: &Facts) -> Failover {
    let mut failover = Failover::default();
    if facts.has("@coordinated") {
        failover.manual.start(view, Mode::Coordinated, NOW);
    }
    if facts.has("@invited") {
        failover.manual.accept_invitation(view, 0, NOW);
    }
    failover
}

/// Returns an election that has just requested votes.
fn requesting(view: &mut View) -> Election {
    let mut election = Election::default();
    view.own.may_lead = true;
    election.schedule(view, NodeIx(0), 0, ago(5000));
    assert_eq!(election.poll(view, NodeIx(0), NOW), Ok(Step::RequestVotes(1)));
    election
}

#[test]
fn a_replica_that_has_not_reached_its_new_primary_can_replace_it() {
    let rows = [
        (true, "@after=175000, @after=175001 any_age, -@followed any_age"),
        (false, "@after=175001, -@followed, -0:failed, -@labelled"),
    ];
    check("me=3 034:shard=0 0:failed offset=5 @labelled @followed", &rows, |view, _, facts| {
        let label = Label { shard: ShardHash::of(view.myself().shard_id()), term: Term::default() };
        let id = if facts.has("@labelled") { format!("{:014}{label}", 0) } else { String::new() };
        view.set_data_status(DataStatus { replication_id: &id, ..DataStatus::default() });
        if facts.has("@followed") {
            view.track_dataset();
        }
        view.replication = view.replication.without_link();
        view.own.clock = Some(facts.now());
        view.is_eligible()
    });
}

#[test]
fn the_delay_orders_the_candidates() {
    let rows = [
        (500, "slow_failover @retries=1, slow_failover @request=0, slow_failover 0:crashed"),
        (500, "3:offset=6 3:no_failover, me=3 4:offset=5, 4:follows=1 0:failed"),
        (500, "4:follows=1 0:failed=500 @request=0"),
        (15, "@retries=1, 0:lapses, 0:crashed 0:promised=900"),
        (550, "4:follows=1 0:failed=500, 4:follows=1 0:failed=500 @request=0 @age=30000"),
        (600, "3:offset=5, 3:offset=6"),
        (900, "0:promised=900"),
        (250, "0:crashed @request=0"),
        (115, "3:offset=5 @retries=1"),
        (1500, "3:offset=6 slow_failover @retries=1"),
    ];
    check("me=4 offset=5", &rows, |view, _, facts| {
        let request = Request { primary: view.nodes[facts.node("@request")].id, at: ago(facts.get("@age")) };
        let ranking = Ranking { view, last_request: facts.has("@request").then_some(request) };
        ranking.election_time(view.shard_of(view.me()), NOW, 0, facts.get("@retries") as u32, NOW) - NOW.mono_ms
    });
}

#[test]
fn votes_are_requested_once_nothing_blocks_the_election() {
    let rows = [
        (Ok(Step::RequestVotes(1)), "-may_lead forced"),
        (Ok(Step::Schedule), "@primary=1"),
        (Ok(Step::Wait), "@after=499"),
        (Err(Blocker::NotInSync), "-may_lead"),
        (Err(Blocker::Ineligible(Ineligible::NoData)), "no_data"),
    ];
    check("me=3 may_lead @after=500", &rows, |view, _, facts| {
        let mut election = Election::default();
        election.schedule(view, NodeIx(0), 0, NOW);
        election.poll(view, facts.node("@primary"), facts.now())
    });
}

#[test]
fn only_a_delayed_election_sets_a_timer() {
    let rows = [(Some(after(500)), ""), (Some(NOW), "forced"), (None, "@behind")];
    check("me=3", &rows, |view, _, facts| {
        let mut election = Election::default();
        election.schedule(view, NodeIx(0), 0, NOW);
        if facts.has("@behind") {
            assert_eq!(election.poll(view, NodeIx(0), NOW), Err(Blocker::NotInSync));
        }
        election.wake_at().map(at)
    });
}

#[test]
fn a_request_expires_and_is_retried() {
    let rows = [
        (Ok(Step::Wait), "slow_failover @after=251, slow_failover @after=30001"),
        (Ok(Step::Schedule), "@after=251, slow_failover @after=60001"),
    ];
    check("me=3", &rows, |view, _, facts| requesting(view).poll(view, NodeIx(0), facts.now()));
}

#[test]
fn a_blocked_candidate_withdraws_and_forgets_its_backoff() {
    check("me=3", &[(0, "")], |view, _, _| {
        let mut election = requesting(view);
        view.own.may_lead = false;
        assert_eq!(election.poll(view, NodeIx(0), NOW), Ok(Step::Schedule));
        election.schedule(view, NodeIx(0), 0, NOW);
        assert_eq!(election.poll(view, NodeIx(0), NOW), Err(Blocker::NotInSync));
        election.tries()
    });
}

#[test]
fn a_retry_keeps_votes_that_cannot_be_requested_again() {
    let rows = [(false, "forced @primary=1"), (true, "forced, 1:foreign")];
    check("me=3", &rows, |view, _, facts| {
        requesting(view).schedule(view, facts.node("@primary"), 0, NOW);
        view.own.is_candidate
    });
}

#[test]
fn an_election_repeats_a_recent_failure() {
    let rows = [("0124", ""), ("", "0:failed=15001, slow_failover, -may_lead, -0:failed forced")];
    check("me=3 may_lead 0:failed 0:replied", &rows, |view, bus, _| {
        let mut failover = Failover::default();
        failover.elect(view, bus, &Default::default(), NOW);
        failover.elect(view, bus, &Default::default(), after(1100));
        sent(view, MessageKind::Fail)
    });
}

#[test]
fn an_election_briefly_awaits_the_answer_of_a_sibling() {
    let rows = [(false, "@after=150"), (true, "@after=151, 4:unlinked, 4:silent=1001, 4:foreign 4:answered, forced")];
    check("me=3 may_lead 0:failed", &rows, |view, bus, facts| {
        let mut failover = Failover::default();
        failover.survey.restart(bus, NOW);
        failover.elect(view, bus, &Default::default(), facts.now());
        failover.election.wake_at().is_some() || view.own.is_candidate
    });
}

#[test]
fn an_epoch_is_fsynced_unless_the_election_is_urgent() {
    check("me=3 may_lead 0:failed 0:replied", &[(false, ""), (true, "slow_failover, @forced")], |view, bus, facts| {
        let mut failover = Failover::default();
        if facts.has("@forced") {
            failover.manual.start(view, Mode::Forced, NOW);
        }
        failover.elect(view, bus, &Default::default(), NOW);
        failover.elect(view, bus, &Default::default(), after(1100));
        view.pending.save
    });
}

#[test]
fn votes_for_a_manual_failover_count_only_until_its_deadline() {
    let rows = [((true, 1), ""), ((false, 0), "@after=5001")];
    check("me=3 0:failed 0:replied", &rows, |view, bus, facts| {
        let mut failover = Failover::default();
        failover.manual.start(view, Mode::Forced, NOW);
        failover.elect(view, bus, &Default::default(), NOW);
        (1..3).for_each(|voter| failover.election.record_vote(view, NodeIx(voter), 1));
        (failover.elect(view, bus, &Default::default(), facts.now()), view.myself().config_epoch())
    });
}

#[test]
fn a_replica_replaces_a_failed_primary_with_slots() {
    let rows = [
        (Some(NodeIx(0)), "-0:failed forced"),
        (None, "-0:failed, no_failover, stopping, 0:empty, me=1 1:listed_under=0"),
    ];
    check("me=3 0:failed", &rows, |view, _, _| primary_to_replace(view));
}

#[test]
fn a_peer_may_be_elected_unless_there_is_evidence_against_it() {
    let rows = [(true, "3:failed, 3:silent=200000"), (false, "3:crashed, 3:no_address, 3:failed 3:silent=200000")];
    check("", &rows, |view, _, _| view.may_be_elected(NodeIx(3), NOW));
}

#[test]
fn acknowledgements_count_only_without_a_fence() {
    let rows = [(true, ""), (false, "me=0, 0:failed, no_failover, forced")];
    check("me=3", &rows, |view, _, _| Failover::default().acknowledgements_count(view));
}

#[test]
fn the_primary_is_asked_to_pause_until_it_has_paused() {
    let rows = [("0", "@after=2500"), ("", "-@coordinated, @from=0, @after=2501")];
    check("me=3 @coordinated @from=1", &rows, |view, bus, facts| {
        let mut failover = failover_of(view, facts);
        let mut header = facts.header(view);
        header.message_flags.paused = true;
        failover.manual.header_received(view, &header);
        (0..3).for_each(|node| failover.request_pause(view, bus, NodeIx(node), facts.now()));
        sent(view, MessageKind::ManualFailoverStart)
    });
}

#[test]
fn a_foreign_primary_learns_the_role_of_its_replica_before_a_manual_failover() {
    check("me=3 @coordinated", &[("", ""), ("0", "0:foreign")], |view, bus, facts| {
        failover_of(view, facts).request_pause(view, bus, NodeIx(0), NOW);
        sent(view, MessageKind::Pong)
    });
}

#[test]
fn an_invitation_does_not_restart_a_failover_that_can_succeed() {
    let rows = [("0", "@coordinated"), ("", "forced, @invited")];
    check("me=3", &rows, |view, bus, facts| {
        failover_of(view, facts).take_over(view, bus, NodeIx(0), NOW);
        sent(view, MessageKind::Ping)
    });
}

#[test]
fn only_a_connected_and_idle_replica_accepts_a_step_down() {
    let rows = [(true, ""), (false, "-link_up, stopping, 0:crashed, manual")];
    check("me=3 link_up", &rows, |view, _, _| view.accept_step_down(NodeIx(0)));
}
