//! The format of BF.SCANDUMP and BF.LOADCHUNK: a little-endian header, then chunks of the concatenated bitmaps.
//!
//! The header's cursor is 1. A chunk's cursor is 1 plus the offset at which the chunk ends.

use super::bitmap::{Bitmap, PIECE};
use super::layer::Shape;
use super::{Bloom, Refusal};

/// The longest chunk of BF.SCANDUMP, as in Redis.
const MAX_CHUNK: usize = 16 << 20;

impl Bloom {
    /// Returns the BF.SCANDUMP header, which encodes everything except the bitmaps.
    pub fn header(&self) -> Vec<u8> {
        let Shape { options, expansion, .. } = self.layers[0].shape;
        let mut out = self.items().to_le_bytes().to_vec();
        out.extend([self.layers.len() as u32, u32::from(options), expansion].into_iter().flat_map(u32::to_le_bytes));
        for layer in &self.layers {
            let shape = &layer.shape;
            out.extend([layer.bits() / 8, layer.bits(), layer.items].into_iter().flat_map(u64::to_le_bytes));
            out.extend([shape.error, shape.bits_per_item].into_iter().flat_map(f64::to_le_bytes));
            out.extend(u32::from(shape.hashes).to_le_bytes());
            out.extend(shape.capacity.to_le_bytes());
            out.push(shape.log_bits);
        }
        out
    }

    /// Creates a filter with zeroed bitmaps from a BF.SCANDUMP header. The bitmaps may total at most `limit` bytes.
    pub fn from_header(mut header: &[u8], limit: u64) -> Result<Bloom, Refusal> {
        let input = &mut header;
        let (total, count): (u64, u32) = (field(input, 8)?, field(input, 4)?);
        let (options, expansion): (u8, u32) = (field(input, 4)?, field(input, 4)?);
        let mut bloom = Bloom::default();
        for _ in 0..count {
            let (bytes, bits, items): (u64, u64, u64) = (field(input, 8)?, field(input, 8)?, field(input, 8)?);
            let shape = Shape {
                error: f64::from_bits(field(input, 8)?),
                bits_per_item: f64::from_bits(field(input, 8)?),
                hashes: field(input, 4)?,
                capacity: field(input, 8)?,
                log_bits: field(input, 1)?,
                options,
                expansion,
            };
            if bytes != bits / 8 {
                return Err(Refusal::Invalid);
            }
            bloom.push(shape, bits, limit)?.items = items;
        }
        if count > 0 && input.is_empty() && bloom.items() == total { Ok(bloom) } else { Err(Refusal::Invalid) }
    }

    /// Returns the chunk that follows `cursor`, as slices to be concatenated. The result is empty after the last chunk.
    pub fn chunk_after(&self, cursor: usize) -> Vec<&[u8]> {
        let Some((index, at)) = self.locate_cursor(cursor) else { return Vec::new() };
        let bitmap = &self.layers[index].bitmap;
        bitmap.read(at..bitmap.bytes().min(at + MAX_CHUNK)).collect()
    }

    /// Writes the chunk `data` into the bitmaps. `cursor` is the chunk's cursor, which marks its end.
    pub fn load_chunk(&mut self, cursor: usize, data: &[u8]) -> Result<(), Refusal> {
        if cursor < data.len().max(1) {
            return Err(Refusal::Invalid);
        }
        let (index, at) = self.locate_cursor(cursor - data.len()).ok_or(Refusal::ChunkOffset)?;
        let bitmap = &mut self.layers[index].bitmap;
        if at + data.len() > bitmap.bytes() {
            return Err(Refusal::ChunkLength);
        }
        bitmap.write(at, data);
        Ok(())
    }

    fn locate_cursor(&self, cursor: usize) -> Option<(usize, usize)> {
        self.locate(cursor.checked_sub(1)?, Bitmap::bytes)
    }

    /// Calls `visit` with the cursor and data of bitmap piece `number`, unless the piece is all zeros. For piece 0, it first
    /// visits the header. Returns false if `number` is past the last piece.
    pub(crate) fn visit_piece(&self, number: usize, mut visit: impl FnMut(usize, &[u8])) -> bool {
        if number == 0 {
            visit(1, &self.header());
        }
        let Some((index, piece)) = self.locate(number, Bitmap::pieces) else { return false };
        if let Some(data) = self.layers[index].bitmap.nonzero_piece(piece) {
            let earlier: usize = self.layers[..index].iter().map(|layer| layer.bitmap.bytes()).sum();
            visit(1 + earlier + piece * PIECE + data.len(), data);
        }
        true
    }

    /// Visits all chunks that are needed to recreate the filter.
    #[doc(hidden)]
    pub fn visit_pieces(&self, mut visit: impl FnMut(usize, &[u8])) {
        let mut number = 0;
        while self.visit_piece(number, &mut visit) {
            number += 1;
        }
    }
}

/// Reads an unsigned integer of `width` bytes.
fn field<T: TryFrom<u64>>(input: &mut &[u8], width: usize) -> Result<T, Refusal> {
    let mut bytes = [0; 8];
    bytes[..width].copy_from_slice(input.split_off(..width).ok_or(Refusal::Invalid)?);
    T::try_from(u64::from_le_bytes(bytes)).map_err(|_| Refusal::Invalid)
}
