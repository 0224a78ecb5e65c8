//! A fixed rotation, which keeps all distances and spreads any vector evenly over its dimensions.
//!
//! The error of a rotated vector's sketch or code points in a random direction, whatever the data looks like. Otherwise, vectors
//! with a few dominant components would have errors in just the directions that tell neighbors apart.

use super::Space;

const LANES: usize = 8;

/// Returns the space of the rotated vectors, which are padded.
pub fn rotated(space: Space) -> Space {
    Space { dimensions: space.dimensions.next_multiple_of(64), ..space }
}

/// Replaces each pair of `left` and `right` with its sum and difference, times `factor`.
#[inline(always)]
fn butterflies(left: &mut [f32], right: &mut [f32], factor: f32) {
    for (left, right) in left.iter_mut().zip(right) {
        (*left, *right) = ((*left + *right) * factor, (*left - *right) * factor);
    }
}

/// Applies the normalized Walsh-Hadamard transform. The length is a power of two, and at least [`LANES`].
#[inline(always)]
fn hadamard(values: &mut [f32]) {
    let factor = (values.len() as f32).sqrt().recip();
    for chunk in values.as_chunks_mut::<LANES>().0 {
        // Three steps, each of which also moves the next index bit into place.
        for scale in [factor, 1.0, 1.0] {
            let [a, b, c, d, e, f, g, h] = *chunk;
            *chunk = [a + b, c + d, e + f, g + h, a - b, c - d, e - f, g - h].map(|value| value * scale);
        }
    }
    for half in (LANES.ilog2()..values.len().ilog2()).map(|bit| 1 << bit) {
        for pair in values.chunks_exact_mut(2 * half) {
            let (left, right) = pair.split_at_mut(half);
            butterflies(left, right, 1.0);
        }
    }
}

/// Pads and rotates a vector. Each round flips some signs, transforms one end, and mixes the halves.
#[inline(always)]
pub fn rotate(space: Space, values: &mut Vec<f32>) {
    let length = rotated(space).dimensions;
    values.resize(length, 0.0);
    let part = 1 << length.ilog2();
    for round in 0..3 {
        for (index, value) in (round * length as u32..).zip(values.iter_mut()) {
            let mixed = index.wrapping_mul(0x9E37_79B1);
            let sign = (mixed ^ mixed >> 15).wrapping_mul(0x85EB_CA6B) & 1 << 31;
            *value = f32::from_bits(value.to_bits() ^ sign);
        }
        hadamard(if round == 1 { &mut values[length - part..] } else { &mut values[..part] });
        if part < length {
            let (left, right) = values.split_at_mut(length / 2);
            butterflies(left, right, std::f32::consts::FRAC_1_SQRT_2);
        }
    }
}
