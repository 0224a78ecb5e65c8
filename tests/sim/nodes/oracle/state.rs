//! A summary of a node's whole data that does not depend on encodings: values, key and field TTLs, consumer groups, and the
//! *catalogue*: the source of each function library, and the command that creates each search index or alias.
//!
//! It leaves out what each copy takes from its own clock: access times, delivery times, and the idempotent IDs of streams.

use super::definitions;
use coreslot::base::ids::Db;
use coreslot::data::store::{Handle, Store, Stores};
use coreslot::data::types::list::End;
use coreslot::data::types::listpack;
use coreslot::data::types::stream::{Id, Stream};
use coreslot::data::types::value::Value;
use coreslot::slot::Slot;
use coreslot::slot::set::SlotSet;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    Key(u32, Arc<str>),
    Library(Arc<str>),
    /// The command and the name of an index or alias.
    Definition(Arc<str>),
}

impl Name {
    pub fn key(db: Db, key: &[u8]) -> Name {
        Name::Key(db.0, String::from_utf8_lossy(key).into())
    }

    pub fn in_catalogue(entry: &[u8]) -> Name {
        let text = str::from_utf8(entry).expect("the catalogue is text");
        if definitions::is_definition(entry) {
            return Name::Definition(Vec::from_iter(text.split(' ').take(2)).join(" ").into());
        }
        Name::Library(text.split(['=', '\n']).nth(1).expect("a library has a name").into())
    }
}

/// The summary of a key or an entry of the catalogue. The parts are hashed separately, so that a report shows which one differs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub kind: &'static str,
    /// `None` in the catalogue.
    pub slot: Option<Slot>,
    pub deadline: Option<u64>,
    /// A hash, except that a string of digits is its own number.
    pub value: u64,
    /// The field TTLs of a hash, or the counters of a stream.
    metadata: u64,
    groups: u64,
    pending: u64,
}

fn mix(seed: u64, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, seed)
}

fn mix_numbers(seed: u64, numbers: &[u64]) -> u64 {
    numbers.iter().fold(seed, |seed, number| mix(seed, &number.to_le_bytes()))
}

fn mix_element(seed: u64, element: listpack::Entry<'_>) -> u64 {
    mix(seed, element.text(&mut Default::default()))
}

impl Entry {
    pub fn in_catalogue(entry: &[u8]) -> Entry {
        Entry { kind: "catalogue", value: mix(0, entry), ..Entry::default() }
    }

    pub fn of_key(store: &Store, handle: Handle) -> Entry {
        let (kind, slot) = (store.kind(handle).name(), Some(Slot::of_key(store.key_of(handle))));
        let mut entry = Entry { kind, slot, deadline: store.deadline(handle), ..Entry::default() };
        let value = &mut entry.value;
        match store.value(handle) {
            // As in Redis, PFCOUNT caches its result in the header of a HyperLogLog, even on a replica.
            Value::Bytes(bytes) if bytes.len() >= 16 && bytes.starts_with(b"HYLL") => {
                *value = mix(mix(0, &bytes[..8]), &bytes[16..])
            }
            Value::Bytes(bytes) => {
                let digits = Some(bytes).filter(|it| it.len() < 20 && matches!(it, [b'1'..=b'9', ..]));
                *value = digits.and_then(|it| str::from_utf8(it).ok()?.parse().ok()).unwrap_or_else(|| mix(0, bytes));
            }
            Value::List(list) => list.each(End::Head, 0..list.len(), |it| *value = mix_element(*value, it)),
            Value::Set(set) => set.iter().for_each(|member| *value ^= mix_element(0, member)),
            // As in Redis, only one of the encodings keeps the sign of a zero score.
            Value::Zset(set) => set.iter().for_each(|(it, score)| *value ^= mix_element((score + 0.0).to_bits(), it)),
            Value::Hash(hash) => {
                for (field, text) in hash.iter() {
                    *value ^= mix_element(mix_element(0, field), text);
                    let deadline = hash.deadline(field.text(&mut Default::default()));
                    entry.metadata ^= deadline.map_or(0, |deadline| mix_numbers(mix_element(0, field), &[deadline]));
                }
            }
            Value::Stream(stream) => entry.add_stream(stream),
            Value::Json(json) => *value = mix(0, &json.root().to_text()),
            Value::Bloom(bloom) => bloom.visit_pieces(|_, bytes| *value = mix(*value, bytes)),
        }
        entry
    }

    fn add_stream(&mut self, stream: &Stream) {
        stream.each(Id::ZERO, Id::MAX, false, |entry| {
            self.value = entry.texts().fold(mix_numbers(self.value, &[entry.id.ms, entry.id.seq]), mix_element);
            ControlFlow::Continue(())
        });
        let (last, deleted) = (stream.last_id, stream.max_deleted_id);
        self.metadata = mix_numbers(0, &[last.ms, last.seq, deleted.ms, deleted.seq, stream.entries_added]);
        for (name, group) in stream.groups.iter() {
            let position = [group.last_id.ms, group.last_id.seq, group.entries_read.unwrap_or(u64::MAX)];
            self.groups ^= group.consumers().fold(mix_numbers(mix(0, name), &position), |sum, it| mix(sum, &it.name));
            for (id, pending) in group.pending().iter() {
                let owner = mix(mix(0, name), &group.consumer(pending.consumer).name);
                self.pending ^= mix_numbers(owner, &[id.ms, id.seq, pending.count]);
            }
        }
    }

    fn digest(&self, name: &Name) -> u64 {
        let (db, name) = match name {
            Name::Key(db, name) => (u64::from(*db), name),
            Name::Library(name) | Name::Definition(name) => (u64::MAX, name),
        };
        let parts = [db, self.deadline.unwrap_or(0), self.value, self.metadata, self.groups, self.pending];
        mix(mix(mix(0, name.as_bytes()), self.kind.as_bytes()), parts.map(u64::to_le_bytes).as_flattened())
    }
}

/// Visits every key, even if it has expired or its slot is being imported.
pub fn for_each_key(stores: &mut Stores, mut visit: impl FnMut(&Store, Db, Handle)) {
    for (_, store) in stores.iter_mut() {
        store.while_hiding(Some(Arc::new(SlotSet::from_iter([]))), |store| {
            Db::all(store.databases()).for_each(|db| store.keys(db, 0, |_, handle| visit(store, db, handle)));
        });
    }
}

#[derive(Clone, Default)]
pub struct State {
    entries: BTreeMap<Name, Entry>,
    digest: u64,
}

impl State {
    pub fn read(stores: &mut Stores, catalogue: &[impl AsRef<[u8]>]) -> State {
        let mut state = State::default();
        for_each_key(stores, |store, db, handle| {
            let name = Name::key(db, store.key_of(handle));
            assert!(state.set(&name, Some(Entry::of_key(store, handle))).is_none(), "{name:?} is stored twice");
        });
        state.set_catalogue(catalogue);
        state
    }

    pub fn set_catalogue(&mut self, catalogue: &[impl AsRef<[u8]>]) {
        let old = Vec::from_iter(self.entries.iter().filter(|(_, it)| it.slot.is_none()).map(|(name, _)| name.clone()));
        for name in old {
            self.set(&name, None);
        }
        for entry in catalogue.iter().map(AsRef::as_ref) {
            self.set(&Name::in_catalogue(entry), Some(Entry::in_catalogue(entry)));
        }
    }

    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub fn entries(&self) -> &BTreeMap<Name, Entry> {
        &self.entries
    }

    pub fn get(&self, name: &Name) -> Option<Entry> {
        self.entries.get(name).copied()
    }

    /// Sets or removes an entry, and returns the previous one.
    pub fn set(&mut self, name: &Name, entry: Option<Entry>) -> Option<Entry> {
        let old = match entry {
            Some(entry) => self.entries.insert(name.clone(), entry),
            None => self.entries.remove(name),
        };
        old.iter().chain(&entry).for_each(|entry| self.digest ^= entry.digest(name));
        old
    }

    /// Returns the names that differ, among the entries that `is_compared` selects.
    pub fn differences<'a>(&'a self, other: &'a State, is_compared: impl Fn(&Entry) -> bool) -> BTreeSet<&'a Name> {
        let compared = |state: &'a State| state.entries.iter().filter(|(_, entry)| is_compared(entry));
        if compared(self).eq(compared(other)) {
            return BTreeSet::new();
        }
        let names = compared(self).chain(compared(other)).map(|(name, _)| name);
        names.filter(|name| self.get(name) != other.get(name)).collect()
    }

    /// Describes how this state differs from the most similar one of `expected`.
    pub fn describe<'a>(
        &self,
        expected: impl IntoIterator<Item = &'a State>,
        is_compared: impl Fn(&Entry) -> bool,
    ) -> String {
        let Some(other) = expected.into_iter().min_by_key(|it| self.differences(it, &is_compared).len()) else {
            return "there is nothing to compare it with".into();
        };
        let names = self.differences(other, is_compared);
        let line = |name: &&Name| format!("\n  {name:?}\n    is {:?}\n   not {:?}", self.get(name), other.get(name));
        format!("{} entries differ{}", names.len(), names.iter().take(3).map(line).collect::<String>())
    }
}
