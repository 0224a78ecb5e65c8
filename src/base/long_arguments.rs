//! The arguments that were received into their own buffers. Transactions, hops and stores keep those instead of copying them.

use crate::simulation::Threshold;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Offsets from here on lie outside any buffer, and name a long argument.
const OUTSIDE: usize = 1 << 62;

/// A set of buffers, found by their addresses. Cloning it is cheap.
#[derive(Clone, Default)]
pub struct LongArguments(Option<Arc<BTreeMap<usize, Arc<Vec<u8>>>>>);

fn offset_of(argument: &[u8]) -> usize {
    argument.as_ptr().addr() | OUTSIDE
}

impl LongArguments {
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    #[cold]
    pub fn insert(&mut self, buffer: &Arc<Vec<u8>>) -> usize {
        Arc::make_mut(self.0.get_or_insert_default()).insert(offset_of(buffer), buffer.clone());
        offset_of(buffer)
    }

    /// Returns the buffer that `argument` borrows whole, if it is in this set.
    #[inline(always)]
    pub fn buffer_of(&self, argument: &[u8]) -> Option<&Arc<Vec<u8>>> {
        if argument.len() < Threshold::LongArgument.get() {
            None
        } else {
            self.find(offset_of(argument), argument.len())
        }
    }

    #[cold]
    #[inline(never)]
    fn find(&self, offset: usize, len: usize) -> Option<&Arc<Vec<u8>>> {
        self.0.as_ref()?.get(&offset).filter(|buffer| buffer.len() == len)
    }

    /// Keeps the buffer of `argument` if `source` has it, and otherwise appends a copy to `bytes`. Returns the offset for `read`.
    #[inline(always)]
    pub fn write(&mut self, bytes: &mut Vec<u8>, argument: &[u8], source: &LongArguments) -> usize {
        if let Some(buffer) = source.buffer_of(argument) {
            return self.insert(buffer);
        }
        let offset = bytes.len();
        bytes.extend_from_slice(argument);
        offset
    }

    #[inline(always)]
    pub fn read<'a>(&'a self, bytes: &'a [u8], offset: usize, len: usize) -> &'a [u8] {
        bytes.get(offset..offset + len).unwrap_or_else(|| self.find(offset, len).expect("the offset is from `write`"))
    }
}
