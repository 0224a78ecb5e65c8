//! One sample per second of the node's load, memory, lag and latency.

use super::histogram::Histogram;
use super::{KEPT_SECONDS, SECOND};
use std::collections::VecDeque;
use std::ops::Range;

/// The node's state in one second, or the highest values of several seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// When it was completed.
    pub second: u32,
    /// The values of the [`COLUMNS`](Self::COLUMNS).
    pub values: [u32; 9],
}

impl Sample {
    /// The names of the values.
    pub const COLUMNS: [&str; 9] =
        ["commands", "core_cpu_percent", "clients", "memory_kib", "rss_kib", "lag_kib", "p50_us", "p99_us", "max_us"];
}

/// What a core did in `wall_ns`, and what it had at the end.
#[derive(Clone, Copy, Default)]
pub(super) struct Load {
    pub wall_ns: u64,
    pub cpu_ns: u64,
    pub commands: u64,
    pub clients: u64,
    pub bytes: u64,
}

#[derive(Default)]
pub(super) struct Samples {
    complete: VecDeque<Sample>,
    loads: Vec<Load>,
    latency: Histogram,
    lag: u64,
}

impl Samples {
    pub const MAX_BYTES: usize = KEPT_SECONDS as usize * size_of::<Sample>();

    pub fn cores(&self) -> usize {
        self.loads.len()
    }

    pub fn add(&mut self, core: usize, new: Load, latency: &mut Histogram) {
        self.loads.resize(self.loads.len().max(core + 1), Load::default());
        let Load { wall_ns, cpu_ns, commands, .. } = self.loads[core];
        self.loads[core] = Load {
            wall_ns: wall_ns + new.wall_ns,
            cpu_ns: cpu_ns + new.cpu_ns,
            commands: commands + new.commands,
            ..new
        };
        self.latency.drain(latency);
    }

    pub fn note_lag(&mut self, bytes: u64) {
        self.lag = self.lag.max(bytes);
    }

    pub fn complete(&mut self, now_ns: u64, rss: u64) {
        let (latency, lag) = (std::mem::take(&mut self.latency), std::mem::take(&mut self.lag));
        let each = |value: fn(&Load) -> u64| self.loads.iter().map(value);
        let [p50, p99, longest] = [50, 99, 100].map(|percent| latency.percentile(percent).div_ceil(1000));
        let values = [
            each(|load| load.commands.saturating_mul(SECOND).div_ceil(load.wall_ns.max(1))).sum(),
            each(|load| load.cpu_ns * 100 / load.wall_ns.max(1)).max().unwrap_or(0).min(100),
            each(|load| load.clients).sum(),
            each(|load| load.bytes).sum::<u64>().div_ceil(1024),
            rss / 1024,
            lag.div_ceil(1024),
            p50,
            p99,
            longest,
        ];
        self.loads.iter_mut().for_each(|load| (load.wall_ns, load.cpu_ns, load.commands) = (0, 0, 0));
        let second = (now_ns / SECOND) as u32;
        self.complete.drain(..self.complete.partition_point(|old| old.second + KEPT_SECONDS as u32 <= second));
        if self.complete.len() == self.complete.capacity() {
            self.complete.reserve_exact(KEPT_SECONDS as usize / 96);
        }
        self.complete.push_back(Sample { second, values: values.map(|value| value.try_into().unwrap_or(u32::MAX)) });
        debug_assert!(self.complete.capacity() * size_of::<Sample>() <= Samples::MAX_BYTES);
    }

    pub fn read(&self, span: &Range<u64>, step: u32) -> Vec<Sample> {
        let [first, end] =
            [span.start, span.end].map(|ns| self.complete.partition_point(|it| u64::from(it.second) * SECOND < ns));
        let mut merged: Vec<Sample> = Vec::new();
        for sample in self.complete.range(first..end) {
            match merged.last_mut().filter(|last| last.second / step == sample.second / step) {
                Some(last) => last.values.iter_mut().zip(sample.values).for_each(|(own, value)| *own = value.max(*own)),
                None => merged.push(*sample),
            }
        }
        merged
    }
}
