//! Leader leases.

use super::*;
use crate::lease::{LeaseState, adopt_strictness};

/// Returns a lease that the nodes in `@grants` have just granted.
fn lease_of(view: &mut View, facts: &Facts) -> Lease {
    let mut lease = Lease::default();
    view.own.clock = None;
    lease.check_clocks(view, ago(10));
    if facts.has("@wanted") {
        lease.want(view, NOW);
    }
    for node in digits(facts.text("@grants").unwrap_or_default()) {
        lease.record_grant(view, NodeIx(node), ago(facts.get("@age")).mono_ms, NOW);
    }
    lease
}

#[test]
fn a_lease_is_held_only_under_the_terms_of_its_request() {
    let rows = [
        (LeaseState::Held, "-@grants 0:empty"),
        (LeaseState::InDoubt, "@age=10, >lease=3000, >1234:crashed"),
        (LeaseState::Lost, "me=3"),
        (LeaseState::Unleased, "mixed"),
    ];
    check("@grants=01", &rows, |view, _, facts| {
        let mut lease = lease_of(view, facts);
        facts.advance(view);
        lease.check_clocks(view, NOW);
        lease.check_expiry(view, NOW);
        lease.status(view, NOW)
    });
}

#[test]
fn a_late_grant_does_not_shorten_the_lease() {
    let rows = [((LeaseState::Held, false), ""), ((LeaseState::InDoubt, true), "@after=2700")];
    check("lease=3000 lapses @grants=01 @after=2699", &rows, |view, _, facts| {
        let mut lease = lease_of(view, facts);
        lease.record_grant(view, NodeIx(2), ago(5).mono_ms, NOW);
        lease.check_expiry(view, facts.now());
        (lease.status(view, facts.now()), view.state.has_lapsed)
    });
}

#[test]
fn a_short_lease_lapses_without_grants_from_a_quorum_or_all_replicas() {
    let rows = [
        (true, "@grants=3, @grants=34 ack_replicas @wanted"),
        (false, "-lapses, 0:empty, @grants=01, @grants=34 ack_replicas, @grants=34 @wanted"),
        (false, "-34:eligible 3:eligible @grants=3"),
    ];
    check("lease=3000 lapses 34:eligible", &rows, |view, _, facts| {
        let mut lease = lease_of(view, facts);
        facts.advance(view);
        lease.check_expiry(view, NOW);
        assert_eq!(view.pending.evaluate, view.state.has_lapsed);
        assert!(!view.state.must_wait_to_rejoin(view.options(), NOW));
        view.state.has_lapsed
    });
}

#[test]
fn a_replaceable_primary_uses_and_announces_a_short_lease() {
    let rows = [
        ((true, true), "3:failed lapsed"),
        ((true, false), "lapses"),
        ((false, false), "3:failed, -lease, mixed, 0:empty lapses"),
    ];
    check("lease=3000 3:eligible", &rows, |view, _, facts| {
        lease_of(view, facts).tick(view, NOW);
        (view.own.lapses, view.pending.announce)
    });
}

#[test]
fn an_awaited_lease_is_requested_again_sooner() {
    let rows = [
        (false, "@wanted @grants=01, slow_detection @wanted @grants=01 >rejoining"),
        (true, "@wanted, lapsed, rejoining"),
    ];
    check("lease=3000 3:eligible", &rows, |view, _, facts| {
        let mut lease = lease_of(view, facts);
        lease.tick(view, NOW);
        lease.renew(view, NOW);
        facts.advance(view);
        lease.tick(view, after(100))
    });
}

#[test]
fn a_renewal_asks_the_voters_only_if_it_needs_them() {
    let rows = [
        (Some(vec![3, 4]), ""),
        (Some(vec![3]), "4:failed, 4:follows=1"),
        (Some(vec![1, 2, 3]), "4:follows=1 @wanted"),
        (Some(vec![1, 2, 3, 4]), "@after=800, @wanted -lease, rejoining"),
        (None, "-lease @after=9000, @wanted 0:empty, @wanted mixed"),
    ];
    check("lease=3000 3:eligible", &rows, |view, _, facts| {
        let mut lease = lease_of(view, facts);
        lease.tick(view, NOW);
        lease.renew(view, facts.now()).map(|links| Vec::from_iter(links.iter().map(|link| link.0)))
    });
}

#[test]
fn an_eligible_replica_pings_until_its_primary_has_a_short_lease() {
    let rows = [("0", ""), ("", "-lease, 0:lapses, 0:empty, mixed, no_failover")];
    check("me=3 lease=3000 0:replied", &rows, |view, bus, _| {
        Failover::default().link.tick(view, bus, NOW);
        sent(view, MessageKind::Ping)
    });
}

#[test]
fn silence_outlasts_a_short_lease_only_while_this_node_runs() {
    let rows = [(true, ""), (false, "-1:lapses, slow_detection, @silence=3000, 1:down_for=3000")];
    check("1:lapses 1:down_for=3001 @silence=3001", &rows, |view, _, facts| {
        crate::lease::has_outlasted_lease(view, NodeIx(1), facts.get("@silence"))
    });
}

#[test]
fn strict_mode_spreads_within_a_shard_and_is_saved() {
    let rows = [(true, ""), (false, "-3:strict, me=1, strict")];
    check("3:strict", &rows, |view, _, _| {
        adopt_strictness(view, NodeIx(3));
        view.pending.save
    });
}

#[test]
fn a_replica_cannot_restore_a_forfeited_lease() {
    let rows = [(LeaseState::InDoubt, "")];
    check("@grants=01 1234:crashed", &rows, |view, _, facts| {
        let mut lease = lease_of(view, facts);
        lease.check_expiry(view, NOW);
        lease.record_grant(view, NodeIx(3), NOW.mono_ms, NOW);
        lease.status(view, NOW)
    });
}
