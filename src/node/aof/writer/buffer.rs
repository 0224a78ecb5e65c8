//! The commands that wait to be written to the AOF.

use bytes::{Buf, Bytes};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::io::{self, IoSlice, Write};

/// Bytes that are not written yet.
#[derive(Default)]
pub struct Buffer {
    pub chunks: VecDeque<Bytes>,
    pub size: usize,
}

impl Buffer {
    pub fn is_empty(&self) -> bool {
        self.size == 0
    }

    /// Removes the first `count` bytes.
    pub fn advance(&mut self, mut count: usize) {
        self.size -= count;
        while let Some(chunk) = self.chunks.pop_front_if(|chunk| chunk.len() <= count) {
            count -= chunk.len();
        }
        self.chunks.front_mut().into_iter().for_each(|chunk| chunk.advance(count));
        self.chunks.shrink_to(4096);
    }

    pub fn clear(&mut self) {
        self.advance(self.size);
    }
}

/// Writes until done or until an error occurs. Returns the number of bytes written and the result.
pub fn write_chunks(file: &mut impl Write, chunks: &VecDeque<Bytes>) -> (usize, io::Result<()>) {
    let mut slices: SmallVec<[_; 8]> = chunks.iter().map(|chunk| IoSlice::new(chunk)).collect();
    let (mut rest, mut written) = (&mut slices[..], 0);
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return (written, Err(io::ErrorKind::WriteZero.into())),
            Ok(count) => {
                IoSlice::advance_slices(&mut rest, count);
                written += count;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return (written, Err(error)),
        }
    }
    (written, Ok(()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_write_is_reported() {
        struct Short(usize);
        impl Write for Short {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0 -= bytes.len().min(2).min(self.0);
                if self.0 == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(2) }
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (written, result) = write_chunks(&mut Short(6), &["12".into(), "345678".into()].into());
        assert_eq!((written, result.unwrap_err().kind()), (4, io::ErrorKind::StorageFull));
    }
}
