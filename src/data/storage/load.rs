//! Builds new stores from an RDB stream, at startup and in a full sync. The stores that clients are using are not modified.
//!
//! ```text
//! blocks -> Splitter: record boundaries, slots, checksum -> a ShardLoader per data core -> Loaded
//! ```
//!
//! [`Loader`] runs these steps on one thread. `node::load` runs them in parallel.

mod batch;
mod carry;
mod shard;
mod splitter;

use crate::key::KeyHasher;
use crate::rdb::Error;
use crate::rdb::parser::Parser;
use crate::rdb::read::Leniency;
use crate::store::Store;
pub use batch::Batch;
use bytes::Bytes;
use coreslot_base::ids::Db;
use coreslot_contract::settings::Settings;
use coreslot_slot::owner::OwnerMap;
pub use shard::ShardLoader;
pub use splitter::Splitter;
use std::sync::Arc;

/// The maximum number of skipped keys that each shard logs by name. Empty and unsupported keys are counted separately.
const MAX_LOGGED_KEYS: u64 = 10;

/// The parameters of a load.
#[derive(Clone)]
pub struct Plan {
    /// The number of data cores.
    pub cores: usize,
    /// The core that owns each slot.
    pub owners: OwnerMap,
    /// The process-wide key hasher.
    pub hasher: KeyHasher,
    /// The seed of the stores' random number generators.
    pub seed: u64,
    /// The current Unix time in milliseconds, which determines the keys that have expired.
    pub now: u64,
    /// Whether to load expired keys. A replica does, because it waits for its primary to delete them.
    pub keep_expired: bool,
    /// Whether a duplicate key replaces the earlier one instead of being an error.
    pub replace: bool,
}

/// Returns the configured tolerance for unknown RDB versions and unsupported keys.
pub fn leniency(settings: &Settings) -> Leniency {
    Leniency { any_version: settings.rdb_any_version, skips: settings.rdb_skip_unsupported_keys }
}

fn parser(plan: &Plan, settings: &Settings) -> Parser {
    Parser::new(settings.encodings, plan.hasher).lenient(leniency(settings))
}

/// The result of a load.
#[derive(Default)]
pub struct Loaded {
    /// The stores, by core.
    pub stores: Vec<Store>,
    /// The source code of the function libraries. Definitions of search indexes are listed too, and start with a NUL byte.
    pub functions: Vec<Vec<u8>>,
    /// The cached scripts, which Redis saved until 6.2. Only a full sync uses them.
    pub scripts: Vec<Arc<[u8]>>,
    /// The snapshot's metadata.
    pub facts: Facts,
    /// The number of keys loaded.
    pub keys: u64,
    /// The expired keys that were skipped, with their databases.
    pub expired: Vec<(Db, Vec<u8>)>,
    /// The number of empty collections that were skipped.
    pub empty: u64,
    /// The number of keys of unsupported types that were skipped.
    pub skipped: u64,
}

/// Snapshot metadata, from the auxiliary fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The version of the server that wrote the snapshot.
    pub version: Option<String>,
    /// The snapshot's creation time, in Unix seconds.
    pub made: Option<u64>,
    /// The replication ID.
    pub replication_id: Option<String>,
    /// The replication offset.
    pub replication_offset: Option<i64>,
    /// The database selected in the replication stream, or -1 for none.
    pub replication_db: Option<i64>,
    /// The slot ranges that the server was importing. Their data is incomplete.
    pub imports: Option<String>,
    /// Whether the snapshot was written by a replica that had missed writes from its primary.
    pub diverged: bool,
}

/// Further auxiliary fields. [`Facts`] and [`Loaded`] are exhaustive, so they cannot gain fields.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct ExtraFacts {
    /// The migrating and importing slots of a Valkey primary.
    pub open_slots: String,
    /// The replication histories in which the data was written.
    pub lineage: Option<String>,
    /// Whether a node saved the snapshot for itself, rather than for a full sync.
    pub is_saved: bool,
}

/// Loads a stream on the caller's thread.
pub struct Loader {
    splitter: Splitter,
    shards: Vec<ShardLoader>,
    received: u64,
    rest: Vec<u8>,
}

impl Loader {
    /// Creates a loader for a new RDB stream.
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

    /// Returns the loaded data. Fails if the stream is incomplete.
    pub fn finish(self) -> Result<Loaded, Error> {
        self.splitter.finish(self.shards)
    }
}

impl Facts {
    fn set_aux_field(&mut self, name: &[u8], value: &[u8], extra: &mut ExtraFacts) {
        let Ok(value) = std::str::from_utf8(value) else { return };
        match name.to_ascii_lowercase().as_slice() {
            b"redis-ver" => self.version = Some(value.into()),
            b"ctime" => self.made = value.parse().ok(),
            b"repl-id" if value.len() == 40 => self.replication_id = Some(value.into()),
            b"repl-offset" => self.replication_offset = value.parse().ok(),
            b"repl-diverged" => self.diverged = value == "1",
            b"repl-lineage" => extra.lineage = Some(value.into()),
            b"repl-saved" => extra.is_saved = value == "1",
            b"cluster-slot-states" => extra.open_slots = value.into(),
            b"slot-imports" => self.imports = Some(value.into()),
            b"repl-stream-db" => self.replication_db = value.parse().ok(),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
