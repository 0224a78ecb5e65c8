//! Bytes on their way to a socket, which a store may have at the same time.

use super::limits;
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

/// Returns `bytes` with each of `strings` at its place in them. Strings that are not worth a send of their own are copied.
pub fn interleave(bytes: &[u8], strings: impl Iterator<Item = (usize, Parcel)>) -> Vec<Parcel> {
    let (mut parts, mut gathered, mut start) = (Vec::new(), Vec::new(), 0);
    for (place, string) in strings {
        gathered.extend_from_slice(&bytes[std::mem::replace(&mut start, place)..place]);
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
    fn short_strings_join_the_bytes_around_them_and_long_ones_stay_where_they_are() {
        let long = Parcel::from(vec![b'-'; limits::SENT_ALONE_FROM]);
        let strings = [(1, b"12".to_vec().into()), (2, long.clone()), (2, b"3".to_vec().into())];
        let parts = interleave(b"abc", strings.into_iter());
        assert_eq!(parts.iter().map(|part| &**part).collect::<Vec<_>>(), [b"a12b", &*long, b"3c"]);
        assert_eq!(parts[1].as_ptr(), long.as_ptr());
    }
}
