//! SCAN: iteration that tolerates changes between calls.
//!
//! ```text
//! cursor  bits 0..14: slot; 14..24: table generation; from 24: offset in the slot
//! offset  fine:   (high byte of the table's first share) * 4096 + position in the table
//!         coarse: 2^20 + (the table's first share) * 64 + line / 4
//! ```
//!
//! Cursors stay below 10^14, because Lua and PHP print numbers with 14 digits. The coarse form is needed only in a slot with hundreds
//! of thousands of keys, where a call can therefore exceed its count by a few lines.
//!
//! A table's *generation* changes whenever its entries move
//! to other positions. If it differs from the cursor's generation, the scan restarts that table. A very large slot has several
//! tables ([`split_table`](crate::store::split_table)). Sixteen bits of a key's hash, its *share*, select the table, and
//! each table covers a range of shares. If a split or merge has replaced the cursor's table, the scan restarts at the table that
//! covers the cursor's share. This skips no keys, because all lower shares have been visited. This gives Redis's guarantee: every
//! key that exists throughout the iteration is returned at least once.

use super::lookup::key_at;
use super::table::{ENTRIES_PER_LINE, TAGGED};
use super::{Handle, Store};
use coreslot_base::ids::Db;
use coreslot_base::limits::SLOTS;

const SLOT_BITS: u32 = 14;
const GENERATION_BITS: u32 = 10;
const OFFSET_SHIFT: u32 = SLOT_BITS + GENERATION_BITS;
const GENERATION_MASK: u64 = (1 << GENERATION_BITS) - 1;
/// The number of fine and of coarse offsets per table.
const FINE_STEPS: usize = 4096;
const COARSE_STEPS: usize = 64;
const LINES_PER_STEP: usize = TAGGED.div_ceil(COARSE_STEPS);
const FIRST_COARSE: usize = FINE_STEPS << u8::BITS;

const _: () = assert!(SLOTS == 1 << SLOT_BITS && TAGGED * ENTRIES_PER_LINE <= FINE_STEPS);
const _: () = assert!(((FIRST_COARSE + (COARSE_STEPS << u16::BITS)) as u64) << OFFSET_SHIFT <= 10_u64.pow(14));

/// Returns the cursor for the start of `slot`, used to continue in the next core's store.
pub fn cursor_at(slot: usize) -> u64 {
    slot as u64
}

/// Returns a cursor's slot, which determines the store that continues the scan.
pub fn slot_of_cursor(cursor: u64) -> usize {
    cursor as usize & (SLOTS - 1)
}

/// The range that one scan call visits.
pub struct Stretch {
    /// The starting cursor.
    pub cursor: u64,
    /// The end slot, exclusive.
    pub end: usize,
    /// The approximate number of keys to visit.
    pub count: usize,
}

impl Store {
    /// Visits the live keys in a range and adds expired ones to `expired`. Returns the next cursor, or 0 at the end of the range.
    pub fn scan(
        &self,
        db: Db,
        Stretch { cursor, end, count }: Stretch,
        now: u64,
        expired: &mut Vec<Handle>,
        mut visit: impl FnMut(&[u8], Handle),
    ) -> u64 {
        let (database, memory) = (&self.databases[db.index()], self.arena.memory());
        let mut start = Position::read(cursor);
        let mut seen = 0;
        while let Some(slot) = database.next_slot(start.slot).filter(|&slot| slot < end) {
            if self.is_hidden(slot) {
                start = Position { slot: slot + 1, share: 0, generation: 0, line: 0, place: 0 };
                continue;
            }
            self.prefetch_after(db, slot, count.saturating_sub(seen));
            for (share, table) in database.slot_tables(slot, if slot == start.slot { start.share } else { 0 }) {
                let generation = u64::from(table.generation()) & GENERATION_MASK;
                if (slot, share, generation) != (start.slot, start.share, start.generation) {
                    start = Position { slot, share, generation, line: 0, place: 0 };
                }
                for line in start.line..table.lines() {
                    let first = start.place;
                    if line + 1 < table.lines() && seen + ENTRIES_PER_LINE < count {
                        table.in_line(memory, line + 1).for_each(|(_, handle)| self.prefetch_handle(handle));
                    }
                    for (place, handle) in table.in_line(memory, line).filter(|&(place, _)| place >= first) {
                        if seen >= count.max(1)
                            && let Some(cursor) = (Position { line, ..start }).cursor()
                        {
                            return cursor;
                        }
                        start.place = place + 1;
                        seen += 1;
                        if self.is_live(handle, now) {
                            visit(key_at(memory, &self.long_keys, handle), self.handle(handle));
                        } else {
                            expired.push(self.handle(handle));
                        }
                    }
                    start.place = 0;
                }
            }
            start = Position { slot: slot + 1, share: 0, generation: 0, line: 0, place: 0 };
        }
        0
    }

    /// Prefetches the first entries of the slot after `slot`, if a scan of `left` more keys gets there.
    #[inline]
    fn prefetch_after(&self, db: Db, slot: usize, left: usize) {
        let database = &self.databases[db.index()];
        if database.slot_len(slot) < left
            && let Some(table) = database.slot(slot + 1).filter(|table| table.parts().is_none() && table.lines() > 0)
        {
            table.in_line(self.arena.memory(), 0).for_each(|(_, handle)| self.prefetch_handle(handle));
        }
    }
}

/// A decoded cursor.
#[derive(Clone, Copy)]
struct Position {
    slot: usize,
    share: u16,
    generation: u64,
    line: usize,
    place: usize,
}

impl Position {
    fn read(cursor: u64) -> Position {
        let offset = (cursor >> OFFSET_SHIFT) as usize;
        let (share, position) = match offset.checked_sub(FIRST_COARSE) {
            None => ((offset / FINE_STEPS) << u8::BITS, offset % FINE_STEPS),
            Some(coarse) => (coarse / COARSE_STEPS, coarse % COARSE_STEPS * LINES_PER_STEP * ENTRIES_PER_LINE),
        };
        Position {
            slot: slot_of_cursor(cursor),
            share: share as u16,
            generation: cursor >> SLOT_BITS & GENERATION_MASK,
            line: position / ENTRIES_PER_LINE,
            place: position % ENTRIES_PER_LINE,
        }
    }

    /// Returns `None` if the scan cannot stop here: between two coarse steps, or far into a table that hash collisions have enlarged.
    fn cursor(self) -> Option<u64> {
        let position = self.line * ENTRIES_PER_LINE + self.place;
        let offset = match self.share.to_be_bytes() {
            [high, 0] if position < FINE_STEPS => usize::from(high) * FINE_STEPS + position,
            _ if self.line < TAGGED && position.is_multiple_of(LINES_PER_STEP * ENTRIES_PER_LINE) => {
                FIRST_COARSE + usize::from(self.share) * COARSE_STEPS + self.line / LINES_PER_STEP
            }
            _ => return None,
        };
        // Never 0: at least one key has been visited, so the slot, share or position has advanced.
        Some((offset as u64) << OFFSET_SHIFT | self.generation << SLOT_BITS | self.slot as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Deadline;
    use super::super::model_tests::store;
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn scan_visits_stable_keys_during_resizes() {
        let (mut store, hasher) = store(1);
        // Put all keys in one slot, so that its table is rebuilt during the iteration, both when growing and when shrinking.
        let name = |number: usize| format!("{{tag}}{number}").into_bytes();
        (0..300).for_each(|number| {
            _ = store.set_string(Db(0), &hasher.key(&name(number)), b"", Deadline::Clear, 1);
        });
        for grow in [true, false] {
            let (mut seen, mut cursor, mut next) = (HashSet::new(), 0, 300);
            loop {
                cursor = store.scan(Db(0), Stretch { cursor, end: SLOTS, count: 7 }, 1, &mut Vec::new(), |key, _| {
                    _ = seen.insert(key.to_vec())
                });
                if cursor == 0 {
                    break;
                }
                for _ in 0..20 {
                    if grow && next < 3000 {
                        store.set_string(Db(0), &hasher.key(&name(next)), b"", Deadline::Clear, 1);
                        next += 1;
                    } else if !grow && next < 3000 {
                        store.remove(Db(0), &hasher.key(&name(next)), 1);
                        next += 1;
                    }
                }
            }
            assert!((0..300).all(|number| seen.contains(&name(number))), "grow: {grow}");
        }
    }

    #[test]
    fn scan_visits_each_key_once_across_ranges() {
        let (mut store, hasher) = store(1);
        for number in 0..500 {
            store.set_string(Db(0), &hasher.key(format!("{number}").as_bytes()), b"", Deadline::Clear, 1);
        }
        let mut seen = Vec::new();
        for (start, end) in [(0, 5000), (5000, 10_000), (10_000, SLOTS)] {
            let mut cursor = cursor_at(start);
            loop {
                cursor = store.scan(Db(0), Stretch { cursor, end, count: 10 }, 1, &mut Vec::new(), |key, _| {
                    seen.push(key.to_vec())
                });
                if cursor == 0 {
                    break;
                }
                assert!(cursor < 10_u64.pow(14) && (start..end).contains(&slot_of_cursor(cursor)));
            }
        }
        assert_eq!(seen.len(), 500);
        assert_eq!(seen.into_iter().collect::<HashSet<_>>().len(), 500);
    }

    #[test]
    #[cfg_attr(miri, ignore = "too many keys")]
    fn cursors_of_a_very_large_slot_have_14_digits() {
        let (mut store, hasher) = store(1);
        // Keys with similar shares give the narrow tables of a very large slot.
        let names = (0..).map(|number| format!("{{tag}}{number}").into_bytes());
        let is_similar = |name: &Vec<u8>| crate::store::split_table::share(hasher.key(name).hash) >= 0xff00;
        let mut left: HashSet<_> = names.filter(is_similar).take(3000).collect();
        left.iter().for_each(|name| _ = store.set_string(Db(0), &hasher.key(name), b"", Deadline::Clear, 1));
        let mut cursor = 0;
        let mut largest = 0;
        while !left.is_empty() {
            let before = left.len();
            let stretch = Stretch { cursor, end: SLOTS, count: 3 };
            cursor = store.scan(Db(0), stretch, 1, &mut Vec::new(), |key, _| assert!(left.remove(key)));
            assert!((1..200).contains(&(before - left.len())));
            largest = largest.max(cursor);
        }
        assert!(cursor == 0 && ((FIRST_COARSE as u64) << OFFSET_SHIFT..10_u64.pow(14)).contains(&largest));
    }

    #[test]
    fn arbitrary_cursor_is_accepted() {
        let (mut store, hasher) = store(1);
        store.set_string(Db(0), &hasher.key(b"k"), b"", Deadline::Clear, 1);
        for cursor in [1, u64::MAX, 1 << 53, (1 << 53) - 1, u64::MAX << 14 | hasher.key(b"k").slot.index() as u64] {
            assert_eq!(
                store.scan(Db(0), Stretch { cursor, end: SLOTS, count: usize::MAX }, 1, &mut Vec::new(), |_, _| {}),
                0
            );
        }
    }
}
