//! In the simulator, a *round* is a few seconds of client traffic, faults and operator commands. This module holds the state
//! shared by the threads that generate them.

use super::checkpoint::Layout;
use super::events::{Durations, Events};
use super::faults::Fault;
use super::fleet::{Fleet, Node};
use super::history::History;
use super::loss::Risks;
use super::operator::Operation;
use super::oracle::{Copies, Place};
use super::plan::AckPolicy;
use super::steps;
use crate::chance::Chance;
use crate::kernel::{self, MS, SECOND, US};
use coreslot::base::limits::SLOTS;
use coreslot::slot::Slot;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock};
use std::thread::JoinHandle;

/// Clients send at their highest rate from `BUSY_BEFORE` before an event until `BUSY_AFTER` after it.
const BUSY_BEFORE: u64 = 2 * MS;
const BUSY_AFTER: u64 = 8 * MS;

/// The hash tags of all keys in a cluster. Initially, each of three primaries owns two tags, whose slots are on different data
/// cores.
pub const TAGS: [&str; 6] = ["b", "f", "c", "g", "a", "d"];

/// Each tag stands for this many slots, which migrate together. The first is the tag's own.
pub const SLOTS_PER_TAG: usize = 8;

pub fn slots_of(tag: usize) -> impl Iterator<Item = u16> {
    (slot_of(tag)..).step_by(101).take(SLOTS_PER_TAG)
}

/// Returns a hash tag for a slot.
pub fn hash_tag(slot: u16) -> u32 {
    static BY_SLOT: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let mut numbers = vec![0; SLOTS];
        (0..120_000_u32).for_each(|number| numbers[Slot::of_key(number.to_string().as_bytes()).index()] = number);
        assert!(!numbers.contains(&0), "every slot has a number");
        numbers
    });
    BY_SLOT[usize::from(slot)]
}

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
    /// The node that syncs and migrations mostly start from, and whose links may be slow.
    pub source: Node,
    pub durations: Durations,
    pub end: u64,
    /// The hash tag that clients and migrations prefer.
    pub hot_tag: usize,
    /// Whether the databases other than 0 are flushed and swapped.
    pub flushes: bool,
    /// Whether the hot tag's slot gets hundreds of keys.
    pub has_crowd: bool,
    /// Whether any key may be flushed or evicted. The clients that rely on their keys then do not run.
    pub erases_all: bool,
    /// Set once a client changes the definitions of search indexes.
    pub redefines: OnceLock<()>,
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

impl Round {
    pub fn choose(number: usize, fleet: Arc<Fleet>, layout: Layout, chance: &mut Chance) -> Round {
        let (plan, start) = (&fleet.plan, kernel::now());
        let Events { faults, mut operations, victim, source, durations, end } =
            Events::choose(plan, &layout, start, chance);
        let erases_all = chance.once_in(12);
        if chance.once_in(if erases_all || plan.has_core_ports { 2 } else { 5 }) {
            operations.insert(0, (start, Operation::LimitMemory));
        }
        let is_near = |tag: &usize| source % plan.shards == layout.owners[*tag] % plan.shards;
        let first = chance.below(TAGS.len() as u64) as usize;
        let hot_tag = (first..TAGS.len()).chain(0..first).find(is_near).unwrap_or(first);
        trace!("=== round {number}: primaries {:?}, victim {victim:?}", layout.primaries);
        Round {
            number,
            faults,
            operations,
            victim,
            source,
            durations,
            end,
            hot_tag,
            flushes: erases_all || chance.once_in(8),
            erases_all,
            has_crowd: chance.once_in(if plan.nodes() <= 2 { 3 } else { 10 }),
            think_time_factor: chance.pick(&[1, 4, 8, 8]),
            redefines: OnceLock::new(),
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
        self.operations.iter().any(|(_, other)| other.includes(operation))
    }

    pub fn may_change_roles(&self) -> bool {
        self.has_fault(|fault| fault == Fault::Promote)
            || self.has_operation(Operation::Failover)
            || self.fleet.plan.has_automatic_failover() && !self.faults.is_empty()
    }

    /// Returns whether no fault of this round can make a node discard a write, even one that it has not acknowledged.
    pub fn keeps_all_writes(&self) -> bool {
        use Fault::*;
        let may_elect = self.fleet.plan.has_automatic_failover() && self.fleet.plan.times_out();
        !self.has_fault(|fault| match fault {
            SlowThread | SlowLink | LowMemory | BlockReplication | BlockMigration => false,
            SlowDisk | SlowBusCore | PacketLoss | ResetConnections => may_elect,
            _ => true,
        })
    }

    /// Returns the round's victim, or a random node if there is no victim.
    pub fn target(&self, chance: &mut Chance) -> Node {
        self.victim.unwrap_or_else(|| chance.below(self.fleet.plan.nodes() as u64) as Node)
    }

    /// Returns the time of the first fault or operation after `time`.
    pub fn next_event(&self, time: u64) -> Option<u64> {
        let times = self.faults.iter().map(|(time, _)| *time).chain(self.operations.iter().map(|(time, _)| *time));
        times.filter(|other| *other > time).min()
    }

    /// Sleeps for a few [`steps`], but not beyond the next event.
    pub fn skip_steps(&self, chance: &mut Chance) {
        steps::skip(self.next_event(kernel::now()).unwrap_or(self.end).saturating_sub(kernel::now()), chance);
    }

    /// Returns how long a client waits before its next request.
    pub fn think_time(&self, chance: &mut Chance) -> u64 {
        let now = kernel::now();
        let next_burst = self.next_event(now.saturating_sub(BUSY_AFTER)).map_or(u64::MAX, |time| time - BUSY_BEFORE);
        let idle =
            if now > self.end { SECOND } else { chance.pick(&[MS, 100 * MS, 100 * MS * self.think_time_factor]) };
        chance.below(idle).min(next_burst.saturating_sub(now)) + chance.below(1500 * US * self.think_time_factor)
    }

    /// Returns how long a reply may take, if the round has no fault that could explain a longer wait.
    pub fn longest_wait(&self) -> Option<u64> {
        let has_timeouts = [Operation::Failover, Operation::MoveSlot].into_iter().any(|it| self.has_operation(it));
        self.faults.is_empty().then_some(if has_timeouts { 12 * SECOND } else { 4 * SECOND })
    }

    /// Returns where a migration target must have copied all changes before it claims the slots. The oracle knows only the current
    /// state of a copy, so nothing is required in rounds that can reset one.
    pub fn copies_of_imports(&self) -> Vec<Copies> {
        let (fleet, policy) = (&self.fleet, self.fleet.plan.ack_policy);
        let resets = self.has_fault(|it| it.is_stop() || it == Fault::SwapAddresses);
        let mut copies = Vec::new();
        for node in self.layout.primaries.iter().filter(|_| !resets && policy != AckPolicy::Memory) {
            let target = fleet.host(*node);
            let replicas = fleet.siblings(*node).into_iter().map(|it| fleet.host(it)).collect();
            copies.extend(fleet.plan.syncs_aof().then(|| Copies { target, place: Place::Aof, any_of: vec![target] }));
            copies.extend(policy.waits_for_replicas().then_some(Copies {
                target,
                place: Place::Memory,
                any_of: replicas,
            }));
        }
        copies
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
