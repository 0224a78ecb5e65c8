//! Failure detection and recovery.

use super::{line, quick, redis_timing};
use crate::failover::tests::settle;
use crate::options::Options;
use crate::stats::MessageKind;
use crate::testing::{Machine, Network};
use crate::wire::Body;
use coreslot_contract::topology::{DownReason, NodeFlags};

fn has_flag(network: &Network, member: usize, other: usize, flag: NodeFlags) -> bool {
    network.view(member, other).unwrap().flags().any(flag)
}

fn all_flagged(network: &Network, of: usize, flag: NodeFlags) -> bool {
    let others = (0..network.members.len()).filter(|member| *member != of && network.is_up(*member));
    others.into_iter().all(|member| has_flag(network, member, of, flag))
}

#[test]
fn a_silent_node_is_suspected_then_failed_by_a_majority() {
    let mut network = Network::cluster(3, 1, redis_timing());
    network.set(0, Machine::Isolated);
    let down = NodeFlags::PFAIL.with(NodeFlags::FAIL);
    let suspected = network.run_until(5000, |network| has_flag(network, 1, 0, down));
    assert!((1000..4000).contains(&suspected), "{suspected} ms");
    let failed = network.run_until(3000, |network| all_flagged(network, 0, NodeFlags::FAIL));
    assert!(failed < 2000, "{failed} ms");
    assert!(line(&mut network, 4, 0).contains(" master,fail - "));
    assert!(
        network
            .reply_to(1, "CLUSTER INFO")
            .contains("cluster_slots_ok:10923|cluster_slots_pfail:0|cluster_slots_fail:5461|")
    );
    assert!(network.reply_to(1, "CLUSTER SHARDS").contains("|health|$4|fail|"));
    assert_eq!(network.members[1].topology.as_ref().unwrap().down, Some(DownReason::SlotsUncovered));
    network.run(6000);
    assert_eq!(
        network.members[0].topology.as_ref().unwrap().down,
        Some(DownReason::Minority),
        "the isolated node detects the partition"
    );
}

#[test]
fn crash_is_also_detected_by_timeout() {
    let mut network = Network::cluster(3, 0, redis_timing());
    network.set(0, Machine::Dead);
    let took = network.run_until(6000, |network| all_flagged(network, 0, NodeFlags::FAIL));
    assert!((2000..4500).contains(&took), "{took} ms");
}

#[test]
fn crash_is_detected_within_half_a_second() {
    for seed in 0..3 {
        let mut network = Network::cluster(3, 1, Options { node_timeout_ms: 15_000, ..Options::default() });
        network.run(37 * seed);
        network.set(0, Machine::Dead);
        let took = network.run_until(600, |network| all_flagged(network, 0, NodeFlags::FAIL));
        assert!((200..500).contains(&took), "{took} ms");
    }
}

#[test]
fn both_sides_detect_partition_soon_after_node_timeout() {
    for lost in 0..3 {
        let mut network = Network::cluster(12, 1, Options { lease_time_ms: 15_000, ..Options::default() });
        network.run(2500 * lost as u64);
        network.set(lost, Machine::Isolated);
        let took = network.run_until(19_500, |network| all_flagged(network, lost, NodeFlags::FAIL));
        assert!(took > 15_000, "{took} ms");
        network.run(19_500 - took);
        assert_eq!(network.members[lost].topology.as_ref().unwrap().down, Some(DownReason::Minority));
    }
}

#[test]
fn short_partition_causes_no_suspicion() {
    // The link reconnects after half a node timeout. If that attempt is lost, a retry must succeed before PFAIL is set.
    for interruption in (2500..=4000).step_by(250) {
        let mut network = Network::cluster(5, 0, Options { node_timeout_ms: 5000, ..Options::default() });
        network.run(interruption);
        network.set(0, Machine::Isolated);
        network.run(interruption);
        network.set(0, Machine::Up);
        for _ in 0..50 {
            network.run(100);
            let down = NodeFlags::PFAIL.with(NodeFlags::FAIL);
            assert!((1..5).all(|member| !has_flag(&network, member, 0, down)), "{interruption} ms");
        }
    }
}

#[test]
fn cooperative_probing_does_not_shorten_timeout() {
    let mut network = Network::cluster(5, 0, Options { lease_time_ms: 15_000, ..Options::default() });
    network.set(0, Machine::Stopped);
    let all_have_pinged = |network: &Network| (1..5).all(|member| network.view(member, 0).unwrap().ping_sent.is_some());
    network.run_until(4000, all_have_pinged);
    network.run(8000);
    network.set(0, Machine::Up);
    network.run(20_000);
    assert!((1..5).all(|member| !has_flag(&network, member, 0, NodeFlags::PFAIL.with(NodeFlags::FAIL))));
}

#[test]
fn suspicions_are_sent_to_few_aggregators() {
    let mut network = Network::cluster(12, 1, Options { node_timeout_ms: 15_000, ..Options::default() });
    let pongs = |network: &Network| -> u64 {
        let sent = network.members.iter().map(|member| member.cluster.bus.stats.sent);
        sent.flat_map(|sent| sent.by_kind().collect::<Vec<_>>())
            .filter(|(kind, _)| *kind == MessageKind::Pong)
            .map(|(_, count)| count)
            .sum()
    };
    let before = pongs(&network);
    network.set(0, Machine::Dead);
    network.run_until(600, |network| all_flagged(network, 0, NodeFlags::FAIL));
    let reported = pongs(&network) - before;
    assert!((6..80).contains(&reported), "{reported} pongs: reports must go only to the aggregators");
}

#[test]
fn simultaneous_failures_cause_few_broadcasts() {
    let mut network = Network::cluster(16, 1, Options { node_timeout_ms: 15_000, ..Options::default() });
    let reported = |network: &Network| -> u64 {
        let sent =
            network.members.iter().flat_map(|member| member.cluster.bus.stats.sent.by_kind().collect::<Vec<_>>());
        sent.filter(|(kind, _)| *kind == MessageKind::Fail).map(|(_, count)| count).sum()
    };
    let before = reported(&network);
    (0..6).for_each(|member| network.set(member, Machine::Dead));
    network.run_until(600, |network| (0..6).all(|member| all_flagged(network, member, NodeFlags::FAIL)));
    let (broadcasts, links) = ((reported(&network) - before) as f64, 25.0);
    // Each of the six failures is broadcast at most by the failed node's replica and the four primaries that aggregate failure
    // reports, not by all ten surviving primaries.
    assert!((6.0..40.0).contains(&(broadcasts / links)), "{}", broadcasts / links);
}

#[test]
fn quick_restart_causes_no_suspicion() {
    let mut network = Network::cluster(3, 1, quick());
    network.set(0, Machine::Dead);
    network.run(150);
    network.set(0, Machine::Up);
    network.run(50);
    assert!((1..6).all(|member| !has_flag(&network, member, 0, NodeFlags::PFAIL.with(NodeFlags::FAIL))));
}

#[test]
fn a_node_that_refuses_connections_but_still_sends_is_not_suspected() {
    let mut network = Network::cluster(3, 0, quick());
    network.block_connections(1, 0);
    for _ in 0..19 {
        network.run(100);
        assert!(!has_flag(&network, 1, 0, NodeFlags::PFAIL));
    }
}

#[test]
fn a_fail_message_about_a_node_that_answers_is_ignored() {
    let mut network = with_synced_replicas(Network::cluster(3, 1, Options::default()));
    let (packet, ip) =
        (network.members[1].cluster.view.packet(Body::Fail(network.id(0))), network.members[1].ip.clone());
    (2..6).for_each(|member| _ = network.inject(member, packet.clone(), &ip));
    for _ in 0..6000 {
        assert!((1..6).all(|member| !has_flag(&network, member, 0, NodeFlags::FAIL)));
        network.run(1);
    }
}

#[test]
fn crashes_stop_other_shards_only_after_the_node_timeout() {
    for (dead, reason) in [(&[0][..], DownReason::SlotsUncovered), (&[0, 1], DownReason::Minority)] {
        let mut network = Network::cluster(3, 0, Options::default());
        dead.iter().for_each(|member| network.set(*member, Machine::Dead));
        let took = network.run_until(15_500, |network| network.members[2].cluster.view.state.down().is_some());
        assert!(took > 14_900, "{took} ms");
        assert_eq!(network.members[2].cluster.view.state.down(), Some(reason));
    }
}

#[test]
fn minority_cannot_mark_fail() {
    let mut network = Network::cluster(3, 0, quick());
    network.set(0, Machine::Isolated);
    network.set(1, Machine::Isolated);
    network.run(10_000);
    assert!(has_flag(&network, 2, 0, NodeFlags::PFAIL) && !has_flag(&network, 2, 0, NodeFlags::FAIL));
    assert_eq!(network.members[2].topology.as_ref().unwrap().down, Some(DownReason::Minority));
}

#[test]
fn slotless_primary_does_not_count_toward_quorum() {
    let mut network = Network::cluster(3, 0, quick());
    (0..4).for_each(|_| network.add());
    (3..7).for_each(|member| network.meet(0, member));
    network.run(3000);
    network.set(0, Machine::Isolated);
    network.set(1, Machine::Isolated);
    network.run(10_000);
    assert!((2..7).all(|member| !has_flag(&network, member, 0, NodeFlags::FAIL)));
}

#[test]
fn first_pong_clears_fail_on_replica() {
    let mut network = Network::cluster(3, 1, quick());
    network.set(3, Machine::Dead);
    network.run_until(1000, |network| all_flagged(network, 3, NodeFlags::FAIL));
    assert!(network.members[1].topology.as_ref().unwrap().cluster_ok(), "replicas do not affect coverage");
    network.set(3, Machine::Up);
    let took = network.run_until(2000, |network| (0..3).all(|member| !has_flag(network, member, 3, NodeFlags::FAIL)));
    assert!(took < 700, "{took} ms");
}

/// Connects all replicas to their primaries and waits for convergence.
fn with_synced_replicas(mut network: Network) -> Network {
    settle(&mut network);
    network.run(10_000);
    network
}

#[test]
fn redis_rules_clear_fail_after_two_timeouts() {
    let mut network = with_synced_replicas(Network::cluster(3, 1, redis_timing()));
    // Drop vote requests, so that member 0 is not replaced although its replica is eligible.
    (1..3).for_each(|voter| network.members[voter].cluster.drop_kind(Some(MessageKind::FailoverAuthRequest)));
    network.set(0, Machine::Dead);
    network.run_until(6000, |network| all_flagged(network, 0, NodeFlags::FAIL));
    network.set(0, Machine::Up);
    network.run(3500);
    assert!(all_flagged(&network, 0, NodeFlags::FAIL));
    network.run(3000);
    assert!(!has_flag(&network, 1, 0, NodeFlags::FAIL) && !has_flag(&network, 2, 0, NodeFlags::FAIL));
    network.run(3000);
    assert!((0..3).all(|member| network.members[member].topology.as_ref().unwrap().cluster_ok()));
}

#[test]
fn first_pong_clears_fail_without_eligible_replicas() {
    for (replicas, replica_no_failover, dead) in [(0, false, &[0][..]), (1, true, &[0]), (1, false, &[0, 3])] {
        let mut network =
            with_synced_replicas(Network::cluster(3, replicas, Options { replica_no_failover, ..Options::default() }));
        dead.iter().for_each(|member| network.set(*member, Machine::Dead));
        network.run_until(1000, |network| all_flagged(network, 0, NodeFlags::FAIL));
        network.run(500);
        network.set(0, Machine::Up);
        network.run(3000);
        assert!((1..3).all(|member| network.members[member].topology.as_ref().unwrap().cluster_ok()), "{dead:?}");
    }
}

#[test]
fn fail_flags_survive_restart() {
    let mut network = Network::cluster(3, 0, quick());
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| all_flagged(network, 0, NodeFlags::FAIL));
    network.run(100);
    network.set(1, Machine::Dead);
    network.set(1, Machine::Up);
    assert!(has_flag(&network, 1, 0, NodeFlags::FAIL));
}

#[test]
fn resumed_process_suspects_no_peers() {
    let mut network = Network::cluster(3, 0, quick());
    network.set(2, Machine::Stopped);
    network.run(10_000);
    assert!(all_flagged(&network, 2, NodeFlags::FAIL));
    network.set(2, Machine::Up);
    for _ in 0..30 {
        network.run(100);
        assert!(!has_flag(&network, 2, 0, NodeFlags::PFAIL.with(NodeFlags::FAIL)));
    }
}

#[test]
fn all_nodes_detect_isolated_node() {
    let mut network = Network::cluster(11, 0, redis_timing());
    network.set(3, Machine::Isolated);
    let took = network.run_until(8000, |network| all_flagged(network, 3, NodeFlags::FAIL));
    assert!(took < 6000, "{took} ms");
}

#[test]
fn unresponsive_link_reconnects_despite_inbound_traffic() {
    let mut network = Network::cluster(3, 0, redis_timing());
    let timeout = redis_timing().node_timeout_ms;
    let link = |network: &Network| network.view(0, 1).unwrap().link.unwrap().id;
    let before = link(&network);
    network.members[1].cluster.drop_kind(Some(MessageKind::Ping));
    network.run(timeout);
    network.members[1].cluster.drop_kind(None);
    assert!(network.view(0, 1).unwrap().ping_sent.is_some() && !network.view(0, 1).unwrap().is_suspected());
    network.run(2 * timeout);
    assert_ne!(link(&network), before);
    let unanswered = network.view(0, 1).unwrap().ping_sent;
    assert!(unanswered.is_none_or(|ping| network.now.since(ping) < timeout));
}
