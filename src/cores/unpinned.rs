//! Sets the CPU affinity of background threads. They would otherwise inherit the bus core's CPU, and compete with gossip.

use crate::affinity::{self, Assignment, Role};
use coreslot_base::lock::lock;
use std::io;
use std::sync::Mutex;

/// The CPUs for background threads. An empty list leaves a thread's affinity as it is.
#[derive(Debug, PartialEq)]
pub struct Placement {
    /// The default CPUs.
    pub general: Vec<usize>,
    /// The CPUs for each data core's loader, on that core's NUMA node.
    pub near: Vec<Vec<usize>>,
    /// With `isolcpus`, the sets of CPUs between which the kernel does not move threads, best first. Each thread gets one of them
    /// instead of `general`.
    pub domains: Vec<Vec<usize>>,
}

impl Placement {
    /// Returns the CPUs for a new thread. `workers` holds one CPU of each running worker.
    fn choose(&self, role: Role, workers: &[usize]) -> &[usize] {
        if let Role::Loader(core) = role
            && let Some(near) = self.near.get(core).filter(|near| !near.is_empty())
        {
            return near;
        }
        let load = |cpus: &&Vec<usize>| workers.iter().filter(|cpu| cpus.contains(cpu)).count() / cpus.len().max(1);
        self.domains.iter().min_by_key(load).unwrap_or(&self.general)
    }
}

static PLACEMENT: Mutex<Placement> =
    Mutex::new(Placement { general: Vec::new(), near: Vec::new(), domains: Vec::new() });

/// Sets the CPUs of the threads that start from now on. A running thread moves only if its domain no longer exists, as when a new
/// data core takes its CPU.
pub fn configure(placement: Placement) {
    let mut current = lock(&PLACEMENT);
    if placement.domains != current.domains {
        affinity::reassign(|role, cpus, workers| {
            let has_domain = placement.domains.iter().any(|domain| domain == cpus);
            (matches!(role, Role::Worker | Role::Light) && !has_domain).then(|| placement.choose(role, workers))
        });
    }
    *current = placement;
}

/// Moves the calling thread to the background CPUs. The thread should hold the result until it ends.
#[must_use]
pub fn enter() -> Option<Assignment> {
    enter_as(Role::Worker)
}

/// Starts a detached background thread.
///
/// # Errors
/// If the thread cannot be created.
pub fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    spawn_as(Role::Worker, name, work)
}

/// Starts a background thread that mostly sleeps, and so needs no CPU of its own.
///
/// # Errors
/// If the thread cannot be created.
pub fn spawn_light(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    spawn_as(Role::Light, name, work)
}

/// Starts a background thread on a data core's NUMA node, so that its allocations are local to that core.
///
/// # Errors
/// If the thread cannot be created.
pub fn spawn_near(core: usize, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    spawn_as(Role::Loader(core), name, work)
}

fn spawn_as(role: Role, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        let _assignment = enter_as(role);
        work();
    };
    std::thread::Builder::new().name(name.into()).spawn(run).map(drop)
}

fn enter_as(role: Role) -> Option<Assignment> {
    // Hold the lock until the thread is registered, so that two new threads do not choose the same CPU.
    let placement = lock(&PLACEMENT);
    if placement.general.is_empty() {
        return None;
    }
    affinity::assign(role, placement.choose(role, &affinity::workers()))
        .inspect_err(|error| log::debug!("Setting the CPUs of a background thread failed: {error}"))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_share_a_cpu_only_when_none_is_free() {
        let domains = vec![vec![0, 1], vec![15], vec![14]];
        let placement = Placement { general: vec![0, 1, 2, 14, 15], near: vec![vec![2]], domains };
        let mut workers = Vec::new();
        for _ in 0..7 {
            workers.push(placement.choose(Role::Worker, &workers)[0]);
        }
        assert_eq!(workers, [0, 0, 15, 14, 0, 0, 15]);
        assert_eq!(placement.choose(Role::Worker, &[0, 0, 14]), [15], "the CPU of a finished worker is reused");
        assert_eq!(placement.choose(Role::Loader(0), &workers), [2]);
        assert_eq!(Placement { domains: Vec::new(), ..placement }.choose(Role::Worker, &workers), [0, 1, 2, 14, 15]);
    }
}
