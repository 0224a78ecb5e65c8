//! How many data cores are active. While fewer than all are, the node is *packed*: connections gather on the active cores, and
//! those run the turns of the others. Otherwise it is *spread*.
//!
//! The number affects only which thread does the work, so cores may disagree about it for a moment.

use coreslot_base::limits::{self, MAX_CORES};
use coreslot_base::simulation::Threshold;
use coreslot_mesh::shared_stats::SharedStats;

/// The rows of the state. Any core writes the time of the last overload, core 0 its decision, the bus core the directive,
/// and DEBUG a fixed number.
const OVERLOAD: usize = 0;
const DECISION: usize = 1;
const IS_OFF: usize = 2;
const FIXED: usize = 3;

/// The node-wide state. Clones share it.
#[derive(Clone)]
pub struct ActiveCores {
    state: SharedStats<2>,
    /// The CPU time of each data core's thread.
    cpu_ns: SharedStats<1>,
}

/// The time of an overload, in monotonic nanoseconds, or 0 before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Overload(pub u64);

impl Overload {
    /// Returns whether the node must still stay spread.
    pub fn is_recent(self, now_ns: u64) -> bool {
        self.0 > 0 && now_ns < self.0 + Threshold::BusyCore.scale(limits::SPREAD_NS + limits::SPREAD_SLACK_NS) as u64
    }
}

impl Default for ActiveCores {
    fn default() -> ActiveCores {
        ActiveCores { state: SharedStats::new(FIXED + 1), cpu_ns: SharedStats::new(MAX_CORES) }
    }
}

impl ActiveCores {
    /// Returns how many of `cores` are active. A node starts with one.
    #[inline]
    pub fn count(&self, cores: usize) -> usize {
        let [count, after] = self.state.see(DECISION);
        match self.state.see(FIXED)[0] {
            0 if after == self.last_overload().0 && self.is_enabled() => (count as usize).clamp(1, cores),
            0 => cores,
            fixed => cores.min(fixed as usize),
        }
    }

    #[inline]
    fn is_enabled(&self) -> bool {
        self.state.see(IS_OFF)[0] == 0
    }

    /// Sets whether the load may pack the node.
    pub fn set_enabled(&self, is_enabled: bool) {
        if is_enabled != self.is_enabled() {
            self.state.show(IS_OFF, [u64::from(!is_enabled), 0]);
        }
    }

    /// Keeps up to `count` cores active whatever the load, or lets the load decide if it is 0.
    pub fn fix(&self, count: usize) {
        self.state.show(FIXED, [count as u64, 0]);
    }

    /// Activates all cores.
    pub fn spread(&self, now_ns: u64) {
        let (last, [_, after]) = (self.last_overload().0, self.state.see(DECISION));
        // Every core reads this cache line in every turn, so overloaded cores must not keep writing it.
        if after == last || now_ns >= last + Threshold::BusyCore.scale(limits::SPREAD_SLACK_NS) as u64 {
            self.state.show(OVERLOAD, [now_ns.max(last + 1), 0]);
        }
    }

    /// Returns the last overload.
    #[inline]
    pub fn last_overload(&self) -> Overload {
        Overload(self.state.see(OVERLOAD)[0])
    }

    /// Leaves `count` cores active, unless there has been an overload since `after`.
    pub fn pack(&self, count: usize, after: Overload) {
        self.state.show(DECISION, [count as u64, after.0]);
    }

    /// Publishes the CPU time of a core's thread.
    pub fn show_cpu(&self, core: usize, cpu_ns: u64) {
        self.cpu_ns.show(core, [cpu_ns]);
    }

    /// Returns the CPU time of the first `cores` threads.
    pub fn total_cpu_ns(&self, cores: usize) -> u64 {
        (0..cores).map(|core| self.cpu_ns.see(core)[0]).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn an_overload_overrides_a_decision_that_has_not_seen_it() {
        let active = ActiveCores::default();
        assert_eq!(active.count(8), 1);
        active.spread(SECOND);
        assert_eq!(active.count(8), 8);
        let seen = active.last_overload();
        active.spread(5 * SECOND);
        active.pack(2, seen);
        assert_eq!(active.count(8), 8);
        active.pack(2, active.last_overload());
        assert_eq!([8, 1].map(|cores| active.count(cores)), [2, 1]);
        active.set_enabled(false);
        assert_eq!(active.count(8), 8);
        active.fix(3);
        assert_eq!([8, 2].map(|cores| active.count(cores)), [3, 2]);
    }

    #[test]
    fn every_overload_is_recent_for_a_second() {
        let active = ActiveCores::default();
        for now in (1..100).map(|step| step * SECOND / 30) {
            active.spread(now);
            assert!(active.last_overload().is_recent(now + SECOND));
            assert!(!active.last_overload().is_recent(now + 2 * SECOND));
        }
    }
}
