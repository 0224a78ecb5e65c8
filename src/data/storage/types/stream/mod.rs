//! The stream type: entries ordered by ID and packed into nodes (`node`), and consumer groups (`group`).
//!
//! Nodes are stored in a persistent map, so cloning a stream for a snapshot is O(1) apart from its groups. A node's key is the ID
//! of its original first entry. Entries are only appended, and empty nodes are removed. Invariants: `length` is the number of
//! live entries in all nodes, and `first_id` is the ID of the first live entry.

pub(crate) mod commands;
mod group;
mod groups;
mod id;
mod idempotency;
mod node;
pub(crate) mod rdb;
mod references;

#[cfg(test)]
mod tests;

pub use group::{Consumer, ConsumerNumber, Group, Pending};
pub use groups::Groups;
pub use id::Id;
pub use idempotency::{Idempotency, Producer};
pub use node::{Node, View};
pub use references::References;

use coreslot_base::heap::{Defrag, Relocator};
use coreslot_base::shared_map::SharedMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

/// The size limits of a node.
#[derive(Clone, Copy, Debug)]
pub struct NodeLimits {
    /// Maximum bytes, or 0 for no limit.
    pub bytes: usize,
    /// Maximum entries, or 0 for no limit.
    pub entries: usize,
}

/// A trimming strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// MAXLEN: keeps at most this many entries.
    Length(u64),
    /// MINID: keeps the entries at or after this ID.
    From(Id),
}

/// A stream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Stream {
    nodes: SharedMap<Id, Arc<Node>>,
    length: u64,
    first_id: Id,
    /// The last ID assigned to an entry.
    pub last_id: Id,
    /// The greatest ID of a deleted entry.
    pub max_deleted_id: Id,
    /// The number of entries ever added.
    pub entries_added: u64,
    /// The groups by name.
    pub groups: Groups,
    /// The duplicate detection state for `XADD IDMP`. `None` until XCFGSET or an idempotent ID has been used.
    pub idempotency: Option<Box<Idempotency>>,
    /// The total heap usage of the nodes in bytes.
    node_bytes: usize,
}

/// Overhead of a node in bytes, excluding its listpack.
const NODE_BYTES: usize = size_of::<(Id, Node)>() + 24;
/// The approximate size in bytes of the root of the `Stream::nodes` map.
const ROOT_BYTES: usize = 128;

/// Maximum bytes preallocated for a new node.
const MAX_PREALLOCATION: usize = 4096;

impl Stream {
    /// Returns the number of entries.
    pub fn len(&self) -> u64 {
        self.length
    }

    /// Returns whether the stream has no entries. Unlike other collections, an empty stream can exist as a key.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// Returns the approximate heap usage in bytes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        let idempotency = self.idempotency.as_deref().map_or(0, Idempotency::heap_bytes);
        idempotency + self.node_bytes + self.groups.heap_bytes() + if self.nodes.is_empty() { 0 } else { ROOT_BYTES }
    }

    /// Returns the name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        "stream"
    }

    /// Frees up to about `budget` nodes and pending entries. Returns whether any remain.
    pub fn release(&mut self, budget: usize) -> bool {
        for _ in 0..budget {
            let Some(&(key, _)) = self.nodes.last() else { break };
            let Some(node) = self.nodes.remove(&key) else { break };
            self.node_bytes -= node.heap_bytes() + NODE_BYTES;
        }
        if let Some(name) = self.groups.keys().next_back().cloned()
            && self.groups.get_mut(&name).is_some_and(|group| !group.release(budget))
        {
            self.groups.remove(&name);
        }
        self.idempotency.take_if(|state| !state.expire(u64::MAX, budget));
        !self.nodes.is_empty() || !self.groups.is_empty() || self.idempotency.is_some()
    }

    /// Wraps `idempotency` in an otherwise empty stream, so that it can be freed incrementally like any other value.
    pub fn holding(idempotency: Box<Idempotency>) -> Stream {
        Stream { idempotency: Some(idempotency), ..Stream::default() }
    }

    /// Returns the ID of the first entry, or `Id::ZERO` if the stream is empty.
    pub fn first_id(&self) -> Id {
        self.first_id
    }

    /// Returns the ID of the last entry that has not been deleted.
    pub fn last_entry_id(&self) -> Option<Id> {
        let (key, node) = self.nodes.last()?;
        node.entries_backwards(*key).next().map(|view| view.id)
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the first node whose key is greater than `key`, together with that node's key. If `key` is `None`, returns the
    /// stream's first node.
    pub fn node_after(&self, key: Option<Id>) -> Option<(Id, &Node)> {
        let after = key.map_or(Bound::Unbounded, Bound::Excluded);
        self.nodes.range((after, Bound::Unbounded)).next().map(|(key, node)| (*key, &**node))
    }

    /// Builds a stream from validated RDB nodes. Returns `None` if a node is empty or out of order, or if `length` does not match
    /// the number of live entries.
    pub fn from_nodes(nodes: Vec<(Id, Node)>, length: u64) -> Option<Stream> {
        let mut stream = Stream::default();
        for (key, node) in nodes {
            let follows = stream.nodes.last().is_none_or(|(last, _)| *last < key);
            if !follows || node.live() == 0 {
                return None;
            }
            stream.length += node.live() as u64;
            stream.node_bytes += node.heap_bytes() + NODE_BYTES;
            stream.nodes.insert(key, Arc::new(node));
        }
        stream.update_first_id();
        (stream.length == length).then_some(stream)
    }

    /// Appends an entry, whose ID must exceed `last_id`. `pairs` alternates field names and values.
    pub fn push(&mut self, id: Id, pairs: &[&[u8]], limits: NodeLimits) {
        let bytes: usize = pairs.iter().map(|text| text.len()).sum();
        let last = self.nodes.last().filter(|(_, node)| {
            let (entries, size) = (node.all(), node.listpack().as_bytes().len());
            (limits.entries == 0 || entries < limits.entries)
                && (limits.bytes == 0 || size + bytes < limits.bytes)
                && node.listpack().may_add(bytes)
        });
        let last = last.map(|(key, _)| *key);
        match last.and_then(|key| Some((key, self.nodes.get_mut(&key)?))) {
            Some((key, node)) => {
                let before = node.heap_bytes();
                let node = Arc::make_mut(node);
                node.push(key, id, pairs);
                self.node_bytes = self.node_bytes - before + node.heap_bytes();
            }
            None => {
                let mut node = Node::new(pairs);
                // Preallocate the size of the previous node, to avoid repeated reallocation.
                node.set_room(self.close_last_node().min(MAX_PREALLOCATION));
                node.push(id, id, pairs);
                self.node_bytes += node.heap_bytes() + NODE_BYTES;
                self.nodes.insert(id, Arc::new(node));
            }
        }
        self.length += 1;
        self.entries_added = self.entries_added.saturating_add(1);
        self.last_id = id;
        if self.length == 1 {
            self.first_id = id;
        }
    }

    /// Shrinks the last node to fit, because it receives no more entries. Returns its size.
    fn close_last_node(&mut self) -> usize {
        let Some((_, node)) = self.nodes.floor_mut(&Id::MAX) else { return 0 };
        if let Some(node) = Arc::get_mut(node) {
            self.node_bytes -= node.heap_bytes();
            node.set_room(0);
            self.node_bytes += node.heap_bytes();
        }
        node.listpack().as_bytes().len()
    }

    /// Calls `visit` on each entry in `start..=end`, forwards or backwards. Stops when `visit` returns `Break`.
    pub fn each(&self, start: Id, end: Id, backwards: bool, mut visit: impl FnMut(View<'_>) -> ControlFlow<()>) {
        if start > end {
            return;
        }
        // Ignore the result, which only indicates whether `visit` stopped early.
        _ = if backwards {
            let views = self.nodes.range(..=end).rev().flat_map(|(key, node)| node.entries_backwards(*key));
            views.skip_while(|view| view.id > end).take_while(|view| view.id >= start).try_for_each(&mut visit)
        } else {
            let views = self.nodes_from(start).flat_map(|(key, node)| node.entries(*key));
            views.skip_while(|view| view.id < start).take_while(|view| view.id <= end).try_for_each(&mut visit)
        };
    }

    /// Returns the nodes that may contain IDs at or after `start`. A node's key is a lower bound on the IDs in that node.
    fn nodes_from(&self, start: Id) -> impl Iterator<Item = (&Id, &Arc<Node>)> {
        // Most reads start in the last node, so check that one first and avoid searching the map.
        let last = self.nodes.last().filter(|(key, _)| *key <= start || self.nodes.len() == 1);
        let first = || self.nodes.floor(&start).map_or(start, |(key, _)| *key);
        let others = last.is_none().then(|| self.nodes.range(first()..));
        last.map(|(key, node)| (key, node)).into_iter().chain(others.into_iter().flatten())
    }

    /// Returns whether there is an entry with this ID.
    pub fn has(&self, id: Id) -> bool {
        let mut found = false;
        self.each(id, id, false, |_| {
            found = true;
            ControlFlow::Break(())
        });
        found
    }

    /// Deletes an entry. Returns whether it existed.
    pub fn delete(&mut self, id: Id) -> bool {
        let Some((&key, node)) = self.nodes.floor_mut(&id) else { return false };
        let before = node.heap_bytes();
        let node = Arc::make_mut(node);
        if !node.delete(key, id) {
            return false;
        }
        self.node_bytes = self.node_bytes - before + node.heap_bytes();
        if node.live() == 0 {
            self.node_bytes -= node.heap_bytes() + NODE_BYTES;
            self.nodes.remove(&key);
        }
        self.length -= 1;
        self.max_deleted_id = self.max_deleted_id.max(id);
        if id == self.first_id {
            self.update_first_id();
        }
        true
    }

    fn update_first_id(&mut self) {
        let first = self.nodes.first().and_then(|(key, node)| node.entries(*key).next());
        self.first_id = first.map_or(Id::ZERO, |view| view.id);
    }

    /// Trims the oldest entries and returns the number removed. With `whole_nodes`, only entire nodes are removed. A nonzero
    /// `limit` caps the number of entries removed. Unlike deletion, trimming leaves no gaps and does not update `max_deleted_id`.
    pub fn trim(&mut self, keep: Keep, whole_nodes: bool, limit: u64) -> u64 {
        let mut deleted = 0;
        while let Some((key, first)) = self.nodes.first() {
            let (key, count) = (*key, first.live() as u64);
            let excess = match keep {
                Keep::Length(length) => self.length.saturating_sub(length),
                Keep::From(id) if whole_nodes && !first.ends_before(key, id) => 0,
                Keep::From(id) => first.entries(key).take_while(|view| view.id < id).count() as u64,
            };
            if excess == 0 || limit > 0 && deleted + count > limit {
                break;
            }
            if excess >= count {
                self.node_bytes -= first.heap_bytes() + NODE_BYTES;
                self.nodes.remove(&key);
                self.length -= count;
                deleted += count;
                continue;
            }
            if whole_nodes {
                break;
            }
            let before = first.heap_bytes();
            let ids: Vec<Id> = first.entries(key).take(excess as usize).map(|view| view.id).collect();
            let Some(first) = self.nodes.get_mut(&key).map(Arc::make_mut) else { break };
            for id in ids {
                first.delete(key, id);
            }
            self.node_bytes = self.node_bytes - before + first.heap_bytes();
            self.length -= excess;
            deleted += excess;
            break;
        }
        if deleted > 0 {
            self.update_first_id();
        }
        deleted
    }

    /// Returns whether an entry at or after `start` is known to have been deleted.
    fn has_gaps_from(&self, start: Id) -> bool {
        let max_deleted = self.max_deleted_id;
        self.length > 0 && max_deleted != Id::ZERO && start <= max_deleted
    }

    /// Returns the position of `id` among all entries ever added, if it can be determined.
    pub fn place_in_history(&self, id: Id) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if self.length == 0 && id <= self.last_id {
            return Some(self.entries_added);
        }
        if id != Id::ZERO && id < self.max_deleted_id {
            return None;
        }
        if id == self.last_id {
            return Some(self.entries_added);
        }
        if id > self.last_id {
            return None;
        }
        if self.max_deleted_id == Id::ZERO || self.max_deleted_id < self.first_id {
            if id < self.first_id {
                return Some(self.entries_added - self.length);
            }
            if id == self.first_id {
                return Some((self.entries_added - self.length).saturating_add(1));
            }
        }
        None
    }

    /// Returns whether the stream starts after the group's last delivered ID. Unread entries may then have been removed, so the
    /// group's read counter is unreliable.
    fn starts_after_last_delivered(&self, group: &Group) -> bool {
        self.length > 0 && group.last_id < self.first_id
    }

    /// Returns the number of entries that a group has yet to read, if it can be determined.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        if self.length == 0 || self.starts_after_last_delivered(group) && self.max_deleted_id < self.first_id {
            return Some(self.length as i64);
        }
        let read = match group.entries_read {
            Some(read) if !self.has_gaps_from(group.last_id) => Some(read),
            _ => self.place_in_history(group.last_id),
        };
        read.map(|read| self.entries_added.wrapping_sub(read) as i64)
    }

    /// Returns the value of the group's read counter after the group reads its next entry, `id`.
    pub fn entries_read(&self, group: &Group, id: Id) -> Option<u64> {
        match group.entries_read {
            Some(read) if !self.has_gaps_from(group.last_id) && !self.starts_after_last_delivered(group) => {
                Some(read.saturating_add(1))
            }
            read if self.entries_added == 0 => read,
            _ => self.place_in_history(id),
        }
    }
}

impl Defrag for Stream {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.nodes.defrag(part, relocator) | self.groups.defrag(part, relocator)
    }
}
