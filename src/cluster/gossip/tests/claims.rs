//! Slot ownership.

use super::{line, quick};
use crate::options::Options;
use crate::slots::{bits_of, slots_in};
use crate::stats::MessageKind;
use crate::testing::{Machine, Network};
use crate::wire::{Body, GossipKind};
use crate::{Action, Cluster};
use coreslot_slot::Slot;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use std::assert_matches;

fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

/// Makes `member` claim all slots of `from` under a new epoch, as a failover does.
fn take_over(network: &mut Network, member: usize, from: usize) {
    let id = network.id(from);
    let now = network.now;
    let cluster: &mut Cluster = &mut network.members[member].cluster;
    let old = cluster.view.nodes.find(id).unwrap();
    let owned: Vec<Slot> = Slot::all().filter(|slot| cluster.view.slots.owner(*slot) == Some(old)).collect();
    cluster.view.set_primary(cluster.view.me());
    owned.into_iter().for_each(|slot| cluster.view.assign(slot, cluster.view.me()));
    cluster.view.take_next_epoch();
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
fn epoch_collisions_are_resolved() {
    let mut network = Network::of(5, quick());
    (0..5).for_each(|member| {
        network.reply_to(member, &format!("CLUSTER ADDSLOTS {member}"));
    });
    (1..5).for_each(|other| network.meet(0, other));
    network.run(20_000);
    let mut epochs: Vec<u64> = (0..5).map(|member| network.view(member, member).unwrap().config_epoch()).collect();
    epochs.sort();
    epochs.dedup();
    assert_eq!(epochs.len(), 5);
    let highest_id = (0..5).map(|member| network.id(member)).max().unwrap();
    let greatest = (0..5).find(|member| network.id(*member) == highest_id).unwrap();
    assert_eq!(network.view(greatest, greatest).unwrap().config_epoch(), 0, "the highest ID keeps its epoch");
}

#[test]
fn claim_with_higher_epoch_wins_immediately() {
    let mut network = Network::cluster(3, 1, quick());
    take_over(&mut network, 3, 0);
    network.run(10);
    let winner = network.id(3).to_string();
    assert!((0..6).all(|member| owner(&network, member, 5) == Some(winner.clone())));
    assert!(line(&mut network, 0, 0).contains(&format!(" myself,slave {winner} ")));
    assert_matches!(&network.members[0].data[..], [Action::Replicate { ip, .. }] if ip == "10.0.0.4");
    network.run(3000);
    assert!(line(&mut network, 5, 0).contains(&format!(" slave {winner} ")));
    assert!(network.members[0].topology.as_ref().unwrap().cluster_ok());
    assert!((0..6).all(|member| dropped(&network, member).is_empty()), "the full sync replaces the keys");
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
    cluster.view.assign(slot(7), cluster.view.me());
    cluster.view.take_next_epoch();
    network.run(3000);
    assert_eq!(owner(&network, 0, 7), Some(network.id(1).to_string()));
    assert_eq!(dropped(&network, 0), [7]);
    let actions = &network.members[0].data;
    assert!(!actions.iter().any(|action| matches!(action, Action::Replicate { .. })));
}

#[test]
fn stale_claim_triggers_update() {
    let mut network = Network::cluster(3, 1, quick());
    network.set(0, Machine::Dead);
    network.run(10);
    take_over(&mut network, 3, 0);
    network.run(1000);
    // The winner is unreachable when the old primary returns, so the other nodes must send the UPDATE.
    network.set(3, Machine::Isolated);
    network.set(0, Machine::Up);
    network.run(1000);
    let winner = network.id(3).to_string();
    assert!(line(&mut network, 0, 0).contains(&format!(" myself,slave {winner} ")));
    assert_eq!(owner(&network, 1, 5), Some(winner));
    assert!(network.reply_to(0, "CLUSTER INFO").contains("cluster_stats_messages_update_received:"));
}

#[test]
fn emptied_primary_keeps_role_without_replica_migration() {
    let mut network = Network::cluster(2, 0, Options { allow_replica_migration: false, ..quick() });
    let cluster = &mut network.members[1].cluster;
    let all: Vec<Slot> = Slot::all().collect();
    all.into_iter().for_each(|slot| cluster.view.assign(slot, cluster.view.me()));
    cluster.view.take_next_epoch();
    network.run(3000);
    assert!(line(&mut network, 0, 0).contains(" myself,master - "));
    assert_eq!(dropped(&network, 0).len(), 8192);
}

#[test]
fn importing_slot_ignores_third_party_claim() {
    let mut network = Network::cluster(3, 0, quick());
    let source = network.id(1);
    network.reply_to(0, &format!("CLUSTER SETSLOT 6000 IMPORTING {source}"));
    network.set(1, Machine::Stopped);
    let cluster = &mut network.members[2].cluster;
    cluster.view.assign(slot(6000), cluster.view.me());
    cluster.view.take_next_epoch();
    cluster.view.pending.config_changed();
    cluster.view.pending.announce = true;
    network.run(200);
    assert_eq!(network.view(0, 2).unwrap().config_epoch(), network.view(2, 2).unwrap().config_epoch());
    assert_eq!(owner(&network, 0, 6000), Some(source.to_string()));
}

#[test]
fn importer_learns_owner_after_source_releases_slot() {
    let mut network = Network::cluster(3, 0, quick());
    let source = network.id(1);
    network.reply_to(0, &format!("CLUSTER SETSLOT 6000 IMPORTING {source}"));
    let cluster = &mut network.members[2].cluster;
    cluster.view.assign(slot(6000), cluster.view.me());
    cluster.view.take_next_epoch();
    cluster.view.pending.config_changed();
    network.run(5000);
    for member in 0..3 {
        assert_eq!(owner(&network, member, 6000), Some(network.id(2).to_string()), "member {member}");
    }
    assert!(line(&mut network, 0, 0).contains("[6000-<-"), "the slot stays importing until `fix` runs");
}

#[test]
fn reshard_propagates_immediately() {
    let mut network = Network::cluster(3, 0, quick());
    let (source, target) = (network.id(0), network.id(1));
    network.reply_to(1, &format!("CLUSTER SETSLOT 3 IMPORTING {source}"));
    network.reply_to(0, &format!("CLUSTER SETSLOT 3 MIGRATING {target}"));
    assert_eq!(network.reply_to(1, &format!("CLUSTER SETSLOT 3 NODE {target}")), "+OK|");
    network.run(10);
    assert!((0..3).all(|member| owner(&network, member, 3) == Some(target.to_string())));
    assert!(!line(&mut network, 0, 0).contains('['), "the migrated slot is closed");
}

#[test]
fn a_slot_its_owner_disclaims_stays_until_another_claims_it() {
    let mut network = Network::cluster(3, 0, quick());
    network.reply_to(0, "CLUSTER DELSLOTS 3");
    network.run(3000);
    assert_eq!(owner(&network, 1, 3), Some(network.id(0).to_string()));
    // The new claim wins even if the former owner has a higher epoch.
    network.reply_to(0, "CLUSTER BUMPEPOCH");
    network.run(3000);
    let cluster = &mut network.members[2].cluster;
    cluster.view.assign(slot(3), cluster.view.me());
    cluster.view.pending.config_changed();
    network.run(3000);
    assert!((0..3).all(|member| owner(&network, member, 3) == Some(network.id(2).to_string())));
}

#[test]
fn epochs_spread_and_are_saved() {
    let mut network = Network::cluster(3, 0, quick());
    network.reply_to(0, "CLUSTER BUMPEPOCH");
    network.run(3000);
    let info = network.reply_to(0, "CLUSTER INFO");
    let epoch = info.split("cluster_current_epoch:").nth(1).unwrap().split('|').next().unwrap().to_string();
    for member in 1..3 {
        assert!(network.reply_to(member, "CLUSTER INFO").contains(&format!("cluster_current_epoch:{epoch}|")));
        assert!(network.members[member].saved.contains(&format!("vars currentEpoch {epoch} ")));
    }
}

#[test]
fn demotion_with_lower_epoch_is_accepted_promptly() {
    let mut network = Network::cluster(3, 0, quick());
    let top = network.id(0);
    network.reply_to(2, "CLUSTER FLUSHSLOTS");
    assert_eq!(network.reply_to(2, &format!("CLUSTER REPLICATE {top}")), "+OK|");
    network.members[2].cluster.view.pending.announce = true;
    network.run(100 + 10);
    assert!(line(&mut network, 1, 2).contains(&format!(" slave {top} ")));
}

#[test]
fn demotion_is_accepted_after_lost_pongs() {
    let mut network = Network::cluster(3, 0, quick());
    let (top, id) = (network.id(0), network.id(2));
    let now = network.now;
    let observer = &mut network.members[1].cluster;
    observer.drop_kind(Some(MessageKind::Pong));
    let node = observer.view.nodes.find(id).unwrap();
    (0..3).for_each(|_| observer.bus.ping(&mut observer.view, node, now));
    let actions = observer.settle(now);
    network.act(1, actions);
    network.run(10);
    network.members[1].cluster.drop_kind(None);
    network.reply_to(2, "CLUSTER FLUSHSLOTS");
    assert_eq!(network.reply_to(2, &format!("CLUSTER REPLICATE {top}")), "+OK|");
    network.run_until(4000, |network| {
        let nodes = &network.members[1].cluster.view.nodes;
        nodes[nodes.find(id).unwrap()].is_replica()
    });
}

#[test]
fn sub_replica_follows_top_primary() {
    let mut network = Network::cluster(2, 1, quick());
    let top = network.id(1);
    // Member 0 gives up its slots without notifying its replica.
    network.reply_to(0, "CLUSTER FLUSHSLOTS");
    assert_eq!(network.reply_to(0, &format!("CLUSTER REPLICATE {top}")), "+OK|");
    network.reply_to(1, "CLUSTER DELSLOTS 16383");
    network.run(5000);
    assert!(line(&mut network, 2, 2).contains(&format!(" myself,slave {top} ")));
}

#[test]
fn imported_slot_survives_epoch_collision() {
    for (source, target) in [(0, 1), (1, 0)] {
        let mut network = Network::of(2, quick());
        network.reply_to(source, "CLUSTER ADDSLOTSRANGE 0 16383");
        network.meet(0, 1);
        network.run(10_000);
        let [from, to] = [source, target].map(|member| network.id(member));
        for number in [5, 6] {
            assert_eq!(network.reply_to(target, &format!("CLUSTER SETSLOT {number} IMPORTING {from}")), "+OK|");
            assert_eq!(network.reply_to(source, &format!("CLUSTER SETSLOT {number} MIGRATING {to}")), "+OK|");
        }
        assert_eq!(network.reply_to(target, &format!("CLUSTER SETSLOT 5 NODE {to}")), "+OK|");
        let epoch = network.view(target, target).unwrap().config_epoch();
        let cluster = &mut network.members[source].cluster;
        cluster.view.raise_config_epoch(epoch);
        network.run(5000);
        for member in [source, target] {
            assert_eq!(owner(&network, member, 5), Some(to.to_string()));
            assert_eq!(owner(&network, member, 6), Some(from.to_string()));
        }
        assert!(network.view(target, target).unwrap().is_primary());
    }
}

/// Creates two nodes. Node 0 has just migrated slot 5 to node 1, which had no slots. Node 0 has also bumped its epoch, which node
/// 1 does not know yet.
fn arrived_at_an_older_epoch() -> Network {
    let mut network = Network::of(2, quick());
    network.reply_to(0, "CLUSTER ADDSLOTSRANGE 0 16383");
    network.meet(0, 1);
    network.run(10_000);
    let [from, to] = [0, 1].map(|member| network.id(member));
    assert_eq!(network.reply_to(1, &format!("CLUSTER SETSLOT 5 IMPORTING {from}")), "+OK|");
    assert_eq!(network.reply_to(0, &format!("CLUSTER SETSLOT 5 MIGRATING {to}")), "+OK|");
    let cluster = &mut network.members[0].cluster;
    cluster.view.raise_config_epoch(9);
    assert_eq!(network.reply_to(1, &format!("CLUSTER SETSLOT 5 NODE {to}")), "+OK|");
    assert!(network.view(1, 1).unwrap().config_epoch() < 9);
    network
}

#[test]
fn a_deletion_after_a_failed_save_is_repeated_once_saves_succeed() {
    let mut network = Network::cluster(3, 0, quick());
    let cluster = &mut network.members[1].cluster;
    assert!(!cluster.survives_failed_save(&Action::DropSlots(vec![slot(5)])));
    cluster.view.save_failed();
    let owner = cluster.view.slots.owner(slot(5)).unwrap();
    cluster.migration.strays.owner_replied(&mut cluster.view, owner);
    assert!(cluster.view.pending.outgoing.is_empty());
    cluster.saved();
    network.run(3000);
    assert_eq!(dropped(&network, 1), [5]);
}

#[test]
fn imported_slot_survives_higher_source_epoch() {
    let mut network = arrived_at_an_older_epoch();
    let to = network.id(1).to_string();
    network.run(5000);
    for member in [0, 1] {
        assert_eq!(owner(&network, member, 5), Some(to.clone()));
    }
    assert!(network.view(1, 1).unwrap().is_primary());
    assert!(network.view(0, 1).unwrap().config_epoch() > 9, "the new epoch supersedes all earlier claims");
    assert!(!network.members[1].data.iter().any(|action| matches!(action, Action::DropSlots(_))));
}

#[test]
fn slot_migrates_again_only_after_source_releases_it() {
    let mut network = arrived_at_an_older_epoch();
    let from = network.id(0);
    let mark = format!("[5-<-{from}]");
    assert!(network.members[1].saved.contains(&mark), "the arrival is persisted");
    assert!(!network.reply_to(1, "CLUSTER NODES").contains(&mark), "the slot is not reported as open");
    let migrating = format!("CLUSTER SETSLOT 5 MIGRATING {from}");
    let refusal =
        format!("-ERR Hash slot 5 has just come from node {from}, which has not confirmed that yet. Try again.|");
    assert_eq!(network.reply_to(1, &migrating), refusal);
    network.set(1, Machine::Dead);
    network.set(1, Machine::Up);
    assert_eq!(network.reply_to(1, &migrating), refusal);
    network.run(10_000);
    assert_eq!(network.reply_to(1, &migrating), "+OK|");
    assert!(!network.members[1].saved.contains(&mark));
}

#[test]
fn emptied_primary_keeps_role_while_importing() {
    for per_key in [true, false] {
        let mut network = Network::cluster(3, 0, quick());
        let [other, emptied, target] = [0, 1, 2].map(|member| network.id(member));
        assert_eq!(network.reply_to(1, "CLUSTER DELSLOTSRANGE 5461 10921"), "+OK|");
        assert_eq!(network.reply_to(1, "CLUSTER ADDSLOTS 7000"), "+OK|");
        assert_eq!(network.reply_to(1, &format!("CLUSTER SETSLOT 5 IMPORTING {other}")), "+OK|");
        assert_eq!(network.reply_to(2, &format!("CLUSTER SETSLOT 7000 IMPORTING {emptied}")), "+OK|");
        assert_eq!(network.reply_to(1, &format!("CLUSTER SETSLOT 7000 MIGRATING {target}")), "+OK|");
        assert_eq!(network.reply_to(2, &format!("CLUSTER SETSLOT 7000 NODE {target}")), "+OK|");
        if per_key {
            assert_eq!(network.reply_to(1, &format!("CLUSTER SETSLOT 7000 NODE {target}")), "+OK|");
        }
        network.run(5000);
        assert_eq!(owner(&network, 1, 7000), Some(target.to_string()));
        assert!(network.view(1, 1).unwrap().is_primary(), "it may already hold keys of slot 5");
    }
}

#[test]
fn released_slot_does_not_inherit_epoch_reported_by_replica() {
    let mut network = Network::cluster(3, 0, Options::default());
    let ping = Body::Gossip { kind: GossipKind::Ping, entries: Vec::new(), extensions: Box::default() };
    let mut packet = network.members[1].cluster.view.packet(ping);
    let (former, reported) = (network.id(0), slots_in(&packet.header.slots).collect::<Vec<_>>());
    // Node 0 has given slot 0 away, and then taken all of node 1's slots.
    *packet.header.slots = bits_of((1..reported[0].number()).map(slot).chain(reported));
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
fn delayed_packet_does_not_revert_demotion() {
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
fn loaded_replica_does_not_inherit_primary_epoch() {
    let mut network = Network::cluster(3, 1, quick());
    let (former, elected) = (network.id(0), network.id(3));
    let cluster = &mut network.members[1].cluster;
    let primary = cluster.view.nodes.find(former).unwrap();
    cluster.view.nodes[primary].learn_epoch(100);
    let (text, random) = (cluster.nodes_conf(), Xoshiro256PlusPlus::seed_from_u64(1));
    let mut cluster = Cluster::load(quick(), random, &text, network.now).unwrap();
    let elected = cluster.view.nodes.find(elected).unwrap();
    assert!(cluster.view.nodes[elected].learn_epoch(50));
}
