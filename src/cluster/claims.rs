//! Applies role changes and slot claims, and resolves conflicts by config epoch.
//!
//! A *claim* is the set of slots that a primary says it owns, with its config epoch. A primary *releases* a slot by omitting it
//! from its claim. The slot map still lists that primary as the owner, until another node claims the slot.

use super::Action;
use super::gossip::Bus;
use super::lease::Lease;
use super::migration::Migration;
use super::migration::arrivals::inherit_arrival;
use super::migration::handover::Event;
use super::nodes::NodeIx;
use super::now::Now;
use super::slots::{bits_of, has_slot, overlap, slots_in};
use super::view::View;
use super::wire::{Body, Header, SlotBits};
use coreslot_contract::topology::Direction;
use coreslot_slot::Slot;

/// A primary's claim to slots.
pub struct Claim {
    claimer: NodeIx,
    epoch: u64,
    slots: Box<SlotBits>,
    /// The primary that the claimer has replaced.
    succeeds: Option<NodeIx>,
}

impl Claim {
    pub fn new(claimer: NodeIx, epoch: u64, slots: &SlotBits) -> Claim {
        Claim { claimer, epoch, slots: Box::new(*slots), succeeds: None }
    }

    /// Returns the claim in an UPDATE that repeats the config epoch already known for `node`. Applying the claim again matters
    /// only for newly imported slots, which this node kept when it first received the claim (see `migration/arrivals.rs`).
    pub fn from_repeated_update(view: &View, node: NodeIx, epoch: u64, slots: &SlotBits) -> Option<Claim> {
        // Ignore the UPDATE in three cases:
        // 1. Redis may have sent it. After a restart, Redis no longer knows which slots their owners have released.
        // 2. `epoch` is not higher than this node's config epoch, so the claim may predate this node's import of the slots.
        // 3. `node` itself contradicts the UPDATE: its last header had the same epoch, and claimed none of this node's slots.
        let is_denied = view.nodes[node].disjoint_in == Some(epoch);
        let is_new = epoch > view.myself().config_epoch() && view.foreign_nodes() == 0 && !is_denied;
        (view.nodes[node].config_epoch() == epoch && view.leads(node) && is_new).then(|| {
            let mine = slots_in(slots).filter(|slot| view.owns(*slot));
            Claim::new(node, epoch, &bits_of(mine.chain(slots_in(&view.slots.claimed_bits(node)))))
        })
    }

    /// Returns whether a header agrees with the slot map. Also returns the sender's claim, if applying that claim could change
    /// the map.
    pub fn from_header(view: &View, sender: NodeIx, header: &Header) -> (bool, Option<Claim>) {
        let owner = if view.nodes[sender].is_primary() { Some(sender) } else { view.nodes[sender].replicaof() };
        let agrees = owner.is_none_or(|owner| *view.slots.bits(owner) == *header.slots);
        let is_new = owner == Some(sender) && (!agrees || overlap(view.slots.disclaimed_bits(), &header.slots));
        (agrees, is_new.then(|| Claim::new(sender, header.config_epoch, &accepted_slots(view, sender, header))))
    }

    /// Marks `sender` as a replica, and returns a claim that gives the sender's former slots to its new primary. If the slots
    /// stayed unassigned, a stale claim could take them.
    pub fn demote(view: &mut View, migration: &mut Migration, sender: NodeIx, header: &Header) -> Option<Claim> {
        if view.nodes[sender].is_replica() {
            return None;
        }
        let lost = *view.slots.bits(sender);
        view.slots.unassign_all_of(sender);
        let node = &mut view.nodes[sender];
        node.mark_replica();
        node.demoted_in = header.current_epoch;
        node.mark_pings_stale();
        view.pending.config_changed();
        let primary =
            view.find_peer(header.replicaof?).filter(|primary| *primary != sender && overlap(&lost, &header.slots))?;
        view.set_primary(primary);
        migration.redirect_open_slots(view, sender, primary);
        view.redirect_ballots(sender, primary);
        if view.nodes[primary].learn_epoch(header.config_epoch) {
            // Slots that the primary has released must not be advertised under its new epoch.
            view.slots.disclaim_others(primary, &header.slots);
        }
        let mut slots = view.slots.claimed_bits(primary);
        slots.iter_mut().zip(header.slots.iter()).for_each(|(own, claimed)| *own |= claimed);
        Some(Claim::new(primary, header.config_epoch, &slots))
    }

    /// Records that `node` is a primary, and returns its claim if it replaced its former primary.
    pub fn promote(
        view: &mut View,
        migration: &mut Migration,
        node: NodeIx,
        epoch: u64,
        claimed: &SlotBits,
    ) -> Option<Claim> {
        let old_primary = view.nodes[node].replicaof();
        view.set_primary(node);
        let is_succeeded = |old_primary: &NodeIx| {
            let old_slots = view.slots.bits(*old_primary);
            let is_of_shard =
                |source: NodeIx| source == *old_primary || view.nodes[source].replicaof() == Some(*old_primary);
            let has_arrived =
                view.slots.arrivals().any(|(slot, source)| is_of_shard(source) && has_slot(claimed, slot));
            has_arrived || view.nodes[*old_primary].config_epoch() < epoch && overlap(old_slots, claimed)
        };
        let succeeded = old_primary.filter(is_succeeded);
        if let Some(old_primary) = succeeded {
            migration.redirect_open_slots(view, old_primary, node);
            view.redirect_ballots(old_primary, node);
        }
        // The old primary may have bumped its config epoch to the election's epoch just before failing, so the elected node must
        // win a tie. `node` counts as elected only if `epoch` is newer than its last demotion. Otherwise the packet may be a
        // delayed one from an earlier period in which `node` was a primary.
        let is_elected = epoch > view.nodes[node].demoted_in;
        let tied = old_primary.filter(|old_primary| view.nodes[*old_primary].config_epoch() == epoch);
        let old_primary = tied.or(succeeded).filter(|_| is_elected)?;
        Some(Claim { succeeds: Some(old_primary), ..Claim::new(node, epoch, claimed) })
    }

    /// Assigns each slot of this claim to the claimer, if no other node claims the slot or its owner has a lower epoch. Returns
    /// the primary that this node must start replicating as a result, if any.
    pub fn apply(&self, view: &mut View, migration: &mut Migration, lease: &mut Lease) -> Option<NodeIx> {
        let (claimer, claimed) = (self.claimer, &*self.slots);
        let mine = if view.myself().is_primary() { Some(view.me()) } else { view.myself().replicaof() };
        let (mut taken_from_mine, mut lost, mut have_moved) = (0, Vec::new(), true);
        let mut changes = view.slots.claimed_bits(claimer);
        changes.iter_mut().zip(claimed).for_each(|(known, claimed)| *known ^= claimed);
        for slot in slots_in(&changes) {
            let owner = view.slots.owner(slot);
            let is_claimed = has_slot(claimed, slot);
            if owner == Some(claimer) {
                view.slots.set_claimed(slot, is_claimed);
                continue;
            }
            if !self.wins(view, migration, slot) {
                continue;
            }
            inherit_arrival(view, slot, claimer);
            if is_imported_from_other(view, slot, claimer) {
                continue;
            }
            if view.slots.arrived_from(slot).is_some() {
                view.pending.contested = true;
                continue;
            }
            if owner.is_some() && owner == mine {
                taken_from_mine += 1;
                have_moved &= migration.inherited.is_migrating_to(view, slot, claimer)
                    || migration.handover.is_granted(slot, claimer);
            }
            if owner == Some(view.me()) {
                lost.push(slot);
            } else if owner.is_some() && view.myself().replicaof() == Some(claimer) {
                migration.catch_up.add(slot);
            }
            view.assign(slot, claimer);
            view.pending.slots_moved();
        }
        if !lost.is_empty() && !have_moved {
            view.forget_arrivals();
            lease.depose(view);
        }
        migration.handover_event(view, Event::OwnersChanged);
        let is_defended =
            |primary: NodeIx| view.nodes[primary].terms().has_arrivals && !view.nodes[primary].has_failed();
        let stays =
            have_moved && migration.inherited.imports_slots(view) || view.myself().replicaof().is_some_and(is_defended);
        let left_empty = taken_from_mine > 0 && !stays && mine.is_some_and(|mine| view.slots.count(mine) == 0);
        if taken_from_mine > 0 && self.succeeds == mine {
            view.successor = Some(view.nodes[claimer].id);
            view.pending.replaced = true;
        }
        let next = left_empty.then(|| self.next_primary(view, taken_from_mine)).flatten();
        let next = next.or_else(|| view.grand_primary());
        if next.is_none() && !lost.is_empty() {
            match have_moved {
                true => view.pending.outgoing.push(Action::DropSlots(lost)),
                false => migration.strays.add(view, lost),
            }
        }
        next
    }

    /// Returns whether this claim overrides the current owner of `slot`. The higher config epoch wins. The claimer wins a tie if
    /// it is the target of the slot's migration, or has replaced the owner. Epochs do not matter if this node has granted the
    /// slot to the claimer in an atomic migration.
    fn wins(&self, view: &View, migration: &Migration, slot: Slot) -> bool {
        let Claim { claimer, epoch, succeeds, .. } = *self;
        let Some(owner) = view.slots.claimed_owner(slot) else { return true };
        let known = view.nodes[owner].config_epoch();
        let is_moving = view.slots.opened(slot, Direction::Migrating) == Some(claimer);
        let is_granted = owner == view.me() && migration.handover.is_granted(slot, claimer);
        is_granted || known < epoch || known == epoch && (is_moving || succeeds == Some(owner))
    }

    /// Returns the node to replicate after the claimer has taken the last slots of this node or of this node's primary.
    fn next_primary(&self, view: &View, taken: usize) -> Option<NodeIx> {
        let successor = view.successor.and_then(|id| view.nodes.find(id)).filter(|node| view.leads(*node));
        let may_follow = view.options().allow_replica_migration || slots_in(&self.slots).count() == taken;
        successor.or(may_follow.then_some(self.claimer))
    }
}

/// Resolves a config epoch collision: the primary with the lower ID bumps its epoch. A node that has just started or rejoined
/// does not bump, because it may have been replaced and would win back its old slots.
pub fn resolve_epoch_collision(view: &mut View, sender: NodeIx, header: &Header, now: Now) {
    let (other, myself) = (&view.nodes[sender], view.myself());
    // In a group, only elections give epochs.
    let collide =
        !view.is_group() && other.is_primary() && myself.is_primary() && header.config_epoch == myself.config_epoch();
    let shares_slots = || overlap(view.slots.bits(view.me()), &header.slots);
    let may_take_epoch = || {
        let is_confirmed = !view.state.is_unconfirmed() || shares_slots();
        is_confirmed && view.state.may_break_tie(view.options(), now) && view.check_next_epoch(now).is_ok()
    };
    // If both nodes claim the same slots, the peer may be denied its leader lease (`lease.rs`). A peer that is down because its
    // lease has expired cannot bump its epoch, so this node bumps even if it has the higher ID.
    let is_stuck = || header.down && other.terms().lapses && shares_slots();
    if !collide || other.id <= myself.id && !is_stuck() || !may_take_epoch() {
        return;
    }
    let epoch = view.epochs().current().saturating_add(1);
    log::info!("configEpoch collision with node {other}. configEpoch set to {epoch}");
    view.raise_config_epoch(epoch);
    view.pending.config_changed();
}

/// Records whether the slots in an already applied header overlap this node's slots. If the header's claims are stale, sends
/// `sender` an UPDATE about each newer owner.
pub fn check_conflicts(view: &mut View, bus: &mut Bus, sender: NodeIx, header: &Header, agrees: bool) {
    let is_disjoint = agrees || !overlap(view.slots.bits(view.me()), &header.slots);
    view.nodes[sender].disjoint_in = (view.nodes[sender].is_primary() && is_disjoint).then_some(header.config_epoch);
    if agrees {
        return;
    }
    for owner in view.newer_owners(sender, header) {
        let node = &view.nodes[owner];
        log::info!("Node {} has old slots configuration, sending an UPDATE message about {node}", view.nodes[sender]);
        bus.send_to(view, sender, update_about(view, owner));
    }
}

/// Notifies Redis nodes of the new owner of this primary's slots. If they saw this node's demotion first, they would reply
/// CLUSTERDOWN until the new owner's claim arrived. The UPDATE is sent on both the inbound and the outbound link, because either
/// may carry this node's next header.
///
/// Call this before the demotion. Afterwards, this node's headers carry the epoch of its new primary, the successor. The receiver
/// would then see the same epoch for the old and the new owner, and a tie does not move the slots.
pub fn announce_successor(view: &mut View, bus: &mut Bus, successor: NodeIx) {
    let peers = view.nodes.iter().filter(|(ix, node)| *ix != successor && node.is_foreign());
    let links = peers.flat_map(|(_, node)| [node.link, node.inbound_link]).flatten().map(|link| link.id);
    bus.send(view, &links.collect::<Vec<_>>(), view.packet(update_about(view, successor)));
}

fn update_about(view: &View, owner: NodeIx) -> Body {
    let node = &view.nodes[owner];
    Body::Update { config_epoch: node.config_epoch(), node: node.id, slots: view.slots.claimed_bits(owner) }
}

/// Returns whether a header may be out of date, because packets on a peer's inbound and outbound links can overtake each other.
pub fn may_be_reordered(view: &View, migration: &Migration, sender: NodeIx, header: &Header) -> bool {
    let node = &view.nodes[sender];
    let predates_role = match header.replicaof {
        // A known primary reports being a replica. Either the packet predates the sender's promotion, or the sender ran CLUSTER
        // RESET and REPLICATE. Only its reply to a later ping can distinguish the two cases (see `Link::stale_pings`).
        Some(_) => view.leads(sender) && header.config_epoch < node.config_epoch(),
        // A known replica reports being a primary. If the packet predates its demotion, applying it would make elections overlook
        // that replica.
        None => node.is_replica() && header.config_epoch <= node.demoted_in,
    };
    predates_role || migration.handover.may_predate_grant(view, sender, header)
}

/// Returns the slots to accept from a header. A delayed header, whose epoch is outdated, must not take slots from other nodes,
/// because those slots would then be advertised under the sender's newer epoch.
fn accepted_slots(view: &View, sender: NodeIx, header: &Header) -> SlotBits {
    if header.config_epoch >= view.nodes[sender].config_epoch() {
        return *header.slots;
    }
    let is_harmless =
        |slot: &Slot| view.slots.owner(*slot).is_none() || view.slots.claimed_owner(*slot) == Some(sender);
    bits_of(slots_in(&header.slots).filter(is_harmless))
}

/// Returns whether to ignore the claim because this node is importing `slot` from a node other than `claimer`. Returns false if
/// no node currently claims the slot, because this node would otherwise never learn its owner.
fn is_imported_from_other(view: &View, slot: Slot, claimer: NodeIx) -> bool {
    let source = view.slots.opened(slot, Direction::Importing);
    source.is_some_and(|source| source != claimer) && view.slots.claimed_owner(slot).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::view_of;

    /// Applies node 3's claim to slot 0, the only slot of node 0.
    fn apply(view: &mut View, epoch: u64, succeeds: Option<NodeIx>) -> Option<NodeIx> {
        let claim = Claim { succeeds, ..Claim::new(NodeIx(3), epoch, &bits_of(Slot::all().take(1))) };
        claim.apply(view, &mut Migration::default(), &mut Lease::default())
    }

    #[test]
    fn a_claim_needs_a_higher_epoch_unless_it_is_from_the_successor() {
        for (epoch, succeeds, wins) in [(0, None, false), (1, None, true), (0, Some(NodeIx(0)), true)] {
            let mut view = view_of(0);
            assert_eq!(apply(&mut view, epoch, succeeds), wins.then_some(NodeIx(3)));
            assert_eq!(view.slots.count(NodeIx(3)), usize::from(wins));
        }
    }

    #[test]
    fn an_arrived_slot_is_contested_instead_of_lost() {
        let (mut view, slot) = (view_of(0), Slot::new(0).unwrap());
        view.slots.arrive(slot, NodeIx(1));
        assert_eq!(apply(&mut view, 9, None), None);
        assert!(view.owns(slot) && view.pending.contested);
    }
}
