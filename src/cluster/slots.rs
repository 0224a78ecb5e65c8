//! The slot map: who owns each slot, and which slots are open, that is on their way to or from this node.

use super::nodes::NodeIx;
use super::wire::SlotBits;
use crate::base::limits::SLOTS;
use crate::contract::topology::{Direction, NO_NODE};
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// Consecutive slots of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    /// The first slot.
    pub start: Slot,
    /// The last slot.
    pub end: Slot,
    /// Who owns them.
    pub owner: NodeIx,
}

/// The map. What each node owns is kept also the other way round, as the bus's packets have it, so that comparing a
/// packet with the map is no walk over all slots.
#[derive(Clone, Debug)]
pub struct SlotMap {
    owners: Box<[u16; SLOTS]>,
    /// By the owner's place.
    owned: Vec<Option<Owned>>,
    /// Slots whose owner no longer claims them. They stay its own until another node does: clients would get errors
    /// in the meantime. But this node does not spread the word.
    disclaimed: Box<SlotBits>,
    /// The runs, as long as the owners are what they were when somebody last asked.
    runs: OnceCell<Vec<Run>>,
    migrating: BTreeMap<Slot, NodeIx>,
    importing: BTreeMap<Slot, NodeIx>,
    /// Slots that have come key by key, and whose source has not let go of them yet, as far as this node knows.
    arrived: BTreeMap<Slot, NodeIx>,
    /// The same for those that have come as a whole, by source: thousands at once, while writes wait. No set is empty.
    whole: BTreeMap<NodeIx, SlotSet>,
    /// How often open slots have changed.
    version: u64,
}

/// The state of a slot on this node. [`migration`](super::migration) documents the transitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Unassigned,
    Remote(NodeIx),
    Importing,
    /// Owned, but the given node may still claim it.
    Arrived(NodeIx),
    Owned,
    Migrating,
}

/// What one node owns; never nothing.
#[derive(Clone, Debug)]
struct Owned {
    count: usize,
    bits: Box<SlotBits>,
}

/// No slots.
const NO_SLOTS: &SlotBits = &[0; 2048];

/// Returns whether `slot` is in `bits`.
pub fn has_slot(bits: &SlotBits, slot: Slot) -> bool {
    bits[slot.index() / 8] & bit_of(slot) != 0
}

/// Returns whether a slot is in both. They seldom overlap, so all is compared at once.
pub fn overlap(one: &SlotBits, other: &SlotBits) -> bool {
    one.iter().zip(other).fold(0, |both, (one, other)| both | (one & other)) != 0
}

/// The slots in `bits`, of which there are usually few.
pub fn slots_in(bits: &SlotBits) -> impl Iterator<Item = Slot> {
    let words = bits.as_chunks::<8>().0.iter().enumerate().filter(|(_, word)| **word != [0; 8]);
    let slots = words.flat_map(|(index, _)| (64 * index..64 * index + 64).filter_map(|slot| Slot::new(slot as u16)));
    slots.filter(|slot| has_slot(bits, *slot))
}

/// Returns the bitmap of these slots.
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
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            arrived: BTreeMap::new(),
            whole: BTreeMap::new(),
            version: 0,
        }
    }
}

impl SlotMap {
    /// Returns who owns `slot`.
    pub fn owner(&self, slot: Slot) -> Option<NodeIx> {
        let owner = self.owners[slot.index()];
        (owner != NO_NODE).then_some(NodeIx(owner))
    }

    pub(super) fn phase(&self, slot: Slot, me: NodeIx) -> Phase {
        let is_importing = self.importing.contains_key(&slot);
        match (self.owner(slot), self.arrived_from(slot)) {
            (None, _) => Phase::Unassigned,
            (Some(owner), _) if owner != me && is_importing => Phase::Importing,
            (Some(owner), _) if owner != me => Phase::Remote(owner),
            (_, Some(source)) => Phase::Arrived(source),
            _ if is_importing || self.migrating.contains_key(&slot) => Phase::Migrating,
            _ => Phase::Owned,
        }
    }

    /// Makes `owner` the owner of `slot`, whoever had it.
    pub fn assign(&mut self, slot: Slot, owner: NodeIx) {
        self.unassign(slot);
        self.runs.take();
        self.owners[slot.index()] = owner.0;
        if self.owned.len() <= owner.index() {
            self.owned.resize(owner.index() + 1, None);
        }
        let none = || Owned { count: 0, bits: Box::new(*NO_SLOTS) };
        let owned = self.owned[owner.index()].get_or_insert_with(none);
        owned.count += 1;
        owned.bits[slot.index() / 8] |= bit_of(slot);
    }

    /// Leaves `slot` without an owner.
    pub fn unassign(&mut self, slot: Slot) {
        let Some(owner) = self.owner(slot) else { return };
        self.runs.take();
        self.owners[slot.index()] = NO_NODE;
        self.settle(slot);
        self.set_claimed(slot, true);
        let entry = &mut self.owned[owner.index()];
        let owned = entry.as_mut().expect("an owner of a slot is counted");
        owned.count -= 1;
        owned.bits[slot.index() / 8] &= !bit_of(slot);
        if owned.count == 0 {
            *entry = None;
        }
    }

    /// Leaves every slot of `owner` without one.
    pub fn unassign_all_of(&mut self, owner: NodeIx) {
        for slot in Slot::all() {
            if self.owner(slot) == Some(owner) {
                self.unassign(slot);
            }
        }
    }

    /// Takes note whether the owner of `slot` still claims it.
    pub fn set_claimed(&mut self, slot: Slot, claimed: bool) {
        let byte = &mut self.disclaimed[slot.index() / 8];
        *byte = if claimed { *byte & !bit_of(slot) } else { *byte | bit_of(slot) };
    }

    /// Takes note that `owner` claims no slots but these.
    pub fn disclaim_others(&mut self, owner: NodeIx, claimed: &SlotBits) {
        let Some(Some(owned)) = self.owned.get(owner.index()) else { return };
        let bytes = self.disclaimed.iter_mut().zip(owned.bits.iter()).zip(claimed);
        bytes.for_each(|((disclaimed, owned), claimed)| *disclaimed |= owned & !claimed);
    }

    /// Returns the slots that their owners claim no more.
    pub fn disclaimed(&self) -> SlotSet {
        slots_in(&self.disclaimed).collect()
    }

    /// Returns who owns `slot` and claims it.
    pub fn claimed_owner(&self, slot: Slot) -> Option<NodeIx> {
        self.owner(slot).filter(|_| !has_slot(&self.disclaimed, slot))
    }

    /// The slots that their owners have stopped claiming, as a bitmap.
    pub fn disclaimed_bits(&self) -> &SlotBits {
        &self.disclaimed
    }

    fn owned_by(&self, node: NodeIx) -> Option<&Owned> {
        self.owned.get(node.index())?.as_ref()
    }

    /// Returns how many slots `node` owns.
    pub fn count(&self, node: NodeIx) -> usize {
        self.owned_by(node).map_or(0, |owned| owned.count)
    }

    /// The slots `node` owns.
    pub fn bits(&self, node: NodeIx) -> &SlotBits {
        self.owned_by(node).map_or(NO_SLOTS, |owned| &*owned.bits)
    }

    /// The slots `node` owns and claims.
    pub fn claimed_bits(&self, node: NodeIx) -> Box<SlotBits> {
        let mut bits = Box::new(*self.bits(node));
        bits.iter_mut().zip(self.disclaimed.iter()).for_each(|(owned, disclaimed)| *owned &= !disclaimed);
        bits
    }

    /// The nodes that own slots.
    pub fn owners(&self) -> impl Iterator<Item = NodeIx> {
        let placed = self.owned.iter().enumerate();
        placed.filter(|(_, owned)| owned.is_some()).map(|(place, _)| NodeIx(place as u16))
    }

    /// Returns how many slots have an owner.
    pub fn assigned(&self) -> usize {
        self.owned.iter().flatten().map(|owned| owned.count).sum()
    }

    /// The owned slots as runs of one owner each, in slot order.
    pub fn runs(&self) -> &[Run] {
        self.runs.get_or_init(|| {
            let slot = |index: usize| Slot::new(index as u16).expect("runs are of slots");
            let mut start = 0;
            let mut runs = Vec::new();
            while let Some(&owner) = self.owners.get(start) {
                // Runs are long: most of one is passed in blocks.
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

    /// Opens `slot`, or turns it to another node.
    pub fn open(&mut self, slot: Slot, direction: Direction, other: NodeIx) {
        let changes = self.side_mut(direction).insert(slot, other) != Some(other);
        self.version += u64::from(changes);
    }

    /// Closes `slot` in one direction.
    pub fn close(&mut self, slot: Slot, direction: Direction) {
        let changes = self.side_mut(direction).remove(&slot).is_some();
        self.version += u64::from(changes);
    }

    /// Takes note that `slot`, which is this node's now, has come from `source`, which may still claim it.
    pub fn arrive(&mut self, slot: Slot, source: NodeIx) {
        if self.settle_whole(slot) {
            return self.arrive_whole([slot], source);
        }
        let changes = self.arrived.insert(slot, source) != Some(source);
        self.version += u64::from(changes);
    }

    /// The same for slots that have come as a whole: see `handover.rs`.
    pub fn arrive_whole(&mut self, slots: impl IntoIterator<Item = Slot>, source: NodeIx) {
        let mut slots = slots.into_iter().peekable();
        if slots.peek().is_some() {
            let arrived = self.whole.entry(source).or_default();
            slots.for_each(|slot| _ = arrived.insert(slot));
        }
    }

    /// Takes note that the source of `slot` has let go of it.
    pub fn settle(&mut self, slot: Slot) {
        self.settle_whole(slot);
        self.version += u64::from(self.arrived.remove(&slot).is_some());
    }

    fn settle_whole(&mut self, slot: Slot) -> bool {
        let Some((&source, slots)) = self.whole.iter_mut().find(|(_, slots)| slots.has(slot)) else { return false };
        slots.remove(slot);
        if slots.is_empty() {
            self.whole.remove(&source);
        }
        true
    }

    /// The slots that have arrived and may still be claimed by where they came from.
    pub fn arrivals(&self) -> impl Iterator<Item = (Slot, NodeIx)> {
        let whole = self.arrivals_as_whole().flat_map(|(source, slots)| slots.iter().map(move |slot| (slot, source)));
        self.arrivals_by_hand().chain(whole)
    }

    /// Those of them that have come as a whole, by where they came from.
    pub fn arrivals_as_whole(&self) -> impl Iterator<Item = (NodeIx, &SlotSet)> {
        self.whole.iter().map(|(source, slots)| (*source, slots))
    }

    /// Those of them that have come key by key, in slot order.
    pub fn arrivals_by_hand(&self) -> impl Iterator<Item = (Slot, NodeIx)> {
        self.arrived.iter().map(|(slot, node)| (*slot, *node))
    }

    /// The nodes from which any have come.
    pub fn sources(&self) -> BTreeSet<NodeIx> {
        self.arrived.values().chain(self.whole.keys()).copied().collect()
    }

    /// Returns whence `slot` has come, if its source may still claim it.
    pub fn arrived_from(&self, slot: Slot) -> Option<NodeIx> {
        let whole = || self.arrivals_as_whole().find(|(_, slots)| slots.has(slot)).map(|(source, _)| source);
        self.arrived.get(&slot).copied().or_else(whole)
    }

    /// Closes every slot.
    pub fn close_all(&mut self) {
        self.retain_open(|_| false);
    }

    /// Open slots that come from `old` or go to it come from `new` or go to it. Returns whether there are any.
    pub fn redirect(&mut self, old: NodeIx, new: NodeIx) -> bool {
        let all = self.migrating.values_mut().chain(self.importing.values_mut()).chain(self.arrived.values_mut());
        let count = all.filter(|other| **other == old).map(|other| *other = new).count();
        self.version += count as u64;
        let whole = self.whole.remove(&old);
        whole.iter().for_each(|slots| self.arrive_whole(slots.iter(), new));
        count > 0 || whole.is_some()
    }

    /// Returns how often open slots have changed so far: as long as it is the same, they are.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The other node of `slot`, if it is open in `direction`.
    pub fn opened(&self, slot: Slot, direction: Direction) -> Option<NodeIx> {
        self.side(direction).get(&slot).copied()
    }

    /// The slots open in `direction`, in slot order.
    pub fn all_open(&self, direction: Direction) -> impl Iterator<Item = (Slot, NodeIx)> {
        self.side(direction).iter().map(|(slot, node)| (*slot, *node))
    }

    /// Erases every trace of `node`.
    pub fn forget(&mut self, node: NodeIx) {
        self.unassign_all_of(node);
        self.retain_open(|other| other != node);
    }

    fn retain_open(&mut self, wanted: impl Fn(NodeIx) -> bool) {
        for open in [&mut self.migrating, &mut self.importing, &mut self.arrived] {
            let before = open.len();
            open.retain(|_, other| wanted(*other));
            self.version += (before - open.len()) as u64;
        }
        self.whole.retain(|source, _| wanted(*source));
    }

    fn side(&self, direction: Direction) -> &BTreeMap<Slot, NodeIx> {
        match direction {
            Direction::Migrating => &self.migrating,
            Direction::Importing => &self.importing,
        }
    }

    fn side_mut(&mut self, direction: Direction) -> &mut BTreeMap<Slot, NodeIx> {
        match direction {
            Direction::Migrating => &mut self.migrating,
            Direction::Importing => &mut self.importing,
        }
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
    fn a_forgotten_node_owns_nothing_and_opens_nothing() {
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
