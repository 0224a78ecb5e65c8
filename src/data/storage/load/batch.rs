//! The RDB records destined for one data core, as byte ranges of input blocks that all cores share.

use bytes::Bytes;
use std::ops::Range;

/// A chunk of one core's RDB stream: a list of input blocks, each with the byte ranges that belong to that core.
#[derive(Default)]
pub struct Batch(Vec<(Bytes, Vec<Range<usize>>)>);

impl Batch {
    /// Returns whether the batch is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn slices(&self) -> impl Iterator<Item = &[u8]> {
        self.0.iter().flat_map(|(block, ranges)| ranges.iter().map(|range| &block[range.clone()]))
    }

    #[inline(always)]
    pub(super) fn push_range(&mut self, block: &Bytes, range: Range<usize>) {
        match self.0.last_mut() {
            Some((last, ranges)) if last.as_ptr() == block.as_ptr() => match ranges.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                _ => ranges.push(range),
            },
            _ => self.0.push((block.clone(), vec![range])),
        }
    }

    /// Appends `bytes`: by reference if they lie within `block`, and as a copy otherwise.
    pub(super) fn push(&mut self, block: &Bytes, bytes: &[u8]) {
        match bytes.first().map(|first| block.element_offset(first)) {
            None => {}
            Some(Some(start)) => self.push_range(block, start..start + bytes.len()),
            Some(None) => self.push_range(&Bytes::copy_from_slice(bytes), 0..bytes.len()),
        }
    }
}
