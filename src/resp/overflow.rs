//! Takes a reply that outgrows its buffer or shares a value, and applies the client's limit while it is built.

use coreslot_base::chain::Chain;

/// The part of the current reply that has left its buffer. It precedes the part that is still there.
#[derive(Default)]
pub struct Overflow {
    pub(crate) chain: Chain,
    limit: Option<usize>,
}

impl Overflow {
    #[inline(always)]
    pub fn is_empty(&self) -> bool {
        self.chain.is_empty()
    }

    #[inline(always)]
    pub fn len(&self) -> usize {
        self.chain.len()
    }

    #[inline(always)]
    pub fn limit(&self) -> usize {
        self.limit.unwrap_or(usize::MAX)
    }

    /// Sets the size above which a reply is cut, and returns the previous one.
    pub fn replace_limit(&mut self, limit: usize) -> usize {
        self.limit.replace(limit).unwrap_or(usize::MAX)
    }

    /// Takes the reply's bytes from its buffer, in which it begins at `start`.
    #[cold]
    pub fn flush(&mut self, buffer: &mut Vec<u8>, start: usize) {
        self.chain.take_end_of(buffer, start);
        self.expect(0);
    }

    /// Cuts the reply if `more` bytes would exceed the limit.
    pub(crate) fn expect(&mut self, more: usize) {
        self.chain.cut_above(self.limit().saturating_sub(more));
    }

    pub fn take(&mut self) -> Chain {
        std::mem::take(&mut self.chain)
    }
}
