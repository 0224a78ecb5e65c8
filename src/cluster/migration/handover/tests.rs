//! Atomic migration with one fault at a time. `tests/sim/whole.rs` tests combinations of faults.

use super::*;
use crate::Action;
use crate::options::Options;
use crate::testing::{Machine, Network, at, view_of};
use crate::wire::{Body, GossipKind, Header, MessageFlags, Packet};
use coreslot_contract::topology::NodeFlags;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::assert_matches;

fn slots(numbers: &[u16]) -> SlotSet {
    numbers.iter().copied().filter_map(Slot::new).collect()
}

/// Creates three primaries. Member 0 has offered the given slots to member 1.
fn offered(numbers: &[u16]) -> Network {
    let mut network = Network::cluster(3, 0, Options { node_timeout_ms: 2000, ..Options::default() });
    let (target, now) = (network.id(1), network.now);
    let actions = network.members[0].cluster.offer(&slots(numbers), target, now).unwrap();
    network.act(0, actions);
    network
}

/// Like `offered`, but also grants the slots.
fn granted(numbers: &[u16]) -> Network {
    let mut network = offered(numbers);
    let (target, now) = (network.id(1), network.now);
    network.members[0].cluster.grant(target, now).unwrap();
    network
}

fn take(network: &mut Network, numbers: &[u16]) {
    let (source, now) = (network.id(0), network.now);
    let actions = network.members[1].cluster.take(&slots(numbers), source, now).unwrap();
    network.act(1, actions);
}

/// Returns whether member 0 owns `slot` but rejects writes to it.
fn is_held(network: &Network, slot: u16) -> bool {
    let topology = network.members[0].topology.as_ref().unwrap();
    Slot::new(slot).is_some_and(|slot| topology.is_mine(slot) && topology.is_held(slot))
}

fn outcomes(network: &Network) -> Vec<bool> {
    let reported = network.members[0].data.iter();
    reported.filter_map(|action| if let Action::HandedOver(_, moved) = action { Some(*moved) } else { None }).collect()
}

#[test]
fn claim_completes_handover() {
    let mut network = granted(&[7, 8]);
    take(&mut network, &[7, 8]);
    network.run(10);
    assert!(outcomes(&network).first().is_some_and(|moved| *moved));
    network.run(1000);
    assert!(!network.members[0].saved.contains("handover"), "{}", network.members[0].saved);
}

#[test]
fn restarted_source_queries_target_before_accepting_writes() {
    for is_taken in [false, true] {
        let mut network = granted(&[7, 9]);
        assert!(network.members[0].saved.ends_with(&format!(" handover {}:7-7,9-9\n", network.id(1))));
        network.set(0, Machine::Dead);
        // The target is partitioned, so the outcome is unknown.
        network.set(1, Machine::Isolated);
        if is_taken {
            take(&mut network, &[7, 9]);
        }
        network.set(0, Machine::Up);
        network.run(2 * ASK_AFTER_MS);
        assert!(is_held(&network, 7) && is_held(&network, 9) && !is_held(&network, 8));
        network.set(1, Machine::Up);
        network.run(5000);
        assert_eq!(outcomes(&network).first(), Some(&is_taken));
        assert!(!is_held(&network, 7));
        let topology = network.members[0].topology.as_ref().unwrap();
        assert_eq!(topology.is_mine(Slot::new(7).unwrap()), !is_taken);
    }
}

#[test]
fn claim_that_predates_grant_is_ignored() {
    let mut network = granted(&[7]);
    let mut claimed = Box::new([0; 2048]);
    claimed[0] = 1 << 7;
    let header = Header {
        extras: None,
        sender: network.id(1),
        flags: NodeFlags::PRIMARY,
        port: 7000,
        secondary_port: 0,
        bus_port: 17000,
        ip: String::new(),
        current_epoch: 1,
        config_epoch: 1,
        offset: 0,
        slots: claimed,
        replicaof: None,
        down: false,
        message_flags: MessageFlags::default(),
    };
    let body = Body::Gossip { kind: GossipKind::Ping, entries: Vec::new(), extensions: Box::default() };
    network.inject(0, Packet { header, body }, "10.0.0.2");
    network.run(100);
    assert!(outcomes(&network).is_empty());
    take(&mut network, &[7]);
    network.run(100);
    assert_eq!(outcomes(&network).first(), Some(&true));
}

#[test]
fn slot_commands_reject_granted_slots() {
    let mut network = granted(&[7]);
    let third = network.id(2);
    for line in
        [&format!("SETSLOT 7 MIGRATING {third}"), &format!("SETSLOT 7 NODE {third}"), "DELSLOTS 7", "FLUSHSLOTS"]
    {
        assert_eq!(
            network.reply_to(0, &format!("CLUSTER {line}")),
            "-ERR Hash slot 7 is being handed over to another node. Try again.|"
        );
    }
    assert_eq!(network.reply_to(0, &format!("CLUSTER SETSLOT 8 MIGRATING {third}")), "+OK|");
}

#[test]
fn reassigned_slot_voids_offer() {
    let mut network = offered(&[7, 8]);
    let (target, third, now) = (network.id(1), network.id(2), network.now);
    network.reply_to(0, &format!("CLUSTER SETSLOT 8 NODE {third}"));
    network.run(200);
    assert!(network.members[0].cluster.grant(target, now).is_err());
    assert!(!is_held(&network, 7));
}

#[test]
fn a_grant_without_a_claim_ends_when_the_target_has_answered() {
    let mut network = granted(&[7]);
    network.run(LEASE_MS + 500);
    assert!(is_held(&network, 7));
    network.run(ASK_AFTER_MS);
    assert_eq!(outcomes(&network).first(), Some(&false));
    assert!(!is_held(&network, 7));
}

#[test]
fn a_reply_ends_a_grant_only_after_the_lease_has_expired() {
    let (mut view, mut handover) = (view_of(0), Handover::default());
    let target = NodeIx(1);
    handover.offer(target, Slot::new(0).into_iter().collect(), 1);
    handover.grant(&mut view, false, at(0));
    assert_eq!(handover.tick(&mut view, at(ASK_AFTER_MS - 1)), None);
    for event in [Event::Withdrawn, Event::Replied(target), Event::OwnersChanged] {
        assert!(!handover.handle(&mut view, event));
    }
    assert_eq!(handover.tick(&mut view, at(ASK_AFTER_MS)), Some(target));
    assert!(handover.handle(&mut view, Event::Replied(target)));
    assert_matches!(view.pending.outgoing[..], [Action::HandoverIsLate, Action::HandedOver(1, false)]);
    assert!(!handover.is_idle() && handover.acknowledge(1) && handover.is_idle());
}

#[test]
fn a_grant_waits_for_every_replica_to_confirm_the_offer() {
    let (view, mut migration) = (&mut view_of(0), crate::migration::Migration::default());
    view.nodes[NodeIx(1)].ip = "10.0.0.2".into();
    let target = view.nodes[NodeIx(1)].id;
    migration.offer(view, &slots(&[0]), target).unwrap();
    for replica in [NodeIx(3), NodeIx(4)] {
        assert!(migration.grant(view, target, at(0)).is_err());
        view.nodes[replica].confirmed.version = migration.handover.sync_version();
    }
    assert_eq!(migration.grant(view, target, at(0)), Ok(()));
}
