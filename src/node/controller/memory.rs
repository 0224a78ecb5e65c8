//! Process memory and CPU statistics for INFO.

use crate::memory_monitor::resident;
use coreslot_cluster::Cluster;
use coreslot_plane::memory_limit::defragmenter::HeapGauge;
use coreslot_plane::message::stats::{NodeReport, ProcessFacts};

pub struct ProcessMemory {
    /// The resident size of the process in bytes, before any data was loaded.
    baseline: u64,
    /// The peak combined size of the replication, AOF and cluster bus buffers, in bytes.
    peak: u64,
    shared_link_bytes: u64,
    heap: HeapGauge,
}

impl ProcessMemory {
    pub fn new(heap: HeapGauge) -> ProcessMemory {
        ProcessMemory { baseline: 0, peak: 0, shared_link_bytes: 0, heap }
    }

    /// Records the resident size before any data is loaded. Only the first call has an effect.
    pub fn record_baseline(&mut self) {
        if self.baseline == 0 {
            self.baseline = resident();
        }
    }

    pub fn gauge(&self) -> &HeapGauge {
        &self.heap
    }

    pub fn record_shared_link_bytes(&mut self, bytes: u64) {
        self.shared_link_bytes = bytes;
    }

    /// Returns the memory of the cluster bus send buffers.
    pub fn link_bytes(&self, cluster: Option<&Cluster>) -> u64 {
        cluster.map_or(0, Cluster::link_bytes).saturating_sub(self.shared_link_bytes)
    }

    pub fn record_buffers(&mut self, bytes: u64) {
        self.peak = self.peak.max(bytes);
    }

    /// Returns a report in which only the process statistics are filled in. A statistic that /proc does not provide is 0.
    pub fn report(&self) -> NodeReport {
        let main_thread = cpu_seconds(&format!("/proc/self/task/{}/stat", std::process::id()));
        NodeReport {
            own_memory: self.baseline,
            peak_buffers: self.peak,
            heap: self.heap.stats(),
            cgroup_limit: crate::config::memory::cgroup_limit().unwrap_or(0),
            process: ProcessFacts { resident: resident(), cpu: cpu_seconds("/proc/self/stat"), main_thread },
            ..NodeReport::default()
        }
    }
}

/// Returns the system and user CPU time in seconds, from the /proc `stat` file of a process or thread.
fn cpu_seconds(path: &str) -> (f64, f64) {
    // The times are fields 15 and 14, in ticks of 10 ms. Skip the process name first, because it may contain spaces.
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let seconds = |index: usize| {
        after_name.split(' ').nth(index).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0) / 100.0
    };
    (seconds(13), seconds(12))
}
