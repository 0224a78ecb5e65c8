//! SETSLOT: a slot's way from one node to another, step by step.
//!
//! What has to be in nodes.conf before a step is answered, as the next step relies on it:
//!
//! | step | waits until | or a crash would |
//! |---|---|---|
//! | MIGRATING, at the source | the system has the text | take keys that have left for keys that never were |
//! | IMPORTING, at the target | the same | have the arrived slot claimed under an old epoch, and lost |
//! | NODE, at the target | the disk has it, where a new epoch is taken | give one epoch to two claims |
//! | NODE, at the source | the system has the text | claim the slot again, after the target was told that it does not |
//! | NODE elsewhere, STABLE | nothing: it is written with the next tick | be made good by the next ping, or by `fix` |
//!
//! MIGRATING, IMPORTING and NODE at the target also wait for this node's replicas (`failover/successors.rs`).

use super::{Call, Refusal, parse_slot, shown};
use crate::cluster::Cluster;
use crate::cluster::migration::arrivals::slot_arrived;
use crate::cluster::nodes::NodeIx;
use crate::cluster::now::Now;
use crate::cluster::slots::Phase;
use crate::contract::topology::{Direction, NodeId};
use crate::resp::Error;
use crate::slot::Slot;

/// CLUSTER SETSLOT slot IMPORTING id | MIGRATING id | STABLE | NODE id
pub(super) fn set_slot(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    if cluster.myself().is_replica() {
        return Err(Refusal::SetSlotOnReplica.into());
    }
    let slot = parse_slot(call.parameters()[0])?;
    if cluster.migration.handover.is_handed_over(slot) {
        return Err(Refusal::SlotHandedOver(slot.number()).into());
    }
    match call.parameters()[1..] {
        [_, id] if call.is(1, "migrating") => migrating(cluster, slot, id, call.now)?,
        [_, id] if call.is(1, "importing") => importing(cluster, slot, id, call.now)?,
        [_, id] if call.is(1, "node") => node(cluster, slot, id, call)?,
        [_] if call.is(1, "stable") => stable(cluster, slot),
        _ => return Err(Refusal::SetSlotGrammar.into()),
    }
    Ok(())
}

fn migrating(cluster: &mut Cluster, slot: Slot, id: &[u8], now: Now) -> Result<(), Error> {
    if cluster.view.slots.owner(slot) != Some(cluster.view.me) {
        return Err(Refusal::NotOwner(slot.number()).into());
    }
    let target = find_primary(cluster, id, Refusal::NodeNotKnown)?;
    if let Phase::Arrived(source) = cluster.view.slots.phase(slot, cluster.view.me) {
        return Err(Refusal::SlotNotSettled(slot.number(), cluster.view.nodes[source].id).into());
    }
    cluster.open_slot(slot, Direction::Migrating, target, now)
}

fn importing(cluster: &mut Cluster, slot: Slot, id: &[u8], now: Now) -> Result<(), Error> {
    if cluster.view.slots.owner(slot) == Some(cluster.view.me) {
        return Err(Refusal::AlreadyOwner(slot.number()).into());
    }
    let source = find_primary(cluster, id, Refusal::NodeNotKnown)?;
    cluster.open_slot(slot, Direction::Importing, source, now)
}

fn stable(cluster: &mut Cluster, slot: Slot) {
    cluster.view.slots.close(slot, Direction::Importing);
    cluster.view.slots.close(slot, Direction::Migrating);
    if cluster.view.slots.arrived_from(slot).is_some_and(|source| cluster.view.nodes[source].link.is_none()) {
        cluster.view.slots.settle(slot); // There is nobody to ask.
    }
    cluster.pending.slots_heard_of();
}

fn node(cluster: &mut Cluster, slot: Slot, id: &[u8], call: &Call<'_>) -> Result<(), Error> {
    let keys = call.facts.keys_in_slot;
    let owner = find_primary(cluster, id, Refusal::UnknownNode)?;
    let was_mine = cluster.view.slots.owner(slot) == Some(cluster.view.me);
    let is_mine = owner == cluster.view.me;
    if was_mine && !is_mine && keys != 0 {
        return Err(Refusal::SlotHasKeys(slot.number()).into());
    }
    let source = cluster.view.slots.opened(slot, Direction::Importing).filter(|_| is_mine);
    let is_bumped = source.is_some() && cluster.prepare_arrival(slot, call.now)?;
    if is_bumped {
        log::warn!("configEpoch updated after importing slot {}", slot.number());
    }
    if keys == 0 {
        cluster.view.slots.close(slot, Direction::Migrating);
    }
    if !(was_mine && is_mine) {
        cluster.assign(slot, owner);
    }
    if was_mine && !is_mine {
        follow_if_left_empty(cluster, owner);
    }
    if let Some(source) = source {
        cluster.view.slots.close(slot, Direction::Importing);
        if source != cluster.view.me {
            slot_arrived(&mut cluster.view, slot, source);
        }
        cluster.spread_arrival(is_bumped, call.now);
    }
    if was_mine || is_mine {
        cluster.pending.slots_moved();
    } else {
        cluster.pending.slots_heard_of();
    }
    Ok(())
}

/// A primary whose last slot has gone serves best as a replica of who took it, unless it is about to get others.
fn follow_if_left_empty(cluster: &mut Cluster, new_owner: NodeIx) {
    if !cluster.migration.inherited.imports_slots(&cluster.view) && cluster.view.options.allow_replica_migration {
        cluster.follow(new_owner);
    }
}

fn find_primary(cluster: &Cluster, id: &[u8], unknown: fn(String) -> Refusal) -> Result<NodeIx, Refusal> {
    let found = NodeId::parse(id).and_then(|id| cluster.view.nodes.find(id)).ok_or_else(|| unknown(shown(id)))?;
    if cluster.view.nodes[found].is_replica() {
        return Err(Refusal::TargetNotPrimary);
    }
    Ok(found)
}
