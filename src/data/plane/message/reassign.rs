//! What the bus core and the data cores say to each other while slots go from core to core.

use crate::base::ids::{CoreId, Db};
use crate::contract::node_state::NodeState;
use crate::contract::settings::Settings;
use crate::contract::topology::Topology;
use crate::data::acl::Users;
use crate::data::command::hotkeys;
use crate::data::store::{Prefixes, Store};
use crate::data::waiter::Waiter;
use crate::slot::owner::OwnerMap;
use std::collections::HashSet;
use std::sync::Arc;

/// See [`reassign`](crate::data::plane::reassign).
pub enum Step {
    /// Begin no command.
    Halt,
    /// The answer: whether nothing is under way any more.
    Halted(bool),
    /// Give the store away; true: and tell what a new core has to know.
    Collect(bool),
    /// The answer; none: something is under way after all.
    Collected(Option<Box<Holdings>>),
    /// Go on, with what was collected and by what has changed.
    Resume(Option<Box<Holdings>>, Option<Arc<Changed>>),
}

/// What a core has for its slots.
pub struct Holdings {
    /// Its store.
    pub store: Box<Store>,
    /// Keys to which clients of a writable replica gave deadlines.
    pub(crate) own_deadlines: HashSet<(Db, Box<[u8]>)>,
    /// The number of the last batch of its log that has changes.
    pub(crate) logged: u64,
    /// What a new core has to know, if that was asked for.
    pub briefing: Option<Briefing>,
}

/// What is new after a step.
pub struct Changed {
    pub(crate) owners: OwnerMap,
    /// Commands that wait for keys of slots that have moved.
    pub(crate) waiters: Vec<Arc<Waiter>>,
    /// [`Holdings::logged`] of each core.
    pub(crate) logged: Vec<u64>,
}

/// What all cores have been told since the node started.
pub struct Briefing {
    /// The settings.
    pub settings: Arc<Settings>,
    /// The topology.
    pub topology: Arc<Topology>,
    /// The table of users, and its number.
    pub(crate) users: (Arc<Users>, u64),
    pub(crate) state: Arc<NodeState>,
    /// CLIENT PAUSE, that of a failover, and that of slots which leave.
    pub(crate) pauses: Vec<crate::data::plane::holds::Hold>,
    pub(crate) scripts: Vec<Arc<[u8]>>,
    pub(crate) functions: Vec<Vec<u8>>,
    pub(crate) monitors: Vec<CoreId>,
    pub(crate) prefixes: Vec<Prefixes>,
    pub(crate) hotkeys: Option<Arc<hotkeys::Plan>>,
    /// What DEBUG has said: no cron, no active expiry, scripts may do all.
    pub(crate) debug: [bool; 3],
}

impl Briefing {
    /// Returns what the cores of a node know at its start: they serve nobody until the bus core has told how the node stands.
    pub fn of_start(settings: Arc<Settings>, topology: Arc<Topology>, users: Arc<Users>) -> Briefing {
        let (pauses, scripts, functions, monitors, prefixes, hotkeys, debug) = Default::default();
        let (users, state) = ((users, 1), Arc::new(NodeState::of_start()));
        Briefing { settings, topology, users, state, pauses, scripts, functions, monitors, prefixes, hotkeys, debug }
    }
}
