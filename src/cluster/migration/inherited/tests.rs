//! Failover of the source or the target of a migration. Slot 0 moves from member 0 (replica: 3) to member 1 (replica: 4).

use crate::failover::tests::{all_agree, is_primary, owner_of_slot_0, three_shards};
use crate::options::Options;
use crate::stats::MessageKind;
use crate::testing::{Machine, Network};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

fn migrating() -> Network {
    migrating_with(Options::default())
}

fn migrating_with(options: Options) -> Network {
    let mut network = three_shards(options);
    let (source, target) = (network.id(0), network.id(1));
    ok(&mut network, 1, &format!("CLUSTER SETSLOT 0 IMPORTING {source}"));
    ok(&mut network, 0, &format!("CLUSTER SETSLOT 0 MIGRATING {target}"));
    network.run(2);
    network
}

fn ok(network: &mut Network, member: usize, line: &str) {
    assert_eq!(network.reply_to(member, line), "+OK|", "{line}");
}

/// Returns a member's open slots from CLUSTER NODES.
fn open(network: &mut Network, member: usize) -> String {
    let nodes = network.reply_to(member, "CLUSTER NODES");
    nodes.split_once('[').map_or(String::new(), |(_, rest)| rest[..rest.find(']').unwrap()].to_owned())
}

fn kill(network: &mut Network, member: usize, candidate: usize) {
    network.set(member, Machine::Dead);
    network.run_until(1000, |network| is_primary(network, candidate));
    network.run(100);
}

#[test]
fn source_successor_resumes_migration() {
    let mut network = migrating();
    kill(&mut network, 0, 3);
    assert!(all_agree(&network, 3), "the target also learns the new owner");
    assert_eq!(open(&mut network, 3), format!("0->-{}", network.id(1)));
    assert_eq!(open(&mut network, 1), format!("0-<-{}", network.id(3)));
    network.set(0, Machine::Up);
    network.run_until(6000, |network| !is_primary(network, 0) && all_agree(network, 3));
    assert_eq!(open(&mut network, 0), "");
    assert_eq!(open(&mut network, 1), format!("0-<-{}", network.id(3)));
    network.run(6000);
    assert!((0..6).all(|member| network.reply_to(member, "CLUSTER INFO").contains("cluster_state:ok|")));
}

#[test]
fn target_successor_resumes_import() {
    let mut network = migrating();
    kill(&mut network, 1, 4);
    assert!(all_agree(&network, 0));
    assert_eq!(open(&mut network, 0), format!("0->-{}", network.id(4)));
    assert_eq!(open(&mut network, 4), format!("0-<-{}", network.id(0)));
}

#[test]
fn migration_survives_failover_of_source_and_target() {
    let mut network = migrating();
    kill(&mut network, 0, 3);
    network.set(0, Machine::Up);
    network.run(6000);
    kill(&mut network, 1, 4);
    assert_eq!(open(&mut network, 3), format!("0->-{}", network.id(4)));
    assert_eq!(open(&mut network, 4), format!("0-<-{}", network.id(3)));
    let target = network.id(4);
    for member in [4, 3] {
        ok(&mut network, member, &format!("CLUSTER SETSLOT 0 NODE {target}"));
    }
    network.run(100);
    assert!(all_agree(&network, 4));
    assert!((0..6).filter(|member| *member != 1).all(|member| open(&mut network, member).is_empty()));
}

#[test]
fn manual_failover_inherits_open_slots() {
    for mode in ["FORCE", "TAKEOVER"] {
        let mut network = migrating();
        ok(&mut network, 3, &format!("CLUSTER FAILOVER {mode}"));
        network.run_until(1000, |network| !is_primary(network, 0) && all_agree(network, 3));
        let seen = [3, 1, 0].map(|member| open(&mut network, member));
        let expected = [format!("0->-{}", network.id(1)), format!("0-<-{}", network.id(3)), String::new()];
        assert_eq!(seen, expected, "{mode}");
    }
}

#[test]
fn finished_or_aborted_migration_is_not_reopened() {
    let mut network = migrating();
    let target = network.id(1);
    ok(&mut network, 1, &format!("CLUSTER SETSLOT 0 NODE {target}"));
    network.run(2);
    kill(&mut network, 0, 3);
    assert_eq!(open(&mut network, 3), "", "the successor knows that the migration is complete");
    assert!(all_agree(&network, 1));

    let mut network = migrating();
    (0..2).for_each(|member| ok(&mut network, member, "CLUSTER SETSLOT 0 STABLE"));
    network.run(2);
    kill(&mut network, 0, 3);
    assert_eq!([open(&mut network, 3), open(&mut network, 1)], ["", ""]);
}

#[test]
fn reconnected_replica_receives_open_slots() {
    let mut network = three_shards(Options::default());
    network.block_connections(0, 3);
    let target = network.id(1);
    let command = format!("CLUSTER SETSLOT 0 MIGRATING {target}");
    assert!(network.reply_to(0, &command).starts_with("-NOREPLICAS"), "the replica is still eligible");
    network.unblock_connections();
    ok(&mut network, 0, &command);
    kill(&mut network, 0, 3);
    assert_eq!(open(&mut network, 3), format!("0->-{target}"));
}

#[test]
fn changing_primary_replaces_inherited_state() {
    let mut network = migrating();
    let (other, target) = (network.id(2), network.id(1));
    ok(&mut network, 3, &format!("CLUSTER REPLICATE {other}"));
    ok(&mut network, 2, &format!("CLUSTER SETSLOT 16000 MIGRATING {target}"));
    network.run(2000);
    ok(&mut network, 3, "CLUSTER FAILOVER TAKEOVER");
    assert_eq!(open(&mut network, 3), format!("16000->-{target}"));
    assert_eq!(owner_of_slot_0(&network, 3), Some(0));
}

/// The target claims a slot just before it crashes, and its successor is elected under the same epoch as that claim. The source
/// queries the successor and resumes serving the slot. The old target must not get the slot when it returns.
#[test]
fn replaced_target_loses_unannounced_claim() {
    for options in [Options::default(), Options { node_timeout_ms: 2000, ..Options::default() }] {
        let mut network = three_shards(options);
        let slots: SlotSet = Slot::new(0).into_iter().collect();
        let (source, target, now) = (network.id(0), network.id(1), network.now);
        let actions = network.members[0].cluster.offer(&slots, target, now).unwrap();
        network.act(0, actions);
        network.run(2);
        network.members[0].cluster.grant(target, now).unwrap();
        network.set(1, Machine::Isolated);
        let actions = network.members[1].cluster.take(&slots, source, now).unwrap();
        network.act(1, actions);
        network.set(1, Machine::Dead);
        network.run_until(20_000, |network| is_primary(network, 4));
        network.run_until(20_000, |network| !network.members[0].cluster.hands_over());
        network.run(2000);
        network.set(1, Machine::Up);
        network.run(10_000);
        assert!(all_agree(&network, 0) && !is_primary(&network, 1));
    }
}

/// Makes member 1 claim slot 0 and crash before announcing the claim. Its replica is elected.
fn claimed_before_crash(options: Options) -> Network {
    let mut network = migrating_with(options);
    let line = format!("CLUSTER SETSLOT 0 NODE {}", network.id(1));
    assert!(network.reply_within(1, &line, 1).starts_with("-NOREPLICAS"));
    network.run(2);
    network.set(1, Machine::Isolated);
    ok(&mut network, 1, &line);
    kill(&mut network, 1, 4);
    network
}

#[test]
fn target_successor_completes_pending_import() {
    for allow_replica_migration in [true, false] {
        let mut network = claimed_before_crash(Options { allow_replica_migration, ..Options::default() });
        assert!(all_agree(&network, 4));
        network.set(1, Machine::Up);
        network.run(3000);
        assert!(all_agree(&network, 4));
        assert_eq!(network.view(1, 1).unwrap().replicaof(), network.members[1].cluster.view.nodes.find(network.id(4)));
        assert!((0..6).all(|member| open(&mut network, member).is_empty()));
        assert!((0..6).all(|member| network.reply_to(member, "CLUSTER INFO").contains("cluster_state:ok|")));
    }
}

#[test]
fn unreachable_eligible_replica_blocks_import() {
    let mut network = migrating();
    network.set(4, Machine::Isolated);
    let line = format!("CLUSTER SETSLOT 0 NODE {}", network.id(1));
    assert!(network.reply_to(1, &line).starts_with("-NOREPLICAS Replica "));
    assert_eq!(owner_of_slot_0(&network, 1), Some(0));
    network.set(4, Machine::Up);
    ok(&mut network, 1, &line);
}

#[test]
fn target_loses_epoch_tie_to_failed_successor() {
    let mut network = claimed_before_crash(Options::default());
    assert_eq!(network.view(1, 1).unwrap().config_epoch(), network.view(4, 4).unwrap().config_epoch());
    network.set(4, Machine::Dead);
    network.run(2000);
    network.set(1, Machine::Up);
    network.run(10_000);
    assert!(!is_primary(&network, 1), "the old target lacks its successor's writes");
    assert_eq!(owner_of_slot_0(&network, 2), Some(4));
}

#[test]
fn a_replaced_source_follows_its_successor_whoever_takes_its_last_slot() {
    for allow_replica_migration in [true, false] {
        let mut network = migrating_with(Options { allow_replica_migration, ..Options::default() });
        network.set(0, Machine::Isolated);
        let line = format!("CLUSTER SETSLOT 0 NODE {}", network.id(1));
        ok(&mut network, 1, &line);
        network.run(100);
        kill(&mut network, 0, 3);
        network.set(1, Machine::Stopped);
        network.set(0, Machine::Up);
        network.members[0].cluster.drop_kind(Some(MessageKind::Update));
        network.run(500);
        assert_eq!(owner_of_slot_0(&network, 0), Some(0), "only the successor's claim has arrived");
        network.run(1800);
        assert!(
            network.reply_to(0, "CLUSTER INFO").contains("cluster_state:fail|"),
            "its remaining slot is not served"
        );
        network.set(1, Machine::Up);
        network.run(3000);
        assert_eq!(network.view(0, 0).unwrap().replicaof(), network.members[0].cluster.view.nodes.find(network.id(3)));
    }
}

#[test]
fn lagging_replica_withholds_a_new_slot() {
    let mut network = migrating();
    let set_offset = |network: &mut Network, member: usize, offset| {
        let cluster = &mut network.members[member].cluster;
        cluster.replication(crate::Replication { offset, link_up: true, ..cluster.view.replication });
        network.run(1000);
        network.members[4].cluster.topology().unsynced
    };
    set_offset(&mut network, 1, 900_000);
    let target = network.id(1);
    ok(&mut network, 1, &format!("CLUSTER SETSLOT 0 NODE {target}"));
    assert_eq!(set_offset(&mut network, 4, 899_999), [Slot::new(0).unwrap()]);
    assert_eq!(set_offset(&mut network, 1, 950_000).len(), 1);
    assert_eq!(set_offset(&mut network, 4, 900_000), [], "later writes are not waited for");
}
