//! CLUSTER SETSLOT: key-by-key slot migration. Each step is saved in nodes.conf. The table shows how much of that save must
//! complete before the reply is sent:
//!
//! | step | the reply waits for | if a crash lost the step, the node would |
//! |---|---|---|
//! | MIGRATING | write(2) | treat migrated keys as nonexistent |
//! | IMPORTING | write(2) | claim the slot under a stale epoch and lose it |
//! | NODE on the target | fsync, if the epoch changes | reuse an epoch, or leave the slot unclaimed |
//! | NODE on the source | write(2) | reclaim a released slot |
//! | NODE elsewhere, STABLE | nothing | be repaired by gossip or `redis-cli --cluster fix` |
//!
//! On a node with replicas, MIGRATING, IMPORTING and NODE on the target wait for fsync.
//! If writes wait for the disk, MIGRATING and NODE on the target always wait for fsync (`Cluster::fsync_slot_moves`).

use super::{Call, Refusal, find_node, format_arg, parse_slot};
use crate::Cluster;
use crate::migration::arrivals::slot_arrived;
use crate::migration::replica_sync::CONFIRMED_WITHIN_MS;
use crate::migration::streamed::check_import;
use crate::nodes::NodeIx;
use crate::slots::Phase;
use crate::view::View;
use coreslot_base::number::parse_i64;
use coreslot_contract::topology::Direction;
use coreslot_resp::Error;
use coreslot_slot::Slot;

/// The maximum TIMEOUT. The wait must be bounded, because it continues after the client disconnects, and in a transaction it
/// holds every shard lock.
const MAX_TIMEOUT_MS: u64 = 60_000;

/// Returns how long the CLUSTER command `args` may wait for this node's replicas, or the source of a migration, to confirm that
/// they know of a change.
pub fn confirmation_timeout_ms(args: &[&[u8]]) -> u64 {
    let is_setslot = args.get(1).is_some_and(|name| name.eq_ignore_ascii_case(b"setslot"));
    let parsed = args.get(3..).filter(|_| is_setslot).and_then(|action| split_timeout(action).ok());
    parsed.map_or(CONFIRMED_WITHIN_MS, |(_, timeout)| timeout)
}

/// Separates an action from its optional `TIMEOUT milliseconds`.
fn split_timeout<'a>(args: &'a [&'a [u8]]) -> Result<(&'a [&'a [u8]], u64), Error> {
    let length = if args.first().is_some_and(|action| action.eq_ignore_ascii_case(b"stable")) { 1 } else { 2 };
    match args.split_at_checked(length) {
        Some((_, [option])) if option.eq_ignore_ascii_case(b"timeout") => Err(Error::new("ERR Missing timeout value")),
        Some((action, [option, value])) if option.eq_ignore_ascii_case(b"timeout") => match parse_i64(value) {
            None => Err(Error::new("ERR timeout is not an integer or out of range")),
            Some(..0) => Err(Error::new("ERR timeout is negative")),
            Some(0) => Ok((action, MAX_TIMEOUT_MS)),
            Some(timeout) => Ok((action, MAX_TIMEOUT_MS.min(timeout as u64))),
        },
        _ => Ok((args, CONFIRMED_WITHIN_MS)),
    }
}

/// CLUSTER SETSLOT slot IMPORTING id | MIGRATING id | STABLE | NODE id [TIMEOUT milliseconds]
pub(super) fn set_slot(cluster: &mut Cluster, call: &Call<'_>) -> Result<(), Error> {
    let Cluster { view, migration, .. } = cluster;
    if view.myself().is_replica() {
        return Err(Refusal::SetSlotOnReplica.into());
    }
    let slot = parse_slot(call.parameters()[0])?;
    if migration.handover.is_handed_over(slot) {
        return Err(Refusal::SlotHandedOver(slot.number()).into());
    }
    match *split_timeout(&call.parameters()[1..])?.0 {
        [_, id] if call.is(1, "migrating") => {
            migration.open_slot(view, slot, Direction::Migrating, target(view, slot, id)?, call.now)?
        }
        [_, _] if call.is(1, "importing") && view.owns(slot) => return Err(Refusal::AlreadyOwner(slot.number()).into()),
        [_, id] if call.is(1, "importing") => {
            let source = find_primary(view, id, Refusal::NodeNotKnown)?;
            check_import(view)?;
            migration.open_slot(view, slot, Direction::Importing, source, call.now)?;
        }
        [_, id] if call.is(1, "node") => node(cluster, slot, id, call)?,
        [_] if call.is(1, "stable") => stable(view, slot),
        _ => return Err(Refusal::SetSlotGrammar.into()),
    }
    Ok(())
}

/// Checks that `slot` can migrate to the node `id`, and returns that node.
fn target(view: &View, slot: Slot, id: &[u8]) -> Result<NodeIx, Error> {
    if !view.owns(slot) {
        return Err(Refusal::NotOwner(slot.number()).into());
    }
    let target = find_primary(view, id, Refusal::NodeNotKnown)?;
    let Phase::Arrived(source) = view.slots.phase(slot, view.me()) else { return Ok(target) };
    Err(Error::SlotUnreleased(slot.number(), view.nodes[source].id.as_str().into()))
}

fn stable(view: &mut View, slot: Slot) {
    view.slots.close(slot, Direction::Importing);
    view.slots.close(slot, Direction::Migrating);
    if view.slots.arrived_from(slot).is_some_and(|source| view.nodes[source].link.is_none()) {
        view.slots.settle(slot); // The source is unreachable, so stop waiting for it to release the slot.
    }
    view.pending.slots_observed();
}

fn node(cluster: &mut Cluster, slot: Slot, id: &[u8], call: &Call<'_>) -> Result<(), Error> {
    let keys = call.facts.keys_in_slot;
    let owner = find_primary(&cluster.view, id, Refusal::UnknownNode)?;
    let was_mine = cluster.view.owns(slot);
    let is_mine = owner == cluster.view.me();
    if was_mine && !is_mine && keys != 0 {
        return Err(Refusal::SlotHasKeys(slot.number()).into());
    }
    let source = cluster.view.slots.opened(slot, Direction::Importing).filter(|_| is_mine);
    let is_bumped = source.is_some() && cluster.migration.prepare_arrival(&mut cluster.view, slot, call.now)?;
    if is_bumped {
        log::warn!("configEpoch updated after importing slot {}", slot.number());
    }
    if keys == 0 {
        cluster.view.slots.close(slot, Direction::Migrating);
    }
    if !(was_mine && is_mine) {
        cluster.view.assign(slot, owner);
    }
    if was_mine && !cluster.migration.inherited.imports_slots(&cluster.view) {
        // A primary that is left without slots replicates the new owner.
        cluster.follow(cluster.view.options().allow_replica_migration.then_some(owner));
    }
    if let Some(source) = source {
        cluster.view.slots.close(slot, Direction::Importing);
        if source != cluster.view.me() {
            slot_arrived(&mut cluster.view, slot, source);
        }
        cluster.migration.announce_arrival(&mut cluster.view, &mut cluster.bus, is_bumped, call.now);
    }
    if was_mine || is_mine {
        cluster.view.pending.slots_moved();
    } else {
        cluster.view.pending.slots_observed();
    }
    Ok(())
}

fn find_primary(view: &View, id: &[u8], unknown: fn(String) -> Refusal) -> Result<NodeIx, Refusal> {
    let found = find_node(view, id).map_err(|_| unknown(format_arg(id)))?;
    if view.nodes[found].is_replica() {
        return Err(Refusal::TargetNotPrimary);
    }
    Ok(found)
}
