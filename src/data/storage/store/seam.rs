//! The seam through which every change to a store passes: writes, deletion, expiry, eviction, flush, swap, load and slot moves.
//!
//! Code that changes entries calls the methods below, and never calls an [`Observer`] directly. To add an observer, give it a
//! field in [`Observers`] and list it in `notify!`. While no observer is interested, a notification costs one comparison.

use super::Store;
use super::change::{Extent, Flush, Location, Outcome, Removal};
use super::contents::Contents;
use super::hidden::Hidden;
use super::indexer::{Indexer, is_document};
use super::interest::tracking::Tracking;
use super::interest::waits::Waits;
use super::interest::watch::Watches;
use super::observer::{Interest, Observer, Target};
use super::part_expiry::PartExpiry;
use super::snapshot::Snapshot;
use super::values::lazy_free::FlushedTables;
use crate::key::{Key, KeyHasher};
use crate::types::value::Kind;
use coreslot_base::ids::Db;
use coreslot_slot::Slot;

/// The observers of one store.
pub struct Observers {
    /// Selects which changes are reported. It is at least the highest level that any observer needs; `refresh` recomputes it.
    interest: Interest,
    /// Whether [`Store::quietly`] is running.
    is_quiet: bool,
    pub watches: Watches,
    pub tracking: Tracking,
    pub waits: Waits,
    pub snapshot: Option<Box<Snapshot>>,
    /// Hashes with field TTLs.
    pub fields: PartExpiry,
    /// Streams with idempotent IDs (`XADD IDMP`), which also expire.
    pub iids: PartExpiry,
    /// The slots that are being imported atomically, if any.
    pub hidden: Option<Box<Hidden>>,
    /// The search indexes, if any.
    pub indexer: Option<Box<dyn Indexer>>,
    #[cfg(test)]
    pub shadow: super::seam_tests::Shadow,
}

/// Evaluates `$call` for each observer. Given two `Observers`, it binds the corresponding observer from each.
macro_rules! notify {
    ($($observers:expr),+ => |$($it:ident),+| $call:expr) => {{
        { $(let $it = &mut $observers.watches;)+ $call; }
        { $(let $it = &mut $observers.tracking;)+ $call; }
        { $(let $it = &mut $observers.waits;)+ $call; }
        { $(let $it = &mut $observers.snapshot;)+ $call; }
        { $(let $it = &mut $observers.fields;)+ $call; }
        { $(let $it = &mut $observers.iids;)+ $call; }
        { $(let $it = &mut $observers.hidden;)+ $call; }
        { $(let $it = &mut $observers.indexer;)+ $call; }
        #[cfg(test)]
        { $(let $it = &mut $observers.shadow;)+ $call; }
    }};
}

impl Observers {
    pub fn new(hasher: KeyHasher) -> Observers {
        Observers {
            interest: Interest::default(),
            is_quiet: false,
            watches: Watches::default(),
            tracking: Tracking::default(),
            waits: Waits::default(),
            snapshot: None,
            fields: PartExpiry::new(Kind::Hash, hasher),
            iids: PartExpiry::new(Kind::Stream, hasher),
            hidden: None,
            indexer: None,
            #[cfg(test)]
            shadow: Default::default(),
        }
    }

    /// Recomputes which changes are reported.
    pub fn refresh(&mut self) {
        let mut highest = Interest::default();
        notify!(self => |it| highest = highest.max(it.interest()));
        self.interest = highest;
    }

    /// Panics if changes would bypass an observer.
    #[cfg(debug_assertions)]
    pub fn check_interest(&mut self) {
        notify!(self => |it| assert!(it.interest() <= self.interest, "writes bypass an observer"));
    }

    /// Returns the bytes that count toward `maxmemory`.
    #[inline]
    pub fn bytes(&self) -> usize {
        let indexes = self.indexer.as_ref().map_or(0, |indexer| indexer.bytes());
        self.tracking.bytes() + self.fields.bytes() + self.iids.bytes() + indexes
    }

    /// Frees a bounded part of the state that a flush has discarded. Returns false if there was none.
    pub fn free_some(&mut self) -> bool {
        self.tracking.free_some()
            || self.fields.free_some()
            || self.iids.free_some()
            || self.indexer.as_mut().is_some_and(|indexer| indexer.free_some())
    }
}

impl Store {
    /// Runs `write` without aborting transactions or invalidating tracked keys, unless it creates or removes a key. The other
    /// observers see its changes as usual. It must not change the type of a key.
    #[doc(hidden)]
    #[inline]
    pub fn quietly<R>(&mut self, write: impl FnOnce(&mut Store) -> R) -> R {
        let was_quiet = std::mem::replace(&mut self.observers.is_quiet, true);
        let result = write(self);
        self.observers.is_quiet = was_quiet;
        result
    }

    /// Returns read-only access to the entries.
    #[inline(always)]
    pub(super) fn contents(&self) -> Contents<'_> {
        let Store { arena, databases, objects, long_keys, clock, hasher, .. } = self;
        Contents { arena, databases, objects, long_keys, clock, hasher }
    }

    #[inline(always)]
    fn split(&mut self) -> (Contents<'_>, &mut Observers) {
        let Store { arena, databases, objects, long_keys, clock, hasher, observers, .. } = self;
        (Contents { arena, databases, objects, long_keys, clock, hasher }, observers)
    }

    /// Returns whether an observer needs a change of this `level` to the entry in `cell`.
    #[inline(always)]
    fn observes(&self, level: Interest, cell: u32) -> bool {
        let Observers { interest, indexer, .. } = &self.observers;
        *interest > Interest::ExpiringParts
            && (*interest >= level || indexer.is_some() && is_document(self.contents(), cell))
    }

    /// Returns whether the replacement or removal of the entry in `cell` has to be reported.
    #[inline(always)]
    fn observes_key(&self, cell: u32) -> bool {
        self.observes(Interest::Keys, cell) || self.contents().next_expiry(cell).is_some()
    }

    /// Returns whether in-place edits have to be reported.
    #[inline(always)]
    pub(super) fn observes_edits(&self) -> bool {
        self.observers.interest == Interest::Writes
    }

    /// Must precede a change that keeps the entry's type. [`after_edit`](Self::after_edit) must follow.
    #[inline(always)]
    pub(super) fn before_edit(&mut self, db: Db, key: &Key<'_>, cell: u32, extent: Extent<'_>) {
        if self.observes_edits() {
            self.notify_before_write(Location::new(db, key, cell), extent);
        }
    }

    /// Reports a completed edit. `reschedules` must be true if the edit changed the earliest expiry time among the value's parts
    /// (such as hash fields).
    #[inline(always)]
    pub(super) fn after_edit(&mut self, db: Db, key: &Key<'_>, cell: u32, is_changed: bool, reschedules: bool) {
        if self.observes(Interest::Writes, cell) || reschedules {
            self.notify_after_write(Location::new(db, key, cell), Outcome::of_edit(is_changed));
        }
    }

    /// Must precede the replacement of a value.
    #[inline(always)]
    pub(super) fn before_replace(&mut self, db: Db, key: &Key<'_>, cell: u32) {
        if self.observes_key(cell) {
            self.notify_before_write(Location::new(db, key, cell), Extent::Whole);
        }
    }

    /// Must follow the creation of a key or the replacement of its value.
    #[inline(always)]
    pub(super) fn after_set(&mut self, db: Db, key: &Key<'_>, cell: u32, outcome: Outcome, has_expiring_parts: bool) {
        if self.observes(Interest::Keys, cell) || has_expiring_parts {
            self.notify_after_write(Location::new(db, key, cell), outcome);
        }
    }

    /// Must precede the removal of an entry from its table.
    #[inline(always)]
    pub(super) fn before_removal(&mut self, at: Location, reason: Removal) {
        debug_assert!(self.may_remove(at.slot, reason), "only a slot's serving primary expires or evicts its keys");
        if self.observes_key(at.cell) {
            self.notify_before_removal(at, reason);
        }
    }

    #[inline(never)]
    #[cold]
    fn notify_before_write(&mut self, at: Location, extent: Extent<'_>) {
        let (contents, observers) = self.split();
        notify!(observers => |it| it.before_write(&Target { contents, at }, extent));
    }

    #[inline(never)]
    #[cold]
    fn notify_after_write(&mut self, at: Location, outcome: Outcome) {
        let (contents, observers) = self.split();
        let outcome = if observers.is_quiet && outcome != Outcome::Created { Outcome::Unchanged } else { outcome };
        notify!(observers => |it| it.after_write(&Target { contents, at }, outcome));
    }

    #[inline(never)]
    #[cold]
    fn notify_before_removal(&mut self, at: Location, reason: Removal) {
        let (contents, observers) = self.split();
        notify!(observers => |it| it.before_removal(&Target { contents, at }, reason));
    }

    #[inline]
    pub(super) fn after_relocation(&mut self, from: u32, to: u32) {
        notify!(self.observers => |it| it.after_relocation(from, to));
    }

    pub(super) fn after_flush(&mut self, flush: Flush) {
        notify!(self.observers => |it| it.after_flush(flush));
    }

    /// Queues the tables of a flushed database or slot for freeing, unless an observer still needs their entries.
    pub(super) fn discard_tables(&mut self, db: Db, slot: Option<Slot>, tables: FlushedTables) {
        let mut tables = Some(tables);
        notify!(self.observers => |it| it.retain_flushed(db, slot, &mut tables));
        tables.into_iter().for_each(|tables| self.lazy_free.free_entries_later(tables));
    }

    /// Asserts that all expirations and evictions have been logged. After a swap, a load, a slot move or the start of a snapshot,
    /// their deletions would apply to other data.
    pub(super) fn assert_removals_logged(&self) {
        debug_assert!(self.removed.is_empty(), "an expiration or eviction has not been logged");
    }

    pub(super) fn after_swap(&mut self, a: Db, b: Db, now: u64) {
        self.assert_removals_logged();
        let (contents, observers) = self.split();
        notify!(observers => |it| it.after_swap(contents, a, b, now));
    }

    pub(super) fn after_load(&mut self, loaded: &mut Observers) {
        self.assert_removals_logged();
        notify!(self.observers, loaded => |it, loaded| it.after_load(loaded));
        self.observers.refresh();
    }

    pub(super) fn after_slot_move(&mut self, slot: Slot, to: &mut Store) {
        self.assert_removals_logged();
        let (contents, observers) = to.split();
        notify!(self.observers, observers => |it, to| it.after_slot_move(slot, contents, to));
        self.observers.refresh();
        observers.refresh();
    }
}
