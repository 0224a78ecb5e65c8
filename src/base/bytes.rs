//! Fast paths for short byte strings such as keys and names: comparison without `memcmp`, and lowercasing without allocation.

use smallvec::SmallVec;

/// Returns whether two byte strings are equal. Compares the last bytes first, because similar keys usually differ there.
#[inline(always)]
pub fn are_equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    match one.len() {
        0 => true,
        length @ 1..4 => [length - 1, length / 2, 0].into_iter().all(|at| one[at] == other[at]),
        4..8 => have_same_ends::<4>(one, other),
        8..=16 => have_same_ends::<8>(one, other),
        17..=32 => have_same_ends::<16>(one, other),
        _ => one.last_chunk::<8>() == other.last_chunk::<8>() && one == other,
    }
}

#[inline(always)]
fn have_same_ends<const N: usize>(one: &[u8], other: &[u8]) -> bool {
    one.last_chunk::<N>() == other.last_chunk::<N>() && one.first_chunk::<N>() == other.first_chunk::<N>()
}

/// Converts a name or option to lowercase. Allocates only for long input.
#[inline]
pub fn to_lower(text: &[u8]) -> SmallVec<[u8; 64]> {
    let mut lower = SmallVec::from_slice(text);
    lower.make_ascii_lowercase();
    lower
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_difference_at_every_position() {
        for length in 0..70 {
            let text = vec![b'x'; length];
            assert!(are_equal(&text, &text.clone()) && !are_equal(&text, &vec![b'x'; length + 1]));
            for position in 0..length {
                let mut other = text.clone();
                other[position] = b'y';
                assert!(!are_equal(&text, &other), "{position} of {length}");
            }
        }
    }
}
