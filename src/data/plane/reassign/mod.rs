//! Online slot reassignment between cores, for `CONFIG SET data-cores` and load balancing.
//!
//! Hops, lock requests and queries are routed by slot owner, so none may be in flight when an owner changes. The changes are made
//! during *halts*, in which all data cores stop executing commands for about one turn. Clients are served between halts.
//!
//! ```text
//! bus core                            each data core
//!   Halt, until all are quiescent -->   starts no commands, drains work in flight
//!   Collect                       -->   hands over its store
//!   moves slots, or adds a core
//!   Resume                        -->   continues with the new owners
//! ```
//!
//! This file implements the data core's side of a halt, and [`halt`] implements the bus core's side. [`balancer`] chooses the
//! slots. A halt can be aborted at any point, for example if a long script is running. After a halt, a slot's previous owner
//! receives messages for that slot only if a client disconnected during the halt. The messages that remove the client's watches
//! are then forwarded to the new owner, and the cancellation of its blocked command is sent again.

pub mod balancer;
mod guest;
pub mod halt;
mod placement;
pub mod relocation;

#[cfg(test)]
mod tests;

use crate::holds::{self, Reason};
use crate::message::reassign::{Changed, InitialState, ShardState, Step};
use crate::message::{Message, ThreadId};
use crate::registry::Registry;
use crate::shard_lock::Holder;
use crate::{Plane, PlaneOptions};
use bumpalo::Bump;
use coreslot_base::ids::CoreId;
use coreslot_command::hotkeys::Order;
use coreslot_storage::store::{Store, StoreOptions};

impl Plane {
    /// Creates an empty core with the current node-wide state.
    pub fn with_state(options: PlaneOptions, registry: &'static Registry, initial_state: InitialState) -> Plane {
        let InitialState { settings, topology, install } = initial_state;
        let store =
            Store::new(StoreOptions { databases: settings.databases, hasher: options.hasher, seed: options.seed });
        let mut plane = Plane::new(options, settings, topology, registry, store);
        install(&mut plane);
        plane.apply_state();
        plane
    }

    fn initial_state(&self) -> InitialState {
        let (users, version, state) = (self.access.users().clone(), self.access.version(), self.role.state().clone());
        let (pauses, hotkeys) = (Vec::from_iter(self.holds.node_pauses()), self.stats.hotkeys_plan());
        let catalogue = self.catalogue.clone();
        let confinement = self.scripts.confinement.clone();
        let (monitors, prefixes) =
            (self.push.monitors.cores.clone(), self.push.invalidations.prefixes_by_core().to_vec());
        let debug = [self.cron.paused, self.cron.keeps_expired, self.scripts.allows_noscript];
        let install = move |plane: &mut Plane| {
            plane.access.install(users, version);
            plane.role.set_state(state);
            pauses.into_iter().for_each(|hold| plane.holds.insert(hold));
            [plane.cron.paused, plane.cron.keeps_expired, plane.scripts.allows_noscript] = debug;
            monitors.into_iter().for_each(|core| plane.push.monitors.set_monitored(core, true, &mut plane.holds));
            catalogue.install(&mut plane.scripts, plane.stores.home_mut(), &plane.settings);
            plane.catalogue = catalogue;
            // Other cores send confined scripts in rounds. One that restarted here would run after its client's later commands.
            plane.scripts.confinement = confinement;
            for (core, prefixes) in (0..).map(CoreId).zip(prefixes) {
                plane.push.invalidations.set_prefixes(&mut plane.stores, core, prefixes);
            }
            hotkeys.into_iter().for_each(|plan| _ = plane.stats.control_hotkeys(&Order::Start(plan), plane.now));
        };
        InitialState { settings: self.settings.clone(), topology: self.topology.clone(), install: Box::new(install) }
    }

    /// Handles a reassignment step from the bus core.
    pub(crate) fn handle_reassign_step(&mut self, step: Step, bump: &Bump) {
        let answer = match step {
            Step::Halt => {
                self.hold(Reason::Halt, holds::Scope::Input);
                Step::Halted(self.is_quiescent())
            }
            Step::Collect(adds_core) => Step::Collected(self.release_shard(adds_core)),
            Step::Resume(shards, changed) => return self.end_halt(shards, changed.as_deref(), bump),
            Step::Halted(_) | Step::Collected(_) => return,
        };
        self.outbox.send(ThreadId::BUS, Message::Reassign(answer));
    }

    /// Returns whether no work in flight depends on slot owners or the core count.
    fn is_quiescent(&self) -> bool {
        let work = &self.cross_core;
        work.lock.is_idle()
            && !self.outbox.has_hops()
            && work.requests.is_empty()
            && !work.queries.asks_data_cores()
            && work.migrations.is_idle()
            && !work.wakeups.has_parked()
            && !self.is_in_atomic_work()
            && !self.scripts.is_busy()
            && self.replication.paused_applies.is_empty()
            && self.stores.home().can_transfer()
    }

    fn release_shard(&mut self, adds_core: bool) -> Option<Box<ShardState>> {
        if !self.is_quiescent() {
            return None;
        }
        self.propagate_removed();
        self.flush_invalidations();
        self.lock_own_shard(Holder::Halt);
        let store = self.stores.take(self.core())?;
        let local_ttls = std::mem::take(&mut self.replication.local_ttls);
        Some(Box::new(ShardState { store, local_ttls, initial_state: adds_core.then(|| self.initial_state()) }))
    }

    fn end_halt(&mut self, shards: Option<Box<ShardState>>, changed: Option<&Changed>, bump: &Bump) {
        self.lift(Reason::Halt);
        if let Some(shards) = shards {
            self.stores.put(self.core(), shards.store);
            self.replication.local_ttls = shards.local_ttls;
            self.unlock();
        }
        if let Some(changed) = changed {
            self.adopt_owners(changed);
        }
        self.after_unlock(bump);
    }

    fn adopt_owners(&mut self, Changed { owners, waiters }: &Changed) {
        let (me, cores) = (self.core(), owners.cores().count());
        if (cores, owners.active()) != (self.options.cores, self.options.owners.active()) {
            self.cross_core.has_changed_ports = true;
        }
        (self.options.cores, self.options.owners, self.memory.usage.cores) = (cores, owners.clone(), cores);
        self.routes.set_owners(owners.clone());
        self.stores.set_owners(owners.clone());
        self.outbox.set_cores(cores);
        self.push.invalidations.set_cores(cores);
        self.replication.log.set_cores(cores);
        for waiter in waiters.iter().filter(|waiter| waiter.id.home == me) {
            self.completion().follow_waiter(waiter);
        }
    }
}
