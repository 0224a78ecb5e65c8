//! The byte layout of an entry in its cell.
//!
//! ```text
//! byte  0            1..4          4..6        6..8
//!       kind, flags  access clock  key length  value length
//! then, only with VOLATILE:  expiry time (8 bytes), position in the database's expiry index (4)
//! then the key; with LONG_KEY, its index in the slab of long keys (4 bytes)
//! then a string or a packed collection; with OUTSIDE, its index in the object table (4 bytes)
//! ```
//!
//! The cell's size is derived from the header and stored nowhere else. All integers are little-endian and unaligned. The
//! functions here are stateless.

use crate::store::cells::arena::{self, Class};
use crate::types::value::{KIND, Kind};

/// The entry has a TTL.
pub const VOLATILE: u64 = 1 << 4;
/// The value (a large collection or a long string) is stored outside the cell, in a slab of the store's object table. The cell holds
/// its index in that slab.
pub const OUTSIDE: u64 = 1 << 5;
/// The key is stored in the slab of long keys, and the cell holds its index.
pub const LONG_KEY: u64 = 1 << 6;
/// The value is a string that APPEND or SETRANGE has modified. Its encoding is "raw" regardless of its contents.
pub const RAW: u64 = 1 << 7;

const CLOCK_SHIFT: u32 = 8;
const KEY_SHIFT: u32 = 32;
const VALUE_SHIFT: u32 = 48;
const CLOCK: u64 = 0xff_ffff;

/// Bytes of the header.
pub const HEADER: usize = 8;
/// Extra bytes in an entry with a TTL.
pub const VOLATILE_PART: usize = 12;
/// The size of an object's or long key's slab index, in bytes.
pub const NUMBER: usize = 4;
/// The longest key that is kept in its entry's cell.
pub const LONGEST_KEY: usize = arena::LARGEST_ENTRY - HEADER - VOLATILE_PART - NUMBER;

/// An entry's first eight bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header(u64);

impl Header {
    /// Creates a header. `key` and `value` are the numbers of bytes that the key and the value occupy in the cell.
    pub fn new(kind: Kind, flags: u64, clock: u32, key: usize, value: usize) -> Header {
        debug_assert!(key <= LONGEST_KEY && value <= arena::LARGEST_ENTRY);
        Header(
            kind as u64
                | flags
                | (u64::from(clock) & CLOCK) << CLOCK_SHIFT
                | (key as u64) << KEY_SHIFT
                | (value as u64) << VALUE_SHIFT,
        )
    }

    /// Reads the header of the entry `handle`.
    #[inline(always)]
    pub fn read(memory: &[u8], handle: u32) -> Header {
        Header(read_u64(memory, arena::offset(handle)))
    }

    /// Stores this header in the entry `handle`.
    #[inline(always)]
    pub fn write(self, memory: &mut [u8], handle: u32) {
        write_u64(memory, arena::offset(handle), self.0);
    }

    /// Returns whether all of `flags` are set.
    #[inline(always)]
    pub fn has(self, flags: u64) -> bool {
        self.0 & flags == flags
    }

    /// Returns a copy with `flags` set or cleared.
    #[inline(always)]
    pub fn with(self, flags: u64, on: bool) -> Header {
        Header(if on { self.0 | flags } else { self.0 & !flags })
    }

    /// Returns the type of the value.
    #[inline(always)]
    pub fn kind(self) -> Kind {
        Kind::from_bits(self.0)
    }

    /// Returns whether the value is a string whose bytes are in the cell.
    #[inline(always)]
    pub fn is_inline_string(self) -> bool {
        self.0 & (KIND | OUTSIDE) == Kind::String as u64
    }

    /// Returns whether the value is a [packed](crate::types::packed) collection.
    #[inline(always)]
    pub fn is_packed(self) -> bool {
        !self.has(OUTSIDE) && !self.is_inline_string()
    }

    /// Returns the 24-bit access clock.
    #[inline(always)]
    pub fn clock(self) -> u32 {
        (self.0 >> CLOCK_SHIFT & CLOCK) as u32
    }

    /// Returns a copy with this access clock.
    #[inline(always)]
    pub fn with_clock(self, clock: u32) -> Header {
        Header(self.0 & !(CLOCK << CLOCK_SHIFT) | (u64::from(clock) & CLOCK) << CLOCK_SHIFT)
    }

    /// Returns a copy with this inline value length.
    #[inline(always)]
    pub fn with_value_len(self, length: usize) -> Header {
        debug_assert!(length <= arena::LARGEST_ENTRY);
        Header(self.0 & !(0xffff << VALUE_SHIFT) | (length as u64) << VALUE_SHIFT)
    }

    /// Returns the number of bytes that the key occupies in the cell.
    #[inline(always)]
    pub fn key_len(self) -> usize {
        (self.0 >> KEY_SHIFT) as usize & 0xffff
    }

    /// Returns the number of bytes that the value occupies in the cell.
    #[inline(always)]
    pub fn value_len(self) -> usize {
        (self.0 >> VALUE_SHIFT) as usize
    }

    /// Returns where in the cell the key starts.
    #[inline(always)]
    pub fn key_start(self) -> usize {
        HEADER + if self.has(VOLATILE) { VOLATILE_PART } else { 0 }
    }

    /// Returns where in the cell the value starts.
    #[inline(always)]
    pub fn value_start(self) -> usize {
        self.key_start() + self.key_len()
    }

    /// Returns the size of the entry in bytes, including the header.
    #[inline(always)]
    pub fn size(self) -> usize {
        self.value_start() + self.value_len()
    }

    /// Returns the size class of the entry's cell.
    #[inline(always)]
    pub fn class(self) -> Class {
        arena::class_of(self.size())
    }
}

/// Returns the cell's key field: the key itself, or its slab index if `LONG_KEY` is set.
#[inline(always)]
pub fn key_part(memory: &[u8], handle: u32, header: Header) -> &[u8] {
    let start = arena::offset(handle) + header.key_start();
    &memory[start..start + header.key_len()]
}

/// Returns the cell's value field: the value itself, or its slab index if `OUTSIDE` is set.
#[inline(always)]
pub fn value_part(memory: &[u8], handle: u32, header: Header) -> &[u8] {
    let start = arena::offset(handle) + header.value_start();
    &memory[start..start + header.value_len()]
}

/// Returns the cell's value field, mutably.
#[inline(always)]
pub fn value_part_mut(memory: &mut [u8], handle: u32, header: Header) -> &mut [u8] {
    let start = arena::offset(handle) + header.value_start();
    &mut memory[start..start + header.value_len()]
}

/// Fills the cell's value field from two parts.
#[inline(always)]
pub fn write_value(memory: &mut [u8], handle: u32, header: Header, [head, rest]: [&[u8]; 2]) {
    let (front, back) = value_part_mut(memory, handle, header).split_at_mut(head.len());
    front.copy_from_slice(head);
    back.copy_from_slice(rest);
}

/// Returns the slab index of an OUTSIDE entry's object.
#[inline]
pub fn object_number(memory: &[u8], handle: u32, header: Header) -> u32 {
    read_u32(memory, arena::offset(handle) + header.value_start())
}

/// Returns the slab index of a LONG_KEY entry's key.
#[inline]
pub fn long_key_number(memory: &[u8], handle: u32, header: Header) -> u32 {
    read_u32(memory, arena::offset(handle) + header.key_start())
}

/// Returns the expiry time of a VOLATILE entry.
#[inline(always)]
pub fn deadline(memory: &[u8], handle: u32) -> u64 {
    read_u64(memory, arena::offset(handle) + HEADER)
}

/// Sets the expiry time of a VOLATILE entry.
#[inline(always)]
pub fn set_deadline(memory: &mut [u8], handle: u32, deadline: u64) {
    write_u64(memory, arena::offset(handle) + HEADER, deadline);
}

/// Returns a VOLATILE entry's position in the expiry index.
#[inline]
pub fn position(memory: &[u8], handle: u32) -> usize {
    read_u32(memory, arena::offset(handle) + HEADER + 8) as usize
}

/// Sets a VOLATILE entry's position in the expiry index.
#[inline]
pub fn set_position(memory: &mut [u8], handle: u32, position: usize) {
    let at = arena::offset(handle) + HEADER + 8;
    memory[at..at + 4].copy_from_slice(&(position as u32).to_le_bytes());
}

#[inline(always)]
fn read_u32(memory: &[u8], at: usize) -> u32 {
    let mut bytes = [0; 4];
    bytes.copy_from_slice(&memory[at..at + 4]);
    u32::from_le_bytes(bytes)
}

#[inline(always)]
fn read_u64(memory: &[u8], at: usize) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&memory[at..at + 8]);
    u64::from_le_bytes(bytes)
}

#[inline(always)]
fn write_u64(memory: &mut [u8], at: usize, value: u64) {
    memory[at..at + 8].copy_from_slice(&value.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_fields_are_independent() {
        let header = Header::new(Kind::Zset, VOLATILE | RAW, 0xabcdef, 1234, 2000);
        assert_eq!(header.kind(), Kind::Zset);
        assert!(header.has(VOLATILE | RAW) && !header.has(OUTSIDE));
        assert_eq!((header.clock(), header.key_len(), header.value_len()), (0xabcdef, 1234, 2000));
        let changed = header.with_clock(7).with_value_len(5).with(VOLATILE, false);
        assert_eq!((changed.clock(), changed.key_len(), changed.value_len()), (7, 1234, 5));
        assert_eq!(changed.size(), HEADER + 1234 + 5);
        assert!(!changed.is_inline_string() && Header::new(Kind::String, RAW, 0, 1, 1).is_inline_string());
    }

    #[test]
    fn an_entry_reads_back_what_was_written() {
        let mut memory = vec![0; 256];
        let header = Header::new(Kind::String, VOLATILE, 1, 3, 5);
        header.write(&mut memory, 2);
        set_deadline(&mut memory, 2, u64::MAX - 1);
        set_position(&mut memory, 2, 77);
        value_part_mut(&mut memory, 2, header).copy_from_slice(b"value");
        assert_eq!(Header::read(&memory, 2), header);
        assert_eq!((deadline(&memory, 2), position(&memory, 2)), (u64::MAX - 1, 77));
        assert_eq!(value_part(&memory, 2, header), b"value");
        assert_eq!(key_part(&memory, 2, header), [0; 3]);
    }
}
