//! Background threads that the bus core starts. They would otherwise inherit its CPU, and compete with gossip for it.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::io;
use std::sync::OnceLock;

/// The CPUs of the process, if the bus core is pinned.
static CPUS: OnceLock<CpuSet> = OnceLock::new();

/// Remembers the CPUs of this thread, which is about to be pinned.
pub fn remember_cpus() {
    if let Ok(cpus) = sched_getaffinity(None) {
        CPUS.get_or_init(|| cpus);
    }
}

/// Starts a detached thread that may run on all those CPUs.
///
/// # Errors
/// If the thread cannot be created.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        if let Some(Err(error)) = CPUS.get().map(|cpus| sched_setaffinity(None, cpus)) {
            log::debug!("A background thread shares the bus core's CPU: {error}");
        }
        work();
    };
    std::thread::Builder::new().name(name.into()).spawn(run).map(drop)
}
