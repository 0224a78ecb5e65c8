//! A primary that restarts, pauses, steps down or may have been replaced.

use super::*;
use crate::Cluster;
use crate::failover::step_down::StepDown;
use crate::state::State;

#[test]
fn a_ban_from_before_a_restart_does_not_remove_a_live_slot_owner() {
    let rows = [(false, ""), (true, "@uptime=40000, @left=58, 1:empty, 1:failed, 1:suspected")];
    check("@uptime=100 @left=20", &rows, |view, bus, facts| {
        view.state = State::starting();
        view.state.evaluate(&view.nodes, &view.slots, None, &Default::default(), true, ago(facts.get("@uptime")));
        bus.apply_ban(view, NodeIx(2), view.nodes[NodeIx(1)].id, facts.get("@left"), NOW).is_some()
    });
}

#[test]
fn a_reported_pause_ends_only_when_the_role_is_confirmed() {
    let rows =
        [("paused", "@after=35000"), ("serves", "->paused, 3:offset=1, @confirmed"), ("rejects", "@after=35001")];
    check(">paused @after=5001", &rows, |view, bus, facts| {
        let mut failover = Failover::default();
        failover.manual.accept(view, NodeIx(3), NOW);
        facts.advance(view);
        failover.tick(view, bus, NOW);
        failover.tick(view, bus, facts.now());
        if facts.has("@confirmed") {
            view.state.confirm();
        }
        failover.tick(view, bus, facts.now());
        match (failover.manual.requester(), view.state.down()) {
            (Some(_), _) => "paused",
            (None, None) => "serves",
            (None, Some(_)) => "rejects",
        }
    });
}

#[test]
fn a_primary_that_may_have_been_replaced_reports_no_pause() {
    check(">paused", &[(true, ""), (false, "rejoining, @repeated")], |view, bus, facts| {
        let mut failover = Failover::default();
        for _ in 0..=usize::from(facts.has("@repeated")) {
            failover.manual.accept(view, NodeIx(3), NOW);
            facts.advance(view);
            failover.tick(view, bus, NOW);
        }
        view.own.reports_pause
    });
}

#[test]
fn a_primary_with_replicas_announces_a_new_term() {
    check("", &[(true, ""), (false, "me=1")], |view, _, _| {
        view.begin_term();
        view.pending.announce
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
    let rows =
        [(1, "-1:predecessor @replica, @follows=3"), (0, "@follows=0, @follows=2, -1:empty, @slots=, -1:predecessor")];
    check("1:predecessor 1:empty @from=1", &rows, |view, _, facts| {
        view.track_predecessor(NodeIx(1), &facts.header(view), facts.has("@replica"));
        view.tenure.predecessors().len()
    });
}
