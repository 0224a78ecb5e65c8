//! Builds new stores from an RDB stream, at startup and in a full sync. The stores that serve are not touched.
//!
//! ```text
//! blocks -> Splitter: record boundaries, slots, checksum -> a ShardLoader per data core -> Loaded
//! ```
//!
//! [`Loader`] runs these steps on one thread, and `node::load` on many.

mod batch;
mod carry;
mod shard;
mod splitter;

use crate::base::ids::Db;
use crate::contract::settings::Settings;
use crate::data::key::KeyHasher;
use crate::data::rdb::Error;
use crate::data::rdb::parser::Parser;
use crate::data::rdb::read::Leniency;
use crate::data::store::Store;
use crate::slot::owner::OwnerMap;
pub use batch::Batch;
use bytes::Bytes;
pub use shard::ShardLoader;
pub use splitter::Splitter;

/// How many empty or unsupported keys are logged by name.
const KEYS_LOGGED: u64 = 10;

/// What the stores are to be like.
#[derive(Clone)]
pub struct Plan {
    /// How many data cores there are.
    pub cores: usize,
    /// Which of them owns which slot.
    pub owners: OwnerMap,
    /// The process's key hash.
    pub hasher: KeyHasher,
    /// What the stores' random choices follow from.
    pub seed: u64,
    /// Unix time in milliseconds.
    pub now: u64,
    /// Keys past their deadline are loaded as well: a replica's, because its primary tells when they are gone.
    pub keep_expired: bool,
    /// A key that comes again replaces the one before it, instead of being an error.
    pub replace: bool,
}

/// Returns what the settings say about snapshots of other versions.
pub fn leniency(settings: &Settings) -> Leniency {
    Leniency { any_version: settings.rdb_any_version, skips: settings.rdb_skip_unsupported_keys }
}

fn parser(plan: &Plan, settings: &Settings) -> Parser {
    Parser::new(settings.encodings, plan.hasher).lenient(leniency(settings))
}

/// What was loaded.
#[derive(Default)]
pub struct Loaded {
    /// The stores, by core.
    pub stores: Vec<Store>,
    /// The sources of the libraries of functions.
    pub functions: Vec<Vec<u8>>,
    /// What was told about the data as a whole.
    pub facts: Facts,
    /// How many keys it is.
    pub keys: u64,
    /// Keys left out because they were past their deadline, with their databases.
    pub expired: Vec<(Db, Vec<u8>)>,
    /// Keys left out because they had no elements.
    pub empty: u64,
    /// Keys left out because there is nothing like them here.
    pub skipped: u64,
}

/// What the fields about the data as a whole tell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The version of the server that wrote it.
    pub version: Option<String>,
    /// When it was written, Unix time in seconds.
    pub made: Option<u64>,
    /// The id of the replication stream it belongs to.
    pub replication_id: Option<String>,
    /// How far that stream had come.
    pub replication_offset: Option<i64>,
    /// The database the stream was in; -1: none yet.
    pub replication_db: Option<i64>,
    /// Slots that were on their way to the server that wrote it, as ranges: what it has of them is not all.
    pub imports: Option<String>,
    /// Whether a replica wrote it that was missing writes of its primary.
    pub diverged: bool,
}

/// Loads a stream on the caller's thread.
pub struct Loader {
    splitter: Splitter,
    shards: Vec<ShardLoader>,
    received: u64,
    rest: Vec<u8>,
}

impl Loader {
    /// Starts a stream.
    pub fn new(plan: Plan, settings: &Settings) -> Loader {
        let shards = (0..plan.cores).map(|core| ShardLoader::new(core, plan.clone(), settings)).collect();
        Loader { splitter: Splitter::new(&plan, settings), shards, received: 0, rest: Vec::new() }
    }

    /// Loads the next bytes, and returns whether the stream has ended. After an error, the loader must not be used again.
    pub fn push(&mut self, bytes: &[u8]) -> Result<bool, Error> {
        let (batches, result) = self.splitter.push(&Bytes::copy_from_slice(bytes));
        self.shards.iter_mut().zip(&batches).try_for_each(|(shard, batch)| shard.push(batch))?;
        if result == Ok(true) {
            self.rest.extend_from_slice(&bytes[self.splitter.position().saturating_sub(self.received) as usize..]);
        }
        self.received += bytes.len() as u64;
        result
    }

    /// Returns the number of bytes loaded.
    pub fn position(&self) -> u64 {
        self.splitter.position()
    }

    /// Returns the number of keys loaded.
    pub fn keys(&self) -> u64 {
        self.shards.iter().map(ShardLoader::keys).sum()
    }

    /// Returns the bytes after the end of the stream.
    pub fn rest(&self) -> &[u8] {
        &self.rest
    }

    /// Returns what was loaded, if the stream has ended.
    pub fn finish(self) -> Result<Loaded, Error> {
        self.splitter.finish(self.shards)
    }
}

impl Facts {
    fn learn(&mut self, name: &[u8], value: &[u8]) {
        let Ok(value) = std::str::from_utf8(value) else { return };
        match name.to_ascii_lowercase().as_slice() {
            b"redis-ver" => self.version = Some(value.into()),
            b"ctime" => self.made = value.parse().ok(),
            b"repl-id" if value.len() == 40 => self.replication_id = Some(value.into()),
            b"repl-offset" => self.replication_offset = value.parse().ok(),
            b"repl-diverged" => self.diverged = value == "1",
            b"slot-imports" => self.imports = Some(value.into()),
            b"repl-stream-db" => self.replication_db = value.parse().ok(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
