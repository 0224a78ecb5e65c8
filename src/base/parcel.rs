//! Bytes on their way to a socket, which a store may have at the same time.

use std::ops::{Deref, Range};
use std::sync::Arc;

/// A part of some bytes that stay where they are for as long as this lives.
#[derive(Clone, Debug, Default)]
pub struct Parcel {
    bytes: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl Parcel {
    /// Takes off the first bytes, `most` at most.
    pub fn take_front(&mut self, most: usize) -> Parcel {
        let end = self.range.start + most.min(self.range.len());
        Parcel { bytes: self.bytes.clone(), range: std::mem::replace(&mut self.range.start, end)..end }
    }
}

impl From<Arc<Vec<u8>>> for Parcel {
    fn from(bytes: Arc<Vec<u8>>) -> Parcel {
        Parcel { range: 0..bytes.len(), bytes }
    }
}

impl From<Vec<u8>> for Parcel {
    fn from(bytes: Vec<u8>) -> Parcel {
        Arc::new(bytes).into()
    }
}

impl Deref for Parcel {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.range.clone()]
    }
}
