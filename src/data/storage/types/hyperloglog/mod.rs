//! HyperLogLog: estimates the number of distinct elements in at most 12 KiB. The format matches Redis's byte for byte, because
//! clients can GET and SET the value as a string, and because the value is serialized unchanged.
//!
//! ```text
//! "HYLL" | encoding: 0 dense, 1 sparse | 3 zeroes | cached count: u64, top bit set = not valid | registers
//! ```
//!
//! An element's hash selects one of 16384 registers, which records the longest run of zeroes seen in the remaining hash bits.
//! Registers take 6 bits each ([`dense`]) or are run-length encoded ([`sparse`]). The bytes are untrusted: they are validated
//! when read, and invalid data yields [`Corrupt`].

pub mod dense;
pub mod sparse;
mod union;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use union::Union;

use coreslot_base::simd::Width;

/// The number of hash bits that select the register.
const INDEX_BITS: u32 = 14;
/// The number of registers.
pub const REGISTERS: usize = 1 << INDEX_BITS;
/// The number of remaining hash bits, in which the run of zeroes is measured.
const RUN_BITS: u32 = 64 - INDEX_BITS;

const MAGIC: &[u8; 4] = b"HYLL";
const HEADER: usize = 16;
const CACHE: std::ops::Range<usize> = 8..16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_SIZE: usize = HEADER + dense::SIZE;

/// The register data is invalid for its encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt;

impl From<Corrupt> for coreslot_resp::Error {
    fn from(_: Corrupt) -> Self {
        Self::new("INVALIDOBJ Corrupted HLL object detected")
    }
}

/// The register encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Six bits per register.
    Dense,
    /// Run-length encoded.
    Sparse,
}

/// Validates the header and returns the encoding. Sparse registers may still be corrupt.
pub fn encoding(bytes: &[u8]) -> Option<Encoding> {
    if bytes.len() < HEADER || !bytes.starts_with(MAGIC) {
        return None;
    }
    match bytes[4] {
        DENSE => (bytes.len() == DENSE_SIZE).then_some(Encoding::Dense),
        SPARSE => Some(Encoding::Sparse),
        _ => None,
    }
}

/// Creates an empty HyperLogLog.
pub fn new() -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &[SPARSE, 0, 0, 0], &[0; 8]].concat();
    bytes.extend(sparse::EMPTY);
    bytes
}

/// Returns the cached cardinality, or `None` if it is stale. `bytes` must have a valid header.
pub fn cached_count(bytes: &[u8]) -> Option<u64> {
    let cached = u64::from_le_bytes(bytes[CACHE].try_into().ok()?);
    (cached >> 63 == 0).then_some(cached)
}

/// Caches the cardinality.
pub fn set_cached_count(bytes: &mut [u8], count: u64) {
    bytes[CACHE].copy_from_slice(&count.to_le_bytes());
}

/// Invalidates the cached cardinality.
pub fn forget_cached_count(bytes: &mut [u8]) {
    bytes[CACHE.end - 1] |= 0x80;
}

/// Returns the encoded registers, which follow the header.
pub fn registers(bytes: &[u8]) -> &[u8] {
    &bytes[HEADER..]
}

/// Adds an element to a dense HyperLogLog in place. Returns whether a register changed.
pub fn add_dense(bytes: &mut [u8], element: &[u8]) -> bool {
    let (index, run) = index_and_run(element);
    dense::raise(&mut bytes[HEADER..], index, run)
}

/// Returns whether adding `element` would leave a dense HyperLogLog unchanged.
pub fn is_in_dense(bytes: &[u8], element: &[u8]) -> bool {
    let (index, run) = index_and_run(element);
    dense::get(&bytes[HEADER..], index) >= run
}

/// Adds an element and returns whether a register changed. Converts to dense if the size would exceed `sparse_max` bytes.
pub fn add(bytes: &mut Vec<u8>, element: &[u8], sparse_max: usize) -> Result<bool, Corrupt> {
    let (index, run) = index_and_run(element);
    raise(bytes, index, run, sparse_max)
}

/// Raises a register to at least `run`. Returns whether it changed.
pub fn raise(bytes: &mut Vec<u8>, index: usize, run: u8, sparse_max: usize) -> Result<bool, Corrupt> {
    if bytes[4] == DENSE {
        return Ok(dense::raise(&mut bytes[HEADER..], index, run));
    }
    match sparse::raise(registers(bytes), index, run, sparse_max.saturating_sub(HEADER))? {
        sparse::Raised::Same => return Ok(false),
        sparse::Raised::Registers(new) => {
            bytes.truncate(HEADER);
            bytes.extend(new);
        }
        sparse::Raised::TooLarge => {
            make_dense(bytes)?;
            dense::raise(&mut bytes[HEADER..], index, run);
        }
    }
    forget_cached_count(bytes);
    Ok(true)
}

/// Converts to the dense encoding, keeping the cached cardinality.
pub fn make_dense(bytes: &mut Vec<u8>) -> Result<(), Corrupt> {
    if bytes[4] == DENSE {
        return Ok(());
    }
    let mut dense_registers = [0; dense::SIZE];
    let mut index = 0;
    for run in sparse::runs(registers(bytes)) {
        let run = run?;
        for _ in 0..run.length {
            dense::raise(&mut dense_registers, index, run.value);
            index += 1;
        }
    }
    bytes.truncate(HEADER);
    bytes[4] = DENSE;
    bytes.extend(dense_registers);
    Ok(())
}

/// Merges `bytes` into `merged` by taking the maximum of each register. `bytes` must have a valid header.
pub fn merge_into(merged: &mut [u8; REGISTERS], bytes: &[u8]) -> Result<(), Corrupt> {
    if bytes[4] == DENSE {
        dense::merge_into(merged, registers(bytes), Width::BEST);
        return Ok(());
    }
    // Validate all runs before modifying anything.
    sparse::runs(registers(bytes)).try_for_each(|run| run.map(drop))?;
    let mut index = 0;
    for run in sparse::runs(registers(bytes)).flatten() {
        if run.value > 0 {
            merged[index..index + run.length].iter_mut().for_each(|max| *max = (*max).max(run.value));
        }
        index += run.length;
    }
    Ok(())
}

/// Estimates the cardinality. `bytes` must have a valid header.
pub fn count(bytes: &[u8]) -> Result<u64, Corrupt> {
    let mut histogram = [0; 64];
    if bytes[4] == DENSE {
        let mut values = [0; REGISTERS];
        dense::merge_into(&mut values, registers(bytes), Width::BEST);
        return Ok(count_registers(&values));
    }
    for run in sparse::runs(registers(bytes)) {
        let run = run?;
        histogram[usize::from(run.value)] += run.length as u32;
    }
    Ok(estimate(&histogram))
}

/// Converts a HyperLogLog to the dense encoding, and replaces its registers.
#[doc(hidden)]
pub fn set_dense(bytes: &mut Vec<u8>, values: &[u8; REGISTERS]) {
    bytes.resize(DENSE_SIZE, 0);
    bytes[4] = DENSE;
    dense::pack(values, &mut bytes[HEADER..], Width::BEST);
}

/// Estimates the cardinality from unpacked, one-byte registers.
pub fn count_registers(registers: &[u8; REGISTERS]) -> u64 {
    estimate(&dense::histogram(registers, Width::BEST))
}

/// Returns an element's register index, and the length of its run of zeroes plus one.
fn index_and_run(element: &[u8]) -> (usize, u8) {
    const SEED: u64 = 0xadc8_3b19;
    let hash = murmur64a(element, SEED);
    // A sentinel bit bounds the run length.
    let rest = hash >> INDEX_BITS | 1 << RUN_BITS;
    (hash as usize & (REGISTERS - 1), rest.trailing_zeros() as u8 + 1)
}

/// MurmurHash2, 64-bit variant A. Every implementation of this format must use the same hash.
#[inline]
pub(super) fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const M: u64 = 0xc6a4_a793_5bd1_e995;
    const R: u32 = 47;
    let mut hash = seed ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks();
    for word in words {
        let mut word = u64::from_le_bytes(*word).wrapping_mul(M);
        word ^= word >> R;
        hash = (hash ^ word.wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        let mut word = [0; 8];
        word[..rest.len()].copy_from_slice(rest);
        hash = (hash ^ u64::from_le_bytes(word)).wrapping_mul(M);
    }
    hash = (hash ^ hash >> R).wrapping_mul(M);
    hash ^ hash >> R
}

/// Estimates the cardinality from a histogram of register values. Source: Otmar Ertl, "New cardinality estimation algorithms for
/// HyperLogLog sketches", arXiv:1702.01284.
fn estimate(histogram: &[u32; 64]) -> u64 {
    /// 0.5 / ln 2.
    const ALPHA: f64 = 0.721_347_520_444_481_7;
    let registers = REGISTERS as f64;
    let longest = RUN_BITS as usize + 1;
    let mut z = registers * tau((registers - f64::from(histogram[longest])) / registers);
    for value in histogram[1..longest].iter().rev() {
        z = (z + f64::from(*value)) * 0.5;
    }
    z += registers * sigma(f64::from(histogram[0]) / registers);
    (ALPHA * registers * registers / z).round() as u64
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if z == before {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if z == before {
            return z / 3.0;
        }
    }
}
