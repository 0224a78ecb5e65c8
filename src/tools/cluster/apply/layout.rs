//! Chooses the next step from a cluster's layout towards a declared shape. It does no I/O.
//!
//! Invariants: a shard that stays never loses a node unless it keeps as many as declared, and a shard that leaves is drained
//! before any other node with data is removed.

use crate::node::placement::Place;
use std::cmp::Reverse;
use std::fmt;

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub shards: usize,
    /// The nodes of each shard, including its primary.
    pub size: usize,
}

/// A live node.
#[derive(Clone, Debug, PartialEq)]
pub struct Host {
    pub address: String,
    pub is_declared: bool,
    pub has_data: bool,
    pub place: Place,
}

#[derive(Clone, Debug)]
pub struct Shard {
    /// The primary comes first.
    pub hosts: Vec<Host>,
    pub slots: usize,
}

#[derive(Clone, Debug, Default)]
pub struct Layout {
    pub shards: Vec<Shard>,
    /// The declared hosts that have no role.
    pub spare: Vec<Host>,
    /// The names of dead members, and of live nodes that an interrupted command has left without a shard.
    pub strays: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    AddReplica { node: String, primary: String },
    AddShard(Vec<String>),
    Remove(Vec<String>),
}

impl Shard {
    fn declared(&self) -> usize {
        self.hosts.iter().filter(|host| host.is_declared).count()
    }
}

impl Layout {
    /// Returns a step that restores a shard's redundancy. It is safe even if some hosts could not be asked.
    pub fn repair(&self, shape: Shape) -> Option<Step> {
        let (staying, _) = self.partition(shape);
        self.add_replica(staying.into_iter().filter(|it| it.hosts.len() < shape.size).min_by_key(|it| it.hosts.len())?)
    }

    /// Returns the next step, or `None` if the layout has the shape. It must contain all declared hosts.
    pub fn next(&self, shape: Shape) -> Option<Step> {
        let (staying, leaving) = self.partition(shape);
        if let Some(step) = self.repair(shape).or_else(|| remove(self.strays.iter())) {
            Some(step)
        } else if !leaving.is_empty() {
            remove(leaving.iter().flat_map(|shard| &shard.hosts).map(|host| &host.address))
        } else if let Some(short) = staying.iter().find(|shard| shard.declared() < shape.size) {
            self.add_replica(short).or_else(|| self.free_surplus(shape))
        } else if staying.len() < shape.shards {
            self.add_shard(shape).or_else(|| self.free_surplus(shape))
        } else {
            let hosts = staying.iter().flat_map(|shard| &shard.hosts);
            remove(hosts.filter(|host| !host.is_declared).map(|host| &host.address))
        }
    }

    /// Returns whether the host `address` stays in a shard whose primary is `leaving`.
    pub fn replaces(&self, address: &String, leaving: &[String]) -> bool {
        let mut orphaned = self.shards.iter().filter(|shard| leaving.contains(&shard.hosts[0].address));
        !leaving.contains(address) && orphaned.any(|shard| shard.hosts.iter().any(|host| host.address == *address))
    }

    /// Returns the shards that stay, and those that leave. The fewer declared hosts and slots a shard has, the less must move.
    fn partition(&self, shape: Shape) -> (Vec<&Shard>, Vec<&Shard>) {
        let mut staying = Vec::from_iter(&self.shards);
        staying.sort_by_key(|shard| Reverse((shard.declared(), shard.slots)));
        let leaving = staying.split_off(shape.shards.min(staying.len()));
        (staying, leaving)
    }

    fn add_replica(&self, shard: &Shard) -> Option<Step> {
        let node = self.farthest_spare(&Vec::from_iter(shard.hosts.iter().filter(|host| host.is_declared)))?;
        Some(Step::AddReplica { node: node.address.clone(), primary: shard.hosts[0].address.clone() })
    }

    fn add_shard(&self, shape: Shape) -> Option<Step> {
        let primaries = Vec::from_iter(self.shards.iter().map(|shard| &shard.hosts[0]));
        let mut hosts = vec![self.farthest_spare(&primaries)?];
        while hosts.len() < shape.size {
            hosts.push(self.farthest_spare(&hosts)?);
        }
        Some(Step::AddShard(hosts.iter().map(|host| host.address.clone()).collect()))
    }

    /// Returns the spare host that shares the fewest zones and machines with `others`.
    fn farthest_spare(&self, others: &[&Host]) -> Option<&Host> {
        let candidates = self.spare.iter().filter(|host| !others.contains(host));
        candidates.min_by_key(|host| others.iter().map(|other| other.place.overlap(&host.place)).sum::<usize>())
    }

    /// Resets a declared replica that its shard does not need, which makes it spare.
    fn free_surplus(&self, shape: Shape) -> Option<Step> {
        let shard = self.shards.iter().find(|shard| shard.declared() > shape.size)?;
        let crowding = |host: &Host| shard.hosts.iter().map(|other| other.place.overlap(&host.place)).sum::<usize>();
        let replicas = shard.hosts[1..].iter().filter(|host| host.is_declared);
        remove(replicas.max_by_key(|host| (!host.has_data, crowding(host))).map(|host| &host.address))
    }

    /// Predicts the effect of a step.
    pub fn perform(&mut self, step: &Step) {
        let mut take = |names: &[String]| -> Vec<Host> {
            let find = |name: &String| {
                self.spare.iter().position(|host| host.address == *name).map(|at| self.spare.remove(at))
            };
            names.iter().filter_map(find).collect()
        };
        match step {
            Step::AddReplica { node, primary } => {
                let hosts = take(std::slice::from_ref(node));
                let shard = self.shards.iter_mut().find(|shard| shard.hosts[0].address == *primary);
                shard.expect("the step was planned for this layout").hosts.extend(hosts);
            }
            Step::AddShard(nodes) => {
                let hosts = take(nodes);
                self.shards.push(Shard { hosts, slots: 1 });
            }
            Step::Remove(nodes) => {
                self.strays.retain(|name| !nodes.contains(name));
                for shard in &mut self.shards {
                    let removed = shard.hosts.extract_if(.., |host| nodes.contains(&host.address));
                    self.spare.extend(removed.filter(|host| host.is_declared));
                }
                self.shards.retain(|shard| !shard.hosts.is_empty());
            }
        }
    }
}

fn remove<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<Step> {
    let names = Vec::from_iter(names.into_iter().cloned());
    (!names.is_empty()).then_some(Step::Remove(names))
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::AddReplica { node, primary } => write!(out, "add {node} as a replica of {primary}"),
            Step::AddShard(nodes) => write!(out, "add the shard {}", nodes.join(" ")),
            Step::Remove(nodes) => write!(out, "remove {}", nodes.join(" ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Builds a layout. Each declared host has the index of its shard, or is spare, and the others are not declared.
    fn layout(declared: &[usize], others: &[usize], shards: usize) -> Layout {
        let mut layout = Layout { strays: vec!["dead".into()], ..Layout::default() };
        layout.shards.resize(shards, Shard { hosts: Vec::new(), slots: 1 });
        let all = others.iter().map(|shard| (shard, false)).chain(declared.iter().map(|shard| (shard, true)));
        for (number, (shard, is_declared)) in all.enumerate() {
            let place = Place { zone: (number % 3).to_string(), machine: String::new() };
            let host = Host { address: number.to_string(), is_declared, has_data: true, place };
            match layout.shards.get_mut(*shard) {
                Some(shard) => shard.hosts.push(host),
                None => layout.spare.extend(is_declared.then_some(host)),
            }
        }
        layout.shards.retain(|shard| !shard.hosts.is_empty());
        layout
    }

    proptest! {
        #[test]
        fn every_layout_reaches_its_shape_without_weakening_a_shard(
            (shape, declared) in (1..5_usize, 1..4_usize).prop_flat_map(|(shards, size)| {
                (Just(Shape { shards, size }), proptest::collection::vec(0..7_usize, shards * size))
            }),
            others in proptest::collection::vec(0..5_usize, 0..6),
        ) {
            let mut layout = layout(&declared, &others, 5);
            prop_assume!(!layout.shards.is_empty());
            let mut steps = 0;
            while let Some(step) = layout.next(shape) {
                let before = layout.clone();
                layout.perform(&step);
                if layout.shards.len() < before.shards.len() {
                    prop_assert_eq!(layout.shards.len(), shape.shards);
                } else {
                    for (old, new) in before.shards.iter().zip(&layout.shards) {
                        prop_assert!(new.hosts.len() >= old.hosts.len().min(shape.size), "{step}");
                        prop_assert!(new.hosts.len() >= old.hosts.len() || before.shards.len() <= shape.shards);
                    }
                }
                steps += 1;
                prop_assert!(steps <= 2 * declared.len() + 3);
            }
            prop_assert_eq!(layout.shards.len(), shape.shards);
            prop_assert!(layout.shards.iter().all(|it| it.declared() == shape.size && it.hosts.len() == shape.size));
        }
    }
}
