//! Enforces `maxmemory` ([`maxmemory`]) and `maxmemory-clients` ([`client_eviction`]) from the [`usage`] that cores
//! publish.

mod allowance;
pub mod client_eviction;
pub mod defragmenter;
pub mod evictor;
pub mod maxmemory;
mod trackers;
pub mod usage;

#[cfg(test)]
mod maxmemory_tests;

use coreslot_base::ids::CoreId;

/// One core's state for the memory limits.
pub struct MemoryLimits {
    /// Client memory accounting.
    pub clients: client_eviction::ClientMemory,
    /// The published usage of all cores.
    pub(crate) usage: usage::NodeUsage,
    pub(crate) evictor: evictor::Evictor,
    pub(crate) defragmenter: defragmenter::Defragmenter,
    pub(crate) trackers: trackers::Trackers,
    /// Whether all clients were measured in this turn.
    has_measured_clients: bool,
}

impl MemoryLimits {
    /// Creates the initial state.
    pub fn new(shared: &usage::SharedState, core: CoreId, cores: usize) -> MemoryLimits {
        MemoryLimits {
            clients: client_eviction::ClientMemory::default(),
            usage: usage::NodeUsage::new(shared, core, cores),
            evictor: evictor::Evictor::default(),
            defragmenter: defragmenter::Defragmenter::new(shared.heap.clone()),
            trackers: trackers::Trackers::new(core, shared.trackers.clone()),
            has_measured_clients: false,
        }
    }
}
