//! Compression of a list's interior nodes. It uses LZF, as snapshots do.

use super::super::listpack::Listpack;
use crate::base::heap::{Defrag, Relocator};

/// Minimum size to compress. Compression takes at least 35 us regardless of length.
const SHORTEST: usize = 1024;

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
        if bytes.len() < SHORTEST {
            return None;
        }
        let mut room = vec![0; bytes.len() - bytes.len() / 8];
        let length = lzf_rust::compress(bytes, &mut room).ok()?;
        Some(Compressed { bytes: room[..length].into(), size: bytes.len() as u32 })
    }

    /// Decompresses the listpack.
    pub fn unpack(&self) -> Listpack {
        let bytes = lzf_rust::decompress_into_vec(&self.bytes, self.size());
        bytes.ok().and_then(Listpack::from_bytes).expect("it was compressed here")
    }

    /// Returns the uncompressed size in bytes.
    pub fn size(&self) -> usize {
        self.size as usize
    }

    /// The compressed bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl Defrag for Compressed {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.bytes.defrag(part, relocator)
    }
}
