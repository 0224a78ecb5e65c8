//! Sets the CPU affinity of background threads. They would otherwise inherit the bus core's CPU, and compete with gossip.

use coreslot_base::lock::lock;
use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;
use std::sync::Mutex;

/// The CPUs for background threads. An empty list leaves a thread's affinity as it is.
#[derive(Debug, PartialEq)]
pub struct Placement {
    /// The default CPUs.
    pub general: Vec<usize>,
    /// The CPUs of each data core's NUMA node.
    pub near: Vec<Vec<usize>>,
}

static PLACEMENT: Mutex<Placement> = Mutex::new(Placement { general: Vec::new(), near: Vec::new() });

/// Sets the CPUs of the threads that start from now on.
pub fn configure(placement: Placement) {
    *lock(&PLACEMENT) = placement;
}

/// Moves the calling thread to the background CPUs.
pub fn enter() {
    restrict(&lock(&PLACEMENT).general);
}

/// Starts a detached background thread.
///
/// # Errors
/// If the thread cannot be created.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        enter();
        work();
    };
    std::thread::Builder::new().name(name.into()).spawn(run).map(drop)
}

/// Starts a background thread on a data core's NUMA node, so that its allocations are local to that core.
///
/// # Errors
/// If the thread cannot be created.
pub fn spawn_near(core: usize, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let cpus = lock(&PLACEMENT).near.get(core).cloned().unwrap_or_default();
    spawn(name, move || {
        restrict(&cpus);
        work();
    })
}

fn restrict(cpus: &[usize]) {
    let mut set = CpuSet::new();
    cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(*cpu));
    if !cpus.is_empty()
        && let Err(error) = sched_setaffinity(None, &set)
    {
        log::debug!("Setting the CPUs of a background thread failed: {error}");
    }
}
