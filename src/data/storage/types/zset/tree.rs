//! The ordering of a large sorted set: a B+ tree of scores and element IDs, with a key count for each subtree.
//!
//! ```text
//! Inner: (first key, count, node) per child
//!   Inner ...
//!     Leaf: scores | IDs             keys in ascending order
//! ```
//!
//! A key is a score and a member. The tree stores the member's ID, and reads [`Elements`] to break ties. Inner nodes also store a
//! prefix of the member, which usually avoids that read. Invariants: a child's `score`, `prefix` and `id` describe the first key
//! in its subtree, and `count` is the subtree's key count; only the root can be empty. Splits and merges involve two siblings at
//! a time. Siblings are merged when one is nearly empty and both fit in one node, so nodes are more than a third full on average.

use super::elements::{Element, Elements, Id};
use super::search::{Cut, Prefix};
use arrayvec::ArrayVec;
use coreslot_base::heap::{Defrag, Relocator, rounded};
use coreslot_base::prefetch::prefetch;
use std::hint::select_unpredictable;
use std::ops::Range;

/// The maximum number of keys per leaf, chosen so that a leaf takes 768 bytes.
const LEAF: usize = 63;
/// The maximum number of children of an inner node.
const INNER: usize = 32;
/// An inner node grows by room for this many children.
const INNER_STEP: usize = 4;

/// A B+ tree that supports lookup by key and by rank.
#[derive(Clone, Debug, Default)]
pub struct Tree {
    pub(super) root: Option<Node>,
    leaves: usize,
    inners: usize,
}

#[derive(Clone, Debug)]
pub(super) enum Node {
    Leaf(Box<Leaf>),
    Inner(Box<Inner>),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Leaf {
    scores: ArrayVec<f64, LEAF>,
    pub ids: ArrayVec<Id, LEAF>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Inner {
    /// At most `INNER`. The root of a set of a few hundred members needs little of that.
    pub children: Vec<Child>,
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    score: f64,
    prefix: Prefix,
    id: Id,
    pub count: u32,
    pub node: Node,
}

impl Tree {
    /// Builds the tree from the leaves up. The IDs of `elements` must be in key order.
    pub fn of_sorted(elements: &Elements) -> Tree {
        let leaf = |start: usize| {
            let ids = start as Id..elements.len().min(start + LEAF) as Id;
            Node::Leaf(Box::new(Leaf {
                scores: ids.clone().map(|id| elements.get(id).score).collect(),
                ids: ids.collect(),
            }))
        };
        let mut level = Vec::from_iter((0..elements.len()).step_by(LEAF).map(leaf));
        let mut tree = Tree { leaves: level.len(), ..Tree::default() };
        while level.len() > 1 {
            let parents = level.len().div_ceil(INNER);
            let mut children = level.into_iter().map(|node| Child::of(node, elements));
            let parent = |_| Node::Inner(Box::new(Inner { children: children.by_ref().take(INNER).collect() }));
            level = (0..parents).map(parent).collect();
            tree.inners += parents;
        }
        tree.root = level.pop();
        tree
    }

    /// Returns the number of keys before `cut`.
    pub fn rank(&self, cut: Cut<'_>, elements: &Elements) -> usize {
        let mut rank = 0;
        let mut node = self.root.as_ref();
        loop {
            match node {
                None => return rank,
                Some(Node::Leaf(leaf)) => return rank + leaf.rank(cut, elements),
                Some(Node::Inner(inner)) => {
                    let at = inner.child_at(cut, elements);
                    rank += inner.children[..at].iter().map(|child| child.count as usize).sum::<usize>();
                    node = Some(&inner.children[at].node);
                }
            }
        }
    }

    /// Inserts the key of a new element, which must already be in `elements`.
    pub fn insert(&mut self, id: Id, elements: &Elements) {
        let root = self.root.take().unwrap_or_else(|| {
            self.leaves += 1;
            Node::Leaf(Box::default())
        });
        let root = self.root.insert(root);
        let mut allocated = NodeCounts::default();
        if let Some(right) = root.insert((id, elements.get(id)), elements, true, &mut allocated) {
            let left = std::mem::replace(root, Node::Inner(Box::default()));
            let Node::Inner(inner) = root else { unreachable!("the new root is an inner node") };
            inner.children.push(Child::of(left, elements));
            inner.children.push(Child::of(right, elements));
            allocated.inners += 1;
        }
        self.leaves += allocated.leaves;
        self.inners += allocated.inners;
    }

    /// Removes an element's key, which must exist, and returns true. For a score update, pass the new score as `new`: if the key
    /// can keep its position, it is updated in place instead, and the result is false.
    pub fn remove(&mut self, id: Id, new: Option<f64>, elements: &Elements) -> bool {
        let Some(root) = &mut self.root else { return true };
        let mut freed = NodeCounts::default();
        if !root.remove((id, elements.get(id)), new, elements, &mut freed) {
            return false;
        }
        self.shrink_root(freed);
        true
    }

    /// Removes the keys at `ranks`, one leaf at a time, and returns their IDs.
    pub fn remove_ranks(&mut self, ranks: Range<usize>, elements: &Elements) -> Vec<Id> {
        let mut ids = Vec::with_capacity(ranks.len());
        while let Some(root) = self.root.as_mut().filter(|_| ids.len() < ranks.len()) {
            let mut freed = NodeCounts::default();
            root.drain_leaf(ranks.start..ranks.end - ids.len(), elements, &mut ids, &mut freed);
            self.shrink_root(freed);
        }
        ids
    }

    fn shrink_root(&mut self, freed: NodeCounts) {
        (self.leaves, self.inners) = (self.leaves - freed.leaves, self.inners - freed.inners);
        while let Some(Node::Inner(inner)) = &mut self.root
            && inner.children.len() == 1
        {
            self.root = inner.children.pop().map(|child| child.node);
            self.inners -= 1;
        }
        self.leaves -=
            usize::from(self.root.take_if(|root| matches!(root, Node::Leaf(leaf) if leaf.ids.is_empty())).is_some());
    }

    /// Replaces each ID by its entry in `new_ids`.
    pub fn renumber_all(&mut self, new_ids: &[Id]) {
        self.root.iter_mut().for_each(|root| root.renumber_all(new_ids));
    }

    /// Changes the ID in an element's key. `elements` must still have the element under its old ID.
    pub fn renumber(&mut self, from: Id, to: Id, elements: &Elements) {
        if let Some(root) = &mut self.root {
            root.renumber(from, to, elements);
        }
    }

    /// Frees about `budget` keys. Returns whether any remain. The key counts and node counts are invalid afterwards.
    pub fn release(&mut self, budget: usize) -> bool {
        for _ in 0..=budget / LEAF {
            let left = match &mut self.root {
                Some(Node::Inner(inner)) => inner.drop_last_leaf(),
                _ => false,
            };
            if !left {
                self.root = None;
            }
        }
        self.root.is_some()
    }

    /// Returns the approximate heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        let children = (self.leaves + self.inners).saturating_sub(1) * 3 / 2 * size_of::<Child>();
        self.leaves * rounded(size_of::<Leaf>()) + self.inners * rounded(size_of::<Inner>()) + children
    }
}

/// Counts of allocated or freed nodes.
#[derive(Default)]
struct NodeCounts {
    leaves: usize,
    inners: usize,
}

impl Node {
    /// Inserts a key. Returns the new right sibling if the node was split. `is_last` marks the rightmost node of its level.
    fn insert(
        &mut self,
        (id, element): (Id, &Element),
        elements: &Elements,
        is_last: bool,
        allocated: &mut NodeCounts,
    ) -> Option<Node> {
        match self {
            Node::Leaf(leaf) => {
                let at = leaf.rank(Cut::BeforeKey(element.score, element.member()), elements);
                let right = leaf.insert(at, element.score, id, is_last)?;
                allocated.leaves += 1;
                Some(Node::Leaf(right))
            }
            Node::Inner(inner) => {
                let at = inner.child_at(Cut::BeforeKey(element.score, element.member()), elements);
                let is_last = is_last && at + 1 == inner.children.len();
                let child = &mut inner.children[at];
                let split = child.node.insert((id, element), elements, is_last, allocated);
                child.count += 1;
                child.refresh_key(elements);
                let right = Child::of(split?, elements);
                inner.children[at].count -= right.count;
                let right = inner.insert(at + 1, right, is_last)?;
                allocated.inners += 1;
                Some(Node::Inner(right))
            }
        }
    }

    fn first_key(&self) -> (f64, Id) {
        match self {
            Node::Leaf(leaf) => (leaf.scores[0], leaf.ids[0]),
            Node::Inner(inner) => (inner.children[0].score, inner.children[0].id),
        }
    }

    /// Implements [`Tree::remove`] for a subtree.
    fn remove(
        &mut self,
        (id, element): (Id, &Element),
        new: Option<f64>,
        elements: &Elements,
        freed: &mut NodeCounts,
    ) -> bool {
        match self {
            Node::Leaf(leaf) => {
                let at = leaf.index_of(id);
                if let Some(new) = new.filter(|new| leaf.keeps_order(at, *new, elements)) {
                    leaf.scores[at] = new;
                    return false;
                }
                leaf.scores.remove(at);
                leaf.ids.remove(at);
            }
            Node::Inner(inner) => {
                let at = inner.child_with(element, elements);
                let child = &mut inner.children[at];
                if !child.node.remove((id, element), new, elements, freed) {
                    return false;
                }
                child.count -= 1;
                if child.count > 0 {
                    child.refresh_key(elements);
                }
                inner.rebalance(at, freed);
            }
        }
        true
    }

    /// Moves those IDs at `ranks` to `ids` that are in the same leaf as the first.
    fn drain_leaf(&mut self, mut ranks: Range<usize>, elements: &Elements, ids: &mut Vec<Id>, freed: &mut NodeCounts) {
        match self {
            Node::Leaf(leaf) => {
                ranks.end = ranks.end.min(leaf.ids.len());
                leaf.scores.drain(ranks.clone());
                ids.extend(leaf.ids.drain(ranks));
            }
            Node::Inner(inner) => {
                let (mut at, before) = (0, ids.len());
                while let Some(start) = ranks.start.checked_sub(inner.children[at].count as usize) {
                    (ranks, at) = (start..start + ranks.len(), at + 1);
                }
                let child = &mut inner.children[at];
                child.node.drain_leaf(ranks, elements, ids, freed);
                child.count -= (ids.len() - before) as u32;
                if child.count > 0 {
                    child.refresh_key(elements);
                }
                inner.rebalance(at, freed);
            }
        }
    }

    fn renumber_all(&mut self, new_ids: &[Id]) {
        match self {
            Node::Leaf(leaf) => leaf.ids.iter_mut().for_each(|id| *id = new_ids[*id as usize]),
            Node::Inner(inner) => {
                for child in &mut inner.children {
                    child.id = new_ids[child.id as usize];
                    child.node.renumber_all(new_ids);
                }
            }
        }
    }

    /// Changes a key's ID.
    fn renumber(&mut self, from: Id, to: Id, elements: &Elements) {
        match self {
            Node::Leaf(leaf) => {
                // Without a branch, the next search need not wait for this leaf to load.
                for id in &mut leaf.ids {
                    *id = select_unpredictable(*id == from, to, *id);
                }
            }
            Node::Inner(inner) => {
                let at = inner.child_with(elements.get(from), elements);
                let child = &mut inner.children[at];
                child.node.renumber(from, to, elements);
                if child.id == from {
                    child.id = to;
                }
            }
        }
    }

    /// Absorbs the right sibling if both fit in one node with space to spare. Returns whether it did.
    fn merge(&mut self, right: &mut Node) -> bool {
        match (self, right) {
            (Node::Leaf(left), Node::Leaf(right)) if left.ids.len() + right.ids.len() <= LEAF * 3 / 4 => {
                left.scores.extend(right.scores.drain(..));
                left.ids.extend(right.ids.drain(..));
                true
            }
            (Node::Inner(left), Node::Inner(right)) if left.children.len() + right.children.len() <= INNER * 3 / 4 => {
                left.children.append(&mut right.children);
                true
            }
            _ => false,
        }
    }
}

impl Leaf {
    /// Returns the number of keys before `cut`.
    fn rank(&self, cut: Cut<'_>, elements: &Elements) -> usize {
        self.prefetch();
        if let (Cut::BeforeKey(score, _), [first, .., last]) = (cut, &self.scores[..]) {
            if score < *first {
                return 0;
            }
            if score > *last {
                return self.scores.len();
            }
        }
        cut.count_before(self.ids.len(), |at| (self.scores[at], self.ids[at]), None::<fn(usize) -> Prefix>, elements)
    }

    /// Returns the index of `id`, which must be present. Scans the contiguous IDs, because a search by key may have to read
    /// members that are scattered in memory.
    fn index_of(&self, id: Id) -> usize {
        self.prefetch();
        self.ids.iter().position(|own| *own == id).expect("the tree leads to the leaf of each element")
    }

    /// Prefetches the whole leaf, so that a search does not incur its cache misses one by one.
    #[inline(always)]
    fn prefetch(&self) {
        self.scores.iter().step_by(8).for_each(prefetch);
        self.ids.iter().step_by(16).for_each(prefetch);
    }

    /// Returns whether the key at `at` keeps its position with a new score. Always false for the first and last keys, which would
    /// need a comparison with other leaves.
    fn keeps_order(&self, at: usize, score: f64, elements: &Elements) -> bool {
        let place = Cut::BeforeKey(score, elements.get(self.ids[at]).member());
        let precedes = |at: usize| place.follows(self.scores[at], || elements.get(self.ids[at]).member());
        at > 0 && at + 1 < self.ids.len() && precedes(at - 1) && !precedes(at + 1)
    }

    /// Inserts a key. Returns the new right sibling if the leaf was split.
    fn insert(&mut self, at: usize, score: f64, id: Id, is_last: bool) -> Option<Box<Leaf>> {
        if !self.ids.is_full() {
            self.scores.insert(at, score);
            self.ids.insert(at, id);
            return None;
        }
        // Only the lowest key of the set comes first in a leaf. A snapshot lists keys in descending order.
        let from = if at == 0 { 1 } else { split_at(LEAF, at, is_last) };
        let mut right =
            Box::new(Leaf { scores: self.scores.drain(from..).collect(), ids: self.ids.drain(from..).collect() });
        let (half, at) = if at < from { (self, at) } else { (&mut *right, at - from) };
        half.scores.insert(at, score);
        half.ids.insert(at, id);
        Some(right)
    }
}

impl Inner {
    /// Returns the index of the child that holds the last key before `cut`, or 0 if there is no such key.
    fn child_at(&self, cut: Cut<'_>, elements: &Elements) -> usize {
        // Keys often arrive in order, as timestamps or from a file, and then need no search.
        if let (Cut::BeforeKey(score, _) | Cut::AfterKey(score, _), [_, second, .., last]) = (cut, &self.children[..]) {
            if score < second.score {
                return 0;
            }
            if score > last.score {
                return self.children.len() - 1;
            }
        }
        self.children.iter().for_each(prefetch);
        let key = |at: usize| (self.children[at].score, self.children[at].id);
        let prefix = |at: usize| self.children[at].prefix;
        cut.count_before(self.children.len(), key, Some(prefix), elements).saturating_sub(1)
    }

    /// Returns the index of the child whose subtree contains `element`.
    fn child_with(&self, element: &Element, elements: &Elements) -> usize {
        self.child_at(Cut::AfterKey(element.score, element.member()), elements)
    }

    /// Inserts a child. Returns the new right sibling if the node was split.
    fn insert(&mut self, at: usize, child: Child, is_last: bool) -> Option<Box<Inner>> {
        if self.children.len() < INNER {
            if self.children.len() == self.children.capacity() {
                self.children.reserve_exact(INNER_STEP.min(INNER - self.children.len()));
            }
            self.children.insert(at, child);
            return None;
        }
        let from = split_at(INNER, at, is_last);
        let mut right = Box::new(Inner { children: self.children.drain(from..).collect() });
        if at < from {
            self.children.insert(at, child);
        } else {
            right.insert(at - from, child, is_last);
        }
        Some(right)
    }

    /// Rebalances child `at` after a removal: drops it if empty, and tries to merge it with a sibling if nearly empty.
    fn rebalance(&mut self, at: usize, freed: &mut NodeCounts) {
        let (length, nearly_empty) = match &self.children[at].node {
            Node::Leaf(leaf) => (leaf.ids.len(), LEAF / 4),
            Node::Inner(inner) => (inner.children.len(), INNER / 4),
        };
        let removed = if length == 0 {
            self.children.remove(at)
        } else if length <= nearly_empty {
            let left = if at > 0 && self.merge(at - 1) {
                at - 1
            } else if at + 1 < self.children.len() && self.merge(at) {
                at
            } else {
                return;
            };
            self.children.remove(left + 1)
        } else {
            return;
        };
        match removed.node {
            Node::Leaf(_) => freed.leaves += 1,
            Node::Inner(_) => freed.inners += 1,
        }
    }

    /// Merges child `at + 1` into child `at` if it fits. On success, the caller must remove the emptied child.
    fn merge(&mut self, at: usize) -> bool {
        let [left, right] = &mut self.children[at..at + 2] else { unreachable!("the slice has two children") };
        let merged = left.node.merge(&mut right.node);
        if merged {
            left.count += right.count;
        }
        merged
    }

    /// Frees the last leaf of this subtree. Returns false once the node is empty and can be dropped.
    fn drop_last_leaf(&mut self) -> bool {
        if let Some(Child { node: Node::Inner(inner), .. }) = self.children.last_mut()
            && inner.drop_last_leaf()
        {
            return true;
        }
        self.children.pop();
        !self.children.is_empty()
    }
}

impl Child {
    fn of(node: Node, elements: &Elements) -> Child {
        let count = match &node {
            Node::Leaf(leaf) => leaf.ids.len() as u32,
            Node::Inner(inner) => inner.children.iter().map(|child| child.count).sum(),
        };
        let (score, id) = node.first_key();
        Child { score, prefix: Prefix::of(elements.get(id).member()), id, count, node }
    }

    /// Refreshes the cached first key of the subtree.
    fn refresh_key(&mut self, elements: &Elements) {
        let (score, id) = self.node.first_key();
        if id != self.id {
            (self.score, self.prefix, self.id) = (score, Prefix::of(elements.get(id).member()), id);
        }
    }
}

/// Returns the split point of a full node for an insertion at `at`. This is the middle, except when appending to the rightmost
/// node, so that ascending insertions leave nodes full.
fn split_at(capacity: usize, at: usize, is_last: bool) -> usize {
    if is_last && at == capacity { capacity } else { capacity / 2 }
}

impl Defrag for Tree {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        // Each call handles the leaf at rank `part * RANKS`. The stride is short enough that nearly every leaf is visited.
        const RANKS: usize = LEAF / 4;
        let (mut node, mut rank) = (self.root.as_mut(), part * RANKS);
        while let Some(Node::Inner(inner)) = node {
            if rank < RANKS {
                relocator.boxed(inner);
                relocator.vec(&mut inner.children);
            }
            let child = inner
                .children
                .iter_mut()
                .find(|child| rank.checked_sub(child.count as usize).map(|rest| rank = rest).is_none());
            node = child.map(|child| &mut child.node);
        }
        let Some(Node::Leaf(leaf)) = node else { return false };
        if rank < RANKS {
            relocator.boxed(leaf);
        }
        rank < leaf.ids.len()
    }
}
