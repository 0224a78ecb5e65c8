//! Assigns CPUs to the node's cores.
//!
//! On a dedicated machine, each core is pinned to its own CPU. The cores are not pinned if other nodes use the CPUs (Redis users
//! often run one node per CPU), if a container has a CPU quota instead of dedicated CPUs, or if a seccomp filter would kill a
//! process that sets its affinity. The reason is then logged. Explicit configuration overrides these checks.

mod claims;
mod topology;

use super::config::{Config, key};
use claims::{Claim, Claims};
use core_affinity::CoreId;
use coreslot_cores::affinity::{self, Assignment};
use coreslot_cores::unpinned;
use std::process::{Command, Stdio};
use topology::Topology;

/// The argument that makes this program try to pin itself, and report the result in its exit status.
pub const TRIAL: &str = "--try-to-pin-a-thread";

/// The CPU of each core, if it has one.
#[derive(Default)]
pub struct Pinning {
    /// The CPUs of the data cores.
    data: Vec<Option<CoreId>>,
    /// The CPU of the bus core.
    pub bus: Option<usize>,
    claims: Claims,
    /// The CPUs that data cores may be pinned to; empty if pinning is off.
    usable: Vec<usize>,
    topology: Topology,
}

impl Pinning {
    /// Chooses CPUs for `cores` data cores and the bus core. `cpus` lists the CPUs that this process may use.
    pub fn choose(config: &Config, cpus: &[CoreId], cores: usize) -> Pinning {
        let list = config.cpu_list();
        let is_explicit = config.is_named(key!("pin-cores")) || !list.is_empty() || config.bus_cpu().is_some();
        if !config.flag(key!("pin-cores")) || cpus.is_empty() {
            return Pinning::none(cores);
        }
        let topology = Topology::read("/sys/devices/system".as_ref(), &Vec::from_iter(cpus.iter().map(|cpu| cpu.id)));
        let usable = if list.is_empty() { topology.order().to_vec() } else { list };
        let chosen = if is_explicit {
            Ok(Pinning::explicit(config, &topology, &usable, cores))
        } else {
            Pinning::automatic(&usable, cores)
        };
        match chosen {
            Ok(pinning) => Pinning { usable, topology, ..pinning },
            Err(reason) => {
                log::info!("The cores are not pinned to CPUs: {reason}. To override, set pin-cores yes or cpu-list.");
                Pinning::none(cores)
            }
        }
    }

    /// Returns the CPU of a data core. A core added later gets the CPU with the fewest data cores, preferably one that no other
    /// node has claimed.
    pub fn cpu_of(&mut self, core: usize) -> Option<CoreId> {
        while self.data.len() <= core {
            let cores_on = |id: usize| self.data.iter().filter(|taken| **taken == Some(CoreId { id })).count();
            let mut cpus = self.usable.clone();
            let fewest = cpus.iter().map(|cpu| cores_on(*cpu)).min();
            cpus.retain(|cpu| Some(cores_on(*cpu)) == fewest);
            // If no CPU is free, share with this node's bus core before another node's.
            cpus.sort_by_key(|cpu| self.bus != Some(*cpu));
            let mut claim = |kind| {
                cpus.iter().find(|&&cpu| (kind != Claim::Data || self.bus != Some(cpu)) && self.claims.take(cpu, kind))
            };
            let cpu = claim(Claim::Data).or_else(|| claim(Claim::SharedData)).or(cpus.first());
            self.data.push(cpu.map(|&id| CoreId { id }));
        }
        self.data[core]
    }

    /// Sets the CPUs of background threads, based on where the cores are pinned.
    pub fn place_background_threads(&self) {
        let data = Vec::from_iter(self.data.iter().flatten().map(|cpu| cpu.id));
        let claimed = if self.topology.has_isolated_cpus() { claims::all() } else { Vec::new() };
        unpinned::configure(self.topology.background(&data, self.bus, &claimed));
    }

    /// Moves the threads that already run to the bus core's CPU, if the kernel would not move them off a data core's.
    pub(crate) fn place_early_threads(&self) {
        if let Some(cpu) = self.bus.filter(|_| self.topology.has_isolated_cpus()) {
            affinity::move_other_threads(cpu);
        }
    }

    fn none(cores: usize) -> Pinning {
        Pinning { data: vec![None; cores], ..Pinning::default() }
    }

    /// Follows the configuration, even if other nodes use the same CPUs. Free CPUs are preferred unless it names any.
    fn explicit(config: &Config, topology: &Topology, cpus: &[usize], cores: usize) -> Pinning {
        let has_list = !config.cpu_list().is_empty();
        if !has_list
            && config.bus_cpu().is_none()
            && let Some(pinning) = Pinning::claim(cpus, cores, &[Claim::Data])
        {
            return pinning;
        }
        let (data, mut claims) = (Vec::from_iter(cpus.iter().copied().cycle().take(cores)), Claims::default());
        for &cpu in &data {
            claims.take(cpu, Claim::SharedData);
        }
        let candidates = match config.bus_cpu() {
            Some(cpu) => vec![cpu],
            // The kernel finds a CPU for an unpinned bus core, unless the CPUs are isolated.
            None if has_list && !topology.has_isolated_cpus() => Vec::new(),
            None => topology.order().iter().copied().filter(|cpu| !data.contains(cpu)).collect(),
        };
        let bus = candidates.iter().find(|cpu| claims.take(**cpu, Claim::Bus)).or(candidates.first()).copied();
        Pinning::new(&data, bus, claims)
    }

    /// Claims a CPU for each core, unless the CPUs may be shared.
    fn automatic(cpus: &[usize], cores: usize) -> Result<Pinning, &'static str> {
        if cores > cpus.len() {
            return Err("there are more cores than CPUs");
        }
        if std::thread::available_parallelism().is_ok_and(|time| time.get() < cpus.len()) {
            return Err("this process has a CPU quota");
        }
        // Containers cannot see each other's claims, and would all choose the first CPUs.
        if !uses_most_cpus(cores, cpus.len()) && is_in_container() {
            return Err("this container may share its CPUs with others");
        }
        if has_seccomp_filter() && !may_pin() {
            return Err("seccomp blocks sched_setaffinity (systemd: SystemCallFilter)");
        }
        Pinning::claim(cpus, cores, &[Claim::Data, Claim::SharedData])
            .ok_or("other nodes on this host are pinned to them")
    }

    fn claim(cpus: &[usize], cores: usize, kinds: &[Claim]) -> Option<Pinning> {
        let mut claims = Claims::default();
        let (data, bus) = claims::choose(cpus, cores, kinds, |cpu, kind| claims.take(cpu, kind))?;
        Some(Pinning::new(&data, bus, claims))
    }

    fn new(data: &[usize], bus: Option<usize>, claims: Claims) -> Pinning {
        Pinning { data: data.iter().map(|&id| Some(CoreId { id })).collect(), bus, claims, ..Pinning::default() }
    }
}

/// Pins the calling thread, or logs a warning that starts with `name`.
pub(crate) fn pin(name: &str, cpu: usize) -> Option<Assignment> {
    affinity::pin(cpu)
        .inspect_err(|_| log::warn!("{name} can't be pinned to CPU {cpu}: not permitted. Running unpinned."))
        .ok()
}

/// Returns whether the data cores take most of the CPUs, and leave at most one for the bus core.
fn uses_most_cpus(cores: usize, cpus: usize) -> bool {
    cores + 1 >= cpus && 2 * cores > cpus
}

/// Detects a container by its PID namespace. A container in the host's PID namespace is detected by the marker file of Docker or
/// Podman.
fn is_in_container() -> bool {
    // The kernel gives the initial namespace a fixed inode number, `PROC_PID_INIT_INO`.
    const HOST_NAMESPACE: &str = "pid:[4026531836]";
    std::process::id() == 1
        || std::fs::read_link("/proc/self/ns/pid").is_ok_and(|namespace| namespace.as_os_str() != HOST_NAMESPACE)
        || ["/.dockerenv", "/run/.containerenv"].iter().any(|marker| std::fs::metadata(marker).is_ok())
}

/// Returns whether this process runs under a seccomp filter.
fn has_seccomp_filter() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    status.lines().filter_map(|line| line.strip_prefix("Seccomp:")).any(|mode| mode.trim() == "2")
}

/// Tests pinning in a child process, because seccomp may kill the caller.
fn may_pin() -> bool {
    let trial = Command::new("/proc/self/exe").arg(TRIAL).stdin(Stdio::null()).stdout(Stdio::null()).status();
    trial.is_ok_and(|status| status.success())
}

/// Pins the calling thread and returns whether that succeeded. Runs in the trial child process.
pub fn try_to_pin() -> bool {
    core_affinity::get_core_ids()
        .is_some_and(|cpus| cpus.first().is_some_and(|cpu| core_affinity::set_for_current(*cpu)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explicit_cpu_list_is_used() {
        let mut config = Config::default();
        config.load_text(b"cpu-list 5,6\nbus-cpu 1\n").unwrap();
        let pinning = Pinning::choose(&config, &[CoreId { id: 0 }], 3);
        assert_eq!(pinning.data, [5, 6, 5].map(|id| Some(CoreId { id })));
        assert_eq!(pinning.bus, Some(1));
        config.load_text(b"pin-cores no\n").unwrap();
        assert_eq!(Pinning::choose(&config, &[CoreId { id: 0 }], 2).data, [None, None]);
    }
}
