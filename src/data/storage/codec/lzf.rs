//! An LZF compressor for snapshots. The library's clears 256 KiB for each string, and is slow on long matches and on random data.
//!
//! ```text
//! 000LLLLL bytes...              L + 1 literal bytes
//! LLLDDDDD [more] DDDDDDDD       L + 2 bytes from D + 1 bytes back; `more` is added if L is 7
//! ```

const WINDOW: usize = 1 << 13;
const MAX_LITERAL: usize = 32;
const MAX_MATCH: usize = 264;
const TABLE_BITS: u32 = 13;
/// After each this many positions without a match, the search takes longer steps.
const MISSES_PER_STEP: usize = 64;

/// Appends the compressed form of `text`. It is at most a 32nd longer.
pub fn compress(text: &[u8], out: &mut Vec<u8>) {
    // The low bits of the last position of each hash.
    let mut table = [0_u16; 1 << TABLE_BITS];
    let (mut at, mut written, mut misses) = (0, 0, 0);
    let triple_at = |at: usize| text.get(at..)?.first_chunk().map(|bytes| u32::from_le_bytes(*bytes) << 8);
    let hash = |triple: u32| (triple.wrapping_mul(0x9e37_79b1) >> (32 - TABLE_BITS)) as usize;
    while let Some(triple) = triple_at(at) {
        let last = std::mem::replace(&mut table[hash(triple)], at as u16);
        let distance = usize::from((at as u16).wrapping_sub(last));
        if !(1..=WINDOW).contains(&distance) || triple_at(at - distance) != Some(triple) {
            (at, misses) = (at + 1 + (misses / MISSES_PER_STEP).min(MAX_LITERAL), misses + 1);
            continue;
        }
        put_literals(&text[written..at], out);
        let length = common_prefix(&text[at - distance..], &text[at..text.len().min(at + MAX_MATCH)]);
        let [high, low] = (distance as u16 - 1).to_be_bytes();
        match length - 2 {
            short @ ..7 => out.extend([(short as u8) << 5 | high, low]),
            long => out.extend([7 << 5 | high, (long - 7) as u8, low]),
        }
        (at, written, misses) = (at + length, at + length, 0);
        // Later matches may start at the end of this one.
        for start in at - 2..at {
            triple_at(start).into_iter().for_each(|triple| table[hash(triple)] = start as u16);
        }
    }
    put_literals(&text[written..], out);
}

#[inline]
fn put_literals(bytes: &[u8], out: &mut Vec<u8>) {
    for run in bytes.chunks(MAX_LITERAL) {
        out.push(run.len() as u8 - 1);
        out.extend_from_slice(run);
    }
}

#[inline]
fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    let mut length = 0;
    for (one, other) in one.as_chunks().0.iter().zip(other.as_chunks().0) {
        match u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other) {
            0 => length += 8,
            difference => return length + difference.trailing_zeros() as usize / 8,
        }
    }
    length + one[length..].iter().zip(&other[length..]).take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_library_decompresses_it(runs in prop::collection::vec((prop::collection::vec(0..9_u8, 1..50), 1..400_usize), 1..30)) {
            let (text, mut out) = (Vec::from_iter(runs.iter().map(|(run, count)| run.repeat(*count))).concat(), Vec::new());
            super::compress(&text, &mut out);
            prop_assert!(out.len() < 100 * runs.len() + text.len() / 10);
            prop_assert!(lzf_rust::decompress_into_vec(&out, text.len()).unwrap() == text);
        }
    }
}
