//! Which data core owns which slot of this process.
//!
//! A cluster gives a node ranges of slots and takes them away again, so each core owns a little of every range: then all
//! cores have work, whatever the node serves, and no slot has to move from core to core for that. Slots are dealt out like cards, a few
//! at a time: as many as have their tables in one cache line.

use super::Slot;
use crate::base::ids::CoreId;
use crate::base::limits::{MAX_CORES, SLOTS};
use std::ops::Range;
use std::sync::Arc;

/// Slots that are dealt out at a time.
const STRIPE: usize = 4;

/// The same where cores have ports of their own: clients are told each stripe.
const STRIPE_WITH_PORTS: usize = 128;

/// The ports of a node's data cores, as all nodes tell them to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CorePorts {
    /// The port of core 0 without TLS, and with; 0: none.
    pub bases: [u16; 2],
    /// How many cores there are.
    pub cores: u8,
}

impl CorePorts {
    /// Returns whether there are ports with TLS, or without.
    pub fn has_kind(self, tls: bool) -> bool {
        self.bases[usize::from(tls)] != 0
    }

    /// Returns the port of the core that owns `slot`, if there is one of this kind.
    pub fn port_of(self, slot: Slot, tls: bool) -> Option<u16> {
        let core = (slot.index() / STRIPE_WITH_PORTS).checked_rem(self.cores.into())?;
        self.bases[usize::from(tls)].checked_add(core as u16).filter(|_| self.has_kind(tls))
    }

    /// Returns the last slot up to which all from `slot` on have its port.
    pub fn end_of_stripe(self, slot: Slot, tls: bool) -> usize {
        let stripe = if self.cores > 1 && self.port_of(slot, tls).is_some() { STRIPE_WITH_PORTS } else { SLOTS };
        (slot.index() + 1).next_multiple_of(stripe) - 1
    }
}

/// The owner of every slot. Clones share the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnerMap {
    owners: Arc<[u8; SLOTS]>,
    cores: usize,
    active: usize,
}

impl OwnerMap {
    /// The map of a node with `cores` data cores, which have ports of their own or not.
    pub fn new(cores: usize, core_ports: bool) -> OwnerMap {
        let mut map = OwnerMap::dealt(cores, if core_ports { STRIPE_WITH_PORTS } else { STRIPE });
        // With a multiple of four cores, the owner depends directly on two bits of the CRC that are correlated for numbered
        // hash tags: some cores would get 45% more than their share. Other nodes compute the owners of core ports.
        if !core_ports && cores.is_multiple_of(4) {
            for (group, owners) in (0_u64..).zip(Arc::make_mut(&mut map.owners).chunks_exact_mut(4 * STRIPE)) {
                let mix = |bits: u64| (bits ^ bits >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                // The same for every core count, so that doubling it moves only half of the slots.
                owners.rotate_left(((mix(mix(group)) >> 32) as usize & 2) * STRIPE);
            }
        }
        map
    }

    /// All slots in as many ranges of nearly the same size as there are cores.
    pub fn even(cores: usize) -> OwnerMap {
        OwnerMap::dealt(cores, SLOTS.div_ceil(cores))
    }

    fn dealt(cores: usize, stripe: usize) -> OwnerMap {
        assert!((1..=MAX_CORES).contains(&cores));
        OwnerMap { owners: Arc::new(std::array::from_fn(|slot| (slot / stripe % cores) as u8)), cores, active: cores }
    }

    /// The owner of a slot.
    #[inline(always)]
    pub fn of(&self, slot: Slot) -> CoreId {
        CoreId(self.owners[slot.index()])
    }

    /// The owner of each slot, in their order.
    pub fn all(&self) -> impl Iterator<Item = CoreId> {
        self.owners.iter().map(|owner| CoreId(*owner))
    }

    /// The owners of some slots, ascending.
    pub fn of_all(&self, slots: &[Slot]) -> Vec<CoreId> {
        let mut cores: Vec<CoreId> = slots.iter().map(|slot| self.of(*slot)).collect();
        cores.sort_unstable();
        cores.dedup();
        cores
    }

    /// All cores.
    pub fn cores(&self) -> impl Iterator<Item = CoreId> {
        (0..self.cores as u8).map(CoreId)
    }

    /// Returns how many cores are to have slots and new clients: the first ones.
    pub fn active(&self) -> usize {
        self.active
    }

    /// Sets how many cores there are, and how many of them are [`active`](OwnerMap::active).
    pub fn set_cores(&mut self, cores: usize, active: usize) {
        (self.cores, self.active) = (cores, active.min(cores));
    }

    /// Gives a slot to a core. Clones stay as they are.
    pub fn give(&mut self, slot: Slot, core: CoreId) {
        Arc::make_mut(&mut self.owners)[slot.index()] = core.0;
    }

    /// Returns the first slot behind this one that has another owner, or the number of slots.
    pub fn end_of_run(&self, slot: Slot) -> usize {
        slot.index() + self.owners[slot.index()..].iter().take_while(|owner| **owner == self.of(slot).0).count()
    }

    /// Runs of slots with the same owner, in order.
    pub fn ranges(&self) -> impl Iterator<Item = (Range<usize>, CoreId)> + '_ {
        let mut start = 0;
        self.owners.chunk_by(|a, b| a == b).map(move |run| {
            let range = start..start + run.len();
            start = range.end;
            (range, CoreId(run[0]))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of these slots each core owns.
    fn shares(map: &OwnerMap, slots: Range<usize>) -> Vec<usize> {
        map.cores().map(|core| slots.clone().filter(|&slot| map.owners[slot] == core.0).count()).collect()
    }

    #[test]
    fn numbered_hash_tags_spread_evenly() {
        for cores in (2..=12).chain([16, 32]) {
            let (map, mut tags) = (OwnerMap::new(cores, false), vec![0; cores]);
            (0..1000).for_each(|tag| tags[map.of(Slot::of_key(format!("q:{tag}").as_bytes())).index()] += 1);
            assert!(tags.iter().all(|count| count * cores < 1300), "{tags:?}");
            assert!(shares(&map, 100..300).iter().all(|share| share.abs_diff(200 / cores) <= 2 * STRIPE));
        }
    }

    #[test]
    fn doubling_the_cores_moves_half_of_the_slots() {
        for cores in [2, 4, 8, 16] {
            let [before, after] = [cores, 2 * cores].map(|cores| OwnerMap::new(cores, false));
            assert_eq!(before.all().zip(after.all()).filter(|(one, other)| one != other).count(), SLOTS / 2);
        }
    }

    #[test]
    fn every_core_has_its_share_of_whatever_the_node_serves() {
        let clusters = [(1, STRIPE), (3, STRIPE), (3, STRIPE_WITH_PORTS), (100, STRIPE)];
        for (nodes, stripe) in clusters {
            for cores in 1..=8 {
                let map = OwnerMap::dealt(cores, stripe);
                for node in 0..nodes {
                    let shares = shares(&map, SLOTS * node / nodes..SLOTS * (node + 1) / nodes);
                    let (least, most) = (shares.iter().min().unwrap(), shares.iter().max().unwrap());
                    assert!(most - least <= stripe, "{cores} cores of one of {nodes} nodes: {shares:?}");
                }
            }
        }
    }
}
