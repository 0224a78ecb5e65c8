//! Slot claims and role changes.

use super::*;
use crate::claims::{self, Claim};
use crate::lease::LeaseState;
use crate::migration::Migration;

fn apply(claim: &Claim, view: &mut View) -> Option<u16> {
    claim.apply(view, &mut Migration::default(), &mut Lease::default()).map(|primary| primary.0)
}

fn claim_of(view: &View, facts: &Facts) -> Claim {
    Claim::new(facts.node("@from"), facts.get("@epoch"), &facts.header(view).slots)
}

fn promote(view: &mut View, facts: &Facts) -> Option<Claim> {
    let header = facts.header(view);
    Claim::promote(view, &mut Migration::default(), NodeIx(3), header.config_epoch, &header.slots)
}

#[test]
fn a_repeated_update_takes_only_slots_of_this_node() {
    let rows = [(Some(2), ""), (None, "0:epoch=2, mixed, 1:disjoint=2, 1:epoch=3, 1:empty")];
    check("1:epoch=2 @slots=02", &rows, |view, _, facts| {
        apply(&Claim::from_repeated_update(view, NodeIx(1), 2, &facts.header(view).slots)?, view);
        Some(view.slots.count(NodeIx(1)))
    });
}

#[test]
fn a_successor_completes_the_import_that_its_predecessor_claims() {
    let rows = [(0, "released=1"), (1, "@epoch=0, -3:predecessor"), (3, "-1:source, 3:source=1")];
    check("3:primary 3:predecessor 1:source=1 @from=3 @epoch=1 @slots=1", &rows, |view, _, facts| {
        apply(&claim_of(view, facts), view);
        view.slots.owner(slot(1)).unwrap().0
    });
}

#[test]
fn a_header_is_a_claim_only_if_it_can_change_the_map() {
    let rows = [(false, "@from=3 @slots=5"), (true, "@slots=15, released=1")];
    check("@from=1", &rows, |view, _, facts| {
        Claim::from_header(view, facts.node("@from"), &facts.header(view)).1.is_some()
    });
}

#[test]
fn a_delayed_header_takes_only_unassigned_slots() {
    let rows = [([1, 2, 1].map(Some), ""), ([1, 1, 1].map(Some), "@epoch=2")];
    check("1:epoch=2 @from=1 @epoch=1 @slots=125", &rows, |view, _, facts| {
        apply(&Claim::from_header(view, NodeIx(1), &facts.header(view)).1.unwrap(), view);
        [1, 2, 5].map(|number| view.slots.claimed_owner(slot(number)).map(|owner| owner.0))
    });
}

#[test]
fn a_demoted_primary_passes_its_slots_to_its_successor() {
    let rows = [((true, 2), ""), ((false, 2), "@follows=0, @slots=2"), ((false, 0), "0:follows=2")];
    check("me=1 current=2 @follows=3", &rows, |view, _, facts| {
        let claim = Claim::demote(view, &mut Migration::default(), NodeIx(0), &facts.header(view));
        (claim.is_some(), view.nodes[NodeIx(0)].demoted_in)
    });
}

#[test]
fn a_promoted_replica_succeeds_its_primary_if_it_claims_slots_of_the_shard() {
    let rows = [
        (true, "@epoch=2, @slots=1 0:gave=1, @slots=1 4:gave=1"),
        (false, "@epoch=1, @slots=5, 3:demoted=3, @slots=1 2:gave=1, @slots=5 0:gave=1"),
    ];
    check("me=1 0:epoch=2 @epoch=3", &rows, |view, _, facts| promote(view, facts).is_some());
}

#[test]
fn open_slots_follow_the_successor() {
    let rows = [(Some(NodeIx(3)), ""), (Some(NodeIx(0)), "@slots=5")];
    check("me=1 0:target=1 @epoch=1", &rows, |view, _, facts| {
        promote(view, facts);
        view.slots.opened(slot(1), Direction::Migrating)
    });
}

#[test]
fn a_primary_is_replaced_only_if_its_successor_takes_a_slot() {
    let rows = [(true, ""), (false, "@slots=5, me=1")];
    check("0:epoch=1 @epoch=1", &rows, |view, _, facts| {
        apply(&promote(view, facts).unwrap(), view);
        view.pending.replaced
    });
}

#[test]
fn an_emptied_shard_follows_the_claimer() {
    let rows = [
        (Some(1), "1:target=0, 2:source=2, 0:epoch=1 1:target=0, no_migration @slots=0, 4:successor, me=3"),
        (Some(1), "me=3 0:arrivals 0:failed, no_migration @slots=0 2:successor 2:empty"),
        (Some(2), "2:successor"),
        (None, "1:target=0 2:source=2, 0:epoch=2 1:target=0, no_migration, me=3 0:arrivals, 0:empty @slots=12"),
    ];
    check("@from=1 @epoch=1 @slots=01", &rows, |view, _, facts| apply(&claim_of(view, facts), view));
}

#[test]
fn only_a_node_that_stays_a_primary_drops_migrated_slots() {
    let rows = [(false, "0:owns=5 -1:target"), (true, "0:owns=5")];
    check("@from=1 @epoch=1 @slots=01 1:target=0", &rows, |view, _, facts| {
        apply(&claim_of(view, facts), view);
        view.pending.outgoing.iter().any(|action| matches!(action, Action::DropSlots(_)))
    });
}

#[test]
fn losing_slots_without_a_migration_ends_the_lease() {
    let rows = [
        (LeaseState::Lost, ""),
        (LeaseState::Held, "1:target=0, @after=15000, me=3 >3:primary"),
        (LeaseState::InDoubt, "0:owns=5"),
    ];
    check("@from=1 @epoch=1 @slots=01", &rows, |view, _, facts| {
        let mut lease = Lease::default();
        lease.check_clocks(view, NOW);
        claim_of(view, facts).apply(view, &mut Migration::default(), &mut lease);
        facts.advance(view);
        lease.status(view, facts.now())
    });
}

#[test]
fn a_replica_must_catch_up_on_slots_that_its_primary_took_over() {
    let rows = [(true, ""), (false, "@slots=05, @from=2 @slots=12")];
    check("me=3 @epoch=1 @slots=01", &rows, |view, _, facts| {
        let mut migration = Migration::default();
        claim_of(view, facts).apply(view, &mut migration, &mut Lease::default());
        view.slots.unassign_all_of(NodeIx(0));
        migration.catch_up.update(view)
    });
}

#[test]
fn the_lower_id_resolves_an_epoch_collision_unless_it_is_stuck() {
    let rows =
        [(2, "@from=2"), (0, "-@down, -0:lapses, @slots=0, @from=3, 1:follows=2, rejoining, 4:follows=1 4:confirms")];
    check("me=1 current=1 @down 0:lapses @slots=01", &rows, |view, _, facts| {
        claims::resolve_epoch_collision(view, facts.node("@from"), &facts.header(view), NOW);
        view.myself().config_epoch()
    });
}

#[test]
fn a_claim_without_slots_of_this_node_is_recorded_as_disjoint() {
    let rows = [(Some(0), ""), (None, "@slots=01, @from=3")];
    check("@from=1 @slots=12", &rows, |view, bus, facts| {
        claims::check_conflicts(view, bus, facts.node("@from"), &facts.header(view), false);
        view.nodes[facts.node("@from")].disjoint_in
    });
}

#[test]
fn only_a_replica_that_disagrees_with_the_map_gets_an_update() {
    let rows = [("", ""), ("3", "@slots=05")];
    check("me=1 @from=3 0:epoch=1", &rows, |view, bus, facts| {
        let header = facts.header(view);
        claims::check_conflicts(view, bus, NodeIx(3), &header, Claim::from_header(view, NodeIx(3), &header).0);
        sent(view, MessageKind::Update)
    });
}

#[test]
fn the_successor_is_announced_to_other_foreign_nodes() {
    let rows = [("", "3:foreign"), ("1", "1:foreign")];
    check("", &rows, |view, bus, _| {
        claims::announce_successor(view, bus, NodeIx(3));
        sent(view, MessageKind::Update)
    });
}

#[test]
fn a_header_that_predates_a_role_may_be_reordered() {
    let rows = [
        (false, "@follows=2, @follows=2 1:epoch=1 1:empty, 1:follows=2 @epoch=1"),
        (true, "@follows=2 1:epoch=1, 1:follows=2"),
    ];
    check("@from=1", &rows, |view, _, facts| {
        claims::may_be_reordered(view, &Migration::default(), NodeIx(1), &facts.header(view))
    });
}

#[test]
fn a_claim_to_unassigned_slots_replaces_no_primary() {
    let rows = [(None, "3:detached")];
    check("me=3 @from=1 @slots=15", &rows, |view, _, facts| {
        apply(&claim_of(view, facts), view);
        view.successor
    });
}

#[test]
fn a_grant_overrides_only_the_epoch_of_this_node() {
    let rows = [((true, 2, true), ""), ((false, 3, true), "@epoch=3")];
    check("0:owns=5 02:epoch=2 @from=1 @slots=012", &rows, |view, _, facts| {
        let mut migration = Migration::default();
        migration.handover.offer(NodeIx(1), [0, 2].map(slot).into_iter().collect(), 0);
        migration.handover.grant(view, false, NOW);
        let may_be_old = claims::may_be_reordered(view, &migration, NodeIx(1), &facts.header(view));
        claim_of(view, facts).apply(view, &mut migration, &mut Lease::default());
        let drops_keys = view.pending.outgoing.iter().any(|action| matches!(action, Action::DropSlots(_)));
        (may_be_old, view.slots.count(NodeIx(1)), drops_keys)
    });
}
