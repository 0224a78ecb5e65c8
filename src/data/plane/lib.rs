//! The data plane of one core: turns client input into replies and cross-core messages.
//!
//! A [`Plane`] is owned by one thread and is sans-I/O. The driver (`cores::data_core`) feeds it bytes and messages,
//! drains [`Plane::output`], and injects the clocks through [`PlaneOptions`]. The plane never touches a socket or
//! blocks on I/O. A *turn* is one iteration of the driver's event loop.
//!
//! Start with the shared types in [`message`], [`request`] and [`client`], then the command path in [`input`] and
//! [`dispatch`], which ends in `executor`. The subsystems are [`cross_core`], [`scripts`], [`replication`], [`push`], [`memory_limit`],
//! [`reassign`], [`proxy`] and [`commands`].
//!
//! Invariants:
//! - A command runs only on stores that this core holds: its own, or those granted with a shard lock. Only the lock
//!   holder accesses a locked shard.
//! - Each client receives replies in command order.
//! - Every resource that a client can grow is bounded (`base::limits`).
#![warn(missing_docs)]

pub mod access;
#[doc(hidden)]
pub mod active_cores;
mod admission;
mod admission_limits;
mod audit;
mod busy_cores;
#[doc(hidden)]
pub mod catalogue;
pub mod client;

mod command_table;
pub mod commands;
mod completion;
pub mod connection_end;
pub mod cron;
pub mod cross_core;
mod deletions;
mod discovery;
pub mod dispatch;
mod events;
mod executor;
mod heartbeat;
pub mod holds;
pub mod input;
pub mod links;
pub mod memory_limit;
pub mod message;
pub mod outbox;
pub mod output;

pub mod proxy;
pub mod push;
pub mod reassign;
#[doc(hidden)]
pub mod recorder;
pub mod registry;
pub mod replication;
pub mod request;
pub mod role;
mod round_lock;
mod run;
pub mod sampler;
pub mod scripts;
mod shard;
pub mod shard_lock;
mod slot_access;
pub mod stall;
pub mod stats;
pub mod subscribers;
mod throttle;
pub mod wakeups;
pub mod write_log;

#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod any_command;
#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod any_payload;
#[cfg(test)]
mod order_tests;
#[cfg(any(test, fuzzing, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

#[cfg(test)]
coreslot_base::before_main!(coreslot_base::simulation::install_for_unit_tests());

use crate::access::Access;
use crate::cross_core::CrossCore;
use crate::cross_core::split::Splits;
use crate::memory_limit::MemoryLimits;
use crate::memory_limit::usage::SharedState;
pub use crate::message::stats::NodeFacts;
use crate::output::Output;
use crate::push::Push;
use crate::registry::Registry;
use crate::replication::Replication;
use crate::request::{Done, Flow};
use crate::role::Role;
use crate::scripts::Scripts;
use crate::stats::Stats;
use client::table::Clients;
use coreslot_base::ids::{ClientSlot, CoreId};
use coreslot_command::exec::Effects;
use coreslot_command::route::Routes;
use coreslot_command::spec::Spec;
use coreslot_contract::node_state::{NodeState, PausedClients};
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_resp::overflow::Overflow;
use coreslot_resp::{Proto, Reply};
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::key::KeyHasher;
use coreslot_storage::store::{Store, Stores};
use holds::{Hold, Holds, Reason, Scope};
use message::ThreadId;
use outbox::Outbox;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::SeedableRng;
use std::sync::Arc;

/// The current time as the next command sees it. The clocks are read at the start of a turn, and again after work that may have
/// been slow.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// Unix time in milliseconds.
    pub unix_ms: u64,
    /// Monotonic time in nanoseconds.
    pub mono_ns: u64,
}

/// Startup parameters of a data core.
#[derive(Clone)]
pub struct PlaneOptions {
    /// This core's ID.
    pub core: CoreId,
    /// The number of data cores.
    pub cores: usize,
    /// The assignment of slots to cores.
    pub owners: OwnerMap,
    /// The process-wide key hasher.
    pub hasher: KeyHasher,
    /// Returns monotonic time in nanoseconds.
    pub clock: fn() -> u64,
    /// The random number generator's seed.
    pub seed: u64,
    /// Returns Unix time in microseconds.
    pub wall_clock: fn() -> u64,
    /// Returns the calling thread's CPU time in nanoseconds.
    pub cpu_clock: fn() -> u64,
    /// Static node information for INFO.
    pub facts: Arc<NodeFacts>,
    /// State shared by all cores.
    pub common: SharedState,
}

impl PlaneOptions {
    pub(crate) fn all_cores(&self) -> Vec<CoreId> {
        (0..self.cores as u8).map(CoreId).collect()
    }

    /// Returns the cores of this node that are in a bit set, in ascending order.
    pub(crate) fn cores_among(&self, bits: u128) -> Vec<CoreId> {
        subscribers::cores_in(bits).take_while(|core| core.index() < self.cores).collect()
    }

    /// Returns a bit set of the cores whose stores a keyed command needs on a standalone node.
    pub(crate) fn cores_for(&self, spec: &Spec, args: &[&[u8]]) -> u128 {
        if spec.reaches_any_key(args) {
            return u128::MAX >> (u128::BITS as usize - self.cores);
        }
        spec.keys_in(args).into_iter().fold(0, |bits, key| bits | 1 << self.owners.of(Slot::of_key(key)).0)
    }
}

/// The state machine of one data core.
pub struct Plane {
    /// Startup parameters.
    pub options: PlaneOptions,
    /// The time of this turn.
    pub now: Now,
    /// This core's current settings.
    pub settings: Arc<Settings>,
    /// This core's current topology.
    topology: Arc<Topology>,
    /// The core that serves each slot, derived from `topology`.
    routes: Routes,
    /// The command table.
    registry: &'static Registry,
    /// This core's store, and the stores of the other shards that this core has locked.
    stores: Stores,
    /// Clients of this core.
    pub clients: Clients,
    /// Input processing state.
    input: input::Input,
    /// The active holds: conditions that delay commands, or that require extra checks and so disable the fast path.
    holds: Holds,
    throttle: throttle::Throttle,
    random: Xoshiro256PlusPlus,
    /// Effects of the command that is being executed.
    effects: Effects,
    /// Its reply, if that is long.
    overflow: Overflow,
    /// This turn's replies and driver actions.
    pub output: Output,
    /// This turn's messages to other threads.
    pub outbox: Outbox,
    /// ACL users and the ACL log.
    pub access: Access,
    /// The state of hops, shard locks, queries and blocked commands.
    pub cross_core: CrossCore,
    /// Commands and transactions that run on the owners of their keys.
    #[doc(hidden)]
    pub splits: Splits,
    /// The replicated objects that have no key.
    catalogue: catalogue::Catalogue,
    /// The indexes whose documents this core is deleting.
    drops: catalogue::drops::Drops,
    /// What core 0 knows of the other primaries' definitions.
    gossip: catalogue::gossip::Gossip,
    /// The search cursors that this core has created.
    cursors: catalogue::cursors::Cursors,
    /// Scripts and functions.
    scripts: Scripts,
    /// The node's role and persistence state.
    pub role: Role,
    /// The write log and snapshots.
    pub replication: Replication,
    /// Commands that other nodes execute for clients of this core.
    proxy: proxy::Proxy,
    /// Subscribers, monitors, and clients that track keys.
    pub push: Push,
    /// Connections that are being moved to other cores.
    pub relocations: reassign::relocation::Relocations,
    /// Cached replies.
    #[doc(hidden)]
    pub discovery: discovery::Discovery,
    /// Memory limits.
    pub memory: MemoryLimits,
    /// Statistics.
    pub stats: Stats,
    /// Background work.
    pub cron: cron::Cron,
}

impl Plane {
    /// Creates a plane with no clients.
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
            throttle: throttle::Throttle::default(),
            random: Xoshiro256PlusPlus::seed_from_u64(options.seed),
            effects: Effects::default(),
            overflow: Overflow::default(),
            output: Output::default(),
            outbox: Outbox::new(options.core, options.cores),
            access: Access::new(options.common.denial_numbers.clone()),
            role: Role::default(),
            cross_core: CrossCore::new(options.common.awaited.clone()),
            splits: Splits::new(options.core, &options.common.splits, [options.clock, options.wall_clock]),
            catalogue: catalogue::Catalogue::default(),
            drops: Default::default(),
            gossip: Default::default(),
            cursors: Default::default(),
            scripts: Scripts::new(options.clock).sharing(options.common.scripts.clone()),
            replication: Replication::new(options.core, options.cores),
            proxy: proxy::Proxy::default(),
            push: Push::new(options.core, options.cores, options.common.subscribers.clone()),
            memory: MemoryLimits::new(&options.common, options.core, options.cores),
            stats: Stats::new(options.common.log_numbers.clone(), options.clock, options.cpu_clock)
                .with_wall_clock(options.wall_clock),
            cron: cron::Cron::default(),
            relocations: Default::default(),
            discovery: Default::default(),
            settings,
            topology,
            options,
        };

        plane.push.invalidations.fences = push::fence::Fences::new(plane.options.common.fences.clone());
        plane.replication.confirmations.share(plane.options.common.deletions.clone());
        if plane.settings.cluster_enabled {
            plane.cross_core.round.respect(plane.options.common.rounds.clone());
        }
        plane.apply_state();
        plane
    }

    /// Returns whether an election can replace this node.
    #[doc(hidden)]
    #[inline]
    pub fn has_elections(&self) -> bool {
        self.settings.cluster_enabled || self.topology.is_group()
    }

    /// Returns this core's ID.
    pub fn core(&self) -> CoreId {
        self.options.core
    }

    /// Updates `now` without attributing the elapsed time to any command.
    pub fn read_clocks(&mut self) {
        self.stats.lap(&mut self.now);
    }

    /// Returns the Unix time in milliseconds at which the next work on this core's own keys checks their expiry.
    #[inline(always)]
    fn key_time(&mut self) -> u64 {
        self.effects.ttl_base = self.now.unix_ms;
        self.splits.clock.time(self.now.unix_ms, self.cross_core.stamp)
    }

    /// Returns all data cores, including this one.
    pub fn data_cores(&self) -> impl Iterator<Item = ThreadId> + use<> {
        (0..self.options.cores as u16).map(ThreadId)
    }

    /// Returns all data cores and the bus core.
    pub fn all_threads(&self) -> impl Iterator<Item = ThreadId> + use<> {
        self.data_cores().chain([ThreadId::BUS])
    }

    /// Returns a writer for the next reply to client `at`.
    pub fn reply(&mut self, at: ClientSlot) -> Reply<'_> {
        let client = &mut self.clients[at];
        let proto = client.session.proto;
        Reply::new(self.output.replies.buffer_for(client, &mut self.output.unwanted), proto)
    }

    /// Completes a command with the reply that `write` produces.
    fn respond(&mut self, at: ClientSlot, write: impl FnOnce(&mut Reply<'_>)) -> Done {
        write(&mut self.reply(at));
        Ok(Flow::Done)
    }

    /// Completes a command with OK.
    fn ok(&mut self, at: ClientSlot) -> Done {
        self.respond(at, |reply| reply.ok())
    }

    /// Shrinks each reused buffer to about `keep` bytes.
    #[doc(hidden)]
    pub fn trim_buffers(&mut self, keep: usize) {
        self.output.replies.bytes.shrink_to(keep);
        self.output.unwanted = Vec::new();
        self.input.trim();
        self.discovery.clear();
        self.outbox.trim(keep);
    }

    /// Returns the protocol version of client `at`.
    pub fn proto(&self, at: ClientSlot) -> Proto {
        self.clients[at].session.proto
    }

    /// Delays the commands in `scope` until the hold is lifted.
    fn hold(&mut self, reason: Reason, scope: Scope) {
        self.hold_until(reason, scope, u64::MAX);
    }

    /// Like `hold`, but the hold expires at `until`, a monotonic time in milliseconds.
    fn hold_until(&mut self, reason: Reason, scope: Scope, until: u64) {
        self.holds.insert(Hold { reason, scope, until });
        self.publish_holds();
        self.sync_store();
    }

    /// Removes a hold. The clients that it delayed resume at the end of the turn.
    #[inline]
    fn lift(&mut self, reason: Reason) {
        if self.holds.remove(reason) {
            self.publish_holds();
            self.sync_store();
        }
    }

    fn publish_holds(&mut self) {
        let ended = |source, nanoseconds| self.stats.record_hold(source, nanoseconds, self.now);
        self.options.common.holds.publish_changes(self.options.core, &self.holds, self.now.mono_ns, ended);
    }

    /// Makes commands leave the fast path while their replies may need confirmation.
    fn update_confirmation_check(&mut self) {
        let has_policy = self.settings.ack_policy.is_strict() || self.settings.reads_need_lease;
        self.holds.set_check(Reason::Confirmation, has_policy || !self.topology.importing.is_empty());
    }

    /// Passes new settings or a new node state on to the subsystems.
    fn apply_state(&mut self) {
        self.update_confirmation_check();
        let (&NodeState { log, replica, waits, .. }, settings) = (&**self.role.state(), &self.settings);
        self.role.configure(settings);
        self.role.set_topology(&self.topology);
        self.overflow.replace_limit(client::reply_limit(settings, false, false));
        self.access.configure(settings);
        self.stats.configure(settings, self.now);
        self.memory.clients.configure(settings);
        self.holds.set_check(Reason::Restricted, self.role.is_restricted());
        self.holds.set_check(Reason::Import, self.role.is_in_import_mode());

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

    /// Applies the current settings and node state to this core's store. If a lock holder has the store, this happens on unlock.
    fn sync_store(&mut self) {
        if let Some(store) = self.stores.at(self.options.core) {
            store.configure(&self.settings);
            self.stats.sync_store(store);
            store.policy.record_removed |= self.role.state().log;
            store.policy.keep_expired = self.holds.is_paused() || self.role.keeps_expired();
            store.policy.forbid_eviction = self.role.is_in_import_mode() || self.role.ignores_maxmemory();
            store.set_heard_prefixes(self.push.invalidations.every_prefix());
            self.holds.set_check(Reason::MultiCoreWaiter, store.has_multi_core_waiters());
        }
    }

    /// Panics if the state of the subsystems is inconsistent. The order checker (`order_tests.rs`) calls this after every turn,
    /// and debug builds call it on every tick.
    pub fn check_invariants(&mut self) {
        #[cfg(debug_assertions)]
        self.stores.iter_mut().for_each(|(_, store)| store.check_invariants());
        let (core, work) = (self.core(), &self.cross_core);
        work.lock.check_invariants(core.into(), self.stores.at(core).is_some() || self.stores.is_home_withdrawn());
        assert!(!self.replication.log.is_in_unit(), "suspended work must not leave a log unit open");
        work.blocked.check_invariants(&self.clients);
        work.round.check_invariants(&self.outbox);
        self.splits.check_invariants(self.outbox.has_hops());
        work.queries.check_invariants(&self.clients);
        work.quiesce.check_invariants(&self.clients, self.is_in_atomic_work());
        self.push.pubsub.check_invariants(&self.clients);
        self.push.invalidations.check_invariants(&self.clients);
        assert_eq!(self.holds.has(Reason::Monitor), self.push.monitors.is_on());
        assert_eq!(self.holds.has(Reason::BusyScript), self.scripts.is_busy());
        if !work.lock.is_locked() {
            let store = self.stores.home();
            assert!(!self.scripts.has_store(), "a suspended script holds the lock");
            assert_eq!(store.policy.keep_expired, self.holds.is_paused() || self.role.keeps_expired());
            assert!(!store.has_multi_core_waiters() || self.holds.has(Reason::MultiCoreWaiter));
        }
        let listed: std::collections::BTreeSet<_> = self.input.stalled_clients.iter().collect();
        for client in self.clients.iter().filter(|client| client.stall.is_some_and(request::StallReason::is_polled)) {
            assert!(listed.contains(&client.reference), "nothing will resume a client stalled for {:?}", client.stall);
        }
        for client in self.clients.iter().filter(|client| client.stall == Some(request::StallReason::Drain)) {
            let awaits_watches = client.session.watches.iter().any(client::transaction::Watch::is_pending);
            let is_resumed = self.cross_core.blocked.has_answered() || client.session.ends.is_proxied;
            assert!(!client.queue.is_empty() || awaits_watches || is_resumed, "a client waits for no reply");
        }
    }
}
