//! Groups on the in-memory network.

use super::*;
use crate::Replication;
use crate::options::Options;
use crate::testing::{Machine, Network};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;

const TIMEOUT_MS: u64 = 15_000;

fn group(copies: usize, witnesses: usize) -> Network {
    Network::group(copies, witnesses, Options::default())
}

fn serves(network: &Network, member: usize) -> bool {
    let cluster = &network.members[member].cluster;
    cluster.group_role() == GroupRole::Primary && !cluster.is_down()
}

fn named_primary(network: &Network, member: usize) -> Option<NodeId> {
    let status = network.members[member].cluster.group(false, network.now).unwrap();
    status.primary.map(|index| status.nodes[index].id)
}

fn voters(network: &Network, member: usize) -> usize {
    network.members[member].cluster.group_voters().map_or(0, <[NodeId]>::len)
}

fn assert_keeps_serving(network: &mut Network, member: usize) {
    for _ in 0..3 * TIMEOUT_MS / 100 {
        network.run(100);
        assert!(serves(network, member));
    }
}

#[test]
fn a_crashed_primary_is_replaced_within_a_second() {
    for (copies, witnesses) in [(2, 1), (3, 0), (4, 1)] {
        let mut network = group(copies, witnesses);
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| (1..copies).any(|member| serves(network, member)));
        network.run(TIMEOUT_MS);
        assert_eq!((1..copies).filter(|member| serves(&network, *member)).count(), 1);
    }
}

#[test]
fn the_loss_of_one_other_voter_causes_no_outage() {
    for (witnesses, lost) in [(1, 1), (1, 2), (0, 1)] {
        for (machine, lease_time_ms) in
            [(Machine::Dead, 0), (Machine::Isolated, 0), (Machine::Dead, 3000), (Machine::Isolated, 3000)]
        {
            let mut network = Network::group(2, witnesses, Options { lease_time_ms, ..Options::default() });
            network.set(lost, machine);
            assert_keeps_serving(&mut network, 0);
        }
    }
}

#[test]
fn an_isolated_primary_stops_and_names_no_primary() {
    let mut network = group(2, 1);
    network.set(0, Machine::Isolated);
    network.run_until(2 * TIMEOUT_MS, |network| serves(network, 1) && !serves(network, 0));
    network.run(100);
    assert_eq!(
        [0, 1, 2].map(|member| named_primary(&network, member)),
        [None, Some(network.id(1)), Some(network.id(1))]
    );
    network.set(0, Machine::Up);
    network.run_until(2 * TIMEOUT_MS, |network| network.members[0].cluster.group_role() == GroupRole::Replica);
}

/// Cuts the primary off from all members but `reached`.
fn cut_primary(network: &mut Network, reached: &[usize]) {
    network.cut =
        (1..network.members.len()).filter(|member| !reached.contains(member)).map(|member| [0, member]).collect();
}

#[test]
fn a_primary_that_reaches_no_majority_is_replaced_whoever_it_reaches() {
    for (copies, reached) in [(3, &[3][..]), (3, &[1]), (4, &[4]), (4, &[1]), (5, &[1, 5]), (5, &[1, 2]), (6, &[1, 6])]
    {
        for lease_time_ms in [0, 3000] {
            let mut network = Network::group(copies, 1, Options { lease_time_ms, ..Options::default() });
            // The others must wait for the newest replica, even if that still hears the primary.
            let newest =
                Replication { link_up: true, primary_silent_ms: Some(0), offset: 100, ..Replication::default() };
            network.members[1].cluster.replication(newest);
            network.run(TIMEOUT_MS);
            cut_primary(&mut network, reached);
            network.run_until(3 * TIMEOUT_MS, |network| serves(network, 1));
            assert!(!serves(&network, 0));
            network
                .run_until(1000, |network| reached.iter().all(|it| named_primary(network, *it) == Some(network.id(1))));
        }
    }
}

#[test]
fn gossip_does_not_delay_the_detection_of_a_partial_partition() {
    const SHORT_MS: u64 = 2000;
    for (copies, reached) in [(3, &[3][..]), (3, &[1]), (5, &[1, 5])] {
        for start_ms in (0..5000).step_by(300) {
            let mut network = Network::group(copies, 1, Options { node_timeout_ms: SHORT_MS, ..Options::default() });
            network.run(start_ms);
            cut_primary(&mut network, reached);
            // The first unanswered ping is sent within half a timeout.
            network.run_until(SHORT_MS * 3 / 2 + 300, |network| !serves(network, 0));
            network.run_until(SHORT_MS + 800, |network| (1..copies).any(|member| serves(network, member)));
        }
    }
}

#[test]
fn a_primary_stops_before_it_is_replaced_although_the_partition_changes() {
    for first_ms in [TIMEOUT_MS / 2, TIMEOUT_MS * 9 / 10, TIMEOUT_MS * 3 / 2] {
        let mut network = group(4, 1);
        cut_primary(&mut network, &[1]);
        network.run(first_ms);
        network.cut = [1, 2, 3].into_iter().flat_map(|replica| [[0, replica], [replica, 4]]).collect();
        network.run_until(3 * TIMEOUT_MS, |network| (1..4).any(|replica| serves(network, replica)));
        assert!(!serves(&network, 0), "{first_ms}");
    }
}

#[test]
fn a_primary_that_still_serves_is_not_cut_off() {
    let mut network = group(6, 1);
    for reached in (1..7).cycle().take(10) {
        cut_primary(&mut network, &[reached]);
        network.run(TIMEOUT_MS / 12);
        assert!(serves(&network, 0) && !(1..7).any(|member| network.view(member, 0).unwrap().is_cut_off()));
    }
}

#[test]
fn a_primary_that_reaches_a_bare_majority_keeps_serving() {
    for (copies, reached) in [(2, &[2][..]), (3, &[1, 3]), (4, &[1, 4]), (4, &[2, 3])] {
        let mut network = group(copies, 1);
        cut_primary(&mut network, reached);
        assert_keeps_serving(&mut network, 0);
    }
}

#[test]
fn a_primary_that_was_cut_off_resumes_if_nobody_has_replaced_it() {
    for down_ms in [TIMEOUT_MS / 2, 3 * TIMEOUT_MS] {
        let mut network = group(3, 1);
        for replica in [1, 2] {
            network.set(replica, Machine::Dead);
        }
        network.run(down_ms);
        assert_eq!(network.view(3, 0).unwrap().is_cut_off(), down_ms > TIMEOUT_MS);
        network.set(1, Machine::Up);
        network.run_until(2000, |network| serves(network, 0) && named_primary(network, 3) == Some(network.id(0)));
        assert_keeps_serving(&mut network, 0);
    }
}

#[test]
fn a_lost_majority_needs_a_takeover() {
    for (witnesses, survivor) in [(1, 0), (1, 1), (0, 1)] {
        let mut network = group(2, witnesses);
        for member in (0..2 + witnesses).filter(|member| *member != survivor) {
            network.set(member, Machine::Dead);
        }
        network.run(4 * TIMEOUT_MS);
        assert!(!serves(&network, survivor) && named_primary(&network, survivor).is_none());
        assert!(network.reply_to(survivor, "CLUSTER VOTERS CREATE").contains("already knows a group"));
        assert_eq!(network.reply_to(survivor, "CLUSTER FAILOVER TAKEOVER"), "+OK|");
        network.run_until(1000, |network| serves(network, survivor));
        assert_eq!(voters(&network, survivor), 1);

        let former = 1 - survivor;
        network.set(former, Machine::Up);
        network.run(5000);
        assert_eq!(named_primary(&network, former), Some(network.id(survivor)));
        assert_eq!(network.change_voters(survivor, "ADD", former), "+OK|");
    }
}

#[test]
fn a_change_that_no_majority_has_saved_is_the_last() {
    let mut network = group(2, 1);
    // It still has the lease of the last change.
    network.set(0, Machine::Isolated);
    assert_eq!(network.change_voters(0, "REMOVE", 2), "+OK|");
    assert!(network.change_voters(0, "REMOVE", 1).starts_with("-TRYAGAIN"));
    // The others still have three voters, so the primary of two must not go on alone.
    network.run_until(2 * TIMEOUT_MS, |network| serves(network, 1) && !serves(network, 0));
    network.set(0, Machine::Up);
    network.run(2 * TIMEOUT_MS);
    assert_eq!([0, 1, 2].map(|member| voters(&network, member)), [3; 3]);
}

#[test]
fn a_removed_replica_is_not_elected_even_if_it_does_not_know() {
    let mut network = group(2, 1);
    network.set(1, Machine::Isolated);
    network.run(5000);
    assert_eq!(network.change_voters(0, "REMOVE", 1), "+OK|");
    network.run(100);
    network.set(0, Machine::Dead);
    network.set(1, Machine::Up);
    assert_eq!(network.reply_to(1, "CLUSTER FAILOVER FORCE"), "+OK|");
    network.run(4 * TIMEOUT_MS);
    assert!(!serves(&network, 1));
    assert_eq!(voters(&network, 1), 2);
}

#[test]
fn a_change_must_leave_a_majority_up() {
    let mut network = group(2, 1);
    network.set(1, Machine::Dead);
    network.run(2000);
    assert!(network.change_voters(0, "REMOVE", 2).contains("Remove those that are down first"));
    assert!(network.change_voters(0, "REMOVE", 0).contains("can't remove itself"));
    assert!(network.change_voters(2, "REMOVE", 1).contains("Only the group's primary"));
    assert_eq!(network.change_voters(0, "REMOVE", 1), "+OK|");
}

#[test]
fn a_primary_of_two_that_has_voted_needs_a_majority_again() {
    let mut network = group(2, 0);
    assert_eq!(network.reply_to(1, "CLUSTER FAILOVER FORCE"), "+OK|");
    network.run_until(1000, |network| network.members[0].saved.contains(" vote "));
    network.cut = vec![[0, 1]];
    network.run_until(2 * TIMEOUT_MS, |network| serves(network, 1) && !serves(network, 0));
}

#[test]
fn a_primary_whose_file_is_from_before_its_last_election_resumes() {
    let mut network = group(2, 1);
    let old = network.members[0].saved.clone();
    assert_eq!(network.reply_to(0, "CLUSTER FAILOVER TAKEOVER"), "+OK|");
    network.run(1000);
    network.set(0, Machine::Dead);
    network.members[0].saved = old;
    network.set(0, Machine::Up);
    network.run_until(TIMEOUT_MS, |network| serves(network, 0));
}

#[test]
fn a_member_votes_as_soon_as_it_has_started() {
    let mut network = group(2, 1);
    network.set(2, Machine::Dead);
    network.set(2, Machine::Up);
    network.run(300);
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| serves(network, 1));
}

/// Adds a copy, and gives it the seat of `old`, which then stops.
fn replace(network: &mut Network, primary: usize, old: usize) {
    network.add();
    let new = network.members.len() - 1;
    network.members[new].cluster.enter_group(false, 0).unwrap();
    network.attach(new, primary);
    assert_eq!(network.change_voters(primary, "ADD", new), "+OK|");
    assert_eq!(network.change_voters(primary, "REMOVE", old), "+OK|");
    network.run(200);
    network.set(old, Machine::Dead);
}

#[test]
fn a_voter_that_was_down_meets_the_members_that_have_joined_since() {
    let mut network = group(2, 1);
    network.set(2, Machine::Dead);
    network.run(2000);
    replace(&mut network, 0, 1);
    network.run(3000);
    network.set(0, Machine::Dead);
    network.set(2, Machine::Up);
    network.run_until(4 * TIMEOUT_MS, |network| serves(network, 3));
    network.run_until(5000, |network| named_primary(network, 2) == Some(network.id(3)));
}

#[test]
fn two_groups_of_one_name_do_not_merge() {
    let mut network = Network::of(2, Options::default());
    for member in 0..2 {
        network.members[member].cluster.enter_group(false, 0).unwrap();
        assert_eq!(network.reply_to(member, "CLUSTER VOTERS CREATE"), "+OK|");
    }
    assert_eq!(network.reply_to(1, "CLUSTER FAILOVER TAKEOVER"), "+OK|");
    network.meet(0, 1);
    network.run(3000);
    assert_keeps_serving(&mut network, 0);
    assert!(network.view(0, 1).is_none() && network.view(1, 0).is_none());
}

/// A replica's nodes.conf, as 0.5 writes it.
const SAMPLE: &str = "\
aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 10.0.0.1:7000@17000 master - 0 0 3 disconnected 0-16383
bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb 10.0.0.2:7000@17000 myself,slave,group aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 0 0 3 connected
cccccccccccccccccccccccccccccccccccccccc 10.0.0.3:7000@17000 slave,nofailover,witness aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa 0 0 3 disconnected
vars currentEpoch 3 lastVoteEpoch 3 voters aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa,3,4,aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa,\
bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb,cccccccccccccccccccccccccccccccccccccccc
";

#[test]
fn a_members_file_loads_and_needs_its_voters() {
    let options = || Options { port: 7000, ..Options::default() };
    let load = |text: &str| Cluster::load(options(), Xoshiro256PlusPlus::seed_from_u64(1), text, Now::default());
    for text in [SAMPLE.to_owned(), SAMPLE.replace('\n', "\r\n")] {
        let cluster = load(&text).unwrap();
        assert_eq!(cluster.nodes_conf(), SAMPLE);
        assert_eq!(cluster.group(false, Now::default()).unwrap().primary, None, "it has heard from nobody");
    }
    assert!(load(SAMPLE.split_once(" voters").unwrap().0).is_err());
    assert!(load(&SAMPLE.replace(",group", "")).is_err());
    assert!(load(&SAMPLE.replace(",3,4,", ",3,")).is_err());
}
