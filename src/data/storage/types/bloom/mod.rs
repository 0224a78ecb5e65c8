//! Scalable Bloom filters, bit-compatible with Redis 8.
//!
//! A filter is a list of layers, which Redis calls sub-filters. Items are added to the last layer. When it is full, a layer with
//! half the error rate is appended. Source: Almeida et al., "Scalable Bloom Filters", 2007.

mod bitmap;
mod chunks;
mod layer;
pub(crate) mod rdb;
#[cfg(test)]
mod tests;

use bitmap::Bitmap;
use coreslot_base::heap::{Defrag, Relocator, rounded};
use layer::{Hashes, Layer, Shape};

/// The maximum total size of a filter's bitmaps in bytes, regardless of the node's memory.
const MAX_BYTES: u64 = 1 << 40;
/// The maximum number of layers. Normal growth cannot reach it, because each layer halves the error rate, which underflows after
/// 1,074 halvings.
const MAX_LAYERS: usize = 2048;

/// The reason that a filter is not created or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A non-scaling filter has reached its capacity.
    Full,
    /// The bitmaps would exceed the size limit.
    TooLarge,
    /// The parameters or data are malformed.
    Invalid,
    /// A chunk starts outside the bitmaps.
    ChunkOffset,
    /// A chunk extends past the end of its layer.
    ChunkLength,
}

/// A Bloom filter. Only the default value, which marks a vacant slab entry, has no layers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Bloom {
    layers: Box<[Layer]>,
}

impl Bloom {
    /// Creates an empty filter with at most `limit` bytes of bitmap.
    pub fn new(capacity: u64, error: f64, expansion: u32, scales: bool, limit: u64) -> Result<Bloom, Refusal> {
        let (shape, bits) = Shape::first(capacity, error, expansion, scales);
        let mut bloom = Bloom::default();
        bloom.push(shape, bits, limit)?;
        Ok(bloom)
    }

    /// Appends an empty layer. Every layer is validated here, so any filter that exists can be saved and loaded again.
    fn push(&mut self, shape: Shape, bits: u64, limit: u64) -> Result<&mut Layer, Refusal> {
        if !shape.is_valid(bits) || self.layers.len() == MAX_LAYERS {
            return Err(Refusal::Invalid);
        }
        if self.bitmap_bytes() + bits / 8 > limit.min(MAX_BYTES) {
            return Err(Refusal::TooLarge);
        }
        let bitmap = Bitmap::zeroed((bits / 8) as usize);
        let heap_total = self.layers.last().map_or(0, |last| last.heap_total) + bitmap.heap_bytes();
        let mut layers = std::mem::take(&mut self.layers).into_vec();
        layers.reserve_exact(1);
        layers.push(Layer { shape, bitmap, items: 0, heap_total });
        self.layers = layers.into();
        Ok(self.newest())
    }

    fn newest(&mut self) -> &mut Layer {
        self.layers.last_mut().expect("a filter has a layer")
    }

    /// Returns whether the item may have been added.
    pub fn contains(&self, item: &[u8]) -> bool {
        let hashes = Hashes::of(item);
        self.layers.iter().rev().any(|layer| layer.contains(hashes))
    }

    /// Adds an item and returns whether it is new. The bitmaps may grow to `limit` bytes.
    pub fn insert(&mut self, item: &[u8], limit: u64) -> Result<bool, Refusal> {
        let hashes = Hashes::of(item);
        let (newest, older) = self.layers.split_last_mut().expect("a filter has a layer");
        if older.iter().rev().any(|layer| layer.contains(hashes)) {
            Ok(false)
        } else if newest.items < newest.shape.capacity {
            Ok(newest.insert(hashes))
        } else if newest.contains(hashes) {
            Ok(false)
        } else if newest.shape.scales() {
            let (shape, bits) = newest.shape.grown();
            Ok(self.push(shape, bits, limit)?.insert(hashes))
        } else {
            Err(Refusal::Full)
        }
    }

    /// Returns the number of items that were new when added.
    pub fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).fold(0, u64::wrapping_add)
    }

    /// Returns the number of items that fit without growth.
    pub fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.shape.capacity).fold(0, u64::wrapping_add)
    }

    /// Returns the number of layers.
    pub fn layer_count(&self) -> u64 {
        self.layers.len() as u64
    }

    /// Returns the growth factor, or `None` for a non-scaling filter.
    pub fn expansion(&self) -> Option<u32> {
        let shape = &self.layers[0].shape;
        shape.scales().then_some(shape.expansion)
    }

    /// Returns the total length of the bitmaps.
    pub fn bitmap_bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bitmap.bytes() as u64).sum()
    }

    /// Returns a line of BF.DEBUG for each layer.
    pub fn describe(&self) -> Vec<String> {
        self.layers.iter().map(Layer::describe).collect()
    }

    /// Returns the heap usage in bytes, including the parts of the bitmaps that are not allocated yet. O(1).
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        rounded(size_of_val::<[Layer]>(&self.layers)) + self.layers.last().map_or(0, |last| last.heap_total)
    }

    /// Frees about `budget` bitmap pieces (8 KiB each) of a discarded filter. Returns false once the rest is cheap to drop.
    pub(crate) fn release(&mut self, budget: usize) -> bool {
        self.layers.iter_mut().any(|layer| layer.bitmap.release(budget))
    }

    /// Converts a position in the concatenated bitmaps to a layer index and a position within that layer. `length` returns the
    /// size of a bitmap in the same unit as `position`: bytes or pieces.
    fn locate(&self, mut position: usize, length: impl Fn(&Bitmap) -> usize) -> Option<(usize, usize)> {
        for (index, layer) in self.layers.iter().enumerate() {
            match position.checked_sub(length(&layer.bitmap)) {
                Some(rest) => position = rest,
                None => return Some((index, position)),
            }
        }
        None
    }
}

impl Defrag for Bloom {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        if part == 0 {
            relocator.slice(&mut self.layers);
        }
        let Some((index, piece)) = self.locate(part, Bitmap::pieces) else { return false };
        self.layers[index].bitmap.defrag(piece, relocator) || index + 1 < self.layers.len()
    }
}
