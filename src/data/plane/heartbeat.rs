//! Shows the data cores that the bus core is running. Only the bus core can learn of a failover.
//!
//! **Invariant:** a core stops serving before the bus core has been silent for long enough to get the node replaced. The bus core
//! can block on its log or on nodes.conf. The fault sweep checks this with a hung disk.
//!
//! **Invariant:** after a long turn, a core skips the check for a failover only if the bus core ran throughout that turn, and the node
//! kept serving its slots. The fault sweep and `tests/server/cores/slow_commands.rs` check this.

use coreslot_base::limits::STOP_NS;
use coreslot_mesh::shared_stats::SharedStats;

const MS: u64 = 1_000_000;
const RUN_BITS: u32 = 24;
const MAX_RUN_MS: u64 = (1 << RUN_BITS) - 1;

/// The first word has the time of the bus core's last tick, and the length of the unbroken run of ticks before it. The second has
/// the deadline of the next tick in nanoseconds, or 0 if there is none.
#[derive(Clone)]
pub struct Heartbeat(SharedStats<2>);

impl Default for Heartbeat {
    fn default() -> Heartbeat {
        Heartbeat(SharedStats::new(1))
    }
}

impl Heartbeat {
    /// Records a tick of the bus core. The data cores may serve for `valid_ms` without another one.
    pub fn beat(&self, now_ns: u64, valid_ms: Option<u64>) {
        let now = now_ns / MS;
        let run = now.saturating_sub(self.run_start(now).unwrap_or(now));
        let deadline = valid_ms.map_or(0, |valid| now_ns.saturating_add(valid.saturating_mul(MS).max(STOP_NS)));
        self.0.show(0, [now << RUN_BITS | run.min(MAX_RUN_MS), deadline]);
    }

    /// Ends the run, because the node may have been replaced.
    pub fn interrupt(&self) {
        let [_, deadline] = self.0.see(0);
        self.0.show(0, [0, deadline]);
    }

    /// Returns whether the bus core has missed its deadline.
    #[inline]
    pub fn is_overdue(&self, now_ns: u64) -> bool {
        let [_, deadline] = self.0.see(0);
        (1..now_ns).contains(&deadline)
    }

    /// Returns whether the current run began before `since_ns`.
    pub fn covers(&self, since_ns: u64, now_ns: u64) -> bool {
        self.run_start(now_ns / MS).is_some_and(|start| start < since_ns / MS)
    }

    fn run_start(&self, now_ms: u64) -> Option<u64> {
        let [word, _] = self.0.see(0);
        let last = word >> RUN_BITS;
        (last > 0 && now_ms < last + STOP_NS / MS).then(|| last - (word & MAX_RUN_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deadline_survives_an_interruption() {
        let heartbeat = Heartbeat::default();
        assert!(!heartbeat.is_overdue(u64::MAX));
        heartbeat.beat(1000 * MS, Some(2000));
        heartbeat.interrupt();
        assert!(!heartbeat.is_overdue(3000 * MS) && heartbeat.is_overdue(3001 * MS));
    }

    #[test]
    fn a_gap_is_noticed_whichever_thread_resumes_first() {
        let heartbeat = Heartbeat::default();
        let beat = |ticks: std::ops::Range<u64>| ticks.for_each(|tick| heartbeat.beat(tick * 100 * MS, None));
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
