//! Plans and performs the moves of slots between data cores. Slots move during a *halt*, a short pause of all data cores. A halt
//! is aborted if the commands in flight do not finish in time.

use super::starter::Starter;
use crate::config::Config;
use crate::controller::now;
use crate::listeners::{Listeners, Share};
use crate::start_error::StartError;
use coreslot_base::ids::CoreId;
use coreslot_base::limits;
use coreslot_base::simulation::Threshold;
use coreslot_cores::bus::driver::Outgoing;
use coreslot_cores::clock;
use coreslot_plane::holds::board::HoldBoard;
use coreslot_plane::memory_limit::usage::SharedState;
use coreslot_plane::message::reassign::{InitialState, Step};
use coreslot_plane::message::{Message, ThreadId};
use coreslot_plane::reassign::balancer::Balancer;
use coreslot_plane::reassign::halt::{Halt, Halted, Progress};
use coreslot_plane::subscribers::Subscribers;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_slot::set::SlotSet;
use std::collections::VecDeque;

/// The interval between halts. Each consecutive aborted halt adds `RETRY_MS`.
const HALT_INTERVAL_MS: u64 = 2;

const RETRY_MS: u64 = 20;

/// After moves that no operator has asked for, clients are served for this many times as long.
const REST_FACTOR: u64 = 9;

/// If stopping the cores was slow, a halt works for as long, up to this many budgets. More halts would cost clients more.
const MAX_BUDGETS: u64 = 16;

/// A halt tolerates this much more time for each core that it stops.
const PATIENCE_PER_CORE_NS: u64 = 100_000;

/// A slot is typical if this many others on its core have more than half as many keys.
const SIMILAR_SLOTS: usize = 8;

/// The pending slot moves, and the halt in progress.
pub struct CoreResizer {
    starter: Starter,
    cpus: usize,
    /// The requested core count, until the resize completes.
    resizing: Option<usize>,
    /// The highest core count ever requested. All those cores must start, because their ports are listening.
    most_cores: usize,
    moves: VecDeque<(Slot, CoreId)>,
    /// The owners that `moves` lead to, unless they are the balancer's.
    goal: Option<OwnerMap>,
    /// How long the last halt spent on moving keys.
    work_ns: u64,
    /// The halt in progress, and its start time in monotonic ns.
    halt: Option<(Halt, u64)>,
    /// The earliest time for the next halt, in monotonic ms.
    next_at: Option<u64>,
    /// The number of consecutive aborted halts.
    failures: u64,
    balancer: Balancer,
    balanced_at: u64,
    /// Slots with too many keys for the balancer to move.
    too_large: SlotSet,
    moved: u64,
    longest_halt_ns: u64,
}

impl CoreResizer {
    pub(crate) fn backend(&self) -> coreslot_ring::Backend {
        self.starter.backend()
    }

    pub(crate) fn shared(&self) -> &SharedState {
        self.starter.shared_state()
    }

    pub(crate) fn subscribers(&self) -> &Subscribers {
        &self.starter.shared_state().subscribers
    }

    pub(crate) fn holds(&self) -> &HoldBoard {
        &self.starter.shared_state().holds
    }

    pub(crate) fn recorder(&self) -> &coreslot_plane::recorder::Recorder {
        &self.starter.shared_state().recorder
    }

    /// Creates an idle resizer for a process with `cpus` CPUs.
    pub fn new(starter: Starter, cpus: usize) -> CoreResizer {
        CoreResizer {
            starter,
            cpus,
            resizing: None,
            most_cores: 0,
            moves: VecDeque::new(),
            goal: None,
            work_ns: 0,
            halt: None,
            next_at: None,
            failures: 0,
            balancer: Balancer::default(),
            balanced_at: 0,
            too_large: SlotSet::default(),
            moved: 0,
            longest_halt_ns: 0,
        }
    }

    pub(crate) fn note_sent(&mut self, outgoing: &Outgoing) {
        self.halt.iter_mut().for_each(|(halt, _)| halt.note_sent(&outgoing.messages));
    }

    fn has_moves(&self) -> bool {
        !self.moves.is_empty()
    }

    pub(crate) fn next_at(&self) -> Option<u64> {
        self.next_at
    }

    pub(crate) fn balancer(&mut self) -> &mut Balancer {
        &mut self.balancer
    }

    /// Returns the number of slots still to move, the number already moved, and the duration of the longest halt in ns.
    pub(crate) fn stats(&self) -> (usize, u64, u64) {
        (self.moves.len(), self.moved, self.longest_halt_ns)
    }

    pub(crate) fn reset_stats(&mut self) {
        (self.moved, self.longest_halt_ns) = (0, 0);
    }

    /// Runs the balancer, at most once per second. The slot moves that it proposes are queued only if `may_move` is set and no
    /// resize is in progress.
    pub(crate) fn rebalance(&mut self, owners: &OwnerMap, may_move: bool, now: u64) {
        if now >= self.balanced_at + 1000 {
            self.balanced_at = now;
            let moves = self.balancer.rebalance(owners, |slot| !self.too_large.has(slot));
            if self.resizing.is_none() && (may_move || self.goal.is_none()) {
                (self.moves, self.goal) = (moves.into_iter().filter(|_| may_move).collect(), None);
            }
        }
    }

    /// Starts the next halt if one is due. Returns whether it did.
    pub(crate) fn try_halt(&mut self, may_halt: bool, cores: usize, outgoing: &mut Outgoing) -> bool {
        self.next_at.take_if(|at| *at <= now().mono_ms);
        let has_work = self.resizing.is_some() || self.has_moves() || self.lacks_cores(cores);
        let is_due = has_work && self.halt.is_none() && self.next_at.is_none() && may_halt;
        if is_due {
            let halt = Halt::begin(cores, self.lacks_cores(cores), &mut outgoing.messages);
            self.halt = Some((halt, clock::monotonic_ns()));
        }
        is_due
    }

    pub(crate) fn lacks_cores(&self, cores: usize) -> bool {
        self.most_cores > cores
    }

    /// Records a data core's answer during a halt.
    pub(crate) fn record(
        &mut self,
        from: ThreadId,
        step: Step,
        owners: &OwnerMap,
        outgoing: &mut Outgoing,
    ) -> Progress {
        let Some((ref mut halt, began)) = self.halt else { return Progress::Waiting };
        let patience = limits::HALT_PATIENCE_NS * (1 + self.failures) + PATIENCE_PER_CORE_NS * owners.active() as u64;
        let is_in_time = clock::monotonic_ns() - began < patience;
        let progress = halt.answered(from, step, owners, is_in_time, &mut outgoing.messages);
        match progress {
            Progress::Waiting => {}
            Progress::Aborted => self.failures = (self.failures + 1).min(20),
            Progress::Halted(_) => self.failures = 0,
        }
        progress
    }

    /// Ends the halt. Returns the new core count if that completes a resize.
    pub(crate) fn end_halt(&mut self, owners: &OwnerMap) -> Option<usize> {
        debug_assert!(self.halt.is_some());
        let (_, began) = self.halt.take()?;
        self.longest_halt_ns = self.longest_halt_ns.max(clock::monotonic_ns() - began);
        let rest_ms =
            if self.resizing.is_some() { 0 } else { REST_FACTOR * std::mem::take(&mut self.work_ns) / 1_000_000 };
        self.next_at = Some(now().mono_ms + HALT_INTERVAL_MS.max(rest_ms) + RETRY_MS * self.failures);
        self.resizing.take_if(|cores| self.moves.is_empty() && *cores == owners.active())
    }

    /// Acquires threads and ports for the configured number of cores.
    pub(crate) fn prepare_cores(&mut self, config: &Config, listeners: &mut Listeners) -> Result<(), StartError> {
        let wanted = config.data_cores(self.cpus);
        self.starter.prepare(wanted)?;
        listeners.add_cores(config, wanted)
    }

    pub(crate) fn wanted_cores(&self, config: &Config) -> usize {
        config.data_cores(self.cpus)
    }

    /// Plans the slot moves that lead to `goal`, unless they are planned already.
    pub(crate) fn set_goal(&mut self, goal: OwnerMap, owners: &OwnerMap) {
        if self.goal.as_ref() != Some(&goal) {
            self.moves = Slot::all()
                .map(|slot| (slot, goal.of(slot)))
                .filter(|(slot, core)| owners.of(*slot) != *core)
                .collect();
            (self.goal, self.next_at) = (Some(goal), self.next_at.or(Some(now().mono_ms)));
        }
    }

    /// Plans a change of the core count.
    pub(crate) fn resize_cores(&mut self, goal: OwnerMap, owners: &OwnerMap) {
        let wanted = goal.active();
        (self.resizing, self.most_cores, self.goal) = (Some(wanted), self.most_cores.max(wanted), None);
        self.set_goal(goal, owners);
        log::info!("Changing to {wanted} data cores: {} slots to reassign", self.moves.len());
    }

    /// Adds a core without slots.
    pub(crate) fn add_core(
        &mut self,
        owners: &mut OwnerMap,
        initial_state: InitialState,
        share: Share,
        outgoing: &mut Outgoing,
    ) {
        let cores = owners.cores().count();
        let starter = &mut self.starter;
        let ((port, mut links), ring) = (starter.mesh.add_node(), starter.rings[cores]);
        owners.set_cores(cores + 1, owners.active());
        outgoing
            .new_cores
            .extend(starter.launch(owners, initial_state, port, share).map(|waker| (links.remove(0), waker)));
        let attach = links.into_iter().map(|link| Message::Attach(Box::new(link), ring));
        outgoing.messages.extend((0..).map(ThreadId).zip(attach));
    }

    /// Moves as many slots as one halt has time for.
    pub(crate) fn move_slots(&mut self, cores: usize, halted: &mut Halted) {
        let began = clock::monotonic_ns();
        let (stopping_ns, budget) =
            (self.halt.as_ref().map_or(0, |(_, at)| began - at), Threshold::HaltWorkNs.get() as u64);
        let until = began + stopping_ns.clamp(budget, MAX_BUDGETS * budget);
        halted.owners.set_cores(cores, self.resizing.unwrap_or(halted.owners.active()));
        while let Some((slot, core)) = self.moves.pop_front_if(|_| clock::monotonic_ns() < until) {
            if halted.store(core).is_nearly_full() {
                log::warn!("Data core {} is full: slot reassignment stopped. Increase data-cores.", core.0);
                self.moves.clear();
            } else if self.resizing.is_none() && is_too_large(halted, slot) {
                self.too_large.insert(slot);
            } else {
                halted.give(slot, core);
                self.moved += 1;
            }
        }
        self.work_ns = clock::monotonic_ns() - began;
        halted.publish_store_sizes(self.starter.shared_state());
    }
}

/// Returns whether a slot is both slow to move and far larger than the others on its core. A typical slot can always move.
fn is_too_large(halted: &Halted, slot: Slot) -> bool {
    let core = halted.owners.of(slot);
    let size = halted.store(core).slot_size(slot);
    let others = Slot::all().filter(|other| *other != slot && halted.owners.of(*other) == core);
    let sizes = others.map(|other| halted.store(core).slot_size(other));
    size > limits::BALANCED_SLOT_KEYS && sizes.filter(|other| 2 * other > size).nth(SIMILAR_SLOTS - 1).is_none()
}
