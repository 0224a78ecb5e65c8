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
