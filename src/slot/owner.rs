//! Assigns slots to this node's data cores.
//!
//! A node gains and loses slots in ranges, so slots are assigned to cores round-robin, in *stripes* of a few consecutive slots.
//! Whichever ranges the node serves, every core then has work, and no slot has to move between cores. In a store's directory
//! of hash tables, one stripe's elements fit in one cache line.

use super::Slot;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::{MAX_CORES, SLOTS};
use std::ops::Range;
use std::sync::Arc;

/// The number of consecutive slots assigned to one core.
const STRIPE: usize = 4;

/// The default stripe size with per-core ports. It is larger because each stripe is advertised to clients as a separate range.
pub(crate) const STRIPE_WITH_PORTS: usize = 128;

/// The per-core ports of a node, which all nodes advertise to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CorePorts {
    /// The plaintext and TLS ports of core 0, or 0 if disabled.
    pub bases: [u16; 2],
    /// The number of data cores.
    pub cores: u8,
}

impl CorePorts {
    /// Returns whether per-core ports exist for the transport that `tls` selects.
    pub fn has_kind(self, tls: bool) -> bool {
        self.bases[usize::from(tls)] != 0
    }

    /// Returns the TLS or plaintext port of the core that owns `slot` by default, if it has one.
    pub fn port_of(self, slot: Slot, tls: bool) -> Option<u16> {
        let core = (slot.index() / STRIPE_WITH_PORTS).checked_rem(self.cores.into())?;
        self.bases[usize::from(tls)].checked_add(core as u16).filter(|_| self.has_kind(tls))
    }

    /// Returns the last slot of the contiguous range that has the same port as `slot`.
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
    /// Creates the map for `cores` data cores. `core_ports` is true if each core has its own port.
    pub fn new(cores: usize, core_ports: bool) -> OwnerMap {
        let mut map = OwnerMap::striped(cores, if core_ports { STRIPE_WITH_PORTS } else { STRIPE });
        // If the core count is a multiple of four, round-robin picks the owner directly from two bits of the CRC. Those bits are
        // correlated for numbered hash tags (`q:0`, `q:1`, ...), so some cores would get 45% more than their share. Shuffle the
        // stripes to prevent that. With per-core ports the map cannot be shuffled, because other nodes compute it too.
        if !core_ports && cores.is_multiple_of(4) {
            for (group, owners) in (0_u64..).zip(Arc::make_mut(&mut map.owners).as_chunks_mut::<{ 4 * STRIPE }>().0) {
                let mix = |bits: u64| (bits ^ bits >> 32).wrapping_mul(0x9E37_79B9_7F4A_7C15);
                // The rotation is independent of the core count, so that doubling the count moves only half of the slots.
                owners.rotate_left(((mix(mix(group)) >> 32) as usize & 2) * STRIPE);
            }
        }
        map
    }

    /// Creates a map with one contiguous range per core, all of nearly equal size.
    pub fn even(cores: usize) -> OwnerMap {
        OwnerMap::striped(cores, SLOTS.div_ceil(cores))
    }

    fn striped(cores: usize, stripe: usize) -> OwnerMap {
        assert!((1..=MAX_CORES).contains(&cores));
        OwnerMap { owners: Arc::new(std::array::from_fn(|slot| (slot / stripe % cores) as u8)), cores, active: cores }
    }

    /// The owner of a slot.
    #[inline(always)]
    pub fn of(&self, slot: Slot) -> CoreId {
        CoreId(self.owners[slot.index()])
    }

    /// Iterates over the owners of all slots, in slot order.
    pub fn all(&self) -> impl Iterator<Item = CoreId> {
        self.owners.iter().map(|owner| CoreId(*owner))
    }

    /// Returns the distinct owners of `slots`, in ascending order.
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

    /// Returns the number of active cores. These have the lowest IDs, and are assigned slots and new clients.
    pub fn active(&self) -> usize {
        self.active
    }

    /// Sets how many cores there are, and how many of them are [`active`](OwnerMap::active).
    pub fn set_cores(&mut self, cores: usize, active: usize) {
        (self.cores, self.active) = (cores, active.min(cores));
    }

    /// Assigns a slot to a core. Existing clones are unaffected.
    pub fn give(&mut self, slot: Slot, core: CoreId) {
        Arc::make_mut(&mut self.owners)[slot.index()] = core.0;
    }

    pub(crate) fn give_range(&mut self, slots: Range<usize>, core: CoreId) {
        Arc::make_mut(&mut self.owners)[slots].fill(core.0);
    }

    /// Returns the next slot that has a different owner, or 16384 if there is none.
    pub fn end_of_run(&self, slot: Slot) -> usize {
        slot.index() + self.owners[slot.index()..].iter().take_while(|owner| **owner == self.of(slot).0).count()
    }

    /// Iterates over the ranges of consecutive slots that have the same owner, in slot order.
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
    fn node_ranges_spread_evenly_over_cores() {
        let clusters = [(1, STRIPE), (3, STRIPE), (3, STRIPE_WITH_PORTS), (100, STRIPE)];
        for (nodes, stripe) in clusters {
            for cores in 1..=8 {
                let map = OwnerMap::striped(cores, stripe);
                for node in 0..nodes {
                    let shares = shares(&map, SLOTS * node / nodes..SLOTS * (node + 1) / nodes);
                    let (min, max) = (shares.iter().min().unwrap(), shares.iter().max().unwrap());
                    assert!(max - min <= stripe, "{cores} cores of one of {nodes} nodes: {shares:?}");
                }
            }
        }
    }
}
