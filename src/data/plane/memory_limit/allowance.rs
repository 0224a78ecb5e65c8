//! The bytes that internal caches keep at `maxmemory`. Their excess is dropped before any key.
//!
//! They are not emptied, because a node that evicts is always at its limit.

const MINIMUM: u64 = 1 << 20;

/// Returns the allowance of one core's tracking table.
pub fn tracking(maxmemory: u64, cores: usize) -> u64 {
    (maxmemory / 4 / cores as u64).max(MINIMUM)
}

/// Returns the allowance of the node's EVAL texts.
pub fn scripts(maxmemory: u64) -> u64 {
    (maxmemory / 16).max(MINIMUM)
}
