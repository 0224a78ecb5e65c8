//! JSON documents, stored as minified text.
//!
//! A small document is one string. In a large one, each array or object above 1 KiB is a *tree*: a list of chunks. Each chunk
//! holds the text of consecutive members, packed numbers or one nested tree. Reading a whole document copies its chunks, and reading
//! or changing a field touches one chunk. Snapshots share the chunks.
//!
//! All stored text is *canonical*, as [`parse`] writes it: valid, without whitespace or duplicate names, and with one spelling
//! for each string and number. Scanning it therefore needs no checks, and equal strings have equal bytes.

pub mod cbor;
#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod checks;
mod long;
pub mod parse;
pub mod path;
mod pattern;
pub mod print;
pub mod scalar;
pub mod select;
mod text;
mod tree;

#[cfg(test)]
mod tests;

use coreslot_base::heap::{Defrag, Relocator, rounded};
use coreslot_base::pages::Draining;
use std::ops::Range;
use std::sync::Arc;
pub(crate) use tree::Cursor;
use tree::Tree;

/// The maximum nesting depth of arrays and objects. Source: Valkey's `json.max-path-limit`. Redis allows one level less.
pub const MAX_DEPTH: usize = 128;
/// The maximum size to which commands can grow a document, in bytes of minified text. It also limits the size of a reply.
pub const MAX_SIZE: usize = 2 << 30;

/// A JSON document.
#[derive(Clone, Debug, Default)]
pub struct Json(Root);

#[derive(Clone, Debug)]
enum Root {
    /// A long string is followed by a trailer (`long`).
    Text(Box<[u8]>),
    Tree(Arc<Tree>),
}

impl Default for Root {
    fn default() -> Root {
        Root::Text(Box::default())
    }
}

/// A reference to a JSON value.
#[derive(Clone, Copy, Debug)]
pub enum Node<'a> {
    /// A value stored as canonical text.
    Text(&'a [u8]),
    /// A large array or object.
    Tree(&'a Arc<Tree>),
    /// An element of a packed array.
    Number(scalar::Number),
}

/// An element of an array, or a member of an object.
#[derive(Clone, Copy, Debug)]
pub struct Member<'a> {
    /// The canonical text that precedes the value: `"name":`, or nothing in an array.
    pub label: &'a [u8],
    /// The value.
    pub value: Node<'a>,
}

/// A change to one value.
#[derive(Clone)]
pub enum Edit<'a> {
    /// Replaces the value.
    Replace(Node<'a>),
    /// Replaces a range of the members of an array or object. The names in an object must stay unique.
    Splice(Range<usize>, &'a [Member<'a>]),
    /// Appends members to an array or object. Unlike `Splice`, it does not scan the existing members to find the position.
    Append(&'a [Member<'a>]),
    /// Removes the members at these indexes, which must be strictly descending.
    Remove(&'a [usize]),
}

impl<'a> Member<'a> {
    /// Creates an array element: a member with an empty label.
    pub fn element(value: Node<'a>) -> Member<'a> {
        Member { label: b"", value }
    }

    /// Returns the name of an object's member, escaped and without quotes.
    pub fn name(self) -> &'a [u8] {
        &self.label[1..self.label.len() - 2]
    }

    fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.label);
        self.value.write(out);
    }
}

impl<'a> Node<'a> {
    /// Returns the first byte of the value's text, which determines its type. For a packed number, it is always `0`.
    #[inline]
    pub fn first_byte(self) -> u8 {
        match self {
            Node::Text(text) => text[0],
            Node::Number(_) => b'0',
            Node::Tree(tree) => tree.brackets()[0],
        }
    }

    /// Returns whether the value is an array.
    pub fn is_array(self) -> bool {
        self.first_byte() == b'['
    }

    /// Returns whether the value is an object.
    pub fn is_object(self) -> bool {
        self.first_byte() == b'{'
    }

    /// Returns whether the value is an array or an object.
    pub fn is_container(self) -> bool {
        self.is_array() || self.is_object()
    }

    /// Returns the length of the value's text in bytes. O(1).
    pub fn size(self) -> usize {
        match self {
            Node::Text(text) => text.len(),
            Node::Number(number) => number.with_text(<[u8]>::len),
            Node::Tree(tree) => tree.size(),
        }
    }

    /// Returns the number of members. A scalar has none.
    pub fn count(self) -> usize {
        match self {
            Node::Text(text) if self.is_container() && text.len() > 2 => text::commas(text) + 1,
            Node::Text(_) | Node::Number(_) => 0,
            Node::Tree(tree) => tree.count(),
        }
    }

    /// Iterates over the members in `range`, which may extend past the end.
    pub fn range(self, range: Range<usize>) -> impl Iterator<Item = Member<'a>> {
        let mut flat = text::members(if let Node::Text(text) = self { text } else { b"[]" }).skip(range.start);
        let mut reader = if let Node::Tree(tree) = self { Some(tree.reader()) } else { None };
        range.map_while(move |index| reader.as_mut().map_or_else(|| flat.next(), |read| read(index)))
    }

    /// Iterates over all members.
    pub fn members(self) -> impl Iterator<Item = Member<'a>> {
        self.range(0..usize::MAX)
    }

    /// Returns the member at `index`.
    pub fn member(self, index: usize) -> Option<Member<'a>> {
        match self {
            Node::Text(text) => text::members(text).nth(index),
            Node::Number(_) => None,
            Node::Tree(tree) => tree.member(index),
        }
    }

    /// Returns the index and value of an object's member, given its escaped name.
    pub fn find(self, name: &[u8]) -> Option<(usize, Node<'a>)> {
        let (index, member) = match self {
            _ if !self.is_object() => None,
            Node::Number(_) => None,
            Node::Text(text) => text::members(text).enumerate().find(|(_, member)| member.name() == name),
            Node::Tree(tree) => tree.find(name),
        }?;
        Some((index, member.value))
    }

    /// Returns the descendant at `address`. An address lists the index of the member to enter at each nesting level.
    pub fn at(self, address: &[u32]) -> Option<Node<'a>> {
        address.iter().try_fold(self, |node, index| Some(node.member(*index as usize)?.value))
    }

    /// Passes the value's text to `put`, as one or more consecutive slices.
    pub fn for_each_piece(self, put: &mut impl FnMut(&[u8])) {
        match self {
            Node::Text(text) => put(text),
            Node::Number(number) => number.with_text(put),
            Node::Tree(tree) => tree.for_each_piece(put),
        }
    }

    /// Appends the value's text to `out`.
    pub fn write(self, out: &mut Vec<u8>) {
        if let Node::Tree(tree) = self {
            out.reserve(tree.size());
        }
        self.for_each_piece(&mut |piece| out.extend_from_slice(piece));
    }

    /// Returns a copy of the value's text.
    pub fn to_text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.write(&mut text);
        text
    }

    /// Compares two values, ignoring the order of object members. An integer does not equal a float.
    pub fn equals(self, other: Node<'_>) -> bool {
        match (self, other) {
            (Node::Number(number), other) | (other, Node::Number(number)) => {
                other.as_number() == Some(number) && number.with_text(|text| other.equals(Node::Text(text)))
            }
            _ if self.size() != other.size() || self.first_byte() != other.first_byte() => false,
            (Node::Text(text), Node::Text(other)) if text == other => true,
            // If all members match and the sizes are equal, `other` has no additional members.
            _ if self.is_object() => self
                .members()
                .all(|member| other.find(member.name()).is_some_and(|(_, value)| value.equals(member.value))),
            _ => {
                self.is_array() && self.members().zip(other.members()).all(|(one, other)| one.value.equals(other.value))
            }
        }
    }
}

impl Json {
    /// Creates a document from a value.
    pub fn new(value: Node<'_>) -> Json {
        Json(match value {
            Node::Text(text) if tree::is_large(text) => Root::Tree(Tree::build(text)),
            Node::Text(text) => Root::Text(match long::trailer(text) {
                Some(trailer) => [text, &trailer].concat().into(),
                None => text.into(),
            }),
            Node::Number(_) => Root::Text(value.to_text().into()),
            Node::Tree(tree) if tree.is_small() => Root::Text(value.to_text().into()),
            Node::Tree(tree) => Root::Tree(tree.clone()),
        })
    }

    /// Parses a document. A huge input, and then its canonical text, are freed while they are read.
    pub(crate) fn load(input: Vec<u8>) -> Result<Json, serde_json::Error> {
        const HUGE: usize = 4 << 20;
        if input.len() < HUGE {
            return parse::parse(&input, None).map(|parsed| Json::new(parsed.node()));
        }
        let mut text = parse::parse_draining(input)?;
        Ok(Json(if tree::is_large(&text) {
            Root::Tree(Tree::build_at(&mut Draining::new(text), 0))
        } else {
            if let Some(trailer) = long::trailer(&text) {
                text.reserve_exact(trailer.len());
                text.extend(trailer);
            }
            Root::Text(text.into())
        }))
    }

    /// Returns the whole document.
    #[inline]
    pub fn root(&self) -> Node<'_> {
        match &self.0 {
            Root::Text(text) => Node::Text(long::split(text).0),
            Root::Tree(tree) => Node::Tree(tree),
        }
    }

    /// Returns the [`Node::string_len`] of `value`, which must be the value at `address`. Does not read a long string.
    #[doc(hidden)]
    pub fn string_len_at(&self, address: &[u32], value: Node<'_>) -> Option<usize> {
        if value.first_byte() != b'"' || !long::is_long(value.size()) {
            return value.string_len();
        }
        let overhead = match (&self.0, address.split_last()) {
            (Root::Text(text), None) => long::split(text).1,
            (Root::Tree(_), Some((index, parent))) => match self.root().at(parent) {
                Some(Node::Tree(tree)) => tree.escape_overhead(*index as usize),
                _ => None,
            },
            _ => None,
        };
        Some(value.size() - 2 - overhead.expect("a long string has a trailer"))
    }

    /// Changes the value at `address`, which must exist. The caller must enforce `MAX_DEPTH` and `MAX_SIZE`.
    pub fn edit(&mut self, address: &[u32], edit: &Edit<'_>) {
        match (&mut self.0, address, edit) {
            (_, [], Edit::Replace(value)) => *self = Json::new(*value),
            (Root::Text(text), ..) => *self = Json::new(Node::Text(&text::edited(b"", text, address, edit))),
            (Root::Tree(tree), ..) => {
                Arc::make_mut(tree).edit(address, edit);
                if tree.is_small() {
                    *self = Json::new(self.root());
                }
            }
        }
    }

    /// Removes a member of the container at `address`, and moves the last member into its place.
    pub fn swap_remove(&mut self, address: &[u32], index: usize) {
        let container = self.root().at(address).expect("the address is valid");
        let last = container.count() - 1;
        let moved = container.member(last).filter(|_| index < last).map(|it| (it.label.to_vec(), Json::new(it.value)));
        self.edit(address, &Edit::Splice(last..last + 1, &[]));
        if let Some((label, value)) = &moved {
            self.edit(address, &Edit::Splice(index..index + 1, &[Member { label, value: value.root() }]));
        }
    }

    /// Applies a merge patch (RFC 7396) to the value at `address`.
    pub fn merge(&mut self, address: &[u32], patch: Node<'_>) {
        if !patch.is_object() {
            return self.edit(address, &Edit::Replace(patch));
        }
        if !self.root().at(address).is_some_and(Node::is_object) {
            self.edit(address, &Edit::Replace(Node::Text(b"{}")));
        }
        for member in patch.members() {
            let object = self.root().at(address).expect("the address is valid");
            let index = match (object.find(member.name()), member.value.first_byte()) {
                (None, b'n') => continue,
                (Some((index, _)), b'n') => {
                    self.swap_remove(address, index);
                    continue;
                }
                (Some((index, _)), _) => index,
                (None, _) => {
                    let end = object.count();
                    self.edit(address, &Edit::Append(&[Member { value: Node::Text(b"{}"), ..member }]));
                    end
                }
            };
            self.merge(&[address, &[index as u32]].concat(), member.value);
        }
    }

    /// Returns the heap usage in bytes. O(1).
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Root::Text(text) => rounded(text.len()),
            Root::Tree(tree) => tree.heap_bytes(),
        }
    }

    /// Frees about `budget` chunks, skipping trees that are shared with a clone. Returns whether any chunks remain to be freed.
    /// After the first call, the document may only be released further or dropped.
    pub fn release(&mut self, mut budget: usize) -> bool {
        match &mut self.0 {
            Root::Text(_) => false,
            Root::Tree(tree) => Tree::release(tree, &mut budget),
        }
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Json) -> bool {
        self.root().to_text() == other.root().to_text()
    }
}

impl Defrag for Json {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        match &mut self.0 {
            Root::Text(text) => text.defrag(part, relocator),
            Root::Tree(tree) => {
                // Each call defragments one range of the heap bytes. Finding that range takes time linear in the number of chunks,
                // so a huge document uses longer ranges to limit the number of calls.
                let length = (tree.heap_bytes() / 1024).max(32 * 1024);
                Tree::defrag(tree, part * length..(part + 1) * length, relocator);
                (part + 1) * length < tree.heap_bytes()
            }
        }
    }
}
