//! Replica migration.

use super::*;
use crate::failover::orphans::Orphans;
use crate::failover::spread;
use crate::nodes::Node;
use coreslot_contract::topology::NodeId;

fn add_replica(view: &mut View, digit: u8, primary: NodeIx) {
    let node = Node::new(NodeId::parse(&[digit; 40]).unwrap(), NodeFlags::REPLICA);
    let replica = view.nodes.insert(node).unwrap();
    view.set_replica_of(replica, primary);
}

#[test]
fn a_spare_replica_migrates_to_an_orphan() {
    let rows = [
        (Some(NodeIx(1)), "2:follows=0 2:failed, 2:listed_under=0, 2:listed_under=1"),
        (None, "@after=5000, no_migration, rejoining, barrier=2, 4:suspected, 1:failed, 1:empty, -1:had_replicas"),
        (None, "2:follows=1, me=4, 1:follows=2 1:had_replicas, barrier=0 4:failed"),
    ];
    check("me=3 1:had_replicas @after=5001", &rows, |view, _, facts| {
        let mut orphans = Orphans::default();
        assert_eq!(orphans.poll(view, NOW), None);
        orphans.poll(view, facts.now())
    });
}

#[test]
fn scans_for_orphans_are_rate_limited() {
    let rows = [(None, ""), (Some(NodeIx(1)), "@after=5500")];
    check("me=3 1:had_replicas @after=5499", &rows, |view, _, facts| {
        let mut orphans = Orphans::default();
        assert_eq!([NOW, after(5000)].map(|now| orphans.poll(view, now)), [None; 2]);
        orphans.poll(view, facts.now())
    });
}

#[test]
fn only_the_primary_with_the_most_replicas_donates_one() {
    let rows = [(Some(NodeIx(2)), "")];
    check("me=3 2:had_replicas", &rows, |view, _, _| {
        add_replica(view, b'0', NodeIx(1));
        let mut orphans = Orphans::default();
        orphans.poll(view, NOW);
        orphans.poll(view, after(5001))
    });
}

#[test]
fn the_best_move_keeps_both_shards_spread_over_zones() {
    let rows = [
        (Some(NodeIx(4)), "1:zone=2 04:zone=3, 1:zone=0 04:zone=3"),
        (Some(NodeIx(3)), "03:zone=1 4:zone=2"),
        (Some(NodeIx(2)), "03:zone=1 4:zone=2 2:follows=0 2:zone=3"),
        (None, "-13:zone, -13:zone 4:zone=2, barrier=2, 0:failed, 0:follows=2"),
    ];
    check("me=3 0124:spreads 13:zone=1", &rows, |view, _, _| {
        view.nodes.find(spread::rank(view, &[NodeIx(1)])?[0].replica)
    });
}

#[test]
fn a_shard_in_one_zone_donates_at_no_cost() {
    let rows = [(Some(NodeIx(5)), "")];
    check("me=3 >012456:spreads >256:zone=1 03:zone=2", &rows, |view, _, facts| {
        add_replica(view, b'0', NodeIx(2));
        add_replica(view, b'1', NodeIx(2));
        facts.advance(view);
        view.nodes.find(spread::rank(view, &[NodeIx(1)])?[0].replica)
    });
}
