//! The checksum of Redis's serialized data: CRC-64 with the Jones polynomial.

use crc_fast::{CrcAlgorithm, Digest};

const POLYNOMIAL: u64 = 0xad93_d235_94c9_35a9;

/// An incrementally computed checksum.
#[derive(Clone)]
pub struct Checksum(Box<Digest>);

impl Default for Checksum {
    fn default() -> Self {
        Checksum(Box::new(Digest::new(CrcAlgorithm::Crc64Redis)))
    }
}

impl Checksum {
    /// Appends `bytes`.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the checksum so far.
    pub fn value(&self) -> u64 {
        self.0.finalize()
    }
}

/// Returns the checksum of `bytes`.
pub fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CrcAlgorithm::Crc64Redis, bytes)
}

/// Returns the checksum of two concatenated strings, given their checksums and the `length` of the second.
pub fn concatenate(first: u64, second: u64, length: usize) -> u64 {
    // This CRC starts at zero and has no final XOR, so the result is `first * x^(8 * length) + second` in polynomial
    // arithmetic.
    let powers = POWERS.iter().enumerate().filter(|(bit, _)| length >> bit & 1 == 1);
    powers.fold(first, |sum, (_, power)| multiply(sum, *power)) ^ second
}

/// Element n is x^(8 * 2^n) modulo the CRC polynomial.
const POWERS: [u64; usize::BITS as usize] = {
    let (mut powers, mut n) = ([1 << (63 - 8); _], 1);
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

/// Multiplies two polynomials modulo the CRC polynomial. The highest bit is the coefficient of x^0.
const fn multiply(mut one: u64, mut other: u64) -> u64 {
    let mut product = 0;
    while one != 0 {
        product ^= other * (one >> 63);
        (one, other) = (one << 1, (other >> 1) ^ (POLYNOMIAL.reverse_bits() * (other & 1)));
    }
    product
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concatenate_matches_checksum_of_whole_input() {
        let bytes: Vec<u8> = (0..200_000_u32).map(|number| (number % 251) as u8).collect();
        for split in [0, 1, 777, 65_536, 199_999, 200_000] {
            let (first, second) = bytes.split_at(split);
            assert_eq!(concatenate(checksum(first), checksum(second), second.len()), checksum(&bytes), "{split}");
        }
    }

    #[test]
    fn matches_redis_crc64() {
        // Source: the test in Redis's `crc64.c`.
        assert_eq!(checksum(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let mut incremental = Checksum::default();
        b"123456789".chunks(2).for_each(|chunk| incremental.update(chunk));
        assert_eq!(incremental.value(), 0xe9c6_d914_c4b8_d9ca);
    }
}
