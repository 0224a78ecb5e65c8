//! Opens an RDB or AOF file, and reads its snapshot one key at a time.

use crate::base::checksum::Checksum;
use crate::contract::settings::EncodingLimits;
use crate::data::key::KeyHasher;
use crate::data::rdb::read::{Item, Leniency, Reader, Record};
use crate::data::rdb::value::Built;
use crate::data::types::value::Value;
use crate::tools::Result;
use crate::tools::progress::{Progress, size};
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

const BLOCK: usize = 256 << 10;

/// A key with its value.
#[derive(Clone, Copy)]
pub struct Key<'a> {
    pub db: u32,
    pub name: &'a [u8],
    pub value: Value<'a>,
    pub expiry: Option<u64>,
    /// The RDB type, if `value` is the listpack or intset of a collection.
    pub packed: Option<u8>,
}

impl Key<'_> {
    /// Returns whether the key, or every field of a hash, has expired at `now` (Unix milliseconds).
    pub fn is_expired(&self, now: u64) -> bool {
        let is_past = |expiry: Option<u64>| expiry.is_some_and(|expiry| expiry <= now);
        is_past(self.expiry)
            || matches!(self.value, Value::Hash(hash)
                if hash.expiring().is_some_and(|ttls| hash.iter().all(|(field, _)| is_past(ttls.deadline_of(field)))))
    }

    /// Estimates the key's memory usage on a node, including its table entry and allocator rounding.
    pub fn memory(&self) -> u64 {
        let value = match self.value {
            Value::Bytes(bytes) => bytes.len() + bytes.len() / 12 + self.packed.map_or(0, |_| 48),
            other => other.heap_bytes() + 32,
        };
        (self.name.len() + value + if self.expiry.is_some() { 36 } else { 20 }) as u64
    }
}

/// An entry of an RDB file.
pub enum Entry<'a> {
    Key(Key<'a>),
    /// Any other item, such as an auxiliary field or a function library.
    Other(Item),
}

/// An open file. Repeated reads return the same data, even if a node appends to the file or replaces it.
pub struct DataFile {
    name: String,
    file: File,
    size: u64,
}

impl DataFile {
    pub fn open(path: &Path) -> Result<DataFile> {
        // Check the file type first, because opening a FIFO would block.
        if !path.metadata().map_err(|error| error.to_string())?.is_file() {
            return Err("not a regular file".into());
        }
        DataFile::new(path.display().to_string(), File::open(path).map_err(|error| error.to_string())?)
    }

    pub fn new(name: String, file: File) -> Result<DataFile> {
        Ok(DataFile { name, size: file.metadata().map_err(|error| error.to_string())?.len(), file })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    /// Ignores everything from `position` on.
    pub fn end_at(&mut self, position: u64) {
        self.size = self.size.min(position);
    }

    /// Adds the file's name to an error.
    pub fn explain(&self, error: impl std::fmt::Display) -> String {
        format!("{}: {error}", self.name)
    }

    fn starts_with(&self, prefix: &[u8]) -> bool {
        let mut start = vec![0; prefix.len()];
        self.file.read_exact_at(&mut start, 0).is_ok() && start == prefix
    }

    /// Returns whether the file has an RDB signature or the `.rdb` extension.
    pub fn starts_with_snapshot(&self) -> bool {
        self.name.ends_with(".rdb") || self.starts_with(b"REDIS") || self.starts_with(b"VALKE")
    }

    /// Returns whether the file is an AOF, judging by its name or its first byte.
    pub fn is_aof(&self) -> bool {
        self.name.to_ascii_lowercase().ends_with(".aof") || self.starts_with(b"*") || self.starts_with(b"#")
    }

    /// Calls `visit` with each block of the file. `activity` is the label for progress reports.
    pub fn blocks(&self, activity: &str, mut visit: impl FnMut(&[u8]) -> Result<ControlFlow<()>>) -> Result {
        let (mut block, mut progress) = (vec![0; BLOCK], Progress::start());
        for start in (0..self.size).step_by(BLOCK) {
            block.truncate((self.size - start) as usize);
            self.file.read_exact_at(&mut block, start).map_err(|error| error.to_string())?;
            progress.report(&format!("{activity} {}: {} of {}", self.name, size(start), size(self.size)));
            if visit(&block)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the CRC-64 of the file, excluding the last 8 bytes, where an RDB file stores its own checksum.
    pub fn checksum(&self) -> Result<u64> {
        let (mut checksum, mut left) = (Checksum::default(), self.size.saturating_sub(8) as usize);
        self.blocks("verifying", |block| {
            checksum.update(&block[..left.min(block.len())]);
            left = left.saturating_sub(block.len());
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(checksum.value())
    }

    /// Verifies the snapshot at the start of the file, and calls `visit` with each entry. Returns the snapshot's size in bytes.
    pub fn entries(&self, activity: &str, visit: impl FnMut(Entry<'_>) -> Result) -> Result<u64> {
        self.read(activity, false, visit)
    }

    /// Calls `visit` with each entry of an RDB file, and fails if other data follows the snapshot. If the file has a checksum,
    /// small collections stay [packed](Key::packed) instead of being decoded.
    pub fn packed_entries(&self, activity: &str, visit: impl FnMut(Entry<'_>) -> Result) -> Result {
        let mut last = [0; 9];
        let is_read = self.file.read_exact_at(&mut last, self.size.saturating_sub(9)).is_ok();
        self.check_end(self.read(activity, is_read && last[0] == 0xff && last[1..] != [0; 8], visit)?)
    }

    /// Fails if data follows the snapshot that ends at `end`. Exactly 40 bytes are tolerated, because older versions of redis-cli
    /// leave the end mark of a diskless transfer in the file.
    pub fn check_end(&self, end: u64) -> Result {
        match self.size - end {
            0 | 40 => Ok(()),
            more => Err(format!("{more} bytes follow the snapshot. If it is an AOF, give it the extension .aof")),
        }
    }

    fn read(&self, activity: &str, is_trusted: bool, mut visit: impl FnMut(Entry<'_>) -> Result) -> Result<u64> {
        self.reject_compressed()?;
        let leniency = Leniency { skips: true, any_version: false };
        let mut reader = Reader::new(EncodingLimits::default(), KeyHasher::new(0), true).lenient(leniency);
        self.blocks(activity, |block| {
            reader.push(block);
            loop {
                reader.flat_records(is_trusted, |db, name, value, expiry, packed| {
                    visit(Entry::Key(Key { db: db.0, name, value: Value::Bytes(value), expiry, packed }))
                })?;
                match reader.item().map_err(|error| format!("{error} (about byte {})", reader.position()))? {
                    None => return Ok(ControlFlow::Continue(())),
                    Some(Item::End) => return Ok(ControlFlow::Break(())),
                    Some(Item::Record(Record { db, key, value: Built::Value(object), deadline, .. })) => {
                        visit(Entry::Key(Key {
                            db: db.0,
                            name: &key,
                            value: object.value(),
                            expiry: deadline,
                            packed: None,
                        }))?
                    }
                    Some(item) => visit(Entry::Other(item))?,
                }
            }
        })?;
        if reader.is_ended() { Ok(reader.position()) } else { Err(format!("truncated at byte {}", reader.position())) }
    }

    /// Returns a reader of the bytes from offset `start`.
    pub fn reader(&self, start: u64) -> Result<impl BufRead> {
        self.reject_compressed()?;
        (&self.file).seek(SeekFrom::Start(start)).map_err(|error| error.to_string())?;
        Ok(BufReader::with_capacity(BLOCK, (&self.file).take(self.size - start)))
    }

    fn reject_compressed(&self) -> Result {
        let compressed = [&b"\x1f\x8b"[..], b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"BZh", b"PK\x03\x04"];
        if compressed.iter().any(|magic| self.starts_with(magic)) {
            return Err("it is compressed: unpack it first".into());
        }
        Ok(())
    }
}
