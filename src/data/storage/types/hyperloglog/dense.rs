//! The dense encoding: packed 6-bit registers, least significant bit first.

use super::REGISTERS;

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

/// Raises each byte of `merged` to its register. Eight registers are spread to bytes at a time.
pub(super) fn merge_into(merged: &mut [u8; REGISTERS], registers: &[u8]) {
    for (merged, packed) in merged.as_chunks_mut::<64>().0.iter_mut().zip(registers.as_chunks::<48>().0) {
        let spread: [[u8; 8]; 8] = std::array::from_fn(|index| {
            let mut bytes = [0; 8];
            bytes[..6].copy_from_slice(&packed[6 * index..][..6]);
            let word = u64::from_le_bytes(bytes);
            STAGES.iter().fold(word, |word, (low, shift)| word & low | (word & !low) << shift).to_le_bytes()
        });
        merged.iter_mut().zip(spread.as_flattened()).for_each(|(max, value)| *max = (*max).max(*value));
    }
}

/// Overwrites all registers.
pub(super) fn pack(values: &[u8; REGISTERS], registers: &mut [u8]) {
    for (values, packed) in values.as_chunks().0.iter().zip(registers.as_chunks_mut::<6>().0) {
        let word =
            STAGES.iter().rfold(u64::from_le_bytes(*values), |word, (low, shift)| word & low | (word & !low) >> shift);
        packed.copy_from_slice(&word.to_le_bytes()[..6]);
    }
}

/// The steps from eight packed registers to eight bytes: the bits that stay, and how far the others move.
const STAGES: [(u64, u32); 3] = [(0xff_ffff, 8), (0x0000_0fff_0000_0fff, 4), (0x003f_003f_003f_003f, 2)];
