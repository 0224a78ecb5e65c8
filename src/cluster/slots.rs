//! Slot ownership and per-slot migration state. An *open* slot is migrating or importing.

use super::nodes::NodeIx;
use super::wire::SlotBits;
use coreslot_base::limits::SLOTS;
use coreslot_contract::topology::{Direction, NO_NODE};
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Consecutive slots of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    pub start: Slot,
    pub end: Slot,
    pub owner: NodeIx,
}

/// The owner and migration state of every slot. Also keeps a bitmap per owner in wire format, so that comparing claims is cheap.
#[derive(Clone, Debug)]
pub struct SlotMap {
    owners: Box<[u16; SLOTS]>,
    /// Indexed by `NodeIx`.
    owned: Vec<Option<Owned>>,
    /// Slots that their owner no longer claims. This node still redirects clients to that owner, but omits the slots when it
    /// reports the owner's claim to other nodes.
    disclaimed: Box<SlotBits>,
    /// A cache, cleared when ownership changes.
    runs: OnceCell<Vec<Run>>,
    /// Maps each open slot to its *peer*, the other node of the migration. Indexed by `Direction`.
    open: [BTreeMap<Slot, NodeIx>; 2],
    /// Slots in `Phase::Arrived` that were imported key by key. Each maps to the next node that must *release* the slot, by
    /// sending a reply that does not claim it.
    arrived: BTreeMap<Slot, NodeIx>,
    /// Like `arrived`, for slots that were imported atomically. They are grouped by node, because thousands arrive at once. No
    /// set is empty.
    bulk: BTreeMap<NodeIx, SlotSet>,
    /// Counts changes to `open` and `arrived`.
    version: u64,
}

/// The state of a slot on this node. [`migration`](super::migration) documents the transitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Unassigned,
    Remote(NodeIx),
    Importing,
    /// Newly imported and owned, but the given node may still claim it.
    Arrived(NodeIx),
    Owned,
    Migrating,
}

/// A non-empty set of owned slots.
#[derive(Clone, Debug)]
struct Owned {
    count: usize,
    /// Copied on write, so that simulated nodes can share it.
    bits: Arc<SlotBits>,
}

const NO_SLOTS: &SlotBits = &[0; 2048];

pub fn has_slot(bits: &SlotBits, slot: Slot) -> bool {
    bits[slot.index() / 8] & bit_of(slot) != 0
}

/// Returns whether the bitmaps intersect. They rarely do, so an early exit from the loop would not help.
pub fn overlap(one: &SlotBits, other: &SlotBits) -> bool {
    one.iter().zip(other).fold(0, |both, (one, other)| both | (one & other)) != 0
}

/// Iterates over the slots that are set in `bits`. Optimized for sparse bitmaps.
pub fn slots_in(bits: &SlotBits) -> impl Iterator<Item = Slot> {
    let words = bits.as_chunks::<8>().0.iter().enumerate().filter(|(_, word)| **word != [0; 8]);
    let slots = words.flat_map(|(index, _)| (64 * index..64 * index + 64).filter_map(|slot| Slot::new(slot as u16)));
    slots.filter(|slot| has_slot(bits, *slot))
}

pub fn bits_of(slots: impl Iterator<Item = Slot>) -> SlotBits {
    let mut bits = *NO_SLOTS;
    slots.for_each(|slot| bits[slot.index() / 8] |= bit_of(slot));
    bits
}

fn bit_of(slot: Slot) -> u8 {
    1 << (slot.index() % 8)
}

impl Default for SlotMap {
    fn default() -> SlotMap {
        SlotMap {
            owners: Box::new([NO_NODE; SLOTS]),
            owned: Vec::new(),
            disclaimed: Box::new([0; 2048]),
            runs: OnceCell::new(),
            open: Default::default(),
            arrived: BTreeMap::new(),
            bulk: BTreeMap::new(),
            version: 0,
        }
    }
}

impl SlotMap {
    pub fn owner(&self, slot: Slot) -> Option<NodeIx> {
        let owner = self.owners[slot.index()];
        (owner != NO_NODE).then_some(NodeIx(owner))
    }

    pub(super) fn phase(&self, slot: Slot, me: NodeIx) -> Phase {
        let is_importing = self.opened(slot, Direction::Importing).is_some();
        match (self.owner(slot), self.arrived_from(slot)) {
            (None, _) => Phase::Unassigned,
            (Some(owner), _) if owner != me && is_importing => Phase::Importing,
            (Some(owner), _) if owner != me => Phase::Remote(owner),
            (_, Some(source)) => Phase::Arrived(source),
            _ if is_importing || self.opened(slot, Direction::Migrating).is_some() => Phase::Migrating,
            _ => Phase::Owned,
        }
    }

    pub fn assign(&mut self, slot: Slot, owner: NodeIx) {
        self.unassign(slot);
        self.runs.take();
        self.owners[slot.index()] = owner.0;
        if self.owned.len() <= owner.index() {
            self.owned.resize(owner.index() + 1, None);
        }
        let none = || Owned { count: 0, bits: Arc::new(*NO_SLOTS) };
        let owned = self.owned[owner.index()].get_or_insert_with(none);
        owned.count += 1;
        Arc::make_mut(&mut owned.bits)[slot.index() / 8] |= bit_of(slot);
    }

    pub fn unassign(&mut self, slot: Slot) {
        let Some(owner) = self.owner(slot) else { return };
        self.runs.take();
        self.owners[slot.index()] = NO_NODE;
        self.settle(slot);
        self.set_claimed(slot, true);
        let entry = &mut self.owned[owner.index()];
        let owned = entry.as_mut().expect("every slot owner has an entry");
        owned.count -= 1;
        Arc::make_mut(&mut owned.bits)[slot.index() / 8] &= !bit_of(slot);
        if owned.count == 0 {
            *entry = None;
        }
    }

    /// Saves memory by sharing identical bitmaps with `other`.
    pub fn share_bitmaps(&mut self, other: &SlotMap) {
        for (own, other) in self.owned.iter_mut().flatten().zip(other.owned.iter().flatten()) {
            if own.bits == other.bits {
                own.bits = Arc::clone(&other.bits);
            }
        }
    }

    pub fn unassign_all_of(&mut self, owner: NodeIx) {
        let owned = *self.bits(owner);
        slots_in(&owned).for_each(|slot| self.unassign(slot));
    }

    pub fn set_claimed(&mut self, slot: Slot, claimed: bool) {
        let byte = &mut self.disclaimed[slot.index() / 8];
        *byte = if claimed { *byte & !bit_of(slot) } else { *byte | bit_of(slot) };
    }

    /// Marks the slots of `owner` outside `claimed` as disclaimed.
    pub fn disclaim_others(&mut self, owner: NodeIx, claimed: &SlotBits) {
        let Some(Some(owned)) = self.owned.get(owner.index()) else { return };
        let bytes = self.disclaimed.iter_mut().zip(owned.bits.iter()).zip(claimed);
        bytes.for_each(|((disclaimed, owned), claimed)| *disclaimed |= owned & !claimed);
    }

    /// Returns the owner of `slot`, unless it is disclaimed.
    pub fn claimed_owner(&self, slot: Slot) -> Option<NodeIx> {
        self.owner(slot).filter(|_| !has_slot(&self.disclaimed, slot))
    }

    pub fn disclaimed_bits(&self) -> &SlotBits {
        &self.disclaimed
    }

    fn owned_by(&self, node: NodeIx) -> Option<&Owned> {
        self.owned.get(node.index())?.as_ref()
    }

    pub fn count(&self, node: NodeIx) -> usize {
        self.owned_by(node).map_or(0, |owned| owned.count)
    }

    pub fn bits(&self, node: NodeIx) -> &SlotBits {
        self.owned_by(node).map_or(NO_SLOTS, |owned| &*owned.bits)
    }

    pub fn claimed_bits(&self, node: NodeIx) -> Box<SlotBits> {
        let mut bits = Box::new(*self.bits(node));
        bits.iter_mut().zip(self.disclaimed.iter()).for_each(|(owned, disclaimed)| *owned &= !disclaimed);
        bits
    }

    pub fn owners(&self) -> impl Iterator<Item = NodeIx> {
        let indexed = self.owned.iter().enumerate();
        indexed.filter(|(_, owned)| owned.is_some()).map(|(index, _)| NodeIx(index as u16))
    }

    pub fn assigned(&self) -> usize {
        self.owned.iter().flatten().map(|owned| owned.count).sum()
    }

    /// Returns maximal ranges with one owner, in slot order.
    pub fn runs(&self) -> &[Run] {
        self.runs.get_or_init(|| {
            let slot = |index: usize| Slot::new(index as u16).expect("the index is a valid slot");
            let mut start = 0;
            let mut runs = Vec::new();
            while let Some(&owner) = self.owners.get(start) {
                // Runs are long, so compare in blocks.
                let blocks = self.owners[start..].as_chunks::<32>().0.iter();
                let mut end = start + 32 * blocks.take_while(|block| **block == [owner; 32]).count();
                end += self.owners[end..].iter().take_while(|next| **next == owner).count();
                if owner != NO_NODE {
                    runs.push(Run { start: slot(start), end: slot(end - 1), owner: NodeIx(owner) });
                }
                start = end;
            }
            runs
        })
    }

    /// Opens `slot` or changes its peer.
    pub fn open(&mut self, slot: Slot, direction: Direction, other: NodeIx) {
        let changes = self.open[direction as usize].insert(slot, other) != Some(other);
        self.version += u64::from(changes);
    }

    pub fn close(&mut self, slot: Slot, direction: Direction) {
        let changes = self.open[direction as usize].remove(&slot).is_some();
        self.version += u64::from(changes);
    }

    /// Marks `slot` as Arrived, pending release by `source`.
    pub fn arrive(&mut self, slot: Slot, source: NodeIx) {
        if self.settle_atomic(slot) {
            return self.arrive_atomic([slot], source);
        }
        let changes = self.arrived.insert(slot, source) != Some(source);
        self.version += u64::from(changes);
    }

    pub fn arrive_atomic(&mut self, slots: impl IntoIterator<Item = Slot>, source: NodeIx) {
        let mut slots = slots.into_iter().peekable();
        if slots.peek().is_some() {
            let arrived = self.bulk.entry(source).or_default();
            slots.for_each(|slot| _ = arrived.insert(slot));
        }
    }

    /// Moves `slot` from Arrived to Owned.
    pub fn settle(&mut self, slot: Slot) {
        self.settle_atomic(slot);
        self.version += u64::from(self.arrived.remove(&slot).is_some());
    }

    fn settle_atomic(&mut self, slot: Slot) -> bool {
        let Some((&source, slots)) = self.bulk.iter_mut().find(|(_, slots)| slots.has(slot)) else { return false };
        slots.remove(slot);
        if slots.is_empty() {
            self.bulk.remove(&source);
        }
        true
    }

    pub fn arrivals(&self) -> impl Iterator<Item = (Slot, NodeIx)> {
        let bulk = self.atomic_arrivals().flat_map(|(source, slots)| slots.iter().map(move |slot| (slot, source)));
        self.per_key_arrivals().chain(bulk)
    }

    pub fn atomic_arrivals(&self) -> impl Iterator<Item = (NodeIx, &SlotSet)> {
        self.bulk.iter().map(|(source, slots)| (*source, slots))
    }

    pub fn per_key_arrivals(&self) -> impl Iterator<Item = (Slot, NodeIx)> {
        self.arrived.iter().map(|(slot, node)| (*slot, *node))
    }

    pub fn sources(&self) -> BTreeSet<NodeIx> {
        self.arrived.values().chain(self.bulk.keys()).copied().collect()
    }

    pub fn arrived_from(&self, slot: Slot) -> Option<NodeIx> {
        let bulk = || self.atomic_arrivals().find(|(_, slots)| slots.has(slot)).map(|(source, _)| source);
        self.arrived.get(&slot).copied().or_else(bulk)
    }

    pub fn close_all(&mut self) {
        self.retain_open(|_| false);
    }

    /// Replaces `old` with `new` as the peer of all open and Arrived slots. Returns whether any slot changed.
    pub fn redirect(&mut self, old: NodeIx, new: NodeIx) -> bool {
        let all = self.open.iter_mut().chain([&mut self.arrived]).flat_map(BTreeMap::values_mut);
        let count = all.filter(|other| **other == old).map(|other| *other = new).count();
        self.version += count as u64;
        let bulk = self.bulk.remove(&old);
        bulk.iter().for_each(|slots| self.arrive_atomic(slots.iter(), new));
        count > 0 || bulk.is_some()
    }

    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the peer of `slot` if it is open in `direction`.
    pub fn opened(&self, slot: Slot, direction: Direction) -> Option<NodeIx> {
        self.open[direction as usize].get(&slot).copied()
    }

    pub fn all_open(&self, direction: Direction) -> impl Iterator<Item = (Slot, NodeIx)> {
        self.open[direction as usize].iter().map(|(slot, node)| (*slot, *node))
    }

    pub fn forget(&mut self, node: NodeIx) {
        self.unassign_all_of(node);
        self.retain_open(|other| other != node);
    }

    fn retain_open(&mut self, wanted: impl Fn(NodeIx) -> bool) {
        for open in self.open.iter_mut().chain([&mut self.arrived]) {
            let before = open.len();
            open.retain(|_, other| wanted(*other));
            self.version += (before - open.len()) as u64;
        }
        self.bulk.retain(|source, _| wanted(*source));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn slot(number: u16) -> Slot {
        Slot::new(number).unwrap()
    }

    #[test]
    fn a_run_ends_where_the_owner_changes_or_is_missing() {
        let mut map = SlotMap::default();
        for number in [0, 1, 3, 4, 16383] {
            map.assign(slot(number), NodeIx(7));
        }
        map.assign(slot(4), NodeIx(8));
        let runs: Vec<_> = map.runs().iter().map(|run| (run.start.number(), run.end.number(), run.owner.0)).collect();
        assert_eq!(runs, [(0, 1, 7), (3, 3, 7), (4, 4, 8), (16383, 16383, 7)]);
    }

    #[test]
    fn forget_clears_owned_and_open_slots() {
        let mut map = SlotMap::default();
        map.assign(slot(1), NodeIx(1));
        map.open(slot(2), Direction::Migrating, NodeIx(1));
        map.open(slot(3), Direction::Importing, NodeIx(1));
        map.forget(NodeIx(1));
        assert_eq!(map.assigned(), 0);
        assert_eq!(map.all_open(Direction::Migrating).count() + map.all_open(Direction::Importing).count(), 0);
    }

    proptest! {
        #[test]
        fn counts_and_runs_agree_with_the_owners(changes in prop::collection::vec((0u16..64, prop::option::of(0u16..4)), 0..200)) {
            let mut map = SlotMap::default();
            for (number, owner) in changes {
                match owner {
                    Some(owner) => map.assign(slot(number), NodeIx(owner)),
                    None => map.unassign(slot(number)),
                }
            }
            for node in (0..4).map(NodeIx) {
                let owned = Slot::all().filter(|slot| map.owner(*slot) == Some(node)).count();
                let in_runs: usize = map.runs().iter().filter(|run| run.owner == node)
                    .map(|run| usize::from(run.end.number() - run.start.number()) + 1).sum();
                prop_assert_eq!(map.count(node), owned);
                prop_assert_eq!(in_runs, owned);
                prop_assert!(Slot::all().all(|slot| has_slot(map.bits(node), slot) == (map.owner(slot) == Some(node))));
            }
        }
    }
}
