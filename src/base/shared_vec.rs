//! A copy-on-write sequence: cloning is O(1), and indexing, insertion and removal are O(log n).
//!
//! It is a B-tree whose nodes count their elements and are shared between clones. Invariants: all leaves have the same depth,
//! only the root can be empty, and no node has more than `SHARED_VEC_FANOUT` entries.

use super::heap::Relocator;
use super::simulation::Threshold;
use std::ops::Range;
use std::sync::Arc;

/// A sequence with O(1) copy-on-write clones.
#[derive(Clone, Debug)]
pub struct SharedVec<T> {
    len: usize,
    node: Arc<Node<T>>,
}

#[derive(Clone, Debug)]
enum Node<T> {
    Leaf(Vec<T>),
    Branch(Vec<SharedVec<T>>),
}

impl<T> Default for SharedVec<T> {
    fn default() -> Self {
        SharedVec::from_node(Node::Leaf(Vec::new()))
    }
}

/// Returns the position of the child that holds element `index`, and the element's index within that child. `len` is the total
/// number of elements; an `index` equal to `len` maps to the end of the last child.
fn locate<T>(children: &[SharedVec<T>], len: usize, mut index: usize) -> (usize, usize) {
    let last = children.len() - 1;
    if let Some(inside) = index.checked_sub(len - children[last].len) {
        return (last, inside);
    }
    let mut child = 0;
    while index >= children[child].len {
        index -= children[child].len;
        child += 1;
    }
    (child, index)
}

/// Inserts an entry. If `entries` is full, splits it and returns the upper part. An append splits at the end instead of the
/// middle, so that repeated appends produce full nodes. Other nodes keep little spare capacity, because they may never fill.
fn insert_or_split<E>(entries: &mut Vec<E>, index: usize, entry: E) -> Option<Vec<E>> {
    let fanout = Threshold::SharedVecFanout.get();
    let step = fanout.div_ceil(4);
    if entries.len() < fanout {
        if entries.len() == entries.capacity() && entries.len() >= step {
            entries.reserve_exact(step.min(fanout - entries.len()));
        }
        entries.insert(index, entry);
        return None;
    }
    let middle = if index == fanout { fanout } else { fanout / 2 };
    let mut upper = Vec::with_capacity(if index == fanout { fanout } else { fanout - middle + 1 });
    upper.extend(entries.drain(middle..));
    match index.checked_sub(middle) {
        Some(index) => upper.insert(index, entry),
        None => entries.insert(index, entry),
    }
    entries.shrink_to_fit();
    Some(upper)
}

impl<T> SharedVec<T> {
    fn from_node(node: Node<T>) -> Self {
        let len = match &node {
            Node::Leaf(items) => items.len(),
            Node::Branch(children) => children.iter().map(SharedVec::len).sum(),
        };
        SharedVec { len, node: Arc::new(node) }
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether it is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the element at `index`.
    pub fn get(&self, index: usize) -> Option<&T> {
        let (leaf, inside) = self.leaf(index);
        leaf.get(inside)
    }

    /// Returns the first element.
    #[inline]
    pub fn first(&self) -> Option<&T> {
        let mut node = &*self.node;
        loop {
            match node {
                Node::Leaf(items) => return items.first(),
                Node::Branch(children) => node = &children[0].node,
            }
        }
    }

    /// Returns the last element.
    #[inline]
    pub fn last(&self) -> Option<&T> {
        let mut node = &*self.node;
        loop {
            match node {
                Node::Leaf(items) => return items.last(),
                Node::Branch(children) => node = &children.last()?.node,
            }
        }
    }

    /// Returns the element before the [partition point](Self::partition_point), without computing its index.
    #[inline]
    pub fn last_before(&self, is_before: impl Fn(&T) -> bool) -> Option<&T> {
        let mut node = &*self.node;
        loop {
            match node {
                Node::Leaf(items) => return items[..items.partition_point(is_before)].last(),
                Node::Branch(children) => {
                    node = &children[children[1..].partition_point(|child| child.first().is_some_and(&is_before))].node
                }
            }
        }
    }

    /// Drops elements from the end until `budget` is spent, without copying what a clone shares. Returns whether any remain.
    /// `shrink` first gets each unshared element, and returns whether it needs another call. An emptied sequence may only be
    /// released again or dropped.
    pub fn release(&mut self, budget: &mut usize, shrink: &impl Fn(&mut T, &mut usize) -> bool) -> bool {
        fn pop_while<E>(entries: &mut Vec<E>, budget: &mut usize, remains: impl Fn(&mut E, &mut usize) -> bool) {
            while entries.pop_if(|last| *budget > 0 && !remains(last, budget)).is_some() {
                *budget = budget.saturating_sub(1);
            }
        }
        self.len = match Arc::get_mut(&mut self.node) {
            None => 0,
            Some(Node::Leaf(items)) => {
                pop_while(items, budget, shrink);
                items.len()
            }
            Some(Node::Branch(children)) => {
                pop_while(children, budget, |child, budget| child.release(budget, shrink));
                children.iter().map(SharedVec::len).sum()
            }
        };
        self.len > 0
    }

    /// Iterates over the elements in `range`, which must be in bounds.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &T> {
        assert!(range.end <= self.len);
        Leaves { tree: self, range }.flatten()
    }

    /// Works like [`slice::partition_point`].
    pub fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        match &*self.node {
            Node::Leaf(items) => items.partition_point(is_before),
            Node::Branch(children) => {
                let child = children[1..].partition_point(|child| child.first().is_some_and(&is_before));
                children[..child].iter().map(SharedVec::len).sum::<usize>() + children[child].partition_point(is_before)
            }
        }
    }

    /// Relocates the tree nodes whose first element is the one at `index`. Returns that element, unless a clone shares it.
    pub fn defrag_path(&mut self, index: usize, relocator: &mut Relocator) -> Option<&mut T> {
        if index == 0 {
            match relocator.arc(&mut self.node)? {
                Node::Leaf(items) => relocator.vec(items),
                Node::Branch(children) => relocator.vec(children),
            }
        }
        match Arc::get_mut(&mut self.node)? {
            Node::Leaf(items) => items.get_mut(index),
            Node::Branch(children) => {
                let (child, inside) = locate(children, self.len, index);
                children[child].defrag_path(inside, relocator)
            }
        }
    }

    fn leaf(&self, index: usize) -> (&[T], usize) {
        match &*self.node {
            Node::Leaf(items) => (items, index),
            Node::Branch(children) => {
                let (child, inside) = locate(children, self.len, index);
                children[child].leaf(inside)
            }
        }
    }

    fn width(&self) -> usize {
        match &*self.node {
            Node::Leaf(items) => items.len(),
            Node::Branch(children) => children.len(),
        }
    }
}

impl<T: Clone> SharedVec<T> {
    /// Returns the element at `index`, after copying the shared nodes on its path.
    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => items.get_mut(index),
            Node::Branch(children) => {
                let (child, inside) = locate(children, self.len, index);
                children[child].get_mut(inside)
            }
        }
    }

    /// Changes the elements from `start` on.
    pub fn update_from(&mut self, start: usize, change: &mut impl FnMut(&mut T)) {
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => items[start..].iter_mut().for_each(change),
            Node::Branch(children) => {
                let (first, mut inside) = locate(children, self.len, start);
                children[first..].iter_mut().for_each(|child| child.update_from(std::mem::take(&mut inside), change))
            }
        }
    }

    /// Inserts an element at `index`. If `index` equals the length, the element is appended.
    pub fn insert(&mut self, index: usize, item: T) {
        if let Some(upper) = self.insert_below(index, item) {
            *self = SharedVec::from_node(Node::Branch(vec![std::mem::take(self), upper]));
        }
    }

    /// Removes the element at `index`, which must exist.
    pub fn remove(&mut self, index: usize) -> T {
        let item = self.remove_below(index);
        while let Node::Branch(children) = &*self.node
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
        item
    }

    fn insert_below(&mut self, index: usize, item: T) -> Option<Self> {
        self.len += 1;
        let upper = SharedVec::from_node(match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => Node::Leaf(insert_or_split(items, index, item)?),
            Node::Branch(children) => {
                let (child, inside) = locate(children, self.len - 1, index);
                let sibling = children[child].insert_below(inside, item)?;
                Node::Branch(insert_or_split(children, child + 1, sibling)?)
            }
        });
        self.len -= upper.len;
        Some(upper)
    }

    fn remove_below(&mut self, index: usize) -> T {
        self.len -= 1;
        let children = match Arc::make_mut(&mut self.node) {
            Node::Leaf(items) => return items.remove(index),
            Node::Branch(children) => children,
        };
        let (child, inside) = locate(children, self.len + 1, index);
        let item = children[child].remove_below(inside);
        let limit = Threshold::SharedVecFanout.get() * 3 / 4;
        let is_sparse = |left: &usize| children[*left].width() + children[left + 1].width() <= limit;
        if children[child].is_empty() {
            children.remove(child);
        } else if let Some(left) = (child.saturating_sub(1)..(child + 1).min(children.len() - 1)).find(is_sparse) {
            let right = children.remove(left + 1);
            children[left].merge(right);
        }
        item
    }

    fn merge(&mut self, right: Self) {
        self.len += right.len;
        match (Arc::make_mut(&mut self.node), Arc::unwrap_or_clone(right.node)) {
            (Node::Leaf(items), Node::Leaf(more)) => items.extend(more),
            (Node::Branch(children), Node::Branch(more)) => children.extend(more),
            _ => unreachable!("siblings have the same height"),
        }
    }
}

impl<T: Clone> FromIterator<T> for SharedVec<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut tree = SharedVec::default();
        items.into_iter().for_each(|item| tree.insert(tree.len, item));
        tree
    }
}

impl<T: PartialEq> PartialEq for SharedVec<T> {
    fn eq(&self, other: &Self) -> bool {
        self.range(0..self.len).eq(other.range(0..other.len))
    }
}

/// An iterator over a range of elements that yields one slice per leaf.
struct Leaves<'a, T> {
    tree: &'a SharedVec<T>,
    range: Range<usize>,
}

impl<'a, T> Iterator for Leaves<'a, T> {
    type Item = &'a [T];

    fn next(&mut self) -> Option<&'a [T]> {
        let (leaf, first) = self.tree.leaf(self.range.clone().next()?);
        let part = &leaf[first..leaf.len().min(first + self.range.len())];
        self.range.start += part.len();
        Some(part)
    }
}

impl<'a, T> DoubleEndedIterator for Leaves<'a, T> {
    fn next_back(&mut self) -> Option<&'a [T]> {
        let (leaf, last) = self.tree.leaf(self.range.clone().next_back()?);
        let part = &leaf[(last + 1).saturating_sub(self.range.len())..=last];
        self.range.end -= part.len();
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_vector_and_clones_do_not_change(
            length in 0..100_usize, steps in prop::collection::vec((0..5_u8, 0..1000_usize), 0..300)
        ) {
            let (mut tree, mut model): (SharedVec<_>, Vec<_>) = ((0..length).collect(), (0..length).collect());
            let clone = tree.clone();
            for (kind, value) in steps {
                let at = value % (model.len() + 1);
                if kind < 2 || at == model.len() {
                    tree.insert(at, value);
                    model.insert(at, value);
                } else if kind < 4 {
                    prop_assert_eq!(tree.remove(at), model.remove(at));
                } else {
                    (*tree.get_mut(at).unwrap(), model[at]) = (value, value);
                }
                prop_assert!(tree.range(0..tree.len()).eq(&model) && tree.get(model.len()).is_none());
                prop_assert!(tree.range(at / 2..at).rev().eq(model[at / 2..at].iter().rev()));
                prop_assert_eq!(clone.partition_point(|item| *item < at), at.min(length));
            }
            prop_assert_eq!((tree.first(), tree.last()), (model.first(), model.last()));
            let mut copy = tree.clone();
            copy.update_from(model.len() / 2, &mut |item| *item = 9999);
            prop_assert_eq!(copy.last_before(|item| *item < 9999), model[..model.len() / 2].last());
            while copy.release(&mut 3, &|_, _| false) {}
            prop_assert!(model.into_iter().all(|item| tree.remove(0) == item) && tree.is_empty());
            prop_assert!(clone.range(0..length).copied().eq(0..length));
        }
    }
}
