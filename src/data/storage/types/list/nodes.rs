//! The nodes of a list, in order.
//!
//! Short lists use a boxed slice, which has no overhead. Long lists use a persistent vector: cloning it for a snapshot is O(1),
//! and a later write copies only the path to the modified node.

use super::node::Node;
use coreslot_base::shared_vec::SharedVec;
use coreslot_base::simulation::Threshold;
use std::ops::Range;

/// A sequence of nodes that is cheap to clone.
#[derive(Clone, Debug)]
pub enum Nodes {
    /// A slice of at most `LIST_SLICE_NODES` nodes.
    Few(Box<[Node]>),
    /// A persistent vector of more than `LIST_SLICE_NODES / 2` nodes.
    Many(Box<SharedVec<Node>>),
}

impl Default for Nodes {
    fn default() -> Nodes {
        Nodes::Few(Box::default())
    }
}

impl Nodes {
    /// Returns the number of nodes.
    pub fn len(&self) -> usize {
        match self {
            Nodes::Few(nodes) => nodes.len(),
            Nodes::Many(nodes) => nodes.len(),
        }
    }

    /// Returns whether there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the node at index `at`.
    pub fn get(&self, at: usize) -> Option<&Node> {
        match self {
            Nodes::Few(nodes) => nodes.get(at),
            Nodes::Many(nodes) => nodes.get(at),
        }
    }

    /// Returns a mutable reference to the node at `at`.
    pub fn get_mut(&mut self, at: usize) -> Option<&mut Node> {
        match self {
            Nodes::Few(nodes) => nodes.get_mut(at),
            Nodes::Many(nodes) => nodes.get_mut(at),
        }
    }

    /// Iterates over all nodes.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Node> {
        self.range(0..self.len())
    }

    /// Iterates over the nodes in `range`, which must be in bounds.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &Node> {
        let (few, many) = match self {
            Nodes::Few(nodes) => (&nodes[range], None),
            Nodes::Many(nodes) => (&[][..], Some(nodes.range(range))),
        };
        few.iter().chain(many.into_iter().flatten())
    }

    /// Inserts a node at index `at`, which may equal the length.
    pub fn insert(&mut self, at: usize, node: Node) {
        if let Nodes::Few(nodes) = self
            && nodes.len() == Threshold::ListSliceNodes.get()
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

    /// Removes the node at `at`, which must exist.
    pub fn remove(&mut self, at: usize) -> Node {
        let node = match self {
            Nodes::Few(few) => change(few, |nodes| nodes.remove(at)),
            Nodes::Many(nodes) => nodes.remove(at),
        };
        self.convert_to_slice_if_short();
        node
    }

    /// Removes the last node.
    pub fn pop(&mut self) -> Option<Node> {
        match self {
            Nodes::Few(few) => change(few, Vec::pop),
            Nodes::Many(nodes) => Some(nodes.remove(nodes.len().checked_sub(1)?)),
        }
    }

    /// Removes and returns the node if there is exactly one.
    pub fn pop_only(&mut self) -> Option<Node> {
        if self.len() == 1 { self.pop() } else { None }
    }

    /// Removes the nodes in `range`, which must be in bounds, and passes them to `removed`.
    pub fn drain(&mut self, range: Range<usize>, removed: impl FnMut(Node)) {
        match self {
            Nodes::Few(few) => change(few, |nodes| nodes.drain(range).for_each(removed)),
            Nodes::Many(nodes) => range.rev().map(|at| nodes.remove(at)).for_each(removed),
        }
        self.convert_to_slice_if_short();
    }

    /// Keeps only the nodes for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&Node) -> bool) {
        match self {
            Nodes::Few(few) => change(few, |nodes| nodes.retain(keep)),
            Nodes::Many(nodes) => **nodes = nodes.range(0..nodes.len()).filter(|node| keep(node)).cloned().collect(),
        }
        self.convert_to_slice_if_short();
    }

    fn convert_to_slice_if_short(&mut self) {
        if let Nodes::Many(nodes) = self
            && nodes.len() <= Threshold::ListSliceNodes.get() / 2
        {
            *self = Nodes::Few(nodes.range(0..nodes.len()).cloned().collect());
        }
    }
}

/// Edits a boxed slice as a `Vec`, so that its length can change.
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
