//! Chooses slots to move between cores to balance the command load.
//!
//! Each core owns slots from all over the slot range, so an imbalance comes from a few hot slots that share a core. Data cores
//! sample every [`PERIOD`]th command and the time of slower ones, and the bus core evaluates the samples each second.

use crate::sampler::PERIOD;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::SLOTS;
use coreslot_base::simulation::{RarePath, Threshold};
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use std::collections::BTreeMap;

/// Maximum moves per evaluation.
const MAX_MOVES: usize = 64;

/// The samples of all cores.
#[derive(Default)]
pub struct Balancer {
    /// Sample counts by slot. Empty until the first samples arrive.
    loads: Vec<u64>,
    /// Whether the previous evaluation found an overloaded core.
    was_uneven: bool,
}

impl Balancer {
    /// Adds a core's samples.
    pub fn add(&mut self, samples: &[Slot]) {
        self.loads.resize(SLOTS, 0);
        samples.iter().for_each(|slot| self.loads[slot.index()] += 1);
    }

    /// Returns the slot moves that would have balanced the last second's load. The list is empty unless the busiest core was more
    /// than 20% above the mean in two consecutive evaluations.
    pub fn rebalance(&mut self, owners: &OwnerMap, may_move: impl Fn(Slot) -> bool) -> Vec<(Slot, CoreId)> {
        let counts = |(slot, load): &(Slot, u64)| *load > 0 && owners.of(*slot).index() < owners.active();
        let mut loads: BTreeMap<Slot, u64> = Slot::all().zip(std::mem::take(&mut self.loads)).filter(counts).collect();
        let mut sums = vec![0; owners.active()];
        loads.iter().for_each(|(slot, load)| sums[owners.of(*slot).index()] += load);
        let mean = sums.iter().sum::<u64>() / sums.len() as u64;
        let busiest = |sums: &[u64]| (0..sums.len()).max_by_key(|core| sums[*core]).unwrap_or(0);
        let is_uneven = sums[busiest(&sums)] > ((Threshold::BusyCore.get() / PERIOD) as u64).max(mean + mean / 5);
        if !std::mem::replace(&mut self.was_uneven, is_uneven) || !is_uneven {
            return Vec::new();
        }
        // Cold slots are not worth moving.
        loads.retain(|slot, load| *load > mean / 200 && may_move(*slot));
        let mut moves = Vec::new();
        while moves.len() < MAX_MOVES {
            let (from, to) = (busiest(&sums), (0..sums.len()).min_by_key(|core| sums[*core]).unwrap_or(0));
            let gap = sums[from] - sums[to];
            // Skip a slot whose load is close to the whole gap: moving it would reverse the imbalance, and a later evaluation
            // would move the slot back.
            let fits =
                |(slot, load): &(&Slot, &u64)| owners.of(**slot).index() == from && **load + mean / 10 <= gap * 3 / 4;
            let Some((&slot, &load)) = loads.iter().filter(fits).max_by_key(|(_, load)| **load) else { break };
            loads.remove(&slot);
            (sums[from], sums[to]) = (sums[from] - load, sums[to] + load);
            RarePath::SlotBalanced.reached();
            moves.push((slot, CoreId(to as u8)));
        }
        moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs 10 evaluations on two cores, with `samples` per slot. Returns each core's slot count and the number of moves.
    fn balance(slots: &[u16], samples: usize) -> ([usize; 2], usize) {
        let slots: Vec<Slot> = slots.iter().filter_map(|slot| Slot::new(*slot)).collect();
        let (mut balancer, mut owners, mut moved) = (Balancer::default(), OwnerMap::even(2), 0);
        for _ in 0..10 {
            balancer.add(&slots.repeat(samples));
            for (slot, core) in balancer.rebalance(&owners, |_| true) {
                owners.give(slot, core);
                moved += 1;
            }
        }
        ([0, 1].map(|core| slots.iter().filter(|slot| owners.of(**slot).0 == core).count()), moved)
    }

    #[test]
    fn hot_slots_spread_without_oscillating() {
        assert_eq!(balance(&[1, 2, 3, 4], 1000), ([2, 2], 2));
        assert_eq!(balance(&[1, 2, 3], 1000), ([2, 1], 1));
    }

    #[test]
    fn balanced_idle_or_single_slot_load_does_not_move() {
        assert_eq!(balance(&[1, 2, 9000, 9001], 1000).1, 0);
        assert_eq!(balance(&[1, 2, 3, 4], 10).1, 0);
        assert_eq!(balance(&[1], 10_000).1, 0);
    }
}
