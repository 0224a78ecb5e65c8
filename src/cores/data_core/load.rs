//! Decides how many cores are [active](coreslot_plane::active_cores), from the CPU time of their threads. This module reads no clock.
//!
//! Any core that is overloaded activates all cores at once. Core 0 then reduces their number in steps, because a load takes less CPU
//! on fewer threads, and only measuring shows how much less.
//!
//! **Invariant:** a steady load ends at a steady number, after at most one step too far. The tests below check that.

use crate::clock::Switches;
use coreslot_base::simulation::Threshold;
use coreslot_plane::active_cores::{ActiveCores, Overload};

const MS: u64 = 1_000_000;

/// The time over which a core measures its own load.
const WINDOW_NS: u64 = 20 * MS;
/// A thread is overloaded if it uses this percentage of a CPU.
const OVERLOAD_PERCENT: u64 = 95;
/// From this percentage on, it is also overloaded if it never sleeps. Interrupts or other threads then take the rest of its CPU.
const SLEEPLESS_PERCENT: u64 = 25;
/// With more preemptions in a window, it only takes turns with a client on the same CPU, which leaves it no time to sleep.
const MAX_PREEMPTIONS: u64 = 8;

/// The time over which core 0 measures the node's load.
const PERIOD_NS: usize = 250 * MS as usize;
/// The highest mean load of the cores that stay active.
const PACKED_PERCENT: u64 = 50;
/// A step has *failed* if an overload follows within this time, unless the load was below `STEADY_PERCENT` of one CPU.
const TRIAL_NS: usize = 1000 * MS as usize;
const STEADY_PERCENT: u64 = 25;
/// A failed step is tried again after this time, or once the load has fallen by a quarter.
const RETRY_NS: usize = 60_000 * MS as usize;

/// Returns the CPU time of a turn that activates all cores: 2 ms.
#[inline]
pub(super) fn long_turn_ns() -> u64 {
    MS / 10 + Threshold::BusyCore.scale(19 * MS as usize / 10) as u64
}

/// A reading of the monotonic clock and of a CPU clock.
#[derive(Clone, Copy, Default)]
pub(super) struct Reading {
    pub now_ns: u64,
    pub cpu_ns: u64,
}

impl Reading {
    fn percent_since(self, earlier: Reading) -> u64 {
        self.cpu_ns.saturating_sub(earlier.cpu_ns) * 100 / self.now_ns.saturating_sub(earlier.now_ns).max(1)
    }
}

/// Measures one thread.
#[derive(Default)]
pub(super) struct Meter {
    start: Option<Reading>,
    /// The thread's context switches at `start`, if it was busy enough to ask.
    switches: Option<Switches>,
}

impl Meter {
    /// Returns whether a window has ended at the time of `reading`, and if so, whether the thread was overloaded in it.
    #[inline]
    pub fn measure(&mut self, reading: Reading, count_switches: impl FnOnce() -> Switches) -> Option<bool> {
        let start = *self.start.get_or_insert(reading);
        if reading.now_ns < start.now_ns + WINDOW_NS {
            return None;
        }
        let percent = reading.percent_since(start);
        let switches = (SLEEPLESS_PERCENT..OVERLOAD_PERCENT).contains(&percent).then(count_switches);
        let is_sleepless = switches.zip(self.switches).is_some_and(|(now, before)| {
            now.sleeps == before.sleeps && now.preemptions <= before.preemptions + MAX_PREEMPTIONS
        });
        *self = Meter { start: Some(reading), switches };
        Some(percent >= OVERLOAD_PERCENT || is_sleepless)
    }
}

/// A reduction of the active cores.
#[derive(Clone, Copy)]
struct Step {
    at_ns: u64,
    from: usize,
    /// The node's load before it.
    percent: u64,
}

/// Core 0's state for reducing the active cores.
#[derive(Default)]
pub(super) struct Packer {
    /// The start of a measurement, during which there must be no overload.
    start: Option<(Reading, Overload)>,
    last: Option<Step>,
    failed: Option<Step>,
}

impl Packer {
    /// Takes a step if it is due. `threads` includes those beyond `cores`, which `data-cores` has retired.
    pub fn tick(&mut self, active: &ActiveCores, now_ns: u64, cores: usize, threads: usize) {
        let scaled = |ns| Threshold::BusyCore.scale(ns) as u64;
        let (overload, count) = (active.last_overload(), active.count(cores));
        if let Some(step) = self.last.take_if(|step| overload.0 >= step.at_ns)
            && overload.0 < step.at_ns + scaled(TRIAL_NS)
            && step.percent >= STEADY_PERCENT
        {
            self.failed = Some(step);
        }
        if count == 1 {
            return;
        }
        let reading = Reading { now_ns, cpu_ns: active.total_cpu_ns(threads) };
        let Some((start, _)) = self.start.filter(|(_, before)| *before == overload) else {
            self.start = Some((reading, overload));
            return;
        };
        if now_ns < start.now_ns + scaled(PERIOD_NS) {
            return;
        }
        self.start = Some((reading, overload));
        let percent = reading.percent_since(start);
        self.failed.take_if(|step| percent < step.percent * 3 / 4 || now_ns > step.at_ns + scaled(RETRY_NS));
        // With a power of two up to half of the cores, each active core gets the connections of about equally many others.
        let needed = (percent.div_ceil(PACKED_PERCENT) as usize).next_power_of_two();
        let wanted = needed.max(self.failed.map_or(1, |step| step.from));
        if wanted < count && wanted <= cores.div_ceil(2) && !overload.is_recent(now_ns) {
            active.pack(wanted, overload);
            self.last = Some(Step { at_ns: now_ns, from: count, percent });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdicts on three windows.
    fn verdicts(percent: u64, sleeps: u64, preemptions: u64) -> Vec<bool> {
        let mut meter = Meter::default();
        let readings = (0..=60).map(|ms| (Reading { now_ns: ms * MS, cpu_ns: ms * MS * percent / 100 }, ms / 20));
        let switches = |window| Switches { sleeps: window * sleeps, preemptions: window * preemptions };
        readings.filter_map(|(reading, window)| meter.measure(reading, || switches(window))).collect()
    }

    #[test]
    fn a_thread_is_overloaded_if_it_is_busy_or_never_sleeps() {
        assert_eq!(verdicts(95, 9, 0), [true; 3]);
        assert_eq!(verdicts(94, 1, 0), [false; 3]);
        assert_eq!(verdicts(40, 0, 2), [false, true, true]);
        assert_eq!(verdicts(40, 0, 20), [false; 3]);
        assert_eq!(verdicts(5, 0, 0), [false; 3]);
    }

    /// Runs 63 cores for 50 s from an overload. `load` gives the total percentage and the busiest core's, from the time in seconds
    /// and the active cores. Returns each number of active cores, with the time in milliseconds at which it began.
    fn history(load: impl Fn(u64, u64) -> (u64, u64)) -> Vec<(u64, usize)> {
        let (active, mut packer, mut cpu_ns) = (ActiveCores::default(), Packer::default(), 0);
        active.spread(1);
        let mut counts = vec![(0, 63)];
        for ms in (100..50_000).step_by(100) {
            let (total, busiest) = load(ms / 1000, active.count(63) as u64);
            cpu_ns += total * MS;
            active.show_cpu(0, cpu_ns);
            if busiest >= OVERLOAD_PERCENT {
                active.spread(ms * MS);
            }
            packer.tick(&active, ms * MS, 63, 63);
            counts.push((ms, active.count(63)));
        }
        counts.dedup_by_key(|(_, count)| *count);
        counts
    }

    fn counts(load: impl Fn(u64, u64) -> (u64, u64)) -> Vec<usize> {
        history(load).into_iter().map(|(_, count)| count).collect()
    }

    #[test]
    fn an_idle_node_packs_after_a_second() {
        assert_eq!(history(|_, _| (1, 1)), [(0, 63), (1300, 1)]);
    }

    #[test]
    fn a_load_that_is_cheaper_on_fewer_cores_descends_in_steps() {
        assert_eq!(counts(|_, count| (40 + 5 * count, 45)), [63, 8, 2, 1]);
    }

    #[test]
    fn a_steady_load_fails_at_most_one_step() {
        for (total, connections) in (1..80).flat_map(|step| [1, 3, 50].map(|connections| (step * 40, connections))) {
            let counts = counts(|_, count| (total, total / if count == 63 { count } else { count.min(connections) }));
            assert!(counts.len() <= 3, "{total}% from {connections} connections: {counts:?}");
        }
    }

    #[test]
    fn a_failed_step_is_repeated_once_the_load_falls() {
        let load = |second, count| if second < 20 { (100, if count == 63 { 10 } else { 100 }) } else { (30, 30) };
        assert_eq!(counts(load), [63, 2, 63, 1]);
    }
}
