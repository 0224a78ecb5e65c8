//! RDB versions. Redis numbers its versions from 1, and Valkey-specific versions start at 80.
//!
//! Type numbers and opcodes from 22 up can have different meanings in Redis and Valkey.

use super::Error;

/// An RDB format version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u16);

/// The length in bytes of an RDB file header: the magic string and the version.
pub(crate) const HEADER: usize = 9;
/// The first Valkey-specific version.
const VALKEY: u16 = 80;
/// The newest supported Redis and Valkey versions, which Redis 8.10 and Valkey 9.1 write.
const NEWEST: [u16; 2] = [15, 80];

impl Version {
    /// The version that Redis 7.0 writes.
    pub const REDIS_7_0: Version = Version(10);
    /// The version that Redis 7.4 writes, the first with field TTLs.
    pub const REDIS_7_4: Version = Version(12);
    /// The version that Redis 8.6 writes, the first with idempotent IDs in streams.
    pub const REDIS_8_6: Version = Version(13);
    /// The version that Valkey 9.0 writes, the first in which Valkey stores field TTLs.
    pub const VALKEY_9_0: Version = Version(VALKEY);

    /// Returns whether this version is specific to Valkey.
    pub fn is_valkey(self) -> bool {
        self.0 >= VALKEY
    }

    /// Returns whether this version is supported.
    pub fn is_known(self) -> bool {
        self.0 > 0 && self.0 <= NEWEST[usize::from(self.is_valkey())]
    }

    /// Returns whether files of this version have a checksum after the `END` opcode.
    pub(crate) fn ends_with_checksum(self) -> bool {
        self.0 >= 5
    }

    /// Parses an RDB file header and returns its version.
    ///
    /// # Errors
    /// If the header is invalid, or if its version is unknown and `allow_unknown` is false.
    pub(crate) fn of_header(header: &[u8], allow_unknown: bool) -> Result<Version, Error> {
        let (digits, valkey) = match (header.strip_prefix(b"REDIS"), header.strip_prefix(b"VALKEY")) {
            (Some(digits), _) => (digits, false),
            (_, Some(digits)) => (digits, true),
            _ => return Err(Error::Signature),
        };
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse::<u16>().ok());
        let number = number.filter(|number| *number > 0).ok_or(Error::Signature)?;
        let version = Version(number);
        let matches_magic = version.is_valkey() == valkey;
        if matches_magic && (allow_unknown || version.is_known()) {
            Ok(version)
        } else {
            Err(Error::Version(number.into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_redis_and_valkey_headers() {
        for (header, strict, relaxed) in [
            (&b"REDIS0001"[..], Some(1), Some(1)),
            (b"REDIS0014", Some(14), Some(14)),
            (b"REDIS0015", Some(15), Some(15)),
            (b"REDIS0016", None, Some(16)),
            (b"REDIS0080", None, None),
            (b"VALKEY080", Some(80), Some(80)),
            (b"VALKEY081", None, Some(81)),
            (b"VALKEY011", None, None),
            (b"REDIS0000", None, None),
            (b"REDIS00x1", None, None),
        ] {
            assert_eq!(Version::of_header(header, false).ok(), strict.map(Version), "{header:?}");
            assert_eq!(Version::of_header(header, true).ok(), relaxed.map(Version), "{header:?}");
        }
        assert_eq!(Version::of_header(b"RADIS0010", true), Err(Error::Signature));
    }
}
