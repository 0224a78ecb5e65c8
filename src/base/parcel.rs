//! Reference-counted output buffers, which can share their bytes with a store.

use super::limits;
use std::ops::{Deref, Range};
use std::sync::{Arc, Weak};

/// A slice of a shared buffer. Its address is stable for the lifetime of the parcel.
#[derive(Debug)]
pub struct Parcel {
    buffer: Buffer,
    range: Range<usize>,
}

#[derive(Clone, Debug)]
enum Buffer {
    Own(Arc<Vec<u8>>),
    /// A store or other readers may hold it too. The pieces of a parcel are one reader, and a clone is another.
    Shared(Arc<Reader>),
}

#[derive(Clone, Debug)]
struct Reader {
    /// Only readers have weak references, so those count the readers among the buffer's holders.
    mark: Weak<Vec<u8>>,
    bytes: Arc<Vec<u8>>,
}

impl Parcel {
    /// Splits off up to `max_len` bytes from the front.
    pub fn take_front(&mut self, max_len: usize) -> Parcel {
        let end = self.range.start + max_len.min(self.range.len());
        Parcel { range: std::mem::replace(&mut self.range.start, end)..end, buffer: self.buffer.clone() }
    }

    /// Returns how much of its length takes no memory on its account: all while a store holds the buffer, and otherwise all but its
    /// reader's equal share.
    #[doc(hidden)]
    pub fn referenced_bytes(&self) -> usize {
        let Buffer::Shared(reader) = &self.buffer else { return 0 };
        let readers = reader.mark.weak_count();
        self.len() - if Arc::strong_count(&reader.bytes) > readers { 0 } else { self.len() / readers }
    }
}

impl Clone for Parcel {
    fn clone(&self) -> Parcel {
        let buffer = match &self.buffer {
            Buffer::Shared(reader) => Buffer::Shared(Arc::new(Reader::clone(reader))),
            own => own.clone(),
        };
        Parcel { buffer, range: self.range.clone() }
    }
}

impl Default for Parcel {
    fn default() -> Parcel {
        Vec::new().into()
    }
}

impl From<Arc<Vec<u8>>> for Parcel {
    fn from(bytes: Arc<Vec<u8>>) -> Parcel {
        let range = 0..bytes.len();
        Parcel { buffer: Buffer::Shared(Arc::new(Reader { mark: Arc::downgrade(&bytes), bytes })), range }
    }
}

impl From<Vec<u8>> for Parcel {
    fn from(bytes: Vec<u8>) -> Parcel {
        Parcel { range: 0..bytes.len(), buffer: Buffer::Own(Arc::new(bytes)) }
    }
}

impl Deref for Parcel {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        let bytes = match &self.buffer {
            Buffer::Own(bytes) => bytes,
            Buffer::Shared(reader) => &reader.bytes,
        };
        &bytes[self.range.clone()]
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
    fn a_buffer_counts_once_and_only_while_nothing_else_holds_it() {
        let value = Arc::new(vec![0; 1200]);
        let mut parcels = vec![Parcel::from(value.clone()); 4];
        let memory = |parcels: &[Parcel]| parcels.iter().map(|it| it.len() - it.referenced_bytes()).sum::<usize>();
        assert_eq!(memory(&parcels), 0);
        drop(value);
        while !parcels.is_empty() {
            assert_eq!(memory(&parcels), 1200);
            let mut pieces = [parcels[0].take_front(120), parcels.remove(0)];
            assert_eq!(memory(&parcels) + memory(&pieces), 1200, "while a piece is being sent");
            pieces[1].range.start = 0;
            let [_, whole] = pieces;
            parcels.push(whole);
            parcels.pop();
        }
        assert_eq!(Parcel::from(vec![0; 1200]).take_front(10).referenced_bytes(), 0);
    }

    #[test]
    fn interleave_copies_only_short_strings() {
        let long = Parcel::from(vec![b'-'; limits::SENT_ALONE_FROM]);
        let strings = [(1, b"12".to_vec().into()), (2, long.clone()), (2, b"3".to_vec().into())];
        let parts = interleave(b"abc", strings.into_iter());
        assert_eq!(parts.iter().map(|part| &**part).collect::<Vec<_>>(), [b"a12b", &*long, b"3c"]);
        assert_eq!(parts[1].as_ptr(), long.as_ptr());
    }
}
