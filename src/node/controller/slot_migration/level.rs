//! Before a target asks for slots, its replicas and its disk have what came of them: the source deletes its copy, and
//! what was safe there must not hang on this process alone. The last changes follow as all writes do,
//! unless the source has clients with an `ack-policy`: then these are waited for, too.
//!
//! It goes by the ways of WAIT and WAITAOF.

use super::FOR_SLOTS;
use crate::cores::bus::driver::Outgoing;
use crate::node::controller::Controller;
use crate::replication::primary::DiskWait;

/// Milliseconds after which it is looked again how many replicas there are.
const LOOK_EVERY: u64 = 1000;

impl Controller {
    /// Goes on with the import when all replicas have what is logged by now.
    pub(super) fn level_replicas(&mut self, import: u64, outgoing: &mut Outgoing) {
        let replicas = self.replication.online_replicas();
        if replicas == 0 {
            return self.level_disk(import, outgoing);
        }
        let ticket = import | FOR_SLOTS;
        self.with_replication(outgoing, |replication| replication.wait(ticket, replicas, LOOK_EVERY, u64::MAX));
    }

    /// So many replicas have it.
    pub(crate) fn replicas_levelled(&mut self, ticket: u64, count: usize, outgoing: &mut Outgoing) {
        match count >= self.replication.online_replicas() {
            true => self.level_disk(ticket & !FOR_SLOTS, outgoing),
            false => self.level_replicas(ticket & !FOR_SLOTS, outgoing),
        }
    }

    /// Goes on when the append-only log is on the disk, if there is one that is synced.
    fn level_disk(&mut self, import: u64, outgoing: &mut Outgoing) {
        if self.aof.is_off() || self.config.choice("appendfsync") == "no" {
            return self.import_is_level(import, outgoing);
        }
        let wait = DiskWait { own: true, replicas: 0, timeout: 0, answered: u64::MAX };
        self.await_local_sync(import | FOR_SLOTS, wait, outgoing);
    }
}
