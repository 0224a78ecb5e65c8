//! Vectors: their encodings, distances, and the compact codes that let a search skip most of them.
//!
//! An index keeps no second copy of a vector. [`Codes`] has four bits per dimension, from which it derives a lower bound on the
//! distance to a [`Probe`]. A search reads the stored value only if that bound could change its result, so it is exact.
//! For HNSW, it rotates the vectors and adds a sketch of one bit per dimension, and KNN settles for bounds that are very likely.

mod codes;
mod components;
mod probe;
mod quantize;
#[cfg(test)]
mod recall_tests;
mod rotation;
mod scan;
mod sketch;
#[cfg(test)]
mod tests;

pub use codes::Codes;
pub use probe::Probe;

/// The type of a vector's components.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    UInt8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The square of the Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine.
    Cosine,
}

/// Describes the vectors of one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub element: Element,
    pub dimensions: usize,
    pub metric: Metric,
}

impl Space {
    /// Returns the size of a vector in bytes.
    pub fn size(self) -> usize {
        let element = match self.element {
            Element::Float64 => 8,
            Element::Float32 => 4,
            Element::Float16 | Element::BFloat16 => 2,
            Element::Int8 | Element::UInt8 => 1,
        };
        element * self.dimensions
    }

    /// Returns whether a number can be a component. The integer types take no fractions.
    pub fn accepts(self, component: f64) -> bool {
        !matches!(self.element, Element::Int8 | Element::UInt8) || component.fract() == 0.0
    }

    /// Appends the encoding of one component. Like Redis, it rounds to 32 bits before it rounds to 16, and integers wrap.
    pub fn push(self, component: f64, out: &mut Vec<u8>) {
        let single = component as f32;
        match self.element {
            Element::Float64 => out.extend(component.to_le_bytes()),
            Element::Float32 => out.extend(single.to_le_bytes()),
            Element::Float16 => out.extend(half::f16::from_f32(components::round_to_float16(single)).to_le_bytes()),
            Element::BFloat16 => out.extend(half::bf16::from_f32(single).to_le_bytes()),
            Element::Int8 | Element::UInt8 => out.push(component as i64 as u8),
        }
    }

    /// Returns whether vectors are scaled to length 1 and rounded to their own type before they are compared. Redis does so
    /// for every cosine, but only with 16 bits does the rounding change a distance noticeably.
    fn rounds_unit_vectors(self) -> bool {
        self.metric == Metric::Cosine && matches!(self.element, Element::Float16 | Element::BFloat16)
    }

    /// Returns whether a distance depends only on the angle between two vectors.
    fn ignores_lengths(self) -> bool {
        self.metric == Metric::Cosine && !self.rounds_unit_vectors()
    }
}
