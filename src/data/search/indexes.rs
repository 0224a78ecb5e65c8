//! The indexes of one store, which observe its documents.

use crate::budget::Budget;
use crate::index::Index;
use crate::schema::{KeyType, Schema};
use coreslot_slot::Slot;
use coreslot_storage::key::Key;
use coreslot_storage::store::{Coverage, Document, Documents, Indexer, Store};
use coreslot_storage::types::value::Kind;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The name of each alias's index.
pub type Aliases = Arc<BTreeMap<Box<[u8]>, Box<[u8]>>>;

#[derive(Default)]
pub(crate) struct Indexes {
    live: Vec<Index>,
    aliases: Aliases,
    /// The indexes that are being freed.
    discarded: Vec<Index>,
    /// The memory of both lists.
    bytes: usize,
    generation: u64,
    /// The index at which background work starts, so that each gets its turn.
    next: usize,
}

impl Indexes {
    fn of(indexer: &mut Option<Box<dyn Indexer>>) -> Option<&mut Indexes> {
        (indexer.as_deref_mut()? as &mut dyn Any).downcast_mut()
    }

    fn peek(store: &Store) -> Option<&Indexes> {
        (store.indexer()? as &dyn Any).downcast_ref()
    }

    fn create(&mut self, schema: Arc<Schema>, scans: bool) {
        self.generation += 1;
        self.live.push(Index::new(schema, self.generation, scans));
        self.bytes += self.live.last().map_or(0, Index::bytes);
    }
}

/// Runs `work`, and adds the change of the index's memory to `bytes`.
fn measured<R>(bytes: &mut usize, index: &mut Index, work: impl FnOnce(&mut Index) -> R) -> R {
    *bytes -= index.bytes();
    let result = work(index);
    *bytes += index.bytes();
    result
}

impl Indexer for Indexes {
    fn covers(&self, key: &[u8]) -> bool {
        self.live.iter().any(|index| index.schema().covers(key))
    }

    fn coverage(&self, index: &[u8], key: &[u8]) -> Option<Coverage> {
        let named = |name: &[u8]| self.live.iter().map(Index::schema).find(|schema| *schema.name == *name);
        let schema = named(index).or_else(|| named(self.aliases.get(index)?))?;
        Some(match schema.key_type {
            _ if !schema.covers(key) => Coverage::Outside,
            KeyType::Hash => Coverage::Inside(Kind::Hash),
            KeyType::Json => Coverage::Inside(Kind::Json),
        })
    }

    fn after_change(&mut self, key: &Key<'_>, document: Option<Document<'_>>) {
        for index in self.live.iter_mut().filter(|index| index.schema().covers(key.bytes)) {
            measured(&mut self.bytes, index, |index| index.after_change(key, document));
        }
    }

    fn after_slot_change(&mut self, slot: Slot) {
        self.generation += 1;
        for index in &mut self.live {
            measured(&mut self.bytes, index, |index| index.after_slot_change(slot, self.generation));
        }
    }

    fn after_reset(&mut self) {
        for index in std::mem::take(&mut self.live) {
            self.create(index.schema().clone(), true);
            self.discarded.push(index);
        }
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn free_some(&mut self) -> bool {
        let Some(mut index) = self.discarded.pop() else {
            return self.live.iter_mut().any(|index| measured(&mut self.bytes, index, Index::release_some));
        };
        if measured(&mut self.bytes, &mut index, Index::free_some) {
            self.discarded.push(index);
        } else {
            self.bytes -= index.bytes();
        }
        true
    }
}

/// Makes a store index exactly these schemas, which are compared by address. The building and freeing happen later, in steps.
pub fn install(store: &mut Store, schemas: &[Arc<Schema>]) {
    let installed = Indexes::peek(store).map_or(&[][..], |indexes| &indexes.live);
    if installed.iter().map(|index| Arc::as_ptr(index.schema())).eq(schemas.iter().map(Arc::as_ptr)) {
        return;
    }
    store.with_indexer(|indexer, _| {
        indexer.get_or_insert_with(|| Box::<Indexes>::default());
        let indexes = Indexes::of(indexer).expect("a store has no other indexer");
        let mut old = std::mem::take(&mut indexes.live);
        for schema in schemas {
            match old.iter().position(|index| Arc::ptr_eq(index.schema(), schema)) {
                Some(kept) => indexes.live.push(old.swap_remove(kept)),
                None => indexes.create(schema.clone(), !schema.options.skips_initial_scan),
            }
        }
        indexes.discarded.append(&mut old);
    });
}

/// Tells a store the aliases of its installed indexes, for the commands that run on a key's core.
pub fn install_aliases(store: &mut Store, aliases: &Aliases) {
    store.with_indexer(|indexer, _| {
        if let Some(indexes) = Indexes::of(indexer) {
            indexes.aliases = aliases.clone();
        }
    });
}

/// Runs one step of background indexing. Returns whether more can be done. `Store::reclaim` does the freeing. Without
/// room, builds pause until a later call has it.
#[inline]
pub fn maintain(store: &mut Store, now: u64, has_room: bool) -> bool {
    store.indexer().is_some() && store.with_indexer(|indexer, documents| step(indexer, documents, now, has_room))
}

fn step(indexer: &mut Option<Box<dyn Indexer>>, documents: Documents<'_>, now: u64, has_room: bool) -> bool {
    let Some(Indexes { live, discarded, bytes, next, .. }) = Indexes::of(indexer) else { return false };
    if live.is_empty() && discarded.is_empty() {
        *indexer = None;
        return false;
    }
    for index in live.iter_mut() {
        index.set_room(has_room);
    }
    let mut budget = Budget::step();
    (0..live.len()).any(|_| {
        *next = (*next + 1) % live.len();
        let index = &mut live[*next];
        !measured(bytes, index, |index| index.catch_up(documents, now, &mut None, &mut budget)) && !index.is_paused()
    })
}

/// Runs `work` on a store's index. Returns `None` if the store does not have it.
pub(crate) fn with_index<R>(
    store: &mut Store,
    schema: &Arc<Schema>,
    work: impl FnOnce(&mut Index, Documents<'_>) -> R,
) -> Option<R> {
    store.with_indexer(|indexer, documents| {
        let Indexes { live, bytes, .. } = Indexes::of(indexer)?;
        let index = live.iter_mut().find(|index| Arc::ptr_eq(index.schema(), schema))?;
        Some(measured(bytes, index, |index| work(index, documents)))
    })
}

/// Returns up to `limit` indexed keys, so that the caller can delete them. While the index is being built, it may return none.
/// Returns `None` once no keys are left. Those of a slot that is being imported still belong to its source, and are left out.
pub fn some_keys(store: &mut Store, schema: &Arc<Schema>, now: u64, limit: usize) -> Option<Vec<Box<[u8]>>> {
    let hidden = store.hidden_slots();
    let is_visible = |key: &[u8]| hidden.as_ref().is_none_or(|hidden| !hidden.has(Slot::of_key(key)));
    with_index(store, schema, |index, documents| {
        // The deletions make room.
        index.set_room(true);
        index.keys_to_delete(is_visible, documents, now, limit)
    })?
}

/// The totals of a store's indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub indexes: u64,
    pub bytes: u64,
    pub documents: u64,
    pub failures: u64,
    /// The estimated number of keys that remain to be read.
    pub backlog: u64,
}

impl Totals {
    pub fn of(store: &Store) -> Totals {
        let Some(Indexes { live, bytes, .. }) = Indexes::peek(store) else { return Totals::default() };
        let sum = |figure: &dyn Fn(&Index) -> u64| live.iter().map(figure).sum();
        Totals {
            indexes: live.len() as u64,
            bytes: *bytes as u64,
            documents: sum(&|index| index.tables().docs.count()),
            failures: sum(&|index| index.failures().count),
            backlog: sum(&|index| index.unread(store.documents()) as u64),
        }
    }

    pub fn merge(&mut self, other: &Totals) {
        self.indexes = self.indexes.max(other.indexes);
        self.bytes += other.bytes;
        self.documents += other.documents;
        self.failures += other.failures;
        self.backlog += other.backlog;
    }
}
