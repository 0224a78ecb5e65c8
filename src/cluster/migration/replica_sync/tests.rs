//! Slot migration while a replica is unreachable or being elected. Slot 0 moves from member 0 to member 1, whose replicas are
//! members 5 and 6.

use crate::Action;
use crate::failover::tests::{all_agree, is_primary, owner_of_slot_0, settle};
use crate::migration::handover::ASK_AFTER_MS;
use crate::options::Options;
use crate::testing::{Machine, Network};
use crate::wire::Body;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const CANDIDATE: usize = 5;

fn five_shards() -> Network {
    let mut network = Network::cluster(5, 1, Options { node_timeout_ms: 2000, ..Options::default() });
    settle(&mut network);
    network
}

fn slot_0() -> Slot {
    Slot::new(0).unwrap()
}

fn set_slot(network: &mut Network, member: usize, what: &str, other: usize) -> String {
    let other = network.id(other);
    network.reply_to(member, &format!("CLUSTER SETSLOT 0 {what} {other}"))
}

fn offer(network: &mut Network) -> SlotSet {
    let (slots, target, now): (SlotSet, _, _) = ([slot_0()].into_iter().collect(), network.id(TARGET), network.now);
    let actions = network.members[SOURCE].cluster.offer(&slots, target, now).unwrap();
    network.act(SOURCE, actions);
    network.run(2);
    slots
}

fn grant(network: &mut Network) -> Result<(), String> {
    let (target, now) = (network.id(TARGET), network.now);
    network.members[SOURCE].cluster.grant(target, now)
}

fn has_dropped(network: &Network, member: usize) -> bool {
    network.members[member].data.iter().any(|action| matches!(action, Action::DropSlots(_)))
}

#[test]
fn unreachable_eligible_replica_blocks_migration() {
    let mut network = five_shards();
    network.set(CANDIDATE, Machine::Isolated);
    assert!(set_slot(&mut network, SOURCE, "MIGRATING", TARGET).starts_with("-NOREPLICAS Replica "));
    assert!(!network.reply_to(SOURCE, "CLUSTER NODES").contains('['), "a rejected command changes nothing");
    offer(&mut network);
    assert!(grant(&mut network).unwrap_err().starts_with("NOREPLICAS"));
    network.run(35_000);
    assert_eq!(grant(&mut network), Ok(()), "the replica's data is now too old for an election");
}

#[test]
fn crashed_replica_does_not_block_migration() {
    let mut network = five_shards();
    network.set(CANDIDATE, Machine::Dead);
    assert_eq!(set_slot(&mut network, SOURCE, "MIGRATING", TARGET), "+OK|");
}

#[test]
fn at_most_one_epoch_bump_is_unconfirmed() {
    let mut network = five_shards();
    network.set(CANDIDATE, Machine::Isolated);
    for member in [SOURCE, TARGET] {
        assert!(network.reply_to(member, "CLUSTER BUMPEPOCH").starts_with("+BUMPED"));
        network.run(2000);
    }
    assert!(network.reply_to(SOURCE, "CLUSTER BUMPEPOCH").starts_with("-NOREPLICAS"));
    network.set(CANDIDATE, Machine::Up);
    assert!(network.reply_to(SOURCE, "CLUSTER BUMPEPOCH").starts_with("+BUMPED"));
}

#[test]
fn source_successor_rejects_writes_until_target_replies() {
    let mut network = five_shards();
    let slots = offer(&mut network);
    grant(&mut network).unwrap();
    network.set(TARGET, Machine::Isolated);
    network.set(TARGET + 5, Machine::Dead);
    let (source, now) = (network.id(SOURCE), network.now);
    let actions = network.members[TARGET].cluster.take(&slots, source, now).unwrap();
    network.act(TARGET, actions);
    network.set(SOURCE, Machine::Dead);
    network.run_until(2000, |network| is_primary(network, CANDIDATE));
    network.run(2 * ASK_AFTER_MS);
    assert!(network.members[CANDIDATE].topology.as_ref().unwrap().is_held(slot_0()));
    assert!(network.view(CANDIDATE, TARGET).unwrap().has_failed());
    network.set(TARGET, Machine::Up);
    network.run_until(20_000, |network| all_agree(network, TARGET));
    assert!(!has_dropped(&network, TARGET));
}

#[test]
fn repeated_queries_do_not_delay_failure_detection() {
    let mut network = Network::cluster(3, 0, Options::default());
    offer(&mut network);
    grant(&mut network).unwrap();
    network.set(TARGET, Machine::Isolated);
    network.run_until(30_000, |network| network.view(SOURCE, TARGET).unwrap().has_failed());
}

#[test]
fn target_defends_slot_until_source_replicas_release_it() {
    let mut network = five_shards();
    set_slot(&mut network, TARGET, "IMPORTING", SOURCE);
    set_slot(&mut network, SOURCE, "MIGRATING", TARGET);
    network.set(CANDIDATE, Machine::Isolated);
    set_slot(&mut network, TARGET, "NODE", TARGET);
    network.run(500);
    assert_eq!(owner_of_slot_0(&network, SOURCE), Some(TARGET));
    // A replica that missed the end of the migration replaces the source, and claims all its slots under the highest epoch.
    let view = &mut network.members[CANDIDATE].cluster.view;
    view.raise_current_epoch(view.epochs().current() + 5);
    assert_eq!(network.reply_to(CANDIDATE, "CLUSTER FAILOVER TAKEOVER"), "+OK|");
    network.set(CANDIDATE, Machine::Up);
    network.run(10_000);
    assert!(all_agree(&network, TARGET) && !has_dropped(&network, TARGET));
}

#[test]
fn third_party_update_deletes_no_keys() {
    let mut network = five_shards();
    let mut slots = network.members[TARGET].cluster.view.packet(Body::AuthAck).header.slots;
    slots[0] = 1;
    let update =
        network.members[2].cluster.view.packet(Body::Update { config_epoch: 99, node: network.id(TARGET), slots });
    network.inject(SOURCE, update, "10.0.0.3");
    assert_eq!(owner_of_slot_0(&network, SOURCE), Some(TARGET));
    network.run(2000);
    assert!(!has_dropped(&network, SOURCE), "the new owner has not claimed the slot");
    network.members[TARGET].cluster.view.raise_current_epoch(99);
    set_slot(&mut network, TARGET, "IMPORTING", SOURCE);
    set_slot(&mut network, TARGET, "NODE", TARGET);
    network.run_until(2000, |network| has_dropped(network, SOURCE));
}

#[test]
fn direct_claim_overrides_update_with_same_epoch() {
    let mut network = five_shards();
    let mut reported = network.members[TARGET].cluster.view.packet(Body::AuthAck).header;
    assert!(reported.config_epoch > network.members[SOURCE].cluster.view.myself().config_epoch());
    reported.slots[0] = 1;
    let update = Body::Update { config_epoch: reported.config_epoch, node: network.id(TARGET), slots: reported.slots };
    network.inject(SOURCE, network.members[2].cluster.view.packet(update), "10.0.0.3");
    assert_eq!(owner_of_slot_0(&network, SOURCE), Some(SOURCE));
}

#[test]
fn conflicting_setslot_commands_are_serialized() {
    let mut network = five_shards();
    let mut waiting = vec![TARGET, 2];
    for _ in 0..3 {
        waiting.retain(|target| {
            let command = format!("CLUSTER SETSLOT 0 MIGRATING {}", network.id(*target));
            network.reply_within(SOURCE, &command, 0) != "+OK|"
        });
        network.run(200);
    }
    assert!(waiting.is_empty());
}

#[test]
fn a_replica_of_an_older_release_is_not_waited_for() {
    let mut network = five_shards();
    let (candidate, command) = (network.id(CANDIDATE), format!("CLUSTER SETSLOT 0 MIGRATING {}", network.id(TARGET)));
    let nodes = &mut network.members[SOURCE].cluster.view.nodes;
    let candidate = nodes.find(candidate).unwrap();
    nodes[candidate].lease.terms.as_mut().unwrap().confirms = false;
    assert_eq!(network.reply_within(SOURCE, &command, 0), "+OK|");
}
