//! The order of positions, and the inputs that a survey gives to the decision.

use super::*;
use crate::failover::survey::Survey;
use crate::succession::{Candidate, Decision, Member, Position, Verdict, decide};
use crate::wire::poll::Answer;

fn position(text: &str) -> Position {
    Position::parse(text).unwrap()
}

#[test]
fn a_member_is_ahead_by_its_last_write() {
    // Two positions, and whether the first is ahead of a replica and of a primary that has the second.
    for (one, other, expected) in [
        ("5.0/20/5.0/11/a:20", "5.0/10/5.0/10/a:10", [true, true]),
        ("5.0/24/5.0/8/a:24", "5.0/10/5.0/10/a:10", [false, false]),
        ("6.0/24/5.0/8/a:10", "5.0/10/5.0/10/a:10", [false, false]),
        ("5.1/5/5.1/5/b:5/a:1", "5.0/10/5.0/10/a:10", [true, true]),
        ("5.0/5/5.0/5/b:5/a:1", "5.0/10/5.0/10/a:10", [true, true]),
        ("5.0/99/5.0/99/a:99", "5.1/5/5.1/5/b:5/a:1", [false, false]),
        ("5.1/99/5.1/99/c:99/a:1", "5.1/5/5.1/5/b:5/a:1", [false, false]),
        ("5.2/99/5.2/99/c:99/a:1", "5.1/5/5.1/5/b:5/a:1", [true, false]),
        ("6.0/1/6.0/1/c:1/a:1", "5.1/5/5.1/5/b:5/a:1", [true, true]),
        ("7.0/9/7.0/9/c:9/a:1", "65541.0/5/5.0/5/a:5", [true, false]),
        ("7.0/9/7.0/9/c:9/a:5", "65541.0/5/5.0/5/a:5", [true, true]),
        ("5.0/9/5.0/9/a:9", "65541.0/5/5.0/5/a:5", [true, true]),
        ("65541.0/9/65541.0/9/c:9/a:1", "65541.0/5/5.0/5/a:5", [true, true]),
        ("7.0/9/7.0/9/c:9/a:1", "8.0/5/5.0/5/a:5", [true, true]),
        ("5.0/14/-", "-/0/0.0/0", [false, false]),
        ("0.1/9/0.1/9/a:9", "-/99/0.0/99/f:99", [true, true]),
        ("-/0/0.0/0", "5.0/14/-", [true, true]),
        ("-/10/-/10/b:10/a:1", "-/20/-/20/a:20", [false, false]),
        ("-/90/-/90/b:90", "5.0/20/5.0/20/a:20", [true, true]),
        ("-/11", "5.0/10/5.0/10/a:10", [true, true]),
        ("4.0/99", "5.0/10/5.0/10/a:10", [false, false]),
        ("6.0/0", "5.0/10/5.0/10/a:10", [false, false]),
        ("-/1", "-/0/-", [true, true]),
    ] {
        let member = Member { position: Some(position(one)), is_primary: false, is_given_up: false };
        let yields = [false, true].map(|is_incumbent| {
            let candidate = Candidate { position: position(other), is_incumbent, is_current: true, is_strict: false };
            decide(candidate, [((), member)].into_iter()) == Decision::Yield(())
        });
        assert_eq!(yields, expected, "{one} {other}");
    }
}

/// Returns a survey with the answers of the nodes `@answers`. Each has seen the others down for `@seen` ms, and has been unable to
/// save for `@unsaved` ms.
fn survey_of(view: &View, bus: &Bus, facts: &Facts) -> Survey {
    let mut survey = Survey::default();
    survey.restart(bus, ago(facts.get("@began")));
    for sender in digits(facts.text("@answers").unwrap_or_default()).map(NodeIx) {
        let node = &view.nodes[sender];
        let seen_ms = |other: NodeIx| facts.get(if other == sender { "@unsaved" } else { "@seen" });
        let down_ms = view.nodes.iter().map(|(ix, other)| (other.id, seen_ms(ix))).collect();
        let verdict = if facts.has("@elect") && sender == NodeIx(1) { Verdict::Elect } else { Verdict::Clear };
        let position = if facts.has("@unable") { Some(Position::default()) } else { view.position_of(sender) };
        let answer = Answer { verdict, position, down_ms };
        let mut header = view_of(sender.0).packet(Body::AuthAck).header;
        header.replicaof = node.replicaof().map(|primary| view.nodes[primary].id);
        survey.record(1 - u64::from(facts.has("@delayed")), answer, &header, NOW);
    }
    survey
}

fn decision(view: &mut View, bus: &mut Bus, facts: &Facts) -> Decision<NodeIx> {
    let candidate = Failover::candidate(view, facts.has("@current"));
    survey_of(view, bus, facts).decide(view, candidate, NOW)
}

#[test]
fn a_primary_gives_up_a_member_only_with_a_majority() {
    let rows = [
        (Decision::Await(NodeIx(3)), "3:failed, 3:down_for=99000, @seen=99000 @answers=14, @seen=15000"),
        (
            Decision::Await(NodeIx(3)),
            "@seen=15001 wait=20000 3:down_for=15001, @seen=15001 wait=500, @seen=15001 -3:unlinked, @current strict",
        ),
        (
            Decision::Await(NodeIx(3)),
            "@answers=34 3:offset=1, @answers=34 @delayed -3:unlinked, @answers=4 12:foreign 12:answered 3:down_for=15001",
        ),
        (
            Decision::Lead,
            "@seen=15001, @seen=15001 3:down_for=15001 @answers=14, @seen=501 wait=500 3:down_for=501, @current",
        ),
        (
            Decision::Lead,
            "-3:unlinked @answers=34, 3:no_failover, @answers=4 12:foreign 12:answered 3:down_for=15001 3:failed",
        ),
        (
            Decision::Yield(NodeIx(3)),
            "-3:unlinked @answers=34 3:offset=1, -3:unlinked @answers=34 34:offset=1, 3:foreign 3:answered 3:offset=1",
        ),
        (Decision::Yield(NodeIx(4)), "-3:unlinked @answers=34 3:offset=1 4:offset=2, @current 4:offset=1"),
        (Decision::Lead, "3:foreign 3:answered 3:offset=1 @began=30001"),
        (Decision::Yield(NodeIx(3)), "3:foreign 3:answered 3:offset=1 @began=30001 @answers=4"),
    ];
    check("3:unlinked @answers=124", &rows, decision);
}

#[test]
fn a_member_that_cannot_save_is_given_up_only_with_a_majority() {
    let rows = [
        (Decision::Lead, ", @unsaved=501 wait=500, me=4 0:failed 0:unlinked @current @answers=123"),
        (Decision::Lead, "followed=1800, @answers=34 1:foreign 1:answered"),
        (Decision::Yield(NodeIx(3)), "@unsaved=15000, @answers=34, wait=20000"),
        (Decision::Yield(NodeIx(3)), "@answers=34 1:foreign 1:answered 1:unlinked"),
        (Decision::Yield(NodeIx(3)), "me=4 0:failed 0:unlinked @current @answers=13"),
    ];
    check("3:offset=1 @answers=134 @unsaved=15001", &rows, decision);
}

#[test]
fn a_replica_waits_for_members_that_may_be_ahead() {
    let rows = [
        (
            Decision::Lead,
            "@answers=12, 4:foreign 4:answered strict @answers=12 running, strict, strict @answers=12 4:unlinked @seen=15001",
        ),
        (
            Decision::Lead,
            "-@current @seen=15001, -@current mixed 0:timed_out, 4:answered 4:offset=1 @answers=12 running",
        ),
        (Decision::Await(NodeIx(4)), "strict @answers=12, -@current -0:unlinked @answers=0"),
        (Decision::Lead, "-@current @seen=15001 followed=1801"),
        (Decision::Await(NodeIx(0)), "-@current @seen=15001 followed=1800"),
        (Decision::Await(NodeIx(4)), "strict @answers=12 4:unlinked @seen=30000 ack_replicas"),
        (Decision::Lead, "strict @answers=12 4:crashed @seen=15001 ack_replicas"),
        (Decision::Await(NodeIx(4)), "-@current @answers=12 4:answered, -@current @answers=12 4:answered 4:foreign"),
        (Decision::Await(NodeIx(0)), "-@current, -@current -0:unlinked @answers=04, -@current 0:timed_out"),
        (Decision::Await(NodeIx(0)), "-@current mixed 0:foreign 0:answered, -@current mixed 0:timed_out no_stream"),
        (Decision::Yield(NodeIx(4)), "4:offset=1, 4:answered 4:eligible 4:offset=1 @answers=12"),
    ];
    check("me=3 0:failed 0:unlinked @current @answers=124", &rows, decision);
}

#[test]
fn a_primary_counts_itself_for_resuming_but_not_for_its_election() {
    let rows = [
        (Verdict::Clear, "@answers=2 @elect, @answers= 1:foreign 1:answered, @answers=12 3:voted"),
        (Verdict::Elect, "@answers=12 @elect 3:voted 3:down_for=15001, @elect 2:empty"),
        (Verdict::Refuse, "@answers=, @delayed, @elect, 3:voted, 3:voted 3:down_for=15001, @answers=3"),
    ];
    check("@answers=1", &rows, |view, bus, facts| survey_of(view, bus, facts).tally(view, NOW));
}

#[test]
fn only_a_copy_that_is_behind_excuses_the_age_of_another() {
    let rows = [(true, ""), (false, "4:offset=5, 4:offset=6, -4:eligible, @answers=12, @unable")];
    check("me=3 offset=5 4:offset=4 4:eligible @answers=124", &rows, |view, bus, facts| {
        survey_of(view, bus, facts).is_ahead_of_eligible_member(view)
    });
}
