//! Parses input blocks in place. An RDB item is copied only if it crosses a block boundary.

use crate::rdb::Error;
use crate::rdb::input::{Fault, Input};

/// Memory is reserved for a whole item once this many of its bytes have arrived.
const RESERVED_FROM: usize = 1 << 20;

/// The first bytes of an incomplete item, carried over until the next block arrives.
#[derive(Default)]
pub(super) struct Carry {
    bytes: Vec<u8>,
    /// The length that `bytes` must reach before parsing is retried.
    wanted: usize,
}

impl Carry {
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Runs `parse` on any carried bytes followed by `rest`, the unread part of the current block, and advances `rest`. Returns
    /// `None` if the item continues in the next block.
    pub fn step<T>(
        &mut self,
        rest: &mut &[u8],
        mut parse: impl FnMut(&mut Input<'_>) -> Result<T, Fault>,
    ) -> Result<Option<T>, Error> {
        loop {
            let (carried, block) = (self.bytes.len(), *rest);
            if carried > 0 {
                // At least double the carried bytes. Each attempt reparses them, so small steps would take quadratic time.
                let count = self.wanted.saturating_sub(carried).max(carried).min(block.len());
                if carried > RESERVED_FROM && self.bytes.capacity() < self.wanted {
                    // Growing in steps would leave old copies resident. If this fails, the length may be corrupt.
                    _ = self
                        .bytes
                        .try_reserve_exact((self.wanted - carried).saturating_add(block.len().max(RESERVED_FROM)));
                }
                self.bytes.extend_from_slice(&block[..count]);
                *rest = &block[count..];
                if self.bytes.len() < self.wanted {
                    return Ok(None);
                }
            }
            let mut input = Input::new(if carried > 0 { &self.bytes } else { block });
            let (result, used) = (parse(&mut input), input.position());
            match used.checked_sub(carried) {
                Some(used) => (self.bytes, *rest) = (Vec::new(), &block[used..]),
                None => _ = self.bytes.drain(..used),
            }
            self.wanted = 0;
            match result {
                Ok(value) => return Ok(Some(value)),
                Err(Fault::Bad(error)) => return Err(error),
                Err(Fault::Short(needed)) => self.wanted = needed - used,
            }
            if carried == 0 {
                self.bytes = std::mem::take(rest).to_vec();
                return Ok(None);
            }
        }
    }
}
