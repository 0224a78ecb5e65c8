//! Approximates vectors by small integers, and bounds a distance from the product of two approximations.
//!
//! An approximation records its angle to the original. Angles obey the triangle inequality, so the angle between two vectors is
//! at least that between their approximations, minus both recorded angles. With the lengths, that bounds every metric.
//!
//! A stored vector has four bits per dimension. Byte `i` of its code has dimension `i` in the low bits, and the `i`th dimension
//! of the second half in the high bits. A query's vector has eight bits per dimension.

use std::ops::RangeInclusive;

use super::components::{LANES, sum};
use super::{Metric, Space};

/// The bytes of a code that a scan reads at once.
pub const CHUNK: usize = 32;
const TOP_LEVEL: f32 = 15.0;
/// Within this range, no product of a bound overflows, and underflow is negligible. Other vectors have no bounds.
const SQUARED_LENGTHS: RangeInclusive<f32> = 1e-24..=1e24;
/// How many standard deviations the levels may cover on each side of the mean. The first is best for a normal distribution.
const SPREADS: [f32; 3] = [2.5, 4.0, f32::INFINITY];

/// Returns the size of a stored vector's code in bytes.
pub fn code_size(space: Space) -> usize {
    space.dimensions.div_ceil(2)
}

/// Returns a bound on the rounding errors of one step below, relative to the lengths involved.
///
/// A sum has `dimensions / LANES + 2 * LANES` roundings in a row. Adding the offset to a product can cancel digits, which costs
/// at most `4 * sqrt(dimensions)` roundings, because the approximation has a component of at least 7.5. Rotating both vectors
/// adds fewer than `8 * LANES` roundings, each of half an epsilon.
fn tolerance(space: Space) -> f32 {
    (2 * space.dimensions / LANES + 12 * LANES) as f32 * f32::EPSILON
}

/// What a bound needs to know about a stored vector, besides its code.
#[derive(Clone, Copy, Debug)]
pub struct Header {
    /// The length of the vector, or 1 if the metric ignores it.
    pub length: f32,
    /// Adding this to each level gives the approximation.
    pub offset: f32,
    /// One over the length of the approximation.
    pub scale: f32,
    /// At least the sine of the angle between the vector and its approximation.
    pub sine: f32,
}

impl Header {
    /// Gives a bound of negative infinity.
    pub const UNKNOWN: Header = Header { length: f32::NAN, offset: 0.0, scale: 0.0, sine: 0.0 };
}

/// Sixteen evenly spaced levels. A component times `factor` is approximated by its level plus `offset`.
#[derive(Clone, Copy)]
struct Grid {
    factor: f32,
    offset: f32,
}

impl Grid {
    /// Adding this rounds a small number to an integer, and leaves that in the lowest bits.
    const ROUNDER: f32 = (1 << 23) as f32;

    #[inline(always)]
    fn new(low: f32, high: f32) -> Grid {
        // Equal components would otherwise divide by zero.
        let factor = TOP_LEVEL / (high - low).max(low.abs() / 1024.0);
        Grid { factor, offset: low * factor }
    }

    #[inline(always)]
    fn level_plus_rounder(self, component: f32) -> f32 {
        smaller(larger(component * self.factor - self.offset, 0.0), TOP_LEVEL) + Grid::ROUNDER
    }

    #[inline(always)]
    fn level(self, component: f32) -> u8 {
        self.level_plus_rounder(component).to_bits() as u8
    }

    #[inline(always)]
    fn approximate(self, component: f32) -> f32 {
        (self.level_plus_rounder(component) - Grid::ROUNDER) + self.offset
    }
}

/// Returns `right` if either is NaN, which takes one instruction where `f32::min` takes three.
#[inline(always)]
fn smaller(left: f32, right: f32) -> f32 {
    if left < right { left } else { right }
}

#[inline(always)]
fn larger(left: f32, right: f32) -> f32 {
    if left > right { left } else { right }
}

#[inline(always)]
fn sum_of_squares(components: &[f32], term: impl Fn(f32) -> f32) -> f32 {
    sum(components, components, |component, _| term(component) * term(component))
}

#[inline(always)]
fn extreme(components: &[f32], choose: impl Fn(f32, f32) -> f32) -> f32 {
    let first = components.first().copied().unwrap_or(0.0);
    let (chunks, rest) = components.as_chunks::<LANES>();
    let mut extremes = [first; LANES];
    for chunk in chunks {
        for lane in 0..LANES {
            extremes[lane] = choose(extremes[lane], chunk[lane]);
        }
    }
    extremes.iter().chain(rest).copied().fold(first, choose)
}

/// Writes the code of a stored vector, and returns its header.
#[inline(always)]
pub fn encode(space: Space, components: &[f32], code: &mut [u8]) -> Header {
    let squared_length = sum_of_squares(components, |component| component);
    if !SQUARED_LENGTHS.contains(&squared_length) {
        return Header::UNKNOWN;
    }
    let count = components.len() as f32;
    let mean = sum(components, components, |component, _| component) / count;
    let deviation = (squared_length / count - mean * mean).max(f32::MIN_POSITIVE).sqrt();
    let lowest = extreme(components, smaller);
    let highest = extreme(components, larger);

    // Clipping the outermost components leaves finer levels for the others, which pays unless they are far out.
    let mut grid = Grid::new(lowest, highest);
    let mut squared_error = f32::INFINITY;
    for spread in SPREADS {
        let other = Grid::new(lowest.max(mean - spread * deviation), highest.min(mean + spread * deviation));
        let scaled = sum_of_squares(components, |component| component * other.factor - other.approximate(component));
        let other_error = scaled / other.factor / other.factor;
        if other_error < squared_error {
            (grid, squared_error) = (other, other_error);
        }
    }

    let (first_half, second_half) = components.split_at(code.len());
    for (byte, &component) in code.iter_mut().zip(first_half) {
        *byte = grid.level(component);
    }
    for (byte, &component) in code.iter_mut().zip(second_half) {
        *byte |= grid.level(component) << 4;
    }
    Header {
        length: if space.ignores_lengths() { 1.0 } else { squared_length.sqrt() },
        offset: grid.offset,
        scale: sum_of_squares(components, |component| grid.approximate(component)).sqrt().recip(),
        sine: (squared_error / squared_length).sqrt() + tolerance(space),
    }
}

/// The approximation of a query's vector.
#[derive(Clone, Debug)]
pub struct ProbeCode {
    /// The factors for the low and the high bits of each chunk of a code. Those past its end are zero.
    pub weights: Vec<[[i8; CHUNK]; 2]>,
    weight_sum: f32,
    /// These three are like the fields of a [`Header`].
    length: f32,
    scale: f32,
    sine: f32,
    tolerance: f32,
    is_euclidean: bool,
    /// The share of the worst error that a bound allows for. Below 1, the bound is only likely.
    pub error_share: f32,
}

impl ProbeCode {
    pub fn new(space: Space, components: &[f64]) -> Option<ProbeCode> {
        let squared_length: f64 = sum(components, components, |left, right| left * right);
        if !SQUARED_LENGTHS.contains(&(squared_length as f32)) {
            return None;
        }
        let largest = components.iter().fold(0.0, |largest, component| component.abs().max(largest));
        let factor = f64::from(i8::MAX) / largest;
        let size = code_size(space);
        let mut weights = vec![[[0; CHUNK]; 2]; size.div_ceil(CHUNK)];
        let mut weight_sum = 0.0;
        let mut squared_weights = 0.0;
        let mut squared_error = 0.0;
        for (half, components) in components.chunks(size).enumerate() {
            for (index, component) in components.iter().enumerate() {
                let scaled = component * factor;
                let weight = (scaled + 0.5f64.copysign(scaled)) as i8;
                weights[index / CHUNK][half][index % CHUNK] = weight;
                let weight = f64::from(weight);
                weight_sum += weight;
                squared_weights += weight * weight;
                squared_error += (scaled - weight) * (scaled - weight);
            }
        }
        Some(ProbeCode {
            weights,
            weight_sum: weight_sum as f32,
            length: if space.ignores_lengths() { 1.0 } else { squared_length.sqrt() as f32 },
            scale: squared_weights.sqrt().recip() as f32,
            sine: ((squared_error / squared_length).sqrt() / factor) as f32,
            tolerance: tolerance(space),
            is_euclidean: space.metric == Metric::L2,
            error_share: 1.0,
        })
    }

    /// Returns a lower bound on the distance to a stored vector, given the product of its levels and the weights.
    #[inline(always)]
    pub fn lower_bound(&self, header: Header, product: i32) -> f32 {
        let complement = |value: f32| ((1.0 - value) * (1.0 + value)).sqrt();
        let estimate = (product as f32 + header.offset * self.weight_sum) * header.scale * self.scale + self.tolerance;
        // The sine of a sum is at most the sum of the sines. Above 1, the cosine is NaN and the vectors may be parallel.
        let worst_sine = header.sine + self.sine;
        // The rest of the error is taken to be at right angles to both vectors. It still shortens the estimate, which would
        // otherwise make all vectors look far if they are nearer to each other than to their codes.
        let stretch = (1.0 - (1.0 - self.error_share * self.error_share) * worst_sine * worst_sine).sqrt().recip();
        let (estimate, error_sine) = (estimate * stretch, worst_sine * self.error_share * stretch);
        let error_cosine = complement(error_sine);
        let rotated = estimate * error_cosine + complement(estimate) * error_sine;
        let cosine = if estimate < error_cosine { rotated } else { 1.0 };

        let lengths = self.length * header.length;
        let (base, slope) = match self.is_euclidean {
            true => (self.length * self.length + header.length * header.length, 2.0 * lengths),
            false => (1.0, lengths),
        };
        larger(base - slope * cosine - (base + slope) * self.tolerance, f32::NEG_INFINITY)
    }
}
