//! A primary that restarts, pauses, steps down or may have been replaced.

use super::*;
use crate::Cluster;
use crate::failover::announcement::Announcement;
use crate::failover::comparison::Comparison;
use crate::failover::doubt::{Absence, Doubt, Outcome};
use crate::failover::election::Win;
use crate::failover::quiet::QuietPeriod;
use crate::failover::step_down::StepDown;
use crate::lease::LeaseState;
use crate::state::State;
use crate::view::dataset::Loaded;
use coreslot_contract::topology::DownReason;

fn loaded(facts: &Facts) -> Loaded<'static> {
    match facts.text("@files") {
        Some("complete") => Loaded::Log(None),
        Some("log") => Loaded::Log(Some(5)),
        Some("snapshot") => Loaded::Snapshot("", 5),
        _ => Loaded::Nothing,
    }
}

/// Returns the number of 500 ms ticks that a startup takes, or `None` if it takes too long.
fn startup_ticks(view: &mut View, bus: &mut Bus, facts: &Facts) -> Option<u64> {
    let mut failover = Failover { startup_wait_ms: Some(facts.get("@limit")), ..Failover::default() };
    failover.compare(view, bus, loaded(facts), NOW);
    (0..40).find(|tick| {
        failover.advance(view, bus, after(500 * tick));
        facts.advance(view);
        !view.report().is_loading
    })
}

#[test]
fn only_an_own_log_makes_a_comparison_unnecessary() {
    let rows = [
        (Some(Files::Stale), "saved, @files=snapshot, @files=log stale"),
        (Some(Files::Saved), "@files=snapshot saved"),
        (Some(Files::Log), "@files=log strict, @files=log ack_replicas"),
        (None, "@files=log, @files=complete strict"),
    ];
    check("", &rows, |view, _, facts| Comparison::begin(view, loaded(facts), NOW).map(|_| view.tenure.files()));
}

#[test]
fn a_silent_member_is_awaited_as_long_as_it_may_matter() {
    let rows = [
        (Some(10), "-3:unlinked 3:loading, -3:unlinked 3:suspected, 4:term, 4:stream strict, 3:stream"),
        (Some(10), "-3:unlinked 1:predecessor, 1:predecessor 4:stream 4:term=0, @files=log strict"),
        (Some(10), "@files=log strict 3:failed"),
        (Some(5), "4:stream, 4:eligible, 4:foreign, 4:stream strict 3:failed, @files=snapshot saved"),
        (None, "strict 3:suspected"),
        (Some(10), ">3:primary"),
        (Some(1), ">3:primary >3:disjoint, >3:follows=1"),
        (Some(2), "4:stream 3:crashed"),
        (Some(0), "-3:unlinked, 3:no_failover, 0:empty"),
    ];
    check("@limit=5000 3:unlinked", &rows, startup_ticks);
}

#[test]
fn a_snapshot_of_the_last_term_waits_for_replicas_but_not_for_predecessors() {
    let rows = [(false, ""), (true, "3:unlinked")];
    check("1:predecessor", &rows, |view, bus, _| {
        let id = format!("{:014}{}", 0, view.label().unwrap());
        Comparison::begin(view, Loaded::Snapshot(&id, 5), NOW).unwrap().poll(view, bus, None, after(3000))
    });
}

#[test]
fn a_member_that_is_ahead_has_a_limited_time_to_take_over() {
    let rows = [
        (Some(21), "1:unlinked"),
        (Some(12), "3:foreign, 3:foreign strict 4:failed"),
        (Some(11), ">3:offset=0"),
        (Some(0), "@limit=0, 3:foreign @files=snapshot saved"),
        (Some(21), "12:unlinked"),
        (Some(11), ">3:unlinked >3:failed, strict 4:failed >3:offset=0, strict 4:failed >3:no_failover"),
        (Some(1), "3:foreign strict 4:failed >3:unlinked >3:failed @limit=500"),
        (None, "strict, 12:unlinked strict, strict >3:unlinked >3:failed"),
    ];
    check("@limit=5000 3:stream 3:offset=9", &rows, startup_ticks);
}

#[test]
fn voters_are_asked_only_about_a_slow_replica() {
    let rows = [
        ("12", "1:answered 1:inbound @after=2500"),
        ("2", "1:answered 1:inbound @after=2501"),
        ("", "34:answered, >current=1"),
    ];
    check("", &rows, |view, bus, facts| {
        let mut doubt = Doubt::since(0);
        doubt.ask(view, bus, NOW);
        facts.advance(view);
        doubt.ask(view, bus, facts.now());
        sent(view, MessageKind::Ping)
    });
}

#[test]
fn a_winner_is_unannounced_only_if_it_cannot_be_serving() {
    let rows = [
        (Outcome::Unannounced, "3:answered 3:candidate, 12:empty 3:crashed"),
        (Outcome::NoWinner, "3:answered, -current"),
        (Outcome::Unknown, "3:silent=1000, -12:inbound 3:crashed, -12:inbound -current, >current=2, 12:empty"),
        (Outcome::Unknown, "-124:answered 4:answered"),
    ];
    check("current=1 124:answered 12:inbound 3:silent=1001", &rows, |view, bus, facts| {
        let mut doubt = Doubt::since(0);
        doubt.ask(view, bus, NOW);
        facts.advance(view);
        doubt.outcome(view, NOW)
    });
}

#[test]
fn a_question_outlasts_a_new_epoch_only_in_a_quiet_period() {
    let rows = [
        (Outcome::Unannounced, "@after=1000, -12:granted 12:denied 34:crashed"),
        (Outcome::Unannounced, "4:primary 4:owns=5 4:denied 4:foreign 4:inbound"),
        (Outcome::Unknown, "4:primary 4:owns=5 4:denied 4:inbound, 1:foreign"),
        (Outcome::Unknown, "@after=1001, >1:denied, -12:granted 1:granted, >votes_requested, 12:denied >12:granted"),
        (Outcome::Unknown, "-12:granted 12:denied 3:crashed, -12:granted 34:crashed, -12:granted 0:granted 1:granted"),
    ];
    check(
        "current=1 124:answered 12:inbound 12:granted 3:silent=1001 >current=2 @after=1",
        &rows,
        |view, bus, facts| {
            let mut doubt = Doubt::since(0);
            doubt.carry_over(view, NOW);
            doubt.ask(view, bus, NOW);
            facts.advance(view);
            doubt.carry_over(view, facts.now());
            doubt.outcome(view, NOW)
        },
    );
}

#[test]
fn a_question_that_was_carried_over_ends_with_the_quiet_period() {
    let rows = [(Outcome::Unknown, ""), (Outcome::Unannounced, "->1:denied, @epoch=1")];
    check(
        "current=1 124:answered 12:inbound 12:granted 3:silent=1001 @epoch=2 >1:denied",
        &rows,
        |view, bus, facts| {
            let mut doubt = Doubt::since(0);
            doubt.carry_over(view, NOW);
            doubt.ask(view, bus, NOW);
            view.raise_current_epoch(facts.get("@epoch"));
            doubt.carry_over(view, after(1000));
            facts.advance(view);
            doubt.carry_over(view, after(2000));
            doubt.outcome(view, NOW)
        },
    );
}

#[test]
fn an_old_grant_does_not_make_a_period_quiet() {
    check("12:granted @after=2000", &[(true, ""), (false, "@after=2001")], |view, _, facts| {
        QuietPeriod::observe(None, view, facts.now()).is_some()
    });
}

/// Lets the voters answer all pings so far.
fn answer(view: &mut View, bus: &Bus) {
    [1, 2].into_iter().for_each(|voter| view.nodes[NodeIx(voter)].reply.ping = bus.links.last_ping() + 1);
}

#[test]
fn a_primary_outbids_an_unannounced_winner_once_it_is_back() {
    let rows = [
        (3, "4:primary 4:owns=5"),
        (0, "@after=4999, -rejoining, 0:empty, @blocked, 3:answered, 3:answered >3:candidate"),
    ];
    check("rejoining 124:answered 12:inbound 3:silent=1001 @after=5000", &rows, |view, bus, facts| {
        let mut absence = Absence::new(view);
        view.raise_current_epoch(1);
        absence.tick(view, bus, true, NOW);
        absence.tick(view, bus, !facts.has("@blocked"), facts.now());
        facts.advance(view);
        answer(view, bus);
        absence.tick(view, bus, !facts.has("@blocked"), facts.now());
        view.myself().config_epoch()
    });
}

#[test]
fn a_lease_lets_a_rejoining_primary_outbid_early_if_all_voters_have_answered() {
    let rows = [(3, ""), (0, "-@leased, -2:inbound, 4:primary 4:owns=5")];
    check("rejoining 124:answered 1:inbound 2:inbound 3:silent=1001 @leased", &rows, |view, bus, facts| {
        let mut absence = Absence::new(view);
        view.raise_current_epoch(1);
        absence.tick(view, bus, true, NOW);
        if facts.has("@leased") {
            view.state.lease_granted(after(1).mono_ms);
        }
        for _ in 0..2 {
            answer(view, bus);
            absence.tick(view, bus, true, after(1001));
        }
        view.myself().config_epoch()
    });
}

#[test]
fn only_a_primary_that_may_be_outbid_pauses_after_its_election() {
    check("me=3", &[(true, ""), (false, "0:foreign")], |view, bus, _| {
        let mut failover = Failover::default();
        view.own.force_ack = true;
        failover.election.schedule(view, NodeIx(0), 0, 0, NOW);
        assert!(failover.election.poll(view, NodeIx(0), NOW).is_ok());
        view.set_primary(NodeIx(3));
        view.slots.assign(slot(0), NodeIx(3));
        failover.announce(view, bus, NodeIx(0), NOW);
        view.own.is_announcing
    });
}

#[test]
fn only_fresh_replies_to_a_late_question_in_a_new_epoch_allow_an_outbid() {
    let rows = [((3, 3), "@later=3001"), ((1, 0), "@after=1000 @later=1000"), ((2, 0), "@later=3002, @after=1000")];
    check("current=1 @after=1001 @later=1001", &rows, |view, bus, facts| {
        let mut doubt = Doubt::since(0);
        doubt.ask(view, bus, NOW);
        assert!(!doubt.outbid(view, bus, facts.now()));
        doubt.outbid(view, bus, after(facts.get("@later")));
        assert_eq!(view.tenure.term(), Term::elected(view.myself().config_epoch()));
        (view.epochs().current(), view.myself().config_epoch())
    });
}

#[test]
fn a_returning_primary_waits_a_limited_time_for_a_replica_that_may_have_won() {
    let rows = [
        (
            true,
            "@after=2500, lapsed @after=2501, 34:heard, 34:answered 3:candidate, 34:detached 3:predecessor, 3:answered 4:listed_under=3",
        ),
        (false, "@after=2501, -current, 34:detached, 34:answered"),
    ];
    check("rejoining current=1", &rows, |view, bus, facts| {
        view.evaluate(NOW);
        let mut absence = Absence::default();
        absence.tick(view, bus, true, NOW);
        absence.hold(view, NOW);
        absence.hold(view, facts.now());
        view.state.has_lapsed = false;
        view.evaluate(after(9000));
        view.state.down() == Some(DownReason::Rejoining)
    });
}

#[test]
fn a_returning_primary_waits_while_it_can_settle_the_election() {
    let rows = [("waits", "@after=10000"), ("serves", "@after=10001, @blocked, @silent")];
    check("rejoining current=1 @after=2501", &rows, |view, bus, facts| {
        let mut absence = Absence::default();
        for now in [NOW, NOW, facts.now()] {
            view.nodes[NodeIx(1)].data_received = (!facts.has("@silent")).then_some(now);
            view.nodes[NodeIx(2)].data_received = Some(now);
            absence.tick(view, bus, !facts.has("@blocked"), now);
            absence.hold(view, now);
        }
        view.evaluate(NOW);
        assert!(view.state.reports_down());
        view.evaluate(after(20_000));
        assert!(!view.state.reports_down(), "a replica would keep holding elections");
        if view.state.down().is_some() { "waits" } else { "serves" }
    });
}

#[test]
fn an_election_can_share_the_epoch_of_an_unfinished_import() {
    check("rejoining current=3", &[(Some(3), ""), (Some(2), "1:gave=0")], |view, bus, _| {
        let mut absence = Absence::new(view);
        absence.tick(view, bus, true, NOW);
        absence.since()
    });
}

#[test]
fn an_absence_is_recorded_only_if_there_was_an_election() {
    check("current=3", &[(None, ""), (Some(3), "current=4")], |view, _, _| {
        view.record_open_election(Some(3));
        view.tenure.open_election()
    });
}

#[test]
fn a_lease_confirms_nothing_while_an_election_can_be_settled() {
    let rows = [(LeaseState::InDoubt, ""), (LeaseState::Held, "-current, 34:answered, 2:silent=1001")];
    check("rejoining current=1", &rows, |view, bus, _| {
        let cluster = &mut Cluster::assemble(std::mem::take(view), bus.random.clone()).unwrap();
        cluster.lease_state(ago(1));
        let Cluster { view, bus, lease, failover, .. } = cluster;
        failover.absence = Absence::default();
        failover.absence.tick(view, bus, false, NOW);
        failover.absence.hold(view, NOW);
        [0, 1].into_iter().for_each(|voter| lease.record_grant(view, NodeIx(voter), NOW.mono_ms, NOW));
        cluster.lease_state(NOW)
    });
}

#[test]
fn a_restarted_primary_serves_once_its_replicas_or_a_quorum_have_replied() {
    let rows = [
        (false, "3:answered, current=1, current=1 >1:answered, current=1 >3:answered"),
        (
            true,
            "1:answered, 34:answered, 0:empty, 34:detached, current=1 >1:answered 1:inbound, current=1 >34:answered",
        ),
    ];
    check("", &rows, |view, bus, facts| {
        view.state = State::starting();
        view.evaluate(NOW);
        let mut absence = Absence::default();
        absence.tick(view, bus, true, NOW);
        facts.advance(view);
        absence.tick(view, bus, true, after(2000));
        absence.hold(view, NOW);
        absence.hold(view, after(2501));
        view.evaluate(after(2000));
        view.state.down().is_none()
    });
}

fn announcement(view: &mut View, bus: &Bus) -> Announcement {
    Announcement::begin(view, bus, NodeIx(4), Win { requested_at: NOW, last_epoch: 1 }, NOW)
}

#[test]
fn a_winner_accepts_writes_once_it_cannot_be_outbid() {
    let rows = [
        ("paused", "3:answered, @later=33000, 1:answered current=2 @after=1001 @later=4001, 4:crashed"),
        ("serves", "1:answered, 1:answered @after=1001, 1:answered current=2 @after=1000, 0:empty, 4:follows=0"),
        ("serves", "1:answered current=2 @after=1001 4:crashed 4:dialed=1"),
        ("paused", "1:answered current=2 @after=1001 4:crashed 4:dialed=1 4:dialing"),
        ("paused", "1:answered current=2 @after=1001 4:dialed=1, 1:answered current=2 @after=1001 4:crashed 4:dialed"),
        ("rejects", "1:answered current=2 @after=1001 @later=4002, @later=33001, lapsed"),
    ];
    check("current=1 4:detached", &rows, |view, bus, facts| {
        let mut announcement = announcement(view, bus);
        view.evaluate(NOW);
        let mut times = [facts.now(), after(facts.get("@later").max(facts.get("@after")))].into_iter();
        match (times.any(|now| announcement.poll(view, bus, now)), view.state.down()) {
            (false, _) => "paused",
            (true, None) => "serves",
            (true, Some(_)) => "rejects",
        }
    });
}

#[test]
fn a_winner_pings_the_idle_voters_until_a_quorum_has_replied() {
    let rows = [("12", ""), ("2", "1:silent"), ("", "1:answered")];
    check("4:detached", &rows, |view, bus, _| {
        announcement(view, bus).poll(view, bus, NOW);
        sent(view, MessageKind::Ping)
    });
}

#[test]
fn an_announcement_and_a_manual_failover_share_the_pause() {
    let rows = [(false, "1:answered, @reset"), (true, "1:answered @reset")];
    check("4:detached", &rows, |view, bus, facts| {
        let mut failover = Failover { announcement: Some(announcement(view, bus)), ..Failover::default() };
        failover.manual.accept(view, NodeIx(3), NOW);
        if facts.has("@reset") {
            failover.manual.reset(view);
        }
        failover.advance(view, bus, NOW);
        view.pending.outgoing.iter().any(|action| matches!(action, Action::PauseWrites(None)))
    });
}

#[test]
fn a_ban_from_before_a_restart_does_not_remove_a_live_slot_owner() {
    let rows = [(false, ""), (true, "@uptime=40000, @left=58, 1:empty, 1:failed, 1:suspected")];
    check("@uptime=100 @left=20", &rows, |view, bus, facts| {
        view.state = State::starting();
        view.state.evaluate(&view.nodes, &view.slots, &Default::default(), true, ago(facts.get("@uptime")));
        bus.apply_ban(view, NodeIx(2), view.nodes[NodeIx(1)].id, facts.get("@left"), NOW).is_some()
    });
}

#[test]
fn a_reported_pause_ends_only_when_no_replica_can_have_won() {
    let rows = [(true, ""), (false, "->paused, 3:offset=1, 3:answered, 3:failed, @after=35001")];
    check(">paused 124:answered 12:inbound @after=5001", &rows, |view, bus, facts| {
        let mut failover = Failover::default();
        failover.manual.accept(view, NodeIx(3), NOW);
        facts.advance(view);
        failover.tick(view, bus, NOW);
        view.raise_current_epoch(1);
        (0..2).for_each(|_| failover.tick(view, bus, facts.now()));
        if facts.has("3:failed") {
            failover.tick(view, bus, after(6002));
            answer(view, bus);
            view.nodes[NodeIx(4)].reply.ping = view.nodes[NodeIx(1)].reply.ping;
            failover.tick(view, bus, after(6002));
        }
        failover.manual.is_overdue(facts.now())
    });
}

#[test]
fn a_primary_announces_a_new_term_once() {
    let rows = [("3", ""), ("", "0:empty")];
    check("3:term", &rows, |view, bus, _| {
        let mut failover = Failover::default();
        view.begin_term();
        (0..2).for_each(|_| failover.tick(view, bus, NOW));
        sent(view, MessageKind::Pong)
    });
}

#[test]
fn a_step_down_asks_one_replica_at_a_time() {
    let rows = [
        ([Some(vec![3]), Some(vec![4])], ""),
        ([Some(vec![4]), Some(vec![3])], "4:offset=1, 3:no_failover"),
        ([Some(vec![3]), Some(vec![])], "@after=999, @accepted, >0:empty @after=199"),
        ([Some(vec![3]), None], "@after=5000, 4:unlinked, >34:unlinked @after=1, >0:empty @after=200"),
        ([None, None], "0:empty"),
    ];
    check("@after=1000", &rows, |view, bus, facts| {
        let cluster = &mut Cluster::assemble(std::mem::take(view), bus.random.clone()).unwrap();
        let mut step_down = StepDown::default();
        let first = step_down.advance(cluster, NOW);
        facts.advance(&mut cluster.view);
        if facts.has("@accepted") {
            cluster.failover.manual.accept(&mut cluster.view, NodeIx(3), NOW);
        }
        step_down.advance(cluster, NOW);
        let asked = |action: &Action| match action {
            Action::Send(link, packet) if packet.body == Body::StepDown => Some(link.0),
            _ => None,
        };
        [first, step_down.advance(cluster, facts.now())]
            .map(|actions| Some(Vec::from_iter(actions?.iter().filter_map(asked))))
    });
}

#[test]
fn a_primary_with_replicas_saves_a_change_of_its_files() {
    let rows = [(true, "me=1 2:predecessor"), (false, "stale, me=1, 0:follows=1")];
    check("", &rows, |view, _, _| {
        view.record_files(Files::Stale);
        view.pending.save
    });
}

#[test]
fn predecessors_are_the_replaced_primaries_of_the_shard() {
    let rows = [(1, "1:empty, 1:shard=0"), (2, "4:primary")];
    check("me=3 34:shard=0", &rows, |view, _, _| {
        view.succeed(NodeIx(0));
        view.tenure.predecessors().len()
    });
}

#[test]
fn a_predecessor_is_forgotten_once_it_has_another_role() {
    let rows = [(1, ""), (0, "@follows=0, -1:empty, @slots=")];
    check("1:predecessor 1:empty @from=1", &rows, |view, _, facts| {
        view.release_predecessor(NodeIx(1), &facts.header(view));
        view.tenure.predecessors().len()
    });
}
