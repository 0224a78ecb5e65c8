//! Bits of a range: BITCOUNT and BITPOS.

use super::mask;
use crate::exec::Exec;
use crate::string::{missed, read};
use coreslot_base::number::parse_i64;
use coreslot_base::prefetch::prefetch_lines;
use coreslot_base::simd::Width;
use coreslot_resp::Error;
use std::ops::RangeInclusive;

/// `BITCOUNT key [start end [BYTE | BIT]]`
pub fn bitcount(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = exec.key(args[1]);
    let Some(value) = read(exec.stores, exec.db, &key, exec.now)? else {
        exec.reply.int(0);
        missed(exec, &key);
        return Ok(());
    };
    let bits = match args[2..] {
        [] => range(0, -1, false, value.len()),
        [start, end, ref unit @ ..] if unit.len() <= 1 => {
            let (start, end) = (number(start)?, number(end)?);
            if start < 0 && end < 0 && start > end {
                // Redis returns here without validating the unit.
                None
            } else {
                range(start, end, by_bit(unit)?, value.len())
            }
        }
        _ => return Err(Error::Syntax),
    };
    exec.reply.int(bits.map_or(0, |bits| count(value, bits)) as i64);
    Ok(())
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
pub fn bitpos(exec: &mut Exec<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let wanted = match number(args[2])? {
        0 => false,
        1 => true,
        _ => return Err(Error::new("ERR The bit argument must be 1 or 0.")),
    };
    let key = exec.key(args[1]);
    let Some(value) = read(exec.stores, exec.db, &key, exec.now)? else {
        exec.reply.int(if wanted { -1 } else { 0 });
        missed(exec, &key);
        return Ok(());
    };
    let (bits, has_end) = match args[3..] {
        [] => (range(0, -1, false, value.len()), false),
        [start] => (range(number(start)?, -1, false, value.len()), false),
        [start, end, ref unit @ ..] if unit.len() <= 1 => {
            let start = number(start)?;
            let by_bit = by_bit(unit)?;
            (range(start, number(end)?, by_bit, value.len()), true)
        }
        _ => return Err(Error::Syntax),
    };
    let position = bits.and_then(|bits| {
        // Without an explicit end, the string is treated as padded with zeros on the right.
        let first_padding_bit = (!wanted && !has_end).then_some(8 * value.len() as u64);
        find(value, bits, wanted).or(first_padding_bit)
    });
    exec.reply.int(position.map_or(-1, |position| position as i64));
    Ok(())
}

fn number(text: &[u8]) -> Result<i64, Error> {
    parse_i64(text).ok_or_else(|| Error::NotAnInteger)
}

/// Parses the optional `BYTE | BIT` argument. Returns true for BIT.
fn by_bit(unit: &[&[u8]]) -> Result<bool, Error> {
    match unit {
        [] => Ok(false),
        [arg, ..] if arg.eq_ignore_ascii_case(b"bit") => Ok(true),
        [arg, ..] if arg.eq_ignore_ascii_case(b"byte") => Ok(false),
        _ => Err(Error::Syntax),
    }
}

/// Converts the inclusive range `start..=end` to bit offsets in a string of `length` bytes. Negative indexes count from
/// the end. Returns `None` if the range is empty.
fn range(start: i64, end: i64, by_bit: bool, length: usize) -> Option<RangeInclusive<u64>> {
    let total = if by_bit { 8 * length as i64 } else { length as i64 };
    let from_front = |index: i64| if index < 0 { (total + index).max(0) } else { index };
    let (start, end) = (from_front(start), from_front(end).min(total - 1));
    if start > end {
        return None;
    }
    let (start, end) = (start as u64, end as u64);
    Some(if by_bit { start..=end } else { 8 * start..=8 * end + 7 })
}

/// Returns how many bits of a range are set.
fn count(bytes: &[u8], bits: RangeInclusive<u64>) -> u64 {
    let (start, end) = (*bits.start(), *bits.end());
    let whole = &bytes[(start >> 3) as usize..=(end >> 3) as usize];
    let count = ones(whole, Width::BEST);
    // Subtract the bits of the first and last bytes that are outside the range.
    let before = whole[0] & !(0xFF >> (start & 7));
    let after = whole[whole.len() - 1] & !(0xFFu16 << (7 - (end & 7))) as u8;
    count - u64::from(before.count_ones()) - u64::from(after.count_ones())
}

/// Counts the set bits.
fn ones(bytes: &[u8], width: Width) -> u64 {
    // The CPU's own prefetcher stops at each page boundary.
    const AHEAD: usize = 4096;
    const BLOCK: usize = 512;
    let (blocks, rest) = bytes.as_chunks::<BLOCK>();
    let (words, rest) = rest.as_chunks();
    width.run(
        #[inline(always)]
        || {
            let mut count = 0;
            for (index, block) in blocks.iter().enumerate() {
                if let Some(later) = blocks.get(index + AHEAD / BLOCK) {
                    prefetch_lines(later, BLOCK);
                }
                for word in block.as_chunks().0 {
                    count += u64::from(u64::from_ne_bytes(*word).count_ones());
                }
            }
            for word in words {
                count += u64::from(u64::from_ne_bytes(*word).count_ones());
            }
            for byte in rest {
                count += u64::from(byte.count_ones());
            }
            count
        },
    )
}

/// Returns the number of leading bytes that equal `skipped`.
fn run_length(bytes: &[u8], skipped: u8, width: Width) -> usize {
    const BLOCK: usize = 256;
    let pattern = u64::from_ne_bytes([skipped; 8]);
    let start = width.run(
        #[inline(always)]
        || {
            let mut start = 0;
            for block in bytes.as_chunks::<BLOCK>().0 {
                let mut differences = 0;
                for word in block.as_chunks().0 {
                    differences |= u64::from_ne_bytes(*word) ^ pattern;
                }
                if differences != 0 {
                    break;
                }
                start += BLOCK;
            }
            start
        },
    );
    start + bytes[start..].iter().take_while(|byte| **byte == skipped).count()
}

/// Returns the offset of the first bit in the range that equals `wanted`.
fn find(bytes: &[u8], bits: RangeInclusive<u64>, wanted: bool) -> Option<u64> {
    let (start, end) = (*bits.start(), *bits.end());
    let skipped_byte = if wanted { 0 } else { 0xFF };
    let is_match = |bit: &u64| (bytes[(bit >> 3) as usize] & mask(*bit) != 0) == wanted;
    // Check single bits up to a byte boundary, then skip whole blocks that cannot match.
    let boundary = (start.next_multiple_of(8)).min(end + 1);
    if let Some(bit) = (start..boundary).find(is_match) {
        return Some(bit);
    }
    let last = (end >> 3) as usize + 1;
    let next = ((boundary >> 3) as usize).min(last);
    let first = 8 * (next + run_length(&bytes[next..last], skipped_byte, Width::BEST)) as u64;
    (first.max(boundary)..(first + 8).min(end + 1)).find(is_match)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_variant_matches_a_scalar_loop(run in 0..1500_usize, skipped in prop_oneof![Just(0u8), Just(255)], rest: Vec<u8>) {
            let bytes = [vec![skipped; run], rest].concat();
            for width in Width::ALL {
                prop_assert_eq!(ones(&bytes, width), bytes.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>());
                prop_assert_eq!(run_length(&bytes, skipped, width), bytes.iter().take_while(|byte| **byte == skipped).count());
            }
        }

        #[test]
        fn count_and_find_match_naive_scan(
            mut bytes in prop::collection::vec(prop_oneof![Just(0u8), Just(255), any::<u8>()], 1..300),
            same in prop::bool::weighted(0.3),
            from: u64,
            to: u64,
        ) {
            if same {
                let first = bytes[0];
                bytes.fill(first);
            }
            let total = 8 * bytes.len() as u64;
            let (from, to) = ((from % total).min(to % total), (from % total).max(to % total));
            let is_set = |bit: &u64| bytes[(bit >> 3) as usize] >> (7 - (bit & 7)) & 1 == 1;
            prop_assert_eq!(count(&bytes, from..=to), (from..=to).filter(is_set).count() as u64);
            prop_assert_eq!(find(&bytes, from..=to, true), (from..=to).find(is_set));
            prop_assert_eq!(find(&bytes, from..=to, false), (from..=to).find(|bit| !is_set(bit)));
        }
    }
}
