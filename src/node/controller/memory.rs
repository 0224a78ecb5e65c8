//! Process memory and CPU statistics for INFO.

use crate::memory_monitor::resident;
use coreslot_base::pages;
use coreslot_cluster::Cluster;
use coreslot_plane::memory_limit::defragmenter::HeapGauge;
use coreslot_plane::message::stats::{NodeReport, ProcessFacts};
use std::fs::File;
use std::os::unix::fs::FileExt;

pub struct ProcessMemory {
    /// The resident size of the process in bytes, before any data was loaded.
    baseline: u64,
    /// The peak combined size of the replication, AOF and cluster bus buffers, in bytes.
    peak: u64,
    shared_link_bytes: u64,
    heap: HeapGauge,
    statm: ProcFile,
    process_stat: ProcFile,
    main_thread_stat: ProcFile,
}

impl ProcessMemory {
    pub fn new(heap: HeapGauge) -> ProcessMemory {
        ProcessMemory {
            baseline: 0,
            peak: 0,
            shared_link_bytes: 0,
            heap,
            statm: ProcFile::open("/proc/self/statm"),
            process_stat: ProcFile::open("/proc/self/stat"),
            main_thread_stat: ProcFile::open(&format!("/proc/self/task/{}/stat", std::process::id())),
        }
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
        let [pages] = self.statm.numbers([1]);
        NodeReport {
            own_memory: self.baseline,
            peak_buffers: self.peak,
            heap: self.heap.stats(),
            cgroup_limit: crate::config::memory::cgroup_limit().unwrap_or(0),
            process: ProcessFacts {
                resident: pages * pages::page_size() as u64,
                cpu: self.process_stat.cpu_seconds(),
                main_thread: self.main_thread_stat.cpu_seconds(),
            },
            ..NodeReport::default()
        }
    }
}

/// A file of one line in /proc. It stays open, because opening it costs more than reading it.
struct ProcFile(Option<File>);

impl ProcFile {
    fn open(path: &str) -> ProcFile {
        ProcFile(File::open(path).ok())
    }

    /// Returns the current numbers at these positions. Positions count from the end of the process name, which may contain spaces.
    fn numbers<const N: usize>(&self, positions: [usize; N]) -> [u64; N] {
        let mut buffer = [0; 512];
        let count = self.0.as_ref().and_then(|file| file.read_at(&mut buffer, 0).ok()).unwrap_or(0);
        let after_name = buffer[..count].rsplit(|byte| *byte == b')').next().unwrap_or_default();
        let text = str::from_utf8(after_name).unwrap_or_default();
        positions.map(|position| text.split(' ').nth(position).and_then(|field| field.parse().ok()).unwrap_or(0))
    }

    /// Returns the system and user CPU time of a `stat` file.
    fn cpu_seconds(&self) -> (f64, f64) {
        // They are fields 15 and 14, in ticks of 10 ms.
        let [system, user] = self.numbers([13, 12]);
        (system as f64 / 100.0, user as f64 / 100.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_file_shows_current_numbers() {
        let stat = ProcFile::open("/proc/self/stat");
        let [parent, faults] = stat.numbers([2, 8]);
        assert_eq!(parent, u64::from(std::os::unix::process::parent_id()));
        std::hint::black_box(vec![1_u8; 64 << 20]);
        assert!(stat.numbers([8])[0] > faults);
        assert_eq!(ProcFile::open("/proc/self/missing").cpu_seconds(), (0.0, 0.0));
    }
}
