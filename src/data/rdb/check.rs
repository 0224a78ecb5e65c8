//! Validates an RDB stream while it is written to a file, without building its values: the version must be known, the checksum
//! must match, and all key types must be supported.

use super::Error;
use super::read::{Item, Leniency, Reader};
use crate::contract::settings::EncodingLimits;
use crate::data::key::KeyHasher;

/// An incremental RDB validator.
pub struct Check(Reader);

impl Check {
    /// Creates a validator for a new stream.
    pub fn new(leniency: Leniency) -> Check {
        Check(Reader::new(EncodingLimits::default(), KeyHasher::new(0), true).lenient(leniency).looking())
    }

    /// Validates the next bytes.
    ///
    /// # Errors
    /// As soon as the stream is known to be unloadable.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.0.push(bytes);
        while let Some(item) = self.0.item()? {
            if item == Item::End {
                break;
            }
        }
        Ok(())
    }

    /// Ends the input.
    ///
    /// # Errors
    /// If the stream is truncated.
    pub fn finish(self) -> Result<(), Error> {
        if self.0.is_ended() { Ok(()) } else { Err(Error::Truncated) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::framed;
    use super::*;

    fn check(bytes: &[u8], piece: usize) -> Result<(), Error> {
        let mut check = Check::new(Leniency::default());
        bytes.chunks(piece).try_for_each(|piece| check.push(piece))?;
        check.finish()
    }

    #[test]
    fn detects_invalid_streams() {
        let bytes = framed(|_| {});
        let damaged = [&bytes[..12], b"!", &bytes[13..]].concat();
        for piece in [1, 5, 9, 1000] {
            assert_eq!(check(&bytes, piece), Ok(()));
            assert!(matches!(check(&damaged, piece), Err(Error::Checksum { .. })));
            assert_eq!(check(b"REDIS0099 and more", piece), Err(Error::Version(99)));
            assert_eq!(check(b"<html><body>", piece), Err(Error::Signature));
            assert_eq!(check(b"REDIS", piece), Err(Error::Truncated));
        }
        let unchecked = [&bytes[..bytes.len() - 8], &[0; 8]].concat();
        assert_eq!(check(&unchecked, 7), Ok(()));
    }
}
