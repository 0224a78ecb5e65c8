//! The memory that internal caches may keep at `maxmemory`. Anything beyond that is dropped before keys are evicted.
//!
//! The caches keep an allowance because an evicting node is always at its limit, so they would otherwise always be empty.

const MINIMUM: u64 = 1 << 20;

/// Returns the allowance of one core's tracking table.
pub fn tracking(maxmemory: u64, cores: usize) -> u64 {
    (maxmemory / 4 / cores as u64).max(MINIMUM)
}

/// Returns the allowance of the node's cached EVAL scripts.
pub fn scripts(maxmemory: u64) -> u64 {
    (maxmemory / 16).max(MINIMUM)
}
