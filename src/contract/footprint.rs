//! What logged commands depend on, so that the sequencer can restore each client's order in a round that has run late.
//!
//! A footprint is stored in a batch as *notes*: [`LogPart::At`] parts whose stamp has the highest bit, which no real stamp has. It
//! applies up to the next footprint or real place.

use crate::log::{LogPart, Place};
use coreslot_base::ids::{ClientRef, CoreId};

/// The note that starts a footprint. The rest of its stamp is the client, and its order is the set of the first 64 stores.
const HEAD: u64 = 0b11 << 62;
/// The notes that can follow, each with its value as the order.
const HIGH_STORES: u64 = 1 << 63;
const DUE_STAMP: u64 = HIGH_STORES + 1;
const DUE_ORDER: u64 = HIGH_STORES + 2;
const DUE_STEP: u64 = HIGH_STORES + 3;

/// The client and the stores of consecutive commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Footprint {
    /// A result of [`Footprint::client_number`], or 0 if there is no client.
    pub client: u64,
    /// The bit set of the stores that the commands use. Commands without a common store must commute.
    pub stores: u128,
    /// The place and step at which the commands were due, if they have got a later place.
    pub due: Option<(Place, u64)>,
}

impl Footprint {
    /// The footprint of commands without notes. They keep their order with all commands that use a store.
    pub const UNKNOWN: Footprint = Footprint { client: 0, stores: u128::MAX, due: None };

    /// Returns a number for a client of `core`, which differs from those of all recent clients.
    #[inline]
    pub fn client_number(core: CoreId, client: ClientRef) -> u64 {
        1 << 61 | u64::from(client.generation & 0xf_ffff) << 40 | u64::from(core.0) << 32 | u64::from(client.index.0)
    }

    /// Returns whether `place` is a note.
    #[inline]
    pub fn is_note(place: Place) -> bool {
        place.stamp >= HIGH_STORES
    }

    /// Returns whether `place` is the first note of a footprint.
    #[inline]
    pub fn starts_at(place: Place) -> bool {
        place.stamp >= HEAD
    }

    /// Appends the notes.
    #[inline]
    pub fn write(&self, parts: &mut Vec<LogPart>) {
        let mut note = |stamp, order| parts.push(LogPart::At(Place { stamp, order }));
        note(HEAD | self.client, self.stores as u64);
        if self.stores >> 64 != 0 {
            note(HIGH_STORES, (self.stores >> 64) as u64);
        }
        if let Some((place, step)) = self.due {
            note(DUE_STAMP, place.stamp);
            note(DUE_ORDER, place.order);
            note(DUE_STEP, step);
        }
    }

    /// Reads the footprint with which `parts` start.
    pub fn read(parts: &[LogPart]) -> Footprint {
        let mut places = parts.iter().map_while(|part| if let LogPart::At(place) = part { Some(*place) } else { None });
        let Some(head) = places.next().filter(|place| Footprint::starts_at(*place)) else { return Footprint::UNKNOWN };
        let mut footprint = Footprint { client: head.stamp & !HEAD, stores: head.order.into(), due: None };
        let mut due = Place::default();
        for Place { stamp: kind, order: value } in places {
            match kind {
                HIGH_STORES => footprint.stores |= u128::from(value) << 64,
                DUE_STAMP => due.stamp = value,
                DUE_ORDER => due.order = value,
                DUE_STEP => footprint.due = Some((due, value)),
                _ => break,
            }
        }
        footprint
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::ids::ClientSlot;

    #[test]
    fn notes_keep_the_whole_footprint() {
        let last =
            Footprint::client_number(CoreId(127), ClientRef { index: ClientSlot(u32::MAX), generation: u32::MAX });
        for (client, stores, due) in [(0, 0, None), (last, 1 << 127 | 1, Some((Place::behind(7), 3)))] {
            let footprint = Footprint { client, stores, due };
            let mut parts = Vec::new();
            footprint.write(&mut parts);
            Footprint::UNKNOWN.write(&mut parts);
            assert_eq!(Footprint::read(&parts), footprint);
        }
        assert_eq!(Footprint::read(&[]), Footprint::UNKNOWN);
    }
}
