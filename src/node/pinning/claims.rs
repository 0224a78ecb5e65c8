//! Divides a machine's CPUs between its nodes.
//!
//! A node claims a CPU by binding abstract Unix sockets named after it. The kernel grants each name to one process, and releases
//! it when that process exits.

use std::io::ErrorKind;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

/// The name prefix of a CPU that runs a data core.
const DATA: &str = "coreslot-cpu-";
/// The name prefix of a CPU that runs a core of either kind.
const USED: &str = "coreslot-used-cpu-";

/// The purpose for which a CPU is claimed.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Claim {
    /// A data core, on a free CPU.
    Data,
    /// A data core, on a CPU that may run a bus core.
    SharedData,
    /// The bus core, on a free CPU.
    Bus,
}

/// The sockets that reserve CPUs for this node.
#[derive(Default)]
pub(super) struct Claims(Vec<UnixListener>);

impl Claims {
    /// Claims a CPU and returns whether that succeeded. It always does if abstract sockets are unavailable, as in some sandboxes.
    pub fn take(&mut self, cpu: usize, claim: Claim) -> bool {
        let used = bind(USED, cpu);
        if used.is_err() && claim != Claim::SharedData {
            return false;
        }
        let Ok(data) = bind(DATA, cpu) else { return false };
        self.0.extend(used.ok().flatten());
        self.0.extend(data.filter(|_| claim != Claim::Bus));
        true
    }
}

/// The error for a name that is already bound.
struct Taken;

fn bind(prefix: &str, cpu: usize) -> Result<Option<UnixListener>, Taken> {
    let address = SocketAddr::from_abstract_name(format!("{prefix}{cpu}"));
    match address.and_then(|address| UnixListener::bind_addr(&address)) {
        Ok(listener) => Ok(Some(listener)),
        Err(error) if error.kind() == ErrorKind::AddrInUse => Err(Taken),
        Err(_) => Ok(None),
    }
}

/// Returns the CPUs that any node has claimed. Probing with `bind` instead could make a starting node skip a free CPU.
pub(super) fn all() -> Vec<usize> {
    let cpu = |line: &str| {
        let (_, name) = line.rsplit_once(" @")?;
        name.strip_prefix(DATA).or(name.strip_prefix(USED))?.parse().ok()
    };
    String::from_utf8_lossy(&std::fs::read("/proc/net/unix").unwrap_or_default()).lines().filter_map(cpu).collect()
}

/// Chooses the CPUs of `cores` data cores and of the bus core, among those that `take` grants. The data cores try each of `kinds`
/// in turn. Returns `None` if they find too few CPUs.
pub(super) fn choose(
    cpus: &[usize],
    cores: usize,
    kinds: &[Claim],
    mut take: impl FnMut(usize, Claim) -> bool,
) -> Option<(Vec<usize>, Option<usize>)> {
    let mut data = Vec::new();
    for &kind in kinds {
        for &cpu in cpus {
            if data.len() < cores && !data.contains(&cpu) && take(cpu, kind) {
                data.push(cpu);
            }
        }
    }
    if data.len() < cores {
        return None;
    }
    let bus = cpus.iter().copied().find(|cpu| !data.contains(cpu) && take(*cpu, Claim::Bus));
    Some((data, bus))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts one node per core count on a machine with `cpus` CPUs.
    fn start<const N: usize>(cpus: usize, nodes: [usize; N]) -> [Option<(Vec<usize>, Option<usize>)>; N] {
        let mut held = vec![None; cpus];
        nodes.map(|cores| {
            choose(&Vec::from_iter(0..cpus), cores, &[Claim::Data, Claim::SharedData], |cpu, claim| {
                let is_granted = held[cpu].is_none() || (held[cpu], claim) == (Some(Claim::Bus), Claim::SharedData);
                if is_granted {
                    held[cpu] = Some(claim);
                }
                is_granted
            })
        })
    }

    #[test]
    fn nodes_get_their_own_cpus_while_some_are_free() {
        let node = |first: usize, cores: usize| Some((Vec::from_iter(first..first + cores), Some(first + cores)));
        assert_eq!(start(16, [2; 3]), [0, 3, 6].map(|first| node(first, 2)));
        assert_eq!(start(64, [15; 4]), [0, 16, 32, 48].map(|first| node(first, 15)));
        assert_eq!(start(64, [63]), [node(0, 63)]);
    }

    #[test]
    fn a_full_machine_shares_only_the_cpus_of_bus_cores() {
        let [_, second, third] = start(16, [8, 8, 1]);
        assert_eq!((second, third), (Some((vec![9, 10, 11, 12, 13, 14, 15, 8], None)), None));
    }

    #[test]
    fn two_nodes_have_no_cpu_in_common() {
        // These CPUs do not exist; only the socket names are tested.
        let [data, bus] = [0, 1].map(|cpu| 100_000 + 2 * std::process::id() as usize + cpu);
        let mut first = Claims::default();
        assert!(first.take(data, Claim::Data) && first.take(bus, Claim::Bus));
        let granted =
            |cpu| [Claim::Data, Claim::SharedData, Claim::Bus].map(|claim| Claims::default().take(cpu, claim));
        assert_eq!([data, bus].map(granted), [[false; 3], [false, true, false]]);
        drop(first);
        assert_eq!([data, bus].map(granted), [[true; 3]; 2]);
    }
}
