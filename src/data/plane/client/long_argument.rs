//! A long argument, which is received into memory of its own: SET keeps that as the value, without another copy.
//!
//! It is of the first command in its client's input, where an empty argument stands in its place.

use crate::resp::parse::{Span, worth_reserving};
use std::sync::Arc;

/// See the module's header.
pub struct LongArgument {
    /// What has come of it.
    pub bytes: Arc<Vec<u8>>,
    length: usize,
    /// The empty argument in the input.
    pub place: Span,
}

impl LongArgument {
    /// Takes an argument out of `input`, which ends within it or its line end.
    pub fn cut_out(input: &mut Vec<u8>, argument: Span) -> LongArgument {
        let came = input.split_off(argument.start);
        let digits = argument.len.ilog10() as usize + 1;
        input.truncate(argument.start - digits - 2);
        input.extend_from_slice(b"0\r\n");
        let place = Span { start: input.len(), len: 0 };
        let mut long = LongArgument { bytes: Arc::default(), length: argument.len, place };
        input.extend_from_slice(long.fill(&came));
        long
    }

    /// Takes what belongs to it from the start of `bytes`, and returns the rest.
    pub fn fill<'b>(&mut self, bytes: &'b [u8]) -> &'b [u8] {
        let (own, rest) = bytes.split_at(bytes.len().min(self.length - self.bytes.len()));
        if !own.is_empty() {
            let held = Arc::make_mut(&mut self.bytes);
            if held.capacity() < held.len() + own.len() {
                held.reserve_exact(worth_reserving(self.length, held.len() + own.len()) - held.len());
            }
            held.extend_from_slice(own);
        }
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_takes_its_own_bytes_and_no_more_memory_however_they_come() {
        let value: Vec<u8> = (0..100_000_u32).map(|at| at as u8).collect();
        let head = b"*3\r\n$1\r\nx\r\n$100000\r\n";
        let command = [head, &value[..], b"\r\n$1\r\ny\r\n"].concat();
        for first in [0, 1, 5000, 99_999, 100_000, 100_001] {
            let (begun, rest) = command.split_at(head.len() + first);
            let mut input = begun.to_vec();
            let mut long = LongArgument::cut_out(&mut input, Span { start: head.len(), len: value.len() });
            assert!(long.bytes.capacity() <= 128 * first + 16 * 1024, "announcing takes no memory");
            rest.chunks(7000).for_each(|piece| input.extend_from_slice(long.fill(piece)));
            assert_eq!(input, b"*3\r\n$1\r\nx\r\n$0\r\n\r\n$1\r\ny\r\n");
            assert!(*long.bytes == value && long.bytes.capacity() == value.len() && long.place.start == 15);
        }
    }
}
