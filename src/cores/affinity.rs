//! Records the CPUs assigned to each thread, and restores them when they are lost.
//!
//! Before Linux 6.2, any change of a process's cpuset resets the affinity of all its threads to the whole cpuset. systemd causes
//! one when another unit first needs the cpuset controller. There is no notification, so the bus core polls.
//!
//! Restoring only narrows an affinity. A thread that a cpuset or `taskset` has moved off its CPUs stays where it is.

use coreslot_base::lock::lock;
use rustix::thread::{CpuSet, Pid, gettid, sched_getaffinity, sched_setaffinity};
use std::io;
use std::marker::PhantomData;
use std::sync::Mutex;

const CHECK_INTERVAL_MS: u64 = 1000;

/// The kind of work that a thread does.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    /// A data core or the bus core.
    Core,
    /// A background thread that can keep a CPU busy.
    Worker,
    /// A background thread that mostly sleeps.
    Light,
    /// A background thread that loads this data core's keys.
    Loader(usize),
}

struct Thread {
    id: Pid,
    role: Role,
    cpus: Vec<usize>,
    /// The affinity after the last check, so that each change is handled once.
    seen: CpuSet,
}

struct Registry {
    threads: Vec<Thread>,
    next_check_ms: u64,
}

static REGISTRY: Mutex<Registry> = Mutex::new(Registry { threads: Vec::new(), next_check_ms: 0 });

/// Keeps a thread's affinity monitored. It is not `Send`: the thread must drop it before the kernel can reuse the thread's ID.
#[must_use]
pub struct Assignment(Pid, PhantomData<*const ()>);

impl Drop for Assignment {
    fn drop(&mut self) {
        lock(&REGISTRY).threads.retain(|thread| thread.id != self.0);
    }
}

/// Pins the calling core to `cpu`.
///
/// # Errors
/// If the process may not use that CPU.
pub fn pin(cpu: usize) -> io::Result<Assignment> {
    assign(Role::Core, &[cpu])
}

/// Restricts the calling thread to `cpus`.
pub(crate) fn assign(role: Role, cpus: &[usize]) -> io::Result<Assignment> {
    let (id, seen) = (gettid(), mask(cpus));
    sched_setaffinity(None, &seen)?;
    lock(&REGISTRY).threads.push(Thread { id, role, cpus: cpus.to_vec(), seen });
    Ok(Assignment(id, PhantomData))
}

/// Returns the first CPU of each worker.
pub(crate) fn workers() -> Vec<usize> {
    lock(&REGISTRY).workers()
}

/// Moves each thread for which `choose` returns new CPUs. Its arguments are the thread's role, its CPUs, and [`workers`].
pub(crate) fn reassign<'a>(choose: impl Fn(Role, &[usize], &[usize]) -> Option<&'a [usize]>) {
    let mut registry = lock(&REGISTRY);
    for index in 0..registry.threads.len() {
        let workers = registry.workers();
        let thread = &mut registry.threads[index];
        if let Some(cpus) = choose(thread.role, &thread.cpus, &workers)
            && sched_setaffinity(Some(thread.id), &mask(cpus)).is_ok()
        {
            (thread.cpus, thread.seen) = (cpus.to_vec(), mask(cpus));
        }
    }
}

/// Moves all other threads of the process to `cpu`. This places the threads that started before the CPUs were chosen.
pub fn move_other_threads(cpu: usize) {
    let tasks = std::fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let ids = tasks.filter_map(|task| Pid::from_raw(task.file_name().to_str()?.parse().ok()?));
    for id in ids.filter(|id| *id != gettid()) {
        if let Err(error) = sched_setaffinity(Some(id), &mask(&[cpu])) {
            log::debug!("Setting the CPU of a background thread failed: {error}");
        }
    }
}

/// Restores lost affinities, at most once per second. A check costs one system call per assigned thread, so none if pinning is
/// off.
pub fn restore(now_ms: u64) {
    // The bus core must not wait for a preempted background thread.
    let Some((restored, unpinned)) = REGISTRY.try_lock().ok().map(|mut registry| registry.check(now_ms)) else {
        return;
    };
    if !unpinned.is_empty() {
        log::warn!(
            "CPU affinity was changed externally: the cores of CPUs {unpinned:?} stay where they were moved. \
             Threads restored: {restored}."
        );
    } else if restored > 0 {
        log::info!("CPU affinity was reset externally, as by a cpuset change. Threads restored: {restored}.");
    }
}

impl Registry {
    fn workers(&self) -> Vec<usize> {
        let workers = self.threads.iter().filter(|thread| thread.role == Role::Worker);
        workers.filter_map(|thread| thread.cpus.first().copied()).collect()
    }

    /// Returns the number of threads restored, and the CPUs of the cores that were not.
    fn check(&mut self, now_ms: u64) -> (usize, Vec<usize>) {
        let (mut restored, mut unpinned) = (0, Vec::new());
        if now_ms < self.next_check_ms {
            return (restored, unpinned);
        }
        self.next_check_ms = now_ms + CHECK_INTERVAL_MS;
        for thread in &mut self.threads {
            let Ok(current) = sched_getaffinity(Some(thread.id)) else { continue };
            let assigned = mask(&thread.cpus);
            if std::mem::replace(&mut thread.seen, current) == current || current == assigned {
                continue;
            }
            let is_allowed = thread.cpus.iter().all(|&cpu| cpu < CpuSet::MAX_CPU && current.is_set(cpu));
            if is_allowed && sched_setaffinity(Some(thread.id), &assigned).is_ok() {
                thread.seen = assigned;
                restored += 1;
            } else if thread.role == Role::Core {
                unpinned.extend(&thread.cpus);
            }
        }
        (restored, unpinned)
    }
}

fn mask(cpus: &[usize]) -> CpuSet {
    let mut set = CpuSet::new();
    cpus.iter().filter(|cpu| **cpu < CpuSet::MAX_CPU).for_each(|cpu| set.set(*cpu));
    set
}
