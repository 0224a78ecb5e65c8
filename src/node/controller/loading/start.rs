//! Startup after the load: reconciles slots, compares offsets with the replicas, and assumes the node's role.

use super::state::Startup;
use crate::cores::bus::driver::Outgoing;
use crate::data::plane::message::query::{Query, Scope, StatsQuery, StoreQuery};
use crate::node::controller::{Controller, Then, interrupted_imports, now};
use crate::node::service;
use crate::slot::Slot;

impl Controller {
    /// Asks which slots hold keys, because nodes.conf may disagree.
    pub(crate) fn reconcile_slots(&mut self, outgoing: &mut Outgoing) {
        self.loading.enter(Startup::Slots);
        if self.cluster.is_some() {
            return self.cores.ask_all(&Query::Store(StoreQuery::PopulatedSlots), Then::Populated, outgoing);
        }
        self.finish_startup(outgoing);
    }

    pub(crate) fn on_populated_slots(&mut self, mut slots: Vec<Slot>, outgoing: &mut Outgoing) {
        let Some(driver) = &self.cluster else { return };
        let facts = self.replication_driver.resumption.as_ref().map(|(facts, _)| facts);
        let offset = facts.and_then(|facts| u64::try_from(facts.replication_offset?).ok()).unwrap_or(0);
        let interrupted = interrupted_imports(&self.config, facts.and_then(|facts| facts.imports.as_deref()));
        let new_name = || self.replication.new_name();
        self.migrations.imports.recover(&mut slots, &interrupted, &driver.cluster, new_name, &mut self.cores, outgoing);
        self.with_cluster(outgoing, |cluster| cluster.adopt_loaded(slots, now()));
        self.loading.enter(Startup::Replicas);
        let has_log = self.loading.has_log();
        self.with_cluster(outgoing, |cluster| match has_log {
            true => Vec::new(),
            false => cluster.compare_data(offset, now()),
        });
        if self.loading.stage() == Startup::Replicas {
            // This can take seconds, so accept clients and reply LOADING.
            self.loading.mark_slow();
            self.publish_disk_state(outgoing);
        }
    }

    /// Continues once no replica is ahead of this node, or one has replaced it.
    pub(crate) fn advance_startup(&mut self, outgoing: &mut Outgoing) {
        let compares = self.cluster().is_some_and(|cluster| cluster.compares_data());
        if self.loading.stage() == Startup::Replicas && !compares {
            self.finish_startup(outgoing);
        }
    }

    fn finish_startup(&mut self, outgoing: &mut Outgoing) {
        self.begin_replication(outgoing);
        self.loading.enter(Startup::Over);
        self.announce_data(outgoing);
    }

    pub(super) fn announce_data(&mut self, outgoing: &mut Outgoing) {
        self.publish_disk_state(outgoing);
        match self.loading.is_ready() {
            true => self.cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing),
            false => self.cores.ask_all(&Query::Store(StoreQuery::Size(Scope::All)), Then::StartupKeys, outgoing),
        }
    }

    pub(crate) fn on_startup_key_count(&mut self, keys: u64, outgoing: &mut Outgoing) {
        if self.loading.had_data() {
            log::info!("The data is loaded: {keys} keys");
        }
        self.cores.ask_all(&Query::Stats(StatsQuery::Changes), Then::Loaded, outgoing);
    }

    /// Marks the first `changed` changes as saved. The first call announces readiness.
    pub(crate) fn on_loaded(&mut self, changed: u64) {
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
