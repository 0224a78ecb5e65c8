//! The node's limits of memory: `maxmemory` ([`maxmemory`]) and `maxmemory-clients` ([`client_eviction`]), both judged by what
//! the cores show each other ([`usage`]).

pub mod client_eviction;
pub mod evictor;
pub mod maxmemory;
pub mod usage;

#[cfg(test)]
mod maxmemory_tests;

use crate::base::ids::CoreId;

/// The limits of memory, as this core judges them.
pub struct MemoryLimits {
    /// What clients weigh.
    pub clients: client_eviction::ClientMemory,
    /// What the cores have taken.
    pub(crate) usage: usage::NodeUsage,
    pub(crate) evictor: evictor::Evictor,
    /// Whether all clients were measured in this turn.
    has_measured_clients: bool,
}

impl MemoryLimits {
    /// Returns the state of a core that has taken nothing yet.
    pub fn new(shared: &usage::SharedState, core: CoreId, cores: usize) -> MemoryLimits {
        MemoryLimits {
            clients: client_eviction::ClientMemory::default(),
            usage: usage::NodeUsage::new(shared, core, cores),
            evictor: evictor::Evictor::default(),
            has_measured_clients: false,
        }
    }
}
