//! Assigns CPUs to the node's cores.
//!
//! On a dedicated machine, each core is pinned to its own CPU. The cores are not pinned if other nodes use the CPUs (Redis users
//! often run one node per CPU), if a container has a CPU quota instead of dedicated CPUs, or if a seccomp filter would kill a
//! process that sets its affinity. The reason is then logged. Explicit configuration overrides these checks.
//!
//! A node claims a CPU by binding an abstract Unix socket named after it. The kernel grants each name to one process, and
//! releases it when that process exits.

mod topology;

use super::config::{Config, key};
use core_affinity::CoreId;
use coreslot_cores::unpinned;
use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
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
    /// The sockets that reserve the CPUs for this node.
    claims: Vec<UnixListener>,
    /// The CPUs that data cores may be pinned to; empty if pinning is off.
    usable: Vec<CoreId>,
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
        let cpus = &Vec::from_iter(topology.order().iter().map(|&id| CoreId { id }));
        let all: Vec<CoreId> =
            if list.is_empty() { cpus.to_vec() } else { list.into_iter().map(|id| CoreId { id }).collect() };
        if is_explicit {
            let bus = config.bus_cpu().or(free_cpu(config, cpus, cores));
            return Pinning {
                data: (0..cores).map(|core| Some(all[core % all.len()])).collect(),
                bus,
                claims: Vec::new(),
                usable: all,
                topology,
            };
        }
        match Pinning::claim(&all, cores) {
            Ok(pinning) => Pinning { usable: all, topology, ..pinning },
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
            let cores_on = |cpu: &CoreId| self.data.iter().filter(|taken| **taken == Some(*cpu)).count();
            let demand = |cpu: &&CoreId| (cores_on(cpu), claim(cpu.id).is_err(), self.bus == Some(cpu.id));
            let cpu = self.usable.iter().min_by_key(demand).copied();
            self.claims.extend(cpu.and_then(|cpu| claim(cpu.id).ok()).flatten());
            self.data.push(cpu);
        }
        self.data[core]
    }

    /// Sets the CPUs of background threads that start from now on, based on where the cores are pinned.
    pub fn place_background_threads(&self) {
        let data = Vec::from_iter(self.data.iter().flatten().map(|cpu| cpu.id));
        unpinned::configure(self.topology.background(&data, self.bus));
    }

    fn none(cores: usize) -> Pinning {
        Pinning { data: vec![None; cores], ..Pinning::default() }
    }

    /// Claims a free CPU for each data core.
    fn claim(cpus: &[CoreId], cores: usize) -> Result<Pinning, &'static str> {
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
        let mut pinning = Pinning::default();
        for cpu in cpus {
            if pinning.data.len() == cores {
                break;
            }
            if let Ok(claim) = claim(cpu.id) {
                pinning.claims.extend(claim);
                pinning.data.push(Some(*cpu));
            }
        }
        if pinning.data.len() < cores {
            return Err("other nodes on this host are pinned to them");
        }
        pinning.bus = cpus.iter().find(|cpu| !pinning.data.contains(&Some(**cpu))).map(|cpu| cpu.id);
        Ok(pinning)
    }
}

/// Returns the first CPU that no data core uses. Returns `None` if there is none, or if `cpu-list` is set.
fn free_cpu(config: &Config, cpus: &[CoreId], cores: usize) -> Option<usize> {
    if config.cpu_list().is_empty() { cpus.get(cores).map(|cpu| cpu.id) } else { None }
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

/// The error for a CPU that is already claimed.
struct Taken;

/// Claims a CPU for this node. Returns `None` if abstract sockets are unavailable, as in some sandboxes.
fn claim(cpu: usize) -> Result<Option<UnixListener>, Taken> {
    let address = SocketAddr::from_abstract_name(format!("coreslot-cpu-{cpu}"));
    match address.and_then(|address| UnixListener::bind_addr(&address)) {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(Taken),
        Err(_) => Ok(None),
    }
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
    fn two_nodes_have_no_cpu_in_common() {
        // These CPUs do not exist; only the socket names are tested.
        let cpus: Vec<CoreId> = (100_000..100_004).map(|id| CoreId { id }).collect();
        let claimed =
            |cores: usize| -> Vec<_> { (0..cores).filter_map(|core| claim(cpus[core].id).ok()).flatten().collect() };
        let first = claimed(3);
        assert_eq!(first.len(), 3);
        assert_eq!(claimed(4).len(), 1);
        drop(first);
        assert_eq!(claimed(4).len(), 4);
    }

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
