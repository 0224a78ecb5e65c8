//! The RDB format of Bloom filters. A filter is written and read incrementally, one bitmap piece (about 8 KiB) at a time.

use super::bitmap::{Bitmap, PIECE};
use super::layer::Shape;
use super::{Bloom, MAX_BYTES};
use crate::codec::Error;
use crate::codec::input::{Fault, Input};
use crate::codec::module::{
    ModuleId, put_bytes, put_bytes_head, put_double, put_end, put_unsigned, read_bytes, read_bytes_head, read_double,
    read_end, read_unsigned,
};

pub const NAME: &str = "MBbloom--";
pub const ID: ModuleId = ModuleId::new(NAME, 4);

const INVALID: Error = Error::Corrupt("a Bloom filter has invalid or unsupported parameters");

/// Writes the module ID and the filter-wide fields, which precede the layers.
pub fn put_head(out: &mut Vec<u8>, bloom: &Bloom) {
    let Shape { options, expansion, .. } = bloom.layers[0].shape;
    ID.put(out);
    for value in [bloom.items(), bloom.layer_count(), u64::from(options), u64::from(expansion)] {
        put_unsigned(out, value);
    }
}

/// Writes bitmap piece `number`. A layer's parameters are written before its first piece, and its item count after its last. If
/// `number` is past the filter's last piece, writes the end marker and returns false. Only single-piece bitmaps are compressed,
/// because compression is not incremental.
pub fn put_piece(out: &mut Vec<u8>, bloom: &Bloom, number: usize, compressed: bool) -> bool {
    let Some((index, piece)) = bloom.locate(number, Bitmap::pieces) else {
        put_end(out);
        return false;
    };
    let layer = &bloom.layers[index];
    let (shape, bitmap) = (&layer.shape, &layer.bitmap);
    if piece == 0 {
        put_unsigned(out, shape.capacity);
        put_double(out, shape.error);
        put_unsigned(out, shape.hashes.into());
        put_double(out, shape.bits_per_item);
        put_unsigned(out, layer.bits());
        put_unsigned(out, shape.log_bits.into());
    }
    if bitmap.pieces() == 1 {
        put_bytes(out, bitmap.piece(0), compressed);
    } else {
        if piece == 0 {
            put_bytes_head(out, bitmap.bytes());
        }
        out.extend_from_slice(bitmap.piece(piece));
    }
    if piece + 1 == bitmap.pieces() {
        put_unsigned(out, layer.items);
    }
    true
}

/// A partly read filter.
pub struct Builder {
    bloom: Bloom,
    items: u64,
    layers: u64,
    options: u8,
    expansion: u32,
    /// The number of bytes of the current layer's bitmap that have been read. `None` between layers.
    filled: Option<usize>,
}

impl Builder {
    /// Reads the filter-wide fields that follow the module ID.
    pub fn new(input: &mut Input<'_>) -> Result<Builder, Fault> {
        Ok(Builder {
            bloom: Bloom::default(),
            items: read_unsigned(input)?,
            layers: read_unsigned(input)?,
            options: read_narrow(input)?,
            expansion: read_narrow(input)?,
            filled: None,
        })
    }

    /// Reads the next group of fields or the next bitmap piece. Returns the filter once it is complete. If `input` is too short,
    /// the builder is left unchanged.
    pub fn part(&mut self, input: &mut Input<'_>) -> Result<Option<Bloom>, Fault> {
        if let Some(filled) = self.filled {
            let layer = self.bloom.newest();
            self.filled = match PIECE.min(layer.bitmap.bytes() - filled) {
                0 => {
                    layer.items = read_unsigned(input)?;
                    None
                }
                length => {
                    layer.bitmap.write(filled, input.take(length)?);
                    Some(filled + length)
                }
            };
        } else if self.bloom.layer_count() < self.layers {
            self.filled = Some(self.begin_layer(input)?);
        } else if self.layers > 0 && self.bloom.items() == self.items {
            read_end(input)?;
            return Ok(Some(std::mem::take(&mut self.bloom)));
        } else {
            return Err(INVALID.into());
        }
        Ok(None)
    }

    /// Reads a layer's parameters. If the bitmap is compressed, also reads the whole bitmap. Returns the number of bitmap bytes
    /// filled.
    fn begin_layer(&mut self, input: &mut Input<'_>) -> Result<usize, Fault> {
        let (capacity, error) = (read_unsigned(input)?, read_double(input)?);
        let (hashes, bits_per_item) = (read_narrow::<u16>(input)?, read_double(input)?);
        let (bits, log_bits) = (read_unsigned(input)?, read_narrow::<u8>(input)?);
        let shape = Shape {
            capacity,
            error,
            bits_per_item,
            hashes,
            log_bits,
            options: self.options,
            expansion: self.expansion,
        };
        let start = input.position();
        let (length, data) = match read_bytes_head(input) {
            Err(Fault::Bad(_)) => {
                input.rewind(start);
                let data = read_bytes(input)?.into_owned();
                (data.len() as u64, data)
            }
            length => (length?, Vec::new()),
        };
        if length != bits / 8 {
            return Err(INVALID.into());
        }
        self.bloom.push(shape, bits, MAX_BYTES).map_err(|_| INVALID)?.bitmap.write(0, &data);
        Ok(data.len())
    }
}

fn read_narrow<T: TryFrom<u64>>(input: &mut Input<'_>) -> Result<T, Fault> {
    T::try_from(read_unsigned(input)?).map_err(|_| INVALID.into())
}
