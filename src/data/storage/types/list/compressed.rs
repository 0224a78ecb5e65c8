//! Compression of a list's interior nodes. It uses LZF, as snapshots do.

use super::super::listpack::Listpack;
use crate::codec::lzf;
use coreslot_base::heap::{Defrag, Relocator};

/// Listpacks below this size are not worth compressing.
const MIN_BYTES: usize = 1024;

/// An LZF-compressed listpack.
#[derive(Debug)]
pub struct Compressed {
    bytes: Box<[u8]>,
    size: u32,
}

impl Compressed {
    /// Compresses `pack`. Returns `None` if it is too short or would shrink by less than an eighth.
    pub fn of(pack: &Listpack) -> Option<Compressed> {
        let bytes = pack.as_bytes();
        if bytes.len() < MIN_BYTES {
            return None;
        }
        let mut buffer = Vec::with_capacity(bytes.len());
        lzf::compress(bytes, &mut buffer);
        let is_smaller = buffer.len() <= bytes.len() - bytes.len() / 8;
        is_smaller.then(|| Compressed { bytes: buffer[..].into(), size: bytes.len() as u32 })
    }

    /// Decompresses the listpack.
    pub fn unpack(&self) -> Listpack {
        let bytes = lzf::decompress(&self.bytes, self.size());
        bytes.and_then(Listpack::from_bytes).expect("the bytes are a compressed valid listpack")
    }

    /// Returns the uncompressed size in bytes.
    pub fn size(&self) -> usize {
        self.size as usize
    }

    /// Returns the compressed bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl Defrag for Compressed {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.bytes.defrag(part, relocator)
    }
}
