//! Reads an RDB file or stream in chunks of any size.
//!
//! [`push`](Reader::push) bytes, then call [`item`](Reader::item) until it returns `None`. Only the current record is kept.
//! Collections are built element by element, so only individual strings are buffered in full.

use super::Error;
use super::checksum::Checksum;
use super::head::Head;
use super::input::{Fault, Input};
pub use super::item::{Item, Leniency, Record};
use super::parser::Parser;
use crate::key::KeyHasher;
use coreslot_base::ids::Db;
use coreslot_contract::settings::EncodingLimits;

/// The number of consumed bytes above which the buffer is compacted.
const COMPACTION_THRESHOLD: usize = 64 * 1024;

/// An RDB parser with an input buffer and checksum verification.
pub struct Reader {
    parser: Parser,
    buffer: Vec<u8>,
    /// The number of bytes of `buffer` that have been parsed.
    read: usize,
    /// The buffer length needed for parsing to continue.
    wanted: usize,
    checksum: Checksum,
    check: bool,
    total: u64,
}

impl Reader {
    /// Creates a reader that builds collections with `limits` and `hasher`. `check` enables checksum verification
    /// (`rdbchecksum`).
    pub fn new(limits: EncodingLimits, hasher: KeyHasher, check: bool) -> Reader {
        Reader {
            parser: Parser::new(limits, hasher),
            buffer: Vec::new(),
            read: 0,
            wanted: 0,
            checksum: Checksum::default(),
            check,
            total: 0,
        }
    }

    /// Sets the tolerance for unknown versions and unsupported keys.
    pub fn lenient(mut self, leniency: Leniency) -> Reader {
        self.parser = self.parser.lenient(leniency);
        self
    }

    /// Makes the reader validate the stream without building values.
    pub fn looking(mut self) -> Reader {
        self.parser = self.parser.looking();
        self
    }

    /// Appends input.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.read == self.buffer.len() || self.read > COMPACTION_THRESHOLD {
            self.buffer.drain(..self.read);
            self.wanted = self.wanted.saturating_sub(self.read);
            self.read = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Appends input, without copying it if the buffer is fully consumed.
    pub fn push_owned(&mut self, bytes: Vec<u8>) {
        if self.read < self.buffer.len() {
            return self.push(&bytes);
        }
        (self.buffer, self.wanted, self.read) = (bytes, self.wanted.saturating_sub(self.read), 0);
    }

    /// Reads consecutive string keys on the fast path, without building values, and stops at any other record. Calls `visit` with
    /// the database, key, value and expiry time of each. If `is_trusted` is set, also visits listpacks and intsets without
    /// decoding them, and passes their RDB type as the last argument.
    #[doc(hidden)]
    pub fn flat_records<E>(
        &mut self,
        is_trusted: bool,
        mut visit: impl FnMut(Db, &[u8], &[u8], Option<u64>, Option<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let start = self.read;
        while self.parser.expects_opcode()
            && !self.parser.has_attributes()
            && let Some(mut head) = Head::parse(&self.buffer[self.read..])
        {
            let (kind, value, size) = match (head.string(), is_trusted.then(|| head.packed()).flatten()) {
                (Some((value, size)), _) => (None, value, size),
                (_, Some((kind, value, size))) => (Some(kind), value, size),
                _ => break,
            };
            visit(self.parser.db(), &head.key, &value, head.attributes.expiry, kind)?;
            self.read += size;
        }
        self.checksum.update(&self.buffer[start..self.read]);
        self.total += (self.read - start) as u64;
        Ok(())
    }

    /// Returns the next item, or `None` if more input is needed. Do not call it after an error or `Item::End`.
    pub fn item(&mut self) -> Result<Option<Item>, Error> {
        loop {
            if self.buffer.len() < self.wanted || self.is_ended() {
                return Ok(None);
            }
            let buffer = std::mem::take(&mut self.buffer);
            let mut input = Input::new(&buffer[self.read..]);
            let result = self.parser.step(&mut input);
            let end = self.read + input.position();
            // The checksum covers every byte of the file except the checksum itself.
            if self.check && !self.is_ended() {
                self.checksum.update(&buffer[self.read..end]);
            }
            (self.buffer, self.total) = (buffer, self.total + (end - self.read) as u64);
            let start = std::mem::replace(&mut self.read, end);
            match result {
                Ok(Some(Item::End)) if self.check => {
                    return self.parser.verify(&self.checksum).map(|()| Some(Item::End));
                }
                Ok(Some(item)) => return Ok(Some(item)),
                Ok(None) => {}
                Err(Fault::Short(needed)) => {
                    self.wanted = start.saturating_add(needed);
                    return Ok(None);
                }
                Err(Fault::Bad(error)) => return Err(error),
            }
        }
    }

    /// Returns the number of bytes parsed so far.
    pub fn position(&self) -> u64 {
        self.total
    }

    /// Returns whether the end of the stream has been reached.
    pub fn is_ended(&self) -> bool {
        self.parser.is_ended()
    }

    /// Returns the bytes after the end of the stream.
    pub fn rest(&self) -> &[u8] {
        &self.buffer[self.read..]
    }
}
