//! The nodes of a list, in order.
//!
//! A few are in a slice, which takes no more memory than they do. Many are in a persistent vector: a copy of the list, as a
//! snapshot makes one, costs the same whatever their number, and who changes the list then copies the few places on the way
//! to the node that changes.

use super::node::Node;
use crate::base::shared_vec::SharedVec;
use std::ops::Range;

/// The most nodes that are in a slice: what copying them costs is no matter beside what is in them.
const FEW: usize = if cfg!(test) { 6 } else { 32 };

/// See the module's description.
#[derive(Clone, Debug)]
pub enum Nodes {
    /// At most [`FEW`].
    Few(Box<[Node]>),
    /// Any number above a half of that.
    Many(Box<SharedVec<Node>>),
}

impl Default for Nodes {
    fn default() -> Nodes {
        Nodes::Few(Box::default())
    }
}

impl Nodes {
    /// Returns how many there are.
    pub fn len(&self) -> usize {
        match self {
            Nodes::Few(nodes) => nodes.len(),
            Nodes::Many(nodes) => nodes.len(),
        }
    }

    /// Returns whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The node at `at`.
    pub fn get(&self, at: usize) -> Option<&Node> {
        match self {
            Nodes::Few(nodes) => nodes.get(at),
            Nodes::Many(nodes) => nodes.get(at),
        }
    }

    /// The same, to be changed.
    pub fn get_mut(&mut self, at: usize) -> Option<&mut Node> {
        match self {
            Nodes::Few(nodes) => nodes.get_mut(at),
            Nodes::Many(nodes) => nodes.get_mut(at),
        }
    }

    /// All of them.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Node> {
        self.range(0..self.len())
    }

    /// Those from `range.start` to `range.end`, which there are.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &Node> {
        let (few, many) = match self {
            Nodes::Few(nodes) => (&nodes[range], None),
            Nodes::Many(nodes) => (&[][..], Some(nodes.range(range))),
        };
        few.iter().chain(many.into_iter().flatten())
    }

    /// Puts a node before the one at `at`, or behind the last.
    pub fn insert(&mut self, at: usize, node: Node) {
        if let Nodes::Few(nodes) = self
            && nodes.len() == FEW
        {
            *self = Nodes::Many(Box::new(std::mem::take(nodes).into_iter().collect()));
        }
        match self {
            Nodes::Few(few) => change(few, |nodes| {
                nodes.reserve_exact(1);
                nodes.insert(at, node);
            }),
            Nodes::Many(nodes) => nodes.insert(at, node),
        }
    }

    /// Takes the node at `at` out; there is one.
    pub fn remove(&mut self, at: usize) -> Node {
        let node = match self {
            Nodes::Few(few) => change(few, |nodes| nodes.remove(at)),
            Nodes::Many(nodes) => nodes.remove(at),
        };
        self.settle();
        node
    }

    /// Takes the last node out.
    pub fn pop(&mut self) -> Option<Node> {
        match self {
            Nodes::Few(few) => change(few, Vec::pop),
            Nodes::Many(nodes) => Some(nodes.remove(nodes.len().checked_sub(1)?)),
        }
    }

    /// Takes the only node out, if there is no other.
    pub fn pop_only(&mut self) -> Option<Node> {
        if self.len() == 1 { self.pop() } else { None }
    }

    /// Removes the nodes in `range`, which exist, and passes them to `removed`.
    pub fn drain(&mut self, range: Range<usize>, removed: impl FnMut(Node)) {
        match self {
            Nodes::Few(few) => change(few, |nodes| nodes.drain(range).for_each(removed)),
            Nodes::Many(nodes) => range.rev().map(|at| nodes.remove(at)).for_each(removed),
        }
        self.settle();
    }

    /// Takes out all but those that `stays` is true of.
    pub fn retain(&mut self, mut stays: impl FnMut(&Node) -> bool) {
        match self {
            Nodes::Few(few) => change(few, |nodes| nodes.retain(stays)),
            Nodes::Many(nodes) => **nodes = nodes.range(0..nodes.len()).filter(|node| stays(node)).cloned().collect(),
        }
        self.settle();
    }

    fn settle(&mut self) {
        if let Nodes::Many(nodes) = self
            && nodes.len() <= FEW / 2
        {
            *self = Nodes::Few(nodes.range(0..nodes.len()).cloned().collect());
        }
    }
}

/// Changes a slice's length.
fn change<R>(few: &mut Box<[Node]>, change: impl FnOnce(&mut Vec<Node>) -> R) -> R {
    let mut nodes = std::mem::take(few).into_vec();
    let result = change(&mut nodes);
    *few = nodes.into_boxed_slice();
    result
}

impl std::ops::Index<usize> for Nodes {
    type Output = Node;

    fn index(&self, at: usize) -> &Node {
        self.get(at).expect("the index is in bounds")
    }
}
