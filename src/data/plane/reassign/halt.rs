//! The bus core's side of a *halt*: a brief stop of all data cores, to move slots between them or to add a core. The bus core
//! waits until every data core is *quiescent*, which means that it has no work in flight that depends on slot owners or the core
//! count. It then collects the stores, makes the changes and resumes the cores.

use crate::memory_limit::usage::SharedState;
use crate::message::reassign::{Changed, InitialState, ShardState, Step};
use crate::message::{Message, Notice, ThreadId};
use coreslot_base::ids::CoreId;
use coreslot_base::simulation::RarePath;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_slot::set::SlotSet;
use coreslot_storage::store::Store;
use coreslot_storage::waiter::Waiter;
use std::collections::BTreeSet;
use std::sync::Arc;

type Messages = Vec<(ThreadId, Message)>;

/// A halt in progress.
pub struct Halt {
    /// The state collected from each core.
    shards: Vec<Option<Box<ShardState>>>,
    /// The number of cores that have not answered the current step.
    missing: usize,
    /// Whether every core that has answered was quiescent, and no message sent since could have changed that.
    is_quiescent: bool,
    /// Whether a core is to be added.
    adds_core: bool,
}

/// The state of a halt.
pub enum Progress {
    /// Some cores have not answered yet.
    Waiting,
    /// The halt was aborted and the cores resume.
    Aborted,
    /// All stores are collected.
    Halted(Halted),
}

impl Halt {
    /// Starts halting `cores` cores.
    pub fn begin(cores: usize, adds_core: bool, out: &mut Messages) -> Halt {
        let mut halt = Halt { shards: (0..cores).map(|_| None).collect(), missing: 0, is_quiescent: true, adds_core };
        halt.broadcast(out, |_| Step::Halt);
        halt
    }

    fn broadcast(&mut self, out: &mut Messages, step: impl Fn(u16) -> Step) {
        (self.missing, self.is_quiescent) = (self.shards.len(), true);
        out.extend((0..self.missing as u16).map(|core| (ThreadId(core), Message::Reassign(step(core)))));
    }

    /// Inspects the bus core's outgoing messages. Most kinds clear `is_quiescent`, because they give a core new work, or because
    /// a core that is being added would miss them.
    pub fn note_sent(&mut self, messages: &Messages) {
        self.is_quiescent &= messages.iter().all(|(_, message)| match message {
            Message::Notice(notice) => {
                matches!(notice, Notice::Written(_) | Notice::Publish { .. })
            }
            other => matches!(other, Message::Reassign(_)),
        });
    }

    /// Handles a core's answer. If a core is not quiescent after `Step::Halt`, `may_retry` decides whether that step is repeated
    /// or the halt is aborted.
    pub fn answered(
        &mut self,
        from: ThreadId,
        step: Step,
        owners: &OwnerMap,
        may_retry: bool,
        out: &mut Messages,
    ) -> Progress {
        let collects = matches!(step, Step::Collected(_));
        self.is_quiescent &= matches!(step, Step::Halted(true) | Step::Collected(Some(_)));
        if let Step::Collected(shards) = step {
            self.shards[usize::from(from.0)] = shards;
        }
        self.missing -= 1;
        if self.missing > 0 {
            return Progress::Waiting;
        }
        self.note_sent(out);
        let adds_core = self.adds_core;
        match (collects, self.is_quiescent) {
            (true, true) => {
                let (shards, owners) = (self.shards.drain(..).flatten().collect(), owners.clone());
                return Progress::Halted(Halted {
                    shards,
                    owners,
                    moved: SlotSet::default(),
                    core_pairs: BTreeSet::new(),
                });
            }
            (false, true) => self.broadcast(out, |core| Step::Collect(adds_core && core == 0)),
            (false, false) if may_retry => self.broadcast(out, |_| Step::Halt),
            (_, false) => {
                resume(self.shards.drain(..), None, out);
                return Progress::Aborted;
            }
        }
        Progress::Waiting
    }
}

fn resume(all: impl Iterator<Item = Option<Box<ShardState>>>, changed: Option<Arc<Changed>>, out: &mut Messages) {
    out.extend((0..).map(ThreadId).zip(all.map(|shards| Message::Reassign(Step::Resume(shards, changed.clone())))));
}

/// A halted node.
#[must_use = "the cores wait for their stores"]
pub struct Halted {
    #[expect(clippy::vec_box, reason = "the states are received and sent back boxed")]
    shards: Vec<Box<ShardState>>,
    /// The new slot assignment.
    pub owners: OwnerMap,
    moved: SlotSet,
    /// The source and destination cores of the moves.
    core_pairs: BTreeSet<[usize; 2]>,
}

impl Halted {
    /// Takes the initial state for a new core. Returns `None` unless this halt adds a core.
    pub fn take_initial_state(&mut self) -> Option<InitialState> {
        self.shards.first_mut()?.initial_state.take()
    }

    /// Returns the store of a core.
    pub fn store(&self, core: CoreId) -> &Store {
        &self.shards[core.index()].store
    }

    /// Moves a slot to `core`, unless it has already moved during this halt.
    pub fn give(&mut self, slot: Slot, core: CoreId) {
        let pair = [self.owners.of(slot).index(), core.index()];
        if let (false, Ok([from, to])) = (self.moved.has(slot), self.shards.get_disjoint_mut(pair)) {
            RarePath::SlotMovedBetweenCores.reached();
            from.store.give_slot(slot, &mut to.store);
            self.owners.give(slot, core);
            self.moved.insert(slot);
            self.core_pairs.insert(pair);
        }
    }

    /// Publishes the new store sizes. Otherwise the first core to resume could count moved keys twice, in its own store and in
    /// the size that their previous owner last published, and might evict keys unnecessarily.
    pub fn publish_store_sizes(&self, shared: &SharedState) {
        for core in self.core_pairs.iter().flatten() {
            shared.publish_store_size(*core, self.shards[*core].store.used_bytes() as u64);
        }
    }

    /// Resumes the cores. Returns the new assignment.
    pub fn resume(mut self, out: &mut Messages) -> OwnerMap {
        for pair in &self.core_pairs {
            let Ok([from, to]) = self.shards.get_disjoint_mut(*pair) else { continue };
            let is_on_destination = |slot| self.owners.of(slot).index() == pair[1];
            from.store.give_watches(&mut to.store, is_on_destination);
            to.local_ttls.extend(from.local_ttls.extract_if(|(_, key)| is_on_destination(Slot::of_key(key))));
        }
        let changed = Changed { waiters: self.move_waiters(), owners: self.owners.clone() };
        resume(self.shards.into_iter().map(Some), Some(Arc::new(changed)), out);
        self.owners
    }

    /// Requeues the commands that are blocked on moved keys, in their original order, on those keys' new cores. Returns the
    /// commands.
    fn move_waiters(&mut self) -> Vec<Arc<Waiter>> {
        let mut waiters: Vec<Arc<Waiter>> = Vec::new();
        for (core, shards) in self.shards.iter().enumerate() {
            let still_waiting = shards.store.waiters().filter(|waiter| waiter.cores[0].index() == core);
            waiters
                .extend(still_waiting.filter(|waiter| waiter.slots.iter().any(|slot| self.moved.has(*slot))).cloned());
        }
        for waiter in &mut waiters {
            let modes = self.shards[waiter.cores[0].index()].store.waiter_modes(&waiter.id);
            for core in &waiter.cores {
                self.shards[core.index()].store.remove_waiter(&waiter.id);
            }
            Arc::make_mut(waiter).cores = self.owners.of_all(&waiter.slots);
            for core in &waiter.cores {
                self.shards[core.index()].store.add_waiter_in(modes, waiter, |key| self.owners.of(key.slot) == *core);
            }
        }
        waiters
    }
}
