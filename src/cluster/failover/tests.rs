//! Failover tests on an in-memory network.

use crate::options::Options;
use crate::testing::{Machine, Network};
use crate::wire::{Body, Packet};
use crate::{Action, Cluster, Replication};
use coreslot_contract::topology::{DownReason, NodeFlags};
use coreslot_slot::Slot;
use std::assert_matches;

/// Creates primaries 0, 1 and 2, with replicas 3, 4 and 5 respectively.
pub fn three_shards(options: Options) -> Network {
    let mut network = Network::cluster(3, 1, options);
    settle(&mut network);
    network
}

/// Puts every replica in sync with its primary, and waits for gossip to propagate the new state.
pub(crate) fn settle(network: &mut Network) {
    for member in 0..network.members.len() {
        set_replication(network, member, 100, 0);
    }
    network.run(2000);
}

fn set_replication(network: &mut Network, member: usize, offset: u64, silent_ms: u64) {
    let replication =
        Replication { offset, primary_silent_ms: Some(silent_ms), link_up: true, ..Replication::default() };
    network.members[member].cluster.replication(replication);
}

pub fn owner_of_slot_0(network: &Network, member: usize) -> Option<usize> {
    let cluster = &network.members[member].cluster;
    let owner = cluster.view.nodes[cluster.view.slots.owner(Slot::new(0).unwrap())?].id;
    (0..network.members.len()).find(|member| network.id(*member) == owner)
}

pub fn all_agree(network: &Network, owner: usize) -> bool {
    let up = (0..network.members.len()).filter(|member| network.members[*member].machine == Machine::Up);
    up.into_iter().all(|member| owner_of_slot_0(network, member) == Some(owner))
}

pub fn is_primary(network: &Network, member: usize) -> bool {
    network.members[member].cluster.view.myself().is_primary()
}

fn elections(network: &Network, member: usize) -> u32 {
    network.members[member].cluster.failover.election.tries()
}

#[test]
fn a_killed_primary_is_replaced_within_a_second() {
    for _ in 0..5 {
        let mut network = three_shards(Options::default());
        network.set(0, Machine::Dead);
        let took = network.run_until(1000, |network| all_agree(network, 3));
        assert!(took > 0);
        assert!(is_primary(&network, 3));
        assert!(network.members[3].data.iter().any(|action| matches!(action, Action::StopReplication)));
    }
}

#[test]
fn earlier_votes_do_not_delay_next_failover() {
    let mut network = Network::cluster(3, 2, Options::default());
    for (failing, candidate) in [(0, 3), (3, 0), (0, 6)] {
        settle(&mut network);
        set_replication(&mut network, candidate, 200, 0);
        network.set(failing, Machine::Dead);
        network.run_until(2000, |network| all_agree(network, candidate));
        network.set(failing, Machine::Up);
        network.run(3000);
    }
}

#[test]
fn demotion_is_broadcast_unless_cluster_has_redis_nodes() {
    for foreign_nodes in [0, 1] {
        let mut network = three_shards(Options::default());
        let (successor, now) = (network.id(3), network.now);
        let cluster = &mut network.members[0].cluster;
        cluster.view.set_foreign_nodes(foreign_nodes);
        cluster.view.slots.unassign_all_of(cluster.view.me());
        let successor = cluster.view.nodes.find(successor).unwrap();
        cluster.view.set_primary(successor);
        cluster.become_replica_of(successor);
        assert_eq!(cluster.settle(now).iter().any(|action| matches!(action, Action::Send(..))), foreign_nodes == 0);
    }
}

#[test]
fn short_lease_applies_once_replica_is_synced() {
    let mut network = Network::cluster(3, 1, Options { lease_time_ms: 3000, ..Options::default() });
    for (primary, replica) in [(0, 3), (1, 4), (2, 5)] {
        network.run(3000);
        set_replication(&mut network, replica, 100, 0);
        network.run(300);
        network.set(primary, Machine::Stopped);
        network.run_until(5000, |network| is_primary(network, replica));
    }
}

#[test]
fn split_vote_resolves_quickly() {
    let mut network = Network::cluster(3, 2, Options::default());
    settle(&mut network);
    for (voter, candidate) in [(1, 3), (2, 6)] {
        let request = request_of(&network, candidate, |packet| packet.header.message_flags.force_ack = true);
        assert!(request_vote(&mut network, voter, candidate, request).iter().any(is_vote));
    }
    network.set(0, Machine::Dead);
    network.run_until(3000, |network| all_agree(network, 3) || all_agree(network, 6));
}

#[test]
fn isolated_primary_is_replaced_and_rejoins_as_replica() {
    let options = Options { node_timeout_ms: 2000, ..Options::default() };
    let mut network = three_shards(options);
    network.set(0, Machine::Isolated);
    network.run(1000);
    assert!(all_agree(&network, 0), "no failover before the node timeout");
    network.run_until(6000, |network| (1..6).all(|member| owner_of_slot_0(network, member) == Some(3)));
    network.set(0, Machine::Up);
    network.run_until(6000, |network| !is_primary(network, 0) && all_agree(network, 3));
    let primary = network.view(0, 0).and_then(|node| node.replicaof());
    assert_eq!(primary.map(|ix| network.members[0].cluster.view.nodes[ix].id), Some(network.id(3)));
}

#[test]
fn winner_persists_greatest_epoch() {
    let mut network = three_shards(Options::default());
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| all_agree(network, 3));
    let epoch = network.members[3].cluster.view.myself().config_epoch();
    assert_eq!(epoch, network.members[3].cluster.view.epochs().current());
    assert!((0..3).all(|member| {
        network.members[member].cluster.view.nodes[network.members[member].cluster.view.me()].config_epoch() < epoch
    }));
    let text = &network.members[3].saved;
    assert!(text.contains(&format!("myself,master - 0 0 {epoch} connected 0-5460")), "{text}");
}

#[test]
fn vote_is_persisted_first_and_cast_once_per_epoch() {
    let mut network = three_shards(Options::default());
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(1, 0).unwrap().has_failed());
    let request = request_of(&network, 3, |_| {});
    let epoch = request.header.current_epoch;
    let actions = request_vote(&mut network, 1, 3, request.clone());
    assert!(network.members[1].cluster.nodes_conf().contains(&format!("lastVoteEpoch {epoch}")));
    let saved = actions.iter().position(|action| matches!(action, Action::SaveConfig));
    let sent = actions.iter().position(is_vote);
    assert!(saved.unwrap() < sent.unwrap());
    assert!(!request_vote(&mut network, 1, 3, request).iter().any(is_vote), "one vote per epoch");
    let newer = request_of(&network, 3, |packet| packet.header.current_epoch = epoch + 1);
    assert!(
        request_vote(&mut network, 1, 3, newer).iter().any(is_vote),
        "the same candidate may ask again in a newer epoch"
    );
}

#[test]
fn a_vote_is_denied_for_each_of_redis_reasons() {
    let mut network = three_shards(Options::default());
    let denied = |network: &mut Network, change: &dyn Fn(&mut Packet)| {
        let request = request_of(network, 3, change);
        !request_vote(network, 1, 3, request).iter().any(is_vote)
    };
    assert!(denied(&mut network, &|_| {}), "the primary is up");
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(1, 0).unwrap().has_failed());
    assert!(denied(&mut network, &|packet| packet.header.current_epoch = 1), "an old epoch");
    assert!(denied(&mut network, &|packet| packet.header.config_epoch = 0), "an old view of the slots");
    network.members[4].machine = Machine::Stopped;
    let request = request_of(&network, 3, |_| {});
    assert!(!request_vote(&mut network, 4, 3, request).iter().any(is_vote), "a replica has no vote");
    assert!(!denied(&mut network, &|_| {}));
}

#[test]
fn a_node_that_may_have_been_replaced_does_not_vote() {
    let mut network = three_shards(Options::default());
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(1, 0).unwrap().has_failed());
    network.set(1, Machine::Stopped);
    network.now.mono_ms += 8000;
    let request = request_of(&network, 3, |_| {});
    assert!(!request_vote(&mut network, 1, 3, request).iter().any(is_vote));
    assert!(network.members[1].cluster.view.state.down().is_some());
}

#[test]
fn a_vote_counts_once_and_only_in_its_epoch() {
    let mut network = three_shards(Options { fast_failover: false, ..Options::default() });
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(3, 0).unwrap().has_failed());
    network.set(2, Machine::Isolated);
    network.run_until(3000, |network| votes(network, 3) == 1);
    let mut ack = vote_of(&network, 1, 3);
    let deliver = |network: &mut Network, packet: Packet| {
        let ip = network.members[1].ip.clone();
        network.inject(3, packet, &ip);
    };
    deliver(&mut network, ack.clone());
    assert_eq!(votes(&network, 3), 1, "the same voter");
    ack.header.sender = network.id(2);
    let mut old = ack.clone();
    old.header.current_epoch -= 1;
    deliver(&mut network, old);
    assert_eq!(votes(&network, 3), 1, "an older epoch");
    assert!(!is_primary(&network, 3));
    deliver(&mut network, ack);
    assert!(is_primary(&network, 3));
}

#[test]
fn replica_with_highest_offset_wins() {
    let mut network = Network::cluster(3, 2, Options::default());
    settle(&mut network);
    set_replication(&mut network, 3, 500, 0);
    set_replication(&mut network, 6, 501, 0);
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| all_agree(network, 6));
    network.run(1000);
    let cluster = &network.members[3].cluster;
    assert_eq!(cluster.view.myself().replicaof().map(|ix| cluster.view.nodes[ix].id), Some(network.id(6)));
}

#[test]
fn election_waits_briefly_for_sibling_offset() {
    let mut network = Network::cluster(3, 2, Options::default());
    settle(&mut network);
    network.set(6, Machine::Stopped);
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(3, 0).unwrap().has_failed());
    network.run(100);
    assert!(!is_primary(&network, 3));
    network.run_until(200, |network| is_primary(network, 3));
}

#[test]
fn replica_with_stale_or_no_data_is_ineligible() {
    let cases = [
        (Replication { data_missing: true, primary_silent_ms: Some(0), ..Replication::default() }, 10, false),
        (Replication { data_missing: true, primary_silent_ms: Some(0), ..Replication::default() }, 0, false),
        (Replication { offset: 0, primary_silent_ms: Some(0), ..Replication::default() }, 10, true),
        (Replication { offset: 9, primary_silent_ms: None, ..Replication::default() }, 10, false),
        (Replication { offset: 9, primary_silent_ms: Some(21_600), ..Replication::default() }, 10, false),
        (Replication { offset: 9, primary_silent_ms: Some(21_000), ..Replication::default() }, 10, true),
        (Replication { offset: 0, primary_silent_ms: None, ..Replication::default() }, 0, true),
    ];
    for (data, factor, is_eligible) in cases {
        let mut network =
            three_shards(Options { replica_validity_factor: factor, node_timeout_ms: 1000, ..Options::default() });
        network.members[3].cluster.replication(data);
        network.set(0, Machine::Dead);
        network.run(1000);
        assert!(!is_primary(&network, 3), "elected before the node timeout: {data:?}");
        network.run(500);
        assert_eq!(is_primary(&network, 3), is_eligible, "{data:?}");
    }
}

#[test]
fn only_a_replica_that_missed_an_immediate_report_waits() {
    for (offset, is_elected) in [(199, false), (200, true)] {
        let mut network = three_shards(Options::default());
        set_replication(&mut network, 0, 200, 0);
        set_replication(&mut network, 3, offset, 0);
        network.set(3, Machine::Stopped);
        let primary = &mut network.members[0].cluster;
        assert!(primary.must_report_beyond(199));
        let actions = primary.report_offset(network.now);
        assert!(!primary.must_report_beyond(199) && primary.must_report_beyond(200));
        network.act(0, actions);
        network.run(1);
        network.set(3, Machine::Up);
        network.set(0, Machine::Dead);
        network.run(1000);
        assert_eq!(is_primary(&network, 3), is_elected);
    }
}

#[test]
fn no_failover_replica_needs_forced_failover() {
    let mut network = three_shards(Options { replica_no_failover: true, ..Options::default() });
    network.set(0, Machine::Dead);
    network.run(3000);
    assert!(!is_primary(&network, 3));
    assert!(network.view(3, 0).unwrap().has_failed());
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER FORCE"), "+OK|");
    network.run_until(500, |network| all_agree(network, 3));
}

#[test]
fn election_without_quorum_backs_off_and_ends_at_the_node_timeout() {
    let mut network = three_shards(Options::default());
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(3, 0).unwrap().has_failed());
    network.set(2, Machine::Dead);
    network.run(10_000);
    assert!(!is_primary(&network, 3));
    let tries = elections(&network, 3);
    assert!((3..10).contains(&tries), "{tries}");
    network.run(6000);
    let epoch = network.members[3].cluster.view.epochs().current();
    network.run(30_000);
    assert_eq!(network.members[3].cluster.view.epochs().current(), epoch);
}

#[test]
fn redis_delays_hold_without_fast_failover() {
    let mut network = three_shards(Options { fast_failover: false, ..Options::default() });
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.view(3, 0).unwrap().has_failed());
    network.run(499);
    assert!(all_agree(&network, 0));
    network.run_until(700, |network| all_agree(network, 3));
}

#[test]
fn many_primaries_that_fail_at_once_are_all_replaced() {
    let mut network = Network::cluster(9, 1, Options::default());
    settle(&mut network);
    (0..4).for_each(|member| network.set(member, Machine::Dead));
    network.run_until(3000, |network| (9..13).all(|member| is_primary(network, member)));
    network.run(500);
    let mut epochs: Vec<_> =
        (9..13).map(|member| network.members[member].cluster.view.myself().config_epoch()).collect();
    epochs.sort();
    epochs.dedup();
    assert_eq!(epochs.len(), 4, "the epochs are distinct");
    assert_eq!(epochs[3] - epochs[0], 3, "no election was retried");
}

#[test]
fn tied_replicas_start_one_election() {
    let mut network = Network::cluster(3, 5, Options::default());
    settle(&mut network);
    let before = network.members[1].cluster.view.epochs().current();
    network.set(0, Machine::Dead);
    let candidates = [3, 6, 9, 12, 15];
    network.run_until(1000, |network| candidates.iter().any(|member| all_agree(network, *member)));
    network.run(1000);
    assert_eq!(network.members[1].cluster.view.epochs().current(), before + 1);
}

#[test]
fn stalled_shard_delays_others_by_one_turn() {
    let mut network = Network::cluster(9, 1, Options::default());
    settle(&mut network);
    let first = (0..3).min_by_key(|member| network.id(*member)).unwrap();
    let stale = Replication { data_missing: true, primary_silent_ms: Some(0), ..Replication::default() };
    network.members[9 + first].cluster.replication(stale);
    (0..3).for_each(|member| network.set(member, Machine::Dead));
    let candidates: Vec<usize> = (9..12).filter(|member| *member != 9 + first).collect();
    let failed =
        |network: &Network| candidates.iter().all(|member| network.view(*member, member - 9).unwrap().has_failed());
    network.run_until(1000, failed);
    let took = network.run_until(1000, |network| candidates.iter().all(|member| is_primary(network, *member)));
    assert!(took <= 15 + 35 + 2 * 50 + 10, "{took}");
}

#[test]
fn resumed_primary_rejects_writes() {
    let mut network = three_shards(Options::default());
    network.set(0, Machine::Stopped);
    network.run(60_000);
    assert!((1..6).all(|member| owner_of_slot_0(&network, member) == Some(3)));
    network.set(0, Machine::Up);
    let now = network.now;
    let actions = network.members[0].cluster.tick(now);
    let down = actions.iter().find_map(|action| match action {
        Action::PublishTopology(topology) => Some(topology.down),
        _ => None,
    });
    assert_matches!(down, Some(Some(DownReason::Rejoining | DownReason::SlotsUncovered | DownReason::Minority)));
    network.act(0, actions);
    network.run_until(6000, |network| !is_primary(network, 0));
}

#[test]
fn a_manual_failover_waits_for_the_offset_of_the_paused_primary() {
    let mut network = three_shards(Options::default());
    assert_eq!(network.reply_to(0, "CLUSTER FAILOVER"), "-ERR You should send CLUSTER FAILOVER to a replica|");
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER NOW"), "-ERR syntax error|");
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER"), "+OK|");
    network.run(300);
    let until = network.members[0].data.iter().find_map(|action| match action {
        Action::PauseWrites(Some(until)) => Some(*until),
        _ => None,
    });
    assert!(until.unwrap() > network.now.mono_ms + 9000);
    assert!(all_agree(&network, 0), "writes are not paused yet");
    let paused = Replication { offset: 200, writes_paused: true, ..Replication::default() };
    network.members[0].cluster.replication(paused);
    network.run(300);
    assert!(all_agree(&network, 0), "the replica has yet to receive the last writes");
    set_replication(&mut network, 3, 200, 0);
    network.run_until(300, |network| all_agree(network, 3));
    network.run(300);
    assert!(!is_primary(&network, 0));
    assert_matches!(
        network.members[0].data.iter().rev().find(|action| matches!(action, Action::PauseWrites(_))),
        Some(Action::PauseWrites(None))
    );
}

#[test]
fn a_manual_failover_requested_before_the_bus_link_opens_completes() {
    let mut network = three_shards(Options::default());
    let (primary, now) = (network.id(0).to_string(), network.now);
    let actions = network.members[3].cluster.kill_links(primary.as_bytes(), b"all", now).unwrap();
    network.act(3, actions);
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER"), "+OK|");
    network.run(300);
    network.members[0].cluster.replication(Replication { offset: 100, writes_paused: true, ..Replication::default() });
    network.run_until(500, |network| all_agree(network, 3));
}

#[test]
fn paused_writes_resume_after_topology_is_published() {
    let mut network = three_shards(Options::default());
    network.reply_to(3, "CLUSTER FAILOVER");
    network.run(300);
    set_replication(&mut network, 3, 1, 0);
    let (now, me) = (network.now, &mut network.members[0].cluster);
    let successor =
        me.view.nodes.iter().find(|(_, node)| node.replicaof() == Some(me.view.me())).map(|(ix, _)| ix).unwrap();
    me.view.slots.unassign_all_of(me.view.me());
    me.become_replica_of(successor);
    let actions = me.settle(now);
    let index_of = |wanted: fn(&Action) -> bool| actions.iter().position(wanted);
    let published = index_of(|action| matches!(action, Action::PublishTopology(_)));
    let released = index_of(|action| matches!(action, Action::PauseWrites(None)));
    assert!(published.is_some() && published < released, "{actions:?}");
}

#[test]
fn manual_failover_times_out_on_both_sides() {
    let mut network = three_shards(Options::default());
    network.reply_to(3, "CLUSTER FAILOVER");
    network.run(5200);
    set_replication(&mut network, 3, 1000, 0);
    network.run(1000);
    assert!(all_agree(&network, 0));
    assert!(network.members[0].data.iter().any(|action| matches!(action, Action::PauseWrites(None))));
}

#[test]
fn a_forced_failover_needs_votes_and_a_takeover_none() {
    let mut network = three_shards(Options { fast_failure_detection: false, ..Options::default() });
    network.set(0, Machine::Dead);
    network.run(500);
    assert_eq!(
        network.reply_to(3, "CLUSTER FAILOVER"),
        "-ERR Master is down or failed, please use CLUSTER FAILOVER FORCE|"
    );
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER FORCE"), "+OK|");
    network.run_until(300, |network| all_agree(network, 3));

    let mut network = three_shards(Options::default());
    [0, 1, 2].into_iter().for_each(|member| network.set(member, Machine::Dead));
    assert_eq!(network.reply_to(3, "CLUSTER FAILOVER TAKEOVER"), "+OK|");
    network.run_until(300, |network| all_agree(network, 3));
    assert!(network.members[3].cluster.view.myself().config_epoch() > 3);
}

#[test]
fn an_orphaned_primary_gets_a_replica_from_one_that_can_spare_it() {
    let mut network = Network::cluster(3, 2, Options::default());
    settle(&mut network);
    network.set(3, Machine::Dead);
    network.set(6, Machine::Dead);
    network.run(4000);
    let replicas_of_0 = |network: &Network| {
        let working = |cluster: &Cluster| {
            let primary = cluster.view.nodes.find(network.id(0)).unwrap();
            cluster.view.nodes.replicas_of(primary).filter(|(_, node)| !node.flags().any(NodeFlags::FAIL)).count()
        };
        working(&network.members[1].cluster)
    };
    assert_eq!(replicas_of_0(&network), 0);
    network.run_until(6000, |network| replicas_of_0(network) == 1);
    network.run(10_000);
    assert_eq!(replicas_of_0(&network), 1, "only one replica migrates");
}

#[test]
fn replica_migration_respects_barrier_and_setting() {
    for options in [
        Options { migration_barrier: 2, ..Options::default() },
        Options { allow_replica_migration: false, ..Options::default() },
    ] {
        let mut network = Network::cluster(3, 2, options);
        settle(&mut network);
        network.set(3, Machine::Dead);
        network.set(6, Machine::Dead);
        network.run(20_000);
        for replica in [4, 5, 7, 8] {
            assert!(network.members[replica].data.len() <= 1, "{:?}", network.members[replica].data);
        }
    }
}

fn is_vote(action: &Action) -> bool {
    matches!(action, Action::Send(_, packet) if packet.body == Body::AuthAck)
}

fn votes(network: &Network, member: usize) -> usize {
    network.members[member].cluster.failover.election.votes()
}

/// Returns a vote request from `candidate` for the next epoch.
fn request_of(network: &Network, candidate: usize, change: impl Fn(&mut Packet)) -> Packet {
    let mut packet = network.members[candidate].cluster.view.packet(Body::AuthRequest);
    packet.header.current_epoch += 1;
    change(&mut packet);
    packet
}

fn vote_of(network: &Network, voter: usize, candidate: usize) -> Packet {
    let mut packet = network.members[voter].cluster.view.packet(Body::AuthAck);
    packet.header.current_epoch = network.members[candidate].cluster.view.epochs().current();
    packet
}

/// Delivers a vote request and returns the voter's actions.
fn request_vote(network: &mut Network, voter: usize, candidate: usize, request: Packet) -> Vec<Action> {
    let (id, ip, now) = (network.id(candidate), network.members[candidate].ip.clone(), network.now);
    let cluster = &mut network.members[voter].cluster;
    let inbound = cluster.view.nodes[cluster.view.nodes.find(id).unwrap()].inbound_link.expect("they are connected").id;
    cluster.received(inbound, request, &ip, now)
}

#[test]
fn returning_primary_loses_epoch_tie_to_successor() {
    for old_has_lower_id in [true, false] {
        let mut network = three_shards(Options::default());
        let pair = (0..3).find(|old| (network.id(*old) < network.id(old + 3)) == old_has_lower_id);
        let Some((old, candidate)) = pair.map(|old| (old, old + 3)) else { continue };
        // The old primary bumps and persists its epoch, then crashes before announcing it.
        let cluster = &mut network.members[old].cluster;
        cluster.view.take_next_epoch();
        let taken = cluster.view.epochs().current();
        network.members[old].saved = network.members[old].cluster.nodes_conf();
        network.set(old, Machine::Dead);
        network.run_until(1000, |network| is_primary(network, candidate));
        assert_eq!(network.view(candidate, candidate).unwrap().config_epoch(), taken);
        network.set(old, Machine::Up);
        network.run_until(10_000, |network| !is_primary(network, old));
        network.run(5000);
        assert!(is_primary(&network, candidate));
        assert!(!network.members[candidate].data.iter().any(|action| matches!(action, Action::DropSlots(_))));
    }
}

#[test]
fn headers_reflect_a_forced_election_until_it_is_aborted() {
    use crate::testing::{at, bus_of, view_of};
    let (view, mut failover) = (&mut view_of(3), super::Failover::default());
    failover.manual.start(view, super::manual::Mode::Forced, at(0));
    assert!(!failover.elect(view, &mut bus_of(view), &Default::default(), at(0)));
    for is_running in [true, false] {
        let header = view.packet(Body::AuthRequest).header;
        assert_eq!([header.message_flags.force_ack, header.extras.unwrap().terms.is_candidate], [is_running; 2]);
        failover.abort(view);
    }
}
