//! Makes imported data durable on the replicas and in the AOF before the source deletes its copy, using the mechanisms of
//! WAIT and WAITAOF. The last changes replicate asynchronously, unless the source has clients with an `ack-policy`.

use crate::cores::bus::driver::Outgoing;
use crate::node::controller::{Controller, FOR_SLOTS};
use crate::replication::primary::DiskWait;

/// The interval at which the number of online replicas is rechecked.
const RECHECK_MS: u64 = 1000;

impl Controller {
    pub(super) fn sync_import_to_replicas(&mut self, import: u64, outgoing: &mut Outgoing) {
        let replicas = self.replication.online_replicas();
        if replicas == 0 {
            return self.sync_import_to_disk(import, outgoing);
        }
        let ticket = import | FOR_SLOTS;
        self.with_replication(outgoing, |replication| replication.wait(ticket, replicas, RECHECK_MS, u64::MAX));
    }

    pub(crate) fn on_import_acks(&mut self, ticket: u64, count: usize, outgoing: &mut Outgoing) {
        match count >= self.replication.online_replicas() {
            true => self.sync_import_to_disk(ticket & !FOR_SLOTS, outgoing),
            false => self.sync_import_to_replicas(ticket & !FOR_SLOTS, outgoing),
        }
    }

    fn sync_import_to_disk(&mut self, import: u64, outgoing: &mut Outgoing) {
        if self.aof.is_off() || self.config.choice("appendfsync") == "no" {
            return self.on_import_durable(import, outgoing);
        }
        let wait = DiskWait { own: true, replicas: 0, timeout: 0, answered: u64::MAX };
        self.await_local_sync(import | FOR_SLOTS, wait, outgoing);
    }
}
