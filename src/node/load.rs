//! The threads that read and [load](coreslot_storage::load) an RDB snapshot.

mod blocks;
mod pool;

use blocks::Blocks;
use coreslot_base::heap;
use coreslot_base::simulation::Threshold;
use coreslot_contract::settings::Settings;
use coreslot_replication::lineage::Origin;
use coreslot_storage::load::{ExtraFacts, Loaded, Plan, ShardLoader, Splitter};
pub(super) use pool::Pool;
use std::fs::File;
use std::time::{Duration, Instant};

/// The minimum interval between progress reports, which are limited because each one wakes the bus core.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
/// The read size in bytes when `key-load-delay` is set.
const DELAYED_READ_BYTES: usize = 1 << 10;

/// Loads an RDB snapshot from the file's current position. Returns the data and the snapshot's size in bytes. Periodically calls
/// `progress` with the number of bytes parsed, and aborts if it returns an error.
pub(super) fn load_file(
    file: &File,
    plan: &Plan,
    settings: &Settings,
    mut progress: impl FnMut(u64) -> Result<(), String>,
) -> Result<(Snapshot, u64), String> {
    let size = if settings.key_load_delay == 0 { Threshold::LoadPiece.get() } else { DELAYED_READ_BYTES };
    let mut blocks = Blocks::start(file, size, plan.cores).map_err(|error| error.to_string())?;
    let (mut pool, mut reported) = (Pool::start(plan, settings)?, Instant::now());
    loop {
        let block = blocks.read().map_err(|error| error.to_string())?;
        let (is_complete, end) = (pool.push(&block)?, pool.position());
        if is_complete || reported.elapsed() > REPORT_INTERVAL {
            reported = Instant::now();
            progress(end)?;
        }
        if is_complete || block.is_empty() {
            drop((blocks, block));
            let snapshot = pool.finish()?;
            // No thread would reuse the pages of the read buffers, which take megabytes for each core.
            heap::purge();
            return Ok((snapshot, end));
        }
    }
}

/// A loaded snapshot with all its metadata.
pub(crate) struct Snapshot {
    pub loaded: Loaded,
    pub extra: ExtraFacts,
}

impl Snapshot {
    pub fn finish(splitter: Splitter, shards: impl IntoIterator<Item = ShardLoader>) -> Result<Snapshot, String> {
        let extra = splitter.extra_facts();
        let loaded = splitter.finish(shards).map_err(|error| error.to_string())?;
        Ok(Snapshot { loaded, extra })
    }

    /// Returns what the snapshot says about its origin.
    pub fn origin(&self) -> Origin {
        let Loaded { facts, keys, .. } = &self.loaded;
        Origin::new(self.extra.lineage.as_deref(), facts.replication_id.as_deref(), facts.replication_offset, *keys)
    }
}

/// Returns the total delay for `keys` keys, at `delay` µs per key. A negative `delay` means 1 µs per `-delay` keys.
pub fn microseconds(keys: usize, delay: i64) -> u64 {
    let (keys, each) = (keys as u64, delay.unsigned_abs());
    match delay {
        0 => 0,
        1.. => keys.saturating_mul(each),
        _ => keys / each,
    }
}
