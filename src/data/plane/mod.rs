//! The data plane of one core: bytes of clients in, replies and messages to other cores out.
//!
//! A [`Plane`] belongs to one data core's thread. It is sans-I/O: the driver (`cores::data_core`) feeds
//! it received bytes and messages, and carries away what it leaves in [`Plane::output`]. It never blocks, never reads a
//! clock and never touches a socket.
//!
//! Reading order: [`message`] (what cores say to each other), [`request`] (a command as it is called), [`client`] (a
//! connection), [`input`] and [`dispatch`] (bytes to commands to replies), then the rooms, each with a page of its own:
//! [`cross_core`], [`scripts`], [`replication`], [`push`], [`memory_limit`], [`reassign`], [`proxy`], [`commands`].
//! Types that several rooms need are
//! in the first three; a room's file holds its methods of the plane, and the state that only it knows.
//!
//! Invariants:
//! - A command executes on stores that are here: this core's own, or borrowed ones. While this core's
//!   store is lent or reserved (`locked`), no other command touches it.
//! - Replies of a client leave in the order of its commands.
//! - Everything a client can make grow has a bound (`base::limits`).

pub mod client;
pub mod command_timing;
pub mod commands;
pub mod connection_end;
pub mod cron;
pub mod cross_core;
pub mod dispatch;
pub(crate) mod execute;
pub mod holds;
pub mod input;
pub mod links;
pub mod memory_limit;
pub mod message;
pub mod output;
mod profile;
pub mod proxy;
pub mod push;
pub mod reassign;
pub mod registry;
pub mod replication;
pub mod request;
pub mod sampler;
pub mod scripts;
pub mod shard_lock;
mod slot_access;
pub mod stall;
pub mod wakeups;

#[cfg(any(test, fuzzing))]
pub mod any_command;
#[cfg(any(test, fuzzing))]
pub mod any_payload;
#[cfg(test)]
mod order_tests;
#[cfg(any(test, fuzzing))]
pub mod testing;
#[cfg(test)]
mod tests;

use crate::base::ids::{ClientSlot, CoreId};
use crate::contract::node_state::{NodeState, PausedClients};
use crate::contract::settings::Settings;
use crate::contract::topology::Topology;
use crate::data::exec::Effects;
use crate::data::key::KeyHasher;
use crate::data::plane::commands::acl::Access;
use crate::data::plane::commands::stats::Stats;
use crate::data::plane::cross_core::CrossCore;
use crate::data::plane::memory_limit::MemoryLimits;
use crate::data::plane::memory_limit::usage::SharedState;
pub use crate::data::plane::message::stats::NodeFacts;
use crate::data::plane::output::Output;
use crate::data::plane::push::Push;
use crate::data::plane::registry::Registry;
use crate::data::plane::replication::Replication;
use crate::data::plane::scripts::job::Scripts;
use crate::data::route::Routes;
use crate::data::store::{Store, Stores};
use crate::resp::{Proto, Reply};
use crate::slot::owner::OwnerMap;
use client::table::Clients;
use holds::{Hold, Holds, Reason, Scope};
use message::{Message, ThreadId};
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use std::sync::Arc;

/// The time of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Unix time in milliseconds.
    pub unix_ms: u64,
    /// Nanoseconds on a clock that never goes back.
    pub mono_ns: u64,
}

/// How the node was started, as far as a data core must know.
#[derive(Clone)]
pub struct PlaneOptions {
    /// Which core this is.
    pub core: CoreId,
    /// How many data cores there are.
    pub cores: usize,
    /// Which of them owns which slots.
    pub owners: OwnerMap,
    /// The process's key hash.
    pub hasher: KeyHasher,
    /// Nanoseconds on a clock that never goes back: the driver's, so that the plane reads none itself.
    pub clock: fn() -> u64,
    /// Seed of this core's random choices.
    pub seed: u64,
    /// Unix time in microseconds.
    pub wall_clock: fn() -> u64,
    /// Nanoseconds of CPU that the calling thread has taken.
    pub cpu_clock: fn() -> u64,
    /// What INFO and others say of the node as a whole.
    pub facts: Arc<NodeFacts>,
    /// What all cores share.
    pub common: SharedState,
}

/// One data core's clients, store and everything between them.
pub struct Plane {
    /// How the node was started.
    pub options: PlaneOptions,
    /// The time of this turn.
    pub now: Now,
    /// Settings by which this core goes.
    pub settings: Arc<Settings>,
    /// Topology by which this core goes.
    pub topology: Arc<Topology>,
    /// For each slot, the core that serves it; made from `topology`.
    pub routes: Routes,
    /// All commands.
    pub registry: &'static Registry,
    /// This core's store and those lent to it.
    pub stores: Stores,
    /// Clients of this core.
    pub clients: Clients,
    /// Commands on their way to being executed.
    pub input: input::Input,
    /// Why commands are delayed or checked.
    holds: Holds,
    random: Xoshiro256PlusPlus,
    /// Effects of the command that is being executed.
    effects: Effects,
    /// Replies, messages and orders that leave with this turn.
    pub output: Output,
    /// Users and what they were denied.
    pub access: Access,
    /// Work that takes several cores.
    pub cross_core: CrossCore,
    /// Scripts and functions.
    pub scripts: Scripts,
    /// Log, role and snapshots.
    pub replication: Replication,
    /// Commands that other nodes execute for clients of this core.
    pub proxy: proxy::Proxy,
    /// Subscribers, monitors, and clients that track keys.
    pub push: Push,
    /// Limits of memory.
    pub memory: MemoryLimits,
    /// Counters, and what INFO and others tell.
    pub stats: Stats,
    /// Background work.
    pub cron: cron::Cron,
}

impl Plane {
    /// A core without clients.
    pub fn new(
        options: PlaneOptions,
        settings: Arc<Settings>,
        topology: Arc<Topology>,
        registry: &'static Registry,
        store: Store,
    ) -> Plane {
        let routes = Routes::new(&settings, &topology, options.owners.clone());
        let stores = Stores::new(options.core, routes.owners().clone(), options.cores, store);
        let mut plane = Plane {
            now: Now::default(),
            routes,
            stores,
            clients: Clients::default(),
            registry,
            input: input::Input::default(),
            holds: Holds::default(),
            random: Xoshiro256PlusPlus::seed_from_u64(options.seed),
            effects: Effects::default(),
            output: Output::default(),
            access: Access::default(),
            cross_core: CrossCore::new(options.cores, options.common.awaited.clone()),
            scripts: Scripts::default(),
            replication: Replication::new(options.core, options.cores),
            proxy: proxy::Proxy::default(),
            push: Push::new(options.core, options.cores, options.common.subscribers.clone()),
            memory: MemoryLimits::new(&options.common, options.core, options.cores),
            stats: Stats::new(registry.len(), options.common.log_numbers.clone()),
            cron: cron::Cron::default(),
            settings,
            topology,
            options,
        };
        plane.refresh_profile();
        plane.apply_state();
        plane
    }

    /// This core.
    pub fn core(&self) -> CoreId {
        self.options.core
    }

    /// The bus core.
    pub fn bus(&self) -> ThreadId {
        ThreadId::BUS
    }

    /// All data cores, this one among them.
    pub fn data_cores(&self) -> impl Iterator<Item = ThreadId> + use<> {
        (0..self.options.cores as u16).map(ThreadId)
    }

    /// All data cores but this one.
    fn other_cores(&self) -> impl Iterator<Item = ThreadId> + use<> {
        let me = ThreadId::from(self.core());
        self.data_cores().filter(move |peer| *peer != me)
    }

    /// All data cores and the bus core.
    pub fn everybody(&self) -> impl Iterator<Item = ThreadId> + use<> {
        self.data_cores().chain([ThreadId::BUS])
    }

    /// A writer for the next reply of client `at`.
    pub fn reply(&mut self, at: ClientSlot) -> Reply<'_> {
        let client = &mut self.clients[at];
        let proto = client.session.proto;
        Reply::new(self.output.replies.buffer_for(client, &mut self.output.unwanted), proto)
    }

    /// The protocol client `at` speaks.
    pub fn proto(&self, at: ClientSlot) -> Proto {
        self.clients[at].session.proto
    }

    /// Sends a message, behind the commands that clients have sent elsewhere so far: the message may tell of what came after them.
    fn send(&mut self, to: ThreadId, message: Message) {
        if self.cross_core.has_hops {
            self.flush_batches();
        }
        self.output.messages.push((to, message));
    }

    /// Returns whether commands need no checks but those for [`Reason::Confirmation`].
    #[inline(always)]
    fn is_unhindered(&self) -> bool {
        self.holds.is_empty_except(Reason::Confirmation) && !self.cross_core.lock.is_contended()
    }

    /// Delays the commands in `scope` until the hold is lifted.
    fn hold(&mut self, reason: Reason, scope: Scope) {
        self.hold_until(reason, scope, u64::MAX);
    }

    /// Does the same, at most until a Unix time in milliseconds.
    fn hold_until(&mut self, reason: Reason, scope: Scope, until: u64) {
        self.holds.insert(Hold { reason, scope, until });
        self.sync_store();
    }

    /// Ends a hold. Its clients resume at the end of the turn.
    #[inline]
    fn lift(&mut self, reason: Reason) {
        if self.holds.remove(reason) {
            self.sync_store();
        }
    }

    /// Passes new settings or a new node state on to the subsystems.
    fn apply_state(&mut self) {
        let NodeState { log, replica, good_replicas, waits, .. } = *self.replication.state;
        let settings = &self.settings;
        let wanted = if settings.min_replicas_max_lag > 0 { settings.min_replicas_to_write } else { 0 };
        self.replication.lacks_replicas = !replica && good_replicas < wanted;
        self.holds.set_check(Reason::Restricted, self.replication.lacks_replicas || self.replication.state.restricts());
        self.holds.set_check(Reason::Confirmation, settings.ack_policy.is_strict() || settings.reads_need_lease);
        self.memory.clients.matter = settings.maxmemory_clients != 0 || settings.maxmemory != 0;
        self.replication.log.set_on(log);
        self.replication.log.set_of_replica(replica);
        self.effects.logged = log;
        match waits {
            PausedClients::Nobody => self.lift(Reason::StateChange),
            PausedClients::Writers => self.hold(Reason::StateChange, Scope::Writes),
            PausedClients::Everybody => self.hold(Reason::StateChange, Scope::Input),
        }
        self.sync_store();
    }

    /// Returns whether expired keys stay. A node that is loading does not know yet whether it is a replica.
    fn keeps_expired(&self) -> bool {
        self.holds.is_paused() || self.replication.state.replica || self.replication.state.loading
    }

    /// Brings this core's store up to date. A store that is away is updated when it returns.
    fn sync_store(&mut self) {
        let keeps_expired = self.keeps_expired();
        if let Some(store) = self.stores.at(self.options.core) {
            store.configure(&self.settings);
            store.policy.record_removed |= self.replication.state.log;
            store.policy.keep_expired = keeps_expired;
            store.set_heard_prefixes(self.push.invalidations.every_prefix());
            self.holds.set_check(Reason::MultiCoreWaiter, store.has_multi_core_waiters());
        }
    }

    /// Panics if the subsystems disagree. The order checker calls this after every turn, and debug builds on every tick.
    pub fn check_invariants(&mut self) {
        let (core, work) = (self.core(), &self.cross_core);
        work.lock.check_invariants(core.into(), self.stores.at(core).is_some());
        work.blocked.check_invariants(&self.clients);
        self.push.pubsub.check_invariants(&self.clients);
        self.push.invalidations.check_invariants(&self.clients);
        assert_eq!(self.holds.has(Reason::Monitor), self.push.monitors.is_on());
        assert_eq!(self.holds.has(Reason::BusyScript), self.scripts.is_busy());
        if !work.lock.is_locked() {
            let store = self.stores.home();
            assert!(!self.scripts.has_store(), "a suspended script holds the lock");
            assert_eq!(store.policy.keep_expired, self.keeps_expired());
            assert!(!store.has_multi_core_waiters() || self.holds.has(Reason::MultiCoreWaiter));
        }
        let listed: std::collections::BTreeSet<_> = self.input.stalled_clients.iter().collect();
        for client in self.clients.iter().filter(|client| client.stall.is_some_and(request::StallReason::is_polled)) {
            assert!(listed.contains(&client.reference), "nothing will resume a client stalled for {:?}", client.stall);
        }
    }
}
