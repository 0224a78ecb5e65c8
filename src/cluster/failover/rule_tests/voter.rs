//! Votes and lease grants.

use super::*;
use crate::failover::vote::{Denial, Voter};
use crate::gossip::failure::{has_returned_early, mark_failed, must_keep_fail_flag};

fn vote(voter: &mut Voter, view: &mut View, facts: &Facts) -> Result<(), Denial> {
    let mut header = facts.header(view);
    if facts.has("@automatic") {
        header.flags = header.flags.with(NodeFlags::PRIMARY_FAILED);
    }
    voter.vote(view, &Lease::default(), facts.node("@from"), &header, facts.now())
}

#[test]
fn each_denial_has_its_cause() {
    let rows = [
        (Ok(()), "-0:failed @forced, 0:promised=5 0:crashed, 0:replied=1 @forced, 0:replied=1 @after=15001"),
        (Err(Denial::NoVoter), "1:empty"),
        (Err(Denial::RoleUnconfirmed), "rejoining"),
        (Err(Denial::AlreadyVoted(0)), "-current"),
        (Err(Denial::NoSlots), "3:primary"),
        (Ok(()), "-0:failed @forced @automatic 0:unlinked, -0:failed @forced @automatic 0:silent=3751"),
        (Ok(()), "-0:failed @forced @automatic slow_detection, -0:failed @forced @automatic 0:loading"),
        (Ok(()), "-0:failed @forced @automatic 0:timed_out, 0:crashed, -0:failed @from=0, lapsed"),
        (Err(Denial::PrimaryIsUp), "-0:failed, -0:failed @forced @automatic 0:silent=3750"),
        (Err(Denial::Leased(5)), "0:promised=5, 0:promised=5 0:crashed slow_detection"),
        (Err(Denial::NotInSync), "0:replied=1, 0:replied=1 @forced @automatic, 3:missed_restart"),
        (Err(Denial::NoLink), "3:unlinked"),
    ];
    check("me=1 current=1 0:failed 0:replied @from=3", &rows, |view, _, facts| {
        vote(&mut Voter::default(), view, facts)
    });
}

#[test]
fn among_foreign_nodes_a_primary_stays_failed_until_it_serves() {
    let rows = [
        (true, "-0:down 0:loading, -0:down slow_detection, -0:down 0:timed_out, -0:down 0:unlinked"),
        (false, "-0:down, -mixed, 34:no_failover, @after=30001"),
    ];
    check("me=1 mixed 0:failed 0:down", &rows, |view, _, facts| must_keep_fail_flag(view, NodeIx(0), facts.now()));
}

#[test]
fn only_the_last_outage_decides_whether_a_primary_has_returned_early() {
    let rows = [(true, "0:silent=15000"), (false, "0:silent=15001, 0:failed")];
    check("me=1 0:timed_out", &rows, |view, _, _| {
        mark_failed(view, NodeIx(0), NOW);
        view.nodes[NodeIx(0)].ping_sent = None;
        has_returned_early(view, NodeIx(0), NOW)
    });
}

#[test]
fn an_open_vote_excludes_the_rest_of_its_shard() {
    let rows = [
        (Err(Denial::Rival), "@from=0, @from=0 @after=99000, @after=99000, @epoch=1, @forced, 3:down_for=15000"),
        (Ok(()), "@from=3, @epoch=2, 3:down_for=15001, @from=0 3:down_for=15001, @from=2 @slots=2"),
        (Err(Denial::Rival), "4:listed_under=3 3:failed 3:replied"),
        (Ok(()), "@forced @after=30000, 4:foreign @after=30000"),
        (Err(Denial::Rival), "@from=2 @slots=02 0:epoch=1, @from=2 @slots=02 0:epoch=1 0:down_for=15001"),
    ];
    check("me=1 current=1 3:voted current=3 0:failed 0:replied @from=4", &rows, |view, _, facts| {
        vote(&mut Voter::default(), view, facts)
    });
}

#[test]
fn a_vote_is_closed_when_its_candidate_withdraws() {
    let rows = [
        (0, "3:foreign @after=30000, @epoch=2"),
        (1, "@epoch=2 @follows=4, 3:candidate, @from=4, @delayed, 3:foreign @after=29999"),
    ];
    check("me=1 current=1 3:voted @from=3", &rows, |view, _, facts| {
        let mut header = facts.header(view);
        header.extras.take_if(|_| facts.has("3:foreign"));
        view.close_ballot(&header, facts.now());
        view.ballots.candidates().count()
    });
}

#[test]
fn a_vote_is_void_after_a_later_claim_or_if_the_only_voter_gives_up() {
    let rows = [
        (1, "0:epoch=1, 2:epoch=2, 3:down_for=15001, 2:empty 3:down_for=15001, 12:empty 3:down_for=15000"),
        (0, "0:epoch=2, @redirect 2:epoch=2, 12:empty 3:down_for=15001"),
    ];
    check("me=1 current=1 3:voted", &rows, |view, _, facts| {
        if facts.has("@redirect") {
            view.redirect_ballots(NodeIx(0), NodeIx(2));
        }
        view.prune_ballots();
        view.ballots.candidates().count()
    });
}

#[test]
fn a_new_voter_assumes_a_vote_for_each_node_of_another_shard() {
    let rows = [(4, ""), (2, "me=0"), (0, "me=3, @loaded")];
    check("me=1", &rows, |view, _, facts| {
        if facts.has("@loaded") {
            view.restore_ballots(Default::default());
        }
        view.track_voter();
        view.ballots.candidates().count()
    });
}

#[test]
fn a_lease_is_granted_and_promised_only_to_an_unchallenged_primary() {
    let rows = [
        ((7, true), "@down, @slots=02 0:epoch=1, @from=0 0:epoch=2, @from=0 0:answered @after=30000, me=3 2:lapses"),
        ((7, false), "me=3"),
        ((0, false), "@from=0, @from=0 @after=30000, 2:empty, 2:failed, @down @slots=02 0:epoch=1"),
    ];
    check("me=1 current=1 3:voted @from=2 @stamp=7", &rows, |view, _, facts| {
        let primary = facts.node("@from");
        let stamp = Voter::default().grant_lease(view, primary, &facts.header(view), facts.now());
        (stamp, view.nodes[primary].lease.promised_until > 0)
    });
}

#[test]
fn a_deferred_request_is_taken_only_while_it_is_valid() {
    let rows = [
        (true, "3:foreign, 4:offset=1 4:failed, @forced @automatic -0:failed 0:unlinked"),
        (false, "@wait=15000, >current=2, -3:candidate, 4:offset=1, >0:recovered 0:unlinked"),
        (false, "@forced @automatic -0:failed 0:silent=3751"),
    ];
    check("me=1 current=1 0:failed 0:silent @from=3 3:candidate @wait=15001", &rows, |view, _, facts| {
        let mut voter = Voter::default();
        assert_eq!(vote(&mut voter, view, facts), Err(Denial::NotInSync));
        facts.advance(view);
        voter.take_deferred(view, after(facts.get("@wait"))).is_some()
    });
}

#[test]
fn a_foreign_candidate_gets_its_vote_if_the_primary_crashes_again() {
    let rows =
        [(true, "@wait=30000, @forced @automatic"), (false, "@wait=30001, -3:foreign 3:candidate, slow_detection")];
    check("me=1 current=1 0:replied @from=3 3:foreign >0:failed", &rows, |view, _, facts| {
        let mut voter = Voter::default();
        assert_eq!(vote(&mut voter, view, facts), Err(Denial::PrimaryIsUp));
        assert!(voter.take_deferred(view, after(facts.get("@wait"))).is_none());
        facts.advance(view);
        voter.take_deferred(view, after(facts.get("@wait"))).is_some()
    });
}

#[test]
fn a_deferred_vote_is_sent_after_the_node_timeout() {
    let rows = [("", ""), ("3", "@after=15001")];
    check("me=1 current=1 0:failed @from=3 3:candidate", &rows, |view, bus, facts| {
        let mut failover = Failover::default();
        failover.auth_requested(view, bus, &Lease::default(), NodeIx(3), &facts.header(view), NOW);
        failover.vote_deferred(view, bus, &Lease::default(), facts.now());
        sent(view, MessageKind::FailoverAuthAck)
    });
}
