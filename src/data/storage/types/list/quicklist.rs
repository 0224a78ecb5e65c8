//! The general form of a list: a sequence of nodes.
//!
//! Invariants: no node is empty; `len` and `node_bytes` are the sums over all nodes; the first and the last node are not
//! compressed.
//!
//! A node is compressed when an insertion leaves it at least `list-compress-depth` nodes away from both ends. A compressed node
//! is recompressed after a modification, unless it has become the head or tail.

use super::node::Node;
use super::nodes::Nodes;
use super::{End, Limits};
use crate::types::listpack::Entry;
use coreslot_base::heap::{Defrag, Relocator};
use std::ops::ControlFlow;

/// A sequence of nodes with a cached element count and size.
#[derive(Clone, Debug, Default)]
pub struct Quicklist {
    /// The nodes, from head to tail.
    pub nodes: Nodes,
    /// The total number of elements.
    pub len: usize,
    /// Heap usage of the nodes in bytes.
    node_bytes: usize,
}

impl Quicklist {
    /// Creates a list with one node.
    pub fn new(node: Node) -> Quicklist {
        let mut list = Quicklist::default();
        list.put(0, node);
        list
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.nodes.len() * size_of::<Node>() + self.node_bytes
    }

    /// Maps a list index to a node index and an offset within that node.
    pub fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        // `position` scans each slice of nodes in a tight loop, unlike `for`.
        let is_near_head = index < self.len / 2;
        let mut rest = if is_near_head { index } else { self.len - 1 - index };
        let has_it = |node: &Node| rest.checked_sub(node.count()).map(|after| rest = after).is_none();
        if is_near_head {
            Some((self.nodes.iter().position(has_it)?, rest))
        } else {
            let at = self.nodes.len() - 1 - self.nodes.iter().rev().position(has_it)?;
            Some((at, self.nodes[at].count() - 1 - rest))
        }
    }

    /// Calls `visit` on each element from the head or tail, skipping the first `skip` elements. Stops if `visit` returns `Break`.
    pub fn each(&self, from: End, skip: usize, mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>) {
        let first = match from {
            End::Head => Some(skip),
            End::Tail => self.len.checked_sub(skip + 1),
        };
        let Some((at, offset)) = first.and_then(|first| self.locate(first)) else { return };
        let mut skip = if from == End::Head { offset } else { self.nodes[at].count() - 1 - offset };
        let mut visit_node = |node: &Node| node.view().each(from, std::mem::take(&mut skip), &mut visit);
        // Ignore the result, which only indicates whether `visit` stopped early.
        _ = match from {
            End::Head => self.nodes.range(at..self.nodes.len()).try_for_each(&mut visit_node),
            End::Tail => self.nodes.range(0..at + 1).rev().try_for_each(&mut visit_node),
        };
    }

    /// Adds an element at `end`.
    pub fn push(&mut self, end: End, text: &[u8], limits: &Limits) {
        let at = if end == End::Head { 0 } else { self.nodes.len().saturating_sub(1) };
        match self.nodes.get(at).filter(|node| node.takes(text.len(), limits)).map(Node::count) {
            Some(count) => self.change(at, |node| node.insert(if end == End::Head { 0 } else { count }, text)),
            None => self.put_at(end, Node::of(text, limits), limits),
        }
    }

    /// Adds a node at `end`.
    pub fn put_at(&mut self, end: End, node: Node, limits: &Limits) {
        let last = self.nodes.len();
        let (at, deeper) = match end {
            End::Head => (0, limits.depth),
            End::Tail => (last, last.wrapping_sub(limits.depth)),
        };
        self.put(at, node);
        self.compress(deeper, limits);
    }

    /// Passes the element at `end` to `read`, then removes it.
    pub fn pop<R>(&mut self, end: End, read: impl FnOnce(Entry<'_>) -> R) -> Option<R> {
        let at = if end == End::Head { 0 } else { self.nodes.len().checked_sub(1)? };
        let node = self.nodes.get(at)?;
        let last = node.count() - 1;
        let offset = if end == End::Head { 0 } else { last };
        let result = node.view().get(offset, read)?;
        if last == 0 {
            self.take(at);
            self.unpack_ends();
        } else {
            self.change(at, |node| node.delete(offset, 1));
        }
        Some(result)
    }

    /// Inserts `text` at `offset` within node `at`. The offset may equal the node's element count.
    pub fn insert(&mut self, at: usize, offset: usize, text: &[u8], limits: &Limits) {
        let count = self.nodes[at].count();
        let takes = |node: Option<&Node>| node.is_some_and(|node| node.takes(text.len(), limits));
        if takes(self.nodes.get(at)) {
            self.change(at, |node| node.insert(offset, text));
        } else if offset == 0 && at > 0 && takes(self.nodes.get(at - 1)) {
            self.change(at - 1, |node| node.insert(node.count(), text));
        } else if offset == count && takes(self.nodes.get(at + 1)) {
            self.change(at + 1, |node| node.insert(0, text));
        } else {
            self.insert_node(at, offset, text, limits);
        }
        self.compress_after_insert(at, limits);
    }

    /// Inserts `text` as a new node, splitting node `at` if necessary.
    fn insert_node(&mut self, at: usize, offset: usize, text: &[u8], limits: &Limits) {
        let is_within = 0 < offset && offset < self.nodes[at].count();
        let tail = if is_within { self.change(at, |node| node.split_off(offset)) } else { None };
        let at = if offset == 0 { at } else { at + 1 };
        if let Some(tail) = tail {
            self.put(at, tail);
        }
        self.put(at, Node::of(text, limits));
        self.merge_around(at, limits);
    }

    /// Replaces the element at `offset` within node `at`.
    pub fn set(&mut self, at: usize, offset: usize, text: &[u8], limits: &Limits) {
        if self.change(at, |node| node.replace(offset, text, limits)) {
            return;
        }
        if self.nodes[at].count() == 1 {
            self.take(at);
            self.put(at, Node::of(text, limits));
            return self.compress_after_insert(at, limits);
        }
        self.change(at, |node| node.delete(offset, 1));
        self.insert(at, offset, text, limits);
    }

    /// Deletes `count` elements starting at `start`, which must all exist. Nodes that are removed whole are passed to `removed`.
    pub fn delete(&mut self, start: usize, mut count: usize, removed: &mut impl FnMut(Node)) {
        let Some((mut at, mut offset)) = self.locate(start) else { return };
        if offset > 0 {
            let part = count.min(self.nodes[at].count() - offset);
            self.change(at, |node| node.delete(offset, part));
            count -= part;
            (at, offset) = (at + 1, 0);
        }
        let first = at;
        let mut whole = 0;
        while let Some(node) = self.nodes.get(at).filter(|node| node.count() <= count && count > 0) {
            count -= node.count();
            whole += node.count();
            self.node_bytes -= node.heap_bytes();
            at += 1;
        }
        self.len -= whole;
        self.nodes.drain(first..at, removed);
        if count > 0 {
            self.change(first, |node| node.delete(offset, count));
        }
        self.unpack_ends();
    }

    /// Deletes up to `limit` elements equal to `text`, starting at `from`. Returns the number deleted.
    pub fn delete_equal(&mut self, from: End, text: &[u8], limit: usize) -> usize {
        let (mut deleted, mut has_empty, nodes) = (0, false, self.nodes.len());
        for step in 0..nodes {
            if deleted == limit {
                break;
            }
            let at = if from == End::Head { step } else { nodes - 1 - step };
            if self.nodes[at].has(text) {
                deleted += self.change(at, |node| node.delete_equal(from, text, limit - deleted));
                has_empty |= self.nodes[at].count() == 0;
            }
        }
        if has_empty {
            self.drop_empty();
        }
        deleted
    }

    /// Removes all empty nodes in one `retain` pass instead of one by one, because a single `remove` costs about as much as a
    /// pass over a thousand nodes.
    fn drop_empty(&mut self) {
        let node_bytes = &mut self.node_bytes;
        self.nodes.retain(|node| {
            let keep = node.count() > 0;
            *node_bytes -= if keep { 0 } else { node.heap_bytes() };
            keep
        });
        self.unpack_ends();
    }

    /// Frees whole nodes totalling about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        let mut freed = 0;
        while freed < budget
            && let Some(node) = self.nodes.pop()
        {
            // Freeing a node has a minimum cost, however few elements it has.
            freed += node.count().max(8);
            self.len -= node.count();
            self.node_bytes -= node.heap_bytes();
        }
        !self.nodes.is_empty()
    }

    /// Inserts a node at index `at`.
    pub fn put(&mut self, at: usize, node: Node) {
        self.len += node.count();
        self.node_bytes += node.heap_bytes();
        self.nodes.insert(at, node);
    }

    fn take(&mut self, at: usize) {
        let node = self.nodes.remove(at);
        self.len -= node.count();
        self.node_bytes -= node.heap_bytes();
    }

    /// Modifies node `at` if it exists, decompressing it temporarily if necessary.
    fn change<R: Default>(&mut self, at: usize, change: impl FnOnce(&mut Node) -> R) -> R {
        self.update(at, |node| {
            let was_compressed = node.unpack();
            let result = change(node);
            if was_compressed {
                node.compress();
            }
            result
        })
    }

    /// Modifies node `at` if it exists, and updates `len` and `node_bytes`.
    fn update<R: Default>(&mut self, at: usize, update: impl FnOnce(&mut Node) -> R) -> R {
        let Some(node) = self.nodes.get_mut(at) else { return R::default() };
        self.len -= node.count();
        self.node_bytes -= node.heap_bytes();
        let result = update(node);
        self.len += node.count();
        self.node_bytes += node.heap_bytes();
        result
    }

    /// Compresses node `at` if it is beyond the compression depth.
    fn compress(&mut self, at: usize, limits: &Limits) {
        let interior = limits.depth..self.nodes.len().saturating_sub(limits.depth);
        if limits.depth > 0 && interior.contains(&at) && matches!(self.nodes[at], Node::Packed { .. }) {
            self.update(at, Node::compress);
        }
    }

    /// Compresses the nodes that an insertion near node `at` created or pushed beyond the compression depth.
    fn compress_after_insert(&mut self, at: usize, limits: &Limits) {
        if limits.depth > 0 {
            let last = self.nodes.len().saturating_sub(1);
            let nearby = at.saturating_sub(1)..=at + 2;
            nearby.chain([limits.depth, last.wrapping_sub(limits.depth)]).for_each(|at| self.compress(at, limits));
        }
        self.unpack_ends();
    }

    fn unpack_ends(&mut self) {
        for at in [0, self.nodes.len().wrapping_sub(1)] {
            if let Some(Node::Compressed { .. }) = self.nodes.get(at) {
                self.update(at, Node::unpack);
            }
        }
    }

    /// Merges node `at` with its neighbours if the limits allow.
    fn merge_around(&mut self, at: usize, limits: &Limits) {
        self.merge(at, limits);
        if at > 0 {
            self.merge(at - 1, limits);
        }
    }

    fn merge(&mut self, at: usize, limits: &Limits) {
        let Some(next) = self.nodes.get(at + 1).cloned() else { return };
        if self.nodes[at].takes_all_of(&next, limits) {
            self.change(at, |node| node.append(next));
            self.take(at + 1);
        }
    }
}

impl Defrag for Quicklist {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        let node = match &mut self.nodes {
            Nodes::Few(nodes) => {
                relocator.slice(nodes);
                nodes.get_mut(part)
            }
            Nodes::Many(nodes) => nodes.defrag_path(part, relocator),
        };
        if let Some(node) = node {
            node.defrag(0, relocator);
        }
        part + 1 < self.nodes.len()
    }
}
