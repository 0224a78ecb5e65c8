//! The command table, assembled from the group files at compile time.

use super::Spec;
use super::groups::{GROUPS, Group};

/// The number of top-level commands. Their IDs are lower than all subcommand IDs.
pub const TOP_LEVEL: usize = count(false);
/// The number of commands and subcommands, and the exclusive upper bound of [`Spec::id`].
pub const COUNT: usize = count(true);

const fn count(with_subcommands: bool) -> usize {
    let (mut count, mut g) = (0, 0);
    while g < GROUPS.len() {
        let mut r = 0;
        while r < GROUPS[g].rows.len() {
            count += 1 + if with_subcommands { GROUPS[g].rows[r].subcommands.len() } else { 0 };
            r += 1;
        }
        g += 1;
    }
    count
}

static TABLE: [Spec; COUNT] = build();

const fn build() -> [Spec; COUNT] {
    let first = Spec::new(&GROUPS[0].rows[0], &GROUPS[0].docs[0], GROUPS[0].name, 0);
    let mut table = [first; COUNT];
    let (mut top, mut sub, mut g) = (0, TOP_LEVEL, 0);
    while g < GROUPS.len() {
        let Group { name, rows, docs } = GROUPS[g];
        assert!(rows.len() == docs.len(), "every command of a group is documented");
        let mut r = 0;
        while r < rows.len() {
            let (row, doc) = (&rows[r], &docs[r]);
            table[top] = Spec::new(row, doc, name, top).with_subcommands(sub);
            assert!(row.subcommands.len() == doc.subcommands.len(), "every subcommand is documented");
            let mut s = 0;
            while s < row.subcommands.len() {
                table[sub] = Spec::new(&row.subcommands[s], &doc.subcommands[s], name, sub).with_container(&table[top]);
                sub += 1;
                s += 1;
            }
            top += 1;
            r += 1;
        }
        g += 1;
    }
    table
}

/// Returns all top-level commands.
pub fn commands() -> &'static [Spec] {
    &TABLE[..TOP_LEVEL]
}

/// Returns all commands and subcommands, indexed by ID.
pub fn all() -> &'static [Spec] {
    &TABLE
}

/// Looks up a top-level command, ignoring case. For subcommands, use [`Spec::subcommand`].
#[inline]
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    let folded = Folded::of(name)?;
    let mut bucket = folded.bucket();
    loop {
        let spec = TABLE.get(usize::from(INDEX[bucket]))?;
        if spec.folded == folded {
            return Some(spec);
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

/// Looks up a command or subcommand by its full name (`get`, `config|get`), ignoring case.
pub fn find_full(name: &[u8]) -> Option<&'static Spec> {
    match memchr::memchr(b'|', name) {
        Some(bar) => find(&name[..bar])?.subcommand(&name[bar + 1..]),
        None => find(name),
    }
}

/// A lower-cased name of up to 24 bytes, packed into three `u64`s for fast comparison and hashing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Folded {
    words: [u64; 3],
    length: u8,
}

impl Folded {
    /// Folds `name`, or returns `None` if it is too long to be a command name.
    #[inline]
    pub(super) const fn of(name: &[u8]) -> Option<Folded> {
        let length = name.len() as u8;
        // Fast path: most names fit in one `u64`.
        if name.len() <= 8 {
            return Some(Folded { words: [lower(word(name)), 0, 0], length });
        }
        let (head, rest) = name.split_at(8);
        let (middle, tail) = rest.split_at(if rest.len() < 8 { rest.len() } else { 8 });
        if tail.len() > 8 {
            return None;
        }
        Some(Folded { words: [lower(word(head)), lower(word(middle)), lower(word(tail))], length })
    }

    #[inline]
    const fn bucket(self) -> usize {
        let [a, b, c] = self.words;
        let mixed = (a ^ b.rotate_left(23) ^ c.rotate_left(41)).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        (mixed >> (64 - BUCKETS.ilog2())) as usize
    }
}

/// Loads up to 8 bytes as a little-endian `u64`. The two 4-byte loads may overlap, because ORing a byte with itself does not
/// change it.
#[inline]
const fn word(bytes: &[u8]) -> u64 {
    if let (Some(first), Some(last)) = (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        let shift = 8 * (bytes.len() - 4);
        return u32::from_le_bytes(*first) as u64 | (u32::from_le_bytes(*last) as u64) << shift;
    }
    match *bytes {
        [] => 0,
        [a] => a as u64,
        [a, b] => a as u64 | (b as u64) << 8,
        [a, b, c, ..] => a as u64 | (b as u64) << 8 | (c as u64) << 16,
    }
}

/// Converts eight ASCII bytes to lower case at once.
#[inline]
const fn lower(word: u64) -> u64 {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const HIGH: u64 = ONES * 0x80;
    // Clear each byte's high bit, so that additions cannot carry into the next byte. A byte's high bit is then set in `from_a` if
    // the byte is at least 'A', and in `beyond_z` if it is greater than 'Z'.
    let low = word & !HIGH;
    let from_a = low + ONES * (0x80 - b'A' as u64);
    let beyond_z = low + ONES * (0x7f - b'Z' as u64);
    let capitals = (from_a ^ beyond_z) & HIGH & !word;
    word | capitals >> 2
}

/// The size of `INDEX`. There are at least four buckets per command, so that most lookups need one probe.
const BUCKETS: usize = 2048;
const _: () = assert!(BUCKETS.is_power_of_two() && BUCKETS >= 4 * TOP_LEVEL);

const EMPTY: u16 = u16::MAX;

/// A hash table from command name to ID, with linear probing.
static INDEX: [u16; BUCKETS] = index();

const fn index() -> [u16; BUCKETS] {
    let table = build();
    let mut index = [EMPTY; BUCKETS];
    let mut id = 0;
    while id < TOP_LEVEL {
        let mut bucket = table[id].folded.bucket();
        while index[bucket] != EMPTY {
            bucket = (bucket + 1) % BUCKETS;
        }
        index[bucket] = id as u16;
        id += 1;
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn command_count() {
        // Commands added since Redis 7.0: hash, string and stream commands, then CLUSTERSCAN, COMMANDLOG, HOTKEYS, TRIMSLOTS and
        // WAITAOF.
        let newer = 12 + 5 + 5 + 5;
        // Newer subcommands of CLIENT, CLUSTER, COMMANDLOG, HOTKEYS, LATENCY and SCRIPT.
        let subcommands = 6 + 9 + 4 + 6 + 1 + 1;
        // JSON.*, BF.* and FT.*, then the subcommands of JSON.DEBUG.
        let (newer, subcommands) = (newer + 25 + 11 + 26, subcommands + 2);
        assert_eq!((TOP_LEVEL, COUNT), (240 + newer, 366 + newer + subcommands));
    }

    #[test]
    fn lookup_ignores_case() {
        for spec in all() {
            assert_eq!(find_full(spec.full_name().as_bytes()).map(|found| found.id), Some(spec.id));
        }
        for spec in commands() {
            assert_eq!(find(spec.name().as_bytes()).map(|found| found.id), Some(spec.id));
            assert_eq!(find(spec.name().to_ascii_uppercase().as_bytes()).map(|found| found.id), Some(spec.id));
        }
    }

    #[test]
    fn ids_are_dense_and_subcommands_link_to_their_container() {
        for (index, spec) in all().iter().enumerate() {
            assert_eq!(spec.id(), index);
            for sub in spec.subcommands() {
                assert_eq!(sub.container().map(Spec::id), Some(index));
                assert_eq!(spec.subcommand(sub.name().to_ascii_uppercase().as_bytes()).map(Spec::id), Some(sub.id()));
            }
        }
    }

    #[test]
    fn similar_names_are_not_found() {
        for name in [&b"get\0"[..], b"", b"ge", b"gett", b"config|get", b"\xe7et", b"georadiusbymember_ro_and_more"] {
            assert!(find(name).is_none(), "{name:?}");
        }
    }

    proptest! {
        #[test]
        fn folding_is_lowercasing(name in proptest::collection::vec(any::<u8>(), 0..=24)) {
            let folded = Folded::of(&name).map(|folded| folded.words);
            let mut lowered = [0; 24];
            lowered[..name.len()].copy_from_slice(&name.to_ascii_lowercase());
            let word = |at: usize| lowered[at..].first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
            prop_assert_eq!(folded.map(|words| words.map(Some)), Some([word(0), word(8), word(16)]));
        }
    }
}
