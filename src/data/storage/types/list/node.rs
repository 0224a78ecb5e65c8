//! List nodes. Clones are copy-on-write.

use super::super::listpack::{Entry, Listpack};
use super::compressed::Compressed;
use super::{End, Limits};
use coreslot_base::heap::{Defrag, Relocator, rounded, rounded_arc, shared_bytes};
use std::ops::ControlFlow;
use std::sync::Arc;

/// A listpack of elements, possibly compressed, or a single element that is too large for a listpack.
#[derive(Clone, Debug)]
pub enum Node {
    /// Elements in a listpack, which is not empty.
    Packed {
        /// The element count, cached to avoid reading the listpack.
        count: u32,
        /// The elements.
        pack: Arc<Listpack>,
    },
    /// A compressed listpack. It must be decompressed before it is modified.
    Compressed {
        /// The element count.
        count: u32,
        /// The elements.
        pack: Arc<Compressed>,
    },
    /// One large element.
    Plain(Arc<Vec<u8>>),
}

/// A read-only view of a node.
#[derive(Clone, Copy)]
pub enum NodeRef<'l> {
    /// Elements in a listpack.
    Packed(&'l Listpack),
    /// Elements in a listpack that is compressed.
    Compressed(&'l Compressed),
    /// One large element.
    Plain(&'l [u8]),
}

impl Node {
    /// Creates a node with one element.
    pub fn of(text: &[u8], limits: &Limits) -> Node {
        if limits.is_large(text.len()) {
            return Node::Plain(Arc::new(text.to_vec()));
        }
        let mut pack = Listpack::new();
        pack.push_back(text);
        Node::Packed { count: 1, pack: Arc::new(pack) }
    }

    /// Wraps a listpack. Returns `None` if it is empty.
    pub fn packed(pack: Listpack) -> Option<Node> {
        let count = pack.len() as u32;
        (count > 0).then(|| Node::Packed { count, pack: Arc::new(pack) })
    }

    /// Returns a read-only view.
    pub fn view(&self) -> NodeRef<'_> {
        match self {
            Node::Packed { pack, .. } => NodeRef::Packed(pack),
            Node::Compressed { pack, .. } => NodeRef::Compressed(pack),
            Node::Plain(bytes) => NodeRef::Plain(bytes),
        }
    }

    /// Returns the number of elements.
    pub fn count(&self) -> usize {
        match self {
            Node::Packed { count, .. } | Node::Compressed { count, .. } => *count as usize,
            Node::Plain(_) => 1,
        }
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        match self {
            Node::Packed { pack, .. } => pack.heap_bytes(),
            Node::Compressed { pack, .. } => rounded_arc(size_of::<Compressed>()) + rounded(pack.as_bytes().len()),
            Node::Plain(bytes) => shared_bytes(bytes),
        }
    }

    /// Compresses the node, unless it is too short or would shrink too little.
    pub fn compress(&mut self) {
        if let Node::Packed { count, pack } = self
            && let Some(compressed) = Compressed::of(pack)
        {
            *self = Node::Compressed { count: *count, pack: Arc::new(compressed) };
        }
    }

    /// Decompresses the node. Returns whether it was compressed.
    pub fn unpack(&mut self) -> bool {
        let Node::Compressed { count, pack } = self else { return false };
        *self = Node::Packed { count: *count, pack: Arc::new(pack.unpack()) };
        true
    }

    /// Returns whether the limits allow another element of `length` bytes.
    pub fn takes(&self, length: usize, limits: &Limits) -> bool {
        !matches!(self, Node::Plain(_)) && limits.can_add(self.view().size(), self.count(), length)
    }

    /// Returns whether the limits allow appending all elements of `other`.
    pub fn takes_all_of(&self, other: &Node, limits: &Limits) -> bool {
        let plain = [self, other].iter().any(|node| matches!(node, Node::Plain(_)));
        !plain && limits.allow(self.view().size() + other.view().size(), self.count() + other.count())
    }

    /// Returns whether the node contains an element equal to `text`.
    pub fn has(&self, text: &[u8]) -> bool {
        let found = |pack: &Listpack| pack.first().is_some_and(|first| pack.find(first, text, 0).is_some());
        match self {
            Node::Packed { pack, .. } => found(pack),
            Node::Compressed { pack, .. } => found(&pack.unpack()),
            Node::Plain(bytes) => bytes.as_slice() == text,
        }
    }

    /// Inserts `text` at index `at`, which may equal the count. The element must [fit](Node::takes).
    pub fn insert(&mut self, at: usize, text: &[u8]) {
        let Node::Packed { count, pack } = self else { return };
        let pack = Arc::make_mut(pack);
        match at {
            0 => pack.push_front(text),
            at if at == *count as usize => pack.push_back(text),
            at => {
                if let Some(place) = pack.seek(at as i64) {
                    pack.insert_before(place, text);
                }
            }
        }
        *count += 1;
    }

    /// Replaces the element at index `at`. Returns false if that would exceed the limits.
    pub fn replace(&mut self, at: usize, text: &[u8], limits: &Limits) -> bool {
        let Node::Packed { count, pack } = self else { return false };
        let Some(place) = pack.seek(at as i64) else { return false };
        let without = pack.as_bytes().len().saturating_sub(pack.get(place).text_len());
        if !limits.can_add(without, *count as usize - 1, text.len()) {
            return false;
        }
        Arc::make_mut(pack).replace(place, text);
        true
    }

    /// Deletes `number` elements starting at `at`. At least one element must remain.
    pub fn delete(&mut self, at: usize, number: usize) {
        if let Node::Packed { count, pack } = self {
            Arc::make_mut(pack).delete_range(at as i64, number);
            *count -= number as u32;
        }
    }

    /// Deletes up to `limit` elements equal to `text`, starting at `from`. Returns the number deleted. The node must
    /// [contain](Node::has) `text`, and may be left empty.
    pub fn delete_equal(&mut self, from: End, text: &[u8], limit: usize) -> usize {
        let mut deleted = 0;
        let Node::Packed { count, pack } = self else {
            *self = Node::Packed { count: 0, pack: Arc::default() };
            return 1;
        };
        let pack = Arc::make_mut(pack);
        match from {
            End::Head => {
                let mut at = pack.first();
                while deleted < limit
                    && let Some(found) = at.and_then(|at| pack.find(at, text, 0))
                {
                    at = pack.delete(found);
                    deleted += 1;
                }
            }
            End::Tail => {
                let mut at = pack.last();
                while deleted < limit
                    && let Some(place) = at
                {
                    at = pack.prev(place);
                    if pack.get(place).is(text) {
                        pack.delete(place);
                        deleted += 1;
                    }
                }
            }
        }
        *count -= deleted as u32;
        deleted
    }

    /// Moves the elements from index `at` onward into a new node. Both parts must be non-empty.
    pub fn split_off(&mut self, at: usize) -> Option<Node> {
        let Node::Packed { count, pack } = self else { return None };
        let mut tail = Listpack::new();
        for element in pack.iter().skip(at) {
            match element {
                Entry::Int(value) => tail.push_back_int(value),
                Entry::Bytes(bytes) => tail.push_back(bytes),
            }
        }
        Arc::make_mut(pack).delete_range(at as i64, *count as usize - at);
        let moved = *count - at as u32;
        *count = at as u32;
        Some(Node::Packed { count: moved, pack: Arc::new(tail) })
    }

    /// Appends the elements of `other`, which must [fit](Node::takes_all_of).
    pub fn append(&mut self, mut other: Node) {
        other.unpack();
        if let (Node::Packed { count, pack }, Node::Packed { count: more, pack: other }) = (self, other) {
            Arc::make_mut(pack).append(&other);
            *count += more;
        }
    }
}

impl NodeRef<'_> {
    /// Returns the uncompressed size of the listpack or element in bytes.
    pub fn size(self) -> usize {
        match self {
            NodeRef::Packed(pack) => pack.as_bytes().len(),
            NodeRef::Compressed(pack) => pack.size(),
            NodeRef::Plain(bytes) => bytes.len(),
        }
    }

    /// Passes the element at index `at` to `read`.
    pub fn get<R>(self, at: usize, read: impl FnOnce(Entry<'_>) -> R) -> Option<R> {
        match self {
            NodeRef::Packed(pack) => pack.seek(at as i64).map(|place| read(pack.get(place))),
            NodeRef::Compressed(pack) => NodeRef::Packed(&pack.unpack()).get(at, read),
            NodeRef::Plain(bytes) => (at == 0).then(|| read(Entry::Bytes(bytes))),
        }
    }

    /// Calls `visit` on each element from the head or tail, skipping the first `skip` elements. Stops if `visit` returns `Break`.
    pub fn each(self, from: End, skip: usize, visit: &mut impl FnMut(Entry<'_>) -> ControlFlow<()>) -> ControlFlow<()> {
        match self {
            NodeRef::Packed(pack) if from == End::Head => pack.iter_from(skip).try_for_each(visit),
            NodeRef::Packed(pack) => pack.iter().rev().skip(skip).try_for_each(visit),
            NodeRef::Compressed(pack) => NodeRef::Packed(&pack.unpack()).each(from, skip, visit),
            NodeRef::Plain(bytes) if skip == 0 => visit(Entry::Bytes(bytes)),
            NodeRef::Plain(_) => ControlFlow::Continue(()),
        }
    }
}

impl Defrag for Node {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match self {
            Node::Packed { pack, .. } => pack.defrag(part, relocator),
            Node::Compressed { pack, .. } => pack.defrag(part, relocator),
            Node::Plain(bytes) => bytes.defrag(part, relocator),
        }
    }
}
