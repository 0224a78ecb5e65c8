//! Long arguments are received into their own buffer, which SET can store without a copy.
//!
//! A long argument always belongs to the first command in the client's input buffer, where an empty string serves as its
//! placeholder. The *driver* (the data core's event loop, in `cores`) may borrow the argument's buffer, so that the kernel
//! receives directly into it. No other input arrives for the client until the buffer is returned.

use coreslot_base::long_arguments::LongArguments;
use coreslot_base::{heap, limits};
use coreslot_resp::parse::{Span, worth_reserving};
use std::sync::Arc;

/// The length from which a buffer comes from the shared arena. Receiving it then takes far longer than that arena's lock.
const SHARED_ARENA_FROM: usize = 64 * 1024;

/// A long argument being received.
pub struct LongArgument {
    /// The bytes received so far.
    pub bytes: Arc<Vec<u8>>,
    length: usize,
    /// The number of bytes that the buffer held when it was lent to the driver, or 0 if it is not lent.
    lent: usize,
    /// The position of the argument's placeholder in the client's input buffer.
    pub place: Span,
    /// The command's earlier long arguments, and their total size.
    earlier: Vec<(Span, Arc<Vec<u8>>)>,
    earlier_bytes: usize,
}

impl LongArgument {
    /// Starts receiving `argument` into its own buffer. `input` must end with the argument's length header, which is rewritten to
    /// `$0` to form the placeholder. `initial` holds the bytes received after that header, and may include part of the final
    /// CRLF.
    pub fn cut_out(input: &mut Vec<u8>, argument: Span, initial: &[u8]) -> LongArgument {
        let digits = argument.len.ilog10() as usize + 1;
        input.truncate(argument.start - digits - 2);
        input.extend_from_slice(b"0\r\n");
        let place = Span { start: input.len(), len: 0 };
        let mut long = LongArgument {
            bytes: Arc::default(),
            length: argument.len,
            lent: 0,
            place,
            earlier: Vec::new(),
            earlier_bytes: 0,
        };
        input.extend_from_slice(long.fill(initial));
        long
    }

    /// Takes over from the previous long argument of the same command, which is complete.
    pub(crate) fn follow(&mut self, previous: LongArgument) {
        self.earlier_bytes = previous.total();
        self.earlier = previous.earlier;
        self.earlier.push((previous.place, previous.bytes));
    }

    /// Returns the bytes received for all long arguments of the command.
    pub(crate) fn total(&self) -> usize {
        self.earlier_bytes + self.received()
    }

    /// Returns all arguments of the complete command, and the buffers of the long ones.
    pub(crate) fn resolve<'a>(&'a self, input: &'a [u8], spans: &[Span]) -> (Vec<&'a [u8]>, LongArguments) {
        let mut long =
            self.earlier.iter().map(|(place, bytes)| (place, bytes)).chain([(&self.place, &self.bytes)]).peekable();
        let mut buffers = LongArguments::default();
        long.clone().for_each(|(_, bytes)| _ = buffers.insert(bytes));
        let argument =
            |span: &Span| long.next_if(|(place, _)| *place == span).map_or(span.of(input), |(_, bytes)| bytes);
        (spans.iter().map(argument).collect(), buffers)
    }

    /// Appends as much of `bytes` as the argument still needs, and returns the rest.
    pub fn fill<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let (argument_part, rest) = bytes.split_at(bytes.len().min(self.missing()));
        if !argument_part.is_empty() {
            self.reserve(argument_part.len()).extend_from_slice(argument_part);
        }
        rest
    }

    /// Returns the number of bytes received.
    pub fn received(&self) -> usize {
        self.bytes.len() + self.lent
    }

    /// Lends the buffer to the driver. Returns the buffer and the maximum number of bytes to receive into it.
    pub fn lend(&mut self) -> (Vec<u8>, usize) {
        let (missing, bytes) = (self.missing(), self.reserve(1));
        let wanted = (bytes.capacity() - bytes.len()).min(missing).min(limits::LANDED_AT_ONCE);
        let bytes = std::mem::take(bytes);
        self.lent = bytes.len();
        (bytes, wanted)
    }

    /// Takes the buffer back from the driver. Returns the number of bytes received since `lend`.
    pub fn take_back(&mut self, bytes: Vec<u8>) -> usize {
        *Arc::make_mut(&mut self.bytes) = bytes;
        self.bytes.len() - std::mem::take(&mut self.lent)
    }

    /// Returns the number of bytes remaining.
    pub fn missing(&self) -> usize {
        self.length - self.received()
    }

    fn reserve(&mut self, more: usize) -> &mut Vec<u8> {
        let buffer = Arc::make_mut(&mut self.bytes);
        if buffer.capacity() < buffer.len() + more {
            let added = worth_reserving(self.length, buffer.len() + more) - buffer.len();
            match self.length {
                SHARED_ARENA_FROM.. => heap::in_shared_arena(|| buffer.reserve_exact(added)),
                _ => buffer.reserve_exact(added),
            }
        }
        buffer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_fits_argument_for_any_input_split() {
        let value: Vec<u8> = (0..100_000_u32).map(|at| at as u8).collect();
        let head = b"*3\r\n$1\r\nx\r\n$100000\r\n";
        let command = [head, &value[..], b"\r\n$1\r\ny\r\n"].concat();
        for first in [0, 1, 5000, 99_999, 100_000, 100_001] {
            let (begun, rest) = command.split_at(head.len() + first);
            let (mut input, argument) = (head.to_vec(), Span { start: head.len(), len: value.len() });
            let mut long = LongArgument::cut_out(&mut input, argument, &begun[head.len()..]);
            assert!(long.bytes.capacity() <= 128 * first + 16 * 1024, "the declared length is not preallocated");
            rest.chunks(7000).for_each(|piece| input.extend_from_slice(long.fill(piece)));
            assert_eq!(input, b"*3\r\n$1\r\nx\r\n$0\r\n\r\n$1\r\ny\r\n");
            assert!(*long.bytes == value && long.bytes.capacity() == value.len() && long.place.start == 15);
        }
    }

    #[test]
    fn lent_buffer_is_counted_and_grows_with_input() {
        let mut long = LongArgument::cut_out(&mut b"$9000000\r\n".to_vec(), Span { start: 10, len: 9_000_000 }, b"ab");
        while long.missing() > 0 {
            let (before, (mut bytes, wanted)) = (long.received(), long.lend());
            assert!(long.received() == before && wanted > 0 && bytes.capacity() <= 128 * before + 32 * 1024);
            bytes.resize(before + wanted, b'c');
            assert_eq!(long.take_back(bytes), wanted);
        }
        assert!(long.fill(b"\r\n") == b"\r\n" && long.bytes.starts_with(b"abc") && long.bytes.capacity() == 9_000_000);
        assert_eq!(long.received(), 9_000_000);
    }
}
