//! A point-in-time snapshot of a store, serialized in steps while the store keeps changing. There is no fork and no pause.
//!
//! A walk visits the slots of each database in order. The store announces every change first (`changes`). For a key that the walk
//! has not passed, the snapshot then keeps:
//!
//! | change | what is kept |
//! |---|---|
//! | A new key | One bit, so that the walk skips it (`notes`) |
//! | A TTL | The old expiry time |
//! | A part of a long string | The overwritten blocks |
//! | Any other change to a small value | Its serialized record (`queue`) |
//! | Any other change to a large value | A [frozen](crate::data::rdb::frozen) copy, which shares the unchanged pieces |
//! | A flush of its database or slot | The old tables (`kept`). The snapshot is lost if that memory is needed for new data. |
//!
//! Invariant: each key that existed at the start is written once, as it was then, and no other key is.
//!
//! A step may exceed its budget by one element (about 1 ms for a few megabytes). Freezing a stream copies its groups' pending
//! entries (1 ms for 50,000). The first change to a frozen piece copies it (0.2 ms).

mod changes;
mod kept;
mod notes;
mod queue;

use super::Store;
use super::contents::Contents;
use super::table::PLACES;
use crate::base::ids::Db;
use crate::base::limits;
use crate::base::simulation::Threshold;
use crate::data::rdb::write::Style;
use crate::data::store::values::lazy_free::FlushedTables;
use crate::slot::Slot;
use crate::slot::set::SlotSet;
use kept::Emptied;
use notes::Notes;
use queue::Queue;
use std::sync::Arc;

/// The cost, in bytes of a step's budget, of skipping a slot or visiting a key.
const VISIT: usize = 64;
/// The minimum budget of a step. It is enough to skip a whole table line of already captured keys, so that every step advances.
const LEAST: usize = 2 * PLACES * VISIT;

/// A snapshot in progress.
pub struct Snapshot {
    /// The ID assigned by the bus core.
    number: u64,
    /// The bytes of old data that the snapshot may keep before writers have to wait.
    budget: usize,
    /// The store's size at the start.
    initial_bytes: usize,
    queue: Queue,
    /// The walk's position: database, slot, table within the slot (the start of its hash range, see `split_table`), and line.
    db: Db,
    slot: usize,
    share: u16,
    line: usize,
    /// The table's generation when the walk reached `line`. A different generation means that entries have moved.
    generation: u32,
    notes: Notes,
    /// The entries of the current slot that this step has captured.
    visited: Vec<u32>,
    /// The databases and slots flushed since the start. The snapshot identifies databases by their original numbers.
    emptied: Emptied,
    /// Flushed tables that this step has finished writing, to be freed after it.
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
    /// There is more to come.
    More,
    /// Everything was written.
    Complete,
    /// There is no snapshot: it was ended, the store's data was replaced, or its memory was needed.
    Lost,
}

impl Store {
    /// Starts snapshot `number` of the store's current state, aborting any snapshot in progress.
    pub fn snapshot_begin(&mut self, number: u64, style: Style, now: u64) {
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
            emptied: Emptied::new(self.databases.len()),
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

    /// Estimates the memory that only the snapshot needs.
    pub fn snapshot_bytes(&self) -> usize {
        self.observers
            .snapshot
            .as_ref()
            .map_or(0, |it| it.queue.bytes() + it.notes.former_bytes() + it.notes.bitmap_bytes())
    }

    /// Advances the snapshot by about `budget` bytes and appends the output to `out`. Each run of consecutive records begins by
    /// selecting its database.
    pub fn snapshot_step(&mut self, budget: usize, out: &mut Vec<u8>) -> Step {
        let Some(mut snapshot) = self.observers.snapshot.take() else { return Progress::Lost.into() };
        let step = snapshot.step(self, budget.max(LEAST), out);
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
            snapshot.emptied.kept.into_iter().for_each(|kept| self.lazy_free.free_entries_later(kept.release()));
        }
        self.observers.refresh();
    }

    /// Ends snapshot `number`, unless another one has begun since.
    pub fn snapshot_abandon(&mut self, number: u64) {
        if self.observers.snapshot.as_ref().is_some_and(|snapshot| snapshot.number == number) {
            self.snapshot_end();
        }
    }

    /// Aborts the snapshot if it retains flushed data. Returns whether it did.
    pub fn snapshot_give_way(&mut self) -> bool {
        let keeps = self.observers.snapshot.as_ref().is_some_and(|snapshot| !snapshot.emptied.kept.is_empty());
        if keeps {
            self.snapshot_end();
        }
        keeps
    }

    /// Returns whether a snapshot is in progress.
    pub fn has_snapshot(&self) -> bool {
        self.observers.snapshot.is_some()
    }

    /// Returns the bytes of old data that count toward the snapshot's budget, minus the amount by which the store has shrunk
    /// since the snapshot began.
    pub fn snapshot_waiting(&self) -> usize {
        let Some(snapshot) = &self.observers.snapshot else { return 0 };
        let freed = snapshot.initial_bytes.saturating_sub(self.used_bytes());
        (snapshot.queue.charged_bytes() + snapshot.notes.former_bytes()).saturating_sub(freed)
    }

    /// Returns the bytes of old data that the snapshot may retain before writers have to wait.
    pub fn snapshot_budget(&self) -> usize {
        self.observers.snapshot.as_ref().map_or(0, |snapshot| snapshot.budget)
    }
}

impl Snapshot {
    /// Continues for about `budget` bytes. Preserved values come first, because they take memory.
    fn step(&mut self, store: &mut Store, budget: usize, out: &mut Vec<u8>) -> Step {
        let (mut spent, mut complete) = (0, false);
        while spent < budget && !complete {
            match self.queue.deliver_records(out) {
                0 if self.queue.has_large() => {
                    // End the step even if this completes the value: a record boundary lets another core's output follow.
                    let mut finished = self.queue.deliver_large(out, budget - spent);
                    // Drop the reference to a string that the store still uses right away, or its next edit would copy it.
                    store.lazy_free.free_frozen_later(finished.take_if(|value| value.release(1)));
                    break;
                }
                0 => {
                    complete = self.walk(store, &mut spent, budget);
                    self.queue.deliver_records(out);
                }
                size => spent += size,
            }
        }
        debug_assert!(!complete || self.queue.charged_bytes() + self.notes.former_bytes() == 0, "a key was left out");
        let progress = if complete { Progress::Complete } else { Progress::More };
        Step { progress, keys: self.queue.take_key_count(), is_open: self.queue.is_in_record() }
    }

    /// Returns whether the snapshot needs none of the slot's current keys.
    fn is_passed(&self, db: Db, slot: usize) -> bool {
        (db, slot) < (self.db, self.slot) || self.emptied.is_younger(db, slot) || self.leaves_out(slot)
    }

    /// Returns whether the slot is excluded from the snapshot.
    fn leaves_out(&self, slot: usize) -> bool {
        let has = |slots: &Arc<SlotSet>| Slot::new(slot as u16).is_some_and(|slot| slots.has(slot));
        self.only.as_ref().is_some_and(|slots| !has(slots))
    }

    /// Retains the tables of the flushed database `db`, or returns them if the snapshot does not need them.
    fn emptied_database(&mut self, db: Db, flushed: FlushedTables) -> Option<FlushedTables> {
        let db = self.emptied.original(db);
        if db < self.db || self.emptied.is_younger_database(db) {
            return Some(flushed);
        }
        let first = if db == self.db { self.slot } else { 0 };
        self.emptied.keep_database(db, first, flushed);
        None
    }

    /// Like `emptied_database`, for the tables of one slot.
    fn emptied_slot(&mut self, db: Db, slot: usize, flushed: FlushedTables) -> Option<FlushedTables> {
        let db = self.emptied.original(db);

        if self.is_passed(db, slot) {
            return Some(flushed);
        }
        self.emptied.keep_slot(db, slot, flushed);
        None
    }

    /// Writes the retained tables until the budget is spent or a large value is queued. Returns true when all are written.
    fn write_kept(&mut self, store: &Store, spent: &mut usize, budget: usize) -> bool {
        while let Some(mut kept) = self.emptied.kept.pop() {
            loop {
                if *spent >= budget || self.queue.has_large() {
                    self.emptied.kept.push(kept);
                    return false;
                }
                let Some(handle) = kept.next(store.arena.memory()) else { break };
                *spent += VISIT;
                let slot = Slot::of_key(store.key_of(store.handle(handle))).index();
                if kept.wants(slot) && !self.leaves_out(slot) && !self.notes.is_done(handle) {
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
            if self.emptied.is_younger_database(self.db) {
                self.go_to((self.db.next(), 0));
                continue;
            }
            let next = store.databases[self.emptied.current(self.db).index()].next_slot(self.slot);
            if next != Some(self.slot) {
                self.go_to(next.map_or((self.db.next(), 0), |slot| (self.db, slot)));
                *spent += VISIT;
                continue;
            }
            let is_left_out = self.emptied.is_younger(self.db, self.slot) || self.leaves_out(self.slot);
            if !is_left_out && !self.walk_slot(store, spent, budget) {
                return false;
            }
            self.go_to((self.db, self.slot + 1));
        }
        !self.queue.has_large()
    }

    /// Advances the walk to the start of a slot.
    fn go_to(&mut self, (db, slot): (Db, usize)) {
        (self.db, self.slot, self.share, self.line) = (db, slot, 0, 0);
    }

    /// Writes the current slot's keys until the budget is spent or a large value is queued. Returns true when the slot is done.
    fn walk_slot(&mut self, store: &Store, spent: &mut usize, budget: usize) -> bool {
        let database = &store.databases[self.emptied.current(self.db).index()];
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
                    *spent += VISIT;
                    if !self.notes.is_done(handle) {
                        *spent += self.capture(store.contents(), self.db, handle);
                        self.visited.push(handle);
                    }
                }
            }
        }
        true
    }

    /// Adds an entry to the output. Returns the work, in bytes.
    fn capture(&mut self, contents: Contents<'_>, db: Db, cell: u32) -> usize {
        self.queue.capture(contents, db, cell, self.notes.take_former(cell))
    }
}

#[cfg(test)]
mod tests;
