//! Skips entries. Each step normally waits for the load of the previous entry's size. Within a run of equally long entries, a
//! predicted branch replaces that dependency, so the loads overlap.

use super::Listpack;

/// The distance up to which a search for runs would cost more than it saves.
const NEARBY: usize = 16;

impl Listpack {
    /// Returns the offset that is `count` entries after `at`.
    #[inline]
    pub(super) fn skip_forward(&self, mut at: usize, mut count: usize) -> usize {
        let bytes = self.as_bytes();
        let head = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        while count > NEARBY {
            let size = self.after(at) - at;
            let first = head(at);
            // The bits of the first two bytes that determine the size, if they do.
            let mask = match bytes[at] {
                0xF0 => None,
                0xE0..0xF0 => Some(0xFFFF),
                0..0x80 => Some(0x80),
                _ => Some(0xFF),
            };
            at += size;
            count -= 1;
            while count > 0 && mask.is_some_and(|mask| (head(at) ^ first) & mask == 0) {
                at += size;
                count -= 1;
            }
        }
        (0..count).fold(at, |at, _| self.after(at))
    }

    /// Returns the offset that is `count` entries before `at`.
    #[inline]
    pub(super) fn skip_back(&self, mut at: usize, mut count: usize) -> usize {
        let bytes = self.as_bytes();
        while count > NEARBY {
            let size = at - self.before(at);
            let last = bytes[at - 1];
            at -= size;
            count -= 1;
            while count > 0 && last < 0x80 && bytes[at - 1] == last {
                at -= size;
                count -= 1;
            }
        }
        (0..count).fold(at, |at, _| self.before(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_index_is_found_across_runs(
            runs in prop::collection::vec((prop::sample::select(vec![0, 1, 3, 4, 20, 64, 126, 320, 4096, 4352]), any::<bool>(), 1..30_u8), 1..10),
        ) {
            let mut listpack = Listpack::new();
            for (length, is_number, count) in runs {
                (0..count).for_each(|it| listpack.push_back(&vec![if is_number { b'1' } else { b'a' } + it % 9; length]));
            }
            let mut place = listpack.first();
            for index in 0..listpack.len() {
                prop_assert_eq!(listpack.seek(index as i64).map(|it| it.0), place.map(|it| it.0));
                place = listpack.next(place.unwrap());
            }
        }
    }
}
