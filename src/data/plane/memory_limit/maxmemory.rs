//! `maxmemory`: whether there is room for a write, and how some is made.
//!
//! Owned by the data core. The limit is the node's: a core judges by what it has itself and what the others show (see
//! [`usage`](crate::data::plane::memory_limit::usage)). While the node is above it,
//! - a core that has at least as many bytes of keys as the others on average evicts; only those count in this that have
//!   keys which the policy may evict, so there always is one unless there are no such keys at all;
//! - any other evicts as much as it adds, and asks those that have more for room, so that it can get its part;
//! - one that has nothing to evict asks as well, and its writes wait for the answers. Each is room, or that there is none.
//!   Where none makes any, or nobody can, writes are refused.
//!
//! So all together may be above the limit by what each core takes in one turn, and nobody waits for somebody who waits:
//! who is asked answers at once.

use crate::base::ids::CoreId;
use crate::base::limits;
use crate::contract::settings::EvictionPolicy;
use crate::data::command::spec::flag;
use crate::data::plane::Plane;
use crate::data::plane::message::{Message, Notice, ThreadId};
use crate::data::store::Store;

/// What a core has asked the others for.
#[derive(Default)]
pub struct MaxmemoryState {
    /// Whether the store may have to be made smaller.
    pub(crate) look: bool,
    /// How many have not answered yet.
    asked: usize,
    /// Whether one that has answered made room.
    made: bool,
    /// Whether all said lately that they have nothing to evict.
    denied: bool,
    /// Whether writes wait for the answers.
    pub(crate) waits: bool,
    /// Whether all clients were weighed in this turn.
    weighed: bool,
}

impl MaxmemoryState {
    /// The turn is over.
    pub(crate) fn turn_over(&mut self) {
        self.weighed = false;
    }

    /// Those who had nothing to evict are worth asking again.
    pub(crate) fn forget_denial(&mut self) {
        self.denied = false;
    }
}

impl Plane {
    /// Looks before the turn is over whether keys have to be evicted.
    #[inline]
    pub(crate) fn evict_soon(&mut self) {
        self.memory.maxmemory.look =
            self.settings.maxmemory != 0 && !self.pauses_all_writes() && !self.leaves_eviction();
    }

    /// Returns whether evicting is the primary's business.
    fn leaves_eviction(&self) -> bool {
        self.replication.state.replica && self.settings.replica_ignore_maxmemory
    }

    /// Returns whether there is no room for a command with these flags on the stores of `cores`, even after eviction.
    #[inline(always)]
    pub(crate) fn lacks_room(&mut self, flags: u32, cores: &[CoreId]) -> bool {
        flags & flag::DENYOOM != 0
            && (self.settings.maxmemory != 0 || self.is_nearly_full(cores))
            && !self.finds_room(cores)
    }

    #[inline]
    fn is_nearly_full(&mut self, cores: &[CoreId]) -> bool {
        cores.iter().any(|core| self.stores.at(*core).is_some_and(|store| store.is_nearly_full()))
    }

    #[inline(never)]
    fn finds_room(&mut self, cores: &[CoreId]) -> bool {
        // What the command adds may be too much.
        self.evict_soon();
        if self.leaves_eviction() {
            return true;
        }
        if self.is_nearly_full(cores) && !cores.iter().all(|core| self.shrink(*core, u64::MAX)) {
            return false;
        }
        self.make_room_on(cores) || self.make_room_of_clients(cores) || self.waits_for_room()
    }

    /// Returns whether one of these stores has room now: it is everybody's.
    fn make_room_on(&mut self, cores: &[CoreId]) -> bool {
        cores.iter().any(|core| self.make_room(*core))
    }

    /// Clients may have taken their replies, or left, since they were weighed.
    fn make_room_of_clients(&mut self, cores: &[CoreId]) -> bool {
        if std::mem::replace(&mut self.memory.maxmemory.weighed, true) {
            return false;
        }
        self.count_weights();
        self.make_room_on(cores)
    }

    /// Returns whether a write of this core may be executed because others have been asked for room. Those after it wait.
    fn waits_for_room(&mut self) -> bool {
        let waits = self.memory.maxmemory.asked > 0;
        if waits && !self.memory.maxmemory.waits {
            self.memory.maxmemory.waits = true;
            self.refresh();
        }
        waits
    }

    /// Returns whether a command with these flags has to wait for room.
    pub(crate) fn must_wait_for_room(&self, flags: u32) -> bool {
        self.memory.maxmemory.waits && flags & flag::DENYOOM != 0
    }

    /// Makes room in the store of core `core`, if the node has none and the store is to give some; whether a write may
    /// be executed.
    #[inline]
    pub(crate) fn make_room(&mut self, core: CoreId) -> bool {
        let Some(limit) = Some(self.settings.maxmemory).filter(|limit| *limit > 0) else { return true };
        let allowed = limit.saturating_sub(self.taken_beside(core));
        match self.stores.at(core) {
            Some(store) if store.used_bytes() as u64 > allowed => self.make_room_above(core, allowed),
            _ => true,
        }
    }

    /// Bytes that all have taken but for the store of core `core`.
    #[inline]
    fn taken_beside(&mut self, core: CoreId) -> u64 {
        if core == self.core() && !self.stores.has_lent() {
            return self.memory.usage.others().bytes() + self.memory.clients.total;
        }
        let clients: u64 = self.memory.usage.of_others().map(|(_, taken)| taken.clients).sum();
        let mut keys = 0;
        for other in self.all_cores().into_iter().filter(|other| *other != core) {
            // What is shown of a borrowed store is what it was.
            let shown = self.memory.usage.of(other).keys;
            keys += self.stores.at(other).map_or(shown, |store| store.used_bytes() as u64);
        }
        self.memory.clients.total + clients + keys
    }

    #[cold]
    fn make_room_above(&mut self, core: CoreId, allowed: u64) -> bool {
        let own = self.stores.at(core).map_or(0, |store| store.used_bytes() as u64);
        let (count, sum) = self.evictable_beside(core);
        let shrinks = own * (count + 1) >= own + sum;
        let target = if shrinks { allowed } else { allowed.max(self.memory.usage.of(core).keys) };
        let made = self.shrink(core, target);
        if !(made && shrinks) {
            self.ask_for_room();
        }
        made
    }

    /// Returns how many other stores have keys that may be evicted, and how many bytes these take.
    fn evictable_beside(&self, core: CoreId) -> (u64, u64) {
        let all = self.all_cores().into_iter().filter(|other| *other != core);
        let evictable = all.map(|other| self.memory.usage.of(other)).filter(|taken| taken.evictable);
        evictable.fold((0, 0), |(count, sum), taken| (count + 1, sum + taken.keys))
    }

    /// Frees and evicts until the store of core `core` is within `target` bytes, a bounded number of steps; whether it is,
    /// or will be.
    fn shrink(&mut self, core: CoreId, target: u64) -> bool {
        let policy = self.settings.maxmemory_policy;
        let (samples, now) = (self.settings.maxmemory_samples, self.now.unix_ms);
        let Some(store) = self.stores.at(core) else { return true };
        let made = shrink(store, target, policy, samples, now);
        self.propagate_removed();
        made
    }

    /// Asks the cores for room that have most to evict, unless they are asked already or have none.
    fn ask_for_room(&mut self) {
        if self.memory.maxmemory.asked > 0 || self.memory.maxmemory.denied {
            return;
        }
        let (count, sum) = self.evictable_beside(self.core());
        let asked: Vec<CoreId> = self
            .memory
            .usage
            .of_others()
            .filter(|(_, taken)| taken.evictable && taken.keys * count >= sum)
            .map(|(core, _)| core)
            .collect();
        self.memory.maxmemory.asked = asked.len();
        self.memory.maxmemory.made = false;
        for core in asked {
            self.send(core.into(), Message::Tell(Notice::MakeRoom));
        }
    }

    /// Another core asks for room: it gets some more than the node lacks, so that it need not ask soon again.
    pub(crate) fn asked_for_room(&mut self, from: ThreadId) {
        let ahead = (self.settings.maxmemory / 256).min(limits::ROOM_AHEAD);
        let core = self.core();
        self.memory.usage.look();
        let allowed = self.settings.maxmemory.saturating_sub(self.taken_beside(core));
        let evicted = |plane: &mut Plane| plane.stores.at(core).map_or(0, |store| store.stats.evicted);
        let before = evicted(self);
        let fits =
            self.settings.maxmemory == 0 || self.stores.at(core).is_none_or(|s| s.used_bytes() as u64 <= allowed);
        // Even if all fits: the other may have evicted what it added, and so lack room all the same.
        if self.settings.maxmemory != 0 && !self.pauses_all_writes() && !self.leaves_eviction() {
            self.shrink(core, allowed.saturating_sub(ahead));
        }
        let made = fits || evicted(self) > before;
        // What is shown is what the other will see.
        self.show_taken();
        self.send(from, Message::Tell(Notice::MaxmemoryState(made)));
    }

    /// A core that was asked for room has made some, or could not.
    pub(crate) fn room_made(&mut self, made: bool) {
        self.memory.maxmemory.asked = self.memory.maxmemory.asked.saturating_sub(1);
        self.memory.maxmemory.made |= made;
        if self.memory.maxmemory.asked > 0 {
            return;
        }
        self.memory.maxmemory.denied = !self.memory.maxmemory.made;
        self.memory.usage.look();
        if self.memory.maxmemory.made && self.memory.maxmemory.waits {
            // Still none? Then it has been asked for again.
            self.make_room(self.core());
        }
        if self.memory.maxmemory.asked == 0 && std::mem::take(&mut self.memory.maxmemory.waits) {
            self.refresh();
        }
    }
}

/// Frees and evicts until `store` is within `target` bytes, a bounded number of steps; whether it is, or will be.
fn shrink(store: &mut Store, target: u64, policy: EvictionPolicy, samples: usize, now: u64) -> bool {
    let fits = |store: &Store| store.used_bytes() as u64 <= target && !store.is_nearly_full();
    for _ in 0..limits::EVICT_PER_COMMAND {
        if fits(store) {
            return true;
        }
        // What was deleted counts until it is freed, so that goes first.
        let more = store.reclaim(limits::RECLAIM_PER_TURN);
        // Nor is a key of today worth less than those that only a snapshot still has.
        if more || fits(store) || store.snapshot_give_way() {
            continue;
        }
        if policy == EvictionPolicy::NoEviction || !store.evict_one(policy, samples, now) {
            return false;
        }
    }
    true
}
