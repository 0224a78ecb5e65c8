//! CRC16 (XMODEM), computed eight bytes at a time. The `crc16` crate works bytewise, with each step depending on the previous
//! one. That crate is still used for the shortest keys, and as the reference in tests.

/// `TABLES[zeros][byte]` is the CRC of `byte` followed by `zeros` zero bytes.
static TABLES: [[u16; 256]; 8] = tables();

/// The CRC16 of `bytes`.
///
/// A CRC is linear, so the CRC of eight bytes is the XOR of eight independent table lookups. The running CRC is XORed into the
/// first two bytes. Leading zeros do not affect the result, so the input is padded at the front to a multiple of eight.
#[inline]
pub fn crc16(bytes: &[u8]) -> u16 {
    let Some(first) = bytes.first_chunk() else {
        let Some((front, back)) = bytes.first_chunk().zip(bytes.last_chunk()) else {
            return crc16::State::<crc16::XMODEM>::calculate(bytes);
        };
        // The input has 4 to 7 bytes, so its first and last four bytes overlap. The shared bytes line up, so OR can merge them.
        let (front, back) = (u64::from(u32::from_be_bytes(*front)), u64::from(u32::from_be_bytes(*back)));
        return step(0, front << (8 * (bytes.len() - 4)) | back);
    };
    let (head, words) = bytes.as_rchunks::<8>();
    let mut crc = match head.len() {
        0 => 0,
        len => step(0, u64::from_be_bytes(*first) >> (64 - 8 * len)),
    };
    for word in words {
        crc = step(crc, u64::from_be_bytes(*word));
    }
    crc
}

#[inline]
fn step(crc: u16, word: u64) -> u16 {
    let word = word ^ u64::from(crc) << 48;
    (0..8).fold(0, |sum, zeros| sum ^ TABLES[zeros][(word >> (8 * zeros)) as usize & 0xff])
}

const fn tables() -> [[u16; 256]; 8] {
    let mut tables = [[0; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut zeros = 0;
        while zeros < 8 {
            let mut bit = 0;
            while bit < 8 {
                crc = if crc & 0x8000 == 0 { crc << 1 } else { crc << 1 ^ 0x1021 };
                bit += 1;
            }
            tables[zeros][byte] = crc;
            zeros += 1;
        }
        byte += 1;
    }
    tables
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    fn reference(bytes: &[u8]) -> u16 {
        crc16::State::<crc16::XMODEM>::calculate(bytes)
    }

    #[test]
    fn matches_cluster_spec_check_value() {
        assert_eq!(super::crc16(b"123456789"), 0x31c3);
    }

    #[test]
    fn every_short_length_agrees_with_the_reference() {
        let bytes: Vec<u8> = (0..200u8).map(|byte| byte.wrapping_mul(151).wrapping_add(7)).collect();
        for len in 0..=bytes.len() {
            assert_eq!(super::crc16(&bytes[..len]), reference(&bytes[..len]), "{len}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_agree_with_the_reference(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            prop_assert_eq!(super::crc16(&bytes), reference(&bytes));
        }
    }
}
