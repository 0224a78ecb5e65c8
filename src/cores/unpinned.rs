//! Places background threads. They would otherwise inherit the bus core's CPU, and compete with gossip for it.

use crate::base::lock::lock;
use rustix::thread::{CpuSet, sched_setaffinity};
use std::io;
use std::sync::Mutex;

/// The CPUs for background threads. An empty list leaves a thread's affinity as it is.
#[derive(Debug, PartialEq)]
pub struct Placement {
    /// For any thread.
    pub general: Vec<usize>,
    /// For each data core, those of its NUMA node.
    pub near: Vec<Vec<usize>>,
}

static PLACEMENT: Mutex<Placement> = Mutex::new(Placement { general: Vec::new(), near: Vec::new() });

/// Sets the CPUs of the threads that start from now on.
pub fn configure(placement: Placement) {
    *lock(&PLACEMENT) = placement;
}

/// Makes the calling thread a background thread.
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

/// Starts one on the NUMA node of a data core, which then holds the memory that it touches first.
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
