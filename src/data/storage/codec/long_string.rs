//! Writes and reads long RDB strings in steps, without a second copy in memory.

use super::Error;
use super::encode::{ENCODED, LZF, put_length};
use super::input::{Fault, Input};
use super::lzf::compress;
use coreslot_base::simulation::Threshold;

/// The bytes that are compressed first, to find out whether that is worthwhile, and those of each later step.
const FIRST_BLOCK: usize = 8 * 1024;
const BLOCK: usize = 64 * 1024;
/// The most compressed bytes that are kept for the second pass.
const MAX_KEPT: usize = 4 << 20;
/// A string of this many bytes is read as it arrives. Its memory is reserved once as many have arrived, so that a short input
/// cannot cause a large allocation.
const LONG: usize = 256 * 1024;

const INVALID: Error = Error::Corrupt("Invalid LZF compressed string");

/// Writes a string that is read through a cursor `C`.
///
/// Blocks that are compressed separately form one LZF stream. Its length comes first, so a first pass measures it.
pub struct StringWriter<C> {
    length: usize,
    /// The next block to write, and the bytes before it.
    next: (C, usize),
    stage: Stage<C>,
}

enum Stage<C> {
    /// `kept` has the blocks before `StringWriter::next`, and `size` counts those before `ahead`.
    Measuring {
        ahead: (C, usize),
        size: usize,
        kept: Vec<u8>,
    },
    Compressed,
    Plain,
}

impl<C: Clone + Default> StringWriter<C> {
    pub fn new(length: usize) -> Self {
        StringWriter {
            length,
            next: Default::default(),
            stage: Stage::Measuring { ahead: Default::default(), size: 0, kept: Vec::new() },
        }
    }

    /// Processes a block. `read` must append about as many bytes as it is told, and advance the cursor. Returns the bytes read,
    /// and whether more steps are needed.
    pub fn step(
        &mut self,
        out: &mut Vec<u8>,
        compresses: bool,
        read: impl Fn(&mut C, usize, &mut Vec<u8>),
    ) -> (usize, bool) {
        let advance = |(cursor, done): &mut (C, usize), out: &mut Vec<u8>| {
            let (start, size) = (out.len(), if *done == 0 { FIRST_BLOCK } else { BLOCK });
            read(cursor, Threshold::WrittenAtOnce.scale(size).max(64).min(self.length - *done), out);
            *done += out.len() - start;
            out.len() - start
        };
        let mut block = Vec::new();
        match &mut self.stage {
            Stage::Plain => return (advance(&mut self.next, out), self.next.1 < self.length),
            Stage::Compressed => {
                advance(&mut self.next, &mut block);
                compress(&block, out);
            }
            Stage::Measuring { ahead, size, kept } => {
                if compresses {
                    advance(ahead, &mut block);
                    let mut compressed = Vec::with_capacity(block.len());
                    compress(&block, &mut compressed);
                    *size += compressed.len();
                    if *size <= Threshold::WrittenAtOnce.scale(MAX_KEPT) {
                        kept.extend(compressed);
                        self.next = ahead.clone();
                    }
                }
                if *size >= ahead.1 - ahead.1 / 16 {
                    put_length(out, self.length as u64);
                    (self.next, self.stage) = (Default::default(), Stage::Plain);
                } else if ahead.1 == self.length {
                    out.push(ENCODED << 6 | LZF);
                    [*size, self.length].into_iter().for_each(|length| put_length(out, length as u64));
                    out.append(kept);
                    self.stage = Stage::Compressed;
                }
            }
        }
        (block.len(), self.next.1 < self.length)
    }
}

/// Reads strings from input that arrives in blocks.
#[derive(Default)]
pub struct StringReader {
    bytes: Vec<u8>,
    length: usize,
    /// The encoded bytes of the current string that have not been read.
    unread: usize,
    is_compressed: bool,
}

impl StringReader {
    /// Returns whether a string has been read in part.
    pub fn is_open(&self) -> bool {
        self.unread > 0
    }

    /// Consumes some input, and returns the string once it is complete. After `Fault::Short`, the same input must follow again.
    #[inline]
    pub fn read(&mut self, input: &mut Input<'_>) -> Result<Option<Vec<u8>>, Fault> {
        if self.is_open() {
            return self.read_more(input);
        }
        let start = input.position();
        let fault = match input.string() {
            Ok(string) => return Ok(Some(string.into_owned())),
            Err(fault @ Fault::Short(_)) => fault,
            Err(fault) => return Err(fault),
        };
        input.rewind(start);
        let mut head = input.clone();
        let unread = input.text_length()? as usize;
        if unread < Threshold::LoadPiece.scale(LONG).max(8) {
            return Err(fault);
        }
        let is_compressed = head.byte()? == ENCODED << 6 | LZF;
        let length = if is_compressed { head.length().and_then(|_| head.length())? } else { unread as u64 };
        *self =
            StringReader { bytes: Vec::new(), length: super::input::checked_length(length)?, unread, is_compressed };
        Ok(None)
    }

    fn read_more(&mut self, input: &mut Input<'_>) -> Result<Option<Vec<u8>>, Fault> {
        let count = input.clone().pass(self.unread.min(BLOCK) as u64) as usize;
        let available = input.clone().take(count)?;
        if self.bytes.len() >= LONG {
            self.bytes
                .try_reserve_exact(self.length - self.bytes.len())
                .map_err(|_| Error::Corrupt("a string does not fit in memory"))?;
        }
        let used = if self.is_compressed {
            self.decompress(available)?
        } else {
            self.bytes.extend_from_slice(available);
            count
        };
        if used == 0 {
            return Err(if count == self.unread { INVALID.into() } else { Fault::Short(input.position() + count + 1) });
        }
        self.unread -= input.take(used)?.len();
        match self.unread {
            0 if self.bytes.len() != self.length => Err(INVALID.into()),
            0 => {
                self.bytes.shrink_to_fit();
                Ok(Some(std::mem::take(&mut self.bytes)))
            }
            _ => Ok(None),
        }
    }

    /// Decodes the complete LZF instructions in `input`, and returns their size. The library cannot resume a stream.
    fn decompress(&mut self, input: &[u8]) -> Result<usize, Error> {
        let (out, mut rest) = (&mut self.bytes, input);
        loop {
            let (high, low, mut count, size) = match *rest {
                [last @ 0..0x20, ref tail @ ..] if tail.len() > usize::from(last) => {
                    let literal;
                    (literal, rest) = tail.split_at(usize::from(last) + 1);
                    out.extend_from_slice(literal);
                    continue;
                }
                [high @ 0x20..0xe0, low, ..] => (high, low, usize::from(high >> 5) + 2, 2),
                [high @ 0xe0..=0xff, more, low, ..] => (high, low, usize::from(more) + 9, 3),
                _ if out.len() > self.length => return Err(INVALID),
                _ => return Ok(input.len() - rest.len()),
            };
            let from = out.len().checked_sub(usize::from(u16::from_be_bytes([high & 0x1f, low])) + 1).ok_or(INVALID)?;
            while count > 0 {
                let copied = count.min(out.len() - from);
                out.extend_from_within(from..from + copied);
                count -= copied;
            }
            rest = &rest[size..];
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use coreslot_base::random::Random;

    fn write(text: &[u8], compresses: bool) -> Vec<u8> {
        let (mut writer, mut out) = (StringWriter::new(text.len()), Vec::new());
        let read =
            |at: &mut usize, count, out: &mut Vec<u8>| out.extend(&text[std::mem::replace(at, *at + count)..*at]);
        while writer.step(&mut out, compresses, read).1 {}
        out
    }

    /// Never offers the reader more than 100 bytes.
    fn read(mut encoded: &[u8]) -> Result<Vec<u8>, Fault> {
        let mut reader = StringReader::default();
        loop {
            let mut input = Input::new(&encoded[..encoded.len().min(100)]);
            match reader.read(&mut input)? {
                Some(text) => return Ok(text),
                None => encoded = &encoded[input.position()..],
            }
        }
    }

    #[test]
    fn long_strings_round_trip_in_small_steps() {
        let mut random = Random::new(1);
        for (repeats, compresses, shrinks) in [(5, true, true), (5, false, false), (1, true, false)] {
            let words = std::iter::repeat_with(|| (random.index(1 << 32) as u32).to_le_bytes().repeat(repeats));
            let text = Vec::from_iter(words.flatten().take(1_000_000));
            let mut encoded = write(&text, compresses);
            assert_eq!(encoded.len() < text.len(), shrinks);
            assert!(Input::new(&encoded).string().unwrap() == text && read(&encoded).unwrap() == text);
            for wrong_length in [0, 255].into_iter().filter(|_| shrinks) {
                encoded[10] = wrong_length;
                assert_eq!(read(&encoded), Err(INVALID.into()));
            }
        }
    }
}
