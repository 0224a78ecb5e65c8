//! A large array or object, as a list of chunks.

mod chunk;

use super::{Edit, Member, Node, text};
use chunk::{CAPACITY, Chunk, Packer};
use coreslot_base::hash::RandomState;
use coreslot_base::heap::{Relocator, rounded, rounded_arc};
use hashbrown::HashTable;
use std::hash::BuildHasher;
use std::ops::Range;
use std::sync::Arc;

/// The maximum size in bytes of a container that is stored as text. Finding a member in text takes a linear scan.
const MAX_FLAT: usize = 1024;
/// An object with more members than this has a hash index.
const MAX_UNINDEXED: usize = 32;

/// Returns whether `text` is an array or object that is large enough to be stored as a tree.
pub fn is_large(text: &[u8]) -> bool {
    text.len() > MAX_FLAT && matches!(text[0], b'[' | b'{')
}

/// A large array or object.
#[derive(Clone, Debug)]
pub struct Tree {
    chunks: Vec<Chunk>,
    /// The sum of `Chunk::size` over all chunks.
    chunk_sizes: usize,
    /// The sum of `Chunk::heap_bytes` over all chunks.
    chunk_bytes: usize,
    is_object: bool,
    names: Option<Box<NameIndex>>,
}

/// A hash table that maps the name of an object's member to the member's index.
#[derive(Clone, Debug, Default)]
struct NameIndex {
    table: HashTable<u32>,
    hasher: RandomState,
}

impl Tree {
    /// Builds a tree from the container at the start of `text`.
    pub(super) fn build(text: &[u8]) -> Arc<Tree> {
        let (is_object, mut packer, mut end) = (text[0] == b'{', Packer::new(), 0);
        while !matches!(text[end], b']' | b'}') {
            let start = text::label_end(text, end + 1, is_object);
            let label = &text[end + 1..start];
            let text_end = match text[start] {
                b'[' | b'{' => text::container_end(&text[..text.len().min(start + MAX_FLAT)], start),
                _ => Some(text::value_end(text, start)),
            };
            if let Some(text_end) = text_end {
                end = text_end;
                packer.push(Member { label, value: Node::Text(&text[start..end]) });
            } else {
                let child = Tree::build(&text[start..]);
                end = start + child.size();
                packer.push_tree(label, child);
            }
        }
        let chunks = packer.finish();
        let mut tree =
            Tree { chunks: Vec::with_capacity(chunks.len()), chunk_sizes: 0, chunk_bytes: 0, is_object, names: None };
        tree.replace_chunks(0..0, chunks);
        tree.index_names(0..tree.count());
        debug_assert_eq!(tree.size(), end + 1);
        Arc::new(tree)
    }

    pub(super) fn brackets(&self) -> &'static [u8; 2] {
        if self.is_object { b"{}" } else { b"[]" }
    }

    pub(super) fn size(&self) -> usize {
        (1 + self.chunk_sizes).max(2)
    }

    /// Returns whether the tree has shrunk enough to be stored as text again.
    pub(super) fn is_small(&self) -> bool {
        self.size() < MAX_FLAT / 2
    }

    pub(super) fn count(&self) -> usize {
        self.chunks.last().map_or(0, |chunk| chunk.indexes().end)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        let names =
            self.names.as_ref().map_or(0, |it| rounded(size_of::<NameIndex>()) + rounded(it.table.allocation_size()));
        rounded_arc(size_of::<Tree>()) + rounded(self.chunks.capacity() * size_of::<Chunk>()) + self.chunk_bytes + names
    }

    /// Returns the position in `chunks` of the chunk that contains the member at `index`.
    #[inline]
    fn chunk_of(&self, index: usize) -> usize {
        self.chunks.partition_point(|chunk| chunk.indexes().end <= index)
    }

    pub(super) fn member(&self, index: usize) -> Option<Member<'_>> {
        Some(self.chunks.get(self.chunk_of(index))?.member(index, self.is_object))
    }

    fn name(&self, index: usize) -> &[u8] {
        self.member(index).expect("the index is valid").name()
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<(usize, Member<'_>)> {
        let Some(names) = &self.names else {
            let mut members =
                self.chunks.iter().flat_map(|chunk| chunk.indexes().map(|index| (index, chunk.member(index, true))));
            return members.find(|(_, member)| member.name() == name);
        };
        let index =
            *names.table.find(names.hasher.hash_one(name), |index| self.name(*index as usize) == name)? as usize;
        Some((index, self.member(index)?))
    }

    pub(super) fn for_each_piece(&self, put: &mut impl FnMut(&[u8])) {
        put(&self.brackets()[..1]);
        for chunk in &self.chunks {
            if chunk.indexes().start > 0 {
                put(b",");
            }
            put(chunk.text());
            if let Some(child) = chunk.child() {
                child.for_each_piece(put);
            }
        }
        put(&self.brackets()[1..]);
    }

    /// Applies `edit` to the value at `address`. The edit must not replace this tree itself; the caller handles that case.
    pub(super) fn edit(&mut self, address: &[u32], edit: &Edit<'_>) {
        let Some((&index, rest)) = address.split_first() else {
            let (range, members) = match edit {
                Edit::Splice(range, members) => (range.clone(), members),
                Edit::Append(members) => (self.count()..self.count(), members),
                Edit::Replace(_) => unreachable!("the parent replaces a tree"),
            };
            self.unindex_names(range.clone(), members.len());
            self.splice(range.clone(), members);
            return self.index_names(range.start..range.start + members.len());
        };
        let (index, position) = (index as usize, self.chunk_of(index as usize));
        let chunk = &mut self.chunks[position];
        let Member { label, value } = chunk.member(index, self.is_object);
        match (value, rest, edit) {
            (Node::Text(text), ..) => {
                let (split, text) = (label.len(), text::edited(label, text, rest, edit));
                if !chunk.overwrite(index, &text) {
                    self.splice(
                        index..index + 1,
                        &[Member { label: &text[..split], value: Node::Text(&text[split..]) }],
                    );
                }
            }
            (Node::Tree(_), [], Edit::Replace(value)) => {
                let old = chunk.clone();
                self.splice(index..index + 1, &[Member { label: old.text(), value: *value }]);
            }
            (Node::Tree(_), ..) => {
                let child = chunk.child_mut().expect("the member is a tree");
                let (size, bytes) = (child.size(), child.heap_bytes());
                Arc::make_mut(child).edit(rest, edit);
                self.chunk_sizes = self.chunk_sizes - size + child.size();
                self.chunk_bytes = self.chunk_bytes - bytes + child.heap_bytes();
                if child.is_small() {
                    let old = chunk.clone();
                    self.splice(index..index + 1, &[old.member(index, self.is_object)]);
                }
            }
        }
    }

    /// Replaces a range of members, and repacks the chunks around it. Does not update the name index.
    fn splice(&mut self, range: Range<usize>, members: &[Member<'_>]) {
        let (mut first, mut end) =
            (self.chunk_of(range.start), self.chunks.partition_point(|it| it.indexes().start < range.end));
        // An insertion between two chunks repacks both, to use their free space. Other changes repack an adjacent chunk only if
        // it is small, so that small chunks do not accumulate.
        let limit = if first == end { CAPACITY } else { CAPACITY / 3 };
        first -= usize::from(first > 0 && self.chunks[first - 1].is_text_below(limit));
        end += usize::from(self.chunks.get(end).is_some_and(|chunk| chunk.is_text_below(limit)));
        let mut packer = Packer::new();
        self.chunks[first..end].iter().for_each(|chunk| packer.push_from(chunk, 0..range.start));
        members.iter().for_each(|member| packer.push(*member));
        self.chunks[first..end].iter().for_each(|chunk| packer.push_from(chunk, range.end..usize::MAX));
        self.replace_chunks(first..end, packer.finish());
    }

    fn replace_chunks(&mut self, range: Range<usize>, chunks: Vec<Chunk>) {
        let (start, added) = (range.start, chunks.len());
        self.chunk_sizes += chunks.iter().map(Chunk::size).sum::<usize>();
        self.chunk_bytes += chunks.iter().map(Chunk::heap_bytes).sum::<usize>();
        for old in self.chunks.splice(range, chunks) {
            self.chunk_sizes -= old.size();
            self.chunk_bytes -= old.heap_bytes();
        }
        let mut next = self.chunks[..start].last().map_or(0, |chunk| chunk.indexes().end);
        for (number, chunk) in self.chunks[start..].iter_mut().enumerate() {
            if number >= added && chunk.indexes().start == next {
                break;
            }
            chunk.set_first(next);
            next = chunk.indexes().end;
        }
        if self.chunks.len() < self.chunks.capacity() / 4 {
            self.chunks.shrink_to_fit();
        }
    }

    /// Updates the name index before the members in `range` are replaced by `added` new members.
    fn unindex_names(&mut self, range: Range<usize>, added: usize) {
        // A sparse index is dropped, and `index_names` rebuilds it.
        let Some(mut names) = self.names.take().filter(|names| names.table.len() > names.table.capacity() / 8) else {
            return;
        };
        for index in range.clone() {
            let entry = names.table.find_entry(names.hasher.hash_one(self.name(index)), |it| *it as usize == index);
            entry.expect("every member is indexed").remove();
        }
        if added != range.len() && range.end < self.count() {
            let later = names.table.iter_mut().filter(|index| **index as usize >= range.end);
            later.for_each(|index| *index = *index - range.len() as u32 + added as u32);
        }
        self.names = Some(names);
    }

    /// Adds new members to the name index, and creates or drops the index as needed.
    fn index_names(&mut self, range: Range<usize>) {
        let (mut names, range) = match self.names.take() {
            _ if !self.is_object || self.count() <= MAX_UNINDEXED => return,
            Some(names) => (names, range),
            None => (Box::default(), 0..self.count()),
        };
        let NameIndex { table, hasher } = &mut *names;
        let hash = |index: &u32| hasher.hash_one(self.name(*index as usize));
        table.reserve(range.len(), hash);
        range.for_each(|index| _ = table.insert_unique(hash(&(index as u32)), index as u32, hash));
        debug_assert_eq!(table.len(), self.count());
        self.names = Some(names);
    }

    /// Frees up to `budget` chunks, unless the tree is shared. Returns whether any remain.
    pub(super) fn release(tree: &mut Arc<Tree>, budget: &mut usize) -> bool {
        let Some(tree) = Arc::get_mut(tree) else { return false };
        while let Some(last) = tree.chunks.last_mut() {
            if *budget == 0 || last.child_mut().is_some_and(|child| Tree::release(child, budget)) {
                return true;
            }
            tree.chunks.pop();
            *budget = budget.saturating_sub(1);
        }
        false
    }

    /// Relocates the chunks that overlap `range`, a byte range of the tree's text.
    pub(super) fn defrag(tree: &mut Arc<Tree>, mut range: Range<usize>, relocator: &mut Relocator) {
        let Some(tree) = relocator.arc(tree) else { return };
        relocator.vec(&mut tree.chunks);
        if let Some(names) = &mut tree.names {
            relocator.boxed(names);
            relocator.table(&mut names.table);
        }
        for chunk in &mut tree.chunks {
            let size = chunk.size();
            if range.start < size {
                chunk.defrag(relocator);
                if let Some(child) = chunk.child_mut() {
                    Tree::defrag(child, range.clone(), relocator);
                }
            }
            if range.end <= size {
                break;
            }
            range = range.start.saturating_sub(size)..range.end - size;
        }
    }
}

/// A cursor for writing a tree's text incrementally. For each tree that it has entered, it holds the number of chunks written so
/// far. The tree must not change while the cursor is in use.
#[derive(Default)]
pub struct Cursor(Vec<usize>);

impl Cursor {
    /// Appends the next chunk or bracket to `out`. Returns false after the last one.
    pub fn write_next(&mut self, root: &Tree, out: &mut Vec<u8>) -> bool {
        let Some((next, outer)) = self.0.split_last_mut() else {
            out.push(root.brackets()[0]);
            self.0.push(0);
            return true;
        };
        let tree =
            outer.iter().fold(root, |tree, next| tree.chunks[next - 1].child().expect("an entered chunk has a child"));
        let Some(chunk) = tree.chunks.get(*next) else {
            out.push(tree.brackets()[1]);
            self.0.pop();
            return !self.0.is_empty();
        };
        out.extend((*next > 0).then_some(b','));
        out.extend_from_slice(chunk.text());
        *next += 1;
        if let Some(child) = chunk.child() {
            out.push(child.brackets()[0]);
            self.0.push(0);
        }
        true
    }
}
