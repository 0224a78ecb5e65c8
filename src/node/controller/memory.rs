//! Process memory and CPU statistics for INFO.

use crate::base::heap::HeapStats;
use crate::data::plane::memory_limit::defragmenter::HeapGauge;
use crate::data::plane::message::stats::ProcessFacts;
use crate::node::memory_monitor::resident;

pub struct ProcessMemory {
    /// Resident bytes of the process before it had data.
    baseline: u64,
    /// The peak total of the replication, AOF and cluster bus buffers.
    peak: u64,
    heap: HeapGauge,
}

impl ProcessMemory {
    pub fn new(heap: HeapGauge) -> ProcessMemory {
        ProcessMemory { baseline: 0, peak: 0, heap }
    }

    pub fn heap(&self) -> HeapStats {
        self.heap.stats()
    }

    /// Records the resident size before any data is loaded. Only the first call has an effect.
    pub fn record_baseline(&mut self) {
        if self.baseline == 0 {
            self.baseline = resident();
        }
    }

    pub fn record_buffers(&mut self, bytes: u64) {
        self.peak = self.peak.max(bytes);
    }

    /// Returns the baseline and the peak buffer size, in bytes.
    pub fn stats(&self) -> (u64, u64) {
        (self.baseline, self.peak)
    }
}

/// Reads the statistics from /proc. Unreadable values are 0.
pub(crate) fn process_facts() -> ProcessFacts {
    ProcessFacts {
        resident: resident(),
        cpu: cpu_seconds("/proc/self/stat"),
        main_thread: cpu_seconds(&format!("/proc/self/task/{}/stat", std::process::id())),
    }
}

/// Reads the system and user time of a process or thread.
fn cpu_seconds(path: &str) -> (f64, f64) {
    // Fields 15 and 14, in ticks of 10 ms; the name before them may hold spaces.
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let seconds = |index: usize| {
        after_name.split(' ').nth(index).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0) / 100.0
    };
    (seconds(13), seconds(12))
}
