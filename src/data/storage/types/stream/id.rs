//! Stream entry IDs: a millisecond timestamp and a sequence number.

use arrayvec::ArrayString;
use std::fmt;

/// An entry ID, ordered by timestamp and then by sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// The timestamp in milliseconds.
    pub ms: u64,
    /// The sequence number within the millisecond.
    pub seq: u64,
}

impl Id {
    /// The smallest ID. No entry has it.
    pub const ZERO: Id = Id { ms: 0, seq: 0 };
    /// The largest ID.
    pub const MAX: Id = Id { ms: u64::MAX, seq: u64::MAX };

    /// Returns the next higher ID, or `None` for `Id::MAX`.
    pub fn next(self) -> Option<Id> {
        match (self.ms, self.seq) {
            (u64::MAX, u64::MAX) => None,
            (ms, u64::MAX) => Some(Id { ms: ms + 1, seq: 0 }),
            (ms, seq) => Some(Id { ms, seq: seq + 1 }),
        }
    }

    /// Returns the next lower ID, or `None` for `Id::ZERO`.
    pub fn previous(self) -> Option<Id> {
        match (self.ms, self.seq) {
            (0, 0) => None,
            (ms, 0) => Some(Id { ms: ms - 1, seq: u64::MAX }),
            (ms, seq) => Some(Id { ms, seq: seq - 1 }),
        }
    }

    /// Formats the ID as `ms-seq`.
    pub fn text(self) -> ArrayString<41> {
        let (mut text, mut digits) = (ArrayString::new(), itoa::Buffer::new());
        text.push_str(digits.format(self.ms));
        text.push('-');
        text.push_str(digits.format(self.seq));
        text
    }

    /// Returns the RDB encoding: both numbers, big-endian.
    pub fn to_bytes(self) -> [u8; 16] {
        (u128::from(self.ms) << 64 | u128::from(self.seq)).to_be_bytes()
    }

    /// Decodes the output of [`to_bytes`](Id::to_bytes).
    pub fn from_bytes(bytes: [u8; 16]) -> Id {
        let number = u128::from_be_bytes(bytes);
        Id { ms: (number >> 64) as u64, seq: number as u64 }
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}
