//! In the simulator, a *round* is a few seconds of client traffic, faults and operator commands. This module holds the state
//! shared by the threads that generate them.
//!
//! Each round enables only a few kinds of *events* (faults and operator commands), so that particular combinations occur often.
//! Clients are busiest around the events. Data loss is most likely when a node stops during another fault, so many rounds
//! *escalate*: they stop a node while the earlier faults are still active.

use super::checkpoint::Layout;
use super::faults::Fault;
use super::fleet::{Fleet, Node};
use super::history::History;
use super::loss::Risks;
use super::operator::Operation;
use crate::chance::Chance;
use crate::kernel::{self, MS, SECOND, US};
use coreslot::slot::Slot;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::JoinHandle;

/// Clients send at their highest rate from `BUSY_BEFORE` before an event until `BUSY_AFTER` after it.
const BUSY_BEFORE: u64 = 2 * MS;
const BUSY_AFTER: u64 = 8 * MS;

/// The hash tags of all keys in a cluster. Initially, each of three primaries owns two tags, whose slots are on different data
/// cores.
pub const TAGS: [&str; 6] = ["b", "f", "c", "g", "a", "d"];

pub fn slot_of(tag: usize) -> u16 {
    Slot::of_key(TAGS[tag].as_bytes()).number()
}

pub struct Round {
    pub number: usize,
    pub fleet: Arc<Fleet>,
    /// The nodes' roles at the start of the round.
    pub layout: Layout,
    /// The faults and their injection times, in chronological order.
    pub faults: Vec<(u64, Fault)>,
    pub operations: Vec<(u64, Operation)>,
    /// The only node that faults are aimed at, if the round has one.
    pub victim: Option<Node>,
    /// Whether all faults stay active until the round's final fault, which stops the victim.
    pub escalates: bool,
    pub end: u64,
    /// A multiplier for the clients' pauses between requests. Rounds with little traffic run faster, so more faults get tried.
    think_time_factor: u64,
    /// When the last fault was removed.
    healed: OnceLock<u64>,
    is_stopping: OnceLock<()>,
    /// The clients' shared routing table: the last known owner of each hash tag.
    routes: Mutex<Vec<Node>>,
    history: Mutex<History>,
    risks: Mutex<Risks>,
}

/// Returns up to `max_events` events at random times, using at most `kinds` distinct entries of `choices`.
fn schedule<T: Copy>(
    choices: &[T],
    kinds: u64,
    max_events: u64,
    start: u64,
    end: u64,
    chance: &mut Chance,
) -> Vec<(u64, T)> {
    let kinds: Vec<T> = (0..chance.within(1..=kinds)).map(|_| chance.pick(choices)).collect();
    let count = chance.within(kinds.len() as u64..=max_events) as usize;
    let mut events: Vec<_> = kinds.iter().cycle().take(count).map(|kind| (chance.within(start..=end), *kind)).collect();
    events.sort_by_key(|(time, _)| *time);
    events
}

impl Round {
    pub fn choose(number: usize, fleet: Arc<Fleet>, layout: Layout, chance: &mut Chance) -> Round {
        let (plan, start) = (&fleet.plan, kernel::now());
        let mut end = start + chance.pick(&[300 * MS, 2 * SECOND, 4 * SECOND]);
        let is_gentle = chance.once_in(4);
        let escalates = !is_gentle && chance.once_in(2);
        let victim = match chance.below(6) {
            0 | 1 if !escalates => None,
            2 => Some(chance.below(plan.nodes() as u64) as Node),
            _ => Some(chance.pick(&layout.primaries)),
        };
        let choices = if is_gentle { vec![Fault::SlowThread] } else { Fault::choices(plan, victim.is_some()) };
        let faults = if escalates {
            let (stops, others): (Vec<Fault>, Vec<Fault>) = choices.into_iter().partition(|fault| fault.is_stop());
            let mut faults = schedule(&others, 2, 2, start + 20 * MS, start + 200 * MS, chance);
            end = start + chance.within(200 * MS..=3 * SECOND);
            faults.push((end, chance.pick(&stops)));
            faults
        } else {
            schedule(&choices, 3, 5, start + 20 * MS, end, chance)
        };
        let mut operations = schedule(&Operation::choices(plan, is_gentle), 3, 6, start + 20 * MS, end, chance);
        if !is_gentle {
            // Move some operations to just before a fault, so that the fault hits them while they are in progress.
            for ((time, _), (fault_time, _)) in operations.iter_mut().zip(&faults) {
                let longest = chance.pick(&[MS, 10 * MS, 100 * MS]);
                *time =
                    if chance.once_in(2) { fault_time - chance.below(longest).min(fault_time - start) } else { *time };
            }
            operations.sort_by_key(|(time, _)| *time);
            operations.truncate(if chance.once_in(3) { 0 } else { usize::MAX });
        }
        if chance.once_in(4) {
            operations.insert(0, (start, Operation::LimitMemory));
        }
        trace!("=== round {number}: primaries {:?}, victim {victim:?}", layout.primaries);
        Round {
            number,
            faults,
            operations,
            victim,
            escalates,
            end,
            think_time_factor: chance.pick(&[1, 4, 8, 8]),
            healed: OnceLock::new(),
            is_stopping: OnceLock::new(),
            routes: Mutex::new(layout.owners.clone()),
            history: Mutex::default(),
            risks: Mutex::new(Risks::default()),
            layout,
            fleet,
        }
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub fn risks(&self) -> MutexGuard<'_, Risks> {
        self.risks.lock().unwrap()
    }

    pub fn route(&self, tag: usize) -> Node {
        if self.fleet.plan.is_cluster { self.routes.lock().unwrap()[tag] } else { self.fleet.standalone_primary() }
    }

    pub fn set_route(&self, tag: usize, node: Node) {
        self.routes.lock().unwrap()[tag] = node;
    }

    pub fn has_fault(&self, predicate: impl Fn(Fault) -> bool) -> bool {
        self.faults.iter().any(|(_, fault)| predicate(*fault))
    }

    pub fn has_operation(&self, operation: Operation) -> bool {
        self.operations.iter().any(|(_, other)| *other == operation)
    }

    /// Returns the round's victim, or a random node if there is no victim.
    pub fn target(&self, chance: &mut Chance) -> Node {
        self.victim.unwrap_or_else(|| chance.below(self.fleet.plan.nodes() as u64) as Node)
    }

    /// Returns how long a client waits before its next request.
    pub fn think_time(&self, chance: &mut Chance) -> u64 {
        let now = kernel::now();
        let times = self.faults.iter().map(|(time, _)| *time).chain(self.operations.iter().map(|(time, _)| *time));
        let next_burst = times.filter(|time| time + BUSY_AFTER > now).min().map_or(u64::MAX, |time| time - BUSY_BEFORE);
        let idle =
            if now > self.end { SECOND } else { chance.pick(&[MS, 100 * MS, 100 * MS * self.think_time_factor]) };
        chance.below(idle).min(next_burst.saturating_sub(now)) + chance.below(1500 * US * self.think_time_factor)
    }

    pub fn mark_healed(&self) {
        self.healed.get_or_init(kernel::now);
    }

    /// Returns the time since the last fault was removed, or 0 if faults are still active.
    pub fn time_since_healed(&self) -> u64 {
        self.healed.get().map_or(0, |healed| kernel::now() - healed)
    }

    pub fn is_stopping(&self) -> bool {
        self.is_stopping.get().is_some()
    }

    /// Lets the clients finish their requests, and waits for them.
    pub fn finish(&self, clients: Vec<JoinHandle<()>>) {
        kernel::sleep(200 * MS);
        self.is_stopping.get_or_init(|| ());
        clients.into_iter().for_each(|client| client.join().expect("a panic exits the process"));
    }
}

/// Starts a simulated thread of the test process.
pub fn spawn(name: String, work: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    std::thread::Builder::new().name(name).spawn(work).expect("simulated threads are unlimited")
}
