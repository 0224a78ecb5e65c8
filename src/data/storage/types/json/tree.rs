//! A large array or object, as a list of chunks.

mod chunk;
mod names;
mod numbers;

use super::{Edit, Member, Node, text};
use chunk::{CAPACITY, Chunk, Packer};
use coreslot_base::heap::{Relocator, rounded, rounded_arc};
use coreslot_base::pages::Draining;
use coreslot_base::shared_vec::SharedVec;
use names::NameIndex;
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

/// A large array or object. Clones share their chunks and their index.
#[derive(Clone, Debug)]
pub struct Tree {
    chunks: SharedVec<Chunk>,
    /// The length of the members' text, with one separator for each.
    chunk_sizes: usize,
    /// The sum of `Chunk::heap_bytes` over all chunks.
    chunk_bytes: usize,
    is_object: bool,
    names: Option<Arc<NameIndex>>,
}

/// Canonical text, which a tree is built from in one pass.
pub(super) trait Source {
    fn text(&self) -> &[u8];
    /// Reports that the text before `position` is no longer needed.
    fn consumed(&mut self, _position: usize) {}
}

impl Source for &[u8] {
    fn text(&self) -> &[u8] {
        self
    }
}

impl Source for Draining {
    fn text(&self) -> &[u8] {
        self.bytes()
    }

    fn consumed(&mut self, position: usize) {
        self.advance_to(position);
    }
}

impl Tree {
    /// Builds a tree from the container at the start of `text`.
    pub(super) fn build(mut text: &[u8]) -> Arc<Tree> {
        Tree::build_at(&mut text, 0)
    }

    pub(super) fn build_at(source: &mut impl Source, origin: usize) -> Arc<Tree> {
        let (is_object, mut packer, mut end) = (source.text()[origin] == b'{', Packer::new(), origin);
        while let text = source.text()
            && !matches!(text[end], b']' | b'}')
        {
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
                let (label, child) = (label.to_vec(), Tree::build_at(source, start));
                end = start + child.size();
                packer.push_tree(&label, child);
            }
            source.consumed(end);
        }
        let mut tree =
            Tree { chunks: SharedVec::default(), chunk_sizes: end - origin, chunk_bytes: 0, is_object, names: None };
        tree.replace_chunks(0..0, packer.finish());
        tree.index_names(0..tree.count());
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
        let list = rounded_arc(32) + rounded(self.chunks.len().max(4) * size_of::<Chunk>());
        rounded_arc(size_of::<Tree>()) + list + self.chunk_bytes + self.names.as_ref().map_or(0, |it| it.heap_bytes())
    }

    fn chunk(&self, position: usize) -> &Chunk {
        self.chunks.get(position).expect("the position is valid")
    }

    /// Returns the position in `chunks` of the chunk that contains the member at `index`.
    #[inline]
    fn chunk_of(&self, index: usize) -> usize {
        self.chunks.partition_point(|chunk| chunk.indexes().end <= index)
    }

    pub(super) fn member(&self, index: usize) -> Option<Member<'_>> {
        self.reader()(index)
    }

    /// Returns a function that finds members, and is fastest for consecutive ones.
    #[inline]
    pub(super) fn reader<'t>(&'t self) -> impl FnMut(usize) -> Option<Member<'t>> {
        let mut last: Option<&Chunk> = None;
        move |index| {
            let has_member = |chunk: &&Chunk| chunk.indexes().contains(&index);
            last = last
                .filter(has_member)
                .or_else(|| self.chunks.last_before(|chunk| chunk.indexes().start <= index).filter(has_member));
            Some(last?.member(index, self.is_object))
        }
    }

    /// Returns the `text::escape_overhead` of the value at `index`, if its chunk records that.
    pub(super) fn escape_overhead(&self, index: usize) -> Option<usize> {
        let chunk = self.chunk(self.chunk_of(index));
        Some(chunk.escape_overhead()? - text::escape_overhead(chunk.member(index, self.is_object).label))
    }

    fn name(&self, index: usize) -> &[u8] {
        self.member(index).expect("the index is valid").name()
    }

    pub(super) fn find(&self, name: &[u8]) -> Option<(usize, Member<'_>)> {
        let Some(names) = &self.names else {
            return (0..).map_while(self.reader()).enumerate().find(|(_, member)| member.name() == name);
        };
        let index = names.find(name, |index| self.name(index))?;
        Some((index, self.member(index)?))
    }

    pub(super) fn for_each_piece(&self, put: &mut impl FnMut(&[u8])) {
        put(&self.brackets()[..1]);
        for chunk in self.chunks.range(0..self.chunks.len()) {
            if chunk.indexes().start > 0 {
                put(b",");
            }
            chunk.put_text(put);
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
                Edit::Remove(indexes) => return self.remove(indexes),
                Edit::Replace(_) => unreachable!("the parent replaces a tree"),
            };
            self.unindex_names(range.clone(), members.len());
            self.splice(range.clone(), members);
            return self.index_names(range.start..range.start + members.len());
        };
        let (index, position) = (index as usize, self.chunk_of(index as usize));
        let chunk = self.chunks.get_mut(position).expect("the address is valid");
        let Member { label, value } = chunk.member(index, self.is_object);
        match (value, rest, edit) {
            (Node::Number(old), [], Edit::Replace(new)) => match chunk.overwrite_number(index, *new) {
                true => self.chunk_sizes = self.chunk_sizes + new.size() - Node::Number(old).size(),
                false => self.splice(index..index + 1, &[Member::element(*new)]),
            },
            (Node::Number(_), ..) => unreachable!("a number has no members"),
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

    /// Removes the members at `indexes`, which must be strictly descending.
    fn remove(&mut self, indexes: &[usize]) {
        let runs = indexes.chunk_by(|one, next| *one == next + 1);
        let end = runs.fold(0, |_, run| self.repack(run[run.len() - 1]..run[0] + 1, &[]));
        self.renumber(end);
        self.names = None;
        self.index_names(0..0);
    }

    /// Replaces a range of members. Does not update the name index.
    fn splice(&mut self, range: Range<usize>, members: &[Member<'_>]) {
        let end = self.repack(range.clone(), members);
        if range.len() != members.len() {
            self.renumber(end);
        }
    }

    /// Replaces a range of members, and repacks the chunks around it. Returns the position of the first later chunk. The later
    /// chunks keep their old indexes.
    fn repack(&mut self, range: Range<usize>, members: &[Member<'_>]) -> usize {
        let (mut first, mut end) =
            (self.chunk_of(range.start), self.chunks.partition_point(|it| it.indexes().start < range.end));
        // An insertion between two chunks repacks both, to use their free space. Other changes repack an adjacent chunk only if
        // it is small, so that small chunks do not accumulate.
        let limit = if first == end { CAPACITY } else { CAPACITY / 3 };
        first -= usize::from(first > 0 && self.chunk(first - 1).is_leaf_below(limit));
        end += usize::from(self.chunks.get(end).is_some_and(|chunk| chunk.is_leaf_below(limit)));
        let mut packer = Packer::new();
        self.chunks.range(first..end).for_each(|chunk| packer.push_from(chunk, 0..range.start));
        members.iter().for_each(|member| packer.push(*member));
        self.chunks.range(first..end).for_each(|chunk| packer.push_from(chunk, range.end..usize::MAX));
        self.chunk_sizes += members.iter().map(|member| member.label.len() + member.value.size() + 1).sum::<usize>();
        self.chunk_sizes -= self.chunks.range(first..end).map(|chunk| chunk.size_of(range.clone())).sum::<usize>();
        self.replace_chunks(first..end, packer.finish())
    }

    /// Returns the position after the new chunks.
    fn replace_chunks(&mut self, range: Range<usize>, chunks: Vec<Chunk>) -> usize {
        let (mut next, end) = (self.members_before(range.start), range.start + chunks.len());
        self.chunk_bytes += chunks.iter().map(Chunk::heap_bytes).sum::<usize>();
        self.chunk_bytes -= self.chunks.range(range.clone()).map(Chunk::heap_bytes).sum::<usize>();
        for (position, mut chunk) in (range.start..).zip(chunks) {
            chunk.set_first(next);
            next = chunk.indexes().end;
            match position < range.end {
                true => *self.chunks.get_mut(position).expect("the range is valid") = chunk,
                false => self.chunks.insert(position, chunk),
            }
        }
        (end..range.end).rev().for_each(|position| drop(self.chunks.remove(position)));
        end
    }

    fn members_before(&self, position: usize) -> usize {
        position.checked_sub(1).map_or(0, |before| self.chunk(before).indexes().end)
    }

    /// Corrects the indexes of the chunks from `position` on.
    fn renumber(&mut self, position: usize) {
        let mut next = self.members_before(position);
        self.chunks.update_from(position, &mut |chunk| {
            chunk.set_first(next);
            next = chunk.indexes().end;
        });
    }

    /// Updates the name index before the members in `range` are replaced by `added` new members.
    fn unindex_names(&mut self, range: Range<usize>, added: usize) {
        // An index of the wrong size is dropped, and `index_names` rebuilds it.
        let Some(mut shared) = self.names.take().filter(|names| names.suits(self.count())) else { return };
        let names = Arc::make_mut(&mut shared);
        range.clone().for_each(|index| names.remove(self.name(index), index));
        if added != range.len() && range.end < self.count() {
            names.shift(range.end as u32, (range.start + added) as u32);
        }
        self.names = Some(shared);
    }

    /// Adds new members to the name index, and creates or drops the index as needed.
    fn index_names(&mut self, range: Range<usize>) {
        let (mut shared, range) = match self.names.take() {
            _ if !self.is_object || self.count() <= MAX_UNINDEXED => return,
            Some(names) => (names, range),
            None => (Arc::new(NameIndex::with_capacity(self.count())), 0..self.count()),
        };
        let names = Arc::make_mut(&mut shared);
        for (index, member) in range.clone().zip(range.map_while(self.reader())) {
            names.insert(member.name(), index, |other| self.name(other));
        }
        self.names = Some(shared);
    }

    /// Frees up to `budget` chunks that no clone shares. Returns whether any remain.
    pub(super) fn release(tree: &mut Arc<Tree>, budget: &mut usize) -> bool {
        let shrink =
            |chunk: &mut Chunk, budget: &mut usize| chunk.child_mut().is_some_and(|child| Tree::release(child, budget));
        Arc::get_mut(tree).is_some_and(|tree| tree.chunks.release(budget, &shrink))
    }

    /// Relocates the chunks that overlap `range`, a range of the tree's heap bytes.
    pub(super) fn defrag(tree: &mut Arc<Tree>, range: Range<usize>, relocator: &mut Relocator) {
        let Some(tree) = relocator.arc(tree) else { return };
        if range.start == 0
            && let Some(names) = tree.names.as_mut().and_then(|names| relocator.arc(names))
        {
            names.defrag(relocator);
        }
        let spans = tree
            .chunks
            .range(0..tree.chunks.len())
            .scan(0, |end, chunk| Some(std::mem::replace(end, *end + chunk.heap_bytes())..*end));
        let spans =
            spans.take_while(|span| span.start < range.end).enumerate().filter(|(_, span)| span.end > range.start);
        for (position, span) in Vec::from_iter(spans) {
            let Some(chunk) = tree.chunks.defrag_path(position, relocator) else { continue };
            chunk.defrag(relocator);
            if let Some(child) = chunk.child_mut() {
                Tree::defrag(child, range.start.saturating_sub(span.start)..range.end - span.start, relocator);
            }
        }
    }
}

/// A cursor for writing a tree's text incrementally. For each tree that it has entered, it holds the number of chunks written so
/// far. The tree must not change while the cursor is in use.
#[derive(Clone, Default)]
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
            outer.iter().fold(root, |tree, next| tree.chunk(next - 1).child().expect("an entered chunk has a child"));
        let Some(chunk) = tree.chunks.get(*next) else {
            out.push(tree.brackets()[1]);
            self.0.pop();
            return !self.0.is_empty();
        };
        out.extend((*next > 0).then_some(b','));
        chunk.put_text(&mut |text| out.extend_from_slice(text));
        *next += 1;
        if let Some(child) = chunk.child() {
            out.push(child.brackets()[0]);
            self.0.push(0);
        }
        true
    }
}
