//! LZF for snapshots and lists. The library clears 256 KiB for each string that it compresses, and copies repeated text byte by byte.
//!
//! ```text
//! 000LLLLL bytes...              L + 1 literal bytes
//! LLLDDDDD [more] DDDDDDDD       L + 2 bytes from D + 1 bytes back; `more` is added if L is 7
//! ```

const WINDOW: usize = 1 << 13;
const MAX_LITERAL: usize = 32;
const MAX_MATCH: usize = 264;
/// Matches up to this length are copied in one move.
const SHORT_MATCH: usize = 16;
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

/// Returns the `length` bytes that `packed` encodes, or `None` if it is invalid.
pub fn decompress(mut packed: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut out = vec![0; length];
    let mut at = 0;
    while let Some(&control) = packed.split_off_first() {
        let control = usize::from(control);
        if control < MAX_LITERAL {
            // A copy of fixed size needs no call. Later items overwrite the surplus.
            match out.get_mut(at..)?.first_chunk_mut::<MAX_LITERAL>().zip(packed.first_chunk()) {
                Some((to, from)) => *to = *from,
                None => out.get_mut(at..=at + control)?.copy_from_slice(packed.get(..=control)?),
            }
            packed = &packed[control + 1..];
            at += control + 1;
            continue;
        }
        let more = if control >> 5 == 7 { usize::from(*packed.split_off_first()?) } else { 0 };
        let count = (control >> 5) + more + 2;
        let distance = ((control & 31) << 8 | usize::from(*packed.split_off_first()?)) + 1;
        let from = at.checked_sub(distance)?;
        let end = Some(at + count).filter(|end| *end <= length)?;
        if count <= distance.min(SHORT_MATCH) && at + SHORT_MATCH <= length {
            out.copy_within(from..from + SHORT_MATCH, at);
        } else if distance == 1 {
            let byte = out[from];
            out[at..end].fill(byte);
        } else {
            // A match can overlap itself. Each copy doubles the repeated part.
            while at < end {
                let step = (at - from).min(end - at);
                out.copy_within(from..from + step, at);
                at += step;
            }
        }
        at = end;
    }
    (at == length).then_some(out)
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
            prop_assert!(super::decompress(&out, text.len()) == Some(text));
        }

        #[test]
        fn damaged_input_gives_the_result_of_the_library(
            text in prop::collection::vec(0..3_u8, 1..300),
            damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
            cut in 0..3_usize,
        ) {
            let mut packed = Vec::new();
            super::compress(&text, &mut packed);
            damage.into_iter().for_each(|(at, byte)| *at.get_mut(&mut packed) = byte);
            packed.truncate(packed.len() - cut);
            for length in text.len().saturating_sub(9)..text.len() + 9 {
                prop_assert_eq!(super::decompress(&packed, length), lzf_rust::decompress_into_vec(&packed, length).ok());
            }
        }
    }
}
