//! The vector of a query, and its exact distance to stored vectors.

use coreslot_base::prefetch::prefetch_lines;
use coreslot_base::simd::Width;

use super::components::{self, Visitor, sum};
use super::quantize::ProbeCode;
use super::rotation;
use super::sketch::{self, SketchProbe};
use super::{Element, Metric, Space};

/// The deviations that an estimate allows for at Redis's default `EF_RUNTIME`, and for each doubling of that.
const DEVIATIONS: f32 = 1.8;
const DEFAULT_EFFORT: f32 = 10.0;
const DEVIATIONS_PER_DOUBLING: f32 = 0.4;
/// A code's error is far smaller than a sketch's, so this many times the deviations cost little.
const CODE_CAUTION: f32 = 1.5;
/// How much of a stored vector is prefetched. The CPU predicts the rest.
const PREFETCHED_LINES: usize = 32;

/// A query's vector, prepared for comparison with many others.
#[derive(Clone, Debug)]
pub struct Probe {
    space: Space,
    components: Vec<f64>,
    squared_length: f64,
    /// Empty if no field of its dimensions has sketches.
    rotated: Vec<f32>,
    /// None if the vector is too unusual to have bounds.
    pub(super) code: Option<ProbeCode>,
    /// Replaces `code` for a field with sketches.
    pub(super) rotated_code: Option<ProbeCode>,
    /// None if the bounds are certain.
    pub(super) sketch: Option<SketchProbe>,
}

impl Probe {
    /// Prepares a vector. If it does not have the size of `space`, every distance is NaN.
    pub fn new(space: Space, vector: &[u8]) -> Probe {
        let components = match vector.len() == space.size() {
            true => components::visit(space, vector, Collect),
            false => vec![f64::NAN; space.dimensions],
        };
        let squared_length = sum(&components, &components, |left, right| left * right);
        let code = ProbeCode::new(space, &components);
        let (mut rotated, mut rotated_code) = (Vec::new(), None);
        if sketch::DIMENSIONS.contains(&space.dimensions) {
            rotated.extend(components.iter().map(|component| *component as f32));
            rotation::rotate(space, &mut rotated);
            let widened = Vec::from_iter(rotated.iter().copied().map(f64::from));
            rotated_code = ProbeCode::new(rotation::rotated(space), &widened);
        }
        Probe { space, components, squared_length, rotated, code, rotated_code, sketch: None }
    }

    /// Makes the bounds of a field with sketches likely instead of certain. A higher `effort` makes them likelier.
    #[must_use]
    pub fn approximate(mut self, effort: u64) -> Probe {
        if let Some(code) = &mut self.rotated_code {
            let deviations = DEVIATIONS + DEVIATIONS_PER_DOUBLING * (effort as f32 / DEFAULT_EFFORT).log2();
            self.sketch = SketchProbe::new(self.space, &self.rotated, deviations);
            // One deviation of a random error is the worst error over the root of the dimensions.
            code.error_share = (CODE_CAUTION * deviations / (self.rotated.len() as f32).sqrt()).min(1.0);
        }
        self
    }

    pub fn space(&self) -> Space {
        self.space
    }

    /// Returns the distance to an encoded vector, with the same bits on every CPU. It is NaN for a vector of the wrong size,
    /// and for the cosine of a zero vector.
    pub fn distance(&self, vector: &[u8]) -> f64 {
        prefetch_lines(vector, PREFETCHED_LINES);
        self.distance_with(Width::BEST, vector)
    }

    pub(super) fn distance_with(&self, width: Width, vector: &[u8]) -> f64 {
        if vector.len() != self.space.size() {
            return f64::NAN;
        }
        let measure = width.run(
            #[inline(always)]
            || components::visit(self.space, vector, Measure(self)),
        );
        // Redis computes with 32 bits unless the vectors have 64. Rounding like it gives the same digits and ties more often.
        let distance = match (self.space.metric, self.space.element) {
            (Metric::L2, Element::Float64) => measure,
            (Metric::L2, _) => f64::from(measure as f32),
            (_, Element::Float64) => 1.0 - measure,
            (_, _) => f64::from(1.0 - measure as f32),
        };
        // The sign of a computed NaN depends on the CPU.
        if distance.is_nan() { f64::NAN } else { distance }
    }
}

struct Collect;

impl Visitor for Collect {
    type Output = Vec<f64>;

    fn visit<const SIZE: usize>(self, encoded: &[[u8; SIZE]], read: impl Fn([u8; SIZE]) -> f64) -> Vec<f64> {
        encoded.iter().map(|&bytes| read(bytes)).collect()
    }
}

/// Computes the squared distance, the inner product or the cosine.
struct Measure<'a>(&'a Probe);

impl Visitor for Measure<'_> {
    type Output = f64;

    #[inline(always)]
    fn visit<const SIZE: usize>(self, encoded: &[[u8; SIZE]], read: impl Fn([u8; SIZE]) -> f64) -> f64 {
        let Probe { space, components, squared_length, .. } = self.0;
        let square = |value: f64| value * value;
        if space.metric == Metric::L2 {
            return sum(components, encoded, |own, other| square(own - read(other)));
        }
        let product = sum(components, encoded, |own, other| own * read(other));
        if !space.ignores_lengths() {
            return product;
        }
        let other_squared_length = sum(encoded, encoded, |other, _| square(read(other)));
        // One root makes the cosine of equal vectors exactly 1, but its argument overflows sooner.
        let both = squared_length * other_squared_length;
        let lengths = if both.is_normal() { both.sqrt() } else { squared_length.sqrt() * other_squared_length.sqrt() };
        (product / lengths).clamp(-1.0, 1.0)
    }
}
