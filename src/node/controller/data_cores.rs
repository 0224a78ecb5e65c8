//! How many data cores there are, and which has which slots: `CONFIG SET data-cores` and the balancer, halt by halt
//! ([`reassign`](crate::data::plane::reassign)).
//!
//! A core that is wanted no more gives all its slots away and gets no new clients. Its thread goes on serving those that it has.

pub mod starter;

use crate::base::ids::CoreId;
use crate::base::limits;
use crate::cores::bus::driver::Outgoing;
use crate::cores::clock;
use crate::data::plane::message::reassign::{Briefing, Step};
use crate::data::plane::message::{Message, ThreadId};
use crate::data::plane::reassign::balancer::Balancer;
use crate::data::plane::reassign::halt::{Halt, Halted, Progress};
use crate::data::subscribers::Subscribers;
use crate::node::controller::replication::target_by;
use crate::node::controller::{Controller, now};
use crate::node::start_error::StartError;
use crate::slot::Slot;
use crate::slot::owner::OwnerMap;
use crate::slot::set::SlotSet;
use starter::Starter;
use std::collections::VecDeque;

/// Milliseconds between two halts, about, and after one that was given up.
const REST_MS: u64 = 2;
const RETRY_MS: u64 = 20;

/// See the module's header.
pub struct DataCores {
    starter: Starter,
    /// How many CPUs the process has.
    cpus: usize,
    /// The number of cores that CONFIG SET has asked for, until all have their slots.
    resizing: Option<usize>,
    /// Slots that are to go to other cores.
    pub(super) moves: VecDeque<(Slot, CoreId)>,
    /// The halt that is under way, and when it began.
    halt: Option<(Halt, u64)>,
    /// When the next one is due, in ms, if that is before the next tick.
    pub(super) next_at: Option<u64>,
    /// How many in a row were given up.
    failures: u64,
    pub(super) balancer: Balancer,
    /// When it was last asked, in ms.
    judged_at: u64,
    /// Slots that it has wanted to move, and that had too many keys.
    too_large: SlotSet,
    pub(super) moved: u64,
    pub(super) longest_halt_ns: u64,
}

impl DataCores {
    pub(super) fn backend(&self) -> crate::ring::Backend {
        self.starter.backend()
    }

    pub(super) fn subscribers(&self) -> &Subscribers {
        &self.starter.shared_state().subscribers
    }

    /// The state of a node that has just started its cores, on a machine with so many CPUs.
    pub fn new(starter: Starter, cpus: usize) -> DataCores {
        DataCores {
            starter,
            cpus,
            resizing: None,
            moves: VecDeque::new(),
            halt: None,
            next_at: None,
            failures: 0,
            balancer: Balancer::default(),
            judged_at: 0,
            too_large: SlotSet::default(),
            moved: 0,
            longest_halt_ns: 0,
        }
    }

    /// Takes note of what the bus core is about to send.
    pub(super) fn note_sent(&mut self, outgoing: &Outgoing) {
        self.halt.iter_mut().for_each(|(halt, _)| halt.note_sent(&outgoing.messages));
    }

    fn has_work(&self) -> bool {
        self.resizing.is_some() || !self.moves.is_empty()
    }
}

impl Controller {
    /// Gets threads and ports for as many data cores as the configuration says.
    pub(super) fn prepare_cores(&mut self) -> Result<(), StartError> {
        let wanted = self.config.data_cores(self.data_cores.cpus);
        self.data_cores.starter.prepare(wanted)?;
        self.listeners.add_cores(&self.config, wanted)
    }

    /// Begins to deal the slots out to these.
    pub(super) fn resize_cores(&mut self) {
        let wanted = self.config.data_cores(self.data_cores.cpus);
        let goal = OwnerMap::new(wanted, self.config.has_core_ports());
        let moves = Slot::all().map(|slot| (slot, goal.of(slot))).filter(|(slot, core)| self.owners.of(*slot) != *core);
        let state = &mut self.data_cores;
        (state.resizing, state.moves, state.next_at) = (Some(wanted), moves.collect(), Some(now().mono_ms));
        log::info!("Changing to {wanted} data cores: {} slots are to move between them", state.moves.len());
    }

    /// The regular work.
    pub(super) fn tick_cores(&mut self, outgoing: &mut Outgoing) {
        let (now, may_halt) = (now().mono_ms, self.may_halt());
        let state = &mut self.data_cores;
        if now >= state.judged_at + 1000 {
            state.judged_at = now;
            let moves = state.balancer.judge(&self.owners, |slot| !state.too_large.has(slot));
            let balances = self.config.balances_cores();
            if state.resizing.is_none() {
                state.moves = moves.into_iter().filter(|_| balances && may_halt).collect();
            }
        }
        self.halt_if_due(outgoing);
    }

    /// Begins the next halt, if there is something to do and its time has come.
    pub(super) fn halt_if_due(&mut self, outgoing: &mut Outgoing) {
        self.data_cores.next_at.take_if(|at| *at <= now().mono_ms);
        let state = &self.data_cores;
        if state.has_work() && state.halt.is_none() && state.next_at.is_none() && self.may_halt() {
            let halt = Halt::begin(self.cores, self.lacks_cores(), &mut outgoing.messages);
            self.data_cores.halt = Some((halt, clock::monotonic_ns()));
            self.replication_driver.replication.halt();
        }
    }

    fn lacks_cores(&self) -> bool {
        self.data_cores.resizing.is_some_and(|wanted| wanted > self.cores)
    }

    /// Returns whether nothing long is under way that goes by the owners of slots.
    fn may_halt(&self) -> bool {
        !self.snapshot_is_made()
            && !self.is_loading()
            && !self.replication_driver.makes_stores()
            && self.slot_migrations.is_idle()
            && !self.aof.holds
            && self.ending.is_none()
    }

    /// Takes a data core's answer in a halt.
    pub(super) fn halt_answered(&mut self, from: ThreadId, step: Step, outgoing: &mut Outgoing) {
        let state = &mut self.data_cores;
        let Some((ref mut halt, began)) = state.halt else { return };
        let is_patient = clock::monotonic_ns() - began < limits::HALT_PATIENCE_NS * (1 + state.failures);
        match halt.answered(from, step, &self.owners, is_patient, &mut outgoing.messages) {
            Progress::Waiting => return,
            Progress::GivenUp => state.failures = (state.failures + 1).min(20),
            Progress::Halted(mut halted) => {
                state.failures = 0;
                match halted.take_briefing() {
                    _ if !self.may_halt() => {}
                    Some(briefing) => self.add_core(&mut halted.owners, briefing, outgoing),
                    None if self.lacks_cores() => {}
                    None => self.move_slots(&mut halted),
                }
                self.owners = halted.resume(&mut outgoing.messages);
            }
        }
        self.end_halt(began, outgoing);
    }

    fn end_halt(&mut self, began: u64, outgoing: &mut Outgoing) {
        let state = &mut self.data_cores;
        state.halt = None;
        state.longest_halt_ns = state.longest_halt_ns.max(clock::monotonic_ns() - began);
        state.next_at = Some(now().mono_ms + REST_MS + RETRY_MS * state.failures);
        if let Some(cores) = state.resizing.take_if(|cores| state.moves.is_empty() && *cores == self.owners.active()) {
            log::info!("The node has {cores} data cores now");
            self.reconfigure_cluster(outgoing);
        }
        let (cores, target) = (self.cores, target_by(self.replication_driver.registry, self.owners.clone()));
        self.with_replication(outgoing, |replication| replication.end_halt(cores, target));
    }

    /// Adds a core without slots.
    fn add_core(&mut self, owners: &mut OwnerMap, briefing: Briefing, outgoing: &mut Outgoing) {
        // Without descriptors it is tried again.
        let Some(share) = self.listeners.shares().ok().and_then(|shares| shares.into_iter().nth(self.cores)) else {
            return;
        };
        let starter = &mut self.data_cores.starter;
        let ((port, mut links), ring) = (starter.mesh.add_node(), starter.rings[self.cores]);
        self.cores += 1;
        self.aof.recorded.push(0);
        owners.set_cores(self.cores, owners.active());
        outgoing.new_cores.extend(starter.launch(owners, briefing, port, share).map(|waker| (links.remove(0), waker)));
        let attach = links.into_iter().map(|link| Message::Attach(Box::new(link), ring));
        outgoing.messages.extend((0..).map(ThreadId).zip(attach));
    }

    /// Moves as many slots as one halt has time for.
    fn move_slots(&mut self, halted: &mut Halted) {
        let (state, until) = (&mut self.data_cores, clock::monotonic_ns() + limits::HALT_WORK_NS);
        halted.owners.set_cores(self.cores, state.resizing.unwrap_or(halted.owners.active()));
        while let Some((slot, core)) = state.moves.pop_front_if(|_| clock::monotonic_ns() < until) {
            if halted.store(core).is_nearly_full() {
                log::warn!(
                    "Data core {} is full: the remaining slots stay where they are. Cure: more data-cores.",
                    core.0
                );
                state.moves.clear();
            } else if state.resizing.is_none()
                && halted.store(halted.owners.of(slot)).slot_size(slot) > limits::BALANCED_SLOT_KEYS
            {
                state.too_large.insert(slot);
            } else {
                halted.give(slot, core);
                state.moved += 1;
            }
        }
        halted.show_usage(state.starter.shared_state());
    }
}
