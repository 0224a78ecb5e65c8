//! Reference-counted output buffers, which can share their bytes with a store.

use super::limits;
use std::ops::{Deref, Range};
use std::sync::Arc;

/// A slice of a shared buffer. Its address is stable for the lifetime of the parcel.
#[derive(Clone, Debug, Default)]
pub struct Parcel {
    bytes: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl Parcel {
    /// Splits off up to `max_len` bytes from the front.
    pub fn take_front(&mut self, max_len: usize) -> Parcel {
        let end = self.range.start + max_len.min(self.range.len());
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

/// Inserts each of `strings` into `bytes` at the given offset, and returns the result as a list of buffers to send. Long
/// strings are shared, and strings too short to justify a separate send are copied.
pub fn interleave(bytes: &[u8], strings: impl Iterator<Item = (usize, Parcel)>) -> Vec<Parcel> {
    let (mut parts, mut gathered, mut start) = (Vec::new(), Vec::new(), 0);
    for (offset, string) in strings {
        gathered.extend_from_slice(&bytes[std::mem::replace(&mut start, offset)..offset]);
        if string.len() < limits::SENT_ALONE_FROM {
            gathered.extend_from_slice(&string);
        } else {
            parts.extend([std::mem::take(&mut gathered).into(), string]);
        }
    }
    gathered.extend_from_slice(&bytes[start..]);
    parts.push(gathered.into());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleave_copies_only_short_strings() {
        let long = Parcel::from(vec![b'-'; limits::SENT_ALONE_FROM]);
        let strings = [(1, b"12".to_vec().into()), (2, long.clone()), (2, b"3".to_vec().into())];
        let parts = interleave(b"abc", strings.into_iter());
        assert_eq!(parts.iter().map(|part| &**part).collect::<Vec<_>>(), [b"a12b", &*long, b"3c"]);
        assert_eq!(parts[1].as_ptr(), long.as_ptr());
    }
}
