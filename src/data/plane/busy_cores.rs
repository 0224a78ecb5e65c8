//! Shows which cores are in a long turn, so that others can avoid waiting for them.

use coreslot_base::ids::CoreId;
use coreslot_base::limits::MAX_CORES;
use coreslot_mesh::shared_stats::SharedStats;

/// When each core began its current turn, in monotonic nanoseconds. Other cores read it rarely.
#[derive(Clone)]
pub struct BusyCores(SharedStats<1>);

impl Default for BusyCores {
    fn default() -> BusyCores {
        BusyCores(SharedStats::new(MAX_CORES))
    }
}

impl BusyCores {
    /// Sets the start of a core's turn, or `None` between turns.
    #[inline]
    pub fn set(&self, core: CoreId, began_ns: Option<u64>) {
        self.0.show(core.index(), [began_ns.unwrap_or(0)]);
    }

    /// Returns for how long a core has been in its current turn.
    pub fn duration_ns(&self, core: CoreId, now_ns: u64) -> u64 {
        match self.0.see(core.index()) {
            [0] => 0,
            [began] => now_ns.saturating_sub(began),
        }
    }
}
