//! One sub-filter of fixed capacity. The formulas reproduce the dumps of Redis 8.8 bit for bit.

use super::bitmap::Bitmap;
use crate::types::hyperloglog::murmur64a;
use std::f64::consts::LN_2;

/// ln(2)² to 15 digits. With the exact value, dumps would differ from Redis's.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The maximum number of hash functions in a valid layer. Even the smallest positive error rate needs only 1,075.
const MAX_HASHES: u16 = 2048;

/// The option bits in RDB and BF.SCANDUMP data. Without `UNROUNDED`, bitmap sizes are rounded up to powers of two.
const UNROUNDED: u8 = 1;
const HASH_64: u8 = 4;
const NON_SCALING: u8 = 8;

/// The two hashes from which all of an item's bit positions (*probes*) are computed.
#[derive(Clone, Copy)]
pub struct Hashes(u64, u64);

impl Hashes {
    #[inline]
    pub fn of(item: &[u8]) -> Hashes {
        let first = murmur64a(item, 0xc6a4_a793_5bd1_e995);
        Hashes(first, murmur64a(item, first))
    }
}

/// The parameters of a layer. `options` and `expansion` apply to the whole filter, but are stored here because they fit into
/// space that would otherwise be padding.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Shape {
    pub(super) capacity: u64,
    pub(super) error: f64,
    pub(super) bits_per_item: f64,
    pub(super) hashes: u16,
    /// If not 0, only the first 2^`log_bits` bits are used.
    pub(super) log_bits: u8,
    pub(super) options: u8,
    pub(super) expansion: u32,
}

impl Shape {
    /// Returns the shape of a filter's first layer, and the layer's size in bits.
    pub fn first(capacity: u64, error: f64, expansion: u32, scales: bool) -> (Shape, u64) {
        let (error, option) = if scales { (error / 2.0, 0) } else { (error, NON_SCALING) };
        Shape { options: UNROUNDED | HASH_64 | option, expansion, ..Shape::default() }.sized(capacity, error)
    }

    /// Returns the shape of the next layer, and that layer's size in bits.
    pub fn grown(self) -> (Shape, u64) {
        self.sized(self.capacity.saturating_mul(self.expansion.into()), self.error / 2.0)
    }

    /// Returns the shape and the size in bits of a layer with this capacity and error rate. The arithmetic saturates on extreme
    /// arguments, and `Bloom::push` then rejects the layer as invalid or too large.
    fn sized(self, mut capacity: u64, error: f64) -> (Shape, u64) {
        let bits_per_item = -error.ln() / LN_2_SQUARED;
        let needed = capacity as f64 * bits_per_item;
        let (mut bits, mut log_bits) = ((needed as u64).clamp(1, 1 << 60), 0);
        if self.options & UNROUNDED == 0 {
            log_bits = bits.ilog2() as u8 + 1;
            bits = 1 << log_bits;
            capacity = capacity.saturating_add(((bits as f64 - needed).trunc() / bits_per_item) as u64);
        }
        let hashes = hash_count(bits_per_item);
        (Shape { capacity, error, bits_per_item, hashes, log_bits, ..self }, bits.next_multiple_of(64))
    }

    pub fn scales(&self) -> bool {
        self.options & NON_SCALING == 0
    }

    pub fn is_valid(&self, bits: u64) -> bool {
        self.options & !(UNROUNDED | NON_SCALING) == HASH_64
            && self.capacity > 0
            && self.error > 0.0
            && self.error < 1.0
            && (1..=MAX_HASHES).contains(&self.hashes)
            && self.hashes == hash_count(self.bits_per_item)
            && bits.is_multiple_of(8)
            && bits.checked_ilog2().is_some_and(|log| log >= u32::from(self.log_bits))
    }
}

fn hash_count(bits_per_item: f64) -> u16 {
    (LN_2 * bits_per_item).ceil() as u16
}

#[derive(Clone, Debug, PartialEq)]
pub struct Layer {
    pub(super) shape: Shape,
    pub(super) bitmap: Bitmap,
    pub(super) items: u64,
    /// The total heap usage of the bitmaps of this layer and all earlier layers.
    pub(super) heap_total: usize,
}

const _: () = assert!(size_of::<Layer>() <= 64, "a layer fits into a cache line");

impl Layer {
    #[inline]
    pub fn bits(&self) -> u64 {
        self.bitmap.bytes() as u64 * 8
    }

    #[inline]
    pub fn contains(&self, hashes: Hashes) -> bool {
        self.bitmap.has_all(self.probes(hashes))
    }

    /// Adds an item, and returns whether it is new. The layer must not be full.
    #[inline]
    pub fn insert(&mut self, hashes: Hashes) -> bool {
        let probes = self.probes(hashes);
        let is_new = self.bitmap.set_all(probes);
        self.items += u64::from(is_new);
        is_new
    }

    #[inline]
    fn probes(&self, Hashes(first, step): Hashes) -> impl Iterator<Item = (usize, u8)> + Clone + use<> {
        let bits: u64 = if self.shape.log_bits == 0 { self.bits() } else { 1 << self.shape.log_bits };
        // Compute `hash % bits` by Barrett reduction, so that all probes share one division. The estimated quotient may be too
        // small by 1, which the `min` below corrects.
        let reciprocal = u128::from(u64::MAX / bits);
        (0..u64::from(self.shape.hashes)).map(move |index| {
            let hash = first.wrapping_add(index.wrapping_mul(step));
            let rest = hash - ((u128::from(hash) * reciprocal) >> 64) as u64 * bits;
            let bit = rest.min(rest.wrapping_sub(bits));
            ((bit / 8) as usize, 1u8 << (bit % 8))
        })
    }

    /// Returns the layer's line of BF.DEBUG.
    pub fn describe(&self) -> String {
        let Shape { hashes, capacity, error, .. } = self.shape;
        let (bytes, bits, items, ratio) = (self.bitmap.bytes(), self.bits(), self.items, format_rate(error));
        format!("bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:64 capacity:{capacity} size:{items} ratio:{ratio}")
    }
}

/// Formats a number between 0 and 1 like `%g`.
fn format_rate(rate: f64) -> String {
    let trim = |digits: &str| digits.trim_end_matches('0').trim_end_matches('.').to_owned();
    let scientific = format!("{rate:.5e}");
    let (digits, exponent) = scientific.split_once("e-").unwrap_or(("1", "0"));
    match exponent.parse::<usize>() {
        Ok(zeros @ 0..=4) => trim(&format!("{rate:.*}", 5 + zeros)),
        _ => format!("{}e-{exponent:0>2}", trim(digits)),
    }
}
