//! Validates an RDB stream while it is written to a file, without building its values: the version must be known, the checksum
//! must match, and all key types must be supported.

use super::Error;
use super::read::{Item, Leniency, Reader};
use crate::key::KeyHasher;
use coreslot_contract::settings::EncodingLimits;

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

    /// Checks that the stream is complete. Call it after the last `push`.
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
    use std::assert_matches;

    fn check(bytes: &[u8], chunk_size: usize) -> Result<(), Error> {
        let mut check = Check::new(Leniency::default());
        bytes.chunks(chunk_size).try_for_each(|chunk| check.push(chunk))?;
        check.finish()
    }

    #[test]
    fn detects_invalid_streams() {
        let bytes = framed(|_| {});
        let damaged = [&bytes[..12], b"!", &bytes[13..]].concat();
        for chunk_size in [1, 5, 9, 1000] {
            assert_eq!(check(&bytes, chunk_size), Ok(()));
            assert_matches!(check(&damaged, chunk_size), Err(Error::Checksum { .. }));
            assert_eq!(check(b"REDIS0099 and more", chunk_size), Err(Error::Version(99)));
            assert_eq!(check(b"<html><body>", chunk_size), Err(Error::Signature));
            assert_eq!(check(b"REDIS", chunk_size), Err(Error::Truncated));
        }
        let unchecked = [&bytes[..bytes.len() - 8], &[0; 8]].concat();
        assert_eq!(check(&unchecked, 7), Ok(()));
    }
}
