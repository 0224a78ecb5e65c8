//! Which core port serves each slot of a node.
//!
//! The default is 128 stripes, which every release can compute from the core count. If those would leave cores underused, the node
//! moves as few slots as it can, and announces the boundaries to its peers.

use crate::Slot;
use crate::owner::{CorePorts, OwnerMap, STRIPE_WITH_PORTS};
use crate::set::SlotSet;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::{MAX_CORES, SLOTS};
use coreslot_base::simulation::Threshold;
use std::sync::Arc;

/// Each change adds ranges. A layout is replaced by a new one once it has this many more ranges per core.
const MAX_EXTRA_RANGES: usize = 2;

/// The first slot and the core of each range. It is empty for the default stripes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout(Option<Arc<[(u16, u8)]>>);

/// Served slots that are consecutive, except for short gaps, and their core.
type Piece<'a> = (&'a [Slot], usize);

impl Layout {
    /// Returns whether this differs from the default stripes.
    pub fn is_custom(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the port that serves `slot`, if it has a core port, and the last slot of its range.
    pub fn range_of(&self, ports: CorePorts, slot: Slot, tls: bool) -> (Option<u16>, usize) {
        let Some(ranges) = self.0.as_ref().filter(|_| ports.has_kind(tls)) else {
            return (ports.port_of(slot, tls), ports.end_of_stripe(slot, tls));
        };
        let next = ranges.partition_point(|(first, _)| *first <= slot.number());
        let (core, end) = (ranges[next - 1].1, ranges.get(next).map_or(SLOTS, |(first, _)| (*first).into()));
        (ports.bases[usize::from(tls)].checked_add(core.into()).filter(|_| core < ports.cores), end - 1)
    }

    /// Returns the owner of each slot. `cores` is the count that the layout was made for.
    pub fn owners(&self, cores: usize) -> OwnerMap {
        let mut owners = OwnerMap::new(cores, true);
        let mut end = SLOTS;
        for (first, core) in self.0.iter().flat_map(|ranges| ranges.iter().rev()) {
            owners.give_range((*first).into()..std::mem::replace(&mut end, (*first).into()), CoreId(*core));
        }
        owners
    }

    /// Returns a similar layout that spreads the `served` slots evenly.
    #[must_use]
    pub fn balanced(&self, served: &SlotSet, cores: usize) -> Layout {
        let slots = Vec::from_iter(served.iter());
        let mut adapted = pieces_of(&slots, &self.owners(cores));
        if !even_out(&mut adapted, cores) {
            return self.clone();
        }
        let mut owners = OwnerMap::new(cores, true);
        let mut fresh = pieces_of(&slots, &owners);
        even_out(&mut fresh, cores);
        for (piece, core) in if adapted.len() > fresh.len() + MAX_EXTRA_RANGES * cores { fresh } else { adapted } {
            owners.give_range(piece[0].index()..piece[piece.len() - 1].index() + 1, CoreId(core as u8));
        }
        Layout(Some(owners.ranges().map(|(range, core)| (range.start as u16, core.0)).collect()))
    }

    /// Encodes the number of ranges in 2 bytes, and then each first slot in 2 bytes and its core in 1, all big-endian.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let ranges = self.0.as_ref()?;
        let entries = ranges.iter().flat_map(|(first, core)| first.to_be_bytes().into_iter().chain([*core]));
        Some((ranges.len() as u16).to_be_bytes().into_iter().chain(entries).collect())
    }

    /// Returns the ranges as text: `FIRST_SLOT:CORE`, separated by commas.
    pub fn to_text(&self) -> Option<String> {
        Some(Vec::from_iter(self.0.as_ref()?.iter().map(|(first, core)| format!("{first}:{core}"))).join(","))
    }

    /// Reverses [`to_text`](Layout::to_text). Returns `None` if the layout is invalid for this many cores.
    pub fn from_text(text: &str, cores: usize) -> Option<Layout> {
        let range =
            |text: &str| text.split_once(':').and_then(|(first, core)| first.parse().ok().zip(core.parse().ok()));
        Layout::checked(text.split(',').map(range).collect::<Option<_>>()?, cores)
    }

    /// Reverses [`encode`](Layout::encode), and ignores padding. Returns `None` if the layout is invalid.
    pub fn decode(bytes: &[u8]) -> Option<Layout> {
        let (count, entries) = bytes.split_first_chunk()?;
        let entries = entries.get(..3 * usize::from(u16::from_be_bytes(*count)))?.as_chunks().0;
        Layout::checked(
            entries.iter().map(|&[high, low, core]| (u16::from_be_bytes([high, low]), core)).collect(),
            MAX_CORES,
        )
    }

    fn checked(ranges: Arc<[(u16, u8)]>, cores: usize) -> Option<Layout> {
        let is_valid = ranges.first()?.0 == 0
            && ranges.is_sorted_by(|one, next| one.0 < next.0)
            && ranges.iter().all(|(first, core)| usize::from(*first) < SLOTS && usize::from(*core) < cores);
        is_valid.then_some(Layout(Some(ranges)))
    }
}

fn pieces_of<'a>(slots: &'a [Slot], owners: &OwnerMap) -> Vec<Piece<'a>> {
    let is_joined =
        |one: &Slot, next: &Slot| owners.of(*one) == owners.of(*next) && next.index() - one.index() < STRIPE_WITH_PORTS;
    slots.chunk_by(is_joined).map(|piece| (piece, owners.of(piece[0]).index())).collect()
}

/// If a core has too many slots, gives each core's surplus to the emptiest ones. Returns whether it did.
fn even_out(pieces: &mut Vec<Piece<'_>>, cores: usize) -> bool {
    let mut loads = vec![0; cores];
    pieces.iter().for_each(|(piece, core)| loads[*core] += piece.len());
    let total: usize = loads.iter().sum();
    let quota = total.div_ceil(cores);
    let allowed = quota.max(total * 1000 / (1000 - Threshold::LayoutSlack.get()) / cores);
    if loads.iter().all(|load| *load <= allowed) {
        return false;
    }
    // Give up small pieces first, and pass pieces on whole if possible, because each cut adds a range.
    pieces.sort_by_key(|(piece, _)| piece.len());
    let (tolerated, mut surplus) = (quota.midpoint(allowed), Vec::new());
    for (piece, core) in pieces.iter_mut() {
        if loads[*core] > tolerated {
            let (kept, given) = piece.split_at(piece.len().saturating_sub(loads[*core] - quota));
            (*piece, loads[*core]) = (kept, loads[*core] - given.len());
            surplus.push(given);
        }
    }
    pieces.retain(|(piece, _)| !piece.is_empty());
    while let Some(piece) = surplus.pop() {
        let core = (0..cores).min_by_key(|core| loads[*core]).expect("a node has a core");
        let (taken, rest) =
            piece.split_at(if loads[core] + piece.len() <= tolerated { piece.len() } else { quota - loads[core] });
        loads[core] += taken.len();
        pieces.push((taken, core));
        surplus.extend(Some(rest).filter(|rest| !rest.is_empty()));
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots(numbers: impl Iterator<Item = usize>) -> SlotSet {
        numbers.map(|number| Slot::new(number as u16).unwrap()).collect()
    }

    /// Asserts that a layout is even, and that a peer reads the same from it. Returns its ranges.
    fn check(layout: &Layout, served: &SlotSet, cores: usize) -> usize {
        let (owners, mut loads) = (layout.owners(cores), vec![0; cores]);
        let ports = CorePorts { bases: [7000, 0], cores: cores as u8 };
        let received = layout.encode().map_or(Layout::default(), |bytes| Layout::decode(&bytes).unwrap());
        let mut ends = Vec::new();
        for slot in served.iter() {
            let (port, end) = received.range_of(ports, slot, false);
            assert_eq!(port, Some(7000 + u16::from(owners.of(slot).0)));
            loads[owners.of(slot).index()] += 1;
            ends.push(end);
        }
        let most = loads.into_iter().max().unwrap();
        assert!(most == served.len().div_ceil(cores) || served.len() * 10 >= most * cores * 9, "{cores} cores");
        ends.dedup();
        ends.len()
    }

    #[test]
    fn every_core_is_used_with_few_ranges() {
        for cores in [1, 2, 3, 7, 16, 31, 63, 64, 127, 128] {
            for served in [0..SLOTS, 5461..10923, 100..1738, 16000..16016]
                .map(slots)
                .into_iter()
                .chain([slots((0..SLOTS).step_by(3))])
            {
                assert!(check(&Layout::default().balanced(&served, cores), &served, cores) <= 128 + 2 * cores);
            }
        }
        assert!(!Layout::default().balanced(&slots(0..SLOTS), 64).is_custom());
    }

    #[test]
    fn a_slow_resharding_keeps_ranges_and_moves_few() {
        let (mut layout, mut moves) = (Layout::default().balanced(&slots(0..5461), 63), 0);
        for first in (0..1365).chain((0..1365).rev()).step_by(7) {
            let (served, before) = (slots(first..5461), layout.owners(63));
            layout = layout.balanced(&served, 63);
            let after = layout.owners(63);
            moves += served.iter().filter(|slot| before.of(*slot) != after.of(*slot)).count();
            assert!(check(&layout, &served, 63) <= 5 * 63);
        }
        assert!(moves < 4 * 2730, "{moves} moves for 2730 migrated slots");
    }

    #[test]
    fn invalid_layouts_are_rejected() {
        let invalid: [&[u8]; 6] = [
            &[0, 0],
            &[0, 2, 0, 0, 1],
            &[0, 1, 0, 1, 0],
            &[0, 1, 0, 0, 200],
            &[0, 2, 0, 0, 0, 0, 0, 1],
            &[0, 2, 0, 0, 0, 64, 0, 1],
        ];
        assert_eq!(invalid.map(Layout::decode), [const { None }; 6]);
    }
}
