//! Tells a busy data core from a suspended process: the bus core keeps running beside the former.
//!
//! **Invariant:** after a long turn, a core skips the check for a failover only if the bus core ran throughout that turn, and the node
//! kept serving its slots. The fault sweep and `tests/server/neighbours.rs` check this.

use coreslot_base::limits::STOP_NS;
use coreslot_mesh::shared_stats::SharedStats;

const MS: u64 = 1_000_000;
const RUN_BITS: u32 = 24;
const MAX_RUN_MS: u64 = (1 << RUN_BITS) - 1;

/// The time of the bus core's last tick, and the length of the unbroken run of ticks before it. They share one atomic word.
#[derive(Clone)]
pub struct Heartbeat(SharedStats<1>);

impl Default for Heartbeat {
    fn default() -> Heartbeat {
        Heartbeat(SharedStats::new(1))
    }
}

impl Heartbeat {
    /// Records a tick of the bus core.
    pub fn beat(&self, now_ns: u64) {
        let now = now_ns / MS;
        let run = now.saturating_sub(self.run_start(now).unwrap_or(now));
        self.0.show(0, [now << RUN_BITS | run.min(MAX_RUN_MS)]);
    }

    /// Ends the run, because the node may have been replaced.
    pub fn interrupt(&self) {
        self.0.show(0, [0]);
    }

    /// Returns whether the current run began before `since_ns`.
    pub fn covers(&self, since_ns: u64, now_ns: u64) -> bool {
        self.run_start(now_ns / MS).is_some_and(|start| start < since_ns / MS)
    }

    fn run_start(&self, now_ms: u64) -> Option<u64> {
        let [word] = self.0.see(0);
        let last = word >> RUN_BITS;
        (last > 0 && now_ms < last + STOP_NS / MS).then(|| last - (word & MAX_RUN_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_noticed_whichever_thread_resumes_first() {
        let heartbeat = Heartbeat::default();
        let beat = |ticks: std::ops::Range<u64>| ticks.for_each(|tick| heartbeat.beat(tick * 100 * MS));
        beat(1..30);
        assert!(heartbeat.covers(1000 * MS, 3000 * MS));
        assert!(!heartbeat.covers(2950 * MS, 3500 * MS));
        beat(35..50);
        assert!(!heartbeat.covers(2950 * MS, 5000 * MS));
        assert!(heartbeat.covers(4000 * MS, 5000 * MS));
        heartbeat.interrupt();
        beat(50..52);
        assert!(!heartbeat.covers(4000 * MS, 5200 * MS));
    }
}
