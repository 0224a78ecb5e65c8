//! The steps of a node's start from its loaded data to its first client: slots, the data of its replicas, its role.

use super::LoadState;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::node::controller::{Controller, Then, now};
use crate::node::service;
use crate::slot::Slot;

/// How far the start of the node is. Clients are told that it loads, or wait, until it is over: who writes to a node that
/// does not know yet whether it is a replica, or where its stream goes on, writes what the other nodes never get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Start {
    /// The data is being loaded, if there is any.
    #[default]
    Data,
    /// The log that was loaded is being opened.
    Log,
    /// The cluster's configuration is compared with the keys that were loaded.
    Slots,
    /// A primary's replicas may have more data than was loaded: then one of them takes its place.
    Replicas,
    /// The node serves.
    Over,
}

impl LoadState {
    /// Returns the slots that the data cores have told to hold keys.
    pub(crate) fn take_populated(&mut self) -> Vec<Slot> {
        let slots = std::mem::take(&mut self.populated);
        slots.into_iter().filter_map(|slot| Slot::new(u16::try_from(slot).ok()?)).collect()
    }
}

impl Controller {
    /// The log that the node goes on with is open.
    pub(crate) fn log_is_open(&mut self, outgoing: &mut Outgoing) {
        self.settle_slots(outgoing);
    }

    /// Asks the data cores of a cluster's node which slots hold keys: its configuration may say otherwise.
    pub(super) fn settle_slots(&mut self, outgoing: &mut Outgoing) {
        self.loading.start = Start::Slots;
        if self.part.is_some() {
            return self.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::Populated, outgoing);
        }
        self.settle_role(outgoing);
    }

    /// All data cores have told which slots hold keys.
    pub(crate) fn slots_told(&mut self, outgoing: &mut Outgoing) {
        let slots = self.loading.take_populated();
        let slots = self.without_interrupted_imports(slots, outgoing);
        self.with_cluster(outgoing, |cluster| cluster.adopt_loaded(slots, now()));
        self.loading.start = Start::Replicas;
        let place = self.replication_driver.resumption.as_ref().and_then(|(facts, _)| facts.replication_offset);
        let offset = place.and_then(|offset| u64::try_from(offset).ok()).unwrap_or(0);
        let has_log = self.loading.has_log;
        self.with_cluster(outgoing, |cluster| match has_log {
            true => Vec::new(),
            false => cluster.compare_data(offset, now()),
        });
        if self.loading.start == Start::Replicas {
            // It can take seconds: clients are let in, and told that the node loads.
            self.loading.long = true;
            self.tell_disk(outgoing);
        }
    }

    /// Goes on with the start if the replicas have no more data than this node, or one of them has taken its place.
    pub(crate) fn look_after_start(&mut self, outgoing: &mut Outgoing) {
        let compares = self.part.as_ref().is_some_and(|part| part.cluster.compares_data());
        if self.loading.start == Start::Replicas && !compares {
            self.settle_role(outgoing);
        }
    }

    /// Takes the node's role and its place in the stream; then clients are served.
    fn settle_role(&mut self, outgoing: &mut Outgoing) {
        self.begin_replication(outgoing);
        self.loading.start = Start::Over;
        self.data_is_there(outgoing);
    }

    /// All is as it is on the disk.
    pub(super) fn data_is_there(&mut self, outgoing: &mut Outgoing) {
        self.tell_disk(outgoing);
        match self.loading.said_ready {
            true => self.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing),
            false => self.ask_all(&Query::Store(StoreQuery::Size(Scope::All)), Then::KeysAreThere, outgoing),
        }
    }

    /// The node is about to serve so many keys.
    pub(crate) fn keys_are_there(&mut self, keys: u64, outgoing: &mut Outgoing) {
        if self.loading.had_data {
            log::info!("The data is loaded: {keys} keys");
        }
        self.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing);
    }

    /// So much has changed so far, all of which is on the disk.
    pub(crate) fn nothing_has_changed(&mut self, changed: u64) {
        self.rdb.facts.changed = changed;
        if !std::mem::replace(&mut self.loading.said_ready, true) {
            self.note_own_memory();
            if let Err(error) = self.adjust_oom_score() {
                log::warn!("Unable to write oom_score_adj: {error}");
            }
            log::warn!("Ready to accept connections");
            service::tell_ready(&self.config);
        }
    }
}
