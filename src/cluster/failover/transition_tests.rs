//! Tests of nodes that have just moved, restarted or begun to stop, and of manual failovers with an unknown outcome.

use super::tests::{all_agree, is_primary, settle, three_shards};
use crate::lease::LeaseState;
use crate::options::Options;
use crate::stats::MessageKind;
use crate::testing::{Machine, Network, at};
use crate::{Action, Cluster, DataStatus, Files, Loaded, Replication};
use coreslot_slot::Slot;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;

fn cluster(network: &mut Network, member: usize) -> &mut Cluster {
    &mut network.members[member].cluster
}

fn history_of(network: &mut Network, primary: usize) -> String {
    format!("0123456789abcd{}", cluster(network, primary).history_label().unwrap())
}

fn snapshot(id: &str, offset: u64) -> Loaded<'_> {
    Loaded { stream: Some((id, offset)), ..Loaded::default() }
}

fn log(offset: u64) -> Loaded<'static> {
    Loaded { is_log: true, ..snapshot("", offset) }
}

fn restart(network: &mut Network, member: usize, loaded: Loaded<'_>) {
    network.set(member, Machine::Dead);
    network.set(member, Machine::Up);
    let now = network.now;
    let actions = cluster(network, member).compare(loaded, now);
    network.act(member, actions);
}

fn record_files(network: &mut Network, member: usize, files: Files) {
    cluster(network, member).data_status(DataStatus { files: Some(files), ..DataStatus::default() });
    network.run(100);
}

fn waits_after(network: &mut Network, member: usize, ms: u64) -> bool {
    network.run(ms);
    cluster(network, member).compares_data()
}

#[test]
fn a_tenure_is_read_in_any_letter_case_and_written_back() {
    let sample = include_str!("../../../tests/formats/coreslot-tenure.conf");
    let load = |text: &str| Cluster::load(Options::default(), Xoshiro256PlusPlus::seed_from_u64(1), text, at(0));
    for text in [sample, &sample.replace("tenure 7.2,stale", "TENURE 7.2,Stale").replace('\n', "\r\n")] {
        assert_eq!(load(text).unwrap().nodes_conf().lines().last(), sample.lines().last());
    }
    let with_election = include_str!("../../../tests/formats/coreslot-open-election.conf");
    assert!(load(with_election).unwrap().nodes_conf().contains(" tenure 7.2,"));
    let with_votes = include_str!("../../../tests/formats/coreslot-votes.conf");
    for text in [with_votes, &with_votes.replace(" vote ", " VOTE ").replace('\n', "\r\n")] {
        assert_eq!(load(text).unwrap().nodes_conf().lines().last(), with_votes.lines().last());
    }
    for (good, bad) in [(":9 ", " "), ("synced 1", "synced x"), (":16000", "")] {
        assert!(load(&with_votes.replace(good, bad)).err().unwrap().to_string().contains("line 4"));
    }
    for (good, bad) in [("7.2", "7"), ("stale", "fresh"), (",bbb", ","), ("stale", "stale,?")] {
        assert!(load(&sample.replace(good, bad)).err().unwrap().to_string().contains("line 3"));
    }
}

#[test]
fn files_stay_with_their_shard_if_the_node_moves_while_it_loads() {
    for (primary, offset) in [(1, 0), (3, 100)] {
        let network = &mut three_shards(Options::default());
        network.set(0, Machine::Dead);
        network.set(0, Machine::Up);
        let primary = network.id(primary);
        network.run(500);
        let view = &mut cluster(network, 0).view;
        let primary = view.nodes.find(primary).unwrap();
        view.slots.unassign_all_of(view.me());
        view.set_primary(primary);
        view.replicate(primary);
        view.follow_shard();
        view.set_loaded(log(100), at(0));
        assert_eq!(view.reported_offset(), offset);
    }
}

#[test]
fn a_moved_replica_reports_no_offset_even_after_a_restart() {
    for is_labelled in [false, true] {
        let network = &mut three_shards(Options::default());
        let id = if is_labelled { history_of(network, 0) } else { String::new() };
        cluster(network, 3).data_status(DataStatus { replication_id: &id, ..DataStatus::default() });
        for restarts in [false, true] {
            if restarts {
                restart(network, 3, snapshot(&id, 100));
            }
            for (primary, offset) in [(1, 0), (0, 100)] {
                network.run(500);
                network.reply_to(3, &format!("CLUSTER REPLICATE {}", network.id(primary)));
                assert_eq!(cluster(network, 3).view.reported_offset(), offset);
            }
        }
        let other = history_of(network, 1);
        restart(network, 3, snapshot(&other, 100));
        assert_eq!(cluster(network, 3).view.reported_offset(), 0);
    }
}

#[test]
fn a_stopping_replica_starts_no_election() {
    let network = &mut three_shards(Options::default());
    cluster(network, 3).data_status(DataStatus { is_stopping: true, ..DataStatus::default() });
    assert!(network.reply_to(3, "CLUSTER FAILOVER TAKEOVER").contains("shutting down"));
    assert!(!cluster(network, 3).acks_as_eligible());
    let view = &cluster(network, 3).view;
    assert!(!view.is_eligible() && !view.accept_step_down(view.shard_of(view.me())));
    network.set(0, Machine::Dead);
    network.run(2000);
    assert!(all_agree(network, 0));
    cluster(network, 3).data_status(DataStatus::default());
    network.run_until(1000, |network| all_agree(network, 3));
}

#[test]
fn only_stale_files_make_a_primary_wait_for_a_dead_replica() {
    for (files, loaded, waits) in [
        (Files::Log, log(0), false),
        (Files::Saved, snapshot("", 100), false),
        (Files::Stale, snapshot("", 100), true),
        (Files::Stale, log(100), true),
        (Files::Log, Loaded::default(), true),
    ] {
        let network = &mut three_shards(Options::default());
        network.set(3, Machine::Dead);
        record_files(network, 0, files);
        restart(network, 0, loaded);
        assert_eq!(waits_after(network, 0, 2000), waits, "{files:?} {loaded:?}");
        restart(network, 0, log(100));
        assert_eq!(waits_after(network, 0, 2000), waits, "the last startup may have created this AOF");
        cluster(network, 0).set_startup_wait(Some(0));
        assert!(!waits_after(network, 0, 100));
    }
}

#[test]
fn a_successor_returns_the_role_only_to_a_predecessor_with_newer_data() {
    for (has_saved, has_log) in [(false, false), (false, true), (true, false), (true, true)] {
        let network = &mut three_shards(Options::default());
        let old = history_of(network, 0);
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| all_agree(network, 3));
        let id = if has_saved { history_of(network, 3) } else { old.clone() };
        restart(network, 3, snapshot(&id, 50));
        assert!(waits_after(network, 3, 3000));
        restart(network, 0, if has_log { log(100) } else { snapshot(&old, 100) });
        assert!(!waits_after(network, 3, 2000));
        assert!(all_agree(network, if has_saved { 3 } else { 0 }));
        assert!([0, 3].into_iter().all(|member| cluster(network, member).view.tenure.predecessors().is_empty()));
    }
}

#[test]
fn a_restarted_primary_waits_for_a_replica_that_is_loading() {
    let network = &mut three_shards(Options::default());
    cluster(network, 3).data_status(DataStatus { is_loading: true, ..DataStatus::default() });
    cluster(network, 3).replication(Replication { data_missing: true, ..Replication::default() });
    restart(network, 0, Loaded::default());
    assert!(waits_after(network, 0, 3000));
    cluster(network, 3).data_status(DataStatus { last_write: Some(Default::default()), ..DataStatus::default() });
    settle(network);
    assert!(all_agree(network, 3));
}

#[test]
fn each_restart_announces_a_later_term() {
    let network = &mut three_shards(Options::default());
    for term in ["0.1", "0.2"] {
        restart(network, 0, snapshot("", 100));
        assert!(!waits_after(network, 0, 300));
        for peer in 1..6 {
            assert_eq!(network.view(peer, 0).unwrap().report.unwrap().term.unwrap().to_string(), term);
        }
    }
}

/// Starts a manual failover, in which the primary pauses at `offset`. The replica is at 100.
fn pause_at(offset: u64) -> Network {
    let mut network = three_shards(Options::default());
    network.reply_to(3, "CLUSTER FAILOVER");
    network.run(10);
    cluster(&mut network, 0).replication(Replication { offset, writes_paused: true, ..Replication::default() });
    network
}

fn has_resumed(network: &Network) -> bool {
    network.members[0].data.iter().any(|action| matches!(action, Action::PauseWrites(None)))
}

#[test]
fn a_primary_resumes_at_the_timeout_if_no_election_was_held() {
    for (offset, isolated) in [(99, &[0][..]), (101, &[3]), (101, &[1, 3])] {
        let network = &mut pause_at(offset);
        network.run(4500);
        assert!(!has_resumed(network));
        isolated.iter().for_each(|member| network.set(*member, Machine::Isolated));
        network.run_until(1000, has_resumed);
        assert!(is_primary(network, 0));
    }
}

#[test]
fn a_primary_that_is_cut_off_from_the_election_stays_paused_while_it_could_serve() {
    let network = &mut pause_at(100);
    network.run_until(200, |network| network.members[0].cluster.view.own.reports_pause);
    network.set(0, Machine::Isolated);
    network.run_until(36_000, has_resumed);
    assert!(is_primary(network, 3) && cluster(network, 0).is_down());
}

#[test]
fn a_winner_that_never_announced_itself_does_not_return_as_the_owner() {
    let network = &mut pause_at(100);
    network.run_until(200, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
    network.set(3, Machine::Isolated);
    network.run(7000);
    assert!(is_primary(network, 3) && !has_resumed(network));
    network.set(3, Machine::Dead);
    network.run_until(10_000, has_resumed);
    network.set(3, Machine::Up);
    network.run(3000);
    assert!(all_agree(network, 0) && !is_primary(network, 3));
}

/// Returns a cluster in which node 3 has replaced node 0, and was isolated before it could tell anyone.
fn with_silent_winner(shards: usize) -> Network {
    let mut network = Network::cluster(shards, 1, Options { node_timeout_ms: 4000, ..Options::default() });
    settle(&mut network);
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
    network.set(shards, Machine::Isolated);
    network.run_until(10, |network| is_primary(network, shards));
    network
}

fn serves(network: &Network, member: usize) -> bool {
    is_primary(network, member) && !network.members[member].cluster.is_down()
}

#[test]
fn a_primary_is_reelected_once_a_silent_winner_is_given_up() {
    for restarts_voters in [false, true] {
        let network = &mut with_silent_winner(3);
        let won = cluster(network, 3).own_claim().0;
        for voter in (1..3).filter(|_| restarts_voters) {
            restart(network, voter, log(100));
        }
        restart(network, 0, log(100));
        assert!(network.run_until(6000, |network| serves(network, 0)) >= 4000);
        let now = network.now;
        assert_eq!(cluster(network, 0).lease_state(now), LeaseState::Lost, "earlier writes must not be confirmed");
        assert!(cluster(network, 0).own_claim().0 > won);
        network.set(3, Machine::Up);
        network.run_until(20_000, |network| all_agree(network, 0) && !is_primary(network, 3));
        network.run(1000);
        assert!(!cluster(network, 1).nodes_conf().contains(" vote "));
    }
}

#[test]
fn a_winner_that_returns_in_time_keeps_the_slots() {
    let network = &mut with_silent_winner(3);
    restart(network, 0, log(100));
    network.run(2500);
    restart(network, 3, log(100));
    network.run_until(3000, |network| {
        assert!(!serves(network, 0));
        serves(network, 3)
    });
    assert!(all_agree(network, 3));
}

#[test]
fn a_primary_and_its_silent_successor_do_not_both_find_a_majority() {
    let network = &mut with_silent_winner(3);
    network.set(2, Machine::Isolated);
    restart(network, 0, log(100));
    network.set(5, Machine::Dead);
    network.run(20_000);
    assert!(!serves(network, 0) && cluster(network, 0).own_claim().0 < cluster(network, 3).own_claim().0);
}

#[test]
fn the_only_voter_resumes_without_outbidding_its_successor() {
    let network = &mut Network::cluster(1, 1, Options { node_timeout_ms: 4000, ..Options::default() });
    settle(network);
    let epoch = cluster(network, 0).own_claim().0;
    network.reply_to(1, "CLUSTER FAILOVER");
    network.run(10);
    cluster(network, 0).replication(Replication { offset: 100, writes_paused: true, ..Replication::default() });
    network.run_until(1000, |network| network.members[0].cluster.view.epochs().last_vote() > 0);
    network.set(1, Machine::Isolated);
    network.run_until(10, |network| is_primary(network, 1));
    network.run_until(8000, |network| serves(network, 0) && !network.members[0].cluster.is_in_manual_failover());
    assert_eq!(cluster(network, 0).own_claim().0, epoch);
    network.set(1, Machine::Up);
    network.run_until(20_000, |network| serves(network, 1) && !is_primary(network, 0));
}

#[test]
fn a_new_voter_does_not_vouch_for_the_time_before_its_election() {
    let network = &mut with_silent_winner(5);
    let won = cluster(network, 5).own_claim().0;
    for replica in 6..10 {
        network.reply_to(replica, "CLUSTER FAILOVER FORCE");
        network.run_until(1000, |network| is_primary(network, replica));
        network.run(50);
    }
    restart(network, 0, log(100));
    network.run_until(7000, |network| serves(network, 0));
    assert!(cluster(network, 0).own_claim().0 > won);
}

#[test]
fn new_voters_learn_that_a_dead_replica_has_not_won() {
    // The voters change one after the other, or at once.
    for pause_ms in [300, 0] {
        let network = &mut three_shards(Options::default());
        let epoch = cluster(network, 0).own_claim().0;
        network.set(3, Machine::Dead);
        network.run(100);
        for replica in [4, 5] {
            network.reply_to(replica, "CLUSTER FAILOVER FORCE");
            network.run(pause_ms);
        }
        network.run_until(2000, |network| is_primary(network, 4) && is_primary(network, 5));
        network.run(500);
        for voter in [4, 5] {
            assert!(!cluster(network, voter).nodes_conf().contains(" vote "), "{pause_ms}");
        }
        network.set(5, Machine::Isolated);
        restart(network, 0, log(100));
        network.run_until(2400, |network| serves(network, 0));
        assert_eq!(cluster(network, 0).own_claim().0, epoch);
    }
}

#[test]
fn primaries_resume_from_a_cold_start_without_an_epoch() {
    let network = &mut three_shards(Options::default());
    let epoch = cluster(network, 0).view.epochs().current();
    (0..6).for_each(|member| network.set(member, Machine::Dead));
    (0..3).for_each(|member| restart(network, member, log(100)));
    network.run_until(2400, |network| (0..3).all(|member| serves(network, member)));
    assert_eq!(cluster(network, 0).view.epochs().current(), epoch);
}

#[test]
fn primaries_that_all_have_open_votes_against_them_elect_each_other() {
    let network = &mut three_shards(Options { node_timeout_ms: 3000, ..Options::default() });
    (0..6).for_each(|member| network.set(member, Machine::Dead));
    let votes =
        String::from_iter((0..3).map(|primary| format!(" vote {}:{}:9", network.id(primary + 3), network.id(primary))));
    for member in 0..3 {
        let saved = &mut network.members[member].saved;
        *saved = format!("{} currentEpoch 9{votes}\n", saved.trim_end());
        restart(network, member, log(100));
    }
    network.run_until(5000, |network| (0..3).all(|member| serves(network, member)));
    assert!((0..3).all(|member| cluster(network, member).own_claim().0 > 9));
}

#[test]
fn a_takeover_outranks_the_elections_on_the_other_side() {
    let network = &mut Network::cluster(3, 2, Options { node_timeout_ms: 2000, ..Options::default() });
    settle(network);
    network.set(6, Machine::Isolated);
    network.reply_to(6, "CLUSTER FAILOVER TAKEOVER");
    for member in [4, 3] {
        network.reply_to(member, "CLUSTER FAILOVER FORCE");
        network.run_until(1000, |network| is_primary(network, member));
        network.run(100);
    }
    network.set(6, Machine::Up);
    network.run_until(20_000, |network| is_primary(network, 6) && !is_primary(network, 3));
}

#[test]
fn a_former_primary_replaces_its_dead_successor_unless_its_data_is_too_old() {
    for (absence_ms, is_elected) in [(0, true), (60_000, false)] {
        let network = &mut three_shards(Options { node_timeout_ms: 2000, ..Options::default() });
        settle(network);
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| all_agree(network, 3));
        network.run(absence_ms);
        network.set(3, Machine::Dead);
        network.run(40_000);
        restart(network, 0, log(100));
        network.run(4000);
        assert_eq!(serves(network, 0), is_elected);
    }
}

#[test]
fn a_strict_shard_waits_for_its_primary_if_a_sibling_has_lost_its_data() {
    for (ack_replicas, elected_after) in [(0, 0..1000), (1, 4000..5000)] {
        let network =
            &mut Network::cluster(3, 2, Options { node_timeout_ms: 4000, ack_replicas, ..Options::default() });
        settle(network);
        network.set(0, Machine::Dead);
        restart(network, 6, Loaded::default());
        let elapsed = network.run_until(6000, |network| is_primary(network, 3));
        assert!(elected_after.contains(&elapsed), "{ack_replicas}: {elapsed} ms");
    }
}

#[test]
fn a_winner_yields_if_a_sibling_got_ahead_during_its_election() {
    let network = &mut Network::cluster(3, 2, Options { ack_replicas: 1, ..Options::default() });
    settle(network);
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
    let sibling = if cluster(network, 3).view.own.is_candidate { 6 } else { 3 };
    cluster(network, sibling).view.replication.offset += 1;
    network.run_until(3000, |network| is_primary(network, 3) || is_primary(network, 6));
    assert!(is_primary(network, sibling));
}

#[test]
fn a_former_primary_without_files_of_its_shard_is_not_elected() {
    let leftover = Loaded { is_leftover: true, ..snapshot("", 1) };
    for (loaded, last_write) in
        [(Loaded::default(), None), (leftover, None), (Loaded::default(), Some(Default::default()))]
    {
        let network = &mut three_shards(Options { node_timeout_ms: 2000, ..Options::default() });
        settle(network);
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| all_agree(network, 3));
        network.set(3, Machine::Dead);
        network.set(0, Machine::Up);
        let now = network.now;
        cluster(network, 0).data_status(DataStatus { last_write, ..DataStatus::default() });
        let actions = cluster(network, 0).compare(loaded, now);
        network.act(0, actions);
        cluster(network, 0).view.end_startup();
        cluster(network, 0).replication(Replication::default());
        network.run(10_000);
        assert!(!is_primary(network, 0));
    }
}

#[test]
fn a_replica_that_failed_long_ago_delays_no_restart() {
    for restarts_voters in [false, true] {
        let network = &mut three_shards(Options::default());
        network.set(3, Machine::Dead);
        network.run(16_000);
        for voter in (1..3).filter(|_| restarts_voters) {
            restart(network, voter, log(100));
        }
        restart(network, 0, Loaded::default());
        network.run_until(2400, |network| serves(network, 0));
    }
}

#[test]
fn a_starting_copy_of_a_primary_does_not_take_its_address() {
    let network = &mut three_shards(Options::default());
    let mut packet = cluster(network, 0).view.packet(crate::wire::Body::TakeOver);
    packet.header.down = true;
    network.inject(3, packet, "10.0.0.99");
    assert!(!cluster(network, 3).is_in_manual_failover());
}

#[test]
fn a_manual_election_counts_votes_that_arrive_after_a_retry() {
    let network = &mut pause_at(100);
    cluster(network, 3).drop_kind(Some(MessageKind::FailoverAuthAck));
    network.run_until(200, |network| network.members[2].cluster.view.epochs().last_vote() > 0);
    let votes = [1, 2].map(|voter| cluster(network, voter).view.packet(crate::wire::Body::AuthAck));
    network.run(600);
    cluster(network, 3).drop_kind(None);
    votes.into_iter().for_each(|vote| _ = network.inject(3, vote, "10.0.0.2"));
    assert!(is_primary(network, 3));
}

#[test]
fn an_upgraded_successor_does_not_yield_to_its_former_primary() {
    let network = &mut three_shards(Options { ack_replicas: 1, ..Options::default() });
    network.set(0, Machine::Dead);
    network.run_until(5000, |network| all_agree(network, 3));
    network.set(3, Machine::Dead);
    for (member, offset) in [(0, 100), (3, 200)] {
        let saved = &mut network.members[member].saved;
        saved.truncate(saved.find(" tenure").unwrap());
        restart(network, member, log(offset));
        network.run(300);
    }
    let [old, new] = [0, 3].map(|member| cluster(network, member).view.tenure.term());
    assert!(old < new, "{old} {new}");
    restart(network, 3, log(200));
    assert!(!waits_after(network, 3, 3000) && all_agree(network, 3));
}

#[test]
fn a_hard_reset_restarts_the_terms_with_the_epochs() {
    let network = &mut three_shards(Options::default());
    network.reply_to(3, "CLUSTER FAILOVER TAKEOVER");
    assert_eq!(cluster(network, 3).view.tenure.predecessors().len(), 1);
    assert_eq!(network.reply_to(3, "CLUSTER RESET HARD"), "+OK|");
    assert_eq!(cluster(network, 3).view.tenure, Default::default());
}

#[test]
fn new_slots_need_a_new_lease() {
    for (machine, state) in [(Machine::Up, LeaseState::Held), (Machine::Isolated, LeaseState::InDoubt)] {
        let network = &mut three_shards(Options::default());
        let now = network.now;
        cluster(network, 1).want_lease(now);
        network.run(1250);
        network.set(1, machine);
        let (source, now) = (network.id(0), network.now);
        assert_eq!(cluster(network, 1).lease_state(now), LeaseState::Held);
        let actions = cluster(network, 1).take(&Slot::new(0).into_iter().collect(), source, now).unwrap();
        network.act(1, actions);
        network.run(10);
        let now = network.now;
        assert_eq!(cluster(network, 1).lease_state(now), state);
    }
}
