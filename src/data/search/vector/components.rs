//! Reads the components of an encoded vector, in loops that the compiler can vectorize.

use super::{Element, Space};

/// The number of partial sums. It is the same for every instruction set, and therefore so is every rounding.
pub const LANES: usize = 16;

/// A computation on the components of one vector, which is compiled once for each encoding.
pub trait Visitor {
    type Output;

    fn visit<const SIZE: usize>(self, encoded: &[[u8; SIZE]], read: impl Fn([u8; SIZE]) -> f64) -> Self::Output;
}

/// Shows `visitor` the components that distances are computed from.
#[inline(always)]
pub fn visit<V: Visitor>(space: Space, vector: &[u8], visitor: V) -> V::Output {
    let (halves, _) = vector.as_chunks();
    match (space.element, space.rounds_unit_vectors()) {
        (Element::Float64, _) => visitor.visit(vector.as_chunks().0, f64::from_le_bytes),
        (Element::Float32, _) => visitor.visit(vector.as_chunks().0, |bytes| f32::from_le_bytes(bytes).into()),
        (Element::Int8, _) => visitor.visit(vector.as_chunks().0, |bytes| i8::from_le_bytes(bytes).into()),
        (Element::UInt8, _) => visitor.visit(vector.as_chunks().0, |bytes| u8::from_le_bytes(bytes).into()),
        (Element::Float16, false) => visitor.visit(halves, |bytes| read_float16(bytes).into()),
        (Element::BFloat16, false) => visitor.visit(halves, |bytes| read_bfloat16(bytes).into()),
        (Element::Float16, true) => {
            let length = length(halves, read_float16);
            visitor.visit(halves, |bytes| round_to_float16(read_float16(bytes) / length).into())
        }
        (Element::BFloat16, true) => {
            let length = length(halves, read_bfloat16);
            visitor.visit(halves, |bytes| round_to_bfloat16(read_bfloat16(bytes) / length).into())
        }
    }
}

/// Adds up `term` over the pairs of two slices of the same length.
#[inline(always)]
pub fn sum<A: Copy, B: Copy, T>(left: &[A], right: &[B], term: impl Fn(A, B) -> T) -> T
where
    T: Copy + Default + std::ops::AddAssign,
{
    let (left_chunks, left_rest) = left.as_chunks::<LANES>();
    let (right_chunks, right_rest) = right.as_chunks::<LANES>();
    let mut sums = [T::default(); LANES];
    for (left, right) in left_chunks.iter().zip(right_chunks) {
        for lane in 0..LANES {
            sums[lane] += term(left[lane], right[lane]);
        }
    }
    let mut total = T::default();
    for sum in sums {
        total += sum;
    }
    for (&left, &right) in left_rest.iter().zip(right_rest) {
        total += term(left, right);
    }
    total
}

#[inline(always)]
fn length(encoded: &[[u8; 2]], read: impl Fn([u8; 2]) -> f32) -> f32 {
    sum(encoded, encoded, |bytes, _| f64::from(read(bytes)) * f64::from(read(bytes))).sqrt() as f32
}

/// Converts without the branches of the `half` crate, which prevent vectorization.
#[inline(always)]
pub fn read_float16(bytes: [u8; 2]) -> f32 {
    const INFINITY: u32 = 0x7c00;
    /// The two types' exponents have the biases 15 and 127.
    const BIAS_RATIO: f32 = (1u128 << (127 - 15)) as f32;
    let bits = u32::from(u16::from_le_bytes(bytes));
    let magnitude = bits & 0x7fff;
    let finite = (f32::from_bits(magnitude << 13) * BIAS_RATIO).to_bits();
    let exponent = if magnitude >= INFINITY { f32::INFINITY.to_bits() } else { 0 };
    f32::from_bits((bits & 0x8000) << 16 | exponent | finite)
}

#[inline(always)]
fn read_bfloat16(bytes: [u8; 2]) -> f32 {
    f32::from_bits(u32::from(u16::from_le_bytes(bytes)) << 16)
}

/// Rounds to the precision of FLOAT16, but not to its range. Like Redis, it rounds ties away from zero.
#[inline(always)]
pub fn round_to_float16(value: f32) -> f32 {
    const SMALLEST_NORMAL: f32 = 1.0 / (1 << 14) as f32;
    let magnitude = value.abs();
    let normal = f32::from_bits((magnitude.to_bits() + 0x1000) & !0x1fff);
    // Above 0.5, the values of an f32 are as far apart as FLOAT16's subnormal ones. The lowest bit breaks ties.
    let subnormal = (f32::from_bits(magnitude.to_bits() | 1) + 0.5) - 0.5;
    if magnitude >= SMALLEST_NORMAL { normal } else { subnormal }.copysign(value)
}

/// Rounds ties to even.
#[inline(always)]
fn round_to_bfloat16(value: f32) -> f32 {
    let bits = value.to_bits();
    f32::from_bits(bits.wrapping_add(0x7fff + (bits >> 16 & 1)) & !0xffff)
}
