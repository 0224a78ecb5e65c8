//! The list type: a single listpack while small, then a deque of *nodes*, most of which are listpacks.
//!
//! ```text
//! One:   listpack
//! Many:  [ 128 elements | 97 elements | one large element | 128 elements ... ]
//! ```
//!
//! Redis 7.0 calls both forms a quicklist. `list-max-listpack-size` limits the node size, and thus the bytes that a push or pop
//! moves. Element counts are stored outside the listpacks, so indexing does not read the listpacks that it skips. If
//! `list-compress-depth` is nonzero, nodes at least that far from both ends are compressed. Compressed nodes are decompressed
//! only temporarily, so elements are passed to closures instead of being returned by reference.
//!
//! Suggested reading order: `node`, `nodes`, `quicklist`, then this file, which wraps both forms.

mod compressed;
mod node;
mod nodes;
mod quicklist;
#[cfg(test)]
mod tests;

use super::listpack::{Entry, Listpack};
use coreslot_base::heap::{Defrag, Relocator};
use node::Node;
pub use node::NodeRef;
use quicklist::Quicklist;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The left end, with index 0.
    Head,
    /// The right end, with index -1.
    Tail,
}

/// Size and compression settings for nodes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `list-max-listpack-size`: the maximum number of elements per node. The values -1 to -5 instead select a size class, from 4
    /// to 64 KiB.
    pub fill: i32,
    /// An element of at least this many bytes is stored alone in a *plain* node, without a listpack.
    pub large: usize,
    /// `list-compress-depth`: the number of uncompressed nodes at each end. Zero disables compression.
    pub depth: usize,
}

/// Default minimum size of an element that is stored in a plain node. DEBUG can override it.
pub const LARGE: usize = 1 << 20;

/// A list.
#[derive(Clone, Debug)]
pub enum List {
    /// All elements in one listpack.
    One(Listpack),
    /// The elements are spread over any number of nodes.
    Many(Box<Quicklist>),
}

impl Limits {
    /// Byte limits of the size classes -1 to -5. Source: Redis 7.0 `optimization_level`.
    const SIZES: [usize; 5] = [4096, 8192, 16384, 32768, 65536];
    /// Byte limit of a node when `fill` is an element count. Source: Redis 7.0 `SIZE_SAFETY_LIMIT`.
    const SIZE_SAFETY_LIMIT: usize = 8192;
    /// Estimated overhead per element in bytes. Source: Redis 7.0 `SIZE_ESTIMATE_OVERHEAD`.
    const OVERHEAD: usize = 8;

    fn is_large(&self, length: usize) -> bool {
        length >= self.large
    }

    /// Returns whether a listpack of size `bytes` with `count` elements is within the limits.
    fn allow(&self, bytes: usize, count: usize) -> bool {
        match usize::try_from(self.fill) {
            Ok(fill) => bytes <= Self::SIZE_SAFETY_LIMIT && count <= fill.max(1),
            Err(_) => bytes <= Self::SIZES[(self.fill.unsigned_abs() as usize - 1).min(Self::SIZES.len() - 1)],
        }
    }

    /// Returns whether an element of `length` bytes fits in a listpack of size `bytes` with `count` elements. An empty listpack
    /// accepts any element shorter than `self.large`.
    fn can_add(&self, bytes: usize, count: usize, length: usize) -> bool {
        !self.is_large(length) && (count == 0 || self.allow(bytes + length + Self::OVERHEAD, count + 1))
    }
}

impl Default for List {
    fn default() -> Self {
        List::One(Listpack::new())
    }
}

impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.to_vec() == other.to_vec()
    }
}

impl List {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self {
            List::One(pack) => pack.len(),
            List::Many(list) => list.len,
        }
    }

    /// Returns whether the list is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Adds an element at `end`.
    pub fn push(&mut self, end: End, text: &[u8], limits: &Limits) {
        match self {
            List::One(pack) if limits.can_add(pack.as_bytes().len(), pack.len(), text.len()) => match end {
                End::Head => pack.push_front(text),
                End::Tail => pack.push_back(text),
            },
            _ => self.as_quicklist(|list| list.push(end, text, limits)),
        }
    }

    /// Passes the element at `end` to `read`, then removes it.
    pub fn pop<R>(&mut self, end: End, read: impl FnOnce(Entry<'_>) -> R) -> Option<R> {
        match self {
            List::One(pack) => {
                let place = if end == End::Head { pack.first() } else { pack.last() }?;
                let result = read(pack.get(place));
                pack.delete(place);
                Some(result)
            }
            List::Many(list) => {
                let result = list.pop(end, read);
                if list.nodes.len() < 2 {
                    self.as_quicklist(|_| ());
                }
                result
            }
        }
    }

    /// Passes the element at `index` to `read`. Negative indexes count from the tail.
    pub fn get<R>(&self, index: i64, read: impl FnOnce(Entry<'_>) -> R) -> Option<R> {
        let index = self.position(index)?;
        match self {
            List::One(pack) => NodeRef::Packed(pack).get(index, read),
            List::Many(list) => {
                let (at, offset) = list.locate(index)?;
                list.nodes[at].view().get(offset, read)
            }
        }
    }

    /// Replaces the element at `index`. Returns false if the index is out of range.
    pub fn set(&mut self, index: i64, text: &[u8], limits: &Limits) -> bool {
        let Some(index) = self.position(index) else { return false };
        self.as_quicklist(|list| {
            if let Some((at, offset)) = list.locate(index) {
                list.set(at, offset, text, limits);
            }
        });
        true
    }

    /// Inserts `text` before `index`, or appends it if `index` is past the end.
    pub fn insert(&mut self, index: usize, text: &[u8], limits: &Limits) {
        self.as_quicklist(|list| match list.locate(index) {
            Some((at, offset)) => list.insert(at, offset, text, limits),
            None => list.push(End::Tail, text, limits),
        });
    }

    /// Deletes up to `count` elements starting at `start`. Returns the nodes that were removed whole, for lazy freeing.
    pub fn delete(&mut self, start: usize, count: usize) -> List {
        let count = count.min(self.len().saturating_sub(start));
        let mut removed = Quicklist::default();
        if count > 0 {
            self.as_quicklist(|list| {
                list.delete(start, count, &mut |node| removed.put(removed.nodes.len(), node));
            });
        }
        List::Many(Box::new(removed))
    }

    /// Deletes up to `limit` elements equal to `text`, starting at `from`. Returns the number deleted.
    pub fn delete_equal(&mut self, from: End, text: &[u8], limit: usize) -> usize {
        self.as_quicklist(|list| list.delete_equal(from, text, limit))
    }

    /// Calls `visit` on each element from the head or tail, skipping the first `skip` elements. Stops if `visit` returns `Break`.
    pub fn each_until(&self, from: End, skip: usize, mut visit: impl FnMut(Entry<'_>) -> ControlFlow<()>) {
        match self {
            List::One(pack) => _ = NodeRef::Packed(pack).each(from, skip, &mut visit),
            List::Many(list) => list.each(from, skip, visit),
        }
    }

    /// Calls `visit` on each element in `range`. Index 0 is the head or the tail, as selected by `from`.
    pub fn each(&self, from: End, range: Range<usize>, mut visit: impl FnMut(Entry<'_>)) {
        let mut remaining = range.len();
        if remaining > 0 {
            self.each_until(from, range.start, |element| {
                visit(element);
                remaining -= 1;
                if remaining > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        }
    }

    /// Returns the index of the first element equal to `text`.
    pub fn find(&self, text: &[u8]) -> Option<usize> {
        let (mut index, mut found) = (0, None);
        self.each_until(End::Head, 0, |element| {
            if element.is(text) {
                found = Some(index);
                return ControlFlow::Break(());
            }
            index += 1;
            ControlFlow::Continue(())
        });
        found
    }

    /// Copies the elements in `range`. Index 0 is the head or the tail, as selected by `from`.
    pub fn texts(&self, from: End, range: Range<usize>) -> Vec<Vec<u8>> {
        let mut texts = Vec::with_capacity(range.len());
        self.each(from, range, |element| texts.push(element.to_vec()));
        texts
    }

    /// Copies all elements.
    pub fn to_vec(&self) -> Vec<Vec<u8>> {
        self.texts(End::Head, 0..self.len())
    }

    /// Iterates over the nodes, for serialization.
    pub fn nodes(&self) -> impl Iterator<Item = NodeRef<'_>> {
        let (one, many) = match self {
            List::One(pack) => (Some(NodeRef::Packed(pack)), None),
            List::Many(list) => (None, Some(list.nodes.iter())),
        };
        one.into_iter().chain(many.into_iter().flatten().map(Node::view))
    }

    /// Returns the node at index `number`.
    pub fn node(&self, number: usize) -> Option<NodeRef<'_>> {
        match self {
            List::One(pack) => (number == 0).then_some(NodeRef::Packed(pack)),
            List::Many(list) => list.nodes.get(number).map(Node::view),
        }
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> usize {
        match self {
            List::One(_) => 1,
            List::Many(list) => list.nodes.len(),
        }
    }

    /// Appends a deserialized listpack as a node.
    pub fn push_packed(&mut self, pack: Listpack, limits: &Limits) {
        if let Some(node) = Node::packed(pack) {
            self.as_quicklist(|list| list.put_at(End::Tail, node, limits));
        }
    }

    /// Appends a deserialized large element as a plain node.
    pub fn push_plain(&mut self, bytes: Vec<u8>, limits: &Limits) {
        self.as_quicklist(|list| list.put_at(End::Tail, Node::Plain(Arc::new(bytes)), limits));
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        match self {
            List::One(pack) => pack.heap_bytes(),
            List::Many(list) => size_of::<Quicklist>() + list.heap_bytes(),
        }
    }

    /// Returns the name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        "quicklist"
    }

    /// Frees up to about `budget` elements. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        match self {
            List::One(_) => false,
            List::Many(list) => list.release(budget),
        }
    }

    /// Resolves a possibly negative index to an offset from the head.
    fn position(&self, index: i64) -> Option<usize> {
        let length = self.len() as i64;
        let index = if index < 0 { index + length } else { index };
        usize::try_from(index).ok().filter(|index| *index < length as usize)
    }

    /// Applies `change` to the quicklist form, then converts back to a single listpack if possible.
    fn as_quicklist<R>(&mut self, change: impl FnOnce(&mut Quicklist) -> R) -> R {
        let mut list = match std::mem::take(self) {
            List::One(pack) => Box::new(Node::packed(pack).map_or_else(Quicklist::default, Quicklist::new)),
            List::Many(list) => list,
        };
        let result = change(&mut list);
        *self = match list.nodes.pop_only() {
            Some(Node::Packed { pack, .. }) => List::One(Arc::unwrap_or_clone(pack)),
            Some(node) => List::Many(Box::new(Quicklist::new(node))),
            None if list.nodes.is_empty() => List::default(),
            None => List::Many(list),
        };
        result
    }
}

impl Defrag for List {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            List::One(pack) => pack.defrag(part, relocator),
            List::Many(list) => list.defrag(part, relocator),
        }
    }
}
