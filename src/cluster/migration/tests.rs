//! One condition at a time, on the nodes of [`view_of`].

use super::*;
use crate::testing::{at, view_of};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;

pub fn slot(number: u16) -> Slot {
    Slot::new(number).unwrap()
}

pub fn id(node: u16) -> NodeId {
    NodeId::parse(&[b'a' + node as u8; 40]).unwrap()
}

pub fn cluster_of(me: u16) -> Cluster {
    let mut cluster = Cluster::assemble(view_of(me), Xoshiro256PlusPlus::seed_from_u64(1)).unwrap();
    (0..5).for_each(|node| cluster.view.nodes[NodeIx(node)].ip = "10.0.0.1".into());
    cluster.settle(at(0));
    cluster
}
