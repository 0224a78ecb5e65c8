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
    assert_eq!(load(with_election).unwrap().nodes_conf().lines().last(), with_election.lines().last());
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
        view.set_loaded(Loaded::Log(Some(100)));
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
                restart(network, 3, Loaded::Snapshot(&id, 100));
            }
            for (primary, offset) in [(1, 0), (0, 100)] {
                network.run(500);
                network.reply_to(3, &format!("CLUSTER REPLICATE {}", network.id(primary)));
                assert_eq!(cluster(network, 3).view.reported_offset(), offset);
            }
        }
        let other = history_of(network, 1);
        restart(network, 3, Loaded::Snapshot(&other, 100));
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
    let network = &mut three_shards(Options::default());
    network.set(3, Machine::Dead);
    for (files, loaded, waits) in [
        (Files::Log, Loaded::Log(Some(0)), false),
        (Files::Saved, Loaded::Snapshot("", 100), false),
        (Files::Saved, Loaded::Nothing, true),
        (Files::Stale, Loaded::Snapshot("", 100), true),
        (Files::Stale, Loaded::Log(None), true),
        (Files::Log, Loaded::Nothing, true),
    ] {
        record_files(network, 0, files);
        restart(network, 0, loaded);
        assert_eq!(waits_after(network, 0, 800), waits, "{files:?} {loaded:?}");
    }
    restart(network, 0, Loaded::Log(None));
    assert!(waits_after(network, 0, 800), "the last startup created this AOF");
    cluster(network, 0).set_startup_wait(Some(0));
    assert!(!waits_after(network, 0, 100));
}

#[test]
fn a_successor_returns_the_role_only_to_a_predecessor_with_newer_data() {
    for (has_saved, has_log) in [(false, false), (false, true), (true, false), (true, true)] {
        let network = &mut three_shards(Options::default());
        let old = history_of(network, 0);
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| all_agree(network, 3));
        let id = if has_saved { history_of(network, 3) } else { old.clone() };
        restart(network, 3, Loaded::Snapshot(&id, 50));
        assert_eq!(waits_after(network, 3, 3000), !has_saved);
        restart(network, 0, if has_log { Loaded::Log(None) } else { Loaded::Snapshot(&old, 100) });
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
    restart(network, 0, Loaded::Nothing);
    assert!(waits_after(network, 0, 3000));
    cluster(network, 3).data_status(DataStatus::default());
    settle(network);
    assert!(all_agree(network, 3));
}

#[test]
fn each_restart_announces_a_later_term() {
    let network = &mut three_shards(Options::default());
    for term in ["0.1", "0.2"] {
        restart(network, 0, Loaded::Snapshot("", 100));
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
    for (offset, isolated) in [(99, &[0][..]), (101, &[3]), (101, &[1, 2])] {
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
    network.run_until(2000, has_resumed);
    network.set(3, Machine::Up);
    network.run(3000);
    assert!(all_agree(network, 0) && !is_primary(network, 3));
}

#[test]
fn a_primary_that_restarts_during_its_manual_failover_outbids_a_silent_winner() {
    let network = &mut pause_at(100);
    network.run_until(200, |network| network.members[0].cluster.view.epochs().last_vote() > 0);
    network.set(3, Machine::Isolated);
    network.run_until(10, |network| is_primary(network, 3));
    restart(network, 0, Loaded::Log(None));
    network.run_until(3000, |network| !network.members[0].cluster.is_down());
    assert!(cluster(network, 0).own_claim().0 > cluster(network, 3).own_claim().0);
}

#[test]
fn a_vote_for_another_shard_does_not_make_a_restarted_primary_outbid_a_takeover() {
    let network = &mut three_shards(Options::default());
    network.reply_to(4, "CLUSTER FAILOVER FORCE");
    network.run(3000);
    assert!(is_primary(network, 4) && cluster(network, 0).view.epochs().last_vote() > 0);
    let epoch = cluster(network, 0).own_claim().0;
    network.set(0, Machine::Dead);
    network.set(3, Machine::Isolated);
    network.reply_to(3, "CLUSTER FAILOVER TAKEOVER");
    restart(network, 0, Loaded::Log(None));
    network.run(6000);
    assert_eq!(cluster(network, 0).own_claim().0, epoch);
    network.set(3, Machine::Up);
    network.run_until(20_000, |network| all_agree(network, 3));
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
fn a_restarted_primary_outbids_only_a_winner_that_cannot_be_serving() {
    for (is_announced, is_voter_silent, owner) in [(false, false, 0), (true, false, 3), (false, true, 3)] {
        let network = &mut three_shards(Options::default());
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
        network.run(if is_announced { 100 } else { 0 });
        network.set(3, Machine::Isolated);
        network.run_until(10, |network| is_primary(network, 3));
        network.set(3, Machine::Dead);
        if is_voter_silent {
            network.set(2, Machine::Dead);
        }
        restart(network, 0, Loaded::Log(None));
        network.run(2500);
        restart(network, 3, Loaded::Log(None));
        network.run(1000);
        assert!(all_agree(network, owner), "{is_announced} {is_voter_silent}");
    }
}

fn accepts_writes(network: &Network, member: usize) -> bool {
    let node = &network.members[member];
    let pause = node.data.iter().rfind(|action| matches!(action, Action::PauseWrites(_)));
    is_primary(network, member) && !node.cluster.is_down() && !matches!(pause, Some(Action::PauseWrites(Some(_))))
}

#[test]
fn a_winner_that_is_cut_off_accepts_no_write_before_it_is_outbid() {
    let network = &mut three_shards(Options::default());
    network.set(0, Machine::Dead);
    network.run_until(1000, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
    network.set(3, Machine::Isolated);
    network.run_until(10, |network| is_primary(network, 3));
    restart(network, 0, Loaded::Log(None));
    for ms in 0..8000 {
        if ms == 4000 {
            network.set(3, Machine::Up);
        }
        assert!(!accepts_writes(network, 3), "after {ms} ms");
        network.run(1);
    }
    assert!(all_agree(network, 0) && !is_primary(network, 3));
}

#[test]
fn a_late_announcement_is_not_outbid_once_the_winner_serves() {
    for delay in (1500..2500).step_by(50) {
        let network = &mut three_shards(Options::default());
        network.set(0, Machine::Dead);
        network.run_until(1000, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
        network.set(3, Machine::Isolated);
        network.run_until(10, |network| is_primary(network, 3));
        restart(network, 0, Loaded::Log(None));
        network.cut = Some([0, 3]);
        network.run(delay);
        network.set(3, Machine::Up);
        for voter in [1, 2] {
            let (id, now) = (network.id(voter).to_string(), network.now);
            let actions = cluster(network, 3).kill_links(id.as_bytes(), b"all", now).unwrap();
            network.act(3, actions);
        }
        let mut have_served = [false; 2];
        for _ in 0..5000 {
            network.run(1);
            have_served = [have_served[0] || accepts_writes(network, 0), have_served[1] || accepts_writes(network, 3)];
        }
        assert_eq!(have_served, [is_primary(network, 0), is_primary(network, 3)], "after {delay} ms");
        assert_ne!(have_served[0], have_served[1], "after {delay} ms");
    }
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
        restart(network, member, Loaded::Log(Some(offset)));
        network.run(300);
    }
    let [old, new] = [0, 3].map(|member| cluster(network, member).view.tenure.term());
    assert!(old < new, "{old} {new}");
    restart(network, 3, Loaded::Log(Some(200)));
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
fn a_primary_that_rejoins_with_a_lease_outbids_at_once() {
    let network = &mut three_shards(Options { node_timeout_ms: 3000, ..Options::default() });
    network.set(0, Machine::Isolated);
    network.run_until(8000, |network| network.members[1].cluster.view.epochs().last_vote() > 0);
    network.set(3, Machine::Isolated);
    network.run(7000);
    network.set(0, Machine::Up);
    network.run_until(8000, |network| !network.members[0].cluster.is_down());
    let won = cluster(network, 3).own_claim().0;
    assert!(is_primary(network, 3));
    network.run_until(1500, |network| network.members[0].cluster.own_claim().0 > won);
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
