//! A point-in-time snapshot of a store, serialized in steps while the store keeps changing. There is no fork and no pause.
//!
//! A scan (the *walk*) visits the slots of each database in order and *captures* each key: it queues the key for output. The
//! store notifies the snapshot before it changes a key (`changes`). If the walk has not reached that key, the snapshot keeps:
//!
//! | change | what is kept |
//! |---|---|
//! | A new key | One bit, so that the walk skips it (`notes`) |
//! | A TTL | The old expiry time |
//! | A part of a long string | The overwritten blocks |
//! | Any other change to a small value | Its serialized record (`queue`) |
//! | Any other change to a large value | A [frozen](crate::rdb::frozen) copy, which shares the unchanged pieces |
//! | A flush of its database or slot | The old tables (`kept`). If new data needs their memory, it counts as the snapshot's. |
//!
//! Invariant: the output contains exactly the keys that existed at the start, once each and in their state at that time.
//!
//! Latency: each step has a budget of bytes to process, which it may exceed by one collection element (about 1 ms for an element
//! of a few megabytes). The first write to each shared piece of a frozen value copies that piece, which has a few kilobytes.

mod changes;
mod kept;
mod notes;
mod queue;

use super::Store;
use super::contents::Contents;
use super::table::ENTRIES_PER_LINE;
use crate::rdb::write::Style;
use crate::store::values::lazy_free::FlushedTables;
use coreslot_base::ids::Db;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_slot::Slot;
use coreslot_slot::set::SlotSet;
use kept::Flushes;
use notes::Notes;
use queue::Queue;
use std::sync::Arc;

/// The bytes charged to a step's budget for skipping a slot or visiting a key.
const VISIT_COST: usize = 64;
/// The minimum budget of a step. It is enough to skip a whole bucket of already captured keys, so that every step advances.
const MIN_STEP_BUDGET: usize = 2 * ENTRIES_PER_LINE * VISIT_COST;

/// The elements of a written value that a step frees, and the flushed entries that one call measures.
const RELEASED_AT_ONCE: usize = 256;

/// A snapshot in progress.
pub struct Snapshot {
    /// The ID assigned by the bus core.
    number: u64,
    /// See `Store::snapshot_budget`. Unrelated to the budget of a step.
    budget: usize,
    /// The store's size at the start.
    initial_bytes: usize,
    queue: Queue,
    /// The walk's position is `db`, `slot`, `share` and `line`. `share` identifies a table within the slot by the start of its
    /// hash range (see `split_table`), and `line` is a bucket of that table.
    db: Db,
    slot: usize,
    share: u16,
    line: usize,
    /// The table's generation when the walk reached `line`. A different generation means that entries have moved.
    generation: u32,
    notes: Notes,
    /// The entries of the current slot that this step has captured.
    visited: Vec<u32>,
    /// The databases and slots flushed since the start. Also tracks SWAPDB, because the snapshot identifies each database by the
    /// number that it had at the start.
    flushes: Flushes,
    /// Flushed tables that the current step has finished writing. They move to the lazy free list when the step ends.
    released: Vec<FlushedTables>,
    /// The slots to include, or `None` for all.
    only: Option<Arc<SlotSet>>,
    /// Whether the queue has dropped its reference to a long string so that the current write can edit it in place. If so,
    /// `after_write` gives the edited string back to the queue.
    is_patching: bool,
}

/// The result of a snapshot step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The snapshot's status.
    pub progress: Progress,
    /// How many keys were written.
    pub keys: usize,
    /// Whether the output ends inside a record, which the next step continues.
    pub is_open: bool,
}

impl From<Progress> for Step {
    fn from(progress: Progress) -> Step {
        Step { progress, keys: 0, is_open: false }
    }
}

/// The status of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More steps are needed.
    More,
    /// Everything was written.
    Complete,
    /// There is no snapshot: it was ended, the store's data was replaced, or its memory was needed.
    Lost,
}

impl Store {
    /// Starts snapshot `number` of the store's current state, aborting any snapshot in progress.
    pub fn snapshot_begin(&mut self, number: u64, style: Style, now: u64) {
        self.assert_removals_logged();
        self.snapshot_end();
        let budget =
            Threshold::SnapshotBudget.scale(limits::SNAPSHOT_BUDGET.max(self.used_bytes() / limits::SNAPSHOT_SHARE));
        self.observers.snapshot = Some(Box::new(Snapshot {
            number,
            budget,
            initial_bytes: self.used_bytes(),
            queue: Queue::new(style, now, budget),
            db: Db(0),
            slot: 0,
            share: 0,
            line: 0,
            generation: 0,
            notes: Notes::default(),
            visited: Vec::new(),
            flushes: Flushes::new(self.databases.len()),
            released: Vec::new(),
            only: None,
            is_patching: false,
        }));
        self.observers.refresh();
    }

    /// Restricts a newly started snapshot to `slots`.
    pub fn snapshot_only(&mut self, slots: Arc<SlotSet>) {
        if let Some(snapshot) = &mut self.observers.snapshot {
            snapshot.only = Some(slots);
        }
    }

    /// Makes a newly started snapshot emit commands instead of RDB records. Each step yields complete commands.
    pub fn snapshot_as_commands(&mut self) {
        self.observers.snapshot.iter_mut().for_each(|snapshot| snapshot.queue.use_commands());
    }

    /// Estimates the additional memory that the snapshot uses, in bytes.
    pub fn snapshot_bytes(&self) -> usize {
        self.observers.snapshot.as_ref().map_or(0, |it| {
            it.queue.bytes() + it.notes.original_bytes() + it.notes.bitmap_bytes() + self.lazy_free.uncounted()
        })
    }

    /// Advances the snapshot by about `budget` bytes and appends the output to `out`. The output selects a database before the
    /// step's first new record, and whenever the database changes.
    pub fn snapshot_step(&mut self, budget: usize, out: &mut Vec<u8>) -> Step {
        let Some(mut snapshot) = self.observers.snapshot.take() else { return Progress::Lost.into() };
        let step = snapshot.step(self, budget.max(MIN_STEP_BUDGET), out);
        snapshot.released.drain(..).for_each(|flushed| self.lazy_free.free_entries_later(flushed));
        if step.progress == Progress::More {
            self.observers.snapshot = Some(snapshot);
        }
        self.observers.refresh();
        step
    }

    /// Ends the snapshot, complete or not.
    pub fn snapshot_end(&mut self) {
        if let Some(snapshot) = self.observers.snapshot.take() {
            self.lazy_free.free_frozen_later(snapshot.queue.into_frozen());
            snapshot.flushes.kept.into_iter().for_each(|kept| self.lazy_free.free_entries_later(kept.release()));
        }
        self.observers.refresh();
    }

    /// Ends snapshot `number`, unless another one has begun since.
    pub fn snapshot_abandon(&mut self, number: u64) {
        if self.observers.snapshot.as_ref().is_some_and(|snapshot| snapshot.number == number) {
            self.snapshot_end();
        }
    }

    /// Makes room for new data by moving some flushed entries from the store's memory usage to the snapshot's. If the arena
    /// itself is full, aborts the snapshot instead. Returns false if there are no such entries.
    pub fn snapshot_give_way(&mut self) -> bool {
        let Some(mut snapshot) = self.observers.snapshot.take_if(|it| !it.flushes.kept.is_empty()) else {
            return false;
        };
        let bytes =
            snapshot.flushes.kept.iter_mut().rev().find_map(|kept| kept.measure(self.contents(), RELEASED_AT_ONCE));
        self.observers.snapshot = Some(snapshot);
        self.lazy_free.add_uncounted(bytes.unwrap_or(0));
        if self.is_nearly_full() {
            self.snapshot_end();
        }
        bytes.is_some() || !self.has_snapshot()
    }

    /// Returns whether a snapshot is in progress.
    pub fn has_snapshot(&self) -> bool {
        self.observers.snapshot.is_some()
    }

    /// Like `snapshot_waiting`, but counts large values in full.
    #[doc(hidden)]
    pub fn snapshot_growth(&self) -> usize {
        let Some(snapshot) = &self.observers.snapshot else { return 0 };
        let retained = snapshot.queue.retained_bytes() + snapshot.notes.original_bytes() + self.lazy_free.uncounted();
        retained.saturating_sub(snapshot.initial_bytes.saturating_sub(self.used_bytes()))
    }

    /// Returns the bytes of old data that count toward the snapshot's budget, minus the amount by which the store has shrunk
    /// since the snapshot began.
    pub fn snapshot_waiting(&self) -> usize {
        let Some(snapshot) = &self.observers.snapshot else { return 0 };
        let freed = snapshot.initial_bytes.saturating_sub(self.used_bytes());
        (snapshot.queue.charged_bytes() + snapshot.notes.original_bytes() + self.lazy_free.uncounted())
            .saturating_sub(freed)
    }

    /// Returns a [share](limits::SNAPSHOT_SHARE) of the store's size at the start of the snapshot.
    pub fn snapshot_budget(&self) -> usize {
        self.observers.snapshot.as_ref().map_or(0, |snapshot| snapshot.budget)
    }
}

impl Snapshot {
    /// Does about `budget` bytes of work. Preserved values are written first, to free their memory.
    fn step(&mut self, store: &mut Store, budget: usize, out: &mut Vec<u8>) -> Step {
        let (mut spent, mut complete) = (0, false);
        while spent < budget && !complete {
            match self.queue.deliver_records(out) {
                0 if self.queue.has_large() => {
                    let was_open = self.queue.is_in_record();
                    let Some((work, mut value)) = self.queue.deliver_large(out, budget - spent) else { break };
                    // Drop what the store still shares at once. A reference that waited to be freed would make the next edit copy it.
                    store.lazy_free.free_frozen_later(value.release(RELEASED_AT_ONCE).then_some(value));
                    // Other cores' output has waited for the end of an open record, so do not begin another.
                    spent = if was_open { budget } else { spent + work + VISIT_COST };
                }
                0 => {
                    complete = self.walk(store, &mut spent, budget);
                    self.queue.deliver_records(out);
                }
                size => spent += size,
            }
        }
        debug_assert!(!complete || self.queue.charged_bytes() + self.notes.original_bytes() == 0, "a key was left out");
        let progress = if complete { Progress::Complete } else { Progress::More };
        Step { progress, keys: self.queue.take_key_count(), is_open: self.queue.is_in_record() }
    }

    /// Returns whether the slot's current keys can be ignored: the walk has passed the slot, or the slot was flushed or excluded.
    fn is_passed(&self, db: Db, slot: usize) -> bool {
        (db, slot) < (self.db, self.slot) || self.flushes.was_flushed(db, slot) || self.excludes(slot)
    }

    /// Returns whether the slot is excluded from the snapshot.
    fn excludes(&self, slot: usize) -> bool {
        let has = |slots: &Arc<SlotSet>| Slot::new(slot as u16).is_some_and(|slot| slots.has(slot));
        self.only.as_ref().is_some_and(|slots| !has(slots))
    }

    /// Retains the tables of the flushed database `db`, or returns them if the snapshot does not need them.
    fn retain_database(&mut self, db: Db, flushed: FlushedTables) -> Option<FlushedTables> {
        let db = self.flushes.original(db);
        if db < self.db || self.flushes.was_database_flushed(db) {
            return Some(flushed);
        }
        let first = if db == self.db { self.slot } else { 0 };
        self.flushes.keep_database(db, first, flushed);
        None
    }

    /// Like `retain_database`, for the tables of one slot.
    fn retain_slot(&mut self, db: Db, slot: usize, flushed: FlushedTables) -> Option<FlushedTables> {
        let db = self.flushes.original(db);

        if self.is_passed(db, slot) {
            return Some(flushed);
        }
        self.flushes.keep_slot(db, slot, flushed);
        None
    }

    /// Writes the retained tables until the budget is spent or a large value is queued. Returns true when all are written.
    fn write_kept(&mut self, store: &Store, spent: &mut usize, budget: usize) -> bool {
        while let Some(mut kept) = self.flushes.kept.pop() {
            loop {
                if *spent >= budget || self.queue.has_large() {
                    self.flushes.kept.push(kept);
                    return false;
                }
                let Some(handle) = kept.next(store.arena.memory()) else { break };
                *spent += VISIT_COST;
                let slot = Slot::of_key(store.key_of(store.handle(handle))).index();
                if kept.wants(slot) && !self.excludes(slot) && !self.notes.is_done(handle) {
                    *spent += self.capture(store.contents(), kept.db, handle);
                }
            }
            self.released.push(kept.release());
        }
        true
    }

    /// Continues the walk until the budget is spent or a large value is queued. Returns true when it is complete.
    fn walk(&mut self, store: &Store, spent: &mut usize, budget: usize) -> bool {
        if !self.write_kept(store, spent, budget) {
            return false;
        }
        while self.db.index() < store.databases.len() {
            if self.queue.has_large() {
                return false;
            }
            if self.flushes.was_database_flushed(self.db) {
                self.advance_to((self.db.next(), 0));
                continue;
            }
            let next = store.databases[self.flushes.current(self.db).index()].next_slot(self.slot);
            if next != Some(self.slot) {
                self.advance_to(next.map_or((self.db.next(), 0), |slot| (self.db, slot)));
                *spent += VISIT_COST;
                continue;
            }
            let is_skipped = self.flushes.was_flushed(self.db, self.slot) || self.excludes(self.slot);
            if !is_skipped && !self.walk_slot(store, spent, budget) {
                return false;
            }
            self.advance_to((self.db, self.slot + 1));
        }
        !self.queue.has_large()
    }

    /// Advances the walk to the start of a slot.
    fn advance_to(&mut self, (db, slot): (Db, usize)) {
        (self.db, self.slot, self.share, self.line) = (db, slot, 0, 0);
    }

    /// Writes the current slot's keys until the budget is spent or a large value is queued. Returns true when the slot is done.
    fn walk_slot(&mut self, store: &Store, spent: &mut usize, budget: usize) -> bool {
        let database = &store.databases[self.flushes.current(self.db).index()];
        self.visited.clear();
        for (share, table) in database.slot_tables(self.slot, self.share) {
            if (share, table.generation()) != (self.share, self.generation) {
                // Restart at line 0, because this is a different table or its entries have moved. Entries that were already
                // written are marked as done, so they are not written again.
                (self.share, self.line, self.generation) = (share, 0, table.generation());
            }
            for line in self.line..table.lines() {
                table.in_line(store.arena.memory(), line).for_each(|(_, handle)| store.prefetch_handle(handle));
                for (_, handle) in table.in_line(store.arena.memory(), line) {
                    if *spent >= budget || self.queue.has_large() {
                        self.line = line;
                        self.visited.iter().for_each(|cell| self.notes.set_done(*cell, true));
                        return false;
                    }
                    *spent += VISIT_COST;
                    if !self.notes.is_done(handle) {
                        *spent += self.capture(store.contents(), self.db, handle);
                        self.visited.push(handle);
                    }
                }
            }
        }
        true
    }

    /// Queues an entry for output. Returns the bytes to charge to the step's budget.
    fn capture(&mut self, contents: Contents<'_>, db: Db, cell: u32) -> usize {
        self.queue.capture(contents, db, cell, self.notes.take_original(cell), Threshold::WrittenAtOnce.get())
    }
}

#[cfg(test)]
mod tests;
