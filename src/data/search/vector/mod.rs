//! Vectors: their encodings, distances, and the compact codes that let a search skip most of them.

/// The type of a vector's components.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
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
        };
        element * self.dimensions
    }
}
