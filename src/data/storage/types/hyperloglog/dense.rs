//! The dense encoding: packed 6-bit registers, least significant bit first.

use super::REGISTERS;
use coreslot_base::simd::Width;

const BITS: usize = 6;
const MASK: u16 = (1 << BITS) - 1;
/// The total size of the registers in bytes.
pub const SIZE: usize = REGISTERS * BITS / 8;

/// Returns the value of the register at `index`.
#[inline]
pub fn get(registers: &[u8], index: usize) -> u8 {
    let (byte, bit) = (index * BITS / 8, index * BITS % 8);
    (pair(registers, byte) >> bit & MASK) as u8
}

/// Raises a register to at least `value`. Returns whether it changed.
pub fn raise(registers: &mut [u8], index: usize, value: u8) -> bool {
    if get(registers, index) >= value {
        return false;
    }
    let (byte, bit) = (index * BITS / 8, index * BITS % 8);
    let changed = pair(registers, byte) & !(MASK << bit) | u16::from(value) << bit;
    let [low, high] = changed.to_le_bytes();
    registers[byte] = low;
    if let Some(next) = registers.get_mut(byte + 1) {
        *next = high;
    }
    true
}

/// Reads the little-endian `u16` at offset `byte`. A byte past the end reads as zero.
fn pair(registers: &[u8], byte: usize) -> u16 {
    u16::from_le_bytes([registers[byte], registers.get(byte + 1).copied().unwrap_or(0)])
}

/// Raises each byte of `merged` to its register.
pub(super) fn merge_into(merged: &mut [u8; REGISTERS], registers: &[u8], width: Width) {
    width.run(
        #[inline(always)]
        || {
            for (merged, [a, b, c]) in merged.as_chunks_mut::<4>().0.iter_mut().zip(registers.as_chunks().0) {
                merged[0] = merged[0].max(a & 63);
                merged[1] = merged[1].max((a >> 6 | b << 2) & 63);
                merged[2] = merged[2].max((b >> 4 | c << 4) & 63);
                merged[3] = merged[3].max(c >> 2);
            }
        },
    )
}

/// Raises each register to the same one of `other`, without unpacking either.
pub(super) fn raise_all(registers: &mut [u8], other: &[u8], width: Width) {
    width.run(
        #[inline(always)]
        || {
            for (packed, [a, b, c]) in registers.as_chunks_mut::<3>().0.iter_mut().zip(other.as_chunks().0) {
                let [x, y, z] = *packed;
                let first = (a & 63).max(x & 63);
                let second = ((a >> 6 | b << 2) & 63).max((x >> 6 | y << 2) & 63);
                let third = ((b >> 4 | c << 4) & 63).max((y >> 4 | z << 4) & 63);
                let fourth = (c >> 2).max(z >> 2);
                *packed = [first | second << 6, second >> 2 | third << 4, third >> 4 | fourth << 2];
            }
        },
    )
}

/// Overwrites all registers.
pub(super) fn pack(values: &[u8; REGISTERS], registers: &mut [u8], width: Width) {
    width.run(
        #[inline(always)]
        || {
            for ([a, b, c, d], packed) in values.as_chunks().0.iter().zip(registers.as_chunks_mut::<3>().0) {
                packed[0] = a | b << 6;
                packed[1] = b >> 2 | c << 4;
                packed[2] = c >> 4 | d << 2;
            }
        },
    )
}

/// Counts the registers with each value. Only about twenty values occur, so a vectorized pass for each is faster than one scalar pass.
pub(super) fn histogram(values: &[u8; REGISTERS], width: Width) -> [u32; 64] {
    const LANES: usize = 128;
    const _: () = assert!(REGISTERS / LANES <= u8::MAX as usize);
    width.run(
        #[inline(always)]
        || {
            let (mut least, mut greatest) = (u8::MAX, 0);
            for value in values {
                least = least.min(*value);
                greatest = greatest.max(*value);
            }
            let mut counts = [0; 64];
            for wanted in least..=greatest {
                let mut lanes = [0_u8; LANES];
                for row in values.as_chunks::<LANES>().0 {
                    for lane in 0..LANES {
                        lanes[lane] = lanes[lane].wrapping_add(u8::from(row[lane] == wanted));
                    }
                }
                for count in lanes {
                    counts[usize::from(wanted & 63)] += u32::from(count);
                }
            }
            counts
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(8))]
        #[test]
        fn every_variant_matches_a_scalar_loop(pairs in (0..60_u8).prop_flat_map(|low| prop::collection::vec((low..64, 0..64_u8), REGISTERS))) {
            let values: [u8; REGISTERS] = std::array::from_fn(|index| pairs[index].0);
            for width in Width::ALL {
                let mut registers = [0xff; SIZE];
                pack(&values, &mut registers, width);
                prop_assert!((0..REGISTERS).all(|index| get(&registers, index) == values[index]));
                let mut merged = std::array::from_fn(|index| pairs[index].1);
                let mut raised = [0; SIZE];
                pack(&merged, &mut raised, width);
                raise_all(&mut raised, &registers, width);
                merge_into(&mut merged, &registers, width);
                prop_assert!((0..REGISTERS).all(|index| get(&raised, index) == merged[index]));
                prop_assert!(merged.into_iter().eq(pairs.iter().map(|(one, other)| *one.max(other))));
                let counts = std::array::from_fn(|wanted| values.iter().filter(|it| usize::from(**it) == wanted).count() as u32);
                prop_assert_eq!(histogram(&values, width), counts);
            }
        }
    }
}
