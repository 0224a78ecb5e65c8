//! Decodes RDB numbers and strings from input that may be incomplete.

use super::Error;
use super::encode::{BITS_6, BITS_14, BITS_32, BITS_64, ENCODED, INT_8, INT_16, INT_32, LZF};
use std::borrow::Cow;

/// The maximum string length in bytes. A longer string is corrupt, because Redis could not have stored it. Source: the limit of
/// `proto-max-bulk-len`, and the range of LZF's offsets.
const MAX_STRING_LEN: u64 = 1 << 32;
/// The maximum expansion ratio of LZF: a 3-byte back reference yields up to 264 bytes.
const MAX_LZF_EXPANSION: u64 = 88;

/// The reason that a read failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The input is incomplete. The value is the number of bytes needed, counted from the start of the input.
    Short(usize),
    /// The input is invalid.
    Bad(Error),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        Fault::Bad(error)
    }
}

/// A cursor over a byte slice.
#[derive(Clone)]
pub struct Input<'b> {
    bytes: &'b [u8],
    at: usize,
}

impl<'b> Input<'b> {
    /// Creates a cursor at the start of `bytes`.
    pub fn new(bytes: &'b [u8]) -> Input<'b> {
        Input { bytes, at: 0 }
    }

    /// Returns the number of bytes consumed.
    pub fn position(&self) -> usize {
        self.at
    }

    /// Moves the cursor to `position`.
    pub fn rewind(&mut self, position: usize) {
        self.at = position;
    }

    /// Returns whether all input has been consumed.
    pub fn is_at_end(&self) -> bool {
        self.at == self.bytes.len()
    }

    /// Skips up to `bytes` bytes, and returns the number skipped.
    pub fn pass(&mut self, bytes: u64) -> u64 {
        let skipped = usize::try_from(bytes).unwrap_or(usize::MAX).min(self.bytes.len() - self.at);
        self.at += skipped;
        skipped as u64
    }

    /// Reads `length` bytes.
    #[inline(always)]
    pub fn take(&mut self, length: usize) -> Result<&'b [u8], Fault> {
        let Some(end) = self.at.checked_add(length) else {
            return Err(Error::Corrupt("a length is out of range").into());
        };
        let Some(taken) = self.bytes.get(self.at..end) else { return Err(Fault::Short(end)) };
        self.at = end;
        Ok(taken)
    }

    /// Reads `N` bytes.
    #[inline(always)]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    /// Reads one byte.
    #[inline(always)]
    pub fn byte(&mut self) -> Result<u8, Fault> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a length.
    #[inline(always)]
    pub fn length(&mut self) -> Result<u64, Fault> {
        match self.length_or_encoding()? {
            Ok(length) => Ok(length),
            Err(_) => Err(Error::Corrupt("expected a length, found a string encoding").into()),
        }
    }

    /// Reads a length (inner `Ok`) or a special string encoding (inner `Err`).
    #[inline(always)]
    fn length_or_encoding(&mut self) -> Result<Result<u64, u8>, Fault> {
        let first = self.byte()?;
        let low = first & 0x3f;
        Ok(match (first >> 6, first) {
            (BITS_6, _) => Ok(u64::from(low)),
            (BITS_14, _) => Ok(u64::from(low) << 8 | u64::from(self.byte()?)),
            (ENCODED, _) => Err(low),
            (_, BITS_32) => Ok(u64::from(u32::from_be_bytes(self.array()?))),
            (_, BITS_64) => Ok(u64::from_be_bytes(self.array()?)),
            _ => return Err(Error::Corrupt("unknown length encoding").into()),
        })
    }

    /// Reads a string in any encoding.
    #[inline(always)]
    pub fn string(&mut self) -> Result<Cow<'b, [u8]>, Fault> {
        match self.length_or_encoding()? {
            Ok(length) => Ok(Cow::Borrowed(self.take(checked_length(length)?)?)),
            Err(encoding) => self.encoded(encoding).map(Cow::Owned),
        }
    }

    fn encoded(&mut self, encoding: u8) -> Result<Vec<u8>, Fault> {
        let value = match encoding {
            LZF => return self.compressed(),
            INT_8 => i32::from(i8::from_le_bytes(self.array()?)),
            INT_16 => i32::from(i16::from_le_bytes(self.array()?)),
            INT_32 => i32::from_le_bytes(self.array()?),
            _ => return Err(Error::Corrupt("Unknown RDB string encoding type").into()),
        };
        Ok(itoa::Buffer::new().format(value).as_bytes().to_vec())
    }

    /// Reads a string's header, and returns the number of encoded bytes that follow.
    #[inline(always)]
    pub fn text_length(&mut self) -> Result<u64, Fault> {
        Ok(match self.length_or_encoding()? {
            Ok(length) => checked_length(length)? as u64,
            Err(INT_8) => 1,
            Err(INT_16) => 2,
            Err(INT_32) => 4,
            Err(LZF) => {
                let (packed, _) = (self.length()?, self.length()?);
                checked_length(packed)? as u64
            }
            Err(_) => return Err(Error::Corrupt("Unknown RDB string encoding type").into()),
        })
    }

    fn compressed(&mut self) -> Result<Vec<u8>, Fault> {
        const INVALID: Error = Error::Corrupt("Invalid LZF compressed string");
        let (packed, length) = (self.length()?, self.length()?);
        if length > checked_length(packed)? as u64 * MAX_LZF_EXPANSION {
            return Err(INVALID.into());
        }
        let bytes = self.take(packed as usize)?;
        super::lzf::decompress(bytes, checked_length(length)?).ok_or(INVALID.into())
    }

    /// Reads an expiry time in milliseconds. -1 means no expiry. Other negative times become 0, which is already expired.
    #[inline(always)]
    pub fn expiry(&mut self) -> Result<Option<u64>, Fault> {
        let time = i64::from_le_bytes(self.array()?);
        Ok((time != -1).then_some(u64::try_from(time).unwrap_or(0)))
    }

    /// Returns the bytes that were read.
    pub fn consumed(&self) -> &'b [u8] {
        &self.bytes[..self.at]
    }

    /// Reads a little-endian 64-bit float.
    pub fn float(&mut self) -> Result<f64, Fault> {
        Ok(f64::from_le_bytes(self.array()?))
    }

    /// Reads a float in the legacy encoding: length-prefixed text, or a marker for NaN or an infinity.
    pub fn float_text(&mut self) -> Result<f64, Fault> {
        let length = match self.byte()? {
            255 => return Ok(f64::NEG_INFINITY),
            254 => return Ok(f64::INFINITY),
            253 => return Ok(f64::NAN),
            length => length,
        };
        let text = std::str::from_utf8(self.take(usize::from(length))?).ok();
        text.and_then(|text| text.trim_start().parse().ok()).ok_or(Error::Corrupt("a score is not a number").into())
    }
}

/// Validates a string length.
#[inline(always)]
pub(super) fn checked_length(length: u64) -> Result<usize, Error> {
    if length > MAX_STRING_LEN {
        Err(Error::Corrupt("a string exceeds the maximum length"))
    } else {
        Ok(length as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::super::encode::{put_length, put_string};
    use super::*;
    use std::assert_matches;

    #[test]
    fn lengths_round_trip() {
        for length in [0, 63, 64, 16_383, 16_384, u64::from(u32::MAX), u64::from(u32::MAX) + 1, u64::MAX] {
            let mut bytes = Vec::new();
            put_length(&mut bytes, length);
            assert_eq!(Input::new(&bytes).length(), Ok(length));
            assert!(Input::new(&bytes[..bytes.len() - 1]).length().is_err());
        }
        assert_matches!(Input::new(&[0x82]).length(), Err(Fault::Bad(_)));
    }

    #[test]
    fn strings_round_trip() {
        let long = "abc".repeat(1000);
        for text in ["", "0", "-1", "127", "-129", "32768", "-2147483648", "2147483648", "007", "+1", "-0", &long] {
            for compressed in [false, true] {
                let mut bytes = Vec::new();
                put_string(&mut bytes, text.as_bytes(), compressed);
                assert_eq!(Input::new(&bytes).string().unwrap(), text.as_bytes());
                assert!(text.len() < 100 || !compressed || bytes.len() < 100);
            }
        }
    }

    #[test]
    fn bogus_length_does_not_allocate() {
        // The first input declares a length of 2^40 bytes. The second declares that 3 compressed bytes expand to 2^31.
        assert_matches!(Input::new(&[BITS_64, 0, 0, 1, 0, 0, 0, 0, 0]).string(), Err(Fault::Bad(_)));
        let bomb = [ENCODED << 6 | LZF, 3, BITS_32, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0];
        assert_matches!(Input::new(&bomb).string(), Err(Fault::Bad(_)));
        // If the length is plausible, the decoder asks for more input without allocating.
        assert_eq!(Input::new(&[BITS_32, 0x20, 0, 0, 0]).string(), Err(Fault::Short(5 + 0x2000_0000)));
    }

    #[test]
    fn old_floats_are_text() {
        assert_eq!(Input::new(b"\x033.5").float_text(), Ok(3.5));
        assert_eq!(Input::new(b"\xfe").float_text(), Ok(f64::INFINITY));
        assert_matches!(Input::new(b"\x02xy").float_text(), Err(Fault::Bad(_)));
    }
}
