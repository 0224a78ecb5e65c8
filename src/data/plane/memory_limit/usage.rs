//! What the cores show each other of the memory they have taken: `maxmemory` and `maxmemory-clients` are limits of the
//! node, and each core judges by the sum of all.
//!
//! Owned by the data core. While there is such a limit, a core shows at the end of a turn what it has taken, and looks in
//! each turn at most once at what the others show. So all of them together may be above a limit by what they take in one
//! turn.

use crate::base::ids::CoreId;
use crate::base::limits::MAX_CORES;
use crate::data::plane::Plane;
use crate::data::plane::client::awaited::AwaitedSlots;
use crate::data::subscribers::Subscribers;
use crate::mesh::shared_stats::Counts;
use crate::mesh::shared_stats::{Permit, Sequence, SharedStats};
use std::ops::Add;

/// What the data cores of a node have in common.
#[derive(Clone)]
pub struct SharedState {
    /// Numbers entries of the logs of commands.
    pub log_numbers: [Sequence; 3],
    /// Numbers commands that begin to wait for keys.
    pub waiters: Sequence,
    /// Where commands wait for keys of several cores.
    pub awaited: AwaitedSlots,
    /// How many clients each core has, about.
    pub clients: Counts,
    /// Which cores have subscribers for what.
    pub subscribers: Subscribers,
    /// Lets a script write before it is known which stores it needs (`scripts/late_lock.rs`).
    pub script_permit: Permit,
    /// What each core has taken.
    taken: SharedStats<FIGURES>,
}

impl Default for SharedState {
    fn default() -> SharedState {
        let (log_numbers, waiters, awaited) = Default::default();
        SharedState {
            log_numbers,
            waiters,
            awaited,
            script_permit: Permit::default(),
            subscribers: Subscribers::default(),
            clients: Counts::new(MAX_CORES),
            taken: SharedStats::new(MAX_CORES),
        }
    }
}

impl SharedState {
    /// Shows the bytes of a store in the place of its core, which is halted.
    pub(crate) fn correct_keys(&self, core: usize, bytes: u64) {
        let mut figures = self.taken.see(core);
        figures[0] = bytes;
        self.taken.show(core, figures);
    }
}

const FIGURES: usize = 5;

/// Memory that a core has taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes of its store.
    pub keys: u64,
    /// Bytes of its clients.
    pub clients: u64,
    /// The class of the largest of those that may be evicted; see
    /// [`weight::class`](crate::data::plane::memory_limit::client_eviction::class).
    pub largest_client: u64,
    /// Whether the policy may evict a key of its store.
    pub evictable: bool,
}

impl Usage {
    /// All its bytes.
    pub fn bytes(self) -> u64 {
        self.keys + self.clients
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        Usage {
            keys: self.keys + other.keys,
            clients: self.clients + other.clients,
            largest_client: self.largest_client.max(other.largest_client),
            evictable: self.evictable | other.evictable,
        }
    }
}

/// What this core shows of itself and has seen of the others.
pub struct NodeUsage {
    board: SharedStats<FIGURES>,
    core: CoreId,
    /// How many cores there are.
    pub(crate) cores: usize,
    shown: Usage,
    /// Bytes of this core when they were last noted. No limit is judged by them.
    noted: u64,
    /// All others together, if this core has looked in this turn.
    others: Option<Usage>,
}

impl NodeUsage {
    /// Of core `core`, which has taken nothing yet.
    pub fn new(common: &SharedState, core: CoreId, cores: usize) -> NodeUsage {
        NodeUsage { board: common.taken.clone(), core, cores, shown: Usage::default(), noted: 0, others: None }
    }

    /// Returns what core `core` shows.
    pub fn of(&self, core: CoreId) -> Usage {
        let [keys, clients, largest_client, evictable, _] = self.board.see(core.index());
        Usage { keys, clients, largest_client, evictable: evictable > 0 }
    }

    /// The other cores, and what they show.
    pub fn of_others(&self) -> impl Iterator<Item = (CoreId, Usage)> {
        self.cores_except(self.core).map(|core| (core, self.of(core)))
    }

    /// Returns all cores but one.
    pub fn cores_except(&self, core: CoreId) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.cores as u8).map(CoreId).filter(move |other| *other != core)
    }

    /// Returns what the others show together, as this core saw it first in this turn.
    #[inline]
    pub fn others(&mut self) -> Usage {
        match self.others {
            Some(others) => others,
            None => self.look(),
        }
    }

    /// Looks again at what the others show.
    pub fn look(&mut self) -> Usage {
        *self.others.insert(self.of_others().fold(Usage::default(), |sum, (_, taken)| sum + taken))
    }

    pub(super) fn show(&mut self, taken: Usage) {
        self.others = None;
        if taken != self.shown {
            self.shown = taken;
            self.publish();
        }
    }

    /// Notes how many bytes this core takes, whether a limit matters or not. Returns how many all cores take.
    fn note(&mut self, bytes: u64) -> u64 {
        if bytes != self.noted {
            self.noted = bytes;
            self.publish();
        }
        (0..self.cores).map(|core| self.board.see(core)[FIGURES - 1]).sum()
    }

    fn publish(&self) {
        let Usage { keys, clients, largest_client, evictable } = self.shown;
        let report = [keys, clients, largest_client, u64::from(evictable), self.noted];
        self.board.show(self.core.index(), report);
    }
}

impl Plane {
    /// Shows the other cores what this one has taken; at the end of every turn.
    #[inline]
    pub fn show_taken(&mut self) {
        if self.memory.clients.matter {
            self.memory.has_measured_clients = false;
            let (core, policy) = (self.core(), self.settings.maxmemory_policy);
            let clients = self.memory.clients.total;
            let largest_client = self.memory.clients.largest();
            // A store that another core has borrowed is as large as it was.
            let Usage { keys, evictable, .. } = self.memory.usage.shown;
            let (keys, evictable) = self
                .stores
                .at(core)
                .map_or((keys, evictable), |store| (store.used_bytes() as u64, store.has_victims(policy)));
            self.memory.usage.show(Usage { keys, clients, largest_client, evictable });
        }
    }

    /// Notes how much memory the data and clients of all cores take now, of which this core's clients take so many bytes.
    pub(crate) fn note_memory(&mut self, clients: u64) {
        let core = self.core();
        if let Some(store) = self.stores.at(core) {
            let bytes = store.used_bytes() as u64 + clients;
            let all = self.memory.usage.note(bytes);
            self.cron.note_memory(all);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_sees_what_the_others_have_taken_once_in_a_turn() {
        let common = SharedState::default();
        let mut cores: Vec<NodeUsage> = (0..3).map(|core| NodeUsage::new(&common, CoreId(core), 3)).collect();
        let taken = |keys, evictable| Usage { keys, clients: 1, largest_client: keys, evictable };
        cores[1].show(taken(10, false));
        cores[2].show(taken(20, true));
        let both = Usage { keys: 30, clients: 2, largest_client: 20, evictable: true };
        assert_eq!((cores[0].others(), cores[0].others().bytes()), (both, 32));
        cores[1].show(taken(15, false));
        assert_eq!((cores[0].others().keys, cores[0].look().keys), (30, 35));
        cores[2].show(taken(21, true));
        cores[0].show(taken(1, true));
        assert_eq!((cores[0].others().keys, cores[0].of(CoreId(0)).keys), (36, 1));
    }
}
