//! Messages between the bus core and the data cores for slot reassignment, which moves slots between the cores of one node.

use crate::Plane;
use coreslot_base::ids::Db;
use coreslot_command::acl::Users;
use coreslot_contract::node_state::NodeState;
use coreslot_contract::settings::Settings;
use coreslot_contract::topology::Topology;
use coreslot_slot::owner::OwnerMap;
use coreslot_storage::store::Store;
use coreslot_storage::waiter::Waiter;
use std::collections::HashSet;
use std::sync::Arc;

/// A step of the [`reassign`](crate::reassign) protocol.
pub enum Step {
    /// Do not start any new commands.
    Halt,
    /// Answers `Halt`: whether all work in flight has drained.
    Halted(bool),
    /// Hand over the store. If the flag is true, also provide the initial state for a new core.
    Collect(bool),
    /// Answers `Collect`, with `None` if work is still in flight.
    Collected(Option<Box<ShardState>>),
    /// Resume with the returned shard state and the new slot assignment.
    Resume(Option<Box<ShardState>>, Option<Arc<Changed>>),
}

/// The per-core state that moves with slots.
pub struct ShardState {
    /// The core's store.
    pub store: Box<Store>,
    /// Keys given a TTL by clients of a writable replica.
    pub(crate) local_ttls: HashSet<(Db, Box<[u8]>)>,
    /// The initial state for a new core, if requested.
    pub initial_state: Option<InitialState>,
}

/// The result of a reassignment step.
pub struct Changed {
    pub(crate) owners: OwnerMap,
    /// The commands that are blocked on keys in the moved slots.
    pub(crate) waiters: Vec<Arc<Waiter>>,
}

/// The node-wide state with which a core starts.
pub struct InitialState {
    /// The settings.
    pub settings: Arc<Settings>,
    /// The topology.
    pub topology: Arc<Topology>,
    /// Installs the remaining state, such as ACL users and scripts, in the new core's plane.
    pub(crate) install: Box<dyn FnOnce(&mut Plane) + Send>,
}

impl InitialState {
    /// Returns the state at node startup. Cores serve no clients until the bus core sends the node state.
    pub fn of_start(settings: Arc<Settings>, topology: Arc<Topology>, users: Arc<Users>) -> InitialState {
        let install = |plane: &mut Plane| {
            plane.access.install(users, 1);
            plane.role.set_state(Arc::new(NodeState::of_start()));
        };
        InitialState { settings, topology, install: Box::new(install) }
    }
}
