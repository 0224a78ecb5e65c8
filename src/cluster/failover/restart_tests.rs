//! Tests of the offset comparison after a primary restarts, on an in-memory network.

use super::tests::{all_agree, is_primary, settle, three_shards};
use crate::Replication;
use crate::options::Options;
use crate::stats::MessageKind;
use crate::testing::{Machine, Network};

/// Restarts a primary immediately, with data at this offset.
fn restart_at(network: &mut Network, member: usize, offset: u64) {
    network.set(member, Machine::Dead);
    network.run(20);
    network.set(member, Machine::Up);
    let now = network.now;
    let actions = network.members[member].cluster.compare_data(offset, now);
    network.act(member, actions);
}

#[test]
fn restarted_primary_yields_to_replica_with_more_data() {
    let mut network = three_shards(Options::default());
    restart_at(&mut network, 0, 99);
    assert!(network.members[0].cluster.compares_data());
    network.run_until(1000, |network| all_agree(network, 3) && !network.members[0].cluster.compares_data());
    assert!(!is_primary(&network, 0));
}

#[test]
fn take_over_overrides_pending_manual_failover() {
    let mut network = three_shards(Options::default());
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER"), "+OK|");
    network.run(100);
    network.members[0].cluster.replication(Replication { offset: 200, writes_paused: true, ..Replication::default() });
    network.run(200);
    restart_at(&mut network, 0, 99);
    network.run_until(1000, |network| all_agree(network, 3));
}

#[test]
fn up_to_date_primary_serves_soon_after_restart() {
    let mut network = three_shards(Options::default());
    restart_at(&mut network, 0, 100);
    network.run_until(300, |network| !network.members[0].cluster.compares_data());
    network.run(3000);
    assert!(is_primary(&network, 0) && all_agree(&network, 0));
}

#[test]
fn an_unreachable_replica_does_not_stop_its_sibling_from_taking_over() {
    let mut network = Network::cluster(3, 2, Options::default());
    settle(&mut network);
    network.set(6, Machine::Isolated);
    restart_at(&mut network, 0, 99);
    network.run_until(17_000, |network| is_primary(network, 3));
}

#[test]
fn a_strict_primary_that_restarts_in_a_partition_yields_when_it_heals() {
    let mut network = three_shards(Options::default());
    let now = network.now;
    network.members[0].cluster.want_lease(now);
    network.run(1000);
    assert!(network.members[0].cluster.nodes_conf().contains(" strict 1"));
    network.set(0, Machine::Isolated);
    let now = network.now;
    let actions = network.members[0].cluster.compare_data(99, now);
    network.act(0, actions);
    network.run(4000);
    assert!(network.members[0].cluster.compares_data());
    network.set(0, Machine::Up);
    network.run_until(15_000, |network| all_agree(network, 3));
}

/// Restarts primary 0 of a strict shard from an AOF that is behind its replica.
fn restart_from_log(network: &mut Network) {
    network.set(0, Machine::Dead);
    network.run(20);
    network.set(0, Machine::Up);
    let now = network.now;
    let actions = network.members[0].cluster.compare_log(99, now);
    network.act(0, actions);
}

#[test]
fn an_offset_alone_replaces_an_aof_only_in_a_strict_shard() {
    for is_strict in [false, true] {
        let mut network = three_shards(Options { ack_replicas: is_strict.into(), ..Options::default() });
        restart_from_log(&mut network);
        network.run_until(5000, |network| !network.members[0].cluster.compares_data());
        assert_eq!(is_primary(&network, 3), is_strict);
    }
}

#[test]
fn a_strict_primary_that_is_behind_waits_for_a_majority() {
    let mut network = three_shards(Options { ack_replicas: 1, ..Options::default() });
    (1..3).for_each(|member| network.set(member, Machine::Dead));
    restart_from_log(&mut network);
    network.run(40_000);
    assert!(network.members[0].cluster.compares_data());
    (1..3).for_each(|member| network.set(member, Machine::Up));
    network.run_until(15_000, |network| all_agree(network, 3));
}

#[test]
fn a_replica_does_not_carry_strict_mode_to_another_shard() {
    let mut network = three_shards(Options::default());
    let now = network.now;
    network.members[0].cluster.want_lease(now);
    network.run(10_000);
    assert!(network.members[3].cluster.is_in_strict_shard());
    assert_eq!(network.reply_to(3, &format!("CLUSTER REPLICATE {}", network.id(1))), "+OK|");
    network.run(10_000);
    assert!([1, 3].iter().all(|member| !network.members[*member].cluster.is_in_strict_shard()));
}

#[test]
fn comparison_times_out_on_unreachable_replicas() {
    for machine in [Machine::Dead, Machine::Isolated] {
        let mut network = three_shards(Options::default());
        network.set(3, machine);
        restart_at(&mut network, 0, 0);
        network.run(14_900);
        assert!(network.members[0].cluster.compares_data());
        network.run_until(1200, |network| !network.members[0].cluster.compares_data());
        assert!(is_primary(&network, 0));
    }
}

#[test]
fn a_member_that_is_ahead_is_given_up_only_when_it_is_down() {
    let mut network = Network::cluster(3, 2, Options { node_timeout_ms: 2000, ..Options::default() });
    settle(&mut network);
    network.members[3].cluster.view.replication.offset = 200;
    network.members[3].cluster.drop_kind(Some(MessageKind::FailoverAuthAck));
    restart_at(&mut network, 0, 0);
    network.run(30_000);
    assert!(network.members[0].cluster.compares_data());
    network.set(3, Machine::Dead);
    network.run_until(4000, |network| all_agree(network, 6));
}

#[test]
fn nothing_is_given_up_without_a_majority() {
    let mut network = three_shards(Options { node_timeout_ms: 2000, ..Options::default() });
    (1..4).for_each(|member| network.set(member, Machine::Dead));
    restart_at(&mut network, 0, 99);
    network.run(60_000);
    assert!(network.members[0].cluster.compares_data());
    network.set(1, Machine::Up);
    assert!(network.run_until(3000, |network| !network.members[0].cluster.compares_data()) >= 2000);
}
