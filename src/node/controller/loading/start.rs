//! The steps of a node's start from its loaded data to its first client: slots, the data of its replicas, its role.

use super::state::Start;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::node::controller::{Controller, Then, now};
use crate::node::service;
use crate::slot::Slot;

impl Controller {
    /// Asks the data cores of a cluster's node which slots hold keys: its configuration may say otherwise.
    pub(crate) fn settle_slots(&mut self, outgoing: &mut Outgoing) {
        self.loading.enter(Start::Slots);
        if self.part.is_some() {
            return self.cores.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::Populated, outgoing);
        }
        self.settle_role(outgoing);
    }

    /// All data cores have told which slots hold keys.
    pub(crate) fn slots_told(&mut self, slots: Vec<Slot>, outgoing: &mut Outgoing) {
        let slots = self.without_interrupted_imports(slots, outgoing);
        self.with_cluster(outgoing, |cluster| cluster.adopt_loaded(slots, now()));
        self.loading.enter(Start::Replicas);
        let place = self.replication_driver.resumption.as_ref().and_then(|(facts, _)| facts.replication_offset);
        let offset = place.and_then(|offset| u64::try_from(offset).ok()).unwrap_or(0);
        let has_log = self.loading.has_log();
        self.with_cluster(outgoing, |cluster| match has_log {
            true => Vec::new(),
            false => cluster.compare_data(offset, now()),
        });
        if self.loading.stage() == Start::Replicas {
            // It can take seconds: clients are let in, and told that the node loads.
            self.loading.mark_slow();
            self.tell_disk(outgoing);
        }
    }

    /// Goes on with the start if the replicas have no more data than this node, or one of them has taken its place.
    pub(crate) fn look_after_start(&mut self, outgoing: &mut Outgoing) {
        let compares = self.part.as_ref().is_some_and(|part| part.cluster.compares_data());
        if self.loading.stage() == Start::Replicas && !compares {
            self.settle_role(outgoing);
        }
    }

    /// Takes the node's role and its place in the stream; then clients are served.
    fn settle_role(&mut self, outgoing: &mut Outgoing) {
        self.begin_replication(outgoing);
        self.loading.enter(Start::Over);
        self.data_is_there(outgoing);
    }

    /// All is as it is on the disk.
    pub(super) fn data_is_there(&mut self, outgoing: &mut Outgoing) {
        self.tell_disk(outgoing);
        match self.loading.is_ready() {
            true => self.cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing),
            false => self.cores.ask_all(&Query::Store(StoreQuery::Size(Scope::All)), Then::KeysAreThere, outgoing),
        }
    }

    /// The node is about to serve so many keys.
    pub(crate) fn keys_are_there(&mut self, keys: u64, outgoing: &mut Outgoing) {
        if self.loading.had_data() {
            log::info!("The data is loaded: {keys} keys");
        }
        self.cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing);
    }

    /// So much has changed so far, all of which is on the disk.
    pub(crate) fn nothing_has_changed(&mut self, changed: u64) {
        self.rdb.mark_clean(changed);
        if !self.loading.is_ready() {
            self.loading.mark_ready();
            self.memory.record_baseline();
            self.oom_score.apply(&self.config, self.replication.is_replica());
            log::warn!("Ready to accept connections");
            service::tell_ready(&self.config);
        }
    }
}
