//! Reads the machine's physical cores and NUMA nodes from sysfs. Without sysfs, each CPU is treated as a separate physical core,
//! and all CPUs as one NUMA node.

use crate::config::value::cpus;
use coreslot_cores::unpinned::Placement;
use std::path::Path;

/// The CPUs that this process may use.
#[derive(Default)]
pub struct Topology {
    /// One CPU of each physical core, then their SMT siblings.
    order: Vec<usize>,
    /// The CPUs of each NUMA node.
    nodes: Vec<Vec<usize>>,
    /// The CPUs that `isolcpus` excludes from load balancing.
    isolated: Vec<usize>,
}

impl Topology {
    /// Reads the topology of the `allowed` CPUs from the directory `system`, which is normally /sys/devices/system.
    pub fn read(system: &Path, allowed: &[usize]) -> Topology {
        let list =
            |file: &str| cpus(std::fs::read(system.join(file)).unwrap_or_default().trim_ascii()).unwrap_or_default();
        let mut order = allowed.to_vec();
        order.sort_by_cached_key(|cpu| {
            let siblings = list(&format!("cpu/cpu{cpu}/topology/thread_siblings_list"));
            siblings.iter().filter(|sibling| *sibling < cpu && allowed.contains(sibling)).count()
        });
        let nodes = list("node/online").into_iter().map(|node| list(&format!("node/node{node}/cpulist"))).collect();
        Topology { order, nodes, isolated: list("cpu/isolated") }
    }

    /// Returns whether this process may use an isolated CPU.
    pub fn has_isolated_cpus(&self) -> bool {
        self.order.iter().any(|cpu| self.isolated.contains(cpu))
    }

    /// Returns the CPUs in the order in which they are assigned to the node's cores.
    pub fn order(&self) -> &[usize] {
        &self.order
    }

    /// Returns the CPUs on which background threads may run. The bus core's CPU is excluded, unless every other CPU runs a data
    /// core. In that case it is the best one to share: the bus core is mostly idle, whereas a slowed data core delays the whole
    /// node. `claimed` lists the CPUs of other nodes.
    pub fn background(&self, data: &[usize], bus: Option<usize>, claimed: &[usize]) -> Placement {
        let has_spare = self.order.iter().any(|cpu| !data.contains(cpu) && Some(*cpu) != bus);
        let general = Vec::from_iter(self.order.iter().copied().filter(|cpu| !has_spare || Some(*cpu) != bus));
        let near = |cpu: &usize| {
            // Loaders run in parallel only if each has a CPU, and a data core has little else to do during a load.
            if self.has_isolated_cpus() {
                return vec![*cpu];
            }
            let node = self.nodes.iter().find(|node| node.contains(cpu));
            node.into_iter().flatten().copied().filter(|cpu| general.contains(cpu)).collect()
        };
        Placement { near: data.iter().map(near).collect(), general, domains: self.domains(data, bus, claimed) }
    }

    /// Groups the free CPUs by scheduling domain: first those that the kernel balances, then each isolated one. The latter are in
    /// reverse order, because later cores and nodes take the first. If no CPU is free, returns the bus core's.
    fn domains(&self, data: &[usize], bus: Option<usize>, claimed: &[usize]) -> Vec<Vec<usize>> {
        if !self.has_isolated_cpus() {
            return Vec::new();
        }
        let is_free = |cpu: &usize| !data.contains(cpu) && !claimed.contains(cpu) && Some(*cpu) != bus;
        let (isolated, balanced): (Vec<_>, Vec<_>) =
            self.order.iter().copied().filter(is_free).partition(|cpu| self.isolated.contains(cpu));
        let mut domains = Vec::from_iter(Some(balanced).filter(|cpus| !cpus.is_empty()));
        domains.extend(isolated.into_iter().rev().map(|cpu| vec![cpu]));
        if domains.is_empty() {
            domains.extend(bus.map(|cpu| vec![cpu]));
        }
        domains
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(cores: &[&str], nodes: &[&str], allowed: &[usize]) -> Topology {
        let system = tempfile::tempdir().unwrap();
        let write = |file: String, text: &str| {
            let path = system.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        };
        for siblings in cores {
            for cpu in cpus(siblings.as_bytes()).unwrap() {
                write(format!("cpu/cpu{cpu}/topology/thread_siblings_list"), siblings);
            }
        }
        for (node, list) in nodes.iter().enumerate() {
            write(format!("node/node{node}/cpulist"), list);
            write("node/online".into(), &format!("0-{node}"));
        }
        Topology::read(system.path(), allowed)
    }

    #[test]
    fn physical_cores_precede_their_siblings() {
        let all = [0, 1, 2, 3, 4, 5];
        assert_eq!(machine(&["0-1", "2-3", "4-5"], &[], &all).order(), [0, 2, 4, 1, 3, 5]);
        assert_eq!(machine(&["0,3", "1,4", "2,5"], &[], &all).order(), all);
        assert_eq!(machine(&["0-1", "2-3", "4", "5"], &[], &all).order(), [0, 2, 4, 5, 1, 3], "a hybrid processor");
        assert_eq!(machine(&["0-1", "2-3", "4-5"], &[], &[1, 2, 3, 5]).order(), [1, 2, 5, 3], "a cpuset");
        assert_eq!(machine(&[], &[], &all).order(), all, "no sysfs");
    }

    #[test]
    fn loaders_stay_on_their_node_and_off_the_bus_cpu() {
        // The last NUMA node has memory but no CPUs.
        let topology = machine(&[], &["0,2,4", "1,3,5", ""], &[0, 1, 2, 3, 4]);
        let expected = Placement { general: vec![0, 1, 3, 4], near: vec![vec![0, 4], vec![1, 3]], domains: Vec::new() };
        assert_eq!(topology.background(&[0, 1], Some(2), &[]), expected);
        assert_eq!(topology.background(&[0, 1, 2, 3], Some(4), &[]).general, [0, 1, 2, 3, 4]);
    }

    #[test]
    fn background_threads_avoid_isolated_data_cores() {
        for count in [16, 64] {
            let (system, last) = (tempfile::tempdir().unwrap(), count - 1);
            std::fs::create_dir(system.path().join("cpu")).unwrap();
            std::fs::write(system.path().join("cpu/isolated"), format!("2-{last}\n")).unwrap();
            // The process may use the CPUs from `first`. The data cores have those from 2 up to the bus core's.
            let place = |first: usize, bus: usize, claimed: &[usize]| {
                let topology = Topology::read(system.path(), &Vec::from_iter(first..count));
                topology.background(&Vec::from_iter(2..bus), Some(bus), claimed)
            };
            assert_eq!(place(2, last - 2, &[]).domains, [[last], [last - 1]]);
            assert_eq!(place(2, last - 2, &[last]).domains, [[last - 1]], "another node");
            assert_eq!(place(2, last, &[]).domains, [[last]], "only the bus core's CPU is left");
            assert_eq!(place(0, last - 1, &[]).domains, [vec![0, 1], vec![last]], "housekeeping CPUs");
            assert_eq!(place(2, 4, &[]).near, [[2], [3]]);
        }
    }
}
