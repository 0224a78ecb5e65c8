//! What the bus core knows of the process and its memory, for INFO.

use crate::data::plane::message::stats::ProcessFacts;
use crate::node::controller::Controller;

/// Memory of the process that is no data.
#[derive(Default)]
pub struct ProcessMemory {
    /// Resident bytes of the process before it had data.
    pub(crate) own: u64,
    /// The most bytes that the buffers of replication, the append-only file and the cluster's links have had together.
    pub(crate) peak: u64,
}

impl Controller {
    /// Notes how much memory the process takes without data. Later calls change nothing.
    pub(crate) fn note_own_memory(&mut self) {
        if self.memory.own == 0 {
            self.memory.own = resident();
        }
    }

    /// Notes how much the buffers have now.
    pub(crate) fn note_buffers(&mut self) {
        let stream = self.replication_driver.replication.memory()[0];
        let links = self.part.as_ref().map_or(0, |part| part.cluster.link_bytes());
        self.memory.peak = self.memory.peak.max(stream + links + self.aof.facts().buffer);
    }
}

/// Asks the kernel how the process is. What can't be read is 0.
pub(crate) fn process_facts() -> ProcessFacts {
    ProcessFacts {
        resident: resident(),
        cpu: cpu_seconds("/proc/self/stat"),
        main_thread: cpu_seconds(&format!("/proc/self/task/{}/stat", std::process::id())),
    }
}

fn resident() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0)
        * crate::base::pages::page_size() as u64
}

/// Reads how long a process or thread has run, in the kernel and in its own code.
fn cpu_seconds(path: &str) -> (f64, f64) {
    // Fields 15 and 14, in ticks of 10 ms; the name before them may hold spaces.
    let stat = std::fs::read_to_string(path).unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let seconds = |place: usize| {
        after_name.split(' ').nth(place).and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0) / 100.0
    };
    (seconds(13), seconds(12))
}
