//! Slot ownership.

use super::{line, quick};
use crate::cluster::options::Options;
use crate::cluster::slots::{bits_of, slots_in};
use crate::cluster::stats::MessageKind;
use crate::cluster::testing::{Machine, Network};
use crate::cluster::wire::{Body, GossipKind};
use crate::cluster::{Action, Cluster};
use crate::slot::Slot;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

/// Has `cluster` take all of `from`'s slots under a new epoch, as a failover does.
fn take_over(network: &mut Network, member: usize, from: usize) {
    let id = network.id(from);
    let now = network.now;
    let cluster: &mut Cluster = &mut network.members[member].cluster;
    let old = cluster.view.nodes.find(id).unwrap();
    let owned: Vec<Slot> = Slot::all().filter(|slot| cluster.view.slots.owner(*slot) == Some(old)).collect();
    cluster.view.set_primary(cluster.view.me);
    owned.into_iter().for_each(|slot| cluster.view.assign(slot, cluster.view.me));
    cluster.view.epochs.bump(&mut cluster.view.nodes, cluster.view.me);
    cluster.view.pending.config_changed();
    cluster.view.pending.announce = true;
    let actions = cluster.settle(now);
    network.act(member, actions);
}

fn owner(network: &Network, member: usize, number: u16) -> Option<String> {
    let topology = network.members[member].topology.as_ref().unwrap();
    topology.owner(slot(number)).map(|node| node.id.to_string())
}

fn dropped(network: &Network, member: usize) -> Vec<u16> {
    let data = network.members[member].data.iter();
    data.filter_map(|action| if let Action::DropSlots(slots) = action { Some(slots) } else { None })
        .flatten()
        .map(|slot| slot.number())
        .collect()
}

#[test]
fn primaries_of_one_epoch_end_with_different_ones() {
    let mut network = Network::of(5, quick());
    (0..5).for_each(|member| {
        network.says(member, &format!("CLUSTER ADDSLOTS {member}"));
    });
    (1..5).for_each(|other| network.meet(0, other));
    network.run(20_000);
    let mut epochs: Vec<u64> = (0..5).map(|member| network.view(member, member).unwrap().config_epoch).collect();
    epochs.sort();
    epochs.dedup();
    assert_eq!(epochs.len(), 5);
    let most = (0..5).map(|member| network.id(member)).max().unwrap();
    let greatest = (0..5).find(|member| network.id(*member) == most).unwrap();
    assert_eq!(network.view(greatest, greatest).unwrap().config_epoch, 0, "the greatest name never moves");
}

#[test]
fn a_claim_of_a_greater_epoch_is_believed_at_once() {
    let mut network = Network::cluster(3, 1, quick());
    take_over(&mut network, 3, 0);
    network.run(10);
    let winner = network.id(3).to_string();
    assert!((0..6).all(|member| owner(&network, member, 5) == Some(winner.clone())));
    assert!(line(&mut network, 0, 0).contains(&format!(" myself,slave {winner} ")));
    assert!(matches!(&network.members[0].data[..], [Action::Replicate { ip, .. }] if ip == "10.0.0.4"));
    network.run(3000);
    assert!(line(&mut network, 5, 0).contains(&format!(" slave {winner} ")));
    assert!(network.members[0].topology.as_ref().unwrap().cluster_ok());
    assert!((0..6).all(|member| dropped(&network, member).is_empty()), "its keys come with the replication");
}

#[test]
fn replicas_follow_the_winner_of_their_primarys_slots() {
    let mut network = Network::cluster(2, 2, quick());
    take_over(&mut network, 2, 0);
    network.run(10);
    let winner = network.id(2).to_string();
    assert!(line(&mut network, 4, 4).contains(&format!(" myself,slave {winner} ")));
}

#[test]
fn a_primary_that_keeps_some_slots_drops_the_keys_of_those_it_lost() {
    let mut network = Network::cluster(2, 0, quick());
    let cluster = &mut network.members[1].cluster;
    cluster.view.assign(slot(7), cluster.view.me);
    cluster.view.epochs.bump(&mut cluster.view.nodes, cluster.view.me);
    network.run(3000);
    assert_eq!(owner(&network, 0, 7), Some(network.id(1).to_string()));
    assert_eq!(dropped(&network, 0), [7]);
    let actions = &network.members[0].data;
    assert!(!actions.iter().any(|action| matches!(action, Action::Replicate { .. })));
}

#[test]
fn a_claim_of_a_smaller_epoch_is_answered_with_the_newer_one() {
    let mut network = Network::cluster(3, 1, quick());
    network.set(0, Machine::Dead);
    network.run(10);
    take_over(&mut network, 3, 0);
    network.run(1000);
    // The winner is away when the old primary returns: the others have to tell it.
    network.set(3, Machine::Isolated);
    network.set(0, Machine::Up);
    network.run(1000);
    let winner = network.id(3).to_string();
    assert!(line(&mut network, 0, 0).contains(&format!(" myself,slave {winner} ")));
    assert_eq!(owner(&network, 1, 5), Some(winner));
    assert!(network.says(0, "CLUSTER INFO").contains("cluster_stats_messages_update_received:"));
}

#[test]
fn a_primary_without_the_slots_it_left_stays_alone_if_replicas_do_not_migrate() {
    let mut network = Network::cluster(2, 0, Options { allow_replica_migration: false, ..quick() });
    let cluster = &mut network.members[1].cluster;
    let all: Vec<Slot> = Slot::all().collect();
    all.into_iter().for_each(|slot| cluster.view.assign(slot, cluster.view.me));
    cluster.view.epochs.bump(&mut cluster.view.nodes, cluster.view.me);
    network.run(3000);
    assert!(line(&mut network, 0, 0).contains(" myself,master - "));
    assert_eq!(dropped(&network, 0).len(), 8192);
}

#[test]
fn a_slot_on_its_way_here_is_left_to_the_administrator() {
    let mut network = Network::cluster(3, 0, quick());
    let source = network.id(1);
    network.says(0, &format!("CLUSTER SETSLOT 6000 IMPORTING {source}"));
    network.set(1, Machine::Stopped);
    let cluster = &mut network.members[2].cluster;
    cluster.view.assign(slot(6000), cluster.view.me);
    cluster.view.epochs.bump(&mut cluster.view.nodes, cluster.view.me);
    cluster.view.pending.config_changed();
    cluster.view.pending.announce = true;
    network.run(200);
    assert_eq!(network.view(0, 2).unwrap().config_epoch, network.view(2, 2).unwrap().config_epoch);
    assert_eq!(owner(&network, 0, 6000), Some(source.to_string()));
}

#[test]
fn who_imports_a_slot_learns_its_owner_when_the_source_has_let_go_of_it() {
    let mut network = Network::cluster(3, 0, quick());
    let source = network.id(1);
    network.says(0, &format!("CLUSTER SETSLOT 6000 IMPORTING {source}"));
    let cluster = &mut network.members[2].cluster;
    cluster.view.assign(slot(6000), cluster.view.me);
    cluster.view.epochs.bump(&mut cluster.view.nodes, cluster.view.me);
    cluster.view.pending.config_changed();
    network.run(5000);
    for member in 0..3 {
        assert_eq!(owner(&network, member, 6000), Some(network.id(2).to_string()), "member {member}");
    }
    assert!(line(&mut network, 0, 0).contains("[6000-<-"), "what has come of it is for `fix` to find");
}

#[test]
fn a_reshard_spreads_at_once() {
    let mut network = Network::cluster(3, 0, quick());
    let (source, target) = (network.id(0), network.id(1));
    network.says(1, &format!("CLUSTER SETSLOT 3 IMPORTING {source}"));
    network.says(0, &format!("CLUSTER SETSLOT 3 MIGRATING {target}"));
    assert_eq!(network.says(1, &format!("CLUSTER SETSLOT 3 NODE {target}")), "+OK|");
    network.run(10);
    assert!((0..3).all(|member| owner(&network, member, 3) == Some(target.to_string())));
    assert!(!line(&mut network, 0, 0).contains('['), "what is gone is no longer on its way");
}

#[test]
fn a_slot_its_owner_disclaims_stays_until_another_claims_it() {
    let mut network = Network::cluster(3, 0, quick());
    network.says(0, "CLUSTER DELSLOTS 3");
    network.run(3000);
    assert_eq!(owner(&network, 1, 3), Some(network.id(0).to_string()));
    // Under whatever epoch.
    network.says(0, "CLUSTER BUMPEPOCH");
    network.run(3000);
    let cluster = &mut network.members[2].cluster;
    cluster.view.assign(slot(3), cluster.view.me);
    cluster.view.pending.config_changed();
    network.run(3000);
    assert!((0..3).all(|member| owner(&network, member, 3) == Some(network.id(2).to_string())));
}

#[test]
fn epochs_spread_and_are_saved() {
    let mut network = Network::cluster(3, 0, quick());
    network.says(0, "CLUSTER BUMPEPOCH");
    network.run(3000);
    let info = network.says(0, "CLUSTER INFO");
    let epoch = info.split("cluster_current_epoch:").nth(1).unwrap().split('|').next().unwrap().to_string();
    for member in 1..3 {
        assert!(network.says(member, "CLUSTER INFO").contains(&format!("cluster_current_epoch:{epoch}|")));
        assert!(network.members[member].saved.contains(&format!("vars currentEpoch {epoch} ")));
    }
}

#[test]
fn a_primary_that_gives_its_slots_away_and_replicates_one_of_an_older_epoch_is_believed_at_its_first_word() {
    let mut network = Network::cluster(3, 0, quick());
    let top = network.id(0);
    network.says(2, "CLUSTER FLUSHSLOTS");
    assert_eq!(network.says(2, &format!("CLUSTER REPLICATE {top}")), "+OK|");
    network.members[2].cluster.view.pending.announce = true;
    network.run(100 + 10);
    assert!(line(&mut network, 1, 2).contains(&format!(" slave {top} ")));
}

#[test]
fn it_is_believed_too_if_answers_were_lost() {
    let mut network = Network::cluster(3, 0, quick());
    let (top, id) = (network.id(0), network.id(2));
    let now = network.now;
    let asker = &mut network.members[1].cluster;
    asker.drop_kind(Some(MessageKind::Pong));
    let node = asker.view.nodes.find(id).unwrap();
    (0..3).for_each(|_| asker.bus.ping(&mut asker.view, node, now));
    let actions = asker.settle(now);
    network.act(1, actions);
    network.run(10);
    network.members[1].cluster.drop_kind(None);
    network.says(2, "CLUSTER FLUSHSLOTS");
    assert_eq!(network.says(2, &format!("CLUSTER REPLICATE {top}")), "+OK|");
    network.run_until(4000, |network| {
        let nodes = &network.members[1].cluster.view.nodes;
        nodes[nodes.find(id).unwrap()].is_replica()
    });
}

#[test]
fn a_replica_of_a_replica_follows_the_primary_at_the_top() {
    let mut network = Network::cluster(2, 1, quick());
    let top = network.id(1);
    // Member 0 gives up its slots without notifying its replica.
    network.says(0, "CLUSTER FLUSHSLOTS");
    assert_eq!(network.says(0, &format!("CLUSTER REPLICATE {top}")), "+OK|");
    network.says(1, "CLUSTER DELSLOTS 16383");
    network.run(5000);
    assert!(line(&mut network, 2, 2).contains(&format!(" myself,slave {top} ")));
}

#[test]
fn a_slot_that_has_arrived_stays_where_it_is_though_both_ends_take_the_same_epoch() {
    for (source, target) in [(0, 1), (1, 0)] {
        let mut network = Network::of(2, quick());
        network.says(source, "CLUSTER ADDSLOTSRANGE 0 16383");
        network.meet(0, 1);
        network.run(10_000);
        let [from, to] = [source, target].map(|member| network.id(member));
        for number in [5, 6] {
            assert_eq!(network.says(target, &format!("CLUSTER SETSLOT {number} IMPORTING {from}")), "+OK|");
            assert_eq!(network.says(source, &format!("CLUSTER SETSLOT {number} MIGRATING {to}")), "+OK|");
        }
        assert_eq!(network.says(target, &format!("CLUSTER SETSLOT 5 NODE {to}")), "+OK|");
        let epoch = network.view(target, target).unwrap().config_epoch;
        let cluster = &mut network.members[source].cluster;
        cluster.view.epochs.current = epoch;
        let me = cluster.view.me;
        cluster.view.nodes[me].config_epoch = epoch;
        network.run(5000);
        for member in [source, target] {
            assert_eq!(owner(&network, member, 5), Some(to.to_string()));
            assert_eq!(owner(&network, member, 6), Some(from.to_string()));
        }
        assert!(network.view(target, target).unwrap().is_primary());
    }
}

/// Two nodes. The first has all slots, and 5 has just been moved to the second, whose first one it is. Meanwhile the first took
/// an epoch that the second has yet to hear of.
fn arrived_at_an_older_epoch() -> Network {
    let mut network = Network::of(2, quick());
    network.says(0, "CLUSTER ADDSLOTSRANGE 0 16383");
    network.meet(0, 1);
    network.run(10_000);
    let [from, to] = [0, 1].map(|member| network.id(member));
    assert_eq!(network.says(1, &format!("CLUSTER SETSLOT 5 IMPORTING {from}")), "+OK|");
    assert_eq!(network.says(0, &format!("CLUSTER SETSLOT 5 MIGRATING {to}")), "+OK|");
    let cluster = &mut network.members[0].cluster;
    let me = cluster.view.me;
    (cluster.view.epochs.current, cluster.view.nodes[me].config_epoch) = (9, 9);
    assert_eq!(network.says(1, &format!("CLUSTER SETSLOT 5 NODE {to}")), "+OK|");
    assert!(network.view(1, 1).unwrap().config_epoch < 9);
    network
}

#[test]
fn a_deletion_after_a_failed_save_is_repeated_once_saves_succeed() {
    let mut network = Network::cluster(3, 0, quick());
    let cluster = &mut network.members[1].cluster;
    assert!(!cluster.survives_failed_save(&Action::DropSlots(vec![slot(5)])));
    cluster.view.saves_fail = true;
    let owner = cluster.view.slots.owner(slot(5)).unwrap();
    cluster.migration.strays.owner_replied(&mut cluster.view, owner);
    assert!(cluster.view.pending.outgoing.is_empty());
    cluster.saved();
    network.run(3000);
    assert_eq!(dropped(&network, 1), [5]);
}

#[test]
fn a_slot_that_has_arrived_stays_though_its_source_has_a_newer_epoch() {
    let mut network = arrived_at_an_older_epoch();
    let to = network.id(1).to_string();
    network.run(5000);
    for member in [0, 1] {
        assert_eq!(owner(&network, member, 5), Some(to.clone()));
    }
    assert!(network.view(1, 1).unwrap().is_primary());
    assert!(network.view(0, 1).unwrap().config_epoch > 9, "the claims of the source's earlier owners are older, too");
    assert!(!network.members[1].data.iter().any(|action| matches!(action, Action::DropSlots(_))));
}

#[test]
fn a_slot_sets_out_again_only_when_its_source_has_let_go_of_it() {
    let mut network = arrived_at_an_older_epoch();
    let from = network.id(0);
    let mark = format!("[5-<-{from}]");
    assert!(network.members[1].saved.contains(&mark), "a restart does not make the node forget it");
    assert!(!network.says(1, "CLUSTER NODES").contains(&mark), "but it is nothing to be fixed");
    let migrating = format!("CLUSTER SETSLOT 5 MIGRATING {from}");
    let refusal =
        format!("-ERR Hash slot 5 has just come from node {from}, which has not confirmed that yet. Try again.|");
    assert_eq!(network.says(1, &migrating), refusal);
    network.set(1, Machine::Dead);
    network.set(1, Machine::Up);
    assert_eq!(network.says(1, &migrating), refusal);
    network.run(10_000);
    assert_eq!(network.says(1, &migrating), "+OK|");
    assert!(!network.members[1].saved.contains(&mark));
}

#[test]
fn a_primary_whose_last_slot_leaves_stays_one_while_others_are_on_their_way_to_it() {
    for per_key in [true, false] {
        let mut network = Network::cluster(3, 0, quick());
        let [other, emptied, target] = [0, 1, 2].map(|member| network.id(member));
        assert_eq!(network.says(1, "CLUSTER DELSLOTSRANGE 5461 10921"), "+OK|");
        assert_eq!(network.says(1, "CLUSTER ADDSLOTS 7000"), "+OK|");
        assert_eq!(network.says(1, &format!("CLUSTER SETSLOT 5 IMPORTING {other}")), "+OK|");
        assert_eq!(network.says(2, &format!("CLUSTER SETSLOT 7000 IMPORTING {emptied}")), "+OK|");
        assert_eq!(network.says(1, &format!("CLUSTER SETSLOT 7000 MIGRATING {target}")), "+OK|");
        assert_eq!(network.says(2, &format!("CLUSTER SETSLOT 7000 NODE {target}")), "+OK|");
        if per_key {
            assert_eq!(network.says(1, &format!("CLUSTER SETSLOT 7000 NODE {target}")), "+OK|");
        }
        network.run(5000);
        assert_eq!(owner(&network, 1, 7000), Some(target.to_string()));
        assert!(network.view(1, 1).unwrap().is_primary(), "keys may have come with slot 5 already");
    }
}

#[test]
fn a_slot_does_not_go_by_an_epoch_of_its_former_owner_that_a_new_replica_tells() {
    let mut network = Network::cluster(3, 0, Options::default());
    let ping = Body::Gossip { kind: GossipKind::Ping, entries: Vec::new(), extensions: Box::default() };
    let mut packet = network.members[1].cluster.view.packet(ping);
    let (former, told) = (network.id(0), slots_in(&packet.header.slots).collect::<Vec<_>>());
    // Node 0 has given slot 0 away, and then taken all of node 1's.
    *packet.header.slots = bits_of((1..told[0].number()).map(slot).chain(told));
    (packet.header.replicaof, packet.header.config_epoch) = (Some(former), 100);
    let ip = network.members[1].ip.clone();
    network.inject(2, packet, &ip);
    let cluster = &network.members[2].cluster;
    assert_eq!(
        [0, 1].map(|number| cluster.view.slots.claimed_owner(slot(number))),
        [None, cluster.view.nodes.find(former)]
    );
}

#[test]
fn a_late_packet_does_not_make_a_replica_the_primary_that_it_was() {
    let mut network = Network::cluster(3, 1, quick());
    let late = network.members[0].cluster.view.packet(Body::Gossip {
        kind: GossipKind::Pong,
        entries: Vec::new(),
        extensions: Box::default(),
    });
    take_over(&mut network, 3, 0);
    network.run(3000);
    network.inject(1, late, "10.0.0.1");
    assert!(line(&mut network, 1, 0).contains(" slave "));
}

#[test]
fn a_replica_that_was_elected_does_not_go_by_a_later_epoch_of_its_former_primary() {
    let mut network = Network::cluster(3, 1, quick());
    let (former, elected) = (network.id(0), network.id(3));
    let cluster = &mut network.members[1].cluster;
    let primary = cluster.view.nodes.find(former).unwrap();
    cluster.view.nodes[primary].config_epoch = 100;
    let (text, random) = (cluster.nodes_conf(), Xoshiro256PlusPlus::seed_from_u64(1));
    let mut cluster = Cluster::load(quick(), random, &text, network.now).unwrap();
    let elected = cluster.view.nodes.find(elected).unwrap();
    assert!(cluster.view.nodes[elected].learn_epoch(50));
}
