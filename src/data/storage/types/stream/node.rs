//! A stream node: a few dozen entries in one listpack, in Redis's in-memory and RDB format (`t_stream.c`). The listpack starts
//! with a *head*, which Redis calls the master entry.
//!
//! ```text
//! head   live entry count, deleted entry count, number of fields, field names ..., 0
//! entry  flags, ms and seq as deltas from the node's ID, [number of fields, name, value ...] or only the values if the
//!        names match the head's (SAME_FIELDS), number of listpack elements in this entry
//! ```

use super::Id;
use crate::types::listpack::{Entry, Listpack, Place};
use coreslot_base::heap::{Defrag, Relocator};

/// Entry flag: the entry is deleted.
const DELETED: i64 = 1;
/// Entry flag: the entry has the same field names as the head, so it stores only its values.
const SAME_FIELDS: i64 = 2;

/// The entries of a node.
#[derive(Clone, Debug, PartialEq)]
pub struct Node(Listpack);

/// One entry of a node.
#[derive(Clone, Copy)]
pub struct View<'n> {
    node: &'n Node,
    /// The entry's ID.
    pub id: Id,
    flags: Place,
    deleted: bool,
    same: bool,
    first: Option<Place>,
    /// The number of fields.
    pub fields: usize,
}

impl Node {
    /// Creates an empty node whose head has the field names of `pairs`.
    pub fn new(pairs: &[&[u8]]) -> Node {
        let mut pack = Listpack::new();
        pack.push_back_int(0);
        pack.push_back_int(0);
        pack.push_back_int(pairs.len() as i64 / 2);
        pairs.iter().step_by(2).for_each(|name| pack.push_back(name));
        pack.push_back_int(0);
        Node(pack)
    }

    /// Validates a deserialized listpack as a node with the ID `key`. Returns `None` if it is malformed.
    pub fn from_listpack(pack: Listpack, key: Id) -> Option<Node> {
        let node = Node(pack);
        node.is_valid(key).then_some(node)
    }

    /// Returns the underlying listpack, for serialization.
    pub fn listpack(&self) -> &Listpack {
        &self.0
    }

    /// Returns the heap usage in bytes.
    pub fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    /// Sets the capacity to `bytes`, or to the current size if that is larger.
    pub fn set_room(&mut self, bytes: usize) {
        self.0.set_room(bytes);
    }

    /// Returns the number of live entries.
    pub fn live(&self) -> usize {
        self.number_at(0).max(0) as usize
    }

    /// Returns the number of entries, including deleted ones.
    pub fn all(&self) -> usize {
        self.live() + self.number_at(1).max(0) as usize
    }

    #[inline]
    fn number_at(&self, index: usize) -> i64 {
        self.0.iter().nth(index).and_then(Entry::as_int).unwrap_or(0)
    }

    fn set_number(&mut self, index: i64, value: i64) {
        if let Some(place) = self.0.seek(index) {
            self.0.replace_int(place, value);
        }
    }

    /// Appends an entry. `key` is the node's ID.
    pub fn push(&mut self, key: Id, id: Id, pairs: &[&[u8]]) {
        let same = self.has_names(pairs);
        let fields = pairs.len() as i64 / 2;
        let flags = if same { SAME_FIELDS } else { 0 };
        self.0.push_back_ints([flags, id.ms.wrapping_sub(key.ms) as i64, id.seq.wrapping_sub(key.seq) as i64]);
        if same {
            pairs.iter().skip(1).step_by(2).for_each(|value| self.0.push_back(value));
            self.0.push_back_int(fields + 3);
        } else {
            self.0.push_back_int(fields);
            pairs.iter().for_each(|text| self.0.push_back(text));
            self.0.push_back_int(fields * 2 + 4);
        }
        self.set_number(0, self.live() as i64 + 1);
    }

    /// Returns whether the field names of `pairs` match the head's.
    fn has_names(&self, pairs: &[&[u8]]) -> bool {
        let fields = pairs.len() / 2;
        if self.number_at(2) != fields as i64 {
            return false;
        }
        let mut place = self.0.seek(3);
        pairs.iter().step_by(2).all(|name| {
            let Some(at) = place else { return false };
            place = self.0.next(at);
            self.0.get(at).is(name)
        })
    }

    /// Iterates over the live entries in order. `key` is the node's ID.
    pub fn entries(&self, key: Id) -> impl Iterator<Item = View<'_>> {
        self.walk(key).filter(|view| !view.deleted)
    }

    /// Iterates over the live entries in reverse. The element count at the end of each entry locates the entry's start. The 0 at
    /// the end of the head stops the iteration.
    pub fn entries_backwards(&self, key: Id) -> impl Iterator<Item = View<'_>> {
        let (pack, names) = (&self.0, self.number_at(2).max(0) as usize);
        let mut end = pack.last();
        let views = std::iter::from_fn(move || {
            let elements = pack.get(end?).as_int().filter(|elements| *elements > 0)?;
            let flags = (0..elements).try_fold(end?, |place, _| pack.prev(place))?;
            end = pack.prev(flags);
            Walk { node: self, key, names, place: Some(flags) }.next()
        });
        views.filter(|view| !view.deleted)
    }

    /// Returns whether all entries, including deleted ones, have IDs below `id`. `key` is the node's ID.
    pub fn ends_before(&self, key: Id, id: Id) -> bool {
        self.walk(key).all(|view| view.id < id)
    }

    fn walk(&self, key: Id) -> Walk<'_> {
        let names = self.number_at(2).max(0);
        Walk { node: self, key, names: names as usize, place: self.0.seek(4 + names) }
    }

    /// Marks an entry as deleted. Returns whether it existed.
    pub fn delete(&mut self, key: Id, id: Id) -> bool {
        let Some(view) = self.entries(key).find(|view| view.id == id) else { return false };
        let (flags, flag_bits) = (view.flags, if view.same { SAME_FIELDS | DELETED } else { DELETED });
        self.0.replace_int(flags, flag_bits);
        let (count, deleted) = (self.live() as i64 - 1, self.number_at(1) + 1);
        self.set_number(0, count);
        self.set_number(1, deleted);
        true
    }

    /// Checks the structure, ID order and counts of an untrusted node.
    fn is_valid(&self, key: Id) -> bool {
        let names = self.number_at(2);
        let (count, deleted) = (self.number_at(0), self.number_at(1));
        if names < 0 || count < 0 || deleted < 0 || names as usize > self.0.len() {
            return false;
        }
        let Some(end) = self.0.seek(3 + names) else { return false };
        if self.0.get(end).as_int() != Some(0) {
            return false;
        }
        let (mut live_seen, mut deleted_seen, mut last) = (0, 0, None);
        let mut walk = self.walk(key);
        for view in walk.by_ref() {
            let is_later = last.is_none_or(|last| view.id > last);
            if !is_later || view.id < key {
                return false;
            }
            last = Some(view.id);
            if view.deleted { deleted_seen += 1 } else { live_seen += 1 }
        }
        walk.place.is_none() && (live_seen, deleted_seen) == (count, deleted)
    }
}

struct Walk<'n> {
    node: &'n Node,
    key: Id,
    names: usize,
    place: Option<Place>,
}

impl<'n> Iterator for Walk<'n> {
    type Item = View<'n>;

    /// Returns the next entry. At a malformed entry, returns `None` and leaves `place` set, so that `is_valid` can distinguish
    /// this from the end of the node.
    fn next(&mut self) -> Option<View<'n>> {
        let pack = &self.node.0;
        let flags = self.place?;
        let flag_bits = pack.get(flags).as_int()?;
        let ms = pack.next(flags)?;
        let seq = pack.next(ms)?;
        let id = Id {
            ms: self.key.ms.wrapping_add(pack.get(ms).as_int()? as u64),
            seq: self.key.seq.wrapping_add(pack.get(seq).as_int()? as u64),
        };
        let same = flag_bits & SAME_FIELDS != 0;
        let mut at = pack.next(seq)?;
        let (fields, elements) = if same {
            (self.names, self.names + 3)
        } else {
            let fields = usize::try_from(pack.get(at).as_int()?).ok().filter(|fields| *fields <= pack.len())?;
            at = pack.next(at)?;
            (fields, fields * 2 + 4)
        };
        let first = at;
        for _ in 0..if same { fields } else { fields * 2 } {
            at = pack.next(at)?;
        }
        if pack.get(at).as_int()? != elements as i64 {
            return None;
        }
        self.place = pack.next(at);
        Some(View { node: self.node, id, flags, deleted: flag_bits & DELETED != 0, same, first: Some(first), fields })
    }
}

impl<'n> View<'n> {
    /// Iterates over alternating field names and values.
    pub fn texts(&self) -> impl Iterator<Item = Entry<'n>> + use<'n> {
        let pack = &self.node.0;
        let mut name = if self.same { pack.seek(3) } else { None };
        let mut place = self.first;
        let (same, count) = (self.same, self.fields * 2);
        (0..count).map_while(move |index| {
            let from = if same && index % 2 == 0 { &mut name } else { &mut place };
            let at = (*from)?;
            *from = pack.next(at);
            Some(pack.get(at))
        })
    }
}

impl Defrag for Node {
    fn defrag(&mut self, part: usize, relocator: &mut Relocator) -> bool {
        self.0.defrag(part, relocator)
    }
}
