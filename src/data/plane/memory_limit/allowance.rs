//! The tracking tables and the stored EVAL scripts are caches. A cache's *allowance* is the memory that it may keep when the node
//! is at `maxmemory`. Cache entries beyond the allowance are dropped before any key is evicted.
//!
//! A node that evicts keys is always at its limit, so without an allowance its caches would always be empty.

const MINIMUM: u64 = 1 << 20;

/// Returns the allowance of one core's tracking table.
pub fn tracking(maxmemory: u64, cores: usize) -> u64 {
    (maxmemory / 4 / cores as u64).max(MINIMUM)
}

/// Returns the allowance of the node's cached EVAL scripts.
pub fn scripts(maxmemory: u64) -> u64 {
    (maxmemory / 16).max(MINIMUM)
}
