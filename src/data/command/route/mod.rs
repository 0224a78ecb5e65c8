//! Routes a command: to this core, to another core, to several cores, or to a redirect or error.
//!
//! Routing reads only immutable snapshots, so it never waits. A table with one byte per slot handles the common case, and marks
//! the slots that need the slow path.
//!
//! For an open (migrating or importing) slot, the outcome depends on which of the command's keys exist. The core that holds the
//! slot looks them up immediately before executing the command ([`SlotService`]).

use crate::spec::Spec;
use coreslot_base::ids::CoreId;
use coreslot_base::limits::SLOTS;
use coreslot_base::prefetch::prefetch;
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::{NodeFlags, Topology, Transport};
use coreslot_resp::Error;
use coreslot_slot::Slot;
use coreslot_slot::owner::OwnerMap;
use coreslot_slot::set::SlotSet;
use coreslot_storage::key::Key;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Marks a slot that this node does not serve unconditionally.
const ELSEWHERE: u8 = u8::MAX;

/// The routing decision for a command.
#[derive(Debug)]
pub enum Route {
    /// Execute the command on this core.
    Local(SlotService),
    /// Forward the command to the given core.
    Hop(CoreId),
    /// Execute the command on this core after locking the shards of these cores, which are in ascending order.
    MultiCore(Vec<CoreId>),
    /// Reject the command with this error or redirect.
    Rejected(Error),
}

/// How this node serves a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SlotService {
    /// The slot is served unconditionally.
    #[default]
    Full,
    /// The slot is served only if all the command's keys exist here, because missing keys may already have migrated.
    Migrating {
        /// See [`SlotAccess::transport`].
        transport: Transport,
    },
    /// The slot is served only if the command has one key or all its keys exist here, because missing keys may still be on the
    /// source node.
    Importing,
}

/// The properties of a command and its client that determine whether a slot is served or redirected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotAccess {
    /// The command writes.
    pub write: bool,
    /// The client sent READONLY, so it may read from replicas.
    pub readonly: bool,
    /// The command follows ASKING, or implies it.
    pub asking: bool,
    /// Whether the command's keys are shard channels.
    pub channels: bool,
    /// Whether the command moves keys between nodes.
    pub migrates: bool,
    /// The client's transport, which determines the address given in a redirect.
    pub transport: Transport,
    /// CLIENT NO-TOUCH is on, so the command does not update the LRU or LFU state of keys.
    pub no_touch: bool,
}

/// The routing table, indexed by slot.
pub struct Routes {
    /// For each slot, the core that serves it, or [`ELSEWHERE`].
    serving: Box<[u8; SLOTS]>,
    owners: OwnerMap,
    cluster: bool,
    reads_when_down: bool,
    channels_when_down: bool,
    hidden: OnceCell<Option<Arc<SlotSet>>>,
    with_data: OnceCell<usize>,
}

impl Routes {
    /// Builds the routing table. `owners` maps slots to data cores.
    pub fn new(settings: &Settings, topology: &Topology, owners: OwnerMap) -> Routes {
        let mut routes = Routes {
            serving: Box::new([ELSEWHERE; SLOTS]),
            owners,
            cluster: false,
            reads_when_down: false,
            channels_when_down: false,
            hidden: OnceCell::new(),
            with_data: OnceCell::new(),
        };
        routes.refresh(settings, topology);
        routes
    }

    /// Rebuilds the table from new snapshots.
    pub fn refresh(&mut self, settings: &Settings, topology: &Topology) {
        self.hidden.take();
        self.with_data.take();
        self.cluster = settings.cluster_enabled;
        self.reads_when_down = settings.cluster_allow_reads_when_down;
        self.channels_when_down = settings.cluster_allow_pubsubshard_when_down;
        let (serves_all, is_up, me) = (!self.cluster, topology.cluster_ok(), topology.me);
        // This loop is branch-free so that it vectorizes. Resharding rebuilds the table several times for each slot that it
        // moves.
        for ((serving, node), core) in self.serving.iter_mut().zip(topology.owners.iter()).zip(self.owners.all()) {
            *serving = if serves_all | (*node == me) & is_up { core.0 } else { ELSEWHERE };
        }
        for (slot, _) in topology.migrating.iter().filter(|_| self.cluster) {
            self.serving[slot.index()] = ELSEWHERE;
        }
    }

    /// Returns the number of slots whose keys this node has, as their primary or as a replica.
    #[doc(hidden)]
    pub fn slots_with_data(&self, topology: &Topology) -> usize {
        let has = |slot: &Slot| topology.is_mine(*slot) || topology.is_my_primarys(*slot);
        if self.cluster { *self.with_data.get_or_init(|| Slot::all().filter(has).count()) } else { SLOTS }
    }

    /// Fails if the cluster's state forbids reads.
    #[doc(hidden)]
    pub fn check_readable(&self, topology: &Topology) -> Result<(), Error> {
        if self.cluster && !topology.cluster_ok() && !self.reads_when_down { Err(Error::ClusterDown) } else { Ok(()) }
    }

    /// Returns whether this node has the keys of all slots.
    #[doc(hidden)]
    pub fn has_whole_keyspace(&self, topology: &Topology) -> bool {
        !self.cluster
            || self.slots_with_data(topology) == SLOTS && topology.migrating.is_empty() && topology.unsynced.is_empty()
    }

    /// Replaces the mapping of slots to cores.
    pub fn set_owners(&mut self, owners: OwnerMap) {
        for (slot, serving) in Slot::all().zip(self.serving.iter_mut()) {
            *serving = if *serving == ELSEWHERE { ELSEWHERE } else { owners.of(slot).0 };
        }
        self.owners = owners;
    }

    /// Returns [`Topology::hidden_slots`], computed once per snapshot.
    pub fn hidden_slots(&self, topology: &Topology) -> Option<Arc<SlotSet>> {
        self.hidden.get_or_init(|| topology.hidden_slots().map(Arc::new)).clone()
    }

    /// Returns which core owns which slot.
    pub fn owners(&self) -> &OwnerMap {
        &self.owners
    }

    /// Returns the core that serves `slot`, or `None` if the node does not serve it unconditionally.
    #[inline]
    pub fn core(&self, slot: Slot) -> Option<CoreId> {
        let core = self.serving[slot.index()];
        (core != ELSEWHERE).then_some(CoreId(core))
    }

    /// Prefetches the entry that [`Routes::core`] reads.
    #[inline]
    pub fn prefetch(&self, slot: Slot) {
        prefetch(&self.serving[slot.index()]);
    }

    /// Routes a keyed command.
    #[inline]
    pub fn route(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        first_key: Option<Key<'_>>,
        slot_access: SlotAccess,
        here: CoreId,
        topology: &Topology,
    ) -> Route {
        match first_key {
            Some(key) if spec.single_key() > 0 => match self.core(key.slot) {
                Some(core) if core == here => Route::Local(SlotService::Full),
                Some(core) => Route::Hop(core),
                None => match self.service(key.slot, slot_access, topology) {
                    Err(error) => Route::Rejected(error),
                    Ok(service) if self.owners.of(key.slot) == here => Route::Local(service),
                    Ok(_) => Route::Hop(self.owners.of(key.slot)),
                },
            },
            _ => self.route_keys(spec, args, slot_access, here, topology),
        }
    }

    /// Routes a command with any number of keys.
    fn route_keys(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        slot_access: SlotAccess,
        here: CoreId,
        topology: &Topology,
    ) -> Route {
        if !self.cluster && self.owners.cores().eq([here]) {
            return Route::Local(SlotService::Full);
        }
        let keys = spec.keys_in(args);
        let service = match self.one_slot(&keys, slot_access, topology) {
            Ok(service) if spec.has_keys() => service,
            Err(error) if spec.has_keys() => return Route::Rejected(error),
            _ => SlotService::Full,
        };
        let one = |core| if core == here { Route::Local(service) } else { Route::Hop(core) };
        let mut cores = keys.iter().map(|key| self.owners.of(Slot::of_key(key)));
        let first = cores.next();
        if cores.all(|core| Some(core) == first) && !spec.reaches_any_key(args) {
            return first.map_or(Route::Local(service), one);
        }
        let cores = self.cores_of(spec, args);
        match (cores.len(), cores.first()) {
            (1, Some(core)) => one(*core),
            _ => Route::MultiCore(cores.into_iter().collect()),
        }
    }

    /// Returns the cores whose stores a keyed command needs.
    pub fn cores_of(&self, spec: &Spec, args: &[&[u8]]) -> BTreeSet<CoreId> {
        if !self.cluster && spec.reaches_any_key(args) {
            return self.owners.cores().collect();
        }
        let slots = spec.keys_in(args).into_iter().map(Slot::of_key);
        slots.map(|slot| self.owners.of(slot)).collect()
    }

    /// Checks that the command's keys are in one slot that this cluster node serves. Does not look up the keys.
    pub fn check(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        slot_access: SlotAccess,
        topology: &Topology,
    ) -> Result<SlotService, Error> {
        if !self.cluster || !spec.has_keys() {
            return Ok(SlotService::Full);
        }
        let keys = spec.keys_in(args);
        self.one_slot(&keys, slot_access, topology)
    }

    /// Checks that `keys` are in one slot, and returns how this node serves that slot. As in Redis, if the first key's slot is
    /// unassigned, that error takes precedence over CROSSSLOT.
    pub fn one_slot(&self, keys: &[&[u8]], slot_access: SlotAccess, topology: &Topology) -> Result<SlotService, Error> {
        let Some((first, rest)) = keys.split_first().filter(|_| self.cluster) else { return Ok(SlotService::Full) };
        let slot = Slot::of_key(first);
        if topology.owner(slot).is_none() {
            return Err(Error::SlotNotServed);
        }
        if rest.iter().any(|key| Slot::of_key(key) != slot) {
            return Err(Error::CrossSlot);
        }
        self.service(slot, slot_access, topology)
    }

    /// Returns how this node serves `slot`. The checks are in the same order as in Redis 7.0 `getNodeByQuery`.
    #[cold]
    pub fn service(&self, slot: Slot, slot_access: SlotAccess, topology: &Topology) -> Result<SlotService, Error> {
        if !self.cluster {
            return Ok(SlotService::Full);
        }
        let Some(owner) = topology.owner(slot) else { return Err(Error::SlotNotServed) };
        if !topology.cluster_ok() {
            self.service_when_down(slot_access)?;
        }
        let mine = topology.is_mine(slot);
        let reads_primary_slot = !slot_access.write && topology.is_my_primarys(slot);
        let is_replica_read =
            reads_primary_slot && slot_access.readonly && topology.unsynced.binary_search(&slot).is_err();
        let is_migrating = (mine || is_replica_read) && topology.migrating_to(slot).is_some() && !slot_access.channels;
        let is_importing = !mine && topology.importing_from(slot).is_some();
        if slot_access.migrates && (is_migrating || is_importing) {
            return Ok(SlotService::Full);
        }
        if is_migrating {
            return Ok(SlotService::Migrating { transport: slot_access.transport });
        }
        if is_importing && slot_access.asking {
            return Ok(if slot_access.channels { SlotService::Full } else { SlotService::Importing });
        }
        if mine && slot_access.write && topology.is_held(slot) {
            let number = slot.number();
            return Err(Error::new(format!(
                "CLUSTERDOWN Hash slot {number} is changing hands, and its new owner does not answer"
            )));
        }
        if mine || is_replica_read || reads_primary_slot && slot_access.channels {
            return Ok(SlotService::Full);
        }
        if owner.port == 0 && owner.flags.any(NodeFlags::NO_ADDRESS) {
            return Err(Error::SlotNotServed);
        }
        Err(Error::new(format!("MOVED {}", owner.redirection(slot, slot_access.transport))))
    }

    fn service_when_down(&self, slot_access: SlotAccess) -> Result<(), Error> {
        match slot_access {
            SlotAccess { channels: true, .. } if self.channels_when_down => Ok(()),
            SlotAccess { channels: true, .. } => Err(Error::ClusterDown),
            _ if !self.reads_when_down => Err(Error::ClusterDown),
            SlotAccess { write: true, .. } => {
                Err(Error::new("CLUSTERDOWN The cluster is down and only accepts read commands"))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a client blocked on keys of `slot` may stay blocked. Source: Redis 7.0 `clusterRedirectBlockedClientIfNeeded`.
    pub fn may_wait(&self, slot: Slot, slot_access: SlotAccess, topology: &Topology) -> Result<(), Error> {
        if self.cluster && !topology.cluster_ok() {
            return Err(Error::ClusterDown);
        }
        // Stay blocked on an importing slot, because the keys may yet arrive.
        self.service(slot, SlotAccess { asking: true, ..slot_access }, topology).map(drop)
    }

    /// Returns whether this node serves the shard channels of `slot`, as the slot's primary or as a replica.
    pub fn has_channels(&self, slot: Slot, topology: &Topology) -> bool {
        !self.cluster || topology.is_mine(slot) || topology.is_my_primarys(slot)
    }
}

#[cfg(test)]
mod tests;
